//! Tests with random plans: sweeps with all protections on, each invariant by itself, and runs without one of the protections.

use core::ops::Range;
use core::time::Duration;

use fastrand::Rng;
use quorlock_simulation::plan::{Fate, Fault, FaultKind, Finish, Network, Plan, RareError};
use quorlock_simulation::sweep::seeds;
use quorlock_simulation::{Invariant, Profile, Required, Tally, record, run};

use crate::{SEEDS, assert_seen, first_violation, node_of, safe, sweep};

/// Runs the seeds of a profile, and checks that every kind of event has happened often enough.
fn sweep_all_events(profile: Profile, seeds: Range<u64>) {
    let count = seeds.end - seeds.start;
    let sum = sweep(seeds, |seed| profile.plan(seed));
    let required = Required::of(profile, &sum, count);
    for it in &required {
        println!("{:28} {:10} of {}", it.what, it.seen, it.least);
    }
    assert!(required.iter().all(Required::is_met), "{required:#?}");
}

#[test]
fn i18_locks_stay_exclusive_whatever_goes_wrong() {
    sweep_all_events(Profile::Safe, seeds(0, SEEDS));
}

#[test]
fn i18_the_strict_check_also_notices_flushed_nodes() {
    sweep_all_events(Profile::Strict, seeds(100_000, SEEDS / 2));
}

/// Slots move, and nodes leave and come back. Holders keep their locks on the new nodes.
#[test]
fn i18_locks_go_with_their_slots_through_a_cluster() {
    // requests whose keys are on two nodes are rare
    sweep_all_events(Profile::Cluster, seeds(600_000, 4 * SEEDS));
}

/// The lock has asked two nodes for a place, because its slot has moved. The releases for both would go to the same node.
#[test]
fn a_lost_lock_in_a_cluster_gives_up_its_place_only_once() {
    assert_eq!(run(&Profile::Mixed.plan(109_023)).violation, None);
}

/// An outdated map makes the client drop a node, while an acquire is still on its way there. The next redirect names it again.
#[test]
fn a_node_that_was_dropped_executes_no_late_acquire() {
    assert_eq!(run(&Profile::Mixed.plan(30_436)).violation, None);
}

/// Nodes forbid commands and answer with errors, and late commands overtake their releases.
#[test]
fn i18_nodes_may_refuse_commands() {
    sweep_all_events(Profile::Restricted, seeds(700_000, 2 * SEEDS));
}

/// Of two clients with the same ticket, at most one gets the lock, whatever goes wrong.
#[test]
fn i18_locks_are_passed_on() {
    // stale writes are rare here
    sweep_all_events(Profile::Tickets, seeds(800_000, 4 * SEEDS));
}

/// Clients join the commands of many locks, write them in pieces, and close at any time.
#[test]
fn i18_many_applications_share_a_client() {
    sweep_all_events(Profile::Crowded, seeds(900_000, SEEDS / 2));
}

/// Features and faults that the other profiles keep apart.
#[test]
fn i18_features_work_together() {
    sweep_all_events(Profile::Mixed, seeds(1_000_000, 2 * SEEDS));
}

/// If a grant counts only when enough replicas have the lock, no failover makes two holders.
#[test]
fn i18_replicas_take_the_place_of_nodes() {
    let sum = sweep(seeds(600_000, SEEDS / 2), |seed| {
        Profile::Failovers.plan(seed)
    });
    let seen = [
        ("acquired", sum.acquired),
        ("lost", sum.lost),
        ("failovers", sum.failovers),
        ("failovers with losses", sum.failovers_that_lose),
        ("confirmed by replicas", sum.heard),
        ("not confirmed by replicas", sum.unheard),
    ];
    assert_seen(&seen, 1);
}

