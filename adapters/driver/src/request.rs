//! Requests for locks.

use core::future::{Future, poll_fn};
use core::mem::DropGuard;
use core::task::Poll;
use core::time::Duration;
use std::sync::Arc;

use quorlock_core::{
    AcquireRequest, Detached, Fairness, FencingToken, Instant, Keys, KeysError, RequestError, Ttl,
    Wait,
    event::{AcquireFailed, AcquireFailure},
};
use tracing::field::display;

use crate::error::{AcquireError, LostCause, Refusal, RunError};
use crate::guard::Guard;
use crate::lock_state::LockState;
use crate::log;
use crate::mailbox::{Outcome, Submission};
use crate::nodes::named;
use crate::runtime::Alarm;
use crate::shared::Handle;

/// The lease of a request without a TTL.
const DEFAULT_TTL: Duration = Duration::from_secs(10);

/// If an acquisition waits this long for another guard of its own client, the client writes that to the log.
const OWN_LOCK: Duration = Duration::from_secs(10);

/// A request for a lock; see [`Client::lock`](crate::Client::lock).
///
/// The acquisition starts when its future is first polled. Dropping the future cancels the acquisition, and releases what nodes
/// have granted or still grant. If you keep the future but no longer poll it, the client still takes the lock. It then renews the
/// lock until you drop the future. So drop a future that has lost a `select!`.
#[derive(Clone, Debug)]
#[must_use = "nothing is asked for before one of the acquire methods is awaited"]
pub struct Request {
    pub(crate) handle: Arc<Handle>,
    keys: Result<Keys, KeysError>,
    pub(crate) ttl: Duration,
    auto_extend: bool,
    pub(crate) adopts: Option<Detached>,
    fairness: Option<Fairness>,
}

impl Request {
    pub(crate) fn new(handle: Arc<Handle>, keys: Result<Keys, KeysError>) -> Self {
        Self {
            ttl: DEFAULT_TTL.min(handle.state.config.max_ttl.as_duration()),
            handle,
            keys,
            auto_extend: true,
            adopts: None,
            fairness: None,
        }
    }

    /// Sets the length of the lease, in whole milliseconds (default 10 s, or [`max_ttl`](crate::Builder::max_ttl) if that is
    /// shorter). If this process dies, the lock is free after this time.
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Sets whether the lease is renewed after each third of its length, until the guard is released or dropped (default: yes).
    pub const fn auto_extend(mut self, auto_extend: bool) -> Self {
        self.auto_extend = auto_extend;
        self
    }

    /// Sets the order in which waiters get this lock (default: that of the client, see
    /// [`Builder::fairness`](crate::Builder::fairness)). All clients that use the key must use the same setting.
    pub const fn fairness(mut self, fairness: Fairness) -> Self {
        self.fairness = Some(fairness);
        self
    }

    /// Tries the lock without waiting for another owner. This takes at most half of the lease, and at most
    /// [`Timing::round_timeout`](quorlock_core::Timing::round_timeout), even if the nodes are busy with other locks, or are
    /// still connecting.
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub async fn try_acquire(self) -> Result<Guard, AcquireError> {
        self.wait(|_| Wait::Try).await
    }

    /// Tries for up to `patience`. Zero means a single try, as with [`try_acquire`](Self::try_acquire). If the time is too long
    /// to be counted, the acquisition never ends by itself.
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub async fn acquire_within(self, patience: Duration) -> Result<Guard, AcquireError> {
        let until = |now: Instant| match patience {
            Duration::ZERO => Wait::Try,
            _ => Wait::Until(now + patience),
        };
        self.wait(until).await
    }

    /// Tries until the lock is granted, or until the nodes refuse the request permanently.
    ///
    /// # Errors
    /// See [`AcquireError`]. After [`Expired`](AcquireError::Expired), a new request may succeed.
    pub async fn acquire(self) -> Result<Guard, AcquireError> {
        self.wait(|_| Wait::Forever).await
    }

    /// Acquires the lock, runs `work` while it is held, and releases it. So you can't drop the guard too early, as `let _ =
    /// client.lock("a").acquire().await?;` does. This waits for the [release](Guard::release), so your program may end
    /// afterwards. If the lock is lost during the work, this returns at once, and the release goes on in the background.
    ///
    /// ```no_run
    /// # async fn example(client: &quorlock_driver::Client) -> Result<(), quorlock_driver::RunError> {
    /// let sum = client.lock("account:7").run(async { 3 + 4 }).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The lock was not acquired, or it was lost before the release. If only the release shows the loss, the work has run
    /// to its end; see [`Release::lost`](crate::Release::lost).
    pub async fn run<F: Future>(self, work: F) -> Result<F::Output, RunError> {
        // without the box, this future would have room for three copies of the work
        let work = Box::pin(work);
        let guard = self.acquire().await?;
        let done = guard.run(work).await?;
        Ok(guard.release().await.lost.map_or(Ok(done), Err)?)
    }

    /// The keys of the lock.
    ///
    /// # Errors
    /// There are no keys, or one is there twice.
    pub fn keys(&self) -> Result<&Keys, KeysError> {
        self.keys.as_ref().map_err(Clone::clone)
    }

