//! Nodes that refuse a lock or can't be reached, and locks of several keys.

use quorlock_core::Quorum;

use super::script::{
    both, fault, held, ms, out_of_reach, renewed, restart, second, tries, waits, world,
};
use super::{Off, On, Scenario, Version};
use crate::Plan;
use crate::plan::{Distance, FaultKind, Memory, Network, Operation, Way};

/// The scenarios of this kind.
pub(super) const ALL: &[Scenario] = &[
    Scenario {
        name: "single-node-down",
        story: "One of three nodes is down.",
        on: On::Simulated(Version::holds(
            "two grants are enough",
            majority_of_two,
            &[("acquired", 2), ("releases verified", 2)],
        )),
        off: Off::Simulated(Version::holds(
            "all three nodes must grant, so the client never gets the lock",
            all_of_two,
            &[("acquired", 1), ("unreachable, late", 1)],
        )),
        real: &[
            "one_frozen_server_does_not_set_the_pace",
            "one_node_that_is_down_stops_clients_that_need_all",
        ],
    },
    Scenario {
        name: "all-nodes-cross-acquire",
        story: "All five nodes must grant. One client has three grants, another client has two.",
        on: On::Simulated(Version::holds(
            "a client without all grants releases those that it has",
            cross,
            &[("acquired", 3), ("releases verified", 3)],
        )),
        off: Off::Shown("clients_that_hold_nodes_while_they_wait_are_stuck"),
        real: &["two_clients_with_some_of_the_nodes_each_both_finish"],
    },
    Scenario {
        name: "split-vote",
        story: "Three clients ask at the same time, and each of them reaches another node first.",
        on: On::Simulated(Version::holds(
            "clients try again after pauses of random length",
            split,
            &[("acquired", 4), ("releases verified", 4)],
        )),
        off: Off::Shown("clients_that_hold_nodes_while_they_wait_are_stuck"),
        real: &[],
    },
    Scenario {
        name: "exactly-quorum-refuses",
        story: "The key of a dead client is left on some of five nodes.",
        on: On::Simulated(Version::holds(
            "three nodes refuse, so the lock is not granted",
            quorum_refuses,
            &[("acquired", 2), ("contended", 1)],
        )),
        off: Off::Simulated(Version::holds(
            "two nodes refuse, so the lock is granted",
            one_less_refuses,
            &[("acquired", 2), ("contended", 0)],
        )),
        real: &[],
    },
    Scenario {
        name: "partition-minority",
        story: "The holder is cut off from three of five nodes.",
        on: On::Simulated(Version::holds(
            "the lease ends on both sides of the partition",
            minority,
            &[("acquired", 3), ("unreachable, late", 1)],
        )),
        off: Off::Shown("if_a_minority_is_enough_both_sides_hold_the_lock"),
        real: &["a_holder_in_the_minority_loses_the_lock"],
    },
    Scenario {
        name: "majority-down",
        story: "Three of five nodes crash while a client holds the lock.",
        on: On::Simulated(Version::holds(
            "a timer in the client reports the loss",
            majority_down,
            &[("acquired", 3), ("unreachable, late", 1), ("lost", 1)],
        )),
        off: Off::Planted("no timer reports the end of a lease"),
        real: &[
            "a_majority_that_is_down_grants_nothing",
            "three_frozen_servers_are_unreachable_in_time",
        ],
    },
    Scenario {
        name: "script-flush",
        story: "A node loses its cached scripts.",
        on: On::Simulated(Version::holds(
            "the client sends the text of a script after NOSCRIPT",
            scripts_forgotten,
            &[
                ("acquired", 3),
                ("releases verified", 3),
                ("unknown scripts", 2),
            ],
        )),
        off: Off::Harmless("the acquisition would fail, but no second client would get the lock"),
        real: &["a_forgotten_script_is_sent_again"],
    },
    Scenario {
        name: "multilock-cross-acquire",
        story: "Two clients want the same two keys at the same time, in different orders.",
        on: On::Simulated(Version::holds(
            "a node grants both keys or none, so no client holds one key while it waits for the other",
            crossed,
            &[("acquired", 5), ("locks of two keys", 3), ("contended", 0)],
        )),
        off: Off::Simulated(Version::holds(
            "clients lock one key after the other, and neither client gets both",
            one_by_one,
            &[("acquired", 5), ("locks of two keys", 1), ("contended", 2)],
        )),
        real: &["clients_with_crossed_keys_take_turns"],
    },
    Scenario {
        name: "multilock-partial-failure",
        story: "A client wants two keys, but another client holds the second one. A third client wants the first key.",
        on: On::Simulated(Version::holds(
            "a client that can't get both keys takes none of them",
            partly_held,
            &[("acquired", 5), ("locks of two keys", 1), ("contended", 1)],
        )),
        off: Off::Simulated(Version::holds(
            "the client holds the first key without the second",
            half_taken,
            &[("acquired", 5), ("locks of two keys", 1), ("contended", 2)],
        )),
        real: &["a_held_key_leaves_the_other_keys_free"],
    },
];

/// One of three nodes is down.
fn one_down(quorum: Quorum) -> Plan {
    let mut plan = world(1, 3, 1_500);
    plan.settings.quorum = quorum;
    plan.operations = vec![tries(0, 100, 300)];
    plan.faults = vec![restart(50, 2, 1_000, Memory::Kept)];
    plan
}

