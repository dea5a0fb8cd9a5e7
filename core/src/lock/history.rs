//! What earlier rounds of a lock have shown about the nodes and about other clients.

use alloc::vec::Vec;
use core::time::Duration;

use super::contention::Contention;
use super::context::Context;
use super::counters::Counters;
use super::deleted_key::FormerHolder;
use super::round::{Round, SplitVote};
use super::slow_waiter::LateAnswers;
use crate::nodes::id::{NodeId, NodeSet};
use crate::nodes::problem::Problem;
use crate::time::Instant;
use crate::token::{FencingToken, longest_lead};

/// How long a round waits for a slow node whose vote it needs. This is longer than a round trip to another continent.
pub(super) const SLOW_NODE_DELAY: Duration = Duration::from_millis(400);

/// If our grant reaches too few replicas of a node, the client assumes for this long that the node lacks replicas. Another client
/// may have a key there, but probably gets no vote for it either.
pub(super) const REPLICA_OUTAGE: Duration = Duration::from_secs(3);

/// What a lock remembers of earlier rounds. Most locks are free at once, and need no history.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct History {
    pub(crate) contention: Contention,
    /// When the first round began that met another owner.
    pub(super) blocked_since: Option<Instant>,
    /// The previous round. It was lost, or has kept its grants.
    pub(super) last_round: Option<Round>,
    pub(super) refusals: Refusals,
    /// Why nodes could not vote in the last lost round.
    pub(super) unavailable: Refusals,
    /// For each node, the last grant that reached too few replicas.
    pub(super) unreplicated: Refusals,
    /// Protects the holder before this lock, if its key was deleted by hand.
    pub(super) former_holder: FormerHolder,
    pub(super) counters: Counters,
    pub(super) late_answers: LateAnswers,
    /// The number of immediate retries in a row; most follow a token that was too low. A pause resets the number, unless the lock
    /// has only just begun to wait for a quorum (see `postpones_retry` in `lose_round`).
    pub(super) immediate_retries: u32,
    /// Nodes that have shown since the last pause that they are alive. A split vote may wait for them even if they are
    /// stragglers. Normally only a grant shows that. In an adoption, or after a round has kept its grants, any answer except an
    /// error counts, because the node's next refusal may tell the lock to give up.
    pub(super) known_alive: NodeSet,
}

impl History {
    pub(super) const NONE: Self = Self {
        contention: Contention::NONE,
        blocked_since: None,
        last_round: None,
        refusals: Refusals::NONE,
        unavailable: Refusals::NONE,
        unreplicated: Refusals::NONE,
        former_holder: FormerHolder::NONE,
        counters: Counters::new(None),
        late_answers: LateAnswers::NONE,
        immediate_retries: 0,
        known_alive: NodeSet::EMPTY,
    };

    /// Keeps a round that another one will follow, and why nodes could not vote in it.
    pub(super) fn note_round(&mut self, cx: &Context, round: Round) {
        if !round.blocked_on().is_empty() {
            self.blocked_since.get_or_insert(round.started);
        }
        self.last_round = Some(round);
        self.unavailable = Refusals::NONE;
        for node in round.failed {
            if let Some(problem) = cx.nodes.problem(node, cx.now) {
                self.unavailable
                    .note(node, (cx.now, round.number()), problem);
            }
        }
    }

    /// The problem of a node that has lately had too few replicas. If that node is silent, it probably waits for them again.
    pub(super) fn missing_replicas(&self, cx: &Context, node: NodeId) -> Option<&Problem> {
        let wait = cx.config.replication.map(|it| it.timeout);
        let last = self.unreplicated.of(node)?;
        (cx.now < last.at + REPLICA_OUTAGE + wait.unwrap_or_default()).then_some(&last.problem)
    }

    /// Whether a message has started this round, and has probably woken no other client.
    pub(super) const fn is_woken_without_rivals(&self) -> bool {
        self.contention.is_woken_without_rivals() && self.immediate_retries == 0
    }

