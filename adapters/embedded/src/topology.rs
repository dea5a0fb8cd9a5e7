//! What a node knows about other nodes: the primary of each hash slot, and the progress of its replicas.

use core::ops::RangeInclusive;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorlock_core::{Endpoint, server::HashSlot};

use crate::time::ServerTime;
use crate::wire::Failure;

/// What a node knows about its cluster, see [`Node::set_cluster`](crate::Node::set_cluster).
///
/// ```
/// use quorlock_core::{Endpoint, server::HashSlot};
/// use quorlock_embedded::ClusterView;
///
/// let [here, there] = [7_000, 7_001].map(|port| Endpoint::new("127.0.0.1", port));
/// let mut view = ClusterView::new(here.clone());
/// view.assign(0..=16_383, &here);
/// let slot = HashSlot::of(b"job");
/// view.assign(slot.number()..=slot.number(), &there);
/// assert_eq!(view.owner(slot), Some(&there));
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ClusterView {
    /// The address of the node itself.
    me: Endpoint,
    /// Each entry begins a range of slots with the same owner, which ends before the next entry.
    owners: BTreeMap<u16, Option<Endpoint>>,
    /// Slots that are moving from this node to another one.
    leaving: BTreeMap<HashSlot, Endpoint>,
    /// Slots that are moving to this node.
    coming: BTreeSet<HashSlot>,
    /// The cluster is down, because too few nodes can be reached. The node serves no key.
    down: bool,
}

/// The keys or channels that a command uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject<'a> {
    /// Channels of hash slots. They have no data that could move.
    Channels(&'a [Bytes]),
    Keys(&'a [Bytes]),
}

impl ClusterView {
    /// A cluster in which no slot has an owner. `me` is the address of the node itself.
    #[must_use]
    pub const fn new(me: Endpoint) -> Self {
        Self {
            me,
            owners: BTreeMap::new(),
            leaving: BTreeMap::new(),
            coming: BTreeSet::new(),
            down: false,
        }
    }

    /// Gives slots to a node, like `CLUSTER SETSLOT .. NODE`. This ends their move.
    pub fn assign(&mut self, slots: RangeInclusive<u16>, owner: &Endpoint) {
        let (first, last) = (*slots.start(), (*slots.end()).min(HashSlot::COUNT - 1));
        if first > last {
            return;
        }
        let next = last + 1;
        let after = self.owner_of(next).cloned();
        self.owners.retain(|slot, _| !slots.contains(slot));
        self.owners.entry(next).or_insert(after);
        self.owners.insert(first, Some(owner.clone()));
        self.leaving
            .retain(|slot, _| !slots.contains(&slot.number()));
        self.coming.retain(|slot| !slots.contains(&slot.number()));
    }

    /// Starts to move a slot from this node to another one, key by key: `CLUSTER SETSLOT .. MIGRATING`.
    pub fn send(&mut self, slot: HashSlot, to: Endpoint) {
        self.leaving.insert(slot, to);
    }

    /// Starts to move a slot to this node: `CLUSTER SETSLOT .. IMPORTING`.
    pub fn expect(&mut self, slot: HashSlot) {
        self.coming.insert(slot);
    }

    /// A failover: `new` takes over all slots of `old`, including those that are moving to it.
    pub fn replace(&mut self, old: &Endpoint, new: &Endpoint) {
        let owners = self.owners.values_mut().flatten();
        for node in owners.chain(self.leaving.values_mut()) {
            if node == old {
                *node = new.clone();
            }
        }
    }

    /// The same cluster, from the view of the node at `me`.
    #[must_use]
    pub fn seen_from(self, me: Endpoint) -> Self {
        Self { me, ..self }
    }

    /// Sets whether the cluster is down: a primary has died, and no replica has taken its place yet.
    pub fn set_down(&mut self, down: bool) {
        self.down = down;
    }

    /// The owner of a slot.
    #[must_use]
    pub fn owner(&self, slot: HashSlot) -> Option<&Endpoint> {
        self.owner_of(slot.number())
    }

    fn owner_of(&self, slot: u16) -> Option<&Endpoint> {
        let (_, owner) = self.owners.range(..=slot).next_back()?;
        owner.as_ref()
    }

    /// Whether the node may have keys of this slot.
    pub(crate) fn keeps(&self, slot: HashSlot) -> bool {
        self.is_mine(slot) || self.coming.contains(&slot)
    }

    /// Whether the slot belongs to this node.
    pub(crate) fn is_mine(&self, slot: HashSlot) -> bool {
        self.owner(slot) == Some(&self.me)
    }

    /// All ranges of slots with their owners.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = (RangeInclusive<u16>, &Endpoint)> {
        let ends = self.owners.keys().skip(1).copied();
        let ranges = self.owners.iter().zip(ends);
        ranges.filter_map(|((first, owner), next)| {
            let owner = owner.as_ref()?;
            Some((*first..=next.saturating_sub(1), owner))
        })
    }

    /// Whether the node serves a command. `asking` is true after `ASKING`. `exists` returns whether the node has a key.
    ///
    /// The order of the checks is that of `getNodeByQuery` in Redis 7.0.
    ///
    /// # Errors
    /// The slot has no owner, belongs to another node, or is moving. Or the keys are in different slots, or the cluster is down.
    pub(crate) fn admit(
        &self,
        subject: Subject<'_>,
        asking: bool,
        exists: impl Fn(&Bytes) -> bool,
    ) -> Result<(), Failure> {
        let (Subject::Channels(names) | Subject::Keys(names)) = subject;
        let mut slots = names.iter().map(|name| HashSlot::of(name));
        let Some(slot) = slots.next() else {
            return Ok(());
        };
        let owner = self
            .owner(slot)
            .ok_or(Failure::fixed("CLUSTERDOWN Hash slot not served"))?;
        if slots.any(|other| other != slot) {
            return Err(Failure::fixed(
                "CROSSSLOT Keys in request don't hash to the same slot",
            ));
        }
        let keys = match subject {
            Subject::Channels(_) => &[],
            Subject::Keys(_) if self.down => {
                return Err(Failure::fixed("CLUSTERDOWN The cluster is down"));
            }
            Subject::Keys(keys) => keys,
        };
        let missing = keys.iter().filter(|key| !exists(key)).count();
        let (is_mine, is_asked) = (*owner == self.me, asking && self.coming.contains(&slot));
        match self.leaving.get(&slot).filter(|_| is_mine && missing > 0) {
            Some(_) if missing < keys.len() => Err(Failure::TRY_AGAIN),
            Some(to) => Err(Failure::redirect("ASK", slot, to)),
            None if is_asked && missing > 0 && keys.len() > 1 => Err(Failure::TRY_AGAIN),
            None if is_asked || is_mine => Ok(()),
            None => Err(Failure::redirect("MOVED", slot, owner)),
        }
    }
}

