//! The request for a lock, and its errors.

use core::time::Duration;

use bytes::Bytes;

use crate::cluster::slots::HashSlot;
use crate::config::Config;
use crate::keys::Keys;
use crate::lock::fairness::Fairness;
use crate::owner::Owner;
use crate::time::{Instant, Ttl, TtlError};
use crate::token::FencingToken;
use crate::wire::key_names::is_reserved;

/// What to lock, for how long, and how long to wait for it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AcquireRequest {
    /// The key to lock, or several keys: the lock gets all of them or none.
    pub keys: Keys,
    /// The length of the lease.
    pub ttl: Ttl,
    /// How long to try.
    pub wait: Wait,
    /// Whether the client renews the lease by itself, each time after about a third of its length, until the lock is released,
    /// cancelled or lost.
    pub auto_extend: bool,
    /// A value that every event of the lock repeats.
    pub user_data: u64,
    /// Takes the lock over from this owner, and from no other; see [`CoreClient::detach`](crate::CoreClient::detach).
    pub adopts: Option<Detached>,
    /// The order in which waiters get the lock; `None` for that of the [`Config`]. All clients must use the same order for a key.
    pub fairness: Option<Fairness>,
    /// When the caller began to wait, if the request has been in a queue of yours. [`Acquired::waited`](crate::event::Acquired) and
    /// the order in fair queues count from this time. `None` means now.
    pub requested: Option<Instant>,
}

/// A lock that its client has [detached](crate::CoreClient::detach). The values are those of [`Acquired`](crate::event::Acquired).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Detached {
    /// The value that the nodes store under the key.
    pub owner: Owner,
    /// The fencing token. The next holder gets a higher one.
    pub token: Option<FencingToken>,
}

/// What the caller of [`inspect`](crate::CoreClient::inspect) wants to know. That decides how long the client waits for slow nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum InspectFor {
    /// What each node stores. After a quorum has answered, the other nodes get 200 ms, or up to 800 ms if the answers differ.
    Holder,
    /// Whether a job is done. The client stops waiting when a quorum has the mark, or [lacks it](crate::event::Inspected::lacks_mark).
    Mark,
}

impl AcquireRequest {
    /// One try for one key, with automatic renewal and user data 0.
    pub fn new(key: impl Into<Bytes>, ttl: Ttl) -> Self {
        Self::all(key.into().into(), ttl)
    }

    /// One try for all of these keys, with automatic renewal and user data 0.
    #[must_use]
    pub const fn all(keys: Keys, ttl: Ttl) -> Self {
        Self {
            keys,
            ttl,
            wait: Wait::Try,
            auto_extend: true,
            user_data: 0,
            adopts: None,
            fairness: None,
            requested: None,
        }
    }

    /// How long a place in the fair queue lasts; `None` without such a queue.
    pub(crate) fn place_ttl(&self, config: &Config) -> Option<Duration> {
        match self.fairness.unwrap_or(config.fairness) {
            Fairness::Off => None,
            Fairness::Queue { place_ttl } => Some(place_ttl),
        }
    }

    /// Checks the request, before any node is asked.
    pub(crate) fn check(&self, config: &Config) -> Result<(), RequestError> {
        check_keys(config, &self.keys)?;
        if let Some(place_ttl) = self.fairness.and_then(Fairness::short_place_ttl) {
            return Err(RequestError::PlaceTooShort { place_ttl });
        }
        if self.keys.are_several() {
            self.check_several_keys(config)?;
        }
        Ok(check_ttl(config, self.ttl)?)
    }

    /// Checks whether these keys can be one lock.
    fn check_several_keys(&self, config: &Config) -> Result<(), RequestError> {
        let (count, max) = (self.keys.len(), config.limits.most_keys());
        if count > max {
            return Err(RequestError::TooManyKeys { count, max });
        }
        if self.adopts.is_some() {
            return Err(RequestError::SeveralDetached);
        }
        if self.place_ttl(config).is_some() {
            return Err(RequestError::SeveralInQueues);
        }
        if config.cluster.is_some() {
            let first = HashSlot::of(self.keys.first());
            let mut slots = self.keys.iter().map(|key| HashSlot::of(key));
            if let Some(other) = slots.find(|slot| *slot != first) {
                return Err(RequestError::CrossSlot { first, other });
            }
        }
        Ok(())
    }
}

