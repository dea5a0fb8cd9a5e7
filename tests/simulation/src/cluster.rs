//! The nodes as a Redis Cluster: their addresses, their slots, and how slots move.
//!
//! The simulation plays the cluster bus and a careful operator. The operator moves one slot at a time, waits for nodes that are
//! down, and takes no slot from a node that may have forgotten its keys.

use core::time::Duration;

use bytes::Bytes;
use quorlock_core::Endpoint;
use quorlock_core::server::HashSlot;
use quorlock_embedded::{ClusterView, Offset};

use super::clock::nanos;
use super::key_checks::Renewal;
use super::plan::{FaultKind, Settings};
use super::server::{Server, owner};
use super::trace::Place;
use super::wire::{key_name, key_of};
use super::world::{What, World};

/// The port of the first node.
const PORT: u16 = 7_000;

/// No run has so many nodes.
const MOST_NODES: usize = 100;

/// The operator tries again after this time if a slot can't move now.
const AGAIN: Duration = Duration::from_millis(10);

/// Steps of a move. The slot of a lock has up to three keys.
const STEPS: u64 = 6;

/// The state of the cluster.
#[derive(Debug)]
pub(super) struct Cluster {
    /// The slot of each key.
    slots: Vec<HashSlot>,
    /// For each key, the nodes that have received its slot before.
    been: Vec<u64>,
    moving: Option<Move>,
}

/// Slots that are moving.
#[derive(Clone, Debug)]
struct Move {
    fault: usize,
    from: usize,
    to: usize,
    /// The slots of locks among them, with their keys.
    keys: Vec<usize>,
    /// The time between two steps.
    pace: u64,
    stage: Stage,
}

/// The progress of a move.
#[derive(Clone, Copy, Debug)]
enum Stage {
    /// The keys move one by one.
    Keys,
    /// The new node knows that it owns the slots. The old node learns it next.
    Arrived,
    /// All other nodes learn it next.
    Left,
}

/// The address of a node. A node changes its address when a replica replaces it.
fn endpoint(node: usize, address: usize) -> Endpoint {
    let port = usize::from(PORT) + node + MOST_NODES * address;
    Endpoint::new("node", u16::try_from(port).expect("a node of a plan"))
}

/// The node at this address, and the number of the address.
pub(super) fn server_at(endpoint: &Endpoint) -> (usize, usize) {
    let number = usize::from(endpoint.port - PORT);
    (number % MOST_NODES, number / MOST_NODES)
}

/// The initial view of a node: the first `owners` nodes share all slots.
pub(super) fn view(node: usize, owners: usize) -> ClusterView {
    let mut view = ClusterView::new(endpoint(node, 0));
    let first = |owner: usize| {
        let slot = usize::from(HashSlot::COUNT) * owner / owners;
        u16::try_from(slot).expect("a slot")
    };
    for owner in 0..owners {
        view.assign(first(owner)..=first(owner + 1) - 1, &endpoint(owner, 0));
    }
    view
}

impl Cluster {
    pub(super) fn new(settings: &Settings) -> Self {
        let slot = |key| HashSlot::of(key_name(key).as_bytes());
        Self {
            slots: (0..settings.keys).map(slot).collect(),
            been: vec![0; settings.keys],
            moving: None,
        }
    }
}

impl Server {
    /// The node learns something about its cluster.
    pub(super) fn learn(&mut self, news: impl FnOnce(&mut ClusterView)) {
        if let Some(view) = self.node.cluster() {
            let mut view = view.clone();
            news(&mut view);
            self.node.set_cluster(view);
        }
    }

    /// Its present address.
    pub(super) fn endpoint(&self) -> Endpoint {
        endpoint(self.number, self.address)
    }

