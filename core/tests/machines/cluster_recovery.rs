//! A cluster goes through a random history of faults. Afterwards the client must find the right map, and then go quiet.
//!
//! A history may take most primaries at once. An operator then promotes their replicas with `CLUSTER FAILOVER TAKEOVER`.

use std::collections::BTreeSet;

use fastrand::Rng;
use quorlock_core::{AcquireRequest, Event, LockId, Ttl, Wait};

use crate::support::cluster::World;
use crate::support::cluster_servers::{Map, Network, PARTS, Power, Server, part_of};
use crate::support::{at, millis};

/// A step of a history. A step that is impossible at its time does nothing, so any step can be left out.
#[derive(Clone, Copy, Debug)]
enum Step {
    Pause(u64),
    /// The process of a server ends.
    Kill(usize),
    /// A server drops all packets.
    Silence(usize),
    /// A server reaches no other server, but still answers the client.
    CutOff(usize),
    /// A server is removed from the cluster and reset.
    Remove(usize),
    /// A server runs again, and is a member.
    Heal(usize),
    /// A server restarts at this address.
    Readdress(usize, usize),
    /// A replica takes over from this primary.
    Failover(usize),
    /// A part of the slots moves to a server.
    Move(usize, usize),
    /// The client tries a free key in this part once.
    Try(usize),
    /// The client waits for a key that another client has.
    WaitFor(usize),
    /// The client takes a key, and keeps it.
    Hold(usize),
    /// The client gives up all its locks and requests.
    Idle,
}

struct Run {
    net: Network,
    random: Rng,
    seeds: Vec<String>,
    /// `cluster-node-timeout`.
    node_timeout: u64,
    locks: Vec<LockId>,
    keys: usize,
}

impl Run {
    fn new(seed: u64, count: usize) -> Self {
        let mut random = Rng::with_seed(seed);
        let primaries = random.usize(3..=count.min(5));
        let kind = if random.u8(..4) == 0 { "name" } else { "ip" };
        let mut seeds: Vec<_> = (0..count).map(|it| format!("{kind}{it}")).collect();
        random.shuffle(&mut seeds);
        seeds.truncate(random.usize(1..=count));
        Self::with(random, count, primaries, seeds)
    }

    /// The first servers are the primaries.
    fn with(mut random: Rng, count: usize, primaries: usize, seeds: Vec<String>) -> Self {
        let map = Map {
            primaries: (0..PARTS).map(|it| it * primaries / PARTS).collect(),
            addresses: (0..count).map(|it| (it, it)).collect(),
        };
        let hosts: Vec<_> = seeds.iter().map(String::as_str).collect();
        let mut run = Self {
            net: Network::new(World::config(&hosts), map),
            node_timeout: if random.bool() { 2_000 } else { 15_000 },
            random,
            seeds,
            locks: Vec::new(),
            keys: 0,
        };
        (0..count).for_each(|address| run.add_server(address));
        run
    }

    fn add_server(&mut self, address: usize) {
        let net = &mut self.net;
        net.map.addresses.insert(net.servers.len(), address);
        let longest = if self.random.bool() { 5 } else { 300 };
        net.servers.push(Server {
            address,
            power: Power::On,
            run: 0,
            round_trip: self.random.u64(1..=longest),
            map: net.map.clone(),
            down_at: None,
        });
    }

    /// These servers know of a change at once, and the others within 2 s.
    fn announce(&mut self, first: &[usize]) {
        for server in 0..self.net.servers.len() {
            if first.contains(&server) && self.net.is_healthy(server) {
                self.net.servers[server].map = self.net.map.clone();
            }
            self.net.gossip(server, self.random.u64(..2_000));
        }
    }

