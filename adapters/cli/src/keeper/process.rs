//! The work of the keeper: starts the command, and ends all its processes in time.

use core::mem;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::OpenOptions;
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getppid, kill_process, setpriority_process, setsid, wait,
};

use super::link::{Assignment, CommandEnded, Ending, FromKeeper, ToKeeper, line, receive_stdin};
use super::tree::{
    ADOPTS, CommandState, ProcessTree, descendants, error_number, is_for_all_steps, is_stopped,
    own_group, threads,
};
use super::witness::Witness;
use crate::args::Background;
use crate::deadline::{Deadline, DeadlinePoll, Moment};
use crate::exit::is_shortage;
use crate::report::LeftRunning;
use crate::signals::{Signals, block_uncaught, blocked_during, own_status, unblock};

/// With `--background wait`, the keeper does not report processes that end this soon after the command.
const SOON: Duration = Duration::from_millis(500);

/// How long a service manager may take to signal all processes of a service.
const AT_ONCE: Duration = Duration::from_secs(1);

/// The time for killing one process of many on a busy machine (measured with 3,000 processes).
const TIME_TO_KILL: Duration = Duration::from_micros(500);

/// What each further thread adds to that time (measured with 10,000 threads). The search for children reads a file for each one.
const TIME_PER_THREAD: Duration = Duration::from_micros(50);

/// The keeper counts the processes this long before `SIGKILL` is due, or when `SIGTERM` is due if that is earlier.
const COUNT_BEFORE: Duration = Duration::from_secs(1);

/// The keeper waits for an answer of the witness only if the deadline is at least this far away.
const ASK_BEFORE: Duration = Duration::from_secs(1);

/// The first pause between two attempts to kill all processes. Later pauses are longer.
const FIRST_PAUSE: Duration = Duration::from_millis(1);

/// Runs the keeper. `terminal_job` is the process group for the command.
///
/// # Errors
/// A system call has failed. If the command is already running, `quorlock` kills it.
pub(super) fn run(terminal_job: Option<Pid>) -> io::Result<()> {
    // a signal to the command or to the whole service must not end the keeper
    let mut signals = Signals::start()?;
    #[cfg(target_os = "linux")]
    {
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
        rustix::thread::set_name(c"lock-keeper")?;
    }
    let alarm = DeadlinePoll::new()?;
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let stdin = receive_stdin(&socket)?;
    let mut orders = BufReader::new(socket);
    let Some(ToKeeper::Start(assignment)) = first_order(&mut orders) else {
        // `quorlock` has not acquired the lock
        return Ok(());
    };
    unblock(assignment.unblocked.iter().copied())?;
    let (tree, witness) = match start_children(&assignment, terminal_job) {
        Ok(children) => children,
        Err(error) => {
            // the starter has the arguments and the variables of the command
            let news = if error.kind() == ErrorKind::ArgumentListTooLong {
                FromKeeper::NotStarted(error_number(&error))
            } else {
                FromKeeper::Failed(error_number(&error))
            };
            return orders.get_mut().write_all(&line(&news)?);
        }
    };
    // A signal to all processes may end `quorlock`, but not the command. So the keeper must survive it too.
    block_uncaught()?;
    if terminal_job.is_some() && own_group() == terminal_job {
        // The keeper is still in a job that leads its session, where one SIGKILL would end both it and `quorlock`. Its children
        // have joined that job by now.
        setsid()?;
    }
    // Forget the signals that the keeper has got so far: the starter may have missed them, so the keeper must pass them on when
    // `quorlock` reports them. Do this before the command runs, or the command could get a signal twice.
    signals.take().for_each(drop);
    raise_priority();
    orders.get_ref().set_nonblocking(true)?;
    // closes our copies of the command's output, because a reader waits for all writers to close it
    if let Ok(nothing) = OpenOptions::new().write(true).open("/dev/null") {
        rustix::stdio::dup2_stdout(&nothing)?;
        rustix::stdio::dup2_stderr(&nothing)?;
    }
    let mut keeper = Supervision {
        deadline: assignment.deadline,
        background: assignment.background,
        kill_after: assignment.kill_after,
        tree,
        stdin: Some(stdin),
        announce: None,
        quorlock: getppid(),
        orders,
        order: Vec::new(),
        signals,
        got: BTreeMap::new(),
        got_sigterm: Vec::new(),
        expects_term: false,
        witness,
        counted: false,
        ending: None,
        patient_since: None,
        told_unkillable: false,
        pause: FIRST_PAUSE,
    };
    // orders may have come together with the first one; they are in the buffer, so the socket does not show them
    keeper.follow_orders();
    keeper.tell(&FromKeeper::Ready);
    let watched = keeper.watch(&alarm);
    watched.inspect_err(|error| keeper.tell(&FromKeeper::Failed(error_number(error))))
}

