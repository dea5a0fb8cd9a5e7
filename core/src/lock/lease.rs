//! How a held lock is kept: renews the lease, repairs nodes that have lost the key, notices a loss.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::{Deref, DerefMut};
use core::time::Duration;

use super::acquire::{Acquisition, State};
use super::adoption;
use super::context::{Context, Validity};
use super::fairness::Places;
use super::next_owner::NextOwner;
use super::release::{PendingRelease, ReportTo};
use super::round::{AcquireWindow, RoundAnswer};
use super::split_vote::patience;
use crate::cluster::redirect::{RedirectTarget, Redirects};
use crate::event::{
    AcquireFailure, Acquired, Event, ExtendFailed, Extended, LeaseLost, LeaseLostCause, LockId,
};
use crate::keys::Keys;
use crate::nodes::id::{NodeId, NodeSet};
use crate::nodes::problem::Problem;
use crate::owner::Owner;
use crate::quorum::{Decision, Group};
use crate::time::{Instant, Ttl};
use crate::util::slab::Id;
use crate::wire::command::{Claim, Command, CommandId, Instruction};
use crate::wire::reply::{AcquireReply, CommandError, ExtendReply};

/// A lock that was granted, until its caller releases it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Lease {
    id: Id,
    pub(crate) keys: Keys,
    user_data: u64,
    auto_extend: bool,
    /// The length that the caller has last asked for.
    wanted: Ttl,
    /// False after the caller was told that the lock is lost.
    pub(crate) is_held: bool,
    /// The number of rounds and renewals. Answers to earlier attempts decide nothing.
    attempt: u32,
    /// The [number](Owner::number) of our owner.
    owner: u64,
    /// When a node may still execute the acquire, or a repair.
    window: AcquireWindow,
    /// The attempt that has won. Late answers to it still show which nodes have the key.
    won_in: u32,
    validity: Validity,
    /// The length that the client last asked the nodes for.
    ttl: Ttl,
    /// Nodes that may have our key.
    may_hold: NodeSet,
    /// Nodes that have confirmed our key at some time. A node stays here if it later reports that it lacks the key.
    confirmed: NodeSet,
    /// The latest time at which a node can have our key if no renewal succeeds any more.
    keys_end: Instant,
    /// The end of the longest lease that the caller has asked for. Unlike `keys_end`, it does not move while a shorter one is
    /// renewed.
    wanted_until: Instant,
    /// When the next renewal starts, or `NEVER`.
    renew_at: Instant,
    upkeep: BoxedUpkeep,
}

/// The state of a lease that is usually empty: it only matters during a renewal, after trouble with a node, or with fair queues.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Upkeep {
    /// `None` without fair queues.
    places: Option<Places>,
    /// Nodes that count as lacking our key: we never asked them, they have said so, or their repair has failed.
    missing: NodeSet,
    /// Nodes that were asked by script after a `SET` or `ZADD` had failed. They may have taken the lock the first time.
    asked_twice: NodeSet,
    /// The last renewal, unless all nodes have confirmed it.
    renewal: Option<Renewal>,
    /// Nodes that have not answered the last renewal yet.
    renewing: NodeSet,
    /// Another renewal was requested while one was pending.
    renew_again: bool,
    /// Nodes that were sent a repair again after `NOSCRIPT`, and have not answered it yet.
    resent_repair: NodeSet,
    /// The key of another owner that the last repair has found. A repair that sets our key clears this.
    other_key: Option<OtherKey>,
    /// How many renewals have failed in a row.
    failures: u32,
    /// Nodes that got the key back since the last renewal.
    repaired: NodeSet,
    /// Nodes whose return has caused an early renewal, and that have not confirmed our key since. They cause no second one.
    returned: NodeSet,
    /// The detached owner, if the lock was adopted. Boxed, because that is rare.
    detached: Option<Box<Owner>>,
}

impl Upkeep {
    const EMPTY: Self = Self {
        places: None,
        missing: NodeSet::EMPTY,
        asked_twice: NodeSet::EMPTY,
        renewal: None,
        renewing: NodeSet::EMPTY,
        renew_again: false,
        resent_repair: NodeSet::EMPTY,
        other_key: None,
        failures: 0,
        repaired: NodeSet::EMPTY,
        returned: NodeSet::EMPTY,
        detached: None,
    };
}

/// A key that is in the way of a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct OtherKey {
    /// Since when repairs have found such keys.
    since: Instant,
    /// When the last repair found this one, and how much of its lease was `left` then.
    seen: Instant,
    left: Duration,
}

/// An [`Upkeep`] that is allocated at the first mutable access. A renewal that leaves it empty frees it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct BoxedUpkeep(Option<Box<Upkeep>>);

impl BoxedUpkeep {
    fn free_if_empty(&mut self) {
        self.0.take_if(|upkeep| **upkeep == Upkeep::EMPTY);
    }
}

impl Deref for BoxedUpkeep {
    type Target = Upkeep;

    fn deref(&self) -> &Upkeep {
        self.0.as_deref().unwrap_or(const { &Upkeep::EMPTY })
    }
}

impl DerefMut for BoxedUpkeep {
    fn deref_mut(&mut self) -> &mut Upkeep {
        self.0.get_or_insert_with(|| Box::new(Upkeep::EMPTY))
    }
}

