//! `--every` and `--at-least`: a job runs once, although several hosts start it.

use core::time::Duration;
use std::fs;
use std::thread;
use std::time::Instant;

use quorlock_tests::connection::Connection;
use quorlock_tests::deployment::deployed;
use quorlock_tests::proxy::{Direction, Link, Proxy};
use quorlock_tests::servers::{Fleet, Options, Server};
use quorlock_tests::turn;

use crate::support::{
    Marks, Running, assert_empty, hold_key, outcome, quorlock_on, run_on, run_script,
};

/// A job that runs until the test removes its file.
const UNTIL_TOLD: &str = "touch running; while [ -e running ]; do sleep 0.02; done";

/// Starts a job, freezes `server`, and then lets the job end.
fn end_job_without(server: &Server, fleet: &Fleet, marks: &Marks, options: &[&str]) -> Running {
    let running = run_script(fleet, marks, options, UNTIL_TOLD);
    marks.wait_for("running");
    server.pause();
    fs::remove_file(marks.path("running")).unwrap();
    running
}

/// The server is gone when the job ends. The short mark ends while the host still waits for the server.
#[test]
fn a_job_that_no_server_knows_to_be_done_is_no_success() {
    let _turn = turn::take();
    turn::at_once(["1h", "10s"], |interval| {
        let (fleet, marks) = (Fleet::start(1), Marks::new());
        let outcome = end_job_without(&fleet[0], &fleet, &marks, &["--every", interval]).finish();
        assert_eq!(outcome.code(), 74, "{}", outcome.stderr);
        assert!(
            outcome.stderr.contains("may do it again"),
            "{}",
            outcome.stderr
        );
    });
}

/// The client replaces its silent connection and sends the mark again. So it does not know whether its first attempt has run.
#[test]
fn a_pause_of_the_server_does_not_hide_that_a_job_has_lost_its_lock() {
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let running = run_script(&fleet, &marks, &["--every", "1h"], UNTIL_TOLD);
    marks.wait_for("running");
    let mut admin = Connection::to(&fleet[0]);
    admin.call(&["DEL", "key"]);
    admin.order(&["CLIENT", "PAUSE", "1800", "WRITE"]);
    fs::remove_file(marks.path("running")).unwrap();
    let outcome = running.finish();
    assert_eq!(outcome.code(), 74, "{}", outcome.stderr);
}

/// The mark is written by `EVALSHA`, and read by `EVAL`.
#[test]
fn a_job_says_why_it_can_not_read_its_mark() {
    let fleet = Fleet::start(1);
    Connection::to(&fleet[0]).order(&["ACL", "SETUSER", "default", "-eval"]);
    let outcome = outcome(run_on(&fleet.urls(), &["--every", "1h", "key", "true"]));
    assert_eq!(outcome.code(), 74, "{}", outcome.stderr);
    assert!(outcome.stderr.contains("'eval'"), "{}", outcome.stderr);
}

/// The node has never had the key, so the warning must not say that it keeps it.
#[test]
fn a_job_names_the_node_that_lacks_its_mark() {
    let _turn = turn::take();
    for is_full in [false, true] {
        let fleet = Fleet::start(3);
        if is_full {
            Connection::to(&fleet[2]).order(&["CONFIG", "SET", "maxmemory", "1"]);
        } else {
            fleet[2].pause();
        }
        let outcome = outcome(run_on(&fleet.urls(), &["--every", "1h", "key", "true"]));
        assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
        let mut lines = outcome.stderr.lines();
        let warning = lines.find(|line| line.contains("may not know that the job is done"));
        let node = fleet[2].address().to_string();
        assert!(
            warning.is_some_and(|it| it.contains(&node)),
            "{}",
            outcome.stderr
        );
    }
}

/// A mark of 5 ms can be gone before `quorlock` looks for it.
#[test]
fn a_short_mark_that_has_ended_is_no_failure() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    for number in 0..10 {
        let key = format!("key-{number}");
        let outcome = outcome(run_on(&fleet.urls(), &["--at-least", "5ms", &key, "true"]));
        assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
    }
}

