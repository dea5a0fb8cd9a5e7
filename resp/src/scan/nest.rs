//! The arrays and maps that are not complete yet. Their stack is part of the tape. This module does not read bytes.

use alloc::vec::Vec;

use crate::error::DecodeErrorKind;
use crate::limits::DecodeLimits;
use crate::tape::{Tag, TapeEntry};

/// A tape that may have incomplete arrays and maps.
#[derive(Debug)]
pub(super) struct Nest {
    /// The tape, and unused entries after it. The length of the tape is in `len` and not in the `Vec`, so that the fast path can
    /// keep it in a register.
    pub(super) room: Vec<TapeEntry>,
    /// The length of the tape.
    pub(super) len: usize,
    pub(super) level: Level,
    pub(super) elements: usize,
}

/// The innermost incomplete array or map. It is separate from the tape, so that a loop can keep it in registers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Level {
    /// The index of its entry. If everything is complete, an index that no tape has.
    open: usize,
    /// How many children are missing. Outside of all arrays and maps, this is 1: the value of the frame itself.
    pub(super) left: u32,
    /// How many arrays and maps are incomplete.
    pub(super) depth: usize,
}

/// The capacity that a tape keeps between frames (2 MiB). Anything beyond that is freed after a huge reply.
const WARM_ENTRIES: usize = 1 << 17;

const FIRST_ENTRIES: usize = 16;

impl Nest {
    pub(super) const fn new() -> Self {
        Self {
            room: Vec::new(),
            len: 0,
            level: Level::OUTSIDE,
            elements: 0,
        }
    }

    /// Starts a new frame, and keeps the memory.
    #[inline]
    pub(super) fn clear(&mut self) {
        self.len = 0;
        if !(FIRST_ENTRIES..=WARM_ENTRIES).contains(&self.room.len()) {
            self.make_room(self.room.len().clamp(FIRST_ENTRIES, WARM_ENTRIES));
        }
        self.level = Level::OUTSIDE;
        self.elements = 0;
    }

    /// Adds a value without children. Returns true if that completes the frame.
    #[inline]
    pub(super) fn add(&mut self, entry: TapeEntry) -> bool {
        self.push(entry);
        self.level.fill(&mut self.room, self.len)
    }

    /// Appends an entry. [`clear`](Self::clear) has made room for the first one.
    fn push(&mut self, entry: TapeEntry) {
        if self.len == self.room.len() {
            self.make_room(self.len * 2);
        }
        if let Some(place) = self.room.get_mut(self.len) {
            *place = entry;
            self.len += 1;
        }
    }

    #[cold]
    fn make_room(&mut self, entries: usize) {
        self.room
            .reserve_exact(entries.saturating_sub(self.room.len()));
        self.room.resize(entries, TapeEntry::NULL);
        self.room.shrink_to(entries);
    }

    /// Adds an array or map with this many children. Returns true if it is empty and completes the frame.
    pub(super) fn open(
        &mut self,
        tag: Tag,
        children: u64,
        limits: &DecodeLimits,
    ) -> Result<bool, DecodeErrorKind> {
        if self.level.depth >= limits.depth {
            return Err(DecodeErrorKind::DepthLimit);
        }
        let own_slot = usize::from(tag == Tag::Attribute);
        let count = usize::try_from(children).unwrap_or(usize::MAX);
        self.elements = self.elements.saturating_add(count).saturating_add(own_slot);
        if self.elements > limits.elements {
            return Err(DecodeErrorKind::ElementLimit);
        }
        let children = u32::try_from(children).map_err(|_| DecodeErrorKind::ElementLimit)?;
        if children > 0 {
            let entry = self.level.open(self.len, tag, children);
            self.push(entry);
            return Ok(false);
        }
        let entry = TapeEntry::scalar(tag, 0);
        if tag == Tag::Attribute {
            self.push(entry);
            return Ok(false);
        }
        Ok(self.add(entry))
    }
}

impl Level {
    /// The state at the start of a frame.
    const OUTSIDE: Self = Self {
        open: usize::MAX,
        left: 1,
        depth: 0,
    };

    /// Starts an array or map with at least one child. The caller stores the entry at the index `at`.
    #[inline]
    pub(super) fn open(&mut self, at: usize, tag: Tag, children: u32) -> TapeEntry {
        let entry = TapeEntry::opened(tag, children, self.open, self.left);
        *self = Self {
            open: at,
            left: children,
            depth: self.depth + 1,
        };
        entry
    }

    /// Counts a value that is now complete; the tape has `len` entries. This may complete the array or map around it, and
    /// those around that. Returns true if the frame is complete.
    #[inline]
    pub(super) fn fill(&mut self, tape: &mut [TapeEntry], len: usize) -> bool {
        loop {
            if self.left > 1 {
                self.left -= 1;
                return false;
            }
            let below = len.wrapping_sub(self.open).wrapping_sub(1);
            let Some(entry) = tape.get_mut(self.open) else {
                return true;
            };
            *self = Self {
                open: entry.parent(),
                left: entry.left_in_parent(),
                depth: self.depth - 1,
            };
            entry.value = below as u64;
            if entry.tag == Tag::Attribute {
                // an attribute does not count as a child, because the value that it annotates follows
                return false;
            }
        }
    }
}
