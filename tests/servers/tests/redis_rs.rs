//! Runs the conformance suite over connections of redis-rs. All clients of a test share one connection to each server.
#![allow(clippy::unwrap_used, missing_docs, reason = "tests")]

use core::assert_matches;
use core::cell::Cell;
use core::future::poll_fn;
use core::net::SocketAddr;
use core::panic::AssertUnwindSafe;
use core::pin::Pin;
use core::slice;
use core::sync::atomic::{AtomicBool, Ordering};
use core::time::Duration;
use std::collections::HashMap;
use std::io;
use std::panic::catch_unwind;
use std::process;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Instant;

use futures_lite::future::block_on;
use quorlock_redis::{
    AcquireError, Builder, Client, Guard, LostCause, Replication, RestartCheck, Runtime,
    SharedConnection, Stream, Task, Timer, Timing, TokioRuntime, Verdict,
};
use quorlock_tests::conformance;
use quorlock_tests::conformance::{Adapter, Background, wait_for_releases, wait_until};
use quorlock_tests::connection::Connection;
use quorlock_tests::servers::{Options, Server, calls};
use redis::aio::{ConnectionLike, ConnectionManager, ConnectionManagerConfig};
use redis::{Cmd, Pipeline, RedisFuture, Value};

// The other cases need the client's own connection, because redis-rs connects, logs in, reads and closes by itself, and passes on
// no messages about free locks: `a_flood_is_cut_off_and_the_others_go_on`, `last_handle_ends_the_task`,
// `ready_names_the_nodes_that_do_not_vote`, `replies_are_read_when_the_reactor_stood_still`,
// `replies_are_read_when_the_runtime_stood_still`, `server_is_full`, `unix_socket`, `waiter_is_told_of_a_release`, `wrong_password`.
conformance!(shared, Shared, {
    a_grant_needs_the_replica
    a_part_lost_during_the_acquisition_is_not_held
    a_shard_that_is_down_does_not_delay_the_others
    a_shard_that_is_down_keeps_nothing_of_the_others
    a_silent_address_is_skipped
    a_slot_moves_without_errors
    a_suspend_counts_as_waiting_time
    a_suspended_host_does_not_run_a_job_again
    a_ticket_that_is_delivered_twice_is_adopted_once
    a_ticket_that_is_lost_ends_with_the_lease
    a_loss_during_the_last_step_is_reported
    run_returns_after_the_release
    cancelled_acquire_leaves_no_key
    cancelled_over_several_shards
    close_reports_a_slow_node
    close_waits_for_a_node_that_comes_back
    crossed_keys_of_two_shards
    crowd_on_distinct_keys
    crowd_on_the_same_keys
    dropped_guard_releases
    dropped_runtime
    flood_does_not_stop_the_clock
    half_open_peer
    keys_of_several_slots
    invalid_keys_are_refused
    lost_in_time_without_the_driver
    no_request_is_overlooked
    one_byte_at_a_time
    losing_one_part_loses_the_whole_lock
    pairs_of_keys_on_one_group
    pairs_of_keys_over_three_shards
    reads_go_on_behind_a_blocked_write
    ready_tells_of_a_quarantine_at_once
    reconnects
    refused_connection
    replies_are_read_before_time_is_up
    suspend_ends_the_lease
    the_sentinels_are_followed
    errors_quote_the_server
    waiter_subscribes_again_on_a_new_connection
    waiters_of_all_clients_are_served_in_order
    waiters_of_one_client_take_turns
    work_runs_without_a_guard
});

struct Shared;

impl Adapter for Shared {
    fn start(&self) -> Box<dyn Background> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(2).enable_all().build().unwrap();
        let inner = TokioRuntime::with_handle(runtime.handle().clone());
        let connections = Mutex::default();
        Box::new(Running(
            runtime,
            Arc::new(Connections { inner, connections }),
        ))
    }
}

struct Running(tokio::runtime::Runtime, Arc<Connections>);

impl Background for Running {
    fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::clone(&self.1) as _
    }

    fn stop(self: Box<Self>) {
        drop(self.0);
    }
}

struct Connections {
    inner: TokioRuntime,
    connections: Mutex<HashMap<SocketAddr, SharedConnection<ConnectionManager>>>,
}

impl core::fmt::Debug for Connections {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("Connections")
    }
}

