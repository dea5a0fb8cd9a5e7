//! Tests waiting: messages about releases, and the queue inside one client.

use core::assert_matches;
use core::time::Duration;

use bytes::BytesMut;
use quorlock_core::commands::{NodeState, Operation};
use quorlock_core::event::{AcquireFailure, LeaseLostCause};
use quorlock_core::{AcquireRequest, Event, LockId, NodeId, Problem, Ttl, Wait};

use crate::support::told::{
    CHANNEL, LEFT, asks_by, await_next_poll, connect, free, refuse, waiting, waiting_in, world,
    world_of,
};
use crate::support::{
    Command, Said, TTL, VALIDITY, World, acquired, at, both, config, failed, failure, held, millis,
    node, nodes,
};

#[test]
fn a_refused_waiter_subscribes_tries_again_and_waits_for_the_lease() {
    let mut world = waiting(3);
    await_next_poll(&mut world);
    assert!(!asks_by(&mut world, LEFT), "nothing but the timer");
    assert!(
        asks_by(&mut world, LEFT + 8),
        "2 ms and up to 5 ms behind the lease"
    );
}

#[test]
fn the_lease_ends_the_wait_two_milliseconds_after_its_end() {
    let mut config = config(1);
    config.timing.retry.first = Duration::ZERO;
    let mut world = waiting_in(world_of(&config));
    await_next_poll(&mut world);
    assert!(!asks_by(&mut world, LEFT + 1));
    assert!(asks_by(&mut world, LEFT + 2));
}

#[test]
fn woken_when_a_quorum_can_be_free() {
    let mut world = waiting(5);
    for index in [4, 0] {
        free(&mut world, index);
        free(&mut world, index);
        assert!(!asks_by(&mut world, 1), "two nodes of five");
    }
    free(&mut world, 2);
    assert!(asks_by(&mut world, 1), "at once");
}

/// When a waiter gets the lock. The first node has another key until `freed_at`, and the last one is frozen until `thawed_at`. No
/// node sends a message.
fn granted_at(mut world: World, freed_at: u64, thawed_at: u64) -> Option<u64> {
    world.acquire(Wait::Forever);
    (0..1_000).find(|now| {
        world.run_to(*now);
        if *now == 40 {
            world
                .set
                .handle_node(world.now, node(2), NodeState::Stalled);
        } else if *now == thawed_at {
            connect(&mut world, 2);
        }
        while let Some(command) = world.next_command() {
            for index in command.to.iter().map(NodeId::index) {
                let is_acquire = command.operation() == Operation::Acquire;
                match index {
                    0 if is_acquire && *now < freed_at => world.answer(0, &command, held(60_000)),
                    2 if *now < thawed_at => {}
                    _ => world.answer(index, &command, Said::Done),
                }
            }
        }
        matches!(world.poll_event(), Some(Event::Acquired(_)))
    })
}

/// The key on the first node belongs to a client that has crashed. The last node is late, so the waiter needs two rounds.
#[test]
fn a_waiter_asks_soon_if_a_node_that_it_needs_is_back() {
    let mut config = config(3);
    config.max_ttl = Ttl::from_millis(10_000);
    for thawed_at in (50..500).step_by(50) {
        let granted = granted_at(world_of(&config), u64::MAX, thawed_at);
        assert!(
            granted.is_some_and(|at| at <= thawed_at + 402),
            "{thawed_at}: {granted:?}"
        );
    }
}

/// No owner is left, so no further message will come.
#[test]
fn a_waiter_asks_soon_if_the_lock_was_released_while_too_few_nodes_voted() {
    let mut config = config(3);
    config.timing.retry.longest = millis(100);
    let mut world = waiting_in(world_of(&config));
    let stalled = NodeState::Stalled;
    world.set.handle_node(world.now, node(2), stalled.clone());
    free(&mut world, 2);
    world.set.handle_node(world.now, node(1), stalled);
    free(&mut world, 1);
    free(&mut world, 0);
    connect(&mut world, 1);
    assert!(asks_by(&mut world, 100));
}

#[test]
fn a_waiter_does_not_rely_on_a_node_that_sends_no_messages() {
    for freed_at in (50..500).step_by(50) {
        let mut world = World::unconnected(&config(3));
        world.ready(0);
        connect(&mut world, 1);
        connect(&mut world, 2);
        let granted = granted_at(world, freed_at, u64::MAX);
        assert!(
            granted.is_some_and(|at| at <= freed_at + 201),
            "{freed_at}: {granted:?}"
        );
    }
}

/// Another client was faster on one node, and gives it back. The other node is free all the time, so it has nothing to report.
#[test]
fn a_waiter_does_not_sleep_because_of_a_slow_node() {
    let mut world = waiting(2);
    free(&mut world, 0);
    free(&mut world, 1);
    world.set.handle_timeout(world.now);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, held(TTL));
    free(&mut world, 0);
    world.run_to(20);
    assert_eq!(world.command(Operation::Release).to, nodes(&[1]));
    assert!(asks_by(&mut world, 40));
}

/// The rival has yielded before the last answer shows that the vote is split. No further message will come.
#[test]
fn a_waiter_that_keeps_its_votes_does_not_wait_for_a_rival_that_has_yielded() {
    let mut world = waiting(2);
    free(&mut world, 0);
    free(&mut world, 1);
    let command = world.command(Operation::Acquire);
    world.answer(1, &command, held(TTL));
    free(&mut world, 1);
    world.answer(0, &command, Said::Done);
    assert_eq!(world.command(Operation::HandOver).to, nodes(&[0]));
    assert_eq!(world.command(Operation::Acquire).to, nodes(&[1]));
}

