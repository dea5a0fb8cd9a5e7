//! Acquires locks on five servers while some of them are paused, refuse, or are the same server.

use core::assert_matches;
use core::time::Duration;
use std::fs;
use std::os::unix::fs::symlink;
use std::time::Instant;

use futures_lite::future;
use quorlock_driver::{AcquireError, Client, Problem};
use quorlock_tests::connection::{Connection, keys};
use quorlock_tests::servers::{Fleet, Options, Server};
use quorlock_tests::stats::median;

use crate::{Adapter, all_ready, on_both_adapters};

on_both_adapters!(
    one_frozen_server_does_not_set_the_pace,
    two_frozen_servers_leave_a_quorum,
    three_frozen_servers_are_unreachable_in_time,
    nothing_is_left_after_random_rounds_with_a_stalled_server,
    a_tie_of_two_ends_as_contended,
    a_rejection_quotes_the_server,
    a_server_with_two_names_votes_once,
    an_address_that_moves_to_another_nodes_server_has_no_vote
);

const ROUNDS: usize = 200;

/// The times to acquire and to release.
type Times = (Vec<Duration>, Vec<Duration>);

/// Acquires and releases a lock again and again, and adds the times.
async fn pace(client: &Client, rounds: usize, (acquire, release): &mut Times) {
    for _ in 0..rounds {
        let start = Instant::now();
        let guard = client
            .lock("pace")
            .acquire_within(Duration::from_secs(5))
            .await
            .unwrap();
        acquire.push(start.elapsed());
        let start = Instant::now();
        let released = guard.release().await;
        release.push(start.elapsed());
        assert_eq!(
            released.verdict,
            quorlock_driver::Verdict::Verified,
            "{released}"
        );
    }
}

fn medians((acquire, release): &Times) -> (Duration, Duration) {
    (median(acquire), median(release))
}

fn one_frozen_server_does_not_set_the_pace<A: Adapter>() {
    let fleet = Fleet::start(5);
    A::run(async {
        let client = A::builder().nodes(fleet.urls()).unwrap().build().unwrap();
        all_ready::<A>(&client).await;
        pace(&client, ROUNDS, &mut Times::default()).await; // warm
        let (mut all, mut four) = Default::default();
        // the two measurements alternate, so that other tests disturb both equally
        for _ in 0..10 {
            pace(&client, ROUNDS / 10, &mut all).await;
            fleet[2].pause();
            pace(&client, ROUNDS / 10, &mut four).await;
            fleet[2].resume();
        }
        let (all, four) = (medians(&all), medians(&four));
        println!(
            "{}: acquire {:?} with five, {:?} with one frozen",
            A::NAME,
            all.0,
            four.0
        );
        println!(
            "{}: release {:?} with five, {:?} with one frozen",
            A::NAME,
            all.1,
            four.1
        );
        assert!(four.0 <= all.0 * 3, "acquire");
        assert!(four.1 <= all.1 * 3, "release");
    });
}

fn two_frozen_servers_leave_a_quorum<A: Adapter>() {
    let fleet = Fleet::start(5);
    A::run(async {
        let client = A::builder().nodes(fleet.urls()).unwrap().build().unwrap();
        all_ready::<A>(&client).await;
        fleet[0].pause();
        fleet[4].pause();
        let mut three = Times::default();
        pace(&client, ROUNDS, &mut three).await;
        let three = medians(&three);
        println!(
            "{}: acquire {:?}, release {:?} with two frozen",
            A::NAME,
            three.0,
            three.1
        );
        fleet[0].resume();
        fleet[4].resume();
    });
}

fn three_frozen_servers_are_unreachable_in_time<A: Adapter>() {
    let fleet = Fleet::start(5);
    A::run(async {
        let client = A::builder().nodes(fleet.urls()).unwrap().build().unwrap();
        all_ready::<A>(&client).await;
        for index in [0, 1, 3] {
            fleet[index].pause();
        }
        for wait in [300, 2_500] {
            let wait = Duration::from_millis(wait);
            let start = Instant::now();
            let error = client.lock("key").acquire_within(wait).await.unwrap_err();
            let took = start.elapsed();
            println!(
                "{}: unreachable after {took:?} of {wait:?}: {error}",
                A::NAME
            );
            assert_matches!(error, AcquireError::Unreachable { .. }, "{error}");
            // the caller sets the deadline; the rest is for waking its thread on a busy machine
            assert!(took <= wait + Duration::from_millis(200), "{took:?}");
            let silent = error.refusal().unwrap().problems.len();
            assert!(silent >= 3, "{error}");
        }
        for index in [0, 1, 3] {
            fleet[index].resume();
        }
    });
}

