//! Locks on Redis Cluster: how a client finds the primaries, and what happens to locks and waiters when slots move and replicas
//! take over.
#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "a test that can't go on fails with the words at hand"
)]

use core::assert_matches;
use core::sync::atomic::{AtomicBool, Ordering};
use core::time::Duration;
use std::collections::BTreeSet;
use std::env;
use std::thread;
use std::time::Instant;

use quorlock_driver::{
    Backoff, Builder, Client, Fairness, Guard, Holder, Problem, Replication, Request, RestartCheck,
    Timing, Ttl, Verdict,
};
use quorlock_tests::connection::{Connection, keys};
use quorlock_tests::deployment::MAX_TTL;
use quorlock_tests::history::History;
use quorlock_tests::servers::{
    Cluster, Options, PRIMARIES, Protocol, Server, calls, home_of, slot_of,
};
use quorlock_tests::{on_each_make, ports, turn};

on_each_make!(
    keys_of_all_slots,
    a_new_counter_removes_the_old_ones_of_its_slot,
    the_cluster_is_found_through_any_node,
    a_slot_moves_under_a_hundred_clients,
    a_lock_moves_with_its_slot,
    a_job_is_marked_while_its_slot_moves,
    a_lock_that_its_replica_confirmed_is_not_lost,
    a_replica_that_has_caught_up_keeps_the_lock,
    a_replica_that_lags_loses_the_lock,
    only_a_replica_of_valkey_knows_that_a_key_has_moved,
    a_release_reaches_its_waiter_through_the_node_of_the_slot,
    a_waiter_follows_the_slot,
    servers_that_are_no_cluster_grant_nothing
);

// Redis 6 redirects a command that finds only some of its keys, and has no channels of slots.
on_each_make!(Redis 6:
    keys_of_all_slots,
    a_new_counter_removes_the_old_ones_of_its_slot,
    a_lock_moves_with_its_slot,
    a_job_is_marked_while_its_slot_moves,
    a_lock_that_its_replica_confirmed_is_not_lost,
    a_waiter_needs_no_channels_of_slots,
);

mod atomically {
    use super::{a_slot_moves_under_a_hundred_clients_at_once, holders_and_waiters_follow_a_slot};

    quorlock_tests::on_each_make!(newer than Redis 7:
        a_slot_moves_under_a_hundred_clients_at_once,
        holders_and_waiters_follow_a_slot,
    );
}

/// Longer than a failover, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);

/// Short pauses between connections.
const TIMING: Timing = Timing {
    reconnect: Backoff {
        first: Duration::from_millis(20),
        longest: Duration::from_millis(200),
    },
    ..Timing::DEFAULT
};

/// A client that asks these nodes for the cluster.
fn client_of<'a>(seeds: impl IntoIterator<Item = &'a Server>) -> Client {
    let urls = seeds.into_iter().map(Server::url);
    built(builder().cluster(urls).unwrap())
}

/// A builder without a restart check, because the servers are new.
fn builder() -> Builder {
    let builder = quorlock_smol::builder().timing(TIMING);
    builder.restart_check(RestartCheck::Off).max_ttl(MAX_TTL)
}

fn built(builder: Builder) -> Client {
    builder.build().expect("a client")
}

fn a_new_counter_removes_the_old_ones_of_its_slot(plain: &Options) {
    let _turn = turn::take();
    let cluster = Cluster::start(plain);
    let client = client_of(&cluster[..1]);
    let lock = |order: u32| {
        let request = client.lock(format!("{{user:7}}:order:{order}"));
        smol::block_on(async {
            request
                .acquire_within(PATIENCE)
                .await
                .unwrap()
                .release()
                .await
        })
    };
    lock(0);
    let mut node = Connection::to(&cluster[home_of(slot_of(&cluster[0], "user:7"))]);
    let sets = node.call(&["KEYS", "quorlock:tokens*"]);
    let set = sets.value().as_items().unwrap().next().unwrap();
    let set = set.as_str().unwrap();
    for counter in 0..100 {
        node.call(&["ZADD", set, "1700000000000000", &format!("old {counter}")]);
    }
    // a user without one of these permissions still gets locks, and then the counters stay
    for (order, right, members) in [
        (1, "-zcard", 102),
        (2, "-zremrangebyscore", 103),
        (3, "+@all", 5),
    ] {
        node.order(&["ACL", "SETUSER", "default", "+@all", right]);
        lock(order);
        let left = node.call(&["ZCOUNT", set, "-inf", "inf"]);
        assert_eq!(left.value().as_int(), Some(members), "{right}");
    }
}

