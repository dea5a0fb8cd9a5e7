//! What all locks of a client share: the time, the nodes, pending releases, and the queues of commands and events.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use core::time::Duration;

use super::backlog::{Backlog, Renewals};
use super::contention::MAX_RIVALS;
use super::fairness::Places;
use super::next_owner::HandoverResult;
use super::release::PendingRelease;
use super::repeated_failures::RepeatedFailures;
use super::round::{AcquireWindow, Round};
use crate::cluster::redirect::{RedirectTarget, Redirects};
use crate::cluster::topology::Topology;
use crate::config::{Config, ConfigError};
use crate::event::{Event, NodeChange, Warning};
use crate::keys::Keys;
use crate::nodes::Nodes;
use crate::nodes::clock::ServerClock;
use crate::nodes::id::{NodeId, NodeSet};
use crate::owner::Owner;
use crate::quorum::Group;
use crate::time::{Instant, Ttl};
use crate::token::longest_lag;
use crate::util::random::Random;
use crate::util::slab::{Id, Slab};
use crate::wire::command::{Command, CommandId};
use crate::wire::reply::{AcquireReply, CommandError, ExtendReply, ReleaseReply};
use crate::wire::server_error::{ErrorKind, ServerError};

/// The longest head start for other clients, as a multiple of [`Context::round_time`].
const HEAD_START: u32 = 2 * MAX_RIVALS;

/// See [`Context::turn`].
const SHORTEST_TURN: Duration = Duration::from_millis(100);

/// How far [`Context::distinct_us`] may get ahead of the servers' time, in µs. That is enough for the rounds that start together.
const LONGEST_SPREAD_US: u64 = 4_000;

/// Everything that a lock uses besides its own state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Context {
    pub(crate) config: Arc<Config>,
    pub(crate) now: Instant,
    /// The time that the caller's clock had reached when it last went back. A round that started at this time or earlier can't
    /// win.
    pub(crate) clock_went_back: Option<Instant>,
    pub(crate) nodes: Nodes,
    pub(crate) topology: Topology,
    pub(crate) random: Random,
    pub(crate) releases: Slab<PendingRelease>,
    /// The release that was started last. It may be complete.
    last_release: Option<Id>,
    pub(crate) renewals: Renewals,
    /// Nodes with many unanswered commands; see [`busy_from`](Self::busy_from).
    pub(crate) busy: NodeSet,
    /// Locks whose next round waits for capacity, oldest first. An immediate retry ranks by the arrival of its request.
    pub(crate) waiting_rounds: Backlog,
    /// How many rounds have had to wait for nodes that are connecting. Reset when no node is connecting.
    pub(crate) rounds_before_connect: usize,
    /// When a round that had waited for a quorum to connect last asked its nodes.
    pub(crate) asked_after_connect_at: Instant,
    pub(crate) commands: VecDeque<Command>,
    pub(crate) events: VecDeque<Event>,
    /// The duration of the last round that won or led to a pause. Its wait for connections does not count.
    pub(crate) round_took: Duration,
    pub(super) failures: RepeatedFailures,
    /// A server's clock may reach the deadline of a command this much later than ours.
    deadline_margin: Duration,
    /// How many owners were created. Each round has a new one.
    owners: u64,
    /// The last result of [`distinct_us`](Self::distinct_us).
    last_us: u64,
}

/// The validity of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Validity {
    pub(crate) until: Instant,
    /// When the client tells the holder that the lock is lost. That is shortly before `until`.
    pub(crate) lost_at: Instant,
}

