//! A held lock: its guard, its renewals, its loss and its release.

use core::fmt;
use core::future::{Future, poll_fn};
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::{Either, FutureExt, select};
use quorlock_core::event::{Acquired, NodeVerdict, ReleaseReport, Verdict};
use quorlock_core::{
    FencingToken, Keys, LockId, NodeId, NodeSet, Owner, ServerError, Ttl, TtlError, UnknownLock,
};
use tracing::field::display;

use crate::error::{Lost, LostCause, error_list};
use crate::lock_state::{LockProgress, LockState};
use crate::log;
use crate::mailbox::{Outcome, Submission};
use crate::nodes::{AllNames, NodeNames, named};
use crate::runtime::Alarm;
use crate::shared::{CLOSE_TIMEOUT, ClientState, Handle};

/// A lock that was granted. Dropping the guard releases the lock in the background.
/// [`release`](Self::release) does the same and returns the result.
///
/// If this is the client's last lock, the drop sends the release itself, because the process may end right afterwards. That can
/// block for 5 ms. If the drop also closes the [client](crate::Client), it can block for longer.
///
/// A guard can outlive its lock, because a lease ends by time. Check [`is_held`](Self::is_held) before each step that needs
/// the lock, or let [`run`](Self::run) stop the work.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct Guard {
    pub(crate) handle: Arc<Handle>,
    state: Arc<LockState>,
    // The facts of the grant. They are packed, because a program may hold many locks.
    owner_number: u64,
    token: FencingToken,
    has_token: bool,
    rounds: u32,
    waited_ns: u64,
    nodes: NodeNames,
    /// The client's task has reported the release.
    is_released: bool,
}

const _: () = assert!(size_of::<Guard>() <= 64);

/// How a lock was granted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// How many times the client has asked the nodes.
    pub rounds: u32,
    /// The time since the request.
    pub waited: Duration,
    /// The nodes that had granted the lock when the quorum was complete. Other nodes may have granted it later.
    pub nodes: NodeNames,
}

impl Guard {
    pub(crate) fn new(handle: Arc<Handle>, state: Arc<LockState>, acquired: &Acquired) -> Self {
        Self {
            owner_number: acquired.owner.number(),
            token: acquired.token.unwrap_or(FencingToken::MAX),
            has_token: acquired.token.is_some(),
            rounds: acquired.rounds,
            waited_ns: u64::try_from(acquired.waited.as_nanos()).unwrap_or(u64::MAX),
            nodes: NodeNames::new(acquired.granted, &handle.state.names()),
            handle,
            state,
            is_released: false,
        }
    }

    /// Releases the lock, and returns the result as soon as enough nodes have answered. Slow nodes can delay it by
    /// [`Timing::release_timeout`](quorlock_core::Timing::release_timeout), or by
    /// [`Replication::longest_delay`](quorlock_core::Replication::longest_delay) if that is longer. If this future is dropped,
    /// the release goes on in the background. If the release is delayed or refused until the lease ends, the verdict may be
    /// [`ExpiredEarlier`](Verdict::ExpiredEarlier) although this was called in time. Then [`Release::lost`] is `None`.
    pub async fn release(mut self) -> Release {
        self.handle.state.submit(Submission::Release(self.end()));
        self.released().await
    }

    /// Releases the lock, but keeps all clients from acquiring it for `span`, because its job is done.
    /// [`Client::job`](crate::Client::job) calls this for you. A lock that is known to be lost, or has several keys, is only
    /// released. A mark lasts at most [`Ttl::MAX`](quorlock_core::Ttl::MAX), about 49 days.
    ///
    /// If too few nodes answer, this waits until the mark would end, but at most for 10 s and at least for `release_timeout`. It
    /// never waits beyond the validity of the lock. A mark that is sent late lasts up to 2 s, even beyond the end of `span`.
    ///
    /// A verified release does not prove that enough nodes have the mark. [`Job::is_marked`](crate::Job::is_marked) checks that.
    pub async fn finish(mut self, span: Duration) -> Release {
        // the holder may have been told of a loss at the very moment of a renewal, so the core may not know of it
        if self.state.read(|it| it.ended.is_some()) {
            return self.release().await;
        }
        let (client, lock) = (&self.handle.state, self.end());
        client.with_core(|shared, now, _| {
            if !span.is_zero() {
                shared.marks_due = Some(Instant::now() + CLOSE_TIMEOUT);
            }
            shared.core.finish(now, lock, span).ok()
        });
        self.released().await
    }

