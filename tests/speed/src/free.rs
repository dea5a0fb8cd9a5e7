//! How many locks per second do tasks take and release if each task has its own key?

use core::time::Duration;
use std::time::Instant;

use quorlock_driver::Fencing;
use quorlock_tests::servers::{Fleet, Server};

use crate::Effort;
use crate::commands::Commands;
use crate::figures::{bars, median, table};
use crate::raw;
use crate::round::Round;
use crate::subject::{Locks, Subject, urls};

/// What is compared.
enum Runner {
    /// The raw loop with these commands.
    Raw(Commands),
    Subject(Subject),
}

/// Pairs per second as a bar chart and as ratios to the raw loop, and processor time.
pub(crate) fn measure(fleet: &Fleet, effort: &Effort) -> String {
    let mut heads = vec!["nodes", "tasks", "raw loop", "with our commands"];
    let mut runners = vec![
        Runner::Raw(Commands::plain(fleet)),
        Runner::Raw(Commands::of_quorlock(fleet, Fencing::On)),
    ];
    for subject in [
        Subject::Tokio,
        Subject::TokioThreads,
        Subject::TokioShared,
        Subject::TokioUnfenced,
        Subject::Smol,
        Subject::SmolUnfenced,
        Subject::Rslock,
    ] {
        heads.push(subject.name());
        runners.push(Runner::Subject(subject));
    }
    let (mut rates, mut costs, mut charts) = (Vec::new(), Vec::new(), Vec::new());
    let most = effort.tasks[effort.tasks.len() - 1];
    for nodes in effort.nodes {
        for tasks in effort.tasks {
            let count = if *tasks == most {
                effort.busy_rounds
            } else {
                effort.rounds
            };
            let rounds = interleaved(&runners, &fleet[..*nodes], *tasks, count, effort.span);
            let first = [nodes.to_string(), tasks.to_string()];
            let of = |figure: fn(&Round) -> f64| rounds.iter().map(move |it| median(it, figure));
            if *tasks == most {
                let rates: Vec<_> = of(|round| round.rate).collect();
                charts.push(format!("nodes: {nodes}\n{}\n", bars(&heads[2..], &rates)));
            }
            let raw = median(&rounds[0], |round| round.rate);
            let ratios = of(|round| round.rate).map(|rate| format!("{:.2}", rate / raw));
            let ratios = [format!("{raw:.0}/s")].into_iter().chain(ratios.skip(1));
            rates.push(first.iter().cloned().chain(ratios).collect());
            let times = of(|round| round.client).zip(of(|round| round.servers));
            let times = times
                .map(|(client, servers)| format!("{:.1} + {:.1}", client * 1e6, servers * 1e6));
            costs.push(first.into_iter().chain(times).collect());
        }
    }
    format!(
        "Pairs of acquire and release per second with {most} tasks, and their ratio to rslock:\n\n```text\n{}```\n\n\
         Pairs of acquire and release per second; from the second subject on, over the raw loop:\n\n{}\n\
         \"With our commands\" sends those of a single lock for each task. Under load, quorlock combines the commands of many \
         locks, so it can be faster.\n\n\
         Processor time of a pair in microseconds, client + all servers:\n\n{}",
        charts.join("\n"),
        table(&heads, &rates),
        table(&heads, &costs)
    )
}

/// The rounds of each runner. They take turns, so that a busy machine disturbs all of them alike.
fn interleaved(
    runners: &[Runner],
    servers: &[Server],
    tasks: usize,
    count: usize,
    span: Duration,
) -> Vec<Vec<Round>> {
    let mut rounds = vec![Vec::new(); runners.len()];
    for _ in 0..count {
        for (runner, rounds) in runners.iter().zip(&mut rounds) {
            rounds.push(match runner {
                Runner::Raw(commands) => raw::run(servers, commands, tasks, span),
                Runner::Subject(subject) => run(*subject, servers, tasks, span),
            });
        }
    }
    rounds
}

fn run(subject: Subject, servers: &[Server], tasks: usize, span: Duration) -> Round {
    let (runtime, locks) = subject.start(&urls(servers));
    let round = Round::measure(servers, span, |until| {
        let tasks = (0..tasks).map(|task| steps(locks.clone(), task, until));
        runtime.all(tasks).into_iter().sum()
    });
    runtime.block_on(locks.close());
    round
}

/// Takes and releases the lock of a task. Returns how many of these steps were done in time.
async fn steps(locks: Locks, task: usize, until: Instant) -> usize {
    let key = format!("free:{task}");
    let mut steps = 0;
    while Instant::now() < until {
        let held = locks.acquire(&key).await;
        steps += usize::from(Instant::now() < until);
        held.release().await;
        steps += usize::from(Instant::now() < until);
    }
    steps
}
