//! When the command must end, by a clock that all processes of the machine share.
//!
//! The command must be dead *before* the validity of the lock ends. Consul's `lock` killed its child 90 seconds late,
//! because it waited for a message (hashicorp/consul issue 9788). Here the clock decides, and messages only move the
//! deadline.

use core::time::Duration;
use std::io;
use std::os::fd::BorrowedFd;
#[cfg(target_os = "linux")]
use std::os::fd::{AsFd, OwnedFd};
use std::time::Instant;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::time::{ClockId, clock_gettime};
#[cfg(target_os = "linux")]
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};
use serde::{Deserialize, Serialize};

/// A clock that goes on while the machine is suspended. It does not change when the time of day is set.
const CLOCK: ClockId = cfg_select! {
    target_os = "linux" => ClockId::Boottime,
    _ => ClockId::Monotonic,
};

/// A time that all processes of this machine understand: the time since the machine was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Moment(Duration);

impl Moment {
    pub(crate) fn now() -> Self {
        // this clock shows no negative times
        Self(clock_gettime(CLOCK).try_into().unwrap_or(Duration::ZERO))
    }

    /// The moment of `instant`. `self` must be the present moment. An instant in the past counts as now.
    pub(crate) fn at(self, instant: Instant) -> Self {
        self.after(instant.saturating_duration_since(Instant::now()))
    }

    pub(crate) const fn after(self, span: Duration) -> Self {
        Self(self.0.saturating_add(span))
    }

    pub(crate) const fn before(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(span))
    }

    /// The time from `earlier` until this moment; zero if `earlier` is later.
    pub(crate) const fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// The shortest time between `SIGKILL` and the end of validity. The kernel needs it to wake the keeper and to deliver the
/// signal.
const MARGIN_MIN: Duration = Duration::from_millis(50);

/// A long lease gets a margin of one twentieth (5 %), because on a busy machine the keeper may wait that long for a processor.
const MARGIN_PART: u32 = 20;

/// While the lock is held, `SIGTERM` is due at most this part of the lease before `SIGKILL`, even if `--kill-after` is longer. A
/// renewal is due after a third of the lease. So with a lease of at least a second, the command goes on if the servers are away
/// for about 40 % of it.
const GRACE_PART: u32 = 5;

/// The shortest lease for which a command can be ended in time.
pub(crate) const TTL_MIN: Duration = Duration::from_millis(200);

/// When the command gets `SIGTERM` and `SIGKILL`, unless the lease is renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Deadline {
    /// The time of `SIGTERM`. If it is not before `kill`, there is only `SIGKILL`.
    pub(crate) terminate: Moment,
    pub(crate) kill: Moment,
}

impl Deadline {
    /// The same deadline, earlier by `span`.
    pub(crate) const fn before(self, span: Duration) -> Self {
        Self {
            terminate: self.terminate.before(span),
            kill: self.kill.before(span),
        }
    }
}

/// How to compute the deadline.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeadlineRule {
    pub(crate) ttl: Duration,
    /// The longest time between `SIGTERM` and `SIGKILL`.
    pub(crate) kill_after: Duration,
}

impl DeadlineRule {
    /// The deadline while the lock is held. It is as late as is safe, because a renewal may still come.
    pub(crate) fn held(self, valid_until: Moment) -> Deadline {
        let kill = valid_until.before(self.margin());
        let grace = self.kill_after.min(self.ttl / GRACE_PART);
        Deadline {
            terminate: kill.before(grace),
            kill,
        }
    }

    /// The deadline after the lock was lost: `SIGTERM` is due at once.
    pub(crate) fn lost(self, now: Moment, valid_until: Moment) -> Deadline {
        Deadline {
            terminate: now,
            kill: valid_until
                .before(self.margin())
                .min(now.after(self.kill_after)),
        }
    }

    /// How often to check for a renewal, so that the deadline moves in time.
    pub(crate) fn refresh(self) -> Duration {
        (self.ttl / 20).min(Duration::from_millis(250))
    }

    fn margin(self) -> Duration {
        MARGIN_MIN.max(self.ttl / MARGIN_PART)
    }
}

/// Notices that this process did not run for a while, because that may be the cause of a loss.
#[derive(Debug)]
pub(crate) struct Stalls {
    rule: DeadlineRule,
    checked_at: Moment,
    /// The end and the length of each stall, until it is a lease old.
    recent: Vec<(Moment, Duration)>,
}

impl Stalls {
    pub(crate) const fn new(rule: DeadlineRule, now: Moment) -> Self {
        Self {
            rule,
            checked_at: now,
            recent: Vec::new(),
        }
    }

    /// Call this at least once in each [`DeadlineRule::refresh`]. A call that is late by more than the margin of the deadline shows a
    /// stall.
    pub(crate) fn check(&mut self, now: Moment) {
        let late = now.since(self.checked_at.after(self.rule.refresh()));
        self.checked_at = now;
        self.recent
            .retain(|(end, _)| now.since(*end) < self.rule.ttl);
        if late > self.rule.margin() {
            self.recent.push((now, late));
        }
    }

    /// The longest stall within one lease before the last check.
    pub(crate) fn longest(&self) -> Option<Duration> {
        self.recent.iter().map(|(_, length)| *length).max()
    }
}

/// Waits for files, but not beyond a moment of the shared clock.
#[derive(Debug)]
pub(crate) struct DeadlinePoll {
    /// Fires on time even if the machine was suspended. A timeout of `poll` does not.
    #[cfg(target_os = "linux")]
    timer: OwnedFd,
}

