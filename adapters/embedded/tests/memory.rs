//! The node in memory: a lock over time, the limits, and random input.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use core::time::Duration;

use bytes::{Bytes, BytesMut};
use quorlock_core::server::script::{ACQUIRE, ARM, EXTEND, RELEASE, Script};
use quorlock_embedded::{
    CallError, MemoryConnection, MemoryNode, Node, Progress, ServerConfig, ServerLimits,
    ServerTime, TooManyConnections,
};

const NOW: ServerTime = ServerTime::from_micros(1_700_000_000_000_000);

fn node(limits: ServerLimits) -> MemoryNode {
    let config = ServerConfig {
        limits,
        ..ServerConfig::default()
    };
    MemoryNode::new(config, NOW)
}

fn script(connection: &mut MemoryConnection, script: Script, arguments: &[&[u8]]) -> Vec<u8> {
    let mut words: Vec<&[u8]> = vec![b"EVAL", script.text.as_bytes(), b"1", b"lock"];
    words.extend(arguments);
    connection.call(&words).unwrap().bytes().to_vec()
}

/// A plain acquire, without a deadline, an armed key or a token.
fn acquire(connection: &mut MemoryConnection, owner: &[u8]) -> Vec<u8> {
    script(
        connection,
        ACQUIRE,
        &[owner, b"1000", b"0", b"", b"", b"0", b"c"],
    )
}

fn reply(connection: &mut MemoryConnection, words: &[&[u8]]) -> Vec<u8> {
    connection.call(words).unwrap().bytes().to_vec()
}

#[test]
fn a_number_that_is_too_large_for_the_clock_ends_no_node() {
    let node = node(ServerLimits::DEFAULT);
    let mut connection = node.connect().unwrap();
    let most = i64::MAX.to_string();
    let reply = script(&mut connection, ARM, &[b"run", most.as_bytes()]);
    assert!(reply.starts_with(b"*3\r\n:-1\r\n"), "{reply:?}");
    assert_eq!(connection.call(&[b"PING"]).unwrap().bytes(), b"+PONG\r\n");
}

#[test]
fn a_lock_is_taken_held_extended_and_released() {
    let node = node(ServerLimits::DEFAULT);
    let mut one = node.connect().unwrap();
    let mut other = node.connect().unwrap();

    let granted = b"*3\r\n:1\r\n:0\r\n:1700000000000000\r\n";
    assert_eq!(acquire(&mut one, b"a"), granted);
    node.advance(Duration::from_millis(400));
    let held = b"*3\r\n:0\r\n:600\r\n:1700000000400000\r\n";
    assert_eq!(acquire(&mut other, b"b"), held);
    let extended = b"*3\r\n:1\r\n:0\r\n:1700000000400000\r\n";
    assert_eq!(script(&mut one, EXTEND, &[b"a", b"1000"]), extended);
    assert_eq!(script(&mut other, RELEASE, &[b"b"]), b"*1\r\n:-1\r\n");

    // the key exists in the millisecond of its expiry, but not in the next one
    node.advance(Duration::from_secs(1));
    let last = b"*3\r\n:0\r\n:0\r\n:1700000001400000\r\n";
    assert_eq!(acquire(&mut other, b"b"), last);
    node.advance(Duration::from_millis(1));
    let taken = b"*3\r\n:1\r\n:0\r\n:1700000001401000\r\n";
    assert_eq!(acquire(&mut other, b"b"), taken);
    assert_eq!(script(&mut one, RELEASE, &[b"a"]), b"*1\r\n:-1\r\n");
    assert_eq!(script(&mut other, RELEASE, &[b"b"]), b":1\r\n");
    assert_eq!(script(&mut other, RELEASE, &[b"b"]), b"*1\r\n:0\r\n");
}

