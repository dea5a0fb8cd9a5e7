//! Requests for several locks.

use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{Either, FutureExt, select, select_all};
use quorlock_core::{Instant, Wait, server::HashSlot};
use quorlock_driver::{AcquireError, Client, Guard, KeysError, LostCause, Refusal, Request, Timer};

use crate::all_or_nothing::{AllOrNothing, PartStep, Refused};
use crate::guard::MultiGuard;

/// The initial patience of [`AllOrNothing`]: how long the first try holds granted parts while another part has no answer.
const PATIENCE: Duration = Duration::from_secs(1);

/// Starts a request for one lock on all of `keys`, which may be in different hash slots of a Redis Cluster. The keys of a slot
/// are one part of the lock, with their own token. Without a cluster, all keys are one part. A part has at most
/// [`Limits::keys`](quorlock_driver::Limits::keys) keys: 64 by default, and never more than 4,000.
///
/// A lock of several keys has no [fair queue](quorlock_driver::Fairness). So with a fair client, the request fails if two keys are
/// in the same part. In that case, give [`MultiRequest::new`] one request for each key.
///
/// ```no_run
/// # async fn transfer(client: &quorlock_driver::Client) -> Result<(), quorlock_driver::AcquireError> {
/// let guard = quorlock_groups::lock_across(client, ["account:7", "account:12"]).acquire().await?;
/// # guard.release().await;
/// # Ok(())
/// # }
/// ```
pub fn lock_across<I>(client: &Client, keys: I) -> MultiRequest
where
    I: IntoIterator,
    I::Item: AsRef<[u8]>,
{
    let mut parts = BTreeMap::<_, Vec<Bytes>>::new();
    for key in keys {
        let key = Bytes::copy_from_slice(key.as_ref());
        let slot = client.is_cluster().then(|| HashSlot::of(&key));
        parts.entry(slot).or_default().push(key);
    }
    MultiRequest::new(parts.into_values().map(|keys| client.lock_all(keys)))
}

/// A request for several locks: all or none.
///
/// A request that may wait tries all parts at once. If one is refused, it releases the others before it waits for that one. So two
/// callers can't deadlock, whatever the order of their keys. This repeats until the deadline, and a part may be granted and
/// released many times. After the first refusal, the client holds the granted parts for a short time while it waits for the
/// others, in an order that all clients share. It waits up to 125 ms for each busy part, and up to a second after more refusals. The
/// first try of all parts also has a second. These times double whenever a try of all missing parts gets no answer in time. If such a
/// try was slow or got no answer, the client waits up to four times as long as that try took. No try or wait of this kind gets more
/// than half of the time that is left.
///
/// The acquisition starts when its future is first polled. Dropping the future cancels the acquisition, and releases what nodes
/// have granted or still grant. If one of the clients is closed, the acquisition fails with [`AcquireError::Closed`], at the latest
/// when [`Client::close`] returns.
///
/// ```no_run
/// use std::time::Duration;
/// use quorlock_driver::Client;
/// use quorlock_groups::MultiRequest;
///
/// # async fn transfer(eu: &Client, us: &Client) -> Result<(), Box<dyn std::error::Error>> {
/// let both = MultiRequest::new([eu.lock("account-7"), us.lock("account-12")]);
/// let guard = both.acquire_within(Duration::from_secs(30)).await?;
/// guard.run(async { /* .. */ }).await?; // stops the work if one of them is lost
/// let release = guard.release().await;
/// release.lost.map_or(Ok(()), |lost| Err(lost.into())) // the release may show that a part was lost
/// # }
/// ```
///
/// **Poll the future of a request until it ends, or drop it.** While it is not polled, it keeps the parts that it has, even after its
/// deadline.
#[derive(Clone, Debug)]
#[must_use = "nothing is asked for before one of the acquire methods is awaited"]
pub struct MultiRequest {
    parts: Vec<Request>,
}

impl MultiRequest {
    /// Combines these requests, which may belong to different clients. If there are none, or if two are for the same key of the
    /// same client, acquiring the lock returns an error.
    ///
    /// The request sorts its parts, so their order usually does not matter. But if two parts have the same key on different clients,
    /// give them in the same order in all processes. Otherwise two callers of `try_acquire` may each get one part, and both fail.
    ///
    /// Do not combine a request that has a [`ticket`](Request::ticket) with others. If another part is refused, the adopted lock is
    /// released, and the ticket can't be used again.
    pub fn new(parts: impl IntoIterator<Item = Request>) -> Self {
        Self {
            parts: parts.into_iter().collect(),
        }
    }

    /// Adds all parts of another request.
    pub fn and(mut self, mut other: Self) -> Self {
        self.parts.append(&mut other.parts);
        self
    }

    /// Sets the lease of each part; see [`Request::ttl`].
    pub fn ttl(self, ttl: Duration) -> Self {
        self.each(|part| part.ttl(ttl))
    }

    /// Sets whether the leases are renewed; see [`Request::auto_extend`].
    pub fn auto_extend(self, auto_extend: bool) -> Self {
        self.each(|part| part.auto_extend(auto_extend))
    }

