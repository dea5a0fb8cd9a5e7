//! `quorlock status` and `quorlock unlock`: which nodes vote, and who holds a lock.

use core::future::pending;
use core::time::Duration;
use std::collections::{BTreeMap, HashSet};
use std::io;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join;
use quorlock_core::server::COUNTERS;
use quorlock_resp::Value;
use quorlock_tokio::{
    CommandError, Fencing, Holder, LockStatus, NodeStatus, Owner, Problem, ServerError, StoredLock,
};
use tokio::time::{Instant, sleep};

use crate::args::AskArgs;
use crate::client::{AdminConnection, block_on, within};
use crate::exit::{Exit, Failed};
use crate::nodes::{NodeGroup, Secrets};
use crate::observer::{CLUSTER_DOWN, Holding, Observer, SentinelAnswer};
use crate::report::{self, Fields, Line, complain};

/// Why `unlock` does not believe a node.
const CUT_OFF: &str =
    "the node of the key says that its cluster is down, so another node may have the lock";

/// Asks all nodes. With `unlock`, it takes the lock away from its holder first. Returns the lines and the exit status.
///
/// # Errors
/// There are no nodes, the configuration or the key is not valid, or the URLs lead to different clusters. Or there are several
/// shards and no key.
pub(crate) fn status(
    args: &AskArgs,
    key: Option<Bytes>,
    unlock: bool,
) -> Result<(Vec<Line>, Exit), Failed> {
    let group = NodeGroup::of_key(&args.nodes, key.as_ref())?;
    let secrets = Secrets::read(&args.nodes)?;
    block_on(async {
        let observer = Observer::start(args, &secrets, &group, args.votes.fencing)?;
        let nodes = ask_nodes(observer.clone(), args, key, unlock);
        let (result, sentinels) = join(nodes, observer.ask_sentinels()).await;
        for (name, answers) in &sentinels {
            complain_of_sentinels(name, answers);
        }
        result
    })
}

