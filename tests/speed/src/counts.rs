//! How many instructions does a pair of acquire and release take, in the client and on a server?
//!
//! Valgrind counts them, so a busy machine does not matter: these figures have limits, which CI checks.

use core::time::Duration;
use std::env;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::thread;

use futures_util::future::join_all;
use quorlock_driver::{Builder, Client, Fencing};
use quorlock_tests::connection::Connection;
use quorlock_tests::servers::{Make, Options, Server};
use quorlock_tokio::TokioRuntime;
use tempfile::tempdir;
use tokio::task::JoinSet;

use crate::commands::Commands;
use crate::figures::table;
use crate::in_memory::InMemory;
use crate::raw;
use crate::subject::{client, urls};

/// Pairs of a shorter and a longer run: their difference leaves out what happens once.
const PAIRS: [usize; 2] = [640, 1_920];

/// The pairs of the two runs that count allocations. They need no valgrind, so they can last until all queues have stopped growing.
const MANY_PAIRS: [usize; 2] = [6_400, 64_000];

/// The instructions that a pair may take in the client: nodes, tasks, instructions. The client reads the clocks of the nodes at
/// most once a millisecond. A slow machine makes fewer pairs in that time, so with a single task, a pair takes up to 8 % more.
const IN_CLIENT: [(usize, usize, f64); 3] =
    [(1, 64, 17_000.0), (5, 64, 24_300.0), (5, 1, 74_000.0)];

/// A pair allocates a copy of its key, and the state that the guard shares with the client's task.
const ALLOCATIONS: f64 = 2.0;

/// How many locks a client takes together, so that it combines their commands.
const TOGETHER: usize = 64;

/// Instructions that a pair may take on a node: of a single lock, and of one among [`TOGETHER`].
const fn on_node(make: Make) -> [f64; 2] {
    match make {
        Make::Redis6 | Make::Redis7 => [56_000.0, 23_500.0],
        Make::Redis8 => [60_500.0, 27_000.0],
        Make::Valkey9 => [78_000.0, 28_500.0],
    }
}

/// A figure, rounded to two decimals, with its limit. Sets `broken` if the figure exceeds the limit.
fn checked(figure: f64, most: f64, broken: &mut bool) -> String {
    let figure = (figure * 100.0).round() / 100.0;
    *broken |= figure > most;
    let verdict = if figure > most { "BROKEN: " } else { "" };
    format!("{verdict}{figure} of {most}")
}

/// A table for the client.
pub(crate) fn in_client(broken: &mut bool) -> String {
    let rows = IN_CLIENT.map(|(nodes, tasks, most_instructions)| {
        let instructions = per_pair(PAIRS, |pairs| instructions(nodes, tasks, pairs));
        let allocations = per_pair(MANY_PAIRS, |pairs| run(nodes, tasks, pairs) as f64);
        vec![
            nodes.to_string(),
            tasks.to_string(),
            checked(instructions.round(), most_instructions, broken),
            checked(allocations, ALLOCATIONS, broken),
        ]
    });
    let heads = ["nodes", "tasks", "instructions", "allocations"];
    format!(
        "What a pair of acquire and release takes in the client, and what it may take:\n\n{}",
        table(&heads, &rows)
    )
}

/// A table for a node of this make.
pub(crate) fn on_server(make: Make, program: &Path, broken: &mut bool) -> String {
    let repeat = |commands: &dyn Fn(&[Server]) -> Commands| {
        server_pair(program, |server, pairs| {
            raw::exactly(&server[0], &commands(server), pairs);
        })
    };
    let plain = repeat(&Commands::plain);
    let [fenced, unfenced] = [Fencing::On, Fencing::Off]
        .map(|fencing| repeat(&|server| Commands::of_quorlock(server, fencing)));
    let combined = server_pair(program, take_together);
    let [most_fenced, most_combined] = on_node(make);
    let row = vec![
        plain.to_string(),
        checked(fenced, most_fenced, broken),
        unfenced.to_string(),
        checked(combined, most_combined, broken),
    ];
    let heads = [
        "plain commands",
        "quorlock",
        "quorlock, no fencing",
        "quorlock, 64 locks together",
    ];
    format!(
        "Instructions on a node for a pair of acquire and release:\n\n{}",
        table(&heads, &[row])
    )
}

