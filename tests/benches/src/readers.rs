//! All parsers, each in the fastest way that its documentation offers. The function `see` of each module does what a caller does:
//! it finds out the type of a value and uses its contents.
#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "the streams have no value of the other types"
)]

use core::hint::black_box;

use bytes::{Buf, Bytes, BytesMut};
use quorlock_resp::Protocol;

use crate::streams::{Delivery, ROOM, Stream};

/// Reads a whole stream. Returns the number of replies.
pub(crate) type Whole = fn(&Bytes) -> u32;

/// Reads a stream in pieces. The second argument is the initial size of the buffer, unless the parser has its own. Returns the
/// number of replies.
pub(crate) type Pieces = fn(&[&[u8]], usize) -> u32;

/// One way in which a library reads replies.
#[derive(Clone, Copy)]
pub(crate) struct Reader {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) resp2: Entry,
    pub(crate) resp3: Entry,
    /// When more bytes arrive, the parser reads the frame again from its start, or copies all of it.
    pub(crate) rescans: bool,
    /// Why it can't read a stream.
    pub(crate) cannot: fn(Stream) -> Option<&'static str>,
}

/// What the caller gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A value that points into the input.
    Borrowed,
    /// An owned value. `shared`: the contents are not copied.
    Owned { shared: bool },
}

/// The functions for one protocol. `None` if the library does not have one.
#[derive(Clone, Copy)]
pub(crate) struct Entry {
    pub(crate) whole: Option<Whole>,
    pub(crate) pieces: Option<Pieces>,
}

impl Entry {
    pub(crate) const NONE: Self = Self {
        whole: None,
        pieces: None,
    };

    pub(crate) const fn new(whole: Whole, pieces: Pieces) -> Self {
        Self {
            whole: Some(whole),
            pieces: Some(pieces),
        }
    }

    pub(crate) const fn pieces(pieces: Pieces) -> Self {
        Self {
            whole: None,
            pieces: Some(pieces),
        }
    }
}

/// Our readers first, then the others.
pub(crate) const READERS: [Reader; 10] = [
    ours::BORROWED,
    ours::OWNED,
    redis_protocol::BORROWED,
    redis_protocol::OWNED,
    resp_rs::READER,
    redis_async::READER,
    redis_rs::READER,
    zero::READER,
    hiredis::CALLS,
    hiredis::OBJECTS,
];

impl Reader {
    pub(crate) fn named(name: &str) -> Option<Self> {
        READERS.into_iter().find(|reader| reader.name == name)
    }

    /// Whether this reader is ours.
    pub(crate) fn is_ours(&self) -> bool {
        [ours::BORROWED, ours::OWNED]
            .iter()
            .any(|own| own.name == self.name)
    }

    /// The way to read a stream with this delivery, if there is one.
    pub(crate) fn way(&self, stream: Stream, delivery: Delivery) -> Option<Way> {
        if (self.cannot)(stream).is_some() {
            return None;
        }
        let entry = match stream.protocol() {
            Protocol::Resp2 => self.resp2,
            Protocol::Resp3 => self.resp3,
        };
        match delivery {
            Delivery::Slice => entry.whole.map(Way::Whole),
            Delivery::Reads | Delivery::Chunks => entry.pieces.map(Way::Pieces),
        }
    }

    /// The delivery for counting instructions and allocations: the one that the reader is made for.
    pub(crate) fn usual_delivery(&self) -> Delivery {
        if self.resp2.whole.is_some() && self.kind != (Kind::Owned { shared: false }) {
            Delivery::Slice
        } else {
            Delivery::Reads
        }
    }
}

/// A way to read a stream.
#[derive(Clone, Copy)]
pub(crate) enum Way {
    Whole(Whole),
    Pieces(Pieces),
}

impl Way {
    /// Reads the whole stream, which `pieces` are parts of. Returns the number of replies.
    pub(crate) fn read(self, stream: &Bytes, pieces: &[&[u8]]) -> u32 {
        match self {
            Self::Whole(read) => read(stream),
            Self::Pieces(read) => read(pieces, ROOM),
        }
    }
}

