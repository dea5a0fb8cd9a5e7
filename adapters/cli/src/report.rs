//! The lines that `quorlock` prints, as text or as JSON objects, and its log.
//!
//! `quorlock run` writes to stderr, because stdout belongs to its command. The other commands write to stdout. In JSON,
//! durations are in milliseconds, and times are Unix times in milliseconds.

use core::fmt::{self, Display};
use core::time::Duration;
use std::collections::BTreeMap;
use std::env;
use std::io::{self, ErrorKind, Write};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::thread;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use nix::sys::signal::{SIGTTOU, SIGXFSZ, SigSet};
use quorlock_groups::{MultiGuard, Part};
use quorlock_tokio::{
    FencingToken, Guard, Keys, LostCause, NodeStatus, NodeVerdict, Problem, QuarantineCause,
    Release, Verdict, Warning,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tracing_subscriber::EnvFilter;

use crate::exit::{Exit, Failed};

/// How many lines may wait for stderr. Further lines are dropped.
const QUEUE: usize = 1_024;

/// A line of output: a text for people, and the same facts for programs.
#[derive(Clone, Debug)]
pub(crate) struct Line {
    pub(crate) text: String,
    pub(crate) fields: Fields,
    /// The line reports a problem or a reason for waiting, so `--quiet` does not drop it.
    is_urgent: bool,
}

/// A JSON object. It keeps the order of its fields, while an object of `serde_json` would sort them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fields(Vec<String>);

/// The command has ended, but some processes that it started are still running.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct LeftRunning {
    pub(crate) processes: usize,
    /// The id of one of them.
    pub(crate) first_pid: i32,
    /// Whether `quorlock` keeps the lock until they have ended.
    pub(crate) lock_is_kept: bool,
}

impl Line {
    pub(crate) const fn new(text: String, fields: Fields) -> Self {
        Self {
            text,
            fields,
            is_urgent: false,
        }
    }

    fn urgent_if(self, is_urgent: bool) -> Self {
        Self { is_urgent, ..self }
    }
}

impl Fields {
    /// An object with its first field.
    pub(crate) fn of(name: &str, value: impl Into<Value>) -> Self {
        Self::default().with(name, value)
    }

    /// Adds a field, unless its value is `None`.
    pub(crate) fn with(self, name: &str, value: impl Into<Value>) -> Self {
        let value = value.into();
        if value.is_null() {
            self
        } else {
            self.with_json(name, value)
        }
    }

    /// Adds a field whose value is JSON already, such as another object.
    pub(crate) fn with_json(mut self, name: &str, json: impl Display) -> Self {
        self.0.push(format!("\"{name}\":{json}"));
        self
    }

    /// Adds `key`, or `keys` if there are several.
    pub(crate) fn with_keys(self, keys: &Keys) -> Self {
        if keys.are_several() {
            let names = keys.iter().map(|key| String::from_utf8_lossy(key));
            self.with("keys", names.collect::<Value>())
        } else {
            self.with("key", String::from_utf8_lossy(keys.first()))
        }
    }

    /// Adds all fields of another object.
    pub(crate) fn and(mut self, other: Self) -> Self {
        self.0.extend(other.0);
        self
    }
}

impl Display for Fields {
    /// `serde_json` does not escape control characters above U+007F, but terminals obey them.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for character in format!("{{{}}}", self.0.join(",")).chars() {
            if character.is_control() {
                write!(f, "\\u{:04x}", u32::from(character))?;
            } else {
                write!(f, "{character}")?;
            }
        }
        Ok(())
    }
}

/// A part of the lock was acquired. A lock has one part for each shard or hash slot of its keys. `until` is the end of validity of the
/// whole lock. `embedded` says that the nodes run inside this process.
pub(crate) fn acquired(part: &Guard, whole: &MultiGuard, until: u64, embedded: bool) -> Line {
    let (keys, waited, grant) = (part.keys(), whole.waited(), part.grant());
    let (client, token) = (part.client(), part.token().map(FencingToken::get));
    // the nodes that had granted when the quorum was complete
    let granted: Vec<&str> = grant.nodes.iter().collect();
    // in a cluster, only one of the nodes votes on a key
    let nodes = client.voters(part.key()).map_or(1, |it| it.len());
    let mut text = format!(
        "acquired {keys} in {waited:.1?}, {} of {nodes} votes in round {} ({}), valid until {}",
        granted.len(),
        grant.rounds,
        granted.join(", "),
        utc(until),
    );
    text.extend(token.map(|token| format!(", token {token}")));
    if embedded {
        text += "; the nodes are inside this process, and other processes do not see the lock";
    }
    let fields = Fields::of("event", "acquired")
        .with_keys(keys)
        .with("owner", part.owner().to_string())
        .with("token", token)
        .with("waited_ms", millis(waited))
        .with("rounds", grant.rounds)
        .with("granted", granted)
        .with("votes_needed", client.votes_needed())
        .with("nodes", nodes)
        .with("valid_until_ms", until)
        .with("valid_for_ms", millis(whole.remaining()))
        .with("embedded", embedded);
    Line::new(text, fields)
}

