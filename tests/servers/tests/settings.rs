//! Clients work with settings and deployments that differ a little from the usual ones.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use core::cell::Cell;
use core::future::pending;
use core::net::SocketAddr;
use core::pin::Pin;
use core::slice;
use core::sync::atomic::{AtomicUsize, Ordering};
use core::time::Duration;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Instant;

use futures_lite::future::block_on;
use quorlock_driver::{
    AcquireError, Builder, Credentials, Guard, Limits, Login, RestartCheck, Runtime, Stream, Task,
    Timer, Timing, Tls, Ttl, Warning,
};
use quorlock_tests::certificates::{Certificates, Flaw};
use quorlock_tests::conformance::{wait_for_releases, wait_until};
use quorlock_tests::connection::{Connection, keys};
use quorlock_tests::ports;
use quorlock_tests::proxy::{Cut, Link, Proxy};
use quorlock_tests::servers::{Make, Options, Protocol, Server, run_on};
use quorlock_tokio::TokioRuntime;

const PATIENCE: Duration = Duration::from_secs(30);

fn builder() -> Builder {
    quorlock_tokio::builder().restart_check(RestartCheck::Off)
}

#[test]
fn the_default_lease_is_not_longer_than_max_ttl() {
    let server = Server::start(&Options::new());
    let builder = builder().max_ttl(Ttl::from_millis(5_000));
    let client = builder.nodes([server.url()]).unwrap().build().unwrap();
    let guard = block_on(client.lock("key").acquire_within(PATIENCE)).unwrap();
    assert_eq!(guard.ttl(), Duration::from_secs(5));
}

/// One key is missing, so the reply to the release has a code for each key.
#[test]
fn a_lock_with_the_most_keys_is_renewed_and_released() {
    let server = Server::start(&Options::new());
    let limits = Limits {
        keys: usize::MAX,
        ..Limits::DEFAULT
    };
    let builder = builder().limits(limits).nodes([server.url()]);
    let client = builder.unwrap().build().unwrap();
    let request = client.lock_all((0..4_000).map(|it| format!("key {it}")));
    let mut connection = Connection::to(&server);
    for is_whole in [true, false] {
        let guard = block_on(request.clone().acquire_within(PATIENCE)).unwrap();
        block_on(guard.extend(guard.ttl())).unwrap();
        if !is_whole {
            connection.call(&["DEL", "key 7"]);
        }
        let release = block_on(guard.release());
        assert_eq!(release.lost.is_none(), is_whole, "{release}");
        let left = connection.call(&["EXISTS", "key 0", "key 3999"]);
        assert_eq!(left.value().as_int(), Some(0));
    }
}

#[test]
fn the_name_of_a_client_may_have_spaces() {
    let server = Server::start(&Options::new());
    let builder = builder().client_name("my café");
    let client = builder.nodes([server.url()]).unwrap().build().unwrap();
    block_on(client.ready(PATIENCE)).unwrap();
    let clients = Connection::to(&server).call(&["CLIENT", "LIST"]);
    assert!(clients.value().as_str().unwrap().contains("name=my_caf_@"));
}

/// The task of an idle client sleeps until the quarantine ends.
#[test]
fn an_idle_client_counts_a_quarantine_down() {
    let server = Server::start_young(&Options::new());
    let builder = quorlock_tokio::builder().nodes([server.url()]).unwrap();
    let client = builder.build().unwrap();
    // the quarantine ends after 10 to 11.2 s
    thread::sleep(Duration::from_secs(7));
    block_on(client.ready(Duration::from_secs(7))).unwrap();
}

/// `CLIENT KILL` needs the run id: after a restart, another client may have the id of our old connection.
#[test]
fn a_user_without_info_can_not_end_old_connections() {
    let server =
        Server::start(&Options::new().with_line("user default on nopass ~* &* +@all -info"));
    let client = builder().nodes([server.url()]).unwrap().build().unwrap();
    let nodes = block_on(client.ready(PATIENCE)).unwrap();
    assert_eq!(nodes.first().unwrap().warning, Some(Warning::CannotKill));
    block_on(client.lock("key").run(async {})).unwrap();
}

