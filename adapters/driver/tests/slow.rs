//! A client whose task runs seldom keeps its locks, and does not blame its node. The node is healthy, and the clock is simulated.
#![allow(missing_docs, clippy::unwrap_used, reason = "tests")]

use core::assert_matches;
use core::fmt;
use core::net::SocketAddr;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};
use std::task::Wake;
use std::time::Instant;

use futures_util::future::{BoxFuture, FutureExt};
use quorlock_driver::{
    AcquireError, Builder, Client, Guard, LostCause, Runtime, Stream, Task, Timer, Verdict,
};
use quorlock_embedded::{MemoryConnection, MemoryNode, ServerConfig, ServerTime};

/// How long the node needs for an answer.
const ROUND_TRIP: Duration = Duration::from_millis(1);

/// How long other tasks block the thread between two polls of the client's task.
const BLOCKED: Duration = Duration::from_millis(100);

/// Longer than a node may be silent, and shorter than a round.
const STOPPED: Duration = Duration::from_millis(1_200);

/// The client's task needs two passes for the results of this many callers; see `EVENTS` in `task.rs`.
const MANY: usize = 600;

/// A runtime with one node in memory. It wakes no task: the tests poll them.
#[derive(Clone)]
struct World(Arc<Mutex<State>>);

struct State {
    now: Instant,
    node: MemoryNode,
    task: Option<Task>,
    /// A firewall drops all bytes of the first connection.
    is_cut: bool,
    connections: usize,
    /// The runtime has not polled its sockets and timers since this time.
    busy_since: Option<Instant>,
    /// The longest time that was left on a timer when a task polled it.
    longest_sleep: Duration,
}

impl State {
    fn advance(&mut self, span: Duration) {
        self.now += span;
        self.node.advance(span);
    }
}

impl World {
    /// A world, a client in it, and a lock that the client renews.
    fn start(lease: Duration) -> (Self, Client, Guard) {
        let begin = ServerTime::from_micros(1_700_000_000_000_000);
        let world = Self(Arc::new(Mutex::new(State {
            now: Instant::now(),
            node: MemoryNode::new(ServerConfig::default(), begin),
            task: None,
            is_cut: false,
            connections: 0,
            busy_since: None,
            longest_sleep: Duration::ZERO,
        })));
        let runtime = world.clone();
        let builder = Builder::new(move || Ok(Arc::new(runtime)));
        let client = builder.nodes(["127.0.0.1:1"]).unwrap().build().unwrap();
        let first = client.lock("held").ttl(lease).acquire().boxed();
        let guard = world.finish(vec![first], ROUND_TRIP).remove(0).unwrap();
        (world, client, guard)
    }

    fn with<T>(&self, act: impl FnOnce(&mut State) -> T) -> T {
        act(&mut self.0.lock().unwrap())
    }

    /// Polls the client's task once, and then lets time pass.
    fn step(&self, pause: Duration) {
        let mut task = self.with(|it| it.task.take().unwrap());
        assert!(poll(&mut task).is_pending());
        self.with(|it| it.task = Some(task));
        self.with(|it| it.advance(pause));
    }

    /// Polls the task of a closed client until it ends.
    fn run_to_end(&self) {
        let mut task = self.with(|it| it.task.take().unwrap());
        assert!((0..1_000).any(|_| {
            self.with(|it| it.advance(ROUND_TRIP));
            poll(&mut task).is_ready()
        }));
    }

    /// Polls the callers and the client's task in turn, until all callers have a result.
    fn finish<T>(&self, mut callers: Vec<BoxFuture<'_, T>>, pause: Duration) -> Vec<T> {
        let mut results = Vec::new();
        for _ in 0..1_000 {
            callers.retain_mut(|it| poll(it).map(|result| results.push(result)).is_pending());
            if callers.is_empty() {
                break;
            }
            self.step(pause);
        }
        assert!(callers.is_empty());
        results
    }
}

fn poll<T>(future: &mut BoxFuture<'_, T>) -> Poll<T> {
    future.poll_unpin(&mut Context::from_waker(Waker::noop()))
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("World")
    }
}

#[async_trait::async_trait]
impl Runtime for World {
    async fn connect_tcp(&self, _: SocketAddr) -> io::Result<Box<dyn Stream>> {
        self.with(|it| it.connections += 1);
        Ok(Box::new(Socket {
            is_first: self.with(|it| it.connections == 1),
            world: self.clone(),
            connection: self.with(|it| it.node.connect().unwrap()),
            replies: VecDeque::new(),
        }))
    }

    fn spawn(&self, task: Task) {
        self.with(|it| it.task = Some(task));
    }

    fn timer(&self, at: Instant) -> Pin<Box<dyn Timer>> {
        Box::pin(Sleep(self.clone(), at))
    }

    fn now(&self) -> Instant {
        self.with(|it| it.now)
    }

    fn is_simulated(&self) -> bool {
        true
    }
}

