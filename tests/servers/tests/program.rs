//! Locks of whole programs that end, block their threads, have their clock set, or are killed.
#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::unwrap_used,
    reason = "a test that can't go on fails with the words at hand"
)]

use core::time::Duration;
use std::env;
use std::fs::File;
use std::path::Path;
use std::process::{self, Command, Stdio};
use std::sync::OnceLock;
use std::thread;
use std::time::{Instant, SystemTime};

use quorlock_driver::{Builder, Client, Guard, RestartCheck};
use quorlock_tests::connection::keys;
use quorlock_tests::deployment::deployed;
use quorlock_tests::safety::assert_safe;
use quorlock_tests::servers::{Fleet, Server};
use quorlock_tests::skew::Skew;
use quorlock_tests::turn;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// This variable turns the test binary into a program, and names its servers.
const NODES: &str = "QUORLOCK_TEST_PROGRAM";

/// Runs the test of this name in a separate process, as a program that uses these servers.
fn program(name: &str, servers: &Fleet) -> Command {
    let mut command = Command::new(env::current_exe().unwrap());
    command
        .args(["--exact", name, "--nocapture"])
        .env(NODES, servers.urls().join(" "));
    command
}

fn run(mut program: Command) {
    let output = program.output().unwrap();
    let (told, errors) = (&output.stdout, &output.stderr);
    assert!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(told),
        String::from_utf8_lossy(errors)
    );
}

/// Runs the program many times. Returns how many runs left a key behind.
fn runs_that_left_a_key(name: &str) -> usize {
    const RUNS: usize = 20;
    let _turn = turn::take();
    let servers = Fleet::start(3);
    let left = (0..RUNS).filter(|_| {
        run(program(name, &servers));
        // servers execute the last commands soon after the end of the process
        let end = Instant::now() + Duration::from_millis(500);
        while servers.iter().any(|server| !keys(server).is_empty()) {
            if Instant::now() > end {
                servers.iter().for_each(forget);
                return true;
            }
            thread::sleep(Duration::from_millis(1));
        }
        false
    });
    let left = left.count();
    println!("{name}: {left} of {RUNS} runs left a key behind");
    left
}

fn forget(server: &Server) {
    quorlock_tests::connection::Connection::to(server).call(&["FLUSHALL"]);
}

fn client(builder: Builder) -> Option<Client> {
    let nodes = env::var(NODES).ok()?;
    let builder = deployed(builder).nodes(nodes.split(' ')).unwrap();
    Some(builder.build().unwrap())
}

async fn hold(client: &Client) -> Guard {
    let lock = client.lock("key").ttl(Duration::from_secs(20));
    lock.acquire_within(Duration::from_secs(10)).await.unwrap()
}

