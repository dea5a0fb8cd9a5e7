//! Tests held locks: renewals, repairs, extensions and losses.

use core::assert_matches;
use core::mem;
use std::collections::VecDeque;

use quorlock_core::commands::{NodeState, Operation, RunId, ServerInfo};
use quorlock_core::event::{LeaseLostCause, Verdict};
use quorlock_core::{
    AcquireRequest, Backoff, Event, ExtendRequestError, LockId, Quorum, Ttl, TtlError, Wait,
};

use crate::support::wire::Wire;
use crate::support::{
    Command, Said, TTL, VALIDITY, World, at, config, failed, held, millis, node, nodes, released,
    run_to,
};

#[test]
fn extended_from_a_third_of_the_lease_on() {
    let mut world = World::new(3);
    world.hold();
    world.run_to(333);
    world.no_command();
    world.run_to(334);
    let command = world.command(Operation::Extend);
    assert_eq!(command.to, nodes(&[0, 1, 2]));
    let started = world.now;
    world.now = at(400);
    world.answer(0, &command, Said::Done);
    world.no_event();
    world.answer(1, &command, Said::Done);
    let Event::Extended(extended) = world.event() else {
        panic!()
    };
    assert_eq!(
        extended.valid_until,
        started + millis(VALIDITY),
        "from the extension's start"
    );
    assert_eq!(extended.extended, nodes(&[0, 1]));
    // and again a third of a lease later
    assert_eq!(world.set.poll_timeout(), Some(started + millis(TTL) / 3));
}

#[test]
fn a_failed_extension_leaves_what_is_held_and_is_tried_again() {
    let mut world = World::new(3);
    world.hold();
    for index in 0..3 {
        world.down(index);
    }
    let mut failures = 0;
    for _ in 0..1_000 {
        if world.now >= at(900) {
            break;
        }
        world.run_to(900);
        while let Some(event) = world.poll_event() {
            match event {
                Event::ExtendFailed(failed) => {
                    failures += 1;
                    assert_eq!(failed.valid_until, at(VALIDITY));
                    assert_eq!(failed.failed, nodes(&[0, 1, 2]));
                }
                Event::Node(_) => {}
                other => panic!("{other:?}"),
            }
        }
        world.no_command();
    }
    assert_eq!(failures, 1, "no retry while all nodes are down");
    for index in 0..3 {
        world.ready(index);
    }
    // a node that reconnects ends the pause before the next try
    world.set.handle_timeout(world.now);
    while let Some(command) = world.poll_command() {
        for node in command.to {
            world.answer(node.index(), &command, Said::Done);
        }
        world.set.handle_timeout(world.now + millis(200));
    }
    let extended = core::iter::from_fn(|| world.poll_event());
    assert!(
        extended
            .into_iter()
            .any(|event| matches!(event, Event::Extended(_)))
    );
}

#[test]
fn a_lock_is_lost_at_the_end_of_validity_whatever_the_network_does() {
    let mut world = World::new(3);
    let lock = world.hold();
    world.run_to(VALIDITY - 1);
    world.command(Operation::Extend);
    world.no_event();
    world.run_to(VALIDITY);
    let Event::Lost(lost) = world.event() else {
        panic!()
    };
    assert_eq!((lost.lock, lost.cause), (lock, LeaseLostCause::Expired));
    assert_eq!((world.now, lost.valid_until), (at(VALIDITY), at(VALIDITY)));
    assert_eq!(world.set.poll_timeout(), None);
}

#[test]
fn a_reply_after_the_end_does_not_restore_the_lock() {
    let mut world = World::new(1);
    world.hold();
    let command = world.first_renewal();
    // the process was paused, and reads the reply before its timer fires
    world.now = at(VALIDITY);
    world.answer(0, &command, Said::Done);
    assert_matches!(world.event(), Event::Lost(_));
    world.no_event();
}

#[test]
fn extension_validity_counts_from_its_start_and_is_checked() {
    let mut world = World::new(1);
    let lock = world.hold();
    world.now = at(100);
    let long = Ttl::new(millis(3_000)).unwrap();
    world.set.extend(world.now, lock, long).unwrap();
    let command = world.command(Operation::Extend);
    assert_eq!(command.ttl, long);
    world.now = at(900);
    world.answer(0, &command, Said::Done);
    let Event::Extended(extended) = world.event() else {
        panic!()
    };
    assert_eq!(extended.valid_until, at(100 + 3_000 - 30 - 2));
}

#[test]
fn a_shorter_extension_does_not_shorten_the_lease() {
    let mut world = World::new(1);
    let lock = world.hold();
    world
        .set
        .extend(world.now, lock, Ttl::new(millis(100)).unwrap())
        .unwrap();
    let command = world.command(Operation::Extend);
    world.answer(0, &command, Said::Done);
    let Event::Extended(extended) = world.event() else {
        panic!()
    };
    assert_eq!(extended.valid_until, at(VALIDITY));
}

#[test]
fn a_node_that_lost_the_key_is_repaired_and_does_not_vote() {
    let mut world = World::new(3);
    world.hold();
    let extend = world.first_renewal();
    world.answer(0, &extend, Said::Missing);
    world.answer(1, &extend, Said::Done);
    world.no_event();
    world.no_command();
    world.answer(2, &extend, Said::Done);
    assert_matches!(world.event(), Event::Extended(_));
    let heal = world.command(Operation::Repair);
    assert_eq!((heal.to, heal.owner), (nodes(&[0]), extend.owner));
    world.answer(0, &heal, Said::Done);
    world.run_to(700);
    let extend = world.command(Operation::Extend);
    for index in 0..2 {
        world.answer(index, &extend, Said::Done);
    }
    let Event::Extended(extended) = world.event() else {
        panic!()
    };
    assert_eq!(extended.repaired, nodes(&[0]));
}

#[test]
fn a_missing_key_that_is_reported_late_is_repaired_too() {
    let mut world = World::new(3);
    world.hold();
    let extend = world.first_renewal();
    world.answer(0, &extend, Said::Done);
    world.answer(1, &extend, Said::Done);
    world.no_command();
    world.answer(2, &extend, Said::Missing);
    assert_eq!(world.command(Operation::Repair).to, nodes(&[2]));
}

/// The reply of a node to a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Says {
    Extended,
    Failed,
    Missing,
    Other,
    Silent,
}

