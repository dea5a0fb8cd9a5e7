//! Everything that a run depends on: settings, operations, faults and the network.
//!
//! A plan comes from a seed ([`Profile::plan`](super::Profile::plan)) or is written by hand. All times are true time since the
//! start of the run. The clocks of clients and nodes may differ from it.

use core::time::Duration;

use quorlock_core::{
    Backoff, Detached, Fairness, Limits, Quorum, Replication, RestartCheck, Timing,
};

/// The plan of a run. The same plan gives the same run, byte for byte.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Decides the random choices of the run: delays, where messages are cut, and the jitter of clients. Each of these choices is a
    /// hash of the seed and of what is decided, so that a plan with one fault less is otherwise the same run.
    pub seed: u64,
    /// The settings of the clients.
    pub settings: Settings,
    /// One for each client. A client without an operation is never started.
    pub client_clocks: Vec<Clock>,
    /// One for each node.
    pub node_clocks: Vec<Clock>,
    /// The replicas of each node.
    pub replicas: Replicas,
    /// The delays of messages.
    pub network: Network,
    /// What the applications do.
    pub operations: Vec<Operation>,
    /// What goes wrong.
    pub faults: Vec<Fault>,
    /// How the run ends.
    pub ending: Ending,
}

impl Plan {
    /// Whether the faults are over at this time, in nanoseconds.
    pub(super) fn is_quiet_at(&self, at: u64) -> bool {
        matches!(self.ending, Ending::Quiet { after } if Duration::from_nanos(at) >= after)
    }
}

/// The settings of the clients, and whether the storage compares tokens.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The number of keys.
    pub keys: usize,
    /// How clients notice nodes that have lost their memory. With `Strict` the nodes are armed when the run begins.
    pub restart_check: RestartCheck,
    /// The number of primaries of a Redis Cluster that share its slots. The other nodes are primaries without slots. `None`:
    /// independent nodes.
    pub cluster: Option<usize>,
    /// How many nodes must grant a lock.
    pub quorum: Quorum,
    /// Whether waiters of all clients are served in the order in which they came.
    pub fairness: Fairness,
    /// How many replicas must have a lock before a grant counts.
    pub replication: Option<Replication>,
    /// Locks come with tokens.
    pub tokens: bool,
    /// The clients that differ from these settings.
    pub exceptions: Exceptions,
    /// The storage refuses a write if it has seen a higher token.
    pub fenced: bool,
    /// The drift of clocks that clients allow for: parts per million, and a constant in whole milliseconds.
    pub drift: (u32, Duration),
    /// The longest lease, in whole milliseconds.
    pub max_ttl: Duration,
    /// See [`Config::max_handovers`](quorlock_core::Config); `None` is its default.
    pub max_handovers: Option<u32>,
    /// The timeouts and pauses of the clients.
    pub timing: Timing,
    /// The limits of the clients.
    pub limits: Limits,
    /// Clients write to their nodes in reverse order. The order must not matter.
    pub backwards: bool,
    /// After a client has polled, it does other work for up to this time. Then it handles everything that has happened, and only
    /// then polls again. `None`: it polls after each call.
    pub busy: Option<Duration>,
    /// Until the faults end, each client inspects a key after pauses of up to this time. `None`: no client inspects.
    pub inspect_within: Option<Duration>,
    /// A node that runs answers a probe after this time, even if its links hold messages back. `None`: no probe gets an answer.
    pub probe_delay: Option<Duration>,
    /// A socket is full when this many bytes are on their way to its node. There is no limit when the faults are over.
    pub socket: usize,
    /// Commands for locks get these errors instead of the usual ones; see [`Weather::error_one_in`].
    pub rare_errors: &'static [RareError],
    /// Some nodes, and the commands that they refuse; see [`ServerConfig::forbidden`](quorlock_embedded::ServerConfig).
    pub forbidden: (Members, &'static [&'static str]),
}

