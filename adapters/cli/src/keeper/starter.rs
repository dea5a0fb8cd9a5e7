//! The process that becomes the command when the keeper lets it.
//!
//! The keeper can't start a process and look at the clock or at its signals in one step. So it first starts this process, which
//! has the place of the command and catches no signal. From then on, a signal to the whole job can't miss the command, and the
//! keeper can end it. The keeper then checks the deadline, and sends the standard input as the order to go on.

use core::convert::Infallible;
use std::ffi::OsString;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;

use rustix::io::Errno;

use super::link::receive_stdin;

/// The first argument of a starter. The others are the command.
pub(super) const ARGUMENT: &str = "__starter";

/// Runs the starter. Returns only if the command can't be started, and tells the keeper why.
pub(super) fn run(words: &[OsString]) -> io::Result<()> {
    let mut keeper = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let Err(error) = exec(&keeper, words);
    // this fails only if the keeper has died
    let _ = keeper.write_all(&number(&error).to_ne_bytes());
    Ok(())
}

/// The number of a system error.
pub(super) fn number(error: &io::Error) -> i32 {
    error.raw_os_error().unwrap_or(Errno::INVAL.raw_os_error())
}

fn exec(keeper: &UnixStream, words: &[OsString]) -> io::Result<Infallible> {
    rustix::stdio::dup2_stdin(receive_stdin(keeper)?)?;
    let (program, arguments) = words.split_first().ok_or(ErrorKind::InvalidInput)?;
    let error = Command::new(program).args(arguments).exec();
    if number(&error) != Errno::NOEXEC.raw_os_error() {
        return Err(error);
    }
    // A script without `#!`. Unlike glibc, musl does not pass it to /bin/sh. The shell finds it in `PATH`, and runs it.
    let mut shell = Command::new("/bin/sh");
    Err(shell.args(["-c", r#"exec "$0" "$@""#]).args(words).exec())
}