    /// Wakes the tasks that wait in [`lost`](Self::lost), and returns the id of the lock. This must come before the release is
    /// sent: from then on, another client may hold the lock.
    fn end(&self) -> LockId {
        // after a pause, the client's task may not have noticed yet that the validity has ended
        let now = self.handle.state.now();
        self.state.progress.change(|it| {
            it.end_at(now, LostCause::Released);
            it.id
        })
    }

    /// Sets [`Grant::waited`]. Code that makes several requests for one guard uses this to report the time of all of them.
    pub fn with_waited(mut self, waited: Duration) -> Self {
        self.waited_ns = u64::try_from(waited.as_nanos()).unwrap_or(u64::MAX);
        self
    }

    /// Forgets the lock without a release: its keys stay on the nodes.
    pub(crate) fn detach_in_core(&self) -> Result<(), UnknownLock> {
        let client = &self.handle.state;
        client.with_core(|shared, now, _| shared.core.detach(now, self.state.id()))
    }

    async fn released(&mut self) -> Release {
        let client = &self.handle.state;
        let span = log::release_span(self.keys());
        let ended = self.state.read(|it| it.ended);
        let earlier = ended.filter(|it| *it != LostCause::Released);
        let earlier = earlier.map(|cause| Lost {
            cause,
            valid_until: self.valid_until(),
        });
        let Outcome::Released(released, at) =
            poll_fn(|cx| client.outcomes.poll(&self.state, cx)).await
        else {
            return self.release_without_task(earlier);
        };
        self.is_released = true;
        client.relay.wake_all();
        let verdict = client.clock.verdict(released.verdict);
        span.record("verdict", display(verdict));
        let lost = match verdict {
            Verdict::ExpiredEarlier => self.loss_in(released.report, at),
            Verdict::Unverified { .. } | Verdict::Verified => None,
        };
        let names = client.names();
        let errors = self.state.read(|it| it.failures().errors.clone());
        Release {
            verdict,
            lost: lost.or(earlier),
            errors: named(&names, errors),
            report: released.report,
            names,
            is_cluster: client.is_cluster(),
        }
    }

    /// The result if the client's task has ended, so that no node's answer is known. `earlier` is a loss before the release.
    fn release_without_task(&self, earlier: Option<Lost>) -> Release {
        let client = &self.handle.state;
        let (now, names) = (client.now(), client.names());
        let has_lost =
            |it: &LockProgress| it.valid_until <= now || it.ended.is_some_and(LostCause::is_loss);
        let verdict = if self.state.read(has_lost) {
            Verdict::ExpiredEarlier
        } else {
            // a node may have renewed the lease just before the task ended
            let until = client.runtime.now() + client.config.drift.longest(client.config.max_ttl);
            Verdict::Unverified { until }
        };
        let report = ReleaseReport {
            unknown: NodeSet::first(names.len()),
            ..ReleaseReport::default()
        };
        Release {
            verdict,
            lost: self.loss_in(report, now).or(earlier),
            errors: Vec::new(),
            report,
            names,
            is_cluster: false,
        }
    }

