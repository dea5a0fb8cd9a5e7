//! Tests that a client recovers after a fault has gone, whatever its workload is.

use core::assert_matches;
use core::time::Duration;
use std::collections::VecDeque;

use quorlock_core::commands::Operation;
use quorlock_core::server::script;
use quorlock_core::{
    AcquireRequest, Config, Conn, CoreClient, Event, Fencing, Output, Problem, RestartCheck, Ttl,
    Wait,
};

use crate::support::wire::{HELLO, bulk, commands, written};
use crate::support::{EPOCH, Said, TTL, World, at, config, held, millis, node};

/// A server that grants every lock.
#[derive(Clone, Default)]
struct Server {
    is_down: bool,
    evicts: bool,
    /// It answers commands that begin with the first text with this error.
    refuses: Option<(&'static str, &'static str)>,
}

impl Server {
    fn reply(&self, index: usize, ms: u64, command: &[String]) -> String {
        let us = EPOCH + ms * 1_000;
        let line = command.join(" ");
        if let Some((_, error)) = self.refuses.filter(|(it, _)| line.starts_with(it)) {
            return format!("-{error}\r\n");
        }
        match command[0].as_str() {
            "HELLO" => HELLO.into(),
            "INFO" if command[1] == "server" => bulk(&format!(
                "run_id:{index:040}\r\nuptime_in_seconds:9999\r\nserver_time_usec:{us}\r\n"
            )),
            "INFO" if self.evicts => bulk("maxmemory:1\r\nmaxmemory_policy:allkeys-lru\r\n"),
            "INFO" => bulk("maxmemory:0\r\nmaxmemory_policy:noeviction\r\n"),
            "TIME" => {
                let [seconds, rest] = [us / 1_000_000, us % 1_000_000].map(|it| it.to_string());
                format!("*2\r\n{}{}", bulk(&seconds), bulk(&rest))
            }
            "CLIENT" | "SCRIPT" => ":0\r\n".into(),
            "EVALSHA" if command[2] == "0" => "-NOSCRIPT no\r\n".into(),
            "SET" => "+OK\r\n".into(),
            "ZADD" => format!(":{}\r\n", (command.len() - 4) / 2),
            "EVALSHA" if command[1] == script::RELEASE.sha => ":1\r\n".into(),
            "EVALSHA" => format!("*3\r\n:1\r\n:0\r\n:{us}\r\n"),
            _ => panic!("{line}"),
        }
    }
}

/// A client, its servers, and the names that lead to them.
struct Net {
    client: CoreClient,
    ms: u64,
    round_trip: u64,
    servers: Vec<Server>,
    /// The server to which the name of each node leads.
    names: Vec<usize>,
    /// The open connections and their servers.
    open: Vec<(Conn, usize)>,
    replies: VecDeque<(u64, Conn, String)>,
    events: Vec<Event>,
    sets: usize,
    keys: usize,
}

impl Net {
    fn new(nodes: usize) -> Self {
        let config = Config {
            restart_check: RestartCheck::Uptime,
            fencing: Fencing::On,
            max_ttl: Ttl::from_millis(10_000),
            ..config(nodes)
        };
        Self {
            client: CoreClient::new(config, at(0)).unwrap(),
            ms: 0,
            round_trip: 1,
            servers: vec![Server::default(); nodes],
            names: (0..nodes).collect(),
            open: Vec::new(),
            replies: VecDeque::new(),
            events: Vec::new(),
            sets: 0,
            keys: 0,
        }
    }

    fn run(&mut self, ms: u64) {
        let end = self.ms + ms;
        while self.ms < end {
            let now = at(self.ms);
            while let Some((_, conn, reply)) = self.replies.pop_front_if(|it| it.0 <= self.ms) {
                self.client.handle_input(now, conn, reply.as_bytes());
            }
            self.client.handle_timeout(now);
            let due = self.carry_out();
            let next = self.replies.front().map_or(end, |it| it.0);
            self.ms = due.min(next).clamp(self.ms + 1, end);
        }
    }

