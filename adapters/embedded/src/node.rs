//! The node as a state machine.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::BytesMut;

use crate::config::ServerConfig;
use crate::session::{ConnectionId, Peer};
use crate::store::Store;
use crate::time::ServerTime;
use crate::topology::{ClusterView, PendingWait, ReplicaProgress};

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
/// A clone is an independent node with the same keys, connections and time. Equal nodes give equal answers. A model checker
/// needs both.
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
    pub(crate) sessions: BTreeMap<ConnectionId, Box<Peer>>,
    pub(crate) started: ServerTime,
    pub(crate) store: Store,
    /// Connections with messages for [`Node::poll_push`].
    pub(crate) told: BTreeSet<ConnectionId>,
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
            replication: ReplicaProgress::InSync(config.replicas),
            scripts: BTreeSet::new(),
            sessions: BTreeMap::new(),
            started: now,
            store: Store::new(config.limits),
            told: BTreeSet::new(),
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
        self.replication = earlier.replication.restarted();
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
        let session = Peer::new(id, self.config.password.is_none());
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
    /// everything that the node has sent on that connection before. If a client does not read its messages, the node closes
    /// the connection at [`ServerLimits::output`](crate::ServerLimits::output).
    pub fn poll_push(&mut self) -> Option<(ConnectionId, BytesMut)> {
        while let Some(connection) = self.told.pop_first() {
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

    /// Counts what a command or the host has just changed, so that replicas get it.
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
    pub(crate) fn waits(&self) -> impl Iterator<Item = (ConnectionId, PendingWait)> {
        let sessions = self.sessions.iter();
        sessions.filter_map(|(id, session)| Some((*id, session.waiting?)))
    }
}
