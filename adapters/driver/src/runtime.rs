//! What the driver needs from an async runtime: connections, timers, and a place for its task.
//!
//! The trait has only three required methods, so an adapter is one short file. The driver uses the trait behind `dyn`, so
//! clients and guards have no type parameter.

use core::fmt::Debug;
use core::future::{Future, poll_fn};
use core::net::SocketAddr;
use core::pin::{Pin, pin};
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::io;
use std::net::ToSocketAddrs;
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::Instant;

use futures_channel::oneshot;
use futures_util::future::{Either, select};

/// The client's task, for [`Runtime::spawn`].
pub type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// An async runtime.
#[async_trait::async_trait]
pub trait Runtime: Debug + Send + Sync + 'static {
    /// Looks up the addresses of a host, the preferred ones first. `host` may also be an IP address. If a lookup takes over a
    /// second, the driver starts more of them beside it. It also looks up the name of each connected node every 15 s.
    ///
    /// The default asks the system on a new thread. It uses no pool of the runtime: tokio's panics if no thread can be started.
    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = host.parse() {
            return Ok(vec![SocketAddr::new(address, port)]);
        }
        let (name, (sender, found)) = ((host.to_owned(), port), oneshot::channel());
        let thread = thread::Builder::new().name("quorlock-lookup".to_owned());
        let started = thread.spawn(move || sender.send(name.to_socket_addrs()));
        started.map_err(|it| io::Error::other(format!("no thread to look up the name: {it}")))?;
        Ok(found.await.map_err(io::Error::other)??.collect())
    }

    /// Connects to a TCP port and sets `TCP_NODELAY`: a lock command is one small write that waits for its answer.
    ///
    /// The driver calls this for each address of a host, and drops the future when it takes too long.
    async fn connect_tcp(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>>;

    /// Connects to a Unix domain socket. The default fails: some systems, such as Windows, have none.
    async fn connect_unix(&self, path: &Path) -> io::Result<Box<dyn Stream>> {
        let words = format!("{}: Unix sockets are not supported here", path.display());
        Err(io::Error::new(io::ErrorKind::Unsupported, words))
    }

    /// Runs a task in the background until the task or the runtime ends.
    ///
    /// The task yields often enough by itself. A runtime with a budget for each poll, such as tokio, may exempt it.
    fn spawn(&self, task: Task);

    /// A timer that is due at `at`. In the client's task, it should fire only after the runtime has polled its sockets.
    /// Otherwise the client may take a healthy node for silent, for example after its process was paused. If the runtime can't
    /// poll its sockets first, [`Stream::poll_read`] must try to read the socket before it returns `Pending`.
    fn timer(&self, at: Instant) -> Pin<Box<dyn Timer>>;

    /// How much later than usual a timer may fire. The client adds this to [`Timing::lost_notice`](crate::Timing::lost_notice).
    /// The default is zero.
    fn timer_delay(&self) -> Duration {
        Duration::ZERO
    }

    /// Whether the client may start a thread that ends its short pauses on time. That helps if timers fire a millisecond late, as
    /// tokio's do: waiters pause for less than that, and meanwhile their lock is unused. The thread only wakes the client's task, so
    /// a timer must be ready if it is polled after its time.
    ///
    /// By default, this is true if the runtime [has its own thread](Self::has_own_thread).
    fn wants_timer_thread(&self) -> bool {
        self.has_own_thread()
    }

    /// Whether the client's task and its connections go on while the threads of the program block. Then the drop of a
    /// [`Client`](crate::Client) waits for the answers to its releases: up to 50 ms, or 2 s after a job.
    fn has_own_thread(&self) -> bool {
        false
    }

    /// The monotonic clock of the timers.
    fn now(&self) -> Instant {
        Instant::now()
    }

    /// Whether [`now`](Self::now) and the nodes run on simulated time. Otherwise, if `now` falls behind the machine's clock, the
    /// client concludes that the machine was suspended, and counts that time against its leases.
    fn is_simulated(&self) -> bool {
        false
    }

    /// A random number for pauses, and for the choice of a permit. A simulation draws it from its seed, so that it can repeat a
    /// run. The id of a client always comes from the system, because two clients with one id could hold the same lock.
    fn random(&self) -> u64 {
        // without random numbers, `Builder::build` has already failed
        getrandom::u64().unwrap_or_default()
    }
}

