//! How a lock is released: deletes our key on every node that may have it, and reports what came of that.
//!
//! A release starts when a lock is given back or cancelled, and after a lost round. It lives on after its lock. If a connection
//! ends, the client sends the release again on the next one, unless the release deletes the mark of a job.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use core::time::Duration;

use super::fairness::{FairQueue, Places};
use super::next_owner::{HandoverResult, NextOwner};
use super::round::AcquireWindow;
use crate::cluster::redirect::{RedirectTarget, Redirects};
use crate::config::Backoff;
use crate::event::{LockId, ReleaseReport, Released, Verdict};
use crate::keys::Keys;
use crate::nodes::Nodes;
use crate::nodes::id::{NodeId, NodeSet};
use crate::owner::Owner;
use crate::time::Instant;
use crate::util::slab::Id;
use crate::wire::command::{Command, CommandId, Instruction};
use crate::wire::reply::{AcquireReply, CommandError, ReleaseReply};
use crate::wire::server_error::{ErrorKind, ServerError};

/// How long after the end of the lease a release still waits for a node that can't be reached. By then our key has expired there,
/// unless the node executes the acquire very late. Even that key expires after one lease. When this wait is over, the client also
/// stops sending the mark of a job.
const GIVE_UP_AFTER: Duration = Duration::from_mins(1);

/// How long the caller of `finish` waits for the nodes at most, unless `release_timeout` is longer.
const MARK_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause before a release is sent again to a node that answered with an error. It grows only if no caller waits.
const RETRY: Backoff = Backoff {
    first: Duration::from_millis(100),
    longest: Duration::from_secs(1),
};

/// A release that is not complete yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PendingRelease {
    pub(crate) keys: Keys,
    pub(crate) owner: Owner,
    /// The fair queue of the lock, and the waiter to take out of it.
    pub(crate) queue: Option<Box<FairQueue>>,
    /// The next waiter of this client, which this release adds to the fair queue. A repeated release does not add it, because the
    /// waiter may have given up since.
    pub(crate) successor: Option<Box<FairQueue>>,
    /// The nodes that the release is for: those that may have our key, or all voters for a mark.
    pub(crate) targets: NodeSet,
    /// Nodes that certainly had our key.
    pub(crate) confirmed: NodeSet,
    /// Nodes that were sent the release, and have not answered.
    pub(crate) pending: NodeSet,
    /// Nodes that get the release as soon as they are connected.
    unsent: NodeSet,
    /// Nodes that get the release again after a pause.
    retrying: NodeSet,
    /// Nodes whose answer to an earlier release was lost, or was an error that the client does not know. That release may have
    /// deleted the key.
    in_doubt: NodeSet,
    /// Nodes that get a mark, but did not have our key when the release began.
    lacked_key: NodeSet,
    /// Nodes that got this release while our acquire could still arrive on an old connection. They may need the release again
    /// when `window` ends.
    may_overtake: NodeSet,
    /// Each node gets the text of the script, not only its digest.
    pub(super) sends_script: bool,
    /// Redirects between the nodes of a cluster.
    pub(crate) redirects: Redirects,
    pub(crate) released: NodeSet,
    missing: NodeSet,
    held_by_other: NodeSet,
    /// The votes that make a quorum.
    needed: usize,
    /// When the last lease ends on all nodes.
    keys_end: Instant,
    /// When a node may still execute the acquire.
    window: AcquireWindow,
    /// When the release is sent again to nodes that answered with an error.
    retry_at: Instant,
    /// How many pauses have ended while no caller waited.
    pauses: u8,
    /// The caller that waits for the [`Verdict`], if there is one.
    pub(crate) report_to: Option<ReportTo>,
    /// If set, the release does not delete the key, but gives it to this owner.
    pub(super) next_owner: Option<Box<NextOwner>>,
}

/// The caller that has requested a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ReportTo {
    pub(crate) lock: LockId,
    pub(crate) user_data: u64,
    /// The lock was lost before the release.
    pub(crate) had_lost: bool,
    /// A timeout at this time or later reports the release, even if answers are missing.
    pub(crate) report_by: Instant,
    /// When the release stops waiting for answers. Usually this is `NEVER` until `on_timeout` sets it. An answer that comes after
    /// `report_by` does not end the wait: if the process was suspended, more answers may still be unread.
    pub(crate) waits_until: Instant,
}