/// The votes of one renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Renewal {
    /// The voters, and how many of them must renew the lease.
    group: Group,
    /// Redirects between the nodes of a cluster.
    redirects: Redirects,
    /// The start of the new validity.
    started: Instant,
    ttl: Ttl,
    /// Once this is decided, later answers only show which nodes need a repair.
    outcome: Decision,
    renewed: NodeSet,
    /// Nodes that do not have the key any more.
    missing: NodeSet,
    /// Nodes where another owner has the key.
    held_by_other: NodeSet,
    /// Nodes without a connection or with too few replicas, and nodes whose answer was an error, got lost or overtook a repair.
    failed: NodeSet,
    /// Nodes that had not answered the last renewal when this one began. They are asked after that answer.
    asked_later: NodeSet,
}

impl Renewal {
    /// A renewal that asks the `connected` nodes of `group`. The other nodes count as failed.
    const fn new(started: Instant, ttl: Ttl, group: Group, connected: NodeSet) -> Self {
        Self {
            group,
            redirects: Redirects::NONE,
            started,
            ttl,
            outcome: Decision::Pending,
            renewed: NodeSet::EMPTY,
            missing: NodeSet::EMPTY,
            held_by_other: NodeSet::EMPTY,
            failed: group.voters.difference(connected),
            asked_later: NodeSet::EMPTY,
        }
    }

    /// If this renewal fails, a retry before this time keeps its votes. A later one asks all nodes again.
    fn votes_expire_at(&self) -> Instant {
        self.started + self.ttl.as_duration() / 4
    }

    /// Makes the renewal pending again, and returns the `connected` nodes to ask: those that have failed, and those that were
    /// busy with the previous renewal and have answered it since.
    const fn retry(&mut self, connected: NodeSet, renewing: NodeSet) -> NodeSet {
        let free = self.asked_later.difference(renewing);
        self.asked_later = self.asked_later.difference(free);
        // a node without a connection counts as failed, so that it is asked when it is back
        let unasked = self.failed.union(free);
        let again = unasked.intersection(connected);
        self.failed = unasked.difference(again);
        // each try may follow redirects again
        self.redirects = Redirects::NONE;
        self.outcome = Decision::Pending;
        again
    }

    /// Lets only this node vote from now on. Returns it if it is `connected` and must be asked.
    fn retarget(&mut self, node: NodeId, connected: NodeSet) -> NodeSet {
        self.group.voters = node.into();
        self.failed = self.group.voters.difference(connected);
        self.group.voters.intersection(connected)
    }

    /// Counts the reply of a node, or its failure. Only the first vote of each node in the group counts.
    const fn count(&mut self, node: NodeId, reply: Option<ExtendReply>) {
        let answered = self.renewed.union(self.failed).union(self.without());
        if answered.contains(node) || !self.group.voters.contains(node) {
            return;
        }
        match reply {
            Some(ExtendReply::Extended) => self.renewed.insert(node),
            Some(ExtendReply::HeldByOther(_)) => self.held_by_other.insert(node),
            Some(ExtendReply::Missing) => self.missing.insert(node),
            Some(ExtendReply::TooFewReplicas { .. }) | None => self.failed.insert(node),
        };
    }

    const fn decision(&self) -> Decision {
        let without = self.without().union(self.failed);
        self.group.decide(self.renewed, without)
    }

    /// Nodes that certainly do not have our key.
    const fn without(&self) -> NodeSet {
        self.missing.union(self.held_by_other)
    }
}

impl Lease {
    /// Reports the grant, and returns the lease that the pending round of `lock` has won.
    pub(crate) fn start(cx: &mut Context, lock: &Acquisition, validity: Validity) -> Option<Self> {
        let State::Acquiring(round) = &lock.state else {
            return None;
        };
        let (id, request, places) = (lock.id, &lock.request, lock.places);
        cx.emit(Event::Acquired(Acquired {
            lock: LockId(id),
            user_data: request.user_data,
            owner: round.owner,
            token: round.token,
            valid_until: validity.until,
            granted: round.granted,
            rounds: lock.attempt,
            waited: cx.now.duration_since(lock.requested),
        }));
        let ttl = request.ttl;
        let renew_at = if request.auto_extend {
            renew_at(id, round.started, ttl, validity)
        } else {
            Instant::NEVER
        };
        let (may_hold, keys_end) = (round.may_hold(), cx.keys_end(ttl));
        let mut lease = Self {
            id,
            keys: request.keys.clone(),
            user_data: request.user_data,
            auto_extend: request.auto_extend,
            wanted: ttl,
            is_held: true,
            attempt: lock.attempt,
            owner: round.owner.number(),
            window: cx.window(round.started, round.ends),
            won_in: lock.attempt,
            validity,
            ttl,
            may_hold,
            confirmed: round.granted,
            keys_end,
            wanted_until: keys_end,
            renew_at,
            upkeep: BoxedUpkeep(None),
        };
        let missing = round.group.voters.difference(may_hold);
        if places.is_some() || !missing.union(round.asked_twice).is_empty() {
            lease.upkeep.places = places;
            lease.upkeep.missing = missing;
            lease.upkeep.asked_twice = round.asked_twice;
        }
        if let Some(detached) = request.adopts {
            adoption::delete_detached_keys(cx, round, request.keys.clone(), detached.owner);
            lease.upkeep.detached = Some(Box::new(detached.owner));
        }
        // a node that was in quarantine, has refused the token, or has connected again may accept a repair
        let mut lacking = missing;
        if !round.failed.is_empty() {
            let refusers = lock.history().refusers(round, |_| true);
            lacking = lacking.union(round.failed.difference(refusers));
        }
        let busy = cx.busy.intersection(cx.nodes.eligible);
        let repairable = cx.nodes.responsive.difference(busy);
        if !round.contended.is_empty() || !lacking.intersection(repairable).is_empty() {
            lease.renew_early(cx);
        } else if !round.failed.intersection(cx.busy).is_empty() {
            // these nodes were left out, and get the key after a renewal
            lease.renew_soon(cx);
        }
        Some(lease)
    }

