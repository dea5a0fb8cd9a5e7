//! Reads short lines byte by byte: integers, lengths, booleans and nulls.
//!
//! The reader can stop at any byte and continue there. Only this module decides what is wrong with such a line, and where.

use super::Step;
use crate::error::DecodeErrorKind;
use crate::tape::Tag;

/// The type of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Boolean,
    /// The header of a string, an array or a map.
    Header(Tag),
    Integer,
    Null,
}

/// The value of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LineValue {
    Boolean(bool),
    /// A length or a number of children.
    Count(Tag, u64),
    Integer(i64),
    Null,
}

/// A short line that is being read.
#[derive(Clone, Copy, Debug)]
pub(super) struct ShortReader {
    kind: Kind,
    /// The position of the next byte.
    pub(super) next: usize,
    place: NextByte,
    negative: bool,
    /// The digits so far. For a boolean, 1 if it is true.
    value: u64,
}

/// Which byte may come next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextByte {
    /// The first byte after the type byte.
    First,
    /// A digit, after a sign.
    Signed,
    /// A digit, or the end of the line.
    Digits,
    /// Only CR: no digit may follow the number 0, or the length -1.
    NumberEnd,
    /// The `1` of `-1`.
    One,
    Cr,
    Lf,
}

impl ShortReader {
    /// A line whose type byte is just before `next`.
    pub(super) fn new(kind: Kind, next: usize) -> Self {
        let place = match kind {
            Kind::Null => NextByte::Cr,
            Kind::Boolean | Kind::Header(_) | Kind::Integer => NextByte::First,
        };
        Self {
            kind,
            next,
            place,
            negative: false,
            value: 0,
        }
    }

    /// Goes on reading. Returns the value if the line is complete; then `next` is the position after it.
    pub(super) fn advance(&mut self, input: &[u8]) -> Step<LineValue> {
        for &byte in input.get(self.next..).unwrap_or_default() {
            match self.take(byte) {
                Ok(None) => self.next += 1,
                Ok(Some(content)) => {
                    self.next += 1;
                    return Step::Whole(content);
                }
                Err(kind) => return Step::Fail(kind, self.next),
            }
        }
        Step::More
    }

    /// Reads one byte. Returns the value if it was the last one.
    fn take(&mut self, byte: u8) -> Result<Option<LineValue>, DecodeErrorKind> {
        self.place = match (self.place, byte) {
            (NextByte::Signed, b'0') if self.negative => return Err(self.malformed()),
            (NextByte::Digits | NextByte::Signed, b'0'..=b'9') => self.digit(byte)?,
            (NextByte::Cr | NextByte::Digits | NextByte::NumberEnd, b'\r') => NextByte::Lf,
            (NextByte::Lf, b'\n') => return Ok(Some(self.content())),
            (NextByte::First, _) => self.first(byte)?,
            (NextByte::One, b'1') => {
                self.negative = true;
                NextByte::NumberEnd
            }
            (NextByte::Cr | NextByte::Lf, _) => return Err(DecodeErrorKind::Terminator),
            (NextByte::Digits | NextByte::NumberEnd | NextByte::Signed | NextByte::One, _) => {
                return Err(self.malformed());
            }
        };
        Ok(None)
    }

    fn first(&mut self, byte: u8) -> Result<NextByte, DecodeErrorKind> {
        match (self.kind, byte) {
            (Kind::Boolean, b't' | b'f') => {
                self.value = u64::from(byte == b't');
                Ok(NextByte::Cr)
            }
            (Kind::Integer, b'+' | b'-') => {
                self.negative = byte == b'-';
                Ok(NextByte::Signed)
            }
            (Kind::Header(Tag::Bulk | Tag::Array), b'-') => Ok(NextByte::One),
            (Kind::Integer | Kind::Header(_), b'0'..=b'9') => self.digit(byte),
            _ => Err(self.malformed()),
        }
    }

    /// Adds a digit. Fails if the number no longer fits an `i64`.
    fn digit(&mut self, byte: u8) -> Result<NextByte, DecodeErrorKind> {
        let largest = i64::MAX.cast_unsigned() + u64::from(self.negative);
        self.value = self
            .value
            .checked_mul(10)
            .and_then(|value| value.checked_add(u64::from(byte - b'0')))
            .filter(|value| *value <= largest)
            .ok_or(self.malformed())?;
        Ok(if self.value == 0 {
            NextByte::NumberEnd
        } else {
            NextByte::Digits
        })
    }

    fn malformed(&self) -> DecodeErrorKind {
        match self.kind {
            Kind::Boolean => DecodeErrorKind::Boolean,
            Kind::Header(_) => DecodeErrorKind::Length,
            Kind::Integer => DecodeErrorKind::Integer,
            Kind::Null => DecodeErrorKind::Terminator,
        }
    }

    fn content(&self) -> LineValue {
        match self.kind {
            Kind::Boolean => LineValue::Boolean(self.value != 0),
            Kind::Header(_) if self.negative => LineValue::Null,
            Kind::Header(tag) => LineValue::Count(tag, self.value),
            Kind::Integer if self.negative => {
                LineValue::Integer(self.value.wrapping_neg().cast_signed())
            }
            Kind::Integer => LineValue::Integer(self.value.cast_signed()),
            Kind::Null => LineValue::Null,
        }
    }
}
