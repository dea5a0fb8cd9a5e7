//! Log lines and spans about locks and nodes. They never contain passwords.

use core::panic::AssertUnwindSafe;
use core::time::Duration;
use std::io;
use std::panic::catch_unwind;

use quorlock_core::event::{Verdict, Warning};
use quorlock_core::{Event, Instant, Keys, NodeSet, Problem};
use tracing::field::{Empty, display};
use tracing::{Span, debug, debug_span, info, warn};

use crate::error::LostCause;
use crate::lock_state::LockState;
use crate::nodes::{AllNames, NodeNames, name_of, named};

/// The log target for changes of nodes. An application that shows them itself, through
/// [`Client::watch_nodes`](crate::Client::watch_nodes), can filter it out.
const NODES: &str = "quorlock_driver::nodes";

/// The target for the spans of calls. Callers create and close them, so they are part of the caller's trace. No span covers the whole
/// lease, because it would keep the caller's span open.
const CALLS: &str = "quorlock_driver::calls";

/// The most lines of one kind about single locks in a [`PERIOD`]. An outage hits all locks at once, and the client renews no lock
/// while it waits for the log.
const MOST_LINES: usize = 100;

const PERIOD: Duration = Duration::from_secs(10);

/// The note on the line that reaches the limit.
const LAST_LINE: &str = "for up to 10 s, further lines like this one have the level debug";

/// Counts the lines about single locks, for each kind of trouble.
#[derive(Debug, Default)]
pub(crate) struct LineCounts {
    failed_renewals: LineCount,
    losses: LineCount,
    late_releases: LineCount,
    unconfirmed_releases: LineCount,
}

#[derive(Debug, Default)]
struct LineCount {
    period_ends: Instant,
    lines: usize,
}

impl LineCount {
    /// Counts a line, and returns its number in the period.
    fn add(&mut self, now: Instant) -> usize {
        if self.period_ends <= now {
            (self.period_ends, self.lines) = (now + PERIOD, 0);
        }
        self.lines += 1;
        self.lines
    }
}

/// Logs a line at its level, or at `debug` if its number is above [`MOST_LINES`]. In `tracing`, a level must be a constant.
macro_rules! limited {
    ($number:expr, $level:ident!($($line:tt)*)) => {
        match $number {
            ..MOST_LINES => $level!($($line)*),
            MOST_LINES => $level!(note = LAST_LINE, $($line)*),
            _ => debug!($($line)*),
        }
    };
}

pub(crate) fn acquire_span(keys: &Keys) -> CallSpan {
    span(
        || debug_span!(target: CALLS, "quorlock.acquire", key = %keys, token = Empty, rounds = Empty, error = Empty),
    )
}

pub(crate) fn extend_span(keys: &Keys) -> CallSpan {
    span(|| debug_span!(target: CALLS, "quorlock.extend", key = %keys, error = Empty))
}

pub(crate) fn release_span(keys: &Keys) -> CallSpan {
    span(|| debug_span!(target: CALLS, "quorlock.release", key = %keys, verdict = Empty))
}

/// Creates a span, and catches a panic. `tracing-subscriber` panics if it is used in the destructor of a thread-local value, and that
/// would abort the process.
fn span(create: impl FnOnce() -> Span) -> CallSpan {
    CallSpan(catch_unwind(AssertUnwindSafe(create)).ok())
}

/// The span of a call. It catches the panics of a subscriber. After a panic in the drop of a span, Rust would leak the result of the
/// call. If that is a guard, the client would renew its lock without end.
pub(crate) struct CallSpan(Option<Span>);

impl CallSpan {
    pub(crate) fn record(&self, field: &str, value: impl tracing::Value) {
        guarded(|| _ = self.0.as_ref().map(|span| span.record(field, value)));
    }
}

impl Drop for CallSpan {
    fn drop(&mut self) {
        guarded(|| drop(self.0.take()));
    }
}

/// A caller has waited long for a lock that its own client holds.
pub(crate) fn own_lock(keys: &Keys) {
    const TEXT: &str = "still waiting for a lock that another guard of this client holds: if the \
                        waiting task has that guard, it waits for itself";
    guarded(|| warn!(key = %keys, "{TEXT}"));
}

/// Runs code that logs. A subscriber may panic, for example at a closed pipe, and that must not end all locks.
pub(crate) fn guarded(log: impl FnOnce()) {
    let _panic = catch_unwind(AssertUnwindSafe(log));
}

pub(crate) fn losses(
    all: impl IntoIterator<Item = (Keys, LostCause)>,
    counts: &mut LineCounts,
    now: Instant,
) {
    for (keys, cause) in all {
        let number = counts.losses.add(now);
        guarded(|| limited!(number, warn!(key = %keys, ?cause, "lock lost")));
    }
}

