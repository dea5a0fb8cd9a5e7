//! Where a server listens, and how to connect to it.

use core::fmt;
use core::future::{self, poll_fn, ready};
use core::net::{IpAddr, SocketAddr};
use core::pin::pin;
use core::sync::atomic::{AtomicUsize, Ordering};
use core::time::Duration;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use futures_util::future::{BoxFuture, Either, FutureExt, Shared, TryFutureExt, select};
use futures_util::stream::{FuturesUnordered, StreamExt, pending};
use quorlock_core::{Endpoint, Output};

use crate::runtime::{Runtime, Stream, within, write_all};
use crate::tls::Tls;
use crate::watched::locked;

/// Where a node listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// A TCP port.
    Tcp {
        /// A host name or an IP address. An IPv6 address has no brackets.
        host: String,
        /// The port, from 1 to 65,535.
        port: u16,
        /// The settings for TLS; `None` for a connection without TLS.
        tls: Option<Tls>,
    },
    /// A Unix domain socket.
    Unix(PathBuf),
}

impl Address {
    /// The address of a server that another server has named.
    pub(crate) fn new(endpoint: &Endpoint, tls: Option<Tls>) -> Self {
        Self::Tcp {
            host: (*endpoint.host).to_owned(),
            port: endpoint.port,
            tls,
        }
    }

    /// Replaces the TLS settings, if the address uses TLS.
    pub(crate) fn set_tls(&mut self, settings: &Tls) {
        if let Self::Tcp { tls: Some(tls), .. } = self {
            tls.clone_from(settings);
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp { host, port, .. } if host.contains(':') => write!(f, "[{host}]:{port}"),
            Self::Tcp { host, port, .. } => write!(f, "{host}:{port}"),
            Self::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}

/// The time between two attempts to connect, as RFC 8305 recommends.
const APART: Duration = Duration::from_millis(250);

/// The time after which an unanswered attempt is repeated. The kernel may repeat its packet only after 1, 3 and 7 s. So an outage
/// of 1.2 s could last 3 s for the client.
const AGAIN: Duration = Duration::from_millis(500);

/// Is called before each step of an attempt to connect, with the reason to give if the attempt times out in that step.
pub(crate) type OnStep<'a> = &'a (dyn Fn(&str) + Sync);

/// A new connection.
pub(crate) struct Opened {
    pub(crate) stream: Box<dyn Stream>,
    pub(crate) rotation: Rotation,
    /// The address to which the host name has led; `None` if there is no host name.
    pub(crate) peer: Option<SocketAddr>,
}

/// Connects to the address of a node that answers first. The caller sets the time limit. `tls_advice` tells the user what to do
/// if the port has no TLS.
#[cfg_attr(
    not(feature = "tls-no-provider"),
    expect(unused_variables, reason = "only TLS needs the advice")
)]
pub(crate) async fn connect(
    runtime: &Arc<dyn Runtime>,
    lookups: &Lookups,
    address: &Address,
    tls_advice: &str,
    on_step: OnStep<'_>,
) -> io::Result<Opened> {
    const TOO_LONG: &str = "it took too long to connect";
    let (host, port, tls) = match address {
        Address::Tcp { host, port, tls } => (host, *port, tls),
        Address::Unix(path) => {
            on_step(TOO_LONG);
            return Ok(Opened {
                stream: runtime.connect_unix(path).await?,
                rotation: Rotation::default(),
                peer: None,
            });
        }
    };
    on_step("the name server did not answer in time");
    let mut addresses = lookups.resolve(runtime, (host.clone(), port)).await?;
    on_step(TOO_LONG);
    let start = lookups.start(address);
    let skipped = if let Some(index @ 1..) = start.map(|it| it.load(Ordering::Relaxed)) {
        // sorted, because the name server may rotate them too
        addresses.sort_unstable();
        let first = index % addresses.len().max(1);
        addresses.rotate_left(first);
        0
    } else {
        let is_before = |it: &&SocketAddr| Some(*it) < addresses.first();
        addresses.iter().filter(is_before).count()
    };
    let to_new = pin!(connect_to_new_address(&**runtime, host, port, &addresses));
    let to_known = pin!(race(&**runtime, &addresses));
    let (peer, stream) = select(to_known, to_new.map(Ok)).await.factor_first().0?;
    let rotation = Rotation {
        start: start.cloned(),
        skipped,
        has_failed: true,
    };
    let stream = match tls {
        #[cfg(feature = "tls-no-provider")]
        Some(tls) => {
            tls.secure(&**runtime, stream, host, tls_advice, on_step)
                .await?
        }
        #[cfg(not(feature = "tls-no-provider"))]
        Some(tls) => match *tls {},
        None => stream,
    };
    Ok(Opened {
        stream,
        rotation,
        peer: (!is_ip_address(host)).then_some(peer),
    })
}

