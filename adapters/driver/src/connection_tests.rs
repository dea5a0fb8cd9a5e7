#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use core::task::Waker;
use core::time::Duration;
use std::collections::VecDeque;

use super::*;

/// A peer that follows a script and then stays silent.
#[derive(Default)]
struct Script {
    reads: VecDeque<io::Result<&'static [u8]>>,
    writes: VecDeque<io::Result<usize>>,
}

impl Stream for Script {
    fn poll_read(&mut self, _: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let Some(read) = self.reads.pop_front() else {
            return Poll::Pending;
        };
        Poll::Ready(read.map(|bytes| {
            buffer
                .get_mut(..bytes.len())
                .unwrap()
                .copy_from_slice(bytes);
            bytes.len()
        }))
    }

    fn poll_write(&mut self, _: &mut Context<'_>, _: &[u8]) -> Poll<io::Result<usize>> {
        self.writes.pop_front().map_or(Poll::Pending, Poll::Ready)
    }
}

fn connection(script: Script) -> Transport {
    let place = Target::Fixed(Address::Unix("/s".into()));
    let mut connection = Transport::new(place, false, 0);
    connection.state = SocketState::Up(Box::new(script));
    connection.output.extend_from_slice(b"request");
    connection.wake();
    connection
}

fn receive(connection: &mut Transport) -> TransportEvents {
    let mut cx = Context::from_waker(Waker::noop());
    connection.receive(&mut cx, &mut vec![0; 16 * 1024], Instant::now());
    connection.take_news()
}

/// Returns whether the socket has accepted bytes.
fn send(connection: &mut Transport) -> bool {
    let before = connection.output.len();
    connection.send(&mut Context::from_waker(Waker::noop()));
    connection.output.len() < before
}

#[test]
fn after_a_failed_write_the_last_words_are_read_first() {
    let words: &[u8] = b"-ERR max number of clients reached\r\n";
    let mut connection = connection(Script {
        reads: [Ok(words)].into(),
        writes: [Ok(3), Err(io::ErrorKind::BrokenPipe.into())].into(),
    });
    assert!(send(&mut connection));
    assert_eq!(connection.output, b"uest"[..]);
    assert!(!connection.is_read());
    let news = receive(&mut connection);
    assert_eq!(connection.input, words);
    assert_eq!(news.failed.as_deref(), Some("broken pipe"));
    assert!(
        !send(&mut connection),
        "nothing is written to what is broken"
    );
}

#[test]
fn the_end_of_the_stream_comes_after_what_was_sent() {
    let mut connection = connection(Script {
        reads: [Ok(&b"+O"[..]), Ok(b"K\r\n"), Ok(b"")].into(),
        ..Script::default()
    });
    let news = receive(&mut connection);
    assert_eq!(connection.input, b"+OK\r\n"[..]);
    let reason = "the server closed the connection";
    assert!(!news.connected);
    assert_eq!(news.failed.as_deref(), Some(reason));
}

#[test]
fn a_write_that_waits_does_not_keep_from_reading() {
    let mut connection = connection(Script {
        reads: [Ok(&b"+OK\r\n"[..])].into(),
        ..Script::default()
    });
    assert!(!send(&mut connection));
    receive(&mut connection);
    assert_eq!(connection.input, b"+OK\r\n"[..]);
    assert!(connection.is_read());
}

#[test]
fn a_peer_that_never_stops_is_left_for_the_others_after_a_while() {
    let chunk: &[u8] = &[b'x'; 1_000];
    let chunks = 100;
    let mut connection = connection(Script {
        reads: (0..chunks).map(|_| Ok(chunk)).collect(),
        ..Script::default()
    });
    receive(&mut connection);
    let first = connection.input.len();
    assert!(connection.is_read() && connection.rests());
    assert!(
        (READ_PER_WAKE..READ_PER_WAKE + chunk.len()).contains(&first),
        "{first}"
    );
    connection.wake();
    receive(&mut connection);
    assert_eq!(connection.input.len(), chunks * chunk.len());
    assert!(connection.is_read() && !connection.rests());
}

/// Reads chunks of 16 kB until the connection gives up or has read a thousand of them, which is more than [`FLOOD`]. Returns
/// how many it has read.
fn chunks_until_left(mut between: impl FnMut(&mut Transport, &mut Instant)) -> usize {
    const CHUNK: &[u8] = &[b'x'; 16 * 1024];
    let mut connection = connection(Script::default());
    let mut now = Instant::now();
    let mut cx = Context::from_waker(Waker::noop());
    for count in 1..=1_000 {
        connection.state = SocketState::Up(Box::new(Script {
            reads: [Ok(CHUNK)].into(),
            writes: [Ok(connection.output.len())].into(),
        }));
        connection.wake();
        connection.receive(&mut cx, &mut vec![0; CHUNK.len()], now);
        if let Some(reason) = connection.take_news().failed {
            assert!(reason.contains("far more than"), "{reason}");
            return count;
        }
        between(&mut connection, &mut now);
    }
    1_000
}

#[test]
fn a_node_that_floods_is_left_and_an_honest_one_is_not() {
    assert_eq!(chunks_until_left(|_, _| {}), 129);
    // the client writes as much as the node sends
    let asked = |connection: &mut Transport, _: &mut Instant| {
        connection.output.extend_from_slice(&[b'x'; 16 * 1024]);
        send(connection);
    };
    assert_eq!(chunks_until_left(asked), 1_000);
    // the node pauses for longer than it sends
    let pausing = |_: &mut Transport, now: &mut Instant| *now += Duration::from_millis(3);
    assert_eq!(chunks_until_left(pausing), 1_000);
}

#[test]
fn what_belongs_to_an_old_connection_is_forgotten() {
    let mut connection = connection(Script {
        reads: [Ok(&b"+half"[..])].into(),
        ..Script::default()
    });
    let mut cx = Context::from_waker(Waker::noop());
    connection.receive(&mut cx, &mut [0; 100], Instant::now());
    assert_eq!(connection.input, b"+half"[..]);
    connection.disconnect();
    assert!(connection.input.is_empty() && connection.output.is_empty());
    let news = receive(&mut connection);
    assert!(connection.input.is_empty() && news.failed.is_none());
    assert!(!news.connected && !news.probed && news.credentials.is_none());
}
