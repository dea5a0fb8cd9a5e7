//! The event loop: one queue of events, ordered by true time.

use core::cmp::Ordering;
use core::mem;
use core::time::Duration;
use std::collections::BinaryHeap;

use quorlock_core::{Conn, CoreClient, Instant, Limits, LockId, Output};
use quorlock_embedded::Offset;
use quorlock_resp::Decoder;

use super::application::{Storage, Write};
use super::client::Participant;
use super::client_checks::Beliefs;
use super::clock::nanos;
use super::cluster::Cluster;
use super::invariant::{Checked, Invariant, Violation};
use super::network::{Connection, End, Link, Toward};
use super::plan::{Ending, FaultKind, Memory, Operation, Plan, Subject, below, choose, mix};
use super::rounds::Rounds;
use super::server::{Repeat, Server};
use super::tally::Tally;
use super::trace::{Recorder, Trace};
use super::votes::Votes;

/// An odd number from the golden ratio. It spreads the words of a message over the digest.
const ODD: u64 = 0x9e37_79b9_7f4a_7c15;

/// The state of a run.
#[derive(Debug)]
pub(super) struct World<'p> {
    pub(super) plan: &'p Plan,
    pub(super) now: u64,
    pub(super) queue: Queue,
    pub(super) clients: Vec<Participant>,
    /// The operations of the plan, followed by the adoptions that the run adds.
    pub(super) operations: Vec<Operation>,
    /// The client of each process, by the number of the process.
    pub(super) lives: Vec<usize>,
    pub(super) servers: Vec<Server>,
    pub(super) connections: Vec<Connection>,
    /// By client, then by node.
    pub(super) links: Vec<Link>,
    pub(super) cluster: Cluster,
    pub(super) storage: Storage,
    pub(super) writes: Vec<Write>,
    pub(super) beliefs: Beliefs,
    pub(super) rounds: Rounds,
    pub(super) votes: Votes,
    pub(super) repeats: Vec<Repeat>,
    pub(super) tally: Tally,
    pub(super) recorder: Option<Recorder>,
    /// Reads the requests of clients.
    pub(super) decoder: Decoder,
    /// Counts the events at the present time, to notice endless loops.
    moment: Moment,
}

impl<'p> World<'p> {
    pub(super) fn new(plan: &'p Plan, recorder: Option<Recorder>) -> Self {
        let (clients, nodes) = (plan.client_clocks.len(), plan.node_clocks.len());
        let keys = plan.settings.keys;
        let mut world = Self {
            plan,
            now: 0,
            queue: Queue::default(),
            clients: plan
                .client_clocks
                .iter()
                .copied()
                .map(Participant::new)
                .collect(),
            operations: plan.operations.clone(),
            lives: Vec::new(),
            servers: (0..nodes).map(|node| Server::new(plan, node)).collect(),
            connections: Vec::new(),
            links: vec![Link::default(); clients * nodes],
            cluster: Cluster::new(&plan.settings),
            storage: Storage::new(keys, plan.settings.fenced),
            writes: Vec::new(),
            beliefs: Beliefs::new(keys),
            rounds: Rounds::new(plan.settings.cluster.is_some()),
            votes: Votes::default(),
            repeats: Vec::new(),
            tally: Tally::default(),
            recorder,
            decoder: Decoder::default(),
            moment: Moment::default(),
        };
        world.schedule();
        world
    }

    /// Puts the operations and faults of the plan into the queue.
    fn schedule(&mut self) {
        for (operation, it) in self.plan.operations.iter().enumerate() {
            self.queue.push(nanos(it.at), What::Operation { operation });
        }
        for (fault, it) in self.plan.faults.iter().enumerate() {
            self.queue.push(nanos(it.at), What::Fault { fault });
            if let FaultKind::Restart {
                memory: Memory::Old(age),
                ..
            } = it.kind
            {
                let at = nanos(it.at.saturating_sub(age));
                self.queue.push(at, What::Snapshot { fault });
            }
        }
        if let Some(within) = self.plan.settings.inspect_within {
            for client in 0..self.clients.len() {
                self.queue.push(nanos(within), What::Inspect { client });
            }
        }
        if let Ending::Quiet { after } = self.plan.ending {
            self.queue.push(nanos(after), What::Quiet);
        }
    }

