//! The output for one socket, in the right order.
//!
//! The thread of a connection writes its replies. Messages come from the threads of other connections, which must not wait
//! if this client does not read. So a connection that gets messages has a second thread, which writes them.

use std::io::{self, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};

use bytes::BytesMut;

use crate::session::ConnectionId;

#[derive(Debug)]
pub(crate) struct Outbox {
    socket: TcpStream,
    pending: Mutex<Unwritten>,
    /// Wakes the second thread.
    news: Condvar,
    /// Locked while bytes are written, to keep them in order.
    writing: Mutex<()>,
    carrier: Mutex<Option<JoinHandle<()>>>,
}

#[derive(Debug, Default)]
struct Unwritten {
    bytes: BytesMut,
    ended: bool,
}

impl Outbox {
    pub(crate) fn new(socket: TcpStream) -> Self {
        Self {
            socket,
            pending: Mutex::default(),
            news: Condvar::new(),
            writing: Mutex::new(()),
            carrier: Mutex::new(None),
        }
    }

    /// Calls `write` to append replies to the output.
    pub(crate) fn append<T>(&self, write: impl FnOnce(&mut BytesMut) -> T) -> T {
        write(&mut lock(&self.pending).bytes)
    }

    /// Appends messages, and lets the second thread write them. Closes the connection if more than `limit` bytes are unread.
    pub(crate) fn push(self: &Arc<Self>, id: ConnectionId, bytes: &[u8], limit: usize) {
        let mut pending = lock(&self.pending);
        pending.bytes.extend_from_slice(bytes);
        let full = pending.bytes.len() > limit;
        drop(pending);
        if full || !self.start_writer(id) {
            self.end();
        }
        self.news.notify_one();
    }

    /// Writes all output.
    ///
    /// # Errors
    /// The connection is closed.
    pub(crate) fn flush(&self) -> io::Result<()> {
        let _turn = lock(&self.writing);
        loop {
            let bytes = lock(&self.pending).bytes.split();
            if bytes.is_empty() {
                return Ok(());
            }
            (&self.socket).write_all(&bytes)?;
        }
    }

    /// Closes the socket, which wakes the threads that read or write it. An error means that it was closed before.
    pub(crate) fn end(&self) {
        let _ = self.socket.shutdown(Shutdown::Both);
        lock(&self.pending).ended = true;
        self.news.notify_one();
    }

    /// Waits for the second thread to end. Call [`end`](Self::end) before.
    pub(crate) fn join(&self) {
        let carrier = lock(&self.carrier).take();
        if let Some(carrier) = carrier {
            // an error means that the thread has panicked, and the panic was printed
            let _ = carrier.join();
        }
    }

    /// Starts the second thread if it is not running. False if the system has no thread left.
    fn start_writer(self: &Arc<Self>, id: ConnectionId) -> bool {
        let mut carrier = lock(&self.carrier);
        if carrier.is_none() {
            let outbox = Arc::clone(self);
            let name = format!("quorlock-embedded messages {id}");
            let thread = thread::Builder::new().name(name);
            *carrier = thread.spawn(move || outbox.carry()).ok();
        }
        carrier.is_some()
    }

    /// The second thread: writes until the connection ends.
    fn carry(&self) {
        loop {
            let is_idle = |pending: &mut Unwritten| pending.bytes.is_empty() && !pending.ended;
            let woken = self.news.wait_while(lock(&self.pending), is_idle);
            let pending = woken.unwrap_or_else(PoisonError::into_inner);
            if pending.ended {
                return;
            }
            drop(pending);
            if self.flush().is_err() {
                return;
            }
        }
    }
}

/// A panic of another thread can't have left a change half done, because neither the node nor this code panics.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
