//! The exit status for each way to end.

use core::time::Duration;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;

use quorlock_tests::connection::Connection;
use quorlock_tests::proxy::{Door, Link, Proxy};
use quorlock_tests::servers::{Fleet, Options};
use quorlock_tests::{ports, turn};
use rustix::process::Signal;

use super::support::{
    Marks, Running, assert_empty, hold_key, named, outcome, pttl, quorlock, quorlock_on, run_on,
    run_preloaded, through, wait_for_key, wait_for_stop, wait_until,
};

#[test]
fn the_childs_status_is_passed_on() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let table = [
        ("exit 0", 0),
        ("exit 3", 3),
        ("exit 255", 255),
        ("kill -KILL $$", 137),
        ("kill -TERM $$", 143),
    ];
    for (script, code) in table {
        let outcome = outcome(run_on(&fleet.urls(), &["key", "--", "sh", "-c", script]));
        assert_eq!(outcome.code(), code, "{script}: {}", outcome.stderr);
        assert_empty(&fleet);
    }
}

/// Otherwise, Ctrl-C does not end a bash script, and systemd takes the stop of a service as a failure.
#[test]
fn quorlock_ends_by_the_signal_that_has_ended_its_command() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    for signal in [Signal::HUP, Signal::INT, Signal::TERM] {
        let script = format!("kill -{} $$", signal.as_raw());
        let outcome = outcome(run_on(&fleet.urls(), &["key", "--", "sh", "-c", &script]));
        let ended_by = outcome.status.signal();
        assert_eq!(ended_by, Some(signal.as_raw()), "{}", outcome.stderr);
    }
}

#[test]
fn a_command_that_can_not_run_ends_as_in_a_shell() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let table = [
        ("/nonexistent/command", 127),
        ("no-such-command-anywhere", 127),
        ("/etc/passwd", 126),
        ("/", 126),
    ];
    for (command, code) in table {
        let outcome = outcome(run_on(&fleet.urls(), &["key", "--", command]));
        assert_eq!(outcome.code(), code, "{command}: {}", outcome.stderr);
        assert!(outcome.stderr.contains(command), "{}", outcome.stderr);
        assert_empty(&fleet);
    }
}

#[test]
fn a_script_without_a_first_line_is_run_by_the_shell() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let marks = Marks::new();
    let script = marks.path("script");
    std::fs::write(&script, "exit 9").unwrap();
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    for name in [script.to_str().unwrap(), "script"] {
        let mut command = run_on(&fleet.urls(), &["key", "--", name]);
        command.env("PATH", marks.directory());
        let outcome = outcome(command);
        assert_eq!(outcome.code(), 9, "{name}: {}", outcome.stderr);
    }
}

/// Python and Perl programs may ignore `SIGCHLD`, and their children inherit that.
#[test]
fn the_childs_status_is_known_even_if_the_parent_ignores_its_children() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let inner = run_on(&fleet.urls(), &["key", "--", "sh", "-c", "exit 3"]);
    let outcome = outcome(through(&["env", "--ignore-signal=CHLD"], &inner));
    assert_eq!(outcome.code(), 3, "{}", outcome.stderr);
}

/// A parent that reads signals by `signalfd` blocks them, and its children inherit that. The first renewal is due after 20 s.
#[test]
fn the_end_of_the_command_is_noticed_even_if_the_parent_blocks_signals() {
    let _turn = turn::take();
    let options = ["--embedded", "1", "--ttl", "60s", "key", "sleep", "0.2"];
    let outcome = outcome(through(&["env", "--block-signal"], &run_on(&[], &options)));
    assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
    assert!(outcome.took.as_secs() < 10, "{:?}", outcome.took);
}

#[test]
fn too_few_file_descriptors_are_an_error_and_no_panic() {
    for limit in 4..12 {
        let script = format!("ulimit -n {limit}; exec \"$@\"");
        let quorlock = run_on(
            &["redis://127.0.0.1:1".to_owned()],
            &["--wait", "0", "key", "--", "true"],
        );
        let outcome = outcome(through(&["sh", "-c", &script, "sh"], &quorlock));
        // with enough descriptors, `quorlock` finds that no node can be reached
        assert!(
            [69, 71].contains(&outcome.code()),
            "{limit}: {}",
            outcome.stderr
        );
    }
}

/// No thread can have a stack of this size. A limit on processes has the same effect, but not for root.
#[test]
fn no_thread_for_the_lookup_of_a_name_is_an_error_and_no_panic() {
    let mut command = quorlock();
    command.args(["arm", "--node", "localhost:1"]);
    command.env("RUST_MIN_STACK", (1_u64 << 60).to_string());
    let outcome = outcome(command);
    assert_eq!(outcome.code(), 69, "{}", outcome.stderr);
    assert!(outcome.stdout.contains("no thread"), "{}", outcome.stdout);
}

