//! A complete reply that borrows its bytes and its tape.

use core::fmt;

use crate::iter::{Pairs, attributes_of};
use crate::tape::{Tag, TapeEntry};
use crate::value::Value;

/// A reply from [`Decoder::decode`](crate::Decoder::decode). Reading it neither allocates nor copies. Afterwards, remove
/// [`len`](Self::len) bytes from the front of the buffer.
#[derive(Clone, Copy)]
pub struct Reply<'a> {
    /// The reply, and the bytes after it.
    input: &'a [u8],
    len: usize,
    /// The entries of the tape. Empty if the reply is a single value, which is in `root`.
    entries: &'a [TapeEntry],
    root: TapeEntry,
}

impl<'a> Reply<'a> {
    #[inline]
    pub(crate) fn new(
        input: &'a [u8],
        len: usize,
        entries: &'a [TapeEntry],
        root: TapeEntry,
    ) -> Self {
        Self {
            input,
            len,
            entries,
            root,
        }
    }

    /// The length of the reply in the input, including its attributes.
    #[inline]
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "a reply is never empty")]
    pub fn len(&self) -> usize {
        self.len
    }

    /// The bytes of the reply as received.
    #[inline]
    #[must_use]
    pub fn bytes(&self) -> &'a [u8] {
        self.input.get(..self.len).unwrap_or_default()
    }

    /// The value of the reply.
    #[inline(always)]
    #[expect(
        clippy::inline_always,
        reason = "if the caller matches on the value, inlining avoids building it"
    )]
    #[must_use]
    pub fn value(&self) -> Value<'a> {
        if self.entries.is_empty() {
            Value::new(self.root, &[], self.input)
        } else {
            root(self.entries, self.input)
        }
    }

    /// Whether the reply is a push, which the server sends without a request.
    #[inline]
    #[must_use]
    pub fn is_push(&self) -> bool {
        matches!(self.value(), Value::Push(_))
    }

    /// The attributes that the server has added to the reply. If there are several in a row, the first one.
    #[must_use]
    pub fn attributes(&self) -> Option<Pairs<'a>> {
        attributes_of(self.entries, self.input)
    }

    /// All entries of the reply, including its attributes, and the bytes to which they refer.
    pub(crate) fn entries(&self) -> (&[TapeEntry], &'a [u8]) {
        match self.entries {
            [] => (core::slice::from_ref(&self.root), self.input),
            entries => (entries, self.input),
        }
    }

    /// Formats the reply as a tuple with this name.
    pub(crate) fn show(&self, name: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut tuple = f.debug_tuple(name);
        if let Some(attributes) = self.attributes() {
            tuple.field(&format_args!("|{attributes:?}"));
        }
        tuple.field(&self.value()).finish()
    }
}

impl fmt::Debug for Reply<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.show("Reply", f)
    }
}

/// The value of a tape: its first entry that is not an attribute.
#[inline]
pub(crate) fn root<'a>(mut entries: &'a [TapeEntry], frame: &'a [u8]) -> Value<'a> {
    while let Some((entry, rest)) = entries.split_first() {
        if entry.tag != Tag::Attribute {
            return Value::new(*entry, rest, frame);
        }
        entries = rest.get(entry.span()..).unwrap_or_default();
    }
    Value::Null
}
