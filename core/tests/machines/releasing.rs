//! Tests releases, and handovers to another waiter or client.

use core::assert_matches;
use core::time::Duration;

use bytes::BytesMut;
use quorlock_core::commands::{Instruction, Operation, ServerInfo};
use quorlock_core::event::{AcquireFailure, Closed, Verdict};
use quorlock_core::{
    AcquireRequest, Detached, Event, Fencing, Instant, LockId, NodeId, Owner, Problem,
    RequestError, RestartCheck, ServerError, Ttl, UnknownLock, Wait,
};

use crate::support::told::{free, waiting};
use crate::support::{
    Command, EPOCH, Said, TTL, VALIDITY, World, acquired, at, both, clock, config, encoded, failed,
    failure, guarded, held, millis, node, nodes, other_owner, released, run_to, up,
};

#[test]
fn verified_at_a_quorum_and_the_slow_node_still_gets_it() {
    let mut world = World::new(5);
    let lock = world.hold();
    world.set.release(world.now, lock).unwrap();
    let release = world.command(Operation::Release);
    assert_eq!(release.to, nodes(&[0, 1, 2, 3, 4]));
    for index in [0, 1] {
        world.answer(index, &release, Said::Done);
        world.no_event();
    }
    world.answer(2, &release, Said::Done);
    let released = released(world.event());
    assert_eq!(released.verdict, Verdict::Verified);
    assert_eq!(released.report.released, nodes(&[0, 1, 2]));
    assert_eq!(released.report.unknown, nodes(&[3, 4]));
    assert_eq!(released.report.confirmed(), nodes(&[0, 1, 2]));
    // a second release is an error and sends nothing
    assert_eq!(world.set.release(world.now, lock), Err(UnknownLock));
    world.no_command();
}

#[test]
fn a_release_whose_reply_was_lost_is_repeated_and_may_find_no_key_or_the_next_holder() {
    for found in [Said::Missing, held(TTL)] {
        let mut world = World::new(1);
        let lock = world.hold();
        world.set.release(world.now, lock).unwrap();
        let release = world.command(Operation::Release);
        world.down(0);
        world.answer(0, &release, Said::ConnectionLost);
        world.no_command();
        world.ready(0);
        let again = world.command(Operation::Release);
        assert_eq!(again.owner, release.owner);
        world.answer(0, &again, found);
        assert_eq!(released(world.event()).verdict, Verdict::Verified);
    }
}

/// The process was paused, and all replies have arrived meanwhile. The caller passes them in before it handles timeouts.
#[test]
fn the_first_reply_after_a_pause_does_not_end_a_release() {
    for (said, verdict) in [
        (Said::Done, Verdict::Verified),
        (Said::Missing, Verdict::ExpiredEarlier),
    ] {
        let mut world = World::new(3);
        let lock = world.hold();
        world.set.release(world.now, lock).unwrap();
        world.set.close(world.now, at(500));
        let release = world.command(Operation::Release);
        world.no_event();
        world.now = at(2_500);
        world.answer_all(&release, &said);
        assert_eq!(released(world.event()).verdict, verdict);
        let Event::Closed(closed) = world.event() else {
            panic!()
        };
        assert_eq!(closed.unconfirmed, nodes(&[]));
    }
}

/// After the end of the lease, another client may have run the job again. Its mark looks like ours.
#[test]
fn replies_after_a_pause_verify_a_mark_only_during_the_lease() {
    for (pause, is_verified) in [(12_000, true), (31_000, false)] {
        let mut world = World::new(3);
        let lock = world.hold();
        let lease = Ttl::new(millis(30_000)).unwrap();
        world.set.extend(world.now, lock, lease).unwrap();
        let extend = world.command(Operation::Extend);
        world.answer_all(&extend, &Said::Done);
        run_to(&mut world, 1);
        let mark = world.finish(lock);
        world.now = at(pause);
        world.answer_all(&mark, &both(Said::Done, Said::Done));
        let verdict = released(world.event()).verdict;
        assert_eq!(verdict == Verdict::Verified, is_verified, "{verdict:?}");
    }
}

#[test]
fn the_caller_waits_for_a_mark_for_ten_seconds_at_most() {
    let mut world = World::new(1);
    let request = AcquireRequest::new("key", Ttl::from_millis(30_000));
    let lock = world.set.acquire(world.now, request).unwrap();
    let acquire = world.command(Operation::Acquire);
    world.answer(0, &acquire, Said::Done);
    world.finish(lock);
    run_to(&mut world, 9_999);
    world.no_event();
    world.run_to(10_000);
    let verdict = released(world.event()).verdict;
    assert_matches!(verdict, Verdict::Unverified { .. });
}

#[test]
fn a_release_without_replies_is_unverified_at_the_end_of_the_lease() {
    let mut world = World::new(3);
    let lock = world.hold();
    world.set.release(world.now, lock).unwrap();
    let release = world.command(Operation::Release);
    world.run_to(1_999);
    world.no_event();
    world.run_to(2_000);
    let released = released(world.event());
    // granted at 0: the lease, and the allowance for a slow clock
    assert_eq!(
        released.verdict,
        Verdict::Unverified {
            until: at(TTL + 12)
        }
    );
    // the release continues until the slow nodes have answered
    for index in 0..3 {
        world.answer(index, &release, Said::Done);
    }
    world.no_event();
    assert_eq!(world.set.poll_timeout(), None);
}

#[test]
fn a_release_says_that_the_lock_was_lost_before() {
    let mut world = World::new(1);
    let lock = world.hold();
    world.first_renewal();
    world.run_to(VALIDITY);
    assert_matches!(world.event(), Event::Lost(_));
    world.set.release(world.now, lock).unwrap();
    let release = world.command(Operation::Release);
    world.answer(0, &release, Said::Done);
    assert_eq!(released(world.event()).verdict, Verdict::ExpiredEarlier);
}

#[test]
fn a_release_at_the_end_of_validity_tells_the_loss_first() {
    let mut world = World::new(1);
    let lock = world.hold();
    world.now = at(VALIDITY);
    world.set.release(world.now, lock).unwrap();
    assert_matches!(world.event(), Event::Lost(_));
    let release = world.command(Operation::Release);
    world.answer(0, &release, Said::HeldByOther(None));
    assert_eq!(released(world.event()).verdict, Verdict::ExpiredEarlier);
}

/// The process was paused, and calls the client before its timer fires.
#[test]
fn an_expired_lock_is_not_extended_detached_or_verified() {
    let calls: [fn(&mut World, LockId); 3] = [
        |world, lock| _ = world.set.extend(world.now, lock, Ttl::MAX).unwrap_err(),
        |world, lock| assert_eq!(world.set.detach(world.now, lock), Err(UnknownLock)),
        |world, _| world.set.close(world.now, Instant::NEVER),
    ];
    for call in calls {
        let mut world = World::new(1);
        let lock = world.hold();
        world.now = at(VALIDITY);
        call(&mut world, lock);
        assert_matches!(world.event(), Event::Lost(_));
        world.set.close(world.now, Instant::NEVER);
        let release = world.command(Operation::Release);
        world.answer(0, &release, Said::Done);
        assert_eq!(released(world.event()).verdict, Verdict::ExpiredEarlier);
    }
}

#[test]
fn a_cancelled_acquisition_is_released_everywhere_and_silent() {
    let mut world = World::new(3);
    let lock = world.acquire(Wait::Forever);
    let acquire = world.command(Operation::Acquire);
    world.answer(0, &acquire, Said::Done);
    world.set.cancel(world.now, lock);
    let release = world.command(Operation::Release);
    assert_eq!(
        (release.to, release.owner),
        (nodes(&[0, 1, 2]), acquire.owner)
    );
    world.answer(1, &acquire, Said::Done);
    world.answer(2, &acquire, Said::Done);
    for index in 0..3 {
        world.answer(index, &release, Said::Done);
    }
    world.no_event();
    world.no_command();
    assert_eq!(world.set.poll_timeout(), None);
}

#[test]
fn a_lock_that_a_broken_connection_may_have_acquired_is_released_on_the_next() {
    let mut world = World::new(1);
    let lock = world.acquire(Wait::Try);
    let acquire = world.command(Operation::Acquire);
    world.down(0);
    world.answer(0, &acquire, Said::ConnectionLost);
    let Event::AcquireFailed(failed) = world.event() else {
        panic!()
    };
    assert_eq!(
        (failed.lock, failed.reason),
        (lock, AcquireFailure::Unreachable)
    );
    world.no_command();
    world.now = at(700);
    world.ready(0);
    let release = world.command(Operation::Release);
    assert_eq!(release.owner, acquire.owner);
    // and again, if that connection breaks as well
    world.down(0);
    world.answer(0, &release, Said::ConnectionLost);
    world.ready(0);
    world.command(Operation::Release);
}

#[test]
fn a_node_that_never_comes_back_is_given_up_after_its_patience() {
    let mut world = World::new(1);
    world.acquire(Wait::Try);
    let acquire = world.command(Operation::Acquire);
    world.down(0);
    world.answer(0, &acquire, Said::ConnectionLost);
    world.event();
    world.run_to(TTL + 12 + 60_000);
    assert_eq!(world.set.poll_timeout(), None);
    world.ready(0);
    world.no_command();
}

#[test]
fn a_release_is_repeated_after_a_passing_error_only() {
    let mut world = World::new(1);
    let lock = world.hold();
    world.set.release(world.now, lock).unwrap();
    let release = world.command(Operation::Release);
    world.answer(0, &release, failed("BUSY Redis is busy running a script."));
    world.no_command();
    world.run_to(100);
    let release = world.command(Operation::Release);
    world.answer(0, &release, failed("NOPERM this user has no permissions"));
    let released = released(world.event());
    assert_eq!(
        released.verdict,
        Verdict::Unverified {
            until: at(TTL + 12)
        }
    );
}

/// A proxy may have passed the first release on. A server that answers `READONLY` has not executed it.
#[test]
fn after_an_unknown_error_a_missing_key_is_no_loss() {
    for (error, verdict) in [
        ("ERR upstream timed out", Verdict::Verified),
        ("READONLY You can't write", Verdict::ExpiredEarlier),
    ] {
        let mut world = World::new(1);
        let lock = world.hold();
        world.set.release(world.now, lock).unwrap();
        let release = world.command(Operation::Release);
        world.answer(0, &release, failed(error));
        world.run_to(100);
        let again = world.command(Operation::Release);
        world.answer(0, &again, Said::Missing);
        assert_eq!(released(world.event()).verdict, verdict, "{error}");

        // the repeat finds the mark of the job, which is the key of another owner
        let mut world = World::new(1);
        let lock = world.hold();
        let mark = world.finish(lock);
        world.answer(0, &mark, failed(error));
        run_to(&mut world, 100);
        let again = world.command(Operation::HandOver);
        world.answer(0, &again, both(held(TTL), Said::Done));
        assert_eq!(released(world.event()).verdict, verdict, "{error}");
    }
}

