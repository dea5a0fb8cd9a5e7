//! Replicas, sentinels and Redis Cluster.

use core::assert_matches;
use core::sync::atomic::{AtomicBool, Ordering};
use core::time::Duration;
use std::sync::Arc;
use std::thread;

use quorlock_driver::{Builder, Client, Problem, Replication, RestartCheck, Verdict};
use quorlock_groups::lock_across;

use super::Adapter;
use super::bench::{Bench, all_keys, block_on, client, wait_ready};
use crate::connection::keys;
use crate::servers::{Cluster, Options, PRIMARIES, Sentinels, Server, home_of, slot_of};

/// Longer than a failover, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(15);

/// A grant counts if the replica receives it, and is released if it does not.
pub fn a_grant_needs_the_replica(adapter: &dyn Adapter) {
    let plain = Options::new();
    let [primary, replica] = [(); 2].map(|()| Server::start(&plain));
    replica.follow(&primary);
    let bench = Bench::new(adapter);
    let client = client(&bench.runtime, &[primary.url()], |builder| {
        // the strict check would exclude a server with a replica
        let builder = builder.restart_check(RestartCheck::Off);
        builder.replicas(Replication::new(1))
    });
    wait_ready(&client);
    let guard = block_on(client.lock("key").acquire_within(PATIENCE)).unwrap();
    assert_eq!(keys(&replica), ["key"]);
    let release = block_on(guard.release());
    assert_eq!(release.verdict, Verdict::Verified, "{release}");
    replica.pause();
    let error = block_on(client.lock("key").try_acquire()).unwrap_err();
    replica.resume();
    let problems = &error.refusal().unwrap().problems;
    assert_matches!(
        problems[0].1,
        Problem::TooFewReplicas {
            fsync: false,
            got: 0,
            wanted: 1
        },
        "{error}"
    );
    let report = block_on(client.close(Duration::from_secs(5)));
    assert!(report.unconfirmed.is_empty(), "{report:?}");
    assert_eq!(all_keys(&[primary]), [""; 0]);
}

/// The primary dies, and the client locks on the new primary that the sentinels name.
pub fn the_sentinels_are_followed(adapter: &dyn Adapter) {
    let watched = Sentinels::start(&Options::new());
    let bench = Bench::new(adapter);
    let client = client(&bench.runtime, &[watched.url()], |builder| {
        builder.restart_check(RestartCheck::Off)
    });
    let lock = || block_on(client.lock("key").acquire_within(PATIENCE)).unwrap();
    let guard = lock();
    assert_eq!(keys(&watched.primary), ["key"]);
    block_on(guard.release());
    watched.primary.kill();
    let guard = lock();
    assert_eq!(keys(&watched.replica), ["key"]);
    assert_eq!(block_on(guard.release()).verdict, Verdict::Verified);
}

const TASKS: usize = 200;

/// Keys of one slot.
const KEYS: usize = 20;

/// Tasks acquire and release locks of one slot while it moves through all primaries. No task fails.
pub fn a_slot_moves_without_errors(adapter: &dyn Adapter) {
    let cluster = Cluster::start(&Options::new());
    let bench = Bench::new(adapter);
    let client = cluster_client(&bench, &cluster);
    let slot = slot_of(&cluster[0], "{job} 0");
    let home = home_of(slot);
    let has_moved = Arc::new(AtomicBool::new(false));
    thread::scope(|scope| {
        scope.spawn(|| {
            for step in 0..2 * PRIMARIES {
                let [from, to] = [step, step + 1].map(|step| (home + step) % PRIMARIES);
                cluster.move_slot(slot, [from, to], || {
                    thread::sleep(Duration::from_millis(10));
                });
                // clients need some time to follow the slot
                thread::sleep(Duration::from_millis(300));
            }
            has_moved.store(true, Ordering::SeqCst);
        });
        bench.run_all((0..TASKS).map(|task| {
            let (client, has_moved) = (client.clone(), Arc::clone(&has_moved));
            async move {
                while !has_moved.load(Ordering::SeqCst) {
                    let lock = client.lock(format!("{{job}} {}", task % KEYS));
                    let guard = lock.acquire().await.unwrap();
                    assert!(guard.is_held());
                    let release = guard.release().await;
                    assert_eq!(release.verdict, Verdict::Verified, "{release}");
                }
            }
        }));
    });
    let report = block_on(client.close(Duration::from_secs(5)));
    assert!(report.unconfirmed.is_empty(), "{report:?}");
    assert_eq!(all_keys(&cluster[..PRIMARIES]), [""; 0]);
}

/// Keys of different slots form one lock, with a token for each slot.
pub fn keys_of_several_slots(adapter: &dyn Adapter) {
    let cluster = Cluster::start(&Options::new());
    let bench = Bench::new(adapter);
    let client = cluster_client(&bench, &cluster);
    let keys = ["{a} 1", "{b} 1", "{a} 2", "c", "d", "e"];
    let guard = block_on(lock_across(&client, keys).acquire()).unwrap();
    assert_eq!(guard.parts().len(), 5);
    assert!(guard.tokens().all(|(_, token)| token.is_some()));
    let mut held: Vec<_> = guard.tokens().map(|(key, _)| key.clone()).collect();
    held.sort_unstable();
    assert_eq!(held, ["c", "d", "e", "{a} 1", "{a} 2", "{b} 1"]);
    let other = block_on(lock_across(&client, ["d", "f"]).try_acquire());
    assert!(other.unwrap_err().to_string().starts_with("lock `d` not"));
    assert_eq!(block_on(guard.release()).verdict, Verdict::Verified);
    block_on(client.close(Duration::from_secs(5)));
    assert_eq!(all_keys(&cluster[..PRIMARIES]), [""; 0]);
}

/// A client that finds the cluster through one of its servers.
fn cluster_client(bench: &Bench, cluster: &Cluster) -> Client {
    let runtime = bench.runtime.clone();
    let builder = Builder::new(move || Ok(runtime)).cluster([cluster[0].url()]);
    // the servers are new
    builder
        .unwrap()
        .restart_check(RestartCheck::Off)
        .build()
        .unwrap()
}
