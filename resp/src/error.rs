//! The errors of the decoders, with their positions.

use core::fmt;

/// An invalid or oversized stream of bytes: what is wrong, and where.
///
/// After an error, the decoder can't know where the next reply begins. So the error stays until
/// [`Decoder::reset`](crate::Decoder::reset), and a client must close the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub struct DecodeError {
    kind: DecodeErrorKind,
    offset: u32,
}

impl DecodeError {
    pub(crate) fn new(kind: DecodeErrorKind, offset: usize) -> Self {
        let offset = u32::try_from(offset).unwrap_or(u32::MAX);
        Self { kind, offset }
    }

    /// What is wrong.
    #[must_use]
    pub const fn kind(&self) -> DecodeErrorKind {
        self.kind
    }

    /// The position, in bytes from the start of the frame. It is the first wrong byte, or the type byte if the value as a
    /// whole is wrong: for example, it exceeds a limit, or it is a malformed double or big number. It does
    /// not depend on how the bytes were cut. A position above `u32::MAX` is reported as `u32::MAX`. In a verbatim string, a
    /// wrong ending is reported before a missing colon.
    ///
    /// The position is 0 for the kinds `Argument` and `Quotes`. If a client sends a command as a line of words, the position
    /// refers to the array that the decoder builds from that line.
    #[must_use]
    pub fn offset(&self) -> usize {
        usize::try_from(self.offset).unwrap_or(usize::MAX)
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at byte {} of the frame", self.kind, self.offset)
    }
}

/// What is wrong with a stream of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeErrorKind {
    /// A command has an argument that is not a bulk string.
    #[error("command with an argument that is not a bulk string")]
    Argument,
    /// A big number has something other than an optional sign and digits.
    #[error("malformed big number")]
    BigNumber,
    /// A boolean is neither `#t` nor `#f`.
    #[error("malformed boolean")]
    Boolean,
    /// A string is longer than [`DecodeLimits::bulk`](crate::DecodeLimits::bulk).
    #[error("string longer than the limit `bulk`")]
    BulkLimit,
    /// The nesting is deeper than [`DecodeLimits::depth`](crate::DecodeLimits::depth).
    #[error("nesting deeper than the limit `depth`")]
    DepthLimit,
    /// A double is not a decimal number, `inf`, `-inf` or `nan`. Or it has a form that no server sends, such as `01.5` or `.5`,
    /// or is too large for an `f64`.
    #[error("malformed double")]
    Double,
    /// There are more elements than [`DecodeLimits::elements`](crate::DecodeLimits::elements).
    #[error("more elements than the limit `elements`")]
    ElementLimit,
    /// A frame is longer than [`DecodeLimits::frame`](crate::DecodeLimits::frame).
    #[error("frame longer than the limit `frame`")]
    FrameLimit,
    /// An integer has a wrong character or a leading zero, is `-0`, or does not fit an `i64`.
    #[error("malformed integer")]
    Integer,
    /// A length has a sign (except in `$-1` and `*-1`), a wrong character or a leading zero, or does not fit an `i64`.
    #[error("malformed length")]
    Length,
    /// A line is longer than [`DecodeLimits::line`](crate::DecodeLimits::line).
    #[error("line longer than the limit `line`")]
    LineLimit,
    /// A line of words has a quote that is not closed, or text right after a closing quote.
    #[error("unbalanced quotes")]
    Quotes,
    /// CR LF is missing, or a line that is not an error contains a CR without LF.
    #[error("CR LF expected")]
    Terminator,
    /// No RESP type begins with this byte.
    #[error("unknown type byte")]
    Type,
    /// A verbatim string does not begin with three bytes and a colon.
    #[error("malformed verbatim string")]
    Verbatim,
}
