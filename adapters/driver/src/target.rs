//! How a node is found: by its address, or through Redis Sentinel.
//!
//! The client asks all sentinels at the same time, and keeps listening to all of them, to notice when another primary takes over. A
//! single one may be frozen, or may have missed a failover.

use core::cmp::{Ordering, Reverse};
use core::fmt;
use core::future::{pending, poll_fn};
use core::pin::pin;
use core::task::{Context, Poll, ready};
use core::time::Duration;
use core::{mem, slice};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use bytes::BytesMut;
use futures_util::future::{BoxFuture, Either, select};
use futures_util::stream::{self, BoxStream, SelectAll, StreamExt};
use quorlock_core::sentinel::{NamedPrimary, Sentinel, SentinelError};
use quorlock_core::{Credentials, Endpoint};

use crate::address::{Address, Lookups, OnStep, Opened, Rotation, connect};
use crate::log;
use crate::name_watch::{NameMoves, watch_name};
use crate::runtime::{Alarm, Runtime, Stream, within, write_all};
use crate::tls::Tls;
use crate::watched::locked;

/// How long a sentinel may take to answer, including the lookup of its name and the TLS handshake. By default, that leaves a
/// second to open the connection to the primary.
const PATIENCE: Duration = Duration::from_secs(4);

/// When fewer than half of the sentinels have named a primary, the client waits this long for the others.
const LONG_GRACE: Duration = Duration::from_secs(1);

/// When at least half of the sentinels have named a primary, the client waits this long for the others.
const GRACE: Duration = Duration::from_millis(300);

/// When a majority has named a primary and all these answers agree, the client waits only this long. It still waits, because at
/// first only one sentinel may know of a failover that an operator has ordered.
const SHORT_GRACE: Duration = Duration::from_millis(50);

/// The shortest time between two attempts to ask a sentinel.
const PAUSE: Duration = Duration::from_secs(1);

/// After this time without news, the client asks a sentinel again on a new connection. A firewall may have forgotten the old one.
const QUIET: Duration = Duration::from_secs(10);

/// The client forgets the newest primary if no sentinel has named it for this long. Epochs start again if sentinels are set up anew.
const REMEMBERED: Duration = Duration::from_secs(30);

/// How long [`OpenQuestions`] wait for the next attempt to connect. Their [`PATIENCE`] runs out meanwhile.
const KEPT: Duration = Duration::from_secs(3);

/// The size of one read. An answer has a few hundred bytes.
const CHUNK: usize = 1_024;

/// The most reads in one poll. A sentinel that sends more is dropped, so that it can't block other tasks.
const READS: usize = 64;

/// What to do if the port in a URL has no TLS.
const CHANGE_URL: &str = "use redis:// or redis+sentinel://";

/// What to do if the port of a cluster's node has no TLS. The address may come from a URL or from the cluster.
const CHANGE_CLUSTER: &str = "use redis://, or let the cluster announce its TLS ports (tls-cluster yes and tls-replication yes)";

/// What to do if the port of a primary has no TLS. The sentinels have answered with TLS, so the URL is right.
const CHANGE_SENTINELS: &str = "let the sentinels watch the TLS port, and set tls-replication yes";

/// How a node is found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// By its address. A host name is looked up for each connection, and every 15 s while it is open.
    Fixed(Address),
    /// By asking Redis Sentinel for the address of the primary.
    Watched(Arc<Sentinels>),
}

/// The address that sentinels have named, and a future that is ready when the node has moved to another one.
pub(crate) type Moved = (Address, BoxFuture<'static, io::Error>);

/// What an attempt to connect to a node takes over from the earlier attempts. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct AttemptHistory {
    newest: NewestPrimary,
    open: OpenQuestions,
    lookups: Lookups,
    in_cluster: bool,
}

impl AttemptHistory {
    pub(crate) fn new(target: &Target, in_cluster: bool) -> Self {
        let lookups = match target {
            // each server of a cluster redirects to the right one
            Target::Fixed(name) if in_cluster => Lookups::rotating(slice::from_ref(name)),
            // another server would not know the locks of this node
            Target::Fixed(_) => Lookups::default(),
            Target::Watched(it) => Lookups::rotating(&it.sentinels),
        };
        Self {
            lookups,
            in_cluster,
            ..Self::default()
        }
    }
}

