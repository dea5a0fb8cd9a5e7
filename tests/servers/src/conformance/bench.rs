//! Helpers for all cases: clients on the runtime under test, waiting with a time limit, and a runtime that can be paused.

use core::future::{Future, pending, poll_fn};
use core::net::SocketAddr;
use core::pin::{Pin, pin};
use core::task::{Context, Poll, Waker, ready};
use core::time::Duration;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};
use std::task::Wake;
use std::thread::{self, Thread};
use std::time::Instant;

use quorlock_driver::{Builder, Client, Runtime, Stream, Task, Timer};
use quorlock_groups::{Placement, Shards};

use super::{Adapter, Background};
use crate::connection::keys;
use crate::deployment::deployed;
use crate::proxy::Proxy;
use crate::servers::{Fleet, Server};

/// Longer than anything in these tests takes. Later, the test counts as hanging.
pub(super) const HANG: Duration = Duration::from_secs(20);

/// A running adapter.
pub(super) struct Bench {
    background: Box<dyn Background>,
    pub(super) runtime: Arc<dyn Runtime>,
}

impl Bench {
    pub(super) fn new(adapter: &dyn Adapter) -> Self {
        let background = adapter.start();
        let runtime = background.runtime();
        Self {
            background,
            runtime,
        }
    }

    /// A client of the servers.
    pub(super) fn client<U: AsRef<str>>(&self, urls: &[U]) -> Client {
        client(&self.runtime, urls, |builder| builder)
    }

    /// A client that reaches the servers through the proxies.
    pub(super) fn client_through(&self, proxies: &[Proxy]) -> Client {
        self.client(&urls(proxies))
    }

    /// Runs `tasks` on the runtime. Returns their results in the order in which they end.
    pub(super) fn run_all<T, F>(&self, tasks: impl IntoIterator<Item = F>) -> Vec<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (sender, results) = mpsc::channel();
        let mut count = 0;
        for task in tasks {
            let sender = sender.clone();
            count += 1;
            self.runtime.spawn(Box::pin(async move {
                let result = task.await;
                // the test may have failed already
                let _ = sender.send(result);
            }));
        }
        let results: Vec<T> = (0..count)
            .map_while(|_| results.recv_timeout(HANG).ok())
            .collect();
        assert_eq!(results.len(), count, "{} tasks hang", count - results.len());
        results
    }

    /// Ends the runtime while tasks are running.
    pub(super) fn stop(self) {
        self.background.stop();
    }
}

/// A client on any runtime.
pub(super) fn client<U: AsRef<str>>(
    runtime: &Arc<dyn Runtime>,
    urls: &[U],
    adjust: impl FnOnce(Builder) -> Builder,
) -> Client {
    let runtime = Arc::clone(runtime);
    let builder = Builder::new(move || Ok(runtime))
        .nodes(urls)
        .expect("the servers' URLs");
    adjust(deployed(builder)).build().expect("a client")
}

/// Shards on these servers, named `shard-0` and so on. The number in a key selects its shard. Waits until all nodes vote.
pub(super) fn shards(bench: &Bench, fleets: &[Fleet]) -> Shards {
    let clients = fleets.iter().map(|fleet| bench.client(&fleet.urls()));
    let named = (0..).map(|index| format!("shard-{index}")).zip(clients);
    let shards = Shards::new(Placement::Modulo, named).expect("names that differ");
    shards.iter().for_each(|(_, client)| wait_ready(client));
    shards
}

/// One proxy before each server.
pub(super) fn proxies(servers: &[Server]) -> Vec<Proxy> {
    servers
        .iter()
        .map(|server| Proxy::start(server.address()))
        .collect()
}

pub(super) fn urls(proxies: &[Proxy]) -> Vec<String> {
    proxies.iter().map(Proxy::url).collect()
}

pub(super) fn url(address: SocketAddr) -> String {
    format!("redis://{address}")
}

/// Waits until every node votes.
pub(super) fn wait_ready(client: &Client) {
    wait_until("all nodes ready", || {
        client.nodes().iter().all(|node| node.problem.is_none())
    });
}

/// Waits until a condition holds. Panics if that takes too long.
pub fn wait_until(what: &str, condition: impl FnMut() -> bool) {
    assert!(holds_within(HANG, condition), "{what}: not within {HANG:?}");
}

/// Waits at most 5 s until these servers have no keys. That is half of the default lease, so a key with that lease can't just expire.
pub fn wait_for_releases(servers: &[Server]) {
    let are_gone = holds_within(Duration::from_secs(5), || all_keys(servers).is_empty());
    assert!(are_gone, "keys are left: {:?}", all_keys(servers));
}

/// Whether a condition becomes true within `limit`.
pub(super) fn holds_within(limit: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let end = Instant::now() + limit;
    while !condition() {
        if Instant::now() >= end {
            return false;
        }
        thread::sleep(Duration::from_millis(1));
    }
    true
}

/// All keys on all servers.
pub(super) fn all_keys(servers: &[Server]) -> Vec<String> {
    servers.iter().flat_map(keys).collect()
}

