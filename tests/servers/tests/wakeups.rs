//! Clients with random connection faults hand a lock over many times, in virtual time. No wake-up may be lost.
//!
//! Holders renew their long leases, so no timer helps: if a waiter misses a message, the lock stays free for many seconds.
#![allow(
    clippy::cast_possible_truncation,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    missing_docs,
    reason = "tests"
)]

use core::cmp::Reverse;
use core::time::Duration;
use std::collections::{BTreeMap, BinaryHeap};
use std::env;

use bytes::BytesMut;
use fastrand::Rng;
use quorlock_core::{
    AcquireRequest, Config, Conn, CoreClient, Event, Instant, Keys, LockId, NodeConfig, Output,
    RestartCheck, Ttl, Wait,
};
use quorlock_embedded::{ConnectionId, Incarnation, Node, ServerConfig, ServerTime};
use quorlock_tests::deployment::client_id;

/// A debug build is about ten times slower.
const HAND_OVERS: u64 = if cfg!(debug_assertions) {
    4_000
} else {
    100_000
};

/// `QUORLOCK_HAND_OVERS` sets another number, `QUORLOCK_SEED` another seed.
fn number(variable: &str, usual: u64) -> u64 {
    env::var(variable).map_or(usual, |text| text.parse().expect("a number"))
}

#[test]
fn no_wake_up_is_lost_in_many_hand_overs_with_random_cuts() {
    run(&[&["job"]]);
}

#[test]
fn no_wake_up_is_lost_where_several_keys_are_wanted() {
    run(&[&["job", "stock"]]);
}

#[test]
fn no_wake_up_is_lost_where_some_want_one_key_and_some_want_several() {
    run(&[&["job"], &["invoice", "job"], &["job", "stock"]]);
}

fn run(choice: Choice) {
    let wanted = number("QUORLOCK_HAND_OVERS", HAND_OVERS);
    let mut world = World::new(number("QUORLOCK_SEED", 1), choice);
    let told = world.run(wanted);
    println!("{told:#?}");
    // without these events, the run would prove nothing
    assert!(told.cuts * 200 > wanted, "only {} cuts", told.cuts);
    assert!(
        told.messages * 10 > wanted,
        "only {} messages",
        told.messages
    );
    let between = told.between_clients;
    assert!(
        between * 20 > wanted,
        "only {between} handovers between clients"
    );
}

