//! Locks whose parts are on different groups of nodes. The suite `conformance` has the tests that depend on the adapter.
#![allow(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "tests"
)]

use core::assert_matches;
use core::time::Duration;
use std::thread;
use std::time::Instant;

use futures_lite::future::{block_on, poll_once};
use quorlock_driver::{AcquireError, Client, Holder};
use quorlock_groups::MultiRequest;
use quorlock_tests::connection::Connection;
use quorlock_tests::deployment::deployed;
use quorlock_tests::servers::Fleet;

fn client(fleet: &Fleet) -> Client {
    let builder = deployed(quorlock_tokio::builder());
    builder.nodes(fleet.urls()).unwrap().build().unwrap()
}

#[test]
fn a_lock_that_has_lost_a_part_marks_no_part_as_done() {
    let fleets = [Fleet::start(1), Fleet::start(1)];
    let [eu, us] = fleets.each_ref().map(client);
    let short = us.lock("b").ttl(Duration::from_secs(1));
    let both = MultiRequest::new([eu.lock("a"), short.auto_extend(false)]);
    let guard = block_on(both.acquire()).unwrap();
    // the shorter lease decides
    assert!(guard.valid_until() <= Instant::now() + Duration::from_secs(1));
    block_on(guard.lost());
    block_on(guard.finish(Duration::from_hours(1)));
    assert_eq!(block_on(eu.inspect("a")).unwrap().holder, Holder::Free);
}

#[test]
fn a_loss_during_the_last_step_of_the_work_is_reported() {
    let fleets = [Fleet::start(1), Fleet::start(1)];
    let [eu, us] = fleets.each_ref().map(client);
    let short = us.lock("b").ttl(Duration::from_secs(1));
    let both = MultiRequest::new([eu.lock("a"), short.auto_extend(false)]);
    let guard = block_on(both.acquire()).unwrap();
    // the work does not yield, and goes on until another guard has the key
    let work = async { block_on(us.lock("b").acquire()).unwrap() };
    let lost = block_on(guard.run(work)).unwrap_err();
    assert_eq!(lost.keys.first(), "b");
}

#[test]
fn a_release_names_the_part_that_was_lost() {
    let fleets = [Fleet::start(1), Fleet::start(1)];
    let [eu, us] = fleets.each_ref().map(client);
    let both = || block_on(MultiRequest::new([eu.lock("a"), us.lock("b")]).acquire()).unwrap();
    assert_eq!(block_on(both().release()).lost, None);
    let guard = both();
    Connection::to(&fleets[1][0]).call(&["DEL", "b"]);
    let lost = block_on(guard.release()).lost.unwrap();
    assert_eq!(lost.keys.first(), "b");
}

#[test]
fn far_too_many_keys_are_refused_at_once() {
    let fleet = Fleet::start(1);
    let keys = (0..50_000).map(|id| format!("invoice-{id}"));
    let request = MultiRequest::new([client(&fleet).lock_all(keys)]);
    let began = Instant::now();
    let refused = block_on(request.try_acquire()).unwrap_err();
    let took = began.elapsed();
    assert!(refused.is_final());
    let words = refused.to_string();
    assert!(words.len() < 300, "the keys hide the reason");
    assert!(words.contains("` + 49992 more: 50000 keys are too many"));
    assert!(took < Duration::from_secs(2), "{took:?}");
}

/// A node that froze after its client had connected.
fn frozen() -> (Fleet, Client) {
    let fleet = Fleet::start(1);
    let client = client(&fleet);
    block_on(client.ready(Duration::from_secs(5))).unwrap();
    fleet[0].pause();
    (fleet, client)
}

/// A caller may pass the rest of its own timeout, which can be almost zero.
#[test]
fn a_part_on_frozen_nodes_is_refused_at_once_if_the_time_is_nearly_over() {
    let (_fleet, client) = frozen();
    let began = Instant::now();
    let request = MultiRequest::new([client.lock("a")]);
    block_on(request.acquire_within(Duration::from_nanos(1))).unwrap_err();
    let took = began.elapsed();
    assert!(took < Duration::from_secs(2), "{took:?}");
}

/// The first request has an open round, so the others never ask the node. They wait in its queue, or for its latch.
#[test]
fn a_request_behind_another_one_names_the_frozen_node() {
    let (_fleet, client) = frozen();
    let mut first = Box::pin(client.lock_all(["a", "b"]).acquire());
    assert!(block_on(poll_once(&mut first)).is_none());
    for keys in [["a", "b"], ["b", "c"]] {
        let request = MultiRequest::new([client.lock_all(keys)]);
        let refused = block_on(request.acquire_within(Duration::from_millis(1_500))).unwrap_err();
        let AcquireError::Unreachable { refusal } = refused else {
            panic!("{refused}")
        };
        assert_eq!(refusal.problems.len(), 1, "{refusal}");
    }
}

#[test]
fn a_request_that_waits_for_one_part_ends_if_the_client_of_another_is_closed() {
    let fleets = [Fleet::start(1), Fleet::start(1)];
    let [eu, us] = fleets.each_ref().map(client);
    let _held = block_on(client(&fleets[1]).lock("b").acquire()).unwrap();
    let both = MultiRequest::new([eu.lock("a"), us.lock("b")]);
    thread::scope(|scope| {
        scope.spawn(|| {
            thread::sleep(Duration::from_millis(500));
            block_on(eu.close(Duration::from_secs(1)));
        });
        let refused = block_on(both.acquire_within(Duration::from_secs(10))).unwrap_err();
        assert_matches!(refused, AcquireError::Closed, "{refused}");
    });
}
