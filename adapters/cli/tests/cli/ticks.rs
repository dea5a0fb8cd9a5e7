//! A job that five hosts start at the same times runs once each time. Each host is a process of its own, with a clock that is off, and links
//! that delay.
//!
//! ```text
//! QUORLOCK_JOB_TICKS=100 QUORLOCK_JOB_MS=5000 cargo test -p quorlock-cli ticks -- --nocapture
//! ```
//!
//! takes 8 minutes.

use core::time::Duration;
use std::env;
use std::fs;
use std::thread;
use std::time::{Instant, SystemTime};

use fastrand::Rng;
use quorlock_tests::proxy::{Link, Proxy};
use quorlock_tests::safety::assert_safe;
use quorlock_tests::servers::Fleet;
use quorlock_tests::turn;

use crate::support::{Marks, Running, run_on};

const HOSTS: u64 = 5;

/// Longest time that a process needs before it asks for the lock, on a busy machine.
const START: Duration = Duration::from_millis(500);

fn setting(name: &str, default: u32) -> u32 {
    env::var(name).map_or(default, |text| text.parse().unwrap())
}

fn interval() -> Duration {
    Duration::from_millis(setting("QUORLOCK_JOB_MS", 1_500).into())
}

/// Starts a job of 50 ms on each host at each tick. Returns for each tick how long after it each run began. `trouble` happens at the
/// tick in the middle.
fn runs(options: &[&str], trouble: impl FnOnce(&Fleet)) -> Vec<Vec<Duration>> {
    let ticks = setting("QUORLOCK_JOB_TICKS", 6);
    let interval = interval();
    // `--every` allows for clocks that are half of the interval apart
    let apart = (interval / 2).saturating_sub(START);
    let (fleet, marks) = (Fleet::start(3), Marks::new());
    let start_since_epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap() + interval;
    let start = Instant::now() + interval;
    let sleep_until = |at: Instant| thread::sleep(at.saturating_duration_since(Instant::now()));
    let host = |seed| {
        let mut random = Rng::with_seed(seed);
        let links: Vec<Proxy> = fleet
            .iter()
            .map(|node| Proxy::start(node.address()))
            .collect();
        let urls: Vec<String> = links.iter().map(Proxy::url).collect();
        let mut running = Vec::new();
        for tick in 0..ticks {
            for link in &links {
                link.switch_both(Link::Delay(Duration::from_millis(random.u64(1..20))));
            }
            sleep_until(start + interval * tick + apart.mul_f64(random.f64()));
            let script = format!("echo {tick} $(date +%s%N) >> runs; sleep 0.05");
            let mut command = run_on(&urls, options);
            command
                .args(["job", "sh", "-c", &script])
                .current_dir(marks.directory());
            running.push(Running::start(command));
        }
        // A host that cleans up would delay the start of the other hosts at the last tick.
        sleep_until(start + interval * ticks);
        for ran in running.into_iter().map(Running::finish) {
            assert_eq!(ran.code(), 0, "{}", ran.stderr);
        }
    };
    thread::scope(|scope| {
        for seed in 0..HOSTS {
            scope.spawn(move || host(seed));
        }
        sleep_until(start + interval * (ticks / 2));
        trouble(&fleet);
    });
    let runs = fs::read_to_string(marks.path("runs")).unwrap();
    let at = |tick: u32| {
        let times = runs
            .lines()
            .filter_map(|it| it.strip_prefix(&format!("{tick} ")));
        let times = times.map(|it| Duration::from_nanos(it.parse().unwrap()));
        times
            .map(|it| it.saturating_sub(start_since_epoch + interval * tick))
            .collect()
    };
    (0..ticks).map(at).collect()
}

#[test]
fn a_job_runs_once_a_tick() {
    let _turn = turn::take();
    let every = format!("{}ms", interval().as_millis());
    let once = |name: &str, keeps_keys: bool, trouble: fn(&Fleet)| {
        let runs = runs(&["--every", &every], trouble);
        let all: usize = runs.iter().map(Vec::len).sum();
        println!("{name}: {all} runs for {} ticks", runs.len());
        // A busy machine may start a host after the end of the mark, which lasts for half of the interval. A second run before that
        // end is always a fault, unless a node has lost its keys: these hosts have no restart check.
        let is_early = |it: &&Duration| **it < interval().mul_f64(0.45);
        let ran_twice = runs.iter().any(|it| it.iter().filter(is_early).count() > 1);
        assert_safe(!(ran_twice && keeps_keys), format_args!("{name}: {runs:?}"));
        assert!(runs.iter().all(|it| it.len() == 1), "{name}: {runs:?}");
    };
    thread::scope(|scope| {
        scope.spawn(|| once("all nodes up", true, |_| {}));
        scope.spawn(|| once("one of three nodes frozen", true, |fleet| fleet[1].pause()));
        scope.spawn(|| {
            once("one of three nodes restarted empty", false, |fleet| {
                fleet[2].restart_empty();
            });
        });
        // the lock alone ends before the next host asks for it
        let many = runs(&[], |_| {});
        assert!(many.iter().any(|it| it.len() > 1), "{many:?}");
    });
}
