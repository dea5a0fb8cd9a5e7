//! In a terminal, `quorlock` and its command are one job of the shell.

use core::time::Duration;
use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Instant;

use quorlock_tests::connection::Connection;
use quorlock_tests::servers::{Fleet, Server};
use quorlock_tests::turn;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use super::support::{
    Marks, hold_key, lives, pttl, run_on, state, wait_for_death, wait_for_stop, wait_until,
};

/// An interactive shell in its own terminal.
pub(crate) struct Shell {
    process: Child,
    keyboard: File,
    screen: Arc<Mutex<Vec<u8>>>,
    marks: Marks,
}

impl Shell {
    pub(crate) fn start(marks: Marks) -> Self {
        let (keyboard, path) = open_terminal();
        let open = || {
            let terminal = OpenOptions::new().read(true).write(true).open(&path);
            Stdio::from(terminal.unwrap())
        };
        let process = Command::new("setsid")
            .args(["--ctty", "sh", "-i"])
            .env_remove("ENV")
            .env("PS1", "$ ")
            .current_dir(marks.directory())
            .stdin(open())
            .stdout(open())
            .stderr(open())
            .spawn()
            .unwrap();
        let screen = Arc::<Mutex<Vec<u8>>>::default();
        let mut output = keyboard.try_clone().unwrap();
        let shown = Arc::clone(&screen);
        thread::spawn(move || {
            let mut bytes = [0; 4096];
            // reading fails when the last process has left the terminal
            while let Ok(length @ 1..) = output.read(&mut bytes) {
                shown.lock().unwrap().extend_from_slice(&bytes[..length]);
            }
        });
        Self {
            process,
            keyboard,
            screen,
            marks,
        }
    }

    pub(crate) fn marks(&self) -> &Marks {
        &self.marks
    }

    pub(crate) fn press(&self, keys: &str) {
        (&self.keyboard).write_all(keys.as_bytes()).unwrap();
    }

    pub(crate) fn screen(&self) -> String {
        String::from_utf8_lossy(&self.screen.lock().unwrap()).into_owned()
    }

    /// Writes the script `start`, which runs `quorlock run` for the lock `key`.
    pub(crate) fn prepare(&self, server: &Server, options: &[&str], command: &[&str]) {
        let arguments = [options, &["key", "--"], command].concat();
        self.write_script(&run_on(&[server.url()], &arguments));
    }

    /// Writes the script `start`, which runs this `quorlock`.
    pub(crate) fn write_script(&self, quorlock: &Command) {
        let quote =
            |word: &std::ffi::OsStr| format!("'{}'", word.to_str().unwrap().replace('\'', r"'\''"));
        let mut script = vec!["echo $$ > part; mv part quorlock".to_owned()];
        script.extend(quorlock.get_envs().map(|(name, value)| {
            let name = name.to_str().unwrap();
            value.map_or_else(
                || format!("unset {name}"),
                |value| format!("export {name}={}", quote(value)),
            )
        }));
        let words = [quorlock.get_program()]
            .into_iter()
            .chain(quorlock.get_args());
        let words: Vec<String> = words.map(quote).collect();
        script.push(format!("exec {}", words.join(" ")));
        fs::write(self.marks.path("start"), script.join("\n")).unwrap();
    }

    /// Runs `start` with `script` as the command. The script must create the file `ready`.
    fn run(&self, server: &Server, options: &[&str], script: &str) -> Pid {
        self.prepare(server, options, &["sh", "-c", script]);
        self.press("sh start\n");
        self.marks.wait_for("ready");
        self.marks.pid("quorlock")
    }
}

impl Drop for Shell {
    /// The shell leads the session. When it ends, the kernel hangs up the terminal, and that ends the jobs.
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Opens a pseudo-terminal. The foreground job reads what the test writes to it.
fn open_terminal() -> (File, PathBuf) {
    let keyboard = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    grantpt(&keyboard).unwrap();
    unlockpt(&keyboard).unwrap();
    let path = ptsname(&keyboard, Vec::new()).unwrap();
    (
        keyboard.into(),
        PathBuf::from(std::ffi::OsStr::from_bytes(path.as_bytes())),
    )
}

#[test]
fn the_command_reads_from_the_terminal() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    // like a prompt for a password, if the standard input is a pipe
    for (start, read) in [
        ("sh start\n", "read word"),
        ("echo data | sh start\n", "read word </dev/tty"),
    ] {
        let shell = Shell::start(Marks::new());
        let script = format!("touch ready; {read}; echo \"got $word\" > part; mv part word");
        shell.prepare(&fleet[0], &[], &["sh", "-c", &script]);
        shell.press(start);
        shell.marks().wait_for("ready");
        shell.press("hello\n");
        assert_eq!(shell.marks().wait_for("word"), "got hello\n");
        // `quorlock` releases the lock
        wait_for_death(shell.marks().pid("quorlock"));
        assert_eq!(pttl(&fleet[0], "key"), -2);
    }
}

