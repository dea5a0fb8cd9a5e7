//! The client's task and its callers wake each other when they must, and not more often. The tests poll all futures by hand.
#![allow(missing_docs, clippy::unwrap_used, reason = "tests")]

use core::assert_matches;
use core::fmt;
use core::future::Future;
use core::net::SocketAddr;
use core::pin::{Pin, pin};
use core::sync::atomic::{AtomicBool, Ordering::SeqCst};
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::io;
use std::panic::resume_unwind;
use std::sync::{Arc, Mutex, mpsc};
use std::task::Wake;
use std::thread;
use std::time::Instant;

use quorlock_driver::{
    AcquireError, Builder, Client, DetachError, Guard, Runtime, Stream, Task, Timer,
};
use quorlock_embedded::{MemoryConnection, MemoryNode, ServerConfig, ServerTime};

/// A runtime with one node in memory. Its sockets and timers never wake a task.
#[derive(Clone, Default)]
struct ByHand(Arc<Mutex<Controls>>);

#[derive(Default)]
struct Controls {
    task: Option<Task>,
    /// Runs when the task polls its timer, which is the last thing it does before it sleeps.
    interruption: Option<Box<dyn FnOnce() + Send>>,
    timer: Option<Instant>,
    wants_timer_thread: bool,
    writes: usize,
    writes_fail: bool,
    writes_panic: bool,
}

impl ByHand {
    fn with<T>(&self, act: impl FnOnce(&mut Controls) -> T) -> T {
        act(&mut self.0.lock().unwrap())
    }
}

impl fmt::Debug for ByHand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ByHand")
    }
}

#[async_trait::async_trait]
impl Runtime for ByHand {
    async fn resolve(&self, _: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        Ok(vec![([127, 0, 0, 1], port).into()])
    }

    async fn connect_tcp(&self, _: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let now = ServerTime::from_micros(1_700_000_000_000_000);
        let node = MemoryNode::new(ServerConfig::default(), now);
        Ok(Box::new(Socket(node.connect().unwrap(), self.clone())))
    }

    fn spawn(&self, task: Task) {
        self.with(|it| it.task = Some(task));
    }

    fn timer(&self, at: Instant) -> Pin<Box<dyn Timer>> {
        self.with(|it| it.timer = Some(at));
        Box::pin(self.clone())
    }

    fn wants_timer_thread(&self) -> bool {
        self.with(|it| it.wants_timer_thread)
    }
}

impl Future for ByHand {
    type Output = ();

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<()> {
        if let Some(interrupt) = self.with(|it| it.interruption.take()) {
            interrupt();
        }
        Poll::Pending
    }
}

impl Timer for ByHand {
    fn reset(self: Pin<&mut Self>, at: Instant) {
        self.with(|it| it.timer = Some(at));
    }
}

struct Socket(MemoryConnection, ByHand);

impl Stream for Socket {
    fn poll_read(&mut self, _: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        match &*self.0.receive() {
            [] => Poll::Pending,
            mut answers => Poll::Ready(io::Read::read(&mut answers, buffer)),
        }
    }

    fn poll_write(&mut self, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        assert!(!self.1.with(|it| it.writes_panic), "a fault of the runtime");
        if self.1.with(|it| it.writes_fail) {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        self.1.with(|it| it.writes += 1);
        self.0.send(bytes);
        Poll::Ready(Ok(bytes.len()))
    }
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, SeqCst);
    }
}

/// A future, and whether it was woken since its last poll.
struct Polled<T>(Pin<Box<dyn Future<Output = T> + Send>>, Arc<Woken>);

impl<T> Polled<T> {
    fn start(future: impl Future<Output = T> + Send + 'static) -> Self {
        let mut polled = Self(Box::pin(future), Arc::default());
        assert!(polled.poll().is_none());
        polled
    }

