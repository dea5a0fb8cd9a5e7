#![doc = include_str!("../README.md")]
//!
//! Blocking wrappers for the clients, requests, guards and jobs of `quorlock-tokio`, and for semaphores.

use core::future::pending;
use core::ops::Deref;
use core::time::Duration;
use std::time::Instant;

use futures_lite::future::or;
// unlike that of `futures_lite`, this one also works in the destructor of a thread-local value
pub use pollster::block_on;
pub use quorlock_tokio::*;

/// A client for one group of lock nodes. It is created [from](From) the client that [`builder`] builds. It is cheap to clone, and
/// all clones are the same client.
///
/// A client on a runtime of yours works too, but do not call it from a thread of that runtime: the call could wait without end.
/// While that runtime is blocked, time limits and the notice of a loss are late.
#[derive(Clone, Debug)]
pub struct BlockingClient(quorlock_tokio::Client);

impl From<quorlock_tokio::Client> for BlockingClient {
    fn from(client: quorlock_tokio::Client) -> Self {
        Self(client)
    }
}

impl Deref for BlockingClient {
    type Target = quorlock_tokio::Client;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl BlockingClient {
    /// Starts a request for the lock `key`.
    pub fn lock(&self, key: impl AsRef<[u8]>) -> BlockingRequest {
        BlockingRequest(self.0.lock(key))
    }

    /// Starts a request for one lock on all of `keys`. The nodes grant all keys or none.
    pub fn lock_all<I>(&self, keys: I) -> BlockingRequest
    where
        I: IntoIterator,
        I::Item: AsRef<[u8]>,
    {
        BlockingRequest(self.0.lock_all(keys))
    }

    /// Returns the holder of the lock `key`. It does not acquire the lock. A new client waits only 500 ms for its connections. To
    /// wait longer, call [`ready`](Self::ready) first.
    ///
    /// # Errors
    /// The key is not valid for a lock, the client is closed, or too many inspections are pending.
    pub fn inspect(&self, key: impl AsRef<[u8]>) -> Result<LockStatus, RequestError> {
        block_on(self.0.inspect(key))
    }

    /// Takes a lock away from its holder. The holder notices this at its next renewal. Returns the state of the lock afterwards.
    /// `Ok` does not mean that the lock is free. If the nodes are distant, call [`ready`](Self::ready) first.
    ///
    /// If keys without a quorum block the lock, this first waits for up to 5 s; see [`Client::unlock`](quorlock_tokio::Client::unlock).
    ///
    /// # Errors
    /// The key is not valid for a lock, the client is closed, or too many inspections or releases are pending.
    pub fn unlock(&self, key: impl AsRef<[u8]>) -> Result<LockStatus, RequestError> {
        block_on(self.0.unlock(key))
    }

    /// Takes over a lock that another process has [detached](BlockingGuard::detach), with a new fencing token. At most one
    /// process gets it.
    ///
    /// # Errors
    /// [`AcquireError::Contended`] if the ticket was used, the lease has ended, or another call is adopting the ticket. After other
    /// errors, the ticket may still be valid; see [`Client::adopt`].
    pub fn adopt(&self, ticket: &Ticket) -> Result<BlockingGuard, AcquireError> {
        block_on(self.0.adopt(ticket)).map(BlockingGuard)
    }

    /// A job that runs once, although several hosts start it, as cron does on each of them. Call [`every`](BlockingJob::every)
    /// or [`at_least`](BlockingJob::at_least): without them, all hosts run the job, one after the other.
    pub fn job(&self, name: impl AsRef<[u8]>) -> BlockingJob {
        BlockingJob(self.0.job(name))
    }

    /// A lock that up to `permits` callers can hold at the same time. All of them must use the same number. Zero counts as
    /// one, and more than 65,536 count as 65,536.
    #[must_use]
    pub fn semaphore(&self, name: &str, permits: u32) -> BlockingSemaphore {
        BlockingSemaphore(quorlock_groups::Semaphore::new(&self.0, name, permits))
    }

    /// Waits until this host leads under this name, and then calls `work`. When `work` returns, the next host leads. If the host
    /// loses the lead, `work` still runs to its end: it should check [`is_held`](quorlock_tokio::Guard::is_held), and return if
    /// that is false. After a loss, this method drops the result, and calls `work` again when this host leads again.
    ///
    /// # Errors
    /// The client is closed or has too many locks, the servers refuse it permanently, or the name is not valid for a lock.
    pub fn lead<T>(
        &self,
        name: impl AsRef<[u8]>,
        mut work: impl FnMut(&BlockingGuard) -> T,
    ) -> Result<T, AcquireError> {
        loop {
            let guard = match self.lock(&name).acquire() {
                Err(AcquireError::Expired { .. }) => continue,
                acquired => acquired?,
            };
            let led = guard.run(&mut work);
            // Ignore a loss that only the release shows. Otherwise a leader whose work is done would wait for the lead again.
            guard.release();
            if let Ok(done) = led {
                return Ok(done);
            }
        }
    }

    /// Waits up to `within` until enough nodes vote to grant a lock; in a cluster, until all primaries vote. Returns all nodes.
    ///
    /// # Errors
    /// Too few nodes vote. This returns early if waiting can't help.
    pub fn ready(&self, within: Duration) -> Result<Vec<NodeStatus>, NotReady> {
        block_on(self.0.ready(within))
    }

    /// Closes the client and releases all locks. Slow nodes have up to `timeout` to confirm the releases.
    #[expect(
        clippy::must_use_candidate,
        reason = "most programs that close it end then"
    )]
    pub fn close(&self, timeout: Duration) -> CloseReport {
        block_on(self.0.close(timeout))
    }
}

