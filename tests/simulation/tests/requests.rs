//! Clients send every kind of request at random, to nodes in memory and over connections that are slow now and then.
//!
//! The simulation in `src` is about nodes and networks that fail. Here nothing fails, so callers can count on more: each request is
//! answered, no lock is lost, no lock stays free while a client waits for it, and no key is left in the end.
//!
//! ```text
//! QUORLOCK_SEED=42 cargo test -p quorlock-simulation --test requests     repeats one run
//! QUORLOCK_SEEDS=10000 cargo test --release -p quorlock-simulation --test requests
//! ```
#![allow(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "tests"
)]

use core::time::Duration;
use std::collections::BTreeMap;
use std::collections::btree_map::OccupiedEntry;

use fastrand::Rng;
use quorlock_core::event::Acquired;
use quorlock_core::{
    AcquireRequest, ClientId, Config, Conn, CoreClient, Detached, Event, Fairness, Fencing,
    FencingToken, Instant, Keys, LockId, NodeConfig, Output, Ttl, Wait,
};
use quorlock_embedded::{Incarnation, MemoryConnection, MemoryNode, ServerTime};
use quorlock_simulation::sweep::seeds;

/// All times are in µs.
const MS: u64 = 1_000;
const SECOND: u64 = 1_000 * MS;

/// When the last new requests start, and when everything must be over.
const LAST_REQUEST: u64 = 20 * SECOND;
const END: u64 = LAST_REQUEST + 15 * SECOND;

const LEASE: u64 = SECOND;

/// The longest time for which a lock may be free while a client waits for it. If a message is missing, the client asks again before the
/// lease of the last owner would end.
const FREE: u64 = LEASE;

enum Step {
    Acquire(usize),
    Adopt(usize, usize),
    Connected(usize, Conn),
    End(usize, LockId),
    Received(usize, Conn, Vec<u8>),
    Sent(usize, Conn, Vec<u8>),
}

struct Link {
    connection: MemoryConnection,
    /// When the last bytes in each direction arrive: to the node, and to the client.
    last: [u64; 2],
}

struct Hold {
    keys: Keys,
    former: Detached,
}

/// A lock that its client has left to one of two others.
struct Ticket {
    key: &'static str,
    former: Detached,
    until: u64,
    unanswered: u32,
    is_used: bool,
}

struct World {
    rng: Rng,
    now: u64,
    steps: BTreeMap<(u64, usize), Step>,
    scheduled: usize,
    nodes: Vec<MemoryNode>,
    clients: Vec<CoreClient>,
    timeouts: Vec<u64>,
    links: BTreeMap<(usize, Conn), Link>,
    is_fair: bool,
    requests: BTreeMap<(usize, u64), AcquireRequest>,
    holds: BTreeMap<(usize, u64), Hold>,
    tickets: Vec<Ticket>,
    /// Until when the jobs under these keys are done.
    done_until: BTreeMap<&'static str, u64>,
    /// Since when these keys are free although a client waits for them.
    free_since: BTreeMap<&'static str, u64>,
    tokens: BTreeMap<&'static str, u64>,
    grants: u64,
}

fn at(micros: u64) -> Instant {
    Instant::since_origin(Duration::from_micros(micros))
}

fn server_time(micros: u64) -> ServerTime {
    ServerTime::from_micros(1_700_000_000 * SECOND + micros)
}