/// Enough keys to reach the slots of all primaries.
const KEYS_OF_ALL_SLOTS: usize = 300;

fn keys_of_all_slots(plain: &Options) {
    let _turn = turn::take();
    let cluster = Cluster::start(plain);
    let client = client_of(&cluster[..1]);
    smol::block_on(async {
        let mut guards = Vec::new();
        for key in 0..KEYS_OF_ALL_SLOTS {
            let lock = client.lock(format!("key {key}"));
            guards.push(lock.acquire_within(PATIENCE).await.unwrap());
        }
        let mut stored = 0;
        for primary in &cluster[..PRIMARIES] {
            let here = keys(primary).len();
            assert!((60..140).contains(&here), "{here} of {KEYS_OF_ALL_SLOTS}");
            stored += here;
        }
        assert_eq!(stored, KEYS_OF_ALL_SLOTS);
        assert!(guards.iter().all(|guard| guard.token().is_some()));
        for guard in guards {
            guard.extend(Duration::from_secs(20)).await.unwrap();
            let release = guard.release().await;
            assert_eq!(release.verdict, Verdict::Verified, "{release}");
            assert_eq!(release.nodes().count(), 1, "{release}");
        }
        for primary in &cluster[..PRIMARIES] {
            assert_eq!(keys(primary), [""; 0]);
        }
        assert_eq!(names(&client), addresses(&cluster[..PRIMARIES]));
    });
}

fn the_cluster_is_found_through_any_node(plain: &Options) {
    let _turn = turn::take();
    let cluster = Cluster::start(plain);
    let nowhere = format!("redis://127.0.0.1:{}", ports::free());
    let seeds = [nowhere, cluster[PRIMARIES].url()];
    let client = built(builder().cluster(seeds).unwrap());
    smol::block_on(async {
        let guard = client.lock("key").try_acquire().await.unwrap();
        assert_eq!(guard.release().await.verdict, Verdict::Verified);
        // the client asked replicas for the cluster, and does not keep connections to them
        let mut watch = client.watch_nodes();
        while names(&client) != addresses(&cluster[..PRIMARIES]) {
            watch.changed().await.unwrap();
        }
    });
}

fn names(client: &Client) -> BTreeSet<String> {
    client.nodes().into_iter().map(|node| node.name).collect()
}

fn addresses(servers: &[Server]) -> BTreeSet<String> {
    let address = |server: &Server| server.address().to_string();
    servers.iter().map(address).collect()
}

// --- Slots that move ---

/// Clients, each with connections of its own.
const CLIENTS: usize = 100;

/// The number of keys that they share. All of them are in one slot.
const CONTENDED_KEYS: usize = 10;

/// The pause between two moves. A client needs time to follow the slot: an outdated `ASK` would lead to a node that receives the
/// slot again, and does not have all keys yet.
const REST: Duration = Duration::from_millis(400);

/// How long the test runs, unless `QUORLOCK_CHAOS_SECONDS` is set.
const SECONDS: u64 = 4;

/// On a busy machine, the test runs longer, until the slot has moved this often.
const LEAST_MOVES: u32 = 4;

fn a_slot_moves_under_a_hundred_clients(plain: &Options) {
    move_under_load(plain, |cluster, slot, places| {
        // moving a slot with few keys takes some milliseconds
        cluster.move_slot(slot, places, || thread::sleep(Duration::from_millis(20)));
    });
}

fn a_slot_moves_under_a_hundred_clients_at_once(plain: &Options) {
    move_under_load(plain, Cluster::move_slot_atomically);
}

