//! Tests the procedures of `core/docs/changes.md`: an operator changes the settings of one client after the other.

use core::time::Duration;
use std::env;
use std::sync::{Arc, Mutex};

use quorlock_driver::{
    AcquireError, Client, Fairness, Fencing, FencingToken, Guard, JobRun, Quorum, Replication,
    RestartCheck, RunError, Ttl,
};
use quorlock_groups::Semaphore;
use quorlock_simulation::hosts::Hosts;

use super::{FOR_GOOD, address, pass};

const HOSTS: usize = 3;
const NODES: usize = 5;
const SECOND: Duration = Duration::from_secs(1);

/// Procedures that keep all promises. [`Fleet::take`] explains the steps, and [`client`] the settings.
const SAFE: &[&str] = &[
    "a, ab, abc, abcd, abcde",
    "abcde, bcde, cde, de, e",
    "abc, abcde 4, abcde, abcde 4, abc",
    "abc, abcd, abd",
    "abc, stop c, wait, abd",
    "a, ab, b",
    "a, none, wait, b",
    "abc, abc max_ttl, abc max_ttl ttl, abc max_ttl, abc",
    "a, a max_ttl, a max_ttl ttl, a max_ttl, a",
    "abc strict, abc, abc max_ttl, disarm, abc max_ttl strict",
    "abc strict, none, wait, disarm, abc max_ttl strict",
    "abc, abc fair, abc, abc unfenced, abc",
    "abc, abc both_keys, abc new_key",
];

