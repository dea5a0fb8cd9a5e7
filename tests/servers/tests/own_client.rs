//! A program uses `commands::Locks` with its own Redis client, as the documentation of `Locks` describes it.
#![allow(clippy::panic, clippy::unwrap_used, missing_docs, reason = "tests")]

use core::assert_matches;

use bytes::BytesMut;
use quorlock_core::commands::{
    ClockSample, Command, Locks, NextStep, NodeState, Operation, TimedAnswer,
};
use quorlock_core::event::{Acquired, Verdict};
use quorlock_core::session::{Received, Session};
use quorlock_core::{
    AcquireRequest, Config, Event, Instant, NodeConfig, NodeId, NodeSet, Ttl, Wait,
};
use quorlock_embedded::{MemoryConnection, MemoryNode, ServerConfig, ServerTime};
use quorlock_tests::deployment::client_id;

/// No time passes. So only a message can wake a waiter.
const NOW: Instant = Instant::ORIGIN;

struct Program {
    locks: Locks,
    links: Vec<Link>,
    sent: Vec<Operation>,
}

/// The program's own client of one node.
struct Link {
    node: NodeId,
    session: Session<Command>,
    socket: MemoryConnection,
}

impl Program {
    /// A program with the default settings, after its handshakes.
    fn new(number: u32, servers: &[MemoryNode]) -> Self {
        let nodes = (0..servers.len()).map(|index| NodeConfig::new(index.to_string()));
        let config = Config::new(nodes, client_id(number), 1);
        let connect = |((node, server), settings): ((_, &MemoryNode), _)| {
            let mut session = Session::new(settings, config.decode_limits());
            session.open(NOW);
            let socket = server.connect().unwrap();
            Link {
                node,
                session,
                socket,
            }
        };
        let nodes = NodeSet::first(servers.len()).iter().zip(servers);
        let mut program = Self {
            links: nodes.zip(config.nodes.clone()).map(connect).collect(),
            locks: Locks::new(config, NOW).unwrap(),
            sent: Vec::new(),
        };
        assert_eq!(program.run(), None);
        program
    }

    /// Runs 100 steps, enough for any request. Returns the event of a lock, if there was one.
    fn run(&mut self) -> Option<Event> {
        let mut found = None;
        for _ in 0..100 {
            match self.locks.poll() {
                NextStep::Event(Event::Node(_)) => {}
                NextStep::Event(event) => assert_eq!(found.replace(event), None),
                NextStep::Send(command) => {
                    self.sent.push(command.operation());
                    for link in self
                        .links
                        .iter_mut()
                        .filter(|it| command.to.contains(it.node))
                    {
                        link.send(&self.locks, command.clone());
                    }
                }
                NextStep::Sleep(_) => {
                    for link in &mut self.links {
                        link.exchange(&mut self.locks);
                    }
                    self.locks.handle_timeout(NOW);
                }
            }
        }
        found
    }

    fn ask(&mut self) {
        let request = AcquireRequest {
            wait: Wait::Forever,
            ..AcquireRequest::new("key", Ttl::from_millis(10_000))
        };
        self.locks.acquire(NOW, request).unwrap();
    }

    fn grant(&mut self) -> Acquired {
        match self.run() {
            Some(Event::Acquired(acquired)) => acquired,
            other => panic!("{other:?}"),
        }
    }
}

impl Link {
    fn send(&mut self, locks: &Locks, command: Command) {
        let mut bytes = BytesMut::new();
        command.encode(&locks.options(self.node, &command), &mut bytes);
        if command.operation() == Operation::Subscribe {
            self.session.send_subscribe(NOW, command, &bytes);
        } else {
            self.session.send(NOW, command, &bytes);
        }
    }

    /// Writes the commands, and passes on what the node has sent.
    fn exchange(&mut self, locks: &mut Locks) {
        let Ok(()) = self.session.write(NOW, |bytes| {
            self.socket.send(bytes);
            Ok::<_, !>(bytes.len())
        });
        let (node, mut is_ready) = (self.node, false);
        let pass_on = |received: Received<'_, Command>| match received {
            Received::ChannelEnded(_) => {}
            Received::Message(channel, text) => locks.handle_message(NOW, node, channel, text),
            Received::Ready => is_ready = true,
            Received::Reply(command, reply, asked) => {
                let read = TimedAnswer::read(command.operation(), reply).unwrap();
                if let Some(server_us) = read.server_us {
                    locks.handle_clock(
                        NOW,
                        node,
                        ClockSample {
                            asked,
                            heard: NOW,
                            server_us,
                        },
                    );
                }
                locks.handle_answer(NOW, node, command.id, read.answer);
            }
        };
        self.session
            .receive(NOW, &self.socket.receive(), pass_on)
            .unwrap();
        if is_ready {
            locks.handle_node(NOW, node, NodeState::Ready(self.session.info().clone()));
        }
    }
}

#[test]
fn a_release_wakes_another_program_whose_token_is_higher() {
    let start = ServerTime::from_micros(1_700_000_000_000_000);
    let servers = [(); 3].map(|()| MemoryNode::new(ServerConfig::default(), start));
    let [mut holder, mut waiter] = [1, 2].map(|number| Program::new(number, &servers));
    holder.ask();
    let first = holder.grant();
    let without_script = [Operation::Set, Operation::RaiseCounter];
    assert!(holder.sent.ends_with(&without_script), "{:?}", holder.sent);
    waiter.ask();
    assert_eq!(waiter.run(), None);
    holder.locks.release(NOW, first.lock).unwrap();
    assert_matches!(holder.run(), Some(Event::Released(it)) if it.verdict == Verdict::Verified);
    assert!(waiter.grant().token.unwrap() > first.token.unwrap());
}
