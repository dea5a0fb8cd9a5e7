//! How `quorlock` passes signals on.

use core::time::Duration;
use std::thread;

use quorlock_tests::connection::Connection;
use quorlock_tests::servers::Fleet;
use quorlock_tests::turn;
use rustix::process::{Pid, Signal, kill_process};

use super::support::{Marks, Running, assert_empty, run_on, run_script, through, wait_until};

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

/// The process that watches the command.
fn keeper(running: &Running) -> Pid {
    let children = format!("/proc/{0}/task/{0}/children", running.pid());
    let keeper = std::fs::read_to_string(children).unwrap();
    Pid::from_raw(keeper.trim().parse().unwrap()).unwrap()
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
    let keeper = keeper(&running);
    wait_until("a keeper that catches signals", || {
        catches_sigterm(keeper).then_some(())
    });
    kill_process(keeper, Signal::TERM).unwrap();
    marks.pid("pid");
    running.signal(Signal::TERM);
    assert_eq!(running.finish().code(), 7);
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
    for pid in [running.pid(), keeper(&running), command] {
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
    let mut command = through(&["nohup"], &plain);
    command.current_dir(marks.directory());
    let running = Running::start(command);
    marks.wait_for("ready");
    running.signal(Signal::HUP);
    let outcome = running.finish();
    assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
    assert_eq!(outcome.stdout, "went on\n");
}

/// How many scripts the server has run since its statistics were reset.
fn commands(server: &quorlock_tests::servers::Server) -> usize {
    let reply = Connection::to(server).call(&["INFO", "commandstats"]);
    let text = String::from_utf8_lossy(reply.bytes()).into_owned();
    text.lines()
        .filter(|line| line.starts_with("cmdstat_eval"))
        .count()
}
