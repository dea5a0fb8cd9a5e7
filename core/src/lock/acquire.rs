//! How a lock is acquired: rounds of votes.
//!
//! ```text
//! ask_nodes ─> enter_round ─> on_answer ─> decide ─┬─> win_round ─> lease
//!     ^                                            └─> lose_round ─┬─> fail
//!     └─────────────────── at once, or after a pause ──────────────┘
//! ```
//!
//! The pauses are in [`wait`](super::wait), and the reasons of a failure in [`failure`](super::failure). The
//! [`history`](super::history) decides whether a lost round gets an *immediate retry*: a new round without a pause.
//!
//! Among rivals, a round that can't win yet may *keep its grants*: its key stays on the nodes that have granted it, and the next
//! round takes it over. [`split_vote`] decides that, and does not wait for *stragglers*: nodes that answer much later than the
//! others. [`deleted_key`](super::deleted_key) delays a grant if the key of the former holder was deleted by hand.
//!
//! # Without a script
//!
//! A lock that expects no rivals asks with two ordinary commands, which cost the server a quarter of a script:
//!
//! ```text
//! SET key owner NX PX lease       takes the lock
//! ZADD counters GT CH token name  raises the key's counter to our token
//! ```
//!
//! A node has granted the lock when both commands have succeeded, in this order. Then its counter has our token before the lock
//! can be free again, and the next owner needs a higher one. If a command has not succeeded, the client sends the script to the
//! same node. The script gives the reason, or grants the lock after all.
//!
//! The client sends one `ZADD` for many locks. Its reply only has the number of counters that were raised. If one was not raised,
//! the client asks that node for each of these locks by script. For the next second, fewer locks share a `ZADD`.
//!
//! The script does three things that these commands do not:
//! * It can refuse to run after the deadline of its round. That is needed only where the client can't end its old connection with
//!   `CLIENT KILL`. There, the client never sends `SET`.
//! * It reads the server's clock, by which leases end. Here, the client sends `TIME` ahead of the commands.
//! * It refuses a token that is too far ahead. Here, the client checks that itself.

use alloc::boxed::Box;
use core::time::Duration;

use super::adoption::{self, Adoption};
use super::context::{Context, Validity};
use super::counters::Counters;
use super::fairness::{FairQueue, Places, WaiterId};
use super::history::History;
use super::next_owner::NextOwner;
use super::release::PendingRelease;
use super::repeated_failures::PAUSE_AFTER_FAILURES;
use super::round::{Round, RoundAnswer, SplitVote, Vote};
use super::split_vote::{self, MAX_KEPT, SplitStep};
use crate::cluster::redirect::RedirectTarget;
use crate::event::AcquireFailure;
use crate::nodes::id::{NodeId, NodeSet};
use crate::nodes::problem::Problem;
use crate::nodes::quarantine::RestartCheck;
use crate::quorum::Decision;
use crate::request::{AcquireRequest, Detached, Wait};
use crate::time::Instant;
use crate::token::FencingToken;
use crate::util::slab::Id;
use crate::wire::command::{Command, CommandId, Instruction};
use crate::wire::reply::{AcquireReply, CommandError};

/// The most immediate retries in a row. They mostly follow a round in which only the token was wrong, and usually one is enough.
/// It takes more if other clients take and release the lock at the same time.
const MOST_IMMEDIATE_RETRIES: u32 = 8;

/// A lock that a caller has asked for, until it is granted or fails.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Acquisition {
    pub(super) id: Id,
    pub(crate) request: AcquireRequest,
    pub(crate) requested: Instant,
    /// Its rank among the locks that wait for a latch: when it last lost a round, or else when it was requested.
    pub(crate) waits_since: Instant,
    /// When the request reached the core. That is later than `requested` if an adapter has passed it on.
    pub(super) received: Instant,
    /// `None` without fair queues.
    pub(crate) places: Option<Places>,
    pub(crate) state: State,
    /// How many rounds this lock has started. Answers to earlier rounds decide nothing.
    pub(super) attempt: u32,
    /// Nodes that report every release of its keys to this client.
    pub(crate) subscribed_on: NodeSet,
    /// Boxed, because most locks are free at once and need none.
    pub(super) history: Option<Box<History>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum State {
    /// A round is pending: it has started, and has not ended yet.
    Acquiring(Round),
    /// Waits for the first round, or for the next one.
    BackingOff(RetryPlan),
    /// Another lock of this client wants or holds the key. The number sorts this lock in the key queue.
    Queued(u64),
    /// The nodes are busy, or are connecting. The round starts when they have capacity.
    WaitingForCapacity { gives_up_at: Instant },
}

/// What [`Locks`](crate::commands::Locks) has to do after an acquisition has acted.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Next {
    /// The acquisition has failed, and has reported that. The lock ends.
    Failed,
    /// The acquisition fails for this reason. With `None`, it reports why the first lock of its key queue holds it up.
    FailWithoutRound(Option<AcquireFailure>),
    /// The pending round has won. A [lease](super::lease::Lease) replaces the acquisition.
    Granted(Validity),
    /// A round was lost, and the lock waits for the next one.
    Paused,
    Stay,
    /// A round was lost for this reason. The lock must subscribe to releases before it waits.
    Subscribe(AcquireFailure),
    /// A waiter for several keys wants to start a round. It needs the latch of each key.
    TakeLatches,
}

/// When the next round starts, and what can start it earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RetryPlan {
    pub(crate) at: Instant,
    /// Too few nodes could be reached. The round starts as soon as a quorum votes again, unless the waiter keeps failing.
    pub(super) no_quorum: bool,
    /// Nodes where another owner seems to have the key.
    pub(super) blocked_on: NodeSet,
    /// The message of a release has named this waiter as the next one in the fair queue, or the waiter may have missed that message.
    pub(super) is_next: bool,
}

impl RetryPlan {
    /// A plan to start the next round at this time, even if a node connects earlier.
    pub(crate) const fn at(at: Instant) -> Self {
        Self {
            at,
            no_quorum: false,
            blocked_on: NodeSet::EMPTY,
            is_next: false,
        }
    }

    /// Whether the lock waits for a latch; see [`Acquisition::wait_for_latch`].
    pub(super) fn waits_for_latch(&self) -> bool {
        self.at == Instant::NEVER
    }
}

impl Acquisition {
    pub(crate) fn new(id: Id, request: AcquireRequest, cx: &Context) -> Self {
        let history = request.adopts.map(|detached| {
            Box::new(History {
                counters: Counters::new(detached.token.map(FencingToken::get)),
                ..History::NONE
            })
        });
        let requested = request.requested.map_or(cx.now, |at| at.min(cx.now));
        Self {
            id,
            places: request.place_ttl(&cx.config).map(Places::lasting),
            requested,
            waits_since: requested,
            received: cx.now,
            request,
            state: State::BackingOff(RetryPlan::at(cx.now)),
            attempt: 0,
            subscribed_on: NodeSet::EMPTY,
            history,
        }
    }

