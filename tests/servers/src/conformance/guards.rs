//! How a held lock ends: the guard is dropped, the client is closed, the runtime ends, or another client adopts the lock.

use core::assert_matches;
use core::time::Duration;
use std::thread;
use std::time::Instant;

use quorlock_driver::{
    AcquireError, DetachError, ExtendError, LostCause, NodeVerdict, Ticket, Verdict,
};

use super::Adapter;
use super::bench::{
    Bench, all_keys, block_on, holds_within, poll_once, proxies, url, wait_ready, wait_until,
};
use crate::proxy::{Direction, Link};
use crate::safety::assert_safe;
use crate::servers::Fleet;

/// An acquisition leaves no key on any node, whenever its future is dropped.
pub fn cancelled_acquire_leaves_no_key(adapter: &dyn Adapter) {
    let servers = Fleet::start(3);
    let proxies = proxies(&servers);
    let bench = Bench::new(adapter);
    let client = bench.client_through(&proxies);
    wait_ready(&client);
    for proxy in &proxies {
        proxy.switch_both(Link::Delay(Duration::from_millis(2)));
    }
    proxies[2].switch(Direction::ToServer, Link::Delay(Duration::from_millis(8)));
    let mut granted = 0;
    for step in 0..60 {
        let mut acquire = Box::pin(client.lock(format!("k{step}")).acquire());
        if poll_once(&mut acquire).is_ready() {
            granted += 1;
        }
        thread::sleep(Duration::from_micros(200 * step));
        // later futures are dropped after the grant has arrived
        drop(acquire);
    }
    assert_eq!(granted, 0, "a grant without a round trip");
    let gone = holds_within(Duration::from_secs(1), || all_keys(&servers).is_empty());
    assert!(gone, "left behind: {:?}", all_keys(&servers));
    block_on(client.close(Duration::from_secs(1)));
}

/// A dropped guard releases its lock on every node, without anybody waiting for it.
pub fn dropped_guard_releases(adapter: &dyn Adapter) {
    let servers = Fleet::start(3);
    let bench = Bench::new(adapter);
    let client = bench.client(&servers.urls());
    wait_ready(&client);
    for _ in 0..20 {
        let guard = block_on(client.lock("k").try_acquire()).unwrap();
        let lost = guard.lost();
        drop(guard);
        // `lost` ends as well
        block_on(lost);
        let gone = holds_within(Duration::from_secs(1), || all_keys(&servers).is_empty());
        assert!(gone, "the key is still there");
    }
}

/// The client's task ends with the last client and guard, after it has released all locks.
pub fn last_handle_ends_the_task(adapter: &dyn Adapter) {
    let servers = Fleet::start(3);
    let proxies = proxies(&servers);
    let bench = Bench::new(adapter);
    let client = bench.client_through(&proxies);
    wait_ready(&client);
    let guard = block_on(client.lock("k").try_acquire()).unwrap();
    drop(client);
    thread::sleep(Duration::from_millis(50));
    assert!(guard.is_held(), "the guard keeps the client open");
    assert!(proxies.iter().all(|proxy| proxy.open() == 1));
    drop(guard);
    wait_until("connections closed", || {
        proxies.iter().all(|proxy| proxy.open() == 0)
    });
    assert_eq!(all_keys(&servers), [""; 0]);
}