/// The replies of all nodes, and after how many of them the lock is lost, and why.
type Case = (&'static [Says], Option<(usize, LeaseLostCause)>);

#[test]
fn a_lock_ends_as_soon_as_no_quorum_can_have_its_key() {
    use Says::{Extended, Failed, Missing, Other, Silent};
    let table: [Case; 15] = [
        (&[Missing], Some((1, LeaseLostCause::KeyMissing))),
        (&[Other], Some((1, LeaseLostCause::Overtaken))),
        (
            &[Missing, Missing, Extended],
            Some((2, LeaseLostCause::KeyMissing)),
        ),
        (
            &[Missing, Extended, Missing],
            Some((3, LeaseLostCause::KeyMissing)),
        ),
        (
            &[Missing, Other, Silent],
            Some((2, LeaseLostCause::KeyMissing)),
        ),
        (
            &[Other, Other, Silent],
            Some((2, LeaseLostCause::Overtaken)),
        ),
        // with an even number of nodes, the lock ends before a quorum has answered
        (&[Other, Other], Some((1, LeaseLostCause::Overtaken))),
        (
            &[Other, Other, Other, Other],
            Some((2, LeaseLostCause::Overtaken)),
        ),
        // the vote is lost with the second reply, and the third one still counts
        (
            &[Missing, Failed, Missing],
            Some((3, LeaseLostCause::KeyMissing)),
        ),
        (&[Missing, Failed, Silent], None),
        (&[Missing, Extended, Extended], None),
        (&[Other, Extended, Silent], None),
        (&[Failed, Failed, Failed], None),
        (&[Missing, Missing, Extended, Extended, Silent], None),
        (
            &[Missing, Extended, Other, Extended, Missing],
            Some((5, LeaseLostCause::KeyMissing)),
        ),
    ];
    for (says, expected) in table {
        let mut world = World::new(says.len());
        let lock = world.hold();
        let extend = world.first_renewal();
        let mut lost = None;
        for (index, says) in says.iter().enumerate() {
            let answer = match says {
                Extended => Said::Done,
                Failed => Said::ConnectionLost,
                Missing => Said::Missing,
                Other => held(500),
                Silent => continue,
            };
            world.answer(index, &extend, answer);
            while let Some(event) = world.poll_event() {
                if let Event::Lost(event) = event {
                    assert_eq!((event.lock, lost), (lock, None));
                    lost = Some((index + 1, event.cause));
                }
            }
        }
        assert_eq!(lost, expected, "{says:?}");
        if lost.is_some() {
            world.run_to(2 * TTL);
            world.no_command();
        }
    }
}

#[test]
fn a_reply_to_an_earlier_renewal_still_counts() {
    let mut world = World::new(3);
    world.hold();
    let extend = world.first_renewal();
    world.answer(0, &extend, Said::Missing);
    world.answer(1, &extend, Said::ConnectionLost);
    assert_matches!(world.event(), Event::ExtendFailed(_));
    world.answer(2, &extend, Said::Done);
    world.run_to(500);
    let again = world.command(Operation::Extend);
    assert_eq!(again.to, nodes(&[1]), "the others have answered");
    world.answer(1, &again, Said::Missing);
    assert_matches!(world.event(), Event::ExtendFailed(_));
    let Event::Lost(lost) = world.event() else {
        panic!()
    };
    assert_eq!(
        lost.cause,
        LeaseLostCause::KeyMissing,
        "only node 2 has the key"
    );
}

#[test]
fn a_node_that_never_had_the_key_does_not_count_as_one_that_may_have_it() {
    let mut world = World::new(3);
    world.acquire(Wait::Try);
    let acquire = world.command(Operation::Acquire);
    world.answer(0, &acquire, held(500));
    world.answer(1, &acquire, Said::Done);
    world.answer(2, &acquire, Said::Done);
    assert_matches!(world.event(), Event::Acquired(_));
    let extend = world.first_renewal();
    world.answer(1, &extend, Said::Missing);
    assert_matches!(world.event(), Event::Lost(_));
}

#[test]
fn a_node_that_is_being_repaired_may_have_the_key() {
    for (repaired, lost) in [
        (None, false),
        (Some(Said::Done), false),
        (Some(held(500)), true),
    ] {
        let mut world = World::new(3);
        world.hold();
        let extend = world.first_renewal();
        world.answer(0, &extend, Said::Missing);
        world.answer(1, &extend, Said::Done);
        world.answer(2, &extend, Said::Done);
        assert_matches!(world.event(), Event::Extended(_));
        let repair = world.command(Operation::Repair);
        if let Some(answer) = repaired {
            world.answer(0, &repair, answer);
        }
        world.run_to(700);
        let extend = world.command(Operation::Extend);
        world.answer(1, &extend, Said::Missing);
        let event = world.poll_event();
        assert_eq!(matches!(event, Some(Event::Lost(_))), lost, "{event:?}");
    }
}

#[test]
fn a_rival_with_a_quorum_ends_the_lock_at_once() {
    let mut world = World::new(3);
    world.hold();
    let extend = world.first_renewal();
    world.answer(0, &extend, held(500));
    world.answer(1, &extend, held(500));
    assert_matches!(world.event(), Event::ExtendFailed(_));
    let Event::Lost(lost) = world.event() else {
        panic!()
    };
    assert_eq!(lost.cause, LeaseLostCause::Overtaken);
}

#[test]
fn without_auto_extension_nothing_is_sent() {
    let mut world = World::new(1);
    let mut request = World::request(Wait::Try);
    request.auto_extend = false;
    world.set.acquire(world.now, request).unwrap();
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, Said::Done);
    world.event();
    world.run_to(VALIDITY);
    world.no_command();
    assert_matches!(world.event(), Event::Lost(_));
}

/// The extension succeeds although one node fails, or it fails on two nodes.
#[test]
fn an_extension_does_not_start_automatic_renewals() {
    for second in [Said::Done, failed("OOM")] {
        let mut world = World::new(3);
        let mut request = World::request(Wait::Try);
        request.auto_extend = false;
        let lock = world.set.acquire(world.now, request).unwrap();
        let acquire = world.command(Operation::Acquire);
        world.answer_all(&acquire, &Said::Done);
        world.set.extend(world.now, lock, ttl(TTL)).unwrap();
        let extend = world.command(Operation::Extend);
        world.answer(0, &extend, failed("OOM"));
        world.answer(1, &extend, second);
        world.answer(2, &extend, Said::Done);
        run_to(&mut world, VALIDITY);
        world.no_command();
        assert_matches!(world.event(), Event::Lost(_));
    }
}

/// The release of the last holder was still on its way to one node. If one of the others fails now, the lock is lost.
#[test]
fn a_node_that_has_refused_the_lock_gets_the_key_soon() {
    for refusal in [held(TTL), Said::DeadlinePassed] {
        let mut world = World::new(3);
        world.acquire(Wait::Try);
        let command = world.command(Operation::Acquire);
        world.answer(0, &command, refusal);
        world.answer(1, &command, Said::Done);
        world.answer(2, &command, Said::Done);
        assert_matches!(world.event(), Event::Acquired(_));
        world.run_to(20);
        let renewal = world.command(Operation::Extend);
        world.answer(0, &renewal, Said::Missing);
        world.answer(1, &renewal, Said::Done);
        world.answer(2, &renewal, Said::Done);
        assert_eq!(world.command(Operation::Repair).to, nodes(&[0]));
    }
}

#[test]
fn a_node_that_lacked_the_script_after_the_grant_gets_the_key_soon() {
    // a full node would refuse the key again
    for (error, is_soon) in [("NOSCRIPT No matching script", true), ("OOM", false)] {
        let mut world = World::new(3);
        world.acquire(Wait::Try);
        let command = world.command(Operation::Acquire);
        world.answer(1, &command, Said::Done);
        world.answer(2, &command, Said::Done);
        world.answer(0, &command, failed(error));
        world.event();
        world.run_to(200);
        let next = world.next_command().map(|it| it.operation());
        assert_eq!(next, is_soon.then_some(Operation::Extend), "{error}");
    }
}

/// The node refuses after the grant, and the other key is old or has no end. The pauses between the renewals double.
#[test]
fn a_node_with_the_key_of_another_owner_is_asked_again_until_it_is_repaired() {
    // the end of the key, and the answer to the last renewal
    let cases = [
        (Some(2_000), Said::Missing),
        (None, Said::HeldByOther(None)),
    ];
    let orders = [[0, 1, 2], [1, 2, 0]];
    for ((end, last), order) in cases.iter().flat_map(|it| orders.map(|order| (it, order))) {
        let taken = |now| Said::HeldByOther(end.map(|end| millis(end - now)));
        let mut world = World::new(3);
        let request = AcquireRequest::new("key", Ttl::from_millis(10_000));
        world.set.acquire(world.now, request).unwrap();
        let command = world.command(Operation::Acquire);
        world.answer(1, &command, Said::Done);
        world.answer(2, &command, Said::Done);
        world.answer(0, &command, taken(0));
        for due in [20, 40, 60, 100, 180, 340, 660, 1_300, 2_580] {
            world.event();
            world.run_to(5_000);
            assert_eq!(world.now, at(due));
            let renewal = world.command(Operation::Extend);
            let (renewed, repaired) = if due < 2_000 {
                (&taken(due), &taken(due))
            } else {
                (last, &Said::Done)
            };
            for index in order {
                let said = if index == 0 { renewed } else { &Said::Done };
                world.answer(index, &renewal, said.clone());
            }
            let repair = world.command(Operation::Repair);
            world.answer(0, &repair, repaired.clone());
        }
        world.event();
        world.run_to(5_300);
        world.no_command();
    }
}

/// A lock on the nodes 1 and 2. The connection to node 0 has broken during the acquire, and its first renewal has found another owner
/// there. Returns the lock, and the repair of that node.
fn with_pending_repair(can_kill: bool) -> (World, LockId, Command) {
    let mut world = World::new(3);
    let lock = world.acquire(Wait::Try);
    let command = world.command(Operation::Acquire);
    world.answer(1, &command, Said::Done);
    world.answer(2, &command, Said::Done);
    world.answer(0, &command, Said::ConnectionLost);
    world.down(0);
    run_to(&mut world, 200);
    let facts = ServerInfo {
        can_kill,
        ..ServerInfo::default()
    };
    world.ready_with(0, facts);
    world.set.handle_timeout(world.now);
    let renewal = world.command(Operation::Extend);
    for (index, said) in [held(TTL), Said::Done, Said::Done].into_iter().enumerate() {
        world.answer(index, &renewal, said);
    }
    let repair = world.command(Operation::Repair);
    (world, lock, repair)
}

