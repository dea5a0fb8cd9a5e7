//! Two clients with locks on the same three servers. The fuzzer plays the applications and the network.

use core::array;
use core::time::Duration;
use std::collections::HashMap;

use arbitrary::{Arbitrary, Unstructured};
use bytes::{Bytes, BytesMut};
use quorlock_core::event::{AcquireFailure, LeaseLostCause, NodeChange, Released, Verdict};
use quorlock_core::server::HashSlot;
use quorlock_core::{
    ClientId, ClusterConfig, Config, Conn, CoreClient, Credentials, Endpoint, Event, Fairness,
    Fencing, FencingToken, Instant, LockId, MAX_NODES, NodeConfig, NodeId, Output, Owner, Problem,
    Replication, RestartCheck, Timing,
};
use quorlock_embedded::{
    ClusterView, ConnectionId, Incarnation, Node, ServerConfig, ServerTime, StoredKeys,
};
use quorlock_resp::encode;

use crate::locks::{Intent, Lifecycles, Patience, keys};
use crate::tree::Tree;
use crate::{CLIENT_ID, LATEST};

const SERVERS: usize = 3;
const PASSWORD: &str = "secret";

/// The time of a round trip on a working connection.
const ROUND_TRIP: Duration = Duration::from_micros(200);

/// A lease has whole milliseconds, so a mark may end this much too early.
const ROUNDING: Duration = Duration::from_millis(1);

/// The largest number of bytes that may wait for a server that does not read: the handshake with its scripts, and the commands
/// within the limits of [`Setup::config`].
const UNWRITTEN: usize = 64 * 1024;

/// The bytes that fit into a socket after [`LinkStep::Full`]: a part of one command.
const SMALL_SOCKET: usize = 50;

/// Runs the steps, repairs the network, and closes the clients. Always checks that
/// - events come in the order that their documentation promises;
/// - the next timeout is in the future when there is nothing more to do;
/// - connections are requested and closed in turn;
/// - the replies of a correct server belong to the commands;
/// - the number of waiting bytes is limited;
/// - after `close` every lock ends, every connection is closed, and there is no further timeout.
///
/// Unless the servers lie, also checks the promises of quorlock:
/// - a key has at most one holder, and its tokens rise;
/// - a waiter gives up early only after a wrong password or `close`;
/// - no lock is reported as lost while it is valid, unless a server has lost its keys;
/// - after a verified release, no quorum has the key; while a quorum has the mark of a job, no client gets the lock;
/// - on the repaired network, each waiter gets its lock or an error, and no key is left unless `Closed` says so.
pub fn check(input: &[u8]) {
    let mut source = Unstructured::new(input);
    let mut world = World::new(source.arbitrary().unwrap_or_default());
    while !source.is_empty()
        && let Ok(step) = Step::arbitrary(&mut source)
    {
        world.step(step);
    }
    if !world.setup.servers_lie {
        world.serve_all_waiters();
    }
    world.close();
}

/// The settings of a run.
#[derive(Arbitrary, Clone, Copy, Debug, Default)]
struct Setup {
    /// Allows [`Lie`] and [`Intent::Unlock`].
    servers_lie: bool,
    is_cluster: bool,
    is_fair: bool,
    is_strict: bool,
    is_unfenced: bool,
    has_replicas: bool,
    forbids_kill: bool,
    forbids_messages: bool,
}

impl Setup {
    fn config(self, id: ClientId, seed: u64) -> Config {
        let node = |name| NodeConfig {
            credentials: Some(credentials(PASSWORD)),
            ..NodeConfig::new(name)
        };
        let mut config = Config::new(["a", "b", "c"].map(node), id, seed);
        if self.is_cluster {
            let (node, seeds) = (node(""), [0, 1].map(endpoint).into());
            config = Config::of_cluster(ClusterConfig { node, seeds }, id, seed);
        } else if self.is_strict {
            config.restart_check = RestartCheck::Strict;
        }
        if self.is_fair {
            config.fairness = Fairness::QUEUE;
        }
        if self.is_unfenced {
            config.fencing = Fencing::Off;
        }
        config.replication = self.has_replicas.then(|| Replication::new(1));
        config.limits.locks = 8;
        config.limits.in_flight = 16;
        config.limits.decoder.frame = 4_096;
        config
    }

