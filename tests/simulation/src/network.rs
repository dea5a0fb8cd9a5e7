//! Connections between clients and nodes: delays, faults, and the bytes in flight.

use core::mem;
use core::time::Duration;
use std::collections::VecDeque;

use bytes::BytesMut;
use quorlock_core::{Conn, NodeId};
use quorlock_embedded::ConnectionId;
use quorlock_resp::encode;

use super::client::Peer;
use super::clock::nanos;
use super::invariant::{Checked, Invariant};
use super::plan::{Fate, Network, Plan, RareError, Subject, Weather, below, choose};
use super::server::Executed;
use super::trace::Place;
use super::votes::Effect;
use super::wire::{self, Ask, Request};
use super::world::{What, World};

/// Room for the reply to a command, in bytes.
const USUAL_MESSAGE: usize = 128;

impl World<'_> {
    /// A client opens a connection. It is ready after one way there and back.
    pub(super) fn connect(&mut self, client: usize, conn: Conn) {
        self.hang_up(client, conn.node());
        let connection = self.connections.len();
        let (node, address) = self.clients[client].meet(conn.node(), connection);
        let server = &mut self.servers[node];
        let is_there = server.down_by.is_none() && server.address == address;
        let session = is_there.then(|| server.connect(connection));
        self.connections
            .push(Connection::new((client, conn), node, session));
        let there = self.delay(client, node, Toward::Node);
        let back = self.delay(client, node, Toward::Client);
        let what = if session.is_some() {
            What::Connected { connection }
        } else {
            What::Broken {
                connection,
                here: false,
            }
        };
        self.queue.push(self.now + there + back, what);
    }

    /// A client closes its end. Bytes that it has sent still arrive.
    pub(super) fn hang_up(&mut self, client: usize, peer: NodeId) {
        if let Some(connection) = self.clients[client].leave(peer) {
            self.connections[connection].end = End::Closed;
            self.connections[connection].to_client.pieces.clear();
            self.close_when_read(connection);
        }
    }

    /// Closes the node's end of a connection after the last bytes have arrived.
    fn close_when_read(&mut self, connection: usize) {
        let it = &mut self.connections[connection];
        if it.is_over()
            && it.to_node.pieces.is_empty()
            && let Some(session) = it.session.take()
        {
            self.servers[it.node].disconnect(session);
        }
    }

    /// A connection breaks. Both ends notice it at once.
    pub(super) fn cut(&mut self, client: usize, node: usize, fate: Fate) {
        let Some(connection) = self.clients[client].connection_to(node) else {
            return;
        };
        self.tally.cuts += 1;
        self.queue.push(
            self.now,
            What::Broken {
                connection,
                here: true,
            },
        );
        let it = &mut self.connections[connection];
        it.end = End::Broken;
        it.to_client.pieces.clear();
        match fate {
            Fate::Late(by) => it.late_until = self.now + nanos(by),
            Fate::Lost => self.drop_server_end(connection),
        }
        self.close_when_read(connection);
    }

    /// The node's end is gone, together with the bytes on their way to the node.
    pub(super) fn drop_server_end(&mut self, connection: usize) {
        let it = &mut self.connections[connection];
        it.to_node.pieces.clear();
        it.received.clear();
        it.requests.clear();
        if let Some(session) = it.session.take() {
            self.servers[it.node].disconnect(session);
        }
    }

    /// The bytes that a client writes to a connection, as far as its socket has room for them.
    pub(super) fn take_output(&mut self, client: usize, conn: Conn) -> BytesMut {
        let participant = &mut self.clients[client];
        let current = participant.peer(conn.node()).current;
        let mut socket = current
            .map(|current| &mut self.connections[current])
            .filter(|it| it.conn == conn && !self.plan.is_quiet_at(self.now));
        let room = socket.as_ref().map_or(usize::MAX, |it| {
            let used = it.to_node.pieces.iter().map(|piece| piece.bytes.len());
            self.plan.settings.socket.saturating_sub(used.sum())
        });
        let mut output = BytesMut::new();
        let core = participant.core.as_mut().expect("a client that writes");
        let Ok(()) = core.write(conn, |bytes| {
            let taken = bytes.len().min(room - output.len());
            output.extend_from_slice(&bytes[..taken]);
            if let (0, Some(socket)) = (taken, &mut socket) {
                socket.is_full = true;
                self.tally.full_sockets += 1;
            }
            Ok::<_, !>(taken)
        });
        output
    }

    /// A client sends bytes to a node.
    pub(super) fn transmit(&mut self, client: usize, peer: NodeId, bytes: BytesMut) -> Checked {
        let Peer {
            server: node,
            current,
        } = self.clients[client].peer(peer);
        self.digest([1, client as u64, node as u64], &bytes);
        let Some(connection) = current else {
            return Ok(());
        };
        let unread = &mut self.connections[connection].begun;
        unread.extend_from_slice(&bytes);
        let requests = wire::requests(&mut self.decoder, unread);
        for request in &requests {
            self.rounds.check_request(request)?;
            self.rounds.sent(node, request);
        }
        let checked = self.connections[connection].check_single(&requests);
        let message = self.recorder.as_mut().map(|recorder| {
            let label = wire::labels(requests.iter().map(wire::Request::label));
            recorder.sent(Place::Client(client), Place::Node(node), self.now, label)
        });
        self.connections[connection].requests.extend(requests);
        self.send(connection, Toward::Node, bytes, message);
        if let Some(late) = self.breaks(client, node) {
            self.cut(client, node, Fate::Late(late));
        }
        checked
    }

    /// If the last message to a node breaks its connection, returns how late it arrives: before the faults are over.
    fn breaks(&mut self, client: usize, node: usize) -> Option<Duration> {
        let Network::Varying(weather) = &self.plan.network else {
            return None;
        };
        let one_in = Some(weather.break_one_in).filter(|it| *it > 0)?;
        let number = self.link(client, node).sent[Toward::Node as usize];
        let drawn = self.choose(Subject::Break, client, node, Toward::Node, number);
        let late = below(drawn.rotate_left(32), nanos(Duration::from_secs(1)));
        (drawn.is_multiple_of(one_in) && !self.plan.is_quiet_at(self.now + late))
            .then(|| Duration::from_nanos(late))
    }

    /// Sends bytes in one piece or in two.
    fn send(
        &mut self,
        connection: usize,
        toward: Toward,
        mut bytes: BytesMut,
        message: Option<usize>,
    ) {
        let it = &self.connections[connection];
        let (client, node) = (it.client, it.node);
        let number = self.link(client, node).sent[toward as usize];
        if let Network::Varying(weather) = &self.plan.network
            && let Some(at) = cut_at(weather, bytes.len(), |subject| {
                self.choose(subject, client, node, toward, number)
            })
        {
            let first = bytes.split_to(at);
            self.send_piece(connection, toward, first, None);
        }
        self.send_piece(connection, toward, bytes, message);
    }

    fn send_piece(
        &mut self,
        connection: usize,
        toward: Toward,
        bytes: BytesMut,
        message: Option<usize>,
    ) {
        let it = &self.connections[connection];
        let arrives = self.now + self.delay(it.client, it.node, toward);
        let it = &mut self.connections[connection];
        let (lane, what) = match toward {
            Toward::Client => (&mut it.to_client, What::ToClient { connection }),
            Toward::Node => (&mut it.to_node, What::ToNode { connection }),
        };
        lane.last = lane.last.max(arrives);
        lane.pieces.push_back(Piece { bytes, message });
        self.queue.push(lane.last, what);
    }

    /// The next piece reaches its node.
    pub(super) fn reach_node(&mut self, connection: usize) -> Checked {
        let it = &mut self.connections[connection];
        let Some(piece) = it.to_node.pieces.pop_front() else {
            return Ok(());
        };
        it.received.unsplit(piece.bytes);
        if mem::take(&mut it.is_full) {
            let (client, conn) = (it.client, it.conn);
            self.queue.push(self.now, What::Writable { client, conn });
        }
        if let (Some(recorder), Some(message)) = (&mut self.recorder, piece.message) {
            recorder.arrived(message, self.now, it.is_over());
        }
        self.serve(connection)
    }

    /// A node executes what it has received, up to a request that waits for replicas.
    pub(super) fn serve(&mut self, connection: usize) -> Checked {
        let it = &self.connections[connection];
        let Some(session) = it.session else {
            return Ok(());
        };
        let (node, late) = (it.node, it.is_over());
        let mut output = BytesMut::with_capacity(USUAL_MESSAGE);
        let mut labels = Vec::new();
        let mut waits = false;
        let mut again = Vec::new();
        while let Some(request) = self.connections[connection].complete_request() {
            let input = &self.connections[connection].server_input;
            let is_repeated = self.servers[node].is_repeated(self.now, &request);
            let copy = (is_repeated && input.len() == request.len).then(|| input.clone());
            let executed = self.execute(connection, session, &request, &mut output);
            self.note_votes(connection, &request, executed.code);
            executed.checked?;
            waits = executed.waits;
            let it = &mut self.connections[connection];
            if waits {
                // the whole request has arrived, and the node executes it now
                it.fed = request.len;
                break;
            }
            it.fed = 0;
            it.requests.pop_front();
            let answered = (executed.code, executed.refusal);
            self.tally.count_executed(&request, answered, late);
            if let Some(recorder) = &mut self.recorder {
                labels.push(
                    executed
                        .refusal
                        .unwrap_or(request.answer_label(executed.code)),
                );
                recorder.changes(self.now, node, &self.lives, executed.changes);
            }
            again.extend(copy.map(|copy| (request, copy)));
        }
        let it = &mut self.connections[connection];
        // `Server::execute` must see the whole of a `WAITAOF`
        let takes_parts = !self.plan.settings.replication.is_some_and(|it| it.fsync);
        if !waits && takes_parts && !it.received.is_empty() {
            let part = it.received.split();
            it.fed += part.len();
            it.server_input.unsplit(part);
            self.servers[node].feed(self.now, session, &mut it.server_input);
        }
        for (request, copy) in again {
            self.repeat(node, request, copy);
        }
        while let Some(closed) = self.servers[node].poll_closed() {
            self.connections[closed].session = None;
            self.drop_server_end(closed);
            let (connection, here) = (closed, false);
            self.queue.push(self.now, What::Broken { connection, here });
        }
        if !output.is_empty() && !late {
            self.answer(connection, output, labels);
        }
        self.push(node, "free");
        self.close_when_read(connection);
        self.replicate(node);
        if waits {
            self.set_wait_timer(node);
        }
        Ok(())
    }

    /// A node executes a request, or answers it with an error. Notes what that means for the rounds of the client.
    fn execute(
        &mut self,
        connection: usize,
        session: ConnectionId,
        request: &Request,
        output: &mut BytesMut,
    ) -> Executed {
        let it = &mut self.connections[connection];
        let (node, late) = (it.node, it.is_over());
        let (server, input) = (&mut self.servers[node], &mut it.server_input);
        let numbers = [it.client as u64, node as u64, self.now, output.len() as u64];
        // a real server answers `HELLO` even while it is busy or loading; the client sends this one after an unsubscribe
        let may_fail = it.fed == 0 && input[..] != b"*2\r\n$5\r\nHELLO\r\n$1\r\n3\r\n"[..];
        let error = error_for(self.plan, request, self.now, numbers).filter(|_| may_fail);
        let rare = error.and_then(|_| rare_error_for(self.plan, request, numbers));
        let deleted = server.released_by(self.now, request);
        let executed = match rare.map(RareError::text).or(error) {
            Some(error) if rare == Some(RareError::Hidden) => {
                encode::error(output, error.as_bytes());
                server.execute(self.now, session, request, input, &mut BytesMut::new())
            }
            Some(error) => server.refuse(self.now, request, error, input, output),
            None => server.execute(self.now, session, request, input, output),
        };
        if matches!(rare, Some(RareError::Dropped | RareError::Hidden)) {
            self.clients[it.client].doubt(it.conn.node());
        }
        if request.ask.sets_key()
            && let Some((_, owner)) = request.lock
        {
            let granted = executed.code == Some(1);
            let young = server.is_young(self.now);
            let taken = (granted, executed.has_key);
            self.rounds.answered(node, owner, taken, young);
            if granted && late {
                self.rounds.granted_late(node, owner);
            }
        }
        if executed.code.is_some() {
            self.rounds.deleted(node, &deleted);
            self.rounds.executed(node, request);
        } else if request.ask == Ask::Release && rare.is_none() {
            // only after a rare error may the client leave the key until it expires
            for (key, owner) in request.locks() {
                if server.holder(self.now, key) == Some(owner) {
                    self.rounds.refused(node, owner);
                }
            }
        }
        executed
    }

    /// Notes the leases and tokens that a node has set, and whether enough replicas have them. `code` is its answer.
    fn note_votes(&mut self, connection: usize, request: &Request, code: Option<i64>) {
        let (it, settings) = (&mut self.connections[connection], &self.plan.settings);
        let now = self.clients[it.client].clock.read(self.now);
        let lease = Effect::lease(request, code, now, settings.drift);
        let raised = request.raised(code).iter();
        let tokens = raised.flat_map(|raised| self.servers[it.node].tokens_of(self.now, *raised));
        it.unconfirmed.extend(tokens.chain(lease));
        let replication = settings.replication;
        if replication.is_none_or(|wanted| request.confirms(code, wanted)) {
            for effect in it.unconfirmed.drain(..) {
                self.votes.confirm(it.node, effect);
            }
        }
    }

    /// A node sends messages to its subscribers.
    pub(super) fn push(&mut self, node: usize, label: &'static str) {
        while let Some((listener, bytes)) = self.servers[node].poll_push() {
            if !self.connections[listener].is_over() {
                self.answer(listener, bytes, vec![label]);
            }
        }
    }

    fn answer(&mut self, connection: usize, output: BytesMut, labels: Vec<&'static str>) {
        let it = &self.connections[connection];
        let (from, to) = (Place::Node(it.node), Place::Client(it.client));
        self.digest([2, it.client as u64, it.node as u64], &output);
        let now = self.now;
        let message = self
            .recorder
            .as_mut()
            .map(|recorder| recorder.sent(from, to, now, wire::labels(labels.into_iter())));
        self.send(connection, Toward::Client, output, message);
    }

    /// The next piece reaches its client.
    pub(super) fn reach_client(&mut self, connection: usize) -> Checked {
        let it = &mut self.connections[connection];
        let Some(piece) = it.to_client.pieces.pop_front() else {
            return Ok(());
        };
        if let (Some(recorder), Some(message)) = (&mut self.recorder, piece.message) {
            recorder.arrived(message, self.now, false);
        }
        let participant = &mut self.clients[it.client];
        let now = participant.clock.read(self.now);
        if let Some(core) = &mut participant.core {
            core.handle_input(now, it.conn, &piece.bytes);
        }
        let client = it.client;
        self.settle(client)
    }

    pub(super) fn link(&mut self, client: usize, node: usize) -> &mut Link {
        &mut self.links[client * self.servers.len() + node]
    }

    /// The delay of the next message, in nanoseconds.
    fn delay(&mut self, client: usize, node: usize, toward: Toward) -> u64 {
        let sent = &mut self.link(client, node).sent[toward as usize];
        let number = *sent;
        *sent += 1;
        match &self.plan.network {
            Network::Fixed { delay, except } => {
                let own = except
                    .iter()
                    .find(|own| (own.client, own.node) == (client, node));
                nanos(own.map_or(*delay, |own| match toward {
                    Toward::Client => own.to_client,
                    Toward::Node => own.to_node,
                }))
            }
            Network::Varying(weather) => {
                let bad = !self.plan.is_quiet_at(self.now);
                travel(weather, bad, |subject| {
                    self.choose(subject, client, node, toward, number)
                })
            }
        }
    }

    fn choose(
        &self,
        subject: Subject,
        client: usize,
        node: usize,
        toward: Toward,
        number: u64,
    ) -> u64 {
        let numbers = [client as u64, node as u64, toward as u64, number];
        choose(self.plan.seed, subject, numbers)
    }
}

