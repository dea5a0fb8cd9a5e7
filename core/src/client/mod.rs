//! The whole protocol of one client: bytes in, bytes out.

mod cluster;
mod input;

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use bytes::{Bytes, BytesMut};

use crate::cluster::Cluster;
use crate::cluster::endpoint::Endpoint;
use crate::cluster::slots_reply::SlotsReply;
use crate::config::{Config, ConfigError, Credentials, NodeConfig};
use crate::connection::health::{Link, LinkDuty, LinkPhase, NodeRequest};
use crate::event::{Event, LeaseLostCause, LockId, Warning};
use crate::keys::Keys;
use crate::locks::Locks;
use crate::nodes::NodeState;
use crate::nodes::id::{Conn, NodeId, NodeSet};
use crate::nodes::problem::Problem;
use crate::nodes::server_info::RunId;
use crate::owner::Owner;
use crate::request::{AcquireRequest, ExtendRequestError, InspectFor, RequestError, UnknownLock};
use crate::time::{Instant, Ttl};
use crate::util::random::Random;
use crate::wire::command::{Command, CommandId, Operation, PING};
use crate::wire::reply::{Answer, CommandError, ReleaseReply};
use crate::wire::server_error::ServerError;

/// Makes a node execute the next command although it does not have the slot yet.
const ASKING: &[u8] = b"*1\r\n$6\r\nASKING\r\n";

/// The most `WAIT` commands that a node may have pending at a time. Each one blocks the connection, so further grants share a later
/// one.
const PENDING_WAITS: u8 = 2;

/// The most releases in one call. Meanwhile the server does nothing else.
const MOST_RELEASES: usize = 128;

/// The most counters in one `ZADD`.
const MOST_COUNTERS: usize = 32;

/// If a `ZADD` raises only some of its counters, each of its locks needs two more round trips with a script. So for a while, a
/// `ZADD` then has at most this many counters. A lower limit would leave many more commands unanswered, and so less capacity for
/// rounds.
const FEW_COUNTERS: usize = 4;

/// How long the client keeps to [`FEW_COUNTERS`] after the last such `ZADD`.
const AFTER_PARTIAL_ZADD: Duration = Duration::from_secs(1);

/// Locks over a group of nodes, as a state machine without I/O.
///
/// The application calls [`acquire`](Self::acquire), [`extend`](Self::extend), [`release`](Self::release),
/// [`cancel`](Self::cancel), [`inspect`](Self::inspect) and [`close`](Self::close). The loop around the client calls the
/// `handle_*` methods to report what has happened. After any of these calls, call [`poll`](Self::poll) until it returns
/// [`Output::Sleep`]. The [first page](crate) has the whole loop.
///
/// An [`Output::Connect`] names a new connection. Use this name to report everything that happens on the connection. The client
/// ignores reports about connections that it has replaced.
///
/// The client is deterministic: the same calls give the same outputs, byte for byte.
#[derive(Debug)]
pub struct CoreClient {
    config: Arc<Config>,
    locks: Locks,
    cluster: Cluster,
    links: Vec<Link>,
    /// How many connections were made, to all nodes together.
    connections: u64,
    /// Connections to open, close or probe.
    outputs: VecDeque<Output>,
    random: Random,
    /// Commands that raise counters, and are sent as one `ZADD`.
    raises: Vec<Command>,
    /// Until this time, a `ZADD` has at most [`FEW_COUNTERS`].
    few_counters_until: Instant,
    /// Releases that are sent as one call.
    releases: Vec<Command>,
    /// The last four bytes of the key of each of these releases. Keys often differ there, and a list of numbers is fast to search.
    release_tails: Vec<u32>,
    /// The command that is being sent, encoded once for all its nodes.
    scratch: BytesMut,
}

/// What the caller of [`CoreClient::poll`] has to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "an output that is not carried out is lost"]
pub enum Output {
    /// Connect to the [`node`](Conn::node) of this connection. Report the result with
    /// [`handle_connected`](CoreClient::handle_connected) or [`handle_disconnected`](CoreClient::handle_disconnected).
    Connect(Conn),
    /// Close the connection, or stop connecting. Do not report this. It may come for a connection whose end you have just reported.
    Disconnect(Conn),
    /// Something the application should know.
    Event(Event),
    /// The server is silent on this connection. Open a second connection to it, write [`PROBE`](Self::PROBE), and wait for any
    /// answer. Then call [`handle_probed`](CoreClient::handle_probed), and close the second connection. `-ERR max number of
    /// clients` is no answer, because that server would refuse a new connection too. A new probe may replace the previous
    /// one. But if the server is distant, let both run, because the previous one may be about to succeed. End all probes after the
    /// first answer, and at [`Disconnect`](Self::Disconnect).
    ///
    /// The probe shows whether only the connection is dead, for example because a firewall has forgotten it, or whether the
    /// server is slow. If you ignore this output, the client replaces the connection later, after
    /// [`Timing::stall_limit`](crate::Timing::stall_limit), or in a handshake after
    /// [`Timing::connect_timeout`](crate::Timing::connect_timeout).
    Probe(Conn),
    /// There is nothing else to do. Wait for the sockets and for requests until this time, then call
    /// [`handle_timeout`](CoreClient::handle_timeout). The time may be now. `None` means that there is no timeout.
    Sleep(Option<Instant>),
    /// There are bytes to write on this connection: call [`write`](CoreClient::write).
    Write(Conn),
}