struct Sleep(World, Instant);

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<()> {
        if self.0.with(|it| it.busy_since.unwrap_or(it.now)) < self.1 {
            let sleep = self.1.saturating_duration_since(self.0.now());
            self.0
                .with(|it| it.longest_sleep = it.longest_sleep.max(sleep));
            return Poll::Pending;
        }
        Poll::Ready(())
    }
}

impl Timer for Sleep {
    fn reset(mut self: Pin<&mut Self>, at: Instant) {
        self.1 = at;
    }
}

struct Socket {
    is_first: bool,
    world: World,
    connection: MemoryConnection,
    /// Each byte, with the time when it arrives.
    replies: VecDeque<(Instant, u8)>,
}

impl Stream for Socket {
    fn poll_read(&mut self, _: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let now = self.world.now();
        let now = self.world.with(|it| it.busy_since).unwrap_or(now);
        let arrived = self.replies.partition_point(|(at, _)| *at <= now);
        let len = arrived.min(buffer.len());
        for (place, (_, byte)) in buffer.iter_mut().zip(self.replies.drain(..len)) {
            *place = byte;
        }
        match len {
            0 => Poll::Pending,
            _ => Poll::Ready(Ok(len)),
        }
    }

    fn poll_write(&mut self, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let at = self.world.now() + ROUND_TRIP;
        if !(self.is_first && self.world.with(|it| it.is_cut)) {
            self.connection.send(bytes);
        }
        let replies = self.connection.receive();
        self.replies.extend(replies.iter().map(|byte| (at, *byte)));
        Poll::Ready(Ok(bytes.len()))
    }
}

/// Tries for keys that are free.
fn tries(client: &Client, count: usize) -> Vec<BoxFuture<'static, Result<Guard, AcquireError>>> {
    let one = |key| client.lock(format!("k{key}")).try_acquire().boxed();
    (0..count).map(one).collect()
}

/// Makes `count` tries at once, with this `pause` between the polls of the client's task. Returns how many tries have failed, and
/// whether an earlier lock is still held.
fn burst(count: usize, pause: Duration) -> (usize, bool) {
    let (world, client, guard) = World::start(Duration::from_secs(3));
    let results = world.finish(tries(&client, count), pause);
    let failed = results.iter().filter(|it| it.is_err()).count();
    (failed, guard.is_held())
}

#[test]
fn many_events_hold_up_neither_tries_nor_renewals() {
    assert_eq!(burst(10_000, BLOCKED), (0, true));
}

#[test]
fn a_task_that_never_sleeps_renews_in_time() {
    // each poll leaves events or fills the output buffer
    assert_eq!(burst(20_000, 2 * BLOCKED), (0, true));
}

#[test]
fn a_task_that_runs_seldom_does_not_wait_for_more_requests() {
    let (world, client, guard) = World::start(Duration::from_secs(3));
    // after results for many callers, the task expects many requests
    let _guards = world.finish(tries(&client, 10), ROUND_TRIP);
    for _ in 0..20 {
        world.step(6 * BLOCKED);
        assert!(guard.is_held());
    }
}

#[test]
fn a_request_before_each_poll_does_not_hold_up_renewals() {
    let (world, client, guard) = World::start(Duration::from_secs(2));
    let mut callers = tries(&client, 60);
    for caller in &mut callers {
        assert!(poll(caller).is_pending());
        world.step(BLOCKED);
        assert!(guard.is_held());
    }
}

#[test]
fn a_result_in_each_poll_does_not_hold_up_timeouts() {
    let (world, client, _guard) = World::start(Duration::from_secs(10));
    let mut waiter = client.lock("held").acquire_within(2 * BLOCKED).boxed();
    assert!(poll(&mut waiter).is_pending());
    let mut callers = tries(&client, 6);
    for caller in &mut callers {
        assert!(poll(caller).is_pending());
        world.step(BLOCKED);
    }
    assert_matches!(poll(&mut waiter), Poll::Ready(Err(_)));
}

/// Holds up the client's task, as a slow log does.
impl Wake for World {
    fn wake(self: Arc<Self>) {
        self.with(|it| it.advance(Duration::from_millis(150)));
    }
}

#[test]
fn slow_turns_do_not_hide_a_dead_connection() {
    let (world, client, guard) = World::start(Duration::from_secs(6));
    let slow = Waker::from(Arc::new(world.clone()));
    world.with(|it| it.is_cut = true);
    for _ in 0..20 {
        let patience = Duration::from_millis(300);
        let mut caller = client.lock("held").acquire_within(patience).boxed();
        let mut cx = Context::from_waker(&slow);
        assert!(caller.poll_unpin(&mut cx).is_pending());
        (0..50).for_each(|_| world.step(Duration::from_millis(10)));
    }
    assert!(guard.is_held(), "{:?}", client.nodes());
}