    /// What the lock has learned so far. It is usually empty until a node refuses the lock.
    pub(crate) fn history(&self) -> &History {
        const NONE: &History = &History::NONE;
        self.history.as_deref().unwrap_or(NONE)
    }

    pub(crate) fn history_mut(&mut self) -> &mut History {
        self.history.get_or_insert_with(|| Box::new(History::NONE))
    }

    /// Set if the request takes over a detached lock.
    pub(super) fn adoption(&self) -> Option<Adoption> {
        Some(Adoption {
            from: self.request.adopts?.owner,
            ends: self.requested + self.request.ttl.as_duration(),
        })
    }

    /// The id of this lock in the fair queues, if it has asked for a place.
    pub(super) fn waiter_id(&self) -> Option<WaiterId> {
        self.places?.queue.waiter
    }

    /// When the acquisition has to act if no answer comes.
    pub(crate) fn next_deadline(&self) -> Instant {
        let own = match &self.state {
            State::Acquiring(Round { ends, split, .. }) => {
                split.patience_ends.min(split.next_round_at).min(*ends)
            }
            State::BackingOff(plan) => plan.at,
            State::Queued(_) => Instant::NEVER,
            State::WaitingForCapacity { gives_up_at } => *gives_up_at,
        };
        own.min(self.request.wait.deadline())
    }

    pub(crate) fn on_timeout(&mut self, cx: &mut Context) -> Next {
        let is_past_deadline = self.request.wait.deadline() <= cx.now;
        if self.retry_waits_for_capacity() {
            // the lock fails because the nodes are busy, and not because of its last token
            self.history_mut().last_round = None;
        }
        match self.state {
            State::Acquiring(round) if is_past_deadline => self.fail_at_deadline(cx, round),
            State::Acquiring(mut round) if round.ends <= cx.now => {
                let attempt = self.attempt;
                self.history_mut().late_answers.on_timeout(attempt, &round);
                round.expire();
                self.lose_round(cx, round)
            }
            State::Acquiring(round) if round.split.asks_again(cx.now) => {
                self.start_next_round(cx, round)
            }
            State::Acquiring(ref mut round) => {
                // nodes without an answer are stragglers
                cx.nodes.stragglers = cx.nodes.stragglers.union(round.pending());
                round.split.patience_ends = Instant::NEVER;
                self.decide(cx)
            }
            // the lock waits for another one, so its own last round is out of date
            State::BackingOff(plan) if plan.waits_for_latch() => Next::FailWithoutRound(None),
            State::BackingOff(_) | State::WaitingForCapacity { .. } if is_past_deadline => {
                self.fail_between_rounds(cx, None)
            }
            State::WaitingForCapacity { .. } => {
                Next::FailWithoutRound(Some(AcquireFailure::Unreachable))
            }
            State::BackingOff(_) => self.start_round(cx),
            State::Queued(_) => Next::FailWithoutRound(None),
        }
    }

    /// Whether the history has a last round: a lost one, one that kept its grants, or one inherited in the key queue.
    pub(crate) fn has_last_round(&self) -> bool {
        self.history().last_round.is_some()
    }

    /// Whether the last lost round has met a client that asked at about the same time.
    pub(crate) fn has_met_rival(&self) -> bool {
        let last = self.history().last_round;
        last.is_some_and(|round| round.first_rival_node().is_some())
    }

    /// Starts a round, or asks for the latches that it needs.
    pub(crate) fn start_round(&mut self, cx: &mut Context) -> Next {
        if self.needs_latches() {
            return Next::TakeLatches;
        }
        self.ask_nodes(cx)
    }

    /// Asks every node that can vote, all at the same time, as soon as they are a quorum.
    ///
    /// If the nodes are busy, the lock first waits for capacity. Otherwise the client would have to skip the busiest nodes, and
    /// the other nodes would spend their time on rounds that can't win.
    pub(crate) fn ask_nodes(&mut self, cx: &mut Context) -> Next {
        let ends = cx.round_end(self.request.ttl);
        self.ask_nodes_until(cx, ends)
    }

    /// As [`ask_nodes`](Self::ask_nodes), for a round that `ends` at this time.
    pub(super) fn ask_nodes_until(&mut self, cx: &mut Context, ends: Instant) -> Next {
        cx.waiting_rounds.forget(self.id.index());
        let group = cx.group(&self.request.keys, cx.nodes.eligible);
        let history = self.history();
        let retried = history
            .last_round
            .as_ref()
            .filter(|_| history.immediate_retries > 0);
        // An immediate retry keeps the start of the first round, from which `token_lead` counts. The lease counts from the new
        // round.
        let first_started = retried.map_or(cx.now, |round| round.split.first_started);
        if !cx.capacity()(group) {
            // Locks get capacity in the order of `rank`. An immediate retry uses the time at which its request arrived, so that
            // it does not go to the back of the line again.
            let rank = retried.map_or(cx.now, |_| self.received);
            cx.waiting_rounds.wait(self.id.index(), group, rank);
            let gives_up_at = match self.request.wait {
                Wait::Try => ends,
                Wait::Forever | Wait::Until(_) => self.request.wait.deadline(),
            };
            self.state = State::WaitingForCapacity { gives_up_at };
            return Next::Stay;
        }
        if self.request.adopts.is_some() {
            // An adoption can't keep its grants for a next round, and may need the slow nodes. So forget the stragglers.
            cx.nodes.stragglers = NodeSet::EMPTY;
            cx.nodes.missed_round = NodeSet::EMPTY;
        }
        self.enter_round(cx, ends, SplitVote::of(first_started), None)
    }

    /// Starts a round that gets the key from another lock of this client, which ends with this release.
    pub(crate) fn receive_handover(
        &mut self,
        cx: &mut Context,
        mut release: PendingRelease,
    ) -> Next {
        if self.request.keys.are_several() {
            // this lock must take the latches of its keys first
            cx.start_release(release);
            return self.start_round(cx);
        }
        if release.queue.is_some() {
            // without a place, a later waiter could get the lock between the release and our acquire
            let place = self.take_place(cx, release.targets);
            release.successor = Some(Box::new(place.unwrap_or_default()));
        }
        let ends = cx.round_end(self.request.ttl);
        self.enter_round(cx, ends, SplitVote::of(cx.now), Some(release))
    }

