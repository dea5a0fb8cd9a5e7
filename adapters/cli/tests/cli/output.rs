//! The output on stderr, and the environment of the command.

use core::time::Duration;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::{SystemTime, UNIX_EPOCH};

use quorlock_tests::connection::Connection;
use quorlock_tests::servers::Fleet;
use quorlock_tests::turn;

use super::support::{Marks, Running, outcome, pttl, quorlock, run_on, run_script, wait_until};

pub(crate) fn unix_millis() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    u64::try_from(now.as_millis()).unwrap()
}

#[test]
fn json_lines_are_objects_with_the_facts() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let urls = fleet.urls();
    let outcome = outcome(run_on(&urls, &["--json", "key", "--", "true"]));
    assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
    assert_eq!(
        outcome.objects().len(),
        outcome.stderr.lines().count(),
        "{}",
        outcome.stderr
    );
    let acquired = outcome.event("acquired");
    assert_eq!(acquired["key"], "key");
    assert_eq!(
        (&acquired["nodes"], &acquired["votes_needed"]),
        (&3.into(), &2.into())
    );
    assert!(acquired["granted"].as_array().unwrap().len() >= 2);
    assert_eq!(acquired["embedded"], false);
    let valid_for = acquired["valid_for_ms"].as_f64().unwrap();
    assert!((9_000.0..=9_898.0).contains(&valid_for), "{valid_for}");
    let released = outcome.event("released");
    assert_eq!(released["verdict"], "verified");
    assert_eq!(released["nodes"].as_array().unwrap().len(), 3);
    assert_eq!(
        released["nodes"][1]["node"],
        urls[1].trim_start_matches("redis://")
    );
}

#[test]
fn a_failure_is_an_object_too() {
    let _turn = turn::take();
    let outcome = outcome(run_on(
        &["redis://127.0.0.1:1".to_owned()],
        &["--json", "--wait", "0", "key", "--", "true"],
    ));
    assert_eq!(outcome.code(), 69);
    let failed = outcome.event("failed");
    assert_eq!(failed["exit"], 69);
    assert!(
        failed["error"].as_str().unwrap().contains("127.0.0.1:1"),
        "{failed}"
    );
}

#[test]
fn text_lines_are_two() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let outcome = outcome(run_on(&fleet.urls(), &["key", "--", "true"]));
    let lines: Vec<_> = outcome.stderr.lines().collect();
    assert_eq!(lines.len(), 2, "{}", outcome.stderr);
    assert!(
        lines[0].starts_with("quorlock: acquired `key` in "),
        "{}",
        lines[0]
    );
    assert!(
        lines[1].starts_with("quorlock: released `key` after "),
        "{}",
        lines[1]
    );
    for server in fleet.iter() {
        assert!(
            lines[1].contains(&format!("{} ", server.address())),
            "{}",
            lines[1]
        );
    }
}

#[test]
fn quiet_says_nothing_when_all_is_well() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    for options in [&["--quiet"][..], &["-q", "--json"]] {
        let outcome = outcome(run_on(
            &fleet.urls(),
            &[options, &["key", "--", "true"]].concat(),
        ));
        assert_eq!((outcome.code(), outcome.stderr.as_str()), (0, ""));
    }
    let outcome = outcome(run_on(
        &["redis://127.0.0.1:1".to_owned()],
        &["-q", "--wait", "0", "key", "--", "true"],
    ));
    assert_eq!(outcome.code(), 69);
    assert_ne!(outcome.stderr, "");
}

/// With cron, these lines are the only record of the cause.
#[test]
fn quiet_names_the_nodes_that_fail_when_the_lock_is_lost() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(3), Marks::new());
    let running = run_script(&fleet, &marks, &["-q", "--ttl=2s"], "touch ready; sleep 30");
    marks.wait_for("ready");
    let [mut first, mut second] = [&fleet[0], &fleet[1]].map(Connection::to);
    first.order(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    second.order(&["CONFIG", "SET", "requirepass", "unknown"]);
    second.call(&["CLIENT", "KILL", "USER", "default"]);
    let told = running.finish().stderr;
    assert_eq!(told.lines().count(), 3, "{told}");
    for words in ["NOREPLICAS", "NOAUTH", "lost `key`"] {
        assert!(told.contains(words), "{told}");
    }
}

#[test]
fn logs_come_with_the_verbose_option_or_the_variable() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let mut by_variable = run_on(&fleet.urls(), &["-q", "key", "--", "true"]);
    by_variable.env("RUST_LOG", "quorlock_driver=trace");
    let by_option = run_on(&fleet.urls(), &["-q", "-vvv", "key", "--", "true"]);
    for command in [by_variable, by_option] {
        let outcome = outcome(command);
        assert_eq!(outcome.code(), 0);
        assert!(
            outcome.stderr.contains("quorlock_driver"),
            "{}",
            outcome.stderr
        );
    }
}

