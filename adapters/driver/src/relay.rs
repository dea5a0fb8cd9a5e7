//! Wakes many callers at little cost: the client's task wakes the first one, and that one wakes the others.
//!
//! To wake a task on another thread may take a system call. With a thousand busy callers, these calls took a third of the
//! client's processor time. Callers usually share their threads, so they can wake each other without one.
//!
//! The first caller may never run, because its future was dropped or its thread is blocked. Then the client's task wakes the
//! others after [`PATIENCE`]. Only grants and releases take this way. The task itself reports a lease that is lost.

use core::task::Waker;
use core::time::Duration;
use std::collections::VecDeque;
use std::sync::Mutex;

use quorlock_core::Instant;

use crate::mutex::locked;
use crate::watched::{Wakers, wake};

/// The client's task wakes up to this many callers itself.
const DIRECT: usize = 4;

/// How long a caller may wait for another caller to wake it.
const PATIENCE: Duration = Duration::from_millis(1);

/// Callers that have a result and are not woken yet.
#[derive(Debug, Default)]
pub(crate) struct Relay {
    /// With the latest time to wake each of them, the earliest first.
    waiting: Mutex<VecDeque<(Instant, Waker)>>,
}

impl Relay {
    /// Wakes these callers, or only the first one if they are many. Also wakes earlier callers that are overdue.
    pub(crate) fn start(&self, callers: &mut Wakers, now: Instant) {
        if self.deadline().is_some_and(|at| at <= now) {
            self.wake_all();
        }
        if callers.len() > DIRECT {
            let deadline = now + PATIENCE;
            let others = callers.drain(1..).map(|waker| (deadline, waker));
            locked(&self.waiting).extend(others);
        }
        wake(callers);
    }

    /// Wakes all waiting callers. A caller does this when it has learned of its grant or release.
    pub(crate) fn wake_all(&self) {
        // the closure releases the mutex before the waker runs
        let next = || locked(&self.waiting).pop_front();
        while let Some((_, waker)) = next() {
            waker.wake();
        }
    }

    /// When the client's task must call [`start`](Self::start) again.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        locked(&self.waiting).front().map(|(at, _)| *at)
    }
}
