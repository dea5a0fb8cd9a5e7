//! Runs programs that use the driver in a simulated world: nodes in memory, links with delays, and a clock that jumps to the next
//! event. The same seed gives the same delays and pauses. Only the ids of the clients differ, which may decide a tie in a fair queue.

use core::future::poll_fn;
use core::net::SocketAddr;
use core::panic::AssertUnwindSafe;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::panic::resume_unwind;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use bytes::{Buf, Bytes, BytesMut};
use fastrand::Rng;
use quorlock_core::Endpoint;
use quorlock_driver::{Builder, Runtime, Stream, Task, Timer};
use quorlock_embedded::{
    ClusterView, ConnectionId, Incarnation, Node, Offset, ServerConfig, ServerTime, StoredKeys,
};
use smol::Executor;

/// The age of the nodes: longer than any quarantine.
const AGE: Duration = Duration::from_hours(24);

/// A time in which some messages arrive.
const SHORT: Duration = Duration::from_millis(10);

/// The most bytes that arrive together over a [narrow](Hosts::narrow) connection.
const PACKET: usize = 1_500;

/// Programs that read the clock this often at one instant are in a busy loop.
const BUSY: u32 = 100_000;

/// The time on the nodes' clocks at the start.
const BEGIN: ServerTime = ServerTime::from_micros(1_700_000_000_000_000);

/// The simulated world. It is also the runtime of all drivers in it.
#[derive(Clone)]
pub struct Hosts(Arc<Shared>);

struct Shared {
    executor: Executor<'static>,
    origin: Instant,
    state: Mutex<State>,
    /// The tasks of the drivers, until they end.
    tasks: Mutex<Vec<smol::Task<()>>>,
}

struct State {
    now: Duration,
    /// Planned events, ordered by time.
    events: BTreeMap<(Duration, u64), Event>,
    planned: u64,
    nodes: Vec<SimulatedNode>,
    links: Vec<Link>,
    /// Until when an address refuses new connections; see [`Hosts::partition`].
    barred: BTreeMap<SocketAddr, Duration>,
    /// See [`Hosts::impair`].
    flaws: BTreeMap<SocketAddr, (Flaw, &'static str)>,
    random: Rng,
    /// For [`Runtime::random`].
    for_drivers: Rng,
    /// See [`Hosts::rough`].
    is_rough: bool,
    /// See [`Hosts::uneven`].
    is_uneven: bool,
    /// See [`Hosts::slow_to_connect`].
    connect_time: Duration,
    /// See [`Hosts::replicated`].
    replica_lag: Option<Duration>,
    /// See [`Hosts::narrow`].
    time_per_byte: Duration,
    /// How often programs have read the clock at this instant.
    readings: u32,
}

/// What happens to a connection after the client has asked for a lock. The node still executes that command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// The connection breaks.
    Breaks,
    /// The replies get lost.
    OneWay,
}

struct SimulatedNode {
    node: Node,
    /// The node is paused until then.
    frozen_until: Duration,
    /// The node refuses new connections until then.
    refuses_until: Duration,
    /// See [`Hosts::distant`].
    round_trip: Duration,
    /// See [`Hosts::set_ahead`].
    ahead: Duration,
}

enum Event {
    /// Bytes of a link reach their node.
    ToNode(usize, BytesMut),
    /// Bytes of a link reach their client.
    ToClient(usize, BytesMut),
    /// The node learns that the client has closed a link.
    Hangup(usize),
    /// A replica confirms the changes of its node up to this offset. The link may be waiting for that.
    Replicated(usize, Offset),
    Wake(Waker),
}