/// A silent node delays `close` for as long as the caller allows, and the report names the node. All clones and a second call get
/// the same report.
pub fn close_reports_a_slow_node(adapter: &dyn Adapter) {
    let servers = Fleet::start(3);
    let proxies = proxies(&servers);
    let bench = Bench::new(adapter);
    let client = bench.client_through(&proxies);
    wait_ready(&client);
    let guard = block_on(client.lock("k").try_acquire()).unwrap();
    let lost = guard.lost();
    proxies[1].switch(Direction::ToServer, Link::Stall);
    let mut waiting = Box::pin(client.lock("k").acquire());
    assert!(poll_once(&mut waiting).is_pending());
    let time = Duration::from_millis(400);
    let clone = client.clone();
    let start = Instant::now();
    let other = thread::spawn(move || block_on(clone.close(time)));
    thread::sleep(Duration::from_millis(50));
    let second = block_on(client.close(Duration::from_mins(1)));
    let first = other.join().unwrap();
    let took = start.elapsed();
    assert_eq!(first, second);
    let name = proxies[1].address().to_string();
    assert_eq!(
        first.unconfirmed.iter().collect::<Vec<_>>(),
        [name.as_str()]
    );
    assert!(
        took >= time && took < time + Duration::from_millis(250),
        "{took:?}"
    );
    assert_eq!(block_on(lost).cause, LostCause::Closed);
    assert!(!guard.is_held());
    assert_eq!(block_on(waiting).unwrap_err(), AcquireError::Closed);
    assert_eq!(
        block_on(client.lock("k").acquire()).unwrap_err(),
        AcquireError::Closed
    );
    assert_eq!(block_on(guard.release()).verdict, Verdict::Verified);
}

/// A node that answers again during `close` gets its release.
pub fn close_waits_for_a_node_that_comes_back(adapter: &dyn Adapter) {
    let servers = Fleet::start(3);
    let bench = Bench::new(adapter);
    let client = bench.client(&servers.urls());
    wait_ready(&client);
    let guard = block_on(client.lock("k").try_acquire()).unwrap();
    servers[2].pause();
    let mut close = Box::pin(client.close(Duration::from_secs(10)));
    assert!(poll_once(&mut close).is_pending());
    thread::sleep(Duration::from_millis(200));
    assert!(poll_once(&mut close).is_pending());
    servers[2].resume();
    let report = block_on(close);
    assert!(report.unconfirmed.is_empty(), "{report:?}");
    assert_eq!(all_keys(&servers), [""; 0]);
    drop(guard);
}

/// A program may end right after `run`. So the lock must be free by then, or other hosts would wait for the end of its lease.
pub fn run_returns_after_the_release(adapter: &dyn Adapter) {
    let servers = Fleet::start(1);
    let proxies = proxies(&servers);
    let bench = Bench::new(adapter);
    let client = bench.client_through(&proxies);
    let delay = Link::Delay(Duration::from_millis(100));
    let work = async { proxies[0].switch(Direction::ToServer, delay) };
    block_on(client.lock("key").run(work)).unwrap();
    assert!(all_keys(&servers).is_empty(), "the lock is still held");
}

/// If the runtime ends while locks are held or waited for, no future hangs.
pub fn dropped_runtime(adapter: &dyn Adapter) {
    let servers = Fleet::start(3);
    let bench = Bench::new(adapter);
    let client = bench.client(&servers.urls());
    wait_ready(&client);
    let held = block_on(client.lock("held").try_acquire()).unwrap();
    let extended = block_on(client.lock("extended").try_acquire()).unwrap();
    // each future waits on its own thread, and must be woken
    let (lost, pending) = (held.lost(), client.lock("held").acquire());
    let lost = thread::spawn(move || block_on(lost));
    let pending = thread::spawn(move || block_on(pending).unwrap_err());
    thread::sleep(Duration::from_millis(100));
    bench.stop();
    assert_eq!(pending.join().unwrap(), AcquireError::Closed);
    assert_eq!(lost.join().unwrap().cause, LostCause::Abandoned);
    assert_eq!(block_on(extended.lost()).cause, LostCause::Abandoned);
    let error = block_on(extended.extend(Duration::from_secs(1))).unwrap_err();
    assert_matches!(
        error,
        ExtendError::Lost(lost) if lost.cause == LostCause::Abandoned,
        "{error}"
    );
    assert_eq!(
        block_on(held.run(async {})).unwrap_err().cause,
        LostCause::Abandoned
    );
    let release = block_on(held.release());
    assert_matches!(release.verdict, Verdict::Unverified { .. }, "{release}");
    assert!(
        release
            .nodes()
            .all(|(_, verdict)| verdict == NodeVerdict::Unknown),
        "{release}"
    );
    assert_eq!(
        block_on(client.lock("k").acquire()).unwrap_err(),
        AcquireError::Closed
    );
    let error = block_on(client.ready(Duration::from_secs(1))).unwrap_err();
    assert!(error.to_string().contains("0 of 3"), "{error}");
    let report = block_on(client.close(Duration::from_secs(1)));
    assert_eq!(report.unconfirmed.len(), 3);
    for address in servers.addresses() {
        assert!(
            report
                .unconfirmed
                .contains(url(address).trim_start_matches("redis://"))
        );
    }
    drop(extended);
}

