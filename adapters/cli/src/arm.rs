//! `quorlock arm`: arms the nodes for `--restart-check strict`.
//!
//! This needs no lock, so it uses a connection to each node instead of a client.

use core::time::Duration;
use std::collections::HashMap;
use std::io;

use futures_util::future::join_all;
use quorlock_core::{
    Problem,
    commands::{Answer, ArmReply, Operation, RunId, TimedAnswer},
    server::{ARMED_KEY, script},
};
use quorlock_tokio::{ConfigError, NodeUrl};

use crate::args::ArmArgs;
use crate::client::{AdminConnection, block_on};
use crate::exit::{Exit, Failed};
use crate::nodes::{NodeGroup, Secrets};
use crate::report::{Fields, Line, millis};

/// Asks all nodes. Returns the results and the exit status.
///
/// # Errors
/// There are no nodes, `--cluster` is set, or a URL or a file is not valid.
pub(crate) fn arm(args: &ArmArgs) -> Result<(Vec<Line>, Exit), Failed> {
    if args.nodes.cluster {
        return Err(Failed::usage(ConfigError::ClusterStrict));
    }
    let groups = NodeGroup::all(&args.nodes)?;
    let secrets = Secrets::read(&args.nodes)?;
    let mut arming = Vec::new();
    for group in groups {
        arming.push(arm_group(group.nodes()?, args, &secrets));
    }
    let all = block_on(async { Ok(join_all(arming).await.concat()) })?;
    let (lines, exits): (Vec<_>, Vec<_>) = all.into_iter().unzip();
    let mut worst_first = [Exit::UNAVAILABLE, Exit::NOT_YET].into_iter();
    let exit = worst_first.find(|it| exits.contains(it));
    Ok((lines, exit.unwrap_or(Exit::SUCCESS)))
}

/// Asks the nodes of one group. A server may vote in several groups, but only once in each.
async fn arm_group(nodes: Vec<NodeUrl>, args: &ArmArgs, secrets: &Secrets) -> Vec<(Line, Exit)> {
    let ask = |node: &NodeUrl| ask(secrets.add_to(node.clone()), args);
    let answers = join_all(nodes.iter().map(ask)).await;
    let mut known = HashMap::new();
    let mut all = Vec::new();
    for (node, answer) in nodes.iter().map(NodeUrl::name).zip(answers) {
        let reply = match answer {
            Ok((run_id, reply)) => match known.insert(run_id, node) {
                Some(other) => Err(format!("it {}", Problem::SameServer(other.into()))),
                None => Ok(reply),
            },
            Err(error) => Err(error.to_string()),
        };
        all.push(outcome(node, reply, args));
    }
    all
}

/// Sends the same script as a client does when it connects. Clients never set `bootstrap`.
async fn ask(node: NodeUrl, args: &ArmArgs) -> io::Result<(RunId, ArmReply)> {
    let (max_ttl, bootstrap) = (args.nodes.max_ttl, args.bootstrap);
    let mut connection =
        AdminConnection::open(node, args.nodes.accept_eviction, args.wait, args.wait).await?;
    let info = connection.info();
    let Some(run_id) = info.run_id else {
        let error = match &info.cannot_read_info {
            Some(refusal) => refusal.to_string(),
            None => "INFO shows no run_id".to_owned(),
        };
        return Err(io::Error::other(format!(
            "the restart check needs the command INFO: {error}"
        )));
    };
    let longest = max_ttl.as_millis().to_string();
    let at_once: &[u8] = if bootstrap { b"1" } else { b"0" };
    let command: [&[u8]; 7] = [
        b"EVAL",
        script::ARM.text.as_bytes(),
        b"1",
        ARMED_KEY,
        run_id.as_bytes(),
        longest.as_bytes(),
        at_once,
    ];
    let reply = connection.call(&command, |value| TimedAnswer::read(Operation::Arm, value));
    let answer = reply.await?.map_err(io::Error::other)?.answer;
    let Answer::Arm(answer) = answer else {
        return Err(io::Error::other(format!("unexpected answer: {answer:?}")));
    };
    let answer = answer.map_err(|error| io::Error::other(error.to_string()))?;
    Ok((run_id, answer))
}

/// The line and the exit status for one node. The reply is an error if the node can't be reached, or refuses the client.
fn outcome(node: &str, reply: Result<ArmReply, String>, args: &ArmArgs) -> (Line, Exit) {
    let named = |outcome| Fields::of("node", node).with("outcome", outcome);
    let (text, fields, exit) = match reply {
        // the node may still refuse locks, for example because it is full
        Ok(ArmReply::Armed) => {
            let text = "armed, and not in quarantine".to_owned();
            (text, named("armed"), Exit::SUCCESS)
        }
        Ok(ArmReply::OtherMaxTtl(its)) => {
            let (its, ours) = (Duration::from_millis(its), args.nodes.max_ttl.as_duration());
            let text = format!(
                "not armed: it is armed for leases of at most {its:?}, not {ours:?}. If your clients use {its:?}, give \
                 --max-ttl {its:?}. If they should use {ours:?}, stop those that don't, wait {its:?}, \
                 delete the key {} on this node, and run `quorlock arm` again",
                String::from_utf8_lossy(ARMED_KEY)
            );
            let fields = named("other_max_ttl")
                .with("node_max_ttl_ms", millis(its))
                .with("max_ttl_ms", millis(ours));
            (text, fields, Exit::UNAVAILABLE)
        }
        Ok(ArmReply::Quarantined(left)) => {
            let seconds = left.as_secs_f64();
            let mut text = format!("in quarantine for {seconds:.1} s more; then it is armed");
            if args.bootstrap {
                text += ". --bootstrap has no effect, because the node was armed or in quarantine before";
            }
            let fields = named("quarantined").with("left_ms", millis(left));
            (text, fields, Exit::NOT_YET)
        }
        Err(error) => {
            // the node may have executed the script, so it may be armed
            let text = format!("failed: {error}");
            let fields = named("failed").with("error", error);
            (text, fields, Exit::UNAVAILABLE)
        }
    };
    (Line::new(format!("{node}: {text}"), fields), exit)
}
