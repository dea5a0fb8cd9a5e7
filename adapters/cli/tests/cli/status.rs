//! `quorlock status` shows which nodes vote and who holds a lock, with or without a quorum.

use core::time::Duration;
use std::thread;
use std::time::Instant;

use quorlock_tests::connection::{Connection, keys};
use quorlock_tests::proxy::{Link, Proxy};
use quorlock_tests::servers::{self, Fleet, Make, Options, Protocol, Server, calls};
use quorlock_tests::{on_each_make, ports, turn};
use quorlock_tokio::Owner;
use rustix::process::Signal;
use serde_json::Value;

use super::observed::hold_as;
use super::support::{
    Marks, Outcome, Running, hold_key, outcome, quorlock_on, run_on, run_script, wait_until,
};

fn status(urls: &[String], arguments: &[&str]) -> Outcome {
    outcome(quorlock_on("status", urls, arguments))
}

/// The objects of this event.
fn all<'a>(event: &str, answers: &'a [Value]) -> Vec<&'a Value> {
    let of_it = answers.iter().filter(|answer| answer["event"] == event);
    of_it.collect()
}

#[test]
fn nodes_that_vote_and_the_sum() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let told = status(&fleet.urls(), &[]);
    assert_eq!((told.code(), told.stderr.as_str()), (0, ""));
    for server in fleet.iter() {
        let line = format!("node {}: ready\n", server.address());
        assert!(told.stdout.contains(&line), "{}", told.stdout);
    }
    assert!(
        told.stdout.ends_with("3 of 3 nodes vote, 2 needed\n"),
        "{}",
        told.stdout
    );
}

#[test]
fn it_needs_no_quorum_and_ends_in_time() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    fleet[0].pause();
    fleet[1].kill();
    let told = status(&fleet.urls(), &["--wait", "1s", "--json", "key"]);
    assert_eq!(told.code(), 69, "{}", told.stdout);
    assert!(told.took < Duration::from_secs(5), "{:?}", told.took);
    assert!(told.stderr.contains("a longer --wait"), "{}", told.stderr);
    let answers = told.answers();
    let states: Vec<_> = all("node", &answers)
        .iter()
        .map(|node| node["state"].as_str().unwrap())
        .collect();
    assert_eq!(states, ["unusable", "unusable", "ready"]);
    for (node, words) in [(0, "did not answer in time"), (1, "refused")] {
        let problem = all("node", &answers)[node]["problem"].as_str().unwrap();
        assert!(problem.contains(words), "{problem}");
    }
    let quorum = all("quorum", &answers)[0];
    assert_eq!((&quorum["votes"], &quorum["nodes"]), (&1.into(), &3.into()));
    assert_eq!(all("key", &answers)[0]["state"], "unknown");
}

#[test]
fn a_host_that_does_not_answer_may_need_a_longer_wait() {
    let _turn = turn::take();
    let server = Server::start_vanished();
    let told = status(&[server.url()], &[]);
    assert!(told.stderr.contains("a longer --wait"), "{}", told.stderr);
}

/// `quorlock run` accepts these settings.
#[test]
fn replicas_need_no_longer_wait() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    for options in [
        ["--replicas", "1", "--replica-timeout", "600ms"],
        ["--replicas", "1", "--wait", "800ms"],
    ] {
        let told = status(&fleet.urls(), &options);
        assert_eq!(told.code(), 0, "{}{}", told.stdout, told.stderr);
    }
}

#[test]
fn status_and_run_refuse_the_same_replica_timeouts() {
    let urls = [format!("redis://127.0.0.1:{}", ports::free())];
    for timeout in ["0s", "5s", "20s"] {
        let options = ["--replicas=1", "--replica-timeout", timeout, "key"];
        let ran = outcome(run_on(&urls, &[&options[..], &["true"]].concat()));
        let told = status(&urls, &options);
        assert_eq!((told.code(), &told.stderr), (64, &ran.stderr));
    }
}

#[test]
fn a_young_node_is_in_quarantine() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let told = status(&fleet.urls(), &["--restart-check", "uptime"]);
    assert_eq!(told.code(), 69, "{}", told.stdout);
    for words in ["in quarantine for 36", "the server started", "0 of 1"] {
        assert!(told.stdout.contains(words), "{}", told.stdout);
    }
    let armed = outcome(quorlock_on("arm", &fleet.urls(), &["--bootstrap"]));
    assert_eq!(armed.code(), 0, "{}", armed.stdout);
    let told = status(&fleet.urls(), &["--restart-check", "strict"]);
    assert_eq!(told.code(), 0, "{}", told.stdout);
}

