//! How callers and the client's task pass work to each other: submissions go in, and outcomes come out.
//!
//! ```text
//! caller ─> Inbox ─> the client's task ─> Outcomes ─> caller
//! ```
//!
//! If there are many callers, each one only leaves its submission in the inbox, and the task passes all of them to the core. So
//! callers do not wait for the mutex of the core while the task reads replies.
//!
//! An outcome is large, and is needed only until its caller has read it. So the outcomes of all locks share one table, and a
//! held lock needs no room for one.

use core::task::{Context, Poll, Waker};
use core::time::Duration;
use core::{mem, ptr};
use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Mutex};

use quorlock_core::event::{AcquireFailed, Acquired, Released};
use quorlock_core::{AcquireRequest, Instant, LockId, RequestError};
use rustc_hash::FxHashMap;

use crate::lock_state::LockState;
use crate::watched::{Wakers, locked, wake, wake_one};

/// What a caller wants from the core. The caller then waits for the [`Outcome`] of its lock.
pub(crate) enum Submission {
    Acquire(AcquireRequest, Arc<LockState>),
    Release(LockId),
}

/// The submissions that the core has not seen yet, and the waker of the client's task.
#[derive(Default)]
pub(crate) struct Inbox(Mutex<InboxState>);

#[derive(Default)]
struct InboxState {
    submissions: Vec<Submission>,
    /// True if the client has several locks, and either its last results were for many callers or its task is about to run.
    /// Otherwise, callers call the core themselves.
    is_open: bool,
    /// `None` before the task has run, and after it has ended.
    waker: Option<Waker>,
    /// The task was woken, and has not looked for work yet.
    woken: bool,
}

impl Inbox {
    /// Leaves a submission for the task, and adds the task to `wakers` if it sleeps. Returns the submission if the inbox is closed.
    pub(crate) fn offer(&self, submission: Submission, wakers: &mut Wakers) -> Option<Submission> {
        let mut inbox = locked(&self.0);
        if !inbox.is_open {
            return Some(submission);
        }
        inbox.submissions.push(submission);
        inbox.wake(wakers);
        None
    }

    /// Takes all submissions, in their order. The inbox gets the memory of `empty` for the next ones.
    pub(crate) fn take(&self, empty: Vec<Submission>) -> Vec<Submission> {
        mem::replace(&mut locked(&self.0).submissions, empty)
    }

    /// Takes the releases, and leaves the acquisitions.
    pub(crate) fn take_releases(&self) -> Vec<LockId> {
        let mut releases = Vec::new();
        locked(&self.0).submissions.retain(|it| match it {
            Submission::Acquire(..) => true,
            Submission::Release(lock) => {
                releases.push(*lock);
                false
            }
        });
        releases
    }

    pub(crate) fn set_open(&self, is_open: bool) {
        locked(&self.0).is_open = is_open;
    }

    /// Stores the waker of the task. The task must call this before it looks for work. Returns the former waker.
    pub(crate) fn set_waker(&self, waker: Option<Waker>) -> Option<Waker> {
        let mut inbox = locked(&self.0);
        inbox.woken = false;
        mem::replace(&mut inbox.waker, waker)
    }

    pub(crate) fn waker(&self) -> Option<Waker> {
        locked(&self.0).waker.clone()
    }

    /// Adds the task to `wakers`, unless it was woken already.
    pub(crate) fn wake(&self, wakers: &mut Wakers) {
        locked(&self.0).wake(wakers);
    }
}

impl InboxState {
    fn wake(&mut self, wakers: &mut Wakers) {
        if !mem::replace(&mut self.woken, true) {
            wakers.extend(self.waker.clone());
        }
    }
}

/// What became of an acquisition or a release.
pub(crate) enum Outcome {
    /// The client's task has ended, or the client was closed before the lock was granted.
    Closed,
    Granted(Acquired),
    /// The core has not accepted the request.
    Invalid(RequestError),
    /// Another guard of this client may hold the lock. The acquisition goes on, and another outcome follows.
    MayBeHeldHere,
    Refused(AcquireFailed),
    /// With the time when the client got the answers. The caller may run much later.
    Released(Released, Instant),
}

/// The outcomes that callers have not taken yet, and the callers that wait for one.
///
/// A caller does not know the id of its lock before the core has seen the request. So the address of its [`LockState`] is the key.
#[derive(Default)]
pub(crate) struct Outcomes(Mutex<FxHashMap<usize, Mailbox>>);

enum Mailbox {
    Ready(Outcome),
    Waiting(Waker),
}

impl Outcomes {
    /// Stores the outcome of a lock, in place of an earlier one. If a caller waits for it, adds that caller to `wakers`.
    pub(crate) fn put(&self, lock: &LockState, outcome: Outcome, wakers: &mut Wakers) {
        let former = locked(&self.0).insert(address(lock), Mailbox::Ready(outcome));
        if let Some(Mailbox::Waiting(waker)) = former {
            wakers.push(waker);
        }
    }

    /// Takes the outcome of a lock, or stores the waker.
    pub(crate) fn poll(&self, lock: &LockState, cx: &Context<'_>) -> Poll<Outcome> {
        // Wakers are cloned and dropped outside of the mutex, because both may run foreign code.
        let waiting = Mailbox::Waiting(cx.waker().clone());
        let former = match locked(&self.0).entry(address(lock)) {
            Entry::Occupied(entry) if matches!(entry.get(), Mailbox::Ready(_)) => {
                Some(entry.remove())
            }
            Entry::Occupied(mut entry) => Some(entry.insert(waiting)),
            Entry::Vacant(entry) => {
                entry.insert(waiting);
                None
            }
        };
        match former {
            Some(Mailbox::Ready(outcome)) => Poll::Ready(outcome),
            Some(Mailbox::Waiting(_)) | None => Poll::Pending,
        }
    }

    /// Drops the outcome of a lock, or moves the waker of its caller to `wakers`. A caller that gives up must call this after it
    /// has cancelled the lock. Otherwise, a later lock with the same address would get the outcome.
    pub(crate) fn forget(&self, lock: &LockState, wakers: &mut Wakers) {
        if let Some(Mailbox::Waiting(waker)) = locked(&self.0).remove(&address(lock)) {
            wakers.push(waker);
        }
    }
}

fn address(lock: &LockState) -> usize {
    ptr::from_ref(lock).addr()
}

/// The client's task wakes up to this many callers itself.
const DIRECT: usize = 4;

/// How long a caller may wait for another caller to wake it.
const PATIENCE: Duration = Duration::from_millis(1);

/// Wakes many callers at little cost: the client's task wakes the first one, and that one wakes the others.
///
/// To wake a task on another thread may take a system call. With a thousand busy callers, these calls took a third of the
/// client's processor time. Callers usually share their threads, so they can wake each other without one.
///
/// The first caller may never run, because its future was dropped or its thread is blocked. Then the client's task wakes the
/// others after [`PATIENCE`]. Only grants and releases take this way. The task itself reports a lease that is lost.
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
            wake_one(waker);
        }
    }

    /// When the client's task must call [`start`](Self::start) again.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        locked(&self.waiting).front().map(|(at, _)| *at)
    }
}
