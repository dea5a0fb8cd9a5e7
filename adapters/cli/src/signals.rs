//! Catches signals, and decides whether they end the process.

use core::fmt::Display;
use core::sync::atomic::{AtomicBool, Ordering};
use std::fs;
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, LazyLock};

use nix::sys::signal::{SIGCHLD, SigSet, SigmaskHow, Signal as Named};
use rustix::process::{Pid, Signal};
use signal_hook::flag::register_conditional_shutdown;
use signal_hook::iterator::backend::SignalDelivery;
use signal_hook::iterator::exfiltrator::SignalOnly;

/// Signals that this process does not catch: it can't catch them, they report a fault in this program, or Rust ignores them
/// (`SIGPIPE`). Or a terminal uses them to stop a job; then the kernel decides, and stops only a job that a shell can continue.
const LEFT_ALONE: [Signal; 13] = [
    Signal::ABORT,
    Signal::BUS,
    Signal::FPE,
    Signal::ILL,
    Signal::KILL,
    Signal::PIPE,
    Signal::SEGV,
    Signal::STOP,
    Signal::SYS,
    Signal::TRAP,
    Signal::TSTP,
    Signal::TTIN,
    Signal::TTOU,
];

/// True until [`Signals`] handles the signals.
static ARE_FATAL: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(true.into()));

/// Catches all signals except the real-time ones, the ignored ones and [`LEFT_ALONE`], and misses none.
#[derive(Debug)]
pub(crate) struct Signals(SignalDelivery<UnixStream, SignalOnly>);

impl Signals {
    /// Starts to catch signals. On Linux, an ignored signal stays ignored, in this process and in those that it starts. So after
    /// `nohup quorlock run ..`, the command survives a hangup too. A blocked signal stays blocked. There are two exceptions. This
    /// process always catches `SIGCHLD`, to learn that a child has ended. And a child does not inherit an ignored `SIGPIPE`.
    ///
    /// Call this before the process starts a thread. Otherwise that thread may lose a signal. Start later threads within
    /// [`with_caught_signals_blocked`].
    ///
    /// # Errors
    /// The process has no file descriptor left.
    pub(crate) fn start() -> io::Result<Self> {
        let status = own_status();
        let taken = caught().filter(|it| *it == SIGCHLD || !ignored_in(&status, *it as i32));
        let taken = taken.map(|it| it as i32);
        let (read, write) = UnixStream::pair()?;
        // `signal_hook` drops a signal that comes while it installs the handler, so signals have to wait
        let mut blocked = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
        let delivery = SignalDelivery::with_pipe(read, write, SignalOnly, taken);
        ARE_FATAL.store(false, Ordering::SeqCst);
        blocked.remove(SIGCHLD);
        blocked.thread_set_mask()?;
        delivery.map(Self)
    }

    /// Readable when a signal has arrived.
    pub(crate) fn inbox(&self) -> &UnixStream {
        self.0.get_read()
    }

    /// The signals since the last call, each of them once.
    pub(crate) fn take(&mut self) -> impl Iterator<Item = Signal> {
        self.0.pending().filter_map(Signal::from_named_raw)
    }
}

/// The text of /proc/self/status; empty without /proc.
pub(crate) fn own_status() -> String {
    status_of("self")
}

/// Whether a process ignores a signal. False without /proc, or if the process is gone.
pub(crate) fn ignores(pid: Pid, signal: Signal) -> bool {
    ignored_in(&status_of(pid), signal.as_raw())
}

/// The status file of a process in /proc. It has the name of the program, which need not be UTF-8.
fn status_of(process: impl Display) -> String {
    let status = fs::read(format!("/proc/{process}/status")).unwrap_or_default();
    String::from_utf8_lossy_owned(status)
}