/// The holder has died. Its last renewal was late on the first node, so its lease lasts longer there.
#[test]
fn a_waiter_asks_when_the_lease_has_ended_on_a_quorum_with_a_slow_node() {
    for late_answer in [held(50), Said::Done] {
        let mut world = waiting(3);
        assert!(asks_by(&mut world, LEFT + 8));
        let command = world.last.clone().unwrap();
        world.answer(0, &command, held(TTL));
        world.answer(1, &command, held(50));
        assert_eq!(world.command(Operation::Release).to, nodes(&[2]));
        world.answer(2, &command, late_answer.clone());
        assert!(asks_by(&mut world, LEFT + 66), "{late_answer:?}");
    }
}

/// An old key soon ends on the first node. The third node has frozen, so only the second one reports the release.
#[test]
fn a_waiter_asks_when_a_message_and_the_end_of_a_lease_free_a_quorum() {
    let mut world = waiting(3);
    assert!(asks_by(&mut world, LEFT + 8));
    let command = world.last.clone().unwrap();
    world.answer(0, &command, held(50));
    world.answer(1, &command, held(800));
    world.command(Operation::Release);
    world.answer(2, &command, held(800));
    free(&mut world, 1);
    let now = world.now.as_nanos() / 1_000_000;
    assert!(!asks_by(&mut world, now + 50));
    assert!(asks_by(&mut world, now + 58));
}

/// Two nodes are slow to answer another lock of the same client.
#[test]
fn a_node_that_sends_a_message_is_not_late() {
    let mut world = waiting(3);
    world.acquire_key("other", Wait::Try);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, held(TTL));
    world.run_to(1);
    for index in 0..3 {
        free(&mut world, index);
    }
    assert!(asks_by(&mut world, 20));
}

/// An old key blocks the first node. The third one is free, but late for another lock when the second one reports the release.
#[test]
fn a_waiter_asks_again_if_it_needs_only_the_vote_of_a_late_node() {
    let mut world = waiting(3);
    assert!(asks_by(&mut world, LEFT + 8));
    let command = world.last.clone().unwrap();
    world.answer(0, &command, held(5_000));
    world.answer(1, &command, held(5_000));
    assert_eq!(world.command(Operation::Release).to, nodes(&[2]));
    world.acquire_key("other", Wait::Try);
    let other = world.command(Operation::Acquire);
    world.answer(0, &other, held(TTL));
    world.run_to(LEFT + 50);
    free(&mut world, 1);
    world.answer(2, &command, Said::Done);
    world.answer(1, &other, held(TTL));
    world.answer(2, &other, held(TTL));
    while world.poll_command().is_some() {}
    assert!(asks_by(&mut world, LEFT + 300));
}

/// A waiter whose rounds take `round` ms. In each call, all nodes refuse it for `left` ms, and then these nodes report the
/// release. The call returns how long the waiter pauses, in ms.
fn pauses_after_releases(round: u64, left: u64) -> impl FnMut(&[usize]) -> u64 {
    let mut world = waiting(3);
    let mut now = LEFT + 8;
    assert!(asks_by(&mut world, now));
    move |reporting| {
        let command = world.last.clone().unwrap();
        now += round;
        world.run_to(now);
        world.answer_all(&command, &held(left));
        for index in reporting {
            free(&mut world, *index);
        }
        let pause = (0..5_000).find(|pause| asks_by(&mut world, now + pause));
        now += pause.unwrap();
        pause.unwrap()
    }
}

/// The first node has each key, but may not publish. So each release looks like a split vote whose winner has that node.
#[test]
fn a_waiter_stops_waiting_for_a_first_node_that_reports_no_releases() {
    let mut pause_after_release = pauses_after_releases(1, TTL);
    let pauses: Vec<_> = (0..60).map(|_| pause_after_release(&[1, 2])).collect();
    assert!(pauses[..5].iter().sum::<u64>() > 100, "{pauses:?}");
    assert!(pauses[50..].iter().all(|it| *it < 20), "{pauses:?}");
    // after one message, the waiter counts on the node again
    pause_after_release(&[0, 1, 2]);
    assert!((0..5).map(|_| pause_after_release(&[1, 2])).sum::<u64>() > 100);
}

#[test]
fn a_waiter_on_a_slow_network_waits_at_most_a_second_for_the_first_node() {
    let mut pause_after_release = pauses_after_releases(5, 10 * TTL);
    for _ in 0..30 {
        pause_after_release(&[0, 1, 2]);
        let pause = pause_after_release(&[1, 2]);
        assert!(pause <= 1_000, "{pause}");
    }
}

/// The unit of a pause is a round, but at most 5 ms.
#[test]
fn losses_without_votes_lengthen_the_pause_only_on_a_slow_network() {
    let longest = |round| {
        let mut pause_after_release = pauses_after_releases(round, 10 * TTL);
        (0..40).map(|_| pause_after_release(&[0, 1, 2])).max()
    };
    assert!(longest(4) <= Some(4) && longest(6) > Some(20));
}

/// The nodes may have refused the second lock and released the key before they got the subscription.
#[test]
fn a_lock_tries_again_after_the_subscription_of_another_one() {
    let mut world = world(3);
    world.acquire_all(&["key", "other"], Wait::Forever);
    let several = world.command(Operation::Acquire);
    world.acquire(Wait::Forever);
    let single = world.command(Operation::Acquire);
    refuse(&mut world, &several);
    while world.next_command().is_some() {}
    refuse(&mut world, &single);
    assert!(asks_by(&mut world, 20));
    // no message has come, but that does not show that the key was deleted by hand
    let again = world.last.clone().unwrap();
    world.answer_all(&again, &Said::Done);
    acquired(world.event());
}

#[test]
fn a_message_from_before_the_refusal_is_ignored() {
    let mut world = waiting(1);
    free(&mut world, 0);
    world.set.handle_timeout(world.now);
    let command = world.command(Operation::Acquire);
    // the release of an earlier holder; after it the node has granted the lock to another client
    free(&mut world, 0);
    world.answer(0, &command, held(LEFT));
    await_next_poll(&mut world);
    assert!(!asks_by(&mut world, LEFT));
}

