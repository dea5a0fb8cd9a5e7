//! What the client knows about each node, and what it asks them for.

pub(crate) mod clock;
pub(crate) mod id;
pub(crate) mod problem;
pub(crate) mod quarantine;
pub(crate) mod server_info;
mod trust;

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use clock::{ClockJump, ServerClock};
use id::{MAX_NODES, NodeId, NodeSet};
use problem::Problem;
use quarantine::{QuarantineTerm, RestartCheck};
use server_info::{ClockSample, RunId, ServerInfo};

use crate::config::Config;
use crate::event::Warning;
use crate::owner::Owner;
use crate::time::{Instant, Ttl};
use crate::token::{FencingToken, longest_lag, longest_lead};
use crate::util::slab::Id;
use crate::util::timers::Timers;
use crate::wire::command::{Command, CommandId, Instruction, NodeOptions};
use crate::wire::reply::CommandError;
use crate::wire::server_error::{ErrorKind, ServerError};

/// Before the client takes a lock without a script, it reads the server's clock again if the last reading is older than this. A
/// script reads the clock itself. If the clock has jumped, held locks may have expired early.
const CLOCK_AGE: Duration = Duration::from_millis(1);

/// A split vote does not wait for a node that is still silent this long after the other nodes have decided a round.
const LONG_SILENCE: Duration = Duration::from_millis(30);

/// How long a node must vote without an error until [`Warning::Refuses`] ends. So a node that is nearly full does not fill the log.
const CALM: Duration = Duration::from_secs(10);

/// The state of a node's connection.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum NodeState {
    /// The client is connecting and expects to succeed, for example at its start or with new credentials. Rounds wait for the node.
    Connecting,
    /// The node can't be reached. Rounds count it as failed at once.
    Down(Problem),
    /// The node accepts commands. The client ignores the information if the node is already connected.
    Ready(ServerInfo),
    /// The node is connected, but has not answered for too long. It gets no new acquisitions, but still gets releases, after the
    /// acquires that they belong to. Outside a cluster, the client ignores this unless the node was ready.
    Stalled,
}

/// Whether a connected node may vote for new locks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
enum Trust {
    /// The client has asked whether the node is armed.
    Arming,
    /// The node may have lost keys, and does not vote for some time.
    Quarantined(QuarantineTerm),
    /// The node does not vote, for a reason other than lost keys.
    Excluded(Problem),
    /// The node votes for new locks.
    #[default]
    Trusted,
}

/// The states of all nodes, as sets and one by one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Nodes {
    pub(crate) config: Arc<Config>,
    /// All nodes of this client.
    pub(crate) members: NodeSet,
    /// Connected nodes, including stalled ones.
    pub(crate) connected: NodeSet,
    /// Connected nodes that are not stalled, whether or not they vote for new locks.
    pub(crate) responsive: NodeSet,
    /// Nodes that may be asked for new locks.
    pub(crate) eligible: NodeSet,
    /// Nodes that grant a free lock without a script.
    pub(crate) needs_no_script: NodeSet,
    /// Nodes that are being connected, or asked whether they are armed.
    pub(crate) connecting: NodeSet,
    /// Nodes that were silent when the others had long answered. A split vote does not wait for these nodes. A node leaves the
    /// set when it answers a pending round, answers soon after the grant, or sends a message. An adoption clears the set.
    pub(crate) stragglers: NodeSet,
    /// Nodes that had not voted when a round was decided at `missed_round_at`, and have not voted since.
    pub(crate) missed_round: NodeSet,
    missed_round_at: Instant,
    entries: Vec<NodeEntry>,
    /// When a quarantine ends, or when a node is asked again whether it is armed.
    pub(crate) timers: Timers,
}

