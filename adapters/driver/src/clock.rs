//! The core's clock: that of the runtime, corrected by the time for which the machine was suspended.
//!
//! The clock of a runtime's timers may stop while the machine is suspended, as `CLOCK_MONOTONIC` does on Linux. A lease on a
//! server goes on. So the core's time is the time of the runtime, plus what that clock has lost against
//! [`quorlock_clock::Clock`].

use core::time::Duration;
use std::sync::Mutex;
use std::time::Instant as Monotonic;

use quorlock_core::Instant;
use quorlock_core::event::Verdict;

use crate::runtime::Runtime;
use crate::watched::locked;

/// If the runtime's clock has lost more than this, the machine was suspended. Smaller differences arise because the system
/// adjusts the speed of the two clocks in different ways.
const TOLERANCE: Duration = Duration::from_millis(5);

/// Converts between the times of the runtime and those of the core.
#[derive(Debug)]
pub(crate) struct CoreClock {
    monotonic_origin: Monotonic,
    /// Also counts while the machine is suspended. `None` if the runtime's time is simulated.
    boot: Option<quorlock_clock::Clock>,
    suspends: Mutex<Suspends>,
}

impl CoreClock {
    pub(crate) fn new(runtime: &dyn Runtime) -> Self {
        Self {
            monotonic_origin: runtime.now(),
            boot: (!runtime.is_simulated()).then(quorlock_clock::Clock::new),
            suspends: Mutex::default(),
        }
    }

    pub(crate) fn now(&self, runtime: &dyn Runtime) -> Instant {
        let Some(boot_clock) = &self.boot else {
            return core_time(self.since_origin(runtime.now()), 0);
        };
        let boot = signed(boot_clock.elapsed());
        let now = self.since_origin(runtime.now());
        let mut suspends = locked(&self.suspends);
        if suspends.agree(boot - now) {
            return core_time(now, suspends.total);
        }
        // Read the other clock between two readings of the runtime's clock. If this thread is interrupted in between, the
        // interval gets wider, and the interruption does not look like a suspend.
        let before = self.since_origin(runtime.now());
        let boot = signed(boot_clock.elapsed());
        let after = self.since_origin(runtime.now());
        suspends.observe(boot - after, boot - before);
        core_time(after, suspends.total)
    }

    /// Converts a time of the core to a time of the runtime. Assumes no further suspend. `None` if the time never comes.
    pub(crate) fn monotonic(&self, at: Instant) -> Option<Monotonic> {
        if at == Instant::NEVER {
            return None;
        }
        let ahead = u64::try_from(locked(&self.suspends).total).unwrap_or(u64::MAX);
        let ahead = Duration::from_nanos(ahead);
        let at = Duration::from_nanos(at.as_nanos());
        // After a long suspend, the time may be before the origin. Some systems can't count that far back.
        let unshifted = self.monotonic_origin.checked_add(at)?;
        unshifted.checked_sub(ahead).or(Some(self.monotonic_origin))
    }

    /// Like [`monotonic`](Self::monotonic), for the end of a lease. Returns a time in the past if there is no such time.
    pub(crate) fn deadline(&self, at: Instant) -> Monotonic {
        self.monotonic(at).unwrap_or(self.monotonic_origin)
    }

    /// A verdict with the time of the runtime.
    pub(crate) fn verdict(&self, verdict: Verdict<Instant>) -> Verdict<Monotonic> {
        match verdict {
            Verdict::ExpiredEarlier => Verdict::ExpiredEarlier,
            Verdict::Unverified { until } => Verdict::Unverified {
                until: self.deadline(until),
            },
            Verdict::Verified => Verdict::Verified,
        }
    }

    fn since_origin(&self, now: Monotonic) -> i128 {
        match now.checked_duration_since(self.monotonic_origin) {
            Some(after) => signed(after),
            None => -signed(self.monotonic_origin.saturating_duration_since(now)),
        }
    }
}