impl Target {
    /// Replaces the TLS settings of all addresses that use TLS.
    pub(crate) fn set_tls(&mut self, settings: &Tls) {
        match self {
            Self::Fixed(address) => address.set_tls(settings),
            Self::Watched(sentinels) => {
                let sentinels = Arc::make_mut(sentinels);
                for address in &mut sentinels.sentinels {
                    address.set_tls(settings);
                }
                if let Some(tls) = &mut sentinels.tls {
                    tls.clone_from(settings);
                }
            }
        }
    }

    /// The TLS settings for the node; `None` for connections without TLS.
    pub(crate) fn tls(&self) -> Option<&Tls> {
        match self {
            Self::Fixed(Address::Tcp { tls, .. }) => tls.as_ref(),
            Self::Fixed(Address::Unix(_)) => None,
            Self::Watched(sentinels) => sentinels.tls.as_ref(),
        }
    }

    /// Connects to the node. If sentinels have found it, also returns its address. The caller sets the time limit.
    ///
    /// # Errors
    /// The node can't be reached, or no sentinel knows its address.
    pub async fn connect(
        &self,
        runtime: &Arc<dyn Runtime>,
    ) -> io::Result<(Box<dyn Stream>, Option<Address>)> {
        let history = AttemptHistory::default();
        let connecting = self.connect_watched(runtime, &history, &|_| ());
        let (opened, moved, _) = connecting.await?;
        Ok((opened.stream, moved.map(|(primary, _)| primary)))
    }

    /// Like [`connect`](Self::connect), but reports each step. It also returns the watches that say when the node moves: that of
    /// the sentinels, and that of the host name.
    pub(crate) async fn connect_watched(
        &self,
        runtime: &Arc<dyn Runtime>,
        history: &AttemptHistory,
        on_step: OnStep<'_>,
    ) -> io::Result<(Opened, Option<Moved>, Option<NameMoves>)> {
        let lookups = &history.lookups;
        let sentinels = match self {
            Self::Fixed(at) => {
                let advice = if history.in_cluster {
                    CHANGE_CLUSTER
                } else {
                    CHANGE_URL
                };
                let opened = connect(runtime, lookups, at, advice, on_step).await?;
                let name_moves = watch_name(runtime, lookups, at, opened.peer);
                return Ok((opened, None, name_moves));
            }
            Self::Watched(sentinels) => sentinels,
        };
        let mut watch = sentinels.find(runtime, history, on_step).await?;
        let primary = Address::new(&watch.primary.endpoint, sentinels.tls.clone());
        let sentinel = watch.named_by.clone();
        log::guarded(
            || tracing::info!(name = sentinels.name, %primary, %sentinel, "a sentinel names the primary"),
        );
        let explain =
            |why: &str| format!("primary {primary}: {why} (sentinel {sentinel} has named it)");
        let on_step = |reason: &str| on_step(&explain(reason));
        // a host that is gone does not refuse the connection, and the sentinels may replace it meanwhile
        let connecting = connect(runtime, lookups, &primary, CHANGE_SENTINELS, &on_step);
        let connected = match select(pin!(connecting), pin!(watch.moved())).await {
            Either::Left((connected, _)) => connected,
            Either::Right((moved, _)) => return Err(moved),
        };
        let opened = connected.map_err(|it| io::Error::other(explain(&it.to_string())))?;
        let moved = Box::pin(async move { watch.moved().await });
        let name_moves = watch_name(runtime, lookups, &primary, opened.peer);
        Ok((opened, Some((primary, moved)), name_moves))
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed(address) => address.fmt(f),
            Self::Watched(sentinels) => sentinels.fmt(f),
        }
    }
}

/// A primary that Redis Sentinel watches, and the sentinels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sentinels {
    /// The name that the sentinels use for the primary.
    pub name: String,
    /// The addresses of the sentinels. If they name different primaries with the same epoch, the client takes the one that most
    /// of them name. In a tie, the earlier sentinel in this list decides. An address that is here twice counts once.
    pub sentinels: Vec<Address>,
    /// The credentials for the sentinels, if they need any.
    pub credentials: Option<Credentials>,
    /// The TLS settings for the primary; `None` for a connection without TLS.
    pub tls: Option<Tls>,
}

