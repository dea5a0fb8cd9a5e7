//! Tests servers: start, pause, kill, restart and options, the protocol of each server program, and clocks.

use core::assert_matches;
use core::time::Duration;
use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Instant;

use quorlock_resp::Value;
use quorlock_tests::connection::{Connection, keys};
use quorlock_tests::deployment::deployed;
use quorlock_tests::servers::{Fleet, Make, Options, Protocol, Server};
use quorlock_tests::skew::Skew;
use quorlock_tests::{on_each_make, turn};

on_each_make!(
    a_promoted_replica_has_its_primarys_keys,
    the_product_speaks_the_protocol_of_the_server,
    a_fast_clock_is_fast_by_the_rate_that_was_set,
    a_frozen_clock_stands_to_the_microsecond,
    a_shifted_clock_ends_keys_early_and_late,
    scripts_see_the_clock_and_the_uptime_moves_with_it
);

fn plain() -> Server {
    Server::start(&Options::new())
}

/// Whether a process is alive. A zombie is not.
fn is_alive(pid: u32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

#[test]
fn a_server_answers_on_both_of_its_sockets() {
    let server = plain();
    let mut tcp = Connection::to(&server);
    let mut unix = Connection::open_unix(&server.socket()).unwrap();
    assert_matches!(tcp.call(&["SET", "k", "v"]).value(), Value::Simple(b"OK"));
    assert_matches!(unix.call(&["GET", "k"]).value(), Value::Bulk(b"v"));
    assert_eq!(keys(&server), ["k"]);
    assert_eq!(server.url(), format!("redis://127.0.0.1:{}", server.port()));
}

#[test]
fn a_dropped_server_leaves_neither_process_nor_directory() {
    let server = plain();
    let (pid, directory) = (server.pid(), server.directory().to_owned());
    assert!(is_alive(pid) && directory.exists());
    server.pause();
    drop(server);
    assert!(!is_alive(pid), "process {pid} is still there");
    assert!(
        !directory.exists(),
        "{} is still there",
        directory.display()
    );
}

#[test]
fn a_paused_server_answers_when_it_is_resumed() {
    let _turn = turn::take();
    let server = plain();
    let mut connection =
        Connection::open_patient(server.address(), Duration::from_millis(300)).unwrap();
    server.pause();
    connection
        .try_call(&["PING"])
        .expect_err("a stopped process does not answer");
    server.resume();
    assert_matches!(
        connection.receive().unwrap().value(),
        Value::Simple(b"PONG")
    );
}

#[test]
fn a_killed_server_refuses_and_a_restarted_one_is_empty_on_the_same_port() {
    let server = plain();
    let address = server.address();
    let mut before = Connection::to(&server);
    before.call(&["SET", "k", "v"]);
    let pid = server.pid();
    server.kill();
    assert!(!is_alive(pid));
    assert!(
        Connection::open(address).is_err(),
        "nobody should listen on {address}"
    );
    before
        .try_call(&["PING"])
        .expect_err("the connection died with the server");
    server.restart();
    assert_eq!(server.address(), address);
    assert_ne!(server.pid(), pid);
    assert_eq!(keys(&server), [""; 0]);
    // a running server is replaced as well
    server.restart();
    assert_eq!(keys(&server), [""; 0]);
}

#[test]
fn a_restarted_server_has_what_was_saved_unless_it_is_to_be_empty() {
    let server = plain();
    Connection::to(&server).order(&["SET", "old", "v"]);
    Connection::to(&server).order(&["SAVE"]);
    Connection::to(&server).order(&["SET", "new", "v"]);
    server.restart();
    assert_eq!(keys(&server), ["old"], "what SAVE wrote, and nothing later");
    server.restart_empty();
    assert_eq!(keys(&server), [""; 0]);
    let server = Server::start(&Options::new().with_line("appendonly yes"));
    Connection::to(&server).order(&["SET", "k", "v"]);
    server.restart();
    assert_eq!(keys(&server), ["k"]);
    server.restart_empty();
    assert_eq!(keys(&server), [""; 0]);
}

#[test]
fn passwords_and_access_rules_reach_the_server() {
    let options = Options::new()
        .with_password("sesame")
        .with_line("user alice on >secret ~lock:* +get");
    let server = Server::start(&options);
    let mut stranger = Connection::open(server.address()).unwrap();
    assert_matches!(
        stranger.call(&["GET", "k"]).value(),
        Value::Error(text) if text.starts_with(b"NOAUTH")
    );
    assert_eq!(keys(&server), [""; 0]);
    assert!(server.url().starts_with("redis://:sesame@127.0.0.1:"));
    stranger.call(&["AUTH", "alice", "secret"]);
    assert_matches!(stranger.call(&["GET", "lock:a"]).value(), Value::Null);
    assert_matches!(
        stranger.call(&["GET", "other"]).value(),
        Value::Error(text) if text.starts_with(b"NOPERM")
    );
}

#[test]
fn the_binary_and_its_environment_can_be_chosen() {
    // a server overwrites its environment in /proc, so another program prints it
    let directory = tempfile::tempdir().unwrap();
    let probe = directory.path().join("probe");
    let script = "#!/bin/sh\necho \"the probe has $QUORLOCK_PROBE\"\nexec redis-server \"$@\"\n";
    fs::write(&probe, script).unwrap();
    fs::set_permissions(&probe, fs::Permissions::from_mode(0o755)).unwrap();
    let options = Options::new()
        .with_binary(&probe)
        .with_environment("QUORLOCK_PROBE", "seen");
    let log = Server::start(&options).log();
    assert!(log.contains("the probe has seen"), "{log}");
}

#[test]
#[should_panic(expected = "Bad directive")]
fn a_server_that_can_not_start_shows_its_log() {
    let _ = Server::start(&Options::new().with_line("no-such-directive yes"));
}

#[test]
#[should_panic(expected = "there is no server /nonexistent/redis-server")]
fn a_missing_binary_is_named() {
    let _ = Server::start(&Options::new().with_binary("/nonexistent/redis-server"));
}

#[test]
fn a_fleet_has_as_many_servers_as_asked_for() {
    let fleet = Fleet::start(5);
    let mut ports: Vec<_> = fleet.iter().map(Server::port).collect();
    ports.sort_unstable();
    ports.dedup();
    assert_eq!(ports.len(), 5);
    assert_eq!(fleet.urls().len(), fleet.addresses().len());
    for server in fleet.iter() {
        assert_matches!(
            Connection::to(server).call(&["PING"]).value(),
            Value::Simple(b"PONG")
        );
    }
}

/// The test starts itself again in another process, which is killed while it owns a server.
#[test]
fn servers_die_with_the_process_that_started_them() {
    const ROLE: &str = "QUORLOCK_TEST_VICTIM";
    if let Some(address) = std::env::var_os(ROLE) {
        let server = plain();
        let mut parent = TcpStream::connect(address.to_str().unwrap()).unwrap();
        parent.write_all(&server.pid().to_be_bytes()).unwrap();
        thread::sleep(Duration::from_mins(1));
        return;
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut victim = Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "servers::servers_die_with_the_process_that_started_them",
        ])
        .env(ROLE, listener.local_addr().unwrap().to_string())
        .spawn()
        .unwrap();
    let mut pid = [0; 4];
    listener.accept().unwrap().0.read_exact(&mut pid).unwrap();
    let pid = u32::from_be_bytes(pid);
    assert!(is_alive(pid));
    victim.kill().unwrap();
    victim.wait().unwrap();
    let deadline = Instant::now() + Duration::from_secs(5);
    while is_alive(pid) {
        assert!(Instant::now() < deadline, "server {pid} outlived its test");
        thread::sleep(Duration::from_millis(5));
    }
}

