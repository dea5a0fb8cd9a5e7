//! Locks that wait until their nodes have answered other commands.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use crate::nodes::Nodes;
use crate::nodes::id::{NodeId, NodeSet};
use crate::quorum::Group;
use crate::time::{Instant, Ttl};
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

/// A client counts as overloaded after it has lost this many leases. Before that, skipping leases costs more than it saves.
const OVERLOAD: usize = BASE_RENEWAL_LIMIT * 2;

/// Holds automatic renewals back until a quorum of the nodes has few unanswered ones. A slow minority may have one for each lock.
///
/// A client with 10,000 locks must not send 10,000 renewals at once to a slow server: every acquisition and release would have to
/// wait behind them. The wait does not shorten the new lease, which counts from the start of the renewal. But the present lease
/// can expire during the wait.
///
/// A node can answer only one batch of renewals in a round trip. If the node or its replicas are so distant that all batches together
/// would take more than half of a lease, the client makes the batches larger.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Renewals {
    /// The number of renewals that each node has not answered yet.
    unanswered: BTreeMap<NodeId, usize>,
    /// The usual lease, divided by the number of locks. `None` until the client has had enough locks to reach a limit.
    lease_per_lock: Option<Duration>,
    /// How many leases have expired since the last time that no lock waited.
    expired: usize,
    /// How long each busy node takes for a renewal.
    stopwatches: BTreeMap<NodeId, Stopwatch>,
    /// The locks that wait, by the end of their validity.
    pub(crate) waiting: Backlog,
}

/// Times one renewal after the other on a node. It also times renewals whose leases end before the answer comes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Stopwatch {
    started: Instant,
    /// How many answers are still to come, including that of the timed renewal. A node answers in order.
    answers_left: usize,
    /// The last two times. A pause of the node makes only one of them longer.
    times: [Duration; 2],
}

impl Renewals {
    /// A lock with this lease wants a renewal, in a client with this many locks. The usual lease is a moving average, so a few short
    /// leases do not raise the limits for all locks.
    pub(crate) fn note_lease(&mut self, ttl: Ttl, locks: usize) {
        if locks > BASE_RENEWAL_LIMIT {
            let new = ttl.as_duration() / u32::try_from(locks).unwrap_or(u32::MAX);
            let old = self.lease_per_lock.unwrap_or(new);
            self.lease_per_lock = Some((old * 63 + new) / 64);
        }
    }

    /// How many renewals start in this `span` if each lock is renewed `per_lease` times in a lease.
    pub(crate) fn expected_in(&self, span: Duration, per_lease: u32) -> usize {
        let span = span.as_nanos() * u128::from(per_lease);
        let count = self.lease_per_lock.map(|it| span / it.as_nanos().max(1));
        usize::try_from(count.unwrap_or(0)).unwrap_or(usize::MAX)
    }

    /// Counts a renewal to these nodes.
    pub(crate) fn sent(&mut self, now: Instant, to: NodeSet) {
        for node in to {
            let unanswered = self.unanswered.entry(node).or_default();
            *unanswered += 1;
            if *unanswered >= BASE_RENEWAL_LIMIT
                && let watch = self.stopwatches.entry(node).or_default()
                && watch.answers_left == 0
            {
                (watch.started, watch.answers_left) = (now, *unanswered);
            }
        }
    }

    /// A node has answered a renewal, or its connection has ended.
    pub(crate) fn answered(&mut self, now: Instant, node: NodeId) {
        let unanswered = self.unanswered.entry(node).or_default();
        *unanswered = unanswered.saturating_sub(1);
        if let Some(watch) = self.stopwatches.get_mut(&node) {
            if watch.answers_left == 1 {
                watch.times = [watch.times[1], now.duration_since(watch.started)];
            }
            watch.answers_left = watch.answers_left.saturating_sub(1);
        }
    }

