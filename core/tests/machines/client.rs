//! Tests a client through its bytes: the order of replies, polls, and mistakes of the program around it.

use core::assert_matches;

use quorlock_core::commands::{Locks, Operation};
use quorlock_core::event::{LeaseLostCause, Verdict};
use quorlock_core::server::{counter, script};
use quorlock_core::{
    AcquireRequest, ClientId, Config, ConfigError, CoreClient, Credentials, Event, Fencing,
    InspectFor, Keys, LockId, Output, Problem, Ttl, Wait,
};

use crate::support::wire::{HELLO, RUN, Wire, commands, info, written};
use crate::support::{Said, TTL, World, acquired, at, config, millis, node};

fn with_password(username: Option<&str>) -> Config {
    let mut config = config(1);
    config.nodes[0].credentials = Some(Credentials {
        username: username.map(Into::into),
        password: "secret".into(),
    });
    config.nodes[0].client_name = Some("me".into());
    config.nodes[0].database = 5;
    config
}

#[test]
fn debug_texts_show_no_password() {
    let mut wire = Wire::new(with_password(None));
    let credentials = wire.client.config().nodes[0].credentials.clone().unwrap();
    // check while the password is in a write buffer, and afterwards
    let check = |wire: &Wire| assert!(!format!("{:?}", wire.client).contains("secret"));
    wire.connect();
    check(&wire);
    assert!(wire.sent().contains("secret"));
    wire.receive(HELLO);
    wire.receive("+OK\r\n");
    wire.receive(&info(RUN));
    wire.sent();
    wire.client.set_credentials(wire.now, node(0), credentials);
    check(&wire);
    assert!(wire.sent().contains("secret"));
    check(&wire);
}

#[test]
fn nothing_is_sent_behind_hello_before_its_answer() {
    let mut wire = Wire::new(with_password(None));
    wire.acquire();
    wire.connect();
    let hello = "*7\r\n$5\r\nHELLO\r\n$1\r\n3\r\n$4\r\nAUTH\r\n$7\r\ndefault\r\n$6\r\nsecret\r\n\
                 $7\r\nSETNAME\r\n$2\r\nme\r\n";
    assert_eq!(wire.sent(), hello);
    wire.receive(HELLO);
    let rest = wire.sent();
    assert!(rest.contains("*2\r\n$4\r\nINFO\r\n$6\r\nserver\r\n"));
    assert!(rest.starts_with("*2\r\n$6\r\nSELECT\r\n$1\r\n5\r\n"));
    assert_eq!(
        rest.matches("$4\r\nLOAD\r\n").count(),
        script::PRELOADED.len()
    );
    assert!(
        !rest.contains(&format!("EVALSHA\r\n$40\r\n{}", script::ACQUIRE.sha)),
        "no lock before the handshake is done"
    );
    wire.receive("+OK\r\n");
    wire.receive(info(RUN).trim_end());
    assert_eq!(wire.sent(), "");
    wire.receive("\r\n");
    assert!(wire.sent().contains("EVALSHA"));
}

/// A larger write costs a round trip: a new TCP connection sends ten packets, and then waits for an answer.
#[test]
fn the_handshake_fits_into_the_first_window_of_tcp() {
    const PACKET: usize = 1_448;
    const TLS_RECORD: usize = 29;
    let mut wire = Wire::new(with_password(None));
    wire.connect();
    wire.sent();
    wire.receive(HELLO);
    let length = wire.sent().len();
    assert!(length + TLS_RECORD <= 10 * PACKET, "{length}");
}

#[test]
fn a_server_without_hello_is_spoken_to_in_resp2() {
    for (user, auth) in [
        (None, "*2\r\n$4\r\nAUTH\r\n$6\r\nsecret\r\n"),
        (
            Some("bob"),
            "*3\r\n$4\r\nAUTH\r\n$3\r\nbob\r\n$6\r\nsecret\r\n",
        ),
    ] {
        let mut wire = Wire::new(with_password(user));
        wire.connect();
        wire.sent();
        wire.receive("-ERR unknown command 'HELLO', with args beginning with: '3' \r\n");
        assert_eq!(wire.sent(), auth);
        wire.receive("+OK\r\n");
        let rest = wire.sent();
        for part in [
            "INFO",
            "$6\r\nCLIENT\r\n$2\r\nID",
            "SETNAME\r\n$2\r\nme",
            "SELECT",
            "LOAD",
        ] {
            assert!(rest.contains(part), "{part} in {rest}");
        }
        wire.receive("+OK\r\n$8\r\nrun_id:x\r\n$0\r\n\r\n:0\r\n-ERR unknown command\r\n");
        wire.receive(&"-NOPERM\r\n".repeat(script::PRELOADED.len()));
        wire.receive("-NOSCRIPT\r\n-ERR\r\n:7\r\n");
        assert!(wire.client.problem(wire.now, node(0)).is_some());
        wire.receive("+OK\r\n");
        assert_eq!(
            wire.client.problem(wire.now, node(0)),
            None,
            "a refused SCRIPT LOAD is no obstacle"
        );
    }
}

/// Kvrocks without `resp3-enabled` accepts `HELLO 3`, but answers in RESP2. A subscription would make such a connection useless.
#[test]
fn a_waiter_subscribes_only_if_hello_is_answered_in_resp3() {
    let flat = "*4\r\n$5\r\nproto\r\n:2\r\n$2\r\nid\r\n:42\r\n";
    for (hello, subscribes) in [(HELLO, true), (flat, false), ("+OK\r\n", false)] {
        let mut wire = Wire::new(config(1));
        wire.connect();
        wire.sent();
        wire.receive(hello);
        let handshake = commands(wire.sent().as_bytes());
        wire.receive(&"+OK\r\n".repeat(handshake.len()));
        wire.acquire();
        wire.sent();
        wire.receive("*3\r\n:0\r\n:500\r\n:17\r\n");
        wire.to(at(200));
        let sent = wire.sent();
        assert_eq!(sent.contains("SUBSCRIBE"), subscribes, "{hello}");
        assert!(sent.contains(script::ACQUIRE.sha), "{hello}");
    }
}

