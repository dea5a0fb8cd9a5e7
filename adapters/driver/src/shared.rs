//! The state that the handles, the guards and the task of one client share.
//!
//! One mutex protects the core and the table of locks. It is held only while the core works: no system call, no foreign code
//! and no waker runs under it. Another mutex protects the connections; only reads and writes that never block run under it.
//! Code that needs both takes the mutex of the connections first.

use core::convert::Infallible;
use core::fmt;
use core::task::{Context, Waker};
use core::time::Duration;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Instant as Monotonic;

use bytes::Bytes;
use quorlock_core::{
    AcquireRequest, CoreClient, Event, ExtendRequestError, Instant, Keys, LockId, NodeId, NodeSet,
    RequestError, ServerError, Ttl, UnknownLock, Wait,
    event::{AcquireFailed, Acquired, Closed, ExtendFailed, Inspected, Released},
};
use rustc_hash::FxHashMap;

use crate::clock::CoreClock;
use crate::connection::Transport;
use crate::error::LostCause;
use crate::login::Provider;
use crate::metrics::Metrics;
use crate::relay::Relay;
use crate::runtime::Runtime;
use crate::tls::Tls;
use crate::watched::{Wakers, Watched, wake};

/// How long the task waits for confirmed releases after the last handle was dropped.
const FLUSH: Duration = Duration::from_secs(2);

/// How long the drop of the last handle may block until the releases are sent.
const SEND: Duration = Duration::from_millis(50);

/// The names of all nodes of a client, in the order of their configuration.
pub(crate) type AllNames = Arc<[String]>;

/// Counts the changes of nodes. `ended` means that the client's task has ended.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NodeChanges {
    pub(crate) count: u64,
    pub(crate) ended: bool,
}

/// Clients, guards and pending acquisitions share this. Dropping the last one closes the client.
#[derive(Debug)]
pub(crate) struct Handle {
    pub(crate) state: Arc<ClientState>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.state.close(FLUSH);
        self.state.flush(SEND);
    }
}

pub(crate) struct ClientState {
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) clock: CoreClock,
    pub(crate) votes_needed: usize,
    /// The number of nodes that vote on a key.
    pub(crate) voters: usize,
    /// The nodes belong to a Redis Cluster, so their number may change.
    pub(crate) is_cluster: bool,
    /// The TLS settings for the nodes of the cluster; `None` for connections without TLS.
    pub(crate) cluster_tls: Option<Tls>,
    /// Returns the credentials for each connection.
    pub(crate) provider: Option<Provider>,
    names: Mutex<AllNames>,
    pub(crate) relay: Relay,
    /// How long before the end of validity a holder is told that its lock is lost.
    pub(crate) lost_notice: Duration,
    pub(crate) max_ttl: Duration,
    /// Set when the client is closed or its task has ended.
    pub(crate) closed: Arc<Watched<Option<Closed>>>,
    pub(crate) node_changes: Arc<Watched<NodeChanges>>,
    /// In the order of the core's nodes.
    connections: Mutex<Vec<Transport>>,
    shared: Mutex<Shared>,
}

