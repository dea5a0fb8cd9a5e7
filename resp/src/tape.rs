//! The tape: the flat form of a decoded reply. It has one entry of 16 bytes for each value, and parents come before their
//! children.

/// The type of an entry. Types with children come last, so that one comparison finds them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
// 32 bits, so that an entry has no padding, and is copied in whole words.
#[repr(u32)]
pub(crate) enum Tag {
    Null,
    Integer,
    Boolean,
    Double,
    Simple,
    Error,
    Bulk,
    BulkError,
    BigNumber,
    Verbatim,
    Array,
    Set,
    Push,
    Map,
    /// A map that annotates the next value. It does not count as an element of its parent.
    Attribute,
}

impl Tag {
    /// Whether entries of this type can have children. The next `span` entries are the children and everything below them.
    #[inline]
    pub(crate) const fn is_aggregate(self) -> bool {
        self as u32 >= Self::Array as u32
    }

    /// Whether the children are keys and values in turn.
    #[inline]
    pub(crate) const fn is_paired(self) -> bool {
        matches!(self, Self::Map | Self::Attribute)
    }
}

/// One value. The meaning of `len` and `value` depends on the type:
///
/// | type | `len` | `value` |
/// |---|---|---|
/// | text | length of the text | position of the text in the frame |
/// | integer, boolean, double | 0 | its bits |
/// | null | 0 | 1 for `*-1`, otherwise 0 |
/// | array or map, complete | number of children | number of all entries below it |
/// | array or map, incomplete | number of children | see [`TapeEntry::opened`] |
///
/// An entry stores how many entries are below it, and no index into the tape. So the children of any entry form a valid tape on
/// their own.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TapeEntry {
    pub(crate) value: u64,
    pub(crate) len: u32,
    pub(crate) tag: Tag,
}

// So a cache line has four entries, and a tape needs at most 16 bytes for every 3 bytes received.
const _: () = assert!(size_of::<TapeEntry>() == 16);

impl TapeEntry {
    pub(crate) const NULL: Self = Self::scalar(Tag::Null, 0);

    /// `*-1`. A proxy must not pass it on as a null string.
    pub(crate) const NULL_ARRAY: Self = Self::scalar(Tag::Null, 1);

    #[inline]
    pub(crate) const fn scalar(tag: Tag, bits: u64) -> Self {
        Self {
            value: bits,
            len: 0,
            tag,
        }
    }

    #[inline]
    pub(crate) const fn text(tag: Tag, offset: usize, len: u32) -> Self {
        Self {
            value: offset as u64,
            len,
            tag,
        }
    }

    /// An array or map that is still being read. `parent` is the index of the array or map around it. That parent waits for
    /// `left` more children, including this one. So the incomplete entries also serve as the stack of the scanner.
    ///
    /// `u32::MAX` means that there is no parent. No index is that large, because the number of elements is smaller.
    #[inline]
    pub(crate) const fn opened(tag: Tag, children: u32, parent: usize, left: u32) -> Self {
        Self {
            value: ((parent as u64) << 32) | left as u64,
            len: children,
            tag,
        }
    }

    /// The index of the parent. Only for an incomplete entry.
    #[inline]
    pub(crate) fn parent(&self) -> usize {
        usize::try_from(self.value >> 32).unwrap_or(usize::MAX)
    }

    /// How many children the parent waits for, including this one. Only for an incomplete entry.
    #[inline]
    pub(crate) const fn left_in_parent(&self) -> u32 {
        (self.value & 0xffff_ffff) as u32
    }

    /// The number of entries below this one; 0 for a single value.
    #[inline]
    pub(crate) fn span(&self) -> usize {
        if self.tag.is_aggregate() {
            usize::try_from(self.value).unwrap_or(usize::MAX)
        } else {
            0
        }
    }

    /// The text of this entry. `frame` must be the frame that it was read from.
    #[inline]
    pub(crate) fn text_in<'a>(&self, frame: &'a [u8]) -> &'a [u8] {
        // the range is always valid, because the scanner has seen these bytes
        let start = usize::try_from(self.value).unwrap_or(usize::MAX);
        let len = usize::try_from(self.len).unwrap_or(usize::MAX);
        frame
            .get(start..)
            .and_then(|tail| tail.get(..len))
            .unwrap_or_default()
    }
}
