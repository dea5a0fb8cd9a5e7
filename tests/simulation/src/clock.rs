//! Converts between true time and what the clocks of clients and nodes show.

use core::time::Duration;

use quorlock_core::Instant;
use quorlock_embedded::ServerTime;

use super::plan::Clock;

/// What the nodes' clocks show when a run begins, in microseconds since 1970.
pub(super) const EPOCH_US: u64 = 1_700_000_000_000_000;

/// Longer than any run: 1,000 s. Later times on a clock are never reached.
const LONGEST: u64 = 1_000_000_000_000;

/// Millionths.
const MILLION: i64 = 1_000_000;

impl Clock {
    /// Nanoseconds that the clock counts during the first `now` nanoseconds of true time.
    fn count(self, now: u64) -> u64 {
        let now = now.min(LONGEST).cast_signed();
        (now + now / MILLION * self.rate_ppm + now % MILLION * self.rate_ppm / MILLION)
            .cast_unsigned()
    }

    /// The time that a client reads.
    pub(super) fn read(self, now: u64) -> Instant {
        let step = self.step.filter(|(at, _)| nanos(*at) <= now);
        let stepped = step.map_or(Duration::ZERO, |(_, by)| by);
        Instant::since_origin(Duration::from_nanos(self.count(now)) + stepped)
    }

    /// The first true time at which a client reads at least `shown`; `u64::MAX` if no run lasts so long.
    pub(super) fn when(self, shown: Instant) -> u64 {
        let steady = self.when_counted(shown.as_nanos());
        self.step.map_or(steady, |(at, by)| {
            let stepped = self.when_counted(shown.as_nanos().saturating_sub(nanos(by)));
            steady.min(stepped.max(nanos(at)))
        })
    }

    /// The first true time at which the clock has counted `shown` nanoseconds.
    fn when_counted(self, shown: u64) -> u64 {
        if shown > LONGEST {
            return u64::MAX;
        }
        let rate = (MILLION + self.rate_ppm).cast_unsigned();
        // the division is off by one at most
        let mut now =
            (shown / rate * 1_000_000 + shown % rate * 1_000_000 / rate).saturating_sub(2);
        while self.count(now) < shown {
            now += 1;
        }
        now
    }

    /// The time that a node reads. `jumped_us` is the sum of all jumps of its clock.
    pub(super) fn server_time(self, now: u64, jumped_us: i64) -> ServerTime {
        let micros = EPOCH_US + self.count(now) / 1_000;
        ServerTime::from_micros(micros.saturating_add_signed(self.ahead_us + jumped_us))
    }

    /// The first true time at which a node reads at least `shown`; `u64::MAX` if no run lasts so long.
    pub(super) fn when_server(self, shown: ServerTime, jumped_us: i64) -> u64 {
        let micros = shown
            .as_micros()
            .saturating_add_signed(-(self.ahead_us + jumped_us));
        let counted = micros.saturating_sub(EPOCH_US).saturating_mul(1_000);
        self.when_counted(counted)
    }
}

/// A time of a plan in nanoseconds.
pub(super) fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).expect("a time of a plan")
}

/// A lease of a plan in milliseconds.
pub(super) fn ttl(lease: Duration) -> u32 {
    u32::try_from(lease.as_millis()).expect("a lease of a plan")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn when_is_the_first_time_at_which_it_is_shown() {
        let rates = [-200_000, -4_999, -1, 0, 1, 4_999, 200_000];
        let steps = [None, Some((Duration::from_secs(1), Duration::from_secs(5)))];
        for (rate_ppm, step) in rates
            .into_iter()
            .flat_map(|rate| steps.map(|it| (rate, it)))
        {
            let clock = Clock {
                rate_ppm,
                ahead_us: 0,
                step,
            };
            for shown in [0, 1, 999, 1_000_000, 1_234_567_891, 19_999_999_999] {
                let shown = Instant::since_origin(Duration::from_nanos(shown));
                let now = clock.when(shown);
                assert!(clock.read(now) >= shown, "{rate_ppm} {shown:?}");
                assert!(
                    now == 0 || clock.read(now - 1) < shown,
                    "{rate_ppm} {shown:?}"
                );
            }
        }
        assert_eq!(Clock::default().when(Instant::NEVER), u64::MAX);
    }

    #[test]
    fn a_node_reads_a_time_exactly_when_it_is_due() {
        for (rate_ppm, ahead_us, jumped_us) in [(0, 0, 0), (4_000, -40_000, 0), (-4_000, 40_000, 7)]
        {
            let clock = Clock {
                rate_ppm,
                ahead_us,
                step: None,
            };
            for later_us in [50_001, 1_234_567] {
                let shown = ServerTime::from_micros(EPOCH_US + later_us);
                let now = clock.when_server(shown, jumped_us);
                assert_eq!(clock.server_time(now, jumped_us), shown);
                assert!(clock.server_time(now - 1, jumped_us) < shown);
            }
        }
        assert_eq!(Clock::default().when_server(ServerTime::MAX, 0), u64::MAX);
    }

    #[test]
    fn a_clock_never_goes_back_by_itself() {
        let clock = Clock {
            rate_ppm: -199_999,
            ..Clock::default()
        };
        let mut last = Instant::ORIGIN;
        for now in (0..20_000_000).step_by(333) {
            assert!(clock.read(now) >= last);
            last = clock.read(now);
        }
    }
}
