//! What can happen next, and how it changes the state.

use core::fmt;

use bytes::BytesMut;
use quorlock_core::commands::{Answer, Command, Instruction, NextStep, NodeState, Operation};
use quorlock_core::{CommandError, Event, NodeId, Problem};

use crate::client::Client;
use crate::memo;
use crate::scope::{Scope, Tokens, Until, Who, instant, nodes};
use crate::server::{Answered, Request};
use crate::world::World;

/// One step. There is no step for pausing a client: the checker also tries orders in which it does nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A client asks for the lock.
    Acquire(Who),
    /// A write reaches the storage.
    Arrive(Who),
    /// A connection breaks.
    Break(Who, NodeId),
    /// A client connects to a node again.
    Connect(Who, NodeId),
    /// A node executes the next command of a client.
    Execute(Who, NodeId),
    /// A node executes commands that a broken connection has left.
    ExecuteLate(Who, NodeId),
    /// A client extends its lease.
    Extend(Who),
    /// A client reads the next reply of a node.
    Read(Who, NodeId),
    /// A client releases the lock.
    Release(Who),
    /// A node crashes and restarts without data.
    Restart(NodeId),
    /// A node's clock steps forward by a tick.
    Skew(NodeId),
    /// Time passes.
    Tick,
    /// A timer of a client fires.
    Timer(Who),
    /// A holder sends a write to the storage.
    Write(Who),
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Acquire(who) => write!(f, "{who} asks for the lock"),
            Self::Arrive(who) => write!(f, "{who}'s write arrives"),
            Self::Break(who, node) => write!(f, "{who}'s connection to {node} breaks"),
            Self::Connect(who, node) => write!(f, "{who} is connected to {node} again"),
            Self::Execute(who, node) => write!(f, "{node} executes {who}'s command"),
            Self::ExecuteLate(who, node) => write!(f, "{node} executes old commands of {who}"),
            Self::Extend(who) => write!(f, "{who} extends"),
            Self::Read(who, node) => write!(f, "{who} reads the reply of {node}"),
            Self::Release(who) => write!(f, "{who} releases"),
            Self::Restart(node) => write!(f, "{node} RESTARTS EMPTY"),
            Self::Skew(node) => write!(f, "the clock of {node} steps forward"),
            Self::Tick => f.write_str("a tick passes"),
            Self::Timer(who) => write!(f, "{who}'s timer fires"),
            Self::Write(who) => write!(f, "{who} sends a write"),
        }
    }
}

impl World {
    /// All steps that are possible within the scope.
    pub(crate) fn actions(&self, scope: &Scope, actions: &mut Vec<Action>) {
        if !self.has_begun(scope) {
            actions.push(Action::Acquire(Who::A));
            // if the clients are alike, it does not matter which of them asks first
            let ([a, b], [lease_a, lease_b]) = (scope.intents, scope.lease);
            if (a, lease_a) != (b, lease_b) && b.acquire > 0 {
                actions.push(Action::Acquire(Who::B));
            }
            return;
        }
        if self.is_over(scope) {
            return;
        }
        for who in Who::ALL {
            self.intents(who, actions);
            for node in nodes() {
                self.traffic(who, node, actions);
            }
        }
        for node in nodes().filter(|node| self.is_next(*node)) {
            let ahead = self.server(node).ahead;
            if self.faults.skews > 0 && ahead < scope.faults.most_ahead {
                actions.push(Action::Skew(node));
            }
            if self.faults.restarts > 0 {
                actions.push(Action::Restart(node));
            }
        }
        if self.now < scope.horizon {
            actions.push(Action::Tick);
        }
    }

    /// A run begins with a request at tick 0. Nothing can go wrong before.
    fn has_begun(&self, scope: &Scope) -> bool {
        let has_asked =
            |who: &Who| self.client(*who).left.acquire < scope.intents[who.index()].acquire;
        Who::ALL.iter().any(has_asked)
    }

    /// Whether the rest of the run can't violate the claims any more.
    fn is_over(&self, scope: &Scope) -> bool {
        let clients = || Who::ALL.iter().map(|who| self.client(*who));
        match scope.until {
            Until::End => false,
            Until::LastLease => clients().all(Client::has_done_all),
            Until::TwoHolders => {
                let now = instant(self.now);
                clients().any(|client| client.has_done_all() && !client.holds(now))
            }
        }
    }

