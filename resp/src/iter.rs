//! Iterators over the children of arrays and maps.
#![allow(
    clippy::copy_iterator,
    reason = "callers copy the iterator to look ahead, and it is small"
)]

use core::iter::FusedIterator;

use crate::tape::{Tag, TapeEntry};
use crate::value::Value;

/// The elements of an array, a set or a push.
///
/// `Copy`, so a caller can look ahead with a copy.
#[derive(Clone, Copy)]
pub struct Items<'a> {
    entries: &'a [TapeEntry],
    frame: &'a [u8],
    left: u32,
}

impl<'a> Items<'a> {
    /// Iterates over the next `len` values of `entries`.
    #[inline]
    pub(crate) fn new(len: u32, entries: &'a [TapeEntry], frame: &'a [u8]) -> Self {
        Self {
            entries,
            frame,
            left: len,
        }
    }

    /// The attributes that the server has added to the next element. If there are several in a row, the first one.
    #[must_use]
    pub fn attributes(&self) -> Option<Pairs<'a>> {
        attributes_of(self.entries, self.frame)
    }

    /// All remaining entries, parents first, and the bytes to which they refer.
    pub(crate) fn entries(&self) -> (&'a [TapeEntry], &'a [u8]) {
        (self.entries, self.frame)
    }
}

/// The first attribute at the front of a tape, if there is one.
pub(crate) fn attributes_of<'a>(entries: &'a [TapeEntry], frame: &'a [u8]) -> Option<Pairs<'a>> {
    let (entry, rest) = entries.split_first()?;
    if entry.tag != Tag::Attribute {
        return None;
    }
    Some(Pairs(Items::new(
        entry.len,
        rest.get(..entry.span())?,
        frame,
    )))
}

impl<'a> Iterator for Items<'a> {
    type Item = Value<'a>;

    /// Returns the next value, and skips its attributes.
    #[inline(always)]
    #[expect(
        clippy::inline_always,
        reason = "if the caller matches on the value, inlining avoids building it"
    )]
    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        loop {
            let (entry, rest) = self.entries.split_first()?;
            if !entry.tag.is_aggregate() {
                self.entries = rest;
                return Some(Value::new(*entry, &[], self.frame));
            }
            let (children, rest) = rest.split_at_checked(entry.span())?;
            self.entries = rest;
            if entry.tag != Tag::Attribute {
                return Some(Value::new(*entry, children, self.frame));
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = usize::try_from(self.left).unwrap_or(usize::MAX);
        (left, Some(left))
    }
}

impl ExactSizeIterator for Items<'_> {}
impl FusedIterator for Items<'_> {}

/// The pairs of a map or an attribute, in the order sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Pairs<'a>(pub(crate) Items<'a>);

impl<'a> Pairs<'a> {
    /// The keys and values in turn, for callers who also need the attributes of values.
    #[must_use]
    pub fn items(self) -> Items<'a> {
        self.0
    }

    /// The value of the first pair with this key, which may be a string of any kind. This is a linear search.
    #[must_use]
    pub fn get(mut self, key: impl AsRef<[u8]>) -> Option<Value<'a>> {
        let key = key.as_ref();
        let entry = self.find(|(name, _)| name.as_bytes() == Some(key))?;
        Some(entry.1)
    }

    /// The attributes that the server has added to the next key. If there are several in a row, the first one.
    #[must_use]
    pub fn attributes(&self) -> Option<Self> {
        self.0.attributes()
    }
}

impl<'a> Iterator for Pairs<'a> {
    type Item = (Value<'a>, Value<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let key = self.0.next()?;
        Some((key, self.0.next()?))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let entries = self.0.len() / 2;
        (entries, Some(entries))
    }
}

impl ExactSizeIterator for Pairs<'_> {}
impl FusedIterator for Pairs<'_> {}

impl PartialEq for Items<'_> {
    /// Compares entry by entry, without recursion. Parents come first and contain the number of their children, so equal
    /// sequences mean equal trees.
    fn eq(&self, other: &Self) -> bool {
        self.left == other.left
            && self.entries.len() == other.entries.len()
            && self.entries.iter().zip(other.entries).all(|(a, b)| {
                a.tag == b.tag
                    && a.len == b.len
                    && match a.tag {
                        Tag::Integer | Tag::Boolean | Tag::Double => a.value == b.value,
                        Tag::Simple
                        | Tag::Error
                        | Tag::Bulk
                        | Tag::BulkError
                        | Tag::BigNumber
                        | Tag::Verbatim => a.text_in(self.frame) == b.text_in(other.frame),
                        // the value of a null only says in which form it was sent
                        Tag::Null
                        | Tag::Array
                        | Tag::Set
                        | Tag::Push
                        | Tag::Map
                        | Tag::Attribute => true,
                    }
            })
    }
}

impl Eq for Items<'_> {}
