//! Distributed locks for programs that use [`redis`], over the connections that the program already has. This example needs the
//! feature `connection-manager` of redis-rs.
//!
//! ```no_run
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let config = redis::aio::ConnectionManagerConfig::new()
//!     .set_max_delay(std::time::Duration::from_millis(250))
//!     .set_number_of_retries(100);
//! let connection = redis::Client::open("redis://10.0.0.1")?.get_connection_manager_with_config(config).await?;
//! let client = quorlock_redis::builder([("10.0.0.1", connection)])?.build()?;
//! let guard = client.lock("invoice-7").acquire().await?;
//! guard.run(async { /* .. */ }).await?; // stops the work if the lock is lost
//! let release = guard.release().await;
//! println!("{release}"); // the result, and the answer of each node
//! release.lost.map_or(Ok(()), |lost| Err(lost.into())) // the release may show that the lock was lost
//! # }
//! ```
//!
//! The connection must be a `ConnectionManager`, or a `MultiplexedConnection`. A `MultiplexedConnection` does not reconnect, so
//! limit your waits with `acquire_within`. `quorlock-tokio` has the same client with its own connections. If the locks use your
//! connections:
//! - **Set `set_max_delay`, as above.** By default, a `ConnectionManager` pauses for up to several seconds between its attempts to
//!   connect. Then an outage of 5 s can cost a lock with a lease of 10 s.
//! - **Set `set_number_of_retries` too**, because short pauses use the retries up sooner. If the server refuses the last attempt,
//!   for example while its password changes, redis-rs keeps that error and never connects again. The retries above last about half
//!   a minute. Your own commands wait meanwhile, and a wrong password or database is reported only then: waiters fail with
//!   [`AcquireError::Rejected`].
//! - **Put the database into the URL.** After a `SELECT` of your own, redis-rs goes back to the database of the URL when it connects
//!   again. The client can't notice that, and two clients can then hold a lock. Do not send `RESET` either, and send `MULTI` only in
//!   an atomic pipeline.
//! - **A release may hide a loss.** redis-rs does not say that a connection has ended, so the client learns it only from its next
//!   command. If that command is the release, the client sends it again, and assumes that its first attempt has deleted the key.
//!   But the key may have been lost seconds earlier, in a restart or a failover. A short [`Timing::ping_after`] makes the client
//!   notice that sooner.
//! - **A pause of your process can look like an outage.** If it outlasts the time limit for answers, redis-rs may report a timeout
//!   before it reads the answer that has arrived. Then a request for a free lock may fail, and a release may stay unverified or
//!   hide a loss. A longer `set_response_timeout` makes that rarer.
//! - After a connection has ended unnoticed, the next `try_acquire` fails, although the server may have been back for seconds. With
//!   `?protocol=resp3` in the URL, redis-rs connects again by itself, which avoids this.
//! - Your commands and those of the locks wait for each other. So a big reply delays a renewal, and so does a blocking command such
//!   as `BLPOP`. If a release waits for longer than the time limit for answers, it hides a loss.
//! - **If grants wait for replicas, `WAIT` blocks your connection**, and your own commands with it. Set `set_response_timeout`
//!   above [`Replication::longest_delay`]. Otherwise a slow replica makes locks and your commands time out. With `fsync`, give the
//!   locks a connection of their own.
//! - Leases are renewed only while the runtime of your connection runs. A holder is still told in time if it loses its lock.
//! - If your runtime ends while redis-rs connects again, tokio may panic on a thread of quorlock. With `panic = "abort"`, your
//!   program then aborts. Calling [`Client::close`] first avoids that, unless your own commands have also waited for the reconnect.
//! - Servers can't tell waiters that a lock is free. Waiters ask again after pauses of 5 to 200 ms. So they rarely get a lock that
//!   the tasks of another client want without a break. Use [`Fairness::QUEUE`] for such locks.
//! - If a connection ends, a command that is still on its way can't be stopped. The server refuses it after its deadline,
//!   or shortens it to 2 s if it is the mark of a job. So the client warns for each node that `CLIENT KILL` is not allowed, even if
//!   your user has that permission.
//! - The commands go out in pipelines, one at a time, so a command may wait for one more round trip. Call
//!   [`Client::close`] before your program ends: otherwise any node may miss a release, and keep the key until it expires.
//!   That includes the release of a guard that was just dropped.
//! - A pipeline has up to 256 KiB, which is about 2,000 renewals for each round trip. The server must answer it within the time
//!   limit of your connection. If it does not, the client halves that size, down to 16 KiB. The size rises again if the answers
//!   come early enough.
//! - The node looks silent until the whole answer to a pipeline has come. So if you raise the time limit above a second, raise
//!   [`Timing::stall_after`] and [`Timing::stall_limit`] too. After `stall_after`, a silent node gets no requests for new locks.
//!   After `stall_limit`, the client gives up the pending commands, and a renewal may fail.
//! - Each client has its own thread. One more thread runs until the program ends, for the reconnects of redis-rs. `fork`
//!   does not copy it. So if the parent has built a client, a forked child can't build one.
//! - The client can't tell a replica with `replica-read-only no` from a primary. Never use one: its primary would not know its locks.
//! - Each pipeline has an `INFO server`, which shows whether the server has restarted. If grants wait for replicas, it
//!   also has `CLIENT ID`, which your user must be allowed to run. If the server reports no run id, its uptime must grow with
//!   the time. Otherwise, the client assumes a restart, and begins with a new handshake.
//! - If a failover leaves your connection open to the former primary, the node does not vote until you connect again.
//! - Your connection determines the user, the database and the time limit for answers (500 ms by default).
//! - **For distant servers, raise `set_response_timeout` and `set_connection_timeout`.** By default, redis-rs allows 1 s to
//!   connect. It needs two round trips for that, and more with TLS. If each attempt times out, the retries above last over two
//!   minutes. Meanwhile, the client reports only that it took too long to connect.
//! - **Raise `set_connection_timeout` for a slow name server too.** That limit includes the lookup, and each attempt starts a new
//!   one. So while a lookup takes over a second, a broken connection costs all locks.
//! - redis-rs looks up the host name, so the client can't notice that an old DNS record has led to another server. Give each
//!   deployment its own password.
//! - A `ConnectionManager` does not reconnect after a timeout, and quorlock can't make it. If a connection is half-open, for
//!   example because a firewall has forgotten it, the node does not vote until the operating system ends the connection. On Linux,
//!   that takes about 15 minutes; `TcpSettings::set_user_timeout` of redis-rs shortens it.

