//! Points in time, lengths of leases, and the drift of clocks.
//!
//! The validity of a lock is `MIN_VALIDITY = TTL - (T2 - T1) - CLOCK_DRIFT`, from the Redis documentation's page on distributed
//! locks. T1 is the *start* of the round.

use core::fmt;
use core::ops::{Add, AddAssign};
use core::time::Duration;

/// A point in time, in nanoseconds since an origin that the caller chooses.
///
/// The core never reads a clock: its caller passes the time as `now`. Leases end by this clock, so it must meet four conditions:
///
/// * It goes on while the machine is suspended, because leases on a server go on as well. On Linux that is `CLOCK_BOOTTIME`, and
///   not `std::time::Instant`, which stops.
/// * It never goes back. The client notices only a time that is more than 100 ms before that of an earlier call. Then all held
///   locks are lost at once, with
///   [`LeaseLostCause::ClockWentBack`](crate::event::LeaseLostCause). The client gets no locks until the clock has passed its
///   highest value again. If several threads use the client, read the clock after you have locked the mutex.
/// * It does not step forward unless that time has really passed. So a wall clock does not fit. After a step, leases and
///   timeouts end early. If the server's clock steps too, a quarantine also ends early, and two clients may hold a lock. If only your
///   clock steps, the client notices that ([`QuarantineCause::ClockFellBehind`](crate::QuarantineCause)).
/// * It runs at the right speed, and ticks at least once a millisecond. [`since_origin`](Self::since_origin) takes a `Duration`, so
///   that you can't confuse units. If the clock is too slow or too coarse, the clocks of the servers seem to jump forward
///   ([`QuarantineCause::ClockJumped`](crate::QuarantineCause)), but the client only notices that when servers answer.
///
/// Arithmetic saturates. So a deadline of `Duration::MAX` means "never", and nothing panics (`std::time::Instant + Duration::MAX`
/// does).
///
/// ```
/// use core::time::Duration;
/// use quorlock_core::Instant;
///
/// let start = Instant::since_origin(Duration::from_millis(5));
/// assert_eq!(start + Duration::MAX, Instant::NEVER);
/// assert_eq!(start.duration_since(start + Duration::from_secs(1)), Duration::ZERO);
/// ```
///
/// A number without a unit is rejected:
///
/// ```compile_fail
/// let start = quorlock_core::Instant::since_origin(5);
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(u64);

impl Instant {
    /// The origin.
    pub const ORIGIN: Self = Self(0);

    /// Later than every other instant. As a deadline, it means that there is none.
    pub const NEVER: Self = Self(u64::MAX);

    /// The instant `span` after the origin.
    #[must_use]
    pub fn since_origin(span: Duration) -> Self {
        Self(nanos(span))
    }

    /// Nanoseconds since the origin.
    #[must_use]
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// The time since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub const fn duration_since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// This instant moved back by `span`, but not before the origin.
    #[must_use]
    pub fn saturating_sub(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(nanos(span)))
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, span: Duration) -> Self {
        Self(self.0.saturating_add(nanos(span)))
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, span: Duration) {
        *self = *self + span;
    }
}

/// The span in nanoseconds, but at most `u64::MAX`.
pub(crate) fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

/// The length of a lease, in whole milliseconds from 1 to [`Ttl::MAX`].
///
/// ```
/// use core::time::Duration;
/// use quorlock_core::Ttl;
///
/// let ttl = Ttl::new(Duration::from_secs(10)).unwrap();
/// assert_eq!(ttl.as_millis(), 10_000);
/// assert!(Ttl::new(Duration::from_micros(999)).is_err());
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ttl(u32);

impl Ttl {
    /// The longest lease, a little under 50 days.
    pub const MAX: Self = Self(u32::MAX);

    /// A lease of this length, rounded down to milliseconds.
    ///
    /// # Errors
    /// The length is below 1 ms or above [`Ttl::MAX`].
    pub fn new(length: Duration) -> Result<Self, TtlError> {
        match u32::try_from(length.as_millis()) {
            Ok(0) => Err(TtlError::TooShort(length)),
            Ok(millis) => Ok(Self(millis)),
            Err(_) => Err(TtlError::TooLong(length)),
        }
    }

    /// The possible lease that is nearest to this length.
    pub(crate) fn nearest(length: Duration) -> Self {
        Self::from_millis(u32::try_from(length.as_millis()).unwrap_or(u32::MAX))
    }

    /// A lease of `millis` milliseconds; 0 becomes 1.
    #[must_use]
    pub const fn from_millis(millis: u32) -> Self {
        Self(if millis == 0 { 1 } else { millis })
    }

    /// The length in milliseconds.
    #[must_use]
    pub const fn as_millis(self) -> u32 {
        self.0
    }

    /// The length as a `Duration`.
    #[must_use]
    pub const fn as_duration(self) -> Duration {
        Duration::from_millis(self.0 as u64)
    }
}

impl fmt::Display for Ttl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms", self.0)
    }
}

