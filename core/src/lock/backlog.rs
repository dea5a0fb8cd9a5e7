//! Locks that wait until their nodes have answered other commands.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::mem;

use crate::nodes::id::{NodeId, NodeSet};
use crate::quorum::Group;
use crate::time::Instant;
use crate::util::timers::Timers;

/// Locks that wait, by their index. Each group of voters has its own queue, so that a silent node of a cluster only holds up its
/// own locks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Backlog(Vec<(Group, Timers)>);

impl Backlog {
    /// Lets a lock wait for `group`. The lock with the earliest `rank` goes first.
    pub(crate) fn wait(&mut self, lock: usize, group: Group, rank: Instant) {
        if let Some((_, queue)) = self.0.iter_mut().find(|(it, _)| *it == group) {
            queue.set(lock, rank);
        } else {
            let mut queue = Timers::default();
            queue.set(lock, rank);
            self.0.push((group, queue));
        }
    }

    /// If the lock waits, it now waits for `group`, with the same rank.
    pub(crate) fn regroup(&mut self, lock: usize, group: Group) {
        if let Some(rank) = self.0.iter().find_map(|(_, queue)| queue.get(lock)) {
            self.forget(lock);
            self.wait(lock, group, rank);
        }
    }

    /// The group for which a lock waits, if it waits.
    pub(crate) fn group_of(&self, lock: usize) -> Option<Group> {
        let mut queues = self.0.iter();
        queues.find_map(|(group, queue)| queue.get(lock).map(|_| *group))
    }

    /// Takes the first lock of a group that has capacity.
    pub(crate) fn next(&mut self, has_capacity: impl Fn(Group) -> bool) -> Option<usize> {
        self.0.retain(|(_, queue)| queue.next() != Instant::NEVER);
        let (_, queue) = self.0.iter_mut().find(|(group, _)| has_capacity(*group))?;
        queue.pop_due(Instant::NEVER)
    }

    /// The lock does not wait any more.
    pub(crate) fn forget(&mut self, lock: usize) {
        for (_, queue) in &mut self.0 {
            queue.set(lock, Instant::NEVER);
        }
    }

    /// If this is true, no lock waits.
    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// A node with fewer unanswered renewals than this has capacity for more.
const BASE_RENEWAL_LIMIT: usize = 1_024;

/// With many locks, that limit rises to the number of locks divided by this.
const LOCKS_PER_RENEWAL: usize = 8;

/// Holds automatic renewals back until a quorum of the nodes has few unanswered ones. A slow minority may have one for each lock.
///
/// A client with 10,000 locks must not send 10,000 renewals at once to a slow server: every acquisition and release would have to
/// wait behind them. The wait does not shorten the new lease, which counts from the start of the renewal. But the present lease
/// can expire during the wait.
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
    pub(crate) fn pending_on(&self, node: NodeId) -> usize {
        self.unanswered.get(&node).copied().unwrap_or(0)
    }

    /// Takes the most urgent lock that waits for this node, if there is capacity for it in a client with this many locks.
    pub(crate) fn next(&mut self, node: NodeId, locks: usize) -> Option<usize> {
        let mut waiting = mem::take(&mut self.waiting);
        let next = waiting.next(|it| it.voters.contains(node) && self.have_capacity(it, locks));
        self.waiting = waiting;
        next
    }

    /// Whether a quorum of `group` can take another renewal from a client with this many locks.
    pub(crate) fn have_capacity(&self, group: Group, locks: usize) -> bool {
        let most = BASE_RENEWAL_LIMIT.max(locks / LOCKS_PER_RENEWAL);
        let is_full = |node: &NodeId| self.pending_on(*node) >= most;
        group.suffices_without(group.voters.iter().filter(is_full).collect())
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
    fn the_lock_with_the_earliest_rank_goes_first() {
        let group = Group::new(NodeSet::first(3), 2);
        let mut backlog = Backlog::default();
        for (lock, rank) in [(7, 30), (8, 10), (9, 20)] {
            let rank = Instant::since_origin(Duration::from_nanos(rank));
            backlog.wait(lock, group, rank);
        }
        backlog.forget(9);
        let order = [(); 3].map(|()| backlog.next(|_| true));
        assert_eq!(order, [Some(8), Some(7), None]);
        assert!(backlog.is_empty());
    }

    #[test]
    fn locks_of_one_node_wait_for_that_node() {
        let mut backlog = Backlog::default();
        for index in 0..2 {
            let voter = Group::new(NodeSet::from_iter([node(index)]), 1);
            backlog.wait(index, voter, Instant::ORIGIN);
        }
        let has_capacity = |group: Group| group.voters.contains(node(1));
        assert_eq!(
            [(); 2].map(|()| backlog.next(has_capacity)),
            [Some(1), None]
        );
    }

    #[test]
    fn there_is_capacity_while_a_quorum_answers() {
        let group = Group::new(NodeSet::first(3), 2);
        let mut renewals = Renewals::default();
        for _ in 0..BASE_RENEWAL_LIMIT {
            assert!(renewals.have_capacity(group, 1));
            renewals.sent(NodeSet::first(2));
        }
        assert!(!renewals.have_capacity(group, BASE_RENEWAL_LIMIT * LOCKS_PER_RENEWAL));
        assert!(
            renewals.have_capacity(group, (BASE_RENEWAL_LIMIT + 1) * LOCKS_PER_RENEWAL),
            "more locks raise the limit"
        );
        renewals.answered(node(1));
        assert!(renewals.have_capacity(group, 1), "node 0 alone is full");
    }
}
