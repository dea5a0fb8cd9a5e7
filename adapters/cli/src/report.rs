//! The lines that `quorlock` prints, as text or as JSON objects.
//!
//! `quorlock run` writes to stderr, because stdout belongs to its command. The other commands write to stdout. In JSON,
//! durations are in milliseconds, and times are Unix times in milliseconds.

use core::fmt::{self, Display};
use core::time::Duration;
use std::io::{self, ErrorKind, Write};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use quorlock_groups::{MultiGuard, Part};
use quorlock_tokio::{
    Client, FencingToken, Guard, Keys, LostCause, NodeStatus, NodeVerdict, Problem, Release,
    Verdict, Warning,
};
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};

use crate::console::Console;
use crate::exit::{Exit, Failed};

/// A line of `quorlock run`. In JSON, `event` is the name of the variant.
#[derive(Clone, Debug, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum RunEvent {
    Acquired(AcquiredLine),
    DoneElsewhere(DoneLine),
    Failed(Failed),
    LeftRunning(LeftRunning),
    Lost(LostLine),
    Node(NodeLine),
    Released(ReleasedLine),
    /// A process of the command can't be killed, because it belongs to another user.
    Unkillable {
        pid: i32,
    },
}

/// A part of the lock was acquired. A lock without shards has one part.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct AcquiredLine {
    #[serde(flatten)]
    keys: KeyNames,
    owner: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<u64>,
    #[serde(rename = "waited_ms")]
    waited: Millis,
    rounds: u32,
    /// The nodes that had granted when the quorum was complete.
    granted: Vec<String>,
    votes_needed: usize,
    /// The number of nodes that vote.
    nodes: usize,
    valid_until_ms: u64,
    #[serde(rename = "valid_for_ms")]
    valid_for: Millis,
    /// The nodes run inside this process, so other processes do not see the lock.
    embedded: bool,
}

/// The job is done, usually by another host.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct DoneLine {
    #[serde(flatten)]
    pub(crate) keys: KeyNames,
    /// After this time, the job may run again.
    #[serde(rename = "again_in_ms")]
    pub(crate) again_in: Millis,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct ReleasedLine {
    #[serde(flatten)]
    keys: KeyNames,
    #[serde(flatten)]
    verdict: ReleaseVerdict,
    nodes: Vec<NodeVerdictLine>,
    /// The number of renewals while the command ran.
    extensions: u64,
    #[serde(rename = "held_ms")]
    held: Millis,
}

/// The conclusion from the answers to a release.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(tag = "verdict", rename_all = "snake_case")]
enum ReleaseVerdict {
    /// The lock was lost before it was released.
    ExpiredEarlier,
    /// A quorum of nodes may have our key until this time.
    Unverified { unverified_until_ms: u64 },
    /// No quorum of nodes has our key any more.
    Verified,
}

/// The answer of one node to a release.
#[derive(Clone, Debug, Serialize)]
struct NodeVerdictLine {
    node: String,
    /// The text of [`NodeVerdict`]; or `confirmed` if the answer came after that of a quorum, and the key is gone.
    verdict: String,
    /// The error reply of the server to the release.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// The lock was lost, or the command was ended just before that.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct LostLine {
    #[serde(flatten)]
    keys: KeyNames,
    cause: &'static str,
    /// The time from the end of the command to the end of validity. Negative if the command ended too late. `None` if it
    /// was not started.
    #[serde(skip_serializing_if = "Option::is_none")]
    ended_before_ms: Option<f64>,
    /// The nodes did not have our key any more. So it was not enough to end the command before the end of validity.
    #[serde(skip)]
    was_taken: bool,
}

/// The command has ended, but some processes that it started are still running.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct LeftRunning {
    pub(crate) processes: usize,
    /// The id of one of them.
    pub(crate) first_pid: i32,
    /// Whether `quorlock` keeps the lock until they have ended.
    pub(crate) lock_is_kept: bool,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct NodeLine {
    #[serde(rename = "node")]
    name: String,
    pub(crate) state: Readiness,
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
    /// How long the quarantine of the node still lasts.
    #[serde(rename = "left_ms", skip_serializing_if = "Option::is_none")]
    left: Option<Millis>,
    /// A setting of the server that makes locks less safe.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

/// Whether a node votes for new locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Readiness {
    /// The node answers, but does not vote until its quarantine ends.
    Quarantined,
    Ready,
    /// The node can't be reached, or refuses the client.
    Unusable,
}

