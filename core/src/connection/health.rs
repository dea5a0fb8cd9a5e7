//! Keeps a connection to one node: connects, notices silence, tries again. If a connection is silent, the client sends a *probe*:
//! a `PING` on a second connection. An answer there suggests that only the first connection is dead.

use alloc::collections::VecDeque;
use alloc::string::String;
use core::mem;
use core::time::Duration;

use bytes::BytesMut;
use quorlock_resp::encode;

use super::Session;
use crate::cluster::endpoint::Endpoint;
use crate::config::{Config, Credentials, NodeConfig, Timing};
use crate::nodes::id::Conn;
use crate::time::Instant;
use crate::token::Fencing;
use crate::util::random::Random;
use crate::wire::command::{CommandId, INFO_MEMORY, Operation, TIME};
use crate::wire::key_names::PADDING;
use crate::wire::reply::Answer;
use crate::wire::server_error::ErrorKind;

/// After the server has answered a probe, the silent connection has this long to answer too, or the client replaces it. That is
/// enough for a server that was frozen and has just resumed. A server that has paused only its writes answers the probe too, so
/// there the client replaces a healthy connection.
const LAST_CHANCE: Duration = Duration::from_millis(100);

/// The time between two `PING`s to a silent server that [needs them](crate::commands::ServerInfo::needs_nudges).
const NUDGE_AFTER: Duration = Duration::from_millis(100);

/// How many times in a row the client may end a silent handshake because the server has answered a probe. During a failover, a
/// proxy may send more than one connection to the dead server. The limit is for servers that answer the probe at once and the
/// handshake slowly, for example because they check the password elsewhere.
const HANDSHAKE_PROBES: u8 = 2;

/// Why the client ends a connection after a probe.
const ONLY_THIS_IS_SILENT: &str = "no answer, while the server answers on another connection: this connection is dead, or the server has paused its writes";

/// For this long after a working connection, a refusal may only mean that an operator is changing a password or a permission.
const TIME_FOR_A_CHANGE: Duration = Duration::from_secs(30);

/// The client reads the eviction policy of a server once in this many [`ping_after`](Timing::ping_after).
const HEARTBEATS_PER_POLICY: u32 = 4;

/// What a command on a connection is for. The session returns this tag with the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeRequest {
    /// `AUTH` on a connection that is in use.
    Login,
    /// A command of a lock. With replication, a grant counts only if enough replicas have it.
    Lock(CommandId),
    /// One command that was sent for this many commands; see [`Deferred::coalesced`].
    Coalesced(Operation, usize),
    /// `WAIT` or `WAITAOF`, which counts the replicas that have all earlier commands.
    Replicas,
    /// `CLUSTER SLOTS`.
    Slots,
    /// `CLUSTER SLOTS`, only to learn whether the node still belongs to the cluster.
    Membership,
    /// `INFO memory`, which has the eviction policy.
    Policy,
    /// `ASKING`. If a node refuses it, the next command only gets a redirect.
    Asking,
    /// A command whose answer does not matter.
    Unchecked,
}

/// The session with one node, and the state of its present connection. A link outlives its connections.
#[derive(Debug)]
pub(crate) struct Link {
    timing: Timing,
    /// The present connection, or the last one; `None` before the first one.
    pub(crate) conn: Option<Conn>,
    /// The address of a node of a cluster. The adapter knows those of other nodes.
    pub(crate) endpoint: Option<Endpoint>,
    pub(crate) session: Session<NodeRequest>,
    pub(crate) phase: LinkPhase,
    /// The timer: when the client next asks for the link's [`duty`](Self::duty).
    pub(crate) check_at: Instant,
    pub(crate) deferred: Deferred,
    /// Whether credentials were set while the handshake was pending. The client logs in with them after it.
    needs_login: bool,
    /// Whether the caller has set credentials since the start. Then it may set others soon.
    has_new_credentials: bool,
    /// The end of the last connection that completed its handshake. A new node of a cluster inherits it from the others.
    pub(crate) worked_until: Option<Instant>,
    /// The deadline of the present handshake.
    handshake_ends: Instant,
    /// How many more silent handshakes a probe may end; see [`HANDSHAKE_PROBES`]. Zero if the node has never worked.
    handshake_probes: u8,
    /// What the adapter has said about a timeout of the present attempt to connect.
    pub(crate) timeout_reason: Option<String>,
    /// What the adapter calls the server of the present connection, if it has said so.
    pub(crate) server_name: Option<String>,
    /// How many commands may have raised a token counter. It wraps around.
    counter_commands: u8,
    /// How many connections have failed in a row without lasting for a while.
    failures: u32,
    /// When the last handshake was done.
    ready_since: Instant,
    /// When the client next tries a second connection, if this one is still silent.
    pub(crate) probe_at: Instant,
    /// When the server last answered on a second connection.
    pub(crate) probe_answered_at: Option<Instant>,
    /// When the client last sent a `PING` to [nudge](Self::nudge) the server.
    nudged: Instant,
    /// When the client last sent `TIME` on its own.
    asked_for_time: Instant,
    /// When the client last asked for the eviction policy.
    asked_for_policy: Instant,
}