/// Waiters are served in order. A dead waiter does not block the queue, and all other invariants hold too.
#[test]
fn i18_queues_of_waiters_change_nothing_but_the_order() {
    let sum = sweep(seeds(500_000, SEEDS / 2), |seed| Profile::Fair.plan(seed));
    let seen = [
        ("acquired", sum.acquired),
        ("contended", sum.contended),
        ("refused behind a waiter", sum.behind),
        ("crashed while waiting", sum.crashed_waiters),
        ("lost", sum.lost),
        ("nodes that lost keys", sum.amnesia),
    ];
    assert_seen(&seen, 1);
    // If nodes lose a key, a waiter that has won keeps its grants by handovers. So this check needs runs without faults. It also
    // needs equal delays: otherwise a key that has expired on some nodes can look deleted.
    let calm = sweep(seeds(500_000, SEEDS / 2), |seed| {
        let mut plan = Profile::Fair.plan(seed);
        plan.faults.clear();
        plan.network = Network::fixed(Duration::from_millis(1));
        plan
    });
    assert_seen(&[("refused behind a waiter", calm.behind)], 1);
    assert_eq!(
        calm.handed_over, 0,
        "a handover has bypassed the fair queue"
    );
}

#[test]
fn i18_groups_of_other_sizes() {
    for nodes in [1, 2, 3, 4] {
        let plan = |seed| {
            let mut plan = safe(seed);
            plan.node_clocks.resize_with(nodes, Default::default);
            plan.faults
                .retain_mut(|fault| node_of(fault).is_none_or(|node| *node < nodes));
            plan
        };
        let sum = sweep(seeds(200_000, SEEDS / 8), plan);
        assert_seen(&[("acquired", sum.acquired), ("lost", sum.lost)], 1);
    }
}

/// The clocks drift so far that the early notice of a loss is not enough. Only the drift allowance prevents two holders.
#[test]
fn i18_clocks_may_drift_as_far_as_is_allowed() {
    let plan = |seed| {
        let mut plan = Profile::NoDriftAllowance.plan(seed);
        for clock in plan.client_clocks.iter_mut().chain(&mut plan.node_clocks) {
            clock.rate_ppm = clock.rate_ppm * 9 / 20;
        }
        plan.settings.drift.0 = 170_000;
        plan
    };
    let sum = sweep(seeds(300_000, SEEDS / 4), plan);
    assert_seen(&[("acquired", sum.acquired), ("lost", sum.lost)], 1);
}

/// Each client's clock steps forward once. Most steps come soon after a restart, while the node is in quarantine.
#[test]
fn i15_clocks_of_clients_may_step_forward() {
    /// Just before the faults end. A later step would cut short the last requests, which must succeed.
    const LATEST: Duration = Duration::from_millis(7_900);
    let plan = |seed: u64| {
        // with the plan's own seed, the same number would choose the profile and the count of nodes
        let mut random = Rng::with_seed(seed.rotate_left(40));
        let profile = random.choice([Profile::Safe, Profile::Strict]).unwrap();
        let mut plan = profile.plan(seed);
        let is_restart = |it: &&Fault| matches!(it.kind, FaultKind::Restart { .. });
        let restarts: Vec<_> = plan.faults.iter().filter(is_restart).collect();
        for clock in &mut plan.client_clocks {
            let restart = random.choice(&restarts).map_or(Duration::ZERO, |it| it.at);
            let mut span = |most| Duration::from_millis(random.u64(..most));
            clock.step = Some((LATEST.min(restart + span(1_500)), span(5_000)));
        }
        plan
    };
    let sum = sweep(seeds(900_000, 4 * SEEDS), plan);
    assert_seen(&[("acquired", sum.acquired), ("lost", sum.lost)], 1);
}

/// A node that begins to evict loses its vote, and gets it back. That must not cut a quarantine short, or leave a key behind.
#[test]
fn i18_operators_turn_eviction_on_and_off() {
    let plan = |seed: u64| {
        let mut random = Rng::with_seed(seed.rotate_left(40));
        let mut plan = Profile::Mixed.plan(seed);
        // clients read the eviction policy after four ping intervals
        plan.settings.timing.ping_after = Duration::from_millis(100);
        for _ in 0..random.u8(1..=4) {
            let node = random.usize(..plan.node_clocks.len());
            let [at, span] = [4_000, 2_000].map(|most| Duration::from_millis(random.u64(1..most)));
            let kind = FaultKind::Evict { node, span };
            plan.faults.push(Fault { at, kind });
        }
        plan
    };
    let sum = sweep(seeds(1_100_000, SEEDS), plan);
    let seen = [
        ("acquired", sum.acquired),
        ("nodes that may evict", sum.evicting),
    ];
    assert_seen(&seen, 1);
}