/// The keys of a lock. The JSON field is `key`, or `keys` if there are several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyNames(pub(crate) Keys);

/// A duration, in JSON a number of milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Millis(pub(crate) Duration);

impl AcquiredLine {
    /// `until` is the end of validity of the whole lock.
    pub(crate) fn new(
        client: &Client,
        part: &Guard,
        whole: &MultiGuard,
        until: u64,
        embedded: bool,
    ) -> Self {
        let grant = part.grant();
        // in a cluster, only one of the nodes votes on a key
        let voters = client.voters(part.key());
        Self {
            keys: KeyNames(part.keys().clone()),
            owner: part.owner().to_string(),
            token: part.token().map(FencingToken::get),
            waited: Millis(whole.waited()),
            rounds: grant.rounds,
            granted: grant.nodes.iter().map(str::to_owned).collect(),
            votes_needed: client.votes_needed(),
            nodes: voters.map_or(1, |voters| voters.iter().count()),
            valid_until_ms: until,
            valid_for: Millis(whole.remaining()),
            embedded,
        }
    }
}

impl ReleasedLine {
    /// Describes the release of a part. `held` is how long it was held. `unconfirmed` are the nodes that have not answered
    /// yet, or have refused. `is_mark` says that the release should leave the mark of a job.
    pub(crate) fn new(
        part: &Part<Release>,
        is_mark: bool,
        unconfirmed: &[String],
        held: Duration,
        extensions: u64,
    ) -> Self {
        let release = &part.told;
        // If an unconfirmed node was not asked, a cluster has redirected the release to it. Then no node counts as confirmed.
        let was_asked = |name: &String| {
            let mut nodes = release.nodes();
            nodes.any(|(node, verdict)| node == name && verdict != NodeVerdict::NeverAsked)
        };
        let may_be_open = matches!(release.verdict, Verdict::Unverified { .. })
            && !unconfirmed.iter().all(was_asked);
        let node = |(node, verdict): (&str, NodeVerdict)| {
            let has_confirmed = !may_be_open && !unconfirmed.iter().any(|name| name == node);
            let mut errors = release.errors.iter();
            let error = errors.find(|(name, _)| !has_confirmed && name == node);
            NodeVerdictLine {
                node: node.to_owned(),
                verdict: match (verdict, has_confirmed) {
                    (NodeVerdict::Unknown, true) => "confirmed".to_owned(),
                    // the node has refused the mark, and has then only deleted the key
                    (NodeVerdict::Missing | NodeVerdict::Released, false) if is_mark => {
                        NodeVerdict::Unknown.to_string()
                    }
                    _ => verdict.to_string(),
                },
                error: error.map(|(_, error)| error.to_string()),
            }
        };
        Self {
            keys: KeyNames(part.keys.clone()),
            verdict: match release.verdict {
                Verdict::ExpiredEarlier => ReleaseVerdict::ExpiredEarlier,
                Verdict::Unverified { until } => ReleaseVerdict::Unverified {
                    unverified_until_ms: unix_millis(
                        until.saturating_duration_since(Instant::now()),
                    ),
                },
                Verdict::Verified => ReleaseVerdict::Verified,
            },
            nodes: release.nodes().map(node).collect(),
            extensions,
            held: Millis(held),
        }
    }
}

