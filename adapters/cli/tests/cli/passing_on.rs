//! How `quorlock` passes signals on.

use core::mem::MaybeUninit;
use core::time::Duration;
use std::ffi::OsString;
use std::fs::{self, DirEntry};
use std::io::{self, IoSlice, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::thread;

use quorlock_tests::connection::Connection;
use quorlock_tests::servers::Fleet;
use quorlock_tests::turn;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::support::{
    Marks, Running, assert_empty, outcome, preload, quorlock, run_on, run_script, through,
    wait_for_stop, wait_until,
};

/// Creates a file when it is ready, and writes down each signal that it gets.
const TRAPS: &str = r"
    trap 'echo INT; exit 11' INT
    trap 'echo TERM; exit 12' TERM
    trap 'echo HUP; exit 13' HUP
    trap 'echo QUIT; exit 14' QUIT
    trap 'echo USR1; exit 15' USR1
    trap 'echo ALRM; exit 16' ALRM
    touch ready
    while [ -e ready ]; do sleep 0.05; done
";

#[test]
fn signals_reach_the_command() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let table = [
        (Signal::INT, "INT\n", 11),
        (Signal::TERM, "TERM\n", 12),
        (Signal::HUP, "HUP\n", 13),
        (Signal::QUIT, "QUIT\n", 14),
        (Signal::USR1, "USR1\n", 15),
        (Signal::ALARM, "ALRM\n", 16),
    ];
    for (signal, word, code) in table {
        let marks = Marks::new();
        let running = run_script(&fleet, &marks, &[], TRAPS);
        marks.wait_for("ready");
        running.signal(signal);
        let outcome = running.finish();
        assert_eq!(
            (outcome.code(), outcome.stdout.as_str()),
            (code, word),
            "{}",
            outcome.stderr
        );
        assert_empty(&fleet);
    }
}

#[test]
fn a_stopped_command_is_continued_to_get_sigterm() {
    const STOPS: &str = "echo $$ > part; mv part ready; kill -STOP $$";
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    // the command itself stops, or one of its steps
    for stops in [STOPS.to_owned(), format!("sh -c '{STOPS}'; true")] {
        let marks = Marks::new();
        let running = run_script(
            &fleet,
            &marks,
            &[],
            &format!("trap 'exit 12' TERM; {stops}"),
        );
        let stopped = marks.pid("ready");
        wait_for_stop(stopped);
        running.signal(Signal::TERM);
        assert_eq!(running.finish().code(), 12);
        assert_empty(&fleet);
    }
}

#[test]
fn a_signal_that_ends_the_command_is_in_the_status() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let marks = Marks::new();
    let script = "touch ready; sleep 60; echo went on";
    let running = run_script(&fleet, &marks, &[], script);
    marks.wait_for("ready");
    running.signal(Signal::TERM);
    let outcome = running.finish();
    assert_eq!(outcome.code(), 143, "{}", outcome.stderr);
    assert_eq!(outcome.stdout, "");
    assert!(outcome.stderr.contains("released"), "{}", outcome.stderr);
    assert_empty(&fleet);
}

/// Whether a process catches `SIGTERM`, from the mask in /proc/PID/status.
fn catches_sigterm(pid: Pid) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    let mask = u64::from_str_radix(mask.unwrap().trim(), 16).unwrap();
    mask >> (Signal::TERM.as_raw() - 1) & 1 == 1
}

/// The command has not got the first signal, because it was not running yet.
#[test]
fn a_signal_from_before_the_start_does_not_hide_the_next_one() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    Connection::to(&fleet[0]).call(&["SET", "key", "other", "PX", "3000"]);
    let marks = Marks::new();
    let script = "trap 'exit 7' TERM; echo $$ > part; mv part pid; while :; do sleep 0.05; done";
    let running = run_script(&fleet, &marks, &[], script);
    wait_until("a waiting quorlock", || {
        (commands(&fleet[0]) > 0).then_some(())
    });
    let keeper = running.child();
    wait_until("a keeper that catches signals", || {
        catches_sigterm(keeper).then_some(())
    });
    kill_process(keeper, Signal::TERM).unwrap();
    marks.pid("pid");
    running.signal(Signal::TERM);
    assert_eq!(running.finish().code(), 7);
}

