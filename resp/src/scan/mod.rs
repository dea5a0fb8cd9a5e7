//! The scanner: reads the bytes from left to right, and writes the tape.
//!
//! It remembers its position between calls. The fast path reads short, complete values. If it refuses a value, a slower
//! reader starts that value again, and can stop at any byte. Neither examines the text of bulk strings.

mod line;
mod nest;
mod short;
mod token;
mod usual;
pub(crate) mod word;

use self::nest::Nest;
use self::short::ShortReader;
use crate::error::{DecodeError, DecodeErrorKind};
use crate::limits::DecodeLimits;
use crate::tape::{Tag, TapeEntry};

pub(crate) use self::usual::Usual;

/// Reads one frame after another. [`Decoder`](crate::Decoder) describes how to call it.
#[derive(Debug)]
pub(crate) struct Scanner {
    limits: DecodeLimits,
    /// Whether the limits are so high that no text of a [usual] form can exceed them.
    roomy: bool,
    /// Whether `single` may read the next frame: no frame is half read, there is no error, and `roomy` is true.
    fresh: bool,
    nest: Nest,
    /// The position of the next value.
    at: usize,
    pending: Pending,
    /// How many bytes are missing at least; see [`Scanner::missing`].
    missing: usize,
    /// The length of the last input.
    received: usize,
    examined: u64,
}

/// What the last call could not finish.
#[derive(Clone, Copy, Debug)]
enum Pending {
    /// A text whose length is known, but which is not complete.
    Body(Body),
    Failed(DecodeError),
    /// Nothing: the next frame has not begun.
    Fresh,
    /// A line of text that was searched for its end up to this position.
    Line(Tag, usize),
    ShortReader(ShortReader),
    /// The next value of a frame.
    Value,
}

/// A text with a known length. Its header was read, but not its CR LF.
#[derive(Clone, Copy, Debug)]
struct Body {
    tag: Tag,
    start: usize,
    len: u32,
}

impl Body {
    /// The position of the CR LF.
    fn end(self) -> usize {
        let len = usize::try_from(self.len).unwrap_or(usize::MAX);
        self.start.saturating_add(len)
    }

    /// How many bytes are missing, including the CR LF.
    fn missing_in(self, input: &[u8]) -> usize {
        self.end().saturating_add(2).saturating_sub(input.len())
    }
}

/// The result of reading input that may be incomplete.
///
/// A reader decides from left to right, and `Fail` names the first wrong byte. So the result does not depend on how much has
/// arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step<T> {
    Whole(T),
    /// All bytes are valid so far, but more are needed.
    More,
    /// The error, and its position in the input.
    Fail(DecodeErrorKind, usize),
}

impl Scanner {
    pub(crate) fn new(limits: DecodeLimits) -> Self {
        // whether the limits for texts, lines and frames allow all values of usual forms
        let roomy = limits.bulk.min(limits.line).min(limits.frame) > usual::LONGEST as usize;
        Self {
            limits: limits.clamped(),
            roomy,
            fresh: roomy,
            nest: Nest::new(),
            at: 0,
            pending: Pending::Fresh,
            missing: 1,
            received: 0,
            examined: 0,
        }
    }

