//! Who holds a lock: the text that a node stores under the key.

use core::fmt;

/// 128 random bits that are different for each client.
///
/// The caller has to draw them, because the core has no source of randomness. Two clients with the same id share their locks:
/// each takes the keys of the other for its own.
///
/// ```
/// use quorlock_core::ClientId;
///
/// let mut random = [0; 16];
/// getrandom::fill(&mut random)?;
/// let id = ClientId::from_random(random);
/// # Ok::<_, getrandom::Error>(())
/// ```
///
/// An id can't be made from a number, which another process may use as well:
///
/// ```compile_fail
/// let id = quorlock_core::ClientId(0x1234);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ClientId([u8; 16]);

impl ClientId {
    /// An id of these bytes. They must be random and used for this client only: take them from `getrandom`, or from another
    /// source that is different on each machine and after each start. Do not use a constant, a number or a process id.
    /// [`Config::votes_needed`](crate::Config) refuses an id that is clearly not random.
    #[must_use]
    pub const fn from_random(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Whether the bytes are certainly not random. Half of them are zero, as in a small number, or they have few different
    /// values, or they rise evenly. Fewer than one in 10^17 random ids look like that.
    pub(crate) fn is_made_up(self) -> bool {
        let (bytes, number) = (self.0, u128::from_be_bytes(self.0));
        let different = (0..=u8::MAX).filter(|byte| bytes.contains(byte)).count();
        let mut steps = bytes.array_windows().map(|[a, b]| b.wrapping_sub(*a));
        let first = steps.next();
        let half_is_zero = number >> 64 == 0 || number << 64 == 0;
        half_is_zero || different <= 5 || steps.all(|step| Some(step) == first)
    }
}

/// The value that a node stores for a lock: the client, and a number. Each round uses a new one, so that a late command can't
/// affect a newer lock.
///
/// As text it has 44 bytes: the client in 32 hexadecimal digits, a dash, and the number in 11 digits of base 32 (`0-9a-v`). Redis
/// stores a longer string in two allocations instead of one, which makes a lock a twentieth more expensive.
///
/// ```
/// use quorlock_core::{ClientId, Owner};
///
/// let mut random = [0; 16];
/// getrandom::fill(&mut random)?;
/// let owner = Owner::new(ClientId::from_random(random), 7);
/// let client = u128::from_be_bytes(random);
/// assert_eq!(owner.to_string(), format!("{client:032x}-{:011}", 7));
/// # Ok::<_, getrandom::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Owner {
    client: ClientId,
    number: u64,
}

impl Owner {
    /// The length of the text in bytes.
    pub const LEN: usize = 44;

    /// The owner that marks a finished job; see [`CoreClient::finish`](crate::CoreClient::finish).
    pub const DONE: Self = Self::new(ClientId(*b"quorlock: done. "), 0);

    /// The owner of a client's round with this number. Only its lowest 55 bits count: at a million rounds a second, that is
    /// enough for a thousand years.
    #[must_use]
    pub const fn new(client: ClientId, number: u64) -> Self {
        let number = number % (1 << 55);
        Self { client, number }
    }

    /// The number that tells this owner from the others of its client.
    #[must_use]
    pub const fn number(self) -> u64 {
        self.number
    }

    /// Reads an owner that a node stores. `None` if another program has written the value.
    #[must_use]
    pub fn from_text(text: &[u8]) -> Option<Self> {
        let (client, number) = core::str::from_utf8(text).ok()?.split_once('-')?;
        let client = ClientId(u128::from_str_radix(client, 16).ok()?.to_be_bytes());
        let owner = Self::new(client, u64::from_str_radix(number, 32).ok()?);
        (owner.text() == *text).then_some(owner)
    }

    /// The text that nodes store. Does not allocate.
    #[must_use]
    pub fn text(self) -> [u8; Self::LEN] {
        let mut text = [b'-'; Self::LEN];
        let words = self.client.0.as_chunks().0;
        for (digits, word) in text.as_chunks_mut().0.iter_mut().zip(words) {
            *digits = hex(*word);
        }
        for (place, digit) in text.iter_mut().rev().take(11).enumerate() {
            let value = (self.number >> (5 * place) & 31) as u8;
            *digit = value + if value < 10 { b'0' } else { b'a' - 10 };
        }
        text
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text().escape_ascii().fmt(f)
    }
}

/// The eight hexadecimal digits of four bytes.
pub(crate) fn hex(word: [u8; 4]) -> [u8; 8] {
    let four = u64::from(u32::from_be_bytes(word));
    // one digit in each byte of the word
    let pairs = (four << 16 | four) & 0x0000_ffff_0000_ffff;
    let bytes = (pairs << 8 | pairs) & 0x00ff_00ff_00ff_00ff;
    let values = (bytes << 4 | bytes) & 0x0f0f_0f0f_0f0f_0f0f;
    let letters = (values + 0x0606_0606_0606_0606) >> 4 & 0x0101_0101_0101_0101;
    let from_0_to_a = u64::from(b'a' - 10 - b'0');
    (values + 0x3030_3030_3030_3030 + letters * from_0_to_a).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn text_and_display_agree() {
        for other in ["", "-", "mine", "+1-2", "ff-ff"] {
            assert_eq!(Owner::from_text(other.as_bytes()), None);
        }
        for (client, number) in [(0, 0), (u128::MAX, u64::MAX), (0x1234_abcd, 99)] {
            let owner = Owner::new(ClientId(u128::to_be_bytes(client)), number);
            assert_eq!(owner.to_string().as_bytes(), owner.text());
            assert_eq!(Owner::from_text(&owner.text()), Some(owner));
        }
    }

    #[test]
    fn an_id_that_was_not_drawn_is_recognised() {
        let drawn = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;
        for (id, made_up) in [
            (0, true),
            (0x1234, true),
            (u128::from(u64::MAX), true),
            (0x1234 << 112, true),
            (u128::MAX, true),
            (0xdead_beef_dead_beef_dead_beef_dead_beef, true),
            (0x0001_0203_0405_0607_0809_0a0b_0c0d_0e0f, true),
            (0x0002_0406_080a_0c0e_1012_1416_181a_1c1e, true),
            (0x0001_0203_0405_0607_0809_0a0b_0c0d_0e10, false),
            (drawn, false),
            (drawn >> 8, false),
            (drawn << 8, false),
        ] {
            let client = ClientId(u128::to_be_bytes(id));
            assert_eq!(client.is_made_up(), made_up, "{id:x}");
        }
    }

    /// If the text changed, another version would mistake the mark for a holder, and run the job again.
    #[test]
    fn the_mark_of_a_job_stays_as_it_is() {
        assert_eq!(
            Owner::DONE.to_string(),
            "71756f726c6f636b3a20646f6e652e20-00000000000"
        );
    }
}
