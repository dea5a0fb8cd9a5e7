//! Runs the conformance suite for the adapters of this repository, on each kind of their runtimes, each with another restart
//! check. Runtimes know nothing of restart checks, so the other pairs would prove nothing more.
#![allow(
    clippy::unwrap_used,
    reason = "a test that can't go on fails with the words at hand"
)]

use core::time::Duration;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use quorlock_driver::{Builder, Client, JobRun, LostCause, RestartCheck, Runtime, Verdict};
use quorlock_smol::SmolRuntime;
use quorlock_tests::conformance::{Adapter, Background};
use quorlock_tests::connection::{Connection, keys};
use quorlock_tests::deployment::deployed;
use quorlock_tests::proxy::{Link, Proxy};
use quorlock_tests::servers::{Options, Server};
use quorlock_tests::{conformance, turn};
use quorlock_tokio::TokioRuntime;
use smol::channel::Recv;

conformance!(smol_executor, SmolExecutor);
conformance!(tokio_current_thread, TokioCurrentThread);
conformance!(tokio_multi_thread, TokioMultiThread);

/// Tokio with two worker threads.
struct TokioMultiThread;

impl Adapter for TokioMultiThread {
    fn restart_check(&self) -> RestartCheck {
        RestartCheck::Uptime
    }

    fn start(&self) -> Box<dyn Background> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        Box::new(Workers(
            builder.worker_threads(2).enable_all().build().unwrap(),
        ))
    }
}

struct Workers(tokio::runtime::Runtime);

impl Background for Workers {
    fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::new(TokioRuntime::with_handle(self.0.handle().clone()))
    }

    fn stop(self: Box<Self>) {
        drop(self.0);
    }
}

/// Tokio with a single thread.
struct TokioCurrentThread;

impl Adapter for TokioCurrentThread {
    fn restart_check(&self) -> RestartCheck {
        RestartCheck::Strict
    }

    fn start(&self) -> Box<dyn Background> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let adapter = Arc::new(TokioRuntime::with_handle(runtime.handle().clone()));
        Box::new(OwnThread::start(adapter, move |stopped| {
            runtime.block_on(stopped).unwrap_err();
        }))
    }
}

/// A smol executor that the test can end, unlike the global one.
struct SmolExecutor;

impl Adapter for SmolExecutor {
    fn start(&self) -> Box<dyn Background> {
        let executor = Arc::new(smol::Executor::new());
        let adapter = Arc::new(SmolRuntime::with_executor(&executor));
        Box::new(OwnThread::start(adapter, move |stopped| {
            smol::block_on(executor.run(stopped)).unwrap_err();
        }))
    }
}

/// A runtime on its own thread, which ends when a channel is closed.
struct OwnThread {
    adapter: Arc<dyn Runtime>,
    running: smol::channel::Sender<()>,
    thread: JoinHandle<()>,
}

impl OwnThread {
    /// `run` gets a future that ends when the runtime has to end.
    fn start<F>(adapter: Arc<dyn Runtime>, run: F) -> Self
    where
        F: FnOnce(Recv<'_, ()>) + Send + 'static,
    {
        let (running, stopped) = smol::channel::bounded(1);
        Self {
            adapter,
            running,
            thread: thread::spawn(move || run(stopped.recv())),
        }
    }
}

impl Background for OwnThread {
    fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::clone(&self.adapter)
    }

    fn stop(self: Box<Self>) {
        drop(self.running);
        self.thread.join().unwrap();
    }
}

#[test]
fn the_builders_of_the_adapters_find_their_runtimes() {
    let _turn = turn::take();
    let server = Server::start(&Options::new());
    let smol = || {
        deployed(quorlock_smol::builder())
            .nodes([server.url()])
            .unwrap()
            .build()
    };
    let tokio = || {
        deployed(quorlock_tokio::builder())
            .nodes([server.url()])
            .unwrap()
            .build()
    };
    // each builder starts its own thread, and needs no runtime around it
    smol::block_on(hold(smol().unwrap()));
    smol::block_on(hold(tokio().unwrap()));
    let error = Builder::new(|| Ok(Arc::new(TokioRuntime::current()?)));
    let error = error.nodes([server.url()]).unwrap().build().unwrap_err();
    assert!(error.to_string().contains("its async runtime"), "{error}");
}

/// The client holds other locks, so a dropped guard leaves its release to the client's task. That task does not run again.
#[test]
fn a_guard_that_is_dropped_just_before_its_runtime_releases_its_lock() {
    let _turn = turn::take();
    let server = Server::start(&Options::new());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let _held = runtime.unwrap().block_on(async {
        let builder = deployed(Builder::new(|| Ok(Arc::new(TokioRuntime::current()?))));
        let client = builder.nodes([server.url()]).unwrap().build().unwrap();
        let mut guards = Vec::new();
        for key in 0..10 {
            guards.push(client.lock(key.to_string()).acquire().await.unwrap());
        }
        guards.split_off(2)
    });
    thread::sleep(Duration::from_millis(500));
    let is_left = |key: &u8| keys(&server).contains(&key.to_string());
    assert_eq!([0, 1, 2].each_ref().map(is_left), [false, false, true]);
}