/// How often the holder tries again within its first lease. `left` gives the lease of the other key, from the milliseconds that have
/// passed.
fn repairs_within_a_lease(mut left: impl FnMut(u64) -> u64) -> usize {
    let (mut world, _, mut repair) = with_pending_repair(true);
    let mut repairs = 0;
    loop {
        let passed = world.now.as_nanos() / 1_000_000;
        world.answer(0, &repair, held(left(passed)));
        run_to(&mut world, TTL);
        let Some(renewal) = world.next_command() else {
            return repairs;
        };
        for (index, said) in [(0, Said::Missing), (1, Said::Done), (2, Said::Done)] {
            world.answer(index, &renewal, said);
        }
        repair = world.command(Operation::Repair);
        repairs += 1;
    }
}

/// A waiter sets a new key each time that it asks. A key that stays belongs to a crashed client, and a long one is the mark of a job.
#[test]
fn only_new_keys_make_a_holder_repair_a_node_often() {
    for lease in [TTL / 20, TTL / 2, TTL, TTL * 5] {
        assert!(repairs_within_a_lease(|_| lease) >= 30, "{lease}");
    }
    // the first key is longer than the later ones, but that does not make them old
    let mut first = Some(TTL / 2);
    assert!(repairs_within_a_lease(|_| first.take().unwrap_or(TTL / 20)) >= 30);
    assert_eq!(repairs_within_a_lease(|passed| TTL - passed), 6);
    let too_long = u64::from(Ttl::MAX.as_millis()) + 1;
    assert_eq!(repairs_within_a_lease(|_| too_long), 6);
}

/// Without `CLIENT KILL`, the acquire on the broken connection may still set our key.
#[test]
fn a_node_that_refuses_a_repair_gets_the_release_if_an_old_acquire_may_still_arrive() {
    for (can_kill, released_on) in [(true, nodes(&[1, 2])), (false, nodes(&[0, 1, 2]))] {
        let (mut world, lock, repair) = with_pending_repair(can_kill);
        world.answer(0, &repair, held(TTL));
        world.set.release(world.now, lock).unwrap();
        assert_eq!(world.command(Operation::Release).to, released_on);
    }
}

#[test]
fn a_node_whose_repair_has_failed_still_counts_as_lacking_the_key() {
    let (mut world, _, repair) = with_pending_repair(true);
    world.answer(0, &repair, failed("OOM"));
    world.down(0);
    run_to(&mut world, 700);
    let renewal = world.command(Operation::Extend);
    world.answer(1, &renewal, Said::Missing);
    let mut events = core::iter::from_fn(|| world.poll_event());
    assert!(events.any(|it| matches!(it, Event::Lost(_))));
}

#[test]
fn a_node_that_comes_after_the_grant_gets_the_key_at_once() {
    let mut world = World::unconnected(&config(3));
    world.acquire(Wait::Try);
    world.ready(0);
    world.ready(1);
    let command = world.command(Operation::Acquire);
    world.answer_all(&command, &Said::Done);
    assert_matches!(world.event(), Event::Acquired(_));
    world.now = at(10);
    world.ready(2);
    while world.poll_event().is_some() {}
    world.set.handle_timeout(world.now);
    let extend = world.command(Operation::Extend);
    for index in 0..2 {
        world.answer(index, &extend, Said::Done);
    }
    world.answer(2, &extend, Said::Missing);
    assert_eq!(world.command(Operation::Repair).to, nodes(&[2]));
}

#[test]
fn a_node_that_comes_back_starts_no_extension_that_was_not_asked_for() {
    let mut world = World::new(1);
    let mut request = World::request(Wait::Try);
    request.auto_extend = false;
    let lock = world.set.acquire(world.now, request).unwrap();
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, Said::Done);
    world.down(0);
    world
        .set
        .extend(world.now, lock, Ttl::new(millis(TTL)).unwrap())
        .unwrap();
    world.now = at(10);
    world.ready(0);
    while world.poll_event().is_some() {}
    world.run_to(500);
    world.no_command();
}

#[test]
fn a_loss_is_told_shortly_before_the_end() {
    for (ttl, notice) in [(TTL, 10), (42, 5)] {
        let mut config = config(1);
        config.timing.lost_notice = millis(10);
        let mut world = World::with(&config);
        let mut request = World::request(Wait::Try);
        request.auto_extend = false;
        request.ttl = Ttl::new(millis(ttl)).unwrap();
        world.set.acquire(world.now, request).unwrap();
        let command = world.command(Operation::Acquire);
        world.answer(0, &command, Said::Done);
        let Event::Acquired(acquired) = world.event() else {
            panic!()
        };
        world.run_to(5_000);
        let Event::Lost(lost) = world.event() else {
            panic!()
        };
        assert_eq!(lost.valid_until, acquired.valid_until);
        let told = acquired.valid_until.duration_since(world.now);
        assert!(
            told <= millis(notice) && told > millis(notice - 1),
            "{told:?}"
        );
    }
}

#[test]
fn a_node_that_comes_while_an_extension_is_pending_takes_part_in_it() {
    let mut world = World::new(3);
    world.hold();
    world.down(2);
    world.run_to(334);
    while world.poll_event().is_some() {}
    let extend = world.first_renewal();
    assert_eq!(extend.to, nodes(&[0, 1]));
    world.answer(0, &extend, Said::Done);
    // node 1 is silent; node 2 is back and completes the quorum
    world.ready(2);
    let late = world.command(Operation::Extend);
    assert_eq!((late.to, late.id), (nodes(&[2]), extend.id));
    world.answer(2, &late, Said::Done);
    while let Some(event) = world.poll_event() {
        if let Event::Extended(extended) = event {
            assert_eq!(extended.extended, nodes(&[0, 2]));
            return;
        }
    }
    panic!("not extended");
}

#[test]
fn a_disconnected_node_is_not_repaired() {
    let mut world = World::new(3);
    world.hold();
    let extend = world.first_renewal();
    world.answer(2, &extend, Said::Missing);
    world.down(2);
    world.answer(0, &extend, Said::Done);
    world.answer(1, &extend, Said::Done);
    world.no_command();
}

// --- Extensions that fail, overlap, or are never answered ---

fn ttl(length: u64) -> Ttl {
    Ttl::new(millis(length)).unwrap()
}

#[test]
fn an_extension_knows_the_results_that_were_not_polled() {
    let mut world = World::new(1);
    let lock = world.hold();
    for earlier in [0, 1] {
        let turn = world.set.extend(world.now, lock, ttl(TTL));
        assert_eq!(turn, Ok(earlier));
        let renewal = world.command(Operation::Extend);
        world.answer(0, &renewal, Said::Done);
    }
}

#[test]
fn an_extension_that_is_asked_for_while_one_is_pending_follows_it() {
    let mut world = World::new(1);
    let lock = world.hold();
    world.now = at(100);
    let turn = world.set.extend(world.now, lock, ttl(TTL));
    assert_eq!(turn, Ok(0));
    let older = world.command(Operation::Extend);
    for length in [2_000, 3_000] {
        let turn = world.set.extend(world.now, lock, ttl(length));
        assert_eq!(turn, Ok(1));
    }
    world.no_command();
    world.now = at(200);
    world.answer(0, &older, Said::Done);
    let Event::Extended(extended) = world.event() else {
        panic!()
    };
    assert_eq!(extended.valid_until, at(100 + VALIDITY));
    let newer = world.command(Operation::Extend);
    assert_ne!(newer.id, older.id);
    // a duplicate reply to the first extension, which changes nothing
    world.answer(0, &older, Said::Done);
    world.no_event();
    world.answer(0, &newer, Said::Done);
    let Event::Extended(extended) = world.event() else {
        panic!()
    };
    assert_eq!(extended.valid_until, at(200 + 3_000 - 30 - 2));
    world.no_command();
}

#[test]
fn a_loss_drops_the_extension_that_waits() {
    let mut world = World::new(1);
    let lock = world.hold();
    let renewal = world.first_renewal();
    world.set.extend(world.now, lock, ttl(TTL)).unwrap();
    world.answer(0, &renewal, Said::Missing);
    assert_matches!(world.event(), Event::ExtendFailed(_));
    assert_matches!(world.event(), Event::Lost(_));
    world.no_event();
    world.no_command();
}

/// A world with a lock on five nodes, of which four must vote, and the first renewal of that lock.
fn renewal_by_four_of_five() -> (World, Command) {
    let mut config = config(5);
    config.quorum = Quorum::Votes(4);
    let mut world = World::with(&config);
    world.hold();
    let renewal = world.first_renewal();
    (world, renewal)
}

/// While nodes are added, old clients need only a majority of the old nodes. So a majority of all nodes must not renew a lease.
#[test]
fn a_renewal_needs_the_configured_quorum() {
    let (mut world, renewal) = renewal_by_four_of_five();
    for node in 2..5 {
        world.answer(node, &renewal, Said::Done);
    }
    world.no_event();
    world.answer(0, &renewal, Said::Done);
    assert_matches!(world.event(), Event::Extended(_));
}

