//! How the command talks to the nodes: by a client for each group, or by a connection for single commands.

use core::future::poll_fn;
use core::mem::discriminant;
use core::time::Duration;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use bytes::{Buf, BytesMut};
use futures_util::FutureExt;
use futures_util::future::join_all;
use quorlock_core::commands::ServerInfo;
use quorlock_core::session::{Received, Session};
use quorlock_groups::{MultiRequest, lock_across};
use quorlock_resp::{DecodeLimits, Value, encode};
use quorlock_tokio::{
    Address, BuildError, Builder, Client, Fairness, Login, NodeStatus, NodeUrl, NodeWatch, Problem,
    Request, RestartCheck, Runtime, Stream, TokioRuntime,
};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::args::{NodeArgs, RunArgs, VoteArgs};
use crate::exit::{Exit, Failed};
use crate::nodes::{NodeGroup, Secrets};
use crate::report::{self, Report};

const CHUNK: usize = 4 * 1024;

/// Enough for the `CLIENT LIST` of a server with 100,000 clients, and for a map with a range for each slot.
const LIMITS: DecodeLimits = DecodeLimits {
    elements: 1 << 20,
    frame: 64 << 20,
    ..DecodeLimits::DEFAULT
};

/// Why a client that has reached its cluster may not know the primary of each slot.
pub(crate) const SLOTS_UNKNOWN: &str = "some hash slots have no primary, or the cluster announces no address for a primary, or this \
     user lacks the permission +cluster|slots";

/// If the end of a quarantine moves by more than this, it is a new quarantine.
const NEW_QUARANTINE: Duration = Duration::from_secs(1);

/// Runs `work` and the tasks that it starts on this thread, until `work` is done.
///
/// # Errors
/// `work` has failed, or the system has no event loop for it.
pub(crate) fn block_on<T>(work: impl Future<Output = Result<T, Failed>>) -> Result<T, Failed> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime =
        runtime.map_err(|error| Failed::system("the event loop can't be started", error))?;
    let outcome = runtime.block_on(work);
    // does not wait for a host name lookup that hangs
    runtime.shutdown_background();
    outcome
}

/// The builder for a client with the options of the command line. The servers show the process id in `CLIENT LIST`.
///
/// # Errors
/// A URL is not valid.
pub(crate) fn builder(
    nodes: &NodeArgs,
    votes: &VoteArgs,
    secrets: &Secrets,
    urls: &[String],
) -> Result<Builder, Failed> {
    let fairness = if votes.fair {
        Fairness::QUEUE
    } else {
        Fairness::Off
    };
    let mut builder = quorlock_tokio::builder()
        .quorum(votes.quorum)
        .restart_check(votes.restart_check)
        .fairness(fairness)
        .fencing(votes.fencing)
        .max_ttl(nodes.max_ttl)
        .accept_eviction(nodes.accept_eviction)
        .tls(secrets.tls.clone())
        .client_name(format!("quorlock:{}", std::process::id()));
    if let Some(file) = secrets.password.clone() {
        builder = builder.logins(move || {
            let login = Login {
                credentials: file.credentials(),
                renew_after: None,
            };
            async { Ok(login) }
        });
    }
    if let Some(replication) = votes.replicas.replication() {
        builder = builder.replicas(replication);
    }
    let builder = if nodes.cluster {
        builder.cluster(urls)
    } else {
        builder.nodes(urls)
    };
    builder.map_err(Failed::usage)
}

/// Starts the client of a group.
///
/// # Errors
/// The configuration is not valid, the client's runtime can't be started, or the system gives no random numbers.
pub(crate) fn start(builder: Builder, group: &NodeGroup) -> Result<Client, Failed> {
    builder.build().map_err(|error| {
        let exit = match error {
            BuildError::Config(_) | BuildError::SameServer { .. } | BuildError::Seed { .. } => {
                Exit::USAGE
            }
            BuildError::Random(_) | BuildError::Runtime(_) => Exit::SYSTEM,
        };
        match &group.shard {
            Some(shard) => Failed::new(exit, format_args!("shard {shard}: {error}")),
            None => Failed::new(exit, error),
        }
    })
}

/// The clients, each with the keys that it locks.
pub(crate) struct Clients {
    all: Vec<(NodeGroup, Client)>,
    /// The tasks that report changes of the nodes, one for each client.
    reporters: Vec<JoinHandle<()>>,
    report: Report,
}

impl Clients {
    /// Starts the clients of a `quorlock run`, and reports changes of their nodes.
    pub(crate) fn start(
        args: &RunArgs,
        secrets: &Secrets,
        groups: Vec<NodeGroup>,
        report: &Report,
    ) -> Result<Self, Failed> {
        let connect = |group: NodeGroup| {
            let mut builder = builder(&args.nodes, &args.votes, secrets, &group.urls)?;
            if args.embedded.is_some() {
                // an embedded node has not forgotten any lock
                builder = builder.restart_check(RestartCheck::Off);
            }
            let mut client = start(builder, &group)?;
            if let Some(shard) = &group.shard {
                client = client.shard(&**shard);
            }
            Ok((group, client))
        };
        let all: Vec<_> = groups.into_iter().map(connect).collect::<Result<_, _>>()?;
        let reporters = all
            .iter()
            .map(|(_, client)| tokio::spawn(report_nodes(client.watch_nodes(), report.clone())))
            .collect();
        Ok(Self {
            all,
            reporters,
            report: report.clone(),
        })
    }

