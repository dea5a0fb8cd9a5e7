//! Tests how the driver follows host names whose addresses change, in virtual time.

use core::assert_matches;
use core::future::pending;
use core::net::SocketAddr;
use core::pin::Pin;
use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use quorlock_driver::{AcquireError, Builder, Client, Runtime, Stream, Task, Timer};
use quorlock_simulation::hosts::Hosts;

use super::{SECOND, within};

/// An address that drops all packets.
const SILENT: &str = "10.0.0.1:1";

/// A world with a name server.
#[derive(Clone, Debug)]
struct Named {
    world: Hosts,
    /// The answers for each name, which the lookups get in turn. A lookup of another name fails.
    addresses: Arc<Mutex<BTreeMap<String, VecDeque<SocketAddr>>>>,
    lookup_time: Duration,
    /// The address of each attempt to connect.
    tried: Arc<Mutex<Vec<String>>>,
}

impl Named {
    fn new(nodes: usize) -> Self {
        Self {
            world: Hosts::new(nodes, 0),
            addresses: Arc::default(),
            lookup_time: Duration::ZERO,
            tried: Arc::default(),
        }
    }

    fn set(&self, name: &str, address: &str) {
        self.set_in_turn(name, &[address]);
    }

    fn set_in_turn(&self, name: &str, answers: &[&str]) {
        let answers = answers.iter().map(|it| it.parse().unwrap()).collect();
        let mut addresses = self.addresses.lock().unwrap();
        addresses.insert(name.to_owned(), answers);
    }

    fn client(&self, names: &[&str]) -> Client {
        let runtime = self.clone();
        let builder = Builder::new(|| Ok(Arc::new(runtime) as Arc<dyn Runtime>));
        builder.nodes(names).unwrap().build().unwrap()
    }
}

#[async_trait::async_trait]
impl Runtime for Named {
    async fn resolve(&self, host: &str, _: u16) -> io::Result<Vec<SocketAddr>> {
        self.world.sleep(self.lookup_time).await;
        let mut addresses = self.addresses.lock().unwrap();
        let answers = addresses.get_mut(host).ok_or(io::ErrorKind::NotFound)?;
        let address = answers[0];
        answers.rotate_left(1);
        Ok(vec![address])
    }

    async fn connect_tcp(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        self.tried.lock().unwrap().push(address.to_string());
        if address.to_string() == SILENT {
            return pending().await;
        }
        self.world.connect_tcp(address).await
    }

    fn spawn(&self, task: Task) {
        Runtime::spawn(&self.world, task);
    }

    fn timer(&self, at: Instant) -> Pin<Box<dyn Timer>> {
        self.world.timer(at)
    }

    fn now(&self) -> Instant {
        self.world.now()
    }

    fn is_simulated(&self) -> bool {
        true
    }

    fn random(&self) -> u64 {
        Runtime::random(&self.world)
    }
}

/// An attempt to connect has 5 s. The lookup may end before that limit, and leave too little time for the connection.
#[test]
fn a_client_connects_whatever_time_the_lookup_takes() {
    for tenths in 1..120 {
        let mut named = Named::new(1);
        named.world = named.world.slow_to_connect(SECOND * 45 / 100);
        named.lookup_time = SECOND * tenths / 10;
        named.set("node", "127.0.0.1:1");
        named.world.clone().run(async move {
            let limit = named.lookup_time + 2 * SECOND;
            let ready = named.client(&["node"]).ready(limit).await;
            assert!(ready.is_ok(), "{:?}: {ready:?}", named.lookup_time);
        });
    }
}

/// The name has its old address for a second longer. An attempt to connect to that address would last for 5 s.
#[test]
fn a_holder_finds_a_server_that_has_moved_while_its_old_address_is_silent() {
    let named = Named::new(1);
    named.set("node", "127.0.0.1:1");
    named.world.clone().run(async move {
        let (client, world) = (named.client(&["node"]), &named.world);
        let guard = client.lock("key").ttl(4 * SECOND).acquire().await.unwrap();
        named.set("node", SILENT);
        world.cut(0);
        world.sleep(SECOND).await;
        named.set("node", "127.0.0.2:1");
        assert!(within(world, 20 * SECOND, guard.lost()).await.is_none());
    });
}