#[test]
fn a_refused_password_is_told_in_the_servers_words() {
    let words = "WRONGPASS invalid username-password pair or user is disabled.";
    let mut wire = Wire::new(with_password(None));
    wire.acquire();
    wire.connect();
    wire.receive(&format!("-{words}\r\n"));
    assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)));
    let problem = wire.client.problem(wire.now, node(0)).unwrap();
    assert!(problem.is_permanent());
    assert_eq!(problem.to_string(), words);
    let events = wire.events();
    let failed = |event: &_| matches!(event, Event::AcquireFailed(_));
    assert!(events.iter().any(failed), "rejected at once: {events:?}");
}

#[test]
fn a_database_that_is_not_there_is_an_error() {
    let mut wire = Wire::new(with_password(None));
    wire.connect();
    wire.receive(HELLO);
    wire.receive("-ERR DB index is out of range\r\n");
    assert!(
        wire.client
            .problem(wire.now, node(0))
            .unwrap()
            .is_permanent()
    );
}

#[test]
fn the_previous_connection_is_killed_only_if_the_server_did_not_restart() {
    let other = RUN.replace('a', "b");
    for (run_id, kills) in [(RUN, true), (&other, false)] {
        let mut wire = Wire::ready(config(1));
        wire.break_off("reset");
        wire.to(at(100));
        wire.connect();
        wire.sent();
        wire.receive(&HELLO.replace("42", "43"));
        wire.sent();
        wire.receive(&info(run_id));
        let kill = "*4\r\n$6\r\nCLIENT\r\n$4\r\nKILL\r\n$2\r\nID\r\n$2\r\n42\r\n";
        assert_eq!(wire.sent(), if kills { kill } else { "" });
        assert_eq!(wire.client.problem(wire.now, node(0)).is_some(), kills);
        wire.receive(if kills { ":1\r\n" } else { "" });
        assert_eq!(wire.client.problem(wire.now, node(0)), None);
    }
}

/// A proxy has answered for its server. The old connection may still have an acquire.
#[test]
fn a_previous_connection_that_was_not_killed_causes_a_warning() {
    for (reply, warns) in [(":0\r\n", false), ("-ERR upstream failure\r\n", true)] {
        let mut wire = Wire::ready(config(1));
        wire.break_off("reset");
        wire.to(at(100));
        wire.connect();
        wire.receive(&HELLO.replace("42", "43"));
        wire.receive(&info(RUN));
        wire.events();
        wire.receive(reply);
        let [Event::Node(change)] = &wire.events()[..] else {
            panic!("the node must vote again");
        };
        assert_eq!((&change.problem, change.warning.is_some()), (&None, warns));
    }
}

/// The name of the node leads to other servers for a while. The first one may still have an acquire in its buffers.
#[test]
fn the_last_connection_to_a_server_is_killed_after_connections_to_others() {
    // A letter stands for a run id, and `-` for none. The client remembers four servers.
    for (servers, killed) in [
        ("ba", Some("42")),
        ("-a", Some("42")),
        ("bbbbba", Some("42")),
        ("baba", Some("51")),
        ("bcda", Some("42")),
        ("bcdea", None),
    ] {
        let (mut wire, mut kill) = (Wire::ready(config(1)), None);
        for (id, server) in (50..).zip(servers.chars()) {
            wire.break_off("reset");
            wire.to(wire.now + millis(10_000));
            wire.connect();
            wire.sent();
            wire.receive(&HELLO.replace("42", &id.to_string()));
            wire.sent();
            wire.receive(&info(&server.to_string().repeat(RUN.len())));
            kill = commands(wire.sent().as_bytes()).pop();
            wire.receive(if kill.is_some() { ":1\r\n" } else { "" });
        }
        let expected = killed.map(|id| format!("CLIENT KILL ID {id}"));
        assert_eq!(kill.map(|it| it.join(" ")), expected, "{servers}");
    }
}

#[test]
fn a_release_follows_its_acquire_without_waiting_for_the_answer() {
    let mut wire = Wire::ready(config(1));
    let ttl = Ttl::new(millis(TTL)).unwrap();
    let lock = wire
        .client
        .acquire(wire.now, AcquireRequest::new("key", ttl))
        .unwrap();
    wire.client.cancel(wire.now, lock);
    let sent = wire.sent();
    let acquire = sent.find(script::ACQUIRE.sha).unwrap();
    let release = sent.find(script::RELEASE.sha).unwrap();
    assert!(acquire < release);
    wire.receive("*3\r\n:1\r\n:0\r\n:17\r\n:1\r\n");
    assert_eq!(wire.events(), []);
}

/// Acquires two locks and releases both at once. Returns the bytes of the releases.
fn two_released() -> (Wire, String) {
    released_together(config(1), ["a", "b"].map(String::from))
}

fn released_together(config: Config, keys: impl IntoIterator<Item = String>) -> (Wire, String) {
    let mut wire = Wire::ready(config);
    let ttl = Ttl::new(millis(TTL)).unwrap();
    let acquire = |key| {
        wire.client
            .acquire(wire.now, AcquireRequest::new(key, ttl))
            .unwrap()
    };
    let locks: Vec<_> = keys.into_iter().map(acquire).collect();
    wire.sent();
    wire.receive(&"*3\r\n:1\r\n:0\r\n:17\r\n".repeat(locks.len()));
    assert_eq!(wire.events().len(), locks.len());
    for lock in locks {
        wire.client.release(wire.now, lock).unwrap();
    }
    let sent = wire.sent();
    (wire, sent)
}