/// The job is done, usually by another host. It may run again after `again_in`. `is_too_long` says that the mark lasts much
/// longer than one that this host would leave.
pub(crate) fn done_elsewhere(keys: &Keys, again_in: Duration, is_too_long: bool) -> Line {
    let left = span(again_in);
    let warning = is_too_long.then_some(
        "the mark lasts much longer than the interval: the clock of a server was set back, or the last run had another \
         interval. `quorlock unlock` removes the mark",
    );
    let mut text = format!("{keys} is already done, by this host or another one; again in {left}");
    text.extend(warning.map(|warning| format!("; {warning}")));
    let fields = Fields::of("event", "done_elsewhere")
        .with_keys(keys)
        .with("again_in_ms", millis(again_in));
    Line::new(text, fields.with("warning", warning)).urgent_if(is_too_long)
}

/// Whether the key was gone before its lease ended. Other losses do not count here: they may have happened after the command
/// ended, and the keeper decides that.
pub(crate) fn was_key_gone(release: &Release) -> bool {
    let cause = release.lost.map(|it| it.cause);
    matches!(cause, Some(LostCause::KeyMissing | LostCause::Overtaken))
}

/// A part of the lock was released. `held` is how long it was held, and `extensions` how often it was renewed. `unconfirmed` are
/// the nodes that have not answered yet, or have refused. `is_mark` says that the release should leave the mark of a job.
pub(crate) fn released(
    part: &Part<Release>,
    is_mark: bool,
    unconfirmed: &[String],
    held: Duration,
    extensions: u64,
) -> Line {
    let (verdict, words, until) = match part.result.verdict {
        Verdict::ExpiredEarlier => {
            // without a loss, the nodes may only have delayed the release
            let why = if was_key_gone(&part.result) {
                "it was lost before that"
            } else {
                "its lease had ended when the nodes executed the release"
            };
            let words = format!("too late: {why}, and another client may have held it since");
            ("expired_earlier", words, None)
        }
        Verdict::Unverified { until } => {
            let left = until.saturating_duration_since(Instant::now());
            let until = unix_millis(SystemTime::now(), left);
            let why = if is_mark {
                "too few nodes have confirmed the mark of the job"
            } else {
                "too few nodes have confirmed it, and the lock may look held until then"
            };
            let words = format!("unverified until {}: {why}", utc(until));
            ("unverified", words, Some(until))
        }
        Verdict::Verified => ("verified", "verified".to_owned(), None),
    };
    let nodes = answers_to(&part.result, is_mark, unconfirmed).into_iter();
    let (texts, objects): (Vec<_>, Vec<_>) =
        nodes.map(|it| (it.text, it.fields.to_string())).unzip();
    let (keys, texts) = (&part.keys, texts.join(", "));
    let text = format!("released {keys} after {held:.1?}, {words} ({texts})");
    let fields = Fields::of("event", "released")
        .with_keys(keys)
        .with("verdict", verdict)
        .with("unverified_until_ms", until)
        .with_json("nodes", format_args!("[{}]", objects.join(",")))
        .with("extensions", extensions)
        .with("held_ms", millis(held));
    Line::new(text, fields)
}

/// The answer of each node to a release, with the error reply of its server. See [`released`] for the arguments.
fn answers_to(release: &Release, is_mark: bool, unconfirmed: &[String]) -> Vec<Line> {
    // In a cluster, a redirect can send the release to a node that `release` does not list. If that node has not confirmed, the
    // key may still exist, so no listed node counts as confirmed.
    let was_asked = |name: &String| {
        let mut nodes = release.nodes();
        nodes.any(|(node, verdict)| node == name && verdict != NodeVerdict::NeverAsked)
    };
    let is_unverified = matches!(release.verdict, Verdict::Unverified { .. });
    let may_be_open = is_unverified && !unconfirmed.iter().all(was_asked);
    let node = |(node, verdict): (&str, NodeVerdict)| {
        let has_confirmed = !may_be_open && !unconfirmed.iter().any(|name| name == node);
        let mut errors = release.errors.iter();
        let error = errors.find(|(name, _)| !has_confirmed && name == node);
        let error = error.map(|(_, error)| error.to_string());
        let verdict = match (verdict, has_confirmed) {
            // the answer came after that of a quorum, and the key is gone
            (NodeVerdict::Unknown, true) if !is_unverified => "confirmed".to_owned(),
            (NodeVerdict::Unknown, true) if !is_mark => "answered late".to_owned(),
            // the node has refused the mark, and has then only deleted the key
            (NodeVerdict::Missing | NodeVerdict::Released, false) if is_mark => {
                NodeVerdict::Unknown.to_string()
            }
            _ => verdict.to_string(),
        };
        let mut text = format!("{node} {verdict}");
        text.extend(error.as_ref().map(|error| format!(": {error}")));
        let fields = Fields::of("node", node).with("verdict", verdict);
        Line::new(text, fields.with("error", error))
    };
    release.nodes().map(node).collect()
}