/// The map of slots names no new node, so no node changes after it.
#[test]
fn a_cluster_with_one_primary_is_ready_at_once() {
    let options = Options::new()
        .with_line("cluster-enabled yes")
        .with_line(format!("cluster-port {}", ports::free()));
    let server = Server::start(&options);
    let client = builder().cluster([server.url()]).unwrap().build().unwrap();
    let began = Instant::now();
    thread::scope(|scope| {
        let ready = scope.spawn(|| block_on(client.ready(PATIENCE)));
        thread::sleep(Duration::from_millis(100));
        Connection::to(&server).add_slots(0..16_384);
        ready.join().unwrap().unwrap();
    });
    assert!(began.elapsed() < PATIENCE / 2);
}

/// A firewall has forgotten the connection to the sentinel, so the client gets no message about the failover.
#[test]
fn a_client_follows_a_failover_that_it_was_not_told_of() {
    let [old, new] = [(); 2].map(|()| Server::start(&Options::new()));
    let sentinel = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis+sentinel://{}/orders", sentinel.local_addr().unwrap());
    let (mut port, new_port) = (old.port(), new.port());
    thread::spawn(move || {
        let mut open = Vec::new();
        for mut stream in sentinel.incoming().map_while(Result::ok).take(100) {
            stream.read_exact(&mut [0]).unwrap();
            let digits = port.to_string().len();
            write!(
                stream,
                "-NOPERM no epoch\r\n*2\r\n$9\r\n127.0.0.1\r\n${digits}\r\n{port}\r\n"
            )
            .unwrap();
            open.push(stream);
            port = new_port;
        }
    });
    let client = builder().nodes([url]).unwrap().build().unwrap();
    let began = Instant::now();
    loop {
        let _guard = block_on(client.lock("key").acquire_within(PATIENCE)).unwrap();
        if keys(&new) == ["key"] {
            break;
        }
        assert!(
            began.elapsed() < PATIENCE,
            "the client still uses the old primary"
        );
        thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn a_request_for_credentials_that_hangs_is_repeated() {
    let server = Server::start(&Options::new().with_password("s3cret"));
    let (calls, (called, call)) = (AtomicUsize::new(0), mpsc::channel());
    let builder = builder().logins(move || {
        let hangs = calls.fetch_add(1, Ordering::Relaxed) == 1;
        called.send(()).ok();
        async move {
            if hangs {
                pending::<()>().await;
            }
            Ok(Login {
                credentials: Credentials {
                    username: None,
                    password: "s3cret".to_owned(),
                },
                renew_after: Some(Duration::ZERO),
            })
        }
    });
    let _client = builder.nodes([server.url()]).unwrap().build().unwrap();
    for _ in 0..3 {
        call.recv_timeout(PATIENCE).unwrap();
    }
}

/// Valkey checks the database of each command, including those with which the handshake tries the permissions of the user.
#[test]
fn a_user_may_be_limited_to_its_database() {
    run_on(Make::Valkey9, Protocol::Resp3, |plain| {
        let server = Server::start(
            &plain
                .clone()
                .with_line("user locks on >word ~* &* +@all db=3"),
        );
        let url = format!("redis://locks:word@{}/3", server.address());
        let client = builder().nodes([url]).unwrap().build().unwrap();
        drop(block_on(client.lock("key").acquire_within(PATIENCE)).unwrap());
        let without = format!("redis://locks:word@{}", server.address());
        let client = builder().nodes([without]).unwrap().build().unwrap();
        let error = block_on(client.lock("key").acquire_within(PATIENCE)).unwrap_err();
        assert!(error.to_string().contains("another database"), "{error}");
    });
}

/// Such a server accepts `SET`, and answers `EVALSHA` with `NOSCRIPT` like any other. But it can't renew a lock or mark a job.
#[test]
fn a_server_without_lua_grants_no_lock() {
    run_on(Make::Valkey9, Protocol::Resp3, |plain| {
        let server = Server::start(&plain.clone().with_line("enable-module-command yes"));
        let new_client = || builder().nodes([server.url()]).unwrap().build().unwrap();
        let connected = new_client();
        let guard = block_on(connected.lock("first").acquire_within(PATIENCE)).unwrap();
        let unloaded = Connection::to(&server).call(&["MODULE", "UNLOAD", "lua"]);
        assert_eq!(unloaded.bytes(), b"+OK\r\n");
        // this shows the client that scripts are gone
        block_on(guard.release());
        for (client, key) in [(connected, "second"), (new_client(), "third")] {
            let error = block_on(client.lock(key).acquire_within(PATIENCE)).unwrap_err();
            assert!(matches!(error, AcquireError::Rejected { .. }), "{error}");
            assert!(error.to_string().contains("load the module lua"), "{error}");
        }
        assert_eq!(keys(&server).len(), 1, "only the first lock has a key");
    });
}

/// A server repeats the arguments of a command that it does not know.
#[test]
fn a_server_without_auth_does_not_show_the_password() {
    let options = Options::new().with_line("rename-command AUTH \"\"");
    let server = Server::start(&options.with_line("rename-command HELLO \"\""));
    let url = format!("redis://:secret@{}", server.address());
    let client = builder().nodes([url]).unwrap().build().unwrap();
    let error = block_on(client.lock("key").acquire_within(PATIENCE)).unwrap_err();
    let text = format!("{error} {error:?}");
    assert!(
        text.contains("'AUTH'") && !text.contains("secret"),
        "{text}"
    );
}

/// The node has every second slot, and a long name. So its map of slots takes 2.6 MB.
#[test]
fn a_large_map_of_slots_is_no_flood() {
    let options = Options::new().with_line("cluster-enabled yes");
    let name = format!("cluster-announce-hostname {}", "n".repeat(250));
    let server = Server::start(&options.with_line(name));
    let slots: Vec<_> = (0..16_384).step_by(2).map(|it| it.to_string()).collect();
    let mut command = vec!["CLUSTER", "ADDSLOTS"];
    command.extend(slots.iter().map(String::as_str));
    Connection::to(&server).call(&command);
    let client = builder().cluster([server.url()]).unwrap().build().unwrap();
    // the key is in slot 3300
    wait_until("the map", || client.voters(b"b").is_some());
}

/// Each lookup takes this long. The name `many` has these addresses.
#[derive(Debug)]
struct Names(TokioRuntime, Duration, Vec<SocketAddr>);

#[async_trait::async_trait]
impl Runtime for Names {
    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        self.timer(self.now() + self.1).await;
        match host {
            "many" => Ok(self.2.clone()),
            _ => self.0.resolve(host, port).await,
        }
    }

    async fn connect_tcp(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        self.0.connect_tcp(address).await
    }

    fn spawn(&self, task: Task) {
        self.0.spawn(task);
    }

    fn timer(&self, at: Instant) -> Pin<Box<dyn Timer>> {
        self.0.timer(at)
    }
}

fn with_names(lookup: Duration, many: &[SocketAddr]) -> Builder {
    let names = Names(
        TokioRuntime::on_own_thread().unwrap(),
        lookup,
        many.to_vec(),
    );
    Builder::new(|| Ok(Arc::new(names))).restart_check(RestartCheck::Off)
}

/// The kernel accepts connections for a frozen server. A single node keeps its address, because other clients may have locks there.
#[test]
fn a_frozen_seed_or_sentinel_does_not_hide_the_other_addresses_of_its_name() {
    let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = Server::start(&Options::new());
    let monitor = format!("sentinel monitor orders 127.0.0.1 {} 1", server.port());
    let sentinel = Server::start_young(&Options::new().into_sentinel().with_line(monitor));
    let options = Options::new().with_line("cluster-enabled yes");
    let seed = Server::start(&options.with_line("cluster-announce-ip 127.0.0.1"));
    Connection::to(&seed).order(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    let builder = |healthy: &Server| {
        let addresses = [frozen.local_addr().unwrap(), healthy.address()];
        with_names(Duration::ZERO, &addresses).timing(Timing {
            connect_timeout: Duration::from_millis(700),
            ..Timing::DEFAULT
        })
    };
    let [single, cluster, watched] = [
        builder(&server).nodes(["many"]),
        builder(&seed).cluster(["many"]),
        builder(&sentinel).nodes(["redis+sentinel://many/orders"]),
    ]
    .map(|builder| builder.unwrap().build().unwrap());
    // the timeout for the connection also ends the question to the frozen sentinel, which would have 4 s
    block_on(watched.ready(Duration::from_secs(3))).unwrap();
    for client in [cluster, watched] {
        drop(block_on(client.lock("key").acquire_within(PATIENCE / 3)).unwrap());
    }
    block_on(single.ready(Duration::from_secs(1))).unwrap_err();
}

/// After a failure, the client sorts the addresses. That must not bring the frozen one to the front again.
#[test]
fn a_frozen_seed_is_tried_once_in_any_order_of_the_addresses() {
    let seed = Server::start(&Options::new().with_line("cluster-enabled yes"));
    for is_reversed in [false, true] {
        let mut proxies = [(); 2].map(|()| Proxy::start(seed.address()));
        proxies.sort_by_key(Proxy::address);
        proxies.rotate_left(is_reversed.into());
        let [frozen, healthy] = &proxies;
        frozen.switch_both(Link::Stall);
        let builder = with_names(Duration::ZERO, &[frozen.address(), healthy.address()]);
        let builder = builder.timing(Timing {
            connect_timeout: Duration::from_millis(700),
            ..Timing::DEFAULT
        });
        let _client = builder.cluster(["many"]).unwrap().build().unwrap();
        wait_until("the healthy address", || healthy.accepted() > 0);
        assert_eq!(frozen.accepted(), 1, "reversed: {is_reversed}");
    }
}

#[test]
fn a_full_seed_does_not_hide_the_other_addresses_of_its_name() {
    let full = Server::start(&Options::new());
    let mut only = Connection::to(&full);
    only.order(&["CONFIG", "SET", "maxclients", "1"]);
    let options = Options::new().with_line("cluster-enabled yes");
    let seed = Server::start(&options.with_line("cluster-announce-ip 127.0.0.1"));
    Connection::to(&seed).order(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    let builder = with_names(Duration::ZERO, &[full.address(), seed.address()]);
    let client = builder.cluster(["many"]).unwrap().build().unwrap();
    drop(block_on(client.lock("key").acquire_within(PATIENCE / 3)).unwrap());
}

/// The next address may be an unreachable IPv6 address, which would cost 250 ms.
#[test]
fn a_client_keeps_the_address_of_a_seed_that_has_ended_the_connection() {
    let seed = Server::start(&Options::new().with_line("cluster-enabled yes"));
    let mut proxies = [(); 2].map(|()| Proxy::start(seed.address()));
    proxies.sort_by_key(Proxy::address);
    let builder = with_names(Duration::ZERO, &proxies.each_ref().map(Proxy::address));
    let client = builder.cluster(["many"]).unwrap().build().unwrap();
    wait_until("the seed", || {
        client.nodes().iter().any(|node| node.problem.is_none())
    });
    proxies[0].cut(Cut::Finish);
    let accepted = || proxies.each_ref().map(Proxy::accepted);
    wait_until("a second connection", || accepted() != [1, 0]);
    assert_eq!(accepted(), [2, 0]);
}

#[test]
fn a_seed_with_a_bad_certificate_does_not_hide_the_other_addresses_of_its_name() {
    let (good, bad) = (
        Certificates::new(None),
        Certificates::new(Some(Flaw::Expired)),
    );
    let mut ports = [ports::free(), ports::free()];
    ports.sort_unstable();
    let options = Options::new().with_binary(Make::Redis7.program().unwrap());
    let _bad = Server::start(&bad.secure(options.clone(), ports[0]));
    let options = options.with_line("cluster-enabled yes");
    let _good = Server::start(&good.secure(options, ports[1]));
    let tls = Tls::new().ca_file(good.path("ca.pem")).unwrap();
    let tls = tls.identity_files(good.path("client.pem"), good.path("client.key"));
    let addresses = ports.map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let builder = with_names(Duration::ZERO, &addresses).cluster(["rediss://many"]);
    let tls = tls.unwrap().server_name("127.0.0.1").unwrap();
    let client = builder.unwrap().tls(tls).build().unwrap();
    wait_until("the good seed", || {
        client.nodes().iter().any(|node| node.problem.is_none())
    });
}

#[test]
fn a_sentinel_that_knows_no_primary_does_not_hide_the_other_addresses_of_its_name() {
    let server = Server::start(&Options::new());
    let empty = Options::new().into_sentinel();
    let monitor = format!("sentinel monitor orders 127.0.0.1 {} 1", server.port());
    let sentinels = [empty.clone(), empty.with_line(monitor)].map(|it| Server::start_young(&it));
    let builder = with_names(Duration::ZERO, &sentinels.each_ref().map(Server::address));
    let builder = builder.nodes(["redis+sentinel://many/orders"]).unwrap();
    block_on(builder.build().unwrap().ready(PATIENCE / 3)).unwrap();
}

/// By default, both the client and glibc wait for 5 s.
#[test]
fn a_lookup_may_take_longer_than_an_attempt_to_connect() {
    let server = Server::start(&Options::new());
    let timing = Timing {
        connect_timeout: Duration::from_millis(300),
        ..Timing::DEFAULT
    };
    let builder = with_names(Duration::from_secs(1), &[]);
    let client = builder.timing(timing).nodes([server.url()]).unwrap();
    block_on(client.build().unwrap().ready(PATIENCE / 3)).unwrap();
}

/// A cluster may announce plain ports although the URL is right.
#[test]
fn a_port_that_answers_without_tls_gets_the_advice_for_its_kind_of_node() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("rediss://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        let refuse = |mut it: TcpStream| it.write_all(b"-ERR unknown command\r\n").map(|()| it);
        let _open: Vec<_> = listener.incoming().flatten().take(50).map(refuse).collect();
    });
    for (builder, advice) in [
        (builder().nodes([&url]), "redis+sentinel://"),
        (builder().cluster([&url]), "tls-cluster yes"),
    ] {
        let client = builder.unwrap().build().unwrap();
        let error = block_on(client.lock("k").try_acquire()).unwrap_err();
        let text = error.to_string();
        assert!(
            text.contains("does not speak TLS") && text.contains(advice),
            "{text}"
        );
    }
}

#[test]
fn the_error_names_the_step_in_which_an_attempt_to_connect_has_timed_out() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = listener.local_addr().unwrap();
    let slow_names = with_names(Duration::from_hours(1), &[]);
    let slow_login = builder().logins(pending);
    let timing = Timing {
        connect_timeout: Duration::from_millis(500),
        ..Timing::DEFAULT
    };
    for (builder, url, words) in [
        (slow_names, "redis://orders".to_owned(), "the name server"),
        (slow_login, format!("redis://{silent}"), "no credentials"),
        (builder(), format!("rediss://{silent}"), "TLS handshake"),
        (
            builder(),
            format!("redis+sentinel://{silent}/orders"),
            "too few sentinels",
        ),
        (
            builder(),
            format!("rediss+sentinel://{silent}/orders?sentinel=127.0.0.1:1"),
            "their ports may have no TLS",
        ),
    ] {
        let client = builder
            .timing(timing)
            .nodes([url])
            .unwrap()
            .build()
            .unwrap();
        wait_until(words, || {
            let problem = client.nodes().remove(0).problem;
            problem.is_some_and(|it| it.to_string().contains(words))
        });
    }
}

