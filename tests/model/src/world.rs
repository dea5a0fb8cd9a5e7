//! The state of a run: two clients, three nodes, the links between them, and the storage.

use core::fmt;
use core::hash::{Hash, Hasher};
use core::ops::Deref;
use std::sync::Arc;

use ahash::RandomState;
use quorlock_core::{NodeId, Owner};

use crate::client::{Client, Write};
use crate::scope::{Faults, NODES, Scope, TICK_MILLIS, Tick, Who, Writes, instant, nodes};
use crate::server::{Held, Link, Server};

/// The whole state at one moment. A state shares unchanged parts with the one before.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    pub(crate) now: Tick,
    pub(crate) clients: [Part<Client>; 2],
    pub(crate) servers: [Part<Server>; NODES],
    links: [[Part<Link>; NODES]; 2],
    pub(crate) resource: Resource,
    /// Faults that may still happen.
    pub(crate) faults: Faults,
    pub(crate) history: History,
    /// Something has already happened to the nodes below this number.
    touched: usize,
}

/// Past events that claims and sights need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is asked for by a claim or a sight of its own"
)]
pub(crate) struct History {
    /// The number of leases of both clients.
    pub(crate) leases: u8,
    /// The highest token of all leases.
    pub(crate) token: Option<u64>,
    /// A lease did not have a larger token than the one before.
    pub(crate) token_fell: bool,
    /// A release or an extension changed the key of another owner.
    pub(crate) touched_foreign: bool,
    /// A release or an extension found the key of another owner.
    pub(crate) met_foreign: bool,
    /// A release found the key of another owner while a second lease was valid.
    pub(crate) stale_release: bool,
    /// Such a release deleted the key.
    pub(crate) stale_delete: bool,
    /// A renewal found the key of another owner.
    pub(crate) stale_renewal: bool,
    /// A restarted node was in the quorum of a second lease.
    pub(crate) restarted_grants: bool,
    /// A lease was renewed.
    pub(crate) extended: bool,
    /// A node executed an acquire after its connection had broken.
    pub(crate) late_acquire: bool,
}

impl World {
    /// The initial state: both clients are connected to all nodes.
    pub(crate) fn new(scope: &Scope) -> Self {
        let link = Part::new(Link::new());
        let server = Part::new(Server::new());
        let mut world = Self {
            now: 0,
            clients: Who::ALL.map(|who| Part::new(Client::new(who, scope))),
            servers: core::array::from_fn(|_| server.clone()),
            links: core::array::from_fn(|_| core::array::from_fn(|_| link.clone())),
            resource: Resource::default(),
            faults: scope.faults,
            history: History::default(),
            touched: 0,
        };
        for who in Who::ALL {
            for node in nodes() {
                world.greet(who, node, scope);
            }
        }
        world.seal();
        world
    }

    /// Updates the hashes of changed parts.
    pub(crate) fn seal(&mut self) {
        self.clients.iter_mut().for_each(|it| _ = it.seal());
        self.servers.iter_mut().for_each(|it| _ = it.seal());
        self.links.iter_mut().flatten().for_each(|it| _ = it.seal());
    }

    pub(crate) fn client(&self, who: Who) -> &Client {
        &self.clients[who.index()]
    }

    pub(crate) fn client_mut(&mut self, who: Who) -> &mut Client {
        self.clients[who.index()].change()
    }

    pub(crate) fn server(&self, node: NodeId) -> &Server {
        &self.servers[node.index()]
    }

    pub(crate) fn server_mut(&mut self, node: NodeId) -> &mut Server {
        self.servers[node.index()].change()
    }

    pub(crate) fn link(&self, who: Who, node: NodeId) -> &Link {
        &self.links[who.index()][node.index()]
    }

    pub(crate) fn link_mut(&mut self, who: Who, node: NodeId) -> &mut Link {
        self.links[who.index()][node.index()].change()
    }

    /// Whether a step may concern this node. Untouched nodes are alike, so the first of them stands for all.
    pub(crate) fn is_next(&self, node: NodeId) -> bool {
        node.index() <= self.touched
    }