fn verdicts(events: &[Event]) -> Vec<Verdict<quorlock_core::Instant>> {
    let verdict = |event: &Event| match event {
        Event::Released(released) => released.verdict,
        other => panic!("{other:?}"),
    };
    events.iter().map(verdict).collect()
}

#[test]
fn a_call_has_no_more_releases_than_its_reply_may_have_codes() {
    for (elements, expected) in [(4_096, [128, 22]), (100, [99, 51])] {
        let mut config = config(1);
        config.limits.decoder.elements = elements;
        let (mut wire, sent) = released_together(config, (0..150).map(|it| it.to_string()));
        let calls = commands(sent.as_bytes());
        let counts: Vec<usize> = calls.iter().map(|it| it[2].parse().unwrap()).collect();
        assert_eq!(counts, expected);
        for count in counts {
            wire.receive(&format!("*{count}\r\n{}", ":0\r\n".repeat(count)));
        }
        assert_eq!(verdicts(&wire.events()), [Verdict::ExpiredEarlier; 150]);
    }
}

#[test]
fn releases_that_come_together_are_one_call() {
    let (mut wire, sent) = two_released();
    let calls = commands(sent.as_bytes());
    assert_eq!(calls.len(), 1, "{sent}");
    assert_eq!(calls[0][1..5], [script::RELEASE.sha, "2", "a", "b"]);
    wire.receive("*2\r\n:1\r\n:0\r\n");
    let verdicts = verdicts(&wire.events());
    assert_eq!(verdicts, [Verdict::Verified, Verdict::ExpiredEarlier]);
}

#[test]
fn a_single_1_confirms_all_releases_of_a_call() {
    let (mut wire, _) = two_released();
    wire.receive(":1\r\n");
    assert_eq!(verdicts(&wire.events()), [Verdict::Verified; 2]);
    // a client that closes waits only for this reply
    let (mut wire, _) = two_released();
    wire.client.close(wire.now, at(5_000));
    wire.receive(":1\r\n");
    assert_matches!(wire.events().last(), Some(Event::Closed(_)));
    // the script returns no other number
    let (mut wire, _) = two_released();
    wire.receive(":0\r\n");
    assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)));
}

#[test]
fn after_an_error_several_releases_are_repeated_one_by_one() {
    let (mut wire, _) = two_released();
    wire.receive("-NOPERM No permissions to access a key\r\n");
    let sent = wire.sent();
    let calls = commands(sent.as_bytes());
    assert_eq!(
        calls.iter().map(|call| &*call[2]).collect::<Vec<_>>(),
        ["1"; 2]
    );
    wire.receive("-NOPERM No permissions to access a key\r\n*1\r\n:1\r\n");
    let verdicts = verdicts(&wire.events());
    assert!(verdicts.contains(&Verdict::Verified), "{verdicts:?}");
}

/// A proxy may have passed the call on before it failed.
#[test]
fn after_an_unknown_error_missing_keys_are_no_loss() {
    let (mut wire, _) = two_released();
    wire.receive("-ERR upstream failure\r\n");
    wire.sent();
    wire.receive(&"*1\r\n:0\r\n".repeat(2));
    let verdicts = verdicts(&wire.events());
    assert_eq!(verdicts.len(), 2);
    assert!(!verdicts.contains(&Verdict::ExpiredEarlier), "{verdicts:?}");
}

/// Redis 7.2 and later do not answer a wrong `AUTH` while other replies wait to be sent. Then each later reply is one too early.
#[test]
fn a_login_without_an_answer_shifts_no_grant() {
    for login in ["", "-WRONGPASS\r\n", "+OK\r\n"] {
        let mut wire = Wire::ready(config(1));
        let credentials = with_password(None).nodes[0].credentials.clone().unwrap();
        wire.client.set_credentials(wire.now, node(0), credentials);
        let [.., free] = ["held", "held too", "free"].map(|key| {
            let request = AcquireRequest::new(key, Ttl::from_millis(1_000));
            wire.client.acquire(wire.now, request).unwrap()
        });
        let reply = |command: &Vec<String>| match (&*command[0], command.contains(&"free".into())) {
            ("AUTH", _) => login,
            ("TIME", _) => "*2\r\n$1\r\n1\r\n$1\r\n0\r\n",
            ("EVALSHA", true) => "*3\r\n:1\r\n:0\r\n:1\r\n",
            ("EVALSHA", false) => "*3\r\n:0\r\n:900\r\n:1\r\n",
            _ => panic!("{command:?}"),
        };
        let replies: String = commands(wire.sent().as_bytes()).iter().map(reply).collect();
        wire.receive(&replies);
        let is_accepted = login == "+OK\r\n";
        let granted = wire.events().into_iter().filter_map(|event| match event {
            Event::Acquired(acquired) => Some(acquired.lock),
            _ => None,
        });
        let expected = Vec::from_iter(is_accepted.then_some(free));
        assert_eq!(granted.collect::<Vec<_>>(), expected, "{login:?}");
        assert_eq!(wire.asked().is_none(), is_accepted, "{login:?}");
    }
}

/// The `OK` of a later `SET` must not pass for the answer to `AUTH`.
#[test]
fn a_login_without_an_answer_ends_the_connection() {
    let mut wire = Wire::ready(config(1));
    set_fresh_password(&mut wire);
    let sent = commands(wire.sent().as_bytes());
    assert_eq!(sent, [&["AUTH", "default", "fresh"][..], &["TIME"]]);
    wire.receive("*2\r\n$1\r\n1\r\n$1\r\n0\r\n");
    assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)));
}