mod pipeline_limit;

use core::fmt;
use core::future::poll_fn;
use core::net::SocketAddr;
use core::pin::Pin;
use core::task::{Context, Poll};
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, mpsc};
use std::time::Instant;

use bytes::{Buf, BytesMut};
use futures_util::future::{BoxFuture, FutureExt};
use quorlock_resp::encode::{self, Protocol};
use quorlock_resp::{DecodeLimits, Decoder, Frame};
pub use quorlock_tokio::*;
use redis::aio::ConnectionLike;
use redis::{Cmd, RedisError, RedisResult};
use tokio::runtime::Handle;
use tokio::task;

use crate::pipeline_limit::PipelineLimit;

/// The most bytes of commands before a `WAIT` with its `WAITAOF`. A server reads at least 16 KB at a time, so it gets both at once.
const BEFORE_WAITS: usize = 8 * 1024;

/// The start of an encoded `WAITAOF`.
const WAITAOF: &[u8] = b"*4\r\n$7\r\nWAITAOF\r\n";

/// A connection of [`redis`] that several tasks can use.
pub trait Connection: ConnectionLike + Clone + Send + Sync + 'static {}
impl<C: ConnectionLike + Clone + Send + Sync + 'static> Connection for C {}

/// A builder for a client over these connections. Each has a name for errors and reports: `host`, `host:port`, or its URL.
///
/// # Errors
/// A name is not valid.
pub fn builder<C: Connection>(
    nodes: impl IntoIterator<Item = (impl AsRef<str>, C)>,
) -> Result<Builder, UrlError> {
    let (mut connections, mut names) = (BTreeMap::new(), Vec::new());
    // a node without user, password and database, because the connection has them
    let plain: NodeUrl = "localhost".parse()?;
    for (name, connection) in nodes {
        let node: NodeUrl = plain_url(name.as_ref()).parse()?;
        let name = PathBuf::from(node.name());
        names.push(plain.at(Target::Fixed(Address::Unix(name.clone()))));
        connections.insert(name, SharedConnection::new(connection));
    }
    let builder = Builder::new(move || {
        Ok(Arc::new(RuntimeWithoutSockets {
            for_redis_rs: runtime_for_redis_rs()?,
            own: TokioRuntime::on_own_thread()?,
            connections,
        }))
    });
    Ok(names.into_iter().fold(builder, Builder::node))
}

