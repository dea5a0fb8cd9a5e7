//! The answers of nodes, and how they are read.

use core::time::Duration;

use bytes::Bytes;
use quorlock_resp::{Items, Value};

use super::command::{CommandId, Operation};
use super::server_error::{ErrorKind, ServerError};
use crate::nodes::problem::Problem;
use crate::owner::Owner;

/// The answer to a [`Command`](crate::commands::Command), or why there is none.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Answer {
    /// To [`Instruction::Acquire`](crate::commands::Instruction).
    Acquire(Result<AcquireReply, CommandError>),
    /// To [`Instruction::Arm`](crate::commands::Instruction).
    Arm(Result<ArmReply, CommandError>),
    /// To [`Instruction::Clock`](crate::commands::Instruction). The time is in [`TimedAnswer::server_us`].
    Clock(Result<(), CommandError>),
    /// To [`Instruction::Extend`](crate::commands::Instruction).
    Extend(Result<ExtendReply, CommandError>),
    /// To [`Instruction::HandOver`](crate::commands::Instruction): the answers to the release and to the acquire.
    HandOver(Result<(ReleaseReply, AcquireReply), CommandError>),
    /// To [`Instruction::Inspect`](crate::commands::Instruction).
    Inspect(Result<StoredLock, CommandError>),
    /// To [`Instruction::RaiseCounter`](crate::commands::Instruction): whether `ZADD` has raised the counter to our token.
    RaiseCounter(Result<bool, CommandError>),
    /// To [`Instruction::Release`](crate::commands::Instruction).
    Release(Result<ReleaseReply, CommandError>),
    /// To [`Instruction::Repair`](crate::commands::Instruction).
    Repair(Result<AcquireReply, CommandError>),
    /// To [`Instruction::Set`](crate::commands::Instruction): whether the lock was free.
    Set(Result<bool, CommandError>),
    /// To [`Instruction::Subscribe`](crate::commands::Instruction).
    Subscribe(Result<(), CommandError>),
    /// To [`Instruction::Unsubscribe`](crate::commands::Instruction).
    Unsubscribe(Result<(), CommandError>),
}

/// The reply of a node to an acquire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AcquireReply {
    /// The node got the command after its deadline, and refused it.
    DeadlinePassed,
    /// The node has granted the lock.
    Granted,
    /// Another owner has the key, for this long at most. `None` if the key never expires or the node does not say.
    /// In an adoption, `None` also means that there is no key.
    HeldByOther(Option<Duration>),
    /// The node is not armed for this incarnation of its server.
    NotArmed,
    /// The lock is free, but another waiter is ahead in the queue. Its place ends after this time.
    NotNext(Duration),
    /// The token is too far ahead of the clock and the counter of the node.
    TokenTooHigh,
    /// The token is not above the node's counter, which has this value.
    TokenTooLow(u64),
    /// The node has granted the lock, but fewer replicas got it in time than [`Replication`](crate::Replication) requires.
    TooFewReplicas {
        /// The replicas that have it.
        got: u32,
        /// The replicas that must have it.
        wanted: u32,
    },
}

/// The reply of a node to a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ExtendReply {
    /// The lease was renewed.
    Extended,
    /// Another owner has the key, for this long at most. `None` if the key never expires or the node does not say.
    HeldByOther(Option<Duration>),
    /// The key is gone.
    Missing,
    /// The lease was renewed, but fewer replicas got that in time than [`Replication`](crate::Replication) requires.
    TooFewReplicas {
        /// The number of replicas that had it.
        got: u32,
        /// The number of replicas that must have it.
        wanted: u32,
    },
}

/// The reply of a node to a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ReleaseReply {
    /// Another owner has the key, and keeps it.
    HeldByOther,
    /// There was no key.
    Missing,
    /// The key was deleted.
    Released,
}

/// The lock that a node stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct StoredLock {
    /// The value of the key: an [`Owner`](crate::Owner) as text, or the first 1,024 bytes of the text of another program. `None`
    /// if there is no key.
    pub owner: Option<Bytes>,
    /// The time until the key expires; `None` if it never does or there is no key.
    pub left: Option<Duration>,
}

impl StoredLock {
    /// Whether the key is the mark of a finished job.
    #[must_use]
    pub fn is_mark(&self) -> bool {
        self.owner.as_deref() == Some(&Owner::DONE.text())
    }
}

/// The reply of a node that was asked to arm itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ArmReply {
    /// The node votes.
    Armed,
    /// The node was armed with another longest lease, in milliseconds.
    OtherMaxTtl(u64),
    /// The node does not vote yet, for this long.
    Quarantined(Duration),
}