/// Polls `future` on this thread until it is ready. Panics if that takes too long.
pub(super) fn block_on<F: Future>(future: F) -> F::Output {
    block_on_for(HANG, future)
}

/// Like [`block_on`], for a future that may take up to `span`.
pub(super) fn block_on_for<F: Future>(span: Duration, future: F) -> F::Output {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut cx = Context::from_waker(&waker);
    let mut future = pin!(future);
    let end = Instant::now() + span;
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut cx) {
            return output;
        }
        let left = end.saturating_duration_since(Instant::now());
        assert!(!left.is_zero(), "a future hangs");
        thread::park_timeout(left);
    }
}

/// Polls `future` once, for a test that drops it afterwards.
pub(super) fn poll_once<F: Future + Unpin>(future: &mut F) -> Poll<F::Output> {
    pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Forwards all calls to a real runtime, but can pause tasks and the clock.
#[derive(Clone, Debug)]
pub(super) struct Troubled {
    inner: Arc<dyn Runtime>,
    state: Arc<Mutex<TroubledState>>,
}

#[derive(Debug, Default)]
struct TroubledState {
    frozen: bool,
    /// Wakers of paused tasks.
    wakers: Vec<Waker>,
    /// How long the machine has been suspended in total, and the start of the present suspension.
    suspended: Duration,
    asleep: Option<Instant>,
    silent: Option<SocketAddr>,
}

impl Troubled {
    pub(super) fn new(inner: &Arc<dyn Runtime>) -> Self {
        Self {
            inner: Arc::clone(inner),
            state: Arc::default(),
        }
    }

    /// Pauses all tasks that were spawned here.
    pub(super) fn freeze(&self) {
        self.state.lock().unwrap().frozen = true;
    }

    /// Resumes all tasks.
    pub(super) fn thaw(&self) {
        let mut state = self.state.lock().unwrap();
        state.frozen = false;
        let wakers = core::mem::take(&mut state.wakers);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Suspends the machine for `span`: nothing runs, and the runtime's clock stops.
    pub(super) fn suspend(&self, span: Duration) {
        let start = self.inner.now();
        self.state.lock().unwrap().asleep = Some(start);
        self.freeze();
        thread::sleep(span);
        let mut state = self.state.lock().unwrap();
        state.suspended += self.inner.now() - start;
        state.asleep = None;
        drop(state);
        self.thaw();
    }

    /// Adds an address that does not answer to every host, before all other addresses.
    pub(super) fn add_silent_address(&self, address: SocketAddr) {
        self.state.lock().unwrap().silent = Some(address);
    }

    /// The time of the inner runtime at which this runtime's clock shows `at`.
    fn awake(&self, at: Instant) -> Instant {
        at + self.state.lock().unwrap().suspended
    }
}

#[async_trait::async_trait]
impl Runtime for Troubled {
    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let addresses = self.inner.resolve(host, port).await?;
        let silent = self.state.lock().unwrap().silent;
        Ok(silent.into_iter().chain(addresses).collect())
    }

    async fn connect_tcp(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        if self.state.lock().unwrap().silent == Some(address) {
            return pending().await;
        }
        self.inner.connect_tcp(address).await
    }

    async fn connect_unix(&self, path: &Path) -> io::Result<Box<dyn Stream>> {
        self.inner.connect_unix(path).await
    }

    fn spawn(&self, mut task: Task) {
        let state = Arc::clone(&self.state);
        self.inner.spawn(Box::pin(poll_fn(move |cx| {
            let mut state = state.lock().unwrap();
            if state.frozen {
                state.wakers.push(cx.waker().clone());
                return Poll::Pending;
            }
            drop(state);
            task.as_mut().poll(cx)
        })));
    }

    fn timer(&self, at: Instant) -> Pin<Box<dyn Timer>> {
        let inner = self.inner.timer(self.awake(at));
        let clock = self.clone();
        Box::pin(Standing { inner, at, clock })
    }

    fn now(&self) -> Instant {
        let state = self.state.lock().unwrap();
        let now = state.asleep.unwrap_or_else(|| self.inner.now());
        now.checked_sub(state.suspended).unwrap()
    }
}

/// A timer of a clock that stops while the machine is suspended.
struct Standing {
    inner: Pin<Box<dyn Timer>>,
    at: Instant,
    clock: Troubled,
}

impl Future for Standing {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let mut state = self.clock.state.lock().unwrap();
            if state.asleep.is_some() {
                state.wakers.push(cx.waker().clone());
                return Poll::Pending;
            }
            drop(state);
            ready!(self.inner.as_mut().poll(cx));
            if self.clock.now() >= self.at {
                return Poll::Ready(());
            }
            let at = self.at;
            self.as_mut().reset(at);
        }
    }
}

impl Timer for Standing {
    fn reset(mut self: Pin<&mut Self>, at: Instant) {
        self.at = at;
        let awake = self.clock.awake(at);
        self.inner.as_mut().reset(awake);
    }
}
