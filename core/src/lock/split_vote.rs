//! Split votes: several clients want a lock at the same time, and none of them gets enough nodes.
//!
//! The order of the nodes breaks the tie; it is the same for all clients. The client that has the key on the lowest-numbered node
//! wins the tie-break. Two kinds of node do not count for this: *stragglers*, which are still silent well after the others have
//! answered, and nodes whose key is too old to be a rival's (see [`RIVAL_WINDOW`]). The winner *keeps its grants*: it leaves its key
//! on the nodes that have granted the lock. Then it asks the other nodes again. Every other client releases its grants and waits.
//! So one client goes on, usually without waiting for a slow or silent node; [`nodes_to_skip`] has the exceptions.
//!
//! This only affects progress. It never grants a lock: only a quorum does.

use core::time::Duration;

use super::context::Context;
use super::history::{History, SLOW_NODE_DELAY};
use super::round::{Round, SplitVote};
use crate::nodes::id::{NodeId, NodeSet};
use crate::nodes::problem::Problem;
use crate::quorum::Decision;
use crate::request::{AcquireRequest, Wait};
use crate::time::{Instant, Ttl};

/// The most rounds in a row that keep their grants. A rival that does not release its grants may really have the lock.
pub(crate) const MAX_KEPT: u32 = 8;

/// If the first answers took one unit of time, the client waits this many units for the other nodes.
const WAIT_FACTOR: u32 = 3;

/// Clients that start within this time compete. An older key belongs to a holder, or to a crashed client. The time is long enough
/// for a busy machine.
pub(super) const RIVAL_WINDOW: Duration = Duration::from_millis(100);

/// A client waits at least this long, even if the first answers were very fast.
const SHORTEST: Duration = Duration::from_millis(1);

/// What a client does next in a split vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SplitStep {
    /// Keep the grants, and ask the other nodes again.
    KeepGrants,
    /// Wait for more answers.
    Wait,
    /// Release the grants, because another client goes on.
    ReleaseGrants,
}

impl SplitVote {
    /// What the next round starts with, if it keeps the grants of this round.
    pub(crate) const fn next(self) -> Self {
        Self {
            times_kept: self.times_kept + 1,
            ..Self::of(self.first_started)
        }
    }

    /// Whether the owner of a key is a rival. The key has this much time `left`, and our own lease is `lease`. A rival with a longer
    /// lease takes our key for an old one, and releases its grants at once. So if a key with a longer lease is still there after we
    /// have kept our grants twice, it belongs to a holder. That holder needs our nodes for its repair.
    pub(crate) fn is_rival(&self, now: Instant, left: Duration, lease: Duration) -> bool {
        let is_holder = left > lease + RIVAL_WINDOW && self.times_kept > 1;
        !is_holder && left + now.duration_since(self.first_started) + RIVAL_WINDOW >= lease
    }

    /// Whether this round has met a rival, and the first round of its series began at least `RIVAL_WINDOW` ago. Clients near
    /// the nodes settle a split vote sooner.
    fn lasts_long(&self, now: Instant) -> bool {
        !self.rival_nodes.is_empty() && self.first_started + RIVAL_WINDOW <= now
    }

    /// Keeps the grants of the round, and asks the other nodes again at this time.
    pub(crate) fn schedule_next_round(&mut self, at: Instant) {
        if !self.keeps_grants() {
            self.next_round_at = at;
            self.patience_ends = Instant::NEVER;
        }
    }

    /// Whether the round keeps its grants until it asks again.
    pub(crate) fn keeps_grants(&self) -> bool {
        self.next_round_at != Instant::NEVER
    }

    /// Whether it is time to ask the nodes again.
    pub(crate) fn asks_again(&self, now: Instant) -> bool {
        self.next_round_at <= now
    }

    /// The pause before the next round: as long as the answers took, and longer each time, up to `longest`.
    fn pause(&self, took: Duration, longest: Duration) -> Duration {
        let pause = took * (1 << self.times_kept.min(MAX_KEPT));
        pause.min(longest).max(SHORTEST)
    }
}

impl Round {
    /// The lowest-numbered node on which a rival has the key.
    pub(super) fn first_rival_node(&self) -> Option<NodeId> {
        self.split.rival_nodes.iter().next()
    }

    /// Whether this round has met a rival, and would have won the tie-break with a higher token.
    pub(super) fn has_lost_tie_break_by_token(&self) -> bool {
        let first_too_low = self.token_too_low.iter().next();
        let nodes = first_too_low.zip(self.first_rival_node());
        nodes.is_some_and(|(free, taken)| free < taken)
    }

