//! All libraries that write the commands of a lock, into a buffer that is warm and empty.

use core::hint::black_box;

use bytes::{Bytes, BytesMut};
use quorlock_benches_hiredis as hiredis;
use quorlock_resp::encode::{self, Argument, Prepared};
use redis_async::resp::{RespCodec, RespValue};
use redis_async::resp_array;
use redis_protocol::resp2::encode::extend_encode_borrowed;
use redis_protocol::resp2::types::BorrowedFrame;
use resp_rs::resp2::{Frame, frame_to_bytes};
use tokio_util::codec::Encoder as _;

/// Commands in a round.
pub(crate) const COMMANDS: u32 = 1000;

/// A command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    /// `SET key token NX PX ttl`
    Set,
    /// `EVALSHA sha 1 key token ttl`: five arguments.
    Evalsha,
    /// As `Evalsha`, with a proposed token and an uptime after the lease.
    Fenced,
}

impl Command {
    pub(crate) const ALL: [Self; 3] = [Self::Set, Self::Evalsha, Self::Fenced];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::Evalsha => "evalsha",
            Self::Fenced => "evalsha-fenced",
        }
    }

    /// Its words. Numbers are numbers if the library accepts them.
    const fn words(self) -> &'static [Argument<'static>] {
        use Argument::{Integer, Text};
        match self {
            Self::Set => &[
                Text(b"SET"),
                Text(KEY),
                Text(TOKEN),
                Text(b"NX"),
                Text(b"PX"),
                Integer(TTL),
            ],
            Self::Evalsha => &[
                Text(b"EVALSHA"),
                Text(SHA),
                Text(b"1"),
                Text(KEY),
                Text(TOKEN),
                Integer(TTL),
            ],
            Self::Fenced => &[
                Text(b"EVALSHA"),
                Text(SHA),
                Text(b"1"),
                Text(KEY),
                Text(TOKEN),
                Integer(TTL),
                Integer(PROPOSAL),
                Integer(UPTIME),
            ],
        }
    }

    /// Calls `write` with all words as texts. The caller formats the numbers, as a program must for a library that accepts only
    /// texts.
    fn with_texts<T>(self, write: impl FnOnce(&[&[u8]]) -> T) -> T {
        let words = black_box(self.words());
        let mut numbers = [const { String::new() }; 8];
        let mut texts = [&[][..]; 8];
        for ((word, number), text) in words.iter().zip(&mut numbers).zip(&mut texts) {
            *text = match word {
                Argument::Integer(value) => {
                    *number = value.to_string();
                    number.as_bytes()
                }
                Argument::Text(text) => text,
            };
        }
        write(texts.get(..words.len()).expect("few words"))
    }
}

/// One way in which a library writes a command. It writes [`COMMANDS`] commands in a round.
#[derive(Clone, Copy)]
pub(crate) struct Writer {
    pub(crate) name: &'static str,
    pub(crate) write: fn(Command, u32),
}

/// Our writers first, then the others. The last one copies a finished command.
pub(crate) const WRITERS: [Writer; 8] = [
    writer("quorlock prepared", prepared),
    writer("quorlock general", general),
    writer("redis-rs", redis_rs),
    writer("redis-protocol", redis_protocol),
    writer("redis-async", redis_async),
    writer("resp-rs", resp_rs),
    writer("hiredis", hiredis),
    writer("limit: memcpy", copied),
];

const fn writer(name: &'static str, write: fn(Command, u32)) -> Writer {
    Writer { name, write }
}

const KEY: &[u8] = b"lock:resource:1234";
const TOKEN: &[u8] = b"0123456789abcdef0123456789abcdef";
const SHA: &[u8] = b"da39a3ee5e6b4b0d3255bfef95601890afd80709";
/// A lease in milliseconds.
const TTL: i64 = 30_000;
/// A proposed fencing token: microseconds since 1970.
const PROPOSAL: i64 = 1_763_771_234_567_890;
/// A server's uptime in seconds.
const UPTIME: i64 = 60;

/// The values that a caller has for a prepared command.
struct Lock {
    key: &'static [u8],
    token: &'static [u8],
    ttl: i64,
    proposal: i64,
    uptime: i64,
}

const LOCK: Lock = Lock {
    key: KEY,
    token: TOKEN,
    ttl: TTL,
    proposal: PROPOSAL,
    uptime: UPTIME,
};

impl Writer {
    pub(crate) fn named(name: &str) -> Option<Self> {
        WRITERS.into_iter().find(|writer| writer.name == name)
    }

    /// Whether the library is installed.
    pub(crate) fn is_there(&self) -> bool {
        self.name != "hiredis" || hiredis::VERSION.is_some()
    }
}

