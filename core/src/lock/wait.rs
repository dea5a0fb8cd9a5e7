//! How long a lock waits before its next round, and what wakes it.
//!
//! ```text
//! the leases of other owners may have ended ──┐
//! enough nodes report that the lock is free ──┼──> the next round
//! a quorum of nodes votes again ──────────────┘
//! ```
//!
//! If too few nodes vote, the lock pauses for up to a second, or until a quorum is back. If nodes fail during the rounds, the pause
//! grows from round to round. After [some seconds](super::repeated_failures) of that, it is up to a second too.

use core::time::Duration;

use super::acquire::{Acquisition, Next, RetryPlan, State};
use super::adoption;
use super::context::Context;
use super::repeated_failures::PAUSE_AFTER_FAILURES;
use super::round::{Round, Vote};
use super::split_vote::{MAX_KEPT, RIVAL_WINDOW};
use crate::event::AcquireFailure;
use crate::nodes::id::{NodeId, NodeSet};
use crate::quorum::Decision;
use crate::request::Wait;
use crate::time::Instant;

/// Added to the end of another owner's lease. A key still exists in the millisecond in which it expires (Redis expires at `now >
/// t`), and PTTL is rounded.
const AFTER_EXPIRY: Duration = Duration::from_millis(2);

/// The longest time after which a subscribed waiter asks again.
const LONGEST_POLL_PAUSE: Duration = Duration::from_secs(4);

/// The longest pause while too few nodes vote. It ends early when a quorum votes again, or a node has a permanent problem, such
/// as a wrong password. With short pauses, the empty rounds of thousands of waiters would leave the client no time to connect.
const PAUSE_WITHOUT_QUORUM: Duration = Duration::from_secs(1);

/// Without replicas, the loser of a [tie-break](super::split_vote) multiplies its pause after a message by this. It stops when
/// the node that broke the tie reports a release, or when the winner has had time for all its rounds.
const SPLIT_VOTE_FACTOR: u32 = 100;

/// With replicas, the loser of a tie-break pauses for up to this many timeouts of `WAIT`. The winner needs two rounds, and each may
/// be behind an earlier `WAIT`.
const WAITS_OF_WINNER: u32 = 4;

/// How long waiters expect a message from the node that broke a tie. After that, their pauses are short again.
/// Otherwise a node that can't publish would make them pause long after each release, and the last holder would always win.
const MUTE_AFTER: Duration = Duration::from_secs(1);

/// The limit for pauses that are a multiple of the time of a round, because one round may have been very slow.
const LONGEST_PAUSE_FOR_RIVALS: Duration = Duration::from_secs(1);

/// A waiter for several keys may have this many rounds before it must pause after a message.
const ROUNDS_WITHOUT_PAUSE: u32 = 8;

/// A waiter in a fair queue is out of time if this many rounds no longer fit before its deadline. It needs more time than other
/// waiters: it must take a place, and then wait for the waiters of other clients.
const FAIR_ROUNDS: u32 = 16;

