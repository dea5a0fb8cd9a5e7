//! A decoded value, which borrows its bytes and its tape.

use core::fmt;

use crate::iter::{Items, Pairs};
use crate::tape::{Tag, TapeEntry};

/// One value of a reply. Texts refer to the bytes of the frame, and arrays and maps are iterators over its tape. So nothing is
/// copied and no tree is built. A value is `Copy`, and no larger than three slices.
///
/// The three nulls of the protocols (`_`, `$-1` and `*-1`) are all [`Value::Null`]. Texts are bytes, because servers return
/// what clients have stored, which may not be UTF-8.
///
/// Match on the value if its type matters. If you know what to expect, use the methods: each accepts a type of RESP3, and the form
/// that this type has in RESP2. `Debug` shows arrays and maps up to eight levels deep.
///
/// Two values are equal if their contents are, including the attributes of their elements.
/// Doubles are compared by their bits, so `nan` equals `nan`.
///
/// ```
/// use quorlock_resp::{Decoder, DecodeLimits, Value};
///
/// let mut decoder = Decoder::new(DecodeLimits::DEFAULT);
/// let reply = decoder.decode(b"*2\r\n:7\r\n$3\r\nabc\r\n").unwrap().unwrap();
/// let Value::Array(mut items) = reply.value() else { panic!("an array") };
/// assert_eq!(items.next(), Some(Value::Integer(7)));
/// assert_eq!(items.next(), Some(Value::Bulk(b"abc")));
///
/// // RESP2 has no maps: `HGETALL` answers an array.
/// let reply = decoder.decode(b"*4\r\n$4\r\nname\r\n$3\r\nAda\r\n$4\r\nborn\r\n$4\r\n1815\r\n").unwrap().unwrap();
/// let fields = reply.value().as_pairs().unwrap();
/// assert_eq!(fields.get("name").and_then(|name| name.as_str()), Some("Ada"));
/// assert_eq!(fields.get("born").and_then(|year| year.as_int()), Some(1815));
/// ```
#[derive(Clone, Copy)]
pub enum Value<'a> {
    /// `*`: an array.
    Array(Items<'a>),
    /// `(`: an integer of any size, as an optional sign and digits.
    BigNumber(&'a [u8]),
    /// `#`: true or false.
    Boolean(bool),
    /// `$`: a string with a length.
    Bulk(&'a [u8]),
    /// `!`: an error with a length.
    BulkError(&'a [u8]),
    /// `,`: a floating point number.
    Double(f64),
    /// `-`: an error, on one line.
    Error(&'a [u8]),
    /// `:`: a 64-bit integer.
    Integer(i64),
    /// `%`: a map, in the order sent. It may contain a key twice.
    Map(Pairs<'a>),
    /// `_`, `$-1` or `*-1`: no value.
    Null,
    /// `>`: a push, which the server sends without a request.
    Push(Items<'a>),
    /// `~`: a set, in the order sent. It may contain an element twice.
    Set(Items<'a>),
    /// `+`: a string on one line.
    Simple(&'a [u8]),
    /// `=`: a string with a format such as `txt` or `mkd`.
    Verbatim {
        /// The three bytes before the colon.
        format: [u8; 3],
        /// The text after the colon.
        text: &'a [u8],
    },
}

/// How many levels `Debug` shows. It recurses, and a reply may be very deep.
const SHOWN_DEPTH: usize = 8;

/// Conversions for callers who know which type to expect.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "each method handles a few variants, and all others alike"
)]
impl<'a> Value<'a> {
    /// The text of any string, or the digits of a big number.
    #[must_use]
    pub const fn as_bytes(&self) -> Option<&'a [u8]> {
        match *self {
            Self::BigNumber(text)
            | Self::Bulk(text)
            | Self::Simple(text)
            | Self::Verbatim { text, .. } => Some(text),
            _ => None,
        }
    }

    /// Like [`as_bytes`](Self::as_bytes), if the text is UTF-8.
    #[must_use]
    pub fn as_str(&self) -> Option<&'a str> {
        core::str::from_utf8(self.as_bytes()?).ok()
    }

    /// An integer, or a string that contains one: `GET` and Lua scripts return numbers as strings.
    #[must_use]
    pub fn as_int(&self) -> Option<i64> {
        match *self {
            Self::Integer(number) => Some(number),
            _ => self.as_str()?.parse().ok(),
        }
    }

    /// A double, an integer, or a string that contains a number, as in RESP2.
    #[must_use]
    pub fn as_double(&self) -> Option<f64> {
        match *self {
            Self::Double(number) => Some(number),
            #[expect(
                clippy::cast_precision_loss,
                reason = "the result is the nearest double"
            )]
            Self::Integer(number) => Some(number as f64),
            _ => self.as_str()?.parse().ok(),
        }
    }

    /// True or false, which are 1 and 0 in RESP2.
    #[must_use]
    pub const fn as_bool(&self) -> Option<bool> {
        match *self {
            Self::Boolean(truth) => Some(truth),
            Self::Integer(0) => Some(false),
            Self::Integer(1) => Some(true),
            _ => None,
        }
    }

    /// The text of an error: a code in capitals, a space, and words.
    #[must_use]
    pub const fn as_error(&self) -> Option<&'a [u8]> {
        match *self {
            Self::BulkError(text) | Self::Error(text) => Some(text),
            _ => None,
        }
    }

    /// The elements of an array, a set or a push.
    #[must_use]
    pub const fn as_items(&self) -> Option<Items<'a>> {
        match *self {
            Self::Array(items) | Self::Push(items) | Self::Set(items) => Some(items),
            _ => None,
        }
    }

    /// The pairs of a map, or of an array of keys and values in turn, as in RESP2.
    ///
    /// `None` for an array that begins with another array. In RESP3, `ZRANGE .. WITHSCORES` returns such an array of pairs: read
    /// it with [`as_items`](Self::as_items).
    #[must_use]
    pub fn as_pairs(&self) -> Option<Pairs<'a>> {
        match *self {
            Self::Map(pairs) => Some(pairs),
            Self::Array(items) if items.len() % 2 == 0 => {
                let is_nested = matches!({ items }.next(), Some(Self::Array(_)));
                (!is_nested).then_some(Pairs(items))
            }
            _ => None,
        }
    }

    /// Whether this is a null.
    #[must_use]
    pub const fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }
}

