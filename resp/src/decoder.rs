//! The decoder for replies. It returns them borrowed or owned.

use bytes::BytesMut;

use crate::error::DecodeError;
use crate::frame::Frame;
use crate::limits::DecodeLimits;
use crate::reply::Reply;
use crate::scan::Scanner;
use crate::tape::TapeEntry;

/// Finds replies at the front of a buffer.
///
/// Until a call returns a reply or an error, the next call must pass the same bytes, with more after them. The decoder
/// remembers its position, so it does not examine the old bytes again. After a reply, the caller removes its bytes from the
/// front of the buffer. After an error, all calls return that error until [`reset`](Self::reset).
///
/// ```
/// use quorlock_resp::{Decoder, DecodeLimits, Value};
///
/// let mut decoder = Decoder::new(DecodeLimits::DEFAULT);
/// assert!(decoder.decode(b"$5\r\nhel").unwrap().is_none());
/// let reply = decoder.decode(b"$5\r\nhello\r\n+OK\r\n").unwrap().unwrap();
/// assert_eq!(reply.value(), Value::Bulk(b"hello"));
/// assert_eq!(reply.len(), 11);
/// ```
#[derive(Debug)]
pub struct Decoder {
    scanner: Scanner,
}

/// [`Decoder::needed`] may always ask for this many bytes, even if fewer have arrived.
const SMALL_RESERVE: usize = 16 << 10;

impl Decoder {
    /// A decoder at the start of a stream.
    #[must_use]
    pub fn new(limits: DecodeLimits) -> Self {
        Self {
            scanner: Scanner::new(limits),
        }
    }

    /// Looks for a complete reply at the front of `input`. `None` if more bytes are needed.
    ///
    /// The decoder reuses its memory, and allocates only if it has no room for the values of a reply. It keeps room for at most
    /// 131,072 values. It frees the rest in a later call, at the latest when it finds an incomplete reply or an empty `input`.
    ///
    /// # Errors
    /// The bytes are not RESP, or exceed a limit.
    #[inline(always)]
    #[expect(
        clippy::inline_always,
        reason = "a function call takes half as long as reading a short reply"
    )]
    pub fn decode<'a>(&'a mut self, input: &'a [u8]) -> Result<Option<Reply<'a>>, DecodeError> {
        let (len, entries, root) = match self.scanner.single(input) {
            Some(single) => (single.len, &[][..], single.entry),
            None => match self.scanner.advance(input) {
                Some(len) => (len, self.scanner.tape(), TapeEntry::NULL),
                None => return self.unfinished(),
            },
        };
        Ok(Some(Reply::new(input, len, entries, root)))
    }

    /// Splits the next complete reply off the front of `input`. `None` if more bytes are needed.
    ///
    /// # Errors
    /// The bytes are not RESP, or exceed a limit. `input` is unchanged.
    #[inline]
    pub fn decode_frame(&mut self, input: &mut BytesMut) -> Result<Option<Frame>, DecodeError> {
        if let Some(single) = self.scanner.single(input) {
            return Ok(Some(Frame::single(single.entry, input, single.len)));
        }
        match self.scanner.advance(input) {
            Some(len) => Ok(Some(Frame::new(&self.scanner, input, len))),
            None => self.unfinished(),
        }
    }

    /// The result if there is no complete reply: an error, or `None` if more bytes are needed.
    #[inline]
    fn unfinished<T>(&self) -> Result<Option<T>, DecodeError> {
        self.scanner.failure().map_or(Ok(None), Err)
    }

    /// How much room to make before the next read, if the last call returned `None`. This is what is missing of the current
    /// string, or 1 if that is unknown. It is at most 16 KiB or the length of the last input, whichever is larger.
    /// So a peer that announces a gigabyte and sends ten bytes does not get a gigabyte.
    #[must_use]
    pub fn needed(&self) -> usize {
        self.scanner
            .missing()
            .min(self.scanner.received().max(SMALL_RESERVE))
    }

    /// Forgets the current reply and any error. Call this for a new connection.
    pub fn reset(&mut self) {
        self.scanner.reset();
    }

    /// How many bytes the decoder has read, for tests of its running time. A byte that it reads again counts again. The count is
    /// at most twice the number of bytes received, however they were cut.
    #[must_use]
    pub fn examined(&self) -> u64 {
        self.scanner.examined()
    }
}

impl Default for Decoder {
    fn default() -> Self {
        Self::new(DecodeLimits::DEFAULT)
    }
}