#[test]
fn no_reply_counts_after_an_unexpected_one() {
    let mut wire = Wire::ready(config(1));
    for key in ["a", "b"] {
        let request = AcquireRequest::new(key, Ttl::from_millis(1_000));
        wire.client.acquire(wire.now, request).unwrap();
    }
    wire.sent();
    wire.receive(":7\r\n*3\r\n:1\r\n:0\r\n:1\r\n");
    let events = wire.events();
    let is_grant = |event: &Event| matches!(event, Event::Acquired(_));
    assert!(!events.iter().any(is_grant), "{events:?}");
}

/// The node may still have the keys. The reply to the releases is missing, or comes behind an unexpected one.
#[test]
fn several_releases_are_repeated_if_their_connection_ends() {
    for reply in ["", "+nonsense\r\n:1\r\n"] {
        let mut wire = Wire::ready(config(1));
        let locks = ["a", "b"].map(|key| {
            let request = AcquireRequest::new(key, Ttl::from_millis(1_000));
            wire.client.acquire(wire.now, request).unwrap()
        });
        wire.sent();
        wire.receive(&GRANTED.repeat(2));
        let inspect = wire.client.inspect(wire.now, "c", InspectFor::Holder, 0);
        inspect.unwrap();
        for lock in locks {
            wire.client.release(wire.now, lock).unwrap();
        }
        wire.sent();
        wire.receive(reply);
        wire.break_off("reset");
        wire.asked();
        wire.to(at(100));
        wire.connect();
        wire.answer_handshake(&info(RUN));
        assert!(wire.sent().contains("KILL"));
        wire.receive(":1\r\n");
        let sent = wire.sent();
        for key in ["$1\r\na\r\n", "$1\r\nb\r\n"] {
            assert!(sent.contains(key), "{reply:?}: {sent}");
        }
    }
}

#[test]
fn too_few_answers_to_several_releases_end_the_connection() {
    let (mut wire, _) = two_released();
    wire.receive("*1\r\n:1\r\n");
    assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)));
}

/// If one of the counters was not raised, no lock counts as granted: the client asks again for each lock by script.
#[test]
fn tokens_that_come_together_are_one_command() {
    for (raised, granted) in [(2, 2), (1, 0)] {
        let mut wire = Wire::plain(config(1));
        let ttl = Ttl::new(millis(TTL)).unwrap();
        for key in ["a", "b"] {
            let request = AcquireRequest::new(key, ttl);
            wire.client.acquire(wire.now, request).unwrap();
        }
        let sent = commands(wire.sent().as_bytes());
        let names: Vec<_> = sent.iter().map(|command| &*command[0]).collect();
        assert_eq!(names, ["TIME", "SET", "SET", "ZADD"]);
        let counters = [&sent[3][5], &sent[3][7]].map(|it| it.as_bytes().to_vec());
        assert_eq!(counters, [b"a", b"b"].map(|key| counter(key).to_vec()));
        wire.receive("*2\r\n$10\r\n1700000000\r\n$1\r\n9\r\n");
        wire.receive(&format!("+OK\r\n+OK\r\n:{raised}\r\n"));
        assert_eq!(wire.events().len(), granted);
        let again = commands(wire.sent().as_bytes());
        let scripts = again.iter().filter(|call| call[1] == script::ACQUIRE.sha);
        assert_eq!(scripts.count(), 2 - granted);
    }
}

#[test]
fn a_new_lock_waits_only_for_the_release_of_its_own_key() {
    let (mut wire, _) = two_released();
    wire.receive("*2\r\n:1\r\n:1\r\n");
    let ttl = Ttl::new(millis(TTL)).unwrap();
    let again = |wire: &mut Wire, key: &'static str| {
        let request = AcquireRequest::new(key, ttl);
        wire.client.acquire(wire.now, request).unwrap()
    };
    let (a, b) = (again(&mut wire, "a"), again(&mut wire, "b"));
    wire.sent();
    wire.receive(&"*3\r\n:1\r\n:0\r\n:17\r\n".repeat(2));
    wire.events();
    wire.client.release(wire.now, a).unwrap();
    again(&mut wire, "c");
    wire.client.release(wire.now, b).unwrap();
    again(&mut wire, "a");
    let sent = commands(wire.sent().as_bytes());
    let calls: Vec<_> = sent.iter().map(|call| (&*call[1], &*call[3])).collect();
    let (acquire, release) = (script::ACQUIRE.sha, script::RELEASE.sha);
    assert_eq!(calls, [(acquire, "c"), (release, "a"), (acquire, "a")]);
}

/// The released key is the second key of the new lock.
#[test]
fn a_lock_of_several_keys_is_sent_after_the_release_of_one_of_them() {
    let (mut wire, lock) = holding();
    wire.client.release(wire.now, lock).unwrap();
    let keys = Keys::new(["a", "key"]).unwrap();
    let request = AcquireRequest::all(keys, Ttl::from_millis(1_000));
    wire.client.acquire(wire.now, request).unwrap();
    let sent = commands(wire.sent().as_bytes());
    assert_eq!((sent.len(), &*sent[0][1]), (2, script::RELEASE.sha));
}

/// A client that holds the lock of `key`.
fn holding() -> (Wire, LockId) {
    let mut wire = Wire::ready(config(1));
    wire.acquire();
    wire.sent();
    wire.receive("*3\r\n:1\r\n:0\r\n:17\r\n");
    let lock = acquired(wire.events().remove(0)).lock;
    (wire, lock)
}

#[test]
fn a_client_tells_its_holder_from_its_waiter() {
    let (mut wire, holder) = holding();
    let request = World::request(Wait::Forever);
    let waiter = wire.client.acquire(wire.now, request).unwrap();
    let client = &wire.client;
    assert!(client.is_granted(holder) && !client.is_queued(holder));
    assert!(client.is_queued(waiter) && !client.is_granted(waiter));
    let holds = |key| client.holds_any(&Keys::new([key]).unwrap());
    assert!(holds("key") && !holds("other"));
    assert!(client.is_acquiring());
    wire.client.cancel(wire.now, waiter);
    assert!(!wire.client.is_acquiring());
}