/// As in a sandbox with an empty /dev. Outside the terminal's job, the command would be stopped, and would keep the lock.
#[test]
fn the_command_reads_from_the_terminal_without_dev_tty() {
    let start = |command| {
        let script = format!("mount -t tmpfs none /dev && {command}");
        format!("unshare --user --map-root-user --mount sh -c '{script}'\n")
    };
    let tried = Command::new("sh").args(["-c", &start("true")]).output();
    if !tried.is_ok_and(|it| it.status.success()) {
        println!("LEFT OUT: namespaces are not allowed here");
        return;
    }
    let _turn = turn::take();
    let (fleet, shell) = (Fleet::start(1), Shell::start(Marks::new()));
    let script = "touch ready; read word; echo \"got $word\" > part; mv part word";
    shell.prepare(&fleet[0], &[], &["sh", "-c", script]);
    shell.press(&start("sh start"));
    shell.marks().wait_for("ready");
    shell.press("hello\n");
    assert_eq!(shell.marks().wait_for("word"), "got hello\n");
    wait_for_death(shell.marks().pid("quorlock"));
}

/// A prompt for a password turns the echo off. An interactive shell also takes the terminal away from the script that has started it.
#[test]
fn the_terminal_is_restored_unless_the_command_ends_by_itself() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    for (options, rest, has_echo) in [
        ("-c", "sleep 30", true),
        ("-ic", "sleep 30; :", true),
        ("-c", "kill -KILL $$", true),
        ("-c", "exit 1", false),
    ] {
        let shell = Shell::start(Marks::new());
        let script = format!("stty -echo; touch ready; {rest}");
        let at_once = ["--ttl", "2s", "--kill-after", "0"];
        shell.prepare(&fleet[0], &at_once, &["sh", options, &script]);
        shell.press("sh -c 'sh start > output; read line; stty -a > part; mv part modes'\n");
        shell.marks().wait_for("ready");
        if rest.starts_with("sleep") {
            Connection::to(&fleet[0]).call(&["DEL", "key"]);
        }
        shell.press("a line\n");
        let modes = shell.marks().wait_for("modes");
        assert_eq!(
            modes.split_whitespace().any(|mode| mode == "echo"),
            has_echo,
            "{rest}"
        );
    }
}

/// Writes down the signals that it gets, until the file `ready` is gone.
const TRAPS: &str = "for name in HUP INT QUIT TERM USR1; do trap \"echo $name >> got\" $name; done
    touch got ready; while [ -e ready ]; do sleep 0.02; done; exit 7";

#[test]
fn each_signal_comes_once() {
    check_signals("sh start\n", &[]);
}

/// If the witness got the first signal too, it would report that the job has got the second one.
#[test]
fn a_repeated_signal_is_passed_on_each_time() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let shell = Shell::start(Marks::new());
    let quorlock = shell.run(&fleet[0], &[], TRAPS);
    for count in 1..=3 {
        kill_process(quorlock, Signal::TERM).unwrap();
        wait_until("the signal", || {
            (shell.marks().wait_for("got") == "TERM\n".repeat(count)).then_some(())
        });
    }
    std::fs::remove_file(shell.marks().path("ready")).unwrap();
    wait_for_death(quorlock);
}

/// A step that notes each `SIGTERM` in the file `got`, and runs until the file `ready` is gone.
const NOTES_TERM: &str =
    "trap 'echo TERM >> got' TERM; touch got ready; while [ -e ready ]; do sleep 0.01; done";