/// A higher priority helps on a busy machine, if the user may set it. The command keeps the normal one.
///
/// A filter of system calls may kill a process that tries, as systemd does with `SystemCallFilter=~@resources`.
fn raise_priority() {
    if !own_status().contains("\nSeccomp:\t2") {
        let _ = setpriority_process(None, -10);
    }
}

/// Starts the starter, and then the witness. In this order, the starter also gets each signal to the job that the witness gets.
///
/// The witness must not start before the lock is granted. If the shell dies while a stopped `quorlock` still waits, the kernel ends
/// the job only if its group is orphaned. A witness prevents that, because its parent is in another group of the session.
fn start_children(
    assignment: &Assignment,
    terminal_job: Option<Pid>,
) -> io::Result<(ProcessTree, Option<Witness>)> {
    let tree = ProcessTree::start(assignment, terminal_job)?;
    // otherwise Ctrl-Z could stop the witness before `exec`
    let witness = blocked_during(|| terminal_job.map(Witness::start).transpose())?;
    Ok((tree, witness))
}

/// Waits for the first order; `None` if `quorlock` has ended.
fn first_order(orders: &mut BufReader<UnixStream>) -> Option<ToKeeper> {
    let mut line = String::new();
    orders.read_line(&mut line).ok()?;
    serde_json::from_str(&line).ok()
}

/// Reads all orders that have arrived, and returns whether more can come. `partial` keeps the beginning of the next order.
///
/// Of several orders for one signal, only the first counts. Each may cost a search through all processes of the command. So if
/// signals came faster than that, the keeper would fall behind, and miss its deadline.
fn read_orders(from: &mut impl BufRead, partial: &mut Vec<u8>) -> (Vec<ToKeeper>, bool) {
    let (mut orders, mut signals) = (Vec::new(), BTreeSet::new());
    loop {
        match from.read_until(b'\n', partial) {
            Ok(1..) => {}
            Ok(0) => return (orders, false),
            // `WouldBlock` counts as a shortage too
            Err(error) => return (orders, is_shortage(&error)),
        }
        match serde_json::from_slice(&mem::take(partial)) {
            Ok(ToKeeper::Signal(signal)) if !signals.insert(signal) => {}
            order => orders.extend(order),
        }
    }
}

fn time_to_kill(process: Pid) -> Duration {
    TIME_TO_KILL + TIME_PER_THREAD * threads(process).unwrap_or(1).saturating_sub(1)
}

#[derive(Debug)]
struct Supervision {
    background: Background,
    kill_after: Duration,
    tree: ProcessTree,
    /// The standard input of the command, until the command runs.
    stdin: Option<OwnedFd>,
    /// When to report that the command has left processes running.
    announce: Option<Moment>,

    /// `None` after `quorlock` has died.
    quorlock: Option<Pid>,
    orders: BufReader<UnixStream>,
    /// The beginning of the next order.
    order: Vec<u8>,

    signals: Signals,
    /// When this process itself last received each signal.
    got: BTreeMap<i32, Moment>,
    /// The processes that have already got a `SIGTERM` from outside, directly or through the keeper.
    got_sigterm: Vec<Pid>,
    /// The job has got `SIGTERM`, and `quorlock` has not reported that yet.
    expects_term: bool,
    witness: Option<Witness>,

    deadline: Deadline,
    /// Whether the deadline takes the number of processes and threads into account.
    counted: bool,
    /// Set when the keeper has started to end all processes. A renewal does not stop that.
    ending: Option<Ending>,
    /// When [`end`](Self::end) has sent `SIGTERM`, until `SIGKILL` follows.
    patient_since: Option<Moment>,
    told_unkillable: bool,
    /// The next pause between two attempts to kill all processes.
    pause: Duration,
}

impl Supervision {
    /// Whether the keeper has let the command start. The command gets its input at that moment.
    const fn was_started(&self) -> bool {
        self.stdin.is_none()
    }

    fn witness_pid(&self) -> Option<Pid> {
        self.witness.as_ref().map(Witness::pid)
    }

