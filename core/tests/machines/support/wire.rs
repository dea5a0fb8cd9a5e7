//! A client of one node. Tests read and write its bytes.

use std::collections::VecDeque;

use quorlock_core::{
    AcquireRequest, Config, Conn, CoreClient, Event, Fencing, Instant, Output, Ttl, Wait,
    server::script,
};
use quorlock_resp::{Decoder, Value};

use super::{TTL, millis, node};

pub(crate) const HELLO: &str =
    "%3\r\n$6\r\nserver\r\n$5\r\nredis\r\n$5\r\nproto\r\n:3\r\n$2\r\nid\r\n:42\r\n";
pub(crate) const RUN: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";

/// A client of one node.
pub(crate) struct Wire {
    /// The last connection that the client has asked for.
    pub(crate) conn: Conn,
    pub(crate) client: CoreClient,
    pub(crate) now: Instant,
    outputs: Outputs,
}

/// The outputs of a client, sorted by kind, so that a test can look at one kind.
#[derive(Default)]
pub(crate) struct Outputs {
    connections: VecDeque<Output>,
    events: VecDeque<Event>,
}

impl Outputs {
    fn take_from(&mut self, client: &mut CoreClient) {
        loop {
            match client.poll() {
                Output::Event(event) => self.events.push_back(event),
                Output::Sleep(_) | Output::Write(_) => return,
                output @ (Output::Connect(_) | Output::Disconnect(_) | Output::Probe(_)) => {
                    self.connections.push_back(output);
                }
            }
        }
    }

    /// The next output that concerns a connection.
    pub(crate) fn connection(&mut self, client: &mut CoreClient) -> Option<Output> {
        self.take_from(client);
        self.connections.pop_front()
    }

    pub(crate) fn events(&mut self, client: &mut CoreClient) -> Vec<Event> {
        self.take_from(client);
        self.events.drain(..).collect()
    }
}

/// The bytes that the client writes to a connection.
pub(crate) fn written(client: &mut CoreClient, conn: Conn) -> String {
    let mut out = Vec::new();
    let Ok(()) = client.write(conn, |bytes| {
        out.extend_from_slice(bytes);
        Ok::<_, !>(bytes.len())
    });
    commands(&out);
    String::from_utf8(out).unwrap()
}

impl Wire {
    pub(crate) fn new(config: Config) -> Self {
        let client = CoreClient::new(config, Instant::ORIGIN).unwrap();
        Self {
            conn: Conn::from_bits(0),
            client,
            now: Instant::ORIGIN,
            outputs: Outputs::default(),
        }
    }

    /// A client after the handshake.
    pub(crate) fn ready(config: Config) -> Self {
        Self::ready_with(config, &info(RUN))
    }

    /// Like [`ready`](Self::ready), with these replies to the handshake; see [`info`].
    pub(crate) fn ready_with(config: Config, info: &str) -> Self {
        let mut wire = Self::new(config);
        wire.connect();
        assert!(wire.sent().contains("HELLO"));
        wire.answer_handshake(info);
        assert_eq!(wire.client.problem(wire.now, node(0)), None);
        wire.events();
        wire
    }

    /// Answers `HELLO` and the rest of the handshake, for a server that says this about itself.
    pub(crate) fn answer_handshake(&mut self, info: &str) {
        self.receive(HELLO);
        self.sent();
        self.receive(info);
    }

    /// A ready client with fencing. Its server has a clock and can raise a score, so the client takes free locks without a script.
    pub(crate) fn plain(mut config: Config) -> Self {
        config.fencing = Fencing::On;
        let server = info(&format!("{RUN}\r\nserver_time_usec:1700000000000000"));
        Self::ready_with(config, &server.replace("-ERR syntax error", ":0"))
    }

    pub(crate) fn connect(&mut self) {
        self.asked_to_connect();
        self.client.handle_connected(self.now, self.conn);
    }

    /// The client must ask for a new connection now.
    pub(crate) fn asked_to_connect(&mut self) {
        let Some(Output::Connect(conn)) = self.asked() else {
            panic!("no connection is asked for")
        };
        assert_eq!(conn.node(), node(0));
        self.conn = conn;
    }

    /// The next output that concerns the connection.
    pub(crate) fn asked(&mut self) -> Option<Output> {
        self.outputs.connection(&mut self.client)
    }

    /// The connection breaks.
    pub(crate) fn break_off(&mut self, reason: &str) {
        self.outputs.take_from(&mut self.client);
        self.client.handle_disconnected(self.now, self.conn, reason);
    }

    pub(crate) fn sent(&mut self) -> String {
        written(&mut self.client, self.conn)
    }

    pub(crate) fn receive(&mut self, bytes: &str) {
        self.outputs.take_from(&mut self.client);
        self.client
            .handle_input(self.now, self.conn, bytes.as_bytes());
    }

    pub(crate) fn events(&mut self) -> Vec<Event> {
        self.outputs.events(&mut self.client)
    }

    pub(crate) fn to(&mut self, now: Instant) {
        self.now = now;
        self.client.handle_timeout(now);
    }

    pub(crate) fn acquire(&mut self) {
        let ttl = Ttl::new(millis(TTL)).unwrap();
        let request = AcquireRequest {
            wait: Wait::Forever,
            ..AcquireRequest::new("key", ttl)
        };
        self.client.acquire(self.now, request).unwrap();
    }
}

/// The words of all commands in `bytes`.
pub(crate) fn commands(mut bytes: &[u8]) -> Vec<Vec<String>> {
    let mut decoder = Decoder::default();
    let mut found = Vec::new();
    while !bytes.is_empty() {
        let reply = decoder.decode(bytes).unwrap().expect("a whole command");
        let Value::Array(items) = reply.value() else {
            panic!("a command is an array")
        };
        let text = |item| match item {
            Value::Bulk(text) => String::from_utf8(text.to_vec()).unwrap(),
            other => panic!("{other:?} in a command"),
        };
        found.push(items.map(text).collect());
        let length = reply.len();
        bytes = &bytes[length..];
    }
    found
}

/// Replies of a server that runs scripts, but can't raise a score.
const TRIALS: &str = "-NOSCRIPT No matching script.\r\n-ERR syntax error\r\n";

/// The reply to `TIME` in the handshake. Most tests need no clock.
pub(crate) const NO_TIME: &str = "-ERR no time\r\n";

/// Replies to `INFO server`, `INFO memory`, `TIME`, `SCRIPT LOAD` and the test calls.
pub(crate) fn info(run_id: &str) -> String {
    info_with(run_id, "uptime:1", NO_TIME)
}

/// Like [`info`], with another `line` in `INFO server`, and with this reply to `TIME`.
pub(crate) fn info_with(run_id: &str, line: &str, time: &str) -> String {
    let text = format!("# Server\r\nredis_version:7.0.15\r\nrun_id:{run_id}\r\n{line}\r\n");
    let memory = "maxmemory:0\r\nmaxmemory_policy:noeviction\r\n";
    let info = |text: &str| format!("={}\r\ntxt:{text}\r\n", text.len() + 4);
    let loaded = "+sha\r\n".repeat(script::PRELOADED.len());
    let (server, memory) = (info(&text), info(memory));
    format!("{server}{memory}:0\r\n{time}{loaded}{TRIALS}")
}

/// A bulk string.
pub(crate) fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}