    /// Runs to the end, or to the first violation.
    pub(super) fn run(mut self) -> (Tally, Option<Violation>, Option<Trace>) {
        let checked = self.turn().and_then(|()| self.votes.check());
        let violation = checked.err().map(|broken| Violation {
            invariant: broken.invariant,
            at: Duration::from_nanos(self.now),
            what: broken.what,
        });
        self.tally.span = Duration::from_nanos(self.now);
        let (now, violated) = (self.now, violation.as_ref());
        let trace = self
            .recorder
            .map(|recorder| recorder.finish(now, self.beliefs.all(), violated));
        (self.tally, violation, trace)
    }

    fn turn(&mut self) -> Checked {
        for client in 0..self.clients.len() {
            let mut operations = self.plan.operations.iter();
            if operations.any(|operation| operation.client == client) {
                self.start_client(client);
                self.settle(client)?;
            }
        }
        while let Some((at, what)) = self.queue.pop() {
            if let Ending::Stop { at: end } = self.plan.ending
                && at > nanos(end)
            {
                self.now = nanos(end);
                return self.check_told();
            }
            self.now = at;
            self.moment.check_next(at, self.queue.heap.len())?;
            match self.due(what) {
                Due::Later(at) => self.queue.push(at, what),
                Due::Never => {}
                Due::Now => {
                    self.tally.events += 1;
                    // also before the event, which may be the late report of a loss
                    self.check_told()?;
                    self.happen(what)?;
                    self.check_told()?;
                }
            }
        }
        self.check_rest()
    }

    fn happen(&mut self, what: What) -> Checked {
        match what {
            What::Broken { connection, .. } => return self.broken(connection),
            What::Close { client, within } => return self.close(client, within),
            What::Connected { connection } => return self.connected(connection),
            What::Decided { write, .. } => self.send_write(write),
            What::Fault { fault } => self.strike(fault),
            What::Heard {
                node,
                replica,
                offset,
                ..
            } => {
                self.servers[node].hear(replica, offset);
                return self.answer_waiting(node);
            }
            What::Inspect { client } => return self.inspect(client),
            What::Operation { operation } => {
                return self.ask(self.operations[operation], false);
            }
            What::Poll { client } => return self.poll_and_work(client),
            What::Probed { connection, .. } => return self.probed(connection),
            What::Quiet => return self.calm_down(),
            What::Replicate { node, replica, .. } => self.reach_replica(node, replica),
            What::Repeat { repeat } => return self.execute_again(repeat),
            What::Reshard => self.reshard(),
            What::Snapshot { fault } => self.save(fault),
            What::Start { fault } => return self.start(fault),
            What::Step {
                client, lock, step, ..
            } => return self.step(client, lock, step),
            What::Timer { client } => return self.fire(client),
            What::ToClient { connection } => return self.reach_client(connection),
            What::ToNode { connection } => return self.reach_node(connection),
            What::WaitOver { node } => {
                self.servers[node].timer = u64::MAX;
                return self.answer_waiting(node);
            }
            What::Writable { client, conn } => return self.make_room(client, conn),
            What::Write { write } => return self.write(write),
        }
        Ok(())
    }

    /// Starts a process of a client, without any memory.
    pub(super) fn start_client(&mut self, client: usize) {
        let life = self.lives.len();
        self.lives.push(client);
        let seeds = self.seeds(client);
        self.clients[client].start(self.plan, self.now, (client, life), seeds);
    }