/// Answers each command with this error for a minute. Returns the times of the releases.
fn releases_in_outage(world: &mut World, error: &str) -> Vec<Instant> {
    let mut releases = Vec::new();
    for now in (0..60_000).step_by(10) {
        run_to(world, now);
        while let Some(command) = world.poll_command() {
            if command.operation() == Operation::Release {
                releases.push(world.now);
            }
            world.answer(0, &command, failed(error));
        }
    }
    releases
}

/// Each lost round of a waiter leaves a release. Repeating all of them would flood a proxy that is already in trouble.
#[test]
fn after_unknown_errors_a_release_is_repeated_only_while_its_key_may_exist() {
    let error = "ERR upstream timed out";
    let last_release = |error, can_kill, was_held| {
        let mut world = guarded(1, RestartCheck::Off);
        let clock = Some(clock(&world, 0));
        world.ready_with(
            0,
            ServerInfo {
                can_kill,
                clock,
                ..up(9_999)
            },
        );
        if was_held {
            let lock = world.hold();
            world.set.release(world.now, lock).unwrap();
        } else {
            world.acquire(Wait::Try);
            let acquire = world.command(Operation::Acquire);
            world.answer(0, &acquire, failed("ERR upstream timed out"));
        }
        *releases_in_outage(&mut world, error).last().unwrap()
    };
    // the acquire may run until its deadline, after half a lease
    let last = last_release(error, false, false);
    let expected = at(TTL * 3 / 2)..at(TTL * 3 / 2 + 1_100);
    assert!(expected.contains(&last), "{last:?}");
    // with `CLIENT KILL`, the acquire has no deadline
    assert!(last_release(error, true, false) > at(58_000));
    // a server that is loading, or a replica that takes over, may bring a key back
    assert!(last_release("LOADING Redis is loading", false, false) > at(58_000));
    assert!(last_release(error, false, true) > at(58_000));
}

#[test]
fn noscript_sends_the_text() {
    let mut world = World::new(1);
    let lock = world.hold();
    world.set.release(world.now, lock).unwrap();
    let release = world.command(Operation::Release);
    world.answer(0, &release, failed("NOSCRIPT No matching script."));
    let text = world.command(Operation::Release);
    assert!(text.use_eval);
    world.answer(0, &text, Said::Done);
    assert_eq!(released(world.event()).verdict, Verdict::Verified);
}

#[test]
fn close_ends_everything_and_waits_for_the_slow_node() {
    let mut world = World::new(3);
    let held = world.hold();
    let waiting = world.acquire_key("other", Wait::Forever);
    let acquire = world.command(Operation::Acquire);
    for index in 0..2 {
        world.answer(index, &acquire, Said::HeldByOther(None));
    }
    let lost_round = world.command(Operation::Release);
    world.set.close(world.now, at(5_000));
    let Event::AcquireFailed(failed) = world.event() else {
        panic!()
    };
    assert_eq!(
        (failed.lock, failed.reason),
        (waiting, AcquireFailure::Closed)
    );
    let release = world.command(Operation::Release);
    for index in 0..3 {
        world.answer(index, &release, Said::Done);
    }
    assert_eq!(released(world.event()).lock, held);
    world.no_event();
    assert!(
        !world.set.is_closed(),
        "node 2 owes the release of the lost round"
    );
    world.answer(2, &lost_round, Said::Missing);
    let Event::Closed(closed) = world.event() else {
        panic!()
    };
    assert!(closed.unconfirmed.is_empty());
    let refused = world.set.acquire(world.now, World::request(Wait::Try));
    assert_eq!(refused, Err(quorlock_core::RequestError::Closed));
}

#[test]
fn close_ends_at_its_deadline_and_names_the_silent_nodes() {
    let mut world = World::new(3);
    world.hold();
    world.set.close(world.now, at(500));
    let release = world.command(Operation::Release);
    world.answer(0, &release, Said::Done);
    world.run_to(499);
    world.no_event();
    assert_eq!(world.set.poll_timeout(), Some(at(500)));
    world.run_to(500);
    // one node has released and two are unknown: these two could still be a quorum
    let verdict = released(world.event()).verdict;
    assert_eq!(
        verdict,
        Verdict::Unverified {
            until: at(TTL + 12)
        }
    );
    let Event::Closed(closed) = world.event() else {
        panic!()
    };
    assert_eq!(closed.unconfirmed, nodes(&[1, 2]));
    assert_eq!(world.set.poll_timeout(), None);
}

/// The client still has the subscription of its waiter when it closes.
#[test]
fn a_closed_client_stays_silent() {
    let mut world = waiting(1);
    world.set.close(world.now, at(500));
    assert_eq!(failure(world.event()).reason, AcquireFailure::Closed);
    assert_matches!(world.event(), Event::Closed(_));
    world.set.close(world.now, at(500));
    let refused = world.set.unlock(world.now, "key", other_owner());
    assert_eq!(refused, Err(RequestError::Closed));
    world.no_event();
    assert_eq!(world.set.poll_timeout(), None);
}

#[test]
fn a_broken_extension_is_released_when_the_node_comes_back() {
    let mut world = World::new(1);
    let lock = world.hold();
    world
        .set
        .extend(world.now, lock, Ttl::new(millis(3_600_000)).unwrap())
        .unwrap();
    let extend = world.command(Operation::Extend);
    world.down(0);
    world.answer(0, &extend, Said::ConnectionLost);
    world.set.cancel(world.now, lock);
    world.run_to(120_000);
    while world.poll_event().is_some() {}
    world.run_to(180_000);
    world.ready(0);
    world.command(Operation::Release); // the key is there for an hour
}

/// A release must end even if its last reply is an error.
#[test]
fn a_release_past_its_patience_ends() {
    let mut world = World::new(1);
    let lock = world.hold();
    world.set.cancel(world.now, lock);
    let mut release = world.command(Operation::Release);
    // the node is loading until shortly before the client gives up, 60 s after the end of the lease
    while world.now < at(60_000) {
        world.answer(0, &release, failed("LOADING x"));
        world.now += millis(1_000);
        world.set.handle_timeout(world.now);
        release = world.command(Operation::Release);
    }
    // the release is in flight when its time ends
    world.now = at(62_000);
    world.set.handle_timeout(world.now);
    world.answer(0, &release, failed("LOADING x"));
    world.set.close(world.now, Instant::NEVER);
    world.run_to(10_000_000);
    let mut closed = false;
    while let Some(event) = world.poll_event() {
        closed |= matches!(event, Event::Closed(_));
    }
    assert!(closed, "poll_timeout {:?}", world.set.poll_timeout());
}

#[test]
fn a_release_past_its_patience_on_a_broken_connection_ends() {
    let mut world = World::new(1);
    let lock = world.hold();
    world.set.cancel(world.now, lock);
    let release = world.command(Operation::Release);
    world.run_to(62_000);
    world.down(0);
    world.answer(0, &release, Said::ConnectionLost);
    world.set.close(world.now, Instant::NEVER);
    while world.poll_event().is_some() {}
    world.run_to(10_000_000);
    assert!(
        world.set.is_closed(),
        "poll_timeout {:?}",
        world.set.poll_timeout()
    );
}

#[test]
fn a_release_falls_back_to_the_text_on_each_connection() {
    let mut world = World::new(1);
    let lock = world.hold();
    world.set.cancel(world.now, lock);
    let r = world.command(Operation::Release);
    world.answer(0, &r, failed("NOSCRIPT x"));
    let r = world.command(Operation::Release);
    assert!(r.use_eval);
    world.down(0);
    world.answer(0, &r, Said::ConnectionLost);
    world.ready(0);
    let mut texts = 0;
    for t in 1..20 {
        while let Some(r) = world.poll_command() {
            texts += u32::from(r.use_eval);
            world.answer(0, &r, failed("NOSCRIPT x"));
        }
        world.now = at(t * 100);
        world.set.handle_timeout(world.now);
    }
    assert!(texts > 0, "the client sends EVALSHA again and again");
}

/// Found by fuzzing: the first release ended at once, and the client closed too early.
#[test]
fn no_event_follows_closed() {
    let mut world = World::new(1);
    for _ in 0..3 {
        world.hold();
    }
    world.down(0);
    // long after the leases and the time for their releases
    world.now = at(200_000);
    world.set.close(world.now, Instant::NEVER);
    let events: Vec<Event> = core::iter::from_fn(|| world.poll_event()).collect();
    let released = events
        .iter()
        .filter(|event| matches!(event, Event::Released(_)));
    assert_eq!(released.count(), 3);
    assert_matches!(events.last(), Some(Event::Closed(_)), "{events:?}");
    world.ready(0);
    world.no_command();
    assert_eq!(world.poll_event(), None);
}

#[test]
fn a_finished_job_leaves_a_mark_in_place_of_its_key() {
    let mut world = World::new(3);
    let lock = world.hold();
    let mark = world.finish(lock);
    assert_eq!((mark.owner, mark.ttl.as_millis()), (Owner::DONE, 60_000));
    let done = || Said::HandedOver(Box::new((Said::Done, Said::Done)));
    world.answer(0, &mark, done());
    // the reply of this node is lost, and its key already says that the job is done
    world.down(1);
    world.answer(1, &mark, Said::ConnectionLost);
    world.ready(1);
    let again = world.command(Operation::HandOver);
    // the script grants a mark that is already there
    world.answer(1, &again, both(Said::HeldByOther(None), Said::Done));
    assert_eq!(released(world.event()).verdict, Verdict::Verified);
}

#[test]
fn a_node_that_can_not_mark_a_job_as_done_releases_its_lock() {
    let mut world = World::new(1);
    let lock = world.hold();
    let mark = world.finish(lock);
    let refusal = ServerError::new(b"NOPERM no scripts");
    world.answer(0, &mark, Said::Refused(refusal));
    let release = world.command(Operation::Release);
    world.answer(0, &release, Said::Done);
    // the caller must learn that there is no mark
    let verdict = released(world.event()).verdict;
    assert_matches!(verdict, Verdict::Unverified { .. });
}

#[test]
fn a_job_is_marked_as_done_after_a_passing_error() {
    let mut world = World::new(1);
    let lock = world.hold();
    let mark = world.finish(lock);
    world.answer(0, &mark, failed("BUSY Redis is busy running a script"));
    world.no_command();
    world.run_to(150);
    let again = world.command(Operation::HandOver);
    assert_eq!(again.owner, Owner::DONE);
    world.answer(0, &again, both(Said::Done, Said::Done));
    assert_eq!(released(world.event()).verdict, Verdict::Verified);
}

#[test]
fn a_finished_job_is_not_handed_over_to_the_next_waiter() {
    let (mut world, first, _) = queued(1);
    assert_eq!(world.finish(first).owner, Owner::DONE);
    world.command(Operation::Acquire);
}

