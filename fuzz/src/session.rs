//! Any bytes of a server for one connection, alone and under a client with locks.

use core::array;
use core::convert::Infallible;
use core::time::Duration;
use std::collections::VecDeque;

use arbitrary::{Arbitrary, Unstructured};
use bytes::BytesMut;
use quorlock_core::event::NodeChange;
use quorlock_core::server::{HashSlot, script};
use quorlock_core::session::{Received, Session};
use quorlock_core::{
    ClusterConfig, Config, Conn, CoreClient, Endpoint, Event, Fairness, Instant, MAX_NODES,
    NodeConfig, Output, Problem, Replication, RestartCheck,
};
use quorlock_embedded::{ClusterView, ConnectionId, Incarnation, Node, ServerConfig, ServerTime};
use quorlock_resp::DecodeLimits;

use crate::CLIENT_ID;
use crate::locks::{Intent, Lifecycles, keys, millis};
use crate::tree::Tree;

#[derive(Arbitrary, Debug)]
enum Step<'a> {
    /// Any bytes, in pieces of the given length.
    Bytes(u8, &'a [u8]),
    /// Valid replies until the handshake is done.
    Greet,
    Reopen,
    /// A valid reply, whatever the command was.
    Reply(Tree),
    Send,
}

const LIMITS: DecodeLimits = DecodeLimits {
    depth: 16,
    elements: 256,
    bulk: 2_048,
    line: 1_024,
    frame: 4_096,
};

/// Runs a session alone, or a client with locks. For a session alone, checks that
/// - each ticket comes back exactly once, in order, with its reply or when the connection ends;
/// - the session becomes ready once for each connection;
/// - unread input is at most one unfinished frame.
pub fn check(input: &[u8]) {
    let mut source = Unstructured::new(input);
    if bool::arbitrary(&mut source).unwrap_or(false) {
        run_client(&mut source);
        return;
    }
    let mut run = Run::new();
    while !source.is_empty()
        && let Ok(step) = Step::arbitrary(&mut source)
    {
        run.step(step);
    }
    run.reopen();
}

struct Run {
    session: Session<u32>,
    now: Instant,
    next_ticket: u32,
    /// Open tickets, the oldest first.
    asked: VecDeque<u32>,
}

/// The largest number of commands in a handshake: those about the server and the user, and one for each script.
const MOST_QUESTIONS: usize = 16 + script::ALL.len();

impl Run {
    fn new() -> Self {
        let mut run = Self {
            session: Session::new(NodeConfig::new("a"), LIMITS),
            now: Instant::ORIGIN,
            next_ticket: 0,
            asked: VecDeque::new(),
        };
        run.session.open(run.now);
        run
    }

    fn step(&mut self, step: Step<'_>) {
        self.now += Duration::from_millis(1);
        match step {
            Step::Bytes(length, bytes) => {
                for piece in bytes.chunks(usize::from(length) + 1) {
                    self.receive(piece);
                }
            }
            Step::Greet => self.greet(),
            Step::Reopen => self.reopen(),
            Step::Reply(tree) => {
                let mut reply = BytesMut::new();
                tree.write(&mut reply);
                self.receive(&reply);
            }
            Step::Send if self.session.is_ready() => {
                self.session
                    .send(self.now, self.next_ticket, b"*1\r\n$4\r\nTIME\r\n");
                self.asked.push_back(self.next_ticket);
                self.next_ticket += 1;
            }
            Step::Send => {}
        }
        let waiting = self.session.waiting_since();
        assert_eq!(waiting.is_some(), self.session.in_flight() > 0);
        assert!(waiting.is_none_or(|since| since <= self.now));
        // the socket accepts a part of the bytes, or nothing
        let room = self.now.as_nanos() as usize / 1_000_000 % 7;
        let Ok(()) = self.session.write(self.now, |bytes| {
            assert!(!bytes.is_empty());
            Ok::<_, Infallible>(bytes.len().min(room))
        });
        assert!(room > 0 || !self.session.wants_to_write());
    }

    /// Answers all commands of a new handshake.
    fn greet(&mut self) {
        if self.session.is_ready() {
            return;
        }
        self.reopen();
        for _ in 0..MOST_QUESTIONS {
            self.receive(b"+OK\r\n");
            if self.session.is_ready() {
                return;
            }
        }
        panic!("the handshake does not end");
    }

