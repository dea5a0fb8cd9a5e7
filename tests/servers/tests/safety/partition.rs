//! Clients that reach only some of the nodes, and locks that need all nodes.

use core::assert_matches;
use core::sync::atomic::{AtomicUsize, Ordering};
use core::time::Duration;
use std::thread;
use std::time::Instant;

use quorlock_driver::{AcquireError, Client, LostCause, Quorum, RestartCheck, Verdict};
use quorlock_resp::Value;
use quorlock_tests::connection::{Connection, keys};
use quorlock_tests::history::History;
use quorlock_tests::proxy::{Cut, Direction, Door, Link, Proxy};
use quorlock_tests::servers::{Fleet, Server};
use quorlock_tests::turn;

use crate::{KEY, PATIENCE, builder, built, client_of, votes};

const LEASE: Duration = Duration::from_millis(600);

/// Five servers behind proxies, and a client that reaches all of them.
struct Behind {
    fleet: Fleet,
    proxies: Vec<Proxy>,
    client: Client,
}

impl Behind {
    fn start() -> Self {
        let fleet = Fleet::start(5);
        let proxies: Vec<_> = fleet.addresses().into_iter().map(Proxy::start).collect();
        let urls = proxies.iter().map(Proxy::url);
        let builder = builder(RestartCheck::Off).nodes(urls.collect::<Vec<_>>());
        let client = built(builder.unwrap());
        smol::block_on(votes(&client, 5));
        Self {
            fleet,
            proxies,
            client,
        }
    }
}

/// The holder is cut off from three of five nodes. It learns of the loss in time and gets no lock. Other clients get the lock
/// when its lease has ended.
#[test]
fn a_holder_in_the_minority_loses_the_lock() {
    let _turn = turn::take();
    let Behind {
        fleet,
        proxies,
        client,
    } = Behind::start();
    let other = client_of(fleet.iter(), &[2, 3, 4], RestartCheck::Off);
    smol::block_on(async {
        let lock = client.lock(KEY).ttl(LEASE);
        let guard = lock.clone().acquire_within(PATIENCE).await.unwrap();
        for proxy in &proxies[2..] {
            proxy.switch_door(Door::Refuse);
            proxy.cut(Cut::Reset);
        }
        let lost = guard.lost().await;
        assert_eq!(lost.cause, LostCause::Expired);
        let late = Instant::now().checked_duration_since(guard.valid_until());
        assert_eq!(late, None, "the holder was told after the end of validity");
        let second = other.lock(KEY).ttl(LEASE).acquire_within(PATIENCE).await;
        let second = second.unwrap();
        assert!(Instant::now() > guard.valid_until());
        let error = lock.acquire_within(LEASE / 2).await.unwrap_err();
        assert_matches!(error, AcquireError::Unreachable { .. }, "{error}");
        assert!(second.is_held());
    });
}

/// A quorum that is a minority is refused. Clients with different lists of nodes have the same problem: each has its own
/// majority.
#[test]
fn if_a_minority_is_enough_both_sides_hold_the_lock() {
    let _turn = turn::take();
    let fleet = Fleet::start(5);
    let minority = builder(RestartCheck::Off).nodes(fleet.urls()).unwrap();
    let error = minority.quorum(Quorum::Votes(2)).build().unwrap_err();
    assert!(error.to_string().contains("is not a quorum"), "{error}");

    let one = client_of(&fleet[..2], &[0, 1], RestartCheck::Off);
    let other = client_of(&fleet[2..], &[0, 1, 2], RestartCheck::Off);
    smol::block_on(async {
        let hold = |client: &Client| client.lock(KEY).ttl(LEASE).acquire_within(PATIENCE);
        let (one, other) = (hold(&one).await.unwrap(), hold(&other).await.unwrap());
        assert!(one.is_held() && other.is_held(), "two at one time");
    });
}

