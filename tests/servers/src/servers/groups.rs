//! Several servers at once: independent ones, a Redis Cluster, or a primary with its replica and sentinels.

use core::assert_matches;
use core::net::SocketAddr;
use core::ops::Deref;
use core::time::Duration;
use std::thread;
use std::time::Instant;

use quorlock_resp::Value;

use super::{Options, Server};
use crate::connection::Connection;

/// Independent servers; a slice of [`Server`]s.
#[derive(Debug)]
pub struct Fleet {
    servers: Vec<Server>,
}

impl Fleet {
    /// Starts `count` plain servers in parallel.
    #[must_use]
    pub fn start(count: usize) -> Self {
        Self::start_with(count, &Options::new())
    }

    /// Starts `count` servers with the same options in parallel.
    #[must_use]
    pub fn start_with(count: usize, options: &Options) -> Self {
        Self::start_each(count, || Server::start(options))
    }

    /// Starts `count` servers in parallel. Clients with a restart check do not let them vote at first.
    #[must_use]
    pub fn start_young(count: usize, options: &Options) -> Self {
        Self::start_each(count, || Server::start_young(options))
    }

    fn start_each(count: usize, start: impl Fn() -> Server + Sync) -> Self {
        let servers = thread::scope(|scope| {
            let starts: Vec<_> = (0..count).map(|_| scope.spawn(&start)).collect();
            starts
                .into_iter()
                .map(|start| start.join().expect("a server of the fleet"))
                .collect()
        });
        Self { servers }
    }

    /// Their addresses, in order.
    #[must_use]
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.servers.iter().map(Server::address).collect()
    }

    /// Their URLs, in order.
    #[must_use]
    pub fn urls(&self) -> Vec<String> {
        self.servers.iter().map(Server::url).collect()
    }
}

impl Deref for Fleet {
    type Target = [Server];

    fn deref(&self) -> &[Server] {
        &self.servers
    }
}

/// The number of hash slots.
const SLOTS: usize = 16_384;

/// The number of primaries of a [`Cluster`]. It has as many replicas.
pub const PRIMARIES: usize = 3;

/// Three primaries, followed by their replicas in the same order; a slice of [`Server`]s.
#[derive(Debug)]
pub struct Cluster {
    fleet: Fleet,
}

impl Cluster {
    /// Starts the servers and gives each primary the same number of slots. Waits until all nodes agree and each replica has all
    /// data. The servers are new, so clients must switch their restart check off.
    #[must_use]
    pub fn start(plain: &Options) -> Self {
        // on a busy machine, a slow primary must not lose its slots
        Self::start_with_timeout(plain, Duration::from_secs(15))
    }

    /// As [`start`](Self::start), but a primary that does not answer for `node_timeout` is replaced by its replica.
    #[must_use]
    pub fn start_with_timeout(plain: &Options, node_timeout: Duration) -> Self {
        let options = plain.clone().with_line("cluster-enabled yes");
        let options =
            options.with_line(format!("cluster-node-timeout {}", node_timeout.as_millis()));
        let fleet = Fleet::start_young(2 * PRIMARIES, &options);
        let cluster = Self { fleet };
        let (primaries, replicas) = cluster.split_at(PRIMARIES);
        for (place, primary) in primaries.iter().enumerate() {
            let [first, end] = [place, place + 1].map(|place| place * SLOTS / PRIMARIES);
            let mut connection = Connection::to(primary);
            connection.order(&["CLUSTER", "SET-CONFIG-EPOCH", &(place + 1).to_string()]);
            connection.add_slots(first..end);
        }
        for server in &cluster[1..] {
            let port = server.port().to_string();
            Connection::to(&cluster[0]).order(&["CLUSTER", "MEET", "127.0.0.1", &port]);
        }
        cluster.agree("cluster_known_nodes", "6");
        for (primary, replica) in primaries.iter().zip(replicas) {
            let mut connection = Connection::to(replica);
            // the node may not know its primary yet
            await_that("a replica knows its primary", || {
                let reply = connection.call(&["CLUSTER", "REPLICATE", &node_id(primary)]);
                matches!(reply.value(), Value::Simple(_))
            });
        }
        for replica in replicas {
            await_that("a replica has caught up", || {
                replica.info("replication", "master_link_status") == "up"
            });
        }
        cluster.agree("cluster_slots_ok", "16384");
        cluster.agree("cluster_state", "ok");
        cluster
    }

    /// Moves a slot with its keys from one primary to another, as `redis-cli --cluster reshard` does. Calls `while_moving` after
    /// the move has begun, before it moves the keys.
    pub fn move_slot(&self, slot: u16, [from, to]: [usize; 2], while_moving: impl FnOnce()) {
        self.begin_move(slot, [from, to]);
        while_moving();
        self.move_keys(slot, [from, to]);
        let (slot, to_id) = (slot.to_string(), node_id(&self[to]));
        for place in [to, from] {
            Connection::to(&self[place]).order(&["CLUSTER", "SETSLOT", &slot, "NODE", &to_id]);
        }
    }

