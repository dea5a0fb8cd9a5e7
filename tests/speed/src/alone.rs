//! How long does a single task wait for a lock that is free?

use core::time::Duration;
use std::time::Instant;

use quorlock_driver::Fencing;
use quorlock_tests::servers::{Fleet, Server};

use crate::Effort;
use crate::commands::Commands;
use crate::figures::{p50_and_p99, table};
use crate::raw;
use crate::subject::{Subject, urls};

const SUBJECTS: [Subject; 5] = [
    Subject::Tokio,
    Subject::TokioShared,
    Subject::TokioUnfenced,
    Subject::Smol,
    Subject::Rslock,
];

/// The columns without a library.
const RAW: [&str; 3] = ["raw round trip", "with our commands", "and a second thread"];

/// Rounds are this many times shorter than usual, and as many times more. The speed of a machine changes within seconds.
const SHORTER: u32 = 4;

/// A table of the time from the request to the grant.
pub(crate) fn measure(fleet: &Fleet, effort: &Effort) -> String {
    let plain = Commands::plain(fleet);
    let ours = Commands::of_quorlock(fleet, Fencing::On);
    let scenes = effort.nodes.iter().map(|nodes| (&fleet[..*nodes], None));
    let scenes: Vec<_> = scenes.chain([(&fleet[..], fleet.last())]).collect();
    let mut took = vec![vec![Vec::new(); RAW.len() + SUBJECTS.len()]; scenes.len()];
    let span = effort.span / SHORTER;
    for _ in 0..effort.rounds * SHORTER as usize {
        for (&(nodes, frozen), took) in scenes.iter().zip(&mut took) {
            if frozen.is_none() {
                took[0].extend(raw::round_trips(nodes, &plain, span));
                took[1].extend(raw::round_trips(nodes, &ours, span));
                took[2].extend(raw::round_trips_by_thread(nodes, &ours, span));
            }
            for (subject, took) in SUBJECTS.iter().zip(&mut took[RAW.len()..]) {
                took.extend(acquires(*subject, nodes, frozen, span));
            }
        }
    }
    let rows = scenes.iter().zip(&took).map(|((nodes, frozen), took)| {
        let name = format!("{}{}", nodes.len(), frozen.map_or("", |_| ", one frozen"));
        row(name, took)
    });
    let rows: Vec<_> = rows.collect();
    let names = SUBJECTS.map(Subject::name);
    let heads = [&["nodes"][..], &RAW, &names].concat();
    format!(
        "Milliseconds until a free lock is granted, median / 99th percentile:\n\n{}",
        table(&heads, &rows)
    )
}

fn row(nodes: String, took: &[Vec<Duration>]) -> Vec<String> {
    let figures = took.iter().map(|took| p50_and_p99(took).join(" / "));
    [nodes].into_iter().chain(figures).collect()
}

/// How long each acquire took. One of the nodes may be frozen meanwhile.
fn acquires(
    subject: Subject,
    nodes: &[Server],
    frozen: Option<&Server>,
    span: Duration,
) -> Vec<Duration> {
    let (runtime, locks) = subject.start(&urls(nodes));
    frozen.inspect(|node| node.pause());
    // a library may leave its key on the frozen node, and the rounds with all nodes must not find it there
    let key = frozen.map_or("alone", |_| "alone, one frozen");
    let until = Instant::now() + span;
    let mut took = Vec::new();
    runtime.block_on(async {
        while Instant::now() < until {
            let asked = Instant::now();
            let held = locks.acquire(key).await;
            took.push(asked.elapsed());
            held.release().await;
        }
    });
    frozen.inspect(|node| node.resume());
    took
}