impl DeadlinePoll {
    /// # Errors
    /// The process has no file descriptor left.
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            #[cfg(target_os = "linux")]
            timer: timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?,
        })
    }

    /// Waits until one of `inputs` is readable or closed, or until `at`.
    ///
    /// # Errors
    /// The system call has failed.
    pub(crate) fn wait<'a>(
        &'a self,
        inputs: impl Iterator<Item = BorrowedFd<'a>>,
        at: Moment,
    ) -> io::Result<()> {
        let input = |input| PollFd::from_borrowed_fd(input, PollFlags::IN);
        let mut inputs: Vec<PollFd<'_>> = inputs.map(input).collect();
        #[cfg(target_os = "linux")]
        let timeout = {
            let timer = Itimerspec {
                it_interval: timespec(Duration::ZERO),
                // zero would turn the timer off
                it_value: timespec(at.0.max(Duration::from_nanos(1))),
            };
            timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &timer)?;
            inputs.push(input(self.timer.as_fd()));
            None
        };
        #[cfg(not(target_os = "linux"))]
        let timeout = Some(timespec(at.since(Moment::now())));
        match poll(&mut inputs, timeout.as_ref()) {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

pub(crate) fn timespec(span: Duration) -> Timespec {
    let longest = Timespec {
        tv_sec: i64::MAX,
        tv_nsec: 0,
    };
    span.try_into().unwrap_or(longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// A test can't suspend the machine, and until a suspend all clocks run alike.
    #[cfg(target_os = "linux")]
    #[test]
    fn linux_uses_the_clock_that_counts_a_suspend() {
        assert_eq!(CLOCK, ClockId::Boottime);
    }

    /// The times of `SIGTERM` and `SIGKILL`, from the start of the lease. All values are in milliseconds.
    fn signals(ttl: u64, kill_after: u64) -> (u128, u128) {
        let began = Moment::now();
        let allowance = ms(ttl) / 100 + ms(2);
        let rule = DeadlineRule {
            ttl: ms(ttl),
            kill_after: ms(kill_after),
        };
        let deadline = rule.held(began.after(ms(ttl).saturating_sub(allowance)));
        let after = |moment: Moment| moment.since(began).as_millis();
        (after(deadline.terminate), after(deadline.kill))
    }

    #[test]
    fn each_stall_is_remembered_for_a_lease() {
        let (ttl, kill_after) = (ms(10_000), ms(0));
        let mut now = Moment::now();
        let mut stalls = Stalls::new(DeadlineRule { ttl, kill_after }, now);
        let mut check_late_by = |late: u64| {
            now = now.after(ms(250 + late));
            stalls.check(now);
            stalls.longest()
        };
        assert_eq!(check_late_by(500), None);
        assert_eq!(check_late_by(2_000), Some(ms(2_000)));
        assert_eq!(check_late_by(750), Some(ms(2_000)));
        assert!((0..35).all(|_| check_late_by(0) == Some(ms(2_000))));
        assert!((0..4).all(|_| check_late_by(0) == Some(ms(750))));
        assert_eq!(check_late_by(0), None);
    }

    #[test]
    fn deadlines_from_a_table() {
        let table = [
            // lease, --kill-after, (SIGTERM, SIGKILL)
            (10_000, 5_000, (7_398, 9_398)),
            (10_000, 1_000, (8_398, 9_398)),
            (10_000, 0, (9_398, 9_398)),
            (60_000, 5_000, (51_398, 56_398)),
            (1_000, 5_000, (738, 938)),
            (200, 5_000, (106, 146)),
        ];
        for (ttl, kill_after, expected) in table {
            assert_eq!(
                signals(ttl, kill_after),
                expected,
                "ttl {ttl}, kill after {kill_after}"
            );
        }
    }

    #[test]
    fn a_renewal_that_is_late_by_a_share_of_the_lease_is_in_time() {
        for ttl in (200..20_000).step_by(13) {
            for kill_after in [0, 1, 77, 1_000, 5_000, 3_600_000] {
                let (terminate, kill) = signals(ttl, kill_after);
                assert!(terminate <= kill && kill + 50 < u128::from(ttl));
                // a renewal is due after a third of the lease
                assert!(terminate >= u128::from(ttl) / 2, "{terminate} of {ttl} ms");
                if ttl >= 3_000 {
                    let late = terminate - u128::from(ttl) / 3;
                    assert!(late * 5 >= u128::from(ttl) * 2, "{late} of {ttl} ms");
                }
            }
        }
    }

    #[test]
    fn a_lost_lock_ends_it_at_once_within_what_is_left() {
        let now = Moment::now();
        let rule = DeadlineRule {
            ttl: ms(10_000),
            kill_after: ms(5_000),
        };
        let table = [(9_000, 5_000), (1_500, 1_000), (100, 0)];
        for (left, expected) in table {
            let deadline = rule.lost(now, now.after(ms(left)));
            assert_eq!(deadline.terminate, now);
            assert_eq!(deadline.kill.since(now), ms(expected), "{left} ms are left");
        }
    }

    /// The timer is absolute. On another clock, it would fire late by the time of all earlier suspends.
    #[cfg(target_os = "linux")]
    #[test]
    fn the_timer_uses_the_same_clock() -> io::Result<()> {
        use std::os::fd::AsRawFd;
        let poll = DeadlinePoll::new()?;
        let info =
            std::fs::read_to_string(format!("/proc/self/fdinfo/{}", poll.timer.as_raw_fd()))?;
        // 7 is `CLOCK_BOOTTIME`
        assert!(info.contains("clockid: 7\n"), "{info}");
        Ok(())
    }
}
