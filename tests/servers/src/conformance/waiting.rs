//! Many tasks and clients wait for the same locks.

use core::iter;
use core::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use core::time::Duration;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Instant;

use quorlock_driver::{Fairness, Task, Verdict};

use super::Adapter;
use super::bench::{Bench, all_keys, block_on, client, poll_once, proxies, wait_ready, wait_until};
use crate::proxy::Cut;
use crate::safety::assert_safe;
use crate::servers::{Fleet, Server, calls, statistics};

/// Long enough to notice a waiter that polls.
const WHILE: Duration = Duration::from_millis(500);
/// A waiter with a subscription gets the lock within this time. If it missed the message, it would ask again only after 4 s.
const SOON: Duration = Duration::from_secs(2);

/// The number of scripts that a server has executed.
fn scripts(server: &Server) -> u64 {
    let ran = statistics(server).into_iter();
    ran.filter(|it| it.name == "evalsha")
        .map(|it| it.calls)
        .sum()
}

/// A waiter asks twice. After that it sends nothing until the holder, another client, releases the lock.
pub fn waiter_is_told_of_a_release(adapter: &dyn Adapter) {
    let servers = Fleet::start(3);
    let bench = Bench::new(adapter);
    let (holder, waiter) = (bench.client(&servers.urls()), bench.client(&servers.urls()));
    wait_ready(&holder);
    wait_ready(&waiter);
    let guard = block_on(holder.lock("k").try_acquire()).unwrap();
    let before: Vec<u64> = servers.iter().map(scripts).collect();
    let taken = thread::spawn(move || {
        let guard = block_on(waiter.lock("k").acquire()).unwrap();
        (Instant::now(), guard)
    });
    thread::sleep(WHILE);
    for (server, before) in servers.iter().zip(before) {
        // a release may follow each of the two
        let asked = scripts(server) - before;
        assert!((1..=4).contains(&asked), "{asked} commands of a waiter");
    }
    let released = Instant::now();
    drop(guard);
    let (taken, guard) = taken.join().unwrap();
    let latency = taken.duration_since(released);
    assert!(latency < SOON, "{latency:?}");
    drop(guard);
}

/// The tasks of one client get a lock in order, with one command to each node for each task.
pub fn waiters_of_one_client_take_turns(adapter: &dyn Adapter) {
    const TASKS: usize = 40;
    let servers = Fleet::start(3);
    let bench = Bench::new(adapter);
    let client = bench.client(&servers.urls());
    wait_ready(&client);
    let guard = block_on(client.lock("k").try_acquire()).unwrap();
    let before: Vec<u64> = servers.iter().map(scripts).collect();
    let order = Arc::new(Mutex::new(Vec::new()));
    // one by one, because a task asks for the lock when it is first polled
    let mut waiting: Vec<_> = (0..TASKS)
        .map(|_| Box::pin(client.lock("k").acquire()))
        .collect();
    for future in &mut waiting {
        assert!(poll_once(future).is_pending());
    }
    drop(guard);
    bench.run_all(waiting.into_iter().enumerate().map(|(task, future)| {
        let order = Arc::clone(&order);
        async move {
            let guard = future.await.unwrap();
            order.lock().unwrap().push(task);
            drop(guard);
        }
    }));
    assert!(order.lock().unwrap().is_sorted(), "{order:?}");
    for (server, before) in servers.iter().zip(before) {
        let asked = scripts(server) - before;
        assert!(
            asked <= TASKS as u64 + 10,
            "{asked} commands for {TASKS} turns"
        );
    }
    block_on(client.close(SOON));
    assert_eq!(all_keys(&servers), [""; 0]);
}

/// After all its connections have broken, a waiter subscribes again on the new ones.
pub fn waiter_subscribes_again_on_a_new_connection(adapter: &dyn Adapter) {
    let servers = Fleet::start(3);
    let proxies = proxies(&servers);
    let bench = Bench::new(adapter);
    let (holder, waiter) = (
        bench.client(&servers.urls()),
        bench.client_through(&proxies),
    );
    wait_ready(&holder);
    wait_ready(&waiter);
    let guard = block_on(holder.lock("k").try_acquire()).unwrap();
    let asking = waiter.clone();
    let taken = thread::spawn(move || block_on(asking.lock("k").acquire()).unwrap());
    thread::sleep(WHILE / 5);
    let subscriptions = || servers.iter().map(|it| calls(it, "subscribe")).sum::<u64>();
    let before = subscriptions();
    for proxy in &proxies {
        proxy.cut(Cut::Reset);
    }
    wait_until("a connection is lost", || {
        waiter.nodes().iter().any(|node| node.problem.is_some())
    });
    wait_ready(&waiter);
    // a client on a connection of redis-rs never subscribes
    wait_until("a new subscription", || {
        before == 0 || subscriptions() > before
    });
    thread::sleep(WHILE / 5);
    let released = Instant::now();
    drop(guard);
    let guard = taken.join().unwrap();
    let latency = released.elapsed();
    assert!(latency < SOON, "{latency:?}");
    drop(guard);
}

/// Waiters arrive one after the other, at two clients in turn.
const WAITERS: usize = 8;

/// The time between two waiters: more than the error of the clients' estimates of the servers' time.
const APART: Duration = Duration::from_millis(50);

