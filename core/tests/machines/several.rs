//! Tests locks of several keys: each node grants all keys or none.

use core::assert_matches;

use quorlock_core::commands::{Locks, Operation};
use quorlock_core::event::{AcquireFailure, Verdict};
use quorlock_core::server::HashSlot;
use quorlock_core::{
    AcquireRequest, ClusterConfig, Config, Endpoint, Event, Fencing, FencingToken, Instant, Keys,
    LockId, RequestError, Ttl, TtlError, Wait,
};

use crate::support::told::{LEFT, asks_by, await_next_poll, connect, world_of};
use crate::support::{
    CLIENT_ID, Command, Said, TTL, World, acquired, at, config, failed, failure, held, millis,
    node, nodes, released,
};

const BOTH: &[&str] = &["b", "a"];

/// Acquires two keys on all nodes.
fn hold(world: &mut World) -> (LockId, Command) {
    let lock = world.acquire_all(BOTH, Wait::Try);
    let acquire = world.command(Operation::Acquire);
    world.answer_all(&acquire, &Said::Done);
    acquired(world.event());
    (lock, acquire)
}

#[test]
fn a_lost_round_gives_all_keys_back_on_every_node_that_may_have_them() {
    let mut world = World::new(3);
    world.acquire_all(BOTH, Wait::Try);
    let acquire = world.command(Operation::Acquire);
    world.answer(0, &acquire, Said::Done);
    world.answer(1, &acquire, held(300));
    world.answer(2, &acquire, held(500));
    let release = world.command(Operation::Release);
    assert_eq!((release.to, &release.keys), (nodes(&[0]), &acquire.keys));
    assert_eq!(acquire.keys.iter().collect::<Vec<_>>(), ["a", "b"]);
    let reason = failure(world.event()).reason;
    let free_in = Some(millis(300));
    assert_eq!(reason, AcquireFailure::Contended { free_in });
}

#[test]
fn held_extended_and_released_as_one() {
    let mut world = World::new(3);
    let (lock, acquire) = hold(&mut world);
    world
        .set
        .extend(world.now, lock, Ttl::from_millis(2_000))
        .unwrap();
    let extend = world.command(Operation::Extend);
    assert_eq!(extend.keys, acquire.keys);
    world.answer_all(&extend, &Said::Done);
    assert_matches!(world.event(), Event::Extended(_));
    world.set.release(world.now, lock).unwrap();
    let release = world.command(Operation::Release);
    world.answer_all(&release, &Said::Done);
    assert_eq!(released(world.event()).verdict, Verdict::Verified);
}

#[test]
fn a_node_that_lost_one_key_is_repaired_or_released() {
    let mut world = World::new(3);
    let (lock, acquire) = hold(&mut world);
    world
        .set
        .extend(world.now, lock, Ttl::from_millis(1_000))
        .unwrap();
    let extend = world.command(Operation::Extend);
    world.answer(0, &extend, Said::Done);
    world.answer(1, &extend, Said::Done);
    world.answer(2, &extend, Said::Missing);
    let heal = world.command(Operation::Repair);
    assert_eq!((heal.to, &heal.keys), (nodes(&[2]), &acquire.keys));
    // on node 2, another client has taken one key, and the lock still has the other key
    world.answer(2, &heal, held(900));
    world.set.release(world.now, lock).unwrap();
    assert_eq!(world.command(Operation::Release).to, nodes(&[0, 1, 2]));
}

/// The user may write the first key, but not the second one. The script stops between the two.
#[test]
fn a_script_that_fails_is_followed_by_a_release() {
    let mut world = World::new(1);
    world.acquire_all(BOTH, Wait::Try);
    let acquire = world.command(Operation::Acquire);
    let error = "ERR ACL failure in script: No permissions to access a key";
    world.answer(0, &acquire, crate::support::failed(error));
    assert_eq!(world.command(Operation::Release).owner, acquire.owner);
}