    fn connected(&mut self, connection: usize) -> Checked {
        let it = &mut self.connections[connection];
        it.end = End::Open;
        let (client, conn) = (it.client, it.conn);
        let participant = &mut self.clients[client];
        let now = participant.clock.read(self.now);
        if let Some(core) = &mut participant.core {
            core.handle_connected(now, conn);
        }
        self.settle(client)
    }

    fn broken(&mut self, connection: usize) -> Checked {
        let it = &mut self.connections[connection];
        it.end = End::Closed;
        let (client, conn) = (it.client, it.conn);
        let participant = &mut self.clients[client];
        participant.leave(conn.node());
        let now = participant.clock.read(self.now);
        if let Some(core) = &mut participant.core {
            core.handle_disconnected(now, conn, "broken");
        }
        self.settle(client)
    }

    /// A client opens a second connection to the node of a silent one.
    fn probe(&mut self, client: usize, conn: Conn) {
        let current = self.clients[client].peer(conn.node()).current;
        if let Some((delay, connection)) = self.plan.settings.probe_delay.zip(current) {
            let at = self.now + nanos(delay);
            self.queue.push(at, What::Probed { client, connection });
        }
    }

    fn probed(&mut self, connection: usize) -> Checked {
        let it = &self.connections[connection];
        let (client, conn, server) = (it.client, it.conn, &self.servers[it.node]);
        if it.end == End::Closed || server.down_by.is_some() || server.paused_until > self.now {
            return Ok(());
        }
        let now = self.clients[client].clock.read(self.now);
        self.tally.probes += 1;
        if let Some(core) = self.core(client) {
            core.handle_probed(now, conn);
        }
        self.settle(client)
    }

    fn make_room(&mut self, client: usize, conn: Conn) -> Checked {
        if let Some(core) = self.core(client) {
            core.handle_writable(conn);
        }
        self.settle(client)
    }

    /// The timer of a client fires.
    fn fire(&mut self, client: usize) -> Checked {
        let participant = &mut self.clients[client];
        let now = participant.clock.read(self.now);
        participant.timer = u64::MAX;
        let Some(core) = &mut participant.core else {
            return Ok(());
        };
        core.handle_timeout(now);
        self.settle(client)?;
        let settings = &self.plan.settings;
        if settings.limits.in_flight < Limits::DEFAULT.in_flight || settings.busy.is_some() {
            // A command that finds no room fails in `poll`, and what follows may be due at once. A busy client has not polled yet.
            // `Moment` notices endless loops.
            return Ok(());
        }
        let core = self.clients[client].core.as_ref();
        check_timer(client, now, core.and_then(CoreClient::poll_timeout))
    }

    /// A client has handled a call. It polls at once, or after all other events of this time if it is busy.
    pub(super) fn settle(&mut self, client: usize) -> Checked {
        if self.plan.settings.busy.is_none() {
            return self.poll(client);
        }
        if !mem::replace(&mut self.clients[client].will_poll, true) {
            self.queue.push(self.now, What::Poll { client });
        }
        Ok(())
    }

    /// A busy client polls, and then does other work for a while.
    fn poll_and_work(&mut self, client: usize) -> Checked {
        self.poll(client)?;
        let drawn = choose(
            self.plan.seed,
            Subject::Busy,
            [client as u64, self.now, 0, 0],
        );
        let until = self.now + below(drawn, self.plan.settings.busy.map_or(0, nanos));
        let participant = &mut self.clients[client];
        participant.will_poll = false;
        participant.paused_until = participant.paused_until.max(until);
        Ok(())
    }

