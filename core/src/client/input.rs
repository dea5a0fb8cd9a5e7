//! What nodes send: replies to commands of locks, maps of slots, messages.

use alloc::vec::Vec;

use quorlock_resp::Value;

use super::{AFTER_PARTIAL_ZADD, CoreClient};
use crate::cluster::endpoint::Endpoint;
use crate::cluster::redirect::Redirect;
use crate::cluster::slots_reply::{self, SlotsReply};
use crate::connection::health::{Deferred, Link, LinkPhase, NodeRequest};
use crate::connection::{Received, SessionError};
use crate::event::Warning;
use crate::lock::round::RoundAnswer;
use crate::locks::Locks;
use crate::nodes::NodeState;
use crate::nodes::id::{Conn, NodeId};
use crate::nodes::problem::Problem;
use crate::nodes::server_info::{ClockSample, eviction};
use crate::time::Instant;
use crate::token::Fencing;
use crate::wire::command::{CommandId, Operation};
use crate::wire::reply::{
    AcquireReply, Answer, CommandError, ExtendReply, ReleaseReply, TimedAnswer, UnexpectedReply,
};
use crate::wire::server_error::{ServerError, printable};

impl CoreClient {
    /// Handles bytes from a connection, in pieces of any length. Bytes from a connection that was replaced are ignored.
    ///
    /// Read `now` after you have read the bytes. With an older time, the clock of the server seems to have jumped forward, and the
    /// node goes into quarantine.
    pub fn handle_input(&mut self, now: Instant, conn: Conn, bytes: &[u8]) {
        let (now, node) = (self.locks.advance(now), conn.node());
        let in_use = |link: &&mut Link| {
            link.conn == Some(conn)
                && matches!(
                    link.phase,
                    LinkPhase::Handshake | LinkPhase::Ready | LinkPhase::Stalled
                )
        };
        let Some(link) = self.links.get_mut(node.index()).filter(in_use) else {
            return;
        };
        let mut reader = Reader {
            now,
            silent_since: link.session.answered(),
            node,
            locks: &mut self.locks,
            endpoint: link.endpoint.as_ref(),
            deferred: &mut link.deferred,
            few_counters_until: &mut self.few_counters_until,
            found: Found::default(),
        };
        let result = link
            .session
            .receive(now, bytes, |received| reader.take(received));
        let found = reader.found;
        // `WAIT` needs no stall timer of its own: the timer of the command before it is still running
        if !link.deferred.granted.is_empty() && link.deferred.pending_waits == 0 {
            link.ask_for_replicas(now);
        }
        let recovered = link.has_recovered(now);
        if let Some(problem) = found.out_of_step {
            self.drop_requests(node, found.ignored.into_iter());
            self.cut(node, problem);
        } else if let Err(error) = result {
            self.cut(node, problem_of(error));
        } else if let Some(error) = found.unavailable {
            // the name of the node may lead to another server by now, or a later handshake finds this one usable again
            self.cut(node, Problem::Server(error));
        } else if let Some(problem) = found.reconnect_for {
            // only a new handshake can tell whether the node may vote
            self.cut(node, problem);
            self.connect(node);
        } else if found.ready || recovered {
            link.succeed(now);
            link.watch(now);
            if !self.waits_for_map(node) {
                self.offer_to_locks(node);
            }
            self.want_slots(now);
        } else if link.phase == LinkPhase::Handshake && link.session.needs_nudges() {
            link.watch(now);
        }
        if !found.redirects.is_empty() {
            self.follow_redirects(node, found.redirects);
        }
        if let Some(map) = &found.own_map
            && !self.cluster.is_familiar(map)
        {
            self.want_slots(now);
        }
        if found.map_may_be_old {
            self.cluster.in_trouble.insert(node);
        }
        if found.map_may_be_old || found.may_have_moved {
            // ask only after the longest pause, because each new map wakes the waiters whose nodes have failed
            self.want_slots(now + self.config.timing.refresh.longest);
        }
        if let Some((sent, reply)) = found.slots {
            if reply.as_ref().is_some_and(|it| it.ranges.is_empty()) {
                self.leave_empty_seed(node);
            }
            let reply = self.check_map(node, reply.unwrap_or_default());
            self.on_slots(node, sent, reply);
        }
    }

