//! The nodes of a cluster: how they are found, asked for the map of slots, and dropped.
//!
//! The client asks for the map when a node connects, stalls, disconnects, evicts keys, has too few replicas, or answers `MOVED`,
//! `CLUSTERDOWN` or `NOPERM`. It also asks if an idle primary has left the cluster. It asks again, with growing pauses, until it is
//! connected to the primary of each slot. No pause is shorter than the first one of [`Timing::refresh`](crate::Timing). The client
//! asks one node at a time, and a different one each time, because one node may know less than another. If it knows the primary of
//! each slot, and no primary is in trouble, it asks only primaries.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use quorlock_resp::encode;

use super::CoreClient;
use super::input::redirect_failed;
use crate::cluster::DroppedNode;
use crate::cluster::endpoint::Endpoint;
use crate::cluster::redirect::{Redirect, RedirectTarget};
use crate::cluster::slots::SlotMap;
use crate::cluster::slots_reply::{self, SlotRange, SlotsReply};
use crate::connection::health::{Link, LinkPhase, NodeRequest};
use crate::nodes::NodeState;
use crate::nodes::id::{MAX_NODES, NodeId, NodeSet};
use crate::nodes::problem::Problem;
use crate::time::Instant;
use crate::wire::command::CommandId;

impl CoreClient {
    /// Connects to the seeds that are not in use yet. Returns all seeds for which the client has room.
    pub(super) fn find_seeds(&mut self) -> NodeSet {
        let seeds = self.config.cluster.iter().flat_map(|it| &it.seeds);
        // leave room for a primary: the cluster may know its nodes under other addresses
        let seeds: Vec<_> = seeds.take(MAX_NODES - 1).cloned().collect();
        seeds.into_iter().filter_map(|it| self.find(it)).collect()
    }

    /// Connects to the seeds again if at least half of the slots have been out of reach for `connect_timeout`. The client's maps may
    /// come from nodes that are cut off from their cluster. Returns the seeds, which the client must keep even without slots.
    ///
    /// The client stays with its map while it holds a lock, because the map of a seed that is cut off would cost that lock.
    /// `CLUSTERDOWN` is no reason to go back either: the address of a seed may lead to another cluster by now.
    fn find_seeds_if_stuck(&mut self, primaries: NodeSet, reaches_most: bool) -> NodeSet {
        let now = self.locks.cx.now;
        let cluster = &mut self.cluster;
        if reaches_most || self.locks.table.holds_lock() {
            cluster.stuck_since = None;
        } else if *cluster.stuck_since.get_or_insert(now) + self.config.timing.connect_timeout
            <= now
        {
            let seeds = self.find_seeds();
            self.cluster.fallback_seeds = seeds.difference(primaries);
            return seeds;
        }
        NodeSet::EMPTY
    }

    /// The node at this address. Adds it if it is new; `None` if the client has as many nodes as it can have.
    fn find(&mut self, endpoint: Endpoint) -> Option<NodeId> {
        let known = |node: &NodeId| self.endpoint(*node) == Some(&endpoint);
        if let Some(node) = self.nodes().iter().find(known) {
            return Some(node);
        }
        let mut config = self.config.cluster.as_ref()?.node.clone();
        config.name = alloc::format!("{endpoint}");
        let (cx, dropped) = (&mut self.locks.cx, &self.cluster.dropped);
        let dropped = dropped.iter().find(|it| it.endpoint == endpoint);
        let node = cx.nodes.add(cx.now, dropped.map(|it| &it.entry))?;
        let mut link = Link::new(config, Some(endpoint), &self.config);
        if let Some(credentials) = self.cluster.credentials.clone() {
            link.set_credentials(credentials);
        }
        if let Some(dropped) = dropped {
            link.session.identities.clone_from(&dropped.connections);
        }
        // The new node may replace a primary that has failed or frozen during a change of the password. So it inherits
        // `worked_until`, and the client makes no long pause if the node refuses it at first.
        let accepted = |it: &Link| {
            let is_stalled = it.phase == LinkPhase::Stalled;
            is_stalled.then_some(cx.now).or(it.worked_until)
        };
        link.worked_until = self.links.iter().filter_map(accepted).max();
        match self.links.get_mut(node.index()) {
            Some(former) => *former = link,
            None => self.links.push(link),
        }
        self.connect(node);
        Some(node)
    }

