//! Lets the locks of one client take turns on a key.

use super::Locks;
use crate::event::{AcquireFailed, AcquireFailure, Event, LockId};
use crate::lock::acquire::{Acquisition, Next, RetryPlan, State};
use crate::lock::contention::MAX_RIVALS;
use crate::lock::release::PendingRelease;
use crate::request::Wait;
use crate::time::Instant;
use crate::util::slab::Id;

/// After too many handovers inside this client, other clients get a head start of this many rounds. That is at least the longest
/// pause with which they react to a release.
const HEAD_START: u32 = 2 * MAX_RIVALS;

impl Locks {
    /// Starts the first round of a new lock, or lets it wait behind another lock of this client for the same key. A single try
    /// never waits, and asks the nodes on its own.
    pub(super) fn join_queue(&mut self, id: Id) {
        let Some(lock) = self.table.get(id).acquisition else {
            return;
        };
        let keys = lock.request.keys.clone();
        // a request to adopt a lock skips the queue too, because the queued requests are waiting for that very lock
        let is_single_try = lock.request.wait == Wait::Try || lock.request.adopts.is_some();
        let is_wanted = |key| {
            let queue = self.queues.find(key).and_then(|id| self.queues.get(id));
            queue.is_some_and(|queue| !queue.subscribers.is_empty())
        };
        if keys.are_several() {
            if is_single_try || !keys.iter().any(|key| is_wanted(key)) {
                self.acquiring(id, Acquisition::start_round);
                return;
            }
            // Other locks of this client wait for some of these keys. An acquire at this time would overtake them, because it
            // would follow directly after the release that they wait for.
            self.queues.subscribe(&mut self.table, &mut self.cx, id);
            self.acquiring(id, |lock, cx| {
                let pause = cx.random.jitter(cx.config.timing.retry.first);
                lock.state = State::BackingOff(RetryPlan::at(cx.now + pause));
                Next::Stay
            });
            return;
        }
        let queue = self.queues.find_or_add(&mut self.table, keys.first());
        let has_front = self.queues.get(queue).is_some_and(|it| it.front.is_some());
        if has_front && is_single_try {
            self.acquiring(id, Acquisition::start_round);
            return;
        }
        let place = self.queues.push(queue, id);
        self.table.set_queue(id, Some(queue));
        self.table
            .acquiring(id, |lock| lock.state = State::Queued(place));
        if !has_front {
            self.call_next(queue, None);
        }
    }

    /// The front of a queue is free: lets the next lock ask the nodes. If `at` is set, the timer of the lock starts the round
    /// at that time, so that many failing locks do not recurse.
    pub(super) fn call_next(&mut self, free: Id, at: Option<Instant>) {
        let Some(queue) = self.queues.get_mut(free) else {
            return;
        };
        match (queue.advance(&mut self.table), at) {
            (Some(next), None) => {
                queue.handovers = 0;
                self.acquiring(next, Acquisition::start_round);
            }
            (Some(next), Some(at)) => {
                let state = State::BackingOff(RetryPlan::at(at));
                self.table.acquiring(next, |lock| lock.state = state);
            }
            (None, _) => self.queues.tidy(&self.table, &self.cx, free),
        }
    }

    /// A lock was released. Hands it over to the next lock in the queue: the nodes release and acquire it in one step. That needs
    /// a single command, and wakes no other client in vain. After [`Config::max_handovers`](crate::Config) in a row, the lock is
    /// released for all clients, and the next lock here lets them go first.
    ///
    /// With fair queues, the next lock sends its acquire right behind the release, and gets the key only if it is first.
    pub(super) fn hand_over(&mut self, free: Id, release: PendingRelease) {
        let limit = self.cx.config.max_handovers;
        let queue = self.queues.get_mut(free);
        let Some((queue, next)) = queue.and_then(|queue| queue.next().map(|next| (queue, next)))
        else {
            self.cx.start_release(release);
            self.call_next(free, None);
            return;
        };
        // with fair queues, the nodes decide which waiter is next
        let is_fair = release.queue.is_some();
        if !is_fair && queue.handovers >= limit {
            queue.handovers = 0;
            let head_start = self.cx.round_time() * HEAD_START;
            self.cx.start_release(release);
            let pause = self.cx.random.jitter(head_start);
            self.call_next(free, Some(self.cx.now + pause));
            return;
        }
        queue.handovers += u32::from(!is_fair);
        queue.advance(&mut self.table);
        self.acquiring(next, |lock, cx| lock.take_over(cx, release));
    }

    /// Fails a lock that never had a round. Without a `reason`, reports what holds up the lock, or the front of its queue.
    pub(super) fn fail_queued(&mut self, id: Id, reason: Option<AcquireFailure>) {
        let found = self.table.get(id);
        let Some(lock) = found.acquisition else {
            return;
        };
        let front = found.queue.and_then(|queue| self.queues.get(queue)?.front);
        let front = front.map_or(found, |id| self.table.get(id));
        let holder = front.lease.map(|it| it.obstacles(self.cx.now));
        let obstacles = holder.or_else(|| Some(front.acquisition?.obstacles(&self.cx)));
        let (known, problems) = obstacles.unwrap_or_default();
        let failed = AcquireFailed {
            lock: LockId(id),
            user_data: lock.request.user_data,
            reason: reason.or(known).unwrap_or(AcquireFailure::Deadline),
            problems,
        };
        self.cx.emit(Event::AcquireFailed(failed));
        self.follow_up(id, Next::Failed);
    }
}