/// Lets Ctrl-C and `docker stop` end this process if it is the first process of a container (PID 1), until [`Signals::start`]. The
/// kernel drops each signal that PID 1 does not catch.
pub(crate) fn let_signals_end_first_process() {
    if std::process::id() != 1 {
        return;
    }
    let status = own_status();
    let signals = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM].map(Signal::as_raw);
    for signal in signals.into_iter().filter(|it| !ignored_in(&status, *it)) {
        // this fails only for a signal that no process can catch
        let _ = register_conditional_shutdown(signal, 128 + signal, Arc::clone(&ARE_FATAL));
    }
}

/// Blocks all signals but the real-time ones during `work`. A process that `work` starts must [`unblock`] them.
///
/// `quorlock` starts the keeper in this way. Otherwise Ctrl-Z could stop the keeper before `exec`. `quorlock` would wait for it
/// without stopping, and the shell would wait for `quorlock`.
pub(crate) fn blocked_during<T>(work: impl FnOnce() -> T) -> T {
    with_blocked(Named::iterator().collect(), work)
}

/// Runs `work`, which may start threads. These threads inherit a mask that blocks the signals of [`Signals`].
///
/// So only the main thread takes a signal, and the handler has run before that thread goes on. Another thread could take a signal
/// and then have to wait for a processor, while the main thread finds no signal and starts the command.
pub(crate) fn with_caught_signals_blocked<T>(work: impl FnOnce() -> T) -> T {
    with_blocked(caught().collect(), work)
}

fn with_blocked<T>(signals: SigSet, work: impl FnOnce() -> T) -> T {
    // setting a mask fails only if the arguments are not valid
    let before = signals.thread_swap_mask(SigmaskHow::SIG_BLOCK);
    let result = work();
    let _ = before.and_then(|it| it.thread_set_mask());
    result
}

/// All named signals except [`LEFT_ALONE`].
fn caught() -> impl Iterator<Item = Named> {
    Named::iterator().filter(|it| !LEFT_ALONE.map(Signal::as_raw).contains(&(*it as i32)))
}

/// Blocks the real-time signals and the others that [`Signals`] leaves alone, so that they can't end or stop this process. A
/// real fault still ends it.
pub(crate) fn block_uncaught() -> io::Result<()> {
    let mut uncaught = SigSet::all();
    caught().for_each(|signal| uncaught.remove(signal));
    Ok(uncaught.thread_block()?)
}

/// The signals that this thread does not block, without the real-time ones.
pub(crate) fn unblocked() -> Vec<i32> {
    let blocked = SigSet::thread_get_mask().unwrap_or_else(|_| SigSet::empty());
    let unblocked = Named::iterator().filter(|signal| !blocked.contains(*signal));
    unblocked.map(|signal| signal as i32).collect()
}

pub(crate) fn unblock(signals: impl IntoIterator<Item = i32>) -> io::Result<()> {
    let signals = signals.into_iter().flat_map(Named::try_from);
    Ok(signals.collect::<SigSet>().thread_unblock()?)
}

/// Whether a signal is ignored, from the mask in /proc/PID/status (see proc(5)). Without that file, no signal counts as
/// ignored.
fn ignored_in(status: &str, signal: i32) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .unwrap_or(0);
    let bit = u32::try_from(signal - 1).unwrap_or(u32::MAX);
    mask.checked_shr(bit)
        .is_some_and(|shifted| shifted & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mask_of_ignored_signals_is_read() {
        let [hangup, interrupt] = [Signal::HUP, Signal::INT].map(Signal::as_raw);
        let status =
            |mask: &str| format!("Name:\tsh\nSigBlk:\t0001\nSigIgn:\t{mask}\nSigCgt:\t1\n");
        assert!(ignored_in(&status("0000000000000001"), hangup));
        assert!(ignored_in(&status("0000000000001003"), hangup));
        assert!(!ignored_in(&status("0000000000001002"), hangup));
        assert!(ignored_in(&status("0000000000001002"), interrupt));
        assert!(!ignored_in(&status("nonsense"), hangup));
        assert!(!ignored_in("", hangup));
    }
}
