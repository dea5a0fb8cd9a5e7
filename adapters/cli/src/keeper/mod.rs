//! The keeper: a process that ends the command in time, even if `quorlock` is stopped or killed.
//!
//! If `quorlock` were the parent of the command and someone stopped or killed it, the command would outlive the lock. So the
//! command is the child of another process:
//!
//! ```text
//! quorlock        holds the lock; tells the keeper a new deadline after each renewal
//!  └ keeper       ends the command at the last deadline that it knows, or when quorlock has died
//!     ├ command   and all that it starts
//!     └ witness   only in a terminal: knows which signals the whole job got
//! ```
//!
//! The keeper has its own process group, so that Ctrl-Z does not stop it. On Linux, it adopts every process that the command leaves
//! behind (`PR_SET_CHILD_SUBREAPER` in prctl(2)). So as long as the keeper has a child other than the witness, a process of the
//! command is running. If the keeper itself is killed, `quorlock` adopts these processes and kills them. It also kills them if the
//! keeper misses a deadline. In this module, a *step* is the command or a process that it has started. The *job* is the shell's job
//! in a terminal: the process group of `quorlock`.
//!
//! Other systems have no such adoption. There, only the command and its process group are ended, and `quorlock` does not
//! wait for processes that the command leaves running.

mod link;
mod process;
mod tree;
mod witness;

use core::time::Duration;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;

use bytes::Buf;
use link::{helper, line, send_stdin};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait, waitpid};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::{sleep, timeout};

use crate::exit::{Exit, Failed, is_shortage};
use crate::report::{self, Report};
use crate::signals::blocked_during;

pub(crate) use link::{Assignment, CommandEnded, Ending, FromKeeper, ToKeeper};
pub(crate) use tree::own_group;

/// The first argument of a keeper. In a terminal, the second one is the process group of the job.
const KEEPER: &str = "__keeper";

/// The variables that neither the keeper nor the command inherits. They may contain or name passwords, or come from an outer
/// `quorlock run`.
const HIDDEN: [&str; 9] = [
    "QUORLOCK_KEY",
    "QUORLOCK_KEYS",
    "QUORLOCK_NODES",
    "QUORLOCK_OWNER",
    "QUORLOCK_PASSWORD_FILE",
    "QUORLOCK_SHARDS",
    "QUORLOCK_TOKEN",
    "QUORLOCK_TOKENS",
    "QUORLOCK_USER",
];

/// How long the keeper may take to cancel the start of the command, on a busy machine.
const TIME_TO_CANCEL: Duration = Duration::from_millis(200);

/// How long the keeper may take to read an order before `quorlock` checks whether it is stopped.
const TIME_TO_READ: Duration = Duration::from_millis(20);

/// Runs the keeper, the starter or the witness, if this process is one of them.
pub(crate) fn run_helper() -> Option<Result<Exit, Failed>> {
    let mut arguments = std::env::args_os().skip(1);
    let helper = arguments.next()?;
    let ended = if helper == KEEPER {
        let job = arguments.next().and_then(|job| job.to_str()?.parse().ok());
        process::run(job.and_then(Pid::from_raw)).map(|()| Exit::SUCCESS)
    } else if helper == tree::STARTER {
        tree::run_starter(&arguments.collect::<Vec<_>>())
    } else if helper == witness::ARGUMENT {
        witness::run().map(|()| Exit::SUCCESS)
    } else {
        return None;
    };
    let what = "the process that watches the command has failed";
    Some(ended.map_err(|error| Failed::system(what, error)))
}

/// The connection of `quorlock` to its keeper.
#[derive(Debug)]
pub(crate) struct Keeper {
    /// `None` after the keeper has ended.
    pid: Option<Pid>,
    /// The keeper has ended with an error status, and not by a signal.
    has_failed: bool,
    /// Processes that a script has started before it became `quorlock` by `exec`. They do not belong to the command. Each
    /// has its start time, because a step of the command may get the id later.
    inherited: Vec<(Pid, u64)>,
    /// The process group of the job, in a terminal.
    job: Option<Pid>,
    orders: OwnedWriteHalf,
    news: Lines<BufReader<OwnedReadHalf>>,
}

