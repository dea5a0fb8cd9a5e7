//! A complete reply that owns its bytes.

use alloc::boxed::Box;
use core::fmt;

use bytes::{Buf, Bytes, BytesMut};

use crate::error::DecodeError;
use crate::iter::Pairs;
use crate::reply::Reply;
use crate::scan::Scanner;
use crate::tape::{Tag, TapeEntry};
use crate::value::Value;

/// A reply that owns its bytes, from [`Decoder::decode_frame`](crate::Decoder::decode_frame). Two frames are equal if their
/// values and [attributes](Self::attributes) are, even if they were sent in different forms.
///
/// A frame is 16 bytes long and cheap to move. The frame of an empty array needs no allocation. Nor do OK, `_`, `$-1` and most small
/// integers, unless they arrive in pieces or one of the limits `bulk`, `line` and `frame` is 1,024 or less. Other short replies are
/// copied, so that they do not keep the whole read buffer alive. A long reply shares the received bytes.
#[derive(Clone)]
pub struct Frame {
    content: Content,
}

#[derive(Clone)]
enum Content {
    /// A value from [`Scanner::tiny`], or an empty array. Its bytes follow from the value.
    Tiny(TapeEntry),
    /// An integer of up to five characters. The bytes begin with its line.
    Integer(i32, [u8; 8]),
    Single(Box<Single>),
    Short(Box<Short>),
    Long(Box<Long>),
}

// A `Result<Option<Frame>>` is just as short, so it is cheap to return.
const _: () = assert!(size_of::<Result<Option<Frame>, DecodeError>>() == 16);

/// The most values and bytes of a short reply. Each short reply fills arrays of these lengths, so higher limits would be slower.
const SHORT_ENTRIES: usize = 6;
const SHORT_BYTES: usize = 78;

/// A short reply that is a single value, and so needs no tape.
#[derive(Clone)]
struct Single {
    entry: TapeEntry,
    /// The bytes of the reply, and unused ones.
    bytes: [u8; SHORT_BYTES],
    len: u8,
}

#[derive(Clone)]
struct Short {
    /// The entries of the tape, and unused ones.
    entries: [TapeEntry; SHORT_ENTRIES],
    count: u8,
    /// The bytes of the reply, and unused ones.
    bytes: [u8; SHORT_BYTES],
    len: u8,
}

#[derive(Clone)]
struct Long {
    bytes: Bytes,
    /// The entries of the tape. Empty if the reply is a single value, which is in `root`.
    entries: Box<[TapeEntry]>,
    root: TapeEntry,
}

impl Frame {
    #[inline]
    pub(crate) const fn tiny(entry: TapeEntry) -> Self {
        Self {
            content: Content::Tiny(entry),
        }
    }

    /// Takes the first `len` bytes of `input`, which are a single value.
    #[inline]
    pub(crate) fn single(entry: TapeEntry, input: &mut BytesMut, len: usize) -> Self {
        if entry.tag == Tag::Integer
            && let Some(&bytes) = input.first_chunk().filter(|bytes| len <= bytes.len())
            && let Ok(number) = i32::try_from(entry.value.cast_signed())
        {
            input.advance(len);
            let content = Content::Integer(number, bytes);
            return Self { content };
        }
        let Some(single) = Single::new(entry, input, len) else {
            let content = Content::Long(Box::new(Long::new(&[entry], input, len)));
            return Self { content };
        };
        input.advance(len);
        let content = Content::Single(single);
        Self { content }
    }

    /// Takes the first `len` bytes of `input`, which `scanner` has just read.
    #[inline]
    pub(crate) fn new(scanner: &Scanner, input: &mut BytesMut, len: usize) -> Self {
        let tape = scanner.tape();
        // an array without further entries is empty
        if let [entry] = *tape
            && entry.tag == Tag::Array
        {
            input.advance(len);
            return Self::tiny(entry);
        }
        let content = match Short::new(scanner, input, len) {
            Some(short) => {
                input.advance(len);
                Content::Short(short)
            }
            None => Content::Long(Box::new(Long::new(tape, input, len))),
        };
        Self { content }
    }