#[test]
fn a_call_without_a_reply_says_why() {
    let node = node(ServerLimits::DEFAULT);
    let mut connection = node.connect().unwrap();
    connection.send(b"*2\r\n$4\r\nECHO\r\n$100\r\n");
    assert_eq!(connection.call(&[b"PING"]), Err(CallError::Unfinished));

    let mut victim = node.connect().unwrap();
    let mut killer = node.connect().unwrap();
    let id = victim.id().to_string();
    assert_eq!(
        reply(&mut killer, &[b"CLIENT", b"KILL", b"ID", id.as_bytes()]),
        b":1\r\n"
    );
    assert!(!victim.is_open());
    assert_eq!(victim.call(&[b"SET", b"k", b"v"]), Err(CallError::Closed));
    assert_eq!(reply(&mut killer, &[b"GET", b"k"]), b"$-1\r\n");
}

#[test]
fn every_limit_has_its_answer() {
    let limits = ServerLimits {
        connections: 1,
        keys: 1,
        ..ServerLimits::DEFAULT
    };
    let node = node(limits);
    let mut connection = node.connect().unwrap();
    assert_eq!(node.connect().unwrap_err(), TooManyConnections(1));

    assert_eq!(reply(&mut connection, &[b"SET", b"k", b"v"]), b"+OK\r\n");
    let full = b"-OOM command not allowed when used memory > 'maxmemory'.\r\n";
    assert_eq!(reply(&mut connection, &[b"SET", b"l", b"v"]), full);
    assert_eq!(acquire(&mut connection, b"a"), full);
    assert_eq!(reply(&mut connection, &[b"DBSIZE"]), b":1\r\n");

    // closing a connection makes room for another one
    drop(connection);
    assert!(node.connect().is_ok());
}

#[test]
fn a_password_is_asked_for_before_anything_is_done() {
    let config = ServerConfig {
        password: Some(Bytes::from_static(b"secret")),
        ..ServerConfig::default()
    };
    let node = MemoryNode::new(config, NOW);
    let mut connection = node.connect().unwrap();
    let refused = b"-NOAUTH Authentication required.\r\n";
    assert_eq!(reply(&mut connection, &[b"SET", b"k", b"v"]), refused);
    assert!(reply(&mut connection, &[b"AUTH", b"secre"]).starts_with(b"-WRONGPASS"));
    assert!(reply(&mut connection, &[b"AUTH", b"secret1"]).starts_with(b"-WRONGPASS"));
    assert_eq!(reply(&mut connection, &[b"SET", b"k", b"v"]), refused);
    let greeting = reply(
        &mut connection,
        &[b"HELLO", b"3", b"AUTH", b"default", b"secret"],
    );
    assert!(greeting.starts_with(b"%7\r\n"));
    assert_eq!(reply(&mut connection, &[b"GET", b"k"]), b"_\r\n");
}

#[test]
fn a_forbidden_command_is_refused_also_in_a_script() {
    let config = ServerConfig {
        forbidden: ["client|kill", "cluster", "set"].map(str::to_owned).into(),
        ..ServerConfig::default()
    };
    let node = MemoryNode::new(config, NOW);
    let mut connection = node.connect().unwrap();
    assert_eq!(
        reply(&mut connection, &[b"CLIENT", b"KILL", b"ID", b"9"]),
        b"-NOPERM this user has no permissions to run the 'client|kill' command\r\n"
    );
    assert!(reply(&mut connection, &[b"CLIENT", b"ID"]).starts_with(b":"));
    assert!(reply(&mut connection, &[b"CLUSTER", b"SLOTS"]).starts_with(b"-NOPERM"));
    assert!(acquire(&mut connection, b"me").starts_with(b"-NOPERM"));
}

/// An answer of 0 would say that the key is gone.
#[test]
fn a_release_that_may_not_read_its_key_fails() {
    let config = ServerConfig {
        forbidden: vec!["get".to_owned()],
        ..ServerConfig::default()
    };
    let mut connection = MemoryNode::new(config, NOW).connect().unwrap();
    let release: [&[u8]; 6] = [
        b"EVAL",
        RELEASE.text.as_bytes(),
        b"1",
        b"k",
        b"me",
        b"channel",
    ];
    assert!(reply(&mut connection, &release).starts_with(b"-NOPERM"));
}

