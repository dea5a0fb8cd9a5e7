//! The client's task, a connection or the clock gets no processor time.

use core::assert_matches;
use core::net::SocketAddr;
use core::sync::atomic::{AtomicU64, Ordering};
use core::task::{Context, Waker};
use core::time::Duration;
use std::io::Write;
use std::net::TcpListener;
use std::sync::Arc;
use std::task::Wake;
use std::thread;
use std::time::Instant;

use quorlock_driver::{AcquireError, JobTurn, Limits, LostCause, Runtime};
use quorlock_groups::{MultiRequest, Semaphore};

use super::Adapter;
use super::bench::{
    Bench, Troubled, all_keys, block_on, client, holds_within, poll_once, proxies, url, urls,
    wait_ready, wait_until,
};
use crate::proxy::{Direction, Link};
use crate::servers::{Fleet, Server};

/// More threads than the runtimes of these tests have.
const WORKERS: usize = 4;

/// How long a thread of the runtime stands still.
const PAUSE: Duration = Duration::from_millis(400);

/// The client's task is paused. `lost()` still ends before the validity does, and only shortly before.
pub fn lost_in_time_without_the_driver(adapter: &dyn Adapter) {
    let servers = Fleet::start(3);
    let bench = Bench::new(adapter);
    let troubled = Troubled::new(&bench.runtime);
    let runtime: Arc<dyn Runtime> = Arc::new(troubled.clone());
    let client = client(&runtime, &servers.urls(), |builder| builder);
    wait_ready(&client);
    for length in [300, 700] {
        let lock = client
            .lock(format!("k{length}"))
            .ttl(Duration::from_millis(length));
        let guard = block_on(lock.try_acquire()).unwrap();
        // wait for two renewals, so that the timer must move
        let mut lost = guard.lost();
        assert!(poll_once(&mut lost).is_pending());
        assert!(holds_within(Duration::from_secs(5), || guard
            .extension()
            .count
            > 1));
        troubled.freeze();
        let until = guard.valid_until();
        let lost = block_on(lost);
        let told = Instant::now();
        let work = block_on(guard.run(core::future::pending::<()>()));
        assert_eq!(lost.cause, LostCause::Expired);
        assert_eq!(lost.valid_until, until);
        assert_eq!(work, Err(lost));
        let margin = until.checked_duration_since(told);
        assert!(
            margin.is_some_and(|margin| margin < Duration::from_millis(50)),
            "{margin:?} before the end"
        );
        assert!(!guard.is_held());
        assert_eq!(guard.remaining(), Duration::ZERO);
        troubled.thaw();
    }
}

/// The last step of the work does not yield, and goes on until another guard has the lock.
pub fn a_loss_during_the_last_step_is_reported(adapter: &dyn Adapter) {
    let servers = Fleet::start(1);
    let bench = Bench::new(adapter);
    let client = bench.client(&servers.urls());
    wait_ready(&client);
    let lock = client.lock("key").ttl(Duration::from_secs(1));
    let guard = block_on(lock.clone().auto_extend(false).acquire()).unwrap();
    let work = async { block_on(lock.acquire()).unwrap() };
    let lost = block_on(guard.run(work)).unwrap_err();
    assert_eq!(lost.cause, LostCause::Expired);
}

/// Replies that arrived before the deadline count, even if the task reads them later.
pub fn replies_are_read_before_time_is_up(adapter: &dyn Adapter) {
    let servers = Fleet::start(3);
    let proxies = proxies(&servers);
    let bench = Bench::new(adapter);
    let troubled = Troubled::new(&bench.runtime);
    let runtime: Arc<dyn Runtime> = Arc::new(troubled.clone());
    let client = client(&runtime, &urls(&proxies), |builder| builder);
    wait_ready(&client);
    for proxy in &proxies {
        proxy.switch(Direction::ToClient, Link::Delay(Duration::from_millis(100)));
    }
    for round in 0..3 {
        let lock = client.lock(format!("k{round}"));
        let mut acquire = Box::pin(lock.acquire_within(Duration::from_millis(200)));
        assert!(poll_once(&mut acquire).is_pending());
        // the requests are sent, and the replies are in flight
        thread::sleep(Duration::from_millis(50));
        troubled.freeze();
        thread::sleep(Duration::from_millis(400));
        troubled.thaw();
        let guard = block_on(acquire).unwrap();
        assert_eq!(guard.grant().rounds, 1);
        // on a connection of redis-rs, the next acquire is sent only after the replies to this release
        block_on(guard.release());
    }
}