/// What the client knows about one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct NodeEntry {
    /// Why the connection does not accept commands, if it does not.
    problem: Option<Problem>,
    trust: Trust,
    /// What the server has reported about itself, while it is connected.
    info: Option<ServerInfo>,
    /// The error of the server, if it answered the last renewal or release with one.
    last_error: Option<ServerError>,
    /// The warning about a vote that has failed, and the time of that vote.
    failed_vote: Option<(Warning, Instant)>,
    /// The lock and the attempt of the last round that the node has answered, if it has refused that with a permanent error.
    forbidden_round: Option<(Id, u32)>,
    /// Since when a waiter has expected the next message of this node.
    message_due: Instant,
    /// The client has given up sending a release or a mark to this node. Until this time, the node may keep our key or lack the mark.
    unconfirmed_until: Instant,
    /// When the last working connection ended; `None` if there was none.
    ended: Option<Instant>,
    /// Earlier incarnations whose votes may still count, and when their last connections ended.
    former: Vec<(RunId, Instant)>,
    /// A moving average of the time for which a `WAIT` blocks the connection. On an idle one, it includes a round trip.
    replica_delay: Duration,
    /// The incarnation of the server, to which the next three fields belong.
    incarnation: Option<RunId>,
    clock: Option<ServerClock>,
    /// When the client must read the server's clock again before it takes a lock.
    read_clock_at: Instant,
    /// In this incarnation, the clock differed too much from those of the other nodes.
    is_skewed: bool,
    /// The latest end of a quarantine for a young server, or of a forced quarantine that has expired.
    quarantined_until: Instant,
    /// A quarantine that goes on even if the node passes the restart check. Either the node's clock is wrong, or another server
    /// was at its address before.
    forced_quarantine: Option<QuarantineTerm>,
    /// The clock as it was when it first seemed wrong; `None` if the forced quarantine has another cause. Other clocks must agree
    /// with this copy to end the quarantine early, because a corrected clock brings no expired keys back.
    suspect_clock: Option<ServerClock>,
}

impl NodeEntry {
    /// Forgets the forced quarantine and its suspect clock, if that quarantine has ended.
    fn expire_forced_quarantine(&mut self, now: Instant) {
        if let Some(ended) = self.forced_quarantine.take_if(|it| it.until <= now) {
            self.quarantined_until = self.quarantined_until.max(ended.until);
            self.suspect_clock = None;
        }
    }

    /// A node that is being connected.
    fn new() -> Self {
        Self {
            problem: Some(Problem::Connecting),
            message_due: Instant::NEVER,
            ..Self::default()
        }
    }
}

impl Nodes {
    pub(crate) fn new(config: &Arc<Config>) -> Self {
        let all = NodeSet::first(config.nodes.len());
        Self {
            members: all,
            connecting: all,
            entries: all.iter().map(|_| NodeEntry::new()).collect(),
            config: Arc::clone(config),
            connected: NodeSet::EMPTY,
            responsive: NodeSet::EMPTY,
            eligible: NodeSet::EMPTY,
            needs_no_script: NodeSet::EMPTY,
            stragglers: NodeSet::EMPTY,
            missed_round: NodeSet::EMPTY,
            missed_round_at: Instant::ORIGIN,
            timers: Timers::default(),
        }
    }

    /// Adds a node that is being connected. `None` if there is no room for another node. If the client has had this node before,
    /// `known` is its entry from [`remove`](Self::remove).
    pub(crate) fn add(&mut self, now: Instant, known: Option<&NodeEntry>) -> Option<NodeId> {
        let free = NodeSet::first(MAX_NODES).difference(self.members);
        // reuse the id of an unconfirmed former node only if no other id is free, because `close` must still name that node
        let unused = free.difference(self.unconfirmed(now));
        let node = unused.iter().chain(free).next()?;
        let new = known.map_or_else(NodeEntry::new, |known| NodeEntry {
            problem: Some(Problem::Connecting),
            // the entry of its former id still has this time, and `close` must not name the node twice
            unconfirmed_until: Instant::ORIGIN,
            // Check its clock again. The node may have been a replica. If its clock is ahead, the leases from its primary end early.
            is_skewed: false,
            ..known.clone()
        });
        match self.entries.get_mut(node.index()) {
            Some(entry) => *entry = new,
            None => self.entries.push(new),
        }
        self.members.insert(node);
        self.update_sets(node);
        Some(node)
    }

    /// Removes a node that is down, and returns its entry. A new node may get its id.
    pub(crate) fn remove(&mut self, node: NodeId) -> Option<NodeEntry> {
        let sets = [
            &mut self.members,
            &mut self.connected,
            &mut self.responsive,
            &mut self.eligible,
            &mut self.needs_no_script,
            &mut self.connecting,
            &mut self.stragglers,
            &mut self.missed_round,
        ];
        for set in sets {
            set.remove(node);
        }
        self.timers.set(node.index(), Instant::NEVER);
        self.entries.get(node.index()).cloned()
    }