    /// Whether a node may have become free since we asked it, and a quorum is free now. The `absent` nodes do not count as free.
    pub(super) fn is_freed(&self, absent: NodeSet) -> bool {
        !self.freed.is_empty() && self.group.suffices_without(self.blocked_on().union(absent))
    }

    /// Waits for more answers, up to a few times as long as the first ones took.
    pub(super) fn wait_for_others(&mut self, now: Instant, longest: Duration) {
        if self.split.patience_ends == Instant::NEVER {
            self.split.patience_ends = now + patience(self.took(now, longest));
        }
    }

    /// Keeps the grants. Asks the other nodes again when the rivals have had time to release their grants.
    pub(super) fn keep_grants(&mut self, now: Instant, longest: Duration) {
        let pause = self.split.pause(self.took(now, longest), longest);
        self.split.schedule_next_round(now + pause);
    }

    /// How long the answers took, at most `longest`: the round may have begun long before its nodes were connected.
    fn took(&self, now: Instant, longest: Duration) -> Duration {
        now.duration_since(self.started).min(longest)
    }
}

/// How long a split vote waits for the other nodes, if the first answers `took` this long.
pub(super) fn patience(took: Duration) -> Duration {
    (took * WAIT_FACTOR).max(SHORTEST)
}

/// What to do next in a round with contended nodes, without waiting for the `skipped` nodes. With `None`, the votes decide.
pub(crate) fn next_step(round: &Round, skipped: NodeSet) -> Option<SplitStep> {
    let group = round.group;
    let taken = round.contended.difference(round.token_too_low);
    let rivals = taken.intersection(round.split.rival_nodes);
    let non_rivals = taken.difference(rivals);
    let is_decided = match round.decision() {
        Decision::Lost => {
            rivals.is_empty() || !group.suffices_without(non_rivals.union(round.failed))
        }
        Decision::Pending => false,
        Decision::Won => true,
    };
    if is_decided {
        return None;
    }
    let pending = round.pending();
    let (silent, expected) = (pending.intersection(skipped), pending.difference(skipped));
    let first = round.granted.union(rivals).union(expected).iter().next();
    let wins_tie_break = first.is_some_and(|node| round.granted.contains(node));
    if round.voted().len() < group.needed {
        // Fewer nodes than a quorum have answered, so no client can win yet. The winner of the tie-break waits even for
        // stragglers.
        let goes_on = round.decision() == Decision::Lost && wins_tie_break;
        return (!expected.is_empty() || goes_on).then_some(SplitStep::Wait);
    }
    let can_win = group.suffices_without(round.contended.union(round.failed).union(silent));
    if can_win {
        return Some(SplitStep::Wait);
    }
    if taken.is_empty() || !group.suffices_without(non_rivals.union(round.failed).union(silent)) {
        return Some(SplitStep::ReleaseGrants);
    }
    Some(match first {
        Some(_) if wins_tie_break => SplitStep::KeepGrants,
        Some(first) if expected.contains(first) => SplitStep::Wait,
        Some(_) | None => SplitStep::ReleaseGrants,
    })
}

/// The nodes for which a split vote does not wait.
pub(super) fn nodes_to_skip(
    cx: &Context,
    request: &AcquireRequest,
    history: &History,
    round: &Round,
) -> NodeSet {
    let mut stragglers = cx.nodes.stragglers_at(cx.now);
    let is_early = cx.now < round.started + SLOW_NODE_DELAY;
    // Without rivals, we may need the vote of a straggler to win. So wait for stragglers that are `known_alive`, until the round
    // is so old that they have probably frozen.
    let is_alone = round.split.rival_nodes.is_empty() && round.freed.is_empty();
    let may_be_alive = is_early || cx.now < round.started + cx.config.timing.stall_after;
    // Keep our grants where the key of a holder was deleted by hand. If we released them, other waiters would think that this
    // holder had released the lock.
    let protects_holder = is_early && history.former_holder.is_unaware(cx.now);
    // Two distant rivals may each ignore the straggler where the other has its key. Then both think that they have won the
    // tie-break, and both keep their grants. So a split vote that lasts long also waits for those nodes.
    let lasts_long =
        round.split.lasts_long(cx.now) && !round.is_freed(stragglers.union(round.failed));
    // an adoption may wait for the whole round, because a second adoption would need the slow node too
    let has_time = is_early || request.adopts.is_some() && request.wait != Wait::Try;
    // a node that refuses only our token can grant the next round
    let willing = round.granted.union(round.token_too_low);
    let lacks_votes = !round.group.suffices_with(willing);
    if may_wait_for_replicas(cx, round) {
        stragglers = stragglers.difference(round.asked);
    }
    if protects_holder
        || lacks_votes && is_alone && has_time && needs_slow_nodes(request, history, round)
    {
        NodeSet::EMPTY
    } else if lacks_votes && may_be_alive && (is_alone || lasts_long || request.adopts.is_some()) {
        stragglers.difference(history.known_alive)
    } else {
        stragglers
    }
}

