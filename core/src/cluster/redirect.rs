//! `MOVED` and `ASK`: a node of a cluster names another node to ask.
//!
//! Source: the cluster specification of Redis, "MOVED Redirection" and "ASK redirection".

use super::endpoint::Endpoint;
use super::slots::HashSlot;
use crate::nodes::id::NodeId;

/// The answer of a node that does not have the slot. It has executed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Redirect {
    /// The slot of the command's keys.
    pub(crate) slot: HashSlot,
    /// The node to ask.
    pub(crate) to: Endpoint,
    /// True for `ASK`: the slot is still moving, so ask the other node this time only, after `ASKING`. False for `MOVED`.
    pub(crate) asking: bool,
}

impl Redirect {
    /// Reads an error of a node that was reached at `asked`; `None` if it is no redirect, or names no other endpoint.
    pub(crate) fn read(error: &[u8], asked: &Endpoint) -> Option<Self> {
        let mut words = core::str::from_utf8(error).ok()?.split(' ');
        let asking = match words.next()? {
            "ASK" => true,
            "MOVED" => false,
            _ => return None,
        };
        let slot = HashSlot::new(words.next()?.parse().ok()?)?;
        // the last colon: an IPv6 address has no brackets here
        let (host, port) = words.next()?.rsplit_once(':')?;
        let to = Endpoint::told(host, port.parse().ok()?, asked)?;
        (to != *asked).then_some(Self { slot, to, asking })
    }
}

/// The node that a [`Redirect`] has named.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RedirectTarget {
    pub(crate) node: NodeId,
    /// The node answers only after `ASKING`.
    pub(crate) asking: bool,
}

/// The most redirects that are followed for one command. If there are more, the cluster is changing, and the client asks it again
/// later.
const MOST: u8 = 5;

/// The redirects of one command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Redirects {
    count: u8,
    /// The slot is moving to the node that was asked last, which answers only after `ASKING`.
    pub(crate) asking: bool,
}

impl Redirects {
    pub(crate) const NONE: Self = Self {
        count: 0,
        asking: false,
    };

    /// Counts a redirect. Returns false if there were too many.
    pub(crate) const fn follow(&mut self, asking: bool) -> bool {
        self.count = self.count.saturating_add(1);
        self.asking = asking;
        self.count <= MOST
    }

    /// Whether the command was redirected. A redirect counts more than our map of the slots.
    pub(crate) const fn any(self) -> bool {
        self.count > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(error: &[u8]) -> Option<(u16, alloc::string::String, bool)> {
        let asked = Endpoint::new("10.0.0.9", 7_000);
        let Redirect { slot, to, asking } = Redirect::read(error, &asked)?;
        Some((slot.number(), alloc::format!("{to}"), asking))
    }

    #[test]
    fn redirects_are_read() {
        for (error, slot, to, asking) in [
            (
                "MOVED 2121 127.0.0.1:17060",
                2_121,
                "127.0.0.1:17060",
                false,
            ),
            ("ASK 16383 127.0.0.1:17060", 16_383, "127.0.0.1:17060", true),
            ("MOVED 0 ::1:7001", 0, "[::1]:7001", false),
            (
                "MOVED 5 node-3.example:6379",
                5,
                "node-3.example:6379",
                false,
            ),
            ("MOVED 5 :7002", 5, "10.0.0.9:7002", false),
            ("ASK 5 ?:7002", 5, "10.0.0.9:7002", true),
        ] {
            let expected = Some((slot, to.into(), asking));
            assert_eq!(read(error.as_bytes()), expected, "{error}");
        }
    }

    #[test]
    fn what_leads_nowhere_is_no_redirect() {
        let table: [&[u8]; 14] = [
            b"",
            b"MOVED",
            b"MOVED 5",
            b"MOVED 16384 127.0.0.1:7000",
            b"MOVED -1 127.0.0.1:7000",
            b"MOVED 5 127.0.0.1",
            b"MOVED 5 127.0.0.1:0",
            b"MOVED 5 10.0.0.9:7000",
            b"MOVED 5 ?:7000",
            b"MOVED 5 127.0.0.1:65536",
            b"MOVED 5 \xff:7000",
            b"MOVED 5 \x1b[2J:7000",
            b"MOVEDX 5 127.0.0.1:7000",
            b"TRYAGAIN Multiple keys request during rehashing of slot",
        ];
        for error in table {
            assert_eq!(read(error), None, "{}", error.escape_ascii());
        }
    }

    #[test]
    fn five_redirects_are_followed() {
        let mut redirects = Redirects::NONE;
        assert!(!redirects.any() && !redirects.asking);
        for count in 1..=5 {
            assert!(redirects.follow(count == 1), "{count}");
            assert_eq!((redirects.any(), redirects.asking), (true, count == 1));
        }
        assert!(!redirects.follow(false));
    }
}
