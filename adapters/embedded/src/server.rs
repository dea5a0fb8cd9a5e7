//! Serves a node on a loopback port, with a thread for each connection and the clock of the machine.

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream, ToSocketAddrs};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};

use bytes::{Bytes, BytesMut};

use crate::config::ServerConfig;
use crate::dispatch::Progress;
use crate::node::{ConnectionId, KeyValue, Node, TooManyConnections};
use crate::time::ServerTime;

/// A node that serves on a loopback address until it is stopped or dropped.
///
/// It uses the clock of the machine, so `tokio::time::pause` does not affect it.
///
/// ```
/// use std::io::{Read, Write};
/// use quorlock_embedded::{ServerConfig, Server};
///
/// let server = Server::start(ServerConfig::default(), "127.0.0.1:0")?;
/// let mut client = std::net::TcpStream::connect(server.address())?;
/// client.write_all(b"*1\r\n$4\r\nPING\r\n")?;
/// let mut reply = [0; 7];
/// client.read_exact(&mut reply)?;
/// assert_eq!(&reply, b"+PONG\r\n");
/// server.stop();
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Debug)]
pub struct Server {
    acceptor: Option<JoinHandle<()>>,
    address: SocketAddr,
    shared: Arc<Mutex<ServerState>>,
}

#[derive(Debug)]
struct ServerState {
    node: Node,
    /// The outboxes of all open connections. An outbox can also close its connection.
    outboxes: BTreeMap<ConnectionId, Arc<Outbox>>,
    stopping: bool,
    /// The node answers nothing at the moment.
    frozen: bool,
    /// Wakes the connections when the node thaws or stops.
    thawed: Arc<Condvar>,
    /// The next reply will end in the middle.
    cuts_reply: bool,
}

const CHUNK: usize = 16 * 1024;
/// The pause before accepting is tried again, usually because file descriptors are missing.
const PAUSE: Duration = Duration::from_millis(20);
/// How many times to wake the thread that accepts connections.
const WAKE_TRIES: u32 = 50;

impl Server {
    /// Starts to serve on `address`. Port 0 selects a free port.
    ///
    /// # Errors
    /// The address is in use, or is not a loopback address. For a whole network, use a real server.
    pub fn start(config: ServerConfig, address: impl ToSocketAddrs) -> io::Result<Self> {
        let listener = TcpListener::bind(address)?;
        let address = listener.local_addr()?;
        if !address.ip().is_loopback() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("{address} is not a loopback address: use a real server for other hosts"),
            ));
        }
        let shared = Arc::new(Mutex::new(ServerState {
            node: Node::new(config, ServerTime::system()),
            outboxes: BTreeMap::new(),
            stopping: false,
            frozen: false,
            thawed: Arc::default(),
            cuts_reply: false,
        }));
        let acceptor = thread::Builder::new()
            .name(format!("quorlock-embedded {}", address.port()))
            .spawn({
                let shared = Arc::clone(&shared);
                move || accept(&listener, &shared)
            })?;
        Ok(Self {
            acceptor: Some(acceptor),
            address,
            shared,
        })
    }

    /// The address of the node.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// What a client would find under a key in database 0.
    #[must_use]
    pub fn look(&self, name: &Bytes) -> Option<KeyValue> {
        lock(&self.shared).node.look(ServerTime::system(), name)
    }

    /// Stops answering until [`thaw`](Self::thaw), like a server process that is stopped. Connections stay open, and new
    /// ones are accepted. Until then, a connection with a request keeps its thread, even if the client closes it.
    pub fn freeze(&self) {
        lock(&self.shared).frozen = true;
    }

    /// Answers again, including the requests that have arrived meanwhile.
    pub fn thaw(&self) {
        let mut shared = lock(&self.shared);
        shared.frozen = false;
        shared.thawed.notify_all();
    }

    /// Closes a connection after the first byte of the next reply.
    pub fn cut_next_reply(&self) {
        lock(&self.shared).cuts_reply = true;
    }

    /// Closes all connections and ends their threads. Dropping the server does the same.
    ///
    /// To test a restart, start the next server on the same address, and set [`ServerConfig::first_incarnation`] to `false`.
    /// Otherwise it votes at once, although it has lost its locks, and two clients may hold the same lock.
    pub fn stop(self) {
        drop(self);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        {
            let mut shared = lock(&self.shared);
            shared.stopping = true;
            shared.thawed.notify_all();
            for outbox in core::mem::take(&mut shared.outboxes).into_values() {
                outbox.end();
            }
        }
        let Some(acceptor) = self.acceptor.take() else {
            return;
        };
        // Only a new connection wakes a thread that waits in `accept`. It may fail if no file descriptors are left, but
        // closing the connections frees some.
        for _ in 0..WAKE_TRIES {
            if acceptor.is_finished() || TcpStream::connect_timeout(&self.address, PAUSE).is_ok() {
                join(acceptor);
                return;
            }
            thread::sleep(PAUSE);
        }
        // The process has no file descriptor for a connection. The thread ends with the process.
    }
}

