//! What a client reports to its caller.

use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use bytes::Bytes;

use crate::nodes::id::{NodeId, NodeSet};
use crate::nodes::problem::Problem;
use crate::owner::Owner;
use crate::time::Instant;
use crate::token::FencingToken;
use crate::util::slab::Id;
use crate::wire::reply::{CommandError, StoredLock};
use crate::wire::server_error::ServerError;

/// The name of a lock, from [`acquire`](crate::CoreClient::acquire) to its last event. A name comes back only after four billion
/// other locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LockId(pub(crate) Id);

impl LockId {
    /// The name as an integer, for example for a C interface.
    #[must_use]
    pub const fn to_bits(self) -> u64 {
        self.0.to_bits()
    }

    /// The name that [`to_bits`](Self::to_bits) has turned into this integer. Other integers name no lock.
    #[must_use]
    pub const fn from_bits(bits: u64) -> Self {
        Self(Id::from_bits(bits))
    }
}

/// What happened to a lock or a node. A lock first gets `Acquired` or `AcquireFailed`. After `Acquired` there can be any number
/// of `Extended` and `ExtendFailed`, and then either `Lost` or `Released`. If you release a lock after `Lost`, it still gets
/// `Released`. If you cancel or detach a lock, it gets no new events.
///
/// If you don't poll, events pile up. The client has room for four times [`Limits::locks`](crate::Limits) events, plus 1,024. When
/// that room is full, it drops new `Extended`, `ExtendFailed` and `Node` events. It never drops the others.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A quorum granted the lock.
    Acquired(Acquired),
    /// The lock was not acquired, and nothing is held. Go on polling: the client may still have to release some votes.
    AcquireFailed(AcquireFailed),
    /// The client is closed, as [`close`](crate::CoreClient::close) has requested.
    Closed(Closed),
    /// A renewal did not get enough votes. The lock is held until [`Lost`](Self::Lost).
    ExtendFailed(ExtendFailed),
    /// The lease was renewed.
    Extended(Extended),
    /// The nodes have answered [`inspect`](crate::CoreClient::inspect). Their answers name the holder of the lock.
    Inspected(Inspected),
    /// The lock is no longer held, although it was not released.
    Lost(LeaseLost),
    /// A node has started or stopped voting, or its problem or warning has changed.
    Node(NodeChange),
    /// A lock was released.
    Released(Released),
}

/// See [`Event::Acquired`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Acquired {
    /// The lock.
    pub lock: LockId,
    /// The value from the request.
    pub user_data: u64,
    /// The value that the nodes store under the key.
    pub owner: Owner,
    /// Larger than the token of every earlier holder; `None` with [`Fencing::Off`](crate::Fencing).
    pub token: Option<FencingToken>,
    /// The lock is held until this time, or for longer if its lease is renewed.
    pub valid_until: Instant,
    /// The nodes that had granted the lock when the quorum was complete.
    pub granted: NodeSet,
    /// The number of rounds, from 1.
    pub rounds: u32,
    /// The time since the request.
    pub waited: Duration,
}

/// See [`Event::AcquireFailed`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AcquireFailed {
    /// The lock. This name is no longer valid.
    pub lock: LockId,
    /// The value from the request.
    pub user_data: u64,
    /// Why it failed.
    pub reason: AcquireFailure,
    /// The nodes that did not grant the lock in the last round, with their reasons.
    pub problems: Vec<(NodeId, Problem)>,
}

/// Why an acquisition failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AcquireFailure {
    /// The client was closed.
    Closed,
    /// Another owner has the lock or is ahead in the queue, and the remaining nodes are too few for a quorum.
    Contended {
        /// An estimate of how long it takes until a quorum is free, if no lease is renewed. It uses the answers to the last round,
        /// counts a node as free if its answer was still pending, and leaves out nodes that have failed. So the lock may be free
        /// earlier or later. `None` if the time is not known, or if a key never expires.
        free_in: Option<Duration>,
    },
    /// The deadline passed before the nodes could show another reason. As far as the client knows, a quorum can be reached.
    /// Or the client has read the grant too late, for example after a pause.
    Deadline,
    /// Nodes refuse our commands permanently (credentials, permissions, a key of another type), and the remaining nodes are too
    /// few for a quorum. Waiting can't help, so the client reports this at once.
    Rejected,
    /// Nodes could not be reached, did not answer, are overloaded, or do not vote at present, and the remaining nodes are too few
    /// for a quorum.
    Unreachable,
}

/// See [`Event::Extended`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Extended {
    /// The lock.
    pub lock: LockId,
    /// The value from the request.
    pub user_data: u64,
    /// The new end of validity.
    pub valid_until: Instant,
    /// The nodes that had renewed the lease when the quorum was complete.
    pub extended: NodeSet,
    /// Nodes that did not have the key, and got it since the last renewal. A repair is no vote, but these nodes may have voted in
    /// this renewal.
    pub repaired: NodeSet,
}

