#![doc = include_str!("../README.md")]
//!
//! The runtime for tokio: sockets, timers and a thread. It re-exports all items of `quorlock-driver`.

use core::pin::{Pin, pin};
use core::task::{Context, Poll, ready};
use core::{future::poll_fn, net::SocketAddr, panic::AssertUnwindSafe};
use std::io::{self, Read};
use std::{panic::catch_unwind, sync::Arc, sync::mpsc, thread, time::Instant};

use futures_util::stream::{FuturesUnordered, StreamExt};
pub use quorlock_driver::*;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::{self, Handle, RuntimeFlavor::MultiThread};
use tokio::sync::oneshot;
use tokio::task::{coop::unconstrained, yield_now};
use tokio::time::{self, Sleep, sleep_until};

/// A builder for a client with its own thread. So it renews leases and notices losses even if your tasks block their threads.
#[must_use]
pub fn builder() -> Builder {
    Builder::new(|| Ok(Arc::new(TokioRuntime::on_own_thread()?)))
}

/// The runtime that a client uses; for [`Builder::new`].
#[derive(Clone, Debug)]
pub struct TokioRuntime {
    handle: Handle,
    /// Its own thread, which ends when the last clone of the sender is dropped.
    thread: Option<Arc<oneshot::Sender<()>>>,
}

impl TokioRuntime {
    /// A runtime on a new thread. The thread ends after you have dropped its clients, and their futures and watches.
    ///
    /// # Errors
    /// The system has no thread or file descriptor left.
    pub fn on_own_thread() -> io::Result<Self> {
        let (sender, ended) = oneshot::channel();
        let (start, started) = mpsc::channel::<runtime::Runtime>();
        // Start the thread first. Otherwise a failed start would drop the runtime in the caller's task, which panics.
        let thread = thread::Builder::new().name("quorlock".to_owned());
        thread.spawn(move || started.recv().map(|runtime| runtime.block_on(ended)))?;
        // By default, a busy runtime polls its sockets only after 61 tasks, and says until then that they are empty.
        // An interval of 1 would cost an idle client one more system call for each reply.
        let mut builder = runtime::Builder::new_current_thread();
        let runtime = builder.event_interval(2).enable_all().build()?;
        let handle = runtime.handle().clone();
        let thread = Some(Arc::new(sender));
        start.send(runtime).map_err(io::Error::other)?;
        Ok(Self { handle, thread })
    }

    /// The runtime of the calling task, without a thread of its own. If tasks of that runtime block or compute for long, the
    /// client may fail to renew its leases. Time limits and the notice of a loss are then late too, but `is_held` stays right.
    /// I/O and time must be enabled (`enable_all`).
    ///
    /// # Errors
    /// The caller is not in a tokio runtime.
    pub fn current() -> io::Result<Self> {
        let handle = Handle::try_current().map_err(io::Error::other)?;
        Ok(Self::with_handle(handle))
    }

    /// The runtime of this handle; see [`current`](Self::current) for what it must provide.
    #[must_use]
    pub const fn with_handle(handle: Handle) -> Self {
        let thread = None;
        Self { handle, thread }
    }
}

#[async_trait::async_trait]
impl Runtime for TokioRuntime {
    async fn connect_tcp(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Box::new(TokioStream(stream)))
    }

    #[cfg(unix)]
    async fn connect_unix(&self, path: &std::path::Path) -> io::Result<Box<dyn Stream>> {
        let stream = tokio::net::UnixStream::connect(path).await?;
        Ok(Box::new(TokioStream(stream)))
    }

    fn spawn(&self, task: Task) {
        // the task yields by itself; with tokio's budget, a socket with more data would report "not ready"
        self.handle.spawn(IN_CLIENT.scope((), unconstrained(task)));
    }

    fn timer(&self, at: Instant) -> Pin<Box<dyn Timer>> {
        // a guard may create a timer on any thread
        let _context = self.handle.enter();
        Box::pin(TokioTimer {
            sleep: Box::pin(sleep_until(at.into())),
            looking: None,
            runtime: self.clone(),
        })
    }

    fn has_own_thread(&self) -> bool {
        self.thread.is_some()
    }

    fn now(&self) -> Instant {
        // Use the system's clock in two cases. With our own thread, no test can pause our runtime's clock. And `enter` would panic
        // while a thread ends, which happens if a thread-local value drops a guard.
        let is_ending = || Handle::try_current().is_err_and(|it| it.is_thread_local_destroyed());
        if self.thread.is_some() || is_ending() {
            return Instant::now();
        }
        let _context = self.handle.enter();
        time::Instant::now().into_std()
    }
}

tokio::task_local!(static IN_CLIENT: ());

/// A timer that checks the time itself, because tokio's fire late. In the client's task, it first lets tokio poll the sockets.
struct TokioTimer {
    sleep: Pin<Box<Sleep>>,
    /// `yield_now` is ready at its second poll. `FuturesUnordered` polls it again only after tokio has woken it.
    looking: Option<FuturesUnordered<Task>>,
    runtime: TokioRuntime,
}

impl Future for TokioTimer {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.sleep.deadline().into_std() <= self.runtime.now() {
            // only the client's task yields: another one may block, and then tokio would never wake it
            if IN_CLIENT.try_with(|()| ()).is_ok() {
                let looking = self.looking.get_or_insert_default();
                looking.extend(looking.is_empty().then(|| Box::pin(yield_now()) as Task));
                ready!(looking.poll_next_unpin(cx));
            }
            return Poll::Ready(());
        }
        // A task that blocks gets no new budget, and without one the timer would not be set.
        let sleep = pin!(unconstrained(self.sleep.as_mut()));
        // A tokio timer panics after its runtime was shut down. By then, the client is closed.
        catch_unwind(AssertUnwindSafe(|| sleep.poll(cx))).unwrap_or(Poll::Ready(()))
    }
}

impl Timer for TokioTimer {
    fn reset(mut self: Pin<&mut Self>, at: Instant) {
        self.sleep.as_mut().reset(at.into());
        self.looking.take_if(|yields| !yields.is_empty()); // a yield counts only if it began after the new time
    }
}

struct TokioStream<S>(S);

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for TokioStream<S>
where
    for<'a> SockRef<'a>: From<&'a S>,
{
    fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let mut read = ReadBuf::new(buffer);
        if Pin::new(&mut self.0).poll_read(cx, &mut read)?.is_ready() {
            return Poll::Ready(Ok(read.filled().len()));
        }
        if !Handle::try_current().is_ok_and(|it| it.runtime_flavor() == MultiThread) {
            return Poll::Pending;
        }
        // A yield does not poll the sockets while another worker polls them. If that worker is paused, tokio does not know what
        // has arrived. So read the socket directly.
        match (&*SockRef::from(&self.0)).read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
            result => Poll::Ready(result),
        }
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        // User tasks call this too. A task must send its release even without tokio budget, because the process may end next.
        let write = poll_fn(|cx| Pin::new(&mut self.0).poll_write(cx, bytes));
        pin!(unconstrained(write)).poll(cx)
    }
}
