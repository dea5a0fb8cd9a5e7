//! Work for one of many hosts: jobs that run once, and leaders.

use core::future::Future;
use core::pin::pin;
use core::time::Duration;
use std::time::Instant as Monotonic;

use futures_util::future::select;
use quorlock_core::commands::RunId;
use quorlock_core::event::{Holder, Verdict};
use quorlock_core::{
    CommandError, FencingToken, InspectFor, Instant, Keys, NodeId, Problem, Replication,
    RequestError, StoredLock, Ttl, TtlError,
};

use crate::client::{Client, LockStatus};
use crate::error::{AcquireError, Lost, Refusal, RunError};
use crate::guard::{Guard, LostFuture, Release};
use crate::log;
use crate::nodes::named;
use crate::request::{Request, invalid};
use crate::runtime::{Runtime, within};

/// The longest pause between two checks of a job that another host runs. Without replicas, it also limits the time of one check,
/// and of the first try for the lock.
const PATIENCE: Duration = Duration::from_secs(1);

/// How long after the end of its job a host tries to read the mark.
const OUTAGE: Duration = Duration::from_secs(10);

/// The pause between two tries to read that mark.
const PAUSE: Duration = Duration::from_millis(100);

/// If the first try for the lock gets no result, a second try lasts this long. Its error names the nodes that have not answered.
const SECOND_TRY: Duration = Duration::from_millis(100);

/// A mark that is written late lasts up to this long, even beyond its planned end; see [`Guard::finish`].
const LATE_MARK: Duration = Duration::from_secs(2);

/// A job that several hosts start at the same times, and that only one of them runs; see [`Client::job`].
#[derive(Clone, Debug)]
#[must_use = "nothing runs before `run` is awaited"]
pub struct Job {
    request: Request,
    done_for: Duration,
    /// Set by [`every`](Self::every): `done_for` counts from the request for the lock, not from the start of the work.
    is_scheduled: bool,
    while_running: Duration,
}

/// The result of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobRun<T, E> {
    /// It ran here and succeeded.
    Done(T),
    /// This or another host has done it already. The job may run again after this time.
    DoneElsewhere(Duration),
    /// It ran here and succeeded, but this host can't confirm that a quorum got the mark while the lock was held. So another host
    /// may run it again, or may have done so already.
    DoneUnmarked(T),
    /// It ran here and failed. Another host may try it again.
    Failed(E),
}

/// The time during which a host leads; see [`Client::lead`].
#[derive(Debug)]
pub struct Term {
    /// A number that rises with each leader. Send it with each write, so that a database can refuse the writes of a former
    /// leader. `None` with [`Fencing::Off`](crate::Fencing).
    pub token: Option<FencingToken>,
    /// Ready when another host may lead. The work is dropped at that time; use this for other tasks that belong to it.
    pub lost: LostFuture,
}

impl Client {
    /// Waits until this host leads under this name, and then runs `work`. If the host loses the lead, `work` is dropped. It
    /// starts again when this host leads again. When `work` ends, this returns its result, and the next host leads. But if the
    /// client has noticed a loss by then, this drops the result, and runs `work` again later.
    ///
    /// Poll this future until it ends, or drop it. Otherwise this host may keep the lead without doing the work.
    ///
    /// ```no_run
    /// # use quorlock_driver::{AcquireError, Client};
    /// # async fn schedule(client: &Client) -> Result<(), AcquireError> {
    /// client.lead("scheduler", |term| async move {
    ///     println!("leading with token {:?}", term.token);
    ///     std::future::pending().await // until another host leads
    /// }).await
    /// # }
    /// ```
    ///
    /// If the leader dies, the next host leads after the end of the lease, which is 10 s by default. [`inspect`](Self::inspect)
    /// shows the leader. If `work` ends before the client notices that its key was deleted, this returns the result, and no error.
    ///
    /// # Errors
    /// The client is closed or has too many locks, the servers refuse it permanently, or the name is not valid for a lock.
    pub async fn lead<F, W>(
        &self,
        name: impl AsRef<[u8]>,
        mut work: F,
    ) -> Result<W::Output, AcquireError>
    where
        F: FnMut(Term) -> W,
        W: Future,
    {
        let request = self.lock(name);
        loop {
            let guard = match request.clone().acquire().await {
                Ok(guard) => guard,
                // the lease ended before this task ran
                Err(AcquireError::Expired { .. }) => continue,
                Err(error) => return Err(error),
            };
            let (token, lost) = (guard.token(), guard.lost());
            let led = guard.run(work(Term { token, lost })).await;
            guard.release().await;
            if let Ok(output) = led {
                return Ok(output);
            }
        }
    }