fn majority_of_two() -> Plan {
    one_down(Quorum::Majority)
}

fn all_of_two() -> Plan {
    one_down(Quorum::All)
}

/// All five nodes must grant. The first client is nearer to three of them, the second client is nearer to the other two.
fn cross() -> Plan {
    let mut plan = world(2, 5, 3_000);
    plan.settings.quorum = Quorum::All;
    let pairs = (0..2).flat_map(|client| (0..5).map(move |node| (client, node)));
    let except = pairs.map(|(client, node)| {
        let delay = if (node < 3) == (client == 0) { 1 } else { 8 };
        Distance {
            client,
            node,
            to_node: ms(delay),
            to_client: ms(delay),
        }
    });
    plan.network = Network::Fixed {
        delay: ms(1),
        except: except.collect(),
    };
    plan.operations = vec![waits(0, 100, 2_500, 20), waits(1, 100, 2_500, 20)];
    plan
}

/// The holder is cut off from three of five nodes, which another client reaches.
fn minority() -> Plan {
    let mut plan = world(2, 5, 5_000);
    plan.operations = vec![
        renewed(tries(0, 100, 2_000)),
        waits(1, 1_300, 4_000, 1_500),
        waits(0, 2_300, 400, 100),
    ];
    plan.faults = vec![held(ms(500), 0, &[2, 3, 4], Way::Both, 2_500)];
    plan
}

/// Three of five nodes crash while a client holds the lock, and restart with their keys.
fn majority_down() -> Plan {
    let mut plan = world(2, 5, 6_500);
    plan.operations = vec![
        renewed(tries(0, 100, 2_000)),
        waits(1, 1_700, 300, 100),
        waits(1, 3_000, 3_400, 100),
    ];
    plan.faults = (0..3)
        .map(|node| restart(500, node, 2_000, Memory::Kept))
        .collect();
    plan
}

/// A dead client has left its key on `count` of five nodes, and another client tries.
fn refusals(count: usize) -> Plan {
    let mut plan = world(2, 5, 4_500);
    let reach: Vec<usize> = (count..5).collect();
    let down = ms(3_000);
    plan.operations = vec![tries(0, 100, 2_000), tries(1, 200, 100)];
    plan.faults = vec![
        out_of_reach(0, &reach, 130),
        fault(ms(103), FaultKind::ClientCrash { client: 0, down }),
    ];
    plan
}

fn quorum_refuses() -> Plan {
    refusals(3)
}

fn one_less_refuses() -> Plan {
    refusals(2)
}

/// Three clients ask at the same time, each nearest to another node, so that none has a quorum at first.
fn split() -> Plan {
    let mut plan = world(3, 3, 3_000);
    let pairs = (0..3).flat_map(|client| (0..3).map(move |node| (client, node)));
    let except = pairs.map(|(client, node)| {
        let delay = if client == node { ms(1) } else { ms(3) };
        Distance {
            client,
            node,
            to_node: delay,
            to_client: delay,
        }
    });
    plan.network = Network::Fixed {
        delay: ms(1),
        except: except.collect(),
    };
    plan.operations = (0..3).map(|client| waits(client, 100, 2_000, 20)).collect();
    plan
}

/// The node loses its scripts while the client is connected and holds the lock.
fn scripts_forgotten() -> Plan {
    let mut plan = world(1, 1, 4_500);
    plan.operations = vec![tries(0, 100, 100), waits(0, 600, 3_500, 100)];
    plan.faults = vec![fault(ms(150), FaultKind::ForgetScripts { node: 0 })];
    plan
}

/// Two keys. The first client is nearer to the first node, the second client is nearer to the last one.
fn two_keys(clients: usize) -> Plan {
    let mut plan = world(clients, 3, 3_000);
    plan.settings.keys = 2;
    let pairs = (0..clients).flat_map(|client| (0..3).map(move |node| (client, node)));
    let except = pairs.map(|(client, node)| {
        let steps = if client == 0 { node } else { 2 - node };
        let delay = ms(1 + steps as u64);
        Distance {
            client,
            node,
            to_node: delay,
            to_client: delay,
        }
    });
    plan.network = Network::Fixed {
        delay: ms(1),
        except: except.collect(),
    };
    plan
}

fn crossed() -> Plan {
    let mut plan = two_keys(2);
    plan.operations = vec![
        both(waits(0, 100, 2_500, 20)),
        Operation {
            key: 1,
            with: Some(0),
            ..waits(1, 100, 2_500, 20)
        },
    ];
    plan
}

/// Each client locks one key, and holds it until it gets the other key or gives up.
fn one_by_one() -> Plan {
    let mut plan = two_keys(2);
    plan.operations = vec![
        tries(0, 100, 600),
        second(waits(0, 120, 500, 20)),
        second(tries(1, 100, 600)),
        waits(1, 120, 500, 20),
    ];
    plan
}

fn partly_held() -> Plan {
    let mut plan = two_keys(3);
    plan.operations = vec![
        second(tries(1, 100, 300)),
        both(tries(0, 150, 200)),
        tries(2, 200, 100),
    ];
    plan
}

/// The client asks for one key after the other: it gets the first one.
fn half_taken() -> Plan {
    let mut plan = two_keys(3);
    plan.operations = vec![
        second(tries(1, 100, 300)),
        tries(0, 150, 200),
        second(tries(0, 160, 200)),
        tries(2, 200, 100),
    ];
    plan
}
