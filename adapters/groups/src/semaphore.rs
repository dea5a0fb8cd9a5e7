//! A lock that several callers can hold at the same time.

use core::cmp::max_by_key;
use core::future::pending;
use core::pin::pin;
use core::sync::atomic::{AtomicUsize, Ordering};
use core::time::Duration;
use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::future::{BoxFuture, Either, FutureExt, select, select_all};
use quorlock_driver::{
    AcquireError, Client, Fairness, Guard, KeysError, NodeNames, Problem, Request, RequestError,
};

use crate::callers::CallerQueue;
use crate::request::{acquire_in_time, closed, out_of_time};

/// Waiters get a permit in the order of their requests. A crashed waiter can hold up the others for up to 3 s, or longer if its
/// nodes were slow. With a shorter time, all waiters would have to ask more often.
const ORDER: Fairness = Fairness::Queue {
    place_ttl: Duration::from_secs(3),
};

/// The longest pause between two tries, after a waiter has tried all permits once. Also the pause after an error, and the time
/// after which a try counts as slow.
const PAUSE: Duration = Duration::from_millis(100);

/// With many permits, the pause is shorter, so that a waiter soon finds a free one.
const SHORTEST_PAUSE: Duration = Duration::from_millis(25);

/// A waiter aims to try all permits in this time. Its pause stays between [`SHORTEST_PAUSE`] and [`PAUSE`].
const SWEEP: Duration = Duration::from_secs(5);

/// With a patience of zero, a caller waits this long for a try before it also tries a permit on other nodes. With a shorter time,
/// it would often hold two permits for a moment, and another caller would be refused.
const TRY: Duration = Duration::from_secs(1);

/// After this time, a caller doubles the number of permits that it waits for. Each further step takes twice as long.
const STEP: Duration = Duration::from_millis(500);

/// The most permits that a caller keeps waiting for. It [visits](visit) the queues of the others.
///
/// Each queue costs traffic: the waiter renews its place there, and gets a message for each release. Without a limit, this
/// traffic would overload the clients when permits change hands quickly.
const MOST_QUEUES: usize = 8;

/// How long a caller stays in a queue that it visits.
const VISIT: Duration = Duration::from_secs(4);

/// The most callers of one client that try other permits of a semaphore, or wait for more than one.
///
/// Without a limit, the tries of a few thousand callers would keep the nodes so busy that permits hardly change hands.
const SEARCHERS: usize = 16;

/// A full or closed client refuses a try at once. The search pauses after this many such tries, so that it does not block its thread.
const MOST_WITHOUT_PAUSE: usize = 256;

/// Each permit takes about 200 bytes, so `u32::MAX` of them would end the process.
const MOST_PERMITS: u32 = 65_536;

/// The keys of the permits of a semaphore: at least one, and at most 65,536.
pub fn permit_keys(name: &[u8], permits: u32) -> impl Iterator<Item = Vec<u8>> {
    (0..permits.clamp(1, MOST_PERMITS))
        .map(move |number| [name, format!("#{number}").as_bytes()].concat())
}