#[test]
fn a_log_that_may_not_grow_does_not_end_the_command() {
    let _turn = turn::take();
    let marks = Marks::new();
    let log = marks.path("log");
    let script = format!("ulimit -f 0; exec \"$@\" 2>'{}'", log.display());
    let quorlock = run_on(&[], &["--embedded", "1", "key", "sleep", "0.3"]);
    let outcome = outcome(through(&["sh", "-c", &script, "sh"], &quorlock));
    assert_eq!(outcome.code(), 0);
}

#[test]
fn an_output_file_that_may_not_grow_is_reported() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let script = format!(
        "ulimit -f 0; exec \"$@\" >'{}'",
        marks.path("out").display()
    );
    for action in ["status", "watch"] {
        let quorlock = quorlock_on(action, &fleet.urls(), &["key"]);
        let outcome = outcome(through(&["sh", "-c", &script, "sh"], &quorlock));
        assert_eq!(outcome.code(), 71, "{action}");
    }
}

#[test]
fn a_bad_argument_can_not_control_the_terminal() {
    let mut command = run_on(&[], &["--quorum", "\x1b]0;title\x07", "key", "true"]);
    // as in a terminal
    command.env("CLICOLOR_FORCE", "1");
    let outcome = outcome(command);
    assert_eq!(outcome.code(), 64, "{}", outcome.stderr);
    // this error quotes the value; an error about a ticket would not
    let quotes = outcome.stderr.contains("invalid value");
    assert!(quotes, "{}", outcome.stderr);
    assert!(!outcome.stderr.contains("\x1b]"), "{:?}", outcome.stderr);
}

#[test]
fn help_and_version_are_no_error() {
    let _turn = turn::take();
    for arguments in [&["--help"][..], &["--version"], &["run", "--help"]] {
        let mut command = quorlock();
        command.args(arguments);
        let outcome = outcome(command);
        assert_eq!(outcome.code(), 0, "{arguments:?}");
        assert!(outcome.stdout.contains("quorlock") && outcome.stderr.is_empty());
    }
}

#[test]
fn no_quorum_reachable_is_69() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let refused = [ports::free(), ports::free()].map(|port| format!("redis://127.0.0.1:{port}"));
    let urls = [&fleet.urls()[..], &refused].concat();
    for wait in ["0", "300ms"] {
        let outcome = outcome(run_on(&urls, &["--wait", wait, "key", "--", "echo", "ran"]));
        assert_eq!(outcome.code(), 69, "--wait {wait}: {}", outcome.stderr);
        assert_eq!(outcome.stdout, "");
        for url in &refused {
            let name = url.trim_start_matches("redis://");
            assert!(
                outcome.stderr.contains(name),
                "{name} is not in: {}",
                outcome.stderr
            );
        }
        assert_empty(&fleet);
    }
}

#[test]
fn nodes_that_reject_for_good_are_69_at_once() {
    let _turn = turn::take();
    let fleet = Fleet::start_with(3, &Options::new().with_password("right"));
    let urls = fleet
        .urls()
        .into_iter()
        .map(|url| url.replace("right", "wr0ng-secret"))
        .collect::<Vec<_>>();
    let outcome = outcome(run_on(&urls, &["key", "--", "echo", "ran"]));
    assert_eq!(outcome.code(), 69, "{}", outcome.stderr);
    assert!(outcome.stderr.contains("WRONGPASS"), "{}", outcome.stderr);
    assert!(named(&fleet, &outcome.stderr) >= 2, "{}", outcome.stderr);
    assert!(
        !outcome.stderr.contains("wr0ng-secret"),
        "a password is shown: {}",
        outcome.stderr
    );
    assert!(
        outcome.took.as_secs() < 10,
        "waited {:?} of 60 s for nothing",
        outcome.took
    );
    assert_eq!(outcome.stdout, "");
}

#[test]
fn a_lock_that_others_hold_is_75_or_as_chosen() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    for server in fleet.iter() {
        Connection::to(server).call(&["SET", "key", "somebody", "PX", "600000"]);
    }
    for wait in ["0", "300ms"] {
        let outcome = outcome(run_on(
            &fleet.urls(),
            &["--wait", wait, "key", "--", "echo", "ran"],
        ));
        assert_eq!(outcome.code(), 75, "--wait {wait}: {}", outcome.stderr);
        assert_eq!(outcome.stdout, "");
        for server in fleet.iter() {
            let reply = Connection::to(server).call(&["GET", "key"]);
            assert_eq!(reply.value(), quorlock_resp::Value::Bulk(b"somebody"));
        }
    }
    let outcome = outcome(run_on(
        &fleet.urls(),
        &["-E", "7", "--wait", "0", "key", "--", "echo", "ran"],
    ));
    assert_eq!(outcome.code(), 7, "{}", outcome.stderr);
}

