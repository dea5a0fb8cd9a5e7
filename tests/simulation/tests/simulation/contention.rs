//! Tests progress: clients compete for locks while nodes are paused or slow.

use core::ops::RangeInclusive;
use core::time::Duration;

use quorlock_core::{Fairness, Quorum, Replication, RestartCheck, Timing};
use quorlock_simulation::plan::{
    Clock, Distance, Ending, Fault, FaultKind, Finish, Memory, Network, Operation, Plan, Replicas,
    Settings, Weather, Writes,
};
use quorlock_simulation::trace::Item;
use quorlock_simulation::{record, run};

/// The longest delay between a client and a node without faults.
const WAY: Duration = Duration::from_micros(200);

/// When the faults begin. All clients are connected by then.
const BEGIN: Duration = Duration::from_millis(500);

/// How long grants are counted. A debug build is about ten times slower.
const SPAN: Duration = Duration::from_millis(if cfg!(debug_assertions) { 250 } else { 1_000 });

/// Numbers of nodes and clients.
const GROUPS: &[(usize, usize)] = if cfg!(debug_assertions) {
    &[(3, 3)]
} else {
    &[(3, 2), (3, 5), (3, 20), (3, 50), (5, 3), (5, 20), (7, 5)]
};

/// How often the clients try at the same time.
const TIMES: u64 = if cfg!(debug_assertions) { 40 } else { 200 };