impl PendingRelease {
    pub(crate) const fn new(
        keys: Keys,
        owner: Owner,
        targets: NodeSet,
        needed: usize,
        keys_end: Instant,
        window: AcquireWindow,
    ) -> Self {
        Self {
            keys,
            owner,
            queue: None,
            successor: None,
            targets,
            confirmed: NodeSet::EMPTY,
            pending: NodeSet::EMPTY,
            unsent: targets,
            retrying: NodeSet::EMPTY,
            in_doubt: NodeSet::EMPTY,
            lacked_key: NodeSet::EMPTY,
            may_overtake: NodeSet::EMPTY,
            sends_script: false,
            redirects: Redirects::NONE,
            released: NodeSet::EMPTY,
            missing: NodeSet::EMPTY,
            held_by_other: NodeSet::EMPTY,
            needed,
            keys_end,
            window,
            retry_at: Instant::NEVER,
            pauses: 0,
            report_to: None,
            next_owner: None,
        }
    }

    /// Lets the release leave this mark on the `voters`. The lock is valid until `valid_until`. Nodes that are `left_out` get
    /// nothing, and count as silent.
    pub(super) fn mark_done(
        &mut self,
        now: Instant,
        voters: NodeSet,
        left_out: NodeSet,
        mark: NextOwner,
        valid_until: Instant,
    ) {
        // With one voter, `lacked_key` stays empty: in a cluster, our key may have moved to a new voter together with its slot.
        if voters.len() > 1 {
            self.lacked_key = voters.difference(self.targets);
        }
        self.targets = voters;
        self.unsent = voters.difference(left_out);
        if let Some(report_to) = &mut self.report_to {
            // Without the mark, another client runs the job again, and the caller may exit after the report. So wait as long as
            // our key keeps other clients away. Do not wait longer: a later answer may show the mark of a second run, which looks
            // like ours.
            let latest = |until: Instant| report_to.report_by.max(until).min(valid_until);
            let report_by = latest(mark.until.min(now + MARK_TIMEOUT));
            (report_to.report_by, report_to.waits_until) = (report_by, latest(mark.until));
        }
        self.next_owner = Some(Box::new(mark));
    }

    /// Returns those of `nodes` that have not been sent the release yet, and notes that they get it now.
    pub(crate) fn note_sent(&mut self, now: Instant, nodes: NodeSet) -> NodeSet {
        let to = self.unsent.intersection(nodes);
        self.may_overtake = if now < self.window.until {
            self.may_overtake.union(to)
        } else {
            self.may_overtake.difference(to)
        };
        self.unsent = self.unsent.difference(to);
        self.retrying = self.retrying.difference(to);
        self.pending = self.pending.union(to);
        to
    }

    /// Sends the release to those of `nodes` that have not been sent it yet. `id` is its name.
    pub(crate) fn send(
        &mut self,
        id: Id,
        now: Instant,
        nodes: NodeSet,
        use_eval: bool,
        commands: &mut VecDeque<Command>,
    ) {
        let to = self.note_sent(now, nodes);
        let successor = self.successor.take().map(|it| *it);
        let use_eval = use_eval || self.sends_script;
        let command = |sender, to, instruction| {
            Command::new((sender, 0), to, self.keys.clone(), instruction)
                .with_eval(use_eval)
                .with_asking(self.redirects.asking)
        };
        let mut delete_on = to;
        if let Some(next) = &self.next_owner
            && let Some((instruction, give_on)) = next.handover(now, self.owner, to)
        {
            // the acquire part of this handover belongs to no lock
            let mut handover = command(Id::NONE, give_on, instruction);
            handover.id.release = Some(id);
            commands.push_back(handover);
            delete_on = to.difference(give_on);
        }
        if !delete_on.is_empty() {
            let release = Instruction::Release {
                owner: self.owner,
                queue: self.queue.as_deref().copied(),
                successor,
            };
            commands.push_back(command(id, delete_on, release));
        }
    }

