//! Where a node of a cluster listens.

use alloc::boxed::Box;
use core::fmt;

/// The host and the TCP port of a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Endpoint {
    /// A name or an IP address. An IPv6 address has no brackets.
    pub host: Box<str>,
    /// 1 to 65,535.
    pub port: u16,
}

impl Endpoint {
    /// An endpoint on this host and port.
    pub fn new(host: impl Into<Box<str>>, port: u16) -> Self {
        Self {
            host: host.into(),
            port,
        }
    }

    /// The endpoint that a node means by this host and port. If the host is empty or `?`, the client uses the host of `asked`,
    /// which is the node that has answered. For `?`, that is only a guess.
    pub(crate) fn told(host: &str, port: u16, asked: &Self) -> Option<Self> {
        let host = if Self::is_no_host(host) {
            &asked.host
        } else {
            host
        };
        Self::checked(host, port)
    }

    /// Whether `host` is a placeholder of a node that has no host to announce.
    pub(crate) fn is_no_host(host: &str) -> bool {
        matches!(host, "" | "?")
    }

    /// The endpoint that a server has named; `None` if it is not valid. Logs show the host, so it must have no control characters.
    pub(crate) fn checked(host: &str, port: u16) -> Option<Self> {
        let is_host = (1..=255).contains(&host.len()) && !host.contains(char::is_control);
        (is_host && port != 0).then(|| Self::new(host, port))
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') {
            write!(f, "[{host}]:{port}")
        } else {
            write!(f, "{host}:{port}")
        }
    }
}