#[test]
fn a_job_whose_key_was_gone_may_have_run_twice() {
    let mut world = World::new(3);
    let lock = world.hold();
    let mark = world.finish(lock);
    world.answer_all(&mark, &both(Said::Missing, Said::Done));
    assert_eq!(released(world.event()).verdict, Verdict::ExpiredEarlier);
}

/// Another host may be running the job, and may fail.
#[test]
fn a_lost_lock_and_a_lock_of_several_keys_leave_no_mark() {
    let mut world = World::new(1);
    let lost = world.hold();
    world
        .set
        .finish(at(VALIDITY), lost, millis(60_000))
        .unwrap();
    world.command(Operation::Release);

    let mut world = World::new(1);
    let several = world.acquire_all(&["a", "b"], Wait::Try);
    let acquire = world.command(Operation::Acquire);
    world.answer_all(&acquire, &Said::Done);
    world
        .set
        .finish(world.now, several, millis(60_000))
        .unwrap();
    world.command(Operation::Release);
}

#[test]
fn a_node_that_can_not_mark_a_job_takes_no_mark_from_others() {
    let mut world = World::new(3);
    let lock = world.hold();
    let mark = world.finish(lock);
    world.answer(0, &mark, failed("OOM command not allowed"));
    assert_eq!(world.command(Operation::Release).to, nodes(&[0]));
    world.answer(1, &mark, failed("BUSY Redis is busy running a script"));
    world.no_event();
    world.run_to(150);
    assert_eq!(world.command(Operation::HandOver).to, nodes(&[1]));
}

/// A faulty proxy answers `NOSCRIPT` to `EVAL` too.
#[test]
fn a_mark_pauses_after_the_second_noscript() {
    let mut world = World::new(1);
    let lock = world.hold();
    let mark = world.finish(lock);
    world.answer(0, &mark, failed("NOSCRIPT No matching script"));
    let again = world.command(Operation::HandOver);
    world.answer(0, &again, failed("NOSCRIPT No matching script"));
    assert!(again.use_eval);
    // each later attempt falls back to `EVAL` at once, whatever error has ended the last one
    for time in [150, 600] {
        world.no_event();
        world.no_command();
        world.run_to(time);
        let mark = world.command(Operation::HandOver);
        world.answer(0, &mark, failed("NOSCRIPT No matching script"));
        let again = world.command(Operation::HandOver);
        assert!(again.use_eval);
        world.answer(0, &again, failed("BUSY Redis is busy running a script"));
    }
}

#[test]
fn a_node_that_has_refused_a_mark_is_not_confirmed_while_the_mark_lasts() {
    for (close_at, unconfirmed) in [(59_000, nodes(&[0])), (61_000, nodes(&[]))] {
        let mut world = World::new(3);
        let lock = world.hold();
        let mark = world.finish(lock);
        world.answer(0, &mark, failed("OOM command not allowed"));
        world.answer(1, &mark, both(Said::Done, Said::Done));
        world.answer(2, &mark, both(Said::Done, Said::Done));
        while let Some(command) = world.next_command() {
            world.answer_all(&command, &Said::Done);
        }
        released(world.event());
        world.run_to(close_at);
        world.set.close(world.now, Instant::NEVER);
        assert_eq!(world.event(), Event::Closed(Closed { unconfirmed }));
    }
}

/// The client stops sending the mark a minute after the end of the lease, but the mark lasts for an hour.
#[test]
fn a_node_that_was_down_for_too_long_to_get_a_mark_is_not_confirmed() {
    let mut world = World::new(3);
    let lock = world.hold();
    world.down(0);
    let hour = millis(3_600_000);
    world.set.finish(world.now, lock, hour).unwrap();
    let mark = world.command(Operation::HandOver);
    world.answer_all(&mark, &both(Said::Done, Said::Done));
    released(world.event());
    run_to(&mut world, 100_000);
    world.set.close(world.now, Instant::NEVER);
    let unconfirmed = nodes(&[0]);
    assert_eq!(world.event(), Event::Closed(Closed { unconfirmed }));
}

/// Another client has the lock on nodes 0 and 1. Node 0 has said so before the connection broke.
#[test]
fn a_lost_answer_to_a_repeated_mark_does_not_hide_a_loss() {
    let mut world = World::new(3);
    let lock = world.hold();
    let mark = world.finish(lock);
    world.answer(0, &mark, both(held(TTL), held(TTL)));
    world.answer(2, &mark, both(Said::Done, Said::Done));
    world.run_to(100);
    let again = world.command(Operation::HandOver);
    world.answer(0, &again, Said::ConnectionLost);
    world.down(0);
    world.answer(1, &mark, both(held(TTL), held(TTL)));
    assert_eq!(released(world.event()).verdict, Verdict::ExpiredEarlier);
}

/// Each of these marks waits for a minute, and counts towards the limit of open releases.
#[test]
fn marks_for_a_node_that_is_down_leave_room_for_new_locks() {
    let mut config = config(3);
    (config.limits.locks, config.limits.in_flight) = (20, 20);
    let mut world = World::with(&config);
    world.down(2);
    for _ in 0..100 {
        let lock = world.hold();
        let mark = world.finish(lock);
        world.answer_all(&mark, &both(Said::Done, Said::Done));
        assert_eq!(released(world.event()).verdict, Verdict::Verified);
    }
    world.ready(2);
    for _ in 0..20 {
        assert_eq!(world.command(Operation::HandOver).to, nodes(&[2]));
    }
    world.no_command();
}

/// Node 2 answers each command with `error` until this time. Returns how many commands it has got.
fn refuse_until(world: &mut World, error: &str, until: u64) -> usize {
    let mut commands = 0;
    while world.now < at(until) {
        world.now += millis(10);
        world.set.handle_timeout(world.now);
        while let Some(command) = world.poll_command() {
            commands += 1;
            world.answer(2, &command, failed(error));
        }
    }
    commands
}

/// A job whose mark nodes 0 and 1 accept, and node 2 refuses.
fn mark_without_node_2(world: &mut World, lock: LockId, error: &str) {
    let mark = world.finish(lock);
    world.answer(2, &mark, failed(error));
    for index in [0, 1] {
        world.answer(index, &mark, both(Said::Done, Said::Done));
    }
    assert_eq!(released(world.event()).verdict, Verdict::Verified);
}

/// Each of these marks would be repeated for a minute, and counts towards the limit of open releases.
#[test]
fn marks_that_one_node_refuses_leave_room_for_new_locks() {
    for error in ["MISCONF", "NOREPLICAS", "ERR unknown to the client"] {
        let mut config = config(3);
        (config.limits.locks, config.limits.in_flight) = (20, 20);
        let mut world = World::with(&config);
        for _ in 0..100 {
            let lock = world.acquire(Wait::Try);
            let acquire = world.command(Operation::Acquire);
            world.answer(2, &acquire, failed(error));
            world.answer(0, &acquire, Said::Done);
            world.answer(1, &acquire, Said::Done);
            acquired(world.event());
            mark_without_node_2(&mut world, lock, error);
        }
        assert_eq!(refuse_until(&mut world, error, 100), 19, "{error}");
    }
}

/// The node may have granted each of these locks, and its keys would block other clients.
#[test]
fn a_client_with_many_releases_repeats_those_that_a_quorum_needs() {
    let mut config = config(1);
    config.limits.locks = 4;
    config.limits.in_flight = 4;
    let mut world = World::with(&config);
    for _ in 0..4 {
        world.acquire(Wait::Try);
        let acquire = world.command(Operation::Acquire);
        world.answer(0, &acquire, failed("ERR upstream timed out"));
        failure(world.event());
        let release = world.command(Operation::Release);
        world.answer(0, &release, failed("BUSY a script is running"));
    }
    world.set.handle_timeout(at(100));
    for _ in 0..4 {
        world.command(Operation::Release);
    }
}

/// Nodes 0 and 1 grant a lock. Node 2 may have granted it too.
fn hold_without_node_2(world: &mut World) -> LockId {
    let lock = world.acquire(Wait::Try);
    let acquire = world.command(Operation::Acquire);
    world.answer(2, &acquire, failed("ERR upstream timed out"));
    world.answer(0, &acquire, Said::Done);
    world.answer(1, &acquire, Said::Done);
    acquired(world.event());
    lock
}

/// If node 1 has lost the key, the verdict depends on node 2. Otherwise the client gives that node up, and names it when it closes.
#[test]
fn a_busy_client_repeats_a_release_on_a_single_node_only_if_the_verdict_needs_it() {
    for (said, is_needed) in [(Said::Missing, true), (Said::Done, false)] {
        let mut config = config(3);
        (config.limits.locks, config.limits.in_flight) = (4, 4);
        let mut world = World::with(&config);
        let lock = hold_without_node_2(&mut world);
        world.set.release(world.now, lock).unwrap();
        let release = world.command(Operation::Release);
        let others = ["a", "b", "c"].map(|key| {
            world.set.unlock(world.now, key, other_owner()).unwrap();
            world.command(Operation::Release)
        });
        world.answer(0, &release, Said::Done);
        world.answer(1, &release, said);
        world.answer(2, &release, failed("BUSY a script is running"));
        for other in &others {
            world.answer_all(other, &Said::Done);
        }
        if is_needed {
            world.run_to(100);
            let again = world.command(Operation::Release);
            world.answer(2, &again, Said::Done);
        }
        assert_eq!(released(world.event()).verdict, Verdict::Verified);
        world.set.close(world.now, Instant::NEVER);
        let unconfirmed = nodes(if is_needed { &[] } else { &[2] });
        assert_eq!(world.event(), Event::Closed(Closed { unconfirmed }));
    }
}

/// Node 1 is silent, and node 2 is full. The report is due when the mark ends or just before, so the caller can't read the mark back.
#[test]
fn a_mark_that_has_ended_on_one_node_of_three_is_not_verified() {
    for (span, is_full) in [
        (500, true),
        (500, false),
        (TTL + 200, true),
        (TTL + 200, false),
    ] {
        let mut config = config(3);
        config.timing.release_timeout = millis(100);
        let mut world = World::with(&config);
        let lock = world.hold();
        world.set.finish(world.now, lock, millis(span)).unwrap();
        let mark = world.command(Operation::HandOver);
        world.answer(0, &mark, both(Said::Done, Said::Done));
        if is_full {
            world.answer(2, &mark, failed("OOM command not allowed"));
            world.run_to(400);
            let release = world.command(Operation::Release);
            world.answer(2, &release, Said::Missing);
        } else {
            world.answer(2, &mark, both(Said::Missing, Said::Done));
        }
        world.run_to(TTL);
        let verdict = released(world.event()).verdict;
        assert_eq!(
            verdict == Verdict::Verified,
            !is_full,
            "{span}: {verdict:?}"
        );
    }
}

