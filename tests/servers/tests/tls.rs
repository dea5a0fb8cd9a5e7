//! Encrypted connections to nodes, sentinels and a cluster, with client certificates from a private authority.
//!
//! `cargo test --release -p quorlock-tests --test tls cost -- --ignored --nocapture` measures the cost of encryption.
#![allow(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    missing_docs,
    reason = "tests"
)]

use core::net::SocketAddr;
use core::time::Duration;
use std::env;
use std::process::Command;
use std::sync::Arc;
use std::thread;
use tokio::task::coop;

use futures_lite::future::{self, block_on};
use futures_rustls::TlsAcceptor;
use futures_rustls::pki_types::pem::PemObject;
use futures_rustls::pki_types::{CertificateDer, PrivateKeyDer};
use futures_rustls::rustls::crypto::ring;
use futures_rustls::rustls::server::WebPkiClientVerifier;
use futures_rustls::rustls::{HandshakeKind, RootCertStore, ServerConfig};
use quorlock_driver::{Backoff, Builder, Client, Problem, Timing, Tls, Verdict};
use quorlock_tests::certificates::{Certificates, Flaw};
use quorlock_tests::conformance::wait_until;
use quorlock_tests::connection::Connection;
use quorlock_tests::deployment::deployed;
use quorlock_tests::ports;
use quorlock_tests::servers::{Make, Options, Protocol, Server, run_on};
use quorlock_tokio::TokioRuntime;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use rustix::time::{ClockId, clock_gettime};
use smol::io;
use smol::net::{TcpListener, TcpStream};

const SOON: Duration = Duration::from_secs(5);

/// Uses Debian's server, because the one in `QUORLOCK_REDIS_SERVER` may lack TLS.
fn start(options: &Options) -> Server {
    Server::start(&options.clone().with_binary(Make::Redis7.program().unwrap()))
}

fn settings(certificates: &Certificates) -> Tls {
    let read = |name| certificates.read(name);
    let tls = Tls::new().ca(&read("ca.pem")).unwrap();
    tls.identity(&read("client.pem"), &read("client.key"))
        .unwrap()
}

fn build(builder: Builder, url: &str, tls: Tls) -> Client {
    let builder = deployed(builder).nodes([url]).unwrap();
    builder.tls(tls).build().unwrap()
}

fn holds_and_loses(builder: fn() -> Builder) {
    let (certificates, port) = (Certificates::new(None), ports::free());
    let server = start(&certificates.secure(Options::new(), port));
    holds_and_loses_on(&server, port, &certificates, builder);
}

/// The server speaks TLS at `port`.
fn holds_and_loses_on(
    server: &Server,
    port: u16,
    certificates: &Certificates,
    builder: fn() -> Builder,
) {
    let url = format!("rediss://127.0.0.1:{port}");
    let client = build(builder(), &url, settings(certificates));
    block_on(async {
        let lock = client.lock("k").ttl(Duration::from_secs(1));
        let guard = lock.clone().acquire_within(SOON).await.unwrap();
        assert_eq!(guard.run(async { 7 }).await, Ok(7));
        assert_eq!(guard.release().await.verdict, Verdict::Verified);
        let guard = lock.acquire_within(SOON).await.unwrap();
        server.pause();
        let _lost = guard.lost().await;
        assert!(!guard.is_held());
        server.resume();
        let _released = guard.release().await;
        client.close(SOON).await;
    });
}

#[test]
fn tokio_holds_and_loses_a_lock_over_tls() {
    holds_and_loses(quorlock_tokio::builder);
}

#[test]
fn smol_holds_and_loses_a_lock_over_tls() {
    holds_and_loses(quorlock_smol::builder);
}