impl LostLine {
    /// `dead_at` is when the last process of the command was dead, or `None` if the command was not started. `cause` is `None` if
    /// the client has not reported a loss. `suspended` is true if the job was stopped at its deadline, for example by Ctrl-Z.
    pub(crate) fn new(
        keys: Keys,
        cause: Option<LostCause>,
        suspended: bool,
        dead_at: Option<Instant>,
        valid_until: Instant,
    ) -> Self {
        let ended_before_ms = dead_at.map(|dead_at| {
            let before = valid_until.saturating_duration_since(dead_at);
            let after = dead_at.saturating_duration_since(valid_until);
            (before.as_secs_f64() - after.as_secs_f64()) * 1e3
        });
        Self {
            keys: KeyNames(keys),
            cause: match cause {
                None | Some(LostCause::Expired) if suspended => {
                    "the job was suspended for too long to renew it"
                }
                None | Some(LostCause::Expired) => "it could not be renewed in time",
                Some(LostCause::ClockWentBack) => "this machine's clock went back",
                Some(LostCause::KeyMissing) => "its key was deleted, or the servers lost it",
                Some(LostCause::Overtaken) => "another owner has it",
                Some(LostCause::Abandoned | LostCause::Closed | LostCause::Released) => {
                    "it was not renewed any more"
                }
            },
            ended_before_ms,
            was_taken: matches!(cause, Some(LostCause::KeyMissing | LostCause::Overtaken)),
        }
    }
}

impl NodeLine {
    pub(crate) fn new(status: &NodeStatus) -> Self {
        let (state, left) = match &status.problem {
            None => (Readiness::Ready, None),
            Some(Problem::Quarantined(quarantine)) => {
                (Readiness::Quarantined, Some(Millis(quarantine.left)))
            }
            Some(_) => (Readiness::Unusable, None),
        };
        Self {
            name: status.name.clone(),
            state,
            problem: status.problem.as_ref().map(Problem::to_string),
            left,
            warning: status.warning.as_ref().map(Warning::to_string),
        }
    }
}

/// The Unix time in milliseconds, `span` from now.
pub(crate) fn unix_millis(span: Duration) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let then = now.unwrap_or(Duration::ZERO).saturating_add(span);
    u64::try_from(then.as_millis()).unwrap_or(u64::MAX)
}

impl Serialize for KeyNames {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let name = |key: &bytes::Bytes| String::from_utf8_lossy(key).into_owned();
        let mut map = serializer.serialize_map(Some(1))?;
        if self.0.are_several() {
            let names: Vec<String> = self.0.iter().map(name).collect();
            map.serialize_entry("keys", &names)?;
        } else {
            map.serialize_entry("key", &name(self.0.first()))?;
        }
        map.end()
    }
}

impl Serialize for Millis {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_f64(self.0.as_secs_f64() * 1e3)
    }
}

/// Prints the lines of a `quorlock run`.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    console: Console,
    json: bool,
    quiet: bool,
}

impl Report {
    pub(crate) const fn new(console: Console, json: bool, quiet: bool) -> Self {
        Self {
            console,
            json,
            quiet,
        }
    }

    /// Queues a line. With `--quiet`, it drops lines that report neither a problem nor a reason for waiting.
    pub(crate) fn say(&self, line: &RunEvent) {
        let is_said = match line {
            RunEvent::Failed(_) | RunEvent::Lost(_) | RunEvent::Unkillable { .. } => true,
            RunEvent::LeftRunning(left) => !self.quiet || left.lock_is_kept,
            RunEvent::Node(node) => !self.quiet || node.state == Readiness::Quarantined,
            RunEvent::Acquired(_) | RunEvent::DoneElsewhere(_) | RunEvent::Released(_) => {
                !self.quiet
            }
        };
        if !is_said {
            return;
        }
        if self.json {
            match json(line) {
                Ok(object) => self.console.line(object),
                Err(error) => tracing::error!(%error, "a line can't be written as JSON"),
            }
        } else {
            self.console.line(printable(&format!("quorlock: {line}")));
        }
    }

    /// Blocks the thread until all lines are written, but not longer than `patience`.
    pub(crate) fn settle(&self, patience: Duration) {
        self.console.flush(patience);
    }
}