/// The part of [`status`] that concerns the nodes and the lock.
async fn ask_nodes(
    mut observer: Observer,
    args: &AskArgs,
    key: Option<Bytes>,
    unlock: bool,
) -> Result<(Vec<Line>, Exit), Failed> {
    let began = Instant::now();
    let left = || (args.wait / 8 * 7).saturating_sub(began.elapsed());
    let (client, max_ttl) = (observer.client.clone(), args.nodes.max_ttl.as_duration());
    let prober = observer.clone();
    let probe = || probe_nodes(&prober, args.votes.fencing, left());
    let probing = async {
        // a silent node must not use up the time for the other nodes
        prober.wait_for_nodes(args.wait / 8 * 3).await;
        (client.nodes(), probe().await)
    };
    let (mut nodes, mut lock, mut kept) = (Vec::new(), None, None);
    let mut knew_all_slots = false;
    let reading = async {
        observer.connect_all(args).await?;
        // read this before `nodes`: if the map of slots is complete, `nodes` then has all its primaries
        knew_all_slots = client.knows_all_slots();
        nodes = client.nodes();
        let Some(key) = key else { return Ok(()) };
        let mut status = client.inspect(&key).await.map_err(Failed::usage)?;
        if unlock {
            (status, kept) = take_away(&observer, &key, &status, max_ttl, left).await?;
        }
        complain_of_long_lease(&status.holder, max_ttl);
        // a redirect may have led to a new node
        nodes = client.nodes();
        note_refused_reads(&mut nodes, &status);
        if client.is_cluster() {
            // shows only the primary that has the key
            nodes.retain(|node| status.nodes.iter().any(|(name, _)| *name == node.name));
        }
        // if this takes too long, the line shows the owner instead of the client's name
        let at_least = if unlock {
            args.wait / 4
        } else {
            Duration::ZERO
        };
        observer.find_holders([&status], left().max(at_least)).await;
        lock = Some((observer.holding(&status).line(&key), status));
        Ok(())
    };
    // both run at the same time, because a slow node may delay either until the time is over
    let ((before, mut findings), read) = join(probing, reading).await;
    read?;
    // a node may have begun to vote after the probes have started
    if nodes
        .iter()
        .any(|it| it.problem.is_none() && !before.contains(it))
    {
        for (name, answer) in probe().await {
            // the second probe has had less time, so its failure must not replace an answer
            if answer.is_ok() || !matches!(findings.get(&name), Some(Ok(_))) {
                findings.insert(name, answer);
            }
        }
    }
    let votes_needed = if client.is_cluster() && lock.is_none() {
        // all primaries must vote, and the client must know one for each slot
        nodes.len() + usize::from(nodes.is_empty() || !knew_all_slots)
    } else {
        client.votes_needed()
    };
    // `unlock` must not suggest another try here, because that try could take the lock away from the next holder
    let shown = lock.as_ref().filter(|_| !unlock);
    let unread = shown.and_then(|(_, status)| why_unread(status));
    let is_known = lock
        .as_ref()
        .is_some_and(|(_, it)| it.holder != Holder::Unknown);
    // if the lock is unknown because too few nodes are ready, the lines of the nodes give the reason
    if let Some(reason) = kept
        .or(unread)
        .filter(|_| is_known || votes(&nodes) >= votes_needed)
    {
        complain(reason);
    }
    // a node that redirects the probe may still have the keys that the user locks
    let may_redirect = lock.is_some() || nodes.len() == 1;
    for node in nodes.iter_mut().filter(|it| it.problem.is_none()) {
        match findings.remove(&node.name) {
            Some(Ok(Probed { mut refusals, lead })) => {
                refusals.retain(|error| !may_redirect || error.code() != "MOVED");
                node.problem = refusals.into_iter().next().map(Problem::Server);
                if lead > max_ttl && !unlock {
                    complain(format_args!(
                        "node {} has a token counter that is {} ahead of its clock, so a clock is or was wrong. Until the \
                         clock passes the counter, some keys may be blocked whenever a quorum needs this node",
                        node.name,
                        report::span(lead)
                    ));
                }
            }
            Some(Err(error)) if !unlock => complain(format_args!(
                "node {} may refuse writes, because the check for that has failed: {error}",
                node.name
            )),
            Some(Err(_)) | None => {}
        }
    }
    // a node can delete a key even if it does not vote
    let exit = match (unlock, kept) {
        (false, _) if votes(&nodes) >= votes_needed => Exit::SUCCESS,
        (true, None) => Exit::SUCCESS,
        (false, _) | (true, Some(_)) => Exit::UNAVAILABLE,
    };
    Ok((lines(&nodes, lock, votes_needed), exit))
}

/// Takes a lock away from its `former` holder. Returns the new state, and the reason if that holder may still have the lock. `left`
/// returns the remaining time.
async fn take_away(
    observer: &Observer,
    key: &Bytes,
    former: &LockStatus,
    max_ttl: Duration,
    left: impl Fn() -> Duration,
) -> Result<(LockStatus, Option<&'static str>), Failed> {
    let needed = observer.client.votes_needed();
    let may_be_new = |stored: &StoredLock| {
        let owner = stored.owner.as_ref().filter(|_| !stored.is_mark());
        owner.is_some_and(|it| Owner::from_text(it).is_some() && !former.may_be_held_by(it, needed))
    };
    let explain_wait = async {
        sleep(Duration::from_secs(1)).await;
        let mut keys = former.nodes.iter().flat_map(|(_, it)| it);
        if keys.any(may_be_new) && matches!(former.holder, Holder::Blocked(_) | Holder::Unknown) {
            complain(
                "waiting, because the owner of a key without a quorum may be just getting the lock",
            );
        }
        pending().await
    };
    let status = tokio::select! {
        status = observer.client.unlock_owners(key, former) => status.map_err(Failed::usage)?,
        never = explain_wait => never,
    };
    let mut kept = why_kept(former, &status, needed);
    if kept.is_none() {
        match within(left(), Box::pin(observer.is_cut_off(&status))).await {
            Ok(is_cut_off) => kept = is_cut_off.then_some(CUT_OFF),
            Err(error) => complain(format_args!(
                "do not repeat unlock, but check the lock with `quorlock status`. The node did not say whether its cluster is down: {error}"
            )),
        }
    }
    if kept.is_none() && former.holder == Holder::Free {
        complain("the lock was free already");
    }
    let is_new_holder = |stored: &StoredLock| match &status.holder {
        Holder::Done(_) => stored.is_mark(),
        Holder::Held { owner, .. } => stored.owner.as_ref() == Some(owner),
        Holder::Blocked(_) | Holder::Free | Holder::Unknown => false,
    };
    // whether the client has left this key on purpose
    let was_spared =
        |stored: &StoredLock| may_be_new(stored) && stored.left.is_some_and(|left| left <= max_ttl);
    for (name, stored) in &status.nodes {
        let has_refused = kept.is_none()
            && has_old_key(former, stored)
            && !stored.as_ref().is_ok_and(is_new_holder);
        if has_refused && stored.as_ref().is_ok_and(was_spared) {
            complain(format!(
                "{name} keeps a key until its lease ends: its owner had no quorum, and may be just getting the lock"
            ));
        } else if has_refused || stored.is_err() {
            complain(format!(
                "{name} may still have the key: check it later with `quorlock status`"
            ));
        }
    }
    Ok((status, kept))
}

