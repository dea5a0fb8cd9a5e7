//! Scripts: a free lock is taken without one, but users must be allowed to run them.
#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "a test that can't go on fails with the words at hand"
)]

use core::assert_matches;
use core::time::Duration;

use quorlock_core::server::script::{ACQUIRE_FAIR, HANDOVER, RELEASE, RELEASE_FAIR, Script};
use quorlock_driver::{AcquireError, Client, Fairness, Fencing, Holder, Problem, RestartCheck};
use quorlock_resp::Frame;
use quorlock_tests::connection::{Connection, keys};
use quorlock_tests::deployment::deployed;
use quorlock_tests::on_each_make;
use quorlock_tests::servers::{Options, Server, calls, statistics};
use quorlock_tests::turn;

const PATIENCE: Duration = Duration::from_secs(10);

on_each_make!(
    newest protocol:
    a_free_lock_is_taken_without_a_script,
    a_fair_release_tells_the_waiters_on_either_kind_of_channel,
    a_full_server_answers_waiters_although_it_can_not_write_their_queue,
    a_handover_takes_all_keys_or_releases_ours,
    a_handover_that_ends_with_an_error_releases_nothing,
    a_long_value_of_another_program_does_not_end_the_connection,
    a_mark_that_is_refused_does_not_change_the_lease,
    a_release_deletes_and_reports_only_our_keys,
    a_server_without_zadd_does_not_vote,
    a_short_pause_of_writes_does_not_stop_the_handshake,
    a_user_without_scripts_is_told_what_to_allow,
    a_waiter_renews_its_place_without_writing_the_whole_queue,
    many_releases_in_one_call_reach_their_waiters,
    scripts_release_locks_although_they_may_not_tell_the_waiters,
);

fn client(url: &str, fencing: Fencing) -> Client {
    let builder = deployed(quorlock_smol::builder()).restart_check(RestartCheck::Off);
    let builder = builder.fencing(fencing).nodes([url]).unwrap();
    builder.build().unwrap()
}

/// The value is longer than any reply that the client accepts.
fn a_long_value_of_another_program_does_not_end_the_connection(plain: &Options) {
    let server = Server::start(plain);
    Connection::to(&server).order(&["SET", "picture", &"x".repeat(2 << 20)]);
    let client = client(&server.url(), Fencing::On);
    smol::block_on(client.ready(PATIENCE)).unwrap();
    let found = smol::block_on(client.inspect("picture")).unwrap();
    let (owner, left) = ("x".repeat(1_024).into(), None);
    assert_eq!(found.holder, Holder::Held { owner, left });
}

/// The handshake sends 20 kB of scripts. Valkey 9.1 stops answering if a command before them blocks.
fn a_short_pause_of_writes_does_not_stop_the_handshake(plain: &Options) {
    let server = Server::start(plain);
    Connection::to(&server).order(&["CLIENT", "PAUSE", "500", "WRITE"]);
    let client = client(&server.url(), Fencing::On);
    smol::block_on(client.ready(Duration::from_secs(4))).unwrap();
}

fn a_server_without_zadd_does_not_vote(plain: &Options) {
    let server = Server::start(&plain.clone().with_line("rename-command ZADD \"\""));
    let error = smol::block_on(client(&server.url(), Fencing::On).ready(PATIENCE)).unwrap_err();
    assert!(error.to_string().contains("allow ZADD"), "{error}");
    smol::block_on(client(&server.url(), Fencing::Off).ready(PATIENCE)).unwrap();
}

/// The user loses two permissions during a job.
fn a_mark_that_is_refused_does_not_change_the_lease(plain: &Options) {
    let server = Server::start(plain);
    let mut admin = Connection::to(&server);
    let client = client(&server.url(), Fencing::On);
    let guard = smol::block_on(client.lock("job").ttl(PATIENCE).acquire()).unwrap();
    admin.order(&["ACL", "SETUSER", "default", "-set", "-del"]);
    let _release = smol::block_on(guard.finish(Duration::from_hours(24)));
    let left = admin.call(&["PTTL", "job"]).value().as_int().unwrap();
    assert!((1_000..=10_000).contains(&left), "{left} ms");
}