#[test]
fn a_lock_is_lost_as_soon_as_too_few_nodes_have_its_key() {
    let (mut world, renewal) = renewal_by_four_of_five();
    world.answer(0, &renewal, Said::Missing);
    world.answer(1, &renewal, Said::Missing);
    assert_matches!(world.event(), Event::ExtendFailed(_));
    assert_matches!(world.event(), Event::Lost(it) if it.cause == LeaseLostCause::KeyMissing);
}

#[test]
fn a_loss_is_told_shortly_before_the_end_of_a_renewed_lease() {
    let mut config = config(1);
    config.timing.lost_notice = millis(10);
    let mut world = World::with(&config);
    let lock = world.hold();
    world.now = at(100);
    world.set.extend(world.now, lock, ttl(TTL)).unwrap();
    let renewal = world.command(Operation::Extend);
    world.answer(0, &renewal, Said::Done);
    assert_matches!(world.event(), Event::Extended(_));
    world.set.handle_timeout(at(100 + VALIDITY - 10));
    assert_matches!(world.event(), Event::Lost(_));
}

/// The third node may have renewed the lease just before it answered.
#[test]
fn a_late_renewal_counts_for_the_end_of_the_lease() {
    let mut world = World::new(3);
    let lock = world.hold();
    let renewal = world.first_renewal();
    world.answer(0, &renewal, Said::Done);
    world.answer(1, &renewal, Said::Done);
    assert_matches!(world.event(), Event::Extended(_));
    world.run_to(600);
    world.answer(2, &renewal, Said::Done);
    world.set.release(world.now, lock).unwrap();
    while world.poll_command().is_some() {}
    world.run_to(3_000);
    let verdict = released(world.event()).verdict;
    let is_late_enough = matches!(verdict, Verdict::Unverified { until } if until >= at(1_600));
    assert!(is_late_enough, "{verdict:?}");
}

/// A node may have executed a command as soon as it was sent, or only just before it answered.
#[test]
fn an_unverified_release_allows_for_each_command_that_may_have_prolonged_the_key() {
    let lasts_until = |mut world: World, lock, end| {
        world.set.release(world.now, lock).unwrap();
        while world.poll_command().is_some() {}
        run_to(&mut world, 10_000);
        let verdict = released(world.event()).verdict;
        let is_late_enough = matches!(verdict, Verdict::Unverified { until } if until >= at(end));
        assert!(is_late_enough, "{verdict:?} before {end} ms");
    };
    // an extension without any answer
    let mut world = World::new(3);
    let lock = world.hold();
    world.set.extend(world.now, lock, ttl(5_000)).unwrap();
    lasts_until(world, lock, 5_000);

    // a late repair
    let (mut world, lock, repair) = healing();
    world.now = at(300);
    world.answer(2, &repair, Said::Done);
    lasts_until(world, lock, 300 + TTL);

    // a long extension that node 2 answers after a shorter one has won
    let mut world = World::new(3);
    let lock = world.hold();
    let [long, _] = [(0, 5_000), (4_000, TTL)].map(|(now, length)| {
        world.now = at(now);
        world.set.extend(world.now, lock, ttl(length)).unwrap();
        let extend = world.command(Operation::Extend);
        world.answer(0, &extend, Said::Done);
        world.answer(1, &extend, Said::Done);
        extend
    });
    world.now = at(4_200);
    world.answer(2, &long, Said::Done);
    lasts_until(world, lock, 4_200 + 5_000);
}

/// An extension to an hour may have been executed, although its replies are lost.
#[test]
fn a_broken_extension_counts_for_the_end_of_the_lease() {
    let mut world = World::new(3);
    let lock = world.hold();
    world.set.extend(world.now, lock, ttl(3_600_000)).unwrap();
    let extend = world.command(Operation::Extend);
    for n in 0..3 {
        world.down(n);
    }
    for n in 0..3 {
        world.answer(n, &extend, Said::ConnectionLost);
    }
    assert_matches!(world.event(), Event::ExtendFailed(_));
    world.set.release(world.now, lock).unwrap();
    while world.poll_command().is_some() {}
    world.run_to(2_100);
    let Event::Released(r) = world.event() else {
        panic!()
    };
    let Verdict::Unverified { until } = r.verdict else {
        panic!("{r:?}")
    };
    assert!(
        until >= at(3_600_000),
        "until {until:?}: the nodes may hold it for an hour"
    );
}

/// An invalid lease must not affect the automatic extensions.
#[test]
fn an_extension_within_the_allowance_is_refused() {
    let mut world = World::new(3);
    let lock = world.hold();
    let refused = world.set.extend(world.now, lock, ttl(2));
    assert_matches!(
        refused,
        Err(ExtendRequestError::Ttl(TtlError::WithinDrift { .. }))
    );
    // from here on, all nodes answer at once
    for t in 1..3_000 {
        world.now = at(t);
        if world.set.poll_timeout().is_some_and(|d| d <= world.now) {
            world.set.handle_timeout(world.now);
        }
        while let Some(c) = world.poll_command() {
            for n in c.to {
                world.answer(n.index(), &c, Said::Done);
            }
        }
        while let Some(e) = world.poll_event() {
            assert!(
                !matches!(e, Event::Lost(_)),
                "{e:?} though every node grants at once"
            );
        }
    }
}

/// Extending more often than a round trip takes must not lose the lock.
#[test]
fn frequent_extensions_do_not_lose_the_lock() {
    let mut world = World::new(3);
    let lock = world.hold();
    let mut flight: Vec<(u64, Command)> = Vec::new();
    for t in 1..3_000 {
        world.now = at(t);
        for (_, c) in flight
            .extract_if(.., |(due, _)| *due == t)
            .collect::<Vec<_>>()
        {
            for n in c.to {
                world.answer(n.index(), &c, Said::Done);
            }
        }
        if t % 20 == 0 {
            world.set.extend(world.now, lock, ttl(TTL)).unwrap();
        }
        if world.set.poll_timeout().is_some_and(|d| d <= world.now) {
            world.set.handle_timeout(world.now);
        }
        while let Some(c) = world.poll_command() {
            flight.push((t + 30, c));
        }
        while let Some(e) = world.poll_event() {
            assert!(!matches!(e, Event::Lost(_)), "{e:?} at {t} ms");
        }
    }
}

#[test]
fn an_extension_is_reported_with_the_lowest_limit_on_locks() {
    let mut config = config(3);
    config.limits.locks = 1;
    let mut world = World::with(&config);
    let lock = world.hold();
    world.set.extend(world.now, lock, ttl(TTL)).unwrap();
    let e = world.command(Operation::Extend);
    world.answer(0, &e, Said::Done);
    world.down(2);
    world.answer(1, &e, Said::Done);
    let mut seen = false;
    while let Some(e) = world.poll_event() {
        seen |= matches!(e, Event::Extended(_));
    }
    assert!(seen);
}

#[test]
fn a_repair_falls_back_to_the_text() {
    let mut world = World::new(3);
    let lock = world.hold();
    world.set.extend(world.now, lock, ttl(TTL)).unwrap();
    let e = world.command(Operation::Extend);
    world.answer(0, &e, Said::Done);
    world.answer(1, &e, Said::Done);
    world.answer(2, &e, Said::Missing);
    let h = world.command(Operation::Repair);
    world.answer(2, &h, failed("NOSCRIPT No matching script."));
    let h = world.command(Operation::Repair);
    assert!(h.use_eval);
    world.answer(2, &h, failed("NOSCRIPT No matching script."));
    world.no_command();
}

/// With two open repairs, a refusal of the first one would keep the release from the node, and the second one could set our key.
#[test]
fn a_node_gets_no_second_repair_before_it_has_answered_the_first() {
    let (mut world, lock, repair) = healing();
    let renew = |world: &mut World| {
        world.set.extend(world.now, lock, ttl(TTL)).unwrap();
        world.command(Operation::Extend)
    };
    let miss_key = |world: &mut World, extend: &Command| {
        world.answer(2, extend, Said::Missing);
        world.answer(0, extend, Said::Done);
        world.answer(1, extend, Said::Done);
    };
    let extend = renew(&mut world);
    world.answer(2, &repair, failed("NOSCRIPT No matching script."));
    let repair = world.command(Operation::Repair);
    miss_key(&mut world, &extend);
    world.no_command();
    world.answer(2, &repair, held(500));
    let extend = renew(&mut world);
    miss_key(&mut world, &extend);
    assert_eq!(world.command(Operation::Repair).to, nodes(&[2]));
}

