//! The keys of one lock.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::fmt;
use core::ops::Deref;
use core::slice;

use bytes::Bytes;

/// What one lock protects: a key, or several keys. A lock gets all of its keys or none.
///
/// This dereferences to a slice, which is never empty. Several keys are sorted by their bytes, and none is there twice. A single
/// key takes no more room than its [`Bytes`].
///
/// ```
/// use quorlock_core::{Keys, KeysError};
///
/// let keys = Keys::new(["stock:7", "invoice:1"])?;
/// assert_eq!(keys.first(), "invoice:1");
/// assert_eq!(keys.len(), 2);
/// assert!(keys < Keys::new(["order:3"])?);
/// assert_eq!(Keys::new([""; 0]), Err(KeysError::None));
/// # Ok::<_, KeysError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Keys(Inner);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Inner {
    One(Bytes),
    Several(Arc<[Bytes]>),
}

/// Why these can't be the keys of a lock.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeysError {
    /// There are no keys.
    #[error("no key is given")]
    None,
    /// This key is there more than once.
    #[error("the key \"{}\" is given twice", .0.escape_ascii())]
    Repeated(Bytes),
}

impl Keys {
    /// These keys, sorted. The client checks their number and length later, against its [`Limits`](crate::Limits).
    ///
    /// # Errors
    /// There are no keys, or one is there twice.
    pub fn new<I>(keys: I) -> Result<Self, KeysError>
    where
        I: IntoIterator,
        I::Item: Into<Bytes>,
    {
        let mut keys: Vec<Bytes> = keys.into_iter().map(Into::into).collect();
        keys.sort_unstable();
        if let Some([key, _]) = keys.array_windows().find(|[one, next]| one == next) {
            return Err(KeysError::Repeated(key.clone()));
        }
        match &*keys {
            [] => Err(KeysError::None),
            [only] => Ok(only.clone().into()),
            _ => Ok(Self(Inner::Several(keys.into()))),
        }
    }

    /// The first key.
    #[must_use]
    pub fn first(&self) -> &Bytes {
        // `new` refuses an empty list
        static NONE: Bytes = Bytes::new();
        (**self).first().unwrap_or(&NONE)
    }

    /// Whether there is more than one.
    #[must_use]
    pub const fn are_several(&self) -> bool {
        matches!(self.0, Inner::Several(..))
    }
}

impl Deref for Keys {
    type Target = [Bytes];

    fn deref(&self) -> &[Bytes] {
        match &self.0 {
            Inner::One(key) => slice::from_ref(key),
            Inner::Several(keys) => keys,
        }
    }
}

impl Ord for Keys {
    /// The order of the lists of keys.
    fn cmp(&self, other: &Self) -> Ordering {
        (**self).cmp(other)
    }
}

impl PartialOrd for Keys {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for Keys {
    /// The keys as text, with escapes for combining marks and for bytes that can't be printed: `` `invoice:1` + `stock:7` ``.
    /// Shows eight keys and counts the rest, so that they do not hide the end of a message.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, key) in self.iter().enumerate() {
            if position == 8 {
                return write!(f, " + {} more", self.len() - position);
            }
            let plus = if position == 0 { "" } else { " + " };
            write!(f, "{plus}`")?;
            for chunk in key.utf8_chunks() {
                let (text, other) = (chunk.valid(), chunk.invalid());
                write!(f, "{}{}", text.escape_debug(), other.escape_ascii())?;
            }
            f.write_str("`")?;
        }
        Ok(())
    }
}

impl From<Bytes> for Keys {
    /// A single key.
    fn from(key: Bytes) -> Self {
        Self(Inner::One(key))
    }
}

/// CRC-16/XMODEM: polynomial 0x1021 = x^12 + x^5 + 1, not reflected. Continues from `crc`, which is 0 at first.
#[expect(clippy::indexing_slicing, reason = "each index is a byte")]
pub(crate) fn crc16(crc: u16, bytes: &[u8]) -> u16 {
    /// The checksum of each single byte. The shifts divide eight bits at a time.
    static OF_BYTE: [u16; 256] = {
        let (mut table, mut byte) = ([0; 256], 0_u16);
        while byte < 256 {
            let quotient = byte ^ (byte >> 4);
            table[byte as usize] = (quotient << 12) ^ (quotient << 5) ^ quotient;
            byte += 1;
        }
        table
    };
    bytes.iter().fold(crc, |crc, byte| {
        let [high, _] = crc.to_be_bytes();
        (crc << 8) ^ OF_BYTE[usize::from(high ^ byte)]
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_are_in_order_and_differ() {
        let keys = |keys: &[&'static str]| Keys::new(keys.iter().copied());
        let one = Keys::from(Bytes::from_static(b"a"));
        assert_eq!(keys(&["a"]), Ok(one.clone()));
        assert!(!one.are_several() && one.len() == 1);
        let two = keys(&["b", "a"]);
        assert_eq!(two, keys(&["a", "b"]));
        let two: Vec<Bytes> = two.iter().flat_map(|keys| keys.iter()).cloned().collect();
        assert_eq!(two, ["a", "b"]);
        assert_eq!(keys(&[]), Err(KeysError::None));
        let repeated = KeysError::Repeated(Bytes::from_static(b"b"));
        assert_eq!(keys(&["b", "a", "b"]), Err(repeated));
    }

    /// An operator must be able to tell such keys apart, and to type them.
    #[test]
    fn bytes_that_are_not_utf_8_show_as_escapes() {
        let keys = Keys::from(Bytes::from_static(b"caf\xe9\n\xc3\xa9"));
        assert_eq!(alloc::format!("{keys}"), r"`caf\xe9\né`");
    }

    /// The two keys look the same, but are different locks.
    #[test]
    fn combining_marks_show_as_escapes() {
        let shown = Keys::new(["e\u{301}", "\u{e9}"]).map(|it| alloc::format!("{it}"));
        assert_eq!(shown.as_deref(), Ok(r"`e\u{301}` + `é`"));
    }

    #[test]
    fn one_costs_no_more_than_its_bytes() {
        assert_eq!(size_of::<Keys>(), size_of::<Bytes>());
    }
}
