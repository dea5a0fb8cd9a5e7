//! Commands that nodes execute too late.

use core::time::Duration;

use super::script::{cut, fault, held, ms, on_the_way, renewed, tries, waits, world};
use super::{Off, On, Scenario, Version};
use crate::Plan;
use crate::plan::{Fate, FaultKind, Operation, Way};

/// The scenarios of this kind.
pub(super) const ALL: &[Scenario] = &[
    Scenario {
        name: "foreign-release",
        story: "A client releases its lock after its lease, when another client holds the lock.",
        on: On::Simulated(Version::holds(
            "a release compares the owner",
            foreign_release,
            &[
                ("acquired", 3),
                ("lost", 1),
                ("expired earlier", 1),
                ("releases of another's key", 3),
            ],
        )),
        off: Off::Planted("a release deletes the key of any owner"),
        real: &[
            "a_release_after_the_lease_leaves_the_next_holder_alone",
            "a_release_without_compare_takes_the_lock_away",
        ],
    },
    Scenario {
        name: "late-release-arrives",
        story: "A server executes a release after its connection has broken, when another client holds the lock.",
        on: On::Simulated(Version::holds(
            "a release compares the owner",
            release,
            &[("acquired", 3), ("releases executed late", 3)],
        )),
        off: Off::Shown("a_release_without_compare_takes_the_lock_away"),
        real: &["a_release_that_arrives_late_leaves_the_next_holder_alone"],
    },
    Scenario {
        name: "late-acquire-arrives",
        story: "A server executes an acquire after its connection has broken, when the client has already released the lock.",
        on: On::Simulated(Version::holds(
            "a new connection ends the old one on the server",
            acquire,
            &[("acquired", 2), ("unreachable, late", 1)],
        )),
        off: Off::Shown("without_these_protections_the_key_stays"),
        real: &[
            "a_client_that_may_kill_ends_its_old_connection",
            "a_client_that_may_not_kill_gives_a_deadline",
            "a_client_that_may_not_kill_releases_again_after_the_deadline",
        ],
    },
    Scenario {
        name: "duplicate-delivery",
        story: "Every command reaches the nodes twice, and the second copy of a release arrives when another client holds the lock.",
        on: On::Simulated(Version::holds(
            "a repeated command gives no second holder",
            twice,
            &[
                ("acquired", 3),
                ("extended", 1),
                ("releases verified", 3),
                ("executed again", 29),
                // two releases of the waiter at the node that refused it, each executed twice, and the second copy of the first
                // holder's release at each node
                ("releases of another's key", 7),
            ],
        )),
        off: Off::Planted("a release deletes the key of any owner"),
        real: &[],
    },
    Scenario {
        name: "extension-reply-after-expiry",
        story: "The nodes execute a renewal in time, but the client gets their replies after its validity has ended.",
        on: On::Simulated(Version::holds(
            "a lost lock stays lost",
            extension_answer,
            &[("acquired", 3), ("lost", 1), ("extended", 0)],
        )),
        off: Off::Harmless("the nodes have renewed the lock, so no other client would get it"),
        real: &[],
    },
    Scenario {
        name: "asymmetric-partition",
        story: "Commands reach all five nodes, but the replies of three nodes are held back.",
        on: On::Simulated(Version::holds(
            "the client releases grants that it has not received",
            one_way,
            &[("acquired", 2), ("unreachable, late", 1)],
        )),
        off: Off::Planted("a lost round is released only on nodes that confirmed the grant"),
        real: &["a_lock_whose_grants_are_lost_is_not_granted"],
    },
    Scenario {
        name: "slow-majority",
        story: "The replies of two of three nodes arrive when another client holds the lock.",
        on: On::Simulated(Version::holds(
            "a grant counts only for the round that asked for it",
            slow_majority,
            &[("acquired", 3)],
        )),
        off: Off::Planted("grants of an earlier round count"),
        real: &["nothing_is_left_after_random_rounds_with_a_stalled_server"],
    },
];

/// The first client releases its lock long after its lease has ended, when another client holds the lock.
fn foreign_release() -> Plan {
    let mut plan = world(2, 3, 3_000);
    let short = Operation {
        ttl: ms(300),
        ..tries(0, 100, 700)
    };
    plan.operations = vec![short, waits(1, 410, 1_000, 800)];
    plan
}

/// A proxy repeats all commands 8 ms later. The second client waits for the release of the first one.
fn twice() -> Plan {
    let mut plan = world(2, 3, 1_500);
    plan.operations = vec![renewed(tries(0, 100, 500)), waits(1, 300, 1_000, 300)];
    plan.faults = (0..3)
        .map(|node| {
            let (span, after) = (ms(1_500), ms(8));
            fault(ms(50), FaultKind::Repeat { node, span, after })
        })
        .collect();
    plan
}

/// The first client sends its release in time. Its connections break, and the network delivers the release after the lease, when
/// another client holds the lock.
fn release() -> Plan {
    let mut plan = world(2, 3, 3_000);
    let short = Operation {
        ttl: ms(300),
        ..tries(0, 100, 280)
    };
    plan.operations = vec![short, waits(1, 404, 1_000, 500)];
    // the client needs this time to connect again and to end the old connections
    plan.settings.timing.reconnect.first = ms(200);
    let late = Fate::Late(ms(35));
    let at = Duration::from_micros(382_800);
    plan.faults = (0..3).map(|node| cut(at, 0, node, late)).collect();
    plan
}

/// The connections with an acquire break. The network delivers the acquire on two of three nodes after the client has connected
/// again and released everything.
fn acquire() -> Plan {
    let mut plan = world(2, 3, 2_500);
    plan.operations = vec![tries(0, 100, 300), waits(1, 130, 2_000, 300)];
    let late = Fate::Late(ms(60));
    plan.faults = (0..2)
        .map(|node| cut(on_the_way(100), 0, node, late))
        .collect();
    plan
}

/// The nodes execute a renewal in time, but the replies arrive after the old validity has ended.
fn extension_answer() -> Plan {
    let mut plan = world(2, 3, 4_000);
    let once = Operation {
        extend_after: Some(ms(800)),
        ..tries(0, 100, 2_500)
    };
    plan.operations = vec![once, waits(1, 1_600, 3_000, 100)];
    plan.faults = vec![held(ms(900), 0, &[0, 1, 2], Way::ToClient, 500)];
    plan
}

/// The replies of two of three nodes arrive after their round. Another client holds the lock, and the next round has just begun.
fn slow_majority() -> Plan {
    let mut plan = world(2, 3, 3_500);
    // the client also asks nodes that owe a reply
    plan.settings.timing.stall_after = ms(5_000);
    plan.operations = vec![waits(0, 100, 2_500, 300), tries(1, 650, 600)];
    // the second round begins 719.6 ms after the first one, and its replies arrive 2 ms later
    plan.faults = vec![held(on_the_way(100), 0, &[1, 2], Way::ToClient, 720)];
    plan
}

/// Commands reach all nodes, but the replies of three of five nodes are held back. The lock is not granted, and no key is left.
fn one_way() -> Plan {
    let mut plan = world(2, 5, 3_500);
    plan.operations = vec![waits(0, 100, 400, 300), waits(1, 600, 2_500, 300)];
    plan.faults = vec![held(ms(90), 0, &[2, 3, 4], Way::ToClient, 1_500)];
    plan
}