    fn server(self, number: u8, now: ServerTime) -> Node {
        let forbidden = [
            self.forbids_kill.then_some("client|kill"),
            self.forbids_messages.then_some("subscribe"),
            self.forbids_messages.then_some("ssubscribe"),
        ];
        let config = ServerConfig {
            forbidden: forbidden.into_iter().flatten().map(Into::into).collect(),
            password: Some(PASSWORD.into()),
            run_id: Incarnation::from_seed(number.into()),
            // the first server has lost its replica
            replicas: u8::from(number > 0),
            ..ServerConfig::default()
        };
        let mut server = Node::new(config, now);
        if self.is_cluster {
            let mut view = ClusterView::new(endpoint(number));
            view.assign(0..=8_191, &endpoint(1));
            view.assign(8_192..=16_383, &endpoint(2));
            server.set_cluster(view);
        }
        server
    }
}

/// A time of up to 21 s. Short times are more likely than long ones.
#[derive(Arbitrary, Clone, Copy, Debug)]
struct Span(u8);

impl Span {
    fn duration(self) -> Duration {
        Duration::from_nanos(u64::from(self.0).pow(4) * 5)
    }
}

/// If the first field is a `bool`, it chooses the client.
#[derive(Arbitrary, Debug)]
enum Step<'a> {
    Call(bool, Intent),
    /// The application's own timer reports that a lock is lost.
    Expire(bool, u8),
    /// A server executes the requests of a connection that its client has given up.
    Late(u8),
    /// Something happens between a client and one of its nodes.
    Link(bool, u8, LinkStep<'a>),
    /// The clients sleep for this long, even beyond their timeouts.
    Pause(Span),
    /// All connections that are not blocked make one round trip.
    RoundTrip,
    /// Clients and servers work for this long, but for at most 20 round trips or timeouts.
    Run(Span),
    Server(u8, ServerStep),
    /// The client releases its oldest lock, or waits for the first key if it has none. This makes contention likely.
    Work(bool),
}

#[derive(Arbitrary, Debug)]
enum LinkStep<'a> {
    /// Whether round trips leave this link out. The other steps still move its bytes.
    Block(bool),
    Connect,
    Cut,
    /// The client reads at most this many bytes.
    Deliver(u8),
    /// The server reads at most this many blocks of 16 bytes.
    Execute(u8),
    /// Whether the socket of the client is full.
    Full(bool),
    Lie(Lie<'a>),
    /// The client gets new credentials, which are right or wrong.
    Login(bool),
    /// The server answers a probe.
    Probed,
}

/// Bytes that no correct server sends.
#[derive(Arbitrary, Debug)]
enum Lie<'a> {
    Bytes(&'a [u8]),
    /// A valid reply, whatever the command was.
    Reply(Tree),
}

#[derive(Arbitrary, Clone, Copy, Debug)]
enum ServerStep {
    ForgetScripts,
    /// The next step in moving the slot of the first key between the last two servers.
    MoveSlot,
    Restart {
        keeps_keys: bool,
    },
    /// A server of a cluster changes its view. The others may disagree, so this counts as a lie.
    View(ViewChange),
}

#[derive(Arbitrary, Clone, Copy, Debug)]
enum ViewChange {
    Assign { key: u8, to: u8 },
    Down(bool),
    Failover { from: u8, to: u8 },
    Import { key: u8 },
    Migrate { key: u8, to: u8 },
}

impl ViewChange {
    fn apply(self, view: &mut ClusterView) {
        let slot = |key| HashSlot::of(keys(key).first());
        match self {
            Self::Assign { key, to } => {
                let number = slot(key).number();
                view.assign(number..=number, &endpoint(to));
            }
            Self::Down(is_down) => view.set_down(is_down),
            Self::Failover { from, to } => view.replace(&endpoint(from), &endpoint(to)),
            Self::Import { key } => view.expect(slot(key)),
            Self::Migrate { key, to } => view.send(slot(key), endpoint(to)),
        }
    }
}

