//! A node: the embedded server with the real scripts in Rust, and a clock that may be ahead.

use core::time::Duration;
use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use quorlock_core::commands::{
    AcquireReply, Answer, ClockSample, CommandId, Operation, RunId, ServerInfo, TimedAnswer,
};
use quorlock_core::server::script;
use quorlock_core::{NodeId, Owner};
use quorlock_embedded::{ConnectionId, Incarnation, Node, ServerConfig, ServerLimits, StoredKeys};
use quorlock_resp::{DecodeLimits, Decoder, Frame, Value, encode};

use crate::scope::{Clocks, FreeLock, Scope, Tick, Tokens, instant, server_time};

/// The key of the lock in all runs.
pub(crate) const KEY: &[u8] = b"k";

/// An uptime that is longer than any quarantine.
const LONG_UP: Duration = Duration::from_hours(1);

/// A command on its way to a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Request {
    pub(crate) id: CommandId,
    pub(crate) operation: Operation,
    pub(crate) owner: Owner,
    /// The bytes of the command.
    pub(crate) bytes: Bytes,
}

/// A reply on its way to a client.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Answered {
    pub(crate) id: CommandId,
    pub(crate) operation: Operation,
    pub(crate) owner: Owner,
    pub(crate) answer: Answer,
    /// How often the node has granted the lock, for [`Tokens::LargestIncrement`].
    pub(crate) grants: u8,
}

impl Answered {
    /// Whether the owner has the key now.
    pub(crate) fn takes_key(&self) -> bool {
        matches!(
            self.answer,
            Answer::Acquire(Ok(AcquireReply::Granted)) | Answer::Set(Ok(true))
        )
    }
}

/// A node and its state in the model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Server {
    node: Node,
    /// The only connection of the node. The model decides which command belongs to which client.
    port: ConnectionId,
    /// How many ticks its clock is ahead.
    pub(crate) ahead: Tick,
    /// The last restart.
    started: Option<Tick>,
    lives: u8,
    grants: u8,
    /// The value of the lock's key, if it exists.
    holder: Option<Bytes>,
}

/// The lock's key on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) owner: Bytes,
    /// The rest of its lease on the node's clock, in ms; negative if it never expires.
    pub(crate) left: i64,
}

impl Server {
    pub(crate) fn new() -> Self {
        let config = ServerConfig {
            first_incarnation: false,
            forbidden: Vec::new(),
            limits: ServerLimits::DEFAULT,
            password: None,
            replicas: 0,
            run_id: Incarnation::from_seed(1),
        };
        let mut node = Node::new(config, server_time(0, 0));
        let port = node.connect().expect("room for a connection");
        let mut server = Self {
            node,
            port,
            ahead: 0,
            started: None,
            lives: 0,
            grants: 0,
            holder: None,
        };
        server.load_scripts(0);
        server
    }

    /// Crashes and restarts without data.
    pub(crate) fn restart(&mut self, now: Tick) {
        self.node
            .restart(server_time(now, self.ahead), StoredKeys::Lost);
        self.port = self.node.connect().expect("room for a connection");
        self.started = Some(now);
        self.lives += 1;
        self.grants = 0;
        self.holder = None;
        self.load_scripts(now);
    }

    /// Whether the node has restarted, and has set the key for this owner since then.
    pub(crate) fn granted_after_restart(&self, owner: Owner) -> bool {
        self.started.is_some() && self.is_held_by(owner)
    }

    /// The state of the server as a new connection reads it.
    ///
    /// `INFO` computes the uptime from whole seconds, so a server that started at the end of a second may report 1 s at once.
    /// Here every restart is such a case.
    pub(crate) fn facts(&self, name: NodeId, now: Tick, scope: &Scope) -> ServerInfo {
        let clock = ClockSample {
            asked: instant(now),
            heard: instant(now),
            server_us: server_time(now, self.ahead).as_micros(),
        };
        let uptime = self.started.map_or(LONG_UP, |started| {
            Duration::from_secs(u64::from(now - started) + 1)
        });
        let mut run_id = [b'a' + self.lives; 40];
        run_id[0] = b"012"[name.index()];
        ServerInfo {
            can_kill: scope.can_kill,
            clock: (scope.clocks != Clocks::Unknown).then_some(clock),
            run_id: RunId::new(&run_id),
            uptime: Some(uptime),
            can_raise_scores: scope.free_lock != FreeLock::ByScript,
            ..ServerInfo::default()
        }
    }