/// Two clients adopt the same ticket at the same time, while a node is paused. One of them gets the lock, with a higher token. A
/// third client adopts the ticket after the release, and gets nothing.
pub fn a_ticket_that_is_delivered_twice_is_adopted_once(adapter: &dyn Adapter) {
    const TICKETS: usize = 100;
    const LEASE: Duration = Duration::from_secs(2);
    let servers = Fleet::start(3);
    let bench = Bench::new(adapter);
    let clients = [0; 3].map(|_| bench.client(&servers.urls()));
    clients.iter().for_each(wait_ready);
    let [web, workers @ ..] = &clients;
    for number in 0..TICKETS {
        if number == TICKETS / 2 {
            servers[1].pause();
        }
        let guard = block_on(web.lock("key %").ttl(LEASE).acquire()).unwrap();
        let (token, lost) = (guard.token(), guard.lost());
        let message = guard.detach().unwrap().to_string();
        assert_eq!(block_on(lost).cause, LostCause::Released);
        let ticket: Ticket = message.parse().unwrap();
        let adopt = |worker: &quorlock_driver::Client| {
            let (worker, ticket) = (worker.clone(), ticket.clone());
            async move { worker.adopt(&ticket).await }
        };
        // both guards exist until both clients have asked
        let adopted = bench.run_all(workers.iter().map(adopt));
        let refused = adopted.iter().filter_map(|it| it.as_ref().err());
        let refused: Vec<&AcquireError> = refused.collect();
        assert_safe(!refused.is_empty(), "two clients have adopted one ticket");
        assert_matches!(
            *refused,
            [AcquireError::Contended { .. }],
            "ticket {number}"
        );
        for guard in adopted.into_iter().flatten() {
            assert!(guard.is_held() && guard.token() > token);
            block_on(guard.release());
        }
        let late = block_on(adopt(web)).unwrap_err();
        assert_matches!(late, AcquireError::Contended { .. }, "{late}");
    }
    servers[1].resume();
    for client in clients {
        block_on(client.close(Duration::from_secs(5)));
    }
    // a client that gives up may leave the lock on a slow node
    let closed = Instant::now();
    wait_until("no key is left", || all_keys(&servers).is_empty());
    assert!(closed.elapsed() < LEASE + Duration::from_millis(500));
}

/// If no client adopts a ticket, the lock ends with its lease. A lock of several keys has no ticket.
pub fn a_ticket_that_is_lost_ends_with_the_lease(adapter: &dyn Adapter) {
    let servers = Fleet::start(3);
    let bench = Bench::new(adapter);
    let client = bench.client(&servers.urls());
    wait_ready(&client);
    let lock = client.lock("key").ttl(Duration::from_millis(500));
    let ticket = block_on(lock.clone().acquire()).unwrap().detach().unwrap();
    let refused = block_on(lock.clone().try_acquire()).unwrap_err();
    assert_matches!(refused, AcquireError::Contended { .. }, "{refused}");
    wait_until("the lease has ended", || all_keys(&servers).is_empty());
    let late = block_on(client.adopt(&ticket)).unwrap_err();
    assert_matches!(late, AcquireError::Contended { .. }, "{late}");
    let words = "): the ticket was used, or its lease has ended";
    assert!(late.to_string().ends_with(words), "{late}");
    let several = block_on(client.lock_all(["one", "two"]).acquire()).unwrap();
    assert_eq!(several.detach(), Err(DetachError::SeveralKeys));
    block_on(client.close(Duration::from_secs(5)));
    assert_eq!(all_keys(&servers), [""; 0]);
}