#[test]
fn keys_with_the_same_checksum_have_queues_of_their_own() {
    let (one, other) = ("job88", "job3426");
    assert_eq!(counter(one.as_bytes()), counter(other.as_bytes()));
    let mut wire = Wire::ready(config(1));
    let has_to_wait = |wire: &mut Wire, key: &'static str| {
        let request = AcquireRequest {
            keys: Keys::new([key]).unwrap(),
            ..World::request(Wait::Forever)
        };
        let lock = wire.client.acquire(wire.now, request).unwrap();
        wire.client.is_queued(lock)
    };
    assert!(!has_to_wait(&mut wire, one));
    wire.sent();
    wire.receive("*3\r\n:1\r\n:0\r\n:17\r\n");
    let first = acquired(wire.events().remove(0)).lock;
    let is_held = [one, other].map(|key| wire.client.holds_any(&Keys::new([key]).unwrap()));
    assert_eq!(is_held, [true, false]);
    assert!(!has_to_wait(&mut wire, other));
    assert!(has_to_wait(&mut wire, other));
    wire.client.cancel(wire.now, first);
    assert!(has_to_wait(&mut wire, other));
    assert!(!has_to_wait(&mut wire, one));
    assert!(has_to_wait(&mut wire, one));
}

#[test]
fn a_lock_that_its_caller_expires_or_detaches_is_not_renewed() {
    let (mut expired, lock) = holding();
    expired.client.expire(expired.now, lock);
    assert_matches!(expired.events()[..], [Event::Lost(_)]);
    let (mut detached, lock) = holding();
    detached.client.detach(detached.now, lock).unwrap();
    for mut wire in [expired, detached] {
        wire.to(at(TTL / 2));
        assert!(!wire.sent().contains(script::EXTEND.sha));
    }
}

#[test]
fn pushes_and_attributes_are_not_taken_for_replies() {
    let mut wire = Wire::ready(config(1));
    wire.acquire();
    wire.receive(">2\r\n+invalidate\r\n*1\r\n$1\r\nk\r\n");
    assert_eq!(wire.events(), []);
    wire.receive("|1\r\n+ttl\r\n:9\r\n*3\r\n:1\r\n:0\r\n:17\r\n");
    assert_matches!(wire.events()[..], [Event::Acquired(_)]);
}

#[test]
fn replies_that_no_script_gives_end_the_connection() {
    for bytes in [
        "+OK\r\n",
        "*1\r\n:1\r\n",
        "*3\r\n:5\r\n:0\r\n:0\r\n",
        "*4\r\n:1\r\n:0\r\n:0\r\n:0\r\n",
        "nonsense\r\n",
    ] {
        let mut wire = Wire::ready(config(1));
        wire.acquire();
        wire.receive(bytes);
        let disconnect = Some(Output::Disconnect(wire.conn));
        assert_eq!(wire.asked(), disconnect, "{bytes}");
        assert_matches!(
            wire.client.problem(wire.now, node(0)),
            Some(Problem::Disconnected(_))
        );
    }
    let mut wire = Wire::ready(config(1));
    wire.receive(":1\r\n");
    assert_eq!(
        wire.asked(),
        Some(Output::Disconnect(wire.conn)),
        "no command was sent"
    );
}

#[test]
fn unsent_bytes_do_not_ask_for_a_timeout() {
    let mut wire = Wire::ready(config(1));
    wire.acquire();
    assert_eq!(wire.client.poll(), Output::Write(wire.conn));
    assert!(wire.client.poll_timeout().unwrap() > wire.now);
}

#[test]
fn after_close_every_node_is_disconnected_and_nothing_is_due() {
    let mut wire = Wire::ready(config(1));
    wire.client.close(wire.now, at(1_000));
    assert_matches!(wire.events()[..], [Event::Closed(_)]);
    assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)));
    assert_eq!(wire.client.poll_timeout(), None);
}

#[test]
fn replies_cut_anywhere_are_read_alike() {
    let reply = "*3\r\n:1\r\n:0\r\n:1700000000000123\r\n";
    for cut in 1..reply.len() {
        let mut wire = Wire::ready(config(1));
        wire.acquire();
        wire.receive(&reply[..cut]);
        assert_eq!(wire.events(), []);
        wire.receive(&reply[cut..]);
        assert_matches!(wire.events()[..], [Event::Acquired(_)]);
    }
}

#[test]
fn closing_without_patience_still_writes_the_releases() {
    let mut wire = Wire::ready(config(1));
    wire.acquire();
    wire.sent();
    wire.receive("*3\r\n:1\r\n:0\r\n:17\r\n");
    wire.client.close(wire.now, wire.now);
    assert!(wire.sent().contains(script::RELEASE.sha));
    wire.events(); // polls until the client sleeps
    wire.to(wire.now);
    assert_matches!(wire.events().last(), Some(Event::Closed(_)));
}

/// A loop may pass replies and timeouts to the client before it writes.
#[test]
fn the_deadline_of_close_does_not_drop_releases_that_are_not_written_yet() {
    for has_reply in [true, false] {
        let mut wire = Wire::ready(config(1));
        wire.acquire();
        wire.sent();
        wire.receive("*3\r\n:1\r\n:0\r\n:17\r\n");
        let other = AcquireRequest::new("other", Ttl::from_millis(1_000));
        wire.client.acquire(wire.now, other).unwrap();
        wire.sent();
        wire.client.close(wire.now, wire.now);
        if has_reply {
            let reply = HELD.as_bytes();
            wire.client.handle_input(wire.now, wire.conn, reply);
        } else {
            wire.client.handle_timeout(wire.now);
        }
        assert!(wire.sent().contains("$3\r\nkey\r\n"), "{has_reply}");
        wire.events(); // polls until the client sleeps
        wire.to(wire.now);
        assert_matches!(wire.events().last(), Some(Event::Closed(_)));
    }
}

