//! What happens to the processes of the command if one of them dies.

use core::time::Duration;
use std::fs;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::thread;
use std::time::UNIX_EPOCH;

use quorlock_tests::servers::{Fleet, Options, Server};
use quorlock_tests::{make_pipe, turn};
use rustix::process::{
    Pid, Resource, Rlimit, Signal, getpgid, kill_process, kill_process_group, prlimit,
};

use super::support::{
    Marks, Running, assert_empty, lives, preload, pttl, quorlock_on, run_on, run_preloaded,
    run_script, state, through, wait_for_death, wait_for_stop, wait_until,
};
use super::terminal::Shell;

#[test]
fn the_command_dies_with_quorlock() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let marks = Marks::new();
    let script =
        "trap '' TERM HUP INT; echo $$ > part; mv part pid; while [ -e pid ]; do sleep 0.05; done";
    let running = run_script(&fleet, &marks, &[], script);
    let pid = marks.pid("pid");
    assert!(lives(pid));
    running.signal(Signal::KILL);
    wait_for_death(pid);
}

#[test]
fn the_whole_group_gets_the_signal() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let marks = Marks::new();
    // the script outlives the signal, or the keeper would end the step anyway
    let script = "sleep 90 & trap 'wait; exit 143' TERM; echo $! > part; mv part pid; wait";
    let running = run_script(&fleet, &marks, &[], script);
    let grandchild = marks.pid("pid");
    running.signal(Signal::TERM);
    wait_for_death(grandchild);
    assert_eq!(running.finish().code(), 143);
}

/// Each step starts the next one and ends, so a list of the processes is soon out of date.
#[test]
fn a_signal_reaches_a_chain_of_short_steps_that_the_command_has_left() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    // pauses after a process has listed its own children, as on a busy machine
    let pause = r#"#define _GNU_SOURCE
        #include <dirent.h>
        #include <dlfcn.h>
        #include <stdio.h>
        #include <unistd.h>
        int closedir(DIR *it) {
            char own[16];
            sprintf(own, "%d", getpid());
            if (!faccessat(dirfd(it), own, F_OK, 0)) usleep(50000);
            return ((int (*)(DIR *))dlsym(RTLD_NEXT, "closedir"))(it);
        }"#;
    let step = "[ $1 -lt 500 ] || exec touch missed; sleep 0.01; sh step $(($1 + 1)) &";
    fs::write(marks.path("step"), step).unwrap();
    let script = "sh step 0; echo $$ > part; mv part pid";
    let command = run_preloaded(&fleet, &marks, pause, &["key", "--", "sh", "-c", script]);
    let running = Running::start(command);
    let pid = marks.pid("pid");
    wait_until("the keeper to see the end", || {
        (state(pid) == 'X').then_some(())
    });
    running.signal(Signal::TERM);
    assert_eq!(running.finish().code(), 0);
    assert!(!marks.path("missed").exists());
}

/// The group of `quorlock` also has its caller, and the other parts of a pipeline.
#[test]
fn a_step_that_has_joined_the_group_of_quorlock_gets_the_signal_alone() {
    signal_with_a_step_in_its_group(&[], "", Signal::TERM);
}

/// The keeper has another parent by then.
#[test]
fn a_step_in_the_group_of_quorlock_is_killed_alone_after_quorlock_has_died() {
    let options = ["--kill-after", "100ms"];
    signal_with_a_step_in_its_group(&options, "trap '' TERM;", Signal::KILL);
}