#[test]
fn a_node_that_forgot_the_script_gets_its_text() {
    let mut world = World::new(1);
    world.acquire_all(BOTH, Wait::Try);
    let acquire = world.command(Operation::Acquire);
    world.answer(
        0,
        &acquire,
        crate::support::failed("NOSCRIPT No matching script."),
    );
    let again = world.command(Operation::Acquire);
    assert!(again.use_eval && again.owner == acquire.owner);
}

#[test]
fn the_next_token_is_above_the_highest_counter() {
    let mut world = World::with(&Config {
        fencing: Fencing::On,
        ..config(1)
    });
    world.acquire_all(BOTH, Wait::Try);
    let acquire = world.command(Operation::Acquire);
    world.answer(0, &acquire, Said::TokenTooLow(41));
    let again = world.command(Operation::Acquire);
    assert_eq!(again.token, Some(FencingToken::new(42)));
}

/// Another client has one of the nodes, and one does not answer.
#[test]
fn the_winner_of_a_tie_break_keeps_its_keys_by_a_handover() {
    let mut world = World::new(3);
    world.acquire_all(BOTH, Wait::Try);
    let first = world.command(Operation::Acquire);
    world.run_to(1);
    world.answer(0, &first, Said::Done);
    world.answer(1, &first, held(1_000));
    let next = loop {
        assert!(world.now < at(100), "it waits for a silent node");
        world.run_to(100);
        if let Some(command) = world.next_command() {
            break command;
        }
    };
    assert_eq!(
        (next.operation(), &next.keys, next.to),
        (Operation::HandOver, &first.keys, nodes(&[0, 2]))
    );
    assert_eq!(next.from, Some(first.owner));
    assert_eq!(world.command(Operation::Acquire).to, nodes(&[1]));
    world.no_command();
}

#[test]
fn locks_of_one_key_and_of_several_do_not_wait_for_each_other_in_the_client() {
    let mut world = World::new(1);
    hold(&mut world);
    world.acquire_key("a", Wait::Forever);
    let single = world.command(Operation::Acquire);
    world.answer(0, &single, held(300));
    world.acquire_all(&["a", "c"], Wait::Forever);
    assert_eq!(world.command(Operation::Acquire).keys.len(), 2);
}

/// The reply to a release may have a code for each key, and a reply that is too long ends its connection.
#[test]
fn a_lock_has_no_more_keys_than_it_can_release() {
    for (elements, max) in [(100, 99), (usize::MAX, 4_000)] {
        let mut config = config(1);
        (config.limits.keys, config.limits.decoder.elements) = (usize::MAX, elements);
        let mut world = World::with(&config);
        let count = max + 1;
        let keys = Keys::new((0..count).map(|it| it.to_string())).unwrap();
        let request = AcquireRequest::all(keys, Ttl::from_millis(1_000));
        let refused = world.set.acquire(world.now, request);
        assert_eq!(refused, Err(RequestError::TooManyKeys { count, max }));
    }
}

#[test]
fn a_request_is_checked_key_by_key() {
    let mut config = config(1);
    config.limits.keys = 2;
    let mut world = World::with(&config);
    let mut refused = |keys: &[&'static str]| {
        let keys = Keys::new(keys.iter().copied()).unwrap();
        let request = AcquireRequest::all(keys, Ttl::from_millis(1_000));
        world.set.acquire(world.now, request).err()
    };
    let many = RequestError::TooManyKeys { count: 3, max: 2 };
    assert_eq!(refused(&["a", "b", "c"]), Some(many));
    assert_eq!(refused(&["a", ""]), Some(RequestError::EmptyKey));
    let own = RequestError::ReservedKey;
    assert_eq!(refused(&["a", "quorlock:armed"]), Some(own));
    assert_eq!(refused(&["a", "foo"]), None, "only a cluster has slots");
}