    /// Draws the owner and the token of a new round, and sends its commands. With a `release`, the round is a handover.
    fn enter_round(
        &mut self,
        cx: &mut Context,
        ends: Instant,
        split: SplitVote,
        release: Option<PendingRelease>,
    ) -> Next {
        let release = release.map(|release| cx.add_release(release));
        let owner = cx.new_owner();
        let keys = &self.request.keys;
        let eligible = cx.nodes.eligible;
        let group = cx.group(keys, eligible);
        let (mut lead, mut seen) = (Duration::ZERO, None);
        if let Some(history) = &mut self.history {
            lead = history.token_lead(cx, split);
            history.counters.pass_high_counters(cx, group);
            seen = history.counters.highest();
        }
        let mut server_us = cx.token_time(cx.now + lead);
        if self.attempt == 0 || self.history().is_woken_without_rivals() {
            server_us = server_us.map(|us| cx.distinct_us(us));
        }
        let token = cx.config.fencing.propose(seen, server_us);
        let times = (cx.now, ends);
        let mut round = Round::new((owner, token), times, group, eligible, cx.nodes.connecting);
        round.split = split;
        if round.asked.is_empty() && round.decision() == Decision::Pending {
            cx.rounds_before_connect += 1;
        }
        self.attempt = self.attempt.wrapping_add(1);
        let served = match release {
            None => self.ask_without_script(cx, &mut round),
            Some(release) => self.hand_over(cx, &round, release),
        };
        self.state = State::Acquiring(round);
        self.ask(cx, round.asked.difference(served), false);
        if let Some(release) = release {
            cx.send_release(release);
            cx.settle_release(release);
        }
        self.decide(cx)
    }

    /// Sends `handover.lua`, which releases and acquires in one step, to the asked nodes that still need the release. Returns
    /// these nodes; `enter_round` sends an ordinary acquire to the rest.
    ///
    /// The script ignores fair queues. So this sends only the release, and returns no nodes, if a fair queue must choose the next
    /// waiter. A fair waiter may still use the script to pass the key to its own next round.
    fn hand_over(&self, cx: &mut Context, round: &Round, id: Id) -> NodeSet {
        let Some(release) = cx.releases.get_mut(id) else {
            return NodeSet::EMPTY;
        };
        let is_fair_try = self.places.is_some() && self.request.wait == Wait::Try;
        if release.successor.is_some() || is_fair_try {
            cx.send_release_to(id, round.asked);
            return NodeSet::EMPTY;
        }
        let to = release.note_sent(cx.now, round.asked);
        let instruction = Instruction::HandOver {
            from: release.owner,
            to: round.claim(self.request.ttl, None),
            adopts: false,
        };
        let keys = self.request.keys.clone();
        let mut command = Command::new((self.id, self.attempt), to, keys, instruction);
        command.id.release = Some(id);
        cx.send(command);
        to
    }

    fn ask(&mut self, cx: &mut Context, to: NodeSet, use_eval: bool) {
        if to.is_empty() {
            return;
        }
        let adopts = self.request.adopts;
        let queue = match adopts {
            Some(_) => None,
            None => self.take_place(cx, to),
        };
        let State::Acquiring(round) = &self.state else {
            return;
        };
        let keys = self.request.keys.clone();
        let mut claim = round.claim(self.request.ttl, queue);
        claim.allows_any_lead = self.history().counters.allows_any_lead(cx, round);
        let instruction = match adopts {
            Some(Detached { owner: from, .. }) => Instruction::HandOver {
                from,
                to: claim,
                adopts: true,
            },
            None => Instruction::Acquire(claim),
        };
        let command = Command::new((self.id, self.attempt), to, keys, instruction);
        let asking = round.redirects.asking;
        cx.send(command.with_eval(use_eval).with_asking(asking));
    }

    /// Asks nodes without a script if that is possible, and returns these nodes.
    ///
    /// With `SET` and `ZADD`, two clients could raise the counter above each other's token again and again. So a lock uses them
    /// only if it expects no rivals: in its first round, or when the message of a release has woken it. If it loses after such a
    /// message, it expects rivals.
    fn ask_without_script(&self, cx: &mut Context, round: &mut Round) -> NodeSet {
        let is_first = self.attempt == 1 && self.subscribed_on.is_empty();
        let expects_no_rivals = is_first || self.history().is_woken_without_rivals();
        let needs_script = self.request.keys.are_several()
            || self.request.adopts.is_some()
            || self.places.is_some();
        if !expects_no_rivals || needs_script {
            return NodeSet::EMPTY;
        }
        let claim = round.claim(self.request.ttl, None);
        let to = cx
            .nodes
            .without_script(cx.now, cx.config.max_ttl, round.asked, claim.token);
        round.asked_with_set = to;
        let unread = cx.nodes.clocks_to_read(cx.now, to);
        let (sender, keys) = ((self.id, self.attempt), &self.request.keys);
        let command = |to, instruction| Command::new(sender, to, keys.clone(), instruction);
        if !unread.is_empty() {
            cx.send(command(unread, Instruction::Clock));
        }
        cx.send(command(to, Instruction::Set(claim)));
        if claim.token.is_some() {
            cx.send(command(to, Instruction::RaiseCounter(claim)));
        }
        to
    }

    /// Counts the vote of a node. If `SET` or `ZADD` has not succeeded, asks the node by script instead.
    pub(crate) fn on_answer(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        command: CommandId,
        answer: RoundAnswer,
    ) -> Next {
        if matches!(answer, RoundAnswer::Set(Ok(false))) {
            // `SET` has failed, but a late reply to its `ZADD` would look like a grant. The lock would then conclude that the
            // holder's key was deleted by hand. So forget the holder on this node.
            self.forget_holder_on(node.into());
        }
        let is_not_executed = match &answer {
            RoundAnswer::Set(Err(CommandError::NotSent(_))) => true,
            // the node would refuse a script and a release too
            RoundAnswer::Set(Err(CommandError::Refused(error))) => error.is_unavailable(),
            RoundAnswer::RaiseCounter(_) | RoundAnswer::Script(_) | RoundAnswer::Set(_) => false,
        };
        let answer = match answer {
            RoundAnswer::RaiseCounter(answer) | RoundAnswer::Set(answer) => answer,
            RoundAnswer::Script(answer) => return self.on_vote(cx, node, command, answer),
        };
        let has_failed = match answer {
            // If the node has permanently refused a command since we asked, its success does not count, and we ask it by script.
            Ok(is_done) => !is_done || !cx.nodes.needs_no_script.contains(node),
            Err(ref error) => matches!(error, CommandError::Refused(_)),
        };
        if let State::Acquiring(round) = &mut self.state
            && self.attempt == command.attempt
        {
            if round.asked_twice.union(round.failed).contains(node) {
                return Next::Stay;
            }
            if is_not_executed {
                round.not_executed.insert(node);
            } else if has_failed {
                round.asked_twice.insert(node);
                self.ask(cx, node.into(), false);
                return Next::Stay;
            }
        }
        match answer {
            Ok(true) => self.on_vote(cx, node, command, Ok(AcquireReply::Granted)),
            // the round is over, and the node has given no reason for its refusal
            Ok(false) => {
                self.note_answer_time(cx, node, command.attempt);
                Next::Stay
            }
            Err(error) => self.on_vote(cx, node, command, Err(error)),
        }
    }