/// The arguments are put into an array for each command, as a caller must do. A black box around each argument would write a
/// slice in halves and read it as a whole, and the processor would wait for its store buffer.
fn prepared(command: Command, rounds: u32) {
    match command {
        Command::Set => {
            let head = Prepared::new(&[b"SET"]);
            repeated(rounds, |out| {
                let lock = black_box(&LOCK);
                let arguments = [
                    Argument::Text(lock.key),
                    Argument::Text(lock.token),
                    Argument::Text(b"NX"),
                    Argument::Text(b"PX"),
                    Argument::Integer(lock.ttl),
                ];
                head.command(out, &arguments);
            });
        }
        Command::Evalsha => {
            let head = Prepared::new(&[b"EVALSHA", SHA, b"1"]);
            repeated(rounds, |out| {
                let lock = black_box(&LOCK);
                let arguments = [
                    Argument::Text(lock.key),
                    Argument::Text(lock.token),
                    Argument::Integer(lock.ttl),
                ];
                head.command(out, &arguments);
            });
        }
        Command::Fenced => {
            let head = Prepared::new(&[b"EVALSHA", SHA, b"1"]);
            repeated(rounds, |out| {
                let lock = black_box(&LOCK);
                let arguments = [
                    Argument::Text(lock.key),
                    Argument::Text(lock.token),
                    Argument::Integer(lock.ttl),
                    Argument::Integer(lock.proposal),
                    Argument::Integer(lock.uptime),
                ];
                head.command(out, &arguments);
            });
        }
    }
}

fn general(command: Command, rounds: u32) {
    repeated(rounds, |out| {
        command.with_texts(|texts| encode::command(out, texts));
    });
}

/// A buffer that begins far enough from the end of a page. A command that crosses into the next page costs about 13 ns more on
/// some processors, and it would depend on the allocator which command does.
fn buffer<B: AsRef<[u8]>>(with_capacity: fn(usize) -> B) -> B {
    const PAGE: usize = 4096;
    // the buffers live at the same time, so each has another address
    let buffers = [PAGE + PAGE / 4; 4].map(with_capacity);
    let offset = |it: &B| it.as_ref().as_ptr().addr() % PAGE;
    buffers.into_iter().min_by_key(offset).expect("a buffer")
}

/// Clears a buffer, calls `command` with it and uses the result, again and again.
fn repeated(rounds: u32, mut command: impl FnMut(&mut BytesMut)) {
    let mut out = buffer(BytesMut::with_capacity);
    for _ in 0..rounds * COMMANDS {
        out.clear();
        command(&mut out);
        black_box(&out);
    }
}

fn redis_rs(command: Command, rounds: u32) {
    let mut out = buffer(Vec::with_capacity);
    let mut built = redis::Cmd::new();
    for _ in 0..rounds * COMMANDS {
        out.clear();
        built.clear();
        for word in black_box(command.words()) {
            match word {
                Argument::Integer(number) => built.arg(number),
                Argument::Text(text) => built.arg(text),
            };
        }
        built.write_packed_command(&mut out);
        black_box(&out);
    }
}

fn redis_protocol(command: Command, rounds: u32) {
    // the frame is on the stack, as in a program that knows its command
    let mut frames = [const { BorrowedFrame::Null }; 8];
    repeated(rounds, |out| {
        let words = black_box(command.words());
        let frames = frames.get_mut(..words.len()).expect("few words");
        for (frame, word) in frames.iter_mut().zip(words) {
            *frame = match word {
                Argument::Integer(number) => BorrowedFrame::Integer(*number),
                Argument::Text(text) => BorrowedFrame::BulkString(text),
            };
        }
        extend_encode_borrowed(out, &BorrowedFrame::Array(frames), true).expect("room");
    });
}

fn redis_async(command: Command, rounds: u32) {
    repeated(rounds, |out| {
        let array = command.with_texts(|texts| {
            let texts = texts
                .iter()
                .map(|text| RespValue::BulkString(text.to_vec()));
            resp_array![].append(texts)
        });
        RespCodec.encode(array, out).expect("room");
    });
}

fn resp_rs(command: Command, rounds: u32) {
    repeated(rounds, |out| {
        let array = command.with_texts(|texts| {
            let texts = texts.iter().map(|text| Bytes::copy_from_slice(text));
            Frame::Array(Some(
                texts.map(|text| Frame::BulkString(Some(text))).collect(),
            ))
        });
        out.extend_from_slice(&frame_to_bytes(&array));
    });
}

fn hiredis(command: Command, rounds: u32) {
    for _ in 0..rounds * COMMANDS {
        command.with_texts(hiredis::format).expect("memory");
    }
}

fn copied(command: Command, rounds: u32) {
    let mut ready = BytesMut::new();
    command.with_texts(|texts| encode::command(&mut ready, texts));
    repeated(rounds, |out| out.extend_from_slice(black_box(&ready)));
}