#[test]
fn a_message_behind_the_refusal_counts_before_the_round_is_over() {
    let mut world = waiting(3);
    free(&mut world, 0);
    free(&mut world, 1);
    world.set.handle_timeout(world.now);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, held(LEFT));
    free(&mut world, 0);
    world.answer(1, &command, held(LEFT));
    assert_eq!(world.command(Operation::Release).to, nodes(&[2]));
    world.answer(2, &command, held(LEFT));
    assert!(!asks_by(&mut world, 10), "two of three refuse");
    free(&mut world, 2);
    assert!(asks_by(&mut world, 20));
}

#[test]
fn a_waiter_is_not_woken_by_its_own_release() {
    let mut config = config(1);
    config.max_handovers = 0;
    let mut world = World::unconnected(&config);
    connect(&mut world, 0);
    world.acquire(Wait::Forever);
    let first = world.command(Operation::Acquire);
    refuse(&mut world, &first);
    world.command(Operation::Subscribe);
    let second = world.command(Operation::Acquire);
    world.acquire(Wait::Forever);
    world.run_to(1);
    world.answer(0, &second, Said::Done);
    let lock = acquired(world.event()).lock;
    world.set.release(world.now, lock).unwrap();
    let release = world.command(Operation::Release);
    world.answer(0, &release, Said::Done);
    assert_matches!(world.event(), Event::Released(_));
    free(&mut world, 0);
    assert!(!asks_by(&mut world, 8), "eight rounds of 1 ms");
    assert!(asks_by(&mut world, 18));
}

/// Grants the open round after 100 µs, and releases the lock at `until` ms.
fn hold_until(world: &mut World, until: u64) {
    let acquire = world.command(Operation::Acquire);
    world.now += Duration::from_micros(100);
    world.answer(0, &acquire, Said::Done);
    let lock = acquired(world.event()).lock;
    world.run_to(until);
    world.set.release(world.now, lock).unwrap();
    while let Some(command) = world.next_command() {
        assert_ne!(command.operation(), Operation::HandOver);
        world.answer(0, &command, Said::Done);
    }
    assert_matches!(world.event(), Event::Released(_));
}

/// A client that has waited for another one, and now asks for the free lock. Its subscription ends after 150 ms.
fn after_a_rival() -> World {
    let mut config = config(1);
    config.timing.idle_subscription = Duration::from_millis(150);
    let mut world = waiting_in(world_of(&config));
    free(&mut world, 0);
    world
}

#[test]
fn a_client_that_asks_again_and_again_lets_the_others_go_first_after_its_turn() {
    let mut world = after_a_rival();
    for until in [40, 80, 120] {
        hold_until(&mut world, until);
        world.acquire(Wait::Forever);
    }
    world.no_command();
    assert!(asks_by(&mut world, 122), "after up to 16 rounds");
}

/// Otherwise a client that mostly waits would pause after messages, as if it had kept the lock from others.
#[test]
fn the_time_of_another_holder_is_no_part_of_a_turn() {
    let mut world = after_a_rival();
    hold_until(&mut world, 40);
    world.acquire(Wait::Forever);
    let command = world.command(Operation::Acquire);
    refuse(&mut world, &command);
    world.run_to(140);
    free(&mut world, 0);
    for until in [160, 180, 220] {
        hold_until(&mut world, until);
        world.acquire(Wait::Forever);
    }
    world.no_command();
}

#[test]
fn the_time_behind_a_lock_of_the_same_client_is_part_of_its_turn() {
    let mut world = after_a_rival();
    let first = world.command(Operation::Acquire);
    world.now += Duration::from_micros(100);
    world.answer(0, &first, Said::Done);
    let lock = acquired(world.event()).lock;
    world.acquire(Wait::Forever);
    world.run_to(90);
    world.set.release(world.now, lock).unwrap();
    let handover = world.command(Operation::HandOver);
    world.answer(0, &handover, both(Said::Done, held(TTL)));
    assert_matches!(world.event(), Event::Released(_));
    free(&mut world, 0);
    hold_until(&mut world, 120);
    world.acquire(Wait::Forever);
    world.no_command();
}

#[test]
fn a_round_that_meets_no_other_owner_is_part_of_a_turn() {
    let mut world = after_a_rival();
    hold_until(&mut world, 40);
    world.acquire(Wait::Forever);
    let command = world.command(Operation::Acquire);
    world.run_to(90);
    world.answer(0, &command, Said::TokenTooLow(7));
    hold_until(&mut world, 120);
    world.acquire(Wait::Forever);
    world.no_command();
}

#[test]
fn a_turn_ends_although_the_subscription_has_ended_before() {
    let mut world = after_a_rival();
    hold_until(&mut world, 300);
    world.acquire(Wait::Forever);
    world.no_command();
    assert!(asks_by(&mut world, 302));
}

/// The other clients miss each head start, so this client never has to subscribe again.
#[test]
fn a_client_that_keeps_asking_remembers_its_rivals() {
    let mut world = after_a_rival();
    hold_until(&mut world, 300);
    world.acquire(Wait::Forever);
    for turn in [300, 420, 540] {
        world.no_command();
        world.now = at(turn + 2);
        world.set.handle_timeout(world.now);
        for held in [40, 80, 120] {
            hold_until(&mut world, turn + held);
            world.acquire(Wait::Forever);
        }
    }
    world.no_command();
}

#[test]
fn a_client_forgets_its_rivals_when_it_stops_asking() {
    let mut world = after_a_rival();
    hold_until(&mut world, 300);
    world.run_to(303);
    assert_eq!(world.set.poll_timeout(), None);
    for until in [500, 700] {
        world.acquire(Wait::Forever);
        hold_until(&mut world, until);
    }
}