impl fmt::Display for Sentinels {
    /// `NAME@FIRST`
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        match self.sentinels.first() {
            Some(first) => write!(f, "@{first}"),
            None => Ok(()),
        }
    }
}

/// What one sentinel says, with its position in [`Sentinels::sentinels`]. It never ends.
type AnswersOfOne = BoxStream<'static, (usize, io::Result<NamedPrimary>)>;

/// What all sentinels say.
type Answers = SelectAll<AnswersOfOne>;

/// The first question to each sentinel, until it is answered. If the named primary fails, the next attempt to connect goes on with
/// these questions. Otherwise the client would never hear a slow sentinel while a quick one names a dead primary.
#[derive(Clone, Default)]
struct OpenQuestions {
    by_place: Arc<Mutex<BTreeMap<usize, AnswersOfOne>>>,
    /// When the last attempt found a primary; `None` if it found none.
    found_at: Arc<Mutex<Option<Instant>>>,
}

impl OpenQuestions {
    /// Drops the questions unless the last attempt has just found a primary. If it has found none, a new question may do better,
    /// because it goes to the next address of the sentinel's name.
    fn begin_attempt(&self, now: Instant) {
        if locked(&self.found_at)
            .take()
            .is_none_or(|at| at + KEPT < now)
        {
            locked(&self.by_place).clear();
        }
    }

    /// Returns the answers of the sentinel at `place`. Uses `new` only if the sentinel has no open question.
    fn resume_or(&self, place: usize, new: AnswersOfOne) -> AnswersOfOne {
        locked(&self.by_place).entry(place).or_insert(new);
        let open = Arc::clone(&self.by_place);
        let mut answered: Option<AnswersOfOne> = None;
        let poll = move |cx: &mut Context<'_>| {
            if let Some(answers) = &mut answered {
                return answers.poll_next_unpin(cx);
            }
            let mut open = locked(&open);
            let Some(question) = open.get_mut(&place) else {
                return Poll::Ready(None);
            };
            let answer = ready!(question.poll_next_unpin(cx));
            answered = open.remove(&place);
            Poll::Ready(answer)
        };
        stream::poll_fn(poll).boxed()
    }
}

/// A sentinel has named another primary with a lower epoch. It has missed a failover, or was set up anew.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct LowerEpoch(String);

/// The primary that the sentinels have named, and the connections on which they will report a new one.
pub(crate) struct PrimaryWatch {
    pub(crate) primary: NamedPrimary,
    /// A sentinel that has named it.
    pub(crate) named_by: Address,
    answers: Answers,
    /// The primary that each sentinel has named last.
    named: BTreeMap<usize, NamedPrimary>,
    /// The sentinels whose last answer was an error.
    failing: BTreeSet<usize>,
    newest: NewestPrimary,
}

/// The answer with the highest epoch, and when a sentinel last gave it. Among equal epochs, it is the one that the client has
/// chosen last. It outlasts connections, so that a client does not return to an old primary only because a stale sentinel answers
/// first.
#[derive(Clone, Debug, Default)]
struct NewestPrimary {
    answer: Arc<Mutex<Option<(NamedPrimary, Instant)>>>,
    /// Until when the client waits for a majority, because a minority has named another primary. With a short connect timeout,
    /// that takes several attempts.
    doubt_ends: Arc<Mutex<Option<Instant>>>,
}

impl NewestPrimary {
    /// Notes the answer of a sentinel. Fails if it is out of date.
    fn check(&self, named: NamedPrimary, now: Instant) -> io::Result<NamedPrimary> {
        let mut newest = locked(&self.answer);
        newest.take_if(|(_, at)| *at + REMEMBERED <= now);
        match &*newest {
            Some((newest, _)) if named != *newest && named.epoch <= newest.epoch => {
                let is_older = named.epoch.is_some() && named.epoch < newest.epoch;
                if is_older && named.endpoint != newest.endpoint {
                    let (old, new) = (&named.endpoint, &newest.endpoint);
                    let words = format!("it has missed the failover from {old} to {new}");
                    return Err(io::Error::other(words));
                }
            }
            _ => *newest = Some((named.clone(), now)),
        }
        Ok(named)
    }