/// Commands that get their answers from the reply to another command.
#[derive(Debug, Default)]
pub(crate) struct Deferred {
    /// Grants that wait for their replicas. The next answer to [`Replicas`](NodeRequest::Replicas) is for all of them.
    pub(crate) granted: VecDeque<(CommandId, Answer)>,
    /// How many [`Replicas`](NodeRequest::Replicas) have no answer yet.
    pub(crate) pending_waits: u8,
    /// Commands that were sent as one. The next answers to [`Coalesced`](NodeRequest::Coalesced) are for them, in this order.
    pub(crate) coalesced: VecDeque<CommandId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkPhase {
    /// The adapter connects, and must do so before a deadline.
    Connecting,
    /// The handshake is pending, with the same deadline.
    Handshake,
    /// In use.
    Ready,
    /// Closed, and never opened again.
    Shut,
    /// In use, but the node has not answered for too long.
    Stalled,
    /// The pause before the next attempt.
    Waiting,
}

/// What the timer of a link has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkDuty<'a> {
    /// Connect: the pause is over.
    Connect,
    /// Give up the connection, for this reason.
    Disconnect(&'a str),
    /// Check again at this time.
    LookAt(Instant),
    /// Send `TIME`, because the connection is idle, or the last reading of the clock is old.
    Heartbeat,
    /// Find out whether the server answers on another connection, and check again at this time.
    Probe(Instant),
    /// Stop using the node for new locks: it has not answered for too long.
    Stalled,
}

impl Link {
    pub(crate) fn new(node: NodeConfig, endpoint: Option<Endpoint>, config: &Config) -> Self {
        let mut session = Session::new(node, config.decode_limits());
        session.needs.replication = config.replication;
        session.needs.cluster = endpoint.is_some();
        Self {
            timing: config.timing,
            conn: None,
            endpoint,
            session,
            probe_at: Instant::ORIGIN,
            probe_answered_at: None,
            nudged: Instant::ORIGIN,
            asked_for_time: Instant::ORIGIN,
            asked_for_policy: Instant::ORIGIN,
            counter_commands: 0,
            phase: LinkPhase::Waiting,
            check_at: Instant::NEVER,
            deferred: Deferred::default(),
            needs_login: false,
            has_new_credentials: false,
            worked_until: None,
            handshake_ends: Instant::NEVER,
            handshake_probes: 0,
            timeout_reason: None,
            server_name: None,
            failures: 0,
            ready_since: Instant::NEVER,
        }
    }

    /// Sets the credentials for the next login.
    pub(crate) fn set_credentials(&mut self, credentials: Credentials) {
        self.session.set_credentials(credentials);
        self.has_new_credentials = true;
        self.needs_login = self.phase == LinkPhase::Handshake;
    }

    /// Sends `AUTH` with the credentials that were set last.
    pub(crate) fn log_in(&mut self, now: Instant) {
        if let Some(credentials) = &self.session.config.credentials {
            let mut command = BytesMut::new();
            if self.session.info().pushes {
                // as `HELLO` has done; a server without a password refuses an `AUTH` that names no user
                encode::command(&mut command, &credentials.auth_with_user());
            } else {
                credentials.encode(&mut command);
            }
            self.session.send(now, NodeRequest::Login, &command);
            // Some servers never answer a wrong `AUTH` (redis #15640). Then the client takes the reply to this `TIME` for that
            // answer. It is not `OK`, so the login fails.
            self.ask_for_time(now);
        }
    }

    pub(crate) fn ask_for_time(&mut self, now: Instant) {
        self.asked_for_time = now;
        let request = NodeRequest::Lock(CommandId::CLOCK);
        self.session.send(now, request, TIME);
    }

