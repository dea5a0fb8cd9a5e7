//! Notices rounds that keep failing because of the nodes, so that a waiter lets other clients pass.
//!
//! Errors, broken connections and missing replicas usually hit all clients. But other clients may have a better network, need fewer
//! replicas, or reach other nodes. So after a streak of some seconds, a waiter pauses longer each time that it fails. A fair waiter
//! also goes to the end of the queue.
//!
//! A streak belongs to a key, and not to a request. Otherwise a loop of short waits would begin a new one with each request.

use alloc::collections::BTreeMap;
use core::time::Duration;

use bytes::Bytes;

use crate::config::{Config, Timing};
use crate::time::Instant;

/// The longest pause of a waiter that keeps failing. Other clients need that time to learn of its release, and to take the lock.
pub(super) const PAUSE_AFTER_STREAK: Duration = Duration::from_secs(1);

/// The streaks of a client. A lock of several keys uses that of its first key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct FailureStreaks {
    by_key: BTreeMap<Bytes, Streak>,
    /// When to remove the streaks that have ended.
    prune_at: Instant,
}

/// Rounds that may have taken the key or a place, but were lost because too many nodes have failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Streak {
    first_ended: Instant,
    last_started: Instant,
    last_ended: Instant,
}

impl FailureStreaks {
    /// Adds a round that has `started` at this time, and ends `now`. There are at most as many streaks as the client may have locks.
    pub(super) fn add(&mut self, config: &Config, key: &Bytes, started: Instant, now: Instant) {
        self.prune(&config.timing, now);
        let known = self.by_key.get(key);
        if known.is_none() && self.by_key.len() >= config.limits.locks {
            return;
        }
        let earlier = known.filter(|it| started < it.last_ended + gap(&config.timing));
        let streak = Streak {
            first_ended: earlier.map_or(now, |it| it.first_ended),
            last_started: started,
            last_ended: now,
        };
        self.by_key.insert(key.clone(), streak);
    }

    /// A round for this key has won, which ends its streak.
    pub(super) fn end(&mut self, timing: &Timing, key: &Bytes, now: Instant) {
        if !self.by_key.is_empty() {
            self.by_key.remove(key);
            self.prune(timing, now);
        }
    }

    /// Whether the streak was `round_timeout` old when its last round started. Returns false if that round ended before `since`.
    pub(super) fn is_long(&self, timing: &Timing, key: &Bytes, since: Instant) -> bool {
        self.by_key.get(key).is_some_and(|it| {
            since <= it.last_ended && it.first_ended + timing.round_timeout <= it.last_started
        })
    }

    fn prune(&mut self, timing: &Timing, now: Instant) {
        if self.prune_at <= now {
            // a round that has started within the gap may still be pending
            let kept = gap(timing).saturating_add(timing.round_timeout);
            self.by_key.retain(|_, it| now <= it.last_ended + kept);
            self.prune_at = now + kept;
        }
    }
}

/// A streak ends if no further round of it starts for this long. The waiter's own pauses must be shorter.
fn gap(timing: &Timing) -> Duration {
    timing.round_timeout.max(PAUSE_AFTER_STREAK * 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::NodeConfig;
    use crate::owner::ClientId;

    #[test]
    fn streaks_are_limited_and_old_ones_are_removed() {
        let mut config = Config::new([NodeConfig::new("a")], ClientId::from_random([7; 16]), 1);
        config.limits.locks = 3;
        let (mut streaks, now) = (FailureStreaks::default(), Instant::ORIGIN);
        for key in ["a", "b", "c", "d"] {
            streaks.add(&config, &Bytes::from(key), now, now);
        }
        assert_eq!(streaks.by_key.len(), 3);
        let later = now + Duration::from_secs(11);
        streaks.end(&config.timing, &Bytes::from("other"), later);
        assert!(streaks.by_key.is_empty());
    }
}
