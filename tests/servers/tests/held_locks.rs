//! Faults that held locks survive: servers that are paused, slow or restarted, dead connections, and changed passwords.
//!
//! `QUORLOCK_HELD_LOCKS=10000 cargo test --release -p quorlock-tests --test held_locks -- --nocapture` prints the figures. With
//! `QUORLOCK_LOGIN_SECONDS=60` the password changes for a minute.
#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::unwrap_used,
    missing_docs,
    reason = "a test that can't go on fails with the words at hand"
)]

use core::sync::atomic::{AtomicUsize, Ordering};
use core::time::Duration;
use std::env;
use std::io;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Instant;

use futures_lite::future::block_on;
use quorlock_driver::{Client, Credentials, Guard, Login, Verdict};
use quorlock_tests::conformance::wait_until;
use quorlock_tests::connection::Connection;
use quorlock_tests::deployment::deployed;
use quorlock_tests::proxy::Proxy;
use quorlock_tests::servers::{Fleet, Options, Server, calls, statistics};
use quorlock_tests::turn;
use tokio::runtime::Builder;
use tokio::task::JoinSet;

/// The default lease.
const LEASE: Duration = Duration::from_secs(10);

/// The number of acquisitions at a time.
const AT_ONCE: usize = 500;

#[test]
fn locks_outlive_servers_that_stand_still() {
    outlive(|fleet| {
        for server in fleet.iter() {
            server.pause();
        }
        thread::sleep(Duration::from_secs(3));
        for server in fleet.iter() {
            server.resume();
        }
    });
}

/// Each server runs for 3 ms of every 100 ms.
#[test]
fn locks_outlive_servers_that_crawl() {
    outlive(|fleet| {
        let end = Instant::now() + Duration::from_secs(12);
        while Instant::now() < end {
            for server in fleet.iter() {
                server.pause();
            }
            thread::sleep(Duration::from_millis(97));
            for server in fleet.iter() {
                server.resume();
            }
            thread::sleep(Duration::from_millis(3));
        }
    });
}

/// The server is down for 3 s and restarts with its data.
#[test]
fn a_lock_outlives_a_restart_with_data() {
    let options = Options::new()
        .with_line("appendonly yes")
        .with_line("appendfsync always");
    let server = Server::start(&options);
    outlive_between_renewals(server.url(), || {
        server.kill();
        thread::sleep(Duration::from_secs(3));
        server.restart();
    });
}

/// A firewall forgets the connection: packets are lost, and neither side is told.
#[test]
fn a_lock_outlives_a_connection_that_dies_without_a_word() {
    let server = Server::start(&Options::new());
    let proxy = Proxy::start(server.address());
    outlive_between_renewals(proxy.url(), || proxy.forget());
    assert_eq!(
        proxy.accepted(),
        3,
        "the first connection, a probe, and the new connection"
    );
}

/// Causes trouble shortly before a renewal, which is the worst moment, and prints how much validity was left at the renewal.
fn outlive_between_renewals(url: String, trouble: impl FnOnce()) {
    let _turn = turn::take();
    smol::block_on(async {
        let builder = deployed(quorlock_smol::builder());
        let client = builder.nodes([url]).unwrap().build().unwrap();
        let guard = client.lock("key").acquire().await.unwrap();
        let lease_end = guard.valid_until();
        smol::Timer::after(LEASE / 5).await;
        assert_eq!(guard.extension().count, 0);
        trouble();
        while guard.is_held() && guard.extension().count == 0 {
            smol::Timer::after(Duration::from_millis(1)).await;
        }
        let left = lease_end.saturating_duration_since(Instant::now());
        println!("renewed {left:.2?} before the end of the first lease");
        assert!(guard.is_held(), "the lock is lost");
        assert_eq!(guard.release().await.verdict, Verdict::Verified);
    });
}

