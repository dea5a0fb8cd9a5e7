//! The clock of a server, compared with ours: its bounds, an estimate, and whether it has jumped.
//!
//! A server expires keys by its wall clock. If this clock jumps forward, leases end early, as if the node had forgotten its
//! locks.

use core::time::Duration;

use super::server_info::ClockSample;
use crate::time::{Drift, Instant};

/// The difference between the server's clock and ours is between these bounds, in µs. The server has read its clock after we sent
/// the command, and before we got the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ServerClock {
    low: i64,
    high: i64,
    pub(crate) at: Instant,
    /// When the command of the last reading was sent.
    pub(super) asked: Instant,
    /// The shortest round trip of all readings. The first reading is part of the handshake, so it waits behind no lock.
    pub(super) round_trip: Duration,
}

/// How far a server's clock has moved against ours, beyond the drift.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClockJump {
    /// It has jumped back, or our clock has jumped forward, by at most this much.
    Back(Duration),
    /// It has jumped forward by at least this much.
    Forward(Duration),
}

impl ServerClock {
    pub(crate) fn new(sample: ClockSample, drift: Drift) -> Self {
        let round_trip = sample.heard.duration_since(sample.asked);
        // the server may have read its clock at once, and gained time until we read the answer
        let gained = micros(drift.rate_over(round_trip));
        Self {
            low: offset(sample.server_us, sample.heard),
            high: offset(sample.server_us, sample.asked).saturating_add(gained),
            at: sample.heard,
            asked: sample.asked,
            round_trip,
        }
    }

    /// Adds a new sample. Returns the jump if the clock has moved by more than the drift allows.
    pub(crate) fn follow(&mut self, sample: ClockSample, drift: Drift) -> Option<ClockJump> {
        let mut new = Self::new(sample, drift);
        new.round_trip = new.round_trip.min(self.round_trip);
        // counted from the origin, so that the fractions of a µs add up if samples come often
        let drift_at = |at: Instant| micros(drift.rate_over(at.duration_since(Instant::ORIGIN)));
        let slack = (drift_at(sample.heard) - drift_at(self.at)).max(0);
        let mut low = self.low.saturating_sub(slack);
        let mut high = self.high.saturating_add(slack);
        let ahead = u64::try_from(new.low.saturating_sub(high)).unwrap_or(0);
        let ahead = Duration::from_micros(ahead);
        if ahead > drift.margin {
            *self = new;
            return Some(ClockJump::Forward(ahead));
        }
        if new.high < low {
            *self = new;
            let behind = Duration::from_micros(high.abs_diff(new.low));
            return Some(ClockJump::Back(behind));
        }
        // keep the old bounds after a step within the margin, so that many small steps add up to a jump
        if ahead.is_zero() {
            (low, high) = (low.max(new.low), high.min(new.high));
        }
        *self = Self { low, high, ..new };
        None
    }

    /// The lowest time that the server's clock can show at `now`, in µs since 1970. This ignores drift since the last reading.
    pub(crate) fn at_least(&self, now: Instant) -> u64 {
        u64::try_from(self.low.saturating_add(ours(now))).unwrap_or(0)
    }

    /// Like [`at_least`](Self::at_least), but never more than `lag_us` below the upper bound of the clock. The bounds are far
    /// apart if the client was paused before it read the answer.
    pub(crate) fn estimate(&self, now: Instant, lag_us: u64) -> u64 {
        let offset = self.low.max(self.high.saturating_sub_unsigned(lag_us));
        u64::try_from(offset.saturating_add(ours(now))).unwrap_or(0)
    }

    /// Whether the bounds are more than `most_us` apart.
    pub(crate) fn is_inexact(&self, most_us: u64) -> bool {
        self.high.saturating_sub_unsigned(most_us) > self.low
    }

    /// How long ago the client last asked for this clock. The time of the answer would not do: if our own clock jumps while an
    /// answer is on its way, that answer does not correct the bounds.
    pub(crate) fn age(&self, now: Instant) -> Duration {
        now.duration_since(self.asked)
    }