/// Sends `signal` to `quorlock`. The step must end, and another process of the group must not. `setup` begins the script.
fn signal_with_a_step_in_its_group(options: &[&str], setup: &str, signal: Signal) {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let mut sleep = Command::new("sleep");
    sleep.arg("60").process_group(0);
    let neighbour = Running::start(sleep);
    let group = neighbour.pid();
    let join = format!(
        "#include <unistd.h>
        __attribute__((constructor)) void join(void) {{ setpgid(0, {group}); }}"
    );
    let script = format!(
        "{setup} LD_PRELOAD=$JOIN sleep 60 & echo $! > part; mv part step; echo $$ > part; mv part pid"
    );
    let arguments = [options, &["key", "--", "sh", "-c", &script]].concat();
    let mut command = run_on(&fleet.urls(), &arguments);
    command.env("JOIN", preload(&marks, &join));
    command.current_dir(marks.directory());
    command.process_group(group.as_raw_pid());
    let running = Running::start(command);
    let (pid, step) = (marks.pid("pid"), marks.pid("step"));
    wait_until("the step to be left in the group", || {
        (state(pid) == 'X' && getpgid(Some(step)) == Ok(group)).then_some(())
    });
    running.signal(signal);
    running.finish();
    if signal == Signal::KILL {
        // the keeper outlives `quorlock`
        wait_for_death(step);
    }
    assert!(!lives(step) && lives(group));
    // a process that was killed may need a moment to die; its status shows the first signal
    neighbour.signal(Signal::USR1);
    assert_eq!(neighbour.finish().code(), 128 + Signal::USR1.as_raw());
}

#[test]
fn a_lost_lock_ends_the_grandchildren_that_ignore_it() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let marks = Marks::new();
    // the command ends after SIGTERM, but its child does not
    let script = "sh -c 'trap \"\" TERM; echo $$ > part; mv part pid; while [ -e pid ]; do sleep 0.05; done' & wait";
    let options = ["--ttl", "1s", "--kill-after", "200ms"];
    let running = run_script(&fleet, &marks, &options, script);
    let grandchild = marks.pid("pid");
    fleet[0].pause();
    assert_eq!(running.finish().code(), 74);
    assert!(!lives(grandchild));
}

#[test]
fn a_command_is_dead_in_time_while_quorlock_is_stopped() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let marks = Marks::new();
    // a step in its own session that ignores all signals it can
    let step =
        "trap '' TERM HUP INT; echo $$ > part; mv part pid; while [ -e pid ]; do sleep 0.05; done";
    fs::write(marks.path("step"), step).unwrap();
    let running = run_script(&fleet, &marks, &["--ttl", "4s"], "setsid -w sh step; true");
    let pid = marks.pid("pid");
    running.signal(Signal::STOP);
    wait_for_death(pid);
    assert!(pttl(&fleet[0], "key") > 0, "the lease had ended before");
    running.signal(Signal::CONT);
    assert_eq!(running.finish().code(), 74);
}

#[test]
fn a_keeper_that_dies_takes_the_command_along() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let marks = Marks::new();
    let script = "echo $$ > part; mv part pid; while [ -e pid ]; do sleep 0.05; done";
    let running = run_script(&fleet, &marks, &[], script);
    let pid = marks.pid("pid");
    let keeper = parent(pid);
    assert_eq!(parent(keeper), running.pid());
    // the keeper must survive these signals, because it ends the command
    for signal in [Signal::TERM, Signal::INT, Signal::HUP, Signal::STOP] {
        kill_process(keeper, signal).unwrap();
    }
    // the signals need a moment to take effect
    thread::sleep(Duration::from_millis(200));
    assert!(lives(keeper));
    wait_until("the keeper to go on", || {
        let stat = fs::read_to_string(format!("/proc/{keeper}/stat")).unwrap();
        (!stat.contains(") T ")).then_some(())
    });
    assert!(lives(pid));
    kill_process(keeper, Signal::KILL).unwrap();
    wait_for_death(pid);
    let outcome = running.finish();
    assert_eq!(outcome.code(), 137);
    assert!(outcome.stderr.contains("lock-keeper"), "{}", outcome.stderr);
    assert!(outcome.stderr.contains("was killed"), "{}", outcome.stderr);
    assert_empty(&fleet);
}

/// `quorlock` does not catch these signals, so they end it. Then only the keeper can end the command.
#[test]
fn the_keeper_survives_real_time_signals_and_those_for_faults() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let script = "for signal in 40 ABRT SEGV; do kill -s $signal $PPID; done; sleep 0.3; exit 3";
    let outcome = run_script(&fleet, &marks, &[], script).finish();
    assert_eq!(outcome.code(), 3, "{}", outcome.stderr);
}

#[test]
fn the_command_dies_if_both_quorlock_and_the_keeper_are_killed() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let script = "echo $$ > part; mv part pid; while [ -e pid ]; do sleep 0.05; done";
    let running = run_script(&fleet, &marks, &[], script);
    let pid = marks.pid("pid");
    running.signal(Signal::STOP);
    kill_process(parent(pid), Signal::KILL).unwrap();
    running.signal(Signal::KILL);
    wait_for_death(pid);
}

