//! Tests that a holder keeps its lock while faults move from one node to the next, with the default timeouts.

use core::time::Duration;

use fastrand::Rng;
use quorlock_core::{Fairness, Timing};
use quorlock_simulation::plan::{
    Clock, Distance, Ending, Fate, Fault, FaultKind, Members, Memory, Network, Operation, Plan,
    Replicas, Settings, Way,
};
use quorlock_simulation::{Outcome, run};

const NODES: usize = 3;
const LEASE: Duration = Duration::from_secs(10);
const HOLD: Duration = Duration::from_mins(5);

/// The time that the client gets between two faults, besides its round trips. It connects again after at most half of this.
const CALM: Duration = Duration::from_secs(1);

/// With rivals, the client needs several tries to repair a node. The docs ask for half of the longest lease.
const CALM_WITH_RIVALS: Duration = Duration::from_secs(5);

/// A fault of one node that lasts at most for `span`.
fn fault(rng: &mut Rng, span: Duration) -> FaultKind {
    let node = rng.usize(..NODES);
    match rng.u8(..5) {
        0 => FaultKind::NodePause { node, span },
        1 => FaultKind::Hold {
            clients: Members::ALL,
            nodes: Members::one(node),
            way: rng.choice([Way::Both, Way::ToClient, Way::ToNode]).unwrap(),
            span,
        },
        2 => FaultKind::Restart {
            node,
            down: span,
            memory: rng.choice([Memory::Kept, Memory::Lost]).unwrap(),
        },
        3 => FaultKind::Cut {
            client: 0,
            node,
            fate: Fate::Lost,
        },
        _ => FaultKind::ForgetScripts { node },
    }
}

/// One fault after the other, with at least the time `calm` between them.
fn faults(rng: &mut Rng, calm: Duration) -> Vec<Fault> {
    let (mut at, mut faults) = (calm, Vec::new());
    while at < HOLD {
        let span = Duration::from_millis(rng.u64(1..25_000));
        let kind = fault(rng, span);
        faults.push(Fault { at, kind });
        at += span + calm;
    }
    faults
}

/// One client holds a lock. The first node may be so far away that each of its answers counts as a stall.
fn plan(seed: u64) -> Plan {
    let rng = &mut Rng::with_seed(seed);
    let one_way = Duration::from_millis(rng.choice([1, 100, 550]).unwrap());
    let faults = faults(rng, CALM + one_way * 16);
    let holder = Operation {
        ttl: LEASE,
        auto_extend: true,
        hold: HOLD,
        ..Operation::new(0, Duration::ZERO)
    };
    Plan {
        seed,
        settings: Settings {
            max_ttl: LEASE,
            timing: Timing::DEFAULT,
            ..Settings::DEFAULT
        },
        client_clocks: vec![Clock::default()],
        node_clocks: vec![Clock::default(); NODES],
        replicas: Replicas::NONE,
        network: Network::Fixed {
            delay: Duration::from_millis(1),
            except: vec![Distance {
                client: 0,
                node: 0,
                to_node: one_way,
                to_client: one_way,
            }],
        },
        operations: vec![holder],
        faults,
        ending: Ending::Stop { at: HOLD },
    }
}

/// Three other clients wait for the lock all the time. Their lease may be shorter than that of the holder.
fn with_rivals(seed: u64) -> Plan {
    let rng = &mut Rng::with_seed(seed);
    let mut plan = plan(seed);
    plan.faults = faults(rng, CALM_WITH_RIVALS);
    plan.network = Network::fixed(Duration::from_millis(rng.u64(1..20)));
    plan.settings.fairness = rng.choice([Fairness::Off, Fairness::QUEUE]).unwrap();
    let ttl = rng.choice([LEASE, LEASE / 2, LEASE / 5]).unwrap();
    for client in 1..=3 {
        plan.client_clocks.push(Clock::default());
        plan.operations.push(Operation {
            ttl,
            patience: Some(HOLD),
            ..Operation::new(client, Duration::from_millis(rng.u64(1_000..2_000)))
        });
    }
    plan
}

#[test]
fn a_lock_is_not_lost_while_only_one_node_at_a_time_has_a_fault() {
    assert_never_lost(200, plan);
}

#[test]
fn waiters_do_not_keep_a_holder_from_a_node_that_is_back() {
    assert_never_lost(60, with_rivals);
}

fn assert_never_lost(seeds: u64, plan: fn(u64) -> Plan) {
    for seed in 0..seeds {
        let Outcome { tally, violation } = run(&plan(seed));
        assert_eq!(
            (violation, tally.acquired, tally.lost),
            (None, 1, 0),
            "seed {seed}"
        );
    }
}
