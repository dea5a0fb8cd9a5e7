//! A queue of callers, in which only the first few may act.

use core::future::poll_fn;
use core::task::{Poll, Waker};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Callers in the order of their arrival.
#[derive(Debug)]
pub(crate) struct CallerQueue {
    /// How many callers are at the front.
    front: usize,
    /// The callers by their numbers, with the wakers of those that wait to get to the front.
    callers: Mutex<BTreeMap<u64, Option<Waker>>>,
}

/// The place of a caller in a queue. Dropping it leaves the queue.
pub(crate) struct QueuedCaller<'a> {
    queue: &'a CallerQueue,
    number: u64,
}

impl CallerQueue {
    pub(crate) const fn new(front: usize) -> Self {
        Self {
            front,
            callers: Mutex::new(BTreeMap::new()),
        }
    }

    /// Takes the last place.
    pub(crate) fn join(&self) -> QueuedCaller<'_> {
        let mut callers = self.callers();
        let number = callers.last_key_value().map_or(0, |(last, _)| last + 1);
        callers.insert(number, None);
        QueuedCaller {
            queue: self,
            number,
        }
    }

    fn callers(&self) -> MutexGuard<'_, BTreeMap<u64, Option<Waker>>> {
        self.callers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl QueuedCaller<'_> {
    /// Waits until this place is at the front. Only one task may wait for a place.
    pub(crate) async fn at_front(&self) {
        poll_fn(|cx| {
            // Wakers are cloned and dropped without the mutex, because both may run foreign code.
            let waker = cx.waker().clone();
            let mut callers = self.queue.callers();
            let first_behind = callers.keys().nth(self.queue.front);
            if first_behind.is_none_or(|first| self.number < *first) {
                return Poll::Ready(());
            }
            let former = callers.insert(self.number, Some(waker));
            drop((callers, former));
            Poll::Pending
        })
        .await;
    }
}

impl Drop for QueuedCaller<'_> {
    fn drop(&mut self) {
        let mut callers = self.queue.callers();
        let own = callers.remove(&self.number);
        // only the last caller at the front can be new there
        let last = callers.values_mut().nth(self.queue.front.saturating_sub(1));
        let next = last.and_then(Option::take);
        drop((callers, own));
        if let Some(next) = next {
            next.wake();
        }
    }
}