/// If a command of a lock finds that a `ConnectionManager` has lost its connection, redis-rs connects again in this runtime.
///
/// Its thread never ends, because the program still needs that connection after it has dropped the client. After a reconnect, this
/// thread parses all replies for the program. On the thread of a client, that work would delay the timers of the locks.
fn runtime_for_redis_rs() -> io::Result<Handle> {
    static RUNTIME: OnceLock<(u32, Handle, TokioRuntime)> = OnceLock::new();
    let (started_in, handle, _) = if let Some(started) = RUNTIME.get() {
        started
    } else {
        let runtime = TokioRuntime::on_own_thread()?;
        let (sender, handle) = mpsc::channel();
        runtime.spawn(Box::pin(
            async move { drop(sender.send(Handle::current())) },
        ));
        let handle = handle.recv().map_err(io::Error::other)?;
        RUNTIME.get_or_init(|| (process::id(), handle, runtime))
    };
    if *started_in != process::id() {
        return Err(io::Error::other(
            "this process was forked after its parent had built a client: fork earlier",
        ));
    }
    Ok(handle.clone())
}

/// The address and the database of a URL, as redis-rs reads them. The result only serves as a name, so it must not need the feature
/// `tls`. Any other text stays as it is.
fn plain_url(text: &str) -> String {
    let Some(url) = redis::parse_redis_url(text) else {
        return text.to_owned();
    };
    if url.scheme().ends_with("unix") {
        return format!("unix://{}", url.path());
    }
    // an `@` after the host may end a password, and then redis-rs has taken its start for the address
    let mut after_host = [Some(url.path()), url.query(), url.fragment()].into_iter();
    let has_late_at = after_host.any(|part| part.is_some_and(|it| it.contains('@')));
    let Some(host) = url.host_str().filter(|_| !has_late_at) else {
        return text.to_owned();
    };
    let (port, database) = (url.port().unwrap_or(6379), url.path().trim_matches('/'));
    format!("redis://{host}:{port}/{database}")
}

/// A runtime that opens no sockets. It looks a connection up by its name, as if that were the path of a Unix socket.
struct RuntimeWithoutSockets<C> {
    own: TokioRuntime,
    for_redis_rs: Handle,
    connections: BTreeMap<PathBuf, SharedConnection<C>>,
}

impl<C> fmt::Debug for RuntimeWithoutSockets<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.own.fmt(f)
    }
}

#[async_trait::async_trait]
impl<C: Connection> Runtime for RuntimeWithoutSockets<C> {
    async fn resolve(&self, _: &str, _: u16) -> io::Result<Vec<SocketAddr>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn connect_tcp(&self, _: SocketAddr) -> io::Result<Box<dyn Stream>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn connect_unix(&self, name: &Path) -> io::Result<Box<dyn Stream>> {
        let shared = self.connections.get(name).ok_or(io::ErrorKind::NotFound)?;
        let mut connection = shared.connection.clone();
        // If the handshake were the first to fail, the client would suspect TLS or a proxy. An error reply is no failure here.
        let ping = redis::cmd("PING");
        let mut asked = connection.req_packed_command(&ping);
        let answer = poll_fn(move |cx| {
            let _context = self.for_redis_rs.enter();
            asked.poll_unpin(cx)
        });
        // a refusal becomes the answer to the handshake, so that the client knows that waiting does not help
        if let Err(error) = answer.await
            && refusal(&error).is_none()
        {
            return Err(explained(error));
        }
        let _context = self.for_redis_rs.enter();
        Ok(shared.stream())
    }

    fn spawn(&self, task: Task) {
        self.own.spawn(task);
    }

    fn timer(&self, at: Instant) -> Pin<Box<dyn Timer>> {
        self.own.timer(at)
    }

    fn wants_timer_thread(&self) -> bool {
        self.own.wants_timer_thread()
    }
}

/// A connection of [`redis`], for your own [`Runtime`]. Keep one for each node, and call [`stream`](Self::stream) each time that the
/// client connects.
pub struct SharedConnection<C> {
    connection: C,
    /// Each timeout ends a stream. So the limit is kept here, for the next stream.
    limit: Arc<Mutex<PipelineLimit>>,
}

impl<C> fmt::Debug for SharedConnection<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedConnection").finish_non_exhaustive()
    }
}

impl<C: Connection> SharedConnection<C> {
    /// Shares `connection` with the locks. Your program can go on using its clones.
    pub fn new(connection: C) -> Self {
        let limit = Arc::default();
        Self { connection, limit }
    }

