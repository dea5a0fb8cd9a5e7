//! The errors of clients, requests and locks.

use core::fmt;
use core::time::Duration;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use quorlock_core::event::LeaseLostCause;
use quorlock_core::{
    ConfigError, Keys, KeysError, Problem, Quarantine, QuarantineCause, RequestError,
};

/// Why a client could not be built.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// The nodes, the quorum or a limit is not valid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The operating system gave no random numbers. Without them, two clients could have the same id.
    #[error("the operating system gives no random numbers: {0}")]
    Random(io::Error),
    /// There is no runtime for the client's task.
    #[error("the client can't use its async runtime: {0}")]
    Runtime(io::Error),
    /// A URL can't be used to find a cluster.
    #[error("{name}: {fault}")]
    Seed {
        /// The name of the node.
        name: String,
        /// What is wrong with it.
        fault: SeedFault,
    },
    /// Two nodes are databases of one server, which would vote twice.
    #[error(
        "{first} and {second} are one server, which must not vote twice: remove one of the two, or give another server"
    )]
    SameServer {
        /// The name of one node.
        first: String,
        /// The name of the other node.
        second: String,
    },
}

/// Why a URL can't be used to find a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SeedFault {
    /// The URLs of one cluster differ in user, password, database or the use of TLS.
    #[error(
        "all URLs must lead to one cluster: they need the same user, password and database, and all or none must use TLS"
    )]
    Differs,
    /// The URL names sentinels. A cluster has none: it does its own failovers.
    #[error("a Redis Cluster has no sentinels: give the URLs of its nodes")]
    Sentinels,
    /// The URL names a Unix socket, but the nodes of a cluster are reached over TCP.
    #[error("a Redis Cluster can't be reached through a Unix socket: give HOST:PORT")]
    Unix,
}

/// Why a lock was not acquired. The client holds nothing, and releases the votes that it got.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AcquireError {
    /// The request is not valid: repeating it does not help. The exception is [`RequestError::TooManyLocks`], which lasts only
    /// until other locks of the client have ended.
    #[error("lock {keys}: {fault}")]
    BadRequest {
        /// The keys of the request.
        keys: Keys,
        /// What is wrong with the request.
        fault: RequestError,
    },
    /// The request has no key, or the same key twice.
    #[error(transparent)]
    BadKeys(#[from] KeysError),
    /// The client was closed, or its runtime was dropped.
    #[error("the client is closed")]
    Closed,
    /// Other owners hold the lock or are ahead in its queue on some nodes, and the remaining nodes are too few for a quorum. This
    /// is also the error for a [`Ticket`](crate::Ticket) that was used, or whose lease has ended.
    #[error("{refusal}: {}", refusal.why_contended(*free_in))]
    Contended {
        /// An estimate of the time after which enough leases have ended, unless they are renewed; counted from this error. It
        /// counts a node as free if its answer was still pending, and leaves out nodes that have failed. So the lock may be free
        /// earlier or later. `None` if a key has no expiry, or if too few nodes have named the end of a lease.
        free_in: Option<Duration>,
        /// The request and the answers of the nodes.
        refusal: Refusal,
    },
    /// The time to wait ended before the nodes showed why they did not grant the lock. Another owner may hold it, or the nodes
    /// may have just fallen silent. Or the client has read the grant too late, for example because its process was paused.
    #[error("{refusal}: the time to wait is over")]
    Deadline {
        /// The request and the answers of the nodes.
        refusal: Refusal,
    },
    /// The lock was granted, but its validity ended before the waiting task ran. Or a request of `quorlock-groups` needs
    /// several locks (its parts), and lost one of them before it got the others.
    #[error(
        "lock {keys}: granted, but lost before your task got it: the task's thread was busy or paused, or another part of the lock took too long"
    )]
    Expired {
        /// The keys of the lock.
        keys: Keys,
    },
    /// Another host may have done the [job](crate::Job), and its mark may have expired since. So this host must not run
    /// the job, even if the lock is free. If this happens in each run, the nodes may be too far away for the interval.
    #[error(
        "{refusal}: the job may be done, and its mark may have expired before this host could check"
    )]
    MayBeDone {
        /// The request. It names the nodes that had the mark, could not be used, or were replaced.
        refusal: Refusal,
    },
    /// Nodes refuse permanently, and too few remain for a quorum. Reasons are a wrong password, missing permissions, or a key
    /// of another type.
    #[error("{refusal}: waiting does not help")]
    Rejected {
        /// The request and the answers of the nodes.
        refusal: Refusal,
    },
    /// Nodes can't be reached, do not answer or are in quarantine, and too few remain for a quorum.
    #[error("{refusal}: {}", refusal.why_unreachable())]
    Unreachable {
        /// The request and the answers of the nodes.
        refusal: Refusal,
    },
}

