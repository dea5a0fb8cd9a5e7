//! Counts the functions and files of the core that one lock uses, from its acquire to its release.
//!
//! ```text
//! cargo run -p quorlock-simulation --bin path            the two figures
//! cargo run -p quorlock-simulation --bin path -- --list  each function, by file
//! ```
//!
//! The program acquires and releases one free lock on three nodes in memory. It runs under valgrind, which records each function
//! call. Use the dev profile: a release build inlines most calls.
#![allow(
    clippy::expect_used,
    clippy::panic,
    reason = "a tool that can't go on fails with the words at hand"
)]

use core::hint::black_box;
use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::fs;
use std::process::Command;

use quorlock_core::{
    AcquireRequest, Config, Conn, CoreClient, Event, Instant, NodeConfig, Output, Ttl,
};
use quorlock_embedded::{MemoryConnection, MemoryNode, ServerTime};
use quorlock_simulation::client_id;

/// The function whose callees are counted.
const COUNTED: &str = "path::one_lock";

fn main() {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["run"] => {
            let mut world = World::new();
            one_lock(&mut world);
        }
        [] => report(false),
        ["--list"] => report(true),
        _ => panic!("usage: path [--list]"),
    }
}

/// Acquires a free lock and releases it. Only the calls in here count.
#[inline(never)]
fn one_lock(world: &mut World) {
    let ttl = Ttl::from_millis(10_000);
    let request = AcquireRequest::new("invoice-7", ttl);
    world.client.acquire(world.now, request).expect("a request");
    let Some(Event::Acquired(acquired)) = world.run() else {
        panic!("the lock is free")
    };
    world
        .client
        .release(world.now, acquired.lock)
        .expect("a lock that is held");
    black_box(world.run().expect("the verdict"));
}

/// A client and its nodes, all connected.
struct World {
    client: CoreClient,
    now: Instant,
    nodes: BTreeMap<Conn, MemoryConnection>,
}

impl World {
    fn new() -> Self {
        let nodes = ["a", "b", "c"].map(NodeConfig::new);
        let config = Config::new(nodes, client_id(1), 1);
        let mut world = Self {
            client: CoreClient::new(config, Instant::ORIGIN).expect("a configuration"),
            now: Instant::ORIGIN,
            nodes: BTreeMap::new(),
        };
        while world.run().is_some() {}
        world
    }

    /// Carries bytes between the client and its nodes until there is an event.
    fn run(&mut self) -> Option<Event> {
        loop {
            match self.client.poll() {
                Output::Connect(conn) => {
                    let config = quorlock_embedded::ServerConfig::default();
                    let started = ServerTime::from_micros(1_700_000_000_000_000);
                    let connection = MemoryNode::new(config, started).connect();
                    self.nodes.insert(conn, connection.expect("a connection"));
                    self.client.handle_connected(self.now, conn);
                }
                Output::Event(event) => return Some(event),
                Output::Write(conn) => {
                    let connection = self.nodes.get_mut(&conn).expect("an open connection");
                    let Ok(()) = self.client.write(conn, |bytes| {
                        connection.send(bytes);
                        Ok::<_, !>(bytes.len())
                    });
                    let answers = connection.receive();
                    self.client.handle_input(self.now, conn, &answers);
                }
                Output::Disconnect(_) | Output::Probe(_) | Output::Sleep(_) => return None,
            }
        }
    }
}

/// Runs this program again under valgrind, and counts the functions.
fn report(list: bool) {
    let directory = tempfile::tempdir().expect("a directory");
    let written = directory.path().join("calls");
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--compress-strings=no"])
        .arg(format!("--toggle-collect={COUNTED}"))
        .arg(format!("--callgrind-out-file={}", written.display()))
        .arg(env::current_exe().expect("this program"))
        .arg("run")
        .output()
        .expect("valgrind is installed");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    let files = functions_of_core(&fs::read_to_string(written).expect("valgrind's list"));
    assert!(
        !files.is_empty(),
        "no function has a file: build this program with `debug = \"line-tables-only\"`"
    );
    let mut names = files.values().flatten();
    assert!(
        names.any(|name| name == "quorlock_core::client::CoreClient::acquire"),
        "the methods are missing: adapt `plain_name` to the names that this compiler writes"
    );
    let mut names = files.values().flatten();
    assert!(
        names.any(|name| name.ends_with("NodeSet::contains")),
        "small functions are missing, so the core was optimised: use `cargo run` with the dev profile"
    );
    let functions: usize = files.values().map(BTreeSet::len).sum();
    if list {
        for (file, functions) in &files {
            println!("{file}");
            for function in functions {
                println!("    {function}");
            }
        }
    }
    println!("{functions} functions in {} files of core", files.len());
}

/// Reads the called functions, by file, from the output of callgrind (see "Callgrind Format Specification" in its manual). A
/// closure counts as a part of its function. Implementations of standard traits do not count, because most of them are derived.
fn functions_of_core(written: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut files: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut file = "";
    for line in written.lines() {
        if let Some(name) = line.strip_prefix("fl=") {
            file = name;
        } else if let (Some(name), Some((_, path))) =
            (line.strip_prefix("fn="), file.split_once("core/src/"))
            && let name = plain_name(name)
            && name.starts_with("quorlock_core::")
            && !name.contains(" as ")
        {
            files.entry(path.to_owned()).or_default().insert(name);
        }
    }
    files
}

/// Removes generic arguments and closures from a name: `<a::B<C>>::d::<E>::{closure#0}` becomes `a::B::d`.
fn plain_name(name: &str) -> String {
    let mut depth = 0_u32;
    let mut plain = name.trim_prefix('<').replace("->", "");
    plain.retain(|it| {
        depth += u32::from(it == '<');
        let is_kept = depth == 0 && it != '>';
        depth = depth.saturating_sub(u32::from(it == '>'));
        is_kept
    });
    let function = plain.split('{').next().unwrap_or_default();
    // callgrind adds `'2` to a function that is called inside itself
    function.trim_suffix("'2").trim_end_matches(':').to_owned()
}