    /// Reads a frame that is an integer, a null, a line of text, or a bulk string of up to 999 bytes. It does not write to the
    /// tape.
    #[inline(always)]
    #[expect(
        clippy::inline_always,
        reason = "a function call takes a third as long as the whole function"
    )]
    pub(crate) fn single(&mut self, input: &[u8]) -> Option<Usual> {
        if !self.fresh {
            return None;
        }
        let head = word::load_at(input, 0);
        let single = match word::first(head) {
            b'$' => usual::bulk(head, input, 0),
            b':' => usual::integer(head, input, 0),
            b'+' => usual::line(Tag::Simple, head, input, 0),
            b'_' => usual::null(head),
            b'-' => usual::line(Tag::Error, head, input, 0),
            _ => None,
        }?;
        self.examine(single.len - single.unseen());
        Some(single)
    }

    /// Goes on reading `input`, which must begin with the current frame. Returns the length of the frame if it is complete;
    /// then the tape describes it until the next call. `None` means that more bytes are needed, or that there is an error,
    /// see [`failure`](Self::failure).
    pub(crate) fn advance(&mut self, input: &[u8]) -> Option<usize> {
        let mut whole = if self.fresh {
            self.begin();
            if input.is_empty() {
                // most read loops end with such a call, and the next frame should still take the fast path
                (self.missing, self.received) = (1, 0);
                return None;
            }
            false
        } else {
            self.resume(input)?
        };
        while !whole {
            whole = self.run(input) || self.value(input)?;
        }
        self.pending = Pending::Fresh;
        self.fresh = self.roomy;
        Some(self.at)
    }

    /// Goes on where the last call has stopped, and reads at most one value. Returns true if the frame is complete. `None`
    /// means that the value is incomplete or invalid.
    #[inline(never)]
    fn resume(&mut self, input: &[u8]) -> Option<bool> {
        let pending = self.pending;
        if let Pending::Body(body) = pending
            && input.len() <= body.end()
        {
            // while a long text arrives, most calls end here
            self.received = input.len();
            self.missing = body.missing_in(input);
            return None;
        }
        self.expect_more(input);
        let step = match pending {
            Pending::Failed(error) => Step::Fail(error.kind(), error.offset()),
            Pending::Fresh => {
                self.begin();
                self.token(input)
            }
            Pending::Body(body) => self.body(input, body),
            Pending::Line(tag, searched) => self.line(input, tag, searched),
            Pending::ShortReader(short) => self.short(input, short),
            Pending::Value => Step::Whole(false),
        };
        self.settle(step)
    }

    /// Reads a value of any type at the current position. The result is that of [`resume`](Self::resume).
    #[inline(never)]
    fn value(&mut self, input: &[u8]) -> Option<bool> {
        self.expect_more(input);
        let step = self.token(input);
        self.settle(step)
    }

    /// Assumes that the input ends between two values. A reader that stops inside a value overwrites this state.
    fn expect_more(&mut self, input: &[u8]) {
        self.pending = Pending::Value;
        self.fresh = false;
        self.missing = 1;
        self.received = input.len();
    }

    fn settle(&mut self, step: Step<bool>) -> Option<bool> {
        match step {
            Step::Whole(whole) => Some(whole),
            Step::More => None,
            Step::Fail(kind, offset) => {
                self.pending = Pending::Failed(DecodeError::new(kind, offset));
                None
            }
        }
    }

    /// The error, if there was one.
    pub(crate) fn failure(&self) -> Option<DecodeError> {
        match self.pending {
            Pending::Failed(error) => Some(error),
            Pending::Body(_)
            | Pending::Fresh
            | Pending::Line(..)
            | Pending::ShortReader(_)
            | Pending::Value => None,
        }
    }

    /// Forgets the current frame and any error, and frees the tape of a huge frame.
    pub(crate) fn reset(&mut self) {
        self.begin();
        self.pending = Pending::Fresh;
        self.fresh = self.roomy;
        self.missing = 1;
    }

    fn begin(&mut self) {
        self.nest.clear();
        self.at = 0;
    }

    /// The entries of the last frame, as far as it was read.
    pub(crate) fn tape(&self) -> &[TapeEntry] {
        self.nest.room.get(..self.nest.len).unwrap_or_default()
    }

    /// Like [`tape`](Self::tape), with unused entries after it.
    pub(crate) fn padded_tape(&self) -> &[TapeEntry] {
        &self.nest.room
    }

    /// How many bytes are needed at least, besides the last input.
    pub(crate) fn missing(&self) -> usize {
        self.missing
    }

    /// The length of the last input.
    pub(crate) fn received(&self) -> usize {
        self.received
    }

    pub(crate) fn examined(&self) -> u64 {
        self.examined
    }

    #[inline]
    fn examine(&mut self, bytes: usize) {
        self.examined += bytes as u64;
    }
}