    /// Sends these commands again, to the nodes that another node has named.
    pub(super) fn follow_redirects(&mut self, node: NodeId, redirects: Vec<(CommandId, Redirect)>) {
        for (command, Redirect { slot, to, asking }) in redirects {
            let Some(to) = self.find(to) else {
                let error = redirect_failed(command, Problem::TooManyPrimaries);
                self.fail_command(node, command, error);
                // the new primary may replace another one, and the next map then makes room for it
                self.want_slots(self.locks.cx.now);
                continue;
            };
            let (now, config) = (self.locks.cx.now, &self.config);
            self.cluster.note_redirect(now, config, to, asking);
            if !asking {
                self.locks.cx.topology.learn_slot(slot, to);
                self.want_slots(now);
            }
            self.locks
                .handle_redirect(node, command, RedirectTarget { node: to, asking });
        }
    }

    /// Asks for the map at `soonest`, or later if the client has just asked.
    pub(super) fn want_slots(&mut self, soonest: Instant) {
        if self.config.cluster.is_some() {
            let (cluster, least) = (&mut self.cluster, self.config.timing.refresh.pause(1));
            let earliest = cluster.asked.map_or(soonest, |(_, at)| at + least);
            cluster.due = cluster.due.min(soonest.max(earliest));
            cluster.wanted = true;
        }
    }

    /// Asks a primary for its map, to check that it still belongs to the cluster. No redirect shows that while the client locks none
    /// of its keys. The client does not use the map, because the primary may be cut off from the other nodes.
    pub(super) fn ask_for_membership(&mut self, node: NodeId) {
        if self.cluster.primaries.contains(node) {
            self.send_cluster_slots(node, NodeRequest::Membership);
        }
    }

    /// A node has sent an empty map. Ends its connection if that is old and idle, unless the node is one of our primaries. The node
    /// may be a seed whose name has several addresses, so the next connection may reach another server.
    pub(super) fn leave_empty_seed(&mut self, node: NodeId) {
        let is_old = |it: &Link| it.is_old_and_idle(self.locks.cx.now);
        let is_old = self.links.get(node.index()).is_some_and(is_old);
        if is_old && !self.cluster.primaries.contains(node) {
            let why = "it knows no hash slots: it is in no cluster, or its cluster is not set up";
            self.cut(node, Problem::Disconnected(why.into()));
        }
    }

    /// Asks for the map after a pause, which grows from one time to the next.
    pub(super) fn want_slots_later(&mut self) {
        if self.config.cluster.is_some() {
            self.cluster.attempts = self.cluster.attempts.saturating_add(1);
            let pause = self.config.timing.refresh.pause(self.cluster.attempts);
            let pause = self.random.jitter(pause);
            self.want_slots(self.locks.cx.now + pause);
        }
    }

    /// Asks for the map. Without a connected node, the client tries the seeds again, and asks the first one that is connected.
    pub(super) fn ask_for_slots(&mut self) {
        let now = self.locks.cx.now;
        let (ready, failed) = (self.ready_nodes(), self.nodes_with(Link::has_failed));
        let cluster = &mut self.cluster;
        cluster.due = Instant::NEVER;
        // A former primary or a seed may be cut off, and its map would replace a good one. So ask such a node only if there is a
        // reason to doubt our map.
        let troubled = cluster
            .primaries
            .intersection(failed.union(cluster.in_trouble));
        let has_doubts = !troubled.is_empty() || !self.locks.cx.topology.knows_all_slots();
        let without_slots = ready.difference(cluster.primaries);
        let skipped = if !has_doubts {
            without_slots
        } else if self.locks.table.holds_lock() {
            // the map of a former primary whose cluster is down would cost the lock
            without_slots.intersection(cluster.in_trouble.difference(cluster.without_map))
        } else {
            NodeSet::EMPTY
        };
        let others = ready.difference(skipped);
        let ready = if others.is_empty() { ready } else { others };
        let after = |node: &NodeId| cluster.asked.is_none_or(|(asked, _)| *node > asked);
        let Some(node) = ready.iter().find(after).or_else(|| ready.iter().next()) else {
            // a holder keeps its primaries, because they may be back before the seeds
            if !self.locks.table.holds_lock() {
                self.make_room(self.dead_nodes());
            }
            self.find_seeds();
            return;
        };
        cluster.asked = Some((node, now));
        // if this node has not answered by then, the client asks another one
        cluster.due = now + self.config.timing.refresh.pause(u32::MAX);
        cluster.wanted = false;
        self.send_cluster_slots(node, NodeRequest::Slots);
    }

