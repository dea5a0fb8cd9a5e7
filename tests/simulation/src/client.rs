//! A simulated client: its process, its clock, and the locks of its applications.

use quorlock_core::{
    ClusterConfig, Config, CoreClient, Detached, Endpoint, Fencing, Instant, LockId, NodeConfig,
    NodeId, NodeSet, Ttl,
};

use super::clock::ttl;
use super::cluster;
use super::inspections::Inspection;
use super::plan::{Clock, Operation, Plan, Subject, choose};
use crate::client_id;

/// The state of a lock, as the client's events report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Asked,
    Held,
    /// Lost, but not released yet.
    Lost,
    /// Released, and the verdict is still open. `lost`: the client had lost it before.
    Released {
        lost: bool,
    },
}

/// A lock that the application asked for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wanted {
    pub(super) lock: LockId,
    pub(super) operation: Operation,
    pub(super) stage: Stage,
    /// The latest time for an answer, on the client's clock.
    pub(super) answer_by: Instant,
    /// Nothing prevents the grant, so the client must get the lock.
    pub(super) must: bool,
    /// The owner that the nodes store while it is held, and its token.
    pub(super) grant: Option<Detached>,
    /// The mark of its job must last until then, on the client's clock.
    pub(super) marked_until: Option<Instant>,
    /// Nodes whose connections have ended, or that have given an unknown error, since the application released the lock.
    pub(super) broken: NodeSet,
}

/// A node as a client knows it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Peer {
    /// The server.
    pub(super) server: usize,
    /// The connection to it.
    pub(super) current: Option<usize>,
}

#[derive(Debug)]
pub(super) struct Participant {
    /// The process; `None` before its start and while it is down.
    pub(super) core: Option<CoreClient>,
    /// The nodes that the client knows, by its own numbers for them.
    peers: Vec<Peer>,
    pub(super) clock: Clock,
    /// The number of this process among the processes of all clients. Nodes know the client by it.
    pub(super) life: usize,
    /// The true time of the timer that is in the queue; `u64::MAX` if there is none.
    pub(super) timer: u64,
    /// The process is paused until then.
    pub(super) paused_until: u64,
    /// The fault that has ended the process.
    pub(super) down_by: Option<usize>,
    pub(super) wanted: Vec<Wanted>,
    pub(super) inspections: Vec<Inspection>,
    /// Locks that applications have ended since the last poll. The client may still report what happened to them before.
    pub(super) ended: Vec<LockId>,
    /// Its next poll is in the queue; see [`Settings::busy`](super::plan::Settings).
    pub(super) will_poll: bool,
    /// The deadline for closing, on the client's clock.
    pub(super) closes_by: Option<Instant>,
    /// It began to close before the faults were over.
    pub(super) closes_early: bool,
    pub(super) closed: bool,
}

impl Participant {
    /// A client that has not been started.
    pub(super) const fn new(clock: Clock) -> Self {
        Self {
            core: None,
            peers: Vec::new(),
            clock,
            life: 0,
            timer: u64::MAX,
            paused_until: 0,
            down_by: None,
            wanted: Vec::new(),
            inspections: Vec::new(),
            ended: Vec::new(),
            will_poll: false,
            closes_by: None,
            closes_early: false,
            closed: false,
        }
    }

