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
    /// How long a pipeline should take at most: three quarters of the last timeout.
    target: Duration,
}

impl Default for PipelineLimit {
    fn default() -> Self {
        Self {
            bytes: LARGEST,
            target: Duration::ZERO,
        }
    }
}

impl PipelineLimit {
    /// A pipeline of `bytes` has timed out. If it was small, its size was not the cause.
    pub(crate) fn timed_out(&mut self, bytes: usize, after: Duration) {
        if bytes > SMALLEST {
            self.bytes = SMALLEST.max(self.bytes / 2);
            self.target = after / 4 * 3;
        }
    }

    /// A pipeline of `bytes` was answered. The limit rises to the size that would reach the target at the same speed, but at most to
    /// twice `bytes`: a link may be fast only for short bursts.
    pub(crate) fn answered(&mut self, bytes: usize, after: Duration) {
        let percent = self.target.as_micros() * 100 / after.as_micros().max(1);
        let percent = usize::try_from(percent).unwrap_or(usize::MAX).min(200);
        self.bytes = (bytes * percent / 100).clamp(self.bytes, LARGEST);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(500);

    /// Sends 100 full pipelines, each of which takes `time`. Returns the number of timeouts.
    fn send(limit: &mut PipelineLimit, time: impl Fn(usize) -> Duration) -> usize {
        let times_out = |_: &u32| {
            let (bytes, time) = (limit.bytes, time(limit.bytes));
            if time < TIMEOUT {
                limit.answered(bytes, time);
            } else {
                limit.timed_out(bytes, TIMEOUT);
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
        send(&mut limit, |_| Duration::from_millis(300));
        assert_eq!(limit.bytes, LARGEST);
    }

    #[test]
    fn small_pipelines_do_not_change_the_limit() {
        let mut limit = PipelineLimit::default();
        limit.timed_out(LARGEST, TIMEOUT);
        limit.timed_out(1_000, TIMEOUT);
        limit.answered(1_000, Duration::ZERO);
        assert_eq!(limit.bytes, LARGEST / 2);
    }
}
