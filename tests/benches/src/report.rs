//! Writes the results as Markdown.

use core::fmt::Write as _;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process;
use std::thread;
use std::time::SystemTime;

use quorlock_benches_hiredis::VERSION;

use crate::count::Counts;
use crate::readers::{Kind, READERS, Reader, ours};
use crate::streams::{Delivery, Stream};
use crate::time::{
    ARRAYS, BULK_IN_SEGMENTS, BULKS, IN_CHUNKS, IN_PLACE, IN_SEGMENTS, Key, LINES, MEMCHR, MEMCPY,
    Size, Timing, Timings,
};
use crate::writer::{Command, WRITERS};

/// The counts of each case, by its words.
pub(crate) type Counted = BTreeMap<Key, Counts>;

/// Why the columns of one table can be compared.
const SAME_STREAM: &str = "One reply after the other, so many that every column has as many bytes, cut at the same \
    places, in a buffer with room for the largest reply.\n\n";

/// Why some rows have an aim that need not be reached.
const AIM_ONLY: &str = "\n\
    Random reads of 1 to 64 bytes beside hiredis calls are an aim only. It leaves a line alone until all of \
    it is there; our decoder checks every byte when it comes, and so it may stop and go \
    on in the middle of each line. For short lines that costs more. For long ones it is what keeps the cost flat, where \
    hiredis searches the line again with every read (the table of lines).\n";

/// The measured times, with the most important ratios first.
pub(crate) fn times(timings: &Timings) -> String {
    let mut text = section(
        "What has to hold",
        &format!(
            "By the medians of the rounds.\n\n{}{AIM_ONLY}",
            claimed(&claims(timings))
        ),
    );
    for delivery in Delivery::ALL {
        let cell = |name, stream: &Stream| timings.get(&[name, stream.name(), delivery.name()]);
        let what = delivery.description();
        let nanoseconds = streams(|name, stream| cell(name, stream).map(|it| both(*it)));
        let title = format!("{what}: nanoseconds per reply, median (least)");
        text += &section(&title, &nanoseconds);
        let rates = streams(|name, stream| cell(name, stream).map(|it| rate(*it, *stream)));
        text += &section(&format!("{what}: MB/s"), &rates);
    }
    let commands = commands(|key| timings.get(&key).map(|it| both(*it)));
    text += &section("Nanoseconds per command, median (least)", &commands);
    for (delivery, sizes, note) in [
        (IN_SEGMENTS, ARRAYS.as_slice(), SAME_STREAM),
        (IN_CHUNKS, LINES.as_slice(), SAME_STREAM),
        (BULK_IN_SEGMENTS, BULKS.as_slice(), ""),
    ] {
        let columns: Vec<&Size> = sizes.iter().collect();
        let nanoseconds = grid(
            &readers(),
            &columns,
            |size| size.name,
            |name, size| {
                let timing = timings.get(&[name, size.name, delivery])?;
                Some(format!("{:.3} ({:.3})", timing.median, timing.min))
            },
        );
        text += &section(
            &format!("One {delivery}: nanoseconds per byte, median (least)"),
            &format!("{note}{nanoseconds}"),
        );
    }
    text + &section("Where there is no figure", &absences())
}

/// The counts under valgrind.
pub(crate) fn counts(counted: &Counted) -> String {
    let usual = |name, stream: &Stream| {
        let mut deliveries = Delivery::ALL.into_iter();
        deliveries.find_map(|it| counted.get(&[name, stream.name(), it.name()]))
    };
    let in_memory = READERS
        .iter()
        .filter(|it| it.usual_delivery() == Delivery::Slice);
    let in_memory: Vec<_> = in_memory.map(|it| it.name).collect();
    let note = format!(
        "These readers have the stream in memory: {}. The others get it in reads of 16 KiB, and the copying counts.\n\n",
        in_memory.join(", ")
    );
    let instructions =
        streams(|name, stream| Some(format!("{:.0}", usual(name, stream)?.instructions)));
    let allocations =
        streams(|name, stream| Some(format!("{:.2}", usual(name, stream)?.allocations)));
    [
        section("Instructions per reply", &(note + &instructions)),
        section("Allocations per reply", &allocations),
        section(
            "Instructions per command",
            &commands(|key| Some(format!("{:.0}", counted.get(&key)?.instructions))),
        ),
        section(
            "Allocations per command",
            &commands(|key| Some(format!("{:.2}", counted.get(&key)?.allocations))),
        ),
    ]
    .concat()
}