/// Moves a slot from primary to primary while many clients compete for its keys.
fn move_under_load(plain: &Options, move_slot: fn(&Cluster, u16, [usize; 2])) {
    let _turn = turn::take();
    let cluster = Cluster::start(plain);
    let clients: Vec<_> = (0..CLIENTS).map(|_| client_of(&cluster[..1])).collect();
    let slot = slot_of(&cluster[0], &key(0));
    let history = History::new();
    let stop = AtomicBool::new(false);
    let seconds = env::var("QUORLOCK_CHAOS_SECONDS").map_or(SECONDS, |text| text.parse().unwrap());
    let moves = thread::scope(|scope| {
        let working = scope.spawn(|| {
            let visits = clients.iter().enumerate().map(|(number, client)| {
                let key = key(number % CONTENDED_KEYS);
                let (history, stop) = (&history, &stop);
                async move {
                    while !stop.load(Ordering::Relaxed) {
                        visit(client, &key, number, history).await;
                    }
                }
            });
            let executor = smol::LocalExecutor::new();
            let tasks: Vec<_> = visits.map(|visits| executor.spawn(visits)).collect();
            smol::block_on(executor.run(async {
                for task in tasks {
                    task.await;
                }
            }));
        });
        let end = Instant::now() + Duration::from_secs(seconds);
        let mut moves = 0;
        let mut at = home_of(slot);
        while Instant::now() < end || moves < LEAST_MOVES {
            let next = (at + 1) % PRIMARIES;
            move_slot(&cluster, slot, [at, next]);
            at = next;
            moves += 1;
            thread::sleep(REST);
        }
        stop.store(true, Ordering::Relaxed);
        working.join().unwrap();
        moves
    });
    println!("{} holds, and {moves} moves of the slot", history.len());
    assert!(history.len() > CLIENTS, "{} tenures", history.len());
    history.assert_exclusive();
    history.assert_rising_tokens();
}

/// Acquires and releases the lock once. Any error fails the test.
async fn visit(client: &Client, key: &str, number: usize, history: &History) {
    let lock = client.lock(key).ttl(Duration::from_secs(20));
    let guard = lock.acquire_within(PATIENCE).await.unwrap();
    let until = guard.valid_until();
    let hold = history.acquired(key, &format!("client {number}"), Instant::now(), until);
    history.fenced(hold, guard.token().unwrap());
    smol::future::yield_now().await;
    history.ended(hold, Instant::now());
    let release = guard.release().await;
    assert_eq!(release.verdict, Verdict::Verified, "{release}");
}

/// A client acquires a lock before its slot moves, extends it during and after the move, and releases it after the move.
fn a_lock_moves_with_its_slot(plain: &Options) {
    let _turn = turn::take();
    let cluster = Cluster::start(plain);
    let client = client_of(&cluster[1..2]);
    let slot = slot_of(&cluster[0], &key(0));
    let from = home_of(slot);
    let to = (from + 1) % PRIMARIES;
    let lease = Duration::from_secs(20);
    smol::block_on(async {
        let lock = client.lock(key(0)).ttl(lease).auto_extend(false);
        let guard = lock.acquire_within(PATIENCE).await.unwrap();
        assert!(
            guard
                .grant()
                .nodes
                .contains(&cluster[from].address().to_string())
        );
        cluster.move_slot(slot, [from, to], || {
            smol::block_on(guard.extend(lease)).unwrap();
        });
        guard.extend(lease).await.unwrap();
        let rival = client_of(&cluster[2..3]);
        let refused = rival.lock(key(0)).try_acquire().await.unwrap_err();
        let problems = &refused.refusal().unwrap().problems;
        assert_eq!(
            problems[0].0,
            cluster[to].address().to_string(),
            "{refused}"
        );
        let release = guard.release().await;
        assert_eq!(release.verdict, Verdict::Verified, "{release}");
        let guard = rival.lock(key(0)).try_acquire().await.unwrap();
        guard.release().await;
    });
}

/// The node that gives a slot away refuses a key that a script has just deleted. So the mark must replace the lock in place.
fn a_job_is_marked_while_its_slot_moves(plain: &Options) {
    let _turn = turn::take();
    let cluster = Cluster::start(plain);
    let client = client_of(&cluster[..1]);
    let slot = slot_of(&cluster[0], &key(0));
    let from = home_of(slot);
    let guard = smol::block_on(client.lock(key(0)).acquire_within(PATIENCE)).unwrap();
    cluster.move_slot(slot, [from, (from + 1) % PRIMARIES], || {
        let release = smol::block_on(guard.finish(PATIENCE));
        assert_eq!(release.verdict, Verdict::Verified, "{release}");
        assert_eq!(keys(&cluster[from]), [key(0)]);
    });
    let holder = smol::block_on(client.inspect(key(0))).unwrap().holder;
    assert_matches!(holder, Holder::Done(_));
}