    /// Notes the primary that the client has chosen, unless its epoch is lower. A primary without an epoch gets the former one.
    fn choose(&self, chosen: &NamedPrimary) {
        if let Some((newest, _)) = &mut *locked(&self.answer)
            && (chosen.epoch.is_none() || chosen.epoch >= newest.epoch)
        {
            newest.endpoint.clone_from(&chosen.endpoint);
            newest.epoch = chosen.epoch.or(newest.epoch);
        }
    }

    /// `None` if no sentinel has answered so far.
    fn endpoint(&self) -> Option<Endpoint> {
        Some(locked(&self.answer).as_ref()?.0.endpoint.clone())
    }
}

impl Sentinels {
    /// Asks the sentinels for the address of the primary, as a new client does. It does not connect to the primary. It waits
    /// up to 4 s for the first sentinel that names a primary, and then usually at most 1 s for the others.
    ///
    /// # Errors
    /// No sentinel knows the primary.
    pub async fn primary(self: &Arc<Self>, runtime: &Arc<dyn Runtime>) -> io::Result<Address> {
        let history = AttemptHistory::default();
        let watch = self.find(runtime, &history, &|_| ()).await?;
        Ok(Address::new(&watch.primary.endpoint, self.tls.clone()))
    }

    /// Asks all sentinels, and takes the primary with the highest epoch.
    ///
    /// # Errors
    /// No sentinel knows the primary.
    pub(crate) async fn find(
        self: &Arc<Self>,
        runtime: &Arc<dyn Runtime>,
        history: &AttemptHistory,
        on_step: OnStep<'_>,
    ) -> io::Result<PrimaryWatch> {
        if self.sentinels.is_empty() {
            return Err(io::Error::other("no sentinel is given"));
        }
        let AttemptHistory {
            newest,
            open,
            lookups,
            ..
        } = history;
        open.begin_attempt(runtime.now());
        let listen = |(place, address): (usize, &Address)| {
            let listener = SentinelListener {
                sentinels: Arc::clone(self),
                runtime: Arc::clone(runtime),
                newest: newest.clone(),
                lookups: lookups.clone(),
                address: address.clone(),
                connection: None,
                fallback: None,
                rotation: Rotation::default(),
                asks_at: runtime.now(),
            };
            let next = move |mut listener: SentinelListener| async move {
                Some(((place, listener.next().await), listener))
            };
            open.resume_or(place, stream::unfold(listener, next).boxed())
        };
        // a sentinel that is named twice must not have two votes
        let all = || self.sentinels.iter().enumerate();
        let is_first =
            |(place, it): &(usize, &Address)| all().take(*place).all(|(_, at)| at != *it);
        let mut answers: Answers = all().filter(is_first).map(listen).collect();
        let said = self
            .first_answers(&**runtime, newest, &mut answers, on_step)
            .await;
        let named = primaries(&said);
        let Some((named_by, primary)) =
            best(&named).and_then(|(place, it)| Some((self.sentinels.get(*place)?, it)))
        else {
            return Err(io::Error::other(errors(&said).join("; ")));
        };
        newest.choose(primary);
        *locked(&open.found_at) = Some(runtime.now());
        Ok(PrimaryWatch {
            primary: primary.clone(),
            named_by: named_by.clone(),
            answers,
            named,
            failing: BTreeSet::new(),
            newest: newest.clone(),
        })
    }