    /// Watches until all processes have ended, or may go on without the lock.
    fn watch(&mut self, alarm: &DeadlinePoll) -> io::Result<()> {
        while self.look_at_children()? {
            let next = self.keep_deadline(Moment::now());
            let witness = self.witness.as_ref().map(|witness| witness.inbox().as_fd());
            let orders = self.quorlock.map(|_| self.orders.get_ref().as_fd());
            let signals = self.signals.inbox().as_fd();
            alarm.wait([Some(signals), orders, witness].into_iter().flatten(), next)?;
            let now = Moment::now();
            for signal in self.signals.take() {
                self.got.insert(signal.as_raw(), now);
                if signal == Signal::TERM {
                    // a service manager signals all processes
                    self.got_sigterm = descendants();
                }
            }
            if self.quorlock.is_some() {
                self.follow_orders();
            }
            let answers = self.witness.as_mut().map(Witness::answers);
            for (signal, was_received) in answers.unwrap_or_default() {
                self.pass_on_unless(was_received, signal);
            }
        }
        if self.ending.is_some() && !ADOPTS {
            // the keeper can't wait for the steps that are left, and they must not outlive the lock
            self.tree.kill();
        }
        let CommandState::Ended(status) = self.tree.state else {
            return Err(Errno::CHILD.into());
        };
        let ended = FromKeeper::Ended(CommandEnded {
            status: status.as_raw(),
            was_started: self.was_started(),
            ending: self.ending,
            at: Moment::now(),
        });
        let error = self.tree.start_error();
        // Ctrl-Z may have stopped only `quorlock`, which must now release the lock or mark the job
        self.stop_or_continue_quorlock(Signal::CONT);
        self.tell(&error.unwrap_or(ended));
        Ok(())
    }