/// A held lock that is being repaired on node 2 of three.
fn healing() -> (World, LockId, Command) {
    let mut world = World::new(3);
    let lock = world.hold();
    world.set.extend(world.now, lock, ttl(TTL)).unwrap();
    let extend = world.command(Operation::Extend);
    world.answer(0, &extend, Said::Done);
    world.answer(1, &extend, Said::Done);
    assert_matches!(world.event(), Event::Extended(_));
    world.answer(2, &extend, Said::Missing);
    let heal = world.command(Operation::Repair);
    (world, lock, heal)
}

#[test]
fn a_failed_repair_is_left_to_the_next_extension() {
    let (mut world, lock, heal) = healing();
    world.answer(2, &heal, failed("OOM command not allowed"));
    world.no_command();
    // the node may have executed it
    world.set.release(world.now, lock).unwrap();
    assert_eq!(world.command(Operation::Release).to, nodes(&[0, 1, 2]));
}

/// A proxy has lost the reply to the repair of node 2. The next renewal finds our key there. So the lock survives when node 0 loses
/// the key.
#[test]
fn a_node_that_renews_after_a_failed_repair_counts_again() {
    let (mut world, lock, heal) = healing();
    world.answer(2, &heal, failed("ERR upstream timed out"));
    world.set.extend(world.now, lock, ttl(TTL)).unwrap();
    let extend = world.command(Operation::Extend);
    world.answer(2, &extend, Said::Done);
    world.answer(0, &extend, Said::Missing);
    world.answer(1, &extend, Said::Done);
    assert_matches!(world.event(), Event::Extended(_));
    world.no_event();
}

#[test]
fn a_key_that_another_client_took_is_not_released() {
    let (mut world, lock, heal) = healing();
    world.answer(2, &heal, Said::HeldByOther(None));
    world.set.release(world.now, lock).unwrap();
    assert_eq!(world.command(Operation::Release).to, nodes(&[0, 1]));
}

#[test]
fn an_extension_falls_back_to_the_text_once() {
    let mut world = World::new(1);
    let lock = world.hold();
    world.set.extend(world.now, lock, ttl(TTL)).unwrap();
    let short = world.command(Operation::Extend);
    world.answer(0, &short, failed("NOSCRIPT No matching script."));
    world.no_event();
    let long = world.command(Operation::Extend);
    assert!(long.use_eval);
    world.answer(0, &long, failed("NOSCRIPT No matching script."));
    assert_matches!(world.event(), Event::ExtendFailed(_));
    world.no_command();
    world.set.extend(world.now, lock, ttl(TTL)).unwrap();
    let refused = world.command(Operation::Extend);
    world.answer(0, &refused, failed("OOM command not allowed"));
    assert_matches!(world.event(), Event::ExtendFailed(_));
    world.no_command();
}

#[test]
fn an_extension_falls_back_to_the_text_on_each_connection() {
    let mut world = World::new(3);
    let lock = world.hold();
    world.set.extend(world.now, lock, ttl(TTL)).unwrap();
    for _ in 0..2 {
        let digest = world.command(Operation::Extend);
        world.answer(0, &digest, failed("NOSCRIPT No matching script."));
        let text = world.command(Operation::Extend);
        assert!(text.use_eval && !digest.use_eval);
        world.down(0);
        world.answer(0, &text, Said::ConnectionLost);
        world.ready(0);
    }
}

/// A repair uses the same length, and its key must last as long as the lock is valid.
#[test]
fn a_shorter_lease_asks_for_what_is_left_of_the_longer_one() {
    let mut world = World::new(1);
    let lock = world.hold();
    world.now = at(400);
    let short = Ttl::new(millis(100)).unwrap();
    world.set.extend(world.now, lock, short).unwrap();
    let extend = world.command(Operation::Extend);
    // the lease of 1 s may end 1 % and 2 ms later on a slow server
    assert_eq!(extend.ttl.as_millis(), 612);
    world.answer(0, &extend, Said::Done);
    world.now = at(500);
    world.set.extend(world.now, lock, short).unwrap();
    let extend = world.command(Operation::Extend);
    assert_eq!(extend.ttl.as_millis(), 512);
    world.answer(0, &extend, Said::Done);
    // the longer lease may also come from an extension
    for length in [5_000, 100] {
        world.set.extend(world.now, lock, ttl(length)).unwrap();
        let extend = world.command(Operation::Extend);
        assert!(extend.ttl >= ttl(5_000), "{extend:?}");
        world.answer(0, &extend, Said::Done);
    }
}

#[test]
fn no_lease_is_renewed_for_longer_than_the_longest() {
    let mut config = config(1);
    config.max_ttl = ttl(TTL);
    let mut world = World::with(&config);
    let lock = world.hold();
    let longer = ttl(TTL + 1);
    let refused = ExtendRequestError::Ttl(TtlError::AboveMax {
        ttl: longer,
        max: ttl(TTL),
    });
    assert_eq!(world.set.extend(world.now, lock, longer), Err(refused));
    world.no_command();
    let longest = world.set.extend(world.now, lock, ttl(TTL));
    assert_eq!(longest, Ok(0));
}

#[test]
fn a_reconnected_node_that_has_the_key_causes_no_extension() {
    let mut world = World::new(3);
    world.hold();
    world.down(2);
    world.ready(2);
    world.set.handle_timeout(world.now);
    world.no_command();
}

// --- Renewals of many locks, and on nodes that answer late ---

/// Acquires this many locks at the present time.
fn hold_many(world: &mut World, count: usize, ttl: Ttl) {
    for number in 0..count {
        let request = AcquireRequest::new(format!("key-{number}"), ttl);
        world.set.acquire(world.now, request).unwrap();
        let command = world.command(Operation::Acquire);
        world.answer_all(&command, &Said::Done);
        assert_matches!(world.event(), Event::Acquired(_));
    }
}

fn commands(world: &mut World) -> Vec<Command> {
    core::iter::from_fn(|| world.next_command()).collect()
}

/// Otherwise a client with many locks would get no new one while it renews them.
#[test]
fn a_pending_renewal_does_not_hold_up_a_waiter() {
    let mut config = config(1);
    config.limits.in_flight = 4;
    let mut wire = Wire::ready(config);
    let request = |key: &'static str| AcquireRequest {
        wait: Wait::Forever,
        ..AcquireRequest::new(key, Ttl::from_millis(900))
    };
    wire.client.acquire(wire.now, request("held")).unwrap();
    wire.sent();
    wire.receive("*3\r\n:1\r\n:0\r\n:0\r\n");
    wire.to(at(301));
    assert!(wire.sent().contains("held"), "the renewal was sent");
    wire.client.acquire(wire.now, request("new")).unwrap();
    assert!(wire.sent().contains("new"));
}

#[test]
fn locks_that_were_acquired_together_are_renewed_one_after_the_other() {
    let mut world = World::new(3);
    hold_many(&mut world, 1_000, Ttl::from_millis(12_000));
    let mut renewed = Vec::new();
    for time in (2_900..=4_000).step_by(100) {
        while world.now < at(time) {
            world.run_to(time);
            for command in commands(&mut world) {
                assert_eq!(command.operation(), Operation::Extend);
                renewed.push(time);
                world.answer_all(&command, &Said::Done);
            }
            while world.poll_event().is_some() {}
        }
    }
    assert_eq!(
        renewed.len(),
        1_000,
        "from a quarter to a third of the lease"
    );
    for time in (3_100..=4_000).step_by(100) {
        let count = renewed.iter().filter(|it| **it == time).count();
        assert!((80..=120).contains(&count), "{count} until {time} ms");
    }
}

#[test]
fn nodes_that_answer_late_get_the_renewals_in_portions() {
    let mut world = World::new(3);
    hold_many(&mut world, 3_000, Ttl::from_millis(12_000));
    // no node answers for four seconds
    let mut open = Vec::new();
    while world.now < at(7_000) {
        world.run_to(7_000);
        open.extend(commands(&mut world));
    }
    assert_eq!(open.len(), 1_024);
    let mut renewed = 0;
    while let Some(command) = open.pop() {
        renewed += 1;
        world.answer_all(&command, &Said::Done);
        open.extend(commands(&mut world));
        assert!(open.len() <= 1_024, "{} at once", open.len());
    }
    assert_eq!(renewed, 3_000, "each of them once");
    while let Some(event) = world.poll_event() {
        assert_matches!(event, Event::Extended(_));
    }
}