    fn intents(&self, who: Who, actions: &mut Vec<Action>) {
        let client = self.client(who);
        let now = instant(self.now);
        let idle = client.lease.is_none() && client.asking.is_none();
        if client.left.acquire > 0 && idle {
            actions.push(Action::Acquire(who));
        }
        if client.left.extend > 0 && client.believes() {
            actions.push(Action::Extend(who));
        }
        if client.left.release > 0 && client.lease.is_some() {
            actions.push(Action::Release(who));
        }
        if client.left.write > 0 && client.holds(now) {
            actions.push(Action::Write(who));
        }
        if client.write.is_some() {
            actions.push(Action::Arrive(who));
        }
        if client.is_due(now) {
            actions.push(Action::Timer(who));
        }
    }

    fn traffic(&self, who: Who, node: NodeId, actions: &mut Vec<Action>) {
        let link = self.link(who, node);
        let in_flight = !link.requests.is_empty() || !link.answers.is_empty();
        if !link.answers.is_empty() {
            actions.push(Action::Read(who, node));
        }
        if !link.left_behind.is_empty() {
            actions.push(Action::ExecuteLate(who, node));
        }
        if !link.up {
            actions.push(Action::Connect(who, node));
        }
        if !self.is_next(node) {
            return;
        }
        if !link.requests.is_empty() {
            actions.push(Action::Execute(who, node));
        }
        // breaking a connection without commands in flight does not matter to any claim
        if link.up && in_flight && self.faults.breaks > 0 {
            actions.push(Action::Break(who, node));
        }
    }
}

impl World {
    /// Makes the step, and everything that follows from it without a choice.
    pub(crate) fn step(&mut self, scope: &Scope, action: Action) {
        let now = instant(self.now);
        match action {
            Action::Acquire(who) => self.client_mut(who).acquire(who, now, scope),
            Action::Arrive(who) => {
                if let Some(write) = self.client_mut(who).write.take() {
                    self.resource.write(write, scope.writes);
                }
            }
            Action::Break(who, node) => {
                self.faults.breaks -= 1;
                self.touch(node);
                self.cut(who, node);
            }
            Action::Connect(who, node) => self.greet(who, node, scope),
            Action::Execute(who, node) => {
                self.touch(node);
                if let Some(request) = self.link_mut(who, node).requests.pop_front() {
                    let answered = self.execute(node, &request, scope);
                    self.link_mut(who, node).answers.push_back(answered);
                }
            }
            Action::ExecuteLate(who, node) => {
                if let Some(request) = self.link_mut(who, node).left_behind.pop_front() {
                    let answered = self.execute(node, &request, scope);
                    self.history.late_acquire |= answered.takes_key();
                }
            }
            Action::Extend(who) => self.client_mut(who).extend(who, now, scope),
            Action::Read(who, node) => self.read(who, node),
            Action::Release(who) => self.client_mut(who).release(now),
            Action::Restart(node) => self.restart(node, scope),
            Action::Skew(node) => {
                self.faults.skews -= 1;
                self.touch(node);
                let now = self.now;
                let server = self.server_mut(node);
                server.ahead += 1;
                server.sweep(now);
            }
            Action::Tick => self.pass_time(),
            Action::Timer(who) => self.client_mut(who).set.handle_timeout(now),
            Action::Write(who) => self.client_mut(who).send_write(),
        }
        for who in Who::ALL {
            self.settle(who, scope);
            self.close_if_done(who, scope);
        }
        while self.make_harmless_step(scope) {}
        self.seal();
    }

    fn pass_time(&mut self) {
        self.now += 1;
        let now = self.now;
        for who in Who::ALL {
            self.client_mut(who).pass_time(instant(now));
        }
        for node in nodes() {
            self.server_mut(node).sweep(now);
        }
    }

    /// The connections end with the process, and commands in its buffers are lost. Clients connect again at once: a later
    /// connection would only delay their commands.
    fn restart(&mut self, node: NodeId, scope: &Scope) {
        self.faults.restarts -= 1;
        self.touch(node);
        for who in Who::ALL {
            self.cut(who, node);
            self.link_mut(who, node).left_behind.clear();
        }
        let now = self.now;
        self.server_mut(node).restart(now);
        for who in Who::ALL {
            self.greet(who, node, scope);
        }
    }