/// A request for a lock; see [`BlockingClient::lock`].
#[derive(Clone, Debug)]
#[must_use = "nothing is asked for before one of the acquire methods is called"]
pub struct BlockingRequest(quorlock_tokio::Request);

impl BlockingRequest {
    /// Sets the length of the lease (default 10 s, or `max_ttl` if that is shorter). Acquiring fails if it is longer than
    /// `max_ttl`. If this process dies, the lock is free after this time.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self(self.0.ttl(ttl))
    }

    /// Tries the lock without waiting for another owner. The client may ask the nodes more than once.
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub fn try_acquire(self) -> Result<BlockingGuard, AcquireError> {
        block_on(self.0.try_acquire()).map(BlockingGuard)
    }

    /// Tries for up to `patience`.
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub fn acquire_within(self, patience: Duration) -> Result<BlockingGuard, AcquireError> {
        block_on(self.0.acquire_within(patience)).map(BlockingGuard)
    }

    /// Waits until the lock is granted, however long that takes.
    ///
    /// # Errors
    /// See [`AcquireError`]. After [`Expired`](AcquireError::Expired), a new request may succeed.
    pub fn acquire(self) -> Result<BlockingGuard, AcquireError> {
        block_on(self.0.acquire()).map(BlockingGuard)
    }

    /// Acquires the lock, calls `work`, and releases the lock. Waits for the nodes as [`BlockingGuard::release`] does, so the
    /// program may exit right afterwards.
    ///
    /// # Errors
    /// The lock was not acquired, or it was lost before the release.
    pub fn run<T>(self, work: impl FnOnce(&BlockingGuard) -> T) -> Result<T, RunError> {
        let guard = self.acquire()?;
        let done = guard.run(work);
        let lost = guard.release().lost;
        Ok(lost.map_or(done, Err)?)
    }
}

/// A lock that was granted. It is renewed until you release or drop the guard.
#[derive(Debug)]
#[must_use = "dropping the guard gives the lock back"]
pub struct BlockingGuard(quorlock_tokio::Guard);

