//! The command is dead before the validity ends, but runs as long as is safe.

use core::time::Duration;
use std::fs;
use std::io::Write;
use std::process::Command;
use std::thread;
use std::time::Instant;

use quorlock_tests::connection::Connection;
use quorlock_tests::proxy::Proxy;
use quorlock_tests::servers::{Fleet, Options, Server};
use quorlock_tests::turn;
use rustix::process::{Pid, Signal, kill_process};

use super::support::{
    Marks, Outcome, Running, lives, pttl, run_on, run_script, through, wait_for_death,
    wait_for_key, wait_until,
};

/// A command that ignores SIGTERM, but creates the file `told` when it gets it.
const STUBBORN: &str =
    "trap 'touch told' TERM; echo $$ > part; mv part pid; while [ -e pid ]; do sleep 0.02; done";

/// The most time that a request needs to reach a server on this machine. The client counts a lease from when it sends the
/// request, and the server from when it receives it.
const WIRE: Duration = Duration::from_millis(10);

/// A lease as the test measures it. It never ends later than the real one, and at most [`WIRE`] earlier.
struct Lease {
    started: Instant,
    valid_until: Instant,
}

/// Waits until all servers have just renewed `key`, and computes the lease from their clocks. The next renewal comes after a
/// third of the lease.
fn fresh_lease(servers: &[Server], key: &str, ttl: Duration) -> Lease {
    wait_until("a fresh extension", || {
        let mut expiries = Vec::new();
        for server in servers {
            let asked = Instant::now();
            let left = u64::try_from(pttl(server, key)).ok()?;
            expiries.push(asked + Duration::from_millis(left));
        }
        let expiry = expiries.into_iter().min()?.checked_sub(WIRE).unwrap();
        let fresh = expiry > Instant::now() + ttl * 9 / 10;
        // the default drift: 1 % and 2 ms
        let allowance = ttl / 100 + Duration::from_millis(2);
        fresh.then(|| Lease {
            started: expiry.checked_sub(ttl).unwrap(),
            valid_until: expiry.checked_sub(allowance).unwrap(),
        })
    })
}

fn start(
    fleet: &Fleet,
    marks: &Marks,
    ttl: &str,
    kill_after: &str,
    script: &str,
) -> (Running, Pid) {
    let options = ["--json", "--ttl", ttl, "--kill-after", kill_after];
    let running = run_script(fleet, marks, &options, script);
    (running, marks.pid("pid"))
}

/// With paused servers, `quorlock` would wait 2 s for the answers to its release.
fn finish_after_resume(running: Running, fleet: &Fleet) -> Outcome {
    fleet.iter().for_each(Server::resume);
    running.finish()
}

#[test]
fn dead_before_the_end_of_validity_when_all_nodes_are_stopped() {
    let _turn = turn::take();
    for (nodes, ttl, kill_after) in [
        (1, "1s", "300ms"),
        (3, "2s", "5s"),
        (5, "3s", "1s"),
        (5, "3s", "0s"),
    ] {
        let fleet = Fleet::start(nodes);
        let marks = Marks::new();
        let (running, pid) = start(&fleet, &marks, ttl, kill_after, STUBBORN);
        let length = humantime::parse_duration(ttl).unwrap();
        let lease = fresh_lease(&fleet, "key", length);
        fleet.iter().for_each(Server::pause);
        let dead = wait_for_death(pid);
        let used = dead.duration_since(lease.started);
        let left = lease.valid_until.saturating_duration_since(dead);
        println!("{nodes} nodes, ttl {ttl}, kill after {kill_after}: dead {left:?} before the end");
        assert!(
            dead < lease.valid_until,
            "{:?} too late",
            dead.duration_since(lease.valid_until)
        );
        assert!(used >= length / 2, "killed after {used:?} of {ttl}");
        assert_eq!(
            marks.path("told").exists(),
            kill_after != "0s",
            "SIGTERM first, if there is time"
        );
        let outcome = finish_after_resume(running, &fleet);
        assert_eq!(outcome.code(), 74, "{}", outcome.stderr);
        let own = outcome.event("lost")["ended_before_ms"].as_f64().unwrap();
        assert!(own > 0.0, "quorlock reports a margin of {own} ms");
    }
}