    /// A lease has expired.
    pub(crate) const fn note_expiry(&mut self) {
        if !self.waiting.is_empty() {
            self.expired += 1;
        }
    }

    /// Whether a lease should let others go first, because `node` would probably confirm it too late. The estimate may be wrong, so
    /// only an overloaded client uses it, and never for a lease with at least half of its time `left`.
    pub(crate) fn is_too_late(&self, node: NodeId, left: Duration, ttl: Ttl) -> bool {
        let needed = |it: &Stopwatch| it.times[0].min(it.times[1]) * 5 / 4;
        let watch = self
            .stopwatches
            .get(&node)
            .filter(|_| self.expired >= OVERLOAD);
        watch.is_some_and(|it| left < needed(it).min(ttl.as_duration() / 2))
    }

    /// The number of renewals that a node has not answered yet.
    pub(crate) fn pending_on(&self, node: NodeId) -> usize {
        self.unanswered.get(&node).copied().unwrap_or(0)
    }

    /// Takes the most urgent lock that waits for this node, if there is capacity for it in a client with this many locks.
    pub(crate) fn next(&mut self, nodes: &Nodes, node: NodeId, locks: usize) -> Option<usize> {
        let mut waiting = mem::take(&mut self.waiting);
        let has_capacity = |group| self.have_capacity(group, locks, |it| nodes.renewal_time(it));
        let next = waiting.next(|it| it.voters.contains(node) && has_capacity(it));
        if waiting.is_empty() {
            self.expired = 0;
        }
        self.waiting = waiting;
        next
    }

    /// Whether a quorum of `group` can take another renewal from a client with this many locks.
    pub(crate) fn have_capacity(
        &self,
        group: Group,
        locks: usize,
        renewal_time: impl Fn(NodeId) -> Duration,
    ) -> bool {
        let most = BASE_RENEWAL_LIMIT.max(locks / LOCKS_PER_RENEWAL);
        let is_full = |&node: &NodeId| {
            let pending = self.pending_on(node);
            pending >= most && pending >= self.expected_in(renewal_time(node), 2)
        };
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
        let near = |_| Duration::ZERO;
        let mut renewals = Renewals::default();
        for _ in 0..BASE_RENEWAL_LIMIT {
            assert!(renewals.have_capacity(group, 1, near));
            renewals.sent(Instant::ORIGIN, NodeSet::first(2));
        }
        assert!(!renewals.have_capacity(group, BASE_RENEWAL_LIMIT * LOCKS_PER_RENEWAL, near));
        assert!(
            renewals.have_capacity(group, (BASE_RENEWAL_LIMIT + 1) * LOCKS_PER_RENEWAL, near),
            "more locks raise the limit"
        );
        renewals.answered(Instant::ORIGIN, node(1));
        assert!(
            renewals.have_capacity(group, 1, near),
            "node 0 alone is full"
        );
    }

    /// The limit of a client with 8,000 locks. One in a thousand has a short lease.
    fn limit(lease_ms: u32, round_trip_ms: u64) -> usize {
        let group = Group::new(NodeSet::first(1), 1);
        let mut renewals = Renewals::default();
        for lock in 1..=8_000 {
            let lease_ms = if lock % 1_000 == 0 { 100 } else { lease_ms };
            renewals.note_lease(Ttl::from_millis(lease_ms), 8_000);
        }
        while renewals.have_capacity(group, 8_000, |_| Duration::from_millis(round_trip_ms)) {
            renewals.sent(Instant::ORIGIN, group.voters);
        }
        renewals.pending_on(node(0))
    }

    #[test]
    fn the_limit_rises_only_if_all_renewals_would_take_more_than_half_of_a_lease() {
        assert_eq!(limit(10_000, 600), BASE_RENEWAL_LIMIT);
        assert_eq!(limit(2_000, 100), BASE_RENEWAL_LIMIT);
        assert!((2_000..2_100).contains(&limit(2_000, 250)));
    }
}