    /// Returns when the client wants to be called again.
    fn carry_out(&mut self) -> u64 {
        let now = at(self.ms);
        loop {
            match self.client.poll() {
                Output::Connect(conn) => {
                    let server = self.names[conn.node().index()];
                    if self.servers[server].is_down {
                        self.client.handle_disconnected(now, conn, "refused");
                    } else {
                        self.open.push((conn, server));
                        self.client.handle_connected(now, conn);
                    }
                }
                Output::Disconnect(conn) => self.open.retain(|it| it.0 != conn),
                Output::Event(event) => self.events.push(event),
                Output::Probe(_) => {}
                Output::Sleep(until) => {
                    return until.map_or(u64::MAX, |it| it.as_nanos().div_ceil(1_000_000));
                }
                Output::Write(conn) => {
                    let (_, index) = *self.open.iter().find(|it| it.0 == conn).unwrap();
                    for command in commands(written(&mut self.client, conn).as_bytes()) {
                        self.sets += usize::from(command[0] == "SET");
                        let reply = self.servers[index].reply(index, self.ms, &command);
                        let due = self.ms + self.round_trip;
                        self.replies.push_back((due, conn, reply));
                    }
                }
            }
        }
    }

    /// Ends the connections of a server.
    fn hang_up(&mut self, server: usize) {
        for (conn, _) in self.open.extract_if(.., |it| it.1 == server) {
            self.client.handle_disconnected(at(self.ms), conn, "reset");
        }
    }

    fn acquire(&mut self) {
        self.keys += 1;
        let request = AcquireRequest::new(self.keys.to_string(), Ttl::from_millis(10_000));
        let wait = Wait::Try;
        let request = AcquireRequest { wait, ..request };
        self.client.acquire(at(self.ms), request).unwrap();
    }

    /// Tries a new key once, and releases it. Returns the result of the try.
    fn try_once(&mut self) -> Event {
        self.events.clear();
        self.acquire();
        self.run(200);
        let is_result = |it: &&Event| matches!(it, Event::Acquired(_) | Event::AcquireFailed(_));
        let result = self.events.iter().find(is_result).unwrap().clone();
        if let Event::Acquired(it) = &result {
            self.client.release(at(self.ms), it.lock).unwrap();
            self.run(200);
        }
        result
    }

    fn problem(&self, index: usize) -> Option<Problem> {
        self.client.problem(at(self.ms), node(index))
    }
}

/// An outdated DNS record has led node 0 to the server of node 1.
#[test]
fn a_node_that_has_reached_the_server_of_another_one_looks_up_its_name_again() {
    let mut net = Net::new(3);
    net.names[0] = 1;
    net.run(1_000);
    assert_eq!(net.problem(1), Some(Problem::SameServer("n0".into())));
    net.names[0] = 0;
    net.run(60_000);
    net.servers[2].is_down = true;
    net.hang_up(2);
    net.run(60_000);
    assert_matches!(net.try_once(), Event::Acquired(_));
}

#[test]
fn a_server_under_two_names_costs_no_try_and_no_lock() {
    let mut net = Net::new(3);
    net.names[0] = 1;
    net.round_trip = 20;
    for _ in 0..300 {
        net.run(37);
        assert_matches!(net.try_once(), Event::Acquired(_));
    }
    net.events.clear();
    net.acquire();
    net.run(200);
    assert!(net.events.iter().any(|it| matches!(it, Event::Acquired(_))));
    let first = net.open[0];
    net.run(60_000);
    assert!(!net.events.iter().any(|it| matches!(it, Event::Lost(_))));
    assert_eq!(net.open[0], first);
}

