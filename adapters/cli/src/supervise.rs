//! Runs the command while the lock is held. Sends each new deadline to the [`keeper`](crate::keeper), and passes signals on.

use core::cell::Cell;
use core::future::poll_fn;
use core::pin::pin;
use core::task::{Context, Poll};
use core::time::Duration;
use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Instant;

use futures_util::FutureExt;
use quorlock_groups::{MultiGuard, Part};
use quorlock_tokio::{Keys, Lost, LostCause};
use rustix::fs::{FileType, fstat};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, test_kill_process_group};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetpgrp, tcsetattr, tcsetpgrp};
use tokio::net::UnixStream;

use crate::args::RunArgs;
use crate::deadline::{Deadline, DeadlineRule, Moment, Stalls};
use crate::exit::{Exit, Failed};
use crate::keeper::{Assignment, CommandEnded, Ending, FromKeeper, Keeper, ToKeeper, own_group};
use crate::report::{self, Line, Report};
use crate::signals::{Signals, blocked_during, unblocked};

/// How long a signal to several processes may take to reach all of them. After that, the keeper knows whether the command
/// has got it too.
const SPREAD: Duration = Duration::from_millis(5);

/// If the keeper has not reported the end of the command this long after the time for `SIGKILL`, `quorlock` sends that signal
/// too. A debugger may hold the keeper, for example.
const KEEPER_IS_LATE: Duration = Duration::from_millis(20);

/// Signals that neither end the wait for the lock nor keep the command from starting.
const HARMLESS: [Signal; 3] = [Signal::CONT, Signal::URG, Signal::WINCH];

/// How the command has ended.
#[derive(Clone, Debug)]
pub(crate) enum Ended {
    /// The lock was held all the time.
    Held(ExitStatus),
    /// The lock was lost, or nearly lost, before the command started or while it ran.
    Lost(Line),
}

/// Receives signals, and starts the keeper before the lock is acquired.
#[derive(Debug)]
pub(crate) struct Supervisor {
    signals: Signals,
    signals_came: UnixStream,
    keeper: Keeper,
}

impl Supervisor {
    pub(crate) fn start(signals: Signals) -> io::Result<Self> {
        let inbox = signals.inbox().try_clone()?;
        inbox.set_nonblocking(true)?;
        Ok(Self {
            signals_came: UnixStream::from_std(inbox)?,
            signals,
            keeper: Keeper::start()?,
        })
    }

    /// Runs `step`, a part of the wait for the lock `keys`.
    ///
    /// # Errors
    /// `step` has failed. Or a signal has arrived or the keeper has died, and then `step` is dropped.
    pub(crate) async fn unless_interrupted<T>(
        &mut self,
        keys: &Keys,
        step: impl Future<Output = Result<T, Failed>>,
    ) -> Result<T, Failed> {
        tokio::select! {
            biased;
            failed = poll_fn(|cx| self.poll_interrupted(cx, keys)) => Err(failed),
            result = step => result,
        }
    }

    /// Each poll looks for signals, even if the event loop has not reported them yet. So after an early signal, no request is sent,
    /// and a ticket stays valid.
    fn poll_interrupted(&mut self, cx: &mut Context<'_>, keys: &Keys) -> Poll<Failed> {
        if self.signals_came.poll_read_ready(cx).is_ready() {
            drain(&self.signals_came);
            // the next poll stores the waker
            cx.waker().wake_by_ref();
        }
        for signal in self.signals.take() {
            if signal == Signal::CHILD {
                self.keeper.tend_children();
            } else if !HARMLESS.contains(&signal) {
                let signal = signal.as_raw();
                let error = format_args!("signal {signal} ended the wait for the lock {keys}");
                return Poll::Ready(Failed::new(Exit::by_signal(signal), error));
            }
        }
        if self.keeper.has_ended() {
            return Poll::Ready(self.keeper.failure(false, None));
        }
        Poll::Pending
    }

