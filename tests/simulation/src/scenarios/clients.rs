//! Clients that crash, are paused, or stop renewing their locks.

use core::time::Duration;

use super::script::{
    cut, fault, held, ms, on_the_way, pause, renewed, restart, tries, waits, world, writing,
};
use super::{Off, On, Scenario, Version};
use crate::plan::{
    Ending, Fate, Fault, FaultKind, Finish, Memory, Network, Operation, Way, Weather,
};
use crate::{Invariant, Plan};

/// The scenarios of this kind.
pub(super) const ALL: &[Scenario] = &[
    Scenario {
        name: "slow-node",
        story: "One of three nodes takes 80 ms for each reply.",
        on: On::Simulated(Version::holds(
            "two grants are enough",
            slow_node,
            &[("acquired", 2), ("releases verified", 2)],
        )),
        off: Off::Harmless("the client does not wait for the slow node"),
        real: &[
            "one_frozen_server_does_not_set_the_pace",
            "two_frozen_servers_leave_a_quorum",
        ],
    },
    Scenario {
        name: "holder-crash",
        story: "The holder crashes.",
        on: On::Simulated(Version::holds(
            "the lock is free when its lease ends",
            holder,
            &[("acquired", 3)],
        )),
        off: Off::Shown("a_key_without_a_lease_stays"),
        real: &["a_holder_that_is_killed_leaves_its_lease"],
    },
    Scenario {
        name: "no-ttl-never",
        story: "Connections break at every point of an acquisition, and messages arrive in pieces.",
        on: On::Simulated(Version::holds(
            "one command sets the key and its lease",
            cut_anywhere,
            &[("acquired", 7), ("connections cut", 18)],
        )),
        off: Off::Shown("a_key_without_a_lease_stays"),
        real: &["a_holder_that_is_killed_leaves_its_lease"],
    },
    Scenario {
        name: "release-retried-after-lost-reply",
        story: "The replies to a release are lost, and the client acquires the lock again at once.",
        on: On::Simulated(Version::holds(
            "each round has its own owner, so a repeated release does not delete the new lock",
            released_twice,
            &[("acquired", 3), ("releases verified", 3)],
        )),
        off: Off::Planted("all rounds of a client have one owner"),
        real: &[],
    },
    Scenario {
        name: "acquire-reply-lost",
        story: "The replies to an acquire are lost.",
        on: On::Simulated(Version::holds(
            "the client releases the lock on every node that may have granted it",
            answers_lost,
            &[("acquired", 2), ("releases verified", 2)],
        )),
        off: Off::Planted("a lost round is released only on nodes that confirmed the grant"),
        real: &["nothing_is_left_after_random_rounds_with_a_stalled_server"],
    },
    Scenario {
        name: "watchdog-dies-with-process",
        story: "A holder that renews its lease crashes.",
        on: On::Simulated(Version::holds(
            "the renewals end with the process",
            with_its_watchdog,
            &[("acquired", 3)],
        )),
        off: Off::Shown("a_watchdog_that_outlives_its_holder_keeps_the_lock"),
        real: &["a_holder_that_is_killed_leaves_its_lease"],
    },
    Scenario {
        name: "connection-reset-storm",
        story: "Connections break all the time while two clients compete.",
        on: On::Simulated(Version::holds(
            "clients connect again and release their lost locks",
            storm,
            &[("connections cut", 24)],
        )),
        off: Off::Harmless("a client that does not connect again gets no lock"),
        real: &["connections_that_are_reset_all_the_time"],
    },
    Scenario {
        name: "gc-pause-past-expiry",
        story: "The holder decides on a write, is paused for longer than its lease, and then sends the write.",
        on: On::Simulated(Version::holds(
            "the storage compares tokens",
            gc_pause_fenced,
            &[("acquired", 3), ("lost", 1), ("stale writes refused", 1)],
        )),
        off: Off::Simulated(Version::violates(
            "the storage does not compare tokens",
            gc_pause_unfenced,
            Invariant::NoStaleWrite,
            &[("acquired", 2), ("lost", 1), ("stale writes refused", 0)],
        )),
        real: &["a_stale_holder_writes_nothing"],
    },
    Scenario {
        name: "pause-between-check-and-write",
        story: "The holder checks its lock, is paused, and then writes.",
        on: On::Simulated(Version::holds(
            "the storage compares tokens",
            before_the_write_fenced,
            &[("acquired", 3), ("lost", 1), ("stale writes refused", 1)],
        )),
        off: Off::Simulated(Version::violates(
            "the storage does not compare tokens",
            before_the_write_unfenced,
            Invariant::NoStaleWrite,
            &[("acquired", 2), ("stale writes refused", 0)],
        )),
        real: &["a_stale_holder_writes_nothing"],
    },
    Scenario {
        name: "pause-with-replies-in-socket-buffer",
        story: "A client is paused for longer than the lease while the grants wait in its sockets.",
        on: On::Simulated(Version::holds(
            "validity counts from the start of the round",
            answers_in_the_socket,
            &[("acquired", 2), ("unreachable, late", 1)],
        )),
        off: Off::Planted("validity counts from the last reply"),
        real: &[],
    },
    Scenario {
        name: "node-paused-executes-later",
        story: "Two of three nodes are paused while an acquire waits in their sockets.",
        on: On::Simulated(Version::holds(
            "the release follows the acquire on the same connection",
            stopped_nodes,
            &[("acquired", 2), ("unreachable, late", 1)],
        )),
        off: Off::Planted("a lost round is released only on nodes that confirmed the grant"),
        real: &["nothing_is_left_after_random_rounds_with_a_stalled_server"],
    },
    Scenario {
        name: "watchdog-keeps",
        story: "A client holds the lock for more than two leases.",
        on: On::Simulated(Version::holds(
            "the client renews the lease",
            keeps_renewing,
            &[("acquired", 2), ("contended", 1), ("lost", 0)],
        )),
        off: Off::Simulated(Version::holds(
            "the client does not renew the lease, and loses the lock",
            without,
            &[("acquired", 3), ("contended", 0), ("lost", 1)],
        )),
        real: &[
            "a_lock_is_extended_for_as_long_as_it_is_held",
            "a_lock_that_is_not_extended_ends_with_its_lease",
        ],
    },
    Scenario {
        name: "watchdog-minority-fails",
        story: "Renewals reach only some of five nodes.",
        on: On::Simulated(Version::holds(
            "renewals reach three nodes, so the client keeps the lock",
            minority_fails,
            &[("acquired", 3), ("lost", 0)],
        )),
        off: Off::Simulated(Version::holds(
            "renewals reach two nodes, so the client loses the lock and hears of it in time",
            majority_fails,
            &[("acquired", 3), ("lost", 1)],
        )),
        real: &[
            "connections_that_are_cut_for_a_second",
            "a_loss_is_reported_in_time_when_all_servers_freeze",
        ],
    },
    Scenario {
        name: "extension-on-restarted-node",
        story: "A node restarts without its data while a client renews the lock.",
        on: On::Simulated(Version::holds(
            "a renewal never creates a key",
            restarted_node,
            &[("acquired", 2), ("repaired", 1), ("lost", 0)],
        )),
        off: Off::Harmless("the other nodes still have the lock"),
        real: &[],
    },
];

