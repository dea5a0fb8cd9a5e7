//! Nodes that lose a lock, move it to another node, or have a wrong clock.

use core::time::Duration;

use quorlock_core::{Replication, RestartCheck};

use super::script::{fault, held, ms, out_of_reach, renewed, restart, tries, waits, world};
use super::{Off, On, Scenario, Version};
use crate::plan::{Clock, Fault, FaultKind, Members, Memory, Replicas, Way};
use crate::{Invariant, Plan};

/// The scenarios of this kind.
pub(super) const ALL: &[Scenario] = &[
    Scenario {
        name: "node-restarts-empty",
        story: "Nodes 1, 2 and 3 grant the lock. Node 3 restarts without its data, and another client asks nodes 3, 4 and 5.",
        on: On::Simulated(Version::holds(
            "restart check `uptime`",
            empty_with_guard,
            &[("acquired", 3)],
        )),
        off: Off::Simulated(Version::violates(
            "no restart check",
            empty_without_guard,
            Invariant::OneHolder,
            &[("acquired", 2)],
        )),
        real: &["a_node_that_restarts_empty"],
    },
    Scenario {
        name: "restart-check-one-second-short",
        story: "A node restarts without its data just after it has granted the lock. It reports its uptime in whole seconds, so that it seems older than it is.",
        on: On::Simulated(Version::holds(
            "a restarted node does not vote for the longest lease and one more second",
            just_restarted,
            &[("acquired", 3), ("lost", 1)],
        )),
        off: Off::Planted("a restarted server votes one second too early"),
        real: &["a_young_server_is_announced_and_votes_later"],
    },
    Scenario {
        name: "token-counters-lost",
        story: "A majority of the nodes loses its token counters, one node after the other.",
        on: On::Simulated(Version::holds(
            "tokens follow the clocks of the servers",
            counters_lost,
            &[("acquired", 3)],
        )),
        off: Off::Planted("tokens do not follow the servers' clocks"),
        real: &[],
    },
    Scenario {
        name: "delayed-restart",
        story: "As `node-restarts-empty`, without a restart check.",
        on: On::Simulated(Version::holds(
            "the node stays down for the longest lease",
            kept_down,
            &[("acquired", 3)],
        )),
        off: Off::Simulated(Version::violates(
            "the node is back at once",
            empty_without_guard,
            Invariant::OneHolder,
            &[("acquired", 2)],
        )),
        real: &[
            "a_node_that_stays_down_for_the_longest_lease_votes_at_once",
            "a_node_that_restarts_empty",
        ],
    },
    Scenario {
        name: "fsync-lost-tail",
        story: "As `node-restarts-empty`, but the node loads data from before the lock (an old dump, or `appendfsync everysec`).",
        on: On::Simulated(Version::holds(
            "restart check `strict`",
            old_data_with_guard,
            &[("acquired", 3)],
        )),
        off: Off::Simulated(Version::violates(
            "no restart check",
            old_data_without_guard,
            Invariant::OneHolder,
            &[("acquired", 2)],
        )),
        real: &[
            "a_node_that_restarts_from_an_old_dump",
            "a_node_that_restarts_from_an_old_append_only_file",
        ],
    },
    Scenario {
        name: "flushall",
        story: "As `node-restarts-empty`, but FLUSHALL deletes the keys and the process goes on.",
        on: On::Simulated(Version::holds(
            "restart check `strict`",
            flushed_under_strict,
            &[("acquired", 3)],
        )),
        off: Off::Simulated(Version::violates(
            "restart check `uptime`",
            flushed_under_uptime,
            Invariant::ForgettersSilent,
            &[("acquired", 2)],
        )),
        real: &["a_node_that_is_flushed"],
    },
    Scenario {
        name: "failover-loses-write",
        story: "A replica that has not received the lock replaces its primary.",
        on: On::Simulated(Version::holds(
            "restart check `strict`",
            failover_with_guard,
            &[("acquired", 3)],
        )),
        off: Off::Simulated(Version::violates(
            "no restart check",
            failover_without_guard,
            Invariant::OneHolder,
            &[("acquired", 2)],
        )),
        real: &["a_replica_that_lags_is_promoted"],
    },
    Scenario {
        name: "clock-jump",
        story: "As `node-restarts-empty`, but the clock of the node jumps forward by more than the lease.",
        on: On::Simulated(Version::holds(
            "clients notice the jump, because replies contain the server's time",
            clock_jump_with_guard,
            &[("acquired", 3)],
        )),
        off: Off::Simulated(Version::violates(
            "no restart check",
            clock_jump_without_guard,
            Invariant::OneHolder,
            &[("acquired", 2)],
        )),
        real: &["a_clock_that_jumps_forward"],
    },
    Scenario {
        name: "eviction",
        story: "A server deletes the key of the lock, because its memory is full.",
        on: On::Unit("a_server_evicts_where_memory_is_bounded_and_the_policy_says_so"),
        off: Off::Shown("an_eviction_that_was_accepted_costs_the_lock"),
        real: &["a_server_that_evicts_is_refused_unless_accepted"],
    },
    Scenario {
        name: "failover-with-wait",
        story: "A server grants the lock and dies. Its replica has not received the lock, and replaces it.",
        on: On::Simulated(Version::holds(
            "a grant counts only if a replica has the lock",
            unheard_grant_with_wait,
            &[("acquired", 2), ("not confirmed by replicas", 1)],
        )),
        off: Off::Simulated(Version::violates(
            "clients do not wait for the replica",
            unheard_grant,
            Invariant::OneHolder,
            &[("acquired", 2), ("failovers with losses", 1)],
        )),
        real: &["a_failover_behind_a_grant"],
    },
    Scenario {
        name: "renewal-with-wait",
        story: "A server renews a lease and dies. Its replica has received the grant but not the renewal, and replaces it.",
        on: On::Simulated(Version::holds(
            "a renewal counts only if a replica has it",
            unheard_renewal_with_wait,
            &[("acquired", 3), ("lost", 1)],
        )),
        off: Off::Simulated(Version::violates(
            "clients do not wait for the replica",
            unheard_renewal,
            Invariant::OneHolder,
            &[("acquired", 2), ("failovers with losses", 1)],
        )),
        real: &["a_failover_behind_a_renewal"],
    },
    Scenario {
        name: "slot-moves-while-held",
        story: "The slot of the lock moves to another node while one client holds the lock and another client waits for it.",
        on: On::Simulated(Version::holds(
            "the old node redirects requests to the new node",
            moves,
            &[("acquired", 3), ("lost", 0), ("slots moved while held", 1)],
        )),
        off: Off::Planted("clients do not send ASKING for a moving slot"),
        real: &[
            "a_slot_moves_under_a_hundred_clients",
            "a_lock_moves_with_its_slot",
        ],
    },
    Scenario {
        name: "cluster-failover-loses-write",
        story: "A primary grants the lock and dies. Its replica has not received the lock, and takes over the slots at another address.",
        on: On::Simulated(Version::holds(
            "a grant counts only if the replica has the lock",
            dies_with_wait,
            &[
                ("acquired", 2),
                ("failovers", 1),
                ("not confirmed by replicas", 1),
            ],
        )),
        off: Off::Simulated(Version::violates(
            "clients do not wait for the replica",
            dies,
            Invariant::OneHolder,
            &[("acquired", 2), ("failovers with losses", 1)],
        )),
        real: &[
            "a_lock_that_its_replica_confirmed_is_not_lost",
            "a_replica_that_lags_loses_the_lock",
        ],
    },
    Scenario {
        name: "waiter-follows-its-slot",
        story: "The slot of the lock moves to another node while a client waits for the lock.",
        on: On::Simulated(Version::holds(
            "the waiter subscribes again on the new node",
            waits_elsewhere,
            &[("acquired", 3), ("contended", 0)],
        )),
        off: Off::Planted("a waiter ignores the end of its subscription"),
        real: &["a_waiter_follows_the_slot"],
    },
    Scenario {
        name: "clock-steps-back",
        story: "The clock of a node steps back while a client holds the lock.",
        on: On::Simulated(Version::holds(
            "the key lives longer, so the lock is free later",
            steps_back,
            &[("acquired", 3), ("lost", 1)],
        )),
        off: Off::Harmless("a key that lives longer only makes other clients wait"),
        real: &["a_clock_that_steps_back_frees_the_lock_later"],
    },
    Scenario {
        name: "drift-within-allowance",
        story: "The clock of a node runs too fast.",
        on: On::Simulated(Version::holds(
            "clients allow for this drift",
            fast_node_within,
            &[("acquired", 3), ("lost", 1)],
        )),
        off: Off::Simulated(Version::violates(
            "clients allow for no drift",
            fast_node_beyond,
            Invariant::OneHolder,
            &[("acquired", 2)],
        )),
        real: &[],
    },
    Scenario {
        name: "client-clock-slow",
        story: "The clock of the holder runs too slowly.",
        on: On::Simulated(Version::holds(
            "the holder allows for this drift",
            slow_client_within,
            &[("acquired", 3), ("lost", 1)],
        )),
        off: Off::Simulated(Version::violates(
            "the drift is ten times as large as the holder allows for",
            slow_client_beyond,
            Invariant::OneHolder,
            &[("acquired", 2)],
        )),
        real: &[],
    },
];

