//! Stores the locks of a client, and finds them by their ids and keys.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use crate::keys::{Keys, crc16};
use crate::lock::acquire::{Acquisition, State};
use crate::lock::contention::Contention;
use crate::lock::context::{Context, Validity};
use crate::lock::fairness::Places;
use crate::lock::lease::Lease;
use crate::request::AcquireRequest;
use crate::time::Instant;
use crate::util::slab::{Id, Slab};

/// The time between the early renewals of two locks, so that not all of them act at once.
const RENEWAL_SPACING: Duration = Duration::from_micros(100);

/// All locks of a client, with a timer for each.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Table {
    pub(super) entries: Slab<TableEntry>,
    /// In a slab of their own, because an acquisition is much larger than a lease, and most of them end soon.
    acquisitions: Slab<Acquisition>,
    /// Locks that are [`Position::Alone`], by the checksum of their keys. Its first byte selects the list, and each entry has the
    /// second byte and the index of the lock. Empty lists stay, so that later locks reuse their memory. A single map would
    /// allocate and free its nodes all the time: `quorlock-speed counts` shows that.
    alone: BTreeMap<u8, Vec<(u8, u32)>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct TableEntry {
    phase: Phase,
    position: Position,
}

// Each held lock has an entry. `quorlock-speed held` measures the total.
const _: () = assert!(size_of::<TableEntry>() <= 168);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// With its id in [`Table::acquisitions`].
    Acquiring(Id),
    Granted(Lease),
}

/// Where a lock stands among the locks of this client that want the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Position {
    /// The lock is in no queue. With `Some`, a second lock can find it by this checksum of its key, and then both get a queue. With
    /// `None`, other locks never wait for it.
    Alone(Option<[u8; 2]>),
    InQueue(Id),
}

impl Position {
    const OUTSIDE: Self = Self::Alone(None);

    const fn queue(self) -> Option<Id> {
        match self {
            Self::InQueue(queue) => Some(queue),
            Self::Alone(_) => None,
        }
    }
}

/// A lock that is being acquired, is held, or is lost.
pub(super) enum Lock<'a> {
    Acquiring(&'a mut Acquisition),
    Held(&'a mut Lease),
    /// The caller knows of the loss, but has not released the lock yet.
    Lost(&'a mut Lease),
}

/// What [`Table::get`] has found. All fields are `None` if the lock has ended.
#[derive(Clone, Copy, Default)]
pub(super) struct LockView<'a> {
    /// Set until the lock is granted.
    pub(super) acquisition: Option<&'a Acquisition>,
    /// Set if the lock is held or lost.
    pub(super) lease: Option<&'a Lease>,
    /// Its key queue, if it is in one.
    pub(super) queue: Option<Id>,
}

impl<'a> LockView<'a> {
    pub(super) fn keys(self) -> Option<&'a Keys> {
        let wanted = self.acquisition.map(|it| &it.request.keys);
        wanted.or(self.lease.map(|it| &it.keys))
    }

    /// Its places in the fair queues of the nodes.
    pub(super) fn places(self) -> Option<&'a Places> {
        let waiting = self.acquisition.and_then(|it| it.places.as_ref());
        waiting.or(self.lease.and_then(Lease::places))
    }
}

impl Table {
    /// Adds a lock. Also returns whether it can do without a key queue: it has one key, this key has no queue, and the checksum
    /// of the key is not in use.
    pub(super) fn insert(
        &mut self,
        request: AcquireRequest,
        has_queue: bool,
        cx: &Context,
    ) -> (Id, bool) {
        let mut position = Position::OUTSIDE;
        let id = self.entries.insert(|id| {
            if !has_queue && !request.keys.are_several() {
                let [high, low] = crc16(0, request.keys.first()).to_be_bytes();
                let similar = self.alone.entry(high).or_default();
                if similar.iter().all(|(other, _)| *other != low)
                    && let Ok(index) = id.index().try_into()
                {
                    similar.push((low, index));
                    position = Position::Alone(Some([high, low]));
                }
            }
            let acquisition = self
                .acquisitions
                .insert(|_| Acquisition::new(id, request, cx));
            TableEntry {
                phase: Phase::Acquiring(acquisition),
                position,
            }
        });
        (id, position != Position::OUTSIDE)
    }

