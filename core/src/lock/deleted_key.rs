//! Protects a holder whose key was deleted by hand.
//!
//! A waiter notices this when it finds the lock free, although no node has reported a release and the lease of the holder has not
//! ended.
//!
//! The holder notices the loss at its next renewal, after a third of its lease. Until then, the waiter keeps its grants, so that
//! the holder's renewal finds another owner on the nodes. Only afterwards does the waiter get the lock. After a real release
//! there is no delay: on each connection, the message of the release comes before the answer to a later acquire.

use alloc::vec::Vec;
use core::time::Duration;

use super::round::Round;
use crate::nodes::id::{NodeId, NodeSet};
use crate::quorum::Decision;
use crate::time::Instant;

/// Added to the time until the next renewal, for slow networks and late timers.
const MARGIN: Duration = Duration::from_millis(50);

/// What a waiter knows about the holder before it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct FormerHolder {
    /// Nodes where another owner had the key. They would have reported its release.
    blocked_on: Vec<Sighting>,
    /// Nodes that have granted the lock without such a report.
    deleted_on: NodeSet,
    /// The former holder has noticed the loss by then.
    notices_by: Instant,
}

/// The last answer of a node that another owner has the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Sighting {
    node: NodeId,
    at: Instant,
    /// The round that got this answer, counted from the first one of the waiter.
    attempt: u32,
    /// How much of the lease was left.
    left: Duration,
    /// How much was left when the waiter first saw this end of the lease.
    first_left: Duration,
}

impl FormerHolder {
    pub(crate) const NONE: Self = Self {
        blocked_on: Vec::new(),
        deleted_on: NodeSet::EMPTY,
        notices_by: Instant::ORIGIN,
    };

    /// Another owner has the key on this node, and the node will report its release.
    pub(crate) fn on_held(&mut self, now: Instant, node: NodeId, attempt: u32, left: Duration) {
        // if the lease now ends at another time, it was renewed or the key has a new owner
        let is_same = |it: &Sighting| {
            let (end, former) = (now + left, it.at + it.left);
            end <= former + MARGIN && former <= end + MARGIN
        };
        let earlier = self.sighting(node).filter(is_same);
        self.forget(node.into());
        self.blocked_on.push(Sighting {
            node,
            at: now,
            attempt,
            left,
            first_left: earlier.map_or(left, |it| it.first_left),
        });
        self.deleted_on.remove(node);
    }

    /// The holder's lease is at least this long. `None` if no holder is known.
    pub(crate) fn lease(&self) -> Option<Duration> {
        self.blocked_on.iter().map(|it| it.first_left).min()
    }

    fn sighting(&self, node: NodeId) -> Option<Sighting> {
        self.blocked_on.iter().find(|it| it.node == node).copied()
    }

    /// Stops expecting a message from these nodes: they have reported a release, or may have missed one.
    ///
    /// The nodes stay in `deleted_on`, because the message may be about our own release of a lost round.
    pub(crate) fn forget(&mut self, nodes: NodeSet) {
        self.blocked_on.retain(|it| !nodes.contains(it.node));
    }

    /// A node has granted the lock, in a round that may still be lost.
    pub(crate) fn on_granted(&mut self, now: Instant, node: NodeId, attempt: u32) {
        // a sighting in a later round stays: this grant has waited for replicas, and the other owner came after it
        let Some(seen) = self.sighting(node).filter(|it| it.attempt <= attempt) else {
            return;
        };
        // Where the lease has ended, there is no release to report. The server's clock may be faster than ours.
        if seen.at + seen.left * 15 / 16 > now {
            self.deleted_on.insert(node);
            self.notices_by = self.notices_by.max(now + next_renewal_within(seen.left));
        }
        self.forget(node.into());
    }

    /// Whether a key was found deleted, and its holder may not have noticed that yet.
    pub(crate) fn is_unaware(&self, now: Instant) -> bool {
        !self.deleted_on.is_empty() && self.notices_by > now
    }

    /// How much longer a waiter whose round has won must wait for the former holder. `None` if the round has not won, if the wait
    /// is over, or if a quorum has granted without the nodes in `deleted_on`. A later grant can therefore end the wait, unless
    /// there is only one voter.
    pub(crate) fn delay(&self, now: Instant, round: &Round) -> Option<Duration> {
        // in a cluster, the only voter may have got the slot from a node in `deleted_on`
        let needs_deleted = round.group.voters.len() == 1
            || round.granted.difference(self.deleted_on).len() < round.group.needed;
        let waits = round.decision() == Decision::Won && needs_deleted && self.is_unaware(now);
        waits.then(|| self.notices_by.duration_since(now))
    }
}

/// The longest time until the holder's next renewal, given that we saw this much of its lease `left`. A holder renews after at
/// most a third of its lease, so `left` was at least two thirds. The result is half of `left`, plus a margin.
fn next_renewal_within(left: Duration) -> Duration {
    left / 2 + left / 16 + MARGIN
}