    /// A job that runs once, although several hosts start it, as cron does on each of them.
    ///
    /// The first host runs the job under the lock `name`. When the job has succeeded, the nodes mark it as done under the same
    /// name, so that later hosts do not run it. If the job has failed or the lock was lost, the next host tries it, unless it
    /// [may have missed the mark](AcquireError::MayBeDone).
    ///
    /// Call [`every`](Job::every) or [`at_least`](Job::at_least). Only the last such call counts. Without one, there is no mark,
    /// and all hosts run the job, one after the other.
    ///
    /// ```no_run
    /// use std::io;
    /// use std::time::Duration;
    /// use quorlock_driver::{Client, JobRun};
    ///
    /// # async fn nightly(client: &Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let job = client.job("nightly-report").every(Duration::from_secs(24 * 3600));
    /// match job.run(async { Ok::<_, io::Error>(()) }).await? {
    ///     JobRun::Done(()) => println!("done"),
    ///     JobRun::DoneElsewhere(again) => println!("done by another host, again in {again:?}"),
    ///     JobRun::DoneUnmarked(()) => println!("done, but another host may do it again"),
    ///     JobRun::Failed(error) => return Err(error.into()),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The job runs at most once each time, as long as a majority of the nodes has the mark. A node does not have it if it was
    /// down at the end of the job, or too slow for a client with very many pending releases, or if it has lost its keys since.
    pub fn job(&self, name: impl AsRef<[u8]>) -> Job {
        Job::new(self.lock(name))
    }
}

/// Which host runs a job.
#[derive(Debug)]
#[must_use = "dropping the guard lets the next host try"]
pub enum JobTurn {
    /// This or another host has done it already. The job may run again after this time.
    DoneElsewhere(Duration),
    /// This host. Run the job, and then call [`Job::end`].
    Mine(Guard),
}

impl Job {
    /// A job under the lock of this request; see [`Client::job`].
    pub const fn new(request: Request) -> Self {
        Self {
            request,
            done_for: Duration::ZERO,
            is_scheduled: false,
            while_running: Duration::ZERO,
        }
    }

    /// Sets the interval at which all hosts start the job. Their clocks may differ by a little less than half of it, and the job
    /// must take less than half of it. The mark lasts for half of the interval from the request for the lock, and for at least an
    /// eighth of the interval from the end of the work. A host skips the run if its first try for the lock takes almost half of
    /// the interval. That includes the time to connect, and to wait for replicas. A host that has waited that long also skips the
    /// run if the server has restarted or was replaced meanwhile.
    ///
    /// The interval can be at most 99 days, because the mark lasts for half of it, and at most for [`Ttl::MAX`].
    pub fn every(mut self, interval: Duration) -> Self {
        (self.done_for, self.is_scheduled) = (interval / 2, true);
        self
    }

    /// Hosts skip the job if a successful run started less than `span` ago, or ended less than a quarter of `span`
    /// ago. A failed run may be repeated at once. Use this for hosts that try more often than the job should run. The limit is
    /// [`Ttl::MAX`], a little under 50 days.
    ///
    /// This also gives an exact schedule: put the planned time into the name, as in `report@2026-12-29`, and choose a `span` that
    /// is longer than any delay of a host. Jobs with different names may run at the same time.
    pub const fn at_least(mut self, span: Duration) -> Self {
        (self.done_for, self.is_scheduled) = (span, false);
        self
    }

