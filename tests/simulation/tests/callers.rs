//! Random programs call the whole API of the driver, in a rough world. They drop futures at any point, and close or drop clients
//! that others still use. The ids of the clients do not depend on the seed, so a seed may have to run several times to fail again.
//!
//! ```text
//! QUORLOCK_SEEDS=10000 cargo test -p quorlock-simulation --test callers
//! ```
#![allow(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "tests"
)]

use core::future::poll_fn;
use core::net::SocketAddr;
use core::pin::{Pin, pin};
use core::sync::atomic::{AtomicI32, Ordering};
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Instant;
use std::{fmt, io};

use fastrand::Rng;
use quorlock_driver::{
    AcquireError, Builder, Bytes, Client, Fairness, FencingToken, Guard, Owner, Runtime, Stream,
    Task, Ticket, Timer, Ttl,
};
use quorlock_groups::{MultiRequest, Semaphore};
use quorlock_simulation::{hosts::Hosts, sweep::seeds};
use smol::future::{FutureExt, or, zip};

const SECOND: Duration = Duration::from_secs(1);
const MAX_TTL: Duration = Duration::from_secs(30);

/// How late a future may be. The task of its client runs late, by some milliseconds at a time.
const SLACK: Duration = Duration::from_millis(50);

/// The limit for a future that has no deadline.
const EVER: Duration = Duration::from_hours(1);

struct Run {
    world: Hosts,
    nodes: usize,
    /// Programs may `unlock` the first key, so it may have two holders.
    keys: Vec<Bytes>,
    fairness: Fairness,
    has_faults: bool,
    ends_clients: bool,
    /// The time that a program typically works or waits.
    pace: Duration,
    notes: Mutex<Notes>,
}

#[derive(Default)]
struct Notes {
    random: Rng,
    clients: Vec<Client>,
    /// The last holder of each key: a guard, or work that the driver runs under the lock.
    holders: BTreeMap<Bytes, Weak<Option<Guard>>>,
    tokens: BTreeMap<Bytes, FencingToken>,
    tickets: Vec<Ticket>,
    /// The owners of detached locks, whose keys may stay.
    detached: Vec<Owner>,
    /// A bit for each node that may keep keys of a client that has ended.
    unconfirmed: u32,
    watches: Vec<smol::Task<()>>,
    grants: u64,
}

impl Run {
    fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn below(&self, limit: usize) -> usize {
        self.notes().random.usize(..limit)
    }

    fn pick<T: Clone>(&self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }

    fn span(&self) -> Duration {
        self.pick(&[
            Duration::ZERO,
            self.world.random(self.pace),
            self.world.random(self.pace * 4),
        ])
    }

    fn ttl(&self) -> Duration {
        self.pick(&[SECOND / 50, SECOND, MAX_TTL, MAX_TTL])
    }

    /// The limit for a call that waits only for the nodes. Without faults, it is so short that a lost wake-up can't hide behind
    /// the next timer.
    fn quick(&self, limit: Duration) -> Duration {
        if self.has_faults {
            limit
        } else {
            limit.min(SECOND / 4)
        }
    }

    fn new_client(&self) -> Client {
        let builder = self.world.builder().fairness(self.fairness);
        let client = builder.max_ttl(Ttl::new(MAX_TTL).unwrap()).build().unwrap();
        let mut watch = client.watch_nodes();
        let watch = async move { while watch.changed().await.is_some() {} };
        self.notes().watches.push(self.world.spawn(watch));
        client
    }

    /// Awaits a future that must be woken and end within `limit`. Its first poll may have another waker, or it may be dropped
    /// after some polls or some time.
    async fn call<F: Future>(&self, name: &str, limit: Duration, future: F) -> Option<F::Output> {
        let (mut future, began) = (pin!(future), self.world.time());
        if self.below(4) == 0 {
            let mut cx = Context::from_waker(Waker::noop());
            if let Poll::Ready(output) = future.as_mut().poll(&mut cx) {
                return Some(output);
            }
        }
        let (mut polls, patience) = match self.below(8) {
            0 => (self.below(3), EVER * 2),
            1 => (usize::MAX, self.span()),
            _ => (usize::MAX, EVER * 2),
        };
        let mut timer = pin!(self.world.sleep(patience.min(limit + SLACK)));
        poll_fn(|cx| {
            if timer.as_mut().poll(cx).is_ready() || polls == 0 {
                let took = self.world.time().saturating_sub(began);
                assert!(
                    took < limit + SLACK,
                    "{name} at {began:?} takes over {limit:?}"
                );
                return Poll::Ready(None);
            }
            polls -= 1;
            future.as_mut().poll(cx).map(Some)
        })
        .await
    }

