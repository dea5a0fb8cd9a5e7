//! Subscriptions to messages about released keys.
//!
//! A release publishes a message on a channel of its key. If a lock has lost a round and can't win without the contended nodes,
//! it subscribes on every voter that can send messages, and *then tries again*. An adoption does not subscribe. The new round
//! sees all earlier releases, and messages report the later ones. Both use the same connection, in order, so no message is lost
//! in between: a message that arrives before the answer of a node is older than that answer. On a new connection, the client
//! subscribes again, and the lock tries once more.
//!
//! Why channels, and not `CLIENT TRACKING`? Both wake a waiter equally fast (48 to 55 µs after the release on Redis 7, 8 and
//! Valkey 9; with 64 waiters 300 to 340 µs). But tracking ends with its first message, and it also sends one when a holder renews
//! its lease. Then each waiter has to ask again, with two commands for each node and renewal (measured with 64 waiters: 128
//! commands, and none with channels).
//!
//! No message is sent when a lease expires. For that, a lock has its timer.
//!
//! A lock of several keys gets the messages of all its keys. A node counts only if we are subscribed there for every key;
//! otherwise we could miss a release. If many of our locks listen to one key, a lock that waits for a latch stops listening. It
//! subscribes again after its next lost round.

use alloc::vec::Vec;
use core::time::Duration;

use super::key_queue::KeyQueues;
use super::table::Table;
use crate::lock::context::Context;
use crate::nodes::id::{NodeId, NodeSet};
use crate::time::Instant;
use crate::util::slab::Id;
use crate::wire::command::{Command, Instruction};

/// How long a node gets no subscriptions after it has refused one. It may run a long script, or an administrator may give the user
/// the missing permission. Each new subscription costs a waiter a round without a pause, so there must be few.
const SUBSCRIBE_AGAIN: Duration = Duration::from_secs(5);

impl KeyQueues {
    /// Subscribes a lock to the releases of its keys. Returns true if the lock now gets messages that it did not get before.
    pub(super) fn subscribe(&mut self, locks: &mut Table, cx: &mut Context, lock_id: Id) -> bool {
        let Some(lock) = locks.get(lock_id).acquisition else {
            return false;
        };
        let keys = lock.request.keys.clone();
        if !keys.are_several() {
            let queue = self.find_or_add(locks, keys.first());
            return self.subscribe_queue(locks, cx, queue);
        }
        let subscriber = (lock.requested, lock_id);
        let mut is_new = false;
        for key in keys.iter() {
            let id = self.find_or_add(locks, key);
            let Some(queue) = self.get_mut(id) else {
                continue;
            };
            if queue.multi_key_listeners.insert(subscriber) {
                is_new |= !queue.subscribed_on.is_empty();
            }
            is_new |= self.subscribe_queue(locks, cx, id);
        }
        self.update_subscribed_on(locks, lock_id);
        is_new
    }

    /// A lock of several keys does not need the messages about them any more.
    pub(super) fn unsubscribe(&mut self, locks: &Table, cx: &Context, lock: Id) {
        let Some(found) = locks.get(lock).acquisition else {
            return;
        };
        for key in found.request.keys.iter() {
            if let Some(id) = self.find(key)
                && let Some(queue) = self.get_mut(id)
                && queue.multi_key_listeners.remove(&(found.requested, lock))
            {
                self.tidy(locks, cx, id);
            }
        }
    }

    /// Subscribes to the channel of a key on every node that supports it and has no subscription yet. Returns true if there was
    /// such a node.
    fn subscribe_queue(&mut self, locks: &mut Table, cx: &mut Context, id: Id) -> bool {
        let is_below_limit = self.subscribed.len() < cx.config.limits.channels;
        if self.subscribe_again_at <= cx.now {
            self.cannot_subscribe = NodeSet::EMPTY;
        }
        let Some(queue) = self.queues.get_mut(id) else {
            return false;
        };
        if !self.subscribed.contains(&id) && !is_below_limit {
            return false;
        }
        let keys = queue.key.clone().into();
        let voters = cx.group(&keys, cx.nodes.eligible).voters;
        let to = voters
            .intersection(cx.nodes.can_push())
            .difference(queue.subscribed_on.union(self.cannot_subscribe));
        if to.is_empty() {
            return false;
        }
        queue.subscribed_on = queue.subscribed_on.union(to);
        self.subscribed.insert(id);
        cx.send(Command::new((id, 0), to, keys, Instruction::Subscribe));
        for lock in self.listeners(id) {
            self.update_subscribed_on(locks, lock);
            locks.with_acquisition(lock, |lock| lock.on_subscribed(cx, to));
        }
        true
    }

