//! The thread of the proxy. It follows the rules that tests set on the [`Board`], and sleeps in `poll` until something happens.

use core::mem::DropGuard;
use core::net::SocketAddr;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use super::relay::{self, Relay};
use super::{Cut, Door, Link};

/// With this many connections the proxy accepts no more. New ones wait in the operating system's queue.
const MOST_CONNECTIONS: usize = 4096;

/// Runs until the test stops the proxy.
pub(super) fn run(board: &Board, waker: &Waker, listener: TcpListener, target: SocketAddr) {
    // marks the thread as ended, even if it panics
    let _end = DropGuard::new(board, Board::end);
    let mut thread = Thread::new(listener, target);
    loop {
        let (mut orders, number) = board.read(waker);
        if orders.stop {
            return;
        }
        thread.obey(&mut orders);
        thread.pump(&orders);
        board.report(number, thread.figures());
        thread.sleep(waker, &orders);
    }
}

struct Thread {
    address: SocketAddr,
    target: SocketAddr,
    /// `None` while the door refuses connections.
    listener: Option<TcpListener>,
    relays: Vec<Relay>,
    /// Connections that are never answered.
    held: Vec<TcpStream>,
    accepted: u64,
}

impl Thread {
    fn new(listener: TcpListener, target: SocketAddr) -> Self {
        listener
            .set_nonblocking(true)
            .expect("a listener that never blocks");
        let address = listener.local_addr().expect("the listener's address");
        Self {
            address,
            target,
            listener: Some(listener),
            relays: Vec::new(),
            held: Vec::new(),
            accepted: 0,
        }
    }

    /// Applies the rules that do not concern bytes: cuts and the door.
    fn obey(&mut self, orders: &mut Orders) {
        if let Some(cut) = orders.cut.take() {
            self.held
                .drain(..)
                .for_each(|socket| relay::end(&socket, cut));
            self.relays.drain(..).for_each(|relay| relay.end(cut));
        }
        if orders.forget {
            let forgotten = self.relays.drain(..).flat_map(Relay::into_sockets);
            self.held.extend(forgotten);
        }
        if orders.door == Door::Refuse {
            self.close_door();
            return;
        }
        if self.listener.is_none() {
            let listener = TcpListener::bind(self.address).unwrap_or_else(|error| {
                panic!("opening the door at {} again: {error}", self.address)
            });
            listener
                .set_nonblocking(true)
                .expect("a listener that never blocks");
            self.listener = Some(listener);
        }
        self.accept(orders.door);
    }

    fn accept(&mut self, door: Door) {
        while self.accepts() {
            let Some(listener) = &self.listener else {
                return;
            };
            let client = match listener.accept() {
                Ok((client, _)) => client,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                // The client has closed the connection already; there may be others.
                Err(error) if error.kind() == ErrorKind::ConnectionAborted => continue,
                Err(error) => panic!("accepting a connection: {error}"),
            };
            self.accepted += 1;
            match door {
                Door::Forward => match Relay::open(client, self.target) {
                    Ok(relay) => self.relays.push(relay),
                    Err(client) => relay::end(&client, Cut::Reset),
                },
                Door::Hold => self.held.push(client),
                Door::Refuse | Door::Reset => relay::end(&client, Cut::Reset),
            }
        }
    }

    fn pump(&mut self, orders: &Orders) {
        let now = Instant::now();
        for mut relay in core::mem::take(&mut self.relays) {
            match relay.pump(orders, now) {
                Some(cut) => relay.end(cut),
                None => self.relays.push(relay),
            }
        }
    }

    /// Sleeps until a socket or the board is ready, or a delayed byte is due.
    fn sleep(&self, waker: &Waker, orders: &Orders) {
        let mut sockets = vec![PollFd::new(&waker.0, PollFlags::IN)];
        if self.accepts() {
            sockets.extend(
                self.listener
                    .as_ref()
                    .map(|listener| PollFd::new(listener, PollFlags::IN)),
            );
        }
        for watch in self.relays.iter().flat_map(Relay::watches) {
            let mut interest = PollFlags::empty();
            interest.set(PollFlags::IN, watch.readable);
            interest.set(PollFlags::OUT, watch.writable);
            // `poll` always reports a hang-up, even without interest in the socket, so that it would never sleep.
            if !interest.is_empty() {
                sockets.push(PollFd::new(watch.socket, interest));
            }
        }
        let wake_at = self
            .relays
            .iter()
            .filter_map(|relay| relay.wake_at(orders.to_client, orders.to_server))
            .min();
        let pause = wake_at.map(|at| {
            let pause = at.saturating_duration_since(Instant::now());
            Timespec::try_from(pause).expect("a delay that a test can wait for")
        });
        match poll(&mut sockets, pause.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => panic!("poll: {error}"),
        }
    }

