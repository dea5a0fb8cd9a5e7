//! What the client knows about one lock: its validity, its renewals, and why it has ended.

use core::time::Duration;

use quorlock_core::event::ExtendFailed;
use quorlock_core::{Event, Instant, Keys, LockId, NodeId, ServerError, Ttl};

use crate::error::LostCause;
use crate::watched::{Wakers, Watched};

/// One lock from its request to its release, shared by the client's task and the tasks that use the lock.
#[derive(Debug)]
pub(crate) struct LockState {
    pub(crate) keys: Keys,
    pub(crate) progress: Watched<LockProgress>,
}

/// What the client knows about a lock.
#[derive(Debug)]
pub(crate) struct LockProgress {
    /// The core's name for the lock. Until the core has accepted the request, a placeholder that matches no lock.
    pub(crate) id: LockId,
    /// The end of validity; `NEVER` until the lock is granted.
    pub(crate) valid_until: Instant,
    /// The length of the lease that was last requested.
    pub(crate) ttl: Ttl,
    /// An eighth of the validity that was left after the last grant or renewal, in milliseconds. A `u16` keeps each lock small.
    longest_notice_ms: u16,
    /// Why the lock has ended, perhaps before it was granted.
    pub(crate) ended: Option<LostCause>,
    /// The loss of the lock is in the log and the metrics.
    is_loss_reported: bool,
    /// The number of renewals that succeeded.
    pub(crate) extended: u64,
    /// Boxed, because most locks have none.
    failures: Option<Box<LockFailures>>,
}

/// The renewals of a lock that have failed, and the errors of its release.
#[derive(Debug, Default)]
pub(crate) struct LockFailures {
    /// The number of renewals that failed.
    count: u64,
    /// The failure of the last renewal, if it failed.
    pub(crate) renewal: Option<ExtendFailed>,
    /// The error replies of servers to that renewal, or to the release.
    pub(crate) errors: Vec<(NodeId, ServerError)>,
}

impl LockState {
    pub(crate) fn new(keys: Keys, ttl: Ttl) -> Self {
        let progress = Watched::new(LockProgress {
            id: LockId::from_bits(u64::MAX),
            valid_until: Instant::NEVER,
            ttl,
            longest_notice_ms: 0,
            ended: None,
            is_loss_reported: false,
            extended: 0,
            failures: None,
        });
        Self { keys, progress }
    }

    pub(crate) fn read<T>(&self, look: impl FnOnce(&LockProgress) -> T) -> T {
        self.progress.read(look)
    }

    pub(crate) fn id(&self) -> LockId {
        self.read(|progress| progress.id)
    }

    /// Ends the lock for a reason that the core does not know.
    pub(crate) fn end(&self, cause: LostCause, wakers: &mut Wakers) {
        self.progress.update(wakers, |progress| progress.end(cause));
    }

    /// Like [`end`](Self::end), but wakes the waiting tasks itself. The caller must not hold a mutex.
    pub(crate) fn end_and_wake(&self, cause: LostCause) {
        self.progress.change(|progress| progress.end(cause));
    }
}

impl LockProgress {
    /// Notes an event of this lock. `errors` are the replies of the servers that caused the event.
    pub(crate) fn apply(
        &mut self,
        now: Instant,
        event: &Event,
        errors: Vec<(NodeId, ServerError)>,
    ) {
        match event {
            Event::Acquired(acquired) => self.set_validity(now, acquired.valid_until),
            Event::Extended(extended) => {
                self.set_validity(now, extended.valid_until);
                self.extended += 1;
                if let Some(failures) = &mut self.failures {
                    failures.renewal = None;
                }
            }
            Event::ExtendFailed(failed) => {
                let failures = self.failures.get_or_insert_default();
                failures.count += 1;
                failures.renewal = Some(failed.clone());
                failures.errors = errors;
            }
            Event::Lost(lost) => self.end(lost.cause.into()),
            Event::Released(_) => {
                self.end(LostCause::Released);
                if self.failures.is_some() || !errors.is_empty() {
                    self.failures.get_or_insert_default().errors = errors;
                }
            }
            Event::AcquireFailed(_) | Event::Closed(_) | Event::Inspected(_) | Event::Node(_) => {}
        }
    }

    fn set_validity(&mut self, now: Instant, until: Instant) {
        self.valid_until = until;
        let eighth_ms = until.as_nanos().saturating_sub(now.as_nanos()) / 8_000_000;
        self.longest_notice_ms = u16::try_from(eighth_ms).unwrap_or(u16::MAX);
    }

    pub(crate) fn was_granted(&self) -> bool {
        self.valid_until != Instant::NEVER
    }

    /// The holder is told of a loss at most this long before the end of validity.
    pub(crate) fn longest_notice(&self) -> Duration {
        Duration::from_millis(self.longest_notice_ms.into())
    }

    /// Ends the lock. Only the first cause counts.
    pub(crate) fn end(&mut self, cause: LostCause) {
        self.ended.get_or_insert(cause);
    }

    /// Like [`end`](Self::end), but a lock whose validity is over by `now` has expired first. Returns the cause that counts.
    pub(crate) fn end_at(&mut self, now: Instant, cause: LostCause) -> LostCause {
        let cause = self.lost(now).unwrap_or(cause);
        self.end(cause);
        cause
    }

    /// Returns why the lock has ended by `now`, if it has. A request that the nodes have refused does not count as ended.
    pub(crate) fn lost(&self, now: Instant) -> Option<LostCause> {
        let expired = (self.valid_until <= now).then_some(LostCause::Expired);
        self.ended.or(expired)
    }

    /// Returns the cause if it is a loss. It does so only once, so that each loss is reported once.
    pub(crate) fn first_loss(&mut self, cause: Option<LostCause>) -> Option<LostCause> {
        let loss = cause.filter(|cause| cause.is_loss() && !self.is_loss_reported);
        self.is_loss_reported |= loss.is_some();
        loss
    }

    /// The number of renewals that succeeded or failed.
    pub(crate) fn decided(&self) -> u64 {
        self.extended + self.failures().count
    }

    pub(crate) fn failures(&self) -> &LockFailures {
        static NONE: LockFailures = LockFailures {
            count: 0,
            renewal: None,
            errors: Vec::new(),
        };
        self.failures.as_deref().unwrap_or(&NONE)
    }
}
