//! Runs programs that use the driver in a simulated world: nodes in memory, links with delays, and a clock that jumps to the next
//! event. The driver draws its own random numbers, so that two runs differ.

use core::net::SocketAddr;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use bytes::{Buf, BytesMut};
use fastrand::Rng;
use quorlock_driver::{Builder, Runtime, Stream, Task, Timer};
use quorlock_embedded::{ConnectionId, Incarnation, Node, ServerConfig, ServerTime, StoredKeys};
use smol::Executor;

/// The age of the nodes: longer than any quarantine.
const AGE: Duration = Duration::from_hours(24);

/// A time in which some messages arrive.
const SHORT: Duration = Duration::from_millis(10);

/// The time on the nodes' clocks at the start.
const BEGIN: ServerTime = ServerTime::from_micros(1_700_000_000_000_000);

/// The simulated world. It is also the runtime of all drivers in it.
#[derive(Clone)]
pub struct Hosts(Arc<Shared>);

struct Shared {
    executor: Executor<'static>,
    origin: Instant,
    state: Mutex<State>,
}

struct State {
    now: Duration,
    /// Planned events, ordered by time.
    events: BTreeMap<(Duration, u64), Event>,
    planned: u64,
    nodes: Vec<SimulatedNode>,
    links: Vec<Link>,
    random: Rng,
}

struct SimulatedNode {
    node: Node,
    /// The node is paused until then.
    frozen_until: Duration,
}

enum Event {
    /// Bytes of a link reach their node.
    ToNode(usize, BytesMut),
    /// Bytes of a link reach their client.
    ToClient(usize, BytesMut),
    Wake(Waker),
}

/// A connection. Bytes arrive in the order in which they were sent.
struct Link {
    node: usize,
    id: ConnectionId,
    open: bool,
    to_node: Duration,
    to_client: Duration,
    input: BytesMut,
    received: BytesMut,
    reader: Option<Waker>,
}

impl Hosts {
    /// Creates a world with this many nodes. Only the delays of messages and [`random`](Self::random) depend on the seed.
    #[must_use]
    pub fn new(nodes: usize, seed: u64) -> Self {
        let node = |index: usize| {
            let config = ServerConfig {
                first_incarnation: false,
                run_id: Incarnation::from_seed(index as u64),
                ..ServerConfig::default()
            };
            SimulatedNode {
                node: Node::new(config, BEGIN.before(AGE)),
                frozen_until: Duration::ZERO,
            }
        };
        Self(Arc::new(Shared {
            executor: Executor::new(),
            origin: Instant::now(),
            state: Mutex::new(State {
                now: Duration::ZERO,
                events: BTreeMap::new(),
                planned: 0,
                nodes: (0..nodes).map(node).collect(),
                links: Vec::new(),
                random: Rng::with_seed(seed),
            }),
        }))
    }

    /// A builder for a client of all nodes.
    #[must_use]
    pub fn builder(&self) -> Builder {
        let runtime = self.clone();
        let nodes = self.state().nodes.len();
        let urls = (1..=nodes).map(|port| format!("redis://127.0.0.1:{port}"));
        let builder = Builder::new(|| Ok(Arc::new(runtime) as Arc<dyn Runtime>));
        builder.nodes(urls).expect("URLs")
    }

    /// Runs a program to its end, together with all tasks of the world.
    pub fn run<T: Send + 'static>(&self, program: impl Future<Output = T> + Send + 'static) -> T {
        let program = self.0.executor.spawn(program);
        loop {
            while self.0.executor.try_tick() {}
            if program.is_finished() {
                return smol::block_on(program);
            }
            self.state().step();
        }
    }

    /// Runs a program in the background.
    pub fn spawn<T: Send + 'static>(
        &self,
        program: impl Future<Output = T> + Send + 'static,
    ) -> smol::Task<T> {
        self.0.executor.spawn(program)
    }

    /// The time since the start.
    #[must_use]
    pub fn time(&self) -> Duration {
        self.state().now
    }

    /// Sleeps.
    pub async fn sleep(&self, span: Duration) {
        self.timer(self.now() + span).await;
    }

    /// A random time of up to `most`. Half of them are as short as a few messages.
    #[must_use]
    pub fn random(&self, most: Duration) -> Duration {
        let random = &mut self.state().random;
        let most = if random.bool() { most } else { SHORT.min(most) };
        most.mul_f64(random.f64())
    }

    /// Pauses a node.
    pub fn freeze(&self, node: usize, span: Duration) {
        let mut state = self.state();
        state.nodes[node].frozen_until = state.now + span;
    }

    /// Restarts a node without its keys.
    pub fn restart_empty(&self, node: usize) {
        let mut state = self.state();
        let now = state.server_time();
        state.nodes[node].node.restart(now, StoredKeys::Lost);
        for link in state.links.iter_mut().filter(|link| link.node == node) {
            link.close();
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().expect("no program has panicked")
    }
}

impl State {
    fn server_time(&self) -> ServerTime {
        BEGIN.after(self.now)
    }