    /// Notes a new holder. No other may hold its keys, and its token must be the highest so far.
    fn enter(&self, keys: &[Bytes], guard: Option<Guard>) -> Arc<Option<Guard>> {
        let token = guard.as_ref().and_then(Guard::token);
        let (holder, mut notes) = (Arc::new(guard), self.notes());
        notes.grants += 1;
        for key in keys.iter().filter(|key| **key != self.keys[0]) {
            let former = notes.holders.insert(key.clone(), Arc::downgrade(&holder));
            let former = former.and_then(|it| it.upgrade());
            let holds = former.is_some_and(|it| (*it).as_ref().is_none_or(Guard::is_held));
            assert!(!holds, "two holders at {:?}", self.world.time());
            if let Some(token) = token {
                assert!(notes.tokens.insert(key.clone(), token) < Some(token));
            }
        }
        holder
    }

    async fn work(&self, key: &Bytes) -> Result<(), ()> {
        let _holder = self.enter(core::slice::from_ref(key), None);
        self.world.sleep(self.span()).await;
        self.pick(&[Ok(()), Err(())])
    }

    async fn extend(&self, guard: &Guard, ttl: Duration) {
        let (began, limit) = (self.world.now(), self.quick(MAX_TTL));
        if let Some(Ok(until)) = self.call("extend", limit, guard.extend(ttl)).await {
            let drift = ttl / 100 + Duration::from_millis(3);
            assert!(began + ttl < until + drift, "not extended");
        }
    }

    async fn run_under(&self, guard: &Guard) {
        let (span, began, end) = (self.span(), self.world.now(), guard.valid_until());
        let (renewals, work) = (guard.extension().count, self.world.sleep(span));
        self.call("run", span, guard.run(work)).await;
        let is_in_time = self.world.now() <= end.max(began);
        assert!(is_in_time || guard.extension().count > renewals, "too late");
    }

    /// Uses a guard, and ends it.
    async fn hold(&self, guard: Guard) {
        let keys: Vec<_> = guard.keys().iter().cloned().collect();
        let may_end = self.has_faults || self.ends_clients || keys.contains(&self.keys[0]);
        let must_last = !may_end && guard.ttl() == MAX_TTL;
        let holder = self.enter(&keys, Some(guard));
        let guard = (*holder).as_ref().unwrap();
        for _ in 0..self.below(3) {
            let (was_held, ttl) = (guard.is_held(), self.ttl());
            match self.below(4) {
                0 => self.extend(guard, ttl).await,
                1 => drop(zip(self.extend(guard, ttl), self.extend(guard, ttl)).await),
                2 => self.world.sleep(self.span()).await,
                _ => self.run_under(guard).await,
            }
            assert!(if guard.is_held() {
                was_held
            } else {
                !must_last
            });
        }
        let guard = Arc::into_inner(holder).unwrap().unwrap();
        let (lost, owner) = (guard.lost(), guard.owner());
        match self.below(8) {
            0..3 => drop(
                self.call("release", self.quick(SECOND * 2), guard.release())
                    .await,
            ),
            3 => {
                let (span, mut limit) = (self.span(), self.quick(SECOND * 10));
                if keys.contains(&self.keys[0]) {
                    // after an `unlock`, the next holder may keep a short mark off the nodes until its end
                    limit += span.min(SECOND);
                }
                self.call("finish", limit, guard.finish(span)).await;
            }
            4 if guard.remaining() <= SECOND || self.below(8) == 0 => {
                if let Ok(ticket) = guard.detach() {
                    self.notes().tickets.push(ticket);
                    self.notes().detached.push(owner);
                }
            }
            _ => drop(guard),
        }
        self.call("lost", Duration::ZERO, lost).await;
    }

    /// Replaces a client, and ends the old one.
    async fn replace(&self, place: usize) {
        let new = self.new_client();
        let old = core::mem::replace(&mut self.notes().clients[place], new);
        match self.below(8) {
            0 => {
                self.world.drop_task();
                self.notes().unconfirmed = u32::MAX;
            }
            1..4 if self.has_faults => self.notes().unconfirmed = u32::MAX,
            1..4 => {}
            _ => {
                let timeout = self.span();
                let report = self
                    .call("close", self.quick(timeout), old.close(timeout))
                    .await;
                for (node, status) in old.nodes().iter().enumerate() {
                    let may_keep = report
                        .as_ref()
                        .is_none_or(|it| it.unconfirmed.contains(&status.name));
                    self.notes().unconfirmed |= u32::from(may_keep) << node;
                }
            }
        }
    }