/// A library that delays the starter until the order to run the command has come, and the test has removed the file `pid`.
const SLOW_STARTER: &str = r#"
    #define _GNU_SOURCE
    #include <errno.h>
    #include <poll.h>
    #include <stdlib.h>
    #include <string.h>
    #include <unistd.h>

    __attribute__((constructor)) static void wait_for_test(void) {
        if (strcmp(program_invocation_short_name, "lock-starter")) return;
        poll(&(struct pollfd){0, POLLIN}, 1, -1);
        if (system("echo $PPID > part; mv part pid; while [ -e pid ]; do sleep 0.01; done")) abort();
    }
"#;

/// The keeper dies before the starter has set its death signal.
#[test]
fn the_command_does_not_start_if_both_quorlock_and_the_keeper_were_just_killed() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let command = run_preloaded(&fleet, &marks, SLOW_STARTER, &["key", "touch", "ran"]);
    let running = Running::start(command);
    let starter = marks.pid("pid");
    let keeper = parent(starter);
    running.signal(Signal::STOP);
    kill_process(keeper, Signal::KILL).unwrap();
    running.signal(Signal::KILL);
    wait_for_death(keeper);
    fs::remove_file(marks.path("pid")).unwrap();
    wait_for_death(starter);
    assert!(!marks.path("ran").exists());
}

/// Leaves a process without free file descriptors, so that it can't search /proc. `poll` fails if the limit is any lower.
fn take_descriptors(of: Pid) {
    limit_descriptors(of, 5);
}

fn limit_descriptors(of: Pid, most: u64) {
    let limit = Rlimit {
        current: Some(most),
        maximum: Some(most),
    };
    prlimit(Some(of), Resource::Nofile, limit).unwrap();
}

#[test]
fn a_keeper_without_file_descriptors_still_kills_the_group_of_the_command() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let script = "sleep 90 & echo $! > part; mv part step; echo $PPID > part; mv part keeper";
    let running = run_script(&fleet, &marks, &["--kill-after", "0"], script);
    let (step, keeper) = (marks.pid("step"), marks.pid("keeper"));
    wait_until("the end of the command", || {
        (parent(step) == keeper).then_some(())
    });
    take_descriptors(keeper);
    running.signal(Signal::KILL);
    wait_for_death(step);
}

#[test]
fn a_keeper_that_fails_names_its_error() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let script = "sleep 90 & echo $! > part; mv part step; wait";
    let running = run_script(&fleet, &marks, &[], script);
    let step = marks.pid("step");
    let keeper = parent(parent(step));
    // with this limit, its next `poll` fails
    limit_descriptors(keeper, 1);
    kill_process(keeper, Signal::USR1).unwrap();
    let outcome = running.finish();
    assert_eq!((outcome.code(), lives(step)), (137, false));
    let cause = "has failed: Invalid argument";
    assert!(outcome.stderr.contains(cause), "{}", outcome.stderr);
}

#[test]
fn the_lock_is_kept_while_quorlock_cannot_find_what_the_keeper_has_left() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let script = "sleep 60 & echo $! > part; mv part step; wait";
    let running = run_script(&fleet, &marks, &[], script);
    let step = marks.pid("step");
    take_descriptors(running.pid());
    kill_process(parent(parent(step)), Signal::KILL).unwrap();
    thread::sleep(Duration::from_millis(500));
    let is_locked = pttl(&fleet[0], "key") > 0;
    kill_process(step, Signal::KILL).unwrap();
    assert!(is_locked);
    let outcome = running.finish();
    assert_eq!(outcome.code(), 137);
    assert!(
        outcome.stderr.contains("the lock is kept"),
        "{}",
        outcome.stderr
    );
}

