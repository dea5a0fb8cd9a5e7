//! Writes a command of a few arguments to a buffer with enough room.
//!
//! The parts of a command are a few bytes long. Checking the room for each part, or computing the total length before, would
//! cost more than writing them. So this appends a fixed amount of room, and then cuts off the unused part.

use bytes::BytesMut;

use super::digits::{self, Digits, EIGHT_DIGITS};

/// The longest command that this module writes. Commands for locks have 100 to 200 bytes.
pub(super) const ROOM: usize = 256;

const SIXTEEN_DIGITS: u64 = EIGHT_DIGITS * EIGHT_DIGITS;

/// The text before an argument with this length: the end of the previous line, and its header (`\r\n$7\r\n`).
#[expect(
    clippy::indexing_slicing,
    reason = "this runs in the compiler, which reports a wrong index"
)]
const SEPARATORS: [u64; 100] = {
    let mut words = [0; 100];
    let (mut tens, mut ones, mut len) = (b'0', b'0', 0);
    while len < words.len() {
        words[len] = u64::from_le_bytes(if len < 10 {
            [b'\r', b'\n', b'$', ones, b'\r', b'\n', 0, 0]
        } else {
            [b'\r', b'\n', b'$', tens, ones, b'\r', b'\n', 0]
        });
        (tens, ones) = if ones == b'9' {
            (tens + 1, b'0')
        } else {
            (tens, ones + 1)
        };
        len += 1;
    }
    words
};

/// A command without its last CR LF. A method returns `None` if there is no room, or if a count or an argument's length exceeds 99.
pub(super) struct ShortWriter<'a> {
    room: &'a mut [u8; ROOM],
    len: usize,
}

/// Appends the command that `write` writes. Returns `None` and appends nothing if it does not fit [`ROOM`], if the
/// buffer has less room than that, or if a method of [`ShortWriter`] fails.
#[inline]
pub(super) fn append(
    out: &mut BytesMut,
    write: impl FnOnce(&mut ShortWriter<'_>) -> Option<()>,
) -> Option<()> {
    let start = out.len();
    if out.capacity() - start < ROOM {
        return None;
    }
    out.resize(start + ROOM, 0);
    let mut short = ShortWriter {
        room: out.get_mut(start..)?.first_chunk_mut()?,
        len: 0,
    };
    let written = write(&mut short).and_then(|()| short.put(b"\r\n"));
    let len = written.map_or(0, |()| short.len);
    out.truncate(start + len);
    written
}

impl ShortWriter<'_> {
    /// Starts with the number of arguments.
    #[inline]
    pub(super) fn count(&mut self, arguments: usize) -> Option<()> {
        let header = *SEPARATORS.get(arguments)? >> 16;
        self.word(
            header & !0xff | u64::from(b'*'),
            2 + usize::from(arguments >= 10),
        )
    }

    /// Starts with encoded arguments, which end with CR LF.
    #[inline]
    pub(super) fn head(&mut self, head: &[u8]) -> Option<()> {
        self.put(head)?;
        // the next argument writes the CR LF again
        self.len -= 2;
        Some(())
    }

    #[inline]
    pub(super) fn text(&mut self, text: &[u8]) -> Option<()> {
        self.separator(text.len())?;
        self.put(text)
    }

    /// Adds a number as an argument.
    #[inline]
    pub(super) fn integer(&mut self, number: i64) -> Option<()> {
        match number.cast_unsigned() {
            small @ 0..100 => {
                let digits = *SEPARATORS.get(usize::try_from(small).ok()?)? >> 24;
                let len = 1 + usize::from(small >= 10);
                self.separator(len)?;
                self.word(digits, len)
            }
            number @ 0..EIGHT_DIGITS => {
                let (digits, len) = digits::word(number);
                self.separator(len)?;
                self.word(digits, len)
            }
            number @ 0..SIXTEEN_DIGITS => {
                let (digits, len) = digits::word(number / EIGHT_DIGITS);
                self.separator(len + 8)?;
                self.word(digits, len)?;
                self.word(digits::eight(number % EIGHT_DIGITS), 8)
            }
            _ => self.text(Digits::signed(number).as_bytes()),
        }
    }

    #[inline]
    fn separator(&mut self, len: usize) -> Option<()> {
        let word = *SEPARATORS.get(len)?;
        self.word(word, 6 + usize::from(len >= 10))
    }

    /// Adds the lowest `len` bytes of a word.
    #[inline]
    fn word(&mut self, word: u64, len: usize) -> Option<()> {
        // writes the whole word; the next part overwrites the rest
        *self.room.get_mut(self.len..)?.first_chunk_mut()? = word.to_le_bytes();
        self.len += len;
        Some(())
    }

    #[inline]
    fn put(&mut self, text: &[u8]) -> Option<()> {
        let place = self.room.get_mut(self.len..)?.get_mut(..text.len())?;
        copy(place, text);
        self.len += text.len();
        Some(())
    }
}

/// Copies a text. For 2, 3 and 8 to 32 bytes, it copies two halves of fixed length, which may overlap. A call would cost more.
#[inline]
fn copy(place: &mut [u8], text: &[u8]) {
    match text.len() {
        16..=32 => halves::<16>(place, text),
        8..16 => halves::<8>(place, text),
        2..4 => halves::<2>(place, text),
        _ => place.copy_from_slice(text),
    }
}

#[inline]
fn halves<const N: usize>(place: &mut [u8], text: &[u8]) {
    if let (Some(first), Some(last)) = (text.first_chunk::<N>(), text.last_chunk::<N>()) {
        if let Some(place) = place.first_chunk_mut() {
            *place = *first;
        }
        if let Some(place) = place.last_chunk_mut() {
            *place = *last;
        }
    }
}