impl Settings {
    /// One key, restart check `uptime`, no cluster, a majority, no queue, no waiting for replicas, a storage that compares
    /// tokens, drift of 1 % and 2 ms, leases of up to a second, and timeouts that fit such short leases.
    pub const DEFAULT: Self = Self {
        keys: 1,
        restart_check: RestartCheck::Uptime,
        cluster: None,
        quorum: Quorum::Majority,
        fairness: Fairness::Off,
        replication: None,
        tokens: true,
        exceptions: Exceptions {
            all_votes: Members(0),
            no_queue: Members(0),
            no_tokens: Members(0),
            strict: Members(0),
        },
        fenced: true,
        drift: (10_000, Duration::from_millis(2)),
        max_ttl: Duration::from_secs(1),
        max_handovers: None,
        timing: Timing {
            connect_timeout: Duration::from_millis(500),
            reconnect: Backoff {
                first: Duration::from_millis(20),
                longest: Duration::from_millis(200),
            },
            release_timeout: Duration::from_millis(500),
            stall_after: Duration::from_millis(300),
            stall_limit: Duration::from_millis(1_500),
            ping_after: Duration::from_secs(3),
            ..Timing::DEFAULT
        },
        limits: Limits::DEFAULT,
        backwards: false,
        busy: None,
        inspect_within: None,
        probe_delay: None,
        socket: usize::MAX,
        rare_errors: &[],
        forbidden: (Members::ALL, &[]),
    };
}

/// An error that a node does not give in the profiles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RareError {
    /// A proxy has not passed the command on, and answers with an error that clients do not know.
    Dropped,
    /// The user has lost a permission for a moment.
    Forbidden,
    /// The node has executed the command, but a proxy answers as with `Dropped`.
    Hidden,
}

impl RareError {
    pub(super) const fn text(self) -> &'static str {
        match self {
            Self::Dropped | Self::Hidden => "ERR upstream timed out",
            Self::Forbidden => "NOPERM this user has no permissions",
        }
    }
}

/// Clients that have another setting than the rest, as during a deployment.
#[derive(Clone, Copy, Debug)]
pub struct Exceptions {
    /// They need the votes of all nodes.
    pub all_votes: Members,
    /// They ignore the fair queue.
    pub no_queue: Members,
    /// They ask for no tokens.
    pub no_tokens: Members,
    /// They use the restart check `strict`. This does not work in a cluster.
    pub strict: Members,
}

impl Settings {
    /// The settings of one client.
    pub(super) const fn of(mut self, client: usize) -> Self {
        if self.exceptions.all_votes.contains(client) {
            self.quorum = Quorum::All;
        }
        if self.exceptions.no_queue.contains(client) {
            self.fairness = Fairness::Off;
        }
        self.tokens &= !self.exceptions.no_tokens.contains(client);
        if self.exceptions.strict.contains(client) {
            self.restart_check = RestartCheck::Strict;
        }
        self
    }

    /// The size of a quorum. This does not call `Quorum::needed`, because the checks must notice a mistake in it.
    pub(super) const fn needed(&self, nodes: usize) -> usize {
        match (self.cluster, self.quorum) {
            (Some(_), _) => 1,
            (None, Quorum::All) => nodes,
            (None, Quorum::Majority) => nodes / 2 + 1,
            (None, Quorum::Votes(votes)) => votes,
        }
    }

    /// The number of voters that a quorum can do without.
    pub(super) const fn spare(&self, nodes: usize) -> usize {
        match self.cluster {
            Some(_) => 0,
            None => nodes - self.needed(nodes),
        }
    }

    /// Whether clients can lock two keys together: there are two keys, on the same nodes, and waiters do not queue.
    pub(super) fn has_pairs(&self) -> bool {
        self.keys > 1 && self.cluster.is_none() && self.fairness == Fairness::Off
    }
}

/// How a run ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The run ends quietly: there are no operations and faults after `after`. Clients must then be able to lock every key again,
    /// and closed clients may leave no keys.
    Quiet {
        /// The end of operations and faults.
        after: Duration,
    },
    /// The run stops at a fixed time.
    Stop {
        /// The time.
        at: Duration,
    },
}

