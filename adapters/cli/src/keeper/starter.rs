//! The process that becomes the command when the keeper lets it.
//!
//! The keeper can't start a process and look at the clock or at its signals in one step. So it first starts this process, which
//! has the place of the command and catches no signal. From then on, a signal to the whole job can't miss the command, and the
//! keeper can end it. The keeper then checks the deadline, and sends the standard input as the order to go on.

use core::convert::Infallible;
use std::env;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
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
    // a script without `#!`, which shells run with /bin/sh
    let mut shell = Command::new("/bin/sh");
    Err(shell.arg(find(program)).args(arguments).exec())
}

/// The path of a program, which is in `PATH` unless its name has a slash.
fn find(program: &OsStr) -> PathBuf {
    let path = env::var_os("PATH").filter(|_| !program.as_encoded_bytes().contains(&b'/'));
    let found = path.and_then(|path| {
        let mut places = env::split_paths(&path).map(|directory| directory.join(program));
        places.find(|place| {
            // as `execvp` does
            let found = fs::metadata(place);
            found.is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0)
        })
    });
    found.unwrap_or_else(|| program.into())
}