impl<'a> Value<'a> {
    /// The value of an entry. `children` are the entries below it.
    #[inline(always)]
    #[expect(
        clippy::inline_always,
        reason = "if the caller matches on the value, inlining avoids building it"
    )]
    pub(crate) fn new(entry: TapeEntry, children: &'a [TapeEntry], frame: &'a [u8]) -> Self {
        match entry.tag {
            Tag::Null => Self::Null,
            Tag::Integer => Self::Integer(entry.value.cast_signed()),
            Tag::Boolean => Self::Boolean(entry.value != 0),
            Tag::Double => Self::Double(f64::from_bits(entry.value)),
            Tag::Simple => Self::Simple(entry.text_in(frame)),
            Tag::Error => Self::Error(entry.text_in(frame)),
            Tag::Bulk => Self::Bulk(entry.text_in(frame)),
            Tag::BulkError => Self::BulkError(entry.text_in(frame)),
            Tag::BigNumber => Self::BigNumber(entry.text_in(frame)),
            Tag::Verbatim => Self::verbatim(entry.text_in(frame)),
            Tag::Array => Self::Array(Items::new(entry.len, children, frame)),
            Tag::Set => Self::Set(Items::new(entry.len, children, frame)),
            Tag::Push => Self::Push(Items::new(entry.len, children, frame)),
            Tag::Map | Tag::Attribute => Self::Map(Pairs(Items::new(entry.len, children, frame))),
        }
    }

    /// All entries below this value, parents first, and the bytes to which they refer.
    pub(crate) fn below(&self) -> (&'a [TapeEntry], &'a [u8]) {
        match self {
            Self::Array(items) | Self::Push(items) | Self::Set(items) => items.entries(),
            Self::Map(pairs) => pairs.items().entries(),
            Self::BigNumber(_)
            | Self::Boolean(_)
            | Self::Bulk(_)
            | Self::BulkError(_)
            | Self::Double(_)
            | Self::Error(_)
            | Self::Integer(_)
            | Self::Null
            | Self::Simple(_)
            | Self::Verbatim { .. } => (&[], &[]),
        }
    }

    fn verbatim(content: &'a [u8]) -> Self {
        match content {
            [a, b, c, b':', text @ ..] => Self::Verbatim {
                format: [*a, *b, *c],
                text,
            },
            // never reached, because the scanner accepts no other form
            other => Self::Bulk(other),
        }
    }
}