/// Node 2 is full, so it only deletes the key.
#[test]
fn a_node_without_the_mark_counts_as_released_if_a_quorum_has_the_mark() {
    let mut world = World::new(3);
    let lock = world.hold();
    world.set.finish(world.now, lock, millis(500)).unwrap();
    let mark = world.command(Operation::HandOver);
    world.answer(2, &mark, failed("OOM command not allowed"));
    world.run_to(400);
    let release = world.command(Operation::Release);
    world.answer(2, &release, Said::Done);
    world.answer(0, &mark, both(Said::Done, Said::Done));
    world.answer(1, &mark, both(Said::Done, Said::Done));
    assert_eq!(released(world.event()).report.released, nodes(&[0, 1, 2]));
}

/// The script grants a mark that is already there. So this answer shows that the first attempt has not left one.
#[test]
fn a_node_with_the_key_of_a_waiter_gets_the_mark_again_after_a_lost_answer() {
    let mut world = World::new(3);
    let lock = world.hold();
    let mark = world.finish(lock);
    world.down(2);
    world.answer(2, &mark, Said::ConnectionLost);
    world.ready(2);
    let again = world.command(Operation::HandOver);
    world.answer(2, &again, both(held(TTL), held(TTL)));
    world.run_to(400);
    assert_eq!(world.command(Operation::HandOver).to, nodes(&[2]));
}

/// A job on one node has finished with a mark of `span` ms. The connection has broken before the answer, and the node is down.
fn with_unanswered_mark(span: u64) -> World {
    let mut world = World::new(1);
    let lock = world.hold();
    world.set.finish(world.now, lock, millis(span)).unwrap();
    let mark = world.command(Operation::HandOver);
    world.down(0);
    world.answer(0, &mark, Said::ConnectionLost);
    world
}

/// The answer to the first attempt is lost. If that attempt has run, the node has the mark, unless the mark has ended since.
#[test]
fn a_repeated_mark_shows_a_loss_if_the_node_has_no_mark() {
    for (span, said, verdict) in [
        (TTL, both(held(TTL), Said::Done), Verdict::Verified),
        (TTL, both(Said::Done, Said::Done), Verdict::Verified),
        (
            TTL,
            both(Said::Missing, Said::Done),
            Verdict::ExpiredEarlier,
        ),
        (TTL, both(held(TTL), held(TTL)), Verdict::ExpiredEarlier),
        (100, both(Said::Missing, Said::Done), Verdict::Verified),
    ] {
        let mut world = with_unanswered_mark(span);
        world.ready(0);
        let again = world.command(Operation::HandOver);
        world.now += millis(200);
        world.answer(0, &again, said.clone());
        // the client goes on trying to set its mark until then
        world.set.handle_timeout(at(VALIDITY));
        assert_eq!(released(world.event()).verdict, verdict, "{span} {said:?}");
    }
}

/// Node 2 is down, or refuses each command. Later it gets the marks that the client has kept.
#[test]
fn closing_names_a_node_whose_marks_were_dropped() {
    for is_down in [false, true] {
        let mut config = config(3);
        (config.limits.locks, config.limits.in_flight) = (4, 4);
        let mut world = World::with(&config);
        if is_down {
            world.down(2);
        }
        let answer = |world: &mut World, command: &Command, said: Said| {
            if !is_down {
                world.answer(2, command, failed("MISCONF"));
            }
            world.answer(0, command, said.clone());
            world.answer(1, command, said);
            world.event();
        };
        for _ in 0..6 {
            let lock = world.acquire(Wait::Try);
            let acquire = world.command(Operation::Acquire);
            answer(&mut world, &acquire, Said::Done);
            let mark = world.finish(lock);
            answer(&mut world, &mark, both(Said::Done, Said::Done));
        }
        world.now += millis(100);
        world.set.handle_timeout(world.now);
        if is_down {
            world.ready(2);
        }
        while let Some(mark) = world.poll_command() {
            world.answer(2, &mark, both(Said::Missing, Said::Done));
        }
        // our keys have expired by then, but the marks have not
        run_to(&mut world, 30_000);
        world.set.close(world.now, world.now + millis(100));
        let unconfirmed = nodes(&[2]);
        assert_eq!(world.event(), Event::Closed(Closed { unconfirmed }));
    }
}

/// The node refuses the mark of each job, and each mark is repeated for a minute.
#[test]
fn the_pauses_of_a_release_grow_if_no_caller_waits_for_it() {
    let mut world = World::new(3);
    let lock = world.hold();
    mark_without_node_2(&mut world, lock, "MISCONF");
    // after 100, 200, 400 and 800 ms, and then once a second
    assert_eq!(refuse_until(&mut world, "MISCONF", 1_500), 4);
    assert_eq!(refuse_until(&mut world, "MISCONF", 51_500), 50);
}

#[test]
fn the_pauses_of_a_release_stay_short_while_its_caller_waits() {
    let mut world = World::new(3);
    let lock = world.hold();
    let mark = world.finish(lock);
    world.answer(0, &mark, both(Said::Done, Said::Done));
    world.answer(2, &mark, failed("MISCONF"));
    assert_eq!(refuse_until(&mut world, "MISCONF", 900), 9);
    world.no_event();
}

#[test]
fn a_mark_lasts_as_long_as_a_server_can_keep_it() {
    let mut world = World::new(1);
    let lock = world.hold();
    let year = millis(365 * 24 * 3_600_000);
    world.set.finish(world.now, lock, year).unwrap();
    let mark = world.command(Operation::HandOver);
    assert_eq!((mark.owner, mark.ttl), (Owner::DONE, Ttl::MAX));
}

/// A frozen server may run the mark late, when the client has exited and can't end its old connection.
#[test]
fn a_mark_has_a_deadline_even_where_kill_is_allowed() {
    let mut world = guarded(1, RestartCheck::Off);
    let clock = Some(clock(&world, 0));
    world.ready_with(0, ServerInfo { clock, ..up(9_999) });
    let lock = world.hold();
    let mark = world.finish(lock);
    let deadline = (EPOCH + 60_000_000).to_string();
    assert!(encoded(&world, 0, &mark).contains(&deadline));
}

#[test]
fn a_mark_of_no_length_is_a_plain_release() {
    let mut world = World::new(3);
    let lock = world.hold();
    world.set.finish(world.now, lock, millis(0)).unwrap();
    let release = world.command(Operation::Release);
    world.answer(2, &release, held(TTL));
    world.answer(0, &release, Said::Done);
    world.answer(1, &release, Said::Done);
    assert_eq!(released(world.event()).verdict, Verdict::Verified);
    world.run_to(400);
    world.no_command();
}

/// A mark must also reach a node that lacks our key. A late mark must last long enough for waiting hosts to see it.
#[test]
fn a_late_mark_needs_no_key_and_lasts_for_most_of_its_span() {
    for (span, lasts) in [(800, 600), (60_000, 2_000)] {
        let mut world = with_unanswered_mark(span);
        world.now = at(span - 100);
        world.ready(0);
        let again = world.command(Operation::HandOver);
        assert_eq!(again.ttl.as_millis(), lasts);
        let Instruction::HandOver { adopts, .. } = again.instruction else {
            panic!("{again:?}")
        };
        assert!(!adopts);
    }
}

/// Node 2 has not granted the lock. The second attempt there finds the mark of the first one, and not the key of a waiter.
#[test]
fn a_mark_is_complete_when_the_replicas_of_a_node_without_the_key_have_it() {
    let mut world = World::new(3);
    let lock = world.hold();
    let mark = world.finish(lock);
    let unreplicated = Said::TooFewReplicas { got: 0, wanted: 1 };
    world.answer(0, &mark, both(Said::Done, Said::Done));
    world.answer(1, &mark, both(Said::Done, Said::Done));
    world.answer(2, &mark, both(Said::Missing, unreplicated));
    run_to(&mut world, 100);
    let again = world.command(Operation::HandOver);
    world.answer(2, &again, both(Said::HeldByOther(None), Said::Done));
    run_to(&mut world, 20_000);
    world.no_command();
}

/// A client without `CLIENT KILL` holds a lock on one node, and has just reconnected. The old connection may still have an acquire.
fn held_before_a_late_acquire() -> (World, LockId) {
    let mut world = World::unconnected(&config(1));
    world.ready_with(0, cannot_kill());
    let lock = world.hold();
    world.now = at(1);
    world.down(0);
    world.ready_with(0, cannot_kill());
    (world, lock)
}

/// The mark ends before the deadline of the acquire, so it can't keep that acquire out.
#[test]
fn a_release_follows_a_short_mark_behind_a_late_acquire() {
    let (mut world, lock) = held_before_a_late_acquire();
    world.set.finish(world.now, lock, millis(100)).unwrap();
    let mark = world.command(Operation::HandOver);
    world.answer(0, &mark, both(Said::Done, Said::Done));
    run_to(&mut world, 702);
    let again = world.command(Operation::Release);
    world.answer(0, &again, Said::Missing);
    run_to(&mut world, 20_000);
    world.no_command();
}

// --- Handovers ---

/// A client holds a lock on `count` nodes, and another waiter of the same client wants it.
fn queued(count: usize) -> (World, LockId, LockId) {
    let mut world = World::new(count);
    let first = world.hold();
    let second = world.acquire(Wait::Forever);
    world.no_command();
    (world, first, second)
}

/// The handover that follows the release of the first lock.
fn hand_over(world: &mut World, first: LockId) -> Command {
    world.set.release(world.now, first).unwrap();
    world.command(Operation::HandOver)
}

#[test]
fn one_command_releases_and_acquires() {
    let (mut world, first, second) = queued(5);
    world.now = at(100);
    let command = hand_over(&mut world, first);
    assert_eq!(command.to, nodes(&[0, 1, 2, 3, 4]));
    assert_ne!(command.from, Some(command.owner));
    world.no_command();
    for index in 0..3 {
        world.no_event();
        world.answer(index, &command, both(Said::Done, Said::Done));
    }
    let released = released(world.event());
    assert_eq!(
        (released.lock, released.verdict),
        (first, Verdict::Verified)
    );
    let acquired = acquired(world.event());
    assert_eq!((acquired.lock, acquired.owner), (second, command.owner));
    assert_eq!(acquired.valid_until, at(100 + VALIDITY), "its own lease");
}

#[test]
fn a_cancelled_lock_is_handed_over() {
    let (mut world, first, second) = queued(3);
    world.set.cancel(world.now, first);
    let command = world.command(Operation::HandOver);
    world.answer_all(&command, &both(Said::Done, Said::Done));
    assert_eq!(acquired(world.event()).lock, second);
    world.no_event();
}

