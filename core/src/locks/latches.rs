//! Which lock of several keys may ask the nodes.
//!
//! A waiter for several keys needs the latch of each key. It has them during a round, and while it holds the keys. A lock that
//! can't get all latches waits for them, and may *reserve* the free ones meanwhile. A lock that has lost a round gives its
//! latches up, and a reservation ends after a short time. So there is no deadlock, and a waiter for a held key does not hold up the
//! waiters for its other keys.

use alloc::collections::{BTreeMap, BTreeSet};
use core::time::Duration;

use bytes::Bytes;

use super::table::Table;
use crate::lock::acquire::Acquisition;
use crate::lock::context::Context;
use crate::time::Instant;
use crate::util::slab::Id;

/// Limits how long a reservation waits for the round of another lock. The last round may have been unusually slow.
const LONGEST_RESERVATION: Duration = Duration::from_secs(1);

/// The latches of the keys of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Latches {
    taken: BTreeMap<Bytes, Id>,
    /// The locks that wait for the latch of a key, oldest first. A lock waits for one latch at a time. After a lost round it
    /// counts as new. Otherwise, old waiters for held keys could pass a latch to each other without end.
    waiters: BTreeSet<(Bytes, Instant, Id)>,
}

impl Latches {
    /// If another lock has the latch of a key that this lock wants, returns that key and the other lock.
    pub(super) fn blocker(&self, locks: &Table, id: Id) -> Option<(&Bytes, &Id)> {
        let keys = locks.get(id).keys()?.iter();
        keys.filter_map(|key| self.taken.get_key_value(key))
            .find(|(_, other)| **other != id)
    }

    /// Gives a lock all its latches and returns true, or makes it wait. If it `reserves`, it gets the free latches in any case.
    pub(super) fn take(&mut self, locks: &Table, id: Id, reserves: bool) -> bool {
        let Some(lock) = locks.get(id).acquisition else {
            return false;
        };
        let blocked = self.blocker(locks, id).map(|(key, _)| key.clone());
        for key in lock.request.keys.iter() {
            self.waiters.remove(&(key.clone(), lock.waits_since, id));
            if blocked.is_none() || reserves {
                self.taken.entry(key.clone()).or_insert(id);
            }
        }
        let Some(key) = blocked else {
            return true;
        };
        self.waiters.insert((key, lock.waits_since, id));
        false
    }

    /// Frees the latches of a lock, and ends its wait for latches. Gives the freed latches to waiters that can use them, usually
    /// the oldest. It only sets the timers of these waiters and starts no round, so the release of this lock is sent first, and
    /// there is no recursion.
    pub(super) fn pass(
        &mut self,
        locks: &mut Table,
        cx: &mut Context,
        id: Id,
        has_lost_round: bool,
    ) {
        let found = locks.get(id);
        let Some(keys) = found.keys().filter(|keys| keys.are_several()).cloned() else {
            return;
        };
        for key in keys.iter() {
            if self.taken.get(key) == Some(&id) {
                self.taken.remove(key);
            }
            if let Some(lock) = found.acquisition {
                self.waiters.remove(&(key.clone(), lock.waits_since, id));
            }
        }
        // Now and then, the oldest waiter reserves those of its latches that are free, and pauses. Our other waiters then leave
        // these keys alone. Otherwise a busy client would starve this waiter and other clients.
        let one_in = u64::from(cx.config.max_handovers) + 1;
        let reserves = found.lease.is_some() && cx.random.next().is_multiple_of(one_in);
        // A rival needs the nodes that a lost round gives back. If the next waiter took them at once, no client might ever win.
        let pauses = reserves || found.acquisition.is_some_and(Acquisition::has_met_rival);
        // If this lock is nearly out of time, skip the waiters that are too. Otherwise, under overload, the latches would always
        // go to a waiter that is about to give up, and no round would win.
        let gives_up = found.acquisition.is_some_and(|it| it.is_out_of_time(cx));
        // if this lock was cancelled just after it had got the latches, the newest waiter goes next, as in a key queue
        let was_too_late = |it: &Acquisition| it.has_just_reached_front(cx);
        let newest = !gives_up && found.acquisition.is_some_and(was_too_late);
        let first = |latches: &Self| keys.iter().filter_map(|it| latches.next(it, newest)).min();
        while let Some((since, next, key)) = first(self) {
            let waiter = locks.get(next).acquisition;
            if gives_up && waiter.is_some_and(|it| it.is_out_of_time(cx)) {
                self.waiters.remove(&(key.clone(), since, next));
            } else if self.take(locks, next, reserves) || reserves {
                let at = if pauses { cx.head_start() } else { cx.now };
                locks.with_acquisition(next, |lock| lock.pause_until(at));
            } else if has_lost_round
                && !self.waits_for_holder(locks, next)
                && cx.random.next().is_multiple_of(one_in)
            {
                // Locks that lose all their rounds could keep one of this waiter's latches busy at all times. So it reserves
                // until their rounds end. The end of a reservation must not begin another, or two waiters would take turns.
                self.take(locks, next, true);
                let rounds_end = cx.now + (cx.round_took * 2).min(LONGEST_RESERVATION);
                let at = cx.head_start().max(rounds_end);
                locks.with_acquisition(next, |lock| lock.pause_until(at));
            }
        }
    }

    /// Whether a held lock has the latch of a key that this waiter wants.
    fn waits_for_holder(&self, locks: &Table, id: Id) -> bool {
        let keys = locks.get(id).keys().into_iter().flat_map(|it| it.iter());
        keys.filter_map(|key| self.taken.get(key))
            .any(|other| locks.get(*other).lease.is_some())
    }

    /// The oldest or `newest` waiter of a key whose latch is free.
    fn next<'a>(&self, key: &'a Bytes, newest: bool) -> Option<(Instant, Id, &'a Bytes)> {
        let [start, end] = [Instant::ORIGIN, Instant::NEVER].map(|at| (key.clone(), at, Id::MIN));
        let mut all = self.waiters.range(start..end);
        let (_, since, id) = if newest { all.next_back() } else { all.next() }?;
        (!self.taken.contains_key(key)).then_some((*since, *id, key))
    }
}
