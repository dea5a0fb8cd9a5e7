//! A stream of what happens to the locks and nodes of a client, for your own metrics and alarms.

use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use core::{fmt, mem};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, Weak};
use std::time::Instant;

use quorlock_core::event::{AcquireFailure, Verdict};
use quorlock_core::{Event, FencingToken, Keys};

use crate::clock::CoreClock;
use crate::error::LostCause;
use crate::mutex::locked;
use crate::nodes::NodeStatus;
use crate::watched::Wakers;

/// An item of [`Client::events`](crate::Client::events).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClientEvent {
    /// Something has happened to the lock with these keys.
    Lock(Keys, LockEvent),
    /// The reader was too slow, so this number of events is missing here.
    Missed(u64),
    /// The new state of a node.
    Node(NodeStatus),
}

/// What has happened to a lock. A request gets `Acquired`, `Contended` or `Failed`, unless its caller drops it first. Each
/// `Acquired` is followed by one `Released` or `Dropped`, unless the stream ends first.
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
    /// The guard was dropped or detached, so there is no verdict.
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
    /// What an event of the core means for its lock. `None` for a loss: the holder may notice it before the core does.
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
pub struct Events(Arc<Mutex<Queue>>);

impl Events {
    /// The most events that wait for one reader. Further events replace the oldest ones.
    pub const CAPACITY: usize = 16_384;

    /// Waits for the next event. `None` after the last event of a closed client. Dropping this future loses no event.
    pub async fn next(&mut self) -> Option<ClientEvent> {
        poll_fn(|cx| self.poll(cx)).await
    }

    fn poll(&self, cx: &Context<'_>) -> Poll<Option<ClientEvent>> {
        // Wakers are cloned and dropped outside of the mutex, because both may run foreign code.
        let mut waker = Some(cx.waker().clone());
        let mut queue = locked(&self.0);
        if queue.missed > 0 {
            return Poll::Ready(Some(ClientEvent::Missed(mem::take(&mut queue.missed))));
        }
        let event = queue.events.pop_front();
        if event.is_some() || queue.has_ended {
            return Poll::Ready(event);
        }
        mem::swap(&mut queue.waker, &mut waker);
        Poll::Pending
    }
}

impl futures_util::Stream for Events {
    type Item = ClientEvent;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<ClientEvent>> {
        self.poll(cx)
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
    waker: Option<Waker>,
}

/// The queues of all [`Events`] of a client. This is not a channel from a library, because a channel wakes its reader at once, and
/// the client reports events under its mutex.
#[derive(Default)]
pub(crate) struct Readers(Vec<Weak<Mutex<Queue>>>);

impl Readers {
    /// Adds a reader, whose stream begins with the states of the `nodes`.
    pub(crate) fn add(&mut self, nodes: Vec<NodeStatus>, has_ended: bool) -> Events {
        let queue = Arc::new(Mutex::new(Queue {
            events: nodes.into_iter().map(ClientEvent::Node).collect(),
            has_ended,
            ..Queue::default()
        }));
        self.0.retain(|queue| queue.strong_count() > 0);
        self.0.push(Arc::downgrade(&queue));
        Events(queue)
    }

    /// Gives each reader an event. Calls `event` only if there are readers.
    pub(crate) fn send(&self, wakers: &mut Wakers, event: impl Fn() -> ClientEvent) {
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
            let mut queue = locked(&queue);
            change(&mut queue);
            wakers.extend(queue.waker.take());
        }
    }
}