/// A lock with several permits: one for each caller that can hold it at the same time.
///
/// Each permit is a lock. Its key is the name of the semaphore, a `#` and a number. So a semaphore is as safe as a lock: no
/// permit is lost if nodes fail, and each permit has its own fencing token.
///
/// Each permit has a fair queue ([`Fairness::Queue`]), whatever the client uses for other locks. A caller waits in one queue at
/// first and in up to eight after a while, and tries the other permits in between. There is no strict order between permits. With more
/// than eight permits, a caller also joins the other queues, one at a time for 4 s each. A try hardly ever gets a permit whose
/// holder asks for it again right after each release. To get such a permit, a caller must usually wait in its queue.
///
/// **Poll the future of a waiter until it ends, or drop it.** It gives up its other queues only when it is polled. A waiter that
/// is put aside, or whose thread is blocked, may get up to ten permits, and more with several shards. The client renews them all.
///
/// Each wait and each try counts as a lock of its client. Leave room for ten of them for each caller
/// ([`Limits::locks`](quorlock_driver::Limits::locks)), or the caller may miss a free permit. If all clients of the semaphore
/// are full, the call fails with [`RequestError::TooManyLocks`].
///
/// Of the tasks of one client, only the 16 that have waited longest try other permits or wait in several queues. That also holds if
/// each task makes its own `Semaphore`. A call with a `patience` of zero has no such limit. After its first try of all permits, a
/// caller tries at most 40 a second. So a lone caller may need 25 s to find the one free permit among 1,000.
///
/// ```no_run
/// # async fn render(client: &quorlock_driver::Client) -> Result<(), quorlock_driver::AcquireError> {
/// let gpus = quorlock_groups::Semaphore::new(client, "gpu", 4);
/// let permit = gpus.acquire().await?;
/// println!("on {}", String::from_utf8_lossy(permit.key())); // gpu#0 to gpu#3
/// # permit.release().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Semaphore {
    permits: Vec<Request>,
    /// Determines the first permit that a caller tries. Each caller adds one, so that the next one starts with another permit.
    origin: Arc<AtomicUsize>,
    /// The callers that wait. Those at the front search for a free permit.
    queue: CallerQueue,
}

impl Semaphore {
    /// All callers must use the same number of permits. Zero counts as one, and more than 65,536 count as 65,536.
    #[must_use]
    pub fn new(client: &Client, name: &str, permits: u32) -> Self {
        let permits = permit_keys(name.as_bytes(), permits);
        Self::over(permits.map(|key| client.lock(key)))
    }

    /// A semaphore with one permit for each of these requests. Their keys should be [`permit_keys`], and may be on different
    /// shards.
    pub fn over(permits: impl IntoIterator<Item = Request>) -> Self {
        let in_order = |permit: Request| permit.fairness(ORDER);
        let permits: Vec<_> = permits.into_iter().map(in_order).collect();
        let names = permits.iter().map(|it| (it.client(), it.keys().ok()));
        Self {
            queue: CallerQueue::named(names.collect::<Vec<_>>(), SEARCHERS),
            origin: Arc::new(AtomicUsize::new(permits.first().map_or(0, random))),
            permits,
        }
    }

