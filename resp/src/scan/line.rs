//! Reads lines of text, doubles and big numbers.

use super::{Step, word};
use crate::error::DecodeErrorKind;
use crate::limits::DecodeLimits;
use crate::tape::Tag;

/// Looks for the CR LF of a line of text that begins at `start`. The search begins at `from`. Returns the position of the
/// CR.
///
/// An LF without CR is part of the text: Redis 8.2 quotes scripts with their line ends in errors, and modules do so in
/// simple strings. A CR without LF is allowed only in errors, for the same reason.
#[inline]
pub(super) fn text(
    input: &[u8],
    tag: Tag,
    (start, mut from): (usize, usize),
    limits: &DecodeLimits,
) -> Step<usize> {
    let (limit, too_long) = limits.longest_line();
    let last = start.saturating_add(limit);
    let end = input.len().min(last.saturating_add(1));
    while let Some(found) = position(input.get(from..end).unwrap_or_default()) {
        match ending(input, from + found) {
            Step::Whole(_) => return Step::Whole(from + found),
            Step::More => return Step::More,
            Step::Fail(..) if tag == Tag::Error => from += found + 1,
            Step::Fail(kind, offset) => return Step::Fail(kind, offset),
        }
    }
    if input.len() > last {
        Step::Fail(too_long, start.saturating_sub(1))
    } else {
        Step::More
    }
}

/// Checks that CR LF is at `at`. Returns the position after it.
#[inline]
pub(super) fn ending(input: &[u8], at: usize) -> Step<usize> {
    match input.get(at..).unwrap_or_default() {
        [b'\r', b'\n', ..] => Step::Whole(at + 2),
        [] | [b'\r'] => Step::More,
        [b'\r', ..] => Step::Fail(DecodeErrorKind::Terminator, at + 1),
        [..] => Step::Fail(DecodeErrorKind::Terminator, at),
    }
}

/// The position of the first CR. It examines eight bytes at a time: for short lines, calling a vectorised search costs more
/// than it saves (measured: 4.5 ns for each line).
#[inline]
fn position(text: &[u8]) -> Option<usize> {
    let mut at = 0;
    while let Some(chunk) = text.get(at..).and_then(<[u8]>::first_chunk) {
        if let Some(found) = word::carriage_return(u64::from_le_bytes(*chunk)) {
            return Some(at + found);
        }
        at += 8;
    }
    let rest = text.get(at..)?;
    let found = rest.iter().position(|byte| *byte == b'\r')?;
    Some(at + found)
}

/// Parses a double. Servers print `[+-]digits[.digits][e[+-]digits]`, `inf`, `-inf` or `nan`. Before version 7.2, they print
/// the form of their C library: `-nan`, `NAN` or `nan(0x8000000000000)`. A number that is too large for an `f64` (`1e400`)
/// is refused, as by hiredis, because the server did not send infinity.
pub(super) fn double(line: &[u8]) -> Option<f64> {
    match line {
        b"inf" => return Some(f64::INFINITY),
        b"-inf" => return Some(f64::NEG_INFINITY),
        _ if is_nan(line) => return Some(f64::NAN),
        _ => {}
    }
    let rest = whole_part(unsigned(line))?;
    let rest = match rest {
        [b'.', fraction @ ..] => digits(fraction)?,
        _ => rest,
    };
    let rest = match rest {
        [b'e' | b'E', b'+' | b'-', exponent @ ..] | [b'e' | b'E', exponent @ ..] => {
            digits(exponent)?
        }
        _ => rest,
    };
    if !rest.is_empty() {
        return None;
    }
    let value: f64 = core::str::from_utf8(line).ok()?.parse().ok()?;
    value.is_finite().then_some(value)
}

/// Whether a line is `nan`, in upper or lower case, with an optional sign and with optional bits in parentheses.
fn is_nan(line: &[u8]) -> bool {
    match unsigned(line).split_first_chunk::<3>() {
        Some((word, bits)) if word.eq_ignore_ascii_case(b"nan") => {
            matches!(bits, [] | [b'(', .., b')'])
        }
        _ => false,
    }
}

/// Whether a line is a big number: an optional sign and digits. `007` is valid, because servers pass on what a script
/// returns.
pub(super) fn is_big_number(line: &[u8]) -> bool {
    digits(unsigned(line)).is_some_and(<[u8]>::is_empty)
}

fn unsigned(line: &[u8]) -> &[u8] {
    match line {
        [b'+' | b'-', rest @ ..] => rest,
        _ => line,
    }
}

/// Like [`digits`], but refuses a leading zero, as in `01`.
fn whole_part(text: &[u8]) -> Option<&[u8]> {
    match text {
        [b'0', b'0'..=b'9', ..] => None,
        _ => digits(text),
    }
}

/// Skips at least one digit. Returns the rest.
fn digits(text: &[u8]) -> Option<&[u8]> {
    let count = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    text.get(count..).filter(|_| count > 0)
}
