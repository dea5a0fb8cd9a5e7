//! The servers of a cluster, and the network between them and one client. Times are in milliseconds.
//!
//! The servers behave as with `cluster-require-full-coverage no`. They store no keys, and slots move at once, without `ASK`.

use std::collections::BTreeMap;

use quorlock_core::server::{HashSlot, script};
use quorlock_core::{Config, Conn, CoreClient, Event, Instant, Output};

use super::at;
use super::cluster::DONE;
use super::wire::{HELLO, NO_TIME, bulk, commands, info, written};

/// The slots are divided into this many parts, which move as a whole.
pub(crate) const PARTS: usize = 8;
const PART: usize = HashSlot::COUNT as usize / PARTS;

/// What a server knows of its cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Map {
    /// The primary of each part. Empty after a reset.
    pub(crate) primaries: Vec<usize>,
    /// The address of each member. Those without slots are replicas.
    pub(crate) addresses: BTreeMap<usize, usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Power {
    On,
    /// The host refuses connections.
    Off,
    /// The host drops packets. TCP delivers them when it is back.
    Silent,
}

#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) address: usize,
    pub(crate) power: Power,
    /// How often it has stopped. That ends its connections.
    pub(crate) run: usize,
    pub(crate) round_trip: u64,
    pub(crate) map: Map,
    /// It is cut off from the other servers, and notices that at this time.
    pub(crate) down_at: Option<u64>,
}

struct Connection {
    host: String,
    /// The server, and its run.
    peer: (usize, usize),
    unread: String,
}

enum Packet {
    Connect(Conn, String),
    Request(Conn, String),
    Reply(Conn, String),
    /// A server hears what the cluster has agreed on.
    Gossip(usize),
}

pub(crate) struct Network {
    pub(crate) client: CoreClient,
    pub(crate) events: Vec<Event>,
    pub(crate) now: u64,
    pub(crate) servers: Vec<Server>,
    /// What the cluster has agreed on.
    pub(crate) map: Map,
    /// How many connections the client has asked for.
    pub(crate) connects: usize,
    /// How often the client has asked for the map.
    pub(crate) questions: usize,
    connections: BTreeMap<u64, Option<Connection>>,
    packets: BTreeMap<u64, Vec<Packet>>,
}

pub(crate) fn part_of(key: &str) -> usize {
    usize::from(HashSlot::of(key.as_bytes()).number()) / PART
}

impl Network {
    pub(crate) fn new(config: Config, map: Map) -> Self {
        Self {
            client: CoreClient::new(config, Instant::ORIGIN).unwrap(),
            events: Vec::new(),
            now: 0,
            servers: Vec::new(),
            map,
            connects: 0,
            questions: 0,
            connections: BTreeMap::new(),
            packets: BTreeMap::new(),
        }
    }

    /// The server behind a host: `ip3` is the address 3, and `name3` follows the server 3.
    pub(crate) fn resolve(&self, host: &str) -> Option<usize> {
        let is_there = |it: &Server| host == format!("ip{}", it.address);
        let named = host.strip_prefix("name").map(|it| it.parse().unwrap());
        named.or_else(|| self.servers.iter().position(is_there))
    }

    /// Whether a server runs, and talks to the other members.
    pub(crate) fn is_healthy(&self, server: usize) -> bool {
        let Server { power, down_at, .. } = self.servers[server];
        power == Power::On && down_at.is_none() && self.map.addresses.contains_key(&server)
    }

    pub(crate) fn gossip(&mut self, server: usize, delay: u64) {
        self.send(delay, Packet::Gossip(server));
    }

    fn send(&mut self, delay: u64, packet: Packet) {
        let packets = self.packets.entry(self.now + delay).or_default();
        packets.push(packet);
    }

    pub(crate) fn run_for(&mut self, span: u64) {
        let end = self.now + span;
        // the servers may have changed: TCP tries again, or learns that its peer is gone
        for bits in self.connections.keys().copied().collect::<Vec<_>>() {
            self.serve(Conn::from_bits(bits), "");
        }
        while self.now < end {
            let timer = self.poll();
            let arrival = self.packets.keys().next().map_or(end, |it| end.min(*it));
            self.now = self.now.max(timer.min(arrival));
            for packet in self.packets.remove(&self.now).unwrap_or_default() {
                self.deliver(packet);
            }
            self.client.handle_timeout(at(self.now));
        }
        self.poll();
    }

    /// Does what the client wants, and returns the time of its timer.
    fn poll(&mut self) -> u64 {
        loop {
            match self.client.poll() {
                Output::Connect(conn) => {
                    let host = self.client.endpoint(conn.node()).unwrap().host.to_string();
                    let server = self.resolve(&host);
                    let delay = server.map_or(10, |it| self.servers[it].round_trip);
                    self.connects += 1;
                    self.connections.insert(conn.to_bits(), None);
                    self.send(delay, Packet::Connect(conn, host));
                }
                Output::Disconnect(conn) => drop(self.connections.remove(&conn.to_bits())),
                Output::Event(event) => self.events.push(event),
                Output::Probe(_) => {}
                Output::Write(conn) => {
                    let bytes = written(&mut self.client, conn);
                    let (server, _) = self.connections[&conn.to_bits()].as_ref().unwrap().peer;
                    let delay = self.servers[server].round_trip / 2;
                    self.send(delay, Packet::Request(conn, bytes));
                }
                Output::Sleep(until) => {
                    return until.map_or(u64::MAX, |it| it.as_nanos().div_ceil(1_000_000));
                }
            }
        }
    }

