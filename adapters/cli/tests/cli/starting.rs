//! Signals and pauses at the moment when `quorlock` or the keeper starts a process.

use std::process::Command;

use quorlock_tests::connection::Connection;
use quorlock_tests::servers::Fleet;
use quorlock_tests::turn;
use serde_json::json;

use super::support::{
    Marks, Running, assert_empty, hold_key, outcome, run_preloaded, wait_for_key,
};
use super::terminal::Shell;

/// A `quorlock run` that runs the C statements `instead` when the process `parent` starts a child other than the witness.
/// They must call `SPAWN`, or set `result` to an error.
fn disturbed(fleet: &Fleet, marks: &Marks, parent: &str, instead: &str, words: &[&str]) -> Command {
    let source = format!(
        r#"
        #define _GNU_SOURCE
        #include <dlfcn.h>
        #include <errno.h>
        #include <signal.h>
        #include <string.h>
        #include <unistd.h>
        #define SPAWN result = real(pid, file, actions, attributes, words, variables)

        int posix_spawnp(void *pid, void *file, void *actions, void *attributes, char **words, void *variables) {{
            __typeof__(posix_spawnp) *real = dlsym(RTLD_NEXT, "posix_spawnp");
            int result;
            if (strcmp(program_invocation_short_name, "{parent}") || !strcmp(words[0], "lock-witness")) {{
                SPAWN;
            }} else {{
                {instead}
            }}
            return result;
        }}"#
    );
    run_preloaded(fleet, marks, &source, words)
}

/// A terminal with the script `start`, which runs [`disturbed`]. Its node runs as long as the fleet is kept.
fn terminal(parent: &str, instead: &str, words: &[&str]) -> (Fleet, Shell) {
    let (fleet, shell) = (Fleet::start(1), Shell::start(Marks::new()));
    shell.write_script(&disturbed(&fleet, shell.marks(), parent, instead, words));
    (fleet, shell)
}

/// `posix_spawn` waits for the child as `vfork` does, and a process can't stop during that wait.
#[test]
fn ctrl_z_at_the_start_of_the_keeper_suspends_the_job() {
    let _turn = turn::take();
    let instead = "if (!vfork()) { kill(0, SIGTSTP); _exit(0); } SPAWN;";
    let (_fleet, shell) = terminal("quorlock", instead, &["key", "sh", "-c", "exit 7"]);
    shell.press("sh start\nfg; echo $? > part; mv part status\n");
    assert_eq!(shell.marks().wait_for("status"), "7\n");
}

/// systemd signals all processes of a service that it stops.
#[test]
fn a_signal_to_a_keeper_that_has_just_started_does_not_kill_it() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let instead = "SPAWN; kill(*(pid_t *)pid, SIGTERM);";
    let words = ["key", "sh", "-c", "exit 7"];
    let outcome = outcome(disturbed(&fleet, &marks, "quorlock", instead, &words));
    assert_eq!(outcome.code(), 7, "{}", outcome.stderr);
}

#[test]
fn a_command_whose_keeper_dies_before_the_start_is_not_called_killed() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let instead = "raise(SIGKILL); SPAWN;";
    let words = ["key", "true"];
    let outcome = outcome(disturbed(&fleet, &marks, "lock-keeper", instead, &words));
    assert_eq!(outcome.code(), 137, "{}", outcome.stderr);
    assert!(outcome.stderr.contains("not started"), "{}", outcome.stderr);
}

/// Only arguments that are too long are a fault of the command.
#[test]
fn the_status_tells_why_the_keeper_can_not_start_a_process() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    for (error, code, text) in [
        ("EAGAIN", 71, "the command was not started"),
        ("E2BIG", 126, "true: Argument list too long"),
    ] {
        let (instead, words) = (format!("result = {error};"), ["key", "true"]);
        let outcome = outcome(disturbed(&fleet, &marks, "lock-keeper", &instead, &words));
        assert_eq!(outcome.code(), code, "{}", outcome.stderr);
        assert!(outcome.stderr.contains(text), "{}", outcome.stderr);
        assert_empty(&fleet);
    }
}