#[test]
fn the_command_of_a_handover() {
    for (fencing, keys, token) in [(Fencing::Off, 1, ""), (Fencing::On, 2, "0")] {
        let mut config = config(1);
        config.fencing = fencing;
        let mut world = World::with(&config);
        let first = world.hold();
        world.acquire(Wait::Forever);
        let command = hand_over(&mut world, first);
        let mut out = BytesMut::new();
        command.encode(&world.set.options(node(0), &command), &mut out);
        let out = String::from_utf8(out.to_vec()).unwrap();
        let words: Vec<&str> = out.split("\r\n").skip(1).collect();
        let words: Vec<&str> = words
            .chunks(2)
            .filter_map(|it| it.get(1).copied())
            .collect();
        assert_eq!(words[2], keys.to_string());
        let arguments = &words[3 + keys..];
        let owner = |owner: Owner| owner.to_string();
        assert_eq!(arguments[0], owner(command.owner));
        assert_eq!(arguments[1..4], [TTL.to_string().as_str(), "0", ""]);
        assert_eq!(arguments[4], token);
        assert_eq!(arguments[7], owner(command.from.unwrap()));
        assert_eq!(arguments[8..], ["0", "key:quorlock-free:{key}"]);
    }
}

#[test]
fn after_a_refused_handover_the_next_waiter_waits_and_the_release_is_done() {
    let (mut world, first, _) = queued(3);
    let command = hand_over(&mut world, first);
    // another client was first on two nodes
    world.answer(0, &command, both(Said::HeldByOther(None), held(300)));
    world.answer(1, &command, both(Said::HeldByOther(None), held(300)));
    let cleaned = world.command(Operation::Release);
    assert_eq!((cleaned.to, cleaned.owner), (nodes(&[2]), command.owner));
    assert_eq!(released(world.event()).verdict, Verdict::ExpiredEarlier);
    world.answer(2, &command, both(Said::Done, Said::Done));
    world.no_event();
    world.run_to(400);
    world.command(Operation::Acquire);
}

#[test]
fn after_a_failed_handover_release_and_acquire_are_sent_alone() {
    for (text, use_eval) in [("NOSCRIPT no", true), ("WRONGTYPE counter", false)] {
        let (mut world, first, second) = queued(1);
        let command = hand_over(&mut world, first);
        world.answer(0, &command, failed(text));
        if !use_eval {
            assert_matches!(world.event(), Event::AcquireFailed(failed) if failed.lock == second);
        }
        let release = world.command(Operation::Release);
        assert_eq!(Some(release.owner), command.from);
        world.answer(0, &release, Said::Done);
        assert_eq!(released(world.event()).verdict, Verdict::Verified);
        if use_eval {
            let acquire = world.command(Operation::Acquire);
            assert!(acquire.use_eval);
            world.answer(0, &acquire, Said::Done);
            assert_eq!(acquired(world.event()).lock, second);
        }
    }
}

#[test]
fn after_a_broken_handover_both_owners_are_released() {
    let (mut world, first, second) = queued(1);
    let command = hand_over(&mut world, first);
    world.down(0);
    world.answer(0, &command, Said::ConnectionLost);
    world.no_command();
    world.ready(0);
    // both owners are released, because the node may have executed the handover
    let mut owners = [
        world.command(Operation::Release),
        world.command(Operation::Release),
    ]
    .map(|release| {
        world.answer(0, &release, Said::Missing);
        release.owner
    });
    owners.sort_by_key(|owner| Some(*owner) != command.from);
    assert_eq!(owners, [command.from.unwrap(), command.owner]);
    let event = released(world.event());
    assert_eq!((event.lock, event.verdict), (first, Verdict::Verified));
    world.set.handle_timeout(world.now);
    let acquire = world.command(Operation::Acquire);
    world.answer(0, &acquire, Said::Done);
    assert_eq!(acquired(world.event()).lock, second);
}

#[test]
fn a_handover_releases_on_nodes_that_can_not_grant() {
    let (mut world, first, _) = queued(3);
    world.set.handle_node(
        world.now,
        node(2),
        quorlock_core::commands::NodeState::Stalled,
    );
    world.set.release(world.now, first).unwrap();
    assert_eq!(world.command(Operation::HandOver).to, nodes(&[0, 1]));
    assert_eq!(world.command(Operation::Release).to, nodes(&[2]));
    world.no_command();
}

#[test]
fn after_some_handovers_in_a_row_other_clients_get_a_chance() {
    let mut config = config(1);
    config.max_handovers = 2;
    let mut world = World::with(&config);
    let mut holder = world.hold();
    for _ in 0..4 {
        world.acquire(Wait::Forever);
    }
    for _ in 0..2 {
        let command = hand_over(&mut world, holder);
        world.now += core::time::Duration::from_micros(100);
        world.answer(0, &command, both(Said::Done, Said::Done));
        released(world.event());
        holder = acquired(world.event()).lock;
    }
    world.set.release(world.now, holder).unwrap();
    let release = world.command(Operation::Release);
    world.answer(0, &release, Said::Done);
    released(world.event());
    world.no_command();
    // between eight and sixteen rounds of 100 µs later
    let due = world.set.poll_timeout().unwrap();
    let pause = due.duration_since(world.now).as_micros();
    assert!((800..=1_600).contains(&pause), "{pause} us");
    world.set.handle_timeout(due);
    world.now = due;
    let acquire = world.command(Operation::Acquire);
    world.answer(0, &acquire, Said::Done);
    let holder = acquired(world.event()).lock;
    hand_over(&mut world, holder);
}

/// Another client has the lock for longer than the mark would last.
#[test]
fn a_mark_that_a_node_never_takes_ends_with_its_time() {
    let mut world = World::new(1);
    let lock = world.hold();
    let mut command = world.finish(lock);
    while command.operation() == Operation::HandOver {
        world.answer(0, &command, both(Said::HeldByOther(None), held(TTL)));
        run_to(&mut world, 70_000);
        command = world.next_command().unwrap();
    }
    assert_eq!(command.operation(), Operation::Release);
    world.answer(0, &command, Said::HeldByOther(None));
    run_to(&mut world, 140_000);
    world.no_command();
}

/// Adopts a lock of another client with this owner.
fn adopt(world: &mut World, owner: Owner) -> (LockId, Command) {
    let request = AcquireRequest {
        adopts: Some(Detached { owner, token: None }),
        ..World::request(Wait::Until(at(60_000)))
    };
    let lock = world.set.acquire(world.now, request).unwrap();
    (lock, world.command(Operation::HandOver))
}

#[test]
fn a_detached_lock_stays_on_the_nodes_and_is_forgotten_here() {
    let mut world = World::new(3);
    let lock = world.hold();
    let waiter = world.acquire(Wait::Forever);
    world.set.detach(world.now, lock).unwrap();
    // the next waiter of this client asks for it like any other client
    world.command(Operation::Acquire);
    world.no_command();
    assert_eq!(world.set.detach(world.now, lock), Err(UnknownLock));
    assert_eq!(world.set.release(world.now, lock), Err(UnknownLock));
    assert_eq!(world.set.detach(world.now, waiter), Err(UnknownLock));
    world.no_event();
}

#[test]
fn a_waiter_behind_an_adoption_does_not_report_that_there_is_nothing_to_adopt() {
    let mut world = World::new(3);
    world.down(2);
    let (_, command) = adopt(&mut world, other_owner());
    let waiter = world.acquire(Wait::Until(at(1)));
    world.answer(0, &command, both(Said::Done, Said::Done));
    world.answer(1, &command, both(Said::Missing, Said::HeldByOther(None)));
    world.set.handle_timeout(at(1));
    let failed = failure(world.event());
    assert_eq!(
        (failed.lock, failed.reason),
        (waiter, AcquireFailure::Deadline)
    );
    assert_eq!(failed.problems, []);
}

#[test]
fn a_waiter_behind_an_adoption_names_the_nodes_that_are_down() {
    let mut world = World::new(3);
    let (_, command) = adopt(&mut world, other_owner());
    let waiter = world.acquire(Wait::Until(at(1)));
    world.answer(0, &command, both(Said::Missing, Said::HeldByOther(None)));
    for index in [1, 2] {
        world.down(index);
        world.answer(index, &command, Said::ConnectionLost);
    }
    world.set.handle_timeout(at(1));
    let failed = failure(world.event());
    assert_eq!(
        (failed.lock, failed.reason),
        (waiter, AcquireFailure::Unreachable)
    );
    let down = Problem::Disconnected("gone".into());
    assert_eq!(failed.problems, [(node(1), down.clone()), (node(2), down)]);
}

/// A quorum may still grant the adoption, so its own failure would be an outage. But for the waiter, another owner has the key.
#[test]
fn a_waiter_behind_an_adoption_does_not_report_an_outage() {
    let mut world = World::new(3);
    world.down(2);
    let (_, command) = adopt(&mut world, other_owner());
    world.acquire(Wait::Until(at(1)));
    world.answer(0, &command, both(Said::Done, Said::Done));
    world.answer(1, &command, both(Said::Missing, held(900)));
    world.set.handle_timeout(at(1));
    let reason = failure(world.event()).reason;
    assert_matches!(reason, AcquireFailure::Contended { .. });
}

#[test]
fn a_lock_is_adopted_where_its_owner_has_it() {
    let other = other_owner();
    let mut world = World::new(3);
    let (lock, command) = adopt(&mut world, other);
    assert_eq!((command.from, command.to), (Some(other), nodes(&[0, 1, 2])));
    let mut out = BytesMut::new();
    command.encode(&world.set.options(node(0), &command), &mut out);
    let adoption_and_channel = b"$1\r\n1\r\n$23\r\nkey:quorlock-free:{key}\r\n";
    assert!(out.ends_with(adoption_and_channel));
    // the lock is free on one node, which grants it to no other owner
    world.answer(0, &command, both(Said::Missing, Said::HeldByOther(None)));
    world.answer(1, &command, both(Said::Done, Said::Done));
    world.answer(2, &command, both(Said::Done, Said::Done));
    assert_eq!(acquired(world.event()).lock, lock);
    let several = AcquireRequest {
        adopts: Some(Detached {
            owner: other,
            token: None,
        }),
        ..AcquireRequest::all(
            quorlock_core::Keys::new(["a", "b"]).unwrap(),
            World::request(Wait::Try).ttl,
        )
    };
    let refused = world.set.acquire(world.now, several);
    assert_eq!(refused, Err(RequestError::SeveralDetached));
}

/// The detached key would block a repair. Another client that tries to adopt the lock may put that key back.
#[test]
fn an_adoption_deletes_the_detached_key_on_the_other_nodes() {
    let other = other_owner();
    let mut world = World::new(3);
    let (_, command) = adopt(&mut world, other);
    world.answer(0, &command, both(Said::HeldByOther(None), held(TTL)));
    world.answer(1, &command, both(Said::Done, Said::Done));
    world.answer(2, &command, both(Said::Done, Said::Done));
    let delete = world.command(Operation::Release);
    assert_eq!((delete.to, delete.owner), (nodes(&[0]), other));
    world.answer(0, &delete, held(TTL));
    run_to(&mut world, 20);
    let renewal = world.command(Operation::Extend);
    world.answer(0, &renewal, held(TTL));
    let again = world.command(Operation::Release);
    assert_eq!((again.to, again.owner), (nodes(&[0]), other));
}

