//! What users learn: which nodes vote, and why a server refuses.

use core::assert_matches;
use core::time::Duration;
use std::time::Instant;

use quorlock_driver::{AcquireError, ExtendError, RestartCheck, RunError, Ttl};

use super::Adapter;
use super::bench::{Bench, block_on, client, url, wait_ready};
use crate::connection::Connection;
use crate::ports;
use crate::servers::{Fleet, Options, Server};

/// Longer than a local server needs on a busy machine.
const SOON: Duration = Duration::from_secs(5);

/// `ready` names a node with a wrong port. It succeeds if the other nodes make a quorum.
pub fn ready_names_the_nodes_that_do_not_vote(adapter: &dyn Adapter) {
    let servers = Fleet::start(2);
    let wrong = || url(([127, 0, 0, 1], ports::free()).into());
    let bench = Bench::new(adapter);
    let [one, other]: [String; 2] = servers.urls().try_into().unwrap();
    let quorum = bench.client(&[one.clone(), other, wrong()]);
    let nodes = block_on(quorum.ready(SOON)).unwrap();
    let votes: Vec<_> = nodes.iter().map(|node| node.problem.is_none()).collect();
    assert_eq!(votes, [true, true, false]);

    let (wrong, other) = (wrong(), wrong());
    let minority = bench.client(&[one, wrong.clone(), other]);
    let start = Instant::now();
    let patience = Duration::from_millis(300);
    let error = block_on(minority.ready(patience)).unwrap_err().to_string();
    assert!(
        start.elapsed() >= patience,
        "`ready` has failed before its deadline"
    );
    let name = wrong.trim_start_matches("redis://");
    assert!(
        error.contains(&format!("{name}: not connected: ")),
        "{error}"
    );
    assert!(error.contains("1 of 3, and 2 are needed"), "{error}");
}

/// If a new server votes only after the caller's deadline, `ready` fails at once and says how long it takes.
pub fn ready_tells_of_a_quarantine_at_once(adapter: &dyn Adapter) {
    let server = Server::start(&Options::new());
    let bench = Bench::new(adapter);
    // longer than the uptime of any server in this test run
    let uptime = |builder: quorlock_driver::Builder| {
        let builder = builder.restart_check(RestartCheck::Uptime);
        builder.max_ttl(Ttl::MAX)
    };
    let client = client(&bench.runtime, &[server.url()], uptime);
    let start = Instant::now();
    let error = block_on(client.ready(Duration::from_secs(10))).unwrap_err();
    let took = start.elapsed();
    assert!(took < SOON, "{took:?}");
    assert!(error.to_string().contains("in quarantine for "), "{error}");
}

/// `run` needs no guard. If another guard of the same client holds the lock, the error says so.
pub fn work_runs_without_a_guard(adapter: &dyn Adapter) {
    let servers = Fleet::start(1);
    let bench = Bench::new(adapter);
    let client = bench.client(&servers.urls());
    wait_ready(&client);
    // the name lives shorter than the request
    let request = {
        let name = String::from("key");
        client.lock(name.as_str())
    };
    let again = request.clone();
    let work = async { again.try_acquire().await.unwrap_err() };
    let refused = block_on(request.clone().run(work)).unwrap();
    assert_matches!(refused, AcquireError::Contended { .. });
    let words = "another guard of this client holds it";
    assert!(refused.to_string().contains(words), "{refused}");

    let other = bench.client(&servers.urls());
    let guard = block_on(other.lock("key").acquire()).unwrap();
    let refused = block_on(request.try_acquire()).unwrap_err();
    assert!(!refused.to_string().contains(words), "{refused}");
    drop(guard);

    block_on(client.close(SOON));
    let closed = block_on(client.lock("key").run(async {})).unwrap_err();
    assert_eq!(closed, RunError::Acquire(AcquireError::Closed));
}

/// If a server refuses a renewal or a release, the error quotes it.
pub fn errors_quote_the_server(adapter: &dyn Adapter) {
    let server = Server::start(&Options::new());
    let bench = Bench::new(adapter);
    let client = bench.client(&[server.url()]);
    wait_ready(&client);
    let guard = block_on(client.lock("key").try_acquire()).unwrap();
    Connection::to(&server).call(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    // longer than the rest of the lease: otherwise the server would have nothing to write
    let error = block_on(guard.extend(Duration::from_mins(1))).unwrap_err();
    assert_matches!(error, ExtendError::Failed(_));
    assert!(error.to_string().contains("NOREPLICAS"), "{error}");
    let release = block_on(guard.release());
    assert!(release.to_string().contains("NOREPLICAS"), "{release}");
    Connection::to(&server).call(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
}
