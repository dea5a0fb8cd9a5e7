//! A simulated node: the embedded server, its clock, and checks of each change of a key.

use core::time::Duration;

use bytes::{Bytes, BytesMut};
use quorlock_core::RestartCheck;
use quorlock_core::server::{ARMED_KEY, counter, script};
use quorlock_embedded::{
    ConnectionId, Incarnation, KeyValue, Node, Offset, Progress, ServerTime, StoredKeys,
};
use quorlock_resp::encode;

use super::clock::{nanos, ttl};
use super::cluster;
use super::invariant::{Checked, Invariant};
use super::key_checks::{self, KeyStep, Renewal};
use super::plan::{Clock, Memory, Plan};
use super::replication::{Copied, Replica, node_of, run_id_of};
use super::votes::{Effect, Kind};
use super::wire::{self, Ask, Counter, Form, OwnerName, Request};
use super::world::{What, World};

/// The keys of a node some time before a crash.
#[derive(Debug)]
struct Disk {
    /// The crash, by the number of the fault.
    fault: usize,
    copied: Copied,
}

#[derive(Debug)]
pub(super) struct Server {
    pub(super) node: Node,
    /// The commands that it refuses.
    pub(super) forbidden: &'static [&'static str],
    pub(super) number: usize,
    pub(super) clock: Clock,
    pub(super) jumped_us: i64,
    keys: Vec<Bytes>,
    /// The queue of waiters for each key.
    queues: Vec<Bytes>,
    max_ttl: Duration,
    pub(super) renewals: Vec<Renewal>,
    /// For each key, when a request last gave it another owner.
    pub(super) taken_at: Vec<u64>,
    /// Open connections: the node's name for each, and its number in the world.
    pub(super) connections: Vec<(ConnectionId, usize)>,
    /// The process is paused until then.
    pub(super) paused_until: u64,
    /// It reports a policy that evicts keys until then.
    pub(super) evicts_until: u64,
    pub(super) repeating: Repeating,
    /// The fault that has ended the process.
    pub(super) down_by: Option<usize>,
    /// The number of the present address. In a cluster, a replica replaces its node at another address.
    pub(super) address: usize,
    /// The offset of its changes when it received its last slot.
    pub(super) arrived: Offset,
    /// The number of its present life. Each crash ends a life.
    pub(super) life: usize,
    pub(super) replicas: Vec<Replica>,
    /// Changes up to this offset are on their way to the replicas.
    pub(super) sent: Offset,
    /// When the next `WAIT` times out, in true time; `u64::MAX` if there is none.
    pub(super) timer: u64,
    /// When it last restarted (even with all its keys), was flushed, or replaced a node under the restart check `strict`.
    pub(super) forgot_at: Option<u64>,
    /// When it last lost data: by a restart, by a flush, or because it replaced another node.
    pub(super) lost_data_at: Option<u64>,
    /// The keys that it has after the next start.
    snapshot: Option<Disk>,
}

/// A change of a key.
pub(super) enum Change {
    Freed,
    /// The new owner, and when the key expires, in true time.
    Held(OwnerName, u64),
}

/// The result of a request.
pub(super) struct Executed {
    /// The number that the script returned; `None` for an error.
    pub(super) code: Option<i64>,
    /// The reply, and all later ones, wait for replicas.
    pub(super) waits: bool,
    /// The label of the redirect or error with which the node refused the request.
    pub(super) refusal: Option<&'static str>,
    /// The owner in the request has the key now.
    pub(super) has_key: bool,
    /// The change of each key.
    pub(super) changes: Vec<(usize, Change)>,
    pub(super) checked: Checked,
}

impl Server {
    pub(super) fn new(plan: &Plan, number: usize) -> Self {
        let clock = plan.node_clocks[number];
        let now = clock.server_time(0, 0);
        let forbidden = match plan.settings.forbidden {
            (nodes, commands) if nodes.contains(number) => commands,
            _ => &[],
        };
        let mut server = Self {
            node: node_of((number, 0), plan.replicas.each, forbidden, now),
            forbidden,
            number,
            clock,
            jumped_us: 0,
            keys: (0..plan.settings.keys)
                .map(|key| wire::key_name(key).into())
                .collect(),
            queues: (0..plan.settings.keys)
                .map(|key| wire::queue_name(key).into())
                .collect(),
            max_ttl: plan.settings.max_ttl,
            renewals: vec![Renewal::default(); plan.settings.keys],
            taken_at: vec![0; plan.settings.keys],
            connections: Vec::new(),
            paused_until: 0,
            evicts_until: 0,
            repeating: Repeating::default(),
            down_by: None,
            address: 0,
            arrived: Offset::default(),
            life: 0,
            replicas: Vec::new(),
            sent: Offset::default(),
            timer: u64::MAX,
            forgot_at: None,
            lost_data_at: None,
            snapshot: None,
        };
        if let Some(owners) = plan.settings.cluster {
            server.node.set_cluster(cluster::view(number, owners));
        }
        if plan.settings.restart_check == RestartCheck::Strict {
            server.arm(now, run_id_of(number, 0));
        }
        server.add_replicas(plan.replicas.each);
        server
    }

