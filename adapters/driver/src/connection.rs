//! The connection to one node: its socket, its buffers and its credentials.

use core::mem;
use core::panic::AssertUnwindSafe;
use core::task::{Context, Poll};
use core::time::Duration;
use std::collections::VecDeque;
use std::io;
use std::panic::catch_unwind;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use bytes::{Buf, BytesMut};
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{BoxStream, SelectAll, StreamExt, unfold};
use quorlock_core::{Backoff, Conn, CoreClient, Credentials};

use crate::address::{Opened, Rotation, ping};
use crate::log;
use crate::runtime::{Runtime, Stream, within};
use crate::target::{AttemptHistory, Moved, Target};
use crate::watched::locked;

/// How many bytes are read from a node before the other nodes and tasks have their turn.
const READ_PER_WAKE: usize = 64 * 1024;

/// The limit for [`Flood::level`]. If twice the largest reply that the core accepts is more, that is the limit.
const FLOOD: usize = 2 * 1024 * 1024;

/// While the node sends nothing, [`Flood::level`] falls by this many bytes per microsecond.
const FLOOD_DECAY: u64 = 8;

/// If this many bytes wait to be written, the connection takes no more from the core.
const OUTPUT_FULL: usize = 64 * 1024;

/// How many probes may run at the same time. The core asks for one each second, but a probe may take longer: it needs two round
/// trips or more, and its first packet may be lost.
const PROBES: usize = 2;

/// The pause after a request for new credentials has failed. `first` is also the lower limit for [`Login::renew_after`].
const LOGIN_PAUSE: Backoff = Backoff {
    first: Duration::from_millis(200),
    longest: Duration::from_secs(2),
};

/// A request for new credentials has failed if it takes longer than this.
const LOGIN_PATIENCE: Duration = Duration::from_secs(10);

/// No timer is set further ahead than this.
const LONGEST_TIMER: Duration = Duration::from_hours(24 * 365);

/// A new connection, the watches on it, and its credentials if there is a [`Provider`].
type Connected = (Opened, Option<Moved>, Updates, Option<Credentials>);

/// The sources of [`Update`]s. Their timers are polled only when they fire, and not each time that a reply wakes the task.
type Updates = SelectAll<BoxStream<'static, Update>>;

/// A change that concerns an open connection.
enum Update {
    /// New credentials, before those of the connection expire.
    Credentials(Credentials),
    /// The host name leads to another address.
    NameMoved(String),
}

pub(crate) struct Transport {
    /// The core's name for the current connection; `None` if there is none.
    pub(crate) conn: Option<Conn>,
    target: Target,
    history: AttemptHistory,
    /// The connection counts as failed until the server sends something. The TLS handshake is no answer, because a proxy may
    /// complete it for a server that is gone.
    rotation: Rotation,
    state: SocketState,
    /// Set while the connection is open and sentinels watch its address.
    moved: Option<Moved>,
    /// Empty unless the connection is open.
    updates: Updates,
    /// The checks whether a silent node still answers, the oldest first. Each ends when the node answers on its connection, or
    /// when that connection fails.
    probes: VecDeque<BoxFuture<'static, io::Result<()>>>,
    /// Whether the futures above were polled since the task was woken.
    is_background_polled: bool,
    /// Bytes that were read, for the core.
    input: BytesMut,
    /// Bytes that the socket has not accepted yet.
    output: BytesMut,
    /// Events that the core does not know yet.
    news: TransportEvents,
    /// Why writing has failed. The connection still reads to the end, because a server that refuses a client sends the
    /// reason before it closes.
    broken: Option<io::Error>,
    /// Whether reading must wait: either the socket has no more bytes and will wake the task, or the node has sent too much.
    is_drained: bool,
    /// How many bytes were read since the task was woken.
    taken: usize,
    flood: Flood,
    /// The highest level of `flood`; see [`FLOOD`].
    flood_limit: u64,
}

/// Notices a node that sends without end. Each byte that is read raises the level. Writes and pauses lower it, but not below 0.
#[derive(Debug, Default)]
struct Flood {
    level: u64,
    /// Since when the node has sent nothing; `None` if it sent something last.
    paused_at: Option<Instant>,
}

enum SocketState {
    Connecting {
        attempt: BoxFuture<'static, io::Result<Connected>>,
        /// The reason to give if the present step times out. The attempt sets it at each step.
        timeout_reason: Arc<Mutex<Option<String>>>,
    },
    Down,
    Up(Box<dyn Stream>),
}