    /// Polls a client until it has nothing more to do, and sets its timer.
    pub(super) fn poll(&mut self, client: usize) -> Checked {
        // the events below would hide that an answer is late
        self.check_answered(client)?;
        let mut written = Vec::new();
        let mut next = None;
        while let Some(core) = self.core(client) {
            match core.poll() {
                Output::Connect(conn) => self.connect(client, conn),
                Output::Disconnect(conn) => self.hang_up(client, conn.node()),
                Output::Event(event) => self.tell(client, &event)?,
                Output::Probe(conn) => self.probe(client, conn),
                Output::Write(conn) => written.push((conn, self.take_output(client, conn))),
                Output::Sleep(until) => {
                    next = until;
                    break;
                }
            }
        }
        self.clients[client].ended.clear();
        if self.plan.settings.backwards {
            written.reverse();
        }
        for (conn, bytes) in written {
            let current = self.clients[client].peer(conn.node()).current;
            let is_current = current.is_some_and(|current| self.connections[current].conn == conn);
            if is_current && !bytes.is_empty() {
                self.transmit(client, conn.node(), bytes)?;
            }
        }
        self.check_answered(client)?;
        if self.clients[client].closed && self.clients[client].closes_early {
            self.end_process(client);
            self.start_client(client);
            return self.poll(client);
        }
        let Some(next) = next else { return Ok(()) };
        let participant = &mut self.clients[client];
        // an event that is already due comes after this one
        let due = participant.clock.when(next).max(self.now);
        if due < participant.timer {
            participant.timer = due;
            self.queue.push(due, What::Timer { client });
        }
        Ok(())
    }

    fn core(&mut self, client: usize) -> Option<&mut CoreClient> {
        self.clients[client].core.as_mut()
    }

    fn check_told(&self) -> Checked {
        let stood_until = |client: usize| self.clients[client].paused_until;
        self.beliefs.check_told(self.now, stood_until)
    }

    /// Adds an event to the digest. The order of events at the same time does not matter.
    pub(super) fn digest(&mut self, [what, client, place]: [u64; 3], bytes: &[u8]) {
        let mut state = mix(self.now ^ what.rotate_left(8) ^ client.rotate_left(16)) ^ mix(place);
        let (words, rest) = bytes.as_chunks();
        for word in words {
            state = (state.rotate_left(5) ^ u64::from_le_bytes(*word)).wrapping_mul(ODD);
        }
        for byte in rest {
            state = (state.rotate_left(5) ^ u64::from(*byte)).wrapping_mul(ODD);
        }
        self.tally.digest = self.tally.digest.wrapping_add(mix(state));
    }
}

/// An event.
#[derive(Clone, Copy, Debug)]
pub(super) enum What {
    /// A client learns that its connection has ended. `here`: the client closed it, so that no fault delays the message.
    Broken { connection: usize, here: bool },
    /// A client closes, and waits this long for the nodes to confirm its releases.
    Close { client: usize, within: Duration },
    /// A client learns that its connection is open.
    Connected { connection: usize },
    /// An application sends a write that it has decided on.
    Decided {
        client: usize,
        life: usize,
        write: usize,
    },
    /// A fault begins, by its number in the plan.
    Fault { fault: usize },
    /// A node gets a confirmation of a replica. Ignored after a restart of the node.
    Heard {
        node: usize,
        replica: usize,
        life: usize,
        offset: Offset,
    },
    /// A client inspects a lock.
    Inspect { client: usize },
    /// An operation begins, by its number in [`World::operations`].
    Operation { operation: usize },
    /// A busy client has handled everything that happened at this time.
    Poll { client: usize },
    /// A client gets the answer to the probe for this connection, if the node runs.
    Probed { client: usize, connection: usize },
    /// The faults are over, and clients must be able to lock every key again.
    Quiet,
    /// A node gets a command for the second time, by the number of the copy.
    Repeat { repeat: usize },
    /// The next change reaches a replica. Ignored after a restart of the node.
    Replicate {
        node: usize,
        replica: usize,
        life: usize,
    },
    /// The keys of a node are saved for a later restart with old data, by the number of the fault.
    Snapshot { fault: usize },
    /// The next step of moving slots.
    Reshard,
    /// A node or client starts again after this fault.
    Start { fault: usize },
    /// An application continues with a lock.
    Step {
        client: usize,
        life: usize,
        lock: LockId,
        step: Step,
    },
    /// The timer of a client.
    Timer { client: usize },
    /// The next bytes of a connection reach the client.
    ToClient { connection: usize },
    /// The next bytes of a connection reach the node.
    ToNode { connection: usize },
    /// A `WAIT` of a node times out.
    WaitOver { node: usize },
    /// A client learns that its full socket accepts bytes again.
    Writable { client: usize, conn: Conn },
    /// A write reaches the storage.
    Write { write: usize },
}