/// A container with a CPU limit stalls `quorlock` in the same way.
#[test]
fn the_report_of_a_loss_says_whether_quorlock_has_stalled() {
    let _turn = turn::take();
    turn::at_once([0, 1_000], |stall_ms| {
        let (fleet, marks) = (Fleet::start(1), Marks::new());
        let (running, pid) = start(&fleet, &marks, "4s", "0s", STUBBORN);
        fleet[0].pause();
        running.signal(Signal::STOP);
        thread::sleep(Duration::from_millis(stall_ms));
        running.signal(Signal::CONT);
        wait_for_death(pid);
        let lost = finish_after_resume(running, &fleet).event("lost");
        let is_right = match lost["stalled_ms"].as_f64() {
            // `quorlock` looks at the clock every 200 ms
            Some(said) => stall_ms > 0 && (790.0..1_500.0).contains(&said),
            None => stall_ms == 0,
        };
        assert!(is_right, "after a stall of {stall_ms} ms: {lost}");
    });
}

/// `SIGCONT` does not continue a process that a debugger holds.
#[cfg(target_os = "linux")]
#[test]
fn dead_before_the_end_of_validity_while_a_debugger_holds_the_keeper() {
    use nix::sys::{ptrace, wait::waitpid};

    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let script = format!("echo $PPID > keeper; {STUBBORN}");
    // a child from before `quorlock` leaves an orphan, which does not belong to the command
    let orphan =
        "(sleep 0.5; setsid sh -c 'echo $$ > orphan; exec sleep 60' > log 2>&1 &) & exec \"$@\"";
    let command = run_on(&fleet.urls(), &["--ttl", "3s", "key", "sh", "-c", &script]);
    let mut command = through(&["sh", "-c", orphan, "sh"], &command);
    command.current_dir(marks.directory());
    let (running, pid) = (Running::start(command), marks.pid("pid"));
    let keeper = nix::unistd::Pid::from_raw(marks.pid("keeper").as_raw_pid());
    if let Err(error) = ptrace::seize(keeper, ptrace::Options::empty()) {
        return println!("LEFT OUT: this user may not trace a process: {error}");
    }
    ptrace::interrupt(keeper).unwrap();
    waitpid(keeper, None).unwrap();
    // the keeper reads no orders, so these signals fill its socket
    for _ in 0..500 {
        running.signal(Signal::WINCH);
        thread::sleep(Duration::from_millis(8));
    }
    assert!(lives(pid), "the lock is still renewed");
    let lease = fresh_lease(&fleet, "key", Duration::from_secs(3));
    fleet[0].pause();
    thread::sleep(lease.valid_until.saturating_duration_since(Instant::now()));
    let has_outlived = lives(pid);
    ptrace::detach(keeper, None).unwrap();
    assert!(!has_outlived);
    assert_eq!(finish_after_resume(running, &fleet).code(), 74);
    let orphan = marks.pid("orphan");
    assert!(lives(orphan));
    kill_process(orphan, Signal::KILL).unwrap();
}

/// Each step starts the next one in a new session, and ends. The keeper can't wait for them, so they stay as zombies.
#[cfg(target_os = "linux")]
#[test]
fn a_chain_of_short_steps_is_dead_in_time_while_a_debugger_holds_the_keeper() {
    use nix::sys::{ptrace, wait::waitpid};

    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    // the chain must outlast the lease even on a fast machine, but must end if the test is killed
    let step = "echo > alive; [ $1 -lt 100000 ] || exit; setsid sh step $(($1 + 1)) &";
    std::fs::write(marks.path("step"), step).unwrap();
    let script = "sh step 0; echo $PPID > part; mv part pid";
    let (running, keeper) = start(&fleet, &marks, "4s", "0s", script);
    let keeper = nix::unistd::Pid::from_raw(keeper.as_raw_pid());
    if let Err(error) = ptrace::seize(keeper, ptrace::Options::empty()) {
        return println!("LEFT OUT: this user may not trace a process: {error}");
    }
    let lease = fresh_lease(&fleet, "key", Duration::from_secs(4));
    ptrace::interrupt(keeper).unwrap();
    waitpid(keeper, None).unwrap();
    fleet[0].pause();
    thread::sleep(lease.valid_until.saturating_duration_since(Instant::now()));
    std::fs::remove_file(marks.path("alive")).unwrap();
    thread::sleep(Duration::from_millis(200));
    let has_outlived = marks.path("alive").exists();
    ptrace::detach(keeper, None).unwrap();
    assert!(!has_outlived);
    assert_eq!(finish_after_resume(running, &fleet).code(), 74);
}

