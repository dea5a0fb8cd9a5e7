//! Lines for stderr, and the log.
//!
//! A thread of its own writes the lines. A full pipe blocks the writer, and the task that watches the lease must never
//! block: the command could outlive the lock. If 1,024 lines are waiting, new lines are dropped.

use core::time::Duration;
use std::env;
use std::io::{self, Write};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::thread;

use nix::sys::signal::{SIGXFSZ, SigSet};
use tracing_subscriber::EnvFilter;

const QUEUE: usize = 1_024;

/// A handle for writing to stderr. All clones share one queue.
#[derive(Clone, Debug)]
pub(crate) struct Console(SyncSender<Message>);

#[derive(Debug)]
enum Message {
    Line(Vec<u8>),
    Written(Sender<()>),
}

impl Console {
    /// A console that writes to stderr.
    ///
    /// # Errors
    /// The thread can't be started.
    pub(crate) fn start() -> io::Result<Self> {
        Self::over(io::stderr())
    }

    fn over(out: impl Write + Send + 'static) -> io::Result<Self> {
        let (sender, receiver) = sync_channel(QUEUE);
        thread::Builder::new()
            .name("stderr".to_owned())
            .spawn(move || write_all(&receiver, out))?;
        Ok(Self(sender))
    }

    /// Queues a line. `line` has no line feed at its end.
    pub(crate) fn line(&self, mut line: String) {
        line.push('\n');
        self.queue(line.into_bytes());
    }

    /// Blocks the thread until all queued lines are written, but not longer than `patience`.
    pub(crate) fn flush(&self, patience: Duration) {
        let (written, wait) = channel();
        if self.0.try_send(Message::Written(written)).is_ok() {
            // if stderr takes too long, the lines are lost
            let _ = wait.recv_timeout(patience);
        }
    }

    fn queue(&self, line: Vec<u8>) {
        // if the queue is full, the line is dropped
        let _ = self.0.try_send(Message::Line(line));
    }
}

/// The log passes each line in one call.
impl Write for Console {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.queue(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_all(queue: &Receiver<Message>, mut out: impl Write) {
    // A write beyond `ulimit -f` raises this signal. It would look like one from outside, and be passed on to the command.
    let _ = SigSet::from(SIGXFSZ).thread_block();
    for message in queue {
        match message {
            // if stderr is closed, there is no other place for the error
            Message::Line(line) => drop(out.write_all(&line)),
            Message::Written(tell) => drop(tell.send(())),
        }
    }
}

/// Starts the log. `RUST_LOG` selects the lines. Without it, `-v`, `-vv` and `-vvv` select info, debug and trace, and the
/// default is warnings, or errors if the command is `quiet`. The default leaves out warnings about nodes, because the
/// [report](crate::report) has them.
///
/// A `RUST_LOG` that is not valid gives only a warning, because it may be meant for the command.
pub(crate) fn start_log(console: Console, verbose: u8, quiet: bool) {
    let level = match verbose {
        0 if quiet => "error",
        0 => "warn,quorlock_driver::nodes=off",
        1 => "info",
        2 => "debug",
        _ => "trace",
    };
    let is_set = env::var_os(EnvFilter::DEFAULT_ENV).is_some_and(|value| !value.is_empty());
    let (filter, error) = match is_set.then(EnvFilter::try_from_default_env) {
        Some(Ok(filter)) => (filter, None),
        Some(Err(error)) => (EnvFilter::new(level), Some(error)),
        None => (EnvFilter::new(level), None),
    };
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(false)
        .with_writer(move || console.clone());
    // this fails only if a log exists, and nothing else starts one
    let _ = subscriber.try_init();
    if let Some(error) = error {
        tracing::warn!(%error, "quorlock can't parse RUST_LOG, and ignores it; the command still gets it");
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

    use std::sync::{Arc, Mutex, PoisonError};
    use std::time::Instant;

    use super::*;

    /// A pipe that blocks while a test holds its mutex.
    #[derive(Clone, Default)]
    struct Pipe(Arc<Mutex<Vec<u8>>>);

    impl Write for Pipe {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn lines_come_in_order() {
        let pipe = Pipe::default();
        let console = Console::over(pipe.clone()).unwrap();
        console.line("one".to_owned());
        console.clone().write_all(b"two\n").unwrap();
        console.line("three".to_owned());
        console.flush(Duration::from_secs(10));
        assert_eq!(*pipe.0.lock().unwrap(), b"one\ntwo\nthree\n");
    }

    #[test]
    fn a_full_pipe_does_not_block_the_caller() {
        let pipe = Pipe::default();
        let console = Console::over(pipe.clone()).unwrap();
        let blocked = pipe.0.lock().unwrap();
        let start = Instant::now();
        for number in 0..QUEUE * 2 {
            console.line(number.to_string());
        }
        console.flush(Duration::from_millis(20));
        assert!(start.elapsed() < Duration::from_secs(5));
        drop(blocked);
        let mut lines = 0;
        // the thread empties the queue step by step; dropped lines never arrive
        while lines < QUEUE && start.elapsed() < Duration::from_secs(20) {
            console.flush(Duration::from_secs(1));
            lines = String::from_utf8(pipe.0.lock().unwrap().clone())
                .unwrap()
                .lines()
                .count();
        }
        assert!((QUEUE..QUEUE * 2).contains(&lines), "{lines} lines");
    }
}