    fn deliver(&mut self, packet: Packet) {
        let now = at(self.now);
        match packet {
            Packet::Connect(conn, _) if !self.connections.contains_key(&conn.to_bits()) => {}
            Packet::Connect(conn, host) => match self.reach(&host) {
                Ok(peer) => {
                    let unread = String::new();
                    let connection = Some(Connection { host, peer, unread });
                    self.connections.insert(conn.to_bits(), connection);
                    self.client.handle_connected(now, conn);
                }
                Err(Power::Silent) => self.send(1_000, Packet::Connect(conn, host)),
                Err(_) => self.break_off(conn),
            },
            Packet::Request(conn, bytes) => self.serve(conn, &bytes),
            Packet::Reply(conn, bytes) => self.client.handle_input(now, conn, bytes.as_bytes()),
            Packet::Gossip(server) if self.is_healthy(server) => {
                self.servers[server].map = self.map.clone();
            }
            Packet::Gossip(_) => {}
        }
    }

    /// The server behind a host and its run, or why none answers. Half of the unused addresses drop packets.
    fn reach(&self, host: &str) -> Result<(usize, usize), Power> {
        match self.resolve(host).map(|it| (it, &self.servers[it])) {
            Some((index, server)) if server.power == Power::On => Ok((index, server.run)),
            Some((_, server)) => Err(server.power),
            None if host.ends_with(['0', '2', '4', '6', '8']) => Err(Power::Silent),
            None => Err(Power::Off),
        }
    }

    fn break_off(&mut self, conn: Conn) {
        self.connections.remove(&conn.to_bits());
        self.client.handle_disconnected(at(self.now), conn, "reset");
    }

    fn serve(&mut self, conn: Conn, bytes: &str) {
        let Some(Some(connection)) = self.connections.get(&conn.to_bits()) else {
            return;
        };
        let (reached, peer @ (server, _)) = (self.reach(&connection.host), connection.peer);
        let connection = self.connections.get_mut(&conn.to_bits()).unwrap();
        let unread = &mut connection.as_mut().unwrap().unread;
        unread.push_str(bytes);
        if reached == Ok(peer) {
            let commands = commands(core::mem::take(unread).as_bytes());
            self.questions += commands.iter().filter(|it| it[0] == "CLUSTER").count();
            let replies = match commands.first() {
                None => return,
                Some(first) if first[..] == ["INFO", "server"] => {
                    info(&format!("{server:020}{:020}", peer.1))
                }
                Some(_) => commands.iter().map(|it| self.reply(server, it)).collect(),
            };
            let delay = self.servers[server].round_trip.div_ceil(2);
            self.send(delay, Packet::Reply(conn, replies));
        } else if reached != Err(Power::Silent) {
            self.break_off(conn);
        }
    }

    /// Keys that end with `busy` belong to another client, and all others are free.
    fn reply(&self, server: usize, command: &[String]) -> String {
        let Server { map, down_at, .. } = &self.servers[server];
        let push = |count| {
            let (kind, name) = (command[0].to_lowercase(), &command[1]);
            let (kind, name) = (bulk(&kind), bulk(name));
            format!(">3\r\n{kind}{name}:{count}\r\n")
        };
        let (key, reply) = match &*command[0] {
            "HELLO" => return HELLO.into(),
            "CLIENT" => return ":0\r\n".into(),
            "CLUSTER" => return map.encode(),
            "INFO" => return bulk("maxmemory:0\r\nmaxmemory_policy:noeviction\r\n"),
            "TIME" => return NO_TIME.into(),
            "SUNSUBSCRIBE" => return push(0),
            "SSUBSCRIBE" => (&command[1], push(1)),
            _ if command[1] == script::RELEASE.sha => (&command[3], ":1\r\n".into()),
            _ if command[3].ends_with("busy") => {
                (&command[3], "*3\r\n:0\r\n:3000\r\n:1\r\n".into())
            }
            _ => (&command[3], DONE.into()),
        };
        match map.primaries.get(part_of(key)) {
            None => "-CLUSTERDOWN Hash slot not served\r\n".into(),
            _ if down_at.is_some_and(|it| it <= self.now) => {
                "-CLUSTERDOWN The cluster is down\r\n".into()
            }
            Some(primary) if *primary == server => reply,
            Some(primary) => {
                let slot = HashSlot::of(key.as_bytes()).number();
                format!("-MOVED {slot} ip{}:1\r\n", map.addresses[primary])
            }
        }
    }
}

impl Map {
    /// The reply to `CLUSTER SLOTS`.
    fn encode(&self) -> String {
        let node = |server: &usize| {
            let host = bulk(&format!("ip{}", self.addresses[server]));
            format!("*3\r\n{host}:1\r\n{}", bulk(&format!("id{server}")))
        };
        let entry = |(part, primary): (usize, &usize)| {
            let follows = |it: &&usize| {
                !self.primaries.contains(it) && self.primaries[**it * 3 % PARTS] == *primary
            };
            let replicas = self.addresses.keys().filter(follows);
            let nodes: Vec<_> = [primary].into_iter().chain(replicas).map(node).collect();
            let (count, first, last) = (nodes.len() + 2, part * PART, (part + 1) * PART - 1);
            format!("*{count}\r\n:{first}\r\n:{last}\r\n{}", nodes.concat())
        };
        let entries: String = self.primaries.iter().enumerate().map(entry).collect();
        format!("*{}\r\n{entries}", self.primaries.len())
    }
}
