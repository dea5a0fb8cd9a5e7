//! What changes of nodes and cluster slots mean for the locks.

use super::Locks;
use crate::cluster::redirect::RedirectTarget;
use crate::cluster::slots::SlotMap;
use crate::cluster::topology::Topology;
use crate::event::Warning;
use crate::lock::acquire::{Acquisition, Next};
use crate::lock::lease::Lease;
use crate::nodes::NodeState;
use crate::nodes::id::{NodeId, NodeSet};
use crate::nodes::problem::Problem;
use crate::time::Instant;
use crate::util::slab::Id;
use crate::wire::command::{CommandId, Operation};
use crate::wire::key_names::key_of_channel;
use crate::wire::reply::{Answer, CommandError};

/// If a key has more listeners than this, those that wait for a latch stop listening. Otherwise each release would visit all of
/// them. Up to this number, all stay subscribed, because a new subscription costs a round.
const MOST_LISTENERS: usize = 64;

impl Locks {
    /// The state of a node has changed. Before you report a node as ready again, return
    /// [`CommandError::ConnectionLost`](crate::CommandError) for each pending command of its old connection.
    pub fn handle_node(&mut self, now: Instant, node: NodeId, mut state: NodeState) {
        let now = self.advance(now);
        if !self.cx.nodes.members.contains(node) || self.is_closed() {
            return;
        }
        let before = self.cx.nodes.problem(node, now);
        let is_cluster = self.cx.topology.is_cluster();
        if matches!(state, NodeState::Stalled) && self.cx.nodes.info(node).is_none() && !is_cluster
        {
            // Ignore `Stalled` for a node that is not ready yet. It would count as connected before we have checked that no other
            // node is the same server.
            return;
        }
        if let NodeState::Ready(info) = &state
            && let Some(problem) = self.cx.nodes.duplicate_server(now, node, info)
        {
            state = NodeState::Down(problem);
        }
        let is_new = self.cx.nodes.set_state(now, node, state);
        let (mut warning, mut others) = (None, NodeSet::EMPTY);
        if is_new {
            let cx = &mut self.cx;
            let (changed, may_lack_keys) = cx.nodes.admit(now, node, &mut cx.commands);
            if may_lack_keys {
                self.table.renew_all(now);
            }
            others = changed.difference(node.into());
            self.queues.resubscribe(&mut self.table, &mut self.cx, node);
            warning = self.cx.nodes.warning(node);
        }
        let is_connected = self.cx.nodes.connected.contains(node);
        if !is_connected {
            self.queues
                .end_subscriptions(&mut self.table, &mut self.cx, node);
        }
        if is_new || self.cx.nodes.problem(node, now) != before {
            if is_connected {
                self.cx.send_releases_to(node);
            }
            self.on_node_change(node, warning);
        }
        // these come last, so that a round that loses their votes can already count on the new node
        for other in others {
            self.on_node_change(other, None);
        }
    }

    /// A node has started or stopped voting: tells the caller and every lock.
    pub(crate) fn on_node_change(&mut self, node: NodeId, warning: Option<Warning>) {
        self.cx.report_node(node, warning);
        let is_cluster = self.cx.topology.is_cluster();
        for id in self.table.entries.ids() {
            if is_cluster {
                self.with_acquisition(id, Acquisition::follow_slot);
            }
            self.with_lease(id, |lease, cx| lease.on_node_change(cx, node));
            self.with_acquisition(id, |lock, cx| lock.on_node_change(cx, node));
        }
        if self.cx.nodes.connecting.is_empty() {
            self.cx.rounds_before_connect = 0;
        }
        self.start_waiting_rounds();
    }

    /// A node has sent a message on a channel, because the lock of this channel is free there, or has a shorter lease. Pass on the
    /// messages and answers of a connection in the order in which they arrive.
    pub fn handle_message(&mut self, now: Instant, node: NodeId, channel: &[u8], message: &[u8]) {
        self.advance(now);
        let queue = key_of_channel(channel).and_then(|key| self.queues.find(key));
        let is_subscribed = |id: &Id| {
            let queue = self.queues.get(*id);
            queue.is_some_and(|queue| queue.subscribed_on.contains(node))
        };
        if let Some(queue) = queue.filter(is_subscribed) {
            let was_straggler = self.cx.nodes.stragglers.contains(node);
            self.cx.nodes.note_message(node);
            let listeners = self.queues.listeners(queue);
            let are_many = listeners.len() > MOST_LISTENERS;
            for lock in listeners {
                self.with_acquisition(lock, |lock, cx| lock.on_freed(cx, node, message));
                if was_straggler {
                    self.with_acquisition(lock, |lock, cx| lock.on_free_straggler(cx, node));
                }
                let stop = Acquisition::stop_listening_without_latch;
                if are_many && self.table.with_acquisition(lock, stop) == Some(true) {
                    self.queues.unsubscribe(&self.table, &self.cx, lock);
                }
            }
        }
    }

    /// A node has ended the subscription to `channel` with `SUNSUBSCRIBE`, because the hash slot of the channel has left the
    /// node. Locks that need its messages try again, and so find the new node of the slot.
    pub fn handle_channel_end(&mut self, now: Instant, node: NodeId, channel: &[u8]) {
        self.advance(now);
        if let Some(queue) = key_of_channel(channel).and_then(|key| self.queues.find(key)) {
            self.queues
                .end_subscription(&mut self.table, &mut self.cx, queue, node);
        }
    }

    /// Why a node does not vote for new locks at present, or `None` if it votes.
    #[must_use]
    pub fn problem(&self, node: NodeId) -> Option<Problem> {
        self.cx.nodes.problem(node, self.cx.now)
    }

    /// A node has reported which nodes have which slots.
    pub(crate) fn set_slots(&mut self, map: SlotMap) {
        self.cx.topology = Topology::Cluster(map);
        for id in self.table.entries.ids() {
            self.with_acquisition(id, Acquisition::follow_slot);
            self.with_lease(id, Lease::follow_slot);
        }
        self.cx.retarget_releases();
    }

    /// A node has not executed a command, and has named another node instead. This replaces the answer.
    pub(crate) fn handle_redirect(&mut self, node: NodeId, id: CommandId, to: RedirectTarget) {
        let mut was_followed = false;
        match id.operation {
            Operation::Acquire | Operation::HandOver => {
                if let Some(release) = id.release {
                    self.cx.redirect_release(node, release, to);
                }
                self.with_acquisition(id.sender, |lock, cx| {
                    let next = lock.redirect_round(cx, node, id.attempt, to);
                    was_followed = next.is_some();
                    next.unwrap_or(Next::Stay)
                });
            }
            Operation::Extend => {
                self.with_lease(id.sender, |lease, cx| {
                    was_followed = lease.redirect_renewal(cx, id.attempt, to);
                });
                if was_followed {
                    self.renew_waiting(node);
                }
            }
            Operation::Inspect => {
                was_followed = self.inspections.redirect(&mut self.cx, node, id.sender, to);
            }
            Operation::Release => {
                self.cx.redirect_release(node, id.sender, to);
                was_followed = true;
            }
            Operation::Arm
            | Operation::Clock
            | Operation::RaiseCounter
            | Operation::Repair
            | Operation::Set
            | Operation::Subscribe
            | Operation::Unsubscribe => {}
        }
        if !was_followed {
            // the release part of a handover was handled above, so only its acquire part fails
            let operation = if id.operation == Operation::HandOver {
                Operation::Acquire
            } else {
                id.operation
            };
            let answer = Answer::none(operation, CommandError::NotSent(Problem::Moving));
            self.handle_answer(self.cx.now, node, id, answer);
        }
    }
}
