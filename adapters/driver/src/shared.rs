//! The state that the handles, the guards and the task of one client share.
//!
//! One mutex protects the core and the table of locks. It is held only while the core works: no system call runs under it, and no
//! task is woken. Another mutex protects the connections. The sockets, the steps of connecting and the function for logins are
//! polled under it, so they must not block. The order of the mutexes is: connections, core, and then one of the
//! [mailboxes](crate::mailbox), the state of a lock, or a queue of [events](crate::events).

use core::task::Context;
use core::time::Duration;
use core::{fmt, mem};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::thread::{self, ThreadId};
use std::time::Instant as Monotonic;

use bytes::Bytes;
use quorlock_core::event::{Closed, Inspected};
use quorlock_core::{
    AcquireRequest, Config, CoreClient, Event, ExtendRequestError, InspectFor, Instant, Keys,
    LockId, NodeSet, RequestError, Ttl, UnknownLock,
};
use rustc_hash::{FxHashMap, FxHashSet};

use crate::clock::CoreClock;
use crate::connection::Transport;
use crate::error::LostCause;
use crate::events::{ClientEvent, LockEvent, Metrics, Readers};
use crate::lock_state::{LockProgress, LockState};
use crate::log;
use crate::mailbox::{Inbox, Outcome, Outcomes, Relay, Submission};
use crate::nodes::{AllNames, names_of};
use crate::runtime::Runtime;
use crate::watched::{Wakers, Watched, locked, try_locked, wake};

/// How long the task waits for confirmed releases after the last handle was dropped.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the drop of the last handle may block until the releases are sent and confirmed.
const SEND: Duration = Duration::from_millis(50);

/// The log warns of a key once in each period of this length.
const WARN_AGAIN: Duration = Duration::from_mins(1);

/// The most keys that the log warns of in that period. It leaves out the others, because a slow log would block their callers.
const MOST_WARNINGS: usize = 100;

/// The changes of a client that callers can wait for.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClientChanges {
    /// How often nodes have changed.
    pub(crate) nodes: u64,
    /// Set when the client's task has ended.
    pub(crate) closed: Option<Closed>,
}

/// Clients, guards and requests share this. Dropping the last one closes the client.
#[derive(Debug)]
pub(crate) struct Handle {
    pub(crate) state: Arc<ClientState>,
    /// The name from [`Client::shard`](crate::Client::shard), and the unnamed handle, which keeps the client open.
    pub(crate) shard: Option<(Arc<str>, Arc<Self>)>,
}

impl Handle {
    pub(crate) fn shard(&self) -> Option<&Arc<str>> {
        self.shard.as_ref().map(|(name, _)| name)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        // a named handle holds the unnamed one, whose drop closes the client
        if self.shard.is_none() {
            self.state.close(CLOSE_TIMEOUT);
            let ends = Monotonic::now() + SEND;
            self.state.flush(ends);
            // If the process ends before it has read the answers, a server may drop the commands that it has not read yet. A task
            // that shares our thread could not read the answers meanwhile.
            let is_task_thread = self.state.task_thread.get() == Some(&thread::current().id());
            if self.state.runtime.has_own_thread() && !is_task_thread {
                let marks_due = self.state.lock().marks_due.unwrap_or(ends);
                block_until(ends.max(marks_due), || {
                    self.state.changes.read(|it| it.closed.is_some())
                });
            }
        }
    }
}

/// Blocks the thread until `is_done` returns true, or until the `deadline`. Calls it at least once.
fn block_until(deadline: Monotonic, is_done: impl Fn() -> bool) {
    const PAUSE: Duration = Duration::from_micros(100);
    while !is_done() && Monotonic::now() < deadline {
        thread::sleep(PAUSE);
    }
}

pub(crate) struct ClientState {
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) clock: CoreClock,
    /// A copy of the core's configuration, which can be read without a mutex.
    pub(crate) config: Config,
    pub(crate) votes_needed: usize,
    names: Mutex<AllNames>,
    pub(crate) inbox: Inbox,
    pub(crate) outcomes: Outcomes,
    pub(crate) relay: Relay,
    pub(crate) changes: Watched<ClientChanges>,
    /// The thread on which the client's task has started.
    pub(crate) task_thread: OnceLock<ThreadId>,
    /// In the order of the core's nodes.
    connections: Mutex<Vec<Transport>>,
    shared: Mutex<Shared>,
}

