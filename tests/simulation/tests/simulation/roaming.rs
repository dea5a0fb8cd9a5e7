//! Tests that a holder keeps its lock while faults move from one node to the next, with the default timeouts.

use core::time::Duration;

use fastrand::Rng;
use quorlock_core::Timing;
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

/// One client holds a lock. The first node may be so far away that each of its answers counts as a stall.
fn plan(seed: u64) -> Plan {
    let rng = &mut Rng::with_seed(seed);
    let one_way = Duration::from_millis(rng.choice([1, 100, 550]).unwrap());
    let calm = CALM + one_way * 16;
    let (mut at, mut faults) = (calm, Vec::new());
    while at < HOLD {
        let span = Duration::from_millis(rng.u64(1..25_000));
        let kind = fault(rng, span);
        faults.push(Fault { at, kind });
        at += span + calm;
    }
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

#[test]
fn a_lock_is_not_lost_while_only_one_node_at_a_time_has_a_fault() {
    for seed in 0..200 {
        let Outcome { tally, violation } = run(&plan(seed));
        assert_eq!(
            (violation, tally.acquired, tally.lost),
            (None, 1, 0),
            "seed {seed}"
        );
    }
}