/// Requests arrive, but replies do not. The lock is not granted, and no key is left.
#[test]
fn a_lock_whose_grants_are_lost_is_not_granted() {
    let Behind {
        fleet,
        proxies,
        client,
    } = Behind::start();
    smol::block_on(async {
        for proxy in &proxies[2..] {
            proxy.switch(Direction::ToClient, Link::Drop);
        }
        let lock = client.lock(KEY).ttl(LEASE);
        let error = lock.acquire_within(LEASE / 2).await.unwrap_err();
        assert_matches!(error, AcquireError::Unreachable { .. }, "{error}");
        for proxy in &proxies[2..] {
            proxy.cut(Cut::Reset);
            proxy.heal();
        }
        let report = client.close(PATIENCE).await;
        assert!(report.unconfirmed.is_empty(), "{report:?}");
    });
    for server in fleet.iter() {
        assert_eq!(keys(server), [""; 0], "{}", server.url());
    }
}

/// Three of five nodes are killed while a client holds the lock. The holder learns of the loss, and other clients learn in time
/// that there is no quorum. When the nodes are back, clients get the lock again.
#[test]
fn a_majority_that_is_down_grants_nothing() {
    let _turn = turn::take();
    let fleet = Fleet::start(5);
    let client = client_of(fleet.iter(), &[0, 1, 2, 3, 4], RestartCheck::Off);
    smol::block_on(async {
        votes(&client, 5).await;
        let lock = client.lock(KEY).ttl(LEASE);
        let guard = lock.clone().acquire_within(PATIENCE).await.unwrap();
        fleet[..3].iter().for_each(Server::kill);
        assert_eq!(guard.lost().await.cause, LostCause::Expired);
        assert!(Instant::now() < guard.valid_until());
        let start = Instant::now();
        let error = lock.clone().acquire_within(LEASE / 2).await.unwrap_err();
        assert_matches!(error, AcquireError::Unreachable { .. }, "{error}");
        assert!(start.elapsed() < LEASE, "told after {:?}", start.elapsed());
        fleet[..3].iter().for_each(Server::restart);
        let guard = lock.acquire_within(PATIENCE).await.unwrap();
        let released = guard.release().await;
        assert_eq!(released.verdict, Verdict::Verified, "{released}");
    });
}

/// Connections are reset every few milliseconds while two clients compete. No key is left.
#[test]
fn connections_that_are_reset_all_the_time() {
    const STORM: Duration = Duration::from_millis(1_500);

    let _turn = turn::take();
    let Behind {
        fleet,
        proxies,
        client,
    } = Behind::start();
    let other = client_of(fleet.iter(), &[0, 1, 2, 3, 4], RestartCheck::Off);
    let history = History::new();
    let (began, tenures) = (Instant::now(), [0, 0].map(AtomicUsize::new));
    let both_have_held = || tenures.iter().all(|it| it.load(Ordering::Relaxed) >= 10);
    let goes_on = || began.elapsed() < if both_have_held() { STORM } else { 10 * STORM };
    let compete = |client: &Client, name: &str, tenures: &AtomicUsize| {
        while goes_on() {
            let lock = client.lock(KEY).ttl(LEASE);
            let Ok(guard) = smol::block_on(lock.acquire_within(LEASE / 4)) else {
                continue;
            };
            let id = history.acquired(KEY, name, Instant::now(), guard.valid_until());
            std::thread::sleep(Duration::from_millis(3));
            history.ended(id, Instant::now());
            tenures.fetch_add(1, Ordering::Relaxed);
            smol::block_on(guard.release());
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| compete(&client, "through the storm", &tenures[0]));
        scope.spawn(|| compete(&other, "beside it", &tenures[1]));
        while goes_on() {
            proxies[fastrand::usize(0..5)].cut(Cut::Reset);
            std::thread::sleep(Duration::from_millis(fastrand::u64(1..10)));
        }
    });
    history.assert_exclusive();
    assert!(both_have_held(), "tenures: {tenures:?}");
    for client in [client, other] {
        let report = smol::block_on(client.close(PATIENCE));
        assert!(report.unconfirmed.is_empty(), "{report:?}");
    }
    for server in fleet.iter() {
        assert_eq!(keys(server), [""; 0], "{}", server.url());
    }
}