impl Deref for BlockingGuard {
    type Target = quorlock_tokio::Guard;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl BlockingGuard {
    /// Releases the lock. Returns whether it was held until now, and the answer of each node.
    #[expect(
        clippy::must_use_candidate,
        reason = "most callers only want the lock to be free"
    )]
    pub fn release(self) -> Release {
        block_on(self.0.release())
    }

    /// Calls `work`, and then returns an error if the lock was lost before the end. If the lock is already lost, the work does
    /// not start. A later loss does not stop the work: it should check [`is_held`](quorlock_tokio::Guard::is_held).
    ///
    /// # Errors
    /// [`Lost`]: another client may have held the lock before the work was done.
    pub fn run<T>(&self, work: impl FnOnce(&Self) -> T) -> Result<T, Lost> {
        if let Some(lost) = self.lost_within(Duration::ZERO) {
            return Err(lost);
        }
        let done = work(self);
        self.lost_within(Duration::ZERO).map_or(Ok(done), Err)
    }

    /// Leaves the lock to another process, which [adopts](BlockingClient::adopt) it with this ticket. If no process does, the
    /// lock ends with its lease.
    ///
    /// # Errors
    /// The lock is lost, or it has several keys.
    pub fn detach(self) -> Result<Ticket, DetachError> {
        self.0.detach()
    }

    /// Renews the lease for `ttl` from now, but never shortens it. Automatic renewals use the same length from now on. Returns
    /// the new end of validity. If several calls overlap, only the `ttl` of the last one counts.
    ///
    /// # Errors
    /// Too few nodes have renewed the lease, the lock is lost, or `ttl` is not valid.
    pub fn extend(&self, ttl: Duration) -> Result<Instant, ExtendError> {
        block_on(self.0.extend(ttl))
    }

    /// Sleeps for `span`, or until the lock is lost. Returns `None` if it is still held.
    #[must_use]
    pub fn lost_within(&self, span: Duration) -> Option<Lost> {
        let lost = async { Some(self.0.lost().await) };
        let client = self.0.client();
        let slept = async {
            match client.runtime().now().checked_add(span) {
                Some(until) => client.runtime().timer(until).await,
                None => pending().await,
            }
            None
        };
        block_on(or(lost, slept))
    }
}

/// A job that several hosts start at the same times, and that only one of them runs; see [`BlockingClient::job`].
#[derive(Clone, Debug)]
#[must_use = "nothing runs before `run` is called"]
pub struct BlockingJob(quorlock_tokio::Job);

impl BlockingJob {
    /// Sets the interval at which all hosts start the job. Their clocks may differ by a little less than half of it, and the job
    /// must take less than half of it. The interval can be at most 99 days.
    pub fn every(self, interval: Duration) -> Self {
        Self(self.0.every(interval))
    }

    /// Hosts skip the job if a successful run started less than `span` ago, or ended less than a quarter of `span`
    /// ago. A failed run may be repeated at once. Use this for hosts that try more often than the job should run.
    pub fn at_least(self, span: Duration) -> Self {
        Self(self.0.at_least(span))
    }

    /// Sets the lease of the lock; see [`BlockingRequest::ttl`].
    pub fn ttl(self, ttl: Duration) -> Self {
        Self(self.0.ttl(ttl))
    }

    /// Runs the job here, unless another host has already done so. If another host is running it, this waits for the end.
    ///
    /// # Errors
    /// The request is not valid, the client is closed or has too many locks, or the nodes refuse the lock permanently. Or the lock
    /// was lost before the work was done: then the next host tries.
    /// [`AcquireError::MayBeDone`] if another host may have done the job, and this host could not check that in time.
    pub fn run<T, E>(
        self,
        work: impl FnOnce(&BlockingGuard) -> Result<T, E>,
    ) -> Result<JobRun<T, E>, RunError> {
        let guard = match block_on(self.0.acquire_within(Duration::MAX))? {
            JobTurn::DoneElsewhere(again) => return Ok(JobRun::DoneElsewhere(again)),
            JobTurn::Mine(guard) => BlockingGuard(guard),
        };
        let began = guard.client().now();
        let result = guard.run(work)?;
        Ok(block_on(self.0.end(guard.0, began, result))?)
    }
}

/// A lock that several callers can hold at the same time; see [`BlockingClient::semaphore`].
#[derive(Clone, Debug)]
pub struct BlockingSemaphore(quorlock_groups::Semaphore);

impl BlockingSemaphore {
    /// Sets the lease of a permit; see [`BlockingRequest::ttl`].
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self(self.0.ttl(ttl))
    }

    /// Waits for a permit.
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub fn acquire(&self) -> Result<BlockingGuard, AcquireError> {
        self.acquire_within(Duration::MAX)
    }

    /// Waits up to `patience` for a permit. With `Duration::ZERO`, asks for each permit at most once.
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub fn acquire_within(&self, patience: Duration) -> Result<BlockingGuard, AcquireError> {
        block_on(self.0.acquire_within(patience)).map(BlockingGuard)
    }
}
