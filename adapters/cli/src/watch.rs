//! `quorlock watch`: prints each change of a lock.

use core::time::Duration;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::time::{Instant, SystemTime};

use humantime::format_rfc3339_seconds;
use quorlock_tokio::Fencing;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::termios::tcgetwinsize;
use tokio::time::sleep;

use crate::args::LockArgs;
use crate::exit::{Exit, Failed};
use crate::nodes::{NodeGroup, Secrets};
use crate::observer::{Holding, Observer, why_unknown};
use crate::report::{Fields, printable, unix_millis, written};

/// The time from the start of one request to the start of the next one.
const PERIOD: Duration = Duration::from_millis(250);

/// The longest wait for the name of a holder, whatever `--wait` says.
const NAME_LIMIT: Duration = Duration::from_secs(2);

/// `watch` misses changes while it waits for the name of a holder. So if no node has answered, it stops asking for names for a
/// while. That pause is the time of the wait, multiplied by this number. At most one second of the wait counts.
const NAME_BACKOFF: u32 = 8;

/// The assumed width of a terminal that does not report one.
const COLUMNS: u16 = 80;

/// Moves to the start of the line and clears it.
const CLEAR: &str = "\r\x1b[K";

/// Prints the holder of the lock, until it is interrupted or stdout is closed.
pub(crate) async fn watch(args: &LockArgs) -> Result<Exit, Failed> {
    let group = NodeGroup::of_key(&args.ask.nodes, Some(&args.key))?;
    let secrets = Secrets::read(&args.ask.nodes)?;
    let mut observer = Observer::start(&args.ask, &secrets, &group, Fencing::Off)?;
    observer.connect_all(&args.ask, &group).await?;
    let mut out = io::stdout();
    let is_live = out.is_terminal() && !args.ask.json;
    let (mut former, mut since, mut line) = (String::new(), String::new(), String::new());
    let mut ask_at = Instant::now();
    loop {
        let began = Instant::now();
        let status = observer.client.inspect(&args.key).await;
        let status = status.map_err(Failed::usage)?;
        let (now, at_ms) = (SystemTime::now(), unix_millis(Duration::ZERO));
        let asked = Instant::now();
        if ask_at <= asked && !observer.find_holders([&status], NAME_LIMIT).await {
            ask_at = Instant::now() + asked.elapsed().min(Duration::from_secs(1)) * NAME_BACKOFF;
        }
        let lock = observer.holding(&status);
        let mut text = String::new();
        // without the name: two clients may have the same one, and a name may be found late
        let seen = Holding::new(&status.holder, None).state;
        let is_new = seen != former;
        former = seen;
        if is_new {
            if is_live && !line.is_empty() {
                // keeps the previous state as a line of its own, without the remaining time
                text = format!("{CLEAR}{line}\n");
            }
            since = format_rfc3339_seconds(now).to_string();
            if let Some(error) = why_unknown(&status) {
                // a line of its own, because a terminal may be too narrow for both
                text.push_str(&(printable(&format!("{since} {error}")) + "\n"));
            }
        }
        line = printable(&format!("{since} {}", lock.state));
        if is_live {
            let columns = tcgetwinsize(&out).map_or(0, |size| size.ws_col);
            let columns = if columns == 0 { COLUMNS } else { columns };
            let shown = format!("{line}{}", lock.rest);
            text.push_str(CLEAR);
            text.extend(shown.chars().take(usize::from(columns) - 1));
        } else if is_new && args.ask.json {
            let fields = Fields::of("at_ms", at_ms).and(lock.line(&args.key).fields);
            text = format!("{fields}\n");
        } else if is_new {
            text.extend([&line, "\n"]);
        }
        written(out.write_all(text.as_bytes()).and_then(|()| out.flush()))?;
        if is_closed(&out) {
            return Ok(Exit::SUCCESS);
        }
        sleep(PERIOD.saturating_sub(began.elapsed())).await;
    }
}

/// Whether the reader of a pipe has closed it.
fn is_closed(pipe: &impl AsFd) -> bool {
    let at_once = Timespec::default();
    let mut pipe = [PollFd::new(pipe, PollFlags::empty())];
    let closed = PollFlags::ERR | PollFlags::HUP;
    poll(&mut pipe, Some(&at_once)).is_ok() && pipe[0].revents().intersects(closed)
}