#[test]
fn the_command_has_the_signal_mask_of_quorlock() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let source = "#include <signal.h>
        #include <stdlib.h>
        __attribute__((constructor)) static void block(void) {
            sigset_t set;
            sigemptyset(&set);
            sigaddset(&set, SIGUSR1);
            sigaddset(&set, SIGTSTP);
            sigaddset(&set, 40);
            sigprocmask(SIG_SETMASK, &set, 0);
            unsetenv(\"LD_PRELOAD\");
        }";
    let words = ["key", "grep", "SigBlk", "/proc/self/status"];
    let command = run_preloaded(&fleet, &marks, source, &words);
    assert_eq!(outcome(command).stdout, "SigBlk:\t0000008000080200\n");
}

#[test]
fn ctrl_c_just_before_the_start_of_the_command_is_not_lost() {
    let _turn = turn::take();
    let instead = "kill(-getpgid(getppid()), SIGINT); SPAWN;";
    let (_fleet, shell) = terminal("lock-keeper", instead, &["key", "sleep", "3"]);
    shell.press("sh start\necho $? > part; mv part status\n");
    assert_eq!(shell.marks().wait_for("status"), "130\n");
}

#[test]
fn a_signal_to_all_processes_just_before_the_start_of_the_command_is_not_lost() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let instead = "kill(getpid(), SIGTERM); kill(getppid(), SIGTERM); SPAWN;";
    let words = ["key", "sleep", "3"];
    let outcome = outcome(disturbed(&fleet, &marks, "lock-keeper", instead, &words));
    assert_eq!(outcome.code(), 143, "{}", outcome.stderr);
}

/// The keeper hangs like this if its new child is stopped before its `exec`, and only `quorlock` is continued.
#[test]
fn a_signal_ends_quorlock_while_the_keeper_hangs_before_the_start() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let instead = "kill(getppid(), SIGTERM); sleep(20); SPAWN;";
    let words = ["key", "true"];
    let outcome = outcome(disturbed(&fleet, &marks, "lock-keeper", instead, &words));
    assert_eq!(outcome.code(), 143, "{}", outcome.stderr);
    assert!(outcome.took.as_secs() < 10, "{:?}", outcome.took);
    assert_empty(&fleet);
}

/// The first order has the arguments. These do not fit into the socket, so `quorlock` must wait until the keeper reads.
#[test]
fn a_keeper_that_is_stopped_while_it_reads_a_long_command_is_continued() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let source = r#"
        #define _GNU_SOURCE
        #include <errno.h>
        #include <signal.h>
        #include <string.h>
        #include <sys/socket.h>
        #include <sys/stat.h>

        ssize_t recv(int file, void *bytes, size_t length, int flags) {
            static int calls;
            ssize_t result = recvfrom(file, bytes, length, flags, 0, 0);
            if (!strcmp(program_invocation_short_name, "lock-keeper") && !calls++) {
                mkdir("stopped", 0700);
                raise(SIGSTOP);
            }
            return result;
        }"#;
    let long = "x".repeat(100_000);
    let words = ["key", "sh", "-c", "exit 7", &long, &long];
    let command = run_preloaded(&fleet, &marks, source, &words);
    let outcome = outcome(command);
    assert_eq!(outcome.code(), 7, "{}", outcome.stderr);
    assert!(marks.path("stopped").exists());
}

/// Otherwise the job would count as done, although it has not run.
#[test]
fn a_missing_program_is_a_failure_even_if_the_starter_cannot_report_it() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let source = r#"
        #define _GNU_SOURCE
        #include <errno.h>
        #include <string.h>
        #include <sys/socket.h>

        ssize_t send(int file, const void *bytes, size_t length, int flags) {
            if (strcmp(program_invocation_short_name, "lock-starter") || !length) return sendto(file, bytes, length, flags, 0, 0);
            errno = ENOBUFS;
            return -1;
        }"#;
    let command = run_preloaded(
        &fleet,
        &marks,
        source,
        &["--at-least", "1m", "key", "/missing"],
    );
    let outcome = outcome(command);
    assert_eq!(outcome.code(), 127, "{}", outcome.stderr);
    assert!(
        !outcome.stderr.contains("/missing"),
        "the hook did not block the report"
    );
    assert_empty(&fleet);
}

