//! Finds a primary through Redis Sentinel, and notices when another one takes over.
//!
//! The client asks all sentinels at the same time, and keeps listening to all of them. A single one may be frozen, or may have
//! missed a failover.

use core::cmp::Reverse;
use core::fmt;
use core::future::{pending, poll_fn};
use core::task::{Context, Poll};
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use futures_util::stream::{self, BoxStream, SelectAll, StreamExt};
use quorlock_core::sentinel::{NamedPrimary, Sentinel, SentinelError};
use quorlock_core::{Credentials, Endpoint};

use crate::address::{Address, connect};
use crate::runtime::{Runtime, Stream, within};
use crate::tls::Tls;

/// How long a sentinel may take to answer.
const PATIENCE: Duration = Duration::from_secs(1);

/// After the first answer, the client waits this long for a majority of the sentinels.
const GRACE: Duration = Duration::from_millis(300);

/// A sentinel that has failed is asked again after this time.
const PAUSE: Duration = Duration::from_secs(1);

/// After this time without news, the client asks a sentinel again on a new connection. A firewall may have forgotten the old one.
const QUIET: Duration = Duration::from_secs(10);

/// The size of one read. An answer has a few hundred bytes.
const CHUNK: usize = 1_024;

/// The most reads in one poll. A sentinel that sends more is dropped, so that it can't block other tasks.
const READS: usize = 64;

/// A primary that Redis Sentinel watches, and the sentinels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sentinels {
    /// The name that the sentinels use for the primary.
    pub name: String,
    /// The addresses of the sentinels. If they name different primaries with the same epoch, the first one counts.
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

/// What the sentinels say, with the position of each one in [`Sentinels::sentinels`]. It never ends.
type Answers = SelectAll<BoxStream<'static, (usize, io::Result<NamedPrimary>)>>;

/// The primary that the sentinels have named, and the connections on which they will report a new one.
pub(crate) struct PrimaryWatch {
    pub(crate) primary: NamedPrimary,
    answers: Answers,
    /// The sentinels that have named this primary.
    agreeing: BTreeSet<usize>,
}

impl Sentinels {
    /// Asks all sentinels, and takes the primary with the highest epoch. A majority of them is enough: a failover needs a
    /// majority too.
    ///
    /// # Errors
    /// No sentinel knows the primary.
    pub(crate) async fn find(
        self: &Arc<Self>,
        runtime: &Arc<dyn Runtime>,
    ) -> io::Result<PrimaryWatch> {
        if self.sentinels.is_empty() {
            return Err(io::Error::other("no sentinel is given"));
        }
        let listen = |(place, address): (usize, &Address)| {
            let answers = self.listen(Arc::clone(runtime), address.clone());
            answers.map(move |answer| (place, answer)).boxed()
        };
        let mut answers: Answers = self.sentinels.iter().enumerate().map(listen).collect();
        let said = self.first_answers(&**runtime, &mut answers).await;
        let named = || {
            said.iter()
                .filter_map(|(place, it)| Some((*place, it.as_ref().ok()?)))
        };
        let Some((_, primary)) = named().min_by_key(|(_, it)| Reverse(it.epoch)) else {
            let errors = said.values().filter_map(|it| it.as_ref().err());
            let errors: Vec<_> = errors.map(io::Error::to_string).collect();
            return Err(io::Error::other(errors.join("; ")));
        };
        let agreeing = named().filter(|(_, it)| it.endpoint == primary.endpoint);
        Ok(PrimaryWatch {
            agreeing: agreeing.map(|(place, _)| place).collect(),
            primary: primary.clone(),
            answers,
        })
    }

    /// Collects answers until all sentinels have answered or failed, a majority has given its epoch, or [`GRACE`] is over.
    async fn first_answers(
        &self,
        runtime: &dyn Runtime,
        answers: &mut Answers,
    ) -> BTreeMap<usize, io::Result<NamedPrimary>> {
        let (mut said, mut grace) = (BTreeMap::new(), None);
        let count = self.sentinels.len();
        poll_fn(|cx| {
            while let Poll::Ready(Some((place, answer))) = answers.poll_next_unpin(cx) {
                if answer.is_ok() && grace.is_none() {
                    grace = Some(runtime.timer(runtime.now() + GRACE));
                }
                said.insert(place, answer);
                let epochs = said.values().flatten().filter_map(|it| it.epoch);
                if said.len() == count || epochs.count() > count / 2 {
                    return Poll::Ready(());
                }
            }
            grace
                .as_mut()
                .map_or(Poll::Pending, |timer| timer.as_mut().poll(cx))
        })
        .await;
        said
    }