    /// Lets [`acquire_within`](Self::acquire_within) wait up to `span` if it sees that another host runs the job, even with a
    /// `patience` of zero. It then keeps waiting even if the nodes fail. With [`Replication`], `span` applies only if the other
    /// host still holds the lock at the end of `patience`.
    pub const fn wait_while_running(mut self, span: Duration) -> Self {
        self.while_running = span;
        self
    }

    /// Sets the lease of the lock; see [`Request::ttl`].
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.request = self.request.ttl(ttl);
        self
    }

    /// Runs the job here, unless another host has already done so. If another host is running it, this waits for the end, and
    /// notices it within about a second.
    ///
    /// Poll this future until it ends, or drop it. Otherwise this host may keep the lock without doing the work. If you close
    /// the client before this returns, the work may end without a mark.
    ///
    /// # Errors
    /// The request is not valid, the client is closed or has too many locks, the nodes refuse the lock permanently, or
    /// the lock was lost before the work was done. [`AcquireError::MayBeDone`] if another host may have done the job, and this
    /// host could not check that before the mark expired. If this host has seen no holder, it returns that error without
    /// waiting for the end of the outage.
    pub async fn run<T, E>(
        self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<JobRun<T, E>, RunError> {
        // without the box, this future would have room for three copies of the work
        let work = Box::pin(work);
        let guard = match self.acquire_within(Duration::MAX).await? {
            JobTurn::DoneElsewhere(again) => return Ok(JobRun::DoneElsewhere(again)),
            JobTurn::Mine(guard) => guard,
        };
        let began = self.now();
        let result = guard.run(work).await?;
        Ok(self.end(guard, began, result).await?)
    }

    /// Ends a run that has had this `result`: marks the job as done, or releases the lock for the next host. `guard` is from
    /// [`acquire_within`](Self::acquire_within), and `began` is the [time](Client::now) at which the work began.
    ///
    /// # Errors
    /// The work has failed, and the release shows that the lock was lost.
    pub async fn end<T, E>(
        &self,
        guard: Guard,
        began: Instant,
        result: Result<T, E>,
    ) -> Result<JobRun<T, E>, Lost> {
        let done = match result {
            Ok(done) => done,
            Err(error) => {
                let lost = guard.release().await.lost;
                return lost.map_or(Ok(JobRun::Failed(error)), Err);
            }
        };
        let ended = self.runtime().now();
        let rest = self.rest(guard.grant().waited, self.now().duration_since(began));
        let release = guard.finish(rest).await;
        Ok(if self.is_marked(&release, ended, rest).await {
            JobRun::Done(done)
        } else {
            JobRun::DoneUnmarked(done)
        })
    }

    /// Waits up to `patience` for the turn of this host. Use this if the work is not a future; otherwise use [`run`](Self::run),
    /// which does the rest as well. If nodes are silent, this can take up to 2 s longer, because the host looks for the mark
    /// before it gives up. With replicas, add up to twice [`Replication::longest_delay`]. A `patience` of zero allows a single
    /// try, which takes up to 5 s by default. The host may then look for the mark.
    ///
    /// Do not call this in a loop to wait longer: the next call does not know that this host may have missed the mark. Use
    /// [`wait_while_running`](Self::wait_while_running).
    ///
    /// # Errors
    /// See [`AcquireError`]. It is [`Unreachable`](AcquireError::Unreachable) if some nodes have the mark of the job, and too few
    /// others answer to know whether the job is done. After [`MayBeDone`](AcquireError::MayBeDone), do not call this again
    /// before the next start of the job.
    pub async fn acquire_within(&self, patience: Duration) -> Result<JobTurn, AcquireError> {
        let keys = self.request.keys()?;
        if self.done_for > Ttl::MAX.as_duration() {
            return Err(invalid(keys, TtlError::TooLong(self.done_for).into()));
        }
        if !self.done_for.is_zero() && keys.are_several() {
            return Err(invalid(keys, RequestError::SeveralInJob));
        }
        let began = self.now();
        let mut tried = self.try_first(patience).await;
        let mut host = WaitingHost {
            job: self,
            keys,
            began,
            doubt: self.first_doubt(&tried, began),
            has_seen_holder: false,
            contended: None,
            servers: Vec::new(),
        };
        let mut limit = patience;
        loop {
            let refused = match tried {
                Ok(guard) => return host.on_grant(guard),
                Err(error) => error,
            };
            if let Some(again) = host.marked_for().await? {
                return Ok(JobTurn::DoneElsewhere(again));
            }
            let refused = host.best_reason(refused);
            let is_contended = matches!(refused, AcquireError::Contended { .. });
            host.has_seen_holder |= is_contended;
            let is_running = match self.replication() {
                // The key may belong to a round that waits for a missing replica. So it counts as a holder only at the end of
                // `patience`.
                Some(_) => is_contended && host.waited() >= patience,
                None => host.has_seen_holder,
            };
            if is_running {
                limit = patience.max(self.while_running);
            }
            let left = limit.saturating_sub(host.waited());
            if left.is_zero() || refused.is_final() || host.waits_in_vain() {
                return Err(host.give_up(refused));
            }
            // A single request keeps its place in a fair queue, and lets the holder of a deleted key notice its loss.
            let mut waiting = pin!(self.request.clone().acquire_within(left));
            tried = loop {
                if let Some(tried) = self.within(self.step(), &mut waiting).await {
                    break tried;
                }
                if let Some(again) = host.marked_for().await? {
                    return Ok(JobTurn::DoneElsewhere(again));
                }
                if host.waits_in_vain() {
                    return Err(host.give_up(refused));
                }
            };
        }
    }

    fn runtime(&self) -> &dyn Runtime {
        &*self.request.handle.state.runtime
    }

    fn replication(&self) -> Option<Replication> {
        self.request.handle.state.config.replication
    }

    /// How long a healthy node may delay an answer because of its replicas.
    fn replica_delay(&self) -> Duration {
        let replication = self.replication();
        replication.map_or(Duration::ZERO, Replication::longest_delay)
    }

    /// The pause between two looks for the mark. It is short enough to see each mark before it expires.
    fn step(&self) -> Duration {
        match self.done_for {
            Duration::ZERO => PATIENCE,
            span => (span / 8).clamp(Duration::from_millis(1), PATIENCE),
        }
    }

    /// The doubt after the first try, which `began` at this time.
    fn first_doubt(&self, tried: &Result<Guard, AcquireError>, began: Instant) -> Option<Doubt> {
        match tried {
            // if our lease has expired, another host may have taken over
            Err(AcquireError::Contended { .. } | AcquireError::Expired { .. }) => {
                self.running_at(began)
            }
            // this host has seen no mark, but one may expire during the first try, even if that try is granted
            Ok(_) | Err(_) => self.scheduled_at(began),
        }
    }

    /// The doubt of a host that has started a scheduled job at this time. The other hosts start it at about the same time.
    fn scheduled_at(&self, at: Instant) -> Option<Doubt> {
        (self.is_scheduled && !self.done_for.is_zero()).then(|| self.doubt(at, self.done_for))
    }

    /// The doubt if another host was running the job at this time: it may have succeeded right afterwards, and left the shortest
    /// mark.
    fn running_at(&self, at: Instant) -> Option<Doubt> {
        let shortest = self.shortest_mark();
        (!shortest.is_zero()).then(|| self.doubt(at, shortest))
    }

    /// A [`Doubt`] about a mark that expires `left` after `asked`. It assumes an earlier end, because a server's clock may run fast.
    fn doubt(&self, asked: Instant, left: Duration) -> Doubt {
        let drift = self.request.handle.state.config.drift;
        Doubt {
            marks_end: asked + left.saturating_sub(drift.over(left).max(left / 16)),
            has_seen_marks: false,
            reasons: Box::default(),
        }
    }

    /// Asks once, which shows soon whether another host runs the job or has done it.
    async fn try_first(&self, patience: Duration) -> Result<Guard, AcquireError> {
        let once = self.request.clone().try_acquire();
        if patience.is_zero() {
            return once.await;
        }
        // A grant that waits for replicas gets more time, but only as long as the shortest mark of another host lasts.
        let span = PATIENCE.max(self.replica_delay().min(self.shortest_mark()));
        if let Some(tried) = self.within(patience.min(span), once).await {
            return tried;
        }
        self.request.clone().acquire_within(SECOND_TRY).await
    }

    /// The result of `work`; `None` if it takes longer than `span`.
    async fn within<T>(&self, span: Duration, work: impl Future<Output = T>) -> Option<T> {
        within(self.runtime(), span, work).await.ok()
    }

    /// How long the mark of a successful job must last. [`waited`](crate::Grant::waited) is how long this host has waited for the
    /// lock, and `ran` is how long the work took. Even after a long run, the mark lasts long enough for waiting hosts.
    #[must_use]
    pub fn rest(&self, waited: Duration, ran: Duration) -> Duration {
        let mut rest = self.done_for.saturating_sub(ran);
        if self.is_scheduled {
            rest = rest.saturating_sub(waited);
        }
        rest.max(self.shortest_mark())
    }

    /// How long the mark lasts after a run that has taken long.
    fn shortest_mark(&self) -> Duration {
        self.done_for / 4
    }

    /// Whether enough nodes know that the job is done. `ended` is the time when the job ended. `rest` is the span that you passed
    /// to [`finish`](Guard::finish), and `release` is its result. If too few nodes answer, this asks again while the mark lasts,
    /// for up to 10 s after `ended`. If `rest` is over when the first look ends, a verified release is enough. If the mark stays
    /// unconfirmed, the log names the nodes that could not be read.
    pub async fn is_marked(&self, release: &Release, ended: Monotonic, rest: Duration) -> bool {
        // Without a verified release, the mark may be from a second run, or the replicas may lack it. After `close`, the release
        // is verified, but has left no mark.
        if release.verdict != Verdict::Verified || release.lost.is_some() {
            return false;
        }
        let runtime = self.runtime();
        let (mut is_first, mut limit) = (true, PATIENCE);
        loop {
            let left = (ended + rest.min(OUTAGE)).saturating_duration_since(runtime.now());
            let status = self.status(limit.min(left).max(PATIENCE)).await;
            if status.is_none() {
                // a slow node would also be too slow for the next look
                limit = OUTAGE.min(2 * limit);
            }
            let answers = status
                .iter()
                .flat_map(|it| &it.nodes)
                .flat_map(|(_, it)| it);
            let unmarked = answers.filter(|it| !it.is_mark()).count();
            let is_refused = status
                .as_ref()
                .is_some_and(|it| self.too_many_nodes_refuse(it));
            let holder = status.as_ref().map_or(&Holder::Unknown, |it| &it.holder);
            let elapsed = runtime.now().saturating_duration_since(ended);
            // a very short mark may be gone before the first answer
            if matches!(holder, Holder::Done(_)) || is_first && elapsed >= rest {
                return true;
            }
            is_first = false;
            let has_time = elapsed + PAUSE < rest && elapsed + PAUSE + PATIENCE < OUTAGE;
            // if a quorum lacks the mark, a later look could only find that of a second run
            let is_known =
                *holder != Holder::Unknown || unmarked >= self.request.client().votes_needed();
            if is_known || is_refused || !has_time || self.request.handle.state.lock().ended {
                let nodes = status.iter().flat_map(|it| &it.nodes);
                for (node, problem) in nodes.filter_map(unread) {
                    log::unread_mark(&node, &problem);
                }
                return false;
            }
            runtime.timer(runtime.now() + PAUSE).await;
        }
    }

    /// Whether too many nodes refuse permanently to show the mark.
    fn too_many_nodes_refuse(&self, status: &LockStatus) -> bool {
        let problems = status.nodes.iter().filter_map(unread);
        let refusing = problems.filter(|(_, problem)| problem.is_permanent());
        refusing.count() >= self.marks_to_block(status)
    }

    /// How many marks block the lock. They need not be a quorum: two of four nodes are enough.
    fn marks_to_block(&self, status: &LockStatus) -> usize {
        let needed = self.request.client().votes_needed();
        status.nodes.len().saturating_sub(needed) + 1
    }

    /// The core's time. Marks expire while the machine is suspended, and the clock of the runtime may stop then.
    fn now(&self) -> Instant {
        self.request.handle.state.now()
    }

    /// What the nodes store for the job, if they answer within `limit`.
    async fn status(&self, limit: Duration) -> Option<LockStatus> {
        let (client, keys) = (self.request.client(), self.request.keys().ok()?);
        let status = client.inspect_for(keys.first().clone(), InspectFor::Mark);
        self.within(limit, status).await?.ok()
    }

    /// Reads the mark from the nodes. If only some nodes have it, that read waits for the slowest node, which may be frozen. So
    /// this starts further reads meanwhile. A later read counts only if it shows that the job is done. Any other result
    /// proves nothing, because marks may have expired since the first read.
    async fn look_for_mark(&self) -> Option<LockStatus> {
        let runtime = self.runtime();
        // both are boxed, to keep the future of a job small
        let done = Box::pin(async {
            let mut at = runtime.now() + self.step();
            // the timers of a runtime that has ended may be ready at once
            while !self.request.handle.state.lock().ended {
                runtime.timer(at).await;
                at = runtime.now() + self.step();
                if let Some(status) = self.status(self.step()).await
                    && matches!(status.holder, Holder::Done(_))
                {
                    return Some(status);
                }
            }
            None
        });
        let first = Box::pin(self.status(PATIENCE + self.replica_delay()));
        select(first, done).await.factor_first().0
    }
}

