//! Any bytes of requests for the embedded node, over several connections and with a clock that steps.

use core::time::Duration;
use std::sync::LazyLock;

use arbitrary::{Arbitrary, Unstructured};
use bytes::BytesMut;
use quorlock_core::server::script;
use quorlock_embedded::{
    ConnectionId, Incarnation, Node, Progress, ServerConfig, ServerLimits, ServerTime,
};
use quorlock_resp::{Decoder, encode};

#[derive(Arbitrary, Debug)]
enum Step<'a> {
    /// Any bytes, in pieces of the given length.
    Bytes(u8, u8, &'a [u8]),
    /// Moves the clock by some milliseconds, forward or back.
    Clock(i32),
    /// A valid request with these words and this last argument.
    Command(u8, Vec<u8>, Option<&'a [u8]>),
    Connect,
    Disconnect(u8),
    /// Takes the messages for subscribers. Without this step, they pile up.
    Messages,
    /// A call of a script. The first `length` of the values are its keys and arguments.
    Script {
        connection: u8,
        script: u8,
        keys: u8,
        length: u8,
        values: [u8; 15],
    },
}

/// The commands and options of the node, so that the fuzzer finds valid requests. Saved inputs refer to them by position.
const NAMES: &str = "ASKING AUTH CLIENT CLUSTER DBSIZE DEL ECHO EVAL EVALSHA EXISTS FLUSHALL FLUSHDB GET HELLO INFO KEYS LT \
    SKIPME PERSIST PEXPIRE PING PTTL PUBLISH QUIT SYNC SCRIPT SELECT SET SPUBLISH SSUBSCRIBE SUBSCRIBE SUNSUBSCRIBE TIME TTL \
    TYPE UNSUBSCRIBE WAIT ZADD ZSCORE \
    CH EX EXAT FLUSH GETNAME GT ID KEEPTTL KILL LOAD NX PX PXAT SETNAME SLOTS XX * 2 3 default secret";

/// Keys, owners, numbers, and the names of two waiters.
const VALUES: [&[u8]; 12] = [
    b"",
    b"0",
    b"1",
    b"-1",
    b"1000",
    b"1700000000000001",
    b"9223372036854775807",
    b"-9223372036854775808",
    b"k",
    b"l",
    &[b'1'; 61],
    &[b'2'; 61],
];

/// All names and values, and the text and digest of each script.
static WORDS: LazyLock<Vec<&[u8]>> = LazyLock::new(|| {
    let scripts = script::ALL.into_iter().flat_map(|it| [it.text, it.sha]);
    let texts = scripts.chain(NAMES.split(' ')).map(str::as_bytes);
    texts.chain(VALUES).collect()
});

/// Limits of the node that the fuzzer can reach.
const LIMITS: ServerLimits = ServerLimits {
    arguments: 18,
    bulk: 7_000,
    channels: 4,
    connections: 4,
    keys: 8,
    memory: 4_096,
    output: 4_096,
    request: 8_192,
};

/// The memory limit, besides input and output: keys and values with their tree nodes, four parsers with an unfinished request,
/// scripts, and four buffers of this test.
const MEMORY: u64 = 512 * 1024;

/// Runs the steps. Checks that
/// - every reply is complete RESP, directly after its request;
/// - messages for subscribers are complete RESP too;
/// - unread input is at most one unfinished request, unless the connection waits for replicas;
/// - a closed connection gets no replies;
/// - the memory stays within its limit, however long the run is.
pub fn check(input: &[u8]) {
    let info = allocation_counter::measure(|| run(input));
    let most = MEMORY + 4 * input.len() as u64;
    assert!(info.bytes_max <= most, "{} bytes held", info.bytes_max);
}

fn run(input: &[u8]) {
    let mut source = Unstructured::new(input);
    let password = bool::arbitrary(&mut source).unwrap_or(false);
    let mut run = Run::new(password);
    while !source.is_empty()
        && let Ok(step) = Step::arbitrary(&mut source)
    {
        run.step(step);
    }
}

struct Run {
    node: Node,
    now: ServerTime,
    connections: Vec<Connection>,
}

struct Connection {
    id: ConnectionId,
    input: BytesMut,
}

impl Run {
    fn new(password: bool) -> Self {
        let now = ServerTime::from_micros(1_700_000_000_000_000);
        let config = ServerConfig {
            first_incarnation: true,
            forbidden: Vec::new(),
            limits: LIMITS,
            password: password.then(|| "secret".into()),
            replicas: 0,
            run_id: Incarnation::from_seed(1),
        };
        Self {
            node: Node::new(config, now),
            now,
            connections: Vec::new(),
        }
    }

    fn step(&mut self, step: Step<'_>) {
        match step {
            Step::Bytes(choice, length, bytes) => {
                for piece in bytes.chunks(usize::from(length) + 1) {
                    self.send(choice, piece);
                }
            }
            Step::Clock(millis) => {
                let span = Duration::from_millis(u64::from(millis.unsigned_abs()));
                self.now = if millis < 0 {
                    self.now.before(span)
                } else {
                    self.now.after(span)
                };
            }
            Step::Command(choice, words, last) => {
                // a word may be a whole script, so with many words the request itself would exceed `MEMORY`
                let words = words.iter().take(2 * LIMITS.arguments);
                let mut arguments: Vec<&[u8]> = words.map(|&word| pick(&WORDS, word)).collect();
                arguments.extend(last);
                self.call(choice, &arguments);
            }
            Step::Connect => self.connect(),
            Step::Disconnect(choice) => {
                if let Some(place) = self.place(choice) {
                    let connection = self.connections.swap_remove(place);
                    self.node.disconnect(connection.id);
                }
            }
            Step::Messages => {
                while let Some((_, messages)) = self.node.poll_push() {
                    assert_replies(&messages);
                }
            }
            Step::Script {
                connection,
                script,
                keys,
                length,
                values,
            } => {
                let text = pick(&script::ALL, script).text.as_bytes();
                assert!(text.len() <= LIMITS.bulk, "raise the limit for this script");
                let keys = [b'0' + keys % 5];
                let values = values.iter().take(usize::from(length) % (values.len() + 1));
                let mut arguments = vec![b"EVAL", text, &keys];
                arguments.extend(values.map(|&value| pick(&VALUES, value)));
                self.call(connection, &arguments);
            }
        }
    }

    fn call(&mut self, choice: u8, arguments: &[&[u8]]) {
        let mut request = BytesMut::new();
        encode::command(&mut request, arguments);
        self.send(choice, &request);
    }

    fn connect(&mut self) {
        let full = self.connections.len() >= LIMITS.connections;
        match self.node.connect() {
            Ok(id) => {
                assert!(!full, "more connections than the limit");
                let input = BytesMut::new();
                self.connections.push(Connection { id, input });
            }
            Err(_) => assert!(full, "refused below the limit"),
        }
    }

    fn place(&self, choice: u8) -> Option<usize> {
        usize::from(choice).checked_rem(self.connections.len())
    }

    fn send(&mut self, choice: u8, bytes: &[u8]) {
        if self.connections.is_empty() {
            self.connect();
        }
        let Some(connection) = self
            .place(choice)
            .and_then(|place| self.connections.get_mut(place))
        else {
            return;
        };
        connection.input.extend_from_slice(bytes);
        loop {
            let mut output = BytesMut::new();
            let progress =
                self.node
                    .handle_input(self.now, connection.id, &mut connection.input, &mut output);
            assert_replies(&output);
            match progress {
                Progress::Full => assert!(output.len() >= LIMITS.output, "full without output"),
                Progress::Idle => {
                    let (input, mut more) = (&mut connection.input, BytesMut::new());
                    self.node
                        .handle_input(self.now, connection.id, input, &mut more);
                    assert!(more.is_empty(), "idle with a complete request");
                    break;
                }
                Progress::Waiting => {
                    // a host would stop reading, and not store more and more requests
                    connection.input.clear();
                    break;
                }
            }
        }
        let left = connection.input.len();
        // a bulk string with its line end, or a line that is not complete
        assert!(left <= LIMITS.bulk.max(64 * 1024) + 2, "{left} bytes wait");
        while let Some(closed) = self.node.poll_closed() {
            assert!(!self.node.is_open(closed), "{closed} is closed and open");
            let (mut ping, mut output) = (BytesMut::from("*1\r\n$4\r\nPING\r\n"), BytesMut::new());
            self.node
                .handle_input(self.now, closed, &mut ping, &mut output);
            assert!(output.is_empty(), "{closed} is closed and gets a reply");
            self.connections.retain(|it| it.id != closed);
        }
        for connection in &self.connections {
            assert!(self.node.is_open(connection.id), "an unreported close");
        }
    }
}

fn pick<T: Copy>(list: &[T], choice: u8) -> T {
    list[usize::from(choice) % list.len()]
}

fn assert_replies(mut output: &[u8]) {
    let mut decoder = Decoder::default();
    while !output.is_empty() {
        let reply = decoder.decode(output).expect("a reply is RESP");
        let (_, rest) = output.split_at(reply.expect("a reply is whole").len());
        output = rest;
    }
}