    /// The place that an acquire asks for in the fair queues, if there are any. A single try gets no place, and neither does a
    /// waiter as long as the servers' time is unknown.
    fn take_place(&mut self, cx: &mut Context, on: NodeSet) -> Option<FairQueue> {
        let places = self.places.as_mut()?;
        if self.request.wait != Wait::Try {
            if places.queue.waiter.is_none()
                && let Some(server_us) = cx.queue_time(&self.request.keys)
            {
                let waited = cx.now.duration_since(self.requested).as_micros();
                let since = server_us.saturating_sub(u64::try_from(waited).unwrap_or(u64::MAX));
                places.queue.waiter = Some(WaiterId::new(since, cx.new_owner()));
            }
            places.note_asked(cx.now, on, cx.config.timing.round_timeout);
        }
        Some(places.to_request())
    }

    /// Notes whether a node has answered this attempt in time. That may move a [slow waiter](super::slow_waiter) in the fair queues.
    fn note_answer_time(&mut self, cx: &mut Context, node: NodeId, attempt: u32) {
        let is_current = attempt == self.attempt;
        let latest = self.latest_round().copied();
        let rank = self.waiter_id().map(WaiterId::rank);
        let history = self.history_mut();
        let new_rank = match latest.filter(|it| is_current && cx.now < it.ends) {
            Some(round) => history.late_answers.on_timely_answer(node, &round),
            None if history.missing_replicas(cx, node).is_some() => {
                history.late_answers.ignore(attempt);
                None
            }
            None => history.late_answers.on_late_answer(cx, node, attempt, rank),
        };
        if let Some(rank) = new_rank {
            self.queue_again(cx, rank);
        }
    }

    /// Gives up the places in the fair queues. The next round asks for places with this rank.
    fn queue_again(&mut self, cx: &mut Context, rank: u64) {
        if let Some(places) = &mut self.places {
            cx.give_up_places(&self.request.keys, places);
            // The client may have to repeat that release. With a new name, a repeat can't remove the new places.
            places.queue.waiter = Some(WaiterId::new(rank, cx.new_owner()));
            places.nodes = NodeSet::EMPTY;
        }
    }

    fn on_vote(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        command: CommandId,
        answer: Result<AcquireReply, CommandError>,
    ) -> Next {
        let has_kept = matches!(&self.state, State::Acquiring(round) if round.split.times_kept > 0);
        let is_current = self.attempt == command.attempt;
        if let Ok(AcquireReply::TooFewReplicas { got, wanted }) = answer {
            // a late answer counts too, because the node may wait for its replicas for longer than any round
            let problem = too_few_replicas(cx, got, wanted);
            let when = self.now_and_round(cx);
            self.history_mut().unreplicated.note(node, when, problem);
        }
        if let Some(history) = &mut self.history {
            let is_grant = answer == Ok(AcquireReply::Granted);
            if is_grant {
                history
                    .former_holder
                    .on_granted(cx.now, node, command.attempt);
            }
            if is_grant || answer.is_ok() && (has_kept || self.request.adopts.is_some()) {
                history.known_alive.insert(node);
            }
            if answer.is_ok() {
                self.note_answer_time(cx, node, command.attempt);
            } else {
                history.late_answers.ignore(command.attempt);
            }
        }
        match self.state {
            State::Acquiring(_) if is_current => {
                // the node has answered the pending round, so it is no straggler; an answer to an earlier round would not show that
                cx.nodes.stragglers.remove(node);
                if answer.as_ref().is_err_and(|it| it.needs_eval(command)) {
                    self.ask(cx, node.into(), true);
                    return Next::Stay;
                }
                let vote = self.vote(cx, node, answer);
                if let State::Acquiring(round) = &mut self.state {
                    round.count(node, vote);
                }
                self.decide(cx)
            }
            State::BackingOff(_) | State::WaitingForCapacity { .. } if is_current => match answer {
                Ok(AcquireReply::HeldByOther(_) | AcquireReply::NotNext(_)) => {
                    self.vote(cx, node, answer);
                    self.on_contended_after_round(cx, node)
                }
                Ok(AcquireReply::Granted | AcquireReply::TokenTooLow(_))
                    if cx.nodes.stragglers.contains(node) =>
                {
                    self.on_free_straggler(cx, node)
                }
                Ok(_) | Err(_) => Next::Stay,
            },
            // the answer is for an earlier round, whose release will undo any grant
            State::Acquiring(_)
            | State::BackingOff(_)
            | State::Queued(_)
            | State::WaitingForCapacity { .. } => Next::Stay,
        }
    }

    /// The vote that an answer stands for. Keeps the reason if the node has not granted.
    fn vote(
        &mut self,
        cx: &Context,
        node: NodeId,
        answer: Result<AcquireReply, CommandError>,
    ) -> Vote {
        let (vote, problem) = match answer {
            // since we asked the node, its clock has jumped or it has lost its keys
            Ok(AcquireReply::Granted) if cx.nodes.is_distrusted(node) => {
                match cx.nodes.problem(node, cx.now) {
                    Some(problem) => (Vote::Failed, problem),
                    None => return Vote::Failed,
                }
            }
            Ok(AcquireReply::Granted) => return Vote::Granted,
            Ok(AcquireReply::DeadlinePassed) => (Vote::FailedWithoutKey, Problem::DeadlinePassed),
            Ok(AcquireReply::HeldByOther(None)) if self.request.adopts.is_some() => {
                (Vote::Contended, Problem::NothingToAdopt)
            }
            Ok(AcquireReply::HeldByOther(left)) => {
                if let Some(left) = left {
                    self.note_owner(cx, node, left);
                }
                (Vote::Contended, Problem::Held(left))
            }
            Ok(AcquireReply::NotArmed) => return Vote::FailedWithoutKey,
            Ok(AcquireReply::NotNext(left)) => (Vote::Contended, Problem::NotNext(left)),
            Ok(AcquireReply::TokenTooHigh) => (Vote::FailedWithoutKey, Problem::TokenTooHigh),
            Ok(AcquireReply::TokenTooLow(counter)) => {
                let pending = self.pending_round().copied();
                let counters = &mut self.history_mut().counters;
                if counters.raise_or_ignore(cx, node, counter, pending) {
                    (Vote::TokenTooLow, Problem::TokenTooLow)
                } else {
                    (Vote::FailedWithoutKey, Problem::CounterAhead)
                }
            }
            // the node has the key, and gets a release at the end of the round or the lease
            Ok(AcquireReply::TooFewReplicas { got, wanted }) => {
                (Vote::Failed, too_few_replicas(cx, got, wanted))
            }
            Err(CommandError::ConnectionLost) => return Vote::Failed,
            Err(CommandError::NotSent(problem)) => (Vote::FailedWithoutKey, problem),
            // The node has not set our key, so it needs no release. It might answer every release with the same error.
            Err(CommandError::Refused(error)) if error.precedes_write(&self.request.keys) => {
                (Vote::FailedWithoutKey, Problem::Server(error))
            }
            Err(CommandError::Refused(error)) => (Vote::Failed, Problem::Server(error)),
        };
        let when = self.now_and_round(cx);
        self.history_mut().refusals.note(node, when, problem);
        vote
    }

