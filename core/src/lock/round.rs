//! One round of an acquisition: the nodes that were asked, and their votes.

use core::time::Duration;

use super::fairness::FairQueue;
use crate::cluster::redirect::Redirects;
use crate::event::AcquireFailure;
use crate::nodes::id::{NodeId, NodeSet};
use crate::owner::Owner;
use crate::quorum::{Decision, Group};
use crate::time::{Instant, Ttl};
use crate::token::FencingToken;
use crate::wire::command::Claim;
use crate::wire::reply::{AcquireReply, CommandError};

/// The votes of one round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Round {
    /// The voters, and how many of them must grant the lock.
    pub(crate) group: Group,
    /// New in each round.
    pub(crate) owner: Owner,
    /// Redirects between the nodes of a cluster.
    pub(crate) redirects: Redirects,
    /// The start of the validity, before the first byte is sent.
    pub(crate) started: Instant,
    /// Nodes that the round will ask as soon as they are eligible, and a quorum is eligible.
    pub(crate) to_ask_later: NodeSet,
    /// Nodes that were sent the command. A node leaves this set if it redirects the command, or if it fails and can't have our key.
    pub(crate) asked: NodeSet,
    pub(crate) granted: NodeSet,
    /// Nodes that have voted [`Contended`](Vote::Contended) or [`TokenTooLow`](Vote::TokenTooLow).
    pub(crate) contended: NodeSet,
    /// Nodes that can't vote or have timed out, whose answer got lost, or that have refused without being contended.
    pub(crate) failed: NodeSet,
    /// Nodes that refused because their counter of tokens was not below our token.
    pub(crate) token_too_low: NodeSet,
    /// Nodes whose refusal may be out of date: they have reported a release since, or we subscribed only after we asked them.
    pub(crate) freed: NodeSet,
    /// Former voters that owe this round no answer. If one of them becomes the voter again, the round asks it again.
    pub(crate) answered_early: NodeSet,
    /// Nodes that were asked without a script.
    pub(crate) asked_with_set: NodeSet,
    /// Nodes that have never executed their `SET`. They may execute its `ZADD`, whose reply would look like a grant. So they stay in
    /// `asked`, and the round does not ask them again.
    pub(crate) not_executed: NodeSet,
    /// Nodes that were asked twice. They may have taken the lock for us the first time.
    pub(crate) asked_twice: NodeSet,
    /// The fencing token that the round proposes.
    pub(crate) token: Option<FencingToken>,
    /// Whether the round has won, but too late to use the lock.
    pub(crate) is_late: bool,
    /// When the round is lost if it is still undecided.
    pub(crate) ends: Instant,
    /// What the round knows about other clients that want the lock at the same time.
    pub(crate) split: SplitVote,
}

/// What a round knows about the other clients that compete for the lock; see [`split_vote`](super::split_vote).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SplitVote {
    /// When the first round of this series began. Immediate retries, and rounds that keep their grants, inherit this time.
    pub(crate) first_started: Instant,
    /// The number of rounds that have kept their grants.
    pub(crate) times_kept: u32,
    /// Nodes on which a rival has the key. The other contended nodes have a key that is too old for a rival, or have refused for
    /// another reason.
    pub(crate) rival_nodes: NodeSet,
    /// When nodes without an answer become stragglers.
    pub(crate) patience_ends: Instant,
    /// When the other nodes are asked again.
    pub(crate) next_round_at: Instant,
}

impl SplitVote {
    pub(crate) const fn of(first_started: Instant) -> Self {
        Self {
            first_started,
            times_kept: 0,
            rival_nodes: NodeSet::EMPTY,
            patience_ends: Instant::NEVER,
            next_round_at: Instant::NEVER,
        }
    }
}

/// When a node may execute an acquire: from its sending until the clock of the node has certainly passed its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct AcquireWindow {
    pub(crate) from: Instant,
    pub(crate) until: Instant,
}

/// The answer of a node to a command of a round.
#[derive(Debug)]
pub(crate) enum RoundAnswer {
    /// To `ZADD`: whether it has raised all its counters. One `ZADD` may serve several locks.
    RaiseCounter(Result<bool, CommandError>),
    Script(Result<AcquireReply, CommandError>),
    /// To `SET`: whether the lock was free.
    Set(Result<bool, CommandError>),
}

/// The vote of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Vote {
    /// Another owner has the key, another waiter is ahead, or the lock to adopt is gone.
    Contended,
    /// This command has certainly not set our key, and the reason is not another owner.
    FailedWithoutKey,
    Failed,
    Granted,
    /// The node refuses our token, because its counter is not lower.
    TokenTooLow,
}

