//! The state of a node and its connections, and what the caller can do with it besides requests.

use core::fmt;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::{Bytes, BytesMut};
use quorlock_core::server::HashSlot;
use quorlock_resp::Protocol;

use crate::config::ServerConfig;
use crate::store::{Data, Expiry, Key, Store};
use crate::time::ServerTime;
use crate::topology::{ClusterView, Offset, PendingWait, ReplicaProgress};
use crate::wire::{Failure, Parser, Response};

/// A lock node as a state machine, without sockets, threads or a clock.
///
/// The caller opens a connection with [`connect`](Self::connect), and passes the bytes of the client to
/// [`handle_input`](Self::handle_input), which appends the replies to an output buffer. After each input, the caller calls
/// [`poll_push`](Self::poll_push) and [`poll_closed`](Self::poll_closed). When the client has closed the connection, it
/// calls [`disconnect`](Self::disconnect). The node answers each request at once and needs no timer, unless the caller [lets
/// replicas lag](Self::let_replicas_lag).
///
/// ```
/// use bytes::BytesMut;
/// use quorlock_embedded::{ServerConfig, Node, ServerTime};
///
/// let now = ServerTime::from_micros(1_700_000_000_000_000);
/// let mut node = Node::new(ServerConfig::default(), now);
/// let connection = node.connect()?;
/// let mut input = BytesMut::from("*1\r\n$4\r\nPING\r\n");
/// let mut output = BytesMut::new();
/// node.handle_input(now, connection, &mut input, &mut output);
/// assert_eq!(output, "+PONG\r\n");
/// # Ok::<(), quorlock_embedded::TooManyConnections>(())
/// ```
///
/// A model checker can clone and compare nodes: a clone is an independent node with the same keys and connections, and equal
/// nodes give equal answers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    pub(crate) closed: VecDeque<ConnectionId>,
    /// `None` if the node belongs to no cluster.
    pub(crate) cluster: Option<ClusterView>,
    pub(crate) config: ServerConfig,
    next_id: ConnectionId,
    pub(crate) replication: ReplicaProgress,
    /// The digests of the scripts that were loaded.
    pub(crate) scripts: BTreeSet<&'static str>,
    /// Boxed, because each session is taken out of the map while it is served.
    pub(crate) sessions: BTreeMap<ConnectionId, Box<ServerSession>>,
    pub(crate) started: ServerTime,
    pub(crate) store: Store,
    /// Connections with messages for [`Node::poll_push`].
    pub(crate) with_messages: BTreeSet<ConnectionId>,
}

/// Whether a node keeps its keys when it restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredKeys {
    /// The node keeps them, like a server that writes each command to its disk.
    Kept,
    /// The node loses them, like a server that writes nothing to its disk.
    Lost,
}

/// The node has as many connections as its limit allows.
///
/// A server sends [`Self::REPLY`] to the client and closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the node already has {0} connections, which is its limit")]
pub struct TooManyConnections(pub usize);

impl TooManyConnections {
    /// The error reply for the client, as in Redis.
    pub const REPLY: &[u8] = b"-ERR max number of clients reached\r\n";
}

impl Node {
    /// A node without keys that was started at `now`.
    #[must_use]
    pub fn new(config: ServerConfig, now: ServerTime) -> Self {
        Self {
            closed: VecDeque::new(),
            cluster: None,
            next_id: ConnectionId(1),
            replication: ReplicaProgress::new(config.replicas),
            scripts: BTreeSet::new(),
            sessions: BTreeMap::new(),
            started: now,
            store: Store::new(config.limits),
            with_messages: BTreeSet::new(),
            config,
        }
    }

    /// Restarts the node, like a server that has crashed. It gets another run id, forgets its scripts, and counts client ids
    /// from the beginning.
    ///
    /// [`poll_closed`](Self::poll_closed) does not report the connections that end. The caller must close them and forget
    /// their ids, because new connections get the same ids. The node still knows its cluster, because a server stores that
    /// in a file.
    pub fn restart(&mut self, now: ServerTime, keys: StoredKeys) {
        let config = ServerConfig {
            first_incarnation: false,
            run_id: self.config.run_id.next(),
            ..self.config.clone()
        };
        let earlier = core::mem::replace(self, Self::new(config, now));
        self.replication.lags = earlier.replication.lags;
        self.cluster = earlier.cluster;
        if keys == StoredKeys::Kept {
            self.store = earlier.store;
        }
    }

