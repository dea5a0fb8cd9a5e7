//! Redis Cluster: which node has which keys.

pub(crate) mod endpoint;
pub(crate) mod redirect;
pub(crate) mod slots;
pub(crate) mod slots_reply;
pub(crate) mod topology;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use endpoint::Endpoint;
use slots_reply::SlotsReply;

use crate::config::{Config, Credentials};
use crate::connection::handshake::Identity;
use crate::nodes::NodeEntry;
use crate::nodes::id::{MAX_NODES, NodeId, NodeSet};
use crate::time::Instant;

/// If the client has ignored this many maps in a row and has no other primary to ask, it concludes that all nodes were replaced.
/// That usually takes a few seconds, in which the seeds can answer.
const MOST_IGNORED: usize = 8;

/// What the client knows of the cluster. A client without a cluster never changes this.
#[derive(Debug, Default)]
pub(crate) struct Cluster {
    /// Nodes that have slots, as far as we know.
    pub(crate) primaries: NodeSet,
    /// The ids of all nodes in the map that the client uses.
    pub(crate) ids: BTreeSet<Vec<u8>>,
    /// Nodes that have sent `CLUSTERDOWN`, a redirect that leads nowhere, or an unusable map. A node leaves this set when it sends a
    /// usable map.
    pub(crate) in_trouble: NodeSet,
    /// Nodes whose last map was not usable. `CLUSTERDOWN` adds no node here, because that node might stay for long. A node leaves
    /// only when it sends a usable map, and after an outage the client often asks just one node.
    pub(crate) without_map: NodeSet,
    /// How many maps the client has ignored since it last [believed](Self::believes) one.
    pub(crate) ignored_maps: usize,
    /// Nodes that a redirect has named, and until when the client keeps them even if no map gives them a slot.
    pub(crate) kept_until: BTreeMap<NodeId, Instant>,
    /// The node that was last asked for the map, and when.
    pub(crate) asked: Option<(NodeId, Instant)>,
    /// When the client asked for the map that it uses.
    pub(crate) map_asked_at: Instant,
    /// When the client asks for the map next, or `NEVER`.
    pub(crate) due: Instant,
    /// Something has changed since the client asked.
    pub(crate) wanted: bool,
    /// How many times the client has wanted the map again since it was last connected to the primary of each slot. The pauses
    /// grow with this number.
    pub(crate) attempts: u32,
    /// Since when the client has been stuck: with each map, it has reached at most half of the slots.
    pub(crate) stuck_since: Option<Instant>,
    /// The seeds without slots that the client has gone back to for that reason.
    pub(crate) fallback_seeds: NodeSet,
    /// The last nodes that the client has dropped, the newest first.
    pub(crate) dropped: VecDeque<DroppedNode>,
    /// The credentials that the caller has set last, for any node. New nodes get them.
    pub(crate) credentials: Option<Credentials>,
}

/// A node that the client has dropped. A later map may name it again. The client must then end the old connection, and remember
/// the node's clock and quarantine.
#[derive(Debug)]
pub(crate) struct DroppedNode {
    pub(crate) endpoint: Endpoint,
    pub(crate) entry: NodeEntry,
    pub(crate) connections: Vec<Identity>,
}

impl Cluster {
    pub(crate) fn new() -> Self {
        Self {
            due: Instant::NEVER,
            ..Self::default()
        }
    }

    /// Remembers a node, in place of an earlier one at its address. Forgets the oldest one if there are too many.
    pub(crate) fn note_dropped(&mut self, node: DroppedNode) {
        self.dropped.retain(|it| it.endpoint != node.endpoint);
        self.dropped.push_front(node);
        self.dropped.truncate(MAX_NODES);
    }

    /// A redirect has named this node: `ASK` if `asking` is set, and otherwise `MOVED`, which makes it a primary. Decides how long
    /// the client keeps the node if no map gives it a slot.
    pub(crate) fn note_redirect(
        &mut self,
        now: Instant,
        config: &Config,
        node: NodeId,
        asking: bool,
    ) {
        // after `MOVED`, the time is short: the node may be dead, and redirected commands wait until the client drops it
        let soon = now + config.timing.stall_after;
        if asking {
            // the node may have one of our keys while it has no slot
            self.kept_until
                .insert(node, now + config.max_ttl.as_duration());
        } else if self.primaries.insert(node) {
            // the next map may come from a node that has not heard of this primary yet
            self.kept_until.insert(node, soon);
        } else if let Some(until) = self.kept_until.get_mut(&node) {
            *until = soon.min(*until);
        }
    }

    /// Whether the client may use a map. Its sender may have joined another cluster, or may have got the address of a former
    /// primary. `has_others` says whether the client can still ask another primary.
    pub(crate) fn believes(
        &self,
        node: NodeId,
        is_seed: bool,
        map: &SlotsReply,
        has_others: bool,
    ) -> bool {
        // the client asks a seed without slots only if its own map may be the wrong one
        if self.is_familiar(map) || is_seed && !self.primaries.contains(node) {
            return true;
        }
        let knows_a_node = !self.ids.is_disjoint(&map.ids);
        !has_others && (knows_a_node || is_seed || self.ignored_maps >= MOST_IGNORED)
    }

    /// Whether a map is that of our cluster. A single known id may be that of the sender, because a removed node keeps its id. So
    /// we need two, unless our map has at most two ids.
    pub(crate) fn is_familiar(&self, map: &SlotsReply) -> bool {
        let known = self.ids.intersection(&map.ids).count();
        !map.ranges.is_empty() && (known >= 2 || known * 2 >= self.ids.len())
    }
}