/// Procedures that leave something out, and what happens then.
const CARELESS: &[(&str, Harm)] = &[
    ("a, abc", Harm::TwoHolders),
    ("abc, abcde", Harm::TwoHolders),
    ("abc, forget a host, abcd, abcde", Harm::TwoHolders),
    ("abc, abd", Harm::TwoHolders),
    ("abc, stop c, abd", Harm::TwoHolders),
    ("a, b", Harm::TwoHolders),
    ("abc, abc new_key", Harm::TwoHolders),
    ("a, none, b", Harm::TokenFalls),
    ("wrong clock a, a, none, wait, b", Harm::TokenFalls),
    ("wrong clock a, a, ab", Harm::Stall),
    ("a max_ttl ttl, a", Harm::TwoHolders),
    ("abc strict, abc max_ttl strict", Harm::Stall),
    (
        "abc strict, abc, abc max_ttl, abc max_ttl strict",
        Harm::Stall,
    ),
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Harm {
    TwoHolders,
    TokenFalls,
    /// A host does not get the lock for minutes.
    Stall,
}

/// The nodes are called `a` to `e`.
fn nodes(letters: &str) -> impl Iterator<Item = usize> {
    letters.bytes().map(|it| usize::from(it - b'a'))
}

/// A client and its lease. The settings are its nodes, and then words: `max_ttl` and `ttl` raise these from 2 s to 10 s,
/// and a number is the quorum.
fn client(world: &Hosts, host: usize, settings: &str) -> (Client, Duration) {
    let mut words = settings.split(' ');
    let urls = nodes(words.next().unwrap()).map(|node| address(host, node).to_string());
    let builder = world.empty_builder().nodes(urls).unwrap();
    let (mut builder, mut ttl) = (builder.max_ttl(Ttl::from_millis(2_000)), 2 * SECOND);
    for word in words {
        match word {
            "max_ttl" => builder = builder.max_ttl(Ttl::from_millis(10_000)),
            "ttl" => ttl = 10 * SECOND,
            "both_keys" | "new_key" => {}
            "replicas" => builder = builder.replicas(Replication::new(1)),
            "strict" => builder = builder.restart_check(RestartCheck::Strict),
            "fair" => builder = builder.fairness(Fairness::QUEUE),
            "unfenced" => builder = builder.fencing(Fencing::Off),
            votes => builder = builder.quorum(Quorum::Votes(votes.parse().unwrap())),
        }
    }
    (builder.build().unwrap(), ttl)
}

/// What the hosts have done with their common lock.
#[derive(Default)]
struct Record {
    guards: [Option<Guard>; HOSTS],
    was_served: [bool; HOSTS],
    token: Option<FencingToken>,
    harm: Option<Harm>,
}

impl Record {
    fn grant(&mut self, host: usize, guard: Guard) {
        if self.guards.iter().flatten().any(Guard::is_held) {
            self.harm.get_or_insert(Harm::TwoHolders);
        } else if guard.token().is_some_and(|it| Some(it) <= self.token) {
            self.harm.get_or_insert(Harm::TokenFalls);
        }
        self.token = self.token.max(guard.token());
        (self.guards[host], self.was_served[host]) = (Some(guard), true);
    }
}

/// Hosts that compete for one lock, and their operator.
struct Fleet {
    world: Hosts,
    record: Arc<Mutex<Record>>,
    programs: [Option<smol::Task<()>>; HOSTS],
    /// The hosts that the operator changes.
    known: usize,
}

impl Fleet {
    /// Takes one step. `none` stops all hosts. Settings go to one host after the other.
    async fn take(&mut self, step: &str) {
        let world = self.world.clone();
        let node = || nodes(step.rsplit(' ').next().unwrap()).next().unwrap();
        match step {
            "wait" => world.sleep(2 * SECOND).await,
            "none" => (0..HOSTS).for_each(|host| self.stop(host)),
            "disarm" => (0..NODES).for_each(|node| world.delete(node, "quorlock:armed")),
            "forget a host" => self.known -= 1,
            "wrong clock a" => world.set_ahead(node(), FOR_GOOD),
            "stop c" => {
                world.refuse(node(), FOR_GOOD);
                world.cut(node());
            }
            settings => {
                for host in 0..self.known {
                    let is_change = self.programs[host].is_some();
                    self.stop(host);
                    self.start(host, settings);
                    if is_change || host == HOSTS - 1 {
                        self.serve_all().await;
                    }
                }
            }
        }
    }

    fn stop(&mut self, host: usize) {
        self.programs[host] = None;
        self.record.lock().unwrap().guards[host] = None;
    }

    fn start(&mut self, host: usize, settings: &str) {
        let (world, record) = (self.world.clone(), Arc::clone(&self.record));
        let (client, ttl) = client(&world, host, settings);
        let request = match settings.rsplit(' ').next() {
            Some("both_keys") => client.lock_all(["key", "new"]),
            Some("new_key") => client.lock("new"),
            _ => client.lock("key"),
        };
        self.programs[host] = Some(self.world.spawn(async move {
            loop {
                if let Ok(guard) = request.clone().ttl(ttl).acquire().await {
                    record.lock().unwrap().grant(host, guard);
                    world.sleep(ttl / 8 + world.random(ttl)).await;
                    record.lock().unwrap().guards[host] = None;
                }
                world.sleep(world.random(ttl)).await;
            }
        }));
    }

    /// Waits until each host has had the lock.
    async fn serve_all(&self) {
        self.record.lock().unwrap().was_served = [false; HOSTS];
        for _ in 0..3_000 {
            self.world.sleep(SECOND / 10).await;
            let record = self.record.lock().unwrap();
            if record.harm.is_some() || record.was_served == [true; HOSTS] {
                return;
            }
        }
        self.record.lock().unwrap().harm = Some(Harm::Stall);
    }
}

/// Cuts hosts off from nodes, freezes nodes, and restarts them without their keys.
async fn make_trouble(world: Hosts, seed: u64) {
    let mut random = fastrand::Rng::with_seed(seed);
    loop {
        let (host, node) = (random.usize(..HOSTS), random.usize(..NODES));
        let span = SECOND * random.u32(1..8);
        world.partition(address(host, node), span);
        match random.u8(..10) {
            0 => world.freeze(node, span / 2),
            1 => world.restart_empty(node),
            _ => {}
        }
        world.sleep(world.random(4 * SECOND)).await;
    }
}

/// The first harm that a procedure does. Every fourth world has no trouble.
fn harm(procedure: &'static str, seed: u64) -> Option<Harm> {
    let world = Hosts::new(NODES, seed);
    for node in 0..NODES {
        // less than a quarter of `max_ttl`
        world.set_ahead(node, world.random(SECOND * 2 / 5));
    }
    let _trouble =
        (!seed.is_multiple_of(4)).then(|| world.spawn(make_trouble(world.clone(), seed)));
    let mut fleet = Fleet {
        world: world.clone(),
        record: Arc::default(),
        programs: Default::default(),
        known: HOSTS,
    };
    world.run(async move {
        for step in procedure.split(", ") {
            fleet.take(step).await;
        }
        fleet.record.lock().unwrap().harm
    })
}

#[test]
fn the_procedures_for_changes_keep_the_promises() {
    let worlds = env::var("QUORLOCK_SEEDS").map_or(3, |it| it.parse().unwrap());
    for procedure in SAFE {
        for seed in 0..worlds {
            assert_eq!(harm(procedure, seed), None, "{procedure}: seed {seed}");
        }
    }
}

#[test]
fn careless_changes_do_harm() {
    for (procedure, expected) in CARELESS {
        let shows = |seed| harm(procedure, seed) == Some(*expected);
        assert!((0..1_000).any(shows), "{procedure}");
    }
}

/// Runs a job for a second. The host does not reach the nodes `missed`.
fn job(world: &Hosts, host: usize, settings: &str, missed: &str) -> smol::Task<&'static str> {
    nodes(missed).for_each(|node| world.partition(address(host, node), FOR_GOOD));
    let (job, clock) = (client(world, host, settings).0.job("job"), world.clone());
    world.spawn(async move {
        let work = async {
            clock.sleep(SECOND).await;
            Ok::<_, !>(())
        };
        match job.at_least(10 * SECOND).run(work).await {
            Ok(JobRun::Done(())) => "runs",
            Ok(JobRun::DoneElsewhere(_)) => "is done",
            Err(RunError::Acquire(AcquireError::MayBeDone { .. })) => "may be done",
            _ => "fails",
        }
    })
}

