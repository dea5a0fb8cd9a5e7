//! The node on a loopback port: many clients, and the ends of connections and servers.
#![allow(clippy::panic, clippy::unwrap_used, reason = "tests fail by panicking")]

use core::assert_matches;
use core::net::SocketAddr;
use core::sync::atomic::{AtomicUsize, Ordering};
use core::time::Duration;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use quorlock_core::server::script::{ACQUIRE, RELEASE};
use quorlock_embedded::{Mistake, Server, ServerConfig, ServerLimits, Trial};
use quorlock_resp::{Decoder, Frame, Value, encode};

struct Client {
    decoder: Decoder,
    input: BytesMut,
    stream: TcpStream,
}

impl Client {
    fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(10)))
            .unwrap();
        Self {
            decoder: Decoder::new(quorlock_resp::DecodeLimits::DEFAULT),
            input: BytesMut::new(),
            stream,
        }
    }

    fn call(&mut self, words: &[&[u8]]) -> Frame {
        let mut request = BytesMut::new();
        encode::command(&mut request, words);
        self.stream.write_all(&request).unwrap();
        self.receive().unwrap()
    }

    /// The next reply; `None` at the end of the connection.
    fn receive(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = self.decoder.decode_frame(&mut self.input).unwrap() {
                return Some(frame);
            }
            let mut chunk = [0; 1024];
            match self.stream.read(&mut chunk) {
                Ok(0) => return None,
                Ok(length) => self.input.extend_from_slice(chunk.get(..length).unwrap()),
                Err(error) if error.kind() == ErrorKind::ConnectionReset => return None,
                Err(error) => panic!("no reply: {error}"),
            }
        }
    }
}

fn start(limits: ServerLimits) -> Server {
    let config = ServerConfig {
        limits,
        ..ServerConfig::default()
    };
    Server::start(config, "127.0.0.1:0").unwrap()
}