/// The state that the mutex of the core protects.
pub(crate) struct Shared {
    pub(crate) core: CoreClient,
    pub(crate) metrics: Metrics,
    pub(crate) readers: Readers,
    /// Lost locks that the task has yet to log. The drop of a guard can't log: the thread's subscriber may be gone by then.
    pub(crate) losses: Vec<(Keys, LostCause)>,
    /// The keys for which the log has said that a request waits for a guard of its own client. It does not repeat that before this
    /// time.
    warned: (FxHashSet<Keys>, Instant),
    /// All locks from their request until they fail, are cancelled, or have the result of their release. Lost locks stay here.
    locks: FxHashMap<LockId, Arc<LockState>>,
    /// All calls of [`inspect`](ClientState::inspect) without a result, by their numbers.
    inspections: FxHashMap<u64, Arc<Watched<InspectResult>>>,
    /// The number of the last call of `inspect`.
    inspected: u64,
    /// Empty; kept to reuse its memory for the inbox.
    submissions: Vec<Submission>,
    /// When the task's timer wakes it at the latest. `None` if that is more than a second away; then each caller wakes the task.
    /// Timers may stop during a suspend, so this limit keeps a request from waiting for more than a second.
    pub(crate) runs_at: Option<Instant>,
    /// The task's last results were for few callers. So the next caller writes its request to the nodes itself, and clears this
    /// flag.
    pub(crate) is_quiet: bool,
    /// Until when the drop of the last handle waits for the nodes to confirm the marks of jobs. If a node misses a release, the key
    /// just expires. If nodes miss a mark, another host may run the job again.
    pub(crate) marks_due: Option<Monotonic>,
    /// The client's task has ended.
    pub(crate) ended: bool,
}

impl ClientState {
    pub(crate) fn new(
        core: CoreClient,
        clock: CoreClock,
        runtime: Arc<dyn Runtime>,
        connections: Vec<Transport>,
        votes_needed: usize,
    ) -> Self {
        Self {
            runtime,
            clock,
            config: core.config().clone(),
            votes_needed,
            inbox: Inbox::default(),
            outcomes: Outcomes::default(),
            relay: Relay::default(),
            names: Mutex::new(names_of(&core)),
            changes: Watched::default(),
            task_thread: OnceLock::new(),
            connections: Mutex::new(connections),
            shared: Mutex::new(Shared {
                core,
                metrics: Metrics::default(),
                readers: Readers::default(),
                losses: Vec::new(),
                warned: (FxHashSet::default(), Instant::ORIGIN),
                locks: FxHashMap::default(),
                inspections: FxHashMap::default(),
                inspected: 0,
                submissions: Vec::new(),
                runs_at: None,
                is_quiet: true,
                marks_due: None,
                ended: false,
            }),
        }
    }

    /// Whether the nodes belong to a Redis Cluster, so that their number may change.
    pub(crate) const fn is_cluster(&self) -> bool {
        self.config.cluster.is_some()
    }

    pub(crate) fn now(&self) -> Instant {
        self.clock.now(&*self.runtime)
    }

    pub(crate) fn names(&self) -> AllNames {
        Arc::clone(&locked(&self.names))
    }

    /// Updates the names after the nodes of the cluster have changed.
    pub(crate) fn learn_names(&self, core: &CoreClient) {
        *locked(&self.names) = names_of(core);
    }

    /// Starts an acquisition or a release, now or when the client's task runs. The result arrives in
    /// [`outcomes`](Self::outcomes).
    pub(crate) fn submit(&self, submission: Submission) {
        let mut wakers = Wakers::new();
        if let Some(submission) = self.inbox.offer(submission, &mut wakers) {
            self.with_core(|shared, now, wakers| self.execute(shared, now, submission, wakers));
        }
        wake(&mut wakers);
    }

    /// Passes the submissions in the inbox to the core. Do this before any call that changes a lock, so that the call does not
    /// overtake them.
    pub(crate) fn empty_inbox(&self, shared: &mut Shared, now: Instant, wakers: &mut Wakers) {
        let mut submissions = self.inbox.take(mem::take(&mut shared.submissions));
        for submission in submissions.drain(..) {
            self.execute(shared, now, submission, wakers);
        }
        shared.submissions = submissions;
    }

    /// Opens the inbox if more requests will probably follow soon, and closes it otherwise.
    pub(crate) fn update_inbox(&self, shared: &Shared, is_quiet: bool) {
        self.inbox.set_open(!is_quiet && shared.has_several_locks());
    }