    /// Each primary that one sentinel names, and each failure to ask it.
    fn listen(
        self: &Arc<Self>,
        runtime: Arc<dyn Runtime>,
        address: Address,
    ) -> impl StreamExt<Item = io::Result<NamedPrimary>> + use<> {
        let listener = SentinelListener {
            sentinels: Arc::clone(self),
            runtime,
            address,
            connection: None,
            has_failed: false,
        };
        stream::unfold(listener, |mut listener| async {
            Some((listener.next().await, listener))
        })
    }
}

impl PrimaryWatch {
    /// Waits until a sentinel names another primary, and returns its address. That counts if the sentinel has a higher epoch, or
    /// has named our primary before. Any other sentinel has probably missed a failover.
    pub(crate) async fn moved(mut self) -> Endpoint {
        while let Some((place, answer)) = self.answers.next().await {
            let Ok(named) = answer else { continue };
            if named.endpoint == self.primary.endpoint {
                self.agreeing.insert(place);
            } else if self.agreeing.contains(&place) || named.epoch > self.primary.epoch {
                return named.endpoint;
            }
        }
        pending().await
    }
}

/// Keeps a connection to one sentinel.
struct SentinelListener {
    sentinels: Arc<Sentinels>,
    runtime: Arc<dyn Runtime>,
    address: Address,
    connection: Option<SentinelConnection>,
    has_failed: bool,
}

struct SentinelConnection {
    stream: Box<dyn Stream>,
    sentinel: Sentinel,
    input: BytesMut,
}

impl SentinelListener {
    /// Waits for a message about a new primary. Without a connection, or after a long silence, asks on a new connection.
    async fn next(&mut self) -> io::Result<NamedPrimary> {
        let runtime = Arc::clone(&self.runtime);
        if let Some(connection) = &mut self.connection {
            match within(&*runtime, QUIET, poll_fn(|cx| connection.poll_said(cx))).await {
                Ok(primary) => return Ok(primary),
                Err(error) => self.has_failed = error.kind() != io::ErrorKind::TimedOut,
            }
            self.connection = None;
        }
        if self.has_failed {
            // a sentinel may end each connection at once
            runtime.timer(runtime.now() + PAUSE).await;
        }
        let answer = within(&*runtime, PATIENCE, self.ask()).await;
        self.has_failed = answer.is_err();
        answer.map_err(|error| io::Error::other(format!("sentinel {}: {error}", self.address)))
    }

    async fn ask(&mut self) -> io::Result<NamedPrimary> {
        let mut stream = connect(&*self.runtime, &self.address).await?;
        let mut sentinel = Sentinel::new(self.sentinels.name.as_str());
        if let Some(credentials) = &self.sentinels.credentials {
            sentinel = sentinel.with_credentials(credentials.clone());
        }
        let mut output = BytesMut::new();
        sentinel.encode(&mut output);
        while !output.is_empty() {
            let written = poll_fn(|cx| stream.poll_write(cx, &output)).await?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            output.advance(written.min(output.len()));
        }
        let mut connection = SentinelConnection {
            stream,
            sentinel,
            input: BytesMut::new(),
        };
        let primary = poll_fn(|cx| connection.poll_said(cx)).await?;
        self.connection = Some(connection);
        Ok(primary)
    }
}

impl SentinelConnection {
    /// Reads until the sentinel has named the address of the primary.
    fn poll_said(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<NamedPrimary>> {
        let mut chunk = [0; CHUNK];
        for _ in 0..READS {
            let len = match self.stream.poll_read(cx, &mut chunk) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                Poll::Ready(Ok(len)) => len,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
            };
            self.input
                .extend_from_slice(chunk.get(..len).unwrap_or(&chunk));
            match self.sentinel.receive(&mut self.input) {
                Ok(None) => {}
                Ok(Some(primary)) => return Poll::Ready(Ok(primary)),
                Err(SentinelError::Refused(error)) if error.message().starts_with("NOAUTH") => {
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