/// Why a lease can't have this length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TtlError {
    /// Longer than [`Config::max_ttl`](crate::Config::max_ttl).
    #[error(
        "a TTL of {ttl} is longer than max_ttl, {max}: ask for a shorter one, or set a longer max_ttl in all clients"
    )]
    AboveMax {
        /// The requested length.
        ttl: Ttl,
        /// The longest length.
        max: Ttl,
    },
    /// Longer than [`Ttl::MAX`].
    #[error("a TTL of {0:?} is too long: the limit is {max}", max = Ttl::MAX)]
    TooLong(Duration),
    /// Shorter than a millisecond.
    #[error("a TTL of {0:?} is too short: the minimum is 1 ms")]
    TooShort(Duration),
    /// The allowance for clock drift takes the whole lease.
    #[error("a TTL of {ttl} is too short: the allowance for clock drift takes {allowance:?} of it")]
    WithinDrift {
        /// The requested length.
        ttl: Ttl,
        /// The allowance.
        allowance: Duration,
    },
}

/// How far the clocks of clients and servers may drift apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Drift {
    /// How much faster a server's clock may run than ours, in parts per million of the lease (default 10,000, which is 1 %).
    pub ppm: u32,
    /// The constant part (default 2 ms): 1 ms because servers expire keys by whole milliseconds, and 1 ms because we round.
    pub margin: Duration,
}

impl Drift {
    /// 1 % and 2 ms, the values of the Redlock implementations.
    pub const DEFAULT: Self = Self {
        ppm: 10_000,
        margin: Duration::from_millis(2),
    };

    /// The part of a lease that the holder can't use, because clocks may differ.
    #[must_use]
    pub fn allowance(self, ttl: Ttl) -> Duration {
        self.over(ttl.as_duration())
    }

    /// How far two clocks may drift apart in this time, with the margin.
    #[must_use]
    pub fn over(self, span: Duration) -> Duration {
        self.rate_over(span).saturating_add(self.margin)
    }

    /// The part of [`over`](Self::over) that grows with the time.
    pub(crate) fn rate_over(self, span: Duration) -> Duration {
        // in two parts, because a division of 128 bits is slow
        let ppm = u64::from(self.ppm);
        let of_seconds = span.as_secs().saturating_mul(ppm * 1_000);
        let of_rest = u64::from(span.subsec_nanos()) * ppm / 1_000_000;
        Duration::from_nanos(of_seconds.saturating_add(of_rest))
    }

    /// How long a lease may last on a server with a slow clock.
    #[must_use]
    pub fn longest(self, ttl: Ttl) -> Duration {
        ttl.as_duration().saturating_add(self.allowance(ttl))
    }

    /// The end of validity of a lease whose round started at `started`. `None` if the allowance takes the whole lease.
    #[must_use]
    pub fn valid_until(self, started: Instant, ttl: Ttl) -> Option<Instant> {
        let validity = ttl.as_duration().checked_sub(self.allowance(ttl))?;
        (!validity.is_zero()).then(|| started + validity)
    }
}

impl Default for Drift {
    fn default() -> Self {
        Self::DEFAULT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ttl(millis: u64) -> Ttl {
        Ttl::new(Duration::from_millis(millis)).unwrap_or(Ttl::MAX)
    }

    #[test]
    fn drift_is_exact_for_any_span_and_rate() {
        let spans = [0, 99, 100, 1_999_999_999, u64::MAX].map(Duration::from_nanos);
        for span in spans.into_iter().chain([Duration::MAX]) {
            for ppm in [0, 1, 10_000, u32::MAX] {
                let exact = span.as_nanos() * u128::from(ppm) / 1_000_000;
                let rate = Drift {
                    ppm,
                    ..Drift::DEFAULT
                }
                .rate_over(span);
                assert_eq!(rate.as_nanos(), exact.min(u64::MAX.into()));
            }
        }
    }

    #[test]
    fn validity_is_the_lease_less_one_percent_less_two_milliseconds() {
        let start = Instant::since_origin(Duration::from_micros(1));
        let until = Drift::DEFAULT.valid_until(start, ttl(10_000));
        assert_eq!(until, Some(start + Duration::from_millis(10_000 - 100 - 2)));
        let until = Drift::DEFAULT.valid_until(start, ttl(3));
        assert_eq!(
            until,
            Some(start + Duration::from_micros(3_000 - 30 - 2_000))
        );
    }

    #[test]
    fn a_lease_within_the_allowance_has_no_validity() {
        let wild = Drift {
            ppm: 1_000_000,
            ..Drift::DEFAULT
        };
        assert_eq!(Drift::DEFAULT.valid_until(Instant::ORIGIN, ttl(2)), None);
        assert_eq!(wild.valid_until(Instant::ORIGIN, Ttl::MAX), None);
        let exact = Drift {
            ppm: 0,
            margin: Duration::from_millis(5),
        };
        assert_eq!(exact.valid_until(Instant::ORIGIN, ttl(5)), None);
        assert!(exact.valid_until(Instant::ORIGIN, ttl(6)).is_some());
    }
}