    /// The first step of [`move_slot`](Self::move_slot): tells both primaries that the slot moves.
    pub fn begin_move(&self, slot: u16, [from, to]: [usize; 2]) {
        for (place, state, other) in [(to, "IMPORTING", from), (from, "MIGRATING", to)] {
            let (slot, other) = (slot.to_string(), node_id(&self[other]));
            Connection::to(&self[place]).order(&["CLUSTER", "SETSLOT", &slot, state, &other]);
        }
    }

    /// The second step: moves all keys of the slot. The slot still belongs to the old primary.
    pub fn move_keys(&self, slot: u16, [from, to]: [usize; 2]) {
        let (slot, port) = (slot.to_string(), self[to].port().to_string());
        let mut source = Connection::to(&self[from]);
        loop {
            let keys = source.call(&["CLUSTER", "GETKEYSINSLOT", &slot, "100"]);
            let Value::Array(keys) = keys.value() else {
                panic!("no keys of the slot: {:?}", keys.value())
            };
            let mut command: Vec<Vec<u8>> =
                ["MIGRATE", "127.0.0.1", &port, "", "0", "5000", "KEYS"]
                    .map(|word| word.as_bytes().to_vec())
                    .into();
            let words = command.len();
            for key in keys {
                if let Value::Bulk(key) = key {
                    command.push(key.to_vec());
                }
            }
            if command.len() == words {
                break;
            }
            // a key may have expired meanwhile
            let moved = source.call(&command);
            assert_matches!(
                moved.value(),
                Value::Simple(b"OK" | b"NOKEY"),
                "MIGRATE: {:?}",
                moved.value()
            );
        }
    }

    /// Moves a slot with all its keys in one step, and waits until both primaries know that. Redis 7 can't do this.
    pub fn move_slot_atomically(&self, slot: u16, [from, to]: [usize; 2]) {
        let (number, to_id) = (slot.to_string(), node_id(&self[to]));
        let (place, words) = if self[to].is_valkey() {
            let range = ["MIGRATESLOTS", "SLOTSRANGE", &number, &number];
            (from, [&range[..], &["NODE", &to_id]].concat())
        } else {
            (to, vec!["MIGRATION", "IMPORT", &number, &number])
        };
        let command = [&["CLUSTER"], &words[..]].concat();
        // a node refuses the command until it knows of an earlier move of this slot
        await_that("a node begins to move the slot", || {
            let reply = Connection::to(&self[place]).call(&command);
            !matches!(reply.value(), Value::Error(_))
        });
        for place in [to, from] {
            await_that("the slot has moved", || {
                owner_of(&self[place], slot) == Some(to_id.clone())
            });
        }
    }

    /// Disconnects the replica of a primary and keeps it out. New clients can't connect either, but open connections stay.
    pub fn silence(&self, primary: usize) {
        let mut connection = Connection::to(&self[primary]);
        connection.order(&["CONFIG", "SET", "requirepass", "silence"]);
        let killed = connection.call(&["CLIENT", "KILL", "TYPE", "replica"]);
        assert_eq!(killed.value(), Value::Integer(1));
    }

    /// A planned failover: the replica and its primary change places.
    pub fn fail_over(&self, replica: usize) {
        // a primary votes only for a node that it knows as a replica
        await_that("each node knows the replicas", || {
            let replicas = |server| text(server, "NODES").matches("slave").count();
            self.iter().all(|server| replicas(server) == PRIMARIES)
        });
        Connection::to(&self[replica]).order(&["CLUSTER", "FAILOVER"]);
        self.await_promotion(replica);
    }

    /// Waits until a replica has become a primary and the cluster serves all slots again.
    pub fn await_promotion(&self, replica: usize) {
        await_that("a replica is promoted", || {
            self[replica].info("replication", "role") == "master"
        });
        await_that("the cluster serves all slots", || {
            field(&self[replica], "cluster_state") == "ok"
        });
    }

    /// Waits until this field has this value on each node.
    fn agree(&self, name: &str, value: &str) {
        await_that(name, || {
            self.iter().all(|server| field(server, name) == value)
        });
    }
}

impl Deref for Cluster {
    type Target = [Server];

    fn deref(&self) -> &[Server] {
        &self.fleet
    }
}

/// The slot of a key, as the node computes it.
#[must_use]
pub fn slot_of(server: &Server, key: &str) -> u16 {
    let reply = Connection::to(server).call(&["CLUSTER", "KEYSLOT", key]);
    let Value::Integer(slot) = reply.value() else {
        panic!("CLUSTER KEYSLOT answered {:?}", reply.value())
    };
    u16::try_from(slot).expect("a slot")
}