/// The keeper sends `SIGTERM` to the steps of a script that was killed. The witness must not take that for a signal to the job.
#[test]
fn a_signal_is_passed_on_after_the_keeper_has_sent_its_own() {
    let _turn = turn::take();
    let (fleet, shell) = (Fleet::start(1), Shell::start(Marks::new()));
    fs::write(shell.marks().path("step"), NOTES_TERM).unwrap();
    // the witness needs some time to start
    let script = "sh step & until [ -e ready ]; do sleep 0.01; done; sleep 0.3; kill -9 $$";
    let quorlock = shell.run(&fleet[0], &["--kill-after", "1m"], script);
    let has_got = |signals| (shell.marks().wait_for("got") == signals).then_some(());
    wait_until("the first signal", || has_got("TERM\n"));
    kill_process(quorlock, Signal::TERM).unwrap();
    wait_until("the second signal", || has_got("TERM\nTERM\n"));
    fs::remove_file(shell.marks().path("ready")).unwrap();
    wait_for_death(quorlock);
}

/// `kill %1` signals the whole job. The keeper may see the end of the script before `quorlock` has told it of the signal.
#[test]
fn a_step_gets_the_signal_for_its_job_once() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let shell = Shell::start(Marks::new());
    fs::write(shell.marks().path("step"), NOTES_TERM).unwrap();
    // the script dies only after the first signal has arrived, so that the two do not merge
    let script = "echo $$ > pid; trap : TERM; sh step & until [ -s got ]; do sleep 0.01; done
        trap - TERM; kill $$";
    let quorlock = shell.run(&fleet[0], &[], script);
    let script = shell.marks().pid("pid");
    kill_process(quorlock, Signal::STOP).unwrap();
    kill_process_group(quorlock, Signal::TERM).unwrap();
    wait_for_death(script);
    kill_process(quorlock, Signal::CONT).unwrap();
    // a second signal would arrive some milliseconds later
    thread::sleep(Duration::from_millis(300));
    assert_eq!(shell.marks().wait_for("got"), "TERM\n");
    fs::remove_file(shell.marks().path("ready")).unwrap();
    wait_for_death(quorlock);
}

/// `timeout` leaves the job too. With `exec`, `quorlock` leads the session, as with `ssh -t`.
#[test]
fn each_signal_reaches_a_command_that_has_left_the_job() {
    check_signals("sh start\n", &["setsid"]);
    check_signals("set +m; exec sh start\n", &["setsid"]);
}

/// Types `start`, and runs a script through `wrapper`.
fn check_signals(start: &str, wrapper: &[&str]) {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let shell = Shell::start(Marks::new());
    shell.prepare(&fleet[0], &[], &[wrapper, &["sh", "-c", TRAPS]].concat());
    shell.press(start);
    shell.marks().wait_for("ready");
    let quorlock = shell.marks().pid("quorlock");
    // the shell gives each job its own process group
    let sent: [(&str, &dyn Fn()); 7] = [
        ("INT", &|| shell.press("\x03")),
        ("QUIT", &|| shell.press("\x1c")),
        ("TERM", &|| kill_process(quorlock, Signal::TERM).unwrap()),
        ("INT", &|| kill_process(quorlock, Signal::INT).unwrap()),
        ("HUP", &|| {
            kill_process_group(quorlock, Signal::HUP).unwrap();
        }),
        ("USR1", &|| kill_process(quorlock, Signal::USR1).unwrap()),
        ("TERM", &|| {
            kill_process_group(quorlock, Signal::TERM).unwrap();
        }),
    ];
    let mut expected = String::new();
    for (name, send) in sent {
        send();
        expected += name;
        expected += "\n";
        let got = || fs::read_to_string(shell.marks().path("got")).unwrap();
        wait_until(name, || (got().len() >= expected.len()).then_some(()));
        // a second signal would arrive some milliseconds later
        thread::sleep(Duration::from_millis(100));
        assert_eq!(got(), expected);
    }
}

#[test]
fn ignored_signals_stay_ignored() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let shell = Shell::start(Marks::new());
    let script = "touch ready; while [ -e ready ]; do sleep 0.02; done; exit 7";
    shell.prepare(&fleet[0], &[], &["sh", "-c", script]);
    shell.press("(trap '' INT; sh start; echo $? > part; mv part status)\n");
    shell.marks().wait_for("ready");
    shell.press("\x03");
    let quorlock = shell.marks().pid("quorlock");
    kill_process(quorlock, Signal::INT).unwrap();
    thread::sleep(Duration::from_millis(100));
    fs::remove_file(shell.marks().path("ready")).unwrap();
    assert_eq!(
        shell.marks().wait_for("status"),
        "7\n",
        "{}",
        shell.screen()
    );
}

