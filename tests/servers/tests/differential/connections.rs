//! Connections: the handshake with a password, names, databases, malformed requests, and how connections end.

use core::ops::RangeInclusive;
use std::io::ErrorKind;

use bytes::BytesMut;
use fastrand::Rng;
use quorlock_embedded::ServerTime;
use quorlock_resp::{DecodeLimits, Decoder, Value};
use quorlock_tests::connection::Connection;
use quorlock_tests::servers::Options;

use crate::commands;
use crate::pair::{Command, Pair, Twins, Wording};

const PASSWORD: &str = "open sesame";

/// The number of open connections.
const CONNECTIONS: usize = 3;

/// Connections to both servers, with the client ids that each server has given them.
pub(crate) struct Sessions {
    pair: Pair,
    /// The id of the newest connection. The server counts connections, and nobody else connects.
    newest: i64,
    open: Vec<Session>,
}

struct Session {
    id: i64,
    twins: Twins,
}

impl Sessions {
    /// `None` if the server is not Redis 7.0, because other versions have a different handshake.
    pub(crate) fn start(plain: &Options) -> Option<Self> {
        let pair = Pair::start(plain, Some(PASSWORD));
        if pair.wording != Wording::Redis70 {
            return None;
        }
        let reply = Connection::to(&pair.server).call(&["CLIENT", "ID"]);
        let Value::Integer(newest) = reply.value() else {
            panic!("CLIENT ID answered {:?}", reply.value())
        };
        let mut sessions = Self {
            pair,
            newest,
            open: Vec::new(),
        };
        for _ in 0..CONNECTIONS {
            let session = sessions.connect();
            sessions.open.push(session);
        }
        Some(sessions)
    }

    /// Sends a random command on one of the connections, and checks which connections have ended.
    pub(crate) fn step(&mut self, rng: &mut Rng) {
        let now = self.pair.now();
        let victim = rng.usize(..CONNECTIONS);
        let ids = (
            self.open[victim].id,
            self.open[victim].twins.embedded.id().to_string(),
        );
        let current = &mut self.open[rng.usize(..CONNECTIONS)];
        match rng.u8(..40) {
            0 => {
                let mut rest: Vec<Vec<u8>> = Vec::new();
                if rng.bool() {
                    rest = words(&["SKIPME", ["yes", "no", "NO", "x"][rng.usize(..4)]]);
                }
                let kill = |id: &str| [words(&["CLIENT", "KILL", "ID", id]), rest.clone()].concat();
                current
                    .twins
                    .run_each(&kill(&ids.0.to_string()), &kill(&ids.1), now);
            }
            1..4 => current.compare_ids(now),
            _ => {
                current.twins.run(&[random(rng)], now);
            }
        }
        for index in 0..CONNECTIONS {
            if !self.open[index].twins.embedded.is_open() {
                let ended = self.open[index].twins.real.receive();
                assert!(
                    ended.is_err_and(|error| error.kind() != ErrorKind::WouldBlock),
                    "the node has closed connection {index}, the server has not"
                );
                self.open[index] = self.connect();
            }
        }
    }

    fn connect(&mut self) -> Session {
        self.newest += 1;
        let mut twins = self.pair.connect();
        // the kernel accepts connections before the server knows them; a reply shows that it does
        twins.run(&[words(&["PING"])], self.pair.now());
        Session {
            id: self.newest,
            twins,
        }
    }
}

impl Session {
    /// Checks that `CLIENT ID` is an error on both servers, or that each returns its own id of this connection.
    fn compare_ids(&mut self, now: quorlock_embedded::ServerTime) {
        let (real, embedded) = self.twins.run_unseen(&words(&["CLIENT", "ID"]), now);
        if let (Value::Integer(real), Value::Integer(embedded)) = (real.value(), embedded.value()) {
            assert_eq!(real, self.id);
            assert_eq!(embedded.to_string(), self.twins.embedded.id().to_string());
        } else {
            assert_eq!(real, embedded);
        }
    }
}