/// Accepts connections until the server stops, then waits for their threads.
fn accept(listener: &TcpListener, shared: &Arc<Mutex<ServerState>>) {
    let mut workers: Vec<JoinHandle<()>> = Vec::new();
    loop {
        let accepted = listener.accept();
        if lock(shared).stopping {
            break;
        }
        workers.retain(|worker| !worker.is_finished());
        match accepted {
            // if a connection can't be served, dropping it closes it
            Ok((stream, _)) => workers.extend(admit(stream, shared).ok().flatten()),
            Err(_) => thread::sleep(PAUSE),
        }
    }
    workers.into_iter().for_each(join);
}

/// Starts a thread for a connection, or refuses it with an error reply.
fn admit(
    mut stream: TcpStream,
    shared: &Arc<Mutex<ServerState>>,
) -> io::Result<Option<JoinHandle<()>>> {
    stream.set_nodelay(true)?;
    let second = stream.try_clone()?;
    let outbox = Arc::new(Outbox::new(second));
    let Some(id) = lock(shared).connect(Arc::clone(&outbox)) else {
        stream.write_all(TooManyConnections::REPLY)?;
        return Ok(None);
    };
    let worker = thread::Builder::new()
        .name(format!("quorlock-embedded client {id}"))
        .spawn({
            let shared = Arc::clone(shared);
            move || {
                // an error means that the client has closed the connection
                let _ = serve(&mut stream, id, &outbox, &shared);
                outbox.end();
                forget(&shared, id);
                outbox.join();
            }
        });
    if worker.is_err() {
        forget(shared, id);
    }
    worker.map(Some)
}

/// Answers the requests of one connection until it ends.
fn serve(
    stream: &mut TcpStream,
    id: ConnectionId,
    outbox: &Outbox,
    shared: &Mutex<ServerState>,
) -> io::Result<()> {
    let mut chunk = vec![0; CHUNK];
    let mut input = BytesMut::new();
    loop {
        let read = match stream.read(&mut chunk) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            result => result?,
        };
        if read == 0 {
            return Ok(());
        }
        input.extend_from_slice(chunk.get(..read).unwrap_or_default());
        loop {
            let mut state = lock(shared);
            while state.frozen && !state.stopping {
                let thawed = Arc::clone(&state.thawed);
                state = thawed.wait(state).unwrap_or_else(PoisonError::into_inner);
            }
            let (progress, open) = state.answer(id, &mut input, outbox);
            // write outside of the mutex, so that a client that does not read can't delay others
            drop(state);
            outbox.flush()?;
            match progress {
                _ if !open => return Ok(()),
                Progress::Full => {}
                // `Waiting` never occurs, because this node does not let its replicas lag
                Progress::Idle | Progress::Waiting => break,
            }
        }
    }
}

impl ServerState {
    /// Adds a connection, unless there are too many. If the server was stopped meanwhile, this closes the socket.
    fn connect(&mut self, outbox: Arc<Outbox>) -> Option<ConnectionId> {
        let id = self.node.connect().ok()?;
        if self.stopping {
            outbox.end();
        }
        self.outboxes.insert(id, outbox);
        Some(id)
    }

    /// Answers the requests in `input`, and appends the replies to the outbox. Also returns whether the connection stays open.
    fn answer(
        &mut self,
        id: ConnectionId,
        input: &mut BytesMut,
        outbox: &Outbox,
    ) -> (Progress, bool) {
        let (now, mut pending) = (ServerTime::system(), lock(&outbox.pending));
        let before = pending.bytes.len();
        let progress = self.node.handle_input(now, id, input, &mut pending.bytes);
        let is_cut = pending.bytes.len() > before && core::mem::take(&mut self.cuts_reply);
        if is_cut {
            pending.bytes.truncate(before + 1);
        }
        drop(pending);
        self.push_messages();
        self.end_closed(id);
        (progress, self.node.is_open(id) && !is_cut)
    }

    /// Passes on messages for other connections.
    fn push_messages(&mut self) {
        while let Some((id, bytes)) = self.node.poll_push() {
            if let Some(outbox) = self.outboxes.get(&id) {
                outbox.push(id, &bytes, self.node.config.limits.output);
            }
        }
    }

