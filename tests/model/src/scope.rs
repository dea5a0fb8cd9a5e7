//! The scope of a run: its length, what the clients want, and the faults.

use core::fmt;
use core::time::Duration;

use quorlock_core::{
    ClientId, Config, Drift, Fencing, Instant, NodeConfig, NodeId, NodeSet, RestartCheck, Timing,
    Ttl,
};
use quorlock_embedded::ServerTime;

/// Longer than any run, for timers that do not matter to the claims.
const BEYOND: Duration = Duration::from_hours(1);

/// The limits of a run. The checker tries everything within them.
#[derive(Clone, Copy, Debug)]
pub struct Scope {
    /// The last tick.
    pub horizon: Tick,
    /// The lease of each client, and the longest lease in its configuration, in ticks. The restart check waits for the longest
    /// lease.
    pub lease: [Tick; 2],
    /// The drift that clients allow for, in ticks of a lease.
    pub margin: Tick,
    /// The restart check.
    pub restart_check: RestartCheck,
    /// Where fencing tokens come from.
    pub tokens: Tokens,
    /// Whether clients know the clocks of the nodes.
    pub clocks: Clocks,
    /// How a client acquires a free lock.
    pub free_lock: FreeLock,
    /// Whether nodes compare owners.
    pub owners: Owners,
    /// How the storage treats writes.
    pub writes: Writes,
    /// How often each client may do each thing.
    pub intents: [Intents; 2],
    /// How often each fault may happen.
    pub faults: Faults,
    /// Whether a new connection can end the old one on the server (`CLIENT KILL`).
    pub can_kill: bool,
    /// Whether a restart can lose every reply. Otherwise it only loses replies that would lead to a command or an event. For a
    /// client, the loss of another reply looks like a restart before the command, which the checker tries in any case. With this
    /// setting, a run has ten times as many states, or more.
    pub restart_loses_any_reply: bool,
    /// When the checker stops following an order of events.
    pub until: Until,
}

/// When an order of events can't violate the claims of its run any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// No step is left. This is for claims about releases, which may come after the last lease.
    End,
    /// No client can acquire or extend a lock any more, and no write is in flight.
    LastLease,
    /// At most one client holds the lock or can still get it. This is for claims about two holders.
    TwoHolders,
}

/// What a client may do, and how often.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Intents {
    /// Acquisitions, with one try each.
    pub acquire: u8,
    /// Extensions.
    pub extend: u8,
    /// Releases, at any time.
    pub release: u8,
    /// Writes to the storage.
    pub write: u8,
}

/// Faults during the whole run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Faults {
    /// Broken connections. The node executes commands in flight later or never, and replies are lost.
    pub breaks: u8,
    /// Nodes that crash and restart at once, without data.
    pub restarts: u8,
    /// Steps of a clock by one tick forward.
    pub skews: u8,
    /// How far a clock may be ahead, in ticks.
    pub most_ahead: Tick,
}

/// Where fencing tokens come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Tokens {
    /// From the real code: a client proposes a token, and nodes accept it if their counter is lower.
    Proposed,
    /// A naive scheme, which exists to fail: each node counts its grants, and the token is the largest count of the quorum. The
    /// lock itself is the real one, without its tokens.
    LargestIncrement,
    /// No tokens. Tokens can only refuse a lock, so without them a run needs fewer steps.
    Off,
}

/// What clients know about the clocks of nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clocks {
    /// The time at the start of each connection.
    AtConnection,
    /// Nothing.
    Unknown,
}

/// How a client acquires a free lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FreeLock {
    /// With the script.
    ByScript,
    /// With `SET` and `ZADD`, and with the script if they fail.
    ByCommands,
    /// As `ByCommands`, but the nodes accept every token, to show that this fails.
    TokenUnchecked,
    /// As `ByCommands`, but no node confirms a token. This is the worst that can happen where one `ZADD` is for several locks: its
    /// reply does not tell which counter it has not raised.
    TokenUnconfirmed,
}

/// Whether a node compares the owner of a release or an extension with the value of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Owners {
    /// It does, as the real scripts do.
    Compared,
    /// It does not, like a plain `DEL` or `PEXPIRE`. This exists to fail.
    Ignored,
}

/// How the storage treats writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writes {
    /// It compares tokens.
    Fenced,
    /// It accepts all writes.
    Unfenced,
}