    /// A node has executed the release.
    pub(crate) fn on_reply(
        &mut self,
        now: Instant,
        nodes: &Nodes,
        node: NodeId,
        mut reply: ReleaseReply,
    ) {
        if let Some(next) = &mut self.next_owner {
            if next.on_reply(now, node, reply) {
                self.pause(node, now);
            }
            if self.in_doubt.contains(node) {
                // our earlier attempt may already have given the key to the next owner
                reply = ReleaseReply::Released;
            }
        }
        self.count(node, reply);
        // An acquire from a broken connection may still run after this release and set our key, until the deadline of that
        // acquire. So if we have sent the release before that deadline, send it again then. That is not needed if the node has a
        // mark that lasts beyond the deadline.
        let is_marked = |next: &NextOwner| next.marks_until(node, self.window.until);
        if self.may_overtake.contains(node)
            && nodes.may_execute_stale(node, self.window.from)
            && !self.next_owner.as_deref().is_some_and(is_marked)
        {
            self.retry(node, self.window.until);
        }
    }

    /// A node has answered a handover that included this release. Unless the result is `Executed`, the node gets the release again.
    pub(super) fn on_handover(
        &mut self,
        now: Instant,
        node: NodeId,
        replies: (ReleaseReply, AcquireReply),
    ) -> HandoverResult {
        let next = self.next_owner.as_mut();
        let lacked_mark = matches!(
            replies,
            (ReleaseReply::Missing, _) | (_, AcquireReply::HeldByOther(_))
        );
        if lacked_mark && next.as_ref().is_some_and(|it| it.is_valid_mark(now)) {
            // An earlier attempt would have left the mark. So either our key was lost before, or the server has lost its data since.
            self.in_doubt.remove(node);
        }
        let result = next.map_or(HandoverResult::Executed, |it| it.on_handover(node, replies));
        match result {
            HandoverResult::Executed => return result,
            HandoverResult::KeyStays => _ = self.unsent.insert(node),
            HandoverResult::Unreplicated => {
                if replies.0 == ReleaseReply::Released {
                    self.doubt(node);
                } else if !self.in_doubt.contains(node) {
                    // count the loss now, because the answer to the repeat may get lost
                    self.count(node, replies.0);
                }
                self.pause(node, now);
            }
        }
        self.pending.remove(node);
        result
    }

    /// The release has failed on a node. Returns true if the node must get it again at once, with the text of the script.
    pub(crate) fn on_error(
        &mut self,
        now: Instant,
        nodes: &mut Nodes,
        node: NodeId,
        command: CommandId,
        error: &CommandError,
    ) -> bool {
        self.pending.remove(node);
        if self.owner == Owner::DONE {
            // a repeat could delete the mark of a later run
            return false;
        }
        if error.server().is_some_and(ServerError::is_unknown) {
            self.doubt(node);
        }
        match error {
            CommandError::ConnectionLost => {
                self.doubt(node);
                self.unsent.insert(node);
            }
            CommandError::NotSent(_) => {
                self.unsent.insert(node);
            }
            CommandError::Refused(error) => match error.kind() {
                ErrorKind::NoScript if !command.was_eval => {
                    self.unsent.insert(node);
                    return true;
                }
                // the place in the queue has ended by itself
                ErrorKind::Transient if self.is_of_waiter() && self.keys_end <= now => {}
                // a waiter starts a release after each lost round; repeating all of them would flood a failing proxy
                ErrorKind::NoScript | ErrorKind::Transient
                    if error.is_unknown() && self.is_outdated_on(now, nodes, node) => {}
                ErrorKind::NoScript | ErrorKind::Transient => self.pause(node, now),
                // the node will never execute the release, so the key stays until it expires
                ErrorKind::Permanent if self.has_probably_granted(nodes, node) => {
                    // A slow node may have set or renewed the key just now. The lease is at most `max_ttl`, and at most the
                    // time from the acquire to `keys_end`.
                    let longest = nodes.config.drift.longest(nodes.config.max_ttl);
                    let lease = longest.min(self.keys_end.duration_since(self.window.from));
                    nodes.note_unconfirmed(node, now + lease);
                }
                ErrorKind::Permanent => {}
            },
        }
        false
    }

