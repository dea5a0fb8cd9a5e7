//! Starts `quorlock`, and checks what it and its command do.

use core::time::Duration;
use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::Instant;

use quorlock_tests::connection::{Connection, keys};
use quorlock_tests::servers::{Fleet, Server};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::Value;
use tempfile::TempDir;

/// Longer than anything in these tests takes on a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_mins(1);

/// The `quorlock` under test, without the variables of our environment that it would read.
pub(crate) fn quorlock() -> Command {
    program(Path::new(env!("CARGO_BIN_EXE_quorlock")))
}

/// Another build of `quorlock`, with the same environment.
pub(crate) fn program(path: &Path) -> Command {
    let mut command = Command::new(path);
    let names = std::env::vars_os().map(|(name, _)| name);
    for name in names.filter(|name| name.as_encoded_bytes().starts_with(b"QUORLOCK_")) {
        command.env_remove(name);
    }
    command
        .env_remove("RUST_LOG")
        // the servers have just started
        .env("QUORLOCK_RESTART_CHECK", "off")
        .env("QUORLOCK_MAX_TTL", "1h")
        .stdin(Stdio::null());
    command
}

/// Starts `inner` through another program, such as `env`. `words` are that program and its arguments.
pub(crate) fn through(words: &[&str], inner: &Command) -> Command {
    let mut command = program(Path::new(words[0]));
    command
        .args(&words[1..])
        .arg(inner.get_program())
        .args(inner.get_args());
    let variables = inner.get_envs();
    command.envs(variables.filter_map(|(name, value)| Some((name, value?))));
    command
}

/// `quorlock run` with these nodes.
pub(crate) fn run_on(urls: &[String], arguments: &[&str]) -> Command {
    quorlock_on("run", urls, arguments)
}

/// Starts `quorlock run` for the lock `key`. The command is a shell that runs `script` in the directory of the marks.
pub(crate) fn run_script(fleet: &Fleet, marks: &Marks, options: &[&str], script: &str) -> Running {
    let command = ["key", "--", "sh", "-c", script];
    let mut command = run_on(&fleet.urls(), &[options, &command].concat());
    command.current_dir(marks.directory());
    Running::start(command)
}

/// This subcommand of `quorlock` with these nodes.
pub(crate) fn quorlock_on(subcommand: &str, urls: &[String], arguments: &[&str]) -> Command {
    let mut command = quorlock();
    command.arg(subcommand);
    for url in urls {
        command.args(["--node", url]);
    }
    command.args(arguments);
    command
}

/// A running `quorlock`. It writes its output to files, because a process that outlives it would keep a pipe open.
pub(crate) struct Running {
    process: Child,
    started: Instant,
    directory: TempDir,
}

/// The result of a `quorlock` that has ended.
pub(crate) struct Outcome {
    pub(crate) status: ExitStatus,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    pub(crate) took: Duration,
}

impl Running {
    pub(crate) fn start(mut command: Command) -> Self {
        let directory = TempDir::new().unwrap();
        let out = |name| File::create(directory.path().join(name)).unwrap();
        command.stdout(out("stdout")).stderr(out("stderr"));
        let started = Instant::now();
        Self {
            process: command.spawn().unwrap(),
            started,
            directory,
        }
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_child(&self.process)
    }

