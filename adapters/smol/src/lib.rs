#![doc = include_str!("../README.md")]
//!
//! The runtime for smol: sockets, timers and a thread. It re-exports all items of `quorlock-driver`.

use core::net::SocketAddr;
use core::pin::{Pin, pin};
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::io;
use std::panic::catch_unwind;
use std::process;
use std::sync::{Arc, OnceLock, Weak};
use std::thread;
use std::time::Instant;

pub use quorlock_driver::*;
use smol::channel::{self, Sender};
use smol::io::{AsyncRead, AsyncWrite};
use smol::net::TcpStream;
use smol::{Executor, Timer as Sleep};

/// A builder for a client with its own thread. So it renews leases and notices losses even if your tasks block their
/// threads.
#[must_use]
pub fn builder() -> Builder {
    Builder::new(|| Ok(Arc::new(SmolRuntime::on_own_thread()?)))
}

/// The runtime that a client uses; for [`Builder::new`].
#[derive(Clone, Debug)]
pub struct SmolRuntime {
    /// Weak, because the executor owns the client's task, which owns this.
    executor: Weak<Executor<'static>>,
    /// Dropping the last clone ends the thread.
    thread: Option<Sender<()>>,
}

impl SmolRuntime {
    /// An executor on a new thread. The thread ends after you have dropped its clients, and their futures and watches.
    ///
    /// # Errors
    /// The system has no thread or file descriptor left. Or this process is a fork of one that has called this function.
    pub fn on_own_thread() -> io::Result<Self> {
        // smol has one reactor for the process, and `fork` does not copy its thread
        static STARTED_IN: OnceLock<u32> = OnceLock::new();
        if *STARTED_IN.get_or_init(process::id) != process::id() {
            return Err(io::Error::other(
                "this process was forked after its parent had built a client: fork earlier",
            ));
        }
        // The first timer starts the reactor of smol, which panics if it can't. Here, that can still become an error.
        let first_timer = || {
            let timer = pin!(Sleep::after(Duration::from_secs(1)));
            timer
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_ready()
        };
        catch_unwind(first_timer)
            .map_err(|_| io::Error::other("no thread or file descriptor is left"))?;
        let executor = Arc::new(Executor::new());
        let (sender, ended) = channel::bounded(1);
        let runtime = Self {
            thread: Some(sender),
            ..Self::with_executor(&executor)
        };
        let thread = thread::Builder::new().name("quorlock".to_owned());
        thread.spawn(move || smol::block_on(executor.run(ended.recv())))?;
        Ok(runtime)
    }

    /// An executor that the caller runs and owns. The client's task ends with it. If other tasks of that executor block or
    /// compute for long, the client may fail to renew its leases.
    #[must_use]
    pub fn with_executor(executor: &Arc<Executor<'static>>) -> Self {
        Self {
            executor: Arc::downgrade(executor),
            thread: None,
        }
    }
}

#[async_trait::async_trait]
impl Runtime for SmolRuntime {
    async fn connect_tcp(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Box::new(SmolStream(stream)))
    }

    #[cfg(unix)]
    async fn connect_unix(&self, path: &std::path::Path) -> io::Result<Box<dyn Stream>> {
        Ok(Box::new(SmolStream(
            smol::net::unix::UnixStream::connect(path).await?,
        )))
    }

    fn has_own_thread(&self) -> bool {
        self.thread.is_some()
    }

    fn timer_delay(&self) -> Duration {
        // smol has one reactor for the process. If the thread that polls it blocks, another one takes over only after this time.
        Duration::from_millis(20)
    }

    fn wants_timer_thread(&self) -> bool {
        // smol does not round its timers up to whole milliseconds
        false
    }

    fn spawn(&self, task: quorlock_driver::Task) {
        match self.executor.upgrade() {
            Some(executor) => executor.spawn(task).detach(),
            // dropping the client's task reports the end to everything that waits for it
            None => drop(task),
        }
    }

    fn timer(&self, at: Instant) -> Pin<Box<dyn Timer>> {
        Box::pin(SmolTimer(Sleep::at(at)))
    }
}

struct SmolTimer(Sleep);

impl Future for SmolTimer {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        Pin::new(&mut self.0).poll(cx).map(drop)
    }
}

impl Timer for SmolTimer {
    fn reset(mut self: Pin<&mut Self>, at: Instant) {
        self.0.set_at(at);
    }
}

struct SmolStream<S>(S);

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for SmolStream<S> {
    fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }
}