/// The client uses one script for the release, and none to acquire.
fn a_free_lock_is_taken_without_a_script(plain: &Options) {
    let server = Server::start(plain);
    let calls = |name: &str| {
        let ran = statistics(&server);
        ran.iter()
            .find(|it| it.name == name)
            .map_or(0, |it| it.calls - it.failed)
    };
    for fencing in [Fencing::Off, Fencing::On] {
        let client = client(&server.url(), fencing);
        smol::block_on(async {
            // the handshake ends before the measurement
            client.lock("warm").acquire().await.unwrap().release().await;
            let (sets, scripts) = (calls("set"), calls("evalsha"));
            for _ in 0..10 {
                let guard = client.lock("job").acquire_within(PATIENCE).await.unwrap();
                assert_eq!(guard.token().is_some(), fencing == Fencing::On);
                guard.release().await;
            }
            assert_eq!(calls("set") - sets, 10);
            assert_eq!(calls("evalsha") - scripts, 10);
            client.close(PATIENCE).await;
        });
    }
}

/// A subscribed connection for each lock. Here each channel has the name of its lock.
fn waiters(server: &Server, subscribe: &str, locks: &[&str]) -> Vec<Connection> {
    let waiter = |lock: &&str| {
        let mut waiter = Connection::to(server);
        waiter.call(&[subscribe, lock]);
        waiter
    };
    locks.iter().map(waiter).collect()
}

/// Whether a waiter has got a message. That would arrive before the reply to `PING`.
fn is_told(waiter: &mut Connection) -> bool {
    waiter.call(&["PING"]).bytes().ends_with(b"free\r\n")
}

/// Runs a script. `call` has the number of keys, the keys and the arguments. `-` is an empty argument.
fn eval(connection: &mut Connection, script: Script, call: &str) -> Frame {
    let words = call.split(' ').map(|it| if it == "-" { "" } else { it });
    let command: Vec<_> = ["EVAL", script.text].into_iter().chain(words).collect();
    connection.call(&command)
}

/// Since Redis 7, a new user has no channels. And a user may lose a permission after the handshake.
fn scripts_release_locks_although_they_may_not_tell_the_waiters(plain: &Options) {
    let calls = [
        (RELEASE, "1 a we channel"),
        (RELEASE, "2 a b we we channel channel"),
        (RELEASE, "2 a b we we"),
        (RELEASE_FAIR, "2 a queue we - - 0 channel"),
        // the lease gets shorter
        (HANDOVER, "1 a next 100 0 - - 0 counter we 0 channel"),
        // the deadline of the new owner has passed
        (HANDOVER, "1 a next 100 1 - - 0 counter we 0 channel"),
    ];
    let server = Server::start(plain);
    let _waiter = waiters(&server, "SUBSCRIBE", &["a:quorlock-free:{a}"]);
    let mut holder = Connection::to(&server);
    for permission in ["-publish", "-@pubsub", "-info"] {
        holder.order(&["ACL", "SETUSER", "default", permission]);
        for (script, call) in calls {
            for lock in ["a", "b"] {
                holder.order(&["SET", lock, "we", "PX", "60000"]);
            }
            let reply = eval(&mut holder, script, call);
            assert_eq!(reply.value().as_error(), None, "{permission}: {call}");
            let owner = holder.call(&["GET", "a"]);
            assert_ne!(owner.value().as_str(), Some("we"), "{permission}: {call}");
        }
    }
}

/// A cluster has channels of its own kind. Without the message, the waiters would only ask by their timers.
fn a_fair_release_tells_the_waiters_on_either_kind_of_channel(plain: &Options) {
    let server = Server::start(plain);
    let mut holder = Connection::to(&server);
    for (subscribe, call) in [
        ("SUBSCRIBE", "2 a queue we - - 0 a"),
        ("SSUBSCRIBE", "2 a queue we - - 0 a sharded"),
    ] {
        holder.order(&["SET", "a", "we"]);
        let mut waiters = waiters(&server, subscribe, &["a"]);
        eval(&mut holder, RELEASE_FAIR, call);
        assert!(waiters.iter_mut().all(is_told), "{subscribe}");
    }
}

fn a_full_server_answers_waiters_although_it_can_not_write_their_queue(plain: &Options) {
    let server = Server::start(plain);
    let mut client = Connection::to(&server);
    let [first, second, new] = ["1", "2", "3"].map(|digit| digit.repeat(61));
    let queue = format!("{first}:9000000000000000{second}:9000000000000000");
    client.order(&["MSET", "a", "they", "queue", &queue]);
    client.order(&["CONFIG", "SET", "maxmemory", "1"]);
    for (script, call) in [
        (
            ACQUIRE_FAIR,
            format!("2 a queue we 900 0 - - 0 counter {new} 50"),
        ),
        (RELEASE_FAIR, format!("2 a queue we - {new} 50 channel")),
        (RELEASE_FAIR, format!("2 a queue we {first} - 0 channel")),
    ] {
        let reply = eval(&mut client, script, &call);
        assert_eq!(reply.value().as_error(), None, "{call}");
    }
    assert_eq!(
        client.call(&["GET", "queue"]).value().as_str(),
        Some(&*queue)
    );
}

