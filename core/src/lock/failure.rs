//! Why a lock was not acquired: the reason for the caller, and the problem of each node.

use alloc::vec::Vec;
use core::time::Duration;

use super::acquire::{Acquisition, Next, State};
use super::context::Context;
use super::history::REPLICA_OUTAGE;
use super::round::{Round, quorum_free_at};
use crate::event::{AcquireFailed, AcquireFailure, Event, LockId};
use crate::nodes::id::{NodeId, NodeSet};
use crate::nodes::problem::Problem;
use crate::quorum::Group;
use crate::time::Instant;

impl Acquisition {
    /// Reports that the acquisition has failed in this round, with the problem of each node.
    pub(super) fn fail(&mut self, cx: &mut Context, round: &Round, reason: AcquireFailure) -> Next {
        let (mut reason, problems) = self.explain(cx, round, reason);
        if matches!(reason, AcquireFailure::Contended { .. })
            && self.request.adopts.is_some()
            && round.group.suffices_without(round.contended)
        {
            // the nodes that have not refused may still have the detached lock, and they are a quorum
            reason = AcquireFailure::Unreachable;
        }
        cx.emit(Event::AcquireFailed(AcquireFailed {
            lock: LockId(self.id),
            user_data: self.request.user_data,
            reason,
            problems,
        }));
        Next::Failed
    }

    /// The reason and the problems to report for a round that was lost for this `reason`. A round that looks `Contended` is
    /// reported as `Unreachable` if each quorum needs a node that has lately had too few replicas. The same holds if each
    /// quorum needs a node that has failed or stalled.
    fn explain(
        &self,
        cx: &Context,
        round: &Round,
        reason: AcquireFailure,
    ) -> (AcquireFailure, Vec<(NodeId, Problem)>) {
        if let AcquireFailure::Contended { .. } = reason {
            let unreplicated = self.history().unreplicated.iter();
            let recent = unreplicated.filter(|it| cx.now < it.at + REPLICA_OUTAGE);
            let problems: Vec<_> = recent.map(|it| (it.node, it.problem.clone())).collect();
            let without_replicas = problems.iter().map(|(node, _)| *node).collect();
            if !round.group.suffices_without(without_replicas) {
                return (AcquireFailure::Unreachable, problems);
            }
            let mut round = *round;
            let unanswered = round.unanswered();
            round.failed = round
                .failed
                .union(unanswered.difference(cx.nodes.responsive));
            if !round.group.suffices_without(round.failed) {
                return (AcquireFailure::Unreachable, self.problems(cx, &round));
            }
        }
        (reason, self.problems(cx, round))
    }

    /// Why a round has not won.
    pub(super) fn failure(&self, cx: &Context, round: &Round) -> AcquireFailure {
        let free_in = self.history().former_holder.delay(cx.now, round);
        if free_in.is_some() {
            return AcquireFailure::Contended { free_in };
        }
        let rejects = |node: &NodeId| {
            let problem = self.problem_in(cx, round, *node);
            problem.is_some_and(|problem| problem.is_permanent())
        };
        let rejected = round.failed.iter().filter(rejects).collect();
        let available = round.group.voters.difference(round.failed);
        let free_in = self.quorum_free_in(cx, round.group, available, round.contended);
        round.failure(rejected, free_in)
    }

    /// How long it takes until a quorum of the `available` nodes is free, if no owner renews or releases its key on the nodes
    /// `blocked_on`. `None` if a quorum is free already, or will never be.
    pub(super) fn quorum_free_in(
        &self,
        cx: &Context,
        group: Group,
        available: NodeSet,
        blocked_on: NodeSet,
    ) -> Option<Duration> {
        let refusals = self.history().refusals.iter();
        let refusals = refusals.filter(|refusal| blocked_on.contains(refusal.node));
        let ends = refusals.filter_map(|refusal| refusal.problem.refuses_until(refusal.at));
        let mut leases: Vec<Instant> = ends.collect();
        let free = available.difference(blocked_on).len();
        quorum_free_at(free, group.needed, &mut leases).map(|at| at.duration_since(cx.now))
    }