/// Prints the lines of a command to stdout, or its error to stderr.
pub(crate) fn answer<L: Display + Serialize>(
    answer: Result<(Vec<L>, Exit), Failed>,
    as_json: bool,
) -> Exit {
    let write = |lines: &[L]| -> io::Result<()> {
        let mut out = io::stdout().lock();
        for line in lines {
            let text = if as_json {
                json(line)?
            } else {
                printable(&line.to_string())
            };
            writeln!(out, "{text}")?;
        }
        out.flush()
    };
    end(answer.and_then(|(lines, exit)| written(write(&lines)).map(|()| exit)))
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

/// Prints the error of a command that has no [`Report`]. Returns the exit status.
pub(crate) fn end(result: Result<Exit, Failed>) -> Exit {
    result.unwrap_or_else(|Failed { exit, error }| {
        complain(error);
        exit
    })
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

/// Formats a line as JSON. `serde_json` does not escape control characters above U+007F, but terminals obey them.
pub(crate) fn json(line: &impl Serialize) -> serde_json::Result<String> {
    let mut shown = String::new();
    for character in serde_json::to_string(line)?.chars() {
        if character.is_control() {
            shown.extend(["\\u", &format!("{:04x}", u32::from(character))]);
        } else {
            shown.push(character);
        }
    }
    Ok(shown)
}

impl Display for KeyNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Display for RunEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Acquired(acquired) => acquired.fmt(f),
            Self::DoneElsewhere(DoneLine { keys, again_in }) => {
                let left = span(again_in.0);
                write!(
                    f,
                    "{keys} is already done, by this host or another one; again in {left}"
                )
            }
            Self::Failed(failed) => f.write_str(&failed.error),
            Self::LeftRunning(left) => left.fmt(f),
            Self::Lost(lost) => lost.fmt(f),
            Self::Node(node) => node.fmt(f),
            Self::Released(released) => released.fmt(f),
            Self::Unkillable { pid } => write!(
                f,
                "process {pid} belongs to another user and can't be killed: it goes on without the lock"
            ),
        }
    }
}

impl Display for AcquiredLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "acquired {} in {:.1?}, {} of {} votes in round {} ({}), valid until {}",
            self.keys,
            self.waited.0,
            self.granted.len(),
            self.nodes,
            self.rounds,
            self.granted.join(", "),
            utc(self.valid_until_ms),
        )?;
        if let Some(token) = self.token {
            write!(f, ", token {token}")?;
        }
        if self.embedded {
            f.write_str(
                "; the nodes are inside this process, and other processes do not see the lock",
            )?;
        }
        Ok(())
    }
}

impl Display for ReleasedLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "released {} after {:.1?}, ", self.keys, self.held.0)?;
        match self.verdict {
            ReleaseVerdict::ExpiredEarlier => f.write_str(
                "too late: it was lost before that, and another client may have held it since",
            )?,
            ReleaseVerdict::Unverified {
                unverified_until_ms,
            } => write!(
                f,
                "unverified until {}: too few nodes have confirmed it, and the lock may look \
                 held until then",
                utc(unverified_until_ms)
            )?,
            ReleaseVerdict::Verified => f.write_str("verified")?,
        }
        for (index, line) in self.nodes.iter().enumerate() {
            let separator = if index == 0 { " (" } else { ", " };
            write!(f, "{separator}{} {}", line.node, line.verdict)?;
            if let Some(error) = &line.error {
                write!(f, ": {error}")?;
            }
        }
        f.write_str(")")
    }
}

impl Display for NodeLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {}: ", self.name)?;
        f.write_str(self.problem.as_deref().unwrap_or("ready"))?;
        if self.state == Readiness::Quarantined {
            f.write_str(
                " (it may have forgotten a lock; for a test server, use --restart-check off)",
            )?;
        }
        if let Some(warning) = &self.warning {
            write!(f, "; {warning}")?;
        }
        Ok(())
    }
}

impl Display for LostLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "lost {}: {}; ", self.keys, self.cause)?;
        let Some(ms) = self.ended_before_ms else {
            return f.write_str("the command was not started");
        };
        if self.was_taken {
            return f.write_str("another client may have held the lock while the command ran");
        }
        let side = if ms.is_sign_negative() {
            "AFTER"
        } else {
            "before"
        };
        write!(
            f,
            "the command was dead {:.0} ms {side} the end of validity",
            ms.abs()
        )
    }
}

impl Display for LeftRunning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            processes,
            first_pid,
            lock_is_kept,
        } = self;
        let (noun, verb) = if *processes == 1 {
            ("process", "is")
        } else {
            ("processes", "are")
        };
        let lock = if *lock_is_kept {
            "kept until all processes end; see --background"
        } else {
            "released now"
        };
        write!(
            f,
            "the command has ended, but {processes} {noun} that it started {verb} still running \
             (process {first_pid}): the lock is {lock}"
        )
    }
}

