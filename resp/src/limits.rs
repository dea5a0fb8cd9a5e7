//! The limits of the decoders.

use crate::error::DecodeErrorKind;
use crate::tape::TapeEntry;

/// The limits of a [`Decoder`](crate::Decoder). If a frame exceeds one, the [`DecodeError`](crate::DecodeError) names the
/// limit and the position. The decoder allocates nothing for elements that are only announced.
///
/// All limits are inclusive.
///
/// ```
/// use quorlock_resp::{Decoder, DecodeErrorKind, DecodeLimits};
///
/// let mut decoder = Decoder::new(DecodeLimits { bulk: 3, ..DecodeLimits::DEFAULT });
/// let error = decoder.decode(b"$4\r\nabcd\r\n").unwrap_err();
/// assert_eq!(error.kind(), DecodeErrorKind::BulkLimit);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct DecodeLimits {
    /// How deep arrays and maps may be nested. A plain string has depth 0, and an array of strings has depth 1.
    pub depth: usize,
    /// The number of elements in one frame, over all its arrays and maps. Each pair of a map or an attribute counts as two, and the
    /// attribute itself as one. The decoder lowers this limit to 2^31 - 1 if it is higher, or to 2^26 - 1 on a 32-bit system.
    pub elements: usize,
    /// The length of a bulk string, bulk error or verbatim string. At most `u32::MAX`.
    pub bulk: usize,
    /// The length of a line, without its type byte and CR LF. This does not limit integers, lengths or booleans.
    pub line: usize,
    /// The length of a frame, including its attributes.
    pub frame: usize,
}

impl DecodeLimits {
    /// 128 levels, 2^26 elements, strings of 512 MiB (`proto-max-bulk-len` of the servers), lines of 64 KiB and frames of 1
    /// GiB. That is enough for an `LRANGE` with millions of elements. The decoder needs 16 to 32 bytes of memory for each
    /// element that it has received, and a [`Frame`](crate::Frame) needs 16.
    ///
    /// For `MONITOR`, raise `line`: it sends each command as one line, with up to four bytes for each byte of the command.
    /// Also raise it if keys or other names may have over 64 KiB: some errors repeat them, such as `NOGROUP`.
    pub const DEFAULT: Self = Self {
        depth: 128,
        elements: 1 << 26,
        bulk: 512 << 20,
        line: 64 << 10,
        frame: 1 << 30,
    };

    /// The most bytes that a decoder searches for the end of a line, and the error if it finds none.
    pub(crate) const fn longest_line(&self) -> (usize, DecodeErrorKind) {
        if self.line <= self.frame {
            (self.line, DecodeErrorKind::LineLimit)
        } else {
            (self.frame, DecodeErrorKind::FrameLimit)
        }
    }

    /// The limits, reduced to what a tape can hold. A tape doubles when it is full. It must then still have 32-bit indices, and fit
    /// into one allocation.
    pub(crate) fn clamped(self) -> Self {
        let in_allocation = isize::MAX.unsigned_abs() / size_of::<TapeEntry>() / 2;
        Self {
            elements: self.elements.min(in_allocation).min((1 << 31) - 1),
            ..self
        }
    }
}

impl Default for DecodeLimits {
    fn default() -> Self {
        Self::DEFAULT
    }
}
