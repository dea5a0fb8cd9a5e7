//! `quorlock watch`: polls a lock, and prints a line when its state or its holder has changed.

use core::time::Duration;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::time::{Instant, SystemTime};

use bytes::Bytes;
use humantime::format_rfc3339_seconds;
use quorlock_tokio::{Client, Fencing, LockStatus};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::termios::tcgetwinsize;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::sleep;

use crate::args::LockArgs;
use crate::exit::{Exit, Failed};
use crate::nodes::{NodeGroup, Secrets};
use crate::observer::{Holding, Observer, why_unknown};
use crate::report::{Fields, Report, printable, start_log, stdout, unix_millis, written};

/// The time from the start of one request to the start of the next one.
const PERIOD: Duration = Duration::from_millis(250);

/// The longest wait for the name of a holder, whatever `--wait` says.
const NAME_LIMIT: Duration = Duration::from_secs(2);

/// A search for the name of a holder delays the output. So if no node answers, `watch` stops searching for a while: for this many
/// times as long as the search took. At most one second of the search counts.
const NAME_BACKOFF: u32 = 8;

/// A failed search for a name causes a pause only if it took at least this long. Holders that come during a pause get no name,
/// except in a terminal.
const NAME_DELAY: Duration = Duration::from_millis(500);

/// How many states of the lock may wait for the output. That is enough for [`NAME_LIMIT`].
const BACKLOG: usize = 16;

/// The most errors that `watch` prints while the state stays unknown.
const MAX_ERRORS: usize = 16;

/// The assumed width of a terminal that does not report one.
const COLUMNS: u16 = 80;

/// Moves to the start of the line and clears it.
const CLEAR: &str = "\r\x1b[K";

/// The state of the lock at one time.
struct Reading {
    status: LockStatus,
    at: SystemTime,
}

/// What `watch` has printed last.
#[derive(Default)]
struct Printed {
    /// Whether the output goes to a terminal, where each reading replaces the last line.
    is_live: bool,
    /// The state without the name of the holder: two clients may have the same name, and a name may be found late.
    state: String,
    /// When that state began.
    since: String,
    /// The errors that were printed since then.
    errors: Vec<String>,
    line: String,
}

/// Prints the holder of the lock, until it is interrupted or stdout is closed.
pub(crate) async fn watch(args: &LockArgs) -> Result<Exit, Failed> {
    // the log warns of a password or certificate file that has gone
    start_log(Report::start(io::stderr(), args.ask.json, false)?, 0);
    let group = NodeGroup::of_key(&args.ask.nodes, Some(&args.key))?;
    let secrets = Secrets::read(&args.ask.nodes)?;
    let observer = Observer::start(&args.ask, &secrets, &group, Fencing::Off)?;
    observer.connect_all(&args.ask).await?;
    let (client, (sender, receiver)) = (observer.client.clone(), channel(BACKLOG));
    // The reads go on while the output waits for the name of a holder. Otherwise they would miss the next holders.
    tokio::select! {
        Err(failed) = read(&client, &args.key, &sender) => Err(failed),
        ended = print(args, observer, receiver) => ended,
    }
}

/// Reads the lock again and again.
async fn read(client: &Client, key: &Bytes, readings: &Sender<Reading>) -> Result<!, Failed> {
    loop {
        let began = Instant::now();
        let status = client.inspect(key).await.map_err(Failed::usage)?;
        let at = SystemTime::now();
        // this fails only after `print` has ended
        let _ = readings.send(Reading { status, at }).await;
        sleep(PERIOD.saturating_sub(began.elapsed())).await;
    }
}

/// Finds the names of the holders, and prints the changes.
async fn print(
    args: &LockArgs,
    mut observer: Observer,
    mut receiver: Receiver<Reading>,
) -> Result<Exit, Failed> {
    let (mut out, mut readings) = (stdout(), Vec::new());
    let mut printed = Printed {
        is_live: out.is_terminal() && !args.ask.json,
        ..Printed::default()
    };
    let mut ask_at = Instant::now();
    while !is_closed(&out) && receiver.recv_many(&mut readings, BACKLOG).await > 0 {
        let (asked, locks) = (Instant::now(), readings.iter().map(|it| &it.status));
        let has_failed = ask_at <= asked && !observer.find_holders(locks, NAME_LIMIT).await;
        if has_failed && asked.elapsed() >= NAME_DELAY {
            ask_at = Instant::now() + asked.elapsed().min(Duration::from_secs(1)) * NAME_BACKOFF;
        }
        for reading in readings.drain(..) {
            let text = printed.next(args, &reading, observer.holding(&reading.status));
            written(out.write_all(text.as_bytes()).and_then(|()| out.flush()))?;
        }
    }
    Ok(Exit::SUCCESS)
}

impl Printed {
    /// The text to print for a reading, which `lock` describes.
    fn next(&mut self, args: &LockArgs, reading: &Reading, lock: Holding) -> String {
        let mut text = String::new();
        let state = Holding::of(&reading.status, None).state;
        let is_new = state != self.state;
        self.state = state;
        if is_new {
            if self.is_live && !self.line.is_empty() {
                // keeps the previous state as a line of its own, without the remaining time
                text = format!("{CLEAR}{}\n", self.line);
            }
            self.since = format_rfc3339_seconds(reading.at).to_string();
            self.errors.clear();
        }
        if let Some(error) = why_unknown(&reading.status)
            && !args.ask.json
            && self.errors.len() < MAX_ERRORS
            && !self.errors.contains(&error)
        {
            if self.is_live {
                text.push_str(CLEAR);
            }
            // a line of its own, because a terminal may be too narrow for both
            let at = format_rfc3339_seconds(reading.at);
            text.push_str(&(printable(&format!("{at} {error}")) + "\n"));
            self.errors.push(error);
        }
        self.line = printable(&format!("{} {}", self.since, lock.state));
        if self.is_live {
            let columns = tcgetwinsize(io::stdout()).map_or(0, |size| size.ws_col);
            let columns = if columns == 0 { COLUMNS } else { columns };
            let shown = format!("{}{}", self.line, lock.rest);
            text.push_str(CLEAR);
            text.extend(shown.chars().take(usize::from(columns) - 1));
        } else if is_new && args.ask.json {
            let at_ms = unix_millis(reading.at, Duration::ZERO);
            let fields = Fields::of("at_ms", at_ms).and(lock.line(&args.key).fields);
            text = format!("{fields}\n");
        } else if is_new {
            text.extend([&self.line, "\n"]);
        }
        text
    }
}

/// Whether the reader of a pipe has closed it.
fn is_closed(pipe: &impl AsFd) -> bool {
    let at_once = Timespec::default();
    let mut pipe = [PollFd::new(pipe, PollFlags::empty())];
    let closed = PollFlags::ERR | PollFlags::HUP;
    poll(&mut pipe, Some(&at_once)).is_ok() && pipe[0].revents().intersects(closed)
}
