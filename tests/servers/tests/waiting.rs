//! Waiting on real servers: how soon the next client gets the lock, and what many waiters cost.
//!
//! `cargo test --release -p quorlock-tests --test waiting -- --nocapture` prints the figures, and the time of one round over the
//! same nodes for comparison. The checks do not depend on the speed of the machine: they check that a message or the end of a
//! lease woke the waiter, and not a timer. Other processes run this test program with only the test `worker`.
#![allow(
    clippy::cast_precision_loss,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a test that can't go on fails with the words at hand"
)]

use core::time::Duration;
use std::env;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::thread;
use std::time::{Instant, SystemTime};

use quorlock_driver::{Client, Fairness};
use quorlock_resp::Value;
use quorlock_tests::connection::Connection;
use quorlock_tests::deployment::deployed;
use quorlock_tests::servers::{Fleet, Server, calls, statistics};
use quorlock_tests::stats::{median, quantile};
use quorlock_tests::turn;

const KEY: &str = "job";
/// The number of measured handovers.
const TIMES: usize = 100;
/// Two requests must be this far apart to have a clear order, because clients only estimate the servers' time.
const CLEARLY: Duration = Duration::from_millis(5);
/// A pause before each measurement, so that the machine is equally idle.
const REST: Duration = Duration::from_millis(1);
/// By this time a waiter has subscribed and has been refused again.
const SETTLED: Duration = Duration::from_millis(15);
/// What a busy machine may add. It is far shorter than any lease.
const SLACK: Duration = Duration::from_millis(500);

/// The time of one round over all nodes: acquiring a free lock after a pause.
fn one_round(client: &Client) -> Duration {
    let rounds: Vec<Duration> = (0..TIMES)
        .map(|_| {
            thread::sleep(REST);
            let start = Instant::now();
            let guard = smol::block_on(client.lock("free").try_acquire()).unwrap();
            let round = start.elapsed();
            smol::block_on(guard.release());
            round
        })
        .collect();
    median(&rounds)
}

fn ratio(one: Duration, other: Duration) -> f64 {
    one.as_secs_f64() / other.as_secs_f64()
}

/// Without the message, the waiter would have to poll, or to sleep until the end of the lease.
#[test]
fn a_waiter_sends_nothing_until_a_release_wakes_it() {
    const QUIET: Duration = Duration::from_millis(300);
    let _turn = turn::take();
    let servers = Fleet::start(5);
    let ours = client(&servers.urls(), Fairness::Off);
    let guard = smol::block_on(ours.lock(KEY).acquire()).unwrap();
    let mut other = Process::start(Work::Alternate, &servers.urls());
    let all = || servers.iter().map(commands).sum::<u64>();
    let acquired = all();
    let limit = Instant::now() + Duration::from_secs(10);
    // two tries and one subscription on each of five nodes
    while all() < acquired + 3 * 5 {
        assert!(Instant::now() < limit, "the other process does not ask");
        thread::sleep(SETTLED);
    }
    thread::sleep(QUIET);
    let asked = all();
    thread::sleep(QUIET);
    assert_eq!(all(), asked, "commands of a waiter within {QUIET:?}");
    let released = Instant::now();
    smol::block_on(guard.release());
    other.line();
    assert!(released.elapsed() < SLACK, "{:?}", released.elapsed());
}

#[test]
fn the_next_holder_in_another_process_has_it_soon() {
    let _turn = turn::take();
    let servers = Fleet::start(5);
    let ours = client(&servers.urls(), Fairness::Off);
    let mut other = Process::start(Work::Alternate, &servers.urls());
    let mut latencies = Vec::new();
    for _ in 0..TIMES {
        let guard = smol::block_on(ours.lock(KEY).acquire()).unwrap();
        thread::sleep(SETTLED);
        let released = micros_now();
        smol::block_on(guard.release());
        // the other process may have had the lock several times before this release
        let latency = loop {
            let acquired = other.line().parse::<u64>().unwrap();
            if let Some(latency) = acquired.checked_sub(released) {
                break latency;
            }
        };
        latencies.push(Duration::from_micros(latency));
    }
    let (round, latency) = (one_round(&ours), median(&latencies));
    println!(
        "release to next holder, other process: {latency:?}, {:.2} rounds of {round:?}",
        ratio(latency, round)
    );
    assert!(latency <= SLACK, "{latency:?}, a round is {round:?}");
}