/// Uses a value that is not a text. Each call is a separate black box, so that the caller must branch.
#[inline(always)]
#[expect(clippy::inline_always, reason = "the branch is what a caller pays")]
pub(crate) fn look<T>(value: T) {
    black_box(value);
}

/// Uses a text: its address and its length separately, because a caller has them in registers.
#[inline(always)]
#[expect(clippy::inline_always, reason = "the branch is what a caller pays")]
pub(crate) fn read(text: &[u8]) {
    black_box(text.as_ptr());
    black_box(text.len());
}

/// It can read every stream.
pub(crate) fn reads_all(_stream: Stream) -> Option<&'static str> {
    None
}

/// It supports only RESP2.
pub(crate) fn reads_resp2(stream: Stream) -> Option<&'static str> {
    (stream.protocol() == Protocol::Resp3).then_some("no RESP3")
}

/// Calls `take` with the rest of the stream until it finds no more replies. `take` returns the length of a reply. Returns the
/// number of replies.
pub(crate) fn whole(stream: &[u8], mut take: impl FnMut(&[u8]) -> Option<usize>) -> u32 {
    let (mut rest, mut frames) = (stream, 0);
    while let Some(len) = take(rest) {
        rest = rest.get(len..).expect("inside");
        frames += 1;
    }
    frames
}

/// As [`whole`], for each piece together with the rest of earlier ones.
pub(crate) fn borrowing(
    pieces: &[&[u8]],
    room: usize,
    mut take: impl FnMut(&[u8]) -> Option<usize>,
) -> u32 {
    let mut input = BytesMut::with_capacity(room);
    let mut frames = 0;
    for piece in pieces {
        input.extend_from_slice(piece);
        let mut taken = 0;
        while let Some(len) = take(input.get(taken..).expect("inside")) {
            taken += len;
            frames += 1;
        }
        input.advance(taken);
    }
    frames
}

/// As [`borrowing`], for parsers that split replies off a buffer. `take` returns whether it found a reply.
pub(crate) fn owning(
    pieces: &[&[u8]],
    room: usize,
    mut take: impl FnMut(&mut BytesMut) -> bool,
) -> u32 {
    let mut input = BytesMut::with_capacity(room);
    let mut frames = 0;
    for piece in pieces {
        input.extend_from_slice(piece);
        while take(&mut input) {
            frames += 1;
        }
    }
    frames
}

/// A parser with its own buffer.
pub(crate) trait Fed {
    /// Appends to its buffer.
    fn feed(&mut self, piece: &[u8]);

    /// Takes the next reply. Returns false if there is none.
    fn take(&mut self) -> bool;
}

/// Gives all pieces to the parser. Returns the number of replies.
pub(crate) fn fed(pieces: &[&[u8]], mut parser: impl Fed) -> u32 {
    let mut frames = 0;
    for piece in pieces {
        parser.feed(piece);
        while parser.take() {
            frames += 1;
        }
    }
    frames
}

pub(crate) mod hiredis {
    //! hiredis through its C interface: with a function for each value, and with reply objects.

    use quorlock_benches_hiredis::{self as library, Objects, VERSION};

    use crate::readers::{Entry, Fed, Kind, Reader, fed};
    use crate::streams::Stream;
    use quorlock_resp::Protocol;

    pub(crate) const CALLS: Reader = Reader {
        name: "hiredis calls",
        kind: Kind::Borrowed,
        resp2: Entry::pieces(|pieces, _| fed(pieces, reader(Objects::None))),
        resp3: Entry::pieces(|pieces, _| fed(pieces, reader(Objects::None))),
        rescans: false,
        cannot,
    };

    pub(crate) const OBJECTS: Reader = Reader {
        name: "hiredis",
        kind: Kind::Owned { shared: false },
        resp2: Entry::pieces(|pieces, _| fed(pieces, reader(Objects::Built))),
        resp3: Entry::pieces(|pieces, _| fed(pieces, reader(Objects::Built))),
        rescans: false,
        cannot,
    };

    fn reader(objects: Objects) -> library::Reader {
        library::Reader::new(objects).expect("memory for a reader")
    }