impl Output {
    /// What to write on the second connection of a [`Probe`](Self::Probe): `PING`.
    pub const PROBE: &[u8] = PING;
}

impl CoreClient {
    /// A new client. It first asks for a connection to every node of `config`. Poll it at once, because the time to connect counts
    /// from `now`.
    ///
    /// # Errors
    /// See [`ConfigError`].
    pub fn new(mut config: Config, now: Instant) -> Result<Self, ConfigError> {
        // zero would make the timer fire in a busy loop
        let least = Duration::from_millis(1);
        config.timing.ping_after = config.timing.ping_after.max(least);
        config.timing.stall_after = config.timing.stall_after.max(least);
        let config = Arc::new(config);
        let link = |node: &NodeConfig| Link::new(node.clone(), None, &config);
        let mut client = Self {
            locks: Locks::new(Arc::clone(&config), now)?,
            links: config.nodes.iter().map(link).collect(),
            cluster: Cluster::new(),
            connections: 0,
            outputs: VecDeque::new(),
            random: Random::new(!config.seed),
            raises: Vec::new(),
            few_counters_until: Instant::ORIGIN,
            releases: Vec::new(),
            release_tails: Vec::new(),
            scratch: BytesMut::new(),
            config,
        };
        for node in NodeSet::first(client.links.len()) {
            client.connect(node);
        }
        client.find_seeds();
        Ok(client)
    }

    /// The configuration.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// All nodes of this client. In a cluster, these are first the seeds, and later the nodes that have slots. Nodes that were
    /// just found or are about to be dropped are included.
    #[must_use]
    pub const fn nodes(&self) -> NodeSet {
        self.locks.cx.nodes.members
    }

    /// The name of a node in events and errors; `None` if there never was such a node.
    #[must_use]
    pub fn name(&self, node: NodeId) -> Option<&str> {
        let link = self.links.get(node.index())?;
        Some(link.session.name())
    }

    /// The address of a node of a cluster, for [`Output::Connect`]. `None` for the nodes of the configuration, whose addresses
    /// the adapter knows.
    #[must_use]
    pub fn endpoint(&self, node: NodeId) -> Option<&Endpoint> {
        self.links.get(node.index())?.endpoint.as_ref()
    }

    /// The voters of a key; `None` if the client does not know yet which node of the cluster has its hash slot.
    #[must_use]
    pub fn voters(&self, key: &[u8]) -> Option<NodeSet> {
        self.locks.cx.topology.voters(key)
    }

    /// The last run id that a server has reported for this node, even if it is not connected now. The id changes with a restart
    /// or a failover.
    #[must_use]
    pub fn run_id(&self, node: NodeId) -> Option<RunId> {
        self.locks.cx.nodes.incarnation(node)
    }

    /// Whether the primary of each hash slot is known. True without a cluster.
    #[must_use]
    pub fn knows_all_slots(&self) -> bool {
        self.locks.cx.topology.knows_all_slots()
    }

    /// The nodes that have hash slots, as far as the client knows. Empty without a cluster.
    #[must_use]
    pub const fn primaries(&self) -> NodeSet {
        self.cluster.primaries
    }

    /// Why a node does not vote at present, or `None` if it votes. The rest of a quarantine counts from `now`.
    #[must_use]
    pub fn problem(&self, now: Instant, node: NodeId) -> Option<Problem> {
        self.locks.cx.nodes.problem(node, now)
    }

    /// The most serious warning about a node; `None` if there is none, or if the node is not connected.
    #[must_use]
    pub fn warning(&self, node: NodeId) -> Option<Warning> {
        self.locks.cx.nodes.warning(node)
    }

    /// The error of the server, if the node answered its last renewal or release with one. A renewal that has reached too few
    /// replicas counts as an error. The client forgets the error if the node falls silent or its connection breaks.
    #[must_use]
    pub fn last_error(&self, node: NodeId) -> Option<&ServerError> {
        self.locks.cx.nodes.last_error(node)
    }