#[test]
fn the_next_holder_in_the_same_client_has_it_in_one_round() {
    let _turn = turn::take();
    let servers = Fleet::start(5);
    let client = client(&servers.urls(), Fairness::Off);
    let round = one_round(&client);
    let before: Vec<u64> = servers.iter().map(|it| calls(it, "del")).collect();
    let latencies: Vec<Duration> = (0..TIMES)
        .map(|_| {
            smol::block_on(async {
                let guard = client.lock(KEY).acquire().await.unwrap();
                let next = client.clone();
                let next = smol::spawn(async move {
                    let guard = next.lock(KEY).acquire().await.unwrap();
                    (Instant::now(), guard)
                });
                smol::Timer::after(REST).await;
                let start = Instant::now();
                drop(guard);
                let (acquired, guard) = next.await;
                guard.release().await;
                acquired.duration_since(start)
            })
        })
        .collect();
    let latency = median(&latencies);
    println!(
        "release to next holder, same client: {latency:?}, {:.2} rounds of {round:?}",
        ratio(latency, round)
    );
    for (server, before) in servers.iter().zip(before) {
        let each = (calls(server, "del") - before) as f64 / TIMES as f64;
        // a handover replaces the key; with a release and an acquire instead, the key would be deleted twice
        assert!(each < 1.5, "{each:.2} deletions each time");
    }
}

#[test]
fn a_crashed_holders_lock_is_taken_when_its_lease_ends() {
    let _turn = turn::take();
    let servers = Fleet::start(5);
    let ours = client(&servers.urls(), Fairness::Off);
    for _ in 0..5 {
        let mut holder = Process::start(Work::Crash, &servers.urls());
        assert_eq!(holder.line(), "held");
        holder.wait();
        // the third of five leases to end
        let mut ends: Vec<Instant> = servers.iter().map(lease_end).collect();
        ends.sort_unstable();
        let guard = smol::block_on(ours.lock(KEY).acquire()).unwrap();
        let late = Instant::now().saturating_duration_since(*ends.get(2).unwrap());
        println!("taken {late:?} after the end of a crashed holder's lease");
        assert!(late < SLACK, "{late:?}");
        smol::block_on(guard.release());
    }
}

fn lease_end(server: &Server) -> Instant {
    let reply = Connection::to(server).call(&["PTTL", KEY]);
    let Value::Integer(left) = reply.value() else {
        panic!("PTTL answered {:?}", reply.value())
    };
    Instant::now() + Duration::from_millis(u64::try_from(left).expect("it is held"))
}

/// The number of scripts and subscription commands that the server has run. `SET`, `ZADD` and `TIME` are not counted.
fn commands(server: &Server) -> u64 {
    let ours = ["eval", "evalsha", "subscribe", "unsubscribe"];
    let all = statistics(server).into_iter();
    all.filter(|it| ours.contains(&it.name.as_str()))
        .map(|it| it.calls)
        .sum()
}

/// A wait: when the request was made, since 1970, and how long it took.
#[derive(Clone, Copy, Debug)]
struct Wait {
    asked: Duration,
    waited: Duration,
}

impl Wait {
    fn parse(text: &str) -> Self {
        let (asked, waited) = text.split_once('+').unwrap();
        let micros = |text: &str| Duration::from_micros(text.parse().unwrap());
        Self {
            asked: micros(asked),
            waited: micros(waited),
        }
    }

    fn served(&self) -> Duration {
        self.asked + self.waited
    }
}

/// The limit for commands to a node for each handover. A debug build is slower than its servers, so that more rounds come too
/// early or too late.
const MOST: f64 = if cfg!(debug_assertions) { 6.0 } else { 4.0 };

/// The waits of 64 waiters in 8 processes, in the order in which they got the lock.
fn waits_of(crowd: Work) -> Vec<Wait> {
    const PROCESSES: usize = 8;
    let servers = Fleet::start(5);
    let urls = servers.urls();
    let mut crowd: Vec<Process> = (0..PROCESSES)
        .map(|_| Process::start(crowd, &urls))
        .collect();
    for process in &mut crowd {
        assert_eq!(process.line(), "ready");
    }
    let before: Vec<u64> = servers.iter().map(commands).collect();
    crowd.iter_mut().for_each(Process::go);
    let mut waits: Vec<Wait> = crowd
        .iter_mut()
        .flat_map(|process| {
            let line = process.line();
            line.split_whitespace().map(Wait::parse).collect::<Vec<_>>()
        })
        .collect();
    waits.sort_unstable_by_key(Wait::served);
    let handovers = waits.len() as f64;
    for (server, before) in servers.iter().zip(before) {
        let each = (commands(server) - before) as f64 / handovers;
        println!("{each:.2} commands for each of {handovers} handovers");
        assert!(each <= MOST, "{each:.2} commands for each handover");
    }
    let (middle, longest) = middle_and_longest(&waits);
    println!(
        "waits: median {middle:?}, longest {longest:?}, {:.1} times as long",
        ratio(longest, middle)
    );
    assert!(handovers > 200.0, "only {handovers} hand-overs");
    let overtaken = overtaken(&waits);
    println!("{overtaken} waiters were overtaken by a later one");
    let (middle, most) = turns_of_others(&waits);
    println!("others served during one wait: median {middle}, most {most}");
    waits
}