/// The application keeps 1,500 calls of `extend` pending, so the nodes never have capacity for another renewal.
#[test]
fn calls_of_extend_do_not_starve_an_automatic_renewal() {
    let mut world = World::new(3);
    let lease = Ttl::from_millis(1_000);
    let mut hold = |key: String, auto_extend| {
        let request = AcquireRequest {
            auto_extend,
            ..AcquireRequest::new(key, lease)
        };
        let lock = world.set.acquire(world.now, request).unwrap();
        let command = world.command(Operation::Acquire);
        world.answer_all(&command, &Said::Done);
        assert_matches!(world.event(), Event::Acquired(_));
        lock
    };
    let automatic = hold("automatic".to_owned(), true);
    let others: Vec<_> = (0..1_500).map(|it| hold(it.to_string(), false)).collect();
    for lock in others {
        world.set.extend(world.now, lock, lease).unwrap();
    }
    let (mut open, mut renewed) = (commands(&mut world), 0);
    for time in (100..=2_000).step_by(100) {
        run_to(&mut world, time);
        for command in mem::take(&mut open) {
            world.answer_all(&command, &Said::Done);
            match world.event() {
                Event::Extended(it) if it.lock == automatic => renewed += 1,
                Event::Extended(it) => _ = world.set.extend(world.now, it.lock, lease).unwrap(),
                event => panic!("{event:?} after {time} ms"),
            }
            open.extend(commands(&mut world));
        }
    }
    assert!(renewed >= 4, "{renewed} renewals");
}

/// A call of `extend` that adds a renewal also sends one waiting renewal. It skips locks that are lost.
#[test]
fn a_call_of_extend_takes_one_waiting_renewal_along() {
    let mut world = World::new(3);
    let (short, long) = (Ttl::from_millis(1_000), Ttl::from_millis(12_000));
    let caller = world.hold();
    world.set.extend(world.now, caller, long).unwrap();
    let command = world.command(Operation::Extend);
    world.answer_all(&command, &Said::Done);
    assert_matches!(world.event(), Event::Extended(_));
    hold_many(&mut world, 1_100, long);
    world.set.extend(world.now, caller, long).unwrap();
    while world.now < at(4_000) {
        world.run_to(4_000);
        commands(&mut world);
    }
    // this lock expires while it waits for capacity
    let request = AcquireRequest::new("short", short);
    world.set.acquire(world.now, request).unwrap();
    let command = world.command(Operation::Acquire);
    world.answer_all(&command, &Said::Done);
    assert_matches!(world.event(), Event::Acquired(_));
    while world.now < at(5_000) {
        world.run_to(5_000);
        assert_eq!(world.poll_command(), None);
    }
    assert_matches!(world.event(), Event::Lost(_));
    // the caller's own renewal is pending, so its calls cause one more renewal together
    for expected in [1, 0, 0] {
        world.set.extend(world.now, caller, long).unwrap();
        assert_eq!(commands(&mut world).len(), expected);
    }
}

/// A node in the test below. It answers its open commands in order.
#[derive(Default)]
struct Server {
    is_down: bool,
    knows_script: bool,
    lacks_key: bool,
    open: VecDeque<Command>,
}

impl Server {
    fn answer(&mut self, world: &mut World, index: usize, said: Said) {
        if let Some(command) = self.open.pop_front() {
            self.knows_script |= command.use_eval;
            let no_script = failed("NOSCRIPT No matching script.");
            let said = match (said, command.operation()) {
                _ if !self.knows_script => no_script,
                (Said::Done, Operation::Extend) if self.lacks_key => Said::Missing,
                (said, _) => said,
            };
            self.lacks_key &= said != Said::Done;
            world.answer(index, &command, said);
        }
    }

    fn connect(&mut self, world: &mut World, index: usize) {
        if mem::take(&mut self.is_down) {
            world.ready(index);
        }
    }

    fn disconnect(&mut self, world: &mut World, index: usize) {
        self.is_down = true;
        world.down(index);
        for command in self.open.drain(..) {
            world.answer(index, &command, Said::ConnectionLost);
        }
    }
}

/// Nodes fail at random, and a minority may lose the key. That ends at the latest when the lock has only 2 s left. From then on a
/// quorum works, and the other nodes stay down or silent.
fn lock_survives_faults(seed: u64) -> bool {
    let mut random = fastrand::Rng::with_seed(seed);
    let count = [1, 3, 3, 4, 5][random.usize(..5)];
    let mut world = World::new(count);
    let request = AcquireRequest::new("key", Ttl::from_millis(10_000));
    let lock = world.set.acquire(world.now, request).unwrap();
    let acquire = world.command(Operation::Acquire);
    world.answer_all(&acquire, &Said::Done);
    let mut working = Vec::new();
    let mut servers: Vec<_> = (0..count).map(|_| Server::default()).collect();
    let (mut valid_until, mut is_calm) = (at(9_800), false);
    let calm_from = random.u64(4_000..20_000);
    for now in (3_000..30_000).step_by(50) {
        world.now = at(now);
        world.set.handle_timeout(world.now);
        is_calm |= now >= calm_from || valid_until <= at(now + 2_000);
        let mut with_key: Vec<_> = (0..count).filter(|it| !servers[*it].lacks_key).collect();
        random.shuffle(&mut with_key);
        let quorum = with_key[..=count / 2].to_vec();
        if is_calm && working.is_empty() {
            working.clone_from(&quorum);
        }
        if !is_calm && random.u8(..40) == 0 {
            world
                .set
                .extend(world.now, lock, Ttl::from_millis(10_000))
                .unwrap();
        }
        for (index, server) in servers.iter_mut().enumerate() {
            match random.u8(..60) {
                _ if working.contains(&index) => {
                    server.connect(&mut world, index);
                    server.answer(&mut world, index, Said::Done);
                }
                _ if is_calm => {}
                0 => server.disconnect(&mut world, index),
                1 | 2 => server.connect(&mut world, index),
                3 | 4 => server.answer(&mut world, index, Said::Done),
                5 => server.answer(&mut world, index, failed("BUSY a script runs")),
                6 => server.knows_script = false,
                7 if !quorum.contains(&index) => server.lacks_key = true,
                _ => {}
            }
        }
        for command in commands(&mut world) {
            for node in command.to {
                let server = &mut servers[node.index()];
                server.open.push_back(command.clone());
                if server.is_down {
                    server.disconnect(&mut world, node.index());
                }
            }
        }
        while let Some(event) = world.poll_event() {
            match event {
                Event::Extended(it) => valid_until = it.valid_until,
                Event::Lost(_) => return false,
                _ => {}
            }
        }
    }
    true
}

#[test]
fn a_lock_is_renewed_once_a_quorum_works_again() {
    let lost: Vec<_> = (0..5_000).filter(|it| !lock_survives_faults(*it)).collect();
    assert_eq!(lost, [0; 0], "the seeds with a lost lock");
}

/// Node 0 fails each renewal, so the leases want to ask it again, and wait for capacity. Then the other nodes renew them.
#[test]
fn a_renewal_that_has_won_does_not_wait_for_capacity_any_more() {
    let mut world = World::new(3);
    let long = Ttl::from_millis(12_000);
    let mut locks = Vec::new();
    for number in 0..1_100 {
        let mut request = AcquireRequest::new(format!("key {number}"), long);
        request.auto_extend = false;
        locks.push(world.set.acquire(world.now, request).unwrap());
        let acquire = world.command(Operation::Acquire);
        world.answer_all(&acquire, &Said::Done);
    }
    for lock in locks {
        world.set.extend(world.now, lock, long).unwrap();
    }
    let renewals = commands(&mut world);
    for renewal in &renewals {
        world.answer(0, renewal, failed("BUSY a script runs"));
    }
    world.set.handle_timeout(at(300));
    world.now = at(300);
    for renewal in &renewals {
        world.answer(1, renewal, Said::Done);
        world.answer(2, renewal, Said::Done);
    }
    // the renewals that were still open when capacity came back have asked node 0 again
    assert!(commands(&mut world).iter().all(|it| it.to == nodes(&[0])));
}

#[test]
fn a_large_drift_leaves_time_for_a_renewal() {
    let mut config = config(3);
    config.drift.margin = millis(700);
    let mut world = World::with(&config);
    world.hold();
    world.run_to(200);
    let renewal = world.command(Operation::Extend);
    // and for a second try
    world.answer(0, &renewal, failed("BUSY a script runs"));
    while world.poll_event().is_some() {}
    world.run_to(230);
    world.command(Operation::Extend);
}

#[test]
fn long_pauses_between_rounds_leave_time_to_repeat_a_renewal() {
    // with three nodes, the renewal stays open
    for count in [1, 3] {
        let mut config = config(count);
        let (first, longest) = (millis(5_000), millis(5_000));
        config.timing.retry = Backoff { first, longest };
        let mut world = World::with(&config);
        world.hold();
        let renewal = world.first_renewal();
        world.answer(0, &renewal, failed("BUSY a script runs"));
        while world.poll_event().is_some() {}
        world.run_to(600);
        world.command(Operation::Extend);
    }
}