#[test]
fn the_holder_of_a_lock_on_each_node_and_in_sum() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let marks = Marks::new();
    let script = r#"echo "$QUORLOCK_OWNER" > part; mv part seen
        while [ -e seen ] && [ ! -e done ]; do sleep 0.02; done"#;
    let running = run_script(&fleet, &marks, &["--ttl", "30s"], script);
    let seen = marks.wait_for("seen");
    let owner = seen.trim();
    let held = status(&fleet.urls(), &["--json", "key"]);
    std::fs::write(marks.path("done"), "").unwrap();
    assert_eq!(running.finish().code(), 0);
    assert_eq!(held.code(), 0, "{}", held.stdout);
    let answers = held.answers();
    let sum = all("key", &answers)[0];
    assert_eq!(
        (&sum["state"], &sum["owner"]),
        (&"held".into(), &owner.into())
    );
    let nodes = all("node", &answers);
    let mine = nodes.iter().filter(|node| node["lock"]["owner"] == owner);
    let mine: Vec<_> = mine.collect();
    assert!(mine.len() >= 2, "{}", held.stdout);
    for node in mine {
        let left = node["lock"]["left_ms"].as_f64().unwrap();
        assert!((15_000.0..=30_000.0).contains(&left), "{node}");
    }
    let free = status(&fleet.urls(), &["key"]);
    assert!(free.stdout.contains("the lock: free"), "{}", free.stdout);
    assert!(
        free.stdout.ends_with("lock `key`: free\n"),
        "{}",
        free.stdout
    );
}

#[test]
fn each_line_tells_that_a_job_is_done() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let ran = outcome(run_on(&fleet.urls(), &["--every", "1h", "job", "true"]));
    assert_eq!(ran.code(), 0, "{}", ran.stderr);
    let answers = status(&fleet.urls(), &["--json", "job"]).answers();
    assert_eq!(all("key", &answers)[0]["state"], "done");
    let nodes = all("node", &answers);
    let done = nodes.iter().filter(|node| node["lock"]["state"] == "done");
    assert!(done.count() >= 2, "{answers:?}");
    assert!(nodes.iter().all(|node| node["lock"]["owner"].is_null()));
    let text = status(&fleet.urls(), &["job"]).stdout;
    assert!(text.contains("the lock: done, again in 29m"), "{text}");
}

#[test]
fn odd_keys_are_told_as_they_are() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let mut connection = Connection::to(&fleet[0]);
    connection.call(&["RPUSH", "list", "element"]);
    connection.order(&["SET", "for ever", "somebody"]);
    connection.order(&["SET", "odd", "\u{1b}[2Ja\nb"]);
    for (key, words) in [
        ("list", "the lock: WRONGTYPE"),
        ("for ever", "held by somebody, without a TTL"),
        ("nothing", "the lock: free\n"),
        ("odd", r"held by \u{1b}[2Ja\nb, without a TTL"),
    ] {
        let told = status(&fleet.urls(), &[key]);
        assert_eq!(told.code(), 0, "{}", told.stdout);
        assert!(told.stdout.contains(words), "{}", told.stdout);
    }
}

#[test]
fn what_can_not_be_is_a_usage_error() {
    let _turn = turn::take();
    let nobody = [format!("redis://127.0.0.1:{}", ports::free())];
    for (urls, arguments, word) in [
        (&[][..], &[][..], "QUORLOCK_NODES"),
        (&nobody, &["--quorum", "2"], "2"),
        (&nobody, &["--restart-check", "some"], "strict"),
        (&["http://a".to_owned()], &["key"], "http"),
    ] {
        let told = status(urls, arguments);
        assert_eq!(told.code(), 64, "{}", told.stderr);
        assert!(told.stderr.contains(word), "{}", told.stderr);
    }
}

#[test]
fn a_node_that_refuses_the_key_does_not_vote_for_it() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    Connection::to(&fleet[0]).order(&["ACL", "SETUSER", "default", "resetkeys", "~quorlock:*"]);
    for subcommand in ["status", "unlock"] {
        let asked = outcome(quorlock_on(subcommand, &fleet.urls(), &["key"]));
        assert_eq!(asked.code(), 69, "{}", asked.stdout);
        assert!(
            asked.stdout.contains("0 of 1 nodes vote"),
            "{}",
            asked.stdout
        );
        assert!(!asked.stderr.contains("delete it"), "{}", asked.stderr);
    }
}

