//! All locks of a client, without bytes: takes requests and answers, returns commands and events.
//!
//! ```text
//! acquire, extend, release, cancel, close ─┐           ┌─> a command to send
//! handle_answer, handle_node ──────────────┼─> Locks ──┼─> an event
//! handle_timeout ──────────────────────────┘    poll   └─> until when to sleep
//! ```
//!
//! Each lock makes its own decisions. This module finds the right lock in the [`table`], lets it act, and then does what follows
//! for other locks. [`key_queue`] and [`waiters`] have the locks that want the same key, [`latches`] those of several keys,
//! [`subscriptions`] the messages about releases, and [`nodes`] the changes of nodes.

mod inspect;
mod key_queue;
mod latches;
mod nodes;
mod subscriptions;
mod table;
mod waiters;

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::iter;
use core::time::Duration;

use bytes::Bytes;
use inspect::Inspections;
use key_queue::KeyQueues;
use latches::Latches;
use table::{Lock, Table};

use crate::config::{Config, ConfigError};
use crate::event::{Closed, Event, ExtendFailed, Extended, LeaseLostCause, LockId, Warning};
use crate::keys::Keys;
use crate::lock::acquire::{Acquisition, Next};
use crate::lock::context::Context;
use crate::lock::lease::Lease;
use crate::lock::release::PendingRelease;
use crate::lock::round::RoundAnswer;
use crate::nodes::id::{NodeId, NodeSet};
use crate::nodes::server_info::ClockSample;
use crate::owner::Owner;
use crate::request::{
    AcquireRequest, ExtendRequestError, InspectFor, RequestError, UnknownLock, check_keys,
    check_ttl,
};
use crate::time::{Instant, Ttl};
use crate::token::Fencing;
use crate::util::slab::{Id, Slab};
use crate::util::timers::Timers;
use crate::wire::command::{Command, CommandId, NodeOptions};
use crate::wire::reply::{AcquireReply, Answer, CommandError};
use crate::wire::server_error::ErrorKind;

/// `now` may go back by this much without consequences: threads may call in a different order from the one in which they read the
/// clock.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(100);

/// All locks of one client over one group of nodes, for programs with their own Redis client.
///
/// [`CoreClient`](crate::CoreClient) is built on this. If you have a Redis client, you can use `Locks` alone. Send each
/// [`Command`] to the nodes that it names, encoded with the [`options`](Self::options) of each node. Return each [`Answer`] with
/// the id of the command, after you have passed the time of the server to [`handle_clock`](Self::handle_clock). Call
/// [`handle_node`](Self::handle_node) when a node connects or disconnects. With [`Config::replication`], some commands must be
/// followed by `WAIT`: see [`Replication`](crate::Replication).
///
/// **Order matters.** Each node must execute the commands in the order in which you polled them, because a release is sent after
/// its acquire without waiting for the answer. If a connection ends, first return
/// [`CommandError::ConnectionLost`](crate::CommandError) for each unanswered command, and only then report the node as ready
/// again.
///
/// After each call, call [`poll`](Self::poll) until it returns [`NextStep::Sleep`].
///
/// A clone is for model checkers, which explore what may happen next. It uses the same owners as the original, so only one of the
/// two may use real nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Locks {
    pub(crate) cx: Context,
    pub(crate) table: Table,
    pub(crate) queues: KeyQueues,
    latches: Latches,
    inspections: Inspections,
    pub(crate) closing: Closing,
}

/// What the caller of [`Locks::poll`] has to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "a step that is not carried out is lost"]
pub enum NextStep {
    /// Something the application should know.
    Event(Event),
    /// Send this command to its nodes.
    Send(Command),
    /// There is nothing else to do. Wait for answers or requests until this time, then call
    /// [`handle_timeout`](Locks::handle_timeout). `None` means that there is no timeout.
    Sleep(Option<Instant>),
}