const fn keeps(operation: Operation) -> Operation {
    Operation {
        finish: Finish::Keep,
        ..operation
    }
}

const fn crash(at: u64, client: usize) -> Fault {
    let down = ms(2_500);
    fault(ms(at), FaultKind::ClientCrash { client, down })
}

/// The lease frees the lock.
fn holder() -> Plan {
    let mut plan = world(2, 3, 4_000);
    plan.operations = vec![keeps(tries(0, 100, 0)), waits(1, 900, 3_000, 100)];
    plan.faults = vec![crash(300, 0)];
    plan
}

/// The renewals end with the process, and the last lease frees the lock.
fn with_its_watchdog() -> Plan {
    let mut plan = world(2, 3, 5_500);
    plan.operations = vec![
        keeps(renewed(tries(0, 100, 0))),
        waits(1, 1_200, 4_000, 100),
    ];
    plan.faults = vec![crash(1_500, 0)];
    plan
}

/// Connections break at every point of an acquisition. Nodes execute the lost bytes late or never, and each message
/// arrives in two pieces. Every key must expire.
fn cut_anywhere() -> Plan {
    let mut plan = world(2, 3, 1_200);
    plan.network = Network::Varying(Weather {
        usual: ms(2),
        slow_one_in: 5,
        longest: ms(20),
        cut_one_in: 1,
        break_one_in: 0,
        error_one_in: 0,
    });
    let mut strikes = 0;
    for round in 0..6 {
        let (client, start) = (round % 2, 100 + 150 * round as u64);
        plan.operations.push(waits(client, start, 140, 20));
        for step in 0..3 {
            let fate = if strikes % 2 == 0 {
                Fate::Late(ms(30))
            } else {
                Fate::Lost
            };
            // each cut comes a little later in its acquisition, which takes about 4 ms
            let at = ms(start) + Duration::from_micros(100 + 250 * strikes);
            plan.faults.push(cut(at, client, step, fate));
            strikes += 1;
        }
    }
    plan
}

/// The replies to a release are lost with their connections, and the client acquires the lock again at once. The repeated release
/// must not delete the new lock.
fn released_twice() -> Plan {
    let mut plan = world(1, 3, 2_000);
    plan.operations = vec![tries(0, 100, 300), waits(0, 405, 1_000, 500)];
    plan.faults = cut_all(Duration::from_micros(403_500), Fate::Lost);
    plan
}

/// The replies to an acquire are lost with their connections. The client releases everything that was granted.
fn answers_lost() -> Plan {
    let mut plan = world(1, 3, 2_000);
    plan.operations = vec![waits(0, 100, 1_000, 300)];
    plan.faults = cut_all(Duration::from_micros(101_500), Fate::Lost);
    plan
}