    fn send_cluster_slots(&mut self, node: NodeId, request: NodeRequest) {
        if let Some(link) = self.links.get_mut(node.index()) {
            let now = self.locks.cx.now;
            let slots = |out: &mut _| encode::command(out, &slots_reply::COMMAND);
            link.session.send_with(now, request, slots);
            link.watch(now);
        }
    }

    /// Returns the reply if the client believes its map, and an empty reply otherwise. In that case the node may have left the
    /// cluster, so the client may connect to its seeds.
    pub(super) fn check_map(&mut self, node: NodeId, reply: SlotsReply) -> SlotsReply {
        let ready = self.ready_nodes().difference(node.into());
        let mut seeds = self.config.cluster.iter().flat_map(|it| &it.seeds);
        let is_seed = seeds.any(|seed| self.endpoint(node) == Some(seed));
        let cluster = &mut self.cluster;
        let others = cluster
            .primaries
            .intersection(ready)
            .difference(cluster.in_trouble);
        if !reply.ranges.is_empty() {
            if cluster.believes(node, is_seed, &reply, !others.is_empty()) {
                cluster.in_trouble.remove(node);
                cluster.without_map.remove(node);
                cluster.ignored_maps = 0;
                return reply;
            }
            cluster.ignored_maps += 1;
        }
        cluster.without_map.insert(node);
        // ask the other primaries first, because a seed may have left the cluster long ago
        let is_repeated = !cluster.in_trouble.insert(node);
        if others.is_empty() || is_repeated {
            self.find_seeds();
        }
        SlotsReply::default()
    }

    /// A node has answered `CLUSTER SLOTS`. `reply` is empty if it has no usable map. Otherwise `sent` is when the command was
    /// sent.
    pub(super) fn on_slots(&mut self, node: NodeId, sent: Instant, reply: SlotsReply) {
        let ready = self.ready_nodes();
        let cluster = &mut self.cluster;
        let has_map = !reply.ranges.is_empty();
        let is_first = has_map && cluster.primaries.is_empty();
        let is_newer = has_map && cluster.map_asked_at < sent;
        let is_older = has_map && sent < cluster.map_asked_at;
        // Accept a map that is newer than ours, even if we have since asked another node. If nodes are distant and slots move,
        // the client always asks again before the answer arrives. Without this rule, it would accept no map.
        let is_superseded = cluster.asked.is_none_or(|(asked, _)| asked != node);
        if is_older || is_superseded && !is_first && !is_newer {
            return;
        }
        // A seed may be cut off from the cluster. So ignore its map while the client holds a lock and can reach a primary.
        let is_fallback = cluster
            .fallback_seeds
            .difference(cluster.primaries)
            .contains(node);
        let reaches_primary = !cluster.primaries.intersection(ready).is_empty();
        if is_fallback && reaches_primary && self.locks.table.holds_lock() {
            return self.want_slots_later();
        }
        // something has changed since the client asked
        let is_old = cluster.wanted || is_superseded;
        if !is_old {
            cluster.due = Instant::NEVER;
        }
        let map = self.find_primaries(reply.ranges);
        let primaries = map.nodes();
        let mut whole = map.is_whole();
        if !primaries.is_empty() {
            let serving = self.ready_nodes().difference(self.cluster.without_map);
            let seeds = self.find_seeds_if_stuck(primaries, map.gives_most_slots_to(serving));
            (self.cluster.primaries, self.cluster.ids) = (primaries, reply.ids);
            self.cluster.map_asked_at = sent;
            self.locks.set_slots(map);
            // a release waits for the answer of a stalled node; end that connection, so that the release can go to the new
            // primary
            for node in self.locks.cx.stalled_with_moved_releases() {
                let why = "it does not answer, and one of its slots has moved";
                self.cut(node, Problem::Disconnected(why.into()));
            }
            let others = self.nodes().difference(primaries.union(seeds));
            if !is_old {
                whole &= self.retire(others);
            } else if is_first {
                // Drop dead seeds: each failure to connect would make the next map look outdated. The other seeds stay, because
                // they may know more.
                self.retire(others.intersection(self.dead_nodes()));
            }
            whole &= !is_old;
        } else if has_map {
            self.make_room(self.nodes().difference(self.ready_nodes()));
        }
        if whole && primaries.difference(self.ready_nodes()).is_empty() {
            self.cluster.attempts = 0;
        } else {
            self.want_slots_later();
        }
        // With a map, the locks may use all ready seeds. Without one, they may use only this node, and follow its redirects.
        for other in self.ready_nodes() {
            let is_new = self.locks.cx.nodes.info(other).is_none();
            if is_new && (other == node || !self.waits_for_map(other)) {
                self.offer_to_locks(other);
            }
        }
    }