#[test]
fn a_job_runs_once_if_the_lists_differ_by_one_node() {
    for (first, second, expected) in [
        (("a", ""), ("ab", ""), "is done"),
        (("ab", ""), ("b", ""), "is done"),
        (("ab", ""), ("abc", ""), "is done"),
        (("abc", "b"), ("ab", ""), "is done"),
        (("abc", "b"), ("abcd", ""), "is done"),
        (("abc", "b"), ("abcd", "c"), "may be done"),
        (("abc", "b"), ("abcde 4", ""), "is done"),
        (("abcd", "b"), ("abc", ""), "is done"),
        (("abcd", "b"), ("abcde", ""), "is done"),
        (("abcde", "ab"), ("abcd", ""), "is done"),
        // the operator has not waited for the end of the mark
        (("a", ""), ("b", ""), "runs"),
        (("a", ""), ("abc", ""), "runs"),
        (("abc", "b"), ("abd", ""), "runs"),
    ] {
        let world = Hosts::new(NODES, 0);
        assert_eq!(world.run(job(&world, 0, first.0, first.1)), "runs");
        let outcome = world.run(job(&world, 1, second.0, second.1));
        assert_eq!(outcome, expected, "{first:?}, then {second:?}");
    }
}

#[test]
fn a_host_that_is_cut_off_from_the_only_mark_does_not_run_the_job() {
    let world = Hosts::new(NODES, 0);
    world.clone().run(async move {
        let first = job(&world, 0, "a", "");
        world.sleep(SECOND / 4).await;
        let second = job(&world, 1, "ab", "");
        world.sleep(SECOND / 4).await;
        world.partition(address(1, 0), 15 * SECOND);
        assert_eq!([first.await, second.await], ["runs", "may be done"]);
    });
}

/// The nodes have no replicas, so the old clients never win. They have asked first, and each of their tries takes the key for a while.
#[test]
fn waiters_that_lack_replicas_let_a_client_without_that_setting_pass() {
    for (nodes, waiters) in [("a", 1), ("a", 2), ("a", 8), ("abc", 2), ("abc", 8)] {
        for permits in [1, 2] {
            // these nodes answer `WAIT` at once, so the round trip stands for its timeout
            let world = Hosts::new(NODES, 0).distant(&[200; NODES]);
            let wait = |settings: &str| {
                let (client, ttl) = client(&world, 0, &format!("{nodes} max_ttl ttl{settings}"));
                let permits = Semaphore::new(&client, "key", permits).ttl(ttl);
                async move { permits.acquire_within(120 * SECOND).await }
            };
            let _old: Vec<_> = (0..waiters)
                .map(|_| world.spawn(wait(" replicas")))
                .collect();
            pass(&world, 2 * SECOND);
            let granted = world.run(wait("")).map(|_| world.time());
            let is_soon = granted
                .as_ref()
                .is_ok_and(|at| *at < (waiters + 1) * 6 * SECOND);
            assert!(
                is_soon,
                "{nodes}, {waiters} waiters, {permits} permits: {granted:?}"
            );
        }
    }
}