    /// Sets the lease of a permit; see [`Request::ttl`].
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        let permits = self.permits.into_iter();
        self.permits = permits.map(|permit| permit.ttl(ttl)).collect();
        self
    }

    /// Waits for a permit. For a time limit, use [`acquire_within`](Self::acquire_within), and not a timeout around this call.
    /// Otherwise, under overload, each permit goes to a caller that is about to give up, and all callers may fail.
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub async fn acquire(&self) -> Result<Guard, AcquireError> {
        self.acquire_within(Duration::MAX).await
    }

    /// Waits up to `patience` for a permit. With `Duration::ZERO`, asks for each permit at most once. Each try takes a round
    /// trip, so a short `patience` may end before all permits were tried. With several permits and a `patience` of at least
    /// 1 s, the caller first tries one permit for up to 100 ms. With slower nodes, it loses that time.
    ///
    /// # Errors
    /// This returns the error of one permit. It prefers a permit that [was granted too late](AcquireError::was_granted_too_late),
    /// then [`AcquireError::Contended`], and then the permit that was refused last. It returns a permanent error only if no permit
    /// has a temporary one. If `patience` is not zero, it chooses among the permits that the caller has waited for. If the last of
    /// those errors is `Deadline`, it prefers an earlier temporary error.
    pub async fn acquire_within(&self, patience: Duration) -> Result<Guard, AcquireError> {
        let client = self.permits.first().ok_or(KeysError::None)?.client();
        let began = client.now();
        let waited = || client.now().duration_since(began);
        let left = || patience.saturating_sub(waited());
        match self.find_permit(patience, left).await {
            Ok(permit) => Ok(permit.with_waited(waited())),
            Err(error) => Err(error.with_waited(waited())),
        }
    }

    /// Waits for one of the permits; there is at least one. `left` returns the rest of `patience`.
    async fn find_permit(
        &self,
        patience: Duration,
        left: impl Fn() -> Duration + Copy,
    ) -> Result<Guard, AcquireError> {
        let first = self.origin.fetch_add(1, Ordering::Relaxed) % self.permits.len();
        let (behind, ahead) = self.permits.split_at(first);
        let permits: Vec<&Request> = ahead.iter().chain(behind).collect();
        if patience.is_zero() {
            return first_free(&permits).await;
        }
        let place = self.queue.join();
        // The search runs beside the wait for the first permit, so the caller could get two permits for a moment. To avoid that,
        // try the first permit alone if there is time. Cancel a slow try, because the request below would queue behind it.
        if patience >= 10 * PAUSE
            && place.at_front().now_or_never().is_some()
            && let [permit, _, ..] = permits[..]
        {
            match Tries::new(&permits).next(&permits, PAUSE).await {
                Some((_, Ok(guard))) => return Ok(guard),
                _ if !left().is_zero() => {}
                // No time is left, so the task was paused. A new request would fail at once, with an error that blames the nodes.
                Some((_, Err(error))) if error.was_granted_too_late() => return Err(error),
                Some(_) | None => return Err(out_of_time(permit, patience)),
            }
        }
        // the first permit that is granted is ours, and the others are released
        let wait = |permit: &Request, is_waiting| {
            let permit = permit.clone();
            Box::pin(async move { (wait_for(&permit, left, is_waiting).await, permit) })
        };
        let mut others = permits.iter();
        let mut waiting = select_all(others.by_ref().take(1).map(|it| wait(it, false)));
        let waits_for = AtomicUsize::new(1);
        let mut search = pin!(async {
            place.at_front().await;
            let (tries, visits) = (pin!(search(&permits, &waits_for)), pin!(visit(&permits)));
            select(tries, visits).await.factor_first().0
        });
        let pause = |span| {
            let slept = sleep(&permits, span);
            Box::pin(place.at_front().then(|()| slept))
        };
        let mut span = STEP;
        let mut step = pause(span);
        let (mut contended, mut outage, mut gone) = (None, None, Vec::new());
        // the first permits whose client was full; the next step waits for them, because no search or visit tries them
        let mut skipped = Vec::new();
        loop {
            waits_for.store(permits.len() - others.len(), Ordering::Relaxed);
            match select(waiting, select(search.as_mut(), &mut step)).await {
                Either::Left((((decided, permit), _, mut still), _)) => {
                    let is_still_full = |it| is_full(it) && skipped.len() == MOST_QUEUES;
                    if matches!(&decided, Err(it) if *it == AcquireError::Closed || is_still_full(it))
                    {
                        gone.push(permit.client());
                    }
                    if decided.is_err() && !left().is_zero() {
                        // a permit may be refused permanently, and others may be on other nodes
                        let next = others.find(|it| !gone.contains(&it.client()));
                        let is_waiting = !still.is_empty();
                        still.extend(next.map(|it| wait(it, is_waiting)));
                    }
                    match decided {
                        Ok(permit) => return Ok(permit),
                        // `wait_for` returns this error only when the time is over
                        Err(error) if error.was_granted_too_late() => return Err(error),
                        // Prefer an earlier temporary error to `Deadline`, because the nodes may have had no time to answer for the
                        // last permit. Also prefer it to a permanent error.
                        Err(error) if still.is_empty() => {
                            let has_no_reason =
                                matches!(error, AcquireError::Deadline { .. }) || error.is_final();
                            let reason = contended.or(outage.filter(|_| has_no_reason));
                            return Err(reason.unwrap_or(error));
                        }
                        Err(error @ AcquireError::Unreachable { .. }) => outage = Some(error),
                        Err(error @ AcquireError::Contended { .. }) => contended = Some(error),
                        Err(error) if !error.is_final() => outage = outage.or(Some(error)),
                        Err(error) if is_full(&error) && skipped.len() < MOST_QUEUES => {
                            skipped.push(permit);
                        }
                        Err(_) => {}
                    }
                    waiting = select_all(still);
                }
                Either::Right((Either::Left((permit, _)), _)) => return Ok(permit),
                Either::Right((Either::Right(_), still)) => {
                    let mut all = still.into_inner();
                    if !left().is_zero() {
                        all.extend(skipped.drain(..).map(|it| wait(&it, true)));
                        let more = all.len().min(MOST_QUEUES.saturating_sub(all.len()));
                        all.extend(others.by_ref().take(more).map(|it| wait(it, true)));
                    }
                    waiting = select_all(all);
                    span *= 2;
                    step = pause(span);
                }
            }
        }
    }
}