struct World {
    setup: Setup,
    now: Instant,
    clients: [Client; 2],
    servers: [Node; SERVERS],
    /// Connections that their clients have given up. Their servers have not noticed it yet.
    abandoned: Vec<Connection>,
    has_lost_keys: bool,
    had_wrong_password: bool,
    /// The client and the lock of the last [`Step::Expire`].
    expired: Option<(usize, LockId)>,
    /// A client has said at its end that some node may keep a key.
    has_unconfirmed: bool,
    /// How many moves of the slot have begun, plus how many have ended.
    slot_steps: u8,
    /// The last token of each key.
    tokens: HashMap<Bytes, FencingToken>,
    /// When the last verified mark of each key ends.
    marks: HashMap<Bytes, Instant>,
}

struct Client {
    core: CoreClient,
    lives: Lifecycles,
    /// Lies may name more nodes than there are servers. Only the first links ever get a connection.
    links: [Link; MAX_NODES],
}

/// What an adapter has for one node.
#[derive(Default)]
struct Link {
    /// The connection that the client has requested.
    wanted: Option<Conn>,
    open: Option<Connection>,
    is_blocked: bool,
    is_full: bool,
    has_lied: bool,
}

/// A connection, with the bytes that are on their way.
struct Connection {
    server: usize,
    /// `None` if the server has closed its end.
    id: Option<ConnectionId>,
    requests: BytesMut,
    /// When the oldest of the requests was written.
    written: Instant,
    /// The start of a request, which the server has read.
    unfinished: BytesMut,
    replies: BytesMut,
}

impl Connection {
    fn new(servers: &mut [Node], server: usize) -> Self {
        Self {
            server,
            id: servers[server].connect().ok(),
            requests: BytesMut::new(),
            written: Instant::ORIGIN,
            unfinished: BytesMut::new(),
            replies: BytesMut::new(),
        }
    }

    /// The server reads at most `length` bytes and answers.
    fn execute(&mut self, servers: &mut [Node], now: Instant, length: usize) {
        let read = self.requests.split_to(length.min(self.requests.len()));
        if let Some(id) = self.id {
            self.unfinished.unsplit(read);
            let (input, output) = (&mut self.unfinished, &mut self.replies);
            servers[self.server].handle_input(server_time(now), id, input, output);
        }
    }
}

impl Link {
    /// Whether a round trip would change something.
    fn has_work(&self) -> bool {
        let is_busy =
            |it: &Connection| it.id.is_none() || !it.requests.is_empty() || !it.replies.is_empty();
        !self.is_blocked && self.wanted.is_some() && self.open.as_ref().is_none_or(is_busy)
    }
}

/// All pairs of a client and one of its links.
fn links() -> impl Iterator<Item = (usize, usize)> {
    (0..2).flat_map(|client| (0..SERVERS).map(move |link| (client, link)))
}

// --- The steps ---

impl World {
    fn new(setup: Setup) -> Self {
        let now = Instant::ORIGIN + Duration::from_secs(1);
        let client = |(id, seed)| Client {
            core: CoreClient::new(setup.config(id, seed), now).expect("a good configuration"),
            lives: Lifecycles::default(),
            links: array::from_fn(|_| Link::default()),
        };
        let rival = ClientId::from_random(*b"picked by a wolf");
        let mut world = Self {
            setup,
            now,
            clients: [(CLIENT_ID, 7), (rival, 8)].map(client),
            servers: [0, 1, 2].map(|number| setup.server(number, server_time(now))),
            abandoned: Vec::new(),
            has_lost_keys: false,
            had_wrong_password: false,
            expired: None,
            has_unconfirmed: false,
            slot_steps: 0,
            tokens: HashMap::new(),
            marks: HashMap::new(),
        };
        world.settle();
        world
    }