/// Each step waits for the next one. If `quorlock` killed one step at a time, the last one would outlive the lease by seconds.
#[cfg(target_os = "linux")]
#[test]
fn nested_steps_die_together_while_a_debugger_holds_the_keeper() {
    use nix::sys::{ptrace, wait::waitpid};

    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let script = "echo $PPID > keeper; \
        nest() { [ $1 = 0 ] && exec sh last; nest $(($1 - 1)) & wait; }; nest 150";
    fs::write(marks.path("last"), STUBBORN).unwrap();
    let (running, last) = start(&fleet, &marks, "2s", "0s", script);
    let keeper = nix::unistd::Pid::from_raw(marks.pid("keeper").as_raw_pid());
    if let Err(error) = ptrace::seize(keeper, ptrace::Options::empty()) {
        return println!("LEFT OUT: this user may not trace a process: {error}");
    }
    ptrace::interrupt(keeper).unwrap();
    waitpid(keeper, None).unwrap();
    fleet[0].pause();
    let paused = Instant::now();
    let took = wait_for_death(last).duration_since(paused);
    ptrace::detach(keeper, None).unwrap();
    assert!(took < Duration::from_secs(3), "{took:?}");
    assert_eq!(finish_after_resume(running, &fleet).code(), 74);
}

/// Killing many processes takes time. A single process would get `SIGKILL` 150 ms before the end.
#[test]
fn a_command_with_many_processes_is_killed_earlier() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let script = format!("for it in $(seq 800); do sleep 30 & done; {STUBBORN}");
    let (running, pid) = start(&fleet, &marks, "3s", "0s", &script);
    let lease = fresh_lease(&fleet, "key", Duration::from_secs(3));
    fleet[0].pause();
    let dead = wait_for_death(pid);
    let left = lease.valid_until.saturating_duration_since(dead);
    assert!(left > Duration::from_millis(200), "{left:?}");
    assert_eq!(finish_after_resume(running, &fleet).code(), 74);
}

#[test]
fn a_command_that_cannot_be_killed_is_reported_once() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let may_not_kill = ["setpriv", "--bounding-set", "-kill"];
    let other_user = ["setpriv", "--reuid", "65534"];
    let mut trial = Command::new(other_user[0]);
    trial.args(&other_user[1..]).arg("true");
    if !through(&may_not_kill, &trial)
        .status()
        .is_ok_and(|it| it.success())
    {
        return println!("LEFT OUT: this test needs root and setpriv");
    }
    let script = format!(
        "echo $$ > part; mv part pid; exec {} sleep 3",
        other_user.join(" ")
    );
    let command = run_on(
        &fleet.urls(),
        &["--json", "--ttl", "1s", "key", "sh", "-c", &script],
    );
    let mut command = through(&may_not_kill, &command);
    command.current_dir(marks.directory());
    let running = Running::start(command);
    let pid = marks.pid("pid");
    fleet[0].pause();
    let outcome = running.finish();
    assert_eq!(outcome.code(), 74, "{}", outcome.stderr);
    assert_eq!(outcome.event("unkillable")["pid"], pid.as_raw_pid());
    assert_eq!(outcome.stderr.matches("unkillable").count(), 1);
}

#[test]
fn asked_to_end_as_late_as_is_safe() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let marks = Marks::new();
    // `--kill-after` is longer than the available time, so SIGTERM comes a fifth of the lease before SIGKILL
    let script = "trap ': > told; exit 0' TERM; echo $$ > part; mv part pid; \
        while [ -e pid ]; do sleep 0.02; done";
    let (running, pid) = start(&fleet, &marks, "3s", "60s", script);
    let lease = fresh_lease(&fleet, "key", Duration::from_secs(3));
    fleet.iter().for_each(Server::pause);
    let dead = wait_for_death(pid);
    assert!(marks.path("told").exists(), "killed without SIGTERM");
    let used = dead.duration_since(lease.started);
    println!("ended after {used:?} of 3 s");
    assert!(
        used >= Duration::from_millis(2_100),
        "after {used:?} of 3 s"
    );
    assert!(dead < lease.valid_until);
    // the command ended with status 0, but only because the lock was nearly lost
    assert_eq!(running.finish().code(), 74);
}

