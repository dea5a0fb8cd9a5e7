//! A value that futures can wait on.

use core::fmt;
use core::future::Future;
use core::mem;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use smallvec::SmallVec;

/// Tasks to wake. Usually one or two.
pub(crate) type Wakers = SmallVec<[Waker; 2]>;

/// Wakes tasks. The caller must not hold a mutex.
pub(crate) fn wake(wakers: &mut Wakers) {
    for waker in wakers.drain(..) {
        waker.wake();
    }
}

/// A value, with the wakers of the futures that wait for it to change.
pub(crate) struct Watched<S> {
    inner: Mutex<Contents<S>>,
}

struct Contents<S> {
    value: S,
    /// One entry for each waiting future. So a future that is polled by several tasks, or dropped, leaves nothing behind.
    wakers: SmallVec<[(u64, Waker); 1]>,
    next: u64,
}

impl<S> Watched<S> {
    pub(crate) const fn new(value: S) -> Self {
        let inner = Contents {
            value,
            wakers: SmallVec::new_const(),
            next: 0,
        };
        Self {
            inner: Mutex::new(inner),
        }
    }

    pub(crate) fn read<T>(&self, look: impl FnOnce(&S) -> T) -> T {
        look(&self.lock().value)
    }

    /// Changes the value, and moves the wakers of all waiting futures to `wakers`. The caller must wake them without holding
    /// a mutex, because that may run foreign code.
    pub(crate) fn update(&self, wakers: &mut Wakers, change: impl FnOnce(&mut S)) {
        let mut inner = self.lock();
        change(&mut inner.value);
        wakers.extend(inner.wakers.drain(..).map(|(_, waker)| waker));
    }

    /// Changes the value, and wakes all waiting futures. The caller must not hold a mutex.
    pub(crate) fn change(&self, change: impl FnOnce(&mut S)) {
        let mut wakers = Wakers::new();
        self.update(&mut wakers, change);
        wake(&mut wakers);
    }

    /// Waits until `check` returns a value. It runs at each poll, and each change wakes the future.
    pub(crate) fn wait<T, F>(self: &Arc<Self>, check: F) -> WaitUntil<S, F>
    where
        F: FnMut(&S) -> Option<T> + Unpin,
    {
        WaitUntil {
            watched: Arc::clone(self),
            registration: None,
            check,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Contents<S>> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<S: Default> Default for Watched<S> {
    fn default() -> Self {
        Self::new(S::default())
    }
}

impl<S: fmt::Debug> fmt::Debug for Watched<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.read(|value| value.fmt(f))
    }
}

/// The future of [`Watched::wait`].
pub(crate) struct WaitUntil<S, F> {
    watched: Arc<Watched<S>>,
    registration: Option<u64>,
    check: F,
}

impl<S, F, T> Future for WaitUntil<S, F>
where
    F: FnMut(&S) -> Option<T> + Unpin,
{
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let this = &mut *self;
        // Cloned before the mutex is locked and dropped after it is released, because both may run foreign code.
        let mut waker = cx.waker().clone();
        let mut inner = this.watched.lock();
        if let Some(found) = (this.check)(&inner.value) {
            drop(inner);
            return Poll::Ready(found);
        }
        let id = *this.registration.get_or_insert_with(|| {
            inner.next += 1;
            inner.next
        });
        match inner.wakers.iter_mut().find(|(known, _)| *known == id) {
            Some((_, known)) => mem::swap(known, &mut waker),
            None => inner.wakers.push((id, waker.clone())),
        }
        drop(inner);
        Poll::Pending
    }
}

impl<S, F> Drop for WaitUntil<S, F> {
    fn drop(&mut self) {
        let Some(id) = self.registration else { return };
        let mut inner = self.watched.lock();
        let position = inner.wakers.iter().position(|(known, _)| *known == id);
        let waker = position.map(|position| inner.wakers.swap_remove(position));
        drop(inner);
        drop(waker);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::pin::pin;

    fn poll<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
        future.poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_change_wakes_and_the_check_decides() {
        let watched = Arc::new(Watched::new(0));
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
    fn neither_repeated_polls_nor_dropped_futures_pile_up() {
        let watched = Arc::new(Watched::new(()));
        for _ in 0..3 {
            let mut wait = watched.wait(|()| None::<()>);
            for _ in 0..3 {
                assert_eq!(poll(Pin::new(&mut wait)), Poll::Pending);
            }
            assert_eq!(watched.lock().wakers.len(), 1);
            drop(wait);
            assert_eq!(watched.lock().wakers.len(), 0);
        }
    }
}
