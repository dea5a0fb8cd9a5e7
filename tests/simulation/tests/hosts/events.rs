//! Tests the stream of events of a client.

use core::assert_matches;
use core::cell::Cell;
use core::time::Duration;

use quorlock_driver::{
    Client, ClientEvent, Events, LockEvent, LostCause, NodeStatus, Problem, Verdict,
};
use quorlock_simulation::hosts::Hosts;
use smol::stream::StreamExt;

use super::{INTERVAL, always, run_in_trouble, within};

const SECOND: Duration = Duration::from_secs(1);

/// All events of locks, up to the end of the stream.
async fn of_locks(events: Events) -> Vec<(String, LockEvent)> {
    let of_lock = |event| {
        assert!(!matches!(event, ClientEvent::Missed(_)));
        let ClientEvent::Lock(keys, event) = event else {
            return None;
        };
        Some((keys.first().escape_ascii().to_string(), event))
    };
    events.filter_map(of_lock).collect().await
}

#[test]
fn each_reader_gets_the_events_of_all_locks_in_their_order() {
    use LockEvent::{Acquired, Contended, Dropped, Failed, Lost, Released, RenewalFailed, Renewed};
    let world = Hosts::new(1, 0);
    let client = world.builder().build().unwrap();
    world.clone().run(async move {
        let (busy, lazy) = (world.spawn(of_locks(client.events())), client.events());
        let guard = client.lock("a").acquire().await.unwrap();
        let grant = (guard.token(), guard.grant().waited);
        client.lock("a").try_acquire().await.unwrap_err();
        client.lock("b").ttl(INTERVAL).acquire().await.unwrap_err();
        guard.extend(SECOND * 10).await.unwrap();
        guard.release().await;
        drop(client.lock("c").acquire().await.unwrap());
        let guard = client.lock("d").acquire().await.unwrap();
        world.delete(0, "d");
        guard.lost().await;
        guard.release().await;
        let text = client.metrics().to_string();
        for (name, count) in [
            ("expired", 1),
            ("renewals_failed", 1),
            ("renewed", 1),
            ("unverified", 0),
        ] {
            assert!(
                text.contains(&format!("\nquorlock_{name}_total {count}\n")),
                "{text}"
            );
        }
        // the stream does not keep the client open
        drop(client);
        let seen = busy.await;
        assert_eq!(seen, of_locks(lazy).await);
        let (keys, events): (String, Vec<_>) = seen.into_iter().unzip();
        assert_eq!(keys, "aabaaccdddd", "{events:?}");
        let is_expected = matches!(
            events[..],
            [
                Acquired { token, waited, .. },
                Contended,
                Failed,
                Renewed,
                Released(Verdict::Verified),
                Acquired { .. },
                Dropped,
                Acquired { .. },
                RenewalFailed,
                Lost(LostCause::KeyMissing),
                Released(Verdict::ExpiredEarlier),
            ] if (token, waited) == grant
        );
        assert!(is_expected, "{events:?}");
    });
}

/// The states of the nodes, until no event comes any more.
async fn of_nodes(world: &Hosts, events: &mut Events) -> Vec<Vec<NodeStatus>> {
    let mut seen = Vec::new();
    while let Some(Some(ClientEvent::Nodes(all))) = within(world, INTERVAL, events.next()).await {
        seen.push(all);
    }
    seen
}

/// An alarm for a node that does not vote must end when that node has left the cluster.
#[test]
fn a_seed_without_slots_disappears_from_the_stream() {
    let world = Hosts::new(1, 0).cluster();
    let builder = world.empty_builder();
    let client = builder.cluster(["127.0.0.2:1"]).unwrap().build().unwrap();
    world.clone().run(async move {
        let seen = of_nodes(&world, &mut client.events()).await;
        assert_eq!(seen[0][0].name, "127.0.0.2:1");
        assert_eq!(seen.last(), Some(&client.nodes()));
        assert!(client.nodes().iter().all(|it| it.name == "127.0.0.1:1"));
    });
}

#[test]
fn each_waiter_of_a_client_that_closes_fails_once() {
    let world = Hosts::new(1, 0);
    let client = world.builder().build().unwrap();
    world.clone().run(async move {
        let _guard = client.lock("key").acquire().await.unwrap();
        let waiters = [(); 30].map(|()| world.spawn(client.lock("key").acquire()));
        world.sleep(SECOND).await;
        client.close(SECOND).await;
        for waiter in waiters {
            waiter.await.unwrap_err();
        }
        assert_eq!((client.metrics().failed, client.metrics().held()), (30, 0));
    });
}

