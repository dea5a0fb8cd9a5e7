//! The processes of the command: starts, finds, signals and kills them.

use core::str::FromStr;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;

use rustix::io::Errno;
use rustix::process::{
    Pid, RawPid, Signal, WaitStatus, getpid, getppid, kill_process, kill_process_group,
    test_kill_process, test_kill_process_group,
};

use super::link::{Assignment, FromKeeper, helper, receive_stdin, send_stdin};
use crate::exit::Exit;
use crate::signals::ignores;

/// The first argument of a starter. The others are the command.
pub(super) const STARTER: &str = "__starter";

/// Whether the kernel gives orphans of the command to the keeper, which then finds all processes of the command.
pub(super) const ADOPTS: bool = cfg!(target_os = "linux");

/// A [`walk`] lists the children of this process at most this many times. A command may leave new orphans without end.
const MOST_LOOKS: usize = 4;

/// The command and its descendants.
#[derive(Debug)]
pub(super) struct ProcessTree {
    command: Pid,
    pub(super) state: CommandState,
    /// The process group of the terminal's job, which also contains other processes. `None` without a terminal: then the
    /// command has its own group.
    pub(super) terminal_job: Option<Pid>,
    /// The process group of `quorlock`. The keeper must remember it, because it gets another parent if `quorlock` dies.
    quorlock_group: Option<Pid>,
    /// The command has ended, and its group was seen empty. Then its id may belong to another group.
    group_is_gone: bool,
    starter: UnixStream,
    /// The system error that has kept the starter from getting the input of the command.
    input_error: Option<i32>,
}

/// The state of the command itself, without its descendants.
#[derive(Clone, Copy, Debug)]
pub(super) enum CommandState {
    Running,
    /// Stopped, for example by Ctrl-Z.
    Stopped,
    Ended(WaitStatus),
}

impl ProcessTree {
    /// Starts the [starter](run_starter) of the command, which waits for [`go`](Self::go).
    ///
    /// In a terminal, the command joins the shell's job. Only there can it read from the terminal and get Ctrl-C and Ctrl-Z.
    ///
    /// # Errors
    /// The system has no process or file descriptor left, or the arguments and variables of the command are too long.
    pub(super) fn start(assignment: &Assignment, terminal_job: Option<Pid>) -> io::Result<Self> {
        let (starter, its) = UnixStream::pair()?;
        let mut command = helper(STARTER, "lock-starter")?;
        command.args(&assignment.command).stdin(OwnedFd::from(its));
        command.envs(assignment.variables.iter().cloned());
        command.process_group(terminal_job.map_or(0, Pid::as_raw_pid));
        Ok(Self {
            command: Pid::from_child(&command.spawn()?),
            state: CommandState::Running,
            terminal_job,
            quorlock_group: terminal_job.or_else(group_of_parent),
            group_is_gone: false,
            starter,
            input_error: None,
        })
    }

    /// Lets the starter become the command.
    pub(super) fn go(&mut self, stdin: &OwnedFd) {
        // If this fails, the starter has died, or the system refuses to pass the descriptor. In the second case, the starter
        // exits when its input ends.
        let error = send_stdin(&self.starter, stdin.as_fd()).err();
        let refusal = error.filter(|it| it.kind() != ErrorKind::BrokenPipe);
        self.input_error = refusal.as_ref().map(error_number);
        let _ = self.starter.shutdown(Shutdown::Write);
    }

    /// Reports the system error that has kept the command from starting. Call this only after the command has ended.
    pub(super) fn start_error(&mut self) -> Option<FromKeeper> {
        let mut number = [0; 4];
        self.starter.read_exact(&mut number).ok()?;
        let not_started = FromKeeper::NotStarted(i32::from_ne_bytes(number));
        Some(self.input_error.map_or(not_started, FromKeeper::NoInput))
    }

    /// After the command has ended, its process id may belong to another process.
    pub(super) const fn command_has_ended(&self) -> bool {
        matches!(self.state, CommandState::Ended(_))
    }

    /// Notes whether the group of the command is empty. After the command has ended, call this each time that a process ends.
    pub(super) fn look_at_group(&mut self) {
        self.group_is_gone |= test_kill_process_group(self.command) == Err(Errno::SRCH);
    }

    pub(super) fn is_command(&self, pid: Pid) -> bool {
        pid == self.command && !self.command_has_ended()
    }