    /// Why a node does not vote for new locks.
    pub(crate) fn problem(&self, node: NodeId, now: Instant) -> Option<Problem> {
        let entry = self.entries.get(node.index())?;
        if entry.problem.is_some() {
            return entry.problem.clone();
        }
        match &entry.trust {
            Trust::Arming => Some(Problem::Connecting),
            Trust::Quarantined(term) => Some(Problem::Quarantined(term.at(now))),
            Trust::Excluded(problem) => Some(problem.clone()),
            Trust::Trusted => None,
        }
    }

    /// Sets the state of a connection. Returns true if it is a new connection.
    pub(crate) fn set_state(&mut self, now: Instant, node: NodeId, state: NodeState) -> bool {
        let Some(entry) = self.entries.get_mut(node.index()) else {
            return false;
        };
        let fresh = entry.info.is_none();
        let (problem, connected) = match state {
            NodeState::Connecting => (Some(Problem::Connecting), false),
            NodeState::Down(problem) => (Some(problem), false),
            NodeState::Stalled => (Some(Problem::Silent), true),
            NodeState::Ready(info) => {
                if fresh {
                    entry.info = Some(info);
                }
                (None, true)
            }
        };
        if !fresh && matches!(problem, Some(Problem::Disconnected(_) | Problem::Silent)) {
            // the next renewal or release fails for this reason, and not because of an old error
            entry.last_error = None;
        }
        entry.problem = problem;
        if !connected {
            if entry.info.take().is_some() {
                entry.ended = Some(now);
            }
            entry.trust = Trust::Trusted;
            entry.failed_vote = None;
            entry.forbidden_round = None;
            entry.message_due = Instant::NEVER;
        }
        put(&mut self.connected, node, connected);
        self.update_sets(node);
        fresh && connected
    }

    fn set_trust(&mut self, node: NodeId, trust: Trust) {
        if let Some(entry) = self.entries.get_mut(node.index()) {
            entry.trust = trust;
        }
        self.update_sets(node);
    }

    fn trust(&self, node: NodeId) -> Option<&Trust> {
        self.entries.get(node.index()).map(|entry| &entry.trust)
    }

    /// A round was decided without these nodes.
    pub(crate) fn note_missed_round(&mut self, now: Instant, nodes: NodeSet) {
        if self.missed_round.is_empty() {
            (self.missed_round, self.missed_round_at) = (nodes, now);
        }
    }

    /// The nodes for which a split vote does not wait.
    pub(crate) fn stragglers_at(&self, now: Instant) -> NodeSet {
        if self.missed_round_at + LONG_SILENCE <= now {
            self.stragglers.union(self.missed_round)
        } else {
            self.stragglers
        }
    }

    /// Whether grants of this node do not count at present.
    pub(crate) fn is_distrusted(&self, node: NodeId) -> bool {
        let entry = self.entries.get(node.index());
        entry.is_some_and(|entry| entry.trust != Trust::Trusted)
    }

    /// How a command is encoded for a node.
    pub(crate) fn options(&self, node: NodeId, command: &Command) -> NodeOptions {
        let (claim, grants) = match &command.instruction {
            Instruction::Arm => (None, true),
            Instruction::Acquire(claim) | Instruction::HandOver { to: claim, .. } => {
                (Some(claim), claim.owner != Owner::DONE)
            }
            Instruction::Repair(claim) => (Some(claim), false),
            Instruction::Clock
            | Instruction::Extend { .. }
            | Instruction::Inspect
            | Instruction::RaiseCounter(_)
            | Instruction::Release { .. }
            | Instruction::Set(_)
            | Instruction::Subscribe
            | Instruction::Unsubscribe => (None, false),
        };
        let not_after = claim.and_then(|claim| {
            // A mark always gets a deadline if the node's clock is known. The process often exits right after it sends a mark, so
            // it can't use `CLIENT KILL` to stop a frozen server from running the command late.
            let clock = if claim.owner == Owner::DONE {
                self.clock(node)
            } else {
                self.clock_for_deadlines(node)
            };
            Some(clock?.at_least(claim.deadline))
        });
        // a repair and the mark of a job grant nothing, so a node in quarantine may take them too
        let must_be_armed = grants && self.config.restart_check == RestartCheck::Strict;
        let entry = self.entries.get(node.index());
        NodeOptions {
            incarnation: entry
                .filter(|_| must_be_armed)
                .and_then(|it| it.incarnation),
            max_ttl: self.config.max_ttl,
            not_after,
            in_cluster: self.is_in_cluster(node),
        }
    }