/// No lock wants these keys between a release and the next request.
#[test]
fn short_locks_of_several_keys_add_up_to_a_turn() {
    let mut world = after_a_rival();
    hold_until(&mut world, 1);
    world.acquire_all(&["key", "other"], Wait::Forever);
    for until in [40, 80, 120] {
        hold_until(&mut world, until);
        world.acquire_all(&["key", "other"], Wait::Forever);
    }
    world.no_command();
    assert!(asks_by(&mut world, 122));
}

#[test]
fn a_head_start_outlasts_a_subscription_that_ends_at_once() {
    let mut config = config(1);
    config.timing.idle_subscription = Duration::ZERO;
    let mut world = waiting_in(world_of(&config));
    free(&mut world, 0);
    let acquire = world.command(Operation::Acquire);
    world.now += Duration::from_micros(100);
    world.answer(0, &acquire, Said::Done);
    let lock = acquired(world.event()).lock;
    world.now = at(120);
    world.set.release(world.now, lock).unwrap();
    world.set.handle_timeout(world.now);
    while let Some(command) = world.next_command() {
        assert_ne!(command.operation(), Operation::Acquire);
    }
    world.acquire(Wait::Forever);
    world.no_command();
    assert!(asks_by(&mut world, 122));
}

/// A job without an interval finishes without a mark. Its client must not keep the key from all others.
#[test]
fn a_finish_without_a_mark_ends_a_turn_too() {
    let mut world = after_a_rival();
    let acquire = world.command(Operation::Acquire);
    world.now += Duration::from_micros(100);
    world.answer(0, &acquire, Said::Done);
    let lock = acquired(world.event()).lock;
    world.acquire(Wait::Forever);
    world.run_to(120);
    world.set.finish(world.now, lock, Duration::ZERO).unwrap();
    world.command(Operation::Release);
    world.no_command();
    assert!(asks_by(&mut world, 122));
}

#[test]
fn no_handover_follows_the_end_of_a_turn() {
    let mut world = after_a_rival();
    world.acquire(Wait::Forever);
    hold_until(&mut world, 120);
    assert!(asks_by(&mut world, 122));
}

#[test]
fn a_request_with_little_time_does_not_wait_for_other_clients() {
    for wait in [Wait::Try, Wait::Until(at(122))] {
        let mut world = after_a_rival();
        hold_until(&mut world, 120);
        world.acquire(wait);
        world.command(Operation::Acquire);
    }
}

#[test]
fn a_client_without_rivals_never_pauses_between_its_requests() {
    let mut world = world(1);
    for until in [200, 400, 600] {
        world.acquire(Wait::Forever);
        hold_until(&mut world, until);
    }
}

/// A node executes both commands without a gap, so this client would never notice a waiter.
#[test]
fn a_client_that_asks_before_its_release_is_answered_takes_turns() {
    for keys in [&["key"][..], &["key", "other"]] {
        let mut world = world(1);
        world.acquire_all(keys, Wait::Forever);
        let acquire = world.command(Operation::Acquire);
        world.answer(0, &acquire, Said::Done);
        let lock = acquired(world.event()).lock;
        world.set.cancel(world.now, lock);
        let release = world.command(Operation::Release);
        world.acquire_all(keys, Wait::Forever);
        world.answer(0, &release, Said::Done);
        hold_until(&mut world, 120);
        world.acquire_all(keys, Wait::Forever);
        world.no_command();
        assert!(asks_by(&mut world, 122));
    }
}

/// New waiters do not pause. Nor does a holder that has never waited, and asks again right after its release.
#[test]
fn a_waiter_that_is_always_too_slow_often_asks_without_a_pause() {
    let mut world = waiting(1);
    let mut at_once = 0;
    for release in 0..100 {
        free(&mut world, 0);
        let early = world.next_command();
        at_once += u32::from(release > 8 && early.is_some());
        let acquire = early.unwrap_or_else(|| {
            assert!(asks_by(&mut world, 10 * release + 9));
            world.last.clone().unwrap()
        });
        world.now += Duration::from_micros(100);
        refuse(&mut world, &acquire);
        world.run_to(10 * release + 10);
    }
    assert!((30..65).contains(&at_once), "{at_once}, not one in two");
}

/// The second waiter has no time for a round of its own, and the round of the third one has no answer yet.
#[test]
fn a_waiter_that_is_skipped_fails_for_the_reason_of_the_one_before_it() {
    let mut world = World::new(1);
    let [_, second, _] =
        [Wait::Until(at(100)), Wait::Until(at(104)), Wait::Forever].map(|it| world.acquire(it));
    let mut last = None;
    for time in (5..=100).step_by(5).chain([104]) {
        let command = world.next_command();
        world.now = at(time);
        if let Some(command) = command.filter(|_| time < 100) {
            world.answer(0, &command, held(TTL));
        }
        world.set.handle_timeout(world.now);
        last = world.poll_event().map(failure);
    }
    let last = last.unwrap();
    assert_eq!(last.lock, second);
    assert_matches!(last.reason, AcquireFailure::Contended { .. }, "{last:?}");
}

/// Only an adoption reads this answer as "the key is missing".
#[test]
fn a_key_without_a_ttl_is_reported_as_held() {
    let mut world = World::new(1);
    world.acquire(Wait::Try);
    let acquire = world.command(Operation::Acquire);
    world.answer(0, &acquire, Said::HeldByOther(None));
    let problems = failure(world.event()).problems;
    assert_eq!(problems, [(node(0), Problem::Held(None))]);
}