    /// A new stream that sends the client's commands over this connection.
    ///
    /// redis-rs may connect again in the tokio runtime of the caller. So that runtime must run as long as the connection is used.
    ///
    /// # Panics
    /// The caller is not in a tokio runtime.
    pub fn stream(&self) -> Box<dyn Stream> {
        Box::new(Commands {
            connection: self.connection.clone(),
            limit: Arc::clone(&self.limit),
            decoder: Decoder::new(DecodeLimits::DEFAULT),
            written: BytesMut::new(),
            asked: None,
            answers: BytesMut::new(),
            run_id: Arc::default(),
            uptime: Arc::default(),
            client_id: None,
            tokio: Handle::current(),
            reader: None,
        })
    }
}

/// Parses the commands that the client writes, sends them over the connection, and lets the client read the answers.
struct Commands<C> {
    connection: C,
    limit: Arc<Mutex<PipelineLimit>>,
    decoder: Decoder,
    /// The beginning of the next command.
    written: BytesMut,
    /// The open pipeline. There is only one at a time, because redis-rs may reorder requests when its queue is full.
    asked: Option<BoxFuture<'static, io::Result<BytesMut>>>,
    answers: BytesMut,
    /// The run id of the server at the start of the handshake.
    run_id: Arc<OnceLock<String>>,
    /// The last uptime of a server that has no run id.
    uptime: Arc<Mutex<Option<Uptime>>>,
    /// The id of the connection on the server. Set from the first `WAIT` on, which is part of the handshake.
    client_id: Option<Arc<OnceLock<i64>>>,
    /// The runtime in which redis-rs connects again, and sets its timers.
    tokio: Handle,
    /// The client's task, which does all reads. `None` before the first read, and if it is not a task of tokio.
    reader: Option<task::Id>,
}

impl<C: Connection> Commands<C> {
    /// Sends commands, `bytes` in all, as one pipeline. Refuses those that would change the connection, because the program uses it too.
    ///
    /// redis-rs does not say when it has connected again, perhaps to a server that has restarted and lost its locks. So the answers
    /// only count if the server still has the same run id afterwards. If not, the stream fails, and the
    /// client connects again.
    ///
    /// The `waits` go last. If Valkey 9.1 reads one together with half of a later command, it stops answering (valkey #4531).
    fn send(&mut self, commands: &[Frame], waits: &[Frame], bytes: usize) {
        let (mut pipeline, mut are_sent) = (redis::pipe(), Vec::new());
        let mut is_hello = commands.len() == 1;
        for command in commands {
            let words = words(command);
            is_hello &= matches!(*words, [b"HELLO", ..]);
            let is_sent = !matches!(
                *words,
                [
                    b"AUTH" | b"CLIENT" | b"HELLO" | b"SELECT" | b"SUBSCRIBE",
                    ..
                ]
            );
            if is_sent {
                pipeline.add_command(Cmd::new()).arg(words);
            }
            are_sent.push(is_sent);
        }
        pipeline.cmd("INFO").arg("server");
        if !waits.is_empty() {
            self.client_id.get_or_insert_default();
        }
        let client_id = self.client_id.clone();
        if client_id.is_some() {
            pipeline.cmd("CLIENT").arg("ID");
        }
        for wait in waits {
            pipeline.add_command(Cmd::new()).arg(words(wait));
        }
        let (mut connection, run_id) = (self.connection.clone(), Arc::clone(&self.run_id));
        let (uptime, asked) = (Arc::clone(&self.uptime), Instant::now());
        let (waits, limit) = (waits.len(), Arc::clone(&self.limit));
        let answers = async move {
            // unlike `query_async`, this keeps the error of each command as a value
            let values = connection.req_packed_commands(&pipeline, 0, pipeline.len());
            let mut values = match values.await {
                Ok(values) => values,
                Err(error) => {
                    if error.is_timeout() {
                        locked(&limit).timed_out(bytes, asked.elapsed());
                    }
                    let answer = refusal(&error).filter(|_| is_hello);
                    return answer.ok_or_else(|| explained(error));
                }
            };
            locked(&limit).answered(bytes, asked.elapsed());
            let counts = values.split_off(values.len().saturating_sub(waits));
            let mut values = values.into_iter();
            if let Some(first) = client_id {
                check_client_id(&first, values.next_back().as_ref())?;
            }
            let info = values.next_back().unwrap_or(redis::Value::Nil);
            let info = info.extract_error();
            check_run_id(&run_id, &info)?;
            if run_id.get().is_none() {
                check_uptime(&mut locked(&uptime), &info, asked)?;
            }
            let mut answers = BytesMut::new();
            for is_sent in are_sent {
                if is_sent {
                    let value = values.next().ok_or(io::ErrorKind::UnexpectedEof)?;
                    encode_value(&value, &mut answers);
                } else {
                    let error = b"ERR unknown command: the connection is shared";
                    encode::error(&mut answers, error);
                }
            }
            for count in &counts {
                encode_value(count, &mut answers);
            }
            Ok(answers)
        };
        self.asked = Some(answers.boxed());
    }