    /// The time, and the number of the latest round.
    fn now_and_round(&mut self, cx: &Context) -> (Instant, u64) {
        (cx.now, self.latest_round().map_or(0, |it| it.number()))
    }

    /// Notes that another owner has the key on this node, and that this much of its lease is `left`.
    fn note_owner(&mut self, cx: &Context, node: NodeId, left: Duration) {
        // no owner renews a key that lasts longer than any lease, such as the mark of a finished job
        if left > cx.config.max_ttl.as_duration() {
            return self.history_mut().former_holder.forget(node.into());
        }
        let lease = self.request.ttl.as_duration();
        let Some(round) = self.latest_round() else {
            return;
        };
        let is_outdated = round.freed.contains(node);
        if let State::Acquiring(round) = &mut self.state
            && round.split.is_rival(cx.now, left, lease)
        {
            round.split.rival_nodes.insert(node);
        }
        // Ignore the key if our own release is still pending there. The key may be ours, so it says nothing about the former holder.
        let is_ours =
            |it: &PendingRelease| it.keys == self.request.keys && it.outstanding().contains(node);
        if self.history().former_holder.is_unaware(cx.now) && cx.releases.values().any(is_ours) {
            return;
        }
        if !is_outdated && self.request.adopts.is_none() && self.subscribed_on.contains(node) {
            let attempt = self.attempt;
            self.history_mut()
                .former_holder
                .on_held(cx.now, node, attempt, left);
        }
    }

    const fn pending_round(&self) -> Option<&Round> {
        match &self.state {
            State::Acquiring(round) => Some(round),
            State::BackingOff(_) | State::Queued(_) | State::WaitingForCapacity { .. } => None,
        }
    }

    /// The pending round, or else the last lost one.
    pub(super) fn latest_round(&mut self) -> Option<&mut Round> {
        match &mut self.state {
            State::Acquiring(round) => Some(round),
            State::BackingOff(_) | State::Queued(_) | State::WaitingForCapacity { .. } => {
                self.history.as_mut()?.last_round.as_mut()
            }
        }
    }

    /// Ends the round if it is decided, or if another client should go on.
    fn decide(&mut self, cx: &mut Context) -> Next {
        let State::Acquiring(round) = &self.state else {
            return Next::Stay;
        };
        if !round.contended.is_empty()
            && let skipped = split_vote::nodes_to_skip(cx, &self.request, self.history(), round)
            && let Some(step) = split_vote::next_step(round, skipped)
        {
            return self.on_split_vote(cx, *round, step);
        }
        let adopts = self.request.adopts.is_some();
        match round.decision() {
            Decision::Pending => Next::Stay,
            Decision::Lost if self.waits_for_cluster(cx, round) => Next::Stay,
            Decision::Lost if waits_for_clocks(cx, round) => Next::Stay,
            Decision::Lost if adopts && adoption::needs_more_answers(round) => Next::Stay,
            Decision::Lost => self.lose_round(cx, *round),
            Decision::Won => self.win_round(cx, *round),
        }
    }

    fn on_split_vote(&mut self, cx: &mut Context, mut round: Round, step: SplitStep) -> Next {
        // fair queues decide which of their waiters goes on, and an adoption gives its grants back after each lost round
        let has_place = self.places.is_some() && self.request.wait != Wait::Try;
        let may_keep =
            round.split.times_kept < MAX_KEPT && !has_place && self.request.adopts.is_none();
        match step {
            SplitStep::KeepGrants if may_keep => {
                round.keep_grants(cx.now, cx.config.timing.retry.first);
                self.state = State::Acquiring(round);
                self.ask_if_freed(cx, round)
            }
            SplitStep::KeepGrants | SplitStep::ReleaseGrants => {
                round.expire();
                self.lose_round(cx, round)
            }
            SplitStep::Wait => {
                round.wait_for_others(cx.now, cx.config.timing.retry.first);
                self.state = State::Acquiring(round);
                Next::Stay
            }
        }
    }

    /// A quorum has granted the lock.
    fn win_round(&mut self, cx: &mut Context, round: Round) -> Next {
        let clock_went_back = cx.clock_went_back.is_some_and(|at| round.started <= at);
        // If the client was paused, the token is old. A node may have accepted it only because that node has lost its counters.
        let token_ends = round.started + cx.config.max_ttl.as_duration() / 2;
        let has_quarantine = cx.config.restart_check != RestartCheck::Off;
        let is_token_old = has_quarantine && round.token.is_some() && token_ends <= cx.now;
        let validity = cx.validity(round.started, self.request.ttl);
        let Some(validity) = validity.filter(|_| !clock_went_back && !is_token_old) else {
            let is_late = !clock_went_back;
            return self.lose_round(cx, Round { is_late, ..round });
        };
        cx.learn_from(&round);
        cx.failures
            .end(&cx.config.timing, &self.request.keys, cx.now);
        if let Some(history) = &mut self.history {
            if let Some(delay) = history.former_holder.delay(cx.now, &round) {
                return self.wait_for_former_holder(cx, round, cx.now + delay);
            }
            history.contention.on_win();
        }
        Next::Granted(validity)
    }

    /// The round has won, but the lock is granted only at `at`. A single try fails instead.
    fn wait_for_former_holder(&mut self, cx: &mut Context, mut round: Round, at: Instant) -> Next {
        if self.request.wait == Wait::Try {
            self.release_round(cx, &round, false);
            return self.fail(cx, &round, self.failure(cx, &round));
        }
        // keeps the grants, and asks again well before the round ends
        let half = cx.now + round.ends.duration_since(cx.now) / 2;
        round.split.schedule_next_round(at.min(half));
        self.state = State::Acquiring(round);
        Next::Stay
    }