#[test]
fn the_keys_of_a_cluster_share_a_slot() {
    let cluster = ClusterConfig::new([Endpoint::new("seed", 1)]);
    let config = Config::of_cluster(cluster, CLIENT_ID, 1);
    let mut set = Locks::new(config.clone(), Instant::ORIGIN).unwrap();
    let mut acquire = |keys: [&'static str; 3]| {
        let keys = Keys::new(keys).unwrap();
        let request = AcquireRequest::all(keys, Ttl::from_millis(1_000));
        set.acquire(Instant::ORIGIN, request)
    };
    assert!(acquire(["{x}1", "{x}2", "x"]).is_ok());
    let [first, other] = ["bar", "foo"].map(|key| HashSlot::of(key.as_bytes()));
    let error = acquire(["foo", "bar", "{bar}"]).unwrap_err();
    assert_eq!(error, RequestError::CrossSlot { first, other });
    assert!(error.to_string().contains("5061 and 12182"), "{error}");
}

// --- Waiting for several keys ---

const A: &[u8] = b"a:quorlock-free:{a}";
const B: &[u8] = b"b:quorlock-free:{b}";

/// `count` nodes that can send messages.
fn listening_world(count: usize, channels: usize) -> World {
    let mut config = config(count);
    config.limits.channels = channels;
    world_of(&config)
}

fn free(world: &mut World, index: usize, channel: &[u8]) {
    world
        .set
        .handle_message(world.now, node(index), channel, b"free");
}

/// The next command, except releases of lost rounds.
fn next(world: &mut World) -> Option<Command> {
    loop {
        let command = world.next_command()?;
        if command.operation() != Operation::Release {
            return Some(command);
        }
    }
}

/// Lets every node refuse.
fn refuse(world: &mut World, command: &Command) {
    world.answer_all(command, &held(LEFT));
}

/// A waiter for two keys that other clients hold on all nodes. It was refused, has subscribed, and was refused again.
fn waiting(count: usize) -> (World, LockId) {
    let mut world = listening_world(count, 1_024);
    let lock = world.acquire_all(&["a", "b"], Wait::Forever);
    let first = next(&mut world).unwrap();
    refuse(&mut world, &first);
    for key in ["a", "b"] {
        let listen = next(&mut world).unwrap();
        assert_eq!(
            (listen.operation(), listen.to),
            (Operation::Subscribe, first.to)
        );
        assert_eq!(listen.keys.first(), key);
        world.answer_all(&listen, &Said::Done);
    }
    let second = next(&mut world).unwrap();
    assert_eq!(second.operation(), Operation::Acquire);
    refuse(&mut world, &second);
    assert_eq!(next(&mut world), None);
    (world, lock)
}

#[test]
fn a_refused_waiter_subscribes_to_each_key_and_tries_again() {
    let (mut world, _) = waiting(3);
    await_next_poll(&mut world);
    assert!(!asks_by(&mut world, LEFT), "nothing but the timer");
    let behind = LEFT + 8;
    assert!(
        asks_by(&mut world, behind),
        "soon after the lease has ended"
    );
}

#[test]
fn a_lost_round_is_released_before_the_wait() {
    let mut world = listening_world(3, 1_024);
    world.acquire_all(&["a", "b"], Wait::Forever);
    let first = world.command(Operation::Acquire);
    world.answer(0, &first, Said::Done);
    world.answer(1, &first, held(LEFT));
    world.answer(2, &first, held(LEFT));
    let release = world.command(Operation::Release);
    assert_eq!((release.to, &release.keys), (nodes(&[0]), &first.keys));
    assert_eq!(release.owner, first.owner);
}

#[test]
fn a_release_of_any_of_the_keys_wakes() {
    for channel in [A, B] {
        let (mut world, _) = waiting(5);
        for index in [4, 0] {
            free(&mut world, index, channel);
            free(&mut world, index, channel);
            assert!(!asks_by(&mut world, 1), "two nodes of five");
        }
        free(&mut world, 2, channel);
        assert!(asks_by(&mut world, 1), "at once");
    }
}