    /// Builds the error details for a request that timed out after `waited`. The list of problems is empty.
    ///
    /// # Errors
    /// There are no keys, or one is there twice.
    pub fn refusal(&self, waited: Duration) -> Result<Refusal, KeysError> {
        Ok(self.refusal_of(self.keys()?, waited))
    }

    /// Like [`refusal`](Self::refusal), for a caller that has checked the keys.
    pub(crate) fn refusal_of(&self, keys: &Keys, waited: Duration) -> Refusal {
        let client = &self.handle.state;
        Refusal {
            keys: keys.clone(),
            shard: self.handle.shard().cloned(),
            waited,
            needed: client.votes_needed,
            // in a cluster, one node votes on a key, and the configuration has none
            nodes: client.config.nodes.len().max(1),
            problems: Box::new([]),
            held_here: client.lock().core.holds_any(keys),
            had_ticket: self.adopts.is_some(),
        }
    }

    /// Acquires the lock. `wait` takes the current time and returns how long to try.
    async fn wait(&self, wait: impl FnOnce(Instant) -> Wait) -> Result<Guard, AcquireError> {
        let (state, requested) = self.start(wait)?;
        // dropping this future cancels the acquisition
        let pending = DropGuard::new(&*state, |state| self.handle.state.cancel(state));
        let span = log::acquire_span(&state.keys);
        let outcome = self.outcome(&state).await;
        self.handle.state.relay.wake_all();
        let now = self.handle.state.now();
        let lost = state.read(|progress| progress.lost(now));
        let result = match (outcome, lost) {
            (Outcome::Granted(acquired), None) => {
                span.record("token", acquired.token.map(FencingToken::get));
                span.record("rounds", acquired.rounds);
                DropGuard::dismiss(pending);
                let (handle, state) = (Arc::clone(&self.handle), Arc::clone(&state));
                Ok(Guard::new(handle, state, &acquired))
            }
            (Outcome::Invalid(fault), _) => {
                DropGuard::dismiss(pending);
                Err(invalid(&state.keys, fault))
            }
            (Outcome::Refused(failed), _) => {
                DropGuard::dismiss(pending);
                Err(self.refused(&state.keys, failed, now.duration_since(requested)))
            }
            (_, None | Some(LostCause::Abandoned | LostCause::Closed | LostCause::Released)) => {
                Err(AcquireError::Closed)
            }
            (_, Some(_)) => {
                let keys = state.keys.clone();
                Err(AcquireError::Expired { keys })
            }
        };
        result.inspect_err(|error| span.record("error", display(error)))
    }

    /// Submits the request. Returns the state of the new lock, and the time of the request.
    fn start(
        &self,
        wait: impl FnOnce(Instant) -> Wait,
    ) -> Result<(Arc<LockState>, Instant), AcquireError> {
        let keys = self.keys()?;
        let ttl = Ttl::new(self.ttl).map_err(|fault| invalid(keys, fault.into()))?;
        let client = &self.handle.state;
        let requested = client.now();
        let request = AcquireRequest {
            auto_extend: self.auto_extend,
            adopts: self.adopts,
            fairness: self.fairness,
            wait: wait(requested),
            requested: Some(requested),
            ..AcquireRequest::all(keys.clone(), ttl)
        };
        let state = Arc::new(LockState::new(keys.clone(), ttl));
        client.submit(Submission::Acquire(request, Arc::clone(&state)));
        Ok((state, requested))
    }

    /// Waits for the result. Logs a warning if another guard of this client holds the lock for long: the task may be waiting for
    /// itself.
    async fn outcome(&self, state: &LockState) -> Outcome {
        let client = &self.handle.state;
        let mut alarm = Alarm::default();
        let mut warn_at = None;
        poll_fn(|cx| {
            while let Poll::Ready(outcome) = client.outcomes.poll(state, cx) {
                let Outcome::MayBeHeldHere = outcome else {
                    return Poll::Ready(outcome);
                };
                warn_at = Some(client.runtime.now() + OWN_LOCK);
            }
            if let Some(at) = warn_at
                && alarm.poll(cx, &*client.runtime, at).is_ready()
            {
                warn_at = None;
                let now = client.now();
                if client.lock().must_warn_of_own_lock(now, &state.keys) {
                    log::own_lock(&state.keys);
                }
            }
            Poll::Pending
        })
        .await
    }

    fn refused(&self, keys: &Keys, failed: AcquireFailed, waited: Duration) -> AcquireError {
        let mut refusal = self.refusal_of(keys, waited);
        refusal.problems = named(&self.handle.state.names(), failed.problems).into();
        match failed.reason {
            AcquireFailure::Closed => AcquireError::Closed,
            AcquireFailure::Contended { free_in } => AcquireError::Contended { free_in, refusal },
            AcquireFailure::Deadline => AcquireError::Deadline { refusal },
            AcquireFailure::Rejected => AcquireError::Rejected { refusal },
            AcquireFailure::Unreachable => AcquireError::Unreachable { refusal },
        }
    }
}

/// The error for a request that can't start.
pub(crate) fn invalid(keys: &Keys, fault: RequestError) -> AcquireError {
    if fault == RequestError::Closed {
        return AcquireError::Closed;
    }
    let keys = keys.clone();
    AcquireError::BadRequest { keys, fault }
}
