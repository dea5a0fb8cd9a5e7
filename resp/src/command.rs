//! Reads commands, for a server or a proxy.

use alloc::vec::Vec;

use bytes::{Buf, BytesMut};

use crate::encode;
use crate::error::{DecodeError, DecodeErrorKind};
use crate::frame::Frame;
use crate::iter::Items;
use crate::limits::DecodeLimits;
use crate::scan::Scanner;
use crate::tape::Tag;

/// Finds commands at the front of a buffer. A command is an array of bulk strings, which clients send, or a line of words, which
/// people type and health checks send (`PING\r\n`). The decoder splits a line into words as Redis does. So it refuses text right after
/// a closing quote, which Valkey 9 accepts. It accepts a line with a NUL byte, which servers do not answer. It refuses some
/// malformed arrays that servers ignore, such as one with a length below -1.
///
/// ```
/// use bytes::BytesMut;
/// use quorlock_resp::{CommandDecoder, DecodeLimits};
///
/// let mut decoder = CommandDecoder::new(DecodeLimits::DEFAULT);
/// let mut input = BytesMut::from("*2\r\n$3\r\nGET\r\n$1\r\na\r\nset b \"two words\"\r\npi");
/// let get = decoder.decode(&mut input)?.expect("a whole command");
/// assert!(get.arguments().eq([&b"GET"[..], b"a"]));
/// let set = decoder.decode(&mut input)?.expect("a whole command");
/// assert!(set.arguments().eq([&b"set"[..], b"b", b"two words"]));
/// assert_eq!(decoder.decode(&mut input)?, None);
/// # Ok::<_, quorlock_resp::DecodeError>(())
/// ```
#[derive(Debug)]
pub struct CommandDecoder {
    scanner: Scanner,
    limits: DecodeLimits,
    /// How many bytes of a line were searched for its end.
    searched: usize,
    /// How many arguments of an array are known to be bulk strings.
    checked: usize,
}

/// A command that owns its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandFrame {
    frame: Frame,
}

impl CommandDecoder {
    /// A decoder at the start of a stream.
    #[must_use]
    pub fn new(limits: DecodeLimits) -> Self {
        let depth = limits.depth.min(1);
        Self {
            scanner: Scanner::new(DecodeLimits { depth, ..limits }),
            limits,
            searched: 0,
            checked: 0,
        }
    }

    /// Splits the next complete command off the front of `input`. `None` if more bytes are needed; append them to `input`.
    ///
    /// # Errors
    /// The bytes are not a command, or exceed a limit. `input` is unchanged. Close the connection.
    pub fn decode(&mut self, input: &mut BytesMut) -> Result<Option<CommandFrame>, DecodeError> {
        match input.first() {
            None => Ok(None),
            Some(b'*') => self.decode_array(input),
            Some(_) => self.decode_line(input),
        }
    }

    fn decode_array(&mut self, input: &mut BytesMut) -> Result<Option<CommandFrame>, DecodeError> {
        let len = self.scanner.advance(input);
        let tape = self.scanner.tape();
        let new = tape.get(1 + self.checked..).unwrap_or_default();
        // Report a nested argument as `Argument`, not as `DepthLimit`: the depth limit of 1 is ours, not the caller's.
        let is_nested =
            |it: DecodeError| it.kind() == DecodeErrorKind::DepthLimit && !tape.is_empty();
        if self.scanner.failure().is_some_and(is_nested)
            || new.iter().any(|entry| entry.tag != Tag::Bulk)
        {
            return Err(DecodeError::new(DecodeErrorKind::Argument, 0));
        }
        self.checked += new.len();
        let Some(len) = len else {
            return self.scanner.failure().map_or(Ok(None), Err);
        };
        let frame = Frame::new(&self.scanner, input, len);
        self.scanner.reset();
        self.checked = 0;
        Ok(Some(CommandFrame { frame }))
    }

