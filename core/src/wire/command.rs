//! The commands that a client sends to its nodes, and how they are encoded. The answers are in [`reply`](super::reply).

use core::fmt::NumBuffer;
use core::slice;

use bytes::BytesMut;
use quorlock_resp::encode;

use super::key_names::{
    CHANNEL, COUNTERS, QUEUE, counter, encode_counters, encode_name, has_brace,
};
use super::script::{self, Script};
use crate::keys::Keys;
use crate::lock::fairness::FairQueue;
use crate::nodes::id::NodeSet;
use crate::nodes::quarantine::ARMED_KEY;
use crate::nodes::server_info::RunId;
use crate::owner::Owner;
use crate::time::{Instant, Ttl};
use crate::token::{FencingToken, longest_lead};
use crate::util::slab::Id;

/// A call with this many releases leaves out their channels, and the script looks for waiters in the server's list of channels. For
/// fewer releases, that costs more than it saves, because the script must first ask `INFO` for the length of the list.
const MANY_RELEASES: usize = 48;

/// Asks a server for any answer.
pub(crate) const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";

/// Asks a server whether it evicts keys.
pub(crate) const INFO_MEMORY: &[u8] = b"*2\r\n$4\r\nINFO\r\n$6\r\nmemory\r\n";

/// Asks a server for its time.
pub(crate) const TIME: &[u8] = b"*1\r\n$4\r\nTIME\r\n";

/// One command for several nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Command {
    /// Return this with the answer of each node.
    pub id: CommandId,
    /// The nodes that get the command.
    pub to: NodeSet,
    /// The keys of the lock.
    pub keys: Keys,
    /// What the nodes must do.
    pub instruction: Instruction,
    /// Send `ASKING` first, because the hash slot of the key is moving to the node.
    pub asking: bool,
    /// Send the text of the script (`EVAL`) instead of its digest (`EVALSHA`), because the server may not know the script.
    pub use_eval: bool,
}

/// The id of a command. Return it unchanged with the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CommandId {
    /// What has sent the command: a lock, a release, a key queue or an inspection.
    pub(crate) sender: Id,
    /// The number of the round or renewal that has sent the command.
    pub(crate) attempt: u32,
    pub(crate) operation: Operation,
    /// Whether the command was sent with the text of its script.
    pub(crate) was_eval: bool,
    /// The release that is part of a handover.
    pub(crate) release: Option<Id>,
}

impl CommandId {
    /// The id of a `TIME` command that belongs to no lock.
    pub(crate) const CLOCK: Self = Self {
        sender: Id::NONE,
        attempt: 0,
        operation: Operation::Clock,
        was_eval: false,
        release: None,
    };
}

/// What a node must do.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Instruction {
    /// Take the lock if it is free.
    Acquire(Claim),
    /// Let the node vote, if it has lost no keys ([`RestartCheck::Strict`](crate::RestartCheck)).
    Arm,
    /// Return the time of the server.
    Clock,
    /// Renew the lease if the lock is ours.
    Extend {
        /// The owner that holds the lock.
        owner: Owner,
        /// The new lease.
        ttl: Ttl,
    },
    /// Return the owner of the lock.
    Inspect,
    /// Release the lock for one owner and acquire it for another one, in one step.
    HandOver {
        /// The owner of the released lock.
        from: Owner,
        /// The owner that gets the lock.
        to: Claim,
        /// The lock must belong to `from`, and is never free in between: if `to` does not get it, `from` keeps it.
        adopts: bool,
    },
    /// Raise the counter of the lock to our token, after a [`Set`](Self::Set).
    RaiseCounter(Claim),
    /// Delete the key if it is ours.
    Release {
        /// The owner of the lock.
        owner: Owner,
        /// The waiter to take out of the fair queue, if there is one.
        queue: Option<FairQueue>,
        /// The next waiter of this client. It joins the fair queue before the node names the first waiter.
        successor: Option<FairQueue>,
    },
    /// Take the lock again on a node that has lost the key, while the other nodes have it.
    Repair(Claim),
    /// Take the lock if it is free, without a script.
    Set(Claim),
    /// Send a message each time the lock is released.
    Subscribe,
    /// Stop these messages. In a cluster, the server may send a push and also `MOVED`: do not take that error for the reply to
    /// the next command. [`Session`](crate::session::Session) takes care of this.
    Unsubscribe,
}

