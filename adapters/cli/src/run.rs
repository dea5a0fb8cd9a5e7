//! `quorlock run`: acquires the lock, runs the command, releases the lock.

use core::future::pending;
use core::time::Duration;
use std::env;
use std::ffi::{OsStr, OsString};
use std::io::ErrorKind;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;
use std::time::{Instant, SystemTime};

use bytes::Bytes;
use futures_util::future::TryFutureExt;
use quorlock_groups::{MultiGuard, Part, Semaphore, permit_keys};
use quorlock_tokio::{AcquireError, FencingToken, JobTurn, Keys, Problem, Refusal, Timing};

use crate::args::RunArgs;
use crate::client::{Clients, block_on};
use crate::deadline::TTL_MIN;
use crate::exit::{Exit, Failed};
use crate::nodes::{self, NodeGroup, Secrets};
use crate::report::{self, Report, start_log, unix_millis};
use crate::seeds::SeedCheck;
use crate::signals::{Signals, with_caught_signals_blocked};
use crate::supervise::{Ended, Supervisor};

/// How long `quorlock` waits for all nodes to confirm a release, or twice `--replica-timeout` if that is longer.
const CLOSE: Duration = Duration::from_secs(2);

/// The warning about nodes that have not confirmed a release.
const KEY_STAYS: &str = "release not confirmed: these nodes may keep the key until its lease ends";

/// The warning about nodes that have not confirmed the mark of a job.
const MARK_MISSING: &str = "mark not confirmed: these nodes may not know that the job is done";

/// How long a slow stderr may delay the start of the command.
const FIRST_LINES: Duration = Duration::from_millis(100);

/// How long a slow stderr may delay the end of `quorlock`.
const LAST_LINES: Duration = Duration::from_secs(2);

/// The most bytes that Linux accepts as the value of `QUORLOCK_TOKENS`, including the final NUL.
const LONGEST_VARIABLE: usize = 128 * 1024 - "QUORLOCK_TOKENS=".len();

/// The most bytes that follow a key in `QUORLOCK_TOKENS`: `=`, a token of 16 digits, and the end of the line.
const TOKEN_LINE: usize = 18;

/// Returns an error only if there is no [`Report`] yet to print it.
pub(crate) fn run(args: &RunArgs) -> Result<Exit, Failed> {
    // Read the files before we catch signals. A file may be a pipe that blocks, and Ctrl-C must still end `quorlock` then.
    let secrets = match args.embedded {
        // the environment may have secrets, but they are for real servers
        Some(_) => Ok(Secrets::default()),
        None => Secrets::read(&args.nodes),
    };
    let signals =
        Signals::start().map_err(|error| Failed::system("signals can't be caught", error))?;
    let report =
        with_caught_signals_blocked(|| Report::start(std::io::stderr(), args.json, args.quiet))?;
    let ran = secrets.and_then(|secrets| start(args, &secrets, signals, &report));
    let exit = ran.unwrap_or_else(|failed| {
        report.say(&report::failed(&failed));
        failed.exit
    });
    report.wait_until_written(LAST_LINES);
    Ok(exit)
}

