//! One connection to a node: the handshake, then commands and their replies in order. It keeps no state of locks.
//!
//! A session carries a tag of any type `T` with each command. It returns the tag with the reply, or from `close`. Tags leave the
//! queue in order, so a reply can never belong to the wrong command. Call `close` before the next `open`, because `open` drops
//! the tags that are left.

pub(crate) mod handshake;
pub(crate) mod health;
pub(crate) mod other_server;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::fmt;

use bytes::{Buf, BytesMut};
use quorlock_resp::{DecodeError, DecodeErrorKind, DecodeLimits, Decoder, Value};

pub use handshake::SessionError;
use handshake::{Handshake, Identity, Needs};
use other_server::OtherServer;

use crate::config::{Credentials, NodeConfig};
use crate::nodes::server_info::ServerInfo;
use crate::time::Instant;
use crate::wire::command::PING;

/// `HELLO 3`, sent after each unsubscribe so that its reply marks the end of the answer. The push can't mark the end: if a slot
/// has just moved away, the server sends a `sunsubscribe` push on its own, and may then answer our command with `MOVED` (valkey
/// #1066). `HELLO` needs no permission, and no other reply is a map.
const MARKER: &[u8] = b"*2\r\n$5\r\nHELLO\r\n$1\r\n3\r\n";

/// Encodes and decodes for one node, on one connection at a time. [`open`](Self::open) starts the next connection.
pub struct Session<T> {
    config: NodeConfig,
    pub(crate) needs: Needs,
    decoder: Decoder,
    handshake: Option<Handshake>,
    /// For each recent server, the last connection that has completed its handshake. The newest comes first.
    pub(crate) identities: Vec<Identity>,
    /// What the server has reported about itself on this connection.
    info: ServerInfo,
    queue: VecDeque<Expected<T>>,
    /// The first part of a reply that is not complete yet.
    input: BytesMut,
    out: BytesMut,
    /// How many of the last commands in `queue` were added since the last call of `write`. Earlier commands may still be in `out`
    /// if the socket was full.
    unwritten: usize,
    /// Whether the socket accepts no more bytes for now.
    is_full: bool,
    ready: bool,
    answered: Instant,
}

/// A command that is not answered yet.
#[derive(Debug)]
struct Expected<T> {
    sent: Instant,
    kind: CommandKind<T>,
}

#[derive(Debug)]
enum CommandKind<T> {
    Command(T),
    Handshake,
    /// A `PING` whose answer does not matter.
    Nudge,
    /// Answered by a push.
    Subscribe(T),
    /// Answered by pushes or by one error, and then by the reply to [`MARKER`].
    Unsubscribe {
        channel: Box<[u8]>,
        was_refused: bool,
    },
}

