//! A process in the terminal's job that knows which signals the whole job has received.
//!
//! For Ctrl-C, a terminal signals both `quorlock` and the command. `kill PID` signals only `quorlock`, which then must pass
//! the signal on. `quorlock` can't tell these cases apart. A witness can: it is in the same process group, and gets only
//! signals to the whole job.

use core::time::Duration;
use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Stdio;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, Signal, kill_process};

use super::link::helper;
use crate::deadline::timespec;
use crate::signals::{Signals, blocked_during, unblock};

/// The first argument of a witness.
pub(super) const ARGUMENT: &str = "__witness";

/// How long a witness may take to answer on a busy machine.
const PATIENCE: Duration = Duration::from_millis(200);

/// The connection of the keeper to a witness.
#[derive(Debug)]
pub(super) struct Witness {
    pid: Pid,
    questions: UnixStream,
    /// The signals that the keeper has asked for, and `None` for a question whose answer does not matter.
    unanswered: Vec<Option<Signal>>,
}

impl Witness {
    /// Starts a witness in the process group `job`.
    ///
    /// # Errors
    /// The system has no process or file descriptor left.
    pub(super) fn start(job: Pid) -> io::Result<Self> {
        let (questions, its) = UnixStream::pair()?;
        questions.set_nonblocking(true)?;
        let its = OwnedFd::from(its);
        let process = helper(ARGUMENT, "lock-witness")?
            .stdin(its.try_clone()?)
            .stdout(its)
            // nothing reads this pipe; a sandbox may lack /dev/null
            .stderr(Stdio::piped())
            .process_group(job.as_raw_pid())
            .spawn()?;
        Ok(Self {
            pid: Pid::from_child(&process),
            questions,
            unanswered: Vec::new(),
        })
    }

    pub(super) const fn pid(&self) -> Pid {
        self.pid
    }

    /// Readable when there are [`answers`](Self::answers).
    pub(super) const fn inbox(&self) -> &UnixStream {
        &self.questions
    }

    /// Asks whether the job has received this signal since the last question about the same signal.
    pub(super) fn ask(&mut self, signal: Signal) {
        // Ctrl-Z stops the witness too, and the user may have continued only the command
        let _ = kill_process(self.pid, Signal::CONT);
        self.unanswered.push(Some(signal));
        // if the witness has died, the keeper learns it from `wait`
        let _ = u8::try_from(signal.as_raw()).map(|number| (&self.questions).write(&[number]));
    }

    /// Like [`ask`](Self::ask), but waits for the answer. False if the witness does not answer in time, or has other questions.
    pub(super) fn has_got(&mut self, signal: Signal) -> bool {
        if !self.unanswered.is_empty() {
            return false;
        }
        self.ask(signal);
        let mut inbox = [PollFd::new(&self.questions, PollFlags::IN)];
        // a signal would end the wait
        let _ = blocked_during(|| poll(&mut inbox, Some(&timespec(PATIENCE))));
        let answers = self.answers();
        // on a busy machine, the answer may still come
        self.unanswered.fill(None);
        answers == [(signal, true)]
    }

    /// The signals for which an answer has come, and whether the job has received each of them.
    pub(super) fn answers(&mut self) -> Vec<(Signal, bool)> {
        let mut answers = [0; 64];
        let length = (&self.questions).read(&mut answers).unwrap_or(0);
        let answered = self.unanswered.drain(..length.min(self.unanswered.len()));
        let answered = answered.zip(answers);
        answered
            .filter_map(|(signal, got)| Some((signal?, got != 0)))
            .collect()
    }

    /// The questions that the witness has not answered.
    pub(super) fn unanswered(&self) -> impl Iterator<Item = Signal> {
        self.unanswered.iter().flatten().copied()
    }

    /// Kills the witness. A stopped one would not notice that its input has ended.
    pub(super) fn dismiss(&self) {
        let _ = kill_process(self.pid, Signal::KILL);
    }
}

/// Runs the witness: answers questions until the keeper ends.
pub(super) fn run() -> io::Result<()> {
    let mut signals = Signals::start()?;
    #[cfg(target_os = "linux")]
    rustix::thread::set_name(c"lock-witness")?;
    // the keeper has started the witness with blocked signals
    unblock(1..32)?;
    let mut got = BTreeSet::new();
    let mut answers = io::stdout();
    for question in io::stdin().lock().bytes() {
        let question = question?;
        got.extend(signals.take().map(Signal::as_raw));
        let signal = i32::from(question);
        answers.write_all(&[u8::from(got.remove(&signal))])?;
        answers.flush()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

    use rustix::process::getpid;

    use super::*;

    #[test]
    fn a_late_answer_does_not_count_for_the_next_question() {
        let (questions, mut peer) = UnixStream::pair().unwrap();
        questions.set_nonblocking(true).unwrap();
        let mut witness = Witness {
            pid: getpid(),
            questions,
            unanswered: Vec::new(),
        };
        assert!(!witness.has_got(Signal::TERM));
        witness.ask(Signal::INT);
        peer.write_all(&[1, 0]).unwrap();
        assert_eq!(witness.answers(), [(Signal::INT, false)]);
    }
}
