//! What earlier rounds of a lock have shown about the nodes and about other clients.

use alloc::vec::Vec;
use core::cmp::Reverse;

use super::contention::Contention;
use super::context::Context;
use super::deleted_key::FormerOwner;
use super::refusals::Refusals;
use super::round::Round;
use crate::nodes::id::{NodeId, NodeSet};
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
    /// The counters far ahead of the clocks that nodes have reported since the last pause, the highest first.
    pub(super) ahead: Vec<(NodeId, u64)>,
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
        ahead: Vec::new(),
        repeats: 0,
        slow: NodeSet::EMPTY,
    };

    /// Keeps a round that another one will follow, and why nodes could not vote in it.
    pub(super) fn note_round(&mut self, cx: &Context, round: Round) {
        self.last_round = Some(round);
        self.outages = Refusals::NONE;
        for (node, problem) in cx.nodes.problems(round.failed, cx.now) {
            self.outages.note(node, (cx.now, round.number()), problem);
        }
    }

    /// Notes a counter that is far ahead of the clocks.
    pub(super) fn note_ahead(&mut self, node: NodeId, counter: u64) {
        self.ahead.retain(|(other, _)| *other != node);
        self.ahead.push((node, counter));
        self.ahead.sort_by_key(|(_, counter)| Reverse(*counter));
    }

    /// If every quorum has a counter that is far ahead of the clocks, the counter that all nodes must catch up with. That is the
    /// lowest one that gives a quorum, or one that is at most `lead` above it. A single node may be wrong, so it adds at most `lead`.
    pub(super) fn catch_up_to(&self, group: Group, lead: u64) -> Option<u64> {
        let voters = self.ahead.iter().filter(|it| group.voters.contains(it.0));
        let counters = voters.map(|(_, counter)| *counter);
        let spare_nodes = group.voters.len().saturating_sub(group.needed);
        let needed = counters.clone().nth(spare_nodes.max(1))?;
        // our own grants raise counters too, and a counter may no longer be far ahead when a node reports it again
        let known = counters.chain(self.highest_counter);
        known.filter(|it| *it <= needed.saturating_add(lead)).max()
    }
}
