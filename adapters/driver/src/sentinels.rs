//! Finds a primary through Redis Sentinel, and notices when another one takes over.

use core::fmt;
use core::future::poll_fn;
use core::task::{Context, Poll};
use core::time::Duration;
use std::io;
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use quorlock_core::sentinel::{Sentinel, SentinelError};
use quorlock_core::{Credentials, Endpoint};

use crate::address::{Address, connect};
use crate::runtime::{Runtime, Stream, within};
use crate::tls::Tls;

/// How long a sentinel may take to answer before the next one is asked. With four silent sentinels, a fifth one is still
/// asked before the attempt to connect times out.
const PATIENCE: Duration = Duration::from_millis(800);

/// If no sentinel has answered, they are asked again after this time.
const PAUSE: Duration = Duration::from_secs(1);

/// After this time without news, the client asks its sentinel again on a new connection. A firewall may have forgotten the old one.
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
    /// The addresses of the sentinels, in the order in which they are asked.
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

/// A connection to a sentinel that has named the address of the primary, and will report a new one.
pub(crate) struct SentinelConnection {
    address: Address,
    stream: Box<dyn Stream>,
    sentinel: Sentinel,
    input: BytesMut,
    primary: Endpoint,
    /// See [`Sentinels::tls`].
    tls: Option<Tls>,
}

impl Sentinels {
    /// Asks the sentinels one after the other, and watches the first one that answers.
    ///
    /// # Errors
    /// No sentinel knows the primary. The error is that of the last one.
    pub(crate) async fn find(&self, runtime: &dyn Runtime) -> io::Result<SentinelConnection> {
        let mut last = io::Error::other("no sentinel is given");
        for address in &self.sentinels {
            match within(runtime, PATIENCE, self.ask(runtime, address)).await {
                Ok(watch) => return Ok(watch),
                Err(error) => last = io::Error::other(format!("sentinel {address}: {error}")),
            }
        }
        Err(last)
    }

    /// Asks the sentinels again and again until one answers.
    async fn find_at_last(&self, runtime: &dyn Runtime) -> SentinelConnection {
        loop {
            if let Ok(watch) = self.find(runtime).await {
                return watch;
            }
            runtime.timer(runtime.now() + PAUSE).await;
        }
    }

    async fn ask(
        &self,
        runtime: &dyn Runtime,
        address: &Address,
    ) -> io::Result<SentinelConnection> {
        let mut stream = connect(runtime, address).await?;
        let mut sentinel = Sentinel::new(self.name.as_str());
        if let Some(credentials) = &self.credentials {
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
        let mut input = BytesMut::new();
        let primary = poll_fn(|cx| poll_said(cx, &mut *stream, &mut sentinel, &mut input)).await?;
        Ok(SentinelConnection {
            address: address.clone(),
            stream,
            sentinel,
            input,
            primary,
            tls: self.tls.clone(),
        })
    }
}

impl SentinelConnection {
    pub(crate) fn primary(&self) -> Address {
        Address::new(&self.primary, self.tls.clone())
    }

    /// Waits until the sentinel names another address.
    async fn other(&mut self) -> io::Result<Endpoint> {
        loop {
            let Self {
                stream,
                sentinel,
                input,
                primary,
                ..
            } = self;
            let named = poll_fn(|cx| poll_said(cx, &mut **stream, sentinel, input)).await?;
            if named != *primary {
                return Ok(named);
            }
        }
    }
}

/// Waits until the sentinels name another address than `watch` has, and returns it. If the sentinel fails, this asks the
/// others.
pub(crate) async fn moved(
    sentinels: Arc<Sentinels>,
    runtime: Arc<dyn Runtime>,
    mut watch: SentinelConnection,
) -> Endpoint {
    loop {
        let again = match within(&*runtime, QUIET, watch.other()).await {
            Ok(other) => return other,
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                let answer = sentinels.ask(&*runtime, &watch.address);
                within(&*runtime, PATIENCE, answer).await.ok()
            }
            Err(_) => None,
        };
        let next = if let Some(next) = again {
            next
        } else {
            // a sentinel may end each connection at once
            runtime.timer(runtime.now() + PAUSE).await;
            sentinels.find_at_last(&*runtime).await
        };
        if next.primary != watch.primary {
            return next.primary;
        }
        watch = next;
    }
}

/// Reads until the sentinel has named the address of the primary.
fn poll_said(
    cx: &mut Context<'_>,
    stream: &mut dyn Stream,
    sentinel: &mut Sentinel,
    input: &mut BytesMut,
) -> Poll<io::Result<Endpoint>> {
    let mut chunk = [0; CHUNK];
    for _ in 0..READS {
        let len = match stream.poll_read(cx, &mut chunk) {
            Poll::Pending => return Poll::Pending,
            Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
            Poll::Ready(Ok(len)) => len,
            Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
        };
        input.extend_from_slice(chunk.get(..len).unwrap_or(&chunk));
        match sentinel.receive(input) {
            Ok(None) => {}
            Ok(Some(primary)) => return Poll::Ready(Ok(primary)),
            Err(SentinelError::Refused(error)) if error.message().starts_with("NOAUTH") => {
                let words = "it needs a password: add sentinel_password=.. to the query of the URL";
                return Poll::Ready(Err(io::Error::other(words)));
            }
            Err(error) => return Poll::Ready(Err(io::Error::other(error))),
        }
    }
    Poll::Ready(Err(io::Error::other("it sends more than a sentinel does")))
}