impl Acquisition {
    /// Waits for the next round after a lost one.
    pub(crate) fn back_off(&mut self, cx: &mut Context, reason: AcquireFailure) -> Next {
        let Some(round) = self.history().last_round else {
            return Next::Stay;
        };
        let blocked_on = round.blocked_on();
        let no_quorum = reason == AcquireFailure::Unreachable && !round.redirects.any();
        let mut at = if self.keeps_failing(cx, round.started) {
            cx.now + cx.random.jitter(PAUSE_AFTER_FAILURES)
        } else if no_quorum && cx.lacks_quorum(&self.request.keys) {
            cx.now + cx.random.jitter(PAUSE_WITHOUT_QUORUM)
        } else {
            cx.now + self.pause(cx, blocked_on, reason)
        };
        let two_rounds = (cx.round_took * 2).min(LONGEST_PAUSE_FOR_RIVALS);
        let rival_goes_on = self.has_met_rival() && !blocked_on.is_empty();
        if self.waiter_id().is_none() && rival_goes_on && cx.round_took > RIVAL_WINDOW {
            // a distant rival needs about a round to take the nodes that we have released
            at = at.max(cx.now + cx.random.jitter(two_rounds));
        }
        if self.request.adopts.is_some()
            && adoption::has_lost_tie_break(self.history(), &round, self.request.ttl)
        {
            // The other adoption needs a round to take the nodes that we have given back. The pause is random, because both
            // adoptions lose the tie-break if a third owner has a young key on the first node.
            at = at.max(cx.now + two_rounds + cx.random.up_to(two_rounds));
        }
        let is_next = self.waiter_id().is_some() && !round.freed.is_empty();
        if is_next && self.could_win_without(cx, blocked_on) {
            // enough nodes have named this waiter during the round, and no other waiter gets the lock before it
            at = cx.now;
        } else if is_next {
            at = at.min(soon(cx));
        } else if !rival_goes_on
            && !round.freed.is_empty()
            && self.could_win_without(cx, blocked_on)
        {
            // the other owner has released the lock during the round, so no further message will come
            at = at.min(soon(cx).max(self.earliest_round(cx)));
        }
        self.state = State::BackingOff(RetryPlan {
            at,
            no_quorum,
            blocked_on,
            is_next,
        });
        Next::Paused
    }

    fn pause(&self, cx: &mut Context, blocked_on: NodeSet, reason: AcquireFailure) -> Duration {
        let retry = cx.config.timing.retry;
        let mut pause = cx.random.jitter(retry.pause(self.attempt));
        if let AcquireFailure::Contended {
            free_in: Some(free_in),
        } = reason
        {
            let margin = expiry_margin(cx);
            if self.can_rely_on_messages(cx, blocked_on) {
                // the owner may have a shorter lease than we want
                let own = self.request.ttl.as_duration();
                let seen = self.history().former_holder.lease();
                let lease = seen.map_or(own, |lease| lease.min(own));
                pause = cx.random.jitter(poll_pause(free_in, lease));
                // `free_in` may be too long, because it leaves out the nodes that have failed or timed out in the round.
                // `until_expiry` assumes that these nodes are free if they are eligible. Use the shorter time.
                if let Some(left) = self.until_expiry(cx, blocked_on) {
                    pause = pause.min(left + margin);
                }
            }
            pause = pause.min(free_in + margin);
        }
        // a waiter renews its places in the queues by asking again
        match self.places.filter(|it| it.queue.waiter.is_some()) {
            Some(places) => pause.min(cx.random.jitter(places.longest_pause())),
            None => pause,
        }
    }

    /// A node has answered after the round was lost, and has another owner or an earlier waiter. Perhaps the lock knows now how
    /// long to wait.
    pub(super) fn on_contended_after_round(&mut self, cx: &mut Context, node: NodeId) -> Next {
        let last = self.history.as_mut().and_then(|it| it.last_round.as_mut());
        let (State::BackingOff(plan), Some(last)) = (&mut self.state, last) else {
            return Next::Stay;
        };
        if last.freed.contains(node) {
            return Next::Stay;
        }
        plan.blocked_on.insert(node);
        // a round that did not wait for this node counts it as failed
        last.failed.remove(node);
        last.count(node, Vote::Contended);
        let (mut plan, last) = (*plan, *last);
        let may_hold = last.may_hold().difference(plan.blocked_on);
        // nodes that have failed may still have the detached lock
        let is_outage = !last.group.suffices_without(last.failed);
        if let Some(adoption) = self.adoption()
            && !is_outage
            && adoption.has_no_node(cx, &last, may_hold)
        {
            // another client has adopted the lock
            let reason = self.failure(cx, &last);
            return self.fail(cx, &last, reason);
        }
        if !plan.is_next && self.can_rely_on_messages(cx, plan.blocked_on) {
            let reason = self.failure(cx, &last);
            let at = cx.now + self.pause(cx, plan.blocked_on, reason);
            // the places of a waiter expire meanwhile, so a slow node must not delay their renewal
            plan.at = if self.waiter_id().is_some() {
                plan.at.min(at)
            } else {
                at
            };
            self.state = State::BackingOff(plan);
            return Next::Paused;
        }
        Next::Stay
    }

