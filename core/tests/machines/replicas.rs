//! Tests grants that count only if enough replicas have the lock.

use core::assert_matches;
use core::time::Duration;

use bytes::{Bytes, BytesMut};
use quorlock_core::{
    AcquireRequest, Config, ConfigError, Event, LockId, Problem, Replication, ServerError, Ttl,
    Wait,
    commands::{NodeState, Operation},
    event::{AcquireFailed, AcquireFailure, Verdict, Warning},
    server::script,
};
use quorlock_resp::{Decoder, Value};

use crate::support::cluster::DONE;
use crate::support::wire::{HELLO, RUN, Wire, info};
use crate::support::{
    Said, TTL, World, acquired, at, both, config, failed, failure, held, millis, node, nodes,
    released,
};

const WAIT: &str = "*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$3\r\n200\r\n";
/// The reply of a server to a test call of `WAIT`.
const NONE_HEARD: &str = ":0\r\n";
pub(crate) const NOTHING_ON_DISK: &str = "*2\r\n:1\r\n:0\r\n";
pub(crate) const HELD: &str = "*3\r\n:0\r\n:500\r\n:1700000000000000\r\n";

pub(crate) const FSYNC: Replication = Replication {
    fsync: true,
    ..Replication::new(1)
};

pub(crate) fn replicated(count: usize, replication: Replication) -> Config {
    Config {
        replication: Some(replication),
        ..config(count)
    }
}

/// A connection after the handshake. `trial` is the reply of the server to a test call of `WAIT`.
pub(crate) fn greeted(config: Config, trial: &str) -> Wire {
    let mut wire = Wire::new(config);
    wire.connect();
    wire.sent();
    wire.receive(HELLO);
    wire.receive(&info(RUN));
    wire.receive(trial);
    wire.events();
    wire.sent();
    wire
}

/// One node, which needs one replica.
fn one() -> Wire {
    let wire = greeted(replicated(1, Replication::new(1)), NONE_HEARD);
    assert_eq!(wire.client.problem(wire.now, node(0)), None);
    wire
}

pub(crate) fn attempt(wire: &mut Wire) -> LockId {
    let request = World::request(Wait::Try);
    wire.client.acquire(wire.now, request).unwrap()
}

/// Acquires a lock on the node and its replica.
fn held_by_both(wire: &mut Wire) -> LockId {
    let lock = attempt(wire);
    wire.sent();
    wire.receive(&[DONE, ":1\r\n"].concat());
    assert_matches!(wire.events()[..], [Event::Acquired(_)]);
    lock
}

/// The events must be a warning about the node and a failed request. Returns the latter.
fn failure_after_warning(wire: &mut Wire) -> AcquireFailed {
    match &wire.events()[..] {
        [Event::Node(_), Event::AcquireFailed(failed)] => failed.clone(),
        events => panic!("{events:?}"),
    }
}

#[test]
fn wait_is_written_together_with_its_command() {
    let mut wire = one();
    attempt(&mut wire);
    let sent = wire.sent();
    assert!(sent.contains(script::ACQUIRE.sha), "{sent}");
    assert!(sent.ends_with(WAIT), "{sent}");
    wire.receive(DONE);
    assert_eq!(
        wire.events(),
        [],
        "granted before the replica has confirmed"
    );
    wire.receive(":1\r\n");
    assert_matches!(wire.events()[..], [Event::Acquired(_)]);
}

/// Five locks are requested at once. Two are confirmed. The node has granted the others, and owes the answer to their `WAIT`.
fn with_a_shared_wait() -> Wire {
    let mut wire = one();
    for key in ["a", "b", "c", "d", "e"] {
        let request = AcquireRequest {
            keys: Bytes::from(key).into(),
            ..World::request(Wait::Try)
        };
        wire.client.acquire(wire.now, request).unwrap();
    }
    assert_eq!(wire.sent().matches(WAIT).count(), 2);
    wire.receive(&[DONE, ":1\r\n", DONE, ":1\r\n", DONE].concat());
    let events = wire.events();
    let both = matches!(events[..], [Event::Acquired(_), Event::Acquired(_)]);
    assert!(both, "{events:?}");
    assert_eq!(wire.sent(), WAIT);
    wire.receive(&DONE.repeat(2));
    assert_eq!((wire.sent(), wire.events()), (String::new(), vec![]));
    wire
}

/// Each `WAIT` blocks the connection. With a `WAIT` for each lock, a small lag of a replica would make all locks fail.
#[test]
fn many_grants_share_one_wait() {
    for (count, granted) in [(":1\r\n", 3), (":0\r\n", 0)] {
        let mut wire = with_a_shared_wait();
        wire.receive(count);
        let mut events = wire.events();
        events.retain(|it| !matches!(it, Event::Node(_)));
        let grants = events.iter().filter(|it| matches!(it, Event::Acquired(_)));
        assert_eq!((events.len(), grants.count()), (3, granted), "{events:?}");
    }
}

#[test]
fn all_grants_of_a_wait_fail_with_their_connection() {
    let mut wire = with_a_shared_wait();
    wire.break_off("reset");
    let events = wire.events().into_iter();
    let failed = events.filter(|it| matches!(it, Event::AcquireFailed(_)));
    assert_eq!(failed.count(), 3);
}