impl AcquireError {
    /// Whether you should give up: another try would fail in the same way, or it could run a job twice. This is also true
    /// for [`RequestError::TooManyLocks`], although a later try may succeed.
    #[must_use]
    pub const fn is_final(&self) -> bool {
        match self {
            Self::BadKeys(_)
            | Self::BadRequest { .. }
            | Self::Closed
            | Self::MayBeDone { .. }
            | Self::Rejected { .. } => true,
            Self::Contended { refusal, .. } => refusal.had_ticket,
            Self::Deadline { .. } | Self::Expired { .. } | Self::Unreachable { .. } => false,
        }
    }

    /// Whether the nodes have granted the lock or one of its parts, but it was lost before the caller got it.
    #[must_use]
    pub fn was_granted_too_late(&self) -> bool {
        matches!(self, Self::Expired { .. })
            || matches!(self, Self::Deadline { refusal } if refusal.has(|it| *it == Problem::GrantTooLate))
    }

    /// The request and the answers of the nodes, if they were asked.
    #[must_use]
    pub const fn refusal(&self) -> Option<&Refusal> {
        match self {
            Self::Contended { refusal, .. }
            | Self::Deadline { refusal }
            | Self::MayBeDone { refusal }
            | Self::Rejected { refusal }
            | Self::Unreachable { refusal } => Some(refusal),
            Self::BadKeys(_) | Self::BadRequest { .. } | Self::Closed | Self::Expired { .. } => {
                None
            }
        }
    }

    /// Sets [`Refusal::waited`]. Code that makes several requests in one call uses this to report the time of all of them.
    #[must_use]
    pub fn with_waited(mut self, waited: Duration) -> Self {
        match &mut self {
            Self::Contended { refusal, .. }
            | Self::Deadline { refusal }
            | Self::MayBeDone { refusal }
            | Self::Rejected { refusal }
            | Self::Unreachable { refusal } => refusal.waited = waited,
            Self::BadKeys(_) | Self::BadRequest { .. } | Self::Closed | Self::Expired { .. } => {}
        }
        self
    }
}

/// The client does not hold the lock any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{cause}")]
pub struct Lost {
    /// The reason.
    pub cause: LostCause,
    /// When the validity ended, or would have ended.
    pub valid_until: Instant,
}

/// Why a client does not hold a lock any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LostCause {
    /// The runtime was dropped, so the lease is not renewed any more. The holder is told at once.
    #[error("the lock is not renewed any more: its runtime was dropped")]
    Abandoned,
    /// The clock of this machine went back, so the client can't know how long the lease still lasts.
    #[error("the lock is lost: this machine's clock went back")]
    ClockWentBack,
    /// The client was closed, which released the lock.
    #[error("the lock was released: its client was closed")]
    Closed,
    /// The validity has ended, or will end within [`Timing::lost_notice`](crate::Timing::lost_notice).
    #[error("the lock is lost: its validity ended")]
    Expired,
    /// Nodes have lost the key, and too few remain for a quorum. The client notices this when it renews or releases the lease.
    #[error("the lock is lost: its key is missing on too many nodes")]
    KeyMissing,
    /// Another owner has the key on some nodes, and the remaining nodes are too few for a quorum. The client notices this when it
    /// renews or releases the lease.
    #[error("the lock is lost: another owner has it")]
    Overtaken,
    /// The guard was released or dropped.
    #[error("the lock was released")]
    Released,
}

impl LostCause {
    /// Whether the lock has ended against the will of the program.
    pub(crate) const fn is_loss(self) -> bool {
        match self {
            Self::ClockWentBack | Self::Expired | Self::KeyMissing | Self::Overtaken => true,
            Self::Abandoned | Self::Closed | Self::Released => false,
        }
    }
}

