//! Several clients want the same lock at the same time.
//!
//! `cargo test --release -p quorlock-tests --test quorum contended -- --nocapture` prints the figures.

use core::time::Duration;
use std::sync::Barrier;
use std::thread;
use std::time::Instant;

use quorlock_driver::{AcquireError, Client};
use quorlock_tests::connection::Connection;
use quorlock_tests::proxy::{Link, Proxy};
use quorlock_tests::servers::Fleet;
use quorlock_tests::turn;

use crate::{Adapter, Smol, all_ready};

const MS: Duration = Duration::from_millis(1);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Creates `count` clients. Each has its own connections to `urls(client)`.
fn clients(count: usize, urls: impl Fn(usize) -> Vec<String>) -> Vec<Client> {
    let client = |number| {
        Smol::builder()
            .nodes(urls(number))
            .unwrap()
            .build()
            .unwrap()
    };
    let clients: Vec<Client> = (0..count).map(client).collect();
    for client in &clients {
        smol::block_on(all_ready::<Smol>(client));
    }
    clients
}

/// How often the clients get a lock for which all of them compete.
fn grants(clients: &[Client], span: Duration) -> usize {
    let end = Instant::now() + span;
    let take_turns = |client: &Client| {
        let mut count = 0;
        loop {
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return count;
            }
            let Ok(guard) = smol::block_on(client.lock("shared").acquire_within(left)) else {
                continue;
            };
            count += 1;
            smol::block_on(guard.release());
        }
    };
    thread::scope(|scope| {
        let threads: Vec<_> = clients
            .iter()
            .map(|client| scope.spawn(move || take_turns(client)))
            .collect();
        threads.into_iter().map(|it| it.join().unwrap()).sum()
    })
}

#[test]
fn a_frozen_server_does_not_set_the_pace_of_fifty_clients() {
    let _turn = turn::take_with(Smol::RESTART_CHECK);
    let fleet = Fleet::start(3);
    let clients = clients(50, |_| fleet.urls());
    let all_up = grants(&clients, ms(3_000));
    for frozen in 0..3 {
        fleet[frozen].pause();
        let two = grants(&clients, ms(3_000));
        fleet[frozen].resume();
        println!("{two} grants with server {frozen} frozen, {all_up} with all up");
        // at least half on a quiet machine; a few percent if votes stay split
        assert!(two * 5 >= all_up, "too few grants");
        for client in &clients {
            smol::block_on(all_ready::<Smol>(client));
        }
    }
}

/// Clients at different places: each connection has its own delay, from 1 to 5 ms.
///
/// All tries may fail if one node or link hangs for over 15 ms during a split vote, which can happen on a busy machine. So the
/// test prints the errors of each key that no client got.
#[test]
fn one_of_five_single_tries_gets_the_lock() {
    const CLIENTS: usize = 5;
    const TIMES: usize = 200;
    const HOLD: Duration = Duration::from_secs(1);
    let _turn = turn::take_with(Smol::RESTART_CHECK);
    let fleet = Fleet::start(3);
    let link = |client: usize, node: usize| {
        let proxy = Proxy::start(fleet[node].address());
        let delay = (client * 3 + node * 2) % 5 + 1;
        proxy.switch_both(Link::Delay(MS * u32::try_from(delay).unwrap()));
        proxy
    };
    let links: Vec<Vec<Proxy>> = (0..CLIENTS)
        .map(|client| (0..fleet.len()).map(|node| link(client, node)).collect())
        .collect();
    let clients = clients(CLIENTS, |client| {
        links[client].iter().map(Proxy::url).collect()
    });
    let begin = Instant::now() + ms(100);
    // a new key each time, because earlier holders still have theirs
    let try_all = |number: usize, client: &Client| {
        let tries: Vec<_> = (0..TIMES)
            .map(|time| {
                let at = begin + MS * u32::try_from(50 * time + (time + 2 * number) % 6).unwrap();
                let request = client.lock(format!("job {time}").into_bytes());
                smol::spawn(async move {
                    smol::Timer::at(at).await;
                    match request.try_acquire().await {
                        Ok(guard) => {
                            smol::Timer::after(HOLD).await;
                            assert!(guard.is_held());
                            guard.release().await;
                            Ok(())
                        }
                        Err(error @ AcquireError::Contended { .. }) => Err(error),
                        Err(error) => panic!("{error}"),
                    }
                })
            })
            .collect();
        smol::block_on(async {
            let mut won = Vec::new();
            for it in tries {
                won.push(it.await);
            }
            won
        })
    };
    let won: Vec<Vec<Result<(), AcquireError>>> = thread::scope(|scope| {
        let threads: Vec<_> = clients
            .iter()
            .enumerate()
            .map(|(number, client)| scope.spawn(move || try_all(number, client)))
            .collect();
        threads.into_iter().map(|it| it.join().unwrap()).collect()
    });
    let count_winners = |time: usize| {
        let errors = won.iter().filter_map(|it| it[time].as_ref().err());
        let winners = CLIENTS - errors.clone().count();
        if winners == 0 {
            errors.for_each(|error| println!("{error}"));
        }
        winners
    };
    let winners: Vec<usize> = (0..TIMES).map(count_winners).collect();
    let one = winners.iter().filter(|count| **count == 1).count();
    println!("one client got the lock in {one} of {TIMES} times");
    assert_eq!(one, TIMES, "{winners:?}");
}

/// An operator deletes the key of a lock. The holder must learn of the loss before a waiter gets the lock.
#[test]
fn the_holder_of_a_deleted_key_is_told_before_the_next_one_is_granted() {
    const TIMES: usize = 20;
    let _turn = turn::take_with(Smol::RESTART_CHECK);
    let fleet = Fleet::start(3);
    let clients = clients(2, |_| fleet.urls());
    let deleted = Barrier::new(TIMES + 1);
    let once = |number: usize| {
        let request = |client: &Client| {
            client
                .lock(format!("job {number}").into_bytes())
                .ttl(ms(3_000))
        };
        // the key is deleted at different times between two renewals
        thread::sleep(ms(50) * u32::try_from(number).unwrap());
        let guard = smol::block_on(request(&clients[0]).acquire()).unwrap();
        let waiter = smol::spawn(request(&clients[1]).acquire());
        thread::sleep(ms(1_000));
        deleted.wait();
        smol::block_on(async {
            let next = waiter.await.unwrap();
            let lost_in_time = !guard.is_held();
            next.release().await;
            lost_in_time
        })
    };
    let told: Vec<bool> = thread::scope(|scope| {
        let once = &once;
        let threads: Vec<_> = (0..TIMES).map(|it| scope.spawn(move || once(it))).collect();
        deleted.wait();
        for server in fleet.iter() {
            let mut connection = Connection::to(server);
            for number in 0..TIMES {
                connection.call(&["DEL", &format!("job {number}")]);
            }
        }
        threads.into_iter().map(|it| it.join().unwrap()).collect()
    });
    let in_time = told.iter().filter(|told| **told).count();
    println!("the holder learned first {in_time} of {TIMES} times");
    assert_eq!(in_time, TIMES, "{told:?}");
}
