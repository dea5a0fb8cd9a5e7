//! A clock for leases, for programs with their own loop around [`quorlock_core`].
//!
//! A lease on a server goes on while the client's machine is suspended, and does not depend on its wall clock. On Linux, no
//! clock of the standard library fits: [`std::time::Instant`] stops during a suspend.
//!
//! | system | clock |
//! |---|---|
//! | Linux, Android, OpenBSD, Fuchsia | `CLOCK_BOOTTIME` |
//! | macOS, iOS | `CLOCK_MONOTONIC` |
//! | Windows | [`std::time::Instant`], which includes suspends there |
//! | others | [`std::time::Instant`]: do not suspend a machine that holds locks |
//!
//! ```
//! let clock = quorlock_clock::Clock::new();
//! let earlier = clock.now();
//! assert!(earlier <= clock.now());
//! ```

use core::time::Duration;

use quorlock_core::Instant;

/// The time since the clock was created. Copies show the same time.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: system::Time,
}

impl Clock {
    /// Creates a clock that begins at [`Instant::ORIGIN`].
    #[must_use]
    pub fn new() -> Self {
        Self {
            origin: system::now(),
        }
    }

    /// The time for calls of the core. It never goes back.
    #[must_use]
    pub fn now(&self) -> Instant {
        Instant::ORIGIN + self.elapsed()
    }

    /// The time since the clock was created, including suspends.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        system::since(self.origin)
    }
}

impl Default for Clock {
    fn default() -> Self {
        Self::new()
    }
}

cfg_select! {
    any(
        target_os = "android",
        target_os = "fuchsia",
        target_os = "ios",
        target_os = "linux",
        target_os = "macos",
        target_os = "openbsd"
    ) => {
        mod system {
            use core::time::Duration;

            use rustix::time::{ClockId, clock_gettime};

            const CLOCK: ClockId = cfg_select! {
                any(target_os = "ios", target_os = "macos") => ClockId::Monotonic,
                _ => ClockId::Boottime,
            };

            /// The time since the machine was started.
            pub(super) type Time = Duration;

            pub(super) fn now() -> Time {
                // this can only fail for negative times, which this clock does not have
                Duration::try_from(clock_gettime(CLOCK)).unwrap_or_default()
            }

            pub(super) fn since(origin: Time) -> Duration {
                now().saturating_sub(origin)
            }

            /// A test can't suspend the machine, and until a suspend all clocks run alike.
            #[cfg(target_os = "linux")]
            #[test]
            fn linux_uses_the_clock_that_counts_a_suspend() {
                assert_eq!(CLOCK, ClockId::Boottime);
            }
        }
    }
    _ => {
        mod system {
            use core::time::Duration;
            use std::time::Instant;

            pub(super) type Time = Instant;

            pub(super) fn now() -> Time {
                Instant::now()
            }

            pub(super) fn since(origin: Time) -> Duration {
                origin.elapsed()
            }
        }
    }
}