/// A resumed session would have the former certificate. The server does not trust the new one, which shows that the client sends it.
#[test]
fn each_connection_shows_the_present_certificate() {
    let ([old, new], port) = ([None; 2].map(Certificates::new), ports::free());
    let _server = start(&old.secure(Options::new(), port));
    let tls = Tls::new().ca(&old.read("ca.pem")).unwrap();
    let tls = tls.identity_files(old.path("client.pem"), old.path("client.key"));
    let url = format!("rediss://127.0.0.1:{port}");
    let connect = || {
        build(
            quorlock_tokio::builder(),
            &url,
            tls.as_ref().unwrap().clone(),
        )
    };
    block_on(connect().ready(SOON)).unwrap();
    for file in ["client.pem", "client.key"] {
        std::fs::write(old.path(file), new.read(file)).unwrap();
    }
    block_on(connect().ready(Duration::from_secs(1))).unwrap_err();
}

/// This server hands out a session, and ends each handshake that tries to resume it.
#[test]
fn a_client_connects_again_to_a_server_that_resumes_no_session() {
    let (certificates, port) = (Certificates::new(None), ports::free());
    let options = Options::new()
        .with_line("tls-auth-clients optional")
        .with_line("tls-session-caching no")
        .with_line("tls-protocols TLSv1.2");
    let server = start(&certificates.secure(options, port));
    let tls = Tls::new().ca(&certificates.read("ca.pem")).unwrap();
    let url = format!("rediss://127.0.0.1:{port}");
    let client = build(quorlock_tokio::builder(), &url, tls);
    let guard = block_on(client.lock("k").acquire_within(SOON)).unwrap();
    Connection::to(&server).call(&["CLIENT", "KILL", "TYPE", "normal"]);
    wait_until("a renewal", || block_on(guard.extend(SOON)).is_ok());
}

/// The caller writes the release itself. The bytes must not stay in rustls because tokio does not let that task write.
#[test]
fn a_task_without_budget_still_sends_its_release() {
    let (certificates, port) = (Certificates::new(None), ports::free());
    let server = start(&certificates.secure(Options::new(), port));
    let url = format!("rediss://127.0.0.1:{port}");
    let client = build(quorlock_tokio::builder(), &url, settings(&certificates));
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(async {
        let guard = client.lock("k").acquire_within(SOON).await.unwrap();
        // until the client's task sleeps
        thread::sleep(Duration::from_millis(50));
        while coop::has_budget_remaining() {
            coop::consume_budget().await;
        }
        drop(guard);
        thread::sleep(Duration::from_millis(400));
        let keys = Connection::to(&server).call(&["EXISTS", "k"]);
        assert_eq!(keys.value().as_int(), Some(0));
    });
}

/// The TLS of a server that asks clients for a certificate, and agrees on keys only by X25519.
#[expect(deprecated, reason = "the recommended provider takes minutes to build")]
fn acceptor(certificates: &Certificates) -> TlsAcceptor {
    // do not install the provider, because the client would use it too
    let mut provider = ring::default_provider();
    provider.kx_groups = vec![ring::kx_group::X25519];
    let provider = Arc::new(provider);
    let read = |name| CertificateDer::from_pem_slice(&certificates.read(name)).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(read("ca.pem")).unwrap();
    let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
    let key = PrivateKeyDer::from_pem_slice(&certificates.read("server.key")).unwrap();
    let config = ServerConfig::builder_with_provider(provider);
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = config.with_client_cert_verifier(clients.build().unwrap());
    let config = config.with_single_cert(vec![read("server.pem")], key);
    TlsAcceptor::from(Arc::new(config.unwrap()))
}

/// Servers with OpenSSL 3.6 ask for another key if the first one is not for X25519. That costs a round trip.
#[test]
fn the_first_key_of_the_client_is_for_x25519() {
    let certificates = Certificates::new(None);
    let listener = block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let url = format!("rediss://{}", listener.local_addr().unwrap());
    let _client = build(quorlock_tokio::builder(), &url, settings(&certificates));
    let (stream, _) = block_on(listener.accept()).unwrap();
    let stream = block_on(acceptor(&certificates).accept(stream)).unwrap();
    let (_, session) = stream.get_ref();
    assert_eq!(session.handshake_kind(), Some(HandshakeKind::Full));
}