    fn cannot(stream: Stream) -> Option<&'static str> {
        match VERSION {
            None => Some("libhiredis-dev is not installed"),
            Some(version) if version.starts_with("0.") && stream.protocol() == Protocol::Resp3 => {
                Some("no RESP3 before version 1")
            }
            Some(_) => None,
        }
    }

    impl Fed for library::Reader {
        fn feed(&mut self, piece: &[u8]) {
            Self::feed(self, piece);
        }

        fn take(&mut self) -> bool {
            Self::take(self)
        }
    }
}

pub(crate) mod ours {
    //! quorlock-resp, borrowed and owned.

    use bytes::BytesMut;
    use quorlock_resp::{Decoder, Value};

    use crate::readers::{Entry, Kind, Reader, borrowing, look, read, reads_all, whole};

    /// Replies borrowed from the input.
    pub(crate) const BORROWED: Reader = reader(
        "quorlock borrowed",
        Kind::Borrowed,
        Entry::new(
            |stream| {
                let mut decoder = Decoder::default();
                whole(stream, |input| borrow(&mut decoder, input))
            },
            |pieces, room| {
                let mut decoder = Decoder::default();
                borrowing(pieces, room, |input| borrow(&mut decoder, input))
            },
        ),
    );

    /// Owned frames.
    pub(crate) const OWNED: Reader = reader(
        "quorlock owned",
        Kind::Owned { shared: true },
        Entry::pieces(own),
    );

    const fn reader(name: &'static str, kind: Kind, entry: Entry) -> Reader {
        Reader {
            name,
            kind,
            resp2: entry,
            resp3: entry,
            rescans: false,
            cannot: reads_all,
        }
    }

    // in a program, the compiler inlines the decoder's fast path into the loop of the caller; this keeps it so with several
    // callers
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "one call from each of two loops")]
    pub(crate) fn borrow(decoder: &mut Decoder, input: &[u8]) -> Option<usize> {
        let reply = decoder.decode(input).expect("valid")?;
        see(reply.value());
        Some(reply.len())
    }

    fn own(pieces: &[&[u8]], room: usize) -> u32 {
        let mut decoder = Decoder::default();
        let mut input = BytesMut::with_capacity(room);
        let mut frames = 0;
        for piece in pieces {
            input.reserve(decoder.needed().max(piece.len()));
            input.extend_from_slice(piece);
            // an error would leave frames over
            while let Ok(Some(frame)) = decoder.decode_frame(&mut input) {
                see(frame.value());
                frames += 1;
            }
        }
        frames
    }

    fn see(value: Value<'_>) {
        match value {
            Value::Array(items) | Value::Push(items) | Value::Set(items) => items.for_each(see),
            Value::BigNumber(text)
            | Value::Bulk(text)
            | Value::BulkError(text)
            | Value::Error(text)
            | Value::Simple(text)
            | Value::Verbatim { text, .. } => read(text),
            Value::Boolean(truth) => look(truth),
            Value::Double(number) => look(number),
            Value::Integer(number) => look(number),
            Value::Map(pairs) => pairs.items().for_each(see),
            Value::Null => look(()),
        }
    }
}

pub(crate) mod redis_async {
    //! redis-async: trees with copies of all content, from a tokio codec.

    use redis_async::resp::{RespCodec, RespValue};
    use tokio_util::codec::Decoder;

    use crate::readers::{Entry, Kind, Reader, look, owning, read, reads_resp2};

    pub(crate) const READER: Reader = Reader {
        name: "redis-async",
        kind: Kind::Owned { shared: false },
        resp2: Entry::pieces(|pieces, room| {
            owning(pieces, room, |input| {
                let value = RespCodec.decode(input).expect("valid");
                value.as_ref().map(see).is_some()
            })
        }),
        resp3: Entry::NONE,
        rescans: true,
        cannot: reads_resp2,
    };

    fn see(value: &RespValue) {
        match value {
            RespValue::Array(values) => values.iter().for_each(see),
            RespValue::BulkString(text) => read(text),
            RespValue::Integer(number) => look(number),
            RespValue::Nil => look(()),
            RespValue::Error(text) | RespValue::SimpleString(text) => read(text.as_bytes()),
        }
    }
}

