//! Starts and controls real servers, Redis or Valkey, on free ports.
//!
//! Every server has its own directory with its configuration, log, data and Unix socket. It is killed when the [`Server`] is
//! dropped, and by the kernel if this process ends in another way.

mod groups;
mod makes;
mod options;

use core::net::{Ipv4Addr, SocketAddr};
use core::time::Duration;
use std::fs;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Sender};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::Instant;

use quorlock_core::server::script;
use quorlock_core::{RestartCheck, Ttl};
use quorlock_resp::Value;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tempfile::TempDir;

use crate::connection::Connection;
use crate::deployment::{self, ARMED_KEY};
use crate::ports;
use crate::repository::target;
use crate::skew::Skew;
use crate::turn::restart_check;

pub use groups::{Cluster, Fleet, PRIMARIES, Sentinels, home_of, node_id, slot_of};
pub use makes::{Make, Protocol, run_on};
pub use options::Options;

/// A server needs 10 to 40 ms to start on a quiet machine. This limit is for a very busy one.
const START_LIMIT: Duration = Duration::from_secs(20);

/// If the port of a server is taken, it gets another one up to this many times.
const PORT_TRIES: usize = 10;

/// A `redis-server` process, which may be paused or killed.
///
/// All methods take `&self`, so that several threads can share the server.
#[derive(Debug)]
pub struct Server {
    directory: TempDir,
    options: Options,
    port: u16,
    process: Mutex<Child>,
    /// The clock that it shows, if it is not the machine's.
    clock: Option<Skew>,
}

/// Why a server did not start.
#[derive(Debug)]
enum Failure {
    /// Its process ended, in most cases because its port was taken.
    Exited,
    /// It did not answer within [`START_LIMIT`].
    Silent,
}

impl Server {
    /// Starts a server and waits until it answers. Clients with the settings of [`deployment`] let it vote at once.
    ///
    /// Panics with the server's log if it does not start.
    #[must_use]
    pub fn start(options: &Options) -> Self {
        Self::start_trusted(options, restart_check(), deployment::MAX_TTL)
    }

    /// A server whose host seems to be gone. It neither accepts nor refuses a connection, because its queue of new connections is
    /// full.
    #[must_use]
    pub fn start_vanished() -> Self {
        let server = Self::start(&Options::new().with_line("tcp-backlog 1"));
        server.pause();
        while TcpStream::connect_timeout(&server.address(), Duration::from_millis(200)).is_ok() {}
        server
    }

    /// As [`start`](Self::start), but clients with a restart check do not let it vote at first.
    #[must_use]
    pub fn start_young(options: &Options) -> Self {
        let directory = tempfile::Builder::new()
            .prefix("quorlock-server-")
            .tempdir()
            .expect("a temporary directory for a server");
        fs::create_dir(data_of(directory.path())).expect("a directory for the data of a server");
        for _ in 0..PORT_TRIES {
            let port = ports::free();
            write_configuration(directory.path(), port, options);
            match launch(directory.path(), options) {
                Ok(child) => {
                    return Self {
                        directory,
                        options: options.clone(),
                        port,
                        process: Mutex::new(child),
                        clock: None,
                    };
                }
                Err(Failure::Exited) => {}
                Err(Failure::Silent) => panic!(
                    "no answer in {START_LIMIT:?}:\n{}",
                    log_of(directory.path())
                ),
            }
        }
        panic!(
            "redis-server ended at once on {PORT_TRIES} ports; its log:\n{}",
            log_of(directory.path())
        );
    }