/// A fault.
#[derive(Clone, Copy, Debug)]
pub struct Fault {
    /// Its time.
    pub at: Duration,
    /// Its kind.
    pub kind: FaultKind,
}

/// The kinds of faults.
#[derive(Clone, Copy, Debug)]
pub enum FaultKind {
    /// A client closes. Then its process ends, and a new process replaces it.
    ClientClose {
        /// The client, by number.
        client: usize,
        /// How long it waits for the nodes to confirm its releases.
        within: Duration,
    },
    /// A client's process dies, and a new process replaces it.
    ClientCrash {
        /// The client, by number.
        client: usize,
        /// The time until the new process starts.
        down: Duration,
    },
    /// A client's process is paused, as by garbage collection or a suspended machine.
    ClientPause {
        /// The client, by number.
        client: usize,
        /// The length of the pause.
        span: Duration,
    },
    /// A node's clock jumps.
    ClockJump {
        /// The node, by number.
        node: usize,
        /// The jump in microseconds, forward or back.
        by_us: i64,
    },
    /// A connection breaks, and the client notices.
    Cut {
        /// The client, by number.
        client: usize,
        /// The node, by number.
        node: usize,
        /// What happens to bytes that the client has sent.
        fate: Fate,
    },
    /// A node dies, and the replica that has the most of its data replaces it: at the same address, except in a cluster.
    /// The number of replicas stays the same. Nothing happens if the node has no replica, or is down.
    Failover {
        /// The node, by number.
        node: usize,
        /// The time until the replica has replaced it.
        down: Duration,
    },
    /// A node loses its keys, as by `FLUSHALL`.
    Flush {
        /// The node, by number.
        node: usize,
    },
    /// An operator turns eviction on for a while. The node reports that policy, but its memory never fills up.
    Evict {
        /// The node, by number.
        node: usize,
        /// The length of the fault.
        span: Duration,
    },
    /// A node loses its scripts, as by `SCRIPT FLUSH`. Its connections stay open.
    ForgetScripts {
        /// The node, by number.
        node: usize,
    },
    /// Messages are held back: a partition if there are many clients and nodes, a slow link if there are few.
    Hold {
        /// The clients.
        clients: Members,
        /// The nodes.
        nodes: Members,
        /// The direction.
        way: Way,
        /// The length of the fault.
        span: Duration,
    },
    /// Replicas receive nothing from their node.
    Lag {
        /// The node, by number.
        node: usize,
        /// The replicas.
        replicas: Members,
        /// The length of the fault.
        span: Duration,
    },
    /// The slot of a key moves, key by key. Nothing happens while another slot moves, or if the new node has received this slot
    /// before: see `core/docs/cluster.md`.
    MoveSlot {
        /// The key, by number.
        key: usize,
        /// The new node, by number.
        to: usize,
        /// The shortest time that the move takes.
        span: Duration,
    },
    /// A node's process is paused. Commands that arrive meanwhile wait for it.
    NodePause {
        /// The node, by number.
        node: usize,
        /// The length of the pause.
        span: Duration,
    },
    /// A node of a cluster gives away all its slots and leaves. Later it comes back without data. Nothing happens if a slot could
    /// not [move](Self::MoveSlot).
    Remove {
        /// The node, by number.
        node: usize,
        /// The node that receives the slots, by number.
        to: usize,
        /// The shortest time that the move takes.
        span: Duration,
        /// The time until the node is back.
        away: Duration,
    },
    /// Commands for a lock reach a node twice, as from a proxy that has not seen the reply.
    Repeat {
        /// The node, by number.
        node: usize,
        /// The length of the fault.
        span: Duration,
        /// The time between the two copies.
        after: Duration,
    },
    /// A node crashes and restarts.
    Restart {
        /// The node, by number.
        node: usize,
        /// The time until it starts.
        down: Duration,
        /// The data that it has then.
        memory: Memory,
    },
}