    fn step(&mut self, step: Step<'_>) {
        match step {
            Step::Call(_, Intent::Unlock(_)) if !self.setup.servers_lie => {}
            Step::Call(second, intent) => {
                let [a, b] = &mut self.clients;
                let (client, rival) = if second { (b, a) } else { (a, b) };
                intent.apply(&mut client.core, self.now, &mut client.lives);
                rival.lives.tickets.clone_from(&client.lives.tickets);
            }
            Step::Expire(second, choice) => {
                // no timer fires at the very moment of a grant
                self.step(Step::Pause(Span(1)));
                let client = &mut self.clients[usize::from(second)];
                if let Some(lock) = client.lives.pick(choice) {
                    client.core.expire(self.now, lock);
                    self.expired = Some((second.into(), lock));
                }
            }
            Step::Late(choice) => {
                if let Some(index) = usize::from(choice).checked_rem(self.abandoned.len()) {
                    self.end_abandoned(index);
                }
            }
            Step::Link(second, choice, step) => self.on_link((second.into(), place(choice)), step),
            Step::Pause(span) => {
                self.now += span.duration();
                // only some loops call this
                self.clients[0].core.handle_renewals(self.now);
            }
            Step::RoundTrip => self.round_trip(),
            Step::Run(span) => {
                let end = self.now + span.duration();
                // the limit keeps runs fast if leases are short
                for _ in 0..20 {
                    self.advance(end);
                }
            }
            Step::Server(choice, step) => self.on_server(place(choice), step),
            Step::Work(second) => {
                if !self.clients[usize::from(second)].release_oldest(self.now) {
                    let intent = Intent::Acquire {
                        key: 0,
                        ttl: 3_000,
                        wait: Patience::Forever,
                        auto_extend: true,
                    };
                    self.step(Step::Call(second, intent));
                }
            }
        }
        self.settle();
    }

    fn on_link(&mut self, (client, index): (usize, usize), step: LinkStep<'_>) {
        let Client { core, links, .. } = &mut self.clients[client];
        let link = &mut links[index];
        match (step, link.wanted, &mut link.open) {
            (LinkStep::Block(is_blocked), ..) => link.is_blocked = is_blocked,
            (LinkStep::Connect, Some(conn), None) => {
                let endpoint = core.endpoint(conn.node());
                let server = endpoint.map_or(index, |it| usize::from(it.port) % SERVERS);
                link.open = Some(Connection::new(&mut self.servers, server));
                link.has_lied = false;
                core.handle_connected(self.now, conn);
            }
            (LinkStep::Cut, Some(conn), open) => {
                self.abandoned.extend(open.take());
                link.wanted = None;
                core.handle_disconnected(self.now, conn, "cut");
            }
            (LinkStep::Deliver(length), Some(conn), Some(open)) => {
                let length = open.replies.len().min(whole_if_largest(length, 1));
                core.handle_input(self.now, conn, &open.replies.split_to(length));
            }
            (LinkStep::Execute(length), _, Some(open)) => {
                open.execute(&mut self.servers, self.now, whole_if_largest(length, 16));
                self.poll_servers();
            }
            (LinkStep::Full(is_full), conn, _) => {
                link.is_full = is_full;
                conn.inspect(|conn| core.handle_writable(*conn));
            }
            (LinkStep::Lie(lie), _, Some(open)) if self.setup.servers_lie => {
                link.has_lied = true;
                match lie {
                    Lie::Bytes(bytes) => open.replies.extend_from_slice(bytes),
                    Lie::Reply(tree) => tree.write(&mut open.replies),
                }
            }
            (LinkStep::Login(is_right), ..) => {
                let node = NodeId::new(index).expect("below 64");
                self.had_wrong_password |= !is_right;
                let password = if is_right { PASSWORD } else { "wrong" };
                core.set_credentials(self.now, node, credentials(password));
            }
            (LinkStep::Probed, Some(conn), _) => core.handle_probed(self.now, conn),
            _ => {}
        }
        self.drain(client);
    }