/// What an application does while it waits for a lock or holds it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// Renew the lease.
    Extend,
    /// Release the lock.
    Finish,
    /// Give up, unless it holds the lock.
    GiveUp,
    /// Check whether it holds the lock, in order to write.
    Look,
}

/// The order of events that have the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Ordinary,
    /// A reply that has arrived must not time out.
    Timer,
    Poll,
}

#[derive(Debug)]
struct Entry {
    at: u64,
    rank: Rank,
    number: u64,
    what: What,
}

impl Ord for Entry {
    /// The earliest event is the greatest, because the heap returns the greatest first.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.rank, other.number).cmp(&(self.at, self.rank, self.number))
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Eq for Entry {}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

/// The planned events.
#[derive(Debug, Default)]
pub(super) struct Queue {
    heap: BinaryHeap<Entry>,
    number: u64,
}

impl Queue {
    /// Adds an event. Events at the same time come in the order in which they were added, except for timers and polls.
    pub(super) fn push(&mut self, at: u64, what: What) {
        self.number += 1;
        let rank = if matches!(what, What::Poll { .. }) {
            Rank::Poll
        } else if matches!(what, What::Timer { .. } | What::WaitOver { .. }) {
            Rank::Timer
        } else {
            Rank::Ordinary
        };
        self.heap.push(Entry {
            at,
            rank,
            number: self.number,
            what,
        });
    }

    /// The next event with its time, in nanoseconds.
    pub(super) fn pop(&mut self) -> Option<(u64, What)> {
        self.heap.pop().map(|entry| (entry.at, entry.what))
    }
}

/// When an event takes place.
pub(super) enum Due {
    Later(u64),
    Never,
    Now,
}

impl World<'_> {
    /// Decides when an event takes place: later if a link holds messages back or a process is paused, never if its receiver is
    /// gone.
    pub(super) fn due(&mut self, what: What) -> Due {
        let until = match what {
            What::Broken { connection, here } => {
                let it = &self.connections[connection];
                if it.end == End::Closed {
                    return Due::Never;
                }
                let (client, node) = (it.client, it.node);
                let held = self.link(client, node).held_until[Toward::Client as usize];
                let held = if here { 0 } else { held };
                held.max(self.clients[client].paused_until)
            }
            What::Connected { connection } => {
                let it = &self.connections[connection];
                if it.end != End::Opening || it.session.is_none() {
                    return Due::Never;
                }
                let (client, node) = (it.client, it.node);
                let [to_node, to_client] = self.link(client, node).held_until;
                to_node
                    .max(to_client)
                    .max(self.clients[client].paused_until)
            }
            What::Decided { client, life, .. } | What::Step { client, life, .. } => {
                let participant = &self.clients[client];
                if participant.core.is_none() || participant.life != life {
                    return Due::Never;
                }
                participant.paused_until
            }
            What::Heard { node, life, .. } | What::Replicate { node, life, .. }
                if self.servers[node].life != life =>
            {
                return Due::Never;
            }
            What::Heard { node, .. } => self.servers[node].paused_until,
            What::Operation { operation } => {
                let participant = &self.clients[self.operations[operation].client];
                if !participant.is_open() {
                    return Due::Never;
                }
                participant.paused_until
            }
            What::Replicate { node, replica, .. } => {
                self.servers[node].replicas[replica].held_until
            }
            What::Timer { client } => {
                let participant = &mut self.clients[client];
                if participant.timer != self.now {
                    return Due::Never;
                }
                participant.timer = participant.timer.max(participant.paused_until);
                participant.timer
            }
            What::ToClient { connection } => {
                let it = &self.connections[connection];
                if it.end != End::Open || it.to_client.pieces.is_empty() {
                    return Due::Never;
                }
                let (client, node) = (it.client, it.node);
                let held = self.link(client, node).held_until[Toward::Client as usize];
                self.tally.held_back += u64::from(held > self.now);
                held.max(self.clients[client].paused_until)
            }
            What::ToNode { connection } => {
                let it = &self.connections[connection];
                if it.session.is_none() || it.to_node.pieces.is_empty() {
                    return Due::Never;
                }
                let (client, node, late) = (it.client, it.node, it.late_until);
                let held = self.link(client, node).held_until[Toward::Node as usize];
                self.tally.held_back += u64::from(held > self.now);
                held.max(self.servers[node].paused_until).max(late)
            }
            What::WaitOver { node } => {
                let server = &mut self.servers[node];
                if server.timer != self.now {
                    return Due::Never;
                }
                server.timer = server.timer.max(server.paused_until);
                server.timer
            }
            What::Close { client, .. }
            | What::Inspect { client }
            | What::Probed { client, .. }
            | What::Writable { client, .. } => self.clients[client].paused_until,
            What::Fault { .. }
            | What::Poll { .. }
            | What::Quiet
            | What::Repeat { .. }
            | What::Reshard
            | What::Snapshot { .. }
            | What::Start { .. }
            | What::Write { .. } => return Due::Now,
        };
        if until > self.now {
            Due::Later(until)
        } else {
            Due::Now
        }
    }
}