fn nothing_is_left_after_random_rounds_with_a_stalled_server<A: Adapter>() {
    let fleet = Fleet::start(5);
    let mut random = fastrand::Rng::with_seed(7);
    let mut counts = [0; 4];
    A::run(async {
        let client = A::builder().nodes(fleet.urls()).unwrap().build().unwrap();
        all_ready::<A>(&client).await;
        for round in 0..500 {
            if round % 100 == 20 {
                fleet[3].pause();
            }
            if round % 100 == 90 && round < 490 {
                fleet[3].resume();
            }
            // the lease is longer than the test, so that no key expires during it
            let key = format!("key {}", random.u8(0..10));
            let request = client.lock(key).ttl(Duration::from_mins(5));
            let kind = random.usize(0..4);
            counts[kind] += 1;
            match kind {
                0 => {
                    let guard = request.try_acquire().await;
                    guard.unwrap().release().await;
                }
                1 => drop(request.try_acquire().await),
                2 => {
                    // the future is dropped between its first and its last poll
                    let patience = A::sleep(Duration::from_micros(random.u64(0..400)));
                    let cancelled = async {
                        patience.await;
                        None
                    };
                    let taken = async { request.try_acquire().await.ok() };
                    drop(future::or(cancelled, taken).await);
                }
                _ => {
                    let mut once = Box::pin(request.acquire());
                    let _ = future::poll_once(&mut once).await;
                }
            }
        }
        fleet[3].resume();
        let report = client.close(Duration::from_secs(5)).await;
        assert!(
            report.unconfirmed.is_empty(),
            "{} still owe a release",
            report.unconfirmed
        );
        A::sleep(Duration::from_secs(1)).await;
    });
    println!(
        "{}: released, dropped, cancelled late and early: {counts:?}",
        A::NAME
    );
    for server in fleet.iter() {
        assert_eq!(keys(server), Vec::<String>::new(), "{}", server.url());
    }
}

fn a_tie_of_two_ends_as_contended<A: Adapter>() {
    let fleet = Fleet::start(2);
    A::run(async {
        // each of the two clients has one node and wants the other one as well
        let others = [0, 1].map(|index| {
            let url = fleet[index].url();
            A::builder().nodes([url]).unwrap().build().unwrap()
        });
        let one = others[0]
            .lock("key")
            .acquire_within(Duration::from_secs(5))
            .await
            .unwrap();
        let two = others[1]
            .lock("key")
            .acquire_within(Duration::from_secs(5))
            .await
            .unwrap();
        let client = A::builder().nodes(fleet.urls()).unwrap().build().unwrap();
        let wait = Duration::from_millis(700);
        let start = Instant::now();
        let error = client.lock("key").acquire_within(wait).await.unwrap_err();
        let took = start.elapsed();
        println!("{}: {error} after {took:?}", A::NAME);
        assert_matches!(
            error,
            AcquireError::Contended {
                free_in: Some(_),
                ..
            },
            "{error}"
        );
        assert!(
            took >= wait && took <= wait + Duration::from_millis(20),
            "{took:?}"
        );
        assert!(one.is_held() && two.is_held());
        one.release().await;
        two.release().await;
        let guard = client
            .lock("key")
            .acquire_within(Duration::from_secs(5))
            .await
            .unwrap();
        guard.release().await;
        client.close(Duration::from_secs(1)).await;
    });
    for server in fleet.iter() {
        assert_eq!(keys(server), Vec::<String>::new());
    }
}

