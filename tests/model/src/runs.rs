//! The table of runs: the proofs, and runs without a protection, which show that a claim can fail.

use quorlock_core::RestartCheck;

use crate::run::{Claim, Expected, Run, Sight};
use crate::scope::{Clocks, Faults, FreeLock, Intents, Owners, Scope, Tokens, Until, Writes};

/// Locks without tokens, for claims that do not need tokens.
const LOCK_ONLY: Scope = Scope {
    tokens: Tokens::Off,
    clocks: Clocks::Unknown,
    ..Scope::PLAIN
};

/// One node may restart without its data at any time. Holders do not release their locks.
const RESTART: Scope = Scope {
    intents: [Intents::HOLD; 2],
    faults: Faults {
        restarts: 1,
        ..Faults::NONE
    },
    until: Until::TwoHolders,
    ..LOCK_ONLY
};

/// A holder extends its lease while the other client waits for the end.
const EXTEND: Scope = Scope {
    intents: [
        Intents {
            extend: 1,
            ..Intents::HOLD
        },
        Intents::HOLD,
    ],
    until: Until::TwoHolders,
    ..LOCK_ONLY
};

/// A holder may send its write at any later time.
const PAUSE: Scope = Scope {
    intents: [Intents::WRITE; 2],
    ..Scope::PLAIN
};

/// Leases of two ticks with an allowance of one tick for drift. Clocks may step ahead.
const DRIFT: Scope = Scope {
    lease: [2; 2],
    margin: 1,
    horizon: 2,
    intents: [Intents::HOLD; 2],
    until: Until::TwoHolders,
    ..LOCK_ONLY
};

/// A node restarts after one lease, and the next lease depends on it. Its quarantine ends between ticks 1 and 2.
const LOST_COUNTER: Scope = Scope {
    lease: [1; 2],
    horizon: 2,
    intents: [Intents::HOLD; 2],
    restart_check: RestartCheck::Uptime,
    faults: Faults {
        restarts: 1,
        ..Faults::NONE
    },
    ..Scope::PLAIN
};

/// All runs, in a useful order for reading.
#[must_use]
pub fn runs() -> Vec<Run> {
    [
        restarts(),
        schedules(),
        releases(),
        pauses(),
        clocks(),
        tokens(),
        free_locks(),
    ]
    .concat()
}

const fn holds(
    name: &'static str,
    about: &'static str,
    scope: Scope,
    claims: &'static [Claim],
    sights: &'static [Sight],
) -> Run {
    Run {
        name,
        about,
        scope,
        expected: Expected::Holds(claims, sights),
        long: false,
    }
}

const fn violated(name: &'static str, about: &'static str, scope: Scope, claim: Claim) -> Run {
    Run {
        name,
        about,
        scope,
        expected: Expected::Violated(claim),
        long: false,
    }
}

/// Marks a run that takes minutes.
const fn long(mut run: Run) -> Run {
    run.long = true;
    run
}

/// Nodes that restart without their data.
fn restarts() -> Vec<Run> {
    vec![
        violated(
            "restart-unchecked",
            "a node that both quorums share restarts empty",
            Scope {
                horizon: 1,
                ..RESTART
            },
            Claim::OneHolder,
        ),
        holds(
            "restart-checked",
            "the restart check excludes the node for the longest lease",
            Scope {
                restart_check: RestartCheck::Uptime,
                ..RESTART
            },
            &[Claim::OneHolder],
            &[Sight::Held, Sight::Contest, Sight::Quarantine],
        ),
        long(holds(
            "restart-loses-replies",
            "the same, and the restart can lose every reply",
            Scope {
                restart_check: RestartCheck::Uptime,
                restart_loses_any_reply: true,
                ..RESTART
            },
            &[Claim::OneHolder],
            &[Sight::Held, Sight::Contest, Sight::Quarantine],
        )),
        violated(
            "restart-check-short",
            "client B was configured with a longest lease that is much shorter than A's lease",
            Scope {
                restart_check: RestartCheck::Uptime,
                lease: [4, 1],
                ..RESTART
            },
            Claim::OneHolder,
        ),
    ]
}

/// No faults, but messages and clients may be late.
fn schedules() -> Vec<Run> {
    vec![
        holds(
            "no-faults",
            "all messages and clients may be late",
            Scope {
                horizon: 3,
                ..LOCK_ONLY
            },
            &[Claim::OneHolder],
            &[Sight::Held, Sight::Handover],
        ),
        holds(
            "extend",
            "a lease is extended while the other client waits for its end",
            Scope {
                lease: [2, 1],
                horizon: 2,
                ..EXTEND
            },
            &[Claim::OneHolder, Claim::OwnKeysOnly],
            &[Sight::Extended, Sight::StaleRenewal],
        ),
        long(holds(
            "extend-long",
            "the same with leases of three ticks",
            Scope {
                lease: [3; 2],
                horizon: 4,
                ..EXTEND
            },
            &[Claim::OneHolder, Claim::OwnKeysOnly],
            &[Sight::Extended, Sight::StaleRenewal],
        )),
        holds(
            "late-commands",
            "connections break, and nodes execute the remaining commands late or never",
            Scope {
                horizon: 0,
                faults: Faults {
                    breaks: 1,
                    ..Faults::NONE
                },
                can_kill: false,
                until: Until::LastLease,
                ..LOCK_ONLY
            },
            &[Claim::OneHolder, Claim::OwnKeysOnly],
            &[Sight::Handover, Sight::LateAcquire, Sight::MetForeign],
        ),
    ]
}