    /// Asks for each part at most once: for one part first, and then for all others. That takes two round trips. All clients
    /// begin with the same part. So if several of them try the same free keys at the same time, one usually gets them all.
    ///
    /// If the nodes of a later part are frozen, this holds the other parts for up to 5 s.
    ///
    /// # Errors
    /// The error of the first part that is refused; see [`AcquireError`].
    pub async fn try_acquire(self) -> Result<MultiGuard, AcquireError> {
        self.wait(Some(Duration::ZERO)).await
    }

    /// Tries for up to `patience`; see [`Request::acquire_within`].
    ///
    /// # Errors
    /// The error of the part that was refused last; see [`AcquireError`]. If the last wait was too short for an answer, you get
    /// [`Deadline`](AcquireError::Deadline). But if the previous error was [`Contended`](AcquireError::Contended), you get that.
    pub async fn acquire_within(self, patience: Duration) -> Result<MultiGuard, AcquireError> {
        self.wait(Some(patience)).await
    }

    /// Tries until all parts are granted, or until one is refused permanently. While it waits for a busy part, it does not ask
    /// for the others, so it may notice such a refusal only later.
    ///
    /// # Errors
    /// The error of the part that is refused; see [`AcquireError`].
    pub async fn acquire(self) -> Result<MultiGuard, AcquireError> {
        self.wait(None).await
    }

    async fn wait(self, patience: Option<Duration>) -> Result<MultiGuard, AcquireError> {
        self.check()?;
        let watch = |part: &Request| Box::pin(closed(part.client()));
        let clients: Vec<_> = self.parts.iter().map(watch).collect();
        let parts = PendingParts::new(self.parts, patience)?;
        // The clients come first: if a runtime was dropped, its client is closed and its timers do not work.
        match select(select_all(clients), parts).await {
            Either::Left(_) => Err(AcquireError::Closed),
            Either::Right((outcome, _)) => outcome,
        }
    }

    /// Checks that no key is there twice: it would lock itself out.
    fn check(&self) -> Result<(), KeysError> {
        let mut seen = BTreeMap::<&Bytes, Vec<Client>>::new();
        for part in &self.parts {
            for key in part.keys()?.iter() {
                let clients = seen.entry(key).or_default();
                if clients.contains(&part.client()) {
                    return Err(KeysError::Repeated(key.clone()));
                }
                clients.push(part.client());
            }
        }
        Ok(())
    }

    fn each(self, change: impl FnMut(Request) -> Request) -> Self {
        Self::new(self.parts.into_iter().map(change))
    }
}

/// An acquisition that has not ended yet. Dropping it releases and cancels all parts.
struct PendingParts {
    locks: AllOrNothing,
    parts: Vec<PendingPart>,
    /// The client of the first part, for the clock and the timers.
    client: Client,
    requested: Instant,
    timer: Option<Pin<Box<dyn Timer>>>,
    /// The error of the part that was refused last. A timeout without an answer does not replace a conflict.
    last_error: Option<AcquireError>,
}

struct PendingPart {
    /// Its place in the request.
    place: usize,
    request: Request,
    state: PartState,
}

enum PartState {
    Asked(PartFuture),
    Granted(Guard),
    /// Neither requested nor held.
    Idle,
}

type PartFuture = Pin<Box<dyn Future<Output = Result<Guard, AcquireError>> + Send>>;

impl PendingParts {
    fn new(parts: Vec<Request>, patience: Option<Duration>) -> Result<Self, AcquireError> {
        let client = parts.first().ok_or(KeysError::None)?.client();
        let wait = match patience {
            None => Wait::Forever,
            Some(Duration::ZERO) => Wait::Try,
            Some(patience) => Wait::Until(Instant::ORIGIN + patience),
        };
        let seed = client.runtime().random();
        let part = |(place, request)| PendingPart {
            place,
            request,
            state: PartState::Idle,
        };
        let mut parts: Vec<_> = parts.into_iter().enumerate().map(part).collect();
        parts.sort_by_cached_key(|part| rank(&part.request));
        Ok(Self {
            locks: AllOrNothing::new(Instant::ORIGIN, parts.len(), wait, PATIENCE, seed),
            parts,
            requested: client.now(),
            client,
            timer: None,
            last_error: None,
        })
    }

    /// The time since the request.
    fn waited(&self) -> Duration {
        self.client.now().duration_since(self.requested)
    }