/// Waits without starting a process: a shell that is suspended while it starts one does not count as stopped.
const WAITS: &str = "echo $$ > part; mv part pid; mkfifo go; touch ready; read line < go; exit 7";

#[test]
fn a_job_that_is_suspended_for_a_moment_goes_on() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let shell = Shell::start(Marks::new());
    let quorlock = shell.run(&fleet[0], &["--ttl", "20s"], WAITS);
    let command = shell.marks().pid("pid");
    shell.press("\x1a");
    for pid in [quorlock, command] {
        wait_for_stop(pid);
    }
    shell.press("fg; echo $? > part; mv part status\n");
    for pid in [quorlock, command] {
        wait_until("the job to go on", || (state(pid) != 'T').then_some(()));
    }
    fs::write(shell.marks().path("go"), "\n").unwrap();
    assert_eq!(
        shell.marks().wait_for("status"),
        "7\n",
        "{}",
        shell.screen()
    );
}

#[test]
fn ctrl_c_comes_once_after_a_job_was_suspended() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let shell = Shell::start(Marks::new());
    let script = "trap 'echo INT >> got' INT; mkfifo go; exec 3<> go; touch got; echo $$ > pid
        : > ready; while [ -e ready ]; do read line <&3; done";
    let quorlock = shell.run(&fleet[0], &["--ttl", "20s"], script);
    // if a signal arrives just before `read` blocks, the shell does not run its trap until `read` returns
    let command = shell.marks().pid("pid");
    wait_until("the read", || (state(command) == 'S').then_some(()));
    shell.press("\x1a");
    wait_for_stop(quorlock);
    shell.press("fg\n");
    wait_until("the job to go on", || {
        (state(quorlock) != 'T').then_some(())
    });
    for count in 1..=5 {
        wait_until("the read", || (state(command) == 'S').then_some(()));
        shell.press("\x03");
        let got = || {
            fs::read_to_string(shell.marks().path("got"))
                .unwrap()
                .lines()
                .count()
        };
        wait_until("the signal", || (got() >= count).then_some(()));
        // a second signal would arrive some milliseconds later
        thread::sleep(Duration::from_millis(100));
        assert_eq!(got(), count);
    }
}

#[test]
fn a_job_that_is_suspended_for_too_long_is_ended_before_the_lease() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let shell = Shell::start(Marks::new());
    let quorlock = shell.run(&fleet[0], &["--ttl", "4s"], WAITS);
    let command = shell.marks().pid("pid");
    shell.press("\x1a");
    wait_for_stop(quorlock);
    assert!(lives(command));
    // the lease is not renewed now
    let left = u64::try_from(pttl(&fleet[0], "key")).unwrap();
    let lease_ends = Instant::now() + Duration::from_millis(left);
    let dead = wait_for_death(command);
    assert!(dead < lease_ends, "the command was dead too late");
    // `quorlock` continues by itself to report the loss
    wait_for_death(quorlock);
    wait_until("the terminal to show why", || {
        let screen = shell.screen();
        screen
            .contains("the job was suspended for too long")
            .then_some(())
    });
}

/// If the inner shell ran again, it would take the terminal. The outer shell exits when it can't read from the terminal.
#[test]
fn a_suspended_interactive_shell_is_killed_without_running_again() {
    let _turn = turn::take();
    let (fleet, shell) = (Fleet::start(1), Shell::start(Marks::new()));
    let script = "kill -STOP $$; touch late; sleep 30; :";
    shell.prepare(&fleet[0], &["--ttl", "2s"], &["sh", "-ic", script]);
    shell.press("sh start\n");
    wait_for_death(shell.marks().pid("quorlock"));
    let screen = shell.screen();
    assert!(!shell.marks().path("late").exists(), "{screen}");
    // a read that began earlier still gets the first line, so only the second one shows that the shell has its terminal
    shell.press("true\ntouch alive\n");
    shell.marks().wait_for("alive");
}

/// With `tostop`, a terminal stops a job that writes to it from the background. A stopped `quorlock` would not renew its lock.
#[test]
fn a_message_from_the_background_does_not_stop_the_job() {
    let _turn = turn::take();
    let (fleet, shell) = (Fleet::start(1), Shell::start(Marks::new()));
    shell.prepare(&fleet[0], &[], &["touch", "done"]);
    shell.press("stty tostop; sh start &\n");
    wait_until("the message", || shell.screen().find("released"));
    assert!(shell.marks().path("done").exists());
}