/// Waits for one permit, and asks again after a temporary error. `TooManyLocks` counts as temporary only if the caller
/// `is_waiting` for other permits.
async fn wait_for(
    permit: &Request,
    left: impl Fn() -> Duration,
    is_waiting: bool,
) -> Result<Guard, AcquireError> {
    let is_temporary = |error: &AcquireError| !error.is_final() || is_waiting && is_full(error);
    loop {
        match acquire_in_time(permit.clone(), left()).await {
            Err(error) if is_temporary(&error) && !left().is_zero() => {
                _ = sleep_on(permit, PAUSE.min(left())).await;
            }
            decided => return decided,
        }
    }
}

/// Whether the client has too many locks at present.
const fn is_full(error: &AcquireError) -> bool {
    use RequestError::TooManyLocks;
    matches!(
        error,
        AcquireError::BadRequest {
            fault: TooManyLocks { .. },
            ..
        }
    )
}

/// Tries permits again and again, until one is free. Leaves out the first ones, for which the caller waits.
async fn search(permits: &[&Request], waits_for: &AtomicUsize) -> Guard {
    let mut tries = Tries::new(permits);
    let mut refused_at_once = 0;
    for tried in 0.. {
        let first = waits_for.load(Ordering::Relaxed);
        tries.untried.retain(|(number, _)| *number >= first);
        if tries.are_done() {
            break;
        }
        if tried == permits.len() {
            // Go on at a random permit. Callers begin at neighbouring permits, so they would try the same ones at the same time.
            let start = permits.first().copied().map_or(0, random) % tries.untried.len().max(1);
            tries.untried.rotate_left(start);
        }
        if tried >= permits.len() || refused_at_once == MOST_WITHOUT_PAUSE {
            refused_at_once = 0;
            let count = u32::try_from(permits.len() - first).unwrap_or(u32::MAX);
            sleep(permits, (SWEEP / count.max(1)).clamp(SHORTEST_PAUSE, PAUSE)).await;
        }
        match tries.next(permits, PAUSE).await {
            Some((_, Ok(guard))) => return guard,
            Some((permit, Err(error))) => {
                refused_at_once += usize::from(error.is_final());
                tries.untried.push_back(permit);
            }
            None => {}
        }
    }
    pending().await
}

/// Joins the queues of the permits beyond the first [`MOST_QUEUES`], one after the other. A single try hardly ever gets a permit that has
/// waiters, or whose holder asks for it again right after each release.
async fn visit(permits: &[&Request]) -> Guard {
    let mut pause = VISIT;
    for permit in permits.iter().skip(MOST_QUEUES).cycle() {
        sleep(permits, pause).await;
        if let Ok(guard) = (*permit).clone().acquire_within(VISIT).await {
            return guard;
        }
        pause = PAUSE;
    }
    pending().await
}

/// Sleeps on the runtime of the first client that is open. Never ends if all are closed: then all requests fail.
async fn sleep(permits: &[&Request], span: Duration) {
    for permit in permits {
        if sleep_on(permit, span).await {
            return;
        }
    }
    pending::<()>().await;
}