    /// Whether a lock waits behind another lock of this client that wants or holds exactly the same keys.
    #[must_use]
    pub fn is_queued(&self, lock: LockId) -> bool {
        self.locks.table.is_queued(lock.0)
    }

    /// Returns true from the grant of a lock until you end the lock, even if the lock was lost meanwhile. If you end the lock or
    /// close the client before you poll `Acquired`, you still get that event, but this method returns false.
    #[must_use]
    pub fn is_granted(&self, lock: LockId) -> bool {
        self.locks.table.is_granted(lock.0)
    }

    /// Whether any lock is being acquired. A waiter may pause for less than a millisecond, so a loop gains from exact timers
    /// while this is true.
    #[must_use]
    pub fn is_acquiring(&self) -> bool {
        self.locks.table.is_acquiring()
    }

    /// Whether a lock of this client holds one of `keys`. Does not notice locks of several keys, nor a single try or an adoption
    /// that has overtaken a waiter of this client.
    #[must_use]
    pub fn holds_any(&self, keys: &Keys) -> bool {
        let Locks { queues, table, .. } = &self.locks;
        keys.iter().any(|key| queues.is_granted(table, key))
    }

    /// Says what an attempt to connect is waiting for, such as "the name server did not answer in time". If the attempt reaches
    /// [`Timing::connect_timeout`](crate::Timing::connect_timeout) before `handle_connected`, events repeat the last `reason`.
    /// Without this call, they only say that it took too long to connect.
    pub fn set_timeout_reason(&mut self, conn: Conn, reason: &str) {
        if let Some(link) = self.link(conn) {
            link.timeout_reason = Some(reason.into());
        }
    }

    /// Names the server of a connection, if the name of the node does not show it: "primary 10.0.0.1:6379", for example. If the
    /// connection breaks or times out, the reason in events begins with this `name`.
    pub fn set_server_name(&mut self, conn: Conn, name: &str) {
        if let Some(link) = self.link(conn).filter(|link| link.has_connection()) {
            link.server_name = Some(name.into());
        }
    }

    /// The connection is established.
    pub fn handle_connected(&mut self, now: Instant, conn: Conn) {
        let now = self.locks.advance(now);
        if let Some(link) = self.link(conn)
            && link.phase == LinkPhase::Connecting
        {
            link.begin_handshake(now);
        }
    }

    /// The connection has failed or ended. Events repeat the `reason`.
    pub fn handle_disconnected(&mut self, now: Instant, conn: Conn, reason: &str) {
        self.locks.advance(now);
        if let Some(link) = self.link(conn).filter(|link| link.has_connection()) {
            let reason = link.session.explain_end(reason);
            self.on_connection_end(conn.node(), Problem::Disconnected(reason));
        }
    }

    /// Call this instead of [`handle_disconnected`](Self::handle_disconnected) if you have closed the connection because the node
    /// has moved to another server. Then events do not suggest that the former server has hung up.
    pub fn handle_moved(&mut self, now: Instant, conn: Conn, reason: &str) {
        self.locks.advance(now);
        if self.link(conn).is_some_and(|link| link.has_connection()) {
            self.on_connection_end(conn.node(), Problem::Disconnected(reason.into()));
        }
    }

    /// The connection is open, but the host name of its node now leads to another address. So the connection may lead to the wrong
    /// server, and the client replaces it. Events repeat the `reason`.
    ///
    /// The client keeps the connection if it holds a lock and another node leads to the same server. After a move, that server could
    /// not vote as the other node for `max_ttl`. So call this again from time to time.
    pub fn handle_name_moved(&mut self, now: Instant, conn: Conn, reason: &str) {
        self.locks.advance(now);
        let has_duplicate = |name| self.locks.cx.nodes.has_duplicate(name);
        let is_needed =
            self.name(conn.node()).is_some_and(has_duplicate) && self.locks.table.holds_lock();
        if !is_needed && self.link(conn).is_some_and(|link| link.has_connection()) {
            self.replace_connection(conn.node(), reason);
        }
    }