#[test]
fn a_job_that_is_done_ends_with_success() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("runs");
    let script = format!("echo run >> {}; exit $0", file.display());
    let run = |status: &str| {
        let arguments = [
            "--every", "1h", "nightly", "--", "sh", "-c", &script, status,
        ];
        outcome(run_on(&fleet.urls(), &arguments))
    };
    assert_eq!(run("3").code(), 3, "a job that failed is not done");
    assert_eq!(run("0").code(), 0);
    let again = run("0");
    assert_eq!(again.code(), 0);
    assert!(
        again.stderr.contains("`nightly` is already done") && again.stderr.contains("again in 29m"),
        "{}",
        again.stderr
    );
    assert_eq!(fs::read_to_string(&file).unwrap(), "run\nrun\n");
}

/// The hosts would skip the job in silence, for as long as the clock of the server was set back.
#[test]
fn a_mark_that_outlasts_the_interval_is_reported() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let run = |every| {
        outcome(run_on(
            &fleet.urls(),
            &["-q", "--every", every, "job", "true"],
        ))
    };
    for (every, is_reported) in [("1h", false), ("1h", false), ("1m", true)] {
        let ran = run(every);
        assert_eq!(ran.code(), 0, "{}", ran.stderr);
        assert_eq!(
            ran.stderr.contains("quorlock unlock"),
            is_reported,
            "{}",
            ran.stderr
        );
    }
}

#[test]
fn a_job_waits_for_servers_that_have_just_started() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let mut arguments = vec![
        "--restart-check",
        "uptime",
        "--max-ttl",
        "2s",
        "--ttl",
        "2s",
    ];
    arguments.extend(["--every", "1h", "nightly", "echo", "ran"]);
    let ran = outcome(run_on(&fleet.urls(), &arguments));
    assert_eq!((ran.code(), &*ran.stdout), (0, "ran\n"), "{}", ran.stderr);
}

/// The host waits for more than 2 s, and its mark must still end 10 s after its tick.
#[test]
fn the_wait_for_the_lock_counts_for_the_interval_only() {
    let _turn = turn::take();
    let cases = [(["--every", "20s"], true), (["--at-least", "10s"], false)];
    turn::at_once(cases, |(schedule, is_shorter)| {
        let fleet = Fleet::start(1);
        let mut server = Connection::to(&fleet[0]);
        server.call(&["SET", "key", "another owner", "PX", "4000"]);
        let ran = outcome(run_on(
            &fleet.urls(),
            &[&schedule[..], &["key", "true"]].concat(),
        ));
        assert_eq!(ran.code(), 0, "{}", ran.stderr);
        let left = server.call(&["PTTL", "key"]).value().as_int().unwrap();
        assert_eq!(left < 8_000, is_shorter, "{left} ms");
    });
}

/// "Exact schedules" in `core/docs/jobs.md`. `mkdir` fails if two runs overlap.
#[test]
fn each_scheduled_time_runs_once_and_a_second_lock_keeps_the_runs_apart() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(3), Marks::new());
    let (urls, quorlock) = (fleet.urls(), env!("CARGO_BIN_EXE_quorlock"));
    let start = |day: &str| {
        let report = format!("mkdir running && echo {day} >> runs && sleep 0.2 && rmdir running");
        let nodes = urls.join(",");
        let script = format!("QUORLOCK_NODES={nodes} {quorlock} run report sh -c '{report}'");
        let name = format!("report@{day}");
        let mut command = run_on(&urls, &["--at-least", "7d", &name, "sh", "-c", &script]);
        command.current_dir(marks.directory());
        Running::start(command)
    };
    for days in [&["1", "2", "3", "3", "2", "1"][..], &["1", "4"]] {
        let hosts: Vec<_> = days.iter().copied().map(start).collect();
        for outcome in hosts.into_iter().map(Running::finish) {
            assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
        }
    }
    let runs = marks.wait_for("runs");
    let mut runs: Vec<_> = runs.lines().collect();
    runs.sort_unstable();
    assert_eq!(runs, ["1", "2", "3", "4"]);
}

