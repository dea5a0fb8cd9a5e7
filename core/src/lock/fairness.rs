//! The fair queue: waiters of all clients are served in the order of their requests.
//!
//! Each node has a queue for each key. If a node refuses a waiter, it gives the waiter a place in the queue, or renews the place.
//! When a lock is released, the node names the first waiter, and only the client of this waiter asks at once. A place ends if its
//! waiter does not ask again for a while, so a crashed client does not block the queue.
//!
//! Places are ordered by the times of the requests, and not by the order in which a node gets them. Otherwise, each of three
//! waiters could be first on some of five nodes, and none would get a quorum. If the place of a waiter has ended, it gets the
//! same place when it asks again. A waiter moves back only if it is [slow](super::slow_waiter) or [keeps
//! failing](super::repeated_failures).

use core::time::Duration;

use bytes::BytesMut;
use quorlock_resp::encode;

use crate::nodes::id::NodeSet;
use crate::owner::Owner;
use crate::time::Instant;

/// The order in which waiters of several clients get a lock. All clients must use the same order, because clients without a queue
/// overtake those with one. And a client with a queue may starve the clients without one, if its own tasks always want the key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Fairness {
    /// The first client to ask for a free lock gets it. A client serves its own waiters for the same keys in order, unless it is
    /// overloaded: if a caller cancels a waiter that has only just reached the front, the newest one goes next.
    #[default]
    Off,
    /// Waiters get the lock in the order of their requests, by the servers' time. Each node keeps a queue of up to 256 places for
    /// each key. A client does not prefer its own waiters, so
    /// [`Config::max_handovers`](crate::Config::max_handovers) has no effect. A single try does not get a lock that another
    /// client waits for.
    ///
    /// The order is only as exact as the clients' estimate of the servers' time, and is lost if nodes lose their queues. Of one
    /// client's waiters for a key, only the first has a place. The next one gets its place with the release of the lock before
    /// it. So another client can overtake it once if that lock's key is deleted, or if the release must be sent again. A waiter
    /// lets the others go first if its answers keep arriving too late for its lease, or if failing nodes have kept it from
    /// winning for [`Timing::round_timeout`](crate::Timing). Mutual exclusion does not depend on the order.
    Queue {
        /// How long a place in the queue lasts: at least 10 ms, and on the nodes at most 49 days. The waiter renews its place two
        /// to four times in each `place_ttl`, unless slow nodes delay that. After a late renewal, its places last longer by that
        /// delay, but at most by [`Timing::round_timeout`](crate::Timing). A crashed client can hold up the others until its place ends.
        place_ttl: Duration,
    },
}

impl Fairness {
    /// A queue whose places last for one second.
    pub const QUEUE: Self = Self::Queue {
        place_ttl: Duration::from_secs(1),
    };

    /// The shortest time for which a place may last.
    const SHORTEST: Duration = Duration::from_millis(10);

    /// How long a place lasts, if that is too short.
    pub(crate) fn short_place_ttl(self) -> Option<Duration> {
        match self {
            Self::Off => None,
            Self::Queue { place_ttl } => Some(place_ttl).filter(|it| *it < Self::SHORTEST),
        }
    }
}

/// What a command asks of the fair queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct FairQueue {
    /// An acquire adds this waiter to the queue if the node refuses it. A release removes it. A single try has no place in the
    /// queue.
    pub waiter: Option<WaiterId>,
    /// How long a place lasts.
    pub place_ttl: Duration,
}

impl FairQueue {
    pub(crate) fn encode_waiter(self, out: &mut BytesMut) {
        match self.waiter {
            Some(waiter) => encode::bulk(out, &waiter.text()),
            None => encode::bulk(out, b""),
        }
    }

    /// Appends the waiter, and how many milliseconds its place lasts.
    pub(crate) fn encode_place(self, out: &mut BytesMut) {
        self.encode_waiter(out);
        // the scripts write the end of a place with 16 digits, so it can't be centuries away
        let millis = u32::try_from(self.place_ttl.as_millis()).unwrap_or(u32::MAX);
        encode::bulk_integer(out, millis.into());
    }
}