    /// Updates the state of the command, and waits for adopted processes that have ended. Returns whether there is still a
    /// process to watch.
    fn look_at_children(&mut self) -> io::Result<bool> {
        loop {
            match wait(WaitOptions::NOHANG | WaitOptions::UNTRACED | WaitOptions::CONTINUED) {
                Ok(Some((pid, status))) if self.tree.is_command(pid) => {
                    if status.stopped() {
                        self.tree.state = CommandState::Stopped;
                        self.stop_or_continue_quorlock(Signal::TSTP);
                    } else if status.continued() {
                        self.tree.state = CommandState::Running;
                        self.stop_or_continue_quorlock(Signal::CONT);
                    } else {
                        self.command_ended(status);
                    }
                }
                // Ctrl-Z stops the witness too
                Ok(Some((_, status))) if status.stopped() || status.continued() => {}
                Ok(Some((pid, _))) if self.witness_pid() == Some(pid) => {
                    for signal in self.witness.take().iter().flat_map(Witness::unanswered) {
                        // the command may get the signal twice, but never misses it
                        self.on_signal(signal);
                    }
                }
                Ok(Some(_)) => {}
                Ok(None) => break,
                // there are no children, so all processes of the command have ended
                Err(Errno::CHILD) => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
        if !self.tree.command_has_ended() {
            return Ok(true);
        }
        self.tree.look_at_group();
        let left = self.command_processes();
        if left.is_empty() {
            // the witness is the last child; its end wakes the keeper again
            self.dismiss_witness();
        } else if self.background == Background::Leave && self.ending.is_none() {
            self.tell_left_running(&left);
            self.dismiss_witness();
            return Ok(false);
        }
        Ok(true)
    }

    /// In a terminal, the shell waits for `quorlock`, so `quorlock` must stop and continue with the command. Usually the
    /// terminal signals both, but a program may also stop itself.
    fn stop_or_continue_quorlock(&self, signal: Signal) {
        if let Some(quorlock) = self.quorlock
            && self.tree.terminal_job.is_some()
        {
            let _ = kill_process(quorlock, signal);
        }
    }

    /// Whether `quorlock` is stopped, so that it can't renew the lock. Without a terminal, or in a job that no shell could
    /// continue, `quorlock` does not stop with the command.
    fn is_suspended(&self) -> bool {
        let in_terminal = self.tree.terminal_job.is_some();
        let guess = in_terminal && matches!(self.tree.state, CommandState::Stopped);
        self.quorlock.and_then(is_stopped).unwrap_or(guess)
    }

    fn command_ended(&mut self, status: WaitStatus) {
        if matches!(self.tree.state, CommandState::Stopped) {
            // `quorlock` is stopped too, and must continue to renew the lock while the other steps end
            self.stop_or_continue_quorlock(Signal::CONT);
        }
        self.tree.state = CommandState::Ended(status);
        if status.signaled() {
            // a signal that kills a script must also end its steps
            let is_term = status.terminating_signal() == Some(Signal::TERM.as_raw());
            if is_term && self.got_sigterm.is_empty() {
                self.ask_who_got_term();
            }
            let spared = self.got_sigterm.iter().filter(|_| is_term).copied();
            // many programs skip their cleanup if they get a second signal
            self.end(self.kill_after, &spared.collect::<Vec<_>>());
        } else {
            match self.background {
                Background::Kill => self.end(Duration::ZERO, &[]),
                Background::Leave => {}
                Background::Wait => self.announce = Some(Moment::now().after(SOON)),
            }
        }
    }

    /// After `kill %1`, the command may die before `quorlock` reports the signal. The witness knows whether all steps have got it.
    fn ask_who_got_term(&mut self) {
        let has_time = Moment::now() < self.deadline.kill.before(ASK_BEFORE);
        if has_time
            && let Some(witness) = &mut self.witness
            && witness.has_got(Signal::TERM)
        {
            self.got_sigterm = self.tree.steps();
            self.expects_term = true;
        }
    }

    /// Sends `SIGTERM` to all processes but the `spared` ones now, and `SIGKILL` to all after `patience`. With zero, there is only
    /// `SIGKILL`.
    fn end(&mut self, patience: Duration, spared: &[Pid]) {
        if self.ending.is_none() {
            self.ending = Some(Ending::Killed);
            self.deadline.kill = self.deadline.kill.min(Moment::now().after(patience));
            if !patience.is_zero() {
                self.patient_since = Some(Moment::now());
                self.terminate(spared);
            }
        }
    }

    fn terminate(&self, spared: &[Pid]) {
        // the witness would take this signal for one that the whole job has got
        let witness = self.witness_pid();
        self.tree
            .signal_all(Signal::TERM, &[spared, witness.as_slice()].concat());
        // a stopped process handles `SIGTERM` only after it continues
        self.continue_all();
    }

    /// Sends `SIGCONT` to all processes. While the keeper ends the command, it skips interactive shells. If such a shell continued,
    /// it would take the terminal, and the user's shell would exit.
    fn continue_all(&self) {
        let shells = self.ending.map(|_| self.tree.interactive_shells());
        self.tree
            .signal_all(Signal::CONT, &shells.unwrap_or_default());
    }

    /// Sends the signals that are due. Returns when to call this again.
    fn keep_deadline(&mut self, now: Moment) -> Moment {
        let Deadline { terminate, kill } = self.deadline;
        let count_at = terminate.min(kill.before(COUNT_BEFORE));
        if !self.counted && now >= count_at {
            self.counted = true;
            let time = descendants().into_iter().map(time_to_kill).sum();
            self.deadline = self.deadline.before(time);
        }
        let Deadline { terminate, kill } = self.deadline;
        let mut next = if !self.counted {
            count_at
        } else if self.ending.is_some() {
            kill
        } else {
            terminate.min(kill)
        };
        if now >= next {
            if self.ending.is_none() {
                self.ending = Some(if self.is_suspended() {
                    Ending::Suspended
                } else {
                    Ending::Deadline
                });
                // `quorlock` may be stopped: wake it, so that it can report the loss
                self.stop_or_continue_quorlock(Signal::CONT);
            }
            // a command that was not started has nothing to clean up
            if now < kill && self.was_started() {
                self.terminate(&[]);
                next = kill;
            } else {
                if let Some(pid) = self.tree.kill()
                    && !self.told_unkillable
                {
                    self.told_unkillable = true;
                    self.tell(&FromKeeper::Unkillable(pid.as_raw_pid()));
                }
                if let Some(since) = self.patient_since.take() {
                    self.tell(&FromKeeper::KilledAfter(now.since(since)));
                }
                next = now.after(self.pause);
                self.pause = (self.pause * 5 / 4).min(Duration::from_millis(100));
            }
        }
        if self.announce.take_if(|at| now >= *at).is_some() {
            self.tell_left_running(&self.command_processes());
        }
        self.announce.map_or(next, |at| next.min(at))
    }

    /// Reads and handles the new orders.
    fn follow_orders(&mut self) {
        let (orders, is_open) = read_orders(&mut self.orders, &mut self.order);
        for order in orders {
            match order {
                ToKeeper::Cancel => self.end(Duration::ZERO, &[]),
                ToKeeper::Deadline(Deadline { kill, .. }) if self.ending.is_some() => {
                    self.deadline.kill = self.deadline.kill.min(kill);
                }
                ToKeeper::Deadline(deadline) => {
                    self.deadline = deadline;
                    self.counted = false;
                }
                ToKeeper::Go => {
                    // the deadline may be over already, for example after Ctrl-Z
                    self.keep_deadline(Moment::now());
                    if let Some(stdin) = self.stdin.take_if(|_| self.ending.is_none()) {
                        self.tree.go(&stdin);
                    }
                }
                ToKeeper::Signal(signal) => {
                    if let Some(signal) = Signal::from_named_raw(signal) {
                        self.on_signal(signal);
                    }
                }
                ToKeeper::Start(_) => {}
            }
        }
        if !is_open {
            // `quorlock` has died, so the lease is not renewed any more
            self.quorlock = None;
            self.end(self.kill_after, &[]);
        }
    }

    /// Passes on a signal that `quorlock` has received, unless the command has received it too.
    fn on_signal(&mut self, signal: Signal) {
        let got = self.got.remove(&signal.as_raw());
        let was_sent_to_all = got.is_some_and(|at| Moment::now().since(at) <= AT_ONCE);
        if signal == Signal::CONT {
            // after `kill PID; kill -CONT PID`, the command must first get the other signal, and `SIGCONT` follows that
            let mut pending = self.witness.iter().flat_map(Witness::unanswered);
            if matches!(self.tree.state, CommandState::Stopped) && !pending.any(is_for_all_steps) {
                self.continue_all();
            }
            return;
        }
        if signal == Signal::TERM && mem::take(&mut self.expects_term) {
            return;
        }
        if signal == Signal::TERM && !was_sent_to_all {
            self.got_sigterm = self.tree.steps();
        }
        if !was_sent_to_all {
            self.tree.signal_outside_job(signal);
        }
        if let Some(witness) = &mut self.witness {
            witness.ask(signal);
        } else {
            self.pass_on_unless(was_sent_to_all, signal);
        }
    }

    /// Passes a signal on unless the job has got it. Afterwards, continues the stopped steps. In the other order, they would go on
    /// with their work before they get the signal.
    fn pass_on_unless(&self, was_received: bool, signal: Signal) {
        if !was_received {
            self.tree.pass_on(signal, self.witness_pid());
        }
        self.tree.continue_after(signal);
    }

    /// All processes of the command.
    fn command_processes(&self) -> Vec<Pid> {
        let witness = self.witness_pid();
        let mut left = descendants();
        left.retain(|pid| Some(*pid) != witness);
        left
    }

    /// Kills the witness. The keeper remembers its id until `wait` reports its end, so that `command_processes` leaves it out.
    fn dismiss_witness(&self) {
        self.witness.iter().for_each(Witness::dismiss);
    }

    fn tell_left_running(&mut self, left: &[Pid]) {
        if let Some(first) = left.first() {
            self.tell(&FromKeeper::LeftRunning(LeftRunning {
                processes: left.len(),
                first_pid: first.as_raw_pid(),
                lock_is_kept: self.background != Background::Leave,
            }));
        }
    }

    fn tell(&mut self, news: &FromKeeper) {
        let socket = self.orders.get_mut();
        // a message is short, so the socket takes all of it or nothing
        let mut write = || socket.write_all(&line(news)?);
        let mut sent = write();
        if sent.as_ref().is_err_and(is_shortage) {
            std::thread::sleep(Duration::from_millis(1));
            sent = write();
        }
        if sent.is_err() {
            // `quorlock` must not wait for this message. If it has died, reading the next order shows that.
            let _ = socket.shutdown(Shutdown::Write);
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::sync::Barrier;
    use std::thread;

    use super::*;

    #[test]
    fn each_thread_adds_to_the_time_for_killing_a_process() {
        let counted = Barrier::new(101);
        let time = thread::scope(|scope| {
            for _ in 0..100 {
                scope.spawn(|| counted.wait());
            }
            let time = time_to_kill(rustix::process::getpid());
            counted.wait();
            time
        });
        assert!(
            (TIME_PER_THREAD * 100..TIME_PER_THREAD * 300).contains(&time),
            "{time:?}"
        );
    }

    #[test]
    fn a_read_that_lacks_memory_is_not_the_end_of_quorlock() {
        struct Failing(Errno);

        impl io::Read for Failing {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                Err(self.0.into())
            }
        }

        for (error, is_open) in [(Errno::NOMEM, true), (Errno::CONNRESET, false)] {
            let read = read_orders(&mut BufReader::new(Failing(error)), &mut Vec::new());
            assert_eq!(read.1, is_open, "{error}");
        }
    }

    #[test]
    fn a_flood_of_signals_is_handled_once() {
        let flood =
            "{\"Signal\":15}\n{\"Signal\":18}\n".repeat(1_000) + "\"Go\"\n{\"Signal\":15}\n";
        let (orders, is_open) = read_orders(&mut flood.as_bytes(), &mut Vec::new());
        assert_eq!(format!("{orders:?}"), "[Signal(15), Signal(18), Go]");
        assert!(!is_open);
    }
}