fn start(
    args: &RunArgs,
    secrets: &Secrets,
    signals: Signals,
    report: &Report,
) -> Result<Exit, Failed> {
    start_log(report.clone(), args.verbose);
    let (ttl, max) = (args.ttl(), args.nodes.max_ttl.as_duration());
    if ttl > max {
        let lease = match args.ticket {
            Some(_) => format!("the lease of the ticket, {ttl:?},"),
            None if ttl == TTL_MIN => format!("the shortest lease, {ttl:?},"),
            None => format!("--ttl {ttl:?}"),
        };
        let advice = match args.ticket {
            Some(_) => "drop the ticket if it is from before --max-ttl was lowered, or ",
            None if max >= TTL_MIN => "lower --ttl, or ",
            None => "",
        };
        return Err(Failed::usage(format_args!(
            "{lease} is longer than --max-ttl {max:?}, the longest lease of any client of these \
             nodes: {advice}raise --max-ttl on all clients (QUORLOCK_MAX_TTL)"
        )));
    }
    let keys = args.key.iter().chain(&args.keys).cloned();
    let keys = Keys::new(keys).map_err(Failed::usage)?;
    if keys.are_several() && keys.iter().any(|key| key.contains(&b'\n')) {
        return Err(Failed::usage(
            "one of several keys has a line break: remove it, because QUORLOCK_KEYS has a line for each key",
        ));
    }
    if keys.iter().map(|key| key.len() + TOKEN_LINE).sum::<usize>() > LONGEST_VARIABLE {
        return Err(Failed::usage(
            "the keys do not fit into an environment variable (128 KiB): use fewer or shorter keys",
        ));
    }
    // a file from Windows has a byte order mark and carriage returns, and text from a web page has other kinds of spaces
    let is_damaged = |key: &&Bytes| {
        let text = String::from_utf8_lossy(key);
        text.trim() != text || text.contains(['\r', '\u{200b}', '\u{2060}', '\u{feff}'])
    };
    if args.ticket.is_none()
        && let Some(key) = keys.iter().find(is_damaged).cloned().map(Keys::from)
    {
        return Err(Failed::usage(format_args!(
            "lock {key}: remove white space around the name and invisible characters in it, or other hosts may lock another key"
        )));
    }
    if let (Some(_), Some(program)) = (&args.ticket, args.command.first()) {
        check_program(program)?;
    }
    let locked = match args.permits {
        Some(permits) => Keys::new(permit_keys(keys.first(), permits)).map_err(Failed::usage)?,
        None => keys.clone(),
    };
    let groups = match args.embedded {
        Some(count) => {
            let replicas = args.votes.replicas.replicas.unwrap_or(0);
            let group = with_caught_signals_blocked(|| nodes::embedded(count, replicas))?;
            let keys = locked.iter().cloned().collect();
            vec![NodeGroup { keys, ..group }]
        }
        None => NodeGroup::of_keys(&args.nodes, &locked)?,
    };
    block_on(session(args, secrets, &keys, groups, signals, report))
}

/// Fails if the program is missing or not executable. Without this check, the adoption would use up the ticket. Only tickets get
/// the check: with other locks, the holder may install the program while we wait.
fn check_program(program: &OsStr) -> Result<(), Failed> {
    // `which` would expand a leading `~`, but `exec` does not
    let literal = |path| env::join_paths(env::split_paths(&path).map(|it| Path::new(".").join(it)));
    let path = env::var_os("PATH").and_then(|path| literal(path).ok());
    // other errors mean that there is no `PATH`, and then the system has a default
    if which::which_in(program, path, ".") != Err(which::Error::CannotFindBinaryPath) {
        return Ok(());
    }
    let kind = if program.as_bytes().contains(&b'/') && Path::new(program).exists() {
        ErrorKind::PermissionDenied
    } else {
        ErrorKind::NotFound
    };
    let error = format!(
        "the program `{}` is missing or not executable, so the ticket was not used: quorlock run --ticket TICKET CMD",
        program.display()
    );
    Err(Failed::new(Exit::of_exec_error(&kind.into()), error))
}