/// The runtimes that `#[tokio::main]` creates.
fn tokio_main(flavor: &str) -> tokio::runtime::Runtime {
    let mut builder = match flavor {
        "current_thread" => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    builder.enable_all().build().unwrap()
}

fn main_returns_with_a_guard(flavor: &str) {
    tokio_main(flavor).block_on(async {
        let client = client(quorlock_tokio::builder()).unwrap();
        let _guard = hold(&client).await;
    });
    process::exit(0);
}

#[test]
fn a_tokio_program_on_one_thread_ends_with_a_guard() {
    if env::var_os(NODES).is_some() {
        main_returns_with_a_guard("current_thread");
    }
    let left = runs_that_left_a_key("a_tokio_program_on_one_thread_ends_with_a_guard");
    assert_eq!(left, 0);
}

#[test]
fn a_tokio_program_on_many_threads_ends_with_a_guard() {
    if env::var_os(NODES).is_some() {
        main_returns_with_a_guard("multi_thread");
    }
    let left = runs_that_left_a_key("a_tokio_program_on_many_threads_ends_with_a_guard");
    assert_eq!(left, 0);
}

/// The client is never dropped, so dropping the guard must be enough.
#[test]
fn a_tokio_program_with_a_client_for_its_whole_life_ends_after_its_guard() {
    static CLIENT: OnceLock<Client> = OnceLock::new();
    if env::var_os(NODES).is_some() {
        tokio_main("multi_thread").block_on(async {
            let client = CLIENT.get_or_init(|| client(quorlock_tokio::builder()).unwrap());
            drop(hold(client).await);
            process::exit(0);
        });
    }
    let name = "a_tokio_program_with_a_client_for_its_whole_life_ends_after_its_guard";
    assert_eq!(runs_that_left_a_key(name), 0);
}

/// The example from the README.
#[test]
fn a_smol_program_ends_after_its_guard() {
    if env::var_os(NODES).is_some() {
        let client = client(quorlock_smol::builder()).unwrap();
        smol::block_on(async { drop(hold(&client).await) });
        drop(client);
        process::exit(0);
    }
    let left = runs_that_left_a_key("a_smol_program_ends_after_its_guard");
    assert_eq!(left, 0);
}

/// Tasks that block all threads of their runtime for longer than the lease keep their locks.
#[test]
fn work_that_blocks_its_threads_keeps_the_lock() {
    const WORKERS: usize = 4;
    const LEASE: Duration = Duration::from_secs(1);

    async fn work(client: Client, number: usize) -> bool {
        let lock = client.lock(format!("key-{number}")).ttl(LEASE);
        let guard = lock.acquire_within(Duration::from_secs(10)).await.unwrap();
        thread::sleep(3 * LEASE);
        guard.is_held()
    }

    let _turn = turn::take();
    let servers = Fleet::start(3);
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder
        .worker_threads(WORKERS)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let builder = deployed(quorlock_tokio::builder()).nodes(servers.urls());
        let client = builder.unwrap().build().unwrap();
        let work = |number| tokio::spawn(work(client.clone(), number));
        let tasks: Vec<_> = (0..WORKERS).map(work).collect();
        for task in tasks {
            assert!(task.await.unwrap(), "a lock was lost on tokio");
        }
    });
    let builder = deployed(quorlock_smol::builder()).nodes(servers.urls());
    let client = builder.unwrap().build().unwrap();
    // smol's own executor has one thread
    let held = smol::block_on(smol::spawn(work(client, 0)));
    assert!(held, "the lock was lost on smol");
}

/// The wall clock is set forward by more than the lease, as when a machine gets its time from the network after its start.
#[test]
fn a_wall_clock_that_is_set_forward_ends_no_lease() {
    const STEP: Duration = Duration::from_hours(1);

    if env::var_os(NODES).is_some() {
        smol::block_on(async {
            let client = client(quorlock_smol::builder()).unwrap();
            let before = SystemTime::now();
            let guard = hold(&client).await;
            let start = Instant::now();
            while before.elapsed().unwrap() < STEP {
                assert!(
                    start.elapsed() < Duration::from_secs(20),
                    "no step was seen"
                );
                thread::sleep(Duration::from_millis(1));
            }
            assert!(guard.remaining() > Duration::from_secs(5));
            // the client reads its clock once a second
            thread::sleep(Duration::from_millis(1_500));
            assert!(guard.is_held());
        });
        return;
    }
    let _turn = turn::take();
    let servers = Fleet::start(3);
    let skew = Skew::build(Path::new(env!("CARGO_TARGET_TMPDIR")));
    let mut program = program("a_wall_clock_that_is_set_forward_ends_no_lease", &servers);
    program.envs(skew.environment());
    let running = thread::spawn(move || run(program));
    let end = Instant::now() + Duration::from_secs(20);
    while servers.iter().all(|server| keys(server).is_empty()) {
        assert!(Instant::now() < end, "the program has not locked anything");
        thread::sleep(Duration::from_millis(1));
    }
    skew.forward(STEP);
    running.join().unwrap();
}