fn names(keys: &Keys) -> impl Iterator<Item = &'static str> {
    ["a", "b"]
        .into_iter()
        .filter(|name| keys.iter().any(|key| key == name))
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let count = [1, 3, 3, 5][rng.usize(..4)];
        let node = |index| {
            let run_id = Incarnation::from_seed(index);
            let config = quorlock_embedded::ServerConfig {
                run_id,
                ..Default::default()
            };
            MemoryNode::new(config, server_time(0))
        };
        let is_fair = rng.u8(..4) == 0;
        let (has_tokens, max_handovers) = (rng.bool(), [0, 1, 16][rng.usize(..3)]);
        let clients = (0..rng.usize(2..5)).map(|_| {
            let id = ClientId::from_random([(); 16].map(|()| rng.u8(..)));
            let names = (0..count).map(|index| NodeConfig::new(index.to_string()));
            let mut config = Config::new(names, id, rng.u64(..));
            config.max_ttl = Ttl::from_millis(1_000);
            config.max_handovers = max_handovers;
            if is_fair {
                config.fairness = Fairness::QUEUE;
            }
            if !has_tokens {
                config.fencing = Fencing::Off;
            }
            CoreClient::new(config, at(0)).unwrap()
        });
        let clients: Vec<_> = clients.collect();
        let mut world = Self {
            now: 0,
            steps: BTreeMap::new(),
            scheduled: 0,
            nodes: (0..count).map(node).collect(),
            timeouts: vec![0; clients.len()],
            clients,
            links: BTreeMap::new(),
            is_fair,
            requests: BTreeMap::new(),
            holds: BTreeMap::new(),
            tickets: Vec::new(),
            done_until: BTreeMap::new(),
            free_since: BTreeMap::new(),
            tokens: BTreeMap::new(),
            grants: 0,
            rng,
        };
        for client in 0..world.clients.len() {
            world.schedule(10 * MS, Step::Acquire(client));
            world.schedule(20 * MS, Step::Acquire(client));
        }
        world
    }

    fn schedule(&mut self, after: u64, step: Step) {
        self.scheduled += 1;
        self.steps.insert((self.now + after, self.scheduled), step);
    }

    fn run(&mut self) {
        while self.now < END {
            let client = (0..self.clients.len()).min_by_key(|client| self.timeouts[*client]);
            let client = client.unwrap();
            let timeout = self.timeouts[client];
            let step = self
                .steps
                .first_entry()
                .filter(|step| step.key().0 <= timeout);
            let at_step = step.as_ref().map_or(timeout, |step| step.key().0);
            let step = step.map(OccupiedEntry::remove);
            self.now = self.now.max(at_step);
            for node in &self.nodes {
                node.set_now(server_time(self.now));
            }
            if let Some(step) = step {
                self.carry_out(step);
            } else {
                self.clients[client].handle_timeout(at(self.now));
                self.poll(client);
            }
            self.check_free_locks();
            self.check_keys_are_gone();
        }
        assert!(self.requests.is_empty(), "no answer to {:?}", self.requests);
        assert!(self.holds.is_empty(), "a lock is still held");
    }

    /// If no client holds or wants a lock and no message is on its way, only marks and tickets may have keys.
    fn check_keys_are_gone(&self) {
        let mut steps = self.steps.values();
        let is_quiet = steps.all(|it| matches!(it, Step::Acquire(_)));
        if !(self.holds.is_empty() && self.requests.is_empty() && is_quiet) {
            return;
        }
        for key in ["a", "b"] {
            let is_done = self
                .done_until
                .get(key)
                .is_some_and(|it| *it + 100 * MS > self.now);
            if is_done || self.has_ticket(key) {
                continue;
            }
            for node in &self.nodes {
                let exists = node
                    .connect()
                    .unwrap()
                    .call(&[b"EXISTS", key.as_bytes()])
                    .unwrap();
                assert_eq!(
                    exists.value(),
                    quorlock_resp::Value::Integer(0),
                    "{key} is left"
                );
            }
        }
    }

    /// Whether the key of a ticket that no client has adopted may still exist.
    fn has_ticket(&self, key: &str) -> bool {
        let mut tickets = self.tickets.iter();
        tickets.any(|it| it.key == key && !it.is_used && it.until + LEASE > self.now)
    }

    fn carry_out(&mut self, step: Step) {
        let now = at(self.now);
        let client = match step {
            Step::Acquire(client) => {
                self.acquire(client);
                client
            }
            Step::Adopt(client, ticket) => {
                let Ticket { key, former, .. } = self.tickets[ticket];
                let request = AcquireRequest {
                    adopts: Some(former),
                    user_data: ticket as u64,
                    wait: Wait::Until(at(self.now + SECOND)),
                    ..AcquireRequest::new(key, Ttl::from_millis(1_000))
                };
                self.request(client, request);
                client
            }
            Step::Connected(client, conn) => {
                let connection = self.nodes[conn.node().index()].connect().unwrap();
                let last = [self.now; 2];
                self.links.insert((client, conn), Link { connection, last });
                self.clients[client].handle_connected(now, conn);
                client
            }
            Step::End(client, lock) => {
                self.end(client, lock);
                client
            }
            Step::Received(client, conn, bytes) => {
                self.clients[client].handle_input(now, conn, &bytes);
                client
            }
            Step::Sent(client, conn, bytes) => {
                self.links
                    .get_mut(&(client, conn))
                    .unwrap()
                    .connection
                    .send(&bytes);
                self.collect_answers();
                return;
            }
        };
        self.poll(client);
    }

    fn acquire(&mut self, client: usize) {
        if self.now > LAST_REQUEST {
            return;
        }
        let keys = match self.rng.u8(..5) {
            0 if !self.is_fair => &["a", "b"][..],
            0 | 1 => &["b"],
            _ => &["a"],
        };
        let wait = match self.rng.u8(..4) {
            0 => Wait::Try,
            1 => Wait::Until(at(self.now + self.rng.u64(10 * MS..3 * SECOND))),
            _ => Wait::Forever,
        };
        let keys = Keys::new(keys.iter().copied()).unwrap();
        let request = AcquireRequest {
            wait,
            ..AcquireRequest::all(keys, Ttl::from_millis(1_000))
        };
        self.request(client, request);
    }

    fn request(&mut self, client: usize, request: AcquireRequest) {
        let lock = self.clients[client]
            .acquire(at(self.now), request.clone())
            .unwrap();
        self.requests.insert((client, lock.to_bits()), request);
    }

    fn poll(&mut self, client: usize) {
        loop {
            match self.clients[client].poll() {
                Output::Connect(conn) => self.schedule(MS, Step::Connected(client, conn)),
                Output::Event(event) => self.handle(client, event),
                Output::Write(conn) => {
                    let mut bytes = Vec::new();
                    let Ok(()) = self.clients[client].write(conn, |part| {
                        bytes.extend_from_slice(part);
                        Ok::<_, !>(part.len())
                    });
                    let delay = self.delay((client, conn), 0);
                    self.schedule(delay, Step::Sent(client, conn, bytes));
                }
                Output::Sleep(until) => {
                    // a little later, so that time never stands still
                    let until = until.map_or(END, |until| until.as_nanos() / 1_000 + 1);
                    self.timeouts[client] = until;
                    return;
                }
                other @ (Output::Disconnect(_) | Output::Probe(_)) => panic!("{other:?}"),
            }
        }
    }

    /// How long bytes take on a connection. They stay in order.
    fn delay(&mut self, link: (usize, Conn), direction: usize) -> u64 {
        let longest = if self.rng.u8(..20) == 0 {
            30 * MS
        } else {
            2 * MS
        };
        let arrival = self.now + self.rng.u64(50..longest);
        let last = &mut self.links.get_mut(&link).unwrap().last[direction];
        *last = arrival.max(*last + 1);
        *last - self.now
    }

    /// Sends what the nodes have answered, and their messages.
    fn collect_answers(&mut self) {
        let answers = self
            .links
            .iter_mut()
            .map(|(link, it)| (*link, it.connection.receive()));
        let answers: Vec<_> = answers.filter(|(_, bytes)| !bytes.is_empty()).collect();
        for (link, bytes) in answers {
            let delay = self.delay(link, 1);
            self.schedule(delay, Step::Received(link.0, link.1, bytes.to_vec()));
        }
    }

    fn handle(&mut self, client: usize, event: Event) {
        match event {
            Event::Acquired(acquired) => self.acquired(client, &acquired),
            Event::AcquireFailed(failed) => {
                let request = self
                    .requests
                    .remove(&(client, failed.lock.to_bits()))
                    .unwrap();
                if request.adopts.is_some() {
                    self.answer_ticket(failed.user_data, false);
                } else {
                    let pause = self.rng.u64(MS..300 * MS);
                    self.schedule(pause, Step::Acquire(client));
                }
            }
            Event::Extended(_) | Event::Node(_) | Event::Released(_) => {}
            Event::Closed(_) | Event::ExtendFailed(_) | Event::Inspected(_) | Event::Lost(_) => {
                panic!("{event:?} although nothing fails")
            }
        }
    }

    fn acquired(&mut self, client: usize, acquired: &Acquired) {
        let id = (client, acquired.lock.to_bits());
        let request = self.requests.remove(&id).unwrap();
        self.grants += 1;
        for key in names(&request.keys) {
            let holder = self
                .holds
                .values()
                .find(|hold| names(&hold.keys).any(|it| it == key));
            assert!(holder.is_none(), "{key} has two holders");
            // the nodes know this time only roughly
            let done_until = self.done_until.get(key).copied().unwrap_or(0);
            assert!(self.now + 50 * MS > done_until, "the job {key} is done");
            let token = acquired.token.map_or(u64::MAX, FencingToken::get);
            let last = self.tokens.insert(key, token);
            assert!(
                acquired.token.is_none() || last < Some(token),
                "{last:?} {token}"
            );
            let others = self.tickets.iter().enumerate().filter(|(index, ticket)| {
                let is_ours = request.adopts.is_some() && *index as u64 == request.user_data;
                ticket.key == key && !ticket.is_used && !is_ours
            });
            for (_, ticket) in others {
                assert!(
                    self.now + 50 * MS > ticket.until,
                    "{key} belongs to a ticket"
                );
            }
        }
        if request.adopts.is_some() {
            self.answer_ticket(request.user_data, true);
        }
        let (owner, token) = (acquired.owner, acquired.token);
        let former = Detached { owner, token };
        self.holds.insert(
            id,
            Hold {
                keys: request.keys,
                former,
            },
        );
        let longest = if self.now < LAST_REQUEST && self.rng.u8(..5) == 0 {
            3 * SECOND
        } else {
            100 * MS
        };
        let held_for = self.rng.u64(100..longest);
        self.schedule(held_for, Step::End(client, acquired.lock));
    }

    fn answer_ticket(&mut self, index: u64, is_used: bool) {
        let ticket = &mut self.tickets[usize::try_from(index).unwrap()];
        assert!(
            !(ticket.is_used && is_used),
            "two clients have adopted a lock"
        );
        ticket.is_used |= is_used;
        ticket.unanswered -= 1;
        let is_lost = ticket.unanswered == 0 && !ticket.is_used;
        assert!(
            !is_lost || self.now + 100 * MS > ticket.until,
            "no client has adopted the lock"
        );
    }

    /// Releases, finishes, detaches or cancels a lock, and acquires another one later.
    fn end(&mut self, client: usize, lock: LockId) {
        let now = at(self.now);
        let Hold { keys, former } = self.holds.remove(&(client, lock.to_bits())).unwrap();
        let key = names(&keys).next().unwrap();
        let core = &mut self.clients[client];
        // after the last request, a lock must leave no mark and no ticket
        let is_over = self.now > LAST_REQUEST;
        match self.rng.u8(..10) {
            _ if is_over => core.release(now, lock).unwrap(),
            0 if keys.len() == 1 => {
                let span = LEASE + self.rng.u64(..SECOND);
                core.finish(now, lock, Duration::from_micros(span)).unwrap();
                self.done_until.insert(key, self.now + span);
            }
            1 | 2 if keys.len() == 1 => {
                core.detach(now, lock).unwrap();
                self.tickets.push(Ticket {
                    key,
                    former,
                    // a lease is renewed after a third of its length
                    until: self.now + LEASE / 2,
                    unanswered: 2,
                    is_used: false,
                });
                for _ in 0..2 {
                    let (to, after) =
                        (self.rng.usize(..self.clients.len()), self.rng.u64(..5 * MS));
                    self.schedule(after, Step::Adopt(to, self.tickets.len() - 1));
                }
            }
            3 => core.cancel(now, lock),
            _ => core.release(now, lock).unwrap(),
        }
        let pause = if self.rng.bool() { 50 * MS } else { SECOND };
        let pause = self.rng.u64(100..pause);
        self.schedule(pause, Step::Acquire(client));
    }

    fn check_free_locks(&mut self) {
        for key in ["a", "b"] {
            let now = self.now;
            let is_wanted = self.requests.values().any(|request| {
                let waits = request.wait != Wait::Try && request.adopts.is_none();
                waits && request.keys.len() == 1 && request.keys.first() == key
            });
            let is_held = self
                .holds
                .values()
                .any(|hold| names(&hold.keys).any(|it| it == key));
            let is_done = self.done_until.get(key).is_some_and(|until| *until > now);
            if is_held || is_done || self.has_ticket(key) || !is_wanted {
                self.free_since.remove(key);
                continue;
            }
            let since = *self.free_since.entry(key).or_insert(now);
            assert!(
                now - since < FREE,
                "{key} is free, and a client waits for it"
            );
        }
    }
}

#[test]
fn each_request_is_answered_as_promised() {
    let seeds = seeds(0, 40);
    let mut grants = 0;
    for seed in seeds.clone() {
        println!("QUORLOCK_SEED={seed}");
        let mut world = World::new(seed);
        world.run();
        grants += world.grants;
    }
    println!("{grants} grants");
    assert!(
        grants > 30 * (seeds.end - seeds.start),
        "too few locks were granted"
    );
}
