//! Locks that wait until their nodes have answered other commands.

use alloc::vec::Vec;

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

    /// Takes the first lock of a group that has room.
    pub(crate) fn next(&mut self, has_room: impl Fn(Group) -> bool) -> Option<usize> {
        self.0.retain(|(_, queue)| queue.next().is_some());
        let (_, queue) = self.0.iter_mut().find(|(group, _)| has_room(*group))?;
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

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;
    use crate::nodes::id::{NodeId, NodeSet};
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
        let has_room = |group: Group| group.voters.contains(node(1));
        assert_eq!([(); 2].map(|()| backlog.next(has_room)), [Some(1), None]);
    }
}