    fn execute(
        &self,
        shared: &mut Shared,
        now: Instant,
        submission: Submission,
        wakers: &mut Wakers,
    ) {
        match submission {
            Submission::Acquire(request, state) => match shared.acquire(now, request) {
                Ok(lock) => {
                    state.progress.update(wakers, |progress| progress.id = lock);
                    // a lock of several keys is not in the queues of its keys, so `is_queued` can't tell
                    if state.keys.are_several() || shared.core.is_queued(lock) {
                        self.outcomes.put(&state, Outcome::MayBeHeldHere, wakers);
                    }
                    shared.locks.insert(lock, state);
                }
                Err(error) => {
                    shared.report(&state.keys, LockEvent::Failed, wakers);
                    self.outcomes.put(&state, Outcome::Invalid(error), wakers);
                }
            },
            // an error means that the client was closed in the meantime, which released the lock
            Submission::Release(lock) => _ = shared.core.release(now, lock),
        }
    }

    /// Starts a renewal and returns its number. The renewal has ended when [`LockProgress::decided`] reaches this number.
    pub(crate) fn extend(&self, state: &LockState, ttl: Ttl) -> Result<u64, ExtendRequestError> {
        self.with_core(|shared, now, wakers| {
            if shared.ended {
                return Err(UnknownLock.into());
            }
            let earlier = shared.core.extend(now, state.id(), ttl)?;
            state.progress.update(wakers, |progress| progress.ttl = ttl);
            Ok(state.read(LockProgress::decided) + earlier as u64 + 1)
        })
    }

    /// Asks the nodes who has a lock.
    pub(crate) fn inspect(
        &self,
        key: Bytes,
        purpose: InspectFor,
    ) -> Result<Arc<Watched<InspectResult>>, RequestError> {
        self.with_core(|shared, now, _| {
            if shared.ended {
                return Err(RequestError::Closed);
            }
            shared.inspected += 1;
            let number = shared.inspected;
            shared.core.inspect(now, key, purpose, number)?;
            let inspection = Arc::new(Watched::new(None));
            shared.inspections.insert(number, Arc::clone(&inspection));
            Ok(inspection)
        })
    }

    /// Gives up a lock that the caller does not need any more. If the client has no other lock, the release is sent at once,
    /// because the process may end before the client's task runs.
    pub(crate) fn cancel(&self, state: &LockState) {
        /// The client's task uses the connections for a few microseconds at a time. On a busy machine, it can be interrupted
        /// meanwhile.
        const PATIENCE: Duration = Duration::from_millis(5);
        let last = self.with_core(|shared, now, wakers| {
            let lock = state.id();
            let is_open = shared.locks.remove(&lock).is_some();
            let is_new_loss = shared.update_lock(state, wakers, |it| {
                // the holder is told of a loss a little before the core reports it, and may drop its guard at once
                let cause = it.lost(now);
                it.end(LostCause::Released);
                cause
            });
            if is_new_loss {
                self.inbox.wake(wakers);
            }
            // the lock has left the table, so no event of the core reports its end; this includes a request that `close` has just
            // ended
            if is_open && state.read(|it| it.was_granted() || it.ended == Some(LostCause::Closed)) {
                shared.report_end(state, wakers);
            }
            shared.core.cancel(now, lock);
            self.outcomes.forget(state, wakers);
            shared.locks.is_empty()
        });
        let start = Monotonic::now();
        while last && self.send().is_none() && start.elapsed() < PATIENCE {
            thread::yield_now();
        }
    }

    /// Closes the client. The first call sets the time limit for the releases.
    pub(crate) fn close(&self, timeout: Duration) {
        self.with_core(|shared, now, wakers| {
            for state in shared.locks.values() {
                // an expired lock must end too, because the task may still pass on a renewal
                let end = |it: &mut LockProgress| it.end_at(now, LostCause::Closed);
                if state.progress.update(wakers, end) == LostCause::Expired {
                    // otherwise that renewal would make the core report the release as verified
                    shared.core.expire(now, state.id());
                }
                if !state.read(LockProgress::was_granted) {
                    self.outcomes.put(state, Outcome::Closed, wakers);
                }
            }
            shared.core.close(now, now + timeout);
        });
    }