    /// Whether a node probably has our key. The release does not see a grant that comes after its start, or that has reached too
    /// few replicas. So this assumes a grant, unless the node has permanently refused the last acquire that it answered.
    ///
    /// That can be wrong in both ways. The last acquire may belong to another lock. And a refused script may follow a `SET` that
    /// has succeeded, or may have set the first of several keys.
    fn has_probably_granted(&self, nodes: &Nodes, node: NodeId) -> bool {
        self.confirmed.contains(node) || !self.is_of_waiter() && !nodes.has_forbidden_round(node)
    }

    /// Whether a node no longer needs the release: it has never granted the lock, there is no next owner, and even a key that was set
    /// at the deadline of the acquire has expired.
    fn is_outdated_on(&self, now: Instant, nodes: &Nodes, node: NodeId) -> bool {
        let has_deadline = nodes.clock_for_deadlines(node).is_some();
        let is_over = self.latest_end() <= now;
        has_deadline && is_over && !self.confirmed.contains(node) && self.next_owner.is_none()
    }

    /// When our key expires if a node sets it at the deadline of the acquire.
    fn latest_end(&self) -> Instant {
        self.keys_end + self.window.until.duration_since(self.window.from)
    }

    /// A node has refused the handover that included this release. It gets the release again, at once or after a pause.
    pub(crate) fn on_handover_refused(
        &mut self,
        now: Instant,
        nodes: &mut Nodes,
        node: NodeId,
        command: CommandId,
        error: &ServerError,
    ) {
        self.pending.remove(node);
        if error.is_unknown() {
            self.doubt(node);
        }
        if let Some(next) = &mut self.next_owner {
            match error.kind() {
                ErrorKind::NoScript if !command.was_eval => {}
                // a full server can still delete a key
                ErrorKind::Transient if error.code() == "OOM" => next.on_refused(nodes, node),
                ErrorKind::NoScript | ErrorKind::Transient => return self.pause(node, now),
                ErrorKind::Permanent => next.on_refused(nodes, node),
            }
        }
        self.unsent.insert(node);
    }

    /// A node of a cluster has redirected the release. Returns whether the release follows. After too many redirects, it pauses
    /// and tries again. But a release that deletes a mark never waits: the client drops it then, and also if the new node is not
    /// connected.
    pub(crate) fn redirect(
        &mut self,
        now: Instant,
        node: NodeId,
        to: RedirectTarget,
        connected: NodeSet,
    ) -> bool {
        self.pending.remove(node);
        let follows = self.redirects.follow(to.asking);
        if self.owner == Owner::DONE && !(follows && connected.contains(to.node)) {
            // a late release could delete the mark of a later run
            return false;
        }
        if follows {
            self.retarget(to.node.into());
            // that node may be dead, and the next map may lead back to this one
            if !to.asking && !connected.contains(to.node) {
                self.pause(to.node, now);
            }
        } else {
            self.pause(node, now);
        }
        follows
    }

    /// Ends the wait for answers, if the report is due.
    pub(crate) fn on_timeout(&mut self, now: Instant) {
        if let Some(report_to) = self.report_to.as_mut().filter(|it| it.report_by <= now) {
            report_to.waits_until = now;
        }
    }

    /// Ends the pause after an error, if its time is over. Returns true if the release must be sent again.
    pub(crate) fn end_pause(&mut self, now: Instant) -> bool {
        let is_due = self.retry_at <= now;
        if is_due {
            self.pauses = self.pauses.saturating_add(self.report_to.is_none().into());
            self.retry_at = Instant::NEVER;
            self.unsent = self.unsent.union(core::mem::take(&mut self.retrying));
        }
        is_due
    }

    /// Gives up on nodes that can't be reached, if it is time for that. Returns the verdict once, when it is certain or due.
    pub(crate) fn settle(&mut self, now: Instant, nodes: &mut Nodes) -> Option<Released> {
        if self.keys_end + GIVE_UP_AFTER <= now {
            if let Some(next) = &self.next_owner {
                for node in self.unsent.union(self.retrying) {
                    next.note_missing_mark(nodes, node);
                }
            }
            self.unsent = NodeSet::EMPTY;
            self.retrying = NodeSet::EMPTY;
        }
        let verdict = self.verdict(now)?;
        self.report_to = None;
        Some(verdict)
    }