    fn poll(&mut self) -> Option<T> {
        self.1.0.store(false, SeqCst);
        let waker = Waker::from(Arc::clone(&self.1));
        match self.0.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Pending => None,
            Poll::Ready(output) => Some(output),
        }
    }

    fn is_woken(&self) -> bool {
        self.1.0.load(SeqCst)
    }

    /// Polls this future often enough to handle all answers.
    fn settle(&mut self) {
        assert!((0..10).all(|_| self.poll().is_none()));
    }

    /// Polls this future until it has woken the other one.
    fn run_until<O>(&mut self, other: &Polled<O>) {
        assert!((0..20).any(|_| self.poll().is_none() && other.is_woken()));
    }
}

const LONG: Duration = Duration::from_mins(1);
const SHORT: Duration = Duration::from_millis(1);

fn acquire(client: &Client, key: u8, patience: Duration) -> Polled<Guard> {
    let acquisition = client.lock([key]).acquire_within(patience);
    Polled::start(async { acquisition.await.unwrap() })
}

/// A client that holds one lock, and its sleeping task.
fn start() -> (ByHand, Client, Polled<()>, Guard) {
    start_on(ByHand::default())
}

fn start_on(runtime: ByHand) -> (ByHand, Client, Polled<()>, Guard) {
    let shared = runtime.clone();
    let builder = Builder::new(move || Ok(Arc::new(shared)));
    let client = builder.nodes(["127.0.0.1:1"]).unwrap().build().unwrap();
    let mut task = Polled::start(runtime.with(|it| it.task.take().unwrap()));
    let mut first = acquire(&client, 0, LONG);
    task.run_until(&first);
    assert!(!task.is_woken());
    (runtime, client, task, first.poll().unwrap())
}

/// Ten callers whose locks are granted in the same pass of the client's task.
fn ten_grants(client: &Client, task: &mut Polled<()>) -> Vec<Polled<Guard>> {
    // this request is written at once, and the others are gathered
    let _alone = acquire(client, 99, LONG);
    let callers: Vec<_> = (1..=10).map(|key| acquire(client, key, LONG)).collect();
    task.run_until(callers.first().unwrap());
    assert_eq!(woken(&callers), 1);
    callers
}

fn woken<T>(callers: &[Polled<T>]) -> usize {
    callers.iter().filter(|it| it.is_woken()).count()
}

#[test]
fn a_request_that_comes_after_the_task_has_looked_wakes_it() {
    let (runtime, client, mut task, _guard) = start();
    // dropping the future would cancel the request, which is another event
    let request = move || core::mem::forget(acquire(&client, 1, SHORT));
    runtime.with(|it| it.interruption = Some(Box::new(request)));
    task.poll();
    let has_slept = runtime.with(|it| it.interruption.is_none());
    assert!(has_slept, "the task has not polled its timer");
    assert!(task.is_woken());
}

#[test]
fn a_thread_ends_a_short_pause_if_the_runtime_wants_that() {
    for wants_thread in [false, true] {
        // on a busy machine, a pause may be over before the task sleeps
        let was_woken = (0..5).any(|_| {
            let runtime = ByHand::default();
            runtime.with(|it| it.wants_timer_thread = wants_thread);
            let (_, client, mut task, _guard) = start_on(runtime);
            let _waiter = acquire(&client, 0, 3 * SHORT);
            for _ in 0..3 {
                task.poll();
            }
            assert!(wants_thread || !task.is_woken());
            thread::sleep(100 * SHORT);
            task.is_woken()
        });
        assert_eq!(was_woken, wants_thread);
    }
}

#[test]
fn a_lone_caller_writes_while_the_task_sleeps_and_the_next_one_wakes_it() {
    let (runtime, client, task, _guard) = start();
    runtime.with(|it| it.writes = 0);
    let _first = acquire(&client, 1, LONG);
    assert_eq!((runtime.with(|it| it.writes), task.is_woken()), (1, false));
    let _second = acquire(&client, 2, LONG);
    assert_eq!((runtime.with(|it| it.writes), task.is_woken()), (1, true));
}

#[test]
fn a_write_that_fails_in_a_caller_wakes_the_task() {
    let (runtime, client, task, _guard) = start();
    runtime.with(|it| it.writes_fail = true);
    let _caller = acquire(&client, 1, LONG);
    assert!(task.is_woken());
}