#[test]
fn answers_cut_anywhere_are_read_alike() {
    let replies = [DONE, ":1\r\n"].concat();
    for cut in 1..replies.len() {
        let mut wire = one();
        attempt(&mut wire);
        wire.receive(&replies[..cut]);
        assert_eq!(wire.events(), [], "{cut}");
        wire.receive(&replies[cut..]);
        assert_matches!(wire.events()[..], [Event::Acquired(_)], "{cut}");
    }
}

#[test]
fn a_grant_that_too_few_replicas_have_is_released() {
    for count in [":0\r\n", "-UNBLOCKED force unblock\r\n"] {
        let mut wire = one();
        attempt(&mut wire);
        wire.sent();
        wire.receive(&[DONE, count].concat());
        let failed = failure_after_warning(&mut wire);
        assert_eq!(failed.reason, AcquireFailure::Unreachable);
        let short = Problem::TooFewReplicas {
            fsync: false,
            got: 0,
            wanted: 1,
        };
        let words = "it granted, but only 0 of 1 replicas confirmed the lock in time";
        assert_eq!(short.to_string(), words);
        assert_eq!(failed.problems, [(node(0), short)]);
        let sent = wire.sent();
        assert!(sent.contains(script::RELEASE.sha), "{sent}");
        assert!(
            !sent.contains("WAIT"),
            "a release does not wait for replicas: {sent}"
        );
    }
}

#[test]
fn a_refusal_is_told_at_once_and_its_count_is_dropped() {
    let mut wire = one();
    attempt(&mut wire);
    wire.sent();
    wire.receive(HELD);
    let failed = failure(wire.events().remove(0));
    assert_matches!(failed.reason, AcquireFailure::Contended { .. });
    // the replies to the next command follow
    attempt(&mut wire);
    wire.receive(&[":1\r\n", DONE].concat());
    assert_eq!(
        wire.events(),
        [],
        "that count belongs to the refused command"
    );
    wire.receive(":0\r\n");
    failure_after_warning(&mut wire);
}

#[test]
fn a_connection_that_ends_between_the_two_answers_leaves_a_release() {
    let cases = [(Replication::new(1), NONE_HEARD), (FSYNC, NOTHING_ON_DISK)];
    for (replication, trial) in cases {
        for received in ["", DONE] {
            let mut wire = greeted(replicated(1, replication), trial);
            attempt(&mut wire);
            wire.receive(received);
            wire.break_off("reset");
            assert_matches!(wire.events()[..], [Event::Node(_), Event::AcquireFailed(_)]);
            wire.to(at(100));
            wire.connect();
            wire.sent();
            wire.receive(&HELLO.replace("42", "43"));
            wire.receive(&[&info(RUN), trial].concat());
            wire.receive(":1\r\n");
            assert!(wire.sent().contains(script::RELEASE.sha), "{received:?}");
        }
    }
}

#[test]
fn an_invalid_replica_count_ends_the_connection() {
    for count in ["+OK\r\n", "*2\r\n:1\r\n:1\r\n"] {
        for vote in [DONE, HELD] {
            let mut wire = one();
            attempt(&mut wire);
            wire.receive(&[vote, count].concat());
            let problem = wire.client.problem(wire.now, node(0));
            assert_matches!(problem, Some(Problem::Disconnected(_)), "{vote}{count}");
        }
    }
}

#[test]
fn an_extension_counts_when_the_replica_has_it() {
    for (count, extended) in [(":1\r\n", true), (":0\r\n", false)] {
        let mut wire = one();
        let lock = held_by_both(&mut wire);
        let longer = Ttl::from_millis(2 * 1_000);
        wire.client.extend(wire.now, lock, longer).unwrap();
        assert!(wire.sent().ends_with(WAIT));
        wire.receive(&[DONE, count].concat());
        match &wire.events()[..] {
            [Event::Extended(_)] => assert!(extended),
            [Event::Node(_), Event::ExtendFailed(failed)] => {
                assert!(!extended);
                assert_eq!(failed.failed, nodes(&[0]));
                let error = wire.client.last_error(node(0)).unwrap();
                assert!(error.message().contains("too few replicas"), "{error}");
            }
            other => panic!("{other:?}"),
        }
        wire.client.release(wire.now, lock).unwrap();
        assert!(wire.sent().contains(script::RELEASE.sha));
    }
}

#[test]
fn a_lock_is_handed_over_when_the_replica_has_it() {
    for (count, granted) in [(":1\r\n", true), (":0\r\n", false)] {
        let mut wire = one();
        let first = held_by_both(&mut wire);
        wire.acquire();
        wire.client.release(wire.now, first).unwrap();
        let sent = wire.sent();
        assert!(sent.contains(script::HANDOVER.sha), "{sent}");
        assert!(sent.ends_with(WAIT), "{sent}");
        wire.receive(&["*4\r\n:1\r\n:0\r\n:1\r\n:1\r\n", count].concat());
        let events = wire.events();
        // the release does not depend on the replica
        assert_matches!(events[0], Event::Released(_), "{events:?}");
        let next = events.iter().any(|it| matches!(it, Event::Acquired(_)));
        assert_eq!(next, granted, "{events:?}");
        assert_eq!(wire.sent().contains(script::RELEASE.sha), !granted);
    }
}