    /// Borrows the reply.
    #[inline]
    #[must_use]
    pub fn as_reply(&self) -> Reply<'_> {
        match &self.content {
            Content::Tiny(entry) => {
                let bytes = tiny_bytes(*entry);
                Reply::new(bytes, bytes.len(), &[], *entry)
            }
            Content::Integer(number, bytes) => {
                let entry = TapeEntry::scalar(Tag::Integer, i64::from(*number).cast_unsigned());
                let end = bytes.iter().position(|byte| *byte == b'\n');
                Reply::new(bytes, end.map_or(0, |end| end + 1), &[], entry)
            }
            Content::Single(single) => {
                Reply::new(&single.bytes, usize::from(single.len), &[], single.entry)
            }
            Content::Short(short) => {
                let entries = short.entries.get(..usize::from(short.count));
                let entries = entries.unwrap_or_default();
                Reply::new(
                    &short.bytes,
                    usize::from(short.len),
                    entries,
                    TapeEntry::NULL,
                )
            }
            Content::Long(long) => {
                Reply::new(&long.bytes, long.bytes.len(), &long.entries, long.root)
            }
        }
    }

    /// The value of the reply.
    #[inline(always)]
    #[expect(
        clippy::inline_always,
        reason = "if the caller matches on the value, inlining avoids building it"
    )]
    #[must_use]
    pub fn value(&self) -> Value<'_> {
        self.as_reply().value()
    }

    /// The bytes of the reply as received, including its attributes.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        self.as_reply().bytes()
    }

    /// The attributes that the server has added to the reply. If there are several in a row, the first one.
    #[must_use]
    pub fn attributes(&self) -> Option<Pairs<'_>> {
        self.as_reply().attributes()
    }

    /// Whether the reply is a push, which the server sends without a request.
    #[must_use]
    pub fn is_push(&self) -> bool {
        self.as_reply().is_push()
    }
}

impl Single {
    /// Copies the first `len` bytes of `input`, if they are short enough.
    #[inline]
    fn new(entry: TapeEntry, input: &[u8], len: usize) -> Option<Box<Self>> {
        if len > SHORT_BYTES {
            return None;
        }
        let mut single = Box::new(Self {
            entry,
            bytes: [0; SHORT_BYTES],
            len: u8::try_from(len).ok()?,
        });
        copy_start(&mut single.bytes, input);
        Some(single)
    }
}

impl Short {
    /// Copies the first `len` bytes of `input` and their tape, if they are short enough.
    #[inline]
    fn new(scanner: &Scanner, input: &[u8], len: usize) -> Option<Box<Self>> {
        let count = scanner.tape().len();
        if count > SHORT_ENTRIES || len > SHORT_BYTES {
            return None;
        }
        let mut short = Box::new(Self {
            // a fixed number of entries, for the same reason as in `copy_start`
            entries: *scanner.padded_tape().first_chunk()?,
            count: u8::try_from(count).ok()?,
            bytes: [0; SHORT_BYTES],
            len: u8::try_from(len).ok()?,
        });
        copy_start(&mut short.bytes, input);
        Some(short)
    }
}

/// Fills `place` from the start of `input`. Copying a fixed number of bytes needs neither a call nor a branch that is hard to
/// predict.
#[inline]
fn copy_start(place: &mut [u8; SHORT_BYTES], input: &[u8]) {
    match input.first_chunk() {
        Some(bytes) => *place = *bytes,
        None => copy_short_input(place, input),
    }
}

/// Copies an input that is shorter than the room for a short reply.
#[cold]
#[inline(never)]
fn copy_short_input(place: &mut [u8; SHORT_BYTES], input: &[u8]) {
    for (place, byte) in place.iter_mut().zip(input) {
        *place = *byte;
    }
}

impl Long {
    /// Splits the first `len` bytes off `input`, without copying them.
    fn new(tape: &[TapeEntry], input: &mut BytesMut, len: usize) -> Self {
        let bytes = input.split_to(len.min(input.len())).freeze();
        let (entries, root) = match tape {
            [root] => (Box::default(), *root),
            entries => (entries.into(), TapeEntry::NULL),
        };
        Self {
            bytes,
            entries,
            root,
        }
    }
}

/// The bytes of a tiny value. The null of RESP3 has the value 1, and that of RESP2 has 0.
#[inline]
fn tiny_bytes(entry: TapeEntry) -> &'static [u8] {
    const DIGITS: &[u8; 40] = b":0\r\n:1\r\n:2\r\n:3\r\n:4\r\n:5\r\n:6\r\n:7\r\n:8\r\n:9\r\n";
    match (entry.tag, entry.value) {
        (Tag::Array, _) => b"*0\r\n",
        (Tag::Simple, _) => b"+OK\r\n",
        (Tag::Null, 0) => b"$-1\r\n",
        (Tag::Null, _) => b"_\r\n",
        (_, digit) => {
            let digit = usize::try_from(digit).unwrap_or(usize::MAX);
            let line = DIGITS.as_chunks::<4>().0.get(digit);
            line.map_or(&[], |line| line.as_slice())
        }
    }
}

impl PartialEq for Frame {
    fn eq(&self, other: &Self) -> bool {
        self.value() == other.value() && self.attributes() == other.attributes()
    }
}

impl Eq for Frame {}

impl fmt::Debug for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_reply().show("Frame", f)
    }
}