#[test]
fn input_waits_when_the_output_is_full() {
    let limits = ServerLimits {
        output: 10,
        ..ServerLimits::DEFAULT
    };
    let config = ServerConfig {
        limits,
        ..ServerConfig::default()
    };
    let mut node = Node::new(config, NOW);
    let connection = node.connect().unwrap();
    let mut input = BytesMut::from(b"*1\r\n$4\r\nPING\r\n".repeat(5).as_slice());
    let mut output = BytesMut::new();
    let mut rounds = Vec::new();
    while node.handle_input(NOW, connection, &mut input, &mut output) == Progress::Full {
        rounds.push(output.split().len());
    }
    // two replies of 7 bytes exceed the limit of 10
    assert_eq!((rounds, output.len()), (vec![14, 14], 7));
}

/// Random bytes, parts of requests and whole requests: the node answers or closes the connection, and still works
/// afterwards.
#[test]
fn no_bytes_break_it() {
    const PIECES: [&[u8]; 16] = [
        b"*3\r\n",
        b"*1\r\n",
        b"*-1\r\n",
        b"$4\r\n",
        b"$0\r\n",
        b"\r\n",
        b"*2\r\n$4\r\nECHO\r\n",
        b"$3\r\nSET\r\n",
        b"$1\r\nk\r\n",
        b"$6\r\nSCRIPT\r\n",
        b"$4\r\nLOAD\r\n",
        b"*1\r\n$4\r\nPING\r\n",
        b"$-1\r\n",
        b"*99999999\r\n",
        b"*1\r\n$4\r\nQUIT\r\n",
        b"PING\r\n",
    ];
    let node = node(ServerLimits::DEFAULT);
    // Xorshift (Marsaglia 2003) with a fixed seed, so that a failure repeats.
    let mut state = 0x2545_f491_u32;
    let mut random = move |below: usize| {
        state ^= state << 13;
        state ^= state >> 17;
        state ^= state << 5;
        usize::try_from(state).unwrap() % below
    };
    let (mut closed, mut answered) = (0, 0);
    for _ in 0..2_000 {
        let mut connection = node.connect().unwrap();
        for _ in 0..20 {
            if random(4) == 0 {
                connection.send(&[u8::try_from(random(256)).unwrap()]);
            } else {
                connection.send(PIECES.get(random(PIECES.len())).unwrap());
            }
        }
        answered += usize::from(connection.receive().starts_with(b"+PONG"));
        closed += usize::from(!connection.is_open());
    }
    assert!(
        closed > 100 && answered > 10,
        "{closed} closed, {answered} answered"
    );
    let mut connection = node.connect().unwrap();
    assert_eq!(reply(&mut connection, &[b"PING"]), b"+PONG\r\n");
}

#[test]
fn replicas_are_as_many_as_the_node_is_told() {
    let config = ServerConfig {
        replicas: 2,
        ..ServerConfig::default()
    };
    let node = MemoryNode::new(config, NOW);
    let mut connection = node.connect().unwrap();
    for (words, expected) in [
        ([b"WAIT", b"1".as_slice(), b"100"], b":2\r\n".as_slice()),
        ([b"WAIT", b"3", b"0"], b":2\r\n"),
        (
            [b"WAIT", b"x", b"0"],
            b"-ERR value is not an integer or out of range\r\n",
        ),
        (
            [b"WAIT", b"1", b"x"],
            b"-ERR timeout is not an integer or out of range\r\n",
        ),
        ([b"WAIT", b"1", b"-1"], b"-ERR timeout is negative\r\n"),
    ] {
        assert_eq!(reply(&mut connection, &words), expected, "{words:?}");
    }
}

/// The search would take minutes, and no lease could be renewed meanwhile.
#[test]
fn a_search_that_may_take_too_long_is_refused() {
    let node = node(ServerLimits::DEFAULT);
    let mut connection = node.connect().unwrap();
    reply(&mut connection, &[b"SET", &vec![b'a'; 1 << 20], b"v"]);
    let pattern = [b"*".as_slice(), &[b'?'; 2_000]].concat();
    let refusal = reply(&mut connection, &[b"KEYS", &pattern]);
    assert!(refusal.starts_with(b"-ERR the pattern is too long"));
    assert_eq!(reply(&mut connection, &[b"KEYS", b"b*"]), b"*0\r\n");
}