    /// A straggler has shown that the key is free there, by a late answer or by a message. The lock did not count on this node
    /// when it chose its pause. So it asks again soon if a quorum seems free now.
    pub(crate) fn on_free_straggler(&mut self, cx: &mut Context, node: NodeId) -> Next {
        let history = self.history();
        if let (State::BackingOff(plan), Some(last)) = (self.state, &history.last_round)
            && !plan.waits_for_latch()
            // a rival that goes on needs the free nodes
            && last.split.rival_nodes.intersection(plan.blocked_on).is_empty()
            && self.request.adopts.is_none()
            && !self.could_win_without(cx, plan.blocked_on.union(node.into()))
        {
            let alive = history.known_alive.union(node.into());
            let silent = cx.nodes.stragglers_at(cx.now).difference(alive);
            // a node that has answered with an error would do so again
            let refusing = history.refusers(last, |it| last.failed.contains(it.node));
            let missing = silent.union(refusing).union(plan.blocked_on);
            if last
                .group
                .suffices_with(cx.nodes.eligible.difference(missing))
            {
                self.try_again(soon(cx).max(self.earliest_round(cx)));
                // the next round must wait for this node, or it would lose in the same way
                self.history_mut().known_alive = alive;
            }
        }
        Next::Stay
    }

    /// A node reports that the owner has released the lock there. With fair queues, the message names the next waiter.
    pub(crate) fn on_freed(&mut self, cx: &mut Context, node: NodeId, message: &[u8]) -> Next {
        self.forget_holder_on(node.into());
        // a free key is of no use to an adoption
        if self.request.adopts.is_some()
            || self.waiter_id().is_some_and(|it| !it.is_named_by(message))
        {
            return Next::Stay;
        }
        let is_fair = self.waiter_id().is_some();
        match &mut self.state {
            // a message that arrives before the answer of the node is older than that answer
            State::Acquiring(round) if round.contended.contains(node) => {
                round.freed.insert(node);
                let round = *round;
                return self.ask_if_freed(cx, round);
            }
            State::BackingOff(plan) => {
                // If the node has reported no other owner, this may be the message of our own release. In a cluster, the slot may
                // have moved since.
                let is_news = if cx.topology.is_cluster() {
                    !core::mem::take(&mut plan.blocked_on).is_empty()
                } else {
                    plan.blocked_on.remove(node)
                };
                if is_news {
                    plan.is_next |= is_fair;
                    let blocked_on = plan.blocked_on;
                    return self.wake(cx, blocked_on);
                }
            }
            State::Acquiring(_) | State::Queued(_) | State::WaitingForCapacity { .. } => {}
        }
        Next::Stay
    }

    /// See [`FormerHolder::forget`](super::deleted_key::FormerHolder::forget).
    pub(super) fn forget_holder_on(&mut self, nodes: NodeSet) {
        if let Some(history) = &mut self.history {
            history.former_holder.forget(nodes);
        }
    }

    /// One more node has reported that the lock is free, and the nodes `blocked_on` have not. Starts the next round now or soon
    /// if it has a chance to win.
    fn wake(&mut self, cx: &mut Context, blocked_on: NodeSet) -> Next {
        let is_fair = self.waiter_id().is_some();
        let at = if !self.could_win_without(cx, blocked_on) {
            if is_fair {
                soon(cx)
            } else if self.can_rely_on_messages(cx, blocked_on) {
                // fewer leases have to end now
                let Some(left) = self.until_expiry(cx, blocked_on) else {
                    return Next::Stay;
                };
                cx.now + left + expiry_margin(cx)
            } else {
                // A message may never come: we have no subscription on a node, or a straggler has no key to release.
                cx.now + cx.random.jitter(cx.config.timing.retry.longest)
            }
        } else if is_fair {
            // the next waiter of a fair queue has no rivals
            cx.now
        } else {
            cx.now + self.pause_after_message(cx, blocked_on)
        };
        let at = at.max(self.earliest_round(cx));
        if at == cx.now && blocked_on.is_empty() {
            // all nodes with another owner have reported the release, so start now and save a timer
            return self.start_round(cx);
        }
        self.try_again(at);
        Next::Stay
    }