/// A script has started a process, and has then become `quorlock`.
#[test]
fn the_death_of_the_keeper_spares_the_former_children_of_quorlock() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let script = "echo $$ > part; mv part pid; while [ -e pid ]; do sleep 0.05; done";
    let inner = run_on(&fleet.urls(), &["key", "--", "sh", "-c", script]);
    let outer = "sleep 30 & echo $! > sidecar; exec \"$@\"";
    let mut command = through(&["sh", "-c", outer, "sh"], &inner);
    command.current_dir(marks.directory());
    let running = Running::start(command);
    let (pid, sidecar) = (marks.pid("pid"), marks.pid("sidecar"));
    kill_process(parent(pid), Signal::KILL).unwrap();
    assert_eq!(running.finish().code(), 137);
    assert!(!lives(pid) && lives(sidecar));
    kill_process(sidecar, Signal::KILL).unwrap();
}

#[test]
fn what_a_command_leaves_running_keeps_the_lock_unless_told_otherwise() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    for (option, says) in [
        ("wait", "the lock is kept"),
        ("leave", "the lock is released"),
        ("kill", "released"),
    ] {
        let marks = Marks::new();
        let script = "sh -c 'echo $$ > part; mv part pid; while [ -e pid ]; do sleep 0.05; done' &
            while [ ! -e pid ]; do sleep 0.02; done; exit 3";
        let running = run_script(&fleet, &marks, &["--background", option], script);
        let pid = marks.pid("pid");
        if option == "wait" {
            // longer than the delay of the report
            thread::sleep(Duration::from_secs(1));
            assert!(lives(pid) && pttl(&fleet[0], "key") > 0);
            fs::remove_file(marks.path("pid")).unwrap();
        }
        let outcome = running.finish();
        assert_eq!(outcome.code(), 3, "{option}: {}", outcome.stderr);
        assert!(
            outcome.stderr.contains(says),
            "{option}: {}",
            outcome.stderr
        );
        assert_eq!(lives(pid), option == "leave", "{option}");
        assert_empty(&fleet);
    }
}

/// Starts `inner` in a new PID namespace, with these further options of `unshare`. `None` if that is not allowed here.
fn in_namespace(options: &[&str], inner: &Command) -> Option<Command> {
    let words = [
        &["unshare", "--user", "--map-root-user", "--pid", "--fork"],
        options,
    ]
    .concat();
    let tried = through(&words, &Command::new("true")).output();
    if !tried.is_ok_and(|it| it.status.success()) {
        println!("LEFT OUT: namespaces are not allowed here");
        return None;
    }
    Some(through(&words, inner))
}

/// Runs `quorlock` by `exec` after the script `before`, in a PID namespace whose first process is a shell. That shell then runs
/// `after`, and this returns its output. The process group of `quorlock` is outside the namespace.
fn after_exec(before: &str, script: &str, after: &str) -> Option<String> {
    let _turn = turn::take();
    let marks = Marks::new();
    fs::write(marks.path("start"), format!("{before}\nexec \"$@\"")).unwrap();
    let inner = run_on(&[], &["--embedded", "1", "key", "--", "sh", "-c", script]);
    let first = format!("sh start \"$@\"; echo $?; {after}");
    let mut command = in_namespace(
        &["--mount-proc"],
        &through(&["sh", "-c", &first, "sh"], &inner),
    )?;
    command.current_dir(marks.directory());
    Some(Running::start(command).finish().stdout)
}

/// A sidecar that leaves an orphan after the command has started.
const SIDECAR: &str = "sh -c 'echo $$ > sidecar; until [ -e started ]; do sleep 0.02; done
    (sleep 60 & echo $! > part); mv part orphan; exec sleep 60' &
    until [ -s sidecar ]; do sleep 0.02; done";

/// Starts a step, and kills the keeper after the [`SIDECAR`] has left its orphan.
const KILL_KEEPER: &str = "sleep 60 & echo $! > step; touch started; until [ -e orphan ]; do sleep 0.02; done; kill -9 $PPID; wait";

/// Prints the names of the processes that still exist.
const SURVIVORS: &str = "for it in step sidecar orphan; do grep -qs '^State:.[^Z]' /proc/$(cat $it || echo none)/status && echo $it; done";

/// The kernel reports the group of this orphan as 0. `quorlock` can't tell the orphan from a step.
#[test]
fn steps_are_killed_although_a_process_group_is_outside_the_namespace() {
    if let Some(output) = after_exec(SIDECAR, KILL_KEEPER, SURVIVORS) {
        assert_eq!(output, "137\nsidecar\n");
    }
}

