//! Serves nodes in memory, to connections and sockets of the same process. Their clocks do not follow the machine, so tests
//! never wait.

use core::time::Duration;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use bytes::BytesMut;
use quorlock_core::{Conn, Instant};
use quorlock_resp::{DecodeError, DecodeLimits, Decoder, Frame, encode};

use crate::config::{Incarnation, ServerConfig};
use crate::dispatch::Progress;
use crate::node::{ConnectionId, Node, TooManyConnections};
use crate::server::lock;
use crate::time::ServerTime;

/// A handle to a node in memory. Clones share the node, also between threads. The clock moves only when the test moves it.
///
/// ```
/// use core::time::Duration;
/// use quorlock_embedded::{ServerConfig, MemoryNode, ServerTime};
/// use quorlock_resp::Value;
///
/// let node = MemoryNode::new(ServerConfig::default(), ServerTime::from_micros(1_700_000_000_000_000));
/// let mut connection = node.connect()?;
/// connection.call(&[b"SET", b"lock", b"owner", b"NX", b"PX", b"1000"])?;
/// node.advance(Duration::from_millis(400));
/// let left = connection.call(&[b"PTTL", b"lock"])?;
/// assert!(matches!(left.value(), Value::Integer(600)));
/// # Ok::<(), Box<dyn core::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct MemoryNode {
    shared: Arc<Mutex<MemoryState>>,
}

#[derive(Debug)]
struct MemoryState {
    node: Node,
    now: ServerTime,
    /// Messages that the connections have not received yet.
    messages: BTreeMap<ConnectionId, BytesMut>,
}

impl MemoryNode {
    /// A node without keys, whose clock shows `now`.
    #[must_use]
    pub fn new(config: ServerConfig, now: ServerTime) -> Self {
        Self {
            shared: Arc::new(Mutex::new(MemoryState {
                node: Node::new(config, now),
                now,
                messages: BTreeMap::new(),
            })),
        }
    }

    /// Sets the clock, also to an earlier time.
    pub fn set_now(&self, now: ServerTime) {
        lock(&self.shared).now = now;
    }

    /// Moves the clock forward.
    pub fn advance(&self, duration: Duration) {
        let mut shared = lock(&self.shared);
        shared.now = shared.now.after(duration);
    }

    /// The time of the node.
    #[must_use]
    pub fn now(&self) -> ServerTime {
        lock(&self.shared).now
    }

    /// Opens a connection.
    ///
    /// # Errors
    /// There are already [`ServerLimits::connections`](crate::ServerLimits::connections) connections.
    pub fn connect(&self) -> Result<MemoryConnection, TooManyConnections> {
        let id = lock(&self.shared).node.connect()?;
        Ok(MemoryConnection {
            decoder: Decoder::new(DecodeLimits::DEFAULT),
            id,
            input: BytesMut::new(),
            output: BytesMut::new(),
            shared: Arc::clone(&self.shared),
        })
    }
}

/// A connection to a [`MemoryNode`]. Dropping it closes it.
///
/// Use [`call`](Self::call) for whole commands, or [`send`](Self::send) and [`receive`](Self::receive) for bytes.
#[derive(Debug)]
pub struct MemoryConnection {
    decoder: Decoder,
    id: ConnectionId,
    /// The input that the node has not taken yet.
    input: BytesMut,
    /// Replies that were not received yet.
    output: BytesMut,
    shared: Arc<Mutex<MemoryState>>,
}

/// Why a command has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The node has closed the connection: after `QUIT`, `CLIENT KILL`, a protocol error, or too many unread messages.
    #[error("the node has closed the connection")]
    Closed,
    /// The reply exceeds a limit of the decoder.
    #[error("the reply can't be read: {0}")]
    Reply(#[from] DecodeError),
    /// The command has no words, or it became part of an incomplete request that was sent before it.
    #[error("the node has not answered: the command is empty, or follows an incomplete request")]
    Unfinished,
}

impl MemoryConnection {
    /// Runs one command and returns the next reply. That may also be an error reply, or a message that was published
    /// meanwhile.
    ///
    /// # Errors
    /// There is no reply, see [`CallError`].
    pub fn call(&mut self, arguments: &[&[u8]]) -> Result<Frame, CallError> {
        let mut request = BytesMut::new();
        encode::command(&mut request, arguments);
        self.send(&request);
        match self.decoder.decode_frame(&mut self.output)? {
            Some(frame) => Ok(frame),
            None if self.is_open() => Err(CallError::Unfinished),
            None => Err(CallError::Closed),
        }
    }

    /// Sends bytes to the node, which answers all complete requests at once. If the connection is closed, they are lost, as
    /// on a socket.
    pub fn send(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
        let mut shared = lock(&self.shared);
        let now = shared.now;
        self.output
            .unsplit(shared.messages.remove(&self.id).unwrap_or_default());
        let mut output = BytesMut::new();
        while shared
            .node
            .handle_input(now, self.id, &mut self.input, &mut output)
            == Progress::Full
        {
            self.output.unsplit(output.split());
        }
        self.output.unsplit(output);
        while let Some((subscriber, bytes)) = shared.node.poll_push() {
            let unread = shared.messages.entry(subscriber).or_default();
            unread.unsplit(bytes);
            if unread.len() > shared.node.config.limits.output {
                shared.node.disconnect(subscriber);
            }
        }
        // a connection learns from `is_open` that it was closed
        while shared.node.poll_closed().is_some() {}
    }