    /// After this call nobody can connect. Dropping the listener is not enough: a process that is just being started has copies
    /// of all our sockets until it executes its program.
    fn close_door(&mut self) {
        if let Some(listener) = self.listener.take() {
            let _ = rustix::net::shutdown(&listener, rustix::net::Shutdown::Both);
        }
    }

    fn accepts(&self) -> bool {
        self.relays.len() + self.held.len() < MOST_CONNECTIONS
    }

    fn figures(&self) -> Figures {
        Figures {
            accepted: self.accepted,
            open: self.relays.len() + self.held.len(),
        }
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        self.close_door();
    }
}

/// The present rules.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Orders {
    pub(super) cut: Option<Cut>,
    pub(super) door: Door,
    pub(super) forget: bool,
    pub(super) stop: bool,
    pub(super) to_client: Link,
    pub(super) to_server: Link,
}

/// Figures for the test.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Figures {
    pub(super) accepted: u64,
    pub(super) open: usize,
}

#[derive(Debug, Default)]
struct State {
    orders: Orders,
    figures: Figures,
    /// The number of changes that tests have made.
    written: u64,
    /// The last change that the thread has applied.
    done: u64,
    /// The thread has ended, normally or by a panic.
    ended: bool,
}

#[derive(Debug)]
pub(super) struct Board {
    state: Mutex<State>,
    carried_out: Condvar,
    bell: UnixStream,
}

/// The thread's end of a socket pair. It is readable after a change.
#[derive(Debug)]
pub(super) struct Waker(pub(super) UnixStream);

impl Board {
    pub(super) fn new() -> (Self, Waker) {
        let (bell, waker) = UnixStream::pair().expect("a socket pair");
        bell.set_nonblocking(true)
            .expect("a bell that never blocks");
        waker
            .set_nonblocking(true)
            .expect("a waker that never blocks");
        let board = Self {
            state: Mutex::default(),
            carried_out: Condvar::new(),
            bell,
        };
        (board, Waker(waker))
    }

    /// Makes a change, and returns when the thread has applied it.
    pub(super) fn change(&self, write: impl FnOnce(&mut Orders)) {
        let mut state = self.lock();
        write(&mut state.orders);
        state.written += 1;
        let mine = state.written;
        // If the socket is full, the thread has been woken already.
        let _ = (&self.bell).write(&[1]);
        while state.done < mine && !state.ended {
            state = self
                .carried_out
                .wait(state)
                .unwrap_or_else(PoisonError::into_inner);
        }
        assert!(
            state.done >= mine || state.orders.stop,
            "the proxy's thread has panicked"
        );
    }

    pub(super) fn stop(&self) {
        self.change(|orders| orders.stop = true);
    }

    pub(super) fn figures(&self) -> Figures {
        self.lock().figures
    }

    /// The present rules, and the number of the last change. Cuts are returned only once.
    pub(super) fn read(&self, waker: &Waker) -> (Orders, u64) {
        let mut rings = [0; 64];
        while (&waker.0)
            .read(&mut rings)
            .is_ok_and(|count| count == rings.len())
        {}
        let mut state = self.lock();
        let orders = state.orders;
        state.orders.cut = None;
        state.orders.forget = false;
        (orders, state.written)
    }

    /// The thread has applied all changes up to this number.
    pub(super) fn report(&self, number: u64, figures: Figures) {
        let mut state = self.lock();
        state.figures = figures;
        state.done = number;
        self.carried_out.notify_all();
    }

    /// The thread ends, so nobody may wait for it any more.
    pub(super) fn end(&self) {
        self.lock().ended = true;
        self.carried_out.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