    /// Tells the locks that they can use this node.
    pub(super) fn offer_to_locks(&mut self, node: NodeId) {
        let Some(link) = self.links.get(node.index()) else {
            return;
        };
        let state = NodeState::Ready(link.session.info().clone());
        let now = self.locks.cx.now;
        let is_new = !self.locks.cx.nodes.connected.contains(node);
        self.locks.handle_node(now, node, state);
        if let Some(same @ (Problem::AddressChanged(_) | Problem::SameServer(_))) =
            self.locks.problem(node)
        {
            // the client connects again after a pause: the name may lead to another server by then
            self.cut(node, same);
        } else if is_new
            && self.locks.cx.nodes.has_inexact_clock(node)
            && let Some(link) = self.links.get_mut(node.index())
        {
            // the server or the network was slow during the handshake, or the client was paused
            link.ask_for_time(now);
            link.watch(now);
        }
    }
}

/// Handles what a session reads.
struct Reader<'a> {
    now: Instant,
    /// When the node last answered before this input.
    silent_since: Instant,
    node: NodeId,
    locks: &'a mut Locks,
    /// The address of the node, in a cluster.
    endpoint: Option<&'a Endpoint>,
    deferred: &'a mut Deferred,
    /// See [`CoreClient::few_counters_until`].
    few_counters_until: &'a mut Instant,
    found: Found,
}

/// What the client has to do when everything is read.
#[derive(Default)]
struct Found {
    /// The handshake is done.
    ready: bool,
    /// Commands that belong to another node.
    redirects: Vec<(CommandId, Redirect)>,
    /// A node neither serves a slot nor names the node that does. Another node may know of a new primary.
    map_may_be_old: bool,
    /// A slot may have another primary, although the node has not said so. Either too few replicas have a grant, and one of them may
    /// have taken over. Or the user lacks a permission on this node, which a node checks before it redirects. Or the node evicts
    /// keys, so it gets no command that it could redirect.
    may_have_moved: bool,
    /// When `CLUSTER SLOTS` was sent, and its reply, unless that is an error or can't be read.
    slots: Option<(Instant, Option<SlotsReply>)>,
    /// The reply to [`NodeRequest::Membership`].
    own_map: Option<SlotsReply>,
    /// The problem of a node that was excluded for its eviction policy. Set if the client must connect again to check the node.
    reconnect_for: Option<Problem>,
    /// The node is of no use for a while.
    unavailable: Option<ServerError>,
    /// Why later replies on this connection may belong to other commands.
    out_of_step: Option<Problem>,
    /// The requests of those replies. They get the answer `ConnectionLost`.
    ignored: Vec<NodeRequest>,
}

impl Found {
    /// Notes a reply that does not fit its command, and returns the answer for that command.
    fn unexpected(&mut self, operation: Operation) -> Answer {
        let reason = alloc::format!("{}", UnexpectedReply { operation });
        self.out_of_step = Some(Problem::Disconnected(reason.into()));
        Answer::none(operation, CommandError::ConnectionLost)
    }
}

