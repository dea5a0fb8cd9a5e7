//! Web processes take locks and detach them; worker processes adopt them and do the work. All are killed at random.
//!
//! `QUORLOCK_KILL_SECONDS=60 cargo test -p quorlock-tests --test tickets -- --nocapture` takes a minute.
#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    missing_docs,
    reason = "tests"
)]

use core::time::Duration;
use std::collections::HashMap;
use std::env;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Instant;

use fastrand::Rng;
use futures_lite::future::block_on;
use quorlock_driver::{Client, FencingToken, Guard};
use quorlock_tests::connection::keys;
use quorlock_tests::deployment::deployed;
use quorlock_tests::history::History;
use quorlock_tests::servers::Fleet;
use quorlock_tests::turn;
use rustix::time::{ClockId, clock_gettime};

const LEASE: Duration = Duration::from_secs(1);

const KEYS: [&str; 3] = ["invoice-1", "invoice-2", "invoice-3"];

const ROLES: [&str; 5] = ["web", "web", "worker", "worker", "worker"];

/// Makes this test binary one of the processes: its role, the directory of the queue, and the nodes.
const PROCESS: &str = "QUORLOCK_TEST_TICKETS";

/// A clock that all processes share.
fn clock() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap()
}

/// A process that is killed when it is dropped.
struct Process(Child);

impl Process {
    fn start(role: &str, queue: &Path, fleet: &Fleet) -> Self {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--ignored", "--exact", "process", "--nocapture"]);
        let queue = queue.to_str().unwrap();
        command.env(PROCESS, [role, queue, &fleet.urls().join(" ")].join(" "));
        Self(command.stdout(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn processes_that_are_killed_leave_no_key_and_never_hold_a_lock_twice() {
    let _turn = turn::take();
    let seconds = env::var("QUORLOCK_KILL_SECONDS").map_or(6, |text| text.parse().unwrap());
    let (fleet, queue) = (Fleet::start(3), tempfile::tempdir().unwrap());
    let start = |role: &&str| Process::start(role, queue.path(), &fleet);
    let (began, began_by_clock) = (Instant::now(), clock());
    let mut random = Rng::new();
    let mut processes: Vec<Process> = ROLES.iter().map(start).collect();
    let mut kills = ROLES.len();
    while began.elapsed() < Duration::from_secs(seconds) {
        thread::sleep(Duration::from_millis(random.u64(50..300)));
        let killed = random.usize(..ROLES.len());
        processes[killed] = start(&ROLES[killed]);
        kills += 1;
    }
    drop(processes);
    // the servers soon execute the last commands, and those keys expire after one lease
    thread::sleep(LEASE + Duration::from_millis(200));
    for server in fleet.iter() {
        assert_eq!(keys(server), [""; 0]);
    }

    // each line has a time at which a process held a lock, and says whether its work ended then
    let text = fs::read_to_string(queue.path().join("held")).unwrap();
    let mut holds = HashMap::new();
    for line in text.lines() {
        let fields: Vec<&str> = line.split(' ').collect();
        let [role, key, token, at, ended] = fields[..] else {
            panic!("{line}")
        };
        let at = Duration::from_nanos(at.parse().unwrap());
        let (_, until, is_ended) = holds.entry((role, key, token)).or_insert((at, at, false));
        *until = at;
        *is_ended = ended == "true";
    }
    let history = History::new();
    for ((role, key, token), (from, until, _)) in &holds {
        let instant = |at: Duration| began + at.saturating_sub(began_by_clock);
        let id = history.acquired(key, role, instant(*from), instant(*until));
        history.fenced(id, FencingToken::new(token.parse().unwrap()));
    }
    let is_worker = |role: &str| role.starts_with("worker");
    let adopted = holds.keys().filter(|(role, ..)| is_worker(role)).count();
    let cut = holds.values().filter(|(.., is_ended)| !is_ended).count();
    println!(
        "{} locks, {adopted} of them adopted; {kills} kills, {cut} of them while a lock was held",
        holds.len()
    );
    history.assert_exclusive();
    history.assert_rising_tokens();
    assert!(adopted > 0 && cut > 0);
}

#[test]
#[ignore = "one of the processes that the test starts"]
fn process() {
    let words = env::var(PROCESS).expect("started by the test");
    let words: Vec<&str> = words.split(' ').collect();
    let (role, queue) = (words[0], PathBuf::from(words[1]));
    let builder = deployed(quorlock_tokio::builder());
    let client = builder.nodes(&words[2..]).unwrap().build().unwrap();
    let mut held = File::options();
    held.append(true).create(true);
    let mut work = Work {
        role,
        held: held.open(queue.join("held")).unwrap(),
        random: Rng::new(),
    };
    let messages = queue.join("messages");
    fs::create_dir_all(&messages).unwrap();
    let end = Instant::now() + Duration::from_mins(1);
    while Instant::now() < end {
        if role == "web" {
            work.begin(&client, &messages);
        } else {
            work.finish(&client, &messages);
        }
    }
}

struct Work<'a> {
    role: &'a str,
    held: File,
    random: Rng,
}

impl Work<'_> {
    /// Handles a web request: takes a lock, and leaves the work to a worker.
    fn begin(&mut self, client: &Client, messages: &Path) {
        let key = self.random.choice(KEYS).unwrap();
        let lock = client.lock(key).ttl(LEASE);
        if let Ok(guard) = block_on(lock.acquire_within(LEASE)) {
            self.hold(&guard);
            if let Ok(ticket) = guard.detach() {
                let (part, message) = (
                    messages.with_extension(self.random.u64(..).to_string()),
                    self.random.u64(..),
                );
                fs::write(&part, ticket.to_string()).unwrap();
                fs::rename(part, messages.join(message.to_string())).unwrap();
            }
        }
    }

    /// Takes a message that no worker has finished. Others may have taken it as well.
    fn finish(&mut self, client: &Client, messages: &Path) {
        let all: Vec<_> = fs::read_dir(messages).unwrap().flatten().collect();
        let Some(message) = self.random.choice(&all) else {
            thread::sleep(Duration::from_millis(1));
            return;
        };
        // another worker has just finished it
        let Ok(ticket) = fs::read_to_string(message.path()) else {
            return;
        };
        if let Ok(guard) = block_on(client.adopt(&ticket.parse().unwrap())) {
            self.hold(&guard);
            block_on(guard.release());
        }
        let _ = fs::remove_file(message.path());
    }

    /// Works under the lock for some time, and notes when it was held.
    fn hold(&mut self, guard: &Guard) {
        let (key, token) = (String::from_utf8_lossy(guard.key()), guard.token().unwrap());
        let end = Instant::now() + Duration::from_millis(self.random.u64(..80));
        let mut is_ended = false;
        while !is_ended {
            is_ended = Instant::now() >= end;
            let at = clock().as_nanos();
            // if the lock is held now, it was also held at the time `at`
            if !guard.is_held() {
                return;
            }
            let (role, pid) = (self.role, std::process::id());
            let line = format!("{role}-{pid} {key} {token} {at} {is_ended}\n");
            self.held.write_all(line.as_bytes()).unwrap();
            thread::sleep(Duration::from_millis(1));
        }
    }
}