    /// Returns the loss that a renewal or the release has shown. The answers to the release came at the time `at`. Answers after
    /// the end of validity prove no loss, because the key may have expired after the work.
    fn loss_in(&self, report: ReleaseReport, at: quorlock_core::Instant) -> Option<Lost> {
        let valid_until = self.valid_until();
        let (known, in_time) = self.state.read(|it| (it.lost(at), at < it.valid_until));
        if let Some(cause @ (LostCause::KeyMissing | LostCause::Overtaken)) = known {
            return Some(Lost { cause, valid_until });
        }
        let cause = match (report.held_by_other.is_empty(), report.missing.is_empty()) {
            (true, true) => return None,
            (false, true) => LostCause::Overtaken,
            (_, false) => LostCause::KeyMissing,
        };
        in_time.then_some(Lost { cause, valid_until })
    }

    /// Renews the lease for `ttl` from now. If `ttl` is valid, automatic renewals use it from now on, even if this renewal fails.
    /// Returns the new end of validity.
    ///
    /// This never shortens a lease. To end the lock earlier, release it. If several calls overlap, only the `ttl` of the last
    /// one counts, so an earlier call may return an earlier end than it has asked for.
    ///
    /// # Errors
    /// If too few nodes have renewed the lease, the lock is held until [`valid_until`](Self::valid_until), as before. Other
    /// errors: the lock is lost, or `ttl` is not valid. If this future is polled only after a later renewal, it returns the result
    /// of that one.
    pub async fn extend(&self, ttl: Duration) -> Result<Instant, ExtendError> {
        let client = &self.handle.state;
        let ttl = Ttl::new(ttl)?;
        let answer = match client.extend(&self.state, ttl) {
            Ok(answer) => answer,
            Err(quorlock_core::ExtendRequestError::Ttl(error)) => return Err(error.into()),
            Err(quorlock_core::ExtendRequestError::UnknownLock(_)) => {
                return Err(ExtendError::Lost(self.lost().await));
            }
        };
        let decided = self.state.progress.wait(move |progress| {
            let decided = progress.decided() >= answer;
            decided.then(|| failure(progress, &client.names()))
        });
        let span = log::extend_span(self.keys());
        let error = match self.run(decided).await {
            Ok(None) => return Ok(self.valid_until()),
            Ok(Some(failed)) => ExtendError::Failed(failed),
            Err(lost) => ExtendError::Lost(lost),
        };
        span.record("error", display(&error));
        Err(error)
    }

    /// Runs `work` while the lock is held, and drops it if the lock is lost.
    ///
    /// # Errors
    /// The lock was lost before the work was done. This includes a loss during the last step of the work; its result is dropped.
    pub async fn run<F: Future>(&self, work: F) -> Result<F::Output, Lost> {
        // `select` polls its first future first, so the work makes no step after a loss. Without the box, this future would have
        // room for two copies of the work.
        match select(self.lost(), Box::pin(work)).await {
            Either::Left((lost, _)) => Err(lost),
            // the last step may have taken long, for example because the process was paused
            Either::Right((done, lost)) => lost.now_or_never().map_or(Ok(done), Err),
        }
    }

    /// Returns a future that is ready when the lock is lost or released, or shortly before [`valid_until`](Self::valid_until). A
    /// paused process learns of the loss late, for example under a CPU quota. The future does not borrow the guard.
    pub fn lost(&self) -> LostFuture {
        LostFuture {
            client: Arc::clone(&self.handle.state),
            state: Arc::clone(&self.state),
            waker: None,
            alarm: Alarm::default(),
        }
    }

    /// Whether the lock is held now, as far as the client knows. Once this is false, it stays false.
    #[must_use]
    pub fn is_held(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// How long the lock is still held if it is not renewed. Zero if it is lost.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        let now = self.handle.state.now();
        let (ended, valid_until) = self.state.read(|it| (it.ended, it.valid_until));
        if ended.is_some() {
            return Duration::ZERO;
        }
        if valid_until <= now {
            // once the holder has seen the loss, a late renewal must not undo it
            self.state.end_and_wake(LostCause::Expired);
        }
        valid_until.duration_since(now)
    }

    /// The end of validity. A renewal moves it forward, and a suspend of the machine moves it back.
    #[must_use]
    pub fn valid_until(&self) -> Instant {
        let client = &self.handle.state;
        // this notices a suspend of the machine
        client.now();
        let valid_until = self.state.read(|progress| progress.valid_until);
        client.clock.deadline(valid_until)
    }