    /// Asks for the eviction policy if the last reading is old, because an operator can change it without a restart. Asks more
    /// often while the server `evicts`, so that it votes again soon after the operator has corrected that.
    pub(crate) fn ask_for_policy(&mut self, now: Instant, evicts: bool) {
        let heartbeats = if evicts { 1 } else { HEARTBEATS_PER_POLICY };
        let is_due =
            self.asked_for_policy + self.timing.ping_after.saturating_mul(heartbeats) <= now;
        let refusal = self.session.info().cannot_read_info.as_ref();
        let is_forbidden = refusal.is_some_and(|it| it.kind() == ErrorKind::Permanent);
        if is_due
            && self.phase == LinkPhase::Ready
            && !is_forbidden
            && !self.session.config.accept_eviction
        {
            self.asked_for_policy = now;
            self.session.send(now, NodeRequest::Policy, INFO_MEMORY);
        }
    }

    /// Sends `WAIT` or `WAITAOF`, which counts the replicas that have all earlier commands.
    pub(crate) fn ask_for_replicas(&mut self, now: Instant) {
        let Some(wait) = self.session.needs.replication else {
            return;
        };
        if let Some(first) = wait.preceding_wait() {
            self.session
                .send_with(now, NodeRequest::Unchecked, |out| first.encode(out));
        }
        self.session
            .send_with(now, NodeRequest::Replicas, |out| wait.encode(out));
        self.deferred.pending_waits += 1;
    }

    /// How long the server may delay an answer because it waits for replicas.
    fn replica_timeout(&self) -> Duration {
        let replication = self.session.needs.replication;
        replication.map_or(Duration::ZERO, |it| it.timeout)
    }

    /// Call this before a command that may raise a counter. Before the 16th such command, sends [`PADDING`]: a long member that
    /// keeps the set of counters out of the slow listpack encoding. That is not worth it for fewer commands. Sends it again every
    /// 256 commands, because the server may have lost it. Sends nothing in a cluster: each slot has its own set there, and
    /// unpadded sets use less memory.
    pub(crate) fn pad_counters(&mut self, now: Instant, config: &Config) {
        self.counter_commands = self.counter_commands.wrapping_add(1);
        let in_cluster = || config.cluster.is_some() || self.session.info().in_cluster;
        if self.counter_commands == 16 && config.fencing == Fencing::On && !in_cluster() {
            self.session.send(now, NodeRequest::Unchecked, PADDING);
        }
    }

    /// Whether there is a connection, or an attempt at one.
    pub(crate) const fn has_connection(&self) -> bool {
        !matches!(self.phase, LinkPhase::Shut | LinkPhase::Waiting)
    }

    /// Whether the node has stalled, or has not worked since its last connection failed.
    pub(crate) fn has_failed(&self) -> bool {
        self.phase == LinkPhase::Stalled || self.phase != LinkPhase::Ready && self.failures > 0
    }

    /// Call this when a connection ends. Returns true if a refused password may only mean that it is being changed.
    pub(crate) fn password_may_be_changing(&mut self, now: Instant) -> bool {
        if matches!(self.phase, LinkPhase::Ready | LinkPhase::Stalled) {
            self.worked_until = Some(now);
        }
        // the next handshake uses the new credentials, which the server has not seen yet
        let has_untried = mem::take(&mut self.needs_login);
        has_untried || self.has_new_credentials && self.has_just_worked(now)
    }

    /// Whether the last working connection has ended only a short time ago.
    pub(crate) fn has_just_worked(&self, now: Instant) -> bool {
        self.worked_until
            .is_some_and(|at| now < at + TIME_FOR_A_CHANGE)
    }

    /// The connection failed. Sets the timer for the next one. A long pause is for a server that will refuse us again.
    pub(crate) fn fail(&mut self, now: Instant, pauses_long: bool, random: &mut Random) {
        // Only a connection that lasts ends the series of failures. Otherwise the client would connect without a pause to a
        // server that hangs up after each handshake.
        let lasted = self.ready_since + self.timing.reconnect.longest <= now;
        if matches!(self.phase, LinkPhase::Ready | LinkPhase::Stalled) && lasted {
            self.failures = 0;
        }
        if self.phase == LinkPhase::Handshake && self.probe_answered_at.is_some() {
            self.handshake_probes = self.handshake_probes.saturating_sub(1);
        }
        self.phase = LinkPhase::Waiting;
        self.probe_answered_at = None;
        self.failures = self.failures.saturating_add(1);
        let pause = if pauses_long {
            // first somebody has to change the server or the client
            self.timing.reconnect.pause(u32::MAX).saturating_mul(4)
        } else {
            self.timing.reconnect.pause(self.failures)
        };
        self.check_at = now + random.jitter(pause);
    }