/// What a session has read.
#[derive(Clone, Copy, Debug)]
pub enum Received<'a, T> {
    /// The server sends no more messages on this channel of a hash slot, because the slot has left the node.
    ChannelEnded(&'a [u8]),
    /// A message on a channel: first the channel, then the message.
    Message(&'a [u8], &'a [u8]),
    /// The handshake has succeeded: the session accepts commands.
    Ready,
    /// The tag of a command, its reply, and when the command was sent.
    Reply(T, Value<'a>, Instant),
}

impl<T> Session<T> {
    /// A session without a connection.
    #[must_use]
    pub fn new(config: NodeConfig, limits: DecodeLimits) -> Self {
        Self {
            config,
            needs: Needs::default(),
            decoder: Decoder::new(limits),
            handshake: None,
            identities: Vec::new(),
            info: ServerInfo::default(),
            queue: VecDeque::new(),
            input: BytesMut::new(),
            out: BytesMut::new(),
            unwritten: 0,
            is_full: false,
            ready: false,
            answered: Instant::ORIGIN,
        }
    }

    /// Sets the credentials for the next handshake.
    pub fn set_credentials(&mut self, credentials: Credentials) {
        self.config.credentials = Some(credentials);
    }

    /// Starts the handshake on a new connection.
    pub fn open(&mut self, now: Instant) {
        self.decoder.reset();
        self.queue.clear();
        self.input.clear();
        self.out.clear();
        self.unwritten = 0;
        self.is_full = false;
        self.ready = false;
        self.answered = now;
        let handshake = Handshake::start(&self.config, self.needs, &mut self.out);
        self.handshake = Some(handshake);
        self.expect(now, CommandKind::Handshake);
    }

    /// The connection has ended. Returns the tags of the pending commands, in the order in which they were sent.
    pub fn close(&mut self) -> impl Iterator<Item = T> + use<T> {
        self.ready = false;
        self.info = ServerInfo::default();
        self.handshake = None;
        self.input.clear();
        self.out.clear();
        self.unwritten = 0;
        let unanswered = core::mem::take(&mut self.queue).into_iter();
        unanswered.filter_map(|expected| match expected.kind {
            CommandKind::Command(tag) | CommandKind::Subscribe(tag) => Some(tag),
            CommandKind::Handshake | CommandKind::Nudge | CommandKind::Unsubscribe { .. } => None,
        })
    }

    /// Sends an encoded command. Call this only after [`is_ready`](Self::is_ready) has returned true.
    pub fn send(&mut self, now: Instant, tag: T, command: &[u8]) {
        self.out.extend_from_slice(command);
        self.expect(now, CommandKind::Command(tag));
    }

    /// Sends the command that `encode` appends.
    pub(crate) fn send_with(&mut self, now: Instant, tag: T, encode: impl FnOnce(&mut BytesMut)) {
        encode(&mut self.out);
        self.expect(now, CommandKind::Command(tag));
    }

    /// Sends an encoded `SUBSCRIBE` or `SSUBSCRIBE` for one channel. The server answers with a push.
    pub fn send_subscribe(&mut self, now: Instant, tag: T, command: &[u8]) {
        self.out.extend_from_slice(command);
        self.expect(now, CommandKind::Subscribe(tag));
    }

    /// Sends an encoded `UNSUBSCRIBE` or `SUNSUBSCRIBE` for one channel. The session does not pass its answer on.
    pub fn send_unsubscribe(&mut self, now: Instant, command: &[u8]) {
        self.out.extend_from_slice(command);
        self.out.extend_from_slice(MARKER);
        let kind = CommandKind::Unsubscribe {
            channel: first_argument(command).unwrap_or_default(),
            was_refused: false,
        };
        self.expect(now, kind);
    }

    /// Whether the server [needs nudges](ServerInfo::needs_nudges). Unlike [`info`](Self::info), this works during the handshake.
    pub(crate) fn needs_nudges(&self) -> bool {
        let info = self.handshake.as_ref().map_or(&self.info, |it| &it.info);
        info.needs_nudges
    }

    /// Sends a `PING`, even during the handshake. The session does not pass its answer on.
    pub(crate) fn nudge(&mut self, now: Instant) {
        self.out.extend_from_slice(PING);
        self.expect(now, CommandKind::Nudge);
    }

    /// Notes that the command just appended to `out` needs an answer.
    fn expect(&mut self, sent: Instant, kind: CommandKind<T>) {
        self.unwritten += 1;
        self.queue.push_back(Expected { sent, kind });
    }

    /// Reads bytes from the server, and calls `on` for everything that is complete. The session keeps the rest.
    ///
    /// # Errors
    /// The connection must be closed. Everything before the error was passed to `on`.
    pub fn receive(
        &mut self,
        now: Instant,
        bytes: &[u8],
        on: impl FnMut(Received<'_, T>),
    ) -> Result<(), SessionError> {
        let mut input = core::mem::take(&mut self.input);
        let result = if input.is_empty() {
            let (read, result) = self.read(now, bytes, on);
            input.extend_from_slice(bytes.get(read..).unwrap_or_default());
            result
        } else {
            input.extend_from_slice(bytes);
            let (read, result) = self.read(now, &input, on);
            input.advance(read);
            result
        };
        self.input = input;
        result
    }

    /// Reads every complete reply from the start of `input`. Returns how many bytes they had.
    fn read(
        &mut self,
        now: Instant,
        input: &[u8],
        mut on: impl FnMut(Received<'_, T>),
    ) -> (usize, Result<(), SessionError>) {
        let mut consumed = 0;
        let result = loop {
            let rest = input.get(consumed..).unwrap_or_default();
            let reply = match self.decoder.decode(rest) {
                Ok(Some(reply)) => reply,
                Ok(None) => break Ok(()),
                Err(error) => break Err(self.explain(error, rest)),
            };
            consumed += reply.len();
            if reply.is_push() {
                read_push(&mut self.queue, reply.value(), &mut on);
                continue;
            }
            self.answered = now;
            let Some(Expected { mut kind, sent }) = self.queue.pop_front() else {
                break Err(SessionError::Unasked);
            };
            match kind {
                // a server refuses a subscription with an error, which is no push
                CommandKind::Command(tag) | CommandKind::Subscribe(tag) => {
                    on(Received::Reply(tag, reply.value(), sent));
                    continue;
                }
                CommandKind::Unsubscribe { .. } if matches!(reply.value(), Value::Map(_)) => {
                    continue;
                }
                CommandKind::Unsubscribe {
                    ref mut was_refused,
                    ..
                } if !*was_refused && reply.value().as_error().is_some() => {
                    *was_refused = true;
                    self.queue.push_front(Expected { sent, kind });
                    continue;
                }
                CommandKind::Unsubscribe { .. } => break Err(SessionError::Unasked),
                CommandKind::Nudge => continue,
                CommandKind::Handshake => {}
            }
            let Some(handshake) = &mut self.handshake else {
                break Err(SessionError::Unasked);
            };
            let (config, previous, out) = (&self.config, &self.identities, &mut self.out);
            let others = handshake.in_flight().saturating_sub(1);
            let progress = handshake.handle_reply(sent, now, reply.value(), config, previous, out);
            let asked = handshake.in_flight().saturating_sub(others);
            self.unwritten += asked;
            self.queue.extend((0..asked).map(|_| Expected {
                sent: now,
                kind: CommandKind::Handshake,
            }));
            match progress {
                Err(error) => break Err(error),
                Ok(false) => {}
                Ok(true) => {
                    handshake.remember(&mut self.identities);
                    self.info = core::mem::take(&mut handshake.info);
                    self.handshake = None;
                    self.ready = true;
                    on(Received::Ready);
                }
            }
        };
        (consumed, result)
    }

    /// Whether there are bytes to write, and the socket is not known to be full.
    #[must_use]
    pub fn wants_to_write(&self) -> bool {
        !self.is_full && !self.out.is_empty()
    }

    /// Passes the bytes to write to `sink` until none are left or the socket is full. `sink` returns how many bytes it has taken;
    /// 0 means that the socket is full. The session keeps the rest.
    ///
    /// # Errors
    /// Those of `sink`. They stop the writing, as a full socket does.
    pub fn write<E>(
        &mut self,
        now: Instant,
        mut sink: impl FnMut(&[u8]) -> Result<usize, E>,
    ) -> Result<(), E> {
        self.is_full = true;
        // from now on the server has time to answer
        for expected in self.queue.iter_mut().rev().take(self.unwritten) {
            expected.sent = now;
        }
        self.unwritten = 0;
        while !self.out.is_empty() {
            let taken = sink(&self.out)?;
            if taken == 0 {
                return Ok(());
            }
            self.out.advance(taken.min(self.out.len()));
        }
        self.is_full = false;
        Ok(())
    }

    /// The socket accepts bytes again.
    pub const fn handle_writable(&mut self) {
        self.is_full = false;
    }

    /// Whether the oldest pending command was added after the last call of `write`. A command that is stuck behind a full socket
    /// counts as written.
    #[must_use]
    pub fn is_unwritten(&self) -> bool {
        self.unwritten > 0 && self.unwritten == self.queue.len()
    }

    /// The name of the node.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.config.name
    }

    /// Whether the handshake has succeeded, so that the session accepts commands.
    #[must_use]
    pub const fn is_ready(&self) -> bool {
        self.ready
    }

    /// What the server has reported about itself on this connection.
    #[must_use]
    pub const fn info(&self) -> &ServerInfo {
        &self.info
    }

    /// The error for `input` that is not RESP. If it is the first answer, the server speaks another protocol.
    fn explain(&self, error: DecodeError, input: &[u8]) -> SessionError {
        if error.kind() == DecodeErrorKind::Type && !self.has_answered() {
            OtherServer::of(input).into()
        } else {
            error.into()
        }
    }

    /// Whether the server has answered anything on this connection.
    fn has_answered(&self) -> bool {
        let handshake = self.handshake.as_ref();
        !handshake.is_some_and(Handshake::awaits_hello_reply)
    }

    /// The reason why the connection has ended, for the user. Adds a hint if the server never answered: TLS ports and proxies
    /// such as twemproxy just hang up.
    #[must_use]
    pub fn explain_end(&self, reason: &str) -> Box<str> {
        if self.has_answered() || !self.identities.is_empty() || self.config.tls {
            return reason.into();
        }
        alloc::format!(
            "the server hung up without an answer ({reason}). If that port uses TLS, write rediss:// or rediss+sentinel:// in the \
             URL. If it is a proxy, its server may be down or full, or it may not pass on all commands, like twemproxy"
        )
        .into()
    }

    /// Why the handshake is not complete at its deadline, for the user.
    fn explain_timeout(&self) -> &'static str {
        if self.has_answered() {
            "the handshake took too long: the server may be slow or far away, its writes may be paused, or the network may \
             drop large packets"
        } else if !self.identities.is_empty() || self.config.tls {
            "it did not answer in time"
        } else {
            "it did not answer in time: does Redis or Valkey listen there, and without TLS?"
        }
    }

    /// The number of bytes of a reply that is not complete yet.
    #[must_use]
    pub fn unread(&self) -> usize {
        self.input.len()
    }

    /// The number of commands that are not answered yet.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.queue.len()
    }

    /// When the oldest pending command was sent.
    #[must_use]
    pub fn waiting_since(&self) -> Option<Instant> {
        // Nudges do not count. Otherwise each nudge to a distant server would cause the next one, and could stall the node.
        let counts = |it: &&Expected<T>| !matches!(it.kind, CommandKind::Nudge);
        self.queue.iter().find(counts).map(|expected| expected.sent)
    }

    /// When the server last sent a reply, or else when the connection was opened. Pushes do not count, not even the one that
    /// confirms a subscription.
    #[must_use]
    pub const fn answered(&self) -> Instant {
        self.answered
    }
}

