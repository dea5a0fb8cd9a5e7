//! The baseline: a loop that sends commands for many tasks and knows nothing of locks.
//!
//! Each node has a thread and a connection. All commands of a cycle are written once, in the order in which the tasks send
//! them: in its first half every other task takes its lock while the others release theirs, in its second half it is the other way
//! round. A task sends its next command as soon as the node has answered its last one, and since a node answers in order, the
//! thread only counts answers and writes on from where it was. So the loop copies nothing, and spends its time in the two
//! system calls.

use core::time::Duration;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::Instant;

use quorlock_tests::servers::Server;

use crate::commands::{Commands, lines, micros};
use crate::round::Round;

/// All tasks on all nodes. A pair counts when a majority of nodes has done it.
pub(crate) fn run(nodes: &[Server], commands: &Commands, tasks: usize, span: Duration) -> Round {
    let lanes = nodes.iter().map(|node| Lane::open(node, commands, tasks));
    let mut lanes: Vec<_> = lanes.collect();
    Round::measure(nodes, span, |until| {
        let mut pairs: Vec<_> = thread::scope(|scope| {
            let threads = lanes
                .iter_mut()
                .map(|lane| scope.spawn(move || lane.run(|_| Instant::now() >= until)));
            let threads: Vec<_> = threads.collect();
            let threads = threads.into_iter();
            threads
                .map(|it| it.join().expect("a node of the raw loop"))
                .collect()
        });
        pairs.sort_unstable();
        // with five nodes, three have done at least as many as the third one from below
        pairs[nodes.len() / 2]
    })
}

/// Sends this many pairs for 64 tasks to one node.
pub(crate) fn exactly(node: &Server, commands: &Commands, pairs: usize) {
    Lane::open(node, commands, 64).run(|answered| answered >= 2 * pairs);
}

/// How long it takes to send an acquire to all nodes, and to be answered by a majority.
pub(crate) fn round_trips(nodes: &[Server], commands: &Commands, span: Duration) -> Vec<Duration> {
    let lanes = nodes.iter().map(|node| Lane::open(node, commands, 1));
    let mut lanes: Vec<_> = lanes.collect();
    let until = Instant::now() + span;
    let mut took = Vec::new();
    while Instant::now() < until {
        for command in 0..2 {
            let sent = Instant::now();
            for lane in &mut lanes {
                lane.write(command, command + 1);
            }
            hear(&mut lanes, command, || {
                took.extend((command == 0).then(|| sent.elapsed()));
            });
        }
    }
    took
}

/// As [`round_trips`], but a second thread reads the answers and wakes the first one. A client with a thread of its own must do
/// at least this.
pub(crate) fn round_trips_by_thread(
    nodes: &[Server],
    commands: &Commands,
    span: Duration,
) -> Vec<Duration> {
    let lanes = nodes.iter().map(|node| Lane::open(node, commands, 1));
    let mut lanes: Vec<_> = lanes.collect();
    let mut readers: Vec<_> = lanes.iter().map(Lane::share).collect();
    let until = Instant::now() + span;
    let (sender, receiver) = mpsc::channel();
    // The reader signals twice for each command: when the writer may send it, and when a majority has answered it.
    let reader = thread::spawn(move || {
        while Instant::now() < until {
            for command in 0..2 {
                let tell = || sender.send(command).expect("the writer");
                tell();
                hear(&mut readers, command, tell);
            }
        }
    });
    let mut took = Vec::new();
    while let Ok(command) = receiver.recv() {
        let sent = Instant::now();
        for lane in &mut lanes {
            lane.write(command, command + 1);
        }
        receiver.recv().expect("the answers");
        took.extend((command == 0).then(|| sent.elapsed()));
    }
    reader.join().expect("the reader");
    took
}