impl Scope {
    /// One acquisition and one release of each client, leases of two ticks, no faults.
    pub const PLAIN: Self = Self {
        horizon: 3,
        lease: [2; 2],
        margin: 0,
        restart_check: RestartCheck::Off,
        tokens: Tokens::Proposed,
        clocks: Clocks::AtConnection,
        free_lock: FreeLock::ByScript,
        owners: Owners::Compared,
        writes: Writes::Fenced,
        intents: [Intents::ONCE; 2],
        faults: Faults::NONE,
        can_kill: true,
        restart_loses_any_reply: false,
        until: Until::LastLease,
    };

    /// The configuration of a client.
    pub(crate) fn config(&self, who: Who) -> Config {
        let nodes = (0..NODES).map(|index| NodeConfig::new(format!("node {index}")));
        Config {
            drift: Drift {
                ppm: 0,
                margin: Duration::from_secs(u64::from(self.margin)),
            },
            fencing: match self.tokens {
                Tokens::Proposed => Fencing::On,
                Tokens::LargestIncrement | Tokens::Off => Fencing::Off,
            },
            restart_check: self.restart_check,
            max_ttl: lease(self.lease[who.index()]),
            timing: Timing {
                lost_notice: Duration::ZERO,
                release_timeout: BEYOND,
                ..Timing::DEFAULT
            },
            ..Config::new(nodes, who.id(), 1)
        }
    }
}

impl Intents {
    /// One acquisition and one release.
    pub const ONCE: Self = Self {
        acquire: 1,
        extend: 0,
        release: 1,
        write: 0,
    };

    /// One acquisition that is not released.
    pub const HOLD: Self = Self {
        release: 0,
        ..Self::ONCE
    };

    /// One acquisition and one release, and another acquisition.
    pub const AGAIN: Self = Self {
        acquire: 2,
        ..Self::ONCE
    };

    /// One acquisition that is not released, and one write under it.
    pub const WRITE: Self = Self {
        write: 1,
        ..Self::HOLD
    };
}

impl Faults {
    /// No faults, although every message and client may be late.
    pub const NONE: Self = Self {
        breaks: 0,
        restarts: 0,
        skews: 0,
        most_ahead: 0,
    };
}

// --- Clients and nodes ---

/// The number of nodes. Two of them are a quorum.
pub(crate) const NODES: usize = 3;

/// A client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Who {
    /// The client that asks first, if both are alike.
    A,
    /// The other client.
    B,
}

impl Who {
    /// Both clients.
    pub const ALL: [Self; 2] = [Self::A, Self::B];

    /// Its index in arrays.
    #[must_use]
    pub const fn index(self) -> usize {
        self as usize
    }

    /// The client id in its owners.
    pub(crate) const fn id(self) -> ClientId {
        ClientId::from_random(match self {
            Self::A => *b"drawn by a child",
            Self::B => *b"drawn by a tiger",
        })
    }
}

impl fmt::Display for Who {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::A => "A",
            Self::B => "B",
        })
    }
}

/// All nodes.
pub(crate) fn nodes() -> impl Iterator<Item = NodeId> {
    NodeSet::first(NODES).into_iter()
}

// --- Time ---

/// Ticks since the run began.
pub(crate) type Tick = u8;

/// The clocks of the nodes when a run begins, in µs since 1970.
const EPOCH_MICROS: u64 = 1_700_000_000_000_000;

/// The length of a tick: a second, because uptimes have whole seconds.
pub(crate) const TICK_MILLIS: i64 = 1_000;

const TICK_NANOS: u64 = 1_000_000_000;
const TICK_MICROS: u64 = 1_000_000;

/// A tick on the clients' clocks, which show the true time.
pub(crate) fn instant(tick: Tick) -> Instant {
    Instant::since_origin(Duration::from_nanos(u64::from(tick) * TICK_NANOS))
}

/// The clock of a node that is `ahead` by some ticks.
pub(crate) fn server_time(tick: Tick, ahead: Tick) -> ServerTime {
    let ticks = u64::from(tick) + u64::from(ahead);
    ServerTime::from_micros(EPOCH_MICROS + ticks * TICK_MICROS)
}

/// A lease that ends exactly after this many ticks, both on a node and for its holder. It is a millisecond shorter, because Redis
/// keeps a key during the millisecond in which it expires. With whole ticks the key would live a tick longer than the holder
/// believes, which would hide errors of one tick.
pub(crate) fn lease(ticks: Tick) -> Ttl {
    Ttl::from_millis(u32::from(ticks) * 1_000 - 1)
}