    /// Sheds load while many releases are pending. If no caller waits and only a minority still needs the release, stops
    /// repeating it on nodes that have not granted the lock. `Closed` reports these nodes as `unconfirmed`, and also those that
    /// got no mark.
    pub(crate) fn give_up_on_minority(&mut self, nodes: &mut Nodes) {
        let doubtful = self.report(self.retrying).unknown;
        if self.report_to.is_none() && self.outstanding().len() < self.needed {
            self.retrying = self.retrying.intersection(self.confirmed);
        }
        for node in doubtful.difference(self.outstanding()) {
            nodes.note_unconfirmed(node, self.latest_end());
            if let Some(next) = &self.next_owner {
                next.note_missing_mark(nodes, node);
            }
        }
    }

    /// The release that takes a waiter out of the fair queues, if it may have a place there. It leaves out nodes that are not
    /// `connected`: there the place expires by itself.
    pub(crate) fn of_waiter(
        keys: &Keys,
        places: &Places,
        connected: NodeSet,
        now: Instant,
    ) -> Option<Self> {
        let nodes = places.nodes.intersection(connected);
        let waiter = places.queue.waiter.filter(|_| !nodes.is_empty())?;
        let ends = now + places.to_request().place_ttl;
        let window = AcquireWindow {
            from: ends,
            until: ends,
        };
        let mut release = Self::new(
            keys.clone(),
            waiter.name(),
            nodes,
            nodes.len(),
            ends,
            window,
        );
        release.queue = Some(Box::new(places.queue));
        Some(release)
    }

    /// Whether [`of_waiter`](Self::of_waiter) has made this release, so that it has no key to delete.
    fn is_of_waiter(&self) -> bool {
        let waiter = self.queue.as_ref().and_then(|queue| queue.waiter);
        waiter.is_some_and(|waiter| waiter.name() == self.owner)
    }

    /// Moves the release to these nodes, which now have the key. Call this only if no node still owes an answer.
    pub(crate) fn retarget(&mut self, nodes: NodeSet) {
        let is_lost = self.had_key().len() < self.targets.len();
        if let Some(report_to) = &mut self.report_to {
            // the new node can't know that the former one lacked our key
            report_to.had_lost |= is_lost;
        }
        self.targets = nodes;
        // other clients run a job again if its mark is late
        let is_mark = self.next_owner.as_deref().is_some_and(NextOwner::is_mark);
        if self.report_to.is_none() && !is_mark && !self.retrying.is_empty() {
            // Keep the pause. If the nodes disagree about the slot, each new map moves the release and would otherwise resend it.
            (self.unsent, self.retrying) = (NodeSet::EMPTY, nodes);
        } else {
            (self.unsent, self.retrying) = (nodes, NodeSet::EMPTY);
            self.retry_at = Instant::NEVER;
        }
        if !self.confirmed.is_empty() {
            self.confirmed = nodes;
        }
        if !self.in_doubt.is_empty() {
            self.in_doubt = nodes;
        }
        if let Some(next) = &mut self.next_owner {
            next.retarget(nodes);
        }
    }

    /// Notes that a release may have deleted our key on this node, unless the node has said before that it lacks our key.
    const fn doubt(&mut self, node: NodeId) {
        if !self.missing.union(self.held_by_other).contains(node) {
            self.in_doubt.insert(node);
        }
    }

    /// Sends the release to this node again after a pause.
    fn pause(&mut self, node: NodeId, now: Instant) {
        self.retry(node, now + RETRY.pause(u32::from(self.pauses) + 1));
    }

    /// Sends the release to this node again, at `at` or earlier.
    fn retry(&mut self, node: NodeId, at: Instant) {
        self.retrying.insert(node);
        self.retry_at = self.retry_at.min(at);
    }

    /// Counts an answer. Only the first answer of a node counts: a release that is repeated after an answer usually finds no key.
    const fn count(&mut self, node: NodeId, reply: ReleaseReply) {
        self.pending.remove(node);
        let answered = self.released.union(self.missing).union(self.held_by_other);
        if answered.contains(node) {
            return;
        }
        match reply {
            ReleaseReply::HeldByOther => self.held_by_other.insert(node),
            ReleaseReply::Missing => self.missing.insert(node),
            ReleaseReply::Released => self.released.insert(node),
        };
    }