/// The rounds of a waiter in 2 s, if `b` is released every millisecond. In each round, the nodes answer in this order.
fn rounds_beside_a_busy_key(answers: &[Said; 3]) -> usize {
    let (mut world, _) = waiting(3);
    let mut rounds = 0;
    for millis in 1..=2_000 {
        (0..3).for_each(|index| free(&mut world, index, B));
        if asks_by(&mut world, millis) {
            rounds += 1;
            let command = world.last.clone().unwrap();
            for (index, answer) in answers.iter().enumerate() {
                world.answer(index, &command, answer.clone());
            }
        }
        world.now = at(millis);
    }
    rounds
}

/// An old key blocks `a` on two nodes. Another such waiter takes and releases `b` in each round, so the two would wake each other.
#[test]
fn a_waiter_slows_down_if_it_keeps_getting_too_few_votes() {
    let (old, free) = (|| held(LEFT), || Said::Done);
    for answers in [[free(), old(), old()], [old(), old(), free()]] {
        let rounds = rounds_beside_a_busy_key(&answers);
        assert!((10..=30).contains(&rounds), "{rounds}");
    }
}

/// Otherwise, waiters for `a` alone would always be faster when it is released.
#[test]
fn a_waiter_that_gets_no_votes_follows_each_message() {
    let rounds = rounds_beside_a_busy_key(&[held(LEFT), held(LEFT), held(LEFT)]);
    assert!(rounds > 1_000, "{rounds}");
}

#[test]
fn one_key_that_is_free_is_not_enough_and_the_other_one_wakes_again() {
    let (mut world, _) = waiting(1);
    free(&mut world, 0, A);
    assert!(asks_by(&mut world, 1));
    let again = world.last.clone().unwrap();
    refuse(&mut world, &again);
    assert!(!asks_by(&mut world, 20), "b is still held");
    free(&mut world, 0, B);
    assert!(asks_by(&mut world, 30));
    let last = world.last.clone().unwrap();
    world.answer(0, &last, Said::Done);
    acquired(world.event());
}

#[test]
fn an_existing_subscription_also_leads_to_a_second_try() {
    let mut world = listening_world(1, 1_024);
    for key in ["a", "b"] {
        world.acquire_key(key, Wait::Forever);
        let first = next(&mut world).unwrap();
        refuse(&mut world, &first);
        assert_eq!(next(&mut world).unwrap().operation(), Operation::Subscribe);
        let second = next(&mut world).unwrap();
        refuse(&mut world, &second);
    }
    world.acquire_all(&["a", "b"], Wait::Forever);
    let first = next(&mut world).unwrap();
    // the message arrives before this waiter is in the queues
    free(&mut world, 0, A);
    let other = next(&mut world).unwrap();
    assert!(!other.keys.are_several(), "the waiter for `a` asks at once");
    refuse(&mut world, &first);
    let second = next(&mut world).unwrap();
    assert_eq!(
        second.operation(),
        Operation::Acquire,
        "no subscription is missing"
    );
    assert!(second.keys.are_several());
}

#[test]
fn without_a_subscription_to_each_key_a_waiter_polls() {
    let mut world = listening_world(1, 1);
    world.acquire_all(&["a", "b"], Wait::Forever);
    let first = next(&mut world).unwrap();
    refuse(&mut world, &first);
    assert_eq!(next(&mut world).unwrap().operation(), Operation::Subscribe);
    let second = next(&mut world).unwrap();
    refuse(&mut world, &second);
    assert!(asks_by(&mut world, 11), "one channel for two keys");
}

#[test]
fn no_waiter_polls_although_many_watch_one_key() {
    let mut world = listening_world(1, 1_024);
    for count in 1..=257 {
        let keys = Keys::new(["a".to_owned(), format!("b{count}")]).unwrap();
        let request = AcquireRequest {
            keys,
            ..World::request(Wait::Forever)
        };
        world.set.acquire(world.now, request).unwrap();
    }
    let mut asked = 0;
    // not much longer: after some seconds they all ask again
    while world.now < at(1_000) {
        let Some(command) = next(&mut world) else {
            world.now = world.set.poll_timeout().unwrap();
            world.set.handle_timeout(world.now);
            continue;
        };
        if command.operation() == Operation::Acquire {
            world.answer(0, &command, held(60_000));
            asked += 1;
        } else {
            world.answer(0, &command, Said::Done);
        }
    }
    assert_eq!(asked, 2 * 257);
}