fn section(title: &str, body: &str) -> String {
    format!("\n## {title}\n\n{body}")
}

fn claimed(claims: &[Claim]) -> String {
    let mut text = "| |measured|must|aim|holds|\n|---|---:|---:|---:|---|\n".to_owned();
    for claim in claims {
        let (must, aim) = match claim.bound {
            Bound::AtLeast { must, aim } if aim > must => {
                (format!(">= {must}"), format!(">= {aim}"))
            }
            Bound::AtLeast { must, .. } => (format!(">= {must}"), String::new()),
            Bound::AtMost(most) => (format!("<= {most}"), String::new()),
            Bound::Wished(aim) => (String::new(), format!(">= {aim}")),
        };
        let Claim {
            text: what,
            measured,
            ..
        } = claim;
        let verdict = claim.verdict();
        writeln!(text, "|{what}|{measured:.2}|{must}|{aim}|{verdict}|").expect("a string");
    }
    text
}

/// A table of readers and streams.
fn streams(cell: impl Fn(&'static str, &Stream) -> Option<String>) -> String {
    let columns: Vec<&Stream> = Stream::ALL.iter().collect();
    grid(&readers(), &columns, |stream| stream.name(), cell)
}

/// A table of writers and commands.
fn commands(cell: impl Fn(Key) -> Option<String>) -> String {
    let rows: Vec<_> = WRITERS.iter().map(|writer| writer.name).collect();
    let columns: Vec<&Command> = Command::ALL.iter().collect();
    grid(
        &rows,
        &columns,
        |command| command.name(),
        |name, command| cell([name, command.name(), "buffer"]),
    )
}

/// All readers that may have a row.
fn readers() -> Vec<&'static str> {
    let names = READERS.iter().map(|reader| reader.name);
    names.chain([IN_PLACE, MEMCPY, MEMCHR]).collect()
}