#[test]
fn a_socket_that_panics_in_a_request_leaves_no_lock_without_a_guard() {
    let (runtime, client, mut task, _guard) = start();
    runtime.with(|it| it.writes_panic = true);
    drop(acquire(&client, 1, LONG));
    runtime.with(|it| it.writes_panic = false);
    task.settle();
    assert_eq!(client.metrics().held(), 1);
}

/// Polls a future with a waker that panics.
fn poll_with_faulty_waker(future: Pin<&mut impl Future>) {
    struct Panics;
    impl Wake for Panics {
        fn wake(self: Arc<Self>) {
            resume_unwind(Box::new("a fault of the runtime"));
        }
    }
    let waker = Waker::from(Arc::new(Panics));
    assert!(future.poll(&mut Context::from_waker(&waker)).is_pending());
}

/// The grant must not stay in the table. A later request whose state has the same address would take it.
#[test]
fn a_waker_that_panics_in_a_cancel_gives_no_false_guard() {
    let (_runtime, client, mut task, _holder) = start();
    let gives_up = acquire(&client, 1, LONG);
    task.run_until(&gives_up);
    task.settle();
    let mut events = client.events();
    let mut reader = pin!(async { while events.next().await.is_some() {} });
    poll_with_faulty_waker(reader.as_mut());
    drop(gives_up);
    let _is_pending = Polled::start(client.lock([0]).try_acquire());
}

/// If there are few callers, the client's task wakes them all. If there are many, it wakes the first, which wakes the others.
#[test]
fn a_waker_that_panics_harms_no_other_caller() {
    for count in [2, 10] {
        let (_runtime, client, mut task, holder) = start();
        // this request is written at once, and the others are gathered
        let _alone = acquire(&client, 99, LONG);
        let mut first = acquire(&client, 1, LONG);
        let mut faulty = pin!(client.lock("faulty").acquire());
        poll_with_faulty_waker(faulty.as_mut());
        let others: Vec<_> = (2..=count).map(|it| acquire(&client, it, LONG)).collect();
        task.run_until(&first);
        assert!(first.poll().is_some());
        assert_eq!(woken(&others), others.len());
        assert!(holder.is_held());
    }
}

/// The writer may be a full pipe, and the client's task needs that mutex for each renewal.
#[test]
fn printing_a_guard_holds_no_mutex() {
    struct Pipe<'a>(&'a Guard);
    impl fmt::Write for Pipe<'_> {
        fn write_str(&mut self, _: &str) -> fmt::Result {
            let (lost, (done, is_done)) = (self.0.lost(), mpsc::channel());
            thread::spawn(move || done.send(Polled::start(lost).is_woken()));
            is_done.recv_timeout(LONG / 6).map(drop).or(Err(fmt::Error))
        }
    }
    let (_runtime, _client, _task, guard) = start();
    fmt::write(&mut Pipe(&guard), format_args!("{guard:?}")).unwrap();
}

/// A guard whose lease has ended while the client's task did not run.
fn expired(client: &Client, task: &mut Polled<()>) -> Guard {
    let mut caller = Polled::start(client.lock("short").ttl(200 * SHORT).acquire());
    task.run_until(&caller);
    let guard = caller.poll().unwrap().unwrap();
    thread::sleep(250 * SHORT);
    guard
}

/// The lines that `act` logs on this thread.
fn log_of(act: impl FnOnce()) -> String {
    let (mut reader, writer) = io::pipe().unwrap();
    let log = tracing_subscriber::fmt().with_writer(Mutex::new(writer));
    tracing::subscriber::with_default(log.with_ansi(false).finish(), act);
    io::read_to_string(&mut reader).unwrap()
}

#[test]
fn a_loss_is_logged_although_the_task_does_not_run_again() {
    for guard_first in [true, false] {
        let (_runtime, client, mut task, _guard) = start();
        let guard = expired(&client, &mut task);
        let log = log_of(|| {
            if guard_first {
                drop((guard, task));
            } else {
                drop((task, guard));
            }
        });
        assert_eq!(log.matches("lock lost").count(), 1, "{log}");
    }
}

#[test]
fn the_log_says_why_a_line_has_no_key() {
    let (_runtime, client, mut task, _guard) = start();
    drop(Polled::start(expired(&client, &mut task).release()));
    let log = log_of(|| task.settle());
    assert!(log.contains("key=(its guard was dropped)"), "{log}");
}