/// A host that waits for its turn, and what it has learned about the other hosts.
struct WaitingHost<'a> {
    job: &'a Job,
    keys: &'a Keys,
    began: Instant,
    doubt: Option<Doubt>,
    has_seen_holder: bool,
    /// The last `Contended` error, as long as each later look for the mark has shown a holder.
    contended: Option<AcquireError>,
    /// The first known server of each voter.
    servers: Vec<Option<RunId>>,
}

impl WaitingHost<'_> {
    fn waited(&self) -> Duration {
        self.job.now().duration_since(self.began)
    }

    /// The last request may have had no time for an answer. If the look after it has shown a holder, the nodes are not to blame.
    fn best_reason(&mut self, refused: AcquireError) -> AcquireError {
        if matches!(refused, AcquireError::Contended { .. }) {
            self.contended = Some(refused.clone());
        } else if let AcquireError::Deadline { refusal } | AcquireError::Unreachable { refusal } =
            &refused
            && !refusal.has(|it| *it != Problem::Silent)
            && let Some(contended) = self.contended.take()
        {
            return contended;
        }
        refused
    }

    /// Whether a mark may have come and gone since this host last knew that the job was not done.
    fn may_have_missed_mark(&self) -> bool {
        let doubt = self.doubt.as_ref();
        doubt.is_some_and(|it| it.marks_end <= self.job.now())
    }

    /// Remembers the first server of each voter. Skips nodes without a connection: their run ids may be from before this wait.
    fn note_servers(&mut self, status: &LockStatus) {
        let core = &self.job.request.handle.state.lock().core;
        let voters = core.voters(self.keys.first()).unwrap_or_default();
        self.servers.resize(status.nodes.len(), None);
        for ((first, node), (_, answer)) in self.servers.iter_mut().zip(voters).zip(&status.nodes) {
            // A `Silent` node is connected. A look ends when a quorum has answered, so the slowest node is usually `Silent`.
            if !matches!(answer, Err(CommandError::NotSent(it)) if *it != Problem::Silent) {
                *first = first.or(core.run_id(node));
            }
        }
    }

    /// The voters that have a new server, and those that can't vote now, because their servers may be new too. `None` if no server is
    /// known to be new, or if the other voters form a quorum.
    fn changed_voters(&self) -> Option<Vec<(NodeId, Problem)>> {
        let (needed, now) = (self.job.request.client().votes_needed(), self.job.now());
        let core = &self.job.request.handle.state.lock().core;
        let voters = core.voters(self.keys.first())?;
        let change = |(node, first): (NodeId, &Option<RunId>)| match first.zip(core.run_id(node)) {
            Some((first, last)) if first != last => Some((node, Problem::Replaced)),
            _ => Some((node, core.problem(now, node)?)),
        };
        let changed: Vec<_> = voters
            .iter()
            .zip(&self.servers)
            .filter_map(change)
            .collect();
        let has_new_server = changed.iter().any(|(_, it)| *it == Problem::Replaced);
        (has_new_server && voters.len() - changed.len() < needed).then_some(changed)
    }

    /// Whether further waiting is useless: this host must not run the job, and has seen no holder. It has also waited as long as a
    /// mark lasts, so a later mark may belong to the next run.
    fn waits_in_vain(&self) -> bool {
        self.may_have_missed_mark() && !self.has_seen_holder && self.waited() >= self.job.done_for
    }

    fn on_grant(self, guard: Guard) -> Result<JobTurn, AcquireError> {
        let since_start = self.job.scheduled_at(self.began);
        let is_late = since_start.is_some_and(|it| it.marks_end <= self.job.now());
        let refusal = if self.may_have_missed_mark() {
            self.refusal()
        } else if is_late && let Some(changed) = self.changed_voters() {
            // The replaced server may have lost its role as primary before we read it. Then it never got the mark, and its answers
            // prove nothing.
            let names = self.job.request.handle.state.names();
            Refusal {
                problems: named(&names, changed).into(),
                ..self.refusal()
            }
        } else {
            return Ok(JobTurn::Mine(guard.with_waited(self.waited())));
        };
        Err(AcquireError::MayBeDone { refusal })
    }

    /// The error of a host that does not wait any longer. Its last request has failed with the error `refused`.
    fn give_up(self, refused: AcquireError) -> AcquireError {
        let has_seen_marks = self.doubt.as_ref().is_some_and(|it| it.has_seen_marks);
        let may_be_done = self.may_have_missed_mark();
        if refused.is_final() || !(may_be_done || has_seen_marks) {
            return refused.with_waited(self.waited());
        }
        let mut refusal = self.refusal();
        // a node that lacks replicas can still be read, so only the failed request names it
        if let AcquireError::Unreachable { refusal: last } = refused
            && refusal.problems.is_empty()
        {
            refusal.problems = last.problems;
        }
        if may_be_done {
            AcquireError::MayBeDone { refusal }
        } else {
            AcquireError::Unreachable { refusal }
        }
    }

    /// The details for the error of a host that does not know whether the job is done.
    fn refusal(self) -> Refusal {
        let refusal = self.job.request.refusal_of(self.keys, self.waited());
        Refusal {
            problems: self.doubt.map_or_default(|it| it.reasons),
            held_here: false,
            ..refusal
        }
    }

    /// Notes the nodes that kept this host from reading the mark. Marks that it has seen remain the better reason for its doubt.
    fn note_outage(&mut self, nodes: Box<[(String, Problem)]>) {
        if let Some(doubt) = self.doubt.as_mut().filter(|it| !it.has_seen_marks) {
            doubt.reasons = nodes;
        }
    }

    /// How long the marks of the job still keep every host from getting its lock. Also notes what the answers show.
    ///
    /// # Errors
    /// Too many nodes refuse permanently to show the mark.
    async fn marked_for(&mut self) -> Result<Option<Duration>, AcquireError> {
        let job = self.job;
        let (client, asked) = (job.request.client(), job.now());
        let contended = self.contended.take();
        let Some(status) = job.look_for_mark().await else {
            let nodes = client.nodes().into_iter();
            let unusable = nodes.filter_map(|it| Some((it.name, it.problem?)));
            self.note_outage(unusable.collect());
            return Ok(None);
        };
        self.note_servers(&status);
        if matches!(status.holder, Holder::Held { .. }) {
            (self.has_seen_holder, self.contended) = (true, contended);
        }
        let blocking = job.marks_to_block(&status);
        let mut marks: Vec<_> = status.nodes.iter().filter_map(|it| mark(&it.1)).collect();
        marks.sort_unstable();
        if let Some(left) = marks.iter().nth_back(blocking - 1) {
            return Ok(Some(*left));
        }
        let silent: Box<[_]> = status.nodes.iter().filter_map(unread).collect();
        if job.too_many_nodes_refuse(&status) && !job.done_for.is_zero() {
            let mut refusal = job.request.refusal_of(self.keys, self.waited());
            refusal.problems = silent;
            return Err(AcquireError::Rejected { refusal });
        }
        // once the marks have expired, no answer can show whether there were enough of them
        if !self.may_have_missed_mark() {
            if let Some(shortest) = marks.first()
                && marks.len() + silent.len() >= blocking
            {
                let mut marks_end = job.doubt(asked, *shortest).marks_end;
                if let Some(earlier) = self.doubt.as_ref().filter(|_| *shortest <= LATE_MARK) {
                    // this mark may have been written late, so those of the silent nodes may end before it
                    marks_end = marks_end.min(earlier.marks_end);
                }
                self.doubt = Some(Doubt {
                    marks_end,
                    has_seen_marks: true,
                    reasons: status.nodes.iter().filter_map(marked_or_unread).collect(),
                });
            } else if silent.len() < blocking {
                // Too few nodes have the mark. But even a free lock may be a split vote, which another host is about to win.
                self.doubt = job.running_at(asked);
            }
        }
        if silent.len() >= blocking {
            self.note_outage(silent);
        }
        Ok(None)
    }
}