/// The whole runtime is paused, so it does not know that replies have arrived. It must look at the sockets before the deadline
/// counts, although the client's task has been woken by another request.
pub fn replies_are_read_when_the_runtime_stood_still(adapter: &dyn Adapter) {
    replies_count_after_a_pause(adapter, |runtime| {
        for _ in 0..WORKERS {
            runtime.spawn(Box::pin(async { thread::sleep(PAUSE) }));
        }
    });
}

/// Only the thread that polls the sockets is paused. If the runtime has another thread, that one runs the client's task.
pub fn replies_are_read_when_the_reactor_stood_still(adapter: &dyn Adapter) {
    /// A waker that sleeps. The reactor calls the wakers of its timers, so this waker blocks the reactor.
    struct Blocks;

    impl Wake for Blocks {
        fn wake(self: Arc<Self>) {
            thread::sleep(PAUSE);
        }
    }

    replies_count_after_a_pause(adapter, |runtime| {
        let waker = Waker::from(Arc::new(Blocks));
        let mut timer = runtime.timer(runtime.now() + Duration::from_millis(10));
        // the poll returns at once if this thread is late, and then the case has no pause
        _ = timer.as_mut().poll(&mut Context::from_waker(&waker));
        timer
    });
}

/// Calls `pause` while the replies to an acquire are in flight. They arrive during the pause, and before the deadline. After the
/// deadline, another request wakes the client's task.
fn replies_count_after_a_pause<T>(adapter: &dyn Adapter, pause: impl FnOnce(&dyn Runtime) -> T) {
    let servers = Fleet::start(3);
    let proxies = proxies(&servers);
    let bench = Bench::new(adapter);
    let client = bench.client_through(&proxies);
    wait_ready(&client);
    for proxy in &proxies {
        proxy.switch(Direction::ToClient, Link::Delay(Duration::from_millis(100)));
    }
    let lock = client.lock("k");
    let mut acquire = Box::pin(lock.acquire_within(Duration::from_millis(200)));
    assert!(poll_once(&mut acquire).is_pending());
    thread::sleep(Duration::from_millis(50));
    let _paused = pause(&*bench.runtime);
    thread::sleep(Duration::from_millis(300));
    let mut other = Box::pin(client.lock("other").acquire());
    assert!(poll_once(&mut other).is_pending());
    assert_eq!(block_on(acquire).unwrap().grant().rounds, 1);
}

/// A node does not accept more bytes, because its receive window is full. The client still reads its replies.
pub fn reads_go_on_behind_a_blocked_write(adapter: &dyn Adapter) {
    let servers = Fleet::start(1);
    let proxies = proxies(&servers);
    let bench = Bench::new(adapter);
    let client = bench.client_through(&proxies);
    wait_ready(&client);
    let delay = Duration::from_millis(500);
    proxies[0].switch(Direction::ToClient, Link::Delay(delay));
    // long enough for a slow machine: renewals can't be written either
    let lease = Duration::from_mins(1);
    let mut first = Box::pin(client.lock("first").ttl(lease).acquire());
    assert!(poll_once(&mut first).is_pending());
    // the server has granted the lock, but its reply is held back
    assert!(holds_within(delay / 2, || all_keys(&servers) == ["first"]));
    proxies[0].switch(Direction::ToServer, Link::Stall);
    // 24 MB: more than the buffers of the proxy and the operating system
    let long = "x".repeat(Limits::DEFAULT.key - 8);
    let mut crowd: Vec<_> = (0..6_000)
        .map(|number| Box::pin(client.lock(format!("{number:08}{long}")).acquire()))
        .collect();
    assert!(
        crowd
            .iter_mut()
            .all(|acquire| poll_once(acquire).is_pending())
    );
    let guard = block_on(first).unwrap();
    assert!(guard.is_held());
    assert_eq!(
        all_keys(&servers),
        ["first"],
        "the proxy has not blocked the writes"
    );
    drop(crowd);
    proxies[0].heal();
    let report = block_on(client.close(Duration::from_secs(15)));
    assert!(report.unconfirmed.is_empty(), "{report:?}");
    assert_eq!(all_keys(&servers), [""; 0]);
}