    /// Arms the node, as an administrator does once, before the first lock.
    fn arm(&mut self, now: ServerTime, run_id: Incarnation) {
        let connection = self.node.connect().expect("room for a connection");
        let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
        let run_id = run_id.to_string();
        let max_ttl = self.max_ttl.as_millis().to_string();
        let (text, life, lease) = (
            script::ARM.text.as_bytes(),
            run_id.as_bytes(),
            max_ttl.as_bytes(),
        );
        encode::command(
            &mut input,
            &[b"EVAL", text, b"1", ARMED_KEY, life, lease, b"1"],
        );
        self.node
            .handle_input(now, connection, &mut input, &mut output);
        assert_eq!(wire::code(&output), Some(1), "armed");
        self.node.disconnect(connection);
    }

    /// The time on its clock.
    pub(super) fn time(&self, now: u64) -> ServerTime {
        self.clock.server_time(now, self.jumped_us)
    }

    pub(super) fn connect(&mut self, place: usize) -> ConnectionId {
        let id = self.node.connect().expect("room for a connection");
        self.connections.push((id, place));
        id
    }

    pub(super) fn disconnect(&mut self, connection: ConnectionId) {
        self.node.disconnect(connection);
        self.connections.retain(|(id, _)| *id != connection);
    }

    /// The next connection that the node has closed, by its number in the world.
    pub(super) fn poll_closed(&mut self) -> Option<usize> {
        let closed = self.node.poll_closed()?;
        let at = self.connections.iter().position(|(id, _)| *id == closed)?;
        Some(self.connections.swap_remove(at).1)
    }

    /// The next messages for a subscriber, with the number of its connection.
    pub(super) fn poll_push(&mut self) -> Option<(usize, BytesMut)> {
        let (session, bytes) = self.node.poll_push()?;
        let listener = self.connections.iter().find(|(id, _)| *id == session)?;
        Some((listener.1, bytes))
    }

    /// Gives the node a part of a request, which can't have an effect yet.
    pub(super) fn feed(&mut self, now: u64, connection: ConnectionId, input: &mut BytesMut) {
        let time = self.time(now);
        let mut output = BytesMut::new();
        self.node.handle_input(time, connection, input, &mut output);
        assert!(output.is_empty(), "a reply to a part of a request");
    }

    /// Gives the node the end of `request`, and checks how it changes the keys of the lock.
    pub(super) fn execute(
        &mut self,
        now: u64,
        connection: ConnectionId,
        request: &Request,
        input: &mut BytesMut,
        output: &mut BytesMut,
    ) -> Executed {
        let time = self.time(now);
        let look = |server: &Self| {
            let look = |(key, _): (usize, _)| server.node.look(time, &server.keys[key]);
            request.locks().map(look).collect::<Vec<_>>()
        };
        let before = look(self);
        let answered = output.len();
        // The embedded node has no `WAITAOF`. With disks that take no time, `WAIT` gives the same count.
        if let Some(rest) = input.strip_prefix(b"*4\r\n$7\r\nWAITAOF\r\n$1\r\n1\r\n") {
            *input = BytesMut::from(&[b"*3\r\n$4\r\nWAIT\r\n", rest].concat()[..]);
        }
        let progress = self.node.handle_input(time, connection, input, output);
        if now < self.evicts_until && output[answered..].ends_with(b":noeviction\r\n\r\n") {
            output.truncate(answered);
            encode::bulk(output, b"maxmemory:1\r\nmaxmemory_policy:allkeys-lru\r\n");
        }
        let code = wire::code(&output[answered..]);
        if let (Form::Fsync, Some(replicas)) = (request.form, code) {
            output.truncate(answered);
            encode::array(output, 2);
            encode::integer(output, 1);
            encode::integer(output, replicas);
        }
        // the handshake expects `NOSCRIPT`
        let is_trial = |refusal: &&str| request.ask == Ask::Other && *refusal == wire::NO_SCRIPT;
        let refusal = wire::refusal(&output[answered..]).filter(|it| !is_trial(it));
        let after = look(self);
        let mut checked = key_checks::check_all(request, code, &before, &after);
        if request.ask == Ask::Extend && code == Some(1) {
            let least = Some(time.as_millis() + request.lease_ms);
            if after.iter().flatten().any(|look| look.expires < least) {
                checked = Err(Invariant::AllOrNone.broken("an extension did not renew every key"));
            }
        }
        let own = request.lock.map(|(_, owner)| owner);
        let has_key = after
            .iter()
            .flatten()
            .any(|look| own.is_some() && owner(look) == own);
        let mut changes = Vec::new();
        for ((key, own), (before, after)) in request.locks().zip(before.iter().zip(&after)) {
            if before.is_some() && self.jumped_us == 0 {
                let renewal = self.renewals[key];
                checked = checked.and_then(|()| renewal.check(key, self.clock, now));
            }
            let step = KeyStep {
                request,
                key,
                own,
                before: before.as_ref(),
                after: after.as_ref(),
                now_ms: time.as_millis(),
                longest_ms: i64::from(ttl(self.max_ttl)),
            };
            checked = checked.and_then(|()| match refusal {
                Some(_) => step.check_untouched(),
                None => step.check(),
            });
            checked = checked.and_then(|()| self.check_queue(time, key));
            if before.as_ref().and_then(owner) != after.as_ref().and_then(owner) {
                self.taken_at[key] = now;
            }
            if before != after {
                changes.push((key, self.change(now, request, key, after.as_ref())));
            }
        }
        Executed {
            code,
            waits: progress == Progress::Waiting,
            refusal,
            has_key,
            changes,
            checked,
        }
    }

