//! Acquiring a lock: rounds and their votes, nodes that come and go, and several clients at once.

use core::assert_matches;

use quorlock_core::commands::{NextStep, NodeState, Operation, ServerInfo};
use quorlock_core::event::{AcquireFailure, Warning};
use quorlock_core::{
    AcquireRequest, Event, Fairness, Keys, Problem, RequestError, Ttl, TtlError, Wait,
};

use crate::support::told::{
    LEFT, asks_by, await_next_poll, connect, free, waiting, waiting_in, world, world_of,
};
use crate::support::{
    Command, Said, TTL, VALIDITY, World, acquired, at, config, failed, failure, held, millis, node,
    nodes,
};

#[test]
fn won_at_the_quorum_without_waiting_for_the_slowest() {
    let mut world = World::new(5);
    world.acquire(Wait::Try);
    let command = world.command(Operation::Acquire);
    assert_eq!(command.to, nodes(&[0, 1, 2, 3, 4]));
    world.now = at(10);
    for index in [4, 1] {
        world.answer(index, &command, Said::Done);
        world.no_event();
    }
    world.answer(2, &command, Said::Done);
    let acquired = acquired(world.event());
    assert_eq!(
        acquired.valid_until,
        at(VALIDITY),
        "validity counts from the start of the round"
    );
    assert_eq!(acquired.granted, nodes(&[1, 2, 4]));
    assert_eq!(
        (acquired.rounds, acquired.user_data, acquired.waited),
        (1, 7, millis(10))
    );
}

#[test]
fn granted_too_late_is_not_granted() {
    for (time, granted) in [
        (VALIDITY - 1, true),
        (VALIDITY, false),
        (VALIDITY + 1, false),
    ] {
        let mut world = World::new(1);
        world.acquire(Wait::Try);
        let command = world.command(Operation::Acquire);
        // the client reads the reply before its timer fires
        world.now = at(time);
        world.answer(0, &command, Said::Done);
        let event = world.event();
        assert_eq!(
            matches!(event, Event::Acquired(_)),
            granted,
            "{time} ms: {event:?}"
        );
        if !granted {
            assert_eq!(failure(event).reason, AcquireFailure::Deadline);
            assert_eq!(world.command(Operation::Release).to, nodes(&[0]));
        }
    }
}

#[test]
fn lost_as_soon_as_no_quorum_is_left_and_released_where_it_may_be_held() {
    let mut world = World::new(5);
    world.acquire(Wait::Try);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, Said::Done);
    world.answer(1, &command, held(300));
    world.answer(2, &command, held(500));
    world.no_event();
    world.answer(3, &command, held(100));
    // node 4 has not answered, so it also gets the release, after its acquire
    let release = world.command(Operation::Release);
    assert_eq!((release.to, release.owner), (nodes(&[0, 4]), command.owner));
    let failed = failure(world.event());
    // node 0 has granted and node 4 still may, so one of the other three must become free, after 100 ms
    assert_eq!(
        failed.reason,
        AcquireFailure::Contended {
            free_in: Some(millis(100))
        }
    );
    assert_eq!(
        failed.problems[0],
        (node(1), Problem::Held(Some(millis(300))))
    );
    assert_eq!(failed.problems.len(), 3, "node 4 was not waited for");
    // its late grant changes nothing
    world.answer(4, &command, Said::Done);
    world.no_event();
    world.no_command();
}

#[test]
fn a_tie_ends_as_contended_at_the_deadline() {
    let mut world = World::new(2);
    world.acquire(Wait::Until(at(700)));
    let mut rounds = 0;
    for _ in 0..1_000 {
        if world.now >= at(700) {
            break;
        }
        while let Some(command) = world.poll_command() {
            if command.operation() == Operation::Acquire {
                rounds += 1;
                world.answer(0, &command, Said::Done);
                world.answer(1, &command, Said::HeldByOther(None));
            } else {
                world.answer(0, &command, Said::Done);
            }
        }
        world.run_to(700);
    }
    assert!(rounds > 3, "{rounds} rounds");
    let failed = failure(world.event());
    assert_eq!(failed.reason, AcquireFailure::Contended { free_in: None });
    assert_eq!(world.now, at(700));
    world.no_command();
    assert_eq!(world.set.poll_timeout(), None);
}

#[test]
fn each_round_has_a_fresh_owner_and_old_replies_do_not_count() {
    let mut world = World::new(3);
    world.acquire(Wait::Forever);
    let first = world.command(Operation::Acquire);
    for index in 0..2 {
        world.answer(index, &first, held(900));
    }
    world.command(Operation::Release);
    world.run_to(400);
    let second = world.command(Operation::Acquire);
    assert_ne!(first.owner, second.owner);
    world.answer(0, &second, Said::Done);
    world.answer(2, &first, Said::Done);
    world.no_event();
    world.answer(1, &second, Said::Done);
    assert_eq!(acquired(world.event()).owner, second.owner);
}

#[test]
fn acquire_fails_at_its_deadline_if_no_node_answers() {
    let mut world = World::new(5);
    world.acquire(Wait::Until(at(450)));
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, Said::Done);
    world.run_to(450);
    let failed = failure(world.event());
    assert_eq!(
        (failed.reason, world.now),
        (AcquireFailure::Unreachable, at(450))
    );
    assert_eq!(world.command(Operation::Release).to, command.to);
}

#[test]
fn a_round_takes_half_of_the_lease_but_no_longer_than_the_round_timeout() {
    for (ttl, ends) in [(4_000, 2_000), (60_000, 5_000)] {
        let mut world = World::new(1);
        let request = AcquireRequest {
            ttl: Ttl::from_millis(ttl),
            ..World::request(Wait::Try)
        };
        world.set.acquire(world.now, request).unwrap();
        world.command(Operation::Acquire);
        world.run_to(ends - 1);
        world.no_event();
        world.run_to(ends);
        assert_eq!(failure(world.event()).reason, AcquireFailure::Unreachable);
    }
}

#[test]
fn acquire_fails_at_once_if_waiting_can_not_help() {
    let mut world = World::new(3);
    world.acquire(Wait::Forever);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, failed("WRONGTYPE Operation against a key"));
    world.answer(1, &command, failed("LOADING"));
    // without the node that rejected, a quorum is still possible: only the round is lost
    world.no_event();
    world.command(Operation::Release);
    world.run_to(400);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, failed("WRONGTYPE Operation against a key"));
    world.answer(2, &command, failed("NOPERM this user"));
    let failed = failure(world.event());
    assert_eq!(failed.reason, AcquireFailure::Rejected);
    assert!(failed.problems[0].1.to_string().starts_with("WRONGTYPE"));
}