    /// A node does not have our key. Renews early, to repair that node: we need it if another one fails. The pause grows with the
    /// age of the lock, because the other owner's key may stay for long.
    fn renew_early(&mut self, cx: &Context) {
        if self.auto_extend {
            let age = cx.now.duration_since(self.window.from);
            self.renew_by(cx.now + pause_before_repair(cx, age));
        }
    }

    /// Its places in the fair queues of the nodes.
    pub(crate) fn places(&self) -> Option<&Places> {
        self.upkeep.places.as_ref()
    }

    /// When the lease must be renewed or reported as lost.
    pub(crate) fn next_deadline(&self) -> Instant {
        if self.is_held {
            self.validity.lost_at.min(self.renew_at)
        } else {
            Instant::NEVER
        }
    }

    /// A node has answered an acquire after the lock was granted. That still shows whether the node has our key.
    pub(crate) fn on_answer_after_grant(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        attempt: u32,
        answer: RoundAnswer,
    ) {
        if attempt != self.won_in {
            // the answer is for an earlier round, whose release will undo any grant
            return;
        }
        if cx.nodes.stragglers.contains(node)
            && cx.now < self.window.from + cx.round_took + patience(cx.round_time())
        {
            // a split vote would have waited for this answer
            cx.nodes.stragglers.remove(node);
        }
        let answer = match answer {
            RoundAnswer::Script(answer) => answer,
            // a script is on its way to this node, and only its answer counts
            _ if self.upkeep.asked_twice.contains(node) => return,
            // `SET` may have been sent all the same
            RoundAnswer::RaiseCounter(Err(CommandError::NotSent(_))) => return,
            RoundAnswer::Set(Ok(false)) => Ok(AcquireReply::HeldByOther(None)),
            // the node has refused `SET`, but its `ZADD` may succeed and look like a grant
            RoundAnswer::Set(Err(CommandError::Refused(error))) if !error.is_unknown() => {
                self.upkeep.missing.insert(node);
                return self.renew_early(cx);
            }
            // the node has not set our key, as the answer to `SET` has shown
            RoundAnswer::RaiseCounter(_) if self.upkeep.missing.contains(node) => return,
            RoundAnswer::RaiseCounter(answer) | RoundAnswer::Set(answer) => {
                answer.map(|_| AcquireReply::Granted)
            }
        };
        match answer {
            // the node may have set the key as late as now, so the key may last for a whole lease from now
            Ok(AcquireReply::Granted | AcquireReply::TooFewReplicas { .. }) => {
                self.confirmed.insert(node);
                self.note_keys_end(cx);
            }
            Err(CommandError::ConnectionLost) => self.note_keys_end(cx),
            Ok(_) | Err(CommandError::NotSent(_)) => {
                let is_taken = matches!(
                    answer,
                    Ok(AcquireReply::HeldByOther(_) | AcquireReply::NotNext(_))
                );
                // if the node was asked again, `SET` may have taken the lock before the script was refused
                if is_taken || !self.upkeep.asked_twice.contains(node) {
                    self.may_hold.remove(node);
                    // in a cluster, the slot may come back to this node, and bring the key along
                    if !cx.topology.is_cluster() {
                        self.upkeep.missing.insert(node);
                    }
                }
                // a renewal shows whether the node needs a repair
                if answer.is_ok() {
                    self.renew_early(cx);
                }
            }
            Err(error) if error.is_no_script() => self.renew_early(cx),
            // the next renewal repairs the node
            Err(CommandError::Refused(_)) => {}
        }
    }

    /// The release of the lock. `report_by` is the time until which the caller waits for the verdict, if it does. With
    /// `done_until`, the release leaves the mark of a finished job.
    pub(crate) fn release(
        &mut self,
        cx: &Context,
        report_by: Option<Instant>,
        done_until: Option<Instant>,
    ) -> PendingRelease {
        let group = cx.group(&self.keys, self.may_hold);
        let mut release = PendingRelease::new(
            self.keys.clone(),
            cx.owner(self.owner),
            self.may_hold,
            group.needed,
            self.keys_end,
            self.window,
        );
        release.confirmed = self.confirmed;
        release.report_to = report_by.map(|report_by| ReportTo {
            lock: LockId(self.id),
            user_data: self.user_data,
            had_lost: !self.is_held,
            report_by,
            waits_until: Instant::NEVER,
        });
        release.queue = self.upkeep.places.map(|places| Box::new(places.queue));
        if let Some(until) = done_until {
            // nodes that have not granted the lock need the mark as well, because the nodes that have granted it may lose their
            // data
            let left_out = cx.left_out_of_mark(group, self.may_hold);
            let replicated_on = cx
                .config
                .replication
                .map_or(NodeSet::EMPTY, |_| group.voters);
            let mark = NextOwner::mark(cx.now, until, replicated_on);
            release.mark_done(cx.now, group.voters, left_out, mark, self.validity.until);
        } else if let Some(mut places) = self.upkeep.places {
            // A release, unlike a mark, also gives up our place in the fair queues of the `may_hold` nodes. Keep only the places
            // that still need a release of their own.
            places.nodes = places.nodes.difference(self.may_hold);
            self.upkeep.places = Some(places);
        }
        release
    }

