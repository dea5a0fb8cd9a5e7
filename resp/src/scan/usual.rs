//! The fast path: reads values in their usual forms, one after the other.
//!
//! This accepts only complete and valid values. The slower readers handle everything else, including all errors. So this
//! module may refuse any value, which only costs time. Tests compare both paths.
#![expect(
    clippy::inline_always,
    reason = "a function call takes half as long as reading a short value, and `run` is too long for automatic inlining"
)]

use core::hint::select_unpredictable;

use super::{Scanner, word};
use crate::tape::{Tag, TapeEntry};

/// The longest text or line that this module reads. If the limits are higher, it need not check them.
pub(super) const LONGEST: u32 = 1024;

const CR_LF: u64 = u64::from_le_bytes(*b"\r\n\0\0\0\0\0\0");

const TRUE: u32 = u32::from_le_bytes(*b"#t\r\n");
const FALSE: u32 = u32::from_le_bytes(*b"#f\r\n");

/// A value without children, and its length, including the type byte and CR LF.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usual {
    pub(crate) entry: TapeEntry,
    pub(crate) len: usize,
}

impl Usual {
    /// How many of these bytes were not examined, because they are text.
    #[inline]
    pub(super) fn unseen(&self) -> usize {
        if self.entry.tag == Tag::Bulk {
            self.entry.len as usize
        } else {
            0
        }
    }
}

impl Scanner {
    /// The inner loop: reads values from the current position, as long as they are complete and of usual forms. Returns true
    /// if the frame is complete.
    #[inline]
    pub(super) fn run(&mut self, input: &[u8]) -> bool {
        // cutting the input at the longest frame makes a check for each value unnecessary
        let input = input.get(..self.limits.frame).unwrap_or(input);
        // `load_at` is fast only if the input has at least one word, and a shorter input gains little
        if !self.roomy || input.len() < word::WIDTH {
            return false;
        }
        let tape = self.nest.room.as_mut_slice();
        let mut len = self.nest.len;
        let mut level = self.nest.level;
        let begin = self.at;
        let mut at = begin;
        // text that was skipped without examining it
        let mut unseen = 0;
        let whole = loop {
            let head = word::load_at(input, at);
            let Some(place) = tape.get_mut(len) else {
                break false;
            };
            // the two most frequent types get a branch of their own, which is faster than the jump of a `match`
            let value = if head & 0xff == u64::from(b':') {
                integer(head, input, at)
            } else if head & 0xff == u64::from(b'$') {
                let bulk = bulk(head, input, at);
                unseen += bulk.map_or(0, |bulk| bulk.unseen());
                bulk
            } else {
                match word::first(head) {
                    b'+' => line(Tag::Simple, head, input, at),
                    b'-' => line(Tag::Error, head, input, at),
                    b',' => double(head),
                    b'_' => null(head),
                    b'#' => boolean(head),
                    first => {
                        let tag = match first {
                            b'*' => Tag::Array,
                            b'%' => Tag::Map,
                            b'~' => Tag::Set,
                            b'>' => Tag::Push,
                            _ => break false,
                        };
                        let Some((count, header_len)) = count(head) else {
                            break false;
                        };
                        let children = count << u32::from(tag.is_paired());
                        let elements = self.nest.elements.saturating_add(children as usize);
                        if level.depth >= self.limits.depth || elements > self.limits.elements {
                            break false;
                        }
                        self.nest.elements = elements;
                        let entry = if children > 0 {
                            let entry = level.open(len, tag, children);
                            // `fill` counts the header as a child. A `continue` would be simpler, but LLVM turns it into
                            // an inner loop, whose setup costs each value about 15 instructions.
                            level.left += 1;
                            entry
                        } else {
                            TapeEntry::scalar(tag, 0)
                        };
                        Some(Usual {
                            entry,
                            len: header_len,
                        })
                    }
                }
            };
            let Some(value) = value else {
                break false;
            };
            *place = value.entry;
            len += 1;
            at += value.len;
            if level.fill(tape, len) {
                break true;
            }
        };
        self.nest.len = len;
        self.nest.level = level;
        self.examine(at - begin - unseen);
        self.at = at;
        whole
    }
}

/// Reads a header with one to three digits. Returns the number, and the length including CR LF. It tells one digit from two
/// without a branch. Both are common and come in random order, so the processor would often mispredict a branch.
#[inline(always)]
#[expect(clippy::needless_bitwise_bool, reason = "`&&` would be a branch")]
pub(super) fn header(head: u64) -> Option<(u32, usize)> {
    let first = digit(head >> 8)?;
    let second = u32::from(word::first(head >> 16).wrapping_sub(b'0'));
    // a leading zero is not allowed
    let has_second = (second < 10) & (first != 0);
    let number = select_unpredictable(has_second, first * 10 + second, first);
    let rest = select_unpredictable(has_second, head >> 24, head >> 16);
    if rest & 0xffff == CR_LF {
        return Some((number, 4 + usize::from(has_second)));
    }
    let number = number * 10 + digit(rest)?;
    (has_second && (rest >> 8) & 0xffff == CR_LF).then_some((number, 6))
}

/// Like [`header`], for an array or map. Most have fewer than ten children, so a branch is faster here.
#[inline(always)]
fn count(head: u64) -> Option<(u32, usize)> {
    if (head >> 16) & 0xffff == CR_LF {
        Some((digit(head >> 8)?, 4))
    } else {
        header(head)
    }
}

/// The lowest byte as a digit.
#[inline(always)]
fn digit(word: u64) -> Option<u32> {
    let value = ((word & 0xff) as u32).wrapping_sub(u32::from(b'0'));
    if value < 10 { Some(value) } else { None }
}