    /// Opens a connection.
    ///
    /// # Errors
    /// There are already [`ServerLimits::connections`](crate::ServerLimits::connections) connections.
    pub fn connect(&mut self) -> Result<ConnectionId, TooManyConnections> {
        let limit = self.config.limits.connections;
        if self.sessions.len() >= limit {
            return Err(TooManyConnections(limit));
        }
        let id = self.next_id;
        self.next_id = ConnectionId(id.0.saturating_add(1));
        let session = ServerSession::new(id, self.config.password.is_none());
        self.sessions.insert(id, Box::new(session));
        Ok(id)
    }

    /// Removes a connection that the client has closed. Does nothing if the node does not know it.
    pub fn disconnect(&mut self, connection: ConnectionId) {
        self.sessions.remove(&connection);
    }

    /// The next connection that the node has closed: after `QUIT`, `CLIENT KILL`, a protocol error, or too many unread messages. The
    /// caller writes the remaining output, and then closes the socket. It need not call `disconnect`.
    pub fn poll_closed(&mut self) -> Option<ConnectionId> {
        self.closed.pop_front()
    }

    /// The next messages for a connection that subscribes to a channel. Call it after every input, and write the bytes after
    /// everything that the node has sent on that connection before. The node limits only the messages that were not polled: the
    /// caller must close the connection of a client that does not read.
    pub fn poll_push(&mut self) -> Option<(ConnectionId, BytesMut)> {
        while let Some(connection) = self.with_messages.pop_first() {
            let session = self.sessions.get_mut(&connection);
            let bytes = session.map(|session| session.pushed.split());
            if let Some(bytes) = bytes.filter(|bytes| !bytes.is_empty()) {
                return Some((connection, bytes));
            }
        }
        None
    }

    /// Whether a connection is open.
    #[must_use]
    pub fn is_open(&self, connection: ConnectionId) -> bool {
        self.sessions.contains_key(&connection)
    }

    /// Counts what a command or the caller has just changed, so that replicas get it.
    pub(crate) fn count_change(&mut self) {
        if self.store.take_changed() {
            self.replication.write();
        }
    }

    /// The mode in the replies to `HELLO` and `INFO`.
    pub(crate) const fn mode(&self) -> &'static str {
        match self.cluster {
            Some(_) => "cluster",
            None => "standalone",
        }
    }

    /// The connections that wait for replicas.
    fn waits(&self) -> impl Iterator<Item = (ConnectionId, PendingWait)> {
        let sessions = self.sessions.iter();
        sessions.filter_map(|(id, session)| Some((*id, session.waiting?)))
    }
}

/// The value of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyValue {
    /// The string; `None` for other types.
    pub value: Option<Bytes>,
    /// The last millisecond since 1970 in which the key exists; `None` if it never expires.
    pub expires: Option<i64>,
}

/// The keys of a node at one time, like a dump on the disk of a server.
#[derive(Clone, Debug)]
pub struct Snapshot(Store);

/// Direct access for tests: read keys without changing anything, take snapshots, and move slots and keys.
impl Node {
    /// What a client would find under a key in database 0. This changes nothing.
    ///
    /// ```
    /// use bytes::Bytes;
    /// use quorlock_embedded::{ServerConfig, Node, ServerTime};
    ///
    /// let now = ServerTime::from_micros(1_700_000_000_000_000);
    /// let node = Node::new(ServerConfig::default(), now);
    /// assert_eq!(node.look(now, &Bytes::from_static(b"job")), None);
    /// ```
    #[must_use]
    pub fn look(&self, now: ServerTime, name: &Bytes) -> Option<KeyValue> {
        let (value, expiry) = self.store.peek(&Key::new(0, name), now)?;
        Some(KeyValue {
            value: match value {
                Data::Scores(_) => None,
                Data::String(text) => Some(text.clone()),
            },
            expires: match expiry {
                Expiry::At(deadline) => Some(deadline),
                Expiry::Never => None,
            },
        })
    }

