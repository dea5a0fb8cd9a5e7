//! Random plans with settings that no profile has: the defaults of the product, odd timings, many nodes, `fsync`, rare errors,
//! and clients that differ.

use core::time::Duration;

use fastrand::Rng;
use quorlock_core::{Fairness, MAX_NODES, Quorum, Timing};
use quorlock_simulation::plan::{
    Ending, Exceptions, Fate, FaultKind, Members, Memory, Network, Plan, RareError,
};
use quorlock_simulation::sweep::seeds;
use quorlock_simulation::{Profile, Tally};

use crate::{SEEDS, assert_seen, node_of, sweep};

/// Runs `count` plans of the profiles that combine the others. `change` gets each of them, with random numbers of its own.
fn sweep_changed(from: u64, count: u64, change: impl Fn(&mut Plan, &mut Rng)) -> Tally {
    let sum = sweep(seeds(from, count), |seed| {
        let mut random = Rng::with_seed(seed.rotate_left(44));
        let profile = random.choice([Profile::Mixed, Profile::Tickets]);
        let mut plan = profile.unwrap().plan(seed);
        change(&mut plan, &mut random);
        plan
    });
    assert_seen(&[("acquired", sum.acquired), ("lost", sum.lost)], 1);
    sum
}

/// The profiles have short leases and timeouts. Here leases, faults and pauses last ten times as long, so they also reach the
/// spans that are constants of the core.
#[test]
fn i18_the_default_timing_fits_the_default_lease() {
    const TIMES: u32 = 10;
    sweep_changed(1_400_000, SEEDS / 2, |plan, _| {
        let settings = &mut plan.settings;
        settings.timing = Timing::DEFAULT;
        let mut spans = vec![&mut settings.max_ttl];
        if let Fairness::Queue { place_ttl } = &mut settings.fairness {
            spans.push(place_ttl);
        }
        if let Ending::Quiet { after } = &mut plan.ending {
            spans.push(after);
        }
        for it in &mut plan.operations {
            spans.extend([&mut it.at, &mut it.ttl, &mut it.hold]);
            let optional = [&mut it.patience, &mut it.give_up, &mut it.extend_after];
            spans.extend(optional.into_iter().flatten());
            if let Some(writes) = &mut it.writes {
                spans.extend([&mut writes.every, &mut writes.thinking]);
            }
        }
        for fault in &mut plan.faults {
            spans.push(&mut fault.at);
            spans.extend(spans_of(&mut fault.kind));
        }
        for span in spans {
            *span *= TIMES;
        }
    });
}

/// The lengths of time in a fault.
fn spans_of(fault: &mut FaultKind) -> Vec<&mut Duration> {
    match fault {
        FaultKind::Remove { span, away, .. } => vec![span, away],
        FaultKind::Repeat { span, after, .. } => vec![span, after],
        FaultKind::Restart {
            down,
            memory: Memory::Old(age),
            ..
        } => vec![down, age],
        FaultKind::ClientClose { within: span, .. }
        | FaultKind::ClientCrash { down: span, .. }
        | FaultKind::ClientPause { span, .. }
        | FaultKind::Cut {
            fate: Fate::Late(span),
            ..
        }
        | FaultKind::Evict { span, .. }
        | FaultKind::Failover { down: span, .. }
        | FaultKind::Hold { span, .. }
        | FaultKind::Lag { span, .. }
        | FaultKind::MoveSlot { span, .. }
        | FaultKind::NodePause { span, .. }
        | FaultKind::Restart { down: span, .. } => vec![span],
        FaultKind::ClockJump { .. }
        | FaultKind::Cut { .. }
        | FaultKind::Flush { .. }
        | FaultKind::ForgetScripts { .. } => Vec::new(),
    }
}

