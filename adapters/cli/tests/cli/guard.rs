//! `quorlock run` reports nodes in quarantine at once, and waits for them.

use core::time::Duration;

use quorlock_tests::connection::Connection;
use quorlock_tests::servers::{Fleet, Options};
use quorlock_tests::turn;
use serde_json::Value;

use super::support::{Outcome, named, outcome, quorlock_on, run_on};

fn run(fleet: &Fleet, options: &[&str]) -> Outcome {
    let command = ["key", "--", "echo", "ran"];
    outcome(run_on(&fleet.urls(), &[options, &command].concat()))
}

/// The names of all nodes that were reported with this state, once for each report.
fn nodes_in(state: &str, objects: &[Value]) -> Vec<String> {
    let told = objects.iter().filter(|object| object["event"] == "node");
    let told = told.filter(|object| object["state"] == state);
    let mut names: Vec<_> = told
        .map(|object| object["node"].as_str().unwrap().to_owned())
        .collect();
    names.sort_unstable();
    names
}

fn names(fleet: &Fleet) -> Vec<String> {
    let mut names: Vec<_> = fleet.addresses().iter().map(ToString::to_string).collect();
    names.sort_unstable();
    names
}

#[test]
fn young_servers_are_told_and_waited_for() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    // a server is in quarantine until it is as old as `--max-ttl` and a second
    let short = ["--max-ttl", "2s", "--ttl", "900ms"];
    let options = [&["--restart-check", "uptime", "--json"], &short[..]].concat();
    let outcome = run(&fleet, &options);
    assert_eq!(outcome.stdout, "ran\n", "{}", outcome.stderr);
    assert!(outcome.took > Duration::from_millis(500));
    let objects = outcome.objects();
    let granted = objects
        .iter()
        .position(|object| object["event"] == "acquired");
    let before = &objects[..granted.unwrap()];
    assert_eq!(nodes_in("quarantined", before), names(&fleet));
    for object in before.iter().filter(|it| it["state"] == "quarantined") {
        let left = object["left_ms"].as_f64().unwrap();
        assert!((0.0..=3_100.0).contains(&left), "{object}");
        let why = object["problem"].as_str().unwrap();
        assert!(why.contains("the server started"), "{object}");
    }
    // at least the two nodes of the quorum
    assert!(nodes_in("ready", &objects).len() >= 2, "{}", outcome.stderr);
}

#[test]
fn one_line_per_node_says_how_long_why_and_what_to_do() {
    let _turn = turn::take();
    // the tests set `--max-ttl` to an hour, see `quorlock` in `support.rs`
    for options in [
        &["--restart-check", "uptime", "--wait", "0"][..],
        &["--restart-check", "uptime", "--wait", "500ms", "--quiet"],
    ] {
        let fleet = Fleet::start(3);
        let outcome = run(&fleet, options);
        assert_eq!(outcome.code(), 69, "{}", outcome.stderr);
        assert_eq!(outcome.stdout, "");
        let lines = outcome
            .stderr
            .lines()
            .filter(|line| line.starts_with("quorlock: node "));
        let lines: Vec<_> = lines.collect();
        // with a single try, the request fails after two nodes have refused
        assert!(lines.len() >= 2, "{}", outcome.stderr);
        for line in &lines {
            for word in [
                "in quarantine for 36",
                "s more",
                "started",
                "--restart-check off",
            ] {
                assert!(line.contains(word), "{word:?} is not in {line:?}");
            }
        }
        assert_eq!(named(&fleet, &lines.join("\n")), lines.len());
    }
}

/// The client has its own thread, so it can fail and close before the task that reports the nodes has run.
#[test]
fn a_command_that_fails_at_once_still_reports_the_nodes() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    for _ in 0..100 {
        let outcome = run(&fleet, &["--restart-check", "uptime", "--wait", "0"]);
        let first = outcome.stderr.lines().next().unwrap();
        assert!(first.starts_with("quorlock: node "), "{}", outcome.stderr);
    }
}

#[test]
fn strict_notices_that_nodes_were_flushed() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let short = ["--max-ttl", "1s", "--ttl", "900ms"];
    let strict = [&["--restart-check", "strict", "--json"], &short[..]].concat();
    for life in ["never armed", "flushed"] {
        let outcome = run(&fleet, &strict);
        assert_eq!(outcome.stdout, "ran\n", "{life}: {}", outcome.stderr);
        assert_eq!(
            nodes_in("quarantined", &outcome.objects()),
            names(&fleet),
            "{life}"
        );
        assert!(outcome.took > Duration::from_secs(1), "{:?}", outcome.took);
        // one node may still vote a moment later than the quorum
        let outcome = run(&fleet, &strict);
        assert_eq!(outcome.stdout, "ran\n", "{life}: {}", outcome.stderr);
        assert!(nodes_in("quarantined", &outcome.objects()).len() <= 1);
        for server in fleet.iter() {
            Connection::to(server).order(&["FLUSHALL"]);
        }
    }
}

#[test]
fn a_server_that_evicts_is_refused_unless_it_is_accepted() {
    let _turn = turn::take();
    let options = Options::new().with_line("maxmemory 100mb");
    let options = options.with_line("maxmemory-policy allkeys-lru");
    let fleet = Fleet::start_with(1, &options);
    let refused = run(&fleet, &[]);
    assert_eq!(refused.code(), 69, "{}", refused.stderr);
    assert!(refused.stderr.contains("allkeys-lru"), "{}", refused.stderr);
    let accepted = run(&fleet, &["--accept-eviction"]);
    assert_eq!(accepted.stdout, "ran\n", "{}", accepted.stderr);
    let listed = outcome(quorlock_on("list", &fleet.urls(), &["--accept-eviction"]));
    assert_eq!(listed.code(), 0, "{}", listed.stderr);
}

#[test]
fn a_user_who_may_not_end_connections_is_told_so() {
    let _turn = turn::take();
    let line = "user worker on >secret ~* +@all -client|kill";
    let fleet = Fleet::start_with(1, &Options::new().with_line(line));
    let urls = [fleet.urls()[0].replace("//", "//worker:secret@")];
    for (options, told) in [(&[][..], true), (&["--quiet"], false)] {
        let command = ["key", "--", "echo", "ran"];
        let outcome = outcome(run_on(&urls, &[options, &command].concat()));
        assert_eq!(outcome.stdout, "ran\n", "{}", outcome.stderr);
        let said = outcome.stderr.matches("CLIENT KILL is not allowed").count();
        assert_eq!(said, usize::from(told), "{}", outcome.stderr);
    }
}

/// The server does not name the key in its error.
#[test]
fn a_user_without_permission_for_the_armed_key_is_told_what_to_allow() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    Connection::to(&fleet[0]).order(&["ACL", "SETUSER", "default", "resetkeys", "~key*"]);
    let arguments = [
        "--restart-check=strict",
        "--fencing=off",
        "--wait=forever",
        "key",
        "true",
    ];
    let ran = outcome(run_on(&fleet.urls(), &arguments));
    assert_eq!(ran.code(), 69, "{}", ran.stderr);
    assert!(
        ran.stderr.contains("allow the keys quorlock:*"),
        "{}",
        ran.stderr
    );
}
