//! A TCP proxy that causes faults.
//!
//! It stands between a client and a real server. A [`Link`] controls each direction, and a [`Door`] controls new connections.
//! Tests can change both at any time. When the call returns, the new rule applies to all bytes. One thread owns all sockets.

mod relay;
mod thread;

use core::net::{Ipv4Addr, SocketAddr};
use core::time::Duration;
use std::net::TcpListener;
use std::sync::Arc;
use std::thread::JoinHandle;

use thread::Board;

use crate::ports;

/// What happens to the bytes of one direction. Their order never changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Link {
    /// Each byte, and the end of the stream, arrives later by this time.
    Delay(Duration),
    /// Bytes are lost, which breaks the stream. Use this for connections that are cut afterwards. The end of the stream is held
    /// as by `Stall`.
    Drop,
    /// Bytes arrive one by one, 50 microseconds apart or more, so that the receiver can see each of them alone.
    OneByte,
    /// Bytes arrive immediately.
    #[default]
    Pass,
    /// Bytes and the end of the stream are held. They arrive in order when the link gets another rule. After a megabyte the proxy
    /// stops reading, as a real peer would.
    Stall,
}

/// What happens to new connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Door {
    /// The connection is relayed to the target.
    #[default]
    Forward,
    /// The connection is accepted, but never answered (a half-open connection), even after the door has changed.
    Hold,
    /// Nobody listens: the operating system refuses the connection.
    Refuse,
    /// The connection is accepted and reset at once.
    Reset,
}

/// How [`Proxy::cut`] ends a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// Both peers read the end of the stream (FIN).
    Finish,
    /// Both peers get an error (RST).
    Reset,
}

/// One of the two directions of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the server to the client: replies.
    ToClient,
    /// From the client to the server: requests.
    ToServer,
}

/// A running proxy. Dropping it closes all connections and joins its thread.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    board: Arc<Board>,
    thread: Option<JoinHandle<()>>,
}

impl Proxy {
    /// Starts a proxy to `target` on a free loopback port. Nothing needs to listen at the target yet.
    #[must_use]
    pub fn start(target: SocketAddr) -> Self {
        let listener = listen();
        let address = listener.local_addr().expect("the proxy's own address");
        let (board, waker) = Board::new();
        let board = Arc::new(board);
        let thread = std::thread::Builder::new()
            .name(format!("proxy:{}", address.port()))
            .spawn({
                let board = Arc::clone(&board);
                move || thread::run(&board, &waker, listener, target)
            })
            .expect("the proxy's thread");
        Self {
            address,
            board,
            thread: Some(thread),
        }
    }

    /// The address for clients.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The URL for clients, without TLS and credentials.
    #[must_use]
    pub fn url(&self) -> String {
        format!("redis://{}", self.address)
    }

    /// Changes one direction of all connections, open and new.
    pub fn switch(&self, direction: Direction, link: Link) {
        self.board.change(|orders| match direction {
            Direction::ToClient => orders.to_client = link,
            Direction::ToServer => orders.to_server = link,
        });
    }

    /// Changes both directions of all connections.
    pub fn switch_both(&self, link: Link) {
        self.board.change(|orders| {
            orders.to_client = link;
            orders.to_server = link;
        });
    }

    /// Changes what happens to new connections.
    pub fn switch_door(&self, door: Door) {
        self.board.change(|orders| orders.door = door);
    }

    /// Removes all faults: held bytes arrive, and new connections are relayed.
    pub fn heal(&self) {
        self.board.change(|orders| {
            orders.to_client = Link::Pass;
            orders.to_server = Link::Pass;
            orders.door = Door::Forward;
        });
    }

    /// Ends all open connections, including held ones. Bytes in flight are lost.
    pub fn cut(&self, cut: Cut) {
        self.board.change(|orders| orders.cut = Some(cut));
    }

    /// Forgets all open connections, like a firewall after a restart: bytes of both peers are lost, and neither peer is told. New
    /// connections are relayed.
    pub fn forget(&self) {
        self.board.change(|orders| orders.forget = true);
    }

    /// How many connections were accepted since the start.
    #[must_use]
    pub fn accepted(&self) -> u64 {
        self.board.figures().accepted
    }

    /// How many connections are open, held ones included.
    #[must_use]
    pub fn open(&self) -> usize {
        self.board.figures().open
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.board.stop();
        if let Some(thread) = self.thread.take() {
            // A panic of the thread has been printed; a second one in a drop would abort the other tests.
            let _ = thread.join();
        }
    }
}

/// A port that stays reserved while the door refuses connections; see [`ports`].
fn listen() -> TcpListener {
    loop {
        if let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, ports::free())) {
            return listener;
        }
    }
}