#[test]
fn many_clients_exclude_each_other() {
    const CLIENTS: usize = 8;
    const ROUNDS: usize = 50;
    let server = start(ServerLimits::DEFAULT);
    let (inside, done) = (AtomicUsize::new(0), AtomicUsize::new(0));
    thread::scope(|scope| {
        for owner in 0..CLIENTS {
            let (inside, done, address) = (&inside, &done, server.address());
            scope.spawn(move || {
                let owner = owner.to_string();
                let mut client = Client::connect(address);
                for script in [ACQUIRE, RELEASE] {
                    client.call(&[b"SCRIPT", b"LOAD", script.text.as_bytes()]);
                }
                let mut rounds = 0;
                while rounds < ROUNDS {
                    let granted = client.call(&[
                        b"EVALSHA",
                        ACQUIRE.sha.as_bytes(),
                        b"1",
                        b"lock",
                        owner.as_bytes(),
                        b"60000",
                        b"0",
                        b"",
                        b"",
                        b"0",
                        b"counter",
                    ]);
                    if !granted.bytes().starts_with(b"*3\r\n:1\r\n") {
                        thread::yield_now();
                        continue;
                    }
                    assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0);
                    thread::yield_now();
                    assert_eq!(inside.fetch_sub(1, Ordering::SeqCst), 1);
                    let released = client.call(&[
                        b"EVALSHA",
                        RELEASE.sha.as_bytes(),
                        b"1",
                        b"lock",
                        owner.as_bytes(),
                    ]);
                    assert_eq!(released.bytes(), b":1\r\n");
                    rounds += 1;
                    done.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
    });
    assert_eq!(done.into_inner(), CLIENTS * ROUNDS);
}

#[test]
fn a_killed_connection_ends_and_its_last_words_are_not_heard() {
    let server = start(ServerLimits::DEFAULT);
    let mut victim = Client::connect(server.address());
    let reply = victim.call(&[b"CLIENT", b"ID"]);
    let Value::Integer(id) = reply.value() else {
        panic!("CLIENT ID answered {:?}", reply.value());
    };
    // the server has received half a request when the connection is killed
    victim
        .stream
        .write_all(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n")
        .unwrap();
    let mut killer = Client::connect(server.address());
    let reply = killer.call(&[b"CLIENT", b"KILL", b"ID", id.to_string().as_bytes()]);
    assert_eq!(reply.bytes(), b":1\r\n");
    // the socket may already refuse it
    let _ = victim.stream.write_all(b"$1\r\nv\r\n");
    assert!(victim.receive().is_none());
    assert_eq!(killer.call(&[b"EXISTS", b"k"]).bytes(), b":0\r\n");
}

#[test]
fn quit_is_answered_before_the_end() {
    let server = start(ServerLimits::DEFAULT);
    let mut client = Client::connect(server.address());
    assert_eq!(client.call(&[b"QUIT"]).bytes(), b"+OK\r\n");
    assert!(client.receive().is_none());
}

#[test]
fn a_client_too_many_is_told_so() {
    let server = start(ServerLimits {
        connections: 1,
        ..ServerLimits::DEFAULT
    });
    let mut first = Client::connect(server.address());
    assert_eq!(first.call(&[b"PING"]).bytes(), b"+PONG\r\n");
    let mut second = Client::connect(server.address());
    let refusal = second.receive().unwrap();
    assert_eq!(refusal.bytes(), b"-ERR max number of clients reached\r\n");
    assert!(second.receive().is_none());

    // the first connection must be removed before the next one fits, which takes a moment
    drop(first);
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        let mut third = Client::connect(server.address());
        // the connection of a refused client may already be closed
        let _ = third.stream.write_all(b"*1\r\n$4\r\nPING\r\n");
        match third.receive() {
            Some(reply) if reply.bytes() == b"+PONG\r\n" => break,
            _ => assert!(Instant::now() < deadline, "the place was never free"),
        }
    }
}

#[test]
fn a_client_that_does_not_read_holds_up_nobody() {
    let server = start(ServerLimits::DEFAULT);
    let mut deaf = TcpStream::connect(server.address()).unwrap();
    deaf.set_write_timeout(Some(Duration::from_millis(200)))
        .unwrap();
    let mut request = BytesMut::new();
    encode::command(&mut request, &[b"ECHO", &b"x".repeat(100_000)]);
    // until the buffers of both sockets are full, and the thread of the server waits for this client
    while deaf.write_all(&request).is_ok() {}
    let mut client = Client::connect(server.address());
    assert_eq!(client.call(&[b"PING"]).bytes(), b"+PONG\r\n");
    server.stop();
}

#[test]
fn a_frozen_server_executes_nothing() {
    // so the server executes one request at a time
    let server = start(ServerLimits {
        output: 1,
        ..ServerLimits::DEFAULT
    });
    let mut requests = BytesMut::new();
    for number in 1..=10_000_u32 {
        encode::command(
            &mut requests,
            &[b"SET", b"k", number.to_string().as_bytes()],
        );
    }
    let mut client = Client::connect(server.address());
    client.stream.write_all(&requests).unwrap();
    let key = Bytes::from_static(b"k");
    while server.look(&key).is_none() {
        thread::yield_now();
    }
    for _ in 0..10 {
        server.freeze();
        let frozen = server.look(&key);
        thread::sleep(Duration::from_millis(5));
        assert_eq!(server.look(&key), frozen);
        server.thaw();
        thread::sleep(Duration::from_millis(2));
    }
}

#[test]
fn stopping_does_not_wait_for_a_client_that_does_not_read_its_last_replies() {
    let server = start(ServerLimits {
        output: usize::MAX,
        ..ServerLimits::DEFAULT
    });
    let mut client = Client::connect(server.address());
    client.call(&[b"SET", b"k", &b"x".repeat(1 << 20)]);
    let mut requests = BytesMut::new();
    // more than the buffers of both sockets hold
    for _ in 0..50 {
        encode::command(&mut requests, &[b"GET", b"k"]);
    }
    encode::command(&mut requests, &[b"QUIT"]);
    let mut deaf = Client::connect(server.address());
    deaf.call(&[b"PING"]);
    deaf.stream.write_all(&requests).unwrap();
    let mut is_alone = || {
        let clients = client.call(&[b"INFO", b"clients"]);
        clients
            .value()
            .as_str()
            .unwrap()
            .contains("connected_clients:1\r")
    };
    while !is_alone() {
        thread::yield_now();
    }
    server.stop();
}

#[test]
fn stopping_ends_every_connection_and_frees_the_port() {
    let server = start(ServerLimits::DEFAULT);
    let address = server.address();
    let mut clients: Vec<Client> = (0..5).map(|_| Client::connect(address)).collect();
    for client in &mut clients {
        client.call(&[b"PING"]);
    }
    server.stop();
    for client in &mut clients {
        assert!(client.receive().is_none());
    }
    assert_eq!(
        TcpStream::connect(address).unwrap_err().kind(),
        ErrorKind::ConnectionRefused
    );
}

#[test]
fn only_loopback_is_served() {
    let error = Server::start(ServerConfig::default(), "0.0.0.0:0").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    assert!(error.to_string().contains("0.0.0.0:"), "{error}");
}

#[test]
#[should_panic(expected = "a fault of the loop")]
fn a_loop_that_panics_does_not_hang() {
    quorlock_embedded::try_loop(|_| panic!("a fault of the loop")).ok();
}

#[test]
fn a_loop_that_never_ends_is_reported() {
    let tried = quorlock_embedded::try_loop(|_| {
        loop {
            thread::park();
        }
    });
    let mistake = tried.unwrap_err().to_string();
    assert!(mistake.contains("has not ended"), "{mistake}");
}

/// Tries a loop that calls `at` in each phase of a trial. It sends the commands of a phase only to the nodes that it `uses` then,
/// and never waits for the third node.
fn try_with(
    uses: impl Fn(&str, usize) -> bool + Send + 'static,
    at: impl Fn(&str, &Trial) -> io::Result<()> + Send + 'static,
) -> Result<(), Mistake> {
    let mut runs = 0;
    quorlock_embedded::try_loop(move |trial| {
        runs += 1;
        let (key, owner) = (trial.key.as_bytes(), format!("{runs}-1"));
        let send = |phase: &str, command: &[&[u8]]| {
            let nodes = trial.nodes.iter().enumerate();
            for (index, node) in nodes.filter(|it| trial.nodes.len() == 1 || uses(phase, it.0)) {
                let (mut client, mut bytes) = (Client::connect(*node), BytesMut::new());
                encode::command(&mut bytes, command);
                client.stream.write_all(&bytes).unwrap();
                if index < 2 {
                    // the trial may cut the reply
                    client.stream.read_exact(&mut [0]).unwrap();
                }
            }
        };
        let lease = trial.lease.as_millis().to_string();
        let set: [&[u8]; 5] = [b"SET", key, owner.as_bytes(), b"PX", lease.as_bytes()];
        at("acquire", trial)?;
        send("acquire", &set);
        let until = Instant::now() + trial.hold;
        while Instant::now() < until {
            thread::sleep(trial.hold.min(Duration::from_millis(100)));
            send("renew", &set);
            at("renew", trial)?;
        }
        at("release", trial)?;
        send("release", &[b"DEL", key]);
        Ok(())
    })
}

fn all_nodes(_phase: &str, _node: usize) -> bool {
    true
}

/// The mistake of a loop that blocks on each node in this phase.
fn blocking_in(phase: &'static str) -> Mistake {
    let block = move |now: &str, trial: &Trial| {
        for node in trial.nodes.iter().filter(|_| now == phase) {
            Client::connect(*node).call(&[b"PING"]);
        }
        Ok(())
    };
    try_with(all_nodes, block).unwrap_err()
}

#[test]
fn a_loop_that_leaves_out_a_node_is_noticed() {
    for used in [1, 2] {
        let mistake = try_with(move |_, node| node < used, |_, _| Ok(())).unwrap_err();
        assert_matches!(mistake, Mistake::MissingNode, "{mistake}");
    }
}

#[test]
fn a_loop_that_releases_only_its_first_node_is_noticed() {
    let uses = |phase: &str, node| phase != "release" || node == 0;
    let mistake = try_with(uses, |_, _| Ok(())).unwrap_err();
    assert_matches!(mistake, Mistake::LateRelease(_), "{mistake}");
}

/// The first node gets the lock 100 ms after the others.
#[test]
fn a_slow_connect_to_the_first_node_is_no_mistake() {
    try_with(|phase, node| phase != "acquire" || node != 0, |_, _| Ok(())).unwrap();
}

#[test]
fn a_loop_that_fails_because_it_has_lost_its_lock_is_told_the_reason() {
    let oversleep = |phase: &str, trial: &Trial| {
        if phase == "renew" && trial.hold > trial.lease {
            thread::sleep(trial.lease);
            return Err(io::Error::other("lost"));
        }
        Ok(())
    };
    let mistake = try_with(all_nodes, oversleep).unwrap_err().to_string();
    for words in ["has failed: lost.", "call `handle_timeout`"] {
        assert!(mistake.contains(words), "{mistake}");
    }
}

#[test]
fn a_loop_that_waits_for_all_grants_is_noticed() {
    let mistake = blocking_in("acquire");
    assert_matches!(mistake, Mistake::WaitsForOneNode, "{mistake}");
}

#[test]
fn a_loop_that_waits_for_all_renewals_is_noticed() {
    let mistake = blocking_in("renew");
    assert_matches!(mistake, Mistake::WaitsForOneNode, "{mistake}");
}

#[test]
fn a_loop_that_waits_for_a_frozen_node_before_its_release_is_noticed() {
    let mistake = blocking_in("release");
    assert_matches!(mistake, Mistake::LateRelease(_), "{mistake}");
}

/// A loop may be another process, which takes its time to start.
#[test]
fn a_slow_start_is_no_mistake() {
    let start = |phase: &str, trial: &Trial| {
        if phase == "acquire" && trial.hold < trial.lease {
            thread::sleep(Duration::from_millis(4_100));
        }
        Ok(())
    };
    try_with(all_nodes, start).unwrap();
}

#[test]
fn an_output_limit_of_zero_does_not_hang() {
    let server = start(ServerLimits {
        output: 0,
        ..ServerLimits::DEFAULT
    });
    let reply = Client::connect(server.address()).call(&[b"PING"]);
    assert_eq!(reply.value().as_str(), Some("PONG"));
}

/// A client sends its commands in pipelines, and the first reply is the grant.
#[test]
fn the_first_reply_of_a_pipeline_is_cut() {
    let server = start(ServerLimits::DEFAULT);
    let mut client = Client::connect(server.address());
    server.cut_next_reply();
    let pings = b"*1\r\n$4\r\nPING\r\n".repeat(3);
    client.stream.write_all(&pings).unwrap();
    assert!(client.receive().is_none());
    assert!(!client.input.is_empty());
}