    /// Runs the command, and waits until all its processes have ended. With `--background leave`, it waits only for the command,
    /// unless the keeper has begun to end the processes.
    ///
    /// # Errors
    /// The command can't be started, a signal has come before its start, or the keeper has failed or was killed.
    pub(crate) async fn run(
        &mut self,
        args: &RunArgs,
        variables: Vec<(String, OsString)>,
        guard: &MultiGuard,
        report: &Report,
    ) -> Result<Ended, Failed> {
        let (ttl, kill_after) = (args.ttl(), args.kill_after);
        let rule = DeadlineRule { ttl, kill_after };
        // If the lock is lost already, the keeper gets a deadline that is over, and does not start the command.
        let now = Moment::now();
        let told = deadline(guard, rule).unwrap_or(rule.lost(now, now));
        let assignment = Assignment {
            command: args.command.clone(),
            variables,
            unblocked: unblocked(),
            background: args.background,
            kill_after,
            deadline: told,
        };
        let terminal = SavedTerminal::read();
        self.keeper.tell(&ToKeeper::Start(assignment)).await;
        let (kill, has_killed) = (self.keeper.killer(), Cell::new(false));
        let mut stalls = Stalls::new(rule, now);
        // `follow` blocks if the keeper does not run and its socket is full, so `kill_if_late` is a separate future
        let ended = tokio::select! {
            biased;
            ended = self.follow(args, guard, report, (rule, told), &has_killed) => ended,
            never = kill_if_late(guard, rule, kill, &has_killed, &mut stalls) => never,
        };
        let has_exited = matches!(&ended, Ok(Ended::Held(status)) if status.code().is_some());
        if let Some(terminal) = terminal.filter(|_| !has_exited) {
            // this fails if the terminal has hung up
            let _ = terminal.restore();
        }
        // killing thousands of processes takes long, but is no stall
        if !has_killed.get() {
            stalls.check(Moment::now());
        }
        match (ended, stalls.longest()) {
            (Ok(Ended::Lost(lost)), Some(stall)) => Ok(Ended::Lost(report::stalled(lost, stall))),
            (ended, _) => ended,
        }
    }

    /// Tells the keeper of renewals, signals and a loss, until it reports the end. `told` is the deadline that it knows.
    async fn follow(
        &mut self,
        args: &RunArgs,
        guard: &MultiGuard,
        report: &Report,
        (rule, mut told): (DeadlineRule, Deadline),
        has_killed: &Cell<bool>,
    ) -> Result<Ended, Failed> {
        let program = args.command.first().cloned().unwrap_or_default();
        let mut until_lost = pin!(guard.lost());
        let mut lost: Option<Part<Lost>> = None;
        let (mut was_started, mut cause) = (false, None);
        loop {
            tokio::select! {
                biased;
                // a loss comes first, so that the keeper knows it before `Go`
                part = &mut until_lost, if lost.is_none() => {
                    let until = part.result.valid_until.min(guard.valid_until());
                    let now = Moment::now();
                    self.keeper.tell(&ToKeeper::Deadline(rule.lost(now, now.at(until)))).await;
                    lost = Some(part);
                }
                news = self.keeper.news() => match news {
                    Some(FromKeeper::Ended(mut ended)) => {
                        if has_killed.get() && ended.ending != Some(Ending::Suspended) {
                            ended.ending = Some(Ending::Deadline);
                        }
                        let held = Ended::Held(ExitStatus::from_raw(ended.status));
                        return Ok(lost_while(ended, guard, lost).map_or(held, Ended::Lost));
                    }
                    Some(FromKeeper::LeftRunning(left)) => report.say(&report::left_running(left)),
                    Some(FromKeeper::NoInput(number)) => {
                        let what = "the command was not started, because lock-keeper can't give it the standard input";
                        return Err(Failed::system(what, io::Error::from_raw_os_error(number)));
                    }
                    Some(FromKeeper::NotStarted(number)) => {
                        let error = io::Error::from_raw_os_error(number);
                        let exit = Exit::of_exec_error(&error);
                        return Err(Failed::new(exit, format_args!("{}: {error}", program.display())));
                    }
                    Some(FromKeeper::KilledAfter(after)) => report.say(&report::killed(after)),
                    Some(FromKeeper::Ready) => {
                        // the event loop may not have reported these yet
                        let signals = self.signals.take().collect();
                        self.pass_on(signals, was_started).await?;
                        was_started = true;
                        self.keeper.tell(&ToKeeper::Go).await;
                    }
                    Some(FromKeeper::Unkillable(pid)) => report.say(&report::unkillable(pid)),
                    Some(FromKeeper::Failed(number)) => cause = Some(io::Error::from_raw_os_error(number)),
                    None => {
                        self.keeper.kill_what_it_left(report).await;
                        return Err(self.keeper.failure(was_started, cause));
                    }
                },
                signals = next_signals(&self.signals_came, &mut self.signals) => self.pass_on(signals, was_started).await?,
                deadline = next_deadline(guard, rule, told), if lost.is_none() => {
                    self.keeper.tell(&ToKeeper::Deadline(deadline)).await;
                    told = deadline;
                }
            }
        }
    }