    /// Adds the primaries of these ranges to the nodes, and returns their map. If they do not fit, drops the seeds without slots
    /// first.
    fn find_primaries(&mut self, ranges: Vec<SlotRange>) -> SlotMap {
        let named: BTreeSet<_> = ranges.iter().filter_map(|it| it.primary.as_ref()).collect();
        let is_other = |node: &NodeId| self.endpoint(*node).is_none_or(|it| !named.contains(it));
        let others: NodeSet = self.nodes().iter().filter(is_other).collect();
        if named.len() + others.len() > MAX_NODES {
            self.retire(others.difference(self.cluster.primaries));
        }
        let mut map = SlotMap::new();
        for range in ranges {
            let primary = match range.primary {
                Some(endpoint) => self.find(endpoint),
                // the client may still reach that primary
                None => self.locks.cx.topology.primary(range.first),
            };
            if let Some(node) = primary {
                map.assign(range.first, range.last, node);
            }
        }
        map
    }

    /// Whether this is a seed that the locks must not use yet. The cluster may know it under an address that the client can't
    /// reach. Then the client would drop the seed when the map arrives, and could not renew a lock from it.
    pub(super) fn waits_for_map(&self, node: NodeId) -> bool {
        let has_no_map = self.config.cluster.is_some() && self.cluster.primaries.is_empty();
        has_no_map && self.locks.cx.nodes.info(node).is_none()
    }

    fn ready_nodes(&self) -> NodeSet {
        self.nodes_with(|link| link.phase == LinkPhase::Ready)
    }

    /// The nodes that wait for their next attempt to connect.
    fn dead_nodes(&self) -> NodeSet {
        self.nodes_with(|link| !link.has_connection())
    }

    fn nodes_with(&self, keeps: fn(&Link) -> bool) -> NodeSet {
        let is_kept = |node: &NodeId| self.links.get(node.index()).is_some_and(keeps);
        self.nodes().iter().filter(is_kept).collect()
    }

    /// If the client has no room for another node, forgets its map and drops these nodes. Otherwise it would never find a large
    /// cluster again after all its nodes have got new addresses.
    fn make_room(&mut self, useless: NodeSet) {
        if self.nodes().len() == MAX_NODES && !useless.is_empty() {
            self.cluster.primaries = NodeSet::EMPTY;
            self.locks.set_slots(SlotMap::new());
            self.retire(useless);
        }
    }

    /// Drops these nodes, which have no slots. Returns false if one of them still has to answer, or must stay after a redirect.
    /// Such a node is dropped later.
    fn retire(&mut self, nodes: NodeSet) -> bool {
        // a command that waits to be sent also needs an answer
        self.flush();
        let mut all = true;
        for node in nodes {
            let until = self.cluster.kept_until.get(&node);
            let is_kept = until.is_some_and(|until| *until > self.locks.cx.now);
            let has_to_answer =
                |link: &Link| link.phase == LinkPhase::Ready && link.session.in_flight() > 0;
            if is_kept || self.links.get(node.index()).is_some_and(has_to_answer) {
                all = false;
                continue;
            }
            let unanswered = self.shut(node).into_iter().flatten();
            let why = Problem::Disconnected("it has no slots of the cluster".into());
            self.locks
                .handle_node(self.locks.cx.now, node, NodeState::Down(why));
            self.drop_requests(node, unanswered);
            if let Some(entry) = self.locks.cx.nodes.remove(node)
                && let Some(link) = self.links.get(node.index())
                && let Some(endpoint) = link.endpoint.clone()
            {
                self.cluster.note_dropped(DroppedNode {
                    endpoint,
                    entry,
                    connections: link.session.identities.clone(),
                });
            }
            // the releases for the removed node go to the nodes that now have its slots
            self.locks.cx.retarget_releases();
            self.cluster.fallback_seeds.remove(node);
            self.cluster.in_trouble.remove(node);
            self.cluster.without_map.remove(node);
        }
        all
    }
}