impl Round {
    /// A round of the nodes in `group`. It chooses the first nodes to ask as in [`choose_nodes`](Self::choose_nodes).
    pub(crate) const fn new(
        (owner, token): (Owner, Option<FencingToken>),
        (started, ends): (Instant, Instant),
        group: Group,
        eligible: NodeSet,
        connecting: NodeSet,
    ) -> Self {
        let mut round = Self {
            group,
            owner,
            redirects: Redirects::NONE,
            started,
            to_ask_later: NodeSet::EMPTY,
            asked: NodeSet::EMPTY,
            granted: NodeSet::EMPTY,
            contended: NodeSet::EMPTY,
            failed: NodeSet::EMPTY,
            token_too_low: NodeSet::EMPTY,
            freed: NodeSet::EMPTY,
            answered_early: NodeSet::EMPTY,
            asked_with_set: NodeSet::EMPTY,
            not_executed: NodeSet::EMPTY,
            asked_twice: NodeSet::EMPTY,
            token,
            is_late: false,
            ends,
            split: SplitVote::of(started),
        };
        round.choose_nodes(eligible, connecting, NodeSet::EMPTY);
        round
    }

    /// Each round of a client has a higher number than all earlier ones.
    pub(crate) const fn number(&self) -> u64 {
        self.owner.number()
    }

    /// What a node is asked for in this round.
    pub(crate) const fn claim(&self, ttl: Ttl, queue: Option<FairQueue>) -> Claim {
        Claim {
            token: self.token,
            queue,
            ..Claim::new(self.owner, ttl, self.ends)
        }
    }

    /// Returns the voters to ask now: those that are `eligible`, were not asked yet, and have not `refused`. It returns none
    /// until a quorum is eligible; the round waits for these voters, and for the `connecting` ones. Other voters that were not
    /// asked count as failed.
    ///
    /// A minority is not asked on its own. Its clocks may be wrong, and the client has compared them with no others. Then a key
    /// may have expired early there, and our token would be wrong too.
    ///
    /// A voter that may have our key is not asked again. It might execute a command from its broken connection after our release.
    /// But a node in [`answered_early`](Self::answered_early) is asked again: its answer did not count, and its id may stand for
    /// a new node by now.
    pub(crate) const fn choose_nodes(
        &mut self,
        eligible: NodeSet,
        connecting: NodeSet,
        refused: NodeSet,
    ) -> NodeSet {
        let asked = self.asked.difference(self.answered_early);
        let unasked = self.group.voters.difference(asked.union(refused));
        let usable = unasked.intersection(eligible.union(connecting));
        let mut fresh = unasked.intersection(eligible);
        if !fresh.is_empty() && !self.group.suffices_with(eligible) {
            fresh = NodeSet::EMPTY;
            // a node that has granted but no longer votes counts as failed, so that the error names it
            self.failed = self.failed.union(self.granted.difference(eligible));
            self.granted = self.granted.intersection(eligible);
        }
        self.note_asked(fresh);
        self.to_ask_later = usable.difference(fresh);
        self.failed = self.failed.union(unasked).difference(usable);
        fresh
    }

    /// Lets only the nodes of this group vote from now on. Returns the nodes to ask.
    pub(crate) const fn retarget(
        &mut self,
        group: Group,
        eligible: NodeSet,
        connecting: NodeSet,
    ) -> NodeSet {
        let pending = self.asked.difference(self.answered_early);
        let fresh = group.voters.intersection(eligible).difference(pending);
        self.note_asked(fresh);
        self.group = group;
        self.to_ask_later = group.voters.intersection(connecting);
        self.failed = group.voters.difference(eligible).difference(connecting);
        fresh
    }

    /// Notes that these nodes get the command now.
    const fn note_asked(&mut self, nodes: NodeSet) {
        let again = self.answered_early.intersection(nodes);
        self.asked_twice = self.asked_twice.union(again);
        self.answered_early = self.answered_early.difference(nodes);
        self.asked = self.asked.union(nodes);
    }

    /// Counts a vote. Only the first vote of each node in the group counts.
    pub(crate) const fn count(&mut self, node: NodeId, vote: Vote) {
        if !self.group.voters.contains(node) {
            self.answered_early.insert(node);
            return;
        }
        if self.answered().contains(node) {
            return;
        }
        self.to_ask_later.remove(node);
        match vote {
            // no `SET` or earlier script can have left our key there
            Vote::FailedWithoutKey
                if !self.asked_with_set.union(self.asked_twice).contains(node) =>
            {
                self.asked.remove(node);
                self.failed.insert(node)
            }
            Vote::FailedWithoutKey | Vote::Failed => self.failed.insert(node),
            Vote::Granted => self.granted.insert(node),
            Vote::Contended => self.contended.insert(node),
            Vote::TokenTooLow => {
                self.token_too_low.insert(node);
                self.contended.insert(node)
            }
        };
    }

