//! How soon does a release wake the waiter in another process?

use core::sync::atomic::{AtomicBool, Ordering::SeqCst};
use core::time::Duration;
use std::io::{self, Write};
use std::sync::Barrier;
use std::thread;
use std::time::Instant;

use bytes::BytesMut;
use quorlock_resp::encode;
use quorlock_tests::connection::Connection;
use quorlock_tests::servers::{Fleet, Server};

use crate::Effort;
use crate::commands::load;
use crate::figures::{p50_and_p99, table};
use crate::round::shared_clock;
use crate::subject::{Subject, urls};

const SUBJECTS: [Subject; 5] = [
    Subject::Tokio,
    Subject::TokioShared,
    Subject::TokioFair,
    Subject::Smol,
    Subject::Rslock,
];

/// The columns without a library.
const RAW: [&str; 2] = ["raw message and command", "with a release script"];

/// The shortest release that wakes a waiter on Redis 7: it compares, deletes and publishes.
const RELEASE: &str = "if redis.call('GET',KEYS[1])==ARGV[1] then \
    redis.call('DEL',KEYS[1]) return redis.call('PUBLISH','wake','free') end";

/// How long a client keeps the lock: the other one has found it taken by then, and waits.
const HELD: Duration = Duration::from_millis(4);

/// A table of the time from the release to the grant of the waiter.
pub(crate) fn measure(fleet: &Fleet, effort: &Effort) -> String {
    let names = SUBJECTS.map(Subject::name);
    let heads = [&["nodes"][..], &RAW, &names].concat();
    let digest = load(fleet, RELEASE);
    let script = ["EVALSHA", &digest, "1", "raw wake", "holder"];
    let rows = effort.nodes.iter().map(|nodes| {
        let nodes = &fleet[..*nodes];
        let mut took = vec![Vec::new(); RAW.len() + SUBJECTS.len()];
        for _ in 0..effort.rounds {
            took[0].extend(raw(nodes, &["PUBLISH", "wake", "free"], effort.span));
            took[1].extend(raw(nodes, &script, effort.span));
            for (subject, took) in SUBJECTS.iter().zip(&mut took[RAW.len()..]) {
                took.extend(wakes(*subject, nodes, effort.span));
            }
        }
        let figures = took.iter().map(|took| p50_and_p99(took).join(" / "));
        [nodes.len().to_string()]
            .into_iter()
            .chain(figures)
            .collect()
    });
    let rows: Vec<_> = rows.collect();
    format!(
        "Milliseconds from the release to the grant in another process (raw: another thread), median / 99th percentile:\n\n{}",
        table(&heads, &rows)
    )
}

/// One client holds the lock and gives it back while the other one waits for it, again and again.
fn wakes(subject: Subject, nodes: &[Server], span: Duration) -> Vec<Duration> {
    let holder = subject.start(&urls(nodes));
    let mut waiter = subject.child("--wait", nodes);
    let release = move |both: &Barrier| {
        let (runtime, locks) = &holder;
        let held = runtime.block_on(locks.acquire("wake"));
        both.wait();
        thread::sleep(HELD);
        let released = shared_clock();
        runtime.block_on(held.release());
        released
    };
    let acquire = || {
        writeln!(waiter.input).expect("a waiter");
        Duration::from_nanos(waiter.line().expect("a grant").parse().expect("a time"))
    };
    let took = take_turns(span, release, acquire);
    waiter.end();
    took
}

/// The work of the waiter's process. For each line on stdin, it waits for the lock, and prints the time of the grant.
pub(crate) fn wait(subject: Subject, urls: &[String]) {
    let (runtime, locks) = subject.start(urls);
    println!("ready");
    for _ in io::stdin().lines().map_while(Result::ok) {
        let held = runtime.block_on(locks.acquire("wake"));
        let granted = shared_clock();
        runtime.block_on(held.release());
        println!("{}", granted.as_nanos());
    }
}

/// A wake-up without any lock logic: one thread sends `release`, which publishes a message. The other thread waits for that
/// message, and sends a command. It waits for a majority of the nodes each time. That is always the first nodes of the list, not
/// the fastest ones.
fn raw(nodes: &[Server], release: &[&str], span: Duration) -> Vec<Duration> {
    let connect = || nodes.iter().map(Connection::to).collect::<Vec<_>>();
    let (mut holder, mut listener, mut waiter) = (connect(), connect(), connect());
    for connection in &mut listener {
        connection.call(&["SUBSCRIBE", "wake"]);
    }
    let publish = move |both: &Barrier| {
        ask(&mut holder, &["SET", "raw wake", "holder"]);
        both.wait();
        thread::sleep(HELD);
        let released = shared_clock();
        ask(&mut holder, release);
        released
    };
    let answer = || {
        let (majority, others) = listener.split_at_mut(nodes.len() / 2 + 1);
        hear(majority);
        // another key, because a node outside the majority may execute this before the release
        let granted = ask(&mut waiter, &["SET", "raw grant", "owner", "PX", "1000"]);
        for node in others {
            node.receive().expect("a message");
        }
        granted
    };
    take_turns(span, publish, answer)
}

/// Sends a command to all nodes. Returns the time at which a majority had answered.
fn ask(nodes: &mut [Connection], command: &[&str]) -> Duration {
    let mut bytes = BytesMut::new();
    let words: Vec<_> = command.iter().map(|word| word.as_bytes()).collect();
    encode::command(&mut bytes, &words);
    for node in &mut *nodes {
        node.send(&bytes).expect("sending a command");
    }
    hear(nodes)
}

/// Reads one frame of each node. Returns the time at which it had the frames of a majority.
fn hear(nodes: &mut [Connection]) -> Duration {
    let majority = nodes.len() / 2;
    let heard = nodes.iter_mut().map(|node| {
        node.receive().expect("a frame");
        shared_clock()
    });
    heard.collect::<Vec<_>>()[majority]
}

/// One thread releases while the other one waits, again and again. `release` waits at the barrier when it holds the lock, and
/// returns the time at which it began to release. `acquire` returns the time of its grant.
fn take_turns(
    span: Duration,
    mut release: impl FnMut(&Barrier) -> Duration + Send,
    mut acquire: impl FnMut() -> Duration,
) -> Vec<Duration> {
    let both = Barrier::new(2);
    let is_over = AtomicBool::new(false);
    let until = Instant::now() + span;
    thread::scope(|scope| {
        let released = scope.spawn(|| {
            let mut released = Vec::new();
            while !is_over.load(SeqCst) {
                released.push(release(&both));
                both.wait();
            }
            released
        });
        let mut granted = Vec::new();
        while !is_over.load(SeqCst) {
            both.wait();
            granted.push(acquire());
            is_over.store(Instant::now() >= until, SeqCst);
            both.wait();
        }
        let released = released.join().expect("the holder");
        let both = granted.into_iter().zip(released);
        both.map(|(granted, released)| granted.saturating_sub(released))
            .collect()
    })
}