    fn decode_line(&mut self, input: &mut BytesMut) -> Result<Option<CommandFrame>, DecodeError> {
        let allowed = input.len().min(self.limits.frame);
        let rest = input.get(self.searched..allowed).unwrap_or_default();
        let end = rest.iter().position(|byte| *byte == b'\n');
        let len = self.searched + end.unwrap_or(rest.len());
        let line = input.get(..len).unwrap_or_default();
        if line.trim_suffix(b"\r").len() > self.limits.line {
            return Err(DecodeError::new(DecodeErrorKind::LineLimit, 0));
        }
        if end.is_none() && input.len() > allowed {
            return Err(DecodeError::new(DecodeErrorKind::FrameLimit, 0));
        }
        if end.is_none() {
            self.searched = len;
            return Ok(None);
        }
        let words = words(line).ok_or(DecodeError::new(DecodeErrorKind::Quotes, 0))?;
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let mut command = BytesMut::new();
        encode::command(&mut command, &words);
        let command = self.decode_array(&mut command)?;
        input.advance(len + 1);
        self.searched = 0;
        Ok(command)
    }
}

impl CommandFrame {
    /// The name of the command and its arguments. An empty line or array has none. Servers do not answer such a command.
    pub fn arguments(&self) -> impl ExactSizeIterator<Item = &[u8]> + Clone {
        let items = self.frame.value().as_items();
        let items = items.unwrap_or(Items::new(0, &[], &[]));
        items.map(|argument| argument.as_bytes().unwrap_or_default())
    }

    /// The command as an array of bulk strings, even if the client sent a line of words. A proxy can pass it on.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        self.frame.bytes()
    }
}

/// The words of a line, as the servers split them (`sdssplitargs`). `None` if a quote is not closed, or text follows a
/// closing quote.
fn words(mut rest: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    loop {
        while let [b' ' | b'\t'..=b'\r', after @ ..] = rest {
            rest = after;
        }
        if rest.is_empty() {
            return Some(words);
        }
        let mut word = Vec::new();
        rest = loop {
            rest = match rest {
                [] | [b' ' | b'\t' | b'\r', ..] => break rest,
                [b'"', quoted @ ..] => break double_quoted(quoted, &mut word)?,
                [b'\'', quoted @ ..] => break single_quoted(quoted, &mut word)?,
                [byte, after @ ..] => {
                    word.push(*byte);
                    after
                }
            };
        };
        words.push(word);
    }
}

/// Adds the text before the closing quote to the word, and returns the rest of the line.
fn double_quoted<'a>(mut rest: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (byte, after) = match rest {
            [b'"', after @ ..] => return closed(after),
            [b'\\', escape @ ..] => unescaped(escape)?,
            [byte, after @ ..] => (*byte, after),
            [] => return None,
        };
        word.push(byte);
        rest = after;
    }
}

/// Like [`double_quoted`], for single quotes. Only `\'` is an escape there.
fn single_quoted<'a>(mut rest: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (byte, after) = match rest {
            [b'\'', after @ ..] => return closed(after),
            [b'\\', b'\'', after @ ..] => (b'\'', after),
            [byte, after @ ..] => (*byte, after),
            [] => return None,
        };
        word.push(byte);
        rest = after;
    }
}

/// The rest of the line after a closing quote, which must end the word.
fn closed(after: &[u8]) -> Option<&[u8]> {
    matches!(after, [] | [b' ' | b'\t'..=b'\r', ..]).then_some(after)
}

fn hex(high: u8, low: u8) -> Option<u8> {
    let digit = |byte| char::from(byte).to_digit(16);
    u8::try_from(digit(high)? * 16 + digit(low)?).ok()
}

/// The byte that follows a backslash, after decoding, and the rest of the line.
fn unescaped(escape: &[u8]) -> Option<(u8, &[u8])> {
    if let [b'x', high, low, after @ ..] = escape
        && let Some(byte) = hex(*high, *low)
    {
        return Some((byte, after));
    }
    let (byte, after) = escape.split_first()?;
    let byte = match byte {
        b'a' => 0x07,
        b'b' => 0x08,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        other => *other,
    };
    Some((byte, after))
}