/// The command inherits the variable. The first value is valid for `env_logger`.
#[test]
fn a_log_variable_that_is_not_valid_gives_one_warning() {
    let _turn = turn::take();
    for value in ["myapp=debug/foo", "quorlock=loud"] {
        let mut command = run_on(&[], &["--embedded", "1", "key", "printenv", "RUST_LOG"]);
        command.env("RUST_LOG", value);
        let outcome = outcome(command);
        assert_eq!((outcome.code(), outcome.stdout.trim()), (0, value));
        let log = outcome.stderr.lines();
        let log: Vec<_> = log.filter(|it| !it.starts_with("quorlock: ")).collect();
        assert!(log.len() == 1 && log[0].contains("RUST_LOG"), "{log:?}");
    }
    let mut quiet = run_on(&[], &["--embedded", "1", "--quiet", "key", "true"]);
    quiet.env("RUST_LOG", "quorlock=loud");
    assert_eq!(outcome(quiet).stderr, "");
}

/// The client repeats a refused renewal many times a second.
#[test]
fn each_outage_gives_one_warning_about_renewals() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let running = run_script(&fleet, &marks, &["--ttl", "3s"], "touch ready; sleep 30");
    marks.wait_for("ready");
    let mut admin = Connection::to(&fleet[0]);
    let refusals = |admin: &mut Connection| {
        let errors = admin.call(&["INFO", "errorstats"]);
        let errors = String::from_utf8_lossy(errors.value().as_bytes()?).into_owned();
        let (_, count) = errors.split_once("NOREPLICAS:count=")?;
        count.lines().next()?.parse::<u32>().ok()
    };
    admin.call(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    wait_until("three refusals", || {
        refusals(&mut admin).filter(|it| *it >= 3)
    });
    admin.call(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
    wait_until("a renewal", || {
        (pttl(&fleet[0], "key") > 2_200).then_some(())
    });
    admin.call(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    let outcome = running.finish();
    assert_eq!(outcome.code(), 74, "{}", outcome.stderr);
    let warnings = outcome
        .stderr
        .lines()
        .filter(|it| it.contains("lease not renewed"));
    let has_reason: Vec<_> = warnings.map(|it| it.contains("NOREPLICAS")).collect();
    assert_eq!(has_reason, [true, true], "{}", outcome.stderr);
    let while_held = outcome.stderr.matches("not lost yet").count();
    assert_eq!(while_held, 2, "{}", outcome.stderr);
    // the log leaves out the groups of nodes that are empty
    assert!(!outcome.stderr.contains("=none"), "{}", outcome.stderr);
}

#[test]
fn the_environment_tells_the_key_the_owner_and_the_time() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let marks = Marks::new();
    let script = r#"echo "$QUORLOCK_KEY,$QUORLOCK_OWNER,$QUORLOCK_VALID_UNTIL_MS" > part; mv part seen
        while [ -e seen ] && [ ! -e done ]; do sleep 0.02; done"#;
    let mut command = run_on(
        &fleet.urls(),
        &["--ttl", "20s", "a key/ü", "--", "sh", "-c", script],
    );
    command.current_dir(marks.directory());
    let before = unix_millis();
    let running = Running::start(command);
    let seen = marks.wait_for("seen");
    let stored = Connection::to(&fleet[0]).call(&["GET", "a key/ü"]);
    std::fs::write(marks.path("done"), "").unwrap();
    assert_eq!(running.finish().code(), 0);
    let [key, owner, until] = seen
        .trim()
        .split(',')
        .collect::<Vec<_>>()
        .try_into()
        .unwrap();
    assert_eq!(key, "a key/ü");
    assert_eq!(stored.value(), quorlock_resp::Value::Bulk(owner.as_bytes()));
    let until: u64 = until.parse().unwrap();
    let lease = before..=unix_millis() + 20_000;
    assert!(
        until > before + 15_000 && lease.contains(&until),
        "{until} is not in {lease:?}"
    );
}

#[test]
fn a_key_of_any_bytes_is_the_key_on_the_server() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let marks = Marks::new();
    let key = b"\xff\x01\"'\n%s";
    let mut command = run_on(&fleet.urls(), &[]);
    command.arg(OsStr::from_bytes(key)).args([
        "--",
        "sh",
        "-c",
        "touch ready; while [ -e ready ] && [ ! -e done ]; do sleep 0.02; done",
    ]);
    command.current_dir(marks.directory());
    let running = Running::start(command);
    marks.wait_for("ready");
    let reply = Connection::to(&fleet[0]).call(&[&b"EXISTS"[..], key]);
    std::fs::write(marks.path("done"), "").unwrap();
    let outcome = running.finish();
    assert_eq!(reply.value(), quorlock_resp::Value::Integer(1));
    assert_eq!(outcome.code(), 0);
    assert_eq!(outcome.stderr.lines().count(), 2, "{}", outcome.stderr);
}

#[test]
fn nodes_come_from_the_environment_too() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let urls = fleet.urls();
    let mut command = quorlock();
    command.env(
        "QUORLOCK_NODES",
        format!("{}, {}\n{}", urls[0], urls[1], urls[2]),
    );
    // the command does not get these variables, because they may contain passwords
    let script = "test -z \"$QUORLOCK_NODES\"";
    command.args([
        "run", "--quorum", "all", "--json", "key", "--", "sh", "-c", script,
    ]);
    let outcome = outcome(command);
    assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
    assert_eq!(
        outcome.event("acquired")["granted"]
            .as_array()
            .unwrap()
            .len(),
        3
    );
    assert!(outcome.took < Duration::from_secs(20));
}
