//! A record of one run, for its picture. A run is the same with and without recording.
//!
//! All times are true (virtual) time in nanoseconds since the start of the run.

use core::fmt;

use super::client_checks::Belief;
use super::invariant::Violation;
use super::plan::Plan;
use super::server::Change;

/// A column of the picture.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Place {
    /// A client with its application, by number.
    Client(usize),
    /// A lock node, by number.
    Node(usize),
    /// The storage that the locks protect.
    Resource,
}

/// Numbers clients and nodes from one.
impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Client(number) => write!(f, "client {}", number + 1),
            Self::Node(number) => write!(f, "node {}", number + 1),
            Self::Resource => f.write_str("resource"),
        }
    }
}

/// The record of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trace {
    /// The number of clients. Each has a column, and its owners have its colour.
    pub clients: usize,
    /// The number of nodes.
    pub nodes: usize,
    /// The number of keys.
    pub keys: usize,
    /// The items, in no particular order.
    pub items: Vec<Item>,
}

/// One thing to draw.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// Bytes from one place to another.
    Message {
        /// The sender.
        from: Place,
        /// The receiver.
        to: Place,
        /// When the message was sent.
        sent: u64,
        /// When it was received; `None` if it was lost.
        arrived: Option<u64>,
        /// What it says, in a word or two: `acquire`, `granted`, `held`, `release`.
        label: String,
        /// The receiver got it after the connection had ended.
        late: bool,
    },
    /// A node had the key of a lock.
    Key {
        /// The node.
        node: usize,
        /// The key, by number.
        key: usize,
        /// The client that owned the key.
        owner: usize,
        /// The start.
        from: u64,
        /// The end: the key was deleted, has expired, or was lost with the node's memory.
        until: u64,
    },
    /// A client believed that it held a key.
    Validity {
        /// The client.
        client: usize,
        /// The key, by number.
        key: usize,
        /// The start.
        from: u64,
        /// The end: at the latest, the end of validity.
        until: u64,
    },
    /// A fault.
    Fault {
        /// The place; `None` for the whole picture.
        place: Option<Place>,
        /// The start.
        from: u64,
        /// The end; the same as `from` for a single moment.
        until: u64,
        /// A short text: `crashes, starts empty`, `paused`, `cut off`.
        label: String,
    },
    /// A short text at a place: `acquired`, `lost`, `stale write refused`.
    Note {
        /// The place.
        place: Place,
        /// The time.
        at: u64,
        /// The text.
        label: String,
    },
    /// An invariant was violated, which ended the run.
    Violation {
        /// The time.
        at: u64,
        /// The number of the invariant, and what happened.
        text: String,
    },
}

/// A key on a node.
#[derive(Clone, Copy, Debug)]
struct Standing {
    owner: usize,
    from: u64,
    /// When its lease ends, unless a client renews it.
    ends: u64,
}

#[derive(Debug)]
pub(super) struct Recorder {
    trace: Trace,
    /// By node, then by key.
    standing: Vec<Vec<Option<Standing>>>,
}

impl Recorder {
    pub(super) fn new(plan: &Plan) -> Self {
        let (clients, nodes) = (plan.client_clocks.len(), plan.node_clocks.len());
        let keys = plan.settings.keys;
        Self {
            trace: Trace {
                clients,
                nodes,
                keys,
                items: Vec::new(),
            },
            standing: vec![vec![None; keys]; nodes],
        }
    }

    /// A message was sent. It counts as lost until it [arrives](Self::arrived). Returns the number of the message.
    pub(super) fn sent(&mut self, from: Place, to: Place, sent: u64, label: String) -> usize {
        self.trace.items.push(Item::Message {
            from,
            to,
            sent,
            arrived: None,
            label,
            late: false,
        });
        self.trace.items.len() - 1
    }

    /// The last byte of a message has arrived.
    pub(super) fn arrived(&mut self, message: usize, at: u64, after_its_connection: bool) {
        if let Some(Item::Message { arrived, late, .. }) = self.trace.items.get_mut(message) {
            *arrived = Some(at);
            *late = after_its_connection;
        }
    }

    /// A request has changed keys of a node. `lives` maps the numbers of processes to clients.
    pub(super) fn changes(
        &mut self,
        now: u64,
        node: usize,
        lives: &[usize],
        changes: Vec<(usize, Change)>,
    ) {
        for (key, change) in changes {
            let holder = match change {
                Change::Freed => None,
                Change::Held(owner, ends) => Some((lives[owner.life], ends)),
            };
            self.key(now, node, key, holder);
        }
    }

    /// A key on a node has another owner, is gone, or was renewed. `holder`: the client, and the end of the lease.
    pub(super) fn key(&mut self, now: u64, node: usize, key: usize, holder: Option<(usize, u64)>) {
        let standing = &mut self.standing[node][key];
        if let (Some(known), Some((owner, ends))) = (&mut *standing, holder)
            && known.owner == owner
            && known.ends >= now
        {
            known.ends = ends;
            return;
        }
        let known = standing.take();
        *standing = holder.map(|(owner, ends)| Standing {
            owner,
            from: now,
            ends,
        });
        self.close_key(now, node, key, known);
    }

    /// A node has lost all keys.
    pub(super) fn keys_lost(&mut self, now: u64, node: usize) {
        for key in 0..self.trace.keys {
            self.key(now, node, key, None);
        }
    }

    fn close_key(&mut self, now: u64, node: usize, key: usize, standing: Option<Standing>) {
        if let Some(Standing { owner, from, ends }) = standing {
            self.trace.items.push(Item::Key {
                node,
                key,
                owner,
                from,
                until: ends.min(now),
            });
        }
    }

    /// A client does not believe in its lock any more.
    pub(super) fn belief_ended(&mut self, now: u64, belief: &Belief) {
        self.trace.items.push(Item::Validity {
            client: belief.client,
            key: belief.key,
            from: belief.since,
            until: belief.until.min(now),
        });
    }

    pub(super) fn fault(&mut self, place: Option<Place>, (from, until): (u64, u64), label: &str) {
        self.trace.items.push(Item::Fault {
            place,
            from,
            until,
            label: label.into(),
        });
    }

    pub(super) fn note(&mut self, place: Place, at: u64, label: impl Into<String>) {
        self.trace.items.push(Item::Note {
            place,
            at,
            label: label.into(),
        });
    }

    /// The run is over. All open items end here.
    pub(super) fn finish(
        mut self,
        now: u64,
        beliefs: &[Belief],
        violation: Option<&Violation>,
    ) -> Trace {
        for node in 0..self.trace.nodes {
            self.keys_lost(now, node);
        }
        for belief in beliefs {
            self.belief_ended(now, belief);
        }
        if let Some(violation) = violation {
            self.trace.items.push(Item::Violation {
                at: now,
                text: format!("{}: {}", violation.invariant, violation.what),
            });
        }
        self.trace
    }
}