/// Before a login, Valkey answers `NOAUTH` to every command that it does not know.
#[test]
fn a_server_that_answers_noauth_to_hello_gets_auth() {
    let mut wire = Wire::new(with_password(None));
    wire.connect();
    wire.sent();
    wire.receive("-NOAUTH Authentication required.\r\n");
    assert_eq!(wire.sent(), "*2\r\n$4\r\nAUTH\r\n$6\r\nsecret\r\n");
}

/// A waiter that has been refused and has subscribed.
fn refused() -> Wire {
    let mut wire = Wire::ready(config(1));
    wire.acquire();
    wire.sent();
    wire.receive(HELD);
    let sent = wire.sent();
    let (subscribe, again) = sent.split_at(sent.find("*11").unwrap());
    assert_eq!(
        subscribe,
        "*2\r\n$9\r\nSUBSCRIBE\r\n$23\r\nkey:quorlock-free:{key}\r\n"
    );
    assert!(again.contains(script::ACQUIRE.sha));
    wire
}

const HELD: &str = "*3\r\n:0\r\n:500\r\n:1700000000000000\r\n";
const LISTENS: &str = ">3\r\n$9\r\nsubscribe\r\n$23\r\nkey:quorlock-free:{key}\r\n:1\r\n";
const FREE: &str = ">3\r\n$7\r\nmessage\r\n$23\r\nkey:quorlock-free:{key}\r\n$4\r\nfree\r\n";

#[test]
fn a_message_wakes_the_waiter() {
    let mut wire = refused();
    wire.receive(&[LISTENS, HELD].concat());
    assert_eq!(wire.sent(), "");
    wire.receive(FREE);
    wire.to(wire.now);
    assert!(wire.sent().contains(script::ACQUIRE.sha));
}

#[test]
fn a_refused_subscription_is_answered_in_its_place() {
    let mut wire = refused();
    wire.receive(
        &[
            "-NOPERM no channel\r\n",
            "*3\r\n:1\r\n:0\r\n:1700000000000000\r\n",
        ]
        .concat(),
    );
    assert_matches!(wire.events()[..], [Event::Acquired(_)]);
    assert_eq!(
        wire.client.problem(wire.now, node(0)),
        None,
        "the connection still works"
    );
}

#[test]
fn a_subscription_that_a_reply_answers_ends_the_connection() {
    let mut wire = refused();
    wire.receive("+OK\r\n");
    assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)));
}

// --- Mistakes around a client ---

const GRANTED: &str = "*3\r\n:1\r\n:0\r\n:1\r\n";

/// `ClientId(0x1234)` does not compile: see the documentation of `ClientId`.
#[test]
fn a_client_id_that_is_not_random_is_refused() {
    let mut config = config(3);
    let mut number = [0; 16];
    number[14..].copy_from_slice(&[0x12, 0x34]);
    for id in [number, [7; 16]] {
        config.client_id = ClientId::from_random(id);
        let refused = Err(ConfigError::ClientIdNotRandom);
        assert_eq!(config.votes_needed(), refused);
        assert!(CoreClient::new(config.clone(), at(0)).is_err());
        assert!(Locks::new(config.clone(), at(0)).is_err());
    }
}

/// A thread may pass on bytes of the old connection after the next one is open.
#[test]
fn late_bytes_of_an_old_connection_answer_nothing() {
    let mut wire = Wire::ready(config(1));
    let old = wire.conn;
    wire.break_off("reset");
    wire.events();
    let next = wire.client.poll_timeout().unwrap();
    wire.to(next);
    wire.connect();
    assert_ne!(wire.conn, old);
    wire.sent();
    wire.answer_handshake(&info(&RUN.replace('a', "b")));
    wire.acquire();
    assert!(wire.sent().contains("key"));
    wire.events();
    wire.client.handle_connected(wire.now, old);
    wire.client
        .handle_input(wire.now, old, b"*3\r\n:1\r\n:0\r\n:1\r\n");
    wire.client.handle_disconnected(wire.now, old, "reset");
    assert_eq!(written(&mut wire.client, old), "");
    assert_eq!(wire.events(), Vec::new());
    wire.receive("*3\r\n:1\r\n:0\r\n:1\r\n");
    assert_matches!(wire.events()[..], [Event::Acquired(_)]);
}

/// Milliseconds in place of nanoseconds do not compile: see the documentation of `Instant`.
#[test]
fn a_clock_that_goes_back_loses_the_locks() {
    let start = at(10_000);
    for (back, lost) in [(100, false), (101, true), (6_000, true)] {
        let mut world = World::new(1);
        world.now = start;
        world.hold();
        world.now = at(10_000 - back);
        world.set.handle_timeout(world.now);
        if !lost {
            world.no_event();
            continue;
        }
        let Event::Lost(event) = world.event() else {
            panic!()
        };
        assert_eq!(event.cause, LeaseLostCause::ClockWentBack);
        // until the clock has caught up, the end of a lease is unknown
        for (now, granted) in [(world.now, false), (start, false), (at(10_001), true)] {
            world.now = now;
            world.acquire_key("another", Wait::Try);
            let acquire = world.command(Operation::Acquire);
            world.answer(0, &acquire, Said::Done);
            let event = world.event();
            assert_eq!(matches!(event, Event::Acquired(_)), granted, "{event:?}");
            while world.poll_command().is_some() {}
        }
    }
}

#[test]
fn a_release_while_events_are_handled_is_written_before_the_client_sleeps() {
    let mut wire = Wire::ready(config(1));
    wire.acquire();
    wire.sent();
    wire.receive(GRANTED);
    let Output::Event(Event::Acquired(acquired)) = wire.client.poll() else {
        panic!("it is granted")
    };
    wire.client.release(wire.now, acquired.lock).unwrap();
    assert_eq!(wire.client.poll(), Output::Write(wire.conn));
}