/// Speaks TLS for a server that does not support it. Returns its port.
fn terminate(certificates: &Certificates, server: SocketAddr) -> u16 {
    let acceptor = acceptor(certificates);
    let listener = smol::block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let port = listener.local_addr().unwrap().port();
    let serve = async move |client| -> io::Result<()> {
        let (read, write) = io::split(acceptor.accept(client).await?);
        let server = TcpStream::connect(server).await?;
        let copies = future::try_zip(io::copy(read, server.clone()), io::copy(server, write));
        copies.await.map(drop)
    };
    let serve = Arc::new(serve);
    smol::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let serve = Arc::clone(&serve);
            smol::spawn(async move { serve(client).await }).detach();
        }
    })
    .detach();
    port
}

#[test]
fn valkey_holds_and_loses_a_lock_over_tls() {
    run_on(Make::Valkey9, Protocol::Resp3, |plain| {
        let certificates = Certificates::new(None);
        let server = Server::start(plain);
        let port = terminate(&certificates, server.address());
        holds_and_loses_on(&server, port, &certificates, quorlock_tokio::builder);
    });
}

/// The processor time of this process.
fn processor_time() -> Duration {
    let spent = clock_gettime(ClockId::ProcessCPUTime);
    spent.try_into().unwrap()
}

/// Keeps this thread, and threads that it starts, on one processor, because the cost of waking another processor varies.
fn stay_on_one_processor() {
    let all = sched_getaffinity(None).unwrap();
    let first = (0..CpuSet::MAX_CPU).find(|cpu| all.is_set(*cpu));
    let mut one = CpuSet::new();
    one.set(first.unwrap());
    sched_setaffinity(None, &one).unwrap();
}

/// Acquires and releases a lock `pairs` times.
async fn take(client: &Client, pairs: u32) {
    for _ in 0..pairs {
        let guard = client.lock("k").acquire().await.unwrap();
        guard.release().await;
    }
}

/// Allocations for acquiring and releasing a lock, in a client that runs on this thread.
fn allocations(url: &str, certificates: &Certificates) -> f64 {
    const PAIRS: u32 = 1_000;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let client = runtime.block_on(async {
        let builder = Builder::new(|| Ok(Arc::new(TokioRuntime::current()?)));
        build(builder, url, settings(certificates))
    });
    let measure = || allocation_counter::measure(|| runtime.block_on(take(&client, PAIRS)));
    // the first lock includes one-time costs
    measure();
    let counted = measure();
    f64::from(u32::try_from(counted.count_total).unwrap()) / f64::from(PAIRS)
}

#[test]
fn encryption_needs_four_more_allocations_for_a_pair() {
    let (certificates, port) = (Certificates::new(None), ports::free());
    let server = start(&certificates.secure(Options::new(), port));
    let urls = [server.url(), format!("rediss://127.0.0.1:{port}")];
    let [without, with] = urls.map(|url| allocations(&url, &certificates));
    assert!(
        without < 2.3 && with < 6.5,
        "{without}, and {with} with TLS"
    );
}

/// Only prints the processor time, because that depends on the load of the machine, although the two clients take turns every few
/// milliseconds.
#[test]
#[ignore = "a measurement of optimised code"]
fn the_cost_of_encryption() {
    const PAIRS: u32 = 100;
    const TURNS: usize = 200;

    let (certificates, port) = (Certificates::new(None), ports::free());
    let server = start(&certificates.secure(Options::new(), port));
    stay_on_one_processor();
    let urls = [server.url(), format!("rediss://127.0.0.1:{port}")];
    let [plain, encrypted] =
        urls.map(|url| build(quorlock_tokio::builder(), &url, settings(&certificates)));
    let cost = |client: &Client| {
        let before = processor_time();
        block_on(take(client, PAIRS));
        processor_time().saturating_sub(before) / PAIRS
    };
    let ratio = |(plain, encrypted): &(Duration, Duration)| encrypted.div_duration_f64(*plain);
    let mut turns: Vec<_> = (0..TURNS)
        .map(|_| (cost(&plain), cost(&encrypted)))
        .collect();
    turns.sort_by(|one, other| ratio(one).total_cmp(&ratio(other)));
    let middle = turns[TURNS / 2];
    let (plain, encrypted) = middle;
    println!(
        "{plain:?} for a pair, {encrypted:?} with TLS: {:.2} times",
        ratio(&middle)
    );
}

