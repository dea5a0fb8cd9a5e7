//! A node executes an acquire of an old connection late. This must not shorten a lease that was extended meanwhile.
#![allow(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    missing_docs,
    reason = "tests"
)]

use core::assert_matches;
use core::time::Duration;

use bytes::BytesMut;
use quorlock_core::{
    AcquireRequest, CommandError, Config, Event, Fencing, Instant, NodeConfig, NodeId, Problem,
    RestartCheck, Ttl,
    commands::{
        Answer, Command, Locks, NextStep, NodeOptions, NodeState, Operation, ServerInfo,
        TimedAnswer,
    },
};
use quorlock_embedded::{Node, ServerConfig, ServerTime};
use quorlock_resp::{DecodeLimits, Decoder};
use quorlock_tests::deployment::client_id;

const EPOCH_MICROS: u64 = 1_700_000_000_000_000;

fn at(millis: u64) -> Instant {
    Instant::since_origin(Duration::from_nanos(millis * 1_000_000))
}

fn id(index: usize) -> NodeId {
    NodeId::new(index).unwrap()
}

fn request() -> AcquireRequest {
    AcquireRequest::new("key", Ttl::new(Duration::from_secs(1)).unwrap())
}

fn cut() -> NodeState {
    NodeState::Down(Problem::Disconnected("cut".into()))
}

fn set(client: u32) -> Locks {
    let nodes = (0..3).map(|index| NodeConfig::new(index.to_string()));
    let mut config = Config::new(nodes, client_id(client), 1);
    config.restart_check = RestartCheck::Off;
    config.fencing = Fencing::Off;
    config.max_ttl = Ttl::MAX;
    let mut set = Locks::new(config.clone(), at(0)).unwrap();
    for index in 0..3 {
        set.handle_node(at(0), id(index), NodeState::Ready(ServerInfo::default()));
    }
    let mut told = Vec::new();
    assert_eq!(next(&mut set, &mut told), None);
    set
}

fn execute(node: &mut Node, millis: u64, command: &Command, options: &NodeOptions) -> Answer {
    let connection = node.connect().unwrap();
    let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
    // uses the text of a script, so that the node need not have it
    let command = Command {
        use_eval: true,
        ..command.clone()
    };
    command.encode(options, &mut input);
    let now = ServerTime::from_micros(EPOCH_MICROS + millis * 1_000);
    node.handle_input(now, connection, &mut input, &mut output);
    let mut decoder = Decoder::new(DecodeLimits::DEFAULT);
    let reply = decoder.decode(&output).unwrap().unwrap();
    TimedAnswer::read(command.operation(), reply.value())
        .unwrap()
        .answer
}

/// The next command of a client. Adds earlier events to `told`.
fn next(set: &mut Locks, told: &mut Vec<Event>) -> Option<Command> {
    loop {
        match set.poll() {
            NextStep::Event(event) => told.push(event),
            NextStep::Send(command) => return Some(command),
            NextStep::Sleep(_) => return None,
        }
    }
}

/// The next command of a client, executed on these nodes.
fn carry(set: &mut Locks, nodes: &mut [Node], on: &[usize], millis: u64) -> Command {
    let command = next(set, &mut Vec::new()).unwrap();
    for index in on {
        let answer = execute(
            &mut nodes[*index],
            millis,
            &command,
            &set.options(id(*index), &command),
        );
        set.handle_answer(at(millis), id(*index), command.id, answer);
    }
    command
}

#[test]
fn a_late_acquire_does_not_shorten_an_extended_lease() {
    let start = ServerTime::from_micros(EPOCH_MICROS);
    let mut nodes: Vec<Node> = (0..3)
        .map(|_| Node::new(ServerConfig::default(), start))
        .collect();
    let (mut first, mut second) = (set(1), set(2));

    // nodes 0 and 1 grant the lock; the connection to node 2 breaks, and its bytes stay in the network
    let lock = first.acquire(at(0), request()).unwrap();
    let late = carry(&mut first, &mut nodes, &[0, 1], 0);
    assert_matches!(first.poll(), NextStep::Event(Event::Acquired(_)));
    first.handle_node(at(1), id(2), cut());
    first.handle_answer(
        at(1),
        id(2),
        late.id,
        Answer::none(late.operation(), CommandError::ConnectionLost),
    );
    first.handle_node(at(10), id(2), NodeState::Ready(ServerInfo::default()));

    // the automatic extension renews nodes 0 and 1, and repairs node 2
    first.handle_timeout(at(340));
    carry(&mut first, &mut nodes, &[0, 1, 2], 340);
    assert_eq!(
        carry(&mut first, &mut nodes, &[2], 340).operation(),
        Operation::Repair
    );

    // node 0 is cut off, and the holder extends the lock to a minute on nodes 1 and 2
    first.handle_node(at(350), id(0), cut());
    first
        .extend(at(360), lock, Ttl::new(Duration::from_mins(1)).unwrap())
        .unwrap();
    carry(&mut first, &mut nodes, &[1, 2], 360);
    let mut valid_until = at(0);
    let mut told = Vec::new();
    next(&mut first, &mut told);
    for event in told {
        if let Event::Extended(extended) = event {
            valid_until = extended.valid_until;
        }
    }
    assert!(valid_until > at(59_000));

    // node 2 executes the bytes of the old connection, and another client asks for the lock
    let options = first.options(id(2), &late);
    execute(&mut nodes[2], 400, &late, &options);
    second.acquire(at(2_000), request()).unwrap();
    carry(&mut second, &mut nodes, &[0, 1, 2], 2_000);
    let mut told = Vec::new();
    next(&mut second, &mut told);
    for event in told {
        assert!(
            !matches!(event, Event::Acquired(_)),
            "the first holds it until {valid_until:?}"
        );
    }
}
