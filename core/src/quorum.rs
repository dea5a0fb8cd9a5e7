//! Counting votes: how many are needed, and whether they are enough.
//!
//! A decision is pending, won or lost, as in raft-rs.

use core::fmt;

use crate::nodes::id::{MAX_NODES, NodeSet};

/// How many nodes must grant a lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Quorum {
    /// All nodes.
    All,
    /// More than half: `n / 2 + 1`. Source: Redlock, in the Redis documentation's
    /// page on distributed locks.
    #[default]
    Majority,
    /// This many nodes. [`Quorum::needed`] refuses fewer than a majority, because two groups of voters could be disjoint.
    Votes(usize),
}

impl Quorum {
    /// How many of `nodes` nodes must vote yes. `None` if two quorums could be disjoint, if there are too few nodes, or if
    /// `nodes` is 0 or above [`MAX_NODES`].
    ///
    /// ```
    /// use quorlock_core::Quorum;
    ///
    /// assert_eq!(Quorum::Majority.needed(5), Some(3));
    /// assert_eq!(Quorum::Majority.needed(2), Some(2));
    /// assert_eq!(Quorum::Votes(2).needed(5), None);
    /// ```
    #[must_use]
    pub const fn needed(self, nodes: usize) -> Option<usize> {
        if nodes == 0 || nodes > MAX_NODES {
            return None;
        }
        let majority = nodes / 2 + 1;
        match self {
            Self::All => Some(nodes),
            Self::Majority => Some(majority),
            Self::Votes(votes) if votes >= majority && votes <= nodes => Some(votes),
            Self::Votes(_) => None,
        }
    }
}

impl fmt::Display for Quorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("all"),
            Self::Majority => f.write_str("majority"),
            Self::Votes(votes) => votes.fmt(f),
        }
    }
}

/// What the votes so far decide.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Decision {
    /// Too few nodes can still vote yes.
    Lost,
    /// Further votes can change the result.
    Pending,
    /// Enough nodes have voted yes.
    Won,
}

/// The voters of a key, and how many of them must vote yes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Group {
    pub(crate) voters: NodeSet,
    pub(crate) needed: usize,
}

impl Group {
    pub(crate) const fn new(voters: NodeSet, needed: usize) -> Self {
        Self { voters, needed }
    }

    /// Counts the votes of this group: `yes` and `no` are the nodes that have voted.
    pub(crate) const fn decide(self, yes: NodeSet, no: NodeSet) -> Decision {
        if yes.len() >= self.needed {
            Decision::Won
        } else if self.voters.difference(no).len() < self.needed {
            Decision::Lost
        } else {
            Decision::Pending
        }
    }

    /// Whether these nodes are enough for a quorum.
    pub(crate) const fn suffices_with(self, nodes: NodeSet) -> bool {
        self.voters.intersection(nodes).len() >= self.needed
    }

    /// Whether the other nodes are enough for a quorum.
    pub(crate) const fn suffices_without(self, without: NodeSet) -> bool {
        self.voters.difference(without).len() >= self.needed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn needed_votes_make_any_two_quorums_meet() {
        for nodes in 1..=MAX_NODES {
            for votes in 0..=MAX_NODES + 1 {
                let accepted = Quorum::Votes(votes).needed(nodes).is_some();
                assert_eq!(
                    accepted,
                    2 * votes > nodes && votes <= nodes,
                    "{votes} of {nodes}"
                );
            }
            assert!(2 * Quorum::Majority.needed(nodes).unwrap_or(0) > nodes);
            assert_eq!(Quorum::All.needed(nodes), Some(nodes));
        }
        assert_eq!(Quorum::All.needed(0), None);
        assert_eq!(Quorum::All.needed(MAX_NODES + 1), None);
    }

    #[test]
    fn decisions_from_a_table() {
        use Decision::{Lost, Pending, Won};
        let table = [
            // nodes, needed, yes, no, decision
            (1, 1, 0, 0, Pending),
            (1, 1, 1, 0, Won),
            (1, 1, 0, 1, Lost),
            (2, 2, 1, 0, Pending),
            (2, 2, 1, 1, Lost),
            (3, 2, 1, 1, Pending),
            (3, 2, 2, 0, Won),
            (3, 2, 2, 1, Won),
            (3, 2, 0, 2, Lost),
            (5, 3, 2, 2, Pending),
            (5, 3, 3, 2, Won),
            (5, 3, 2, 3, Lost),
            (5, 5, 4, 1, Lost),
            (64, 33, 33, 31, Won),
            (64, 33, 32, 32, Lost),
        ];
        for (nodes, needed, yes, no, decision) in table {
            let all_yes = NodeSet::first(yes);
            let all_no = NodeSet::first(yes + no).difference(all_yes);
            assert_eq!(
                Group::new(NodeSet::first(nodes), needed).decide(all_yes, all_no),
                decision,
                "{yes}+{no} of {nodes}"
            );
        }
    }
}
