//! Why nodes have not granted a lock.

use alloc::vec::Vec;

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
    pub(crate) problem: Problem,
}

impl Refusals {
    pub(crate) const NONE: Self = Self(Vec::new());

    pub(crate) fn note(&mut self, node: NodeId, at: Instant, problem: Problem) {
        let refusal = LastRefusal { node, at, problem };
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
