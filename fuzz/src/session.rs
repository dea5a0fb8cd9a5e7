//! Any bytes of a server or a sentinel for one connection.

use core::time::Duration;
use std::collections::VecDeque;

use arbitrary::{Arbitrary, Unstructured};
use bytes::BytesMut;
use quorlock_core::sentinel::{NamedPrimary, Sentinel, SentinelError};
use quorlock_core::server::script;
use quorlock_core::session::{Received, Session};
use quorlock_core::{Credentials, Instant, NodeConfig};
use quorlock_resp::{DecodeLimits, encode};

use crate::tree::Tree;

#[derive(Arbitrary, Debug)]
enum Step<'a> {
    /// Any bytes, in pieces of the given length.
    Bytes(u8, &'a [u8]),
    /// Valid replies until the handshake is done.
    Greet,
    Reopen,
    /// A valid reply, whatever the command was.
    Reply(Tree),
    Send,
}

const LIMITS: DecodeLimits = DecodeLimits {
    depth: 16,
    elements: 256,
    bulk: 320,
    line: 128,
    frame: 512,
};

/// Runs a session, or reads the replies of a sentinel. For a session, checks that
/// - the tag (`ticket`) of each command comes back exactly once, in order, with its reply or when the connection ends;
/// - the session becomes ready once for each connection;
/// - unread input is at most one unfinished frame.
pub fn check(input: &[u8]) {
    let mut source = Unstructured::new(input);
    if bool::arbitrary(&mut source).unwrap_or(false) {
        let _too_short = check_sentinel(&mut source);
        return;
    }
    let mut run = Run::new();
    while !source.is_empty()
        && let Ok(step) = Step::arbitrary(&mut source)
    {
        run.step(step);
    }
    run.reopen();
}

struct Run {
    session: Session<u32>,
    now: Instant,
    next_ticket: u32,
    /// Open tickets, the oldest first.
    asked: VecDeque<u32>,
}

/// The largest number of commands in a handshake: those about the server and the user, and one for each preloaded script.
const MOST_QUESTIONS: usize = 16 + script::PRELOADED.len();

impl Run {
    fn new() -> Self {
        let mut run = Self {
            session: Session::new(NodeConfig::new("a"), LIMITS),
            now: Instant::ORIGIN,
            next_ticket: 0,
            asked: VecDeque::new(),
        };
        run.session.open(run.now);
        run
    }

    fn step(&mut self, step: Step<'_>) {
        self.now += Duration::from_millis(1);
        match step {
            Step::Bytes(length, bytes) => {
                for piece in bytes.chunks(usize::from(length) + 1) {
                    self.receive(piece);
                }
            }
            Step::Greet => self.greet(),
            Step::Reopen => self.reopen(),
            Step::Reply(tree) => {
                let mut reply = BytesMut::new();
                tree.write(&mut reply);
                self.receive(&reply);
            }
            Step::Send if self.session.is_ready() => {
                self.session
                    .send(self.now, self.next_ticket, b"*1\r\n$4\r\nTIME\r\n");
                self.asked.push_back(self.next_ticket);
                self.next_ticket += 1;
            }
            Step::Send => {}
        }
        let waiting = self.session.waiting_since();
        assert_eq!(waiting.is_some(), self.session.in_flight() > 0);
        assert!(waiting.is_none_or(|since| since <= self.now));
        // the socket accepts a part of the bytes, or nothing
        let room = self.now.as_nanos() as usize / 1_000_000 % 7;
        let Ok(()) = self.session.write(self.now, |bytes| {
            assert!(!bytes.is_empty());
            Ok::<_, !>(bytes.len().min(room))
        });
        assert!(room > 0 || !self.session.wants_to_write());
    }

    /// Answers all commands of a new handshake.
    fn greet(&mut self) {
        if self.session.is_ready() {
            return;
        }
        self.reopen();
        for _ in 0..MOST_QUESTIONS {
            self.receive(b"+OK\r\n");
            if self.session.is_ready() {
                return;
            }
        }
        panic!("the handshake does not end");
    }