const CLIENTS: usize = 4;
const WAITERS: usize = 3;
const NODES: usize = 5;
const EPOCH_MICROS: u64 = 1_700_000_000_000_000;
/// The sets of keys that a waiter may want. All of them share a key, so only one waiter has its lock at a time.
type Choice = &'static [&'static [&'static str]];
/// In ns. If a lock is free for longer, a wake-up was lost. A lease is a hundred times as long, connections are back after 60 ms,
/// and a pause between two rounds is 200 ms at most.
const LONGEST_GAP: u64 = 300_000_000;
const TTL: Duration = Duration::from_secs(30);
/// Connections break in bursts. Between them, only messages wake waiters.
const QUIET: u64 = 800_000_000;
const BURST: u64 = 20;

/// Counts of a run.
#[derive(Debug, Default)]
struct Told {
    handovers: u64,
    between_clients: u64,
    cuts: u64,
    messages: u64,
    /// In ns of virtual time.
    longest_gap: u64,
}

enum What {
    Connected(usize, Conn),
    Cut,
    Finish(usize, LockId),
    Timer(usize),
    ToClient(usize, Conn, BytesMut),
    ToNode(usize, ConnectionId, BytesMut),
}

/// A connection with both of its ends.
#[derive(Default)]
struct Link {
    /// The client's name for it. Bytes of an older connection still reach the client.
    conn: Option<Conn>,
    up: bool,
    id: Option<ConnectionId>,
    /// When the last bytes arrive, in each direction. Bytes keep their order.
    to_node: u64,
    to_client: u64,
}

struct World {
    random: Rng,
    choice: Choice,
    now: u64,
    queue: BinaryHeap<Reverse<(u64, u64)>>,
    events: BTreeMap<u64, What>,
    count: u64,
    clients: Vec<CoreClient>,
    timers: Vec<Option<u64>>,
    links: Vec<Vec<Link>>,
    nodes: Vec<Node>,
    /// Requests that have not arrived completely.
    inputs: Vec<BTreeMap<ConnectionId, BytesMut>>,
    holder: Option<usize>,
    last_holder: usize,
    free_since: u64,
    told: Told,
}

impl World {
    fn new(seed: u64, choice: Choice) -> Self {
        let now = ServerTime::from_micros(EPOCH_MICROS);
        let node = |index| {
            let settings = ServerConfig {
                run_id: Incarnation::from_seed(index),
                ..ServerConfig::default()
            };
            Node::new(settings, now)
        };
        let client = |index: usize| {
            let nodes = (0..NODES).map(|node| NodeConfig::new(node.to_string()));
            let mut config = Config::new(nodes, client_id(index as u32), seed ^ index as u64);
            config.restart_check = RestartCheck::Off;
            config.max_ttl = Ttl::new(TTL).expect("a lease");
            config.max_handovers = 4;
            config.timing.reconnect.longest = Duration::from_millis(50);
            CoreClient::new(config, Instant::ORIGIN).expect("a configuration that can work")
        };
        Self {
            random: Rng::with_seed(seed),
            choice,
            now: 0,
            queue: BinaryHeap::new(),
            events: BTreeMap::new(),
            count: 0,
            clients: (0..CLIENTS).map(client).collect(),
            timers: vec![None; CLIENTS],
            links: (0..CLIENTS)
                .map(|_| (0..NODES).map(|_| Link::default()).collect())
                .collect(),
            nodes: (0..NODES as u64).map(node).collect(),
            inputs: (0..NODES).map(|_| BTreeMap::new()).collect(),
            holder: None,
            last_holder: 0,
            free_since: 0,
            told: Told::default(),
        }
    }

    /// Runs until the lock has been handed over this often. Panics if two waiters hold it, or if it is free for too long.
    fn run(&mut self, handovers: u64) -> &Told {
        for client in 0..CLIENTS {
            for _ in 0..WAITERS {
                self.want(client);
            }
            self.settle(client);
        }
        self.at(QUIET, What::Cut);
        while self.told.handovers < handovers {
            let Reverse((at, number)) = self.queue.pop().expect("something to do");
            self.now = at;
            let what = self
                .events
                .remove(&number)
                .expect("each number in the queue has its event");
            self.happen(what);
            let gap = self.now - self.free_since;
            if self.holder.is_none() {
                assert!(
                    gap < LONGEST_GAP,
                    "nobody holds the lock at {} ns: {:#?}",
                    self.now,
                    self.told
                );
                self.told.longest_gap = self.told.longest_gap.max(gap);
            }
        }
        &self.told
    }

    fn at(&mut self, at: u64, what: What) {
        self.count += 1;
        self.queue.push(Reverse((at, self.count)));
        self.events.insert(self.count, what);
    }

    fn happen(&mut self, what: What) {
        let now = Instant::since_origin(Duration::from_nanos(self.now));
        match what {
            What::Connected(client, conn) => {
                let link = &mut self.links[client][conn.node().index()];
                link.up |= link.conn == Some(conn);
                self.clients[client].handle_connected(now, conn);
                self.settle(client);
            }
            What::Cut => {
                self.cut();
                let quiet = self.told.cuts.is_multiple_of(BURST);
                let pause = if quiet {
                    QUIET
                } else {
                    self.random.u64(0..2_000_000)
                };
                self.at(self.now + pause, What::Cut);
            }
            What::Finish(client, lock) => {
                self.holder = None;
                self.free_since = self.now;
                if self.random.bool() {
                    self.clients[client].cancel(now, lock);
                } else {
                    self.clients[client].release(now, lock).expect("it is held");
                }
                self.want(client);
                self.settle(client);
            }
            What::Timer(client) => {
                if self.timers[client] == Some(self.now) {
                    self.timers[client] = None;
                    self.clients[client].handle_timeout(now);
                    self.settle(client);
                }
            }
            What::ToClient(client, conn, bytes) => {
                self.clients[client].handle_input(now, conn, &bytes);
                self.settle(client);
            }
            What::ToNode(node, connection, bytes) => self.serve(node, connection, &bytes),
        }
    }

    /// Adds a waiter.
    fn want(&mut self, client: usize) {
        let keys = self.choice[self.random.usize(0..self.choice.len())];
        let keys = Keys::new(keys.iter().copied()).expect("keys that differ");
        let request = AcquireRequest {
            wait: Wait::Forever,
            ..AcquireRequest::all(keys, Ttl::new(TTL).expect("a lease"))
        };
        let now = Instant::since_origin(Duration::from_nanos(self.now));
        self.clients[client]
            .acquire(now, request)
            .expect("room for a lock");
    }

    /// Polls a client until it has nothing more to do.
    fn settle(&mut self, client: usize) {
        let next = loop {
            match self.clients[client].poll() {
                Output::Connect(conn) => self.connect(client, conn),
                Output::Disconnect(conn) => self.hang_up(client, conn.node().index()),
                Output::Event(event) => self.hear(client, &event),
                Output::Probe(_) => {}
                Output::Sleep(next) => break next,
                Output::Write(conn) => self.write(client, conn),
            }
        };
        if let Some(next) = next {
            let next = next.as_nanos().max(self.now);
            if self.timers[client].is_none_or(|set| next < set) {
                self.timers[client] = Some(next);
                self.at(next, What::Timer(client));
            }
        }
    }

    fn write(&mut self, client: usize, conn: Conn) {
        let mut out = BytesMut::new();
        let Ok(()) = self.clients[client].write(conn, |bytes| {
            out.extend_from_slice(bytes);
            Ok::<_, !>(bytes.len())
        });
        let (node, delay) = (conn.node().index(), self.delay());
        let link = &mut self.links[client][node];
        link.to_node = link.to_node.max(self.now + delay);
        let (at, connection) = (link.to_node, link.id.expect("it is up"));
        self.at(at, What::ToNode(node, connection, out));
    }

    fn hear(&mut self, client: usize, event: &Event) {
        match event {
            Event::Acquired(acquired) => {
                assert_eq!(self.holder, None, "held twice at {} ns", self.now);
                self.holder = Some(client);
                self.told.handovers += 1;
                self.told.between_clients += u64::from(client != self.last_holder);
                self.last_holder = client;
                let hold = self.random.u64(0..400_000);
                self.at(self.now + hold, What::Finish(client, acquired.lock));
            }
            Event::AcquireFailed(_) | Event::Closed(_) | Event::Inspected(_) | Event::Lost(_) => {
                panic!("{event:?}")
            }
            Event::ExtendFailed(_) | Event::Extended(_) | Event::Node(_) | Event::Released(_) => {}
        }
    }

    fn serve(&mut self, node: usize, connection: ConnectionId, bytes: &BytesMut) {
        let now = ServerTime::from_micros(EPOCH_MICROS + self.now / 1_000);
        let input = self.inputs[node].entry(connection).or_default();
        input.extend_from_slice(bytes);
        let mut out = BytesMut::new();
        self.nodes[node].handle_input(now, connection, input, &mut out);
        self.deliver(node, connection, out);
        while let Some((listener, message)) = self.nodes[node].poll_push() {
            self.told.messages += 1;
            self.deliver(node, listener, message);
        }
        while self.nodes[node].poll_closed().is_some() {}
    }

    /// Sends the output of a node to its client, if that is still connected.
    fn deliver(&mut self, node: usize, connection: ConnectionId, bytes: BytesMut) {
        let open = |links: &Vec<Link>| links[node].id == Some(connection);
        let Some(client) = self.links.iter().position(open) else {
            return;
        };
        if !bytes.is_empty() {
            let delay = self.delay();
            let link = &mut self.links[client][node];
            link.to_client = link.to_client.max(self.now + delay);
            let (at, conn) = (link.to_client, link.conn.expect("it is up"));
            self.at(at, What::ToClient(client, conn, bytes));
        }
    }

    fn connect(&mut self, client: usize, conn: Conn) {
        let node = conn.node().index();
        self.links[client][node] = Link {
            conn: Some(conn),
            id: Some(self.nodes[node].connect().expect("room for a connection")),
            ..Link::default()
        };
        let delay = self.delay();
        self.at(self.now + delay, What::Connected(client, conn));
    }

    /// The client's end is gone. The node still executes what it has received, unless the connection is killed.
    fn hang_up(&mut self, client: usize, node: usize) {
        self.links[client][node] = Link::default();
    }

    /// Breaks a connection. Bytes on their way to the node are lost or arrive.
    fn cut(&mut self) {
        let (client, node) = (self.random.usize(0..CLIENTS), self.random.usize(0..NODES));
        self.told.cuts += 1;
        let Link {
            up: true,
            id: Some(connection),
            conn: Some(conn),
            ..
        } = self.links[client][node]
        else {
            return;
        };
        self.hang_up(client, node);
        if self.random.bool() {
            self.nodes[node].disconnect(connection);
        }
        let now = Instant::since_origin(Duration::from_nanos(self.now));
        self.clients[client].handle_disconnected(now, conn, "cut");
        self.settle(client);
    }

    /// A random delay in ns, in most cases a short one.
    fn delay(&mut self) -> u64 {
        let longest = if self.random.u8(..20) == 0 {
            3_000_000
        } else {
            100_000
        };
        self.random.u64(0..longest)
    }
}