/// A table without empty rows.
fn grid<C>(
    rows: &[&'static str],
    columns: &[&C],
    head: impl Fn(&C) -> &'static str,
    cell: impl Fn(&'static str, &C) -> Option<String>,
) -> String {
    let heads: Vec<_> = columns.iter().map(|column| head(column)).collect();
    let mut text = format!(
        "| |{}|\n|---|{}\n",
        heads.join("|"),
        "---:|".repeat(heads.len())
    );
    for &row in rows {
        let cells: Vec<_> = columns.iter().map(|column| cell(row, column)).collect();
        if cells.iter().any(Option::is_some) {
            let cells = cells
                .into_iter()
                .map(|cell| cell.unwrap_or_else(|| "-".to_owned()));
            let cells: Vec<_> = cells.collect();
            writeln!(text, "|{row}|{}|", cells.join("|")).expect("a string");
        }
    }
    text
}

fn both(timing: Timing) -> String {
    format!("{:.1} ({:.1})", timing.median, timing.min)
}

fn rate(timing: Timing, stream: Stream) -> String {
    let sample = stream.sample(1000);
    #[expect(clippy::cast_precision_loss, reason = "far below 2^52 bytes")]
    let bytes = sample.bytes.len() as f64 / f64::from(sample.frames);
    // bytes per nanosecond are GB/s
    format!("{:.0}", bytes / timing.median * 1000.0)
}

/// Explains missing results.
fn absences() -> String {
    let mut reasons = Vec::new();
    for reader in READERS {
        let mut by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for stream in Stream::ALL {
            if let Some(reason) = (reader.cannot)(stream) {
                by_reason.entry(reason).or_default().push(stream.name());
            }
        }
        let name = reader.name;
        for (reason, streams) in by_reason {
            reasons.push(format!("* {name}: {reason} ({}).\n", streams.join(", ")));
        }
        if reader.resp2.whole.is_none() {
            reasons.push(format!(
                "* {name}: reads only what was put into a buffer for it.\n"
            ));
        }
        if reader.rescans {
            reasons.push(format!(
                "* {name}: begins a large reply again with each read, or copies what came before.\n"
            ));
        }
    }
    reasons.concat()
}

// --- Claims about times ---

/// A result and its limit.
pub(crate) struct Claim {
    pub(crate) text: String,
    pub(crate) measured: f64,
    pub(crate) bound: Bound,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Bound {
    /// `aim` equals `must` if there is no further aim.
    AtLeast {
        must: f64,
        aim: f64,
    },
    AtMost(f64),
    /// The result should reach this value, but need not.
    Wished(f64),
}

impl Claim {
    pub(crate) fn verdict(&self) -> &'static str {
        match self.bound {
            Bound::AtLeast { must, aim } if aim > must && self.measured >= aim => {
                "yes, and the aim"
            }
            Bound::AtLeast { must, .. } if self.measured >= must => "yes",
            Bound::AtMost(most) if self.measured <= most => "yes",
            Bound::Wished(aim) if self.measured >= aim => "the aim",
            Bound::Wished(_) => "not the aim",
            Bound::AtLeast { .. } | Bound::AtMost(_) => "NO",
        }
    }
}

/// All claims that have results. A library that is not installed has none.
pub(crate) fn claims(timings: &Timings) -> Vec<Claim> {
    let figures = Figures { timings };
    let mut claims = figures.lock_replies();
    claims.extend(figures.held_out());
    claims.extend(figures.large());
    claims.extend(figures.commands());
    claims
}

const fn at_least(must: f64, aim: f64) -> Bound {
    Bound::AtLeast { must, aim }
}

struct Figures<'a> {
    timings: &'a Timings,
}

impl Figures<'_> {
    /// The median time of a case, in ns per reply.
    fn ns(&self, name: &'static str, stream: Stream, delivery: Delivery) -> Option<f64> {
        let timing = self.timings.get(&[name, stream.name(), delivery.name()])?;
        Some(timing.median)
    }

    /// The fastest of the other libraries, and how many times as long as `ours` it takes.
    fn fastest(
        &self,
        ours: Reader,
        stream: Stream,
        delivery: Delivery,
        peers: impl Fn(&Reader) -> bool,
    ) -> Option<(&'static str, f64)> {
        let own = self.ns(ours.name, stream, delivery)?;
        let peers = READERS
            .iter()
            .filter(|reader| !reader.is_ours() && peers(reader));
        let factors =
            peers.filter_map(|it| Some((it.name, self.ns(it.name, stream, delivery)? / own)));
        factors.min_by(|a, b| a.1.total_cmp(&b.1))
    }

    /// The claim that we are this much faster than the fastest of some libraries.
    fn faster(
        &self,
        ours: Reader,
        at: (Stream, Delivery),
        bound: Bound,
        peers: impl Fn(&Reader) -> bool,
    ) -> Option<Claim> {
        let (stream, delivery) = at;
        let (peer, measured) = self.fastest(ours, stream, delivery, peers)?;
        Some(Claim {
            text: format!(
                "{} beside {peer}: {}, {}",
                ours.name,
                stream.name(),
                delivery.description()
            ),
            measured,
            bound,
        })
    }

    fn lock_replies(&self) -> Vec<Claim> {
        let slice = (Stream::LockMix, Delivery::Slice);
        let reads = (Stream::LockMix, Delivery::Reads);
        let named = |name| move |reader: &Reader| reader.name == name;
        [
            self.faster(ours::BORROWED, slice, at_least(2.5, 3.0), |_| true),
            self.faster(ours::OWNED, reads, at_least(2.0, 3.0), named("resp-rs")),
            self.faster(ours::OWNED, reads, at_least(2.0, 3.0), named("redis-async")),
            self.faster(ours::OWNED, reads, at_least(7.0, 9.0), named("redis-rs")),
            self.faster(
                ours::OWNED,
                reads,
                at_least(1.0, 2.0),
                named("hiredis calls"),
            ),
        ]
        .into_iter()
        .flatten()
        .collect()
    }

    fn held_out(&self) -> Vec<Claim> {
        let mut claims = Vec::new();
        for stream in [Stream::HeldOut2, Stream::HeldOut3] {
            let at = |delivery| (stream, delivery);
            let shared = |reader: &Reader| reader.kind == Kind::Owned { shared: true };
            let never_slower = at_least(1.0, 1.0);
            let clearly = at_least(2.0, 2.5);
            // small reads have no requirement; see the note in the report
            let in_chunks = Bound::Wished(1.0);
            claims.extend(
                [
                    self.faster(ours::OWNED, at(Delivery::Reads), never_slower, |_| true),
                    self.faster(ours::OWNED, at(Delivery::Chunks), in_chunks, |_| true),
                    self.faster(
                        ours::BORROWED,
                        at(Delivery::Slice),
                        at_least(2.5, 3.0),
                        |_| true,
                    ),
                    self.faster(ours::OWNED, at(Delivery::Reads), clearly, shared),
                ]
                .into_iter()
                .flatten(),
            );
        }
        claims
    }

    /// The cost of a byte must not grow with the length of a reply.
    fn large(&self) -> Vec<Claim> {
        let mut claims = Vec::new();
        for ours in [ours::BORROWED, ours::OWNED] {
            for (delivery, sizes, most) in [
                (IN_SEGMENTS, ARRAYS.as_slice(), 1.5),
                (IN_CHUNKS, LINES.as_slice(), 1.3),
            ] {
                claims.extend(self.spread(ours, delivery, sizes).map(|measured| Claim {
                    text: format!(
                        "{}: ns per byte of one {delivery}, largest over least",
                        ours.name
                    ),
                    measured,
                    bound: Bound::AtMost(most),
                }));
            }
        }
        // The bytes are not copied here, because copying alone takes longer than the limit on most machines. The table of readers
        // includes the copy.
        claims.extend(BULKS.iter().filter_map(|bulk| {
            let timing = self.timings.get(&[IN_PLACE, bulk.name, BULK_IN_SEGMENTS])?;
            Some(Claim {
                text: format!("{IN_PLACE}: ns per byte, {} {BULK_IN_SEGMENTS}", bulk.name),
                measured: timing.median,
                bound: Bound::AtMost(0.1),
            })
        }));
        claims
    }

    /// The largest time per byte divided by the smallest one.
    fn spread(&self, ours: Reader, delivery: &'static str, sizes: &[Size]) -> Option<f64> {
        let of = |size: &Size| Some(self.timings.get(&[ours.name, size.name, delivery])?.median);
        let figures: Vec<f64> = sizes.iter().map(of).collect::<Option<_>>()?;
        let largest = figures.iter().copied().max_by(f64::total_cmp)?;
        let least = figures.iter().copied().min_by(f64::total_cmp)?;
        Some(largest / least)
    }

    fn commands(&self) -> Vec<Claim> {
        let mut claims = Vec::new();
        for (ours, must, aim) in [
            ("quorlock prepared", 10.0, 12.0),
            ("quorlock general", 4.0, 5.0),
        ] {
            for command in [Command::Set, Command::Evalsha] {
                let ns = |name| Some(self.timings.get(&[name, command.name(), "buffer"])?.median);
                let Some(own) = ns(ours) else { continue };
                let peers = ["redis-rs", "redis-protocol", "hiredis"];
                let there = WRITERS.iter().filter(|it| peers.contains(&it.name));
                claims.extend(there.filter_map(|peer| {
                    Some(Claim {
                        text: format!("{ours} beside {}: {}", peer.name, command.name()),
                        measured: ns(peer.name)? / own,
                        bound: Bound::AtLeast { must, aim },
                    })
                }));
            }
        }
        claims
    }
}