    /// The current keys, for [`restore`](Self::restore).
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot(self.store.clone())
    }

    /// Replaces the keys of the node. After a [`restart`](Self::restart), this simulates a server that had not written its
    /// last changes to disk.
    pub fn restore(&mut self, snapshot: &Snapshot) {
        self.store = snapshot.0.clone();
        self.store.limits = self.config.limits;
    }

    /// Makes the node part of a cluster, or updates its knowledge of the cluster. If the node has lost slots, it deletes
    /// their keys, and ends the subscriptions to their channels with a message (`sunsubscribe`): see
    /// [`poll_push`](Self::poll_push).
    ///
    /// The node serves the keys and channels of its own slots. It redirects others with `MOVED` to the owner of the slot. If
    /// one of its own slots is moving and the key has moved already, it redirects with `ASK`. After `ASKING`, it also serves
    /// keys of a slot that is moving to it. It refuses several keys with `TRYAGAIN` if only some have moved, and with
    /// `CROSSSLOT` if they are in different slots. If the cluster is down, it refuses all keys with `CLUSTERDOWN`.
    ///
    /// There is no `READONLY`, and there are no epochs or elections. `CLUSTER SLOTS` is the only command for administrators.
    pub fn set_cluster(&mut self, view: ClusterView) {
        for (id, session) in &mut self.sessions {
            let all = session.slot_channels.iter().cloned();
            let lost: Vec<_> = all.filter(|it| !view.is_mine(HashSlot::of(it))).collect();
            for name in lost {
                let message = session.unsubscribe(Scope::Slot, name);
                message.encode(&mut session.pushed, session.protocol);
                self.with_messages.insert(*id);
            }
        }
        self.store.retain(|key| view.keeps(HashSlot::of(&key.name)));
        self.count_change();
        self.cluster = Some(view);
    }

    /// What the node knows about its cluster; `None` if it belongs to none.
    #[must_use]
    pub const fn cluster(&self) -> Option<&ClusterView> {
        self.cluster.as_ref()
    }

    /// The keys of a slot, in order, like `CLUSTER GETKEYSINSLOT`.
    pub fn keys_in(&self, now: ServerTime, slot: HashSlot) -> impl Iterator<Item = &Bytes> {
        let names = self.store.names(0, now);
        names.filter(move |name| HashSlot::of(name) == slot)
    }

    /// Moves a key to another node, like `MIGRATE .. REPLACE`. It keeps the rest of its lease, by the clock of that node.
    /// Returns false and changes nothing if the key does not exist here, or there is no memory there.
    pub fn migrate(
        &mut self,
        now: ServerTime,
        name: &Bytes,
        (to, there): (&mut Self, ServerTime),
    ) -> bool {
        let key = Key::new(0, name);
        let Some((value, expiry)) = self.store.peek(&key, now) else {
            return false;
        };
        let expiry = match expiry {
            Expiry::At(deadline) => {
                let left = (deadline - now.as_millis()).max(1);
                Expiry::At(there.as_millis().saturating_add(left))
            }
            Expiry::Never => Expiry::Never,
        };
        let value = value.clone();
        let moved = to.store.insert(&key, value, expiry, there).is_ok();
        if moved {
            self.store.remove(&key, now);
            // the replicas of both nodes get the change
            self.count_change();
            to.count_change();
        }
        moved
    }
}

/// Replicas that lag. The caller copies [snapshots](Self::snapshot) to them and reports their progress to the node. Then a
/// `WAIT` blocks its connection, and [`handle_input`](Self::handle_input) leaves the requests after it.
///
/// ```
/// use bytes::BytesMut;
/// use quorlock_embedded::{ServerConfig, Node, Progress, ServerTime};
///
/// let now = ServerTime::from_micros(1_700_000_000_000_000);
/// let mut node = Node::new(ServerConfig { replicas: 1, ..ServerConfig::default() }, now);
/// node.let_replicas_lag();
/// let connection = node.connect()?;
/// let words = ["*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n", "*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$3\r\n100\r\n"];
/// let (mut input, mut output) = (BytesMut::from(words.concat().as_str()), BytesMut::new());
/// assert_eq!(node.handle_input(now, connection, &mut input, &mut output), Progress::Waiting);
/// assert_eq!(output.split(), "+OK\r\n");
///
/// let written = node.written();
/// node.handle_replica_ack(0, written);
/// assert_eq!(node.poll_ready(now), Some(connection));
/// node.handle_input(now, connection, &mut input, &mut output);
/// assert_eq!(output, ":1\r\n");
/// # Ok::<(), quorlock_embedded::TooManyConnections>(())
/// ```
impl Node {
    /// From now on, the caller reports the progress of the [`replicas`](crate::ServerConfig::replicas), also after a
    /// [`restart`](Self::restart). Earlier changes count as replicated. After a restart, the replicas have nothing.
    pub fn let_replicas_lag(&mut self) {
        self.replication.lags = true;
    }

    /// The position of the last change. It moves only if replicas lag.
    #[must_use]
    pub fn written(&self) -> Offset {
        self.replication.written
    }

    /// Reports that a replica (counted from 0) has all changes of this incarnation up to `offset`. Ignores an unknown
    /// replica or an older position.
    pub fn handle_replica_ack(&mut self, replica: usize, offset: Offset) {
        if self.replication.lags
            && let Some(acked) = self.replication.acked.get_mut(replica)
        {
            *acked = offset.max(*acked);
        }
    }