    /// The connection is established. The handshake has its own time limit: sentinels, a name server or TLS may have used up most of
    /// the time to connect, and would do so in each attempt.
    pub(crate) fn begin_handshake(&mut self, now: Instant) {
        self.phase = LinkPhase::Handshake;
        self.handshake_ends = now + self.timing.connect_timeout;
        self.session.open(now);
        self.check_at = self.check_handshake_at(now);
    }

    /// The handshake has succeeded, or the node answers again.
    pub(crate) fn succeed(&mut self, now: Instant) {
        if self.phase == LinkPhase::Handshake {
            (self.ready_since, self.asked_for_policy) = (now, now);
            // If this handshake was slow, the next may be too, and a probe would end it by mistake. Each mistake costs about a
            // second, so allow only one.
            let began = self
                .handshake_ends
                .saturating_sub(self.timing.connect_timeout);
            let was_slow = began + self.timing.stall_after < now;
            self.handshake_probes = if was_slow { 1 } else { HANDSHAKE_PROBES };
        }
        self.phase = LinkPhase::Ready;
        if mem::take(&mut self.needs_login) {
            self.log_in(now);
        }
    }

    /// Whether the connection may be replaced by a new one, to learn more about the server: it has lasted for a while, and no
    /// command is pending.
    pub(crate) fn is_old_and_idle(&self, now: Instant) -> bool {
        self.phase == LinkPhase::Ready
            && self.session.in_flight() == 0
            && self.ready_since + self.timing.ping_after <= now
    }

    /// Like [`is_old_and_idle`](Self::is_old_and_idle), but after another fifth of `ping_after`, it is true even if commands are
    /// pending. The connection of a client with many locks is never idle.
    pub(crate) fn may_be_replaced(&self, now: Instant) -> bool {
        let latest = self.ready_since + self.timing.ping_after + self.timing.ping_after / 5;
        self.is_old_and_idle(now) || self.phase == LinkPhase::Ready && latest <= now
    }

    /// How soon after a command the timer must check the connection.
    pub(crate) fn first_check(&self) -> Duration {
        if self.session.needs_nudges() {
            self.timing.stall_after.min(NUDGE_AFTER)
        } else {
            self.timing.stall_after
        }
    }

    /// Makes sure that the client checks the connection when the answer to a new command is overdue, or earlier.
    pub(crate) fn watch(&mut self, now: Instant) {
        self.check_at = self.check_at.min(now + self.first_check());
    }

    /// Sends a `PING` if the server is silent and may have stopped reading. Returns when to call this again.
    pub(crate) fn nudge(&mut self, now: Instant) -> Instant {
        if !self.session.needs_nudges() || self.session.in_flight() == 0 {
            return Instant::NEVER;
        }
        let Some(since) = self.session.waiting_since() else {
            // Only nudges are pending. A new command sets the timer only if nothing is pending, so keep the timer running.
            return now + NUDGE_AFTER;
        };
        let due = since.max(self.session.answered()).max(self.nudged) + NUDGE_AFTER;
        if due > now {
            return due;
        }
        self.nudged = now;
        self.session.nudge(now);
        now + NUDGE_AFTER
    }

    /// What the timer has to do at `now`. `clock_read` is when the client last read the clock of the server.
    pub(crate) fn duty(&self, now: Instant, clock_read: Option<Instant>) -> LinkDuty<'_> {
        match self.phase {
            LinkPhase::Connecting => {
                let reason = self.timeout_reason.as_deref();
                LinkDuty::Disconnect(reason.unwrap_or("it took too long to connect"))
            }
            LinkPhase::Handshake if self.handshake_ends <= now => {
                LinkDuty::Disconnect(self.session.explain_timeout())
            }
            LinkPhase::Handshake => self.handshake_health(now),
            LinkPhase::Waiting => LinkDuty::Connect,
            LinkPhase::Shut => LinkDuty::LookAt(Instant::NEVER),
            LinkPhase::Ready | LinkPhase::Stalled => {
                // Some answers, such as those to inspections, lack the time. After a long gap, a jump would pass as drift.
                let read = clock_read.map_or(Instant::NEVER, |at| at.max(self.asked_for_time));
                match (self.health(now), read + self.timing.ping_after) {
                    (LinkDuty::LookAt(_), due) if due <= now => LinkDuty::Heartbeat,
                    (LinkDuty::LookAt(at), due) => LinkDuty::LookAt(at.min(due)),
                    (duty, _) => duty,
                }
            }
        }
    }

