//! Holds locks on five servers: short outages do no harm, and holders learn of a loss in time.

use core::time::Duration;
use std::time::Instant;

use quorlock_driver::{Client, LostCause, Verdict};
use quorlock_resp::Value;
use quorlock_tests::connection::{Connection, keys};
use quorlock_tests::proxy::{Cut, Door, Proxy};
use quorlock_tests::servers::{Fleet, Server};

use crate::{Adapter, all_ready, on_both_adapters};

on_both_adapters!(
    servers_that_freeze_for_a_second,
    connections_that_are_cut_for_a_second,
    a_deleted_key_is_reported_within_a_renewal_interval,
    a_loss_is_reported_in_time_when_all_servers_freeze,
    the_work_stops_when_the_lock_is_lost
);

const TTL: Duration = Duration::from_secs(3);

/// Holds a lock during an outage that begins just before the first extension, until the lock has been extended again.
async fn hold_over<A: Adapter>(
    client: &Client,
    fleet: &Fleet,
    begin: impl Fn(),
    end: impl Fn(),
) -> u64 {
    all_ready::<A>(client).await;
    let guard = client.lock("key").ttl(TTL).try_acquire().await.unwrap();
    let lost = guard.lost();
    let work = async {
        A::sleep(Duration::from_millis(900)).await;
        begin();
        let before = guard.valid_until();
        A::sleep(Duration::from_secs(1)).await;
        assert!(guard.is_held(), "during the outage");
        assert_eq!(guard.valid_until(), before, "nothing could be extended");
        let failures = guard.extension().failure;
        end();
        A::sleep(TTL).await;
        assert!(guard.is_held(), "after the outage");
        println!(
            "{}: {:?} in the outage, {} extensions",
            A::NAME,
            failures,
            guard.extension().count
        );
        u64::from(failures.is_some())
    };
    let failures = futures_lite::future::or(work, async {
        let lost = lost.await;
        panic!("the outage must not cost the lock: {lost}")
    })
    .await;
    for server in fleet.iter() {
        let owner = Connection::to(server).call(&["GET", "key"]);
        assert_eq!(
            owner.value(),
            Value::Bulk(guard.owner().to_string().as_bytes())
        );
    }
    assert!(guard.extension().count >= 2, "extended after the outage");
    guard.release().await;
    failures
}

fn servers_that_freeze_for_a_second<A: Adapter>() {
    let fleet = Fleet::start(5);
    A::run(async {
        let client = A::builder().nodes(fleet.urls()).unwrap().build().unwrap();
        let freeze = || fleet.iter().for_each(Server::pause);
        let thaw = || fleet.iter().for_each(Server::resume);
        hold_over::<A>(&client, &fleet, freeze, thaw).await;
    });
}

fn connections_that_are_cut_for_a_second<A: Adapter>() {
    let fleet = Fleet::start(5);
    let proxies: Vec<Proxy> = fleet.addresses().into_iter().map(Proxy::start).collect();
    A::run(async {
        let urls = proxies.iter().map(Proxy::url);
        let client = A::builder().nodes(urls).unwrap().build().unwrap();
        let cut = || {
            for proxy in &proxies {
                proxy.switch_door(Door::Refuse);
                proxy.cut(Cut::Reset);
            }
        };
        let heal = || proxies.iter().for_each(Proxy::heal);
        let failures = hold_over::<A>(&client, &fleet, cut, heal).await;
        assert_eq!(failures, 1, "no extension has failed during the outage");
    });
}

/// A lease of 3 s is renewed every second.
fn a_deleted_key_is_reported_within_a_renewal_interval<A: Adapter>() {
    let ttl = Duration::from_secs(3);
    let fleet = Fleet::start(3);
    let delete: &[&str] = &["DEL", "key"];
    A::run(async {
        let client = A::builder().nodes(fleet.urls()).unwrap().build().unwrap();
        all_ready::<A>(&client).await;
        // a minority gets the key back
        let guard = client.lock("key").ttl(ttl).try_acquire().await.unwrap();
        Connection::to(&fleet[0]).call(delete);
        A::sleep(ttl).await;
        assert!(guard.is_held());
        assert_eq!(keys(&fleet[0]), ["key"]);
        guard.release().await;
        // FLUSHALL comes last, because a client with the strict check does not let the nodes vote afterwards
        for (nodes, command) in [(3, delete), (2, delete), (3, &["FLUSHALL"])] {
            let guard = client.lock("key").ttl(ttl).try_acquire().await.unwrap();
            for server in fleet.iter().take(nodes) {
                Connection::to(server).call(command);
            }
            let deleted = Instant::now();
            let lost = guard.lost().await;
            let told = deleted.elapsed();
            println!("{}: {command:?} on {nodes}: told after {told:?}", A::NAME);
            assert_eq!(lost.cause, LostCause::KeyMissing);
            assert!(told < ttl / 3 + ttl / 6, "told after {told:?}");
            guard.release().await;
        }
    });
}

fn a_loss_is_reported_in_time_when_all_servers_freeze<A: Adapter>() {
    let fleet = Fleet::start(5);
    A::run(async {
        let client = A::builder().nodes(fleet.urls()).unwrap().build().unwrap();
        all_ready::<A>(&client).await;
        for ttl in [600, 1_500] {
            let ttl = Duration::from_millis(ttl);
            let guard = client.lock("key").ttl(ttl).try_acquire().await.unwrap();
            A::sleep(ttl / 2).await;
            assert!(
                guard.extension().count > 0,
                "extended while the servers answered"
            );
            for server in fleet.iter() {
                server.pause();
            }
            let lost = guard.lost().await;
            let told = Instant::now();
            let early = guard.valid_until().checked_duration_since(told);
            println!(
                "{}: ttl {ttl:?}: told {early:?} before valid_until",
                A::NAME
            );
            assert_eq!(lost.cause, LostCause::Expired);
            assert!(
                early.is_some(),
                "told {:?} late",
                told - guard.valid_until()
            );
            assert!(early < Some(ttl / 2), "the loss was reported too early");
            assert!(!guard.is_held());
            for server in fleet.iter() {
                server.resume();
            }
            let released = guard.release().await;
            assert_eq!(released.verdict, Verdict::ExpiredEarlier, "{released}");
            all_ready::<A>(&client).await;
        }
    });
}

fn the_work_stops_when_the_lock_is_lost<A: Adapter>() {
    let fleet = Fleet::start(3);
    A::run(async {
        let client = A::builder().nodes(fleet.urls()).unwrap().build().unwrap();
        all_ready::<A>(&client).await;
        let ttl = Duration::from_millis(500);
        let guard = client.lock("key").ttl(ttl).try_acquire().await.unwrap();
        assert_eq!(guard.run(async { 42 }).await.unwrap(), 42);
        for server in fleet.iter() {
            server.pause();
        }
        let stopped = guard
            .run(A::sleep(Duration::from_secs(30)))
            .await
            .unwrap_err();
        assert_eq!(stopped.cause, LostCause::Expired);
        assert!(Instant::now() <= guard.valid_until());
        for server in fleet.iter() {
            server.resume();
        }
    });
}
