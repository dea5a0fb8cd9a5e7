//! What the tasks of the raw loop send: the plainest commands of a lock, or those that quorlock sends.

use core::mem;
use core::time::Duration;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

use quorlock_driver::Fencing;
use quorlock_tests::connection::Connection;
use quorlock_tests::servers::Server;

use crate::subject::{client, urls};

/// Compares and deletes, as most lock libraries do.
const RELEASE: &str =
    "if redis.call('GET',KEYS[1])==ARGV[1] then return redis.call('DEL',KEYS[1]) else return 0 end";

/// The key of the first task. Those of the others differ in the number.
const KEY: &str = "raw:00000";

/// The acquire and the release of a task.
#[derive(Clone, Debug)]
pub(crate) struct Commands(pub(crate) [Command; 2]);

/// One or more commands that are written together.
#[derive(Clone, Debug)]
pub(crate) struct Command {
    bytes: Vec<u8>,
    /// Lines of the answer.
    pub(crate) lines: usize,
    /// Times in the command, in microseconds: the position of each one, and how far it is ahead of the clock.
    pub(crate) times: Vec<(usize, i64)>,
}

impl Commands {
    /// `SET NX PX`, and a script that compares and deletes.
    pub(crate) fn plain(nodes: &[Server]) -> Self {
        let digest = load(nodes, RELEASE);
        let owner = "0123456789abcdef0123";
        let command = |words: &[&str]| {
            let words = words.iter().map(|it| format!("${}\r\n{it}\r\n", it.len()));
            let words: Vec<_> = words.collect();
            let bytes = format!("*{}\r\n{}", words.len(), words.concat());
            Command::new(bytes.into_bytes(), b"+OK\r\n")
        };
        Self([
            command(&["SET", KEY, owner, "NX", "PX", "10000"]),
            command(&["EVALSHA", &digest, "1", KEY, owner]),
        ])
    }

    /// Records the commands that quorlock sends to a node. Also loads its scripts on all nodes.
    pub(crate) fn of_quorlock(nodes: &[Server], fencing: Fencing) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let recorder = Recorder::before(&nodes[0]);
        let (all, one) = (urls(nodes), vec![recorder.url.clone()]);
        runtime.expect("a runtime").block_on(async {
            let mut pair = [Vec::new(), Vec::new()].map(|it| Command::new(it, b""));
            for urls in [all, one] {
                let client = client(quorlock_tokio::builder().fencing(fencing), &urls);
                // a server under valgrind takes its time
                let ready = client.ready(Duration::from_mins(1)).await;
                ready.expect("nodes that vote");
                // the second pair has no commands that are sent only once
                for _ in 0..2 {
                    recorder.take();
                    let guard = client.lock(KEY).acquire().await.expect("a lock");
                    let acquire = recorder.take();
                    guard.release().await;
                    pair = [acquire, recorder.take()];
                }
            }
            Self(pair)
        })
    }

    /// The command at a place of the raw loop's cycle.
    pub(crate) fn at(&self, place: usize, tasks: usize) -> &Command {
        let (task, half) = (place % tasks, place / tasks);
        &self.0[(task + half) % 2]
    }
}

impl Command {
    fn new(bytes: Vec<u8>, answer: &[u8]) -> Self {
        let clock = micros();
        let times = (0..bytes.len()).filter_map(|at| {
            let digits = bytes[at..].strip_prefix(b"$16\r\n")?.get(..16)?;
            let time: i64 = str::from_utf8(digits).ok()?.parse().ok()?;
            Some((at + 5, time - clock))
        });
        Self {
            times: times.collect(),
            lines: lines(answer),
            bytes,
        }
    }

    /// The command with the key of another task.
    pub(crate) fn of_task(&self, task: usize) -> Vec<u8> {
        let mut bytes = self.bytes.clone();
        let key = format!("raw:{task:05}");
        for at in 0..bytes.len() {
            if bytes[at..].starts_with(KEY.as_bytes()) {
                bytes[at..at + key.len()].copy_from_slice(key.as_bytes());
            }
        }
        bytes
    }
}

/// Loads a script on all nodes, and returns its digest.
pub(crate) fn load(nodes: &[Server], script: &str) -> String {
    let load = |node| Connection::to(node).call(&["SCRIPT", "LOAD", script]);
    let digests: Vec<_> = nodes.iter().map(load).collect();
    // $40, and the digest between the ends of two lines
    String::from_utf8_lossy(&digests[0].bytes()[5..45]).into_owned()
}

/// How many lines end in these bytes.
#[allow(clippy::naive_bytecount, reason = "the compiler makes vectors of it")]
pub(crate) fn lines(bytes: &[u8]) -> usize {
    bytes.iter().filter(|byte| **byte == b'\n').count()
}

/// The wall clock, which the servers share.
pub(crate) fn micros() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let micros = now.expect("a clock after 1970").as_micros();
    i64::try_from(micros).expect("a clock before the year 294441")
}

/// A proxy that records the bytes between a client and a node.
struct Recorder {
    url: String,
    /// The bytes of the client, and those of the node.
    said: Arc<Mutex<[Vec<u8>; 2]>>,
}

impl Recorder {
    fn before(node: &Server) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("redis://{}", listener.local_addr().expect("its address"));
        let (said, node) = (Arc::<Mutex<[Vec<u8>; 2]>>::default(), node.address());
        let kept = Arc::clone(&said);
        thread::spawn(move || {
            let (client, _) = listener.accept().expect("the client");
            let node = TcpStream::connect(node).expect("the node");
            let clones = (client.try_clone(), node.try_clone());
            let clones = (clones.0.expect("a clone"), clones.1.expect("a clone"));
            let other = Arc::clone(&kept);
            thread::spawn(move || keep(clones.1, clones.0, &other, 1));
            keep(client, node, &kept, 0);
        });
        Self { url, said }
    }

    /// The bytes since the last call.
    fn take(&self) -> Command {
        let [command, answer] = mem::take(&mut *self.said.lock().expect("what was said"));
        Command::new(command, &answer)
    }
}

/// Copies bytes from `from` to `to`, and records them, until a socket is closed.
fn keep(mut from: TcpStream, mut to: TcpStream, said: &Mutex<[Vec<u8>; 2]>, speaker: usize) {
    let mut buffer = [0; 16 * 1024];
    while let Ok(len @ 1..) = from.read(&mut buffer) {
        said.lock().expect("what was said")[speaker].extend_from_slice(&buffer[..len]);
        if to.write_all(&buffer[..len]).is_err() {
            return;
        }
    }
}
