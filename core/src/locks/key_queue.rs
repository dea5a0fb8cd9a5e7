//! The locks of one client that want the same key. The lock at the front asks the nodes for the key, or holds it. The others wait
//! behind it, in the order of their requests. Under overload, the newest one may go first. A single try and an adoption do not
//! wait in this queue.
//!
//! So if a hundred tasks of a program wait for one lock, the nodes have as much work as with a single task. A key gets its queue
//! when a second lock wants it, when a lock subscribes to its releases, or when the client asks for it right after its own
//! release. The [`table`](super::table) finds locks without a queue by a checksum of the key, so a key also gets a queue if its
//! checksum is in use.
//!
//! A lock of several keys does not wait in the queues of its keys. Otherwise, two such locks could each be at the front of one
//! queue and wait for the other. Locks with exactly the same keys have a queue of their own, whose front needs
//! [latches](super::latches).

use alloc::collections::{BTreeMap, BTreeSet};
use core::time::Duration;

use bytes::Bytes;

use super::table::Table;
use crate::keys::Keys;
use crate::lock::acquire::State;
use crate::lock::contention::Contention;
use crate::lock::context::Context;
use crate::nodes::id::NodeSet;
use crate::time::Instant;
use crate::util::slab::{Id, Slab};

/// The locks that want the same key, and the subscription to its releases.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct KeyQueue {
    pub(super) key: Bytes,
    /// The lock that asks the nodes for the key, or holds it.
    pub(super) front: Option<Id>,
    /// The other locks, in the order of their requests.
    waiting: BTreeMap<u64, Id>,
    /// How many times in a row the lock was handed over inside this client.
    pub(super) handovers: u32,
    /// Whether this client assumes that others want the key. It does if it had to wait for the key, or if it asks again right
    /// after its own release.
    pub(super) has_rivals: bool,
    /// When this client has had the key for long enough. It is set only if the client has rivals.
    pub(super) turn_ends: Option<Instant>,
    /// After its turn, this client gives the others a head start until this time.
    pub(super) head_start_ends: Instant,
    /// What the last lock at the front has learned about other clients.
    pub(super) contention: Contention,
    /// Nodes that send a message when the key is released.
    pub(super) subscribed_on: NodeSet,
    /// Locks of several keys that get the messages about this key as well, in the order of their requests.
    pub(super) multi_key_listeners: BTreeSet<(Instant, Id)>,
}

/// The queues of all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct KeyQueues {
    /// The timer of a queue ends its subscription when no lock needs it any more.
    pub(super) queues: Slab<KeyQueue>,
    pub(super) by_key: BTreeMap<Bytes, Id>,
    /// The number of locks that have joined a queue so far.
    order: u64,
    /// The queues for which the client wants a message when the key is released.
    pub(super) subscribed: BTreeSet<Id>,
    /// Nodes that have refused a subscription. They get no others before `subscribe_again_at`.
    pub(super) cannot_subscribe: NodeSet,
    pub(super) subscribe_again_at: Instant,
}

/// The name of the queue for locks of these keys. For several keys, this is a name that no key can have.
pub(super) fn queue_name(keys: &Keys) -> Bytes {
    if !keys.are_several() {
        return keys.first().clone();
    }
    let mut name = b"quorlock:".to_vec();
    for key in keys.iter() {
        name.extend(key.len().to_le_bytes().iter().chain(key));
    }
    name.into()
}

impl KeyQueue {
    /// The first lock behind the front.
    pub(super) fn next(&self) -> Option<Id> {
        self.waiting.first_key_value().map(|(_, id)| *id)
    }

    /// Moves the first waiting lock to the front, tells it what the queue knows, and returns it. If there is none, the front is
    /// free.
    pub(super) fn advance(&mut self, locks: &mut Table) -> Option<Id> {
        self.front = self.waiting.pop_first().map(|(_, id)| id);
        locks.with_acquisition(self.front?, |lock| {
            if self.contention != Contention::NONE {
                lock.history_mut().contention = self.contention;
            }
            lock.subscribed_on = self.subscribed_on;
        });
        self.front
    }