/// What a command asks a node to store for a lock, and under which conditions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Claim {
    /// The value of the key.
    pub owner: Owner,
    /// The length of the lease.
    pub ttl: Ttl,
    /// The fencing token to grant.
    pub token: Option<FencingToken>,
    /// The node must accept the token even if it is far ahead of the node's clock and counter. The client sets this if two or more
    /// nodes have counters that are far ahead, and every quorum needs one of these nodes.
    pub allows_any_lead: bool,
    /// After this time, the client does not need the lock any more. A script can then refuse to run; see
    /// [`ServerInfo::can_kill`](crate::commands::ServerInfo::can_kill).
    pub deadline: Instant,
    /// The place in the fair queue, if there is one.
    pub queue: Option<FairQueue>,
}

impl Claim {
    /// A claim without a token, and without a place in a fair queue.
    pub(crate) const fn new(owner: Owner, ttl: Ttl, deadline: Instant) -> Self {
        Self {
            owner,
            ttl,
            token: None,
            allows_any_lead: false,
            deadline,
            queue: None,
        }
    }
}

/// The kinds of [`Instruction`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Operation {
    /// See [`Instruction::Acquire`].
    Acquire,
    /// See [`Instruction::Arm`].
    Arm,
    /// See [`Instruction::Clock`].
    Clock,
    /// See [`Instruction::Extend`].
    Extend,
    /// See [`Instruction::HandOver`].
    HandOver,
    /// See [`Instruction::Inspect`].
    Inspect,
    /// See [`Instruction::RaiseCounter`].
    RaiseCounter,
    /// See [`Instruction::Release`].
    Release,
    /// See [`Instruction::Repair`].
    Repair,
    /// See [`Instruction::Set`].
    Set,
    /// See [`Instruction::Subscribe`].
    Subscribe,
    /// See [`Instruction::Unsubscribe`].
    Unsubscribe,
}

/// How a connection treats the commands of one [`Operation`].
#[derive(Clone, Copy)]
pub(crate) struct SendRules {
    /// The command is sent even to an overloaded node. Other locks must not block a renewal, a repair or a release. A `ZADD`
    /// must follow its `SET`, and subscriptions have their own limit.
    pub(crate) ignores_limit: bool,
    /// The command may raise a token counter.
    pub(crate) raises_counter: bool,
    /// With [`Replication`](crate::Replication), the result counts only if replicas have it.
    pub(crate) needs_replicas: bool,
}

impl Operation {
    pub(crate) const fn rules(self) -> SendRules {
        let (ignores_limit, raises_counter, needs_replicas) = match self {
            Self::Acquire | Self::HandOver => (false, true, true),
            Self::Arm | Self::Clock | Self::Inspect | Self::Set => (false, false, false),
            Self::Extend | Self::Repair => (true, false, true),
            Self::RaiseCounter => (true, true, false),
            Self::Release | Self::Subscribe | Self::Unsubscribe => (true, false, false),
        };
        SendRules {
            ignores_limit,
            raises_counter,
            needs_replicas,
        }
    }
}

/// How to encode a command for one node; see [`Locks::options`](crate::commands::Locks::options).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct NodeOptions {
    /// Grant the lock only in this incarnation of the server.
    pub(crate) incarnation: Option<RunId>,
    /// The longest lease that any client may ask for.
    pub(crate) max_ttl: Ttl,
    /// Refuse an acquire after this time, in µs of the server's clock. The mark of a job is shortened instead.
    pub(crate) not_after: Option<u64>,
    /// The server belongs to a cluster. Use the channels of the hash slot (`SSUBSCRIBE`), which only exist on the nodes with this
    /// slot, and the counters of the hash slot.
    pub(crate) in_cluster: bool,
}

impl Instruction {
    const fn operation(&self) -> Operation {
        match self {
            Self::Acquire(_) => Operation::Acquire,
            Self::Arm => Operation::Arm,
            Self::Clock => Operation::Clock,
            Self::RaiseCounter(_) => Operation::RaiseCounter,
            Self::Extend { .. } => Operation::Extend,
            Self::HandOver { .. } => Operation::HandOver,
            Self::Inspect => Operation::Inspect,
            Self::Release { .. } => Operation::Release,
            Self::Repair(_) => Operation::Repair,
            Self::Set(_) => Operation::Set,
            Self::Subscribe => Operation::Subscribe,
            Self::Unsubscribe => Operation::Unsubscribe,
        }
    }
}

impl Command {
    /// A command from `sender`, which is a lock, a release, a key queue or an inspection.
    pub(crate) const fn new(
        (sender, attempt): (Id, u32),
        to: NodeSet,
        keys: Keys,
        instruction: Instruction,
    ) -> Self {
        let id = CommandId {
            sender,
            attempt,
            operation: instruction.operation(),
            was_eval: false,
            release: None,
        };
        Self {
            id,
            to,
            keys,
            instruction,
            asking: false,
            use_eval: false,
        }
    }