/// The timer ends more waits than one pass handles. Their callers then block the thread, and a reply arrives meanwhile.
#[test]
fn a_timer_that_was_handled_does_not_time_out_unread_replies() {
    let (world, client, _guard) = World::start(Duration::from_secs(10));
    let wait = |_| client.lock("held").acquire_within(BLOCKED).boxed();
    let mut waiters: Vec<_> = (0..MANY).map(wait).collect();
    assert!(waiters.iter_mut().all(|it| poll(it).is_pending()));
    (0..199).for_each(|_| world.step(ROUND_TRIP / 2));
    let mut caller = tries(&client, 1).remove(0);
    assert!(poll(&mut caller).is_pending());
    // the timer fires a little late, and the reply has not arrived yet
    world.step(ROUND_TRIP * 3 / 4);
    world.with(|it| it.busy_since = Some(it.now));
    world.step(STOPPED);
    world.step(Duration::ZERO);
    assert_eq!(client.nodes().remove(0).problem, None);
}

/// Renewals wake no caller, and after their replies nothing else wakes the client's task.
#[test]
fn the_task_does_not_sleep_while_events_are_left() {
    let (world, client, _guard) = World::start(Duration::from_secs(10));
    let guards = world.finish(tries(&client, MANY), ROUND_TRIP);
    world.step(Duration::from_secs(4));
    let is_renewed = |guard: &&Guard| guard.extension().count > 0;
    let mut renewed = (0..10).map(|_| {
        world.step(ROUND_TRIP);
        guards.iter().flatten().filter(is_renewed).count()
    });
    // all replies arrive together, so one poll must pass all of them on
    assert_eq!(renewed.find(|count| *count > 0), Some(MANY));
}

/// A guard whose validity has ended. The core has renewed its lease in time, but the task has not passed that on yet.
fn with_late_renewal() -> (World, Client, Guard) {
    let (world, client, guard) = World::start(Duration::from_secs(3));
    world.step(15 * BLOCKED);
    let mut callers = tries(&client, MANY);
    assert!(callers.iter_mut().all(|it| poll(it).is_pending()));
    world.step(ROUND_TRIP);
    // the task has too many results, and leaves the last ones for its next pass
    world.step(16 * BLOCKED);
    assert_eq!(guard.extension().count, 0);
    (world, client, guard)
}

#[test]
fn a_late_renewal_does_not_undo_a_loss_that_the_holder_has_seen() {
    let checks: [fn(&Guard) -> bool; 2] = [Guard::is_held, |it| !it.remaining().is_zero()];
    for is_held in checks {
        let (world, _client, guard) = with_late_renewal();
        assert!(!is_held(&guard));
        (0..2).for_each(|_| world.step(ROUND_TRIP));
        assert!(guard.extension().count > 0);
        assert!(!is_held(&guard));
    }
}

#[test]
fn a_late_renewal_does_not_bring_back_a_lock_that_close_has_released() {
    let (world, client, guard) = with_late_renewal();
    assert!(poll(&mut client.close(BLOCKED).boxed()).is_pending());
    world.step(Duration::ZERO);
    assert!(guard.extension().count > 0);
    assert!(!guard.is_held());
    let lost = poll(&mut guard.lost().boxed());
    assert_eq!(lost.map(|it| it.cause), Poll::Ready(LostCause::Expired));
}

#[test]
fn a_release_after_close_reports_that_the_lock_has_expired() {
    let (world, client, guard) = with_late_renewal();
    assert!(poll(&mut client.close(BLOCKED).boxed()).is_pending());
    world.run_to_end();
    let verdict = poll(&mut guard.release().boxed()).map(|it| it.verdict);
    assert_eq!(verdict, Poll::Ready(Verdict::ExpiredEarlier));
}

/// Timers may stop during a suspend of the machine, and the holder learns of its loss only when the client's task runs again.
#[test]
fn the_task_sleeps_for_at_most_a_second_while_it_has_a_lock() {
    let (world, _client, guard) = World::start(Duration::from_secs(9));
    // connecting has longer timers
    world.with(|it| it.longest_sleep = Duration::ZERO);
    (0..100).for_each(|_| world.step(BLOCKED));
    assert!(guard.is_held());
    assert_eq!(world.with(|it| it.longest_sleep), Duration::from_secs(1));
}

/// A caller may keep its old guard until it has a new one.
#[test]
fn a_lock_that_its_holder_has_seen_lost_is_not_renewed() {
    let (world, client, guard) = with_late_renewal();
    assert!(!guard.is_held());
    let again = client.lock("held").acquire().boxed();
    assert!(world.finish(vec![again], BLOCKED).remove(0).is_ok());
}

/// The holder has stopped its work, so the job is not done.
#[test]
fn a_lock_that_its_holder_has_seen_lost_leaves_no_mark() {
    let (world, client, guard) = with_late_renewal();
    assert!(!guard.is_held());
    world.finish(
        vec![guard.finish(Duration::from_mins(1)).boxed()],
        ROUND_TRIP,
    );
    let again = client
        .lock("held")
        .acquire_within(Duration::from_secs(10))
        .boxed();
    assert!(world.finish(vec![again], BLOCKED).remove(0).is_ok());
}