/// A holder releases its lock after its lease has ended, and the other client has the lock by then.
fn releases() -> Vec<Run> {
    const LATE: Scope = Scope {
        lease: [1; 2],
        horizon: 1,
        intents: [Intents::ONCE, Intents::HOLD],
        until: Until::End,
        ..LOCK_ONLY
    };
    vec![
        holds(
            "late-release",
            "a release may arrive after the next grant",
            LATE,
            &[Claim::OneHolder, Claim::OwnKeysOnly, Claim::NoStaleDelete],
            &[Sight::StaleRelease],
        ),
        violated(
            "late-release-unchecked",
            "the same with nodes that delete the key of any owner",
            Scope {
                owners: Owners::Ignored,
                ..LATE
            },
            Claim::NoStaleDelete,
        ),
        violated(
            "foreign-key-unchecked",
            "such nodes let a client change the key of another owner",
            Scope {
                owners: Owners::Ignored,
                ..LATE
            },
            Claim::OwnKeysOnly,
        ),
    ]
}

/// Paused clients: a lease can't stop their writes, but the storage can.
fn pauses() -> Vec<Run> {
    vec![
        violated(
            "pause-believers",
            "a paused holder does not notice that its lease is over",
            LOCK_ONLY,
            Claim::OneBeliever,
        ),
        violated(
            "pause-unfenced",
            "a paused holder's write arrives after the next holder's write, and the storage accepts it",
            Scope {
                writes: Writes::Unfenced,
                ..PAUSE
            },
            Claim::NoStaleWrite,
        ),
        holds(
            "pause-fenced",
            "the storage compares tokens",
            PAUSE,
            &[Claim::NoStaleWrite, Claim::OneHolder, Claim::TokensRise],
            &[Sight::Handover, Sight::RefusedWrite, Sight::TwoBelievers],
        ),
    ]
}

/// Clocks of nodes that run ahead.
fn clocks() -> Vec<Run> {
    vec![
        holds(
            "drift-within",
            "up to two clocks run ahead by a tick, which is allowed",
            Scope {
                faults: Faults {
                    skews: 2,
                    most_ahead: 1,
                    ..Faults::NONE
                },
                ..DRIFT
            },
            &[Claim::OneHolder],
            &[Sight::Held, Sight::Contest],
        ),
        violated(
            "drift-beyond",
            "a clock runs ahead by two ticks, of which one is allowed",
            Scope {
                faults: Faults {
                    skews: 2,
                    most_ahead: 2,
                    ..Faults::NONE
                },
                ..DRIFT
            },
            Claim::OneHolder,
        ),
    ]
}

/// Tokens that rise with every lease.
fn tokens() -> Vec<Run> {
    vec![
        holds(
            "tokens-proposed",
            "clients propose tokens, and nodes accept them above their counters; clients know no clocks",
            Scope {
                horizon: 0,
                clocks: Clocks::Unknown,
                ..Scope::PLAIN
            },
            &[Claim::TokensRise, Claim::OneHolder],
            &[Sight::Handover],
        ),
        long(holds(
            "tokens-proposed-twice",
            "the same with clocks, and one client acquires the lock twice",
            Scope {
                horizon: 0,
                intents: [Intents::AGAIN, Intents::ONCE],
                ..Scope::PLAIN
            },
            &[Claim::TokensRise, Claim::OneHolder],
            &[Sight::Handover],
        )),
        violated(
            "tokens-largest-increment",
            "a naive scheme: the token is the largest counter of the quorum",
            Scope {
                horizon: 0,
                tokens: Tokens::LargestIncrement,
                clocks: Clocks::Unknown,
                intents: [Intents::AGAIN, Intents::ONCE],
                ..Scope::PLAIN
            },
            Claim::TokensRise,
        ),
        violated(
            "counter-lost-unchecked",
            "a restart loses the counter, and the node votes again before its clock has passed the last token",
            Scope {
                horizon: 0,
                restart_check: RestartCheck::Off,
                ..LOST_COUNTER
            },
            Claim::TokensRise,
        ),
        holds(
            "counter-lost-clock",
            "a restart loses the counter, but clocks order the tokens, and the restart check waits",
            LOST_COUNTER,
            &[Claim::TokensRise, Claim::OneHolder],
            &[Sight::Quarantine, Sight::RestartedGrants],
        ),
    ]
}

/// Free locks, which clients acquire without a script.
fn free_locks() -> Vec<Run> {
    const COMMANDS: Scope = Scope {
        horizon: 0,
        free_lock: FreeLock::ByCommands,
        intents: [Intents::ONCE, Intents::HOLD],
        ..Scope::PLAIN
    };
    vec![
        holds(
            "commands",
            "clients acquire a free lock with SET and ZADD, and any other lock with the script",
            COMMANDS,
            &[Claim::TokensRise, Claim::OneHolder],
            &[Sight::Handover],
        ),
        long(holds(
            "commands-token-unconfirmed",
            "the same, but a client does not learn that a node has its token",
            Scope {
                free_lock: FreeLock::TokenUnconfirmed,
                ..COMMANDS
            },
            &[Claim::TokensRise, Claim::OneHolder],
            &[Sight::Handover],
        )),
        violated(
            "commands-token-unchecked",
            "the same with nodes that accept every token",
            Scope {
                free_lock: FreeLock::TokenUnchecked,
                ..COMMANDS
            },
            Claim::TokensRise,
        ),
    ]
}