/// The node that both clients reach.
const SHARED: usize = 2;

/// The time of the disaster, in milliseconds.
const STRIKE: u64 = 300;

/// Five nodes. The first client does not reach the last two nodes, the second client does not reach the first two.
fn seed_case(restart_check: RestartCheck, disaster: Fault) -> Plan {
    let mut plan = world(2, 5, 5_000);
    plan.settings.restart_check = restart_check;
    plan.operations = vec![tries(0, 100, 800), waits(1, 400, 4_000, 100)];
    plan.faults = vec![
        out_of_reach(0, &[3, 4], 60_000),
        out_of_reach(1, &[0, 1], 60_000),
        disaster,
    ];
    plan
}

fn empty(restart_check: RestartCheck) -> Plan {
    seed_case(restart_check, restart(STRIKE, SHARED, 10, Memory::Lost))
}

fn empty_with_guard() -> Plan {
    empty(RestartCheck::Uptime)
}

fn empty_without_guard() -> Plan {
    empty(RestartCheck::Off)
}

/// The node is back one lease after it crashed.
fn kept_down() -> Plan {
    seed_case(
        RestartCheck::Off,
        restart(STRIKE, SHARED, 1_010, Memory::Lost),
    )
}

/// The node loads data from before the grant.
fn old_data(restart_check: RestartCheck) -> Plan {
    seed_case(
        restart_check,
        restart(STRIKE, SHARED, 10, Memory::Old(ms(250))),
    )
}

