//! Notices a waiter that is too far from the nodes to win a round, and moves it back in the fair queue.
//!
//! A round may take half of the lease. If a quorum needs longer to answer, the waiter can't win. But its commands still renew its
//! places. If it stayed first in the queue, other clients would hardly ever get the lock.
//!
//! A frozen node also makes rounds time out, and that must not change the order. So one late answer only marks the node as slow.
//! The waiter moves back if another round times out after that, and the node is late again. It gets its old rank again when a
//! quorum answers in time. A node that waits for missing replicas is late for all clients, so its answers do not count.

use super::context::Context;
use super::round::Round;
use crate::nodes::id::{NodeId, NodeSet};
use crate::time::Instant;

/// New waiters go first for this many round trips of the slow waiter. Its next try then holds them up for about two round trips.
const ROUND_TRIPS: u32 = 16;

/// The answers that a waiter has got only after their rounds had timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct LateAnswers {
    /// A round that has timed out: its attempt and its start. The next answer to that round clears this.
    timed_out: Option<(u32, Instant)>,
    /// Nodes that have given such an answer, and none in time since.
    pub(super) slow_nodes: NodeSet,
    /// The [rank](super::fairness::WaiterId::rank) that the waiter had before it moved back.
    former_rank: Option<u64>,
}

impl LateAnswers {
    pub(super) const NONE: Self = Self {
        timed_out: None,
        slow_nodes: NodeSet::EMPTY,
        former_rank: None,
    };

    /// Notes that a round has timed out, unless a quorum has voted.
    pub(super) fn on_timeout(&mut self, attempt: u32, round: &Round) {
        let expects_answer = !round.unanswered().is_empty();
        if expects_answer && !round.group.suffices_with(round.voted()) {
            self.timed_out.get_or_insert((attempt, round.started));
        }
    }

    /// The timeout of this attempt says nothing about distance: a command has failed, or a node has waited for its replicas.
    pub(super) fn ignore(&mut self, attempt: u32) {
        self.timed_out.take_if(|(it, _)| *it == attempt);
    }

    /// A node has answered the latest round in time. Returns the former rank of the waiter, if it may move forward again.
    pub(super) fn on_timely_answer(&mut self, node: NodeId, round: &Round) -> Option<u64> {
        self.slow_nodes.remove(node);
        let timely = round.voted().union(node.into());
        self.former_rank
            .take_if(|_| round.group.suffices_with(timely))
    }

    /// A node has answered an attempt that is over. If a fair waiter must move back from its `rank`, returns the new one.
    pub(super) fn on_late_answer(
        &mut self,
        cx: &Context,
        node: NodeId,
        attempt: u32,
        rank: Option<u64>,
    ) -> Option<u64> {
        let (_, started) = self.timed_out.take_if(|(it, _)| *it == attempt)?;
        let is_first_time = self.slow_nodes.insert(node);
        let rank = rank.filter(|_| !is_first_time)?;
        let took = cx.now.duration_since(started);
        let delay = took.min(cx.config.timing.round_timeout) * ROUND_TRIPS;
        // use this node's clock: `queue_time` ignores stalled nodes, so it may have no time
        let new_rank = cx.nodes.clock(node)?.at_least(cx.now + delay);
        self.former_rank.get_or_insert(rank);
        Some(new_rank)
    }
}