    /// Tells the keeper of signals for the command.
    ///
    /// # Errors
    /// A signal has come before the start of the command. The command must not start then, because it would begin its work before
    /// it gets the signal.
    async fn pass_on(&mut self, signals: Vec<Signal>, was_started: bool) -> Result<(), Failed> {
        for signal in signals {
            let number = signal.as_raw();
            if signal == Signal::CHILD {
                self.keeper.tend_children();
            } else if was_started || HARMLESS.contains(&signal) {
                self.keeper.tell(&ToKeeper::Signal(number)).await;
            } else {
                self.keeper.cancel().await;
                let error = format!("the command was not started, because of signal {number}");
                return Err(Failed::new(Exit::by_signal(number), error));
            }
        }
        Ok(())
    }
}

/// The terminal as it was before the command. A command that is killed may leave it without echo. The shell restores the terminal
/// only if a signal has killed `quorlock` itself, but `quorlock` usually exits with a status.
struct SavedTerminal {
    modes: Termios,
    /// The process group of `quorlock`.
    job: Pid,
}

impl SavedTerminal {
    /// Returns `None` if stdin is not a terminal, if `quorlock` runs in the background, or if stdout or stderr is a pipe or a
    /// socket. Then the modes may belong to another program, such as a pager.
    fn read() -> Option<Self> {
        let job = tcgetpgrp(io::stdin()).ok()?;
        let modes = tcgetattr(io::stdin()).ok()?;
        let has_pipe = [io::stdout().as_fd(), io::stderr().as_fd()]
            .into_iter()
            .flat_map(fstat)
            .map(|it| FileType::from_raw_mode(it.st_mode))
            .any(|kind| matches!(kind, FileType::Fifo | FileType::Socket));
        let is_ours = own_group() == Some(job) && !has_pipe;
        is_ours.then_some(Self { modes, job })
    }

    /// Restores the terminal, unless another job uses it now.
    fn restore(&self) -> io::Result<()> {
        let foreground = tcgetpgrp(io::stdin())?;
        // an interactive shell that was killed leaves the terminal to a group without processes
        if foreground != self.job && test_kill_process_group(foreground) != Err(Errno::SRCH) {
            return Ok(());
        }
        // otherwise `SIGTTOU` would stop this process while it is in the background
        blocked_during(|| {
            tcsetpgrp(io::stdin(), self.job)?;
            Ok(tcsetattr(io::stdin(), OptionalActions::Now, &self.modes)?)
        })
    }
}

