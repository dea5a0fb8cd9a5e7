//! What earlier rounds of a lock have shown about the nodes and about other clients.

use super::contention::Contention;
use super::deleted_key::FormerOwner;
use super::refusals::Refusals;
use super::round::Round;
use crate::nodes::id::NodeSet;
use crate::quorum::Group;

/// What a lock remembers of earlier rounds. Most locks are free at once, and need no history.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct History {
    pub(crate) contention: Contention,
    /// The last lost round.
    pub(super) last_round: Option<Round>,
    pub(super) refusals: Refusals,
    /// Why nodes could not vote in the last lost round.
    pub(super) outages: Refusals,
    /// The last grant of each node that too few replicas got.
    pub(super) unreplicated: Refusals,
    pub(super) former_owner: FormerOwner,
    /// The highest counter that a node may have for the key, as far as this lock knows.
    pub(super) highest_counter: Option<u64>,
    /// Since the last pause, a round was repeated because its token was too high.
    pub(super) has_lowered_token: bool,
    /// Nodes that have reported a counter far ahead of the clocks since the last pause.
    pub(super) ahead: NodeSet,
    /// How many rounds since the last pause were repeated at once, mostly because the token was too low.
    pub(super) repeats: u32,
    /// Nodes that have granted the lock since the last lost round. If they are late, they are slow, and not frozen.
    pub(super) slow: NodeSet,
}

impl History {
    pub(super) const NONE: Self = Self {
        contention: Contention::NONE,
        last_round: None,
        refusals: Refusals::NONE,
        outages: Refusals::NONE,
        unreplicated: Refusals::NONE,
        former_owner: FormerOwner::NONE,
        highest_counter: None,
        has_lowered_token: false,
        ahead: NodeSet::EMPTY,
        repeats: 0,
        slow: NodeSet::EMPTY,
    };

    /// Whether the nodes must accept a token that is far ahead of their clocks, because no quorum can grant a lower one. A single
    /// node may just be wrong, so it never pushes the tokens ahead.
    pub(super) const fn must_catch_up(&self, group: Group) -> bool {
        self.ahead.len() > 1 && !group.suffices_without(self.ahead)
    }
}