    fn on_server(&mut self, server: usize, step: ServerStep) {
        match step {
            ServerStep::ForgetScripts => {
                let mut admin = Connection::new(&mut self.servers, server);
                encode::command(&mut admin.requests, &[b"AUTH", PASSWORD.as_bytes()]);
                encode::command(&mut admin.requests, &[b"SCRIPT", b"FLUSH"]);
                admin.execute(&mut self.servers, self.now, usize::MAX);
                assert_eq!(admin.replies, "+OK\r\n+OK\r\n");
            }
            ServerStep::MoveSlot => self.move_slot(),
            ServerStep::Restart { keeps_keys } => {
                // a moving slot would escape the quarantine, so then the server keeps its keys
                let keys = if keeps_keys || self.slot_steps > 0 {
                    StoredKeys::Kept
                } else {
                    self.has_lost_keys = true;
                    StoredKeys::Lost
                };
                self.servers[server].restart(server_time(self.now), keys);
                self.connections(server).for_each(|it| it.id = None);
            }
            ServerStep::View(change) if self.setup.servers_lie => self.change_view(server, change),
            ServerStep::View(_) => {}
        }
    }

    /// Begins a move, moves one key, or ends the move. The slot moves away and back only once: a third move would not be safe.
    fn move_slot(&mut self) {
        if !self.setup.is_cluster || self.has_lost_keys || self.slot_steps == 4 {
            return;
        }
        let (from, to) = if self.slot_steps < 2 { (2, 1) } else { (1, 2) };
        let (key, now) = (0, server_time(self.now));
        let slot = HashSlot::of(keys(key).first());
        let next = self.servers[from].keys_in(now, slot).next().cloned();
        if self.slot_steps.is_multiple_of(2) {
            self.change_view(to.into(), ViewChange::Import { key });
            self.change_view(from, ViewChange::Migrate { key, to });
        } else if let Some(name) = next {
            let [from, to] = self
                .servers
                .get_disjoint_mut([from, to.into()])
                .expect("two servers");
            from.migrate(now, &name, (to, now));
            return;
        } else {
            (0..SERVERS).for_each(|it| self.change_view(it, ViewChange::Assign { key, to }));
        }
        self.slot_steps += 1;
    }

    fn change_view(&mut self, server: usize, change: ViewChange) {
        if let Some(mut view) = self.servers[server].cluster().cloned() {
            change.apply(&mut view);
            self.servers[server].set_cluster(view);
            self.poll_servers();
        }
    }

    /// The server executes the rest of an abandoned connection, and notices its end.
    fn end_abandoned(&mut self, index: usize) {
        let mut connection = self.abandoned.remove(index);
        if self.now < connection.written + LATEST {
            connection.execute(&mut self.servers, self.now, usize::MAX);
        }
        if let Some(id) = connection.id {
            self.servers[connection.server].disconnect(id);
        }
        self.poll_servers();
    }

    fn connections(&mut self, server: usize) -> impl Iterator<Item = &mut Connection> {
        let clients = self.clients.iter_mut();
        let links = clients.flat_map(|client| &mut client.links[..SERVERS]);
        let open = links.filter_map(|link| link.open.as_mut());
        open.chain(&mut self.abandoned)
            .filter(move |it| it.server == server)
    }

    /// Takes the messages of the servers, and notes the connections that they have closed.
    fn poll_servers(&mut self) {
        for server in 0..SERVERS {
            while let Some((id, message)) = self.servers[server].poll_push() {
                if let Some(it) = self.connections(server).find(|it| it.id == Some(id)) {
                    it.replies.unsplit(message);
                }
            }
            while let Some(id) = self.servers[server].poll_closed() {
                if let Some(it) = self.connections(server).find(|it| it.id == Some(id)) {
                    it.id = None;
                }
            }
        }
    }

    fn link(&self, (client, index): (usize, usize)) -> &Link {
        &self.clients[client].links[index]
    }

