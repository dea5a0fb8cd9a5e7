//! Where a server listens, and how to connect to it.

use core::fmt;
use core::future::{Future, poll_fn};
use core::mem;
use core::net::SocketAddr;
use core::pin::Pin;
use core::task::Poll;
use core::time::Duration;
use std::io;
use std::path::PathBuf;

use quorlock_core::Endpoint;

use crate::runtime::{Alarm, Runtime, Stream};
use crate::tls::Tls;

/// Where a node listens.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Address {
    /// A TCP port.
    Tcp {
        /// A host name or an IP address. An IPv6 address has no brackets.
        host: String,
        /// The port, from 1 to 65,535.
        port: u16,
        /// The settings for TLS; `None` for a connection without TLS.
        tls: Option<Tls>,
    },
    /// A Unix domain socket.
    Unix(PathBuf),
}

impl Address {
    /// The address of a server that another server has named.
    pub(crate) fn new(endpoint: &Endpoint, tls: Option<Tls>) -> Self {
        Self::Tcp {
            host: (*endpoint.host).to_owned(),
            port: endpoint.port,
            tls,
        }
    }

    /// Replaces the TLS settings, if the address uses TLS.
    pub(crate) fn set_tls(&mut self, settings: &Tls) {
        if let Self::Tcp { tls: Some(tls), .. } = self {
            tls.clone_from(settings);
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp { host, port, .. } if host.contains(':') => write!(f, "[{host}]:{port}"),
            Self::Tcp { host, port, .. } => write!(f, "{host}:{port}"),
            Self::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}

/// The time between two attempts to connect, as RFC 8305 recommends.
const APART: Duration = Duration::from_millis(250);

/// One of several ways to the same result. It starts when it is first polled.
pub(crate) type Attempt<'a, T, E> = Pin<Box<dyn Future<Output = Result<T, E>> + Send + 'a>>;

/// Connects to the address of a node that answers first. The caller sets the time limit.
pub(crate) async fn connect(
    runtime: &dyn Runtime,
    address: &Address,
) -> io::Result<Box<dyn Stream>> {
    let (host, port, tls) = match address {
        Address::Tcp { host, port, tls } => (host, *port, tls),
        Address::Unix(path) => return runtime.connect_unix(path).await,
    };
    let addresses = runtime.resolve(host, port).await?;
    let attempts = alternate(addresses).into_iter().map(|address| {
        let attempt: Attempt<'_, _, _> = Box::pin(async move {
            runtime
                .connect_tcp(address)
                .await
                .map_err(|error| (address, error))
        });
        attempt
    });
    let stream = race(runtime, APART, attempts.collect())
        .await
        .map_err(unreachable)?;
    match tls {
        Some(tls) => tls.secure(runtime, stream, host).await,
        None => Ok(stream),
    }
}

/// Puts IPv6 and IPv4 addresses in turn. So the second attempt reaches a host if one of the two networks is down.
fn alternate(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let preferred = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (one, other): (Vec<_>, Vec<_>) = addresses
        .into_iter()
        .partition(|address| address.is_ipv6() == preferred);
    let (mut one, mut other) = (one.into_iter(), other.into_iter());
    let mut order = Vec::new();
    while one.len() + other.len() > 0 {
        order.extend(one.next().into_iter().chain(other.next()));
    }
    order
}

/// Returns the first attempt that succeeds, or all errors. The next attempt starts after `apart`, or as soon as one fails.
pub(crate) async fn race<T, E>(
    runtime: &dyn Runtime,
    apart: Duration,
    attempts: Vec<Attempt<'_, T, E>>,
) -> Result<T, Vec<E>> {
    let mut waiting = attempts.into_iter();
    let (mut running, mut errors) = (Vec::<Attempt<'_, T, E>>::new(), Vec::new());
    let (mut alarm, mut next_at) = (Alarm::default(), runtime.now());
    let won = poll_fn(|cx| {
        loop {
            let failed = errors.len();
            for mut attempt in mem::take(&mut running) {
                match attempt.as_mut().poll(cx) {
                    Poll::Ready(Ok(won)) => return Poll::Ready(Some(won)),
                    Poll::Ready(Err(error)) => errors.push(error),
                    Poll::Pending => running.push(attempt),
                }
            }
            if waiting.len() == 0 {
                return if running.is_empty() {
                    Poll::Ready(None)
                } else {
                    Poll::Pending
                };
            }
            let at_once = running.is_empty() || errors.len() > failed;
            if !at_once && alarm.poll(cx, runtime, next_at).is_pending() {
                return Poll::Pending;
            }
            running.extend(waiting.next());
            next_at = runtime.now() + apart;
        }
    });
    won.await.ok_or(errors)
}

/// Why no address could be reached.
fn unreachable(mut errors: Vec<(SocketAddr, io::Error)>) -> io::Error {
    if errors.len() == 1
        && let Some((_, error)) = errors.pop()
    {
        return error;
    }
    if errors.is_empty() {
        return io::Error::other("the host has no address");
    }
    let errors: Vec<_> = errors
        .iter()
        .map(|(at, error)| format!("{at}: {error}"))
        .collect();
    io::Error::other(errors.join("; "))
}

#[cfg(test)]
#[path = "address_tests.rs"]
mod tests;