fn old_data_with_guard() -> Plan {
    old_data(RestartCheck::Strict)
}

fn old_data_without_guard() -> Plan {
    old_data(RestartCheck::Off)
}

fn flushed(restart_check: RestartCheck) -> Plan {
    seed_case(
        restart_check,
        fault(ms(STRIKE), FaultKind::Flush { node: SHARED }),
    )
}

fn flushed_under_strict() -> Plan {
    flushed(RestartCheck::Strict)
}

fn flushed_under_uptime() -> Plan {
    flushed(RestartCheck::Uptime)
}

/// The clock jumps by more than the lease.
fn clock_jump(restart_check: RestartCheck) -> Plan {
    let by = Duration::from_millis(1_200);
    let by_us = i64::try_from(by.as_micros()).expect("a short time");
    let kind = FaultKind::ClockJump {
        node: SHARED,
        by_us,
    };
    seed_case(restart_check, fault(ms(STRIKE), kind))
}

fn clock_jump_with_guard() -> Plan {
    clock_jump(RestartCheck::Uptime)
}

fn clock_jump_without_guard() -> Plan {
    clock_jump(RestartCheck::Off)
}

/// The node restarts at the end of a second, and the client connects in the next second: the node reports an uptime of one
/// second.
fn just_restarted() -> Plan {
    let mut plan = seed_case(RestartCheck::Uptime, restart(880, SHARED, 10, Memory::Lost));
    plan.settings.timing.reconnect.first = ms(400);
    plan.operations = vec![tries(0, 850, 1_500), waits(1, 1_300, 3_500, 100)];
    plan
}