#[test]
fn noscript_is_answered_with_the_text_once() {
    let mut world = World::new(1);
    world.acquire(Wait::Try);
    let digest = world.command(Operation::Acquire);
    assert!(!digest.use_eval);
    world.answer(0, &digest, failed("NOSCRIPT No matching script."));
    let text = world.command(Operation::Acquire);
    assert!(text.use_eval);
    assert_eq!(text.owner, digest.owner);
    world.answer(0, &text, failed("NOSCRIPT No matching script."));
    assert_eq!(failure(world.event()).reason, AcquireFailure::Unreachable);
}

#[test]
fn noscript_after_the_round_does_not_send_the_acquire_behind_its_release() {
    let mut world = World::new(1);
    let lock = world.acquire(Wait::Try);
    let command = world.command(Operation::Acquire);
    world.set.cancel(world.now, lock);
    world.command(Operation::Release);
    world.answer(0, &command, failed("NOSCRIPT No matching script."));
    world.no_command();
}

#[test]
fn a_wait_ends_when_a_quorum_can_be_free() {
    let mut world = World::new(3);
    world.acquire(Wait::Forever);
    // after ten lost rounds, the waiter would normally pause for 100 to 200 ms
    for _ in 0..10 {
        let command = next_acquire(&mut world);
        for (index, left) in [50, 20, 50].into_iter().enumerate() {
            world.answer(index, &command, held(left));
        }
    }
    world.command(Operation::Release);
    // The round is lost before node 2 answers, so one free node would be enough. The waiter adds 2 ms, and up to 5 ms of jitter.
    let pause = world.set.poll_timeout().unwrap().duration_since(world.now);
    assert!((millis(22)..=millis(27)).contains(&pause), "{pause:?}");
}

#[test]
fn invalid_requests_are_refused_before_a_command_is_sent() {
    let mut world = World::new(1);
    let ttl = |length| Ttl::new(millis(length)).unwrap();
    let mut refused = |request| world.set.acquire(at(0), request).unwrap_err();
    assert_eq!(
        refused(AcquireRequest::new("", ttl(1_000))),
        RequestError::EmptyKey
    );
    let long = vec![b'k'; 4_097];
    let too_long = RequestError::KeyTooLong {
        len: 4_097,
        max: 4_096,
    };
    assert_eq!(refused(AcquireRequest::new(long, ttl(1_000))), too_long);
    assert_matches!(
        refused(AcquireRequest::new("k", ttl(2))),
        RequestError::Ttl(TtlError::WithinDrift { .. })
    );
    world.no_command();
    for longest in [vec![b'k'; 4_096], vec![b'k']] {
        let request = AcquireRequest::new(longest, ttl(3));
        world.set.acquire(at(0), request).unwrap();
    }
}

#[test]
fn a_reply_to_a_lost_round_does_not_count_for_the_next_round() {
    let mut world = World::new(3);
    let lock = world.acquire(Wait::Until(at(10_000)));
    let lost = world.command(Operation::Acquire);
    world.answer(0, &lost, held(50));
    world.answer(1, &lost, held(50));
    world.command(Operation::Release);
    world.now = world.set.poll_timeout().unwrap();
    world.set.handle_timeout(world.now);
    let won = world.command(Operation::Acquire);
    world.answer(0, &won, Said::Done);
    world.answer(1, &won, Said::Done);
    acquired(world.event());
    world.answer(2, &lost, held(50));
    world.set.release(world.now, lock).unwrap();
    // node 2 may still grant the round that won
    assert_eq!(world.command(Operation::Release).to, nodes(&[0, 1, 2]));
}

#[test]
fn an_acquire_that_was_not_executed_is_not_released() {
    for (error, to) in [
        ("WRONGTYPE Operation against a key", &[2][..]),
        ("OOM command not allowed", &[0, 2]),
    ] {
        let mut world = World::new(3);
        world.acquire(Wait::Try);
        let command = world.command(Operation::Acquire);
        world.answer(0, &command, failed(error));
        world.answer(1, &command, held(50));
        assert_eq!(world.command(Operation::Release).to, nodes(to), "{error}");
    }
}

/// The failure if the deadline comes `age` ms after the start of a second round without replies. Nodes refused the first round.
fn failed_at(age: u64) -> AcquireFailure {
    let ask = |wait| {
        let mut world = World::new(1);
        let ttl = Ttl::from_millis(10_000);
        let request = AcquireRequest {
            wait,
            ..AcquireRequest::new("key", ttl)
        };
        world.set.acquire(at(0), request).unwrap();
        let command = world.command(Operation::Acquire);
        world.answer(0, &command, held(500));
        let due = world.set.poll_timeout().unwrap();
        world.now = due;
        world.set.handle_timeout(due);
        world.command(Operation::Acquire);
        world
    };
    let began = ask(Wait::Forever).now;
    let deadline = began + millis(age);
    let mut world = ask(Wait::Until(deadline));
    assert_eq!(world.now, began);
    world.now = deadline;
    world.set.handle_timeout(deadline);
    failure(world.event()).reason
}

#[test]
fn a_new_round_without_replies_does_not_hide_why_the_last_one_failed() {
    let contended = |reason| matches!(reason, AcquireFailure::Contended { .. });
    assert!(contended(failed_at(999)));
    // from then on the nodes count as silent
    assert_eq!(failed_at(1_000), AcquireFailure::Unreachable);
}

/// The waiter spends its time behind another lock of its client.
#[test]
fn a_first_round_just_before_the_deadline_does_not_blame_the_nodes() {
    let failed_after_turn_at = |turn| {
        let mut world = World::new(1);
        let holder = world.hold();
        world.acquire(Wait::Until(at(100)));
        world.run_to(turn);
        world.set.cancel(world.now, holder);
        world.command(Operation::HandOver);
        world.run_to(100);
        let failed = failure(world.event());
        (failed.reason, failed.problems)
    };
    assert_eq!(failed_after_turn_at(99), (AcquireFailure::Deadline, vec![]));
    let silent = vec![(node(0), Problem::Silent)];
    assert_eq!(
        failed_after_turn_at(1),
        (AcquireFailure::Unreachable, silent)
    );
}

/// The next event must be a failure that names the outage of the only node.
fn assert_node_was_down(world: &mut World) {
    let failed = failure(world.event());
    assert_eq!(failed.reason, AcquireFailure::Unreachable);
    let gone = Problem::Disconnected("gone".into());
    assert_eq!(failed.problems, [(node(0), gone)]);
}

/// Only the first waiter asks the nodes. The others have no time left when it gives up.
#[test]
fn all_waiters_of_a_key_name_the_node_that_is_down() {
    let mut world = World::new(1);
    world.down(0);
    for _ in 0..3 {
        world.acquire(Wait::Until(at(100)));
    }
    world.now = at(100);
    for _ in 0..3 {
        world.set.handle_timeout(world.now);
        assert_node_was_down(&mut world);
    }
}

/// The third waiter gives up before the second one has begun its first round.
#[test]
fn a_waiter_behind_a_front_without_a_round_names_the_node_that_is_down() {
    let mut world = World::new(1);
    world.down(0);
    for deadline in [50, 1_000, 55] {
        world.acquire(Wait::Until(at(deadline)));
    }
    world.now = at(60);
    world.set.handle_timeout(world.now);
    assert_node_was_down(&mut world);
    assert_node_was_down(&mut world);
}