/// This host can't rule out that a quorum has the mark of the job. Once these marks may have expired, a free lock proves nothing,
/// so this host must not run the job.
struct Doubt {
    /// When the first mark expires, at the earliest.
    marks_end: Instant,
    has_seen_marks: bool,
    /// If this host has seen marks, the nodes that have them and those that have not answered. Otherwise, the nodes that it could
    /// not use when it last failed to read the mark.
    reasons: Box<[(String, Problem)]>,
}

/// How long the mark of a job still lasts on a node, if the node has one.
fn mark(answer: &Result<StoredLock, CommandError>) -> Option<Duration> {
    let stored = answer.as_ref().ok().filter(|it| it.is_mark())?;
    Some(stored.left.unwrap_or(Duration::MAX))
}

/// What one node has answered, with its name.
type NodeAnswer = (String, Result<StoredLock, CommandError>);

/// The name and the problem of a node that has the mark or could not be read.
fn marked_or_unread(node @ (name, answer): &NodeAnswer) -> Option<(String, Problem)> {
    let marked = mark(answer).map(|_| (name.clone(), Problem::Marked));
    marked.or_else(|| unread(node))
}

/// The name and the problem of a node that could not be read.
fn unread((name, answer): &NodeAnswer) -> Option<(String, Problem)> {
    let problem = match answer.as_ref().err()? {
        CommandError::ConnectionLost => Problem::Silent,
        CommandError::NotSent(problem) => problem.clone(),
        CommandError::Refused(error) => Problem::Server(error.clone()),
    };
    Some((name.clone(), problem))
}