pub(crate) mod redis_protocol {
    //! redis-protocol: ranges into the input, or trees of shared bytes.

    use bytes::BytesMut;
    use redis_protocol::{resp2, resp3};

    use crate::readers::{Entry, Kind, Reader, borrowing, look, owning, read, reads_all, whole};

    pub(crate) const BORROWED: Reader = Reader {
        name: "redis-protocol ranges",
        kind: Kind::Borrowed,
        resp2: Entry::new(
            |stream| whole(stream, ranges2),
            |pieces, room| borrowing(pieces, room, ranges2),
        ),
        resp3: Entry::new(
            |stream| whole(stream, ranges3),
            |pieces, room| borrowing(pieces, room, ranges3),
        ),
        rescans: true,
        cannot: reads_all,
    };

    pub(crate) const OWNED: Reader = Reader {
        name: "redis-protocol bytes",
        kind: Kind::Owned { shared: true },
        resp2: Entry::pieces(|pieces, room| owning(pieces, room, bytes2)),
        resp3: Entry::pieces(|pieces, room| owning(pieces, room, bytes3)),
        rescans: true,
        cannot: reads_all,
    };

    fn ranges2(input: &[u8]) -> Option<usize> {
        let (frame, len) = resp2::decode::decode_range(input).expect("valid")?;
        see_ranges2(&frame, input);
        Some(len)
    }

    fn ranges3(input: &[u8]) -> Option<usize> {
        let (frame, len) = resp3::decode::complete::decode_range(input).expect("valid")?;
        see_ranges3(&frame, input);
        Some(len)
    }

    fn bytes2(input: &mut BytesMut) -> bool {
        let decoded = resp2::decode::decode_bytes_mut(input).expect("valid");
        decoded.map(|(frame, _, _)| see_bytes2(&frame)).is_some()
    }

    fn bytes3(input: &mut BytesMut) -> bool {
        let decoded = resp3::decode::complete::decode_bytes_mut(input).expect("valid");
        decoded.map(|(frame, _, _)| see_bytes3(&frame)).is_some()
    }

    fn see_ranges2(frame: &resp2::types::RangeFrame, input: &[u8]) {
        use resp2::types::RangeFrame as Frame;
        match frame {
            Frame::Array(frames) => frames.iter().for_each(|it| see_ranges2(it, input)),
            Frame::BulkString(text) | Frame::Error(text) | Frame::SimpleString(text) => {
                read(input.get(text.0..text.1).expect("inside"));
            }
            Frame::Integer(number) => look(number),
            Frame::Null => look(()),
        }
    }

    fn see_ranges3(frame: &resp3::types::RangeFrame, input: &[u8]) {
        use resp3::types::RangeFrame as Frame;
        let see = |frame| see_ranges3(frame, input);
        match frame {
            Frame::Array { data, .. } | Frame::Push { data, .. } => data.iter().for_each(see),
            Frame::Boolean { data, .. } => look(data),
            Frame::Double { data, .. } => look(data),
            Frame::Map { data, .. } => data.iter().for_each(|(key, value)| {
                see(key);
                see(value);
            }),
            Frame::Null => look(()),
            Frame::Number { data, .. } => look(data),
            Frame::Set { data, .. } => data.iter().for_each(see),
            Frame::BigNumber { data, .. }
            | Frame::BlobError { data, .. }
            | Frame::BlobString { data, .. }
            | Frame::SimpleError { data, .. }
            | Frame::SimpleString { data, .. }
            | Frame::VerbatimString { data, .. } => {
                read(input.get(data.0..data.1).expect("inside"));
            }
            Frame::ChunkedString(_) | Frame::Hello { .. } => unreachable!("in no stream"),
        }
    }

    fn see_bytes2(frame: &resp2::types::BytesFrame) {
        use resp2::types::BytesFrame as Frame;
        match frame {
            Frame::Array(frames) => frames.iter().for_each(see_bytes2),
            Frame::BulkString(text) | Frame::SimpleString(text) => read(text),
            Frame::Error(text) => read(text.inner()),
            Frame::Integer(number) => look(number),
            Frame::Null => look(()),
        }
    }