/// What the probes have shown about a node.
struct Probed {
    /// The errors with which it would refuse a lock.
    refusals: Vec<ServerError>,
    /// How far its highest token counter is ahead of its clock. Zero for a single node and in a cluster.
    lead: Duration,
}

/// Sends probes to find the nodes that look ready but would refuse a lock. Such a node refuses all writes (it is full, can't
/// save, lacks replicas, is a replica, or its cluster is down), has no Lua, or does not let this user read its clock or its token
/// counters. Or it has only a part of the keys, and `--cluster` is missing.
///
/// Returns the result for each node by its name, or why it has not answered within `limit`.
async fn probe_nodes(
    observer: &Observer,
    fencing: Fencing,
    limit: Duration,
) -> BTreeMap<String, io::Result<Probed>> {
    /// Changes nothing. Since Redis 7, a server takes a script with this first line for a write.
    const PROBE: [&[u8]; 3] = [b"EVAL", b"#!lua\nreturn 1", b"0"];
    /// A node says that its cluster is down only if the command has a key. This is a separate probe, because the node may answer
    /// it with a redirect, which would hide other errors.
    const WITH_KEY: [&[u8]; 4] = [b"EVAL", b"#!lua\nreturn 1", b"1", b"quorlock:probe"];
    /// Shows whether a Redis 6 server refuses writes. Needs the permission for `SET`. Changes nothing: the key does not exist.
    const WRITE: [&[u8]; 4] = [b"SET", b"quorlock:probe", b"", b"XX"];
    /// Returns [`Probed::lead`] in seconds.
    const LEAD: &[u8] =
        b"local highest = redis.call('ZREVRANGE', KEYS[1], 0, 0, 'WITHSCORES')[2] or 0 \
        return math.floor(math.min(highest, 2 ^ 53) / 1e6 - redis.call('TIME')[1])";
    const CODES: [&str; 6] = [
        CLUSTER_DOWN,
        "ERR Could not find scripting engine",
        "MISCONF",
        "NOREPLICAS",
        "OOM",
        "READONLY",
    ];
    let is_cluster = observer.client.is_cluster();
    let is_refusal = |probe: &[&[u8]], error: &ServerError| match (probe, error.code()) {
        ([b"TIME"], code) => code == "NOPERM" || error.lacks_command(),
        ([b"SET", ..], "MOVED") => !is_cluster,
        ([b"SET", ..], _) if error.lacks_command() => true,
        // in a cluster, the counters have other names
        ([b"ZSCORE", ..], code) => code == "NOPERM" || code == "WRONGTYPE" && !is_cluster,
        _ => CODES.iter().any(|code| error.message().starts_with(code)),
    };
    let mut probes = vec![PROBE.to_vec(), vec![b"TIME"], WRITE.to_vec()];
    probes.extend(is_cluster.then(|| WITH_KEY.to_vec()));
    probes.extend((fencing == Fencing::On).then(|| vec![b"ZSCORE", COUNTERS, b"-"]));
    // checks the counters even with `--fencing off`: a monitoring user may give that option while other clients use tokens
    let asks_lead = !is_cluster && observer.client.nodes().len() > 1;
    probes.extend(asks_lead.then(|| vec![b"EVAL", LEAD, b"1", COUNTERS]));
    let read = |reply: Value<'_>| (reply.as_error().map(ServerError::new), reply.as_int());
    let ask = async |mut node: AdminConnection| {
        let replies = node.call_all(&probes, read).await?;
        let seconds = replies.last().filter(|_| asks_lead).and_then(|it| it.1);
        let lead = Duration::from_secs(seconds.unwrap_or(0).try_into().unwrap_or(0));
        let errors = probes.iter().zip(replies);
        let refusals = errors.filter_map(|(probe, it)| it.0.filter(|it| is_refusal(probe, it)));
        let refusals = refusals.collect();
        Ok(Probed { refusals, lead })
    };
    let answers = observer.ask_all(limit, &ask);
    answers.map(|(node, it)| (node.name, it)).collect().await
}