/// A client can't connect, and reports a problem with these words.
fn assert_complaint(url: &str, tls: Tls, words: &str) {
    let client = build(quorlock_tokio::builder(), url, tls);
    let said = block_on(client.ready(SOON)).unwrap_err().to_string();
    assert!(said.contains(words), "{said}");
    // each new text is another line in the log
    assert!(!said.contains("UNIX"), "it has the current time: {said}");
}

#[test]
fn each_wrong_setting_is_named() {
    let (good, port) = (Certificates::new(None), ports::free());
    let server = start(&good.secure(Options::new(), port));
    let url = format!("rediss://127.0.0.1:{port}");
    let anonymous = || Tls::new().ca(&good.read("ca.pem")).unwrap();
    let renewed = Certificates::new(None);
    let table = [
        (url.clone(), Tls::new(), "certificate is unknown"),
        (url.clone(), settings(&renewed), "certificate is unknown"),
        (url, anonymous(), "needs a client certificate"),
        (
            format!("redis://127.0.0.1:{port}"),
            anonymous(),
            "write rediss://",
        ),
        (
            format!("rediss://{}", server.address()),
            anonymous(),
            "use redis://",
        ),
    ];
    let flaws = [
        (Flaw::Authority, "without CA:TRUE"),
        (
            Flaw::ClientExpired,
            "does not accept the client certificate",
        ),
        (Flaw::Expired, "intermediate certificate has expired"),
        (Flaw::NoName, "has no subjectAltName"),
        (Flaw::NotYetValid, "not valid yet: check the clock"),
        (Flaw::OtherName, "for another name"),
    ];
    thread::scope(|scope| {
        for (url, tls, words) in table {
            scope.spawn(move || assert_complaint(&url, tls, words));
        }
        for (flaw, words) in flaws {
            scope.spawn(move || {
                let (certificates, port) = (Certificates::new(Some(flaw)), ports::free());
                let _server = start(&certificates.secure(Options::new(), port));
                assert_complaint(
                    &format!("rediss://127.0.0.1:{port}"),
                    settings(&certificates),
                    words,
                );
            });
        }
    });
    let misnamed = Certificates::new(Some(Flaw::OtherName));
    let port = ports::free();
    let _server = start(&misnamed.secure(Options::new(), port));
    let tls = settings(&misnamed).server_name("redis.example").unwrap();
    let client = build(
        quorlock_tokio::builder(),
        &format!("rediss://127.0.0.1:{port}"),
        tls,
    );
    assert!(block_on(client.ready(SOON)).is_ok());
}

/// In some attempts, the server hangs up while the client still writes its handshake.
#[test]
fn with_tls_1_2_each_attempt_names_the_missing_client_certificate() {
    let (certificates, port) = (Certificates::new(None), ports::free());
    let options = Options::new().with_line("tls-protocols TLSv1.2");
    let _server = start(&certificates.secure(options, port));
    let tls = Tls::new().ca(&certificates.read("ca.pem")).unwrap();
    let url = format!("rediss://127.0.0.1:{port}");
    for _ in 0..100 {
        let client = build(quorlock_tokio::builder(), &url, tls.clone());
        let mut watch = client.watch_nodes();
        let problem = || client.nodes().remove(0).problem.unwrap();
        while problem() == Problem::Connecting {
            block_on(watch.changed()).unwrap();
        }
        let said = problem().to_string();
        assert!(said.contains("may need a client certificate"), "{said}");
    }
}

