//! Why a node has not granted a lock, or is not used.

use alloc::boxed::Box;
use core::fmt;
use core::time::Duration;

use super::id::MAX_NODES;
use super::quarantine::{ARMED_KEY, Quarantine};
use crate::time::{Instant, Ttl};
use crate::wire::server_error::{ErrorKind, NO_LUA, ServerError};

/// Why a node has not granted a lock, or is not used.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Problem {
    /// A short time ago, another node led to the same server. The server's votes for that node may still count, so this node does
    /// not vote until the longest lease has passed. Contains the name of the other node.
    AddressChanged(Box<str>),
    /// This user may not raise the counters of fencing tokens. Contains the server's message.
    CannotCount(Box<str>),
    /// This user can't wait for replicas, as [`Replication`](crate::Replication) requires. Contains the server's message.
    CannotWait(Box<str>),
    /// The node is not connected yet. With the strict restart check, this lasts until the node has said whether it is armed.
    Connecting,
    /// The node's counter of fencing tokens is so far ahead that the other nodes refuse a token above it. Its clock may have been
    /// ahead once.
    CounterAhead,
    /// The node got our command after its deadline, and refused it.
    DeadlinePassed,
    /// The connection failed or ended, for this reason.
    Disconnected(Box<str>),
    /// The server evicts keys when its memory is full, by this policy. It may evict a lock.
    Evicts(Box<str>),
    /// The node has granted the lock, but the client has read the grant too late to use it, for example after a pause.
    GrantTooLate,
    /// Another owner has the key, for this long at most. `None` if the key never expires or the node did not say.
    Held(Option<Duration>),
    /// The key of another owner was deleted without a release. That owner may not have noticed yet, so the waiter does not use
    /// the vote of this node.
    KeyDeleted,
    /// The node has the mark of a finished job.
    Marked,
    /// The hash slot of the key is moving to another node of the cluster, or the nodes do not agree yet on which of them has it.
    Moving,
    /// The restart check needs `INFO`, but the server refuses it, or its answer lacks something. Contains the reason.
    NeedsInfo(Box<str>),
    /// The server refuses scripts, for this reason. Locks need them.
    NeedsScripts(Box<str>),
    /// This node of a cluster does not have the hash slot of the key, and names no address for the node that has it.
    NoAddress,
    /// The node does not have the lock that the request wants to adopt.
    NothingToAdopt,
    /// The key is free there, but another client is ahead in the queue. Its place ends after this time, unless it is renewed.
    NotNext(Duration),
    /// The node was armed with another longest lease than ours. All clients must use the same one.
    OtherMaxTtl {
        /// The longest lease of the node.
        node: Duration,
        /// Our longest lease.
        ours: Ttl,
    },
    /// Too many other commands for the node were waiting, to be sent or to be answered.
    Overloaded,
    /// The node does not vote for new locks yet, because it may have lost keys or its clock is wrong.
    Quarantined(Quarantine),
    /// The server of the key has changed while a host waited to run a job. The host may have missed a mark on the new server.
    Replaced,
    /// The node is the same server as another node with this name, as their run ids show. A server must not vote twice, so only
    /// the other node votes.
    SameServer(Box<str>),
    /// The server answered with an error.
    Server(ServerError),
    /// The node has not answered.
    Silent,
    /// Our token is too far ahead of the node's clock, because the clocks of the nodes differ.
    TokenTooHigh,
    /// Our token is not above the node's counter. Usually another client has acquired the lock in the meantime.
    TokenTooLow,
    /// The node has granted the lock, but too few replicas got it in time.
    TooFewReplicas {
        /// Whether only a lock on disk counts. See [`Replication::fsync`](crate::Replication::fsync).
        fsync: bool,
        /// The replicas that have it.
        got: u32,
        /// The replicas that must have it.
        wanted: u32,
    },
    /// The node has named another primary of the cluster, but the client already has [`MAX_NODES`] nodes.
    TooManyPrimaries,
    /// The node has not answered this round, and its answer to an earlier round of this request came too late. A round may
    /// take half of the lease, and at most [`Timing::round_timeout`](crate::Timing).
    TooSlow,
}

impl Problem {
    /// Until when another owner or waiter blocks the key, if the node gave this reason at `said`. `None` for all other problems.
    pub(crate) fn refuses_until(&self, said: Instant) -> Option<Instant> {
        if let Self::Held(left) = self {
            Some(left.map_or(Instant::NEVER, |left| said + left))
        } else if let Self::NotNext(left) = self {
            Some(said + *left)
        } else {
            None
        }
    }

    /// Whether waiting can't help: somebody has to change the server or the configuration.
    #[must_use]
    pub const fn is_permanent(&self) -> bool {
        match self {
            Self::Server(error) => matches!(error.kind(), ErrorKind::Permanent),
            Self::CannotCount(_)
            | Self::CannotWait(_)
            | Self::Evicts(_)
            | Self::NeedsInfo(_)
            | Self::NeedsScripts(_)
            | Self::OtherMaxTtl { .. }
            | Self::SameServer(_)
            | Self::TooManyPrimaries => true,
            Self::AddressChanged(_)
            | Self::Connecting
            | Self::CounterAhead
            | Self::DeadlinePassed
            | Self::Disconnected(_)
            | Self::GrantTooLate
            | Self::Held(_)
            | Self::KeyDeleted
            | Self::Marked
            | Self::Moving
            | Self::NoAddress
            | Self::NothingToAdopt
            | Self::NotNext(_)
            | Self::Overloaded
            | Self::Quarantined(_)
            | Self::Replaced
            | Self::Silent
            | Self::TokenTooHigh
            | Self::TokenTooLow
            | Self::TooFewReplicas { .. }
            | Self::TooSlow => false,
        }
    }