    /// The earliest time at which a message may start the next round.
    ///
    /// A waiter for several keys also gets messages about keys that have not blocked it. If old keys block two such waiters on
    /// different nodes, each one gets some votes, and wakes the other when it releases them. So after many rounds, they pause.
    fn earliest_round(&self, cx: &Context) -> Instant {
        let history = self.history();
        let Some(round) = history.last_round else {
            return Instant::ORIGIN;
        };
        let got_votes = !round.granted.union(history.known_alive).is_empty();
        let may_wake_others = self.request.keys.are_several() && got_votes;
        if may_wake_others && self.attempt > ROUNDS_WITHOUT_PAUSE && !self.has_met_rival() {
            let retry = cx.config.timing.retry;
            round.started + retry.pause(self.attempt - ROUNDS_WITHOUT_PAUSE)
        } else {
            Instant::ORIGIN
        }
    }

    /// The random pause that keeps apart the waiters that a message wakes. Other owners still seem to have the key on the nodes
    /// `blocked_on`.
    ///
    /// The winner of a tie-break keeps its grants, and needs the nodes that the other rivals release. If many waiters asked for
    /// these nodes at once, they would split the votes again, and each release would wake them again. So they pause longer then.
    fn pause_after_message(&mut self, cx: &mut Context, blocked_on: NodeSet) -> Duration {
        let mut rounds = self.history_mut().contention.wake();
        if self.is_split_vote_open(cx, blocked_on) {
            if let Some(replication) = cx.config.replication {
                // A lost round ends with the first refusals, so `round_time` is too short here. Its key stays much longer on a
                // node that has granted it, because that node executes our release only after the `WAIT`.
                return cx.random.jitter(replication.timeout * WAITS_OF_WINNER);
            }
            rounds *= SPLIT_VOTE_FACTOR;
        }
        let round = cx.round_time();
        // Subtract one `round`, so that the pause is sometimes zero. If waiters always paused, a holder that asks again right
        // after its release would always win.
        let longest = (round * rounds).min(LONGEST_PAUSE_FOR_RIVALS);
        cx.random.up_to(longest + round).saturating_sub(round)
    }

    /// Whether the winner of a tie-break may still keep its grants, and the node that broke the tie will report their release.
    fn is_split_vote_open(&self, cx: &mut Context, blocked_on: NodeSet) -> bool {
        // The winner needs at most `MAX_KEPT` rounds, each with a pause. After that time, a message means that the winner has
        // released the lock. The winner's rounds also wait for replicas, which `round_took` may not include.
        let replication = cx.config.replication;
        let for_replicas = replication.map_or(Duration::ZERO, |it| it.timeout);
        let lasts = RIVAL_WINDOW + (cx.round_took + for_replicas) * MAX_KEPT * 2;
        let will_report = blocked_on.intersection(self.subscribed_on);
        let last = self.history().last_round;
        last.filter(|round| cx.now < round.started + lasts)
            .and_then(|round| round.first_rival_node())
            .filter(|node| will_report.contains(*node))
            .is_some_and(|node| cx.nodes.expect_message(cx.now, node) < MUTE_AFTER)
    }

    /// These nodes now report releases. A lock that they refused before may already be free.
    pub(crate) fn on_subscribed(&mut self, cx: &Context, nodes: NodeSet) {
        self.forget_holder_on(nodes);
        if let Some(round) = self.latest_round() {
            // These nodes were asked before we subscribed. We would miss a release in between, so treat their refusals as
            // outdated.
            round.freed = round.freed.union(round.asked.intersection(nodes));
        }
        self.try_again(cx.now);
    }

    /// This node no longer reports releases.
    pub(crate) fn on_unsubscribed(&mut self, cx: &mut Context, node: NodeId) {
        self.forget_holder_on(node.into());
        let pause = cx.random.jitter(cx.config.timing.retry.first);
        self.try_again(cx.now + pause);
    }