#[async_trait::async_trait]
impl Runtime for Connections {
    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        self.inner.resolve(host, port).await
    }

    async fn connect_tcp(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        if let Some(known) = self.connections.lock().unwrap().get(&address) {
            return Ok(known.stream());
        }
        let client = redis::Client::open(format!("redis://{address}")).unwrap();
        // in `one_byte_at_a_time`, the answer to the handshake takes five seconds or more
        let patience = Some(Duration::from_secs(30));
        let config = ConnectionManagerConfig::new().set_response_timeout(patience);
        let connection = ConnectionManager::new_with_config(client, config).await;
        let shared = SharedConnection::new(connection.map_err(io::Error::other)?);
        let mut connections = self.connections.lock().unwrap();
        Ok(connections.entry(address).or_insert(shared).stream())
    }

    fn spawn(&self, task: Task) {
        self.inner.spawn(task);
    }

    fn timer(&self, at: Instant) -> Pin<Box<dyn Timer>> {
        self.inner.timer(at)
    }
}

/// The example from the documentation of the package. The connection has logged in and selected its database, so these parts of
/// its URL are no work for the lock.
#[test]
fn five_lines_give_a_lock() {
    let server = Server::start_aged(&Options::new(), Duration::from_hours(1));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let name = format!("redis://default:any@{}/5", server.address());
        let client = redis::Client::open(&*name).unwrap();
        let connection = client.get_connection_manager().await.unwrap();
        let client = quorlock_redis::builder([(name, connection)])
            .unwrap()
            .build()
            .unwrap();
        let guard = client
            .lock("k")
            .acquire_within(Duration::from_secs(1))
            .await
            .unwrap();
        assert_eq!(guard.release().await.verdict, Verdict::Verified);
    });
}

/// redis-rs connects again by itself, and the program may be the first to notice that the server was gone.
async fn restart_behind_a_shared_connection(protocol: &str) {
    let server = Server::start_aged(&Options::new(), Duration::from_hours(1));
    let client = redis::Client::open(format!("{}?protocol={protocol}", server.url())).unwrap();
    let mut connection = client.get_connection_manager().await.unwrap();
    let nodes = [(server.address().to_string(), connection.clone())];
    let client = quorlock_redis::builder(nodes).unwrap().build().unwrap();
    client.ready(Duration::from_secs(5)).await.unwrap();
    server.restart_empty();
    while redis::cmd("PING")
        .exec_async(&mut connection)
        .await
        .is_err()
    {}
    let error = client.lock("k").try_acquire().await.unwrap_err();
    assert_matches!(error, AcquireError::Unreachable { .. }, "{error}");
}

#[test]
fn a_restart_behind_a_shared_connection_costs_the_vote() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for protocol in ["resp2", "resp3"] {
        runtime.block_on(restart_behind_a_shared_connection(protocol));
    }
}

/// The crate's docs advise this. Without the pings, the release would be the first to notice the restart, and report no loss.
#[test]
fn pings_show_a_restart_before_the_release_does() {
    let server = Server::start_aged(&Options::new(), Duration::from_hours(1));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = redis::Client::open(server.url()).unwrap();
        let nodes = [("node", client.get_connection_manager().await.unwrap())];
        let timing = Timing {
            ping_after: Duration::from_millis(100),
            ..Timing::default()
        };
        let builder = quorlock_redis::builder(nodes).unwrap().timing(timing);
        let client = builder.build().unwrap();
        let guard = client.lock("k").acquire().await.unwrap();
        server.restart_empty();
        // the first renewal is due after 3.3 s
        let lost = tokio::time::timeout(Duration::from_secs(2), guard.lost()).await;
        assert_eq!(lost.unwrap().cause, LostCause::KeyMissing);
    });
}

/// Runs blocking work in a task of the connection's runtime. The other workers of that runtime are free.
fn block_a_task(work: fn(&Client)) {
    let server = Server::start_aged(&Options::new(), Duration::from_hours(1));
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(3).enable_all().build().unwrap();
    let redis = redis::Client::open(server.url()).unwrap();
    let connection = runtime.block_on(redis.get_connection_manager()).unwrap();
    let client = quorlock_redis::builder([("node", connection)])
        .unwrap()
        .build()
        .unwrap();
    let task = runtime.spawn(async move { work(&client) });
    wait_until("the end of the work", || {
        // makes another worker poll the sockets
        runtime.spawn(async {});
        task.is_finished()
    });
    runtime.block_on(task).unwrap();
}