#[test]
fn the_id_of_an_ended_lock_does_not_stop_the_renewal_of_a_new_one() {
    let mut world = World::new(1);
    // the new locks get the memory of these
    let request = World::request(Wait::Forever);
    let ended: Vec<_> = (0..1_030)
        .map(|_| world.set.acquire(world.now, request.clone()).unwrap())
        .collect();
    let cancel = |world: &mut World| {
        for lock in ended.iter().rev() {
            world.set.cancel(world.now, *lock);
        }
    };
    cancel(&mut world);
    commands(&mut world);
    hold_many(&mut world, 1_030, Ttl::from_millis(12_000));
    let mut open = Vec::new();
    while world.now < at(7_000) {
        world.run_to(7_000);
        open.extend(commands(&mut world));
    }
    let before = world.set.clone();
    cancel(&mut world);
    assert_eq!(open.len(), 1_024, "the other locks wait for their renewals");
    assert_eq!(world.set, before);
}

#[test]
fn a_lock_that_waits_for_its_renewal_is_lost_in_time() {
    let mut world = World::new(1);
    hold_many(&mut world, 1_030, Ttl::from_millis(1_200));
    let (mut sent, mut lost) = (0, 0);
    while world.now < at(1_200) {
        world.run_to(1_200);
        sent += commands(&mut world).len();
        while let Some(event) = world.poll_event() {
            lost += usize::from(matches!(event, Event::Lost(_)));
        }
    }
    assert_eq!((sent, lost), (1_024, 1_030));
}

#[test]
fn a_node_without_an_answer_gets_no_second_renewal() {
    let mut world = World::new(3);
    world.hold();
    let first = world.first_renewal();
    for index in [0, 1] {
        world.answer(index, &first, Said::Done);
    }
    assert_matches!(world.event(), Event::Extended(_));
    world.run_to(700);
    let second = world.command(Operation::Extend);
    assert_eq!(second.to, nodes(&[0, 1]));
    // its vote may be needed, so the client asks as soon as it has answered
    world.answer(0, &second, failed("OOM command not allowed"));
    world.answer(2, &first, Said::Done);
    let late = world.command(Operation::Extend);
    assert_eq!((late.to, late.id), (nodes(&[2]), second.id));
    world.answer(1, &second, Said::Done);
    world.no_event();
    world.answer(2, &late, Said::Done);
    assert_matches!(world.event(), Event::Extended(_));
}

#[test]
fn a_renewal_fails_at_once_if_the_node_that_it_waits_for_goes_down() {
    let mut world = World::new(3);
    world.hold();
    let first = renewed_without_the_last_node(&mut world, 334);
    run_to(&mut world, 700);
    let second = world.command(Operation::Extend);
    world.answer(0, &second, Said::Done);
    world.answer(1, &second, failed("OOM command not allowed"));
    world.down(2);
    world.answer(2, &first, Said::ConnectionLost);
    assert_matches!(world.event(), Event::ExtendFailed(it) if it.failed == nodes(&[1, 2]));
    world.no_command();
}

#[test]
fn a_renewal_that_has_failed_is_repeated_on_a_node_that_was_not_free() {
    let mut world = World::new(3);
    world.hold();
    let first = world.first_renewal();
    for index in [0, 1] {
        world.answer(index, &first, Said::Done);
    }
    world.event();
    world.run_to(700);
    let second = world.command(Operation::Extend);
    for index in [0, 1] {
        world.answer(index, &second, failed("OOM command not allowed"));
    }
    assert_matches!(world.event(), Event::ExtendFailed(_));
    world.answer(2, &first, Said::Done);
    world.run_to(720);
    assert_eq!(world.command(Operation::Extend).to, nodes(&[0, 1, 2]));
}

/// The vote is open, because the third node has not answered.
#[test]
fn a_passing_error_is_repeated_although_another_node_is_frozen() {
    let mut world = World::new(3);
    world.hold();
    let renewal = world.first_renewal();
    world.answer(0, &renewal, Said::Done);
    world.answer(1, &renewal, failed("OOM command not allowed"));
    world.no_event();
    world.run_to(540);
    let again = world.command(Operation::Extend);
    assert_eq!(again.to, nodes(&[1]));
    world.answer(1, &again, Said::Done);
    assert_matches!(world.event(), Event::Extended(_));
}

#[test]
fn a_slow_answer_counts_although_another_node_fails_again_and_again() {
    let mut world = World::new(3);
    world.hold();
    let renewal = world.first_renewal();
    world.answer(0, &renewal, Said::Done);
    world.answer(1, &renewal, failed("OOM command not allowed"));
    while world.now < at(700) {
        world.run_to(700);
        while let Some(again) = world.next_command() {
            assert_eq!((again.to, again.id), (nodes(&[1]), renewal.id));
            world.answer(1, &again, failed("OOM command not allowed"));
        }
    }
    world.answer(2, &renewal, Said::Done);
    assert_matches!(world.event(), Event::Extended(_));
}

#[test]
fn a_renewal_is_repeated_where_it_has_failed_only() {
    let mut world = World::new(3);
    world.hold();
    world.run_to(334);
    let started = world.now;
    let renewal = world.command(Operation::Extend);
    world.answer(0, &renewal, Said::Done);
    for index in [1, 2] {
        world.answer(index, &renewal, failed("OOM command not allowed"));
    }
    assert_matches!(world.event(), Event::ExtendFailed(_));
    world.run_to(400);
    let again = world.command(Operation::Extend);
    assert_eq!(again.to, nodes(&[1, 2]));
    world.answer(1, &again, Said::Done);
    let Event::Extended(extended) = world.event() else {
        panic!("two of three have renewed the lease")
    };
    let valid = extended.valid_until.duration_since(started);
    assert!(valid < millis(TTL), "counts from the first of the two");
    // after a success, the count of failures starts again
    world.answer(2, &again, Said::Done);
    world.run_to(700);
    let next = world.command(Operation::Extend);
    world.answer_all(&next, &failed("OOM command not allowed"));
    assert_matches!(world.event(), Event::ExtendFailed(it) if it.in_a_row == 1);
}

#[test]
fn renewals_alone_leave_the_timeout_of_a_round_for_later() {
    let mut wire = Wire::ready(config(1));
    let request = |key: &'static str, ttl| AcquireRequest {
        wait: Wait::Try,
        ..AcquireRequest::new(key, Ttl::from_millis(ttl))
    };
    wire.client.acquire(wire.now, request("held", 900)).unwrap();
    wire.sent();
    wire.receive("*3\r\n:1\r\n:0\r\n:0\r\n");
    wire.client.acquire(wire.now, request("new", 400)).unwrap();
    wire.sent();
    wire.events();
    wire.client.handle_renewals(at(400));
    assert!(wire.sent().contains("held"), "the renewal was sent");
    assert_eq!(wire.events(), []);
    wire.to(at(400));
    assert_matches!(wire.events()[..], [Event::AcquireFailed(_)]);
}

#[test]
fn a_server_that_stands_still_renews_when_it_goes_on() {
    let mut wire = Wire::ready(config(1));
    let request = AcquireRequest {
        wait: Wait::Try,
        ..AcquireRequest::new("key", Ttl::from_millis(9_000))
    };
    wire.client.acquire(wire.now, request).unwrap();
    wire.sent();
    // a command without a reply: the node counts as stalled
    let other = AcquireRequest::new("other", Ttl::from_millis(9_000));
    wire.receive("*3\r\n:1\r\n:0\r\n:0\r\n");
    wire.client.acquire(wire.now, other).unwrap();
    wire.sent();
    wire.to(at(1_000));
    assert!(
        wire.client
            .problem(wire.now, quorlock_core::NodeId::new(0).unwrap())
            .is_some()
    );
    wire.events();
    wire.to(at(3_001));
    assert!(
        wire.sent().contains("key"),
        "the renewal waits at the server"
    );
    assert_eq!(wire.events(), [], "and has not failed");
}

#[test]
fn a_shorter_lease_takes_effect_when_the_longer_one_has_ended() {
    let mut world = World::new(1);
    let lock = world.hold();
    for length in [60_000, 1_000] {
        world.set.extend(world.now, lock, ttl(length)).unwrap();
        let extend = world.command(Operation::Extend);
        world.answer(0, &extend, Said::Done);
    }
    for step in 1..=200 {
        world.now = at(step * 334);
        world.set.handle_timeout(world.now);
        let extend = world.command(Operation::Extend);
        world.answer(0, &extend, Said::Done);
    }
    assert_eq!(world.last.unwrap().ttl, ttl(1_000));
}