    /// A node votes again. The lock may not need the nodes `blocked_on` any more, and no message would tell it so.
    pub(super) fn on_voter_back(&mut self, cx: &mut Context, blocked_on: NodeSet) {
        if !self.can_rely_on_messages(cx, blocked_on) {
            let pause = cx.random.jitter(cx.config.timing.retry.longest);
            self.try_again(cx.now + pause);
        }
    }

    /// Makes sure that the next round starts at `at` or earlier, if the lock is in a pause.
    fn try_again(&mut self, at: Instant) {
        if let State::BackingOff(plan) = &mut self.state {
            plan.at = plan.at.min(at);
        }
    }

    /// How long it takes until enough keys on the nodes `blocked_on` have expired to free a quorum, if all other eligible nodes
    /// are free. An expiry sends no message, so the waiter needs a timer.
    fn until_expiry(&self, cx: &Context, blocked_on: NodeSet) -> Option<Duration> {
        let group = cx.group(&self.request.keys, cx.nodes.eligible);
        let voting = group.voters.intersection(cx.nodes.eligible);
        self.quorum_free_in(cx, group, voting, blocked_on)
    }

    /// Whether it is enough to wait for messages: a quorum of nodes reports releases, and no quorum can be free until one of them
    /// does.
    fn can_rely_on_messages(&self, cx: &Context, blocked_on: NodeSet) -> bool {
        let group = cx.group(&self.request.keys, cx.nodes.eligible);
        let will_report = blocked_on.intersection(self.subscribed_on);
        self.request.adopts.is_none()
            && !will_report.is_empty()
            && group.suffices_with(self.subscribed_on)
            && !group.suffices_with(cx.nodes.eligible.difference(will_report))
    }

    /// Whether a quorum is possible without these nodes. Stragglers and nodes that can't vote now do not count.
    pub(super) fn could_win_without(&self, cx: &Context, blocked_on: NodeSet) -> bool {
        let group = cx.group(&self.request.keys, cx.nodes.eligible);
        let missing = cx.nodes.stragglers_at(cx.now).union(blocked_on);
        group.suffices_with(cx.nodes.eligible.difference(missing))
    }
}

/// Waiting inside the client: in a key queue, for latches, or for capacity on the nodes.
impl Acquisition {
    /// Whether the lock waits for other locks of this client. A single try does not. Neither does an adoption, because the other
    /// locks wait for the lock that it adopts.
    pub(crate) fn waits_in_client(&self) -> bool {
        self.request.wait != Wait::Try && self.request.adopts.is_none()
    }

    /// Whether the lock can let other clients go first until this time. The pause may take at most a quarter of the time from its
    /// request to its deadline.
    pub(crate) fn can_give_head_start(&self, now: Instant, until: Instant) -> bool {
        let latest = self.requested + until.duration_since(now) * 4;
        now < until && self.waits_in_client() && latest <= self.request.wait.deadline()
    }

    /// Whether the deadline is too near for the rounds that the lock needs. The lock trusts this estimate only in the last fifth
    /// of its time, because a past outage may have slowed the last round.
    pub(crate) fn is_out_of_time(&self, cx: &Context) -> bool {
        let waited = cx.now.duration_since(self.requested);
        let rounds = self.places.map_or(2, |_| FAIR_ROUNDS);
        self.request.wait.deadline() <= cx.now + (cx.round_took * rounds).min(waited / 4)
    }

    /// Whether the lock has waited in the client for long, and has only just begun to ask the nodes. Fair queues do not count,
    /// because they promise an order.
    pub(crate) fn has_just_reached_front(&self, cx: &Context) -> bool {
        let is_first_round = self.attempt == 1 && self.places.is_none();
        let has_waited = |round: Round| {
            // `round_took` is out of date if all rounds are cancelled, so the age of this round counts too
            let long = (cx.round_took * 2).max(cx.now.duration_since(round.started));
            self.received + long < round.started && round.decision() != Decision::Lost
        };
        is_first_round && matches!(self.state, State::Acquiring(round) if has_waited(round))
    }

