//! Which nodes vote on a key.

use super::slots::{HashSlot, SlotMap};
use crate::nodes::id::{NodeId, NodeSet};
use crate::quorum::Group;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Topology {
    /// The node that has the hash slot of the key.
    Cluster(SlotMap),
    /// All nodes of this group.
    Whole(Group),
}

impl Topology {
    /// A cluster whose slots are not known yet.
    pub(crate) fn cluster() -> Self {
        Self::Cluster(SlotMap::new())
    }

    /// The voters of a key, if they are known.
    pub(crate) fn voters(&self, key: &[u8]) -> Option<NodeSet> {
        match self {
            Self::Cluster(map) => map.primary(HashSlot::of(key)).map(NodeSet::from),
            Self::Whole(group) => Some(group.voters),
        }
    }

    /// The node that has a slot, if it is known.
    pub(crate) fn primary(&self, slot: HashSlot) -> Option<NodeId> {
        match self {
            Self::Cluster(map) => map.primary(slot),
            Self::Whole(_) => None,
        }
    }

    /// Whether the primary of each slot is known.
    pub(crate) fn knows_all_slots(&self) -> bool {
        match self {
            Self::Cluster(map) => map.is_whole(),
            Self::Whole(_) => true,
        }
    }

    /// A slot has moved, as `MOVED` says.
    pub(crate) fn learn_slot(&mut self, slot: HashSlot, primary: NodeId) {
        if let Self::Cluster(map) = self {
            map.assign(slot, slot, primary);
        }
    }

    /// Whether a node may vote on a key.
    pub(crate) fn concerns(&self, key: &[u8], node: NodeId) -> bool {
        self.voters(key).is_none_or(|voters| voters.contains(node))
    }

    /// Whether the nodes are those of a cluster.
    pub(crate) const fn is_cluster(&self) -> bool {
        matches!(self, Self::Cluster(_))
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn a_slot_that_nobody_is_known_to_have_is_asked_for_anywhere() {
        let node = |index| NodeId::new(index).unwrap();
        let (all, usable) = (NodeSet::first(3), [1, 2].map(node).into_iter().collect());
        let mut map = SlotMap::new();
        let slot = HashSlot::of(b"foo");
        let voters = |map: &SlotMap, usable| {
            let group = map.group(b"foo", usable, all);
            assert_eq!(group.needed, 1);
            group.voters
        };
        assert_eq!(voters(&map, NodeSet::EMPTY), all);
        assert_eq!(voters(&map, usable), NodeSet::from_iter([node(1)]));
        map.assign(slot, slot, node(0));
        assert_eq!(voters(&map, usable), NodeSet::first(1), "usable or not");
        let cluster = Topology::Cluster(map);
        assert!(cluster.concerns(b"foo", node(0)) && !cluster.concerns(b"foo", node(1)));
        assert!(cluster.concerns(b"bar", node(1)));
    }
}