    fn receive(&mut self, bytes: &[u8]) {
        let was_ready = self.session.is_ready();
        let asked = &mut self.asked;
        let mut became_ready = 0;
        let result = self
            .session
            .receive(self.now, bytes, |received| match received {
                // the session has no subscription, but a server may send anything
                Received::ChannelEnded(_) | Received::Message(..) => {}
                Received::Ready => became_ready += 1,
                Received::Reply(ticket, _, _) => {
                    assert_eq!(asked.pop_front(), Some(ticket));
                }
            });
        let expected = u8::from(!was_ready && self.session.is_ready());
        assert_eq!(became_ready, expected, "times ready");
        if result.is_err() {
            self.reopen();
            return;
        }
        if self.session.is_ready() {
            assert_eq!(self.asked.len(), self.session.in_flight());
        }
        let unread = self.session.unread();
        assert!(unread <= LIMITS.frame, "{unread}");
    }

    /// The connection ends, and another one begins.
    fn reopen(&mut self) {
        let left: Vec<u32> = self.session.close().collect();
        let owed: Vec<u32> = self.asked.drain(..).collect();
        assert_eq!(left, owed, "unanswered tickets");
        assert_eq!(self.session.in_flight(), 0);
        self.session.open(self.now);
    }
}

// --- A client with locks ---

const NODES: usize = 3;

/// The settings of a run.
#[derive(Arbitrary, Debug, Default)]
struct Setup {
    is_cluster: bool,
    is_fair: bool,
    has_replicas: bool,
}