#[test]
fn unexpected_messages_are_ignored() {
    let mut world = waiting(1);
    let now = world.now;
    for channel in [
        b"key".as_slice(),
        b"",
        b"other:quorlock-free:{other}",
        b"key:quorlock-free",
    ] {
        world.set.handle_message(now, node(0), channel, b"free");
    }
    await_next_poll(&mut world);
    assert!(!asks_by(&mut world, LEFT));
    world
        .set
        .handle_message(world.now, node(7), CHANNEL, b"free");
    assert!(!asks_by(&mut world, LEFT + 1));
}

#[test]
fn a_new_connection_subscribes_anew_and_tries_once_more() {
    let mut world = waiting(3);
    world.down(1);
    connect(&mut world, 1);
    assert_eq!(world.command(Operation::Subscribe).to, nodes(&[1]));
    world.set.handle_timeout(world.now);
    let command = world.command(Operation::Acquire);
    refuse(&mut world, &command);
    await_next_poll(&mut world);
    assert!(!asks_by(&mut world, LEFT));
}

#[test]
fn a_holder_does_not_subscribe_again() {
    let mut world = waiting(1);
    free(&mut world, 0);
    assert!(asks_by(&mut world, 10));
    let command = world.last.clone().unwrap();
    world.answer(0, &command, Said::Done);
    world.down(0);
    connect(&mut world, 0);
    while let Some(command) = world.next_command() {
        assert_ne!(command.operation(), Operation::Subscribe);
    }
}

#[test]
fn a_refusal_from_before_a_new_connection_is_outdated() {
    let mut world = waiting(3);
    free(&mut world, 0);
    free(&mut world, 1);
    world.set.handle_timeout(world.now);
    let round = world.command(Operation::Acquire);
    world.answer(0, &round, held(LEFT));
    // the client hears of no release from now on
    world.down(0);
    connect(&mut world, 0);
    assert_eq!(world.command(Operation::Subscribe).to, nodes(&[0]));
    world.answer(1, &round, held(LEFT));
    assert_eq!(world.command(Operation::Release).to, nodes(&[2]));
    world.answer(2, &round, held(LEFT));
    free(&mut world, 1);
    assert!(asks_by(&mut world, 10), "two of three may be free");
}

#[test]
fn a_waiter_asks_soon_after_its_subscription_broke() {
    let mut world = waiting(3);
    world.down(1);
    world.no_event();
    assert!(asks_by(&mut world, 6));
    let command = world.last.clone().unwrap();
    refuse(&mut world, &command);
    await_next_poll(&mut world);
    assert!(
        !asks_by(&mut world, LEFT),
        "two subscriptions of three are enough"
    );
}

#[test]
fn without_a_quorum_of_subscriptions_a_waiter_polls() {
    let mut world = World::new(5);
    for index in [0, 1] {
        world.down(index);
        connect(&mut world, index);
    }
    world.acquire(Wait::Forever);
    let command = world.command(Operation::Acquire);
    refuse(&mut world, &command);
    assert_eq!(world.command(Operation::Subscribe).to, nodes(&[0, 1]));
    let command = world.command(Operation::Acquire);
    refuse(&mut world, &command);
    assert!(
        asks_by(&mut world, 11),
        "it polls, and does not wait for the lease"
    );
}

#[test]
fn a_user_without_permission_to_subscribe_polls() {
    let mut world = world(1);
    world.acquire(Wait::Forever);
    let first = world.command(Operation::Acquire);
    refuse(&mut world, &first);
    let listen = world.command(Operation::Subscribe);
    world.answer(0, &listen, failed("NOPERM no channel"));
    let second = world.command(Operation::Acquire);
    refuse(&mut world, &second);
    for round in 0..4 {
        let again = asks_by(&mut world, 150);
        assert!(again, "round {round}, after 10, 20, 40 and 80 ms");
        let last = world.last.clone().unwrap();
        refuse(&mut world, &last);
        world.no_command();
    }
}

/// The server runs a long script, its cluster is down for a while, or somebody gives the user the missing permission.
#[test]
fn a_refused_subscription_is_tried_again_after_a_while() {
    for words in ["BUSY Redis is busy", "CLUSTERDOWN", "NOPERM no channel"] {
        let mut world = world(1);
        world.acquire(Wait::Forever);
        let (mut rounds, mut listens) = (0, 0);
        while world.now < at(20_000) {
            let Some(command) = world.next_command() else {
                world.run_to(20_000);
                continue;
            };
            if command.operation() == Operation::Subscribe {
                listens += 1;
                world.answer(0, &command, failed(words));
            } else {
                rounds += 1;
                refuse(&mut world, &command);
            }
        }
        assert!((3..=5).contains(&listens), "{words}: {listens}");
        assert!(rounds < 250, "{words}: {rounds}, as often as every 100 ms");
    }
}

/// The user may subscribe to one of two channels.
#[test]
fn a_refused_subscription_does_not_end_the_others() {
    let mut world = waiting(1);
    world.acquire_key("other", Wait::Forever);
    let command = world.command(Operation::Acquire);
    refuse(&mut world, &command);
    let listen = world.command(Operation::Subscribe);
    world.answer(0, &listen, failed("NOPERM no channel"));
    while world.next_command().is_some() {}
    assert!(!asks_by(&mut world, 100), "the first waiter polls");
    world.down(0);
    connect(&mut world, 0);
    let commands = core::iter::from_fn(|| world.next_command());
    let mut listens = commands.filter(|command| command.operation() == Operation::Subscribe);
    assert!(listens.any(|listen| listen.keys.first() == "key"));
}

/// The first node keeps the key of a crashed client, and the second one can't report the release.
#[test]
fn a_waiter_does_not_wait_for_the_message_of_a_node_without_a_subscription() {
    let mut world = world(3);
    world.acquire(Wait::Forever);
    let first = world.command(Operation::Acquire);
    world.answer_all(&first, &held(9_000));
    while world
        .next_command()
        .is_some_and(|it| it.operation() != Operation::Subscribe)
    {}
    let listen = world.last.clone().unwrap();
    world.answer(1, &listen, failed("NOPERM no channel"));
    let second = world.command(Operation::Acquire);
    world.answer_all(&second, &held(9_000));
    while world.next_command().is_some() {}
    assert!(!asks_by(&mut world, 250));
    free(&mut world, 2);
    assert!(asks_by(&mut world, 500));
}