    fn receive(&mut self, bytes: &[u8]) {
        let was_ready = self.session.is_ready();
        let asked = &mut self.asked;
        let mut became_ready = 0;
        let result = self
            .session
            .receive(self.now, bytes, |received| match received {
                // the session has no subscription, but a server may send anything
                Received::ChannelEnded(_) | Received::Message(..) => {}
                Received::Ready => became_ready += 1,
                Received::Reply(ticket, _, _) => {
                    assert_eq!(asked.pop_front(), Some(ticket));
                }
            });
        let expected = u8::from(!was_ready && self.session.is_ready());
        assert_eq!(became_ready, expected, "times ready");
        if result.is_err() {
            self.reopen();
            return;
        }
        if self.session.is_ready() {
            assert_eq!(self.asked.len(), self.session.in_flight());
        }
        let unread = self.session.unread();
        // the decoder checks the length of a frame only at the end of a line
        assert!(unread <= LIMITS.frame + LIMITS.line + 3, "{unread}");
    }

    /// The connection ends, and another one begins.
    fn reopen(&mut self) {
        let left: Vec<u32> = self.session.close().collect();
        let owed: Vec<u32> = self.asked.drain(..).collect();
        assert_eq!(left, owed, "unanswered tickets");
        assert_eq!(self.session.in_flight(), 0);
        self.session.open(self.now);
    }
}

/// Checks that a sentinel's replies give the same result in pieces as in one, and that its epoch never falls.
fn check_sentinel(source: &mut Unstructured<'_>) -> arbitrary::Result<()> {
    let (has_password, length): (bool, u8) = source.arbitrary()?;
    let mut stream = BytesMut::new();
    while !source.is_empty() {
        SentinelReply::arbitrary(source)?.write(&mut stream);
    }
    let read = |length: usize| {
        let mut sentinel = Sentinel::new("orders");
        if has_password {
            let (username, password) = (None, "secret".into());
            sentinel = sentinel.with_credentials(Credentials { username, password });
        }
        let (mut input, mut last) = (BytesMut::new(), None::<NamedPrimary>);
        for piece in stream.chunks(length) {
            input.extend_from_slice(piece);
            if let Some(primary) = sentinel.receive(&mut input)? {
                assert!(last.is_none_or(|last| last.epoch <= primary.epoch));
                last = Some(primary);
            }
        }
        Ok::<_, SentinelError>((last, sentinel.reports_changes(), input))
    };
    assert_eq!(read(usize::from(length) + 1), read(usize::MAX));
    Ok(())
}

#[derive(Arbitrary, Debug)]
enum SentinelReply<'a> {
    Address(&'a str, u16),
    Any(Tree),
    Bytes(&'a [u8]),
    Epoch(u64),
    Promotion(&'a str, u16),
    Switch(&'a str, u16),
}

impl SentinelReply<'_> {
    fn write(&self, out: &mut BytesMut) {
        let (first, last): (&[&str], String) = match self {
            Self::Address(host, port) => (&[host], port.to_string()),
            Self::Any(tree) => return tree.write(out),
            Self::Bytes(bytes) => return out.extend_from_slice(bytes),
            Self::Epoch(epoch) => (&["name", "orders", "config-epoch"], epoch.to_string()),
            Self::Promotion(host, port) => (
                &["message", "+promoted-slave"],
                format!("slave label {host} {port} @ orders old 1"),
            ),
            Self::Switch(host, port) => (
                &["message", "+switch-master"],
                format!("orders old 1 {host} {port}"),
            ),
        };
        let words = first.iter().copied().chain([last.as_str()]);
        // an array of strings looks like a command
        encode::command(out, &words.map(str::as_bytes).collect::<Vec<_>>());
    }
}