/// The error with which a node answers this request, if it does. There are none when the faults are over.
fn error_for(plan: &Plan, request: &Request, now: u64, numbers: [u64; 4]) -> Option<&'static str> {
    let Network::Varying(weather) = &plan.network else {
        return None;
    };
    let one_in = Some(weather.error_one_in).filter(|it| *it > 0 && !plan.is_quiet_at(now))?;
    let drawn = choose(plan.seed, Subject::Error, numbers);
    let needs_memory = matches!(
        request.ask,
        Ask::Acquire { .. } | Ask::Count | Ask::HandOver
    );
    let error = match below(drawn.rotate_left(32), 4) {
        0 if needs_memory => "OOM command not allowed when used memory > 'maxmemory'.",
        1 if request.lock.is_some() => "READONLY You can't write against a read only replica.",
        2 => "LOADING Redis is loading the dataset in memory",
        _ => "BUSY Redis is busy running a script.",
    };
    drawn.is_multiple_of(one_in).then_some(error)
}

/// The error that replaces a usual one, if the request is for a lock.
fn rare_error_for(plan: &Plan, request: &Request, numbers: [u64; 4]) -> Option<RareError> {
    let errors = plan.settings.rare_errors;
    let index = below(
        choose(plan.seed, Subject::RareError, numbers),
        errors.len() as u64,
    );
    let error = errors.get(usize::try_from(index).ok()?)?;
    (request.lock.is_some() || request.ask == Ask::Count).then_some(*error)
}

