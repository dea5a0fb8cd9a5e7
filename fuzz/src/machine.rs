//! Any sequence of calls, replies, messages, changes of nodes and timeouts, for [`Locks`].

use core::time::Duration;
use std::collections::{HashMap, VecDeque};

use arbitrary::{Arbitrary, Unstructured};
use quorlock_core::commands::{
    AcquireReply, Answer, ArmReply, Claim, ClockSample, Command, ExtendReply, Instruction, Locks,
    NextStep, NodeState, Operation, ReleaseReply, RunId, ServerInfo,
};
use quorlock_core::{
    CommandError, Config, Event, Fairness, Instant, LockId, NodeConfig, NodeId, NodeSet, Owner,
    Problem, RestartCheck, ServerError, StoredLock,
};

use crate::locks::{Intent, Lifecycles, keys, millis};
use crate::{CLIENT_ID, LATEST};

const NODES: usize = 3;
const NEEDED: usize = 2;

#[derive(Arbitrary, Debug)]
enum Step {
    /// A node answers its oldest open command.
    Answer(u8, Reply),
    /// All nodes answer their open commands alike.
    AnswerAll(Reply),
    /// A node reports its time, which is wrong by some milliseconds.
    Clock(u8, i16),
    Intent(Intent),
    /// A node reports that a key is free.
    Message(u8, u8),
    Node(u8, State),
    /// Waits until the next timeout.
    Sleep,
    /// Waits for some milliseconds, even beyond timeouts, because a program may be late.
    Wait(u16),
}

#[derive(Arbitrary, Clone, Copy, Debug)]
enum Reply {
    Missing,
    Done,
    HeldByOther(Option<u16>),
    DeadlinePassed,
    NoScript,
    OtherMaxTtl(u16),
    TokenTooLow(u64),
    Permanent,
    Quarantined(u16),
    TokenTooHigh,
    Transient,
    NotArmed,
    NotSent,
}

#[derive(Arbitrary, Clone, Copy, Debug)]
enum State {
    Connecting,
    Down,
    /// The node is connected and has this uptime, in seconds. From 128 on, it can grant a lock without a script. If the
    /// uptime is odd, it can send messages.
    Ready(u8),
    Stalled,
}

/// Runs the steps with three nodes, as an adapter would: each node answers in order, and open commands are lost when its
/// connection ends. Checks that
/// - events come in the order that the documentation of [`Event`] promises, never for a validity that has ended, and only if
///   enough nodes have agreed;
/// - commands go only to connected nodes, except a repair, which an adapter answers with `NotSent`;
/// - after `handle_timeout` no timeout is due, and no lock is held after its end;
/// - after `close` every lock ends, and there is no further timeout;
/// - everything that was granted is given back: `Closed` names each node that still has one of our keys.
pub fn check(input: &[u8]) {
    let mut source = Unstructured::new(input);
    let choice = source.arbitrary::<u8>().unwrap_or(0);
    let restart_check = match choice % 3 {
        0 => RestartCheck::Off,
        1 => RestartCheck::Strict,
        _ => RestartCheck::Uptime,
    };
    let fairness = if (choice / 3).is_multiple_of(2) {
        Fairness::Off
    } else {
        Fairness::QUEUE
    };
    let steps = source.take_rest();
    for nodes_answer in [false, true] {
        let mut source = Unstructured::new(steps);
        let mut run = Run::new(restart_check, fairness);
        while !source.is_empty()
            && let Ok(step) = Step::arbitrary(&mut source)
        {
            run.step(step);
        }
        run.finish(nodes_answer);
    }
}

struct Run {
    set: Locks,
    now: Instant,
    lives: Lifecycles,
    connected: NodeSet,
    /// The commands that each node has not answered, and when they were sent.
    open: [VecDeque<(Command, Instant)>; NODES],
    /// The keys that nodes may have, and when they expire.
    stored: HashMap<(NodeId, Owner), Instant>,
    /// Nodes that granted an acquire, for each owner.
    granted: HashMap<Owner, NodeSet>,
    /// The owner of each lock that was acquired.
    owners: HashMap<LockId, Owner>,
    /// Nodes whose last answer to a renewal was yes, for each owner.
    renewed: HashMap<Owner, NodeSet>,
}