/// See [`Event::ExtendFailed`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ExtendFailed {
    /// The lock.
    pub lock: LockId,
    /// The value from the request.
    pub user_data: u64,
    /// The end of validity, which the failure has not changed.
    pub valid_until: Instant,
    /// Nodes that do not have the key any more.
    pub missing: NodeSet,
    /// Nodes where another owner has the key.
    pub held_by_other: NodeSet,
    /// Nodes that have no connection, have answered with an error, or have too few replicas. A connected node that is still
    /// silent is in none of the three sets.
    pub failed: NodeSet,
    /// A quorum has renewed the lease, but has answered too late for a lease of this length.
    pub came_too_late: bool,
    /// How many renewals have failed in a row, including this one. If the nodes answer with errors, the client tries again
    /// several times a second.
    pub in_a_row: u32,
}

/// See [`Event::Lost`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LeaseLost {
    /// The lock. This name is valid until you release the lock.
    pub lock: LockId,
    /// The value from the request.
    pub user_data: u64,
    /// The end of validity.
    pub valid_until: Instant,
    /// Why it was lost.
    pub cause: LeaseLostCause,
}

/// Why a lock was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LeaseLostCause {
    /// The caller's clock went back, so the client can't know how long the lease lasts. See [`Instant`].
    ClockWentBack,
    /// The validity has ended, or will end within [`Timing::lost_notice`](crate::Timing::lost_notice). This is also the cause
    /// after [`expire`](crate::CoreClient::expire).
    Expired,
    /// A renewal found that the nodes that still have the key are too few for a quorum. The key was deleted, or nodes have lost
    /// their data; another owner may have it on a few of them. The client reports this at once, because another client may get
    /// the lock before the end of validity.
    KeyMissing,
    /// A renewal found other owners on some nodes, and the remaining nodes are too few for a quorum. The client reports this at
    /// once, because another owner may hold the lock now.
    Overtaken,
}

/// See [`Event::Released`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Released {
    /// The lock. This name is no longer valid.
    pub lock: LockId,
    /// The value from the request.
    pub user_data: u64,
    /// What the answers mean together.
    pub verdict: Verdict<Instant>,
    /// The answer of each node.
    pub report: ReleaseReport,
}

/// What the answers to a release mean. `T` is a point in time: the [`Instant`] of the core, or that of an adapter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict<T> {
    /// The lock was lost before the nodes executed this release. Another client may have got it before your work under the lock
    /// ended. This is also the verdict if the lease has ended while the release was delayed or refused.
    ExpiredEarlier,
    /// A quorum of nodes may still have our key. This is also the verdict if a quorum has refused the mark of a job, if the mark
    /// has reached too few replicas, or if too few nodes have confirmed a mark that has less than a second left. If nodes still
    /// need the release, it goes on in the background.
    Unverified {
        /// When the last lease ends on all nodes. A frozen node may still execute a renewal, and then keeps the key for longer.
        until: T,
    },
    /// No quorum of nodes has our key any more. After a broken connection or an unknown error, the client can't tell whether the
    /// release deleted the key or the key was gone before. It assumes that the release did. It also assumes that a silent node
    /// still had the key. Without `CLIENT KILL`, a late acquire may set the key again after a node has answered; the client then
    /// repeats the release there.
    Verified,
}

impl<T> fmt::Display for Verdict<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ExpiredEarlier => "lost before it was released",
            Self::Unverified { .. } => "release not verified yet",
            Self::Verified => "released",
        })
    }
}

/// What each node answered to a release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ReleaseReport {
    /// Another owner has the key.
    pub held_by_other: NodeSet,
    /// There was no key.
    pub missing: NodeSet,
    /// Our key was deleted.
    pub released: NodeSet,
    /// There was no answer yet, or an error, or the node or its replicas have not confirmed the mark of a job.
    pub unknown: NodeSet,
}

impl ReleaseReport {
    /// What one node answered.
    #[must_use]
    pub const fn of(&self, node: NodeId) -> NodeVerdict {
        if self.released.contains(node) {
            NodeVerdict::Released
        } else if self.missing.contains(node) {
            NodeVerdict::Missing
        } else if self.held_by_other.contains(node) {
            NodeVerdict::HeldByOther
        } else if self.unknown.contains(node) {
            NodeVerdict::Unknown
        } else {
            NodeVerdict::NeverAsked
        }
    }

    /// Nodes that certainly do not have our key.
    #[must_use]
    pub const fn confirmed(&self) -> NodeSet {
        self.released.union(self.missing).union(self.held_by_other)
    }
}

