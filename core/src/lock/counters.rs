//! What a lock has learned about the counters of the nodes, so that they accept its next token.
//!
//! This only affects progress. Tokens rise because each node compares them with its counter; see [`token`](crate::token).

use alloc::vec::Vec;
use core::cmp::Reverse;

use super::context::Context;
use super::round::Round;
use crate::nodes::id::NodeId;
use crate::quorum::Group;
use crate::token::{FencingToken, longest_lead};

/// The counters that nodes have reported when they refused a token.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Counters {
    /// The next token must be above this.
    highest: Option<u64>,
    /// For an adoption, the token of the detached owner. `highest` never falls below it.
    detached_token: Option<u64>,
    /// The counters far ahead of the clocks that nodes have reported since the last pause, the highest first.
    ahead: Vec<(NodeId, u64)>,
    /// Since the last pause, the lock has retried with a lower token.
    was_lowered: bool,
}

impl Counters {
    /// No node has reported its counter yet. All tokens will be above `detached_token`.
    pub(super) const fn new(detached_token: Option<u64>) -> Self {
        Self {
            highest: detached_token,
            detached_token,
            ahead: Vec::new(),
            was_lowered: false,
        }
    }

    /// The next token must be above this.
    pub(super) const fn highest(&self) -> Option<u64> {
        self.highest
    }

    /// Notes that a node may have this counter.
    pub(super) fn raise(&mut self, counter: Option<u64>) {
        self.highest = self.highest.max(counter);
    }

    /// Notes the counter of a node that has refused our token, so that the next token exceeds it. Returns false if it ignores the
    /// counter. That happens only if the counter is far ahead of the clocks, and:
    /// * the token of the `pending` round already exceeds the [`high_counter`](Self::high_counter), or
    /// * no round is pending or there is no high counter, and the lock has lowered its token since the last pause.
    pub(super) fn raise_or_ignore(
        &mut self,
        cx: &Context,
        node: NodeId,
        counter: u64,
        pending: Option<Round>,
    ) -> bool {
        let is_ahead = |us: u64| counter >= us.saturating_add(longest_lead(cx.config.max_ttl));
        if cx.token_time(cx.now).is_some_and(is_ahead) {
            self.ahead.retain(|(other, _)| *other != node);
            self.ahead.push((node, counter));
            self.ahead.sort_by_key(|(_, counter)| Reverse(*counter));
            let is_high_enough = |round: Round| {
                let target = self.high_counter(cx, round.group)?;
                Some(round.token > Some(FencingToken::new(target)))
            };
            if pending.and_then(is_high_enough).unwrap_or(self.was_lowered) {
                return false;
            }
        }
        self.raise(Some(counter));
        true
    }

    /// Nodes have refused `token` as too high. It may have come from a single node, whose clock or counter is far ahead. Prepares
    /// a lower token, but only once between two pauses. Returns false if it does not.
    pub(super) fn lower(&mut self, cx: &Context, token: Option<FencingToken>) -> bool {
        let server_us = cx.token_time(cx.now);
        let is_possible =
            !self.was_lowered && cx.config.fencing.propose(self.detached_token, server_us) < token;
        if is_possible {
            (self.highest, self.was_lowered) = (self.detached_token, true);
        }
        is_possible
    }

    /// The lock pauses. Clocks and counters may be set right meanwhile.
    pub(super) fn on_pause(&mut self) {
        self.ahead.clear();
        self.was_lowered = false;
    }

    /// Makes the next token pass the [`high_counter`](Self::high_counter), if there is one.
    pub(super) fn pass_high_counters(&mut self, cx: &Context, group: Group) {
        self.highest = self.high_counter(cx, group).or(self.highest);
    }

    /// Whether the nodes must accept the token of this round even if it is far ahead of their clocks.
    pub(super) fn allows_any_lead(&self, cx: &Context, round: &Round) -> bool {
        let target = self.high_counter(cx, round.group);
        target.is_some_and(|it| round.token == Some(FencingToken::new(it.saturating_add(1))))
    }

    /// The counter that the next token must exceed to win a quorum. `None` unless two or more nodes have counters far ahead of the
    /// clocks, and every quorum needs one of these nodes. A counter that is more than [`longest_lead`] higher than needed is
    /// ignored, because its node may be faulty. Nodes that are down count as usable. Otherwise a short outage would spread the
    /// high counters of a minority, and tokens would fall if the nodes lost them later.
    fn high_counter(&self, cx: &Context, group: Group) -> Option<u64> {
        let voters = self.ahead.iter().filter(|it| group.voters.contains(it.0));
        let counters = voters.map(|(_, counter)| *counter);
        let spare_nodes = group.voters.len().saturating_sub(group.needed);
        let must_exceed = counters.clone().nth(spare_nodes.max(1))?;
        let limit = must_exceed.saturating_add(longest_lead(cx.config.max_ttl));
        // also use `highest`: it has our own granted tokens, and the counters that are no longer far ahead of the clocks
        let known = counters.chain(self.highest).filter(|it| *it <= limit);
        known.chain(self.detached_token).max()
    }
}