impl Context {
    pub(crate) fn new(config: Arc<Config>, now: Instant) -> Result<Self, ConfigError> {
        let needed = config.votes_needed()?;
        // the client reads each clock at least every `ping_after`, and a deadline is at most one round ahead
        let ping_after = config.timing.ping_after;
        let round = longest_round(&config, config.max_ttl);
        Ok(Self {
            now,
            clock_went_back: None,
            nodes: Nodes::new(&config),
            topology: match config.cluster {
                Some(_) => Topology::cluster(),
                None => Topology::Whole(Group::new(NodeSet::first(config.nodes.len()), needed)),
            },
            random: Random::new(config.seed),
            releases: Slab::default(),
            last_release: None,
            renewals: Renewals::default(),
            busy: NodeSet::EMPTY,
            waiting_rounds: Backlog::default(),
            rounds_before_connect: 0,
            asked_after_connect_at: Instant::ORIGIN,
            commands: VecDeque::new(),
            events: VecDeque::new(),
            round_took: Duration::ZERO,
            failures: RepeatedFailures::default(),
            deadline_margin: config.drift.over(ping_after.saturating_add(round)),
            owners: 0,
            last_us: 0,
            config,
        })
    }

    pub(crate) fn new_owner(&mut self) -> Owner {
        self.owners += 1;
        self.owner(self.owners)
    }

    /// Returns the servers' time `us`, moved ahead by up to 4 ms so that locks which start together get different tokens. Such
    /// locks may share one `ZADD`. If two had the same counter and token, the second would not raise the counter, and all locks
    /// of that `ZADD` would have to ask again.
    pub(crate) fn distinct_us(&mut self, us: u64) -> u64 {
        let is_taken = (us..us.saturating_add(LONGEST_SPREAD_US)).contains(&self.last_us);
        self.last_us = if is_taken { self.last_us + 1 } else { us };
        self.last_us
    }

    /// The owner of this client with this number.
    pub(crate) fn owner(&self, number: u64) -> Owner {
        Owner::new(self.config.client_id, number)
    }

    /// Notes how long a decided round took, and which nodes were silent.
    pub(crate) fn learn_from(&mut self, round: &Round) {
        self.nodes.note_missed_round(self.now, round.unanswered());
        self.round_took = self.now.duration_since(self.asked_at(round));
    }

    /// When a round has asked its nodes. That is later than its start if it has waited for connections.
    pub(crate) fn asked_at(&self, round: &Round) -> Instant {
        round.started.max(self.asked_after_connect_at)
    }

    /// The unit of the pauses between rivals. It is limited, because the last round may have waited for a slow node.
    pub(crate) fn round_time(&self) -> Duration {
        self.round_took.min(self.config.timing.retry.first)
    }

    /// The end of a head start that begins now. The head start lasts at least as long as the longest pause of a rival after all
    /// nodes have reported a release.
    pub(crate) fn head_start(&mut self) -> Instant {
        self.now + self.random.jitter(self.round_time() * HEAD_START)
    }

    /// How long this client may take a key again and again if other clients want it too. The head start that follows adds at most
    /// a sixteenth to this time.
    pub(crate) fn turn(&self) -> Duration {
        SHORTEST_TURN.max(self.round_time() * HEAD_START * 16)
    }

    /// Warns the caller if a node starts to refuse acquires or renewals. The caller may not notice that otherwise: other nodes
    /// may grant the locks, or the requests may go on waiting.
    pub(crate) fn warn_of_refusal(&mut self, node: NodeId, error: &ServerError) {
        // `TRYAGAIN` is normal while a slot moves
        if error.kind() != ErrorKind::NoScript && error.code() != "TRYAGAIN" {
            self.update_warning(node, Some(Warning::Refuses(error.clone())));
        }
    }

    /// Notes the error or the missing replicas in the answer to a renewal.
    pub(crate) fn note_renewal(
        &mut self,
        node: NodeId,
        answer: &Result<ExtendReply, CommandError>,
    ) {
        if let &Ok(ExtendReply::TooFewReplicas { got, wanted }) = answer {
            let error = ServerError::new(b"too few replicas have confirmed the renewal");
            self.nodes
                .note_error(node, Some(&CommandError::Refused(error)));
            return self.update_warning(node, Some(Warning::TooFewReplicas { got, wanted }));
        }
        self.nodes.note_error(node, answer.as_ref().err());
        if let Err(CommandError::Refused(error)) = answer {
            self.warn_of_refusal(node, error);
        } else if *answer == Ok(ExtendReply::Extended) {
            match self.nodes.warning(node) {
                // a full server can still renew
                Some(Warning::Refuses(error)) if error.code() == "OOM" => {}
                _ => self.update_warning(node, None),
            }
        }
    }