    /// Finds a lock to read it.
    pub(super) fn get(&self, id: Id) -> LockView<'_> {
        let mut view = LockView::default();
        if let Some(entry) = self.entries.get(id) {
            view.queue = entry.position.queue();
            match &entry.phase {
                Phase::Acquiring(slot) => view.acquisition = self.acquisitions.get(*slot),
                Phase::Granted(lease) => view.lease = Some(lease),
            }
        }
        view
    }

    /// Lets a lock act, and then sets its timer. `None` if the lock has ended. Except for its [`grant`](Self::grant), each change
    /// of a lock goes through this function, so its timer is always right.
    pub(super) fn with<T>(&mut self, id: Id, act: impl FnOnce(Lock<'_>) -> T) -> Option<T> {
        let (result, deadline) = match &mut self.entries.get_mut(id)?.phase {
            Phase::Acquiring(slot) => {
                let lock = self.acquisitions.get_mut(*slot)?;
                (act(Lock::Acquiring(lock)), lock.next_deadline())
            }
            Phase::Granted(lease) if lease.is_held => {
                (act(Lock::Held(lease)), lease.next_deadline())
            }
            Phase::Granted(lease) => (act(Lock::Lost(lease)), lease.next_deadline()),
        };
        self.entries.set_timer(id, deadline);
        Some(result)
    }

    /// Lets a lock act if it is not granted yet.
    pub(super) fn with_acquisition<T>(
        &mut self,
        id: Id,
        act: impl FnOnce(&mut Acquisition) -> T,
    ) -> Option<T> {
        self.with(id, |lock| match lock {
            Lock::Acquiring(acquisition) => Some(act(acquisition)),
            Lock::Held(_) | Lock::Lost(_) => None,
        })?
    }

    /// Moves all planned renewals forward, because a node may have lost the keys. A renewal repairs the node, or shows that the
    /// lock is lost.
    pub(super) fn renew_all(&mut self, now: Instant) {
        let mut at = now;
        for id in self.entries.ids() {
            self.with(id, |lock| {
                if let Lock::Held(lease) = lock {
                    lease.renew_by(at);
                    at += RENEWAL_SPACING;
                }
            });
        }
    }

    /// Replaces the acquisition of a lock by its lease. If the lock is in a key queue, returns the queue, what the lock has
    /// learned about other clients, and how long it has waited for them.
    pub(super) fn grant(
        &mut self,
        id: Id,
        cx: &mut Context,
        validity: Validity,
    ) -> Option<(Id, Contention, Duration)> {
        let entry = self.entries.get_mut(id)?;
        let Phase::Acquiring(slot) = entry.phase else {
            return None;
        };
        let acquisition = self.acquisitions.get(slot)?;
        let contention = acquisition.history().contention;
        let queue = entry.position.queue();
        let for_queue = queue.map(|it| (it, contention, acquisition.waited_for_others()));
        let lease = Lease::start(cx, acquisition, validity)?;
        let deadline = lease.next_deadline();
        entry.phase = Phase::Granted(lease);
        self.entries.set_timer(id, deadline);
        self.acquisitions.remove(slot);
        for_queue
    }

    pub(super) fn remove(&mut self, id: Id) {
        if let Some(entry) = self.entries.get(id) {
            if let Phase::Acquiring(slot) = entry.phase {
                self.acquisitions.remove(slot);
            }
            self.leave(entry.position);
            self.entries.remove(id);
        }
    }

    /// Whether a lock is held or lost.
    pub(crate) fn is_granted(&self, id: Id) -> bool {
        self.get(id).lease.is_some()
    }

    /// Whether a lock waits behind another one in its key queue.
    pub(crate) fn is_queued(&self, id: Id) -> bool {
        let lock = self.get(id).acquisition;
        lock.is_some_and(|lock| matches!(lock.state, State::Queued(_)))
    }

    /// Whether any lock is not granted yet.
    pub(crate) fn is_acquiring(&self) -> bool {
        self.acquisitions.len() > 0
    }

    /// Whether any lock is held.
    pub(crate) fn holds_lock(&self) -> bool {
        let mut phases = self.entries.values().map(|entry| &entry.phase);
        phases.any(|phase| matches!(phase, Phase::Granted(lease) if lease.is_held))
    }

    /// The lock that is alone with this key.
    pub(super) fn alone_with(&self, key: &[u8]) -> Option<Id> {
        let [high, low] = crc16(0, key).to_be_bytes();
        let (_, index) = *self.alone.get(&high)?.iter().find(|(it, _)| *it == low)?;
        let id = self.entries.id_at(index as usize)?;
        (self.get(id).keys()?.first() == key).then_some(id)
    }

    /// Notes that a lock is in this key queue. With `None`, other locks do not wait for it any more. Returns its former queue.
    pub(super) fn set_queue(&mut self, id: Id, queue: Option<Id>) -> Option<Id> {
        let position = queue.map_or(Position::OUTSIDE, Position::InQueue);
        let former = mem::replace(&mut self.entries.get_mut(id)?.position, position);
        self.leave(former);
        former.queue()
    }

    /// A lock has left this position. If it was alone, other locks may use its checksum again.
    fn leave(&mut self, position: Position) {
        if let Position::Alone(Some([high, low])) = position
            && let Some(similar) = self.alone.get_mut(&high)
        {
            similar.retain(|(other, _)| *other != low);
        }
    }
}