/// Why a command has no result.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum CommandError {
    /// The connection ended before the answer arrived. The node may have executed the command, may still do so, or may never do
    /// so.
    #[error("the connection ended before the answer came")]
    ConnectionLost,
    /// The command was never sent, or the client could not follow its redirect. An inspection also reports a silent node this way.
    #[error("{0}")]
    NotSent(Problem),
    /// The server has answered with an error.
    #[error("{0}")]
    Refused(ServerError),
}

/// An answer, with the time of the server.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TimedAnswer {
    /// The answer.
    pub answer: Answer,
    /// The time of the server when it executed the command, in µs since 1970, if the reply has it.
    pub server_us: Option<u64>,
}

/// A reply that does not fit the command, so the connection can't be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the server sent an unexpected reply to {operation:?}")]
pub struct UnexpectedReply {
    /// The kind of the command.
    pub operation: Operation,
}

impl CommandError {
    /// The error of the server, if there is one.
    pub(crate) const fn server(&self) -> Option<&ServerError> {
        match self {
            Self::Refused(error) => Some(error),
            Self::ConnectionLost | Self::NotSent(_) => None,
        }
    }

    /// Whether the server has refused the command with a permanent error.
    pub(crate) fn is_permanent(&self) -> bool {
        matches!(self, Self::Refused(error) if error.kind() == ErrorKind::Permanent)
    }

    /// Whether the server does not know the script, and needs its text.
    pub(crate) fn is_no_script(&self) -> bool {
        matches!(self, Self::Refused(error) if error.kind() == ErrorKind::NoScript)
    }

    /// Whether the node must get this command again at once, with the text of its script. If the command had the text already,
    /// `NOSCRIPT` is an error like any other.
    pub(crate) fn needs_eval(&self, command: CommandId) -> bool {
        self.is_no_script() && !command.was_eval
    }
}

impl Answer {
    /// An answer that consists of this error.
    #[must_use]
    pub const fn none(operation: Operation, error: CommandError) -> Self {
        match operation {
            Operation::Acquire => Self::Acquire(Err(error)),
            Operation::Arm => Self::Arm(Err(error)),
            Operation::Clock => Self::Clock(Err(error)),
            Operation::RaiseCounter => Self::RaiseCounter(Err(error)),
            Operation::Extend => Self::Extend(Err(error)),
            Operation::HandOver => Self::HandOver(Err(error)),
            Operation::Inspect => Self::Inspect(Err(error)),
            Operation::Release => Self::Release(Err(error)),
            Operation::Repair => Self::Repair(Err(error)),
            Operation::Set => Self::Set(Err(error)),
            Operation::Subscribe => Self::Subscribe(Err(error)),
            Operation::Unsubscribe => Self::Unsubscribe(Err(error)),
        }
    }
}

impl TimedAnswer {
    /// Reads the reply to a command.
    ///
    /// # Errors
    /// The reply does not fit the command.
    pub fn read(operation: Operation, reply: Value<'_>) -> Result<Self, UnexpectedReply> {
        let Some(error) = reply.as_error().map(ServerError::new) else {
            return read_result(operation, reply).ok_or(UnexpectedReply { operation });
        };
        // a renewal reads only the keys of its lock, so other data has replaced one of them
        let answer = if operation == Operation::Extend && error.code() == "WRONGTYPE" {
            Answer::Extend(Ok(ExtendReply::Missing))
        } else {
            Answer::none(operation, CommandError::Refused(error))
        };
        Ok(Self {
            answer,
            server_us: None,
        })
    }
}

/// Reads a reply that is no error.
fn read_result(operation: Operation, reply: Value<'_>) -> Option<TimedAnswer> {
    let mut server_us = None;
    // most scripts return `{code, value, µs of the server's clock}`
    let mut code_and_value = || {
        let [code, value, us] = integers(reply)?;
        server_us = u64::try_from(us).ok();
        Some((code, value))
    };
    let is_push = matches!(reply, Value::Push(_));
    let answer = match operation {
        Operation::Acquire => Answer::Acquire(Ok(acquire_reply(code_and_value()?)?)),
        Operation::Arm => Answer::Arm(Ok(arm_reply(code_and_value()?)?)),
        Operation::Clock => {
            server_us = Some(read_time(reply)?);
            Answer::Clock(Ok(()))
        }
        Operation::Extend => Answer::Extend(Ok(extend_reply(code_and_value()?)?)),
        Operation::HandOver => {
            let [code, value, us, released] = integers(reply)?;
            server_us = u64::try_from(us).ok();
            let acquired = acquire_reply((code, value))?;
            Answer::HandOver(Ok((release_reply(released)?, acquired)))
        }
        Operation::Inspect => Answer::Inspect(Ok(stored_lock(array(reply)?)?)),
        Operation::RaiseCounter => Answer::RaiseCounter(Ok(integer(reply)? == 1)),
        Operation::Release => {
            let known = |item| integer(item).filter(|code| release_reply(*code).is_some());
            // of several keys, one with another owner matters more than one that is gone
            let code = integer(reply).or_else(|| array(reply)?.map(known).min()?);
            Answer::Release(Ok(release_reply(code?)?))
        }
        Operation::Repair => Answer::Repair(Ok(acquire_reply(code_and_value()?)?)),
        Operation::Set if matches!(reply, Value::Simple(b"OK")) => Answer::Set(Ok(true)),
        Operation::Set if matches!(reply, Value::Null) => Answer::Set(Ok(false)),
        Operation::Subscribe if is_push => Answer::Subscribe(Ok(())),
        Operation::Unsubscribe if is_push => Answer::Unsubscribe(Ok(())),
        Operation::Set | Operation::Subscribe | Operation::Unsubscribe => return None,
    };
    Some(TimedAnswer { answer, server_us })
}