/// Lets the next acquire win, and returns its keys.
fn grant_next(world: &mut World) -> Keys {
    assert!(asks_by(world, 100));
    let acquire = world.last.clone().unwrap();
    world.answer_all(&acquire, &Said::Done);
    acquired(world.event());
    acquire.keys.clone()
}

#[test]
fn a_later_request_does_not_overtake_waiters() {
    let (mut world, _) = waiting(1);
    // the waiter has lost its round, so it does not hold up a lock of free keys
    let later = world.acquire_all(&["b", "c"], Wait::Forever);
    assert_eq!(*grant_next(&mut world), ["b", "c"]);
    free(&mut world, 0, A);
    assert!(!asks_by(&mut world, 1), "this client holds b");
    world.set.cancel(world.now, later);
    world.acquire_all(&["b", "c"], Wait::Forever);
    assert_eq!(*grant_next(&mut world), ["a", "b"]);
    // a single try does not wait, and neither does a request for other keys
    for (keys, wait) in [(&["a", "b"], Wait::Try), (&["d", "e"], Wait::Forever)] {
        world.acquire_all(keys, wait);
        assert_eq!(*next(&mut world).unwrap().keys, *keys);
    }
}

/// A lock holds `a` and `b`. No other lock of the client has asked the nodes.
fn holding_latches() -> (World, LockId) {
    let mut world = World::new(1);
    let lock = world.acquire_all(BOTH, Wait::Forever);
    grant_next(&mut world);
    (world, lock)
}

#[test]
fn the_oldest_latch_waiter_that_is_left_gets_the_latch() {
    let (mut world, holder) = holding_latches();
    let waiters = [["a", "c"], ["b", "d"], ["a", "d"]].map(|keys| {
        world.now += millis(1);
        world.acquire_all(&keys, Wait::Forever)
    });
    world.set.cancel(world.now, waiters[0]);
    assert!(!asks_by(&mut world, 10));
    world.set.detach(world.now, holder).unwrap();
    assert_eq!(*grant_next(&mut world), ["b", "d"]);
    world.set.cancel(world.now, waiters[1]);
    assert_eq!(*grant_next(&mut world), ["a", "d"]);
}

/// The first waiter has waited long. If it is cancelled in its first round, the next one is probably about to be cancelled too.
#[test]
fn the_newest_latch_waiter_goes_next_after_a_cancel_but_not_after_a_refusal() {
    for (is_cancelled, next) in [(true, ["a", "e"]), (false, ["a", "d"])] {
        let (mut world, holder) = holding_latches();
        let [first, ..] = ["c", "d", "e"].map(|key| {
            world.now += millis(1);
            world.acquire_all(&["a", key], Wait::Forever)
        });
        world.now += millis(50);
        world.set.detach(world.now, holder).unwrap();
        world.set.handle_timeout(world.now);
        let round = world.command(Operation::Acquire);
        if is_cancelled {
            world.set.cancel(world.now, first);
            world.command(Operation::Release);
        } else {
            world.answer(0, &round, failed("NOPERM no access to a key"));
            failure(world.event());
        }
        assert_eq!(*grant_next(&mut world), next);
    }
}

#[test]
fn a_lost_lock_gives_its_latches_up() {
    let (mut world, _) = holding_latches();
    world.acquire_all(&["a", "c"], Wait::Forever);
    world.now = at(60_000);
    world.set.handle_timeout(world.now);
    while world.poll_event().is_some() {}
    assert!(asks_by(&mut world, 60_100));
}

#[test]
fn a_latch_waiter_reports_the_holder_at_its_deadline() {
    let (mut world, _) = holding_latches();
    // the second one waits in the queue behind the first one
    for deadline in [20, 10] {
        world.acquire_all(&["a", "c"], Wait::Until(at(deadline)));
    }
    for deadline in [10, 20] {
        world.now = at(deadline);
        world.set.handle_timeout(world.now);
        let reason = failure(world.event()).reason;
        assert_matches!(reason, AcquireFailure::Contended { .. });
    }
}

