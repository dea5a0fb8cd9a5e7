//! `quorlock list`: finds all locks on the nodes.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{join, join_all};
use quorlock_resp::{Items, Value};
use quorlock_tokio::{Fencing, Holder, LockStatus, Owner, Problem, Warning};

use crate::args::ListArgs;
use crate::client::{AdminConnection, block_on};
use crate::exit::{Exit, Failed};
use crate::nodes::{NodeGroup, Secrets};
use crate::observer::{CLUSTER_DOWN, Holding, Observer, is_cluster_down, text, why_unknown};
use crate::report::{Line, complain};

/// How many keys a node looks at in one `SCAN`. Meanwhile it serves no other client.
const PAGE: &[u8] = b"500";

/// How many locks are read at the same time.
const AT_ONCE: usize = 1_000;

/// Finds the locks of all groups.
///
/// # Errors
/// There are no nodes, the configuration is not valid, or the URLs lead to different clusters.
pub(crate) fn list(args: &ListArgs) -> Result<(Vec<Line>, Exit), Failed> {
    let groups = NodeGroup::all(&args.ask.nodes)?;
    let secrets = Secrets::read(&args.ask.nodes)?;
    block_on(async {
        let (mut found, mut exit) = (Vec::new(), Exit::SUCCESS);
        for group in groups {
            let mut observer = Observer::start(&args.ask, &secrets, &group, Fencing::Off)?;
            observer.connect_all(&args.ask).await?;
            // the scan leaves out a primary that the client learns of meanwhile
            let knew_all_slots = observer.client.knows_all_slots();
            let scanning = scan(&observer, args.pattern.as_bytes());
            // a seed that is cut off may have given the client an old map of slots
            let ((keys, mut unread), seeds) = join(scanning, observer.seeds_cut_off()).await;
            unread.extend(seeds.into_iter().map(|it| (it, CLUSTER_DOWN.to_owned())));
            // each lock is on a quorum, so the list can miss one only if a whole quorum fails
            let client = &observer.client;
            let quorum = client.votes_needed();
            let mut forgetful = BTreeSet::new();
            for node in client.nodes() {
                if let Some(warning @ Warning::InCluster) = node.warning {
                    complain(format_args!("{}: {warning}", node.name));
                    let why = "it shows only its own keys".to_owned();
                    unread.entry(node.name.clone()).or_insert(why);
                }
                // such a node may have forgotten a lock whose holder still acts
                if let Some(problem @ Problem::Quarantined(_)) = node.problem {
                    forgetful.insert(node.name.clone());
                    unread.entry(node.name).or_insert(problem.to_string());
                }
            }
            let mut unread: Vec<_> = unread
                .iter()
                .map(|(node, why)| format!("{node}: {why}"))
                .collect();
            if !knew_all_slots || !client.knows_all_slots() {
                unread.push("the primary of some hash slots is not known".to_owned());
            }
            if unread.len() >= quorum {
                let unread = unread.join("; ");
                complain(format_args!(
                    "the list may be incomplete, because too few nodes could be read and trusted: {unread}"
                ));
                exit = Exit::UNAVAILABLE;
            }
            let keys: Vec<Bytes> = keys.into_iter().collect();
            let mut held = Vec::new();
            for some in keys.chunks(AT_ONCE) {
                let answers = join_all(some.iter().map(|key| observer.client.inspect(key))).await;
                for (key, answer) in some.iter().zip(answers) {
                    let mut status = match answer {
                        Ok(status) => status,
                        Err(error) => {
                            // a program may allow longer keys than this command
                            let start = text(key.get(..60).unwrap_or(key));
                            complain(format_args!("the lock `{start}..` is left out: {error}"));
                            exit = Exit::UNAVAILABLE;
                            continue;
                        }
                    };
                    let has_no_holder = matches!(status.holder, Holder::Blocked(_) | Holder::Free);
                    if has_no_holder && may_be_held(&status, &forgetful, quorum) {
                        status.holder = Holder::Unknown;
                    }
                    if status.holder != Holder::Free {
                        held.push((key, status));
                    }
                }
            }
            let locks = held.iter().map(|(_, status)| status);
            // one example is enough, because thousands of locks may have the same reason
            if let Some(errors) = locks.clone().find_map(why_unknown) {
                complain(format_args!("a lock could not be read: {errors}"));
            }
            // ask once for all locks, because `CLIENT LIST` blocks a server with many clients
            observer.find_holders(locks, Duration::MAX).await;
            for (key, status) in held {
                found.push((key.clone(), observer.holding(&status), status.holder));
            }
        }
        Ok((lines(found), exit))
    })
}

/// Returns the keys of all locks that match the `pattern`, and the errors of the nodes by their names. It does not wait for nodes
/// that it does not need.
async fn scan(observer: &Observer, pattern: &[u8]) -> (BTreeSet<Bytes>, BTreeMap<String, String>) {
    let is_cluster = observer.client.is_cluster();
    let mut answers = observer.ask_all(Duration::MAX, |node| locks_of(node, pattern, is_cluster));
    // We must read a node of each quorum to find all held locks, and a whole quorum to find all blocked ones.
    let mut missing = observer
        .nodes_to_meet_quorum()
        .max(observer.client.votes_needed());
    let (mut keys, mut errors) = (BTreeSet::new(), BTreeMap::new());
    while missing > 0
        && let Some((node, answer)) = answers.next().await
    {
        match answer {
            Ok(found) => {
                keys.extend(found);
                let has_all = node.problem.is_none() && node.warning != Some(Warning::InCluster);
                missing -= usize::from(has_all);
            }
            Err(error) => _ = errors.insert(node.name, error.to_string()),
        }
    }
    (keys, errors)
}

