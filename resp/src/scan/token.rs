//! Reads one value or header, depending on its type byte.

use super::short::{Kind, LineValue, ShortReader};
use super::{Body, Pending, Scanner, Step, line, usual, word};
use crate::error::DecodeErrorKind;
use crate::tape::{Tag, TapeEntry};

impl Scanner {
    /// Reads the value or header at the current position. Returns true if it completes the frame.
    pub(super) fn token(&mut self, input: &[u8]) -> Step<bool> {
        let before = self.examined;
        // the text of a double is examined a second time to compute its value
        let is_double = input.get(self.at) == Some(&b',');
        let step = self.begin_token(input);
        if !is_double {
            // count these bytes twice, because the fast path has examined them too
            self.examined += self.examined - before;
        }
        step
    }

    fn begin_token(&mut self, input: &[u8]) -> Step<bool> {
        let Some(&kind) = input.get(self.at) else {
            self.pending = Pending::Value;
            return Step::More;
        };
        let next = self.at + 1;
        match kind {
            b'+' => self.line(input, Tag::Simple, next),
            b'-' => self.line(input, Tag::Error, next),
            b':' => self.short(input, ShortReader::new(Kind::Integer, next)),
            b'$' => self.header(input, Tag::Bulk),
            b'*' => self.header(input, Tag::Array),
            b'_' => self.short(input, ShortReader::new(Kind::Null, next)),
            b'#' => self.short(input, ShortReader::new(Kind::Boolean, next)),
            b',' => self.line(input, Tag::Double, next),
            b'(' => self.line(input, Tag::BigNumber, next),
            b'!' => self.header(input, Tag::BulkError),
            b'=' => self.header(input, Tag::Verbatim),
            b'~' => self.header(input, Tag::Set),
            b'%' => self.header(input, Tag::Map),
            b'>' => self.header(input, Tag::Push),
            b'|' => self.header(input, Tag::Attribute),
            _ => Step::Fail(DecodeErrorKind::Type, self.at),
        }
    }

    /// Reads a header with a length or a count. Tries the fast reader first: often the header is complete, and only its text is not.
    fn header(&mut self, input: &[u8], tag: Tag) -> Step<bool> {
        if let Some((count, len)) = usual::header(word::load_at(input, self.at)) {
            self.examine(len - 1);
            return self.counted(input, tag, u64::from(count), self.at + len);
        }
        self.short(input, ShortReader::new(Kind::Header(tag), self.at + 1))
    }

    /// Goes on reading a short line.
    pub(super) fn short(&mut self, input: &[u8], mut short: ShortReader) -> Step<bool> {
        let from = short.next;
        let step = short.advance(input);
        self.examine(short.next - from);
        let content = match step {
            Step::Whole(content) => content,
            Step::More => {
                self.pending = Pending::ShortReader(short);
                return Step::More;
            }
            Step::Fail(kind, offset) => return Step::Fail(kind, offset),
        };
        let after = short.next;
        match content {
            LineValue::Boolean(truth) => {
                self.add(TapeEntry::scalar(Tag::Boolean, u64::from(truth)), after)
            }
            LineValue::Count(tag, count) => self.counted(input, tag, count, after),
            LineValue::Integer(value) => self.add(
                TapeEntry::scalar(Tag::Integer, value.cast_unsigned()),
                after,
            ),
            LineValue::Null if input.get(self.at) == Some(&b'*') => {
                self.add(TapeEntry::NULL_ARRAY, after)
            }
            LineValue::Null => self.add(TapeEntry::NULL, after),
        }
    }

    /// Handles a header with this count. `after` is the position after the header.
    #[inline]
    fn counted(&mut self, input: &[u8], tag: Tag, count: u64, after: usize) -> Step<bool> {
        if tag.is_aggregate() {
            let slots = if tag.is_paired() { 2 } else { 1 };
            let opened = self
                .nest
                .open(tag, count.saturating_mul(slots), &self.limits);
            self.step_over(opened, after)
        } else {
            self.text(input, tag, count, after)
        }
    }