    /// Notes how a node has voted, and tells the caller if that changes its warning.
    pub(crate) fn update_warning(&mut self, node: NodeId, failure: Option<Warning>) {
        if self.nodes.note_vote(self.now, node, failure) {
            self.report_node(node, self.nodes.warning(node));
        }
    }

    /// Tells the caller the state of a node.
    pub(crate) fn report_node(&mut self, node: NodeId, warning: Option<Warning>) {
        let problem = self.nodes.problem(node, self.now);
        self.emit(Event::Node(NodeChange {
            node,
            problem,
            warning,
        }));
    }

    pub(crate) fn send(&mut self, command: Command) {
        if !command.to.is_empty() {
            self.commands.push_back(command);
        }
    }

    /// A quarter of [`Limits::in_flight`](crate::Limits). While this many commands are unsent, a new round waits, unless it begins
    /// with a handover. A node is busy at about as many unanswered commands. Unsent and unanswered together make half of the limit.
    pub(crate) fn max_unsent(&self) -> usize {
        self.config.limits.in_flight / 4
    }

    /// The number of unanswered commands at which a node is busy.
    pub(crate) fn busy_from(&self, node: NodeId) -> usize {
        self.max_unsent() + self.uncounted_on(node)
    }

    /// How many unanswered renewals on a node do not count against the limit for acquires. A client with many locks keeps
    /// [`max_unsent`](Self::max_unsent) of them pending for seconds. A distant node always has those of one round trip.
    pub(crate) fn uncounted_on(&self, node: NodeId) -> usize {
        let pending = self.renewals.pending_on(node);
        if pending <= self.max_unsent() {
            return pending;
        }
        // a lock is usually renewed three or four times in a lease
        let in_transit = self.renewals.expected_in(self.nodes.renewal_time(node), 4);
        in_transit.clamp(self.max_unsent(), pending)
    }

    /// Backpressure: returns a function that tells whether a group has capacity, so that a round may start now.
    ///
    /// A round may start if a quorum of the nodes is not busy. It may also start if too few nodes vote: then it fails at once, or
    /// waits for nodes that are connecting. At most [`max_unsent`](Self::max_unsent) rounds wait like that, because a new
    /// connection gets all their commands at once.
    pub(crate) fn capacity(&self) -> impl Fn(Group) -> bool + use<> {
        let (eligible, busy) = (self.nodes.eligible, self.busy);
        let may_send = self.commands.len() < self.max_unsent();
        let counted = if self.rounds_before_connect < self.max_unsent() {
            eligible
        } else {
            eligible.union(self.nodes.connecting)
        };
        move |group| {
            may_send
                && (group.suffices_with(eligible.difference(busy)) || !group.suffices_with(counted))
        }
    }

    /// Queues an event. If the caller does not poll, drops events that only inform.
    pub(crate) fn emit(&mut self, event: Event) {
        let informs = matches!(
            event,
            Event::Extended(_) | Event::ExtendFailed(_) | Event::Node(_)
        );
        let limit = self.config.limits.locks.saturating_mul(4);
        if !informs || self.events.len() < limit.saturating_add(1_024) {
            self.events.push_back(event);
        }
    }

    /// The group of these keys, including voters that can't vote now. If the slots of a cluster are not known yet, one of the
    /// `usable` nodes.
    pub(crate) fn group(&self, keys: &Keys, usable: NodeSet) -> Group {
        match &self.topology {
            Topology::Cluster(map) => map.group(keys.first(), usable, self.nodes.members),
            Topology::Whole(group) => *group,
        }
    }

    /// The time for tokens, in µs since 1970: the lower median of what the clocks of the eligible nodes show `at` this time. With
    /// inexact readings, it errs on the high side. That is safer: nodes refuse a token that is far too high, but a node that has
    /// lost its counters accepts any low one.
    pub(crate) fn token_time(&self, at: Instant) -> Option<u64> {
        let (nodes, lag_us) = (&self.nodes, longest_lag(self.config.max_ttl));
        nodes.median_us(nodes.eligible, |clock| clock.estimate(at, lag_us))
    }