/// The process may end right after the drop. This server has lost its scripts, so the client must send the release twice.
#[test]
fn the_drop_of_a_client_with_its_own_thread_waits_for_its_releases() {
    let _turn = turn::take();
    let server = Server::start(&Options::new());
    let proxy = Proxy::start(server.address());
    proxy.switch_both(Link::Delay(Duration::from_millis(3)));
    let mut admin = Connection::to(&server);
    for builder in [quorlock_smol::builder, quorlock_tokio::builder] {
        // a busy machine may need longer than the drop may take
        let is_in_time = |_| {
            let client = deployed(builder()).nodes([proxy.url()]).unwrap().build();
            let guard = smol::block_on(client.unwrap().lock("k").acquire()).unwrap();
            admin.order(&["SCRIPT", "FLUSH"]);
            let began = Instant::now();
            drop(guard);
            began.elapsed() < Duration::from_millis(50)
        };
        assert!((0..20).any(is_in_time));
        assert_eq!(admin.call(&["GET", "k"]).value().as_bytes(), None);
    }
}

/// A caller that does not use `run` learns of the loss only from its release. The client's task could not notice it earlier.
#[tokio::test]
async fn a_release_after_a_pause_reports_the_loss() {
    let server = Server::start(&Options::new());
    let builder = deployed(Builder::new(|| Ok(Arc::new(TokioRuntime::current()?))));
    let client = builder.nodes([server.url()]).unwrap().build().unwrap();
    let request = client.lock("k").ttl(Duration::from_secs(1));
    let guard = request.acquire().await.unwrap();
    thread::sleep(guard.ttl());
    let lost = guard.release().await.lost;
    assert_eq!(lost.map(|it| it.cause), Some(LostCause::Expired));
}

/// A program that cron starts ends right after its job. No client would write the missing mark later.
#[test]
fn the_drop_of_a_client_waits_until_a_distant_node_has_the_mark_of_a_job() {
    let _turn = turn::take();
    let [one, two, far] = [(); 3].map(|()| Server::start(&Options::new()));
    let distant = Proxy::start(far.address());
    distant.switch_both(Link::Delay(Duration::from_millis(80)));
    let urls = [one.url(), two.url(), distant.url()];
    let client = deployed(quorlock_smol::builder())
        .nodes(urls)
        .unwrap()
        .build()
        .unwrap();
    let job = client.job("nightly").every(Duration::from_hours(24));
    let run = smol::block_on(job.run(async { Ok::<_, ()>(()) }));
    assert_eq!(run, Ok(JobRun::Done(())));
    drop(client);
    let left = Connection::to(&far).call(&["TTL", "nightly"]);
    assert!(left.value().as_int() > Some(3_600), "{left:?}");
}

/// If that drop waited, it would keep the client's task from writing the mark.
#[test]
fn the_drop_of_a_client_on_its_own_thread_does_not_wait() {
    let server = Server::start(&Options::new());
    let builder = deployed(quorlock_smol::builder()).nodes([server.url()]);
    let client = builder.unwrap().build().unwrap();
    let (runtime, (sender, took)) = (Arc::clone(client.runtime()), mpsc::channel());
    let task = async move {
        let job = client.job("nightly").every(Duration::from_hours(24));
        job.run(async { Ok::<_, ()>(()) }).await.unwrap();
        let began = Instant::now();
        drop(client);
        sender.send(began.elapsed()).unwrap();
    };
    runtime.spawn(Box::pin(task));
    assert!(took.recv().unwrap() < Duration::from_secs(1));
}

/// smol has one reactor for the process. A thread that uses it all the time, and then blocks, leaves it alone for up to 20 ms.
#[test]
fn smol_reports_a_loss_in_time_while_another_thread_blocks() {
    let _turn = turn::take();
    let server = Server::start(&Options::new());
    // the user's own timing must not remove the margin
    let builder = deployed(quorlock_smol::builder()).timing(quorlock_smol::Timing::DEFAULT);
    let client = builder.nodes([server.url()]).unwrap().build().unwrap();
    // smol's helper thread looks at the reactor every 10 ms, so the delay depends on the lease
    let is_late = |ttl: &u64| {
        // the thread blocks just before a notice of 10 ms or of 30 ms is due
        let blocks_before = Duration::from_millis(if ttl.is_multiple_of(2) { 12 } else { 32 });
        let request = client.lock("k").ttl(Duration::from_millis(*ttl));
        let guard = smol::block_on(request.auto_extend(false).acquire()).unwrap();
        let valid_until = guard.valid_until();
        let busy = async {
            while Instant::now() + blocks_before < valid_until {
                smol::Timer::after(Duration::from_micros(200)).await;
            }
            thread::sleep(Duration::from_millis(60));
        };
        thread::scope(|scope| {
            scope.spawn(|| smol::block_on(busy));
            thread::sleep(Duration::from_millis(5));
            smol::block_on(guard.lost());
            Instant::now() > valid_until
        })
    };
    // a busy machine may make one notice late
    let late: Vec<_> = (300..310).filter(is_late).collect();
    assert!(late.len() <= 1, "{late:?}");
}

async fn hold(client: Client) {
    let lock = client.lock("k");
    let guard = lock.acquire_within(Duration::from_secs(5)).await.unwrap();
    assert_eq!(guard.run(async { 7 }).await, Ok(7));
    assert_eq!(guard.release().await.verdict, Verdict::Verified);
    client.close(Duration::from_secs(1)).await;
}