impl From<LeaseLostCause> for LostCause {
    fn from(cause: LeaseLostCause) -> Self {
        match cause {
            LeaseLostCause::Expired => Self::Expired,
            LeaseLostCause::ClockWentBack => Self::ClockWentBack,
            LeaseLostCause::KeyMissing => Self::KeyMissing,
            LeaseLostCause::Overtaken => Self::Overtaken,
        }
    }
}

/// Why [`Request::run`](crate::Request::run) did not finish the work under the lock.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RunError {
    /// The lock was not acquired, and the work did not start.
    #[error(transparent)]
    Acquire(#[from] AcquireError),
    /// The lock was lost during the work. The work was stopped, unless it had ended before the client knew of the loss.
    #[error(transparent)]
    Lost(#[from] Lost),
}

/// A request without a quorum, and the answers of the nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The keys of the request.
    pub keys: Keys,
    /// The name of the shard, if [`Client::shard`](crate::Client::shard) has set one.
    pub shard: Option<Arc<str>>,
    /// The time since the request.
    pub waited: Duration,
    /// The number of votes that a lock needs.
    pub needed: usize,
    /// The number of nodes that vote on the keys.
    pub nodes: usize,
    /// Each node that did not grant the lock, with its last reason.
    pub problems: Box<[(String, Problem)]>,
    /// Whether another guard of this client holds one of the keys. The client does not notice a guard of several keys. Nor does it
    /// notice a guard from a single try or an adoption that has overtaken one of its waiters.
    pub held_here: bool,
    /// Whether the request had a [`Ticket`](crate::Ticket).
    pub had_ticket: bool,
}

impl Refusal {
    /// Whether any node has a [problem](Self::problems) of this kind.
    pub fn has(&self, is_kind: impl Fn(&Problem) -> bool) -> bool {
        self.problems.iter().any(|(_, it)| is_kind(it))
    }

    /// Explains the refusal. Nodes refuse a used ticket even if the lock is free.
    fn why_contended(&self, free_in: Option<Duration>) -> String {
        let client = if self.held_here { "this" } else { "another" };
        let is_only_queued = self.has(|it| matches!(it, Problem::NotNext(_)))
            && !self.has(|it| matches!(it, Problem::Held(_)));
        if self.had_ticket {
            return "the ticket was used, or its lease has ended".to_owned();
        }
        if is_only_queued {
            return "it is free, but another client is ahead in its queue".to_owned();
        }
        let why = match free_in {
            Some(Duration::ZERO) => {
                format!("{client} client held it at the last try, and it may be free by now")
            }
            Some(span) => format!(
                "{client} client holds it, probably for another {span:.1?} unless it extends the lease"
            ),
            None if self.has(|it| *it == Problem::TokenTooLow) => {
                format!("{client} client was faster")
            }
            None if self.has(|it| *it == Problem::Held(None)) => {
                format!("{client} client holds it without a time limit")
            }
            None => format!("{client} client holds it"),
        };
        // a round ends as soon as it is lost, so the nodes without a problem may not have answered
        match self.needed_quarantine().and_then(ends_in) {
            Some(left) if free_in.is_none_or(|span| left < span) => format!(
                "{why}; if no other node has its key, the lock is free when a quarantine ends in {left:.1?}"
            ),
            _ => why,
        }
    }

    /// Explains why too few nodes can vote. If the end of a quarantine would complete a quorum, it names that as the reason.
    fn why_unreachable(&self) -> String {
        if self.has(|it| *it == Problem::Marked) {
            return "the job may be done, but too few nodes have answered in time to know that"
                .to_owned();
        }
        if self.had_ticket && self.has(|it| *it == Problem::TokenTooHigh) {
            return "the ticket is damaged, or the clocks of the servers differ".to_owned();
        }
        let advice = match self.needed_quarantine().map(ends_in) {
            Some(Some(left)) if self.had_ticket => {
                format!("if the ticket lasts that long, try again in {left:.1?}")
            }
            Some(Some(left)) => format!("try again in {left:.1?}, or wait longer"),
            Some(None) => "check the clocks of the servers, or wait longer".to_owned(),
            None => return "too few nodes can be used".to_owned(),
        };
        format!("a quorum needs a node that is in quarantine: {advice}")
    }

