//! Sockets in memory. Their clock jumps to the next event, so tests never wait.

use core::time::Duration;
use std::collections::BTreeMap;
use std::io;

use bytes::BytesMut;
use quorlock_core::{Conn, Instant};

use crate::config::{Incarnation, ServerConfig};
use crate::memory::{MemoryConnection, MemoryNode};
use crate::time::ServerTime;

/// The time until the output of a node reaches the client.
const LATENCY: Duration = Duration::from_micros(100);
/// How many bytes a socket accepts until it is full, and how many are read at a time. It is small, so that a test also
/// covers partial reads and writes.
const ROOM: usize = 1_000;

/// The connections of one [`CoreClient`](quorlock_core::CoreClient) to nodes in memory, and its clock. The clock jumps to the time
/// of the next event.
///
/// Replies arrive in pieces, and writes are accepted in part, as on real sockets. The first page of `quorlock_core` has a
/// loop that uses these sockets.
#[derive(Debug)]
pub struct Sockets {
    nodes: Vec<MemoryNode>,
    open: BTreeMap<Conn, Socket>,
    news: Vec<(Conn, SocketEvent)>,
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
            news: Vec::new(),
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
        let news = match node.map(MemoryNode::connect) {
            Some(Ok(connection)) => {
                let room = ROOM;
                self.open.insert(conn, Socket { connection, room });
                SocketEvent::Connected
            }
            Some(Err(error)) => SocketEvent::Closed(error.to_string()),
            None => SocketEvent::Closed("there is no such node".into()),
        };
        self.news.push((conn, news));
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
            self.news.push((conn, SocketEvent::Writable));
        }
        Ok(taken.len())
    }

    /// Returns the next events. Without any, the clock jumps to `until`.
    pub fn wait(&mut self, until: Option<Instant>) -> Vec<(Conn, SocketEvent)> {
        self.open.retain(|conn, socket| {
            let bytes = socket.connection.receive();
            let pieces = bytes.chunks(ROOM).map(BytesMut::from);
            self.news
                .extend(pieces.map(|piece| (*conn, SocketEvent::Received(piece))));
            let is_open = socket.connection.is_open();
            if !is_open {
                let reason = "the node has closed the connection".into();
                self.news.push((*conn, SocketEvent::Closed(reason)));
            }
            is_open
        });
        let passed = match until {
            Some(until) if self.news.is_empty() => until.duration_since(self.now),
            _ => LATENCY,
        };
        self.now += passed;
        for node in &self.nodes {
            node.advance(passed);
        }
        core::mem::take(&mut self.news)
    }
}
