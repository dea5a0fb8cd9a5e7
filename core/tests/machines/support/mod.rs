//! Locks whose commands a test answers at exact times.

pub(crate) mod cluster;
pub(crate) mod cluster_servers;
pub(crate) mod told;
pub(crate) mod wire;

use core::assert_matches;
use core::time::Duration;
use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use quorlock_core::commands::{
    AcquireReply, Answer, ArmReply, ClockSample, ExtendReply, FairQueue, Instruction, Locks,
    NextStep, NodeState, Operation, ReleaseReply, RunId, ServerInfo,
};
use quorlock_core::event::{AcquireFailed, Acquired, Released};
use quorlock_core::{
    AcquireRequest, ClientId, CommandError, Config, Event, Fencing, FencingToken, Instant, Keys,
    LockId, NodeConfig, NodeId, NodeSet, Owner, Problem, Quarantine, RestartCheck, ServerError,
    Ttl, Wait,
};

pub(crate) const TTL: u64 = 1_000;
/// The lease less 1 % and 2 ms.
pub(crate) const VALIDITY: u64 = 988;

pub(crate) struct World {
    pub(crate) set: Locks,
    pub(crate) now: Instant,
    /// The last command that a test has taken.
    pub(crate) last: Option<Command>,
    /// Commands that no test has taken yet.
    ahead: VecDeque<Command>,
    /// Events that no test has taken yet.
    events: VecDeque<Event>,
    /// Whether `run_to` has stopped early, and the test has not looked at the outputs since.
    has_stopped_early: bool,
}

/// A command with direct access to the fields of its request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Command {
    inner: quorlock_core::commands::Command,
    pub(crate) owner: Owner,
    /// The owner that a handover releases.
    pub(crate) from: Option<Owner>,
    pub(crate) ttl: Ttl,
    pub(crate) token: Option<FencingToken>,
    pub(crate) queue: Option<FairQueue>,
}

impl core::ops::Deref for Command {
    type Target = quorlock_core::commands::Command;

    fn deref(&self) -> &quorlock_core::commands::Command {
        &self.inner
    }
}

impl core::ops::DerefMut for Command {
    fn deref_mut(&mut self) -> &mut quorlock_core::commands::Command {
        &mut self.inner
    }
}

impl From<quorlock_core::commands::Command> for Command {
    fn from(inner: quorlock_core::commands::Command) -> Self {
        let nobody = Owner::new(CLIENT_ID, 0);
        let (owner, from, ttl, token, queue) = match &inner.instruction {
            Instruction::Acquire(claim) | Instruction::Repair(claim) => {
                (claim.owner, None, claim.ttl, claim.token, claim.queue)
            }
            Instruction::HandOver { from, to, .. } => {
                (to.owner, Some(*from), to.ttl, to.token, to.queue)
            }
            Instruction::Extend { owner, ttl } => (*owner, None, *ttl, None, None),
            Instruction::Release { owner, queue, .. } => (*owner, None, Ttl::MAX, None, *queue),
            Instruction::RaiseCounter(claim) | Instruction::Set(claim) => {
                (claim.owner, None, claim.ttl, claim.token, None)
            }
            Instruction::Arm
            | Instruction::Clock
            | Instruction::Inspect
            | Instruction::Subscribe
            | Instruction::Unsubscribe => (nobody, None, Ttl::MAX, None, None),
        };
        Self {
            inner,
            owner,
            from,
            ttl,
            token,
            queue,
        }
    }
}

/// The reply of a node, in a form that fits all commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Said {
    ConnectionLost,
    DeadlinePassed,
    Done,
    /// The replies to the release and to the acquire of a handover.
    HandedOver(Box<(Said, Said)>),
    HeldByOther(Option<Duration>),
    Missing,
    NotArmed,
    NotNext(Duration),
    OtherMaxTtl(u64),
    /// The client has not sent the command, because too many other commands wait for the node.
    Overloaded,
    Quarantined(Duration),
    Refused(ServerError),
    TokenTooHigh,
    TokenTooLow(u64),
    TooFewReplicas {
        got: u32,
        wanted: u32,
    },
}