    /// The time by which the fair queue of these keys is ordered, in µs since 1970. In a cluster, only the primary of the keys
    /// counts: the client seldom reads the other clocks, and a client that reads them too low would overtake all others.
    pub(crate) fn queue_time(&self, keys: &Keys) -> Option<u64> {
        let voters = self.group(keys, self.nodes.eligible).voters;
        let voting = voters.intersection(self.nodes.eligible);
        self.nodes
            .median_us(voting, |clock| clock.at_least(self.now))
    }

    /// The rank of a waiter that joins the fair queues of this group now; 0 if no clock is known. Unlike
    /// [`queue_time`](Self::queue_time), this also reads the clocks of nodes whose connections have ended.
    pub(crate) fn end_of_queue(&self, group: Group) -> u64 {
        // A clock that is behind would put the waiter first. So reverse the order of the clocks, to get the upper median.
        let reversed = |clock: &ServerClock| u64::MAX - clock.at_least(self.now);
        let median = self.nodes.median_us(group.voters, reversed);
        median.map_or(0, |us| u64::MAX - us)
    }

    /// Whether too few voters of these keys are `eligible` at present.
    pub(crate) fn lacks_quorum(&self, keys: &Keys) -> bool {
        let group = self.group(keys, self.nodes.eligible);
        !group.suffices_with(self.nodes.eligible)
    }

    /// The validity of a lease that was requested at `started`; `None` if it has ended.
    pub(crate) fn validity(&self, started: Instant, ttl: Ttl) -> Option<Validity> {
        let until = self.config.drift.valid_until(started, ttl)?;
        let longest_notice = until.duration_since(started) / 8;
        let notice = self.config.timing.lost_notice.min(longest_notice);
        let lost_at = until.saturating_sub(notice);
        (lost_at > self.now).then_some(Validity { until, lost_at })
    }

    /// When a round for a lease of this length ends, if it starts now.
    pub(crate) fn round_end(&self, ttl: Ttl) -> Instant {
        self.now + longest_round(&self.config, ttl)
    }

    /// When a node may execute a command that is sent at `from` with this deadline.
    pub(crate) fn window(&self, from: Instant, deadline: Instant) -> AcquireWindow {
        let until = deadline + self.deadline_margin;
        AcquireWindow { from, until }
    }

    /// The latest end of a key on a node that executes the command now.
    pub(crate) fn keys_end(&self, ttl: Ttl) -> Instant {
        self.now + self.config.drift.longest(ttl)
    }
}

/// How long a round for this lease waits for its votes.
fn longest_round(config: &Config, ttl: Ttl) -> Duration {
    (ttl.as_duration() / 2).min(config.timing.round_timeout)
}

/// A release outlives its lock, so the context keeps it and lets it act.
impl Context {
    pub(crate) fn start_release(&mut self, release: PendingRelease) {
        let id = self.add_release(release);
        self.last_release = Some(id);
        self.send_release(id);
        self.settle_release(id);
    }

    /// Takes a waiter out of the fair queues of the connected nodes.
    pub(crate) fn give_up_places(&mut self, keys: &Keys, places: &Places) {
        let release = PendingRelease::of_waiter(keys, places, self.nodes.connected, self.now);
        if let Some(release) = release {
            self.start_release(release);
        }
    }

    /// Whether the last release is for these keys, and no node has answered `Released` yet.
    pub(crate) fn is_releasing(&self, keys: &Keys) -> bool {
        let last = self.last_release.and_then(|id| self.releases.get(id));
        last.is_some_and(|it| it.released.is_empty() && it.keys == *keys)
    }

    /// Whether a release of this owner is still pending on this node.
    pub(crate) fn is_deleting(&self, owner: Owner, node: NodeId) -> bool {
        let mut releases = self.releases.values();
        releases.any(|it| it.owner == owner && it.outstanding().contains(node))
    }