    /// Releases what the round may have taken. Then the lock retries at once, pauses, asks for a subscription, or fails.
    fn lose_round(&mut self, cx: &mut Context, round: Round) -> Next {
        let reason = self.failure(cx, &round);
        let adoption = self.adoption();
        let is_adopted_by_other = matches!(reason, AcquireFailure::Contended { .. })
            && !round.needs_higher_token()
            && adoption.is_some_and(|it| it.has_no_chance(cx, self.history(), &round));
        self.release_round(cx, &round, is_adopted_by_other);
        if let Some(places) = self.places.as_mut().filter(|_| round.ends <= cx.now) {
            // the waiter may be too far away to win any round, so it must not hold up the others for longer
            places.forget_lateness();
        }
        // An immediate retry may find no quorum if a very slow node is still stalled. Then `immediate_retries` survives the pause, so
        // the next token keeps its lead. This stops one `round_timeout` after the first round began.
        let postpones_retry = round.asked.is_empty()
            && cx.now < round.split.first_started + cx.config.timing.round_timeout
            && cx.lacks_quorum(&self.request.keys);
        let wait = self.request.wait;
        // A single try retries if it has lost the tie-break only because its token was too low. Its rivals may have given up
        // already, because they saw a key on the node that breaks the tie. If this try failed too, no client would get the lock.
        let must_go_on =
            wait == Wait::Try && adoption.is_none() && round.has_lost_tie_break_by_token();
        let history = self.history_mut();
        if history.prepare_immediate_retry(cx, &round) || must_go_on {
            history.immediate_retries += 1;
            if history.immediate_retries <= MOST_IMMEDIATE_RETRIES
                && let Some(ends) = self.end_of_retry(cx, &round)
            {
                // the lock may be free, so the new round follows as soon as the nodes have capacity
                self.history_mut().note_round(cx, round);
                return self.ask_nodes_until(cx, ends);
            }
        }
        let history = self.history_mut();
        if !postpones_retry {
            history.immediate_retries = 0;
        }
        history.counters.on_pause();
        let is_last = wait == Wait::Try || wait.deadline() <= cx.now || is_adopted_by_other;
        if is_last || reason == AcquireFailure::Rejected {
            return self.fail(cx, &round, reason);
        }
        cx.learn_from(&round);
        self.waits_since = cx.now;
        // an adoption never lets others pass: it must win within one lease, and the detached key blocks them anyway
        if adoption.is_none() {
            self.let_others_pass(cx, &round);
        }
        let history = self.history_mut();
        // If we got some votes, we may have split them with a rival. On a slow network, assume that even without votes: in the
        // simulation, short pauses there cost up to a quarter of the throughput.
        let is_slow = cx.round_took > cx.round_time();
        history
            .contention
            .on_loss(is_slow || !round.granted.is_empty());
        history.known_alive = NodeSet::EMPTY;
        history.note_round(cx, round);
        // If no node is contended, no message of a release will come. So pause: an immediate round would fail in the same way,
        // again and again.
        let can_wait_for_message = !round.contended.is_empty() && adoption.is_none();
        if !can_wait_for_message || self.could_win_without(cx, round.blocked_on()) {
            self.back_off(cx, reason)
        } else {
            Next::Subscribe(reason)
        }
    }

    /// If failed nodes have made this round lose and other clients may still win, adds the round to the record of its keys.
    /// After a loss through failed nodes, a fair waiter gives up its places if it keeps failing, or if it has got a permanent error.
    fn let_others_pass(&mut self, cx: &mut Context, round: &Round) {
        let history = self.history();
        // a node is useless if it answers with an error, or has a key that lasts longer than any lease
        let max_ttl = cx.config.max_ttl.as_duration();
        let useless = history.refusers(round, |it| {
            matches!(it.problem, Problem::Server(_) | Problem::Held(None))
                || matches!(it.problem, Problem::Held(Some(left)) if left > max_ttl)
        });
        if round.group.suffices_without(round.failed.union(useless)) {
            return;
        }
        // if each quorum needs a useless node, no other client can win either
        let may_be_in_the_way = !round.asked.is_empty() && round.group.suffices_without(useless);
        if may_be_in_the_way {
            let keys = &self.request.keys;
            cx.failures.add(&cx.config, keys, round.started, cx.now);
        }
        let Some(rank) = self.waiter_id().map(WaiterId::rank) else {
            return;
        };
        if may_be_in_the_way && self.keeps_failing(cx, round.started) {
            return self.queue_again(cx, rank.max(cx.end_of_queue(round.group)));
        }
        let forbidden = history.refusers(round, |it| it.problem.is_permanent());
        if !forbidden.is_empty() {
            // clients with other permissions may win during our pause
            self.queue_again(cx, rank);
        }
    }

    /// Whether the rounds for these keys keep failing, and one has failed at `since` or later. An adoption has no time for long pauses.
    pub(super) fn keeps_failing(&self, cx: &Context, since: Instant) -> bool {
        let keys = &self.request.keys;
        self.request.adopts.is_none() && cx.failures.is_long(&cx.config.timing, keys, since)
    }

    /// When an immediate retry of a lost round would end. `None` if there is no time for it.
    fn end_of_retry(&self, cx: &Context, round: &Round) -> Option<Instant> {
        // the first waiter of a fair queue holds up all others until it wins, so it gets the time of a whole round
        let ends = match self.waiter_id() {
            Some(_) if cx.now < round.ends => cx.round_end(self.request.ttl),
            Some(_) | None => round.ends,
        };
        let mut needed = Duration::ZERO;
        if round.needs_higher_token() && !round.granted.is_empty() {
            // A retry needs time to reach the nodes that refused the token. Without that time, it would only block the nearer nodes.
            let refusals = round.token_too_low.iter();
            let refusals = refusals.filter_map(|node| self.history().refusals.of(node));
            let refused_at = refusals.map(|it| it.at).max().unwrap_or(cx.now);
            let round_trips = if round.asked_twice.is_empty() { 1 } else { 2 };
            needed = refused_at.duration_since(cx.asked_at(round)) / round_trips;
        }
        (cx.now + needed < ends.min(self.request.wait.deadline())).then_some(ends)
    }