/// A connection. Bytes arrive in the order in which they were sent.
struct Link {
    node: usize,
    id: ConnectionId,
    open: bool,
    /// The client gets errors. The node does not know that, and still executes what is on its way.
    broken: bool,
    /// See [`Hosts::impair`].
    flaw: Option<(Flaw, &'static str)>,
    /// The replies of the node get lost.
    is_one_way: bool,
    /// The socket accepts no bytes until then.
    full_until: Duration,
    /// How long each message takes in an [uneven](Hosts::uneven) world.
    distance: Option<Duration>,
    to_node: Duration,
    to_client: Duration,
    input: BytesMut,
    received: BytesMut,
    reader: Option<Waker>,
    /// The event that wakes the last task that found the socket full.
    writer: Option<(Duration, u64)>,
}

/// A node whose quarantine is over.
fn old_node(index: usize, replicas: u8) -> Node {
    let config = ServerConfig {
        first_incarnation: false,
        run_id: Incarnation::from_seed(index as u64),
        replicas,
        ..ServerConfig::default()
    };
    Node::new(config, BEGIN.before(AGE))
}

impl Hosts {
    /// Creates a world with this many nodes.
    #[must_use]
    pub fn new(nodes: usize, seed: u64) -> Self {
        let node = |index| SimulatedNode {
            node: old_node(index, 0),
            frozen_until: Duration::ZERO,
            refuses_until: Duration::ZERO,
            round_trip: Duration::ZERO,
            ahead: Duration::ZERO,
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
                barred: BTreeMap::new(),
                flaws: BTreeMap::new(),
                random: Rng::with_seed(seed),
                for_drivers: Rng::with_seed(!seed),
                is_rough: false,
                is_uneven: false,
                connect_time: Duration::ZERO,
                replica_lag: None,
                time_per_byte: Duration::ZERO,
                readings: 0,
            }),
            tasks: Mutex::default(),
        }))
    }

    /// Makes the world as rough as a healthy machine can be. Sockets read and write in pieces, and are full for some
    /// milliseconds. A connection takes time to open, and still delivers its bytes after the client has closed it. The tasks of
    /// the drivers run late.
    #[must_use]
    pub fn rough(self) -> Self {
        self.state().is_rough = true;
        self
    }

    /// Gives each connection a delay of its own, which never changes. So each client is the first on some nodes every time,
    /// and chance does not end a split vote.
    #[must_use]
    pub fn uneven(self) -> Self {
        self.state().is_uneven = true;
        self
    }

    /// Makes the round trip to each node longer by its number of milliseconds.
    #[must_use]
    pub fn distant(self, millis: &[u64]) -> Self {
        for (node, millis) in self.state().nodes.iter_mut().zip(millis) {
            node.round_trip = Duration::from_millis(*millis);
        }
        self
    }

    /// Lets each new connection take this long to open.
    #[must_use]
    pub fn slow_to_connect(self, span: Duration) -> Self {
        self.state().connect_time = span;
        self
    }

    /// Gives each node a replica, which confirms each change after `lag`.
    #[must_use]
    pub fn replicated(self, lag: Duration) -> Self {
        self.set_replica_lag(lag);
        for (index, it) in self.state().nodes.iter_mut().enumerate() {
            it.node = old_node(index, 1);
            it.node.let_replicas_lag();
        }
        self
    }

    /// Sets the lag of the [replicas](Self::replicated) for all later changes.
    pub fn set_replica_lag(&self, lag: Duration) {
        self.state().replica_lag = Some(lag);
    }

    /// Limits how many bytes each connection carries to its node in a second.
    #[must_use]
    pub fn narrow(self, bytes_per_second: u32) -> Self {
        self.state().time_per_byte = Duration::from_secs(1) / bytes_per_second;
        self
    }

    /// Makes the nodes a Redis Cluster, in which the first one has all slots. The others are its replicas.
    #[must_use]
    pub fn cluster(self) -> Self {
        self.promote(0, 0);
        self
    }

    /// A failover in a cluster: the node `new` gets the keys of `old`, and all nodes know that it has all slots.
    pub fn promote(&self, old: usize, new: usize) {
        let address = |node| Endpoint::new("127.0.0.1", u16::try_from(node + 1).expect("a port"));
        let nodes = &mut self.state().nodes;
        let keys = nodes[old].node.snapshot();
        for (index, it) in nodes.iter_mut().enumerate() {
            let mut view = ClusterView::new(address(index));
            view.assign(0..=16_383, &address(new));
            it.node.set_cluster(view);
        }
        nodes[new].node.restore(&keys);
    }

    /// A builder for a client in this world. The caller adds the nodes.
    #[must_use]
    pub fn empty_builder(&self) -> Builder {
        let runtime = self.clone();
        Builder::new(|| Ok(Arc::new(runtime) as Arc<dyn Runtime>))
    }

    /// A builder for a client of all nodes.
    #[must_use]
    pub fn builder(&self) -> Builder {
        let nodes = self.state().nodes.len();
        let urls = (1..=nodes).map(|port| format!("redis://127.0.0.1:{port}"));
        let builder = self.empty_builder();
        if self.state().nodes[0].node.cluster().is_some() {
            return builder.cluster(urls).expect("URLs");
        }
        builder.nodes(urls).expect("URLs")
    }

    /// Runs a program to its end, together with all tasks of the world. If the task of a driver panics, so does this.
    pub fn run<T: Send + 'static>(&self, program: impl Future<Output = T> + Send + 'static) -> T {
        let program = self.0.executor.spawn(program);
        loop {
            while self.0.executor.try_tick() {}
            let is_finished = |task: &mut smol::Task<()>| task.is_finished();
            let finished: Vec<_> = self.tasks().extract_if(.., is_finished).collect();
            finished.into_iter().for_each(smol::block_on);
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
        let world = self.clone();
        self.0.executor.spawn(async move {
            let result = smol::future::FutureExt::catch_unwind(AssertUnwindSafe(program)).await;
            result.unwrap_or_else(|panic| {
                // `run` must fail even if no program awaits this task
                let report = async { panic!("a program in the background has panicked") };
                world.tasks().push(world.0.executor.spawn(report));
                resume_unwind(panic)
            })
        })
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
        // a shorter pause must not end this one: new bytes would overtake those that wait
        state.nodes[node].frozen_until = state.nodes[node].frozen_until.max(state.now + span);
    }

    /// Restarts a node without its keys.
    pub fn restart_empty(&self, node: usize) {
        let mut state = self.state();
        let now = state.server_time(node);
        state.nodes[node].node.restart(now, StoredKeys::Lost);
        for link in state.links.iter_mut().filter(|link| link.node == node) {
            link.close();
        }
    }

    /// Gives two nodes the address of each other, and closes their connections.
    pub fn swap(&self, one: usize, other: usize) {
        let mut state = self.state();
        for link in 0..state.links.len() {
            if [one, other].contains(&state.links[link].node) {
                state.hang_up(link);
                state.links[link].close();
            }
        }
        state.nodes.swap(one, other);
    }

    /// Lets a node refuse new connections.
    pub fn refuse(&self, node: usize, span: Duration) {
        let mut state = self.state();
        state.nodes[node].refuses_until = state.now + span;
    }

    /// Breaks the connections to a node on the side of the clients.
    pub fn cut(&self, node: usize) {
        let links = &mut self.state().links;
        for link in links.iter_mut().filter(|link| link.node == node) {
            link.broken = true;
            link.reader.take().into_iter().for_each(Waker::wake);
        }
    }

    /// Cuts the connections to a node, and refuses new ones to this address. A node has its port on every IP address, so the
    /// clients that use another one connect again.
    pub fn partition(&self, address: SocketAddr, span: Duration) {
        let until = self.time() + span;
        self.state().barred.insert(address, until);
        self.cut(usize::from(address.port()) - 1);
    }

    /// Gives all later connections to this address a flaw, which shows when the client asks for this key with a fencing token.
    pub fn impair(&self, address: SocketAddr, flaw: Flaw, key: &'static str) {
        self.state().flaws.insert(address, (flaw, key));
    }

    /// Sets how far the clock of a node is ahead.
    pub fn set_ahead(&self, node: usize, span: Duration) {
        self.state().nodes[node].ahead = span;
    }

    /// Lets the sockets to a node accept no bytes.
    pub fn clog(&self, node: usize, span: Duration) {
        let mut state = self.state();
        let until = state.now + span;
        for link in state.links.iter_mut().filter(|link| link.node == node) {
            link.full_until = until;
        }
    }

    /// Drops the task of a random driver, as the end of its runtime does.
    pub fn drop_task(&self) {
        let mut tasks = self.tasks();
        self.state().random.shuffle(&mut tasks);
        tasks.pop();
    }

    /// The text that a node stores under a key.
    #[must_use]
    pub fn look(&self, node: usize, key: &Bytes) -> Option<Bytes> {
        let state = self.state();
        state.nodes[node]
            .node
            .look(state.server_time(node), key)?
            .value
    }

    /// Deletes a key on a node, as an operator does.
    pub fn delete(&self, node: usize, key: &str) {
        self.command(node, &[b"DEL", key.as_bytes()]);
    }

    /// Sends a command to a node, as an operator does.
    pub fn command(&self, node: usize, words: &[&[u8]]) {
        let mut state = self.state();
        let now = state.server_time(node);
        let node = &mut state.nodes[node].node;
        let id = node.connect().expect("room for a connection");
        let mut input = BytesMut::new();
        quorlock_resp::encode::command(&mut input, words);
        node.handle_input(now, id, &mut input, &mut BytesMut::new());
        node.disconnect(id);
    }

    /// Whether no task of a driver, no connection and no timer is left.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let state = self.state();
        let has_links = state.links.iter().any(|link| link.open);
        self.tasks().is_empty() && !has_links && state.events.is_empty()
    }

    fn tasks(&self) -> MutexGuard<'_, Vec<smol::Task<()>>> {
        self.0.tasks.lock().expect("no program has panicked")
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().expect("no program has panicked")
    }
}

