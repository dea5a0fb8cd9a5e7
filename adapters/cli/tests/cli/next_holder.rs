//! When the next holder has the lock, no process of the previous command is still working, whatever happens to `quorlock`.

use core::time::Duration;
use std::fs;
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use quorlock_tests::servers::Fleet;
use quorlock_tests::turn;
use rustix::process::{Signal, kill_process};

use super::support::{Marks, Running, run_on};
use super::terminal::Shell;

/// How many cases run at the same time. Most of them wait for a lease to end.
const AT_ONCE: usize = 8;

const LEASE: Duration = Duration::from_secs(3);

/// Commands that work while the file `work` exists: a single process, a step of a script, a part of a pipeline, and a step
/// in its own session.
const COMMANDS: [(&str, &[&str]); 4] = [
    ("simple", &["sh", "step"]),
    ("script", &["sh", "-c", "true; sh step; true"]),
    ("pipeline", &["sh", "-c", "sh step | cat"]),
    ("session", &["sh", "-c", "setsid -w sh step; true"]),
];

#[derive(Clone, Copy, Debug)]
enum Event {
    /// The user presses a key.
    Key(&'static str),
    /// The server does not answer for longer than the lease.
    ServerHangs,
    /// Only `quorlock` gets this signal.
    Signal(Signal),
}

const EVENTS: [Event; 14] = [
    Event::Key("\x03"),
    Event::Key("\x1a"),
    Event::Key("\x1c"),
    Event::ServerHangs,
    Event::Signal(Signal::ALARM),
    Event::Signal(Signal::HUP),
    Event::Signal(Signal::INT),
    Event::Signal(Signal::KILL),
    Event::Signal(Signal::QUIT),
    Event::Signal(Signal::STOP),
    Event::Signal(Signal::TERM),
    Event::Signal(Signal::TSTP),
    Event::Signal(Signal::USR1),
    Event::Signal(Signal::USR2),
];

impl Event {
    /// Whether the command gets no signal, or one that it can ignore.
    fn ends_by_deadline(self) -> bool {
        match self {
            Self::Key(key) => key == "\x1a",
            Self::ServerHangs => true,
            Self::Signal(signal) => [Signal::KILL, Signal::STOP, Signal::TSTP].contains(&signal),
        }
    }
}

/// How many times the first holder wrote before the next one began, and after that.
fn writes(event: Event, command: &[&str]) -> (usize, usize) {
    let fleet = Fleet::start(1);
    let marks = Marks::new();
    let deaf = if event.ends_by_deadline() {
        "trap '' HUP INT TERM; "
    } else {
        ""
    };
    let step = format!("{deaf}while [ -e work ]; do echo first >> log; sleep 0.02; done");
    fs::write(marks.path("step"), step).unwrap();
    fs::write(marks.path("work"), "").unwrap();
    let shell = Shell::start(marks);
    shell.prepare(
        &fleet[0],
        &["--ttl", "3s", "--kill-after", "300ms"],
        command,
    );
    shell.press("sh start\n");
    shell.marks().wait_for("log");
    let script = "echo next >> log; sleep 0.3; echo next >> log";
    let mut next = run_on(&fleet.urls(), &["key", "--", "sh", "-c", script]);
    next.current_dir(shell.marks().directory());
    if matches!(event, Event::ServerHangs) {
        fleet[0].pause();
        thread::sleep(LEASE);
        fleet[0].resume();
    }
    let next = Running::start(next);
    match event {
        Event::Key(key) => shell.press(key),
        Event::ServerHangs => {}
        Event::Signal(signal) => kill_process(shell.marks().pid("quorlock"), signal).unwrap(),
    }
    let log = || fs::read_to_string(shell.marks().path("log")).unwrap();
    if !event.ends_by_deadline() {
        // a shell that waits for a step in another session ignores Ctrl-C, so the job goes on
        let deadline = Instant::now() + Duration::from_secs(2);
        while !log().contains("next") && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(20));
        }
        // once the next holder has begun, `work` must stay, so that a surviving step goes on to write
        if !log().contains("next") {
            fs::remove_file(shell.marks().path("work")).unwrap();
        }
    }
    let outcome = next.finish();
    assert_eq!(outcome.code(), 0, "{event:?}: {}", outcome.stderr);
    let log = log();
    let (before, after) = log.split_once("next").unwrap();
    let count = |text: &str| text.matches("first").count();
    (count(before), count(after))
}

#[test]
fn nobody_works_when_the_next_holder_has_begun() {
    let _turn = turn::take();
    let tries = std::env::var("QUORLOCK_TERMINAL_TRIES");
    let tries: usize = tries.map_or(1, |tries| tries.parse().unwrap());
    let cases = EVENTS.iter().flat_map(|event| {
        let commands = COMMANDS.iter().map(move |command| (event, command));
        commands.flat_map(|case| core::iter::repeat_n(case, tries))
    });
    let cases = Mutex::new(cases);
    let late = Mutex::new(Vec::new());
    let total = Mutex::new((0, 0));
    turn::at_once(0..AT_ONCE, |_| {
        loop {
            let case = cases.lock().unwrap().next();
            let Some((event, (name, command))) = case else {
                return;
            };
            let (before, after) = writes(*event, command);
            let mut total = total.lock().unwrap();
            *total = (total.0 + 1, total.1 + before);
            if after > 0 {
                late.lock()
                    .unwrap()
                    .push(format!("{name}, {event:?}: {after} writes"));
            }
        }
    });
    let (cases, before) = total.into_inner().unwrap();
    let late = late.into_inner().unwrap();
    println!(
        "{cases} cases: {before} writes in time, {} cases with writes after the next holder had begun",
        late.len()
    );
    assert!(late.is_empty(), "{late:#?}");
}