    /// Sets the credentials for a node. Its present connection logs in again, at once or after its handshake. New connections use
    /// them as well. If credentials expire, call this before they do. If the server refuses the new ones, the client closes the
    /// connection, and connects again after a pause. New credentials shorten the long pause after a refusal, and requests then wait
    /// for the next connection instead of failing at once. But if the client is already connecting again, requests fail until that
    /// handshake ends. In a cluster, nodes that the client finds later get the credentials of the last call.
    ///
    /// The client and the server may learn a new password at different times. So after this call, requests go on waiting if the
    /// node refuses a password within 30 s after the end of its last working connection.
    pub fn set_credentials(&mut self, now: Instant, node: NodeId, credentials: Credentials) {
        let now = self.locks.advance(now);
        let Some(link) = self.links.get_mut(node.index()) else {
            return;
        };
        if self.config.cluster.is_some() {
            self.cluster.credentials = Some(credentials.clone());
        }
        link.set_credentials(credentials);
        let is_refused = self.locks.problem(node).is_some_and(|it| it.is_permanent());
        if link.session.is_ready() {
            link.log_in(now);
            link.watch(now);
        } else if link.phase == LinkPhase::Waiting && is_refused {
            // the server may accept these; if it has another reason to refuse us, the next handshake shows that again
            link.fail(now, false, &mut self.random);
            self.locks.handle_node(now, node, NodeState::Connecting);
        }
    }

    /// The server has answered on the second connection that an [`Output::Probe`] asked for.
    pub fn handle_probed(&mut self, now: Instant, conn: Conn) {
        let now = self.locks.advance(now);
        if let Some(link) = self.link(conn)
            && matches!(link.phase, LinkPhase::Handshake | LinkPhase::Stalled)
        {
            link.probe_answered_at = Some(now);
            link.check_at = now;
        }
    }

    /// Handles only the held locks that are due at `now`: renews them, or reports that they have expired. Unlike
    /// [`handle_timeout`](Self::handle_timeout), this does no harm while replies lie unread. If your loop reads all input
    /// before it handles timeouts, call this meanwhile, so that much input does not delay renewals. Other loops do not need it.
    pub fn handle_renewals(&mut self, now: Instant) {
        self.locks.handle_renewals(now);
    }

    /// Handles everything that is due at `now`. Afterwards [`poll_timeout`](Self::poll_timeout) is later than `now`, or there is
    /// something to poll. The deadline of [`close`](Self::close) counts only after [`poll`](Self::poll) has returned `Sleep`.
    pub fn handle_timeout(&mut self, now: Instant) {
        let now = self.locks.advance(now);
        while let Some(node) = self.most_overdue_link(now) {
            self.on_link_timeout(node);
        }
        self.locks.handle_timeout(now);
        if self.slots_due().is_some_and(|at| at <= now) {
            self.ask_for_slots();
        }
    }

    /// See [`Locks::acquire`].
    ///
    /// # Errors
    /// See [`RequestError`]; nothing was sent.
    pub fn acquire(
        &mut self,
        now: Instant,
        request: AcquireRequest,
    ) -> Result<LockId, RequestError> {
        self.locks.acquire(now, request)
    }

    /// See [`Locks::extend`].
    ///
    /// # Errors
    /// The lock is not held, or no lease can have this length.
    pub fn extend(
        &mut self,
        now: Instant,
        lock: LockId,
        ttl: Ttl,
    ) -> Result<usize, ExtendRequestError> {
        self.locks.extend(now, lock, ttl)
    }

    /// Treats a held lock as expired: the client reports `Lost` and stops renewing the lease. Call this if a timer of your own
    /// has already told the application that the lock is lost. A renewal may have succeeded just before, and the client would
    /// then keep a lock that the application has given up.
    pub fn expire(&mut self, now: Instant, lock: LockId) {
        self.locks.advance(now);
        self.locks
            .with_lease(lock.0, |lease, cx| lease.lose(cx, LeaseLostCause::Expired));
    }

    /// See [`Locks::detach`].
    ///
    /// # Errors
    /// The lock is not held.
    pub fn detach(&mut self, now: Instant, lock: LockId) -> Result<(), UnknownLock> {
        self.locks.detach(now, lock)
    }

    /// See [`Locks::release`].
    ///
    /// # Errors
    /// The lock was not acquired, or it was released or cancelled.
    pub fn release(&mut self, now: Instant, lock: LockId) -> Result<(), UnknownLock> {
        self.locks.release(now, lock)
    }

    /// See [`Locks::finish`].
    ///
    /// # Errors
    /// The lock was not acquired, or it was released or cancelled.
    pub fn finish(
        &mut self,
        now: Instant,
        lock: LockId,
        span: Duration,
    ) -> Result<(), UnknownLock> {
        self.locks.finish(now, lock, span)
    }

    /// See [`Locks::inspect`].
    ///
    /// # Errors
    /// See [`RequestError`]; nothing was sent.
    pub fn inspect(
        &mut self,
        now: Instant,
        key: impl Into<Bytes>,
        purpose: InspectFor,
        user_data: u64,
    ) -> Result<(), RequestError> {
        self.locks.inspect(now, key, purpose, user_data)
    }