    /// Answers a whole request with an error, and does not execute it.
    pub(super) fn refuse(
        &self,
        now: u64,
        request: &Request,
        error: &str,
        input: &mut BytesMut,
        output: &mut BytesMut,
    ) -> Executed {
        input.clear();
        encode::error(output, error.as_bytes());
        let is_own = |(key, owner)| self.holder(now, key) == Some(owner);
        Executed {
            code: None,
            waits: false,
            refusal: Some(wire::ERROR),
            has_key: request.lock.is_some_and(is_own),
            changes: Vec::new(),
            checked: Ok(()),
        }
    }

    /// A request has changed a key.
    fn change(
        &mut self,
        now: u64,
        request: &Request,
        key: usize,
        after: Option<&KeyValue>,
    ) -> Change {
        let held = after.and_then(|after| Some((after, owner(after)?)));
        held.map_or(Change::Freed, |(after, owner)| {
            let lease_ms = request.lease_ms;
            self.renewals[key] = Renewal { at: now, lease_ms };
            let time = self.time(now);
            Change::Held(owner, self.end(now, time, after))
        })
    }

    /// Checks that the queue of a key expires.
    fn check_queue(&self, time: ServerTime, key: usize) -> Checked {
        let queue = self.node.look(time, &self.queues[key]);
        if queue.is_none_or(|queue| queue.expires.is_some()) {
            return Ok(());
        }
        let what = format!("the queue of key {key} does not expire");
        Err(Invariant::EveryKeyEnds.broken(what))
    }

    /// When a key expires, in true time.
    fn end(&self, now: u64, time: ServerTime, look: &KeyValue) -> u64 {
        let left_ms = look
            .expires
            .map_or(i64::MAX, |end| end + 1 - time.as_millis());
        let left = Duration::from_millis(left_ms.unsigned_abs());
        self.clock.when(self.clock.read(now) + left)
    }

    /// The owners that this request releases, if they have all their keys.
    pub(super) fn released_by(&self, now: u64, request: &Request) -> Vec<OwnerName> {
        if !matches!(request.ask, Ask::HandOver | Ask::Release) {
            return Vec::new();
        }
        let former = |(key, own): (usize, OwnerName)| (key, request.giver.unwrap_or(own));
        let locks = || request.locks().map(former);
        let has_all = |owner: &OwnerName| {
            locks().all(|(key, it)| it != *owner || self.holder(now, key) == Some(it))
        };
        locks().map(|(_, owner)| owner).filter(has_all).collect()
    }

    /// The node has raised a counter to this token. Returns that change for each owner of a key with this counter.
    pub(super) fn tokens_of(
        &self,
        now: u64,
        (name, value): (Counter, u64),
    ) -> impl Iterator<Item = Effect> {
        let keys = (0..self.keys.len()).filter(move |key| counter(&self.keys[*key]) == name);
        let (owners, kind) = (
            keys.filter_map(move |key| self.holder(now, key)),
            Kind::Token,
        );
        owners.map(move |owner| Effect { owner, kind, value })
    }

    /// The owner of a key.
    pub(super) fn holder(&self, now: u64, key: usize) -> Option<OwnerName> {
        Some(self.standing(now, key)?.0)
    }

    /// The owner of a key, and when the key expires, in true time.
    pub(super) fn standing(&self, now: u64, key: usize) -> Option<(OwnerName, u64)> {
        let time = self.time(now);
        let look = self.node.look(time, &self.keys[key])?;
        Some((owner(&look)?, self.end(now, time, &look)))
    }