#[test]
fn half_a_reply_ends_with_its_connection() {
    let mut wire = Wire::ready(config(1));
    wire.acquire();
    wire.sent();
    wire.receive(&GRANTED[..9]);
    wire.break_off("reset");
    wire.to(wire.now + millis(100));
    wire.connect();
    wire.sent();
    wire.answer_handshake(&info(&RUN.replace('a', "b")));
    assert_eq!(wire.client.problem(wire.now, node(0)), None);
}

#[test]
fn the_rest_of_a_partial_write_stays_in_the_client() {
    let mut wire = Wire::ready(config(1));
    wire.acquire();
    let (mut out, mut room) = (Vec::new(), 7);
    let conn = wire.conn;
    while let Output::Write(_) = wire.client.poll() {
        let Ok(()) = wire.client.write(conn, |bytes| {
            let taken = bytes.len().min(room);
            out.extend_from_slice(&bytes[..taken]);
            room -= taken;
            Ok::<_, !>(taken)
        });
        if matches!(wire.client.poll(), Output::Sleep(_)) {
            // the socket is full at first
            wire.client.handle_writable(conn);
            room = 7;
        }
    }
    let commands = commands(&out);
    assert_eq!(commands.len(), 1);
    assert_eq!(commands[0][0], "EVALSHA");
}

#[test]
fn a_new_connection_writes_although_the_last_socket_was_full() {
    let mut wire = Wire::ready(config(1));
    wire.acquire();
    let Ok(()) = wire.client.write(wire.conn, |_| Ok::<_, !>(0));
    wire.break_off("reset");
    wire.to(at(100));
    wire.connect();
    assert_eq!(wire.client.poll(), Output::Write(wire.conn));
    assert_eq!(commands(wire.sent().as_bytes()), [["HELLO", "3"]]);
}

#[test]
fn a_failed_write_that_is_not_reported_does_not_keep_the_client_busy() {
    let mut wire = Wire::ready(config(1));
    wire.acquire();
    assert_eq!(
        wire.client.write(wire.conn, |_| Err("broken")),
        Err("broken")
    );
    assert_matches!(wire.client.poll(), Output::Sleep(Some(_)));
    wire.to(wire.now + millis(1_001));
    assert_eq!(
        wire.client.problem(wire.now, node(0)),
        Some(Problem::Silent)
    );
}

fn set_fresh_password(wire: &mut Wire) {
    let new = Credentials {
        username: None,
        password: "fresh".into(),
    };
    wire.client.set_credentials(wire.now, node(0), new);
}

#[test]
fn credentials_that_change_during_a_handshake_are_used_after_it() {
    let mut wire = Wire::new(with_password(None));
    wire.connect();
    assert!(wire.sent().contains("secret"));
    set_fresh_password(&mut wire);
    wire.receive(HELLO);
    wire.receive("+OK\r\n");
    wire.receive(&info(RUN));
    assert_eq!(wire.client.problem(wire.now, node(0)), None, "ready");
    assert!(
        wire.sent().contains("fresh"),
        "no login with the new password"
    );
}

#[test]
fn new_credentials_end_the_refusal_of_the_old_ones() {
    let mut wire = Wire::new(with_password(None));
    wire.connect();
    wire.receive("-WRONGPASS invalid username-password pair\r\n");
    assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)));
    set_fresh_password(&mut wire);
    wire.acquire();
    let events = wire.events();
    let failed = |event: &_| matches!(event, Event::AcquireFailed(_));
    assert!(!events.iter().any(failed), "{events:?}");
    // a caller may answer each refusal with new credentials, so there is a short pause
    wire.to(wire.now);
    assert_eq!(wire.asked(), None);
    wire.to(wire.now + millis(200));
    wire.connect();
    assert!(wire.sent().contains("fresh"));
}

#[test]
fn new_credentials_do_not_end_an_attempt_to_connect() {
    let mut wire = Wire::new(with_password(None));
    wire.connect();
    wire.receive("-WRONGPASS invalid username-password pair\r\n");
    assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)));
    // the pause after a refusal is long
    wire.to(at(999));
    assert_eq!(wire.asked(), None);
    wire.to(at(2_000));
    wire.asked_to_connect();
    set_fresh_password(&mut wire);
    wire.client.handle_connected(wire.now, wire.conn);
    assert!(wire.sent().contains("fresh"));
}

#[test]
fn the_refusal_of_old_credentials_fails_no_waiter_if_new_ones_are_untried() {
    let mut wire = Wire::new(with_password(None));
    wire.acquire();
    wire.connect();
    assert!(wire.sent().contains("secret"));
    set_fresh_password(&mut wire);
    let refusal_fails_waiter = |wire: &mut Wire| {
        wire.receive("-WRONGPASS invalid username-password pair\r\n");
        wire.to(wire.now);
        let failed = |event: &_| matches!(event, Event::AcquireFailed(_));
        wire.events().iter().any(failed)
    };
    assert!(!refusal_fails_waiter(&mut wire));
    assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)));
    wire.to(wire.now + millis(200));
    wire.connect();
    assert!(wire.sent().contains("fresh"));
    assert!(refusal_fails_waiter(&mut wire));
}

