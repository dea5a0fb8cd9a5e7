//! Tests plans that are written by hand: restarts, failovers, and a waiter that dies at the front of a queue.

use core::time::Duration;

use quorlock_core::{Fairness, Replication, RestartCheck};
use quorlock_simulation::plan::{
    Clock, Ending, Fault, FaultKind, Members, Memory, Network, Operation, Plan, Replicas, Settings,
    Way,
};
use quorlock_simulation::trace::{Item, Place};
use quorlock_simulation::{Invariant, record, run};

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A client asks for the lock at this time, and keeps it for 700 ms.
fn holds(client: usize, at: Duration) -> Operation {
    Operation {
        hold: ms(700),
        ..Operation::new(client, at)
    }
}

/// Five nodes. Client 0 reaches nodes 0, 1 and 2, which grant it a key. Node 2 restarts without its data, and client 1 asks nodes
/// 2, 3 and 4, the only ones that it reaches.
fn node_2_restarts_empty(restart_check: RestartCheck) -> Plan {
    let cut_off = |client, nodes| Fault {
        at: ms(50),
        kind: FaultKind::Hold {
            clients: Members::one(client),
            nodes: Members(nodes),
            way: Way::Both,
            span: ms(800),
        },
    };
    let restart = Fault {
        at: ms(200),
        kind: FaultKind::Restart {
            node: 2,
            down: ms(10),
            memory: Memory::Lost,
        },
    };
    Plan {
        seed: 1,
        settings: Settings {
            restart_check,
            ..Settings::DEFAULT
        },
        client_clocks: vec![Clock::default(); 2],
        node_clocks: vec![Clock::default(); 5],
        replicas: Replicas::NONE,
        network: Network::fixed(ms(1)),
        operations: vec![holds(0, ms(100)), holds(1, ms(300))],
        faults: vec![cut_off(0, 0b11000), cut_off(1, 0b00011), restart],
        ending: Ending::Stop { at: ms(1_000) },
    }
}

#[test]
fn i15_a_node_that_restarts_empty_does_not_vote_for_the_longest_lease() {
    let outcome = run(&node_2_restarts_empty(RestartCheck::Uptime));
    assert_eq!(outcome.violation, None);
    assert_eq!(outcome.tally.acquired, 1);
    assert!(outcome.tally.guarded > 0);
}

#[test]
fn i01_without_a_restart_check_a_node_that_restarts_empty_makes_two_holders() {
    let (outcome, trace) = record(&node_2_restarts_empty(RestartCheck::Off));
    let violation = outcome.violation.expect("two holders");
    assert_eq!(violation.invariant, Invariant::OneHolder);
    // exactly one way there and one way back
    assert_eq!(violation.at, ms(302));
    let granted = trace.items.iter().filter(|item| {
        matches!(item, Item::Message { from: Place::Node(_), label, arrived: Some(_), .. } if label == "granted")
    });
    assert_eq!(granted.count(), 6, "nodes 0, 1, 2 and then 2, 3, 4");
    let lost = Item::Key {
        node: 2,
        key: 0,
        owner: 0,
        from: 101_000_000,
        until: 200_000_000,
    };
    assert!(trace.items.contains(&lost), "{:#?}", trace.items);
}

/// Client 0 holds a key of three nodes until 700 ms. Client 1 is first in the queue and dies just before that time; client 2 is
/// second.
fn a_waiter_dies_in_front(down: bool) -> Plan {
    let waits = |client, at| Operation {
        patience: Some(ms(5_000)),
        ..Operation::new(client, at)
    };
    let holds = Operation {
        hold: ms(600),
        ..Operation::new(0, ms(100))
    };
    let crash = Fault {
        at: ms(690),
        kind: FaultKind::ClientCrash {
            client: 1,
            down: ms(5_000),
        },
    };
    Plan {
        seed: 1,
        settings: Settings {
            fairness: Fairness::Queue { place_ttl: ms(200) },
            ..Settings::DEFAULT
        },
        client_clocks: vec![Clock::default(); 3],
        node_clocks: vec![Clock::default(); 3],
        replicas: Replicas::NONE,
        network: Network::fixed(ms(1)),
        operations: vec![holds, waits(1, ms(200)), waits(2, ms(300))],
        faults: if down { vec![crash] } else { Vec::new() },
        ending: Ending::Stop { at: ms(1_010) },
    }
}

/// A dead waiter blocks the queue until its place ends. A living waiter blocks it until it has released the lock.
#[test]
fn i06_a_dead_waiter_at_the_front_blocks_the_queue_until_its_place_ends() {
    let outcome = run(&a_waiter_dies_in_front(true));
    assert_eq!(outcome.violation, None);
    assert_eq!(
        (outcome.tally.acquired, outcome.tally.crashed_waiters),
        (2, 1)
    );
    assert!(outcome.tally.behind > 0, "the dead waiter was first");
    let alive = run(&a_waiter_dies_in_front(false));
    assert_eq!((alive.tally.acquired, alive.tally.crashed_waiters), (3, 0));
}

/// One node with a replica that has received the lock of client 0. The replica replaces the node, with a clock that is ahead, and
/// client 1 asks for the lock.
fn a_failover_behind_a_grant(restart_check: RestartCheck, ahead_us: i64) -> Plan {
    let fault = |kind| Fault { at: ms(300), kind };
    let failover = FaultKind::Failover {
        node: 0,
        down: ms(10),
    };
    let clock = FaultKind::ClockJump {
        node: 0,
        by_us: ahead_us,
    };
    Plan {
        seed: 1,
        settings: Settings {
            restart_check,
            replication: Some(Replication {
                timeout: ms(100),
                ..Replication::new(1)
            }),
            ..Settings::DEFAULT
        },
        client_clocks: vec![Clock::default(); 2],
        node_clocks: vec![Clock::default()],
        replicas: Replicas {
            each: 1,
            lag: ms(2),
        },
        network: Network::fixed(ms(1)),
        operations: vec![holds(0, ms(100)), holds(1, ms(400))],
        faults: vec![fault(failover), fault(clock)],
        ending: Ending::Stop { at: ms(1_000) },
    }
}

#[test]
fn i01_a_replica_that_received_the_lock_keeps_it() {
    let outcome = run(&a_failover_behind_a_grant(RestartCheck::Off, 0));
    assert_eq!(outcome.violation, None);
    let tally = outcome.tally;
    assert_eq!((tally.acquired, tally.contended, tally.lost), (1, 1, 0));
    assert_eq!((tally.failovers, tally.failovers_that_lose), (1, 0));
}

/// Replicas expire keys by their own wall clock.
#[test]
fn i01_on_a_replica_whose_clock_is_ahead_the_lease_ends_too_early() {
    let outcome = run(&a_failover_behind_a_grant(RestartCheck::Off, 900_000));
    let violation = outcome.violation.expect("two holders");
    assert_eq!(violation.invariant, Invariant::OneHolder);
}

/// A node that was a replica is in quarantine, whatever its clock says.
#[test]
fn i01_the_strict_check_notices_a_replica_whose_clock_is_ahead() {
    let outcome = run(&a_failover_behind_a_grant(RestartCheck::Strict, 900_000));
    assert_eq!(outcome.violation, None);
    assert!(outcome.tally.guarded > 0);
    assert_eq!(outcome.tally.acquired, 1);
}