#[derive(Clone, Copy, Debug)]
enum Trouble {
    /// The node is paused all the time.
    Frozen,
    /// The node freezes four times, and runs for 20 ms after each time.
    Flapping,
    /// The replies of the node take this many milliseconds.
    Slow(u64),
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// The node freezes at `at`, for this `span`.
fn pause(node: usize, at: Duration, span: Duration) -> Fault {
    let kind = FaultKind::NodePause { node, span };
    Fault { at, kind }
}

fn plan(seed: u64, clients: usize, nodes: usize) -> Plan {
    Plan {
        seed,
        settings: Settings {
            restart_check: RestartCheck::Off,
            timing: Timing::DEFAULT,
            ..Settings::DEFAULT
        },
        client_clocks: vec![Clock::default(); clients],
        node_clocks: vec![Clock::default(); nodes],
        replicas: Replicas::NONE,
        network: Network::fixed(WAY),
        operations: Vec::new(),
        faults: Vec::new(),
        ending: Ending::Stop { at: BEGIN + SPAN },
    }
}

/// How often clients that compete all the time get the lock, with faults on these nodes.
fn grants(
    fairness: Fairness,
    (nodes, clients): (usize, usize),
    troubled: &[(usize, Trouble)],
) -> u64 {
    let mut plan = plan(1, clients, nodes);
    plan.settings.fairness = fairness;
    let wants = |client| Operation {
        patience: Some(SPAN * 2),
        hold: ms(1),
        finish: Finish::Again,
        ..Operation::new(client, BEGIN)
    };
    plan.operations = (0..clients).map(wants).collect();
    let mut random = fastrand::Rng::with_seed(1);
    // each client is near to another node, so that votes are split
    let mut link = |link: usize| Distance {
        client: link / nodes,
        node: link % nodes,
        to_node: WAY.mul_f64(random.f64()),
        to_client: WAY.mul_f64(random.f64()),
    };
    let mut distances: Vec<_> = (0..clients * nodes).map(&mut link).collect();
    for (node, trouble) in troubled.iter().copied() {
        match trouble {
            Trouble::Frozen => plan.faults.push(pause(node, BEGIN, SPAN)),
            Trouble::Flapping => {
                let starts = (0..4).map(|count| BEGIN + SPAN / 4 * count);
                let span = (SPAN / 4).saturating_sub(ms(20));
                plan.faults.extend(starts.map(|at| pause(node, at, span)));
            }
            Trouble::Slow(answers) => {
                for link in distances.iter_mut().filter(|link| link.node == node) {
                    (link.to_node, link.to_client) = (ms(answers) / 2, ms(answers) / 2);
                }
            }
        }
    }
    plan.network = Network::Fixed {
        delay: WAY,
        except: distances,
    };
    let outcome = run(&plan);
    assert_eq!(outcome.violation, None, "{clients} clients, {troubled:?}");
    outcome.tally.acquired
}

/// With a quorum of good nodes, clients get at least this percentage of the grants that they get without faults.
fn check_progress(fairness: Fairness, percent: u64) {
    let kinds = [
        Trouble::Frozen,
        Trouble::Flapping,
        Trouble::Slow(50),
        Trouble::Slow(300),
    ];
    for (nodes, clients) in GROUPS.iter().copied() {
        let all_up = grants(fairness, (nodes, clients), &[]);
        assert!(all_up > 10, "{all_up} grants without faults");
        for trouble in kinds {
            for (first, count) in [(0, nodes / 2), (nodes / 2 + 1, 1)] {
                let troubled: Vec<_> = (first..first + count).map(|node| (node, trouble)).collect();
                let granted = grants(fairness, (nodes, clients), &troubled);
                println!("{clients} clients, {nodes} nodes, {troubled:?}: {granted} of {all_up}");
                assert!(100 * granted >= percent * all_up, "{troubled:?}");
            }
        }
    }
}

#[test]
fn i06_frozen_and_slow_nodes_do_not_set_the_pace_of_contended_locks() {
    check_progress(Fairness::Off, 50);
}

#[test]
fn i06_frozen_and_slow_nodes_do_not_set_the_pace_of_queues() {
    // the queue on a slow node names waiters that have already been served
    check_progress(Fairness::QUEUE, 30);
}

/// A refusal comes at once, but a grant waits for the replicas. A client must not mistake a granting node for a slow node.
#[test]
fn i06_a_split_vote_ends_although_replicas_confirm_slowly() {
    const CLIENTS: usize = 5;
    let is_granted = |seed| {
        let (lag, lease) = (ms(400), Duration::from_secs(10));
        let mut plan = plan(seed, CLIENTS, 3);
        plan.settings.replication = Some(Replication {
            timeout: lag * 2 + ms(10),
            ..Replication::new(1)
        });
        plan.settings.max_ttl = lease;
        plan.replicas = Replicas { each: 1, lag };
        // time for eight of the slowest rounds
        plan.ending = Ending::Stop {
            at: BEGIN + lag * 16,
        };
        let wants = |client| Operation {
            ttl: lease,
            patience: Some(lease),
            ..Operation::new(client, BEGIN)
        };
        plan.operations = (0..CLIENTS).map(wants).collect();
        // each client is near to another node, so that votes are split
        let near = (0..CLIENTS).map(|client| Distance {
            client,
            node: client % 3,
            to_node: WAY / 4,
            to_client: WAY / 4,
        });
        plan.network = Network::Fixed {
            delay: WAY,
            except: near.collect(),
        };
        crate::grants(&plan) > 0
    };
    // the last three seeds have failed once
    let seeds = (0..200).chain([442, 490, 1_228]);
    let stuck: Vec<u64> = seeds.filter(|seed| !is_granted(*seed)).collect();
    assert_eq!(stuck, [0; 0]);
}

/// A network in which each way between a client and a node takes its own random number of `micros`.
fn uneven(
    random: &mut fastrand::Rng,
    (clients, nodes): (usize, usize),
    micros: RangeInclusive<u64>,
) -> Network {
    let mut way = || Duration::from_micros(random.u64(micros.clone()));
    let except = (0..clients * nodes).map(|link| Distance {
        client: link / nodes,
        node: link % nodes,
        to_node: way(),
        to_client: way(),
    });
    Network::Fixed {
        delay: WAY,
        except: except.collect(),
    }
}

/// The lease in a [`crowd`].
const LEASE: Duration = Duration::from_secs(10);

/// This many clients start to wait for a lock on five nodes at the same time. Each needs it once. Each node has a replica, which
/// confirms a grant after 10 ms on average. The run lasts for 300 ms.
fn crowd(seed: u64, clients: usize) -> Plan {
    let mut plan = plan(seed, clients, 5);
    plan.settings.replication = Some(Replication::new(1));
    (plan.replicas.each, plan.replicas.lag) = (1, ms(10));
    plan.settings.max_ttl = LEASE;
    plan.ending = Ending::Stop {
        at: BEGIN + ms(300),
    };
    let wants = |client| Operation {
        ttl: LEASE,
        patience: Some(LEASE),
        hold: ms(1),
        ..Operation::new(client, BEGIN)
    };
    plan.operations = (0..clients).map(wants).collect();
    plan.network = uneven(&mut fastrand::Rng::with_seed(seed), (clients, 5), 20..=200);
    plan
}

/// Checks that the plan of each of five seeds has at least this many grants.
fn check_grants(least: u64, plan_of: impl Fn(u64) -> Plan) {
    let granted = [0, 1, 2, 3, 4].map(|seed| crate::grants(&plan_of(seed)));
    assert!(granted.iter().all(|it| *it >= least), "{granted:?}");
}

/// The losers of a split vote must not keep taking the nodes that the winner needs.
#[test]
fn i06_a_crowd_gets_its_lock_although_grants_wait_for_replicas() {
    check_grants(7, |seed| crowd(seed, 40));
}

/// The first node hangs in the handshake. No client has asked it, so it can't be waiting for its replicas.
#[test]
fn i06_a_split_vote_with_replicas_does_not_wait_for_a_node_that_is_connecting() {
    check_grants(5, |seed| {
        let mut plan = crowd(seed, 10);
        plan.faults.push(pause(0, ms(0), LEASE));
        plan
    });
}

/// If the winner of a tie-break released its keys between two rounds, that would wake all losers each time.
#[test]
fn i06_a_crowd_gets_a_lock_of_two_keys() {
    check_grants(8, |seed| {
        let mut plan = crowd(seed, 40);
        plan.settings.keys = 2;
        for operation in &mut plan.operations {
            operation.with = Some(1);
        }
        plan
    });
}

/// Clients at different places try once at about the same time, over links of 1 to 5 ms.
#[test]
fn i06_exactly_one_of_several_single_tries_gets_the_lock() {
    const CLIENTS: usize = 5;
    let mut won = 0;
    for seed in 0..TIMES {
        let mut random = fastrand::Rng::with_seed(seed);
        let nodes = random.choice([3, 5, 7]).unwrap();
        let mut plan = plan(seed, CLIENTS, nodes);
        plan.network = uneven(&mut random, (CLIENTS, nodes), 1_000..=5_000);
        let mut at = || BEGIN + Duration::from_micros(random.u64(0..=5_000));
        let tries = (0..CLIENTS).map(|client| Operation {
            hold: ms(900),
            ..Operation::new(client, at())
        });
        plan.operations = tries.collect();
        if seed % 2 == 1 {
            let (node, at) = (random.usize(0..nodes), BEGIN.saturating_sub(ms(1)));
            plan.faults.push(pause(node, at, SPAN));
        }
        let outcome = run(&plan);
        assert_eq!(outcome.violation, None, "seed {seed}");
        assert_eq!(outcome.tally.acquired, 1, "seed {seed}, {nodes} nodes");
        won += outcome.tally.acquired;
    }
    println!("one client got the lock in {won} of {TIMES} times");
}

/// Each release wakes all clients, and their first rounds split the votes.
#[test]
fn a_hundred_clients_get_one_lock_one_after_the_other() {
    let mut plan = plan(1, 100, 5);
    plan.network = Network::Varying(Weather {
        usual: ms(1) / 2,
        slow_one_in: 0,
        longest: ms(1) / 2,
        cut_one_in: 0,
        break_one_in: 0,
        error_one_in: 0,
    });
    let wants = |client| Operation {
        patience: Some(ms(60_000)),
        hold: ms(1),
        ..Operation::new(client, BEGIN)
    };
    plan.operations = (0..100).map(wants).collect();
    plan.ending = Ending::Stop {
        at: BEGIN + ms(500),
    };
    let outcome = run(&plan);
    assert_eq!((outcome.violation, outcome.tally.acquired), (None, 100));
}

/// The node is down during the whole run.
fn down(node: usize) -> Fault {
    let (down, memory) = (ms(60_000), Memory::Kept);
    let kind = FaultKind::Restart { node, down, memory };
    Fault { at: ms(0), kind }
}

/// Clients in several regions wait for one lock, and hold it for a moment. Each has these round trips to the nodes, in ms.
fn regions<const NODES: usize>(seed: u64, round_trips: &[[u64; NODES]], span: Duration) -> Plan {
    let mut plan = plan(seed, round_trips.len(), NODES);
    plan.settings.max_ttl = ms(10_000);
    let link = |link: usize| {
        let (client, node) = (link / NODES, link % NODES);
        let way = ms(round_trips[client][node]) / 2;
        Distance {
            client,
            node,
            to_node: way,
            to_client: way,
        }
    };
    plan.network = Network::Fixed {
        delay: WAY,
        except: (0..round_trips.len() * NODES).map(link).collect(),
    };
    let waits = |client| Operation {
        ttl: ms(10_000),
        patience: Some(span * 2),
        hold: ms(300),
        ..Operation::new(client, BEGIN)
    };
    plan.operations = (0..round_trips.len()).map(waits).collect();
    plan.ending = Ending::Stop { at: BEGIN + span };
    plan
}

/// A round may take half of the lease. That is enough for one round trip here, but not for two.
#[test]
fn the_winner_of_a_tie_break_has_time_to_ask_again_with_a_short_lease() {
    let round_trips = [[320, 1, 150], [150, 80, 20], [75, 300, 80], [80, 75, 295]];
    let grants = |seed| {
        let mut plan = regions(seed, &round_trips, ms(9_500));
        plan.settings.quorum = Quorum::All;
        for operation in &mut plan.operations {
            (operation.at, operation.ttl) = (ms(3_000), ms(1_100));
        }
        crate::grants(&plan)
    };
    assert_eq!([1, 2, 3, 4, 5].map(grants), [4; 5]);
}

/// The losers of the tie-break must leave their near node to the winner, whose command takes long to get there.
#[test]
fn clients_in_two_regions_get_the_lock_while_the_third_node_is_down() {
    let mut round_trips = [[300, 1, 1]; 10];
    round_trips[..2].fill([1, 300, 1]);
    let grants = |seed| {
        let mut plan = regions(seed, &round_trips, ms(20_000));
        plan.faults.push(down(2));
        crate::grants(&plan)
    };
    assert_eq!([1, 2, 3, 4, 5].map(grants), [10; 5]);
}

#[test]
fn distant_clients_get_two_keys_while_a_node_is_down() {
    let grants = |seed| {
        let mut plan = regions(seed, &[[1, 150, 80], [1, 10, 300]], ms(5_000));
        plan.settings.keys = 2;
        for operation in &mut plan.operations {
            (operation.at, operation.with) = (ms(1_500), Some(1));
        }
        plan.faults.push(down(0));
        crate::grants(&plan)
    };
    let slow: Vec<u64> = (0..30).filter(|seed| grants(*seed) < 2).collect();
    assert_eq!(slow, [0; 0]);
}

/// Whether three clients at random distances from the nodes all get the lock within 7 s.
fn distant_clients_get_the_lock<const NODES: usize>(seed: u64) -> bool {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut round_trip =
        |()| [1, 20, 80, 150, 300, 450, 600][random.usize(..7)] * random.u64(90..110) / 100;
    let round_trips = [(); 3].map(|()| [(); NODES].map(&mut round_trip));
    let mut plan = regions(seed, &round_trips, ms(9_500));
    // all clients are connected by then
    for operation in &mut plan.operations {
        operation.at = ms(3_000 + random.u64(..50));
    }
    crate::grants(&plan) == 3
}

/// Each client sees other nodes as late, so two of them may think that they win the tie-break. And a client that loses it must
/// not take its near nodes again before the command of the winner gets there.
#[test]
fn split_votes_of_distant_clients_end_soon() {
    let is_slow = |seed: &u64| {
        !distant_clients_get_the_lock::<3>(*seed) || !distant_clients_get_the_lock::<5>(*seed)
    };
    assert_eq!((0..300).filter(is_slow).collect::<Vec<_>>(), [0; 0]);
}

/// The second client keeps its grant on the first node, while the first client has the lock. Then the last node freezes.
#[test]
fn a_split_vote_does_not_wait_for_a_frozen_node_after_the_rival_has_released() {
    let grants = |seed| {
        let mut plan = regions(seed, &[[80, 1, 1], [1, 40, 80], [1, 1, 1]], ms(1_300));
        // the third client has the lock first, so that the others subscribe
        (plan.operations[2].at, plan.operations[2].hold) = (ms(100), ms(800));
        plan.faults.push(pause(2, ms(1_150), ms(60_000)));
        crate::grants(&plan)
    };
    assert_eq!([1, 2, 3, 4, 5].map(grants), [3; 5]);
}

/// Three clients beside the nodes take turns for 40 s, and hold the lock for half a second each time. So 80 grants are possible. A
/// fourth client wants the lock once, and has these round trips in ms. The first node is down. Returns the number of grants, and
/// whether the distant client has got the lock.
fn with_distant_waiter(
    seed: u64,
    fairness: Fairness,
    round_trips: [u64; 3],
    lease: Duration,
) -> (u64, bool) {
    let near = [1; 3];
    let mut plan = regions(seed, &[round_trips, near, near, near], ms(40_000));
    (plan.settings.fairness, plan.settings.max_ttl) = (fairness, lease);
    // a handshake takes several round trips
    plan.settings.timing.connect_timeout = ms(10_000);
    plan.faults.push(down(0));
    for it in &mut plan.operations {
        (it.ttl, it.hold, it.finish) = (lease, ms(500), Finish::Again);
    }
    let (every, thinking) = (ms(50), ms(1));
    let distant = &mut plan.operations[0];
    (distant.at, distant.finish) = (ms(1_000 + seed * 137), Finish::Release);
    // only this client writes
    distant.writes = Some(Writes { every, thinking });
    let outcome = run(&plan);
    assert_eq!(outcome.violation, None);
    (outcome.tally.acquired, outcome.tally.writes > 0)
}

/// The distant client must get the lock, and the others must keep four fifths of their grants.
fn check_distant_waiter(fairness: Fairness, round_trips: [u64; 3], lease: Duration) {
    for seed in 1..=4 {
        let (grants, is_served) = with_distant_waiter(seed, fairness, round_trips, lease);
        assert!(
            grants >= 64 && is_served,
            "seed {seed}: {grants} grants, {is_served}"
        );
    }
}

/// The waiter can't renew its place within `place_ttl`: its round takes longer, or it must wait for a stalled node.
#[test]
fn a_distant_waiter_keeps_its_place() {
    for round_trips in [[1_200; 3], [1, 2_000, 900]] {
        check_distant_waiter(Fairness::QUEUE, round_trips, ms(10_000));
    }
}

/// The waiter has the key on its near node. The others get grants on the far node, and so raise its counter. At this distance,
/// no token may be far enough ahead to pass it.
#[test]
fn a_waiter_whose_token_is_too_low_gets_a_place() {
    for far in [1_500, 2_000] {
        check_distant_waiter(Fairness::QUEUE, [1, 1, far], ms(10_000));
    }
}

/// As above, without a queue. After a second, the far node also counts as stalled.
#[test]
fn the_token_of_a_distant_waiter_passes_the_counter_of_its_far_node() {
    for far in [900, 1_200] {
        check_distant_waiter(Fairness::Off, [1, far, 1], ms(10_000));
    }
}

/// A round may take half of the lease. After a token that was too low, the rest of that time is less than a round trip.
#[test]
fn a_distant_waiter_has_time_for_a_higher_token_with_a_short_lease() {
    check_distant_waiter(Fairness::QUEUE, [1, 1, 800], ms(3_000));
}

/// A round may take half of the lease, and that is less than a round trip.
#[test]
fn a_waiter_that_can_never_win_lets_the_others_go_first() {
    for (round_trips, lease) in [
        ([1_600; 3], 3_000),
        ([1, 1, 1_600], 3_000),
        ([600; 3], 1_000),
        ([1, 600, 1], 1_000),
        ([2_000; 3], 1_000),
    ] {
        let (grants, is_served) = with_distant_waiter(1, Fairness::QUEUE, round_trips, ms(lease));
        assert!(
            grants >= 60 && !is_served,
            "{round_trips:?}: {grants} grants"
        );
    }
}

/// The distant client asks again and again, each time for less than two round trips. Its first token is too low, and a retry can't
/// finish in time. That retry would only block the near node until the next request takes it.
#[test]
fn a_distant_client_with_short_deadlines_does_not_stop_the_others() {
    let near = [1; 3];
    let mut plan = regions(1, &[[600, 1, 1], near, near, near], ms(20_000));
    plan.faults.push(down(1));
    for it in &mut plan.operations {
        (it.at, it.hold, it.finish) = (ms(3_000), ms(200), Finish::Again);
    }
    let distant = plan.operations.remove(0);
    plan.operations.extend((0..17).map(|count| Operation {
        at: distant.at + ms(1_000 * count),
        patience: Some(ms(999)),
        finish: Finish::Release,
        ..distant
    }));
    // 87 grants are possible
    let grants = crate::grants(&plan);
    assert!(grants >= 60, "{grants} grants");
}

/// Both clients ask at the same time, and the first one wins with two nodes. The waiter is beside the third node. It takes that node
/// each time it renews its places, and gives it back a round trip later. Eight seconds after the grant, another node freezes.
#[test]
fn a_holder_gets_the_third_node_although_a_distant_waiter_keeps_taking_it() {
    let is_lost = |seed: &u64| {
        let mut plan = regions(*seed, &[[2, 80, 150], [150, 220, 2]], ms(21_000));
        plan.settings.fairness = Fairness::QUEUE;
        for it in &mut plan.operations {
            (it.at, it.hold, it.auto_extend) = (ms(2_000), ms(30_000), true);
        }
        plan.faults.push(pause(1, ms(10_000), ms(60_000)));
        let outcome = run(&plan);
        assert_eq!(outcome.violation, None);
        (outcome.tally.acquired, outcome.tally.lost) != (1, 0)
    };
    // each repair has a chance of about a half
    let lost: Vec<_> = (0..200).filter(is_lost).collect();
    assert!(lost.len() <= 2, "{lost:?}");
}

/// How often each client gets the lock.
fn grants_by_client<const CLIENTS: usize>(plan: &Plan) -> [u64; CLIENTS] {
    let (outcome, trace) = record(plan);
    assert_eq!(outcome.violation, None);
    let mut grants = [0; CLIENTS];
    for item in trace.items {
        if let Item::Validity { client, .. } = item {
            grants[client] += 1;
        }
    }
    grants
}

/// All clients are beside the second primary, which has the key. The first client is far from the other primaries, so it reads
/// their clocks too low.
#[test]
fn other_primaries_of_a_cluster_do_not_change_the_order_of_a_queue() {
    let mut plan = regions(1, &[[40, 2, 40], [2; 3], [2; 3], [2; 3]], ms(1_000));
    (plan.settings.cluster, plan.settings.fairness) = (Some(3), Fairness::QUEUE);
    for it in &mut plan.operations {
        (it.hold, it.finish) = (ms(1), Finish::Again);
    }
    let grants: [u64; 4] = grants_by_client(&plan);
    let is_equal = |it: &u64| *it > 40 && it.abs_diff(grants[0]) <= 2;
    assert!(grants.iter().all(is_equal), "{grants:?}");
}
