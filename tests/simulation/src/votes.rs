//! What each node has really done for an owner, to check the votes that clients count.
//!
//! A wrong vote gives two holders or a falling token only if other things go wrong at the same time. This check does not need them.

use core::time::Duration;
use std::collections::BTreeMap;

use quorlock_core::Instant;

use super::invariant::{Checked, Invariant};
use super::wire::{Ask, OwnerName, Request};

/// A kind of change on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// The node has given the owner its keys. The value is the end of the validity that this allows, in nanoseconds on the clock of
    /// the client.
    Grant,
    /// The node has set the mark of this owner's job. The value is the end of the mark, without an allowance for drift.
    Mark,
    /// The node has renewed the lease. The value is as for a grant.
    Renewal,
    /// The node has raised the token counter while the owner had the key. The value is the token.
    Token,
}

/// A change that a node has made for an owner.
#[derive(Clone, Copy, Debug)]
pub(super) struct Effect {
    pub(super) owner: OwnerName,
    pub(super) kind: Kind,
    pub(super) value: u64,
}

impl Effect {
    /// The lease that a node has set, if it has answered the request with this `code`. The clock of the client shows `now`. This
    /// does not call `Drift::valid_until`, because the checks must notice a mistake in it.
    pub(super) fn lease(
        request: &Request,
        code: Option<i64>,
        now: Instant,
        (ppm, margin): (u32, Duration),
    ) -> Option<Self> {
        let (_, owner) = request.lock.filter(|_| code == Some(1))?;
        let lease = Duration::from_millis(request.lease_ms.unsigned_abs());
        let validity = lease.saturating_sub(lease * ppm / 1_000_000 + margin);
        let (owner, kind, span) = if request.ask == Ask::Extend {
            (owner, Kind::Renewal, validity)
        } else if (request.ask, owner) == (Ask::HandOver, OwnerName::DONE) {
            (request.giver?, Kind::Mark, lease)
        } else if request.ask.sets_key() {
            (owner, Kind::Grant, validity)
        } else {
            return None;
        };
        let value = (now + span).as_nanos();
        Some(Self { owner, kind, value })
    }
}

#[derive(Debug, Default)]
pub(super) struct Votes {
    /// The highest value of each kind, by owner and node.
    confirmed: BTreeMap<(OwnerName, usize, Kind), u64>,
    /// Describes the first false vote. The run goes on, so that it can show whether that vote leads to a disaster.
    first_false: Option<String>,
}

impl Votes {
    /// A node has confirmed that enough replicas have this change, or the client needs no replicas.
    pub(super) fn confirm(&mut self, node: usize, Effect { owner, kind, value }: Effect) {
        let highest = self.confirmed.entry((owner, node, kind)).or_default();
        *highest = value.max(*highest);
    }

    /// A client counts the vote of a node at the true time `now`. The node must have confirmed this value, or a higher one.
    pub(super) fn count(&mut self, now: u64, node: usize, effect: Effect) {
        if !self.has(node, effect) && self.first_false.is_none() {
            let at = Duration::from_nanos(now);
            self.first_false = Some(format!(
                "node {node} counted at {at:?}, but had not confirmed {effect:?}"
            ));
        }
    }

    /// Whether a node has confirmed this value, or a higher one.
    pub(super) fn has(&self, node: usize, Effect { owner, kind, value }: Effect) -> bool {
        self.confirmed.get(&(owner, node, kind)) >= Some(&value)
    }

    /// Checks that all votes were true.
    pub(super) fn check(&self) -> Checked {
        let what = self.first_false.as_ref();
        what.map_or(Ok(()), |what| Err(Invariant::TrueVotes.broken(what)))
    }
}

#[cfg(test)]
mod tests {
    use super::super::invariant::by_hand::broken;
    use super::*;

    #[test]
    fn a_vote_that_promises_too_much_is_seen() {
        let owner = OwnerName { life: 2, round: 5 };
        let effect = |kind, value| Effect { owner, kind, value };
        for (node, kind, value, is_true) in [
            (3, Kind::Grant, 10, true),
            (3, Kind::Grant, 11, false),
            (3, Kind::Renewal, 10, false),
            (4, Kind::Grant, 10, false),
        ] {
            let mut votes = Votes::default();
            votes.confirm(3, effect(Kind::Grant, 10));
            votes.confirm(3, effect(Kind::Grant, 8));
            votes.count(0, node, effect(kind, value));
            let found = broken(votes.check());
            assert_eq!(found, (!is_true).then_some(Invariant::TrueVotes));
        }
    }
}