impl Run {
    fn new(restart_check: RestartCheck, fairness: Fairness) -> Self {
        let mut config = Config::new(["a", "b", "c"].map(NodeConfig::new), CLIENT_ID, 7);
        config.restart_check = restart_check;
        config.fairness = fairness;
        config.limits.locks = 8;
        let now = Instant::ORIGIN + Duration::from_secs(1);
        Self {
            set: Locks::new(config, now).expect("a good configuration"),
            now,
            lives: Lifecycles::default(),
            connected: NodeSet::EMPTY,
            open: [const { VecDeque::new() }; NODES],
            stored: HashMap::new(),
            granted: HashMap::new(),
            owners: HashMap::new(),
            renewed: HashMap::new(),
        }
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Answer(node, reply) => self.answer(node, reply),
            Step::AnswerAll(reply) => {
                for choice in 0..=2 {
                    for _ in 0..self.open[usize::from(choice)].len() {
                        self.step(Step::Answer(choice, reply));
                    }
                }
            }
            Step::Clock(choice, error) => {
                if let Some(node) = self.connected_node(choice) {
                    self.set.handle_clock(self.now, node, self.clock(error));
                }
            }
            Step::Intent(intent) => intent.apply(&mut self.set, self.now, &mut self.lives),
            Step::Message(choice, key) => {
                if let Some(node) = self.connected_node(choice) {
                    let key = keys(key).first().escape_ascii().to_string();
                    let channel = format!("{key}:quorlock-free:{{{key}}}");
                    self.set
                        .handle_message(self.now, node, channel.as_bytes(), b"free");
                }
            }
            // after `Closed`, an adapter reports nothing more
            Step::Node(..) if self.lives.is_closed() => {}
            Step::Node(node, state) => self.change(node, state),
            Step::Sleep => {
                if let Some(at) = self.set.poll_timeout() {
                    self.now = self.now.max(at);
                }
            }
            Step::Wait(span) => self.now += millis(span),
        }
        self.settle();
    }

    fn connected_node(&self, choice: u8) -> Option<NodeId> {
        Some(node(usize::from(choice) % NODES)).filter(|it| self.connected.contains(*it))
    }

    /// The time of a server whose clock is wrong by `error` milliseconds.
    fn clock(&self, error: i16) -> ClockSample {
        let true_us = 1_800_000_000_000_000 + self.now.as_nanos() / 1_000;
        ClockSample {
            asked: self.now,
            heard: self.now,
            server_us: true_us.saturating_add_signed(i64::from(error) * 1_000),
        }
    }

    fn answer(&mut self, choice: u8, reply: Reply) {
        let place = usize::from(choice) % NODES;
        let Some((command, sent)) = self.open[place].pop_front() else {
            return;
        };
        let node = node(place);
        let answer = reply.to(&command);
        self.execute(node, &command, &answer, self.now.min(sent + LATEST));
        let granted = matches!(
            answer,
            Answer::Acquire(Ok(AcquireReply::Granted))
                | Answer::HandOver(Ok((_, AcquireReply::Granted)))
                | Answer::Set(Ok(true))
        );
        if let Instruction::Extend { owner, .. } = command.instruction {
            let renewed = self.renewed.entry(owner).or_default();
            match answer {
                Answer::Extend(Ok(ExtendReply::Extended)) => renewed.insert(node),
                _ => renewed.remove(node),
            };
        }
        if let (
            Instruction::Acquire(claim)
            | Instruction::HandOver { to: claim, .. }
            | Instruction::Set(claim),
            true,
        ) = (&command.instruction, granted)
        {
            self.granted.entry(claim.owner).or_default().insert(node);
        }
        self.set.handle_answer(self.now, node, command.id, answer);
    }

    /// Notes the keys that a command has set or deleted at the time `at`.
    fn execute(&mut self, node: NodeId, command: &Command, answer: &Answer, at: Instant) {
        let (is_set, is_gone) = match answer {
            Answer::Acquire(Ok(reply))
            | Answer::Repair(Ok(reply))
            | Answer::HandOver(Ok((_, reply))) => (
                *reply == AcquireReply::Granted,
                matches!(
                    reply,
                    AcquireReply::HeldByOther(_) | AcquireReply::NotNext(_)
                ),
            ),
            Answer::Set(Ok(is_set)) => (*is_set, false),
            // these commands may have been executed
            Answer::Acquire(Err(error))
            | Answer::HandOver(Err(error))
            | Answer::Repair(Err(error))
            | Answer::Set(Err(error)) => (*error == CommandError::ConnectionLost, false),
            _ => (false, false),
        };
        if let Instruction::Acquire(claim)
        | Instruction::HandOver { to: claim, .. }
        | Instruction::Repair(claim)
        | Instruction::Set(claim) = &command.instruction
        {
            if is_set {
                let expires = at + claim.ttl.as_duration();
                self.stored.insert((node, claim.owner), expires);
            } else if is_gone {
                self.stored.remove(&(node, claim.owner));
            }
        }
        match (&command.instruction, answer) {
            (Instruction::Extend { owner, ttl }, Answer::Extend(Ok(ExtendReply::Extended))) => {
                let renew =
                    |expires: &mut Instant| *expires = (at + ttl.as_duration()).max(*expires);
                self.stored.entry((node, *owner)).and_modify(renew);
            }
            // if an adoption is refused, the former owner keeps the key
            (Instruction::HandOver { adopts: true, .. }, _) if !is_set && !is_gone => {}
            (Instruction::Extend { owner, .. }, Answer::Extend(Ok(_)))
            | (Instruction::HandOver { from: owner, .. }, Answer::HandOver(Ok(_)))
            | (Instruction::Release { owner, .. }, Answer::Release(Ok(_))) => {
                self.stored.remove(&(node, *owner));
            }
            // the client can't give back a key that it may not delete
            (Instruction::Release { owner, .. }, Answer::Release(Err(error)))
                if error.to_string().contains("NOPERM") =>
            {
                self.stored.remove(&(node, *owner));
            }
            _ => {}
        }
    }

    fn change(&mut self, choice: u8, state: State) {
        let place = usize::from(choice) % NODES;
        let node = node(place);
        let (state, connected) = match state {
            State::Connecting => (NodeState::Connecting, false),
            State::Down => (NodeState::Down(Problem::Silent), false),
            State::Ready(uptime) => {
                let is_plain = uptime >= 128;
                let facts = ServerInfo {
                    run_id: RunId::new(&[b'a' + place as u8; 40]),
                    uptime: Some(Duration::from_secs(uptime.into())),
                    can_kill: is_plain,
                    can_raise_scores: is_plain,
                    clock: is_plain.then(|| self.clock(0)),
                    pushes: uptime % 2 == 1,
                    ..ServerInfo::default()
                };
                (NodeState::Ready(facts), true)
            }
            State::Stalled => (NodeState::Stalled, true),
        };
        if connected {
            self.connected.insert(node);
        } else {
            self.connected.remove(node);
        }
        self.set.handle_node(self.now, node, state);
        if !connected {
            for (command, sent) in std::mem::take(&mut self.open[place]) {
                let lost = Answer::none(command.operation(), CommandError::ConnectionLost);
                self.execute(node, &command, &lost, sent);
                self.set.handle_answer(self.now, node, command.id, lost);
            }
        }
    }

    /// Polls until there is nothing more to do, including timeouts that are due.
    fn settle(&mut self) {
        self.drain();
        if self.set.poll_timeout().is_some_and(|at| at <= self.now) {
            self.set.handle_timeout(self.now);
            self.drain();
        }
        let next = self.set.poll_timeout();
        assert!(
            next.is_none_or(|at| at > self.now),
            "{next:?} is due again at {:?}",
            self.now
        );
        self.lives.assert_leases(self.now);
        self.lives.assert_timer(next);
    }

    fn drain(&mut self) {
        loop {
            match self.set.poll() {
                NextStep::Event(event) => {
                    self.count_votes(&event);
                    if let Event::Closed(closed) = &event {
                        self.assert_given_back(closed.unconfirmed);
                    }
                    self.lives.on_event(self.now, &event);
                }
                NextStep::Send(command) => self.send(&command),
                NextStep::Sleep(_) => return,
            }
        }
    }

    fn send(&mut self, command: &Command) {
        assert!(!command.to.is_empty(), "{command:?} to nobody");
        for node in command.to {
            if self.connected.contains(node) {
                self.open[node.index()].push_back((command.clone(), self.now));
            } else {
                // a node that disconnects after its vote may get a repair
                assert_eq!(
                    command.operation(),
                    Operation::Repair,
                    "{command:?} to {node}"
                );
                let error = CommandError::NotSent(Problem::Connecting);
                let unsent = Answer::none(Operation::Repair, error);
                self.set.handle_answer(self.now, node, command.id, unsent);
            }
        }
    }

    /// Checks that a success names a quorum, and only nodes that agreed.
    fn count_votes(&mut self, event: &Event) {
        let (voted, agreed) = match event {
            Event::Acquired(it) => {
                self.owners.insert(it.lock, it.owner);
                (it.granted, self.granted.get(&it.owner))
            }
            Event::Extended(it) => (it.extended, self.renewed.get(&self.owners[&it.lock])),
            _ => return,
        };
        let agreed = agreed.copied().unwrap_or_default();
        assert!(voted.difference(agreed).is_empty(), "{event:?}");
        assert!(voted.len() >= NEEDED, "{event:?}");
    }

    fn assert_given_back(&self, unconfirmed: NodeSet) {
        for (&(node, owner), &expires) in &self.stored {
            let is_ours = owner != Owner::DONE && !self.lives.is_detached(owner);
            let is_left = is_ours && expires > self.now && !unconfirmed.contains(node);
            assert!(!is_left, "{node} keeps the key of {owner}");
        }
    }

    /// Closes and waits. From now on, the nodes execute every command, or answer none.
    fn finish(mut self, nodes_answer: bool) {
        if !self.lives.is_closed() {
            self.set
                .close(self.now, self.now + Duration::from_secs(100));
            self.lives.closing();
            self.settle();
        }
        for _ in 0..1_000 {
            for choice in (0..=2).filter(|_| nodes_answer) {
                while !self.open[usize::from(choice)].is_empty() {
                    self.step(Step::Answer(choice, Reply::Done));
                }
            }
            let Some(at) = self.set.poll_timeout() else {
                break;
            };
            self.now = at;
            self.settle();
        }
        assert_eq!(self.set.poll_timeout(), None, "never comes to rest");
        assert!(self.set.is_closed());
        self.lives.assert_ended();
    }
}