    /// Takes the next complete command that the client has written.
    fn next_command(&mut self) -> io::Result<Option<Frame>> {
        let command = self.decoder.decode_frame(&mut self.written);
        command.map_err(io::Error::other)
    }

    /// Collects the answers that have arrived. Returns true if there are any.
    fn receive(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        let _context = self.tokio.enter();
        if let Some(asked) = &mut self.asked
            && let Poll::Ready(answers) = asked.poll_unpin(cx)
        {
            self.asked = None;
            self.answers.extend_from_slice(&answers?);
        }
        Ok(!self.answers.is_empty())
    }
}

impl<C: Connection> Stream for Commands<C> {
    fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        self.reader = task::try_id();
        if self.receive(cx)? {
            return Poll::Ready((&mut self.answers).reader().read(buffer));
        }
        Poll::Pending
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        // Callers leave their writes to the client's task. A caller may have used up its tokio budget. Or it may wake the task of
        // the connection and then block: tokio would keep that task for the blocked worker.
        let is_caller = self.reader.is_some() && self.reader != task::try_id();
        // A guard in a thread-local value is dropped at the end of its thread, where `enter` may panic.
        if is_caller || Handle::try_current().is_err_and(|it| it.is_thread_local_destroyed()) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        if self.receive(cx)? {
            cx.waker().wake_by_ref();
        }
        if self.asked.is_some() {
            return Poll::Pending;
        }
        let (bytes, later) = bytes.split_at(locked(&self.limit).bytes.min(bytes.len()));
        self.written.extend_from_slice(bytes);
        let (mut commands, mut waits, mut taken) = (Vec::new(), Vec::new(), bytes.len());
        while let start = bytes.len().saturating_sub(self.written.len())
            && let Some(command) = self.next_command()?
        {
            if !matches!(*words(&command), [b"WAIT" | b"WAITAOF", ..]) {
                commands.push(command);
                continue;
            }
            // no write of the program may come between a `WAIT` and its `WAITAOF`
            let next = self.written.iter().chain(later);
            let is_pair = next.take(WAITAOF.len()).eq(WAITAOF);
            if is_pair && start > BEFORE_WAITS {
                // both go into the next pipeline
                self.written.clear();
                taken = start;
                break;
            }
            waits.push(command);
            if !is_pair {
                // the client writes the rest again, for the next pipeline
                taken -= self.written.split().len();
                break;
            }
        }
        self.send(&commands, &waits, taken);
        // polls the new commands once, so that they are sent and can wake the task
        if self.receive(cx)? {
            cx.waker().wake_by_ref();
        }
        Poll::Ready(Ok(taken))
    }

    /// The answer to a probe would come between two slow pipelines, and make the second one look lost.
    fn allows_probes(&self) -> bool {
        false
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The answer to `HELLO`, if the server has refused the login or the database in the last attempt of redis-rs to connect.
fn refusal(error: &RedisError) -> Option<BytesMut> {
    let is_login = error.kind() == redis::ErrorKind::AuthenticationFailed
        || matches!(error.code(), Some("NOAUTH" | "WRONGPASS"));
    // the client recognises a permanent error by its first word
    let what = if is_login {
        "WRONGPASS the server has refused the login".to_owned()
    } else if error.to_string().contains("refused to switch database") {
        let detail = error.detail().unwrap_or("no reason given");
        format!("DENIED the server has refused to select the database ({detail})")
    } else {
        return None;
    };
    let text = format!("{what}, and redis-rs does not try again: make a new connection");
    let mut answer = BytesMut::new();
    encode::error(&mut answer, text.as_bytes());
    Some(answer)
}

/// Adds the settings of redis-rs to a timeout. Otherwise a user would look for the limit in [`Timing`].
fn explained(error: RedisError) -> io::Error {
    if !error.is_timeout() {
        return io::Error::other(error);
    }
    io::Error::other(format!(
        "{error} in redis-rs (if the server is only slow, raise set_response_timeout or set_connection_timeout)"
    ))
}

/// The name and the arguments of a command.
fn words(command: &Frame) -> Vec<&[u8]> {
    let words = command.value().as_items().into_iter().flatten();
    words.filter_map(|word| word.as_bytes()).collect()
}

/// The rest of the line that begins with `name`, in an answer to `INFO server`. Other lines have paths, which need not be UTF-8.
fn field<'a>(info: &'a RedisResult<redis::Value>, name: &str) -> Option<&'a str> {
    let text = match info {
        Ok(redis::Value::BulkString(text)) => text,
        Ok(redis::Value::VerbatimString { text, .. } | redis::Value::SimpleString(text)) => {
            text.as_bytes()
        }
        _ => return None,
    };
    let mut lines = text.split(|byte| *byte == b'\n');
    let value = lines.find_map(|line| line.strip_prefix(name.as_bytes()))?;
    str::from_utf8(value.trim_ascii_end()).ok()
}