/// The state that the mutex of the core protects.
pub(crate) struct Shared {
    pub(crate) core: CoreClient,
    pub(crate) metrics: Metrics,
    /// All locks that have not ended.
    locks: FxHashMap<LockId, Arc<LockState>>,
    /// All calls of [`inspect`](ClientState::inspect) without a result, by their numbers.
    inspections: FxHashMap<u64, Arc<Watched<InspectResult>>>,
    /// The number of the last call of `inspect`.
    inspected: u64,
    waker: Option<Waker>,
    /// The task was woken, and has not looked for work yet.
    woken: bool,
    /// The task runs at this time even if nothing wakes it. `None` if it may sleep for more than a second. So a suspend of
    /// the machine delays it by a second at most.
    pub(crate) runs_at: Option<Instant>,
    /// The next request will probably come alone, because the last results were for few callers. That request clears this.
    pub(crate) is_quiet: bool,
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
        let config = core.config();
        let is_cluster = config.cluster.is_some();
        Self {
            runtime,
            clock,
            votes_needed,
            voters: if is_cluster { 1 } else { config.nodes.len() },
            is_cluster,
            cluster_tls: None,
            provider: None,
            relay: Relay::default(),
            names: Mutex::new(names_of(&core)),
            lost_notice: config.timing.lost_notice,
            max_ttl: config.max_ttl.as_duration(),
            closed: Arc::new(Watched::new(None)),
            node_changes: Arc::default(),
            connections: Mutex::new(connections),
            shared: Mutex::new(Shared {
                core,
                metrics: Metrics::default(),
                locks: FxHashMap::default(),
                inspections: FxHashMap::default(),
                inspected: 0,
                waker: None,
                woken: false,
                runs_at: None,
                is_quiet: true,
                ended: false,
            }),
        }
    }

    pub(crate) fn now(&self) -> Instant {
        self.clock.now(&*self.runtime)
    }

    pub(crate) fn names(&self) -> AllNames {
        let names = self.names.lock();
        Arc::clone(&names.unwrap_or_else(PoisonError::into_inner))
    }

    /// Updates the names after the nodes of the cluster have changed.
    pub(crate) fn learn_names(&self, core: &CoreClient) {
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        *names = names_of(core);
    }

    /// Starts an acquisition. The result arrives in the [`LockState`]. Also returns the current time, and whether another
    /// guard of this client may hold the lock.
    pub(crate) fn acquire(
        &self,
        mut request: AcquireRequest,
        wait: impl FnOnce(Instant) -> Wait,
    ) -> Result<(LockId, Arc<LockState>, Instant, bool), RequestError> {
        let state = Arc::new(LockState::new(request.keys.clone(), request.ttl));
        self.with_core(|shared, now, _| {
            if shared.ended {
                return Err(RequestError::Closed);
            }
            request.wait = wait(now);
            let has_several_keys = request.keys.are_several();
            let lock = shared.core.acquire(now, request)?;
            shared.locks.insert(lock, Arc::clone(&state));
            // a lock of several keys waits in no queue
            let may_be_held_here = has_several_keys || shared.core.is_queued(lock);
            Ok((lock, state, now, may_be_held_here))
        })
    }

    /// Starts a renewal and returns its number. The renewal has ended when [`LockProgress::decided`] reaches this number.
    pub(crate) fn extend(
        &self,
        lock: LockId,
        state: &LockState,
        ttl: Ttl,
    ) -> Result<usize, ExtendRequestError> {
        self.with_core(|shared, now, wakers| {
            if shared.ended {
                return Err(UnknownLock.into());
            }
            let earlier = shared.core.extend(now, lock, ttl)?;
            state.progress.update(wakers, |progress| progress.ttl = ttl);
            Ok(state.read(|progress| progress.decided) + earlier + 1)
        })
    }

    /// Asks the nodes who has a lock.
    pub(crate) fn inspect(&self, key: Bytes) -> Result<Arc<Watched<InspectResult>>, RequestError> {
        self.with_core(|shared, now, _| {
            if shared.ended {
                return Err(RequestError::Closed);
            }
            shared.inspected += 1;
            let number = shared.inspected;
            shared.core.inspect(now, key, number)?;
            let inspection = Arc::new(Watched::new(None));
            shared.inspections.insert(number, Arc::clone(&inspection));
            Ok(inspection)
        })
    }

    /// Gives up a lock that the caller does not need any more. If the client has no other lock, the release is sent at once,
    /// because the process may end before the client's task runs.
    pub(crate) fn cancel(&self, lock: LockId, state: &LockState) {
        /// The client's task uses the connections for a few microseconds at a time. On a busy machine, it can be interrupted
        /// meanwhile.
        const PATIENCE: Duration = Duration::from_millis(5);
        let last = self.with_core(|shared, now, wakers| {
            shared.locks.remove(&lock);
            state.end(LostCause::Released, wakers);
            shared.core.cancel(now, lock);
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
            shared.core.close(now, now + timeout);
            for state in shared.locks.values() {
                let is_open = |progress: &LockProgress| {
                    progress.lost(now).is_none() || matches!(progress.phase, Phase::Waiting)
                };
                if state.read(is_open) {
                    state.end(LostCause::Closed, wakers);
                }
            }
        });
    }

    /// Marks all locks as abandoned, because the client's task has ended.
    pub(crate) fn end(&self) {
        let mut wakers = Wakers::new();
        let mut shared = self.lock();
        shared.ended = true;
        wakers.extend(shared.waker.take());
        for (_, state) in shared.locks.drain() {
            state.abandon(&mut wakers);
        }
        for (_, inspection) in shared.inspections.drain() {
            inspection.update(&mut wakers, |it| *it = Some(Err(RequestError::Closed)));
        }
        drop(shared);
        // closes the sockets, even if there are still handles of the client
        self.connections().clear();
        self.relay.wake_all();
        wake(&mut wakers);
        self.node_changes.change(|changes| changes.ended = true);
        let unconfirmed = NodeSet::first(self.names().len());
        self.set_closed(Closed { unconfirmed });
    }

    /// Reports that the client is closed. Only the first report counts.
    pub(crate) fn set_closed(&self, report: Closed) {
        self.closed.change(|closed| {
            closed.get_or_insert(report);
        });
    }

    /// Stores the waker of the client's task. The task must call this before it looks for work.
    pub(crate) fn store_waker(&self, waker: Waker) {
        let mut shared = self.lock();
        shared.woken = false;
        let known = shared.waker.replace(waker);
        drop(shared);
        // dropped after the mutex is released, because dropping a waker may run foreign code
        drop(known);
    }

    /// Writes the output of the core, as far as the sockets accept it without blocking. Returns true if nothing is left to
    /// write, and `None` if another thread uses the connections at the moment.
    ///
    /// The task does the same. A caller does it if its request is alone, or if the process may end before the task runs.
    fn send(&self) -> Option<bool> {
        let mut connections = self.connections.try_lock().ok()?;
        let mut shared = self.lock();
        let Some(waker) = shared.waker.clone() else {
            return Some(true);
        };
        // if a buffer is full, more bytes may wait in the core
        let mut has_taken_all = true;
        for connection in connections.iter_mut() {
            if let Some(conn) = connection.conn {
                has_taken_all &= connection.takes_output() || connection.is_sent();
                let sink = |bytes: &[u8]| Ok::<_, Infallible>(connection.take_output(conn, bytes));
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

    /// Blocks the thread until everything is sent, but not longer than `patience`.
    pub(crate) fn flush(&self, patience: Duration) {
        const PAUSE: Duration = Duration::from_micros(100);
        let start = Monotonic::now();
        while self.send() != Some(true) && start.elapsed() < patience {
            thread::sleep(PAUSE);
        }
    }

    pub(crate) fn connections(&self) -> MutexGuard<'_, Vec<Transport>> {
        self.connections
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Shared> {
        // The lints forbid everything that could panic under the mutex, except a failed allocation. Even then, the core can
        // end all locks by its timers.
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `work` with the core and the current time, and then wakes the tasks that it has named.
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
        let result = work(&mut shared, now, &mut wakers);
        let mut is_sent = true;
        if (shared.is_quiet || shared.locks.len() <= 1) && shared.needs_task(now) {
            shared.is_quiet = false;
            drop(shared);
            is_sent = self.send() == Some(true);
            shared = self.lock();
        }
        if !shared.woken && (!is_sent || shared.needs_task(now)) {
            shared.woken = true;
            wakers.extend(shared.waker.clone());
        }
        drop(shared);
        wake(&mut wakers);
        result
    }
}

impl Shared {
    /// Counts an event, and passes it on to the tasks that wait for its lock. Returns the state of the lock, for the log.
    pub(crate) fn deliver(&mut self, event: &Event, wakers: &mut Wakers) -> Option<Arc<LockState>> {
        self.metrics.count(event);
        let none = NodeSet::EMPTY;
        let (lock, is_last, failed) = match event {
            Event::Acquired(acquired) => (acquired.lock, false, none),
            Event::AcquireFailed(failed) => (failed.lock, true, none),
            Event::ExtendFailed(failed) => (failed.lock, false, failed.failed),
            Event::Extended(extended) => (extended.lock, false, none),
            Event::Lost(lost) => (lost.lock, false, none),
            Event::Released(released) => (released.lock, true, released.report.unknown),
            Event::Inspected(found) => {
                if let Some(inspection) = self.inspections.remove(&found.user_data) {
                    inspection.update(wakers, |it| *it = Some(Ok(found.clone())));
                }
                return None;
            }
            Event::Closed(_) | Event::Node(_) => return None,
        };
        let state = if is_last {
            self.locks.remove(&lock)
        } else {
            self.locks.get(&lock).map(Arc::clone)
        }?;
        let error = |node| Some((node, self.core.last_error(node)?.clone()));
        let errors = failed.iter().filter_map(error).collect();
        state.deliver(event, errors, wakers);
        Some(state)
    }

    /// Whether the task may run too late by itself: the core has work that is due earlier, or the task may sleep for long.
    fn needs_task(&self, now: Instant) -> bool {
        let due = self.core.poll_timeout().unwrap_or(Instant::NEVER);
        self.runs_at.is_none_or(|at| at <= now || due < at)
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

/// The names of all nodes, in the order of their ids.
fn names_of(core: &CoreClient) -> AllNames {
    let nodes = (0..).map_while(NodeId::new);
    let names = nodes.map_while(|node| core.name(node).map(str::to_owned));
    names.collect()
}

/// The result of one call of [`ClientState::inspect`], once there is one.
pub(crate) type InspectResult = Option<Result<Inspected, RequestError>>;

/// One lock from its request to its release, shared by the client's task and the tasks that use the lock.
#[derive(Debug)]
pub(crate) struct LockState {
    pub(crate) keys: Keys,
    pub(crate) progress: Watched<LockProgress>,
}

/// What the client knows about a lock.
#[derive(Debug)]
pub(crate) struct LockProgress {
    pub(crate) phase: Phase,
    /// The end of validity; not set before the lock is granted.
    pub(crate) valid_until: Instant,
    /// The length of the lease that was last requested.
    pub(crate) ttl: Ttl,
    /// The number of renewals that succeeded.
    pub(crate) extended: u64,
    /// The number of renewals that succeeded or failed.
    pub(crate) decided: usize,
    /// The failure of the last renewal, if it failed.
    pub(crate) failure: Option<Box<ExtendFailed>>,
    /// The error replies of servers to that renewal, or to the release.
    pub(crate) errors: Box<[(NodeId, ServerError)]>,
    /// The client's task has ended, so this state will not change any more.
    pub(crate) abandoned: bool,
}

#[derive(Debug)]
pub(crate) enum Phase {
    Held(Acquired),
    /// The lock has ended for this reason, perhaps before it was granted. The result of its release follows.
    Lost(LostCause, Option<Released>),
    Refused(AcquireFailed),
    /// The client asks the nodes for the lock.
    Waiting,
}

impl LockState {
    fn new(keys: Keys, ttl: Ttl) -> Self {
        let progress = Watched::new(LockProgress {
            phase: Phase::Waiting,
            valid_until: Instant::ORIGIN,
            ttl,
            extended: 0,
            decided: 0,
            failure: None,
            errors: Box::default(),
            abandoned: false,
        });
        Self { keys, progress }
    }

    pub(crate) fn read<T>(&self, look: impl FnOnce(&LockProgress) -> T) -> T {
        self.progress.read(look)
    }

    /// Updates the state after an event of this lock. `errors` are the replies of the servers that caused the event.
    pub(crate) fn deliver(
        &self,
        event: &Event,
        errors: Box<[(NodeId, ServerError)]>,
        wakers: &mut Wakers,
    ) {
        self.progress.update(wakers, |progress| match event {
            // the client may have been closed since
            Event::Acquired(acquired) if matches!(progress.phase, Phase::Waiting) => {
                progress.valid_until = acquired.valid_until;
                progress.phase = Phase::Held(acquired.clone());
            }
            Event::AcquireFailed(failed) => progress.phase = Phase::Refused(failed.clone()),
            Event::Extended(extended) => {
                progress.valid_until = extended.valid_until;
                progress.extended += 1;
                progress.decided += 1;
                progress.failure = None;
            }
            Event::ExtendFailed(failed) => {
                progress.decided += 1;
                progress.failure = Some(Box::new(failed.clone()));
                progress.errors = errors;
            }
            Event::Lost(lost) => progress.end(lost.cause.into()),
            Event::Released(released) => {
                progress.errors = errors;
                progress.end(LostCause::Released);
                if let Phase::Lost(_, result) = &mut progress.phase {
                    *result = Some(*released);
                }
            }
            Event::Acquired(_) | Event::Closed(_) | Event::Inspected(_) | Event::Node(_) => {}
        });
    }

    /// Ends the lock because the client's task has ended.
    pub(crate) fn abandon(&self, wakers: &mut Wakers) {
        self.progress.update(wakers, |progress| {
            progress.abandoned = true;
            progress.end(LostCause::Abandoned);
        });
    }

    /// Ends the lock for a reason that the core does not know.
    pub(crate) fn end(&self, cause: LostCause, wakers: &mut Wakers) {
        self.progress.update(wakers, |progress| progress.end(cause));
    }
}

impl LockProgress {
    /// Ends the lock. Only the first cause counts.
    fn end(&mut self, cause: LostCause) {
        if matches!(self.phase, Phase::Held(_) | Phase::Waiting) {
            self.phase = Phase::Lost(cause, None);
        }
    }

    /// Why the lock is not held at `now`, or `None` while it is.
    pub(crate) fn lost(&self, now: Instant) -> Option<LostCause> {
        match self.phase {
            Phase::Held(_) if now < self.valid_until => None,
            Phase::Held(_) => Some(LostCause::Expired),
            Phase::Lost(cause, _) => Some(cause),
            // a lock without a guard
            Phase::Refused(_) | Phase::Waiting => Some(LostCause::Released),
        }
    }
}