impl Reply {
    /// The reply to a command. If no script gives this reply, the server refuses the command.
    fn to(self, command: &Command) -> Answer {
        let operation = command.operation();
        let refused = |line: &[u8]| {
            let error = CommandError::Refused(ServerError::new(line));
            Answer::none(operation, error)
        };
        let answer = match (&command.instruction, self) {
            (_, Self::NoScript) => return refused(b"NOSCRIPT No matching script."),
            (_, Self::Permanent) => return refused(b"NOPERM no permissions"),
            (_, Self::NotSent) => {
                return Answer::none(operation, CommandError::NotSent(Problem::Overloaded));
            }
            (Instruction::Acquire(claim), _) => {
                self.acquire(claim).map(|it| Answer::Acquire(Ok(it)))
            }
            (Instruction::HandOver { to, adopts, .. }, _) => {
                let (released, acquired) = match self {
                    Self::Missing if *adopts => (ReleaseReply::Missing, self.acquire(to)),
                    Self::Missing => (ReleaseReply::Missing, Some(AcquireReply::Granted)),
                    Self::HeldByOther(_) => (ReleaseReply::HeldByOther, self.acquire(to)),
                    _ => (ReleaseReply::Released, self.acquire(to)),
                };
                acquired.map(|acquired| Answer::HandOver(Ok((released, acquired))))
            }
            (Instruction::Repair(claim), _) => self.acquire(claim).map(|it| Answer::Repair(Ok(it))),
            (Instruction::Arm, Self::Missing | Self::HeldByOther(_)) => {
                Some(Answer::Arm(Ok(ArmReply::Quarantined(millis(1_000)))))
            }
            (Instruction::Arm, Self::Done) => Some(Answer::Arm(Ok(ArmReply::Armed))),
            (Instruction::Arm, Self::OtherMaxTtl(other)) => {
                Some(Answer::Arm(Ok(ArmReply::OtherMaxTtl(other.into()))))
            }
            (Instruction::Arm, Self::Quarantined(left)) => {
                Some(Answer::Arm(Ok(ArmReply::Quarantined(millis(left)))))
            }
            (Instruction::Extend { .. }, Self::Missing) => {
                Some(Answer::Extend(Ok(ExtendReply::Missing)))
            }
            (Instruction::Extend { .. }, Self::Done) => {
                Some(Answer::Extend(Ok(ExtendReply::Extended)))
            }
            (Instruction::Extend { .. }, Self::HeldByOther(left)) => {
                let left = left.map(millis);
                Some(Answer::Extend(Ok(ExtendReply::HeldByOther(left))))
            }
            (Instruction::Inspect, Self::Missing | Self::Done) => {
                let owner = matches!(self, Self::Done).then(|| "owner".into());
                Some(Answer::Inspect(Ok(StoredLock { owner, left: None })))
            }
            (Instruction::Release { .. }, Self::Missing) => {
                Some(Answer::Release(Ok(ReleaseReply::Missing)))
            }
            (Instruction::Release { .. }, Self::Done) => {
                Some(Answer::Release(Ok(ReleaseReply::Released)))
            }
            (Instruction::Release { .. }, Self::HeldByOther(_)) => {
                Some(Answer::Release(Ok(ReleaseReply::HeldByOther)))
            }
            (Instruction::Set(_), Self::Missing | Self::Done | Self::HeldByOther(_)) => {
                Some(Answer::Set(Ok(matches!(self, Self::Done))))
            }
            (Instruction::RaiseCounter(_), Self::Done | Self::TokenTooLow(_)) => {
                Some(Answer::RaiseCounter(Ok(matches!(self, Self::Done))))
            }
            (Instruction::Clock, Self::Done) => Some(Answer::Clock(Ok(()))),
            (Instruction::Subscribe, Self::Done) => Some(Answer::Subscribe(Ok(()))),
            (Instruction::Unsubscribe, Self::Done) => Some(Answer::Unsubscribe(Ok(()))),
            _ => None,
        };
        answer.unwrap_or_else(|| refused(b"LOADING Redis is loading"))
    }

    fn acquire(self, claim: &Claim) -> Option<AcquireReply> {
        Some(match self {
            Self::Missing => AcquireReply::HeldByOther(None),
            Self::Done => AcquireReply::Granted,
            // with a fair queue, an odd number means that another waiter is ahead
            Self::HeldByOther(Some(left)) if claim.queue.is_some() && left % 2 == 1 => {
                AcquireReply::NotNext(millis(left))
            }
            Self::HeldByOther(left) => AcquireReply::HeldByOther(left.map(millis)),
            Self::DeadlinePassed => AcquireReply::DeadlinePassed,
            Self::TokenTooLow(_) | Self::TokenTooHigh if claim.token.is_none() => return None,
            Self::TokenTooLow(counter) => AcquireReply::TokenTooLow(counter),
            Self::TokenTooHigh => AcquireReply::TokenTooHigh,
            Self::OtherMaxTtl(_) | Self::Quarantined(_) | Self::NotArmed => AcquireReply::NotArmed,
            Self::NoScript | Self::Permanent | Self::Transient | Self::NotSent => return None,
        })
    }
}

fn node(place: usize) -> NodeId {
    NodeId::new(place).expect("below 64")
}