/// The places of one lock in the fair queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Places {
    pub(crate) queue: FairQueue,
    /// Nodes that may have a place for the waiter.
    pub(crate) nodes: NodeSet,
    /// When the waiter should renew its places at the latest. If it is late, it asks for places that last longer.
    renewal_due: Instant,
    /// The longest time by which a renewal was late, because of slow rounds or stalled nodes.
    lateness: Duration,
}

impl Places {
    /// No places yet. Each one will last for this long.
    pub(crate) const fn lasting(place_ttl: Duration) -> Self {
        Self {
            queue: FairQueue {
                waiter: None,
                place_ttl,
            },
            nodes: NodeSet::EMPTY,
            renewal_due: Instant::NEVER,
            lateness: Duration::ZERO,
        }
    }

    /// The longest pause after which the waiter renews its places.
    pub(crate) fn longest_pause(&self) -> Duration {
        self.queue.place_ttl / 2
    }

    /// Notes that the waiter asks these nodes for a place. A renewal counts as late by at most `limit`.
    pub(crate) fn note_asked(&mut self, now: Instant, nodes: NodeSet, limit: Duration) {
        let late = now.duration_since(self.renewal_due).min(limit);
        self.lateness = self.lateness.max(late);
        self.renewal_due = now + self.longest_pause();
        self.nodes = self.nodes.union(nodes);
    }

    /// The next place lasts only for `place_ttl`.
    pub(crate) const fn forget_lateness(&mut self) {
        (self.renewal_due, self.lateness) = (Instant::NEVER, Duration::ZERO);
    }

    /// The place to ask for. It lasts for `place_ttl` plus `lateness`, in case the waiter is that late again.
    pub(crate) const fn to_request(self) -> FairQueue {
        FairQueue {
            place_ttl: self.queue.place_ttl.saturating_add(self.lateness),
            ..self.queue
        }
    }
}

/// The name of a waiter in the queues: the time of its request, and then an owner that no lock has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct WaiterId {
    since_us: u64,
    name: Owner,
}

impl WaiterId {
    /// The length of the text in bytes.
    pub const LEN: usize = DIGITS + 1 + Owner::LEN;

    /// A waiter whose request was made at `since_us`, in µs since 1970 by the servers' time. `name` distinguishes waiters with
    /// the same time.
    #[must_use]
    pub const fn new(since_us: u64, name: Owner) -> Self {
        Self { since_us, name }
    }

    /// The time in the name. The waiter with the lowest rank is first.
    pub(crate) const fn rank(self) -> u64 {
        self.since_us
    }

    /// The owner in the name.
    pub(crate) const fn name(self) -> Owner {
        self.name
    }

    /// The text as it goes over the wire: 16 decimal digits (until the year 2286), a dash, the name. Texts sort as the
    /// requests do.
    #[must_use]
    pub fn text(self) -> [u8; Self::LEN] {
        let mut text = [b'-'; Self::LEN];
        let (digits, rest) = text.split_at_mut(DIGITS);
        let mut number = self.since_us;
        for digit in digits.iter_mut().rev() {
            *digit = b'0' + (number % 10) as u8;
            number /= 10;
        }
        if let Some((_dash, name)) = rest.split_first_mut() {
            name.copy_from_slice(&self.name.text());
        }
        text
    }

    /// Whether the message of a release names this waiter, or says that the queue is empty.
    pub(crate) fn is_named_by(self, message: &[u8]) -> bool {
        message == self.text() || message == b"free"
    }
}

const DIGITS: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::owner::ClientId;
    use alloc::string::ToString;

    #[test]
    fn a_place_without_an_end_lasts_49_days() {
        let (waiter, place_ttl, mut out) = (None, Duration::MAX, BytesMut::new());
        FairQueue { waiter, place_ttl }.encode_place(&mut out);
        assert!(out.ends_with(b"\n4294967295\r\n"), "{out:?}");
    }

    #[test]
    fn texts_have_the_order_of_the_requests() {
        let waiter = |us, counter| {
            let name = Owner::new(ClientId::from_random([0xab; 16]), counter);
            WaiterId::new(us, name).text()
        };
        let early = waiter(999, 7);
        assert_eq!(
            early.escape_ascii().to_string(),
            "0000000000000999-abababababababababababababababab-00000000007"
        );
        assert!(early < waiter(999, 8) && waiter(999, 8) < waiter(1_000, 1));
        assert!(waiter(1_000, 1) < waiter(1_700_000_000_000_000, 1));
    }
}