/// Whether the client is closing or closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Closing {
    Done,
    No,
    /// The caller has not polled all releases yet. Until then, the deadline does not count, because it would drop them unsent.
    Sending(Instant),
    /// The client waits for answers until this deadline.
    Until(Instant),
}

impl Closing {
    /// The caller has polled everything.
    pub(crate) const fn on_sleep(&mut self) {
        if let Self::Sending(deadline) = *self {
            *self = Self::Until(deadline);
        }
    }

    /// Fails if the client takes no more requests.
    const fn check(self) -> Result<(), RequestError> {
        match self {
            Self::No => Ok(()),
            Self::Done | Self::Sending(_) | Self::Until(_) => Err(RequestError::Closed),
        }
    }
}

impl Locks {
    /// The locks over the nodes of `config`. Each node begins in the state [`NodeState::Connecting`](crate::commands::NodeState).
    ///
    /// A Redis Cluster needs [`CoreClient`](crate::CoreClient), because `Locks` alone can't find its nodes.
    ///
    /// # Errors
    /// See [`ConfigError`].
    pub fn new(config: impl Into<Arc<Config>>, now: Instant) -> Result<Self, ConfigError> {
        Ok(Self {
            cx: Context::new(config.into(), now)?,
            table: Table::default(),
            queues: KeyQueues::default(),
            latches: Latches::default(),
            inspections: Inspections::default(),
            closing: Closing::No,
        })
    }

    /// Starts to acquire a lock. `Acquired` or `AcquireFailed` follows.
    ///
    /// # Errors
    /// The request can't start, and nothing was sent.
    pub fn acquire(
        &mut self,
        now: Instant,
        request: AcquireRequest,
    ) -> Result<LockId, RequestError> {
        self.advance(now);
        self.closing.check()?;
        request.check(&self.cx.config)?;
        let limit = self.cx.config.limits.locks;
        if self.table.entries.len() >= limit || self.cx.has_too_many_releases() {
            return Err(RequestError::TooManyLocks { limit });
        }
        if self.cx.is_releasing(&request.keys) {
            self.queues.assume_rivals(&mut self.table, &request.keys);
        }
        let has_queue = self.queues.by_key.contains_key(request.keys.first());
        let (id, is_alone) = self.table.insert(request, has_queue, &self.cx);
        if is_alone {
            self.with_acquisition(id, Acquisition::ask_nodes);
        } else {
            self.join_queue(id);
        }
        Ok(LockId(id))
    }

    /// Renews the lease, which then lasts for `ttl` from now. `Extended` or `ExtendFailed` follows, unless the lock is lost or
    /// ends first. Automatic renewals use the new length from now on. A lease is never shortened.
    ///
    /// If a renewal is already pending, the next one waits until it ends; only the last requested length counts. But if you keep
    /// calling this faster than the nodes answer, the slowest node gets no repair, and a shorter `ttl` does not take effect.
    ///
    /// Returns the number of `Extended` and `ExtendFailed` events of this lock that come before the result of this call.
    ///
    /// # Errors
    /// The lock is not held, or no lease can have this length.
    pub fn extend(
        &mut self,
        now: Instant,
        lock: LockId,
        ttl: Ttl,
    ) -> Result<usize, ExtendRequestError> {
        self.advance(now);
        self.with_lease(lock.0, Lease::lose_if_expired);
        check_ttl(&self.cx.config, ttl)?;
        let lease = self.table.get(lock.0).lease.ok_or(UnknownLock)?;
        let group = self.cx.group(&lease.keys, self.cx.nodes.connected);
        let adds_renewal = !lease.renews_again();
        let is_pending = self.with_lease(lock.0, |lease, _| lease.set_wanted_ttl(ttl));
        let is_pending = is_pending.ok_or(UnknownLock)?;
        let is_result = |event: &&Event| {
            matches!(event, Event::Extended(Extended { lock: of, .. })
                | Event::ExtendFailed(ExtendFailed { lock: of, .. }) if *of == lock)
        };
        let earlier = self.cx.events.iter().filter(is_result).count() + usize::from(is_pending);
        if !is_pending {
            self.with_lease(lock.0, Lease::renew);
        }
        // The caller's renewal does not wait for capacity. So also send the most urgent automatic renewal that waits. Otherwise
        // many calls of `extend` could use all capacity, and other locks would expire.
        if adds_renewal
            && let Some(index) = self.cx.renewals.waiting.next(|it| it == group)
            && let Some(id) = self.table.entries.id_at(index)
        {
            self.with_lease(id, Lease::renew_or_retry);
        }
        Ok(earlier)
    }