    /// Collects answers until all sentinels have answered or failed, or the client need not wait for the others.
    async fn first_answers(
        &self,
        runtime: &dyn Runtime,
        newest: &NewestPrimary,
        answers: &mut Answers,
        on_step: OnStep<'_>,
    ) -> BTreeMap<usize, io::Result<NamedPrimary>> {
        let count = answers.len();
        let (mut said, mut alarm) = (BTreeMap::new(), Alarm::default());
        let mut deadline: Option<Instant> = None;
        poll_fn(|cx| {
            while let Poll::Ready(Some((place, answer))) = answers.poll_next_unpin(cx) {
                said.insert(place, answer);
                if said.len() == count {
                    return Poll::Ready(());
                }
                let named: Vec<&NamedPrimary> = said.values().flatten().collect();
                if let Some(grace) = grace(&named, count) {
                    let end = runtime.now() + grace;
                    deadline = Some(deadline.map_or(end, |earlier| earlier.min(end)));
                }
            }
            let (named, mut reasons) = (primaries(&said), errors(&said));
            let mut late = "too few sentinels have answered in time".to_owned();
            if named.is_empty() && self.tls.is_some() {
                late += " (they may be slow, or their ports may have no TLS)";
            }
            reasons.insert(0, late);
            on_step(&reasons.join("; "));
            // If only a minority names another primary, wait longer. That minority may be stale, and the majority may be slow.
            if let Some((_, best)) = best(&named)
                && newest.endpoint().is_some_and(|it| it != best.endpoint)
                && 2 * rank(best, &named).votes <= count
            {
                let end = *locked(&newest.doubt_ends).get_or_insert(runtime.now() + PATIENCE);
                return alarm.poll(cx, runtime, deadline.map_or(end, |it| it.max(end)));
            }
            deadline.map_or(Poll::Pending, |at| alarm.poll(cx, runtime, at))
        })
        .await;
        *locked(&newest.doubt_ends) = None;
        said
    }
}

/// The answers that are errors, as text.
fn errors(said: &BTreeMap<usize, io::Result<NamedPrimary>>) -> Vec<String> {
    let errors = said.values().filter_map(|it| it.as_ref().err());
    errors.map(io::Error::to_string).collect()
}

/// The answers that name a primary.
fn primaries(said: &BTreeMap<usize, io::Result<NamedPrimary>>) -> BTreeMap<usize, NamedPrimary> {
    said.iter()
        .filter_map(|(place, it)| Some((*place, it.as_ref().ok()?.clone())))
        .collect()
}

/// The first answer with the highest [`rank`].
fn best(named: &BTreeMap<usize, NamedPrimary>) -> Option<(&usize, &NamedPrimary)> {
    named.iter().min_by_key(|(_, it)| Reverse(rank(it, named)))
}

/// How well the answers of the sentinels support a primary. Ranks are compared field by field, in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// The epoch of the primary, if those of all named primaries are known.
    epoch: Option<u64>,
    /// How many sentinels name it. The epoch alone is not enough: `SENTINEL RESET` during a failover can leave a sentinel with the
    /// new epoch and the old primary.
    votes: usize,
    /// The epoch, even if that of another primary is not known.
    own_epoch: Option<u64>,
}

/// How well the answers in `named` support `primary`. An answer has no epoch if the user may not read it on that sentinel. Such an
/// answer gets the highest epoch of the answers that name the same address.
fn rank(primary: &NamedPrimary, named: &BTreeMap<usize, NamedPrimary>) -> Rank {
    let epoch_of = |answer: &NamedPrimary| {
        let same = named.values().filter(|it| it.endpoint == answer.endpoint);
        answer
            .epoch
            .or_else(|| same.filter_map(|it| it.epoch).max())
    };
    let are_known = named.values().all(|it| epoch_of(it).is_some());
    let epoch = |answer: &NamedPrimary| epoch_of(answer).filter(|_| are_known);
    let agrees =
        |it: &&NamedPrimary| it.endpoint == primary.endpoint && epoch(it) == epoch(primary);
    Rank {
        epoch: epoch(primary),
        votes: named.values().filter(agrees).count(),
        own_epoch: epoch_of(primary),
    }
}

/// How long the client waits for the other sentinels after these answers. `None` if no sentinel has named a primary.
fn grace(named: &[&NamedPrimary], sentinels: usize) -> Option<Duration> {
    let first = named.first()?;
    Some(match (2 * named.len()).cmp(&sentinels) {
        Ordering::Greater if named.iter().all(|it| it == first) => SHORT_GRACE,
        Ordering::Greater | Ordering::Equal => GRACE,
        Ordering::Less => LONG_GRACE,
    })
}