/// A server sends data faster than the client can read it. The client still meets its deadlines.
pub fn flood_does_not_stop_the_clock(adapter: &dyn Adapter) {
    let bench = Bench::new(adapter);
    let flood = Flood::start();
    let client = bench.client(&[flood.url()]);
    let patience = Duration::from_millis(500);
    let start = Instant::now();
    let error = block_on(client.lock("k").acquire_within(patience)).unwrap_err();
    let took = start.elapsed();
    assert_matches!(error, AcquireError::Unreachable { .. }, "{error}");
    assert!(took < patience + Duration::from_millis(250), "{took:?}");
    block_on(client.close(Duration::ZERO));
    let sent = flood.sent();
    assert!(sent > 1_000_000, "{sent} bytes are no flood");
}

/// One of three nodes sends data without end. The client keeps its lock on the other two, other tasks of the runtime still run, a
/// loss is reported in time, and the client disconnects the node and says why.
pub fn a_flood_is_cut_off_and_the_others_go_on(adapter: &dyn Adapter) {
    let servers = Fleet::start(2);
    let flood = Flood::start();
    let bench = Bench::new(adapter);
    let urls: Vec<_> = servers.urls().into_iter().chain([flood.url()]).collect();
    let client = bench.client(&urls);
    let acquire = client.lock("k").ttl(Duration::from_millis(1_500));
    let guard = block_on(acquire.acquire_within(Duration::from_secs(5))).unwrap();

    // another task of the runtime that wakes every 10 ms
    let runtime = Arc::clone(&bench.runtime);
    let longest_wait = async move {
        let mut longest = Duration::ZERO;
        for _ in 0..100 {
            let due = Instant::now() + Duration::from_millis(10);
            runtime.timer(due).await;
            longest = longest.max(due.elapsed());
        }
        longest
    };
    let longest = bench.run_all([longest_wait]);
    assert!(longest[0] < Duration::from_secs(1), "{longest:?}");
    assert!(guard.is_held(), "{:?}", guard.extension());
    wait_until("two extensions", || guard.extension().count >= 2);

    let problems = || client.nodes().pop().and_then(|node| node.problem);
    wait_until("the reason in the node's state", || {
        problems().is_some_and(|problem| problem.to_string().contains("far more than"))
    });

    servers.iter().for_each(Server::pause);
    let lost = block_on(guard.lost());
    let late = lost.valid_until.elapsed();
    assert_eq!(lost.cause, LostCause::Expired);
    assert!(
        late < Duration::from_millis(250),
        "told {late:?} after the end of validity"
    );
    servers.iter().for_each(Server::resume);
}

/// A server that sends a greeting and then pushes as fast as it can, which RESP3 allows.
struct Flood {
    address: SocketAddr,
    sent: Arc<AtomicU64>,
}

impl Flood {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let sent = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&sent);
        // the thread ends with the test
        thread::spawn(move || {
            let greeting = b"%2\r\n+proto\r\n:3\r\n+id\r\n:1\r\n";
            let push = format!(">1\r\n$1000\r\n{}\r\n", "x".repeat(1_000));
            let pushes = push.repeat(100).into_bytes();
            for client in listener.incoming() {
                let mut client = client.unwrap();
                let mut alive = client.write_all(greeting).is_ok();
                while alive {
                    alive = client.write_all(&pushes).is_ok();
                    count.fetch_add(pushes.len() as u64, Ordering::Relaxed);
                }
            }
        });
        Self { address, sent }
    }

    fn url(&self) -> String {
        url(self.address)
    }

    fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }
}