/// Checks whether these can be the keys of a lock.
pub(crate) fn check_keys(config: &Config, keys: &Keys) -> Result<(), RequestError> {
    for key in keys.iter() {
        let (len, max) = (key.len(), config.limits.key);
        if len == 0 {
            return Err(RequestError::EmptyKey);
        }
        if len > max {
            return Err(RequestError::KeyTooLong { len, max });
        }
        if is_reserved(key) {
            return Err(RequestError::ReservedKey);
        }
    }
    Ok(())
}

/// Checks whether a lease can have this length.
pub(crate) fn check_ttl(config: &Config, ttl: Ttl) -> Result<(), TtlError> {
    let (drift, max) = (config.drift, config.max_ttl);
    if drift.valid_until(Instant::ORIGIN, ttl).is_none() {
        let allowance = drift.allowance(ttl);
        return Err(TtlError::WithinDrift { ttl, allowance });
    }
    if ttl > max {
        return Err(TtlError::AboveMax { ttl, max });
    }
    Ok(())
}

/// How long an acquisition tries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Wait {
    /// Without a deadline. It still fails if nodes refuse it permanently, if an adoption can't succeed, or if the client closes.
    Forever,
    /// Does not wait for another owner: if the lock is not free, the acquisition fails.
    Try,
    /// Until this time.
    Until(Instant),
}

impl Wait {
    /// The deadline of the caller, or `NEVER`.
    pub(crate) const fn deadline(self) -> Instant {
        match self {
            Self::Forever | Self::Try => Instant::NEVER,
            Self::Until(at) => at,
        }
    }
}

/// Why a request can't start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The client is closed or closing.
    #[error("the client is closed")]
    Closed,
    /// In a cluster, all keys of a lock must be in the same hash slot.
    #[error("the keys are in the hash slots {} and {} of the cluster: use `lock_across`, or one hash tag in all keys", first.number(), other.number())]
    CrossSlot {
        /// The slot of the first key.
        first: HashSlot,
        /// The slot of another key.
        other: HashSlot,
    },
    /// The key is empty.
    #[error("the key is empty")]
    EmptyKey,
    /// The key is longer than [`Limits::key`](crate::Limits::key).
    #[error("the key has {len} bytes, and the limit is {max}")]
    KeyTooLong {
        /// Its length in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// A lock of several keys can't use [`Fairness`](crate::Fairness), because each key has a queue of its own.
    #[error("fairness works for locks of one key only: turn it off, or lock one key")]
    SeveralInQueues,
    /// A lock of several keys can't be taken over from another client.
    #[error("a lock of several keys can't be given to another process: lock one key")]
    SeveralDetached,
    /// A job can be marked as done only under a single key.
    #[error("a job with several keys can't be marked as done: lock one key")]
    SeveralInJob,
    /// [`Fairness::Queue`] has a `place_ttl` below 10 ms.
    #[error("a place in a fair queue lasts {place_ttl:?}, and must last at least 10 ms")]
    PlaceTooShort {
        /// [`Fairness::Queue`].
        place_ttl: Duration,
    },
    /// More keys than [`Limits::keys`](crate::Limits::keys).
    #[error("{count} keys are too many for one lock: the limit is {max}")]
    TooManyKeys {
        /// The number of keys.
        count: usize,
        /// The limit.
        max: usize,
    },
    /// The client already has as many locks as [`Limits::locks`](crate::Limits::locks) allows, or too many releases are pending.
    #[error(
        "this client has reached its limit of {limit} locks, or has too many pending releases: release locks, look for nodes \
         that are down, or raise `limits.locks`"
    )]
    TooManyLocks {
        /// The limit.
        limit: usize,
    },
    /// [`Limits::in_flight`](crate::Limits::in_flight) calls of [`inspect`](crate::CoreClient::inspect) have no result yet.
    #[error("{limit} calls of `inspect` are pending: wait for their results, and then ask again")]
    TooManyInspections {
        /// The limit.
        limit: usize,
    },
    /// quorlock uses this key itself.
    #[error(
        "quorlock uses this name itself: choose one that does not begin with `quorlock:` and has no \
         `:quorlock-queue` in it"
    )]
    ReservedKey,
    /// No lease can have this length.
    #[error(transparent)]
    Ttl(#[from] TtlError),
}

/// The lock was released, cancelled or detached, or was never granted. `extend` and `detach` also return this for a lost lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no such lock: it has ended, or was never granted")]
pub struct UnknownLock;

/// Why a renewal can't start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExtendRequestError {
    /// No lease can have this length.
    #[error(transparent)]
    Ttl(#[from] TtlError),
    /// The lock is not held.
    #[error(transparent)]
    UnknownLock(#[from] UnknownLock),
}