#[test]
fn wait_follows_a_script_that_is_sent_again() {
    let mut wire = one();
    attempt(&mut wire);
    wire.sent();
    wire.receive("-NOSCRIPT No matching script.\r\n");
    let sent = wire.sent();
    assert!(sent.contains("EVAL\r\n") && sent.ends_with(WAIT), "{sent}");
    wire.receive(&[":0\r\n", DONE, ":1\r\n"].concat());
    assert_matches!(wire.events()[..], [Event::Acquired(_)]);
}

#[test]
fn a_server_whose_replicas_cannot_be_waited_for_is_named() {
    for refusal in [
        "ERR unknown command 'WAITAOF', with args beginning with: '1' '0' '1' ",
        "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.",
        "NOPERM User app has no permissions to run the 'waitaof' command",
    ] {
        let wire = greeted(replicated(1, FSYNC), &format!("-{refusal}\r\n"));
        let problem = wire.client.problem(wire.now, node(0)).unwrap();
        let refusal = refusal.split(", with args").next().unwrap();
        assert_eq!(problem, Problem::CannotWait(refusal.into()));
        assert!(problem.is_permanent());
        let words = format!("it can't wait for its replicas: {refusal}");
        assert_eq!(problem.to_string(), words);
    }
    // the server may be promoted, and then it has replicas
    let replica = "-ERR WAIT cannot be used with replica instances. Please also note\r\n";
    let wire = greeted(replicated(1, Replication::new(1)), replica);
    assert_eq!(wire.client.problem(wire.now, node(0)), None);
}

#[test]
fn wait_follows_a_redirected_command() {
    let mut world = crate::support::cluster::World::halves_with(Replication::new(1), ":0\r\n");
    world.acquire("foo", Wait::Try);
    assert!(world.sent("b").ends_with(WAIT));
    // b redirects the command, so its later answer to `WAIT` must not count
    world.receive("b", &crate::support::cluster::World::ask("a"));
    let sent = world.sent("a");
    assert!(sent.starts_with(crate::support::cluster::ASKING), "{sent}");
    assert!(sent.ends_with(WAIT), "{sent}");
    world.receive("b", ":7\r\n");
    world.receive("a", &["+OK\r\n", DONE].concat());
    assert_eq!(world.events(), []);
    world.receive("a", ":1\r\n");
    assert_matches!(world.events()[..], [Event::Acquired(_)]);
}

fn short() -> Said {
    Said::TooFewReplicas { got: 0, wanted: 1 }
}

#[test]
fn a_node_with_too_few_replicas_is_outvoted_and_released_at_the_end() {
    let mut world = World::with(&replicated(3, Replication::new(1)));
    let lock = world.acquire(Wait::Try);
    let command = world.command(Operation::Acquire);
    world.answer(2, &command, short());
    world.answer(0, &command, Said::Done);
    world.no_event();
    world.answer(1, &command, Said::Done);
    assert_eq!(acquired(world.event()).granted, nodes(&[0, 1]));
    world.set.release(world.now, lock).unwrap();
    assert_eq!(world.command(Operation::Release).to, nodes(&[0, 1, 2]));
}

#[test]
fn a_lost_round_is_released_on_a_node_with_too_few_replicas() {
    let mut world = World::with(&replicated(3, Replication::new(1)));
    world.acquire(Wait::Try);
    let command = world.command(Operation::Acquire);
    world.answer(1, &command, held(500));
    world.answer(2, &command, short());
    let failed = failure(world.event());
    assert_matches!(failed.reason, AcquireFailure::Contended { .. });
    assert_eq!(world.command(Operation::Release).to, nodes(&[0, 2]));
}

#[test]
fn a_repair_on_too_few_replicas_is_released_and_not_reported() {
    let mut world = World::with(&replicated(3, Replication::new(1)));
    let lock = world.hold();
    let extend = |world: &mut World, answers: [Said; 3]| {
        let ttl = Ttl::from_millis(u32::try_from(TTL).unwrap());
        world.set.extend(world.now, lock, ttl).unwrap();
        let command = world.command(Operation::Extend);
        for (index, answer) in answers.into_iter().enumerate() {
            world.answer(index, &command, answer);
        }
        match world.event() {
            Event::Extended(extended) => extended,
            other => panic!("{other:?}"),
        }
    };
    extend(&mut world, [Said::Done, Said::Done, Said::Missing]);
    let heal = world.command(Operation::Repair);
    world.answer(2, &heal, short());
    let extended = extend(&mut world, [Said::Done, Said::Done, Said::Done]);
    assert!(extended.repaired.is_empty());
    world.set.release(world.now, lock).unwrap();
    assert_eq!(world.command(Operation::Release).to, nodes(&[0, 1, 2]));
}