/// An error does not say whether the former owner had the lock. So the key must stay for a release that can tell.
fn a_handover_that_ends_with_an_error_releases_nothing(plain: &Options) {
    let server = Server::start(plain);
    let mut holder = Connection::to(&server);
    holder.order(&["SET", "a", "we"]);
    holder.call(&["ZADD", "tokens", "inf", "counter"]);
    let call = "2 a tokens next 100 0 - 1 0 counter we 0 channel";
    assert!(
        eval(&mut holder, HANDOVER, call)
            .value()
            .as_error()
            .is_some()
    );
    assert_eq!(holder.call(&["GET", "a"]).value().as_str(), Some("we"));
}

fn a_handover_takes_all_keys_or_releases_ours(plain: &Options) {
    const LOCKS: [&str; 2] = ["a", "b"];
    // the owners before, the new lease, the owners afterwards, and whether the waiters are told
    let cases = [
        (["we", "we"], "90000", ["next", "next"], [false, false]),
        (["", "we"], "30000", ["next", "next"], [false, true]),
        (["we", "they"], "90000", ["", "they"], [true, false]),
        (["they", "we"], "90000", ["they", ""], [false, true]),
        (["", "they"], "90000", ["", "they"], [false, false]),
    ];
    let server = Server::start(plain);
    let mut holder = Connection::to(&server);
    for (subscribe, sharded) in [("SUBSCRIBE", None), ("SSUBSCRIBE", Some("sharded"))] {
        for (before, lease, after, are_told) in cases {
            holder.order(&["FLUSHALL"]);
            for (lock, owner) in LOCKS.iter().zip(before).filter(|it| !it.1.is_empty()) {
                holder.order(&["SET", lock, owner, "PX", "60000"]);
            }
            let mut waiters = waiters(&server, subscribe, &LOCKS);
            let call: &[&str] = &["EVAL", HANDOVER.text, "2"];
            let arguments = ["next", lease, "0", "", "", "0", "c", "d", "we", "0"];
            holder.call(&[call, &LOCKS, &arguments, &LOCKS, sharded.as_slice()].concat());

            for (lock, owner) in LOCKS.iter().zip(after) {
                let stored = holder.call(&["GET", lock]);
                let stored = stored.value().as_bytes().unwrap_or_default();
                assert_eq!(stored, owner.as_bytes(), "{lock}, {before:?}");
            }
            let told: Vec<_> = waiters.iter_mut().map(is_told).collect();
            assert_eq!(told, are_told, "{subscribe}, {before:?}");
        }
    }
}

/// The script has one way for a single lock, and another way for several locks.
fn a_release_deletes_and_reports_only_our_keys(plain: &Options) {
    const STORED: [&str; 4] = ["list", "ours-1", "ours-2", "theirs"];
    let cases: [(&[&str], &str); 7] = [
        (&["ours-1"], ":1"),
        (&["missing"], "*1 :0"),
        (&["list"], "*1 :0"),
        (&["theirs"], "*1 :-1"),
        (&["ours-1", "ours-2"], ":1"),
        (&["missing", "ours-1", "list"], "*3 :0 :1 :0"),
        (&["ours-1", "theirs", "ours-2"], "*3 :1 :-1 :1"),
    ];
    let server = Server::start(plain);
    let mut holder = Connection::to(&server);
    holder.call(&["RPUSH", "list", "we"]);
    for (subscribe, sharded) in [("SUBSCRIBE", None), ("SSUBSCRIBE", Some("sharded"))] {
        for (locks, expected) in cases {
            holder.order(&["MSET", "ours-1", "we", "ours-2", "we", "theirs", "they"]);
            let mut waiters = waiters(&server, subscribe, locks);
            let (count, owners) = (locks.len().to_string(), vec!["we"; locks.len()]);
            let call = ["EVAL", RELEASE.text, &count];
            let reply = holder.call(&[&call, locks, &owners, locks, sharded.as_slice()].concat());
            let reply = String::from_utf8_lossy(reply.bytes()).replace("\r\n", " ");
            assert_eq!(reply.trim_end(), expected, "{locks:?}");

            let is_released = |key: &str| key.starts_with("ours") && locks.contains(&key);
            let left: Vec<_> = STORED.into_iter().filter(|it| !is_released(it)).collect();
            assert_eq!(keys(&server), left, "{locks:?}");
            for (lock, waiter) in locks.iter().zip(&mut waiters) {
                assert_eq!(
                    is_told(waiter),
                    is_released(lock),
                    "{subscribe} {lock}, {locks:?}"
                );
            }
        }
    }
}