    /// Sets [`use_eval`](Self::use_eval), and notes that in the id.
    pub(crate) const fn with_eval(mut self, use_eval: bool) -> Self {
        (self.use_eval, self.id.was_eval) = (use_eval, use_eval);
        self
    }

    /// Sets [`asking`](Self::asking).
    pub(crate) const fn with_asking(mut self, asking: bool) -> Self {
        self.asking = asking;
        self
    }

    /// The kind of the instruction.
    #[must_use]
    pub const fn operation(&self) -> Operation {
        self.id.operation
    }

    /// Whether this is the release of one key, which can be sent together with others.
    pub(crate) const fn is_coalescible_release(&self) -> bool {
        let is_release = matches!(self.instruction, Instruction::Release { queue: None, .. });
        is_release && !self.keys.are_several() && !self.asking && !self.use_eval
    }

    /// Appends one `ZADD` that raises the counters of several locks. The reply is the number of counters that were raised. This
    /// does not work in clusters, whose nodes have several sets of counters.
    pub(crate) fn encode_raises(raises: &[Self], out: &mut BytesMut) {
        encode::array(out, 4 + 2 * raises.len());
        for word in [b"ZADD", COUNTERS, b"GT", b"CH"] {
            encode::bulk(out, word);
        }
        for raise in raises {
            if let Instruction::RaiseCounter(claim) = &raise.instruction {
                let token = claim.token.map_or(0, FencingToken::get);
                encode::bulk_integer(out, integer_of(token));
                encode::bulk(out, &counter(raise.keys.first()));
            }
        }
    }

    /// Appends one call of the script for several releases. The reply is 1 if all locks were released, or a code for each. This
    /// does not work in clusters, which refuse a call whose keys are in different hash slots.
    ///
    /// Unless `may_read_info` is set, the script does not call `INFO`. The server would log each refusal.
    pub(crate) fn encode_releases(releases: &[Self], may_read_info: bool, out: &mut BytesMut) {
        let count = releases.len();
        let names_channels = count < MANY_RELEASES
            || !may_read_info
            || releases.iter().any(|it| has_brace(it.keys.first()));
        let channels = if names_channels { count } else { 0 };
        begin_call(script::RELEASE, false, count, count + channels, out);
        for release in releases {
            encode::bulk(out, release.keys.first());
        }
        for release in releases {
            if let Instruction::Release { owner, .. } = &release.instruction {
                encode::bulk(out, &owner.text());
            }
        }
        for release in releases.iter().take(channels) {
            encode_name(out, release.keys.first(), CHANNEL);
        }
    }

    /// Appends the command in RESP, for a node with these options. The files of the scripts describe their keys and arguments.
    pub fn encode(&self, node: &NodeOptions, out: &mut BytesMut) {
        let (key, count) = (self.keys.first(), self.keys.len());
        let sharded = usize::from(node.in_cluster);
        match &self.instruction {
            Instruction::Acquire(claim)
            | Instruction::HandOver { to: claim, .. }
            | Instruction::Repair(claim) => self.encode_claim(claim, node, out),
            Instruction::Arm => {
                begin_call(script::ARM, self.use_eval, 1, 2, out);
                encode::bulk(out, ARMED_KEY);
                encode::bulk(out, node.incarnation.as_ref().map_or(&[], RunId::as_bytes));
                encode::bulk_integer(out, i64::from(node.max_ttl.as_millis()));
            }
            Instruction::Clock => out.extend_from_slice(TIME),
            Instruction::RaiseCounter(_) => Self::encode_raises(slice::from_ref(self), out),
            Instruction::Extend { owner, ttl } => {
                self.begin(script::EXTEND, count, 2, out);
                encode::bulk(out, &owner.text());
                encode::bulk_integer(out, i64::from(ttl.as_millis()));
            }
            Instruction::Inspect => self.begin(script::INSPECT, count, 0, out),
            Instruction::Release {
                owner,
                queue: Some(queue),
                successor,
            } => {
                self.begin(script::RELEASE_FAIR, 2, 5 + sharded, out);
                encode_name(out, key, QUEUE);
                encode::bulk(out, &owner.text());
                queue.encode_waiter(out);
                successor.unwrap_or_default().encode_place(out);
                self.encode_channels(node, out);
            }
            Instruction::Release {
                owner, queue: None, ..
            } => {
                self.begin(script::RELEASE, count, 2 * count + sharded, out);
                for _ in 0..count {
                    encode::bulk(out, &owner.text());
                }
                self.encode_channels(node, out);
            }
            Instruction::Set(claim) => {
                let mut room = NumBuffer::new();
                let ttl = claim.ttl.as_millis().format_into(&mut room).as_bytes();
                let command: [&[u8]; 6] = [b"SET", key, &claim.owner.text(), b"NX", b"PX", ttl];
                encode::command(out, &command);
            }
            Instruction::Subscribe | Instruction::Unsubscribe => {
                let name: &[u8] = match (&self.instruction, node.in_cluster) {
                    (Instruction::Subscribe, false) => b"SUBSCRIBE",
                    (Instruction::Subscribe, true) => b"SSUBSCRIBE",
                    (_, false) => b"UNSUBSCRIBE",
                    (_, true) => b"SUNSUBSCRIBE",
                };
                encode::array(out, 2);
                encode::bulk(out, name);
                encode_name(out, key, CHANNEL);
            }
        }
    }