/// The only round so far has taken 400 ms, and the second waiter has 300 ms left when the first one gives up.
#[test]
fn one_slow_round_does_not_cost_the_next_waiter_its_turn() {
    let mut world = World::new(1);
    world.acquire(Wait::Until(at(401)));
    world.acquire(Wait::Until(at(701)));
    let slow = world.command(Operation::Acquire);
    world.now = at(400);
    world.answer(0, &slow, held(5_000));
    world.run_to(402);
    failure(world.event());
    world.command(Operation::Acquire);
}

/// The node is back just before the deadline. The error must not name its refusal from before the outage.
#[test]
fn a_waiter_names_an_outage_that_has_just_ended() {
    let mut world = World::new(1);
    world.acquire(Wait::Until(at(500)));
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, held(50));
    world.down(0);
    // a round without nodes
    world.now = at(400);
    world.set.handle_timeout(world.now);
    world.ready(0);
    world.now = at(500);
    world.set.handle_timeout(world.now);
    assert_node_was_down(&mut world);
}

#[test]
fn locks_are_limited_and_so_are_releases_on_their_way() {
    let mut config = config(1);
    config.limits.locks = 2;
    config.limits.in_flight = 4;
    let mut world = World::with(&config);
    let full = Err(RequestError::TooManyLocks { limit: 2 });
    let mut held = vec![world.hold(), world.hold()];
    assert_eq!(
        world.set.acquire(world.now, World::request(Wait::Try)),
        full
    );
    let mut releases = Vec::new();
    for _ in 0..5 {
        world.set.cancel(world.now, held.remove(0));
        releases.push(world.command(Operation::Release));
        held.push(world.hold());
    }
    for lock in held {
        world.set.cancel(world.now, lock);
    }
    assert_eq!(
        world.set.acquire(world.now, World::request(Wait::Try)),
        full,
        "seven releases"
    );
    for release in releases {
        world.answer(0, &release, Said::Done);
    }
    while world.poll_command().is_some() {}
    world.hold();
}

/// The timeout for connecting is not the timeout for replies.
#[test]
fn a_round_is_not_bounded_by_the_time_to_connect() {
    let mut config = config(3);
    config.timing.connect_timeout = millis(50);
    let mut world = World::with(&config);
    world.acquire(Wait::Try);
    let a = world.command(Operation::Acquire);
    world.run_to(100);
    for n in 0..3 {
        world.answer(n, &a, Said::Done);
    }
    assert_matches!(world.event(), Event::Acquired(_));
}

#[test]
fn the_first_vote_of_a_node_stands() {
    for first in [held(500), failed("LOADING"), Said::ConnectionLost] {
        let mut world = World::new(3);
        world.acquire(Wait::Try);
        let command = world.command(Operation::Acquire);
        world.answer(0, &command, first.clone());
        world.answer(0, &command, Said::Done);
        world.answer(1, &command, Said::Done);
        world.no_event();
        world.answer(2, &command, Said::Done);
        let granted = acquired(world.event()).granted;
        assert_eq!(granted, nodes(&[1, 2]), "{first:?}");
    }
}

#[test]
fn a_failure_names_what_a_node_said_before_it_reconnected() {
    let mut world = World::new(1);
    world.acquire(Wait::Until(at(200)));
    let command = world.command(Operation::Acquire);
    let words = "READONLY You can't write against a read only replica.";
    world.answer(0, &command, failed(words));
    world.down(0);
    // a round without nodes
    world.now = at(100);
    world.set.handle_timeout(world.now);
    world.ready(0);
    world.now = at(200);
    world.set.handle_timeout(world.now);
    let failed = failure(world.event());
    assert_eq!(failed.problems.len(), 1);
    assert_eq!(failed.problems[0].1.to_string(), words);
}

// --- Nodes that come, go and fall silent ---

#[test]
fn without_a_quorum_of_connections_no_acquire_is_sent() {
    let mut world = World::new(3);
    world.down(0);
    world.down(2);
    world.acquire(Wait::Try);
    // asking only node 1 would leave a key
    world.no_command();
    let failed = failure(world.event());
    assert_eq!(failed.reason, AcquireFailure::Unreachable);
    assert_eq!(
        failed.problems[1],
        (node(2), Problem::Disconnected("gone".into()))
    );
}

/// The first node is back, but the client does not ask it, because one node is no quorum.
#[test]
fn an_error_does_not_name_a_node_that_waits_for_the_others() {
    let mut world = World::unconnected(&config(3));
    world.down(0);
    world.down(1);
    let mut request = World::request(Wait::Until(at(3_000)));
    request.ttl = Ttl::from_millis(10_000);
    world.set.acquire(world.now, request).unwrap();
    world.run_to(100);
    world.ready(0);
    for now in 101..=3_001 {
        world.run_to(now);
        world.no_command();
    }
    let problems = failure(world.event()).problems;
    let named: Vec<_> = problems.iter().map(|(node, _)| node.index()).collect();
    assert_eq!(named, [1, 2]);
}

#[test]
fn a_node_joins_a_round_whose_other_nodes_have_stalled() {
    let mut world = World::unconnected(&config(3));
    world.ready(0);
    world.ready(1);
    world.acquire(Wait::Try);
    let first = world.command(Operation::Acquire);
    for index in 0..2 {
        world
            .set
            .handle_node(world.now, node(index), NodeState::Stalled);
    }
    world.ready(2);
    let second = world.command(Operation::Acquire);
    world.answer(0, &first, Said::Done);
    world.answer(2, &second, Said::Done);
    acquired(world.event());
}

#[test]
fn a_node_that_has_refused_is_not_asked_again_when_another_one_connects() {
    let mut world = World::unconnected(&config(3));
    world.ready(0);
    world.ready(1);
    world.acquire(Wait::Try);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, Said::Overloaded);
    world.ready(2);
    assert_eq!(world.command(Operation::Acquire).to, nodes(&[2]));
}

#[test]
fn the_first_round_waits_for_nodes_that_are_being_connected() {
    let mut world = World::unconnected(&config(3));
    world.acquire(Wait::Try);
    world.no_command();
    world.now = at(20);
    world.ready(1);
    world.down(0);
    world.no_command();
    world.no_event();
    world.ready(2);
    let command = world.command(Operation::Acquire);
    assert_eq!(command.to, nodes(&[1, 2]));
    world.answer_all(&command, &Said::Done);
    let acquired = acquired(world.event());
    assert_eq!(
        acquired.valid_until,
        at(VALIDITY),
        "the time of connecting counts"
    );
}