    /// The quarantine whose end completes a quorum of nodes without a problem. `None` if there is such a quorum already, or if
    /// there is none even after all quarantines.
    fn needed_quarantine(&self) -> Option<Quarantine> {
        let mut quarantines = Vec::new();
        for (_, problem) in &self.problems {
            if let Problem::Quarantined(quarantine) = problem {
                quarantines.push(*quarantine);
            }
        }
        quarantines.sort_unstable_by_key(|it| it.left);
        let willing = self.nodes.saturating_sub(self.problems.len());
        let missing = self.needed.saturating_sub(willing);
        quarantines.get(missing.checked_sub(1)?).copied()
    }
}

/// How long the quarantine still lasts. `None` if a wrong clock has caused it: then each new client may start a new quarantine.
fn ends_in(Quarantine { cause, left }: Quarantine) -> Option<Duration> {
    let is_clock = matches!(
        cause,
        QuarantineCause::ClockApart(_)
            | QuarantineCause::ClockFellBehind(_)
            | QuarantineCause::ClockSetBack
    );
    (!is_clock).then_some(left)
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "lock {}", self.keys)?;
        if let Some(shard) = &self.shard {
            write!(f, " of shard {shard:?}")?;
        }
        write!(f, " not acquired in {:.1?}", self.waited)?;
        write!(f, " ({} of {} votes needed", self.needed, self.nodes)?;
        error_list(&self.problems).fmt(f)?;
        if self.held_here {
            f.write_str("; another guard of this client holds it")?;
        }
        f.write_str(")")
    }
}

