//! A deadline for each index, in a heap that can find and change each one.
//!
//! The sets of the standard library would allocate for nearly every lock. A heap that keeps replaced deadlines until they are due
//! grows too much (measured: 750,000 of them).

use alloc::vec::Vec;

use crate::time::Instant;

const ABSENT: u32 = u32::MAX;

/// A binary heap. It sets and clears deadlines in O(log n), and finds the first one in O(1).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Timers {
    heap: Vec<HeapEntry>,
    /// The place of each index in `heap`, or `ABSENT`.
    places: Vec<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct HeapEntry {
    at: Instant,
    slot: u32,
}

impl Timers {
    /// The earliest deadline.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.heap.first().map(|entry| entry.at)
    }

    /// Sets the deadline of an index; `NEVER` clears it.
    pub(crate) fn set(&mut self, slot: usize, at: Instant) {
        if at == Instant::NEVER {
            self.clear(slot);
            return;
        }
        let Ok(number) = u32::try_from(slot) else {
            return;
        };
        let entry = HeapEntry { at, slot: number };
        match self.place(slot) {
            Some(place) if self.heap.get(place) == Some(&entry) => {}
            Some(place) => self.settle(place, entry),
            None => {
                if self.places.len() <= slot {
                    self.places.resize(slot + 1, ABSENT);
                }
                self.heap.push(entry);
                self.settle(self.heap.len() - 1, entry);
            }
        }
    }

    fn clear(&mut self, slot: usize) {
        if let Some(place) = self.place(slot)
            && let Some(last) = self.heap.pop()
        {
            if let Some(number) = self.places.get_mut(slot) {
                *number = ABSENT;
            }
            if place < self.heap.len() {
                self.settle(place, last);
            }
        }
    }

    /// Takes the first deadline, if it is not after `now`, and returns its index.
    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<usize> {
        let entry = self.heap.first().filter(|entry| entry.at <= now)?;
        let slot = entry.slot as usize;
        self.clear(slot);
        Some(slot)
    }

    /// The deadline of an index.
    pub(crate) fn get(&self, slot: usize) -> Option<Instant> {
        self.heap.get(self.place(slot)?).map(|entry| entry.at)
    }

    fn place(&self, slot: usize) -> Option<usize> {
        let place = *self.places.get(slot)?;
        (place != ABSENT).then_some(place as usize)
    }

    /// Puts an entry into the heap, at `place` or where it belongs above or below.
    fn settle(&mut self, mut place: usize, entry: HeapEntry) {
        while let Some(parent) = place.checked_sub(1).map(|it| it / 2)
            && let Some(above) = self.heap.get(parent).filter(|above| entry < **above)
        {
            self.put(place, *above);
            place = parent;
        }
        loop {
            let left = 2 * place + 1;
            let (child, below) = match self.heap.get(left..) {
                Some([first, second, ..]) if second < first => (left + 1, *second),
                Some([first, ..]) => (left, *first),
                _ => break,
            };
            if entry < below {
                break;
            }
            self.put(place, below);
            place = child;
        }
        self.put(place, entry);
    }

    fn put(&mut self, place: usize, entry: HeapEntry) {
        if let Some(there) = self.heap.get_mut(place)
            && let Some(number) = self.places.get_mut(entry.slot as usize)
        {
            *there = entry;
            *number = u32::try_from(place).unwrap_or(ABSENT);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::random::Random;
    use alloc::collections::BTreeMap;
    use core::time::Duration;

    #[test]
    fn agrees_with_an_ordered_map() {
        let mut random = Random::new(1);
        let mut timers = Timers::default();
        let mut model = BTreeMap::new();
        for _ in 0..50_000 {
            let slot = (random.next() % 50) as usize;
            let at = Instant::since_origin(Duration::from_nanos(random.next() % 1_000));
            match random.next() % 4 {
                0 => {
                    timers.clear(slot);
                    model.remove(&slot);
                }
                1 => {
                    let due = timers.pop_due(at);
                    let expected = model.iter().map(|(slot, at)| (*at, *slot)).min();
                    let expected = expected.filter(|(first, _)| *first <= at);
                    assert_eq!(due, expected.map(|(_, slot)| slot));
                    due.map(|slot| model.remove(&slot));
                }
                _ => {
                    timers.set(slot, at);
                    model.insert(slot, at);
                }
            }
            assert_eq!(timers.next(), model.values().min().copied());
            assert_eq!(timers.get(slot), model.get(&slot).copied());
            assert!(timers.heap.len() == model.len(), "no stale entries");
        }
        timers.set(7, Instant::NEVER);
        assert_eq!(timers.get(7), None);
    }
}