#[test]
fn a_new_connection_ends_the_pause_of_a_starved_acquisition() {
    let mut world = World::new(1);
    world.down(0);
    world.acquire(Wait::Forever);
    world.no_event();
    world.run_to(5_000);
    assert_eq!(world.now, at(5_000));
    world.no_command();
    world.ready(0);
    world.set.handle_timeout(world.now);
    world.command(Operation::Acquire);
}

#[test]
fn a_new_connection_does_not_end_the_pause_after_a_refusal() {
    let mut world = World::new(3);
    world.down(2);
    world.acquire(Wait::Forever);
    let command = world.command(Operation::Acquire);
    // an old key: a competing client would have a whole lease left
    world.answer(0, &command, held(500));
    assert_eq!(world.command(Operation::Release).to, nodes(&[1]));
    world.ready(2);
    world.set.handle_timeout(world.now);
    world.no_command();
}

#[test]
fn an_unchanged_node_is_reported_once() {
    let mut world = World::new(1);
    world.ready(0);
    assert_eq!(world.poll_event(), None);
    world.down(0);
    assert_matches!(world.poll_event(), Some(Event::Node(_)));
    world.down(0);
    assert_eq!(world.poll_event(), None);
}

#[test]
fn a_node_that_comes_while_a_round_is_pending_takes_part_in_it_once() {
    let mut world = World::new(3);
    world.down(2);
    world.acquire(Wait::Try);
    let first = world.command(Operation::Acquire);
    world.answer(0, &first, Said::Done);
    world.ready(2);
    let late = world.command(Operation::Acquire);
    assert_eq!((late.to, late.owner), (nodes(&[2]), first.owner));
    world.down(2);
    world.answer(2, &late, Said::ConnectionLost);
    world.ready(2);
    world.no_command();
    world.answer(1, &first, held(100));
    assert_matches!(world.event(), Event::AcquireFailed(_));
    assert_eq!(world.command(Operation::Release).to, nodes(&[0, 2]));
}

/// Waiters that try again must not fill the client with releases while one node does not answer.
#[test]
fn waiters_do_not_pile_up_releases_on_a_silent_node() {
    let mut config = config(3);
    // the client refuses new locks from 24 pending releases on
    (config.limits.locks, config.limits.in_flight) = (20, 4);
    let mut world = World::with(&config);
    for _ in 0..5 {
        world.acquire(Wait::Forever);
    }
    // node 0 does not answer, and nodes 1 and 2 refuse
    for t in 1..1_000 {
        world.now = at(t);
        if world.set.poll_timeout().is_some_and(|d| d <= world.now) {
            world.set.handle_timeout(world.now);
        }
        while let Some(c) = world.poll_command() {
            for n in c.to {
                if n.index() > 0 {
                    world.answer(
                        n.index(),
                        &c,
                        if c.operation() == Operation::Release {
                            Said::Done
                        } else {
                            held(5_000)
                        },
                    );
                }
            }
        }
    }
    let r = world.set.acquire(world.now, World::request(Wait::Try));
    assert!(r.is_ok(), "{r:?} with 5 locks of 20");
}

/// Found by the fuzz target `machine`: the caller chooses the reason of a cancelled command.
#[test]
fn no_release_is_sent_to_a_node_that_is_down() {
    let mut world = World::new(3);
    let lock = world.acquire(Wait::Try);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, Said::Done);
    world.answer(1, &command, Said::Done);
    acquired(world.event());
    let silent = NodeState::Down(Problem::Silent);
    world.set.handle_node(world.now, node(2), silent);
    world.set.handle_answer(
        world.now,
        node(2),
        command.id,
        Said::ConnectionLost.to(command.operation()),
    );
    world.set.release(world.now, lock).unwrap();
    assert_eq!(world.command(Operation::Release).to, nodes(&[0, 1]));
}

// --- Several clients ---

/// The round trip to a node, in ms.
const ROUND_TRIP: u64 = 1;

/// The longest time until a split round continues: three round trips, and a pause.
const SOON: u64 = 10 * ROUND_TRIP;

fn handed_over() -> Said {
    Said::HandedOver(Box::new((Said::Done, Said::Done)))
}

/// A round on three nodes. Node 2 does not answer, and another client has one of the other nodes.
fn split(ours: usize, theirs: usize, wait: Wait) -> (World, Command) {
    let mut world = World::new(3);
    world.acquire(wait);
    let command = world.command(Operation::Acquire);
    world.run_to(ROUND_TRIP);
    world.answer(ours, &command, Said::Done);
    world.answer(theirs, &command, held(TTL));
    world.no_command();
    (world, command)
}

#[test]
fn the_client_that_has_the_first_node_keeps_it_and_asks_again() {
    let (mut world, first) = split(0, 1, Wait::Try);
    let again = loop {
        world.run_to(SOON);
        if let Some(command) = world.next_command() {
            break command;
        }
        assert!(world.now < at(SOON), "it waits for a silent node");
    };
    assert_eq!(
        (again.operation(), again.from),
        (Operation::HandOver, Some(first.owner))
    );
    assert_eq!(again.to, nodes(&[0, 2]));
    let other = world.command(Operation::Acquire);
    assert_eq!((other.to, other.owner), (nodes(&[1]), again.owner));
    world.answer(0, &again, handed_over());
    world.answer(1, &other, Said::Done);
    let acquired = acquired(world.event());
    assert_eq!(
        (acquired.owner, acquired.granted),
        (again.owner, nodes(&[0, 1]))
    );
}

/// The deadline comes before the nodes have answered the second round.
#[test]
fn a_waiter_that_keeps_its_grants_reports_the_rival_at_its_deadline() {
    let (mut world, _) = split(0, 1, Wait::Until(at(SOON)));
    world.run_to(SOON);
    world.command(Operation::HandOver);
    world.run_to(SOON);
    let reason = failure(world.event()).reason;
    assert_matches!(reason, AcquireFailure::Contended { .. });
}

#[test]
fn the_other_client_yields() {
    let (mut world, _) = split(1, 0, Wait::Try);
    while world.now < at(SOON) {
        world.run_to(SOON);
        if let Some(command) = world.next_command() {
            assert_eq!(
                (command.operation(), command.to),
                (Operation::Release, nodes(&[1, 2]))
            );
            let reason = failure(world.event()).reason;
            assert_matches!(reason, AcquireFailure::Contended { .. });
            return;
        }
    }
    panic!("it waits for a silent node");
}

#[test]
fn a_split_vote_does_not_wait_for_a_node_that_was_silent_in_an_earlier_round() {
    // how long ago the earlier round was, whether the third node has answered it since, whether the client waits
    for (ago, has_answered, waits) in [(50, false, false), (50, true, true), (5, false, true)] {
        let mut world = World::new(3);
        world.acquire_key("other", Wait::Try);
        let earlier = world.command(Operation::Acquire);
        world.answer(0, &earlier, Said::Done);
        world.answer(1, &earlier, Said::Done);
        acquired(world.event());
        world.run_to(ago);
        if has_answered {
            world.answer(2, &earlier, Said::Done);
        }
        world.acquire(Wait::Try);
        let command = world.command(Operation::Acquire);
        world.answer(0, &command, held(TTL));
        world.answer(1, &command, Said::Done);
        assert_eq!(
            world.next_command().is_none(),
            waits,
            "{ago} ms, {has_answered}"
        );
    }
}