async fn session(
    args: &RunArgs,
    secrets: &Secrets,
    keys: &Keys,
    groups: Vec<NodeGroup>,
    signals: Signals,
    report: &Report,
) -> Result<Exit, Failed> {
    let what = "the process that watches the command can't be started";
    let mut supervisor = Supervisor::start(signals).map_err(|error| Failed::system(what, error))?;
    let checking = SeedCheck::before_request(args, secrets, &groups);
    let mut seeds = supervisor.unless_interrupted(keys, checking).await?;
    // the clients start only after that check has closed its connections, because a server may have room for only one more
    let clients = with_caught_signals_blocked(|| Clients::start(args, secrets, groups, report))?;
    let job = job(args, &clients);
    // If the client ends while a `WAIT` blocks its connection, the server drops the later commands. Two `WAIT`s may come before a
    // release, so wait for both.
    let replication = args.votes.replicas.replication();
    let patience = replication.map_or(CLOSE, |it| CLOSE.max(it.longest_delay()));
    let request = acquire(args, keys, &clients, job.as_ref(), report);
    let acquiring = Box::pin(seeds.during_request(request.map_ok(|it| (it, Instant::now()))));
    let (guard, held_since) = match supervisor.unless_interrupted(keys, acquiring).await {
        Ok((AcquireOutcome::Lock(guard), granted)) => (guard, granted),
        Ok((AcquireOutcome::DoneElsewhere(again_in), _)) => {
            let is_too_long = args.done_for().is_some_and(|span| again_in > 2 * span);
            report.say(&report::done_elsewhere(keys, again_in, is_too_long));
            clients.close(patience, KEY_STAYS).await;
            return Ok(Exit::SUCCESS);
        }
        Err(failed) => {
            clients.close(patience, KEY_STAYS).await;
            return Err(failed);
        }
    };
    // read the clock before the remaining lease, so that a pause can only make the end earlier
    let until = unix_millis(SystemTime::now(), guard.remaining());
    for part in guard.parts() {
        let embedded = args.embedded.is_some();
        report.say(&report::acquired(part, &guard, until, embedded));
    }
    report.wait_until_written(FIRST_LINES);
    let variables = variables(&guard, until);
    let ended = tokio::select! {
        biased;
        ended = supervisor.run(args, variables, &guard, report) => ended,
        never = seeds.during_command(report) => never,
    };
    if let Ok(Ended::Lost(lost)) = &ended {
        if args.quiet {
            report::failing_nodes(&guard).for_each(|line| report.say(&line));
        }
        report.say(lost);
    }
    let done = Instant::now();
    let held = done.saturating_duration_since(held_since);
    let extensions = guard.parts().iter().map(|part| part.extension().count);
    let extensions: Vec<u64> = extensions.collect();
    let succeeded = matches!(&ended, Ok(Ended::Held(status)) if status.success());
    let job = job.filter(|_| succeeded);
    let (release, is_marked, warning) = match &job {
        Some(job) => {
            let rest = job.rest(guard.waited(), held);
            let release = guard.finish(rest).await;
            let mut is_marked = true;
            for part in &release.parts {
                is_marked &= job.is_marked(&part.result, done, rest).await;
            }
            (release, is_marked, MARK_MISSING)
        }
        None => (guard.release().await, true, KEY_STAYS),
    };
    let unconfirmed = clients
        .close(patience.saturating_sub(done.elapsed()), warning)
        .await;
    for (part, extensions) in release.parts.iter().zip(extensions) {
        let released = report::released(part, job.is_some(), &unconfirmed, held, extensions);
        report.say(&released);
    }
    let Ended::Held(status) = ended? else {
        return Ok(Exit::LOST);
    };
    let mut parts = release.parts.iter();
    match parts.find(|it| report::was_key_gone(&it.result)) {
        Some(Part { keys, .. }) => Err(Failed::new(
            Exit::LOST,
            format_args!(
                "lost {keys}: its key was gone before the release, so another client may have held it while the command ran"
            ),
        )),
        None if !is_marked => Err(Failed::new(
            Exit::LOST,
            "the job is done, but too few nodes or replicas have confirmed that: another host may do it again",
        )),
        None => Ok(Exit::of_child(status)),
    }
}

/// The job of `--every` or `--at-least`.
fn job(args: &RunArgs, clients: &Clients) -> Option<quorlock_tokio::Job> {
    let span = args.done_for()?;
    let request = clients.requests().next()?.ttl(args.ttl());
    let job = quorlock_tokio::Job::new(request).wait_while_running(args.wait_for_job());
    Some(match args.every {
        Some(interval) => job.every(interval),
        None => job.at_least(span),
    })
}

/// The result of [`acquire`].
enum AcquireOutcome {
    /// The job is done. It may run again after this time.
    DoneElsewhere(Duration),
    Lock(MultiGuard),
}

/// Waits for the lock until `--wait` is over.
///
/// # Errors
/// The lock was not acquired. The client may still be releasing votes.
async fn acquire(
    args: &RunArgs,
    keys: &Keys,
    clients: &Clients,
    job: Option<&quorlock_tokio::Job>,
    report: &Report,
) -> Result<AcquireOutcome, Failed> {
    let (ttl, patience) = (args.ttl(), args.wait());
    let one = |guard| AcquireOutcome::Lock(MultiGuard::one(guard));
    let granted = async {
        if let Some(job) = job {
            return Ok(match job.acquire_within(patience).await? {
                JobTurn::DoneElsewhere(again_in) => AcquireOutcome::DoneElsewhere(again_in),
                JobTurn::Mine(guard) => one(guard),
            });
        }
        if let Some(ticket) = &args.ticket
            && let Some(request) = clients.requests().next()
        {
            // after the lease of the ticket, there is no lock to adopt
            let patience = patience.min(ticket.ttl());
            return request
                .ticket(ticket)
                .acquire_within(patience)
                .await
                .map(one);
        }
        if args.permits.is_some() {
            let permits = Semaphore::over(clients.requests()).ttl(ttl);
            return permits.acquire_within(patience).await.map(one);
        }
        let request = clients.request().ttl(ttl);
        request
            .acquire_within(patience)
            .await
            .map(AcquireOutcome::Lock)
    };
    tokio::select! {
        biased;
        granted = granted => granted.map_err(|error| refused(&error, keys, args)),
        never = warn_of_own_lock(keys, args.permits, report), if args.embedded.is_none() => never,
    }
}