fn middle_and_longest(waits: &[Wait]) -> (Duration, Duration) {
    let waits: Vec<Duration> = waits.iter().map(|it| it.waited).collect();
    (median(&waits), quantile(&waits, 1.0))
}

/// How many other waiters got the lock during one wait: the median and the maximum. These numbers do not depend on the speed of
/// the machine.
fn turns_of_others(waits: &[Wait]) -> (usize, usize) {
    let served_by = |at: Duration| waits.partition_point(|it| it.served() <= at);
    let meanwhile = |it: &Wait| served_by(it.served()) - served_by(it.asked);
    let mut counts: Vec<usize> = waits.iter().map(meanwhile).collect();
    counts.sort_unstable();
    let most = counts.last().copied().unwrap();
    (counts[counts.len() / 2], most)
}

/// How many waiters got the lock after a clearly later request.
fn overtaken(waits: &[Wait]) -> usize {
    let late = |pair: &&[Wait]| match pair {
        [before, next] => next.asked + CLEARLY < before.asked,
        _ => false,
    };
    waits.windows(2).filter(late).count()
}

#[test]
fn a_crowd_costs_few_commands_for_each_hand_over() {
    let _turn = turn::take();
    waits_of(Work::Crowd);
}

#[test]
fn a_crowd_is_served_in_the_order_in_which_it_came() {
    let _turn = turn::take();
    let waits = waits_of(Work::FairCrowd);
    let (middle, most) = turns_of_others(&waits);
    assert!(most <= 2 * middle, "median {middle}, most {most}");
    let overtaken = overtaken(&waits);
    let one_in = 20;
    assert!(overtaken < waits.len() / one_in, "{overtaken} overtaken");
}

#[test]
fn a_fair_release_wakes_no_other_client_if_its_own_waiter_is_next() {
    let servers = Fleet::start(1);
    let lock = client(&servers.urls(), Fairness::QUEUE).lock(KEY);
    let mut listener = Connection::to(&servers[0]);
    listener.call(&["SUBSCRIBE", "job:quorlock-free:{job}"]);
    let _second = smol::block_on(async {
        lock.client().ready(Duration::from_secs(9)).await.unwrap();
        let first = lock.clone().acquire().await.unwrap();
        smol::future::zip(lock.acquire(), first.release())
            .await
            .0
            .unwrap()
    });
    // a message would come before this answer
    let next = listener.call(&["PING", "quiet"]);
    assert!(next.bytes().ends_with(b"quiet\r\n"), "{next:?}");
}

/// The servers still name the dead waiter when the lock is released. The next waiter gets the lock when that place has ended.
#[test]
fn a_killed_waiter_at_the_front_delays_the_queue_only_briefly() {
    const PLACE: Duration = Duration::from_secs(1);
    let _turn = turn::take();
    let servers = Fleet::start(5);
    let urls = servers.urls();
    let ours = client(&urls, Fairness::QUEUE);
    for _ in 0..3 {
        let guard = smol::block_on(ours.lock(KEY).acquire()).unwrap();
        let [mut first, mut second] = [1, 2].map(|place| {
            let mut waiter = Process::start(Work::FairWait, &urls);
            assert_eq!(waiter.line(), "ready");
            servers
                .iter()
                .for_each(|server| until_queued(server, place));
            waiter
        });
        first.kill();
        let start = Instant::now();
        smol::block_on(guard.release());
        assert_eq!(second.line(), "held");
        let late = start.elapsed();
        second.wait();
        println!("acquired {late:?} after the release, behind a dead waiter");
        assert!(late > PLACE / 4, "no waiter was ahead");
        assert!(late < PLACE + PLACE / 4, "{late:?}");
    }
}

/// Waits until `count` waiters are in the queue of the lock.
fn until_queued(server: &Server, count: i64) {
    const BYTES: i64 = 78;
    let mut connection = Connection::to(server);
    let limit = Instant::now() + Duration::from_secs(5);
    loop {
        let reply = connection.call(&["STRLEN", "job:quorlock-queue:{job}"]);
        if matches!(reply.value(), Value::Integer(length) if length == count * BYTES) {
            return;
        }
        assert!(Instant::now() < limit, "{count} waiters are expected");
        thread::sleep(Duration::from_millis(1));
    }
}

/// The work of another process. Does nothing in the test process.
#[test]
fn worker() {
    work();
}

// --- Other processes ---

/// This variable says what the process does.
const WORK: &str = "QUORLOCK_WAITING_WORK";
const NODES: &str = "QUORLOCK_WAITING_NODES";
/// Marks the lines for this test in the output of the test runner.
const MARK: &str = "> ";
/// How long a crowd acquires and releases the lock.
const CROWD: Duration = Duration::from_secs(3);
const WAITERS: usize = 8;