// --- The machine ---

/// The libraries, in the order of the tables.
const PEERS: [&str; 5] = [
    "redis-protocol",
    "resp-rs",
    "redis-async",
    "redis",
    "redis-zero-protocol-parser",
];

/// Lines with the date, the machine, the compiler, and the versions of all libraries.
pub(crate) fn describe() -> Vec<String> {
    let cores = thread::available_parallelism().map_or(0, usize::from);
    vec![
        format!(
            "Date: {}",
            humantime::format_rfc3339_seconds(SystemTime::now())
        ),
        format!("Processor: {}, {cores} cores", processor()),
        format!("Compiler: {}", rustc()),
        format!("Peers: {}", peers().join(", ")),
    ]
}

fn processor() -> String {
    let text = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let field = |name: &str| {
        let line = text.lines().find(|line| line.starts_with(name))?;
        Some(line.split_once(": ")?.1.to_owned())
    };
    let name = field("model name").unwrap_or_else(|| "unknown".to_owned());
    let (family, model) = (field("cpu family"), field("model\t"));
    match (family, model) {
        (Some(family), Some(model)) => format!("{name} (family {family}, model {model})"),
        _ => name,
    }
}

fn rustc() -> String {
    let output = process::Command::new("rustc").arg("--version").output();
    let output = output.expect("the compiler that built this");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

fn peers() -> Vec<String> {
    let lock = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../Cargo.lock");
    let lock = fs::read_to_string(lock).expect("the workspace's lock file");
    let version = |name: &str| {
        let (_, entry) = lock.split_once(&format!("name = \"{name}\"\nversion = \""))?;
        Some(entry.split_once('"')?.0.to_owned())
    };
    let mut peers: Vec<_> = PEERS
        .iter()
        .map(|name| format!("{name} {}", version(name).expect("a dependency")))
        .collect();
    peers.push(VERSION.map_or_else(
        || "hiredis is missing (libhiredis-dev)".to_owned(),
        |version| format!("hiredis {version}"),
    ));
    peers
}