/// If the blocked task woke the task of the connection, tokio would keep that one for the same worker.
#[test]
fn a_task_that_drops_a_guard_and_then_blocks_keeps_its_other_lock() {
    block_a_task(|client| {
        let lease = Duration::from_millis(1_500);
        let acquire = |key| block_on(client.lock(key).ttl(lease).acquire());
        let [kept, dropped] = thread::scope(|scope| {
            let guards = scope.spawn(|| ["a", "b"].map(|key| acquire(key).unwrap()));
            guards.join().unwrap()
        });
        // until the client's task sleeps
        thread::sleep(Duration::from_millis(50));
        drop(dropped);
        thread::sleep(lease);
        assert!(kept.is_held());
    });
}

/// tokio gives a task a budget of 128 operations until it yields.
#[test]
fn a_task_that_never_yields_gets_many_locks() {
    block_a_task(|client| {
        for _ in 0..200 {
            let guard = block_on(client.lock("key").try_acquire()).unwrap();
            assert_eq!(block_on(guard.release()).verdict, Verdict::Verified);
        }
    });
}

#[test]
fn a_user_who_may_not_ping_gets_a_lock() {
    let server = Server::start_aged(&Options::new(), Duration::from_hours(1));
    Connection::to(&server).call(&["ACL", "SETUSER", "default", "-ping"]);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = redis::Client::open(server.url()).unwrap();
        let mut connection = client.get_connection_manager().await.unwrap();
        let refused = redis::cmd("PING").exec_async(&mut connection).await;
        assert_eq!(refused.unwrap_err().code(), Some("NOPERM"));
        let builder = quorlock_redis::builder([("node", connection)]).unwrap();
        let request = builder.build().unwrap().lock("k");
        drop(
            request
                .acquire_within(Duration::from_secs(5))
                .await
                .unwrap(),
        );
    });
}

/// When a thread ends, tokio's own thread-local values may be destroyed before the guard.
#[test]
fn a_guard_may_live_in_a_thread_local_value() {
    thread_local!(static HELD: Cell<Option<Guard>> = const { Cell::new(None) });
    let server = Server::start_aged(&Options::new(), Duration::from_hours(1));
    let tokio = tokio::runtime::Runtime::new().unwrap();
    let client = redis::Client::open(server.url()).unwrap();
    let connection = tokio.block_on(client.get_connection_manager()).unwrap();
    let builder = quorlock_redis::builder([("node", connection)]).unwrap();
    let client = builder.build().unwrap();
    let request = client.lock("key");
    let hold = move || {
        // values are destroyed in the reverse order of their first use
        HELD.take();
        HELD.set(tokio.block_on(request.acquire()).ok());
    };
    thread::spawn(hold).join().unwrap();
    wait_for_releases(slice::from_ref(&server));
    assert_eq!(client.metrics().acquired, 1);
}

/// A lazy connection has not reached its server yet, so the first command shows that the server is down.
#[test]
fn a_server_that_is_down_is_not_taken_for_one_with_tls() {
    let server = Server::start(&Options::new());
    server.kill();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let config = ConnectionManagerConfig::new().set_number_of_retries(0);
        let client = redis::Client::open(server.url()).unwrap();
        let nodes = [("node", client.get_connection_manager_lazy(config).unwrap())];
        let client = quorlock_redis::builder(nodes).unwrap().build().unwrap();
        let error = client.ready(Duration::from_secs(1)).await.unwrap_err();
        let error = error.to_string();
        assert!(
            error.contains("refused") && !error.contains("TLS"),
            "{error}"
        );
    });
}

/// A command of the lock is the first to notice that the server is gone, so redis-rs connects again in a runtime of quorlock.
async fn drop_the_client_while_the_server_is_down() {
    let server = Server::start(&Options::new());
    let client = redis::Client::open(server.url()).unwrap();
    let mut connection = client.get_connection_manager().await.unwrap();
    let nodes = [(server.address().to_string(), connection.clone())];
    server.kill();
    let client = quorlock_redis::builder(nodes).unwrap().build().unwrap();
    client.ready(Duration::from_millis(300)).await.unwrap_err();
    client.close(Duration::ZERO).await;
    drop(client);
    server.restart();
    for _ in 0..100 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        if redis::cmd("PING").exec_async(&mut connection).await.is_ok() {
            return;
        }
    }
    unreachable!("the program has no connection");
}

#[test]
fn the_connection_of_the_program_outlives_the_client() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(drop_the_client_while_the_server_is_down());
}