impl State {
    fn server_time(&self, node: usize) -> ServerTime {
        BEGIN.after(self.now + self.nodes[node].ahead)
    }

    fn plan(&mut self, at: Duration, event: Event) -> (Duration, u64) {
        self.planned += 1;
        self.events.insert((at, self.planned), event);
        (at, self.planned)
    }

    fn delay(&mut self) -> Duration {
        Duration::from_micros(self.random.u64(100..2_000))
    }

    /// When a message arrives that is sent over this link now.
    fn arrival(&mut self, link: usize) -> Duration {
        let way = self.nodes[self.links[link].node].round_trip / 2;
        self.now + way + self.links[link].distance.unwrap_or_else(|| self.delay())
    }

    /// Whether a rough world makes trouble now. It does so one time in `times`.
    fn stumbles(&mut self, times: u32) -> bool {
        self.is_rough && self.random.u32(..times) == 0
    }

    /// How many of these bytes one read or write moves.
    fn piece(&mut self, length: usize) -> usize {
        if length > 0 && self.stumbles(2) {
            let most = if self.random.bool() { length } else { 3 };
            return self.random.usize(1..=most.min(length));
        }
        length
    }

    fn hang_up(&mut self, link: usize) {
        let link = &mut self.links[link];
        if core::mem::take(&mut link.open) {
            self.nodes[link.node].node.disconnect(link.id);
        }
    }