/// The delay of a message. Slow messages are a fault: there are none when the faults are over.
fn travel(weather: &Weather, bad: bool, choice: impl Fn(Subject) -> u64) -> u64 {
    let (usual, longest) = (nanos(weather.usual), nanos(weather.longest));
    let drawn = choice(Subject::Delay);
    let slow =
        bad && weather.slow_one_in > 0 && below(choice(Subject::Slow), weather.slow_one_in) == 0;
    if slow {
        // the cube of an even distribution has a long tail: half of the slow messages take at most an eighth of the longest delay
        let share = u128::from(drawn >> 44);
        let more = (u128::from(longest - usual) * share * share * share) >> 60;
        usual + u64::try_from(more).unwrap_or(0)
    } else {
        below(drawn, usual)
    }
}

/// The place where a message is cut in two, if it is.
fn cut_at(weather: &Weather, len: usize, choice: impl Fn(Subject) -> u64) -> Option<usize> {
    let drawn = choice(Subject::Cut);
    if weather.cut_one_in == 0 || len < 2 || !drawn.is_multiple_of(weather.cut_one_in) {
        return None;
    }
    let place = below(drawn.rotate_left(32), len as u64 - 1) + 1;
    usize::try_from(place).ok()
}

/// The client's end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The connection has ended, but the client does not know it yet.
    Broken,
    Closed,
    Open,
    Opening,
}