fn random(rng: &mut Rng) -> Command {
    let user = ["default", "default", "DEFAULT", "eve", ""][rng.usize(..5)];
    let password = [PASSWORD, PASSWORD, "wrong", ""][rng.usize(..4)];
    let name = ["me", "", "a b", "with-dash", "tab\t"][rng.usize(..5)];
    let protocol = ["2", "3", "3", "1", "4", "x", ""][rng.usize(..7)];
    match rng.u8(..24) {
        0 => words(&["AUTH", password]),
        1 => words(&["AUTH", user, password]),
        2 => words(&["AUTH", user, password, name]),
        3 => words(&["HELLO"]),
        4 => words(&["HELLO", protocol]),
        5 => words(&["HELLO", protocol, "AUTH", user, password]),
        6 => words(&["hello", protocol, "setname", name]),
        7 => words(&["HELLO", protocol, "SETNAME", name, "auth", user, password]),
        8 => words(&["HELLO", protocol, "AUTH", user, password, "SETNAME", name]),
        9 => words(&["HELLO", protocol, "AUTH", user]),
        10 => words(&["HELLO", protocol, "FOO", user, password]),
        11 => words(&["CLIENT", "SETNAME", name]),
        12 => words(&["CLIENT", "GETNAME"]),
        13 => words(&["CLIENT", "KILL", "ID"]),
        14 => words(&[
            "CLIENT",
            "KILL",
            "ID",
            ["x", "0", "-1", "999999"][rng.usize(..4)],
        ]),
        15 => words(&["CLIENT", "KILL", "FOO", "1"]),
        16 => words(&["CLIENT", name]),
        17 => words(&["SELECT", ["0", "1", "15", "16", "x"][rng.usize(..5)]]),
        18 => words(&["SET", "key", name]),
        19 => words(&["GET", "key"]),
        20 => words(&["PING"]),
        21 => words(&["GET"]),
        22 if rng.u8(..4) == 0 => words(&["QUIT"]),
        _ => vec![b"foo".into(), commands::odd_word(rng)],
    }
}

fn words(words: &[&str]) -> Command {
    words.iter().map(|&word| word.into()).collect()
}

// --- Malformed requests ---

/// Sends both servers the same malformed requests, in pieces, and compares the replies and how the connection ends.
///
/// The embedded node is stricter on purpose in two cases, which are left out: lines that don't end in CR LF, and inline commands.
pub(crate) fn malformed(pair: &Pair, rng: &mut Rng) {
    let mut twins = pair.connect();
    let mut told = Vec::new();
    for _ in 0..4 {
        let bytes = requests(rng);
        told.extend_from_slice(&bytes);
        let mut output = BytesMut::new();
        // Redis 8.8 never answers a malformed request that comes in pieces behind another one
        let pieces = match pair.wording {
            Wording::Redis70 => pieces(rng, &bytes),
            Wording::Other => vec![&*bytes],
        };
        for piece in pieces {
            twins.embedded.send(piece);
            output.unsplit(twins.embedded.receive());
            // after a protocol error a server may close the connection before it has read everything
            if twins.real.send(piece).is_err() {
                assert!(
                    !twins.embedded.is_open(),
                    "closed after {}",
                    told.escape_ascii()
                );
            }
        }
        compare(&mut twins, &mut output, &told, pair.now());
        if !twins.embedded.is_open() {
            return;
        }
    }
}

/// Compares the replies of the embedded node with those of the server, and the end of the connection.
fn compare(twins: &mut Twins, output: &mut BytesMut, told: &[u8], now: ServerTime) {
    let mut decoder = Decoder::new(DecodeLimits::DEFAULT);
    while let Some(embedded) = decoder.decode_frame(output).expect("a sound reply") {
        let real = twins.real.receive();
        let real = real.unwrap_or_else(|error| panic!("{error} after {}", told.escape_ascii()));
        twins.compare(&vec![told.into()], now, &real, &embedded);
    }
    if !twins.embedded.is_open() {
        let end = twins.real.receive();
        assert!(
            matches!(&end, Err(error) if error.kind() != ErrorKind::WouldBlock),
            "the server goes on with {end:?} after {}",
            told.escape_ascii()
        );
    }
}

/// A whole request, in most cases with a mistake.
fn requests(rng: &mut Rng) -> Vec<u8> {
    let mut words = vec![b"PING".to_vec(), commands::odd_word(rng)];
    words.truncate(rng.usize(1..=2));
    let mut bytes = Vec::new();
    bytes.extend_from_slice(b"*");
    bytes.extend(count(rng, words.len(), i64::MIN..=1_000_000));
    bytes.extend_from_slice(b"\r\n");
    for word in words {
        bytes.push(if rng.u8(..20) == 0 {
            rng.u8(b'a'..=b'z')
        } else {
            b'$'
        });
        bytes.extend(count(rng, word.len(), 0..=1_000_000));
        bytes.extend_from_slice(b"\r\n");
        bytes.extend(word);
        bytes.extend_from_slice(b"\r\n");
    }
    // A ping, which both servers answer if they have read the rest alike.
    bytes.extend_from_slice(b"*1\r\n$4\r\nPING\r\n");
    bytes
}

/// A correct length in most cases, or one that both servers refuse. A length that is wrong by a few bytes would lead to a line
/// end that is not there, and an array without elements would lead to an inline command.
fn count(rng: &mut Rng, right: usize, accepted: RangeInclusive<i64>) -> Vec<u8> {
    if rng.u8(..12) > 0 {
        return right.to_string().into();
    }
    let odd = commands::odd_number(rng);
    let text = core::str::from_utf8(&odd).expect("oddities of ASCII");
    match text.parse::<i64>() {
        Ok(number) if accepted.contains(&number) && number.to_string() == text => b"x".into(),
        _ => odd,
    }
}

fn pieces<'a>(rng: &mut Rng, bytes: &'a [u8]) -> Vec<&'a [u8]> {
    bytes.chunks(rng.usize(1..40)).collect()
}
