//! Names of nodes and of connections, and sets of nodes.

use core::fmt;

/// The most nodes that one client can use.
pub const MAX_NODES: usize = 64;

/// A node: its index in [`Config::nodes`](crate::Config::nodes), from 0 to 63. In a cluster, the client numbers the nodes itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(u8);

impl NodeId {
    /// The node with this index. `None` from [`MAX_NODES`] on.
    #[must_use]
    pub const fn new(index: usize) -> Option<Self> {
        if index < MAX_NODES {
            #[expect(clippy::cast_possible_truncation, reason = "below 64")]
            Some(Self(index as u8))
        } else {
            None
        }
    }

    /// The index of the node, from 0 to 63.
    #[must_use]
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {}", self.0)
    }
}

/// A connection to a node. Each connection of a [`CoreClient`](crate::CoreClient) has a different name. So the client can
/// recognise and ignore late input from a connection that was replaced.
///
/// As an integer, it fits where event loops keep a token: mio's `Token`, the data of an epoll or `io_uring` entry, or a C
/// interface.
///
/// ```
/// use quorlock_core::{CoreClient, ClientId, Config, Conn, Instant, NodeConfig, Output};
///
/// let mut random = [0; 16];
/// getrandom::fill(&mut random)?;
/// let config = Config::new([NodeConfig::new("a:6379")], ClientId::from_random(random), 7);
/// let mut client = CoreClient::new(config, Instant::ORIGIN)?;
/// let Output::Connect(conn) = client.poll() else { panic!() };
/// let token = conn.to_bits();
/// assert_eq!(Conn::from_bits(token), conn);
/// # Ok::<_, Box<dyn core::error::Error>>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Conn(u64);

impl Conn {
    /// The connection to `node` that is number `count` of its client.
    pub(crate) const fn new(node: NodeId, count: u64) -> Self {
        Self(count * MAX_NODES as u64 + node.index() as u64)
    }

    /// The node of this connection.
    #[must_use]
    #[expect(clippy::cast_possible_truncation, reason = "below 64")]
    pub const fn node(self) -> NodeId {
        NodeId((self.0 % MAX_NODES as u64) as u8)
    }

    /// The connection as an integer, which is below 2^32 for the first 67 million connections of a client.
    #[must_use]
    pub const fn to_bits(self) -> u64 {
        self.0
    }

    /// The connection that [`to_bits`](Self::to_bits) has turned into this integer. Other integers name no connection, and input
    /// for them is ignored.
    #[must_use]
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }
}

impl fmt::Debug for Conn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.0 / MAX_NODES as u64;
        write!(f, "Conn({} of {})", count, self.node())
    }
}

/// A set of nodes, stored in 64 bits.
///
/// ```
/// use quorlock_core::{NodeId, NodeSet};
///
/// let mut set = NodeSet::first(3);
/// set.remove(NodeId::new(1).unwrap());
/// assert_eq!(set.len(), 2);
/// assert_eq!(set.iter().map(NodeId::index).collect::<Vec<_>>(), [0, 2]);
/// ```
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct NodeSet(u64);

impl NodeSet {
    /// A set without nodes.
    pub const EMPTY: Self = Self(0);

    /// The nodes from 0 to `count - 1`, but at most 64.
    #[must_use]
    pub const fn first(count: usize) -> Self {
        if count >= MAX_NODES {
            Self(u64::MAX)
        } else {
            Self((1 << count) - 1)
        }
    }

    /// Adds a node. Returns false if it was already in the set.
    pub const fn insert(&mut self, node: NodeId) -> bool {
        let before = self.0;
        self.0 |= 1 << node.0;
        before != self.0
    }

    /// Removes a node. Returns false if it was not in the set.
    pub const fn remove(&mut self, node: NodeId) -> bool {
        let before = self.0;
        self.0 &= !(1 << node.0);
        before != self.0
    }

    /// Whether the node is in the set.
    #[must_use]
    pub const fn contains(self, node: NodeId) -> bool {
        self.0 & (1 << node.0) != 0
    }

    /// The number of nodes.
    #[must_use]
    pub const fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    /// Whether the set has no nodes.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The nodes that are in one set or in both.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// The nodes that are in both sets.
    #[must_use]
    pub const fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// The nodes of this set that are not in the other one.
    #[must_use]
    pub const fn difference(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Iterates over the nodes, starting with the lowest.
    #[must_use]
    pub const fn iter(self) -> NodeSetIter {
        NodeSetIter(self)
    }
}

impl fmt::Debug for NodeSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set()
            .entries(self.iter().map(NodeId::index))
            .finish()
    }
}

impl From<NodeId> for NodeSet {
    fn from(node: NodeId) -> Self {
        Self(1 << node.0)
    }
}

impl FromIterator<NodeId> for NodeSet {
    fn from_iter<I: IntoIterator<Item = NodeId>>(nodes: I) -> Self {
        let mut set = Self::EMPTY;
        for node in nodes {
            set.insert(node);
        }
        set
    }
}

impl IntoIterator for NodeSet {
    type Item = NodeId;
    type IntoIter = NodeSetIter;

    fn into_iter(self) -> NodeSetIter {
        self.iter()
    }
}

/// An iterator over a [`NodeSet`], starting with the lowest node.
#[derive(Clone, Debug)]
pub struct NodeSetIter(NodeSet);

impl Iterator for NodeSetIter {
    type Item = NodeId;

    fn next(&mut self) -> Option<NodeId> {
        let node = NodeId::new(self.0.0.trailing_zeros() as usize)?;
        self.0.remove(node);
        Some(node)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.0.len(), Some(self.0.len()))
    }
}

impl ExactSizeIterator for NodeSetIter {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_known_how_many_nodes_are_left_to_walk() {
        let mut nodes = NodeSet::first(3).iter();
        for left in [3, 2, 1, 0] {
            assert_eq!(nodes.size_hint(), (left, Some(left)));
            assert_eq!(nodes.next().is_some(), left > 0);
        }
    }
}