/// More new events than this at one time mean an endless loop.
const MOST_AT_ONCE: usize = 10_000;

/// Counts the events at one time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Moment {
    /// `None` before the first event.
    at: Option<u64>,
    /// How many more events may happen at this time.
    left: usize,
}

impl Moment {
    /// The next event happens at `at`. The `planned` events may all be due at once, for example when a paused node goes on.
    pub(super) fn check_next(&mut self, at: u64, planned: usize) -> Checked {
        if self.at < Some(at) {
            (self.at, self.left) = (Some(at), planned + MOST_AT_ONCE);
        } else if self.left == 0 {
            return Err(Invariant::TimersAdvance.broken("an endless loop of events at one time"));
        } else {
            self.left -= 1;
        }
        Ok(())
    }
}

/// Checks that a client which has handled its timeout at `now` asks for a later one.
pub(super) fn check_timer(client: usize, now: Instant, next: Option<Instant>) -> Checked {
    if next.is_none_or(|next| next > now) {
        return Ok(());
    }
    let what = format!(
        "client {client} has handled its timeout, and asks for another one at the same time"
    );
    Err(Invariant::TimersAdvance.broken(what))
}

#[cfg(test)]
mod tests {
    use super::super::invariant::by_hand::broken;
    use super::*;

    const SEEN: Option<Invariant> = Some(Invariant::TimersAdvance);

    #[test]
    fn i09_a_client_that_wants_to_be_called_at_once_is_seen() {
        let now = Instant::since_origin(Duration::from_nanos(10));
        for (next, seen) in [
            (None, None),
            (Some(11), None),
            (Some(10), SEEN),
            (Some(9), SEEN),
        ] {
            let next = next.map(|nanos| Instant::since_origin(Duration::from_nanos(nanos)));
            assert_eq!(broken(check_timer(0, now, next)), seen, "{next:?}");
        }
    }

    #[test]
    fn i09_a_world_that_turns_in_a_circle_is_seen() {
        let mut moment = Moment::default();
        for at in 1..3 {
            for _ in 0..=MOST_AT_ONCE + 7 {
                assert_eq!(broken(moment.check_next(at, 7)), None);
            }
        }
        assert_eq!(broken(moment.check_next(2, 100)), SEEN);
        assert_eq!(broken(moment.check_next(3, 0)), None, "a later time");
    }
}