impl PrimaryWatch {
    /// Waits until a sentinel names another primary, and returns an error that says so. The new primary must have a higher
    /// [`rank`], or a sentinel that named ours must have changed its answer. Any other sentinel has probably missed a failover.
    pub(crate) async fn moved(&mut self) -> io::Error {
        // whether a sentinel has given up our primary, and none has named it since
        let mut is_given_up = false;
        while let Some((place, answer)) = self.answers.next().await {
            let is_ours = |it: &NamedPrimary| it.endpoint == self.primary.endpoint;
            let had_named_ours = self.named.get(&place).is_some_and(is_ours);
            let named = match answer {
                Ok(named) => named,
                Err(error) => {
                    if self.failing.insert(place) {
                        log::sentinel_failed(&error, self.failing.len() == self.answers.len());
                    }
                    // The client accepts a lower epoch only after `REMEMBERED`, and another sentinel may be the first to name it
                    // then. So note now that this sentinel has given up our primary.
                    is_given_up |= had_named_ours && error.downcast::<LowerEpoch>().is_ok();
                    continue;
                }
            };
            self.failing.remove(&place);
            let former = self.named.insert(place, named.clone());
            let is_better = rank(&named, &self.named) > rank(&self.primary, &self.named);
            let is_reset = is_given_up && named.epoch.is_some() && named.epoch < self.primary.epoch;
            if is_ours(&named) {
                is_given_up = false;
                // A sentinel that lowers its epoch was probably set up anew. A sentinel whose epoch was always lower has missed
                // a failback.
                let is_lower = former.is_some_and(|it| named.epoch < it.epoch);
                let is_set_up_anew = had_named_ours && named.epoch.is_some() && is_lower;
                if is_set_up_anew || named.epoch > self.primary.epoch {
                    self.primary.epoch = named.epoch;
                }
            } else if is_better || had_named_ours || is_reset {
                self.newest.choose(&named);
                let primary = named.endpoint;
                return io::Error::other(format!("the sentinels report a new primary: {primary}"));
            } else {
                // this stale answer may have replaced ours while the other sentinels were silent
                self.newest.choose(&self.primary);
            }
        }
        pending().await
    }
}

/// Keeps a connection to one sentinel.
struct SentinelListener {
    sentinels: Arc<Sentinels>,
    runtime: Arc<dyn Runtime>,
    newest: NewestPrimary,
    lookups: Lookups,
    address: Address,
    /// The open connection, and the primary that the sentinel has named on it.
    connection: Option<(SentinelConnection, Endpoint)>,
    /// A connection that has been quiet or has repeated its primary. It stays open until the sentinel answers on a new one, because
    /// it may still report a failover.
    fallback: Option<(SentinelConnection, Endpoint)>,
    /// Set while the listener waits for an answer. So a frozen sentinel counts as failed even if the listener is dropped first.
    rotation: Rotation,
    /// When the listener may open its next connection.
    asks_at: Instant,
}

struct SentinelConnection {
    stream: Box<dyn Stream>,
    sentinel: Sentinel,
    input: BytesMut,
}

impl SentinelListener {
    /// The next primary that the sentinel names, in a message or in an answer.
    async fn next(&mut self) -> io::Result<NamedPrimary> {
        let named = self.hear_or_ask().await;
        let explain = |error: io::Error| format!("sentinel {}: {error}", self.address);
        let checked = match named {
            Ok(named) => self
                .newest
                .check(named, self.runtime.now())
                .map_err(|it| io::Error::other(LowerEpoch(explain(it)))),
            Err(error) => Err(io::Error::other(explain(error))),
        };
        mem::take(&mut self.rotation).has_failed = checked.is_err();
        // do not wait for news from a stale sentinel: the next address of its name may know the newest primary
        self.connection.take_if(|_| checked.is_err());
        checked
    }

    /// Returns a message about a failover at once, because a new connection may fail. After such a message or a long silence, asks
    /// on a new connection, to learn the exact epoch.
    async fn hear_or_ask(&mut self) -> io::Result<NamedPrimary> {
        let runtime = Arc::clone(&self.runtime);
        if let Some((mut connection, former)) = self.connection.take() {
            match connection.message(&*runtime).await {
                Ok(named) if named.endpoint != former => return Ok(named),
                // the sentinel may be restarting
                Err(error) if error.kind() != io::ErrorKind::TimedOut => {
                    self.asks_at = runtime.now() + PAUSE;
                }
                Ok(_) | Err(_) if connection.sentinel.reports_changes() => {
                    self.fallback = Some((connection, former));
                }
                Ok(_) | Err(_) => {}
            }
        }
        let mut fallback = self.fallback.take();
        let heard = poll_fn(|cx| poll_failover(&mut fallback, cx));
        let named = select(heard, pin!(self.ask_after_pause()))
            .await
            .factor_first()
            .0;
        self.fallback = fallback.filter(|_| named.is_err());
        named
    }

