//! Counts instructions and allocations of a case, by running this program under valgrind.
//!
//! The counts are the same on every run, even on a busy machine. Unlike a counting allocator, valgrind also sees the
//! allocations of C code, and does not slow down the timed runs.

use core::fmt;
use std::env;
use std::process::{self, ExitCode};
use std::thread;

use crate::readers::{READERS, Reader};
use crate::streams::{Delivery, Stream};
use crate::writer::{COMMANDS, Command, WRITERS, Writer};

#[derive(Clone, Copy)]
pub(crate) enum Case {
    Read(Reader, Stream, Delivery),
    Write(Writer, Command),
}

impl Case {
    /// Finds a case by its [`words`](Self::words).
    pub(crate) fn named(subject: &str, work: &str, delivery: &str) -> Option<Self> {
        if let Some(writer) = Writer::named(subject)
            && let Some(command) = Command::ALL.into_iter().find(|it| it.name() == work)
        {
            return Some(Self::Write(writer, command));
        }
        let stream = Stream::ALL.into_iter().find(|it| it.name() == work)?;
        let delivery = Delivery::ALL.into_iter().find(|it| it.name() == delivery)?;
        Some(Self::Read(Reader::named(subject)?, stream, delivery))
    }

    /// All cases that are counted: each reader with its usual delivery and every stream that it can read, and each writer.
    pub(crate) fn counted() -> impl Iterator<Item = Self> {
        let reads = READERS.into_iter().flat_map(|reader| {
            let delivery = reader.usual_delivery();
            let able = move |stream: &Stream| reader.way(*stream, delivery).is_some();
            let streams = Stream::ALL.into_iter().filter(able);
            streams.map(move |stream| Self::Read(reader, stream, delivery))
        });
        let writers = WRITERS.into_iter().filter(Writer::is_there);
        reads.chain(writers.flat_map(|it| Command::ALL.map(|command| Self::Write(it, command))))
    }

    /// Names the subject, the work and the delivery.
    pub(crate) fn words(self) -> [&'static str; 3] {
        match self {
            Self::Read(reader, stream, delivery) => [reader.name, stream.name(), delivery.name()],
            Self::Write(writer, command) => [writer.name, command.name(), "buffer"],
        }
    }

    /// Does the work `rounds` times. Returns the number of replies or commands in a round.
    pub(crate) fn run(self, rounds: u32) -> u32 {
        /// Enough to hide the fixed costs of a round.
        const FRAMES: u32 = 2000;
        match self {
            Self::Read(reader, stream, delivery) => {
                let sample = stream.sample(FRAMES);
                let way = reader.way(stream, delivery).expect("able");
                let pieces = delivery.pieces(&sample.bytes);
                for _ in 0..rounds {
                    assert_eq!(way.read(&sample.bytes, &pieces), sample.frames, "{self}");
                }
                sample.frames
            }
            Self::Write(writer, command) => {
                (writer.write)(command, rounds);
                COMMANDS
            }
        }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [subject, work, delivery] = self.words();
        write!(f, "{subject}, {work}, {delivery}")
    }
}

/// The cost of one reply or command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Counts {
    pub(crate) instructions: f64,
    pub(crate) allocations: f64,
}

/// A tool of valgrind, and the text before its result.
struct Tool {
    options: &'static [&'static str],
    before: &'static str,
}

const INSTRUCTIONS: Tool = Tool {
    options: &["--tool=callgrind", "--callgrind-out-file=/dev/null"],
    before: "Collected :",
};

const ALLOCATIONS: Tool = Tool {
    options: &["--tool=memcheck"],
    before: "total heap usage:",
};

impl Case {
    pub(crate) fn count(self) -> Counts {
        thread::scope(|scope| {
            let allocations = scope.spawn(|| self.per_unit(&ALLOCATIONS));
            Counts {
                instructions: self.per_unit(&INSTRUCTIONS),
                allocations: allocations.join().expect("a figure"),
            }
        })
    }

    /// The difference between two rounds and one, without the costs of starting the program and creating the stream.
    fn per_unit(self, tool: &Tool) -> f64 {
        let second = self.run_under(tool, 2) - self.run_under(tool, 1);
        second / f64::from(self.run(0))
    }