    fn round_trip(&mut self) {
        let busy: Vec<_> = links().filter(|it| self.link(*it).has_work()).collect();
        for &link in &busy {
            self.on_link(link, LinkStep::Connect);
            self.on_link(link, LinkStep::Execute(u8::MAX));
        }
        self.now += ROUND_TRIP;
        for link in busy {
            self.on_link(link, LinkStep::Deliver(u8::MAX));
            if let Some(Connection { id: None, .. }) = self.link(link).open {
                self.on_link(link, LinkStep::Cut);
            }
        }
    }

    /// Makes a round trip, or waits for the next timeout if the network is idle. Does nothing from `end` on.
    fn advance(&mut self, end: Instant) {
        if self.now >= end {
            return;
        }
        if links().any(|it| self.link(it).has_work()) {
            self.round_trip();
        } else {
            let timeouts = self.clients.iter().filter_map(|it| it.core.poll_timeout());
            self.now = timeouts.fold(end, Instant::min);
        }
        self.settle();
    }

    /// Polls the clients until there is nothing more to do, including timeouts that are due.
    fn settle(&mut self) {
        let now = self.now;
        for index in 0..2 {
            self.drain(index);
            // `poll` starts the rounds that have waited for busy nodes. If such a round is lost at once, the timer of the next
            // waiter is due. So each waiter may need a timeout of its own.
            for _ in 0..self.clients[index].lives.waiters().max(1) {
                let core = &mut self.clients[index].core;
                if core.poll_timeout().is_some_and(|at| at <= now) {
                    core.handle_timeout(now);
                    self.drain(index);
                }
            }
            let Client { core, lives, .. } = &self.clients[index];
            let next = core.poll_timeout();
            assert!(next.is_none_or(|at| at > now), "{next:?} is due at {now:?}");
            lives.assert_leases(now);
            lives.assert_timer(next);
        }
    }

    fn drain(&mut self, index: usize) {
        loop {
            let client = &mut self.clients[index];
            match client.core.poll() {
                Output::Connect(conn) => {
                    let wanted = &mut client.links[conn.node().index()].wanted;
                    assert_eq!(wanted.replace(conn), None, "{conn:?} is one too many");
                }
                Output::Disconnect(conn) => {
                    let link = &mut client.links[conn.node().index()];
                    assert_eq!(link.wanted.take(), Some(conn), "not connected");
                    self.abandoned.extend(link.open.take());
                }
                Output::Event(event) => {
                    client.assert_in_step(&event);
                    if !self.setup.servers_lie {
                        self.assert_promises(index, &event);
                    }
                    self.clients[index].lives.on_event(self.now, &event);
                }
                Output::Probe(_) => {}
                Output::Sleep(_) => return,
                Output::Write(conn) => client.write(self.now, conn),
            }
        }
    }
}

impl Client {
    /// Returns false if the client has no lock to release.
    fn release_oldest(&mut self, now: Instant) -> bool {
        let Some(lock) = self.lives.granted().next().map(|life| life.lock) else {
            return false;
        };
        let is_accepted = self.core.release(now, lock).is_ok();
        self.lives.release_asked(lock, is_accepted);
        true
    }

    fn write(&mut self, now: Instant, conn: Conn) {
        let link = &mut self.links[conn.node().index()];
        assert_eq!(link.wanted, Some(conn), "bytes for an old connection");
        let open = link.open.as_mut().expect("an open connection");
        if open.requests.is_empty() {
            open.written = now;
        }
        let Ok(()) = self.core.write(conn, |bytes| {
            assert!(bytes.len() <= UNWRITTEN, "{} bytes wait", bytes.len());
            let room = if link.is_full {
                SMALL_SOCKET
            } else {
                usize::MAX
            };
            let taken = bytes.len().min(room.saturating_sub(open.requests.len()));
            open.requests.extend_from_slice(&bytes[..taken]);
            Ok::<_, !>(taken)
        });
    }

    /// Checks that no connection ends because of a wrong reply, unless the fuzzer has sent one.
    fn assert_in_step(&self, event: &Event) {
        if let Event::Node(NodeChange {
            node,
            problem: Some(Problem::Disconnected(reason)),
            ..
        }) = event
            && !self.links[node.index()].has_lied
        {
            assert!(!reason.contains("reply"), "{node}: {reason}");
        }
    }
}

