//! A complete reply that owns its bytes.

use alloc::boxed::Box;
use core::fmt;

use bytes::{Buf, Bytes, BytesMut};

use crate::error::DecodeError;
use crate::iter::Pairs;
use crate::reply::Reply;
use crate::scan::{Scanner, word};
use crate::tape::{Tag, TapeEntry};
use crate::value::Value;

/// A reply that owns its bytes, from [`Decoder::decode_frame`](crate::Decoder::decode_frame). Two frames are equal if their
/// values and [attributes](Self::attributes) are, even if they were sent in different forms.
///
/// A frame is 16 bytes long and cheap to move. The frame of an empty array needs no allocation. Nor do OK, `_`, `$-1` and integers
/// from -9,999 to 99,999, unless they arrive in pieces or one of the limits `bulk`, `line` and `frame` is 1,024 or less. Other short
/// replies are copied, so that they do not keep the whole read buffer alive. A long reply shares the received bytes.
#[derive(Clone)]
pub struct Frame {
    content: Content,
}

#[derive(Clone)]
enum Content {
    Ok,
    /// `_`.
    Null,
    /// `$-1`.
    NullBulk,
    EmptyArray,
    /// An integer of up to five characters. The bytes begin with its line.
    Integer(i32, [u8; 8]),
    Single(Box<Single>),
    Short(Box<Short>),
    Long(Box<Long>),
}

// A `Result<Option<Frame>>` is just as short, so it is cheap to return.
const _: () = assert!(size_of::<Result<Option<Frame>, DecodeError>>() == 16);

const OK: &[u8] = b"+OK\r\n";
const NULL: &[u8] = b"_\r\n";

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
    /// Takes the first `len` bytes of `input`, which are a single value.
    #[inline]
    pub(crate) fn single(entry: TapeEntry, input: &mut BytesMut, len: usize) -> Self {
        let content = if entry.tag == Tag::Integer
            && len <= word::WIDTH
            && let Ok(number) = i32::try_from(entry.value.cast_signed())
        {
            Content::Integer(number, word::load_at(input, 0).to_le_bytes())
        } else if entry.tag == Tag::Null && len == NULL.len() {
            Content::Null
        } else if entry.tag == Tag::Null {
            Content::NullBulk
        } else if entry.tag == Tag::Simple && input.starts_with(OK) {
            Content::Ok
        } else if let Some(single) = Single::new(entry, input, len) {
            Content::Single(single)
        } else {
            let content = Content::Long(Box::new(Long::new(&[entry], input, len)));
            return Self { content };
        };
        input.advance(len);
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
            let content = Content::EmptyArray;
            return Self { content };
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
        let fixed = |bytes: &'static [u8], entry| Reply::new(bytes, bytes.len(), &[], entry);
        match &self.content {
            Content::Ok => fixed(OK, TapeEntry::text(Tag::Simple, 1, 2)),
            Content::Null => fixed(NULL, TapeEntry::NULL),
            Content::NullBulk => fixed(b"$-1\r\n", TapeEntry::NULL),
            Content::EmptyArray => fixed(b"*0\r\n", TapeEntry::scalar(Tag::Array, 0)),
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