/// The settings are those of the crate's docs. With the default number of retries, redis-rs would keep the refusal.
#[test]
fn the_advised_settings_outlast_a_change_of_the_password() {
    let server = Server::start_aged(&Options::new(), Duration::from_hours(1));
    let mut admin = Connection::to(&server);
    admin.call(&["ACL", "SETUSER", "app", "on", ">word", "~*", "&*", "+@all"]);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let config = ConnectionManagerConfig::new()
            .set_max_delay(Duration::from_millis(250))
            .set_number_of_retries(100);
        let redis = redis::Client::open(format!("redis://app:word@{}", server.address())).unwrap();
        let connection = redis.get_connection_manager_with_config(config).await;
        let builder = quorlock_redis::builder([("node", connection.unwrap())]).unwrap();
        let request = builder.build().unwrap().lock("k");
        admin.call(&["ACL", "SETUSER", "app", "<word"]);
        admin.call(&["CLIENT", "KILL", "USER", "app"]);
        let refused = request.clone().acquire_within(Duration::from_secs(4)).await;
        refused.unwrap_err();
        admin.call(&["ACL", "SETUSER", "app", ">word"]);
        let guard = request.acquire_within(Duration::from_secs(10)).await;
        drop(guard.unwrap());
    });
}

/// redis-rs keeps the refusal, so a waiter would wait in vain.
#[test]
fn a_wrong_password_or_database_ends_the_wait() {
    let options = Options::new().with_line("requirepass right");
    let server = Server::start(&options);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let urls = [(":wrong@", 0), ("", 0), (":right@", 99)].map(|(login, db)| {
            [2, 3].map(|it| format!("redis://{login}{}/{db}?protocol={it}", server.address()))
        });
        for url in urls.as_flattened() {
            let config = ConnectionManagerConfig::new().set_number_of_retries(0);
            let redis = redis::Client::open(url.as_str()).unwrap();
            let connection = redis.get_connection_manager_lazy(config).unwrap();
            let builder = quorlock_redis::builder([("node", connection)]).unwrap();
            let request = builder.build().unwrap().lock("k");
            let error = request.acquire_within(Duration::from_secs(3)).await;
            let error = error.unwrap_err();
            let is_rejected = matches!(error, AcquireError::Rejected { .. });
            assert!(is_rejected, "{url}: {error}");
            assert_eq!(url.contains("/99"), error.to_string().contains("DB index"));
        }
    });
}

/// Runs `work` in a fork of this process, and says whether it has returned true.
fn in_forked_child(work: impl FnOnce() -> bool) -> bool {
    let fork::Fork::Parent(child) = fork::fork().unwrap() else {
        // a panic must not continue the tests in the child
        let succeeded = catch_unwind(AssertUnwindSafe(work)).unwrap_or(false);
        process::exit(i32::from(!succeeded));
    };
    fork::waitpid(child).unwrap() == 0
}

/// smol and redis-rs need a thread that `fork` does not copy. Without the error, the child would hang.
#[test]
fn a_forked_child_gets_a_lock_with_tokio_and_an_error_with_the_other_adapters() {
    let server = Server::start_aged(&Options::new(), Duration::from_hours(1));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let redis = redis::Client::open(server.url()).unwrap();
    let connection = runtime.block_on(redis.get_connection_manager()).unwrap();
    let tokio = || quorlock_tokio::builder().nodes([server.url()]).unwrap();
    let smol = || quorlock_smol::builder().nodes([server.url()]).unwrap();
    let shared = || quorlock_redis::builder([("node", connection.clone())]).unwrap();
    let gets_lock = |builder: Builder| {
        let request = builder.build().unwrap().lock("k");
        let guard = block_on(request.acquire_within(Duration::from_secs(10))).unwrap();
        block_on(guard.release()).verdict == Verdict::Verified
    };
    assert!([tokio(), smol(), shared()].into_iter().all(gets_lock));

    assert!(in_forked_child(|| gets_lock(tokio())));
    for builder in [smol(), shared()] {
        let error = || builder.build().unwrap_err().to_string();
        assert!(in_forked_child(|| error().contains("fork earlier")));
    }
}

/// A connection that blocks the runtime in which it is used, as big replies for the program do after redis-rs has connected again.
#[derive(Clone)]
struct Hogging(ConnectionManager, Arc<AtomicBool>);

impl ConnectionLike for Hogging {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        self.0.req_packed_command(command)
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        if self.1.swap(false, Ordering::Relaxed) {
            tokio::spawn(async { thread::sleep(Duration::from_secs(3)) });
        }
        self.0.req_packed_commands(pipeline, offset, count)
    }

    fn get_db(&self) -> i64 {
        self.0.get_db()
    }
}

