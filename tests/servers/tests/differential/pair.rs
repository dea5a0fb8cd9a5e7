//! A real server and the embedded node with the same clock, and the differences that their replies may have.

use core::time::Duration;
use std::collections::VecDeque;
use std::path::Path;

use bytes::BytesMut;
use quorlock_embedded::{
    Incarnation, MemoryConnection, MemoryNode, ServerConfig, ServerLimits, ServerTime,
};
use quorlock_resp::{Decoder, Frame, Value, encode};
use quorlock_tests::connection::Connection;
use quorlock_tests::servers::{Options, Server};
use quorlock_tests::skew::Skew;

/// A command: its name and arguments.
pub(crate) type Command = Vec<Vec<u8>>;

/// The start of the shared clock, in microseconds since 1970.
const START: u64 = 1_700_000_000_123_456;

/// How many commands the message of a failure has.
const SHOWN: usize = 30;

/// Both servers. Their clock stands still between steps.
pub(crate) struct Pair {
    pub(crate) node: MemoryNode,
    pub(crate) server: Server,
    skew: Skew,
    pub(crate) wording: Wording,
}

impl Pair {
    pub(crate) fn start(plain: &Options, password: Option<&str>) -> Self {
        let skew = Skew::build(Path::new(env!("CARGO_TARGET_TMPDIR")));
        skew.freeze(Duration::from_micros(START));
        let mut options = plain.clone().with_line("enable-debug-command local");
        if let Some(password) = password {
            options = options.with_password(password);
        }
        let server = Server::start(&skew.steer(options));
        // an idle server also deletes expired keys, at times that the test can't know
        let mut connection = Connection::to(&server);
        connection.call(&["DEBUG", "SET-ACTIVE-EXPIRE", "0"]);
        let wording = Wording::of(connection.call(&["INFO", "server"]).bytes());
        let config = ServerConfig {
            first_incarnation: true,
            forbidden: Vec::new(),
            // the default limits of a server, as far as the test can reach them
            limits: ServerLimits {
                bulk: 512 << 20,
                request: 1 << 30,
                ..ServerLimits::DEFAULT
            },
            password: password.map(|password| password.to_owned().into()),
            replicas: 0,
            run_id: Incarnation::from_seed(0),
        };
        let node = MemoryNode::new(config, ServerTime::from_micros(START));
        Self {
            node,
            server,
            skew,
            wording,
        }
    }

    /// Sets both clocks.
    pub(crate) fn set_now(&self, now: ServerTime) {
        self.skew.freeze(Duration::from_micros(now.as_micros()));
        self.node.set_now(now);
    }

    pub(crate) fn now(&self) -> ServerTime {
        self.node.now()
    }

    /// Opens a connection to each server.
    pub(crate) fn connect(&self) -> Twins {
        Twins {
            decoder: Decoder::new(quorlock_resp::DecodeLimits::DEFAULT),
            embedded: self.node.connect().expect("room for a connection"),
            log: VecDeque::new(),
            real: Connection::open(self.server.address()).expect("connecting to the server"),
            replies: BytesMut::new(),
            wording: self.wording,
        }
    }
}

/// A connection to each server. Both get the same commands.
pub(crate) struct Twins {
    decoder: Decoder,
    pub(crate) embedded: MemoryConnection,
    /// The last commands, with their times and the replies of the real server.
    log: VecDeque<(ServerTime, Command, Frame)>,
    pub(crate) real: Connection,
    /// Replies of the embedded node that are not compared yet.
    replies: BytesMut,
    wording: Wording,
}

impl Twins {
    /// Sends the commands to both servers in one write. Returns the replies of the real one.
    ///
    /// Panics at the first difference.
    pub(crate) fn run(&mut self, commands: &[Command], now: ServerTime) -> Vec<Frame> {
        self.send(commands, commands);
        commands
            .iter()
            .map(|command| {
                let (real, embedded) = self.receive(command, now);
                self.compare(command, now, &real, &embedded);
                real
            })
            .collect()
    }

