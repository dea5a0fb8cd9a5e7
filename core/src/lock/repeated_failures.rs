//! Notices rounds that keep failing because of the nodes, so that a waiter lets other clients pass.
//!
//! Errors, broken connections and missing replicas usually hit all clients. But other clients may have a better network, need fewer
//! replicas, or reach other nodes. So if its rounds have failed for some seconds, a waiter pauses longer after each one. A fair
//! waiter also goes to the end of the queue.
//!
//! The client keeps a record of these failures for the keys of a lock, and not for a request. Otherwise a loop of short waits would
//! begin a new record with each request.

use alloc::collections::BTreeMap;
use core::time::Duration;

use crate::config::{Config, Timing};
use crate::keys::Keys;
use crate::time::Instant;

/// The longest pause of a waiter that keeps failing. Other clients need that time to learn of its release, and to take the lock.
pub(super) const PAUSE_AFTER_FAILURES: Duration = Duration::from_secs(1);

/// A client may have this many more records than locks, because a record outlasts its request.
const SPARE: usize = 1_024;

/// The records of failed rounds. Two locks share one only if they have exactly the same keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct RepeatedFailures {
    by_keys: BTreeMap<Keys, FailedRounds>,
    /// When to remove the records that have ended.
    prune_at: Instant,
}

/// Rounds that may have taken the key or a place, but were lost because too many nodes have failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct FailedRounds {
    first_ended: Instant,
    last_started: Instant,
    last_ended: Instant,
}

impl RepeatedFailures {
    /// Adds a round that has `started` at this time, and ends `now`. Begins no new record if there are too many already.
    pub(super) fn add(&mut self, config: &Config, keys: &Keys, started: Instant, now: Instant) {
        self.prune(&config.timing, now);
        let known = self.by_keys.get(keys);
        if known.is_none() && self.by_keys.len() >= config.limits.locks.saturating_add(SPARE) {
            return;
        }
        let earlier = known.filter(|it| started < it.last_ended + gap(&config.timing));
        let record = FailedRounds {
            first_ended: earlier.map_or(now, |it| it.first_ended),
            last_started: started,
            last_ended: now,
        };
        self.by_keys.insert(keys.clone(), record);
    }

    /// A round for these keys has won, which ends their record.
    pub(super) fn end(&mut self, timing: &Timing, keys: &Keys, now: Instant) {
        if !self.by_keys.is_empty() {
            self.by_keys.remove(keys);
            self.prune(timing, now);
        }
    }

    /// Whether rounds had failed for `round_timeout` when the last one started. Returns false if that round ended before `since`.
    pub(super) fn is_long(&self, timing: &Timing, keys: &Keys, since: Instant) -> bool {
        self.by_keys.get(keys).is_some_and(|it| {
            since <= it.last_ended && it.first_ended + timing.round_timeout <= it.last_started
        })
    }

    fn prune(&mut self, timing: &Timing, now: Instant) {
        if self.prune_at <= now {
            // a round that has started within the gap may still be pending
            let kept = gap(timing).saturating_add(timing.round_timeout);
            self.by_keys.retain(|_, it| now <= it.last_ended + kept);
            self.prune_at = now + kept;
        }
    }
}

/// A record ends if no further round starts for this long. The waiter's own pauses must be shorter.
fn gap(timing: &Timing) -> Duration {
    timing.round_timeout.max(PAUSE_AFTER_FAILURES * 2)
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use bytes::Bytes;

    use super::*;
    use crate::config::NodeConfig;
    use crate::owner::ClientId;

    #[test]
    fn records_are_limited_and_old_ones_are_removed() {
        let mut config = Config::new([NodeConfig::new("a")], ClientId::from_random([7; 16]), 1);
        config.limits.locks = 3;
        let (mut records, now) = (RepeatedFailures::default(), Instant::ORIGIN);
        for key in 0..2 * SPARE {
            records.add(&config, &Keys::from(Bytes::from(key.to_string())), now, now);
        }
        assert_eq!(records.by_keys.len(), SPARE + 3);
        let later = now + Duration::from_secs(11);
        records.end(&config.timing, &Keys::from(Bytes::from("other")), later);
        assert!(records.by_keys.is_empty());
    }
}