/// What happens to the bytes on their way to a node when their connection breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The node executes them after this time.
    Late(Duration),
    /// They are lost.
    Lost,
}

impl Fate {
    pub(crate) const fn words(self) -> &'static str {
        match self {
            Self::Late(_) => "late",
            Self::Lost => "lost",
        }
    }
}

/// A set of clients or nodes: bit i stands for the numbers i, i + 64, and so on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Members(pub u64);

impl Members {
    /// All.
    pub const ALL: Self = Self(u64::MAX);

    /// One of them.
    #[must_use]
    pub const fn one(number: usize) -> Self {
        Self(1 << number)
    }

    /// The members below `count`.
    pub(crate) fn among(self, count: usize) -> impl Iterator<Item = usize> {
        (0..count).filter(move |number| self.contains(*number))
    }

    /// Whether the set contains this number.
    #[must_use]
    pub const fn contains(self, number: usize) -> bool {
        self.0 >> (number % 64) & 1 == 1
    }
}

/// Which messages are held back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// All messages.
    Both,
    /// Replies.
    ToClient,
    /// Commands.
    ToNode,
}

/// The data of a node when it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Memory {
    /// All keys that it had when it crashed.
    Kept,
    /// No keys.
    Lost,
    /// The keys that it had this long before the crash.
    Old(Duration),
}

/// How a clock differs from true time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Clock {
    /// It runs faster by this many parts per million; a negative number means slower.
    pub rate_ppm: i64,
    /// It is ahead by this many microseconds from the start. This is for nodes only: no other process sees a client's clock.
    pub ahead_us: i64,
    /// At this true time, it steps forward by this span. This is for clients only: nodes have [`FaultKind::ClockJump`].
    pub step: Option<(Duration, Duration)>,
}

/// The delays of messages. Messages of one connection keep their order.
#[derive(Clone, Debug)]
pub enum Network {
    /// All messages have the same delay, except on some connections. Messages arrive in one piece.
    Fixed {
        /// The delay of one way.
        delay: Duration,
        /// Connections with other delays.
        except: Vec<Distance>,
    },
    /// Every message has its own delay.
    Varying(Weather),
}

impl Network {
    /// The same delay for all messages.
    #[must_use]
    pub const fn fixed(delay: Duration) -> Self {
        Self::Fixed {
            delay,
            except: Vec::new(),
        }
    }
}

/// A connection that is slower or faster than the rest.
#[derive(Clone, Copy, Debug)]
pub struct Distance {
    /// The client, by number.
    pub client: usize,
    /// The node, by number.
    pub node: usize,
    /// From the client to the node.
    pub to_node: Duration,
    /// From the node to the client.
    pub to_client: Duration,
}

/// Random delays with a long tail.
#[derive(Clone, Copy, Debug)]
pub struct Weather {
    /// The longest delay of most messages.
    pub usual: Duration,
    /// One message in this many is slow; 0 means none.
    pub slow_one_in: u64,
    /// The longest delay. A slow message takes between `usual` and this time, and most of them are near `usual`.
    pub longest: Duration,
    /// One message in this many arrives in two pieces; 0 means none.
    pub cut_one_in: u64,
    /// One message to a node in this many breaks its connection, and arrives up to a second late; 0 means none.
    pub break_one_in: u64,
    /// One request in this many gets an error such as `BUSY`, and is not executed; 0 means none.
    pub error_one_in: u64,
}