    /// The client's task has ended: marks all locks as abandoned, and then reports the end. Only the first report counts.
    pub(crate) fn end(&self, report: Closed) {
        let mut wakers = Wakers::new();
        let mut shared = self.lock();
        let now = self.now();
        shared.ended = true;
        wakers.extend(self.inbox.set_waker(None));
        self.inbox.set_open(false);
        for submission in self.inbox.take(Vec::new()) {
            if let Submission::Acquire(_, state) = submission {
                shared.report_end(&state, &mut wakers);
                self.outcomes.put(&state, Outcome::Closed, &mut wakers);
            }
        }
        for state in mem::take(&mut shared.locks).into_values() {
            // the holder may have seen a loss that the task has not reported yet
            shared.update_lock(&state, &mut wakers, |it| it.lost(now));
            shared.report_end(&state, &mut wakers);
            state.end(LostCause::Abandoned, &mut wakers);
            self.outcomes.put(&state, Outcome::Closed, &mut wakers);
        }
        for (_, inspection) in shared.inspections.drain() {
            inspection.update(&mut wakers, |it| *it = Some(Err(RequestError::Closed)));
        }
        shared.readers.end(&mut wakers);
        let losses = mem::take(&mut shared.losses);
        drop(shared);
        // closes the sockets, even if there are still handles of the client
        self.connections().clear();
        self.relay.wake_all();
        wake(&mut wakers);
        log::losses(losses, &mut log::LineCounts::default(), now);
        self.changes
            .change(|it| it.closed = it.closed.or(Some(report)));
    }

    /// Writes the output of the core, as far as the sockets accept it without blocking. Returns true if nothing is left to
    /// write, and `None` if another thread uses the connections at the moment.
    ///
    /// The task does the same. A caller does it if its request is alone, or if the process may end before the task runs.
    fn send(&self) -> Option<bool> {
        let mut connections = try_locked(&self.connections)?;
        let mut shared = self.lock();
        let Some(waker) = self.inbox.waker() else {
            return Some(true);
        };
        // if a buffer is full, more bytes may wait in the core
        let mut has_taken_all = true;
        for connection in connections.iter_mut() {
            if let Some(conn) = connection.conn {
                has_taken_all &= connection.takes_output() || connection.is_sent();
                let sink = |bytes: &[u8]| Ok::<_, !>(connection.take_output(conn, bytes));
                let Ok(()) = shared.core.write(conn, sink);
            }
        }
        drop(shared);
        let mut cx = Context::from_waker(&waker);
        for connection in connections.iter_mut() {
            connection.send(&mut cx);
        }
        Some(has_taken_all && connections.iter().all(Transport::is_sent))
    }

    /// Passes only the releases in the inbox to the core, because the task ends. An acquisition would leave its key behind.
    pub(crate) fn start_last_releases(&self) {
        let mut shared = self.lock();
        for lock in self.inbox.take_releases() {
            _ = shared.core.release(self.now(), lock);
        }
    }

    /// Sends what it can at once. Then blocks the thread until everything is sent, or until the `deadline`.
    pub(crate) fn flush(&self, deadline: Monotonic) {
        block_until(deadline, || self.send() == Some(true));
    }

    pub(crate) fn connections(&self) -> MutexGuard<'_, Vec<Transport>> {
        locked(&self.connections)
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Shared> {
        locked(&self.shared)
    }

    /// Empties the inbox, calls `work` with the core and the current time, and then wakes the tasks that it has named.
    ///
    /// If there are no other requests to gather, the caller writes to the nodes itself, and the client's task sleeps until
    /// they answer. That saves a switch between threads.
    pub(crate) fn with_core<T>(
        &self,
        work: impl FnOnce(&mut Shared, Instant, &mut Wakers) -> T,
    ) -> T {
        let mut wakers = Wakers::new();
        let mut shared = self.lock();
        let now = self.now();
        self.empty_inbox(&mut shared, now, &mut wakers);
        let result = work(&mut shared, now, &mut wakers);
        let mut is_sent = true;
        if (shared.is_quiet || !shared.has_several_locks()) && shared.needs_task(now) {
            shared.is_quiet = false;
            drop(shared);
            // tasks must learn that a lock has ended before a node gets its release
            wake(&mut wakers);
            is_sent = self.send() == Some(true);
            shared = self.lock();
        }
        let wakes_task = !is_sent || shared.needs_task(now);
        if wakes_task {
            self.inbox.wake(&mut wakers);
        }
        // if the task runs soon anyway, it can also take the next requests
        if wakes_task || !shared.has_several_locks() {
            self.update_inbox(&shared, shared.is_quiet);
        }
        drop(shared);
        wake(&mut wakers);
        result
    }
}

impl Shared {
    /// Whether a guard of this client holds one of these keys, and the log has not said so lately. False if it has warned of too many keys.
    pub(crate) fn must_warn_of_own_lock(&mut self, now: Instant, keys: &Keys) -> bool {
        if self.warned.1 <= now {
            self.warned = (FxHashSet::default(), now + WARN_AGAIN);
        }
        let warned = &mut self.warned.0;
        warned.len() < MOST_WARNINGS && self.core.holds_any(keys) && warned.insert(keys.clone())
    }

    fn acquire(&mut self, now: Instant, request: AcquireRequest) -> Result<LockId, RequestError> {
        if self.ended {
            return Err(RequestError::Closed);
        }
        self.core.acquire(now, request)
    }