#[test]
fn two_of_three_run_at_a_time_and_each_knows_its_permit() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let marks = Marks::new();
    let script = r#"echo "$QUORLOCK_KEY" > part.$$; mv part.$$ "$QUORLOCK_KEY"
        while [ ! -e done ]; do sleep 0.02; done"#;
    let start = || run_script(&fleet, &marks, &["--permits", "2"], script);
    let running = [start(), start()];
    for permit in ["key#0", "key#1"] {
        assert_eq!(marks.wait_for(permit), format!("{permit}\n"));
    }
    let run = |options: &[&str]| {
        let arguments = [options, &["--permits", "2", "key", "echo", "ran"]].concat();
        outcome(run_on(&fleet.urls(), &arguments))
    };
    let refused = run(&["-n"]);
    assert_eq!((refused.code(), &*refused.stdout), (75, ""));
    let words = "got none of the 2 permits of `key`";
    assert!(refused.stderr.contains(words), "{}", refused.stderr);
    let waiter = thread::spawn({
        let urls = fleet.urls();
        move || outcome(run_on(&urls, &["--permits", "2", "key", "echo", "ran"]))
    });
    thread::sleep(Duration::from_millis(300));
    assert!(!waiter.is_finished());
    fs::write(marks.path("done"), "").unwrap();
    for running in running {
        assert_eq!(running.finish().code(), 0);
    }
    assert_eq!(waiter.join().unwrap().stdout, "ran\n");
    assert_eq!(run(&["--every", "1h"]).code(), 64);
}

/// A program acquires a lock and detaches it, and a command adopts it.
#[test]
fn a_ticket_is_taken_up_once() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().unwrap();
    let ticket = runtime.block_on(async {
        let builder = deployed(quorlock_tokio::builder());
        let client = builder.nodes(fleet.urls()).unwrap().build().unwrap();
        let guard = client.lock("invoice 7").acquire().await.unwrap();
        guard.detach().unwrap().to_string()
    });
    let run = |ticket: &str| {
        let arguments = ["--ticket", ticket, "sh", "-c", "echo $QUORLOCK_KEY"];
        outcome(run_on(&fleet.urls(), &arguments))
    };
    // a worker without the program leaves the ticket to the others
    for (program, status) in [
        ("invoice 7", 127),
        ("./missing.sh", 127),
        ("/etc/passwd", 126),
        ("/", 126),
    ] {
        let refused = outcome(run_on(&fleet.urls(), &["--ticket", &ticket, program]));
        assert_eq!(refused.code(), status, "{}", refused.stderr);
    }
    // `exec` does not expand `~`
    let mut command = run_on(&fleet.urls(), &["--ticket", &ticket, "sh"]);
    command.env("HOME", "/").env("PATH", "~/bin");
    assert_eq!(outcome(command).code(), 127);
    let ran = run(&ticket);
    assert_eq!(
        (ran.code(), &*ran.stdout),
        (0, "invoice 7\n"),
        "{}",
        ran.stderr
    );
    let again = run(&ticket);
    assert_eq!((again.code(), &*again.stdout), (75, ""));
    assert!(
        again.stderr.contains("): the ticket was used"),
        "{}",
        again.stderr
    );
    // the system finds a program without `PATH`, and takes an empty entry for the current directory
    for path in [None, Some(""), Some("/missing:")] {
        let mut command = run_on(&fleet.urls(), &["--ticket", &ticket, "sh"]);
        command.current_dir("/bin").env_remove("PATH");
        command.envs(path.map(|path| ("PATH", path)));
        assert_eq!(outcome(command).code(), 75, "{path:?}");
    }
    assert_eq!(run(&ticket[..40]).code(), 64);
    assert_empty(&fleet);
}

#[test]
fn the_wait_for_the_nodes_ends_with_the_lease_of_a_ticket() {
    let owner = format!("{}-{}", "1".repeat(32), "0".repeat(11));
    let ticket = format!("quorlock-ticket-1:key:500:{}:5:{owner}", u64::MAX);
    let arguments = ["--wait", "20s", "--ticket", &ticket, "true"];
    let ran = outcome(run_on(&["127.0.0.1:1".to_owned()], &arguments));
    assert_eq!(ran.code(), 69, "{}", ran.stderr);
    assert!(ran.took < Duration::from_secs(10), "{:?}", ran.took);
}

#[test]
fn embedded_nodes_have_the_replicas_that_the_command_wants() {
    let ran = outcome(run_on(
        &[],
        &["--embedded=3", "--replicas=2", "-w5", "key", "true"],
    ));
    assert_eq!(ran.code(), 0, "{}", ran.stderr);
}