#[test]
fn an_outage_of_a_third_of_the_lease_goes_unnoticed() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let marks = Marks::new();
    let script = "trap 'touch told' TERM; echo $$ > part; mv part pid; \
        while [ -e pid ] && [ ! -e done ]; do sleep 0.02; done; exit 5";
    // the default values
    let (running, _) = start(&fleet, &marks, "10s", "5s", script);
    let lease = fresh_lease(&fleet, "key", Duration::from_secs(10));
    // the worst case: the outage begins just before the next renewal
    let outage = lease.started + Duration::from_millis(3_200);
    thread::sleep(outage.saturating_duration_since(Instant::now()));
    fleet.iter().for_each(Server::pause);
    thread::sleep(Duration::from_secs(3));
    fleet.iter().for_each(Server::resume);
    let next = fresh_lease(&fleet, "key", Duration::from_secs(10));
    assert!(
        next.started > lease.started + Duration::from_secs(3),
        "extended after the outage"
    );
    fs::write(marks.path("done"), "").unwrap();
    let outcome = running.finish();
    assert!(!marks.path("told").exists(), "{}", outcome.stderr);
    assert_eq!(outcome.code(), 5, "{}", outcome.stderr);
    assert_eq!(
        outcome.event("released")["verdict"],
        "verified",
        "{}",
        outcome.stderr
    );
}

/// `SIGTERM` is due 3.7 s after the start of this lease. The keeper must learn of the renewal before that.
#[test]
fn a_renewal_just_before_the_deadline_saves_the_command() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let marks = Marks::new();
    let script = "echo $$ > part; mv part pid; sleep 4; exit 5";
    let (running, _) = start(&fleet, &marks, "5s", "5s", script);
    let lease = fresh_lease(&fleet, "key", Duration::from_secs(5));
    fleet[0].pause();
    let back = lease.started + Duration::from_millis(3_600);
    thread::sleep(back.saturating_duration_since(Instant::now()));
    fleet[0].resume();
    let outcome = running.finish();
    assert_eq!(outcome.code(), 5, "{}", outcome.stderr);
}

/// After `SIGTERM`, `quorlock` looks for a renewal very often. That must not hold up signals.
#[test]
fn signals_reach_a_command_while_its_lease_ends() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let marks = Marks::new();
    let script = format!("trap 'echo >> got' USR1; {STUBBORN}");
    let (running, _) = start(&fleet, &marks, "5s", "5s", &script);
    fleet[0].pause();
    marks.wait_for("told");
    // `SIGKILL` comes a second after `SIGTERM`
    for count in 1..=5 {
        running.signal(Signal::USR1);
        let has_got = || marks.wait_for("got").len() == count;
        wait_until("the signal", || has_got().then_some(()));
    }
    assert_eq!(running.finish().code(), 74);
}

#[test]
fn a_minority_that_stops_is_no_loss() {
    let _turn = turn::take();
    let fleet = Fleet::start(5);
    let marks = Marks::new();
    let script = "echo $$ > part; mv part pid; sleep 3; exit 6";
    let (running, _) = start(&fleet, &marks, "1s", "300ms", script);
    wait_for_key(&fleet, "key");
    fleet[1].pause();
    fleet[4].pause();
    let outcome = running.finish();
    assert_eq!(outcome.code(), 6, "{}", outcome.stderr);
    let released = outcome.event("released");
    assert_eq!(released["verdict"], "verified", "{}", outcome.stderr);
    let words: Vec<_> = released["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|node| &node["verdict"])
        .collect();
    assert_eq!(
        words,
        ["released", "unknown", "released", "released", "unknown"]
    );
    assert!(
        released["extensions"].as_u64().unwrap() >= 3,
        "{}",
        outcome.stderr
    );
    // the keys on the stopped servers have expired, and the late commands must not leave a key without a lease
    fleet.iter().for_each(Server::resume);
    wait_until("no key left", || {
        fleet
            .iter()
            .all(|server| quorlock_tests::connection::keys(server).is_empty())
            .then_some(())
    });
}

#[test]
fn overtaken_ends_the_command_at_once() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let marks = Marks::new();
    let script = "trap 'exit 0' TERM; echo $$ > part; mv part pid; \
        while [ -e pid ]; do sleep 0.02; done";
    let (running, _) = start(&fleet, &marks, "3s", "1s", script);
    for server in fleet.iter() {
        Connection::to(server).call(&["SET", "key", "thief", "PX", "60000"]);
    }
    let outcome = running.finish();
    assert_eq!(outcome.code(), 74, "{}", outcome.stderr);
    let lost = outcome.event("lost");
    assert_eq!(lost["cause"], "another owner has it");
    // the first renewal notices it, after a third of the lease
    let before = lost["ended_before_ms"].as_f64().unwrap();
    assert!(before > 1_500.0, "dead only {before} ms before the end");
    for server in fleet.iter() {
        let kept = Connection::to(server).call(&["GET", "key"]);
        assert_eq!(kept.value(), quorlock_resp::Value::Bulk(b"thief"));
    }
}