    /// Runs a command that has a different form for each server.
    pub(crate) fn run_each(&mut self, real: &Command, embedded: &Command, now: ServerTime) {
        self.send(core::slice::from_ref(real), core::slice::from_ref(embedded));
        let (answer, other) = self.receive(real, now);
        self.compare(real, now, &answer, &other);
    }

    /// Runs a command without comparing the replies. Returns both.
    pub(crate) fn run_unseen(&mut self, command: &Command, now: ServerTime) -> (Frame, Frame) {
        self.send(
            core::slice::from_ref(command),
            core::slice::from_ref(command),
        );
        self.receive(command, now)
    }

    /// Sends a command without reading the replies. Use [`next_alike`](Self::next_alike) for them.
    pub(crate) fn send_to_both(&mut self, command: &Command) {
        self.send(
            core::slice::from_ref(command),
            core::slice::from_ref(command),
        );
    }

    /// The next reply or message of both servers. Panics if they differ.
    pub(crate) fn next_alike(&mut self, now: ServerTime) -> Frame {
        let command = vec![b"(waits)".into()];
        let (real, embedded) = self.receive(&command, now);
        self.compare(&command, now, &real, &embedded);
        real
    }

    fn send(&mut self, real: &[Command], embedded: &[Command]) {
        // if the server has closed the connection, reading the reply fails
        let _ = self.real.send(&bytes(real));
        self.embedded.send(&bytes(embedded));
        self.replies = self.embedded.receive();
    }

    /// The next reply of each server.
    fn receive(&mut self, command: &Command, now: ServerTime) -> (Frame, Frame) {
        let real = self.real.receive().unwrap_or_else(|error| {
            self.fail(command, now, &format!("no reply of the server: {error}"))
        });
        let embedded = self
            .decoder
            .decode_frame(&mut self.replies)
            .expect("a sound reply");
        match embedded {
            Some(embedded) => (real, embedded),
            None => self.fail(
                command,
                now,
                &format!("no reply of the node; {}", show(&real)),
            ),
        }
    }

    pub(crate) fn compare(
        &mut self,
        command: &Command,
        now: ServerTime,
        real: &Frame,
        embedded: &Frame,
    ) {
        let expected = normalise(command, real.bytes(), real.value(), self.wording);
        let found = normalise(command, embedded.bytes(), embedded.value(), self.wording);
        if expected != found {
            let what = format!("server {}\nnode   {}", show(real), show(embedded));
            self.fail(command, now, &what);
        }
        if self.log.len() == SHOWN {
            self.log.pop_front();
        }
        self.log.push_back((now, command.clone(), real.clone()));
    }

    fn fail(&self, command: &Command, now: ServerTime, what: &str) -> ! {
        let line = |(now, command, reply): &(_, Command, _)| {
            format!("{now} {} -> {}", spell(command), show(reply))
        };
        let before: Vec<String> = self.log.iter().map(line).collect();
        panic!(
            "{}\n{now} {} differs:\n{what}",
            before.join("\n"),
            spell(command)
        )
    }
}

fn bytes(commands: &[Command]) -> BytesMut {
    let mut bytes = BytesMut::new();
    for command in commands {
        let words: Vec<&[u8]> = command.iter().map(AsRef::as_ref).collect();
        encode::command(&mut bytes, &words);
    }
    bytes
}

/// The command as text, with long words shortened.
pub(crate) fn spell(command: &[Vec<u8>]) -> String {
    let words: Vec<String> = command
        .iter()
        .map(|word| match word.get(..WORD) {
            Some(start) => format!("{}..", start.escape_ascii()),
            None => format!("\"{}\"", word.escape_ascii()),
        })
        .collect();
    words.join(" ")
}

/// The length at which words are shortened.
const WORD: usize = 60;

fn show(frame: &Frame) -> String {
    match frame.value() {
        Value::Error(text) => format!("-{}", text.escape_ascii()),
        _ => frame.bytes().escape_ascii().to_string(),
    }
}

