//! Why nodes have not granted a lock.

use alloc::vec::Vec;

use super::round::Round;
use crate::nodes::id::NodeId;
use crate::nodes::problem::Problem;
use crate::time::Instant;

/// The last refusal of each node, for error reports and for the pauses.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Refusals(Vec<LastRefusal>);

/// The last refusal of a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct LastRefusal {
    pub(crate) node: NodeId,
    pub(crate) at: Instant,
    /// The [number](Round::number) of the round. The time can't tell that, because a round may start at the time of a refusal.
    pub(crate) round: u64,
    pub(crate) problem: Problem,
}

impl LastRefusal {
    /// Whether the node has refused in this round or in a later one.
    pub(crate) const fn is_since(&self, round: &Round) -> bool {
        self.round >= round.number()
    }
}

impl Refusals {
    pub(crate) const NONE: Self = Self(Vec::new());

    pub(crate) fn note(&mut self, node: NodeId, (at, round): (Instant, u64), problem: Problem) {
        let refusal = LastRefusal {
            node,
            at,
            round,
            problem,
        };
        match self.0.iter_mut().find(|known| known.node == node) {
            Some(known) => *known = refusal,
            None => self.0.push(refusal),
        }
    }

    pub(crate) fn of(&self, node: NodeId) -> Option<&LastRefusal> {
        self.0.iter().find(|refusal| refusal.node == node)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &LastRefusal> {
        self.0.iter()
    }
}