#[test]
fn a_subscription_outlasts_its_waiter_for_a_while() {
    let mut world = waiting(1);
    free(&mut world, 0);
    world.set.handle_timeout(world.now);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, Said::Done);
    let lock = acquired(world.event()).lock;
    world.set.release(world.now, lock).unwrap();
    let release = world.command(Operation::Release);
    world.answer(0, &release, Said::Done);
    assert_matches!(world.event(), Event::Released(_));
    // a waiter within this time needs no new subscription
    world.run_to(5_000);
    let lock = world.acquire(Wait::Forever);
    let command = world.command(Operation::Acquire);
    refuse(&mut world, &command);
    world.no_command();
    world.set.cancel(world.now, lock);
    world.run_to(9_999);
    world.no_command();
    world.run_to(10_000);
    world.next_command();
    let last = world.last.clone().unwrap();
    assert_eq!(
        last.operation(),
        Operation::Unsubscribe,
        "ten seconds after the first waiter got the lock"
    );
    world.answer(0, &last, Said::Done);
    assert_eq!(world.set.poll_timeout(), None);
}

#[test]
fn a_subscription_lasts_while_a_waiter_is_queued_behind_the_holder() {
    let mut config = config(1);
    config.timing.idle_subscription = millis(100);
    let mut world = waiting_in(world_of(&config));
    free(&mut world, 0);
    world.set.handle_timeout(world.now);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, Said::Done);
    acquired(world.event());
    world.acquire(Wait::Forever);
    world.run_to(300);
    world.no_command();
}

#[test]
fn the_number_of_subscriptions_is_limited() {
    let mut config = config(1);
    config.limits.channels = 1;
    let mut world = World::unconnected(&config);
    connect(&mut world, 0);
    for (key, listens) in [("one", true), ("two", false)] {
        world.acquire_key(key, Wait::Forever);
        let command = world.command(Operation::Acquire);
        refuse(&mut world, &command);
        if listens {
            world.command(Operation::Subscribe);
            world.command(Operation::Acquire);
        }
        world.no_command();
    }
}

/// A new key is contended every 100 ms. If each subscription stayed for 10 s, the limit would be reached after two seconds.
#[test]
fn unused_subscriptions_leave_room_for_new_waiters() {
    let mut config = config(1);
    config.limits.channels = 20;
    let mut world = World::unconnected(&config);
    connect(&mut world, 0);
    for number in 0..200 {
        world.run_to(number * 100);
        while world.next_command().is_some() {}
        let lock = world.acquire_key(format!("key-{number}").leak(), Wait::Forever);
        let command = world.command(Operation::Acquire);
        refuse(&mut world, &command);
        world.command(Operation::Subscribe);
        let command = world.command(Operation::Acquire);
        refuse(&mut world, &command);
        world.set.cancel(world.now, lock);
    }
}

#[test]
fn the_commands_of_a_subscription() {
    let mut world = world(1);
    world.acquire(Wait::Forever);
    let command = world.command(Operation::Acquire);
    refuse(&mut world, &command);
    let listen = world.command(Operation::Subscribe);
    let mut out = BytesMut::new();
    listen.encode(&world.set.options(node(0), &listen), &mut out);
    assert_eq!(
        out,
        "*2\r\n$9\r\nSUBSCRIBE\r\n$23\r\nkey:quorlock-free:{key}\r\n"
    );
}

/// What a node sends after the first refusal. The node executes the holder's release before the subscription, between it and the
/// second try, or after both.
fn sends(place: usize) -> &'static [Sent] {
    use Sent::{Confirmed, Free, Granted, Refused};
    match place {
        0 => &[Confirmed, Granted],
        1 => &[Confirmed, Free, Granted],
        _ => &[Confirmed, Refused, Free],
    }
}

#[derive(Clone, Copy)]
enum Sent {
    Confirmed,
    Free,
    Granted,
    Refused,
}

/// Lets these messages of three nodes arrive in this order, and then lets a little time pass. The lock is free on all nodes by
/// then.
fn run(places: [usize; 3], order: &[usize]) {
    let mut world = world(3);
    world.acquire(Wait::Forever);
    let first = world.command(Operation::Acquire);
    refuse(&mut world, &first);
    let listen = world.command(Operation::Subscribe);
    let second = world.command(Operation::Acquire);
    let mut next = [0; 3];
    for index in order {
        match sends(places[*index])[next[*index]] {
            Sent::Confirmed => world.answer(*index, &listen, Said::Done),
            Sent::Free => free(&mut world, *index),
            Sent::Granted => world.answer(*index, &second, Said::Done),
            Sent::Refused => world.answer(*index, &second, held(LEFT)),
        }
        next[*index] += 1;
    }
    for _ in 0..100 {
        if let Some(Event::Acquired(_)) = world.poll_event() {
            return;
        }
        match world.next_command() {
            Some(command) => world.answer_all(&command, &Said::Done),
            None => world.run_to(20),
        }
    }
    panic!("a wake-up was lost: {places:?} {order:?}");
}

/// Every order of the messages of three nodes. The messages of each node keep their order.
fn orders(left: [usize; 3], order: &mut Vec<usize>, on: &mut impl FnMut(&[usize])) {
    if left == [0; 3] {
        on(order);
    }
    for index in 0..3 {
        if left[index] > 0 {
            let mut left = left;
            left[index] -= 1;
            order.push(index);
            orders(left, order, on);
            order.pop();
        }
    }
}

