//! The streams that are read, which are the same on every run, and the pieces in which they arrive.

use core::fmt::Write as _;

use bytes::Bytes;
use fastrand::Rng;
use quorlock_resp::{Decoder, Protocol};

/// A kind of stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stream {
    /// `+OK`, `$-1` and `:1` in random order, as a lock client reads them.
    LockMix,
    /// Only `+OK`. If this is faster than the mix, the reader depends on branch prediction.
    OkOnly,
    /// Integers of 1 to 5 digits, such as counters and lengths.
    Integers,
    /// Arrays of three integers of 1 to 5 digits.
    ThreeIntegers,
    /// Bulk strings of 64 bytes.
    Bulk64,
    /// Bulk strings of 16 KiB.
    Bulk16K,
    /// A RESP3 push with a map, a set and a double: twelve values, three of which are aggregates.
    Nested,
    /// A recording in RESP2. Nobody may tune the codec on it.
    HeldOut2,
    /// A recording of the same requests in RESP3, with pushes between the replies. Nobody may tune the codec on it.
    HeldOut3,
}

/// A stream of a certain length.
pub(crate) struct Sample {
    pub(crate) bytes: Bytes,
    pub(crate) frames: u32,
}

impl Stream {
    pub(crate) const ALL: [Self; 9] = [
        Self::LockMix,
        Self::OkOnly,
        Self::Integers,
        Self::ThreeIntegers,
        Self::Bulk64,
        Self::Bulk16K,
        Self::Nested,
        Self::HeldOut2,
        Self::HeldOut3,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::LockMix => "lockmix",
            Self::OkOnly => "okonly",
            Self::Integers => "int",
            Self::ThreeIntegers => "arr3int",
            Self::Bulk64 => "bulk64",
            Self::Bulk16K => "bulk16k",
            Self::Nested => "nested3",
            Self::HeldOut2 => "heldout2",
            Self::HeldOut3 => "heldout3",
        }
    }

    pub(crate) const fn protocol(self) -> Protocol {
        match self {
            Self::Nested | Self::HeldOut3 => Protocol::Resp3,
            Self::LockMix
            | Self::OkOnly
            | Self::Integers
            | Self::ThreeIntegers
            | Self::Bulk64
            | Self::Bulk16K
            | Self::HeldOut2 => Protocol::Resp2,
        }
    }

    /// About `frames` replies: exactly as many for small generated replies, a hundredth for large ones, and the whole recording
    /// in any case.
    pub(crate) fn sample(self, frames: u32) -> Sample {
        match self {
            Self::HeldOut2 => recording(include_bytes!("../held_out/resp2")),
            Self::HeldOut3 => recording(include_bytes!("../held_out/resp3")),
            Self::Bulk16K => self.generated(frames / 100),
            Self::LockMix
            | Self::OkOnly
            | Self::Integers
            | Self::ThreeIntegers
            | Self::Bulk64
            | Self::Nested => self.generated(frames),
        }
    }

    fn generated(self, frames: u32) -> Sample {
        let mut random = Rng::with_seed(9);
        let mut out = String::new();
        for _ in 0..frames {
            self.reply(&mut random, &mut out);
        }
        Sample {
            bytes: out.into(),
            frames,
        }
    }

    fn reply(self, random: &mut Rng, out: &mut String) {
        match self {
            Self::LockMix => out.push_str(pick(random, &["+OK\r\n", "$-1\r\n", ":1\r\n"])),
            Self::OkOnly => out.push_str("+OK\r\n"),
            Self::Integers => integer(random, 5, out),
            Self::ThreeIntegers => {
                out.push_str("*3\r\n");
                (0..3).for_each(|_| integer(random, 5, out));
            }
            Self::Bulk64 => bulk(64, out),
            Self::Bulk16K => bulk(16 << 10, out),
            Self::Nested => out.push_str(
                ">3\r\n$7\r\nmessage\r\n+lock\r\n%3\r\n+id\r\n:12345\r\n$4\r\nkeys\r\n~2\r\n+a\r\n+bc\r\n\
                 +lag\r\n,3.25\r\n",
            ),
            Self::HeldOut2 | Self::HeldOut3 => unreachable!("recorded"),
        }
    }
}

fn recording(bytes: &'static [u8]) -> Sample {
    let mut decoder = Decoder::default();
    let (mut rest, mut frames) = (bytes, 0);
    while let Some(reply) = decoder.decode(rest).expect("a server speaks RESP") {
        rest = rest.get(reply.len()..).expect("inside");
        frames += 1;
    }
    Sample {
        bytes: Bytes::from_static(bytes),
        frames,
    }
}

fn bulk(len: usize, out: &mut String) {
    line(out, '$', len as u64);
    out.extend(core::iter::repeat_n('x', len));
    out.push_str("\r\n");
}

/// An integer of up to `widest` digits. All lengths are equally likely.
fn integer(random: &mut Rng, widest: u32, out: &mut String) {
    let width = random.u32(1..=widest);
    let least = if width == 1 { 0 } else { 10_u64.pow(width - 1) };
    line(out, ':', random.u64(least..10_u64.pow(width)));
}

fn line(out: &mut String, kind: char, number: u64) {
    write!(out, "{kind}{number}\r\n").expect("a string takes everything");
}

fn pick(random: &mut Rng, texts: &[&'static str]) -> &'static str {
    random.choice(texts).expect("not empty")
}

/// The size of a large read.
pub(crate) const READ: usize = 16 << 10;

/// The initial size of a buffer for small replies.
pub(crate) const ROOM: usize = 2 * READ;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// The whole stream is in memory.
    Slice,
    /// Reads of 16 KiB, each copied to where the parser needs it.
    Reads,
    /// Random reads of 1 to 64 bytes, copied likewise.
    Chunks,
}

impl Delivery {
    pub(crate) const ALL: [Self; 3] = [Self::Slice, Self::Reads, Self::Chunks];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Slice => "slice",
            Self::Reads => "reads",
            Self::Chunks => "chunks",
        }
    }

    pub(crate) const fn description(self) -> &'static str {
        match self {
            Self::Slice => "the whole stream in memory",
            Self::Reads => "reads of 16 KiB",
            Self::Chunks => "random reads of 1 to 64 bytes",
        }
    }

    /// Cuts a stream into pieces.
    pub(crate) fn pieces(self, stream: &[u8]) -> Vec<&[u8]> {
        match self {
            Self::Slice => vec![stream],
            Self::Reads => stream.chunks(READ).collect(),
            Self::Chunks => chunks(stream),
        }
    }
}

fn chunks(mut stream: &[u8]) -> Vec<&[u8]> {
    let mut random = Rng::with_seed(64);
    let mut pieces = Vec::new();
    while !stream.is_empty() {
        let (piece, rest) = stream.split_at(random.usize(1..=64).min(stream.len()));
        pieces.push(piece);
        stream = rest;
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;
    use sha1::{Digest, Sha1};

    /// Recorded on 22 November 2026, before the codec was tuned. The results for another recording could not be compared with
    /// earlier ones.
    #[test]
    fn held_out_streams_are_as_recorded() {
        for (stream, digest) in [
            (Stream::HeldOut2, "2004aa3d009b8fa28e53ae6bbcb3cbba997837ef"),
            (Stream::HeldOut3, "bb111e35ca6ebc84419127eebb68ce61fd9a0b80"),
        ] {
            let found = bytes::Bytes::from_owner(Sha1::digest(stream.sample(0).bytes));
            assert_eq!(format!("{found:x}"), digest, "{}", stream.name());
        }
    }
}