/// The test runs itself again, in a process that finds no authorities of the system.
#[test]
fn an_identity_needs_no_authorities_of_the_system() {
    if env::var_os("SSL_CERT_FILE").is_none_or(|file| file != "/dev/null") {
        let status = Command::new(env::current_exe().unwrap())
            .arg("an_identity_needs_no_authorities_of_the_system")
            .env("SSL_CERT_FILE", "/dev/null")
            .env_remove("SSL_CERT_DIR")
            .status();
        return assert!(status.unwrap().success());
    }
    let [own, other] = [None, None].map(Certificates::new);
    let identity = |key: &[u8]| Tls::new().identity(&own.read("client.pem"), key);
    identity(&own.read("client.key"))
        .unwrap()
        .ca(&own.read("ca.pem"))
        .unwrap();
    let error = identity(&other.read("client.key")).unwrap_err().to_string();
    assert!(error.contains("belongs to another certificate"), "{error}");
}

/// A process that is killed does not end its TLS connections in the proper way.
#[test]
fn the_end_of_a_server_is_not_blamed_on_tls() {
    let (certificates, port) = (Certificates::new(None), ports::free());
    let server = start(&certificates.secure(Options::new(), port));
    let [first, longest] = [Duration::from_hours(1); 2];
    let reconnect = Backoff { first, longest };
    let builder = quorlock_tokio::builder().timing(Timing {
        reconnect,
        ..Timing::DEFAULT
    });
    let url = format!("rediss://127.0.0.1:{port}");
    let client = build(builder, &url, settings(&certificates));
    block_on(client.ready(SOON)).unwrap();
    let mut watch = client.watch_nodes();
    server.kill();
    let problem = loop {
        let nodes = block_on(watch.changed()).unwrap();
        if let Some(problem) = nodes[0].problem.clone() {
            break problem.to_string();
        }
    };
    assert_eq!(problem, "not connected: the server closed the connection");
}

#[test]
fn a_primary_is_found_through_sentinels_over_tls() {
    let certificates = Certificates::new(None);
    let [primary_port, sentinel_port] = [(); 2].map(|()| ports::free());
    let options = Options::new().with_line("tls-replication yes");
    let _primary = start(&certificates.secure(options.clone(), primary_port));
    let options = certificates.secure(options.into_sentinel(), sentinel_port);
    let monitor = format!("sentinel monitor orders 127.0.0.1 {primary_port} 1");
    let options = options.with_binary(Make::Redis7.program().unwrap());
    let sentinel = Server::start_young(&options.with_line(monitor));
    let url = format!("rediss+sentinel://127.0.0.1:{sentinel_port}/orders");
    let client = build(quorlock_tokio::builder(), &url, settings(&certificates));
    block_on(async {
        let guard = client.lock("k").acquire_within(SOON).await.unwrap();
        assert_eq!(guard.release().await.verdict, Verdict::Verified);
    });
    // the settings apply to each sentinel, and not only to the first
    let second = format!("rediss+sentinel://127.0.0.1:1/orders?sentinel=127.0.0.1:{sentinel_port}");
    let other = build(quorlock_tokio::builder(), &second, settings(&certificates));
    drop(block_on(other.lock("other").acquire_within(SOON)).unwrap());
    let without_tls = url.replace("rediss", "redis");
    let as_node = format!("rediss://127.0.0.1:{sentinel_port}");
    let plain_port = format!("rediss+sentinel://{}/orders", sentinel.address());
    thread::scope(|scope| {
        for (wrong, advice) in [
            (without_tls, "rediss+sentinel://"),
            (as_node, "rediss+sentinel://"),
            (plain_port, "redis+sentinel://"),
        ] {
            let tls = settings(&certificates);
            scope.spawn(move || {
                assert_complaint(&wrong, tls, advice);
            });
        }
    });
}

