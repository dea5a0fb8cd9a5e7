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
    /// The position of each index in `heap`, or `ABSENT`.
    positions: Vec<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct HeapEntry {
    at: Instant,
    index: u32,
}

impl HeapEntry {
    /// Orders by deadline, and then by index. Numbers are compared without a branch, which the processor could not predict.
    fn rank(self) -> u128 {
        u128::from(self.at.as_nanos()) << 64 | u128::from(self.index)
    }
}

impl Timers {
    /// The earliest deadline, or `NEVER`.
    pub(crate) fn next(&self) -> Instant {
        self.heap.first().map_or(Instant::NEVER, |entry| entry.at)
    }

    /// Sets the deadline of an index; `NEVER` clears it.
    pub(crate) fn set(&mut self, index: usize, at: Instant) {
        if at == Instant::NEVER {
            self.clear(index);
            return;
        }
        let Ok(number) = u32::try_from(index) else {
            return;
        };
        let entry = HeapEntry { at, index: number };
        match self.position(index) {
            Some(position) if self.heap.get(position) == Some(&entry) => {}
            Some(position) => self.sift(position, entry),
            None => {
                if self.positions.len() <= index {
                    self.positions.resize(index + 1, ABSENT);
                }
                self.heap.push(entry);
                self.sift(self.heap.len() - 1, entry);
            }
        }
    }

    fn clear(&mut self, index: usize) {
        if let Some(position) = self.position(index)
            && let Some(last) = self.heap.pop()
        {
            if let Some(number) = self.positions.get_mut(index) {
                *number = ABSENT;
            }
            if position < self.heap.len() {
                self.sift(position, last);
            }
        }
    }

    /// Takes the first deadline, if it is not after `now`, and returns its index.
    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<usize> {
        let entry = self.heap.first().filter(|entry| entry.at <= now)?;
        let index = entry.index as usize;
        self.clear(index);
        Some(index)
    }

    /// The deadline of an index.
    pub(crate) fn get(&self, index: usize) -> Option<Instant> {
        self.heap.get(self.position(index)?).map(|entry| entry.at)
    }

    fn position(&self, index: usize) -> Option<usize> {
        let position = *self.positions.get(index)?;
        (position != ABSENT).then_some(position as usize)
    }

    /// Puts an entry into the heap, at `position` or where it belongs above or below.
    fn sift(&mut self, mut position: usize, entry: HeapEntry) {
        while let Some(parent) = position.checked_sub(1).map(|it| it / 2)
            && let Some(above) = self.heap.get(parent).filter(|it| entry.rank() < it.rank())
        {
            self.put(position, *above);
            position = parent;
        }
        loop {
            let left = 2 * position + 1;
            let child = match self.heap.get(left..) {
                Some([first, second, ..]) => left + usize::from(second.rank() < first.rank()),
                _ => left,
            };
            let Some(below) = self.heap.get(child).filter(|it| it.rank() < entry.rank()) else {
                break;
            };
            self.put(position, *below);
            position = child;
        }
        self.put(position, entry);
    }

    fn put(&mut self, position: usize, entry: HeapEntry) {
        if let Some(there) = self.heap.get_mut(position)
            && let Some(number) = self.positions.get_mut(entry.index as usize)
        {
            *there = entry;
            *number = u32::try_from(position).unwrap_or(ABSENT);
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
            let index = (random.next() % 50) as usize;
            let at = Instant::since_origin(Duration::from_nanos(random.next() % 1_000));
            match random.next() % 4 {
                0 => {
                    timers.clear(index);
                    model.remove(&index);
                }
                1 => {
                    let due = timers.pop_due(at);
                    let expected = model.iter().map(|(index, at)| (*at, *index)).min();
                    let expected = expected.filter(|(first, _)| *first <= at);
                    assert_eq!(due, expected.map(|(_, index)| index));
                    due.map(|index| model.remove(&index));
                }
                _ => {
                    timers.set(index, at);
                    model.insert(index, at);
                }
            }
            let first = model.values().min().copied();
            assert_eq!(timers.next(), first.unwrap_or(Instant::NEVER));
            assert_eq!(timers.get(index), model.get(&index).copied());
            assert!(timers.heap.len() == model.len(), "no stale entries");
        }
        timers.set(7, Instant::NEVER);
        assert_eq!(timers.get(7), None);
    }
}