/// What one node answered to a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NodeVerdict {
    /// Another owner has the key.
    HeldByOther,
    /// There was no key.
    Missing,
    /// The node needed no release: it has refused the lock, or the client never asked it.
    NeverAsked,
    /// Our key was deleted.
    Released,
    /// There was no answer yet, or an error, or the node or its replicas have not confirmed the mark of a job.
    Unknown,
}

impl fmt::Display for NodeVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::HeldByOther => "held by another owner",
            Self::Missing => "gone",
            Self::NeverAsked => "never asked",
            Self::Released => "released",
            Self::Unknown => "unknown",
        })
    }
}

/// See [`Event::Inspected`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Inspected {
    /// The value from the request.
    pub user_data: u64,
    /// The votes that a holder needs.
    pub needed: usize,
    /// What each node answered, or why it did not.
    pub nodes: Vec<(NodeId, Result<StoredLock, CommandError>)>,
}

/// Who held a lock when the nodes were asked. This may have changed since, so it does not replace a lock of your own. A held lock
/// looks free or blocked if too many nodes have lost its key. That can also happen if its holder restores a key while the nodes answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Holder {
    /// No owner has a quorum, but keys or marks on the nodes keep every client from getting one. That lasts for this long, unless
    /// the keys are released or renewed; `None` if they never expire. It also happens for a moment when clients compete.
    Blocked(Option<Duration>),
    /// A job is done, and a quorum of nodes has marked it. No client gets the lock for this long.
    Done(Duration),
    /// A quorum of nodes has no key.
    Free,
    /// A quorum of nodes has the key of this owner.
    Held {
        /// The value of the key.
        owner: Bytes,
        /// How long it keeps a quorum if the lease is not renewed; `None` if its keys never expire.
        left: Option<Duration>,
    },
    /// Too few nodes have answered.
    Unknown,
}

impl Inspected {
    /// Whether a quorum of the nodes has no mark of a finished job. Then the job is not done, whatever the other nodes store.
    #[must_use]
    pub fn lacks_mark(&self) -> bool {
        self.stored().filter(|it| !it.is_mark()).count() >= self.needed
    }

    /// What the answers mean together.
    #[must_use]
    pub fn holder(&self) -> Holder {
        let finite = |left: Duration| (left < Duration::MAX).then_some(left);
        let owners = self.stored().filter_map(|lock| lock.owner.as_ref());
        let best = owners
            .map(|owner| (owner, self.leases(|it| it == owner)))
            .max_by_key(|(_, leases)| leases.len());
        let unanswered = self.nodes.len() - self.stored().count();
        let most = best.as_ref().map_or(0, |(_, leases)| leases.len());
        if let Some((owner, leases)) = best.filter(|_| most >= self.needed) {
            let last = leases.get(self.needed.saturating_sub(1)).copied();
            if *owner == Owner::DONE.text()[..] {
                return Holder::Done(last.unwrap_or_default());
            }
            let (owner, left) = (owner.clone(), last.and_then(finite));
            return Holder::Held { owner, left };
        }
        if self.stored().filter(|lock| lock.owner.is_none()).count() >= self.needed {
            return Holder::Free;
        }
        // a quorum can do without this many nodes
        let spare = self.nodes.len().saturating_sub(self.needed);
        match self.leases(|_| true).get(spare) {
            Some(left) if most + unanswered < self.needed => Holder::Blocked(finite(*left)),
            _ => Holder::Unknown,
        }
    }

    /// The answers of those nodes that have answered.
    fn stored(&self) -> impl Iterator<Item = &StoredLock> {
        self.nodes.iter().filter_map(|(_, it)| it.as_ref().ok())
    }

    /// How long the keys of some owners last, the longest first; `Duration::MAX` for a key that never expires.
    fn leases(&self, counts: impl Fn(&Bytes) -> bool) -> Vec<Duration> {
        let keys = self
            .stored()
            .filter(|it| it.owner.as_ref().is_some_and(&counts));
        let mut leases: Vec<_> = keys.map(|it| it.left.unwrap_or(Duration::MAX)).collect();
        leases.sort_unstable_by(|one, other| other.cmp(one));
        leases
    }
}

/// See [`Event::Node`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NodeChange {
    /// The node.
    pub node: NodeId,
    /// Why it does not vote, or `None` if it votes now.
    pub problem: Option<Problem>,
    /// A new risk of the node, if any.
    pub warning: Option<Warning>,
}