/// What one more pair costs, from the totals of two runs with this many pairs.
fn per_pair([few, many]: [usize; 2], total: impl Fn(usize) -> f64) -> f64 {
    (total(many) - total(few)) / (many - few) as f64
}

/// The instructions of the client in a [`run`].
fn instructions(nodes: usize, tasks: usize, pairs: usize) -> f64 {
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
        .args([
            // Each match toggles the counting. A wildcard would also match generic functions that take a closure of `answer`.
            "--toggle-collect=quorlock_speed::in_memory::answer",
            "--collect-atstart=yes",
        ])
        .arg(env::current_exe().expect("this program"))
        .arg("--count")
        .args([nodes, tasks, pairs].map(|it| it.to_string()))
        .output()
        .expect("valgrind is installed");
    let said = String::from_utf8(output.stderr).expect("text");
    assert!(output.status.success(), "{said}");
    collected(&said)
}

/// The number of instructions in the output of valgrind.
fn collected(said: &str) -> f64 {
    let figure = said.rsplit_once("Collected :").map(|(_, behind)| behind);
    let figure = figure.and_then(|behind| behind.split_whitespace().next()?.parse().ok());
    figure.expect("a figure of valgrind")
}

/// Acquires and releases locks on nodes in memory. Returns how often the client has allocated.
pub(crate) fn run(nodes: usize, tasks: usize, pairs: usize) -> u64 {
    let work = async {
        let nodes = InMemory::new(nodes);
        let urls = nodes.urls();
        let client = client(Builder::new(|| Ok(Arc::new(nodes))), &urls);
        let ready = client.ready(Duration::from_secs(9)).await;
        ready.expect("nodes that vote");
        let tasks = (0..tasks).map(|task| take(client.clone(), task, pairs / tasks));
        tasks.collect::<JoinSet<_>>().join_all().await;
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.expect("a runtime");
    allocation_counter::measure(|| runtime.block_on(work)).count_total
}

async fn take(client: Client, task: usize, pairs: usize) {
    let key = format!("counted:{task}");
    for _ in 0..pairs {
        let guard = client.lock(&key).acquire().await;
        guard.expect("a lock").release().await;
    }
}

/// Acquires [`TOGETHER`] locks at once, and then releases them at once. The client shares the thread of its callers, so it always
/// combines the same commands.
fn take_together(server: &[Server], pairs: usize) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.expect("a runtime").block_on(async {
        let builder = Builder::new(|| Ok(Arc::new(TokioRuntime::current()?)));
        let client = client(builder, &urls(server));
        // a server under valgrind takes its time
        let ready = client.ready(Duration::from_mins(1)).await;
        ready.expect("a node that votes");
        for _ in 0..pairs / TOGETHER {
            let locks = (0..TOGETHER).map(|task| client.lock(format!("raw:{task:05}")).acquire());
            let guards = join_all(locks).await.into_iter();
            join_all(guards.map(|guard| guard.expect("a lock").release())).await;
        }
    });
}

/// Runs a server under valgrind. `send` lets it execute this many pairs.
fn server_pair(program: &Path, send: impl Fn(&[Server], usize)) -> f64 {
    let pair = per_pair(PAIRS, |pairs| {
        let directory = tempdir().expect("a directory");
        let script = directory.path().join("server");
        let text = format!(
            "#!/bin/sh\nexec valgrind --tool=callgrind --callgrind-out-file=/dev/null {} \"$@\"\n",
            program.display()
        );
        fs::write(&script, text).expect("a script");
        fs::set_permissions(&script, Permissions::from_mode(0o755)).expect("an executable script");
        let server = [Server::start(
            &Options::new().with_binary(script).with_line("hz 1"),
        )];
        send(&server, pairs);
        // it closes the connection without an answer
        let _ = Connection::to(&server[0]).try_call(&["SHUTDOWN", "NOSAVE"]);
        while !server[0].log().contains("Collected :") {
            thread::sleep(Duration::from_millis(10));
        }
        collected(&server[0].log())
    });
    pair.round()
}