/// Formats a duration for people: with tenths of a second only below a minute.
pub(crate) fn span(span: Duration) -> String {
    if span < Duration::from_mins(1) {
        format!("{:.1}s", span.as_secs_f64())
    } else {
        humantime::format_duration(Duration::from_secs(span.as_secs())).to_string()
    }
}

/// Formats a Unix time in milliseconds as date and time.
fn utc(millis: u64) -> impl Display {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(millis))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use quorlock_embedded::{Incarnation, Server, ServerConfig};
    use quorlock_groups::MultiRequest;
    use serde_json::{Value, json};

    use super::*;

    fn keys(keys: &[&'static str]) -> KeyNames {
        KeyNames(Keys::new(keys.iter().copied()).unwrap())
    }

    /// The release of a lock on two nodes, and their names.
    async fn release_on_two_nodes(are_frozen: bool) -> (Part<Release>, [String; 2]) {
        let servers = [0, 1].map(|seed| {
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
        let client = builder.unwrap().build().unwrap();
        let request = MultiRequest::new([client.lock("key")]);
        let guard = request.try_acquire().await.unwrap();
        if are_frozen {
            servers.iter().for_each(Server::freeze);
        }
        (guard.release().await.parts.remove(0), names)
    }

    fn verdicts(part: &Part<Release>, is_mark: bool, unconfirmed: &[String]) -> Vec<String> {
        let line = ReleasedLine::new(part, is_mark, unconfirmed, Duration::ZERO, 0);
        line.nodes.into_iter().map(|it| it.verdict).collect()
    }

    /// While a slot moves, a release goes back and forth between two nodes. So its report and `close` may name different ones.
    #[tokio::test]
    async fn a_late_node_is_confirmed_unless_the_release_has_moved_to_another_one() {
        let (part, [first, _]) = release_on_two_nodes(true).await;
        assert_eq!(verdicts(&part, false, &[]), ["confirmed"; 2]);
        assert_eq!(verdicts(&part, false, &[first]), ["unknown", "confirmed"]);
        assert_eq!(verdicts(&part, false, &["other:1".into()]), ["unknown"; 2]);
    }

    #[tokio::test]
    async fn a_node_that_has_only_deleted_the_key_of_a_job_is_unknown() {
        let (part, [first, _]) = release_on_two_nodes(false).await;
        let unconfirmed = [first];
        assert_eq!(verdicts(&part, true, &unconfirmed), ["unknown", "released"]);
        assert_eq!(verdicts(&part, false, &unconfirmed), ["released"; 2]);
    }

    fn acquired() -> RunEvent {
        RunEvent::Acquired(AcquiredLine {
            keys: keys(&["a\nb"]),
            owner: "0a-01".to_owned(),
            token: Some(1_700_000_000_000_001),
            waited: Millis(Duration::from_micros(1_500)),
            rounds: 2,
            granted: vec!["h:1".to_owned(), "h:2".to_owned()],
            votes_needed: 2,
            nodes: 3,
            valid_until_ms: 1_700_000_000_123,
            valid_for: Millis(Duration::from_millis(9_898)),
            embedded: false,
        })
    }

    fn released(verdict: ReleaseVerdict) -> RunEvent {
        let node = |node: &str, verdict: &str| NodeVerdictLine {
            node: node.to_owned(),
            verdict: verdict.to_owned(),
            error: None,
        };
        RunEvent::Released(ReleasedLine {
            keys: keys(&["k"]),
            verdict,
            nodes: vec![node("h:1", "released"), node("h:2", "gone")],
            extensions: 4,
            held: Millis(Duration::from_secs(2)),
        })
    }

    fn quarantined() -> RunEvent {
        RunEvent::Node(NodeLine {
            name: "h:1".to_owned(),
            state: Readiness::Quarantined,
            problem: Some("in quarantine for 1.5 s more: it was restarted".to_owned()),
            left: Some(Millis(Duration::from_millis(1_500))),
            warning: None,
        })
    }

    fn lost(ended_before_ms: f64) -> RunEvent {
        RunEvent::Lost(LostLine {
            keys: keys(&["k"]),
            cause: "it expired",
            ended_before_ms: Some(ended_before_ms),
            was_taken: false,
        })
    }

    #[test]
    fn a_lock_that_was_taken_away_is_not_reported_as_safe() {
        let now = Instant::now();
        let until = now + Duration::from_secs(1);
        for cause in [LostCause::KeyMissing, LostCause::Overtaken] {
            let line =
                LostLine::new(keys(&["k"]).0, Some(cause), false, Some(now), until).to_string();
            assert!(
                line.ends_with("held the lock while the command ran"),
                "{line}"
            );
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
        let shown = super::json(&"Zoë\u{9b}2J\u{7f}\n").unwrap();
        assert_eq!(shown, r#""Zoë\u009b2J\u007f\n""#);
        let read: String = serde_json::from_str(&shown).unwrap();
        assert_eq!(read, "Zoë\u{9b}2J\u{7f}\n");
    }

    #[test]
    fn text_is_one_line() {
        let unverified = ReleaseVerdict::Unverified {
            unverified_until_ms: 1_700_000_000_123,
        };
        let table = [
            (
                acquired(),
                r"acquired `a\nb` in 1.5ms, 2 of 3 votes in round 2 (h:1, h:2), valid until 2023-11-14T22:13:20.123Z, token 1700000000000001",
            ),
            (
                released(ReleaseVerdict::Verified),
                "released `k` after 2.0s, verified (h:1 released, h:2 gone)",
            ),
            (
                lost(200.4),
                "lost `k`: it expired; the command was dead 200 ms before the end of validity",
            ),
            (
                lost(-3.0),
                "lost `k`: it expired; the command was dead 3 ms AFTER the end of validity",
            ),
            (
                released(ReleaseVerdict::ExpiredEarlier),
                "released `k` after 2.0s, too late: it was lost before that, and another client may have held it since (h:1 released, h:2 gone)",
            ),
            (
                released(unverified),
                "released `k` after 2.0s, unverified until 2023-11-14T22:13:20.123Z: too few nodes have confirmed it, and the lock may look held until then (h:1 released, h:2 gone)",
            ),
            (
                quarantined(),
                "node h:1: in quarantine for 1.5 s more: it was restarted (it may have forgotten a lock; for a test server, use --restart-check off)",
            ),
            (RunEvent::Failed(Failed::usage("no")), "no"),
        ];
        for (line, text) in table {
            assert_eq!(line.to_string(), text);
        }
    }

    #[test]
    fn json_says_the_same_as_the_text() {
        let object = |line: &RunEvent| -> Value {
            serde_json::from_str(&super::json(line).unwrap()).unwrap()
        };
        assert_eq!(
            object(&acquired()),
            json!({"event": "acquired", "key": "a\nb", "owner": "0a-01", "token": 1_700_000_000_000_001_u64, "waited_ms": 1.5,
                "rounds": 2, "granted": ["h:1", "h:2"], "votes_needed": 2, "nodes": 3,
                "valid_until_ms": 1_700_000_000_123_u64, "valid_for_ms": 9898.0, "embedded": false})
        );
        assert_eq!(
            object(&released(ReleaseVerdict::Unverified {
                unverified_until_ms: 12
            })),
            json!({"event": "released", "key": "k", "verdict": "unverified",
                "unverified_until_ms": 12, "extensions": 4, "held_ms": 2000.0,
                "nodes": [{"node": "h:1", "verdict": "released"},
                {"node": "h:2", "verdict": "gone"}]})
        );
        assert_eq!(
            object(&quarantined()),
            json!({"event": "node", "node": "h:1", "state": "quarantined", "left_ms": 1500.0,
                "problem": "in quarantine for 1.5 s more: it was restarted"})
        );
        assert_eq!(
            object(&RunEvent::Failed(Failed::new(Exit::NOT_YET, "held"))),
            json!({"event": "failed", "exit": 75, "error": "held"})
        );
        assert_eq!(
            object(&lost(1.5)),
            json!({"event": "lost", "key": "k", "cause": "it expired", "ended_before_ms": 1.5})
        );
    }

    #[test]
    fn several_keys_are_a_list() {
        let several = keys(&["c", "a\nb"]);
        assert_eq!(several.to_string(), r"`a\nb` + `c`");
        assert_eq!(super::json(&several).unwrap(), r#"{"keys":["a\nb","c"]}"#);
    }
}
