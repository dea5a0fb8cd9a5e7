//! Asynchronous replication: changes reach the replicas of a node later, and one of them replaces the node when it dies.

use core::time::Duration;
use std::collections::VecDeque;

use quorlock_core::RestartCheck;
use quorlock_embedded::{
    Incarnation, Node, Offset, ServerConfig, ServerLimits, ServerTime, Snapshot,
};

use super::clock::nanos;
use super::invariant::Checked;
use super::key_checks::Renewal;
use super::plan::{Members, Subject, below, choose};
use super::server::Server;
use super::world::{What, World};

/// The direction of a message between a node and a replica.
#[derive(Clone, Copy)]
enum Way {
    Back = 1,
    There = 0,
}

impl World<'_> {
    /// Sends the latest changes of a node to its replicas.
    pub(super) fn replicate(&mut self, node: usize) {
        if self.servers[node].has_news() {
            self.send_replicas(node);
        }
    }

    /// Sends all data of a node to its replicas.
    pub(super) fn send_replicas(&mut self, node: usize) {
        for replica in 0..self.servers[node].replicas.len() {
            let state = self.servers[node].news();
            let (life, offset) = state.at;
            let arrives = self.now + self.lag(Way::There, node, replica, (life, offset.as_u64()));
            let arrives = self.servers[node].replicas[replica].send(state, arrives);
            let what = What::Replicate {
                node,
                replica,
                life,
            };
            self.queue.push(arrives, what);
        }
    }

    /// The next change has reached a replica, which confirms it.
    pub(super) fn reach_replica(&mut self, node: usize, replica: usize) {
        let server = &mut self.servers[node];
        let life = server.life;
        let Some(offset) = server.replicas[replica].take() else {
            return;
        };
        let lag = self.lag(Way::Back, node, replica, (life, offset.as_u64()));
        let what = What::Heard {
            node,
            replica,
            life,
            offset,
        };
        self.queue.push(self.now + lag, what);
    }

    /// Answers the clients whose `WAIT` is confirmed or has timed out.
    pub(super) fn answer_waiting(&mut self, node: usize) -> Checked {
        while let Some(connection) = self.servers[node].poll_ready(self.now) {
            self.serve(connection)?;
        }
        self.set_wait_timer(node);
        Ok(())
    }

    /// Sets the timer for the next `WAIT` that times out.
    pub(super) fn set_wait_timer(&mut self, node: usize) {
        let server = &mut self.servers[node];
        if let Some(due) = server.poll_timeout(self.now)
            && due < server.timer
        {
            server.timer = due;
            self.queue.push(due, What::WaitOver { node });
        }
    }

    /// Replicas of a node receive nothing for some time.
    pub(super) fn hold_replicas(&mut self, node: usize, which: Members, until: u64) {
        let replicas = &mut self.servers[node].replicas;
        for replica in which.among(replicas.len()) {
            let held = &mut replicas[replica].held_until;
            *held = until.max(*held);
        }
    }

    /// A node dies, and one of its replicas will replace it.
    pub(super) fn fail_over(&mut self, fault: usize, node: usize, down: u64) {
        let server = &self.servers[node];
        if server.down_by.is_some() || server.replicas.is_empty() || !self.may_fail_over(node) {
            return;
        }
        self.tally.failovers += 1;
        self.tally.failovers_that_lose += u64::from(server.is_ahead());
        self.crash_node(node, fault);
        self.tell_all(node, |view| view.set_down(true));
        if let Some(recorder) = &mut self.recorder {
            recorder.keys_lost(self.now, node);
        }
        self.start_later(fault, down);
    }

    /// The replica replaces its node.
    pub(super) fn end_failover(&mut self, fault: usize, node: usize) {
        let server = &mut self.servers[node];
        if server.down_by == Some(fault) {
            let old = server.endpoint();
            server.promote(self.now, self.plan.settings.restart_check);
            let new = server.endpoint();
            self.tell_all(node, |view| {
                view.replace(&old, &new);
                view.set_down(false);
            });
            self.record_loss(node);
            self.send_replicas(node);
        }
    }

    /// The delay of a change on its way to a replica, or of its confirmation.
    fn lag(&self, way: Way, node: usize, replica: usize, at: (usize, u64)) -> u64 {
        let link = (replica as u64) << 1 | way as u64;
        let numbers = [node as u64, link, at.0 as u64, at.1];
        let drawn = choose(self.plan.seed, Subject::Lag, numbers);
        below(drawn, nanos(self.plan.replicas.lag))
    }
}

/// The age of a node when a run begins, and of a replica when it replaces a node.
const AGE: Duration = Duration::from_hours(1);

/// A copy of a node's keys, on its disk or on a replica.
#[derive(Clone, Debug)]
pub(super) struct Copied {
    pub(super) keys: Snapshot,
    pub(super) renewals: Vec<Renewal>,
}

/// The keys of a node after a change.
#[derive(Clone, Debug)]
pub(super) struct State {
    /// The life of the node and its offset in the stream of changes. The replica with the larger value has more data.
    pub(super) at: (usize, Offset),
    pub(super) copied: Copied,
}