/// Scripts read the clock of their server, and Redis 7.0 does not say which command a script may not run.
#[test]
fn a_node_that_refuses_the_time_does_not_vote() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    Connection::to(&fleet[0]).order(&["ACL", "SETUSER", "default", "-time"]);
    let told = status(&fleet.urls(), &["-w", "2s"]);
    assert_eq!(told.code(), 69, "{}", told.stdout);
    assert!(told.stdout.contains("'time'"), "{}", told.stdout);
}

/// The handshake only tries to write a counter, but the script for a contended lock also reads it.
#[test]
fn a_node_whose_counters_can_not_be_read_votes_only_without_fencing() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    Connection::to(&fleet[0]).order(&["SET", "quorlock:tokens", "text"]);
    Connection::to(&fleet[2]).order(&["ACL", "SETUSER", "default", "resetkeys", "%W~*"]);
    Connection::to(&fleet[1]).order(&["ACL", "SETUSER", "default", "-zscore"]);
    let told = status(&fleet.urls(), &[]);
    assert_eq!(told.code(), 69, "{}", told.stdout);
    for words in ["quorlock:tokens", "'zscore'", "0 of 3 nodes vote"] {
        assert!(told.stdout.contains(words), "{}", told.stdout);
    }
    let told = status(&fleet.urls(), &["--fencing", "off"]);
    assert!(told.stdout.contains("3 of 3 nodes vote"), "{}", told.stdout);
}

#[test]
fn a_node_that_refuses_all_writes_does_not_vote() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    Connection::to(&fleet[0]).order(&["CONFIG", "SET", "maxmemory", "1"]);
    Connection::to(&fleet[1]).order(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    let told = status(&fleet.urls(), &[]);
    assert_eq!(told.code(), 69, "{}", told.stdout);
    let unlocked = outcome(quorlock_on("unlock", &fleet.urls(), &["key"]));
    for words in ["OOM", "NOREPLICAS", "1 of 3 nodes vote"] {
        assert!(told.stdout.contains(words), "{}", told.stdout);
        assert!(unlocked.stdout.contains(words), "{}", unlocked.stdout);
    }
    assert_eq!(keys(&fleet[2]), [""; 0]);
}

on_each_make!(
    a_full_server_does_not_vote,
    a_server_without_time_does_not_vote
);

on_each_make!(Redis 6:
    a_full_server_does_not_vote,
    a_server_without_time_does_not_vote,
);

/// A key of another type is no fault of the server.
fn a_full_server_does_not_vote(plain: &Options) {
    let _turn = turn::take();
    let server = Server::start(plain);
    let mut connection = Connection::to(&server);
    connection.call(&["RPUSH", "list", "element"]);
    let told = status(&[server.url()], &["list"]);
    assert_eq!(told.code(), 0, "{}", told.stdout);
    assert_eq!(keys(&server), ["list"]);
    connection.order(&["CONFIG", "SET", "maxmemory", "1"]);
    let told = status(&[server.url()], &[]);
    assert_eq!(told.code(), 69, "{}", told.stdout);
    assert!(told.stdout.contains("OOM"), "{}", told.stdout);
}

/// An operator has removed a command that the scripts need. A waiter must not wait for it.
fn a_server_without_time_does_not_vote(plain: &Options) {
    let _turn = turn::take();
    let server = Server::start_young(&plain.clone().with_line("rename-command TIME \"\""));
    let urls = [server.url()];
    let unchecked = ["--restart-check", "off"];
    let arguments = [&unchecked[..], &["--wait", "5s", "key", "--", "true"]].concat();
    let ran = outcome(quorlock_on("run", &urls, &arguments));
    let words = "waiting does not help";
    assert!(ran.stderr.contains(words), "{}", ran.stderr);
    let told = status(&urls, &unchecked);
    assert_eq!(told.code(), 69, "{}", told.stdout);
    assert!(told.stdout.contains("TIME"), "{}", told.stdout);
}