    fn cut(&mut self, who: Who, node: NodeId) {
        if !self.link(who, node).up {
            return;
        }
        let now = instant(self.now);
        let commands = self.link_mut(who, node).cut();
        let set = &mut self.client_mut(who).set;
        for (id, operation) in commands {
            let answer = Answer::none(operation, CommandError::ConnectionLost);
            set.handle_answer(now, node, id, answer);
        }
        let problem = Problem::Disconnected("cut".into());
        set.handle_node(now, node, NodeState::Down(problem));
    }

    /// A connection is open and its handshake is done.
    pub(crate) fn greet(&mut self, who: Who, node: NodeId, scope: &Scope) {
        let link = self.link_mut(who, node);
        link.up = true;
        if scope.can_kill {
            link.left_behind.clear();
        }
        let facts = self.server(node).facts(node, self.now, scope);
        let now = instant(self.now);
        let set = &mut self.client_mut(who).set;
        set.handle_node(now, node, NodeState::Ready(facts));
        self.settle(who, scope);
    }

    fn execute(&mut self, node: NodeId, request: &Request, scope: &Scope) -> Answered {
        let server = &mut self.servers[node.index()];
        let executed = memo::execute(server, self.now, request, scope);
        *server = executed.server;
        self.history.met_foreign |= executed.met_foreign;
        self.history.stale_renewal |=
            executed.met_foreign && request.operation == Operation::Extend;
        if executed.met_foreign && request.operation == Operation::Release {
            let is_stale = self.history.leases >= 2 && self.holders() == 1;
            self.history.stale_release |= is_stale;
            self.history.stale_delete |= is_stale && executed.touched_foreign;
        }
        self.history.touched_foreign |= executed.touched_foreign;
        executed.answered
    }

    fn read(&mut self, who: Who, node: NodeId) {
        if let Some(answered) = self.link_mut(who, node).answers.pop_front() {
            let client = &mut self.clients[who.index()];
            (*client, _) = memo::read(client, self.now, node, &answered);
        }
    }

    /// Sends all commands of a client, and passes its events to the application.
    fn settle(&mut self, who: Who, scope: &Scope) {
        if self.client(who).set.poll_timeout() != Some(instant(self.now)) {
            return; // nothing is queued
        }
        loop {
            match self.client_mut(who).set.poll() {
                NextStep::Event(event) => self.tell(who, &event, scope),
                NextStep::Send(command) => self.send(who, &command),
                NextStep::Sleep(_) => return,
            }
        }
    }

    fn send(&mut self, who: Who, command: &Command) {
        // clients of the model neither wait nor arm nodes, and they read clocks only when a connection begins
        let owner = match &command.instruction {
            Instruction::Acquire(claim)
            | Instruction::RaiseCounter(claim)
            | Instruction::HandOver { to: claim, .. }
            | Instruction::Repair(claim)
            | Instruction::Set(claim) => claim.owner,
            Instruction::Extend { owner, .. } | Instruction::Release { owner, .. } => *owner,
            Instruction::Arm
            | Instruction::Clock
            | Instruction::Inspect
            | Instruction::Subscribe
            | Instruction::Unsubscribe => {
                return;
            }
        };
        if matches!(command.operation(), Operation::Acquire | Operation::Set) {
            self.client_mut(who).asking = Some(owner);
        }
        for node in command.to {
            let options = self.client(who).set.options(node, command);
            let mut bytes = BytesMut::new();
            command.encode(&options, &mut bytes);
            self.link_mut(who, node).requests.push_back(Request {
                id: command.id,
                operation: command.operation(),
                owner,
                bytes: bytes.freeze(),
            });
        }
    }