impl Keeper {
    /// Starts a keeper, which waits for its first order. This must run in tokio's event loop.
    ///
    /// # Errors
    /// The system has no process or file descriptor left, or /proc does not show the processes of this PID namespace.
    pub(crate) fn start() -> io::Result<Self> {
        tree::check_proc()?;
        #[cfg(target_os = "linux")]
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
        let with_start = |pid| Some((pid, tree::started(pid)?));
        let inherited = tree::descendants()
            .into_iter()
            .filter_map(with_start)
            .collect();
        let (ours, its) = UnixStream::pair()?;
        send_stdin(&ours, io::stdin().as_fd())?;
        let job = own_group().filter(|_| tree::has_terminal());
        let mut command = helper(KEEPER, "lock-keeper")?;
        for name in HIDDEN {
            command.env_remove(name);
        }
        if let Some(job) = job {
            command.arg(job.to_string());
        }
        // No shell can continue a job that leads its session. The kernel ignores Ctrl-Z for such a job only if the keeper is in the
        // job's group or in another session. So the keeper stays in that group until it has started the starter and the witness.
        if job.is_none() || job != tree::own_session() {
            command.process_group(0);
        }
        let process = blocked_during(|| command.stdin(OwnedFd::from(its)).spawn())?;
        ours.set_nonblocking(true)?;
        let (news, orders) = tokio::net::UnixStream::from_std(ours)?.into_split();
        Ok(Self {
            pid: Some(Pid::from_child(&process)),
            has_failed: false,
            inherited,
            job,
            orders,
            news: BufReader::new(news).lines(),
        })
    }

    /// Sends an order. If the keeper has died, [`news`](Self::news) returns `None`.
    pub(crate) async fn tell(&mut self, order: &ToKeeper) {
        let line = line(order).unwrap_or_default();
        let mut unsent = line.as_slice();
        while !unsent.is_empty() {
            match timeout(TIME_TO_READ, self.orders.write(unsent)).await {
                Ok(Ok(length)) => unsent.advance(length),
                Ok(Err(error)) if is_shortage(&error) => sleep(TIME_TO_READ).await,
                Ok(Err(_)) => return,
                // the socket is full, so the keeper may be stopped
                Err(_) => _ = self.tend_children(),
            }
        }
    }

    /// Returns the next message; `None` if the keeper has died. This future may be dropped and called again.
    pub(crate) async fn news(&mut self) -> Option<FromKeeper> {
        let line = self.news.next_line().await.ok()??;
        serde_json::from_str(&line).ok()
    }

    /// Lets the keeper end the starter and the witness, and waits briefly until it has done that. If it hangs, these processes end
    /// after `self` is dropped.
    pub(crate) async fn cancel(&mut self) {
        // the keeper may be stopped
        self.tend_children();
        let ended = async {
            self.tell(&ToKeeper::Cancel).await;
            while self.news().await.is_some() {}
        };
        let _ = timeout(TIME_TO_CANCEL, ended).await;
    }

    /// Handles `SIGCHLD`: continues a keeper that was stopped. The first process of a container also gets the orphans of
    /// others, and must wait for them. Returns whether a child is left.
    pub(crate) fn tend_children(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
                Ok(Some((pid, status))) if self.pid == Some(pid) => {
                    if status.stopped() {
                        let _ = kill_process(pid, Signal::CONT);
                    } else {
                        self.pid = None;
                        self.has_failed = status.exit_status().is_some_and(|it| it != 0);
                    }
                }
                Ok(Some(_)) => {}
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    }

    /// Whether [`tend_children`](Self::tend_children) has seen the end of the keeper.
    pub(crate) const fn has_ended(&self) -> bool {
        self.pid.is_none()
    }