    /// Closes the sockets of connections that the node has closed. The connection of `caller` stays open for its last replies,
    /// and keeps its outbox, so that stopping the server can still close it.
    fn end_closed(&mut self, caller: ConnectionId) {
        while let Some(id) = self.node.poll_closed() {
            if let Some(outbox) = self.outboxes.get(&id).filter(|_| id != caller) {
                outbox.end();
            }
        }
    }
}

/// Waits for a thread to end.
fn join(thread: JoinHandle<()>) {
    // an error means that the thread has panicked, and the panic was printed
    let _ = thread.join();
}

fn forget(shared: &Mutex<ServerState>, id: ConnectionId) {
    let mut shared = lock(shared);
    shared.node.disconnect(id);
    shared.outboxes.remove(&id);
}

/// The output for one socket, in the right order.
///
/// The thread of a connection writes its replies. Messages come from the threads of other connections, which must not wait
/// if this client does not read. So a connection that gets messages has a second thread, which writes them.
#[derive(Debug)]
struct Outbox {
    socket: TcpStream,
    pending: Mutex<Unwritten>,
    /// Wakes the second thread.
    wakeup: Condvar,
    /// Locked while bytes are written, to keep them in order.
    writing: Mutex<()>,
    writer: Mutex<Option<JoinHandle<()>>>,
}

#[derive(Debug, Default)]
struct Unwritten {
    bytes: BytesMut,
    /// How many of these bytes are messages, and not replies.
    messages: usize,
    ended: bool,
}

impl Outbox {
    fn new(socket: TcpStream) -> Self {
        Self {
            socket,
            pending: Mutex::default(),
            wakeup: Condvar::new(),
            writing: Mutex::new(()),
            writer: Mutex::new(None),
        }
    }

    /// Appends messages, and lets the second thread write them. Closes the connection if more than `limit` bytes of them wait.
    fn push(self: &Arc<Self>, id: ConnectionId, bytes: &[u8], limit: usize) {
        let mut pending = lock(&self.pending);
        pending.bytes.extend_from_slice(bytes);
        pending.messages += bytes.len();
        let full = pending.messages > limit;
        drop(pending);
        if full || !self.start_writer(id) {
            self.end();
        }
        self.wakeup.notify_one();
    }

    /// Writes all output.
    ///
    /// # Errors
    /// The connection is closed.
    fn flush(&self) -> io::Result<()> {
        let _turn = lock(&self.writing);
        loop {
            let mut pending = lock(&self.pending);
            pending.messages = 0;
            let bytes = pending.bytes.split();
            drop(pending);
            if bytes.is_empty() {
                return Ok(());
            }
            (&self.socket).write_all(&bytes)?;
        }
    }

    /// Closes the socket, which wakes the threads that read or write it. An error means that it was closed before.
    fn end(&self) {
        let _ = self.socket.shutdown(Shutdown::Both);
        lock(&self.pending).ended = true;
        self.wakeup.notify_one();
    }

    /// Waits for the second thread to end. Call [`end`](Self::end) before.
    fn join(&self) {
        let writer = lock(&self.writer).take();
        if let Some(writer) = writer {
            join(writer);
        }
    }

    /// Starts the second thread if it is not running. False if the system has no thread left.
    fn start_writer(self: &Arc<Self>, id: ConnectionId) -> bool {
        let mut writer = lock(&self.writer);
        if writer.is_none() {
            let outbox = Arc::clone(self);
            let name = format!("quorlock-embedded messages {id}");
            let thread = thread::Builder::new().name(name);
            *writer = thread.spawn(move || outbox.write_until_end()).ok();
        }
        writer.is_some()
    }

    /// The second thread: writes until the connection ends.
    fn write_until_end(&self) {
        while self.await_output() && self.flush().is_ok() {}
    }

    /// Waits until there is something to write. False if the connection has ended.
    fn await_output(&self) -> bool {
        let is_idle = |pending: &mut Unwritten| pending.bytes.is_empty() && !pending.ended;
        let woken = self.wakeup.wait_while(lock(&self.pending), is_idle);
        !woken.unwrap_or_else(PoisonError::into_inner).ended
    }
}

/// Locks a mutex, even a poisoned one. A panic of another thread can't have left a change half done, because neither the node
/// nor this code panics.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn replies_do_not_count_as_unread_messages() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let outbox = Arc::new(Outbox::new(socket));
        let id = Node::new(ServerConfig::default(), ServerTime::system())
            .connect()
            .unwrap();
        // the second thread must not write yet
        let writing = lock(&outbox.writing);
        lock(&outbox.pending).bytes.resize(100, b'x');
        for is_closed in [false, false, true] {
            outbox.push(id, b"12345", 10);
            assert_eq!(lock(&outbox.pending).ended, is_closed);
        }
        drop(writing);
        outbox.join();
    }
}