/// Warns if the lease of a holder is longer than the quarantine of a restarted node.
fn complain_of_long_lease(holder: &Holder, max_ttl: Duration) {
    if matches!(holder, Holder::Held { left: Some(left), .. } if *left > max_ttl) {
        complain(format_args!(
            "the lease is longer than --max-ttl {max_ttl:?}. After a restart of nodes, a client with that --max-ttl may get the lock \
             while it is held: give all clients a --max-ttl that covers the longest lease"
        ));
    }
}

/// Warns if the sentinels of the node `name` disagree, or if some of them do not work.
fn complain_of_sentinels(name: &str, answers: &[SentinelAnswer]) {
    // if none works, the line of the node has their errors, but it does not name the silent ones
    let has_none = answers.iter().all(|(_, answer)| answer.is_err());
    let (mut primaries, mut named) = (HashSet::new(), Vec::new());
    for (sentinel, answer) in answers {
        match answer {
            Ok(primary) => {
                primaries.insert(primary.to_string());
                named.push(format!("{sentinel} names {primary}"));
            }
            Err(error) if has_none && error.kind() != io::ErrorKind::TimedOut => {}
            Err(error) => complain(format_args!("node {name}: {error}")),
        }
    }
    if primaries.len() > 1 {
        complain(format_args!(
            "node {name}: its sentinels name different primaries ({}). If that lasts, two clients may hold a lock",
            named.join(", ")
        ));
    }
}

/// A node that refuses to read the key would also refuse to lock it, so it does not vote. A cluster node does not vote either
/// if its redirect does not lead to the primary of the key. A key of another type is no fault of the node.
fn note_refused_reads(nodes: &mut [NodeStatus], status: &LockStatus) {
    for (name, stored) in &status.nodes {
        let problem = match stored {
            Err(CommandError::Refused(error)) if error.code() != "WRONGTYPE" => {
                Problem::Server(error.clone())
            }
            Err(CommandError::NotSent(it @ (Problem::Moving | Problem::NoAddress))) => it.clone(),
            _ => continue,
        };
        if let Some(node) = nodes.iter_mut().find(|node| node.name == *name) {
            node.problem.get_or_insert(problem);
        }
    }
}

