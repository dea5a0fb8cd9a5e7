//! The invariants. Tests are named after their numbers: `i01_..` tests the first one.

use core::fmt;
use core::time::Duration;

/// An invariant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// I1: at no time do two clients believe that they hold one key.
    OneHolder,
    /// I2: each tenure of a key has a larger token than the one before.
    TokensRise,
    /// I3: after a write of a newer tenure, the storage accepts no write of an older one.
    NoStaleWrite,
    /// I4: a command changes a key only if the key holds the owner that the command names.
    OwnKeysOnly,
    /// I5: every key of a lock expires within the longest lease.
    EveryKeyEnds,
    /// I6: after the faults, clients can lock every key again, and every operation ends by its deadline.
    Progress,
    /// I7: the verdict on a release is true on the nodes. If a job is verified less than a second before the end of its mark,
    /// each quorum has a node with that mark.
    TrueVerdicts,
    /// I8: a round asks for the lease that the application wants, and no renewal or repair asks for a longer one. A key expires
    /// within the lease of its last renewal; that is not checked on a node whose clock has jumped.
    DeadHoldersFree,
    /// I9: a client that has handled its timeout does not ask for another timeout at the same time. Not checked for busy
    /// clients, or with a low limit for commands in flight.
    TimersAdvance,
    /// I11: the events of a lock come in order: the grant, then extensions, then one end.
    EventOrder,
    /// I12: a running client hears of a loss before its validity ends. It hears of it more than `lost_notice` earlier only if no
    /// quorum has its key; that is not checked if proxies hide replies.
    LossTold,
    /// I13: a lock is valid when the client reports it as held, and no renewal revives an expired lock.
    ValidWhenTold,
    /// I14: a client releases a lock on every node that may have granted it, and a closed client leaves no keys.
    NothingLeft,
    /// I15: a node that may have forgotten locks does not vote for the longest lease, and no extension creates a key.
    ForgettersSilent,
    /// I16: a grant counts only for the round that asked for it.
    OwnRoundOnly,
    /// I17: a client asks for all keys of a lock. A node grants and renews all of them or none, and a release deletes all of them.
    AllOrNone,
    /// A client sends at most one acquire and one release of a round to a node at a time.
    OneInFlight,
    /// A grant and a renewal have as many votes as the settings ask for.
    FullQuorum,
    /// Each voter has set a lease that covers the validity and the drift. For a token, it has also raised its counter while the
    /// owner had the key. If the client needs replicas, the voter has confirmed that they have these changes.
    /// A run reports this violation only at its end, and only if it has no other one.
    TrueVotes,
    /// At most one client adopts a detached lock.
    OneAdoption,
    /// The problems of the nodes explain why an acquisition has failed, and a waiter does not give up before its deadline.
    FailureExplained,
    /// A client understands each reply of a node. Otherwise it would close a healthy connection, which no other invariant forbids.
    RepliesUnderstood,
    /// If a client holds a lock during a whole inspection, the inspection finds that owner, or has too few answers. Not checked
    /// if a node has lost its keys, or has got the key during the inspection.
    TrueInspections,
}

impl Invariant {
    const fn words(self) -> &'static str {
        match self {
            Self::OneHolder => "I1, one holder",
            Self::TokensRise => "I2, tokens rise",
            Self::NoStaleWrite => "I3, no stale write",
            Self::OwnKeysOnly => "I4, own keys only",
            Self::EveryKeyEnds => "I5, every key ends",
            Self::Progress => "I6, progress",
            Self::TrueVerdicts => "I7, true verdicts",
            Self::DeadHoldersFree => "I8, dead holders free their keys",
            Self::TimersAdvance => "I9, timers advance",
            Self::EventOrder => "I11, order of events",
            Self::LossTold => "I12, losses are reported in time",
            Self::ValidWhenTold => "I13, valid when reported",
            Self::NothingLeft => "I14, no keys are left",
            Self::ForgettersSilent => "I15, no votes after a loss of memory",
            Self::OwnRoundOnly => "I16, a grant counts for its round",
            Self::AllOrNone => "I17, all or none",
            Self::FailureExplained => "failures are explained",
            Self::FullQuorum => "a full quorum votes",
            Self::OneAdoption => "one adoption",
            Self::OneInFlight => "one command in flight",
            Self::RepliesUnderstood => "replies are understood",
            Self::TrueInspections => "true inspections",
            Self::TrueVotes => "true votes",
        }
    }

    /// A violation of this invariant.
    pub(super) fn broken(self, what: impl Into<String>) -> Broken {
        Broken {
            invariant: self,
            what: what.into(),
        }
    }
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.words())
    }
}

/// A violation that has no time yet.
#[derive(Debug)]
pub(super) struct Broken {
    pub(super) invariant: Invariant,
    pub(super) what: String,
}

/// The result of a check.
pub(super) type Checked = Result<(), Broken>;

/// A violated invariant. A run ends with the first one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant.
    pub invariant: Invariant,
    /// The true time since the run began.
    pub at: Duration,
    /// What happened.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            invariant,
            at,
            what,
        } = self;
        write!(f, "{invariant}: {what}, at {at:?}")
    }
}

/// Helpers for the unit tests of the checks.
#[cfg(test)]
pub(super) mod by_hand {
    use core::time::Duration;

    use quorlock_core::{
        AcquireRequest, Config, CoreClient, Instant, LockId, NodeConfig, Owner, Ttl,
    };

    use super::{Checked, Invariant};
    use crate::client_id;
    use crate::plan::{Clock, Ending, Network, Plan, Replicas, Settings};

    /// The invariant that a check found violated.
    pub(crate) fn broken(checked: Checked) -> Option<Invariant> {
        checked.err().map(|broken| broken.invariant)
    }

    /// Two different locks.
    pub(crate) fn locks() -> [LockId; 2] {
        let config = Config::new([NodeConfig::new("a")], client_id(1), 1);
        let mut client = CoreClient::new(config, Instant::ORIGIN).unwrap();
        [(), ()].map(|()| {
            let request = AcquireRequest::new("key", Ttl::from_millis(1_000));
            client.acquire(Instant::ORIGIN, request).unwrap()
        })
    }

    /// The owner of a client's first round, by the number of the client's life.
    pub(crate) fn owner(life: u32) -> Owner {
        Owner::new(client_id(life), 1)
    }

    /// One client and three nodes, without operations and faults.
    pub(crate) fn plan() -> Plan {
        Plan {
            seed: 1,
            settings: Settings::DEFAULT,
            client_clocks: vec![Clock::default()],
            node_clocks: vec![Clock::default(); 3],
            replicas: Replicas::NONE,
            network: Network::fixed(Duration::from_millis(1)),
            operations: Vec::new(),
            faults: Vec::new(),
            ending: Ending::Quiet {
                after: Duration::ZERO,
            },
        }
    }
}