/// The errors or problems of nodes, for the end of a message.
pub(crate) fn error_list(errors: &[(String, impl fmt::Display)]) -> impl fmt::Display {
    fmt::from_fn(move |f| {
        let mut errors = errors.iter();
        errors.try_for_each(|(name, error)| write!(f, "; {name}: {error}"))
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    /// A request for one key on three nodes.
    fn refusal_with(problems: Vec<Problem>) -> Refusal {
        let named = |problem| ("a:1".to_owned(), problem);
        Refusal {
            keys: Keys::new(["a"]).unwrap(),
            shard: None,
            waited: Duration::ZERO,
            needed: 2,
            nodes: 3,
            problems: problems.into_iter().map(named).collect(),
            held_here: false,
            had_ticket: false,
        }
    }

    #[test]
    fn a_quarantine_is_not_blamed_on_the_network() {
        let quarantined = |seconds| {
            let cause = QuarantineCause::Restarted(Duration::from_secs(1));
            let left = Duration::from_secs(seconds);
            Problem::Quarantined(Quarantine { cause, left })
        };
        let skewed = Problem::Quarantined(Quarantine {
            cause: QuarantineCause::ClockApart(Duration::from_secs(5)),
            left: Duration::from_secs(10),
        });
        for (problems, words) in [
            (vec![skewed, Problem::Silent], "check the clocks"),
            (vec![quarantined(9), quarantined(4)], "try again in 4.0s"),
            (
                vec![quarantined(9), Problem::Silent],
                "): a quorum needs a node that is in quarantine: try again in 9.0s",
            ),
            (
                vec![Problem::Silent, Problem::Silent],
                ": too few nodes can be used",
            ),
        ] {
            let refusal = refusal_with(problems);
            let error = AcquireError::Unreachable { refusal }.to_string();
            assert!(error.contains(words), "{error}");
        }
    }

    #[test]
    fn the_advice_for_a_ticket_does_not_assume_that_it_is_valid() {
        let (cause, left) = (QuarantineCause::NotArmed, Duration::from_secs(9));
        for (problem, words) in [
            (
                Problem::Quarantined(Quarantine { cause, left }),
                "if the ticket lasts that long, try again in 9.0s",
            ),
            (Problem::TokenTooHigh, "the ticket is damaged"),
        ] {
            let mut refusal = refusal_with(vec![problem; 2]);
            refusal.had_ticket = true;
            let text = refusal.why_unreachable();
            assert!(text.contains(words), "{text}");
        }
    }

    /// One of three nodes has a leftover key. The lock is free as soon as the two others vote.
    #[test]
    fn a_quarantine_that_ends_before_the_other_key_is_named() {
        let seconds = Duration::from_secs;
        let text = |key_ends_in, others: &[Problem]| {
            let cause = QuarantineCause::Restarted(seconds(1));
            let left = seconds(8);
            let problems = [
                Problem::Held(key_ends_in),
                Problem::Quarantined(Quarantine { cause, left }),
            ];
            refusal_with([&problems, others].concat()).why_contended(key_ends_in)
        };
        let hint = "if no other node has its key, the lock is free when a quarantine ends in 8.0s";
        assert!(text(Some(seconds(1_800)), &[]).ends_with(hint));
        assert!(text(None, &[]).ends_with(hint));
        assert!(!text(Some(seconds(3)), &[]).contains("quarantine"));
        assert!(!text(None, &[Problem::Held(None)]).contains("quarantine"));
    }

    #[test]
    fn the_end_of_a_quarantine_does_not_help_against_a_queue_or_a_wrong_clock() {
        let left = Duration::from_secs(8);
        for (refused, cause) in [
            (Problem::NotNext(left), QuarantineCause::NotArmed),
            (Problem::Held(None), QuarantineCause::ClockSetBack),
        ] {
            let problems = vec![refused, Problem::Quarantined(Quarantine { cause, left })];
            let text = refusal_with(problems).why_contended(None);
            assert!(!text.contains("quarantine"), "{text}");
        }
    }

    #[test]
    fn an_error_names_the_keys_and_every_node() {
        let refusal = Refusal {
            keys: Keys::new(["in\nvoice", "b"]).unwrap(),
            shard: Some("eu".into()),
            waited: Duration::from_millis(1_500),
            needed: 2,
            nodes: 3,
            problems: Box::new([
                (
                    "a:1".to_owned(),
                    Problem::Held(Some(Duration::from_secs(3))),
                ),
                ("b:2".to_owned(), Problem::Silent),
            ]),
            held_here: false,
            had_ticket: false,
        };
        let error = AcquireError::Contended {
            free_in: Some(Duration::from_secs(3)),
            refusal,
        };
        assert_eq!(
            error.to_string(),
            "lock `b` + `in\\nvoice` of shard \"eu\" not acquired in 1.5s (2 of 3 votes needed; \
             a:1: held by another owner for 3s at most; b:2: no answer): \
             another client holds it, probably for another 3.0s unless it extends the lease",
        );
    }

    #[test]
    fn an_error_does_not_blame_another_client_for_a_guard_of_this_one() {
        let refusal = Refusal {
            held_here: true,
            ..refusal_with(Vec::new())
        };
        for free_in in [None, Some(Duration::from_secs(3))] {
            let text = refusal.why_contended(free_in);
            assert!(text.starts_with("this client holds it"), "{text}");
        }
    }

    /// The process of the waiter was suspended until after its deadline.
    #[test]
    fn an_error_names_no_present_holder_after_the_end_of_the_lease() {
        let text = refusal_with(Vec::new()).why_contended(Some(Duration::ZERO));
        assert!(text.contains("may be free by now"), "{text}");
    }

    #[test]
    fn a_place_in_the_queue_is_not_taken_for_a_holder() {
        let left = Duration::from_secs(1);
        let (ahead, held) = (Problem::NotNext(left), Problem::Held(Some(left)));
        let text = |problems| refusal_with(problems).why_contended(Some(left));
        assert!(text(vec![ahead.clone(), Problem::Silent]).contains("ahead in its queue"));
        assert!(text(vec![ahead, held]).contains("holds it"));
    }

    #[test]
    fn only_a_key_without_expiry_has_no_time_limit() {
        let leased = Problem::Held(Some(Duration::from_secs(1)));
        for (problem, has_no_limit) in [
            (Problem::Held(None), true),
            (leased, false),
            (Problem::TokenTooLow, false),
        ] {
            let text = refusal_with(vec![problem]).why_contended(None);
            assert_eq!(
                text.contains("without a time limit"),
                has_no_limit,
                "{text}"
            );
        }
    }
}