#[test]
fn invalid_settings_for_replicas_are_refused() {
    let check = |replication| replicated(1, replication).votes_needed();
    assert_eq!(check(Replication::new(1)), Ok(1));
    assert_eq!(check(Replication::new(0)), Err(ConfigError::NoReplicas));
    let round_timeout = config(1).timing.round_timeout;
    let just = round_timeout.saturating_sub(millis(1));
    for (timeout, right) in [
        (Duration::ZERO, false),
        (Duration::from_micros(999), false),
        (millis(1), true),
        (just, true),
        (round_timeout, false),
        (Duration::MAX, false),
    ] {
        let found = check(Replication {
            timeout,
            ..Replication::new(1)
        });
        let refused = Err(ConfigError::ReplicaTimeout {
            timeout,
            round_timeout,
        });
        assert_eq!(found, if right { Ok(1) } else { refused });
    }
}

#[test]
fn replies_to_wait_and_waitaof() {
    let count = |replication: Replication, bytes: &str| {
        let bytes = BytesMut::from(bytes);
        let mut decoder = Decoder::new(quorlock_resp::DecodeLimits::DEFAULT);
        let value = decoder.decode(&bytes).unwrap().unwrap().value();
        replication.count(value)
    };
    let memory = Replication::new(2);
    assert_eq!(count(memory, ":3\r\n"), Some(3));
    assert_eq!(count(memory, ":-1\r\n"), Some(0));
    assert_eq!(count(memory, "-ERR no\r\n"), Some(0));
    assert_eq!(count(memory, "_\r\n"), None);
    assert_eq!(count(FSYNC, ":3\r\n"), None);
    assert_eq!(count(FSYNC, "*1\r\n:1\r\n"), None);
    for (said, got) in [(Said::Missing, 0), (Said::Done, 2)] {
        let answer = said.to(Operation::Extend);
        assert_eq!(memory.judge(answer.clone(), got), answer);
    }
    assert_eq!(memory.count(Value::Null), None);
}

/// The two commands share the timeout of 200 ms.
const WAITAOF: &str = "*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$3\r\n100\r\n\
    *4\r\n$7\r\nWAITAOF\r\n$1\r\n1\r\n$1\r\n1\r\n$3\r\n100\r\n";

/// One node that must have the lock on disk, together with one replica.
fn on_disk() -> Wire {
    greeted(replicated(1, FSYNC), NOTHING_ON_DISK)
}

/// As [`on_disk`], with the timeout for `appendfsync everysec`.
fn on_slow_disk() -> Wire {
    let timeout = millis(2_500);
    greeted(
        replicated(1, Replication { timeout, ..FSYNC }),
        NOTHING_ON_DISK,
    )
}

/// The node grants a lock, and the client asks for the disks.
fn granted_by_node(wire: &mut Wire, key: &'static str) -> quorlock_core::LockId {
    let request = AcquireRequest {
        keys: Bytes::from(key).into(),
        ttl: Ttl::from_millis(10_000),
        ..World::request(Wait::Try)
    };
    let lock = wire.client.acquire(wire.now, request).unwrap();
    wire.sent();
    wire.receive(DONE);
    wire.sent();
    lock
}

#[test]
fn waitaof_follows_grants_only() {
    let mut wire = on_disk();
    for key in ["one", "other", "third"] {
        let request = AcquireRequest {
            keys: Bytes::from(key).into(),
            ..World::request(Wait::Try)
        };
        wire.client.acquire(wire.now, request).unwrap();
    }
    let sent = wire.sent();
    assert!(!sent.contains("WAITAOF"), "{sent}");
    wire.receive(&[DONE, HELD].concat());
    let refused = wire.events();
    assert_matches!(refused[..], [Event::AcquireFailed(_)], "{refused:?}");
    assert_eq!(wire.sent(), WAITAOF);
    // the node executes the third acquire before `WAITAOF`
    wire.receive(DONE);
    assert_eq!((wire.sent(), wire.events()), (String::new(), vec![]));
    wire.receive(":1\r\n");
    assert_eq!(wire.events(), [], "only the answer to WAITAOF counts");
    wire.receive("*2\r\n:1\r\n:1\r\n");
    let granted = wire.events();
    let both = matches!(granted[..], [Event::Acquired(_), Event::Acquired(_)]);
    assert!(both, "{granted:?}");
    attempt(&mut wire);
    wire.sent();
    wire.receive(DONE);
    assert_eq!(wire.sent(), WAITAOF);
    wire.receive(":1\r\n*2\r\n:1\r\n:0\r\n");
    failure_after_warning(&mut wire);
    assert!(wire.sent().contains(script::RELEASE.sha));
}

#[test]
fn a_disk_that_does_not_answer_stalls_its_node() {
    // also if the grant itself was late
    for (answered, silent) in [(0, 1_000), (1_100, 2_100)] {
        let mut wire = on_disk();
        let request = AcquireRequest {
            ttl: Ttl::from_millis(10_000),
            ..World::request(Wait::Try)
        };
        wire.client.acquire(wire.now, request).unwrap();
        wire.sent();
        wire.to(at(answered));
        wire.receive(DONE);
        assert_eq!(wire.sent(), WAITAOF);
        assert_eq!(wire.client.problem(wire.now, node(0)), None);
        wire.to(at(silent));
        assert_eq!(
            wire.client.problem(wire.now, node(0)),
            Some(Problem::Silent)
        );
    }
}

