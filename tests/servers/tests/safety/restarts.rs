//! Nodes that lose their memory, and when clients let such a node vote again.

use core::assert_matches;
use core::time::Duration;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use quorlock_core::server::script;
use quorlock_driver::{
    AcquireError, Builder, Client, Guard, Problem, QuarantineCause, RestartCheck, Timing, Ttl,
};
use quorlock_resp::Value;
use quorlock_tests::conformance::wait_until;
use quorlock_tests::connection::Connection;
use quorlock_tests::deployment::ARMED_KEY;
use quorlock_tests::proxy::{Direction, Link, Proxy};
use quorlock_tests::servers::{Options, Server};
use quorlock_tests::{on_each_make, turn};
use quorlock_tokio::TokioRuntime;

use crate::{
    KEY, MAX_TTL, OLD, PATIENCE, TIMING, builder, built, client_of, clock, trusted_server,
    trusted_server_with_clock, votes,
};

on_each_make!(
    a_clock_that_jumps_forward,
    a_node_that_is_flushed,
    a_node_that_restarts_empty,
    a_node_that_restarts_from_an_old_append_only_file,
    a_node_that_restarts_from_an_old_dump,
    a_replica_that_lags_is_promoted,
    an_eviction_that_was_accepted_costs_the_lock,
    a_guard_is_compared_with_the_run_of_the_connection,
    a_server_that_begins_to_evict_grants_no_new_lock,
    a_server_that_evicts_is_refused_unless_accepted,
    a_server_without_info_is_not_guarded_by_uptime,
    a_young_server_is_announced_and_votes_later,
    clients_that_differ_in_the_longest_lease
);

/// Five nodes that clients with this restart check let vote at once.
fn nodes(plain: &Options, restart_check: RestartCheck) -> [Server; 5] {
    [(); 5].map(|()| trusted_server(plain, restart_check))
}

/// One client holds the lock on nodes 1, 2 and 3. `disaster` hits node 3, and another client asks nodes 3, 4 and 5. `before`
/// prepares node 3.
fn play<T>(
    nodes: &[Server; 5],
    restart_check: RestartCheck,
    before: impl FnOnce(&Server) -> T,
    disaster: impl FnOnce(&Server, T),
) -> Outcome {
    let _turn = turn::take();
    let first = client_of(nodes, &[0, 1, 2], restart_check);
    let second = client_of(nodes, &[2, 3, 4], restart_check);
    let shared = &nodes[2];
    smol::block_on(async {
        votes(&first, 3).await;
        votes(&second, 3).await;
        let prepared = before(shared);
        let lease = MAX_TTL.as_duration();
        let lock = first.lock(KEY).ttl(lease).auto_extend(false);
        let held = lock.acquire_within(PATIENCE).await.unwrap();
        disaster(shared, prepared);
        challenge(&held, &second, shared).await
    })
}

fn nothing(_: &Server) {}

/// Checks the results of a restart: with a restart check the node does not vote, and without one two clients hold the lock.
fn check_restart<T>(
    options: &Options,
    before: impl Fn(&Server) -> T,
    restart: impl Fn(&Server, T),
) {
    let outcome = |guard| play(&nodes(options, guard), guard, &before, &restart);
    assert_eq!(outcome(RestartCheck::Off), Outcome::Double);
    let by_uptime = outcome(RestartCheck::Uptime);
    assert_matches!(
        by_uptime,
        Outcome::Refused(QuarantineCause::Restarted(uptime)) if uptime < OLD
    );
    let not_armed = Outcome::Refused(QuarantineCause::NotArmed);
    assert_eq!(outcome(RestartCheck::Strict), not_armed);
}

fn a_node_that_restarts_empty(plain: &Options) {
    check_restart(plain, nothing, |server, ()| server.restart_empty());
}

/// The dump is from before the lock, and has the armed key of an earlier process.
fn a_node_that_restarts_from_an_old_dump(plain: &Options) {
    let save = |server: &Server| Connection::to(server).order(&["SAVE"]);
    check_restart(plain, save, |server, ()| {
        server.restart();
        assert!(
            server.log().contains("DB loaded from disk"),
            "{}",
            server.log()
        );
    });
}

