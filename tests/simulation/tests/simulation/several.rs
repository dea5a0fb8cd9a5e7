//! Tests progress when many tasks of a client wait for locks of two keys.

use core::time::Duration;

use quorlock_core::{RestartCheck, Timing};
use quorlock_simulation::plan::{
    Clock, Ending, Finish, Network, Operation, Plan, Replicas, Settings,
};
use quorlock_simulation::trace::Item;
use quorlock_simulation::{record, run};

/// When the first lock is requested. The clients are connected by then.
const BEGIN: Duration = Duration::from_millis(100);

const MS: Duration = Duration::from_millis(1);

const TASKS: usize = 300;

/// A task that waits for two keys, and holds them for 2 ms.
fn wants(client: usize, (key, with): (usize, usize)) -> Operation {
    Operation {
        key,
        with: Some(with),
        patience: Some(MS * 3_000),
        hold: MS * 2,
        ..Operation::new(client, BEGIN)
    }
}

/// Two clients and three nodes. The run ends after `span`.
fn plan(operations: impl Iterator<Item = Operation>, span: Duration) -> Plan {
    Plan {
        seed: 1,
        settings: Settings {
            keys: TASKS + 2,
            restart_check: RestartCheck::Off,
            timing: Timing::DEFAULT,
            ..Settings::DEFAULT
        },
        client_clocks: vec![Clock::default(); 2],
        node_clocks: vec![Clock::default(); 3],
        replicas: Replicas::NONE,
        network: Network::fixed(MS / 4),
        operations: operations.collect(),
        faults: Vec::new(),
        ending: Ending::Stop { at: BEGIN + span },
    }
}

/// Checks that every task gets its lock. Returns how many messages with acquires a node gets for each grant.
fn cost(clients: usize, keys: impl Fn(usize) -> (usize, usize)) -> f64 {
    let tasks = (0..TASKS).map(|task| wants(task % clients, keys(task)));
    let (outcome, trace) = record(&plan(tasks, MS * 3_000));
    assert_eq!(outcome.violation, None);
    assert_eq!(outcome.tally.acquired, TASKS as u64);
    let is_acquire =
        |it: &&Item| matches!(it, Item::Message { label, .. } if label.contains("acquire"));
    let acquires = u32::try_from(trace.items.iter().filter(is_acquire).count()).unwrap();
    let cost = f64::from(acquires) / 3.0 / f64::from(u32::try_from(TASKS).unwrap());
    println!("{clients} clients: {cost:.1} messages for each grant");
    cost
}

#[test]
fn waiters_for_the_same_keys_cost_few_commands() {
    assert!(cost(1, |_| (0, 1)) < 1.1);
    assert!(cost(2, |_| (0, 1)) < 3.0);
}

#[test]
fn waiters_that_share_one_key_cost_few_commands() {
    assert!(cost(1, |task| (0, task + 1)) < 1.1);
    assert!(cost(2, |task| (0, task + 1)) < 8.0);
}

#[test]
fn waiters_for_crossed_keys_cost_few_commands() {
    let keys = |task| (task % 19, (task % 19 + 1 + task % 17) % 19);
    assert!(cost(1, keys) < 1.1);
    assert!(cost(2, keys) < 8.0);
}

/// Many tasks compete for keys without a pause. Returns whether one more task gets its lock meanwhile.
fn is_served(crowd: impl Fn(usize) -> (usize, usize), one: Operation) -> bool {
    let again = |task| Operation {
        finish: Finish::Again,
        ..wants(0, crowd(task))
    };
    let one = Operation {
        at: BEGIN + MS * 20,
        patience: Some(MS * 500),
        ..one
    };
    let outcome = run(&plan((0..8).map(again).chain([one]), MS * 600));
    assert_eq!(outcome.violation, None);
    outcome.tally.contended + outcome.tally.unreachable == 0
}

#[test]
fn a_busy_client_leaves_the_keys_to_another_one() {
    assert!(is_served(|_| (0, 1), wants(1, (0, 1))));
    assert!(is_served(|task| (0, task + 1), wants(1, (0, 1))));
}

/// Keys 0 and 1 each have their own crowd, so they are hardly ever free at the same time.
#[test]
fn a_waiter_between_two_crowds_gets_its_keys() {
    let mut crowds: Vec<_> = (0..8).map(|task| wants(0, (task % 2, task + 2))).collect();
    for task in &mut crowds {
        task.finish = Finish::Again;
        task.hold = MS * 5;
        task.at += MS * 3 * u32::from(task.key == 1);
    }
    crowds.push(Operation {
        at: BEGIN + MS * 20,
        patience: Some(MS * 500),
        ..wants(0, (0, 1))
    });
    let outcome = run(&plan(crowds.into_iter(), MS * 600));
    assert_eq!(outcome.violation, None);
    assert_eq!(outcome.tally.contended + outcome.tally.unreachable, 0);
}

/// Key 0 is busy, and many tasks want it together with key 1.
#[test]
fn waiters_for_a_busy_key_do_not_hold_up_a_lock_of_free_keys() {
    for client in [0, 1] {
        let holder = Operation {
            at: BEGIN / 2,
            hold: MS * 500,
            ..wants(client, (0, 3))
        };
        let waiters = (0..TASKS).map(|_| wants(0, (0, 1)));
        let outcome = run(&plan(waiters.chain([holder, wants(0, (1, 2))]), MS * 20));
        assert_eq!((outcome.violation, outcome.tally.acquired), (None, 2));
    }
}