#[test]
fn a_valkey_without_lua_does_not_vote() {
    servers::run_on(Make::Valkey9, Protocol::Resp3, |plain| {
        let _turn = turn::take();
        let options = plain.clone().with_line("enable-module-command yes");
        let server = Server::start(&options);
        Connection::to(&server).order(&["MODULE", "UNLOAD", "lua"]);
        let told = status(&[server.url()], &[]);
        assert_eq!(told.code(), 69, "{}", told.stdout);
        assert!(told.stdout.contains("scripting engine"), "{}", told.stdout);
    });
}

/// The server has just started, so it is in quarantine.
#[test]
fn unlock_needs_no_votes() {
    let _turn = turn::take();
    let server = Server::start_young(&Options::new());
    let arguments = ["--restart-check", "uptime", "key"];
    let told = outcome(quorlock_on("unlock", &[server.url()], &arguments));
    assert!(told.stdout.contains("0 of 1 nodes vote"), "{}", told.stdout);
    assert_eq!(told.code(), 0, "{}", told.stderr);
    // `unlock` needs no votes, so it must give another reason than the quarantine for a failure
    Connection::to(&server).order(&["SET", "key", "not ours"]);
    let told = outcome(quorlock_on("unlock", &[server.url()], &arguments));
    assert_eq!(told.code(), 69);
    assert!(told.stderr.contains("not taken away"), "{}", told.stderr);
    assert!(told.stderr.contains("not from quorlock"), "{}", told.stderr);
}