// --- The promises ---

impl World {
    /// Checks an event before the client's [`Lifecycles`] get it.
    fn assert_promises(&mut self, client: usize, event: &Event) {
        let (now, lives) = (self.now, &self.clients[client].lives);
        match event {
            Event::Acquired(it) => {
                assert_eq!(it.token.is_none(), self.setup.is_unfenced, "{event:?}");
                for key in lives.get(it.lock).keys.iter() {
                    let granted = self.clients.iter().flat_map(|it| it.lives.granted());
                    let mut held = granted.filter(|life| life.is_valid(now));
                    let holder = held.find(|life| life.keys.iter().any(|it| it == key));
                    assert!(holder.is_none(), "two holders: {event:?} and {holder:?}");
                    let last = it.token.and_then(|it| self.tokens.insert(key.clone(), it));
                    assert!(
                        last.is_none() || last < it.token,
                        "{event:?} after {last:?}"
                    );
                    let is_done = self.marks.get(key).is_some_and(|end| now + ROUNDING < *end);
                    assert!(
                        !is_done || self.has_lost_keys,
                        "{event:?} of a job that is done"
                    );
                }
            }
            Event::AcquireFailed(it) => {
                let may_fail = match it.reason {
                    AcquireFailure::Closed => lives.is_closing(),
                    AcquireFailure::Rejected => self.had_wrong_password,
                    _ => lives.get(it.lock).waits_until <= now,
                };
                assert!(may_fail, "{event:?} at {now:?}");
            }
            Event::Closed(it) => self.has_unconfirmed |= !it.unconfirmed.is_empty(),
            Event::Lost(it) if now + Timing::DEFAULT.lost_notice < it.valid_until => {
                let is_explained = match it.cause {
                    LeaseLostCause::Expired => self.expired == Some((client, it.lock)),
                    _ => self.has_lost_keys,
                };
                assert!(is_explained, "{event:?} at {now:?}");
            }
            Event::Released(it) => self.assert_verdict(client, it),
            _ => {}
        }
    }

    fn assert_verdict(&mut self, client: usize, released: &Released) {
        let life = self.clients[client].lives.get(released.lock);
        let (key, grant) = (life.keys.first(), life.grant.expect("a granted lock"));
        let needed = if self.setup.is_cluster { 1 } else { 2 };
        let has_quorum = |owner| self.owners(key).filter(|it| *it == owner).count() >= needed;
        let is_true = match released.verdict {
            Verdict::ExpiredEarlier => !life.is_valid(self.now) || self.has_lost_keys,
            Verdict::Unverified { .. } => true,
            // a late acquire may have set the key again
            Verdict::Verified => !has_quorum(grant.owner) || self.setup.forbids_kill,
        };
        assert!(is_true, "{released:?} at {:?}", self.now);
        // `Job` checks its mark in the same way
        if released.verdict == Verdict::Verified && has_quorum(Owner::DONE) {
            self.marks.extend(life.mark.map(|end| (key.clone(), end)));
        }
    }

    /// The owners that the servers have under a key.
    fn owners(&self, key: &Bytes) -> impl Iterator<Item = Owner> {
        let now = server_time(self.now);
        let owner = move |server: &Node| Owner::from_text(&server.look(now, key)?.value?);
        self.servers.iter().filter_map(owner)
    }

    /// Repairs the network, and releases each lock as soon as it is granted. No waiter may be left.
    fn serve_all_waiters(&mut self) {
        for link in links() {
            self.on_link(link, LinkStep::Block(false));
            self.on_link(link, LinkStep::Full(false));
            self.on_link(link, LinkStep::Login(true));
        }
        while self.slot_steps % 2 == 1 {
            self.move_slot();
        }
        // longer than the longest mark, a quarantine and a lease together
        let end = self.now + Duration::from_secs(100);
        for _ in 0..20_000 {
            for client in &mut self.clients {
                while client.release_oldest(self.now) {}
            }
            self.settle();
            if self.clients.iter().all(|it| it.lives.waiters() == 0) {
                return;
            }
            self.advance(end);
        }
        let lives = self.clients.each_ref().map(|it| &it.lives);
        panic!("a waiter is left at {:?}: {lives:?}", self.now);
    }