    /// Nodes that have granted the lock, or are contended.
    pub(super) const fn voted(&self) -> NodeSet {
        self.granted.union(self.contended)
    }

    const fn answered(&self) -> NodeSet {
        self.granted.union(self.contended).union(self.failed)
    }

    pub(crate) const fn decision(&self) -> Decision {
        let without = self.contended.union(self.failed);
        self.group.decide(self.granted, without)
    }

    /// Whether the round was lost only because our token was too low. Then the next round may win with a higher one.
    pub(crate) const fn needs_higher_token(&self) -> bool {
        let others = self
            .contended
            .difference(self.token_too_low)
            .union(self.failed);
        !self.token_too_low.is_empty() && self.group.suffices_without(others)
    }

    /// Nodes that may still answer.
    pub(crate) const fn pending(&self) -> NodeSet {
        let expected = self
            .asked
            .union(self.to_ask_later)
            .difference(self.answered());
        self.group.voters.intersection(expected)
    }

    /// Nodes that were asked, and may still answer.
    pub(crate) const fn unanswered(&self) -> NodeSet {
        self.pending().intersection(self.asked)
    }

    /// Nodes where another owner seems to have the key.
    pub(crate) const fn blocked_on(&self) -> NodeSet {
        self.contended
            .difference(self.token_too_low)
            .difference(self.freed)
    }

    /// The nodes that have our key or may still get it. These are the asked nodes, except:
    /// * nodes that have never executed our `SET`;
    /// * contended nodes that were asked only once. If a node was asked twice, the first command may have set our key;
    /// * nodes that were asked with `SET`, and where the script then found another owner.
    pub(crate) const fn may_hold(&self) -> NodeSet {
        let has_other_owner = self.asked_with_set.difference(self.token_too_low);
        let may_be_ours = self.asked_twice.difference(has_other_owner);
        let without = self
            .contended
            .difference(may_be_ours)
            .union(self.not_executed);
        self.asked.difference(without)
    }

    /// Ends the time of the round: nodes without an answer have failed.
    pub(crate) const fn expire(&mut self) {
        self.failed = self.group.voters.difference(self.voted());
        self.to_ask_later = NodeSet::EMPTY;
    }

    /// Why this round has not won. `rejected` nodes refuse our commands permanently.
    pub(crate) const fn failure(
        &self,
        rejected: NodeSet,
        free_in: Option<Duration>,
    ) -> AcquireFailure {
        let group = self.group;
        if !group.suffices_without(rejected) {
            AcquireFailure::Rejected
        } else if !group.suffices_without(self.failed) {
            AcquireFailure::Unreachable
        } else if !group.suffices_without(self.contended.union(self.failed)) {
            AcquireFailure::Contended { free_in }
        } else {
            AcquireFailure::Deadline
        }
    }
}