#[test]
fn the_death_of_the_keeper_spares_the_whole_group_of_a_sidecar() {
    if let Some(output) = after_exec(&format!("setsid {SIDECAR}"), KILL_KEEPER, SURVIVORS) {
        assert_eq!(output, "137\nsidecar\norphan\n");
    }
}

#[test]
fn a_step_with_the_id_of_a_former_child_of_the_sidecar_is_killed() {
    let before = "sh -c 'sleep 60 & echo $! > child; wait; touch reaped' &
        until [ -s child ]; do sleep 0.02; done";
    // the pause gives the step a later start time, which has steps of 10 ms
    let script = "read id < child; kill $id; until [ -e reaped ]; do sleep 0.02; done; sleep 0.02
        (echo $((id - 1)) > /proc/sys/kernel/ns_last_pid; setsid sleep 60 & echo $! > step; echo $(($! - id)))
        sleep 0.2; kill -9 $PPID";
    if let Some(output) = after_exec(before, script, SURVIVORS) {
        assert_eq!(output, "0\n137\n");
    }
}

/// The process ids in such a /proc name other processes, so the command would outlive its lock.
#[test]
fn no_command_starts_if_proc_is_from_another_namespace() {
    let _turn = turn::take();
    let plain = run_on(&[], &["--embedded", "1", "key", "--", "echo", "started"]);
    let Some(command) = in_namespace(&[], &plain) else {
        return;
    };
    let outcome = Running::start(command).finish();
    assert_eq!((outcome.code(), outcome.stdout.as_str()), (71, ""));
    assert!(outcome.stderr.contains("mount /proc"), "{}", outcome.stderr);
}

/// Without /proc, the keeper can't find the processes of the command. But it knows their group.
#[test]
fn a_command_that_hides_proc_is_still_ended() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let script =
        "mount -t tmpfs none /proc; (trap '' TERM; touch ready; sleep 5; touch outlived) & wait";
    let plain = run_on(
        &fleet.urls(),
        &["--ttl", "1s", "key", "--", "sh", "-c", script],
    );
    let Some(mut command) = in_namespace(&["--mount-proc"], &plain) else {
        return;
    };
    command.current_dir(marks.directory());
    let running = Running::start(command);
    marks.wait_for("ready");
    fleet[0].pause();
    let outcome = running.finish();
    assert_eq!(outcome.code(), 74, "{}", outcome.stderr);
    assert!(!marks.path("outlived").exists());
}

#[test]
fn as_the_first_process_it_needs_no_proc_to_kill_what_the_keeper_has_left() {
    let _turn = turn::take();
    let script = "mount -t tmpfs none /proc; (sleep 5; echo outlived) & kill -9 $PPID; wait";
    let plain = run_on(&[], &["--embedded", "1", "key", "--", "sh", "-c", script]);
    let Some(command) = in_namespace(&["--mount-proc"], &plain) else {
        return;
    };
    let outcome = Running::start(command).finish();
    assert_eq!((outcome.code(), outcome.stdout.as_str()), (137, ""));
}

/// `quorlock` as the first process of a container becomes the parent of all orphans.
#[test]
fn as_the_first_process_it_leaves_no_zombies() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let marks = Marks::new();
    // the second process does not belong to the command: it comes from outside, as with `docker exec`
    let script =
        "(sh -c 'sleep 0.1' &); touch ready; while [ ! -e orphan ]; do sleep 0.02; done; sleep 0.5;
        cat /proc/[0-9]*/stat > stats; exit 4";
    let plain = run_on(&fleet.urls(), &["key", "--", "sh", "-c", script]);
    let Some(mut command) = in_namespace(&["--mount-proc"], &plain) else {
        return;
    };
    command.current_dir(marks.directory());
    let running = Running::start(command);
    marks.wait_for("ready");
    let first = running.child().to_string();
    let orphan = Command::new("nsenter")
        .args(["--target", &first, "--user", "--pid", "--mount", "--"])
        .args(["sh", "-c", "(sleep 0.1 &)"])
        .status();
    assert!(orphan.unwrap().success());
    fs::write(marks.path("orphan"), "").unwrap();
    assert_eq!(running.finish().code(), 4);
    let stats = fs::read_to_string(marks.path("stats")).unwrap();
    assert!(stats.starts_with("1 ("), "{stats}");
    assert!(!stats.contains(") Z "), "{stats}");
}