/// A fair lock, a lock of two keys and the mark of a job move in one step. The waiters keep their order.
fn holders_and_waiters_follow_a_slot(plain: &Options) {
    let _turn = turn::take();
    let cluster = Cluster::start(plain);
    let [holder, first, second] = [(); 3].map(|()| client_of(&cluster[..1]));
    let slot = slot_of(&cluster[0], &key(0));
    let from = home_of(slot);
    let take = |request: Request| smol::block_on(request.ttl(LEASE).acquire_within(PATIENCE));
    let in_turn = |client: &Client| take(client.lock(key(0)).fairness(Fairness::QUEUE)).unwrap();
    let fair = in_turn(&holder);
    let pair = take(holder.lock_all([key(1), key(2)])).unwrap();
    smol::block_on(take(holder.lock(key(3))).unwrap().finish(PATIENCE));
    thread::scope(|scope| {
        let waiters = [&first, &second].map(|client| {
            let waiter = scope.spawn(|| in_turn(client).token());
            thread::sleep(SETTLED);
            waiter
        });
        cluster.move_slot_atomically(slot, [from, (from + 1) % PRIMARIES]);
        let mut tokens = vec![fair.token()];
        for guard in [pair, fair] {
            smol::block_on(guard.extend(LEASE)).unwrap();
            let release = smol::block_on(guard.release());
            assert_eq!(release.verdict, Verdict::Verified, "{release}");
        }
        let released = Instant::now();
        tokens.extend(waiters.map(|waiter| waiter.join().unwrap()));
        assert!(released.elapsed() < SOON, "{:?}", released.elapsed());
        assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
    });
    let job = smol::block_on(holder.inspect(key(3))).unwrap().holder;
    assert_matches!(job, Holder::Done(_));
}

/// Keys of one slot.
fn key(number: usize) -> String {
    format!("{{job}} {number}")
}

// --- Failovers ---

const KEY: &str = "job";

/// A primary that is silent for this long is replaced.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// Longer than a failover.
const LEASE: Duration = Duration::from_secs(25);

/// The key's primary and its replica.
fn home(cluster: &Cluster) -> [usize; 2] {
    let primary = home_of(slot_of(&cluster[0], KEY));
    [primary, primary + PRIMARIES]
}

async fn hold(client: &Client) -> Guard {
    let lock = client.lock(KEY).ttl(LEASE).auto_extend(false);
    lock.acquire_within(PATIENCE).await.unwrap()
}

fn a_replica_that_has_caught_up_keeps_the_lock(plain: &Options) {
    let _turn = turn::take();
    let cluster = Cluster::start_with_timeout(plain, NODE_TIMEOUT);
    let [primary, replica] = home(&cluster);
    let client = client_of(&cluster[..]);
    let rival = client_of(&cluster[..]);
    smol::block_on(async {
        let guard = hold(&client).await;
        let heard = Connection::to(&cluster[primary]).call(&["WAIT", "1", "5000"]);
        assert_eq!(heard.bytes(), b":1\r\n");
        cluster[primary].kill();
        cluster.await_promotion(replica);
        assert_eq!(keys(&cluster[replica]), [KEY]);
        let waiting = rival.lock(KEY).acquire_within(PATIENCE);
        let holding = async {
            let mut watch = client.watch_nodes();
            while guard.extend(LEASE).await.is_err() {
                assert!(guard.is_held(), "no extension after the failover");
                watch.changed().await.unwrap();
            }
            guard.release().await
        };
        let (release, waited) = smol::future::zip(holding, waiting).await;
        assert_eq!(release.verdict, Verdict::Verified, "{release}");
        let name = cluster[replica].address().to_string();
        assert!(waited.unwrap().grant().nodes.contains(&name));
    });
}