    /// The error after the end of the keeper. `was_started` is true if `quorlock` has told it to start the command. `cause` is the
    /// error that the keeper has reported.
    pub(crate) fn failure(&self, was_started: bool, cause: Option<io::Error>) -> Failed {
        let fate = if was_started { "killed" } else { "not started" };
        let exit = if (cause.is_some() || self.has_failed) && !was_started {
            Exit::SYSTEM
        } else {
            Exit::by_signal(Signal::KILL.as_raw())
        };
        let end = cause.map_or_else(|| "has died".to_owned(), |it| format!("has failed: {it}"));
        Failed::new(
            exit,
            format_args!(
                "the command was {fate}, because the process that watches it (lock-keeper) {end}"
            ),
        )
    }

    /// Returns a function that kills the processes of the command, in case the keeper does not. It leaves the keeper alive, to
    /// report their end.
    pub(crate) fn killer(&self) -> impl Fn() + use<> {
        let keeper = self.pid;
        move || {
            let mut processes = tree::descendants_through(|child| Some(child) == keeper);
            // if the keeper has died, another process may have its id
            let found = keeper.filter(|pid| processes.contains(pid));
            processes.retain(|pid| Some(*pid) != keeper);
            // a child that the keeper has just started is still in the keeper's group
            tree::kill_all(processes, keeper);
            found.into_iter().for_each(tree::kill_children);
        }
    }

    /// Whether a process is inherited, or is in the group of an inherited one. Our own group does not count, because steps of the
    /// command may be in it.
    fn is_inherited(&self, pid: Pid) -> bool {
        let group = tree::group_of(pid).filter(|group| Some(*group) != own_group());
        self.inherited
            .iter()
            .any(|(it, _)| *it == pid || group.is_some() && tree::group_of(*it) == group)
    }

    /// Kills the processes of the command after the keeper was killed. Reports the first one that belongs to another user.
    pub(crate) async fn kill_what_it_left(&mut self, report: &Report) {
        let mut is_reported = false;
        loop {
            let has_children = self.tend_children();
            self.inherited
                .retain(|(pid, start)| tree::may_still_run(*pid, *start));
            let left = tree::descendants_through(|child| !self.is_inherited(child));
            if left.is_empty() {
                // if a child is left and it can't be an inherited one, the search has missed it
                let may_have_failed = self.inherited.is_empty() || !tree::finds_all();
                if !(tree::ADOPTS && has_children && may_have_failed) {
                    return;
                }
                if rustix::process::getpid().is_init() {
                    // the end of the first process of a container would kill all others anyway
                    let _ = nix::sys::signal::kill(
                        nix::unistd::Pid::from_raw(-1),
                        nix::sys::signal::SIGKILL,
                    );
                } else if !is_reported {
                    is_reported = true;
                    tracing::error!(
                        "lock-keeper has died, and quorlock can't find the processes of the command, because /proc is gone or no \
                         file descriptor is left: the lock is kept until all child processes of quorlock have ended"
                    );
                }
            } else if let Some(pid) = tree::kill_all(left, None)
                && !is_reported
            {
                is_reported = true;
                report.say(&report::unkillable(pid.as_raw_pid()));
            }
            let pause = if is_reported { 100 } else { 1 };
            sleep(Duration::from_millis(pause)).await;
        }
    }
}

impl Drop for Keeper {
    /// Ends the keeper and waits for it, because only its parent can do that.
    fn drop(&mut self) {
        if let Some(pid) = self.pid {
            let _ = kill_process(pid, Signal::KILL);
            let _ = waitpid(Some(pid), WaitOptions::empty());
        }
        if self.job.is_some() {
            // The keeper may have continued only `quorlock`. When `quorlock` ends, the kernel hangs up a job with a stopped
            // process, such as the `tee` of `> >(tee log)`.
            let children = tree::descendants().into_iter();
            tree::continue_stopped(children.filter(|it| tree::group_of(*it) == self.job));
        }
    }
}