/// Ctrl-Z stops `quorlock` and the new child before its `exec`, and the keeper waits for that child. After `fg`, the child
/// runs before the keeper does.
#[test]
fn the_command_does_not_start_after_the_lease() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let instead =
        "kill(getppid(), SIGSTOP); sleep(1); SPAWN; usleep(300000); kill(getppid(), SIGCONT);";
    let words = ["--ttl", "1s", "key", "touch", "ran"];
    let outcome = outcome(disturbed(&fleet, &marks, "lock-keeper", instead, &words));
    assert_eq!(outcome.code(), 74, "{}", outcome.stderr);
    assert!(!marks.path("ran").exists(), "{}", outcome.stderr);
    let text = "lost `key`: it could not be renewed in time; the command was not started";
    assert!(outcome.stderr.contains(text), "{}", outcome.stderr);
}

/// The keeper hangs after it has said that it is ready. It reads the order to start only after its deadline.
#[test]
fn a_command_whose_start_comes_too_late_is_not_called_dead() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let source = r#"
        #define _GNU_SOURCE
        #include <string.h>
        #include <sys/socket.h>
        #include <unistd.h>

        ssize_t send(int to, const void *bytes, size_t length, int flags) {
            ssize_t sent = sendto(to, bytes, length, flags, 0, 0);
            if (memmem(bytes, length, "\"Ready\"", 7)) sleep(1);
            return sent;
        }"#;
    let words = ["--ttl", "1s", "key", "touch", "ran"];
    let outcome = outcome(run_preloaded(&fleet, &marks, source, &words));
    assert_eq!(outcome.code(), 74, "{}", outcome.stderr);
    assert!(!marks.path("ran").exists(), "{}", outcome.stderr);
    let text = "the start took too long for the lease; the command was not started";
    assert!(outcome.stderr.contains(text), "{}", outcome.stderr);
}

/// A new child is in the process group of the keeper until it sets its own. If `quorlock` kills it at that moment, the keeper must
/// survive to report the end.
#[test]
fn a_keeper_that_starts_the_command_too_late_is_not_killed_with_its_child() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let instead = "pid_t quorlock = getppid(); kill(quorlock, SIGSTOP); sleep(1);
        if (!vfork()) { kill(quorlock, SIGCONT); sleep(10); _exit(0); } SPAWN;";
    let words = ["--ttl", "1s", "key", "touch", "ran"];
    let outcome = outcome(disturbed(&fleet, &marks, "lock-keeper", instead, &words));
    assert_eq!(outcome.code(), 74, "{}", outcome.stderr);
    assert!(!marks.path("ran").exists(), "{}", outcome.stderr);
}

/// The first renewal finds the other owner after 3.3 s. A command that ignores `SIGTERM` would then have 5 s to clean up.
#[test]
fn a_command_that_was_not_started_gets_no_time_to_clean_up() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let instead = "sleep(5); signal(SIGTERM, SIG_IGN); SPAWN;";
    let words = ["--json", "key", "touch", "ran"];
    let running = Running::start(disturbed(&fleet, &marks, "lock-keeper", instead, &words));
    wait_for_key(&fleet, "key");
    Connection::to(&fleet[0]).call(&["SET", "key", "thief", "PX", "60000"]);
    let outcome = running.finish();
    assert_eq!(outcome.code(), 74, "{}", outcome.stderr);
    assert!(!marks.path("ran").exists(), "{}", outcome.stderr);
    assert_eq!(outcome.event("lost")["cause"], "another owner has it");
    let held = outcome.event("released")["held_ms"].as_f64().unwrap();
    assert!(held < 8_000.0, "{}", outcome.stderr);
}