#[test]
fn work_of_redis_rs_does_not_delay_the_report_of_a_loss() {
    let server = Server::start_aged(&Options::new(), Duration::from_hours(1));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = redis::Client::open(server.url()).unwrap();
        let hogs = Arc::new(AtomicBool::new(false));
        let connection = Hogging(
            client.get_connection_manager().await.unwrap(),
            Arc::clone(&hogs),
        );
        let client = quorlock_redis::builder([(server.url(), connection)])
            .unwrap()
            .build()
            .unwrap();
        let guard = client
            .lock("k")
            .ttl(Duration::from_secs(1))
            .acquire()
            .await
            .unwrap();
        server.pause();
        hogs.store(true, Ordering::Relaxed);
        guard.lost().await;
        assert!(!hogs.load(Ordering::Relaxed));
        assert!(guard.valid_until().elapsed() < Duration::from_secs(1));
    });
}

/// A connection whose first request is delayed, as if the queue of redis-rs were full.
#[derive(Clone)]
struct Crowded(ConnectionManager, Arc<AtomicBool>);

impl Crowded {
    async fn wait_for_room(&self) {
        if self.1.swap(false, Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

impl ConnectionLike for Crowded {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        Box::pin(async move {
            self.wait_for_room().await;
            self.0.req_packed_command(command).await
        })
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        commands: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        Box::pin(async move {
            self.wait_for_room().await;
            self.0.req_packed_commands(commands, offset, count).await
        })
    }

    fn get_db(&self) -> i64 {
        0
    }
}

/// Otherwise a release could overtake its acquire, and leave the key for a whole lease.
#[test]
fn commands_keep_their_order_on_a_crowded_connection() {
    let server = Server::start(&Options::new());
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = redis::Client::open(server.url()).unwrap();
        let connection = client.get_connection_manager().await.unwrap();
        let mut stream = SharedConnection::new(Crowded(connection, Arc::new(true.into()))).stream();
        let command = redis::cmd("INCR").arg("counter").get_packed_command();
        for _ in 0..2 {
            poll_fn(|cx| stream.poll_write(cx, &command)).await.unwrap();
        }
        for expected in [b":1\r\n", b":2\r\n"] {
            let mut reply = [0; 4];
            poll_fn(|cx| stream.poll_read(cx, &mut reply))
                .await
                .unwrap();
            assert_eq!(&reply, expected);
        }
    });
}

/// A connection that answers in order, and delays pipelines. A pipeline that has timed out still goes out.
#[derive(Clone)]
struct Slow {
    inner: Arc<tokio::sync::Mutex<ConnectionManager>>,
    /// The delay for a pipeline with these bytes.
    delay: fn(&[u8]) -> Duration,
    time_limit: Duration,
}

impl ConnectionLike for Slow {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        Box::pin(async move { self.inner.lock().await.req_packed_command(command).await })
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        commands: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        let delay = (self.delay)(&commands.get_packed_pipeline());
        let (inner, commands) = (Arc::clone(&self.inner), commands.clone());
        let answers = tokio::spawn(async move {
            let mut inner = inner.lock().await;
            tokio::time::sleep(delay).await;
            inner.req_packed_commands(&commands, offset, count).await
        });
        Box::pin(async {
            let answers = tokio::time::timeout(self.time_limit, answers).await;
            answers.map_err(io::Error::from)?.unwrap()
        })
    }

    fn get_db(&self) -> i64 {
        0
    }
}

/// A probe would use the same connection. Its answer would come between two pipelines, and make the second one look lost.
#[test]
fn a_slow_connection_is_not_replaced() {
    let server = Server::start_aged(&Options::new(), Duration::from_hours(1));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = redis::Client::open(server.url()).unwrap();
        let connection = client.get_connection_manager().await.unwrap();
        let connection = Slow {
            inner: Arc::new(connection.into()),
            delay: |bytes| {
                let is_slow = String::from_utf8_lossy(bytes).contains("\nslow\r");
                Duration::from_millis(if is_slow { 1_200 } else { 0 })
            },
            time_limit: Duration::MAX,
        };
        let builder = quorlock_redis::builder([("node", connection)]).unwrap();
        let client = builder.build().unwrap();
        client.inspect("fast").await.unwrap();
        let loads = calls(&server, "script|load");
        assert!(loads > 0, "a handshake loads the scripts");
        for _ in 0..45 {
            let client = client.clone();
            tokio::spawn(async move { client.inspect("slow").await });
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(calls(&server, "script|load"), loads);
    });
}

