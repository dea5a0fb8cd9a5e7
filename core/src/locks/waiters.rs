//! Lets the locks of one client get a key one after another.

use super::Locks;
use super::key_queue::queue_name;
use crate::event::{AcquireFailed, AcquireFailure, Event, LockId};
use crate::lock::acquire::{Acquisition, State};
use crate::lock::release::PendingRelease;
use crate::nodes::problem::Problem;
use crate::time::Instant;
use crate::util::slab::Id;

impl Locks {
    /// Starts the first round of a new lock, or lets it wait behind another lock of this client for the same keys. A single try
    /// and an adoption never wait behind a lock: they ask the nodes themselves.
    pub(super) fn join_queue(&mut self, id: Id) {
        let Some(lock) = self.table.get(id).acquisition else {
            return;
        };
        let (name, waits) = (queue_name(&lock.request.keys), lock.waits_in_client());
        let queue = self.queues.find_or_add(&mut self.table, &name);
        let has_front = self.queues.get(queue).is_some_and(|it| it.front.is_some());
        if has_front && !waits {
            self.with_acquisition(id, Acquisition::start_round);
            return;
        }
        let position = self.queues.push(queue, id);
        self.table.set_queue(id, Some(queue));
        self.table
            .with_acquisition(id, |lock| lock.state = State::Queued(position));
        if !has_front {
            self.start_next_lock(queue, None);
        }
    }

    /// Moves the next lock to the free front of a queue, and lets it ask the nodes. If `at` is set, the lock's timer starts the
    /// round at that time; this avoids recursion when many locks fail. During a head start, the lock waits until the head start
    /// ends, if its deadline allows that.
    pub(super) fn start_next_lock(&mut self, queue_id: Id, at: Option<Instant>) {
        let Some(queue) = self.queues.get_mut(queue_id) else {
            return;
        };
        let Some(next) = queue.advance(&mut self.table) else {
            return self.queues.tidy(&self.table, &self.cx, queue_id);
        };
        let (now, until) = (self.cx.now, queue.head_start_ends);
        let lock = self.table.get(next).acquisition;
        let pauses = lock.is_some_and(|lock| lock.can_give_head_start(now, until));
        if let Some(at) = pauses.then_some(until).or(at) {
            self.table
                .with_acquisition(next, |lock| lock.pause_until(at));
        } else {
            queue.handovers = 0;
            self.with_acquisition(next, Acquisition::start_round);
        }
    }

    /// Removes a failed lock. If it was at the front, starts the next lock, but skips locks whose deadline is too near for a
    /// round. Without this skip, under overload each lock would reach the front just before its deadline, and no round would win.
    pub(super) fn on_failed(&mut self, id: Id) {
        let found = self.table.get(id);
        let queued = found.acquisition.filter(|_| found.queue.is_some());
        let history = queued.map(|it| it.history().clone());
        let (Some(queue_id), Some(history)) = (self.forget(id), history) else {
            return;
        };
        while let Some(queue) = self.queues.get_mut(queue_id)
            && let Some(next) = queue.next()
            && let Some(lock) = self.table.get(next).acquisition
            && let State::Queued(position) = lock.state
            && lock.is_out_of_time(&self.cx)
        {
            // it gets no round, and fails at its deadline for the same reason
            queue.remove(position);
            self.table
                .with_acquisition(next, |lock| *lock.history_mut() = history.clone());
        }
        self.start_next_lock(queue_id, Some(self.cx.now));
    }

    /// A lock was released. Hands it over to the next lock in the queue: the nodes release and acquire it in one step. That needs
    /// a single command, and wakes no other client in vain. After [`Config::max_handovers`](crate::Config) in a row, or at the end
    /// of this client's turn, the lock is released for all clients, and the next lock here lets them go first.
    ///
    /// With fair queues, the next lock sends its acquire right behind the release, and gets the key only if it is first.
    pub(super) fn hand_over(&mut self, queue_id: Id, release: PendingRelease) {
        let limit = self.cx.config.max_handovers;
        let Some(queue) = self.queues.get_mut(queue_id) else {
            return self.cx.start_release(release);
        };
        // with fair queues, the nodes decide which waiter is next
        let is_fair = release.queue.is_some();
        let (now, next) = (self.cx.now, queue.next());
        let is_last = next.is_some() && queue.handovers >= limit;
        if !is_fair && (is_last || queue.turn_ends.is_some_and(|at| at <= now)) {
            let until = self.cx.head_start();
            // No other client can win if the next lock asks right behind the release. So the turn goes on if that lock has no
            // time for a head start. After `max_handovers` handovers, the next lock pauses even if it has no time for that.
            let waiter = next.and_then(|next| self.table.get(next).acquisition);
            if is_last || waiter.is_none_or(|it| it.can_give_head_start(now, until)) {
                queue.end_turn(until);
                self.cx.start_release(release);
                return self.start_next_lock(queue_id, Some(until));
            }
        }
        let Some(next) = next else {
            self.cx.start_release(release);
            return self.start_next_lock(queue_id, None);
        };
        queue.handovers += u32::from(!is_fair);
        queue.advance(&mut self.table);
        self.with_acquisition(next, |lock, cx| lock.receive_handover(cx, release));
    }

    /// Reports the failure of a lock that waits inside the client. Without a `reason`, reports what holds up the lock, or the front
    /// of its queue.
    pub(super) fn report_failure(&mut self, id: Id, reason: Option<AcquireFailure>) {
        let (locks, cx) = (&self.table, &mut self.cx);
        let found = locks.get(id);
        let Some(lock) = found.acquisition else {
            return;
        };
        let front = found.queue.and_then(|queue| self.queues.get(queue)?.front);
        let front = front.unwrap_or(id);
        let blocker = self.latches.blocker(locks, front);
        let blocker = blocker.filter(|_| lock.needs_latches());
        let front = locks.get(blocker.map_or(front, |(_, other)| *other));
        let holder = front.lease.map(|it| it.why_blocked(cx.now));
        // If the front has not lost a round yet, prefer the reason that this lock has inherited from the former front.
        let asker = front
            .acquisition
            .filter(|it| it.has_last_round() || !lock.has_last_round());
        let (mut known, mut problems) =
            holder.unwrap_or_else(|| asker.unwrap_or(lock).why_blocked(cx));
        let is_of_adoption = problems.iter().any(|it| it.1 == Problem::NothingToAdopt);
        if is_of_adoption && lock.request.adopts.is_none() {
            // These problems belong to an adoption ahead of this lock, and the key may be free. Report only an outage.
            problems.retain(|it| it.1 != Problem::NothingToAdopt);
            let group = cx.group(&lock.request.keys, cx.nodes.eligible);
            let is_over = group.suffices_without(problems.iter().map(|it| it.0).collect());
            if known != Some(AcquireFailure::Unreachable) || is_over {
                (known, problems) = Default::default();
            }
        }
        let failed = AcquireFailed {
            lock: LockId(id),
            user_data: lock.request.user_data,
            reason: reason.or(known).unwrap_or(AcquireFailure::Deadline),
            problems,
        };
        cx.emit(Event::AcquireFailed(failed));
    }
}