    /// Releases a lock. `Released` follows, with the [`Verdict`](crate::event::Verdict). This also works for a lock that was
    /// lost. A second call is an error, and does not release the lock again.
    ///
    /// # Errors
    /// The lock was not acquired, or it was released or cancelled.
    pub fn release(&mut self, now: Instant, lock: LockId) -> Result<(), UnknownLock> {
        self.finish(now, lock, Duration::ZERO)
    }

    /// Releases a lock because its job is done, and keeps all clients from acquiring it for `span` from now. `Released` follows.
    /// If `span` is zero, or the lock was lost or has several keys, this is an ordinary [`release`](Self::release).
    ///
    /// If too few nodes answer, `Released` waits until the mark would end, but at most for 10 s and at least for
    /// `release_timeout`. It never waits beyond the validity of the lock. A mark that is sent late lasts up to 2 s, even beyond
    /// the end of `span`.
    ///
    /// If the mark lasts for another second or more, [`Verified`](crate::event::Verdict::Verified) does not prove that enough nodes
    /// have it. Check that with [`inspect`](Self::inspect).
    ///
    /// The nodes keep a mark under the key, for at most [`Ttl::MAX`]. Nodes that lose their keys lose the mark as well.
    ///
    /// # Errors
    /// The lock was not acquired, or it was released or cancelled.
    pub fn finish(
        &mut self,
        now: Instant,
        lock: LockId,
        span: Duration,
    ) -> Result<(), UnknownLock> {
        self.advance(now);
        self.with_lease(lock.0, Lease::lose_if_expired);
        let lease = self.table.get(lock.0).lease.ok_or(UnknownLock)?;
        let leaves_mark = lease.is_held && !lease.keys.are_several() && !span.is_zero();
        self.end(lock.0, true, leaves_mark.then(|| self.cx.now + span));
        Ok(())
    }

    /// Leaves a lock to another client. It stays on the nodes until its lease ends, and this client neither renews nor releases
    /// it. No event follows. Another client takes it over with [`AcquireRequest::adopts`]. If two clients try, at most one of
    /// them gets it.
    ///
    /// # Errors
    /// The lock is not held.
    pub fn detach(&mut self, now: Instant, lock: LockId) -> Result<(), UnknownLock> {
        self.advance(now);
        self.with_lease(lock.0, Lease::lose_if_expired);
        let held = self.table.get(lock.0).lease.filter(|lease| lease.is_held);
        held.ok_or(UnknownLock)?;
        if let Some(queue) = self.forget(lock.0) {
            self.start_next_lock(queue, None);
        }
        Ok(())
    }

    /// Asks the nodes who holds a lock. `Inspected` follows, with `user_data`.
    ///
    /// # Errors
    /// The client is closed, no lock can have this key, or too many inspections have no result yet.
    pub fn inspect(
        &mut self,
        now: Instant,
        key: impl Into<Bytes>,
        purpose: InspectFor,
        user_data: u64,
    ) -> Result<(), RequestError> {
        self.advance(now);
        let (key, limit) = (key.into().into(), self.cx.config.limits.in_flight);
        self.closing.check()?;
        check_keys(&self.cx.config, &key)?;
        if self.inspections.running.len() >= limit {
            return Err(RequestError::TooManyInspections { limit });
        }
        self.inspections
            .start(&mut self.cx, key, purpose, user_data);
        Ok(())
    }