/// A client may get no lock at all with such timeouts, so these runs end without the last requests, and without closing. The
/// other checks still pass, and no sum of times overflows.
#[test]
fn i18_locks_are_safe_with_any_timing() {
    let usual = [1, 7, 50, 400, 3_000].map(Duration::from_millis);
    let odd = [Duration::ZERO, Duration::from_nanos(1), Duration::MAX];
    sweep_changed(1_500_000, 2 * SEEDS, |plan, random| {
        let (settings, least) = (&mut plan.settings, Duration::from_nanos(1));
        let timing = &mut settings.timing;
        for span in [
            &mut timing.connect_timeout,
            &mut timing.idle_subscription,
            &mut timing.lost_notice,
            &mut timing.reconnect.first,
            &mut timing.reconnect.longest,
            &mut timing.refresh.first,
            &mut timing.refresh.longest,
            &mut timing.release_timeout,
            &mut timing.retry.first,
            &mut timing.retry.longest,
            &mut timing.round_timeout,
            &mut timing.stall_after,
            &mut timing.stall_limit,
            &mut timing.ping_after,
        ] {
            if random.u8(..4) == 0 {
                *span = *random
                    .choice([&odd[..], &usual])
                    .and_then(|it| random.choice(it))
                    .unwrap();
            }
        }
        // the client refuses shorter ones
        let for_replicas = settings.replication.map_or(Duration::ZERO, |it| it.timeout);
        timing.round_timeout = timing.round_timeout.max(for_replicas + least);
        timing.connect_timeout = timing.connect_timeout.max(least);
        // with more pings, a run would take seconds
        timing.ping_after = timing.ping_after.max(Duration::from_millis(20));
        settings.limits.channels = random.choice([0, 1, usize::MAX]).unwrap();
        settings.limits.in_flight = random.choice([4, 5, usize::MAX, usize::MAX]).unwrap();
        settings.limits.locks = random.choice([1, 3, usize::MAX]).unwrap();
        settings.max_handovers = random.choice([0, 1, u32::MAX]);
        settings.probe_delay = random.bool().then_some(Duration::from_millis(5));
        plan.ending = Ending::Stop {
            at: Duration::from_secs(8),
        };
    });
}

/// Most faults of a node also strike its copies, so that they still matter to a quorum.
#[test]
fn i18_groups_of_many_nodes() {
    sweep_changed(1_600_000, SEEDS / 4, |plan, random| {
        if plan.settings.cluster.is_some() {
            return;
        }
        let (few, nodes) = (
            plan.node_clocks.len(),
            random.choice([6, 7, 8, 9, 16, MAX_NODES]).unwrap(),
        );
        plan.node_clocks = plan
            .node_clocks
            .iter()
            .copied()
            .cycle()
            .take(nodes)
            .collect();
        for mut fault in plan.faults.clone() {
            while let Some(node) = node_of(&mut fault).filter(|node| **node + few < nodes) {
                *node += few;
                // the clocks must stay together
                if matches!(fault.kind, FaultKind::ClockJump { .. }) || random.u8(..4) > 0 {
                    plan.faults.push(fault);
                }
            }
        }
        if random.bool() {
            plan.settings.quorum = Quorum::Votes(random.usize(nodes / 2 + 1..=nodes));
        }
    });
}

/// With `fsync`, a client asks for the replicas only after a node has granted something.
#[test]
fn i18_grants_wait_for_the_disks_of_replicas() {
    let sum = sweep_changed(1_700_000, SEEDS, |plan, _| {
        if let Some(replication) = &mut plan.settings.replication {
            replication.fsync = true;
        }
    });
    let seen = [
        ("confirmed by replicas", sum.heard),
        ("not confirmed by replicas", sum.unheard),
        ("failovers with losses", sum.failovers_that_lose),
    ];
    assert_seen(&seen, 1);
}

#[test]
fn i18_proxies_and_permissions_cause_rare_errors() {
    sweep_changed(1_900_000, 2 * SEEDS, |plan, random| {
        // with `Hidden`, the causes of losses are not checked
        let all = &[RareError::Dropped, RareError::Forbidden, RareError::Hidden];
        plan.settings.rare_errors = &all[..random.usize(2..=3)];
        if let Network::Varying(weather) = &mut plan.network {
            weather.error_one_in = random.u64(5..50);
        }
    });
}

/// `core/docs/changes.md` lets users change these settings client by client.
#[test]
fn i18_clients_may_have_different_settings() {
    sweep_changed(1_800_000, SEEDS, |plan, random| {
        let mut some = || Members(if random.bool() { random.u64(..) } else { 0 });
        let is_cluster = plan.settings.cluster.is_some();
        let exceptions = Exceptions {
            all_votes: some(),
            no_queue: some(),
            no_tokens: some(),
            strict: if is_cluster { Members(0) } else { some() },
        };
        plan.settings.exceptions = exceptions;
        // The storage needs tokens, and a client without tokens may adopt any lock. So no operation writes.
        if exceptions.no_tokens != Members(0) {
            for operation in &mut plan.operations {
                operation.writes = None;
            }
        }
    });
}
