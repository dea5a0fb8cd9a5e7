//! `quorlock arm`: which nodes vote with `--restart-check strict`, and from when on.

use core::time::Duration;
use std::thread;

use quorlock_tests::connection::Connection;
use quorlock_tests::servers::{Fleet, Options};
use quorlock_tests::{ports, turn};
use serde_json::Value;

use super::support::{Outcome, outcome, quorlock_on, run_on};

fn arm(urls: &[String], arguments: &[&str]) -> Outcome {
    outcome(quorlock_on("arm", urls, arguments))
}

/// The result for each node, in order.
fn outcomes(answers: &[Value]) -> Vec<&str> {
    answers
        .iter()
        .map(|answer| answer["outcome"].as_str().unwrap())
        .collect()
}

#[test]
fn bootstrap_lets_new_nodes_vote_at_once() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let options = ["--max-ttl", "30s", "--bootstrap"];
    // the second time, the nodes are armed already
    for _ in 0..2 {
        let armed = arm(&fleet.urls(), &options);
        assert_eq!(armed.code(), 0, "{}", armed.stdout);
        for server in fleet.iter() {
            let line = format!("{}: armed, and not in quarantine\n", server.address());
            assert!(armed.stdout.contains(&line), "{}", armed.stdout);
        }
    }
    let strict = [
        "--restart-check",
        "strict",
        "--max-ttl",
        "30s",
        "--wait",
        "0",
    ];
    let command = ["key", "--", "echo", "ran"];
    let ran = outcome(run_on(&fleet.urls(), &[&strict[..], &command].concat()));
    assert_eq!(ran.stdout, "ran\n", "{}", ran.stderr);
}

/// Two databases belong to one server, which would vote twice.
#[test]
fn a_server_that_is_given_twice_is_named_by_arm_and_status() {
    let _turn = turn::take();
    let fleet = Fleet::start(2);
    let port = fleet[0].port();
    let urls = [
        format!("redis://127.0.0.1:{port}"),
        format!("redis://127.0.0.1:{port}/1"),
        fleet[1].url(),
    ];
    let options = ["--max-ttl", "30s", "--bootstrap"];
    let armed = arm(&urls, &options);
    assert_eq!(armed.code(), 69, "{}", armed.stdout);
    let told = format!("is the same server as 127.0.0.1:{port}");
    assert!(armed.stdout.contains(&told), "{}", armed.stdout);
    // the script has run in both databases
    assert!(!armed.stdout.contains("not armed"), "{}", armed.stdout);
    // a server may vote in two shards, but only once in each
    let other = format!("other={}", urls[0]);
    for (count, code) in [(1, 0), (2, 69)] {
        let shard = format!("one={}", urls[..count].join(","));
        let armed = arm(
            &[],
            &[&options[..], &["--shard", &shard, "--shard", &other]].concat(),
        );
        assert_eq!(armed.code(), code, "{}", armed.stdout);
    }
    // `status` refuses two databases at one address before it connects
    let status = outcome(quorlock_on("status", &urls, &["--restart-check", "off"]));
    assert_eq!(status.code(), 64, "{}", status.stdout);
    let urls = [
        format!("redis://localhost:{port}"),
        fleet[0].url(),
        fleet[1].url(),
    ];
    let status = outcome(quorlock_on("status", &urls, &["--restart-check", "off"]));
    let lines: Vec<_> = status.stdout.lines().collect();
    let refused = lines
        .iter()
        .filter(|line| line.contains("is the same server as"));
    assert_eq!(refused.count(), 1, "{}", status.stdout);
}

#[test]
fn without_it_a_node_sits_out_the_longest_lease() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let options = ["--max-ttl", "1s", "--json"];
    let armed = arm(&fleet.urls(), &options);
    assert_eq!(armed.code(), 75, "{}", armed.stdout);
    assert_eq!(outcomes(&armed.answers()), ["quarantined"]);
    let left = armed.answers()[0]["left_ms"].as_f64().unwrap();
    assert!((900.0..=1_000.0).contains(&left), "{left}");
    // the node is armed now, so `--bootstrap` no longer applies
    let armed = arm(&fleet.urls(), &["--max-ttl", "1s", "--bootstrap"]);
    assert_eq!(armed.code(), 75, "{}", armed.stdout);
    assert!(
        armed.stdout.contains("--bootstrap has no effect"),
        "{}",
        armed.stdout
    );
    thread::sleep(Duration::from_millis(1_100));
    let armed = arm(&fleet.urls(), &options);
    assert_eq!(
        (armed.code(), outcomes(&armed.answers())),
        (0, vec!["armed"])
    );
}

#[test]
fn a_node_that_was_restarted_is_not_bootstrapped_by_its_old_guard() {
    let _turn = turn::take();
    let fleet = Fleet::start_with(1, &Options::new().with_line("appendonly yes"));
    let options = ["--max-ttl", "1h", "--bootstrap"];
    assert_eq!(arm(&fleet.urls(), &options).code(), 0);
    fleet[0].restart();
    let armed = arm(&fleet.urls(), &options);
    assert_eq!(armed.code(), 75, "{}", armed.stdout);
    assert!(
        armed.stdout.contains("in quarantine for 3"),
        "{}",
        armed.stdout
    );
}