    /// The least possible difference between two clocks.
    pub(crate) fn skew(&self, other: &Self) -> Duration {
        let gap = (self.low.saturating_sub(other.high)).max(other.low.saturating_sub(self.high));
        Duration::from_micros(u64::try_from(gap).unwrap_or(0))
    }
}

/// The lower median of several clocks. With two clocks, this is the one that is behind, so that one clock that is ahead can't set
/// the time.
pub(crate) fn lower_median(clocks: &mut [ServerClock]) -> Option<ServerClock> {
    clocks.sort_unstable_by_key(|clock| clock.low);
    clocks.get(clocks.len().checked_sub(1)? / 2).copied()
}

fn offset(server_us: u64, now: Instant) -> i64 {
    i64::try_from(server_us)
        .unwrap_or(i64::MAX)
        .saturating_sub(ours(now))
}

fn ours(now: Instant) -> i64 {
    i64::try_from(now.as_nanos() / 1_000).unwrap_or(i64::MAX)
}

fn micros(span: Duration) -> i64 {
    i64::try_from(span.as_micros()).unwrap_or(i64::MAX)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use core::assert_matches;

    use super::*;

    const EPOCH: u64 = 1_700_000_000_000_000;

    /// A sample of a server whose clock is `ahead` µs ahead. The other times are µs of our clock.
    fn sample(asked: u64, heard: u64, read: u64, ahead: i64) -> ClockSample {
        ClockSample {
            asked: Instant::since_origin(Duration::from_nanos(asked * 1_000)),
            heard: Instant::since_origin(Duration::from_nanos(heard * 1_000)),
            server_us: (EPOCH + read).checked_add_signed(ahead).unwrap(),
        }
    }

    /// The first reading of a clock, without an allowance for drift.
    fn first(sample: ClockSample) -> ServerClock {
        ServerClock::new(
            sample,
            Drift {
                ppm: 0,
                ..Drift::DEFAULT
            },
        )
    }

    #[test]
    fn a_slow_answer_is_no_jump() {
        let mut clock = first(sample(0, 100, 50, 0));
        // executed at once, but read ten seconds later; and the other way round
        let late = sample(1_000, 10_000_000, 1_100, 0);
        assert_eq!(clock.follow(late, Drift::DEFAULT), None);
        let slow = sample(10_001_000, 20_000_000, 19_999_000, 0);
        assert_eq!(clock.follow(slow, Drift::DEFAULT), None);
        assert_eq!(clock.round_trip, Duration::from_micros(100));
        let now = Instant::since_origin(Duration::from_secs(20));
        let error = EPOCH + 20_000_000 - clock.at_least(now);
        assert!(
            error < 250_000,
            "{error} us behind: more than the first bounds and the drift allow"
        );
    }

    /// The server's clock runs 0.5 % faster than ours.
    #[test]
    fn drift_while_an_answer_lies_unread_is_no_jump() {
        let mut clock = first(sample(0, 100, 50, 0));
        let late = sample(200, 1_000_000, 250, 1);
        assert_eq!(clock.follow(late, Drift::DEFAULT), None);
        let next = sample(1_000_000, 1_000_100, 1_000_050, 5_000);
        assert_eq!(clock.follow(next, Drift::DEFAULT), None);
    }

    #[test]
    fn a_jump_is_reported_with_its_direction() {
        let mut clock = first(sample(0, 100, 50, 0));
        let forward = clock.follow(sample(1_000, 1_100, 1_050, 50_000), Drift::DEFAULT);
        assert_matches!(forward, Some(ClockJump::Forward(by)) if (47..50).contains(&by.as_millis()));
        let back = clock.follow(sample(2_000, 2_100, 2_050, -50_000), Drift::DEFAULT);
        assert_matches!(back, Some(ClockJump::Back(by)) if by.as_millis() == 100);
        let within = clock.follow(sample(3_000, 3_100, 3_050, -48_200), Drift::DEFAULT);
        assert_eq!(within, None, "less than the margin");
        let creeping = clock.follow(sample(4_000, 4_100, 4_050, -46_400), Drift::DEFAULT);
        assert!(creeping.is_some(), "small steps add up");
    }

    #[test]
    fn a_step_is_told_beyond_the_margin_and_the_drift_since() {
        // 1 % of ten seconds, and 2 ms
        for (later, allowed) in [(200, 2_002), (10_000_000, 102_000)] {
            for (ahead, told) in [(allowed, None), (allowed + 1, Some(2_001))] {
                let mut clock = first(sample(0, 0, 0, 0));
                let step = clock.follow(sample(later, later, later, ahead), Drift::DEFAULT);
                let told = told.map(Duration::from_micros).map(ClockJump::Forward);
                assert_eq!(step, told, "{ahead}");
            }
        }
    }

    /// The server has read its clock just before it answered, so this reading alone would allow a clock that is a second ahead.
    #[test]
    fn a_slow_answer_does_not_hide_a_later_jump() {
        let mut clock = first(sample(0, 100, 50, 0));
        let slow = sample(1_000, 1_000_000, 999_950, 0);
        assert_eq!(clock.follow(slow, Drift::DEFAULT), None);
        let jumped = sample(1_000_100, 1_000_200, 1_000_150, 500_000);
        assert!(clock.follow(jumped, Drift::DEFAULT).is_some());
    }

    #[test]
    fn a_step_within_the_margin_keeps_the_lower_bound() {
        let mut clock = first(sample(0, 0, 0, 0));
        assert_eq!(clock.follow(sample(0, 0, 0, 1_000), Drift::DEFAULT), None);
        assert_eq!(clock.at_least(Instant::ORIGIN), EPOCH);
    }

    #[test]
    fn an_answer_that_comes_faster_tells_more() {
        let mut clock = first(sample(0, 100, 50, 0));
        let now = Instant::since_origin(Duration::from_micros(200));
        assert_eq!(clock.at_least(now), EPOCH + 150);
        clock.follow(sample(200, 200, 200, 0), Drift::DEFAULT);
        assert_eq!(clock.at_least(now), EPOCH + 200);
    }

    #[test]
    fn clocks_are_apart_by_what_is_certain() {
        let one = first(sample(0, 100, 50, 0));
        let two = first(sample(0, 100, 50, 10_000));
        assert_eq!(one.skew(&two), Duration::from_micros(9_900));
        assert_eq!(two.skew(&one), Duration::from_micros(9_900));
        assert_eq!(one.skew(&one), Duration::ZERO);
        let mut clocks = [two, one, two];
        assert_eq!(lower_median(&mut clocks), Some(two));
        assert_eq!(lower_median(&mut [two, one]), Some(one));
        assert_eq!(lower_median(&mut []), None);
    }

    #[test]
    fn a_step_back_is_taken_over() {
        let mut clock = first(sample(0, 100, 50, 0));
        clock.follow(sample(2_000, 2_100, 2_050, -50_000), Drift::DEFAULT);
        let now = Instant::since_origin(Duration::from_micros(2_100));
        assert_eq!(clock.at_least(now), EPOCH + 2_050 - 50_000);
    }

    #[test]
    fn what_may_still_be_the_same_clock_is_no_step_back() {
        // from -50 to 50 µs, and then from -90 to -50: the clock may have been at -50 all the time
        let mut clock = first(sample(0, 100, 50, 0));
        clock.follow(sample(60, 100, 10, 0), Drift::DEFAULT);
        let now = Instant::since_origin(Duration::from_micros(100));
        assert_eq!(clock.at_least(now), EPOCH + 50);
        // from -91 to -51: this is impossible without a jump
        clock.follow(sample(60, 100, 9, 0), Drift::DEFAULT);
        assert_eq!(clock.at_least(now), EPOCH + 9);
    }
}
