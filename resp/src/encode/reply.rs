//! One function for each type of reply. If RESP2 does not have a type, the function needs the [`Protocol`], and writes what
//! servers send in RESP2.

use core::fmt::Write as _;

use bytes::{BufMut, BytesMut};

use super::digits::Digits;
use super::{Protocol, array, bulk, header, text_with_length, write};

/// Appends a string on one line. CR and LF become spaces, as on servers, because they would end the line.
pub fn simple(out: &mut BytesMut, text: &[u8]) {
    line(out, b'+', text, b"\r\n");
}

/// Appends an error on one line: a code in capitals, a space, and words. CR and LF become spaces.
pub fn error(out: &mut BytesMut, text: &[u8]) {
    line(out, b'-', text, b"\r\n");
}

/// Appends an error that may contain line ends. In RESP2, they become spaces.
pub fn bulk_error(out: &mut BytesMut, text: &[u8], protocol: Protocol) {
    match protocol {
        Protocol::Resp2 => error(out, text),
        Protocol::Resp3 => text_with_length(out, b'!', text),
    }
}

/// Appends an integer.
pub fn integer(out: &mut BytesMut, number: i64) {
    super::number(out, b':', &Digits::signed(number));
}

/// Appends a null in place of a string.
pub fn null(out: &mut BytesMut, protocol: Protocol) {
    match protocol {
        Protocol::Resp2 => out.extend_from_slice(b"$-1\r\n"),
        Protocol::Resp3 => out.extend_from_slice(b"_\r\n"),
    }
}

/// Appends a null in place of an array. In RESP2, it differs from that for a string.
pub fn null_array(out: &mut BytesMut, protocol: Protocol) {
    match protocol {
        Protocol::Resp2 => out.extend_from_slice(b"*-1\r\n"),
        Protocol::Resp3 => out.extend_from_slice(b"_\r\n"),
    }
}

/// Appends true or false; in RESP2, 1 or 0.
pub fn boolean(out: &mut BytesMut, truth: bool, protocol: Protocol) {
    match (protocol, truth) {
        (Protocol::Resp2, _) => integer(out, i64::from(truth)),
        (Protocol::Resp3, true) => out.extend_from_slice(b"#t\r\n"),
        (Protocol::Resp3, false) => out.extend_from_slice(b"#f\r\n"),
    }
}

/// Appends a double with the fewest significant digits that give the same number again. In RESP2, it is a bulk string.
pub fn double(out: &mut BytesMut, number: f64, protocol: Protocol) {
    let mut text = DoubleText::default();
    // this always fits: the longest form has 17 digits, a sign, a point and an exponent
    let _fits = text.write(number);
    match protocol {
        Protocol::Resp2 => bulk(out, text.as_bytes()),
        Protocol::Resp3 => line(out, b',', text.as_bytes(), b""),
    }
}

/// Appends an integer of any size, which is given as digits. In RESP2, it is a bulk string.
pub fn big_number(out: &mut BytesMut, digits: &[u8], protocol: Protocol) {
    match protocol {
        Protocol::Resp2 => bulk(out, digits),
        Protocol::Resp3 => line(out, b'(', digits, b"\r\n"),
    }
}

/// Appends a string with a three-letter format such as `txt`. In RESP2, the format is left out.
pub fn verbatim(out: &mut BytesMut, format: [u8; 3], text: &[u8], protocol: Protocol) {
    match protocol {
        Protocol::Resp2 => bulk(out, text),
        Protocol::Resp3 => {
            out.reserve(super::bulk_size(text.len() + 4));
            header(out, b'=', text.len() + 4);
            out.put_slice(&format);
            out.put_u8(b':');
            out.put_slice(text);
            out.put_slice(b"\r\n");
        }
    }
}

/// Appends the header of a map. The caller then appends `len` pairs, each a key and then its value. In RESP2, the map is an array.
pub fn map(out: &mut BytesMut, len: usize, protocol: Protocol) {
    match protocol {
        Protocol::Resp2 => array(out, len * 2),
        Protocol::Resp3 => header(out, b'%', len),
    }
}

/// Appends the header of a set. The caller then appends `len` values. In RESP2, it is an array.
pub fn set(out: &mut BytesMut, len: usize, protocol: Protocol) {
    match protocol {
        Protocol::Resp2 => array(out, len),
        Protocol::Resp3 => header(out, b'~', len),
    }
}

/// Appends the header of a push. The caller then appends `len` values. In RESP2, it is an array.
pub fn push(out: &mut BytesMut, len: usize, protocol: Protocol) {
    match protocol {
        Protocol::Resp2 => array(out, len),
        Protocol::Resp3 => header(out, b'>', len),
    }
}

/// Appends the header of an attribute. The caller then appends `len` pairs, each a key and then its value. After them comes the
/// reply or element that they annotate. Do not call this in RESP2, which has no attributes.
pub fn attribute(out: &mut BytesMut, len: usize) {
    header(out, b'|', len);
}

/// Appends a line. Bytes that are not allowed become spaces.
pub(super) fn line(out: &mut BytesMut, kind: u8, text: &[u8], not_allowed: &[u8]) {
    let room = write::room(out, 1 + text.len() + 2);
    let room = room.and_then(|room| write::put(room, &[kind]));
    let room = room.and_then(|room| {
        let (place, room) = room.split_at_mut_checked(text.len())?;
        for (place, byte) in place.iter_mut().zip(text) {
            *place = if not_allowed.contains(byte) {
                b' '
            } else {
                *byte
            };
        }
        Some(room)
    });
    let room = room.and_then(|room| write::put(room, b"\r\n"));
    debug_assert!(room.is_some_and(|room| room.is_empty()));
}

/// The text of a double. It is on the stack, because its length must be known before it is written.
#[derive(Default)]
struct DoubleText {
    buffer: [u8; 32],
    len: usize,
}

impl DoubleText {
    /// Uses an exponent for very large and very small numbers, because `Display` alone would write up to 300 zeros.
    fn write(&mut self, number: f64) -> core::fmt::Result {
        let magnitude = number.abs();
        if number.is_nan() {
            self.write_str("nan")
        } else if magnitude == 0.0 || number.is_infinite() || (1e-5..1e17).contains(&magnitude) {
            write!(self, "{number}")
        } else {
            write!(self, "{number:e}")
        }
    }

    fn as_bytes(&self) -> &[u8] {
        self.buffer.get(..self.len).unwrap_or_default()
    }
}

impl core::fmt::Write for DoubleText {
    fn write_str(&mut self, text: &str) -> core::fmt::Result {
        let end = self.len + text.len();
        let room = self.buffer.get_mut(self.len..end).ok_or(core::fmt::Error)?;
        room.copy_from_slice(text.as_bytes());
        self.len = end;
        Ok(())
    }
}