    fn tell(&mut self, who: Who, event: &Event, scope: &Scope) {
        match event {
            Event::Acquired(acquired) => {
                self.history.leases += 1;
                let number = self.history.leases;
                let restarted = |node| self.server(node).granted_after_restart(acquired.owner);
                self.history.restarted_grants |=
                    number >= 2 && acquired.granted.iter().any(restarted);
                let client = self.client_mut(who);
                client.hold(acquired, number, scope);
                let token = client.lease.map(|lease| lease.token);
                self.history.token_fell |= token <= self.history.token;
                self.history.token = self.history.token.max(token);
            }
            Event::AcquireFailed(_) => self.client_mut(who).asking = None,
            Event::Extended(extended) => {
                self.history.extended = true;
                let client = self.client_mut(who);
                client.extending = false;
                if let Some(lease) = &mut client.lease {
                    lease.valid_until = extended.valid_until;
                }
            }
            Event::ExtendFailed(_) => self.client_mut(who).extending = false,
            Event::Lost(_) => {
                let client = self.client_mut(who);
                client.extending = false;
                if let Some(lease) = &mut client.lease {
                    lease.lost = true;
                }
            }
            Event::Closed(_) | Event::Inspected(_) | Event::Node(_) | Event::Released(_) => {}
        }
    }

    /// Closes a client that wants no lock any more. Its releases are in flight, and their replies do not matter. If connections
    /// may break, the client stays open to repeat the releases.
    fn close_if_done(&mut self, who: Who, scope: &Scope) {
        let client = self.client(who);
        let stays = scope.faults.breaks > 0;
        if client.is_done() && !client.set.is_closed() && !stays {
            let now = instant(self.now);
            let set = &mut self.client_mut(who).set;
            set.close(now, now);
            set.handle_timeout(now);
            self.settle(who, scope);
        }
    }

    /// Makes a step whose time does not matter, so that the checker does not try it at every time. Returns false if there is
    /// none. This function, [`is_next`](Self::is_next) and [`is_over`](Self::is_over) reduce the number of states, and each of
    /// them says why that hides nothing.
    fn make_harmless_step(&mut self, scope: &Scope) -> bool {
        for who in Who::ALL {
            for node in nodes() {
                if self.answer_decides_nothing(who, node, scope) {
                    self.read(who, node);
                    self.settle(who, scope);
                    self.close_if_done(who, scope);
                    return true;
                }
                if self.release_finds_nothing(who, node, scope)
                    || self.acquire_is_released(who, node, scope)
                {
                    self.execute_next(who, node, scope);
                    return true;
                }
            }
        }
        false
    }

    /// The client may read the next reply at once if that reply causes no command and no event, unless the scope lets the reply
    /// get lost. The reply to a release is always read at once: without it, the client could only
    /// repeat a release that finds nothing.
    fn answer_decides_nothing(&mut self, who: Who, node: NodeId, scope: &Scope) -> bool {
        let Some(answered) = self.link(who, node).answers.front().cloned() else {
            return false;
        };
        if answered.operation == Operation::Release {
            return true;
        }
        if scope.faults.breaks > 0 || scope.restart_loses_any_reply && self.faults.restarts > 0 {
            return false;
        }
        let (_, has_work) = memo::read(&mut self.clients[who.index()], self.now, node, &answered);
        !has_work
    }

    /// The next command is a release, and its owner does not have the key and can't get it: owners are unique, and no acquire of an
    /// earlier connection is left. This assumes that a release leaves other keys alone, which the runs with [`Until::End`] prove.
    fn release_finds_nothing(&self, who: Who, node: NodeId, scope: &Scope) -> bool {
        if scope.until == Until::End {
            return false;
        }
        let link = self.link(who, node);
        let Some(request) = link.requests.front() else {
            return false;
        };
        if request.operation != Operation::Release || !link.left_behind.is_empty() {
            return false;
        }
        !self.server(node).is_held_by(request.owner)
    }

    /// The next command is an acquire of a client that wants no lock any more, and its release follows. In between, the key could
    /// only refuse the other client, which also happens if that client is late. Token counters would remember the acquire.
    fn acquire_is_released(&self, who: Who, node: NodeId, scope: &Scope) -> bool {
        if !self.client(who).is_done() || scope.tokens != Tokens::Off {
            return false;
        }
        let mut next = self.link(who, node).requests.iter();
        let operations = (
            next.next().map(|it| it.operation),
            next.next().map(|it| it.operation),
        );
        matches!(
            operations,
            (
                Some(Operation::Acquire | Operation::Set),
                Some(Operation::Release)
            )
        )
    }

    fn execute_next(&mut self, who: Who, node: NodeId, scope: &Scope) {
        if let Some(request) = self.link_mut(who, node).requests.pop_front() {
            let answered = self.execute(node, &request, scope);
            self.link_mut(who, node).answers.push_back(answered);
        }
    }
}
