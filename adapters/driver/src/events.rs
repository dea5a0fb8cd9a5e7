//! What happens to the locks and nodes of a client: a stream of events, and counters.

use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;
use core::{fmt, mem};
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Instant;

use quorlock_core::event::{AcquireFailure, Verdict};
use quorlock_core::{Event, FencingToken, Keys};

use crate::clock::CoreClock;
use crate::error::LostCause;
use crate::nodes::NodeStatus;
use crate::watched::{Wakers, Watched};

/// An item of [`Client::events`](crate::Client::events).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClientEvent {
    /// Something has happened to the lock with these keys.
    Lock(Keys, LockEvent),
    /// The reader was too slow, so this number of events is missing here. [`Client::metrics`](crate::Client::metrics) and
    /// [`Client::nodes`](crate::Client::nodes) are still right.
    Missed(u64),
    /// A node has changed. This is the state of all nodes, as from [`Client::nodes`](crate::Client::nodes). The end of the client
    /// does not count as a change.
    Nodes(Vec<NodeStatus>),
}

/// What has happened to a lock.
///
/// A valid request gets `Acquired`, `Contended` or `Failed`, unless its caller drops it first. Jobs and semaphores make several
/// requests in one call, and each of them has its own events.
///
/// Each `Acquired` is followed by one `Released` or `Dropped`, also after `Lost`. Do not match them by their keys: a key can be
/// acquired again while the guard of its lost lock still exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LockEvent {
    /// A quorum has granted the lock.
    #[non_exhaustive]
    Acquired {
        /// The fencing token; `None` with [`Fencing::Off`](crate::Fencing).
        token: Option<FencingToken>,
        /// The time since the request.
        waited: Duration,
    },
    /// The request has failed, because another owner had the lock.
    Contended,
    /// The lock has ended without a verdict: its guard was dropped or detached, or the client's runtime is gone.
    Dropped,
    /// The request has failed for another reason.
    Failed,
    /// The lock is lost.
    Lost(LostCause),
    /// The lock was released, with this verdict.
    Released(Verdict<Instant>),
    /// A renewal has failed. The lock is still held.
    RenewalFailed,
    /// The lease was renewed.
    Renewed,
}

impl LockEvent {
    /// What an event of the core means for its lock. `None` for a loss: `Shared::update_lock` reports that, because the holder
    /// may notice it first.
    pub(crate) fn of(event: &Event, clock: &CoreClock) -> Option<Self> {
        Some(match event {
            Event::Acquired(it) => Self::Acquired {
                token: it.token,
                waited: it.waited,
            },
            Event::AcquireFailed(it) if matches!(it.reason, AcquireFailure::Contended { .. }) => {
                Self::Contended
            }
            Event::AcquireFailed(_) => Self::Failed,
            Event::ExtendFailed(_) => Self::RenewalFailed,
            Event::Extended(_) => Self::Renewed,
            Event::Released(it) => Self::Released(clock.verdict(it.verdict)),
            Event::Closed(_) | Event::Inspected(_) | Event::Lost(_) | Event::Node(_) => {
                return None;
            }
        })
    }
}

/// The stream of [`Client::events`](crate::Client::events). It implements the trait `Stream` of the crate `futures`.
#[must_use = "events pile up unless they are read"]
pub struct Events {
    queue: Arc<Watched<Queue>>,
    /// Its entry among the wakers of the queue.
    waker: Option<u64>,
}

impl Events {
    /// The most events that wait for one reader. Further events replace the oldest ones.
    pub const CAPACITY: usize = 16_384;

    /// Waits for the next event. `None` after the last event of a closed client. Dropping this future loses no event.
    pub async fn next(&mut self) -> Option<ClientEvent> {
        poll_fn(|cx| self.poll(cx)).await
    }

    fn poll(&mut self, cx: &Context<'_>) -> Poll<Option<ClientEvent>> {
        self.queue.poll(cx, &mut self.waker, |queue| {
            if queue.missed > 0 {
                return Some(Some(ClientEvent::Missed(mem::take(&mut queue.missed))));
            }
            let event = queue.events.pop_front();
            (event.is_some() || queue.has_ended).then_some(event)
        })
    }
}

impl futures_util::Stream for Events {
    type Item = ClientEvent;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<ClientEvent>> {
        self.get_mut().poll(cx)
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        // the client may have the last reference to the queue, and must not drop a waker under its mutex
        self.queue.forget(self.waker);
    }
}

impl fmt::Debug for Events {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Events").finish_non_exhaustive()
    }
}

/// The events that one reader has not taken yet.
#[derive(Default)]
struct Queue {
    /// The number of events that were dropped before the first of `events`.
    missed: u64,
    events: VecDeque<ClientEvent>,
    has_ended: bool,
}

/// The queues of all [`Events`] of a client. Events are sent under the client's mutex, where no task may be woken. A channel
/// from a library would wake its reader at once.
#[derive(Default)]
pub(crate) struct Readers(Vec<Weak<Watched<Queue>>>);

impl Readers {
    /// Adds a reader, whose stream begins with the event `first`. Without one, the stream has ended.
    pub(crate) fn add(&mut self, first: Option<ClientEvent>) -> Events {
        let queue = Arc::new(Watched::new(Queue {
            has_ended: first.is_none(),
            events: first.into_iter().collect(),
            ..Queue::default()
        }));
        self.0.retain(|queue| queue.strong_count() > 0);
        self.0.push(Arc::downgrade(&queue));
        Events { queue, waker: None }
    }

