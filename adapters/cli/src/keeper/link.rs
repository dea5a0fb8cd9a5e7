//! Starts the helper processes, and defines the messages between `quorlock` and the keeper.

use core::mem::MaybeUninit;
use core::time::Duration;
use std::ffi::OsString;
use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};

use crate::args::Background;
use crate::deadline::{Deadline, Moment};
use crate::report::LeftRunning;

/// A message from `quorlock` to the keeper.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum ToKeeper {
    /// Kill the starter, because `quorlock` has received a signal. This comes instead of [`Go`](Self::Go).
    Cancel,
    /// The new deadline, after the lease was renewed or lost.
    Deadline(Deadline),
    /// The answer to [`FromKeeper::Ready`]: let the command run.
    Go,
    /// `quorlock` has received this signal.
    Signal(i32),
    /// Prepare the command, because the lock is held. This is always the first order.
    Start(Assignment),
}

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Assignment {
    /// The program and its arguments.
    pub(crate) command: Vec<OsString>,
    /// The variables to add to its environment.
    pub(crate) variables: Vec<(String, OsString)>,
    /// The keeper starts with blocked signals. It unblocks these, so that the command gets the mask of `quorlock`.
    pub(crate) unblocked: Vec<i32>,
    /// What to do with processes that the command leaves running.
    pub(crate) background: Background,
    /// The time between `SIGTERM` and `SIGKILL` if `quorlock` or the command was killed.
    pub(crate) kill_after: Duration,
    pub(crate) deadline: Deadline,
}

/// A message from the keeper to `quorlock`.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) enum FromKeeper {
    /// The command has ended, and so have its other processes, unless `--background leave` lets them run. Always the last
    /// message.
    Ended(CommandEnded),
    /// The keeper gives up, because of this system error. Always the last message.
    Failed(i32),
    /// The command has ended, but some of its processes are still running.
    LeftRunning(LeftRunning),
    /// The command was not started, because this system error has kept the keeper from passing on its input. Always the last
    /// message.
    NoInput(i32),
    /// The command can't be started, because of this system error. Always the last message.
    NotStarted(i32),
    /// Processes were still running this long after `SIGTERM`, and the keeper has killed them.
    KilledAfter(Duration),
    /// The starter of the command waits for [`ToKeeper::Go`]. If Ctrl-Z has stopped `quorlock`, that answer comes only after `fg`.
    Ready,
    /// This process belongs to another user and can't be killed.
    Unkillable(i32),
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct CommandEnded {
    /// The status of the command, as `wait` returns it.
    pub(crate) status: i32,
    /// False if the starter has ended before the keeper let it run the command.
    pub(crate) was_started: bool,
    /// Why the keeper has ended the processes, if it has.
    pub(crate) ending: Option<Ending>,
    /// When the last process had ended.
    pub(crate) at: Moment,
}

/// Why the keeper ends all processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum Ending {
    /// The deadline has come.
    Deadline,
    /// The deadline has come while `quorlock` was stopped, for example by Ctrl-Z. So the lease was not renewed.
    Suspended,
    /// `quorlock` or the command was killed, the start was cancelled, or `--background kill` is set.
    Killed,
}

/// The command line that starts this program as a helper. `ps` shows it under `name`, so that `killall quorlock` does not
/// end it.
pub(super) fn helper(argument: &str, name: &str) -> io::Result<Command> {
    let program = if cfg!(target_os = "linux") {
        // works even if the file has been replaced
        "/proc/self/exe".into()
    } else {
        std::env::current_exe()?
    };
    let mut command = Command::new(program);
    command.arg0(name).arg(argument);
    Ok(command)
}

/// Encodes a message as one line of JSON.
pub(super) fn line(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    Ok(line)
}

/// Sends the standard input of the command to a helper, whose own standard input is the socket.
pub(super) fn send_stdin(to: &UnixStream, stdin: BorrowedFd<'_>) -> io::Result<()> {
    let descriptors = [stdin];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    sendmsg(to, &[IoSlice::new(b"\n")], &mut control, SendFlags::empty())?;
    Ok(())
}

pub(super) fn receive_stdin(from: &UnixStream) -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut byte = [0];
    recvmsg(
        from,
        &mut [IoSliceMut::new(&mut byte)],
        &mut control,
        RecvFlags::empty(),
    )?;
    let Some(RecvAncillaryMessage::ScmRights(mut sent)) = control.drain().next() else {
        return Err(io::ErrorKind::UnexpectedEof.into());
    };
    let descriptor = sent.next().ok_or(io::ErrorKind::UnexpectedEof)?;
    fcntl_setfd(&descriptor, FdFlags::CLOEXEC)?;
    Ok(descriptor)
}
