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

/// What a pair may take in the client: nodes, tasks, instructions, allocations. A pair allocates twice. The timer of the tokio
/// adapter allocates twice whenever it fires, which is about once a millisecond under load.
const IN_CLIENT: [(usize, usize, f64, f64); 3] = [
    (1, 64, 17_000.0, 2.1),
    (5, 64, 24_300.0, 2.1),
    (5, 1, 74_000.0, 2.1),
];

/// How many locks a client takes together, so that it combines their commands.
const TOGETHER: usize = 64;

/// Instructions that a pair may take on a node: of a single lock, and of one among [`TOGETHER`].
const fn on_node(make: Make) -> [f64; 2] {
    match make {
        Make::Redis6 | Make::Redis7 => [53_000.0, 23_500.0],
        Make::Redis8 => [58_000.0, 27_000.0],
        Make::Valkey9 => [74_500.0, 28_500.0],
    }
}

/// A figure with its limit. Notes when it is broken.
fn checked(figure: f64, most: f64, broken: &mut bool) -> String {
    *broken |= figure > most;
    let verdict = if figure > most { "BROKEN: " } else { "" };
    format!("{verdict}{} of {most}", (figure * 100.0).round() / 100.0)
}

/// A table for the client.
pub(crate) fn in_client(broken: &mut bool) -> String {
    let rows = IN_CLIENT.map(|(nodes, tasks, most_instructions, most_allocations)| {
        let [instructions, allocations] = client_pair(nodes, tasks);
        vec![
            nodes.to_string(),
            tasks.to_string(),
            checked(instructions.round(), most_instructions, broken),
            checked(allocations, most_allocations, broken),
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

/// Instructions and allocations of a pair.
fn client_pair(nodes: usize, tasks: usize) -> [f64; 2] {
    let runs = PAIRS.map(|pairs| {
        let output = Command::new("valgrind")
            .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
            .args([
                "--toggle-collect=*in_memory::answer*",
                "--collect-atstart=yes",
            ])
            .arg(env::current_exe().expect("this program"))
            .arg("--count")
            .args([nodes, tasks, pairs].map(|it| it.to_string()))
            .output()
            .expect("valgrind is installed");
        let [allocations, said] = [output.stdout, output.stderr].map(String::from_utf8);
        let said = said.expect("text");
        assert!(output.status.success(), "{said}");
        let allocations = allocations.expect("text").trim().parse::<f64>();
        [collected(&said), allocations.expect("a number")]
    });
    let pairs = (PAIRS[1] - PAIRS[0]) as f64;
    [0, 1].map(|figure| (runs[1][figure] - runs[0][figure]) / pairs)
}

/// What valgrind says at the end of a run.
fn collected(said: &str) -> f64 {
    let figure = said.rsplit_once("Collected :").map(|(_, behind)| behind);
    let figure = figure.and_then(|behind| behind.split_whitespace().next()?.parse().ok());
    figure.expect("a figure of valgrind")
}

/// Acquires and releases locks on nodes in memory, for valgrind. Prints how often it has allocated.
pub(crate) fn run(nodes: usize, tasks: usize, pairs: usize) {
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
    let counted = allocation_counter::measure(|| runtime.block_on(work));
    println!("{}", counted.count_total);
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
    let runs = PAIRS.map(|pairs| {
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
    ((runs[1] - runs[0]) / (PAIRS[1] - PAIRS[0]) as f64).round()
}