    /// When to check a handshake that is pending at `now`. A proxy may accept a connection and never serve it. If the node has
    /// worked before, leases may depend on it, so the client probes it before the deadline.
    fn check_handshake_at(&self, now: Instant) -> Instant {
        if self.handshake_probes > 0 {
            self.handshake_ends.min(now + self.timing.stall_after)
        } else {
            self.handshake_ends
        }
    }

    fn handshake_health(&self, now: Instant) -> LinkDuty<'_> {
        match self.probe_answered_at.map(|at| at + LAST_CHANCE) {
            _ if self.session.has_answered() => LinkDuty::LookAt(self.handshake_ends),
            Some(dead_at) if dead_at <= now => LinkDuty::Disconnect(ONLY_THIS_IS_SILENT),
            Some(dead_at) => LinkDuty::LookAt(dead_at.min(self.handshake_ends)),
            None => LinkDuty::Probe(self.check_handshake_at(now)),
        }
    }

    fn health(&self, now: Instant) -> LinkDuty<'_> {
        if self.session.is_unwritten() {
            // a command that is not written yet cannot be overdue
            return LinkDuty::LookAt(now + self.timing.stall_after);
        }
        let Some(since) = self.session.waiting_since() else {
            let heartbeat_at = self.session.answered() + self.timing.ping_after;
            return if heartbeat_at <= now {
                LinkDuty::Heartbeat
            } else {
                LinkDuty::LookAt(heartbeat_at)
            };
        };
        // a slow server that still answers is not silent, however old the next command is
        let silent_since = since.max(self.session.answered());
        // a server is silent while it waits for its replicas
        let suspect_at = silent_since + self.timing.stall_after + self.replica_timeout();
        let cut_at = suspect_at.max(silent_since + self.timing.stall_limit);
        let stalled_at = self.stalls_at(since);
        if cut_at <= now {
            LinkDuty::Disconnect("it did not answer for too long")
        } else if stalled_at > now {
            LinkDuty::LookAt(stalled_at)
        } else if self.phase == LinkPhase::Ready {
            LinkDuty::Stalled
        } else if let Some(dead_at) = self.dead_at(silent_since) {
            if dead_at > now {
                return LinkDuty::LookAt(dead_at);
            }
            LinkDuty::Disconnect(ONLY_THIS_IS_SILENT)
        } else {
            let probe_at = self.probe_at.max(suspect_at);
            if probe_at > now {
                return LinkDuty::LookAt(probe_at.min(cut_at));
            }
            LinkDuty::Probe((now + self.timing.stall_after).min(cut_at))
        }
    }

    /// When a silent connection counts as dead because the server has answered on another one.
    fn dead_at(&self, silent_since: Instant) -> Option<Instant> {
        let probed = self
            .probe_answered_at
            .filter(|probed| *probed > silent_since)?;
        Some(probed + LAST_CHANCE)
    }

    /// Whether a stalled node has answered enough to be used again.
    pub(crate) fn has_recovered(&self, now: Instant) -> bool {
        let is_recent = |sent| self.stalls_at(sent) > now;
        self.phase == LinkPhase::Stalled && self.session.waiting_since().is_none_or(is_recent)
    }

    /// When a command that was `sent` at this time is overdue. A node that waits for its replicas may use all of the time that it
    /// was given, and its answer must still arrive.
    fn stalls_at(&self, sent: Instant) -> Instant {
        let usual = sent + self.timing.stall_after;
        if self.deferred.pending_waits == 0 {
            return usual;
        }
        // this `WAIT` may have begun only with the answer to an earlier one
        let began = self
            .session
            .answered()
            .clamp(sent, sent + self.replica_timeout());
        usual.max(began + self.replica_timeout() + self.timing.stall_after / 4)
    }
}