    /// Pauses the process (SIGSTOP), and returns when it has stopped. The kernel still accepts connections and bytes for it. Does
    /// nothing if the process has ended.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
        // `kill` may return before the process has stopped. NOWAIT leaves the exit status for `kill`.
        let stopped = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        let _ = waitid(WaitId::Pid(self.rustix_pid()), stopped);
    }

    /// Resumes a paused process (SIGCONT).
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Stops the process as a service manager does (SIGTERM), and waits for its end. A primary first lets its replicas catch up.
    pub fn stop(&self) {
        self.signal(Signal::TERM);
        let _ = self.process().wait();
    }

    /// Kills the process (SIGKILL) and waits for its end. It loses everything in its memory.
    pub fn kill(&self) {
        end(&mut self.process());
    }

    /// Kills the process if it is alive, and starts a new one on the same port and in the same directory. It loads saved data:
    /// none, unless the [`Options`] switched persistence on or the test used `SAVE`.
    pub fn restart(&self) {
        let mut process = self.process();
        end(&mut process);
        // The port must stay the same, because clients know it. Only an unrelated process could have taken it.
        match launch(self.directory.path(), &self.options) {
            Ok(child) => *process = child,
            Err(failure) => {
                panic!(
                    "restart on port {}: {failure:?}; the log:\n{}",
                    self.port,
                    self.log()
                );
            }
        }
    }

    /// As [`restart`](Self::restart), but without saved data.
    pub fn restart_empty(&self) {
        self.kill();
        fs::remove_dir_all(self.data()).expect("removing the data of a server");
        fs::create_dir(self.data()).expect("a directory for the data of a server");
        self.restart();
    }

    /// Its address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port).into()
    }

    /// Its port, which stays the same after a restart.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Its Unix socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.directory.path().join("redis.sock")
    }

    /// `redis://..`, with the password if there is one.
    #[must_use]
    pub fn url(&self) -> String {
        match self.options.password() {
            Some(password) => format!("redis://:{password}@{}", self.address()),
            None => format!("redis://{}", self.address()),
        }
    }

    /// The password of the default user, if there is one.
    #[must_use]
    pub fn password(&self) -> Option<&str> {
        self.options.password()
    }

    /// The process id, which changes with a restart.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process().id()
    }

    /// The log, including earlier processes.
    #[must_use]
    pub fn log(&self) -> String {
        log_of(self.directory.path())
    }

    /// The directory with configuration, log and socket. It is removed with the server.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// The directory for `dump.rdb` and similar files.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        data_of(self.directory.path())
    }

    fn signal(&self, signal: Signal) {
        // Signals to a process that has ended do nothing, as tests expect.
        let _ = kill_process(self.rustix_pid(), signal);
    }

    fn rustix_pid(&self) -> Pid {
        Pid::from_child(&self.process())
    }

    fn process(&self) -> MutexGuard<'_, Child> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Kills the process and waits for it. Until `wait` has returned, no other process can get its id.
fn end(child: &mut Child) {
    let _ = child.kill();
    let _ = child.wait();
}

fn data_of(directory: &Path) -> PathBuf {
    directory.join("data")
}

fn write_configuration(directory: &Path, port: u16, options: &Options) {
    let text = options.configuration(directory, port);
    fs::write(directory.join("redis.conf"), text).expect("writing redis.conf");
}

/// Starts the server of `directory` and waits until it answers.
fn launch(directory: &Path, options: &Options) -> Result<Child, Failure> {
    let log = fs::File::options()
        .create(true)
        .append(true)
        .open(directory.join("server.log"))
        .expect("opening the server's log");
    let errors = log
        .try_clone()
        .expect("a second handle of the server's log");
    let mut command = bound_command(&options.binary());
    command
        .arg(directory.join("redis.conf"))
        .args(options.arguments())
        .current_dir(directory);
    command
        .envs(options.environment())
        .stdin(Stdio::null())
        .stdout(log)
        .stderr(errors);
    let mut child = spawn(command).expect("starting redis-server");
    match wait_until_ready(&mut child, &directory.join("redis.sock")) {
        Ok(()) => Ok(child),
        Err(failure) => {
            end(&mut child);
            Err(failure)
        }
    }
}

/// Uses the Unix socket, because no other server can answer there, and because it opens after the TCP port.
fn wait_until_ready(child: &mut Child, socket: &Path) -> Result<(), Failure> {
    let deadline = Instant::now() + START_LIMIT;
    loop {
        if answers(socket).unwrap_or(false) {
            return Ok(());
        }
        if child
            .try_wait()
            .expect("asking for the server's status")
            .is_some()
        {
            return Err(Failure::Exited);
        }
        if Instant::now() > deadline {
            return Err(Failure::Silent);
        }
        thread::sleep(Duration::from_millis(2));
    }
}

/// Whether the server executes commands. An error about a missing password counts, LOADING does not.
fn answers(socket: &Path) -> io::Result<bool> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    stream.write_all(b"PING\r\n")?;
    let mut start = [0; 5];
    stream.read_exact(&mut start)?;
    Ok(matches!(&start, b"+PONG" | b"-NOAU"))
}

