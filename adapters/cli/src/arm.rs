//! `quorlock arm`: arms the nodes for `--restart-check strict`.
//!
//! This needs no lock, so it uses a connection to each node instead of a client.

use core::fmt;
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
use serde::Serialize;

use crate::args::ArmArgs;
use crate::client::block_on;
use crate::connection::AdminConnection;
use crate::exit::{Exit, Failed};
use crate::nodes::{NodeGroup, Secrets};
use crate::report::Millis;

/// The result for one node.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Armed {
    node: String,
    #[serde(flatten)]
    outcome: ArmOutcome,
}

#[derive(Clone, Debug, Serialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
enum ArmOutcome {
    /// The restart check lets the node vote. It may still refuse locks, for example because it is full.
    Armed,
    /// The node can't be reached, or refuses the client.
    Failed { error: String },
    /// The node is armed for another `--max-ttl`.
    OtherMaxTtl {
        #[serde(rename = "node_max_ttl_ms")]
        node: Millis,
        #[serde(rename = "max_ttl_ms")]
        ours: Millis,
    },
    /// The node does not vote until its quarantine ends.
    Quarantined {
        #[serde(rename = "left_ms")]
        left: Millis,
        /// The node had its key already, so `--bootstrap` has no effect.
        #[serde(skip)]
        is_too_late: bool,
    },
}

/// Asks all nodes. Returns the results and the exit status.
///
/// # Errors
/// There are no nodes, or a URL or a file is not valid.
pub(crate) fn arm(args: &ArmArgs) -> Result<(Vec<Armed>, Exit), Failed> {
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
    let exit = exit_of(&all);
    Ok((all, exit))
}

/// Asks the nodes of one group. A server may vote in several groups, but only once in each.
async fn arm_group(nodes: Vec<NodeUrl>, args: &ArmArgs, secrets: &Secrets) -> Vec<Armed> {
    let ask = |node: &NodeUrl| ask(secrets.add_to(node.clone()), args);
    let answers = join_all(nodes.iter().map(ask)).await;
    let mut known = HashMap::new();
    let mut all = Vec::new();
    for (node, answer) in nodes.iter().map(NodeUrl::name).zip(answers) {
        let failed = |error| ArmOutcome::Failed { error };
        let outcome = match answer {
            Ok((run_id, outcome)) => match known.insert(run_id, node) {
                Some(other) => failed(format!("it {}", Problem::SameServer(other.into()))),
                None => outcome,
            },
            Err(error) => failed(error.to_string()),
        };
        let node = node.to_owned();
        all.push(Armed { node, outcome });
    }
    all
}

/// Sends the same script as a client does when it connects. Clients never set `bootstrap`.
async fn ask(node: NodeUrl, args: &ArmArgs) -> io::Result<(RunId, ArmOutcome)> {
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
    let millis = max_ttl.as_millis().to_string();
    let at_once: &[u8] = if bootstrap { b"1" } else { b"0" };
    let command: [&[u8]; 7] = [
        b"EVAL",
        script::ARM.text.as_bytes(),
        b"1",
        ARMED_KEY,
        run_id.as_bytes(),
        millis.as_bytes(),
        at_once,
    ];
    let reply = connection.call(&command, |value| TimedAnswer::read(Operation::Arm, value));
    let answer = reply.await?.map_err(io::Error::other)?.answer;
    let Answer::Arm(answer) = answer else {
        return Err(io::Error::other(format!("unexpected answer: {answer:?}")));
    };
    let answer = answer.map_err(|error| io::Error::other(error.to_string()))?;
    let outcome = match answer {
        ArmReply::Armed => ArmOutcome::Armed,
        ArmReply::OtherMaxTtl(node) => ArmOutcome::OtherMaxTtl {
            node: Millis(Duration::from_millis(node)),
            ours: Millis(max_ttl.as_duration()),
        },
        ArmReply::Quarantined(left) => ArmOutcome::Quarantined {
            left: Millis(left),
            is_too_late: bootstrap,
        },
    };
    Ok((run_id, outcome))
}

fn exit_of(nodes: &[Armed]) -> Exit {
    let mut exit = Exit::SUCCESS;
    for node in nodes {
        match node.outcome {
            ArmOutcome::Failed { .. } | ArmOutcome::OtherMaxTtl { .. } => return Exit::UNAVAILABLE,
            ArmOutcome::Quarantined { .. } => exit = Exit::NOT_YET,
            ArmOutcome::Armed => {}
        }
    }
    exit
}

impl fmt::Display for Armed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.node)?;
        match &self.outcome {
            ArmOutcome::Failed { error } => write!(f, "not armed: {error}"),
            ArmOutcome::OtherMaxTtl {
                node: Millis(node),
                ours: Millis(ours),
            } => write!(
                f,
                "not armed: it is armed for leases of at most {node:?}, not {ours:?}. If your clients use {node:?}, give \
                 --max-ttl {node:?}. If they should use {ours:?}, stop those that don't, wait {node:?}, \
                 delete the key {} on this node, and run `quorlock arm` again",
                String::from_utf8_lossy(ARMED_KEY)
            ),
            ArmOutcome::Quarantined {
                left: Millis(left),
                is_too_late,
            } => {
                let seconds = left.as_secs_f64();
                write!(f, "in quarantine for {seconds:.1} s more; then it is armed")?;
                if *is_too_late {
                    f.write_str(". --bootstrap has no effect, because the node was armed or in quarantine before")?;
                }
                Ok(())
            }
            ArmOutcome::Armed => f.write_str("armed, and not in quarantine"),
        }
    }
}