/// Two of three nodes lose their counters, one after the other. The next client reaches only these two.
fn counters_lost() -> Plan {
    let mut plan = world(2, 3, 6_000);
    plan.operations = vec![tries(0, 100, 100), waits(1, 5_200, 1_000, 100)];
    plan.faults = vec![
        out_of_reach(1, &[2], 60_000),
        restart(300, 0, 10, Memory::Lost),
        restart(2_700, 1, 10, Memory::Lost),
    ];
    plan
}

/// A replica that has not received the lock replaces a single server. It has another run id and older keys.
fn failover(restart_check: RestartCheck) -> Plan {
    let mut plan = lagging_failover(50, STRIKE);
    plan.ending = world(2, 1, 4_000).ending;
    plan.settings.restart_check = restart_check;
    plan.operations = vec![tries(0, 100, 800), waits(1, 400, 3_000, 100)];
    plan
}

fn failover_with_guard() -> Plan {
    failover(RestartCheck::Strict)
}

fn failover_without_guard() -> Plan {
    failover(RestartCheck::Off)
}

/// One server with a replica. The replica receives nothing after `silent`, and replaces the server at `dies`.
fn lagging_failover(silent: u64, dies: u64) -> Plan {
    let mut plan = world(2, 1, dies + 1_500);
    plan.settings.restart_check = RestartCheck::Uptime;
    plan.replicas = Replicas {
        each: 1,
        lag: ms(1),
    };
    plan.faults = vec![
        lag(silent, dies - silent),
        fault(
            ms(dies),
            FaultKind::Failover {
                node: 0,
                down: ms(10),
            },
        ),
    ];
    plan
}

/// The replica receives nothing for `span` milliseconds.
const fn lag(at: u64, span: u64) -> Fault {
    fault(
        ms(at),
        FaultKind::Lag {
            node: 0,
            replicas: Members::ALL,
            span: ms(span),
        },
    )
}

/// The same plan with clients that wait for the replica.
fn with_wait(mut plan: Plan) -> Plan {
    plan.settings.replication = Some(Replication {
        timeout: ms(100),
        ..Replication::new(1)
    });
    plan
}

fn unheard_grant() -> Plan {
    let mut plan = lagging_failover(50, 300);
    plan.operations = vec![tries(0, 100, 800), waits(1, 400, 1_000, 100)];
    plan
}

fn unheard_grant_with_wait() -> Plan {
    with_wait(unheard_grant())
}

/// The replica knows the first lease only, which ends at 1,100 ms. The client has renewed it three times when the node dies. It does
/// not reach the new primary in time, so it does not notice the loss.
fn unheard_renewal() -> Plan {
    let mut plan = lagging_failover(200, 1_110);
    plan.faults.push(held(ms(1_111), 0, &[0], Way::Both, 200));
    plan.operations = vec![renewed(tries(0, 100, 1_500)), waits(1, 1_200, 1_000, 100)];
    plan
}

fn unheard_renewal_with_wait() -> Plan {
    with_wait(unheard_renewal())
}

/// The node that owns the slot of the first key at the start.
const HOME: usize = 1;