fn a_promoted_replica_has_its_primarys_keys(plain: &Options) {
    let [primary, replica] = [(); 2].map(|()| Server::start(plain));
    Connection::to(&primary).order(&["SET", "before", "v"]);
    replica.follow(&primary);
    assert_eq!(keys(&replica), ["before"]);
    let refused = Connection::to(&replica).call(&["SET", "k", "v"]);
    assert_matches!(refused.value(), Value::Error(text) if text.starts_with(b"READONLY"));
    replica.promote();
    Connection::to(&replica).order(&["SET", "after", "v"]);
    assert_eq!(keys(&replica), ["after", "before"]);
    assert_eq!(keys(&primary), ["before"]);
}

fn the_product_speaks_the_protocol_of_the_server(plain: &Options) {
    let server = Server::start(plain);
    let url = server.url();
    let list = smol::block_on(async {
        let builder = deployed(quorlock_smol::builder()).client_name("product");
        let client = builder.nodes([url]).unwrap().build().unwrap();
        client
            .lock("key")
            .try_acquire()
            .await
            .unwrap()
            .release()
            .await;
        Connection::to(&server).call(&["CLIENT", "LIST"])
    });
    let Value::Bulk(list) = list.value() else {
        panic!("CLIENT LIST answered {:?}", list.value())
    };
    let list = String::from_utf8_lossy(list);
    let line = list.lines().find(|line| line.contains("name=product"));
    let spoken = match plain.protocol() {
        Protocol::Resp2 => "resp=2",
        Protocol::Resp3 => "resp=3",
    };
    assert!(line.unwrap().contains(spoken), "{list}");
}

#[test]
fn the_makes_are_the_programs_that_their_names_say() {
    for (make, version) in [
        (Make::Redis6, "redis_version:6."),
        (Make::Redis7, "redis_version:7."),
        (Make::Redis8, "redis_version:8."),
        (Make::Valkey9, "valkey_version:9."),
    ] {
        quorlock_tests::servers::run_on(make, Protocol::Resp3, |plain| {
            let server = Server::start(plain);
            let info = Connection::to(&server).call(&["INFO", "server"]);
            let info = String::from_utf8_lossy(info.bytes()).into_owned();
            assert!(info.contains(version), "{make} is {info}");
        });
    }
}