    /// See [`Locks::unlock`].
    ///
    /// # Errors
    /// See [`RequestError`]; nothing was sent.
    pub fn unlock(
        &mut self,
        now: Instant,
        key: impl Into<Bytes>,
        owner: Owner,
    ) -> Result<(), RequestError> {
        self.locks.unlock(now, key, owner)
    }

    /// See [`Locks::cancel`].
    pub fn cancel(&mut self, now: Instant, lock: LockId) {
        self.locks.cancel(now, lock);
    }

    /// See [`Locks::close`]. After [`Event::Closed`] every node is disconnected. But [`problem`](Self::problem) and
    /// [`warning`](Self::warning) keep their last values, so that you can still explain an unconfirmed release.
    pub fn close(&mut self, now: Instant, deadline: Instant) {
        self.locks.close(now, deadline);
    }

    /// Returns what to do next. [`Output::Sleep`] comes last, when there is nothing else to do.
    ///
    /// Connections come first, then events, then bytes. So requests that the caller makes while it handles events go out with the
    /// same write.
    pub fn poll(&mut self) -> Output {
        self.flush();
        if let Some(output) = self.outputs.pop_front() {
            return output;
        }
        if let Some(event) = self.locks.cx.events.pop_front() {
            return Output::Event(event);
        }
        let mut links = self.links.iter();
        let writer = links.find(|link| link.session.wants_to_write());
        if let Some(conn) = writer.and_then(|link| link.conn) {
            return Output::Write(conn);
        }
        self.locks.closing.on_sleep();
        Output::Sleep(self.poll_timeout())
    }

    /// Passes the bytes for a connection to `sink` until none are left or the socket is full. `sink` returns how many bytes it
    /// has taken; 0 means that the socket is full. The client keeps the rest. Call [`handle_writable`](Self::handle_writable)
    /// when the socket accepts bytes again.
    ///
    /// # Errors
    /// Those of `sink`. Report them with [`handle_disconnected`](Self::handle_disconnected), at once or when reading fails too.
    pub fn write<E>(
        &mut self,
        conn: Conn,
        sink: impl FnMut(&[u8]) -> Result<usize, E>,
    ) -> Result<(), E> {
        // the locks may have sent more commands since the last poll
        self.flush();
        let now = self.locks.cx.now;
        match self.link(conn) {
            Some(link) => link.session.write(now, sink),
            None => Ok(()),
        }
    }

    /// The socket of a connection accepts bytes again.
    pub fn handle_writable(&mut self, conn: Conn) {
        if let Some(link) = self.link(conn) {
            link.session.handle_writable();
        }
    }