/// The command has ended, so only its background process can be stopped.
#[test]
fn a_suspension_is_reported_after_the_end_of_the_command_too() {
    let _turn = turn::take();
    let (fleet, shell) = (Fleet::start(1), Shell::start(Marks::new()));
    shell.run(&fleet[0], &["--ttl", "2s"], "sleep 40 & touch ready");
    let shows = |text| move |screen: &String| screen.contains(text);
    wait_until("the end of the command", || {
        Some(shell.screen()).filter(shows("still running"))
    });
    shell.press("\x1a");
    let screen = wait_until("the loss", || {
        Some(shell.screen()).filter(shows("the command was dead"))
    });
    assert!(screen.contains("suspended for too long"), "{screen}");
}

/// Ctrl-Z has also stopped the witness, and nothing but the keeper continues it.
#[test]
fn a_signal_is_passed_on_after_only_the_command_was_continued() {
    let _turn = turn::take();
    let (fleet, shell) = (Fleet::start(1), Shell::start(Marks::new()));
    let quorlock = shell.run(&fleet[0], &["--ttl", "20s"], WAITS);
    let command = shell.marks().pid("pid");
    shell.press("\x1a");
    for pid in [quorlock, command] {
        wait_for_stop(pid);
    }
    // the keeper may still be about to stop `quorlock` itself
    thread::sleep(Duration::from_millis(100));
    kill_process(command, Signal::CONT).unwrap();
    wait_until("quorlock to go on", || {
        (state(quorlock) != 'T').then_some(())
    });
    kill_process(quorlock, Signal::TERM).unwrap();
    wait_for_death(command);
}

/// As in `ssh -t host quorlock run ..`.
#[test]
fn a_job_that_no_shell_could_continue_is_not_suspended() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let shell = Shell::start(Marks::new());
    let script = "touch ready; while [ -e ready ]; do sleep 0.02; done; touch done";
    shell.prepare(&fleet[0], &[], &["sh", "-c", script]);
    // `quorlock` replaces the shell
    shell.press("exec sh start\n");
    shell.marks().wait_for("ready");
    shell.press("\x1a");
    fs::remove_file(shell.marks().path("ready")).unwrap();
    shell.marks().wait_for("done");
}

/// As with `ssh -t`. If the signal killed the keeper too, the step would go on without the lock.
#[test]
fn the_keeper_survives_the_end_of_a_job_that_leads_its_session() {
    let _turn = turn::take();
    let (fleet, shell) = (Fleet::start(1), Shell::start(Marks::new()));
    let script = "setsid sh -c 'echo $$ > part; mv part step; exec sleep 100'; true";
    shell.prepare(&fleet[0], &[], &["sh", "-c", script]);
    shell.press("set +m; exec sh start\n");
    let step = shell.marks().pid("step");
    kill_process_group(shell.marks().pid("quorlock"), Signal::KILL).unwrap();
    wait_for_death(step);
}

/// Without a terminal, or without a shell, `quorlock` does not stop with the command. It goes on to renew the lock.
#[test]
fn an_outage_is_not_blamed_on_a_stopped_command() {
    let _turn = turn::take();
    for start in ["setsid -w sh start\n", "exec sh start\n"] {
        let (fleet, shell) = (Fleet::start(1), Shell::start(Marks::new()));
        let script = "echo $$ > part; mv part pid; kill -STOP $$";
        shell.prepare(&fleet[0], &["--ttl", "1s"], &["sh", "-c", script]);
        shell.press(start);
        let command = shell.marks().pid("pid");
        wait_for_stop(command);
        fleet[0].pause();
        let screen = wait_until("the loss", || {
            Some(shell.screen()).filter(|it| it.contains("the command was dead"))
        });
        assert!(screen.contains("could not be renewed in time"), "{screen}");
        fleet[0].resume();
        wait_for_death(shell.marks().pid("quorlock"));
    }
}