/// The machine is suspended for longer than the lease. The lock is lost, and the holder learns it within two seconds.
pub fn suspend_ends_the_lease(adapter: &dyn Adapter) {
    let servers = Fleet::start(3);
    let bench = Bench::new(adapter);
    let troubled = Troubled::new(&bench.runtime);
    let runtime: Arc<dyn Runtime> = Arc::new(troubled.clone());
    let client = client(&runtime, &servers.urls(), |builder| builder);
    wait_ready(&client);
    let lock = client.lock("k").ttl(Duration::from_secs(5));
    let guard = block_on(lock.try_acquire()).unwrap();
    let lost = guard.lost();
    let waiting = thread::spawn(move || block_on(lost));
    // until the client has checked every connection
    thread::sleep(Duration::from_millis(1_500));
    troubled.suspend(Duration::from_secs(5));
    let start = Instant::now();
    assert!(!guard.is_held());
    assert_eq!(waiting.join().unwrap().cause, LostCause::Expired);
    let took = start.elapsed();
    assert!(took < Duration::from_secs(2), "{took:?}");
}

/// Callers wait while the machine is suspended for longer than the client has run. Their times include the suspend.
pub fn a_suspend_counts_as_waiting_time(adapter: &dyn Adapter) {
    let (patience, suspend) = (Duration::from_millis(1_500), Duration::from_secs(2));
    let servers = Fleet::start(1);
    let bench = Bench::new(adapter);
    let troubled = Troubled::new(&bench.runtime);
    let runtime: Arc<dyn Runtime> = Arc::new(troubled.clone());
    let [other, client] = [&bench.runtime, &runtime].map(|it| client(it, &servers.urls(), |it| it));
    let [_permit, _part, running] =
        ["gpu#0", "a", "job"].map(|key| block_on(other.lock(key).acquire()).unwrap());
    let short = client.lock("short").ttl(Duration::from_millis(500));
    let short = block_on(short.auto_extend(false).acquire()).unwrap();
    let (permits, job) = (Semaphore::new(&client, "gpu", 1), client.job("job"));
    let mut permit = Box::pin(permits.acquire_within(patience));
    let parts = MultiRequest::new([client.lock("a"), client.lock("b")]);
    let mut parts = Box::pin(parts.acquire_within(patience));
    let mut turn = Box::pin(job.acquire_within(Duration::MAX));
    assert!(poll_once(&mut permit).is_pending() && poll_once(&mut parts).is_pending());
    assert!(poll_once(&mut turn).is_pending());
    troubled.suspend(suspend);

    let ended = runtime.now().saturating_duration_since(short.valid_until());
    assert!(ended > Duration::from_millis(1_400), "{ended:?}");
    for error in [block_on(permit).unwrap_err(), block_on(parts).unwrap_err()] {
        assert!(
            error.refusal().unwrap().waited > suspend * 9 / 10,
            "{error}"
        );
    }
    drop(running);
    let Ok(JobTurn::Mine(guard)) = block_on(turn) else {
        panic!("a job without a mark is ours when its lock is free");
    };
    assert!(guard.grant().waited > suspend * 9 / 10);
}

/// A host waits for a job that another host runs, and its machine is suspended for longer than the shortest mark lasts. When it gets
/// the lock, the mark may have come and gone.
pub fn a_suspended_host_does_not_run_a_job_again(adapter: &dyn Adapter) {
    let servers = Fleet::start(3);
    let bench = Bench::new(adapter);
    let troubled = Troubled::new(&bench.runtime);
    let runtime: Arc<dyn Runtime> = Arc::new(troubled.clone());
    let [first, second] = [&bench.runtime, &runtime].map(|it| client(it, &servers.urls(), |it| it));
    wait_ready(&second);
    let running = block_on(first.lock("job").acquire()).unwrap();
    let job = second.job("job").at_least(Duration::from_secs(4));
    let waiting = thread::spawn(move || block_on(job.acquire_within(Duration::from_secs(20))));
    wait_until("the first try", || second.metrics().contended > 0);
    troubled.suspend(Duration::from_millis(1_500));
    block_on(running.release());
    let turn = waiting.join().unwrap();
    assert_matches!(turn, Err(AcquireError::MayBeDone { .. }));
}
