//! The core in an event loop of one's own: `drive` is all that mio needs.
//!
//! `cargo run -p quorlock-core --example mio -- FILE TIMES HOLD_MS LEASE_MS IP:PORT [IP:PORT ...]`
//!
//! It takes no host names, because looking one up would block the loop.
#![allow(
    clippy::cast_possible_truncation,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "an example is the caller that owns the clock, the threads and the buffers; a token has 64 bits"
)]

mod counter;

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use counter::{Failure, Order, Work};
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token, Waker};
use quorlock_clock::Clock;
use quorlock_core::{Conn, CoreClient, Event, Output};

/// Another thread has orders. All other tokens are connections.
const ORDERS: Token = Token(usize::MAX);

const BOTH: Interest = Interest::READABLE.add(Interest::WRITABLE);

fn main() -> Result<(), Failure> {
    let (work, clock) = (Work::from_arguments()?, Clock::new());
    let (nodes, client) = (
        work.nodes.clone(),
        CoreClient::new(work.config()?, clock.now())?,
    );
    let poll = Poll::new()?;
    let waker = Waker::new(poll.registry(), ORDERS)?;
    let ((orders, inbox), (news, events)) = (channel(), channel());
    thread::spawn(move || {
        let Err(error) = drive(client, clock, poll, &nodes, &inbox, &news);
        eprintln!("{error}");
    });
    // an error means that the loop has ended
    let order = |order| drop(orders.send(order).map(|()| waker.wake()));
    work.run(clock, order, &events)
}

/// Moves bytes between the client and its sockets, and sleeps until there is something to do.
fn drive(
    mut client: CoreClient,
    clock: Clock,
    mut poll: Poll,
    nodes: &[String],
    orders: &Receiver<Order>,
    news: &Sender<Event>,
) -> Result<!, Failure> {
    let mut sockets: HashMap<Conn, TcpStream> = HashMap::new();
    let (mut ready, mut bytes) = (Events::with_capacity(64), [0; 4096]);
    loop {
        let until = loop {
            match client.poll() {
                Output::Connect(conn) => {
                    let address = nodes.get(conn.node().index()).ok_or("no such node")?;
                    match TcpStream::connect(address.parse()?) {
                        Ok(mut socket) => {
                            let token = Token(conn.to_bits() as usize);
                            poll.registry().register(&mut socket, token, BOTH)?;
                            sockets.insert(conn, socket);
                        }
                        // for example, there is no route at the moment
                        Err(error) => {
                            client.handle_disconnected(clock.now(), conn, &error.to_string());
                        }
                    }
                }
                Output::Disconnect(conn) => drop(sockets.remove(&conn)),
                Output::Event(event) => news.send(event)?,
                // dead connections are replaced without it as well, only later
                Output::Probe(_) => {}
                Output::Write(conn) => {
                    let socket = sockets.get_mut(&conn).ok_or("no such socket")?;
                    // a failed write is followed by a failed read
                    let _ = client.write(conn, |bytes| zero_if_full(socket.write(bytes)));
                }
                Output::Sleep(until) => break until,
            }
        };
        match poll.poll(&mut ready, until.map(|at| at.duration_since(clock.now()))) {
            // a signal, such as the one after Ctrl-Z and `fg`
            Err(error) if error.kind() == io::ErrorKind::Interrupted => ready.clear(),
            polled => polled?,
        }
        for event in &ready {
            let conn = Conn::from_bits(event.token().0 as u64);
            let Some(socket) = sockets.get_mut(&conn) else {
                let mut orders = orders.try_iter();
                orders.try_for_each(|order| order.carry_out(&mut client, clock.now()))?;
                continue;
            };
            // a socket is writable after a failed connect too; the read then has the reason
            if event.is_writable() && !event.is_error() {
                // a command is one small write that must not wait for the next one
                let _ = socket.set_nodelay(true);
                client.handle_connected(clock.now(), conn);
                client.handle_writable(conn);
            }
            for reads in 0.. {
                // a node that sends without end must not stop the loop; mio reports the rest after `reregister`
                if reads == 64 {
                    poll.registry().reregister(socket, event.token(), BOTH)?;
                    break;
                }
                let end = match socket.read(&mut bytes) {
                    Ok(len @ 1..) => {
                        client.handle_input(clock.now(), conn, &bytes[..len]);
                        continue;
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    end => end.map_or_else(|error| error.to_string(), |_| "it was closed".into()),
                };
                client.handle_disconnected(clock.now(), conn, &end);
                sockets.remove(&conn);
                break;
            }
        }
        client.handle_timeout(clock.now());
    }
}

/// To the client, a socket that would block has taken 0 bytes.
fn zero_if_full(written: io::Result<usize>) -> io::Result<usize> {
    match written {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
        written => written,
    }
}