/// If the job leads its session, no shell continues the command. Otherwise `quorlock` stops too, and needs `SIGCONT` itself.
#[test]
fn a_stopped_command_gets_sigterm_before_it_goes_on() {
    let _turn = turn::take();
    for (start, stops_too) in [("set +m; exec sh start\n", false), ("sh start\n", true)] {
        let (fleet, shell) = (Fleet::start(1), Shell::start(Marks::new()));
        let script = "trap exit TERM; echo $$ > part; mv part pid; kill -STOP $$; echo > late";
        shell.prepare(&fleet[0], &[], &["sh", "-c", script]);
        shell.press(start);
        let (command, quorlock) = (shell.marks().pid("pid"), shell.marks().pid("quorlock"));
        let stopped = if stops_too { quorlock } else { command };
        wait_for_stop(stopped);
        kill_process(quorlock, Signal::TERM).unwrap();
        if stops_too {
            kill_process(quorlock, Signal::CONT).unwrap();
        }
        wait_for_death(quorlock);
        assert!(!shell.marks().path("late").exists(), "{start}");
    }
}

/// The kernel hangs up a stopped job that no shell can continue.
#[test]
fn a_suspended_waiter_ends_with_its_shell() {
    let _turn = turn::take();
    let (fleet, shell) = (Fleet::start(1), Shell::start(Marks::new()));
    hold_key(&fleet[0]);
    shell.prepare(&fleet[0], &[], &["true"]);
    shell.press("sh start\n");
    let quorlock = shell.marks().pid("quorlock");
    // time to start all helpers
    thread::sleep(Duration::from_millis(500));
    shell.press("\x1a");
    wait_for_stop(quorlock);
    drop(shell);
    wait_for_death(quorlock);
}

/// The command has left the job, so Ctrl-Z stops only `quorlock`. Without the mark, the next host would run the job again.
#[test]
fn a_suspended_quorlock_marks_a_job_that_has_ended() {
    let _turn = turn::take();
    let (fleet, shell) = (Fleet::start(1), Shell::start(Marks::new()));
    let script =
        "exec setsid sh -c 'touch ready; while [ -e ready ]; do sleep 0.01; done; echo done'";
    shell.prepare(&fleet[0], &["--every", "1h"], &["sh", "-c", script]);
    // `cat` is a child of `quorlock`, as with `> >(tee log)` in bash; if it stayed stopped, the kernel would hang it up
    shell.press("mkfifo out; sh -c 'cat out > log & exec sh start > out'\n");
    shell.marks().wait_for("ready");
    let quorlock = shell.marks().pid("quorlock");
    shell.press("\x1a");
    wait_for_stop(quorlock);
    fs::remove_file(shell.marks().path("ready")).unwrap();
    wait_for_death(quorlock);
    assert!(pttl(&fleet[0], "key") > 60_000);
    wait_until("the output", || {
        (shell.marks().wait_for("log") == "done\n").then_some(())
    });
}

/// The helpers are started as `/proc/self/exe`, so `top` and `pgrep` would call them `exe`.
#[test]
fn the_helpers_have_the_names_that_the_docs_give() {
    let _turn = turn::take();
    let (fleet, shell) = (Fleet::start(1), Shell::start(Marks::new()));
    // the command does not wait for the start of the witness
    let script = r#"children=$(grep -ls "^PPid:.$PPID$" /proc/[0-9]*/status)
        for try in $(seq 100); do grep -qs ^Name:.exe $children || break; sleep 0.05; done
        grep -h ^Name: /proc/$PPID/status $children | cut -f 2 | sort > part; mv part names"#;
    shell.prepare(&fleet[0], &[], &["sh", "-c", script]);
    shell.press("sh start\n");
    let names = shell.marks().wait_for("names");
    assert_eq!(names, "lock-keeper\nlock-witness\nsh\n");
}

/// The keeper has stopped `quorlock` together with the command.
#[test]
fn the_lock_is_released_if_a_stopped_command_is_killed() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let shell = Shell::start(Marks::new());
    let script = "echo $$ > part; mv part ready; kill -STOP $$";
    let quorlock = shell.run(&fleet[0], &[], script);
    wait_for_stop(quorlock);
    kill_process(shell.marks().pid("ready"), Signal::KILL).unwrap();
    wait_for_death(quorlock);
    assert_eq!(pttl(&fleet[0], "key"), -2);
}

#[test]
fn a_signal_reaches_steps_inside_and_outside_the_job() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let shell = Shell::start(Marks::new());
    let outside = "trap 'exit 0' TERM; touch ready; while [ -e ready ]; do sleep 0.02; done";
    let script = format!("sleep 100 & exec setsid sh -c \"{outside}\"");
    let quorlock = shell.run(&fleet[0], &[], &script);
    kill_process(quorlock, Signal::TERM).unwrap();
    wait_for_death(quorlock);
}
