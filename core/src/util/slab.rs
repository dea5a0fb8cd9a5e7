//! A table whose entries have unique names and a timer each.

use alloc::vec::Vec;
use core::num::NonZeroU32;

use super::timers::Timers;
use crate::time::Instant;

/// The name of an entry: its index, and which entry it is at this index. The generation is never 0, so `Option<Id>` is as small as `Id`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Id {
    index: u32,
    generation: NonZeroU32,
}

impl Id {
    /// No entry has this name.
    pub(crate) const NONE: Self = Self {
        index: u32::MAX,
        generation: NonZeroU32::MAX,
    };

    /// The lowest name.
    pub(crate) const MIN: Self = Self {
        index: 0,
        generation: NonZeroU32::MIN,
    };

    pub(crate) const fn index(self) -> usize {
        self.index as usize
    }

    pub(crate) const fn to_bits(self) -> u64 {
        (self.generation.get() as u64 - 1) << 32 | self.index as u64
    }

    #[expect(clippy::cast_possible_truncation, reason = "the halves of the number")]
    pub(crate) const fn from_bits(bits: u64) -> Self {
        Self {
            index: bits as u32,
            generation: NonZeroU32::MIN.saturating_add((bits >> 32) as u32),
        }
    }
}

/// A slab: inserts, finds and removes entries in O(1), and reuses their memory.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Slab<T> {
    entries: Vec<SlabEntry<T>>,
    free: Vec<u32>,
    timers: Timers,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct SlabEntry<T> {
    generation: NonZeroU32,
    value: Option<T>,
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self {
            entries: Vec::new(),
            free: Vec::new(),
            timers: Timers::default(),
        }
    }
}

impl<T> Slab<T> {
    pub(crate) fn len(&self) -> usize {
        self.entries.len() - self.free.len()
    }

    /// Inserts a value, which may contain its own name.
    pub(crate) fn insert(&mut self, value: impl FnOnce(Id) -> T) -> Id {
        if let Some(index) = self.free.pop()
            && let Some(entry) = self.entries.get_mut(index as usize)
        {
            let generation = entry.generation;
            let id = Id { index, generation };
            entry.value = Some(value(id));
            return id;
        }
        let index = u32::try_from(self.entries.len()).unwrap_or(u32::MAX);
        let id = Id {
            index,
            generation: NonZeroU32::MIN,
        };
        if self.entries.len() == self.entries.capacity() {
            // grows by less than `push` would, because entries are large
            self.entries.reserve_exact(4 + self.entries.len() / 4);
        }
        self.entries.push(SlabEntry {
            generation: NonZeroU32::MIN,
            value: Some(value(id)),
        });
        id
    }

    /// The index of an entry; `None` if it was removed. All methods that take an `Id` find their entry through this one.
    fn find(&self, id: Id) -> Option<usize> {
        let entry = self.entries.get(id.index())?;
        (entry.generation == id.generation && entry.value.is_some()).then_some(id.index())
    }

    pub(crate) fn get(&self, id: Id) -> Option<&T> {
        self.entries.get(self.find(id)?)?.value.as_ref()
    }

    pub(crate) fn get_mut(&mut self, id: Id) -> Option<&mut T> {
        let index = self.find(id)?;
        self.entries.get_mut(index)?.value.as_mut()
    }

    /// Drops an entry, if it is still there.
    pub(crate) fn remove(&mut self, id: Id) {
        if let Some(index) = self.find(id)
            && let Some(entry) = self.entries.get_mut(index)
        {
            entry.generation = entry.generation.checked_add(1).unwrap_or(NonZeroU32::MIN);
            entry.value = None;
            self.free.push(id.index);
            self.timers.set(index, Instant::NEVER);
        }
    }

    /// The name of the entry at an index, if there is one.
    pub(crate) fn id_at(&self, index: usize) -> Option<Id> {
        let entry = self.entries.get(index)?;
        entry.value.as_ref()?;
        Some(Id {
            index: u32::try_from(index).ok()?,
            generation: entry.generation,
        })
    }

    /// Sets the timer of an entry; `NEVER` stops it. The timer ends with the entry.
    pub(crate) fn set_timer(&mut self, id: Id, at: Instant) {
        if let Some(index) = self.find(id) {
            self.timers.set(index, at);
        }
    }

    pub(crate) fn has_timer(&self, id: Id) -> bool {
        self.find(id).and_then(|it| self.timers.get(it)).is_some()
    }

    /// When the next timer is due, or `NEVER`.
    pub(crate) fn next_timeout(&self) -> Instant {
        self.timers.next()
    }

    /// Takes the timer that is due first, if it is due at `now`, and returns its entry.
    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<Id> {
        let index = self.timers.pop_due(now)?;
        self.id_at(index)
    }

    /// The names of all entries, for loops that change the table.
    pub(crate) fn ids(&self) -> Vec<Id> {
        let indices = 0..self.entries.len();
        indices.filter_map(|index| self.id_at(index)).collect()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.entries.iter().filter_map(|entry| entry.value.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_never_reused() {
        let mut slab = Slab::default();
        let first = slab.insert(|_| 'a');
        slab.remove(first);
        let second = slab.insert(|_| 'b');
        assert_eq!(first.index(), second.index());
        assert_eq!(slab.get(first), None);
        slab.remove(first);
        assert_eq!(slab.get(second), Some(&'b'));
        assert_eq!(slab.id_at(0), Some(second));
        assert_eq!(slab.len(), 1);
    }
}
