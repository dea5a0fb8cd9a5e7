//! Runs many seeds of the simulation. With all protections on, no invariant is violated; without one of them, the checks notice a
//! violation.
#![allow(
    missing_docs,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "tests"
)]

mod by_hand;
mod contention;
mod overload;
mod roaming;
mod seeds;
mod settings;
mod several;

use core::ops::Range;

use quorlock_simulation::plan::{Fault, FaultKind};
use quorlock_simulation::{Plan, Profile, Tally, run};

/// Seeds of the main sweep. A debug build is about ten times slower.
const SEEDS: u64 = if cfg!(debug_assertions) { 24 } else { 400 };

/// Runs the plans of some seeds. Panics if one violates an invariant.
fn sweep(seeds: Range<u64>, plan: impl Fn(u64) -> Plan) -> Tally {
    let mut sum = Tally::default();
    for (count, seed) in (1..).zip(seeds) {
        let outcome = run(&plan(seed));
        sum.add(&outcome.tally);
        if let Some(violation) = outcome.violation {
            let span = sum.span.as_secs_f32();
            panic!("seed {seed}, run {count}, after {span:.1} s of virtual time: {violation}");
        }
    }
    sum
}

/// The number of grants in a run. Panics if the run violates an invariant.
fn grants(plan: &Plan) -> u64 {
    let outcome = run(plan);
    assert_eq!(outcome.violation, None, "seed {}", plan.seed);
    outcome.tally.acquired
}

/// The first violation in these seeds.
fn first_violation(
    seeds: Range<u64>,
    plan: impl Fn(u64) -> Plan,
) -> Option<(u64, quorlock_simulation::Violation)> {
    seeds
        .into_iter()
        .find_map(|seed| Some((seed, run(&plan(seed)).violation?)))
}

/// The plan of a seed with the default profile.
fn safe(seed: u64) -> Plan {
    Profile::Safe.plan(seed)
}

/// The node of a fault, if it strikes exactly one.
const fn node_of(fault: &mut Fault) -> Option<&mut usize> {
    match &mut fault.kind {
        FaultKind::ClockJump { node, .. }
        | FaultKind::Cut { node, .. }
        | FaultKind::Evict { node, .. }
        | FaultKind::Failover { node, .. }
        | FaultKind::Flush { node }
        | FaultKind::ForgetScripts { node }
        | FaultKind::Lag { node, .. }
        | FaultKind::NodePause { node, .. }
        | FaultKind::Remove { node, .. }
        | FaultKind::Repeat { node, .. }
        | FaultKind::Restart { node, .. } => Some(node),
        FaultKind::ClientClose { .. }
        | FaultKind::ClientCrash { .. }
        | FaultKind::ClientPause { .. }
        | FaultKind::Hold { .. }
        | FaultKind::MoveSlot { .. } => None,
    }
}

/// Panics if the seeds have not covered an event often enough.
fn assert_seen(seen: &[(&str, u64)], least: u64) {
    for (what, count) in seen {
        println!("{what:28} {count:10}");
    }
    for (what, count) in seen {
        assert!(*count >= least, "only {count} {what}");
    }
}
