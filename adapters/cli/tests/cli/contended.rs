//! Several loops run jobs under one lock while some nodes are frozen or slow. Such nodes must not slow the jobs down.
//!
//! ```text
//! QUORLOCK_CONTEND_SECONDS=5 cargo test --release -p quorlock-cli contended -- --nocapture
//! ```
//!
//! prints the figures of a longer run. `QUORLOCK_CONTEND_WITH` names another build of `quorlock`, which is measured
//! alternately with this one.

use core::time::Duration;
use std::env;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Instant;

use quorlock_tests::proxy::{Link, Proxy};
use quorlock_tests::servers::{Fleet, Server};
use quorlock_tests::turn;

use super::support::program;

/// Each loop runs one job after the other.
const LOOPS: usize = 3;

/// The fault of some nodes.
#[derive(Clone, Copy, Debug)]
enum Trouble {
    Frozen,
    /// The nodes take 300 ms for each answer.
    Slow,
}

fn span() -> Duration {
    let seconds = env::var("QUORLOCK_CONTEND_SECONDS");
    Duration::from_secs_f64(seconds.map_or(1.5, |text| text.parse().unwrap()))
}

/// This build, and the other one if `QUORLOCK_CONTEND_WITH` is set.
fn programs() -> Vec<PathBuf> {
    let other = env::var_os("QUORLOCK_CONTEND_WITH").map(PathBuf::from);
    let ours = PathBuf::from(env!("CARGO_BIN_EXE_quorlock"));
    [Some(ours), other].into_iter().flatten().collect()
}

/// Runs `quorlock run .. job -- true` in several loops, and counts the jobs that finish in time.
fn jobs(quorlock: &Path, urls: &[String]) -> usize {
    let end = Instant::now() + span();
    let run_jobs = || {
        let mut done = 0;
        loop {
            let left = end.saturating_duration_since(Instant::now()).as_millis();
            if left == 0 {
                return done;
            }
            let mut command = program(quorlock);
            command.arg("run");
            for url in urls {
                command.args(["--node", url]);
            }
            command.args(["--wait", &format!("{left}ms"), "job", "--", "true"]);
            done += usize::from(command.output().unwrap().status.success());
        }
    };
    thread::scope(|scope| {
        let loops = [(); LOOPS].map(|()| scope.spawn(run_jobs));
        loops.map(|it| it.join().unwrap()).iter().sum()
    })
}

/// How many jobs each build runs: with all nodes up, and with a fault on the first nodes.
fn compare(nodes: usize, troubled: usize, trouble: Trouble) {
    let fleet = Fleet::start(nodes);
    let proxies: Vec<Proxy> = fleet
        .iter()
        .map(|node| Proxy::start(node.address()))
        .collect();
    let mut urls = fleet.urls();
    if let Trouble::Slow = trouble {
        for (url, proxy) in urls.iter_mut().zip(&proxies).take(troubled) {
            *url = proxy.url();
        }
    }
    let programs = programs();
    let all_up: Vec<usize> = programs.iter().map(|it| jobs(it, &urls)).collect();
    match trouble {
        Trouble::Frozen => fleet.iter().take(troubled).for_each(Server::pause),
        Trouble::Slow => {
            let slow = Link::Delay(Duration::from_millis(150));
            for proxy in &proxies {
                proxy.switch_both(slow);
            }
        }
    }
    for (program, all_up) in programs.iter().zip(all_up) {
        let with_trouble = jobs(program, &urls);
        println!(
            "{troubled} of {nodes} {trouble:?}: {with_trouble} jobs, {all_up} with all nodes up; {}",
            program.display()
        );
        let ours = program == Path::new(env!("CARGO_BIN_EXE_quorlock"));
        assert!(!ours || all_up > 0, "no job has run with all nodes up");
        // on a quiet machine, at least half as many jobs run; if the votes stay split, only a few percent do
        assert!(!ours || with_trouble * 5 >= all_up, "too few jobs");
    }
    fleet.iter().for_each(Server::resume);
}

#[test]
fn one_of_three_nodes_is_frozen() {
    let _turn = turn::take();
    compare(3, 1, Trouble::Frozen);
}

#[test]
fn one_of_three_nodes_is_slow() {
    let _turn = turn::take();
    compare(3, 1, Trouble::Slow);
}

#[test]
fn one_of_five_nodes_is_frozen() {
    let _turn = turn::take();
    compare(5, 1, Trouble::Frozen);
}

#[test]
fn one_of_five_nodes_is_slow() {
    let _turn = turn::take();
    compare(5, 1, Trouble::Slow);
}

#[test]
fn two_of_five_nodes_are_frozen() {
    let _turn = turn::take();
    compare(5, 2, Trouble::Frozen);
}

#[test]
fn two_of_five_nodes_are_slow() {
    let _turn = turn::take();
    compare(5, 2, Trouble::Slow);
}