/// A web handler acquires a lock and passes it to a worker. Each message is delivered twice, the processes are killed at random
/// times, and one of three servers is paused. A file lock, which the operating system releases when a process dies, shows that
/// only one process holds the lock at a time.
#[test]
fn a_lock_goes_from_one_process_to_another_while_both_are_killed() {
    const NAME: &str = "a_lock_goes_from_one_process_to_another_while_both_are_killed";
    const LEASE: Duration = Duration::from_secs(2);
    const MESSAGES: usize = 20;
    const ROOM: &str = "QUORLOCK_TEST_ROOM";
    const TICKET: &str = "QUORLOCK_TEST_TICKET";

    if env::var_os(NODES).is_some() {
        let room = File::open(env::var_os(ROOM).unwrap()).unwrap();
        let hold = |guard: &Guard| {
            room.try_lock().expect("another process holds the lock");
            thread::sleep(Duration::from_millis(5));
            assert!(guard.is_held(), "a machine that is too busy for this test");
            room.unlock().unwrap();
        };
        if let Ok(ticket) = env::var(TICKET) {
            let client = client(quorlock_tokio::builder()).unwrap();
            match smol::block_on(client.adopt(&ticket.parse().unwrap())) {
                Ok(guard) => {
                    hold(&guard);
                    smol::block_on(guard.release());
                    println!("\nadopted");
                }
                // on a busy machine, the lease may end before the process is connected
                Err(error) => println!("{error}"),
            }
        } else {
            let client = client(quorlock_smol::builder()).unwrap();
            let lock = client.lock("key").ttl(LEASE);
            let guard = smol::block_on(lock.acquire()).unwrap();
            hold(&guard);
            println!("\nticket={}", guard.detach().unwrap());
        }
        process::exit(0);
    }

    let _turn = turn::take();
    let servers = Fleet::start(3);
    let room = tempfile::NamedTempFile::new().unwrap();
    let mut random = fastrand::Rng::new();
    println!("seed {}", random.get_seed());
    // one of three processes is killed while it works
    let mut run = |mut program: Command| {
        program
            .env(ROOM, room.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut running = program.spawn().unwrap();
        let dies_after =
            (random.u8(..3) == 0).then(|| Duration::from_micros(random.u64(1_000..20_000)));
        thread::spawn(move || {
            if let Some(after) = dies_after {
                thread::sleep(after);
                running.kill().unwrap();
            }
            let output = running.wait_with_output().unwrap();
            let (told, errors) = (&output.stdout, &output.stderr);
            let errors = String::from_utf8_lossy(errors);
            assert!(dies_after.is_some() || output.status.success(), "{errors}");
            assert!(!errors.contains("panicked"), "{errors}");
            String::from_utf8_lossy(told).into_owned()
        })
    };
    let (mut tickets, mut adopted) = (0, 0);
    for message in 0..MESSAGES {
        if message == MESSAGES / 2 {
            servers[2].pause();
        }
        let told = run(program(NAME, &servers)).join().unwrap();
        let Some(ticket) = told.lines().find_map(|line| line.strip_prefix("ticket=")) else {
            continue;
        };
        tickets += 1;
        let workers = [0; 2].map(|_| {
            let mut worker = program(NAME, &servers);
            worker.env(TICKET, ticket);
            run(worker)
        });
        let told = workers.map(|worker| worker.join().unwrap());
        let winners = told.iter().filter(|told| told.contains("adopted")).count();
        assert_safe(winners <= 1, "two workers have adopted one ticket");
        adopted += winners;
    }
    println!("{tickets} of {MESSAGES} messages were sent, and {adopted} locks adopted");
    assert!(tickets > MESSAGES / 3 && adopted > tickets / 3);
    servers[2].resume();
    thread::sleep(LEASE + Duration::from_millis(200));
    assert!(servers.iter().all(|server| keys(server).is_empty()));
}

/// The first runtime of a process needs more descriptors than later ones, and its library may panic without them.
#[test]
fn without_file_descriptors_there_is_an_error_or_a_client_that_works() {
    let Ok(urls) = env::var(NODES) else {
        let name = "without_file_descriptors_there_is_an_error_or_a_client_that_works";
        return run(program(name, &Fleet::start(1)));
    };
    let usual = getrlimit(Resource::Nofile);
    for builder in [quorlock_tokio::builder, quorlock_smol::builder] {
        let client = (0..64).find_map(|most| {
            let current = Some(most);
            setrlimit(Resource::Nofile, Rlimit { current, ..usual }).unwrap();
            let builder = builder().restart_check(RestartCheck::Off);
            builder.nodes([&urls]).unwrap().build().ok()
        });
        // the thread of the client starts meanwhile
        thread::sleep(Duration::from_millis(100));
        setrlimit(Resource::Nofile, usual).unwrap();
        let acquisition = client
            .unwrap()
            .lock("key")
            .acquire_within(Duration::from_secs(10));
        futures_lite::future::block_on(acquisition)
            .map(drop)
            .unwrap();
    }
}