/// Without the reason, a user might think that `unlock` has failed, and delete the remaining key by hand.
#[test]
fn unlock_says_why_it_leaves_a_key() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let assert_reason = |reason| {
        let told = outcome(quorlock_on("unlock", &fleet.urls(), &["key"]));
        assert_eq!(told.code(), 0, "{}", told.stderr);
        assert!(told.stderr.contains(reason), "{}", told.stderr);
    };
    let mut node = hold_as(&fleet[0], "distant", "a");
    node.call(&["PEXPIRE", "key", "9000"]);
    assert_reason("just getting the lock");
    node.order(&["SET", "key", "data of another program", "PX", "9000"]);
    assert_reason("may still have the key");
    // the node refuses to delete a key without a lease, a mark, and the key of a holder
    let owner = format!("{}-{:011}", "a".repeat(32), 1);
    let mark = String::from_utf8(Owner::DONE.text().to_vec()).unwrap();
    for (servers, words) in [
        (&fleet[..1], &[&*owner][..]),
        (&fleet[..1], &[&mark, "PX", "60000"]),
        (&fleet[..], &[&owner, "PX", "60000"]),
    ] {
        node.order(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
        for server in servers {
            Connection::to(server).order(&[&["SET", "key"], words].concat());
        }
        node.order(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
        assert_reason("may still have the key");
    }
}

/// A node was added after the job. `run` skips the job, so `status` must not invite an `unlock`.
#[test]
fn marks_without_a_quorum_are_named() {
    let _turn = turn::take();
    let fleet = Fleet::start(2);
    let mark = String::from_utf8(Owner::DONE.text().to_vec()).unwrap();
    for (value, words) in [(&*mark, "a finished job"), ("other", "without a quorum")] {
        Connection::to(&fleet[0]).order(&["SET", "key", value, "PX", "60000"]);
        let told = status(&fleet.urls(), &["key"]);
        assert!(told.stdout.contains(words), "{}", told.stdout);
    }
}

/// The lock is blocked all the time, and only the reason changes.
#[test]
fn watch_notices_when_marks_begin_to_block_a_lock() {
    let _turn = turn::take();
    let fleet = Fleet::start(2);
    let mark = String::from_utf8(Owner::DONE.text().to_vec()).unwrap();
    let watch = Running::start(quorlock_on("watch", &fleet.urls(), &["key"]));
    for value in ["other", &mark] {
        Connection::to(&fleet[0]).order(&["SET", "key", value, "PX", "60000"]);
        let before = calls(&fleet[0], "pttl");
        wait_until("it has read the lock three times", || {
            (calls(&fleet[0], "pttl") >= before + 3).then_some(())
        });
    }
    watch.signal(Signal::INT);
    let told = watch.finish().stdout;
    let blocked: Vec<_> = told.lines().filter(|it| it.contains("blocked")).collect();
    assert_eq!(blocked.len(), 2, "{told}");
    assert!(blocked[1].contains("a finished job"), "{told}");
}

/// The wait for the owner's round takes longer than `--wait`, and that is no failure.
#[test]
fn unlock_gives_the_owner_of_a_blocking_key_the_time_of_a_round() {
    let _turn = turn::take();
    let fleet = Fleet::start(4);
    for server in &fleet[..2] {
        hold_as(server, "distant", "a").call(&["PEXPIRE", "key", "6000"]);
    }
    let began = Instant::now();
    let told = outcome(quorlock_on("unlock", &fleet.urls(), &["key"]));
    let took = began.elapsed();
    assert_eq!((told.code(), told.stderr.lines().count()), (0, 1));
    assert!(told.stderr.contains("waiting"), "{}", told.stderr);
    assert!(told.stdout.contains("`key`: free"), "{}", told.stdout);
    assert!((2_500..5_500).contains(&took.as_millis()), "{took:?}");
}

/// The owner gets its third node after `--wait` is over.
#[test]
fn unlock_leaves_the_lock_to_an_owner_that_wins_meanwhile_and_names_it() {
    let _turn = turn::take();
    let fleet = Fleet::start(4);
    let vote = |server: &Server| hold_as(server, "distant", "a");
    let _connections = [&fleet[0], &fleet[1]].map(vote).map(|mut node| {
        node.call(&["PEXPIRE", "key", "10000"]);
        node
    });
    let told = thread::scope(|scope| {
        let unlock = scope.spawn(|| outcome(quorlock_on("unlock", &fleet.urls(), &["key"])));
        thread::sleep(Duration::from_millis(2_500));
        let _connection = vote(&fleet[2]);
        unlock.join().unwrap()
    });
    assert_eq!(told.code(), 0, "{}", told.stderr);
    let last = told.stdout.lines().last().unwrap();
    assert!(last.contains("held by distant"), "{}", told.stdout);
}

/// The two other nodes may have the mark of a job, which would block the lock.
#[test]
fn unlock_fails_if_it_reaches_only_two_of_four_nodes() {
    let _turn = turn::take();
    let fleet = Fleet::start(4);
    fleet[2].kill();
    fleet[3].kill();
    let told = outcome(quorlock_on("unlock", &fleet.urls(), &["key"]));
    assert_eq!(told.code(), 69, "{}", told.stdout);
}

/// A holder may go on for a while, although the server has forgotten its lock.
#[test]
fn the_list_of_a_young_node_may_be_incomplete() {
    let _turn = turn::take();
    let server = Server::start_young(&Options::new());
    let arguments = ["--restart-check", "uptime"];
    let told = outcome(quorlock_on("list", &[server.url()], &arguments));
    assert_eq!(told.code(), 69, "{}", told.stderr);
    assert!(told.stderr.contains("in quarantine"), "{}", told.stderr);
}

/// The holder had two nodes, and one of them has restarted. Without its key there, the lock looks free on three nodes, and blocked on
/// two.
#[test]
fn list_does_not_believe_a_young_node_that_a_lock_has_no_holder() {
    let _turn = turn::take();
    let start = |()| Server::start_aged(&Options::new(), Duration::from_hours(1));
    let [with_key, free] = [(); 2].map(start);
    // the node with the key answers last, so `list` misses the key if it counts the young node and stops early
    let with_key = hold_key_far_away(&with_key, Duration::from_millis(20));
    let young = Server::start_young(&Options::new());
    let urls = [with_key.url(), young.url(), free.url()];
    for count in [2, 3] {
        let arguments = ["--restart-check", "uptime", "--max-ttl", "1m"];
        let told = outcome(quorlock_on("list", &urls[..count], &arguments));
        assert!(told.stdout.contains("`key`: unknown"), "{}", told.stdout);
    }
}

#[test]
fn unlock_says_why_it_fails_on_a_full_server() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    Connection::to(&fleet[0]).order(&["SET", "key", "not ours"]);
    Connection::to(&fleet[0]).order(&["CONFIG", "SET", "maxmemory", "1"]);
    let told = outcome(quorlock_on("unlock", &fleet.urls(), &["key"]));
    assert_eq!(told.code(), 69);
    assert!(told.stderr.contains("not taken away"), "{}", told.stderr);
    assert!(told.stdout.contains("OOM"), "{}", told.stdout);
}