    /// Why the locks behind this one can't get the key.
    pub(crate) fn why_blocked(
        &self,
        now: Instant,
    ) -> (Option<AcquireFailure>, Vec<(NodeId, Problem)>) {
        let free_in = Some(self.keys_end.duration_since(now));
        let held = |node| (node, Problem::Held(free_in));
        let problems = self.confirmed.iter().map(held).collect();
        (Some(AcquireFailure::Contended { free_in }), problems)
    }

    /// Notes that a node may have set or renewed our key just now, so that it may last for a whole lease.
    fn note_keys_end(&mut self, cx: &Context) {
        self.keys_end = self.keys_end.max(cx.keys_end(self.ttl));
    }

    /// The renewal, if it is not decided yet.
    fn pending_renewal(&mut self) -> Option<&mut Renewal> {
        let is_pending = |renewal: &&mut Renewal| renewal.outcome == Decision::Pending;
        self.upkeep.0.as_mut()?.renewal.as_mut().filter(is_pending)
    }

    /// Asks every connected voter to renew the lease, including slow ones, whose answer may still be in time. A node that has not
    /// answered the last renewal is asked after that answer. If the renewal fails, the present validity stays.
    pub(crate) fn renew(&mut self, cx: &mut Context) {
        let ttl = self.wanted;
        let connected = cx.nodes.connected;
        let group = cx.group(&self.keys, connected);
        self.attempt = self.attempt.wrapping_add(1);
        cx.renewals.waiting.forget(self.id.index());
        // a node never shortens a lease, so the keys last at least for the rest of the longest lease that the caller has asked
        // for
        let left = Ttl::nearest(self.wanted_until.duration_since(cx.now));
        self.wanted_until = self.wanted_until.max(cx.keys_end(ttl));
        // Lower `self.ttl` only if all nodes have answered their renewals. An unanswered renewal may still run with the old
        // length, and we compute `keys_end` from `self.ttl`.
        if self.upkeep.renewing.is_empty() {
            self.ttl = self.ttl.min(left);
        }
        self.ttl = self.ttl.max(ttl);
        // a node gets one renewal at a time, so that they don't pile up on a slow one
        let to = group.voters.intersection(connected);
        let mut renewal = Renewal::new(cx.now, ttl, group, connected);
        renewal.asked_later = to.intersection(self.upkeep.renewing);
        if cx.topology.is_cluster() {
            // a slot may come back to a node, and brings the key along
            self.upkeep.missing = NodeSet::EMPTY;
        }
        let is_pending = self.pending_renewal().is_some();
        self.upkeep.renew_again &= is_pending;
        self.upkeep.renewal = Some(renewal);
        self.renew_at = Instant::NEVER;
        self.ask_to_renew(cx, to.difference(renewal.asked_later), false);
        self.settle_renewal(cx);
    }

    /// The timer of the lease is due: it has expired, or needs a renewal. `locks` is the number of locks in the client.
    pub(crate) fn on_timeout(&mut self, cx: &mut Context, locks: usize) {
        self.lose_if_expired(cx);
        if self.is_held {
            self.renew_or_queue(cx, locks);
        }
    }

    /// Renews the lease if the nodes have capacity for another renewal. Otherwise the lease waits, and each answer lets the most
    /// urgent lease go on. `locks` is the number of locks in the client.
    pub(crate) fn renew_or_queue(&mut self, cx: &mut Context, locks: usize) {
        let group = cx.group(&self.keys, cx.nodes.connected);
        cx.renewals.note_lease(self.wanted, locks);
        let renewal_time = |node| cx.nodes.renewal_time(node);
        if cx.renewals.have_capacity(group, locks, renewal_time) {
            self.renew_or_retry(cx);
        } else {
            self.renew_at = Instant::NEVER;
            let waiting = &mut cx.renewals.waiting;
            waiting.wait(self.id.index(), group, self.validity.lost_at);
        }
    }

    /// This lease has waited, and `node` has capacity for it now. If the answer would come too late, other leases go first.
    /// Otherwise each useless renewal would make the next one too late as well, and the client would lose all its locks.
    pub(crate) fn on_capacity(&mut self, cx: &mut Context, node: NodeId, locks: usize) {
        let left = self.validity.lost_at.duration_since(cx.now);
        if cx.renewals.is_too_late(node, left, self.wanted) {
            self.renew_at = retry_at(cx, cx.config.timing.retry.pause(3), self.wanted);
        } else {
            self.renew_or_queue(cx, locks);
        }
    }

    /// Sends an automatic renewal, whatever the capacity of the nodes is.
    pub(crate) fn renew_or_retry(&mut self, cx: &mut Context) {
        let (ttl, connected, renewing) = (self.wanted, cx.nodes.connected, self.upkeep.renewing);
        let group = cx.group(&self.keys, connected);
        self.renew_at = Instant::NEVER;
        if let Some(renewal) = &mut self.upkeep.renewal
            && renewal.outcome != Decision::Won
            && (renewal.ttl, renewal.group) == (ttl, group)
            && (renewal.outcome == Decision::Pending || cx.now < renewal.votes_expire_at())
        {
            // The last attempt is still pending or has just failed. Its votes still count, so ask only the other nodes.
            let to = renewal.retry(connected, renewing);
            self.ask_to_renew(cx, to, false);
            self.settle_renewal(cx);
        } else {
            self.renew(cx);
        }
    }