    /// Starts a process that remembers nothing. `seeds` are the first nodes that it asks for a cluster.
    pub(super) fn start(
        &mut self,
        plan: &Plan,
        now: u64,
        (client, life): (usize, usize),
        seeds: Vec<Endpoint>,
    ) {
        let settings = plan.settings.of(client);
        let seed = choose(
            plan.seed,
            Subject::Jitter,
            [client as u64, life as u64, 0, 0],
        );
        let id = client_id(u32::try_from(life).expect("few clients"));
        let mut config = if settings.cluster.is_some() {
            Config::of_cluster(ClusterConfig::new(seeds), id, seed)
        } else {
            let nodes = 0..plan.node_clocks.len();
            let nodes = nodes.map(|node| NodeConfig::new(node.to_string()));
            Config::new(nodes, id, seed)
        };
        config.restart_check = settings.restart_check;
        config.quorum = settings.quorum;
        config.fairness = settings.fairness;
        config.replication = settings.replication;
        (config.drift.ppm, config.drift.margin) = settings.drift;
        config.max_ttl = Ttl::from_millis(ttl(settings.max_ttl));
        config.max_handovers = settings.max_handovers.unwrap_or(config.max_handovers);
        config.timing = settings.timing;
        config.limits = settings.limits;
        if !settings.tokens {
            config.fencing = Fencing::Off;
        }
        let now = self.clock.read(now);
        self.core = Some(CoreClient::new(config, now).expect("a valid configuration"));
        self.peers.clear();
        self.life = life;
        self.paused_until = 0;
        self.down_by = None;
    }

    /// The client connects to a node. Returns the number of the server, and which of its addresses the client uses.
    pub(super) fn meet(&mut self, node: NodeId, connection: usize) -> (usize, usize) {
        let core = self.core.as_ref();
        let endpoint = core.and_then(|core| core.endpoint(node));
        let (server, address) = endpoint.map_or((node.index(), 0), cluster::server_at);
        let len = self.peers.len().max(node.index() + 1);
        self.peers.resize(len, Peer::default());
        let current = Some(connection);
        self.peers[node.index()] = Peer { server, current };
        (server, address)
    }

    /// The connection to a node has ended. Returns its number.
    pub(super) fn leave(&mut self, node: NodeId) -> Option<usize> {
        self.doubt(node);
        self.peers.get_mut(node.index())?.current.take()
    }

    /// The client can't know whether a node has executed its releases.
    pub(super) fn doubt(&mut self, node: NodeId) {
        for wanted in &mut self.wanted {
            if matches!(wanted.stage, Stage::Released { .. }) {
                wanted.broken.insert(node);
            }
        }
    }

    /// The server that the client calls by this name.
    pub(super) fn peer(&self, node: NodeId) -> Peer {
        self.peers[node.index()]
    }

    /// The number of nodes that the client knows.
    pub(super) const fn peers(&self) -> usize {
        self.peers.len()
    }

    /// The connection to a server.
    pub(super) fn connection_to(&self, server: usize) -> Option<usize> {
        let mut to = self.peers.iter().filter(|peer| peer.server == server);
        to.find_map(|peer| peer.current)
    }

    /// Whether the process runs and takes requests.
    pub(super) const fn is_open(&self) -> bool {
        self.core.is_some() && self.closes_by.is_none()
    }

    /// The process ends.
    pub(super) fn end(&mut self) {
        self.core = None;
        self.timer = u64::MAX;
        self.closes_by = None;
        self.closed = false;
        self.wanted.clear();
        self.inspections.clear();
    }

    /// Whether an application waits for a lock.
    pub(super) fn waits(&self) -> bool {
        let waits = |it: &Wanted| it.stage == Stage::Asked && it.operation.patience.is_some();
        self.wanted.iter().any(waits)
    }

    pub(super) fn find(&mut self, lock: LockId) -> Option<&mut Wanted> {
        self.wanted.iter_mut().find(|wanted| wanted.lock == lock)
    }

    pub(super) fn forget(&mut self, lock: LockId) -> Option<Wanted> {
        let at = self.wanted.iter().position(|wanted| wanted.lock == lock)?;
        Some(self.wanted.swap_remove(at))
    }

    /// The client closes, which releases everything. Returns the locks that it held or waited for.
    pub(super) fn closing(&mut self) -> impl Iterator<Item = LockId> {
        self.wanted.iter_mut().map(|wanted| {
            let lost = matches!(wanted.stage, Stage::Lost | Stage::Released { lost: true });
            if wanted.stage != Stage::Asked {
                wanted.stage = Stage::Released { lost };
            }
            wanted.lock
        })
    }
}