/// The name leads to an unrelated server just while the first client connects.
#[test]
fn a_client_leaves_the_server_to_which_an_old_record_has_led() {
    let named = Named::new(2);
    named.set("node", "127.0.0.2:2");
    named.world.clone().run(async move {
        let (misled, world) = (named.client(&["node"]), &named.world);
        let guard = misled.lock("key").acquire().await.unwrap();
        named.set("node", "127.0.0.1:1");
        let other = named.client(&["node"]);
        let _other = other.lock("key").acquire().await.unwrap();
        let lost = within(world, 46 * SECOND, guard.lost()).await;
        assert!(lost.is_some(), "two clients still hold the lock");
        world.sleep(60 * SECOND).await;
        let again = misled.lock("key").try_acquire().await;
        assert_matches!(again, Err(AcquireError::Contended { .. }));
    });
}

/// The right address is silent, and four of five answers lead to an unrelated server.
#[test]
fn a_client_that_connects_does_not_follow_name_servers_that_disagree() {
    let named = Named::new(1);
    let other = "127.0.0.2:1";
    named.set_in_turn("node", &[SILENT, other, other, other, other]);
    named.world.clone().run(async move {
        let client = named.client(&["node"]);
        client.ready(4 * SECOND).await.unwrap_err();
    });
}

/// A lookup for the new connection would outlast the lease.
#[test]
fn a_holder_follows_its_server_to_a_new_address_although_lookups_are_slow() {
    let mut named = Named::new(1);
    named.lookup_time = 4 * SECOND;
    named.set("node", "127.0.0.1:1");
    named.world.clone().run(async move {
        let (client, world) = (named.client(&["node"]), &named.world);
        let guard = client.lock("key").ttl(3 * SECOND).acquire().await.unwrap();
        named.set("node", "127.0.0.2:1");
        assert!(within(world, 300 * SECOND, guard.lost()).await.is_none());
        // the first connection, the `PING`, and the new connection
        let tried = named.tried.lock().unwrap();
        assert_eq!(*tried, ["127.0.0.1:1", "127.0.0.2:1", "127.0.0.2:1"]);
    });
}

/// The third check finds a silent address, and the name moves back while the client tries that one.
#[test]
fn a_holder_keeps_its_connection_if_the_name_moves_back() {
    let named = Named::new(1);
    named.set("node", "127.0.0.1:1");
    named.world.clone().run(async move {
        let (client, world) = (named.client(&["node"]), &named.world);
        let guard = client.lock("key").acquire().await.unwrap();
        named.set("node", SILENT);
        world.sleep(46 * SECOND).await;
        named.set("node", "127.0.0.1:1");
        world.sleep(60 * SECOND).await;
        // the first connection, and the one on which the client has found its own server
        let tried = named.tried.lock().unwrap();
        assert_eq!(tried.iter().filter(|it| *it != SILENT).count(), 2);
        assert!(guard.is_held());
    });
}

/// The name fails. Or it leads to an address that drops all packets, to a frozen server, or to another server for 29 s at a time.
#[test]
fn a_holder_keeps_its_connection_while_the_name_server_is_confused() {
    let named = Named::new(2);
    named.set("node", "127.0.0.1:1");
    named.world.clone().run(async move {
        let (client, world) = (named.client(&["node"]), &named.world);
        let guard = client.lock("key").acquire().await.unwrap();
        named.addresses.lock().unwrap().clear();
        world.sleep(120 * SECOND).await;
        named.set("node", SILENT);
        world.sleep(120 * SECOND).await;
        named.set("node", "127.0.0.2:2");
        world.freeze(1, 125 * SECOND);
        world.sleep(120 * SECOND).await;
        for _ in 0..20 {
            named.set("node", "127.0.0.1:1");
            world.sleep(23 * SECOND).await;
            named.set("node", "127.0.0.2:2");
            world.sleep(29 * SECOND).await;
        }
        assert!(guard.is_held());
    });
}

/// The name `a` leads to the server of `b` when the client connects. If `a` moved to its own server, the server with the key could
/// not vote as `b` for `max_ttl`, and the lease would end meanwhile.
#[test]
fn a_holder_stays_with_the_server_of_another_node_until_it_releases() {
    let named = Named::new(3);
    named.set("a", "127.0.0.2:2");
    named.set("c", "127.0.0.3:3");
    named.world.clone().run(async move {
        let (client, world) = (named.client(&["a", "b", "c"]), &named.world);
        let guard = client.lock("key").acquire().await.unwrap();
        named.set("a", "127.0.0.1:1");
        named.set("b", "127.0.0.2:2");
        assert!(within(world, 300 * SECOND, guard.lost()).await.is_none());
        guard.release().await;
        world.sleep(60 * SECOND).await;
        assert!(client.nodes().iter().all(|it| it.problem.is_none()));
    });
}
