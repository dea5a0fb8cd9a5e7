//! Locks on keys of several shards: one shard is down, a lock is lost in part, or many clients want two keys each.

use core::assert_matches;
use core::sync::atomic::{AtomicBool, Ordering};
use core::time::Duration;
use std::collections::BTreeMap;
use std::env;
use std::thread;
use std::time::Instant;

use quorlock_driver::{AcquireError, Client, ExtendError, KeysError, LostCause, Verdict};
use quorlock_groups::{MultiGuard, MultiRequest, Placement, PlacementError, Shards};

use super::Adapter;
use super::bench::{
    Bench, HANG, all_keys, block_on, poll_once, shards, wait_for_releases, wait_ready, wait_until,
};
use crate::safety::assert_safe;
use crate::servers::{Fleet, Server};
use crate::stats::{median, quantile};

/// One key of the first shard and two keys of the second.
const KEYS: [&str; 3] = ["key-0", "key-1", "key-3"];

/// If one shard stops answering, its part of the lock is lost when its validity ends, and with it the whole lock. The error names
/// the shard.
pub fn losing_one_part_loses_the_whole_lock(adapter: &dyn Adapter) {
    let fleets = [Fleet::start(1), Fleet::start(1)];
    let bench = Bench::new(adapter);
    let shards = shards(&bench, &fleets);
    let [short, long] = [500, 1_000].map(Duration::from_millis);
    let request = shards.lock_all(KEYS).unwrap().ttl(short);
    let guard = block_on(request.acquire_within(HANG)).unwrap();
    assert_eq!(guard.parts().len(), 2);
    assert_eq!(guard.tokens().count(), 3);
    let extended = block_on(guard.extend(long)).unwrap();
    assert!(extended <= guard.valid_until());
    assert!(guard.parts().iter().all(|part| part.ttl() == long));
    fleets[1][0].pause();
    let until = guard.valid_until();
    let lost = block_on(guard.run(core::future::pending::<()>())).unwrap_err();
    let told = Instant::now();
    fleets[1][0].resume();
    assert_eq!(lost.shard.as_deref(), Some("shard-1"));
    assert!(lost.keys.iter().eq(["key-1", "key-3"]));
    assert_eq!(lost.result.cause, LostCause::Expired);
    // the client may have sent another extension
    assert!(lost.result.valid_until >= until && told < lost.result.valid_until + HANG / 4);
    assert!(!guard.is_held() && guard.remaining().is_zero());
    assert!(guard.parts()[0].is_held(), "the other shard is well");
    let extend = block_on(guard.extend(long)).unwrap_err();
    assert_eq!(extend.shard, lost.shard);
    assert_eq!(extend.result, ExtendError::Lost(lost.result));
    let release = block_on(guard.release());
    assert_eq!(release.verdict, Verdict::ExpiredEarlier);
    assert_eq!(all_keys(&fleets[0]), [""; 0]);
    let verdicts: Vec<_> = release.parts.iter().map(|it| it.result.verdict).collect();
    assert_eq!(verdicts, [Verdict::Verified, Verdict::ExpiredEarlier]);
    assert!(
        release
            .to_string()
            .contains("`key-1` + `key-3` of shard \"shard-1\": lost before")
    );
    for fleet in &fleets {
        wait_for_releases(fleet);
    }
}

/// While a shard is down, an acquisition that needs it fails by its deadline and names the shard. Meanwhile it does not keep
/// locks on the other shards.
pub fn a_shard_that_is_down_keeps_nothing_of_the_others(adapter: &dyn Adapter) {
    const PATIENCE: Duration = Duration::from_secs(1);
    let fleets = [Fleet::start(3), Fleet::start(3)];
    let bench = Bench::new(adapter);
    let shards = shards(&bench, &fleets);
    fleets[1].iter().for_each(Server::pause);
    let began = Instant::now();
    let mut acquire = Box::pin(shards.lock_all(KEYS).unwrap().acquire_within(PATIENCE));
    let mut was_held = false;
    let mut was_free_again = false;
    let error = loop {
        if let core::task::Poll::Ready(outcome) = poll_once(&mut acquire) {
            break outcome.unwrap_err();
        }
        assert!(began.elapsed() < HANG / 4, "the deadline is over");
        let is_held = !all_keys(&fleets[0]).is_empty();
        was_free_again |= was_held && !is_held;
        was_held |= is_held;
    };
    let took = began.elapsed();
    fleets[1].iter().for_each(Server::resume);
    assert_matches!(error, AcquireError::Unreachable { .. }, "{error}");
    let refusal = error.refusal().unwrap();
    assert_eq!(refusal.shard.as_deref(), Some("shard-1"));
    assert_eq!(refusal.problems.len(), 3, "{error}");
    assert!(refusal.waited >= PATIENCE, "{error}");
    assert!(took >= PATIENCE, "{took:?}");
    assert!(
        was_held && was_free_again,
        "given back before it is waited for"
    );
    for fleet in &fleets {
        wait_for_releases(fleet);
    }
}