/// One of the profiles that combine the others.
fn combined(seed: u64) -> Plan {
    let profiles = [
        Profile::Crowded,
        Profile::Mixed,
        Profile::Mixed,
        Profile::Tickets,
    ];
    let profile = Rng::with_seed(seed.rotate_left(56)).choice(profiles);
    profile.unwrap().plan(seed)
}

#[test]
fn i18_inspections_find_the_holder() {
    let sum = sweep(seeds(1_200_000, SEEDS), |seed| {
        let mut plan = combined(seed);
        plan.settings.inspect_within = Some(Duration::from_millis(200));
        // otherwise the end of a silent connection would always come first
        plan.settings.timing.round_timeout = Duration::from_millis(500);
        plan
    });
    assert_seen(&[("inspected while held", sum.inspected_held)], 1);
}

/// Clients replace silent connections early, while commands are still on their way.
#[test]
fn i18_clients_probe_silent_nodes() {
    let sum = sweep(seeds(1_300_000, SEEDS), |seed| {
        let mut plan = combined(seed);
        plan.settings.probe_delay = Some(Duration::from_millis(seed % 50));
        plan
    });
    assert_seen(&[("probes answered", sum.probes)], 1);
}

/// Connections break all the time. No keys are left, and no reply is taken for the reply to another command.
#[test]
fn i18_connections_break_all_the_time() {
    let plan = |seed: u64| -> Plan {
        let mut plan = safe(seed);
        let nodes = plan.node_clocks.len() as u64;
        let clients = plan.client_clocks.len() as u64;
        plan.faults = (1..200)
            .map(|number| {
                let fate = if (number ^ seed).is_multiple_of(3) {
                    Fate::Lost
                } else {
                    Fate::Late(Duration::from_millis(number * 7 % 400))
                };
                let client = usize::try_from(number % clients).unwrap();
                let node = usize::try_from(number / clients % nodes).unwrap();
                Fault {
                    at: Duration::from_micros(number * 37_123),
                    kind: FaultKind::Cut { client, node, fate },
                }
            })
            .collect();
        plan
    };
    let sum = sweep(seeds(400_000, SEEDS / 8), plan);
    assert_seen(
        &[
            ("acquired", sum.acquired),
            ("connections cut", sum.cuts),
            ("executed late", sum.late),
        ],
        1,
    );
}

// --- One test for each invariant ---

/// Seeds for each invariant. All of them together make a sweep.
const SEEDS_OF_EACH: u64 = if cfg!(debug_assertions) { 4 } else { 100 };