/// With `appendfsync everysec`, a healthy node takes a little more than a second.
#[test]
fn a_node_is_not_silent_while_it_may_wait_for_its_replicas() {
    let mut wire = on_slow_disk();
    attempt(&mut wire);
    wire.sent();
    wire.receive(DONE);
    wire.sent();
    for (now, problem) in [(2_749, None), (2_750, Some(Problem::Silent))] {
        wire.to(at(now));
        assert_eq!(wire.client.problem(wire.now, node(0)), problem);
    }
}

/// With `appendfsync everysec`, the `WAITAOF` of another lock may block the connection for more than 2 s.
#[test]
fn a_release_waits_behind_the_waitaof_of_another_lock() {
    let mut wire = on_slow_disk();
    let on_both = ":1\r\n*2\r\n:1\r\n:1\r\n";
    let lock = granted_by_node(&mut wire, "one");
    wire.receive(on_both);
    granted_by_node(&mut wire, "other");
    wire.client.release(wire.now, lock).unwrap();
    wire.sent();
    wire.to(at(2_400));
    wire.receive(&[on_both, ":1\r\n"].concat());
    let events = wire.events();
    let is_verified =
        |it: &Event| matches!(it, Event::Released(it) if it.verdict == Verdict::Verified);
    assert!(events.iter().any(is_verified), "{events:?}");
}

/// One node, which waits up to 4 s for its replica.
fn with_patient_node() -> Wire {
    let replication = Replication {
        timeout: millis(4_000),
        ..Replication::new(1)
    };
    greeted(replicated(1, replication), NONE_HEARD)
}

/// The replica is frozen, and another owner takes the key. Only the answer to the release shows that loss.
#[test]
fn a_release_waits_behind_a_long_wait() {
    let mut wire = with_patient_node();
    let lock = granted_by_node(&mut wire, "one");
    wire.receive(":1\r\n");
    granted_by_node(&mut wire, "other");
    wire.client.release(wire.now, lock).unwrap();
    wire.sent();
    wire.to(at(4_000));
    wire.receive(":0\r\n:-1\r\n");
    let events = wire.events();
    let is_lost =
        |it: &Event| matches!(it, Event::Released(it) if it.verdict == Verdict::ExpiredEarlier);
    assert!(events.iter().any(is_lost), "{events:?}");
}

#[test]
fn on_disk_means_the_node_itself_too() {
    for (count, granted) in [
        ("*2\r\n:1\r\n:1\r\n", true),
        ("*2\r\n:1\r\n:0\r\n", false),
        ("*2\r\n:0\r\n:1\r\n", false),
    ] {
        let mut wire = on_disk();
        attempt(&mut wire);
        wire.sent();
        wire.receive(DONE);
        wire.sent();
        wire.receive(":0\r\n");
        wire.receive(count);
        let events = wire.events();
        let is_acquired = events.iter().any(|it| matches!(it, Event::Acquired(_)));
        assert_eq!(is_acquired, granted, "{count}");
    }
}

#[test]
fn a_message_does_not_overtake_a_refused_handover() {
    let push = |kind: &str, rest: &str| {
        format!(
            ">3\r\n${}\r\n{kind}\r\n$23\r\nkey:quorlock-free:{{key}}\r\n{rest}\r\n",
            kind.len()
        )
    };
    let mut wire = one();
    wire.acquire();
    wire.sent();
    wire.receive("*3\r\n:0\r\n:500\r\n:1\r\n:1\r\n");
    wire.sent();
    wire.receive(&(push("subscribe", ":1") + DONE + ":1\r\n"));
    let first = acquired(wire.events().remove(0)).lock;
    wire.acquire();
    wire.client.release(wire.now, first).unwrap();
    wire.sent();
    wire.receive("*4\r\n:0\r\n:900\r\n:1\r\n:-1\r\n");
    wire.receive(&(push("message", "$4\r\nfree") + ":1\r\n"));
    wire.to(at(50));
    assert!(wire.sent().contains(script::ACQUIRE.sha));
}

/// Two clients wait while the replica is down. Each sees the key of the other, whose grant does not count either.
#[test]
fn missing_replicas_are_not_reported_as_another_holder() {
    // after a while, the other owner may really hold the lock
    for (deadline, is_unreachable) in [(500, true), (5_000, false)] {
        let mut world = World::new(1);
        world.acquire(Wait::Until(at(deadline)));
        let mut said = Said::TooFewReplicas { got: 0, wanted: 1 };
        while world.now < at(deadline) {
            while let Some(command) = world.next_command() {
                world.answer(0, &command, core::mem::replace(&mut said, held(TTL)));
            }
            world.run_to(deadline);
        }
        let failed = failure(world.event());
        assert_eq!(failed.reason == AcquireFailure::Unreachable, is_unreachable);
        assert_eq!(
            matches!(failed.problems[..], [(_, Problem::TooFewReplicas { .. })]),
            is_unreachable
        );
    }
}