#[test]
fn no_wake_up_is_lost_in_any_order_of_messages() {
    let mut cases = 0;
    for places in (0..27).map(|case| [case % 3, case / 3 % 3, case / 9]) {
        let lengths = places.map(|place| sends(place).len());
        orders(lengths, &mut Vec::new(), &mut |order| {
            run(places, order);
            cases += 1;
        });
    }
    assert!(cases > 20_000, "{cases} cases");
}

/// The holder releases the key after the refusals and before the subscription, so no message comes.
#[test]
fn a_late_refusal_from_before_a_subscription_does_not_delay_the_next_round() {
    let mut world = world(3);
    world.acquire(Wait::Forever);
    let lost = world.command(Operation::Acquire);
    world.answer(0, &lost, held(LEFT));
    world.answer(1, &lost, failed("BUSY a script is running"));
    world.command(Operation::Release);
    // another lock of the client subscribes to the key
    world.acquire_all(&["key", "other"], Wait::Forever);
    let other = world.command(Operation::Acquire);
    world.answer(0, &other, held(LEFT));
    world.answer(1, &other, held(LEFT));
    while world.next_command().is_some() {}
    world.answer(2, &lost, held(LEFT));
    assert!(asks_by(&mut world, 0));
}

// --- The queue inside one client ---

/// Grants the lock to the first waiter.
fn grant(world: &mut World) -> LockId {
    let command = world.next_command().unwrap();
    let answer = match command.operation() {
        Operation::HandOver => Said::HandedOver(Box::new((Said::Done, Said::Done))),
        _ => Said::Done,
    };
    world.answer_all(&command, &answer);
    acquired(world.event()).lock
}

#[test]
fn one_waiter_asks_and_the_others_follow_in_order() {
    let mut world = World::new(3);
    let all = [(); 4].map(|()| world.acquire(Wait::Forever));
    for lock in all {
        assert_eq!(grant(&mut world), lock);
        world.no_command();
        world.no_event();
        world.set.cancel(world.now, lock);
    }
    let release = world.command(Operation::Release);
    world.answer_all(&release, &Said::Done);
    assert_eq!(world.set.poll_timeout(), None, "nothing is left to do");
}

#[test]
fn other_keys_and_single_tries_do_not_queue() {
    let mut world = World::new(3);
    world.hold();
    world.acquire_key("other", Wait::Forever);
    world.command(Operation::Acquire);
    let single = world.acquire(Wait::Try);
    let command = world.command(Operation::Acquire);
    world.answer_all(&command, &held(300));
    assert_eq!(failure(world.event()).lock, single);
}

#[test]
fn a_queued_waiter_fails_at_its_own_deadline() {
    let mut world = World::new(3);
    world.hold();
    let lock = world.acquire(Wait::Until(at(100)));
    world.acquire(Wait::Forever);
    world.run_to(99);
    world.no_event();
    world.run_to(100);
    let failed = failure(world.event());
    assert_eq!(failed.lock, lock);
    // one lease and the drift after the grant, as other clients count it
    let AcquireFailure::Contended {
        free_in: Some(left),
    } = failed.reason
    else {
        panic!("{failed:?}")
    };
    assert!(
        left > millis(TTL - 100) && left < millis(TTL - 80),
        "{left:?}"
    );
    assert_eq!(failed.problems[0], (node(0), Problem::Held(Some(left))));
    assert_eq!(failed.problems.len(), 3);
}

#[test]
fn a_queued_waiter_reports_why_the_first_one_was_refused() {
    let mut world = World::new(1);
    world.acquire(Wait::Forever);
    let command = world.command(Operation::Acquire);
    world.answer(0, &command, held(500));
    let lock = world.acquire(Wait::Until(at(0)));
    world.set.handle_timeout(world.now);
    let failed = failure(world.event());
    let free_in = Some(millis(500));
    assert_eq!(failed.lock, lock);
    assert_eq!(failed.reason, AcquireFailure::Contended { free_in });
    assert_eq!(failed.problems, [(node(0), Problem::Held(free_in))]);
}

#[test]
fn a_cancelled_waiter_makes_room() {
    let mut world = World::new(3);
    let [head, second, third] = [(); 3].map(|()| world.acquire(Wait::Forever));
    let round = world.command(Operation::Acquire);
    world.set.cancel(world.now, second);
    world.no_command();
    world.set.cancel(world.now, head);
    assert_eq!(world.command(Operation::Release).owner, round.owner);
    assert_eq!(grant(&mut world), third);
}

#[test]
fn a_lost_lock_does_not_block_the_queue() {
    let mut world = World::new(3);
    let request = quorlock_core::AcquireRequest {
        auto_extend: false,
        ..World::request(Wait::Forever)
    };
    let first = world.set.acquire(world.now, request).unwrap();
    assert_eq!(grant(&mut world), first);
    let second = world.acquire(Wait::Forever);
    world.run_to(VALIDITY);
    match world.event() {
        Event::Lost(lost) => assert_eq!((lost.lock, lost.cause), (first, LeaseLostCause::Expired)),
        other => panic!("{other:?}"),
    }
    // the key may still exist, and asking shows how long
    let command = world.command(Operation::Acquire);
    world.answer_all(&command, &held(15));
    let lost_round = world.command(Operation::Release);
    assert_eq!(lost_round.owner, command.owner);
    world.set.release(world.now, first).unwrap();
    world.command(Operation::Release);
    world.run_to(VALIDITY + 30);
    assert_eq!(grant(&mut world), second);
}

#[test]
fn many_rejected_waiters_do_not_overflow_the_stack() {
    let mut world = World::new(1);
    for _ in 0..10_000 {
        world.acquire(Wait::Forever);
    }
    let mut rejected = 0;
    while let Some(command) = world.poll_command() {
        world.answer(0, &command, failed("NOPERM no"));
        while let Some(event) = world.poll_event() {
            assert_eq!(failure(event).reason, AcquireFailure::Rejected);
            rejected += 1;
        }
        world.set.handle_timeout(world.now);
    }
    assert_eq!(rejected, 10_000);
}