/// Runs the seeds of the invariant with this number. `seen` returns the counts that must not be zero.
fn hold(number: u64, seen: impl Fn(&Tally) -> Vec<(&'static str, u64)>) {
    hold_in(Profile::Safe, number, seen);
}

fn hold_in(profile: Profile, number: u64, seen: impl Fn(&Tally) -> Vec<(&'static str, u64)>) {
    let sum = sweep(seeds(number * 1_000_000, SEEDS_OF_EACH), |seed| {
        profile.plan(seed)
    });
    assert_seen(&seen(&sum), 1);
}

#[test]
fn i01_one_holder_at_a_time() {
    hold(1, |sum| {
        vec![("acquired", sum.acquired), ("contended", sum.contended)]
    });
}

#[test]
fn i02_tokens_rise_with_every_tenure() {
    hold(2, |sum| {
        vec![("acquired", sum.acquired), ("tokens too low", sum.outbid)]
    });
}

/// Applications wait before each write for longer than any lease.
#[test]
fn i03_no_stale_write_is_accepted() {
    let plan = |seed| {
        let mut plan = safe(seed);
        let operations = plan.operations.iter_mut();
        for writes in operations.filter_map(|operation| operation.writes.as_mut()) {
            writes.thinking = Duration::from_millis(1_100);
        }
        plan
    };
    // few runs of a debug build get that far
    let sum = sweep(seeds(3_000_000, 12 * SEEDS_OF_EACH), plan);
    assert_seen(
        &[
            ("writes", sum.writes),
            ("stale writes refused", sum.stale_writes),
        ],
        1,
    );
}

#[test]
fn i04_clients_touch_only_their_own_keys() {
    hold(4, |sum| {
        vec![("releases of another's key", sum.foreign_releases)]
    });
}

#[test]
fn i05_every_key_has_an_end() {
    hold(5, |sum| {
        vec![
            ("acquired", sum.acquired),
            ("extended", sum.extended),
            ("repaired", sum.repaired),
        ]
    });
}

#[test]
fn i06_every_key_can_be_locked_again_after_the_faults() {
    hold(6, |sum| {
        vec![
            ("held back", sum.held_back),
            ("node restarts", sum.restarts),
        ]
    });
}

#[test]
fn i07_verdicts_on_releases_are_true() {
    hold(7, |sum| {
        vec![
            ("verified", sum.verified),
            ("expired earlier", sum.expired_earlier),
        ]
    });
}

#[test]
fn i08_keys_of_dead_clients_expire() {
    hold(8, |sum| vec![("client crashes", sum.client_crashes)]);
}

#[test]
fn i09_a_client_that_did_its_work_sleeps() {
    hold(9, |sum| {
        vec![("events", sum.events / 1_000), ("pauses", sum.pauses)]
    });
}

#[test]
fn i11_events_come_in_their_order() {
    hold(11, |sum| {
        vec![
            ("acquired", sum.acquired),
            ("extended", sum.extended),
            ("lost", sum.lost),
            ("verified", sum.verified),
        ]
    });
}

#[test]
fn i12_losses_are_told_in_time() {
    hold(12, |sum| vec![("lost", sum.lost)]);
}

#[test]
fn i13_a_lock_is_valid_when_it_is_reported_as_held() {
    hold(13, |sum| {
        vec![("acquired", sum.acquired), ("extended", sum.extended)]
    });
}

#[test]
fn i14_every_requested_lock_is_released() {
    hold(14, |sum| {
        vec![
            ("cancelled", sum.cancelled),
            ("contended", sum.contended),
            ("connections cut", sum.cuts),
            ("releases executed late", sum.late_releases),
        ]
    });
}

/// In other runs, a forgotten key expires before its client closes.
#[test]
fn i14_no_key_is_left_if_leases_outlast_the_run() {
    const LEASE: Duration = Duration::from_secs(40);
    for (profile, rare_errors) in [
        (Profile::Safe, &[][..]),
        (Profile::Restricted, &[]),
        (Profile::Mixed, &[]),
        (Profile::Tickets, &[]),
        (Profile::Tickets, &[RareError::Dropped, RareError::Hidden]),
    ] {
        let sum = sweep(seeds(14_500_000, 2 * SEEDS), |seed| {
            let mut plan = profile.plan(seed);
            plan.settings.max_ttl = LEASE;
            plan.settings.rare_errors = rare_errors;
            for operation in &mut plan.operations {
                (operation.ttl, operation.varies_lease) = (LEASE, false);
                if operation.finish == Finish::Done {
                    // a mark would outlast the run too, and a closing client rightly names the nodes that have refused it
                    operation.finish = Finish::Release;
                }
            }
            // A dead client leaves its key. So does an acquire that a node executes again after its release.
            plan.faults.retain(|fault| {
                !matches!(
                    fault.kind,
                    FaultKind::ClientCrash { .. } | FaultKind::Repeat { .. }
                )
            });
            plan
        });
        let seen = [("acquired", sum.acquired), ("connections cut", sum.cuts)];
        assert_seen(&seen, 1);
    }
}

#[test]
fn i15_nodes_that_may_have_forgotten_do_not_vote() {
    for profile in [Profile::Safe, Profile::Strict] {
        hold_in(profile, 15, |sum| {
            vec![
                ("refused after a restart", sum.guarded),
                ("nodes that lost keys", sum.amnesia),
            ]
        });
    }
}

#[test]
fn i16_a_grant_counts_for_its_own_round() {
    hold(16, |sum| {
        vec![("tokens too low", sum.outbid), ("executed late", sum.late)]
    });
}

// --- Without a protection, the checks see the disaster ---

/// The first violation in so many seeds, which must be one that the profile names.
fn broken(profile: Profile, seeds: u64) -> (u64, Invariant) {
    let found = first_violation(0..seeds, |seed| profile.plan(seed));
    let (seed, violation) = found.expect("no seed breaks anything");
    println!("{}: seed {seed}: {violation}", profile.name());
    assert!(
        profile.breaks().contains(&violation.invariant),
        "{violation}"
    );
    (seed, violation.invariant)
}

#[test]
fn i01_without_a_drift_allowance_two_hold_at_once() {
    let (_, invariant) = broken(Profile::NoDriftAllowance, 2_000);
    assert_eq!(invariant, Invariant::OneHolder);
}

/// Two clients hold a lock, tokens fall, or a young server passes for an old one, whichever comes first.
#[test]
fn i01_i02_i15_break_where_clocks_of_nodes_jump() {
    broken(Profile::ClockJumps, 20_000);
}

#[test]
fn i01_without_a_restart_check_two_hold_at_once() {
    let (_, invariant) = broken(Profile::Unguarded, 2_000);
    assert_eq!(invariant, Invariant::OneHolder);
}

/// A primary dies with changes that its replica has not received: two clients hold a lock, or tokens fall.
#[test]
fn i01_i02_break_without_waiting_for_the_replicas_of_a_cluster() {
    broken(Profile::ClusterUnheard, 2_000);
}

#[test]
fn i01_without_waiting_for_replicas_two_hold_at_once() {
    let (_, invariant) = broken(Profile::FailoversUnheard, 2_000);
    assert_eq!(invariant, Invariant::OneHolder);
}

#[test]
fn i03_a_storage_that_looks_at_no_token_accepts_stale_writes() {
    let (seed, _) = broken(Profile::Unfenced, 500);
    let mut fenced = Profile::Unfenced.plan(seed);
    fenced.settings.fenced = true;
    let outcome = run(&fenced);
    assert_eq!(outcome.violation, None);
    assert!(outcome.tally.stale_writes > 0);
}

// --- The same plan gives the same run ---

#[test]
fn i10_the_same_plan_is_the_same_run_recorded_or_not() {
    for seed in 0..10 {
        let plan = safe(seed);
        let outcome = run(&plan);
        assert_eq!(run(&plan), outcome);
        let (recorded, trace) = record(&plan);
        assert_eq!(recorded, outcome);
        assert!(trace.items.len() > 100, "{} items", trace.items.len());
    }
    assert_ne!(run(&safe(1)).tally.digest, run(&safe(2)).tally.digest);
}

/// The order in which nodes are polled changes nothing: bytes, times and events are the same.
#[test]
fn i10_the_order_of_polling_does_not_matter() {
    for seed in 0..10 {
        let mut plan = safe(seed);
        let outcome = run(&plan);
        plan.settings.backwards = true;
        assert_eq!(run(&plan), outcome, "seed {seed}");
    }
}

/// Removing a fault changes nothing else: until the time of the fault, the run is the same.
#[test]
fn i10_without_one_fault_the_rest_of_a_run_stays_the_same() {
    let mut plan = (0..1_000)
        .map(safe)
        .find(|plan| plan.faults.len() > 5)
        .unwrap();
    plan.faults.sort_by_key(|fault| fault.at);
    let last = plan.faults.pop().unwrap();
    let without = {
        let mut plan = plan.clone();
        plan.ending = quorlock_simulation::plan::Ending::Stop { at: last.at };
        run(&plan)
    };
    plan.faults.push(last);
    plan.ending = quorlock_simulation::plan::Ending::Stop { at: last.at };
    let with = run(&plan);
    // only the digests are compared, because the fault itself counts as one more event
    assert_eq!(with.tally.digest, without.tally.digest);
}