/// The main thread of `quorlock` is slow. It finds the loss and the keeper's answer in the same turn of its event loop.
#[test]
fn the_command_does_not_start_after_a_known_loss() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let source = r#"
        #define _GNU_SOURCE
        #include <string.h>
        #include <sys/epoll.h>
        #include <sys/socket.h>
        #include <unistd.h>

        static __thread int has_sent_start;

        ssize_t send(int to, const void *bytes, size_t length, int flags) {
            ssize_t sent = sendto(to, bytes, length, flags, 0, 0);
            has_sent_start |= memmem(bytes, length, "\"Start\"", 7) != 0;
            /* the next order comes too late to keep the command from starting */
            if (memmem(bytes, length, "\"Go\"", 4)) usleep(300000);
            return sent;
        }

        int epoll_wait(int poll, struct epoll_event *events, int most, int timeout) {
            /* the first renewal comes after at most 2 s */
            if (has_sent_start) sleep(3);
            has_sent_start = 0;
            return epoll_pwait(poll, events, most, timeout, 0);
        }"#;
    let words = ["--json", "--ttl", "6s", "key", "echo", "ran"];
    let command = run_preloaded(&fleet, &marks, source, &words);
    let running = Running::start(command);
    wait_for_key(&fleet, "key");
    Connection::to(&fleet[0]).call(&["SET", "key", "other"]);
    let outcome = running.finish();
    let ended = (outcome.code(), outcome.stdout.as_str());
    assert_eq!(ended, (74, ""), "{}", outcome.stderr);
    assert_eq!(outcome.event("lost")["cause"], "another owner has it");
}

/// `quorlock` is stopped while it reports the grant, before the keeper knows the command.
#[test]
fn the_command_does_not_start_if_the_lease_ends_right_after_the_grant() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let source = r#"
        #define _GNU_SOURCE
        #include <signal.h>
        #include <string.h>
        #include <sys/syscall.h>
        #include <unistd.h>

        ssize_t write(int file, const void *bytes, size_t length) {
            if (file == 2 && memmem(bytes, length, "acquired", 8)) {
                if (!fork()) { sleep(1); kill(getppid(), SIGCONT); _exit(0); }
                raise(SIGSTOP);
            }
            return syscall(SYS_write, file, bytes, length);
        }"#;
    let words = ["--json", "--ttl", "1s", "key", "touch", "ran"];
    let command = run_preloaded(&fleet, &marks, source, &words);
    let outcome = outcome(command);
    assert_eq!(outcome.code(), 74, "{}", outcome.stderr);
    assert!(!marks.path("ran").exists(), "{}", outcome.stderr);
    let lost = json!({"event": "lost", "key": "key", "cause": "it could not be renewed in time"});
    assert_eq!(outcome.event("lost"), lost);
}

#[test]
fn the_command_does_not_start_while_the_job_is_suspended() {
    let _turn = turn::take();
    let instead = "kill(-getpgid(getppid()), SIGTSTP); usleep(50000); SPAWN;";
    let (_fleet, shell) = terminal(
        "lock-keeper",
        instead,
        &["key", "sh", "-c", "echo command >> order"],
    );
    shell.press("sh start\nsleep 1; echo fg >> order; fg; mv order done\n");
    assert_eq!(shell.marks().wait_for("done"), "fg\ncommand\n");
}

/// The source of a library that makes the kernel answer one system call with this `action`; see seccomp(2). It affects the
/// `process` with this name, and all that it starts.
fn filter_of(process: &str, call: &str, action: &str) -> String {
    let source = r#"
        #define _GNU_SOURCE
        #include <errno.h>
        #include <linux/filter.h>
        #include <linux/seccomp.h>
        #include <stdlib.h>
        #include <string.h>
        #include <sys/prctl.h>
        #include <sys/syscall.h>

        __attribute__((constructor)) static void filter(void) {
            struct sock_filter steps[] = {
                BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0),
                BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, CALL, 0, 1),
                BPF_STMT(BPF_RET | BPF_K, ACTION),
                BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
            };
            struct sock_fprog program = {4, steps};
            if (strcmp(program_invocation_short_name, "NAME")) return;
            if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program)) abort();
        }"#;
    source
        .replace("NAME", process)
        .replace("CALL", call)
        .replace("ACTION", action)
}