/// The script finds the waiters with `PUBSUB CHANNELS` only if that is allowed and cheap. Otherwise it uses `PUBSUB NUMSUB`.
fn many_releases_in_one_call_reach_their_waiters(plain: &Options) {
    // locks, the end of each key, channels of other programs, a permission, and whether the script lists the channels
    for case @ (locks, tag, others, permission, lists) in [
        (100, "", 0, "+info", true),
        (100, ":quorlock-free", 40, "+info", true),
        (100, "", 60, "+info", false),
        (10, "", 0, "+info", false),
        (100, "{tag}", 0, "+info", false),
        (100, "", 0, "-info", false),
        (100, "", 0, "-pubsub|channels", false),
    ] {
        let server = Server::start(plain);
        let [mut admin, mut waiter] = [(); 2].map(|()| Connection::to(&server));
        admin.order(&["ACL", "SETUSER", "default", permission]);
        let key = |number| format!("job-{number}{tag}");
        let channel = |number| match (key(number), tag) {
            (key, "{tag}") => format!("{key}:quorlock-free"),
            (key, _) => format!("{key}:quorlock-free:{{{key}}}"),
        };
        let others = (0..others).map(|length| "x".repeat(length));
        for channel in others.chain([0, 1, locks - 1, locks].map(channel)) {
            waiter.call(&["SUBSCRIBE", &channel]);
        }
        let client = client(&server.url(), Fencing::On);
        let take = |number| smol::block_on(client.lock(key(number)).acquire_within(PATIENCE));
        let _guards: Vec<_> = (0..locks).map(|it| take(it).unwrap()).collect();
        admin.order(&["SET", &key(1), "another owner"]);
        admin.order(&["ACL", "LOG", "RESET"]);
        smol::block_on(client.close(PATIENCE));

        assert_eq!(keys(&server), [key(1)], "{case:?}");
        let refusals = format!("{:?}", admin.call(&["ACL", "LOG"]).value());
        assert!(!refusals.contains("\"info\""), "{refusals}");
        admin.order(&["ACL", "SETUSER", "default", "+info"]);
        let counts = ["pubsub|channels", "pubsub|numsub", "publish"].map(|it| calls(&server, it));
        assert_eq!(counts, [lists.into(), (!lists).into(), 2], "{case:?}");
        for number in [0, locks - 1] {
            let message = format!("{:?}", waiter.receive().unwrap().value());
            assert!(message.contains(&channel(number)), "{case:?}: {message}");
        }
    }
}

fn a_user_without_scripts_is_told_what_to_allow(plain: &Options) {
    let line = "user lock on >secret allkeys allchannels allcommands -@scripting";
    let server = Server::start(&plain.clone().with_line(line));
    let client = client(
        &format!("redis://lock:secret@{}", server.address()),
        Fencing::Off,
    );
    let request = client.lock("job").acquire_within(PATIENCE);
    let error = smol::block_on(request).unwrap_err();
    assert_matches!(error, AcquireError::Rejected { .. }, "{error}");
    let (_, problem) = &error.refusal().unwrap().problems[0];
    assert_matches!(problem, Problem::NeedsScripts(_));
    assert!(
        error.to_string().contains("allow EVAL and EVALSHA"),
        "{error}"
    );
}

/// Each write goes to the replicas and to the append-only file, and a queue has up to 21 kB. A user without `SETRANGE` still
/// keeps its place.
fn a_waiter_renews_its_place_without_writing_the_whole_queue(plain: &Options) {
    let cases = [("+setrange", true), ("-setrange", false)];
    turn::at_once(cases, |(right, is_cheap)| {
        let server = Server::start(plain);
        let mut connection = Connection::to(&server);
        connection.order(&["ACL", "SETUSER", "default", right]);
        connection.order(&["SET", "job", "another owner", "PX", "60000"]);
        let waiter = client(&server.url(), Fencing::On)
            .lock("job")
            .fairness(Fairness::QUEUE);
        let length = smol::block_on(smol::future::or(
            async { panic!("{:?}", waiter.acquire().await) },
            async {
                // a place lasts for a second
                smol::Timer::after(Duration::from_millis(2_500)).await;
                connection.call(&["STRLEN", "job:quorlock-queue:{job}"])
            },
        ));
        assert_eq!(length.value().as_int(), Some(78), "the length of one place");
        // one `SET` wrote the other owner's key, and one created the queue
        assert_eq!(calls(&server, "set") == 2, is_cheap);
    });
}
