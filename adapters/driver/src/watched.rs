//! How threads share a value: mutexes, and values that futures can wait on.

use core::fmt;
use core::future::{Future, poll_fn};
use core::mem::{self, DropGuard};
use core::task::{Context, Poll, Waker};
use std::panic::catch_unwind;
use std::sync::{Mutex, MutexGuard, PoisonError, TryLockError};

use smallvec::SmallVec;

/// Locks a mutex, even if it is poisoned. Our own code does not panic under a mutex, but the socket of a runtime may. If that
/// panic ends the client's task, its drop still needs the mutexes to tell all callers.
pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Like [`locked`], but `None` if another thread holds the mutex.
pub(crate) fn try_locked<T>(mutex: &Mutex<T>) -> Option<MutexGuard<'_, T>> {
    match mutex.try_lock() {
        Ok(guard) => Some(guard),
        Err(TryLockError::Poisoned(error)) => Some(error.into_inner()),
        Err(TryLockError::WouldBlock) => None,
    }
}

/// Tasks to wake. Usually one or two.
pub(crate) type Wakers = SmallVec<Waker, 2>;

/// Wakes tasks. The caller must not hold a mutex.
pub(crate) fn wake(wakers: &mut Wakers) {
    wakers.drain(..).for_each(wake_one);
}

/// Wakes a task. A waker is foreign code, and its panic must not end the client or keep other tasks from waking.
pub(crate) fn wake_one(waker: Waker) {
    let _panic = catch_unwind(|| waker.wake());
}

/// A value, with the wakers of the futures that wait for it to change.
#[derive(Default)]
pub(crate) struct Watched<S> {
    inner: Mutex<Contents<S>>,
}

#[derive(Default)]
struct Contents<S> {
    value: S,
    /// Boxed, because every lock has a `Watched`, and most never have a waiter.
    waiting: Option<Box<Waiting>>,
}

#[derive(Default)]
struct Waiting {
    /// One entry for each waiting future. So a future that is polled by several tasks, or dropped, leaves nothing behind.
    /// The entries are sorted by their numbers, because thousands of futures may wait for the end of one client.
    wakers: SmallVec<(u64, Waker), 1>,
    next: u64,
}

impl Waiting {
    fn position(&self, entry: u64) -> Option<usize> {
        self.wakers.binary_search_by_key(&entry, |(id, _)| *id).ok()
    }
}

impl<S> Watched<S> {
    pub(crate) const fn new(value: S) -> Self {
        let inner = Mutex::new(Contents {
            value,
            waiting: None,
        });
        Self { inner }
    }

    pub(crate) fn read<T>(&self, look: impl FnOnce(&S) -> T) -> T {
        look(&self.lock().value)
    }

    /// Changes the value, and moves the wakers of all waiting futures to `wakers`. The caller must wake them without holding
    /// a mutex, because that may run foreign code.
    pub(crate) fn update<T>(&self, wakers: &mut Wakers, change: impl FnOnce(&mut S) -> T) -> T {
        let mut inner = self.lock();
        if let Some(waiting) = &mut inner.waiting {
            wakers.extend(waiting.wakers.drain(..).map(|(_, waker)| waker));
        }
        change(&mut inner.value)
    }

    /// Changes the value, and wakes all waiting futures. The caller must not hold a mutex.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut S) -> T) -> T {
        let mut wakers = Wakers::new();
        let result = self.update(&mut wakers, change);
        wake(&mut wakers);
        result
    }

    /// Waits until `check` returns a value. It runs at each poll, and each change wakes the future.
    pub(crate) fn wait<T>(
        &self,
        mut check: impl FnMut(&S) -> Option<T>,
    ) -> impl Future<Output = T> {
        // dropping the future removes its waker
        let mut entry = DropGuard::new(None, |entry| self.forget(entry));
        poll_fn(move |cx| self.poll(cx, &mut entry, |value| check(value)))
    }

    /// Returns the value of `check`, or stores the waker until the next change. `entry` names this waker, and is `None` at first.
    /// Pass it to [`forget`](Self::forget) in the end.
    pub(crate) fn poll<T>(
        &self,
        cx: &Context<'_>,
        entry: &mut Option<u64>,
        check: impl FnOnce(&mut S) -> Option<T>,
    ) -> Poll<T> {
        // Cloned before the mutex is locked and dropped after it is released, because both may run foreign code.
        let mut waker = cx.waker().clone();
        let mut inner = self.lock();
        if let Some(found) = check(&mut inner.value) {
            return Poll::Ready(found);
        }
        let waiting = inner.waiting.get_or_insert_default();
        let position = entry.and_then(|id| waiting.position(id));
        if let Some((_, known)) = position.and_then(|it| waiting.wakers.get_mut(it)) {
            mem::swap(known, &mut waker);
        } else {
            // a future that was woken gets a new number, so that the entries stay sorted
            waiting.next += 1;
            *entry = Some(waiting.next);
            waiting.wakers.push((waiting.next, waker));
        }
        Poll::Pending
    }

    /// Removes the waker of a future that is dropped.
    pub(crate) fn forget(&self, entry: Option<u64>) {
        let Some(id) = entry else { return };
        let mut inner = self.lock();
        let waker = inner.waiting.as_mut().and_then(|it| {
            let position = it.position(id)?;
            Some(it.wakers.remove(position))
        });
        drop(inner);
        drop(waker);
    }

    fn lock(&self) -> MutexGuard<'_, Contents<S>> {
        locked(&self.inner)
    }
}

impl<S: fmt::Debug> fmt::Debug for Watched<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // the writer may block, so it must not run under the mutex
        f.write_str(&self.read(|value| format!("{value:?}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::pin::{Pin, pin};

    fn poll<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
        future.poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_change_wakes_and_the_check_decides() {
        let watched = Watched::new(0);
        let mut wakers = Wakers::new();
        let mut wait = pin!(watched.wait(|value| (*value > 1).then_some(*value)));
        assert_eq!(poll(wait.as_mut()), Poll::Pending);
        watched.update(&mut wakers, |value| *value = 1);
        assert_eq!(wakers.len(), 1);
        assert_eq!(poll(wait.as_mut()), Poll::Pending);
        watched.update(&mut wakers, |value| *value = 2);
        assert_eq!(wakers.len(), 2);
        assert_eq!(poll(wait.as_mut()), Poll::Ready(2));
    }

    #[test]
    fn futures_find_their_entries_in_any_order() {
        let watched = Watched::new(());
        let wakers = || watched.lock().waiting.as_ref().map(|it| it.wakers.len());
        let mut waits = Vec::from([(); 8].map(|()| watched.wait(|()| None::<()>)));
        while !waits.is_empty() {
            for _ in 0..2 {
                for wait in &mut waits {
                    assert_eq!(poll(Pin::new(wait)), Poll::Pending);
                }
                assert_eq!(wakers(), Some(waits.len()));
            }
            drop(waits.remove(0));
            assert_eq!(wakers(), Some(waits.len()));
            watched.change(|()| {});
            waits.reverse();
        }
    }

    #[test]
    fn neither_repeated_polls_nor_dropped_futures_pile_up() {
        let watched = Watched::new(());
        let wakers = || watched.lock().waiting.as_ref().map(|it| it.wakers.len());
        for _ in 0..3 {
            let mut wait = watched.wait(|()| None::<()>);
            for _ in 0..3 {
                assert_eq!(poll(Pin::new(&mut wait)), Poll::Pending);
            }
            assert_eq!(wakers(), Some(1));
            drop(wait);
            assert_eq!(wakers(), Some(0));
        }
    }
}