    /// The only child of the process: the keeper of `quorlock`, or the process that `unshare` has started.
    pub(crate) fn child(&self) -> Pid {
        let child = fs::read_to_string(format!("/proc/{0}/task/{0}/children", self.pid())).unwrap();
        Pid::from_raw(child.trim().parse().unwrap()).unwrap()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    /// Waits for the end of `quorlock`.
    pub(crate) fn finish(mut self) -> Outcome {
        let status = wait_until("the end of quorlock", || self.process.try_wait().unwrap());
        let took = self.started.elapsed();
        let read = |name| fs::read_to_string(self.directory.path().join(name)).unwrap();
        Outcome {
            status,
            stdout: read("stdout"),
            stderr: read("stderr"),
            took,
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // if it is still running, the test has failed; this also ends its command
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Outcome {
    /// The exit status, as a shell shows it.
    pub(crate) fn code(&self) -> i32 {
        let by_signal = self.status.signal().map(|signal| 128 + signal);
        self.status.code().or(by_signal).unwrap()
    }

    /// The JSON objects on stderr, in order.
    pub(crate) fn objects(&self) -> Vec<Value> {
        objects_in(&self.stderr)
    }

    /// The JSON objects on stdout, in order.
    pub(crate) fn answers(&self) -> Vec<Value> {
        objects_in(&self.stdout)
    }

    /// The first JSON object of this event.
    pub(crate) fn event(&self, name: &str) -> Value {
        let found = self
            .objects()
            .into_iter()
            .find(|object| object["event"] == name);
        found.unwrap_or_else(|| panic!("no {name} in: {}", self.stderr))
    }
}

fn objects_in(text: &str) -> Vec<Value> {
    let objects = text.lines().filter(|line| line.starts_with('{'));
    objects
        .map(|line| serde_json::from_str(line).unwrap())
        .inspect(assert_documented)
        .collect()
}

/// Checks that the guide to the command names each field of the JSON output, and each word that a script may compare.
fn assert_documented(value: &Value) {
    let guide = include_str!("../../../../core/docs/command.md");
    let (_, section) = guide.split_once("## JSON").unwrap();
    for (field, value) in value.as_object().into_iter().flatten() {
        let is_word = ["event", "outcome", "state", "verdict"].contains(&field.as_str());
        let word = value.as_str().filter(|_| is_word);
        for name in word.into_iter().chain([field.as_str()]) {
            let is_named = section.contains(&format!("`{name}`"));
            assert!(is_named, "the section on JSON in command.md lacks `{name}`");
        }
        assert_documented(value);
    }
    let items = value.as_array().into_iter().flatten();
    items.for_each(assert_documented);
}

/// Starts the command and waits for its end.
pub(crate) fn outcome(command: Command) -> Outcome {
    Running::start(command).finish()
}

/// Calls `ask` every millisecond until it returns a value. Panics after [`PATIENCE`].
pub(crate) fn wait_until<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(Instant::now() < deadline, "waited {PATIENCE:?} for {what}");
        thread::sleep(Duration::from_millis(1));
    }
}

/// A directory in which a command creates files as marks. Commands that loop end when their mark is gone, so none survives a
/// test that fails.
pub(crate) struct Marks(TempDir);

impl Marks {
    pub(crate) fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// The directory in which `quorlock` should run its command.
    pub(crate) fn directory(&self) -> &Path {
        self.0.path()
    }

    /// Waits until the command has created the file `name`, and reads it. The command writes `name.part` first and renames
    /// it, so that the file is always complete.
    pub(crate) fn wait_for(&self, name: &str) -> String {
        wait_until(name, || fs::read_to_string(self.path(name)).ok())
    }

    /// The process id in the file `name`.
    pub(crate) fn pid(&self, name: &str) -> Pid {
        let text = self.wait_for(name);
        Pid::from_raw(text.trim().parse().unwrap()).unwrap()
    }
}

/// Compiles C code to a library for `LD_PRELOAD`.
pub(crate) fn preload(marks: &Marks, code: &str) -> PathBuf {
    let (source, library) = (marks.path("preload.c"), marks.path("preload.so"));
    fs::write(&source, code).unwrap();
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-o"]);
    compiler.args([&library, &source]).arg("-ldl");
    assert!(compiler.status().unwrap().success());
    library
}

/// A `quorlock run` in the directory of `marks`, with this C code as a [`preload`].
pub(crate) fn run_preloaded(fleet: &Fleet, marks: &Marks, code: &str, words: &[&str]) -> Command {
    let mut command = run_on(&fleet.urls(), words);
    command.env("LD_PRELOAD", preload(marks, code));
    command.current_dir(marks.directory());
    command
}

/// The state of a process as a letter, see proc(5). `X` if there is no such process.
pub(crate) fn state(pid: Pid) -> char {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let fields = stat.rsplit_once(") ").map(|(_, fields)| fields);
    fields
        .and_then(|fields| fields.chars().next())
        .unwrap_or('X')
}

/// Waits until every thread of a process has stopped. Before that, the kernel does not count the process as stopped: it neither
/// tells the parent, nor continues the job when its shell ends.
pub(crate) fn wait_for_stop(pid: Pid) {
    wait_until("a process to stop", || {
        let threads = fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten();
        let mut ids =
            threads.filter_map(|it| Pid::from_raw(it.file_name().to_str()?.parse().ok()?));
        (state(pid) == 'T' && ids.all(|id| state(id) == 'T')).then_some(())
    });
}

/// Whether a process is alive. A zombie is not.
pub(crate) fn lives(pid: Pid) -> bool {
    !matches!(state(pid), 'Z' | 'X') && test_kill_process(pid).is_ok()
}

/// Waits until the process is dead, and returns when that was, exact to a millisecond.
pub(crate) fn wait_for_death(pid: Pid) -> Instant {
    wait_until("a process to die", || (!lives(pid)).then(Instant::now))
}

/// How many milliseconds `key` still has on a server. Negative if the server does not have it.
pub(crate) fn pttl(server: &Server, key: &str) -> i64 {
    let reply = Connection::to(server).call(&["PTTL", key]);
    let quorlock_resp::Value::Integer(left) = reply.value() else {
        panic!("PTTL answered {:?}", reply.value())
    };
    left
}

/// Waits until all servers have the key. A node that connects after the grant gets it only with a renewal.
pub(crate) fn wait_for_key(servers: &[Server], key: &str) {
    let has_key = |server| pttl(server, key) > 0;
    wait_until("the lock on all nodes", || {
        servers.iter().all(has_key).then_some(())
    });
}

/// Panics if a server has any key.
pub(crate) fn assert_empty(servers: &[Server]) {
    for server in servers {
        assert_eq!(keys(server), [""; 0], "on {}", server.address());
    }
}

/// How many of the servers the text names. A request fails after two of three servers have refused, so it may be fewer than
/// all.
pub(crate) fn named(servers: &[Server], said: &str) -> usize {
    let names = servers.iter().map(|server| server.address().to_string());
    names.filter(|name| said.contains(name)).count()
}

/// Gives `key` an owner for a minute. No client renews or releases it.
pub(crate) fn hold_key(server: &Server) {
    let owner = format!("{:032x}-{:011}", 1_u128 << 100, 7);
    Connection::to(server).order(&["SET", "key", &owner, "PX", "60000"]);
}