impl<T> fmt::Debug for Session<T> {
    /// Leaves out the buffers, which may contain a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("config", &self.config)
            .field("info", &self.info)
            .field("in_flight", &self.in_flight())
            .finish_non_exhaustive()
    }
}

/// The word after the name of an encoded command.
fn first_argument(command: &[u8]) -> Option<Box<[u8]>> {
    let mut decoder = Decoder::default();
    let words = decoder.decode(command).ok()??;
    Some(words.value().as_items()?.nth(1)?.as_bytes()?.into())
}

/// Reads a push: a message, the end of a channel, or the answer to a subscription, which arrives in order with the replies.
/// Ignores other pushes, such as the invalidation of a cached key.
fn read_push<T>(
    queue: &mut VecDeque<Expected<T>>,
    push: Value<'_>,
    on: &mut impl FnMut(Received<'_, T>),
) {
    let Value::Push(mut items) = push else {
        return;
    };
    let mut text = || match items.next() {
        Some(Value::Bulk(text) | Value::Simple(text)) => text,
        _ => b"",
    };
    match text() {
        b"message" | b"smessage" => on(Received::Message(text(), text())),
        b"ssubscribe" | b"subscribe" => {
            if let Some(CommandKind::Subscribe(_)) = queue.front().map(|it| &it.kind)
                && let Some(Expected { sent, kind }) = queue.pop_front()
                && let CommandKind::Subscribe(tag) = kind
            {
                on(Received::Reply(tag, push, sent));
            }
        }
        b"sunsubscribe" => {
            // the answer to our own command must not end a subscription that we have sent behind it
            let (ended, oldest) = (text(), queue.front().map(|it| &it.kind));
            if !matches!(oldest, Some(CommandKind::Unsubscribe { channel, .. }) if **channel == *ended)
            {
                on(Received::ChannelEnded(ended));
            }
        }
        _ => {}
    }
}
