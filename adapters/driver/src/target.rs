//! How a node is found: by its address, or through sentinels.

use core::fmt;
use core::pin::pin;
use std::io;
use std::sync::Arc;

use futures_util::future::{Either, select};

use crate::address::{Address, Lookups, OnStep, connect};
use crate::runtime::{Runtime, Stream};
use crate::sentinels::{NewestPrimary, PrimaryWatch, Sentinels};
use crate::tls::Tls;

/// How a node is found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// By its address. A host name is looked up for each connection.
    Fixed(Address),
    /// By asking Redis Sentinel for the address of the primary.
    Watched(Arc<Sentinels>),
}

impl Target {
    /// Replaces the TLS settings of all addresses that use TLS.
    pub(crate) fn set_tls(&mut self, settings: &Tls) {
        match self {
            Self::Fixed(address) => address.set_tls(settings),
            Self::Watched(sentinels) => {
                let sentinels = Arc::make_mut(sentinels);
                for address in &mut sentinels.sentinels {
                    address.set_tls(settings);
                }
                if let Some(tls) = &mut sentinels.tls {
                    tls.clone_from(settings);
                }
            }
        }
    }

    /// The TLS settings for the node; `None` for connections without TLS.
    pub(crate) fn tls(&self) -> Option<&Tls> {
        match self {
            Self::Fixed(Address::Tcp { tls, .. }) => tls.as_ref(),
            Self::Fixed(Address::Unix(_)) => None,
            Self::Watched(sentinels) => sentinels.tls.as_ref(),
        }
    }

    /// Connects to the node. The caller sets the time limit.
    ///
    /// # Errors
    /// The node can't be reached, or no sentinel knows its address.
    pub async fn connect(&self, runtime: &Arc<dyn Runtime>) -> io::Result<Box<dyn Stream>> {
        let (newest, lookups) = Default::default();
        let (stream, _) = self
            .connect_watched(runtime, &newest, &lookups, &|_| ())
            .await?;
        Ok(stream)
    }

    /// Like [`connect`](Self::connect), but reports each step. If sentinels have found the node, also
    /// returns its address, and a watch that says when it moves.
    pub(crate) async fn connect_watched(
        &self,
        runtime: &Arc<dyn Runtime>,
        newest: &NewestPrimary,
        lookups: &Lookups,
        on_step: OnStep<'_>,
    ) -> io::Result<(Box<dyn Stream>, Option<(Address, PrimaryWatch)>)> {
        match self {
            Self::Fixed(address) => Ok((connect(runtime, lookups, address, on_step).await?, None)),
            Self::Watched(sentinels) => {
                on_step("too few sentinels have answered in time");
                let mut watch = sentinels.find(runtime, newest, lookups).await?;
                let primary = Address::new(&watch.primary.endpoint, sentinels.tls.clone());
                let sentinel = watch.named_by.clone();
                let explain = |reason: &str| {
                    format!("primary {primary}: {reason} (sentinel {sentinel} has named it)")
                };
                let on_step = |reason: &str| on_step(&explain(reason));
                // a host that is gone does not refuse the connection, and the sentinels may replace it meanwhile
                let connecting = connect(runtime, lookups, &primary, &on_step);
                let connected = match select(pin!(connecting), pin!(watch.moved())).await {
                    Either::Left((connected, _)) => connected,
                    Either::Right((moved, _)) => return Err(moved),
                };
                match connected {
                    Ok(stream) => Ok((stream, Some((primary, watch)))),
                    Err(error) => Err(io::Error::other(explain(&error.to_string()))),
                }
            }
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed(address) => address.fmt(f),
            Self::Watched(sentinels) => sentinels.fmt(f),
        }
    }
}