/// Bytes that arrive together.
#[derive(Debug)]
pub(super) struct Piece {
    pub(super) bytes: BytesMut,
    /// The recorded message that ends with these bytes.
    pub(super) message: Option<usize>,
}

/// One direction of a connection. Each piece has an event in the queue. Pieces arrive in order, whatever the order of their
/// events.
#[derive(Debug, Default)]
pub(super) struct Lane {
    pub(super) pieces: VecDeque<Piece>,
    /// When the last piece arrives. No later piece arrives before it.
    pub(super) last: u64,
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) client: usize,
    pub(super) node: usize,
    /// The client's name for the connection.
    pub(super) conn: Conn,
    pub(super) end: End,
    /// The node's end. It may outlive the client's end.
    pub(super) session: Option<ConnectionId>,
    pub(super) to_node: Lane,
    pub(super) to_client: Lane,
    /// The earliest time at which the bytes on their way to the node arrive.
    pub(super) late_until: u64,
    /// The socket has not accepted all bytes of the client.
    is_full: bool,
    /// The first part of a request that the client has not written completely.
    begun: BytesMut,
    /// Whole requests on their way to the node.
    pub(super) requests: VecDeque<Request>,
    /// The number of bytes of the first request that have arrived.
    pub(super) fed: usize,
    /// Bytes that have arrived after the first request.
    pub(super) received: BytesMut,
    /// Bytes that the node has not consumed yet.
    pub(super) server_input: BytesMut,
    /// Changes that no wait for replicas has confirmed yet.
    unconfirmed: Vec<Effect>,
}