    fn plan(&mut self, at: Duration, event: Event) -> (Duration, u64) {
        self.planned += 1;
        self.events.insert((at, self.planned), event);
        (at, self.planned)
    }

    fn delay(&mut self) -> Duration {
        Duration::from_micros(self.random.u64(100..2_000))
    }

    /// Jumps to the next event.
    fn step(&mut self) {
        let ((at, _), event) = self.events.pop_first().expect("something goes on");
        self.now = self.now.max(at);
        match event {
            Event::Wake(waker) => waker.wake(),
            Event::ToClient(link, bytes) => {
                let link = &mut self.links[link];
                link.received.extend_from_slice(&bytes);
                link.reader.take().into_iter().for_each(Waker::wake);
            }
            Event::ToNode(link, bytes) => {
                let until = self.nodes[self.links[link].node].frozen_until;
                if self.now < until {
                    let _ = self.plan(until, Event::ToNode(link, bytes));
                } else if self.links[link].open {
                    self.serve(link, &bytes);
                }
            }
        }
    }

    fn serve(&mut self, place: usize, bytes: &[u8]) {
        let now = self.server_time();
        let link = &mut self.links[place];
        let (index, id) = (link.node, link.id);
        link.input.extend_from_slice(bytes);
        let mut output = BytesMut::new();
        let node = &mut self.nodes[index].node;
        node.handle_input(now, id, &mut link.input, &mut output);
        let mut sent = vec![(id, output)];
        sent.extend(core::iter::from_fn(|| node.poll_push()));
        let closed: Vec<_> = core::iter::from_fn(|| node.poll_closed()).collect();
        for (id, bytes) in sent {
            let is_it = |link: &Link| link.open && (link.node, link.id) == (index, id);
            if let Some(place) = self.links.iter().position(is_it) {
                let at = self.links[place].to_client.max(self.now + self.delay());
                self.links[place].to_client = at;
                self.plan(at, Event::ToClient(place, bytes));
            }
        }
        for link in &mut self.links {
            if link.node == index && closed.contains(&link.id) {
                link.close();
            }
        }
    }
}

impl Link {
    fn close(&mut self) {
        self.open = false;
        self.reader.take().into_iter().for_each(Waker::wake);
    }
}

#[async_trait::async_trait]
impl Runtime for Hosts {
    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        Ok(vec![SocketAddr::new(
            host.parse().expect("an address"),
            port,
        )])
    }

    async fn connect_tcp(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let mut state = self.state();
        let node = usize::from(address.port()) - 1;
        let id = state.nodes[node].node.connect().map_err(io::Error::other)?;
        state.links.push(Link {
            node,
            id,
            open: true,
            to_node: Duration::ZERO,
            to_client: Duration::ZERO,
            input: BytesMut::new(),
            received: BytesMut::new(),
            reader: None,
        });
        let link = state.links.len() - 1;
        Ok(Box::new(End(self.clone(), link)))
    }

    fn spawn(&self, task: Task) {
        self.0.executor.spawn(task).detach();
    }

    fn timer(&self, at: Instant) -> Pin<Box<dyn Timer>> {
        Box::pin(Alarm {
            world: self.clone(),
            at: at.saturating_duration_since(self.0.origin),
            planned: None,
        })
    }

    fn now(&self) -> Instant {
        self.0.origin + self.time()
    }
}

impl fmt::Debug for Hosts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Hosts at {:?}", self.time())
    }
}

struct Alarm {
    world: Hosts,
    at: Duration,
    /// The event that wakes its task.
    planned: Option<(Duration, u64)>,
}

impl Future for Alarm {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        let mut state = this.world.state();
        if let Some(planned) = this.planned.take() {
            state.events.remove(&planned);
        }
        if this.at <= state.now {
            return Poll::Ready(());
        }
        this.planned = Some(state.plan(this.at, Event::Wake(cx.waker().clone())));
        Poll::Pending
    }
}

impl Timer for Alarm {
    fn reset(mut self: Pin<&mut Self>, at: Instant) {
        self.at = at.saturating_duration_since(self.world.0.origin);
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        if let Some(planned) = self.planned.take() {
            self.world.state().events.remove(&planned);
        }
    }
}

/// The client's end of a link.
struct End(Hosts, usize);

impl Stream for End {
    fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let mut state = self.0.state();
        let link = &mut state.links[self.1];
        let length = link.received.len().min(buffer.len());
        if length == 0 && link.open {
            link.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        link.received.copy_to_slice(&mut buffer[..length]);
        Poll::Ready(Ok(length))
    }

    fn poll_write(&mut self, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut state = self.0.state();
        let at = state.links[self.1].to_node.max(state.now + state.delay());
        state.links[self.1].to_node = at;
        state.plan(at, Event::ToNode(self.1, bytes.into()));
        Poll::Ready(Ok(bytes.len()))
    }
}

impl Drop for End {
    fn drop(&mut self) {
        let mut state = self.0.state();
        let (node, id) = (state.links[self.1].node, state.links[self.1].id);
        if core::mem::take(&mut state.links[self.1].open) {
            state.nodes[node].node.disconnect(id);
        }
    }
}