    /// Sends the present renewal to these nodes.
    fn ask_to_renew(&mut self, cx: &mut Context, to: NodeSet, use_eval: bool) {
        self.upkeep.renewing = self.upkeep.renewing.union(to);
        self.note_keys_end(cx);
        cx.renewals.sent(cx.now, to);
        let (owner, ttl) = (cx.owner(self.owner), self.ttl);
        self.send(cx, Instruction::Extend { owner, ttl }, to, use_eval);
    }

    pub(crate) fn on_renewal_answer(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        command: CommandId,
        answer: &Result<ExtendReply, CommandError>,
    ) {
        // an answer that comes this late can't save the lease
        if self.validity.lost_at <= cx.now {
            return self.lose(cx, LeaseLostCause::Expired);
        }
        self.upkeep.renewing.remove(node);
        let has_won = |it: Renewal| it.outcome == Decision::Won && it.group.voters.contains(node);
        let is_taken = matches!(answer, Ok(ExtendReply::HeldByOther(_)));
        let needs_repair = self.upkeep.renewal.is_some_and(has_won)
            && (is_taken || *answer == Ok(ExtendReply::Missing));
        if self.attempt != command.attempt {
            self.note_keys_end(cx);
            if needs_repair {
                // repair now, although the answer is for an earlier renewal: a slow node may always answer this late
                self.repair(cx, node.into());
            }
            if let Some(renewal) = self.pending_renewal()
                && renewal.asked_later.remove(node)
            {
                if !cx.nodes.connected.contains(node) {
                    renewal.count(node, None);
                    return self.settle_renewal(cx);
                }
                self.ask_to_renew(cx, node.into(), false);
            }
            return;
        }
        let upkeep = &mut *self.upkeep;
        let Some(renewal) = &mut upkeep.renewal else {
            return;
        };
        if answer.as_ref().is_err_and(|it| it.needs_eval(command)) {
            self.ask_to_renew(cx, node.into(), true);
            return;
        }
        // A renewal can overtake a repair that was sent again after `NOSCRIPT`. Count that as a failure, so that the client asks
        // this node again.
        let is_early = *answer == Ok(ExtendReply::Missing) && upkeep.resent_repair.contains(node);
        let reply = answer.as_ref().ok().copied().filter(|_| !is_early);
        match reply {
            // even if too few replicas have the renewal, this node has our key
            Some(ExtendReply::Extended | ExtendReply::TooFewReplicas { .. }) => {
                self.may_hold.insert(node);
                upkeep.missing.remove(node);
                upkeep.returned.remove(node);
                self.confirmed.insert(node);
            }
            Some(ExtendReply::HeldByOther(_) | ExtendReply::Missing) => {
                upkeep.missing.insert(node);
            }
            None => {}
        }
        renewal.count(node, reply);
        // the node may have renewed the lease as late as now
        self.note_keys_end(cx);
        if is_taken
            && let Some(owner) = &self.upkeep.detached
            && !cx.is_deleting(**owner, node)
        {
            // Another client may still try to adopt the lock. It restores the detached owner's key after each lost round, and
            // takes it again in the next one. So delete that key.
            cx.delete_key(self.keys.clone(), **owner, node.into());
        }
        if needs_repair && !is_early {
            self.repair(cx, node.into());
        } else {
            self.settle_renewal(cx);
        }
    }

    /// Reports the outcome when it is decided, and starts the next renewal if one was requested meanwhile.
    fn settle_renewal(&mut self, cx: &mut Context) {
        self.conclude_renewal(cx);
        self.end_without_quorum(cx);
        let is_confirmed =
            |it: &mut Renewal| it.outcome == Decision::Won && it.renewed == it.group.voters;
        if self.upkeep.renewal.take_if(is_confirmed).is_some() {
            // nodes answer in order, so they have answered the acquire
            self.upkeep.asked_twice = NodeSet::EMPTY;
        }
        if self.is_held && self.upkeep.renew_again && self.pending_renewal().is_none() {
            self.renew(cx);
        }
        self.upkeep.free_if_empty();
    }