impl Connection {
    pub(super) fn new(
        (client, conn): (usize, Conn),
        node: usize,
        session: Option<ConnectionId>,
    ) -> Self {
        Self {
            client,
            node,
            conn,
            end: End::Opening,
            session,
            to_node: Lane::default(),
            to_client: Lane::default(),
            late_until: 0,
            is_full: false,
            begun: BytesMut::new(),
            requests: VecDeque::new(),
            fed: 0,
            received: BytesMut::new(),
            server_input: BytesMut::new(),
            unconfirmed: Vec::new(),
        }
    }
}

impl Connection {
    /// Returns the next request if all its bytes have arrived, and adds the rest of them to the input of the node.
    fn complete_request(&mut self) -> Option<Request> {
        let request = self.requests.front()?;
        let rest = Some(request.len - self.fed).filter(|rest| *rest <= self.received.len())?;
        self.server_input.unsplit(self.received.split_to(rest));
        Some(request.clone())
    }

    /// Checks that no request repeats one that is still on its way to the node.
    pub(super) fn check_single(&self, leaving: &[Request]) -> Checked {
        let on_its_way = |&(at, request): &(usize, &Request)| {
            // after an error, a client may send the same request in another form
            let mut earlier = self
                .requests
                .iter()
                .chain(&leaving[..at])
                .filter(|it| (it.form, it.giver) == (request.form, request.giver));
            let is_shared = |lock| request.locks().any(|other| other == lock);
            request.ask != Ask::Extend
                && earlier.any(|it| it.ask == request.ask && it.locks().any(is_shared))
        };
        match leaving.iter().enumerate().find(on_its_way) {
            None => Ok(()),
            Some((_, request)) => Err(Invariant::OneInFlight.broken(format!(
                "client {} sends node {} a second {} of the same round",
                self.client,
                self.node,
                request.label()
            ))),
        }
    }

