//! The report of a release if some nodes did not have the key any more.

use core::time::Duration;
use std::fs;
use std::thread;

use quorlock_tests::connection::Connection;
use quorlock_tests::servers::{Fleet, Server};
use quorlock_tests::turn;

use super::output::unix_millis;
use super::support::{Marks, pttl, run_script, wait_for_key, wait_until};

const WAITS: &str = "touch ready; while [ -e ready ] && [ ! -e done ]; do sleep 0.02; done";

#[test]
fn a_lock_that_was_gone_expired_earlier() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let marks = Marks::new();
    let running = run_script(&fleet, &marks, &["--ttl", "60s"], WAITS);
    marks.wait_for("ready");
    wait_for_key(&fleet, "key");
    for server in fleet.iter() {
        Connection::to(server).call(&["DEL", "key"]);
    }
    fs::write(marks.path("done"), "").unwrap();
    let outcome = running.finish();
    assert_eq!(outcome.code(), 74, "{}", outcome.stderr);
    for words in ["too late: it was lost before that", "gone"] {
        assert!(outcome.stderr.contains(words), "{}", outcome.stderr);
    }
}

/// The command has ended in time, and the server is frozen for longer than the lease.
#[test]
fn a_key_that_expires_during_the_release_is_no_loss() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let running = run_script(&fleet, &marks, &["--ttl", "1500ms"], WAITS);
    marks.wait_for("ready");
    fleet[0].pause();
    fs::write(marks.path("done"), "").unwrap();
    thread::sleep(Duration::from_millis(1_600));
    fleet[0].resume();
    let outcome = running.finish();
    assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
}

#[test]
fn a_release_without_answers_is_unverified_until_the_lease_ends() {
    let _turn = turn::take();
    for json in [true, false] {
        let fleet = Fleet::start(3);
        let marks = Marks::new();
        let options = if json { &["--json"][..] } else { &[] };
        let options = [&["--ttl", "60s"], options].concat();
        let before = unix_millis();
        let running = run_script(&fleet, &marks, &options, WAITS);
        marks.wait_for("ready");
        wait_for_key(&fleet, "key");
        fleet[0].pause();
        fleet[1].pause();
        fs::write(marks.path("done"), "").unwrap();
        let outcome = running.finish();
        assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
        if json {
            let released = outcome.event("released");
            assert_eq!(released["verdict"], "unverified");
            let until = released["unverified_until_ms"].as_u64().unwrap();
            let lease = before + 55_000..=unix_millis() + 65_000;
            assert!(lease.contains(&until), "{until} is not in {lease:?}");
        } else {
            let words = "unverified until 2";
            assert!(outcome.stderr.contains(words), "{}", outcome.stderr);
        }
    }
}

/// With the long lease, the release notices the loss. With the short lease, a renewal does.
#[test]
fn a_key_that_became_a_list_is_gone() {
    let _turn = turn::take();
    for (options, ends) in [
        (&["--ttl", "60s"][..], true),
        (&["--ttl", "60s", "--fair"], true),
        (&["--ttl", "60s", "--every", "1h"], true),
        (&["--ttl", "3s"], false),
    ] {
        let (fleet, marks) = (Fleet::start(1), Marks::new());
        let running = run_script(&fleet, &marks, options, WAITS);
        marks.wait_for("ready");
        let mut server = Connection::to(&fleet[0]);
        server.call(&["LPUSH", "list", "element"]);
        server.order(&["RENAME", "list", "key"]);
        if ends {
            fs::write(marks.path("done"), "").unwrap();
        }
        let outcome = running.finish();
        assert_eq!(outcome.code(), 74, "{options:?}: {}", outcome.stderr);
        assert!(!outcome.stderr.contains("in time"), "{}", outcome.stderr);
        let element = server.call(&["LPOP", "key"]);
        assert_eq!(element.value().as_bytes(), Some(&b"element"[..]));
    }
}

#[test]
fn the_report_quotes_a_node_that_refuses_the_release() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let running = run_script(&fleet, &marks, &["--ttl", "60s"], WAITS);
    marks.wait_for("ready");
    Connection::to(&fleet[0]).order(&["ACL", "SETUSER", "default", "-@scripting"]);
    fs::write(marks.path("done"), "").unwrap();
    let outcome = running.finish();
    assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
    let words = format!("{} unknown: NOPERM", fleet[0].address());
    assert!(outcome.stderr.contains(&words), "{}", outcome.stderr);
}

/// The third node grants the lock only after the other two have released it.
#[test]
fn a_slow_node_that_may_not_delete_the_key_is_named() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(3), Marks::new());
    let (others, slow) = (&fleet[..2], &fleet[2]);
    Connection::to(slow).order(&["ACL", "SETUSER", "default", "-del"]);
    // the round must ask the slow node, so that node connects first
    others.iter().for_each(Server::pause);
    let running = run_script(&fleet, &marks, &["--ttl", "60s"], "touch ready");
    thread::sleep(Duration::from_millis(500));
    slow.pause();
    others.iter().for_each(Server::resume);
    marks.wait_for("ready");
    wait_until("the release", || {
        (pttl(&others[0], "key") < 0).then_some(())
    });
    slow.resume();
    let outcome = running.finish();
    assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
    assert!(
        pttl(slow, "key") > 0,
        "the slow node has not granted the lock"
    );
    for words in ["may keep the key", &format!("{} unknown", slow.address())] {
        assert!(outcome.stderr.contains(words), "{}", outcome.stderr);
    }
}