#[test]
fn the_first_of_many_callers_wakes_the_others() {
    let (_runtime, client, mut task, _guard) = start();
    let mut callers = ten_grants(&client, &mut task);
    let _guard = callers.remove(0).poll().unwrap();
    assert_eq!(woken(&callers), 9);
}

#[test]
fn a_release_wakes_all_watchers_of_the_lock_and_its_caller() {
    let (_runtime, _client, mut task, guard) = start();
    let mut watchers: Vec<_> = (0..10).map(|_| Polled::start(guard.lost())).collect();
    let release = Polled::start(guard.release());
    task.run_until(watchers.first().unwrap());
    watchers.remove(0).poll().unwrap();
    assert_eq!((woken(&watchers), release.is_woken()), (9, true));
}

#[test]
fn the_task_wakes_the_others_if_the_first_caller_does_not_run() {
    let (runtime, client, mut task, _guard) = start();
    let callers = ten_grants(&client, &mut task);
    assert!(runtime.with(|it| it.timer.unwrap()) <= Instant::now() + SHORT);
    thread::sleep(SHORT);
    task.run_until(callers.last().unwrap());
    assert_eq!(woken(&callers), 10);
}

#[test]
fn all_callers_are_woken_when_the_task_ends() {
    let (_runtime, client, mut task, _guard) = start();
    let callers = ten_grants(&client, &mut task);
    drop(task);
    assert_eq!(woken(&callers), 10);
}

/// A client whose last results were for many callers, its task, and the guards of these callers. Further requests wait in the inbox.
fn busy() -> (ByHand, Client, Polled<()>, Vec<Guard>) {
    let (runtime, client, mut task, _guard) = start();
    let mut callers = ten_grants(&client, &mut task);
    let guards = callers.iter_mut().map(|it| it.poll().unwrap()).collect();
    assert!((0..20).any(|_| task.poll().is_none() && !task.is_woken()));
    (runtime, client, task, guards)
}

#[test]
fn a_request_in_the_inbox_wakes_the_task_and_so_does_its_error() {
    let (_runtime, client, mut task, _guards) = busy();
    let mut caller = Polled::start(client.lock("").acquire());
    assert!(task.is_woken());
    task.run_until(&caller);
    let result = caller.poll().unwrap();
    assert_matches!(result, Err(AcquireError::BadRequest { .. }));
}

#[test]
fn after_a_burst_a_lone_caller_writes_again() {
    for is_dropped in [false, true] {
        let (runtime, client, mut task, guards) = busy();
        if is_dropped {
            drop(guards);
        } else {
            let releases = guards.into_iter().map(|it| Polled::start(it.release()));
            let mut releases: Vec<_> = releases.collect();
            task.run_until(releases.first().unwrap());
            assert!(releases.iter_mut().all(|it| it.poll().is_some()));
        }
        runtime.with(|it| it.writes = 0);
        let _caller = acquire(&client, 50, LONG);
        assert_eq!(runtime.with(|it| it.writes), 1, "dropped: {is_dropped}");
    }
}

#[test]
fn the_time_in_the_inbox_counts_as_waiting() {
    let (_runtime, client, mut task, _guards) = busy();
    let before = client.metrics().waited;
    let mut caller = acquire(&client, 50, LONG);
    thread::sleep(SHORT * 50);
    task.run_until(&caller);
    // the time after the grant does not count
    thread::sleep(SHORT);
    let waited = caller.poll().unwrap().grant().waited;
    assert!(waited >= SHORT * 50);
    assert_eq!(before + waited, client.metrics().waited);
}

#[test]
fn a_cancel_does_not_overtake_its_request_in_the_inbox() {
    let (_runtime, client, mut task, _guards) = busy();
    drop(acquire(&client, 50, LONG));
    let mut next = acquire(&client, 50, Duration::ZERO);
    task.run_until(&next);
    assert!(next.poll().unwrap().is_held());
}