impl PartialEq for Value<'_> {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Array(a), Self::Array(b))
            | (Self::Push(a), Self::Push(b))
            | (Self::Set(a), Self::Set(b)) => a == b,
            (Self::BigNumber(a), Self::BigNumber(b))
            | (Self::Bulk(a), Self::Bulk(b))
            | (Self::BulkError(a), Self::BulkError(b))
            | (Self::Error(a), Self::Error(b))
            | (Self::Simple(a), Self::Simple(b)) => a == b,
            (Self::Boolean(a), Self::Boolean(b)) => a == b,
            (Self::Double(a), Self::Double(b)) => a.to_bits() == b.to_bits(),
            (Self::Integer(a), Self::Integer(b)) => a == b,
            (Self::Map(a), Self::Map(b)) => a == b,
            (Self::Null, Self::Null) => true,
            (
                Self::Verbatim { format, text },
                Self::Verbatim {
                    format: other_format,
                    text: other_text,
                },
            ) => format == other_format && text == other_text,
            _ => false,
        }
    }
}

impl Eq for Value<'_> {}

impl fmt::Debug for Value<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Shown(*self, SHOWN_DEPTH).fmt(f)
    }
}

impl fmt::Debug for Items<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Shown(*self, SHOWN_DEPTH).fmt(f)
    }
}

impl fmt::Debug for Pairs<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Shown(*self, SHOWN_DEPTH).fmt(f)
    }
}

/// A value to format, and the number of levels to show.
struct Shown<T>(T, usize);

impl fmt::Debug for Shown<Value<'_>> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(value, depth) = *self;
        let mut text = |name, text: &[u8]| write!(f, "{name}(b\"{}\")", text.escape_ascii());
        match value {
            Value::BigNumber(digits) => text("BigNumber", digits),
            Value::Bulk(bytes) => text("Bulk", bytes),
            Value::BulkError(bytes) => text("BulkError", bytes),
            Value::Error(bytes) => text("Error", bytes),
            Value::Simple(bytes) => text("Simple", bytes),
            Value::Array(items) => f.debug_tuple("Array").field(&Shown(items, depth)).finish(),
            Value::Push(items) => f.debug_tuple("Push").field(&Shown(items, depth)).finish(),
            Value::Set(items) => f.debug_tuple("Set").field(&Shown(items, depth)).finish(),
            Value::Map(pairs) => f.debug_tuple("Map").field(&Shown(pairs, depth)).finish(),
            Value::Boolean(truth) => f.debug_tuple("Boolean").field(&truth).finish(),
            Value::Double(number) => f.debug_tuple("Double").field(&number).finish(),
            Value::Integer(number) => f.debug_tuple("Integer").field(&number).finish(),
            Value::Null => f.write_str("Null"),
            Value::Verbatim { format, text } => {
                let (format, text) = (format.escape_ascii(), text.escape_ascii());
                write!(f, "Verbatim(b\"{format}:{text}\")")
            }
        }
    }
}

impl fmt::Debug for Shown<Items<'_>> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(below) = self.1.checked_sub(1) else {
            return f.write_str("..");
        };
        let items = self.0.map(|item| Shown(item, below));
        f.debug_list().entries(items).finish()
    }
}

impl fmt::Debug for Shown<Pairs<'_>> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(below) = self.1.checked_sub(1) else {
            return f.write_str("..");
        };
        let pairs = self.0;
        let pairs = pairs.map(|(key, value)| (Shown(key, below), Shown(value, below)));
        f.debug_map().entries(pairs).finish()
    }
}