/// What has happened to a connection, in the order in which the core must learn it. The [input](Transport::input) comes after
/// `connected`.
#[derive(Debug, Default)]
struct TransportEvents {
    timeout_reason: Option<String>,
    credentials: Option<Credentials>,
    /// The name for the primary in errors, if sentinels have found it. The name of the node has only the address of a sentinel.
    primary: Option<String>,
    connected: bool,
    probed: bool,
    failed: Option<String>,
    /// The sentinels have named another primary.
    moved: Option<String>,
    /// The host name leads to another address. The connection is still open.
    name_moved: Option<String>,
}

impl Transport {
    pub(crate) fn new(target: Target, in_cluster: bool, largest_reply: usize) -> Self {
        Self {
            conn: None,
            history: AttemptHistory::new(&target, in_cluster),
            target,
            rotation: Rotation::default(),
            state: SocketState::Down,
            moved: None,
            updates: Updates::new(),
            probes: VecDeque::new(),
            is_background_polled: true,
            input: BytesMut::new(),
            output: BytesMut::new(),
            news: TransportEvents::default(),
            broken: None,
            is_drained: true,
            taken: 0,
            flood: Flood::default(),
            flood_limit: FLOOD.max(largest_reply.saturating_mul(2)) as u64,
        }
    }

    /// The address of the node, or its sentinels.
    pub(crate) const fn target(&self) -> &Target {
        &self.target
    }

    /// Starts to connect, and drops an existing connection. The core sets the time limit.
    pub(crate) fn connect(
        &mut self,
        conn: Conn,
        runtime: &Arc<dyn Runtime>,
        provider: Option<&Provider>,
    ) {
        self.disconnect();
        self.conn = Some(conn);
        let provider = provider.cloned();
        let runtime = Arc::clone(runtime);
        let (target, history) = (self.target.clone(), self.history.clone());
        let timeout_reason = Arc::new(Mutex::new(None));
        let shared = Arc::clone(&timeout_reason);
        let on_step = move |reason: &str| *locked(&shared) = Some(reason.to_owned());
        let attempt = Box::pin(async move {
            let login = match &provider {
                Some(provider) => {
                    on_step("no credentials: the function did not return them in time");
                    Some(provider.login().await?)
                }
                None => None,
            };
            let began = runtime.now();
            let connecting = target.connect_watched(&runtime, &history, &on_step);
            let (opened, moved, name_moves) = connecting.await?;
            let mut updates = Updates::new();
            updates.extend(name_moves.map(|it| it.map(Update::NameMoved).boxed()));
            let renew_after = login.as_ref().and_then(|it| it.renew_after);
            if let Some((provider, after)) = provider.zip(renew_after) {
                // the credentials have aged meanwhile
                let age = runtime.now().saturating_duration_since(began);
                updates.push(provider.renewals(runtime, after.saturating_sub(age)));
            }
            Ok((opened, moved, updates, login.map(|it| it.credentials)))
        });
        self.state = SocketState::Connecting {
            attempt,
            timeout_reason,
        };
    }

    /// Starts to check whether the node answers on a second connection.
    pub(crate) fn probe(&mut self, runtime: &Arc<dyn Runtime>) {
        if matches!(&self.state, SocketState::Up(stream) if !stream.allows_probes()) {
            return;
        }
        // sentinels may be slow, or name another server
        let named = self.moved.as_ref().map(|(at, _)| Target::Fixed(at.clone()));
        let target = named.unwrap_or_else(|| self.target.clone());
        let runtime = Arc::clone(runtime);
        if self.probes.len() == PROBES {
            self.probes.pop_front();
        }
        self.probes.push_back(Box::pin(async move {
            ping(target.connect(&runtime).await?.0).await
        }));
        self.is_background_polled = false;
    }

    /// The core ends the connection, for example because the server is full. In a cluster, the next one begins with the next
    /// address of the name.
    pub(crate) fn give_up(&mut self) {
        self.rotation.has_failed = true;
        self.disconnect();
    }

    /// Closes the socket and empties the buffers.
    pub(crate) fn disconnect(&mut self) {
        self.close_sockets();
        self.conn = None;
        self.rotation = Rotation::default();
        self.input = BytesMut::new();
        self.output = BytesMut::new();
        self.news = TransportEvents::default();
    }

