//! What a subject does in a given time, and how much processor time that takes.

use core::time::Duration;
use std::fs;
use std::thread;
use std::time::Instant;

use quorlock_tests::servers::Server;
use rustix::time::{ClockId, clock_gettime};

/// One round of one subject.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Round {
    /// Pairs of acquire and release per second.
    pub(crate) rate: f64,
    /// Seconds of processor time that a pair takes in this process.
    pub(crate) client: f64,
    /// Seconds of processor time that a pair takes in all servers together.
    pub(crate) servers: f64,
}

impl Round {
    /// Runs `work` for `span`. `work` gets the end of the round, and returns the number of acquires plus the number of releases
    /// until then.
    pub(crate) fn measure(
        servers: &[Server],
        span: Duration,
        work: impl FnOnce(Instant) -> usize,
    ) -> Self {
        let used = || [own_time(), servers.iter().map(time_of).sum()];
        let until = Instant::now() + span;
        let before = used();
        let (steps, after) = thread::scope(|scope| {
            // the subject goes on after the end, until its last locks are free
            let after = scope.spawn(|| {
                thread::sleep(until - Instant::now());
                used()
            });
            (work(until), after.join().expect("processor times"))
        });
        let pairs = steps as f64 / 2.0;
        let per_pair = |which: usize| (after[which] - before[which]) / pairs;
        Self {
            rate: pairs / span.as_secs_f64(),
            client: per_pair(0),
            servers: per_pair(1),
        }
    }
}

/// A time that all processes of the machine can compare.
pub(crate) fn shared_clock() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).expect("no time is negative")
}

/// Seconds of processor time of this process.
fn own_time() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    let time = Duration::try_from(time).expect("no time is negative");
    time.as_secs_f64()
}

/// A server runs all commands on its first thread. Its time is the first word of this file, in nanoseconds.
fn time_of(server: &Server) -> f64 {
    let path = format!("/proc/{}/schedstat", server.pid());
    let text = fs::read_to_string(path).expect("the statistics of a server's process");
    let nanos = text.split(' ').next().and_then(|word| word.parse().ok());
    nanos.map_or(0.0, |nanos: f64| nanos / 1e9)
}