/// The node waits for its missing replica for longer than a round may take.
#[test]
fn missing_replicas_are_reported_even_if_each_answer_is_late() {
    for is_stalled in [false, true] {
        let mut world = World::new(1);
        world.acquire(Wait::Until(at(TTL)));
        let first = world.command(Operation::Acquire);
        world.run_to(TTL / 2);
        world.command(Operation::Release);
        world.run_to(TTL);
        world.command(Operation::Acquire);
        world.answer(0, &first, Said::TooFewReplicas { got: 0, wanted: 1 });
        if is_stalled {
            world
                .set
                .handle_node(world.now, node(0), NodeState::Stalled);
        }
        world.set.handle_timeout(at(TTL));
        let problems = failure(world.event()).problems;
        assert_matches!(
            problems[..],
            [(_, Problem::TooFewReplicas { .. })],
            "{problems:?}"
        );
    }
}

/// The node has the mark, or may have it. It answers the repeat without a write, so no replica confirms the mark.
#[test]
fn a_mark_is_not_verified_by_a_repeat_that_the_node_refuses() {
    for (is_lost, is_error) in [(false, true), (false, false), (true, true), (true, false)] {
        let mut world = World::with(&replicated(1, Replication::new(1)));
        let lock = world.hold();
        let mark = world.finish(lock);
        if is_lost {
            world.down(0);
            world.answer(0, &mark, Said::ConnectionLost);
            world.ready(0);
        } else {
            let short = Said::TooFewReplicas { got: 0, wanted: 1 };
            world.answer(0, &mark, both(Said::Done, short));
            world.no_event();
            world.run_to(100);
        }
        let again = world.command(Operation::HandOver);
        if is_error {
            world.answer(0, &again, failed("NOPERM no"));
            let release = world.command(Operation::Release);
            world.answer(0, &release, held(TTL));
        } else {
            world.answer(0, &again, both(held(TTL), Said::DeadlinePassed));
            // the other owner may be a waiter, so the client tries again until the report is due
            world.run_to(400);
            world.command(Operation::HandOver);
            world.run_to(TTL);
        }
        assert_unverified(&mut world, &[0]);
    }
}

/// Node 2 has the key of a waiter. Its answer must not stand in for the replicas of node 1.
#[test]
fn a_mark_that_only_one_node_of_three_has_replicated_is_not_verified() {
    let mut world = World::with(&replicated(3, Replication::new(1)));
    let lock = world.hold();
    let mark = world.finish(lock);
    let short = Said::TooFewReplicas { got: 0, wanted: 1 };
    world.answer(0, &mark, both(Said::Done, Said::Done));
    world.answer(1, &mark, both(Said::Done, short));
    world.answer(2, &mark, both(held(TTL), held(TTL)));
    world.no_event();
    world.run_to(100);
    world.command(Operation::HandOver);
    world.run_to(TTL);
    assert_unverified(&mut world, &[1, 2]);
}

/// The client stops sending the mark a minute after the end of the lease.
#[test]
fn a_mark_that_no_replica_confirms_does_not_keep_the_client_from_closing() {
    let mut world = World::with(&replicated(1, Replication::new(1)));
    let lock = world.hold();
    world
        .set
        .finish(world.now, lock, millis(3_600_000))
        .unwrap();
    world.set.close(world.now, at(3_600_000));
    let short = Said::TooFewReplicas { got: 0, wanted: 1 };
    for second in 0..70 {
        world.now = at(second * 1_000);
        world.set.handle_timeout(world.now);
        if let Some(mark) = world.poll_command() {
            world.answer(0, &mark, both(Said::Done, short.clone()));
        }
    }
    assert!(world.set.is_closed());
}

/// Node 2 is frozen, but it might as well be waiting for its replica. Twice the timeout is longer than the round.
#[test]
fn a_split_vote_waits_for_replicas_for_at_most_half_of_the_round() {
    const ROUND: u64 = TTL / 2;
    let replication = Replication {
        timeout: millis(ROUND),
        ..Replication::new(1)
    };
    let mut world = World::with(&replicated(3, replication));
    world.acquire(Wait::Try);
    let first = world.command(Operation::Acquire);
    world.run_to(2);
    world.answer(0, &first, Said::Done);
    world.answer(1, &first, held(TTL));
    world.run_to(ROUND / 2 - 1);
    world.no_command();
    world.run_to(ROUND / 2 + 20);
    let keep = world.command(Operation::HandOver);
    let again = world.command(Operation::Acquire);
    let kept = Said::HandedOver(Box::new((Said::Done, Said::Done)));
    world.answer(0, &keep, kept);
    world.answer(1, &again, Said::Done);
    assert_eq!(acquired(world.event()).granted, nodes(&[0, 1]));
}

/// The report must name the nodes that the verdict waits for, because the driver shows their errors.
#[track_caller]
fn assert_unverified(world: &mut World, unknown: &[usize]) {
    let it = released(world.event());
    assert_matches!(it.verdict, Verdict::Unverified { .. }, "{it:?}");
    assert_eq!(it.report.unknown, nodes(unknown));
    assert!(
        it.report
            .confirmed()
            .intersection(nodes(unknown))
            .is_empty()
    );
}