    /// The answer of each node. The `doubtful` nodes count as unknown, even if they have answered.
    const fn report(&self, doubtful: NodeSet) -> ReleaseReport {
        let answered = self.released.union(self.missing).union(self.held_by_other);
        ReleaseReport {
            held_by_other: self.held_by_other.difference(doubtful),
            missing: self.missing.difference(doubtful),
            released: self.released.difference(doubtful),
            unknown: self.targets.difference(answered).union(doubtful),
        }
    }

    /// Nodes that still owe an answer, or that will get the release again or for the first time.
    pub(crate) const fn outstanding(&self) -> NodeSet {
        self.pending.union(self.unsent).union(self.retrying)
    }

    /// The targets that may have had our key until the release. The others lacked it, and no earlier release can have deleted it.
    const fn had_key(&self) -> NodeSet {
        let without_key = self.held_by_other.union(self.missing);
        self.targets
            .difference(without_key.difference(self.in_doubt))
            .difference(self.lacked_key)
    }

    /// The report, as soon as further answers can't change the verdict, or when it is due.
    fn verdict(&self, now: Instant) -> Option<Released> {
        let report_to = self.report_to?;
        let is_waiting = !self.outstanding().is_empty() && now < report_to.waits_until;
        if is_waiting && self.report(NodeSet::EMPTY).unknown.len() >= self.needed {
            // a shortcut for the usual case: a quorum may still have our key
            return None;
        }
        let had_key = self.had_key();
        let had_lost = report_to.had_lost || had_key.len() < self.needed;
        let next = self.next_owner.as_ref();
        let without_mark = next.map_or(NodeSet::EMPTY, |it| it.unconfirmed(now, self.targets));
        let lacks_mark = without_mark.len() >= self.needed;
        let doubtful = if lacks_mark && !had_lost {
            without_mark
        } else {
            NodeSet::EMPTY
        };
        let report = self.report(doubtful);
        let is_free = report.unknown.len() < self.needed && !lacks_mark;
        let is_certain = had_lost || had_key.difference(report.unknown).len() >= self.needed;
        if is_waiting && !(is_free && is_certain) {
            return None;
        }
        let verdict = if had_lost {
            Verdict::ExpiredEarlier
        } else if is_free {
            Verdict::Verified
        } else {
            Verdict::Unverified {
                until: self.keys_end,
            }
        };
        Some(Released {
            lock: report_to.lock,
            user_data: report_to.user_data,
            verdict,
            report,
        })
    }

