//! Where a server listens, and how to connect to it.

use core::fmt;
use core::future::{Future, poll_fn};
use core::net::SocketAddr;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;
use std::io;
use std::path::PathBuf;
use std::time::Instant;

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

type Attempt<'a> = Pin<Box<dyn Future<Output = io::Result<Box<dyn Stream>>> + Send + 'a>>;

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
    let mut race = Race {
        runtime,
        waiting: alternate(addresses).into_iter(),
        running: Vec::new(),
        next_at: runtime.now(),
        alarm: Alarm::default(),
        errors: Vec::new(),
    };
    let stream = poll_fn(|cx| race.poll(cx)).await?;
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

/// Attempts to connect. The first one that succeeds wins.
struct Race<'a> {
    runtime: &'a dyn Runtime,
    waiting: std::vec::IntoIter<SocketAddr>,
    running: Vec<(SocketAddr, Attempt<'a>)>,
    /// The time of the next attempt, unless one fails before.
    next_at: Instant,
    alarm: Alarm,
    errors: Vec<(SocketAddr, io::Error)>,
}

impl Race<'_> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Box<dyn Stream>>> {
        loop {
            let failed = self.errors.len();
            let mut running = Vec::new();
            for (address, mut attempt) in self.running.drain(..) {
                match attempt.as_mut().poll(cx) {
                    Poll::Ready(Ok(stream)) => return Poll::Ready(Ok(stream)),
                    Poll::Ready(Err(error)) => self.errors.push((address, error)),
                    Poll::Pending => running.push((address, attempt)),
                }
            }
            self.running = running;
            if self.waiting.len() == 0 {
                return if self.running.is_empty() {
                    Poll::Ready(Err(self.error()))
                } else {
                    Poll::Pending
                };
            }
            let at_once = self.running.is_empty() || self.errors.len() > failed;
            if !at_once && self.alarm.poll(cx, self.runtime, self.next_at).is_pending() {
                return Poll::Pending;
            }
            if let Some(address) = self.waiting.next() {
                let attempt = self.runtime.connect_tcp(address);
                self.running.push((address, attempt));
                self.next_at = self.runtime.now() + APART;
            }
        }
    }

    /// Why no address could be reached.
    fn error(&mut self) -> io::Error {
        if self.errors.len() == 1
            && let Some((_, error)) = self.errors.pop()
        {
            return error;
        }
        let errors = self.errors.iter();
        let errors: Vec<_> = errors.map(|(at, error)| format!("{at}: {error}")).collect();
        if errors.is_empty() {
            return io::Error::other("the host has no address");
        }
        io::Error::other(errors.join("; "))
    }
}

#[cfg(test)]
#[path = "address_tests.rs"]
mod tests;