    /// Why a node has not granted the lock in a round.
    fn problem_in(&self, cx: &Context, round: &Round, node: NodeId) -> Option<Problem> {
        let refusal = self.history().refusals.of(node);
        if let Some(refusal) = refusal.filter(|refusal| refusal.is_since(round)) {
            return Some(refusal.problem.clone());
        }
        match cx.nodes.problem(node, cx.now) {
            // a node that has no problem and was not asked has nothing to report
            None if !round.asked.contains(node) => None,
            None | Some(Problem::Silent) => Some(self.why_silent(cx, node)),
            problem => problem,
        }
    }

    /// Why a connected node has not answered.
    fn why_silent(&self, cx: &Context, node: NodeId) -> Problem {
        let history = self.history();
        match history.missing_replicas(cx, node) {
            Some(problem) => problem.clone(),
            None if history.late_answers.slow_nodes.contains(node) => Problem::TooSlow,
            None => Problem::Silent,
        }
    }

    /// The nodes that have not granted the lock in a round, with their reasons.
    fn problems(&self, cx: &Context, round: &Round) -> Vec<(NodeId, Problem)> {
        if self.history().former_holder.delay(cx.now, round).is_some() {
            let deleted = |node| (node, Problem::KeyDeleted);
            return round.granted.iter().map(deleted).collect();
        }
        if round.is_late {
            let late = |node| (node, Problem::GrantTooLate);
            return round.granted.iter().map(late).collect();
        }
        let without = round.contended.union(round.failed).iter();
        let problem = |node| {
            // If the node has no problem now, report the problem that it had in the round. Prefer its last error reply, which
            // says more than the outage that followed.
            let history = self.history();
            let error = history
                .refusals
                .of(node)
                .filter(|it| matches!(it.problem, Problem::Server(_)));
            let earlier = || {
                let outage = history.unavailable.of(node);
                let outage = outage.filter(|it| it.is_since(round))?;
                Some(error.unwrap_or(outage).problem.clone())
            };
            let problem = self.problem_in(cx, round, node).or_else(earlier);
            Some((node, problem?))
        };
        without.filter_map(problem).collect()
    }

    /// Why this lock can't get the key. That also holds up the locks behind it.
    pub(crate) fn why_blocked(
        &self,
        cx: &Context,
    ) -> (Option<AcquireFailure>, Vec<(NodeId, Problem)>) {
        let round = match &self.state {
            State::Acquiring(round) => Some(self.history().last_round.unwrap_or(*round)),
            // an immediate retry waits for capacity, so the last token is not the reason
            _ if self.retry_waits_for_capacity() => None,
            State::BackingOff(_) | State::Queued(_) | State::WaitingForCapacity { .. } => {
                self.history().last_round
            }
        };
        let group = cx.group(&self.request.keys, cx.nodes.eligible);
        let has_quorum = group.suffices_with(cx.nodes.eligible);
        if let Some(round) = round {
            let reason = self.failure(cx, &round);
            // a pending round still waits for nodes that have stalled, so it does not show the outage
            if reason != AcquireFailure::Deadline || has_quorum {
                let (reason, problems) = self.explain(cx, &round, reason);
                return (Some(reason), problems);
            }
        }
        let busy = if !has_quorum {
            NodeSet::EMPTY
        } else if self.waits_for_capacity()
            && group.suffices_with(cx.nodes.eligible.difference(cx.busy))
        {
            // there is capacity now, but it came too late for a round
            group.voters
        } else {
            cx.busy
        };
        let problem = |node| {
            let overload = busy.contains(node).then_some(Problem::Overloaded);
            Some((node, cx.nodes.problem(node, cx.now).or(overload)?))
        };
        let reason = (!has_quorum).then_some(AcquireFailure::Unreachable);
        (reason, group.voters.iter().filter_map(problem).collect())
    }

    /// Fails between two rounds, for the given reason or for that of the last round.
    pub(super) fn fail_between_rounds(
        &mut self,
        cx: &mut Context,
        reason: Option<AcquireFailure>,
    ) -> Next {
        let Some(last) = self.history().last_round else {
            return Next::FailWithoutRound(reason);
        };
        let reason = reason.unwrap_or_else(|| self.failure(cx, &last));
        self.fail(cx, &last, reason)
    }
}