    /// Deletes the key of an owner that may belong to another client.
    pub(crate) fn delete_key(&mut self, keys: Keys, owner: Owner, on: NodeSet) {
        if on.is_empty() {
            return;
        }
        // there is no acquire of ours to wait for
        let window = AcquireWindow {
            from: self.now,
            until: self.now,
        };
        let keys_end = self.keys_end(self.config.max_ttl);
        let needed = self.group(&keys, on).needed;
        let mut release = PendingRelease::new(keys, owner, on, needed, keys_end, window);
        // Send `EVAL`, not `EVALSHA`. After `NOSCRIPT`, the caller's next command would run before the release. And the client
        // never repeats a release that deletes a mark.
        release.sends_script = true;
        let id = self.add_release(release);
        self.send_release(id);
        self.settle_release(id);
    }

    /// Whether the pending releases have reached their limit. The client then refuses `acquire` and `unlock`.
    pub(crate) fn has_too_many_releases(&self) -> bool {
        let limits = self.config.limits;
        self.releases.len() >= limits.locks.saturating_add(limits.in_flight)
    }

    /// Whether the pending releases have reached half of [their limit](Self::has_too_many_releases).
    fn has_many_releases(&self) -> bool {
        let limits = self.config.limits;
        self.releases.len() >= limits.locks.midpoint(limits.in_flight)
    }

    /// Returns the nodes to which the client does not send the mark of a job; usually none. A node that does not answer keeps a
    /// release pending for a minute or more. So if many releases are pending, the client skips nodes that are down, stalled or
    /// busy (a busy node may just have frozen). It never skips a node that `may_hold` our key, and skips none unless the rest is
    /// a quorum.
    pub(crate) fn left_out_of_mark(&self, group: Group, may_hold: NodeSet) -> NodeSet {
        let prompt = self.nodes.responsive.difference(self.busy);
        let absent = group.voters.difference(prompt.union(may_hold));
        if self.has_many_releases() && group.suffices_without(absent) {
            absent
        } else {
            NodeSet::EMPTY
        }
    }

    /// Adds a release without sending it.
    pub(crate) fn add_release(&mut self, release: PendingRelease) -> Id {
        let id = self.releases.insert(|_| release);
        if self.config.cluster.is_some() {
            self.retarget_release(id);
        }
        id
    }

    /// Sends a release to the connected nodes that still need it.
    pub(crate) fn send_release(&mut self, id: Id) {
        self.send_release_to(id, self.nodes.connected);
    }

    /// Sends a release to those of `nodes` that still need it.
    pub(crate) fn send_release_to(&mut self, id: Id, nodes: NodeSet) {
        if let Some(release) = self.releases.get_mut(id) {
            release.send(id, self.now, nodes, false, &mut self.commands);
        }
    }

    /// Sends a release again to a node that may not know its script.
    fn resend_with_script(&mut self, id: Id, node: NodeId) {
        let nodes = self.nodes.connected.intersection(node.into());
        if let Some(release) = self.releases.get_mut(id) {
            release.send(id, self.now, nodes, true, &mut self.commands);
        }
    }

    pub(crate) fn on_release_answer(
        &mut self,
        node: NodeId,
        command: CommandId,
        answer: Result<ReleaseReply, CommandError>,
    ) {
        let id = command.release.unwrap_or(command.sender);
        let Some(release) = self.releases.get_mut(id) else {
            return;
        };
        match answer {
            Ok(reply) => release.on_reply(self.now, &self.nodes, node, reply),
            Err(error) => {
                if release.on_error(self.now, &mut self.nodes, node, command, &error) {
                    self.resend_with_script(id, node);
                }
            }
        }
        self.resume_release(id);
    }

    /// Handles the release in a handover, if there is one. The node has answered, or will not answer.
    pub(crate) fn on_handover_answer(
        &mut self,
        node: NodeId,
        command: CommandId,
        answer: Result<(ReleaseReply, AcquireReply), CommandError>,
    ) {
        let Some(id) = command.release else {
            return;
        };
        let Some(release) = self.releases.get_mut(id) else {
            return;
        };
        match answer {
            Ok(replies) => match release.on_handover(self.now, node, replies) {
                HandoverResult::Executed => {
                    return self.on_release_answer(node, command, Ok(replies.0));
                }
                HandoverResult::KeyStays => self.send_release(id),
                HandoverResult::Unreplicated => {}
            },
            // the node has refused both parts, so it gets the release on its own, which it may accept
            Err(CommandError::Refused(error)) => {
                release.on_handover_refused(self.now, &mut self.nodes, node, command, &error);
                self.resend_with_script(id, node);
            }
            Err(error) => return self.on_release_answer(node, command, Err(error)),
        }
        self.settle_release(id);
    }