    fn conclude_renewal(&mut self, cx: &mut Context) {
        let (lock, user_data) = (LockId(self.id), self.user_data);
        let Some(renewal) = self.pending_renewal() else {
            return;
        };
        let validity = cx.validity(renewal.started, renewal.ttl);
        let connected = cx.nodes.connected;
        let is_reachable = |nodes: NodeSet| !nodes.intersection(connected).is_empty();
        renewal.outcome = match renewal.decision() {
            Decision::Pending => {
                if is_reachable(renewal.failed) {
                    // plan to ask the failed nodes again, because the silent nodes may never answer
                    let at = retry_at(cx, cx.config.timing.retry.pause(u32::MAX), renewal.ttl);
                    self.renew_at = self.renew_at.min(at);
                }
                return;
            }
            Decision::Won if validity.is_some() => Decision::Won,
            Decision::Lost | Decision::Won => Decision::Lost,
        };
        let renewal = *renewal;
        self.renew_at = Instant::NEVER;
        cx.renewals.waiting.forget(self.id.index());
        if let (Decision::Won, Some(validity)) = (renewal.outcome, validity) {
            self.validity.until = self.validity.until.max(validity.until);
            self.validity.lost_at = self.validity.lost_at.max(validity.lost_at);
            self.upkeep.failures = 0;
            if self.auto_extend {
                self.renew_at = renew_at(self.id, renewal.started, renewal.ttl, validity);
            }
            cx.emit(Event::Extended(Extended {
                lock,
                user_data,
                valid_until: self.validity.until,
                extended: renewal.renewed,
                repaired: core::mem::take(&mut self.upkeep.repaired),
            }));
            self.repair(cx, renewal.without());
            return;
        }
        self.upkeep.failures += 1;
        let came_too_late = renewal.decision() == Decision::Won;
        if self.auto_extend {
            let timing = cx.config.timing;
            let to_ask = renewal.failed.union(renewal.asked_later);
            self.renew_at = if is_reachable(to_ask) || came_too_late {
                retry_at(cx, timing.retry.pause(self.upkeep.failures), renewal.ttl)
            } else if cx.topology.is_cluster() {
                // another node may have the key by now; the client asks for the map of slots with the same pauses
                retry_at(cx, timing.refresh.pause(self.upkeep.failures), renewal.ttl)
            } else if renewal
                .group
                .suffices_without(self.upkeep.missing.union(connected))
            {
                // the connected nodes can neither renew the lease nor show a loss; `on_node_change` renews if another one connects
                self.validity.lost_at
            } else {
                // the connected nodes can't renew the lease, but they can show that the key was deleted
                renewal.votes_expire_at()
            };
        }
        cx.emit(Event::ExtendFailed(ExtendFailed {
            lock,
            user_data,
            valid_until: self.validity.until,
            missing: renewal.missing,
            held_by_other: renewal.held_by_other,
            failed: renewal.failed,
            came_too_late,
            in_a_row: self.upkeep.failures,
        }));
    }

    /// Ends the lease at once if the nodes that may still have our key are too few for a quorum, because the key was deleted or
    /// lost, or another owner has it. No renewal could succeed, and another client may already have the lock.
    fn end_without_quorum(&mut self, cx: &mut Context) {
        let Some(renewal) = &self.upkeep.renewal else {
            return;
        };
        if renewal.group.suffices_without(self.upkeep.missing) {
            return;
        }
        let cause = if renewal.group.suffices_without(renewal.held_by_other) {
            LeaseLostCause::KeyMissing
        } else {
            LeaseLostCause::Overtaken
        };
        self.lose(cx, cause);
    }

    /// Takes the lock again on nodes that have lost the key, or were down before. This is safe because a quorum has just
    /// confirmed that the lock is ours, so no other owner can have a quorum. A repair is no vote. The node votes again in the next
    /// renewal.
    ///
    /// A node with the key of another owner gets a repair too. That owner is probably a waiter, whose key may be gone when the
    /// repair arrives.
    fn repair(&mut self, cx: &mut Context, nodes: NodeSet) {
        // Repair stalled nodes too. A very slow node is stalled each time its answer arrives, so it would never get a repair.
        let nodes = nodes.intersection(cx.nodes.connected);
        self.may_hold = self.may_hold.union(nodes);
        self.upkeep.missing = self.upkeep.missing.difference(nodes);
        self.note_keys_end(cx);
        // Skip nodes that have not answered a repair that we resent after `NOSCRIPT`. With two pending repairs, the first could
        // find another owner and remove the node from `may_hold`. The second could then set our key, and we would never release
        // it.
        self.ask_to_repair(cx, nodes.difference(self.upkeep.resent_repair), false);
    }

    fn ask_to_repair(&mut self, cx: &mut Context, nodes: NodeSet, use_eval: bool) {
        if nodes.is_empty() {
            return;
        }
        // like an acquire, a repair from a broken connection may arrive after the release
        let deadline = cx.round_end(self.ttl);
        let until = cx.window(cx.now, deadline).until;
        self.window.until = self.window.until.max(until);
        let claim = Claim::new(cx.owner(self.owner), self.ttl, deadline);
        self.send(cx, Instruction::Repair(claim), nodes, use_eval);
    }

    pub(crate) fn on_repair_answer(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        answer: &Result<AcquireReply, CommandError>,
    ) {
        if answer.as_ref().is_err_and(CommandError::is_no_script)
            && self.upkeep.resent_repair.insert(node)
        {
            self.ask_to_repair(cx, node.into(), true);
            return;
        }
        self.upkeep.resent_repair.remove(node);
        match answer {
            Ok(AcquireReply::Granted) => {
                self.upkeep.other_key = None;
                self.upkeep.repaired.insert(node);
                self.upkeep.returned.remove(node);
                self.confirmed.insert(node);
            }
            Ok(AcquireReply::TooFewReplicas { .. }) => {
                self.upkeep.other_key = None;
                self.confirmed.insert(node);
            }
            Ok(AcquireReply::HeldByOther(left)) => {
                self.upkeep.missing.insert(node);
                self.repair_again(cx, left.unwrap_or(Duration::MAX));
                // we may still have some of several keys there, or get the key by an acquire from a broken connection
                if !self.keys.are_several() && !cx.nodes.may_execute_stale(node, self.window.from) {
                    self.may_hold.remove(node);
                }
            }
            // the node may still lack our key, so `on_node_change` must renew early
            Err(CommandError::ConnectionLost) => _ = self.confirmed.remove(node),
            // a proxy may answer with an error although the repair has worked, but an early report of a loss is safer than a late one
            Ok(_) | Err(_) => _ = self.upkeep.missing.insert(node),
        }
        self.note_keys_end(cx);
        self.end_without_quorum(cx);
    }