/// The lock was lost, or the command was ended just before that.
///
/// `dead_at` is when the last process of the command was dead, or `None` if the command was not started. `cause` is `None` if
/// the client has not reported a loss. `suspended` is true if the job was stopped at its deadline, for example by Ctrl-Z.
pub(crate) fn lost(
    keys: &Keys,
    cause: Option<LostCause>,
    suspended: bool,
    dead_at: Option<Instant>,
    valid_until: Instant,
) -> Line {
    // negative if the command ended too late
    let ended_before_ms = dead_at.map(|dead_at| {
        let before = valid_until.saturating_duration_since(dead_at);
        let after = dead_at.saturating_duration_since(valid_until);
        (before.as_secs_f64() - after.as_secs_f64()) * 1e3
    });
    // if the key was deleted or taken, another client may have had the lock even though the command ended in time
    let was_taken = matches!(cause, Some(LostCause::KeyMissing | LostCause::Overtaken));
    let cause = match cause {
        None | Some(LostCause::Expired) if suspended => {
            "the job was suspended for too long to renew it"
        }
        None if dead_at.is_none() => "the start took too long for the lease",
        None | Some(LostCause::Expired) => "it could not be renewed in time",
        Some(LostCause::ClockWentBack) => "this machine's clock went back",
        Some(LostCause::KeyMissing) => "its key was deleted, or the servers lost it",
        Some(LostCause::Overtaken) => "another owner has it",
        Some(LostCause::Abandoned | LostCause::Closed | LostCause::Released) => {
            "it was not renewed any more"
        }
    };
    let command = match ended_before_ms {
        None => "the command was not started".to_owned(),
        Some(_) if was_taken => {
            "another client may have held the lock while the command ran".to_owned()
        }
        Some(ms @ 0.0..) => format!("the command was dead {ms:.0} ms before the end of validity"),
        Some(ms) => format!(
            "the command was dead {:.0} ms AFTER the end of validity",
            -ms
        ),
    };
    let fields = Fields::of("event", "lost")
        .with_keys(keys)
        .with("cause", cause)
        .with("ended_before_ms", ended_before_ms);
    Line::new(format!("lost {keys}: {cause}; {command}"), fields).urgent_if(true)
}

/// Adds to the report of a loss that this process did not run for `stall`.
pub(crate) fn stalled(lost: Line, stall: Duration) -> Line {
    let (text, ms) = (lost.text, millis(stall));
    let causes = "a limit on CPU or memory, a busy machine or a pause";
    let text = format!("{text}; quorlock did not run for {ms:.0} ms ({causes})");
    Line::new(text, lost.fields.with("stalled_ms", ms)).urgent_if(true)
}

/// Whether a node votes for new locks, and why not.
pub(crate) fn node(status: &NodeStatus) -> Line {
    let (state, left) = match &status.problem {
        None => ("ready", None),
        Some(Problem::Quarantined(quarantine)) => ("quarantined", Some(quarantine.left)),
        Some(_) => ("unusable", None),
    };
    let problem = status.problem.as_ref().map(Problem::to_string);
    let warning = status.warning.as_ref().map(Warning::to_string);
    let (name, words) = (status.name.as_str(), problem.as_deref().unwrap_or("ready"));
    let mut text = format!("node {name}: {words}");
    // a wrong clock is no reason to turn the check off
    if let Some(Problem::Quarantined(it)) = &status.problem
        && let QuarantineCause::NotArmed | QuarantineCause::Restarted(_) = it.cause
    {
        text += " (it may have forgotten a lock; for a test server, use --restart-check off)";
    }
    text.extend(warning.as_ref().map(|warning| format!("; {warning}")));
    let fields = Fields::of("event", "node")
        .with("node", name)
        .with("state", state)
        .with("problem", problem)
        .with("left_ms", left.map(millis))
        .with("warning", warning);
    Line::new(text, fields).urgent_if(left.is_some())
}