/// Two clients of a cluster of three nodes.
fn cluster(quiet: u64) -> Plan {
    let mut plan = world(2, 3, quiet);
    plan.settings.cluster = Some(3);
    plan
}

/// The slot of the first key moves.
const fn leaves(at: u64, span: u64) -> Fault {
    fault(
        ms(at),
        FaultKind::MoveSlot {
            key: 0,
            to: HOME + 1,
            span: ms(span),
        },
    )
}

/// The move takes three times as long as a lease, so that renewals and a try fall into it.
fn moves() -> Plan {
    let mut plan = cluster(4_500);
    plan.operations = vec![renewed(tries(0, 100, 3_200)), waits(1, 480, 3_500, 100)];
    plan.faults = vec![leaves(380, 3_000)];
    plan
}

/// The waiter's deadline comes before its next retry, so it gets the lock only if a message wakes it.
fn waits_elsewhere() -> Plan {
    let mut plan = cluster(1_500);
    plan.settings.timing.retry.first = ms(5);
    plan.operations = vec![tries(0, 100, 250), waits(1, 150, 400, 100)];
    plan.faults = vec![leaves(200, 60)];
    plan
}

/// The replica does not receive the lock, and replaces the primary.
fn dies() -> Plan {
    let mut plan = cluster(1_800);
    plan.replicas = Replicas {
        each: 1,
        lag: ms(1),
    };
    plan.operations = vec![tries(0, 100, 800), waits(1, 400, 1_000, 100)];
    let (node, replicas) = (HOME, Members::ALL);
    plan.faults = vec![
        fault(
            ms(50),
            FaultKind::Lag {
                node,
                replicas,
                span: ms(250),
            },
        ),
        fault(ms(300), FaultKind::Failover { node, down: ms(30) }),
    ];
    plan
}

fn dies_with_wait() -> Plan {
    let mut plan = dies();
    plan.settings.replication = Some(Replication {
        timeout: ms(100),
        ..Replication::new(1)
    });
    plan
}

/// The clock of the only node steps back while a client holds the lock, so that the key lives longer.
fn steps_back() -> Plan {
    let mut plan = world(2, 1, 6_000);
    plan.operations = vec![tries(0, 100, 1_500), waits(1, 1_300, 5_000, 100)];
    let kind = FaultKind::ClockJump {
        node: 0,
        by_us: -1_500_000,
    };
    plan.faults = vec![fault(ms(300), kind)];
    plan
}

/// The clocks of the node and of the first client run at these rates. Clients allow for 1 % and 2 ms. The second client tries
/// once, `second` milliseconds after the start. The first client reports its loss only at the end of its validity.
fn rates(node_ppm: i64, client_ppm: i64, second: u64) -> Plan {
    let mut plan = world(2, 1, 3_000);
    let rate = |rate_ppm| Clock {
        rate_ppm,
        ..Clock::default()
    };
    plan.node_clocks = vec![rate(node_ppm)];
    plan.client_clocks = vec![rate(client_ppm), Clock::default()];
    plan.settings.timing.lost_notice = Duration::ZERO;
    plan.operations = vec![tries(0, 100, 1_500), tries(1, second, 100)];
    plan
}

/// The key has just expired on the node. Only the allowance for drift has ended the belief of the first client.
fn fast_node_within() -> Plan {
    rates(9_000, 0, 1_094)
}

/// Ten times the usual allowance, and clients allow for no drift.
fn fast_node_beyond() -> Plan {
    let mut plan = unguarded(rates(100_000, 0, 1_050));
    plan.settings.drift = (0, Duration::ZERO);
    plan
}

fn slow_client_within() -> Plan {
    rates(0, -9_000, 1_104)
}

fn slow_client_beyond() -> Plan {
    unguarded(rates(0, -100_000, 1_150))
}

/// Switches the restart check off, because it would notice a clock that gains so much.
fn unguarded(mut plan: Plan) -> Plan {
    plan.settings.restart_check = RestartCheck::Off;
    plan
}