    /// Whether the node may have forgotten a lock that it granted less than a lease ago.
    pub(super) fn is_young(&self, now: u64) -> bool {
        let since = self.forgot_at.map(|at| Duration::from_nanos(now - at));
        // a fast clock may shorten a quarantine
        let rate = self.clock.rate_ppm.unsigned_abs().max(10_000);
        let slack = Duration::from_nanos(nanos(self.max_ttl) / 1_000_000 * rate);
        since.is_some_and(|since| since + slack < self.max_ttl)
    }

    /// Whether deleted keys may be back on the node.
    pub(super) fn may_have_old_keys(&self, now: u64) -> bool {
        let since = self.lost_data_at.map(|at| Duration::from_nanos(now - at));
        since.is_some_and(|since| since <= self.max_ttl * 101 / 100)
    }

    /// Keeps the present keys for the restart after this fault.
    pub(super) fn keep_snapshot(&mut self, fault: usize) {
        self.snapshot = Some(Disk {
            fault,
            copied: self.copied(),
        });
    }

    /// Starts again after the crash of this fault.
    pub(super) fn restart(&mut self, now: u64, fault: usize, memory: Memory) {
        let time = self.time(now);
        let keys = match memory {
            Memory::Kept => StoredKeys::Kept,
            Memory::Lost | Memory::Old(_) => StoredKeys::Lost,
        };
        self.node.restart(time, keys);
        if let (Memory::Old(_), Some(disk)) = (memory, &self.snapshot)
            && disk.fault == fault
        {
            self.node.restore(&disk.copied.keys);
            self.renewals.clone_from(&disk.copied.renewals);
        }
        self.learn(|_| {});
        self.down_by = None;
        self.sent = Offset::default();
        self.forgot_at = Some(now);
        if memory != Memory::Kept {
            self.lost_data_at = Some(now);
        }
    }

    /// Deletes all keys.
    pub(super) fn flush(&mut self, now: u64) {
        self.order(now, &[b"FLUSHALL"]);
        (self.forgot_at, self.lost_data_at) = (Some(now), Some(now));
    }

    /// Executes the command of an operator.
    pub(super) fn order(&mut self, now: u64, words: &[&[u8]]) {
        let time = self.time(now);
        let connection = self.node.connect().expect("room for a connection");
        let mut input = BytesMut::new();
        encode::command(&mut input, words);
        self.node
            .handle_input(time, connection, &mut input, &mut BytesMut::new());
        self.node.disconnect(connection);
    }

    pub(super) fn jump(&mut self, by_us: i64) {
        self.jumped_us += by_us;
    }
}

/// The owner in a key, if it is the key of a lock.
pub(super) fn owner(look: &KeyValue) -> Option<OwnerName> {
    OwnerName::parse(look.value.as_ref()?)
}

// --- Commands that reach a node twice ---

/// While this lasts, a node gets each command twice, as from a proxy that has not seen the reply. Times are true time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Repeating {
    pub(super) until: u64,
    /// The time between the two copies.
    pub(super) after: u64,
}

/// A command that a node will get again.
#[derive(Debug)]
pub(super) struct Repeat {
    node: usize,
    request: Request,
    bytes: BytesMut,
}

impl Server {
    /// Whether the node will get this request again.
    pub(super) fn is_repeated(&self, now: u64, request: &Request) -> bool {
        now < self.repeating.until && request.lock.is_some()
    }
}

impl World<'_> {
    /// Sends a node these bytes again, on another connection.
    pub(super) fn repeat(&mut self, node: usize, request: Request, bytes: BytesMut) {
        let at = self.now + self.servers[node].repeating.after;
        let repeat = self.repeats.len();
        self.repeats.push(Repeat {
            node,
            request,
            bytes,
        });
        self.queue.push(at, What::Repeat { repeat });
    }

    /// The node executes the second copy. The checks are the same, and no client reads the reply.
    pub(super) fn execute_again(&mut self, repeat: usize) -> Checked {
        let Repeat {
            node,
            ref request,
            ref mut bytes,
        } = self.repeats[repeat];
        let server = &mut self.servers[node];
        let Ok(session) = server.node.connect() else {
            return Ok(());
        };
        let mut unread = BytesMut::new();
        let executed = server.execute(self.now, session, request, bytes, &mut unread);
        server.node.disconnect(session);
        self.tally.repeated += 1;
        let answered = (executed.code, executed.refusal);
        self.tally.count_executed(request, answered, false);
        if let Some(recorder) = &mut self.recorder {
            recorder.changes(self.now, node, &self.lives, executed.changes);
        }
        self.push(node, "free");
        self.replicate(node);
        executed.checked
    }
}
