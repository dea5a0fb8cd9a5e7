//! A loop with threads that needs only `std`. One thread owns the client. Each connection has one thread that reads, and one that
//! writes.
//!
//! `cargo run -p quorlock-core --example threads -- FILE TIMES HOLD_MS LEASE_MS HOST:PORT [HOST:PORT ...]`
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::wildcard_enum_match_arm,
    reason = "an example is the caller that owns the clock and the threads"
)]

mod counter;

use core::time::Duration;
use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::thread;

use counter::{Failure, Order, Work};
use quorlock_clock::Clock;
use quorlock_core::{Conn, CoreClient, Event, Output};

/// The capacity of the loop's inbox. If a node sends without end, its reader has to wait, and the loop still renews its locks.
const INBOX: usize = 256;

/// What other threads tell the loop.
enum News {
    Closed(Conn, io::Error),
    Connected(Conn, Writer),
    Order(Order),
    Received(Conn, Vec<u8>),
}

/// Takes bytes for a connection. Dropping it closes the connection.
struct Writer(Sender<Vec<u8>>, TcpStream);

impl Writer {
    /// Starts a thread that writes. If the loop did that, one full socket would stop all locks.
    fn new(stream: &TcpStream) -> io::Result<Self> {
        let ((bytes, queue), mut to) = (channel::<Vec<u8>>(), stream.try_clone()?);
        // a failed write is followed by a failed read
        thread::spawn(move || queue.iter().try_for_each(|bytes| to.write_all(&bytes)));
        Ok(Self(bytes, stream.try_clone()?))
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // both threads end
        let _ = self.1.shutdown(Shutdown::Both);
    }
}

/// Connects, then reads to the end.
fn read(conn: Conn, address: &str, news: &SyncSender<News>) -> Result<!, io::Error> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    // an error means that the loop has ended
    let _ = news.send(News::Connected(conn, Writer::new(&stream)?));
    let mut bytes = [0; 4096];
    loop {
        match stream.read(&mut bytes)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            len => {
                let bytes = bytes.get(..len).unwrap_or(&bytes).to_vec();
                let _ = news.send(News::Received(conn, bytes));
            }
        }
    }
}

fn main() -> Result<(), Failure> {
    let (work, clock) = (Work::from_arguments()?, Clock::new());
    let (nodes, client) = (
        work.nodes.clone(),
        CoreClient::new(work.config()?, clock.now())?,
    );
    let ((news, inbox), (told, events)) = (sync_channel(INBOX), channel());
    let orders = news.clone();
    thread::spawn(move || {
        let Err(error) = drive(client, clock, &nodes, (&news, &inbox), &told);
        eprintln!("{error}");
    });
    // an error means that the loop has ended
    let order = |order| drop(orders.send(News::Order(order)));
    work.run(clock, order, &events)
}

/// Moves bytes between the client and its connections, and sleeps until there is something to do.
fn drive(
    mut client: CoreClient,
    clock: Clock,
    nodes: &[String],
    (news, inbox): (&SyncSender<News>, &Receiver<News>),
    told: &Sender<Event>,
) -> Result<!, Failure> {
    // `None` while its thread connects
    let mut streams: HashMap<Conn, Option<Writer>> = HashMap::new();
    loop {
        let until = loop {
            match client.poll() {
                Output::Connect(conn) => {
                    let address = nodes
                        .get(conn.node().index())
                        .ok_or("no such node")?
                        .clone();
                    streams.insert(conn, None);
                    let news = news.clone();
                    thread::spawn(move || {
                        let Err(error) = read(conn, &address, &news);
                        let _ = news.send(News::Closed(conn, error));
                    });
                }
                Output::Disconnect(conn) => drop(streams.remove(&conn)),
                Output::Event(event) => told.send(event)?,
                // without probes, the client replaces a dead connection later
                Output::Probe(_) => {}
                Output::Write(conn) => {
                    let stream = streams.get_mut(&conn).and_then(Option::as_mut);
                    let Writer(queue, _) = stream.ok_or("no such stream")?;
                    // the client limits its open commands, and so this queue
                    let _ = client.write(conn, |it| queue.send(it.to_vec()).map(|()| it.len()));
                }
                Output::Sleep(until) => break until,
            }
        };
        let wait = until.map_or(Duration::MAX, |at| at.duration_since(clock.now()));
        let first = match inbox.recv_timeout(wait) {
            Err(RecvTimeoutError::Timeout) => None,
            news => Some(news?),
        };
        // pass on everything that has arrived, before a timeout counts
        for news in first.into_iter().chain(inbox.try_iter().take(INBOX)) {
            let now = clock.now();
            match news {
                News::Closed(conn, error) => {
                    client.handle_disconnected(now, conn, &error.to_string());
                    streams.remove(&conn);
                }
                News::Connected(conn, stream) => match streams.get_mut(&conn) {
                    Some(place) => {
                        *place = Some(stream);
                        client.handle_connected(now, conn);
                    }
                    // the client no longer waits for this connection
                    None => drop(stream),
                },
                News::Order(order) => order.carry_out(&mut client, now)?,
                News::Received(conn, bytes) => client.handle_input(now, conn, &bytes),
            }
        }
        client.handle_timeout(clock.now());
    }
}