/// The keeper is already ending the step when a renewal finds the other owner. The step is dead before the lease ends.
#[test]
fn another_owner_is_reported_while_the_steps_of_a_killed_script_end() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let script = "trap '' TERM; touch work; while [ -e work ]; do sleep 0.02; done & \
        echo $$ > part; mv part pid; wait";
    let (running, pid) = start(&fleet, &marks, "3s", "2s", script);
    Connection::to(&fleet[0]).order(&["SET", "key", "thief"]);
    kill_process(pid, Signal::KILL).unwrap();
    let outcome = running.finish();
    assert_eq!(outcome.code(), 74, "{}", outcome.stderr);
    assert_eq!(outcome.event("lost")["cause"], "another owner has it");
}

#[test]
fn a_stderr_that_nobody_reads_keeps_no_command_alive() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let marks = Marks::new();
    let (_unread, mut full) = std::io::pipe().unwrap();
    // the capacity of a pipe on Linux, see pipe(7)
    full.write_all(&vec![b'.'; 64 * 1024]).unwrap();
    let options = ["-vvv", "--ttl", "2s", "key", "--", "sh", "-c", STUBBORN];
    let mut command = run_on(&fleet.urls(), &options);
    command.current_dir(marks.directory()).stderr(full);
    let mut quorlock = command.spawn().unwrap();
    let pid = marks.pid("pid");
    let lease = fresh_lease(&fleet, "key", Duration::from_secs(2));
    fleet[0].pause();
    let dead = wait_for_death(pid);
    println!(
        "dead {:?} after the lease began",
        dead.duration_since(lease.started)
    );
    assert!(dead < lease.valid_until);
    assert_eq!(quorlock.wait().unwrap().code(), Some(74));
}

/// This uses the default settings: a lease of 10 s, and a quarantine until the servers are 11 s old.
#[test]
fn a_job_outlives_a_restart_with_data_and_a_silent_connection() {
    let _turn = turn::take();
    let options = Options::new()
        .with_line("appendonly yes")
        .with_line("appendfsync always");
    let server = || Server::start_aged(&options, Duration::from_secs(15));
    let (restarted, silent) = (server(), server());
    let proxy = Proxy::start(silent.address());
    let start = |url: String| {
        let mut command = run_on(&[url], &["job", "--", "sleep", "16"]);
        command.env_remove("QUORLOCK_RESTART_CHECK");
        command.env_remove("QUORLOCK_MAX_TTL");
        Running::start(command)
    };
    let jobs = [start(restarted.url()), start(proxy.url())];
    // shortly before the first renewal
    thread::sleep(Duration::from_secs(3));
    proxy.forget();
    restarted.kill();
    thread::sleep(Duration::from_secs(3));
    restarted.restart();
    for job in jobs {
        let outcome = job.finish();
        assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
        assert!(outcome.took > Duration::from_secs(16), "{:?}", outcome.took);
    }
}

/// The server answers a second connection at once, with an error. If the holder gave up its first one, it would get no other.
#[test]
fn a_holder_keeps_its_connection_to_a_paused_server_without_room_for_another() {
    let _turn = turn::take();
    let (fleet, marks) = (Fleet::start(1), Marks::new());
    let running = run_script(&fleet, &marks, &["--ttl", "6s"], "touch held; sleep 7");
    marks.wait_for("held");
    let mut admin = Connection::to(&fleet[0]);
    admin.order(&["CONFIG", "SET", "maxclients", "1"]);
    // the first renewal comes after 1.5 to 2 s
    admin.order(&["CLIENT", "PAUSE", "3500"]);
    let outcome = running.finish();
    assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
}