/// What another process does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    /// Acquires the lock whenever it is free, prints the time, and releases it.
    Alternate,
    /// Acquires the lock and crashes.
    Crash,
    /// Eight tasks acquire and release the lock for some seconds. Each prints when it asked and how long it waited.
    Crowd,
    /// As `Crowd`, but nodes serve the waiters in order.
    FairCrowd,
    /// Waits for the lock in the queue of the nodes, and prints when it has it.
    FairWait,
}

/// A running process. It is killed when it is dropped.
struct Process {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Process {
    fn start(work: Work, nodes: &[String]) -> Self {
        let mut child = Command::new(env::current_exe().unwrap())
            .args(["worker", "--exact", "--nocapture", "--test-threads=1"])
            .env(WORK, format!("{work:?}"))
            .env(NODES, nodes.join(" "))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("starting this program again");
        let input = child.stdin.take().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        Self {
            child,
            input,
            output,
        }
    }

    /// The next line that the process prints for this test.
    fn line(&mut self) -> String {
        loop {
            let mut line = String::new();
            let length = self.output.read_line(&mut line).unwrap();
            assert!(length > 0, "the other process has ended");
            // the line may start with output of the test runner
            if let Some((_, said)) = line.split_once(MARK) {
                return said.trim_end().to_owned();
            }
        }
    }

    /// Tells a crowd to start.
    fn go(&mut self) {
        self.input.write_all(b"\n").unwrap();
    }

    /// Kills the process with SIGKILL, so that it can't release anything.
    fn kill(&mut self) {
        self.child.kill().unwrap();
        self.wait();
    }

    /// Waits for the end of the process.
    fn wait(&mut self) {
        self.child.wait().unwrap();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // the process may have ended already
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A client whose nodes are ready.
fn client<U: AsRef<str>>(urls: &[U], fairness: Fairness) -> Client {
    let builder = deployed(quorlock_smol::builder()).nodes(urls).unwrap();
    let client = builder.fairness(fairness).build().unwrap();
    let limit = Instant::now() + Duration::from_secs(10);
    while client.nodes().iter().any(|node| node.problem.is_some()) {
        assert!(Instant::now() < limit, "the nodes are not there");
        thread::sleep(Duration::from_millis(1));
    }
    client
}

/// The time since 1970 in µs, which all processes share.
fn micros_now() -> u64 {
    let since = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap();
    u64::try_from(since.as_micros()).unwrap()
}

fn say(line: impl core::fmt::Display) {
    println!("{MARK}{line}");
}

/// Does the work that the environment names, if there is any.
fn work() {
    let Ok(work) = env::var(WORK) else {
        return;
    };
    let nodes = env::var(NODES).unwrap();
    let nodes: Vec<&str> = nodes.split(' ').collect();
    let client = |fairness| client(&nodes, fairness);
    match work.as_str() {
        "Alternate" => alternate(&client(Fairness::Off)),
        "Crash" => crash(&client(Fairness::Off)),
        "Crowd" => crowd(&client(Fairness::Off)),
        "FairCrowd" => crowd(&client(Fairness::QUEUE)),
        "FairWait" => wait(&client(Fairness::QUEUE)),
        other => panic!("no work {other}"),
    }
}

/// Runs until the process is killed.
fn alternate(client: &Client) {
    loop {
        let guard = smol::block_on(client.lock(KEY).acquire()).unwrap();
        say(micros_now());
        thread::sleep(Duration::from_millis(2));
        smol::block_on(guard.release());
        // gives the other process time to get the lock
        thread::sleep(Duration::from_millis(5));
    }
}

fn crash(client: &Client) {
    let lock = client.lock(KEY).ttl(Duration::from_millis(300));
    let guard = smol::block_on(lock.acquire()).unwrap();
    say("held");
    core::mem::forget(guard);
    std::process::abort();
}

fn wait(client: &Client) {
    say("ready");
    let guard = smol::block_on(client.lock(KEY).acquire()).unwrap();
    say("held");
    smol::block_on(guard.release());
}

fn crowd(client: &Client) {
    say("ready");
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).unwrap();
    let end = Instant::now() + CROWD;
    let tasks: Vec<_> = (0..WAITERS)
        .map(|_| {
            let client = client.clone();
            smol::spawn(async move {
                let mut waits = Vec::new();
                while Instant::now() < end {
                    let (asked, start) = (micros_now(), Instant::now());
                    let guard = client.lock(KEY).acquire().await.unwrap();
                    waits.push(format!("{asked}+{}", start.elapsed().as_micros()));
                    drop(guard);
                }
                waits
            })
        })
        .collect();
    let waits: Vec<String> = tasks.into_iter().flat_map(smol::block_on).collect();
    // the last release is still in flight
    smol::block_on(client.close(Duration::from_secs(5)));
    say(waits.join(" "));
}