/// Acquisitions and guards leave no keys on any shard, whenever they are dropped.
pub fn cancelled_over_several_shards(adapter: &dyn Adapter) {
    let fleets = [Fleet::start(1), Fleet::start(1)];
    let bench = Bench::new(adapter);
    let shards = shards(&bench, &fleets);
    // every other acquisition waits for this key, after it has released the others
    let holder = block_on(shards.lock("key-0").unwrap().acquire()).unwrap();
    for step in 0..60 {
        let keys = if step % 2 == 0 {
            KEYS
        } else {
            ["key-1", "key-2", "key-3"]
        };
        let mut acquire = Box::pin(shards.lock_all(keys).unwrap().acquire());
        let mut held = None;
        for _ in 0..step {
            if let core::task::Poll::Ready(guard) = poll_once(&mut acquire) {
                held = Some(guard.unwrap());
                break;
            }
            thread::sleep(Duration::from_micros(50));
        }
        drop(acquire);
        drop(held);
    }
    drop(holder);
    for fleet in &fleets {
        wait_for_releases(fleet);
    }
    let guard = block_on(shards.lock_all(KEYS).unwrap().try_acquire()).unwrap();
    assert_eq!(block_on(guard.release()).verdict, Verdict::Verified);
}

/// If one part is lost while the client waits for another part, the lock is not granted.
pub fn a_part_lost_during_the_acquisition_is_not_held(adapter: &dyn Adapter) {
    let fleets = [Fleet::start(1), Fleet::start(1)];
    let bench = Bench::new(adapter);
    let shards = shards(&bench, &fleets);
    fleets[1][0].pause();
    let mut acquire = Box::pin(shards.lock_all(KEYS).unwrap().acquire());
    wait_until("the first part is granted", || {
        assert!(poll_once(&mut acquire).is_pending());
        !all_keys(&fleets[0]).is_empty()
    });
    thread::sleep(Duration::from_millis(50));
    assert!(poll_once(&mut acquire).is_pending());
    let (_, first) = shards.shard(b"key-0").unwrap();
    block_on(first.close(HANG));
    fleets[1][0].resume();
    assert_eq!(block_on(acquire).unwrap_err(), AcquireError::Closed);
    for fleet in &fleets {
        wait_for_releases(fleet);
    }
}

/// Requests without keys, with the same key twice, or with a key that belongs to no shard.
pub fn invalid_keys_are_refused(adapter: &dyn Adapter) {
    let fleets = [Fleet::start(1), Fleet::start(1)];
    let bench = Bench::new(adapter);
    let shards = shards(&bench, &fleets);
    let (_, client) = shards.shard(b"key-1").unwrap();
    let twice = MultiRequest::new([client.lock("key-1"), client.lock_all(["key-3", "key-1"])]);
    for (request, error) in [
        (shards.lock_all([""; 0]).unwrap(), KeysError::None),
        (twice, KeysError::Repeated("key-1".into())),
        (
            shards.lock_all(["key-2", "key-1", "key-2"]).unwrap(),
            KeysError::Repeated("key-2".into()),
        ),
    ] {
        let refused = block_on(request.try_acquire()).unwrap_err();
        assert_eq!(refused, AcquireError::BadKeys(error));
    }
    let placed = shards.lock_all(["key-1", "key"]);
    assert_eq!(placed.unwrap_err(), PlacementError::NoNumber);
}

/// The number of shards, each with three servers.
const SHARDS: usize = 5;