/// The node refuses to give the key back for now, so the second round finds the key of the first one.
#[test]
fn an_adoption_outlasts_only_the_key_of_its_own_lost_round() {
    let mut world = World::new(1);
    let (_, first) = adopt(&mut world, other_owner());
    world.answer(0, &first, failed("ERR upstream timed out"));
    let back = world.command(Operation::HandOver);
    world.run_to(100);
    let second = world.command(Operation::HandOver);
    world.answer(0, &back, failed("BUSY a script is running"));
    world.answer(0, &second, both(Said::HeldByOther(None), held(TTL)));
    world.no_event();

    // the refusals can't come from our pending releases: the first is for a node that is down, and the second for another key
    let mut world = World::new(3);
    let (_, first) = adopt(&mut world, other_owner());
    let taken = both(Said::HeldByOther(None), held(TTL));
    world.answer(0, &first, both(Said::Done, Said::Done));
    world.down(0);
    world.answer(1, &first, taken.clone());
    world.answer(2, &first, taken.clone());
    world.set.unlock(world.now, "other", other_owner()).unwrap();
    world.command(Operation::Release);
    run_to(&mut world, 500);
    let second = world.command(Operation::HandOver);
    world.answer_all(&second, &taken);
    let reason = failure(world.event()).reason;
    assert_matches!(reason, AcquireFailure::Contended { .. });
}

/// Node 0 alone is no quorum, so the client does not ask it.
#[test]
fn an_adoption_does_not_wait_for_a_node_that_is_not_asked() {
    let mut world = World::new(2);
    world.down(1);
    let adopts = Some(Detached {
        owner: other_owner(),
        token: None,
    });
    let request = AcquireRequest {
        adopts,
        ..World::request(Wait::Try)
    };
    world.set.acquire(world.now, request).unwrap();
    assert_eq!(failure(world.event()).reason, AcquireFailure::Unreachable);
}

/// A client of three nodes begins an adoption. Its lease is long, so its rounds can wait for slow nodes.
fn adopting_for_ten_seconds() -> World {
    let mut world = World::new(3);
    let request = AcquireRequest {
        adopts: Some(Detached {
            owner: other_owner(),
            token: None,
        }),
        ttl: Ttl::from_millis(10_000),
        ..World::request(Wait::Until(at(10_000)))
    };
    world.set.acquire(world.now, request).unwrap();
    world
}

/// Another client has adopted the lock on two nodes. One of these nodes is so far away that a round must wait for its answer.
#[test]
fn an_adoption_learns_from_a_far_node_that_its_ticket_was_used() {
    let mut world = adopting_for_ten_seconds();
    let mut slow = Vec::new();
    let failed = (0..5_000).find_map(|now| {
        world.run_to(now);
        for (_, index, command) in slow.extract_if(.., |(due, _, _)| *due == now) {
            world.answer(
                index,
                &command,
                both(Said::Missing, Said::HeldByOther(None)),
            );
        }
        while let Some(command) = world.next_command() {
            for index in command.to.iter().map(NodeId::index) {
                match index {
                    _ if command.operation() != Operation::HandOver => {}
                    0 => world.answer(0, &command, both(Said::Done, Said::Done)),
                    _ => slow.push((now + [0, 450, 20][index], index, command.clone())),
                }
            }
        }
        world.poll_event()
    });
    let reason = failure(failed.expect("an error")).reason;
    assert_matches!(reason, AcquireFailure::Contended { .. });
}

/// The other worker has the second node, and needs the first one.
#[test]
fn an_adoption_does_not_keep_its_node_for_one_that_has_answered_and_frozen() {
    let mut world = adopting_for_ten_seconds();
    let (mut first, mut kept_since) = (None, 0);
    for now in 0..3_000 {
        world.run_to(now);
        if let (150, Some(command)) = (now, &first) {
            world.answer(2, command, both(Said::Missing, Said::HeldByOther(None)));
        }
        while let Some(command) = world.next_command() {
            kept_since = now;
            world.answer(0, &command, both(Said::Done, Said::Done));
            if command.to.contains(node(1)) {
                world.answer(1, &command, both(held(10_000), held(10_000)));
            }
            first.get_or_insert(command);
        }
        assert!(now < kept_since + 1_100, "since {kept_since}");
    }
}

/// One node is down, and one answers late. Only that node can show whether the ticket was used.
#[test]
fn an_adoption_waits_for_the_answer_that_decides_its_error() {
    for wait in [Wait::Try, Wait::Until(at(60_000))] {
        let mut world = World::new(3);
        world.down(2);
        let request = AcquireRequest {
            adopts: Some(Detached {
                owner: other_owner(),
                token: None,
            }),
            ..World::request(wait)
        };
        world.set.acquire(world.now, request).unwrap();
        let command = world.command(Operation::HandOver);
        let missing = || both(Said::Missing, Said::HeldByOther(None));
        world.answer(0, &command, missing());
        world.no_event();
        world.answer(1, &command, missing());
        let reason = failure(world.event()).reason;
        assert_matches!(reason, AcquireFailure::Contended { .. });
    }
}

#[test]
fn after_an_adoption_closing_does_not_wait_for_a_node_that_was_down() {
    let mut world = World::new(3);
    world.down(2);
    let (_, command) = adopt(&mut world, other_owner());
    world.answer_all(&command, &both(Said::Done, Said::Done));
    world.set.close(world.now, at(2_000));
    let release = world.command(Operation::Release);
    world.answer_all(&release, &Said::Done);
    assert!(world.set.is_closed());
}

/// The adoption has one of five nodes. Only a rival can give the others back, and only while the lease lasts. The last node answers
/// after the round is lost.
#[test]
fn an_adoption_gives_up_if_the_lock_is_gone_on_a_quorum_or_its_lease_is_over() {
    let (gone, rival) = (Said::HeldByOther(None), held(TTL));
    for (refusal, now, gives_up) in [(&gone, 0, true), (&rival, 0, false), (&rival, TTL, true)] {
        let mut world = World::new(5);
        let request = AcquireRequest {
            adopts: Some(Detached {
                owner: other_owner(),
                token: None,
            }),
            requested: Some(at(0)),
            ..World::request(Wait::Forever)
        };
        world.now = at(now);
        world.set.acquire(world.now, request).unwrap();
        let command = world.command(Operation::HandOver);
        world.answer(0, &command, both(Said::Done, Said::Done));
        for index in 1..5 {
            world.answer(index, &command, both(Said::Missing, refusal.clone()));
        }
        let has_failed = matches!(world.poll_event(), Some(Event::AcquireFailed(_)));
        assert_eq!(has_failed, gives_up, "{refusal:?} at {now}");
        // no client can use the detached key any more, so it would only block the node
        world.command(if gives_up {
            Operation::Release
        } else {
            Operation::HandOver
        });
    }
}

/// Two clients have some of the nodes each. Both return them to the former owner and try again.
#[test]
fn a_lock_adopted_by_a_lost_round_can_be_adopted_again() {
    let other = other_owner();
    let mut world = World::new(3);
    let (_, command) = adopt(&mut world, other);
    world.answer(0, &command, both(Said::Done, Said::Done));
    world.answer(1, &command, both(Said::HeldByOther(None), held(TTL)));
    world.answer(2, &command, both(Said::HeldByOther(None), held(TTL)));
    let back = world.command(Operation::HandOver);
    assert_eq!((back.from, back.owner), (Some(command.owner), other));
    assert_eq!(back.to, nodes(&[0]));
    world.answer(0, &back, both(Said::Done, Said::Done));
    world.no_event();
    world.run_to(500);
    let again = world.command(Operation::HandOver);
    assert_eq!(again.from, Some(other));
    // another client has it on all nodes now
    world.answer_all(&again, &both(Said::HeldByOther(None), held(TTL)));
    assert_matches!(
        failure(world.event()).reason,
        quorlock_core::event::AcquireFailure::Contended { .. }
    );
    // node 2 had not answered when the round was lost, so the client gives the key back there
    assert_eq!(world.command(Operation::HandOver).to, nodes(&[2]));
    world.no_command();
}

/// Each of two clients is near one node. If both asked again at once, each would always find the key of the other on the far node.
#[test]
fn an_adoption_without_the_first_node_lets_its_rival_go_first() {
    // a node without a key, or with an old one, does not break the tie
    let (free, old) = (|| Said::HeldByOther(None), || held(TTL / 10));
    for (first, near, asks_at_once) in [(free(), 1, true), (old(), 1, true), (free(), 2, false)] {
        let mut world = World::new(3);
        let (_, command) = adopt(&mut world, other_owner());
        world.answer(0, &command, both(Said::Missing, first));
        world.answer(near, &command, both(Said::Done, Said::Done));
        world.run_to(70);
        world.answer(3 - near, &command, both(Said::HeldByOther(None), held(TTL)));
        let back = world.command(Operation::HandOver);
        world.answer(near, &back, both(Said::Done, Said::Done));
        // the rival notices its lost round now, and its next command needs half a round trip
        world.run_to(120);
        assert_eq!(world.next_command().is_some(), asks_at_once, "{near}");
        world.run_to(360);
        assert_eq!(world.next_command().is_some(), !asks_at_once, "{near}");
    }
}

/// The node says that it had our key, but it deletes nothing if it refuses an adoption.
#[test]
fn a_node_that_refuses_to_give_the_key_back_gets_a_release() {
    for refusal in [Said::DeadlinePassed, Said::NotArmed] {
        let mut world = World::new(3);
        let (lock, command) = adopt(&mut world, other_owner());
        world.answer(0, &command, both(Said::Done, Said::Done));
        world.set.cancel(world.now, lock);
        let back = world.command(Operation::HandOver);
        world.answer(0, &back, both(Said::Done, refusal));
        let release = world.command(Operation::Release);
        assert_eq!((release.to, release.owner), (nodes(&[0]), command.owner));
    }
}

#[test]
fn a_key_is_given_back_only_once_if_the_node_no_longer_has_it() {
    let unreplicated = Said::TooFewReplicas { got: 0, wanted: 1 };
    for said in [
        both(Said::Done, unreplicated),
        both(Said::Missing, Said::DeadlinePassed),
    ] {
        let mut world = World::new(1);
        let (lock, _) = adopt(&mut world, other_owner());
        world.set.cancel(world.now, lock);
        let back = world.command(Operation::HandOver);
        world.answer(0, &back, said);
        run_to(&mut world, 400);
        world.no_command();
    }
}

/// A waiter that loses a round releases its votes. If that woke the adoption, the two would wake each other without a pause.
#[test]
fn a_message_does_not_wake_an_adoption() {
    let mut world = waiting(3);
    world.set.cancel(world.now, LockId::from_bits(0));
    let (_, command) = adopt(&mut world, other_owner());
    world.answer(0, &command, both(Said::Done, Said::Done));
    for index in [1, 2] {
        world.answer(index, &command, both(Said::HeldByOther(None), held(TTL)));
    }
    world.command(Operation::HandOver);
    free(&mut world, 1);
    free(&mut world, 2);
    world.set.handle_timeout(world.now);
    world.no_command();
}