/// A risk of a node that the client still asks for votes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Warning {
    /// This user can't end its earlier connections, which needs `INFO` and `CLIENT KILL`. If a broken connection leaves an acquire
    /// behind, only the deadline of that acquire stops it, by the clock of the server. This is also the warning if a `CLIENT KILL` has
    /// failed although it is allowed. Then the acquires of the old connection have no deadline, and may leave a key for one lease.
    CannotKill,
    /// The node belongs to a Redis Cluster, but the client has it in [`Config::nodes`](crate::Config::nodes). So it can lock only
    /// the keys of this node.
    InCluster,
    /// The node has answered a request for a lock or a renewal with this error, for example because it is full. The other nodes may
    /// grant all locks, so no request has to fail. The warning ends with the first vote after 10 s without an error, or with the
    /// connection. A renewal counts as such a vote, unless the error is `OOM`.
    Refuses(ServerError),
    /// The node has written a lock, a renewal or the mark of a job, but too few replicas had it in time. The warning ends with the
    /// first vote or renewal after 10 s without a failure, or with the connection.
    TooFewReplicas {
        /// The number of replicas that had it.
        got: u32,
        /// The number of replicas that must have it.
        wanted: u32,
    },
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::CannotKill => {
                "INFO or CLIENT KILL is not allowed, or has failed: a command from a broken connection may still run"
            }
            Self::InCluster => {
                "it belongs to a Redis Cluster, and may have only some of the keys: add --cluster, or set `cluster` \
                 instead of `nodes`. Then all URLs must lead to one cluster"
            }
            Self::Refuses(error) => return write!(f, "it has refused a lock or a renewal: {error}"),
            Self::TooFewReplicas { got, wanted } => {
                return write!(
                    f,
                    "only {got} of {wanted} replicas have confirmed a write in time"
                );
            }
        })
    }
}

/// See [`Event::Closed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Closed {
    /// Nodes that have not confirmed a release. They may keep our keys until the leases end, or lack the mark of a job. In
    /// a cluster, this may include a node that has left. Its keys may now be on another node.
    ///
    /// If a node has permanently refused a release, and the client has not seen its grant, the client guesses. It leaves the node
    /// out if the node has also permanently refused the last acquire that it answered, even for another key.
    pub unconfirmed: NodeSet,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(owner: &'static str, left: u64) -> StoredLock {
        StoredLock {
            owner: Some(Bytes::from(owner)),
            left: (left > 0).then(|| Duration::from_secs(left)),
        }
    }

    #[test]
    fn the_holder_has_a_quorum() {
        let free = || Ok(StoredLock::default());
        let silent = || Err(CommandError::ConnectionLost);
        let held = |owner: &'static str, left: u64| Holder::Held {
            owner: Bytes::from(owner),
            left: (left > 0).then(|| Duration::from_secs(left)),
        };
        let (a, b) = (|left| Ok(stored("a", left)), |left| Ok(stored("b", left)));
        let blocked = |left| Holder::Blocked(Some(Duration::from_secs(left)));
        let table = [
            ([a(5), a(7), b(9)], held("a", 5)),
            ([a(3), a(7), a(5)], held("a", 5)),
            ([a(0), a(7), a(0)], held("a", 0)),
            ([a(1), b(1), b(2)], held("b", 1)),
            ([a(1), b(2), free()], blocked(1)),
            ([a(3), b(0), Ok(stored("c", 2))], blocked(3)),
            ([a(0), b(0), free()], Holder::Blocked(None)),
            ([a(1), free(), free()], Holder::Free),
            ([free(), silent(), free()], Holder::Free),
            ([a(1), silent(), free()], Holder::Unknown),
            ([silent(), silent(), free()], Holder::Unknown),
            ([a(1), silent(), a(1)], held("a", 1)),
        ];
        for (answers, holder) in table {
            let nodes = (0..).filter_map(NodeId::new).zip(answers).collect();
            let found = Inspected {
                user_data: 0,
                needed: 2,
                nodes,
            };
            assert_eq!(found.holder(), holder, "{found:?}");
        }
    }

    /// The keys on two of four nodes are no quorum, but they block the lock.
    #[test]
    fn a_lock_is_free_only_if_a_quorum_has_no_key() {
        let free = || Ok(StoredLock::default());
        let silent = || Err(CommandError::ConnectionLost);
        for (others, holder) in [
            ([free(), silent()], Holder::Free),
            ([silent(), silent()], Holder::Unknown),
            ([Ok(stored("a", 1)), silent()], Holder::Unknown),
            (
                [Ok(stored("a", 1)), Ok(stored("a", 1))],
                Holder::Blocked(Some(Duration::from_secs(1))),
            ),
        ] {
            let answers = [free(), free()].into_iter().chain(others);
            let found = Inspected {
                user_data: 0,
                needed: 3,
                nodes: (0..).filter_map(NodeId::new).zip(answers).collect(),
            };
            assert_eq!(found.holder(), holder, "{found:?}");
        }
    }
}