/// Why the former holder may still have the lock after `unlock`; `None` if it does not have it. A quorum is `needed` nodes.
fn why_kept(former: &LockStatus, now: &LockStatus, needed: usize) -> Option<&'static str> {
    let old_keys = now
        .nodes
        .iter()
        .filter(|(_, it)| has_old_key(former, it))
        .count();
    let answers = |status: &LockStatus| status.nodes.iter().filter(|it| it.1.is_ok()).count();
    let is_kept = match &now.holder {
        Holder::Blocked(_) => old_keys > 0 || answers(former) < needed,
        Holder::Done(_) => former.may_be_held_by(&Owner::DONE.text(), needed),
        Holder::Free => false,
        Holder::Held { owner, .. } => former.may_be_held_by(owner, needed),
        Holder::Unknown => answers(former) < needed || answers(now) - old_keys < needed,
    };
    let lacks_answers = |status: &LockStatus| {
        let mut errors = status.nodes.iter().filter_map(|(_, it)| it.as_ref().err());
        status.holder == Holder::Unknown && errors.any(|it| !matches!(it, CommandError::Refused(_)))
    };
    let is_ours = match &former.holder {
        Holder::Held { owner, .. } => Owner::from_text(owner).is_some(),
        Holder::Done(_) => true,
        Holder::Blocked(_) | Holder::Free | Holder::Unknown => false,
    };
    is_kept.then_some(if lacks_answers(former) || lacks_answers(now) {
        "too few nodes have answered in time, so the holder may still have the lock; \
         if it does, try again with a longer --wait"
    } else if is_ours {
        "the lock was not taken away, because its key can't be changed: check that this user may \
         delete it, and that the nodes accept writes"
    } else {
        "the lock was not taken away: its key is not from quorlock, or can't be changed; \
         if no program needs the key, delete it on each node"
    })
}

/// Why the state of a lock is unknown, if a longer `--wait` may help.
fn why_unread(status: &LockStatus) -> Option<&'static str> {
    let silent = Err(CommandError::NotSent(Problem::Silent));
    let is_late = status.nodes.iter().any(|(_, stored)| *stored == silent);
    (status.holder == Holder::Unknown && is_late)
        .then_some("too few nodes have shown the lock in time: try a longer --wait")
}

/// Whether a node has the key of an owner that `former` has shown. New keys are those of waiters that compete for the lock.
fn has_old_key(former: &LockStatus, now: &Result<StoredLock, CommandError>) -> bool {
    let owner = |it: &Result<StoredLock, _>| it.as_ref().ok()?.owner.clone();
    owner(now).is_some() && former.nodes.iter().any(|(_, old)| owner(old) == owner(now))
}

fn votes(nodes: &[NodeStatus]) -> usize {
    nodes.iter().filter(|node| node.problem.is_none()).count()
}

/// A line for each node, one for all nodes, and one for the lock.
fn lines(nodes: &[NodeStatus], lock: Option<(Line, LockStatus)>, votes_needed: usize) -> Vec<Line> {
    let node = |node: &NodeStatus| {
        let mut stored = lock.iter().flat_map(|(_, status)| &status.nodes);
        match stored.find(|(name, _)| *name == node.name) {
            Some((_, stored)) => node_with_lock(node, stored),
            None => report::node(node),
        }
    };
    let mut lines: Vec<_> = nodes.iter().map(node).collect();
    let (votes, nodes) = (votes(nodes), nodes.len());
    let text = if votes_needed > nodes {
        format!("{votes} of {nodes} nodes vote, and the primary of some hash slots is not known")
    } else {
        format!("{votes} of {nodes} nodes vote, {votes_needed} needed")
    };
    let fields = Fields::of("event", "quorum")
        .with("votes", votes)
        .with("votes_needed", votes_needed)
        .with("nodes", nodes);
    lines.push(Line::new(text, fields));
    if let Some((lock, _)) = lock {
        let fields = Fields::of("event", "key").and(lock.fields);
        lines.push(Line::new(format!("lock {}", lock.text), fields));
    }
    lines
}

/// The line of a node, with what it stores for the lock.
fn node_with_lock(node: &NodeStatus, stored: &Result<StoredLock, CommandError>) -> Line {
    let (words, lock) = match stored {
        Ok(stored) => {
            let holder = match (stored.owner.clone(), stored.left) {
                (None, _) => Holder::Free,
                (_, Some(left)) if stored.is_mark() => Holder::Done(left),
                (Some(owner), left) => Holder::Held { owner, left },
            };
            let holding = Holding::new(&holder, None);
            (holding.state + &holding.rest, holding.fields)
        }
        Err(error) => {
            let fields = Fields::of("state", "unknown").with("error", error.to_string());
            (error.to_string(), fields)
        }
    };
    let mut line = report::node(node);
    // the problem of an unusable node already says why the lock is unknown
    if stored.is_ok() || matches!(node.problem, None | Some(Problem::Quarantined(_))) {
        line.text.extend(["; the lock: ", &words]);
    }
    Line::new(line.text, line.fields.with_json("lock", lock))
}