    /// Handles the releases whose timers are due.
    pub(crate) fn time_out_releases(&mut self) {
        while let Some(id) = self.releases.pop_due(self.now) {
            if let Some(release) = self.releases.get_mut(id) {
                release.on_timeout(self.now);
            }
            self.resume_release(id);
        }
    }

    /// Sends a release again if its pause is over, and then [settles](Self::settle_release) it.
    fn resume_release(&mut self, id: Id) {
        let release = self.releases.get_mut(id);
        if release.is_some_and(|release| release.end_pause(self.now)) {
            self.retarget_release(id);
            self.send_release(id);
        }
        self.settle_release(id);
    }

    /// Reports a release when its [`Verdict`](crate::event::Verdict) is certain, and drops it when it is complete.
    pub(crate) fn settle_release(&mut self, id: Id) {
        let has_many_releases = self.has_many_releases();
        let Some(release) = self.releases.get_mut(id) else {
            return;
        };
        let released = release.settle(self.now, &mut self.nodes);
        if has_many_releases {
            release.give_up_on_minority(&mut self.nodes);
        }
        if release.outstanding().is_empty() {
            self.releases.remove(id);
        } else {
            let next = release.next_deadline(self.now);
            self.releases.set_timer(id, next);
        }
        if let Some(released) = released {
            self.emit(Event::Released(released));
        }
    }

    /// Sends every waiting release to a node that is connected again.
    pub(crate) fn send_releases_to(&mut self, node: NodeId) {
        for id in self.releases.ids() {
            self.retarget_release(id);
            self.send_release_to(id, node.into());
        }
    }

    /// Reports all releases as they are, because the client ends.
    pub(crate) fn report_all_releases(&mut self) {
        for id in self.releases.ids() {
            if let Some(release) = self.releases.get_mut(id)
                && let Some(report_to) = &mut release.report_to
            {
                report_to.waits_until = self.now;
                self.settle_release(id);
            }
        }
    }

    /// In a cluster, sends a release to the node that now has the slot, unless a node still owes an answer. A slot moves together
    /// with its keys.
    pub(crate) fn retarget_release(&mut self, id: Id) {
        if let Topology::Cluster(map) = &self.topology
            && let Some(release) = self.releases.get_mut(id)
            && release.pending.is_empty()
        {
            let (connected, members) = (self.nodes.connected, self.nodes.members);
            let voters = map.group(release.keys.first(), connected, members).voters;
            release.redirects = Redirects::NONE;
            // the client may have dropped all nodes, to make room for new ones
            if release.targets != voters && !voters.is_empty() {
                release.retarget(voters);
                self.send_release(id);
            }
        }
    }

    /// The stalled nodes whose answer holds up a release, although its slot is on another node by now.
    pub(crate) fn stalled_with_moved_releases(&self) -> NodeSet {
        let mut owing = NodeSet::EMPTY;
        for release in self.releases.values().filter(|it| !it.redirects.any()) {
            if let Some(voters) = self.topology.voters(release.keys.first()) {
                owing = owing.union(release.pending.difference(voters));
            }
        }
        owing.intersection(self.nodes.connected.difference(self.nodes.responsive))
    }

    /// Handles slots of the cluster that have moved.
    pub(crate) fn retarget_releases(&mut self) {
        for id in self.releases.ids() {
            self.retarget_release(id);
        }
    }

    /// A node of a cluster has redirected a release.
    pub(crate) fn redirect_release(&mut self, node: NodeId, id: Id, to: RedirectTarget) {
        let (release, connected) = (self.releases.get_mut(id), self.nodes.connected);
        if let Some(release) = release
            && release.redirect(self.now, node, to, connected)
        {
            self.send_release(id);
        }
        self.settle_release(id);
    }
}
