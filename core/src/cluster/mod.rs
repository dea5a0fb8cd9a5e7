//! Redis Cluster: which node has which keys.

pub(crate) mod endpoint;
pub(crate) mod redirect;
pub(crate) mod slots;
pub(crate) mod slots_reply;
pub(crate) mod topology;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use quorlock_resp::Value;

use endpoint::Endpoint;
use redirect::Redirect;
use slots_reply::SlotRange;

use crate::config::ClusterConfig;
use crate::nodes::id::{NodeId, NodeSet};
use crate::time::Instant;

/// What the client knows of the cluster.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) config: ClusterConfig,
    /// The address of each node, including those that were dropped.
    pub(crate) endpoints: Vec<Endpoint>,
    /// Nodes that have slots, as far as we know.
    pub(crate) owners: NodeSet,
    /// Nodes that `ASK` has named, and until when they may have one of our keys. Such a node may have no slot yet.
    pub(crate) importing: BTreeMap<NodeId, Instant>,
    /// The node that was last asked for the map, and when.
    pub(crate) asked: Option<(NodeId, Instant)>,
    /// When the client asks for the map next.
    pub(crate) due: Instant,
    /// Something has changed since the client asked.
    pub(crate) wanted: bool,
    /// How many times the client has wanted the map again since it was last connected to the primary of each slot. The pauses
    /// grow with this number.
    pub(crate) attempts: u32,
    /// Since when the maps have named the same primaries, while the client has reached at most half of the slots.
    pub(crate) stuck_since: Option<Instant>,
    /// The seeds without slots that the client has gone back to for that reason.
    pub(crate) doubtful: NodeSet,
}

impl Cluster {
    pub(crate) const fn new(config: ClusterConfig) -> Self {
        Self {
            config,
            endpoints: Vec::new(),
            owners: NodeSet::EMPTY,
            importing: BTreeMap::new(),
            asked: None,
            due: Instant::NEVER,
            wanted: false,
            attempts: 0,
            stuck_since: None,
            doubtful: NodeSet::EMPTY,
        }
    }

    /// When the client asks for the map next.
    pub(crate) fn due(&self) -> Option<Instant> {
        Some(self.due).filter(|at| *at != Instant::NEVER)
    }

    pub(crate) fn endpoint(&self, node: NodeId) -> Option<&Endpoint> {
        self.endpoints.get(node.index())
    }

    /// The node to ask instead, if this error names one.
    pub(crate) fn redirect(&self, node: NodeId, error: &[u8]) -> Option<Redirect> {
        Redirect::read(error, self.endpoint(node)?)
    }

    /// Reads the slots from a reply.
    pub(crate) fn slots(&self, node: NodeId, reply: Value<'_>) -> Vec<SlotRange> {
        let asked = self.endpoint(node);
        asked.map_or_else(Vec::new, |asked| slots_reply::read(reply, asked))
    }
}