    /// Executes a command of a client.
    pub(crate) fn execute(
        &mut self,
        now: Tick,
        request: &Request,
        (free_lock, tokens): (FreeLock, Tokens),
    ) -> Answered {
        let frame = self.call(now, &request.bytes);
        let reply = TimedAnswer::read(request.operation, frame.value());
        let mut answer = reply.expect("a reply of the embedded node").answer;
        if let Answer::RaiseCounter(Ok(is_raised)) = &mut answer {
            match free_lock {
                FreeLock::ByCommands | FreeLock::ByScript => {}
                FreeLock::TokenUnchecked => *is_raised = true,
                FreeLock::TokenUnconfirmed => *is_raised = false,
            }
        }
        let mut answered = Answered {
            id: request.id,
            operation: request.operation,
            owner: request.owner,
            answer,
            grants: 0,
        };
        if tokens == Tokens::LargestIncrement && answered.takes_key() {
            self.grants += 1;
        }
        answered.grants = self.grants;
        self.sweep(now);
        answered
    }

    /// Reads the lock's key, so that the node deletes it if it has expired. Otherwise equal states would look different.
    pub(crate) fn sweep(&mut self, now: Tick) {
        let frame = self.command(now, &[b"GET", KEY]);
        self.holder = if let Value::Bulk(owner) = frame.value() {
            Some(Bytes::copy_from_slice(owner))
        } else {
            None
        };
    }

    /// Whether the key belongs to this owner.
    pub(crate) fn is_held_by(&self, owner: Owner) -> bool {
        let owner = owner.text();
        self.holder.as_ref().is_some_and(|held| *held == owner[..])
    }

    /// Whether the key exists and belongs to another owner.
    pub(crate) fn is_held_by_another(&self, request: &Request) -> bool {
        self.holder.is_some() && !self.is_held_by(request.owner)
    }

    /// The same command with the owner of the key in its bytes, so that the node's comparison succeeds.
    pub(crate) fn as_holder(&self, request: &Request) -> Request {
        let owner = request.owner.text();
        let mut bytes = request.bytes.to_vec();
        let found = bytes.windows(owner.len()).position(|it| *it == owner[..]);
        let start = found.expect("the command names its owner");
        let holder = self.holder.as_ref().expect("the key exists");
        bytes[start..][..owner.len()].copy_from_slice(holder);
        Request {
            bytes: bytes.into(),
            ..request.clone()
        }
    }

    /// The lock's key, if it exists.
    pub(crate) fn held(&self, now: Tick) -> Option<Held> {
        let mut server = self.clone();
        let owner = self.holder.clone()?;
        let frame = server.command(now, &[b"PTTL", KEY]);
        let Value::Integer(left) = frame.value() else {
            return None;
        };
        Some(Held { owner, left })
    }

    /// Loads the scripts, as the handshake of every connection does.
    fn load_scripts(&mut self, now: Tick) {
        for script in script::PRELOADED {
            self.command(now, &[b"SCRIPT", b"LOAD", script.text.as_bytes()]);
        }
    }

    fn command(&mut self, now: Tick, words: &[&[u8]]) -> Frame {
        let mut bytes = BytesMut::new();
        encode::command(&mut bytes, words);
        self.call(now, &bytes)
    }

    fn call(&mut self, now: Tick, bytes: &[u8]) -> Frame {
        let mut input = BytesMut::from(bytes);
        let mut output = BytesMut::new();
        let now = server_time(now, self.ahead);
        self.node
            .handle_input(now, self.port, &mut input, &mut output);
        let mut decoder = Decoder::new(DecodeLimits::DEFAULT);
        let frame = decoder.decode_frame(&mut output);
        frame.expect("a frame").expect("a whole frame")
    }
}

/// The connection of a client to a node, and commands that an earlier connection has left.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Link {
    pub(crate) up: bool,
    pub(crate) requests: VecDeque<Request>,
    pub(crate) answers: VecDeque<Answered>,
    /// Commands in the node's buffers. The node may execute them, but no client reads the replies.
    pub(crate) left_behind: VecDeque<Request>,
}

impl Link {
    pub(crate) fn new() -> Self {
        Self {
            up: true,
            requests: VecDeque::new(),
            answers: VecDeque::new(),
            left_behind: VecDeque::new(),
        }
    }

    /// Ends the connection. Replies in flight are lost, and commands stay in the node's buffers. Returns the commands without a
    /// reply.
    pub(crate) fn cut(&mut self) -> Vec<(CommandId, Operation)> {
        self.up = false;
        let answers = self.answers.drain(..);
        let mut commands: Vec<_> = answers.map(|it| (it.id, it.operation)).collect();
        commands.extend(self.requests.iter().map(|it| (it.id, it.operation)));
        self.left_behind.append(&mut self.requests);
        commands
    }
}