    fn take(&mut self, step: Step) {
        let net = &mut self.net;
        match step {
            Step::Pause(span) => net.run_for(span),
            Step::Kill(server) => {
                net.servers[server].power = Power::Off;
                net.servers[server].run += 1;
            }
            Step::Silence(server) => net.servers[server].power = Power::Silent,
            Step::CutOff(server) => {
                let down_at = &mut net.servers[server].down_at;
                down_at.get_or_insert(net.now + self.node_timeout);
            }
            Step::Remove(server) => {
                self.take(Step::Failover(server));
                self.net.map.addresses.remove(&server);
                self.net.servers[server].map = Map::default();
                self.announce(&[]);
            }
            Step::Heal(server) => {
                let it = &mut net.servers[server];
                (it.power, it.down_at) = (Power::On, None);
                net.map.addresses.insert(server, it.address);
                self.announce(&[]);
            }
            Step::Readdress(server, address) => {
                if net.servers.iter().all(|it| it.address != address) {
                    let it = &mut net.servers[server];
                    (it.address, it.run) = (address, it.run + 1);
                    it.map.addresses.insert(server, address);
                    self.take(Step::Heal(server));
                }
            }
            Step::Failover(old) if net.map.primaries.contains(&old) => {
                let is_replica = |it: &_| net.is_healthy(*it) && !net.map.primaries.contains(it);
                let replicas: Vec<_> = (0..net.servers.len()).filter(is_replica).collect();
                // without a replica, an operator gives the slots to a new server
                let fresh = net.servers.len();
                let new = self.random.choice(replicas).unwrap_or(fresh);
                if new == fresh {
                    self.add_server(100 + fresh);
                }
                let parts = self.net.map.primaries.iter_mut();
                parts.filter(|it| **it == old).for_each(|it| *it = new);
                self.announce(&[old, new]);
            }
            Step::Failover(_) => {}
            Step::Move(part, to) => {
                let mut primaries = net.map.primaries.clone();
                let from = core::mem::replace(&mut primaries[part], to);
                // with fewer primaries, one that is cut off might not notice it
                let has_three = BTreeSet::from_iter(&primaries).len() >= 3;
                if has_three && net.is_healthy(from) && net.is_healthy(to) {
                    net.map.primaries = primaries;
                    self.announce(&[from, to]);
                }
            }
            Step::Try(part) => drop(self.acquire(part, "", Wait::Try)),
            Step::WaitFor(part) => drop(self.acquire(part, "busy", Wait::Forever)),
            Step::Hold(part) => drop(self.acquire(part, "", Wait::Forever)),
            Step::Idle => {
                for lock in self.locks.drain(..) {
                    net.client.cancel(at(net.now), lock);
                }
            }
        }
    }

    /// Asks for a new key in this part of the slots. Only a request that waits without a limit renews its lock.
    fn acquire(&mut self, part: usize, ending: &str, wait: Wait) -> LockId {
        let key = loop {
            self.keys += 1;
            let key = format!("{}{ending}", self.keys);
            if part_of(&key) == part {
                break key;
            }
        };
        let request = AcquireRequest {
            wait,
            auto_extend: wait == Wait::Forever,
            ..AcquireRequest::new(key, Ttl::new(millis(10_000)).unwrap())
        };
        let lock = self.net.client.acquire(at(self.net.now), request).unwrap();
        self.locks.push(lock);
        lock
    }

    /// Whether a client would keep the map of this server: most of its primaries answer, but none is healthy. `cluster.md` tells the
    /// operator to stop such a server.
    fn traps_clients(&self, server: usize) -> bool {
        let (net, map) = (&self.net, &self.net.servers[server].map);
        let hosts = map
            .primaries
            .iter()
            .map(|it| format!("ip{}", map.addresses[it]));
        let primaries: Vec<_> = hosts.filter_map(|it| net.resolve(&it)).collect();
        let answers = |it: &&usize| net.servers[**it].power == Power::On;
        !net.is_healthy(server)
            && primaries.iter().all(|it| !net.is_healthy(*it))
            && primaries.iter().filter(answers).count() * 2 > PARTS
    }

    /// Ends the faults. Each slot gets a healthy primary, and most other servers stay as they are. Returns whether a seed is healthy.
    fn calm_down(&mut self) -> bool {
        for server in 0..self.net.servers.len() {
            if !self.net.is_healthy(server) {
                self.take(Step::Failover(server));
            }
        }
        let traps: Vec<_> = (0..self.net.servers.len())
            .filter(|it| self.traps_clients(*it))
            .collect();
        for server in traps {
            self.take(Step::Kill(server));
        }
        self.net.run_for(self.node_timeout);
        let mut seeds = self.seeds.iter().filter_map(|it| self.net.resolve(it));
        seeds.any(|it| self.net.is_healthy(it))
    }