    /// Whether the client's end is broken or closed. The node's end may still be open.
    pub(super) fn is_over(&self) -> bool {
        matches!(self.end, End::Broken | End::Closed)
    }
}

/// The state of all connections between one client and one node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Link {
    /// The number of messages so far, in each direction. Random choices depend on it.
    pub(super) sent: [u64; 2],
    /// Messages are held back until then, in each direction.
    pub(super) held_until: [u64; 2],
}

/// A direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Toward {
    Client = 1,
    Node = 0,
}

#[cfg(test)]
mod tests {
    use super::super::invariant::by_hand::broken;
    use super::super::wire::{Ask, Form, OwnerName};
    use super::*;

    fn request(ask: Ask, round: usize) -> Request {
        Request {
            len: 0,
            ask,
            lock: Some((0, OwnerName { life: 1, round })),
            with: Vec::new(),
            giver: None,
            lease_ms: 100,
            tokens: Vec::new(),
            form: Form::Plain,
            adopts: false,
        }
    }

    #[test]
    fn a_second_command_of_one_round_is_seen() {
        let acquire = Ask::Acquire { heals: false };
        let mut connection = Connection::new((0, Conn::from_bits(0)), 0, None);
        connection.requests.push_back(request(acquire, 1));
        connection.requests.push_back(request(Ask::Extend, 1));
        for (ask, round, seen) in [
            (acquire, 1, true),
            (acquire, 2, false),
            (Ask::Release, 1, false),
            // a lease may be renewed at any time
            (Ask::Extend, 1, false),
        ] {
            let found = broken(connection.check_single(&[request(ask, round)]));
            let expected = seen.then_some(Invariant::OneInFlight);
            assert_eq!(found, expected, "{ask:?} of round {round}");
        }
        connection.requests.clear();
        let found = broken(connection.check_single(&[request(acquire, 1)]));
        assert_eq!(found, None, "executed");
    }
}