/// A waiting host may get the lock without seeing a mark, and run the job again.
#[test]
fn the_end_of_a_job_does_not_wait_for_disks_beyond_its_mark() {
    let mut wire = on_slow_disk();
    let lock = granted_by_node(&mut wire, "job");
    wire.receive(":1\r\n*2\r\n:1\r\n:1\r\n");
    wire.client.finish(wire.now, lock, millis(2_500)).unwrap();
    wire.sent();
    wire.to(at(2_600));
    let events = wire.events();
    let is_unverified =
        |it: &Event| matches!(it, Event::Released(it) if it.verdict != Verdict::Verified);
    assert!(events.iter().any(is_unverified), "{events:?}");
}

/// After its first grant, the client finds the key of a rival, whose grant does not count either. A caller that is told
/// `Contended` may leave the work to a holder that does not exist.
#[test]
fn a_queued_waiter_also_reports_the_missing_replicas() {
    let mut world = World::new(1);
    for _ in 0..2 {
        world.acquire(Wait::Until(at(100)));
    }
    let first = world.command(Operation::Acquire);
    world.answer_all(&first, &Said::TooFewReplicas { got: 0, wanted: 1 });
    for time in 0..=100 {
        world.run_to(time);
        while let Some(command) = world.poll_command() {
            let is_acquire = command.operation() == Operation::Acquire;
            world.answer_all(&command, &if is_acquire { held(900) } else { Said::Done });
        }
    }
    for _ in 0..2 {
        assert_eq!(failure(world.event()).reason, AcquireFailure::Unreachable);
    }
}

#[test]
fn a_lost_answer_to_a_mark_that_waits_for_replicas_does_not_hide_a_loss() {
    let mut world = World::with(&replicated(1, Replication::new(1)));
    let lock = world.hold();
    let mark = world.finish(lock);
    let too_few = Said::TooFewReplicas { got: 0, wanted: 1 };
    world.answer(0, &mark, both(Said::Missing, too_few));
    world.no_event();
    world.run_to(100);
    let lost = world.command(Operation::HandOver);
    world.answer(0, &lost, Said::ConnectionLost);
    world.down(0);
    world.ready(0);
    let again = world.command(Operation::HandOver);
    world.answer(0, &again, both(Said::HeldByOther(None), Said::Done));
    assert_eq!(released(world.event()).verdict, Verdict::ExpiredEarlier);
}

/// The node has set the mark, and has said that our key was gone. The connection ends while `WAIT` is pending, or because of its
/// reply.
#[test]
fn a_connection_that_ends_during_wait_does_not_hide_a_loss() {
    for is_reset in [true, false] {
        let mut wire = one();
        let lock = held_by_both(&mut wire);
        wire.client.finish(wire.now, lock, millis(60_000)).unwrap();
        wire.sent();
        wire.receive("*4\r\n:1\r\n:0\r\n:1\r\n:0\r\n");
        if is_reset {
            wire.break_off("failover");
        } else {
            wire.receive("+OK\r\n");
        }
        wire.to(at(20_000));
        let is_loss = |it: &Event| match it {
            Event::Released(it) => {
                it.verdict == Verdict::ExpiredEarlier && it.report.missing == nodes(&[0])
            }
            _ => false,
        };
        assert!(wire.events().iter().any(is_loss), "{is_reset}");
    }
}

/// Hands a lock over. The node sends this reply, and the connection ends before `WAIT` is answered. Returns the events.
fn handover_until_wait(reply: &str) -> Vec<Event> {
    let mut wire = one();
    let lock = held_by_both(&mut wire);
    wire.acquire();
    wire.client.release(wire.now, lock).unwrap();
    assert!(wire.sent().contains(script::HANDOVER.sha));
    wire.receive(reply);
    wire.break_off("failover");
    wire.events()
}

/// The promoted replica may lack the handover, and still have the key of the former owner.
#[test]
fn a_handover_whose_wait_has_no_answer_is_no_release() {
    let events = handover_until_wait("*4\r\n:1\r\n:0\r\n:1\r\n:1\r\n");
    let is_released = |it: &Event| matches!(it, Event::Released(_));
    assert!(!events.iter().any(is_released));
}

/// The primary dies during `WAIT`, so perhaps no replica has the key of the next owner.
#[test]
fn a_handover_of_a_missing_key_grants_nothing_if_its_wait_has_no_answer() {
    let events = handover_until_wait("*4\r\n:1\r\n:0\r\n:1\r\n:0\r\n");
    assert!(
        !events.iter().any(|it| matches!(it, Event::Acquired(_))),
        "{events:?}"
    );
}

/// A request without a deadline would never report the missing replicas.
#[test]
fn a_node_with_too_few_replicas_gets_one_warning() {
    let mut world = World::new(1);
    world.acquire(Wait::Forever);
    let mut warnings = Vec::new();
    for time in [100, 200, 300] {
        while let Some(command) = world.next_command() {
            let is_acquire = command.operation() == Operation::Acquire;
            world.answer(0, &command, if is_acquire { short() } else { Said::Done });
        }
        while let Some(Event::Node(change)) = world.poll_event() {
            warnings.extend(change.warning.map(|it| it.to_string()));
        }
        world.run_to(time);
    }
    let words = "only 0 of 1 replicas have confirmed a write in time";
    assert_eq!(warnings, [words]);
}