/// Calls `kill` if the keeper has not reported the end of the command soon after the time for `SIGKILL`. Also checks for `stalls`.
async fn kill_if_late(
    guard: &MultiGuard,
    rule: DeadlineRule,
    kill: impl Fn(),
    has_killed: &Cell<bool>,
    stalls: &mut Stalls,
) -> ! {
    let mut lost_at = None;
    loop {
        let now = Moment::now();
        stalls.check(now);
        let until = now.at(guard.valid_until());
        lost_at = lost_at.or((!guard.is_held()).then_some(now));
        let due = lost_at.map_or(rule.held(until), |at| rule.lost(at, until));
        let left = due.kill.after(KEEPER_IS_LATE).since(now);
        if left.is_zero() {
            break;
        }
        tokio::time::sleep(left.min(rule.refresh())).await;
    }
    // If this process was stopped, timers fire before the event loop has seen that the keeper has reported.
    tokio::task::yield_now().await;
    has_killed.set(true);
    // a process may have just started another one
    loop {
        kill();
        tokio::time::sleep(KEEPER_IS_LATE).await;
    }
}

/// The current deadline of the command; `None` if the lock is lost.
fn deadline(guard: &MultiGuard, rule: DeadlineRule) -> Option<Deadline> {
    // the clock is read first: otherwise the deadline could be too late
    let now = Moment::now();
    let left = guard.remaining();
    (!left.is_zero()).then(|| rule.held(now.after(left)))
}

/// Waits until a renewal has moved the deadline that the keeper was `told`, and returns the new one.
async fn next_deadline(guard: &MultiGuard, rule: DeadlineRule, told: Deadline) -> Deadline {
    loop {
        if let Some(deadline) = deadline(guard, rule).filter(|it| differ(*it, told)) {
            return deadline;
        }
        // the pauses shrink as `SIGTERM` comes near, so that a late renewal still reaches the keeper
        let left = told.terminate.since(Moment::now());
        let pause = (left / 8).max(Duration::from_millis(2));
        tokio::time::sleep(pause.min(rule.refresh())).await;
    }
}

/// Whether the lease was renewed between two deadlines. Smaller differences arise because two clocks are read one after the
/// other.
fn differ(one: Deadline, other: Deadline) -> bool {
    let apart = one.kill.since(other.kill).max(other.kill.since(one.kill));
    apart > Duration::from_millis(1)
}

/// Waits for signals, and returns each of them once. This future may be dropped and called again, but then its pause
/// starts again.
async fn next_signals(came: &UnixStream, signals: &mut Signals) -> Vec<Signal> {
    if came.readable().await.is_ok() {
        tokio::time::sleep(SPREAD).await;
        drain(came);
    }
    signals.take().collect()
}

/// The socket gets one byte for each signal. Only its arrival matters.
fn drain(came: &UnixStream) {
    while came.try_read(&mut [0; 64]).is_ok_and(|length| length > 0) {}
}

fn lost_while(ended: CommandEnded, guard: &MultiGuard, lost: Option<Part<Lost>>) -> Option<Line> {
    // this process may have been stopped since then, and the lease may have ended meanwhile
    let ago = Moment::now().since(ended.at);
    let now = Instant::now();
    let dead_at = now.checked_sub(ago).unwrap_or(now);
    // `follow` may not have seen the loss yet
    let lost = lost.or_else(|| guard.lost().now_or_never());
    let suspended = ended.ending == Some(Ending::Suspended);
    let by_deadline = suspended || ended.ending == Some(Ending::Deadline);
    let in_time = |part: &Part<Lost>| {
        part.result.cause == LostCause::Expired && dead_at < part.result.valid_until && !by_deadline
    };
    let (keys, cause, valid_until) = match lost.filter(|part| !in_time(part)) {
        Some(Part { keys, result, .. }) => (keys, Some(result.cause), result.valid_until),
        None if by_deadline || dead_at >= guard.valid_until() => {
            let ends_first = guard.parts().iter().min_by_key(|part| part.remaining())?;
            (ends_first.keys().clone(), None, ends_first.valid_until())
        }
        None => return None,
    };
    let dead_at = ended.was_started.then_some(dead_at);
    Some(report::lost(&keys, cause, suspended, dead_at, valid_until))
}