    /// Takes a lock in each part, and then watches the idle client. Only the right primary can grant a lock by now.
    fn check(&mut self) -> Result<(), String> {
        let mut parts: Vec<_> = (0..PARTS).collect();
        self.random.shuffle(&mut parts);
        for part in parts {
            let end = self.net.now + 60_000;
            let lock = self.acquire(part, "", Wait::Until(at(end)));
            let is_grant = |it: Event| matches!(it, Event::Acquired(it) if it.lock == lock);
            while !self.net.events.drain(..).any(is_grant) {
                if self.net.now > end {
                    return Err(format!("no lock in part {part}"));
                }
                self.net.run_for(100);
            }
            self.net.client.cancel(at(self.net.now), lock);
        }
        self.take(Step::Idle);
        self.net.run_for(60_000);
        (self.net.connects, self.net.questions) = (0, 0);
        self.net.run_for(30_000);
        // each primary gets a heartbeat every 15 s
        match (self.net.connects, self.net.questions) {
            (0, questions) if questions <= 2 * self.net.client.nodes().len() => Ok(()),
            (connects, questions) => {
                Err(format!("not quiet: {connects} connects, {questions} maps"))
            }
        }
    }
}

fn history(random: &mut Rng, count: usize) -> Vec<Step> {
    let step = |random: &mut Rng| {
        let (server, part) = (random.usize(..count), random.usize(..PARTS));
        match random.u8(..24) {
            0 => Step::Kill(server),
            1 => Step::Silence(server),
            2..5 => Step::CutOff(server),
            5 => Step::Remove(server),
            6 => Step::Heal(server),
            7 => Step::Readdress(server, random.usize(..count + 4)),
            8..11 => Step::Failover(server),
            11 | 12 => Step::Move(part, server),
            13 => Step::Try(part),
            14 => Step::WaitFor(part),
            15 => Step::Hold(part),
            16 => Step::Idle,
            17..20 => Step::Pause(random.u64(..1_000)),
            _ => Step::Pause(random.u64(..20_000)),
        }
    };
    (0..random.usize(..80)).map(|_| step(random)).collect()
}

/// Without a healthy seed, the client need not find its cluster.
fn play(seed: u64, count: usize, steps: &[Step]) -> Result<(), String> {
    let mut run = Run::new(seed, count);
    for step in steps {
        run.take(*step);
    }
    if run.calm_down() { run.check() } else { Ok(()) }
}

/// Describes what has gone wrong with this seed, after leaving out all steps that do not matter.
fn failure(seed: u64) -> Option<String> {
    let mut random = Rng::with_seed(!seed);
    let count = random.usize(3..=8);
    let mut steps = history(&mut random, count);
    let mut error = play(seed, count, &steps).err()?;
    for index in (0..steps.len()).rev() {
        let step = steps.remove(index);
        match play(seed, count, &steps) {
            Ok(()) => steps.insert(index, step),
            Err(other) => error = other,
        }
    }
    let Run { seeds, net, .. } = Run::new(seed, count);
    let primaries = net.map.primaries;
    Some(format!(
        "seed {seed}: {error}; {count} servers, {primaries:?}, {seeds:?}, {steps:?}"
    ))
}

#[test]
fn the_client_finds_the_right_map_after_any_history() {
    // in these, an old map has replaced a good one again and again, or two old maps have taken turns
    let rare = [1_489, 2_113, 7_966];
    assert_eq!((0..400).chain(rare).find_map(failure), None);
}

/// Other clients may still hold locks in our cluster, and the other cluster would grant them again.
#[test]
fn a_cluster_that_is_down_is_not_left_for_another_one_behind_a_seed() {
    let mut run = Run::with(Rng::with_seed(0), 6, 3, vec!["ip5".into()]);
    run.net.run_for(5_000);
    run.take(Step::Remove(5));
    run.net.servers[5].map = Map {
        primaries: vec![5; PARTS],
        addresses: [(5, 5)].into(),
    };
    (0..3).for_each(|server| run.take(Step::CutOff(server)));
    run.net.run_for(run.node_timeout);
    run.take(Step::Hold(0));
    run.net.run_for(60_000);
    let is_grant = |it: &Event| matches!(it, Event::Acquired(_));
    assert!(!run.net.events.iter().any(is_grant));
}