    /// Passes a signal on, except to processes that have left the terminal's job. The `witness` must not get it. Otherwise, when
    /// `quorlock` gets the same signal again, the witness would report that the whole job has got it.
    pub(super) fn pass_on(&self, signal: Signal, witness: Option<Pid>) {
        if is_for_all_steps(signal) {
            self.signal_group(signal, witness);
        } else if !self.outside_job().contains(&self.command) {
            self.signal_command(signal);
        }
    }

    /// Lets stopped steps act on a signal that may end them, as `timeout` does. Otherwise they would keep the lock.
    pub(super) fn continue_after(&self, signal: Signal) {
        if !is_for_all_steps(signal) {
            return;
        }
        if self.terminal_job.is_none() {
            return self.signal_group(Signal::CONT, None);
        }
        continue_stopped(self.steps());
    }

    /// Passes a signal on to the processes that have left the terminal's job. The terminal does not reach them.
    pub(super) fn signal_outside_job(&self, signal: Signal) {
        for pid in self.outside_job() {
            if is_for_all_steps(signal) || self.is_command(pid) {
                let _ = kill_process(pid, signal);
            }
        }
    }

    /// The group of a command that has left the terminal's job, as `timeout` and `setsid` do. After the end of the command, all
    /// its processes outside the job.
    fn outside_job(&self) -> Vec<Pid> {
        let mut found = self.terminal_job.map_or_else(Vec::new, |_| descendants());
        found.retain(|pid| group_of(*pid) != self.terminal_job);
        found.retain(|pid| self.command_has_ended() || group_of(*pid) == group_of(self.command));
        found
    }

    /// The processes that behave like an interactive shell: they have left the terminal's job, and ignore `SIGTERM`.
    pub(super) fn interactive_shells(&self) -> Vec<Pid> {
        let mut found = self.terminal_job.map_or_else(Vec::new, |_| descendants());
        found.retain(|pid| group_of(*pid) != self.terminal_job && ignores(*pid, Signal::TERM));
        found
    }

    /// The processes in the group of the command or in the terminal's job. They get the signals for all steps of a script.
    pub(super) fn steps(&self) -> Vec<Pid> {
        let groups = [Some(self.command), self.terminal_job];
        let mut found = descendants();
        found.retain(|pid| group_of(*pid).is_some_and(|group| groups.contains(&Some(group))));
        found
    }

    fn signal_command(&self, signal: Signal) {
        if !self.command_has_ended() {
            let _ = kill_process(self.command, signal);
        }
    }

    /// Signals the process group of the command, as a terminal does. That includes all steps of a script and all parts of a
    /// pipeline.
    fn signal_group(&self, signal: Signal, witness: Option<Pid>) {
        match self.terminal_job {
            None if !(self.group_is_gone || finds_all() && self.command_has_ended()) => {
                let _ = kill_process_group(self.command, signal);
            }
            None => signal_with_groups(&descendants(), self.quorlock_group, signal),
            Some(_) if !finds_all() => self.signal_command(signal),
            job => {
                for pid in descendants_through(|child| Some(child) != witness) {
                    if group_of(pid) == job {
                        let _ = kill_process(pid, signal);
                    }
                }
            }
        }
    }

    /// Signals all processes, including those in other groups and sessions. On Linux, it leaves out the `spared` ones.
    pub(super) fn signal_all(&self, signal: Signal, spared: &[Pid]) {
        if !finds_all() {
            return self.signal_group(signal, None);
        }
        for pid in descendants().into_iter().filter(|it| !spared.contains(it)) {
            let _ = kill_process(pid, signal);
        }
    }

    /// Kills all current processes. The caller must repeat this until no process is left, because one may have just started
    /// another. Returns a process that belongs to another user and can't be killed.
    pub(super) fn kill(&self) -> Option<Pid> {
        if !finds_all() {
            self.signal_group(Signal::KILL, None);
            return None;
        }
        // first the processes that need no search, because that is slow if they have many threads
        if self.terminal_job.is_none() && !self.command_has_ended() {
            let _ = kill_process_group(self.command, Signal::KILL);
        }
        self.signal_command(Signal::KILL);
        kill_all(descendants(), self.quorlock_group)
    }
}