/// Sleeps on the runtime of a permit. Returns false as soon as its client is closed: the runtime may be dropped, and then its
/// timers are ready at once.
async fn sleep_on(permit: &Request, span: Duration) -> bool {
    let client = permit.client();
    let timer = client.runtime().timer(client.runtime().now() + span);
    matches!(select(pin!(closed(client)), timer).await, Either::Right(_))
}

/// A random number of 32 bits, from the runtime of this permit.
fn random(permit: &Request) -> usize {
    (permit.client().runtime().random() >> 32) as usize
}

/// Tries each of these permits once, until one is free.
async fn first_free(permits: &[&Request]) -> Result<Guard, AcquireError> {
    let mut tries = Tries::new(permits);
    let mut last = AcquireError::from(KeysError::None);
    // Prefer a temporary error, which shows that waiting may help. Among those, prefer a grant that came too late, then `Contended`.
    let rank = |it: &AcquireError| {
        let is_contended = matches!(it, AcquireError::Contended { .. });
        (!it.is_final(), it.was_granted_too_late(), is_contended)
    };
    while !tries.are_done() {
        match tries.next(permits, TRY).await {
            Some((_, Ok(guard))) => return Ok(guard),
            Some(((_, permit), Err(error))) => {
                if lacks_replicas(&error) {
                    // each other permit on these nodes would wait for the same replicas
                    let nodes = nodes_of(permit);
                    tries.untried.retain(|(_, it)| nodes_of(it) != nodes);
                } else if is_full(&error) || error == AcquireError::Closed {
                    // this client would refuse each other permit at once, and block the thread meanwhile
                    let client = permit.client();
                    tries.untried.retain(|(_, it)| it.client() != client);
                }
                last = max_by_key(last, error, rank);
            }
            None => {}
        }
    }
    Err(last)
}

/// Whether nodes lack replicas, and the other nodes are too few for a quorum.
fn lacks_replicas(error: &AcquireError) -> bool {
    error.refusal().is_some_and(|refusal| {
        let problems = refusal.problems.iter();
        let lacking = problems.filter(|(_, it)| matches!(it, Problem::TooFewReplicas { .. }));
        lacking.count() + refusal.needed > refusal.nodes
    })
}

/// A permit, with its place in the order of one caller.
type Permit<'a> = (usize, &'a Request);

/// Single tries for one permit after the other. While a try is slow, permits on other nodes go first.
struct Tries<'a> {
    untried: VecDeque<Permit<'a>>,
    open: Vec<(Permit<'a>, BoxFuture<'static, Result<Guard, AcquireError>>)>,
}

impl<'a> Tries<'a> {
    fn new(permits: &[&'a Request]) -> Self {
        Self {
            untried: permits.iter().copied().enumerate().collect(),
            open: Vec::new(),
        }
    }

    fn are_done(&self) -> bool {
        self.untried.is_empty() && self.open.is_empty()
    }

    /// Tries the next permit whose nodes have no open try. Returns the first try that ends within `patience`.
    async fn next(
        &mut self,
        permits: &[&Request],
        patience: Duration,
    ) -> Option<(Permit<'a>, Result<Guard, AcquireError>)> {
        let busy: Vec<_> = self.open.iter().map(|((_, it), _)| nodes_of(it)).collect();
        let idle = self
            .untried
            .iter()
            .position(|(_, it)| busy.is_empty() || !busy.contains(&nodes_of(it)));
        if let Some(permit) = idle.and_then(|place| self.untried.remove(place)) {
            self.open
                .push((permit, Box::pin(permit.1.clone().try_acquire())));
        }
        let open = select_all(self.open.iter_mut().map(|(_, attempt)| attempt));
        let slept = pin!(sleep(permits, patience));
        let Either::Left(((tried, place, _), _)) = select(open, slept).await else {
            return None;
        };
        Some((self.open.remove(place).0, tried))
    }
}

/// The client of a permit, and its nodes that vote on the permit.
fn nodes_of(permit: &Request) -> (Client, Option<NodeNames>) {
    let client = permit.client();
    let voters = permit
        .keys()
        .ok()
        .and_then(|keys| client.voters(keys.first()));
    (client, voters)
}