/// When a quorum could be free: as soon as enough of the `leases` on the contended nodes have ended. `available` is the number of
/// votes that need no waiting. `None` if too few of the leases ever end, or if the available votes are enough. Sorts `leases`.
pub(crate) fn quorum_free_at(
    available: usize,
    needed: usize,
    leases: &mut [Instant],
) -> Option<Instant> {
    leases.sort_unstable();
    let index = needed.checked_sub(available + 1)?;
    leases
        .get(index)
        .copied()
        .filter(|at| *at != Instant::NEVER)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;
    use crate::owner::ClientId;

    const FREE: Option<Duration> = Some(Duration::from_secs(1));

    /// A round over letters: `g`ranted, `r`efused, `f`ailed, t`o`ken too low, `s`ilent.
    fn round(votes: &str) -> Round {
        let owner = Owner::new(ClientId::from_random([1; 16]), 1);
        let nodes = votes.len();
        let mut round = Round::new(
            (owner, None),
            (Instant::ORIGIN, Instant::NEVER),
            Group::new(NodeSet::first(nodes), nodes / 2 + 1),
            NodeSet::first(nodes),
            NodeSet::EMPTY,
        );
        for (index, letter) in votes.chars().enumerate() {
            let node = NodeId::new(index).unwrap();
            match letter {
                'g' => round.count(node, Vote::Granted),
                'r' => round.count(node, Vote::Contended),
                'f' => round.count(node, Vote::Failed),
                'o' => round.count(node, Vote::TokenTooLow),
                _ => {}
            }
        }
        round
    }

    #[test]
    fn failures_from_a_table() {
        use AcquireFailure::{Contended, Deadline, Unreachable};
        let contended = Contended { free_in: FREE };
        let table = [
            // the votes, the result before the end of the round, and the result after it
            ("gr", contended, contended),
            ("sr", contended, contended),
            ("rr", contended, contended),
            ("fr", Unreachable, Unreachable),
            ("rrs", contended, contended),
            ("rfs", contended, contended),
            ("ggrrr", contended, contended),
            ("rrrss", contended, contended),
            ("grrff", contended, contended),
            ("grrss", Deadline, contended),
            ("grsss", Deadline, Unreachable),
            ("sssss", Deadline, Unreachable),
            ("ggfff", Unreachable, Unreachable),
            ("ggggg", Deadline, Deadline),
        ];
        for (votes, decided, over) in table {
            let mut round = round(votes);
            let failure = |round: Round| round.failure(NodeSet::EMPTY, FREE);
            assert_eq!(failure(round), decided, "{votes}");
            if round.decision() == Decision::Pending {
                round.expire();
            }
            assert_eq!(failure(round), over, "{votes} when the time is over");
        }
        let rejected = round("ffg").failure(NodeSet::first(2), None);
        assert_eq!(rejected, AcquireFailure::Rejected);
    }

    #[test]
    fn a_round_that_needs_a_higher_token_may_win_the_next_time() {
        for (votes, only) in [
            ("oog", true),
            ("oor", true),
            ("orr", false),
            ("ofr", false),
            ("gsr", false),
            ("ooooo", true),
        ] {
            assert_eq!(round(votes).needs_higher_token(), only, "{votes}");
        }
    }

    #[test]
    fn the_first_vote_of_a_node_stands() {
        let mut round = round("gs");
        assert_eq!(round.group.needed, 2);
        let first = NodeId::new(0).unwrap();
        round.count(first, Vote::Contended);
        round.count(first, Vote::Failed);
        assert_eq!(round.decision(), Decision::Pending);
        assert!(round.contended.is_empty() && round.failed.is_empty());
    }

    #[test]
    fn only_nodes_that_refused_need_no_release() {
        assert_eq!(
            round("grfs").may_hold(),
            [0, 2, 3].into_iter().filter_map(NodeId::new).collect()
        );
    }

    /// A node that has not answered yet is not asked twice.
    #[test]
    fn a_node_that_answered_without_a_vote_is_asked_again_when_it_has_one() {
        let [one, other] = [0, 1].map(|index| NodeId::new(index).unwrap());
        let group = |node| Group::new(NodeSet::from_iter([node]), 1);
        let retarget = |round: &mut Round, node| {
            let fresh = round.retarget(group(node), NodeSet::first(2), NodeSet::EMPTY);
            fresh.contains(node)
        };
        let mut round = round("s");
        assert!(retarget(&mut round, other));
        assert!(!retarget(&mut round, one), "it has been asked");
        assert!(!retarget(&mut round, other));
        round.count(one, Vote::Granted);
        assert_eq!(round.decision(), Decision::Pending);
        assert!(retarget(&mut round, one));
        assert!(!retarget(&mut round, other));
        assert!(!retarget(&mut round, one), "it has been asked again");
        let mut refused = round;
        refused.count(one, Vote::TokenTooLow);
        assert!(
            refused.may_hold().contains(one),
            "the node may have granted our first request"
        );
        round.count(one, Vote::Granted);
        assert_eq!(round.decision(), Decision::Won);
    }

    #[test]
    fn a_quorum_is_free_when_the_kth_lease_ends() {
        let at = |nanos| Instant::since_origin(Duration::from_nanos(nanos));
        let never = Instant::NEVER;
        assert_eq!(
            quorum_free_at(0, 3, &mut [at(5), at(1), at(3), at(9)]),
            Some(at(5))
        );
        assert_eq!(
            quorum_free_at(2, 3, &mut [at(5), at(1), at(3)]),
            Some(at(1))
        );
        assert_eq!(quorum_free_at(0, 2, &mut [never, at(3)]), None);
        assert_eq!(
            quorum_free_at(0, 2, &mut [at(3)]),
            None,
            "too few nodes can vote"
        );
        assert_eq!(quorum_free_at(3, 3, &mut []), None, "a quorum was there");
    }
}