/// A future that is ready once its time has come, and that can be reset.
pub trait Timer: Future<Output = ()> + Send {
    /// Sets a new time, whether the timer has fired or not. The next [`poll`](Future::poll) registers the waker.
    fn reset(self: Pin<&mut Self>, at: Instant);
}

/// A connected stream of bytes. Dropping it closes it.
///
/// There is no flush. A stream with a buffer for writing returns `Pending` until it has sent that buffer. The next write then
/// begins with the same bytes.
pub trait Stream: Send {
    /// Reads at most `buffer.len()` bytes into `buffer`. 0 means that the peer has closed the stream.
    ///
    /// # Errors
    /// The connection has failed.
    fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>>;

    /// Writes some of `bytes` and returns how many. Any thread may call this, with the waker of the client's task. Write at once,
    /// and return `Pending` only if the socket is full. `Pending` leaves the write to the client's task, and the process may end
    /// before that task runs.
    ///
    /// # Errors
    /// The connection has failed.
    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>>;

    /// Whether the client may test a silent node on a second stream, and replace this stream if the node answers there. The
    /// default is true. Return false if both streams would use the same connection.
    fn allows_probes(&self) -> bool {
        true
    }
}

/// Writes all of `bytes`.
pub(crate) async fn write_all(stream: &mut dyn Stream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match poll_fn(|cx| stream.poll_write(cx, bytes)).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => bytes = bytes.get(written..).unwrap_or_default(),
        }
    }
    Ok(())
}

/// A timer that is created when it is first polled, and reset after that.
#[derive(Default)]
pub(crate) struct Alarm {
    timer: Option<Pin<Box<dyn Timer>>>,
    /// The time for which the timer is set; `None` after it has fired.
    due: Option<Instant>,
}

impl Alarm {
    /// Ready at `at`; until then, it registers the waker. Each call may give another time.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        runtime: &dyn Runtime,
        at: Instant,
    ) -> Poll<()> {
        if self.due.replace(at) != Some(at)
            && let Some(timer) = &mut self.timer
        {
            timer.as_mut().reset(at);
        }
        let timer = self.timer.get_or_insert_with(|| runtime.timer(at));
        timer.as_mut().poll(cx).map(|()| self.due = None)
    }
}

/// A thread that wakes a task at an exact time; see [`Runtime::wants_timer_thread`]. It starts at the first use, and ends when this
/// is dropped.
#[derive(Default)]
pub(crate) struct TimerThread {
    sender: Option<mpsc::Sender<(Instant, Waker)>>,
    /// The time of the last call.
    set: Option<Instant>,
}

impl TimerThread {
    /// Wakes a task at `at`, and not at the time of an earlier call. Does nothing if the system has no thread left.
    pub(crate) fn wake_at(&mut self, at: Instant, waker: &Waker) {
        if self.set.replace(at) == Some(at) {
            return;
        }
        let sender = self.sender.get_or_insert_with(|| {
            let (sender, times) = mpsc::channel();
            let thread = thread::Builder::new().name("quorlock-timer".to_owned());
            _ = thread.spawn(move || Self::run(&times));
            sender
        });
        _ = sender.send((at, waker.clone()));
    }

    fn run(times: &mpsc::Receiver<(Instant, Waker)>) {
        while let Ok((mut at, mut waker)) = times.recv() {
            while let Ok(next) = times.recv_timeout(at.saturating_duration_since(Instant::now())) {
                (at, waker) = next;
            }
            waker.wake();
        }
    }
}

/// Runs `work`, and fails with `TimedOut` if it takes longer than `span`.
pub(crate) async fn within<T>(
    runtime: &dyn Runtime,
    span: Duration,
    work: impl Future<Output = T>,
) -> io::Result<T> {
    let timer = runtime.timer(runtime.now() + span);
    match select(pin!(work), timer).await {
        Either::Left((done, _)) => Ok(done),
        Either::Right(_) => Err(io::ErrorKind::TimedOut.into()),
    }
}