/// The replica has not confirmed the first round. The deadline comes while the node waits for it in the second round.
#[test]
fn a_node_that_waits_for_its_replica_again_is_not_called_silent() {
    let mut wire = with_patient_node();
    let request = AcquireRequest {
        ttl: Ttl::from_millis(30_000),
        ..World::request(Wait::Until(at(7_500)))
    };
    wire.client.acquire(wire.now, request).unwrap();
    wire.sent();
    wire.receive(DONE);
    wire.to(at(4_000));
    wire.receive(":0\r\n");
    wire.sent();
    wire.receive(":1\r\n");
    wire.to(at(4_200));
    assert!(wire.sent().contains("WAIT"));
    wire.receive(DONE);
    wire.to(at(7_500));
    let failed = failure(wire.events().pop().unwrap());
    let problem = Problem::TooFewReplicas {
        fsync: false,
        got: 0,
        wanted: 1,
    };
    assert_eq!(failed.problems, [(node(0), problem)]);
}

/// The replica is gone. The second `WAIT` begins only when the first one has ended.
#[test]
fn a_node_is_not_silent_while_it_executes_two_waits() {
    let mut wire = with_patient_node();
    for key in ["one", "other"] {
        let request = AcquireRequest::new(key, Ttl::from_millis(10_000));
        wire.client.acquire(wire.now, request).unwrap();
    }
    wire.sent();
    wire.receive(DONE);
    wire.to(at(4_000));
    wire.receive(&[":0\r\n", DONE].concat());
    for (now, problem) in [(8_249, None), (8_250, Some(Problem::Silent))] {
        wire.sent();
        wire.to(at(now));
        assert_eq!(wire.client.problem(wire.now, node(0)), problem);
    }
}

/// The user has raised the timeouts for rounds and replicas, but has left `stall_limit` at 5 s.
#[test]
fn a_connection_is_kept_while_its_node_may_wait_for_its_replicas() {
    let replication = Replication {
        timeout: millis(8_000),
        ..Replication::new(1)
    };
    let mut config = replicated(1, replication);
    config.timing.round_timeout = millis(10_000);
    let mut wire = greeted(config, NONE_HEARD);
    let request = AcquireRequest::new("key", Ttl::from_millis(30_000));
    wire.client.acquire(wire.now, request).unwrap();
    wire.sent();
    wire.receive(DONE);
    wire.sent();
    for (now, is_kept) in [(5_000, true), (8_250, true), (9_000, false)] {
        wire.to(at(now));
        let problem = wire.client.problem(wire.now, node(0));
        let is_cut = matches!(problem, Some(Problem::Disconnected(_)));
        assert_eq!(!is_cut, is_kept, "at {now}: {problem:?}");
    }
}

/// One `WAIT` is late, and then the node is full. Another late `WAIT` must not change the warning back.
#[test]
fn missing_replicas_do_not_hide_that_a_node_is_full() {
    let mut world = World::new(1);
    let mut warnings = Vec::new();
    for (key, said) in [("a", short()), ("b", failed("OOM no")), ("c", short())] {
        world.acquire_key(key, Wait::Try);
        let acquire = world.command(Operation::Acquire);
        world.answer(0, &acquire, said);
        while let Some(release) = world.next_command() {
            world.answer(0, &release, Said::Missing);
        }
        while let Some(event) = world.poll_event() {
            if let Event::Node(change) = event {
                warnings.extend(change.warning);
            }
        }
    }
    let are_right = matches!(
        warnings[..],
        [Warning::TooFewReplicas { .. }, Warning::Refuses(_)]
    );
    assert!(are_right, "{warnings:?}");
}

/// The changes of a node's warning with their times in ms, if only the first two of many renewals get this answer.
fn warnings_of_renewals(failure: &Said) -> Vec<(u64, Option<Warning>)> {
    let mut world = World::new(1);
    let lock = world.hold();
    let mut changes = Vec::new();
    for step in 1..60 {
        world.now = at(step * 200);
        world
            .set
            .extend(world.now, lock, Ttl::from_millis(1_000))
            .unwrap();
        let renewal = world.command(Operation::Extend);
        world.answer(
            0,
            &renewal,
            if step < 3 {
                failure.clone()
            } else {
                Said::Done
            },
        );
        while let Some(event) = world.poll_event() {
            if let Event::Node(change) = event {
                changes.push((step * 200, change.warning));
            }
        }
    }
    changes
}

/// The holder asks for no other lock, so only its renewals can show why it is about to lose this one.
#[test]
fn renewals_begin_and_end_the_warning_about_replicas() {
    let changes = warnings_of_renewals(&short());
    let warning = Warning::TooFewReplicas { got: 0, wanted: 1 };
    assert_eq!(changes, [(200, Some(warning)), (10_400, None)]);
}

/// A full server still renews leases, so a renewal can't show that it has room again.
#[test]
fn renewals_begin_and_end_the_warning_about_an_error() {
    for (line, ends) in [("NOREPLICAS", true), ("NOPERM", true), ("OOM", false)] {
        let error = ServerError::new(line.as_bytes());
        let changes = warnings_of_renewals(&Said::Refused(error.clone()));
        let mut expected = vec![(200, Some(Warning::Refuses(error)))];
        expected.extend(ends.then_some((10_400, None)));
        assert_eq!(changes, expected);
    }
}