/// The key of a permit is not the name of its semaphore.
#[test]
fn a_command_that_waits_for_its_own_permit_is_told_so() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    Connection::to(&fleet[0]).order(&["SET", "key#0", "somebody"]);
    for (outer, is_told) in [("key#0", true), ("key", false)] {
        let mut inner = run_on(
            &fleet.urls(),
            &["--permits=1", "--wait=300ms", "--quiet", "key", "true"],
        );
        // neither `--quiet` nor a filter for the log of the command may hide the warning
        inner.env("QUORLOCK_KEY", outer).env("RUST_LOG", "app=info");
        let stderr = outcome(inner).stderr;
        assert_eq!(stderr.contains("waits for itself"), is_told, "{stderr}");
    }
}

#[test]
fn a_command_that_waits_for_its_own_lock_is_told_so() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let words = "waits for itself";
    // a process of an earlier lock asks for it again
    let mut free = run_on(&fleet.urls(), &["key", "--", "true"]);
    free.env("QUORLOCK_KEY", "key");
    let free = outcome(free);
    assert!(!free.stderr.contains(words), "{}", free.stderr);
    let inner = format!(
        "{} run --node {} --wait 300ms key -- true",
        env!("CARGO_BIN_EXE_quorlock"),
        fleet.urls()[0]
    );
    let outcome = outcome(run_on(&fleet.urls(), &["key", "--", "sh", "-c", &inner]));
    assert_eq!(outcome.code(), 75, "{}", outcome.stderr);
    assert!(outcome.stderr.contains(words), "{}", outcome.stderr);
}

#[test]
fn a_free_lock_is_had_in_one_try() {
    let _turn = turn::take();
    let fleet = Fleet::start(5);
    for _ in 0..10 {
        let outcome = outcome(run_on(
            &fleet.urls(),
            &["--wait", "0", "key", "--", "echo", "ran"],
        ));
        assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
        assert_eq!(outcome.stdout, "ran\n");
    }
    assert_empty(&fleet);
}

#[test]
fn a_lock_that_was_deleted_under_the_command_is_74() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let running = Running::start(run_on(
        &fleet.urls(),
        &["--json", "--ttl", "60s", "key", "--", "sleep", "1"],
    ));
    wait_until("the lock", || (pttl(&fleet[0], "key") > 0).then_some(()));
    Connection::to(&fleet[0]).call(&["DEL", "key"]);
    let outcome = running.finish();
    assert_eq!(outcome.code(), 74, "{}", outcome.stderr);
    assert!(outcome.stderr.contains("gone"), "{}", outcome.stderr);
    let is_json = |line: &str| line.starts_with('{');
    assert!(outcome.stderr.lines().all(is_json), "{}", outcome.stderr);
}

#[test]
fn embedded_nodes_need_no_server() {
    let _turn = turn::take();
    let mut command = quorlock();
    let script = r#"echo "holding $QUORLOCK_KEY""#;
    command.args(["run", "--embedded", "5", "demo", "--", "sh", "-c", script]);
    let outcome = outcome(command);
    assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
    assert_eq!(outcome.stdout, "holding demo\n");
    assert!(
        outcome
            .stderr
            .contains("other processes do not see the lock"),
        "{}",
        outcome.stderr
    );
}

#[test]
fn embedded_nodes_ignore_the_secrets_of_real_servers() {
    let _turn = turn::take();
    let marks = Marks::new();
    let (password, gone) = (marks.path("password"), marks.path("gone"));
    std::fs::write(&password, "secret").unwrap();
    for (name, value) in [
        ("QUORLOCK_USER", "alice".as_ref()),
        ("QUORLOCK_PASSWORD_FILE", gone.as_os_str()),
        ("QUORLOCK_CA_FILE", gone.as_os_str()),
    ] {
        let mut command = run_on(&[], &["--embedded", "1", "key", "true"]);
        command.env("QUORLOCK_PASSWORD_FILE", &password);
        command.env(name, value);
        let ran = outcome(command);
        assert_eq!(ran.code(), 0, "{name}: {}", ran.stderr);
    }
}

/// Stopping a node takes a second if no file descriptor is left.
#[test]
fn too_many_embedded_nodes_fail_at_once() {
    let _turn = turn::take();
    let quorlock = run_on(&[], &["--embedded", "64", "key", "true"]);
    // with an odd number of free descriptors, one may be left to stop the nodes
    for limit in [64, 65] {
        let script = format!("ulimit -n {limit}; exec \"$@\"");
        let ran = outcome(through(&["sh", "-c", &script, "sh"], &quorlock));
        assert_eq!(ran.code(), 71, "{}", ran.stderr);
        assert!(ran.took.as_secs() < 10, "{:?}", ran.took);
    }
}