#[test]
fn a_rival_that_never_yields_is_left_alone_after_eight_rounds() {
    let (mut world, _) = split(0, 1, Wait::Try);
    let mut rounds = 1;
    while world.now < at(TTL) {
        world.run_to(TTL);
        world.now += millis(ROUND_TRIP);
        while let Some(command) = world.next_command() {
            match command.operation() {
                Operation::HandOver => world.answer(0, &command, handed_over()),
                Operation::Acquire => {
                    rounds += 1;
                    world.answer(1, &command, held(TTL));
                }
                _ => {
                    assert_eq!(rounds, 9);
                    failure(world.event());
                    return;
                }
            }
        }
    }
    panic!("{rounds} rounds, and no end");
}

#[test]
fn votes_are_asked_for_again_as_soon_as_the_rival_has_released_its_own() {
    let mut world = waiting(3);
    free(&mut world, 0);
    free(&mut world, 1);
    world.set.handle_timeout(world.now);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, Said::Done);
    world.answer(1, &command, held(TTL));
    world.answer(2, &command, held(TTL));
    world.no_command();
    free(&mut world, 1);
    assert_eq!(world.command(Operation::HandOver).to, nodes(&[0]));
}

/// A waiter that three nodes have refused twice. The holder seems to renew its lease.
fn waiting_for_a_renewed_lease() -> World {
    waiting_with(World::request(Wait::Forever))
}

fn waiting_with(request: AcquireRequest) -> World {
    let mut world = world(3);
    world.set.acquire(world.now, request).unwrap();
    for _ in 0..2 {
        let command = loop {
            let command = world.next_command().unwrap();
            if command.operation() == Operation::Acquire {
                break command;
            }
        };
        for index in 0..3 {
            // the holder has renewed its lease: more than two thirds are left
            world.answer(index, &command, held(TTL * 8 / 10));
        }
    }
    while world.next_command().is_some() {}
    world
}

#[test]
fn a_waiter_asks_again_while_the_last_known_lease_runs() {
    let mut world = waiting_for_a_renewed_lease();
    assert!(asks_by(&mut world, TTL * 8 / 10 * 3 / 4));
    // no more requests if nobody renews the lease
    let mut world = waiting(3);
    await_next_poll(&mut world);
    assert!(!asks_by(&mut world, LEFT));
}

#[test]
fn the_holder_of_a_deleted_key_has_time_to_notice() {
    waits_for_the_former_holder(World::request(Wait::Forever));
}

#[test]
fn a_fair_waiter_gives_the_holder_of_a_deleted_key_time() {
    waits_for_the_former_holder(AcquireRequest {
        fairness: Some(Fairness::QUEUE),
        ..World::request(Wait::Forever)
    });
}

#[test]
fn a_waiter_for_several_keys_gives_the_holder_of_a_deleted_key_time() {
    waits_for_the_former_holder(AcquireRequest {
        keys: Keys::new(["key", "other"]).unwrap(),
        ..World::request(Wait::Forever)
    });
}

fn waits_for_the_former_holder(request: AcquireRequest) {
    let has_several_keys = request.keys.are_several();
    let mut world = waiting_with(request);
    assert!(asks_by(&mut world, TTL));
    let command = world.last.clone().unwrap();
    let found = world.now;
    world.answer_all(&command, &Said::Done);
    let acquired = loop {
        match world.poll_event() {
            Some(Event::Acquired(acquired)) => break acquired,
            _ => world.run_to(3 * TTL),
        }
        while let Some(command) = world.next_command() {
            if command.operation() == Operation::HandOver {
                world.answer_all(&command, &handed_over());
                continue;
            }
            assert!(
                has_several_keys,
                "only several keys need a release to keep their votes"
            );
            if command.operation() == Operation::Release {
                for node in command.to {
                    free(&mut world, node.index());
                }
            }
            world.answer_all(&command, &Said::Done);
        }
        assert!(world.now < at(3 * TTL));
    };
    // a third of the longest lease that may have so much time left
    let renewal = millis(TTL * 8 / 10 / 2);
    assert!(world.now > found + renewal && world.now < found + renewal * 2);
    assert!(
        acquired.valid_until > world.now + millis(TTL * 9 / 10),
        "a whole lease"
    );
}

/// The single try reuses the subscription of an earlier waiter. Its token is too low, so it needs a second round.
#[test]
fn a_single_try_fails_if_it_finds_a_deleted_key() {
    let mut world = waiting_with(World::request(Wait::Until(at(10))));
    world.run_to(10);
    failure(world.event());
    world.acquire(Wait::Try);
    for answers in [
        [held(TTL / 2), Said::TokenTooLow(1), Said::TokenTooLow(1)],
        [Said::Done, Said::Done, held(TTL / 2)],
    ] {
        let mut commands = core::iter::from_fn(|| world.next_command());
        let acquire = commands
            .find(|it| it.operation() == Operation::Acquire)
            .unwrap();
        for (index, answer) in answers.into_iter().enumerate() {
            world.answer(index, &acquire, answer);
        }
    }
    let failed = failure(world.event());
    let (reason, problems) = (failed.reason, failed.problems);
    // the former holder notices the loss only at its next renewal, so the lock is not free before that
    let is_later = |it| it >= millis(TTL / 4);
    assert_matches!(reason, AcquireFailure::Contended { free_in } if free_in.is_some_and(is_later));
    assert!(
        problems.contains(&(node(0), Problem::KeyDeleted)),
        "{problems:?}"
    );
    assert_eq!(world.command(Operation::Release).to, nodes(&[0, 1, 2]));
}

#[test]
fn a_waiter_reports_a_key_that_it_finds_deleted_just_before_its_deadline() {
    let deadline = TTL * 7 / 10;
    let mut world = waiting_with(World::request(Wait::Until(at(deadline))));
    world.now = at(deadline - 10);
    world.set.handle_timeout(world.now);
    let command = world.command(Operation::Acquire);
    world.answer_all(&command, &Said::Done);
    world.run_to(deadline);
    let problems = failure(world.event()).problems;
    assert_eq!(
        problems,
        [0, 1, 2].map(|it| (node(it), Problem::KeyDeleted))
    );
}