// --- Clocks ---

/// A server with a key that expires after 30 s, and its clock.
fn start_with_clock(plain: &Options) -> (Skew, Server, Connection) {
    let skew = Skew::build(Path::new(env!("CARGO_TARGET_TMPDIR")));
    let server = Server::start(&skew.steer(plain.clone()));
    let mut connection = Connection::to(&server);
    connection.call(&["SET", "key", "value", "PX", "30000"]);
    (skew, server, connection)
}

fn pttl(connection: &mut Connection) -> i64 {
    let reply = connection.call(&["PTTL", "key"]);
    let Value::Integer(left) = reply.value() else {
        panic!("PTTL answered {:?}", reply.value())
    };
    left
}

fn a_shifted_clock_ends_keys_early_and_late(plain: &Options) {
    let _turn = turn::take();
    let (skew, _server, mut connection) = start_with_clock(plain);
    skew.forward(Duration::from_secs(20));
    let left = pttl(&mut connection);
    assert!((5_000..=10_000).contains(&left), "{left} ms left");
    skew.back(Duration::from_secs(25));
    let left = pttl(&mut connection);
    assert!((30_000..=35_000).contains(&left), "{left} ms left");
    skew.forward(Duration::from_secs(36));
    assert_eq!(pttl(&mut connection), -2);
}

fn a_frozen_clock_stands_to_the_microsecond(plain: &Options) {
    let _turn = turn::take();
    let (skew, _server, mut connection) = start_with_clock(plain);
    let now = Duration::from_micros(1_700_000_000_123_456);
    skew.freeze(now);
    assert_eq!(skew.shown(), now);
    for _ in 0..2 {
        let reply = connection.call(&["TIME"]);
        assert_eq!(
            reply.bytes(),
            b"*2\r\n$10\r\n1700000000\r\n$6\r\n123456\r\n"
        );
        thread::sleep(Duration::from_millis(20));
    }
    connection.call(&["SET", "key", "value", "PX", "30000"]);
    skew.freeze(now + Duration::from_secs(30));
    assert_eq!(pttl(&mut connection), 0);
    skew.freeze(now + Duration::from_millis(30_001));
    assert_eq!(pttl(&mut connection), -2);
}

fn a_fast_clock_is_fast_by_the_rate_that_was_set(plain: &Options) {
    const PAUSE: Duration = Duration::from_millis(500);
    /// The error of rounding both readings to milliseconds.
    const ROUNDING: Duration = Duration::from_millis(2);

    let _turn = turn::take();
    let (skew, _server, mut connection) = start_with_clock(plain);
    skew.run(3_000_000);
    let outer = Instant::now();
    let before = pttl(&mut connection);
    let inner = Instant::now();
    thread::sleep(PAUSE);
    let inner = inner.elapsed();
    let after = pttl(&mut connection);
    let outer = outer.elapsed();

    // even on a slow machine, the readings lie between the inner and the outer time
    let shown = Duration::from_millis(u64::try_from(before - after).expect("time that passes"));
    assert!(
        3 * inner <= shown + ROUNDING && shown <= 3 * outer + ROUNDING,
        "{shown:?} were shown in {inner:?} to {outer:?}"
    );
}

/// The product reads `TIME` in scripts, and the uptime, which is the wall clock minus the start time.
fn scripts_see_the_clock_and_the_uptime_moves_with_it(plain: &Options) {
    const HOUR: Duration = Duration::from_hours(1);

    let _turn = turn::take();
    let (skew, _server, mut connection) = start_with_clock(plain);
    skew.freeze(skew.shown() + HOUR);
    let shown = skew.shown();
    let seconds = connection.call(&["EVAL", "return redis.call('TIME')[1]", "0"]);
    let Value::Bulk(seconds) = seconds.value() else {
        panic!("the script answered {:?}", seconds.value())
    };
    assert_eq!(
        String::from_utf8_lossy(seconds),
        shown.as_secs().to_string()
    );
    // the server updates its cached time ten times a second
    let deadline = Instant::now() + Duration::from_secs(5);
    while uptime(&mut connection) < HOUR {
        assert!(Instant::now() < deadline, "the uptime does not change");
        thread::sleep(Duration::from_millis(10));
    }
}

fn uptime(connection: &mut Connection) -> Duration {
    let info = connection.call(&["INFO", "server"]);
    let info = String::from_utf8_lossy(info.bytes()).into_owned();
    let mut lines = info.lines();
    let seconds = lines.find_map(|line| line.strip_prefix("uptime_in_seconds:"));
    Duration::from_secs(
        seconds
            .and_then(|text| text.parse().ok())
            .expect("an uptime"),
    )
}