#[cfg(test)]
mod tests {
    use quorlock_tokio::StoredLock;

    use super::*;

    fn of_one_node(holder: Holder) -> LockStatus {
        let silent = (String::new(), Err(CommandError::NotSent(Problem::Silent)));
        let nodes = Vec::from_iter((holder == Holder::Unknown).then_some(silent));
        LockStatus { holder, nodes }
    }

    /// Without an answer to the first read, the command can't tell a new holder from the former one.
    #[test]
    fn unlock_fails_if_only_the_last_read_shows_a_holder() {
        let after_silence = |now| why_kept(&of_one_node(Holder::Unknown), &of_one_node(now), 1);
        let (owner, left) = (Bytes::from("owner"), None);
        for now in [
            Holder::Held { owner, left },
            Holder::Done(Duration::MAX),
            Holder::Blocked(left),
        ] {
            assert!(after_silence(now).is_some_and(|it| it.contains("--wait")));
        }
        assert_eq!(after_silence(Holder::Free), None);
    }

    /// The primary of the key has no TLS port yet, so another node answers with `MOVED 5 host:0`.
    #[test]
    fn a_node_that_names_no_primary_for_the_key_does_not_vote() {
        let (name, problem, warning) = (String::new(), None, None);
        let mut nodes = [NodeStatus {
            name,
            problem,
            warning,
        }];
        let mut status = of_one_node(Holder::Free);
        status.nodes.push((
            String::new(),
            Err(CommandError::NotSent(Problem::NoAddress)),
        ));
        note_refused_reads(&mut nodes, &status);
        assert_eq!(votes(&nodes), 0);
    }

    /// The first node is silent, and the others have these keys.
    fn with_keys(holder: Holder, owners: &[Option<&[u8]>]) -> LockStatus {
        let mut nodes = of_one_node(Holder::Unknown).nodes;
        nodes.extend(owners.iter().map(|owner| {
            let (owner, left) = (owner.map(Bytes::copy_from_slice), None);
            (String::new(), Ok(StoredLock { owner, left }))
        }));
        LockStatus { holder, nodes }
    }

    /// One of four nodes has a key after `unlock`.
    #[test]
    fn the_key_of_a_waiter_does_not_make_unlock_fail() {
        let former = with_keys(Holder::Done(Duration::MAX), &[Some(&b"mark"[..]); 3]);
        for (owner, is_kept) in [("waiter", false), ("mark", true)] {
            let now = with_keys(Holder::Unknown, &[Some(owner.as_bytes()), None, None]);
            assert_eq!(why_kept(&former, &now, 3).is_some(), is_kept, "{owner}");
        }
    }

    /// The silent nodes may have the key of the holder.
    #[test]
    fn unlock_names_the_wait_if_one_of_its_reads_has_too_few_answers() {
        let (owner, left) = (Bytes::from("owner"), None);
        let held = with_keys(Holder::Held { owner, left }, &[Some(&b"owner"[..]); 2]);
        let split = with_keys(Holder::Unknown, &[Some(b"owner"), None]);
        let mut unread = with_keys(Holder::Unknown, &[None]);
        unread.nodes.extend(of_one_node(Holder::Unknown).nodes);
        for (former, now) in [(&held, &unread), (&unread, &split)] {
            assert!(why_kept(former, now, 2).is_some_and(|it| it.contains("--wait")));
        }
    }

    /// After a failure, the operator would try again, and take the lock from the waiter.
    #[test]
    fn a_waiter_that_gets_the_lock_does_not_make_unlock_fail() {
        let former = with_keys(Holder::Unknown, &[Some(b"dead"), None]);
        for (name, is_kept) in [("waiter", false), ("dead", true)] {
            let (owner, left) = (Bytes::from(name), None);
            let now = with_keys(Holder::Held { owner, left }, &[Some(name.as_bytes()); 2]);
            assert_eq!(why_kept(&former, &now, 2).is_some(), is_kept, "{name}");
        }
    }
}