    pub(crate) fn touch(&mut self, node: NodeId) {
        self.touched = self.touched.max(node.index() + 1);
    }

    pub(crate) fn holders(&self) -> usize {
        let now = instant(self.now);
        let holds = |who: &&Who| self.client(**who).holds(now);
        Who::ALL.iter().filter(holds).count()
    }

    /// Whether a client has asked for the lock and not got it yet.
    pub(crate) fn asks(&self) -> bool {
        let mut clients = self.clients.iter();
        clients.any(|client| client.asking.is_some())
    }

    pub(crate) fn believers(&self) -> usize {
        let believes = |who: &&Who| self.client(**who).believes();
        Who::ALL.iter().filter(believes).count()
    }
}

impl fmt::Display for World {
    /// Describes who holds the key on each node and for how many ticks, and who believes that it holds the lock.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "tick {}", self.now)?;
        for node in nodes() {
            match self.server(node).held(self.now) {
                None => write!(f, "  {}: -  ", node.index())?,
                Some(Held { owner, left }) => {
                    let ticks = (left + 1).div_euclid(TICK_MILLIS);
                    let who = if owner.starts_with(&client_id(Who::A)) {
                        Who::A
                    } else {
                        Who::B
                    };
                    write!(f, "  {}: {who}<{ticks}", node.index())?;
                }
            }
        }
        for who in Who::ALL {
            let Some(lease) = self.client(who).lease else {
                continue;
            };
            let word = if lease.lost { "has lost" } else { "holds" };
            let until = lease.valid_until.as_nanos() / 1_000_000;
            let number = lease.number;
            write!(
                f,
                "  {who} {word} lease {number} until {until} ms, token {}",
                lease.token
            )?;
        }
        Ok(())
    }
}

/// The client id at the start of an owner.
fn client_id(who: Who) -> Vec<u8> {
    let mut text = Owner::new(who.id(), 0).text().to_vec();
    text.truncate(32);
    text
}

/// The state of the storage that claims need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Resource {
    /// The highest token that it has seen.
    highest: u64,
    /// The newest lease whose write it accepted.
    newest: u8,
    /// It accepted a write of an older lease after one of a newer lease.
    pub(crate) took_stale: bool,
    /// It refused a write.
    pub(crate) refused: bool,
}

impl Resource {
    pub(crate) fn write(&mut self, write: Write, writes: Writes) {
        if writes == Writes::Fenced && write.token < self.highest {
            self.refused = true;
            return;
        }
        self.highest = self.highest.max(write.token);
        self.took_stale |= write.lease < self.newest;
        self.newest = self.newest.max(write.lease);
    }
}

/// Fixed seeds, because runs must be repeatable.
const SEEDS: [u64; 4] = [1, 2, 3, 4];

/// A value that is cheap to copy and to hash. Call [`seal`](Self::seal) after [`change`](Self::change) to update its hash.
#[derive(Clone, Debug)]
pub(crate) struct Part<T> {
    value: Arc<T>,
    hash: u64,
    changed: bool,
}

impl<T: Clone + Hash> Part<T> {
    pub(crate) fn new(value: T) -> Self {
        let mut part = Self {
            value: Arc::new(value),
            hash: 0,
            changed: true,
        };
        part.seal();
        part
    }

    pub(crate) fn change(&mut self) -> &mut T {
        self.changed = true;
        Arc::make_mut(&mut self.value)
    }

    /// Updates the hash, and returns it.
    pub(crate) fn seal(&mut self) -> u64 {
        if self.changed {
            let [one, two, three, four] = SEEDS;
            self.hash = RandomState::with_seeds(one, two, three, four).hash_one(&self.value);
            self.changed = false;
        }
        self.hash
    }
}

impl<T> Deref for Part<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T: PartialEq> PartialEq for Part<T> {
    fn eq(&self, other: &Self) -> bool {
        self.value == other.value
    }
}

impl<T: Eq> Eq for Part<T> {}

impl<T> Hash for Part<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.hash);
    }
}
