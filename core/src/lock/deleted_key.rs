//! Protects an owner whose key was deleted by hand.
//!
//! A waiter notices this when it finds the lock free, although no node has reported a release and the lease of the owner has not
//! ended.
//!
//! The owner notices the loss at its next renewal, after a third of its lease. Until then, the waiter keeps its votes, so that
//! the renewal finds its keys. Only afterwards does the waiter get the lock. After a real release there is no delay: on each
//! connection, the message of the release comes before the answer to a later acquire.

use core::time::Duration;

use super::refusals::{LastRefusal, Refusals};
use super::round::Round;
use crate::nodes::id::{NodeId, NodeSet};
use crate::nodes::problem::Problem;
use crate::quorum::Decision;
use crate::time::Instant;

/// Added to the time until the next renewal, for slow networks and late timers.
const MARGIN: Duration = Duration::from_millis(50);

/// What a waiter knows about the owner before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct FormerOwner {
    /// Nodes where another owner had the key. They would have reported its release.
    pub(crate) held_on: NodeSet,
    /// Nodes that had reported no release when the waiter began to wait for the owner.
    silent: NodeSet,
    /// The lock is granted only then, so that the former owner can notice the loss.
    grant_at: Instant,
}

impl FormerOwner {
    pub(crate) const NONE: Self = Self {
        held_on: NodeSet::EMPTY,
        silent: NodeSet::EMPTY,
        grant_at: Instant::ORIGIN,
    };

    /// When the lock may be granted after this round has won. That is now if a quorum of the granting nodes either had no other
    /// owner, or has reported its release. Each further answer may complete that quorum.
    pub(crate) fn grant_at(&mut self, now: Instant, round: &Round, refusals: &Refusals) -> Instant {
        // where the lease has ended, there is no release to report
        let ended = |refusal: &&LastRefusal| running_lease(refusal, now).is_none();
        for refusal in refusals.iter().filter(ended) {
            self.held_on.remove(refusal.node);
        }
        let told = round
            .granted
            .difference(self.held_on)
            .difference(self.silent);
        if told.len() >= round.group.needed {
            return now;
        }
        let granted = round.granted.intersection(self.held_on);
        let refusals = refusals.iter();
        let refusals = refusals.filter(|refusal| granted.contains(refusal.node));
        if let Some(left) = refusals.filter_map(|it| running_lease(it, now)).max() {
            self.grant_at = now + next_renewal_within(left);
            self.silent = core::mem::take(&mut self.held_on);
        }
        self.grant_at
    }

    /// How much longer the waiter must wait for the owner, although this round has won. `None` if it does not wait for it.
    pub(crate) fn delay(&self, now: Instant, round: &Round) -> Option<Duration> {
        let waits = round.decision() == Decision::Won && self.grant_at > now;
        waits.then(|| self.grant_at.duration_since(now))
    }

    /// Stops expecting a message from this node: it has reported a release, or our subscription there has ended.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.held_on.remove(node);
        self.silent.remove(node);
    }
}

/// How much of another owner's lease was left when the node refused. `None` if the lease has ended since.
fn running_lease(refusal: &LastRefusal, now: Instant) -> Option<Duration> {
    let Problem::Held(Some(left)) = refusal.problem else {
        return None;
    };
    // the server's clock may be faster than ours
    Some(left).filter(|left| refusal.at + *left * 15 / 16 > now)
}

/// The longest time until the owner's next renewal, given that we saw this much of its lease `left`. An owner renews after at
/// most a third of its lease, so `left` was at least two thirds. The result is half of `left`, plus a margin.
fn next_renewal_within(left: Duration) -> Duration {
    left / 2 + left / 16 + MARGIN
}