/// The replica receives nothing while a client acquires the lock. Then it replaces the primary, and another client asks for the
/// lock.
fn lag_and_fail_over(plain: &Options, replication: Option<Replication>) -> History {
    let _turn = turn::take();
    let cluster = Cluster::start_with_timeout(plain, NODE_TIMEOUT);
    let [primary, replica] = home(&cluster);
    let urls = cluster.iter().map(Server::url);
    let builder = builder().cluster(urls).unwrap();
    let client = built(match replication {
        Some(replication) => builder.replicas(replication),
        None => builder,
    });
    let rival = client_of(&cluster[..]);
    let history = History::new();
    let record = |holder, guard: &Guard| {
        history.acquired(KEY, holder, Instant::now(), guard.valid_until());
    };
    smol::block_on(async {
        // the client must connect before `silence`, which refuses new connections
        hold(&client).await.release().await;
        cluster.silence(primary);
        let lock = client.lock(KEY).ttl(LEASE).auto_extend(false);
        let held = lock.try_acquire().await;
        match &held {
            Ok(guard) => record("client", guard),
            Err(error) => {
                let problems = &error.refusal().expect("answers").problems;
                let short = Problem::TooFewReplicas {
                    fsync: false,
                    got: 0,
                    wanted: 1,
                };
                assert_eq!(problems.first().expect("a problem").1, short, "{error}");
            }
        }
        cluster[primary].kill();
        cluster.await_promotion(replica);
        record(
            "rival",
            &rival.lock(KEY).acquire_within(PATIENCE).await.unwrap(),
        );
    });
    history
}

/// Without `WAIT`, only the primary has the lock, and two clients hold it after the failover.
fn a_replica_that_lags_loses_the_lock(plain: &Options) {
    assert_eq!(lag_and_fail_over(plain, None).overlaps().len(), 1);
}

/// With `WAIT`, only one client holds it.
fn a_lock_that_its_replica_confirmed_is_not_lost(plain: &Options) {
    let history = lag_and_fail_over(plain, Some(Replication::new(1)));
    history.assert_exclusive();
    assert_eq!(history.len(), 1);
}

/// The replica of the old node takes over while a slot moves. On Redis, two clients then hold the lock in spite of `WAIT`.
fn only_a_replica_of_valkey_knows_that_a_key_has_moved(plain: &Options) {
    let _turn = turn::take();
    let cluster = Cluster::start(plain);
    let [primary, replica] = home(&cluster);
    let confirmed = || {
        let builder = builder().cluster([cluster[0].url()]).unwrap();
        built(builder.replicas(Replication::new(1)))
    };
    let holder = confirmed();
    let guard = held(&holder);
    let slot = slot_of(&cluster[0], KEY);
    let places = [primary, (primary + 1) % PRIMARIES];
    cluster.begin_move(slot, places);
    cluster.move_keys(slot, places);
    cluster.fail_over(replica);
    let rival = confirmed();
    let second = smol::block_on(rival.lock(KEY).acquire_within(SOON));
    assert!(guard.is_held());
    assert_eq!(second.is_err(), cluster[replica].is_valkey(), "{second:?}");
}

// --- Waiters ---

/// What a busy machine may add. It is far shorter than the lease.
const SOON: Duration = Duration::from_secs(5);

/// By this time a waiter has subscribed and has been refused again.
const SETTLED: Duration = Duration::from_millis(300);

/// One client releases the lock while another one waits. The waiter must get it within `limit`, and releases it too.
fn hand_over(cluster: &Cluster, limit: Duration) {
    let [holder, waiter] = [client_of(&cluster[..1]), client_of(&cluster[..1])];
    let guard = held(&holder);
    thread::scope(|scope| {
        let waiting = scope.spawn(|| acquired(&waiter));
        thread::sleep(SETTLED);
        let released = Instant::now();
        assert_eq!(smol::block_on(guard.release()).verdict, Verdict::Verified);
        let guard = waiting.join().unwrap();
        assert!(released.elapsed() < limit, "{:?}", released.elapsed());
        smol::block_on(guard.release());
    });
}

fn a_release_reaches_its_waiter_through_the_node_of_the_slot(plain: &Options) {
    let _turn = turn::take();
    let cluster = Cluster::start(plain);
    hand_over(&cluster, SOON);
    let home = home_of(slot_of(&cluster[0], KEY));
    for (place, primary) in cluster[..PRIMARIES].iter().enumerate() {
        let listened = calls(primary, "ssubscribe");
        let listens = is_told(plain) && place == home;
        assert_eq!(listened, u64::from(listens), "on primary {place}");
        assert_eq!(calls(primary, "publish"), 0, "on primary {place}");
    }
    assert_eq!(calls(&cluster[home], "spublish"), 2);
}

/// The waiter asks again and again, although its server can send messages.
fn a_waiter_needs_no_channels_of_slots(plain: &Options) {
    let _turn = turn::take();
    hand_over(&Cluster::start(plain), Duration::from_secs(1));
}