/// Gives `key` an owner, and returns a proxy that delays each direction by `delay`.
fn hold_key_far_away(server: &Server, delay: Duration) -> Proxy {
    hold_key(server);
    let proxy = Proxy::start(server.address());
    proxy.switch_both(Link::Delay(delay));
    proxy
}

/// Each read has a quarter of `--wait`. The key is fine, so the command must not advise deleting it by hand.
#[test]
fn unlock_names_the_wait_if_the_node_is_too_slow() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let proxy = hold_key_far_away(&fleet[0], Duration::from_millis(275));
    let urls = [proxy.url()];
    let told = outcome(quorlock_on("unlock", &urls, &["--wait", "2s", "key"]));
    assert_eq!(told.code(), 69);
    assert!(told.stderr.contains("a longer --wait"), "{}", told.stderr);
    assert!(!told.stderr.contains("delete it"), "{}", told.stderr);
}

/// The lock works, but only as long as both other nodes do.
#[test]
fn status_warns_of_a_token_counter_that_is_far_ahead() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    assert_eq!(outcome(run_on(&fleet.urls(), &["key", "true"])).code(), 0);
    assert_eq!(status(&fleet.urls(), &[]).stderr, "");
    Connection::to(&fleet[1]).call(&["ZADD", "quorlock:tokens", "4000000000000000", "abcd"]);
    let told = status(&fleet.urls(), &["--fencing", "off"]);
    let warning = format!("node {} has a token counter that is", fleet[1].address());
    assert_eq!((told.code(), told.stderr.lines().count()), (0, 1));
    let is_named = told.stderr.contains(&warning) && told.stderr.contains("years");
    assert!(is_named, "{}", told.stderr);
}

/// An operator has raised the leases, but not yet `--max-ttl`.
#[test]
fn status_warns_of_a_lease_above_max_ttl() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    Connection::to(&fleet[0]).order(&["SET", "key", "holder", "PX", "20000"]);
    let told = |max_ttl| status(&fleet.urls(), &["--max-ttl", max_ttl, "key"]).stderr;
    assert_eq!(told("20s"), "");
    let warning = told("3s");
    assert!(warning.contains("longer than --max-ttl 3s"), "{warning}");
}

/// The node may be full. Without the warning, the user would believe that it grants locks.
#[test]
fn status_warns_if_a_node_is_too_slow_for_the_check_of_writes() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let proxy = hold_key_far_away(&fleet[0], Duration::from_millis(225));
    let urls = [proxy.url()];
    let warning = "may refuse writes";
    let told = status(&urls, &["--wait", "2s"]);
    assert_eq!(told.code(), 0, "{}{}", told.stdout, told.stderr);
    assert!(told.stderr.contains(warning), "{}", told.stderr);
    let told = status(&urls, &["--wait", "10s"]);
    assert!(!told.stderr.contains(warning), "{}", told.stderr);
}

#[test]
fn status_names_the_wait_if_the_node_is_too_slow_to_show_the_lock() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let proxy = hold_key_far_away(&fleet[0], Duration::from_millis(450));
    let urls = [proxy.url()];
    let told = status(&urls, &["--wait", "3s", "key"]);
    assert!(told.stdout.contains("`key`: unknown"), "{}", told.stdout);
    let advice = "shown the lock in time: try a longer --wait";
    assert!(
        told.stderr.contains(advice),
        "{}{}",
        told.stdout,
        told.stderr
    );
}

/// The handshake takes 2.2 s: more than half of the time, and less than the node may take.
#[test]
fn a_slow_node_that_has_answered_needs_no_longer_wait() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let proxy = hold_key_far_away(&fleet[0], Duration::from_millis(550));
    let urls = [proxy.url()];
    let told = status(&urls, &["--wait", "4s", "--restart-check", "uptime"]);
    assert!(told.stdout.contains("in quarantine"), "{}", told.stdout);
    assert_eq!(told.stderr, "");
}

#[test]
fn each_wait_may_be_a_number_of_seconds() {
    let fleet = Fleet::start(1);
    for (subcommand, arguments) in [
        ("status", &["-w", "5"][..]),
        ("list", &["-w", "5"]),
        ("arm", &["-w", "5", "--bootstrap"]),
    ] {
        let told = outcome(quorlock_on(subcommand, &fleet.urls(), arguments));
        assert_eq!(told.code(), 0, "{}", told.stderr);
    }
}