/// One URL can't ask for TLS to the sentinels and none to the primary, so advice about the URL would go in a circle.
#[test]
fn a_sentinel_that_names_a_port_without_tls_gets_the_blame() {
    let certificates = Certificates::new(None);
    let (primary, port) = (start(&Options::new()), ports::free());
    let options = certificates.secure(Options::new().into_sentinel(), port);
    let plain_port = primary.address().port();
    let options = options.with_line(format!("sentinel monitor orders 127.0.0.1 {plain_port} 1"));
    let _sentinel = Server::start_young(&options.with_binary(Make::Redis7.program().unwrap()));
    let url = format!("rediss+sentinel://127.0.0.1:{port}/orders");
    assert_complaint(&url, settings(&certificates), "tls-replication yes");
}

/// The URL is right, but Redis 7.0 announces the plain port unless it has `tls-cluster yes`.
#[test]
fn a_cluster_that_names_a_port_without_tls_gets_the_blame() {
    let (certificates, port) = (Certificates::new(None), ports::free());
    let options = certificates.secure(Options::new().with_line("cluster-enabled yes"), port);
    let options = options.with_line(format!("cluster-port {}", ports::free()));
    let server = Server::start_young(&options.with_binary(Make::Redis7.program().unwrap()));
    Connection::to(&server).add_slots(0..16_384);
    let builder = quorlock_tokio::builder().tls(settings(&certificates));
    let builder = builder.cluster([format!("rediss://127.0.0.1:{port}")]);
    let client = builder.unwrap().build().unwrap();
    let error = block_on(client.lock("key").acquire_within(SOON)).unwrap_err();
    assert!(error.to_string().contains("tls-cluster yes"), "{error}");
}

#[test]
fn the_nodes_of_a_cluster_are_found_over_tls() {
    let certificates = Certificates::new(None);
    let options = Options::new().with_line("cluster-enabled yes");
    let options = options.with_line("tls-cluster yes");
    let [ports, buses] = [(); 2].map(|()| [(); 2].map(|()| ports::free()));
    let servers = [0, 1].map(|node| {
        let options = certificates.secure(options.clone(), ports[node]);
        let options = options.with_line(format!("cluster-port {}", buses[node]));
        Server::start_young(&options.with_binary(Make::Redis7.program().unwrap()))
    });
    for (server, slots) in servers.iter().zip([0..8_192, 8_192..16_384]) {
        Connection::to(server).add_slots(slots);
    }
    let [other, bus] = [ports[1], buses[1]].map(|port| port.to_string());
    Connection::to(&servers[0]).order(&["CLUSTER", "MEET", "127.0.0.1", &other, &bus]);
    let builder = quorlock_tokio::builder().tls(settings(&certificates));
    let builder = builder.restart_check(quorlock_driver::RestartCheck::Off);
    let url = format!("rediss://127.0.0.1:{}", ports[0]);
    let client = builder.cluster([url]).unwrap().build().unwrap();
    block_on(async {
        // one key in each half
        for key in ["bar", "foo"] {
            let guard = client.lock(key).acquire_within(SOON).await.unwrap();
            assert_eq!(guard.release().await.verdict, Verdict::Verified);
        }
    });
}

#[test]
fn the_client_trusts_all_authorities_of_the_last_setting_and_no_others() {
    let ([good, other], port) = ([None; 2].map(Certificates::new), ports::free());
    let _server = start(&good.secure(Options::new().with_line("tls-auth-clients no"), port));
    let (url, other_pem) = (&format!("rediss://127.0.0.1:{port}"), other.read("ca.pem"));
    let both = Tls::new()
        .ca(&[other_pem.clone(), good.read("ca.pem")].concat())
        .unwrap();
    block_on(build(quorlock_tokio::builder(), url, both.clone()).ready(SOON)).unwrap();
    let file = Tls::new().ca_file(good.path("ca.pem")).unwrap();
    let replaced = [
        both.clone().ca(&other_pem),
        both.ca_file(other.path("ca.pem")),
        file.ca(&other_pem),
    ];
    thread::scope(|scope| {
        for tls in replaced {
            scope.spawn(move || assert_complaint(url, tls.unwrap(), "certificate is unknown"));
        }
    });
}
