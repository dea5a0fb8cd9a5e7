//! Holders that are paused or killed, and leases that end without them.

use core::assert_matches;
use core::time::Duration;
use std::env;
use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::thread;
use std::time::Instant;

use futures_lite::future;
use quorlock_driver::{AcquireError, Client, FencingToken, Guard, RestartCheck, Verdict};
use quorlock_resp::Value;
use quorlock_tests::connection::Connection;
use quorlock_tests::servers::{Fleet, Options, Server};
use quorlock_tests::{on_each_make, turn};
use rustix::process::{Pid, Signal, kill_process};

use crate::{
    KEY, MAX_TTL, OLD, PATIENCE, builder, built, client_of, clock, trusted_server_with_clock, votes,
};

on_each_make!(
    a_stale_holder_writes_nothing,
    a_clock_that_steps_back_frees_the_lock_later,
    a_holder_that_is_killed_leaves_its_lease,
    a_key_without_a_lease_stays,
    a_node_that_stays_down_for_the_longest_lease_votes_at_once,
    a_watchdog_that_outlives_its_holder_keeps_the_lock
);

/// The lease of the process, and of later holders.
pub(crate) const LEASE: Duration = Duration::from_millis(600);

/// This variable turns the test binary into the holder, see [`worker`]. It has the lock nodes and the storage.
const WORKER: &str = "QUORLOCK_TEST_WORKER_NODES";

/// Marks the lines of the worker.
const MARK: &str = "worker: ";

/// Writes to the storage with a token. Returns whether the storage accepted it.
pub(crate) fn fenced_write(resource: &mut Connection, token: FencingToken, value: &str) -> bool {
    let script = include_str!("../../../fencing/apply.lua");
    let token = token.get().to_string();
    let call = ["EVAL", script, "2", "fenced", "fenced:token", &token, value];
    let reply = resource.call(&call);
    let Value::Array(mut items) = reply.value() else {
        panic!("{:?}", reply.value())
    };
    matches!(items.next(), Some(Value::Integer(1)))
}

/// A client of these nodes, for tests and for the process.
pub(crate) fn client<U: AsRef<str>>(urls: &[U]) -> Client {
    built(builder(RestartCheck::Off).nodes(urls).unwrap())
}

/// A holder in another process. It is killed when it is dropped, even if it is paused.
pub(crate) struct Worker {
    process: Child,
    output: BufReader<ChildStdout>,
}

impl Worker {
    /// Starts the process. Its first line says that it holds the lock.
    pub(crate) fn start(urls: &[String], resource: &Server) -> Self {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--ignored", "--exact", "holders::worker", "--nocapture"]);
        command.env(WORKER, format!("{} {}", urls.join(" "), resource.address()));
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        Self { process, output }
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
    }