/// The round of the latch waiter was lost long ago, to an owner that has gone or to an outage that has ended.
#[test]
fn a_latch_waiter_reports_the_holder_and_not_its_own_last_round() {
    for others in [held(5), Said::ConnectionLost] {
        let mut world = World::new(3);
        world.acquire_all(&["a", "c"], Wait::Until(at(300)));
        let lost = world.command(Operation::Acquire);
        world.answer(0, &lost, held(5));
        world.answer(1, &lost, others.clone());
        world.answer(2, &lost, others.clone());
        while world.next_command().is_some() {}
        world.acquire_all(BOTH, Wait::Forever);
        let won = world.command(Operation::Acquire);
        world.answer_all(&won, &Said::Done);
        acquired(world.event());
        for now in [100, 300] {
            world.now = at(now);
            world.set.handle_timeout(world.now);
        }
        let reason = failure(world.event()).reason;
        assert_matches!(
            reason,
            AcquireFailure::Contended { free_in } if free_in > Some(millis(600)),
            "{others:?}"
        );
    }
}

/// Another client holds the second key of each waiter. Their rounds take so long that one of them always wants to ask again.
#[test]
fn waiters_that_lose_round_after_round_do_not_starve_a_lock_of_free_keys() {
    const WAITERS: usize = 30;
    let mut world = World::new(1);
    for count in 0..WAITERS {
        let keys = Keys::new(["a".to_owned(), format!("b{count}")]).unwrap();
        let request = AcquireRequest {
            keys,
            ..World::request(Wait::Forever)
        };
        world.set.acquire(world.now, request).unwrap();
    }
    world.now += millis(1);
    world.acquire_all(&["a", "c"], Wait::Forever);
    let mut rounds = (0..100 * WAITERS).map(|_| {
        world.set.handle_timeout(world.now);
        let acquire = world.command(Operation::Acquire);
        world.now += millis(10);
        world.answer(0, &acquire, held(500));
        acquire
    });
    assert_eq!(
        rounds.position(|it| it.keys.iter().any(|key| key == "c")),
        Some(WAITERS)
    );
}

/// As above, but each of the two keys has such waiters. So their latches are never free at the same time.
#[test]
fn two_crowds_that_lose_round_after_round_do_not_starve_a_lock_of_free_keys() {
    let mut world = World::new(1);
    for count in 0..60 {
        let free = if count % 2 == 0 { "a" } else { "b" };
        let request = AcquireRequest {
            keys: Keys::new([free.to_owned(), format!("held{count}")]).unwrap(),
            ..World::request(Wait::Forever)
        };
        world.set.acquire(world.now, request).unwrap();
    }
    world.now += millis(1);
    world.acquire_all(BOTH, Wait::Forever);
    for _ in 0..500 {
        world.set.handle_timeout(world.now);
        let acquires: Vec<_> = core::iter::from_fn(|| world.next_command()).collect();
        if acquires.iter().any(|it| *it.keys == ["a", "b"]) {
            return;
        }
        world.now += millis(10);
        for acquire in &acquires {
            world.answer(0, acquire, held(500));
        }
    }
    panic!("the lock has had no round in 5 s");
}

/// If the end of one reservation began the next, two waiters would pass a latch to each other without end.
#[test]
fn waiters_do_not_reserve_a_latch_in_turns_while_a_round_blocks_them() {
    let mut world = World::with(&Config {
        max_handovers: 0,
        ..config(1)
    });
    world.acquire_all(&["x", "y"], Wait::Forever);
    let blocking = world.command(Operation::Acquire);
    world.acquire_all(&["a", "z"], Wait::Until(at(5)));
    world.acquire_all(&["a", "x"], Wait::Forever);
    world.acquire_all(&["a", "w", "x"], Wait::Forever);
    while world.next_command().is_some() {}
    world.now = at(5);
    world.set.handle_timeout(world.now);
    failure(world.event());
    while world.next_command().is_some() {}
    world.answer(0, &blocking, held(TTL / 2));
    assert!(asks_by(&mut world, 5));
    assert_eq!(*world.last.unwrap().keys, ["a", "x"]);
}