/// Two clients adopt the same lock. Node 0 has lost the key, the other client has node 1, and node 2 has not answered.
#[test]
fn a_client_that_gives_up_leaves_the_lock_to_the_other_one() {
    let other = other_owner();
    let mut world = World::new(3);
    let (_, command) = adopt(&mut world, other);
    world.answer(0, &command, both(Said::Missing, Said::HeldByOther(None)));
    world.answer(1, &command, both(Said::HeldByOther(None), held(TTL)));
    // the other client needs the third node
    let back = world.command(Operation::HandOver);
    assert_eq!((back.to, back.owner), (nodes(&[2]), other));
}

/// The busy nodes are a quorum, and may still have the detached lock.
#[test]
fn an_adoption_outlasts_busy_nodes_although_another_one_refuses_late() {
    let mut world = World::new(3);
    let (_, command) = adopt(&mut world, other_owner());
    world.answer(0, &command, failed("BUSY a script is running"));
    world.answer(1, &command, failed("BUSY a script is running"));
    world.answer(2, &command, both(Said::Missing, Said::HeldByOther(None)));
    world.no_event();
}

#[test]
fn an_adoption_outlasts_a_temporary_error_and_reports_a_permanent_one() {
    let mut world = World::new(1);
    let (_, first) = adopt(&mut world, other_owner());
    world.answer(0, &first, failed("LOADING the dataset"));
    world.no_event();
    world.run_to(100);
    let second = world.command(Operation::HandOver);
    world.answer(0, &second, failed("NOPERM no"));
    assert_eq!(failure(world.event()).reason, AcquireFailure::Rejected);
}

/// Two clients have some of the nodes each, and no node sends a message when the other client gives them back.
#[test]
fn an_adopting_client_waits_for_no_message() {
    let mut world = waiting(3);
    // the subscription lasts for a while
    world.set.cancel(world.now, LockId::from_bits(0));
    let other = other_owner();
    let (_, command) = adopt(&mut world, other);
    world.answer(0, &command, both(Said::Done, Said::Done));
    world.answer(1, &command, both(Said::HeldByOther(None), held(TTL)));
    world.answer(2, &command, both(Said::HeldByOther(None), held(TTL)));
    assert_eq!(world.command(Operation::HandOver).owner, other);
    world.run_to(10);
    let again = world.command(Operation::HandOver);
    world.answer_all(&again, &both(Said::Done, Said::Done));
    assert_matches!(world.event(), Event::Acquired(_));
}

/// Another client that has tried the same key may have raised its counter.
#[test]
fn a_lock_is_adopted_although_the_first_token_is_too_low() {
    let other = other_owner();
    let mut config = config(3);
    config.fencing = Fencing::On;
    let mut world = World::with(&config);
    let (lock, command) = adopt(&mut world, other);
    for index in 0..2 {
        world.answer(index, &command, both(Said::Done, Said::TokenTooLow(900)));
    }
    world.no_event();
    // the third node may still hand the lock over, and then gives it back
    assert_eq!(world.command(Operation::HandOver).to, nodes(&[2]));
    let again = world.command(Operation::HandOver);
    assert_eq!(again.from, Some(other));
    assert_eq!(again.token.unwrap().get(), 901);
    world.answer_all(&again, &both(Said::Done, Said::Done));
    assert_eq!(acquired(world.event()).lock, lock);
}

/// A node that refuses only the token still has the detached lock, and so may the node that is loading.
#[test]
fn an_adoption_waits_for_a_node_that_loads_although_its_token_is_too_low() {
    let mut config = config(3);
    config.fencing = Fencing::On;
    let mut world = World::with(&config);
    let (_, command) = adopt(&mut world, other_owner());
    world.answer(0, &command, failed("LOADING the dataset"));
    world.answer(1, &command, both(Said::Done, Said::TokenTooLow(900)));
    world.answer(2, &command, both(Said::Missing, Said::HeldByOther(None)));
    world.no_event();
}

// --- Users who may not end connections or delete keys ---

/// A user who may not run `CLIENT KILL`.
fn cannot_kill() -> ServerInfo {
    ServerInfo {
        can_kill: false,
        ..ServerInfo::default()
    }
}

#[test]
fn where_kill_is_forbidden_an_acquire_has_a_deadline_in_the_servers_clock() {
    repeats_the_release_after_the_deadline(guarded(1, RestartCheck::Off));
}

/// No round takes more than half of the longest lease, so the client allows only for the drift over that time.
#[test]
fn a_round_timeout_without_a_limit_does_not_delay_the_repeated_release() {
    let mut config = config(1);
    (config.timing.round_timeout, config.max_ttl) = (Duration::MAX, Ttl::from_millis(10_000));
    repeats_the_release_after_the_deadline(World::unconnected(&config));
}

fn repeats_the_release_after_the_deadline(mut world: World) {
    let facts = ServerInfo {
        can_kill: false,
        clock: Some(clock(&world, 0)),
        ..up(9_999)
    };
    world.ready_with(0, facts.clone());
    let Some(Event::Node(news)) = world.poll_event() else {
        panic!("news of the node")
    };
    assert!(news.warning.is_some() && news.problem.is_none());
    let lock = world.acquire(Wait::Try);
    let acquire = world.command(Operation::Acquire);
    // the round ends after half of the lease
    let deadline = (EPOCH + 500_000).to_string();
    assert!(encoded(&world, 0, &acquire).contains(&deadline));
    // the connection is cut; the client sends the release on a new connection, and again after the deadline
    world.set.cancel(world.now, lock);
    let release = world.command(Operation::Release);
    world.now = at(1);
    world.down(0);
    world.answer(0, &acquire, Said::ConnectionLost);
    world.answer(0, &release, Said::ConnectionLost);
    world.ready_with(0, facts);
    let release = world.command(Operation::Release);
    world.answer(0, &release, Said::Missing);
    run_to(&mut world, 701);
    world.no_command();
    run_to(&mut world, 702);
    let again = world.command(Operation::Release);
    world.answer(0, &again, Said::Done);
    run_to(&mut world, 10_000);
    world.no_command();
}

/// Releases a lock on the only node, which gets no second release afterwards.
fn releases_once(world: &mut World, lock: LockId) {
    world.set.release(world.now, lock).unwrap();
    let release = world.command(Operation::Release);
    world.answer(0, &release, Said::Done);
    released(world.event());
    run_to(world, 10_000);
    world.no_command();
}

#[test]
fn without_a_broken_connection_no_release_is_repeated() {
    for millis in [0, 1] {
        let mut world = World::unconnected(&config(1));
        world.ready_with(0, cannot_kill());
        world.run_to(millis);
        let lock = world.hold();
        releases_once(&mut world, lock);
    }
}

/// A short-lived program asks for its lock before it is connected.
#[test]
fn a_first_connection_has_no_predecessor_to_clean_up_after() {
    let mut world = World::unconnected(&config(1));
    let lock = world.acquire(Wait::Try);
    world.now = at(1);
    world.ready_with(0, cannot_kill());
    let acquire = world.command(Operation::Acquire);
    world.answer(0, &acquire, Said::Done);
    assert_matches!(world.event(), Event::Acquired(_));
    releases_once(&mut world, lock);
}

#[test]
fn after_a_killed_connection_no_release_is_repeated() {
    let mut world = World::new(1);
    let lock = world.hold();
    world.now = at(1);
    world.down(0);
    world.ready(0);
    releases_once(&mut world, lock);
}

#[test]
fn a_release_that_was_sent_before_the_deadline_is_repeated_behind_it() {
    // the node may execute the acquire until 500 ms, and the client adds 202 ms for the drift of clocks
    for (sent, answered, again) in [
        (1, 499, Some(702)),
        (1, 800, Some(800)),
        (701, 701, Some(702)),
        (702, 702, None),
    ] {
        let mut world = World::unconnected(&config(1));
        world.ready_with(0, cannot_kill());
        let lock = world.hold();
        world.now = at(1);
        world.down(0);
        world.ready_with(0, cannot_kill());
        world.now = at(sent);
        world.set.release(world.now, lock).unwrap();
        let release = world.command(Operation::Release);
        world.now = at(answered);
        world.answer(0, &release, Said::Done);
        if let Some(again) = again {
            if answered < again {
                run_to(&mut world, again - 1);
                world.no_command();
            }
            run_to(&mut world, again);
            let repeated = world.command(Operation::Release);
            world.answer(0, &repeated, Said::Missing);
        }
        run_to(&mut world, 10_000);
        world.no_command();
    }
}

#[test]
fn a_release_that_is_refused_for_good_is_not_confirmed() {
    for (close_at, unconfirmed) in [(10, nodes(&[0])), (2_000, nodes(&[]))] {
        let mut world = World::new(3);
        let lock = world.hold();
        world.set.release(world.now, lock).unwrap();
        let release = world.command(Operation::Release);
        world.answer(0, &release, failed("NOPERM no permissions to run 'del'"));
        world.answer(1, &release, Said::Done);
        world.answer(2, &release, Said::Done);
        released(world.event());
        world.run_to(close_at);
        world.set.close(world.now, Instant::NEVER);
        assert_eq!(world.event(), Event::Closed(Closed { unconfirmed }));
    }
}

/// The answer of node 0 to the acquire comes before the round is lost, or after the release has begun.
#[test]
fn a_key_that_may_not_be_deleted_stays_unless_the_node_has_refused_the_acquire() {
    for (is_late, vote, unconfirmed) in [
        (false, Said::Done, nodes(&[0])),
        (true, Said::Done, nodes(&[0])),
        (
            true,
            failed("NOPERM no permissions to access a key"),
            nodes(&[]),
        ),
    ] {
        let mut world = World::new(2);
        world.acquire(Wait::Try);
        let acquire = world.command(Operation::Acquire);
        let mut answers = [(0, vote), (1, held(100))];
        answers.rotate_left(is_late.into());
        for (index, said) in answers {
            world.answer(index, &acquire, said);
        }
        failure(world.event());
        let release = world.command(Operation::Release);
        assert_eq!(release.to, nodes(&[0]));
        world.answer(0, &release, failed("NOPERM no permissions to run 'del'"));
        world.set.close(world.now, Instant::NEVER);
        assert_eq!(world.event(), Event::Closed(Closed { unconfirmed }));
    }
}