/// Holds locks during `trouble` and for one lease after it. All of them must still be held at the end.
fn outlive(trouble: impl FnOnce(&Fleet) + Send + 'static) {
    let _turn = turn::take();
    let count = number_of_locks();
    let runtime = Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    let fleet = Fleet::start(3);
    runtime.block_on(async {
        let builder = deployed(quorlock_tokio::builder());
        let client = builder.nodes(fleet.urls()).unwrap().build().unwrap();
        let begun = Instant::now();
        let guards = hold(&client, count).await;
        println!("{count} locks acquired in {:?}", begun.elapsed());
        // the first renewals have been sent
        tokio::time::sleep(LEASE / 2).await;
        let before = scripts(&fleet);
        let begun = Instant::now();
        let fleet = tokio::task::spawn_blocking(move || {
            trouble(&fleet);
            fleet
        });
        let fleet = fleet.await.unwrap();
        let trouble = begun.elapsed();
        let during = scripts(&fleet) - before;
        tokio::time::sleep(LEASE).await;
        let held = guards.iter().filter(|guard| guard.is_held()).count();
        println!(
            "{count} locks, trouble for {trouble:.1?}: {} lost; {during} scripts meanwhile, {} in the {LEASE:?} after it",
            count - held,
            scripts(&fleet) - before - during,
        );
        assert_eq!(held, count, "locks are lost");
    });
}

/// Acquires `count` locks.
async fn hold(client: &Client, count: usize) -> Vec<Guard> {
    let mut guards = Vec::new();
    let mut open = JoinSet::new();
    for number in 0..count {
        if open.len() == AT_ONCE {
            guards.push(open.join_next().await.unwrap().unwrap());
        }
        let lock = client.lock(format!("lock-{number}")).ttl(LEASE);
        open.spawn(async move { lock.acquire().await.unwrap() });
    }
    guards.extend(open.join_all().await);
    guards
}

fn number_of_locks() -> usize {
    let number = env::var("QUORLOCK_HELD_LOCKS").map(|number| number.parse().expect("a number"));
    number.unwrap_or(2_000)
}

/// The number of scripts that all servers have executed.
fn scripts(fleet: &Fleet) -> u64 {
    let of = |server| {
        let all = statistics(server);
        let scripts = all.iter().filter(|it| it.name.starts_with("eval"));
        scripts.map(|it| it.calls).sum::<u64>()
    };
    fleet.iter().map(of).sum()
}

// --- Passwords ---

const LOCKS: usize = 100;

/// Each time the password changes, the server also closes all connections, so that every client must log in again.
#[test]
fn a_hundred_locks_outlive_a_password_that_changes() {
    let seconds: u64 = env::var("QUORLOCK_LOGIN_SECONDS").map_or(6, |it| it.parse().unwrap());
    let every = if seconds < 30 { 2 } else { 5 };
    let changes = seconds / every;
    let password = Arc::new(Mutex::new("first".to_owned()));
    let server = Server::start(&Options::new().with_password("first"));
    let asked = Arc::new(AtomicUsize::new(0));
    let login = {
        let (password, asked) = (Arc::clone(&password), Arc::clone(&asked));
        move || {
            asked.fetch_add(1, Ordering::Relaxed);
            let password = password.lock().unwrap().clone();
            async { Ok::<_, io::Error>(login(password)) }
        }
    };
    let builder = deployed(quorlock_tokio::builder()).logins(login);
    let builder = builder.nodes([server.address().to_string()]).unwrap();
    let client = builder.build().unwrap();
    let acquire = |number: usize| {
        let lock = client.lock(number.to_string()).ttl(Duration::from_secs(2));
        block_on(lock.acquire_within(Duration::from_secs(5))).unwrap()
    };
    let guards: Vec<Guard> = (0..LOCKS).map(acquire).collect();
    let mut admin = Connection::to(&server);
    for change in 0..changes {
        let next = format!("password-{change}");
        let mut now = password.lock().unwrap();
        admin.order(&["CONFIG", "SET", "requirepass", &next]);
        *now = next;
        drop(now);
        let _killed = admin.call(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
        thread::sleep(Duration::from_secs(every));
    }
    let held = guards.iter().filter(|guard| guard.is_held()).count();
    let logins = asked.load(Ordering::Relaxed);
    println!("{held} of {LOCKS} locks are held after {changes} changes and {logins} logins");
    assert_eq!(held, LOCKS);
    assert!(logins as u64 > changes);
}

/// Clients get a password before the server does. The server accepts it in `HELLO`, but not in an `AUTH` without a user.
#[test]
fn a_server_without_a_password_accepts_a_second_login() {
    let server = Server::start(&Options::new());
    let builder = deployed(quorlock_tokio::builder()).logins(|| async {
        let mut login = login("early".to_owned());
        login.renew_after = Some(Duration::from_millis(50));
        Ok::<_, io::Error>(login)
    });
    let _client = builder.nodes([server.url()]).unwrap().build().unwrap();
    let auth = || statistics(&server).into_iter().find(|it| it.name == "auth");
    wait_until("a second login", || auth().is_some());
    assert_eq!(auth().unwrap().failed, 0);
}

/// The client logs in again on the same connection before its credentials expire.
#[test]
fn a_connection_that_stands_logs_in_again() {
    let server = Server::start(&Options::new().with_password("secret"));
    let asked = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&asked);
    let builder = deployed(quorlock_tokio::builder()).logins(move || {
        count.fetch_add(1, Ordering::Relaxed);
        let renew_after = Some(Duration::from_millis(200));
        async move {
            Ok(Login {
                renew_after,
                ..login("secret".to_owned())
            })
        }
    });
    let builder = builder.nodes([server.address().to_string()]).unwrap();
    let client = builder.build().unwrap();
    block_on(client.ready(Duration::from_secs(5))).unwrap();
    thread::sleep(Duration::from_millis(1_100));
    let logins = asked.load(Ordering::Relaxed);
    assert!((4..=6).contains(&logins), "{logins} logins");
    let connections = server.info("stats", "total_connections_received");
    assert!(connections.parse::<u32>().unwrap() < 5, "{connections}");
    // the test itself has logged in twice
    assert!(calls(&server, "auth") >= 4, "the client sends no `AUTH`");
    assert!(client.nodes().iter().all(|node| node.problem.is_none()));
    let shown = format!("{client:?}");
    assert!(!shown.contains("secret"), "{shown}");
}

