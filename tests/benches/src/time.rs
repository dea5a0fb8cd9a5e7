//! Measures times. All participants do one round, then all do the next, so that other load on the machine affects them equally.

use core::hint::black_box;
use std::collections::BTreeMap;
use std::time::Instant;

use quorlock_resp::Decoder;

use crate::readers::{READERS, Reader, Way, borrowing, ours};
use crate::streams::{Delivery, READ, ROOM, Sample, Stream};
use crate::writer::{COMMANDS, Command, WRITERS, Writer};

/// The subject, the work and the delivery.
pub(crate) type Key = [&'static str; 3];

/// Nanoseconds per unit: a reply, a command or a byte.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    pub(crate) median: f64,
    pub(crate) min: f64,
}

pub(crate) type Timings = BTreeMap<Key, Timing>;

/// A participant: its round, and the number of units in a round.
pub(crate) struct Task<'a> {
    pub(crate) key: Key,
    pub(crate) units: usize,
    pub(crate) round: Box<dyn FnMut() + 'a>,
}

/// Measures `rounds` rounds of all participants, after one round to warm up.
pub(crate) fn side_by_side(tasks: &mut [Task<'_>], rounds: usize) -> Timings {
    let mut samples = vec![Vec::with_capacity(rounds); tasks.len()];
    for task in tasks.iter_mut() {
        (task.round)();
    }
    for _ in 0..rounds {
        for (task, samples) in tasks.iter_mut().zip(&mut samples) {
            let began = Instant::now();
            (task.round)();
            samples.push(began.elapsed().as_secs_f64());
        }
    }
    let timings = tasks.iter().zip(samples);
    timings
        .map(|(task, samples)| (task.key, Timing::new(samples, task.units)))
        .collect()
}

impl Timing {
    fn new(mut seconds: Vec<f64>, units: usize) -> Self {
        seconds.sort_by(f64::total_cmp);
        #[expect(clippy::cast_precision_loss, reason = "far below 2^52 units")]
        let nanoseconds = |seconds: &f64| seconds * 1e9 / units as f64;
        let middle = seconds.get(seconds.len() / 2);
        Self {
            median: middle.map(nanoseconds).expect("a round"),
            min: seconds.first().map(nanoseconds).expect("a round"),
        }
    }
}

/// Replies in a round: more than a branch predictor can remember.
const FRAMES: u32 = 20_000;

const ROUNDS: usize = 31;

/// Two baselines: copying the stream, and searching for the end of every line.
pub(crate) const MEMCPY: &str = "limit: memcpy";
pub(crate) const MEMCHR: &str = "limit: memchr of CR";

/// Measures all readers with all streams.
pub(crate) fn usual_reads() -> Timings {
    let mut timings = Timings::new();
    for stream in Stream::ALL {
        let sample = stream.sample(FRAMES);
        for delivery in Delivery::ALL {
            eprintln!("{} in {}", stream.name(), delivery.description());
            let pieces = delivery.pieces(&sample.bytes);
            let mut tasks = Vec::new();
            for reader in READERS {
                if let Some(way) = reader.way(stream, delivery) {
                    let (sample, pieces) = (&sample, &pieces);
                    tasks.push(Task {
                        key: [reader.name, stream.name(), delivery.name()],
                        units: sample.frames as usize,
                        round: Box::new(move || {
                            let frames = way.read(&sample.bytes, pieces);
                            assert_eq!(frames, sample.frames, "{}", reader.name);
                        }),
                    });
                }
            }
            if delivery == Delivery::Slice {
                tasks.extend(limits(stream, &sample));
            }
            timings.extend(side_by_side(&mut tasks, ROUNDS));
        }
    }
    timings
}

fn limits(stream: Stream, sample: &Sample) -> [Task<'_>; 2] {
    let mut copy = sample.bytes.to_vec();
    let task = |name, round| Task {
        key: [name, stream.name(), Delivery::Slice.name()],
        units: sample.frames as usize,
        round,
    };
    [
        task(
            MEMCPY,
            Box::new(move || {
                copy.copy_from_slice(black_box(&sample.bytes));
                black_box(&copy);
            }),
        ),
        task(
            MEMCHR,
            Box::new(|| {
                black_box(memchr::memchr_iter(b'\r', black_box(&sample.bytes)).count());
            }),
        ),
    ]
}

/// Measures all writers.
pub(crate) fn writes() -> Timings {
    let mut timings = Timings::new();
    for command in Command::ALL {
        let writers = WRITERS.into_iter().filter(Writer::is_there);
        let tasks = writers.map(|writer| Task {
            key: [writer.name, command.name(), "buffer"],
            units: COMMANDS as usize,
            round: Box::new(move || (writer.write)(command, 1)),
        });
        timings.extend(side_by_side(&mut tasks.collect::<Vec<_>>(), ROUNDS));
    }
    timings
}

// --- Replies that take many reads ---

/// Payload of a TCP segment on Ethernet.
const SEGMENT: usize = 1448;

/// Fewer rounds for parsers that start again with each read, because they are slow.
const FEW_ROUNDS: usize = 5;

/// Parsers that start again with each read would take minutes for longer replies.
const RESCANNABLE: usize = 1_024;

/// How often the stream is repeated. The first time, buffers still grow.
const REPEATS: usize = 4;

/// One column of a table: replies of one length.
pub(crate) struct Size {
    pub(crate) name: &'static str,
    /// The number of elements of an array, or of bytes of a string.
    length: usize,
}

const fn size(name: &'static str, length: usize) -> Size {
    Size { name, length }
}

/// Arrays of 64-byte bulk strings, by their number of elements.
pub(crate) const ARRAYS: [Size; 4] = [
    size("128 elements", 128),
    size("1,024 elements", 1_024),
    size("8,192 elements", 8_192),
    size("65,536 elements", 65_536),
];

/// Simple strings.
pub(crate) const LINES: [Size; 4] = [
    size("1 kB", 1_000),
    size("4 kB", 4_000),
    size("16 kB", 16_000),
    size("60 kB", 60_000),
];

/// Bulk strings.
pub(crate) const BULKS: [Size; 1] = [size("16 MiB", 16 << 20)];

/// Our decoder without copying the bytes.
pub(crate) const IN_PLACE: &str = "quorlock, in place";

/// The deliveries of the three kinds of replies, which are a part of their keys.
pub(crate) const IN_SEGMENTS: &str = "array in 1,448-byte reads";
pub(crate) const IN_CHUNKS: &str = "line in 1 to 64-byte reads";
pub(crate) const BULK_IN_SEGMENTS: &str = "bulk in 1,448-byte reads";

/// Measures arrays, lines and bulk strings. The unit is a byte.
///
/// All streams have almost the same number of bytes, are cut at the same places, and use a buffer for the largest reply. So
/// branches and memory accesses are the same, and only the length of the replies differs.
pub(crate) fn large_reads() -> Timings {
    let element = format!("$64\r\n{}\r\n", "x".repeat(64));
    let arrays = ARRAYS.each_ref().map(|size| {
        let reply = format!("*{}\r\n{}", size.length, element.repeat(size.length));
        Column::new(size, &reply, 65_536 / size.length)
    });
    let lines = LINES.each_ref().map(|size| {
        let reply = format!("+{}\r\n", "x".repeat(size.length));
        // 240,000 is a multiple of all four lengths
        Column::new(size, &reply, 240_000 / size.length)
    });
    let bulks = BULKS.each_ref().map(|size| {
        let reply = format!("${}\r\n{}\r\n", size.length, "x".repeat(size.length));
        Column::new(size, &reply, 1)
    });
    let longest = arrays.iter().map(|it| it.stream.len()).max();
    let room = longest.expect("a column") + READ;
    let mut timings = time(&arrays, IN_SEGMENTS, segments, room);
    timings.extend(time(&lines, IN_CHUNKS, chunks, 60_000 + READ));
    timings.extend(time(&bulks, BULK_IN_SEGMENTS, segments, ROOM));
    for bulk in &bulks {
        timings.extend(time_in_place(bulk.size, &bulk.stream));
    }
    timings
}

/// A stream of equal replies.
struct Column {
    size: &'static Size,
    stream: Vec<u8>,
    replies: usize,
}

impl Column {
    fn new(size: &'static Size, reply: &str, replies: usize) -> Self {
        Self {
            size,
            stream: reply.repeat(replies).into_bytes(),
            replies,
        }
    }
}

fn segments(stream: &[u8]) -> Vec<&[u8]> {
    stream.chunks(SEGMENT).collect()
}

fn chunks(stream: &[u8]) -> Vec<&[u8]> {
    Delivery::Chunks.pieces(stream)
}

/// Measures all readers with this much room in the buffer. The report compares columns, so they take turns as the readers do.
fn time(
    columns: &[Column],
    delivery: &'static str,
    cut: fn(&[u8]) -> Vec<&[u8]>,
    room: usize,
) -> Timings {
    eprintln!("{delivery}");
    let pieces = columns.iter().map(|it| cut(&it.stream).repeat(REPEATS));
    let pieces: Vec<_> = pieces.collect();
    let (mut tasks, mut slow) = (Vec::new(), Vec::new());
    for (column, pieces) in columns.iter().zip(&pieces) {
        let (units, replies) = (column.stream.len() * REPEATS, column.replies * REPEATS);
        for reader in READERS {
            // any RESP2 stream that all readers can read
            let way = reader.way(Stream::OkOnly, Delivery::Reads);
            let Some(Way::Pieces(read)) = way.filter(|_| takes(&reader, column.size)) else {
                continue;
            };
            let tasks = if reader.rescans {
                &mut slow
            } else {
                &mut tasks
            };
            tasks.push(Task {
                key: [reader.name, column.size.name, delivery],
                units,
                round: Box::new(move || {
                    assert_eq!(read(pieces, room) as usize, replies, "{}", reader.name);
                }),
            });
        }
        tasks.push(Task {
            key: [MEMCPY, column.size.name, delivery],
            units,
            round: Box::new(move || {
                let reply = units / replies;
                assert_eq!(copied(pieces, room.max(reply + READ), reply), replies);
            }),
        });
    }
    let mut timings = side_by_side(&mut tasks, ROUNDS);
    timings.extend(side_by_side(&mut slow, FEW_ROUNDS));
    timings
}

/// Copies the pieces to where a reader would need them, into a buffer that does not grow.
fn copied(pieces: &[&[u8]], room: usize, reply: usize) -> usize {
    borrowing(pieces, room, |input| {
        black_box(input);
        (input.len() >= reply).then_some(reply)
    }) as usize
}

/// Measures only the decoder: the reply is already in the buffer, and the decoder looks at it after each read.
fn time_in_place(size: &Size, reply: &[u8]) -> Timings {
    let mut task = Task {
        key: [IN_PLACE, size.name, BULK_IN_SEGMENTS],
        units: reply.len() * REPEATS,
        round: Box::new(|| {
            let mut decoder = Decoder::default();
            for _ in 0..REPEATS {
                let ends = (SEGMENT..reply.len()).step_by(SEGMENT).chain([reply.len()]);
                let read = ends.map(|end| reply.get(..end).expect("inside"));
                let whole = read.filter_map(|read| ours::borrow(&mut decoder, black_box(read)));
                assert_eq!(whole.sum::<usize>(), reply.len());
            }
        }),
    };
    side_by_side(core::slice::from_mut(&mut task), ROUNDS)
}

fn takes(reader: &Reader, size: &Size) -> bool {
    !reader.rescans || size.length <= RESCANNABLE
}