    /// Whether the server of a node belongs to a cluster, even if the client does not use it as one.
    pub(crate) fn is_in_cluster(&self, node: NodeId) -> bool {
        self.config.cluster.is_some() || self.info(node).is_some_and(|info| info.in_cluster)
    }

    pub(crate) fn info(&self, node: NodeId) -> Option<&ServerInfo> {
        self.entries.get(node.index())?.info.as_ref()
    }

    /// The run id of the last server that has reported one for this node.
    pub(crate) fn incarnation(&self, node: NodeId) -> Option<RunId> {
        self.entries.get(node.index())?.incarnation
    }

    /// Nodes that can send a message when a lock is free.
    pub(crate) fn can_push(&self) -> NodeSet {
        self.filter(self.connected, |it| {
            it.info.as_ref().is_some_and(|info| info.pushes)
        })
    }

    fn filter(&self, nodes: NodeSet, keeps: impl Fn(&NodeEntry) -> bool) -> NodeSet {
        let is_kept = |node: &NodeId| self.entries.get(node.index()).is_some_and(&keeps);
        nodes.iter().filter(is_kept).collect()
    }

    /// Notes the answer of a node to a renewal or a release.
    pub(crate) fn note_error(&mut self, node: NodeId, error: Option<&CommandError>) {
        if error.is_some_and(CommandError::is_permanent) {
            // The user may have lost the permission for scripts. Then `SET` would grant locks that it can't renew or release.
            self.needs_no_script.remove(node);
        }
        let error = error.and_then(CommandError::server);
        if let Some(entry) = self.entries.get_mut(node.index())
            && entry.last_error.as_ref() != error
        {
            entry.last_error = error.cloned();
        }
    }

    /// Notes a vote of a node, with a warning if it has failed. Returns true if the node's warning begins or ends, or if it
    /// changes between a transient error, a permanent error and missing replicas.
    pub(crate) fn note_vote(
        &mut self,
        now: Instant,
        node: NodeId,
        failure: Option<Warning>,
    ) -> bool {
        let Some(entry) = self.entries.get_mut(node.index()) else {
            return false;
        };
        // a permanent error may concern only one key, so it must not hide that the server is full, for example
        let weight = |warning: &Warning| match warning {
            Warning::Refuses(error) if error.kind() == ErrorKind::Transient => 2,
            Warning::TooFewReplicas { .. } => 1,
            Warning::CannotKill | Warning::InCluster | Warning::Refuses(_) => 0,
        };
        let weight_of = |entry: &NodeEntry| entry.failed_vote.as_ref().map(|(it, _)| weight(it));
        let before = weight_of(entry);
        entry.failed_vote.take_if(|(_, at)| *at + CALM <= now);
        if let Some(failure) = failure.filter(|it| Some(weight(it)) >= weight_of(entry)) {
            entry.failed_vote = Some((failure, now));
        }
        before != weight_of(entry)
    }

    /// A node has answered a command of a round. `is_forbidden`: it has refused the acquire with a permanent error.
    pub(crate) fn note_round(&mut self, node: NodeId, command: CommandId, is_forbidden: bool) {
        if let Some(entry) = self.entries.get_mut(node.index()) {
            // the `ZADD` of the same round may succeed
            let round = Some((command.sender, command.attempt));
            entry.forbidden_round =
                round.filter(|_| is_forbidden || entry.forbidden_round == round);
        }
    }

    /// Whether a node has permanently refused the last acquire that it answered.
    pub(crate) fn has_forbidden_round(&self, node: NodeId) -> bool {
        let entry = self.entries.get(node.index());
        entry.is_some_and(|it| it.forbidden_round.is_some())
    }