/// Whether an asked node may still be waiting for its replicas. A node sends a refusal at once, but a grant counts only after
/// `WAIT` returns, and an earlier `WAIT` may delay that. The node may also hang, so the client waits for at most twice the
/// replication timeout, and at most half of the round. That leaves time to ask again.
fn may_wait_for_replicas(cx: &Context, round: &Round) -> bool {
    cx.config.replication.is_some_and(|it| {
        let half = round.ends.duration_since(round.started) / 2;
        cx.now < round.started + half.min(it.longest_delay())
    })
}

/// Whether a request waits even for stragglers.
fn needs_slow_nodes(request: &AcquireRequest, history: &History, round: &Round) -> bool {
    if request.adopts.is_some() {
        // An adoption needs the slow nodes, because only nodes with the detached owner's key can grant it. But it does not wait
        // if a node has a young key: that key may belong to another adoption, which is waiting too.
        let held = history.refusers(round, |it| matches!(it.problem, Problem::Held(_)));
        return held.is_empty() || has_only_old_keys(history, round, request.ttl);
    }
    // a single try has no later round, and an old key on a minority of the nodes must not make it fail
    request.wait == Wait::Try && has_only_old_keys(history, round, request.ttl)
}

/// Whether other owners block nodes of a round, and none of their keys [is young](is_young). A young key need not be a rival's: it
/// may belong to another single try that waits for a slow node. If single tries waited behind each other, a series of them could
/// block a free lock without end.
fn has_only_old_keys(history: &History, round: &Round, ttl: Ttl) -> bool {
    let is_old = |node| match history.refusals.of(node).map(|it| &it.problem) {
        Some(Problem::Held(left)) => !is_young(*left, ttl),
        _ => false,
    };
    !round.blocked_on().is_empty() && round.blocked_on().iter().all(is_old)
}