impl Said {
    /// The reply for this kind of command.
    pub(crate) fn to(&self, operation: Operation) -> Answer {
        match (operation, self) {
            (_, Self::ConnectionLost) => Answer::none(operation, CommandError::ConnectionLost),
            (_, Self::Overloaded) => {
                Answer::none(operation, CommandError::NotSent(Problem::Overloaded))
            }
            (_, Self::Refused(error)) => {
                Answer::none(operation, CommandError::Refused(error.clone()))
            }
            (Operation::Clock, Self::Done) => Answer::Clock(Ok(())),
            (Operation::RaiseCounter, said) => Answer::RaiseCounter(Ok(*said == Self::Done)),
            (Operation::Set, said) => Answer::Set(Ok(*said == Self::Done)),
            (Operation::Acquire, said) => Answer::Acquire(Ok(said.acquire())),
            (Operation::Repair, said) => Answer::Repair(Ok(said.acquire())),
            (Operation::Arm, Self::Done) => Answer::Arm(Ok(ArmReply::Armed)),
            (Operation::Arm, Self::OtherMaxTtl(millis)) => {
                Answer::Arm(Ok(ArmReply::OtherMaxTtl(*millis)))
            }
            (Operation::Arm, Self::Quarantined(left)) => {
                Answer::Arm(Ok(ArmReply::Quarantined(*left)))
            }
            (Operation::Extend, Self::Done) => Answer::Extend(Ok(ExtendReply::Extended)),
            (Operation::Extend, Self::HeldByOther(left)) => {
                Answer::Extend(Ok(ExtendReply::HeldByOther(*left)))
            }
            (Operation::Extend, Self::Missing) => Answer::Extend(Ok(ExtendReply::Missing)),
            (Operation::Extend, &Self::TooFewReplicas { got, wanted }) => {
                Answer::Extend(Ok(ExtendReply::TooFewReplicas { got, wanted }))
            }
            (Operation::HandOver, Self::HandedOver(both)) => {
                Answer::HandOver(Ok((both.0.release(), both.1.acquire())))
            }
            (Operation::Release, said) => Answer::Release(Ok(said.release())),
            (Operation::Subscribe, Self::Done) => Answer::Subscribe(Ok(())),
            (Operation::Unsubscribe, Self::Done) => Answer::Unsubscribe(Ok(())),
            other => panic!("no node says {other:?}"),
        }
    }

    fn acquire(&self) -> AcquireReply {
        match self {
            Self::Done => AcquireReply::Granted,
            Self::DeadlinePassed => AcquireReply::DeadlinePassed,
            Self::HeldByOther(left) => AcquireReply::HeldByOther(*left),
            Self::NotArmed => AcquireReply::NotArmed,
            Self::NotNext(left) => AcquireReply::NotNext(*left),
            Self::TokenTooHigh => AcquireReply::TokenTooHigh,
            Self::TokenTooLow(counter) => AcquireReply::TokenTooLow(*counter),
            Self::TooFewReplicas { got, wanted } => AcquireReply::TooFewReplicas {
                got: *got,
                wanted: *wanted,
            },
            other => panic!("no node says {other:?} to an acquire"),
        }
    }

    fn release(&self) -> ReleaseReply {
        match self {
            Self::Done => ReleaseReply::Released,
            Self::HeldByOther(_) => ReleaseReply::HeldByOther,
            Self::Missing => ReleaseReply::Missing,
            other => panic!("no node says {other:?} to a release"),
        }
    }
}

pub(crate) fn node(index: usize) -> NodeId {
    NodeId::new(index).unwrap()
}

pub(crate) fn nodes(indices: &[usize]) -> NodeSet {
    indices.iter().map(|index| node(*index)).collect()
}

pub(crate) fn at(millis: u64) -> Instant {
    Instant::since_origin(Duration::from_nanos(millis * 1_000_000))
}

pub(crate) fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(crate) fn other_owner() -> Owner {
    Owner::new(ClientId::from_random(*b"some other child"), 1)
}

pub(crate) fn held(left: u64) -> Said {
    Said::HeldByOther(Some(millis(left)))
}

/// The reply to a handover.
pub(crate) fn both(released: Said, acquired: Said) -> Said {
    Said::HandedOver(Box::new((released, acquired)))
}

pub(crate) fn failed(text: &str) -> Said {
    Said::Refused(ServerError::new(text.as_bytes()))
}

/// An id that looks random.
pub(crate) const CLIENT_ID: ClientId = ClientId::from_random(*b"drawn by a child");

pub(crate) fn config(count: usize) -> Config {
    let nodes = (0..count).map(|index| NodeConfig::new(format!("n{index}")));
    let mut config = Config::new(nodes, CLIENT_ID, 1);
    // `Lost` comes exactly at the end of validity; the earlier notice has its own tests
    config.timing.lost_notice = Duration::ZERO;
    // these features have their own tests
    config.restart_check = RestartCheck::Off;
    config.fencing = Fencing::Off;
    config.max_ttl = Ttl::MAX;
    config
}