// --- What may differ ---

/// Fields of `INFO` that both servers have and that must agree.
const INFO_FIELDS: [&str; 4] = [
    "redis_mode",
    "server_time_usec",
    "uptime_in_seconds",
    "maxmemory_policy",
];

/// How closely errors are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wording {
    /// All bytes are compared.
    Redis70,
    /// The server has another version than the embedded node imitates: only the codes of errors are compared.
    Other,
}

impl Wording {
    /// Reads it from the server's `INFO`. Valkey also reports a version of Redis.
    pub(crate) fn of(info: &[u8]) -> Self {
        let info = String::from_utf8_lossy(info);
        if info.contains("redis_version:7.0.") && !info.contains("valkey_version:") {
            Self::Redis70
        } else {
            Self::Other
        }
    }
}

/// Removes from a reply what may differ between the two servers:
///
/// * the order of `KEYS`, which is that of a hash table in a real server;
/// * the version and the client id in a reply to `HELLO`;
/// * the line of a script that has failed, which Redis 7.0 adds to the error;
/// * all fields of `INFO` but [`INFO_FIELDS`]: a real server has many more;
/// * if the server is not Redis 7.0, which the embedded node imitates: the text of an error behind its code, and in a reply to
///   `HELLO` the server's name and its modules.
///
/// Client ids in other replies are compared by `Sessions`.
pub(crate) fn normalise(
    command: &[Vec<u8>],
    reply: &[u8],
    value: Value<'_>,
    wording: Wording,
) -> Vec<u8> {
    let name = command.first().map(|name| name.to_ascii_uppercase());
    match (name.as_deref(), value) {
        (_, Value::Error(text)) if wording == Wording::Other => text
            .split(|&byte| byte == b' ')
            .next()
            .unwrap_or_default()
            .to_vec(),
        (Some(b"EVAL" | b"EVALSHA"), Value::Error(text)) => {
            let text = String::from_utf8_lossy(text);
            let (words, _place) = text.split_once(" script: ").unwrap_or((&text, ""));
            words.as_bytes().to_vec()
        }
        (_, Value::Error(_)) => reply.to_vec(),
        (Some(b"HELLO"), _) => blank_identity(reply, wording),
        (Some(b"INFO"), Value::Bulk(text) | Value::Verbatim { text, .. }) => info(reply, text),
        (Some(b"KEYS"), Value::Array(items)) => {
            let mut keys: Vec<String> = items.map(|key| format!("{key:?}")).collect();
            keys.sort_unstable();
            keys.join("\n").into_bytes()
        }
        _ => reply.to_vec(),
    }
}

/// Removes the values after the names `version` and `id`, and other differences between server programs.
fn blank_identity(reply: &[u8], wording: Wording) -> Vec<u8> {
    let mut blank = 0;
    let mut lines = Vec::new();
    for line in reply.split(|&byte| byte == b'\n') {
        let shown: &[u8] = if blank > 0 { b"*" } else { line };
        blank = match line {
            b"server\r" if wording == Wording::Other => 2,
            b"version\r" => 2,
            b"id\r" => 1,
            _ => blank.max(1) - 1,
        };
        lines.push(shown);
        if line == b"modules\r" && wording == Wording::Other {
            break;
        }
    }
    lines.join(&b'\n')
}

/// The type of the reply, and the fields that are compared.
fn info(reply: &[u8], text: &[u8]) -> Vec<u8> {
    // Valkey's name for this field
    let text = String::from_utf8_lossy(text).replace("server_mode:", "redis_mode:");
    let mut fields: Vec<&str> = text
        .lines()
        .filter(|line| {
            line.split_once(':')
                .is_some_and(|(name, _)| INFO_FIELDS.contains(&name))
        })
        .collect();
    fields.sort_unstable();
    format!("{} {}", char::from(reply[0]), fields.join(" ")).into_bytes()
}