/// The nodes of a lock that have a problem or a warning, as lines that `--quiet` does not drop.
pub(crate) fn failing_nodes(guard: &MultiGuard) -> impl Iterator<Item = Line> {
    let mut failing = BTreeMap::new();
    for part in guard.parts() {
        let voters = part.client().voters(part.key());
        for status in part.client().nodes() {
            let is_voter = voters.as_ref().is_none_or(|it| it.contains(&status.name));
            if is_voter && (status.problem.is_some() || status.warning.is_some()) {
                failing.insert(status.name.clone(), node(&status).urgent_if(true));
            }
        }
    }
    failing.into_values()
}

pub(crate) fn left_running(left: LeftRunning) -> Line {
    let (processes, first_pid) = (left.processes, left.first_pid);
    let (noun, verb) = if processes == 1 {
        ("process", "is")
    } else {
        ("processes", "are")
    };
    let lock = if left.lock_is_kept {
        "kept until all processes end; see --background"
    } else {
        "released now"
    };
    let text = format!(
        "the command has ended, but {processes} {noun} that it started {verb} still running \
         (process {first_pid}): the lock is {lock}"
    );
    let fields = Fields::of("event", "left_running")
        .with("processes", processes)
        .with("first_pid", first_pid)
        .with("lock_is_kept", left.lock_is_kept);
    Line::new(text, fields).urgent_if(left.lock_is_kept)
}

/// A process of the command can't be killed, because it belongs to another user.
pub(crate) fn unkillable(pid: i32) -> Line {
    let text = format!(
        "process {pid} belongs to another user and can't be killed: end it yourself, or it may outlive the lock"
    );
    Line::new(text, Fields::of("event", "unkillable").with("pid", pid)).urgent_if(true)
}

/// The command has died of a signal, and its other processes got `SIGKILL` this long `after` their `SIGTERM`.
pub(crate) fn killed(after: Duration) -> Line {
    let text = format!(
        "processes of the command still ran {after:.1?} after SIGTERM, and got SIGKILL. They have until --kill-after, but not beyond the lease"
    );
    warning(&text, false)
}

pub(crate) fn failed(failed: &Failed) -> Line {
    let fields = Fields::of("event", "failed")
        .with("exit", failed.exit.status())
        .with("error", failed.error.as_str());
    Line::new(failed.error.clone(), fields).urgent_if(true)
}

/// A problem that does not end `quorlock`. Unlike a line of the log, it shows with `--json`, and whatever `RUST_LOG` says.
pub(crate) fn warning(text: &str, is_urgent: bool) -> Line {
    let fields = Fields::of("event", "warning").with("warning", text);
    Line::new(format!("warning: {text}"), fields).urgent_if(is_urgent)
}

/// A duration as JSON has it: in milliseconds, with a fraction.
pub(crate) fn millis(span: Duration) -> f64 {
    span.div_duration_f64(Duration::from_millis(1))
}

/// The Unix time in milliseconds, `span` after `from`.
pub(crate) fn unix_millis(from: SystemTime, span: Duration) -> u64 {
    let from = from.duration_since(UNIX_EPOCH);
    let then = from.unwrap_or(Duration::ZERO).saturating_add(span);
    u64::try_from(then.as_millis()).unwrap_or(u64::MAX)
}

/// Prints the lines of a `quorlock run` to stderr. All clones share one queue.
///
/// A thread of its own writes the lines. A full pipe blocks the writer, and the task that watches the lease must never
/// block: the command could outlive the lock.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    queue: SyncSender<Message>,
    json: bool,
    quiet: bool,
}

#[derive(Debug)]
enum Message {
    Line(Vec<u8>),
    Written(Sender<()>),
}

impl Report {
    /// Starts the thread that writes to `out`.
    ///
    /// # Errors
    /// The thread can't be started.
    pub(crate) fn start(
        out: impl Write + Send + 'static,
        json: bool,
        quiet: bool,
    ) -> Result<Self, Failed> {
        let (queue, receiver) = sync_channel(QUEUE);
        thread::Builder::new()
            .name("stderr".to_owned())
            .spawn(move || write_all(&receiver, out))
            .map_err(|error| Failed::system("a thread can't be started", error))?;
        Ok(Self { queue, json, quiet })
    }

    /// Queues a line. With `--quiet`, it drops lines that are not urgent.
    pub(crate) fn say(&self, line: &Line) {
        if self.quiet && !line.is_urgent {
            return;
        }
        let text = if self.json {
            line.fields.to_string()
        } else {
            printable(&format!("quorlock: {}", line.text))
        };
        self.push((text + "\n").into_bytes());
    }

