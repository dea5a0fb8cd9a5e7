//! Limits how many renewals a node gets before it answers.
//!
//! A client with 10,000 locks must not send 10,000 renewals at once to a slow server: every acquisition and release would have to
//! wait behind them. A lock that waits here loses no validity, because the new lease counts from the moment when the renewal is
//! sent.

use alloc::collections::BTreeMap;

use super::backlog::Backlog;
use crate::nodes::id::{NodeId, NodeSet};
use crate::quorum::Group;

/// A node may always get this many renewals before it answers.
const LEAST: usize = 1_024;

/// With many locks, the limit of unanswered renewals for each node is the number of locks divided by this.
const SHARE: usize = 8;

/// The renewals of all locks of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Renewals {
    /// The number of renewals that each node has not answered yet.
    unanswered: BTreeMap<NodeId, usize>,
    /// The locks that wait, by the end of their validity.
    pub(crate) waiting: Backlog,
}

impl Renewals {
    /// Counts a renewal to these nodes.
    pub(crate) fn sent(&mut self, to: NodeSet) {
        for node in to {
            *self.unanswered.entry(node).or_default() += 1;
        }
    }

    /// A node has answered a renewal, or its connection has ended.
    pub(crate) fn answered(&mut self, node: NodeId) {
        let unanswered = self.unanswered.entry(node).or_default();
        *unanswered = unanswered.saturating_sub(1);
    }

    /// The number of renewals that a node has not answered yet.
    pub(crate) fn open_on(&self, node: NodeId) -> usize {
        self.unanswered.get(&node).copied().unwrap_or(0)
    }

    /// Whether a quorum of `group` can take another renewal from a client with this many locks.
    pub(crate) fn have_room(&self, group: Group, locks: usize) -> bool {
        let most = LEAST.max(locks / SHARE);
        let is_full = |node: &NodeId| self.open_on(*node) >= most;
        group.suffices_without(group.voters.iter().filter(is_full).collect())
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    fn node(index: usize) -> NodeId {
        NodeId::new(index).unwrap()
    }

    #[test]
    fn there_is_room_while_a_quorum_answers() {
        let group = Group::new(NodeSet::first(3), 2);
        let mut renewals = Renewals::default();
        for _ in 0..LEAST {
            assert!(renewals.have_room(group, 1));
            renewals.sent(NodeSet::first(2));
        }
        assert!(!renewals.have_room(group, LEAST * SHARE));
        assert!(renewals.have_room(group, (LEAST + 1) * SHARE), "more locks");
        renewals.answered(node(1));
        assert!(renewals.have_room(group, 1), "node 0 alone is full");
    }
}
