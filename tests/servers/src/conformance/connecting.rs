//! Connections that are refused, half-open, slow or cut; Unix sockets; wrong passwords.

use core::assert_matches;
use core::time::Duration;
use std::sync::Arc;
use std::time::Instant;

use quorlock_driver::{AcquireError, Guard, NodeVerdict, Runtime, Timing, Verdict};

use super::Adapter;
use super::bench::{
    Bench, Troubled, all_keys, block_on, block_on_for, client, proxies, urls, wait_ready,
    wait_until,
};
use crate::connection::Connection;
use crate::proxy::{Cut, Door, Link};
use crate::servers::{Fleet, Options, Server};

/// How much later than its deadline a call may return on a busy machine.
const SLACK: Duration = Duration::from_millis(250);

/// If nodes refuse connections, the acquisition fails as `Unreachable` by its deadline and names them. When they accept
/// connections, it succeeds.
pub fn refused_connection(adapter: &dyn Adapter) {
    let servers = Fleet::start(3);
    let proxies = proxies(&servers);
    for proxy in &proxies {
        proxy.switch_door(Door::Refuse);
    }
    let bench = Bench::new(adapter);
    let client = bench.client_through(&proxies);
    let patience = Duration::from_millis(300);
    let start = Instant::now();
    let error = block_on(client.lock("k").acquire_within(patience)).unwrap_err();
    let took = start.elapsed();
    assert_matches!(error, AcquireError::Unreachable { .. }, "{error}");
    assert!(took < patience + SLACK, "{took:?}");
    let shown = error.to_string();
    for proxy in &proxies {
        assert!(shown.contains(&proxy.address().to_string()), "{shown}");
    }
    for proxy in &proxies {
        proxy.switch_door(Door::Forward);
    }
    let guard = block_on(client.lock("k").acquire_within(Duration::from_secs(10)));
    assert_eq!(
        block_on(guard.unwrap().release()).verdict,
        Verdict::Verified
    );
    block_on(client.close(Duration::from_secs(1)));
    assert_eq!(all_keys(&servers), [""; 0]);
}

/// Servers that accept connections and never answer delay neither the deadline of an acquisition nor `close`.
pub fn half_open_peer(adapter: &dyn Adapter) {
    let servers = Fleet::start(3);
    let proxies = proxies(&servers);
    for proxy in &proxies {
        proxy.switch_door(Door::Hold);
    }
    let bench = Bench::new(adapter);
    let client = bench.client_through(&proxies);
    let patience = Duration::from_millis(500);
    let start = Instant::now();
    let error = block_on(client.lock("k").acquire_within(patience)).unwrap_err();
    assert_matches!(error, AcquireError::Unreachable { .. }, "{error}");
    block_on(client.close(Duration::from_secs(1)));
    let took = start.elapsed();
    assert!(took < patience + Duration::from_secs(1) + SLACK, "{took:?}");
}

/// The client works if requests and replies arrive byte by byte.
pub fn one_byte_at_a_time(adapter: &dyn Adapter) {
    let servers = Fleet::start(3);
    let proxies = proxies(&servers);
    for proxy in &proxies {
        proxy.switch_both(Link::OneByte);
    }
    let bench = Bench::new(adapter);
    // the handshake sends all scripts, which takes seconds byte by byte on a busy machine
    let timing = Timing {
        connect_timeout: Duration::from_secs(30),
        ..Timing::DEFAULT
    };
    let client = client(&bench.runtime, &urls(&proxies), |it| it.timing(timing));
    for round in 0..5 {
        let guard = block_on_for(Duration::from_secs(40), client.lock("k").acquire()).unwrap();
        let before = guard.valid_until();
        let after = block_on(guard.extend(Duration::from_secs(20))).unwrap();
        assert!(after > before, "round {round}");
        assert_eq!(
            block_on(guard.release()).verdict,
            Verdict::Verified,
            "round {round}"
        );
    }
    block_on(client.close(Duration::from_secs(5)));
    assert_eq!(all_keys(&servers), [""; 0]);
}

/// If the first address of a host does not answer, the client soon tries the next one.
pub fn a_silent_address_is_skipped(adapter: &dyn Adapter) {
    let server = Server::start(&Options::new());
    let bench = Bench::new(adapter);
    let troubled = Troubled::new(&bench.runtime);
    troubled.add_silent_address("192.0.2.1:6379".parse().unwrap());
    let runtime: Arc<dyn Runtime> = Arc::new(troubled);
    let url = format!("redis://localhost:{}", server.address().port());
    let client = client(&runtime, &[url], |builder| builder);
    let start = Instant::now();
    let guard = block_on(client.lock("k").acquire_within(Duration::from_secs(4))).unwrap();
    let took = start.elapsed();
    assert!(
        took >= Duration::from_millis(250),
        "{took:?}: the silent address was not tried"
    );
    assert_eq!(block_on(guard.release()).verdict, Verdict::Verified);
}

