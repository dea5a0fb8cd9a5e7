//! How often does a key change its owner if tasks of several clients want it?

use core::time::Duration;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use quorlock_tests::connection::Connection;
use quorlock_tests::servers::{Fleet, Server};

use crate::Effort;
use crate::figures::{median, p50_and_p99, table};
use crate::round::shared_clock;
use crate::subject::{Locks, Subject};

const SUBJECTS: [Subject; 4] = [
    Subject::Tokio,
    Subject::TokioFair,
    Subject::Smol,
    Subject::Rslock,
];

/// Each client is a process.
const CLIENTS: usize = 4;

/// Tasks of each client.
const TASKS: usize = 16;

/// The start of a round does not count: the clients subscribe, and each one has to notice a frozen node.
const WARM_UP: Duration = Duration::from_millis(100);

/// The owners of a round.
#[derive(Clone, Debug)]
struct Owners {
    /// The times from a release to the next owner, if that was a task of another client.
    took: Vec<Duration>,
    /// How often each task has had the lock.
    turns: Vec<u32>,
}

/// A table with a row for each subject and number of nodes.
pub(crate) fn measure(fleet: &Fleet, effort: &Effort) -> String {
    let heads = [
        "nodes",
        "subject",
        "owners/s",
        "to another client/s",
        "that takes ms",
        "fairness",
    ];
    let mut scenes: Vec<_> = [1, 5].map(|nodes| (&fleet[..nodes], None)).into();
    scenes.push((&fleet[..], fleet.last()));
    let span = effort.span * 2;
    let mut rounds = vec![vec![Vec::new(); SUBJECTS.len()]; scenes.len()];
    for _ in 0..effort.rounds {
        for (&(nodes, frozen), rounds) in scenes.iter().zip(&mut rounds) {
            for (subject, rounds) in SUBJECTS.iter().zip(rounds) {
                rounds.push(compete(*subject, nodes, frozen, span));
            }
        }
    }
    let mut rows = Vec::new();
    for ((nodes, frozen), rounds) in scenes.into_iter().zip(rounds) {
        for (subject, rounds) in SUBJECTS.iter().zip(&rounds) {
            let rate = |count: f64| format!("{:.0}", count / span.as_secs_f64());
            let took: Vec<_> = rounds
                .iter()
                .flat_map(|it| it.took.iter().copied())
                .collect();
            rows.push(vec![
                format!("{}{}", nodes.len(), frozen.map_or("", |_| ", one frozen")),
                subject.name().to_owned(),
                rate(median(rounds, |it| f64::from(it.turns.iter().sum::<u32>()))),
                rate(median(rounds, |it| it.took.len() as f64)),
                p50_and_p99(&took).join(" / "),
                format!("{:.2}", median(rounds, Owners::jain)).replace("NaN", "-"),
            ]);
        }
    }
    format!(
        "{CLIENTS} processes with {TASKS} tasks each want one key; the first {WARM_UP:?} of a round do not count. \
         The time is from the release to the next owner in another client, \
         median / 99th percentile. Fairness is Jain's index over the tasks: 1 where all had the lock equally often:\n\n{}",
        table(&heads, &rows)
    )
}

fn compete(subject: Subject, nodes: &[Server], frozen: Option<&Server>, span: Duration) -> Owners {
    let mut clients = [(); CLIENTS].map(|()| subject.child("--compete", nodes));
    frozen.inspect(|node| node.pause());
    let from = shared_clock() + WARM_UP;
    let until = (from + span).as_micros();
    for worker in &mut clients {
        writeln!(worker.input, "{until}").expect("the start");
    }
    let mut grants = Vec::new();
    for (client, mut worker) in clients.into_iter().enumerate() {
        while let Some(line) = worker.line() {
            let (at, task) = line.split_once(' ').expect("two numbers");
            let at = Duration::from_micros(at.parse().expect("a time"));
            grants.push((at, client, task.parse().expect("a task")));
        }
        worker.end();
    }
    frozen.inspect(|node| node.resume());
    // the last owner of a library may have left its lock there
    for node in nodes {
        Connection::to(node).order(&["FLUSHALL"]);
    }
    grants.retain(|(at, ..)| (from..from + span).contains(at));
    Owners::of(grants)
}

/// The work of one process. It reads the end of the round from stdin, and then prints the time and the task of each grant.
pub(crate) fn take_part(subject: Subject, urls: &[String]) {
    let (runtime, locks) = subject.start(urls);
    println!("ready");
    let until = io::stdin()
        .lines()
        .next()
        .and_then(Result::ok)
        .expect("the start");
    let until = Duration::from_micros(until.trim().parse().expect("a time"));
    let grants = Arc::default();
    let tasks = (0..TASKS).map(|task| want(locks.clone(), Arc::clone(&grants), task));
    runtime.run_until(Instant::now() + until.saturating_sub(shared_clock()), tasks);
    for (at, task) in grants.lock().expect("the grants").iter() {
        println!("{} {task}", at.as_micros());
    }
}

async fn want(locks: Locks, grants: Arc<Mutex<Vec<(Duration, usize)>>>, task: usize) {
    loop {
        let held = locks.acquire("contended").await;
        grants
            .lock()
            .expect("the grants")
            .push((shared_clock(), task));
        held.release().await;
    }
}

impl Owners {
    /// From the time, the client and the task of each grant. Each owner has released the lock at once.
    fn of(mut grants: Vec<(Duration, usize, usize)>) -> Self {
        grants.sort_unstable();
        let mut turns = vec![0; CLIENTS * TASKS];
        for (_, client, task) in &grants {
            turns[client * TASKS + task] += 1;
        }
        let changes = grants.array_windows().filter(|[one, next]| one.1 != next.1);
        let took = changes
            .map(|pair| pair[1].0.saturating_sub(pair[0].0))
            .collect();
        Self { took, turns }
    }

    /// Jain's index: 1 where all tasks had the lock equally often, 1 / 64 where one had it always.
    fn jain(&self) -> f64 {
        let turns = self.turns.iter().copied().map(f64::from);
        let sum: f64 = turns.clone().sum();
        sum * sum / turns.clone().map(|it| it * it).sum::<f64>() / turns.len() as f64
    }
}