    /// Takes a lock away from `owner`, which may belong to another client: deletes its key on all nodes. The holder notices this
    /// at its next renewal. No event follows.
    ///
    /// The marks of jobs all have the owner [`Owner::DONE`], so a late release could delete the mark of a later run. Therefore only
    /// connected nodes get such a release, and only once.
    ///
    /// # Errors
    /// The client is closed, no lock can have this key, or too many releases are pending.
    pub fn unlock(
        &mut self,
        now: Instant,
        key: impl Into<Bytes>,
        owner: Owner,
    ) -> Result<(), RequestError> {
        self.advance(now);
        let keys = key.into().into();
        self.closing.check()?;
        check_keys(&self.cx.config, &keys)?;
        if self.cx.has_too_many_releases() {
            let limit = self.cx.config.limits.locks;
            return Err(RequestError::TooManyLocks { limit });
        }
        let mut voters = self.cx.group(&keys, self.cx.nodes.connected).voters;
        if owner == Owner::DONE {
            voters = voters.intersection(self.cx.nodes.connected);
        }
        self.cx.delete_key(keys, owner, voters);
        Ok(())
    }

    /// Ends a lock in any state because the caller does not need it any more. If it is held or being acquired, it is released,
    /// and no event follows. If it was released before, its `Released` still follows.
    pub fn cancel(&mut self, now: Instant, lock: LockId) {
        self.advance(now);
        self.end(lock.0, false, None);
    }

    /// Closes the client. Acquisitions fail with `Closed`, and held locks are released. [`Event::Closed`] follows when no release
    /// is pending any more, or at `deadline`. Even if that has passed, the caller can first poll the releases. Only the first
    /// call counts.
    pub fn close(&mut self, now: Instant, deadline: Instant) {
        self.advance(now);
        if self.closing != Closing::No {
            return;
        }
        // waiting locks first, so that none of them reaches the front of its queue
        let mut ids = self.table.entries.ids();
        ids.sort_by_key(|id| !self.table.is_queued(*id));
        for id in ids {
            self.with_lease(id, Lease::lose_if_expired);
            self.with_acquisition(id, Acquisition::close);
            self.end(id, true, None);
        }
        // This must come last: otherwise a release that is complete at once would close the client before every lock has ended.
        self.closing = Closing::Sending(deadline);
        self.try_close();
    }