    /// The result of a whole run.
    fn run_under(self, tool: &Tool, rounds: u32) -> f64 {
        let output = process::Command::new("valgrind")
            .args(tool.options)
            .arg(env::current_exe().expect("this program"))
            .arg("run")
            .args(self.words())
            .arg(rounds.to_string())
            .output()
            .expect("valgrind is installed");
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{self}: {text}");
        let figure = text.rsplit_once(tool.before).map(|(_, behind)| behind);
        let figure = figure.and_then(|behind| behind.split_whitespace().next());
        let figure = figure.expect("valgrind prints a figure").replace(',', "");
        figure.parse().expect("a number")
    }
}

// --- Limits for our results ---

/// The limits of a case.
pub(crate) struct Gate {
    pub(crate) subject: &'static str,
    pub(crate) work: &'static str,
    pub(crate) instructions: u32,
    pub(crate) allocations: u32,
}

/// The fixed allocations of a round (the decoder and its buffer) are less than this per reply.
const ONCE: f64 = 0.01;

const fn gate(
    subject: &'static str,
    work: &'static str,
    instructions: u32,
    allocations: u32,
) -> Gate {
    Gate {
        subject,
        work,
        instructions,
        allocations,
    }
}

/// The limits are for the profile `fast`, which CI builds anyway. "quorlock general" allocates once, because its
/// caller formats a number. The held-out streams have no limit, because the codec must not be tuned on them. The fenced command
/// has none, because its length depends on the options of the lock.
pub(crate) const GATES: [Gate; 16] = [
    gate("quorlock borrowed", "lockmix", 50, 0),
    gate("quorlock borrowed", "okonly", 55, 0),
    gate("quorlock borrowed", "int", 65, 0),
    gate("quorlock borrowed", "arr3int", 540, 0),
    gate("quorlock borrowed", "bulk64", 70, 0),
    gate("quorlock borrowed", "nested3", 1450, 0),
    gate("quorlock owned", "lockmix", 120, 0),
    gate("quorlock owned", "okonly", 135, 0),
    gate("quorlock owned", "int", 145, 0),
    gate("quorlock owned", "arr3int", 865, 1),
    gate("quorlock owned", "bulk64", 420, 1),
    gate("quorlock owned", "nested3", 2100, 2),
    gate("quorlock prepared", "set", 365, 0),
    gate("quorlock prepared", "evalsha", 320, 0),
    gate("quorlock general", "set", 810, 1),
    gate("quorlock general", "evalsha", 855, 1),
];

impl Gate {
    /// The limits of a case, if it has any.
    pub(crate) fn of(case: Case) -> Option<&'static Self> {
        let [subject, work, _] = case.words();
        let here = |gate: &&Self| (gate.subject, gate.work) == (subject, work);
        GATES.iter().find(here)
    }

    pub(crate) fn holds(&self, counts: Counts) -> bool {
        counts.instructions <= f64::from(self.instructions)
            && counts.allocations <= f64::from(self.allocations) + ONCE
    }
}

/// Counts all cases with limits, and names those that exceed them.
pub(crate) fn check() -> ExitCode {
    let mut broken = 0;
    println!(
        "{:<20}{:<10}{:>14}{:>9}{:>14}{:>9}",
        "", "", "instructions", "at most", "allocations", "at most"
    );
    let gated = || Case::counted().filter_map(|case| Some((case, Gate::of(case)?)));
    assert_eq!(gated().count(), GATES.len(), "a gate names no case");
    for (case, gate) in gated() {
        let counts = case.count();
        let verdict = if gate.holds(counts) { "" } else { "  BROKEN" };
        broken += usize::from(!gate.holds(counts));
        println!(
            "{:<20}{:<10}{:>14.1}{:>9}{:>14.3}{:>9}{verdict}",
            gate.subject,
            gate.work,
            counts.instructions,
            gate.instructions,
            counts.allocations,
            gate.allocations
        );
    }
    if broken == 0 {
        return ExitCode::SUCCESS;
    }
    println!("{broken} of {} gates are broken", GATES.len());
    ExitCode::FAILURE
}