/// If the latch waiters of several clients asked one after the other without a pause, they would split the vote again and again.
#[test]
fn after_a_round_that_a_rival_has_won_the_next_latch_waiter_pauses() {
    for (left, pauses) in [(TTL, true), (TTL / 2, false)] {
        let mut world = World::new(1);
        world.acquire_all(BOTH, Wait::Until(at(3)));
        world.acquire_all(&["a", "c"], Wait::Forever);
        let lost = world.command(Operation::Acquire);
        world.now = at(2);
        world.answer(0, &lost, held(left));
        assert_eq!(asks_by(&mut world, 2), !pauses, "{left} ms left");
        if pauses {
            world.now = at(2 + 2 * 16);
            world.set.handle_timeout(world.now);
            failure(world.event());
            assert!(asks_by(&mut world, 2 + 2 * 16));
            assert_eq!(*world.last.unwrap().keys, ["a", "c"]);
        }
    }
}

#[test]
fn closing_fails_thousands_of_latch_waiters_without_a_round() {
    let (mut world, _) = holding_latches();
    for count in 0..5_000 {
        let keys = Keys::new(["a".to_owned(), format!("c{count}")]).unwrap();
        let request = AcquireRequest {
            keys,
            ..World::request(Wait::Forever)
        };
        world.set.acquire(world.now, request).unwrap();
    }
    world.set.close(world.now, at(100));
    assert_eq!(next(&mut world), None);
    for _ in 0..5_000 {
        assert_eq!(failure(world.event()).reason, AcquireFailure::Closed);
    }
}

#[test]
fn a_node_that_forbids_one_channel_is_not_relied_on() {
    let mut world = listening_world(1, 1_024);
    world.acquire_all(&["a", "b"], Wait::Forever);
    let first = next(&mut world).unwrap();
    refuse(&mut world, &first);
    let listens = [next(&mut world).unwrap(), next(&mut world).unwrap()];
    world.answer(0, &listens[0], Said::Done);
    world.answer(0, &listens[1], failed("NOPERM no channel"));
    let second = next(&mut world).unwrap();
    refuse(&mut world, &second);
    assert!(asks_by(&mut world, 11));
}

#[test]
fn a_new_connection_subscribes_anew_and_tries_once_more() {
    let (mut world, _) = waiting(3);
    world.down(1);
    connect(&mut world, 1);
    for _ in 0..2 {
        let listen = next(&mut world).unwrap();
        assert_eq!(
            (listen.operation(), listen.to),
            (Operation::Subscribe, nodes(&[1]))
        );
    }
    assert!(asks_by(&mut world, 1));
    let again = world.last.clone().unwrap();
    refuse(&mut world, &again);
    await_next_poll(&mut world);
    assert!(!asks_by(&mut world, LEFT));
}

#[test]
fn a_refusal_from_before_a_new_connection_is_outdated() {
    let (mut world, _) = waiting(3);
    free(&mut world, 0, A);
    free(&mut world, 1, A);
    assert!(asks_by(&mut world, 1));
    let round = world.last.clone().unwrap();
    world.answer(0, &round, held(LEFT));
    // the client hears of no release from now on
    world.down(0);
    connect(&mut world, 0);
    world.answer(1, &round, held(LEFT));
    world.answer(2, &round, held(LEFT));
    while next(&mut world).is_some() {}
    free(&mut world, 1, A);
    assert!(asks_by(&mut world, 10), "two of three nodes may be free");
}