/// All connections are cut while a client holds a lock. The client renews the lock over new connections and releases it.
pub fn reconnects(adapter: &dyn Adapter) {
    let servers = Fleet::start(3);
    let proxies = proxies(&servers);
    let bench = Bench::new(adapter);
    let client = bench.client_through(&proxies);
    let acquire = client.lock("k").ttl(Duration::from_secs(3));
    let guard = block_on(acquire.acquire_within(Duration::from_secs(5))).unwrap();
    for cut in [Cut::Finish, Cut::Reset] {
        for proxy in &proxies {
            proxy.cut(cut);
        }
        let extended = guard.extension().count;
        wait_until("an extension after the cut", || {
            guard.extension().count > extended
        });
        assert!(guard.is_held());
    }
    wait_ready(&client);
    assert_eq!(block_on(guard.release()).verdict, Verdict::Verified);
    block_on(client.close(Duration::from_secs(1)));
    assert_eq!(all_keys(&servers), [""; 0]);
}

/// A Unix socket works like a TCP port.
pub fn unix_socket(adapter: &dyn Adapter) {
    let server = Server::start(&Options::new());
    let url = format!("unix://{}?db=3", server.socket().display());
    let bench = Bench::new(adapter);
    let client = bench.client(&[url]);
    let guard = block_on(client.lock("k").acquire_within(Duration::from_secs(5))).unwrap();
    assert_eq!(holder(&server, "3", &guard), guard.owner().to_string());
    let release = block_on(guard.release());
    let name = format!("{}/3", server.socket().display());
    assert!(release.nodes().eq([(name.as_str(), NodeVerdict::Released)]));
    block_on(client.close(Duration::from_secs(1)));
}

/// An acquisition with a wrong password fails at once. The error has the names and words of the nodes, but not the password.
pub fn wrong_password(adapter: &dyn Adapter) {
    let servers = Fleet::start_with(3, &Options::new().with_password("right"));
    let urls: Vec<_> = servers
        .addresses()
        .into_iter()
        .map(|at| format!("redis://:wr0ng@{at}"))
        .collect();
    let bench = Bench::new(adapter);
    let client = bench.client(&urls);
    let start = Instant::now();
    let error = block_on(client.lock("k").acquire()).unwrap_err();
    let took = start.elapsed();
    assert_matches!(error, AcquireError::Rejected { .. }, "{error}");
    assert!(took < Duration::from_secs(2), "{took:?}");
    // two refusals end the acquisition, so the third node may not have answered
    let message = error.to_string();
    let is_quoted = |server: &&Server| message.contains(&format!("{}: ", server.address()));
    assert!(servers.iter().filter(is_quoted).count() >= 2, "{message}");
    assert!(message.contains("WRONGPASS"), "{message}");
    let shown = format!("{error} {error:?} {client:?} {:?}", client.nodes());
    assert!(!shown.contains("wr0ng"), "{shown}");
    block_on(client.close(Duration::from_secs(1)));
}

/// A server at its client limit says so before it closes the connection. The error quotes it.
pub fn server_is_full(adapter: &dyn Adapter) {
    let server = Server::start(&Options::new().with_line("maxclients 1"));
    let first = Connection::open(server.address()).unwrap();
    let bench = Bench::new(adapter);
    let client = bench.client(&[server.url()]);
    let error = block_on(client.lock("k").acquire_within(SLACK)).unwrap_err();
    assert_matches!(error, AcquireError::Unreachable { .. }, "{error}");
    let shown = error.to_string();
    assert!(shown.contains("max number of clients reached"), "{shown}");
    drop(first);
    let guard = block_on(client.lock("k").acquire_within(Duration::from_secs(10)));
    assert_eq!(
        block_on(guard.unwrap().release()).verdict,
        Verdict::Verified
    );
}

/// The owner of the guard's key on the server.
fn holder(server: &Server, database: &str, guard: &Guard) -> String {
    let mut connection = Connection::to(server);
    connection.call(&["SELECT", database]);
    let reply = connection.call(&[b"GET", guard.key().as_ref()]);
    String::from_utf8_lossy(reply.bytes())
        .split("\r\n")
        .nth(1)
        .unwrap_or_default()
        .to_owned()
}