    /// Reports which parts were granted, refused or lost. Returns true if it has stopped at a part that was refused or lost. Then
    /// carry out the steps before the next call: they cancel the other requests, whose results are out of date.
    fn update(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        // Losses come first: otherwise the last grant would complete the lock although another part is lost.
        for (index, part) in self.parts.iter_mut().enumerate() {
            if let PartState::Granted(guard) = &part.state
                && !guard.is_held()
            {
                let keys = guard.keys().clone();
                let error = match guard.lost().now_or_never().map(|it| it.cause) {
                    Some(LostCause::Abandoned | LostCause::Closed) => AcquireError::Closed,
                    _ => AcquireError::Expired { keys },
                };
                self.locks.handle_refused(now, index, refused(&error));
                (part.state, self.last_error) = (PartState::Idle, Some(error));
                return true;
            }
        }
        for (index, part) in self.parts.iter_mut().enumerate() {
            let PartState::Asked(asking) = &mut part.state else {
                continue;
            };
            match asking.as_mut().poll(cx) {
                Poll::Pending => {}
                Poll::Ready(Ok(guard)) => {
                    part.state = PartState::Granted(guard);
                    self.locks.handle_granted(now, index);
                }
                Poll::Ready(Err(error)) => {
                    let refused = refused(&error);
                    part.state = PartState::Idle;
                    let has_met_rival =
                        matches!(self.last_error, Some(AcquireError::Contended { .. }));
                    if !(has_met_rival && is_undecided(&error)) {
                        self.last_error = Some(error);
                    }
                    self.locks.handle_refused(now, index, refused);
                    return true;
                }
            }
        }
        false
    }

    /// Does what a step asks for. Returns the result after the last step.
    fn carry_out(
        &mut self,
        step: PartStep,
        now: Instant,
    ) -> Option<Result<MultiGuard, AcquireError>> {
        match step {
            PartStep::Acquired => {
                let waited = self.waited();
                self.parts.sort_by_key(|part| part.place);
                let guards = self.parts.drain(..).filter_map(|part| match part.state {
                    PartState::Granted(guard) => Some(guard),
                    PartState::Asked(_) | PartState::Idle => None,
                });
                Some(Ok(MultiGuard::new(guards.collect(), waited)))
            }
            PartStep::Ask { part, wait } => {
                let part = self.parts.get_mut(part)?;
                let request = part.request.clone();
                part.state = PartState::Asked(match wait {
                    Wait::Forever => Box::pin(request.acquire()),
                    Wait::Try => Box::pin(request.try_acquire()),
                    Wait::Until(deadline) => {
                        Box::pin(acquire_in_time(request, deadline.duration_since(now)))
                    }
                });
                None
            }
            PartStep::Failed { part } => {
                let waited = self.waited();
                // if the time was over while the part was still asked, an earlier refusal says why the caller had to wait
                Some(Err(match self.last_error.take() {
                    Some(error) => error.with_waited(waited),
                    None => out_of_time(&self.parts.get(part)?.request, waited),
                }))
            }
            PartStep::GiveBack { part } => {
                self.parts.get_mut(part)?.state = PartState::Idle;
                None
            }
        }
    }
}

/// The error for a request whose time is over before the nodes have answered.
pub(crate) fn out_of_time(request: &Request, waited: Duration) -> AcquireError {
    match request.refusal(waited) {
        Ok(refusal) => AcquireError::Deadline { refusal },
        Err(error) => error.into(),
    }
}

/// Tries for the time that is left, but for at least 1 ns. With zero, [`Request::acquire_within`] would make a single try, which has
/// no deadline and waits for silent nodes.
pub(crate) async fn acquire_in_time(
    request: Request,
    left: Duration,
) -> Result<Guard, AcquireError> {
    request
        .acquire_within(left.max(Duration::from_nanos(1)))
        .await
}

/// Waits until a client is closed, or its runtime is dropped.
pub(crate) async fn closed(client: Client) {
    let mut nodes = client.watch_nodes();
    while nodes.changed().await.is_some() {}
}

/// Gives the parts of all callers the same order. The keys of a part are on one shard, and in a cluster they are in one slot.
fn rank(part: &Request) -> Option<(Option<Arc<str>>, HashSlot, Bytes)> {
    let Refusal { shard, keys, .. } = part.refusal(Duration::ZERO).ok()?;
    Some((shard, HashSlot::of(keys.first()), keys.first().clone()))
}

/// Whether the time was over before the nodes had granted or refused the part.
fn is_undecided(error: &AcquireError) -> bool {
    matches!(error, AcquireError::Deadline { .. }) && !error.was_granted_too_late()
}

const fn refused(error: &AcquireError) -> Refused {
    if error.is_final() {
        Refused::ForGood
    } else if matches!(error, AcquireError::Expired { .. }) {
        Refused::Lost
    } else {
        Refused::ForNow
    }
}

impl Future for PendingParts {
    type Output = Result<MultiGuard, AcquireError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        loop {
            let now = Instant::since_origin(this.waited());
            let mut has_moved = this.update(cx, now);
            this.locks.handle_timeout(now);
            while let Some(step) = this.locks.poll_step() {
                has_moved = true;
                if let Some(outcome) = this.carry_out(step, now) {
                    return Poll::Ready(outcome);
                }
            }
            if has_moved {
                // the new requests must be polled
                continue;
            }
            let Some(due) = this.locks.poll_timeout() else {
                return Poll::Pending;
            };
            let runtime = this.client.runtime();
            let due = runtime.now() + due.duration_since(now);
            let timer = this.timer.get_or_insert_with(|| runtime.timer(due));
            timer.as_mut().reset(due);
            if timer.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
        }
    }
}