/// A bulk string of up to 999 bytes, or the null of RESP2.
#[inline(always)]
pub(super) fn bulk(head: u64, input: &[u8], at: usize) -> Option<Usual> {
    let Some((text, header)) = header(head) else {
        return (head & 0xff_ffff_ff00 == u64::from_le_bytes(*b"\0-1\r\n\0\0\0")).then_some(
            Usual {
                entry: TapeEntry::NULL,
                len: 5,
            },
        );
    };
    let len = header + text as usize;
    if !ends_line(input, at + len) {
        return None;
    }
    Some(Usual {
        entry: TapeEntry::text(Tag::Bulk, at + header, text),
        len: len + 2,
    })
}

#[inline(always)]
pub(super) fn null(head: u64) -> Option<Usual> {
    (head & 0xff_ffff == u64::from_le_bytes(*b"_\r\n\0\0\0\0\0")).then_some(Usual {
        entry: TapeEntry::NULL,
        len: 3,
    })
}

#[inline(always)]
pub(super) fn boolean(head: u64) -> Option<Usual> {
    let truth = match (head & 0xffff_ffff) as u32 {
        TRUE => 1,
        FALSE => 0,
        _ => return None,
    };
    Some(Usual {
        entry: TapeEntry::scalar(Tag::Boolean, truth),
        len: 4,
    })
}

/// A text on one line.
#[inline(always)]
pub(super) fn line(tag: Tag, head: u64, input: &[u8], at: usize) -> Option<Usual> {
    // the type byte is never a control character
    let end = match word::low_control(head) {
        Some(end) => end,
        None => longer_line(input, at)?,
    };
    let len = end as usize;
    if !ends_line(input, at + len) {
        return None;
    }
    Some(Usual {
        entry: TapeEntry::text(tag, at + 1, end - 1),
        len: len + 2,
    })
}

/// The distance from the type byte to the end of a line with more than seven bytes. It examines eight bytes at a time: for
/// short lines, calling a vectorised search costs more than it saves (measured: 4.5 ns for each line).
#[inline(always)]
fn longer_line(input: &[u8], at: usize) -> Option<u32> {
    let mut end = 8;
    while end < LONGEST {
        match word::low_control(word::load_at(input, at + end as usize)) {
            Some(found) => return Some(end + found),
            None => end += 8,
        }
    }
    None
}

#[inline(always)]
fn ends_line(input: &[u8], at: usize) -> bool {
    input.get(at..at + 2) == Some(b"\r\n")
}

/// Reads an integer of up to 16 digits. It converts all digits of a word at once.
#[inline(always)]
pub(super) fn integer(head: u64, input: &[u8], at: usize) -> Option<Usual> {
    let digits = head >> 8;
    let count = word::digits(digits);
    if count == 0 || (digits >> (8 * count)) & 0xffff != CR_LF {
        return longer_integer(input, at);
    }
    if digits & 0xff == u64::from(b'0') && count > 1 {
        return None;
    }
    Some(Usual {
        entry: TapeEntry::scalar(Tag::Integer, word::decimal(digits, count)),
        len: count as usize + 3,
    })
}

/// An integer that is negative, or has more than five digits.
#[inline(always)]
fn longer_integer(input: &[u8], at: usize) -> Option<Usual> {
    let negative = input.get(at + 1) == Some(&b'-');
    let start = at + 1 + usize::from(negative);
    let first = word::load_at(input, start);
    let mut count = word::digits(first);
    // `integer` has already handled `:0`
    if count == 0 || first & 0xff == u64::from(b'0') {
        return None;
    }
    let mut magnitude = word::decimal(first, count);
    if count == 8 {
        let second = word::load_at(input, start + 8);
        let more = word::digits(second);
        if more > 0 {
            magnitude = magnitude * power_of_ten(more) + word::decimal(second, more);
            count += more;
        }
    }
    let end = start + count as usize;
    if !ends_line(input, end) {
        return None;
    }
    let value = if negative {
        magnitude.wrapping_neg()
    } else {
        magnitude
    };
    Some(Usual {
        entry: TapeEntry::scalar(Tag::Integer, value),
        len: end + 2 - at,
    })
}

/// The powers of ten from 0 to 8.
#[inline(always)]
fn power_of_ten(exponent: u32) -> u64 {
    const POWERS: [u64; 9] = [
        1,
        10,
        100,
        1_000,
        10_000,
        100_000,
        1_000_000,
        10_000_000,
        100_000_000,
    ];
    POWERS.get(exponent as usize).copied().unwrap_or(1)
}

/// A double of up to five characters, with digits and an optional point: `3.25`, `10`, `0.5`. The quotient of two integers
/// below 2^53 is the nearest `f64` (Clinger, "How to read floating point numbers accurately", 1990).
#[inline(always)]
#[expect(
    clippy::cast_precision_loss,
    reason = "the numbers have at most five digits"
)]
pub(super) fn double(head: u64) -> Option<Usual> {
    let text = head >> 8;
    let whole = word::digits(text);
    let after = text >> (8 * whole);
    if whole == 0 || (whole > 1 && text & 0xff == u64::from(b'0')) {
        return None;
    }
    let point = u32::from(after & 0xff == u64::from(b'.'));
    // the digits, with the point removed
    let before = (1 << (8 * whole)) - 1;
    let text = text & before | (text >> (8 * point)) & !before;
    let count = word::digits(text);
    let places = count - whole;
    if places < point || (text >> (8 * count)) & 0xffff != CR_LF {
        return None;
    }
    let mantissa = word::decimal(text, count).cast_signed() as f64;
    let value = mantissa / power_of_ten(places).cast_signed() as f64;
    Some(Usual {
        entry: TapeEntry::scalar(Tag::Double, value.to_bits()),
        len: (count + point) as usize + 3,
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests;