    /// Closes the clients, and waits until they have nothing more to do.
    fn close(mut self) {
        let are_open = self.clients.iter().all(|it| !it.lives.is_closing());
        for second in [false, true] {
            self.step(Step::Call(second, Intent::Close(u16::MAX)));
        }
        for _ in 0..20_000 {
            if self.clients.iter().all(|it| it.lives.is_closed()) {
                break;
            }
            self.advance(Instant::NEVER);
        }
        for Client { core, lives, links } in &self.clients {
            lives.assert_ended();
            assert_eq!(core.poll_timeout(), None, "a timeout is left");
            let left = links.iter().find_map(|link| link.wanted);
            assert_eq!(left, None, "a connection is left");
        }
        // if a slot moves away and back, a release may overtake its acquire
        if self.setup.servers_lie || !are_open || self.has_unconfirmed || self.slot_steps > 2 {
            return;
        }
        while !self.abandoned.is_empty() {
            self.end_abandoned(0);
        }
        for key in (0..4).map(keys) {
            let may_stay =
                |it: &Owner| *it == Owner::DONE || self.clients[0].lives.is_detached(*it);
            let left = self.owners(key.first()).find(|it| !may_stay(it));
            assert_eq!(left, None, "{key:?} is left");
        }
    }
}

/// A number of bytes from a number of blocks. The largest number stands for all bytes.
fn whole_if_largest(blocks: u8, size: usize) -> usize {
    match blocks {
        u8::MAX => usize::MAX,
        _ => usize::from(blocks) * size,
    }
}

fn credentials(password: &str) -> Credentials {
    Credentials {
        username: None,
        password: password.into(),
    }
}

fn place(choice: u8) -> usize {
    usize::from(choice) % SERVERS
}

/// The address of a server in the cluster. The port modulo [`SERVERS`] is the index of the server.
fn endpoint(choice: u8) -> Endpoint {
    Endpoint::new("10.0.0.1", 6_000 + place(choice) as u16)
}

fn server_time(now: Instant) -> ServerTime {
    ServerTime::from_micros(1_700_000_000_000_000 + now.as_nanos() / 1_000)
}

/// Runs that the minimised corpus lacks, because they reach no code that other runs miss.
#[cfg(test)]
mod tests {
    use super::*;

    const RESTART: ServerStep = ServerStep::Restart { keeps_keys: false };

    /// Runs the steps after the first client has got a lock.
    fn run(setup: Setup, steps: impl IntoIterator<Item = Step<'static>>) {
        let mut world = World::new(setup);
        let start = [Step::Work(false), Step::Run(Span(50))];
        start.into_iter().for_each(|it| world.step(it));
        assert_eq!(world.clients[0].lives.granted().count(), 1, "no lock");
        steps.into_iter().for_each(|it| world.step(it));
        world.serve_all_waiters();
        world.close();
    }

    #[test]
    fn servers_that_have_lost_the_key_grant_no_second_lock() {
        let steps = [
            Step::Link(false, 0, LinkStep::Block(true)),
            Step::Link(false, 1, LinkStep::Block(true)),
            Step::Server(0, RESTART),
            Step::Server(1, RESTART),
            Step::Work(true),
            Step::Run(Span(100)),
        ];
        run(Setup::default(), steps);
    }

    /// One of these runs pauses while the repair is on its way.
    #[test]
    fn a_repair_after_its_deadline_does_not_end_the_connection() {
        let setup = Setup {
            forbids_kill: true,
            ..Setup::default()
        };
        for round_trips in 1..10 {
            let mut steps = vec![
                Step::Server(0, RESTART),
                Step::RoundTrip,
                Step::Pause(Span(70)),
            ];
            steps.extend((0..round_trips).map(|_| Step::RoundTrip));
            steps.push(Step::Pause(Span(140)));
            run(setup, steps);
        }
    }
}