    /// Makes the newest waiting lock the first. Call [`advance`](Self::advance) next: the lock's `State::Queued` still has the
    /// old position, so `remove` would not find it.
    pub(super) fn prefer_newest(&mut self) {
        if let Some((_, newest)) = self.waiting.pop_last() {
            self.waiting.insert(0, newest);
        }
    }

    /// Lets the other clients go first, until `head_start`.
    pub(super) const fn end_turn(&mut self, head_start: Instant) {
        (self.handovers, self.turn_ends) = (0, None);
        self.head_start_ends = head_start;
        // A client that has won often expects no rivals, and asks right after each message. Two such clients would starve all
        // others, so expect many rivals again.
        self.contention = Contention::MOST;
    }

    /// When the turn or the head start ends. The queue stays until then, because the next request of a loop must find it.
    fn stays_until(&self) -> Instant {
        self.turn_ends
            .unwrap_or(Instant::ORIGIN)
            .max(self.head_start_ends)
    }

    /// Removes the lock that waits at this position.
    pub(super) fn remove(&mut self, position: u64) {
        self.waiting.remove(&position);
    }

    /// Whether a lock waits behind the front, or a lock of several keys listens to this key.
    fn has_others(&self) -> bool {
        !self.waiting.is_empty() || !self.multi_key_listeners.is_empty()
    }

    /// Whether a lock waits for messages about this key.
    pub(super) fn needs_messages(&self, locks: &Table) -> bool {
        let front = self.front.and_then(|front| locks.get(front).acquisition);
        front.is_some() || self.has_others()
    }

    /// Whether no lock wants the key.
    pub(super) fn is_empty(&self) -> bool {
        self.front.is_none() && !self.has_others()
    }
}

impl KeyQueues {
    /// Whether the first lock for this key was granted.
    pub(crate) fn is_granted(&self, locks: &Table, key: &[u8]) -> bool {
        let queue = self.find(key).and_then(|id| self.get(id));
        let front = queue.map_or_else(|| locks.alone_with(key), |queue| queue.front);
        front.is_some_and(|front| locks.is_granted(front))
    }

    pub(super) fn get(&self, queue: Id) -> Option<&KeyQueue> {
        self.queues.get(queue)
    }

    pub(super) fn get_mut(&mut self, queue: Id) -> Option<&mut KeyQueue> {
        self.queues.get_mut(queue)
    }

    pub(super) fn find(&self, key: &[u8]) -> Option<Id> {
        self.by_key.get(key).copied()
    }

    /// The queue of a key. If it is new, the lock that was alone with the key is at its front.
    pub(super) fn find_or_add(&mut self, locks: &mut Table, key: &Bytes) -> Id {
        *self.by_key.entry(key.clone()).or_insert_with(|| {
            self.queues.insert(|queue| KeyQueue {
                key: key.clone(),
                front: locks.alone_with(key).inspect(|lock| {
                    locks.set_queue(*lock, Some(queue));
                }),
                waiting: BTreeMap::new(),
                handovers: 0,
                has_rivals: false,
                turn_ends: None,
                head_start_ends: Instant::ORIGIN,
                contention: Contention::NONE,
                subscribed_on: NodeSet::EMPTY,
                multi_key_listeners: BTreeSet::new(),
            })
        })
    }

    /// Assumes that these keys have rivals. Call this if a new lock follows our own release of them at once. No other client can
    /// get the keys in between, so we would never notice a rival.
    pub(super) fn assume_rivals(&mut self, locks: &mut Table, keys: &Keys) {
        let queue = self.find_or_add(locks, &queue_name(keys));
        if let Some(queue) = self.get_mut(queue) {
            queue.has_rivals = true;
        }
    }

    /// Adds a lock to the end of a queue, and returns its position.
    pub(super) fn push(&mut self, queue: Id, lock: Id) -> u64 {
        self.order += 1;
        if let Some(queue) = self.queues.get_mut(queue) {
            queue.waiting.insert(self.order, lock);
        }
        self.order
    }