/// The kernel drops a signal to the first process of a container, unless that process catches it.
#[test]
fn as_the_first_process_it_ends_by_a_signal() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let pipe = marks.path("password");
    make_pipe(&pipe);
    for (subcommand, words, signal, code) in [
        ("watch", &["key"][..], Signal::INT, 130),
        ("status", &[], Signal::TERM, 143),
        ("run", &["key", "true"], Signal::TERM, 143),
    ] {
        let mut plain = quorlock_on(subcommand, &fleet.urls(), words);
        plain.env("QUORLOCK_PASSWORD_FILE", &pipe);
        let Some(command) = in_namespace(&["--mount-proc", "--kill-child"], &plain) else {
            return;
        };
        let running = Running::start(command);
        // this returns when `quorlock` has opened the pipe to read it
        let _writer = fs::OpenOptions::new().write(true).open(&pipe).unwrap();
        kill_process(running.child(), signal).unwrap();
        assert_eq!(running.finish().code(), code, "{subcommand}");
    }
}

#[test]
fn as_the_first_process_it_keeps_ignoring_a_signal() {
    let _turn = turn::take();
    let server = Server::start(&Options::new().with_password("s3cret"));
    let marks = Marks::new();
    let pipe = marks.path("password");
    make_pipe(&pipe);
    let mut plain = run_on(&[server.address().to_string()], &["key", "true"]);
    plain.env("QUORLOCK_PASSWORD_FILE", &pipe);
    let plain = through(&["nohup"], &plain);
    let Some(command) = in_namespace(&["--mount-proc", "--kill-child"], &plain) else {
        return;
    };
    let running = Running::start(command);
    // this returns when `quorlock` has opened the pipe to read it
    let mut writer = fs::OpenOptions::new().write(true).open(&pipe).unwrap();
    kill_process(running.child(), Signal::HUP).unwrap();
    writer.write_all(b"s3cret").unwrap();
    drop(writer);
    let outcome = running.finish();
    assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
}

/// Once `run` has started the command, it passes signals on.
#[test]
fn as_the_first_process_it_passes_signals_on() {
    let _turn = turn::take();
    let marks = Marks::new();
    let script = "trap 'exit 7' TERM; touch ready; while [ -e ready ]; do sleep 0.02; done";
    let plain = run_on(&[], &["--embedded", "1", "key", "sh", "-c", script]);
    let Some(mut command) = in_namespace(&["--mount-proc", "--kill-child"], &plain) else {
        return;
    };
    command.current_dir(marks.directory());
    let running = Running::start(command);
    marks.wait_for("ready");
    kill_process(running.child(), Signal::TERM).unwrap();
    assert_eq!(running.finish().code(), 7);
}

/// A daemon may run for so long that one of its processes gets the id of the command.
#[test]
fn a_later_process_with_the_id_of_the_command_is_not_the_command() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let daemon = r#"while [ -e /proc/$1 ]; do sleep 0.02; done
        (echo $(($1 - 1)) > /proc/sys/kernel/ns_last_pid; sh -c "sleep 0.1; $2" & echo $(($! - $1)))
        while [ -e /proc/$1 ]; do sleep 0.02; done; sleep 0.2; echo done"#;
    for end in ["exit 0", "kill $$"] {
        let marks = Marks::new();
        fs::write(marks.path("daemon"), daemon).unwrap();
        let script = format!("setsid sh daemon $$ '{end}' & exit 3");
        let plain = run_on(&fleet.urls(), &["key", "--", "sh", "-c", &script]);
        let Some(mut command) = in_namespace(&["--mount-proc"], &plain) else {
            return;
        };
        command.current_dir(marks.directory());
        let outcome = Running::start(command).finish();
        let result = (outcome.code(), outcome.stdout.as_str());
        assert_eq!(result, (3, "0\ndone\n"), "{end}: {}", outcome.stderr);
    }
}