/// The shard that is paused.
const DOWN: &str = "shard-3";

/// How long an acquisition may take.
const DOWN_PATIENCE: Duration = Duration::from_millis(300);

/// One of five shards is paused. Requests for its keys fail by their deadline and name the shard. Locks on the other shards are
/// as fast as before.
pub fn a_shard_that_is_down_does_not_delay_the_others(adapter: &dyn Adapter) {
    let fleets: Vec<Fleet> = (0..SHARDS).map(|_| Fleet::start(3)).collect();
    let bench = Bench::new(adapter);
    let clients: Vec<Client> = fleets.iter().map(|it| bench.client(&it.urls())).collect();
    clients.iter().for_each(wait_ready);
    for placement in [
        Placement::HashSlot,
        Placement::Modulo,
        Placement::Rendezvous,
    ] {
        let named = (0..)
            .map(|index| format!("shard-{index}"))
            .zip(clients.clone());
        let shards = Shards::new(placement, named).unwrap();
        let before = lock_all(&shards);
        assert!(
            before
                .keys()
                .map(String::as_str)
                .eq(shards.iter().map(|(name, _)| name))
        );
        assert!(
            before.values().all(|it| it.refused.is_empty()),
            "{before:?}"
        );
        for server in fleets[3].iter() {
            server.pause();
        }
        let during = lock_all(&shards);
        for server in fleets[3].iter() {
            server.resume();
        }
        clients.iter().for_each(wait_ready);
        for (name, keys) in &during {
            if name == DOWN {
                assert!(keys.latencies.is_empty() && !keys.refused.is_empty());
                for (message, took) in &keys.refused {
                    assert!(message.contains("of shard \"shard-3\""), "{message}");
                    assert!(
                        *took < DOWN_PATIENCE + Duration::from_millis(250),
                        "{took:?}"
                    );
                }
                continue;
            }
            assert!(keys.refused.is_empty(), "{name}: {keys:?}");
            let (usual, now) = (median(&before[name].latencies), median(&keys.latencies));
            println!(
                "{placement:?} {name}: {usual:?} a lock with all shards, {now:?} without {DOWN}"
            );
            // a paused shard must not cost its deadline, which is a hundred times as long
            assert!(
                now < usual * 3 + Duration::from_millis(5),
                "{name}: {usual:?}, then {now:?}"
            );
        }
    }
    for client in &clients {
        block_on(client.close(Duration::from_secs(5)));
    }
    for fleet in &fleets {
        assert_eq!(all_keys(fleet), [""; 0]);
    }
}

/// The results for the keys of one shard.
#[derive(Debug, Default)]
struct Keys {
    /// Of granted locks.
    latencies: Vec<Duration>,
    refused: Vec<(String, Duration)>,
}

/// Acquires and releases some keys one after the other. Returns the results for each shard.
fn lock_all(shards: &Shards) -> BTreeMap<String, Keys> {
    let mut outcome = BTreeMap::<String, Keys>::new();
    for id in 0..40 {
        let key = format!("invoice-{id}");
        let (name, _) = shards.shard(key.as_bytes()).unwrap();
        let keys = outcome.entry(name.to_string()).or_default();
        let began = Instant::now();
        match block_on(shards.lock(key).unwrap().acquire_within(DOWN_PATIENCE)) {
            Ok(guard) => {
                keys.latencies.push(began.elapsed());
                block_on(guard.release());
            }
            Err(error @ (AcquireError::Unreachable { .. } | AcquireError::Deadline { .. })) => {
                assert_eq!(error.refusal().unwrap().shard.as_deref(), Some(&**name));
                keys.refused.push((error.to_string(), began.elapsed()));
            }
            Err(error) => panic!("{error}"),
        }
    }
    outcome
}

const CLIENTS: u64 = 50;
const CROWD_KEYS: usize = 10;

/// How long the crowds run, unless `QUORLOCK_CROWD_SECONDS` is set.
const SECONDS: u64 = 3;

/// The deadline of an acquisition in a crowd. It is far longer than usual, so an acquisition that reaches it was stuck.
const CROWD_PATIENCE: Duration = Duration::from_secs(15);

