//! The 16,384 hash slots of a cluster: which slot a key is in, and which node has the slot.
//!
//! Source: the Redis cluster specification, "Key distribution model" and "Hash tags".

use alloc::vec;
use alloc::vec::Vec;

use crate::keys::crc16;
use crate::nodes::id::{NodeId, NodeSet};
use crate::quorum::Group;

/// A hash slot: the keys of a slot are always on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HashSlot(u16);

impl HashSlot {
    /// The number of hash slots.
    pub const COUNT: u16 = 16_384;

    /// The slot with this number; `None` from [`COUNT`](Self::COUNT) on.
    #[must_use]
    pub const fn new(number: u16) -> Option<Self> {
        if number < Self::COUNT {
            Some(Self(number))
        } else {
            None
        }
    }

    /// The slot of a key. If the key has a hash tag, only the tag counts.
    #[must_use]
    pub fn of(key: &[u8]) -> Self {
        Self(crc16(0, hash_tag(key).unwrap_or(key)) % Self::COUNT)
    }

    /// The number of the slot, below [`COUNT`](Self::COUNT).
    #[must_use]
    pub const fn number(self) -> u16 {
        self.0
    }
}

/// The hash tag of a key: the text between the first `{` and the next `}`, unless it is empty.
#[must_use]
pub fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let mut after_open = key.splitn(2, |byte| *byte == b'{').skip(1);
    let rest = after_open.next()?;
    let length = rest.iter().position(|byte| *byte == b'}')?;
    rest.get(..length).filter(|tag| !tag.is_empty())
}

/// Returns a suffix that puts a name into `slot`: a colon and three letters or digits. `name` has the parts of the name before
/// that suffix. The name must not have a hash tag.
pub(crate) fn ending_for_slot(slot: HashSlot, name: &[&[u8]]) -> [u8; 4] {
    let crc = name.iter().fold(0, |crc, part| crc16(crc, part));
    let [a, b, c] = letters(crc16(crc, b":"), slot.0).unwrap_or_default();
    [b':', a, b, c]
}

/// Three letters or digits that lead from this checksum to one of the checksums of the slot. They always exist: a test tries
/// every checksum.
fn letters(crc: u16, slot: u16) -> Option<[u8; 3]> {
    let mut first_letters = (b'0'..=b'z').filter(u8::is_ascii_alphanumeric);
    first_letters.find_map(|first| {
        let crc = crc16(crc, &[first]);
        (0..4).find_map(|quarter| {
            // exactly one pair of bytes leads from one checksum to another
            let wanted = before_two_zeros(slot + quarter * HashSlot::COUNT);
            let [second, third] = (crc ^ wanted).to_be_bytes();
            let readable = second.is_ascii_alphanumeric() && third.is_ascii_alphanumeric();
            readable.then_some([first, second, third])
        })
    })
}

/// The checksum from which two zero bytes lead to `crc`.
fn before_two_zeros(crc: u16) -> u16 {
    (0..16).fold(crc, |crc, _| {
        if crc & 1 == 1 {
            (crc ^ 0x1021) >> 1 | 0x8000
        } else {
            crc >> 1
        }
    })
}

/// The primary of each slot, with one entry for each slot. So it takes one step to look up a primary, or to learn a `MOVED`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SlotMap {
    primaries: Vec<Option<NodeId>>,
    /// How many slots have a primary.
    assigned: usize,
}

impl SlotMap {
    /// A map without any primaries.
    pub(crate) fn new() -> Self {
        Self {
            primaries: vec![None; usize::from(HashSlot::COUNT)],
            assigned: 0,
        }
    }

    /// The primary of a slot; `None` if it has none or the primary is not known.
    pub(crate) fn primary(&self, slot: HashSlot) -> Option<NodeId> {
        *self.primaries.get(usize::from(slot.number()))?
    }