#[test]
fn the_stream_begins_with_the_nodes_and_reports_their_changes() {
    let world = Hosts::new(3, 0);
    let client = world.builder().build().unwrap();
    world.clone().run(async move {
        world.sleep(SECOND).await;
        let mut events = client.events();
        assert_eq!(
            events.next().await,
            Some(ClientEvent::Nodes(client.nodes()))
        );
        world.restart_empty(1);
        let seen = of_nodes(&world, &mut events).await;
        let problems: Vec<_> = seen.iter().map(|all| &all[1].problem).collect();
        let is_expected = matches!(
            problems[..],
            [
                Some(Problem::Disconnected(_)),
                ..,
                Some(Problem::Quarantined(_)),
                None
            ]
        );
        assert!(is_expected, "{problems:?}");
    });
}

#[test]
fn a_slow_reader_misses_the_oldest_events_and_is_told_how_many() {
    let world = Hosts::new(1, 0);
    let client = world.builder().build().unwrap();
    world.run(async move {
        client.ready(SECOND).await.unwrap();
        let mut events = client.events();
        events.next().await.unwrap();
        for number in 0..Events::CAPACITY + 7 {
            let too_long = client.lock(number.to_string()).ttl(INTERVAL);
            too_long.acquire().await.unwrap_err();
        }
        assert_eq!(events.next().await, Some(ClientEvent::Missed(7)));
        drop(client);
        let rest = of_locks(events).await;
        assert_eq!((rest.len(), &*rest[0].0), (Events::CAPACITY, "7"));
    });
}

#[test]
fn the_stream_ends_with_the_task_of_the_client() {
    let world = Hosts::new(1, 0);
    let client = world.builder().build().unwrap();
    world.clone().run(async move {
        let reader = world.spawn(of_locks(client.events()));
        let _guard = client.lock("key").acquire().await.unwrap();
        world.sleep(SECOND).await;
        assert!(client.metrics().to_string().ends_with("quorlock_held 1\n"));
        world.drop_task();
        let seen = reader.await;
        assert_matches!(seen[..], [_, (_, LockEvent::Dropped)], "{seen:?}");
        assert_eq!(client.events().next().await, None);
    });
}

/// Takes a lock again and again, ends it in every way, and drops futures at random times.
async fn use_lock(world: Hosts, client: Client, key: &str) {
    for turn in 0..40 {
        let use_once = async {
            let guard = client.lock(key).acquire_within(SECOND * 5).await.ok()?;
            world.sleep(world.random(SECOND * 15)).await;
            match turn % 4 {
                0 => drop(guard),
                1 => drop(guard.detach()),
                2 => drop(guard.finish(SECOND).await),
                _ => drop(guard.release().await),
            }
            Some(())
        };
        within(&world, world.random(SECOND * 20), use_once).await;
    }
}

/// An exporter can count the held locks, and its counters agree with the metrics of the client.
#[test]
fn each_grant_has_one_end_in_the_stream() {
    let grants = Cell::new(0);
    assert!(always(|seed| {
        let world = Hosts::new(3, seed);
        let client = world.builder().build().unwrap();
        let reader = world.spawn(of_locks(client.events()));
        let users = ["a", "a", "b"].map(|key| use_lock(world.clone(), client.clone(), key));
        run_in_trouble(&world, &[0, 1], users.into_iter());
        let (events, metrics) = world.run(async move {
            let _held_at_the_end = client.lock("c").acquire().await.unwrap();
            client.close(INTERVAL).await;
            (reader.await, client.metrics())
        });
        let (mut held, mut acquired, mut lost) = (0_u32, 0, 0);
        for (_, event) in &events {
            if let LockEvent::Acquired { .. } = event {
                (held, acquired) = (held + 1, acquired + 1);
            } else if let LockEvent::Dropped | LockEvent::Released(_) = event {
                held = held.checked_sub(1).unwrap();
            } else if let LockEvent::Lost(_) = event {
                lost += 1;
            }
        }
        grants.set(grants.get() + acquired);
        assert_eq!(metrics.held(), 0, "seed {seed}");
        let counted = (0, metrics.acquired, metrics.lost);
        assert_eq!((held, acquired, lost), counted, "seed {seed}");
        true
    }));
    assert!(grants.get() > 300, "{grants:?}");
}
