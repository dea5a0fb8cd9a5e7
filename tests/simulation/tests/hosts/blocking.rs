//! Tests that waiters that can't win do not keep a healthy client from the lock.

use core::time::Duration;

use quorlock_driver::{Builder, Fairness, Replication};
use quorlock_simulation::hosts::{Flaw, Hosts};

use super::{FOR_GOOD, SECOND, address, pass};

const KEY: &str = "orders";

/// The host of the bad waiters. The healthy client is on host 0, so a fault can hit only them.
const BAD: usize = 1;

fn bad_builder(world: &Hosts, nodes: usize) -> Builder {
    let urls = (0..nodes).map(|node| address(BAD, node).to_string());
    world.empty_builder().nodes(urls).unwrap()
}

/// Three distant nodes. The bad waiters do not reach the last one, so they need the other two.
fn bare_quorum() -> Hosts {
    let world = Hosts::new(3, 0).distant(&[200; 3]);
    world.partition(address(BAD, 2), FOR_GOOD);
    world
}

/// The bad waiters never give up.
#[track_caller]
fn assert_passes(world: &Hosts, fairness: Fairness, waiters: usize, bad: impl Fn() -> Builder) {
    assert_passes_loops(world, fairness, waiters, Duration::MAX, bad);
}

/// Bad waiters queue up behind a holder, and ask again when their `patience` ends. After the release, a healthy client must get the
/// lock five times, each within a minute.
#[track_caller]
fn assert_passes_loops(
    world: &Hosts,
    fairness: Fairness,
    waiters: usize,
    patience: Duration,
    bad: impl Fn() -> Builder,
) {
    let healthy = world.builder().fairness(fairness).build().unwrap();
    // a wrong clock puts its node in quarantine at first
    pass(world, 15 * SECOND);
    let holder = world.run(healthy.lock(KEY).acquire()).unwrap();
    let wait = |_| {
        let client = bad().fairness(fairness).build().unwrap();
        pass(world, SECOND / 27);
        world.spawn(async move {
            let ask = || client.lock(KEY).acquire_within(patience);
            while ask().await.is_err_and(|it| !it.is_final()) {}
        })
    };
    let waiters: Vec<_> = (0..waiters).map(wait).collect();
    pass(world, 2 * SECOND);
    drop(holder);
    for turn in 0..5 {
        pass(world, 2 * SECOND);
        let granted = world.run(healthy.lock(KEY).acquire_within(60 * SECOND));
        assert!(granted.is_ok(), "{fairness:?}, turn {turn}: {granted:?}");
    }
    assert!(!waiters.iter().any(smol::Task::is_finished));
}

fn assert_passes_flaw(flaw: Flaw, fairness: Fairness) {
    for waiters in [1, 4] {
        let world = Hosts::new(1, 0).distant(&[40]);
        world.impair(address(BAD, 0), flaw, KEY);
        assert_passes(&world, fairness, waiters, || bad_builder(&world, 1));
    }
}

/// Each new connection releases the key of the last round. The next round must not follow at once.
#[test]
fn waiters_whose_connections_break_let_others_pass() {
    assert_passes_flaw(Flaw::Breaks, Fairness::Off);
}

#[test]
fn waiters_whose_replies_get_lost_let_others_pass() {
    assert_passes_flaw(Flaw::OneWay, Fairness::Off);
}

/// Each request ends before it has failed for long enough to pause. So the client must count failures across requests.
#[test]
fn loops_of_short_waits_let_others_pass() {
    for flaw in [Flaw::Breaks, Flaw::OneWay] {
        for (waiters, patience) in [(1, SECOND / 2), (1, SECOND * 3), (3, SECOND)] {
            let world = Hosts::new(1, 0).distant(&[40]);
            world.impair(address(BAD, 0), flaw, KEY);
            assert_passes_loops(&world, Fairness::Off, waiters, patience, || {
                bad_builder(&world, 1)
            });
        }
    }
}

/// Without a connection, the waiters must still find the end of the queue.
#[test]
fn fair_waiters_whose_connections_break_let_others_pass() {
    assert_passes_flaw(Flaw::Breaks, Fairness::QUEUE);
}

#[test]
fn fair_waiters_whose_replies_get_lost_let_others_pass() {
    assert_passes_flaw(Flaw::OneWay, Fairness::QUEUE);
}

/// A pause of less than a round trip would end before the healthy client learns of the release.
#[test]
fn a_distant_waiter_that_lacks_replicas_lets_others_pass() {
    let world = Hosts::new(1, 0).distant(&[250]);
    let bad = || bad_builder(&world, 1).replicas(Replication::new(1));
    assert_passes(&world, Fairness::Off, 1, bad);
}

/// No token suits both nodes. And the earlier clock would give the waiters a rank ahead of all others.
#[test]
fn fair_waiters_that_need_a_node_with_a_late_clock_let_others_pass() {
    for waiters in [1, 4] {
        let world = bare_quorum();
        world.set_ahead(0, FOR_GOOD);
        world.set_ahead(2, FOR_GOOD);
        assert_passes(&world, Fairness::QUEUE, waiters, || bad_builder(&world, 3));
    }
}

#[test]
fn waiters_that_need_a_node_with_a_key_that_outlasts_any_lease_let_others_pass() {
    for (fairness, waiters) in [(Fairness::QUEUE, 4), (Fairness::Off, 1)] {
        for expiry in [&[][..], &[&b"PX"[..], b"3600000"]] {
            let world = bare_quorum();
            world.command(1, &[&[b"SET", KEY.as_bytes(), b"other"], expiry].concat());
            assert_passes(&world, fairness, waiters, || bad_builder(&world, 3));
        }
    }
}

/// The waiters give up their places while they pause. That is not enough, because some waiter is nearly always in a round.
#[test]
fn many_fair_waiters_that_get_a_permanent_error_let_others_pass() {
    let world = bare_quorum();
    world.command(1, &[b"ZADD", KEY.as_bytes(), b"1", b"of another type"]);
    assert_passes(&world, Fairness::QUEUE, 16, || bad_builder(&world, 3));
}