fn log_of(directory: &Path) -> String {
    fs::read_to_string(directory.join("server.log"))
        .unwrap_or_else(|error| format!("(no log: {error})"))
}

/// How long `start_aged` waits for the new uptime. A server updates its uptime ten times a second.
const PATIENCE: Duration = Duration::from_secs(10);

/// The default number of databases.
const DATABASES: u32 = 16;

/// How much older than the longest lease a server must be: its uptime has whole seconds, and clients ask for one more second.
const OLDER: Duration = Duration::from_secs(2);

impl Server {
    /// Starts a server that clients with this restart check and this longest lease let vote at once. After a restart they do not.
    #[must_use]
    pub fn start_trusted(options: &Options, restart_check: RestartCheck, max_ttl: Ttl) -> Self {
        match restart_check {
            RestartCheck::Off => Self::start_young(options),
            RestartCheck::Strict => {
                let server = Self::start_young(options);
                server.arm(max_ttl);
                server
            }
            RestartCheck::Uptime => Self::start_aged(options, max_ttl.as_duration() + OLDER),
        }
    }

    /// Arms each database for leases of at most `max_ttl`, as an administrator does once, before the first lock. The key of an
    /// armed node counts only for its own database.
    ///
    /// Panics if the server was armed before.
    pub fn arm(&self, max_ttl: Ttl) {
        let run_id = self.info("server", "run_id");
        let max_ttl = max_ttl.as_millis().to_string();
        let text = script::ARM.text;
        let mut connection = Connection::to(self);
        for database in 0..DATABASES {
            connection.order(&["SELECT", &database.to_string()]);
            let reply = connection.call(&["EVAL", text, "1", ARMED_KEY, &run_id, &max_ttl, "1"]);
            assert!(
                reply.bytes().starts_with(b"*3\r\n:1\r\n"),
                "arming was answered with {:?}",
                reply.value()
            );
        }
    }

    /// Starts a server with an uptime of `age`. After a restart its uptime is correct.
    #[must_use]
    pub fn start_aged(options: &Options, age: Duration) -> Self {
        let clock = Skew::build(&target().join("tmp"));
        let mut server = clock.start_aged(options, age);
        server.clock = Some(clock);
        server
    }

    /// Its uptime, in whole seconds.
    #[must_use]
    pub fn uptime(&self) -> Duration {
        let seconds = self.info("server", "uptime_in_seconds");
        Duration::from_secs(seconds.parse().expect("a number of seconds"))
    }

    /// Whether it runs Valkey instead of Redis.
    #[must_use]
    pub fn is_valkey(&self) -> bool {
        let info = Connection::to(self).call(&["INFO", "server"]);
        String::from_utf8_lossy(info.bytes()).contains("valkey_version")
    }

    /// A field of a section of `INFO`.
    ///
    /// Panics if there is no such field.
    #[must_use]
    pub fn info(&self, section: &str, field: &str) -> String {
        let reply = Connection::to(self).call(&["INFO", section]);
        let Value::Bulk(text) = reply.value() else {
            panic!("INFO answered {:?}", reply.value())
        };
        let text = String::from_utf8_lossy(text);
        let mut lines = text.lines().filter_map(|line| line.split_once(':'));
        let Some((_, value)) = lines.find(|(name, _)| *name == field) else {
            panic!("no {field} in {text}")
        };
        value.to_owned()
    }
}

impl Skew {
    /// Starts a server that shows this clock and has an uptime of `age`.
    #[must_use]
    pub fn start_aged(&self, options: &Options, age: Duration) -> Server {
        self.back(age);
        let server = Server::start_young(&self.steer(options.clone()));
        self.forward(age);
        let deadline = Instant::now() + PATIENCE;
        while server.uptime() < age {
            assert!(Instant::now() < deadline, "the uptime does not change");
            thread::sleep(Duration::from_millis(5));
        }
        server
    }
}

/// A first synchronisation takes 20 to 150 ms on a quiet machine.
const LINK_LIMIT: Duration = Duration::from_secs(20);

impl Server {
    /// Makes this server a replica of `primary`, and waits until it has all data.
    ///
    /// If the primary has a password, this server needs `masterauth` in its [`Options`].
    pub fn follow(&self, primary: &Self) {
        self.follow_at(primary.address());
    }