    /// Whether a lost round is worth an immediate retry, because no other owner was in the way. If its token was too high, this
    /// prepares a lower one.
    pub(super) fn prepare_immediate_retry(&mut self, cx: &Context, round: &Round) -> bool {
        let was_too_high = self.is_lost_only_by(round, |it| it.problem == Problem::TokenTooHigh);
        round.needs_higher_token()
            || was_too_high && self.counters.lower(cx, round.token)
            || self.has_lacked_capacity(cx, round)
    }

    /// Whether the round was lost only because this client did not send commands to overloaded nodes, and an immediate retry may
    /// win. *Overloaded* is more than busy: at least half of `Limits::in_flight` is unanswered, so the client sends the node no
    /// acquire. A node can become overloaded after the round starts, for example between the `SET` and the script. Returns false
    /// if a node has reported another owner.
    fn has_lacked_capacity(&self, cx: &Context, round: &Round) -> bool {
        let is_overloaded = |it: &LastRefusal| it.problem == Problem::Overloaded;
        let overloaded = self.refusers(round, is_overloaded).union(cx.busy);
        let with_capacity = cx.nodes.eligible.difference(overloaded);
        let willing = with_capacity.difference(self.refusers(round, |_| true));
        // If the nodes with capacity are a quorum, the retry would start at once. It would lose again if it needs a node that has
        // just refused.
        let is_in_vain =
            round.group.suffices_with(with_capacity) && !round.group.suffices_with(willing);
        round.blocked_on().is_empty() && self.is_lost_only_by(round, is_overloaded) && !is_in_vain
    }

    /// Whether a lost round could have won without its refusals of this kind.
    fn is_lost_only_by(&self, round: &Round, is_kind: impl Fn(&LastRefusal) -> bool) -> bool {
        let nodes = self.refusers(round, is_kind);
        let others = round.blocked_on().union(round.failed).difference(nodes);
        !nodes.is_empty() && round.group.suffices_without(others)
    }

    /// The nodes that have given a refusal of this kind in a round.
    pub(super) fn refusers(
        &self,
        round: &Round,
        is_kind: impl Fn(&LastRefusal) -> bool,
    ) -> NodeSet {
        let refusals = self.refusals.iter();
        let refusals = refusals.filter(|it| it.is_since(round) && is_kind(it));
        refusals.map(|it| it.node).collect()
    }

    /// After a token that was too low, the next one is ahead of the servers' time by as long as the lost rounds took. Otherwise, a
    /// client near the nodes could raise the counter each time while our command is on its way.
    pub(super) fn token_lead(&self, cx: &Context, split: SplitVote) -> Duration {
        if self.immediate_retries == 0
            || self.counters.highest().is_none()
            || self.has_met_own_token()
        {
            return Duration::ZERO;
        }
        // use at most half of the lead that nodes accept, because their clocks differ
        let accepted = Duration::from_micros(longest_lead(cx.config.max_ttl) / 2);
        let most = match self.immediate_retries {
            // a long lead costs other locks a second round, and one slow round may only mean that this client was busy
            1 => SLOW_NODE_DELAY,
            _ => cx.config.timing.round_timeout,
        };
        let took = cx.now.duration_since(split.first_started);
        took.min(most).min(accepted)
    }

    /// Whether the nodes have refused the last token only because our own `ZADD` had set the counter to it. That happens if a
    /// shared `ZADD` raised our counter but not that of another lock, or if the key became free after our `SET`.
    ///
    /// No client has proposed a higher token, so the next one needs no lead. A lead would raise shared counters, and make more
    /// `ZADD`s fail. Each failure could then cause several new ones, without end.
    fn has_met_own_token(&self) -> bool {
        self.last_round.as_ref().is_some_and(|round| {
            !round.asked_with_set.is_empty()
                && round.token.map(FencingToken::get) == self.counters.highest()
        })
    }
}

/// The last refusal of each node, for error reports and for the pauses.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Refusals(Vec<LastRefusal>);

/// The last answer of a node that did not count as a grant.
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