    /// Whether a node has a warning about a failed vote.
    pub(crate) fn has_failed_vote(&self, node: NodeId) -> bool {
        let entry = self.entries.get(node.index());
        entry.is_some_and(|it| it.failed_vote.is_some())
    }

    /// A waiter expects a message from this node. Returns how long waiters have expected one without getting it.
    pub(crate) fn expect_message(&mut self, now: Instant, node: NodeId) -> Duration {
        let Some(entry) = self.entries.get_mut(node.index()) else {
            return Duration::ZERO;
        };
        entry.message_due = entry.message_due.min(now);
        now.duration_since(entry.message_due)
    }

    /// A node has sent a message, so it is not frozen.
    pub(crate) fn note_message(&mut self, node: NodeId) {
        self.stragglers.remove(node);
        if let Some(entry) = self.entries.get_mut(node.index()) {
            entry.message_due = Instant::NEVER;
        }
    }

    /// The greatest risk of a connected node, if any.
    pub(crate) fn warning(&self, node: NodeId) -> Option<Warning> {
        let info = self.info(node)?;
        if info.in_cluster && self.config.cluster.is_none() {
            return Some(Warning::InCluster);
        }
        match &self.entries.get(node.index())?.failed_vote {
            Some((warning, _)) => Some(warning.clone()),
            None => (!info.can_kill).then_some(Warning::CannotKill),
        }
    }

    /// Those of `nodes` that can be asked without a script. The script refuses a token that is too far ahead of the node's clock,
    /// so here the client must check that itself. It needs a recent reading of that clock, because our own clock may have jumped
    /// since an old one.
    pub(crate) fn without_script(
        &self,
        now: Instant,
        max_ttl: Ttl,
        nodes: NodeSet,
        token: Option<FencingToken>,
    ) -> NodeSet {
        let takes = |token: FencingToken, node| {
            let lead = longest_lead(max_ttl);
            self.clock(node).is_some_and(|clock| {
                let is_recent = clock.age(now) <= Duration::from_micros(lead);
                is_recent && token.get() <= clock.at_least(now) + lead
            })
        };
        let nodes = nodes.intersection(self.needs_no_script).iter();
        nodes
            .filter(|node| token.is_none_or(|token| takes(token, *node)))
            .collect()
    }

    /// The nodes of this set whose clocks must be read, because the last reading is too old.
    pub(crate) fn clocks_to_read(&mut self, now: Instant, nodes: NodeSet) -> NodeSet {
        let mut due = NodeSet::EMPTY;
        for node in nodes {
            if let Some(entry) = self.entries.get_mut(node.index())
                && now >= entry.read_clock_at
            {
                entry.read_clock_at = now + CLOCK_AGE;
                due.insert(node);
            }
        }
        due
    }

    /// The error of the server, if the node answered its last renewal or release with one.
    pub(crate) fn last_error(&self, node: NodeId) -> Option<&ServerError> {
        self.entries.get(node.index())?.last_error.as_ref()
    }

    /// Whether the server may still execute a command of an old connection. It may if that connection ended at `from` or later,
    /// and `CLIENT KILL` is forbidden or has failed.
    pub(crate) fn may_execute_stale(&self, node: NodeId, from: Instant) -> bool {
        let entry = self.entries.get(node.index());
        entry.is_some_and(|entry| {
            let may_kill = entry.info.as_ref().is_none_or(|info| info.can_kill);
            !may_kill && entry.ended.is_some_and(|ended| ended >= from)
        })
    }

    /// A node may lack a release or the mark of a job, and is not asked again. It counts as unconfirmed until this time.
    pub(crate) fn note_unconfirmed(&mut self, node: NodeId, until: Instant) {
        if let Some(entry) = self.entries.get_mut(node.index()) {
            entry.unconfirmed_until = entry.unconfirmed_until.max(until);
        }
    }

    /// Nodes that may still have one of our keys, or lack a mark, although the release has ended. Former nodes of a cluster count
    /// too, because their keys have moved on with their slots.
    pub(crate) fn unconfirmed(&self, now: Instant) -> NodeSet {
        self.filter(NodeSet::first(MAX_NODES), |it| it.unconfirmed_until > now)
    }