pub(crate) fn acquired(event: Event) -> Acquired {
    match event {
        Event::Acquired(acquired) => acquired,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn failure(event: Event) -> AcquireFailed {
    match event {
        Event::AcquireFailed(failed) => failed,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn released(event: Event) -> Released {
    match event {
        Event::Released(released) => released,
        other => panic!("{other:?}"),
    }
}

impl World {
    /// `count` connected nodes at time 0.
    pub(crate) fn new(count: usize) -> Self {
        Self::with(&config(count))
    }

    pub(crate) fn with(config: &Config) -> Self {
        let mut world = Self::unconnected(config);
        for index in 0..config.nodes.len() {
            world.ready(index);
        }
        while world.poll_event().is_some() {}
        world
    }

    pub(crate) fn unconnected(config: &Config) -> Self {
        let now = Instant::ORIGIN;
        Self {
            set: Locks::new(config.clone(), now).unwrap(),
            now,
            last: None,
            ahead: VecDeque::new(),
            events: VecDeque::new(),
            has_stopped_early: false,
        }
    }

    pub(crate) fn request(wait: Wait) -> AcquireRequest {
        AcquireRequest {
            wait,
            user_data: 7,
            ..AcquireRequest::new("key", Ttl::new(millis(TTL)).unwrap())
        }
    }

    pub(crate) fn acquire(&mut self, wait: Wait) -> LockId {
        self.set.acquire(self.now, Self::request(wait)).unwrap()
    }

    pub(crate) fn acquire_key(&mut self, key: &'static str, wait: Wait) -> LockId {
        let request = AcquireRequest {
            keys: Bytes::from(key).into(),
            ..Self::request(wait)
        };
        self.set.acquire(self.now, request).unwrap()
    }

    pub(crate) fn acquire_all(&mut self, keys: &[&'static str], wait: Wait) -> LockId {
        let request = AcquireRequest {
            keys: Keys::new(keys.iter().copied()).unwrap(),
            ..Self::request(wait)
        };
        self.set.acquire(self.now, request).unwrap()
    }

    /// All nodes of the command give the same reply.
    pub(crate) fn answer_all(&mut self, command: &Command, answer: &Said) {
        for node in command.to {
            self.answer(node.index(), command, answer.clone());
        }
    }

    /// Acquires a lock on all nodes.
    pub(crate) fn hold(&mut self) -> LockId {
        let lock = self.acquire(Wait::Try);
        let command = self.command(Operation::Acquire);
        for node in command.to {
            self.answer(node.index(), &command, Said::Done);
        }
        assert_matches!(self.event(), Event::Acquired(_));
        lock
    }

    /// Waits for a third of the lease. Returns the first command that renews it.
    pub(crate) fn first_renewal(&mut self) -> Command {
        self.run_to(334);
        self.command(Operation::Extend)
    }

    /// Releases a lock whose job is done. Returns the command that marks the job as done for a minute.
    pub(crate) fn finish(&mut self, lock: LockId) -> Command {
        self.set.finish(self.now, lock, millis(60_000)).unwrap();
        self.command(Operation::HandOver)
    }

    pub(crate) fn ready(&mut self, index: usize) {
        let facts = ServerInfo {
            can_kill: true,
            ..ServerInfo::default()
        };
        self.ready_with(index, facts);
    }

    /// Each node is another server, so each gets its own run id.
    pub(crate) fn ready_with(&mut self, index: usize, mut facts: ServerInfo) {
        facts.run_id = facts.run_id.and_then(|life| {
            let mut text = life.as_bytes().to_vec();
            text[39] += u8::try_from(index).unwrap();
            RunId::new(&text)
        });
        self.set
            .handle_node(self.now, node(index), NodeState::Ready(facts));
    }

    pub(crate) fn down(&mut self, index: usize) {
        let problem = Problem::Disconnected("gone".into());
        self.set
            .handle_node(self.now, node(index), NodeState::Down(problem));
    }

    #[expect(
        clippy::needless_pass_by_value,
        reason = "a hundred tests write an answer in place"
    )]
    pub(crate) fn answer(&mut self, index: usize, command: &Command, answer: Said) {
        assert!(
            command.to.contains(node(index)),
            "{command:?} was not sent to node {index}"
        );
        self.set.handle_answer(
            self.now,
            node(index),
            command.id,
            answer.to(command.operation()),
        );
    }

    /// The next command, which must be of this kind.
    pub(crate) fn command(&mut self, verb: Operation) -> Command {
        let command = self.next_command().unwrap_or_else(|| panic!("no {verb:?}"));
        assert_eq!(command.operation(), verb, "{command:?}");
        command
    }

    /// The next command, of any kind.
    pub(crate) fn next_command(&mut self) -> Option<Command> {
        let command = self.poll_command();
        self.last.clone_from(&command);
        command
    }

    pub(crate) fn poll_command(&mut self) -> Option<Command> {
        self.take_all();
        self.ahead.pop_front()
    }

    pub(crate) fn poll_event(&mut self) -> Option<Event> {
        self.take_all();
        self.events.pop_front()
    }

    /// Sorts the outputs by kind, so that a test can look at one kind.
    fn take_all(&mut self) {
        self.has_stopped_early = false;
        loop {
            match self.set.poll() {
                NextStep::Event(event) => self.events.push_back(event),
                NextStep::Send(command) => self.ahead.push_back(command.into()),
                NextStep::Sleep(_) => return,
            }
        }
    }

    /// Puts back commands that a test took too early.
    pub(crate) fn put_back(&mut self, commands: Vec<Command>) {
        self.ahead.extend(commands);
    }

    #[track_caller]
    pub(crate) fn no_command(&mut self) {
        assert!(!self.has_stopped_early, "too little time has passed");
        assert_eq!(self.next_command(), None);
    }

    /// The next event, except events of nodes.
    pub(crate) fn event(&mut self) -> Event {
        self.next_event().expect("an event")
    }

    #[track_caller]
    pub(crate) fn no_event(&mut self) {
        assert!(!self.has_stopped_early, "too little time has passed");
        assert_eq!(self.next_event(), None);
    }

    fn next_event(&mut self) -> Option<Event> {
        loop {
            match self.poll_event() {
                Some(Event::Node(_)) => {}
                event => return event,
            }
        }
    }

    /// Lets time pass until `millis`, and fires the timers. Stops early if a timer causes a command or an event.
    pub(crate) fn run_to(&mut self, millis: u64) {
        let end = at(millis);
        // earlier outputs must not stop the time
        self.take_all();
        while let Some(due) = self.set.poll_timeout().filter(|due| *due <= end) {
            self.now = self.now.max(due);
            self.set.handle_timeout(self.now);
            let outputs = self.ahead.len() + self.events.len();
            self.take_all();
            if self.ahead.len() + self.events.len() > outputs {
                self.has_stopped_early = self.now < end;
                return;
            }
            let next = self.set.poll_timeout();
            assert!(next.is_none_or(|it| it > self.now), "a timer stays due");
        }
        self.now = end;
        self.set.handle_timeout(end);
    }
}

// --- Servers with an age and a clock ---

pub(crate) const EPOCH: u64 = 1_700_000_000_000_000;
const MAX_TTL: Ttl = Ttl::from_millis(30_000);

pub(crate) fn guarded(count: usize, restart_check: RestartCheck) -> World {
    World::unconnected(&Config {
        restart_check,
        max_ttl: MAX_TTL,
        ..config(count)
    })
}

/// The state of a server with this uptime.
pub(crate) fn up(seconds: u64) -> ServerInfo {
    ServerInfo {
        can_kill: true,
        run_id: RunId::new(&[b'a'; 40]),
        uptime: Some(Duration::from_secs(seconds)),
        ..ServerInfo::default()
    }
}

pub(crate) fn clock(world: &World, ahead_us: u64) -> ClockSample {
    ClockSample {
        asked: world.now,
        heard: world.now,
        server_us: EPOCH + world.now.as_nanos() / 1_000 + ahead_us,
    }
}

/// Drops the events so far, and then calls [`World::run_to`].
pub(crate) fn run_to(world: &mut World, millis: u64) {
    while world.poll_event().is_some() {}
    world.run_to(millis);
}

pub(crate) fn quarantine(world: &World, index: usize) -> Quarantine {
    match world.set.problem(node(index)) {
        Some(Problem::Quarantined(quarantine)) => quarantine,
        other => panic!("{other:?}"),
    }
}

/// The bytes of a command for this node.
pub(crate) fn encoded(world: &World, index: usize, command: &Command) -> String {
    let mut out = BytesMut::new();
    command.encode(&world.set.options(node(index), command), &mut out);
    String::from_utf8(out.to_vec()).unwrap()
}