    /// Allows the connection to read again, at the beginning of a poll.
    pub(crate) const fn wake(&mut self) {
        self.is_drained = !matches!(self.state, SocketState::Up(_));
        self.taken = 0;
        self.is_background_polled = false;
    }

    /// Whether the connection has emptied the socket or reached the read limit since [`wake`](Self::wake).
    pub(crate) const fn is_drained(&self) -> bool {
        self.is_drained
    }

    /// Whether reading stopped at the limit. Then there may be more bytes, although the socket will not wake the task.
    pub(crate) const fn has_reached_read_limit(&self) -> bool {
        self.taken >= READ_PER_WAKE
    }

    /// Goes on connecting, or reads up to the limit.
    pub(crate) fn receive(&mut self, cx: &mut Context<'_>, scratch: &mut [u8], now: Instant) {
        if let SocketState::Connecting {
            attempt,
            timeout_reason,
        } = &mut self.state
        {
            match attempt.as_mut().poll(cx) {
                Poll::Pending => self.news.timeout_reason = locked(timeout_reason).take(),
                Poll::Ready(Ok((opened, moved, updates, credentials))) => {
                    self.rotation = opened.rotation;
                    self.updates = updates;
                    self.state = SocketState::Up(opened.stream);
                    self.news.credentials = credentials;
                    self.news.primary = moved.as_ref().map(|(at, _)| format!("primary {at}"));
                    self.moved = moved;
                    self.is_background_polled = false;
                    self.news.connected = true;
                    self.is_drained = false;
                }
                Poll::Ready(Err(error)) => self.fail(&error),
            }
        }
        self.read(cx, scratch, now);
        if self.flood.level > self.flood_limit {
            let words = "it sends far more than it was asked for: messages have piled up during a pause of this process, or it is no Redis server";
            self.fail(&io::Error::other(words));
        }
        self.poll_background(cx);
    }

    /// Polls the probes, the credentials and the watches on the address.
    fn poll_background(&mut self, cx: &mut Context<'_>) {
        if self.is_background_polled {
            return;
        }
        self.is_background_polled = true;
        self.probes.retain_mut(|probe| {
            let outcome = probe.as_mut().poll(cx);
            self.news.probed |= matches!(outcome, Poll::Ready(Ok(())));
            outcome.is_pending()
        });
        if self.news.probed {
            // the answer to another probe would restart the time after which the core closes the silent connection
            self.probes.clear();
        }
        while !self.updates.is_empty()
            && let Poll::Ready(Some(update)) = self.updates.poll_next_unpin(cx)
        {
            match update {
                Update::Credentials(new) => self.news.credentials = Some(new),
                Update::NameMoved(reason) => self.news.name_moved = Some(reason),
            }
        }
        if let Some((_, moved)) = &mut self.moved
            && let Poll::Ready(error) = moved.as_mut().poll(cx)
        {
            self.close_sockets();
            self.news.moved = Some(error.to_string());
        }
    }

    fn read(&mut self, cx: &mut Context<'_>, scratch: &mut [u8], now: Instant) {
        while !self.is_drained {
            let SocketState::Up(stream) = &mut self.state else {
                return;
            };
            match stream.poll_read(cx, scratch) {
                Poll::Ready(Ok(0)) => {
                    let end = io::Error::other("the server closed the connection");
                    let why = self.broken.take().unwrap_or(end);
                    self.fail(&why);
                }
                Poll::Ready(Ok(len)) => {
                    self.rotation.has_failed = false;
                    self.taken += len;
                    self.flood.received(len, now);
                    self.is_drained = self.has_reached_read_limit();
                    self.input
                        .extend_from_slice(scratch.get(..len).unwrap_or(scratch));
                }
                Poll::Ready(Err(error)) => self.fail(&error),
                Poll::Pending => {
                    self.is_drained = true;
                    self.flood.paused_at.get_or_insert(now);
                    if let Some(error) = self.broken.take() {
                        self.fail(&error);
                    }
                }
            }
        }
    }

    /// Writes until the socket is full.
    pub(crate) fn send(&mut self, cx: &mut Context<'_>) {
        while let SocketState::Up(stream) = &mut self.state {
            if self.output.is_empty() || self.broken.is_some() {
                break;
            }
            // A caller may run this while it submits a request. A panic would leave that lock in the core, with no guard to end it.
            let written = catch_unwind(AssertUnwindSafe(|| stream.poll_write(cx, &self.output)));
            match written.unwrap_or_else(|_| Err(io::Error::other("the socket panicked")).into()) {
                Poll::Ready(Ok(0)) => self.stop_writing(io::ErrorKind::WriteZero.into()),
                Poll::Ready(Ok(len)) => {
                    self.output.advance(len.min(self.output.len()));
                    self.flood.wrote(len);
                }
                Poll::Ready(Err(error)) => self.stop_writing(error),
                Poll::Pending => break,
            }
        }
    }