    /// The voters of a key. If the primary of its slot is not known, this is one of the `usable` nodes, which will name
    /// the primary. If no node is usable, the group has `all` nodes, and needs one vote.
    pub(crate) fn group(&self, key: &[u8], usable: NodeSet, all: NodeSet) -> Group {
        let guess = || usable.iter().next();
        let voter = self.primary(HashSlot::of(key)).or_else(guess);
        Group::new(voter.map_or(all, NodeSet::from), 1)
    }

    /// Assigns the slots from `first` to `last`, including both, to a node.
    pub(crate) fn assign(&mut self, first: HashSlot, last: HashSlot, node: NodeId) {
        let range = usize::from(first.number())..=usize::from(last.number());
        for primary in self.primaries.get_mut(range).into_iter().flatten() {
            self.assigned += usize::from(primary.replace(node).is_none());
        }
    }

    /// All nodes that have slots.
    pub(crate) fn nodes(&self) -> NodeSet {
        self.primaries.iter().copied().flatten().collect()
    }

    /// Whether these nodes have more than half of all slots.
    pub(crate) fn gives_most_slots_to(&self, nodes: NodeSet) -> bool {
        let primaries = self.primaries.iter().flatten();
        primaries.filter(|it| nodes.contains(**it)).count() * 2 > self.primaries.len()
    }

    /// Whether each slot has a primary.
    pub(crate) fn is_whole(&self) -> bool {
        self.assigned == self.primaries.len()
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_the_servers() {
        // CLUSTER KEYSLOT of redis-server 7.0
        for (key, slot) in [
            ("", 0),
            ("123456789", 12_739),
            ("foo", 12_182),
            ("bar", 5_061),
            ("{user1000}.following", 3_443),
            ("{user1000}.followers", 3_443),
            ("foo{}{bar}", 8_363),
            ("foo{{bar}}zap", 4_015),
            ("foo{bar}{zap}", 5_061),
        ] {
            assert_eq!(HashSlot::of(key.as_bytes()).number(), slot, "{key}");
        }
    }

    #[test]
    fn the_tag_is_the_first_that_is_not_empty() {
        for (key, tag) in [
            ("job", None),
            ("a{b}c", Some("b")),
            ("a{}c{d}", None),
            ("a{b", None),
            ("a}b{c}", Some("c")),
            ("{{b}}", Some("{b")),
        ] {
            assert_eq!(hash_tag(key.as_bytes()), tag.map(str::as_bytes), "{key}");
        }
    }
    #[test]
    fn three_letters_lead_from_any_name_to_any_slot() {
        for crc in 0..=u16::MAX {
            let letters = letters(crc, 0).unwrap_or_default();
            assert!(letters.iter().all(u8::is_ascii_alphanumeric), "{crc}");
            assert_eq!(crc16(crc, &letters) % HashSlot::COUNT, 0, "{crc}");
        }
    }

    fn slot(number: u16) -> HashSlot {
        HashSlot::new(number).unwrap()
    }

    fn node(index: usize) -> NodeId {
        NodeId::new(index).unwrap()
    }

    #[test]
    fn the_last_assignment_of_a_slot_counts() {
        let mut map = SlotMap::new();
        assert_eq!((map.primary(slot(0)), map.nodes()), (None, NodeSet::EMPTY));
        map.assign(slot(0), slot(8_000), node(0));
        // overlaps, and leaves a hole
        map.assign(slot(7_000), slot(16_381), node(5));
        map.assign(slot(16_383), slot(16_383), node(63));
        // a reversed range assigns nothing
        map.assign(slot(9), slot(3), node(1));
        for (number, primary) in [
            (0, Some(0)),
            (5, Some(0)),
            (6_999, Some(0)),
            (7_000, Some(5)),
            (16_381, Some(5)),
            (16_382, None),
            (16_383, Some(63)),
        ] {
            assert_eq!(map.primary(slot(number)), primary.map(node), "{number}");
        }
        assert_eq!(map.nodes(), [0, 5, 63].map(node).into_iter().collect());
        assert!(!map.is_whole());
        map.assign(slot(16_382), slot(16_382), node(5));
        assert!(map.is_whole());
    }
}
