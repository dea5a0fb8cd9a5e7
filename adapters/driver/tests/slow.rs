//! A client whose task runs seldom or is interrupted does not blame its node. The node is healthy, and the clock is simulated.
#![allow(missing_docs, clippy::unwrap_used, reason = "tests")]

use core::fmt;
use core::net::SocketAddr;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use futures_util::future::{BoxFuture, FutureExt};
use quorlock_driver::{AcquireError, Builder, Client, Guard, Runtime, Stream, Task, Timer};
use quorlock_embedded::{MemoryConnection, MemoryNode, ServerConfig, ServerTime};

/// How long the node needs for an answer.
const ROUND_TRIP: Duration = Duration::from_millis(1);

/// How long other tasks block the thread between two polls of the client's task.
const BLOCKED: Duration = Duration::from_millis(100);

/// A runtime with one node in memory. It wakes no task: the tests poll them.
#[derive(Clone)]
struct World(Arc<Mutex<State>>);

struct State {
    now: Instant,
    node: MemoryNode,
    task: Option<Task>,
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
        Ok(Box::new(Socket {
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
        if self.0.with(|it| it.now) < self.1 {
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
    world: World,
    connection: MemoryConnection,
    /// Each byte, with the time when it arrives.
    replies: VecDeque<(Instant, u8)>,
}

impl Stream for Socket {
    fn poll_read(&mut self, _: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let now = self.world.now();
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
        self.connection.send(bytes);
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

#[test]
fn many_events_hold_up_neither_tries_nor_renewals() {
    let (world, client, guard) = World::start(Duration::from_secs(3));
    let results = world.finish(tries(&client, 10_000), BLOCKED);
    let failed = results.iter().filter(|it| it.is_err()).count();
    assert_eq!((failed, guard.is_held()), (0, true));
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