    /// Whether the output buffer has room. If it is full, the bytes wait in the core.
    pub(crate) fn takes_output(&self) -> bool {
        self.output.len() < OUTPUT_FULL
    }

    /// Takes bytes from the core, and returns how many.
    pub(crate) fn take_output(&mut self, conn: Conn, bytes: &[u8]) -> usize {
        if self.conn != Some(conn) || !self.takes_output() {
            return 0;
        }
        self.output.extend_from_slice(bytes);
        bytes.len()
    }

    /// Whether nothing is left to write, or the connection is not open. False after a failed write, until the client's task
    /// has closed the connection.
    pub(crate) fn is_sent(&self) -> bool {
        self.output.is_empty() || !matches!(self.state, SocketState::Up(_))
    }

    /// Tells the core what has happened since the last call, and passes it the input.
    pub(crate) fn report_to(&mut self, core: &mut CoreClient, now: quorlock_core::Instant) {
        let Some(conn) = self.conn else {
            return;
        };
        let news = mem::take(&mut self.news);
        if let Some(reason) = news.timeout_reason {
            core.set_timeout_reason(conn, &reason);
        }
        if let Some(credentials) = news.credentials {
            core.set_credentials(now, conn.node(), credentials);
        }
        if let Some(primary) = news.primary {
            core.set_server_name(conn, &primary);
        }
        if news.connected {
            core.handle_connected(now, conn);
        }
        if !self.input.is_empty() {
            core.handle_input(now, conn, &self.input);
            self.input.clear();
        }
        if news.probed {
            core.handle_probed(now, conn);
        }
        if let Some(reason) = news.failed {
            core.handle_disconnected(now, conn, &reason);
        }
        if let Some(reason) = news.moved {
            core.handle_moved(now, conn, &reason);
        }
        if let Some(reason) = news.name_moved {
            core.handle_name_moved(now, conn, &reason);
        }
        if self.takes_output() {
            core.handle_writable(conn);
        }
    }

    fn stop_writing(&mut self, error: io::Error) {
        self.broken = Some(error);
        self.is_drained = false;
    }

    fn fail(&mut self, error: &io::Error) {
        self.news.failed = Some(error.to_string());
        self.close_sockets();
    }

    /// Closes the socket of the connection, and those of its probes and its watches.
    fn close_sockets(&mut self) {
        self.state = SocketState::Down;
        self.moved = None;
        self.updates.clear();
        self.probes.clear();
        self.broken = None;
        self.is_drained = true;
        self.flood = Flood::default();
    }
}

impl Flood {
    fn received(&mut self, len: usize, now: Instant) {
        if let Some(since) = self.paused_at.take() {
            let micros = now.saturating_duration_since(since).as_micros();
            let micros = u64::try_from(micros).unwrap_or(u64::MAX);
            self.level = self
                .level
                .saturating_sub(micros.saturating_mul(FLOOD_DECAY));
        }
        self.level += len as u64;
    }

    /// A write lowers the level by its length, but not below 0. So past writes do not allow the node to send more later.
    const fn wrote(&mut self, len: usize) {
        self.level = self.level.saturating_sub(len as u64);
    }
}

/// The credentials for one connection; see [`Builder::logins`](crate::Builder::logins).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// The user name and password.
    pub credentials: Credentials,
    /// After this time, the connection asks for new credentials. If that fails, it logs a warning, keeps the old ones, and asks
    /// again after 0.2 to 2 s. `None` if the credentials do not expire.
    pub renew_after: Option<Duration>,
}

/// The function that returns the credentials for each connection.
#[derive(Clone)]
pub(crate) struct Provider(
    pub(crate) Arc<dyn Fn() -> BoxFuture<'static, io::Result<Login>> + Send + Sync>,
);

impl Provider {
    /// # Errors
    /// The function has failed. A panic counts as a failure, because it would end the client and all its locks.
    pub(crate) async fn login(&self) -> io::Result<Login> {
        let asking = AssertUnwindSafe(async { (self.0)().await });
        let panicked = |_| Err(io::Error::other("the function panicked"));
        let login = asking.catch_unwind().await.unwrap_or_else(panicked);
        login.map_err(|error| io::Error::new(error.kind(), format!("no credentials: {error}")))
    }

