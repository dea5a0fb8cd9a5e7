//! Functions on words of eight bytes ("SWAR"). They are safe code and work on any target.

/// The length of a word.
pub(crate) const WIDTH: usize = size_of::<u64>();

const ONES: u64 = 0x0101_0101_0101_0101;
const HIGH: u64 = 0x8080_8080_8080_8080;
const ZEROES: u64 = ONES * b'0' as u64;

/// The eight bytes from `at` on, the first one lowest. If there are fewer, the rest is zero. `first_chunk` is needed because LLVM
/// does not merge eight loads with an index. The test `at <= last` lets an inlined loop compute `last` once, and then check the
/// bounds with one comparison for each load.
#[inline]
pub(crate) fn load_at(input: &[u8], at: usize) -> u64 {
    match input.len().checked_sub(WIDTH) {
        Some(last) if at <= last => match input.get(at..).and_then(<[u8]>::first_chunk) {
            Some(chunk) => u64::from_le_bytes(*chunk),
            // never reached, because `last` was checked
            None => 0,
        },
        Some(_) | None => load_end(input, at),
    }
}

/// The last bytes of `input`, if they are fewer than eight. If possible, it loads the last eight bytes and shifts them.
#[inline(never)]
fn load_end(input: &[u8], at: usize) -> u64 {
    let tail = input.get(at..).unwrap_or_default();
    match input.last_chunk() {
        _ if tail.is_empty() => 0,
        Some(chunk) => u64::from_le_bytes(*chunk) >> (64 - 8 * tail.len()),
        None => tail
            .iter()
            .rev()
            .fold(0, |word, &byte| word << 8 | u64::from(byte)),
    }
}

#[inline]
pub(super) const fn first(word: u64) -> u8 {
    let [first, ..] = word.to_le_bytes();
    first
}

/// How many of the lowest bytes are decimal digits, from 0 to 8.
#[inline]
pub(super) const fn digits(word: u64) -> u32 {
    // For each byte that is no digit, one of the two sums has the top bit set. A carry can only spoil bytes above such a
    // byte.
    let above_nine = word.wrapping_add(ONES * (0x80 - b':' as u64));
    let below_zero = word.wrapping_sub(ZEROES);
    ((above_nine | below_zero) & HIGH).trailing_zeros() / 8
}

/// The number in the lowest `count` bytes, which must be 1 to 8 digits. Neighbouring digits are combined into pairs, then
/// these pairs, and so on.
#[inline]
pub(super) const fn decimal(word: u64, count: u32) -> u64 {
    // the first digit is the lowest byte, so the shift removes what follows the number, and adds leading zeros
    let digits = word.wrapping_sub(ZEROES) << (64 - 8 * count);
    let pairs = (digits.wrapping_mul(10).wrapping_add(digits >> 8)) & 0x00ff_00ff_00ff_00ff;
    let fours = (pairs.wrapping_mul(1 + (100 << 16)) >> 16) & 0x0000_ffff_0000_ffff;
    fours.wrapping_mul(1 + (10_000 << 32)) >> 32
}

/// The index of the lowest byte that is a control character up to CR. In a line of text, this is usually its end.
#[inline]
pub(super) const fn low_control(word: u64) -> Option<u32> {
    // a borrow can only cause false results above a true one
    let found = word.wrapping_sub(ONES * (b'\r' as u64 + 1)) & !word & HIGH;
    if found == 0 {
        None
    } else {
        Some(found.trailing_zeros() / 8)
    }
}

/// The index of the lowest byte that is CR.
#[inline]
pub(super) const fn carriage_return(word: u64) -> Option<usize> {
    let zero = word ^ (ONES * b'\r' as u64);
    // a borrow can only cause false results above a true one
    let found = zero.wrapping_sub(ONES) & !zero & HIGH;
    if found == 0 {
        None
    } else {
        Some((found.trailing_zeros() / 8) as usize)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]
mod tests {
    use super::{carriage_return, decimal, digits, load_at, low_control};
    use alloc::format;

    fn load(text: &[u8]) -> u64 {
        load_at(text, 0)
    }

    #[test]
    fn digits_stop_at_every_other_byte() {
        for place in 0..8 {
            for byte in 0..=u8::MAX {
                let mut text = *b"90909090";
                text[place] = byte;
                let expected = if byte.is_ascii_digit() { 8 } else { place };
                assert_eq!(digits(load(&text)) as usize, expected, "{text:?}");
            }
        }
    }

    #[test]
    fn decimals_of_every_width() {
        for number in [
            0_u64, 7, 10, 99, 123, 4096, 54_321, 999_999, 1_234_567, 98_765_432,
        ] {
            let text = format!("{number}\r\n+OK\r\n");
            let word = load(text.as_bytes());
            assert_eq!(decimal(word, digits(word)), number);
        }
    }

    #[test]
    fn carriage_returns_at_every_place_and_nowhere_else() {
        for place in 0..8 {
            for byte in 0..=u8::MAX {
                let mut text = [b'\x0c'; 8];
                text[place] = byte;
                let expected = (byte == b'\r').then_some(place);
                assert_eq!(carriage_return(load(&text)), expected);
            }
        }
    }

    #[test]
    fn control_characters_at_every_place_and_nowhere_else() {
        for (place, expected) in (0..8).zip(0_u32..) {
            for byte in 0..=u8::MAX {
                let mut text = [b'\x0e'; 8];
                text[place] = byte;
                let expected = (byte <= b'\r').then_some(expected);
                assert_eq!(low_control(load(&text)), expected);
            }
        }
    }

    #[test]
    fn short_input_is_padded_with_zeros() {
        assert_eq!(load(b""), 0);
        assert_eq!(load(b"\x01\x02"), 0x0201);
        assert_eq!(load(b"\x01\0\0\0\0\0\0\0\xff"), 1);
        let text = b"\x01\x02\x03\x04\x05\x06\x07\x08\x09";
        assert_eq!(load_at(text, 1), 0x0908_0706_0504_0302);
        assert_eq!(load_at(text, 7), 0x0908);
        assert_eq!(load_at(text, 9), 0);
        assert_eq!(load_at(text, 10), 0);
    }
}