#[derive(Debug)]
pub(super) struct Replica {
    pub(super) has: State,
    /// Changes on their way to the replica, the oldest first. Each has an event in the queue.
    stream: VecDeque<State>,
    /// When the last change arrives. No later change arrives before it.
    last: u64,
    /// The replica receives nothing until then.
    pub(super) held_until: u64,
}

impl Replica {
    /// A replica that has all data.
    pub(super) const fn new(has: State) -> Self {
        Self {
            has,
            stream: VecDeque::new(),
            last: 0,
            held_until: 0,
        }
    }

    /// Sends a change. Returns when it arrives.
    pub(super) fn send(&mut self, state: State, arrives: u64) -> u64 {
        self.stream.push_back(state);
        self.last = self.last.max(arrives);
        self.last
    }

    /// The next change arrives. Returns the new offset of the replica.
    pub(super) fn take(&mut self) -> Option<Offset> {
        self.has = self.stream.pop_front()?;
        Some(self.has.at.1)
    }

    /// The node has died: changes on their way are lost.
    pub(super) fn cut(&mut self) {
        self.stream.clear();
        self.last = 0;
    }
}

impl Server {
    /// Adds replicas that have all data.
    pub(super) fn add_replicas(&mut self, count: u8) {
        self.sent = self.node.written();
        for replica in 0..count.into() {
            self.replicas.push(Replica::new(self.news()));
            self.hear(replica, self.sent);
        }
    }

    /// A copy of the node's keys.
    pub(super) fn copied(&self) -> Copied {
        Copied {
            keys: self.node.snapshot(),
            renewals: self.renewals.clone(),
        }
    }

    /// The present data, for a replica.
    pub(super) fn news(&self) -> State {
        State {
            at: (self.life, self.node.written()),
            copied: self.copied(),
        }
    }

    /// Whether the data has changed since the last call.
    pub(super) fn has_news(&mut self) -> bool {
        let written = self.node.written();
        let earlier = core::mem::replace(&mut self.sent, written);
        earlier < written
    }

    /// A replica has confirmed this offset.
    pub(super) fn hear(&mut self, replica: usize, offset: Offset) {
        self.node.handle_replica_ack(replica, offset);
    }

    /// The next connection whose `WAIT` is over, by its number.
    pub(super) fn poll_ready(&self, now: u64) -> Option<usize> {
        let time = self.clock.server_time(now, self.jumped_us);
        let ready = self.node.poll_ready(time)?;
        let connection = self.connections.iter().find(|(id, _)| *id == ready)?;
        Some(connection.1)
    }

    /// When the next `WAIT` times out, in true time.
    pub(super) fn poll_timeout(&self, now: u64) -> Option<u64> {
        let due = self.node.poll_timeout()?;
        Some(self.clock.when_server(due, self.jumped_us).max(now))
    }

    /// The replica with the most data.
    fn ahead(&self) -> Option<&Replica> {
        self.replicas.iter().max_by_key(|replica| replica.has.at)
    }

    /// Whether a replica has all data from before the node's last new slot.
    pub(super) fn is_settled(&self) -> bool {
        let ahead = self.ahead().map(|replica| replica.has.at);
        ahead >= Some((self.life, self.arrived))
    }

    /// Whether the node has data that no replica has.
    pub(super) fn is_ahead(&self) -> bool {
        let ahead = self.ahead().map(|replica| replica.has.at);
        ahead < Some((self.life, self.node.written()))
    }

    /// The node dies, and changes on their way are lost.
    pub(super) fn crash(&mut self, fault: usize) {
        self.down_by = Some(fault);
        self.paused_until = 0;
        self.timer = u64::MAX;
        self.life += 1;
        for replica in &mut self.replicas {
            replica.cut();
        }
    }

    /// The replica with the most data replaces the node. Its process is old, and its clock is the same.
    pub(super) fn promote(&mut self, now: u64, check: RestartCheck) {
        let Some(ahead) = self.ahead() else { return };
        let Copied { keys, renewals } = ahead.has.copied.clone();
        let time = self.clock.server_time(now, self.jumped_us);
        let replicas = u8::try_from(self.replicas.len()).expect("as many as a plan says");
        let view = self.node.cluster().cloned();
        self.node = node_of((self.number, self.life), replicas, self.forbidden, time);
        self.node.restore(&keys);
        self.move_in(view);
        self.renewals = renewals;
        self.sent = self.node.written();
        self.down_by = None;
        // only this check promises to notice a promotion
        self.forgot_at = (check == RestartCheck::Strict).then_some(now);
        self.lost_data_at = Some(now);
    }
}

/// The run id of a node in one of its lives.
pub(super) fn run_id_of(number: usize, life: usize) -> Incarnation {
    Incarnation::from_seed((life as u64) << 32 | number as u64)
}

/// A node with a long uptime and lagging replicas.
pub(super) fn node_of(
    (number, life): (usize, usize),
    replicas: u8,
    forbidden: &[&str],
    now: ServerTime,
) -> Node {
    let config = ServerConfig {
        first_incarnation: false,
        forbidden: forbidden.iter().map(ToString::to_string).collect(),
        limits: ServerLimits::DEFAULT,
        password: None,
        replicas,
        run_id: run_id_of(number, life),
    };
    let mut node = Node::new(config, now.before(AGE));
    if replicas > 0 {
        node.let_replicas_lag();
    }
    node
}
