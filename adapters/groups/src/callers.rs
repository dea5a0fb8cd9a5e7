//! A queue of callers, in which only the first few may act.

use core::future::poll_fn;
use core::hash::{BuildHasher, BuildHasherDefault, Hash};
use core::task::{Poll, Waker};
use std::collections::BTreeMap;
use std::hash::DefaultHasher;
use std::panic::catch_unwind;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The callers of a queue by their numbers, with the wakers of those that wait to get to the front.
type Callers = BTreeMap<u64, Option<Waker>>;

/// The queues of this process that have callers, by their ids.
static QUEUES: Mutex<BTreeMap<u64, Callers>> = Mutex::new(BTreeMap::new());

fn queues() -> MutexGuard<'static, BTreeMap<u64, Callers>> {
    QUEUES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Callers in the order of their arrival.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallerQueue {
    /// The hash of its name.
    id: u64,
    /// How many callers are at the front.
    front: usize,
}

/// The place of a caller in a queue. Dropping it leaves the queue.
pub(crate) struct QueuedCaller {
    queue: CallerQueue,
    number: u64,
}

impl CallerQueue {
    /// The queue with this name. All callers of the process that use the same name are in one queue.
    pub(crate) fn named(name: impl Hash, front: usize) -> Self {
        let id = BuildHasherDefault::<DefaultHasher>::new().hash_one(name);
        Self { id, front }
    }

    /// Takes the last place.
    pub(crate) fn join(self) -> QueuedCaller {
        let mut queues = queues();
        let callers = queues.entry(self.id).or_default();
        let number = callers.last_key_value().map_or(0, |(last, _)| last + 1);
        callers.insert(number, None);
        QueuedCaller {
            queue: self,
            number,
        }
    }
}

impl QueuedCaller {
    /// Waits until this place is at the front. Only one task may wait for a place.
    pub(crate) async fn at_front(&self) {
        poll_fn(|cx| {
            // Wakers are cloned and dropped without the mutex, because both may run foreign code.
            let waker = cx.waker().clone();
            let mut queues = queues();
            let callers = queues.entry(self.queue.id).or_default();
            let first_behind = callers.keys().nth(self.queue.front);
            if first_behind.is_none_or(|first| self.number < *first) {
                return Poll::Ready(());
            }
            let former = callers.insert(self.number, Some(waker));
            drop((queues, former));
            Poll::Pending
        })
        .await;
    }
}

impl Drop for QueuedCaller {
    fn drop(&mut self) {
        let mut queues = queues();
        let callers = queues.entry(self.queue.id).or_default();
        let own = callers.remove(&self.number);
        // only the last caller at the front can be new there
        let last = callers.values_mut().nth(self.queue.front.saturating_sub(1));
        let next = last.and_then(Option::take);
        if callers.is_empty() {
            queues.remove(&self.queue.id);
        }
        drop((queues, own));
        if let Some(next) = next {
            // a panic would unwind through our caller, and leak the permit that it is about to return
            let _panic = catch_unwind(|| next.wake());
        }
    }
}

#[cfg(test)]
mod tests {
    use core::pin::pin;
    use core::task::Context;
    use std::sync::Arc;
    use std::task::Wake;

    use super::*;

    #[test]
    fn a_queue_ends_with_its_last_caller() {
        let queue = CallerQueue::named("ends", 1);
        let (first, second) = (queue.join(), queue.join());
        drop(first);
        assert!(queues().contains_key(&queue.id));
        drop(second);
        assert!(!queues().contains_key(&queue.id));
    }

    #[test]
    fn a_waker_that_panics_does_not_harm_the_caller_before_it() {
        struct Faulty;
        impl Wake for Faulty {
            #[expect(clippy::panic, reason = "the fault under test")]
            fn wake(self: Arc<Self>) {
                panic!("a faulty waker");
            }
        }
        let queue = CallerQueue::named("panics", 1);
        let (first, second) = (queue.join(), queue.join());
        let waker = Arc::new(Faulty).into();
        let mut cx = Context::from_waker(&waker);
        assert!(pin!(second.at_front()).poll(&mut cx).is_pending());
        drop(first);
        assert!(pin!(second.at_front()).poll(&mut cx).is_ready());
    }
}