    /// Asks for a lock in a random way.
    async fn acquire(&self, client: Client, key: &Bytes) -> Option<Guard> {
        let (span, ttl) = (self.span() + SECOND / 1_000, self.ttl());
        let request = match self.below(6) {
            0 => client.lock_all([key, &self.pick(&self.keys)]),
            _ => client.lock(key),
        };
        let request = request.ttl(ttl).auto_extend(self.below(4) > 0);
        let ticket = self.notes().tickets.pop();
        let (limit, acquired) = match (ticket, self.below(3)) {
            (Some(ticket), kind) => {
                self.notes()
                    .tickets
                    .extend((kind == 0).then(|| ticket.clone()));
                (
                    ticket.ttl(),
                    async move { client.adopt(&ticket).await }.boxed(),
                )
            }
            (None, 0) => (
                self.quick(SECOND * 5).min(ttl / 2),
                request.try_acquire().boxed(),
            ),
            (None, 1) => (span, request.acquire_within(span).boxed()),
            (None, _) => (EVER, request.acquire().boxed()),
        };
        self.call("acquire", limit, acquired).await?.ok()
    }

    /// Makes one random call.
    async fn step(&self) {
        let clients = self.notes().clients.len();
        let place = self.below(clients);
        let client = self.notes().clients[place].shard("shard");
        let (key, span) = (&self.pick(&self.keys), self.span());
        let (job, work) = (client.job(key).ttl(self.ttl()), || self.work(key));
        let soon = |seconds| self.quick(SECOND.mul_f64(seconds));
        match self.below(16) {
            0 => drop(self.call("run", EVER, client.lock(key).run(work())).await),
            1 => drop(self.call("lead", EVER, client.lead(key, |_| work())).await),
            2 => drop(self.call("job", EVER, job.at_least(span).run(work())).await),
            3 => drop(self.call("inspect", soon(5.5), client.inspect(key)).await),
            4 => drop(
                self.call("unlock", soon(11.0), client.unlock(&self.keys[0]))
                    .await,
            ),
            5 => drop(
                self.call("ready", self.quick(span), client.ready(span))
                    .await,
            ),
            6 if self.ends_clients && self.below(4) == 0 => self.replace(place).await,
            _ => {
                // the guard may be the last handle of its client
                drop(job);
                if let Some(guard) = self.acquire(client, key).await {
                    self.hold(guard).await;
                }
            }
        }
    }

    async fn make_trouble(&self) {
        loop {
            self.world.sleep(self.world.random(self.pace * 4)).await;
            let (node, span) = (
                self.below(self.nodes),
                self.world.random(self.pick(&[self.pace, SECOND * 7])),
            );
            match self.below(32) {
                0 => self.world.restart_empty(node),
                1..6 => self.world.freeze(node, span),
                6..12 => self.world.clog(node, span),
                12..18 => self.world.refuse(node, span),
                _ => self.world.cut(node),
            }
        }
    }

    async fn main(self: Arc<Self>) {
        let clients = (0..=self.below(3)).map(|_| self.new_client()).collect();
        self.notes().clients = clients;
        let callers = self.pick(&[1, 3, 8, 30]);
        let caller = |_| {
            let run = Arc::clone(&self);
            self.world.spawn(async move {
                for _ in 0..150 / callers {
                    run.step().await;
                }
            })
        };
        let callers: Vec<_> = (0..callers).map(caller).collect();
        if self.has_faults {
            or(self.world.sleep(self.pace * 50), self.make_trouble()).await;
        }
        for caller in callers {
            caller.await;
        }
        // the faults end, and the clients connect again
        let rest = SECOND * if self.has_faults { 14 } else { 1 };
        self.world.sleep(rest).await;
        for node in 0..self.nodes {
            let notes = self.notes();
            for text in self.keys.iter().filter_map(|it| self.world.look(node, it)) {
                let owner = Owner::from_text(&text).unwrap();
                let may_stay = owner == Owner::DONE || notes.detached.contains(&owner);
                assert!(
                    may_stay || notes.unconfirmed >> node & 1 == 1,
                    "a key stays"
                );
            }
        }
        self.notes().clients.clear();
        self.world.sleep(SECOND * 2 + SLACK).await;
        assert!(self.world.is_idle(), "a task, a stream or a timer is left");
        assert!(self.notes().watches.iter().all(smol::Task::is_finished));
    }
}