/// The client waits 4 s for a sentinel, and needs two lookups to reach the primary.
#[test]
fn a_lookup_may_take_longer_than_the_wait_for_a_sentinel() {
    let server = Server::start(&Options::new());
    let monitor = format!("sentinel monitor orders 127.0.0.1 {} 1", server.port());
    let sentinel = Server::start_young(&Options::new().into_sentinel().with_line(monitor));
    let builder = with_names(Duration::from_millis(5_100), &[]);
    let url = format!("redis+sentinel://{}/orders", sentinel.address());
    let client = builder.nodes([url]).unwrap().build().unwrap();
    block_on(client.ready(PATIENCE)).unwrap();
}

/// An eighth of the new lease is more than all of the old one.
#[test]
fn a_long_notice_does_not_cost_a_lock_that_gets_a_longer_lease() {
    let server = Server::start(&Options::new());
    let timing = Timing {
        lost_notice: Duration::from_secs(10),
        ..Timing::DEFAULT
    };
    let builder = builder().max_ttl(Ttl::from_millis(60_000)).timing(timing);
    let client = builder.nodes([server.url()]).unwrap().build().unwrap();
    let lock = client.lock("key").ttl(Duration::from_secs(5));
    let guard = block_on(lock.acquire_within(PATIENCE)).unwrap();
    block_on(guard.extend(Duration::from_mins(1))).unwrap();
    assert!(guard.remaining() > Duration::from_secs(50));
}