const LONG_LEASE: Duration = Duration::from_secs(1);

fn client_of_all(urls: &[String]) -> Client {
    let builder = builder(RestartCheck::Off).nodes(urls).unwrap();
    let client = built(builder.quorum(Quorum::All));
    smol::block_on(votes(&client, urls.len()));
    client
}

/// Holds the lock for a moment. Returns how many rounds it took.
fn hold_once(client: &Client) -> u32 {
    let lock = client.lock(KEY).ttl(LONG_LEASE);
    let guard = smol::block_on(lock.acquire_within(PATIENCE)).unwrap();
    let rounds = guard.grant().rounds;
    smol::block_on(guard.release());
    rounds
}

/// Each client is near to some nodes and far from the others, so that each gets the near ones first. They release them, and both
/// get the lock long before a lease would have ended.
#[test]
fn two_clients_with_some_of_the_nodes_each_both_finish() {
    const FAR: Link = Link::Delay(Duration::from_millis(10));

    let _turn = turn::take();
    let fleet = Fleet::start(5);
    let proxies = [[0, 1, 2].as_slice(), &[3, 4]].map(|near| {
        let start = |(place, address)| {
            let proxy = Proxy::start(address);
            if !near.contains(&place) {
                proxy.switch_both(FAR);
            }
            proxy
        };
        let addresses = fleet.addresses().into_iter().enumerate();
        addresses.map(start).collect::<Vec<_>>()
    });
    let clients = proxies.each_ref().map(|proxies| {
        let urls = proxies.iter().map(Proxy::url);
        client_of_all(&urls.collect::<Vec<_>>())
    });
    for round in 0..5 {
        let start = Instant::now();
        let rounds = thread::scope(|scope| {
            let threads = clients
                .each_ref()
                .map(|client| scope.spawn(|| hold_once(client)));
            threads.map(|thread| thread.join().unwrap())
        });
        let took = start.elapsed();
        println!("round {round}: both had it after {took:?}, in {rounds:?} rounds");
        assert!(
            rounds.iter().sum::<u32>() > 2,
            "the clients did not compete"
        );
        assert!(took < Duration::from_secs(3), "both had it after {took:?}");
    }
}

/// Two clients that keep their nodes and wait for the others never get the lock.
#[test]
fn clients_that_hold_nodes_while_they_wait_are_stuck() {
    let fleet = Fleet::start(5);
    let take = |server: &Server, owner: &str| {
        let command = ["SET", KEY, owner, "NX", "PX", "10000"];
        Connection::to(server).call(&command).value() == Value::Simple(b"OK")
    };
    let (mut first, mut second) = (fleet.iter().peekable(), fleet.iter().rev().peekable());
    let mut steps = 0;
    let end = Instant::now() + Duration::from_millis(200);
    while Instant::now() < end {
        steps += usize::from(first.next_if(|server| take(server, "first")).is_some());
        steps += usize::from(second.next_if(|server| take(server, "second")).is_some());
    }
    assert_eq!(
        steps, 5,
        "all nodes are held, and neither client has all of them"
    );
    assert!(first.peek().is_some() && second.peek().is_some());
}

/// If all nodes must grant, one node that is down prevents all locks.
#[test]
fn one_node_that_is_down_stops_clients_that_need_all() {
    let fleet = Fleet::start(5);
    let all = client_of_all(&fleet.urls());
    let most = built(builder(RestartCheck::Off).nodes(fleet.urls()).unwrap());
    fleet[2].kill();
    smol::block_on(async {
        votes(&most, 4).await;
        let within = |client: &Client| {
            client
                .lock(KEY)
                .ttl(LONG_LEASE)
                .acquire_within(LONG_LEASE / 2)
        };
        let error = within(&all).await.unwrap_err();
        assert_matches!(error, AcquireError::Unreachable { .. }, "{error}");
        within(&most).await.unwrap().release().await;
    });
}