/// A job has succeeded, but its host can't confirm the mark on this node.
pub(crate) fn unread_mark(node: &str, problem: &Problem) {
    guarded(|| warn!(node, %problem, "the mark of the job can't be read"));
}

/// A connection has begun to fail to get new credentials.
pub(crate) fn login_failed(error: &io::Error) {
    guarded(
        || warn!(%error, "credentials not renewed; the connection keeps the old ones and asks again"),
    );
}

/// A sentinel has begun to fail while the client is connected to the primary.
pub(crate) fn sentinel_failed(error: &io::Error, was_last: bool) {
    guarded(|| {
        info!(%error, "a sentinel can't be used");
        if was_last {
            warn!(%error, "no sentinel can be used, so the client may miss a failover");
        }
    });
}

pub(crate) fn event(
    event: &Event,
    state: Option<&LockState>,
    names: &AllNames,
    counts: &mut LineCounts,
    now: Instant,
) {
    let key = || {
        state.map_or_else(
            || "(its guard was dropped)".to_owned(),
            |it| it.keys.to_string(),
        )
    };
    let errors = || {
        let errors = state.map(|state| state.read(|progress| progress.failures().errors.clone()));
        let errors = named(names, errors.unwrap_or_default()).into_iter();
        let errors: Vec<_> = errors
            .map(|(node, error)| format!("{node}: {error}"))
            .collect();
        (!errors.is_empty()).then(|| display(errors.join("; ")))
    };
    // the log leaves out a field that is `None`
    let list = |set: NodeSet| (!set.is_empty()).then(|| display(NodeNames::new(set, names)));
    match event {
        Event::Acquired(it) => debug!(
            key = %key(), owner = %it.owner, granted = list(it.granted), rounds = it.rounds,
            waited = ?it.waited, "lock acquired"
        ),
        Event::AcquireFailed(it) => {
            debug!(key = %key(), reason = ?it.reason, "lock not acquired");
        }
        Event::Extended(it) => {
            debug!(key = %key(), renewed = list(it.extended), repaired = list(it.repaired), "lease renewed");
        }
        Event::ExtendFailed(it) if it.in_a_row > 1 => {
            debug!(key = %key(), failed = list(it.failed), errors = errors(), "lease still not renewed");
        }
        Event::ExtendFailed(it) => {
            let is_held = state.is_some_and(|it| it.read(|progress| progress.ended.is_none()));
            let rest = if is_held {
                ", but the lock is not lost yet"
            } else {
                ""
            };
            limited!(
                counts.failed_renewals.add(now),
                warn!(
                    key = %key(), missing = list(it.missing), held_by_other = list(it.held_by_other),
                    failed = list(it.failed), errors = errors(), "lease not renewed{rest}"
                )
            );
        }
        Event::Inspected(it) => debug!(holder = ?it.holder(), "lock inspected"),
        // the task calls `losses` for it
        Event::Lost(_) => {}
        Event::Released(it) => match it.verdict {
            Verdict::Verified => debug!(key = %key(), "lock released"),
            Verdict::Unverified { .. } => {
                limited!(
                    counts.unconfirmed_releases.add(now),
                    info!(
                        key = %key(), unknown = list(it.report.unknown), errors = errors(),
                        "release not confirmed by a quorum yet"
                    )
                );
            }
            Verdict::ExpiredEarlier => {
                limited!(
                    counts.late_releases.add(now),
                    warn!(key = %key(), "lock had ended before the nodes executed its release")
                );
            }
        },
        Event::Node(it) => {
            let node = name_of(names, it.node);
            if let Some(warning) = &it.warning {
                warn!(target: NODES, node, "{warning}");
            }
            match &it.problem {
                None if matches!(
                    it.warning,
                    Some(Warning::Refuses(_) | Warning::TooFewReplicas { .. })
                ) => {}
                None => info!(target: NODES, node, "node votes"),
                Some(Problem::Connecting) => debug!(target: NODES, node, "connecting"),
                Some(problem) => warn!(target: NODES, node, %problem, "node does not vote"),
            }
        }
        Event::Closed(it) => {
            debug!(unconfirmed = list(it.unconfirmed), "client closed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_of_lines_starts_again_after_each_period() {
        let mut count = LineCount::default();
        let at = |seconds| Instant::since_origin(Duration::from_secs(seconds));
        let numbers = [3, 3, 12, 13, 22, 60].map(|it| count.add(at(it)));
        assert_eq!(numbers, [1, 2, 3, 1, 2, 1]);
    }
}