/// The client sends no write to a server that evicts keys. So no error shows that a failover has made it a replica.
#[test]
fn a_client_leaves_a_server_that_evicts_keys_unless_it_holds_a_lock() {
    let mut net = Net::new(1);
    net.servers.push(Server::default());
    net.run(100);
    net.acquire();
    net.run(100);
    let Some(Event::Acquired(held)) = net.events.pop() else {
        panic!("the lock is free");
    };
    (net.servers[0].evicts, net.names[0]) = (true, 1);
    let first = net.open[0];
    net.run(200_000);
    assert_matches!(net.problem(0), Some(Problem::Evicts(_)));
    assert_eq!(net.open, [first]);
    net.client.release(at(net.ms), held.lock).unwrap();
    net.run(20_000);
    assert_matches!(net.try_once(), Event::Acquired(_));
}

/// The renewals of many locks leave no moment without a pending command.
#[test]
fn a_client_with_many_locks_notices_a_new_permission() {
    for (locks, round_trip) in [(1, 20), (100, 1), (1_000, 20), (5_000, 2)] {
        for command in ["INFO", "ZADD"] {
            let mut net = Net::new(1);
            net.round_trip = round_trip;
            net.run(100);
            for index in 1..=locks {
                net.acquire();
                net.run(index * 3_000 / locks - (index - 1) * 3_000 / locks);
            }
            net.run(5_000);
            net.servers[0].refuses = Some((command, "NOPERM not allowed"));
            net.hang_up(0);
            net.run(1_000);
            assert!(net.problem(0).is_some_and(|it| it.is_permanent()));
            net.servers[0].refuses = None;
            let since = net.ms;
            while net.problem(0).is_some() && net.ms < since + 600_000 {
                net.run(1_000);
            }
            let took = net.ms - since;
            assert!(!net.events.iter().any(|it| matches!(it, Event::Lost(_))));
            assert!(took <= 20_000, "{locks} locks: {:?}", net.problem(0));
        }
    }
}

#[test]
fn a_server_that_was_full_during_the_handshake_is_later_asked_without_a_script() {
    for error in ["OOM full", "NOREPLICAS too few", "MISCONF disk"] {
        let mut net = Net::new(1);
        net.servers[0].refuses = Some(("ZADD", error));
        net.run(1_000);
        net.servers[0].refuses = None;
        net.run(60_000);
        for _ in 0..3 {
            assert_matches!(net.try_once(), Event::Acquired(_));
        }
        assert!(net.sets > 0, "{error}");
    }
}

/// Node 0 answers in 1.2 ms, and the others in 1 ms. So it is never needed for a free lock.
#[test]
fn a_straggler_that_is_only_just_the_last_to_answer_is_waited_for_again() {
    let later = |world: &mut World, us| {
        world.now += Duration::from_micros(us);
        world.set.handle_timeout(world.now);
    };
    // a rival has node 1
    let split_vote = |world: &mut World, answer_after| {
        let lock = world.acquire(Wait::Try);
        let acquire = world.command(Operation::Acquire);
        later(world, 1_000);
        world.answer(1, &acquire, held(TTL));
        world.answer(2, &acquire, Said::Done);
        later(world, answer_after);
        world.answer(0, &acquire, Said::Done);
        let has_won = matches!(world.event(), Event::Acquired(_));
        world.set.cancel(world.now, lock);
        let release = world.command(Operation::Release);
        world.answer_all(&release, &Said::Done);
        has_won
    };
    let mut world = World::new(3);
    assert!(split_vote(&mut world, 200));
    assert!(!split_vote(&mut world, 10_000), "one slow answer");
    for _ in 0..1_000 {
        let lock = world.acquire(Wait::Try);
        let acquire = world.command(Operation::Acquire);
        for (index, us) in [(1, 1_000), (2, 0), (0, 200)] {
            later(&mut world, us);
            world.answer(index, &acquire, Said::Done);
        }
        assert_matches!(world.event(), Event::Acquired(_));
        world.set.cancel(world.now, lock);
        let release = world.command(Operation::Release);
        world.answer_all(&release, &Said::Done);
        world.now += millis(1_000);
    }
    assert!(split_vote(&mut world, 200));
}