/// If the waiter released its grants, other waiters would think that the holder had released the lock, and would take it at once.
#[test]
fn a_waiter_that_finds_a_deleted_key_waits_for_a_late_node() {
    // just after a renewal, the holder looks like a rival
    for (left, is_frozen) in [(TTL * 8 / 10, false), (TTL, false), (TTL * 8 / 10, true)] {
        let mut world = waiting_for_a_renewed_lease();
        assert!(asks_by(&mut world, TTL));
        let command = world.last.clone().unwrap();
        let asked = world.now;
        let pass = |world: &mut World, span| {
            world.now = asked + millis(span);
            world.set.handle_timeout(world.now);
        };
        world.answer(0, &command, held(left));
        pass(&mut world, 20);
        world.answer(1, &command, Said::Done);
        world.no_command();
        if !is_frozen {
            world.answer(2, &command, Said::Done);
        }
        pass(&mut world, 400);
        // a round that has won keeps its grants by a handover
        world.command(if is_frozen {
            Operation::Release
        } else {
            Operation::HandOver
        });
        world.no_event();
    }
}

/// No client renews the mark of a finished job. If an operator deletes it, the waiter gets the lock within 5 s.
#[test]
fn a_waiter_gets_the_lock_after_a_job_mark_is_deleted() {
    let day = held(24 * 3_600_000);
    // the waiter may have seen the job run
    for first in [day.clone(), held(9_000)] {
        let mut world = waiter_of_one_node(&first);
        answer_next_round(&mut world, day.clone());
        // an operator deletes the mark
        answer_next_round(&mut world, Said::Done);
        assert_matches!(world.event(), Event::Acquired(_));
    }
}

/// The client passes a grant on only when the replicas have confirmed it. A later refusal may come first.
#[test]
fn the_late_grant_of_an_earlier_round_is_no_deleted_key() {
    let mut world = waiting(1);
    free(&mut world, 0);
    let first = world.command(Operation::Acquire);
    world.run_to(TTL * 3 / 4);
    world.command(Operation::Release);
    assert!(asks_by(&mut world, TTL * 3 / 4));
    let second = world.last.clone().unwrap();
    world.answer(0, &second, held(TTL));
    world.answer(0, &first, Said::Done);
    free(&mut world, 0);
    assert!(asks_by(&mut world, TTL));
    let third = world.last.clone().unwrap();
    world.answer(0, &third, Said::Done);
    acquired(world.event());
}

/// The holder may have released the key while the connection was broken. The new connection can't carry messages.
#[test]
fn a_key_that_is_gone_after_the_end_of_a_subscription_is_no_deleted_key() {
    let mut world = waiter_of_one_node(&held(9_000));
    world.down(0);
    world.ready(0);
    world.no_event();
    answer_next_round(&mut world, Said::Done);
    acquired(world.event());
}

#[test]
fn an_error_in_between_does_not_hide_a_deleted_key() {
    let mut world = waiter_of_one_node(&held(9_000));
    answer_next_round(&mut world, Said::DeadlinePassed);
    answer_next_round(&mut world, Said::Done);
    world.no_event();
}

/// The waiter sees the holder while it still has to release a lost round. It waits for one renewal of that holder, and no longer.
#[test]
fn a_pending_release_does_not_hide_a_deleted_key() {
    let mut world = waiter_of_one_node(&held(9_000));
    free(&mut world, 0);
    let lost = next_acquire(&mut world);
    world.answer(0, &lost, failed("ERR upstream timed out"));
    let release = world.command(Operation::Release);
    let refused = next_acquire(&mut world);
    world.answer(0, &release, failed("BUSY a script is running"));
    world.answer(0, &refused, held(9_000));
    let granted = next_acquire(&mut world);
    world.answer(0, &granted, Said::Done);
    let found = world.now;
    let waited = (0..1_000).map(|step| millis(step * 10)).find(|waited| {
        world.now = found + *waited;
        world.set.handle_timeout(world.now);
        if let Some(handover) = world.next_command() {
            world.answer(0, &handover, handed_over());
        }
        matches!(world.poll_event(), Some(Event::Acquired(_)))
    });
    let expected = millis(4_500)..millis(6_000);
    assert!(
        waited.is_some_and(|it| expected.contains(&it)),
        "{waited:?}"
    );
}

/// Node 0 has lost the key, and the holder repairs it. Then the holder releases the lock, and node 2 is slow.
#[test]
fn a_key_that_is_back_no_longer_counts_as_deleted() {
    let mut world = waiting_for_a_renewed_lease();
    for first in [Said::Done, held(TTL * 8 / 10)] {
        let command = next_acquire(&mut world);
        world.answer(1, &command, held(TTL * 8 / 10));
        world.answer(0, &command, first);
        world.answer(2, &command, held(TTL * 8 / 10));
        (0..3).for_each(|index| free(&mut world, index));
    }
    let command = next_acquire(&mut world);
    world.answer(0, &command, Said::Done);
    world.answer(1, &command, Said::Done);
    acquired(world.event());
}

/// Lets time pass until the waiter asks again. Its releases find no key meanwhile.
fn next_acquire(world: &mut World) -> Command {
    for _ in 0..100 {
        match world.next_command() {
            Some(command) if command.operation() == Operation::Acquire => return command,
            Some(release) => world.answer_all(&release, &Said::Missing),
            None => {
                world.now = world.now.max(world.set.poll_timeout().unwrap());
                world.set.handle_timeout(world.now);
            }
        }
    }
    panic!("the waiter does not ask again");
}

/// An operator deletes a key with a long lease, and another client takes it. The waiter must ask again while the short lease runs.
/// Otherwise it would take the next deleted key for an expired one.
#[test]
fn a_lease_that_ends_at_another_time_belongs_to_a_new_owner() {
    const SHORT: u64 = 400;
    // the short lease ends before the long one, or after it
    for taken_at in [5_000, 8_900] {
        let mut world = waiter_of_one_node(&held(9_000));
        world.now = at(taken_at);
        world.set.handle_timeout(world.now);
        let command = world.command(Operation::Acquire);
        world.answer(0, &command, held(SHORT));
        // an operator deletes the new owner's key, too
        answer_next_round(&mut world, Said::Done);
        assert!(
            world.now <= at(taken_at + SHORT * 3 / 4),
            "it asks too late"
        );
        world.no_event();
    }
}

/// A waiter that has subscribed. The node has given this answer before and after that.
fn waiter_of_one_node(answer: &Said) -> World {
    let mut config = config(1);
    config.max_ttl = Ttl::from_millis(10_000);
    let mut world = world_of(&config);
    world.acquire(Wait::Forever);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, answer.clone());
    world.command(Operation::Subscribe);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, answer.clone());
    world
}

/// Lets time pass until the waiter asks again, and answers.
fn answer_next_round(world: &mut World, answer: Said) {
    world.now = world.set.poll_timeout().unwrap();
    world.set.handle_timeout(world.now);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, answer);
}