fn a_rejection_quotes_the_server<A: Adapter>() {
    let server = Server::start(&Options::new().with_password("right"));
    let name = format!("127.0.0.1:{}", server.port());
    Connection::to(&server).call(&["RPUSH", "list", "element"]);
    A::run(async {
        for (url, key, words) in [
            (format!("redis://:wrong@{name}"), "key", "WRONGPASS"),
            (format!("redis://{name}"), "key", "NOAUTH"),
            (
                format!("redis://:right@{name}/99"),
                "key",
                "ERR DB index is out of range",
            ),
            (format!("redis://:right@{name}"), "list", "WRONGTYPE"),
        ] {
            let client = A::builder().nodes([&url]).unwrap().build().unwrap();
            let start = Instant::now();
            let error = client.lock(key).acquire().await.unwrap_err();
            assert_matches!(error, AcquireError::Rejected { .. }, "{url}: {error}");
            assert!(start.elapsed() < Duration::from_secs(2), "told at once");
            let problems = &error.refusal().unwrap().problems;
            let (node, problem) = &problems[0];
            assert!(node.starts_with(&name), "{node}");
            assert_matches!(problem, Problem::Server(_), "{problem}");
            assert!(problem.to_string().starts_with(words), "{problem}");
            let text = error.to_string();
            assert!(
                text.contains(&name) && text.contains(words) && text.contains(key),
                "{text}"
            );
            assert!(
                !text.contains("wrong@") && !text.contains("right@"),
                "{text}"
            );
        }
    });
    assert_eq!(keys(&server), ["list"]);
}

/// Waits until a node is refused. Returns its name, and the name of the other node on the same server.
async fn refused<A: Adapter>(client: &Client) -> (String, String) {
    for _ in 0..1_000 {
        for node in client.nodes() {
            if let Some(Problem::SameServer(other)) = node.problem {
                return (node.name, other.into());
            }
        }
        A::sleep(Duration::from_millis(10)).await;
    }
    panic!("no node is refused: {:?}", client.nodes());
}

fn a_server_with_two_names_votes_once<A: Adapter>() {
    let fleet = Fleet::start(2);
    let names = ["localhost", "127.0.0.1"].map(|host| format!("{host}:{}", fleet[0].port()));
    let urls = names.each_ref().map(|name| format!("redis://{name}"));
    A::run(async {
        let urls = urls.into_iter().chain([fleet[1].url()]);
        let client = A::builder().nodes(urls).unwrap().build().unwrap();
        let (second, first) = refused::<A>(&client).await;
        println!("{}: {second} is refused beside {first}", A::NAME);
        let mut both = [first, second];
        both.sort();
        assert_eq!(
            both,
            ["127.0.0.1", "localhost"].map(|host| format!("{host}:{}", fleet[0].port()))
        );
        // two of three votes, from two servers
        let patience = Duration::from_secs(5);
        let guard = client.lock("key").acquire_within(patience).await.unwrap();
        guard.release().await;
        fleet[1].kill();
        let error = client.lock("key").acquire_within(patience / 5).await;
        assert!(error.is_err(), "one server is no quorum");
    });
}

fn an_address_that_moves_to_another_nodes_server_has_no_vote<A: Adapter>() {
    let fleet = Fleet::start(3);
    let address = fleet[0].socket().with_extension("moving");
    symlink(fleet[0].socket(), &address).unwrap();
    A::run(async {
        let moving = format!("unix://{}", address.display());
        let urls = [moving, fleet[1].url(), fleet[2].url()];
        let client = A::builder().nodes(&urls).unwrap().build().unwrap();
        all_ready::<A>(&client).await;
        fs::remove_file(&address).unwrap();
        symlink(fleet[1].socket(), &address).unwrap();
        fleet[0].kill();
        let (moved, other) = refused::<A>(&client).await;
        println!("{}: {moved} is refused beside {other}", A::NAME);
        assert_eq!(
            [moved, other],
            [0, 1].map(|node| client.nodes()[node].name.clone())
        );
        fleet[2].kill();
        let error = client
            .lock("key")
            .acquire_within(Duration::from_secs(1))
            .await;
        assert_matches!(
            error,
            Err(AcquireError::Rejected { .. } | AcquireError::Unreachable { .. })
        );
    });
}