    /// A request for all keys as one lock.
    pub(crate) fn request(&self) -> MultiRequest {
        let requests = self
            .all
            .iter()
            .map(|(it, client)| lock_across(client, it.keys.iter().cloned()));
        requests.fold(MultiRequest::new([]), MultiRequest::and)
    }

    /// A request for each key as a lock of its own.
    pub(crate) fn requests(&self) -> impl Iterator<Item = Request> {
        self.all
            .iter()
            .flat_map(|(it, client)| it.keys.iter().map(|key| client.lock(key)))
    }

    /// Waits up to `patience` until all nodes have confirmed the releases. Returns the nodes that have not, and logs them with
    /// this `warning`.
    pub(crate) async fn close(self, patience: Duration, warning: &str) -> Vec<String> {
        // without the map of slots, a client follows redirects, but no failover
        let lacks_map = |client: &Client| {
            !client.knows_all_slots() && client.nodes().iter().any(|it| it.problem.is_none())
        };
        if self.all.iter().any(|(_, client)| lacks_map(client)) {
            self.report.say(&report::warning(SLOTS_UNKNOWN, false));
        }
        let closing = self.all.iter().map(|(_, client)| client.close(patience));
        let mut unconfirmed = Vec::new();
        for closed in join_all(closing).await {
            unconfirmed.extend(closed.unconfirmed.iter().map(str::to_owned));
        }
        // the clients have their own threads, so they may close before their last changes are reported
        join_all(self.reporters).await;
        if !unconfirmed.is_empty() {
            tracing::warn!(nodes = unconfirmed.join(", "), "{warning}");
        }
        unconfirmed
    }
}

/// Reports at once if a node does not vote, so that the user knows why the command waits. Ends with the client.
async fn report_nodes(mut watch: NodeWatch, report: Report) {
    // by name, because the nodes of a cluster come and go
    let mut told: HashMap<String, (NodeStatus, Instant)> = HashMap::new();
    while let Some(nodes) = watch.changed().await {
        for node in nodes {
            let is_news = match told.get(&node.name) {
                Some((before, at)) => differs(&node, before, at.elapsed()),
                None => node.problem.is_some() || node.warning.is_some(),
            };
            if is_news && node.problem != Some(Problem::Connecting) {
                report.say(&report::node(&node));
                told.insert(node.name.clone(), (node, Instant::now()));
            }
        }
    }
}

/// Whether a node needs a new report. The last one was `told` this long `ago`.
fn differs(node: &NodeStatus, told: &NodeStatus, ago: Duration) -> bool {
    let is_new_problem = match (&node.problem, &told.problem) {
        // compares only the kind of cause, because the uptime of the server grows during a quarantine
        (Some(Problem::Quarantined(now)), Some(Problem::Quarantined(told))) => {
            discriminant(&now.cause) != discriminant(&told.cause)
                || now.left.saturating_add(ago) > told.left.saturating_add(NEW_QUARANTINE)
        }
        (now, told) => {
            now.as_ref().map(Problem::to_string) != told.as_ref().map(Problem::to_string)
        }
    };
    is_new_problem || node.warning.is_some() && node.warning != told.warning
}

/// A connection for commands that the lock client can't send, such as `SCAN` or `CLIENT LIST`. It has done its handshake.
pub(crate) struct AdminConnection {
    stream: Box<dyn Stream>,
    /// The address of the server, if sentinels have named it. The name of the node shows only the sentinels.
    primary: Option<Address>,
    session: Session<()>,
    opened: Instant,
    /// How long the node may be silent after a command.
    patience: Duration,
}

/// Fails if `work` takes longer than `patience`. The error does not name that time, which is often only the rest of `--wait`.
pub(crate) async fn within<T>(
    patience: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let no_answer = |_| io::Error::other("no answer in time: try a longer --wait");
    timeout(patience, work).await.map_err(no_answer)?
}

impl AdminConnection {
    /// Connects within `connect_timeout`, and does the handshake.
    ///
    /// # Errors
    /// The node can't be reached, or refuses the client.
    pub(crate) async fn open(
        url: NodeUrl,
        accept_eviction: bool,
        connect_timeout: Duration,
        patience: Duration,
    ) -> io::Result<Self> {
        let runtime: Arc<dyn Runtime> = Arc::new(TokioRuntime::current()?);
        let connected = within(connect_timeout, url.target().connect(&runtime).map(Ok)).await;
        // a port without TLS may never answer the handshake
        let hint = if url.config().tls {
            ", and check that this port has TLS"
        } else {
            ""
        };
        let (stream, primary) =
            connected.map_err(|late| io::Error::other(format!("{late}{hint}")))??;
        let mut config = url.config().clone();
        config.accept_eviction = accept_eviction;
        let mut connection = Self {
            stream,
            primary,
            session: Session::new(config, LIMITS),
            opened: Instant::now(),
            patience,
        };
        connection.session.open(connection.now());
        while !connection.session.is_ready() {
            connection.next_replies(|_| {}).await?;
        }
        Ok(connection)
    }

