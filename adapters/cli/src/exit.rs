//! The exit status of `quorlock`: that of its command, or one of its own.
//!
//! The numbers from 64 on come from BSD's sysexits.h; 126, 127 and 128 + signal are those of shells.

use core::fmt::Display;
use std::io::{self, ErrorKind};
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};

use rustix::io::Errno;
use rustix::process::Signal;
use signal_hook::low_level::emulate_default_handler;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Exit {
    status: u8,
    /// The signal that has ended the command or the wait for the lock, or has kept the command from starting.
    signal: Option<i32>,
}

/// If one of these signals kills the command, `quorlock` kills itself with it too. They ask a process to end.
const RERAISED: [Signal; 3] = [Signal::HUP, Signal::INT, Signal::TERM];

/// An error that ends `quorlock` with an exit status of its own.
#[derive(Clone, Debug)]
pub(crate) struct Failed {
    pub(crate) exit: Exit,
    pub(crate) error: String,
}

impl Exit {
    pub(crate) const SUCCESS: Self = Self::new(0);
    /// Bad arguments (`EX_USAGE`).
    pub(crate) const USAGE: Self = Self::new(64);
    /// Too few nodes could be used (`EX_UNAVAILABLE`).
    pub(crate) const UNAVAILABLE: Self = Self::new(69);
    /// The operating system lacks something that `quorlock` needs (`EX_OSERR`).
    pub(crate) const SYSTEM: Self = Self::new(71);
    /// The lock was lost before the command ended, or too few nodes know that the job is done (`EX_IOERR`).
    pub(crate) const LOST: Self = Self::new(74);
    /// The lock was not free in time, or `quorlock arm` has found a node in quarantine (`EX_TEMPFAIL`).
    pub(crate) const NOT_YET: Self = Self::new(75);

    pub(crate) const fn new(status: u8) -> Self {
        Self {
            status,
            signal: None,
        }
    }

    pub(crate) const fn status(self) -> u8 {
        self.status
    }

    /// The status that a shell returns if a signal has ended its command.
    pub(crate) fn by_signal(signal: i32) -> Self {
        Self {
            status: 128 | u8::try_from(signal).unwrap_or(0),
            signal: Some(signal),
        }
    }

    /// The status for a command that has ended.
    pub(crate) fn of_child(status: ExitStatus) -> Self {
        match (status.code(), status.signal()) {
            (Some(code), _) => Self::new(u8::try_from(code).unwrap_or(u8::MAX)),
            (None, Some(signal)) => Self::by_signal(signal),
            (None, None) => Self::new(u8::MAX),
        }
    }

    /// The status for a command that could not be started: 127 if it does not exist, 71 if the system lacks processes, memory
    /// or file descriptors, otherwise 126.
    pub(crate) fn of_exec_error(error: &io::Error) -> Self {
        if error.kind() == ErrorKind::NotFound {
            Self::new(127)
        } else if is_shortage(error) {
            Self::SYSTEM
        } else {
            Self::new(126)
        }
    }

    /// The status for the end of `main`. After a signal in [`RERAISED`], this kills the process with that signal instead, because an
    /// exit status would not do. After Ctrl-C, bash ends a script only if `SIGINT` has killed the current command. And systemd counts
    /// a service that `SIGTERM` has killed as stopped, but one that exits with 143 as failed.
    pub(crate) fn end(self) -> ExitCode {
        let signals = RERAISED.map(Signal::as_raw);
        // such a signal can't end the first process of a container
        if let Some(signal) = self.signal.filter(|it| signals.contains(it))
            && std::process::id() != 1
        {
            let _ = emulate_default_handler(signal);
        }
        ExitCode::from(self.status)
    }
}

impl Failed {
    pub(crate) fn new(exit: Exit, error: impl Display) -> Self {
        Self {
            exit,
            error: error.to_string(),
        }
    }

    /// An error that the user can solve by another argument or variable.
    pub(crate) fn usage(error: impl Display) -> Self {
        Self::new(Exit::USAGE, error)
    }

    /// An error of the operating system.
    pub(crate) fn system(what: &str, error: impl Display) -> Self {
        Self::new(Exit::SYSTEM, format_args!("{what}: {error}"))
    }
}

/// Whether the system lacks processes, memory or file descriptors.
pub(crate) fn is_shortage(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::AGAIN | Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_passes_its_status_on() {
        let table = [
            (0, 0),
            (3 << 8, 3),
            (255 << 8, 255),
            (9, 137),
            (15, 143),
            (2 | 0x80, 130),
        ];
        for (raw, code) in table {
            let exit = Exit::of_child(ExitStatus::from_raw(raw));
            assert_eq!(exit.status, code, "wait status {raw:#x}");
        }
    }

    #[test]
    fn a_missing_command_is_told_from_one_that_can_not_run() {
        let missing = io::Error::from(ErrorKind::NotFound);
        let denied = io::Error::from(ErrorKind::PermissionDenied);
        assert_eq!(Exit::of_exec_error(&missing), Exit::new(127));
        assert_eq!(Exit::of_exec_error(&denied), Exit::new(126));
        assert_eq!(Exit::of_exec_error(&Errno::AGAIN.into()), Exit::SYSTEM);
    }
}