#[test]
fn a_command_that_is_stopped_is_killed_in_time_too() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let marks = Marks::new();
    let script = "echo $$ > part; mv part pid; while [ -e pid ]; do sleep 0.05; done";
    let running = run_script(&fleet, &marks, &["--ttl", "4s"], script);
    let pid = marks.pid("pid");
    kill_process(pid, Signal::STOP).unwrap();
    fleet[0].pause();
    // the lease has begun before the pause
    let lease_ends = std::time::Instant::now() + Duration::from_secs(4);
    assert!(wait_for_death(pid) < lease_ends);
    assert_eq!(running.finish().code(), 74);
}

#[test]
fn a_quorlock_that_was_stopped_for_a_moment_goes_on() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let marks = Marks::new();
    let script = "trap 'touch told' TERM; echo $$ > part; mv part pid; \
        while [ -e pid ] && [ ! -e done ]; do sleep 0.05; done; exit 7";
    let running = run_script(&fleet, &marks, &["--ttl", "6s"], script);
    marks.pid("pid");
    // the first renewal is due after 2 s, and `SIGTERM` after 4.4 s
    running.signal(Signal::STOP);
    wait_until("the extension to be late", || {
        (pttl(&fleet[0], "key") < 3_600).then_some(())
    });
    running.signal(Signal::CONT);
    wait_until("the extension", || {
        (pttl(&fleet[0], "key") > 5_000).then_some(())
    });
    fs::write(marks.path("done"), "").unwrap();
    assert_eq!(running.finish().code(), 7);
    assert!(!marks.path("told").exists());
}

/// The command ends while `quorlock` is stopped. `quorlock` continues when `wait` returns, and must end with the command's status.
fn check_late_continuation(wait: impl FnOnce(&Fleet, &Marks)) {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let marks = Marks::new();
    let script = "echo $QUORLOCK_VALID_UNTIL_MS > until; echo $$ > part; mv part pid; \
        while [ ! -e done ]; do sleep 0.02; done; exit 7";
    let running = run_script(&fleet, &marks, &["--ttl", "2s"], script);
    let pid = marks.pid("pid");
    running.signal(Signal::STOP);
    fs::write(marks.path("done"), "").unwrap();
    wait_for_death(pid);
    wait(&fleet, &marks);
    running.signal(Signal::CONT);
    let outcome = running.finish();
    assert_eq!(outcome.code(), 7, "{}", outcome.stderr);
}

#[test]
fn a_command_that_has_ended_in_time_is_no_loss() {
    check_late_continuation(|fleet, _| {
        wait_until("the end of the lease", || {
            (pttl(&fleet[0], "key") < 0).then_some(())
        });
    });
}

/// The client reports the end of validity 10 ms early. `quorlock` continues in that time.
#[test]
fn a_command_that_has_ended_in_time_is_no_loss_just_before_the_end_of_validity() {
    check_late_continuation(|_, marks| {
        let until: u64 = marks.wait_for("until").trim().parse().unwrap();
        let now = UNIX_EPOCH.elapsed().unwrap();
        thread::sleep(Duration::from_millis(until - 7).saturating_sub(now));
    });
}

/// `quorlock` and the keeper are both stopped, so nothing ends the command in time.
#[test]
fn a_command_that_has_ended_by_itself_after_the_lease_is_a_loss() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let script = "echo $$ > part; mv part pid; while [ -e pid ]; do sleep 0.02; done";
    let running = run_script(&fleet, &marks, &["--ttl", "2s"], script);
    let pid = marks.pid("pid");
    let keeper = parent(pid);
    for process in [running.pid(), keeper] {
        kill_process(process, Signal::STOP).unwrap();
        wait_for_stop(process);
    }
    wait_until("the end of the lease", || {
        (pttl(&fleet[0], "key") < 0).then_some(())
    });
    fs::remove_file(marks.path("pid")).unwrap();
    wait_for_death(pid);
    kill_process(keeper, Signal::CONT).unwrap();
    wait_for_death(keeper);
    running.signal(Signal::CONT);
    let outcome = running.finish();
    assert_eq!(outcome.code(), 74, "{}", outcome.stderr);
    let words = "ms AFTER the end of validity";
    assert!(outcome.stderr.contains(words), "{}", outcome.stderr);
}

