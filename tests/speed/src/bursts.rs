//! What does a burst of locks cost, if several clients are at work, near the nodes or far from them?
//!
//! All keys differ, so no client waits for another one. But keys share their token counters, and a lock whose token is too low
//! needs a second round. The client without fencing shows what the burst costs without tokens.

use core::sync::atomic::{AtomicBool, Ordering};
use core::time::Duration;
use std::sync::Barrier;
use std::thread;
use std::time::Instant;

use futures_util::future::join_all;
use quorlock_driver::{Client, Guard, Request};
use quorlock_tests::proxy::{Link, Proxy};
use quorlock_tests::servers::{Fleet, Server};

use crate::figures::{median, table};
use crate::subject::{Locks, Subject};

const NODES: usize = 3;

/// The round trip of each client, in milliseconds. The last client makes the burst.
const SCENES: [&[u64]; 3] = [&[0; 4], &[50; 4], &[0, 0, 0, 50]];

/// Each client takes and releases a batch of locks in each step.
const BATCH: u64 = 250;
const STEP: Duration = Duration::from_millis(125);

/// The number of steps before the burst, and after it.
const STEPS: u32 = 4;

const BURST: u64 = 20_000;

const RUNS: usize = 3;

/// The other clients stop after this time, even if the last one has failed.
const LONGEST_RUN: Duration = Duration::from_mins(1);

/// What the last client has seen.
struct Outcome {
    /// Until all locks of the burst were granted.
    seconds: f64,
    /// Rounds per grant before the burst, in it, and after it.
    rounds: [f64; 3],
}

/// A table of times, and of rounds per grant.
pub(crate) fn measure(fleet: &Fleet) -> String {
    let rows = SCENES.map(|scene| {
        let pair = |_| [Subject::Tokio, Subject::TokioUnfenced].map(|it| run(it, fleet, scene));
        let runs: Vec<_> = (0..RUNS).map(pair).collect();
        let seconds = [0, 1].map(|subject| median(&runs, |it| it[subject].seconds));
        let rounds = [0, 1, 2].map(|phase| median(&runs, |it| it[0].rounds[phase]));
        let figures = seconds.iter().chain(&rounds).map(|it| format!("{it:.2}"));
        [format!("{scene:?}")].into_iter().chain(figures).collect()
    });
    let heads = [
        "round trips in ms",
        "seconds",
        "seconds, no fencing",
        "rounds before",
        "in the burst",
        "after it",
    ];
    format!(
        "Each client takes {BATCH} locks on {NODES} nodes every {STEP:?}. The last client then takes {BURST} locks at once. \
         The table has the time until all of them are granted, and the rounds that this client needs for a grant:\n\n{}",
        table(&heads, &rows)
    )
}

fn run(subject: Subject, fleet: &Fleet, scene: &[u64]) -> Outcome {
    let (last, others) = scene.split_last().expect("a client");
    let (start, is_over) = (Barrier::new(scene.len()), AtomicBool::new(false));
    thread::scope(|scope| {
        for round_trip in others {
            scope.spawn(|| {
                with_client(subject, fleet, *round_trip, async |client| {
                    start.wait();
                    let until = Instant::now() + LONGEST_RUN;
                    while !is_over.load(Ordering::Relaxed) && Instant::now() < until {
                        steps(client).await;
                    }
                });
            });
        }
        with_client(subject, fleet, *last, async |client| {
            start.wait();
            let before = steps(client).await;
            let (took, during) = take(client, BURST).await;
            let after = steps(client).await;
            is_over.store(true, Ordering::Relaxed);
            Outcome {
                seconds: took.as_secs_f64(),
                rounds: [before, during, after],
            }
        })
    })
}

/// Lets a new client do its `work`. Its round trip to each node takes this many milliseconds.
fn with_client<T>(
    subject: Subject,
    fleet: &Fleet,
    round_trip: u64,
    work: impl AsyncFnOnce(&Client) -> T,
) -> T {
    let link = |node: &Server| {
        let link = Proxy::start(node.address());
        link.switch_both(Link::Delay(Duration::from_millis(round_trip) / 2));
        link
    };
    let links: Vec<_> = fleet[..NODES].iter().map(link).collect();
    let urls = links.iter().map(Proxy::url);
    let (runtime, locks) = subject.start(&urls.collect::<Vec<_>>());
    let Locks::Quorlock(client) = &locks else {
        unreachable!("only quorlock counts its rounds");
    };
    let result = runtime.block_on(work(client));
    runtime.block_on(locks.close());
    result
}

/// Takes a batch in each of [`STEPS`] steps. Returns the rounds per grant.
async fn steps(client: &Client) -> f64 {
    let mut rounds = 0.0;
    for _ in 0..STEPS {
        let next = tokio::time::sleep(STEP);
        rounds += take(client, BATCH).await.1;
        next.await;
    }
    rounds / f64::from(STEPS)
}

/// Takes `count` locks at once, and releases them. Returns the time until the last grant, and the rounds per grant.
async fn take(client: &Client, count: u64) -> (Duration, f64) {
    let asked = Instant::now();
    let locks = (0..count).map(|_| client.lock(format!("burst:{:x}", fastrand::u64(..))));
    let guards = join_all(locks.map(Request::acquire)).await;
    let took = asked.elapsed();
    let guards: Vec<_> = guards.into_iter().map(|it| it.expect("a lock")).collect();
    let rounds: f64 = guards.iter().map(|it| f64::from(it.grant().rounds)).sum();
    join_all(guards.into_iter().map(Guard::release)).await;
    (took, rounds / count as f64)
}