    /// The result of the renewals so far.
    #[must_use]
    pub fn extension(&self) -> Extension {
        self.state.read(|progress| Extension {
            count: progress.extended,
            failure: failure(progress, &self.handle.state.names()),
        })
    }

    /// How the lock was granted.
    #[must_use]
    pub fn grant(&self) -> Grant {
        Grant {
            rounds: self.rounds,
            waited: Duration::from_nanos(self.waited_ns),
            nodes: self.nodes.clone(),
        }
    }

    /// The key of the lock. If the lock has several keys, this is the first one in byte order.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        self.state.keys.first()
    }

    /// All keys of the lock.
    #[must_use]
    pub fn keys(&self) -> &Keys {
        &self.state.keys
    }

    /// The name of the shard, if [`Client::shard`](crate::Client::shard) has set one.
    #[must_use]
    pub fn shard(&self) -> Option<&Arc<str>> {
        self.handle.shard()
    }

    /// The text that the nodes store under the key.
    #[must_use]
    pub fn owner(&self) -> Owner {
        Owner::new(self.handle.state.config.client_id, self.owner_number)
    }

    /// The fencing token. It is larger than the token of every earlier holder, and renewals do not change it. Send it with
    /// each write to the resource that the lock protects: the resource can then refuse a token that is lower than the
    /// highest one so far. `None` with [`Fencing::Off`](crate::Fencing).
    #[must_use]
    pub fn token(&self) -> Option<FencingToken> {
        self.has_token.then_some(self.token)
    }

    /// The length of the lease that was last requested.
    #[must_use]
    pub fn ttl(&self) -> Duration {
        self.state.read(|progress| progress.ttl.as_duration())
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if !self.is_released {
            self.handle.state.cancel(&self.state);
        }
    }
}

/// A guard can move between threads, and several threads can use it.
const _: fn() = || {
    fn anywhere<T: Send + Sync + 'static>() {}
    anywhere::<Guard>();
};

/// The result of the renewals of a lock so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extension {
    /// How many renewals have succeeded.
    pub count: u64,
    /// Why the last renewal has failed, if it has.
    pub failure: Option<ExtendFailure>,
}

/// A renewal that too few nodes have granted in time. The lock is held as before.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the lease was not renewed ({})", self.reasons())]
pub struct ExtendFailure {
    /// Nodes that have lost the key.
    pub missing: NodeNames,
    /// Nodes where another owner has the key.
    pub held_by_other: NodeNames,
    /// Nodes that have no connection, have answered with an error, or have too few replicas. A connected node that has not
    /// answered yet is in none of the three sets.
    pub failed: NodeNames,
    /// A quorum has renewed the lease, but has answered too late for a lease of this length.
    pub came_too_late: bool,
    /// The error replies of servers, by the name of the node.
    pub errors: Vec<(String, ServerError)>,
}

impl ExtendFailure {
    fn reasons(&self) -> String {
        if self.came_too_late {
            return "the nodes have answered too late for a lease of this length".to_owned();
        }
        let (missing, taken, failed) = (&self.missing, &self.held_by_other, &self.failed);
        let errors = error_list(&self.errors);
        format!("key missing: {missing}; held by another owner: {taken}; failed: {failed}{errors}")
    }
}

/// Why [`Guard::extend`] did not renew a lease.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExtendError {
    /// Too few nodes have renewed it. The lock is held as before.
    #[error(transparent)]
    Failed(ExtendFailure),
    /// The lock is lost.
    #[error(transparent)]
    Lost(Lost),
    /// The length is not valid for a lease.
    #[error(transparent)]
    Ttl(#[from] TtlError),
}