/// Reads an array of exactly `N` integers.
fn integers<const N: usize>(reply: Value<'_>) -> Option<[i64; N]> {
    let (mut items, mut numbers) = (array(reply)?, [0; N]);
    for number in &mut numbers {
        *number = integer(items.next()?)?;
    }
    items.next().is_none().then_some(numbers)
}

/// Reads the reply to `TIME`: seconds and microseconds. Returns microseconds since 1970.
pub(crate) fn read_time(reply: Value<'_>) -> Option<u64> {
    let items = array(reply)?;
    let mut numbers = items.map(|item| core::str::from_utf8(bulk(item)?).ok()?.parse().ok());
    let (seconds, micros): (u64, u64) = numbers.next()?.zip(numbers.next()?)?;
    let seconds = seconds.saturating_mul(1_000_000);
    Some(seconds.saturating_add(micros % 1_000_000))
}

/// Unlike [`Value::as_items`], this refuses sets and pushes.
pub(crate) const fn array(value: Value<'_>) -> Option<Items<'_>> {
    let Value::Array(items) = value else {
        return None;
    };
    Some(items)
}

fn bulk(value: Value<'_>) -> Option<&[u8]> {
    let Value::Bulk(text) = value else {
        return None;
    };
    Some(text)
}

fn stored_lock(mut items: Items<'_>) -> Option<StoredLock> {
    let (owner, left) = (items.next()?, items.next()?);
    let owner = if owner == Value::Null {
        None
    } else {
        Some(Bytes::copy_from_slice(bulk(owner)?))
    };
    let left = integer(left).and_then(lease_left);
    Some(StoredLock { owner, left })
}

const fn release_reply(code: i64) -> Option<ReleaseReply> {
    match code {
        1 => Some(ReleaseReply::Released),
        0 => Some(ReleaseReply::Missing),
        -1 => Some(ReleaseReply::HeldByOther),
        _ => None,
    }
}

fn acquire_reply((code, value): (i64, i64)) -> Option<AcquireReply> {
    Some(match code {
        1 => AcquireReply::Granted,
        0 => AcquireReply::HeldByOther(lease_left(value)),
        -1 => AcquireReply::NotArmed,
        -3 => AcquireReply::DeadlinePassed,
        -4 => AcquireReply::TokenTooLow(unsigned(value)),
        -5 => AcquireReply::TokenTooHigh,
        -6 => AcquireReply::NotNext(Duration::from_millis(unsigned(value))),
        _ => return None,
    })
}

fn extend_reply((code, value): (i64, i64)) -> Option<ExtendReply> {
    match code {
        1 => Some(ExtendReply::Extended),
        0 => Some(ExtendReply::Missing),
        -1 => Some(ExtendReply::HeldByOther(lease_left(value))),
        _ => None,
    }
}

fn arm_reply((code, value): (i64, i64)) -> Option<ArmReply> {
    match code {
        1 => Some(ArmReply::Armed),
        -1 => Some(ArmReply::Quarantined(Duration::from_millis(unsigned(
            value,
        )))),
        -2 => Some(ArmReply::OtherMaxTtl(unsigned(value))),
        _ => None,
    }
}

/// The time from `PTTL`, which is negative if the key never expires.
fn lease_left(millis: i64) -> Option<Duration> {
    u64::try_from(millis).ok().map(Duration::from_millis)
}

/// Turns a negative number into `i64::MAX`. Only a key of another program can cause one. That must not end the connection, which
/// all other keys use as well.
fn unsigned(value: i64) -> u64 {
    u64::try_from(value).unwrap_or(i64::MAX.unsigned_abs())
}

pub(crate) fn integer(value: Value<'_>) -> Option<i64> {
    if let Value::Integer(number) = value {
        Some(number)
    } else {
        None
    }
}