    /// Reads a text of `len` bytes that begins at `start`.
    fn text(&mut self, input: &[u8], tag: Tag, len: u64, start: usize) -> Step<bool> {
        let bytes = usize::try_from(len).unwrap_or(usize::MAX);
        if bytes > self.limits.bulk {
            return Step::Fail(DecodeErrorKind::BulkLimit, self.at);
        }
        if start.saturating_add(bytes).saturating_add(2) > self.limits.frame {
            return Step::Fail(DecodeErrorKind::FrameLimit, self.at);
        }
        if tag == Tag::Verbatim && bytes < 4 {
            return Step::Fail(DecodeErrorKind::Verbatim, self.at);
        }
        let Ok(len) = u32::try_from(len) else {
            return Step::Fail(DecodeErrorKind::BulkLimit, self.at);
        };
        self.body(input, Body { tag, start, len })
    }

    /// Adds a text with a known length, if it is complete.
    pub(super) fn body(&mut self, input: &[u8], body: Body) -> Step<bool> {
        match line::ending(input, body.end()) {
            Step::Whole(after) => {
                let separator = body.start.saturating_add(3);
                if body.tag == Tag::Verbatim && input.get(separator) != Some(&b':') {
                    return Step::Fail(DecodeErrorKind::Verbatim, separator);
                }
                self.examine(2);
                self.add(TapeEntry::text(body.tag, body.start, body.len), after)
            }
            Step::More => {
                self.missing = body.missing_in(input);
                self.pending = Pending::Body(body);
                Step::More
            }
            Step::Fail(kind, offset) => Step::Fail(kind, offset),
        }
    }

    /// Reads a line of text. It was searched for its end up to `from`.
    pub(super) fn line(&mut self, input: &[u8], tag: Tag, from: usize) -> Step<bool> {
        let start = self.at + 1;
        let cr = match line::text(input, tag, (start, from), &self.limits) {
            Step::Whole(cr) => cr,
            Step::More => {
                // a CR at the end must be examined again with the next byte
                let half_ending = usize::from(input.last() == Some(&b'\r'));
                let searched = input.len() - half_ending;
                self.examine(input.len().saturating_sub(from));
                self.pending = Pending::Line(tag, searched);
                return Step::More;
            }
            Step::Fail(kind, offset) => return Step::Fail(kind, offset),
        };
        self.examine(cr + 2 - from);
        let content = input.get(start..cr).unwrap_or_default();
        let Ok(len) = u32::try_from(content.len()) else {
            return Step::Fail(DecodeErrorKind::LineLimit, self.at);
        };
        let entry = if tag == Tag::Double {
            self.examine(content.len());
            match line::double(content) {
                Some(value) => TapeEntry::scalar(tag, value.to_bits()),
                None => return Step::Fail(DecodeErrorKind::Double, self.at),
            }
        } else if tag == Tag::BigNumber && !line::is_big_number(content) {
            return Step::Fail(DecodeErrorKind::BigNumber, self.at);
        } else {
            TapeEntry::text(tag, start, len)
        };
        self.add(entry, cr + 2)
    }

    /// Adds a complete value. `after` is the position after it.
    fn add(&mut self, entry: TapeEntry, after: usize) -> Step<bool> {
        let whole = self.nest.add(entry);
        self.step_over(Ok(whole), after)
    }

    /// Moves on to `after`, if the value was valid.
    #[inline]
    fn step_over(&mut self, whole: Result<bool, DecodeErrorKind>, after: usize) -> Step<bool> {
        match whole {
            Err(kind) => Step::Fail(kind, self.at),
            Ok(_) if after > self.limits.frame => Step::Fail(DecodeErrorKind::FrameLimit, self.at),
            Ok(whole) => {
                self.at = after;
                Step::Whole(whole)
            }
        }
    }
}