/// The server may be another one, or may have been a replica meanwhile.
#[test]
fn a_lock_is_renewed_at_once_on_a_new_connection_to_its_only_node() {
    let mut world = World::new(1);
    let other = world.acquire_key("other", Wait::Try);
    world.command(Operation::Acquire);
    // the place of this lock in the table must not delay it
    world.hold();
    world.set.cancel(world.now, other);
    world.command(Operation::Release);
    world.down(0);
    world.ready(0);
    world.set.handle_timeout(world.now);
    world.command(Operation::Extend);
}

/// Otherwise, the restart of a second node within a third of the lease would cost the lock.
#[test]
fn a_lock_is_renewed_at_once_after_the_restart_of_one_of_its_nodes() {
    let mut world = World::new(3);
    let start = |world: &mut World, run| {
        let info = ServerInfo {
            run_id: RunId::new(&[run; 40]),
            ..ServerInfo::default()
        };
        world.down(2);
        world.ready_with(2, info);
        world.set.handle_timeout(world.now);
    };
    start(&mut world, b'a');
    world.hold();
    start(&mut world, b'a');
    world.no_command();
    start(&mut world, b'b');
    world.command(Operation::Extend);
}

/// Two nodes confirm the next renewal, which comes at this time.
fn renewed_without_the_last_node(world: &mut World, now: u64) -> Command {
    while world.poll_event().is_some() {}
    world.now = at(now);
    world.set.handle_timeout(world.now);
    let extend = world.command(Operation::Extend);
    for index in 0..2 {
        world.answer(index, &extend, Said::Done);
    }
    extend
}

/// Two nodes execute the command. The last one loses its connection instead, and is back at once.
fn reconnect_the_last_node(world: &mut World, command: &Command) {
    for index in 0..2 {
        world.answer(index, command, Said::Done);
    }
    world.answer(2, command, Said::ConnectionLost);
    world.down(2);
    world.ready(2);
    world.set.handle_timeout(world.now);
}

/// When a slow node answers, it counts as stalled, or the next renewal has already won.
#[test]
fn a_slow_node_is_repaired() {
    for is_stalled in [true, false] {
        let mut world = World::new(3);
        world.hold();
        let extend = renewed_without_the_last_node(&mut world, 334);
        if is_stalled {
            world
                .set
                .handle_node(world.now, node(2), NodeState::Stalled);
        } else {
            renewed_without_the_last_node(&mut world, 668);
        }
        world.answer(2, &extend, Said::Missing);
        assert_eq!(world.command(Operation::Repair).to, nodes(&[2]));
    }
}

/// A repair is only safe after a quorum has confirmed the lock.
#[test]
fn a_slow_node_is_not_repaired_while_the_next_renewal_is_pending() {
    let mut world = World::new(3);
    world.hold();
    let extend = renewed_without_the_last_node(&mut world, 334);
    world.now = at(668);
    world.set.handle_timeout(world.now);
    world.command(Operation::Extend);
    world.answer(2, &extend, Said::Missing);
    assert_eq!(world.command(Operation::Extend).to, nodes(&[2]));
    world.no_command();
}

/// Its key may have expired. The failure of a second node before the next regular renewal would then cost the lock.
#[test]
fn a_node_that_has_missed_a_renewal_gets_one_when_it_is_back() {
    let mut world = World::new(3);
    world.hold();
    world.down(2);
    renewed_without_the_last_node(&mut world, 334);
    world.ready(2);
    world.set.handle_timeout(world.now);
    let extend = world.command(Operation::Extend);
    assert_eq!(extend.to, nodes(&[0, 1, 2]));
    // a node that comes and goes must not make all locks renew each time
    reconnect_the_last_node(&mut world, &extend);
    world.no_command();
}

#[test]
fn a_node_that_was_down_at_the_grant_causes_only_one_early_renewal() {
    let mut world = World::new(3);
    world.down(2);
    world.hold();
    world.ready(2);
    let extend = renewed_without_the_last_node(&mut world, 1);
    world.answer(2, &extend, Said::ConnectionLost);
    world.down(2);
    world.ready(2);
    world.set.handle_timeout(world.now);
    world.no_command();
}

#[test]
fn a_node_whose_acquire_was_lost_gets_a_renewal_when_it_is_back() {
    let mut world = World::new(3);
    world.acquire(Wait::Try);
    let acquire = world.command(Operation::Acquire);
    reconnect_the_last_node(&mut world, &acquire);
    world.command(Operation::Extend);
}

#[test]
fn a_node_that_is_back_before_the_grant_gets_an_early_renewal() {
    let mut world = World::new(3);
    world.acquire(Wait::Try);
    let acquire = world.command(Operation::Acquire);
    world.answer(2, &acquire, Said::ConnectionLost);
    world.down(2);
    world.ready(2);
    world.answer(0, &acquire, Said::Done);
    world.answer(1, &acquire, Said::Done);
    run_to(&mut world, 21);
    world.command(Operation::Extend);
}

#[test]
fn a_node_that_stalls_causes_no_early_renewal() {
    let mut world = World::new(3);
    world.acquire(Wait::Try);
    let acquire = world.command(Operation::Acquire);
    world.answer(0, &acquire, Said::Done);
    world.answer(1, &acquire, Said::Done);
    world
        .set
        .handle_node(world.now, node(2), NodeState::Stalled);
    world.set.handle_timeout(world.now);
    world.no_command();
}

/// The lock needs node 1 for a quorum, and has no other reason to renew before it is lost.
#[test]
fn a_failed_renewal_is_repeated_each_time_a_node_is_back() {
    let mut world = World::new(3);
    world.hold();
    world.down(1);
    world.down(2);
    while world.poll_event().is_some() {}
    let extend = world.first_renewal();
    world.answer(0, &extend, Said::Done);
    for _ in 0..2 {
        world.ready(1);
        world.set.handle_timeout(world.now);
        let again = world.command(Operation::Extend);
        world.down(1);
        world.answer(1, &again, Said::ConnectionLost);
    }
}

#[test]
fn many_locks_renew_within_an_eighth_of_their_validity_when_a_node_is_back() {
    let mut world = World::new(3);
    world.down(2);
    hold_many(&mut world, 300, ttl(TTL));
    world.ready(2);
    world.set.handle_timeout(at(VALIDITY / 8 + 1));
    assert_eq!(commands(&mut world).len(), 300);
}

/// A lock on three nodes, and the repair that node 2 has got after the first renewal.
fn repairing() -> (World, Command) {
    let mut world = World::new(3);
    world.hold();
    let renewal = world.first_renewal();
    world.answer(0, &renewal, Said::Done);
    world.answer(1, &renewal, Said::Done);
    world.answer(2, &renewal, Said::Missing);
    let repair = world.command(Operation::Repair);
    (world, repair)
}

/// Node 0 is down, so the lock needs node 2. That node gets the text of the repair's script only after the next renewal.
#[test]
fn a_renewal_that_overtakes_a_repair_is_repeated() {
    let (mut world, repair) = repairing();
    world.down(0);
    run_to(&mut world, 700);
    let renewal = world.command(Operation::Extend);
    world.answer(1, &renewal, Said::Done);
    world.answer(2, &repair, failed("NOSCRIPT No matching script."));
    let repair = world.command(Operation::Repair);
    world.answer(2, &renewal, Said::Missing);
    world.answer(2, &repair, Said::Done);
    run_to(&mut world, 900);
    let again = world.command(Operation::Extend);
    assert_eq!(again.to, nodes(&[2]));
    world.answer(2, &again, Said::Done);
    assert_matches!(world.event(), Event::Extended(_));
}

/// Node 0 has lost the key. Node 2 shows the other owner in its answer to the repair, or to a renewal that overtakes the repair.
#[test]
fn a_lock_ends_at_once_if_another_owner_has_the_node_that_is_being_repaired() {
    for is_overtaken in [false, true] {
        let (mut world, repair) = repairing();
        run_to(&mut world, 700);
        let renewal = world.command(Operation::Extend);
        world.answer(0, &renewal, Said::Missing);
        world.no_event();
        if is_overtaken {
            world.answer(2, &repair, failed("NOSCRIPT No matching script."));
            world.answer(2, &renewal, held(500));
        } else {
            world.answer(2, &repair, held(500));
        }
        let mut events = core::iter::from_fn(|| world.poll_event());
        assert!(
            events.any(|it| matches!(it, Event::Lost(_))),
            "{is_overtaken}"
        );
    }
}

#[test]
fn a_node_whose_repair_was_lost_gets_a_renewal_when_it_is_back() {
    let (mut world, repair) = repairing();
    world.answer(2, &repair, Said::ConnectionLost);
    world.down(2);
    world.ready(2);
    world.set.handle_timeout(world.now);
    world.command(Operation::Extend);
}