    /// A replica has replaced the node, at another address. It keeps the node's view of the cluster.
    pub(super) fn move_in(&mut self, view: Option<ClusterView>) {
        if let Some(mut view) = view {
            let old = self.endpoint();
            self.address += 1;
            view.replace(&old, &self.endpoint());
            self.node.set_cluster(view.seen_from(self.endpoint()));
            self.arrived = Offset::default();
        }
    }

    fn has(&self, slot: HashSlot) -> bool {
        let owner = self.node.cluster().and_then(|view| view.owner(slot));
        owner == Some(&self.endpoint())
    }
}

impl World<'_> {
    /// The nodes that a client asks first for the cluster. There are three of them, because at most two nodes fail over in a
    /// random run.
    pub(super) fn seeds(&self, client: usize) -> Vec<Endpoint> {
        let nodes = self.servers.iter().cycle().skip(client).take(3);
        nodes.map(Server::endpoint).collect()
    }

    /// Whether a key on this node counts. In a cluster, only the node that owns the slot counts: another node may still have a
    /// copy after an interrupted move.
    pub(super) fn decides(&self, server: &Server, key: usize) -> bool {
        self.plan.settings.cluster.is_none() || server.has(self.cluster.slots[key])
    }

    /// All nodes but one learn something about their cluster.
    pub(super) fn tell_all(&mut self, but: usize, news: impl Fn(&mut ClusterView)) {
        for server in &mut self.servers {
            if server.number != but {
                server.learn(&news);
            }
        }
    }

    /// Whether `WAIT` protects the locks of this node during a failover. It does not if keys arrived with a slot, or were lost in
    /// a restart, and neither a replica nor a quarantine makes up for that: see `core/docs/cluster.md`.
    pub(super) fn may_fail_over(&self, node: usize) -> bool {
        let server = &self.servers[node];
        let moves = |it: &Move| it.from == node || it.to == node;
        let is_calm = server.is_settled() && !server.is_young(self.now);
        self.plan.settings.cluster.is_none()
            || is_calm && !self.cluster.moving.as_ref().is_some_and(moves)
    }

    /// Starts the move of slots that this fault describes.
    pub(super) fn begin_to_move(&mut self, fault: usize) {
        let slots = &self.cluster.slots;
        let owns = |node: usize, key: usize| self.servers[node].has(slots[key]);
        let kind = self.plan.faults[fault].kind;
        let (from, to, keys, span) = if let FaultKind::MoveSlot { key, to, span } = kind {
            let from = (0..self.servers.len()).find(|node| owns(*node, key));
            let keys = (0..slots.len()).filter(|other| slots[*other] == slots[key]);
            (from, to, keys.collect::<Vec<_>>(), span)
        } else if let FaultKind::Remove { node, to, span, .. } = kind {
            let keys = (0..slots.len()).filter(|key| owns(node, *key));
            (Some(node), to, keys.collect(), span)
        } else {
            return;
        };
        let been = keys
            .iter()
            .any(|key| self.cluster.been[*key] >> to & 1 == 1);
        let Some(from) = from.filter(|from| *from != to && !been) else {
            return;
        };
        if self.cluster.moving.is_some() || !self.can_move(from, to) {
            return;
        }
        for key in &keys {
            let slot = self.cluster.slots[*key];
            self.cluster.been[*key] |= 1 << to;
            self.servers[to].learn(|view| view.expect(slot));
            let there = self.servers[to].endpoint();
            self.servers[from].learn(|view| view.send(slot, there));
            self.tally.slots_moved += 1;
            let held = self.servers[from].holder(self.now, *key).is_some();
            self.tally.moved_held += u64::from(held);
        }
        self.note_at(from, format!("slots move to {}", Place::Node(to)));
        let pace = nanos(span) / STEPS;
        self.queue.push(self.now + pace, What::Reshard);
        self.cluster.moving = Some(Move {
            fault,
            from,
            to,
            keys,
            pace,
            stage: Stage::Keys,
        });
    }

    /// The next step of the move.
    pub(super) fn reshard(&mut self) {
        let Some(mut moving) = self.cluster.moving.take() else {
            return;
        };
        let (from, to) = (moving.from, moving.to);
        let mut pace = moving.pace;
        if self.can_move(from, to) {
            match moving.stage {
                Stage::Keys => {
                    let next = moving.keys.iter().find_map(|key| self.next_key(from, *key));
                    if let Some(name) = next {
                        self.move_key((from, to), &name);
                    } else {
                        self.assign(to, &moving);
                        moving.stage = Stage::Arrived;
                    }
                }
                Stage::Arrived => {
                    self.assign(from, &moving);
                    self.note_at(to, "has the slots".into());
                    moving.stage = Stage::Left;
                }
                Stage::Left => {
                    for node in 0..self.servers.len() {
                        self.assign(node, &moving);
                    }
                    self.leave(&moving);
                    return;
                }
            }
        } else {
            pace = nanos(AGAIN);
        }
        self.queue.push(self.now + pace, What::Reshard);
        self.cluster.moving = Some(moving);
    }

    fn can_move(&self, from: usize, to: usize) -> bool {
        let works = |node: usize| {
            let server = &self.servers[node];
            server.down_by.is_none() && server.paused_until <= self.now
        };
        works(from) && works(to) && !self.servers[from].is_young(self.now)
    }

    /// The next key of a moving slot that is still on the old node.
    fn next_key(&self, from: usize, key: usize) -> Option<Bytes> {
        let server = &self.servers[from];
        let slot = self.cluster.slots[key];
        let name = server.node.keys_in(server.time(self.now), slot).next()?;
        Some(name.clone())
    }

    fn move_key(&mut self, (from, to): (usize, usize), name: &Bytes) {
        let now = self.now;
        let there = self.servers[to].time(now);
        let here = self.servers[from].time(now);
        let [giver, taker] = self
            .servers
            .get_disjoint_mut([from, to])
            .expect("two nodes of the plan");
        giver.node.migrate(here, name, (&mut taker.node, there));
        taker.arrived = taker.node.written();
        if let Some(key) = key_of(name)
            && let Some(look) = taker.node.look(there, name)
            && let Some(end) = look.expires
        {
            let lease_ms = end - there.as_millis();
            taker.renewals[key] = Renewal { at: now, lease_ms };
            let life = owner(&look).map(|owner| owner.life);
            let holder = life.zip(taker.standing(now, key));
            let holder = holder.map(|(life, (_, ends))| (self.lives[life], ends));
            if let Some(recorder) = &mut self.recorder {
                recorder.key(now, from, key, None);
                recorder.key(now, to, key, holder);
            }
        }
        self.replicate(from);
        self.replicate(to);
    }

    /// A node learns that the slots have moved.
    fn assign(&mut self, node: usize, moving: &Move) {
        let [from, to] = [moving.from, moving.to].map(|node| self.servers[node].endpoint());
        let all = matches!(
            self.plan.faults[moving.fault].kind,
            FaultKind::Remove { .. }
        );
        let slots = &self.cluster.slots;
        self.servers[node].learn(|view| {
            for key in &moving.keys {
                let slot = slots[*key].number();
                view.assign(slot..=slot, &to);
            }
            if all {
                view.replace(&from, &to);
            }
        });
        self.push(node, "slot moved away");
    }

    /// The move is over. A node that gave away all its slots leaves the cluster.
    fn leave(&mut self, moving: &Move) {
        if let FaultKind::Remove { node, away, .. } = self.plan.faults[moving.fault].kind {
            self.tally.removed += 1;
            self.note_at(node, "leaves the cluster".into());
            self.crash_node(node, moving.fault);
            self.start_later(moving.fault, nanos(away));
        }
    }

    fn note_at(&mut self, node: usize, words: String) {
        if let Some(recorder) = &mut self.recorder {
            recorder.note(Place::Node(node), self.now, words);
        }
    }
}