/// The search for the name of the holder needs a new connection, and three round trips on it.
#[test]
fn a_slow_node_does_not_make_status_take_longer_than_its_wait() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let proxy = hold_key_far_away(&fleet[0], Duration::from_millis(400));
    let urls = [proxy.url()];
    let began = std::time::Instant::now();
    let told = outcome(quorlock_on("status", &urls, &["--wait", "4s", "key"]));
    assert!(told.stdout.contains("held by"), "{}", told.stdout);
    let took = began.elapsed();
    assert!(took < Duration::from_secs(4), "{took:?}");
}

/// Two nodes answer at once, and the time is over before the third one has answered.
#[test]
fn a_slow_node_does_not_hide_the_answers_of_the_others() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let proxy = hold_key_far_away(&fleet[2], Duration::from_millis(400));
    let _holders = [&fleet[0], &fleet[1]].map(|server| {
        let mut holder = hold_as(server, "billing", "a");
        holder.order(&["CONFIG", "SET", "maxmemory", "1"]);
        holder
    });
    let urls = [fleet[0].url(), fleet[1].url(), proxy.url()];
    for (arguments, words) in [
        (&["--wait", "4s"][..], "OOM"),
        (&["--wait", "4s", "key"], "`key`: held by billing"),
    ] {
        let told = status(&urls, arguments);
        assert_eq!(told.code(), 69, "{}", told.stdout);
        assert!(told.stdout.contains(words), "{}", told.stdout);
    }
}

/// The client waits for the frozen node during most of `--wait`. The rest is too short for a new connection to the other nodes.
#[test]
fn a_frozen_node_does_not_hide_that_distant_nodes_are_full() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let proxies = [&fleet[0], &fleet[1]].map(|server| {
        let proxy = hold_key_far_away(server, Duration::from_millis(200));
        Connection::to(server).order(&["CONFIG", "SET", "maxmemory", "1"]);
        proxy
    });
    let [first, second] = proxies.each_ref().map(Proxy::url);
    fleet[2].pause();
    let told = status(&[first, second, fleet[2].url()], &["--wait", "4s"]);
    assert_eq!(told.code(), 69, "{}", told.stdout);
    assert!(told.stdout.contains("OOM"), "{}", told.stdout);
}

/// The server checks the permissions first, so the handshake's test write to the counters gets `NOPERM`, not `READONLY`.
#[test]
fn a_replica_does_not_vote_for_a_user_without_the_counters() {
    let _turn = turn::take();
    let primary = Server::start(&Options::new());
    for read_only in ["yes", "no"] {
        let options = Options::new().with_line("user default on nopass ~key* &* +@all");
        let replica = Server::start(&options.with_line(format!("replica-read-only {read_only}")));
        replica.follow(&primary);
        let urls = [replica.url()];
        let ran = outcome(run_on(&urls, &["--fencing", "off", "-n", "key", "true"]));
        assert_eq!(ran.code(), 69, "{}", ran.stderr);
        let asked = status(&urls, &["--fencing", "off", "key"]);
        assert_eq!(asked.code(), 69, "{}", asked.stdout);
        assert!(asked.stdout.contains("a replica"), "{}", asked.stdout);
    }
}

/// The last look at the key must not overtake a release that is sent again after `NOSCRIPT`.
#[test]
fn unlock_works_on_a_server_that_does_not_know_the_script() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let job = outcome(run_on(&fleet.urls(), &["--every", "1h", "key", "true"]));
    assert_eq!(job.code(), 0, "{}", job.stderr);
    let mut server = Connection::to(&fleet[0]);
    server.order(&["SCRIPT", "FLUSH"]);
    server.order(&["ACL", "SETUSER", "default", "-script"]);
    let proxy = Proxy::start(fleet[0].address());
    proxy.switch_both(Link::Delay(Duration::from_millis(20)));
    let urls = [proxy.url()];
    let unlocked = outcome(quorlock_on("unlock", &urls, &["key"]));
    assert_eq!(unlocked.code(), 0, "{}", unlocked.stderr);
}

#[test]
fn a_server_without_set_does_not_vote() {
    let _turn = turn::take();
    let server = Server::start_young(&Options::new().with_line("rename-command SET \"\""));
    let told = status(&[server.url()], &["--restart-check", "off"]);
    assert_eq!(told.code(), 69, "{}", told.stdout);
    assert!(told.stdout.contains("SET"), "{}", told.stdout);
}