    /// The caller's deadline has passed during a round.
    fn fail_at_deadline(&mut self, cx: &mut Context, pending: Round) -> Next {
        let mut round = pending;
        round.expire();
        self.release_round(cx, &round, false);
        // Choose the round that the error describes. Usually it is this round, and its silent nodes count as failed. If this round
        // is younger than `stall_after`, the nodes may not have had time to answer, so use the previous round. If there is no
        // previous round and this round was short, use this round, but do not count its silent nodes as failed.
        let age = cx.now.duration_since(round.started);
        let queued = round.started.duration_since(self.received);
        // whether the votes of these pending nodes would complete a quorum
        let awaits = |nodes: NodeSet| {
            !nodes.is_empty() && pending.group.suffices_with(pending.voted().union(nodes))
        };
        // Nodes that have refused `SET` have answered. They need a second round trip for the script, and get twice the time.
        let awaits_script = awaits(pending.asked_twice.intersection(pending.pending()));
        // `round_took` is zero until a round has ended, but the handshake has shown how far away each node is
        let silence = cx.now.duration_since(cx.asked_at(&pending));
        let stall_after = cx.config.timing.stall_after;
        let is_distant = |node: &NodeId| silence < stall_after.min(cx.nodes.round_trip(*node) * 2);
        let awaits_distant = awaits(pending.pending().iter().filter(is_distant).collect());
        let was_short = awaits_script || awaits_distant || age < queued.max(cx.round_took * 2);
        let round_trips = if awaits_script { 2 } else { 1 };
        let is_young = awaits_distant || age / round_trips < stall_after;
        let earlier = self.history().last_round.or(was_short.then_some(pending));
        // if this round has won, report this one: it has failed only because it waits for a holder whose key was deleted
        let judged = earlier
            .filter(|_| is_young && pending.decision() != Decision::Won)
            .unwrap_or(round);
        let reason = self.failure(cx, &judged);
        self.fail(cx, &judged, reason)
    }

    /// If the round keeps its grants, asks again as soon as the rivals have released enough nodes.
    pub(super) fn ask_if_freed(&mut self, cx: &mut Context, round: Round) -> Next {
        if round.split.keeps_grants() && round.is_freed(cx.nodes.stragglers_at(cx.now)) {
            self.start_next_round(cx, round)
        } else {
            Next::Stay
        }
    }

    /// Starts a new round. On the nodes that have granted the old round, a handover passes the key to the new owner. The token is
    /// new, because the counters of the other nodes may have passed the old token.
    fn start_next_round(&mut self, cx: &mut Context, mut round: Round) -> Next {
        let release = self.release_of(cx, &round);
        let (ends, split) = if round.decision() == Decision::Won {
            // The round has won, but a holder must first notice that its key was deleted by hand. The new round gets a new
            // deadline, so the lock starts with a whole lease.
            (cx.round_end(self.request.ttl), SplitVote::of(cx.now))
        } else if self.request.wait == Wait::Try {
            // a single try takes no longer than one round
            (round.ends, round.split.next())
        } else {
            // with a short lease, the rest of the first round's time may be less than a round trip
            (cx.round_end(self.request.ttl), round.split.next())
        };
        round.expire();
        let token = round.token.map(FencingToken::get);
        let history = self.history_mut();
        history.counters.raise(token);
        history.note_round(cx, round);
        self.enter_round(cx, ends, split, release)
    }

    /// Releases what a round may have taken. If another client has adopted the lock (`is_adopted_by_other`), deletes our keys
    /// instead of giving them back to the detached owner.
    fn release_round(&self, cx: &mut Context, round: &Round, is_adopted_by_other: bool) {
        if let Some(mut release) = self.release_of(cx, round) {
            release.next_owner = release.next_owner.filter(|_| !is_adopted_by_other);
            cx.start_release(release);
        }
    }

    /// The release of what a round may have taken. `None` if no node can have its key.
    fn release_of(&self, cx: &Context, round: &Round) -> Option<PendingRelease> {
        let asked = Some(round.may_hold()).filter(|nodes| !nodes.is_empty())?;
        let window = cx.window(round.started, round.ends);
        let (keys_end, needed) = (cx.keys_end(self.request.ttl), round.group.needed);
        let keys = self.request.keys.clone();
        let mut release = PendingRelease::new(keys, round.owner, asked, needed, keys_end, window);
        release.confirmed = round.granted;
        release.queue = self.places.map(|it| {
            Box::new(FairQueue {
                waiter: None,
                ..it.queue
            })
        });
        // give the key back to the detached owner, so that another client can still adopt it
        let detached = self
            .adoption()
            .map(|it| NextOwner::detached(it.from, it.ends));
        release.next_owner = detached.map(Box::new);
        Some(release)
    }

    /// The release of what the pending round has taken or may still take.
    pub(crate) fn cancel(&self, cx: &Context) -> Option<PendingRelease> {
        self.release_of(cx, self.pending_round()?)
    }

    /// Fails an acquisition because the client is closed.
    pub(crate) fn close(&mut self, cx: &mut Context) -> Next {
        let reason = AcquireFailure::Closed;
        match self.state {
            State::Acquiring(round) => {
                self.release_round(cx, &round, false);
                self.fail(cx, &round, reason)
            }
            State::BackingOff(_) | State::WaitingForCapacity { .. } => {
                self.fail_between_rounds(cx, Some(reason))
            }
            State::Queued(_) => Next::FailWithoutRound(Some(reason)),
        }
    }

    /// A node has started or stopped voting. If the lock waits because too few nodes could be reached, the next round starts as
    /// soon as a quorum votes. A waiter that keeps failing pauses once more.
    pub(crate) fn on_node_change(&mut self, cx: &mut Context, node: NodeId) -> Next {
        let keys = &self.request.keys;
        let is_eligible = cx.nodes.eligible.contains(node);
        let lately = cx.now.saturating_sub(cx.config.timing.round_timeout);
        let keeps_failing = self.keeps_failing(cx, lately);
        match &mut self.state {
            State::Acquiring(round) if round.group.voters.contains(node) => {
                let round = *round;
                self.on_voter_change(cx, round, node)
            }
            State::BackingOff(plan)
                if plan.no_quorum && cx.topology.concerns(keys.first(), node) =>
            {
                // Only a quorum or a permanent problem ends the pause. Otherwise a flapping node would keep thousands of waiters busy.
                let problem = cx.nodes.problem(node, cx.now);
                if problem.map_or_else(|| !cx.lacks_quorum(keys), |it| it.is_permanent()) {
                    // later changes must not put the round off again
                    plan.no_quorum = !keeps_failing;
                    plan.at = if keeps_failing {
                        // the new connection releases the last round's key only now, so other clients have had no chance yet
                        cx.now + cx.random.jitter(PAUSE_AFTER_FAILURES)
                    } else {
                        cx.now
                    };
                } else if !is_eligible && let Some(round) = self.latest_round() {
                    // the error must name this node too
                    round.count(node, Vote::Failed);
                }
                Next::Stay
            }
            State::BackingOff(plan) if is_eligible && !plan.blocked_on.is_empty() => {
                let blocked_on = plan.blocked_on;
                self.on_voter_back(cx, blocked_on);
                Next::Stay
            }
            State::Acquiring(_)
            | State::BackingOff(_)
            | State::Queued(_)
            | State::WaitingForCapacity { .. } => Next::Stay,
        }
    }