/// How much later than its deadline an acquisition may end.
const LATE: Duration = Duration::from_secs(2);

/// Two clients want the same two keys of two shards in opposite orders, again and again.
pub fn crossed_keys_of_two_shards(adapter: &dyn Adapter) {
    let fleets = [Fleet::start(3), Fleet::start(3)];
    let crossed = |client, _: &mut _| if client == 0 { [0, 1] } else { [1, 0] };
    crowd(adapter, &fleets, 2, crossed);
}

/// Fifty clients lock pairs of ten keys on three shards.
pub fn pairs_of_keys_over_three_shards(adapter: &dyn Adapter) {
    crowd(adapter, &[1; 3].map(Fleet::start), CLIENTS, any_pair);
}

/// Fifty clients lock pairs of ten keys on one group of three servers.
pub fn pairs_of_keys_on_one_group(adapter: &dyn Adapter) {
    crowd(adapter, &[Fleet::start(3)], CLIENTS, any_pair);
}

fn any_pair(_: u64, random: &mut fastrand::Rng) -> [usize; 2] {
    let one = random.usize(..CROWD_KEYS);
    [one, (one + random.usize(1..CROWD_KEYS)) % CROWD_KEYS]
}

/// `clients` clients acquire and release the keys that `wants` returns.
fn crowd(
    adapter: &dyn Adapter,
    fleets: &[Fleet],
    clients: u64,
    wants: impl Fn(u64, &mut fastrand::Rng) -> [usize; 2] + Sync,
) {
    let seconds = env::var("QUORLOCK_CROWD_SECONDS").map_or(SECONDS, |text| text.parse().unwrap());
    let bench = Bench::new(adapter);
    let visitors = [const { AtomicBool::new(false) }; CROWD_KEYS];
    let all_shards: Vec<Shards> = (0..clients).map(|_| shards(&bench, fleets)).collect();
    let start = Instant::now();
    let waited: Vec<Vec<Duration>> = thread::scope(|scope| {
        let client = |(client, shards): (u64, Shards)| {
            let (visitors, wants) = (&visitors, &wants);
            scope.spawn(move || {
                let mut random = fastrand::Rng::with_seed(client);
                let mut waited = Vec::new();
                while start.elapsed().as_secs() < seconds {
                    let keys = wants(client, &mut random).map(|id| format!("key-{id}"));
                    let asked = Instant::now();
                    let request = shards.lock_all(keys).unwrap();
                    let guard = block_on(request.acquire_within(CROWD_PATIENCE)).unwrap();
                    waited.push(asked.elapsed());
                    visit(&guard, visitors);
                    assert_eq!(block_on(guard.release()).verdict, Verdict::Verified);
                }
                block_on(shards.close(Duration::from_secs(5)));
                waited
            })
        };
        let threads: Vec<_> = (0..).zip(all_shards).map(client).collect();
        threads.into_iter().map(|it| it.join().unwrap()).collect()
    });
    let took = start.elapsed();
    let fewest = waited.iter().map(Vec::len).min().unwrap();
    let all = waited.concat();
    println!(
        "{clients} clients: {} times both keys in {took:.1?}, {} a second, each at least {fewest} times; waited {:?}, at most {:?}",
        all.len(),
        all.len() as u128 * 1_000 / took.as_millis(),
        median(&all),
        quantile(&all, 1.0),
    );
    assert!(quantile(&all, 1.0) < CROWD_PATIENCE + LATE);
    for fleet in fleets {
        wait_for_releases(fleet);
    }
}

/// Checks that no other client uses these keys.
fn visit(guard: &MultiGuard, visitors: &[AtomicBool; CROWD_KEYS]) {
    let at = |key: &[u8]| {
        let last = key.last().map_or(0, |digit| usize::from(digit - b'0'));
        &visitors[last]
    };
    for (key, token) in guard.tokens() {
        assert!(token.is_some());
        let taken = at(key).swap(true, Ordering::SeqCst);
        assert_safe(!taken, format_args!("two clients hold {key:?}"));
    }
    // longer than a round trip, so that a second holder would meet this one
    thread::sleep(Duration::from_millis(1));
    assert!(guard.is_held());
    for (key, _) in guard.tokens() {
        at(key).store(false, Ordering::SeqCst);
    }
}