    async fn ask_after_pause(&mut self) -> io::Result<NamedPrimary> {
        let runtime = Arc::clone(&self.runtime);
        if runtime.now() < self.asks_at {
            // a sentinel may refuse each connection, or announce a failover on each
            runtime.timer(self.asks_at).await;
        }
        self.asks_at = runtime.now() + PAUSE;
        within(&*runtime, PATIENCE, self.ask()).await.flatten()
    }

    async fn ask(&mut self) -> io::Result<NamedPrimary> {
        let mut sentinel = Sentinel::new(self.sentinels.name.as_str());
        if let Some(credentials) = &self.sentinels.credentials {
            sentinel = sentinel.with_credentials(credentials.clone());
        }
        let (runtime, lookups) = (&self.runtime, &self.lookups);
        let connecting = connect(runtime, lookups, &self.address, CHANGE_URL, &|_| ());
        let opened = match connecting.await {
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {
                return Err(self.explain(&sentinel, error));
            }
            connected => connected?,
        };
        self.rotation = opened.rotation;
        let (mut stream, mut output) = (opened.stream, BytesMut::new());
        sentinel.encode(&mut output);
        // if the sentinel has hung up, the read fails too, and it may find the reason first
        let _ = write_all(&mut *stream, &output).await;
        let mut connection = SentinelConnection {
            stream,
            sentinel,
            input: BytesMut::new(),
        };
        let answer = poll_fn(|cx| connection.poll_said(cx)).await;
        let primary = answer.map_err(|error| self.explain(&connection.sentinel, error))?;
        self.connection = Some((connection, primary.endpoint.clone()));
        Ok(primary)
    }

    /// If the sentinel has hung up before it named a primary, returns the likely reason instead of the error of the socket.
    fn explain(&self, sentinel: &Sentinel, error: io::Error) -> io::Error {
        // an error without a text comes from the socket
        if error.get_ref().is_some() {
            return error;
        }
        match (sentinel.refusal(), &self.address) {
            (Some(refusal), _) => io::Error::other(refusal.to_string()),
            (None, _) if self.newest.endpoint().is_some() => {
                io::Error::other(format!("it hung up ({error})"))
            }
            (None, Address::Tcp { tls: None, .. }) => io::Error::other(format!(
                "it hung up ({error}). Ports with TLS do so: write rediss+sentinel:// in the URL"
            )),
            (None, _) => error,
        }
    }
}

/// Ready when the sentinel reports another primary than the one that it has named before. Closes the connection if it fails, or if
/// the sentinel reports the same primary.
fn poll_failover(
    open: &mut Option<(SentinelConnection, Endpoint)>,
    cx: &mut Context<'_>,
) -> Poll<io::Result<NamedPrimary>> {
    if let Some((connection, former)) = open {
        match ready!(connection.poll_said(cx)) {
            Ok(named) if named.endpoint != *former => return Poll::Ready(Ok(named)),
            Ok(_) | Err(_) => *open = None,
        }
    }
    Poll::Pending
}

impl SentinelConnection {
    /// Waits for a message about a failover. Times out after [`QUIET`], or after [`PAUSE`] if the user may not subscribe.
    async fn message(&mut self, runtime: &dyn Runtime) -> io::Result<NamedPrimary> {
        match within(runtime, PAUSE, poll_fn(|cx| self.poll_said(cx))).await {
            Err(_) if self.sentinel.reports_changes() => {
                let rest = QUIET.saturating_sub(PAUSE);
                within(runtime, rest, poll_fn(|cx| self.poll_said(cx))).await?
            }
            said => said?,
        }
    }