/// A position in the changes of a node since its last restart. A later position is larger. It counts the requests that have changed
/// something, but only after [`let_replicas_lag`](crate::Node::let_replicas_lag).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Offset(u64);

impl Offset {
    /// The position as a number.
    #[must_use]
    pub const fn as_u64(self) -> u64 {
        self.0
    }
}

/// The replicas of the node, for `WAIT`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ReplicaProgress {
    /// Whether the caller reports the progress of each replica. Otherwise no position moves, so the replicas are always up to
    /// date, and nodes with the same keys are equal.
    pub(crate) lags: bool,
    /// The position of each replica.
    pub(crate) acked: Vec<Offset>,
    /// The position of the last change.
    pub(crate) written: Offset,
}

/// A `WAIT` that is not answered yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PendingWait {
    /// How many replicas it waits for.
    pub(crate) replicas: usize,
    /// The position that they must have reached.
    pub(crate) offset: Offset,
    /// When it times out; `None` if it never does.
    pub(crate) until: Option<ServerTime>,
}

impl ReplicaProgress {
    pub(crate) fn new(replicas: u8) -> Self {
        Self {
            lags: false,
            acked: vec![Offset::default(); replicas.into()],
            written: Offset::default(),
        }
    }

    /// Counts a change.
    pub(crate) fn write(&mut self) {
        self.written.0 = self.written.0.saturating_add(self.lags.into());
    }

    /// How many replicas have reached the position of a `WAIT`; `None` if it must still wait. A `WAIT` for more replicas than the
    /// node has ends at once.
    pub(crate) fn answer(&self, wait: PendingWait, now: ServerTime) -> Option<usize> {
        let all = self.acked.len();
        let reached = self.acked.iter().filter(|it| **it >= wait.offset).count();
        let late = wait.until.is_some_and(|until| until <= now);
        (reached >= wait.replicas || wait.replicas > all || late).then_some(reached)
    }
}