/// Warns if an outer `quorlock run` holds one of `keys`, according to the environment. It warns only after 100 ms without the
/// lock, because the variables may be old: a background service keeps them after the outer lock has ended.
async fn warn_of_own_lock(keys: &Keys, permits: Option<u32>, report: &Report) -> ! {
    let keys: Vec<Bytes> = match permits {
        None => keys.iter().cloned().collect(),
        Some(1) => permit_keys(keys.first(), 1).map(Bytes::from).collect(),
        // the outer command has only one of the permits
        Some(_) => Vec::new(),
    };
    tokio::time::sleep(Duration::from_millis(100)).await;
    let held = ["QUORLOCK_KEY", "QUORLOCK_KEYS"].map(|name| env::var_os(name).unwrap_or_default());
    let mut held = held
        .iter()
        .flat_map(|it| it.as_bytes().split(|byte| *byte == b'\n'));
    if let Some(key) = held.find(|held| keys.iter().any(|key| key == held)) {
        let key = Keys::from(Bytes::copy_from_slice(key));
        let text = format!(
            "this command was started by a `quorlock run` that holds {key}. If both use the same nodes, the command \
             waits for itself: leave out the inner `quorlock run`, or give it another key"
        );
        report.say(&report::warning(&text, true));
    }
    pending().await
}

fn refused(error: &AcquireError, keys: &Keys, args: &RunArgs) -> Failed {
    let exit = match error {
        AcquireError::BadKeys(_) | AcquireError::BadRequest { .. } => Exit::USAGE,
        AcquireError::Contended { refusal, .. } | AcquireError::Deadline { refusal }
            if shows_rival(refusal) =>
        {
            args.conflict_exit_code.map_or(Exit::NOT_YET, Exit::new)
        }
        // no other client has kept us from the lock, so `-E 0` must not turn these into a success
        _ if error.was_granted_too_late() => Exit::LOST,
        AcquireError::Contended { .. }
        | AcquireError::Deadline { .. }
        | AcquireError::Expired { .. } => Exit::NOT_YET,
        AcquireError::Closed
        | AcquireError::MayBeDone { .. }
        | AcquireError::Rejected { .. }
        | AcquireError::Unreachable { .. } => Exit::UNAVAILABLE,
    };
    // the client learns why a node does not connect only after its connect timeout, which may be longer than `--wait`
    let is_connecting = matches!(error, AcquireError::Unreachable { refusal }
        if refusal.has(|it| *it == Problem::Connecting));
    let mut error = match (error, args.permits) {
        (AcquireError::Contended { .. }, Some(permits)) => {
            format!("got none of the {permits} permits of {keys}: {error}")
        }
        (
            AcquireError::Contended {
                free_in: Some(left),
                refusal,
            },
            None,
        ) if *left > 2 * args.nodes.max_ttl.as_duration() => {
            format!("{error}. {}", why_so_long(refusal))
        }
        (AcquireError::Unreachable { refusal }, _) if may_wait_for_replicas(refusal, args) => {
            format!(
                "{error}. A node that waits for a missing replica looks silent: make --replica-timeout shorter than half of --ttl"
            )
        }
        (AcquireError::Unreachable { refusal }, _) if is_cut_short(refusal, args) => format!(
            "{error}. A single try may take only half of the lease, including the time to connect. If the nodes are far \
             away, raise --ttl, or use --wait"
        ),
        _ => error.to_string(),
    };
    if is_connecting {
        error += ". `quorlock status` may say why a node is not connected";
    }
    Failed::new(exit, error)
}

/// Whether a node has shown another client. A token that is too low does not: the counter may come from our own earlier request.
fn shows_rival(refusal: &Refusal) -> bool {
    refusal.has(|it| {
        matches!(
            it,
            Problem::Held(_)
                | Problem::KeyDeleted
                | Problem::Marked
                | Problem::NothingToAdopt
                | Problem::NotNext(_)
        )
    })
}