    /// Jumps to the next event.
    fn step(&mut self) {
        let ((at, number), event) = self.events.pop_first().expect("something goes on");
        if self.now < at {
            (self.now, self.readings) = (at, 0);
        }
        match event {
            Event::Wake(waker) => waker.wake(),
            Event::ToClient(link, _) if self.links[link].is_one_way => {}
            Event::ToClient(link, bytes) => {
                let link = &mut self.links[link];
                link.received.extend_from_slice(&bytes);
                link.reader.take().into_iter().for_each(Waker::wake);
            }
            Event::Replicated(link, offset) => {
                let node = &mut self.nodes[self.links[link].node].node;
                node.handle_replica_ack(0, offset);
                self.plan(at, Event::ToNode(link, BytesMut::new()));
            }
            Event::Hangup(link) | Event::ToNode(link, _) => {
                let until = self.nodes[self.links[link].node].frozen_until;
                if self.now < until {
                    // the event keeps its number, and so its place among the bytes of its link
                    self.events.insert((until, number), event);
                } else if let Event::ToNode(_, bytes) = event
                    && self.links[link].open
                {
                    self.serve(link, &bytes);
                } else {
                    self.hang_up(link);
                }
            }
        }
    }

    fn serve(&mut self, place: usize, bytes: &[u8]) {
        let now = self.server_time(self.links[place].node);
        let link = &mut self.links[place];
        let (index, id) = (link.node, link.id);
        link.input.extend_from_slice(bytes);
        let mut output = BytesMut::new();
        let node = &mut self.nodes[index].node;
        let (written_before, wait_ends_before) = (node.written(), node.poll_timeout());
        node.handle_input(now, id, &mut link.input, &mut output);
        let (written, wait_ends) = (node.written(), node.poll_timeout());
        let mut sent = vec![(id, output)];
        sent.extend(core::iter::from_fn(|| node.poll_push()));
        let closed: Vec<_> = core::iter::from_fn(|| node.poll_closed()).collect();
        if let Some(lag) = self.replica_lag.filter(|_| written > written_before) {
            self.plan(self.now + lag, Event::Replicated(place, written));
        }
        if let Some(end) = wait_ends.filter(|_| wait_ends != wait_ends_before) {
            let left = Duration::from_micros(end.as_micros().abs_diff(now.as_micros()));
            self.plan(self.now + left, Event::ToNode(place, BytesMut::new()));
        }
        // an empty reply would wake the driver, and hide a wake-up that it has lost
        sent.retain(|(_, bytes)| !self.is_rough || !bytes.is_empty());
        for (id, bytes) in sent {
            let is_it = |link: &Link| link.open && (link.node, link.id) == (index, id);
            if let Some(place) = self.links.iter().position(is_it) {
                let at = self.arrival(place).max(self.links[place].to_client);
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
    /// Lets the flaw of this link show, if the client has just written an acquire.
    fn show_flaw(&mut self, written: &[u8]) {
        let has = |word: &str| written.windows(word.len()).any(|it| it == word.as_bytes());
        if let Some((flaw, key)) = self.flaw
            && has(key)
            && has("quorlock:tokens")
        {
            self.is_one_way = true;
            self.broken = flaw == Flaw::Breaks;
            self.reader.take().into_iter().for_each(Waker::wake);
        }
    }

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
        if self.state().is_rough {
            self.sleep(self.random(SHORT)).await;
        }
        let connect_time = self.state().connect_time;
        self.sleep(connect_time).await;
        let mut state = self.state();
        let node = usize::from(address.port()) - 1;
        if state.now < state.nodes[node].refuses_until
            || state.barred.get(&address) > Some(&state.now)
        {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let id = state.nodes[node].node.connect().map_err(io::Error::other)?;
        let distance = state.is_uneven.then(|| {
            let micros = [50, 100, 300, 2_000][state.random.usize(..4)];
            Duration::from_micros(micros + state.random.u64(..50))
        });
        let flaw = state.flaws.get(&address).copied();
        state.links.push(Link {
            flaw,
            is_one_way: false,
            distance,
            node,
            id,
            open: true,
            broken: false,
            full_until: Duration::ZERO,
            to_node: Duration::ZERO,
            to_client: Duration::ZERO,
            input: BytesMut::new(),
            received: BytesMut::new(),
            reader: None,
            writer: None,
        });
        let link = state.links.len() - 1;
        Ok(Box::new(End(self.clone(), link)))
    }

    fn spawn(&self, mut task: Task) {
        let world = self.clone();
        let late = poll_fn(move |cx| {
            let mut state = world.state();
            if state.stumbles(4) {
                let at = state.now + state.delay();
                state.plan(at, Event::Wake(cx.waker().clone()));
                return Poll::Pending;
            }
            drop(state);
            task.as_mut().poll(cx)
        });
        self.tasks().push(self.0.executor.spawn(late));
    }

    fn timer(&self, at: Instant) -> Pin<Box<dyn Timer>> {
        Box::pin(Alarm {
            world: self.clone(),
            at: at.saturating_duration_since(self.0.origin),
            planned: None,
        })
    }

    fn now(&self) -> Instant {
        let (now, readings) = {
            let mut state = self.state();
            state.readings += 1;
            (state.now, state.readings)
        };
        assert!(readings != BUSY, "a busy loop at {now:?}");
        self.0.origin + now
    }

    fn is_simulated(&self) -> bool {
        true
    }

    fn random(&self) -> u64 {
        self.state().for_drivers.u64(..)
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
        let length = state.links[self.1].received.len().min(buffer.len());
        let length = state.piece(length);
        let link = &mut state.links[self.1];
        if link.broken {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        if length == 0 && link.open {
            link.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        link.received.copy_to_slice(&mut buffer[..length]);
        Poll::Ready(Ok(length))
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut state = self.0.state();
        if state.links[self.1].broken {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let full_until = state.links[self.1].full_until;
        if state.now < full_until {
            let planned = state.plan(full_until, Event::Wake(cx.waker().clone()));
            if let Some(former) = state.links[self.1].writer.replace(planned) {
                state.events.remove(&former);
            }
            return Poll::Pending;
        }
        if state.stumbles(8) {
            state.links[self.1].full_until = state.now + state.delay();
        }
        let mut length = state.piece(bytes.len());
        if !state.time_per_byte.is_zero() {
            // the node gets the first commands of a long write before the last ones
            length = length.min(PACKET);
        }
        let bytes = &bytes[..length];
        let sending = state.time_per_byte * u32::try_from(length).expect("a short write");
        let at = state.arrival(self.1).max(state.links[self.1].to_node) + sending;
        state.links[self.1].to_node = at;
        state.plan(at, Event::ToNode(self.1, bytes.into()));
        state.links[self.1].show_flaw(bytes);
        Poll::Ready(Ok(bytes.len()))
    }
}

impl Drop for End {
    fn drop(&mut self) {
        let mut state = self.0.state();
        if state.is_rough || state.links[self.1].is_one_way {
            let at = state.links[self.1].to_node.max(state.now);
            state.plan(at, Event::Hangup(self.1));
        } else {
            state.hang_up(self.1);
        }
    }
}