/// The same forms as with `flock`: no `--` before the command, `-n` and `-w SECONDS`.
#[test]
fn the_command_line_of_flock_works() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let run = |arguments: &[&str]| outcome(run_on(&fleet.urls(), arguments));
    let ran = run(&["-w", "5", "key", "sh", "-c", "echo $0 $1", "--ttl", "-n"]);
    assert_eq!(
        (ran.code(), &*ran.stdout),
        (0, "--ttl -n\n"),
        "{}",
        ran.stderr
    );
    let both = run(&[
        "--key",
        "a",
        "--key",
        "b",
        "--",
        "sh",
        "-c",
        "echo $QUORLOCK_KEYS",
    ]);
    assert_eq!(
        (both.code(), &*both.stdout),
        (0, "a b\n"),
        "{}",
        both.stderr
    );
    let inner = "quorlock run -n -E 9 key true";
    let quorlock = env!("CARGO_BIN_EXE_quorlock");
    let inner = inner.replace("quorlock", quorlock);
    let script = format!("QUORLOCK_NODES={} {inner}", fleet.urls()[0]);
    assert_eq!(run(&["key", "sh", "-c", &script]).code(), 9, "it is taken");
    assert_eq!(run(&["key"]).code(), 64);
}

#[test]
fn a_lock_is_taken_away_from_a_dead_holder() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let urls = fleet.urls();
    let job = ["--every", "1h", "nightly", "true"];
    assert_eq!(outcome(run_on(&urls, &job)).code(), 0);
    for server in fleet.iter() {
        hold_key(server);
    }
    let began = Instant::now();
    let waiter = thread::spawn({
        let urls = urls.clone();
        move || outcome(run_on(&urls, &["key", "true"])).code()
    });
    thread::sleep(Duration::from_millis(300));
    let unlocked = outcome(quorlock_on("unlock", &urls, &["key"]));
    assert_eq!(unlocked.code(), 0, "{}", unlocked.stderr);
    assert_eq!(waiter.join().unwrap(), 0);
    assert!(began.elapsed() < Duration::from_secs(5));
    let again = || outcome(run_on(&urls, &["--every", "1h", "nightly", "echo", "ran"])).stdout;
    assert_eq!(again(), "");
    let plain = outcome(run_on(&urls, &["-n", "--max-ttl=10s", "nightly", "true"])).stderr;
    assert!(plain.contains("mark of a job"), "{plain}");
    for (key, is_free) in [("nightyl", true), ("nightly", false)] {
        let unlocked = outcome(quorlock_on("unlock", &urls, &[key]));
        assert_eq!(unlocked.code(), 0);
        let says_so = unlocked.stderr.contains("was free already");
        assert_eq!(says_so, is_free, "{}", unlocked.stderr);
    }
    assert_eq!(again(), "ran\n");
    assert_eq!(outcome(quorlock_on("unlock", &urls, &[])).code(), 64);
}

/// Scripts go on if `quorlock unlock` ends with 0.
#[test]
fn a_key_that_is_no_lock_is_not_taken_away() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    for server in fleet.iter() {
        let mut server = Connection::to(server);
        server.order(&["SET", "text", "of another program"]);
        server.call(&["RPUSH", "list", "element"]);
    }
    for key in ["text", "list"] {
        let unlocked = outcome(quorlock_on("unlock", &fleet.urls(), &[key]));
        assert_eq!(unlocked.code(), 69, "{}", unlocked.stdout);
        let words = "was not taken away";
        assert!(unlocked.stderr.contains(words), "{}", unlocked.stderr);
        let is_vague = key == "text" && unlocked.stderr.contains("may still have");
        assert!(!is_vague, "{}", unlocked.stderr);
    }
}

#[test]
fn unlock_names_a_node_that_may_keep_the_mark() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let job = outcome(run_on(&fleet.urls(), &["--every", "1h", "key", "true"]));
    assert_eq!(job.code(), 0, "{}", job.stderr);
    fleet[2].kill();
    let unlocked = outcome(quorlock_on("unlock", &fleet.urls(), &["key"]));
    assert_eq!(unlocked.code(), 0, "{}", unlocked.stderr);
    let words = format!("{} may still have the key", fleet[2].port());
    assert!(unlocked.stderr.contains(&words), "{}", unlocked.stderr);
}

