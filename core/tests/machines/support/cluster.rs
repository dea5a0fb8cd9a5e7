//! A client of a cluster. Tests read and write its bytes.

use std::collections::{BTreeMap, BTreeSet};

use quorlock_core::{
    AcquireRequest, ClusterConfig, Config, Conn, CoreClient, Endpoint, Event, Fairness, Fencing,
    Instant, LockId, NodeId, Output, Problem, Replication, RestartCheck, Ttl, Wait,
};

use super::wire::{HELLO, Outputs, RUN, info, written};
use super::{CLIENT_ID, at, millis};

pub(crate) const SLOTS: &str = "*2\r\n$7\r\nCLUSTER\r\n$5\r\nSLOTS\r\n";
pub(crate) const ASKING: &str = "*1\r\n$6\r\nASKING\r\n";
/// The reply of a successful script.
pub(crate) const DONE: &str = "*3\r\n:1\r\n:0\r\n:1\r\n";
/// The slot of `foo`.
pub(crate) const FOO: u16 = 12_182;

/// What the client wants for a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wants {
    Connect(NodeId),
    Disconnect(NodeId),
}

pub(crate) struct World {
    pub(crate) client: CoreClient,
    /// The last connection that the client has asked for, for each node.
    conns: BTreeMap<NodeId, Conn>,
    /// The hosts that have completed a handshake.
    known: BTreeSet<String>,
    wants: Vec<Wants>,
    outputs: Outputs,
    pub(crate) now: Instant,
    /// The reply of nodes to the test call of `WAIT` in the handshake.
    trial: &'static str,
}

impl World {
    pub(crate) fn new(seeds: &[&str]) -> Self {
        Self::with(Self::config(seeds), "")
    }

    pub(crate) fn config(seeds: &[&str]) -> Config {
        let seeds = seeds.iter().map(|host| Endpoint::new(*host, 1));
        Config {
            restart_check: RestartCheck::Off,
            fencing: Fencing::Off,
            ..Config::of_cluster(ClusterConfig::new(seeds), CLIENT_ID, 1)
        }
    }

    pub(crate) fn with(config: Config, trial: &'static str) -> Self {
        let now = Instant::ORIGIN;
        let client = CoreClient::new(config, now).unwrap();
        Self {
            client,
            conns: BTreeMap::new(),
            known: BTreeSet::new(),
            wants: Vec::new(),
            outputs: Outputs::default(),
            now,
            trial,
        }
    }

    /// A cluster of `a`, which owns the lower half of the slots, and `b`. The client knows both.
    pub(crate) fn halves() -> Self {
        Self::new(&["a"]).found()
    }

    /// As [`halves`](Self::halves), with replicas. `trial` is the reply of nodes to the test call of `WAIT`.
    pub(crate) fn halves_with(replication: Replication, trial: &'static str) -> Self {
        let config = Config {
            replication: Some(replication),
            ..Self::config(&["a"])
        };
        Self::with(config, trial).found()
    }

    /// As [`halves`](Self::halves), with a fair queue.
    pub(crate) fn fair_halves() -> Self {
        let place_ttl = millis(1_000);
        let config = Config {
            fairness: Fairness::Queue { place_ttl },
            ..Self::config(&["a"])
        };
        Self::with(config, "").found()
    }

    /// Lets a client with the seed `a` find the cluster of [`halves`](Self::halves).
    pub(crate) fn found(mut self) -> Self {
        self.connect("a");
        self.tell_slots("a", &[(0, 8_191, "a"), (8_192, 16_383, "b")]);
        self.connect("b");
        self.settle();
        self
    }

    /// Answers one more request for the slot map, without changes.
    pub(crate) fn settle(&mut self) {
        self.to(1_000);
        let asked: Vec<_> = self.client.nodes().iter().collect();
        for node in asked {
            let host = self.client.endpoint(node).unwrap().host.clone();
            if self.sent(&host).contains(SLOTS) {
                self.tell_slots(&host, &[(0, 8_191, "a"), (8_192, 16_383, "b")]);
            }
        }
        self.events();
    }

