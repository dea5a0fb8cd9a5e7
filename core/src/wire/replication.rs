//! Grants that only count if replicas have them.
//!
//! A primary answers before its replicas have the command, so a failover may lose what it has granted. `WAIT` after a command
//! reports how many replicas have it, but undoes nothing. If too few replicas have a grant, it is no vote, and it is released
//! like the grants of a lost round.

use core::time::Duration;

use bytes::BytesMut;
use quorlock_resp::{Value, encode};

use super::command::Operation;
use super::reply::{AcquireReply, Answer, ExtendReply, array, integer};

/// How many replicas of each node must have its grants, renewals, repairs and handovers.
///
/// The answer does not say which replicas they are. So a failover to another replica can still lose the lock, unless you require
/// all replicas. If replicas are slow, each `WAIT` blocks its connection for up to `timeout`.
///
/// [`CoreClient`](crate::CoreClient) does everything that this needs. If you use [`Locks`](crate::commands::Locks) with your own
/// Redis client, send [`encode`](Self::encode) directly after each command that [`is_for`](Self::is_for) names, on the same
/// connection. With `fsync`, send the [`preceding_wait`](Self::preceding_wait) between them. Then pass the answer to the command
/// and the [`count`](Self::count) to [`judge`](Self::judge), which returns the vote. If the connection ends before the count
/// arrives, the answer is [`CommandError::ConnectionLost`](crate::CommandError). But if the answer to a handover says that the
/// former owner no longer had the key, pass a count of 0 to `judge`. Then the client reports that loss.
///
/// ```
/// use quorlock_core::{Replication, commands::{AcquireReply, Answer, Operation}};
/// use quorlock_resp::Value;
///
/// let both = Replication::new(2);
/// assert!(both.is_for(Operation::Acquire) && !both.is_for(Operation::Release));
/// let got = both.count(Value::Integer(1)).unwrap();
/// let short = AcquireReply::TooFewReplicas { got: 1, wanted: 2 };
/// assert_eq!(both.judge(Answer::Acquire(Ok(AcquireReply::Granted)), got), Answer::Acquire(Ok(short)));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Replication {
    /// The node and its replicas must have each grant on disk. This uses `WAITAOF`, of Redis 7.2 and Valkey, and needs
    /// `appendonly yes`. It costs a second round trip. Use `appendfsync always`: with `everysec`, Valkey and Redis from 7.4 on
    /// may answer before the write is on disk. On Redis 7.2, `everysec` costs a second or more: use a `timeout` of 2.5 s, and a
    /// lease of at least 10 s. With `appendfsync no`, the node grants no lock.
    pub fsync: bool,
    /// The number of replicas, at least 1.
    pub replicas: u8,
    /// How long a node waits for its replicas: at least 1 ms, and less than [`Timing::round_timeout`](crate::Timing).
    pub timeout: Duration,
}

impl Replication {
    /// How long a node waits by default: 200 ms. A replica without a backlog needs one round trip. With `fsync`, it may need 100 ms
    /// more, and the time to write to its disk.
    pub const TIMEOUT: Duration = Duration::from_millis(200);

    /// This many replicas must have each grant in memory, within [`TIMEOUT`](Self::TIMEOUT).
    #[must_use]
    pub const fn new(replicas: u8) -> Self {
        Self {
            fsync: false,
            replicas,
            timeout: Self::TIMEOUT,
        }
    }

    /// Whether replicas must have the result of this operation.
    #[must_use]
    pub const fn is_for(self, operation: Operation) -> bool {
        operation.rules().needs_replicas
    }

    /// With `fsync`, the `WAIT` that must come directly before the `WAITAOF`. Its answer does not matter. It may take half of the
    /// `timeout`, but at most 100 ms.
    ///
    /// `WAITAOF` asks the replicas what they have on disk. If a replica reads that request together with a write, it answers before
    /// the write is on its disk, even with `appendfsync always`. Its next report comes up to a second later. The `WAIT` holds
    /// the request back until the replica has read all writes of this connection, or until the `WAIT` times out.
    #[must_use]
    pub fn preceding_wait(self) -> Option<Self> {
        self.fsync.then(|| Self {
            fsync: false,
            timeout: (self.timeout / 2).min(Duration::from_millis(100)),
            ..self
        })
    }

    /// How long a healthy node may delay an answer because of its replicas: twice the `timeout`. Each `WAIT` blocks the
    /// connection, and a client has up to two of them pending.
    #[must_use]
    pub const fn longest_delay(self) -> Duration {
        self.timeout.saturating_mul(2)
    }

    /// Appends `WAIT` or `WAITAOF`, which asks how many replicas have all earlier commands.
    pub fn encode(self, out: &mut BytesMut) {
        let used = self
            .preceding_wait()
            .map_or(Duration::ZERO, |it| it.timeout);
        // 0 would mean no timeout
        let timeout = wait_millis(self.timeout.saturating_sub(used)).unwrap_or(1);
        if self.fsync {
            encode::array(out, 4);
            encode::bulk(out, b"WAITAOF");
            encode::bulk(out, b"1");
        } else {
            encode::array(out, 3);
            encode::bulk(out, b"WAIT");
        }
        encode::bulk_integer(out, i64::from(self.replicas));
        encode::bulk_integer(out, i64::from(timeout));
    }

    /// The words of the same command for 0 replicas. Its answer shows whether this user may send it.
    pub(crate) const fn trial(self) -> &'static [&'static [u8]] {
        if self.fsync {
            &[b"WAITAOF", b"1", b"0", b"1"]
        } else {
            &[b"WAIT", b"0", b"1"]
        }
    }

    /// The number of replicas in the reply, or 0 for an error. `None` if this is no reply to `WAIT` or `WAITAOF`.
    #[must_use]
    pub fn count(self, reply: Value<'_>) -> Option<u32> {
        if reply.as_error().is_some() {
            return Some(0);
        }
        let replicas = if self.fsync {
            let mut items = array(reply)?;
            let (local, replicas) = (integer(items.next()?)?, integer(items.next()?)?);
            if local > 0 { replicas } else { 0 }
        } else {
            integer(reply)?
        };
        Some(u32::try_from(replicas).unwrap_or(0))
    }

    /// Turns the answer of a node into its vote, if `got` replicas have the command. A grant or a renewal only counts if enough
    /// replicas have it.
    #[must_use]
    pub fn judge(self, mut answer: Answer, got: u32) -> Answer {
        let wanted = u32::from(self.replicas);
        if got >= wanted {
            return answer;
        }
        if let Answer::Acquire(Ok(reply))
        | Answer::Repair(Ok(reply))
        | Answer::HandOver(Ok((_, reply))) = &mut answer
            && *reply == AcquireReply::Granted
        {
            *reply = AcquireReply::TooFewReplicas { got, wanted };
        } else if let Answer::Extend(Ok(reply @ ExtendReply::Extended)) = &mut answer {
            *reply = ExtendReply::TooFewReplicas { got, wanted };
        }
        answer
    }
}

/// The timeout of `WAIT` in milliseconds; `None` if it is too short or too long for servers.
pub(crate) fn wait_millis(timeout: Duration) -> Option<u32> {
    let millis = u32::try_from(timeout.as_millis()).ok();
    millis.filter(|millis| *millis > 0)
}