#[derive(Arbitrary, Debug)]
enum ClientStep<'a> {
    /// Any bytes of a node, in pieces of the given length.
    Bytes(u8, u8, &'a [u8]),
    /// The requested connection is open.
    Connect(u8),
    /// The connection breaks.
    Cut(u8),
    Intent(Intent),
    /// A valid reply of a node, whatever the command was.
    Reply(u8, Tree),
    /// A correct server reads at most this many bytes and answers.
    Serve(u8, u8),
    /// All requested connections are open, and their servers answer everything.
    ServeAll,
    /// Waits until the next timeout.
    Sleep,
    /// One server of a cluster changes its view. The other servers may disagree.
    View(u8, ViewChange),
    /// Waits for some milliseconds.
    Wait(u16),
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

/// The largest number of bytes that may wait for a node that does not read: the handshake with its scripts, and the commands
/// within the limits below.
const UNWRITTEN: usize = 64 * 1024;

/// Runs the steps with a client of three servers, which are independent or form a cluster. Checks that
/// - events come in the order that their documentation promises;
/// - the next timeout is in the future when there is nothing more to do;
/// - connections are requested and closed in turn;
/// - the replies of a correct server belong to the commands;
/// - the number of waiting bytes is limited;
/// - after `close` every lock ends, every connection is closed, and there is no further timeout.
pub(crate) fn run_client(source: &mut Unstructured<'_>) {
    let mut run = ClientRun::new(&source.arbitrary().unwrap_or_default());
    run.settle();
    while !source.is_empty()
        && let Ok(step) = ClientStep::arbitrary(source)
    {
        run.step(step);
        run.settle();
    }
    run.finish();
}

struct ClientRun {
    client: CoreClient,
    now: Instant,
    lives: Lifecycles,
    /// Correct servers.
    servers: [Node; NODES],
    /// Forged replies may name more nodes than there are servers. Only the first links ever get a connection.
    links: [Link; MAX_NODES],
}

/// The connection of a node in the adapter.
#[derive(Default)]
struct Link {
    /// The index of its server.
    server: usize,
    /// The connection that the client has requested, and its name.
    wanted: Option<Conn>,
    /// The server's end of an open connection.
    connection: Option<ConnectionId>,
    /// Bytes that the server has not read as complete requests yet.
    requests: BytesMut,
    /// The number of bytes that the connection still accepts.
    room: usize,
    /// This connection has also received other bytes than the server's replies.
    forged: bool,
}

impl ClientRun {
    fn new(setup: &Setup) -> Self {
        let mut config = if setup.is_cluster {
            Config::of_cluster(ClusterConfig::new([0, 1].map(endpoint)), CLIENT_ID, 7)
        } else {
            Config::new(["a", "b", "c"].map(NodeConfig::new), CLIENT_ID, 7)
        };
        if setup.is_fair {
            config.fairness = Fairness::QUEUE;
        }
        config.replication = setup.has_replicas.then(|| Replication::new(1));
        config.restart_check = RestartCheck::Off;
        config.limits.locks = 8;
        config.limits.in_flight = 16;
        config.limits.decoder.frame = 4_096;
        let now = Instant::ORIGIN + Duration::from_secs(1);
        let server = |number: u8| {
            let config = ServerConfig {
                run_id: Incarnation::from_seed(number.into()),
                // the last server has lost its replica
                replicas: u8::from(number < 2),
                ..ServerConfig::default()
            };
            let mut server = Node::new(config, server_time(now));
            if setup.is_cluster {
                let mut view = ClusterView::new(endpoint(number));
                view.assign(0..=8_191, &endpoint(1));
                view.assign(8_192..=16_383, &endpoint(2));
                server.set_cluster(view);
            }
            server
        };
        Self {
            client: CoreClient::new(config, now).expect("a good configuration"),
            now,
            lives: Lifecycles::default(),
            servers: [0, 1, 2].map(server),
            links: array::from_fn(|_| Link::default()),
        }
    }

    fn step(&mut self, step: ClientStep<'_>) {
        match step {
            ClientStep::Bytes(choice, length, bytes) => {
                self.link(choice).forged = true;
                for piece in bytes.chunks(usize::from(length) + 1) {
                    self.receive(choice, piece);
                }
            }
            ClientStep::Connect(choice) => self.connect(choice),
            ClientStep::Cut(choice) => self.cut(choice),
            ClientStep::Intent(intent) => intent.apply(&mut self.client, self.now, &mut self.lives),
            ClientStep::Reply(choice, tree) => {
                let mut reply = BytesMut::new();
                tree.write(&mut reply);
                self.link(choice).forged = true;
                self.receive(choice, &reply);
            }
            ClientStep::Serve(choice, length) => self.serve(choice, usize::from(length) * 16),
            ClientStep::ServeAll => {
                for choice in 0..=2 {
                    self.connect(choice);
                    self.serve(choice, UNWRITTEN);
                }
            }
            ClientStep::Sleep => {
                if let Some(at) = self.client.poll_timeout() {
                    self.now = self.now.max(at);
                }
            }
            ClientStep::View(choice, change) => {
                let server = &mut self.servers[place(choice)];
                if let Some(mut view) = server.cluster().cloned() {
                    change.apply(&mut view);
                    server.set_cluster(view);
                }
            }
            ClientStep::Wait(span) => self.now += millis(span),
        }
    }

    fn connect(&mut self, choice: u8) {
        let link = &mut self.links[place(choice)];
        if let Some(conn) = link.wanted
            && link.connection.is_none()
        {
            let endpoint = self.client.endpoint(conn.node());
            link.server = endpoint.map_or(place(choice), |it| usize::from(it.port) % NODES);
            link.connection = self.servers[link.server].connect().ok();
            link.forged = false;
            self.client.handle_connected(self.now, conn);
        }
    }

    fn cut(&mut self, choice: u8) {
        let link = &mut self.links[place(choice)];
        if let Some(conn) = link.wanted.take() {
            link.drop_transport(&mut self.servers);
            self.client.handle_disconnected(self.now, conn, "cut");
        }
    }

    fn receive(&mut self, choice: u8, bytes: &[u8]) {
        let now = self.now;
        let link = self.link(choice);
        if let Some(conn) = link.wanted.filter(|_| link.connection.is_some()) {
            self.client.handle_input(now, conn, bytes);
            self.settle();
        }
    }

    /// The server reads up to `length` bytes and answers.
    fn serve(&mut self, choice: u8, length: usize) {
        let now = server_time(self.now);
        let link = self.link(choice);
        let (Some(conn), Some(connection)) = (link.wanted, link.connection) else {
            return;
        };
        link.room = length;
        self.client.handle_writable(conn);
        self.drain();
        let link = &mut self.links[place(choice)];
        let mut replies = BytesMut::new();
        let _progress = self.servers[link.server].handle_input(
            now,
            connection,
            &mut link.requests,
            &mut replies,
        );
        self.receive(choice, &replies);
    }

    /// Polls until there is nothing more to do, including timeouts that are due.
    fn settle(&mut self) {
        self.drain();
        // `poll` starts the rounds that have waited for busy nodes. If such a round is lost at once, the timer of the next waiter
        // is due. So each waiter may need a timeout of its own.
        for _ in 0..self.lives.waiters().max(1) {
            if self.client.poll_timeout().is_some_and(|at| at <= self.now) {
                self.client.handle_timeout(self.now);
                self.drain();
            }
        }
        let next = self.client.poll_timeout();
        assert!(
            next.is_none_or(|at| at > self.now),
            "{next:?} is due again at {:?}",
            self.now
        );
        self.lives.assert_leases(self.now);
        self.lives.assert_timer(next);
    }

    fn drain(&mut self) {
        loop {
            match self.client.poll() {
                Output::Connect(conn) => {
                    let wanted = &mut self.links[conn.node().index()].wanted;
                    assert_eq!(wanted.replace(conn), None, "{conn:?} is one too many");
                }
                Output::Disconnect(conn) => {
                    let link = &mut self.links[conn.node().index()];
                    assert_eq!(link.wanted.take(), Some(conn), "not connected");
                    link.drop_transport(&mut self.servers);
                }
                Output::Event(event) => {
                    self.assert_in_step(&event);
                    self.lives.on_event(self.now, &event);
                }
                Output::Probe(_) => {}
                Output::Sleep(_) => return,
                Output::Write(conn) => self.write(conn),
            }
        }
    }

    /// Writes as many bytes as the connection accepts.
    fn write(&mut self, conn: Conn) {
        let link = &mut self.links[conn.node().index()];
        assert_eq!(link.wanted, Some(conn), "bytes for an old connection");
        assert!(link.connection.is_some(), "bytes for {conn:?}, unconnected");
        let Ok(()) = self.client.write(conn, |bytes| {
            assert!(bytes.len() <= UNWRITTEN, "{} bytes wait", bytes.len());
            let taken = bytes.len().min(link.room);
            link.requests.extend_from_slice(&bytes[..taken]);
            link.room -= taken;
            Ok::<_, Infallible>(taken)
        });
    }

    /// Checks that no connection ends because of a wrong reply, unless the fuzzer has sent one.
    fn assert_in_step(&self, event: &Event) {
        if let Event::Node(NodeChange {
            node,
            problem: Some(Problem::Disconnected(reason)),
            ..
        }) = event
            && !self.links[node.index()].forged
        {
            assert!(!reason.contains("reply"), "{node}: {reason}");
        }
    }

    /// Closes and waits. The nodes do not answer any more.
    fn finish(mut self) {
        if !self.lives.is_closed() {
            self.client
                .close(self.now, self.now + Duration::from_secs(100));
            self.lives.closing();
            self.settle();
        }
        for _ in 0..1_000 {
            let Some(at) = self.client.poll_timeout() else {
                break;
            };
            self.now = at;
            self.settle();
        }
        assert_eq!(self.client.poll_timeout(), None, "never comes to rest");
        let left = self.links.iter().find_map(|link| link.wanted);
        assert_eq!(left, None, "a transport is left");
        self.lives.assert_ended();
    }

    fn link(&mut self, choice: u8) -> &mut Link {
        &mut self.links[place(choice)]
    }
}

impl Link {
    fn drop_transport(&mut self, servers: &mut [Node]) {
        if let Some(connection) = self.connection.take() {
            servers[self.server].disconnect(connection);
        }
        self.requests.clear();
        self.room = 0;
    }
}

fn place(choice: u8) -> usize {
    usize::from(choice) % NODES
}

/// The address of a server in the cluster. The port modulo [`NODES`] is the index of the server.
fn endpoint(choice: u8) -> Endpoint {
    Endpoint::new("10.0.0.1", 6_000 + place(choice) as u16)
}

fn server_time(now: Instant) -> ServerTime {
    ServerTime::from_micros(1_700_000_000_000_000 + now.as_nanos() / 1_000)
}