    /// A repair has found the key of another owner, with this much of its lease `left`. Plans the next try. The pauses begin
    /// short, because a waiter releases its key after a round trip.
    fn repair_again(&mut self, cx: &mut Context, left: Duration) {
        let (seen, last) = (cx.now, self.upkeep.other_key);
        let since = last.map_or(seen, |it| it.since);
        self.upkeep.other_key = Some(OtherKey { since, seen, left });
        let is_same_key = last.is_none_or(|last| {
            let passed = seen.duration_since(last.seen);
            left.saturating_add(passed).abs_diff(last.left) <= passed / 2
        });
        let age = seen.duration_since(since);
        let pause = if is_same_key || left > cx.config.max_ttl.as_duration() {
            // the key of a crashed client, or the mark of a job, may stay for long
            pause_before_repair(cx, age)
        } else {
            // A waiter may take this node again and again. Try often, and not at the waiter's pace.
            let longest = self.wanted.as_duration() / 16;
            let pause = pause_before_repair(cx, age / 4).min(longest);
            cx.random.up_to(pause)
        };
        self.renew_by(cx.now + pause);
    }

    /// The state of a node has changed while the lock is held. If the node answers again, the lease may renew there.
    pub(crate) fn on_node_change(&mut self, cx: &mut Context, node: NodeId) {
        let is_responsive = cx.nodes.responsive.contains(node);
        // a node that imports the key does not have its slot yet
        let imports = |it: &mut Renewal| it.redirects.asking && it.group.voters.contains(node);
        let is_voter = cx.topology.concerns(self.keys.first(), node)
            || self.pending_renewal().is_some_and(imports);
        if !is_responsive || !is_voter {
            return;
        }
        // the key may have expired on a node that has missed the last renewal
        let has_missed = |it: Renewal| it.failed.union(it.asked_later).contains(node);
        let is_in_doubt = !self.may_hold.intersection(self.confirmed).contains(node)
            || self.upkeep.renewal.is_some_and(has_missed);
        let needs_renewal =
            self.upkeep.failures > 0 || is_in_doubt && self.upkeep.returned.insert(node);
        let renewal = self.pending_renewal();
        if renewal.is_some_and(|renewal| renewal.failed.remove(node)) {
            self.ask_to_renew(cx, node.into(), false);
        } else if needs_renewal {
            self.renew_soon(cx);
            // lock number n renews after at most n ms, so a client with few locks repairs the node almost at once
            self.renew_by(cx.now + Duration::from_millis(self.id.index() as u64));
        }
    }

    /// Moves a planned renewal into the next eighth of the remaining validity. The time differs between locks, so that not all of
    /// them act at once.
    fn renew_soon(&mut self, cx: &Context) {
        let soon = self.validity.lost_at.duration_since(cx.now) / 8;
        self.renew_by(cx.now + share_of(self.id, soon));
    }

    /// If a renewal is planned, makes sure that it starts at `at` or earlier.
    pub(crate) fn renew_by(&mut self, at: Instant) {
        if self.renew_at != Instant::NEVER {
            self.renew_at = self.renew_at.min(at);
        }
    }

    /// The slots of a cluster have moved. Renews at once on the new node of the slot if the renewal is stuck on the old one,
    /// because that node has no capacity, is stalled or is down. An old node that still answers will redirect us anyway.
    pub(crate) fn follow_slot(&mut self, cx: &mut Context) {
        let group = cx.group(&self.keys, cx.nodes.connected);
        let is_stuck = |it: Renewal| {
            let is_wanted =
                it.outcome == Decision::Pending || it.outcome == Decision::Lost && self.auto_extend;
            is_wanted
                && it.group != group
                && it.group.voters.intersection(cx.nodes.responsive).is_empty()
        };
        let waits_for = cx.renewals.waiting.group_of(self.id.index());
        if waits_for.map_or(self.upkeep.renewal.is_some_and(is_stuck), |it| it != group) {
            cx.renewals.waiting.forget(self.id.index());
            self.renew_at = cx.now;
        }
    }

    /// A node of a cluster has redirected a renewal. Returns false if its answer no longer matters, or after too many redirects.
    pub(crate) fn redirect_renewal(
        &mut self,
        cx: &mut Context,
        attempt: u32,
        to: RedirectTarget,
    ) -> bool {
        let is_current = self.attempt == attempt;
        let Some(renewal) = self.pending_renewal().filter(|_| is_current) else {
            return false;
        };
        if !renewal.redirects.follow(to.asking) {
            return false;
        }
        let (fresh, ttl) = (renewal.retarget(to.node, cx.nodes.connected), renewal.ttl);
        self.upkeep.renewing = NodeSet::EMPTY;
        self.ask_to_renew(cx, fresh, false);
        if cx.nodes.connecting.contains(to.node) {
            // `on_node_change` asks the node when it is connected; the timer ends this wait
            let pause = cx.config.timing.retry.pause(u32::MAX);
            let at = cx.now + pause.min(longest_pause(cx, ttl));
            self.renew_at = self.renew_at.min(at);
        } else {
            self.settle_renewal(cx);
        }
        true
    }

    /// Whether the caller has requested a renewal that waits for the pending one.
    pub(crate) fn renews_again(&self) -> bool {
        self.upkeep.renew_again
    }

