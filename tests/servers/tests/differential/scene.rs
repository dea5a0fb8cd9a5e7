//! The state for choosing random commands: the time, and values that keys had at the last comparison. Also compares the keys of
//! both servers.

use core::time::Duration;

use fastrand::Rng;
use quorlock_embedded::ServerTime;
use quorlock_resp::Value;

use crate::commands::{DATABASES, KEYS};
use crate::coverage::Coverage;
use crate::pair::{Command, Twins};
use crate::queues;
use crate::scripts::COUNTERS;

/// What the next random commands may refer to.
#[derive(Debug)]
pub(crate) struct Scene {
    pub(crate) now: ServerTime,
    /// Values of token counters.
    counters: Vec<i64>,
    /// When keys expire, in ms since 1970.
    pub(crate) deadlines: Vec<i64>,
    /// When quarantines and places in queues end, in µs since 1970.
    pub(crate) ends: Vec<i64>,
}

impl Scene {
    pub(crate) fn new(now: ServerTime) -> Self {
        Self {
            now,
            counters: Vec::new(),
            deadlines: Vec::new(),
            ends: Vec::new(),
        }
    }

    /// Forgets all keys, before the next comparison.
    pub(crate) fn clear(&mut self) {
        *self = Self::new(self.now);
    }

    /// Remembers when a key expires, from its remaining milliseconds.
    pub(crate) fn saw_lease(&mut self, left: i64) {
        self.deadlines
            .push(self.now.as_millis().saturating_add(left));
    }

    /// Remembers the text of a key, which may be a counter, the state of an armed node, or a queue.
    pub(crate) fn saw_text(&mut self, text: &[u8]) {
        self.ends.extend(queues::ends(text));
        let text = String::from_utf8_lossy(text);
        if let Ok(counter @ LEAST_COUNTER..LARGEST_COUNTER) = text.parse() {
            self.counters.push(counter);
        }
        if let ["Q", _, longest, since] = text.split(':').collect::<Vec<_>>()[..]
            && let (Ok(longest @ 0..1_000_000), Ok(since @ 0..LARGEST_COUNTER)) =
                (longest.parse::<i64>(), since.parse::<i64>())
        {
            self.ends.push(since + longest * 1_000);
        }
    }

    pub(crate) fn micros(&self) -> i64 {
        self.now.as_micros().cast_signed()
    }

    /// One of the counters, or the present time if there is none.
    pub(crate) fn counter(&self, rng: &mut Rng) -> i64 {
        one_of(rng, &self.counters).unwrap_or_else(|| self.micros())
    }
}

/// Smaller numbers are leases.
const LEAST_COUNTER: i64 = 1_000_000_000;
/// Sums of numbers up to here are exact in doubles.
const LARGEST_COUNTER: i64 = 1 << 52;

/// One of these values, if there are any.
pub(crate) fn one_of(rng: &mut Rng, values: &[i64]) -> Option<i64> {
    values.get(rng.usize(..values.len().max(1))).copied()
}

/// Compares all keys of both servers, and remembers their values and expiry times for the next commands.
///
/// Reading an expired key deletes it on both servers.
pub(crate) fn compare_keys(observer: &mut Twins, scene: &mut Scene, coverage: &mut Coverage) {
    let commands = questions();
    let replies = observer.run(&commands, scene.now);
    scene.clear();
    for (command, reply) in commands.iter().zip(&replies) {
        coverage.count(command, reply);
        match (command[0].as_slice(), reply.value()) {
            (b"PTTL", Value::Integer(left @ 0..)) => scene.saw_lease(left),
            (b"GET" | b"ZSCORE", Value::Bulk(text)) => scene.saw_text(text),
            _ => {}
        }
    }
}

fn questions() -> Vec<Command> {
    let mut commands: Vec<Command> = Vec::new();
    for database in DATABASES {
        commands.push(vec![b"SELECT".into(), database.into()]);
        commands.push(vec![b"KEYS".into(), b"*".into()]);
        for key in KEYS {
            for question in ["TYPE", "PTTL", "GET"] {
                commands.push(vec![question.into(), key.into()]);
            }
            for counter in COUNTERS {
                commands.push(vec![b"ZSCORE".into(), key.into(), counter.into()]);
            }
        }
    }
    commands
}

/// Distances from the end of a quarantine, in µs.
pub(crate) const OFFSETS: [i64; 5] = [-1_000, -1, 0, 1, 1_000];

/// The next time on the clock. Often it does not change, often it is near the expiry of a key or the end of a quarantine, and
/// sometimes it is far ahead or in the past.
pub(crate) fn next_time(rng: &mut Rng, scene: &Scene) -> ServerTime {
    let now = scene.now;
    match rng.u8(..20) {
        0..7 => now,
        7..11 => {
            let offset = rng.i64(-1..=1);
            let deadline = one_of(rng, &scene.deadlines).map(|deadline| {
                let millis = deadline.saturating_add(offset);
                millis
                    .saturating_mul(1_000)
                    .saturating_add(rng.i64(..1_000))
            });
            around(now, deadline)
        }
        11..13 => {
            let offset = OFFSETS[rng.usize(..OFFSETS.len())];
            around(now, one_of(rng, &scene.ends).map(|end| end + offset))
        }
        13..17 => now.after(Duration::from_micros(rng.u64(..5_000))),
        17 => now.after(Duration::from_millis(rng.u64(..60_000))),
        18 => now.before(Duration::from_micros(rng.u64(..5_000))),
        _ => now.before(Duration::from_millis(rng.u64(..10_000))),
    }
}

/// This time, unless it is hours away: a key with a very long lease must not move the clock so far that all other keys expire.
fn around(now: ServerTime, micros: Option<i64>) -> ServerTime {
    const HOUR: Duration = Duration::from_hours(1);
    micros
        .and_then(|micros| u64::try_from(micros).ok())
        .map(ServerTime::from_micros)
        .filter(|wanted| (now.before(HOUR)..now.after(HOUR)).contains(wanted))
        .unwrap_or(now)
}