/// When a thread ends, tokio's own thread-local values may be destroyed before the guard.
#[test]
fn a_guard_may_live_in_a_thread_local_value() {
    thread_local!(static HELD: Cell<Option<Guard>> = const { Cell::new(None) });
    let server = Server::start(&Options::new());
    let tokio = tokio::runtime::Runtime::new().unwrap();
    let runtime = TokioRuntime::with_handle(tokio.handle().clone());
    let builder = Builder::new(|| Ok(Arc::new(runtime))).restart_check(RestartCheck::Off);
    let client = builder.nodes([server.url()]).unwrap().build().unwrap();
    let holder = client.clone();
    let hold = move || {
        // values are destroyed in the reverse order of their first use
        HELD.take();
        HELD.set(block_on(holder.lock("key").acquire_within(PATIENCE)).ok());
    };
    thread::spawn(hold).join().unwrap();
    wait_for_releases(slice::from_ref(&server));
    assert_eq!(client.metrics().acquired, 1);
}

/// The client's task shares the thread of the program, so it does not see the end of the lease first.
#[test]
fn a_lock_that_expires_while_its_thread_is_blocked_counts_as_lost() {
    let server = Server::start(&Options::new());
    let mut tokio = tokio::runtime::Builder::new_current_thread();
    let tokio = tokio.enable_all().build().unwrap();
    let runtime = TokioRuntime::with_handle(tokio.handle().clone());
    let builder = Builder::new(|| Ok(Arc::new(runtime))).restart_check(RestartCheck::Off);
    let client = builder.nodes([server.url()]).unwrap().build().unwrap();
    let lease = Duration::from_millis(300);
    for (key, lost) in [("released", 1), ("dropped", 2)] {
        let request = client.lock(key).ttl(lease);
        let guard = tokio.block_on(request.acquire_within(PATIENCE)).unwrap();
        thread::sleep(lease);
        if key == "released" {
            tokio.block_on(guard.release());
        } else {
            drop(guard);
        }
        assert_eq!(client.metrics().lost, lost, "{key}");
    }
}