    /// The next line of the process, without the lines of the test runner.
    pub(crate) fn line(&mut self) -> String {
        loop {
            let mut line = String::new();
            let length = self.output.read_line(&mut line).unwrap();
            assert!(length > 0, "the worker has ended");
            if let Some((_, said)) = line.split_once(MARK) {
                return said.trim_end().to_owned();
            }
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The process of [`Worker`].
#[test]
#[ignore = "a helper process that other tests start"]
fn worker() {
    let words = env::var(WORKER).expect("started by the test");
    let mut urls: Vec<_> = words.split(' ').collect();
    let resource = urls.pop().unwrap().parse().unwrap();
    let mut resource = Connection::open(resource).unwrap();
    let client = client(&urls);
    smol::block_on(async {
        let lock = client.lock(KEY).ttl(LEASE);
        let guard = lock.acquire_within(PATIENCE).await.unwrap();
        let mut lost = guard.lost();
        println!("{MARK}holds");
        // renews its lease until the test pauses it
        let end = Instant::now() + PATIENCE;
        while guard.is_held() {
            assert!(Instant::now() < end, "no test pauses this process");
            smol::Timer::after(Duration::from_millis(10)).await;
        }
        // the process has not polled a future since
        let told = future::poll_once(&mut lost).await.is_some();
        println!("{MARK}lost is ready: {told}");
        let taken = fenced_write(&mut resource, guard.token().unwrap(), "first");
        println!("{MARK}fenced write taken: {taken}");
        resource.order(&["SET", "plain", "first"]);
        let released = guard.release().await;
        println!("{MARK}release: {:?}", released.verdict);
        client.close(MAX_TTL.as_duration()).await;
    });
}

/// Three nodes, a resource, and a process that holds the lock.
fn holder(plain: &Options) -> ([Server; 3], Server, Worker) {
    let nodes = [(); 3].map(|()| Server::start_young(plain));
    let resource = Server::start_young(plain);
    let urls: Vec<_> = nodes.iter().map(Server::url).collect();
    let mut first = Worker::start(&urls, &resource);
    assert_eq!(first.line(), "holds");
    (nodes, resource, first)
}

fn a_stale_holder_writes_nothing(plain: &Options) {
    let _turn = turn::take();
    let (nodes, resource, mut first) = holder(plain);
    let urls: Vec<_> = nodes.iter().map(Server::url).collect();
    first.signal(Signal::STOP);

    let client = client(&urls);
    let lock = client.lock(KEY).ttl(LEASE);
    let second = smol::block_on(lock.acquire_within(PATIENCE)).unwrap();
    let mut connection = Connection::to(&resource);
    assert!(fenced_write(
        &mut connection,
        second.token().unwrap(),
        "second"
    ));
    connection.order(&["SET", "plain", "second"]);

    first.signal(Signal::CONT);
    assert_eq!(first.line(), "lost is ready: true");
    assert_eq!(first.line(), "fenced write taken: false");
    assert_eq!(first.line(), "release: ExpiredEarlier");
    let read = |connection: &mut Connection, key| connection.call(&["GET", key]);
    assert_eq!(
        read(&mut connection, "fenced").value(),
        Value::Bulk(b"second")
    );
    // a storage that does not compare tokens is overwritten
    assert_eq!(
        read(&mut connection, "plain").value(),
        Value::Bulk(b"first")
    );
    let released = smol::block_on(second.release());
    assert_eq!(released.verdict, Verdict::Verified, "{released}");
}

const SHORT: Duration = Duration::from_millis(400);

#[test]
fn a_lock_is_extended_for_as_long_as_it_is_held() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let client = || client_of(fleet.iter(), &[0, 1, 2], RestartCheck::Off);
    let (first, second) = (client(), client());
    smol::block_on(async {
        let request = first.lock(KEY).ttl(SHORT);
        let guard = request.acquire_within(PATIENCE).await.unwrap();
        let other = second.lock(KEY).ttl(SHORT);
        other.acquire_within(4 * SHORT).await.unwrap_err();
        assert!(guard.is_held());
        assert!(guard.extension().count >= 6, "{:?}", guard.extension());
        let released = guard.release().await;
        assert_eq!(released.verdict, Verdict::Verified, "{released}");
    });
}

/// The holder learns of the end before another client gets the lock.
#[test]
fn a_lock_that_is_not_extended_ends_with_its_lease() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let client = || client_of(fleet.iter(), &[0, 1, 2], RestartCheck::Off);
    let (first, second) = (client(), client());
    smol::block_on(async {
        let request = first.lock(KEY).ttl(SHORT).auto_extend(false);
        let guard = request.acquire_within(PATIENCE).await.unwrap();
        let other = second.lock(KEY).ttl(SHORT);
        let lost = async {
            guard.lost().await;
            Instant::now()
        };
        let (lost, other) = future::zip(lost, other.acquire_within(PATIENCE)).await;
        assert!(lost < guard.valid_until());
        assert!(Instant::now() > guard.valid_until());
        other.unwrap().release().await;
    });
}

/// The process has renewed its lease, and the renewals ended with it.
fn a_holder_that_is_killed_leaves_its_lease(plain: &Options) {
    let _turn = turn::take();
    let (nodes, _resource, first) = holder(plain);
    let urls: Vec<_> = nodes.iter().map(Server::url).collect();
    smol::block_on(async {
        let client = client(&urls);
        let lock = client.lock(KEY).ttl(LEASE);
        let held = lock.clone().acquire_within(3 * LEASE).await.unwrap_err();
        assert_matches!(held, AcquireError::Contended { .. }, "{held}");
        let before = Instant::now();
        first.signal(Signal::KILL);
        let after = Instant::now();
        let guard = lock.acquire_within(PATIENCE).await.unwrap();
        // the last renewal was at most a third of a lease ago, or a little more on a busy machine
        assert!(
            after.elapsed() > LEASE / 3,
            "free after {:?}",
            after.elapsed()
        );
        assert!(
            before.elapsed() < 2 * LEASE,
            "free after {:?}",
            before.elapsed()
        );
        guard.release().await;
    });
}

/// A different client sets the key first and its expiry in a second command, and dies in between. This is why quorlock acquires a
/// lock with one command.
fn a_key_without_a_lease_stays(plain: &Options) {
    let server = Server::start_young(plain);
    let mut by_hand = Connection::to(&server);
    by_hand.call(&["SET", KEY, "somebody", "NX"]);
    drop(by_hand);
    let client = client_of([&server], &[0], RestartCheck::Off);
    let lock = client.lock(KEY).ttl(LEASE);
    let error = smol::block_on(lock.acquire_within(2 * LEASE)).unwrap_err();
    let AcquireError::Contended { free_in, .. } = error else {
        panic!("{error}")
    };
    assert_eq!(free_in, None, "the end is unknown");
}

/// Another process keeps renewing the lock of a dead holder, so that no other client ever gets it.
fn a_watchdog_that_outlives_its_holder_keeps_the_lock(plain: &Options) {
    let _turn = turn::take();
    let (nodes, _resource, first) = holder(plain);
    let urls: Vec<_> = nodes.iter().map(Server::url).collect();
    first.signal(Signal::KILL);
    let end = Instant::now() + 3 * LEASE;
    let renew = || {
        let mut connections = nodes.each_ref().map(Connection::to);
        let lease = LEASE.as_millis().to_string();
        while Instant::now() < end {
            for connection in &mut connections {
                connection.call(&["PEXPIRE", KEY, &lease]);
            }
            thread::sleep(LEASE / 10);
        }
    };
    thread::scope(|scope| {
        scope.spawn(renew);
        let client = client(&urls);
        let lock = client.lock(KEY).ttl(LEASE).acquire_within(2 * LEASE);
        let held = smol::block_on(lock).unwrap_err();
        assert_matches!(held, AcquireError::Contended { .. }, "{held}");
    });
}

async fn hold(client: &Client) -> Guard {
    let lock = client.lock(KEY).ttl(MAX_TTL.as_duration());
    let lock = lock.auto_extend(false).acquire_within(PATIENCE);
    lock.await.unwrap()
}

/// Without a restart check, an operator must keep a crashed node down for the longest lease. `a_node_that_restarts_empty` shows
/// what happens otherwise.
fn a_node_that_stays_down_for_the_longest_lease_votes_at_once(plain: &Options) {
    let _turn = turn::take();
    let nodes = [(); 5].map(|()| Server::start_young(plain));
    let first = client_of(&nodes, &[0, 1, 2], RestartCheck::Off);
    let second = client_of(&nodes, &[2, 3, 4], RestartCheck::Off);
    smol::block_on(async {
        votes(&first, 3).await;
        votes(&second, 3).await;
        let held = hold(&first).await;
        nodes[2].kill();
        smol::Timer::after(MAX_TTL.as_duration()).await;
        assert!(!held.is_held());
        nodes[2].restart_empty();
        let restarted = Instant::now();
        hold(&second).await.release().await;
        assert!(
            restarted.elapsed() < OLD,
            "the waiter waited longer than necessary"
        );
    });
}

/// The key lives longer by the time that the clock steps back. The next client gets the lock later, and no two clients hold it.
fn a_clock_that_steps_back_frees_the_lock_later(plain: &Options) {
    const BACK: Duration = Duration::from_millis(1_500);

    let _turn = turn::take();
    let clock = clock();
    let server = trusted_server_with_clock(plain, RestartCheck::Off, &clock);
    let client = || client_of([&server], &[0], RestartCheck::Off);
    let (first, second) = (client(), client());
    smol::block_on(async {
        let held = hold(&first).await;
        clock.back(BACK);
        let next = hold(&second).await;
        let after = held.valid_until().elapsed();
        assert!(after >= BACK.mul_f32(0.9), "{after:?} later");
        next.release().await;
    });
}
