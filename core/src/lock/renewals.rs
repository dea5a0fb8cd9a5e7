//! Limits how many renewals a node gets before it answers.
//!
//! A client with 10,000 locks must not send 10,000 renewals at once to a slow server: every acquisition and release would have to
//! wait behind them. A lock that waits here loses no validity, because the new lease counts from the moment when the renewal is
//! sent.

use alloc::collections::BTreeMap;

use crate::nodes::id::{NodeId, NodeSet};
use crate::quorum::Group;
use crate::time::Instant;
use crate::util::timers::Timers;

/// A node may always get this many renewals before it answers.
const LEAST: usize = 1_024;

/// With many locks, the limit of unanswered renewals for each node is the number of locks divided by this.
const SHARE: usize = 8;

/// The renewals of all locks of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Renewals {
    /// The number of renewals that each node has not answered yet.
    unanswered: BTreeMap<NodeId, usize>,
    /// The locks that wait, by the end of their validity. A lock with a single voter waits in the queue of that node, so that a
    /// silent node of a cluster only holds up its own locks.
    waiting: BTreeMap<Option<NodeId>, Timers>,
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

    /// Whether a quorum of `group` can take another renewal from a client with this many locks.
    pub(crate) fn have_room(&self, group: Group, locks: usize) -> bool {
        let most = LEAST.max(locks / SHARE);
        let is_full = |node: &NodeId| self.unanswered.get(node).is_some_and(|it| *it >= most);
        group.suffices_without(group.voters.iter().filter(is_full).collect())
    }

    /// Lets a lock wait until `group` has room. Its validity ends at `end`.
    pub(crate) fn wait(&mut self, lock: usize, group: Group, end: Instant) {
        let only_voter = group
            .voters
            .iter()
            .next()
            .filter(|_| group.voters.len() == 1);
        self.waiting.entry(only_voter).or_default().set(lock, end);
    }

    /// Takes the most urgent lock that may be renewed after an answer of this node.
    pub(crate) fn next(&mut self, node: NodeId) -> Option<usize> {
        let mut pop = |queue| self.waiting.get_mut(&queue)?.pop_due(Instant::NEVER);
        pop(Some(node)).or_else(|| pop(None))
    }

    /// The lock does not need a renewal any more.
    pub(crate) fn forget(&mut self, lock: usize) {
        for queue in self.waiting.values_mut() {
            queue.set(lock, Instant::NEVER);
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;
    use core::time::Duration;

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

    #[test]
    fn the_lock_that_ends_first_goes_first() {
        let group = Group::new(NodeSet::first(3), 2);
        let mut renewals = Renewals::default();
        for (lock, end) in [(7, 30), (8, 10), (9, 20)] {
            renewals.wait(
                lock,
                group,
                Instant::since_origin(Duration::from_nanos(end)),
            );
        }
        renewals.forget(9);
        let order = [0, 2, 1].map(|index| renewals.next(node(index)));
        assert_eq!(order, [Some(8), Some(7), None]);
    }

    #[test]
    fn locks_of_one_node_wait_for_that_node() {
        let mut renewals = Renewals::default();
        for index in 0..2 {
            let voter = Group::new(NodeSet::from_iter([node(index)]), 1);
            renewals.wait(index, voter, Instant::ORIGIN);
        }
        assert_eq!([1, 1].map(|it| renewals.next(node(it))), [Some(1), None]);
    }
}