    fn see_bytes3(frame: &resp3::types::BytesFrame) {
        use resp3::types::BytesFrame as Frame;
        match frame {
            Frame::Array { data, .. } | Frame::Push { data, .. } => {
                data.iter().for_each(see_bytes3);
            }
            Frame::BigNumber { data, .. }
            | Frame::BlobError { data, .. }
            | Frame::BlobString { data, .. }
            | Frame::SimpleString { data, .. }
            | Frame::VerbatimString { data, .. } => read(data),
            Frame::Boolean { data, .. } => look(data),
            Frame::Double { data, .. } => look(data),
            Frame::Map { data, .. } => data.iter().for_each(|(key, value)| {
                see_bytes3(key);
                see_bytes3(value);
            }),
            Frame::Null => look(()),
            Frame::Number { data, .. } => look(data),
            Frame::Set { data, .. } => data.iter().for_each(see_bytes3),
            Frame::SimpleError { data, .. } => read(data.inner()),
            Frame::ChunkedString(_) | Frame::Hello { .. } => unreachable!("in no stream"),
        }
    }
}

pub(crate) mod redis_rs {
    //! redis-rs: owned values from an `io::Read`, its only way.

    use std::io::{self, Read};

    use redis::{Parser, Value};

    use crate::readers::{Entry, Kind, Reader, look, read, reads_all};

    pub(crate) const READER: Reader = Reader {
        name: "redis-rs",
        kind: Kind::Owned { shared: false },
        resp2: ENTRY,
        resp3: ENTRY,
        rescans: false,
        cannot: reads_all,
    };

    const ENTRY: Entry = Entry::new(
        |stream| values(&**stream),
        |behind, _| values(Reads { piece: &[], behind }),
    );

    fn values(mut source: impl Read) -> u32 {
        let mut parser = Parser::new();
        let mut frames = 0;
        // the end of the stream is the only error
        while let Ok(value) = parser.parse_value(&mut source) {
            see(&value);
            frames += 1;
        }
        frames
    }

    fn see(value: &Value) {
        match value {
            Value::Array(values) | Value::Set(values) => values.iter().for_each(see),
            Value::BigNumber(digits) => read(digits),
            Value::Boolean(truth) => look(truth),
            Value::BulkString(text) => read(text),
            Value::Double(number) => look(number),
            Value::Int(number) => look(number),
            Value::Map(pairs) => pairs.iter().for_each(|(key, value)| {
                see(key);
                see(value);
            }),
            Value::Nil => look(()),
            Value::Okay => read(b"OK"),
            Value::Push { kind, data } => {
                look(kind);
                data.iter().for_each(see);
            }
            Value::ServerError(error) => read(error.details().unwrap_or_default().as_bytes()),
            Value::SimpleString(text) | Value::VerbatimString { text, .. } => read(text.as_bytes()),
            _ => unreachable!("in no stream"),
        }
    }

    /// Returns one piece for each read, or as much of it as fits.
    struct Reads<'a> {
        piece: &'a [u8],
        behind: &'a [&'a [u8]],
    }

    impl Read for Reads<'_> {
        fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
            if self.piece.is_empty()
                && let Some((piece, behind)) = self.behind.split_first()
            {
                (self.piece, self.behind) = (piece, behind);
            }
            self.piece.read(room)
        }
    }
}

pub(crate) mod resp_rs {
    //! resp-rs: trees of shared bytes.

    use bytes::Bytes;
    use resp_rs::{resp2, resp3};

    use crate::readers::{Entry, Fed, Kind, Reader, fed, look, read, reads_all};