#[test]
fn unlock_names_a_node_that_refuses_to_delete_the_mark() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let job = outcome(run_on(&fleet.urls(), &["--every", "1h", "key", "true"]));
    assert_eq!(job.code(), 0, "{}", job.stderr);
    Connection::to(&fleet[2]).order(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    let unlocked = outcome(quorlock_on("unlock", &fleet.urls(), &["key"]));
    assert_eq!(unlocked.code(), 0, "{}", unlocked.stderr);
    let words = format!("{} may still have the key", fleet[2].port());
    assert!(unlocked.stderr.contains(&words), "{}", unlocked.stderr);
    assert_eq!(unlocked.stderr.lines().count(), 1, "{}", unlocked.stderr);
    assert!(
        unlocked.stdout.contains("NOREPLICAS"),
        "{}",
        unlocked.stdout
    );
}

/// The second host finds one mark, one free node and one frozen node. It must not run the job when the mark has expired.
#[test]
fn a_job_runs_once_if_two_nodes_are_frozen_one_after_the_other() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let run_without = |frozen: usize| {
        fleet[frozen].pause();
        let job = outcome(run_on(
            &fleet.urls(),
            &["--every", "14s", "key", "echo", "ran"],
        ));
        fleet[frozen].resume();
        (job.code(), job.stdout.contains("ran"))
    };
    assert_eq!([2, 0].map(run_without), [(0, true), (69, false)]);
}

/// The host finds one mark, one free node and one frozen node. The frozen node decides when it answers again.
#[test]
fn one_mark_and_a_silent_node_do_not_skip_a_job() {
    let _turn = turn::take();
    for (deleted_on, runs) in [(0..2, true), (1..2, false)] {
        let (fleet, marks) = (Fleet::start(3), Marks::new());
        assert_eq!(
            run_script(&fleet, &marks, &["--every", "1h"], "true")
                .finish()
                .code(),
            0
        );
        for server in &fleet[deleted_on] {
            Connection::to(server).call(&["DEL", "key"]);
        }
        fleet[0].pause();
        let running = run_script(&fleet, &marks, &["--every", "1h"], "echo ran");
        thread::sleep(Duration::from_secs(1));
        fleet[0].resume();
        let job = running.finish();
        assert_eq!(
            (job.code(), job.stdout.contains("ran")),
            (0, runs),
            "{}",
            job.stderr
        );
    }
}

/// The outage is longer than a release waits, and shorter than the lease.
#[test]
fn a_job_that_ends_during_an_outage_is_marked_afterwards() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let running = end_job_without(&fleet[0], &fleet, &marks, &["--every", "1h"]);
    thread::sleep(Duration::from_secs(4));
    fleet[0].resume();
    let outcome = running.finish();
    assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
}

/// The server executes the command for the mark when it thaws. A mark at full length would make all hosts skip the next run.
#[test]
fn a_frozen_server_does_not_prolong_a_mark() {
    let _turn = turn::take();
    // in the first case, the mark has 4 s left; in the second, its time is over, but hosts that have waited must still see it
    let cases = [("10s", "7s", 1..=4_500), ("1s", "3s", 1..=2_000)];
    turn::at_once(cases, |(ttl, span, left)| {
        let (fleet, marks) = (Fleet::start(1), Marks::new());
        let options = ["--ttl", ttl, "--at-least", span];
        let running = end_job_without(&fleet[0], &fleet, &marks, &options);
        thread::sleep(Duration::from_secs(3));
        fleet[0].resume();
        running.finish();
        let reply = Connection::to(&fleet[0]).call(&["PTTL", "key"]);
        let found = reply.value().as_int().unwrap();
        assert!(left.contains(&found), "{options:?}: {found} ms");
    });
}

/// The replica freezes while the job runs. In some cases it comes back after a second, or the primary is full.
#[test]
fn a_mark_counts_only_if_the_replica_has_it() {
    let _turn = turn::take();
    let cases = [
        (false, "0", 74),
        (true, "0", 0),
        (false, "1", 74),
        (true, "1", 0),
    ];
    turn::at_once(cases, |(comes_back, maxmemory, code)| {
        let (fleet, replicas, marks) = (Fleet::start(1), Fleet::start(1), Marks::new());
        replicas[0].follow(&fleet[0]);
        let options = ["--every", "1h", "--replicas", "1", "--ttl", "4s"];
        let running = end_job_without(&replicas[0], &fleet, &marks, &options);
        Connection::to(&fleet[0]).order(&["CONFIG", "SET", "maxmemory", maxmemory]);
        if comes_back {
            thread::sleep(Duration::from_secs(1));
            replicas[0].resume();
        }
        let outcome = running.finish();
        assert_eq!(outcome.code(), code, "{}", outcome.stderr);
    });
}