/// The service with the credentials may be down when they are renewed.
#[test]
fn a_connection_outlives_a_login_that_fails() {
    let server = Server::start(&Options::new().with_password("secret"));
    let asked = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&asked);
    let builder = deployed(quorlock_tokio::builder()).logins(move || {
        let renew_after = match count.fetch_add(1, Ordering::Relaxed) {
            0 => Ok(Duration::ZERO),
            1 => panic!("a fault in the program"),
            2..4 => Err(io::Error::other("down")),
            _ => Ok(Duration::MAX),
        };
        async move {
            Ok(Login {
                renew_after: Some(renew_after?),
                ..login("secret".to_owned())
            })
        }
    });
    let builder = builder.nodes([server.address().to_string()]).unwrap();
    let client = builder.build().unwrap();
    let guard = block_on(client.lock("k").acquire_within(Duration::from_secs(5))).unwrap();
    while asked.load(Ordering::Relaxed) < 5 {
        assert!(guard.is_held());
        assert!(client.nodes().iter().all(|node| node.problem.is_none()));
        thread::sleep(Duration::from_millis(1));
    }
    block_on(guard.extend(Duration::from_secs(10))).unwrap();
}

/// The server gets the new password a second before the client does.
#[test]
fn a_waiter_outlives_a_password_that_is_wrong_for_a_moment() {
    let server = Server::start(&Options::new().with_password("first"));
    let mut admin = Connection::to(&server);
    let password = Arc::new(Mutex::new("first"));
    let known = Arc::clone(&password);
    let builder = deployed(quorlock_tokio::builder()).logins(move || {
        let password = (*known.lock().unwrap()).to_owned();
        async { Ok(login(password)) }
    });
    let builder = builder.nodes([server.address().to_string()]).unwrap();
    let client = builder.build().unwrap();
    block_on(client.ready(Duration::from_secs(5))).unwrap();
    admin.order(&["SET", "k", "another owner", "PX", "1000"]);
    let waiter = thread::spawn(move || block_on(client.lock("k").acquire()));
    admin.order(&["CONFIG", "SET", "requirepass", "second"]);
    admin.call(&["CLIENT", "KILL", "USER", "default", "SKIPME", "yes"]);
    thread::sleep(Duration::from_secs(1));
    *password.lock().unwrap() = "second";
    let _guard = waiter.join().unwrap().unwrap();
}

fn login(password: String) -> Login {
    Login {
        credentials: Credentials {
            username: None,
            password,
        },
        renew_after: None,
    }
}