/// What an application does: it requests a lock, holds it for some time, and releases it.
#[derive(Clone, Copy, Debug)]
pub struct Operation {
    /// When it requests the lock.
    pub at: Duration,
    /// The client. The operation is skipped if the client is down at that time.
    pub client: usize,
    /// The key, by number.
    pub key: usize,
    /// A second key, which it locks together with the first one.
    pub with: Option<usize>,
    /// The lease, in whole milliseconds.
    pub ttl: Duration,
    /// How long it waits for the lock; `None` for a single try.
    pub patience: Option<Duration>,
    /// The application gives up after this time.
    pub give_up: Option<Duration>,
    /// The client renews the lease automatically.
    pub auto_extend: bool,
    /// The application renews the lease this long after the grant.
    pub extend_after: Option<Duration>,
    /// The application repeats the renewal every `extend_after`, each time with a lease of random length.
    pub varies_lease: bool,
    /// How long it holds the lock.
    pub hold: Duration,
    /// The writes under the lock.
    pub writes: Option<Writes>,
    /// How it ends its use of the lock.
    pub finish: Finish,
    /// The lock that it adopts.
    pub adopts: Option<Detached>,
}

impl Operation {
    /// One try for key 0 with a lease of one second, held for 300 ms without renewal, then released.
    #[must_use]
    pub const fn new(client: usize, at: Duration) -> Self {
        Self {
            at,
            client,
            key: 0,
            with: None,
            ttl: Duration::from_secs(1),
            patience: None,
            give_up: None,
            auto_extend: false,
            extend_after: None,
            varies_lease: false,
            hold: Duration::from_millis(300),
            writes: None,
            finish: Finish::Release,
            adopts: None,
        }
    }

    /// All keys that it locks.
    pub(crate) fn keys(&self) -> impl Iterator<Item = usize> {
        [Some(self.key), self.with].into_iter().flatten()
    }
}

/// Writes to the storage. For each write, the application first checks whether it holds the lock, and sends the write later.
#[derive(Clone, Copy, Debug)]
pub struct Writes {
    /// The time from the grant to the first check, and from each check to the next one.
    pub every: Duration,
    /// The time from a check to its write.
    pub thinking: Duration,
}

/// How an application ends its use of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finish {
    /// It releases the lock and requests it again at once.
    Again,
    /// It drops the lock.
    Cancel,
    /// It detaches the lock, and two applications try to adopt it. A lock that is lost, or has two keys, is released.
    Detach,
    /// It marks a job as done, for the length of its lease.
    Done,
    /// It keeps the lock until it loses it.
    Keep,
    /// It releases the lock and waits for the verdict.
    Release,
}

/// The replicas of each node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replicas {
    /// The number of replicas.
    pub each: u8,
    /// The longest delay of a change on its way to a replica, and of the confirmation on its way back.
    pub lag: Duration,
}

impl Replicas {
    /// No replicas.
    pub const NONE: Self = Self {
        each: 0,
        lag: Duration::ZERO,
    };
}

// --- Choices that a plan leaves open ---

/// The subject of a choice. Together with the numbers of the participants it identifies the choice. Changing a value changes all
/// runs.
#[derive(Clone, Copy, Debug)]
#[repr(u64)]
pub(super) enum Subject {
    Adoption = 8,
    Break = 6,
    Busy = 10,
    Cut = 1,
    Delay = 2,
    Error = 7,
    Inspection = 11,
    Jitter = 3,
    Lag = 5,
    Lease = 9,
    RareError = 12,
    Slow = 4,
}

/// A number from 0 to 2^64 - 1 for one choice.
///
/// It is a hash of the choice, not the next number of a generator: so a plan with one fault less is otherwise the same run.
pub(super) fn choose(seed: u64, subject: Subject, numbers: [u64; 4]) -> u64 {
    let mut state = mix(seed ^ (subject as u64).rotate_right(8));
    for number in numbers {
        state = mix(state ^ number);
    }
    state
}

/// The finaliser of `SplitMix64` (Steele, Lea, Flood, 2014).
pub(super) const fn mix(word: u64) -> u64 {
    let mut word = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

/// Turns a choice into a number below `bound`; 0 if `bound` is 0.
pub(super) fn below(choice: u64, bound: u64) -> u64 {
    let product = u128::from(choice) * u128::from(bound);
    u64::try_from(product >> 64).unwrap_or(0)
}