#[test]
fn the_default_lease_is_not_longer_than_max_ttl() {
    let _turn = turn::take();
    let ran = outcome(run_on(
        &[],
        &["--embedded", "1", "--max-ttl", "5s", "key", "true"],
    ));
    assert_eq!(ran.code(), 0, "{}", ran.stderr);
}

/// The handshake waits for the end of the pause, so `run` can only say "not connected yet".
#[test]
fn a_short_wait_for_a_server_that_pauses_writes_points_to_status() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    Connection::to(&fleet[0]).order(&["CLIENT", "PAUSE", "10000", "WRITE"]);
    let ran = outcome(run_on(&fleet.urls(), &["-w", "500ms", "key", "true"]));
    assert!(ran.stderr.contains("`quorlock status`"), "{}", ran.stderr);
    let told = outcome(quorlock_on("status", &fleet.urls(), &[]));
    assert!(told.stdout.contains("paused"), "{}", told.stdout);
}

/// The nodes work, but "no answer" alone would make the user suspect them.
#[test]
fn a_single_try_with_a_lease_too_short_for_distant_nodes_says_what_helps() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let distant = Proxy::start(fleet[0].address());
    distant.switch_both(Link::Delay(Duration::from_millis(100)));
    let try_once = |url, ttl| outcome(run_on(&[url], &["-n", "--ttl", ttl, "key", "true"]));
    let advice = "raise --ttl, or use --wait";
    let short = try_once(distant.url(), "500ms");
    assert_eq!(short.code(), 69, "{}", short.stderr);
    assert!(short.stderr.contains(advice), "{}", short.stderr);
    let long = try_once(distant.url(), "10s");
    assert_eq!(long.code(), 0, "{}", long.stderr);
    // a longer lease does not help if the node refuses the connection
    distant.switch_door(Door::Reset);
    let down = try_once(distant.url(), "500ms");
    assert_eq!(down.code(), 69, "{}", down.stderr);
    assert!(!down.stderr.contains(advice), "{}", down.stderr);
}

/// The server answers only when its wait for the replica is over, and the round has ended by then.
#[test]
fn a_replica_timeout_that_outlasts_a_round_is_named() {
    let fleet = Fleet::start(1);
    let words = "-q --ttl 1s --replicas 1 --replica-timeout 4s -w 1.5 key true";
    let ran = outcome(run_on(&fleet.urls(), &words.split(' ').collect::<Vec<_>>()));
    assert_eq!(ran.code(), 69, "{}", ran.stderr);
    assert!(ran.stderr.contains("--replica-timeout"), "{}", ran.stderr);
}

/// The round is lost before the third node is connected. That is no outage: `-E` must apply.
#[test]
fn a_node_that_is_still_connecting_does_not_hide_a_holder() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    Connection::to(&fleet[0]).order(&["CONFIG", "SET", "maxmemory", "1"]);
    fleet[1..].iter().for_each(hold_key);
    let distant = Proxy::start(fleet[2].address());
    distant.switch_both(Link::Delay(Duration::from_millis(100)));
    let urls = [fleet[0].url(), fleet[1].url(), distant.url()];
    let told = outcome(run_on(&urls, &["-n", "key", "true"]));
    assert_eq!(told.code(), 75, "{}", told.stderr);
}

/// No host has run the program, so `-E 0` must not report success.
#[test]
fn a_grant_that_is_read_after_its_lease_is_a_loss_and_no_conflict() {
    let source = r#"
        #define _GNU_SOURCE
        #include <signal.h>
        #include <string.h>
        #include <sys/socket.h>

        ssize_t send(int socket, const void *bytes, size_t length, int flags) {
            static int has_stopped;
            ssize_t sent = sendto(socket, bytes, length, flags, 0, 0);
            if (memmem(bytes, length, "paused", 6) && !has_stopped++) raise(SIGSTOP);
            return sent;
        }"#;
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let words = ["-n", "-E", "0", "--ttl", "2s", "paused", "echo", "ran"];
    let running = Running::start(run_preloaded(&fleet, &marks, source, &words));
    wait_for_stop(running.pid());
    wait_for_key(&fleet, "paused");
    wait_until("the end of the lease", || {
        (pttl(&fleet[0], "paused") < 0).then_some(())
    });
    running.signal(Signal::CONT);
    let ran = running.finish();
    assert_eq!((ran.code(), &*ran.stdout), (74, ""), "{}", ran.stderr);
}