/// The number of the primary that owns a slot at the start.
#[must_use]
pub fn home_of(slot: u16) -> usize {
    let deals = |place: &usize| place * SLOTS / PRIMARIES <= usize::from(slot);
    (0..PRIMARIES).rfind(deals).unwrap_or_default()
}

/// The id of a server in its cluster.
#[must_use]
pub fn node_id(server: &Server) -> String {
    text(server, "MYID")
}

/// The id of the primary that has this slot, as far as `server` knows.
fn owner_of(server: &Server, slot: u16) -> Option<String> {
    let has_slot = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        matches!((first.parse(), last.parse()), (Ok(first), Ok(last)) if (first..=last).contains(&slot))
    };
    let nodes = text(server, "NODES");
    // the slots of a node follow eight other fields
    let mut lines = nodes.lines().map(|line| line.split(' '));
    let mut owner = lines.find(|fields| fields.clone().skip(8).any(has_slot))?;
    owner.next().map(str::to_owned)
}

/// A line of `CLUSTER INFO`.
fn field(server: &Server, name: &str) -> String {
    let info = text(server, "INFO");
    let mut lines = info.lines().filter_map(|line| line.split_once(':'));
    let line = lines.find(|(found, _)| *found == name);
    line.map_or_else(String::new, |(_, value)| value.to_owned())
}

fn text(server: &Server, what: &str) -> String {
    let reply = Connection::to(server).call(&["CLUSTER", what]);
    let Value::Bulk(text) = reply.value() else {
        panic!("CLUSTER {what} answered {:?}", reply.value())
    };
    String::from_utf8_lossy(text).into_owned()
}

/// Nodes of a cluster agree within 2 s, and sentinels need 3 s for a failover. This limit is for a very busy machine.
const LIMIT: Duration = Duration::from_secs(40);

/// The sentinels' name for the primary.
const NAME: &str = "orders";

/// A primary, its replica, and three sentinels, two of which agree on a failover.
#[derive(Debug)]
pub struct Sentinels {
    /// The first primary.
    pub primary: Server,
    /// The replica that takes over.
    pub replica: Server,
    /// The sentinels, in the order of the URL.
    pub sentinels: [Server; 3],
}

impl Sentinels {
    /// Starts all servers, and waits until the sentinels know the replica and each other.
    #[must_use]
    pub fn start(plain: &Options) -> Self {
        let [primary, replica] = [(); 2].map(|()| Server::start(plain));
        replica.follow(&primary);
        let options = plain.clone().into_sentinel();
        let options = options.with_line(format!(
            "sentinel monitor {NAME} 127.0.0.1 {} 2",
            primary.port()
        ));
        let options = options.with_line(format!("sentinel down-after-milliseconds {NAME} 500"));
        let options = options.with_line(format!("sentinel failover-timeout {NAME} 4000"));
        let sentinels = [(); 3].map(|()| Server::start_young(&options));
        let watched = Self {
            primary,
            replica,
            sentinels,
        };
        for sentinel in &watched.sentinels {
            await_that("a sentinel knows the others", || {
                let says = |what| known(sentinel, what);
                says("num-slaves") == "1" && says("num-other-sentinels") == "2"
            });
        }
        watched
    }

    /// The URL for clients.
    #[must_use]
    pub fn url(&self) -> String {
        let [first, second, third] = self.sentinels.each_ref().map(Server::address);
        format!("redis+sentinel://{first}/{NAME}?sentinel={second}&sentinel={third}")
    }

    /// Waits until the sentinels report the replica as primary. Asking the replica itself would not help, because a promotion
    /// closes its connections.
    pub fn await_failover(&self) {
        let port = self.replica.port().to_string();
        for sentinel in &self.sentinels {
            await_that("the replica is promoted", || {
                known(sentinel, "port") == port
            });
        }
    }
}

/// A field of what a sentinel knows about the primary.
fn known(sentinel: &Server, what: &str) -> String {
    let reply = Connection::to(sentinel).call(&["SENTINEL", "MASTER", NAME]);
    let Value::Array(mut words) = reply.value() else {
        panic!("SENTINEL MASTER answered {:?}", reply.value())
    };
    // names and values alternate
    while let (Some(name), Some(value)) = (words.next(), words.next()) {
        if let (Value::Bulk(name), Value::Bulk(value)) = (name, value)
            && name == what.as_bytes()
        {
            return String::from_utf8_lossy(value).into_owned();
        }
    }
    String::new()
}

fn await_that(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + LIMIT;
    while !holds() {
        assert!(Instant::now() < deadline, "{what}: not in {LIMIT:?}");
        thread::sleep(Duration::from_millis(20));
    }
}