    /// The node that the client asks for the slot map now.
    pub(crate) fn asker(&mut self) -> Option<&'static str> {
        let asked = |host: &&str| self.sent(host).contains(SLOTS);
        ["a", "b"].into_iter().find(asked)
    }

    pub(crate) fn find(&self, host: &str) -> Option<NodeId> {
        let named = |node: &NodeId| &*self.client.endpoint(*node).unwrap().host == host;
        self.client.nodes().iter().find(named)
    }

    pub(crate) fn node(&self, host: &str) -> NodeId {
        self.find(host).unwrap_or_else(|| panic!("no node {host}"))
    }

    /// What the client has wanted since the last call.
    pub(crate) fn wants(&mut self) -> Vec<Wants> {
        self.take_actions();
        core::mem::take(&mut self.wants)
    }

    fn take_actions(&mut self) {
        while let Some(output) = self.outputs.connection(&mut self.client) {
            self.wants.push(match output {
                Output::Connect(conn) => {
                    self.conns.insert(conn.node(), conn);
                    Wants::Connect(conn.node())
                }
                Output::Disconnect(conn) => Wants::Disconnect(conn.node()),
                _ => continue,
            });
        }
    }

    /// The last connection to a node that the client has asked for.
    pub(crate) fn conn(&mut self, host: &str) -> Conn {
        self.take_actions();
        let node = self.node(host);
        self.conns[&node]
    }

    /// The connection to a node breaks.
    pub(crate) fn break_off(&mut self, host: &str) {
        let conn = self.conn(host);
        self.client.handle_disconnected(self.now, conn, "killed");
    }

    pub(crate) fn events(&mut self) -> Vec<Event> {
        self.outputs.events(&mut self.client)
    }

    pub(crate) fn to(&mut self, millis: u64) {
        self.now = at(millis);
        self.client.handle_timeout(self.now);
    }

    /// Connects a node, and answers its handshake, except for `CLIENT KILL`.
    pub(crate) fn handshake(&mut self, host: &str, info: &str) {
        let conn = self.conn(host);
        self.client.handle_connected(self.now, conn);
        assert!(self.sent(host).contains("HELLO"));
        self.receive(host, HELLO);
        self.sent(host);
        self.receive(host, info);
        self.receive(host, self.trial);
    }

    pub(crate) fn connect(&mut self, host: &str) {
        let conn = self.conn(host);
        self.handshake(host, &info(RUN));
        if !self.known.insert(host.to_owned()) {
            assert!(self.sent(host).contains("KILL"));
            self.receive(host, ":1\r\n");
        }
        // a seed waits for the first map; these keys are in both halves of the slots
        let has_map = [b"bar", b"foo"]
            .iter()
            .any(|key| self.client.voters(*key).is_some());
        let expected = (!has_map).then_some(Problem::Connecting);
        assert_eq!(self.client.problem(self.now, conn.node()), expected);
    }

    pub(crate) fn sent(&mut self, host: &str) -> String {
        let conn = self.conn(host);
        written(&mut self.client, conn)
    }

    pub(crate) fn receive(&mut self, host: &str, bytes: &str) {
        let conn = self.conn(host);
        self.client.handle_input(self.now, conn, bytes.as_bytes());
        self.take_actions();
    }

    /// The reply to `CLUSTER SLOTS`.
    pub(crate) fn tell_slots(&mut self, host: &str, ranges: &[(u16, u16, &str)]) {
        // the client asks when its pause is over
        self.client.handle_timeout(self.now);
        self.sent(host);
        self.receive(host, &Self::slots(ranges));
    }

    pub(crate) fn slots(ranges: &[(u16, u16, &str)]) -> String {
        let entry = |(first, last, host): &(u16, u16, &str)| {
            let len = host.len();
            format!("*3\r\n:{first}\r\n:{last}\r\n*3\r\n${len}\r\n{host}\r\n:1\r\n$2\r\nid\r\n")
        };
        let entries: String = ranges.iter().map(entry).collect();
        format!("*{}\r\n{entries}", ranges.len())
    }

    pub(crate) fn acquire(&mut self, key: &'static str, wait: Wait) -> LockId {
        let ttl = Ttl::new(millis(10_000)).unwrap();
        let request = AcquireRequest {
            wait,
            auto_extend: false,
            ..AcquireRequest::new(key, ttl)
        };
        self.client.acquire(self.now, request).unwrap()
    }

    /// The owner in a command.
    pub(crate) fn owner(command: &str) -> String {
        let mut behind = command.split("\r\n").skip_while(|word| *word != "foo");
        behind.nth(2).unwrap().to_owned()
    }

    pub(crate) fn moved(to: &str) -> String {
        format!("-MOVED {FOO} {to}:1\r\n")
    }

    pub(crate) fn ask(to: &str) -> String {
        format!("-ASK {FOO} {to}:1\r\n")
    }
}