    /// When the release has to act if no answer comes: to report, to repeat, or to give up. The result is in the past only if the
    /// release must be reported or sent again.
    pub(crate) fn next_deadline(&self, now: Instant) -> Instant {
        let report_by = self.report_to.map_or(Instant::NEVER, |to| to.report_by);
        let gives_up_at = Some(self.keys_end + GIVE_UP_AFTER).filter(|at| *at > now);
        let next = gives_up_at.map_or(report_by, |at| at.min(report_by));
        if self.retrying.is_empty() {
            next
        } else {
            next.min(self.retry_at)
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;
    use crate::owner::ClientId;
    use crate::util::slab::Slab;
    use bytes::Bytes;

    fn report_by() -> Instant {
        Instant::since_origin(Duration::from_micros(1))
    }

    fn release(nodes: usize, had_lost: bool) -> PendingRelease {
        let asked = NodeSet::first(nodes);
        let owner = Owner::new(ClientId::from_random([1; 16]), 1);
        let keys = Keys::from(Bytes::from_static(b"key"));
        let needed = nodes / 2 + 1;
        let end = Instant::since_origin(Duration::from_micros(9));
        let window = AcquireWindow {
            from: Instant::ORIGIN,
            until: end,
        };
        let mut release = PendingRelease::new(keys, owner, asked, needed, end, window);
        release.pending = asked;
        release.unsent = NodeSet::EMPTY;
        release.report_to = Some(ReportTo {
            lock: LockId(Slab::default().insert(|_| ())),
            user_data: 7,
            had_lost,
            report_by: report_by(),
            waits_until: Instant::NEVER,
        });
        release
    }

    /// Feeds answers by letter: `r`eleased, `g`one, `f`oreign (held by another owner), `.` none.
    fn answer(release: &mut PendingRelease, answers: &str) {
        for (index, letter) in answers.chars().enumerate() {
            let node = NodeId::new(index).unwrap();
            match letter {
                'r' => release.count(node, ReleaseReply::Released),
                'g' => release.count(node, ReleaseReply::Missing),
                'f' => release.count(node, ReleaseReply::HeldByOther),
                _ => {}
            }
        }
    }

    fn verdict(answers: &str, now: Instant) -> Option<Verdict<Instant>> {
        let mut release = release(answers.len(), false);
        answer(&mut release, answers);
        release.on_timeout(now);
        release.verdict(now).map(|released| released.verdict)
    }

    #[test]
    fn verdicts_from_a_table() {
        let until = Instant::since_origin(Duration::from_micros(9));
        let unverified = Some(Verdict::Unverified { until });
        let verified = Some(Verdict::Verified);
        let expired = Some(Verdict::ExpiredEarlier);
        let table = [
            // the answers, the verdict at once, and the verdict when the report is due
            (".", None, unverified),
            ("r", verified, verified),
            ("g", expired, expired),
            ("f", expired, expired),
            ("rrr..", verified, verified),
            ("rr...", None, unverified),
            ("rrg..", None, verified),
            ("rrgg.", None, verified),
            ("rrggr", verified, verified),
            ("rrggg", expired, expired),
            ("ggg..", expired, expired),
            ("ffr..", None, verified),
            ("rrrgf", verified, verified),
        ];
        for (answers, at_once, in_time) in table {
            assert_eq!(
                verdict(answers, Instant::ORIGIN),
                at_once,
                "{answers} at once"
            );
            assert_eq!(verdict(answers, report_by()), in_time, "{answers} in time");
        }
    }

    #[test]
    fn a_repeat_that_is_overdue_is_not_forgotten() {
        let mut release = release(3, false);
        let (due, late) = (
            Instant::since_origin(Duration::from_nanos(5)),
            Instant::since_origin(Duration::from_nanos(6)),
        );
        release.retry_at = due;
        assert_eq!(
            release.next_deadline(late),
            report_by(),
            "nothing to repeat"
        );
        release.retrying = NodeSet::first(1);
        assert_eq!(release.next_deadline(late), due);
        assert_eq!(release.next_deadline(Instant::ORIGIN), due);
    }

    #[test]
    fn a_repeat_that_finds_nothing_confirms() {
        let mut release = release(3, false);
        release.in_doubt = NodeSet::first(3);
        answer(&mut release, "ggg");
        assert_eq!(
            release.verdict(Instant::ORIGIN).unwrap().verdict,
            Verdict::Verified
        );
    }

    #[test]
    fn what_is_known_of_a_key_moves_with_it() {
        let (before, after) = (
            NodeSet::first(1),
            NodeSet::first(2).difference(NodeSet::first(1)),
        );
        for known in [NodeSet::EMPTY, before] {
            let mut release = release(1, false);
            release.confirmed = known;
            release.in_doubt = known;
            let mark = NextOwner::mark(Instant::ORIGIN, Instant::NEVER, known);
            release.next_owner = Some(Box::new(mark));
            release.retarget(after);
            let expected = if known.is_empty() { known } else { after };
            assert_eq!((release.confirmed, release.in_doubt), (expected, expected));
            let mark = release.next_owner.unwrap();
            assert_eq!(mark.unconfirmed(Instant::ORIGIN, NodeSet::EMPTY), expected);
            assert_eq!((release.targets, release.unsent), (after, after));
        }
    }

    #[test]
    fn a_lock_that_was_lost_before_its_release_is_reported_as_lost() {
        let mut release = release(3, true);
        answer(&mut release, "rr.");
        assert_eq!(
            release.verdict(Instant::ORIGIN).unwrap().verdict,
            Verdict::ExpiredEarlier
        );
    }

    #[test]
    fn a_release_that_no_caller_asked_for_is_not_reported() {
        let mut release = release(1, false);
        release.report_to = None;
        answer(&mut release, "r");
        assert!(release.outstanding().is_empty());
        assert_eq!(release.verdict(report_by()), None);
    }
}