    /// Gives each reader an event. Calls `event` only if there are readers.
    pub(crate) fn send(&self, wakers: &mut Wakers, event: impl Fn() -> ClientEvent) {
        if self.0.is_empty() {
            return;
        }
        self.change(wakers, |queue| {
            if queue.events.len() >= Events::CAPACITY {
                queue.events.pop_front();
                queue.missed += 1;
            }
            queue.events.push_back(event());
        });
    }

    /// Ends all streams after the events that they have.
    pub(crate) fn end(&mut self, wakers: &mut Wakers) {
        mem::take(self).change(wakers, |queue| queue.has_ended = true);
    }

    fn change(&self, wakers: &mut Wakers, change: impl Fn(&mut Queue)) {
        for queue in self.0.iter().filter_map(Weak::upgrade) {
            queue.update(wakers, &change);
        }
    }
}

/// What a client has done since it was built; see [`Client::metrics`](crate::Client::metrics). The counters never fall.
///
/// `Display` writes them in the text format of Prometheus. The names will not change:
///
/// ```text
/// quorlock_acquired_total 17
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Metrics {
    /// Locks that the client has acquired.
    pub acquired: u64,
    /// The total time that the client waited for them.
    pub waited: Duration,
    /// Requests that failed because another owner had the lock, including the tries of waiting semaphores.
    pub contended: u64,
    /// Requests that failed for another reason. Requests that the caller drops do not count.
    pub failed: u64,
    /// Renewals that succeeded.
    pub renewed: u64,
    /// Renewals that failed. The lock was still held.
    pub renewals_failed: u64,
    /// Locks that the client knew to be lost before their release.
    pub lost: u64,
    /// Releases that a quorum has confirmed.
    pub released: u64,
    /// Releases that too few nodes have confirmed in time.
    pub unverified: u64,
    /// Releases of locks that were lost before, or whose lease ended while the nodes delayed or refused the release. Such a lock
    /// also counts as `lost` if the client knew of the loss before the release.
    pub expired: u64,
    /// Locks that have ended without a verdict, usually because their guards were dropped.
    pub dropped: u64,
}

impl Metrics {
    /// The number of locks that are held now. A lost lock counts until its guard is released or dropped.
    #[must_use]
    pub const fn held(&self) -> u64 {
        let ended = self.released + self.unverified + self.expired + self.dropped;
        self.acquired.saturating_sub(ended)
    }

    pub(crate) fn count(&mut self, event: LockEvent) {
        match event {
            LockEvent::Acquired { waited, .. } => {
                self.acquired += 1;
                self.waited += waited;
            }
            LockEvent::Contended => self.contended += 1,
            LockEvent::Dropped => self.dropped += 1,
            LockEvent::Failed => self.failed += 1,
            LockEvent::Lost(_) => self.lost += 1,
            LockEvent::Released(Verdict::ExpiredEarlier) => self.expired += 1,
            LockEvent::Released(Verdict::Unverified { .. }) => self.unverified += 1,
            LockEvent::Released(Verdict::Verified) => self.released += 1,
            LockEvent::RenewalFailed => self.renewals_failed += 1,
            LockEvent::Renewed => self.renewed += 1,
        }
    }
}

impl fmt::Display for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let waited = self.waited.as_secs_f64();
        let counters: [(&str, &str, &dyn fmt::Display); 11] = [
            ("acquired", "Locks acquired.", &self.acquired),
            ("contended", "Requests for held locks.", &self.contended),
            ("failed", "Other failed requests.", &self.failed),
            ("renewed", "Renewed leases.", &self.renewed),
            ("renewals_failed", "Failed renewals.", &self.renewals_failed),
            ("lost", "Locks lost while held.", &self.lost),
            ("released", "Confirmed releases.", &self.released),
            ("unverified", "Unconfirmed releases.", &self.unverified),
            ("expired", "Releases of lost locks.", &self.expired),
            ("dropped", "Locks ended without a verdict.", &self.dropped),
            ("waited_seconds", "Time waited for locks.", &waited),
        ];
        for (name, help, value) in counters {
            writeln!(f, "# HELP quorlock_{name}_total {help}")?;
            writeln!(f, "# TYPE quorlock_{name}_total counter")?;
            writeln!(f, "quorlock_{name}_total {value}")?;
        }
        writeln!(f, "# HELP quorlock_held Locks held now.")?;
        writeln!(f, "# TYPE quorlock_held gauge")?;
        writeln!(f, "quorlock_held {}", self.held())
    }
}

#[cfg(test)]
mod tests {
    use std::task::Wake;

    use super::*;

    #[test]
    fn a_reader_drops_its_own_waker_even_while_the_client_uses_its_queue() {
        struct Task;
        #[expect(clippy::manual_noop_waker, reason = "the test counts its references")]
        impl Wake for Task {
            fn wake(self: Arc<Self>) {}
        }
        let task = Arc::new(Task);
        let mut events = Events {
            queue: Arc::default(),
            waker: None,
        };
        let _in_client = Arc::clone(&events.queue);
        let polled = events.poll(&Context::from_waker(&Arc::clone(&task).into()));
        assert_eq!((polled, Arc::strong_count(&task)), (Poll::Pending, 2));
        drop(events);
        assert_eq!(Arc::strong_count(&task), 1);
    }
}