impl Reader<'_> {
    fn take(&mut self, received: Received<'_, NodeRequest>) {
        let (now, node) = (self.now, self.node);
        match received {
            Received::ChannelEnded(channel) => self.locks.handle_channel_end(now, node, channel),
            Received::Message(channel, text) => self.locks.handle_message(now, node, channel, text),
            Received::Ready => self.found.ready = true,
            Received::Reply(request, _, _) if self.found.out_of_step.is_some() => {
                self.found.ignored.push(request);
            }
            Received::Reply(NodeRequest::Unchecked, _, _)
            | Received::Reply(NodeRequest::Login, Value::Simple(b"OK"), _) => {}
            Received::Reply(NodeRequest::Login, value, _) => {
                self.found.out_of_step = Some(match value.as_error() {
                    Some(line) => Problem::Server(ServerError::new(line)),
                    None => Problem::Disconnected("it refuses the new credentials".into()),
                });
            }
            // a shortcut: `Locks::handle_answer` would ignore this, because the `ZADD` behind the `SET` decides the vote
            Received::Reply(NodeRequest::Lock(command), Value::Simple(b"OK"), _)
                if command.operation == Operation::Set
                    && self.locks.cx.config.fencing == Fencing::On => {}
            Received::Reply(NodeRequest::Coalesced(operation, count), value, sent) => {
                self.read_coalesced(operation, count, value, sent);
            }
            Received::Reply(NodeRequest::Replicas, value, sent) => self.count_replicas(value, sent),
            Received::Reply(NodeRequest::Lock(command), value, sent) => {
                match self.read(command, value, sent) {
                    // replica counts only matter for grants
                    Some(
                        answer @ (Answer::Acquire(Ok(AcquireReply::Granted))
                        | Answer::Extend(Ok(ExtendReply::Extended))
                        | Answer::HandOver(Ok((_, AcquireReply::Granted)))
                        | Answer::Repair(Ok(AcquireReply::Granted))),
                    ) if self.locks.cx.config.replication.is_some() => {
                        self.deferred.granted.push_back((command, answer));
                    }
                    Some(answer) => self.locks.handle_answer(now, node, command, answer),
                    None => {}
                }
            }
            Received::Reply(NodeRequest::Asking, value, _) => {
                if let Some(line) = value.as_error() {
                    let warning = Warning::Refuses(ServerError::new(line));
                    self.locks.cx.update_warning(node, Some(warning));
                }
            }
            Received::Reply(NodeRequest::Membership, value, _) => {
                self.found.own_map = self.endpoint.and_then(|it| slots_reply::read(value, it));
            }
            Received::Reply(NodeRequest::Policy, value, _) => self.read_policy(value),
            Received::Reply(NodeRequest::Slots, value, sent) => {
                let read = |asked| slots_reply::read(value, asked);
                self.found.slots = self.endpoint.map(|asked| (sent, read(asked)));
            }
        }
    }

    /// Reads the reply to `INFO memory`. A server that has begun to evict keys gets no vote on new locks. The client connects
    /// again when the server stops evicting. It also does so if it holds no lock and has no release for the node, because the name of
    /// the node may lead to another server by now.
    fn read_policy(&mut self, value: Value<'_>) {
        let Some(info) = value.as_bytes().filter(|_| !self.locks.is_closed()) else {
            return;
        };
        let (node, policy) = (self.node, eviction(info));
        self.found.may_have_moved |= policy.is_some();
        if self.locks.cx.nodes.evicts(node) {
            let mut releases = self.locks.cx.releases.values();
            let is_needed =
                self.locks.table.holds_lock() || releases.any(|it| it.outstanding().contains(node));
            if policy.is_none() || !is_needed {
                self.found.reconnect_for = self.locks.problem(node);
            }
        } else if let Some(policy) = policy {
            let problem = Problem::Evicts(printable(policy));
            self.locks.cx.nodes.exclude(node, problem, Instant::NEVER);
            self.locks.on_node_change(node, None);
        }
    }

    /// Reads the reply to a command that was sent at `sent`; `None` if another node has to answer it.
    fn read(&mut self, command: CommandId, value: Value<'_>, sent: Instant) -> Option<Answer> {
        let (now, node) = (self.now, self.node);
        if let (Some(asked), Some(line)) = (self.endpoint, value.as_error()) {
            if let Some(redirect) = Redirect::read(line, asked) {
                self.found.redirects.push((command, redirect));
                return None;
            }
            // the node has lost the address of the other one (`MOVED 5 :0`), or names its own
            let leads_nowhere = line.starts_with(b"MOVED ") || line.starts_with(b"ASK ");
            self.found.map_may_be_old |= leads_nowhere || line.starts_with(b"CLUSTERDOWN");
            self.found.may_have_moved |= line.starts_with(b"NOPERM");
            if leads_nowhere {
                let error = redirect_failed(command, Problem::NoAddress);
                return Some(Answer::none(command.operation, error));
            }
        }
        match TimedAnswer::read(command.operation, value) {
            Ok(TimedAnswer { answer, server_us }) => {
                if let Some(server_us) = server_us {
                    let sample = ClockSample {
                        asked: sent,
                        heard: now,
                        server_us,
                    };
                    self.locks.handle_clock(now, node, sample);
                }
                if let Some(line) = value.as_error() {
                    self.note_unavailable(line);
                }
                Some(answer)
            }
            Err(UnexpectedReply { operation }) => Some(self.found.unexpected(operation)),
        }
    }

    /// Reads the reply to a command that was sent for `count` commands of this kind.
    ///
    /// The first two cases are shortcuts, and must do the same as [`Locks::handle_answer`]. They save a call for each lock.
    fn read_coalesced(
        &mut self,
        operation: Operation,
        count: usize,
        value: Value<'_>,
        sent: Instant,
    ) {
        if self.locks.is_closed() {
            return;
        }
        let (now, node) = (self.now, self.node);
        let answered = count.min(self.deferred.coalesced.len());
        match (operation, value) {
            (Operation::RaiseCounter, Value::Integer(raised)) => {
                // if a counter was not raised, the client asks by script for each lock
                let has_raised_all = usize::try_from(raised) == Ok(count);
                if !has_raised_all && count > 1 {
                    *self.few_counters_until = now + AFTER_PARTIAL_ZADD;
                }
                for command in self.deferred.coalesced.drain(..answered) {
                    let answer = RoundAnswer::RaiseCounter(Ok(has_raised_all));
                    self.locks.on_vote(node, command, answer);
                }
            }
            (Operation::Release, Value::Integer(1)) => {
                let cx = &mut self.locks.cx;
                cx.nodes.note_error(node, None);
                for command in self.deferred.coalesced.drain(..answered) {
                    cx.on_release_answer(node, command, Ok(ReleaseReply::Released));
                }
                self.locks.try_close();
            }
            (Operation::Release, Value::Array(codes)) if codes.len() == count => {
                for code in codes {
                    if let Some(command) = self.deferred.coalesced.pop_front()
                        && let Some(answer) = self.read(command, code, sent)
                    {
                        self.locks.handle_answer(now, node, command, answer);
                    }
                }
            }
            _ => {
                let answer = if let Some(line) = value.as_error() {
                    self.note_unavailable(line);
                    // The error may be about one of the commands only. So each is sent again on its own, as if the server did not
                    // know the script.
                    let error = CommandError::Refused(ServerError::new(line).into_no_script());
                    Answer::none(operation, error)
                } else {
                    self.found.unexpected(operation)
                };
                for command in self.deferred.coalesced.drain(..answered) {
                    self.locks.handle_answer(now, node, command, answer.clone());
                }
            }
        }
    }

    /// Notes that the connection must end if the node runs a long script, is loading, or is a replica. The node would refuse
    /// each lock and each release, and its address may lead to another server by now.
    fn note_unavailable(&mut self, line: &[u8]) {
        let error = ServerError::new(line);
        if error.is_unavailable() {
            self.found.unavailable = Some(error);
        }
    }

    /// Completes the answers to all earlier grants with the number of replicas. Other answers were passed on before.
    fn count_replicas(&mut self, value: Value<'_>, sent: Instant) {
        self.deferred.pending_waits = self.deferred.pending_waits.saturating_sub(1);
        let Some(replication) = self.locks.cx.config.replication else {
            return;
        };
        let Some(got) = replication.count(value) else {
            let reason = "the server sent an unexpected reply to WAIT";
            self.found.out_of_step = Some(Problem::Disconnected(reason.into()));
            return self.found.ignored.push(NodeRequest::Replicas);
        };
        let has_timed_out = got < u32::from(replication.replicas);
        // more renewals would not help a replica that is too slow, but they would add to its backlog
        if !has_timed_out {
            // Count only the silence before this answer. The time since `sent` also includes the commands before it.
            let delay = self.now.duration_since(sent.max(self.silent_since));
            let nodes = &mut self.locks.cx.nodes;
            nodes.note_replica_delay(self.node, delay.min(replication.timeout));
        }
        for (command, answer) in self.deferred.granted.drain(..) {
            self.found.may_have_moved |= has_timed_out;
            let answer = replication.judge(answer, got);
            self.locks
                .handle_answer(self.now, self.node, command, answer);
        }
    }
}

/// The error for a command whose redirect the client can't follow, because of this `problem`.
pub(super) fn redirect_failed(command: CommandId, problem: Problem) -> CommandError {
    // only an error of the server makes a release try again after a pause
    if command.operation == Operation::Release || command.release.is_some() {
        let line = alloc::format!("TRYAGAIN {problem}");
        CommandError::Refused(ServerError::new(line.as_bytes()))
    } else {
        CommandError::NotSent(problem)
    }
}

fn problem_of(error: SessionError) -> Problem {
    match error {
        SessionError::Evicts(policy) => Problem::Evicts(policy),
        SessionError::Refused(error) => Problem::Server(error),
        SessionError::Decode(_)
        | SessionError::MayEvict(_)
        | SessionError::OtherServer(_)
        | SessionError::Unasked => Problem::Disconnected(alloc::format!("{error}").into()),
    }
}