/// All connections of the first client to three nodes break.
fn cut_all(at: Duration, fate: Fate) -> Vec<Fault> {
    (0..3).map(|node| cut(at, 0, node, fate)).collect()
}

/// Connections break all the time, while two clients compete.
fn storm() -> Plan {
    let mut plan = world(2, 3, 900);
    for round in 0..2_u64 {
        plan.operations.push(waits(0, 100 + 300 * round, 290, 20));
        plan.operations.push(waits(1, 110 + 300 * round, 280, 20));
    }
    for (strike, pair) in (0..24).zip((0..6).cycle()) {
        let at = on_the_way(100 + 25 * strike);
        plan.faults.push(cut(at, pair % 2, pair % 3, Fate::Lost));
    }
    plan
}

/// A run whose only trouble is a node that takes 80 ms for each reply.
fn slow_node() -> Plan {
    let mut plan = world(1, 3, 1_500);
    if let Network::Fixed { except, .. } = &mut plan.network {
        let slow = except.iter_mut().filter(|it| it.node == 2);
        slow.for_each(|it| (it.to_node, it.to_client) = (ms(40), ms(40)));
    }
    plan.operations = vec![tries(0, 400, 500)];
    plan.ending = Ending::Quiet { after: ms(1_500) };
    plan
}

/// The first client holds and renews the lock. It writes every 200 ms, 50 ms after each check of its lock. It is paused between a
/// check and its write until the second client has held the lock and written.
fn gc_pause(fenced: bool) -> Plan {
    let mut plan = world(2, 3, 4_000);
    plan.settings.fenced = fenced;
    plan.operations = vec![
        writing(renewed(tries(0, 100, 3_000)), 200, 50),
        writing(waits(1, 1_450, 3_000, 500), 200, 10),
    ];
    plan.faults = vec![pause(ms(530), 0, 1_900)];
    plan
}

fn gc_pause_fenced() -> Plan {
    gc_pause(true)
}

fn gc_pause_unfenced() -> Plan {
    gc_pause(false)
}

/// The smallest case: the lease is not renewed, and each client writes once.
fn before_the_write(fenced: bool) -> Plan {
    let mut plan = world(2, 1, 3_500);
    plan.settings.fenced = fenced;
    plan.operations = vec![
        writing(tries(0, 100, 990), 500, 100),
        writing(waits(1, 1_150, 3_000, 400), 200, 1),
    ];
    plan.faults = vec![pause(ms(650), 0, 1_000)];
    plan
}

fn before_the_write_fenced() -> Plan {
    before_the_write(true)
}

fn before_the_write_unfenced() -> Plan {
    before_the_write(false)
}

/// The replies wait in the client's sockets for longer than the lease.
fn answers_in_the_socket() -> Plan {
    let mut plan = world(2, 3, 4_000);
    // with a token, the client would also reject these grants because that token is too old
    (plan.settings.tokens, plan.settings.fenced) = (false, false);
    plan.operations = vec![tries(0, 100, 500), waits(1, 1_150, 3_000, 1_500)];
    plan.faults = vec![pause(on_the_way(100), 0, 1_400)];
    plan
}

/// Nodes are paused with an acquire in their sockets. When they resume, they execute it and the release that follows it.
fn stopped_nodes() -> Plan {
    let mut plan = world(2, 3, 3_500);
    plan.operations = vec![tries(0, 100, 300), waits(1, 900, 2_000, 300)];
    plan.faults = [0, 1]
        .map(|node| {
            let span = ms(1_000);
            fault(on_the_way(100), FaultKind::NodePause { node, span })
        })
        .to_vec();
    plan
}

/// A client holds the lock for more than two leases, and another client wants it.
fn two_leases(first: Operation) -> Plan {
    let mut plan = world(2, 3, 4_000);
    plan.operations = vec![first, waits(1, 1_200, 800, 100)];
    plan
}

fn keeps_renewing() -> Plan {
    two_leases(renewed(tries(0, 100, 2_200)))
}

fn without() -> Plan {
    two_leases(tries(0, 100, 2_200))
}

/// The renewals reach only some of five nodes.
fn cut_off(nodes: &[usize]) -> Plan {
    let mut plan = world(2, 5, 5_000);
    plan.operations = vec![renewed(tries(0, 100, 1_600)), waits(1, 1_200, 3_000, 100)];
    plan.faults = vec![held(ms(300), 0, nodes, Way::Both, 1_200)];
    plan
}

fn minority_fails() -> Plan {
    cut_off(&[3, 4])
}

fn majority_fails() -> Plan {
    cut_off(&[2, 3, 4])
}

/// A node restarts without its data while a client renews the lock. It gets the key again by an acquire, never by a renewal.
fn restarted_node() -> Plan {
    let mut plan = world(1, 3, 3_500);
    plan.operations = vec![renewed(tries(0, 100, 1_400))];
    plan.faults = vec![restart(500, 2, 10, Memory::Lost)];
    plan
}
