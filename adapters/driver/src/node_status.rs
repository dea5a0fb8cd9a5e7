//! The state of a node, as callers see it.

use quorlock_core::event::Warning;
use quorlock_core::{CoreClient, Instant, Problem};

/// The current state of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// The name of the node: its address and database.
    pub name: String,
    /// Why it does not vote for new locks. `None` if it votes.
    pub problem: Option<Problem>,
    /// A setting of the server that makes locks less safe, or an error with which it has refused locks lately.
    pub warning: Option<Warning>,
}

impl NodeStatus {
    /// The last state of all nodes that the client has seen.
    pub(crate) fn last(core: &CoreClient, now: Instant) -> Vec<Self> {
        let status = |node| {
            Some(Self {
                name: core.name(node)?.to_owned(),
                problem: core.problem(now, node),
                warning: core.warning(node),
            })
        };
        core.nodes().iter().filter_map(status).collect()
    }
}
