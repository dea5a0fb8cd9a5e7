//! The node's clock. The caller passes its time with each call.

use core::fmt;
use core::time::Duration;
use std::time::{SystemTime, UNIX_EPOCH};

/// A time of the node's clock: microseconds since 1970-01-01 UTC.
///
/// It may be earlier than in the call before, because a server's clock can step back too. Keys expire by this clock alone.
/// The latest value is 2^53 - 1 µs (in the year 2255): the scripts of a real server compute with doubles, which are exact
/// only up to there.
///
/// ```
/// use core::time::Duration;
/// use quorlock_embedded::ServerTime;
///
/// let now = ServerTime::from_micros(1_700_000_000_000_000);
/// assert_eq!(now.after(Duration::from_millis(5)).as_millis(), 1_700_000_000_005);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServerTime(u64);

impl ServerTime {
    /// The latest possible time.
    pub const MAX: Self = Self((1 << 53) - 1);

    /// `micros` microseconds after 1970-01-01 UTC, at most [`Self::MAX`].
    #[must_use]
    pub const fn from_micros(micros: u64) -> Self {
        if micros > Self::MAX.0 {
            Self::MAX
        } else {
            Self(micros)
        }
    }

    /// The current time of the machine's clock, but not before 1970.
    #[must_use]
    pub fn system() -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        Self(0).after(since.unwrap_or(Duration::ZERO))
    }

    /// The time `duration` later, at most [`Self::MAX`].
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        Self::from_micros(self.0.saturating_add(micros))
    }

    /// The time `duration` earlier, but not before 1970.
    #[must_use]
    pub fn before(self, duration: Duration) -> Self {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        Self(self.0.saturating_sub(micros))
    }

    /// Microseconds since 1970-01-01 UTC.
    #[must_use]
    pub const fn as_micros(self) -> u64 {
        self.0
    }

    /// Whole milliseconds since 1970-01-01 UTC. Keys expire in this unit.
    #[must_use]
    pub const fn as_millis(self) -> i64 {
        // 2^53 µs are far below i64::MAX ms
        (self.0 / 1_000).cast_signed()
    }

    /// Whole seconds since 1970-01-01 UTC.
    pub(crate) const fn as_secs(self) -> i64 {
        (self.0 / 1_000_000).cast_signed()
    }
}

impl fmt::Display for ServerTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06} s", self.0 / 1_000_000, self.0 % 1_000_000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stays_within_its_bounds() {
        assert_eq!(ServerTime::from_micros(u64::MAX), ServerTime::MAX);
        assert_eq!(ServerTime::MAX.after(Duration::MAX), ServerTime::MAX);
        assert_eq!(
            ServerTime::from_micros(3).before(Duration::MAX).as_micros(),
            0
        );
    }

    #[test]
    fn rounds_down_to_milliseconds_and_seconds() {
        let time = ServerTime::from_micros(1_999_999);
        assert_eq!((time.as_millis(), time.as_secs()), (1_999, 1));
        assert_eq!(time.to_string(), "1.999999 s");
    }
}