/// Without a keeper, the command can't start. So `quorlock` must not take the lock, or use up a ticket.
#[test]
fn the_death_of_the_keeper_ends_the_wait_for_the_lock() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    Connection::to(&fleet[0]).call(&["SET", "key", "other", "PX", "5000"]);
    let running = run_script(&fleet, &marks, &[], "true");
    wait_until("a waiting quorlock", || {
        (commands(&fleet[0]) > 0).then_some(())
    });
    kill_process(running.child(), Signal::KILL).unwrap();
    let outcome = running.finish();
    assert_eq!(outcome.code(), 137, "{}", outcome.stderr);
    assert!(!outcome.stderr.contains("acquired"), "{}", outcome.stderr);
    assert!(outcome.stderr.contains("not started"), "{}", outcome.stderr);
}

/// A library that sends `SIGTERM` to its process as soon as the process installs a handler for that signal.
const SIGNAL_AT_SIGACTION: &str = r#"
    #define _GNU_SOURCE
    #include <dlfcn.h>
    #include <signal.h>
    #include <stdlib.h>
    #include <unistd.h>

    int sigaction(int number, const struct sigaction *action, struct sigaction *former) {
        __typeof__(sigaction) *real = dlsym(RTLD_NEXT, "sigaction");
        int result = real(number, action, former);
        if (number == SIGTERM && action) {
            unsetenv("LD_PRELOAD");
            kill(getpid(), SIGTERM);
            /* another thread may take the signal */
            usleep(50000);
        }
        return result;
    }
"#;

#[test]
fn a_signal_is_not_lost_while_its_handler_is_installed() {
    let _turn = turn::take();
    let marks = Marks::new();
    let library = preload(&marks, SIGNAL_AT_SIGACTION);
    let mut command = run_on(&[], &["--embedded", "1", "key", "true"]);
    command.env("LD_PRELOAD", library);
    let outcome = outcome(command);
    assert_eq!(outcome.code(), 143, "{}", outcome.stderr);
    // a request for the lock would use up a ticket
    assert!(!outcome.stderr.contains("acquired"), "{}", outcome.stderr);
}

#[test]
fn a_signal_just_before_the_grant_keeps_the_command_from_starting() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    for _ in 0..3 {
        let mut server = Connection::to(&fleet[0]);
        server.call(&["SET", "key", "other"]);
        server.call(&["CONFIG", "RESETSTAT"]);
        let running = Running::start(run_on(&fleet.urls(), &["key", "echo", "ran"]));
        wait_until("a waiting quorlock", || {
            (commands(&fleet[0]) > 0).then_some(())
        });
        running.signal(Signal::STOP);
        server.call(&["DEL", "key"]);
        // longer than the pause between two tries
        thread::sleep(Duration::from_millis(300));
        running.signal(Signal::TERM);
        running.signal(Signal::CONT);
        let outcome = running.finish();
        let ended = (outcome.code(), outcome.stdout.as_str());
        assert_eq!(ended, (143, ""), "{}", outcome.stderr);
        assert_empty(&fleet);
    }
}

/// A library that sends `SIGTERM` to `quorlock` just before a message with the text `SIGNAL_AT` goes to or from the keeper.
const SIGNAL_AT_TEXT: &str = r#"
    #define _GNU_SOURCE
    #include <signal.h>
    #include <stdio.h>
    #include <stdlib.h>
    #include <string.h>
    #include <sys/socket.h>
    #include <unistd.h>

    __attribute__((constructor)) static void note_first_process(void) {
        char pid[16];
        snprintf(pid, sizeof pid, "%d", getpid());
        setenv("FIRST_PROCESS", pid, 0);
    }

    ssize_t send(int to, const void *bytes, size_t length, int flags) {
        const char *text = getenv("SIGNAL_AT");
        if (memmem(bytes, length, text, strlen(text))) kill(atoi(getenv("FIRST_PROCESS")), SIGTERM);
        return sendto(to, bytes, length, flags, 0, 0);
    }
"#;

#[test]
fn a_signal_between_the_grant_and_the_start_keeps_the_command_from_starting() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let library = preload(&marks, SIGNAL_AT_TEXT);
    // the order to prepare the command, and the keeper's answer
    for text in [r#""Start""#, r#""Ready""#] {
        let mut command = run_on(&fleet.urls(), &["key", "echo", "ran"]);
        command.env("LD_PRELOAD", &library).env("SIGNAL_AT", text);
        let outcome = outcome(command);
        let ended = (outcome.code(), outcome.stdout.as_str());
        assert_eq!(ended, (143, ""), "{text}: {}", outcome.stderr);
        assert!(outcome.stderr.contains("not started"), "{}", outcome.stderr);
        assert_empty(&fleet);
    }
}