/// Whether a key with this much time `left` was set or renewed within twice [`SLOW_NODE_DELAY`], if its lease is `ttl`.
pub(super) fn is_young(left: Option<Duration>, ttl: Ttl) -> bool {
    let young = ttl.as_duration().saturating_sub(SLOW_NODE_DELAY * 2)..=ttl.as_duration();
    left.is_some_and(|left| young.contains(&left))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lock::round::Vote;
    use crate::owner::{ClientId, Owner};
    use crate::quorum::Group;
    use alloc::string::String;

    /// The step for a round over letters: `g`ranted, a `r`ival has it, a `h`older has it, t`o`ken too low, `f`ailed, `l`ate,
    /// `.` no answer yet.
    fn step(votes: &str) -> Option<SplitStep> {
        let count = votes.len();
        let all = NodeSet::first(count);
        let mut round = Round::new(
            (Owner::new(ClientId::from_random([1; 16]), 1), None),
            (Instant::ORIGIN, Instant::NEVER),
            Group::new(all, count / 2 + 1),
            all,
            NodeSet::EMPTY,
        );
        let mut stragglers = NodeSet::EMPTY;
        for (node, letter) in (0..).filter_map(NodeId::new).zip(votes.chars()) {
            match letter {
                'g' => round.count(node, Vote::Granted),
                'r' => {
                    round.split.rival_nodes.insert(node);
                    round.count(node, Vote::Contended);
                }
                'h' => round.count(node, Vote::Contended),
                'o' => round.count(node, Vote::TokenTooLow),
                'f' => round.count(node, Vote::Failed),
                'l' => {
                    stragglers.insert(node);
                }
                _ => {}
            }
        }
        next_step(&round, stragglers)
    }

    #[test]
    fn steps_from_a_table() {
        use SplitStep::{KeepGrants, ReleaseGrants, Wait};
        let table = [
            // the client has won, whatever the other nodes answer
            ("ggr", None),
            ("rgg", None),
            // a holder has a quorum
            ("ghh", None),
            ("hh.", None),
            // the third node decides
            ("gr.", Some(Wait)),
            ("rg.", Some(Wait)),
            // a node is late or has failed: the winner of the tie-break goes on
            ("grl", Some(KeepGrants)),
            ("rgl", Some(ReleaseGrants)),
            ("lgr", Some(KeepGrants)),
            ("lrg", Some(ReleaseGrants)),
            ("grf", Some(KeepGrants)),
            ("rgf", Some(ReleaseGrants)),
            // three clients have one vote each
            ("grr", Some(KeepGrants)),
            ("rgr", Some(ReleaseGrants)),
            ("rr.", Some(ReleaseGrants)),
            (".rr", Some(Wait)),
            ("lrr", Some(ReleaseGrants)),
            // a crashed client has left its key on a node
            ("hgr", Some(KeepGrants)),
            ("hrg", Some(ReleaseGrants)),
            ("ghr", Some(KeepGrants)),
            ("ghl", Some(ReleaseGrants)),
            // too few nodes have answered
            ("r..", Some(Wait)),
            ("rll", None),
            ("gr.ff", Some(Wait)),
            ("grlff", Some(Wait)),
            ("rglff", None),
            // only the token was too low, so the next round proposes a higher one
            ("go.", Some(Wait)),
            ("gol", Some(ReleaseGrants)),
            ("goo", None),
            ("oh.", None),
            // a rival has the only node that would accept our token
            ("ogr", Some(KeepGrants)),
            ("org", Some(ReleaseGrants)),
            // five nodes
            ("grgr.", Some(Wait)),
            ("grgrl", Some(KeepGrants)),
            ("rgrgl", Some(ReleaseGrants)),
            ("grrgr", Some(KeepGrants)),
            ("rgrll", Some(ReleaseGrants)),
            ("grrll", Some(KeepGrants)),
            ("lgrrl", Some(KeepGrants)),
            ("gr...", Some(Wait)),
            ("grlll", None),
            // seven, three of them frozen
            ("grgrlll", Some(KeepGrants)),
            ("rgrglll", Some(ReleaseGrants)),
        ];
        for (votes, expected) in table {
            assert_eq!(step(votes), expected, "{votes}");
        }
    }

    /// Three clients share the answering nodes in any way: one of them has a quorum, or exactly one keeps its grants.
    #[test]
    fn one_client_goes_on() {
        for (nodes, silent) in [(3, 0), (3, 1), (5, 0), (5, 1), (5, 2), (7, 0), (7, 3)] {
            let answering = nodes - silent;
            for split in 0..3_usize.pow(answering) {
                let owner = |node: u32| split / 3_usize.pow(node) % 3;
                let view = |client: usize| -> String {
                    let vote = |node| if owner(node) == client { 'g' } else { 'r' };
                    let silence = (0..silent).map(|_| 'l');
                    (0..answering).map(vote).chain(silence).collect()
                };
                let steps = [0, 1, 2].map(|client| step(&view(client)));
                let count = |wanted| steps.iter().filter(|step| **step == wanted).count();
                let (won, keep) = (count(None), count(Some(SplitStep::KeepGrants)));
                let has_quorum = |votes: String| 2 * votes.matches('g').count() > votes.len();
                let winners = (0..3).map(view).map(has_quorum).filter(|it| *it).count();
                assert_eq!(won, winners, "{split} of {nodes}: {steps:?}");
                assert!(
                    keep <= 1 && won + keep >= 1,
                    "{split} of {nodes}: {steps:?}"
                );
                assert_eq!(count(Some(SplitStep::Wait)), 0);
            }
        }
    }

    #[test]
    fn a_rival_began_at_about_our_time() {
        let lease = Duration::from_secs(10);
        let split = SplitVote::of(Instant::ORIGIN);
        let is_rival = |now_ms, age_ms: u64| {
            let now = Instant::ORIGIN + Duration::from_millis(now_ms);
            split.is_rival(now, Duration::from_millis(10_000 - age_ms), lease)
        };
        assert!(is_rival(0, 0) && is_rival(0, 100) && is_rival(5, 105));
        assert!(!is_rival(0, 101) && !is_rival(5, 106));
        assert!(is_rival(300, 300), "after several rounds");
    }

    #[test]
    fn a_longer_key_that_stays_for_three_rounds_belongs_to_a_holder() {
        let (now, lease) = (Instant::ORIGIN, Duration::from_secs(1));
        let second = SplitVote::of(now).next();
        assert!(second.is_rival(now, lease * 2, lease));
        assert!(!second.next().is_rival(now, lease * 2, lease));
        assert!(second.next().is_rival(now, lease + RIVAL_WINDOW, lease));
    }

    #[test]
    fn pauses_grow_up_to_a_limit() {
        let ms = Duration::from_millis;
        let pauses = [0, 1, 2, 3, 8].map(|times_kept| {
            let split = SplitVote {
                times_kept,
                ..SplitVote::of(Instant::ORIGIN)
            };
            split.pause(ms(1), ms(5))
        });
        assert_eq!(pauses, [1, 2, 4, 5, 5].map(ms));
    }
}
