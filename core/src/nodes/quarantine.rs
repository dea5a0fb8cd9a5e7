//! The restart check: nodes that may have lost their keys do not vote for a while.
//!
//! Why this is needed: nodes 1, 2 and 3 grant a lock, node 3 crashes and comes back empty, and then nodes 3, 4 and 5 grant the
//! same lock to another client. So a node that may have lost its keys does not vote for as long as the longest lease. By then,
//! all locks that it had granted have ended. Sources: "delayed restarts" in the Redis documentation's page on distributed locks;
//! Gray and Cheriton, Leases (1989).

use core::fmt;
use core::time::Duration;

use crate::time::{Drift, Instant, Ttl};

/// How a client notices nodes that have lost their keys. All clients must use the same check, and the same
/// [`Config::max_ttl`](crate::Config::max_ttl).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum RestartCheck {
    /// Does not notice them, and lets nodes with wrong clocks vote. For tests, and if two holders at a time do no harm.
    Off,
    /// A key on each node names the incarnation of its server, and every acquisition checks this key. This notices restarts,
    /// `FLUSHALL` and the promotion of a replica. An administrator should arm each node once. A node that was never armed does
    /// not vote until it has waited for [`Config::max_ttl`](crate::Config::max_ttl).
    Strict,
    /// A server does not vote for new locks until it has been up for the longest lease. This notices restarts, with or without
    /// data, and costs nothing for each lock.
    #[default]
    Uptime,
}

/// Why a node is in quarantine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum QuarantineCause {
    /// Its clock differs by this much from those of the other nodes. Keys may have expired early, or may soon do so.
    ClockApart(Duration),
    /// During a quarantine, its clock has fallen behind that of this client by this much. The client's clock may have jumped
    /// forward, which would have ended that quarantine early.
    ClockFellBehind(Duration),
    /// Its clock has jumped forward by this much, so keys have expired early.
    ClockJumped(Duration),
    /// Its clock was set back to before the start of the server, so its uptime is not known. Each new client starts this
    /// quarantine again.
    ClockSetBack,
    /// It is not armed for this incarnation of its server. It was restarted, flushed or promoted, or was never armed.
    NotArmed,
    /// Another server was at its address this long ago. Locks that the other server has granted may still be held. Only
    /// with [`RestartCheck::Strict`].
    Replaced(Duration),
    /// The server was started this long ago.
    Restarted(Duration),
}

impl QuarantineCause {
    /// The same cause, this much later.
    const fn after(self, span: Duration) -> Self {
        match self {
            Self::ClockApart(_)
            | Self::ClockFellBehind(_)
            | Self::ClockJumped(_)
            | Self::ClockSetBack
            | Self::NotArmed => self,
            Self::Replaced(ago) => Self::Replaced(ago.saturating_add(span)),
            Self::Restarted(ago) => Self::Restarted(ago.saturating_add(span)),
        }
    }
}

/// A quarantine with its start and its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct QuarantineTerm {
    /// The cause, as it was at `since`.
    pub(super) cause: QuarantineCause,
    since: Instant,
    pub(super) until: Instant,
}

impl QuarantineTerm {
    pub(super) fn new(since: Instant, cause: QuarantineCause, span: Duration) -> Self {
        let until = since + span;
        Self {
            cause,
            since,
            until,
        }
    }

    /// The quarantine as callers see it at this time.
    pub(super) fn at(self, now: Instant) -> Quarantine {
        Quarantine {
            cause: self.cause.after(now.duration_since(self.since)),
            left: self.until.duration_since(now),
        }
    }
}

/// A node that is not asked for new locks for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Quarantine {
    /// The reason.
    pub cause: QuarantineCause,
    /// How long the quarantine still lasts.
    pub left: Duration,
}

impl fmt::Display for QuarantineCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClockApart(by) => write!(
                f,
                "its clock differs by {by:.1?} from that of another node, and either may be wrong; until they agree, each new client waits again"
            ),
            Self::ClockFellBehind(by) => write!(
                f,
                "during its quarantine, its clock jumped back or this client's clock jumped forward, by {by:.1?}"
            ),
            Self::ClockJumped(by) => write!(
                f,
                "its clock jumped forward by {by:.1?}, as seen from this client's clock"
            ),
            Self::ClockSetBack => f.write_str("its clock was set back to before its start, so its uptime is not known until the clock catches up or the server restarts"),
            Self::NotArmed => {
                f.write_str("it is not armed: it is new, or was restarted, flushed or promoted")
            }
            Self::Replaced(ago) => write!(
                f,
                "it was restarted or replaced; the former server was connected {} s ago",
                ago.as_secs()
            ),
            Self::Restarted(uptime) => {
                write!(f, "the server started {} s ago", uptime.as_secs())
            }
        }
    }
}

impl fmt::Display for Quarantine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cause, left } = self;
        let seconds = left.as_secs_f64();
        write!(f, "in quarantine for {seconds:.1} s more: {cause}")
    }
}

/// How long a server with this uptime must still wait. The uptime counts from the start of the second in which the server was
/// started, so this adds one second. It also allows for a fast clock on our side.
pub(crate) fn young_for(uptime: Duration, max_ttl: Ttl, drift: Drift) -> Duration {
    let whole = max_ttl.as_duration() + Duration::from_secs(1) + TICK;
    let left = whole.saturating_sub(uptime);
    if left.is_zero() {
        left
    } else {
        left + drift.over(left)
    }
}

/// A server reads its start time from `time(2)`. On Linux, that clock may lag by one kernel tick.
const TICK: Duration = Duration::from_millis(10);

/// The key that shows that a node is armed. It is in the database of the locks.
pub const ARMED_KEY: &[u8] = b"quorlock:armed";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_young_for_the_longest_lease_and_a_second() {
        let ttl = |millis| Ttl::new(Duration::from_millis(millis)).unwrap_or(Ttl::MAX);
        let exact = Drift {
            ppm: 0,
            margin: Duration::ZERO,
        };
        for (uptime, max_ttl, left) in [
            (0, 10_000, 11_010),
            (10_000, 10_000, 1_010),
            (10_999, 10_000, 11),
            (11_010, 10_000, 0),
            (1_000_000, 10_000, 0),
            (0, 300, 1_310),
        ] {
            let young = young_for(Duration::from_millis(uptime), ttl(max_ttl), exact);
            assert_eq!(young, Duration::from_millis(left), "{uptime} of {max_ttl}");
        }
        let young = young_for(Duration::ZERO, ttl(10_000), Drift::DEFAULT);
        assert_eq!(young, Duration::from_micros(11_010_000 + 110_100 + 2_000));
    }
}