/// The only node answers the acquire after the caller has cancelled it. It has refused an earlier lock with `earlier`.
#[test]
fn closing_names_a_node_that_grants_a_cancelled_lock_and_may_not_delete_it() {
    let forbidden = || failed("NOPERM no permissions to access a key");
    for (earlier, vote, unconfirmed) in [
        (None, Said::Done, nodes(&[0])),
        (Some(failed("OOM out of memory")), Said::Done, nodes(&[0])),
        (Some(forbidden()), Said::Done, nodes(&[0])),
        (None, forbidden(), nodes(&[])),
    ] {
        let mut world = World::new(1);
        if let Some(error) = earlier {
            world.acquire(Wait::Try);
            let acquire = world.command(Operation::Acquire);
            world.answer(0, &acquire, error);
            failure(world.event());
            if let Some(release) = world.next_command() {
                world.answer(0, &release, Said::Missing);
            }
            world.run_to(1);
        }
        let lock = world.acquire(Wait::Try);
        let acquire = world.command(Operation::Acquire);
        world.set.cancel(world.now, lock);
        let release = world.command(Operation::Release);
        world.answer(0, &acquire, vote);
        world.answer(0, &release, failed("NOPERM no permissions to run 'del'"));
        world.set.close(world.now, Instant::NEVER);
        assert_eq!(world.event(), Event::Closed(Closed { unconfirmed }));
    }
}

/// Node 0 gets no vote, because it has too few replicas, or because the caller has cancelled the lock. But it has set our key.
#[test]
fn closing_names_a_node_whose_grant_did_not_count_and_that_may_not_delete_the_key() {
    let unreplicated = Said::TooFewReplicas { got: 0, wanted: 1 };
    for (count, cancels, vote) in [
        (1, false, unreplicated.clone()),
        (1, true, Said::Done),
        (3, true, unreplicated),
    ] {
        let mut world = World::new(count);
        let lock = world.acquire(Wait::Try);
        let acquire = world.command(Operation::Acquire);
        if cancels {
            world.set.cancel(world.now, lock);
        }
        world.answer(0, &acquire, vote);
        let release = world.command(Operation::Release);
        world.answer(0, &release, failed("NOPERM no permissions to run 'del'"));
        for index in 1..count {
            world.answer(index, &release, Said::Missing);
        }
        while world.poll_event().is_some() {}
        world.set.close(world.now, Instant::NEVER);
        let unconfirmed = nodes(&[0]);
        let closed = Event::Closed(Closed { unconfirmed });
        assert_eq!(world.event(), closed, "{count} nodes, cancels: {cancels}");
    }
}

/// The node was frozen, so the lease of our key begins late.
#[test]
fn closing_names_a_node_that_has_set_the_key_late_and_may_not_delete_it() {
    for (close_at, unconfirmed) in [(1_500, nodes(&[0])), (2_000, nodes(&[]))] {
        let mut world = World::new(1);
        let lock = world.acquire(Wait::Try);
        let acquire = world.command(Operation::Acquire);
        world.set.cancel(world.now, lock);
        let release = world.command(Operation::Release);
        world.now = at(900);
        world.answer(0, &acquire, Said::Done);
        world.answer(0, &release, failed("NOPERM no permissions to run 'del'"));
        world.run_to(close_at);
        world.set.close(world.now, Instant::NEVER);
        assert_eq!(world.event(), Event::Closed(Closed { unconfirmed }));
    }
}

/// Node 2 has not granted the lock. Its answer to a renewal or a repair shows that it has our key.
#[test]
fn closing_names_a_node_that_got_the_key_later_and_may_not_delete_it() {
    let unreplicated = Said::TooFewReplicas { got: 0, wanted: 1 };
    for repaired in [None, Some(Said::Done), Some(unreplicated)] {
        let mut world = World::new(3);
        let lock = hold_without_node_2(&mut world);
        let renewal = world.first_renewal();
        world.answer(0, &renewal, Said::Done);
        world.answer(1, &renewal, Said::Done);
        if let Some(said) = repaired {
            world.answer(2, &renewal, Said::Missing);
            let repair = world.command(Operation::Repair);
            world.answer(2, &repair, said);
        } else {
            world.answer(2, &renewal, Said::Done);
        }
        assert_matches!(world.event(), Event::Extended(_));
        world.set.cancel(world.now, lock);
        let release = world.command(Operation::Release);
        world.answer(0, &release, Said::Done);
        world.answer(1, &release, Said::Done);
        world.answer(2, &release, failed("NOPERM no permissions to run 'del'"));
        world.set.close(world.now, Instant::NEVER);
        let unconfirmed = nodes(&[2]);
        assert_eq!(world.event(), Event::Closed(Closed { unconfirmed }));
    }
}

/// Node 2 may still execute the first acquire until 500 ms, so it must get a release of that owner afterwards.
fn check_release_behind_late_acquire(with_waiter: bool) {
    let mut world = World::unconnected(&config(3));
    (0..3).for_each(|index| world.ready_with(index, cannot_kill()));
    let lock = world.acquire(Wait::Try);
    let acquire = world.command(Operation::Acquire);
    world.answer(0, &acquire, Said::Done);
    world.answer(1, &acquire, Said::Done);
    acquired(world.event());
    world.now = at(1);
    world.down(2);
    world.answer(2, &acquire, Said::ConnectionLost);
    world.ready_with(2, cannot_kill());
    world.now = at(2);
    let waiter = with_waiter.then(|| world.acquire(Wait::Forever));
    world.set.release(world.now, lock).unwrap();
    if let Some(waiter) = waiter {
        let handover = world.command(Operation::HandOver);
        world.answer(0, &handover, both(Said::Done, Said::Done));
        world.answer(1, &handover, both(Said::Done, Said::Done));
        world.answer(2, &handover, both(Said::Missing, Said::Done));
        world.set.release(world.now, waiter).unwrap();
        let release = world.command(Operation::Release);
        world.answer_all(&release, &Said::Done);
    } else {
        let release = world.command(Operation::Release);
        world.answer(0, &release, Said::Done);
        world.answer(1, &release, Said::Done);
        world.answer(2, &release, Said::Missing);
    }
    run_to(&mut world, 10_000);
    let again = world.next_command().expect("a release after the deadline");
    assert_eq!((again.owner, again.to), (acquire.owner, node(2).into()));
}

#[test]
fn the_release_of_a_held_lock_is_repeated_behind_a_late_acquire() {
    check_release_behind_late_acquire(false);
}

#[test]
fn the_release_in_a_handover_is_repeated_behind_a_late_acquire() {
    check_release_behind_late_acquire(true);
}

/// A late acquire can't take a key that has a mark. So the client need not wait for its deadline before it closes.
#[test]
fn a_mark_is_not_repeated_behind_a_late_acquire() {
    let (mut world, lock) = held_before_a_late_acquire();
    let mark = world.finish(lock);
    world.answer(0, &mark, both(Said::Done, Said::Done));
    world.set.close(world.now, at(10_000));
    assert!(world.set.is_closed());
}

#[test]
fn a_closed_client_does_not_answer_noscript() {
    let mut world = guarded(1, RestartCheck::Strict);
    world.ready_with(0, up(9_999));
    let arm = world.command(Operation::Arm);
    world.set.close(world.now, at(1_000));
    assert!(world.set.is_closed());
    let error = ServerError::new(b"NOSCRIPT No matching script");
    world.answer(0, &arm, Said::Refused(error));
    world.no_command();
}

#[test]
fn a_repair_has_a_deadline_and_the_release_is_repeated_behind_it() {
    let mut world = World::unconnected(&config(3));
    let facts = |world: &World| ServerInfo {
        clock: Some(clock(world, 0)),
        ..cannot_kill()
    };
    (0..3).for_each(|index| world.ready_with(index, facts(&world)));
    let lock = world.hold();
    world.now = at(800);
    world
        .set
        .extend(world.now, lock, Ttl::new(millis(TTL)).unwrap())
        .unwrap();
    let extend = world.command(Operation::Extend);
    for (index, said) in [Said::Done, Said::Done, Said::Missing]
        .into_iter()
        .enumerate()
    {
        world.answer(index, &extend, said);
    }
    let repair = world.command(Operation::Repair);
    let deadline = (EPOCH + 1_300_000).to_string();
    assert!(encoded(&world, 2, &repair).contains(&deadline));
    world.down(2);
    world.answer(2, &repair, Said::ConnectionLost);
    world.ready_with(2, facts(&world));
    world.set.release(world.now, lock).unwrap();
    let release = world.command(Operation::Release);
    world.answer_all(&release, &Said::Done);
    run_to(&mut world, 1_501);
    world.no_command();
    run_to(&mut world, 1_502);
    assert_eq!(world.command(Operation::Release).to, nodes(&[2]));
}

/// No answer ends this release, so only a timer can end it.
#[test]
fn an_unlock_ends_although_its_node_stays_down() {
    let mut config = config(1);
    config.max_ttl = Ttl::from_millis(1_000);
    let mut world = World::with(&config);
    world.down(0);
    world.set.unlock(world.now, "key", other_owner()).unwrap();
    run_to(&mut world, 600_000);
    world.ready(0);
    world.no_command();
}

#[test]
fn unlock_reaches_a_node_that_comes_back() {
    let mut world = World::new(3);
    world.down(2);
    world.set.unlock(world.now, "key", other_owner()).unwrap();
    let release = world.command(Operation::Release);
    world.answer_all(&release, &Said::Done);
    world.ready(2);
    assert_eq!(world.command(Operation::Release).to, nodes(&[2]));
}

/// Under load, the client stops repeating a release only on a minority. Otherwise the owner would keep its quorum.
#[test]
fn a_busy_client_repeats_an_unlock_that_a_majority_has_refused() {
    let mut config = config(3);
    (config.limits.locks, config.limits.in_flight) = (4, 8);
    let mut world = World::with(&config);
    for _ in 0..6 {
        world.set.unlock(world.now, "other", other_owner()).unwrap();
        world.command(Operation::Release);
    }
    world.set.unlock(world.now, "key", other_owner()).unwrap();
    let release = world.command(Operation::Release);
    world.answer(0, &release, Said::Done);
    for node in [1, 2] {
        world.answer(node, &release, failed("BUSY a script runs"));
    }
    run_to(&mut world, 900);
    assert_eq!(world.command(Operation::Release).to, nodes(&[1, 2]));
}

/// A node that is down keeps each of these releases pending for more than a minute.
#[test]
fn unlocks_cannot_pile_up_releases_without_limit() {
    let mut config = config(3);
    (config.limits.locks, config.limits.in_flight) = (4, 8);
    let mut world = World::with(&config);
    let owner = Owner::new(config.client_id, 7);
    world.down(2);
    for _ in 0..12 {
        world.set.unlock(world.now, "key", owner).unwrap();
    }
    assert_eq!(
        world.set.unlock(world.now, "key", owner),
        Err(RequestError::TooManyLocks { limit: 4 })
    );
}

#[test]
fn an_unverified_release_allows_for_the_configured_drift() {
    let mut config = config(1);
    config.drift.ppm = 200_000;
    let mut world = World::with(&config);
    let lock = world.hold();
    world.set.release(world.now, lock).unwrap();
    world.command(Operation::Release);
    world.run_to(2_000);
    let until = at(1_202);
    assert_eq!(
        released(world.event()).verdict,
        Verdict::Unverified { until }
    );
}