#[test]
fn holders_and_cancelled_waiters_get_no_more_messages() {
    let (mut cancelled, lock) = waiting(1);
    cancelled.set.cancel(cancelled.now, lock);
    free(&mut cancelled, 0, A);
    assert_eq!(next(&mut cancelled), None);
    let (mut world, _) = waiting(1);
    free(&mut world, 0, A);
    assert!(asks_by(&mut world, 1));
    let last = world.last.clone().unwrap();
    world.answer(0, &last, Said::Done);
    acquired(world.event());
    // the client leaves both channels after a while without waiters, whether it holds the lock or not
    for mut world in [cancelled, world] {
        let mut left = Vec::new();
        while world.now < at(11_000) {
            world.now = world.set.poll_timeout().unwrap_or(at(11_000));
            world.set.handle_timeout(world.now);
            while world.poll_event().is_some() {}
            while let Some(command) = next(&mut world) {
                if command.operation() == Operation::Unsubscribe {
                    left.push(command.keys.first().clone());
                }
            }
        }
        assert_eq!(left, ["a", "b"]);
    }
}

#[test]
fn a_message_wakes_the_first_waiter_for_the_key_and_waiters_for_several_keys() {
    let (mut world, _) = waiting(1);
    world.acquire_key("a", Wait::Forever);
    let first = next(&mut world).unwrap();
    refuse(&mut world, &first);
    assert_eq!(next(&mut world), None, "already subscribed");
    assert!(!asks_by(&mut world, 0));
    free(&mut world, 0, A);
    let mut kinds = Vec::new();
    while asks_by(&mut world, 10) {
        let command = world.last.clone().unwrap();
        kinds.push(command.keys.are_several());
        refuse(&mut world, &command);
    }
    kinds.sort_unstable();
    assert_eq!(kinds, [false, true]);
}

/// Refuses all acquires and confirms all subscriptions, until the client rests. Returns how many commands of this kind it has sent.
fn refuse_all(world: &mut World, counted: Operation) -> usize {
    let commands = core::iter::from_fn(|| {
        world.set.handle_timeout(world.now);
        let command = next(world)?;
        if command.operation() == Operation::Acquire {
            refuse(world, &command);
        } else if command.operation() == Operation::Subscribe {
            world.answer_all(&command, &Said::Done);
        }
        Some(command.operation())
    });
    commands.take(1_000).filter(|it| *it == counted).count()
}

/// Otherwise each release of a key would visit all its latch waiters, and 16,000 of them would cost 10 ms for each grant.
#[test]
fn many_latch_waiters_get_no_more_messages_until_they_have_lost_another_round() {
    for (waiters, keys_given_up) in [(64, 0), (65, 66)] {
        let mut world = listening_world(1, 1_024);
        let wait_for = |world: &mut World, other: String| {
            let keys = Keys::new(["a".to_owned(), other]).unwrap();
            let request = AcquireRequest {
                wait: Wait::Forever,
                ..AcquireRequest::all(keys, Ttl::from_millis(60_000))
            };
            world.set.acquire(world.now, request).unwrap()
        };
        for number in 0..waiters {
            wait_for(&mut world, format!("own {number}"));
            assert_eq!(refuse_all(&mut world, Operation::Acquire), 2);
        }
        let holder = wait_for(&mut world, "held".to_owned());
        grant_next(&mut world);
        free(&mut world, 0, A);
        world.run_to(11_000);
        assert_eq!(
            refuse_all(&mut world, Operation::Unsubscribe),
            keys_given_up
        );
        world.set.cancel(world.now, holder);
        let mut subscribed = 0;
        for millis in 11_000..11_200 {
            world.now = at(millis);
            subscribed += refuse_all(&mut world, Operation::Subscribe);
        }
        assert_eq!(subscribed, keys_given_up);
    }
}

/// A longer lease would outlast the quarantine of a restarted node.
#[test]
fn a_lock_of_several_keys_refuses_a_lease_above_max_ttl() {
    let (max, ttl) = (Ttl::from_millis(1_000), Ttl::from_millis(1_001));
    let mut world = World::with(&Config {
        max_ttl: max,
        ..config(1)
    });
    let request = AcquireRequest::all(Keys::new(["a", "b"]).unwrap(), ttl);
    let refused = RequestError::Ttl(TtlError::AboveMax { ttl, max });
    assert_eq!(world.set.acquire(world.now, request), Err(refused));
}