    /// As [`follow`](Self::follow), but reaches the primary at another address, such as that of a proxy.
    pub fn follow_at(&self, address: SocketAddr) {
        let (host, port) = (address.ip().to_string(), address.port().to_string());
        Connection::to(self).order(&["REPLICAOF", &host, &port]);
        let deadline = Instant::now() + LINK_LIMIT;
        while self.info("replication", "master_link_status") != "up" {
            assert!(
                Instant::now() < deadline,
                "no replica of port {port}:\n{}",
                self.log()
            );
            thread::sleep(Duration::from_millis(5));
        }
    }

    /// Makes a replica a primary with the data that it has (`REPLICAOF NO ONE`).
    pub fn promote(&self) {
        Connection::to(self).order(&["REPLICAOF", "NO", "ONE"]);
    }
}

/// Statistics of one command since the start of the server.
#[derive(Clone, Debug, PartialEq)]
pub struct CommandStatistics {
    /// In lower case. A subcommand follows after a bar.
    pub name: String,
    /// How often it was executed.
    pub calls: u64,
    /// Server time of all calls, in microseconds.
    pub micros: u64,
    /// Executions that ended with an error.
    pub failed: u64,
    /// How often it was refused before its execution.
    pub rejected: u64,
}

/// Statistics of all commands that the server has executed.
#[must_use]
pub fn statistics(server: &Server) -> Vec<CommandStatistics> {
    let reply = Connection::to(server).call(&["INFO", "commandstats"]);
    let (Value::Bulk(text) | Value::Verbatim { text, .. }) = reply.value() else {
        panic!("INFO answered {:?}", reply.value())
    };
    let text = String::from_utf8_lossy(text);
    text.lines().filter_map(parse).collect()
}

/// How often the server has executed this command.
#[must_use]
pub fn calls(server: &Server, command: &str) -> u64 {
    let all = statistics(server).into_iter();
    all.filter(|it| it.name == command).map(|it| it.calls).sum()
}

/// Reads `cmdstat_get:calls=1,usec=2,..,rejected_calls=0,failed_calls=0`.
fn parse(line: &str) -> Option<CommandStatistics> {
    let (name, fields) = line.strip_prefix("cmdstat_")?.split_once(':')?;
    let field = |wanted: &str| {
        let mut fields = fields.split(',').filter_map(|field| field.split_once('='));
        let (_, value) = fields.find(|(name, _)| *name == wanted)?;
        value.parse().ok()
    };
    Some(CommandStatistics {
        name: name.to_owned(),
        calls: field("calls")?,
        micros: field("usec")?,
        failed: field("failed_calls").unwrap_or(0),
        rejected: field("rejected_calls").unwrap_or(0),
    })
}

/// On Debian this program belongs to an essential package.
const SETPRIV: &str = "/usr/bin/setpriv";

/// A command to start.
struct Request {
    command: Command,
    answer: Sender<io::Result<Child>>,
}

/// A command that runs `program` until this process ends, in whatever way.
///
/// `Drop` is not enough, because a killed test drops nothing. Linux kills a process at the end of its parent if it has asked for
/// that (`PR_SET_PDEATHSIG`). `setpriv` of util-linux does so, and then becomes the server, under the same process id. Without
/// `setpriv`, the servers of a killed test keep running.
fn bound_command(program: &Path) -> Command {
    if !Path::new(SETPRIV).exists() {
        return Command::new(program);
    }
    let mut command = Command::new(SETPRIV);
    command.args(["--pdeathsig", "KILL", "--"]).arg(program);
    command
}

/// Starts `command` from a thread that never ends, because Linux considers the thread the parent of the process.
fn spawn(command: Command) -> io::Result<Child> {
    static REQUESTS: OnceLock<Sender<Request>> = OnceLock::new();
    let requests = REQUESTS.get_or_init(|| {
        let (sender, receiver) = mpsc::channel::<Request>();
        thread::Builder::new()
            .name("server spawner".to_owned())
            .spawn(move || {
                for Request {
                    mut command,
                    answer,
                } in receiver
                {
                    // If the caller has given up, the process is dropped and killed with this one.
                    let _ = answer.send(command.spawn());
                }
            })
            .expect("the thread that starts servers");
        sender
    });
    let (answer, child) = mpsc::channel();
    requests
        .send(Request { command, answer })
        .expect("the spawner lives as long as the process");
    child.recv().expect("the spawner answers every request")
}