    /// Learns the time of a server. Returns true if the clock has jumped, so that the node does not vote any more.
    pub(crate) fn on_clock(&mut self, now: Instant, node: NodeId, sample: ClockSample) -> bool {
        let Some(entry) = self.entries.get_mut(node.index()) else {
            return false;
        };
        let Some(clock) = &mut entry.clock else {
            entry.clock = Some(ServerClock::new(sample, self.config.drift));
            return false;
        };
        // We count quarantines by our own clock. If that has jumped forward since the last reading, one may have ended early.
        let forced_until = entry.forced_quarantine.map(|it| it.until);
        let end = forced_until.max(Some(entry.quarantined_until));
        let unproven_end = end.filter(|it| *it > clock.asked);
        match (clock.follow(sample, self.config.drift), unproven_end) {
            (Some(ClockJump::Forward(by)), _) => self.on_clock_jump(now, node, by),
            (Some(ClockJump::Back(by)), Some(end)) => self.prolong(now, node, end, by),
            (Some(ClockJump::Back(_)) | None, _) => false,
        }
    }

    pub(crate) fn clock(&self, node: NodeId) -> Option<&ServerClock> {
        self.entries.get(node.index())?.clock.as_ref()
    }

    /// Whether all recent readings of a node's clock took so long that they may hide a jump, or a difference from other clocks.
    pub(crate) fn has_inexact_clock(&self, node: NodeId) -> bool {
        let clock = self.clock(node);
        clock.is_some_and(|it| it.is_inexact(longest_lag(self.config.max_ttl)))
    }

    /// The shortest round trip to the server of a node; zero if the client can't read its clock.
    pub(crate) fn round_trip(&self, node: NodeId) -> Duration {
        self.clock(node).map_or(Duration::ZERO, |it| it.round_trip)
    }

    /// A node has needed this long for a `WAIT`.
    pub(crate) fn note_replica_delay(&mut self, node: NodeId, delay: Duration) {
        if let Some(entry) = self.entries.get_mut(node.index()) {
            entry.replica_delay = (entry.replica_delay + delay) / 2;
        }
    }

    /// How long a node takes to confirm a renewal, apart from the time in queues. With replicas, the renewal may wait for two earlier
    /// `WAIT`s, and then for its own.
    pub(crate) fn renewal_time(&self, node: NodeId) -> Duration {
        let entry = self.entries.get(node.index());
        self.round_trip(node) + entry.map_or(Duration::ZERO, |it| it.replica_delay * 3)
    }

    /// The clock of a node whose acquires have a deadline. They need one if the client can't end its old connections.
    pub(crate) fn clock_for_deadlines(&self, node: NodeId) -> Option<&ServerClock> {
        let is_at_risk = self.info(node).is_some_and(|info| !info.can_kill);
        self.clock(node).filter(|_| is_at_risk)
    }

    /// The lower median of the times that `read` takes from the clocks of these nodes.
    pub(crate) fn median_us(
        &self,
        nodes: NodeSet,
        read: impl Fn(&ServerClock) -> u64,
    ) -> Option<u64> {
        let clocks = nodes.iter().filter_map(|node| self.clock(node));
        let mut room = [0; MAX_NODES];
        let mut known = 0;
        for (time, clock) in room.iter_mut().zip(clocks) {
            *time = read(clock);
            known += 1;
        }
        let clocks = room.get_mut(..known)?;
        clocks.sort_unstable();
        clocks.get(known.checked_sub(1)? / 2).copied()
    }

    /// Updates the sets of nodes after a change of this node.
    fn update_sets(&mut self, node: NodeId) {
        let Some(entry) = self.entries.get(node.index()) else {
            return;
        };
        let responsive = entry.problem.is_none();
        let eligible = responsive && entry.trust == Trust::Trusted;
        let connecting = entry.problem == Some(Problem::Connecting)
            || responsive && entry.trust == Trust::Arming;
        put(&mut self.responsive, node, responsive);
        put(&mut self.eligible, node, eligible);
        put(&mut self.connecting, node, connecting);
    }
}

fn put(set: &mut NodeSet, node: NodeId, member: bool) {
    if member {
        set.insert(node);
    } else {
        set.remove(node);
    }
}