/// Shards may share servers, and then each of them finds the same key. If a shard has only some of the servers of another shard,
/// the locks of that other shard may look blocked. This leaves out such lines, and lines that are there twice.
fn lines(found: Vec<(Bytes, Holding, Holder)>) -> Vec<Line> {
    let owned: BTreeSet<Bytes> = found
        .iter()
        .filter(|(_, _, holder)| matches!(holder, Holder::Done(_) | Holder::Held { .. }))
        .map(|(key, _, _)| key.clone())
        .collect();
    let (mut lines, mut listed) = (Vec::new(), BTreeSet::new());
    for (key, holding, holder) in found {
        let is_misread = matches!(holder, Holder::Blocked(_)) && owned.contains(&key);
        if !is_misread && listed.insert((key.clone(), holding.state.clone())) {
            lines.push(holding.line(&key));
        }
    }
    lines
}

/// Whether an owner may have a quorum. This assumes that the `forgetful` nodes and the nodes without an answer have its key.
fn may_be_held(status: &LockStatus, forgetful: &BTreeSet<String>, quorum: usize) -> bool {
    let mut trusted = status.clone();
    trusted.nodes.retain(|(name, _)| !forgetful.contains(name));
    let needed = quorum.saturating_sub(status.nodes.len() - trusted.nodes.len());
    let stored = status.nodes.iter().filter_map(|(_, it)| it.as_ref().ok());
    let mut owners = stored.filter_map(|it| it.owner.as_ref());
    owners.any(|owner| trusted.may_be_held_by(owner, needed))
}

/// The keys of a node that have an owner as their value.
async fn locks_of(
    mut node: AdminConnection,
    pattern: &[u8],
    is_cluster: bool,
) -> io::Result<Vec<Bytes>> {
    /// The key has just changed its type, it has just moved to another node, or this user may not access it and so can't lock it.
    const HARMLESS: [&str; 4] = ["WRONGTYPE ", "MOVED ", "ASK ", "permissions to access"];
    if is_cluster && is_cluster_down(&mut node).await? {
        return Err(io::Error::other(CLUSTER_DOWN));
    }
    let mut found = Vec::new();
    let mut cursor = Bytes::from_static(b"0");
    let mut cursors = BTreeSet::new();
    loop {
        let scan: [&[u8]; _] = [
            b"SCAN", &cursor, b"MATCH", pattern, b"COUNT", PAGE, b"TYPE", b"string",
        ];
        let (next, keys) = node.call(&scan, page).await??;
        // reads one byte more than an owner has, to notice longer values
        let length = Owner::LEN.to_string();
        let mut commands: Vec<Vec<&[u8]>> = Vec::new();
        for key in &keys {
            if is_cluster {
                // a node that imports a slot shows its keys only after `ASKING`
                commands.push(vec![b"ASKING"]);
            }
            commands.push(vec![b"GETRANGE", key, b"0", length.as_bytes()]);
        }
        let mut replies = node.call_all(&commands, is_owner).await?.into_iter();
        for key in keys {
            let asking = if is_cluster { replies.next() } else { None };
            match (asking, replies.next()) {
                (_, Some(Ok(true))) => found.push(key),
                (Some(Err(refusal)), Some(Err(line))) if line.starts_with("MOVED ") => {
                    return Err(io::Error::other(refusal));
                }
                (_, Some(Err(line))) if !HARMLESS.iter().any(|words| line.contains(words)) => {
                    return Err(io::Error::other(line));
                }
                _ => {}
            }
        }
        if next == "0" {
            return Ok(found);
        }
        if !cursors.insert(next.clone()) {
            return Err(io::Error::other(
                "SCAN has returned the same cursor twice, so it would never end",
            ));
        }
        cursor = next;
    }
}

/// Reads a reply: whether its value is an owner, or the line of its error.
fn is_owner(reply: Value<'_>) -> Result<bool, String> {
    match reply.as_error() {
        Some(line) => Err(text(line)),
        None => Ok(reply.as_bytes().and_then(Owner::from_text).is_some()),
    }
}

/// Reads a reply to `SCAN`: the cursor for the next page, and the keys.
fn page(reply: Value<'_>) -> io::Result<(Bytes, Vec<Bytes>)> {
    if let Value::Error(line) = reply {
        return Err(io::Error::other(text(line)));
    }
    let read = |mut parts: Items<'_>| {
        let owned = |value: Value<'_>| value.as_bytes().map(Bytes::copy_from_slice);
        let next = owned(parts.next()?)?;
        let keys: Option<Vec<Bytes>> = parts.next()?.as_items()?.map(owned).collect();
        Some((next, keys?))
    };
    let page = reply.as_items().and_then(read);
    page.ok_or_else(|| io::Error::other("its reply to SCAN is not a cursor and a list of keys"))
}