#[test]
fn a_caller_does_not_get_the_outcome_of_a_caller_that_gave_up() {
    let (_runtime, client, mut task, _guard) = start();
    for _ in 0..20 {
        // `start` fails if the new caller has a result at once
        let gives_up = acquire(&client, 50, LONG);
        task.run_until(&gives_up);
    }
}

#[test]
fn requests_and_releases_in_the_inbox_end_with_the_task() {
    let (_runtime, client, task, mut guards) = busy();
    let mut caller = Polled::start(client.lock("a").acquire());
    let mut release = Polled::start(guards.remove(0).release());
    drop(task);
    assert!(caller.is_woken() && release.is_woken());
    assert_matches!(caller.poll(), Some(Err(AcquireError::Closed)));
    assert!(release.poll().is_some());
    let later = pin!(client.lock("b").acquire()).poll(&mut Context::from_waker(Waker::noop()));
    assert_matches!(later, Poll::Ready(Err(AcquireError::Closed)));
}

#[test]
fn a_task_that_ends_sends_the_releases_in_its_inbox_but_no_request() {
    for releases in [false, true] {
        let (runtime, client, mut task, mut guards) = busy();
        task.settle();
        runtime.with(|it| it.writes = 0);
        let _caller = Polled::start(client.lock("a").acquire());
        let _release = releases.then(|| Polled::start(guards.remove(0).release()));
        assert_eq!(runtime.with(|it| it.writes), 0);
        drop(task);
        assert_eq!(runtime.with(|it| it.writes), usize::from(releases));
    }
}

/// Another client may get the lock as soon as a node has the release.
#[test]
fn a_dropped_guard_wakes_its_watchers_before_it_writes_the_release() {
    /// Notes the number of writes at the time of its wake-up.
    struct Watcher(ByHand, Mutex<Option<usize>>);

    impl Wake for Watcher {
        fn wake(self: Arc<Self>) {
            *self.1.lock().unwrap() = Some(self.0.with(|it| it.writes));
        }
    }

    let (runtime, _client, _task, guard) = start();
    let watcher = Arc::new(Watcher(runtime.clone(), Mutex::default()));
    let waker = Waker::from(Arc::clone(&watcher));
    let mut lost = pin!(guard.lost());
    let first = lost.as_mut().poll(&mut Context::from_waker(&waker));
    assert!(first.is_pending());
    runtime.with(|it| it.writes = 0);
    drop(guard);
    assert_eq!(*watcher.1.lock().unwrap(), Some(0));
    assert_eq!(runtime.with(|it| it.writes), 1);
}

#[test]
fn a_lock_that_is_lost_with_the_task_gets_no_ticket() {
    let (_runtime, _client, task, guard) = start();
    drop(task);
    assert_eq!(guard.detach(), Err(DetachError::Lost));
}

#[test]
fn a_caller_that_waits_for_its_own_client_sets_a_timer_for_the_warning() {
    let (runtime, client, mut task, guards) = busy();
    let mut caller = Polled::start(client.lock(guards.first().unwrap().key()).acquire());
    task.run_until(&caller);
    assert!(caller.poll().is_none());
    let warns_in = runtime.with(|it| it.timer.unwrap()) - Instant::now();
    assert!((8..=10).contains(&warns_in.as_secs()), "{warns_in:?}");
}

#[test]
fn no_node_votes_once_the_caller_of_close_is_woken() {
    /// Reads the state of the node at once, as a caller on another thread may do.
    struct Caller(Client, Mutex<Option<bool>>);

    impl Wake for Caller {
        fn wake(self: Arc<Self>) {
            let votes = self.0.nodes().iter().any(|node| node.problem.is_none());
            *self.1.lock().unwrap() = Some(votes);
        }
    }

    let (_runtime, client, mut task, _guard) = start();
    let caller = Arc::new(Caller(client.clone(), Mutex::default()));
    let waker = Waker::from(Arc::clone(&caller));
    let mut closing = pin!(client.close(LONG));
    let first = closing.as_mut().poll(&mut Context::from_waker(&waker));
    assert!(first.is_pending());
    assert!((0..20).any(|_| task.poll().is_some()));
    assert_eq!(*caller.1.lock().unwrap(), Some(false));
}