    /// A connection whose `WAIT` has ended, because enough replicas have the change or its time is over.
    /// [`handle_input`](Self::handle_input) then answers it, even without new input. Call this after
    /// [`handle_replica_ack`](Self::handle_replica_ack) and at [`poll_timeout`](Self::poll_timeout).
    /// It returns the same connection until `handle_input` has answered it. Repeat both calls until it returns `None`.
    #[must_use]
    pub fn poll_ready(&self, now: ServerTime) -> Option<ConnectionId> {
        let mut waits = self.waits();
        let is_over = |wait| self.replication.answer(wait, now).is_some();
        waits.find_map(|(id, wait)| is_over(wait).then_some(id))
    }

    /// When the next `WAIT` times out; `None` if there is none with a time limit.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<ServerTime> {
        self.waits().filter_map(|(_, wait)| wait.until).min()
    }
}

/// The id of a connection. A node gives each id only once until it restarts.
///
/// It is also the client id in `HELLO`, `CLIENT ID` and `CLIENT KILL ID`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub(crate) i64);

impl fmt::Display for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Which nodes of a cluster get a message.
#[derive(Clone, Copy)]
pub(crate) enum Scope {
    /// All nodes (`PUBLISH`).
    Everywhere,
    /// Those that have the hash slot of the channel (`SPUBLISH`).
    Slot,
}

impl Scope {
    /// The name of a command or message; for the channels of hash slots, it begins with an `s`.
    pub(crate) fn named(self, name: &str) -> Response {
        Response::Bulk(match self {
            Self::Everywhere => name.to_owned().into(),
            Self::Slot => format!("s{name}").into(),
        })
    }

    /// The push that confirms a command for one channel. `count` subscriptions of this scope are left.
    pub(crate) fn confirm(self, command: &str, channel: Option<Bytes>, count: usize) -> Response {
        let channel = channel.map_or(Response::Null, Response::Bulk);
        Response::Push(vec![self.named(command), channel, count.into()])
    }
}

/// The state of one connection.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ServerSession {
    /// The node serves the next command even if its slot is still moving here.
    pub(crate) asking: bool,
    pub(crate) authenticated: bool,
    /// The subscriptions of the connection. They do not depend on its database, as in Redis.
    pub(crate) channels: BTreeSet<Bytes>,
    /// Its subscriptions to the channels of hash slots. These are other channels, even if they have the same names.
    pub(crate) slot_channels: BTreeSet<Bytes>,
    /// The total length of the names of both kinds of channels.
    pub(crate) channel_bytes: usize,
    /// The node reads no more requests, and closes the connection after the last output.
    pub(crate) closing: bool,
    pub(crate) database: u8,
    pub(crate) id: ConnectionId,
    /// Empty if the connection has no name.
    pub(crate) name: Bytes,
    pub(crate) parser: Parser,
    pub(crate) protocol: Protocol,
    /// Messages that were not sent yet.
    pub(crate) pushed: BytesMut,
    /// The node's offset after the last write of this connection. `WAIT` waits for it.
    pub(crate) written: Offset,
    /// The `WAIT` that blocks this connection.
    pub(crate) waiting: Option<PendingWait>,
}

impl ServerSession {
    fn new(id: ConnectionId, authenticated: bool) -> Self {
        Self {
            asking: false,
            authenticated,
            channels: BTreeSet::new(),
            slot_channels: BTreeSet::new(),
            channel_bytes: 0,
            closing: false,
            database: 0,
            id,
            name: Bytes::new(),
            parser: Parser::default(),
            protocol: Protocol::Resp2,
            pushed: BytesMut::new(),
            written: Offset::default(),
            waiting: None,
        }
    }

    pub(crate) const fn channels_of(&mut self, scope: Scope) -> &mut BTreeSet<Bytes> {
        match scope {
            Scope::Everywhere => &mut self.channels,
            Scope::Slot => &mut self.slot_channels,
        }
    }

    /// Ends a subscription, if there is one. Returns the message for the client.
    pub(crate) fn unsubscribe(&mut self, scope: Scope, name: Bytes) -> Response {
        if self.channels_of(scope).remove(&name) {
            self.channel_bytes -= name.len();
        }
        scope.confirm("unsubscribe", Some(name), self.channels_of(scope).len())
    }

    /// Sets the name of the connection. An empty name removes it.
    ///
    /// # Errors
    /// The name has a character that would break the client list.
    pub(crate) fn set_name(&mut self, name: &Bytes) -> Result<(), Failure> {
        if !name.iter().all(u8::is_ascii_graphic) {
            return Err(Failure::fixed(
                "ERR Client names cannot contain spaces, newlines or special characters.",
            ));
        }
        self.name = Bytes::copy_from_slice(name);
        Ok(())
    }
}