/// Reads the answer of each node to a command. Calls `on_majority` when the first nodes of the list, a majority, have answered.
fn hear(lanes: &mut [Lane], command: usize, mut on_majority: impl FnMut()) {
    let majority = lanes.len() / 2;
    for (place, lane) in lanes.iter_mut().enumerate() {
        let mut answered = 0;
        while answered < lane.commands.0[command].lines {
            answered += lane.read();
        }
        if place == majority {
            on_majority();
        }
    }
}

/// One node's connection.
struct Lane {
    stream: TcpStream,
    /// All commands of a cycle.
    bytes: Vec<u8>,
    /// Where each command ends in `bytes`.
    ends: Vec<usize>,
    tasks: usize,
    commands: Commands,
    buffer: Vec<u8>,
    /// The time in the last command, in µs since 1970.
    clock: i64,
}

impl Lane {
    fn open(node: &Server, commands: &Commands, tasks: usize) -> Self {
        let stream = TcpStream::connect(node.address()).expect("a connection of the raw loop");
        stream.set_nodelay(true).expect("TCP_NODELAY");
        Self::new(stream, commands, tasks)
    }

    /// The same connection, for another thread.
    fn share(&self) -> Self {
        let stream = self.stream.try_clone().expect("a second handle");
        Self::new(stream, &self.commands, self.tasks)
    }

    fn new(stream: TcpStream, commands: &Commands, tasks: usize) -> Self {
        let (mut bytes, mut ends) = (Vec::new(), Vec::new());
        for place in 0..2 * tasks {
            bytes.extend(commands.at(place, tasks).of_task(place % tasks));
            ends.push(bytes.len());
        }
        Self {
            stream,
            bytes,
            ends,
            tasks,
            commands: commands.clone(),
            buffer: vec![0; 64 * 1024],
            clock: 0,
        }
    }

    /// Sends commands until `is_over` accepts the number of answers, and returns that number.
    fn run(&mut self, is_over: impl Fn(usize) -> bool) -> usize {
        let cycle = self.ends.len();
        let (mut sent, mut answered, mut lines) = (0, 0, 0);
        while !is_over(answered) {
            self.write(sent, answered + self.tasks);
            sent = answered + self.tasks;
            lines += self.read();
            while lines >= self.commands.at(answered % cycle, self.tasks).lines {
                lines -= self.commands.at(answered % cycle, self.tasks).lines;
                answered += 1;
            }
        }
        self.leave();
        answered
    }

    /// Removes all keys, after the node has executed all commands.
    fn leave(&mut self) {
        let flush = self.stream.write_all(b"*1\r\n$8\r\nFLUSHALL\r\n");
        flush.expect("flushing a node");
        let end = self.stream.shutdown(Shutdown::Write);
        end.expect("closing one side of a connection");
        while self.stream.read(&mut self.buffer).is_ok_and(|len| len > 0) {}
    }

    /// Writes the commands from number `sent` to number `allowed`, counted from the start.
    fn write(&mut self, mut sent: usize, allowed: usize) {
        let cycle = self.ends.len();
        self.clock = self.clock.max(micros());
        while sent < allowed {
            let from = sent % cycle;
            let to = cycle.min(from + allowed - sent);
            let start = |command: usize| command.checked_sub(1).map_or(0, |it| self.ends[it]);
            for command in from..to {
                // all tasks share a counter, and `ZADD GT` changes it only for a higher token
                self.clock += 1;
                for (at, ahead) in &self.commands.at(command, self.tasks).times {
                    let at = start(command) + at;
                    write!(&mut self.bytes[at..], "{}", self.clock + ahead)
                        .expect("room for a time");
                }
            }
            let bytes = &self.bytes[start(from)..start(to)];
            self.stream.write_all(bytes).expect("writing commands");
            sent += to - from;
        }
    }

    /// Waits for answers, and counts their lines.
    fn read(&mut self) -> usize {
        let len = self.stream.read(&mut self.buffer).expect("answers");
        let answers = &self.buffer[..len];
        assert!(
            len > 0 && !answers.contains(&b'-'),
            "the raw loop was answered {:?}",
            String::from_utf8_lossy(answers)
        );
        lines(answers)
    }
}
