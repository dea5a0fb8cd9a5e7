//! Serves a node in memory, to connections of the same process. The test sets the clock.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::BytesMut;
use quorlock_resp::{DecodeError, DecodeLimits, Decoder, Frame, encode};

use crate::config::ServerConfig;
use crate::input::Progress;
use crate::node::{Node, TooManyConnections};
use crate::server::lock;
use crate::session::ConnectionId;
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
    told: BTreeMap<ConnectionId, BytesMut>,
}

impl MemoryNode {
    /// A node without keys, whose clock shows `now`.
    #[must_use]
    pub fn new(config: ServerConfig, now: ServerTime) -> Self {
        Self {
            shared: Arc::new(Mutex::new(MemoryState {
                node: Node::new(config, now),
                now,
                told: BTreeMap::new(),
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
    /// The incomplete request at the end of the input.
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
    /// The bytes before this command were an incomplete request, so the command became part of it.
    #[error("the bytes before this command were an incomplete request")]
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
            .unsplit(shared.told.remove(&self.id).unwrap_or_default());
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
            let unread = shared.told.entry(subscriber).or_default();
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
        let told = lock(&self.shared).told.remove(&self.id);
        self.output.unsplit(told.unwrap_or_default());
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
        shared.told.remove(&self.id);
    }
}
