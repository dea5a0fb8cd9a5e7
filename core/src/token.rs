//! Fencing tokens: numbers that rise each time a key is locked.
//!
//! The client proposes a token, and each node compares it with its counter for the key. A node grants only a token above the
//! counter, and then raises the counter to the token. The quorums of two holders share a node, so the later holder has the larger
//! token. That does not depend on clocks.
//!
//! The client proposes the time of the servers, so one round is nearly always enough. This also keeps the order after a node has
//! lost its counter and was in quarantine. All keys share 65,536 counters: now and then that costs a second round, but it never
//! breaks the order. In a cluster, each hash slot has that many counters, and `claim.lua` removes the old ones.
//!
//! If nodes refuse a token, the client proposes another one:
//! * If another token was higher, it proposes a time in the near future. So a distant client is not outbid again and again. The distance
//!   to the servers' time is the *lead* of the token.
//! * If a token from the clock or counter of one node is too high for the others, it ignores the value of that node.
//! * If several nodes have such counters, and no quorum is left without them, the clocks were probably set back. Then the other
//!   nodes must accept a token that is just high enough for a quorum.
//!
//! It would be wrong to let each node increment its own counter and to take the largest one. If the counters differ, two holders
//! with the quorums {1, 2} and {1, 3} can get the same number.

use core::fmt;

use crate::time::Ttl;

/// A number that rises each time a key is locked. Send it with each write to the resource that the lock protects. The resource
/// must refuse a write whose token is below the highest one that it has seen.
///
/// A token is roughly the time in microseconds since 1970. Tokens stay below 2^53 until the year 2255, so Lua, JavaScript and SQL
/// store them exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FencingToken(u64);

impl FencingToken {
    /// The largest token: 2^53 - 1.
    pub const MAX: Self = Self((1 << 53) - 1);

    /// The token with this number. Larger numbers become [`FencingToken::MAX`].
    #[must_use]
    pub const fn new(number: u64) -> Self {
        if number < Self::MAX.0 {
            Self(number)
        } else {
            Self::MAX
        }
    }

    /// The number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Whether locks come with a [`FencingToken`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Fencing {
    /// No tokens. An acquisition costs the servers less.
    Off,
    /// With tokens. All clients that use a key must choose the same.
    #[default]
    On,
}

/// Added to the estimate of the servers' time, which is usually too low by the travel time of a reply.
const MARGIN_US: u64 = 2_000;

impl Fencing {
    /// The token to propose. It is above `seen`, the highest known counter for the key, and not below the servers' time in µs
    /// since 1970. If neither is known, it is 0: every node refuses that, and its answer has both values.
    pub(crate) fn propose(self, seen: Option<u64>, server_us: Option<u64>) -> Option<FencingToken> {
        let above_seen = seen.map_or(0, |counter| counter.saturating_add(1));
        let by_clock = server_us.map_or(0, |us| us.saturating_add(MARGIN_US));
        match self {
            Self::Off => None,
            Self::On => Some(FencingToken::new(above_seen.max(by_clock))),
        }
    }
}

/// How far a token may be ahead of the clock and the counter of a node, in µs: a quarter of the longest lease. So a wrong clock
/// can't push tokens years ahead. A node that has lost its counters is in quarantine for longer than that.
pub(crate) fn longest_lead(max_ttl: Ttl) -> u64 {
    u64::from(max_ttl.as_millis()) * 1_000 / 4
}

/// How far the client's estimate of a node's clock may be behind that clock, in µs: an eighth of the longest lease. A node that
/// has lost its counters accepts any low token, so the error must be small compared with its quarantine.
pub(crate) fn longest_lag(max_ttl: Ttl) -> u64 {
    longest_lead(max_ttl) / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proposal_is_above_the_counter_and_the_clock() {
        let table = [
            (None, None, 0),
            (Some(7), None, 8),
            (None, Some(1_000_000), 1_002_000),
            (Some(7), Some(1_000_000), 1_002_000),
            (Some(9_000_000), Some(1_000_000), 9_000_001),
            (Some(u64::MAX), Some(u64::MAX), 9_007_199_254_740_991),
        ];
        for (seen, clock, token) in table {
            let proposed = Fencing::On.propose(seen, clock);
            assert_eq!(proposed, Some(FencingToken(token)), "{seen:?} {clock:?}");
        }
    }
}