/// Status 137 would look like a kill for lack of memory.
#[test]
fn a_keeper_that_lacks_a_system_call_is_a_failure_of_the_system() {
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let source = filter_of(
        "lock-keeper",
        "SYS_timerfd_create",
        "SECCOMP_RET_ERRNO | EPERM",
    );
    // the keeper fails before or after the grant of a free lock, and always during the wait for a held one
    for _ in 0..2 {
        let ran = outcome(run_preloaded(&fleet, &marks, &source, &["key", "echo"]));
        assert_eq!((ran.code(), &*ran.stdout), (71, ""), "{}", ran.stderr);
        assert!(ran.stderr.contains("not permitted"), "{}", ran.stderr);
        hold_key(&fleet[0]);
    }
}

/// Status 126 would blame the command.
#[test]
fn a_keeper_that_cannot_pass_on_the_input_is_a_failure_of_the_system() {
    let action = "SECCOMP_RET_ERRNO | ETOOMANYREFS";
    let source = filter_of("lock-keeper", "SYS_sendmsg", action);
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let ran = outcome(run_preloaded(&fleet, &marks, &source, &["key", "echo"]));
    assert_eq!((ran.code(), &*ran.stdout), (71, ""), "{}", ran.stderr);
    assert!(ran.stderr.contains("Too many references"), "{}", ran.stderr);
    assert_empty(&fleet);
}

/// With status 0, a job would count as done.
#[test]
fn a_keeper_that_cannot_wait_for_the_command_reports_no_success() {
    let source = filter_of("lock-keeper", "SYS_wait4", "SECCOMP_RET_ERRNO | EPERM");
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let ran = outcome(run_preloaded(&fleet, &marks, &source, &["key", "false"]));
    assert!([71, 137].contains(&ran.code()), "{}", ran.stderr);
}

/// Otherwise `quorlock` and the keeper would wait for each other, and the lock would stay held.
#[test]
fn a_message_that_the_system_refuses_does_not_hang_the_start() {
    let source = r"
        #define _GNU_SOURCE
        #include <errno.h>
        #include <string.h>
        #include <sys/socket.h>

        ssize_t send(int socket, const void *bytes, size_t length, int flags) {
            static int failed;
            if (memmem(bytes, length, WORD, strlen(WORD)) && failed++ < TIMES) return errno = ENOBUFS, -1;
            return sendto(socket, bytes, length, flags, 0, 0);
        }";
    // the keeper gives up after its second try
    for (word, times, result) in [
        ("Go", "1", (0, "ran\n")),
        ("Ready", "1", (0, "ran\n")),
        ("Ready", "2", (137, "")),
    ] {
        let (fleet, marks) = (Fleet::start(1), Marks::new());
        let source = source.replace("TIMES", times);
        let source = source.replace("WORD", &format!(r#""\"{word}\"""#));
        let ran = outcome(run_preloaded(
            &fleet,
            &marks,
            &source,
            &["key", "echo", "ran"],
        ));
        assert_eq!((ran.code(), &*ran.stdout), result, "{}", ran.stderr);
        assert_empty(&fleet);
    }
}

/// As systemd does with `SystemCallFilter=~@resources`.
#[test]
fn the_command_runs_although_a_filter_kills_each_process_that_sets_a_priority() {
    let source = filter_of("quorlock", "SYS_setpriority", "SECCOMP_RET_KILL_PROCESS");
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let command = run_preloaded(&fleet, &marks, &source, &["key", "echo", "ran"]);
    let ran = outcome(command);
    assert_eq!((ran.code(), &*ran.stdout), (0, "ran\n"), "{}", ran.stderr);
}