    /// Removes a lock from its queue. If it was at the front, returns the queue: the caller must call the next lock after it has
    /// sent the release of this one.
    pub(super) fn leave(&mut self, locks: &mut Table, cx: &Context, id: Id) -> Option<Id> {
        let queue_id = locks.set_queue(id, None);
        let queue = self.queues.get_mut(queue_id?)?;
        if let Some(acquisition) = locks.get(id).acquisition {
            if let State::Queued(position) = acquisition.state {
                queue.remove(position);
                self.tidy(locks, cx, queue_id?);
                return None;
            }
            queue.contention = acquisition.history().contention.for_next_lock();
        }
        queue.front = None;
        queue_id
    }

    /// The lock at the front was granted. It needs no messages any more, and the queue keeps what it has learned. The time that it
    /// has `waited` for other clients is not part of this client's turn.
    pub(super) fn on_granted(
        &mut self,
        locks: &Table,
        cx: &Context,
        id: Id,
        contention: Contention,
        waited: Duration,
    ) {
        let has_waited = self.has_waited(locks, id).unwrap_or(false);
        if let Some(queue) = self.queues.get_mut(id) {
            queue.contention = contention;
            queue.has_rivals |= has_waited;
            if queue.has_rivals {
                let postponed = queue.turn_ends.map(|at| at + waited);
                queue.turn_ends = postponed.or(Some(cx.now + cx.turn()));
            }
            self.tidy(locks, cx, id);
        }
    }

    /// Whether the client still subscribes to the first key of the lock at the front. If so, it has waited for this key lately.
    fn has_waited(&self, locks: &Table, id: Id) -> Option<bool> {
        let keys = locks.get(self.get(id)?.front?).keys()?;
        Some(self.subscribed.contains(&self.find(keys.first())?))
    }

    /// Removes a queue that no lock needs. A queue with a subscription, a turn or a head start stays for a while, because the
    /// next lock may soon want the key.
    pub(super) fn tidy(&mut self, locks: &Table, cx: &Context, id: Id) {
        let Some(queue) = self.queues.get(id) else {
            return;
        };
        let is_subscribed = self.subscribed.contains(&id);
        if is_subscribed || cx.now < queue.stays_until() {
            if !queue.needs_messages(locks) && !self.queues.has_timer(id) {
                let at = if is_subscribed {
                    cx.now + self.idle_time(cx)
                } else {
                    queue.stays_until()
                };
                self.queues.set_timer(id, at);
            }
        } else if queue.is_empty() {
            self.by_key.remove(&queue.key);
            self.queues.remove(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_is_needed_until_no_lock_wants_its_key() {
        let mut queues = KeyQueues::default();
        let queue = queues.find_or_add(&mut Table::default(), &Bytes::from_static(b"key"));
        let lock = Slab::default().insert(|_| 'a');
        let position = queues.push(queue, lock);
        let mut is_empty = |change: &dyn Fn(&mut KeyQueue)| {
            queues.get_mut(queue).map(|queue| {
                change(queue);
                queue.is_empty()
            })
        };
        assert_eq!(is_empty(&|_| {}), Some(false), "a lock waits");
        let at_front = is_empty(&|queue| {
            queue.remove(position);
            queue.front = Some(lock);
        });
        assert_eq!(at_front, Some(false));
        let has_subscriber = is_empty(&|queue| {
            queue.front = None;
            queue.multi_key_listeners.insert((Instant::ORIGIN, lock));
        });
        assert_eq!(has_subscriber, Some(false));
        assert_eq!(
            is_empty(&|queue| queue.multi_key_listeners.clear()),
            Some(true)
        );
    }

    #[test]
    fn locks_get_to_the_front_in_the_order_in_which_they_came() {
        let mut queues = KeyQueues::default();
        let queue = queues.find_or_add(&mut Table::default(), &Bytes::from_static(b"key"));
        let mut locks = Slab::default();
        let [a, b, c] = ['a', 'b', 'c'].map(|name| locks.insert(|_| name));
        queues.push(queue, c);
        let second = queues.push(queue, a);
        queues.push(queue, b);
        let order = queues.get_mut(queue).map(|queue| {
            queue.remove(second);
            [(); 3].map(|()| queue.advance(&mut Table::default()))
        });
        assert_eq!(order, Some([Some(c), Some(b), None]));
    }
}