#[test]
fn random_callers_get_what_the_driver_promises() {
    let (seeds, mut grants) = (seeds(0, 20), 0);
    for seed in seeds.clone() {
        println!("QUORLOCK_SEED={seed}");
        let mut random = Rng::with_seed(seed);
        let nodes = random.choice([1, 3, 3, 5]).unwrap();
        // long keys fill the buffers of the driver
        let length = if seed % 8 == 7 { 4_000 } else { 1 };
        let keys = 0..random.choice([2, 4, 40]).unwrap();
        let run = Arc::new(Run {
            world: Hosts::new(nodes, seed).rough(),
            nodes,
            keys: keys.map(|key| format!("{key:0length$}").into()).collect(),
            fairness: random.choice([Fairness::Off, Fairness::QUEUE]).unwrap(),
            has_faults: random.u8(..3) > 0,
            ends_clients: random.bool(),
            pace: SECOND / random.choice([1, 10, 200]).unwrap(),
            notes: Mutex::new(Notes {
                random,
                ..Notes::default()
            }),
        });
        run.world.run(Arc::clone(&run).main());
        grants += run.notes().grants;
    }
    println!("{grants} grants");
    assert!(grants >= seeds.end - seeds.start, "too few grants");
}

/// A runtime that ends in the middle of a caller's poll, as if another thread had dropped it. From then on, its timers are ready at
/// once, like those of tokio.
struct EndingRuntime {
    world: Hosts,
    task: Arc<Mutex<Option<Task>>>,
    /// How many more timers the callers get before the end.
    timers_left: AtomicI32,
}

#[async_trait::async_trait]
impl Runtime for EndingRuntime {
    async fn connect_tcp(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        self.world.connect_tcp(address).await
    }

    fn spawn(&self, task: Task) {
        *self.task.lock().unwrap() = Some(task);
        let task = Arc::clone(&self.task);
        let run = poll_fn(move |cx| match &mut *task.lock().unwrap() {
            Some(task) => task.poll(cx),
            None => Poll::Ready(()),
        });
        self.world.spawn(run).detach();
    }

    fn timer(&self, at: Instant) -> Pin<Box<dyn Timer>> {
        // the mutex is taken if the client's task asks for the timer
        if let Ok(mut task) = self.task.try_lock()
            && self.timers_left.fetch_sub(1, Ordering::Relaxed) == 0
        {
            *task = None;
        }
        let has_ended = self.timers_left.load(Ordering::Relaxed) < 0;
        self.world.timer(if has_ended { self.now() } else { at })
    }

    fn now(&self) -> Instant {
        self.world.now()
    }

    fn is_simulated(&self) -> bool {
        true
    }

    fn random(&self) -> u64 {
        Runtime::random(&self.world)
    }
}

impl fmt::Debug for EndingRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.world.fmt(f)
    }
}

/// The world panics if a caller is in a busy loop.
#[test]
fn waiters_end_if_their_runtime_ends_during_their_poll() {
    for (waiter, timers) in [("job", 12), ("semaphore", 12), ("parts", 1)] {
        for timers_left in 0..timers {
            let world = Hosts::new(1, 0);
            let holder = world.builder().build().unwrap();
            let _guard = world.run(holder.lock_all(["a", "b"]).acquire()).unwrap();
            let runtime = EndingRuntime {
                world: world.clone(),
                task: Arc::default(),
                timers_left: timers_left.into(),
            };
            let builder = Builder::new(|| Ok(Arc::new(runtime) as Arc<dyn Runtime>));
            let client = builder.nodes(["127.0.0.1:1"]).unwrap().build().unwrap();
            let error = world.run(async move {
                let locks = |keys: [&str; 2]| keys.map(|key| client.lock(key));
                match waiter {
                    "job" => client.job("a").every(EVER).acquire_within(EVER).await.err(),
                    "semaphore" => Semaphore::over(locks(["a", "b"]))
                        .acquire_within(EVER)
                        .await
                        .err(),
                    _ => MultiRequest::new(locks(["a", "free"]))
                        .acquire_within(EVER)
                        .await
                        .err(),
                }
            });
            let is_closed = matches!(error, Some(AcquireError::Closed));
            assert!(is_closed, "{waiter}, {timers_left} timers: {error:?}");
        }
    }
}
