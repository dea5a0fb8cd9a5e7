//! Clients inspect locks. Each inspection must end in time. If a client holds the lock all that time, the result must name that
//! holder, or be unknown.

use quorlock_core::event::{Holder, Inspected};
use quorlock_core::{InspectFor, Instant};

use super::client_checks::Belief;
use super::clock::nanos;
use super::invariant::{Checked, Invariant};
use super::plan::{Subject, below, choose};
use super::server::Server;
use super::wire::{OwnerName, key_name};
use super::world::{What, World};

/// An inspection without a result yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Inspection {
    key: usize,
    /// When it began, in true time. This is also its user data.
    asked: u64,
    /// The latest time for the result, on the client's clock.
    pub(super) answer_by: Instant,
}

impl World<'_> {
    /// A client inspects a key, and plans its next inspection; see [`Settings::inspect_within`](super::plan::Settings).
    pub(super) fn inspect(&mut self, client: usize) -> Checked {
        let settings = &self.plan.settings;
        let Some(within) = settings.inspect_within else {
            return Ok(());
        };
        let draw = |choice, count| {
            let numbers = [client as u64, self.now, choice, 0];
            below(choose(self.plan.seed, Subject::Inspection, numbers), count)
        };
        let next = self.now + 1 + draw(0, nanos(within));
        if !self.plan.is_quiet_at(next) {
            self.queue.push(next, What::Inspect { client });
        }
        let key = usize::try_from(draw(1, settings.keys as u64)).expect("few keys");
        let (participant, asked) = (&mut self.clients[client], self.now);
        let now = participant.clock.read(asked);
        // the client refuses if it is closing, or has too many inspections
        if let Some(core) = &mut participant.core
            && (core.inspect(now, key_name(key), InspectFor::Holder, asked)).is_ok()
        {
            participant.inspections.push(Inspection {
                key,
                asked,
                answer_by: now + settings.timing.round_timeout,
            });
        }
        self.settle(client)
    }

    /// A client reports the result of an inspection.
    pub(super) fn inspected(&mut self, client: usize, found: &Inspected) -> Checked {
        let pending = &mut self.clients[client].inspections;
        let is_it = |it: &mut Inspection| it.asked == found.user_data;
        let Some(Inspection { key, asked, .. }) = pending.extract_if(.., is_it).next() else {
            let what = format!("client {client} reported an inspection twice");
            return Err(Invariant::EventOrder.broken(what));
        };
        let spans_it = |it: &&Belief| it.key == key && it.since < asked && it.until > self.now;
        let Some(belief) = self.beliefs.all().iter().find(spans_it).copied() else {
            return Ok(());
        };
        let held = self.clients[belief.client].find(belief.lock);
        let owner = held.and_then(|it| it.grant).expect("a grant").owner;
        // Nodes answer at different times. So the inspection may miss a holder whose quorum moves to a node that it has repaired.
        let is_repaired = |it: &Server| {
            it.taken_at[key] >= asked && it.holder(self.now, key) == Some(OwnerName::of(owner))
        };
        // it also reads nodes that have lost the holder's key
        let lease = nanos(self.plan.settings.max_ttl);
        let is_recent = |at: Option<u64>| at.is_some_and(|at| at + lease > belief.since);
        // a failover does not lose that key, because the replicas have confirmed it
        let has_forgotten = |it: &Server| is_recent(it.lost_data_at) && is_recent(it.forgot_at);
        if (self.servers.iter()).any(|it| is_repaired(it) || has_forgotten(it)) {
            return Ok(());
        }
        match found.holder() {
            Holder::Held { owner: it, .. } if it == owner.text()[..] => {
                self.tally.inspected_held += 1;
                Ok(())
            }
            Holder::Unknown => Ok(()),
            Holder::Blocked(_) | Holder::Done(_) | Holder::Free | Holder::Held { .. } => {
                let holder = belief.client;
                let what = format!("client {holder} has held key {key} all the time: {found:?}");
                Err(Invariant::TrueInspections.broken(what))
            }
        }
    }
}
