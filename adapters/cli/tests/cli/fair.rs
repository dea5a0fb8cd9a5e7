//! `--fair` serves waiters in the order in which they came.

use core::time::Duration;

use quorlock_resp::Value;
use quorlock_tests::connection::Connection;
use quorlock_tests::proxy::{Link, Proxy};
use quorlock_tests::servers::{Fleet, Server};
use quorlock_tests::turn;

use super::support::{Marks, Running, assert_empty, outcome, run_on, wait_until};

/// The size of a place in a queue.
const PLACE: i64 = 78;

fn queued(server: &Server) -> i64 {
    let mut connection = Connection::to(server);
    let reply = connection.call(&["STRLEN", "key:quorlock-queue:{key}"]);
    let Value::Integer(length) = reply.value() else {
        panic!("STRLEN answered {:?}", reply.value())
    };
    length / PLACE
}

#[test]
fn who_came_first_is_served_first() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    for server in fleet.iter() {
        Connection::to(server).call(&["SET", "key", "somebody"]);
    }
    let marks = Marks::new();
    let waiting: Vec<Running> = (1..=4)
        .map(|number: i64| {
            let script = format!("echo {number} >> order");
            let by_option = number % 2 == 0;
            let options: &[&str] = if by_option { &["--fair"] } else { &[] };
            let rest = ["key", "--", "sh", "-c", &script];
            let mut command = run_on(&fleet.urls(), &[options, &rest].concat());
            if !by_option {
                command.env("QUORLOCK_FAIR", "1");
            }
            command.current_dir(marks.directory());
            let running = Running::start(command);
            wait_until("its places", || {
                let all = fleet.iter().all(|server| queued(server) == number);
                all.then_some(())
            });
            running
        })
        .collect();
    for server in fleet.iter() {
        Connection::to(server).call(&["DEL", "key"]);
    }
    for running in waiting {
        let outcome = running.finish();
        assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
    }
    let order = std::fs::read_to_string(marks.directory().join("order")).unwrap();
    assert_eq!(order, "1\n2\n3\n4\n");
    assert_empty(&fleet);
}

/// The first waiter has crashed, and the clock of the server was set back since. `status` would say that the lock is free.
#[test]
fn a_place_that_lasts_too_long_is_not_called_a_mark() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let place = format!("{}:{}", "0".repeat(61), 4_000_000_000_000_000_u64);
    Connection::to(&fleet[0]).order(&["SET", "key:quorlock-queue:{key}", &place]);
    let told = outcome(run_on(&fleet.urls(), &["--fair", "-n", "key", "true"]));
    assert_eq!(told.code(), 75, "{}", told.stderr);
    let is_helpful = told.stderr.contains(":quorlock-queue") && !told.stderr.contains("mark");
    assert!(is_helpful, "{}", told.stderr);
}

/// A round may take half of the lease. The distant waiter needs the far node, because the third one is down.
#[test]
fn a_waiter_that_is_too_far_away_lets_others_pass_and_says_why() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let near = fleet.urls();
    fleet[2].kill();
    let proxy = Proxy::start(fleet[1].address());
    proxy.switch_both(Link::Delay(Duration::from_millis(200)));
    let mut far = near.clone();
    far[1] = proxy.url();
    let run = |urls, wait| run_on(urls, &["--fair", "--ttl=500ms", wait, "key", "true"]);
    for server in &fleet[..2] {
        Connection::to(server).call(&["SET", "key", "somebody"]);
    }
    let distant = Running::start(run(&far, "-w7"));
    wait_until("its place", || (queued(&fleet[1]) == 1).then_some(()));
    for server in &fleet[..2] {
        Connection::to(server).call(&["DEL", "key"]);
    }
    for _ in 0..5 {
        let other = outcome(run(&near, "-w4"));
        assert_eq!(other.code(), 0, "{}", other.stderr);
    }
    let distant = distant.finish();
    assert_eq!(distant.code(), 69, "{}", distant.stderr);
    assert!(
        distant.stderr.contains("it answers too late"),
        "{}",
        distant.stderr
    );
}