/// `quorlock` continues between its last deadline for the keeper and the end of validity, and must not enforce that deadline.
#[test]
fn a_service_that_was_left_in_time_outlives_a_quorlock_that_was_stopped() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let script = "sh -c 'echo $$ > part; mv part pid; while [ -e pid ]; do sleep 0.05; done' > log 2>&1 & \
                  while [ ! -e go ]; do sleep 0.02; done";
    let options = ["--ttl", "6s", "--background", "leave"];
    let running = run_script(&fleet, &marks, &options, script);
    let service = marks.pid("pid");
    running.signal(Signal::STOP);
    fs::write(marks.path("go"), "").unwrap();
    // that deadline is about 360 ms before the key expires
    wait_until("the deadline", || {
        (pttl(&fleet[0], "key") < 300).then_some(())
    });
    running.signal(Signal::CONT);
    assert_eq!(running.finish().code(), 0);
    assert!(lives(service));
}

/// The parent of a process, see proc(5).
fn parent(of: Pid) -> Pid {
    let stat = fs::read_to_string(format!("/proc/{of}/stat")).unwrap();
    let (_, fields) = stat.rsplit_once(") ").unwrap();
    Pid::from_raw(fields.split(' ').nth(1).unwrap().parse().unwrap()).unwrap()
}

#[test]
fn the_command_dies_before_the_lease_ends_despite_a_long_kill_after() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let script = "trap '' TERM; echo $$ > part; mv part pid; while [ -e pid ]; do sleep 0.05; done";
    let running = run_script(&fleet, &marks, &["--ttl=4s", "--kill-after=10s"], script);
    let pid = marks.pid("pid");
    running.signal(Signal::KILL);
    wait_for_death(pid);
    assert!(pttl(&fleet[0], "key") > 0, "the lease had ended before");
}

/// The step ignores `SIGTERM`. A renewal comes before the time for `SIGKILL`, and must not postpone it.
#[test]
fn a_renewal_does_not_save_the_steps_of_a_killed_script() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let script = "trap '' TERM; touch work; while [ -e work ]; do sleep 0.05; done & kill -9 $$";
    let running = run_script(&fleet, &marks, &["--ttl=6s", "--kill-after=3s"], script);
    assert_eq!(running.finish().code(), 137);
}

/// A script that waits for one step. The step ends when the test removes its directory.
const WITH_STEP: &str =
    "touch work; while [ -e work ]; do sleep 0.05; done & echo $! > part; mv part step; wait";

/// `timeout -s KILL` and the runners of CI kill a whole group.
#[test]
fn the_keeper_ends_the_steps_if_the_group_of_quorlock_is_killed() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let mut command = run_on(&fleet.urls(), &["key", "--", "sh", "-c", WITH_STEP]);
    command.current_dir(marks.directory()).process_group(0);
    let running = Running::start(command);
    let step = marks.pid("step");
    kill_process_group(running.pid(), Signal::KILL).unwrap();
    wait_for_death(step);
}

/// `--background leave` spares only the steps of a command that has ended by itself.
#[test]
fn a_lost_lock_leaves_no_step_running() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let script = "sh -c 'trap \"\" TERM; echo $$ > part; mv part pid; while [ -e pid ]; do sleep 0.05; done' & wait";
    let running = run_script(&fleet, &marks, &["--ttl=2s", "--background=leave"], script);
    let step = marks.pid("pid");
    fleet[0].pause();
    assert_eq!(running.finish().code(), 74);
    assert!(!lives(step));
}

/// In a terminal, the steps are in the same group as a process that `quorlock` has inherited.
#[test]
fn quorlock_kills_steps_that_share_a_group_with_a_sidecar_if_the_keeper_dies() {
    let _turn = turn::take();
    let (fleet, shell) = (Fleet::start(1), Shell::start(Marks::new()));
    shell.prepare(&fleet[0], &[], &["sh", "-c", WITH_STEP]);
    shell.press("sh -c 'touch work; while [ -e work ]; do sleep 0.05; done & echo $! > sidecar; exec sh start'\n");
    let step = shell.marks().pid("step");
    kill_process(parent(parent(step)), Signal::KILL).unwrap();
    wait_for_death(step);
    kill_process(shell.marks().pid("sidecar"), Signal::KILL).unwrap();
}