/// The node refuses the waiter's handover and then its release. So the next round meets the key of the waiter's own first round.
#[test]
fn the_own_key_of_a_waiter_does_not_hide_a_deleted_key() {
    let mut world = waiter_of_one_node(&held(9_000));
    answer_next_round(&mut world, Said::Done);
    let (found, error) = (world.now, failed("NOREPLICAS Not enough good replicas"));
    world.run_to(60_000);
    let handover = world.command(Operation::HandOver);
    world.answer(0, &handover, error.clone());
    let (mut key, mut error) = (handover.from, Some(error));
    while world.now < found + millis(4_000) {
        while let Some(command) = world.next_command() {
            let (is_owner, is_free) = (key == Some(command.owner), key.is_none());
            let answer = match command.operation() {
                Operation::Release if !is_owner => Said::Missing,
                Operation::Release => error.take().unwrap_or_else(|| {
                    key = None;
                    free(&mut world, 0);
                    Said::Done
                }),
                Operation::Acquire if !is_owner && !is_free => held(700),
                operation => {
                    key = Some(command.owner);
                    if operation == Operation::HandOver {
                        handed_over()
                    } else {
                        Said::Done
                    }
                }
            };
            world.answer(0, &command, answer);
        }
        while let Some(event) = world.poll_event() {
            assert!(!matches!(event, Event::Acquired(_)), "at {:?}", world.now);
        }
        world.run_to(60_000);
    }
}

#[test]
fn a_released_key_is_granted_at_once() {
    let mut world = waiting_for_a_renewed_lease();
    free(&mut world, 0);
    free(&mut world, 1);
    world.set.handle_timeout(world.now);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, Said::Done);
    world.answer(1, &command, Said::Done);
    assert_matches!(world.event(), Event::Acquired(_));
}

/// One node had no key to release, and answers before the others.
#[test]
fn a_released_key_is_granted_when_a_quorum_has_reported_that() {
    let mut world = waiting_for_a_renewed_lease();
    free(&mut world, 1);
    free(&mut world, 2);
    world.set.handle_timeout(world.now);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, Said::Done);
    world.answer(1, &command, Said::Done);
    world.no_event();
    world.answer(2, &command, Said::Done);
    assert_matches!(world.event(), Event::Acquired(_));
}

#[test]
fn a_release_that_is_heard_of_while_the_node_is_asked_counts() {
    let mut world = waiting_for_a_renewed_lease();
    assert!(asks_by(&mut world, TTL));
    let command = world.last.clone().unwrap();
    for index in 0..2 {
        free(&mut world, index);
        let answer = Said::Done.to(command.operation());
        world
            .set
            .handle_answer(world.now, node(index), command.id, answer);
    }
    assert_matches!(world.event(), Event::Acquired(_));
}

#[test]
fn an_ended_lease_does_not_delay_a_waiter() {
    let mut world = waiting(3);
    await_next_poll(&mut world);
    assert!(asks_by(&mut world, LEFT + 8));
    let command = world.last.clone().unwrap();
    world.answer_all(&command, &Said::Done);
    assert_matches!(world.event(), Event::Acquired(_));
}

/// The holder has died, and its lease ends on all nodes at the same time.
#[test]
fn a_refusal_that_arrives_late_does_not_delay_a_waiter() {
    let mut world = waiting_for_a_renewed_lease();
    assert!(asks_by(&mut world, TTL));
    let command = world.last.clone().unwrap();
    world.answer(1, &command, held(200));
    world.answer(2, &command, held(200));
    assert_eq!(world.command(Operation::Release).to, nodes(&[0]));
    world.now += millis(100);
    world.answer(0, &command, held(200));
    assert!(asks_by(&mut world, TTL));
    let command = world.last.clone().unwrap();
    for index in 0..3 {
        world.answer(index, &command, Said::Done);
    }
    assert_matches!(world.event(), Event::Acquired(_));
}

/// The time of a round, in ms.
const ROUND: u64 = 4;

#[test]
fn a_waiter_that_splits_the_votes_pauses_for_up_to_eight_rounds() {
    let mut world = waiting(3);
    let mut pauses = Vec::new();
    for _ in 0..50 {
        (0..3).for_each(|index| free(&mut world, index));
        let woken = world.set.poll_timeout().unwrap();
        pauses.push(woken.duration_since(world.now));
        let longest = world.now + millis(8 * ROUND);
        let by = longest.as_nanos().div_ceil(1_000_000);
        assert!(asks_by(&mut world, by), "{pauses:?}");
        let command = world.last.clone().unwrap();
        world.now += millis(ROUND);
        world.answer(2, &command, Said::Done);
        (0..2).for_each(|index| world.answer(index, &command, held(LEFT)));
        let release = world.command(Operation::Release);
        world.answer(2, &release, Said::Done);
    }
    assert!(pauses[0].is_zero(), "{pauses:?}");
    let longest = pauses.iter().max().unwrap();
    assert!(*longest > millis(4 * ROUND), "{pauses:?}");
}

/// The holder's lease is fresh, so it looks like a rival that keeps the first node. But that node will never report its release.
#[test]
fn a_waiter_does_not_pause_for_a_node_that_sends_no_messages() {
    let mut world = World::unconnected(&config(3));
    world.ready_with(0, ServerInfo::default());
    (1..3).for_each(|index| connect(&mut world, index));
    let mut world = waiting_in(world);
    for _ in 0..50 {
        (1..3).for_each(|index| free(&mut world, index));
        let longest = world.now + millis(8 * ROUND);
        assert!(asks_by(&mut world, longest.as_nanos().div_ceil(1_000_000)));
        let command = world.last.clone().unwrap();
        world.now += millis(ROUND);
        (0..3).for_each(|index| world.answer(index, &command, held(TTL)));
        while world.poll_command().is_some() {}
    }
}

/// Node 0 is free, node 1 has a key that stays, and node 2 is free but 30 or 600 ms away.
#[test]
fn a_waiter_waits_for_a_slow_node_that_it_needs() {
    let (old_lease, mark) = (TTL / 2, 40 * 24 * 3_600_000);
    for (left, away) in [(old_lease, 30), (mark, 30), (mark, 600)] {
        let mut world = world_of(&quorlock_core::Config {
            max_ttl: Ttl::from_millis(10_000),
            ..config(3)
        });
        let mut request = World::request(Wait::Forever);
        request.ttl = Ttl::from_millis(10_000);
        world.set.acquire(world.now, request).unwrap();
        let mut slow = Vec::new();
        let is_granted = (0..away * 13).any(|now| {
            world.now = at(now);
            world.set.handle_timeout(world.now);
            for (_, command) in slow.extract_if(.., |(due, _)| *due == now) {
                world.answer(2, &command, Said::Done);
            }
            while let Some(command) = world.next_command() {
                if command.operation() == Operation::Acquire {
                    for (index, said) in [(0, Said::Done), (1, held(left))] {
                        world.answer(index, &command, said);
                    }
                    slow.push((now + away, command));
                }
            }
            matches!(world.poll_event(), Some(Event::Acquired(_)))
        });
        assert!(is_granted, "{left} ms left, {away} ms away");
    }
}