/// Waiters of two clients arrive while a lock is held. Each gets it in its turn.
pub fn waiters_of_all_clients_are_served_in_order(adapter: &dyn Adapter) {
    let servers = Fleet::start(3);
    let bench = Bench::new(adapter);
    let queueing = || {
        let client = client(&bench.runtime, &servers.urls(), |builder| {
            builder.fairness(Fairness::QUEUE)
        });
        wait_ready(&client);
        client
    };
    let clients = [queueing(), queueing(), queueing()];
    let [holder, waiting @ ..] = &clients;
    let guard = block_on(holder.lock("key").acquire()).unwrap();
    let served = Arc::new(Mutex::new(Vec::new()));
    let waiters = (0..WAITERS).map(|number| -> Task {
        thread::sleep(APART);
        let lock = waiting[number % waiting.len()].lock("key");
        let served = Arc::clone(&served);
        Box::pin(async move {
            let guard = lock.acquire().await.unwrap();
            served.lock().unwrap().push(number);
            guard.release().await;
        })
    });
    let release = iter::once_with(|| -> Task {
        thread::sleep(APART);
        Box::pin(async move {
            guard.release().await;
        })
    });
    // each task starts when its waiter arrives
    bench.run_all(waiters.chain(release));
    let served = served.lock().unwrap();
    assert!(served.iter().copied().eq(0..WAITERS), "{served:?}");
    for client in clients {
        block_on(client.close(Duration::from_secs(5)));
    }
    assert_eq!(all_keys(&servers), [""; 0]);
}

const TASKS: usize = 1_000;

/// A thousand tasks lock a key each.
pub fn crowd_on_distinct_keys(adapter: &dyn Adapter) {
    let servers = Fleet::start(3);
    let bench = Bench::new(adapter);
    let client = bench.client(&servers.urls());
    wait_ready(&client);
    let verdicts = bench.run_all((0..TASKS).map(|task| {
        let client = client.clone();
        async move {
            let guard = client.lock(format!("key {task}")).acquire().await.unwrap();
            assert!(guard.is_held());
            guard.release().await.verdict
        }
    }));
    assert!(verdicts.iter().all(|verdict| *verdict == Verdict::Verified));
    let report = block_on(client.close(Duration::from_secs(5)));
    assert!(report.unconfirmed.is_empty(), "{report:?}");
    assert_eq!(all_keys(&servers), [""; 0]);
}

/// A thousand tasks of four clients share a hundred keys. Each task gets its lock, and no two tasks hold the same key.
pub fn crowd_on_the_same_keys(adapter: &dyn Adapter) {
    const KEYS: usize = 100;
    let servers = Fleet::start(3);
    let bench = Bench::new(adapter);
    let clients: Vec<_> = (0..4).map(|_| bench.client(&servers.urls())).collect();
    clients.iter().for_each(wait_ready);
    let resources: Arc<Vec<Resource>> = Arc::new((0..KEYS).map(|_| Resource::default()).collect());
    bench.run_all((0..TASKS).map(|task| {
        // each client wants each key
        let (client, index) = (clients[task / KEYS % clients.len()].clone(), task % KEYS);
        let (resources, runtime) = (Arc::clone(&resources), Arc::clone(&bench.runtime));
        async move {
            let guard = client.lock(format!("key {index}")).acquire().await.unwrap();
            resources[index].visit();
            runtime
                .timer(runtime.now() + Duration::from_millis(1))
                .await;
            assert!(guard.is_held());
            resources[index].leave();
            drop(guard);
        }
    }));
    let visits: u32 = resources
        .iter()
        .map(|resource| resource.visits.load(Ordering::SeqCst))
        .sum();
    assert_eq!(visits as usize, TASKS);
    for client in clients {
        block_on(client.close(Duration::from_secs(5)));
    }
    assert_eq!(all_keys(&servers), [""; 0]);
}

/// Two threads outside of the runtime send requests at any moment. If the client's task overlooked one, the request would wait
/// for the next timer, about a second later.
pub fn no_request_is_overlooked(adapter: &dyn Adapter) {
    const ROUNDS: usize = 1_000;
    let servers = Fleet::start(3);
    let bench = Bench::new(adapter);
    let client = bench.client(&servers.urls());
    wait_ready(&client);
    let slowest = |key: &'static str| {
        let client = client.clone();
        thread::spawn(move || {
            let round = || {
                let start = Instant::now();
                let guard = block_on(client.lock(key).try_acquire()).unwrap();
                assert_eq!(block_on(guard.release()).verdict, Verdict::Verified);
                start.elapsed()
            };
            (0..ROUNDS).map(|_| round()).max().unwrap()
        })
    };
    let threads = [slowest("a"), slowest("b")];
    for thread in threads {
        let slowest = thread.join().unwrap();
        assert!(slowest < Duration::from_millis(500), "{slowest:?}");
    }
}

/// A resource for one visitor at a time.
#[derive(Default)]
struct Resource {
    taken: AtomicBool,
    visits: AtomicU32,
}

impl Resource {
    fn visit(&self) {
        let taken = self.taken.swap(true, Ordering::SeqCst);
        assert_safe(!taken, "two visitors at a time");
        self.visits.fetch_add(1, Ordering::SeqCst);
    }

    fn leave(&self) {
        assert!(self.taken.swap(false, Ordering::SeqCst), "left twice");
    }
}