/// How much time the runtime's clock has lost in all suspends. All values are in nanoseconds. An offset is the difference
/// between the two clocks, each counted from its origin.
#[derive(Debug, Default)]
struct Suspends {
    /// The offset after the last suspend.
    reference: i128,
    /// The sum of all suspends.
    total: i128,
}

impl Suspends {
    /// Whether this offset shows no new suspend.
    fn agree(&self, offset: i128) -> bool {
        (offset - self.reference).unsigned_abs() <= TOLERANCE.as_nanos()
    }

    /// Records a new offset, which is between `low` and `high`.
    ///
    /// It changes the reference only if the difference is certain and greater than the tolerance. So small errors do not add
    /// up, however often the clocks are read.
    fn observe(&mut self, low: i128, high: i128) {
        if low - self.reference > signed(TOLERANCE) {
            self.total += low - self.reference;
            self.reference = low;
        } else if self.reference - high > signed(TOLERANCE) {
            // The runtime's clock went ahead, which tokio's does if a test pauses it. That is no suspend.
            self.reference = high;
        }
    }
}

fn signed(span: Duration) -> i128 {
    i128::try_from(span.as_nanos()).unwrap_or(i128::MAX)
}

fn core_time(monotonic: i128, suspended: i128) -> Instant {
    let nanos = monotonic.saturating_add(suspended).max(0);
    Instant::since_origin(Duration::from_nanos(
        u64::try_from(nanos).unwrap_or(u64::MAX),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: i128 = 1_000_000;
    const SECOND: i128 = 1_000 * MILLI;

    /// The core's time after readings of (runtime, boot) in milliseconds.
    fn after(readings: &[(i128, i128)]) -> i128 {
        let mut suspends = Suspends::default();
        for (runtime, boot) in readings {
            suspends.observe((boot - runtime) * MILLI, (boot - runtime) * MILLI);
        }
        readings
            .last()
            .map_or(0, |(runtime, _)| runtime + suspends.total / MILLI)
    }

    #[test]
    fn without_a_suspend_the_clock_is_the_runtimes() {
        assert_eq!(after(&[(0, 0), (10, 12), (20, 18), (1_000, 1_004)]), 1_000);
    }

    #[test]
    fn a_suspend_counts() {
        assert_eq!(after(&[(0, 0), (10, 10), (11, 60_011)]), 60_011);
        assert_eq!(
            after(&[(0, 0), (11, 60_011), (12, 60_012), (13, 120_013)]),
            120_013
        );
    }

    #[test]
    fn a_runtime_that_went_ahead_hides_no_later_suspend() {
        assert_eq!(after(&[(0, 0), (10, -3_600_000)]), 10);
        assert_eq!(
            after(&[(0, 0), (10, -3_600_000), (11, -3_600_000 + 60_001)]),
            60_011
        );
    }

    #[test]
    fn noise_does_not_add_up() {
        let mut suspends = Suspends::default();
        for reading in 0..1_000_000 {
            let offset = if reading % 2 == 0 {
                -2 * MILLI
            } else {
                2 * MILLI
            };
            suspends.observe(offset, offset);
        }
        assert_eq!(suspends.total, 0);
    }

    #[test]
    fn slow_drift_is_not_lost() {
        let mut suspends = Suspends::default();
        for reading in 1..=1_000 {
            suspends.observe(reading * MILLI, reading * MILLI);
        }
        assert!(
            suspends.total > SECOND - 2 * signed(TOLERANCE),
            "{} ns",
            suspends.total
        );
    }

    #[test]
    fn being_interrupted_between_two_readings_is_no_suspend() {
        let mut suspends = Suspends::default();
        for _ in 0..1_000 {
            // 50 ms between the first and the last reading
            suspends.observe(-50 * MILLI, 0);
            suspends.observe(0, 50 * MILLI);
            suspends.observe(0, 0);
        }
        assert_eq!(suspends.total, 0);
    }

    #[test]
    fn the_core_clock_saturates() {
        assert_eq!(core_time(i128::MAX, 1), Instant::NEVER);
        assert_eq!(core_time(-1, 0), Instant::ORIGIN);
    }
}
