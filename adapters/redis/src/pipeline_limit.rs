//! How many bytes of commands go into one pipeline.

use core::time::Duration;

/// The limit at the start, and the highest one: about 2,000 renewals.
const LARGEST: usize = 256 * 1024;

/// The lowest limit.
const SMALLEST: usize = 16 * 1024;

/// Keeps the pipelines of a connection small enough to be answered in time.
///
/// redis-rs has one time limit for a whole pipeline. After a timeout, the client sends all pending releases again. If the next
/// pipeline were as large, it would time out too, and the client would never recover.
pub(crate) struct PipelineLimit {
    pub(crate) bytes: usize,
    /// The time limit of the connection, as the last timeout has shown it.
    timeout: Duration,
    /// The time of the fastest answer since that timeout. Even the smallest pipeline needs this long.
    round_trip: Duration,
    /// The limit does not rise until later pipelines have used up this time. The first ones after a timeout have releases, whose
    /// answers are short, so they would make the link look faster than it is.
    pause: Duration,
}

impl Default for PipelineLimit {
    fn default() -> Self {
        Self {
            bytes: LARGEST,
            timeout: Duration::ZERO,
            round_trip: Duration::MAX,
            pause: Duration::ZERO,
        }
    }
}

impl PipelineLimit {
    /// A pipeline of `bytes` has timed out. If it was small, its size was not the cause. The new limit does not depend on `bytes`,
    /// because the server may only have paused.
    pub(crate) fn timed_out(&mut self, bytes: usize, after: Duration) {
        if bytes > SMALLEST {
            self.bytes = SMALLEST.max(self.bytes / 2);
            (self.timeout, self.pause) = (after, after);
            self.round_trip = Duration::MAX;
        }
    }

    /// A pipeline of `bytes` was answered. The limit rises to the size that would use three quarters of the time that is left
    /// after a round trip. But it rises at most to twice `bytes`, because a link may be fast only for short bursts.
    pub(crate) fn answered(&mut self, bytes: usize, after: Duration) {
        self.round_trip = self.round_trip.min(after);
        self.pause = self.pause.saturating_sub(after);
        if !self.pause.is_zero() {
            return;
        }
        let target = self.timeout.saturating_sub(self.round_trip) / 4 * 3;
        let needed = after.saturating_sub(self.round_trip);
        let percent = target.as_micros() * 100 / needed.as_micros().max(1);
        let percent = usize::try_from(percent).unwrap_or(usize::MAX).min(200);
        self.bytes = (bytes * percent / 100).clamp(self.bytes, LARGEST);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(500);

    /// Sends 100 full pipelines, whose times `time_of` gives. Returns the number of timeouts.
    fn send(limit: &mut PipelineLimit, time_of: impl Fn(usize) -> Duration) -> usize {
        let times_out = |_: &u32| {
            let (bytes, time) = (limit.bytes, time_of(limit.bytes));
            if time < TIMEOUT {
                limit.answered(bytes, time);
            } else {
                limit.timed_out(bytes, TIMEOUT);
                // the handshake of the next stream
                limit.answered(100, time_of(100));
            }
            time >= TIMEOUT
        };
        (0..100).filter(times_out).count()
    }

    /// The time for a pipeline on a link with 200 KB a second.
    fn narrow(bytes: usize) -> Duration {
        Duration::from_micros(5 * bytes as u64)
    }

    #[test]
    fn the_limit_settles_below_what_a_narrow_link_can_carry() {
        let mut limit = PipelineLimit::default();
        assert_eq!(send(&mut limit, narrow), 2);
        assert!((70_000..=75_000).contains(&limit.bytes), "{}", limit.bytes);
    }

    #[test]
    fn the_limit_rises_again_on_a_distant_node() {
        let mut limit = PipelineLimit::default();
        send(&mut limit, |_| TIMEOUT);
        assert_eq!(limit.bytes, SMALLEST);
        send(&mut limit, |_| Duration::from_millis(450));
        assert_eq!(limit.bytes, LARGEST);
    }

    #[test]
    fn small_pipelines_do_not_change_the_limit() {
        let mut limit = PipelineLimit::default();
        limit.timed_out(LARGEST, TIMEOUT);
        limit.timed_out(1_000, TIMEOUT);
        for _ in 0..1_000 {
            limit.answered(1_000, Duration::from_millis(1));
        }
        assert_eq!(limit.bytes, LARGEST / 2);
    }

    #[test]
    fn the_first_quick_answers_after_a_timeout_do_not_raise_the_limit() {
        let mut limit = PipelineLimit::default();
        limit.timed_out(LARGEST, TIMEOUT);
        limit.answered(limit.bytes, TIMEOUT / 10);
        assert_eq!(limit.bytes, LARGEST / 2);
    }
}