    /// A node of the pending round has started or stopped voting. If it starts, it takes part as soon as a quorum votes. If it
    /// stops, its grant may no longer count.
    fn on_voter_change(&mut self, cx: &mut Context, before: Round, node: NodeId) -> Next {
        let mut round = before;
        if has_doubtful_grant(cx, &round, node) {
            // the node stays in `asked`, so it gets our release
            round.granted.remove(node);
            round.count(node, Vote::Failed);
        }
        // Ask more nodes only if a quorum is trusted, because only then has the client compared their clocks. A node that has
        // stalled after we asked it is still trusted.
        let stalled = round.asked.intersection(cx.nodes.connected).iter();
        let stalled = stalled.filter(|it| !cx.nodes.is_distrusted(*it));
        let trusted = cx.nodes.eligible.union(stalled.collect());
        let refusers = self.history().refusers(&round, |_| true);
        let refused = refusers.intersection(round.failed).difference(node.into());
        let fresh = round.choose_nodes(trusted, cx.nodes.connecting, refused);
        self.refresh_token(cx, &before, &mut round);
        self.state = State::Acquiring(round);
        if fresh.is_empty() && (round != before || round.decision() == Decision::Lost) {
            return self.decide(cx);
        }
        self.ask(cx, fresh, false);
        Next::Stay
    }

    /// Draws the token again if the round now asks a node, and no node can have accepted the old one. By now the clocks are known.
    fn refresh_token(&self, cx: &mut Context, before: &Round, round: &mut Round) {
        if before.asked.union(before.asked_twice).is_empty() && !round.asked.is_empty() {
            let server_us = cx.token_time(cx.now).map(|us| cx.distinct_us(us));
            let seen = self.history().counters.highest();
            round.token = cx.config.fencing.propose(seen, server_us);
            cx.asked_after_connect_at = cx.now;
        }
    }
}

fn too_few_replicas(cx: &Context, got: u32, wanted: u32) -> Problem {
    let fsync = cx.config.replication.is_some_and(|it| it.fsync);
    Problem::TooFewReplicas { fsync, got, wanted }
}

/// Whether a node has granted the lock, but has gone into quarantine since. The key of another owner may have expired early there.
fn has_doubtful_grant(cx: &Context, round: &Round, node: NodeId) -> bool {
    // with the strict restart check, a node that has just connected has yet to say whether it is armed
    round.granted.contains(node)
        && cx.nodes.is_distrusted(node)
        && !cx.nodes.connecting.contains(node)
}

/// Whether a round stays pending although it can't win at present, because it needs nodes whose clocks seem wrong. Nodes that are
/// still connecting may show that these clocks are right.
fn waits_for_clocks(cx: &Context, round: &Round) -> bool {
    let (group, later) = (round.group, round.to_ask_later);
    let others = cx.nodes.eligible.union(later);
    !later.intersection(cx.nodes.connecting).is_empty()
        && !group.suffices_with(others)
        && group.suffices_with(others.union(cx.nodes.with_suspect_clocks()))
}

/// In a cluster, the node that votes can change during a round.
impl Acquisition {
    /// The slots of a cluster have moved. A pending round asks the new node of the slot, unless it was redirected. A round that
    /// has won starts again there. A lock that lacked a quorum tries again if the new node votes.
    pub(crate) fn follow_slot(&mut self, cx: &mut Context) -> Next {
        let group = cx.group(&self.request.keys, cx.nodes.eligible);
        match &mut self.state {
            State::Acquiring(round) if !round.redirects.any() && round.group != group => {
                let (before, mut round) = (*round, *round);
                if round.decision() == Decision::Won {
                    // the round waits for a former holder, and the new node may lack the key that the old one has granted
                    return self.start_next_round(cx, round);
                }
                let to = round.retarget(group, cx.nodes.eligible, cx.nodes.connecting);
                self.refresh_token(cx, &before, &mut round);
                self.state = State::Acquiring(round);
                self.ask(cx, to, false);
                return self.decide(cx);
            }
            // the round has waited for the map of slots
            State::Acquiring(round) if round.decision() == Decision::Lost => {
                return self.decide(cx);
            }
            State::WaitingForCapacity { .. } => {
                cx.waiting_rounds.regroup(self.id.index(), group);
            }
            State::BackingOff(plan) if plan.no_quorum && group.suffices_with(cx.nodes.eligible) => {
                plan.at = cx.now;
            }
            State::Acquiring(_) | State::BackingOff(_) | State::Queued(_) => {}
        }
        Next::Stay
    }

    /// A node of a cluster has redirected an acquire. `None` if its answer no longer matters, if the time of the round is over, or
    /// after too many redirects.
    pub(crate) fn redirect_round(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        attempt: u32,
        to: RedirectTarget,
    ) -> Option<Next> {
        let State::Acquiring(round) = &mut self.state else {
            return None;
        };
        let is_current = self.attempt == attempt && round.group.voters.contains(node);
        if !is_current || round.ends <= cx.now || !round.redirects.follow(to.asking) {
            return None;
        }
        if round.asked_twice.contains(node) {
            // An earlier command may have set our key, and that key moves with its slot. The old node stays in `asked`, so that the
            // key is released even if the round never asks the new node.
            round.asked_twice.insert(to.node);
            round.answered_early.insert(node);
        } else {
            round.asked.remove(node);
        }
        let mut group = round.group;
        group.voters = to.node.into();
        let fresh = round.retarget(group, cx.nodes.eligible, cx.nodes.connecting);
        self.ask(cx, fresh, false);
        Some(self.decide(cx))
    }

    /// Whether a round stays pending although it can't win at present. Another node of the cluster may still name the primary of
    /// the slot.
    fn waits_for_cluster(&self, cx: &Context, round: &Round) -> bool {
        if !cx.topology.is_cluster() {
            return false;
        }
        let primary = cx.topology.voters(self.request.keys.first());
        let is_guess = primary != Some(round.group.voters) && !round.redirects.any();
        round.group.voters.iter().any(|node| {
            if let Some(Problem::Quarantined(_)) = cx.nodes.problem(node, cx.now) {
                // a seed in quarantine does not vote, but it will name the primary of the slot
                return round.asked.is_empty() && primary.is_none();
            }
            // this seed may have left the cluster, and another one will name the primary
            let refusal = self.history().refusals.of(node).map(|it| &it.problem);
            let is_down =
                matches!(refusal, Some(Problem::Server(it)) if it.code() == "CLUSTERDOWN");
            is_down && is_guess && cx.nodes.members.len() > 1
        })
    }
}