fn a_waiter_follows_the_slot(plain: &Options) {
    let _turn = turn::take();
    let cluster = Cluster::start(plain);
    let [holder, waiter] = [client_of(&cluster[..1]), client_of(&cluster[..1])];
    let guard = held(&holder);
    let slot = slot_of(&cluster[0], KEY);
    let from = home_of(slot);
    let to = (from + 1) % PRIMARIES;
    thread::scope(|scope| {
        let waiting = scope.spawn(|| acquired(&waiter));
        thread::sleep(SETTLED);
        cluster.move_slot(slot, [from, to], || {});
        let limit = Instant::now() + SOON;
        while is_told(plain) && calls(&cluster[to], "ssubscribe") == 0 {
            assert!(
                Instant::now() < limit,
                "the waiter is still subscribed on the old node"
            );
            thread::sleep(Duration::from_millis(10));
        }
        thread::sleep(SETTLED);
        let released = Instant::now();
        smol::block_on(guard.release());
        let guard = waiting.join().unwrap();
        assert!(released.elapsed() < SOON, "{:?}", released.elapsed());
        smol::block_on(guard.release());
    });
}

/// Each client would lock on the first server that it reaches.
fn servers_that_are_no_cluster_grant_nothing(plain: &Options) {
    let server = Server::start(plain);
    is_refused_as_no_cluster(&server);
    Connection::to(&server).order(&["ACL", "SETUSER", "default", "-cluster"]);
    is_refused_as_no_cluster(&server);
}

fn is_refused_as_no_cluster(server: &Server) {
    let error = smol::block_on(client_of([server]).lock(KEY).try_acquire()).unwrap_err();
    let text = error.to_string();
    assert!(
        text.contains("does not belong to a Redis Cluster"),
        "{text}"
    );
}

fn is_told(plain: &Options) -> bool {
    plain.protocol() == Protocol::Resp3
}

fn held(client: &Client) -> Guard {
    let lock = client.lock(KEY).ttl(LEASE).auto_extend(false);
    smol::block_on(lock.acquire_within(PATIENCE)).unwrap()
}

fn acquired(client: &Client) -> Guard {
    smol::block_on(client.lock(KEY).acquire()).unwrap()
}

#[test]
fn a_new_client_with_one_seed_inspects_keys_of_all_primaries() {
    let _turn = turn::take();
    let cluster = Cluster::start(&Options::new());
    for number in 0..20 {
        let found =
            smol::block_on(client_of(&cluster[..1]).inspect(format!("key-{number}"))).unwrap();
        assert_eq!(found.holder, Holder::Free, "{found:?}");
    }
}

/// The bad seed refuses the client before the good one has named the primaries.
#[test]
fn a_cluster_gets_ready_although_one_seed_refuses_the_client() {
    let _turn = turn::take();
    let cluster = Cluster::start(&Options::new());
    let former_member = Server::start(&Options::new().with_password("another one"));
    let ready = |seeds: &[&Server]| {
        let builder = quorlock_smol::builder().restart_check(RestartCheck::Off);
        let client = built(
            builder
                .cluster(seeds.iter().map(|it| it.address().to_string()))
                .unwrap(),
        );
        smol::block_on(client.ready(PATIENCE))
    };
    for _ in 0..10 {
        ready(&[&former_member, &cluster[0]]).unwrap();
        ready(&[&cluster[0], &cluster[1], &former_member]).unwrap();
    }
    let began = Instant::now();
    ready(&[&former_member]).unwrap_err();
    assert!(began.elapsed() < PATIENCE / 2, "waiting can't help");
}

#[test]
fn a_single_try_does_not_need_the_vote_of_its_seed() {
    let _turn = turn::take();
    let cluster = Cluster::start(&Options::new());
    let through = |seed: &Server| {
        let builder = quorlock_smol::builder().max_ttl(Ttl::from_millis(3_000));
        built(builder.cluster([seed.url()]).unwrap())
    };
    smol::block_on(through(&cluster[0]).ready(PATIENCE)).unwrap();
    // the uptime of a server has whole seconds, so the next client may count one second less
    thread::sleep(Duration::from_secs(1));
    cluster[PRIMARIES].restart();
    let _guard = smol::block_on(through(&cluster[PRIMARIES]).lock("key").try_acquire()).unwrap();
}