    /// Whether [`Event::Closed`] was queued. From then on, no new command is queued.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.closing == Closing::Done
    }

    /// How to encode a command for one node. This may change with each connection.
    #[must_use]
    pub fn options(&self, node: NodeId, command: &Command) -> NodeOptions {
        self.cx.nodes.options(node, command)
    }

    /// Learns the time of a server, which the answers to most scripts contain. Call this before you return the answer.
    pub fn handle_clock(&mut self, now: Instant, node: NodeId, sample: ClockSample) {
        let now = self.advance(now);
        if self.is_closed() {
            return;
        }
        let was_trusted = !self.cx.nodes.is_distrusted(node);
        let was_inexact = self.cx.nodes.has_inexact_clock(node);
        if self.cx.nodes.on_clock(now, node, sample) {
            // Renew only after the first jump. If a clock is too fast, each renewal would show a new jump, and cause another
            // renewal.
            if was_trusted {
                self.table.renew_all(self.cx.now);
            }
            self.on_node_change(node, None);
        }
        if was_inexact && !self.cx.nodes.has_inexact_clock(node) {
            let cx = &mut self.cx;
            for node in cx.nodes.compare_clocks(now, &mut cx.commands) {
                self.on_node_change(node, None);
            }
        }
    }

    /// A node has answered a command, or will not answer it any more.
    pub fn handle_answer(&mut self, now: Instant, node: NodeId, id: CommandId, answer: Answer) {
        // For speed, `client/input.rs` bypasses this method if a `SET`, a `ZADD` or coalesced releases get their usual reply.
        self.advance(now);
        if self.is_closed() {
            return;
        }
        let lock = id.sender;
        match answer {
            Answer::Acquire(answer) => {
                if answer == Ok(AcquireReply::NotArmed)
                    && self.cx.nodes.on_not_armed(node, &mut self.cx.commands)
                {
                    self.table.renew_all(self.cx.now);
                }
                self.on_vote(node, id, RoundAnswer::Script(answer));
            }
            Answer::Arm(answer) => {
                let cx = &mut self.cx;
                let (nodes, commands) = (&mut cx.nodes, &mut cx.commands);
                if nodes.on_arm_answer(cx.now, node, id, answer, commands) {
                    self.on_node_change(node, None);
                }
            }
            Answer::RaiseCounter(answer) => {
                self.on_vote(node, id, RoundAnswer::RaiseCounter(answer));
            }
            // with fencing, the answer to `ZADD` decides
            Answer::Set(Ok(true)) if self.cx.config.fencing == Fencing::On => {}
            Answer::Set(answer) => self.on_vote(node, id, RoundAnswer::Set(answer)),
            Answer::Extend(answer) => {
                self.cx.note_renewal(node, &answer);
                self.with_lease(lock, |lease, cx| {
                    lease.on_renewal_answer(cx, node, id, &answer);
                });
                self.renew_waiting(node);
            }
            Answer::HandOver(answer) => {
                self.cx.on_handover_answer(node, id, answer.clone());
                let acquired = answer.map(|(_, acquired)| acquired);
                return self.handle_answer(now, node, id, Answer::Acquire(acquired));
            }
            Answer::Inspect(answer) => {
                self.inspections
                    .on_answer(&mut self.cx, node, id.sender, answer);
            }
            Answer::Release(answer) => {
                self.cx.nodes.note_error(node, answer.as_ref().err());
                self.cx.on_release_answer(node, id, answer);
            }
            Answer::Repair(answer) => {
                self.with_lease(lock, |lease, cx| lease.on_repair_answer(cx, node, &answer));
            }
            // the node has refused `TIME`, so ask it by script: the script also calls `TIME`, and its error has the details
            Answer::Clock(Err(CommandError::Refused(error))) => {
                if error.kind() == ErrorKind::Permanent {
                    self.cx.nodes.needs_no_script.remove(node);
                }
                let answer = Err(CommandError::Refused(error));
                self.on_vote(node, id, RoundAnswer::RaiseCounter(answer));
            }
            // `handle_clock` has already noted the time, and subscriptions end with their connection
            Answer::Clock(_)
            | Answer::Subscribe(Ok(()) | Err(CommandError::ConnectionLost))
            | Answer::Unsubscribe(_) => {}
            Answer::Subscribe(Err(error)) => {
                if error.server().is_some() {
                    self.queues.pause_subscriptions(self.cx.now, node);
                }
                self.queues
                    .end_subscription(&mut self.table, &mut self.cx, lock, node);
            }
        }
        self.try_close();
    }

    /// Handles everything that is due at `now`.
    pub fn handle_timeout(&mut self, now: Instant) {
        let now = self.advance(now);
        while let Some(index) = self.cx.nodes.timers.pop_due(now) {
            let cx = &mut self.cx;
            if let Some(node) = NodeId::new(index).filter(|it| cx.nodes.connected.contains(*it)) {
                cx.nodes.on_timeout(now, node, &mut cx.commands);
                self.on_node_change(node, None);
            }
        }
        while let Some(id) = self.table.entries.pop_due(now) {
            let locks = self.table.entries.len();
            let held = self.with_lease(id, |lease, cx| lease.on_timeout(cx, locks));
            if held.is_none() {
                self.with_acquisition(id, Acquisition::on_timeout);
            }
        }
        self.inspections.on_timeout(&mut self.cx);
        self.queues.on_timeout(&self.table, &mut self.cx);
        self.cx.time_out_releases();
        if matches!(self.closing, Closing::Until(deadline) if deadline <= now) {
            self.close_now();
        }
        self.try_close();
    }

    /// Handles only the held locks that are due at `now`.
    pub(crate) fn handle_renewals(&mut self, now: Instant) {
        let now = self.advance(now);
        // Collect them first: `with_lease` sets the timer of an acquisition again, and it would be due at once.
        let due: Vec<_> = iter::from_fn(|| self.table.entries.pop_due(now)).collect();
        let locks = self.table.entries.len();
        for id in due {
            self.with_lease(id, |lease, cx| lease.on_timeout(cx, locks));
        }
    }

    /// Returns what to do next. [`NextStep::Sleep`] comes last, when there is nothing else to do.
    pub fn poll(&mut self) -> NextStep {
        if let Some(command) = self.cx.commands.pop_front() {
            self.start_waiting_rounds();
            return NextStep::Send(command);
        }
        if let Some(event) = self.cx.events.pop_front() {
            return NextStep::Event(event);
        }
        self.closing.on_sleep();
        NextStep::Sleep(self.poll_timeout())
    }

    /// When to call [`handle_timeout`](Self::handle_timeout): now if there is something else to poll, and `None` if nothing will
    /// be due.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        if !self.cx.commands.is_empty() || !self.cx.events.is_empty() {
            return Some(self.cx.now);
        }
        let close_by = match self.closing {
            Closing::Sending(at) | Closing::Until(at) => at,
            Closing::Done | Closing::No => Instant::NEVER,
        };
        let first = close_by
            .min(self.cx.nodes.timers.next())
            .min(self.table.entries.next_timeout())
            .min(self.queues.queues.next_timeout())
            .min(self.inspections.running.next_timeout())
            .min(self.cx.releases.next_timeout());
        (first != Instant::NEVER).then_some(first)
    }

    /// Sets `cx.now` and returns it. If the caller's clock goes back, `cx.now` stays until that clock catches up. If it goes back
    /// by more than [`CLOCK_TOLERANCE`], all held locks are lost, and no round can win until it has caught up.
    pub(crate) fn advance(&mut self, now: Instant) -> Instant {
        let latest = self.cx.now;
        if now >= latest {
            self.cx.now = now;
        } else if now + CLOCK_TOLERANCE < latest && self.cx.clock_went_back != Some(latest) {
            self.cx.clock_went_back = Some(latest);
            for id in self.table.entries.ids() {
                self.with_lease(id, |lease, cx| {
                    lease.lose(cx, LeaseLostCause::ClockWentBack);
                });
            }
        }
        self.cx.now
    }

    /// Lets a lock act if it is not granted yet, and then does what follows for other locks.
    fn with_acquisition(
        &mut self,
        id: Id,
        act: impl FnOnce(&mut Acquisition, &mut Context) -> Next,
    ) {
        if let Some(next) = self
            .table
            .with_acquisition(id, |lock| act(lock, &mut self.cx))
        {
            self.follow_up(id, next);
        }
    }

    /// Lets a lock act if it is held. If it is lost afterwards, the next waiter may try.
    pub(crate) fn with_lease<T>(
        &mut self,
        id: Id,
        act: impl FnOnce(&mut Lease, &mut Context) -> T,
    ) -> Option<T> {
        let (result, is_held) = self.table.with(id, |lock| match lock {
            Lock::Held(lease) => Some((act(lease, &mut self.cx), lease.is_held)),
            Lock::Acquiring(_) | Lock::Lost(_) => None,
        })??;
        if !is_held {
            self.latches.pass(&mut self.table, &mut self.cx, id, false);
            if let Some(queue) = self.queues.leave(&mut self.table, &self.cx, id) {
                self.start_next_lock(queue, None);
            }
        }
        Some(result)
    }

    /// A node has answered a command of a round, which may be decided by now.
    pub(crate) fn on_vote(&mut self, node: NodeId, command: CommandId, answer: RoundAnswer) {
        self.cx.nodes.missed_round.remove(node);
        // A handover may fail because of its release. A failed `ZADD` does not undo its `SET`.
        let is_forbidden = command.release.is_none()
            && matches!(&answer, RoundAnswer::Script(Err(it)) | RoundAnswer::Set(Err(it))
                if it.is_permanent());
        self.cx.nodes.note_round(node, command, is_forbidden);
        match &answer {
            RoundAnswer::RaiseCounter(Err(error))
            | RoundAnswer::Script(Err(error))
            | RoundAnswer::Set(Err(error)) => {
                let has_other_voters =
                    !self.cx.topology.is_cluster() && self.cx.nodes.members.len() > 1;
                // without other voters, the request fails and reports a permanent error
                if let CommandError::Refused(error) = error
                    && (has_other_voters || error.kind() != ErrorKind::Permanent)
                {
                    self.cx.warn_of_refusal(node, error);
                }
            }
            &RoundAnswer::Script(Ok(AcquireReply::TooFewReplicas { got, wanted })) => {
                let warning = Warning::TooFewReplicas { got, wanted };
                self.cx.update_warning(node, Some(warning));
            }
            RoundAnswer::RaiseCounter(Ok(_))
            | RoundAnswer::Script(Ok(_))
            | RoundAnswer::Set(Ok(_)) => {
                if self.cx.nodes.has_failed_vote(node) {
                    self.cx.update_warning(node, None);
                }
            }
        }
        let id = command.sender;
        let next = self.table.with(id, |lock| match lock {
            Lock::Acquiring(acquisition) => {
                acquisition.on_answer(&mut self.cx, node, command, answer)
            }
            Lock::Held(lease) => {
                lease.on_answer_after_grant(&mut self.cx, node, command.attempt, answer);
                Next::Stay
            }
            Lock::Lost(_) => Next::Stay,
        });
        if let Some(next) = next {
            self.follow_up(id, next);
        }
    }

    fn follow_up(&mut self, id: Id, next: Next) {
        match next {
            Next::Failed => self.on_failed(id),
            Next::FailWithoutRound(reason) => {
                self.report_failure(id, reason);
                self.on_failed(id);
            }
            Next::Granted(validity) => {
                if self.table.get(id).keys().is_some_and(Keys::are_several) {
                    self.queues.unsubscribe(&self.table, &self.cx, id);
                }
                if let Some((queue, contention, waited)) =
                    self.table.grant(id, &mut self.cx, validity)
                {
                    self.queues
                        .on_granted(&self.table, &self.cx, queue, contention, waited);
                }
            }
            Next::Paused => self.latches.pass(&mut self.table, &mut self.cx, id, true),
            Next::Stay => {}
            // The next round sees all earlier releases. Messages report the later ones.
            Next::Subscribe(reason) => {
                if self.queues.subscribe(&mut self.table, &mut self.cx, id) {
                    self.with_acquisition(id, Acquisition::start_round);
                } else {
                    self.with_acquisition(id, |lock, cx| lock.back_off(cx, reason));
                }
            }
            Next::TakeLatches => {
                if self.latches.blocker(&self.table, id).is_some() {
                    // the lock may have reserved some latches
                    self.latches.pass(&mut self.table, &mut self.cx, id, false);
                }
                if self.latches.take(&self.table, id, false) {
                    self.with_acquisition(id, Acquisition::ask_nodes);
                } else {
                    self.table.with_acquisition(id, Acquisition::wait_for_latch);
                }
            }
        }
    }

    /// Ends a lock. Its release is sent, or handed over to the next lock. With `report`, a granted lock gets the event `Released`.
    /// With `done_until`, the release leaves the mark of a finished job until that time.
    fn end(&mut self, id: Id, report: bool, done_until: Option<Instant>) {
        let mut timeout = self.cx.config.timing.release_timeout;
        // Only a release without a mark gets extra time for replicas: a mark might expire meanwhile. `mark_done` sets its timeout.
        if let (Some(replication), None) = (self.cx.config.replication, done_until) {
            timeout = timeout.max(replication.longest_delay());
        }
        let report_by = report.then(|| self.cx.now + timeout);
        let mut was_too_late = false;
        let ended = self.table.with(id, |lock| match lock {
            Lock::Acquiring(acquisition) => {
                was_too_late = acquisition.has_just_reached_front(&self.cx);
                (acquisition.cancel(&self.cx), false)
            }
            Lock::Held(lease) | Lock::Lost(lease) => {
                (Some(lease.release(&self.cx, report_by, done_until)), true)
            }
        });
        let queue = self.forget(id);
        if let Some((Some(release), was_granted)) = ended {
            if was_granted
                && done_until.is_none()
                && let Some(queue) = queue
            {
                return self.hand_over(queue, release);
            }
            self.cx.start_release(release);
        }
        if let Some(queue) = queue {
            // The cancelled lock had only just reached the front, so the next oldest callers will probably give up soon too.
            // Serve the newest one first; otherwise no round would win under overload.
            if was_too_late && let Some(queue) = self.queues.get_mut(queue) {
                queue.prefer_newest();
            }
            self.start_next_lock(queue, None);
        }
    }

    /// Removes a lock. If it was at the front of a queue, returns the queue.
    fn forget(&mut self, id: Id) -> Option<Id> {
        let lock = self.table.get(id);
        // Stop if the lock has ended. The backlogs know locks only by their indices, and another lock may have this index by now.
        let keys = lock.keys()?;
        let queue = lock.queue;
        if let Some(places) = lock.places() {
            self.cx.give_up_places(keys, places);
        }
        if keys.are_several() {
            self.latches.pass(&mut self.table, &mut self.cx, id, false);
            self.queues.unsubscribe(&self.table, &self.cx, id);
        }
        let free = queue.and_then(|_| self.queues.leave(&mut self.table, &self.cx, id));
        self.table.remove(id);
        self.cx.renewals.waiting.forget(id.index());
        self.cx.waiting_rounds.forget(id.index());
        free
    }

    /// A node has answered a renewal, or its connection has ended. Now other renewals can be sent.
    fn renew_waiting(&mut self, node: NodeId) {
        self.cx.renewals.answered(self.cx.now, node);
        let locks = self.table.entries.len();
        while let Some(index) = self.cx.renewals.next(&self.cx.nodes, node, locks) {
            if let Some(id) = self.table.entries.id_at(index) {
                self.with_lease(id, |lease, cx| lease.on_capacity(cx, node, locks));
            }
        }
    }

    /// Starts the rounds that wait for busy or connecting nodes, as far as there is capacity for them now.
    pub(crate) fn start_waiting_rounds(&mut self) {
        while let has_capacity = self.cx.capacity()
            && let Some(index) = self.cx.waiting_rounds.next(has_capacity)
        {
            if let Some(id) = self.table.entries.id_at(index) {
                self.with_acquisition(id, Acquisition::on_capacity);
            }
        }
    }

    /// Completes `close` if no release is pending. Only `handle_timeout` applies the deadline, because other calls may come while
    /// replies lie unread.
    pub(crate) fn try_close(&mut self) {
        let is_closing = matches!(self.closing, Closing::Sending(_) | Closing::Until(_));
        if is_closing && self.cx.releases.len() == 0 {
            self.close_now();
        }
    }

    /// Reports the pending releases as they are, and then that the client is closed.
    fn close_now(&mut self) {
        self.closing = Closing::Done;
        let unconfirmed = self.cx.releases.values().map(PendingRelease::outstanding);
        let given_up = self.cx.nodes.unconfirmed(self.cx.now);
        let unconfirmed = unconfirmed.fold(given_up, NodeSet::union);
        self.cx.report_all_releases();
        // no release is sent again, so keys that are left stay until they expire
        self.cx.releases = Slab::default();
        self.cx.nodes.timers = Timers::default();
        self.queues = KeyQueues::default();
        self.inspections.close(&mut self.cx);
        self.cx.emit(Event::Closed(Closed { unconfirmed }));
    }
}