quorlock_tests::on_each_make!(newer than Redis 7: a_replica_without_a_file_is_named_as_a_cause);

/// The replica has the lock at once, but never on disk.
fn a_replica_without_a_file_is_named_as_a_cause(plain: &Options) {
    let _turn = turn::take();
    let on_disk = plain.clone().with_line("appendonly yes");
    let primary = Server::start(&on_disk.with_line("appendfsync always"));
    let replica = Server::start(plain);
    replica.follow(&primary);
    let options = ["--replicas=1", "--replica-fsync", "-n", "key", "true"];
    let ran = outcome(run_on(&[primary.url()], &options));
    assert_eq!(ran.code(), 69, "{}", ran.stderr);
    assert!(ran.stderr.contains("appendonly yes"), "{}", ran.stderr);
}

/// The renewal after 3.3 s waits for the frozen replica, and the release is behind it.
#[test]
fn a_holder_waits_until_its_release_has_passed_the_wait_for_replicas() {
    let _turn = turn::take();
    let (fleet, replicas, marks) = (Fleet::start(1), Fleet::start(1), Marks::new());
    replicas[0].follow(&fleet[0]);
    let options = ["--replicas=1", "--replica-timeout=3s"];
    let running = run_script(&fleet, &marks, &options, "touch ready; sleep 3.6");
    marks.wait_for("ready");
    replicas[0].pause();
    assert_eq!(running.finish().code(), 0);
    assert_empty(&fleet);
}

#[test]
fn a_host_that_gives_up_waits_until_its_release_has_passed_the_wait_for_replicas() {
    let _turn = turn::take();
    let (fleet, replicas, marks) = (Fleet::start(1), Fleet::start(1), Marks::new());
    replicas[0].follow(&fleet[0]);
    replicas[0].pause();
    let options = ["--replicas=1", "--replica-timeout=4s", "--wait=1s"];
    assert_ne!(
        run_script(&fleet, &marks, &options, "true").finish().code(),
        0
    );
    assert_empty(&fleet);
}

/// Each further try would wait behind the `WAIT` of the first one.
#[test]
fn a_job_does_not_abandon_a_try_that_waits_for_a_slow_replica() {
    let _turn = turn::take();
    let (fleet, replicas, marks) = (Fleet::start(1), Fleet::start(1), Marks::new());
    let proxy = Proxy::start(fleet[0].address());
    replicas[0].follow_at(proxy.address());
    let options = ["--replicas=1", "--replica-timeout=4s", "--wait=3s"];
    // a new replica may need a second to get its first write
    let warm = run_script(&fleet, &marks, &options, "true").finish();
    assert_eq!(warm.code(), 0, "{}", warm.stderr);
    proxy.switch(
        Direction::ToClient,
        Link::Delay(Duration::from_millis(1_400)),
    );
    let options = [&options[..], &["--every=1h", "--json"]].concat();
    let ran = run_script(&fleet, &marks, &options, "true").finish();
    assert_eq!(ran.code(), 0, "{}", ran.stderr);
    assert!(ran.event("acquired")["waited_ms"].as_f64().unwrap() < 2_700.0);
}

/// The node refuses the lock at once, but the command that reads the mark is queued behind the `WAIT` of that try.
#[test]
fn a_host_sees_the_mark_although_the_replica_is_gone() {
    let _turn = turn::take();
    let (fleet, replicas, marks) = (Fleet::start(1), Fleet::start(1), Marks::new());
    assert_eq!(
        run_script(&fleet, &marks, &["--every=1h"], "true")
            .finish()
            .code(),
        0
    );
    replicas[0].follow(&fleet[0]);
    replicas[0].kill();
    let options = ["--every=1h", "--replicas=1", "--replica-timeout=2s", "-n"];
    let skipped = run_script(&fleet, &marks, &options, "false").finish();
    assert_eq!(skipped.code(), 0, "{}", skipped.stderr);
}