#[test]
fn closing_ends_the_queue_without_another_acquire() {
    let mut world = World::new(3);
    let first = world.hold();
    let second = world.acquire(Wait::Forever);
    world.set.close(world.now, at(1_000));
    let failed = failure(world.event());
    assert_eq!(
        (failed.lock, failed.reason),
        (second, AcquireFailure::Closed)
    );
    let command = world.command(Operation::Release);
    world.answer_all(&command, &Said::Done);
    assert_eq!(crate::support::released(world.event()).lock, first);
    assert_matches!(world.event(), Event::Closed(_));
    world.no_command();
}

/// The client was paused until all deadlines had passed.
#[test]
fn a_waiter_whose_turn_comes_after_its_deadline_fails() {
    let mut world = World::new(3);
    let all = [100, 200, 200].map(|end| world.acquire(Wait::Until(at(end))));
    world.now = at(300);
    world.set.handle_timeout(world.now);
    let failed: Vec<LockId> = all.iter().map(|_| failure(world.event()).lock).collect();
    assert_eq!(failed, all);
    let asked = world.command(Operation::Acquire);
    world.answer_all(&asked, &Said::Done);
    let release = world.command(Operation::Release);
    world.answer_all(&release, &Said::Done);
    world.no_event();
    assert_eq!(world.set.poll_timeout(), None, "nothing is left to do");
}

/// How many rounds a waiter starts in the second after three nodes have woken it. `answer` handles each acquire.
fn rounds_in_a_second(mut answer: impl FnMut(&mut World, &Command)) -> u32 {
    let mut world = waiting(3);
    (0..3).for_each(|index| free(&mut world, index));
    let (end, mut rounds) = (world.now + millis(1_000), 0);
    while world.now < end {
        wait(&mut world, 1);
        while let Some(command) = world.next_command() {
            if command.operation() == Operation::Acquire {
                rounds += 1;
                answer(&mut world, &command);
            }
        }
    }
    rounds
}

/// The last node is frozen. In each round, the first node refuses, and then reports a release.
#[test]
fn a_waiter_asks_soon_if_the_lock_was_released_during_its_round() {
    let rounds = rounds_in_a_second(|world, acquire| {
        world.answer(0, acquire, held(TTL / 2));
        free(world, 0);
        world.answer(1, acquire, Said::Done);
    });
    assert!((90..200).contains(&rounds), "{rounds}");
}

/// The first node has an old key, and the second one is full. The last one grants each round, but late.
#[test]
fn a_free_straggler_does_not_shorten_the_pause_if_a_full_node_is_needed() {
    let rounds = rounds_in_a_second(|world, acquire| {
        world.answer(0, acquire, held(TTL / 2));
        wait(world, 2);
        world.answer(1, acquire, failed("OOM command not allowed"));
        world.answer(2, acquire, Said::Done);
    });
    assert!((3..20).contains(&rounds), "{rounds}");
}

/// The first node has another key, with this much of its lease left. The second one grants the round. The last one answers after
/// the round is lost.
fn after_late_answer(left: u64, late: Said) -> World {
    let mut config = config(3);
    config.timing.retry.longest = millis(2_000);
    let mut world = waiting_in(world_of(&config));
    (0..3).for_each(|index| free(&mut world, index));
    let mut acquire = None;
    // after these rounds, the ordinary pause is long
    for _ in 0..8 {
        let is_acquire = |it: &Command| it.operation() == Operation::Acquire;
        acquire = (0..3_000).find_map(|_| {
            wait(&mut world, 1);
            world.next_command().filter(is_acquire)
        });
        world.answer(0, acquire.as_ref().unwrap(), held(left));
        world.answer(1, acquire.as_ref().unwrap(), Said::Done);
    }
    world.command(Operation::Release);
    world.answer(2, &acquire.unwrap(), late);
    wait(&mut world, 10);
    world
}

fn wait(world: &mut World, span: u64) {
    world.now += millis(span);
    world.set.handle_timeout(world.now);
}

#[test]
fn the_next_round_waits_for_a_straggler_that_has_refused_only_the_token() {
    let mut world = after_late_answer(TTL / 2, Said::TokenTooLow(5));
    let acquire = world.command(Operation::Acquire);
    world.answer(0, &acquire, held(TTL / 2));
    world.answer(1, &acquire, Said::Done);
    wait(&mut world, 50);
    world.answer(2, &acquire, Said::Done);
    acquired(world.event());
}

#[test]
fn a_free_straggler_does_not_shorten_the_pause_for_a_rival() {
    after_late_answer(TTL, Said::Done).no_command();
}

/// The holder's key is deleted by hand. The node grants at once, and freezes before the next round of the waiter.
#[test]
fn a_timely_grant_is_not_called_late() {
    for deadline in (1_000..3_000).step_by(50) {
        let mut world = world(1);
        let request = AcquireRequest {
            wait: Wait::Until(at(deadline)),
            ..AcquireRequest::new("key", Ttl::from_millis(2_000))
        };
        world.set.acquire(world.now, request).unwrap();
        let mut grant = Some(Said::Done);
        for time in (0..=deadline).step_by(5) {
            world.now = at(time);
            world.set.handle_timeout(world.now);
            while let Some(command) = world.poll_command() {
                let said = match command.operation() {
                    Operation::Acquire if time == 0 => Some(held(1_800)),
                    Operation::Acquire | Operation::HandOver => grant.take(),
                    _ => Some(Said::Done),
                };
                if let Some(said) = said {
                    world.answer(0, &command, said);
                }
            }
        }
        let problems = failure(world.event()).problems;
        assert_ne!(problems, [(node(0), Problem::GrantTooLate)], "{deadline}");
    }
}