    /// Whether only a new handshake can show that the problem is solved.
    pub(crate) const fn needs_new_handshake(&self) -> bool {
        matches!(
            self,
            Self::CannotCount(_) | Self::CannotWait(_) | Self::NeedsInfo(_) | Self::NeedsScripts(_)
        )
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddressChanged(other) => write!(f, "this server has just voted as {other}, so it does not vote here for at least max_ttl"),
            Self::NotNext(_) => f.write_str("another client is ahead in the queue"),
            Self::CannotCount(words) => write!(
                f,
                "this user may not count fencing tokens there ({words}): allow ZADD and ZSCORE on the keys quorlock:*, or turn \
                 fencing off"
            ),
            Self::CannotWait(words) => write!(f, "it can't wait for its replicas: {words}"),
            Self::Connecting => f.write_str("not connected yet"),
            Self::CounterAhead => f.write_str(
                "its token counter is far ahead of the clocks of other nodes: check the clocks, and wait until they pass it",
            ),
            Self::Disconnected(reason) => write!(f, "not connected: {reason}"),
            Self::Evicts(policy) => write!(
                f,
                "it may evict locks when its memory is full (maxmemory-policy {policy}): set the \
                 policy noeviction, or accept eviction for this node"
            ),
            Self::GrantTooLate => f.write_str("it granted, but the client read that too late; this process may have been paused"),
            Self::Held(Some(left)) => write!(f, "held by another owner for {left:?} at most"),
            Self::Held(None) => f.write_str("held by another owner"),
            Self::DeadlinePassed => f.write_str("it executed the command too late"),
            Self::KeyDeleted => {
                f.write_str("the key was deleted, but its owner may not know that yet")
            }
            Self::Marked => f.write_str("it has marked the job as done"),
            Self::NothingToAdopt => f.write_str("it does not have the lock to adopt"),
            Self::NoAddress => f.write_str(
                "it names no address for the primary of the key; if that lasts, check cluster-preferred-endpoint-type, \
                 cluster-announce-hostname and tls-port on the servers",
            ),
            Self::Moving => f.write_str("the key's hash slot is moving to another node"),
            // Valkey can limit a user to some databases
            Self::NeedsScripts(words) if words.contains("access database") => write!(
                f,
                "this user may not use the database ({words}): name another database in the URL"
            ),
            Self::NeedsScripts(words) if words.contains(NO_LUA) => {
                write!(f, "it can't run scripts ({words}): load the module lua")
            }
            Self::NeedsScripts(words) => {
                write!(
                    f,
                    "this user may not run scripts there ({words}): allow EVAL and EVALSHA"
                )
            }
            Self::OtherMaxTtl { node, ours } => write!(
                f,
                "it is armed for a longest lease of {} ms, but this client has {ours}: use one max_ttl for all \
                 clients. If {ours} is right, stop the clients with another value, wait {node:?}, and delete the key {} on this node",
                node.as_millis(),
                ARMED_KEY.escape_ascii()
            ),
            Self::TokenTooLow => f.write_str("another client acquired the lock meanwhile"),
            Self::Overloaded => f.write_str("too many commands are waiting for its answer"),
            Self::Quarantined(quarantine) => quarantine.fmt(f),
            Self::Replaced => f.write_str("the server of the key has changed while this host waited: it was restarted or replaced, or the slot has moved"),
            Self::SameServer(other) => write!(
                f,
                "is the same server as {other}, and one server must not vote twice: remove one of the two, or give \
                 another server. All sentinels of one primary belong in one URL"
            ),
            Self::Server(error) => write!(f, "{error}"),
            Self::Silent => f.write_str("no answer"),
            Self::TooFewReplicas { fsync: false, got, wanted } => {
                write!(f, "it granted, but only {got} of {wanted} replicas confirmed the lock in time")
            }
            // no replica counts if the node itself lacks the lock on disk
            Self::TooFewReplicas { fsync: true, .. } => f.write_str(
                "it granted, but it or its replicas did not have the lock on disk in time: check that the replicas are connected, \
                 that all servers have appendonly yes, and that none has appendfsync no or no-appendfsync-on-rewrite yes. \
                 Use appendfsync always: everysec is safe only on Redis 7.2, and needs a timeout for replicas of 2.5 s. \
                 Distant replicas need a longer timeout too",
            ),
            Self::TooManyPrimaries => write!(f, "the cluster has more than {MAX_NODES} primaries"),
            Self::TooSlow => f.write_str(
                "it answers too late: an answer must take less than half of the lease, and less than round_timeout (5 s by default)",
            ),
            Self::TokenTooHigh => {
                f.write_str("its clock is far behind the clocks or the token counters of the other nodes: synchronise the clocks")
            }
            Self::NeedsInfo(words) => {
                write!(
                    f,
                    "the restart check needs INFO ({words}): allow INFO, or turn the check off"
                )
            }
        }
    }
}