    /// How long other owners have kept this lock waiting, up to the start of the pending round.
    pub(crate) fn waited_for_others(&self) -> Duration {
        match (&self.state, self.history().blocked_since) {
            (State::Acquiring(round), Some(since)) => round.started.duration_since(since),
            _ => Duration::ZERO,
        }
    }

    /// Lets the timer start the next round.
    pub(crate) const fn pause_until(&mut self, at: Instant) {
        self.state = State::BackingOff(RetryPlan::at(at));
    }

    /// Whether the lock may start a round only if it has the latch of each of its keys.
    pub(crate) fn needs_latches(&self) -> bool {
        self.request.keys.are_several() && self.waits_in_client()
    }

    /// Waits for a latch. If only failed nodes made the last round lose, forgets that round: a later error must not report an old
    /// outage.
    pub(crate) fn wait_for_latch(&mut self) {
        if let Some(history) = &mut self.history {
            history.last_round.take_if(|it| it.contended.is_empty());
        }
        self.pause_until(Instant::NEVER);
    }

    /// If the lock waits for a latch, clears `subscribed_on` and returns true. It asks the nodes anyway when it gets the latch.
    pub(crate) fn stop_listening_without_latch(&mut self) -> bool {
        let waits_for_latch =
            matches!(self.state, State::BackingOff(plan) if plan.waits_for_latch());
        if waits_for_latch {
            let nodes = core::mem::take(&mut self.subscribed_on);
            self.forget_holder_on(nodes);
        }
        waits_for_latch
    }

    /// Whether the lock waits until the nodes have capacity for its round.
    pub(super) const fn waits_for_capacity(&self) -> bool {
        matches!(self.state, State::WaitingForCapacity { .. })
    }

    /// Whether an immediate retry waits until the nodes have capacity.
    pub(super) fn retry_waits_for_capacity(&self) -> bool {
        self.waits_for_capacity() && self.history().immediate_retries > 0
    }

    /// Starts the round that has waited for capacity, unless the lock will give up before the round can end. Otherwise, in a long
    /// overload, all capacity would go to locks that are about to give up.
    pub(crate) fn on_capacity(&mut self, cx: &mut Context) -> Next {
        let State::WaitingForCapacity { gives_up_at } = self.state else {
            return Next::Stay;
        };
        // Start no round that will probably end too late. But one slow round may be an exception, so a lock with half of its time
        // left always starts one.
        let needed = (cx.round_took * 2).min(cx.now.duration_since(self.requested));
        if gives_up_at < cx.now + needed {
            return Next::Stay;
        }
        match self.request.wait {
            // a single try takes no longer than one round, including its wait for busy nodes
            Wait::Try => self.ask_nodes_until(cx, gives_up_at),
            Wait::Forever | Wait::Until(_) => self.start_round(cx),
        }
    }
}

/// How long after the end of another owner's lease a waiter asks. The random part keeps waiters apart.
fn expiry_margin(cx: &mut Context) -> Duration {
    AFTER_EXPIRY + cx.random.jitter(cx.config.timing.retry.first)
}

/// When a waiter asks again if the lock may be free. In a fair queue, only some nodes may have named it. The others may soon name
/// it as well, may not know it, or may name a waiter that has not asked yet.
fn soon(cx: &mut Context) -> Instant {
    cx.now
        + cx.random
            .jitter(cx.config.timing.retry.first.saturating_mul(2))
}

/// How long a subscribed waiter waits without a message. It must ask again, because deleting a key by hand sends no message.
///
/// Automatic renewals keep at least about two thirds of the `lease` left. So if `left` is at least three fifths of the lease, the
/// holder probably renews. The waiter then asks again within three quarters of `left`, to see the new end of the lease before the
/// old one passes (see [`deleted_key`](super::deleted_key)).
fn poll_pause(left: Duration, lease: Duration) -> Duration {
    if left * 5 >= lease * 3 {
        LONGEST_POLL_PAUSE.min(left * 3 / 4)
    } else {
        LONGEST_POLL_PAUSE
    }
}