/// A library in which the lookup of a name never ends.
const ENDLESS_LOOKUP: &str = r"
    #include <unistd.h>

    int getaddrinfo(void) {
        for (;;) pause();
    }
";

/// Another thread could take a signal and run its handler only after the main thread has started the command.
#[test]
fn only_the_main_thread_takes_signals() {
    let _turn = turn::take();
    let marks = Marks::new();
    let library = preload(&marks, ENDLESS_LOOKUP);
    let seeds = ["redis://one.test", "redis://other.test"].map(str::to_owned);
    for (urls, options) in [
        (&[][..], &["--embedded", "1"][..]),
        (&seeds[..], &["--cluster"][..]),
    ] {
        let mut command = run_on(urls, &[options, &["key", "sleep", "20"]].concat());
        command.env("LD_PRELOAD", &library);
        let running = Running::start(command);
        let pid = running.pid().to_string();
        let threads = wait_until("the thread of the client", || {
            let tasks = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
            let others = tasks.filter(|it| it.file_name() != *pid);
            let status = |it: DirEntry| fs::read_to_string(it.path().join("status")).ok();
            let threads: Vec<_> = others.filter_map(status).collect();
            // other threads have this name only while they start
            let is_client =
                |it: &String| it.starts_with("Name:\tquorlock\n") && it.contains("(sleeping)");
            threads.iter().any(is_client).then_some(threads)
        });
        for status in threads {
            let mask = status.lines().find_map(|it| it.strip_prefix("SigBlk:\t"));
            let mask = u64::from_str_radix(mask.unwrap(), 16).unwrap();
            let blocks = |signal: Signal| mask >> (signal.as_raw() - 1) & 1 == 1;
            assert!(blocks(Signal::INT) && blocks(Signal::TERM), "{status}");
        }
        running.signal(Signal::TERM);
        assert_eq!(running.finish().code(), 143);
    }
}

/// On a busy machine, the keeper reads the order to start and the next order at once. The test takes the place of
/// `quorlock`, and writes both before the keeper runs.
#[test]
fn a_signal_right_after_the_start_is_passed_on_at_once() {
    let (mut ours, its) = UnixStream::pair().unwrap();
    let stdin = io::stdin();
    let descriptors = [stdin.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    let first = [IoSlice::new(b"\n")];
    sendmsg(&ours, &first, &mut control, SendFlags::empty()).unwrap();
    let never = Duration::from_secs(u32::MAX.into());
    let start = json!({"Start": {
        "command": [OsString::from("sleep"), OsString::from("10")],
        "variables": [],
        "unblocked": [],
        "background": "Wait",
        "kill_after": never,
        "deadline": {"terminate": never, "kill": never},
    }});
    let signal = json!({"Signal": Signal::TERM.as_raw()});
    writeln!(ours, "{start}\n{signal}").unwrap();
    let mut keeper = quorlock();
    keeper.arg("__keeper").stdin(OwnedFd::from(its));
    assert_eq!(outcome(keeper).code(), 0);
    let news = io::read_to_string(ours).unwrap();
    let news: serde_json::Value = serde_json::from_str(news.lines().last().unwrap()).unwrap();
    assert_eq!(news["Ended"]["status"], Signal::TERM.as_raw(), "{news}");
}

/// Signals all processes, as systemd does when it stops a service.
#[test]
fn a_signal_to_all_processes_comes_once() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let marks = Marks::new();
    let script =
        "trap 'echo TERM' TERM; echo $$ > part; mv part pid; while [ -e pid ]; do sleep 0.05; done";
    let running = run_script(&fleet, &marks, &[], script);
    let command = marks.pid("pid");
    for pid in [running.pid(), running.child(), command] {
        kill_process(pid, Signal::TERM).unwrap();
    }
    // a second signal would arrive some milliseconds later
    thread::sleep(Duration::from_millis(200));
    std::fs::remove_file(marks.path("pid")).unwrap();
    let outcome = running.finish();
    assert_eq!(
        (outcome.code(), outcome.stdout.as_str()),
        (0, "TERM\n"),
        "{}",
        outcome.stderr
    );
}