    /// Renews the credentials `after` this time, and then whenever they are due. It ends with credentials that do not expire.
    fn renewals(self, runtime: Arc<dyn Runtime>, after: Duration) -> BoxStream<'static, Update> {
        let next = async |(provider, runtime, after): (Self, Arc<dyn Runtime>, Option<_>)| {
            let login = provider.renew(&*runtime, after?).await;
            let update = Update::Credentials(login.credentials);
            Some((update, (provider, runtime, login.renew_after)))
        };
        unfold((self, runtime, Some(after)), next).boxed()
    }

    /// Asks for new credentials `after` this time, and tries again until it has them. The connection keeps the old ones meanwhile.
    async fn renew(&self, runtime: &dyn Runtime, after: Duration) -> Login {
        let (mut pause, mut failures) = (after.clamp(LOGIN_PAUSE.first, LONGEST_TIMER), 0_u32);
        loop {
            runtime.timer(runtime.now() + pause).await;
            let answer = within(runtime, LOGIN_PATIENCE, self.login()).await;
            match answer.flatten() {
                Ok(login) => return login,
                Err(error) if failures == 0 => log::login_failed(&error),
                Err(_) => {}
            }
            failures = failures.saturating_add(1);
            pause = LOGIN_PAUSE.pause(failures);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

    use core::task::Waker;
    use core::time::Duration;

    use super::*;
    use crate::address::Address;

    /// A peer that follows a script and then stays silent.
    #[derive(Default)]
    struct Script {
        reads: VecDeque<io::Result<&'static [u8]>>,
        writes: VecDeque<io::Result<usize>>,
    }

    impl Stream for Script {
        fn poll_read(&mut self, _: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
            let Some(read) = self.reads.pop_front() else {
                return Poll::Pending;
            };
            Poll::Ready(read.map(|bytes| {
                buffer
                    .get_mut(..bytes.len())
                    .unwrap()
                    .copy_from_slice(bytes);
                bytes.len()
            }))
        }

        fn poll_write(&mut self, _: &mut Context<'_>, _: &[u8]) -> Poll<io::Result<usize>> {
            self.writes.pop_front().map_or(Poll::Pending, Poll::Ready)
        }
    }

    fn connection(script: Script) -> Transport {
        let place = Target::Fixed(Address::Unix("/s".into()));
        let mut connection = Transport::new(place, false, 0);
        connection.state = SocketState::Up(Box::new(script));
        connection.output.extend_from_slice(b"request");
        connection.wake();
        connection
    }

    fn receive(connection: &mut Transport) -> TransportEvents {
        let mut cx = Context::from_waker(Waker::noop());
        connection.receive(&mut cx, &mut vec![0; 16 * 1024], Instant::now());
        mem::take(&mut connection.news)
    }

    /// Returns whether the socket has accepted bytes.
    fn send(connection: &mut Transport) -> bool {
        let before = connection.output.len();
        connection.send(&mut Context::from_waker(Waker::noop()));
        connection.output.len() < before
    }

    #[test]
    fn after_a_failed_write_the_last_words_are_read_first() {
        let words: &[u8] = b"-ERR max number of clients reached\r\n";
        let mut connection = connection(Script {
            reads: [Ok(words)].into(),
            writes: [Ok(3), Err(io::ErrorKind::BrokenPipe.into()), Ok(4)].into(),
        });
        assert!(send(&mut connection));
        assert_eq!(connection.output, b"uest"[..]);
        assert!(!connection.is_drained());
        let news = receive(&mut connection);
        assert_eq!(connection.input, words);
        assert_eq!(news.failed.as_deref(), Some("broken pipe"));
        assert!(
            !send(&mut connection),
            "the connection wrote to a broken socket"
        );
    }

    #[test]
    fn the_end_of_the_stream_comes_after_what_was_sent() {
        let mut connection = connection(Script {
            reads: [Ok(&b"+O"[..]), Ok(b"K\r\n"), Ok(b"")].into(),
            ..Script::default()
        });
        let news = receive(&mut connection);
        assert_eq!(connection.input, b"+OK\r\n"[..]);
        let reason = "the server closed the connection";
        assert!(!news.connected);
        assert_eq!(news.failed.as_deref(), Some(reason));
    }

    #[test]
    fn a_write_that_waits_does_not_keep_from_reading() {
        let mut connection = connection(Script {
            reads: [Ok(&b"+OK\r\n"[..])].into(),
            ..Script::default()
        });
        assert!(!send(&mut connection));
        receive(&mut connection);
        assert_eq!(connection.input, b"+OK\r\n"[..]);
        assert!(connection.is_drained());
    }

    #[test]
    fn a_peer_that_never_stops_is_left_for_the_others_after_a_while() {
        let chunk: &[u8] = &[b'x'; 1_000];
        let chunks = 100;
        let mut connection = connection(Script {
            reads: (0..chunks).map(|_| Ok(chunk)).collect(),
            ..Script::default()
        });
        receive(&mut connection);
        let first = connection.input.len();
        assert!(connection.is_drained() && connection.has_reached_read_limit());
        assert!(
            (READ_PER_WAKE..READ_PER_WAKE + chunk.len()).contains(&first),
            "{first}"
        );
        connection.wake();
        receive(&mut connection);
        assert_eq!(connection.input.len(), chunks * chunk.len());
        assert!(connection.is_drained() && !connection.has_reached_read_limit());
    }

    /// Reads chunks of 16 kB until the connection gives up or has read a thousand of them, which is more than [`FLOOD`]. Returns
    /// how many it has read.
    fn chunks_until_left(mut between: impl FnMut(&mut Transport, &mut Instant)) -> usize {
        const CHUNK: &[u8] = &[b'x'; 16 * 1024];
        let mut connection = connection(Script::default());
        let mut now = Instant::now();
        let mut cx = Context::from_waker(Waker::noop());
        for count in 1..=1_000 {
            connection.state = SocketState::Up(Box::new(Script {
                reads: [Ok(CHUNK)].into(),
                writes: [Ok(connection.output.len())].into(),
            }));
            connection.wake();
            connection.receive(&mut cx, &mut vec![0; CHUNK.len()], now);
            if let Some(reason) = connection.news.failed.take() {
                assert!(reason.contains("far more than"), "{reason}");
                return count;
            }
            between(&mut connection, &mut now);
        }
        1_000
    }

    #[test]
    fn a_node_that_floods_is_left_and_an_honest_one_is_not() {
        assert_eq!(chunks_until_left(|_, _| {}), 129);
        // the client writes as much as the node sends
        let asked = |connection: &mut Transport, _: &mut Instant| {
            connection.output.extend_from_slice(&[b'x'; 16 * 1024]);
            send(connection);
        };
        assert_eq!(chunks_until_left(asked), 1_000);
        // the node pauses for longer than it sends
        let pausing = |_: &mut Transport, now: &mut Instant| *now += Duration::from_millis(3);
        assert_eq!(chunks_until_left(pausing), 1_000);
    }

    #[test]
    fn a_probe_ends_with_its_connection() {
        let mut connection = connection(Script {
            reads: [Ok(&b""[..])].into(),
            ..Script::default()
        });
        connection
            .probes
            .push_back(Box::pin(core::future::pending()));
        assert!(receive(&mut connection).failed.is_some());
        assert!(
            connection.probes.is_empty(),
            "the socket of the probe is still open"
        );
    }

    #[test]
    fn the_first_answer_ends_all_probes() {
        let mut connection = connection(Script::default());
        connection
            .probes
            .push_back(Box::pin(core::future::pending()));
        connection.probes.push_back(Box::pin(async { Ok(()) }));
        assert!(receive(&mut connection).probed);
        assert!(connection.probes.is_empty());
    }

    #[test]
    fn what_belongs_to_an_old_connection_is_forgotten() {
        let mut connection = connection(Script {
            reads: [Ok(&b"+half"[..])].into(),
            ..Script::default()
        });
        let mut cx = Context::from_waker(Waker::noop());
        connection.receive(&mut cx, &mut [0; 100], Instant::now());
        assert_eq!(connection.input, b"+half"[..]);
        connection.news = TransportEvents {
            credentials: Some(Credentials {
                username: None,
                password: "old".to_owned(),
            }),
            connected: true,
            probed: true,
            failed: Some("old".to_owned()),
            ..TransportEvents::default()
        };
        connection.disconnect();
        assert!(matches!(connection.state, SocketState::Down));
        assert!(connection.input.is_empty() && connection.output.is_empty());
        let news = receive(&mut connection);
        assert!(connection.input.is_empty() && news.failed.is_none());
        assert!(!news.connected && !news.probed && news.credentials.is_none());
    }
}