/// A full pipeline needs 1.3 s. After its timeout, the client releases all its keys, and these releases fill the next pipeline.
#[test]
fn a_client_recovers_from_a_burst_that_is_too_large_for_its_link() {
    let _turn = quorlock_tests::turn::take();
    let server = Server::start_aged(&Options::new(), Duration::from_hours(1));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = redis::Client::open(server.url()).unwrap();
        let connection = client.get_connection_manager().await.unwrap();
        let connection = Slow {
            inner: Arc::new(connection.into()),
            // 200 KB a second
            delay: |bytes| Duration::from_micros(5) * u32::try_from(bytes.len()).unwrap(),
            // the default of redis-rs
            time_limit: Duration::from_millis(500),
        };
        let builder = quorlock_redis::builder([("node", connection)]).unwrap();
        let client = builder.build().unwrap();
        let ask = |number| {
            let request = client.lock(format!("{number}"));
            tokio::spawn(request.acquire_within(Duration::from_secs(40)))
        };
        let mut held = Vec::new();
        for task in (0..3_000).map(ask).collect::<Vec<_>>() {
            held.push(task.await.unwrap().unwrap());
        }
    });
}

quorlock_tests::on_each_make!(
    newer than Redis 7:
    bursts_of_grants_wait_for_a_replica,
    the_advised_settings_work_with_a_slow_disk,
);

/// If Valkey 9.1 reads a `WAIT` and half of a later command, it stops answering until further bytes arrive (valkey #4531).
fn bursts_of_grants_wait_for_a_replica(plain: &Options) {
    let _turn = quorlock_tests::turn::take();
    let (primary, replica) = (Server::start(plain), Server::start(plain));
    replica.follow(&primary);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = redis::Client::open(primary.url()).unwrap();
        let connection = client.get_connection_manager().await.unwrap();
        let builder = quorlock_redis::builder([("node", connection)]).unwrap();
        let builder = builder.restart_check(RestartCheck::Off);
        let client = builder.replicas(Replication::new(1)).build().unwrap();
        for burst in 0..20 {
            let ask = |number| {
                let request = client.lock(format!("{burst}:{number}"));
                tokio::spawn(request.acquire_within(Duration::from_secs(3)))
            };
            let mut held = Vec::new();
            for task in (0..500).map(ask).collect::<Vec<_>>() {
                held.push(task.await.unwrap().unwrap());
            }
        }
    });
}

/// The settings that `core/docs/replicas.md` advises. A grant takes up to a second, so the default limit of redis-rs is too short.
fn the_advised_settings_work_with_a_slow_disk(plain: &Options) {
    let _turn = quorlock_tests::turn::take();
    let options = plain.clone().with_line("appendonly yes");
    let options = options.with_line("appendfsync everysec");
    let (primary, replica) = (Server::start(&options), Server::start(&options));
    replica.follow(&primary);
    let replication = Replication {
        fsync: true,
        timeout: Duration::from_millis(2_500),
        ..Replication::new(1)
    };
    let patience = replication.longest_delay() + Duration::from_secs(1);
    let config = ConnectionManagerConfig::new().set_response_timeout(Some(patience));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = redis::Client::open(primary.url()).unwrap();
        let connection = client.get_connection_manager_with_config(config).await;
        let builder = quorlock_redis::builder([("node", connection.unwrap())]).unwrap();
        let builder = builder.restart_check(RestartCheck::Off);
        let client = builder.replicas(replication).build().unwrap();
        let guard = client.lock("k").acquire_within(Duration::from_secs(10));
        let guard = guard.await.unwrap();
        guard.extend(Duration::from_secs(10)).await.unwrap();
        assert_eq!(guard.release().await.verdict, Verdict::Verified);
    });
}

#[test]
fn a_timeout_of_redis_rs_names_its_setting() {
    let server = Server::start_aged(&Options::new(), Duration::from_hours(1));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = redis::Client::open(server.url()).unwrap();
        let nodes = [("node", client.get_connection_manager().await.unwrap())];
        let client = quorlock_redis::builder(nodes).unwrap().build().unwrap();
        client.ready(Duration::from_secs(5)).await.unwrap();
        server.pause();
        let lock = client.lock("k").acquire_within(Duration::from_secs(2));
        let error = lock.await.unwrap_err().to_string();
        assert!(error.contains("set_response_timeout"), "{error}");
    });
}