/// The signal kills the script, and the keeper then ends its steps. Many programs skip their cleanup at a second signal. But a step
/// in another session has not got the first one, and neither has a step that began later.
#[test]
fn the_steps_of_a_script_that_dies_get_its_signal_once() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let step = "trap 'echo $1; touch $1.got' TERM; touch $1; while [ -e $1 ]; do sleep 0.01; done";
    std::fs::write(marks.path("step"), step).unwrap();
    // the script dies only after the first signal has arrived, so that the two do not merge
    let script = "trap : TERM; sh step near & setsid sh step far & wait
        sh step late & until [ -e late -a -e near.got ]; do sleep 0.01; done; trap - TERM; kill $$";
    let running = run_script(&fleet, &marks, &[], script);
    marks.wait_for("near");
    marks.wait_for("far");
    running.signal(Signal::TERM);
    marks.wait_for("far.got");
    marks.wait_for("late.got");
    // a second signal would arrive at about the same time
    thread::sleep(Duration::from_millis(200));
    for step in ["far", "late", "near"] {
        std::fs::remove_file(marks.path(step)).unwrap();
    }
    let outcome = running.finish();
    let mut got: Vec<_> = outcome.stdout.lines().collect();
    got.sort_unstable();
    assert_eq!((outcome.code(), &*got), (143, &["far", "late", "near"][..]));
}

#[test]
fn a_cleanup_that_is_cut_short_is_reported() {
    let fleet = Fleet::start(1);
    for (trap, kill_after, warnings) in [("''", "100ms", 1), ("-", "4s", 0)] {
        let marks = Marks::new();
        let script = format!(
            "(trap {trap} TERM; touch ready; exec sleep 30) & until [ -e ready ]; do sleep 0.01; done; kill $$"
        );
        let ran = run_script(&fleet, &marks, &["--kill-after", kill_after], &script).finish();
        let count = ran.stderr.matches("SIGKILL").count();
        assert_eq!((ran.code(), count), (143, warnings), "{}", ran.stderr);
    }
}

#[test]
fn a_signal_ends_the_wait_and_leaves_nothing() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    // one node is free, so the waiting client gets its vote again and again
    for server in fleet.iter().take(2) {
        Connection::to(server).call(&["SET", "key", "somebody"]);
    }
    for (signal, code) in [(Signal::INT, 130), (Signal::TERM, 143), (Signal::HUP, 129)] {
        let running = Running::start(run_on(
            &fleet.urls(),
            &["--wait", "forever", "key", "--", "echo", "ran"],
        ));
        wait_until("a try", || (commands(&fleet[0]) > 0).then_some(()));
        running.signal(signal);
        let outcome = running.finish();
        assert_eq!(outcome.code(), code, "{}", outcome.stderr);
        assert_eq!(outcome.stdout, "");
        assert!(
            outcome.stderr.contains("ended the wait"),
            "{}",
            outcome.stderr
        );
        assert_empty(&fleet[2..]);
        for server in fleet.iter() {
            Connection::to(server).call(&["CONFIG", "RESETSTAT"]);
        }
    }
}

#[test]
fn under_nohup_a_hangup_is_nothing() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let marks = Marks::new();
    let plain = run_on(
        &fleet.urls(),
        &[
            "key",
            "--",
            "sh",
            "-c",
            "touch ready; sleep 1; echo went on",
        ],
    );
    // without a terminal, `nohup` does not redirect the output
    // the kernel cuts the name of this link inside its last character
    let link = r#"ln -s "$0" quorlock-prod-ü; exec nohup ./quorlock-prod-ü "$@""#;
    let mut command = through(&["sh", "-c", link], &plain);
    command.current_dir(marks.directory());
    let running = Running::start(command);
    marks.wait_for("ready");
    running.signal(Signal::HUP);
    let outcome = running.finish();
    assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
    assert_eq!(outcome.stdout, "went on\n");
}

/// Above zero if the server has run a script since its statistics were reset.
fn commands(server: &quorlock_tests::servers::Server) -> usize {
    let all = quorlock_tests::servers::statistics(server).into_iter();
    all.filter(|it| it.name.starts_with("eval")).count()
}