/// Runs the starter: the process that becomes the command when the keeper lets it. Returns only if the command can't be started,
/// and tells the keeper why.
///
/// The keeper can't start a process and look at the clock or at its signals in one step. So it first starts this process, which
/// has the place of the command and catches no signal. From then on, a signal to the whole job can't miss the command, and the
/// keeper can end it. The keeper then checks the deadline, and sends the standard input as the order to go on.
pub(super) fn run_starter(words: &[OsString]) -> io::Result<Exit> {
    let mut keeper = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let Err(error) = exec(&keeper, words);
    // if this fails, the keeper takes our status for that of the command
    let _ = keeper.write_all(&error_number(&error).to_ne_bytes());
    Ok(Exit::of_exec_error(&error))
}

/// The number of a system error.
pub(super) fn error_number(error: &io::Error) -> i32 {
    error.raw_os_error().unwrap_or(Errno::INVAL.raw_os_error())
}

fn exec(keeper: &UnixStream, words: &[OsString]) -> io::Result<!> {
    // the last resort, if both `quorlock` and the keeper are killed
    #[cfg(target_os = "linux")]
    {
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
        // That signal does not come if the keeper has died already. In that case, sending this empty message fails.
        rustix::net::send(keeper, &[], rustix::net::SendFlags::NOSIGNAL)?;
    }
    rustix::stdio::dup2_stdin(receive_stdin(keeper)?)?;
    let (program, arguments) = words.split_first().ok_or(ErrorKind::InvalidInput)?;
    let error = Command::new(program).args(arguments).exec();
    if error_number(&error) != Errno::NOEXEC.raw_os_error() {
        return Err(error);
    }
    // A script without `#!`. Unlike glibc, musl does not pass it to /bin/sh. The shell finds it in `PATH`, and runs it.
    let mut shell = Command::new("/bin/sh");
    Err(shell.args(["-c", r#"exec "$0" "$@""#]).args(words).exec())
}

/// Sends `SIGCONT` only to the stopped processes, because a program in a terminal may draw its screen again after that signal.
pub(super) fn continue_stopped(all: impl IntoIterator<Item = Pid>) {
    for pid in all.into_iter().filter(|it| is_stopped(*it) == Some(true)) {
        let _ = kill_process(pid, Signal::CONT);
    }
}

/// Whether this signal asks a process to end. The keeper passes such a signal on to all steps, and any other only to the command.
pub(super) fn is_for_all_steps(signal: Signal) -> bool {
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM].contains(&signal)
}

/// Signals each of these processes once. A signal to a whole group also reaches the processes that have started meanwhile.
fn signal_with_groups(all: &[Pid], quorlock_group: Option<Pid>, signal: Signal) {
    let groups = signal_groups(all, quorlock_group, signal);
    for &pid in all {
        if group_of(pid).is_none_or(|group| !groups.contains(&group.as_raw_pid())) {
            let _ = kill_process(pid, signal);
        }
    }
}

/// Signals the groups of these processes, and returns these groups. Spares our own group, our parent's and `quorlock_group`: a step
/// may have joined them, but they also have `quorlock` or its caller.
fn signal_groups(all: &[Pid], quorlock_group: Option<Pid>, signal: Signal) -> BTreeSet<RawPid> {
    let left_alone = [own_group(), group_of_parent(), quorlock_group];
    let groups: BTreeSet<RawPid> = all
        .iter()
        .filter_map(|pid| group_of(*pid))
        .filter(|group| !left_alone.contains(&Some(*group)))
        .map(Pid::as_raw_pid)
        .collect();
    for group in groups.iter().copied().filter_map(Pid::from_raw) {
        let _ = kill_process_group(group, signal);
    }
    groups
}

/// Kills these processes and their groups. The group `quorlock_group` also contains other processes, so it is not killed as a whole.
/// Returns a process that belongs to another user and can't be killed.
pub(super) fn kill_all(all: Vec<Pid>, quorlock_group: Option<Pid>) -> Option<Pid> {
    // killing whole groups takes one call for each
    signal_groups(&all, quorlock_group, Signal::KILL);
    let mut unkillable = None;
    for pid in all {
        if kill_process(pid, Signal::KILL) == Err(Errno::PERM) {
            unkillable = Some(pid);
        }
    }
    unkillable
}

/// Kills the children of a process, the newest first. If the keeper is stopped, its dead children pile up as zombies. A [`walk`]
/// through all of them takes so long that a short process has started the next one before it is killed.
pub(super) fn kill_children(of: Pid) {
    for pid in children(of).into_iter().rev() {
        let _ = kill_process(pid, Signal::KILL);
    }
}

/// All descendants of this process, parents first. Processes that start or end during the call may be missing.
pub(super) fn descendants() -> Vec<Pid> {
    descendants_through(|_| true)
}

/// The children of this process that `is_wanted` accepts, and their descendants.
pub(super) fn descendants_through(is_wanted: impl Fn(Pid) -> bool) -> Vec<Pid> {
    // only some kernels list children (`CONFIG_PROC_CHILDREN`)
    if fs::exists("/proc/thread-self/children").unwrap_or(false) {
        walk(is_wanted, children)
    } else {
        descendants_by_parent(is_wanted)
    }
}

/// The children of this process that `is_wanted` accepts, their children, and so on. If a parent ends meanwhile, this process adopts
/// its children. So the walk looks at its own children again, until it finds no new ones.
fn walk(is_wanted: impl Fn(Pid) -> bool, children: impl Fn(Pid) -> Vec<Pid>) -> Vec<Pid> {
    let (mut found, mut seen) = (Vec::new(), HashSet::new());
    for _ in 0..MOST_LOOKS {
        let mut next = found.len();
        let own = children(getpid()).into_iter();
        found.extend(own.filter(|pid| is_wanted(*pid) && seen.insert(*pid)));
        if next == found.len() {
            break;
        }
        while let Some(&parent) = found.get(next) {
            found.extend(children(parent).into_iter().filter(|pid| seen.insert(*pid)));
            next += 1;
        }
    }
    found
}

/// The children of all threads of a process. The process or one of its threads may end during the call, so errors do not count.
fn children(of: Pid) -> Vec<Pid> {
    let threads = fs::read_dir(format!("/proc/{of}/task"))
        .into_iter()
        .flatten()
        .flatten();
    // collected first, so that one file descriptor is enough
    let paths: Vec<_> = threads.map(|it| it.path().join("children")).collect();
    let lists = paths.iter().filter_map(|it| fs::read_to_string(it).ok());
    // each number ends with a space
    let lists: String = lists.collect();
    let numbers = lists.split_whitespace().filter_map(|pid| pid.parse().ok());
    numbers.filter_map(Pid::from_raw).collect()
}

/// Like [`descendants_through`], but reads the parent of every process of the machine.
fn descendants_by_parent(is_wanted: impl Fn(Pid) -> bool) -> Vec<Pid> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    // collected first, so that one file descriptor is enough
    let pids: Vec<Pid> = pids.filter_map(Pid::from_raw).collect();
    let mut by_parent: HashMap<Pid, Vec<Pid>> = HashMap::new();
    for pid in pids {
        if let Some(parent) = parent(pid) {
            by_parent.entry(parent).or_default().push(pid);
        }
    }
    let children = |pid| by_parent.get(&pid).cloned().unwrap_or_default();
    walk(is_wanted, children)
}

/// Whether this process can find all its descendants. It can't if /proc has gone since the start, or without a free file
/// descriptor. Then the keeper signals only the command and its group, as on other systems than Linux.
pub(super) fn finds_all() -> bool {
    ADOPTS && check_proc().is_ok() && stat(getpid()).is_some()
}

/// Fails if /proc is missing, or belongs to another PID namespace. Then its process ids name other processes.
pub(super) fn check_proc() -> io::Result<()> {
    let is_ours = fs::read_link("/proc/self").is_ok_and(|it| it == getpid().to_string());
    if is_ours || !ADOPTS {
        return Ok(());
    }
    Err(io::Error::other(
        "/proc does not show the processes of this PID namespace: mount /proc here, for example by `unshare --mount-proc`",
    ))
}

/// The process group of this process. `None` if it is not in our PID namespace.
pub(crate) fn own_group() -> Option<Pid> {
    group_of(getpid())
}

/// The session of this process. `None` if it is not in our PID namespace.
pub(super) fn own_session() -> Option<Pid> {
    Pid::from_raw(nix::unistd::getsid(None).ok()?.as_raw())
}

/// Whether this process has a controlling terminal. A sandbox may lack /dev/tty, and systems other than Linux may lack /proc.
pub(super) fn has_terminal() -> bool {
    fs::File::open("/dev/tty").is_ok() || field::<i32>(getpid(), 7).is_some_and(|it| it != 0)
}

/// The process group of a process. `None` if the process is gone, or if its group is not in our PID namespace.
pub(super) fn group_of(pid: Pid) -> Option<Pid> {
    // in the second case, the kernel answers 0, and `getpgid` of rustix panics
    let group = nix::unistd::getpgid(Some(nix::unistd::Pid::from_raw(pid.as_raw_pid())));
    Pid::from_raw(group.ok()?.as_raw())
}

fn group_of_parent() -> Option<Pid> {
    group_of(getppid()?)
}

/// Whether a signal has stopped a process. `None` without /proc, or if the process is gone.
pub(super) fn is_stopped(pid: Pid) -> Option<bool> {
    Some(stat(pid)?.starts_with('T'))
}

/// How many threads a process has.
pub(super) fn threads(of: Pid) -> Option<u32> {
    field(of, 20)
}

/// When a process has started, in clock ticks since boot. A later process with the same id has another time.
pub(super) fn started(of: Pid) -> Option<u64> {
    field(of, 22)
}

/// Whether the process that has [`started`] at this time may still exist. If /proc can't be read, only its id counts.
pub(super) fn may_still_run(pid: Pid, start: u64) -> bool {
    let has_id = || test_kill_process(pid) != Err(Errno::SRCH);
    started(pid).map_or_else(has_id, |it| it == start)
}

/// The fields of /proc/PID/stat from field 3 on, which is the state (see proc(5)). Field 2 is a name, which may contain spaces,
/// parentheses, and bytes that are not UTF-8.
fn stat(of: Pid) -> Option<String> {
    let stat = fs::read(format!("/proc/{of}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    let (_, rest) = stat.rsplit_once(") ")?;
    Some(rest.to_owned())
}

/// The parent of a process.
fn parent(of: Pid) -> Option<Pid> {
    Pid::from_raw(field(of, 4)?)
}

/// A field of [`stat`], by its number in proc(5).
fn field<T: FromStr>(of: Pid, number: usize) -> Option<T> {
    stat(of)?.split(' ').nth(number - 3)?.parse().ok()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

    use core::cell::Cell;
    use std::io::{BufRead, BufReader};
    use std::process::Stdio;
    use std::thread;

    use rustix::process::getpriority_process;

    use super::*;

    /// The command ends after the first look at our children, so this process adopts its step.
    #[test]
    fn a_step_is_found_although_its_parent_ends_meanwhile() {
        let [command, step] = [i32::MAX - 1, i32::MAX].map(|it| Pid::from_raw(it).unwrap());
        let has_ended = Cell::new(false);
        let children = |of| match (of == getpid(), has_ended.replace(true)) {
            (true, false) => vec![command],
            (true, true) => vec![command, step],
            (false, _) => Vec::new(),
        };
        assert_eq!(walk(|_| true, children), [command, step]);
    }

    #[test]
    fn descendants_are_found_in_both_ways_and_killed() {
        // takes a name that is not UTF-8, and prints the id of its child
        let script = r"printf '\303' > /proc/$$/comm; (sleep 60; echo alive) & echo $!; wait";
        let mut shell = Command::new("sh")
            .args(["-c", script])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        let mut output = BufReader::new(shell.stdout.take().unwrap());
        output.read_line(&mut line).unwrap();
        let step = Pid::from_raw(line.trim().parse().unwrap()).unwrap();
        let expected = [Pid::from_child(&shell), step];
        for mut found in [descendants(), descendants_by_parent(|_| true)] {
            found.retain(|pid| expected.contains(pid));
            assert_eq!(found, expected);
        }
        // threads that end meanwhile must not hide the children of other threads
        thread::scope(|scope| {
            let busy =
                scope.spawn(|| (0..2_000).for_each(|_| thread::spawn(|| ()).join().unwrap()));
            while !busy.is_finished() {
                assert!(children(getpid()).contains(&expected[0]));
            }
        });
        // the kill must not lower the priority: that would delay the end of a process on a busy machine
        let priority = || getpriority_process(Some(expected[0])).unwrap();
        let before = priority();
        kill_all(descendants(), None);
        assert_eq!(priority(), before);
        assert_eq!(shell.wait().unwrap().code(), None, "the shell survived");
        assert_eq!(output.read_line(&mut line).unwrap(), 0, "the step survived");
    }
}