    /// Counts an event of a lock, and sends it to the readers of events.
    pub(crate) fn report(&mut self, keys: &Keys, event: LockEvent, wakers: &mut Wakers) {
        self.metrics.count(event);
        self.readers
            .send(wakers, || ClientEvent::Lock(keys.clone(), event));
    }

    /// Reports the end of a lock or a request, in place of an event of the core that will not be delivered.
    fn report_end(&mut self, state: &LockState, wakers: &mut Wakers) {
        let event = if state.read(LockProgress::was_granted) {
            LockEvent::Dropped
        } else {
            LockEvent::Failed
        };
        self.report(&state.keys, event, wakers);
    }

    /// Passes an event on to the tasks that wait for its lock. Returns the state of the lock.
    pub(crate) fn deliver(
        &mut self,
        now: Instant,
        event: &Event,
        outcomes: &Outcomes,
        wakers: &mut Wakers,
    ) -> Option<Arc<LockState>> {
        let none = NodeSet::EMPTY;
        let (lock, failed, outcome) = match event {
            Event::Acquired(it) => (it.lock, none, Some(Outcome::Granted(it.clone()))),
            Event::AcquireFailed(it) => (it.lock, none, Some(Outcome::Refused(it.clone()))),
            Event::ExtendFailed(it) => (it.lock, it.failed, None),
            Event::Extended(it) => (it.lock, none, None),
            Event::Lost(it) => (it.lock, none, None),
            Event::Released(it) => (
                it.lock,
                it.report.unknown,
                Some(Outcome::Released(*it, now)),
            ),
            Event::Inspected(found) => {
                if let Some(inspection) = self.inspections.remove(&found.user_data) {
                    inspection.update(wakers, |it| *it = Some(Ok(found.clone())));
                }
                return None;
            }
            Event::Closed(_) | Event::Node(_) => return None,
        };
        let state = if matches!(event, Event::AcquireFailed(_) | Event::Released(_)) {
            self.locks.remove(&lock)
        } else {
            self.locks.get(&lock).map(Arc::clone)
        }?;
        // The holder already knows that the lock has expired, so the core must stop renewing it. Otherwise a holder that keeps
        // its guard and asks for the lock again would wait for itself.
        let is_expired = |it: &LockProgress| it.ended == Some(LostCause::Expired);
        if matches!(event, Event::Extended(_)) && state.read(is_expired) {
            self.core.expire(now, lock);
        }
        let error = |node| Some((node, self.core.last_error(node)?.clone()));
        let errors = failed.iter().filter_map(error).collect();
        self.update_lock(&state, wakers, |it| {
            it.apply(now, event, errors);
            if let Event::Lost(lost) = event {
                // the holder may have called `release` after the end of its lease
                Some(lost.cause.into())
            } else {
                it.ended
            }
        });
        if let Some(outcome) = outcome {
            outcomes.put(&state, outcome, wakers);
        }
        Some(state)
    }

    /// Changes the state of a lock. `change` returns why the lock has ended, if it has. If that is a new loss, this reports it,
    /// keeps it for the log, and returns true.
    fn update_lock(
        &mut self,
        state: &LockState,
        wakers: &mut Wakers,
        change: impl FnOnce(&mut LockProgress) -> Option<LostCause>,
    ) -> bool {
        let loss = state.progress.update(wakers, |it| {
            let cause = change(it);
            it.first_loss(cause)
        });
        if let Some(cause) = loss {
            self.report(&state.keys, LockEvent::Lost(cause), wakers);
            self.losses.push((state.keys.clone(), cause));
        }
        loss.is_some()
    }

    /// Whether the caller must wake the task. It need not if the task's timer fires within a second, and no work is due earlier.
    fn needs_task(&self, now: Instant) -> bool {
        let due = self.core.poll_timeout().unwrap_or(Instant::NEVER);
        self.runs_at.is_none_or(|at| at <= now || due < at)
    }

    /// Without several locks, there are no requests to gather.
    fn has_several_locks(&self) -> bool {
        self.locks.len() > 1
    }

    /// Whether the client has a lock, waits for one, or releases one.
    pub(crate) fn is_busy(&self) -> bool {
        !self.locks.is_empty()
    }
}

impl fmt::Debug for ClientState {
    /// Shows only the nodes. The buffers of the core may contain a password, and there may be thousands of locks.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientState")
            .field("nodes", &self.names())
            .finish_non_exhaustive()
    }
}

/// The result of one call of [`ClientState::inspect`], once there is one.
pub(crate) type InspectResult = Option<Result<Inspected, RequestError>>;