/// Fails unless the answer to `INFO server` has the run id that the stream has seen first. Passes if it has never seen one.
fn check_run_id(first: &OnceLock<String>, info: &RedisResult<redis::Value>) -> io::Result<()> {
    let now = match info {
        // an error such as `BUSY` may hide a restart of the server
        Err(error) if first.get().is_some() => return Err(io::Error::other(error.clone())),
        _ => field(info, "run_id:"),
    };
    match now {
        Some(now) if first.get_or_init(|| now.to_owned()) != now => {
            Err(io::Error::other("the server has restarted"))
        }
        None if first.get().is_some() => {
            Err(io::Error::other("the server no longer reports its run id"))
        }
        Some(_) | None => Ok(()),
    }
}

/// The uptime of a server in seconds, and when the answer arrived.
type Uptime = (u64, Instant);

/// Fails unless the uptime has grown with the time since the `last` answer. Passes if the stream has never seen an uptime.
fn check_uptime(
    last: &mut Option<Uptime>,
    info: &RedisResult<redis::Value>,
    asked: Instant,
) -> io::Result<()> {
    // a clock that was set back can make the uptime negative
    let now = field(info, "uptime_in_seconds:").and_then(|it| it.parse::<i64>().ok());
    let now = now.map(|seconds| u64::try_from(seconds).unwrap_or(0));
    if let Some((before, heard)) = *last {
        // the clock of the server may be 1 % slower
        let passed = asked.saturating_duration_since(heard) * 99 / 100;
        if now.is_none_or(|now| now < before.saturating_add(passed.as_secs())) {
            return Err(io::Error::other("the server may have restarted"));
        }
    }
    *last = now.map(|now| (now, Instant::now()));
    Ok(())
}

/// Fails unless the answer to `CLIENT ID` is the first one. `WAIT` confirms only the writes of its own connection.
fn check_client_id(first: &OnceLock<i64>, answer: Option<&redis::Value>) -> io::Result<()> {
    match answer {
        Some(redis::Value::Int(id)) if *first.get_or_init(|| *id) == *id => Ok(()),
        Some(redis::Value::Int(_)) => Err(io::Error::other("redis-rs has connected again")),
        _ => Err(io::Error::other(
            "the server does not answer CLIENT ID: allow it, or do not wait for replicas",
        )),
    }
}

/// Encodes an answer that redis-rs has parsed, so that the client can read it.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the scripts of quorlock return no other types"
)]
fn encode_value(value: &redis::Value, out: &mut BytesMut) {
    match value {
        redis::Value::Nil => encode::null(out, Protocol::Resp3),
        redis::Value::Int(number) => encode::integer(out, *number),
        redis::Value::BulkString(text) => encode::bulk(out, text),
        redis::Value::VerbatimString { text, .. } => encode::bulk(out, text.as_bytes()),
        redis::Value::SimpleString(text) => encode::simple(out, text.as_bytes()),
        redis::Value::Okay => encode::simple(out, b"OK"),
        redis::Value::ServerError(error) => {
            let text = format!("{} {}", error.code(), error.details().unwrap_or_default());
            encode::error(out, text.as_bytes());
        }
        redis::Value::Array(items) => {
            encode::array(out, items.len());
            for item in items {
                encode_value(item, out);
            }
        }
        // a lock never gets such an answer; the client reports it as an error
        other => encode::simple(out, format!("{other:?}").as_bytes()),
    }
}