    /// Reads until the sentinel has named the address of the primary.
    fn poll_said(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<NamedPrimary>> {
        let mut chunk = [0; CHUNK];
        for _ in 0..READS {
            let len = ready!(self.stream.poll_read(cx, &mut chunk))?;
            if len == 0 {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
            self.input
                .extend_from_slice(chunk.get(..len).unwrap_or(&chunk));
            match self.sentinel.receive(&mut self.input) {
                Ok(None) => {}
                Ok(Some(primary)) => return Poll::Ready(Ok(primary)),
                Err(SentinelError::Refused(error)) if error.code() == "NOAUTH" => {
                    let words =
                        "it needs a password: add sentinel_password=.. to the query of the URL";
                    return Poll::Ready(Err(io::Error::other(words)));
                }
                Err(error) => return Poll::Ready(Err(io::Error::other(error))),
            }
        }
        Poll::Ready(Err(io::Error::other("it sends more than a sentinel does")))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_lower_epoch_counts_only_after_the_higher_one_is_forgotten() {
        let (newest, start) = (NewestPrimary::default(), Instant::now());
        for (second, port, epoch, counts) in [
            (0, 2, Some(5), true),
            (1, 1, Some(4), false),
            (2, 1, None, true),
            (10, 2, Some(5), true),
            (20, 2, Some(0), true),
            (39, 1, Some(4), false),
            (40, 1, Some(0), true),
        ] {
            let endpoint = Endpoint::new("primary", port);
            let now = start + Duration::from_secs(second);
            let checked = newest.check(NamedPrimary { endpoint, epoch }, now);
            assert_eq!(checked.is_ok(), counts, "after {second} s");
        }
    }

    /// An old question would time out at once, and a healthy sentinel would count as failed.
    #[test]
    fn a_question_is_resumed_only_soon_after_a_primary_was_found() {
        let start = Instant::now();
        for (found_at, second, is_resumed) in [
            (Some(start), 2, true),
            (Some(start), 5, false),
            (None, 0, false),
        ] {
            let open = OpenQuestions::default();
            drop(open.resume_or(0, stream::pending().boxed()));
            *locked(&open.found_at) = found_at;
            open.begin_attempt(start + Duration::from_secs(second));
            let new = stream::iter([(0, Err(io::Error::other("new")))]).boxed();
            let answer = open.resume_or(0, new).next().now_or_never();
            assert_eq!(answer.is_none(), is_resumed, "after {second} s");
        }
    }

    /// Sentinels 1 and 2 have named our primary. After the answers in the table, sentinel 0 names another one with a lower epoch.
    #[test]
    fn a_lower_epoch_ends_a_connection_only_if_a_sentinel_has_given_up_its_primary() {
        let named = |port| NamedPrimary {
            endpoint: Endpoint::new("primary", port),
            epoch: Some(port.into()),
        };
        let lower = || Err(io::Error::other(LowerEpoch(String::new())));
        for (mut said, moves) in [
            (vec![(1, lower())], true),
            (vec![(1, lower()), (2, Ok(named(2)))], false),
            (vec![(0, lower())], false),
            (vec![(1, Err(io::Error::other("silent")))], false),
        ] {
            let case = format!("{said:?}");
            said.push((0, Ok(named(1))));
            let mut watch = PrimaryWatch {
                primary: named(2),
                named_by: Address::Unix("sentinel".into()),
                answers: Answers::from_iter([stream::iter(said).boxed()]),
                named: [(1, named(2)), (2, named(2))].into(),
                failing: BTreeSet::new(),
                newest: NewestPrimary::default(),
            };
            assert_eq!(watch.moved().now_or_never().is_some(), moves, "{case}");
        }
    }

    #[test]
    fn among_equal_epochs_a_primary_is_remembered_while_a_sentinel_names_it() {
        for epoch in [None, Some(5)] {
            let (newest, start) = (NewestPrimary::default(), Instant::now());
            for (second, port, remembered) in [(0, 2, 2), (10, 2, 2), (39, 1, 2), (40, 1, 1)] {
                let endpoint = Endpoint::new("primary", port);
                let now = start + Duration::from_secs(second);
                assert!(newest.check(NamedPrimary { endpoint, epoch }, now).is_ok());
                let remembered = Some(Endpoint::new("primary", remembered));
                assert_eq!(newest.endpoint(), remembered, "after {second} s");
            }
        }
    }
}