    pub(crate) const READER: Reader = Reader {
        name: "resp-rs",
        kind: Kind::Owned { shared: true },
        resp2: Entry::new(
            |stream| {
                let (mut rest, mut frames) = (stream.clone(), 0);
                while let Ok((frame, behind)) = resp2::parse_frame(rest) {
                    see2(&frame);
                    (rest, frames) = (behind, frames + 1);
                }
                frames
            },
            |pieces, _| fed(pieces, resp2::Parser::new()),
        ),
        resp3: Entry::new(
            |stream| {
                let (mut rest, mut frames) = (stream.clone(), 0);
                while let Ok((frame, behind)) = resp3::parse_frame(rest) {
                    see3(&frame);
                    (rest, frames) = (behind, frames + 1);
                }
                frames
            },
            |pieces, _| fed(pieces, resp3::Parser::new()),
        ),
        rescans: true,
        cannot: reads_all,
    };

    impl Fed for resp2::Parser {
        fn feed(&mut self, piece: &[u8]) {
            Self::feed(self, Bytes::copy_from_slice(piece));
        }

        fn take(&mut self) -> bool {
            let frame = self.next_frame().expect("valid");
            frame.as_ref().map(see2).is_some()
        }
    }

    impl Fed for resp3::Parser {
        fn feed(&mut self, piece: &[u8]) {
            Self::feed(self, Bytes::copy_from_slice(piece));
        }

        fn take(&mut self) -> bool {
            let frame = self.next_frame().expect("valid");
            frame.as_ref().map(see3).is_some()
        }
    }

    fn see2(frame: &resp2::Frame) {
        use resp2::Frame;
        match frame {
            Frame::Array(Some(frames)) => frames.iter().for_each(see2),
            Frame::Array(None) | Frame::BulkString(None) => look(()),
            Frame::BulkString(Some(text)) | Frame::Error(text) | Frame::SimpleString(text) => {
                read(text);
            }
            Frame::Integer(number) => look(number),
        }
    }

    fn see3(frame: &resp3::Frame) {
        use resp3::Frame;
        match frame {
            Frame::Array(Some(frames)) | Frame::Push(frames) | Frame::Set(frames) => {
                frames.iter().for_each(see3);
            }
            Frame::Array(None) | Frame::BulkString(None) | Frame::Null => look(()),
            Frame::BigNumber(text)
            | Frame::BlobError(text)
            | Frame::BulkString(Some(text))
            | Frame::Error(text)
            | Frame::SimpleString(text)
            | Frame::SpecialFloat(text)
            | Frame::VerbatimString { payload: text } => read(text),
            Frame::Boolean(truth) => look(truth),
            Frame::Double(number) => look(number),
            Frame::Integer(number) => look(number),
            Frame::Map(pairs) => pairs.iter().for_each(|(key, value)| {
                see3(key);
                see3(value);
            }),
            _ => unreachable!("in no stream"),
        }
    }
}

pub(crate) mod zero {
    //! redis-zero-protocol-parser: values that borrow from the input, in vectors.

    use redis_zero_protocol_parser::{Value, parse};

    use crate::readers::{Entry, Kind, Reader, borrowing, look, read, whole};
    use crate::streams::Stream;

    pub(crate) const READER: Reader = Reader {
        name: "redis-zero-protocol-parser",
        kind: Kind::Borrowed,
        resp2: Entry::new(
            |stream| whole(stream, value),
            |pieces, room| borrowing(pieces, room, value),
        ),
        resp3: Entry::NONE,
        rescans: true,
        cannot: |stream| match stream {
            Stream::LockMix | Stream::HeldOut2 => Some("`$-1` is an error"),
            Stream::Nested | Stream::HeldOut3 => Some("no maps and no pushes"),
            Stream::OkOnly
            | Stream::Integers
            | Stream::ThreeIntegers
            | Stream::Bulk64
            | Stream::Bulk16K => None,
        },
    };

    fn value(input: &[u8]) -> Option<usize> {
        let (rest, value) = parse(input).ok()?;
        see(&value);
        Some(input.len() - rest.len())
    }

    fn see(value: &Value<'_>) {
        match value {
            Value::Array(values) => values.iter().for_each(see),
            Value::BigInteger(number) => look(number),
            Value::Blob(text) => read(text),
            Value::Boolean(truth) => look(truth),
            Value::Float(number) => look(number),
            Value::Integer(number) => look(number),
            Value::Null => look(()),
            Value::Error(_, text) | Value::String(text) => read(text.as_bytes()),
        }
    }
}
