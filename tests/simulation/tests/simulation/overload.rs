//! Tests progress when a client wants more free locks at a time than its connections can carry.

use core::time::Duration;

use quorlock_core::server::HashSlot;
use quorlock_core::{Limits, RestartCheck, Timing};
use quorlock_simulation::plan::{
    Clock, Ending, Fault, FaultKind, Finish, Network, Operation, Plan, Replicas, Settings,
};
use quorlock_simulation::run;

use crate::grants;

/// The number of locks. Each has its own key.
const LOCKS: u32 = 1_000;

/// When the first lock is requested. The client is connected by then.
const BEGIN: Duration = Duration::from_millis(100);

const MS: Duration = Duration::from_millis(1);

/// One client requests a lock after each `gap`, from three nodes. A connection carries 2,000 bytes in a millisecond.
fn plan(gap: Duration, patience: Duration) -> Plan {
    let wants = |key: u32| Operation {
        key: key as usize,
        patience: Some(patience),
        hold: MS,
        ..Operation::new(0, BEGIN + gap * key)
    };
    Plan {
        seed: 1,
        settings: Settings {
            keys: LOCKS as usize,
            restart_check: RestartCheck::Off,
            timing: Timing::DEFAULT,
            limits: Limits {
                in_flight: 64,
                ..Limits::DEFAULT
            },
            socket: 2_000,
            ..Settings::DEFAULT
        },
        client_clocks: vec![Clock::default()],
        node_clocks: vec![Clock::default(); 3],
        replicas: Replicas::NONE,
        network: Network::fixed(MS),
        operations: (0..LOCKS).map(wants).collect(),
        faults: Vec::new(),
        ending: Ending::Stop {
            at: BEGIN + gap * LOCKS + patience,
        },
    }
}

#[test]
fn all_waiters_of_a_burst_get_their_locks() {
    assert_eq!(grants(&plan(Duration::ZERO, MS * 400)), LOCKS.into());
}

#[test]
fn all_single_tries_of_a_burst_get_their_locks() {
    let mut plan = plan(Duration::ZERO, MS * 500);
    plan.operations.iter_mut().for_each(|it| it.patience = None);
    assert_eq!(grants(&plan), LOCKS.into());
}

/// Node 2 falls behind, so most locks have a bare quorum. Node 0 freezes before a quarter of the lease is over.
#[test]
fn a_node_that_was_left_out_of_a_burst_gets_the_keys_soon() {
    let mut plan = plan(Duration::ZERO, MS * 2_000);
    plan.operations.truncate(100);
    for operation in &mut plan.operations {
        (operation.auto_extend, operation.hold) = (true, MS * 1_500);
    }
    for (node, at, span) in [(2, BEGIN, MS * 30), (0, BEGIN + MS * 200, MS * 2_000)] {
        let kind = FaultKind::NodePause { node, span };
        plan.faults.push(Fault { at, kind });
    }
    let outcome = run(&plan);
    assert_eq!(outcome.violation, None);
    assert_eq!((outcome.tally.acquired, outcome.tally.lost), (100, 0));
}

/// The first waiter is always about to give up. A round for it would be wasted. The client gets 536 locks in these 120 ms, and
/// only 160 if it starts such rounds.
#[test]
fn lasting_overload_does_not_stop_the_grants() {
    assert!(grants(&plan(MS / 10, MS * 20)) >= 450);
}

#[test]
fn a_frozen_node_of_a_cluster_holds_up_only_its_own_locks() {
    let mut plan = plan(Duration::ZERO, MS * 400);
    plan.settings.cluster = Some(3);
    let span = MS * 500;
    plan.faults.push(Fault {
        at: BEGIN,
        kind: FaultKind::NodePause { node: 0, span },
    });
    // a few keys have other names, and share their slots
    plan.operations.drain(..10);
    let slot = |it: &Operation| HashSlot::of(format!("key {}", it.key).as_bytes());
    let is_elsewhere = |it: &&Operation| slot(it).number() >= HashSlot::COUNT / 3;
    let others = plan.operations.iter().filter(is_elsewhere).count();
    assert_eq!(grants(&plan), others as u64);
}

/// Another client holds 300 locks, and the waiters for them keep the connections busy.
#[test]
fn old_waiters_that_ask_again_and_again_leave_room_for_new_ones() {
    let mut plan = plan(Duration::ZERO, MS * 600);
    plan.client_clocks.push(Clock::default());
    plan.settings.limits.channels = 0;
    plan.settings.timing.retry.longest = MS * 10;
    plan.operations.truncate(301);
    let holders = plan.operations[..300].to_vec();
    plan.operations.iter_mut().for_each(|it| it.at += MS * 200);
    plan.operations[300].at += MS * 100;
    plan.operations.extend(holders.iter().map(|it| Operation {
        client: 1,
        hold: MS * 900,
        ..*it
    }));
    assert_eq!(grants(&plan), 301);
}

/// Each mark waits a minute for the node. In the first second, the node is not stalled yet, but only busy.
#[test]
fn marks_for_a_node_that_has_just_frozen_leave_room_for_new_locks() {
    let mut plan = plan(MS / 2, MS * 400);
    plan.settings.limits.locks = 100;
    for operation in &mut plan.operations {
        operation.finish = Finish::Done;
    }
    let span = Duration::from_secs(10);
    let kind = FaultKind::NodePause { node: 0, span };
    plan.faults.push(Fault { at: BEGIN, kind });
    assert_eq!(grants(&plan), LOCKS.into());
}