#[test]
fn a_wrong_password_is_temporary_only_while_it_may_be_changing() {
    for (was_set, pause, is_permanent) in [(true, 1, false), (true, 31, true), (false, 1, true)] {
        let mut wire = Wire::ready(config(1));
        if was_set {
            let credentials = with_password(None).nodes[0].credentials.clone().unwrap();
            wire.client.set_credentials(wire.now, node(0), credentials);
        }
        wire.client
            .handle_disconnected(wire.now, wire.conn, "killed");
        wire.to(wire.now + millis(pause * 1_000));
        wire.connect();
        wire.receive("-WRONGPASS invalid username-password pair\r\n");
        let problem = wire.client.problem(wire.now, node(0)).unwrap();
        assert!(problem.to_string().contains("WRONGPASS"), "{problem}");
        assert_eq!(problem.is_permanent(), is_permanent, "{was_set}, {pause}");
    }
}

/// A lease may depend on a server that has just worked, and the operator may undo a mistake at once.
#[test]
fn the_pause_after_a_refusal_is_short_if_the_server_has_just_worked() {
    for (away, is_short) in [(1, true), (31, false)] {
        let mut wire = Wire::ready(config(1));
        wire.client
            .handle_disconnected(wire.now, wire.conn, "killed");
        wire.to(wire.now + millis(away * 1_000));
        wire.connect();
        wire.receive("-WRONGPASS invalid username-password pair\r\n");
        assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)));
        wire.to(wire.now + millis(999));
        assert_eq!(wire.asked().is_some(), is_short, "{away}");
    }
}

/// A long member keeps the server from storing the counters as a plain list. The server may lose it, so it is sent again.
#[test]
fn a_client_that_takes_many_locks_pads_the_counters() {
    for (fencing, expected) in [(Fencing::On, &[15, 271][..]), (Fencing::Off, &[])] {
        let mut wire = Wire::ready(Config {
            fencing,
            ..config(1)
        });
        let mut padded = Vec::new();
        for number in 0..300 {
            let request = AcquireRequest::new(format!("key-{number}"), Ttl::from_millis(10_000));
            wire.client.acquire(wire.now, request).unwrap();
            if let [zadd, _acquire] = &commands(wire.sent().as_bytes())[..] {
                assert_eq!(zadd[..3], ["ZADD", "quorlock:tokens", "0"]);
                assert!(zadd[3].len() > 64);
                padded.push(number);
                wire.receive("-OOM it does not matter\r\n");
            }
            wire.receive("*3\r\n:1\r\n:0\r\n:1\r\n");
            assert_matches!(wire.events()[..], [Event::Acquired(_)]);
        }
        assert_eq!(padded, expected);
    }
}

/// Two keys may share a counter. With equal tokens, `ZADD` would raise it only once, and all its locks would need a second round.
#[test]
fn tokens_that_come_together_rise() {
    let mut wire = Wire::plain(config(1));
    for key in ["a", "b", "c"] {
        let request = AcquireRequest::new(key, Ttl::from_millis(1_000));
        wire.client.acquire(wire.now, request).unwrap();
    }
    let zadd = commands(wire.sent().as_bytes()).pop().unwrap();
    assert!(zadd[4] < zadd[6] && zadd[6] < zadd[8], "{zadd:?}");
}

/// Asks for `count` free locks at once. The node answers each `ZADD` with `missed` counters too few. Returns the tokens of each.
fn take_together(wire: &mut Wire, name: &str, count: usize, missed: usize) -> Vec<Vec<u64>> {
    for number in 0..count {
        let request = AcquireRequest::new(format!("{name}-{number}"), Ttl::from_millis(10_000));
        wire.client.acquire(wire.now, request).unwrap();
    }
    let sent = commands(wire.sent().as_bytes());
    wire.to(wire.now + millis(50));
    let mut zadds = Vec::new();
    for command in sent {
        let reply = match command[0].as_str() {
            "TIME" => "*2\r\n$10\r\n1700000000\r\n$1\r\n0\r\n".into(),
            "ZADD" if command[2] == "GT" => {
                let tokens = command[4..].iter().step_by(2);
                zadds.push(tokens.map(|it| it.parse().unwrap()).collect());
                format!(":{}\r\n", command[4..].len() / 2 - missed)
            }
            _ => "+OK\r\n".into(),
        };
        wire.receive(&reply);
    }
    zadds
}

/// A counter that is ahead makes a later `ZADD` miss. If all its locks took a lead, one miss could cause many more.
#[test]
fn only_the_outbid_lock_of_a_zadd_takes_a_lead() {
    let mut wire = Wire::plain(config(1));
    let tokens = take_together(&mut wire, "key", 2, 1).remove(0);
    assert_eq!(commands(wire.sent().as_bytes()).len(), 2, "two scripts");
    wire.to(wire.now + millis(50));
    for counter in [tokens[0], tokens[1] + 1] {
        wire.receive(&format!("*3\r\n:-4\r\n:{counter}\r\n:1700000000100000\r\n"));
    }
    let repeats = commands(wire.sent().as_bytes());
    let repeats = repeats.iter().filter(|it| it[4] == "quorlock:tokens");
    let ms_later = |it: &Vec<String>| (it[9].parse::<u64>().unwrap() - tokens[0]) / 1_000;
    assert_eq!(repeats.map(ms_later).collect::<Vec<_>>(), [100, 200]);
}

/// A distant client is often outbid on a shared counter. Each time, all locks of that `ZADD` need a second round.
#[test]
fn after_a_miss_few_locks_share_a_zadd_for_a_while() {
    let sizes = |zadds: Vec<Vec<u64>>| zadds.iter().map(Vec::len).collect::<Vec<_>>();
    for (first, expected) in [(1, &[10][..]), (2, &[4, 4, 2])] {
        let mut wire = Wire::plain(config(1));
        take_together(&mut wire, "missed", first, 1);
        wire.sent();
        wire.receive(&"*3\r\n:0\r\n:500\r\n:1700000000050000\r\n".repeat(first));
        assert_eq!(sizes(take_together(&mut wire, "soon", 10, 0)), expected);
        wire.to(wire.now + millis(950));
        assert_eq!(sizes(take_together(&mut wire, "later", 10, 0)), [10]);
    }
}