#[test]
fn a_slow_node_that_freezes_does_not_hold_the_waiter_up() {
    let mut world = world(3);
    world.acquire(Wait::Forever);
    let mut first = None;
    let granted = (0..400).find(|now| {
        world.now = at(*now);
        world.set.handle_timeout(world.now);
        match (now, &first) {
            (30, Some(command)) => world.answer(2, command, Said::Done),
            (200, _) => free(&mut world, 1),
            _ => {}
        }
        while let Some(command) = world.next_command() {
            if command.operation() == Operation::Acquire {
                world.answer(0, &command, Said::Done);
                let said = if *now < 200 {
                    held(TTL / 2)
                } else {
                    Said::Done
                };
                world.answer(1, &command, said);
                first.get_or_insert(command);
            }
        }
        matches!(world.poll_event(), Some(Event::Acquired(_)))
    });
    assert!(granted.is_some());
}

/// `Locks` does not know how many answers are pending, so only commands that were not polled hold a waiter up.
#[test]
fn waiters_that_found_no_room_ask_when_the_earlier_commands_are_polled() {
    let mut config = config(3);
    config.limits.in_flight = 4;
    let mut world = World::with(&config);
    for key in ["first", "second", "third"] {
        world.acquire_key(key, Wait::Forever);
    }
    for _ in 0..3 {
        assert_eq!(world.set.poll_timeout(), Some(world.now));
        assert_matches!(world.set.poll(), NextStep::Send(_));
    }
    assert_matches!(world.set.poll(), NextStep::Sleep(_));
}

/// The error of the third node comes after the grant, so no result shows it.
#[test]
fn a_node_that_refuses_locks_is_reported_until_it_has_long_voted_again() {
    let mut world = World::new(3);
    let mut changes_at = |millis, answer: Said| {
        world.run_to(millis);
        let lock = world.acquire(Wait::Try);
        let command = world.command(Operation::Acquire);
        for (index, answer) in [Said::Done, Said::Done, answer].into_iter().enumerate() {
            world.answer(index, &command, answer);
        }
        world.set.cancel(world.now, lock);
        let release = world.command(Operation::Release);
        world.answer_all(&release, &Said::Done);
        let events = core::iter::from_fn(|| world.poll_event());
        let changes = events.filter_map(|event| match event {
            Event::Node(change) => Some((change.node, change.warning.is_some())),
            _ => None,
        });
        changes.collect::<Vec<_>>()
    };
    assert_eq!(changes_at(0, failed("OOM")), [(node(2), true)]);
    assert_eq!(changes_at(1_000, Said::Done), []);
    assert_eq!(changes_at(2_000, failed("OOM")), []);
    assert_eq!(changes_at(11_999, Said::Done), []);
    assert_eq!(changes_at(12_000, Said::Done), [(node(2), false)]);
    // an error that may concern only one key hides no trouble of the whole server
    assert_eq!(changes_at(13_000, failed("WRONGTYPE")), [(node(2), true)]);
    assert_eq!(changes_at(14_000, failed("MISCONF")), [(node(2), true)]);
    assert_eq!(changes_at(15_000, failed("WRONGTYPE")), []);
    assert_eq!(changes_at(16_000, failed("MISCONF")), []);
}

/// With 50,000 waiters, empty rounds would use up the processor, and the client could not connect again in time.
#[test]
fn while_no_quorum_can_be_reached_a_waiter_rests_until_a_node_is_back() {
    let mut world = World::new(3);
    world.down(0);
    world.down(1);
    world.acquire(Wait::Forever);
    let mut rounds = 0;
    while world.now < at(10_000) {
        world.no_command();
        world.now = world.set.poll_timeout().expect("a next round");
        world.set.handle_timeout(world.now);
        rounds += 1;
    }
    assert!(rounds <= 20, "{rounds} rounds");
    world.ready(0);
    world.set.handle_timeout(world.now);
    assert_eq!(world.command(Operation::Acquire).to, nodes(&[0, 2]));
}

/// The first round is lost before the last node has refused the password.
#[test]
fn a_resting_waiter_fails_at_once_if_too_many_nodes_reject_the_client() {
    for wait in [Wait::Until(at(400)), Wait::Forever] {
        let mut world = World::unconnected(&config(3));
        world.acquire(wait);
        world.down(0);
        for index in [1, 2] {
            let error =
                quorlock_core::ServerError::new(b"WRONGPASS invalid username-password pair");
            let state = NodeState::Down(Problem::Server(error));
            world.set.handle_node(world.now, node(index), state);
        }
        let mut failed = None;
        while failed.is_none() {
            world.now = world.set.poll_timeout().expect("a timer");
            assert!(world.now <= at(10), "{:?}", world.now);
            world.set.handle_timeout(world.now);
            let mut events = core::iter::from_fn(|| world.poll_event());
            failed = events.find(|it| !matches!(it, Event::Node(_)));
        }
        assert_eq!(failure(failed.unwrap()).reason, AcquireFailure::Rejected);
    }
}

/// The first round is lost before the last node has refused the connection.
#[test]
fn the_error_of_a_resting_waiter_names_a_node_that_has_failed_meanwhile() {
    let mut world = World::unconnected(&config(3));
    world.acquire(Wait::Until(at(300)));
    for index in 0..3 {
        world.down(index);
    }
    for now in [0, 300] {
        world.now = at(now);
        world.set.handle_timeout(world.now);
    }
    let mut events = core::iter::from_fn(|| world.poll_event());
    let failed = events.find(|it| !matches!(it, Event::Node(_)));
    assert_eq!(failure(failed.unwrap()).problems.len(), 3);
}

/// A proxy without a server behind it may end each connection after the handshake, or with another error each time.
#[test]
fn a_node_that_comes_and_goes_does_not_wake_a_resting_waiter() {
    let mut world = World::new(3);
    for index in 0..3 {
        world.down(index);
    }
    world.acquire(Wait::Forever);
    for change in [World::ready, World::down, World::ready] {
        change(&mut world, 0);
        while world.poll_event().is_some() {}
        assert!(world.set.poll_timeout() >= Some(at(500)));
    }
    world.ready(1);
    world.set.handle_timeout(world.now);
    assert_eq!(world.command(Operation::Acquire).to, nodes(&[0, 1]));
}

/// The transient error hides permanent ones for 10 s. Then the next permanent error must take its place.
#[test]
fn a_warning_does_not_end_with_a_vote_that_is_an_error() {
    let mut world = World::new(3);
    for (time, key, code) in [(0, "a", "OOM"), (11_000, "b", "NOPERM")] {
        world.now = at(time);
        world.acquire_key(key, Wait::Try);
        let acquire = world.command(Operation::Acquire);
        world.answer(0, &acquire, failed(code));
        let Some(Event::Node(change)) = world.poll_event() else {
            panic!("no warning of {code}");
        };
        assert_matches!(change.warning, Some(Warning::Refuses(it)) if it.code() == code);
        world.answer(1, &acquire, held(TTL));
        world.answer(2, &acquire, held(TTL));
        while let Some(command) = world.next_command() {
            world.answer_all(&command, &Said::Missing);
        }
        while world.poll_event().is_some() {}
    }
}