    /// Blocks the thread until all queued lines are written, but not longer than `patience`. Returns at once if the queue is
    /// full.
    pub(crate) fn wait_until_written(&self, patience: Duration) {
        let (written, wait) = channel();
        if self.queue.try_send(Message::Written(written)).is_ok() {
            // if stderr takes too long, the lines are lost
            let _ = wait.recv_timeout(patience);
        }
    }

    fn push(&self, line: Vec<u8>) {
        // if the queue is full, the line is dropped
        let _ = self.queue.try_send(Message::Line(line));
    }
}

/// The log passes each line in one call. A line may have text from a server.
impl Write for Report {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = printable(String::from_utf8_lossy(line).trim_end_matches('\n'));
        self.push((text + "\n").into_bytes());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_all(queue: &Receiver<Message>, mut out: impl Write) {
    // A write beyond `ulimit -f` raises `SIGXFSZ`, which would be passed on to the command. After `stty tostop`, a write from the
    // background raises `SIGTTOU`, which would stop the job and its renewals. If that signal is blocked, the write succeeds.
    let _ = (SIGTTOU | SIGXFSZ).thread_block();
    for message in queue {
        match message {
            // if stderr is closed, there is no other place for the error
            Message::Line(line) => drop(out.write_all(&line)),
            Message::Written(tell) => drop(tell.send(())),
        }
    }
}

/// Stdout, for this thread. A write beyond `ulimit -f` then fails, instead of ending the process without a message.
pub(crate) fn stdout() -> io::Stdout {
    let _ = SigSet::from(SIGXFSZ).thread_block();
    io::stdout()
}

/// Prints the lines of a command to stdout. Returns its exit status.
pub(crate) fn answer((lines, exit): (Vec<Line>, Exit), as_json: bool) -> Result<Exit, Failed> {
    let mut out = stdout().lock();
    let printed = lines.iter().try_for_each(|line| {
        let text = if as_json {
            line.fields.to_string()
        } else {
            printable(&line.text)
        };
        writeln!(out, "{text}")
    });
    written(printed.and_then(|()| out.flush())).map(|()| exit)
}

/// Turns an error of stdout into one for the user. It is no error if the reader of a pipe closes it early, as `head` does.
///
/// # Errors
/// The output was not written.
pub(crate) fn written(result: io::Result<()>) -> Result<(), Failed> {
    match result {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Failed::system("can't write to stdout", error))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Prints an error to stderr and waits until it is written. For code without a [`Report`].
pub(crate) fn complain(message: impl Display) {
    let line = printable(&format!("quorlock: {message}")) + "\n";
    // if stderr is closed, there is no other place for the error
    let _ = io::stderr().write_all(line.as_bytes());
}

/// Escapes control characters and others that do not show. The line may have text from a server, which must not control the
/// terminal.
pub(crate) fn printable(line: &str) -> String {
    let mut shown = String::with_capacity(line.len());
    for character in line.chars() {
        if matches!(character, '"' | '\'' | '\\') {
            shown.push(character);
        } else {
            shown.extend(character.escape_debug());
        }
    }
    shown
}

/// Formats a duration for people: with tenths of a second only below a minute.
pub(crate) fn span(span: Duration) -> String {
    const DAY: u64 = 24 * 60 * 60;
    let text = |seconds| humantime::format_duration(Duration::from_secs(seconds));
    // humantime counts in months of 30.44 days, which suits only spans of years
    match (span.as_secs() / DAY, span.as_secs() % DAY) {
        (0, ..60) => format!("{:.1}s", span.as_secs_f64()),
        (..30 | 366.., _) => text(span.as_secs()).to_string(),
        (days, 0) => format!("{days}days"),
        (days, rest) => format!("{days}days {}", text(rest)),
    }
}

/// Formats a Unix time in milliseconds as date and time.
fn utc(millis: u64) -> impl Display {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(millis))
}

/// Starts the log. `RUST_LOG` selects the lines. Without it, `-v`, `-vv` and `-vvv` select info, debug and trace, and the default
/// is warnings, or errors with `--quiet` or `--json`. The default leaves out warnings about nodes, because the [`Report`] has
/// them.
///
/// A `RUST_LOG` that is not valid gives only a warning, because it may be meant for the command.
pub(crate) fn start_log(report: Report, verbose: u8) {
    let level = match verbose {
        0 if report.quiet || report.json => "error",
        0 => "warn,quorlock_driver::nodes=off",
        1 => "info",
        2 => "debug",
        _ => "trace",
    };
    let is_set = env::var_os(EnvFilter::DEFAULT_ENV).is_some_and(|value| !value.is_empty());
    let (filter, error) = match is_set.then(EnvFilter::try_from_default_env) {
        Some(Ok(filter)) => (filter, None),
        Some(Err(error)) => (EnvFilter::new(level), Some(error)),
        None => (EnvFilter::new(level), None),
    };
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(false)
        .with_writer(move || report.clone());
    // this fails only if a log exists, and nothing else starts one
    let _ = subscriber.try_init();
    if let Some(error) = error {
        tracing::warn!(%error, "quorlock can't parse RUST_LOG, and ignores it; the command still gets it");
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::sync::{Arc, Mutex, PoisonError};

    use quorlock_embedded::{Incarnation, Server, ServerConfig};
    use quorlock_groups::MultiRequest;
    use quorlock_tokio::{Client, Quarantine};
    use serde_json::json;

    use super::*;

    /// 2023-11-14T22:13:20.123Z
    const UNTIL: u64 = 1_700_000_000_123;

    #[test]
    fn a_span_of_less_than_a_year_has_no_months() {
        assert_eq!(span(Duration::from_mins(61)), "1h 1m");
        assert_eq!(span(Duration::from_hours(24)), "1day");
        assert_eq!(span(Duration::from_hours(49 * 24 - 1)), "48days 23h");
        assert_eq!(span(Duration::from_hours(49 * 24)), "49days");
    }

    fn keys(keys: &[&'static str]) -> Keys {
        Keys::new(keys.iter().copied()).unwrap()
    }

    fn object(line: &Line) -> Value {
        serde_json::from_str(&line.fields.to_string()).unwrap()
    }

    /// Some nodes, their names, and a client for them.
    fn nodes<const N: usize>(seeds: [u64; N]) -> ([Server; N], [String; N], Client) {
        let servers = seeds.map(|seed| {
            let run_id = Incarnation::from_seed(seed);
            Server::start(
                ServerConfig {
                    run_id,
                    ..ServerConfig::default()
                },
                "127.0.0.1:0",
            )
            .unwrap()
        });
        let names = servers.each_ref().map(|it| it.address().to_string());
        let builder = quorlock_tokio::builder().nodes(names.clone());
        (servers, names, builder.unwrap().build().unwrap())
    }

    /// The release of a lock on two nodes, and their names.
    async fn release_on_two_nodes(are_frozen: bool) -> (Part<Release>, [String; 2]) {
        let (servers, names, client) = nodes([0, 1]);
        let request = MultiRequest::new([client.lock("key")]);
        let guard = request.try_acquire().await.unwrap();
        if are_frozen {
            servers.iter().for_each(Server::freeze);
        }
        (guard.release().await.parts.remove(0), names)
    }

    fn verdicts(part: &Part<Release>, is_mark: bool, unconfirmed: &[String]) -> Vec<Value> {
        let answers = answers_to(&part.result, is_mark, unconfirmed);
        let verdict = |line| object(line).get("verdict").unwrap().clone();
        answers.iter().map(verdict).collect()
    }

    /// While a slot moves, a release goes back and forth between two nodes. So its report and `close` may name different ones.
    #[tokio::test]
    async fn a_late_node_has_answered_unless_the_release_has_moved_to_another_one() {
        let (mut part, [first, _]) = release_on_two_nodes(true).await;
        assert_eq!(verdicts(&part, false, &[]), ["answered late"; 2]);
        assert_eq!(
            verdicts(&part, false, &[first]),
            ["unknown", "answered late"]
        );
        assert_eq!(verdicts(&part, false, &["other:1".into()]), ["unknown"; 2]);
        part.result.verdict = Verdict::Verified;
        assert_eq!(verdicts(&part, false, &[]), ["confirmed"; 2]);
    }

    #[tokio::test]
    async fn a_node_that_has_only_deleted_the_key_of_a_job_is_unknown() {
        let (part, [first, _]) = release_on_two_nodes(false).await;
        let unconfirmed = [first];
        assert_eq!(verdicts(&part, true, &unconfirmed), ["unknown", "released"]);
        assert_eq!(verdicts(&part, false, &unconfirmed), ["released"; 2]);
    }

    #[test]
    fn a_lock_that_was_taken_away_is_not_reported_as_safe() {
        let now = Instant::now();
        let until = now + Duration::from_secs(1);
        for cause in [LostCause::KeyMissing, LostCause::Overtaken] {
            let line = lost(&keys(&["k"]), Some(cause), false, Some(now), until).text;
            assert!(
                line.ends_with("held the lock while the command ran"),
                "{line}"
            );
        }
    }

    #[test]
    fn whole_milliseconds_have_no_rounding_error() {
        for whole in 0..5_000 {
            let shown = millis(Duration::from_millis(whole)).to_string();
            assert_eq!(shown, whole.to_string());
        }
    }

    #[test]
    fn a_line_can_not_command_the_terminal() {
        for (line, shown) in [
            (r#"held by "Zoë's\job""#, r#"held by "Zoë's\job""#),
            ("\u{1b}[2Jfree\r\n", r"\u{1b}[2Jfree\r\n"),
            ("\u{9b}2J \u{202e}eerf \0", r"\u{9b}2J \u{202e}eerf \0"),
        ] {
            assert_eq!(printable(line), shown);
        }
        let shown = Fields::of("a", "Zoë\u{9b}2J\u{7f}\n").to_string();
        assert_eq!(shown, r#"{"a":"Zoë\u009b2J\u007f\n"}"#);
        let read: Value = serde_json::from_str(&shown).unwrap();
        assert_eq!(read, json!({"a": "Zoë\u{9b}2J\u{7f}\n"}));
    }

    #[tokio::test]
    async fn a_grant_is_one_line_and_json_says_the_same() {
        let ([_one, _two, frozen], [a, b, _], client) = nodes([0, 1, 2]);
        frozen.freeze();
        let guard = client.lock("a\nb").acquire().await.unwrap();
        let (owner, token, rounds) = (guard.owner(), guard.token().unwrap(), guard.grant().rounds);
        let whole = MultiGuard::one(guard.with_waited(Duration::from_micros(1_500)));
        let most = millis(whole.remaining());
        let line = acquired(whole.parts().first().unwrap(), &whole, UNTIL, false);
        let json = line.fields.to_string();
        let (_, rest) = json.split_once(r#""valid_for_ms":"#).unwrap();
        let (left, _) = rest.split_once(',').unwrap();
        assert!((millis(whole.remaining())..=most).contains(&left.parse().unwrap()));
        assert_eq!(
            line.text,
            format!(
                r"acquired `a\nb` in 1.5ms, 2 of 3 votes in round {rounds} ({a}, {b}), valid until 2023-11-14T22:13:20.123Z, token {token}"
            )
        );
        assert_eq!(
            json,
            format!(
                r#"{{"event":"acquired","key":"a\nb","owner":"{owner}","token":{token},"waited_ms":1.5,"rounds":{rounds},"granted":["{a}","{b}"],"votes_needed":2,"nodes":3,"valid_until_ms":{UNTIL},"valid_for_ms":{left},"embedded":false}}"#
            )
        );
    }

    #[tokio::test]
    async fn a_release_is_one_line_and_json_says_the_same() {
        let (mut part, [a, b]) = release_on_two_nodes(false).await;
        let mut line = |verdict| {
            part.result.verdict = verdict;
            released(&part, false, &[], Duration::from_secs(2), 4)
        };
        let text =
            |words| format!("released `key` after 2.0s, {words} ({a} released, {b} released)");
        assert_eq!(line(Verdict::Verified).text, text("verified"));
        let words = "too late: its lease had ended when the nodes executed the release, and another client may have held it \
                     since";
        assert_eq!(line(Verdict::ExpiredEarlier).text, text(words));
        let until = Instant::now() + Duration::from_hours(1);
        let line = line(Verdict::Unverified { until });
        let until = object(&line)
            .get("unverified_until_ms")
            .unwrap()
            .as_u64()
            .unwrap();
        assert!(until.abs_diff(unix_millis(SystemTime::now(), Duration::from_hours(1))) < 60_000);
        let why = "too few nodes have confirmed it, and the lock may look held until then";
        let words = format!("unverified until {}: {why}", utc(until));
        assert_eq!(line.text, text(&words));
        assert_eq!(
            line.fields.to_string(),
            format!(
                r#"{{"event":"released","key":"key","verdict":"unverified","unverified_until_ms":{until},"nodes":[{{"node":"{a}","verdict":"released"}},{{"node":"{b}","verdict":"released"}}],"extensions":4,"held_ms":2000.0}}"#
            )
        );
    }

    #[test]
    fn a_wrong_clock_gives_no_advice_to_turn_the_restart_check_off() {
        let quarantine = Quarantine {
            cause: QuarantineCause::ClockApart(Duration::from_mins(1)),
            left: Duration::from_secs(3),
        };
        let line = node(&NodeStatus {
            name: "h:1".to_owned(),
            problem: Some(Problem::Quarantined(quarantine)),
            warning: None,
        });
        assert!(!line.text.contains("--restart-check"), "{}", line.text);
    }

    #[test]
    fn other_events_are_one_line_and_json_says_the_same() {
        let now = Instant::now();
        let at = |micros| now + Duration::from_micros(micros);
        let lost = |dead, until| lost(&keys(&["k"]), None, false, Some(at(dead)), at(until));
        let quarantine = Quarantine {
            cause: QuarantineCause::Restarted(Duration::from_secs(9)),
            left: Duration::from_millis(1_500),
        };
        let cause = quarantine.cause.to_string();
        let quarantined = NodeStatus {
            name: "h:1".to_owned(),
            problem: Some(Problem::Quarantined(quarantine)),
            warning: None,
        };
        let table = [
            (
                lost(0, 200_400),
                "lost `k`: it could not be renewed in time; the command was dead 200 ms before the end of validity",
                r#"{"event":"lost","key":"k","cause":"it could not be renewed in time","ended_before_ms":200.4}"#,
            ),
            (
                lost(3_000, 0),
                "lost `k`: it could not be renewed in time; the command was dead 3 ms AFTER the end of validity",
                r#"{"event":"lost","key":"k","cause":"it could not be renewed in time","ended_before_ms":-3.0}"#,
            ),
            (
                node(&quarantined),
                &format!(
                    "node h:1: in quarantine for 1.5 s more: {cause} (it may have forgotten a lock; for a test server, use --restart-check off)"
                ),
                &format!(
                    r#"{{"event":"node","node":"h:1","state":"quarantined","problem":"in quarantine for 1.5 s more: {cause}","left_ms":1500.0}}"#
                ),
            ),
            (
                failed(&Failed::new(Exit::NOT_YET, "held")),
                "held",
                r#"{"event":"failed","exit":75,"error":"held"}"#,
            ),
        ];
        for (line, text, json) in table {
            assert_eq!(line.text, text);
            assert_eq!(line.fields.to_string(), json);
        }
    }

    #[test]
    fn several_keys_are_a_list() {
        let several = keys(&["c", "a\nb"]);
        assert_eq!(several.to_string(), r"`a\nb` + `c`");
        let fields = Fields::default().with_keys(&several);
        assert_eq!(fields.to_string(), r#"{"keys":["a\nb","c"]}"#);
    }

    /// A pipe that blocks while a test holds its mutex.
    #[derive(Clone, Default)]
    struct Pipe(Arc<Mutex<Vec<u8>>>);

    impl Write for Pipe {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn lines_come_in_order() {
        let pipe = Pipe::default();
        let report = Report::start(pipe.clone(), false, false).unwrap();
        report.say(&Line::new("one".to_owned(), Fields::default()));
        report
            .clone()
            .write_all("t\u{202e}wo\n".as_bytes())
            .unwrap();
        report.say(&Line::new("three".to_owned(), Fields::default()));
        report.wait_until_written(Duration::from_secs(10));
        assert_eq!(
            *pipe.0.lock().unwrap(),
            b"quorlock: one\nt\\u{202e}wo\nquorlock: three\n"
        );
    }

    #[test]
    fn quiet_keeps_the_lines_about_a_command_that_is_in_danger() {
        let left = |lock_is_kept| {
            left_running(LeftRunning {
                processes: 1,
                first_pid: 7,
                lock_is_kept,
            })
        };
        for (line, is_kept) in [
            (lost(&keys(&["k"]), None, false, None, Instant::now()), true),
            (unkillable(7), true),
            (left(true), true),
            (left(false), false),
        ] {
            let pipe = Pipe::default();
            let report = Report::start(pipe.clone(), false, true).unwrap();
            report.say(&line);
            report.wait_until_written(Duration::from_secs(10));
            assert_eq!(!pipe.0.lock().unwrap().is_empty(), is_kept, "{}", line.text);
        }
    }

    #[test]
    fn a_full_pipe_does_not_block_the_caller() {
        let pipe = Pipe::default();
        let report = Report::start(pipe.clone(), false, false).unwrap();
        let blocked = pipe.0.lock().unwrap();
        let start = Instant::now();
        for number in 0..QUEUE * 2 {
            report.say(&Line::new(number.to_string(), Fields::default()));
        }
        report.wait_until_written(Duration::from_millis(20));
        assert!(start.elapsed() < Duration::from_secs(5));
        drop(blocked);
        let mut lines = 0;
        // the thread empties the queue step by step; dropped lines never arrive
        while lines < QUEUE && start.elapsed() < Duration::from_secs(20) {
            report.wait_until_written(Duration::from_secs(1));
            lines = String::from_utf8(pipe.0.lock().unwrap().clone())
                .unwrap()
                .lines()
                .count();
        }
        assert!((QUEUE..QUEUE * 2).contains(&lines), "{lines} lines");
    }
}
