//! Notices rounds that keep failing because of the nodes, so that a waiter lets other clients pass.
//!
//! Errors, broken connections and missing replicas usually hit all clients. But other clients may have a better network, need fewer
//! replicas, or reach other nodes. So after a streak of some seconds, a waiter pauses longer each time that it fails. A fair waiter
//! also goes to the end of the queue.
//!
//! Each waiter has a streak, because the fault may concern only its key. The client has one too, until it wins any lock. Otherwise
//! a loop of short waits would begin a new streak with each request.

use core::time::Duration;

use crate::config::Timing;
use crate::time::Instant;

/// The longest pause of a waiter that keeps failing. Other clients need that time to learn of its release, and to take the lock.
pub(super) const AFTER_STREAK: Duration = Duration::from_secs(1);

/// Rounds that may have taken the key or a place, but were lost because too many nodes have failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct FailureStreak {
    /// The end of the first such round.
    first: Instant,
    /// The start and the end of the last such round.
    last_started: Instant,
    last: Instant,
}

impl FailureStreak {
    pub(super) const NONE: Self = Self {
        first: Instant::NEVER,
        last_started: Instant::ORIGIN,
        last: Instant::ORIGIN,
    };

    /// Adds a round that has `started` at this time, and ends `now`. A gap of `round_timeout`, and of at least 2 s, begins a new
    /// streak.
    pub(super) fn add(&mut self, timing: &Timing, started: Instant, now: Instant) {
        // the waiter's own pauses must not end the streak
        let goes_on = started < self.last + timing.round_timeout.max(AFTER_STREAK * 2);
        self.first = if goes_on { self.first.min(now) } else { now };
        (self.last_started, self.last) = (started, now);
    }

    /// Takes over the start of another streak, if that is earlier. Both must have the same last round.
    pub(super) fn join(&mut self, other: Self) {
        self.first = self.first.min(other.first);
    }

    /// Whether the last round has ended at `since` or later, and the streak had lasted for `round_timeout` before it.
    pub(super) fn is_long(&self, timing: &Timing, since: Instant) -> bool {
        since <= self.last && self.first + timing.round_timeout <= self.last_started
    }
}