    /// When to call [`handle_timeout`](Self::handle_timeout): the time of [`Output::Sleep`]. This is now if there is something
    /// else to poll. Bytes to write do not count, because a server that does not read must not keep its client busy.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        if !self.outputs.is_empty() {
            return Some(self.locks.cx.now);
        }
        let locks = self.locks.poll_timeout().unwrap_or(Instant::NEVER);
        let slots = self.slots_due().unwrap_or(Instant::NEVER);
        let links = self.links.iter().map(|link| link.check_at);
        let first = links.fold(locks.min(slots), Instant::min);
        (first != Instant::NEVER).then_some(first)
    }

    /// Encodes the commands that the locks have queued. When the locks are closed, ends all connections.
    fn flush(&mut self) {
        loop {
            match self.locks.cx.commands.pop_front() {
                Some(command) => self.send_or_coalesce(command),
                None if !self.raises.is_empty() || !self.releases.is_empty() => {
                    self.send_coalesced();
                }
                None if self.use_capacity() => {}
                None => break,
            }
        }
        if self.locks.is_closed() {
            for node in NodeSet::first(self.links.len()) {
                self.shut(node);
            }
        }
    }

    /// Notes which nodes are not busy any more, and starts rounds that have waited. Returns true if there are new commands.
    fn use_capacity(&mut self) -> bool {
        let cx = &mut self.locks.cx;
        if cx.busy.is_empty() && cx.waiting_rounds.is_empty() {
            return false;
        }
        for node in cx.busy {
            let link = self.links.get(node.index());
            if link.is_none_or(|link| link.session.in_flight() < cx.busy_from(node)) {
                cx.busy.remove(node);
            }
        }
        self.locks.start_waiting_rounds();
        !self.locks.cx.commands.is_empty()
    }

    /// Collects commands that can be sent as one: many `ZADD` as a single one, and many releases as a single call. That costs the
    /// server half as much. They wait until there is nothing else to send, or until a later command must come after them. No
    /// command overtakes a release of the same key. Only `TIME` and `SET` overtake a `ZADD`.
    fn send_or_coalesce(&mut self, command: Command) {
        let operation = command.operation();
        let goes_with = |others: &[Command], most| {
            others.len() < most && others.first().is_none_or(|first| first.to == command.to)
        };
        if operation == Operation::RaiseCounter {
            let is_careful = self.locks.cx.now < self.few_counters_until;
            let most = if is_careful {
                FEW_COUNTERS
            } else {
                MOST_COUNTERS
            };
            if !goes_with(&self.raises, most) {
                self.send_raises();
            }
            self.raises.push(command);
            return;
        }
        let coalesces = command.is_coalescible_release();
        let tail = command.keys.first().last_chunk().copied();
        let tail = tail.map_or(0, u32::from_le_bytes);
        let has_same_key = |it: &Command| it.keys == command.keys;
        // the reply may be an array with a code for each release
        let most = MOST_RELEASES.min(self.config.limits.decoder.elements.saturating_sub(1));
        if coalesces && !goes_with(&self.releases, most)
            || command.keys.are_several()
            || self.release_tails.contains(&tail) && self.releases.iter().any(has_same_key)
        {
            self.send_coalesced();
        }
        if coalesces {
            self.releases.push(command);
            self.release_tails.push(tail);
        } else {
            // `TIME` and `SET` go before the `ZADD`, and every other command after it
            if !matches!(operation, Operation::Clock | Operation::Set) {
                self.send_raises();
            }
            self.send(&command);
        }
    }

    fn send_coalesced(&mut self) {
        self.send_raises();
        let releases = mem::take(&mut self.releases);
        let nodes = &self.locks.cx.nodes;
        let is_standalone = |node| !nodes.is_in_cluster(node);
        if let [first, _, ..] = &*releases
            && first.to.iter().all(is_standalone)
        {
            self.scratch.clear();
            let mut infos = first.to.iter().filter_map(|it| nodes.info(it));
            let may_read_info = infos.all(|it| it.cannot_read_info.is_none());
            Command::encode_releases(&releases, may_read_info, &mut self.scratch);
            self.transmit_coalesced(&releases);
        } else {
            for release in &releases {
                self.send(release);
            }
        }
        self.releases = releases;
        self.releases.clear();
        self.release_tails.clear();
    }

    fn send_raises(&mut self) {
        if self.raises.is_empty() {
            return;
        }
        let raises = mem::take(&mut self.raises);
        self.scratch.clear();
        Command::encode_raises(&raises, &mut self.scratch);
        self.transmit_coalesced(&raises);
        self.raises = raises;
        self.raises.clear();
    }

    /// Sends one encoded command in place of these commands, to their nodes.
    fn transmit_coalesced(&mut self, commands: &[Command]) {
        let Some(first) = commands.first() else {
            return;
        };
        let ids = || commands.iter().map(|command| command.id);
        let request = NodeRequest::Coalesced(first.operation(), commands.len());
        for node in first.to {
            if let Err(problem) = self.transmit(node, first, request) {
                let error = CommandError::NotSent(problem);
                ids().for_each(|id| self.fail_command(node, id, error.clone()));
            } else if let Some(link) = self.links.get_mut(node.index()) {
                link.deferred.coalesced.extend(ids());
            }
        }
    }

    /// Sends a command to all its nodes.
    fn send(&mut self, command: &Command) {
        let request = NodeRequest::Lock(command.id);
        let mut encoded_for = None;
        for node in command.to {
            // encoded once for all nodes that have the same options
            let options = self.locks.options(node, command);
            if encoded_for != Some(options) {
                self.scratch.clear();
                command.encode(&options, &mut self.scratch);
                encoded_for = Some(options);
            }
            if let Err(problem) = self.transmit(node, command, request) {
                self.fail_command(node, command.id, CommandError::NotSent(problem));
            }
        }
    }

    /// Sends the encoded command to one node.
    fn transmit(
        &mut self,
        node: NodeId,
        command: &Command,
        request: NodeRequest,
    ) -> Result<(), Problem> {
        let (now, operation) = (self.locks.cx.now, command.operation());
        let (limit, replication) = (self.config.limits.in_flight, self.config.replication);
        let link = self.links.get_mut(node.index());
        let Some(link) = link.filter(|link| link.session.is_ready()) else {
            return Err(Problem::Connecting);
        };
        // New acquires may use only half of the limit, to leave capacity for their releases. A handover that includes a
        // release is always sent.
        let rules = operation.rules();
        if !rules.ignores_limit
            && command.id.release.is_none()
            && let Some(excess) = link.session.in_flight().checked_sub(limit / 2)
            && excess >= self.locks.cx.uncounted_on(node)
        {
            return Err(Problem::Overloaded);
        }
        let was_idle = link.session.in_flight() == 0;
        if rules.raises_counter {
            link.pad_counters(now, &self.config);
        }
        if command.asking {
            link.session.send(now, NodeRequest::Asking, ASKING);
        }
        if operation == Operation::Subscribe {
            link.session.send_subscribe(now, request, &self.scratch);
        } else if operation == Operation::Unsubscribe {
            link.session.send_unsubscribe(now, &self.scratch);
        } else {
            link.session.send(now, request, &self.scratch);
        }
        // Without `fsync`, send `WAIT` right behind the command. With `fsync`, `handle_input` sends `WAITAOF` only after the node
        // has granted something, because `WAITAOF` may block the connection for a second.
        if replication.is_some_and(|it| rules.needs_replicas && !it.fsync)
            && link.deferred.pending_waits < PENDING_WAITS
        {
            link.ask_for_replicas(now);
        }
        if link.session.in_flight() >= self.locks.cx.max_unsent() {
            // `use_capacity` checks this more exactly
            self.locks.cx.busy.insert(node);
        }
        if was_idle {
            link.watch(now);
        }
        Ok(())
    }

    /// A command gets no reply from this node.
    fn fail_command(&mut self, node: NodeId, id: CommandId, error: CommandError) {
        let answer = Answer::none(id.operation, error);
        self.locks
            .handle_answer(self.locks.cx.now, node, id, answer);
    }

    /// When the client asks the cluster for its slots next.
    fn slots_due(&self) -> Option<Instant> {
        Some(self.cluster.due).filter(|at| *at != Instant::NEVER && !self.locks.is_closed())
    }

    /// The link of a connection, unless a newer connection has replaced it.
    fn link(&mut self, conn: Conn) -> Option<&mut Link> {
        let link = self.links.get_mut(conn.node().index())?;
        (link.conn == Some(conn)).then_some(link)
    }

    fn connect(&mut self, node: NodeId) {
        if let Some(link) = self.links.get_mut(node.index()) {
            let conn = Conn::new(node, self.connections);
            self.connections += 1;
            link.conn = Some(conn);
            link.phase = LinkPhase::Connecting;
            link.timeout_reason = None;
            link.check_at = self.locks.cx.now + self.config.timing.connect_timeout;
            self.outputs.push_back(Output::Connect(conn));
        }
    }

    /// The node whose link was due first, if one is due.
    fn most_overdue_link(&self, now: Instant) -> Option<NodeId> {
        let times = self.links.iter().map(|link| link.check_at);
        let (at, index) = times.zip(0..).min()?;
        NodeId::new(index).filter(|_| at <= now && at != Instant::NEVER)
    }

    fn on_link_timeout(&mut self, node: NodeId) {
        let now = self.locks.cx.now;
        let Some(link) = self.links.get_mut(node.index()) else {
            return;
        };
        if link.may_be_replaced(now)
            && let Some(problem) = self
                .locks
                .problem(node)
                .filter(Problem::needs_new_handshake)
        {
            // connect again, because an administrator may have given the user the missing permission
            self.cut(node, problem);
            return self.connect(node);
        }
        if link.is_old_and_idle(now)
            && self.locks.cx.nodes.has_duplicate(link.session.name())
            && !self.locks.table.holds_lock()
        {
            // Another node leads to the same server, and this node may be the one with an old DNS record. The client waits until it
            // holds no lock: if this name now leads elsewhere, the server with our key can't vote for `max_ttl`.
            let why = "another node leads to the same server, so the client connects again";
            return self.replace_connection(node, why);
        }
        link.ask_for_policy(now, self.locks.cx.nodes.evicts(node));
        let nudge_at = link.nudge(now);
        let clock_read = self.locks.cx.nodes.clock(node).map(|it| it.at);
        match link.duty(now, clock_read) {
            LinkDuty::Connect => self.connect(node),
            LinkDuty::Disconnect(reason) => {
                let problem = Problem::Disconnected(reason.into());
                self.cut(node, problem);
            }
            LinkDuty::LookAt(at) => link.check_at = at.min(nudge_at),
            LinkDuty::Heartbeat => {
                // the answer also shows whether the clock of the server has jumped
                link.ask_for_time(now);
                // an older command may be pending
                let since = link.session.waiting_since().unwrap_or(now);
                link.check_at = since + link.first_check();
                self.ask_for_membership(node);
            }
            LinkDuty::Probe(next) => {
                link.probe_at = next;
                link.check_at = next.min(nudge_at);
                self.outputs.extend(link.conn.map(Output::Probe));
            }
            LinkDuty::Stalled => {
                link.phase = LinkPhase::Stalled;
                // checks the link again at once: it may be time to end the connection as well
                link.check_at = now;
                // the locks go on waiting for a seed, as they do during its handshake
                if !self.waits_for_map(node) {
                    self.locks.handle_node(now, node, NodeState::Stalled);
                }
                // a replica may have taken over
                self.want_slots(now);
            }
        }
    }

    /// Ends a connection.
    fn cut(&mut self, node: NodeId, problem: Problem) {
        let conn = self.links.get(node.index()).and_then(|link| link.conn);
        self.outputs.extend(conn.map(Output::Disconnect));
        self.on_connection_end(node, problem);
    }

    /// Ends a working connection, and connects again without a pause. New requests wait for the new connection.
    fn replace_connection(&mut self, node: NodeId, reason: &str) {
        let now = self.locks.cx.now;
        self.cut(node, Problem::Disconnected(reason.into()));
        self.locks.handle_node(now, node, NodeState::Connecting);
        self.connect(node);
    }

    /// A connection has ended. Its pending commands get no answer.
    fn on_connection_end(&mut self, node: NodeId, mut problem: Problem) {
        let now = self.locks.cx.now;
        let Some(link) = self.links.get_mut(node.index()) else {
            return;
        };
        if link.password_may_be_changing(now)
            && let Problem::Server(error) = &mut problem
        {
            error.tolerate_wrong_password();
        }
        if let Some(name) = link.server_name.take()
            && let Problem::Disconnected(reason) = &mut problem
        {
            *reason = alloc::format!("{name}: {reason}").into();
        }
        // No long pause if the server has just worked: leases may depend on it, and its operator may fix the refusal at once.
        let is_new_refusal = matches!(problem, Problem::Server(_)) && link.has_just_worked(now);
        let pauses_long = problem.is_permanent() && !is_new_refusal;
        link.fail(now, pauses_long, &mut self.random);
        let unanswered = link.session.close();
        self.locks.handle_node(now, node, NodeState::Down(problem));
        self.drop_requests(node, unanswered);
        self.want_slots_later();
    }

    /// Tells the senders of these commands that no answer will come.
    fn drop_requests(&mut self, node: NodeId, unanswered: impl Iterator<Item = NodeRequest>) {
        for request in unanswered {
            match request {
                NodeRequest::Asking
                | NodeRequest::Unchecked
                | NodeRequest::Login
                | NodeRequest::Membership
                | NodeRequest::Policy => {}
                NodeRequest::Lock(command) => {
                    self.fail_command(node, command, CommandError::ConnectionLost);
                }
                NodeRequest::Coalesced(_, count) => {
                    for _ in 0..count {
                        let link = self.links.get_mut(node.index());
                        if let Some(command) =
                            link.and_then(|link| link.deferred.coalesced.pop_front())
                        {
                            self.fail_command(node, command, CommandError::ConnectionLost);
                        }
                    }
                }
                NodeRequest::Replicas => self.drop_deferred_grants(node),
                NodeRequest::Slots => self.on_slots(node, Instant::ORIGIN, SlotsReply::default()),
            }
        }
    }

    /// The number of replicas will not arrive, so the grants that wait for it do not count.
    fn drop_deferred_grants(&mut self, node: NodeId) {
        let Some(link) = self.links.get_mut(node.index()) else {
            return;
        };
        link.deferred.pending_waits = 0;
        for (command, answer) in core::mem::take(&mut link.deferred.granted) {
            match (&answer, self.config.replication) {
                // the former owner had lost its key, and a repeat of the release could not show that
                (Answer::HandOver(Ok((former, _))), Some(replication))
                    if *former != ReleaseReply::Released =>
                {
                    let (now, answer) = (self.locks.cx.now, replication.judge(answer, 0));
                    self.locks.handle_answer(now, node, command, answer);
                }
                _ => self.fail_command(node, command, CommandError::ConnectionLost),
            }
        }
    }

    /// Ends the connection to a node, if there is one, and never opens another. Returns its pending commands.
    fn shut(&mut self, node: NodeId) -> Option<impl Iterator<Item = NodeRequest> + use<>> {
        let link = self.links.get_mut(node.index())?;
        if link.has_connection() {
            self.outputs.extend(link.conn.map(Output::Disconnect));
        }
        link.phase = LinkPhase::Shut;
        link.check_at = Instant::NEVER;
        Some(link.session.close())
    }
}