/// Why the last renewal has failed, if it has.
fn failure(progress: &LockProgress, names: &AllNames) -> Option<ExtendFailure> {
    let failures = progress.failures();
    let failed = failures.renewal.as_ref()?;
    Some(ExtendFailure {
        missing: NodeNames::new(failed.missing, names),
        held_by_other: NodeNames::new(failed.held_by_other, names),
        failed: NodeNames::new(failed.failed, names),
        came_too_late: failed.came_too_late,
        errors: named(names, failures.errors.iter().cloned()),
    })
}

/// The future of [`Guard::lost`]. It is ready when the lock is lost, or shortly before the validity ends, because timers may fire
/// late. The margin is [`Timing::lost_notice`](quorlock_core::Timing), but at most an eighth of the validity.
///
/// It has its own timer and reads the clock at each poll, so it is on time even if the client's task does not run. But with tokio,
/// that timer needs the thread of the client's runtime: a [login](crate::Builder::logins) or a log subscriber must not block it.
#[must_use = "a future does nothing unless it is polled"]
pub struct LostFuture {
    client: Arc<ClientState>,
    state: Arc<LockState>,
    /// Its entry among the wakers of the lock.
    waker: Option<u64>,
    alarm: Alarm,
}

impl Future for LostFuture {
    type Output = Lost;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Lost> {
        let this = &mut *self;
        // this is never ready, but registers the waker before the state is read
        let Poll::Pending = this.state.progress.poll(cx, &mut this.waker, |_| None::<!>);
        loop {
            let now = this.client.now();
            let (cause, until, notice) = this.state.read(|progress| {
                let notice = progress
                    .longest_notice()
                    .min(this.client.config.timing.lost_notice);
                (progress.lost(now + notice), progress.valid_until, notice)
            });
            let clock = &this.client.clock;
            if let Some(cause) = cause {
                let valid_until = clock.deadline(until);
                // once this future has reported the loss, a late renewal must not undo it
                this.state.end_and_wake(cause);
                return Poll::Ready(Lost { cause, valid_until });
            }
            let told_at = clock.deadline(until.saturating_sub(notice));
            // if the timer fires too early, the loop sets it again
            let runtime = &*this.client.runtime;
            if this.alarm.poll(cx, runtime, told_at).is_pending() {
                return Poll::Pending;
            }
        }
    }
}

impl Drop for LostFuture {
    fn drop(&mut self) {
        self.state.progress.forget(self.waker);
    }
}

impl fmt::Debug for LostFuture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LostFuture")
            .field("state", &self.state)
            .finish_non_exhaustive()
    }
}

/// The result of [`Guard::release`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Release {
    /// The conclusion from the answers of all nodes.
    pub verdict: Verdict<Instant>,
    /// Set if the lock was [not held](Guard::is_held) any more when you released it. Also set if the release has shown that the key
    /// was gone before the lease ended: it was deleted, or the nodes have lost it. So another client may have had the lock during
    /// your work. If the lease has just ended, one node without the key can be enough for [`LostCause::KeyMissing`].
    pub lost: Option<Lost>,
    /// The error replies of servers, by the name of the node. After a temporary error, the client may send the release again.
    pub errors: Vec<(String, ServerError)>,
    report: ReleaseReport,
    names: AllNames,
    is_cluster: bool,
}

impl Release {
    /// The answer of each node, in the order of the configuration. In a cluster, only that of the node that has the key. If the
    /// client's task has ended without a result, all nodes are listed as unknown.
    pub fn nodes(&self) -> impl Iterator<Item = (&str, NodeVerdict)> {
        let names = self.names.iter().map(String::as_str);
        let verdicts = (0..)
            .map_while(NodeId::new)
            .map(|node| self.report.of(node));
        // most nodes of a cluster do not have the key
        let has_part = |verdict| !self.is_cluster || verdict != NodeVerdict::NeverAsked;
        names
            .zip(verdicts)
            .filter(move |(_, verdict)| has_part(*verdict))
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let answer = |(name, verdict)| format!("{name}: {verdict}");
        let answers = self.nodes().map(answer).collect::<Vec<_>>().join(", ");
        let errors = error_list(&self.errors);
        write!(f, "{} ({answers}{errors})", self.verdict)
    }
}