    /// What the server has reported about itself.
    pub(crate) const fn info(&self) -> &ServerInfo {
        self.session.info()
    }

    /// Sends a command and waits for its reply.
    ///
    /// # Errors
    /// The connection has failed. An error reply of the server is not an error here.
    pub(crate) async fn call<R>(
        &mut self,
        command: &[&[u8]],
        read: impl Fn(Value<'_>) -> R,
    ) -> io::Result<R> {
        let replies = self.call_all(&[command.to_vec()], read).await?;
        let reply = replies.into_iter().next();
        reply.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Sends several commands at once, and waits for all replies.
    pub(crate) async fn call_all<R>(
        &mut self,
        commands: &[Vec<&[u8]>],
        read: impl Fn(Value<'_>) -> R,
    ) -> io::Result<Vec<R>> {
        for command in commands {
            let mut encoded = BytesMut::new();
            encode::command(&mut encoded, command);
            self.session.send(self.now(), (), &encoded);
        }
        let mut replies = Vec::new();
        while replies.len() < commands.len() {
            self.next_replies(|received| match received {
                Received::Reply((), value, _) => replies.push(read(value)),
                Received::ChannelEnded(_) | Received::Message(..) | Received::Ready => {}
            })
            .await?;
        }
        Ok(replies)
    }

    /// Reads until at least one more reply is complete. Each read has `patience`, and the whole reply ten times as much, because
    /// it may be large.
    async fn next_replies(&mut self, mut on: impl FnMut(Received<'_, ()>)) -> io::Result<()> {
        let answered = self.session.answered();
        let reading = within(self.patience.saturating_mul(10), async {
            while self.session.answered() == answered && self.session.in_flight() > 0 {
                self.exchange(&mut on).await?;
            }
            Ok(())
        });
        reading.await.map_err(|error| match &self.primary {
            Some(primary) => io::Error::other(format!("primary {primary}: {error}")),
            None => error,
        })
    }

    /// Writes all output, then reads once.
    async fn exchange(&mut self, on: impl FnMut(Received<'_, ()>)) -> io::Result<()> {
        let mut output = BytesMut::new();
        let Ok(()) = self.session.write(self.now(), |bytes| {
            output.extend_from_slice(bytes);
            Ok::<_, !>(bytes.len())
        });
        while !output.is_empty() {
            let writing = poll_fn(|cx| self.stream.poll_write(cx, &output)).map(Ok);
            let Ok(written @ 1..) = within(self.patience, writing).await? else {
                // the server has hung up, but the read may still find its reason
                break;
            };
            output.advance(written);
        }
        let mut chunk = [0; CHUNK];
        let read = async {
            let read = poll_fn(|cx| self.stream.poll_read(cx, &mut chunk)).await;
            let reason = match read {
                Ok(0) => "the server closed the connection".to_owned(),
                Ok(length) => return Ok(length),
                Err(error) => error.to_string(),
            };
            let reason = self.session.explain_end(&reason);
            Err(io::Error::other(String::from(reason)))
        };
        let read = within(self.patience, read).await?;
        let bytes = chunk.get(..read).unwrap_or_default();
        self.session
            .receive(self.now(), bytes, on)
            .map_err(io::Error::other)
    }

    fn now(&self) -> quorlock_core::Instant {
        quorlock_core::Instant::since_origin(self.opened.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use quorlock_tokio::{Quarantine, QuarantineCause, Warning};

    use super::*;

    fn quarantined(left_secs: u64) -> NodeStatus {
        NodeStatus {
            name: "h:1".to_owned(),
            problem: Some(Problem::Quarantined(Quarantine {
                cause: QuarantineCause::Restarted(Duration::from_secs(30 - left_secs)),
                left: Duration::from_secs(left_secs),
            })),
            warning: None,
        }
    }

    #[test]
    fn a_state_is_told_once() {
        let ready = NodeStatus {
            problem: None,
            ..quarantined(0)
        };
        let unable = NodeStatus {
            warning: Some(Warning::CannotKill),
            ..ready.clone()
        };
        let silent = NodeStatus {
            problem: Some(Problem::Silent),
            ..ready.clone()
        };
        let table = [
            (&ready, &ready, false),
            (&quarantined(20), &ready, true),
            (&quarantined(19), &quarantined(20), false),
            (&quarantined(30), &quarantined(20), true),
            (&ready, &quarantined(20), true),
            (&silent, &quarantined(20), true),
            (&silent, &silent, false),
            (&unable, &ready, true),
            (&unable, &unable, false),
            (&ready, &unable, false),
        ];
        for (now, before, is_told) in table {
            let differs = differs(now, before, Duration::ZERO);
            assert_eq!(differs, is_told, "{now:?} after {before:?}");
        }
        let later = Duration::from_secs(10);
        assert!(differs(&quarantined(20), &quarantined(20), later));
    }
}