#[test]
fn a_mark_is_read_back_from_a_server_that_needs_over_a_second() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let proxy = Proxy::start(fleet[0].address());
    let url = proxy.url();
    let mut command = run_on(&[url], &["--every=1h", "job", "sh", "-c", UNTIL_TOLD]);
    command.current_dir(marks.directory());
    let running = Running::start(command);
    marks.wait_for("running");
    proxy.switch(
        Direction::ToClient,
        Link::Delay(Duration::from_millis(1_200)),
    );
    fs::remove_file(marks.path("running")).unwrap();
    let ran = running.finish();
    assert_eq!(ran.code(), 0, "{}", ran.stderr);
}

/// The primary has the mark, and its replica is frozen. Then the primary refuses to write the mark again.
#[test]
fn a_refused_repeat_does_not_replace_the_replica() {
    let _turn = turn::take();
    let refusals: [&[&str]; 2] = [
        &["CONFIG", "SET", "min-replicas-to-write", "2"],
        &["ACL", "SETUSER", "default", "-pexpire"],
    ];
    turn::at_once(refusals, |refusal| {
        let (fleet, replicas, marks) = (Fleet::start(1), Fleet::start(1), Marks::new());
        replicas[0].follow(&fleet[0]);
        let options = ["--every", "1h", "--replicas", "1", "--ttl", "4s"];
        let running = end_job_without(&replicas[0], &fleet, &marks, &options);
        thread::sleep(Duration::from_millis(500));
        Connection::to(&fleet[0]).order(refusal);
        let outcome = running.finish();
        assert_eq!(outcome.code(), 74, "{refusal:?}: {}", outcome.stderr);
    });
}

/// The mark replaces the key of the lock, so it needs no more memory.
#[test]
fn a_job_is_marked_on_a_server_that_is_full() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let running = run_script(&fleet, &marks, &["--every", "1h"], UNTIL_TOLD);
    marks.wait_for("running");
    Connection::to(&fleet[0]).order(&["CONFIG", "SET", "maxmemory", "1"]);
    fs::remove_file(marks.path("running")).unwrap();
    let job = running.finish();
    assert_eq!(job.code(), 0, "{}", job.stderr);
}

/// Redis 7 replays a transaction from its append-only file only if the default user may run it (redis #14541).
#[test]
fn a_mark_outlives_a_restart_without_the_default_user() {
    let lines = "appendonly yes\nuser default off -@all\nuser locks on >word ~* &* +@all";
    let server = Server::start(&Options::new().with_line(lines));
    let urls = [format!("redis://locks:word@{}", server.address())];
    let marks = Marks::new();
    for file in ["first", "second"] {
        let path = marks.path(file).display().to_string();
        let ran = outcome(run_on(&urls, &["--every=1h", "key", "touch", &path]));
        assert_eq!(ran.code(), 0, "{}", ran.stderr);
        server.stop();
        server.restart();
    }
    assert!(marks.path("first").exists() && !marks.path("second").exists());
}

#[test]
fn a_host_says_that_the_job_may_be_done() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let job = || {
        outcome(run_on(
            &fleet.urls(),
            &["--every", "1h", "-w", "1", "key", "true"],
        ))
    };
    assert_eq!(job().code(), 0);
    fleet[0].kill();
    Connection::to(&fleet[2]).call(&["DEL", "key"]);
    let second = job();
    assert_eq!(second.code(), 69, "{}", second.stderr);
    let error = second.stderr.lines().last().unwrap();
    assert!(
        error.contains("may be done") && error.contains("not connected"),
        "{error}"
    );
}

#[test]
fn a_job_that_was_killed_or_not_started_is_not_done() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let run = |words: &[&str]| {
        outcome(run_on(
            &fleet.urls(),
            &[&["--every=1h", "key"], words].concat(),
        ))
    };
    assert_eq!(run(&["/missing"]).code(), 127);
    assert_eq!(run(&["sh", "-c", "kill -9 $$"]).code(), 137);
    assert_eq!(run(&["echo", "ran"]).stdout, "ran\n");
}

#[test]
fn the_ttl_option_applies_to_permits_and_jobs() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    for mode in ["--permits=2", "--every=1h"] {
        let ran = outcome(run_on(
            &fleet.urls(),
            &[mode, "--ttl=5s", "--json", "key", "true"],
        ));
        let valid_for_ms = ran.event("acquired")["valid_for_ms"].as_f64().unwrap();
        assert!(valid_for_ms < 5_000.0, "{mode}: {valid_for_ms}");
    }
}