/// The file is from before the lock, as after a crash of the machine with `appendfsync everysec`.
fn a_node_that_restarts_from_an_old_append_only_file(plain: &Options) {
    let options = plain.clone().with_line("appendonly yes");
    let keep = |server: &Server| {
        let kept = server.directory().join("kept");
        copy(&server.data(), &kept);
        kept
    };
    check_restart(&options, keep, |server, kept| {
        server.kill();
        fs::remove_dir_all(server.data()).unwrap();
        fs::rename(kept, server.data()).unwrap();
        server.restart();
        assert!(
            server.log().contains("DB loaded from append only file"),
            "{}",
            server.log()
        );
    });
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// The process keeps running, so that only `Strict` notices the loss, at the next acquire.
fn a_node_that_is_flushed(plain: &Options) {
    let flush = |server: &Server, ()| Connection::to(server).order(&["FLUSHALL"]);
    let outcome = |guard| play(&nodes(plain, guard), guard, nothing, flush);
    assert_eq!(outcome(RestartCheck::Off), Outcome::Double);
    assert_eq!(outcome(RestartCheck::Uptime), Outcome::Double);
    let not_armed = Outcome::Refused(QuarantineCause::NotArmed);
    assert_eq!(outcome(RestartCheck::Strict), not_armed);
}

/// Keys expire by the server's clock. If it jumps by more than the lease, the lock is gone.
fn a_clock_that_jumps_forward(plain: &Options) {
    let by = MAX_TTL.as_duration() + Duration::from_millis(500);
    let outcome = |guard| {
        let clock = clock();
        let mut nodes = nodes(plain, guard);
        nodes[2] = trusted_server_with_clock(plain, guard, &clock);
        play(&nodes, guard, nothing, |_, ()| clock.forward(by))
    };
    assert_eq!(outcome(RestartCheck::Off), Outcome::Double);
    for guard in [RestartCheck::Strict, RestartCheck::Uptime] {
        let refused = outcome(guard);
        let Outcome::Refused(QuarantineCause::ClockJumped(seen)) = refused else {
            panic!("{guard:?}: {refused:?}")
        };
        let least = by.saturating_sub(Duration::from_millis(200));
        assert!((least..=by).contains(&seen), "{seen:?}");
    }
}

/// A client counts a quarantine by its own clock. The second client uses tokio's clock, which a test can set forward.
#[test]
fn the_clock_of_a_client_jumps_over_a_quarantine() {
    let _turn = turn::take();
    let nodes = [(); 3].map(|()| trusted_server(&Options::new(), RestartCheck::Uptime));
    let first = client_of(&nodes, &[0, 1], RestartCheck::Uptime);
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let outcome = runtime.enable_all().build().unwrap().block_on(async {
        let lock = first.lock(KEY).ttl(MAX_TTL.as_duration());
        let held = lock
            .auto_extend(false)
            .acquire_within(PATIENCE)
            .await
            .unwrap();
        nodes[1].restart_empty();
        let builder = Builder::new(|| Ok(Arc::new(TokioRuntime::current()?)));
        let builder = builder.timing(TIMING).max_ttl(MAX_TTL);
        let second = built(builder.nodes(nodes.iter().map(Server::url)).unwrap());
        let is_young = || matches!(second.nodes()[1].problem, Some(Problem::Quarantined(_)));
        // if a handshake spans the jump, the clocks of the nodes seem to differ, and the quarantine has that cause instead
        let is_ready = |node: usize| second.nodes()[node].problem.is_none();
        let deadline = Instant::now() + PATIENCE;
        while !(is_young() && is_ready(0) && is_ready(2)) {
            assert!(Instant::now() < deadline, "{:?}", second.nodes());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        tokio::time::pause();
        tokio::time::advance(OLD * 2).await;
        tokio::time::resume();
        challenge(&held, &second, &nodes[1]).await
    });
    assert_matches!(
        outcome,
        Outcome::Refused(QuarantineCause::ClockFellBehind(_))
    );
}

/// The link to the replica stalls, the primary grants the lock and dies, and the replica replaces it. A second client asks the
/// replica.
fn promote_behind(plain: &Options, restart_check: RestartCheck) -> Outcome {
    let _turn = turn::take();
    let primary = trusted_server(plain, restart_check);
    let replica = if restart_check == RestartCheck::Uptime {
        trusted_server(plain, restart_check)
    } else {
        // the replica has the armed key of the primary
        Server::start_young(plain)
    };
    let link = Proxy::start(primary.address());
    replica.follow_at(link.address());
    smol::block_on(async {
        let first = client_of([&primary], &[0], restart_check);
        votes(&first, 1).await;
        link.switch(Direction::ToClient, Link::Stall);
        let lease = MAX_TTL.as_duration();
        let lock = first.lock(KEY).ttl(lease).auto_extend(false);
        let held = lock.acquire_within(PATIENCE).await.unwrap();
        primary.kill();
        replica.promote();
        let second = client_of([&replica], &[0], restart_check);
        challenge(&held, &second, &replica).await
    })
}

/// Only `Strict` notices the failover, because the replica's process is old.
fn a_replica_that_lags_is_promoted(plain: &Options) {
    assert_eq!(promote_behind(plain, RestartCheck::Off), Outcome::Double);
    assert_eq!(promote_behind(plain, RestartCheck::Uptime), Outcome::Double);
    let refused = promote_behind(plain, RestartCheck::Strict);
    assert_eq!(refused, Outcome::Refused(QuarantineCause::NotArmed));
}

/// How long the second client asks at first. It connects to a node within 100 ms, and the lock is held for longer.
const ASKING: Duration = Duration::from_millis(600);

/// The result of a disaster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Both clients held the lock at the same time.
    Double,
    /// The node did not vote until the first holder's validity had ended. This is the reason that it gave.
    Refused(QuarantineCause),
}

/// `rival` asks for the lock while it is `held`. `suspect` is the node that has lost its memory.
pub(crate) async fn challenge(held: &Guard, rival: &Client, suspect: &Server) -> Outcome {
    let lock = rival.lock(KEY).ttl(MAX_TTL.as_duration());
    let error = match lock.clone().acquire_within(ASKING).await {
        Ok(guard) => {
            assert!(held.is_held(), "too late to tell: the machine is too busy");
            guard.release().await;
            return Outcome::Double;
        }
        Err(error) => error,
    };
    let name = suspect.address().to_string();
    let problems = &error.refusal().expect("answers of the nodes").problems;
    let problem = problems.iter().find(|(node, _)| *node == name);
    let Some((_, Problem::Quarantined(quarantine))) = problem else {
        panic!("the node said {problem:?}: {error}")
    };
    let guard = lock.acquire_within(PATIENCE).await.unwrap();
    assert!(Instant::now() > held.valid_until());
    guard.release().await;
    Outcome::Refused(quarantine.cause)
}

/// The memory limit of the server, in megabytes.
const MOST: usize = 200;

fn an_eviction_that_was_accepted_costs_the_lock(plain: &Options) {
    let _turn = turn::take();
    let evicting = plain.clone().with_line("maxmemory 50mb");
    let server = Server::start_young(&evicting.with_line("maxmemory-policy volatile-ttl"));
    let client = || {
        let builder = builder(RestartCheck::Off).accept_eviction(true);
        built(builder.nodes([server.url()]).unwrap())
    };
    let (first, second) = (client(), client());
    let acquire = |client: &Client| {
        let lock = client.lock(KEY).ttl(MAX_TTL.as_duration());
        smol::block_on(lock.auto_extend(false).acquire_within(PATIENCE)).unwrap()
    };
    let mut filler = Connection::to(&server);
    let megabyte = "x".repeat(1 << 20);
    filler.call(&["SET", "megabyte 0", &megabyte]);
    let held = acquire(&first);
    let mut number = 0;
    while filler.call(&["EXISTS", KEY]).value() == Value::Integer(1) {
        number += 1;
        assert!(number < MOST, "nothing was evicted");
        filler.call(&["SET", &format!("megabyte {number}"), &megabyte]);
    }
    // leaves room for the data of the second client
    for number in 0..number {
        filler.call(&["DEL", &format!("megabyte {number}")]);
    }
    let other = acquire(&second);
    assert!(held.is_held() && other.is_held(), "two at one time");
}

/// Acquires and releases the lock.
async fn hold_once(client: &Client) -> Result<(), AcquireError> {
    let lock = client.lock(KEY).ttl(MAX_TTL.as_duration() / 2);
    lock.acquire_within(PATIENCE).await?.release().await;
    Ok(())
}

/// The problem of the only node, for a client that was rejected at once.
fn rejected(client: &Client) -> (Problem, String) {
    let start = Instant::now();
    let error = smol::block_on(hold_once(client)).unwrap_err();
    assert!(
        start.elapsed() < PATIENCE / 2,
        "told after {:?}",
        start.elapsed()
    );
    assert_matches!(error, AcquireError::Rejected { .. }, "{error}");
    let (_, problem) = &error.refusal().unwrap().problems[0];
    (problem.clone(), error.to_string())
}

fn a_young_server_is_announced_and_votes_later(plain: &Options) {
    let _turn = turn::take();
    let server = Server::start_young(plain);
    let started = Instant::now();
    smol::block_on(async {
        hold_once(&client_of([&server], &[0], RestartCheck::Off))
            .await
            .unwrap();
        assert!(started.elapsed() < OLD, "the machine is too busy to tell");

        let client = client_of([&server], &[0], RestartCheck::Uptime);
        let soon = client.lock(KEY).ttl(MAX_TTL.as_duration());
        let error = soon
            .acquire_within(Duration::from_millis(200))
            .await
            .unwrap_err();
        assert_matches!(error, AcquireError::Unreachable { .. }, "{error}");
        let announced = client.nodes().remove(0).problem;
        let Some(Problem::Quarantined(quarantine)) = announced else {
            panic!("{announced:?}")
        };
        assert_matches!(quarantine.cause, QuarantineCause::Restarted(uptime) if uptime < OLD);
        assert!(quarantine.left <= OLD + OLD / 50, "{quarantine}");
        assert!(error.to_string().contains("the server started"), "{error}");

        hold_once(&client).await.unwrap();
        assert!(
            started.elapsed() >= MAX_TTL.as_duration(),
            "{:?}",
            started.elapsed()
        );
    });
}

/// `Uptime` and `Strict` ask the server for its uptime and run id. If the user may not ask, the client says so.
fn a_server_without_info_is_not_guarded_by_uptime(plain: &Options) {
    let options = plain
        .clone()
        .with_line("user lock on >secret ~* &* +@all -info");
    let server = Server::start_young(&options);
    let url = format!("redis://lock:secret@{}", server.address());
    let client = |guard| built(builder(guard).nodes([&url]).unwrap());
    for guard in [RestartCheck::Uptime, RestartCheck::Strict] {
        let (problem, text) = rejected(&client(guard));
        assert_matches!(problem, Problem::NeedsInfo(_), "{guard:?}: {problem}");
        assert!(
            text.contains("needs INFO") && text.contains("NOPERM"),
            "{text}"
        );
    }
    smol::block_on(hold_once(&client(RestartCheck::Off))).unwrap();
}

fn a_server_that_evicts_is_refused_unless_accepted(plain: &Options) {
    let evicting = plain.clone().with_line("maxmemory 100mb");
    let evicting = evicting.with_line("maxmemory-policy volatile-ttl");
    let server = trusted_server(&evicting, RestartCheck::Uptime);
    let client = |accept| {
        let builder = builder(RestartCheck::Uptime).accept_eviction(accept);
        built(builder.nodes([server.url()]).unwrap())
    };
    let (problem, text) = rejected(&client(false));
    assert_eq!(problem, Problem::Evicts("volatile-ttl".into()));
    assert!(text.contains("maxmemory-policy volatile-ttl"), "{text}");
    smol::block_on(hold_once(&client(true))).unwrap();
    // a memory limit alone is no problem
    Connection::to(&server).order(&["CONFIG", "SET", "maxmemory-policy", "noeviction"]);
    smol::block_on(hold_once(&client(false))).unwrap();
}

/// The holder keeps its lock, and the server votes again when the policy is corrected.
fn a_server_that_begins_to_evict_grants_no_new_lock(plain: &Options) {
    let server = trusted_server(
        &plain.clone().with_line("maxmemory 100mb"),
        RestartCheck::Uptime,
    );
    let timing = Timing {
        ping_after: Duration::from_millis(100),
        ..TIMING
    };
    let builder = builder(RestartCheck::Uptime).timing(timing);
    let client = built(builder.nodes([server.url()]).unwrap());
    let held = smol::block_on(client.lock("held").acquire_within(PATIENCE)).unwrap();
    let set_policy = |policy, votes: bool| {
        Connection::to(&server).order(&["CONFIG", "SET", "maxmemory-policy", policy]);
        wait_until("the client has read the policy", || {
            client.nodes()[0].problem.is_none() == votes
        });
        smol::block_on(held.extend(held.ttl())).unwrap();
    };
    set_policy("volatile-ttl", false);
    assert_eq!(rejected(&client).0, Problem::Evicts("volatile-ttl".into()));
    set_policy("noeviction", true);
    smol::block_on(hold_once(&client)).unwrap();
}

/// A lease that is longer than the quarantine would outlive it. Only `Strict` can compare the longest leases of clients.
fn clients_that_differ_in_the_longest_lease(plain: &Options) {
    let double = Ttl::new(2 * MAX_TTL.as_duration()).unwrap();
    let server = trusted_server(plain, RestartCheck::Strict);
    let client = |guard| {
        let builder = builder(guard).max_ttl(double);
        built(builder.nodes([server.url()]).unwrap())
    };
    let (problem, text) = rejected(&client(RestartCheck::Strict));
    let expected = Problem::OtherMaxTtl {
        node: MAX_TTL.as_duration(),
        ours: double,
    };
    assert_eq!(problem, expected);
    assert!(text.contains("use one max_ttl for all clients"), "{text}");
    assert!(text.contains("delete the key quorlock:armed"), "{text}");
    smol::block_on(async {
        hold_once(&client(RestartCheck::Off)).await.unwrap();
        hold_once(&client_of([&server], &[0], RestartCheck::Strict))
            .await
            .unwrap();
    });
}

/// A node comes back with its old data and its armed key. The client compares that key with the run id of the new connection: the
/// run id of the old connection would match.
fn a_guard_is_compared_with_the_run_of_the_connection(plain: &Options) {
    let restart = |server: &Server| {
        Connection::to(server).order(&["SAVE"]);
        server.restart();
    };
    // an existing client would put the node into quarantine as soon as it is back
    let alone = trusted_server(plain, RestartCheck::Strict);
    let old_run = alone.info("server", "run_id");
    restart(&alone);
    let by_address = format!("A:{old_run}:{}", MAX_TTL.as_millis());
    let command = [
        "EVAL",
        script::ACQUIRE.text,
        "2",
        "other",
        ARMED_KEY,
        "owner",
        "1000",
        "0",
        &by_address,
        "",
        "0",
        "counter",
    ];
    let reply = Connection::to(&alone).call(&command);
    let Value::Array(mut items) = reply.value() else {
        panic!("{:?}", reply.value())
    };
    assert_eq!(
        items.next(),
        Some(Value::Integer(1)),
        "the node must grant a request with the old run id"
    );

    let server = trusted_server(plain, RestartCheck::Strict);
    let client = client_of([&server], &[0], RestartCheck::Strict);
    smol::block_on(hold_once(&client)).unwrap();
    restart(&server);
    let lock = client.lock(KEY).ttl(MAX_TTL.as_duration());
    let error = smol::block_on(lock.acquire_within(Duration::from_millis(500))).unwrap_err();
    let (_, problem) = &error.refusal().unwrap().problems[0];
    let Problem::Quarantined(quarantine) = problem else {
        panic!("{error}")
    };
    assert_eq!(quarantine.cause, QuarantineCause::NotArmed);
}