/// A hint for a lock that is blocked for much longer than any lease.
fn why_so_long(refusal: &Refusal) -> &'static str {
    if refusal.has(|it| matches!(it, Problem::Held(_) | Problem::Marked)) {
        "The key lasts much longer than --max-ttl: it may be the mark of a job, or the clock of a server was set back. Or \
         another client has a longer --max-ttl, which is not safe. See `quorlock status`"
    } else {
        "Its place lasts much longer than --max-ttl, so the clock of a server may have been set back. To empty the queue, delete \
         the key that begins with KEY:quorlock-queue on each node"
    }
}

/// Whether a short `--ttl` has ended a single try while nodes could still have answered.
fn is_cut_short(refusal: &Refusal, args: &RunArgs) -> bool {
    let limit = args.ttl() / 2;
    args.wait().is_zero()
        && args.ticket.is_none()
        && limit < Timing::DEFAULT.round_timeout
        && limit <= refusal.waited
        && refusal.has(|it| matches!(it, Problem::Connecting | Problem::Silent))
}

/// Whether a silent node may still be waiting for its replicas when a round ends.
fn may_wait_for_replicas(refusal: &Refusal, args: &RunArgs) -> bool {
    let replication = args.votes.replicas.replication();
    replication.is_some_and(|it| it.timeout >= args.ttl() / 2)
        && refusal.has(|it| *it == Problem::Silent)
}

/// The variables that tell the command about its lock. `until` is the end of the first lease.
fn variables(guard: &MultiGuard, until: u64) -> Vec<(String, OsString)> {
    let all: Vec<(&Bytes, Option<FencingToken>)> = guard.tokens().collect();
    let mut set = vec![("QUORLOCK_VALID_UNTIL_MS", until.to_string().into_bytes())];
    if let ([part], [(key, token)]) = (guard.parts(), &*all) {
        set.push(("QUORLOCK_KEY", key.to_vec()));
        set.push(("QUORLOCK_OWNER", part.owner().text().to_vec()));
        set.extend(token.map(|it| ("QUORLOCK_TOKEN", it.to_string().into_bytes())));
    } else {
        let keys: Vec<&[u8]> = all.iter().map(|(key, _)| &key[..]).collect();
        set.push(("QUORLOCK_KEYS", keys.join(&b'\n')));
        let with_token = |(key, token): &(&Bytes, Option<FencingToken>)| {
            Some([&key[..], b"=", (*token)?.to_string().as_bytes()].concat())
        };
        let tokens: Option<Vec<_>> = all.iter().map(with_token).collect();
        set.extend(tokens.map(|lines| ("QUORLOCK_TOKENS", lines.join(&b'\n'))));
    }
    let owned = |(name, value): (&str, _)| (name.to_owned(), OsString::from_vec(value));
    set.into_iter().map(owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::tests::parse;

    /// Calls `refused` directly, because a test can't pause the process between the grant and the waiting task.
    #[test]
    fn a_lease_that_ends_before_the_start_is_a_loss_and_no_conflict() {
        let keys = Keys::from(Bytes::from_static(b"key"));
        let error = AcquireError::Expired { keys: keys.clone() };
        let args = parse(&["-n", "-E", "0", "key", "true"]);
        let exit = args.map(|args| refused(&error, &keys, &args).exit);
        assert_eq!(exit, Ok(Exit::LOST));
    }

    /// With `-E 0`, a script takes a conflict for success, because another host does the work.
    #[test]
    fn only_a_sign_of_another_client_is_a_conflict() -> Result<(), Box<dyn core::error::Error>> {
        let args = parse(&["-E", "0", "key", "true"]).map_err(|it| format!("{it:?}"))?;
        let client = quorlock_tokio::builder().nodes(["127.0.0.1:1"])?.build()?;
        for (problem, exit) in [
            (None, Exit::NOT_YET),
            (Some(Problem::Held(None)), Exit::SUCCESS),
            (Some(Problem::NotNext(Duration::ZERO)), Exit::SUCCESS),
            (Some(Problem::Overloaded), Exit::NOT_YET),
            // the counter may have come from an earlier request of this client
            (Some(Problem::TokenTooLow), Exit::NOT_YET),
        ] {
            let mut refusal = client.lock("key").refusal(Duration::ZERO)?;
            refusal.problems = problem.into_iter().map(|it| ("a".to_owned(), it)).collect();
            let (keys, free_in) = (refusal.keys.clone(), None);
            for error in [
                AcquireError::Deadline {
                    refusal: refusal.clone(),
                },
                AcquireError::Contended { free_in, refusal },
            ] {
                assert_eq!(refused(&error, &keys, &args).exit, exit, "{error}");
            }
        }
        Ok(())
    }
}