#[test]
fn another_longest_lease_is_refused_with_what_to_do() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    assert_eq!(arm(&fleet.urls(), &["--bootstrap"]).code(), 0);
    let armed = arm(&fleet.urls(), &["--max-ttl", "30s", "--bootstrap"]);
    assert_eq!(armed.code(), 69, "{}", armed.stdout);
    for word in [
        "at most 3600s, not 30s",
        "--max-ttl 3600s",
        "wait 3600s",
        "delete the key quorlock:armed",
    ] {
        assert!(armed.stdout.contains(word), "{}", armed.stdout);
    }
    let strict = [
        "--restart-check",
        "strict",
        "--max-ttl",
        "30s",
        "--wait",
        "0",
    ];
    let command = ["key", "--", "echo", "ran"];
    let ran = outcome(run_on(&fleet.urls(), &[&strict[..], &command].concat()));
    assert_eq!((ran.code(), ran.stdout.as_str()), (69, ""));
    assert!(ran.stderr.contains("3600000 ms"), "{}", ran.stderr);
}

#[test]
fn every_node_is_told_of_within_the_time_given() {
    let _turn = turn::take();
    let fleet = Fleet::start(2);
    fleet[0].pause();
    let nobody = format!("redis://127.0.0.1:{}", ports::free());
    let urls = [&fleet.urls()[..], &[nobody]].concat();
    let armed = arm(&urls, &["--bootstrap", "--wait", "500ms", "--json"]);
    assert_eq!(armed.code(), 69, "{}", armed.stdout);
    let answers = armed.answers();
    assert_eq!(outcomes(&answers), ["failed", "armed", "failed"]);
    let error = |index: usize| answers[index]["error"].as_str().unwrap();
    assert_eq!(error(0), "no answer in time: try a longer --wait");
    assert!(error(2).contains("refused"), "{}", error(2));
    assert!(armed.took < Duration::from_secs(5), "{:?}", armed.took);
}

/// The status 75 would say that waiting is enough.
#[test]
fn arm_ends_with_69_if_one_node_fails_and_another_is_in_quarantine() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let down = format!("redis://127.0.0.1:{}", ports::free());
    let armed = arm(&[fleet[0].url(), down], &["--json"]);
    assert_eq!(outcomes(&armed.answers()), ["quarantined", "failed"]);
    assert_eq!(armed.code(), 69);
}

/// The server sends its reason and hangs up. On a Unix socket, our first write often fails then.
#[test]
fn a_node_without_room_for_clients_says_why() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let mut only_client = Connection::to(&fleet[0]);
    only_client.order(&["CONFIG", "SET", "maxclients", "1"]);
    let urls = [format!("unix://{}", fleet[0].socket().display())];
    for _ in 0..20 {
        let said = arm(&urls, &[]).stdout;
        assert!(said.contains("max number of clients"), "{said}");
    }
}

#[test]
fn a_node_that_refuses_us_says_why() {
    let _turn = turn::take();
    let fleet = Fleet::start_with(1, &Options::new().with_password("right"));
    let urls = [fleet.urls()[0].replace("right", "wr0ng-secret")];
    let armed = arm(&urls, &["--bootstrap"]);
    assert_eq!(armed.code(), 69, "{}", armed.stdout);
    assert!(armed.stdout.contains("WRONGPASS"), "{}", armed.stdout);
    assert!(!armed.stdout.contains("wr0ng"), "{}", armed.stdout);
    let none = arm(&[], &["--bootstrap"]);
    assert_eq!(none.code(), 64);
    assert!(none.stderr.contains("QUORLOCK_NODES"), "{}", none.stderr);
    let evicting = Options::new()
        .with_line("maxmemory 100mb")
        .with_line("maxmemory-policy allkeys-lru");
    let fleet = Fleet::start_with(1, &evicting);
    let armed = arm(&fleet.urls(), &["--bootstrap"]);
    assert_eq!(armed.code(), 69, "{}", armed.stdout);
    assert!(armed.stdout.contains("allkeys-lru"), "{}", armed.stdout);
    let armed = arm(&fleet.urls(), &["--bootstrap", "--accept-eviction"]);
    assert_eq!(armed.code(), 0, "{}", armed.stdout);
}

#[test]
fn a_user_without_info_is_told_why_it_can_not_arm_a_node() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    Connection::to(&fleet[0]).order(&["ACL", "SETUSER", "default", "-info"]);
    let refused = arm(&fleet.urls(), &["--bootstrap"]);
    assert_eq!(refused.code(), 69);
    assert!(
        refused.stdout.contains("needs the command INFO: NOPERM"),
        "{}",
        refused.stdout
    );
}