    /// The locks that get the messages about a key: the front of its queue, and locks of several keys.
    pub(super) fn listeners(&self, id: Id) -> Vec<Id> {
        let Some(queue) = self.get(id) else {
            return Vec::new();
        };
        let subscribers = queue.multi_key_listeners.iter().map(|(_, lock)| *lock);
        queue.front.into_iter().chain(subscribers).collect()
    }

    /// Notes in a lock which nodes report every release of its keys.
    fn update_subscribed_on(&self, locks: &mut Table, lock: Id) {
        locks.with_acquisition(lock, |lock| {
            let queues = lock.request.keys.iter().filter_map(|key| self.find(key));
            let subscribed_on = queues.filter_map(|queue| Some(self.get(queue)?.subscribed_on));
            lock.subscribed_on = subscribed_on
                .reduce(NodeSet::intersection)
                .unwrap_or_default();
        });
    }

    /// Subscribes again on a new connection, but only to keys for which a lock waits. A huge message ends a connection. If a
    /// client that only holds the key subscribed again, such messages could keep it from renewing its locks. A client that also
    /// waits for a key still has this risk.
    pub(super) fn resubscribe(&mut self, locks: &mut Table, cx: &mut Context, node: NodeId) {
        if cx.nodes.can_push().contains(node) {
            self.cannot_subscribe.remove(node);
            for id in self.subscribed.clone() {
                if self.get(id).is_some_and(|it| it.needs_messages(locks)) {
                    self.subscribe_queue(locks, cx, id);
                }
            }
        }
    }

    /// A connection has ended, and its subscriptions with it.
    pub(super) fn end_subscriptions(&mut self, locks: &mut Table, cx: &mut Context, node: NodeId) {
        for id in self.queues.ids() {
            self.end_subscription(locks, cx, id, node);
        }
    }

    /// A node has refused a subscription. It gets no others for a while.
    pub(super) fn pause_subscriptions(&mut self, now: Instant, node: NodeId) {
        self.cannot_subscribe.insert(node);
        self.subscribe_again_at = now + SUBSCRIBE_AGAIN;
    }

    /// A node no longer reports releases of this key. The locks that need its messages try again after a pause.
    pub(super) fn end_subscription(
        &mut self,
        locks: &mut Table,
        cx: &mut Context,
        id: Id,
        node: NodeId,
    ) {
        let queue = self.get_mut(id);
        if queue.is_some_and(|queue| queue.subscribed_on.remove(node)) {
            for lock in self.listeners(id) {
                self.update_subscribed_on(locks, lock);
                locks.with_acquisition(lock, |lock| lock.on_unsubscribed(cx, node));
            }
        }
    }

    /// Ends subscriptions that were not needed for a while, unless a lock needs them again.
    pub(super) fn on_timeout(&mut self, locks: &Table, cx: &mut Context) {
        while let Some(id) = self.queues.pop_due(cx.now) {
            if let Some(queue) = self.get_mut(id).filter(|it| !it.needs_messages(locks)) {
                let to = core::mem::take(&mut queue.subscribed_on).intersection(cx.nodes.connected);
                let keys = queue.key.clone().into();
                cx.send(Command::new((id, 0), to, keys, Instruction::Unsubscribe));
                self.subscribed.remove(&id);
                self.tidy(locks, cx, id);
            }
        }
    }

    /// How long an unused subscription stays. Above half of the limit, that time falls toward zero. Otherwise unused subscriptions
    /// would fill the limit, and new waiters would have to poll.
    pub(super) fn idle_time(&self, cx: &Context) -> Duration {
        let longest = cx.config.timing.idle_subscription;
        let limit = cx.config.limits.channels;
        let free = limit.saturating_sub(self.subscribed.len());
        match (u32::try_from(free), u32::try_from(limit / 2)) {
            (Ok(free), Ok(half)) if free < half => longest / half * free,
            _ => longest,
        }
    }
}
