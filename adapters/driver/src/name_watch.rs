//! Notices that the host name of an open connection leads elsewhere.
//!
//! An old DNS record may have led to another server. If the client stayed there, it would get the locks that other clients hold on
//! the right server.

use core::net::SocketAddr;
use core::time::Duration;
use std::sync::Arc;

use futures_util::stream::{BoxStream, StreamExt, unfold};

use crate::address::{Address, Lookups, connect, new_addresses, ping};
use crate::runtime::{Runtime, within};

/// The time between two checks of a name.
const PERIOD: Duration = Duration::from_secs(15);

/// A name has moved if this many checks in a row say so. Fewer are not enough, because a cache may keep an old record for 30 s.
const MOVED_AFTER: u32 = 3;

/// How long the server at a new address may take to answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// While a name has moved, this gives the reason for a new connection once in each [`PERIOD`]. It never ends.
pub(crate) type NameMoves = BoxStream<'static, String>;

/// Watches the name of `address`, which has led to `peer`. `None` if there is no name. `lookups` are those of the next attempt to connect.
pub(crate) fn watch_name(
    runtime: &Arc<dyn Runtime>,
    lookups: &Lookups,
    address: &Address,
    peer: Option<SocketAddr>,
) -> Option<NameMoves> {
    let Address::Tcp { host, port, .. } = address else {
        return None;
    };
    let watch = NameWatch {
        peer: peer?,
        runtime: Arc::clone(runtime),
        lookups: lookups.clone(),
        address: address.clone(),
        name: (host.clone(), *port),
        misses: 0,
    };
    let next = async |mut watch: NameWatch| Some((watch.next_move().await, watch));
    Some(unfold(watch, next).boxed())
}

struct NameWatch {
    runtime: Arc<dyn Runtime>,
    lookups: Lookups,
    address: Address,
    /// The host and the port of `address`.
    name: (String, u16),
    peer: SocketAddr,
    /// How many checks in a row have not found `peer`. Checks that have failed do not count.
    misses: u32,
}

impl NameWatch {
    async fn next_move(&mut self) -> String {
        let (runtime, (host, port)) = (&*self.runtime, &self.name);
        loop {
            runtime.timer(runtime.now() + PERIOD).await;
            let found = match new_addresses(runtime, host, *port, &[self.peer]).await {
                Ok(Some(found)) => found,
                Ok(None) => {
                    self.misses = 0;
                    continue;
                }
                Err(_) => continue,
            };
            self.misses = self.misses.saturating_add(1);
            // the client does not give up a working connection for a server that does not answer
            if self.misses >= MOVED_AFTER
                && let Ok(true) = within(runtime, PATIENCE, self.is_served(found.clone())).await
            {
                // another lookup might be slow, or fail
                self.lookups.keep(runtime.now(), self.name.clone(), found);
                return format!("the name {host} no longer leads to {}", self.peer.ip());
            }
        }
    }

    /// Whether a server answers at one of these new addresses.
    async fn is_served(&self, addresses: Vec<SocketAddr>) -> bool {
        let lookups = Lookups::default();
        lookups.keep(self.runtime.now(), self.name.clone(), addresses);
        match connect(&self.runtime, &lookups, &self.address, "", &|_| ()).await {
            // `connect` follows the name, which may have moved back meanwhile
            Ok(opened) => opened.peer != Some(self.peer) && ping(opened.stream).await.is_ok(),
            Err(_) => false,
        }
    }
}