    /// Requests a new length of the lease. Returns true if a pending renewal must end first.
    pub(crate) fn set_wanted_ttl(&mut self, ttl: Ttl) -> bool {
        self.wanted = ttl;
        self.upkeep.renew_again = self.pending_renewal().is_some();
        self.upkeep.renew_again
    }

    /// Reports that the lock is lost. Does not delete our key yet: the holder may still have to stop its work, and the rest of
    /// the lease keeps other clients away meanwhile.
    pub(crate) fn lose(&mut self, cx: &mut Context, cause: LeaseLostCause) {
        self.is_held = false;
        cx.renewals.waiting.forget(self.id.index());
        if cause == LeaseLostCause::Expired {
            cx.renewals.note_expiry();
        }
        // our place in a fair queue may outlast the key, and would then keep other waiters away
        if let Some(mut places) = self.upkeep.places {
            cx.give_up_places(&self.keys, &places);
            // on the other nodes, it expires or ends with the release of the lock
            places.nodes = NodeSet::EMPTY;
            self.upkeep.places = Some(places);
        }
        cx.emit(Event::Lost(LeaseLost {
            lock: LockId(self.id),
            user_data: self.user_data,
            valid_until: self.validity.until,
            cause,
        }));
    }

    /// Reports that the lock is lost if its validity has ended or is about to end.
    pub(crate) fn lose_if_expired(&mut self, cx: &mut Context) {
        if self.validity.lost_at <= cx.now {
            self.lose(cx, LeaseLostCause::Expired);
        }
    }

    fn send(&self, cx: &mut Context, instruction: Instruction, to: NodeSet, use_eval: bool) {
        let renewal = self.upkeep.renewal.as_ref();
        let asking = renewal.is_some_and(|it| it.redirects.asking);
        let command = Command::new((self.id, self.attempt), to, self.keys.clone(), instruction);
        cx.send(command.with_eval(use_eval).with_asking(asking));
    }
}

/// When to renew a lease that was requested at `started`: after a quarter to a third of its length. The point differs between the
/// locks of a client, so that locks which were acquired together are not renewed together.
fn renew_at(lock: Id, started: Instant, ttl: Ttl, validity: Validity) -> Instant {
    let ttl = ttl.as_duration();
    let after = (ttl / 3).saturating_sub(share_of(lock, ttl / 12));
    // a large allowance for drift leaves little of the lease
    started + after.min(validity.lost_at.duration_since(started) / 2)
}

/// The longest pause between two tries of a renewal of this length. It leaves time for several tries, whatever the settings are.
fn longest_pause(cx: &Context, ttl: Ttl) -> Duration {
    let allowance = cx.config.drift.allowance(ttl);
    let validity = ttl.as_duration().saturating_sub(allowance);
    (validity / 4).max(Duration::from_millis(1))
}

/// The `wanted` pause, but at least 20 ms by default. So a lock that is held only briefly needs no renewal.
fn pause_before_repair(cx: &Context, wanted: Duration) -> Duration {
    wanted.max(cx.config.timing.retry.pause(3))
}

/// When to try a renewal of this length again, after about this `pause`.
fn retry_at(cx: &mut Context, pause: Duration, ttl: Ttl) -> Instant {
    cx.now + cx.random.jitter(pause.min(longest_pause(cx, ttl)))
}

/// A part of `span`, which differs between locks. The parts of any number of locks are spread evenly. Source: the multiples of
/// the golden ratio, Knuth, The Art of Computer Programming, volume 3, section 6.4.
fn share_of(lock: Id, span: Duration) -> Duration {
    const GOLDEN_RATIO: u32 = 0x9e37_79b9;
    let index = u32::try_from(lock.index()).unwrap_or(u32::MAX);
    let part = index.wrapping_mul(GOLDEN_RATIO) >> 20;
    (span / (1 << 12)).saturating_mul(part)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn nodes_without_our_key_are_no_votes() {
        let all = NodeSet::first(3);
        let mut renewal = Renewal::new(Instant::ORIGIN, Ttl::MAX, Group::new(all, 2), all);
        let node = |index| NodeId::new(index).unwrap();
        renewal.count(node(0), Some(ExtendReply::Missing));
        assert_eq!(renewal.decision(), Decision::Pending);
        renewal.count(node(1), Some(ExtendReply::HeldByOther(None)));
        assert_eq!(renewal.decision(), Decision::Lost);
        assert_eq!(renewal.without(), NodeSet::first(2));
    }

    #[test]
    fn the_first_answer_stands_and_of_voters_only() {
        let all = NodeSet::first(3);
        let mut renewal = Renewal::new(Instant::ORIGIN, Ttl::MAX, Group::new(all, 2), all);
        let node = |index| NodeId::new(index).unwrap();
        renewal.count(node(0), Some(ExtendReply::Missing));
        renewal.count(node(0), Some(ExtendReply::Extended));
        renewal.count(node(3), Some(ExtendReply::Extended));
        assert_eq!(renewal.renewed, NodeSet::EMPTY);
        assert_eq!(renewal.missing, NodeSet::first(1));
    }

    #[test]
    fn nodes_that_are_not_asked_have_failed() {
        let asked = NodeSet::first(1);
        let group = Group::new(NodeSet::first(3), 2);
        let renewal = Renewal::new(Instant::ORIGIN, Ttl::MAX, group, asked);
        assert_eq!(renewal.decision(), Decision::Lost);
        assert_eq!(renewal.failed.len(), 2);
    }
}