    /// Returns the bytes of all replies and messages that have not been received. They may be empty.
    #[must_use]
    pub fn receive(&mut self) -> BytesMut {
        self.decoder.reset();
        let messages = lock(&self.shared).messages.remove(&self.id);
        self.output.unsplit(messages.unwrap_or_default());
        self.output.split()
    }

    /// Whether the connection is open. If it is not, there may still be replies to receive.
    #[must_use]
    pub fn is_open(&self) -> bool {
        lock(&self.shared).node.is_open(self.id)
    }

    /// The client id of the connection.
    #[must_use]
    pub fn id(&self) -> ConnectionId {
        self.id
    }
}

impl Drop for MemoryConnection {
    fn drop(&mut self) {
        let mut shared = lock(&self.shared);
        shared.node.disconnect(self.id);
        shared.messages.remove(&self.id);
    }
}

/// The time until the output of a node reaches the client.
const LATENCY: Duration = Duration::from_micros(100);
/// How many bytes a socket accepts until it is full. It is small, so that a test also covers partial writes.
const ROOM: usize = 1_000;
/// How many bytes are read at a time: less than most replies.
const PIECE: usize = 16;

/// The connections of one [`CoreClient`](quorlock_core::CoreClient) to nodes in memory, and its clock. The clock jumps to the time
/// of the next event.
///
/// Replies arrive in pieces, and writes are accepted in part, as on real sockets. The first page of `quorlock_core` has a
/// loop that uses these sockets.
#[derive(Debug)]
pub struct Sockets {
    nodes: Vec<MemoryNode>,
    open: BTreeMap<Conn, Socket>,
    events: Vec<(Conn, SocketEvent)>,
    now: Instant,
}

/// An event of a socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SocketEvent {
    /// The node has closed or refused the connection.
    Closed(String),
    /// The connection is open.
    Connected,
    /// Bytes have arrived.
    Received(BytesMut),
    /// The socket was full, and accepts bytes again.
    Writable,
}

#[derive(Debug)]
struct Socket {
    connection: MemoryConnection,
    room: usize,
}

impl Sockets {
    /// Sockets for a client with this many nodes. No connection is open yet.
    #[must_use]
    pub fn new(nodes: u32) -> Self {
        let start = ServerTime::from_micros(1_700_000_000_000_000);
        let node = |index: u32| {
            let run_id = Incarnation::from_seed(index.into());
            let config = ServerConfig::default();
            MemoryNode::new(ServerConfig { run_id, ..config }, start)
        };
        Self {
            nodes: (0..nodes).map(node).collect(),
            open: BTreeMap::new(),
            events: Vec::new(),
            now: Instant::ORIGIN,
        }
    }

    /// The current time.
    #[must_use]
    pub const fn now(&self) -> Instant {
        self.now
    }

    /// Connects to a node. `Connected` or `Closed` follows.
    pub fn connect(&mut self, conn: Conn) {
        let node = self.nodes.get(conn.node().index());
        let event = match node.map(MemoryNode::connect) {
            Some(Ok(connection)) => {
                let room = ROOM;
                self.open.insert(conn, Socket { connection, room });
                SocketEvent::Connected
            }
            Some(Err(error)) => SocketEvent::Closed(error.to_string()),
            None => SocketEvent::Closed("there is no such node".into()),
        };
        self.events.push((conn, event));
    }

    /// Closes a socket.
    pub fn close(&mut self, conn: Conn) {
        self.open.remove(&conn);
    }

    /// Writes some of `bytes`, and returns how many. 0 means that the socket is full; `Writable` follows.
    ///
    /// # Errors
    /// The socket is not open.
    pub fn write(&mut self, conn: Conn, bytes: &[u8]) -> io::Result<usize> {
        let socket = self.open.get_mut(&conn);
        let socket = socket.ok_or(io::ErrorKind::NotConnected)?;
        let taken = bytes.get(..socket.room).unwrap_or(bytes);
        socket.connection.send(taken);
        socket.room -= taken.len();
        if taken.is_empty() {
            socket.room = ROOM;
            self.events.push((conn, SocketEvent::Writable));
        }
        Ok(taken.len())
    }

    /// Returns the next events. If there are none and `until` is set, the clock jumps to that time. Otherwise 100 µs pass.
    pub fn wait(&mut self, until: Option<Instant>) -> Vec<(Conn, SocketEvent)> {
        self.open.retain(|conn, socket| {
            let bytes = socket.connection.receive();
            let pieces = bytes.chunks(PIECE).map(BytesMut::from);
            self.events
                .extend(pieces.map(|piece| (*conn, SocketEvent::Received(piece))));
            let is_open = socket.connection.is_open();
            if !is_open {
                let reason = "the node has closed the connection".into();
                self.events.push((*conn, SocketEvent::Closed(reason)));
            }
            is_open
        });
        let passed = match until {
            Some(until) if self.events.is_empty() => until.duration_since(self.now),
            _ => LATENCY,
        };
        self.now += passed;
        for node in &self.nodes {
            node.advance(passed);
        }
        core::mem::take(&mut self.events)
    }
}
