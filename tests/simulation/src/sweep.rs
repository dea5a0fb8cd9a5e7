//! Runs many seeds, and reduces a failing plan to the smallest part that still fails.

use core::ops::Range;
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::env;
use std::panic::resume_unwind;
use std::sync::{Mutex, PoisonError};
use std::thread::{self, ScopedJoinHandle};

use super::{Invariant, Plan, Tally, Violation, run};

/// A seed whose run violated an invariant.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The seed.
    pub seed: u64,
    /// The violation.
    pub violation: Violation,
}

/// The seeds of a test. `QUORLOCK_SEEDS` sets another number of seeds, `QUORLOCK_SEED` selects one.
#[must_use]
pub fn seeds(from: u64, count: u64) -> Range<u64> {
    let number = |name| env::var(name).ok().map(|text| text.parse().unwrap());
    match number("QUORLOCK_SEED") {
        Some(seed) => seed..seed + 1,
        None => from..from + number("QUORLOCK_SEEDS").unwrap_or(count),
    }
}

/// The progress of a sweep.
#[derive(Debug, Default)]
pub struct Progress {
    done: AtomicU64,
    failed: AtomicU64,
    over: AtomicBool,
}

impl Progress {
    /// Finished seeds.
    pub fn done(&self) -> u64 {
        self.done.load(Ordering::Relaxed)
    }

    /// Seeds that violated an invariant.
    pub fn failed(&self) -> u64 {
        self.failed.load(Ordering::Relaxed)
    }

    /// Whether the sweep is over.
    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }
}

/// Runs the plans of `count` seeds, starting with `from`. After `most` failures, no new seed starts. With fewer
/// failures, the result does not depend on the number of processors.
///
/// The failures are in the order of their seeds.
pub fn sweep(
    (from, count): (u64, u64),
    most: u64,
    progress: &Progress,
    plan: impl Fn(u64) -> Plan + Sync,
) -> (Tally, Vec<Failure>) {
    let next = AtomicU64::new(0);
    let sum = Mutex::new((Tally::default(), Vec::new()));
    let work = || {
        let (mut tally, mut failures) = (Tally::default(), Vec::new());
        while progress.failed() < most {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= count {
                break;
            }
            let seed = from + number;
            let outcome = run(&plan(seed));
            tally.add(&outcome.tally);
            progress.done.fetch_add(1, Ordering::Relaxed);
            if let Some(violation) = outcome.violation {
                progress.failed.fetch_add(1, Ordering::Relaxed);
                failures.push(Failure { seed, violation });
            }
        }
        let mut sum = sum.lock().unwrap_or_else(PoisonError::into_inner);
        sum.0.add(&tally);
        sum.1.append(&mut failures);
    };
    let ended: Vec<_> = thread::scope(|scope| {
        let threads = thread::available_parallelism().map_or(1, usize::from);
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        threads.into_iter().map(ScopedJoinHandle::join).collect()
    });
    // also after a panic, because another thread waits for this
    progress.over.store(true, Ordering::Relaxed);
    if let Some(panic) = ended.into_iter().find_map(Result::err) {
        resume_unwind(panic);
    }
    let (tally, mut failures) = sum.into_inner().unwrap_or_else(PoisonError::into_inner);
    failures.sort_by_key(|failure: &Failure| failure.seed);
    (tally, failures)
}

/// The part of a plan that is kept, by the numbers of its operations and faults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    /// Operations.
    pub operations: Vec<usize>,
    /// Faults.
    pub faults: Vec<usize>,
}

impl Kept {
    /// The whole plan.
    #[must_use]
    pub fn all(plan: &Plan) -> Self {
        Self {
            operations: (0..plan.operations.len()).collect(),
            faults: (0..plan.faults.len()).collect(),
        }
    }

    /// The number of operations and faults.
    #[must_use]
    pub fn size(&self) -> usize {
        self.operations.len() + self.faults.len()
    }

    /// The plan reduced to this part. Unknown numbers are ignored.
    #[must_use]
    pub fn of(&self, plan: &Plan) -> Plan {
        let operations = self.operations.iter();
        let faults = self.faults.iter();
        Plan {
            operations: operations
                .filter_map(|at| plan.operations.get(*at).copied())
                .collect(),
            faults: faults
                .filter_map(|at| plan.faults.get(*at).copied())
                .collect(),
            ..plan.clone()
        }
    }
}

/// Removes operations and faults from a plan as long as it still breaks `invariant`: many at a time at first, then single ones (delta
/// debugging, Zeller and Hildebrandt, 2002). Removing a fault does not change the random choices for the rest of the run.
#[must_use]
pub fn shrink(plan: &Plan, invariant: Invariant) -> Kept {
    let breaks = |kept: &Kept| {
        let violation = run(&kept.of(plan)).violation;
        violation.is_some_and(|violation| violation.invariant == invariant)
    };
    let mut kept = Kept::all(plan);
    loop {
        let before = kept.size();
        let faults = kept.faults.clone();
        kept.operations = reduce(kept.operations, |operations| {
            breaks(&Kept {
                operations: operations.to_vec(),
                faults: faults.clone(),
            })
        });
        let operations = kept.operations.clone();
        kept.faults = reduce(kept.faults, |faults| {
            breaks(&Kept {
                operations: operations.clone(),
                faults: faults.to_vec(),
            })
        });
        if kept.size() == before {
            return kept;
        }
    }
}

/// Removes parts of a list while `enough` accepts the rest: first halves, and finally single elements.
fn reduce(mut list: Vec<usize>, enough: impl Fn(&[usize]) -> bool) -> Vec<usize> {
    if enough(&[]) {
        return Vec::new();
    }
    let mut part = list.len().div_ceil(2);
    while part > 0 {
        let mut at = 0;
        while at < list.len() {
            let mut rest = list.clone();
            rest.drain(at..list.len().min(at + part));
            if enough(&rest) {
                list = rest;
            } else {
                at += part;
            }
        }
        part = if part == 1 { 0 } else { part.div_ceil(2) };
    }
    list
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn needed_parts_of_a_plan_stay() {
        for needed in [vec![], vec![0], vec![3, 4], vec![0, 17, 99], vec![98, 99]] {
            let enough = |list: &[usize]| needed.iter().all(|one| list.contains(one));
            assert_eq!(reduce((0..100).collect(), enough), needed);
        }
    }
}