/// Succeeds if the server answers a `PING` on a new connection, even with an error.
pub(crate) async fn ping(mut stream: Box<dyn Stream>) -> io::Result<()> {
    write_all(&mut *stream, Output::PROBE).await?;
    let mut answer = [0; 64];
    let read = poll_fn(|cx| stream.poll_read(cx, &mut answer)).await?;
    // a server without room for clients would also refuse the next connection
    if read == 0 || answer.starts_with(b"-ERR max number of clients") {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    Ok(())
}

/// Comes with each connection. If `has_failed` is still set when this is dropped, the next connection begins with the next address
/// of the name. This does nothing unless the addresses of the name [rotate](Lookups::rotating).
#[derive(Default)]
pub(crate) struct Rotation {
    start: Option<Arc<AtomicUsize>>,
    /// Before the first failure, the client begins with the address that the name server lists first. This is the index of that
    /// address among the sorted addresses. After a failure, it is 0.
    skipped: usize,
    pub(crate) has_failed: bool,
}

impl Drop for Rotation {
    fn drop(&mut self) {
        if let Some(start) = &self.start
            && self.has_failed
        {
            start.fetch_add(self.skipped + 1, Ordering::Relaxed);
        }
    }
}

/// The time after which an unanswered lookup is repeated for the first time. The system repeats a lost packet only after 5 s, which
/// can cost a lock with the default lease.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// A lookup that has taken this long is replaced by a new one.
const LONGEST_LOOKUP: Duration = Duration::from_mins(1);

/// How long a [kept](Lookups::keep) result may be used. By default, the next attempt to connect begins within that time.
const KEPT: Duration = Duration::from_secs(10);

/// How many lookups in a row must agree that a name has left its addresses. One of several name servers may still have an old
/// record, and some name servers list only a part of the addresses.
const AGREEING: usize = 5;

/// The open lookups for a node and its sentinels. If the first name server is down, a lookup takes 5 s, and the attempt to
/// connect times out. So the lookup goes on, and the next attempt gets its result.
#[derive(Clone, Default)]
pub(crate) struct Lookups {
    open: Arc<Mutex<BTreeMap<(String, u16), Lookup>>>,
    /// The host names whose addresses [rotate](Self::rotating). Each has the index of the sorted address to try first. The index
    /// is 0 until a connection fails, and 0 means the order of the name server.
    starts: Vec<(Address, Arc<AtomicUsize>)>,
}

struct Lookup {
    began: Instant,
    /// Whether [`keep`](Lookups::keep) has stored this result.
    is_kept: bool,
    result: Shared<BoxFuture<'static, Result<Vec<SocketAddr>, Arc<io::Error>>>>,
}

impl Lookups {
    /// Each of these names may stand for several servers, and any of them will do. A frozen server still accepts connections. So
    /// after a failed connection, the next attempt begins with the next address of the name.
    pub(crate) fn rotating(names: &[Address]) -> Self {
        Self {
            open: Arc::default(),
            starts: names
                .iter()
                .map(|it| (it.clone(), Arc::default()))
                .collect(),
        }
    }

    fn start(&self, name: &Address) -> Option<&Arc<AtomicUsize>> {
        let (_, start) = self.starts.iter().find(|(it, _)| it == name)?;
        Some(start)
    }

    /// Waits for the open lookup of a host and port, or starts one. An attempt to connect uses a result once. If the lookup was
    /// slow, the next attempt uses it too: another slow lookup might leave no time to connect.
    async fn resolve(
        &self,
        runtime: &Arc<dyn Runtime>,
        name: (String, u16),
    ) -> io::Result<Vec<SocketAddr>> {
        let now = runtime.now();
        let start = |name: &(String, u16)| {
            let (runtime, (host, port)) = (Arc::clone(runtime), name.clone());
            let result = async move { look_up(&*runtime, &host, port).await.map_err(Arc::new) };
            let result = result.boxed().shared();
            Lookup {
                began: now,
                is_kept: false,
                result,
            }
        };
        let result = {
            let mut open = locked(&self.open);
            open.retain(|_, it| now <= it.began + if it.is_kept { KEPT } else { LONGEST_LOOKUP });
            let lookup = open.entry(name.clone()).or_insert_with_key(start);
            lookup.result.clone()
        };
        let result = result.await;
        let (lookup, ended) = (locked(&self.open).remove(&name), runtime.now());
        let addresses = result.map_err(|error| io::Error::new(error.kind(), error))?;
        if lookup.is_some_and(|it| !it.is_kept && it.began + LOOK_AGAIN <= ended) {
            self.keep(ended, name, addresses.clone());
        }
        Ok(addresses)
    }

    /// Lets the next attempt to connect use these addresses, without a lookup.
    pub(crate) fn keep(&self, now: Instant, name: (String, u16), addresses: Vec<SocketAddr>) {
        let lookup = Lookup {
            began: now,
            is_kept: true,
            result: ready(Ok(addresses)).boxed().shared(),
        };
        locked(&self.open).insert(name, lookup);
    }
}

/// Looks up a name, and asks again while there is no answer. The pauses grow, because each lookup may block a thread. The first
/// lookup goes on meanwhile: a slow name server may still answer it, and it reports the errors.
async fn look_up(runtime: &dyn Runtime, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let again = async {
        let mut pause = LOOK_AGAIN;
        runtime.timer(runtime.now() + pause).await;
        loop {
            pause += pause / 2;
            // even if this lookup fails at once, the next one waits for its time
            let found = runtime.resolve(host, port).or_else(|_| future::pending());
            if let Ok(found) = within(runtime, pause, found).await {
                return found;
            }
        }
    };
    let first = runtime.resolve(host, port);
    select(first, pin!(again)).await.factor_first().0
}

/// The new addresses of a name, if [`AGREEING`] lookups have none of the `known` ones.
pub(crate) async fn new_addresses(
    runtime: &dyn Runtime,
    host: &str,
    port: u16,
    known: &[SocketAddr],
) -> io::Result<Option<Vec<SocketAddr>>> {
    let mut found = Vec::new();
    for _ in 0..AGREEING {
        found = look_up(runtime, host, port).await?;
        if found.iter().any(|it| known.contains(it)) {
            return Ok(None);
        }
    }
    Ok(Some(found))
}

/// Waits until a name has left its `known` addresses, and connects to a new one. The server may have moved, and its old address may
/// drop all packets.
async fn connect_to_new_address(
    runtime: &dyn Runtime,
    host: &str,
    port: u16,
    known: &[SocketAddr],
) -> Accepted {
    if is_ip_address(host) {
        return future::pending().await;
    }
    loop {
        runtime.timer(runtime.now() + AGAIN).await;
        if let Ok(Some(found)) = new_addresses(runtime, host, port, known).await
            && let Ok(accepted) = race(runtime, &found).await
        {
            return accepted;
        }
    }
}

fn is_ip_address(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok()
}

/// Puts IPv6 and IPv4 addresses in turn. So the second attempt reaches a host if one of the two networks is down.
fn alternate(addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let preferred = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (one, other): (Vec<_>, Vec<_>) = addresses
        .iter()
        .copied()
        .partition(|address| address.is_ipv6() == preferred);
    let (mut one, mut other) = (one.into_iter(), other.into_iter());
    let mut order = Vec::new();
    while one.len() + other.len() > 0 {
        order.extend(one.next().into_iter().chain(other.next()));
    }
    order
}

/// An address that has accepted a connection, and that connection.
type Accepted = (SocketAddr, Box<dyn Stream>);

/// Tries the addresses, and returns the first connection. The next attempt starts after [`APART`], or as soon as one fails.
async fn race(runtime: &dyn Runtime, addresses: &[SocketAddr]) -> io::Result<Accepted> {
    let addresses = alternate(addresses);
    let mut waiting = addresses.iter().copied();
    let mut running = FuturesUnordered::new();
    let mut errors = Vec::new();
    loop {
        if let Some(address) = waiting.next() {
            running.push(async move { (address, runtime.connect_tcp(address).await) });
        }
        let ended = match waiting.len() {
            0 => match select(running.next(), pin!(repeat(runtime, &addresses))).await {
                Either::Left((ended, _)) => Ok(ended),
                Either::Right((accepted, _)) => return Ok(accepted),
            },
            _ => within(runtime, APART, running.next()).await,
        };
        match ended {
            Ok(Some((address, Ok(stream)))) => return Ok((address, stream)),
            Ok(Some((address, Err(error)))) => errors.push((address, error)),
            Ok(None) => return Err(why_unreachable(errors)),
            Err(_still_running) => {}
        }
    }
}

/// Tries all addresses once in each [`AGAIN`], until one accepts. This runs beside the first attempts, which a distant server may
/// still answer, and which report the errors.
async fn repeat(runtime: &dyn Runtime, addresses: &[SocketAddr]) -> Accepted {
    runtime.timer(runtime.now() + AGAIN).await;
    loop {
        let attempt = |at| runtime.connect_tcp(at).map_ok(move |stream| (at, stream));
        let attempts: FuturesUnordered<_> = addresses.iter().copied().map(attempt).collect();
        // even if all attempts fail at once, the next ones wait for their time
        let mut accepted = attempts.filter_map(|it| ready(it.ok())).chain(pending());
        if let Ok(Some(first)) = within(runtime, AGAIN, accepted.next()).await {
            return first;
        }
    }
}

/// Why no address could be reached.
fn why_unreachable(mut errors: Vec<(SocketAddr, io::Error)>) -> io::Error {
    if errors.len() > 1 {
        let errors = errors.iter().map(|(at, error)| format!("{at}: {error}"));
        return io::Error::other(errors.collect::<Vec<_>>().join("; "));
    }
    match errors.pop() {
        Some((_, error)) => error,
        None => io::Error::other("the host has no address"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        reason = "tests fail by panicking"
    )]

    use core::pin::Pin;
    use core::task::{Context, Poll, Waker};
    use std::path::Path;
    use std::sync::{Arc, Mutex};
    use std::time::Instant;

    use futures_util::FutureExt;

    use super::*;
    use crate::runtime::{Task, Timer};
    use crate::target::{AttemptHistory, Sentinels};

    /// A runtime for five ports: 0 is silent, 1 refuses connections, 2 accepts them and hangs up, and 3 hangs up before the
    /// connection is reported. 4 ignores the attempts of the first 700 ms, refuses them until 1.2 s, and then accepts them.
    ///
    /// Lookups of the name `dead` get no answer. Those of `lossy` get none in the first 2 s, and an error until 4 s.
    #[derive(Debug)]
    struct Host {
        addresses: Vec<SocketAddr>,
        started: Instant,
        /// Only moves when a timer is polled.
        passed: Arc<Mutex<Duration>>,
        /// The time of each attempt.
        tried: Mutex<Vec<(SocketAddr, Duration)>>,
        /// The time of each lookup, in milliseconds.
        looked_up: Mutex<Vec<u128>>,
    }

    struct Connection;

    impl Stream for Connection {
        fn poll_read(&mut self, _: &mut Context<'_>, _: &mut [u8]) -> Poll<io::Result<usize>> {
            Poll::Ready(Ok(0))
        }

        fn poll_write(&mut self, _: &mut Context<'_>, _: &[u8]) -> Poll<io::Result<usize>> {
            Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()))
        }
    }

    /// Fires at the second poll, so that others run first. Like the timer of smol, it fires only once.
    struct Late {
        span: Duration,
        passed: Arc<Mutex<Duration>>,
        polls: u32,
    }

    impl Future for Late {
        type Output = ();

        fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
            self.polls += 1;
            if self.polls != 2 {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            *self.passed.lock().unwrap() = self.span;
            Poll::Ready(())
        }
    }

    impl Timer for Late {
        fn reset(self: Pin<&mut Self>, _: Instant) {}
    }

    #[async_trait::async_trait]
    impl Runtime for Host {
        async fn resolve(&self, host: &str, _: u16) -> io::Result<Vec<SocketAddr>> {
            let passed = self.passed.lock().unwrap().as_millis();
            self.looked_up.lock().unwrap().push(passed);
            match (host, passed) {
                ("dead", _) | ("lossy", ..2_000) => future::pending().await,
                ("lossy", ..4_000) => Err(io::ErrorKind::WouldBlock.into()),
                _ => Ok(self.addresses.clone()),
            }
        }

        async fn connect_tcp(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
            let passed = *self.passed.lock().unwrap();
            self.tried.lock().unwrap().push((address, passed));
            match address.port() {
                0 => future::pending().await,
                1 => Err(io::ErrorKind::ConnectionRefused.into()),
                3 => Err(io::ErrorKind::ConnectionReset.into()),
                4 if passed.as_millis() < 700 => future::pending().await,
                4 if passed.as_millis() < 1_200 => Err(io::ErrorKind::ConnectionRefused.into()),
                _ => Ok(Box::new(Connection)),
            }
        }

        async fn connect_unix(&self, _: &Path) -> io::Result<Box<dyn Stream>> {
            future::pending().await
        }

        fn spawn(&self, _: Task) {}

        fn timer(&self, at: Instant) -> Pin<Box<dyn Timer>> {
            Box::pin(Late {
                span: at - self.started,
                passed: Arc::clone(&self.passed),
                polls: 0,
            })
        }

        fn now(&self) -> Instant {
            self.started + *locked(&self.passed)
        }
    }

    /// Addresses, with the milliseconds until each was tried.
    type Tried = Vec<(String, u128)>;

    /// A host with these addresses, and its name.
    fn host(addresses: &[&str]) -> (Host, Address) {
        let host = Host {
            addresses: addresses.iter().map(|at| at.parse().unwrap()).collect(),
            started: Instant::now(),
            passed: Arc::default(),
            tried: Mutex::default(),
            looked_up: Mutex::default(),
        };
        let address = Address::Tcp {
            host: "h".to_owned(),
            port: 1,
            tls: None,
        };
        (host, address)
    }

    /// Connects to a host with these addresses. Returns the result, and when each address was tried.
    fn dial(addresses: &[&str]) -> (Option<Result<(), String>>, Tried) {
        let (host, address) = host(addresses);
        let (host, lookups) = (Arc::new(host), Lookups::default());
        let runtime: Arc<dyn Runtime> = Arc::<Host>::clone(&host);
        let mut connecting = Box::pin(connect(&runtime, &lookups, &address, "", &|_| ()));
        let mut cx = Context::from_waker(Waker::noop());
        let polled = (0..100).find_map(|_| match connecting.as_mut().poll(&mut cx) {
            Poll::Ready(done) => Some(done.map(|_| ()).map_err(|error| error.to_string())),
            Poll::Pending => None,
        });
        drop(connecting);
        let tried = host.tried.lock().unwrap();
        let tried = tried
            .iter()
            .map(|(at, when)| (at.to_string(), when.as_millis()));
        (polled, tried.collect())
    }

    fn tried(addresses: &[(&str, u128)]) -> Tried {
        let addresses = addresses.iter();
        addresses
            .map(|(at, when)| ((*at).to_owned(), *when))
            .collect()
    }

    #[test]
    fn a_silent_address_holds_the_next_one_up_for_a_moment() {
        let (done, at) = dial(&["[::1]:0", "[::2]:0", "10.0.0.1:2"]);
        assert_eq!(done, Some(Ok(())));
        assert_eq!(at, tried(&[("[::1]:0", 0), ("10.0.0.1:2", 250)]));
        let (done, at) = dial(&["10.0.0.1:0", "10.0.0.2:0", "10.0.0.3:2"]);
        assert_eq!(done, Some(Ok(())));
        let apart = [("10.0.0.1:0", 0), ("10.0.0.2:0", 250), ("10.0.0.3:2", 500)];
        assert_eq!(at, tried(&apart));
    }

    #[test]
    fn an_address_that_refuses_is_followed_by_the_next_one_at_once() {
        let (done, at) = dial(&["[::1]:1", "10.0.0.1:2"]);
        assert_eq!(done, Some(Ok(())));
        assert_eq!(at, tried(&[("[::1]:1", 0), ("10.0.0.1:2", 0)]));
    }

    #[test]
    fn the_error_names_every_address() {
        let (done, _) = dial(&["10.0.0.1:1"]);
        assert_eq!(done, Some(Err("connection refused".to_owned())));
        let (done, _) = dial(&["10.0.0.1:1", "[::1]:1"]);
        let words = "10.0.0.1:1: connection refused; [::1]:1: connection refused";
        assert_eq!(done, Some(Err(words.to_owned())));
        let (done, _) = dial(&[]);
        assert_eq!(done, Some(Err("the host has no address".to_owned())));
    }

    #[test]
    fn connecting_goes_on_while_an_address_is_silent() {
        let (done, at) = dial(&["10.0.0.1:0", "10.0.0.2:1"]);
        assert_eq!(done, None);
        assert_eq!(at[..2], tried(&[("10.0.0.1:0", 0), ("10.0.0.2:1", 250)]));
    }

    /// The kernel may repeat its packet only after 1, 3 and 7 s, and the holder of a default lease can't wait that long.
    #[test]
    fn an_unanswered_attempt_is_repeated_twice_a_second() {
        let (done, at) = dial(&["10.0.0.1:4"]);
        assert_eq!(done, Some(Ok(())));
        assert_eq!(
            at,
            tried(&[0, 500, 1_000, 1_500].map(|it| ("10.0.0.1:4", it)))
        );
        let (done, at) = dial(&["10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:4", "10.0.0.4:1"]);
        assert_eq!(done, Some(Ok(())));
        let times = at.iter().filter(|it| it.0 == "10.0.0.3:4").map(|it| it.1);
        assert_eq!(times.collect::<Vec<_>>(), [0, 750, 1_250]);
    }

    /// Looks up a name for a minute at most. Returns whether it was found, and the time of each lookup in milliseconds.
    fn lookups_of(name: &str) -> (bool, Vec<u128>) {
        let (host, lookups) = (Arc::new(host(&["10.0.0.1:2"]).0), Lookups::default());
        let runtime: Arc<dyn Runtime> = Arc::<Host>::clone(&host);
        let mut lookup = pin!(lookups.resolve(&runtime, (name.to_owned(), 2)));
        let mut polls = (0..100).take_while(|_| *locked(&host.passed) < LONGEST_LOOKUP);
        let result = polls.find_map(|_| lookup.as_mut().now_or_never());
        let mut times = locked(&host.looked_up).clone();
        times.retain(|it| *it < LONGEST_LOOKUP.as_millis());
        (result.is_some_and(|it| it.is_ok()), times)
    }

    #[test]
    fn an_unanswered_lookup_is_repeated_with_growing_pauses() {
        assert_eq!(lookups_of("healthy"), (true, vec![0]));
        assert_eq!(lookups_of("lossy"), (true, vec![0, 1_000, 2_500, 4_750]));
        let (is_found, times) = lookups_of("dead");
        assert_eq!((is_found, times.len()), (false, 9));
    }

    /// On a busy machine, the connect or the first write fails before the read can notice the hang-up.
    #[test]
    fn a_sentinel_that_hangs_up_early_is_reported_like_one_that_hangs_up_later() {
        for (at, has_hung_up) in [
            ("1.0.0.0:1", false),
            ("1.0.0.0:2", true),
            ("1.0.0.0:3", true),
        ] {
            let (host, address) = host(&[at]);
            let sentinels = Arc::new(Sentinels {
                name: "orders".to_owned(),
                sentinels: vec![address],
                credentials: None,
                tls: None,
            });
            let runtime: Arc<dyn Runtime> = Arc::new(host);
            let found = sentinels
                .find(&runtime, &AttemptHistory::default(), &|_| ())
                .now_or_never()
                .unwrap();
            let error = found.err().unwrap().to_string();
            assert_eq!(error.contains("it hung up"), has_hung_up, "{error}");
        }
    }
}