    /// Appends a command that creates the key of a lock: acquire, repair or handover.
    fn encode_claim(&self, claim: &Claim, node: &NodeOptions, out: &mut BytesMut) {
        let (count, key) = (self.keys.len(), self.keys.first());
        let optional_keys = [
            node.incarnation.is_some(),
            claim.queue.is_some(),
            claim.token.is_some(),
        ];
        let optional_keys = optional_keys.into_iter().filter(|is_there| *is_there);
        let sharded = usize::from(node.in_cluster);
        let (script, own_arguments) = match (&self.instruction, claim.queue) {
            (Instruction::HandOver { .. }, _) => (script::HANDOVER, 2 + count + sharded),
            (_, Some(_)) => (script::ACQUIRE_FAIR, 2),
            (_, None) => (script::ACQUIRE, 0),
        };
        let arguments = 6 + count + own_arguments;
        self.begin(script, count + optional_keys.count(), arguments, out);
        if node.incarnation.is_some() {
            encode::bulk(out, ARMED_KEY);
        }
        if claim.queue.is_some() {
            encode_name(out, key, QUEUE);
        }
        if claim.token.is_some() {
            encode_counters(out, key, node.in_cluster);
        }
        encode::bulk(out, &claim.owner.text());
        encode::bulk_integer(out, i64::from(claim.ttl.as_millis()));
        encode::bulk_integer(out, integer_of(node.not_after.unwrap_or(0)));
        node.encode_armed_text(out);
        match claim.token {
            Some(token) => encode::bulk_integer(out, integer_of(token.get())),
            None => encode::bulk(out, b""),
        }
        let lead = if claim.allows_any_lead {
            FencingToken::MAX.get()
        } else {
            longest_lead(node.max_ttl)
        };
        encode::bulk_integer(out, integer_of(lead));
        for key in self.keys.iter() {
            encode::bulk(out, &counter(key));
        }
        if let Instruction::HandOver { from, adopts, .. } = &self.instruction {
            encode::bulk(out, &from.text());
            let kind = if claim.owner == Owner::DONE {
                2
            } else {
                i64::from(*adopts)
            };
            encode::bulk_integer(out, kind);
            self.encode_channels(node, out);
        } else if let Some(queue) = claim.queue {
            queue.encode_place(out);
        }
    }

    /// Appends the channels on which waiters hear that the lock is free.
    fn encode_channels(&self, node: &NodeOptions, out: &mut BytesMut) {
        for key in self.keys.iter() {
            encode_name(out, key, CHANNEL);
        }
        if node.in_cluster {
            encode::bulk(out, b"sharded");
        }
    }

    /// Appends the start of a call, including the keys of the lock.
    fn begin(&self, script: Script, keys: usize, arguments: usize, out: &mut BytesMut) {
        begin_call(script, self.use_eval, keys, arguments, out);
        for key in self.keys.iter() {
            encode::bulk(out, key);
        }
    }
}

impl NodeOptions {
    /// Appends the expected value of the armed key; empty if it does not matter.
    fn encode_armed_text(&self, out: &mut BytesMut) {
        let Some(incarnation) = &self.incarnation else {
            encode::bulk(out, b"");
            return;
        };
        let mut room = NumBuffer::new();
        let millis = self.max_ttl.as_millis().format_into(&mut room).as_bytes();
        encode::bulk_of(out, &[b"A:", incarnation.as_bytes(), b":", millis]);
    }
}

pub(crate) fn integer_of(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Appends the start of a call of a script, up to the number of keys. The caller must then append `keys` keys and `arguments`
/// arguments. `use_eval` sends the text instead of the digest.
fn begin_call(script: Script, use_eval: bool, keys: usize, arguments: usize, out: &mut BytesMut) {
    encode::array(out, 3 + keys + arguments);
    if use_eval {
        encode::bulk(out, b"EVAL");
        encode::bulk(out, script.text.as_bytes());
    } else {
        encode::bulk(out, b"EVALSHA");
        encode::bulk(out, script.sha.as_bytes());
    }
    encode::bulk_integer(out, i64::try_from(keys).unwrap_or(1));
}
