//! Reads who has a lock, without acquiring it.

use core::fmt;
use core::time::Duration;
use std::collections::{HashMap, HashSet};
use std::io;

use bytes::Bytes;
use futures_util::future::{TryFutureExt, join_all};
use quorlock_resp::Value;
use quorlock_tokio::{
    Address, Client, Fencing, Holder, Keys, LockStatus, NodeStatus, NodeUrl, Owner, Problem,
    Target, Timing,
};
use serde::Serialize;
use tokio::time::{Instant, timeout};

use crate::args::AskArgs;
use crate::client::{builder, start};
use crate::connection::{AdminConnection, within};
use crate::exit::Failed;
use crate::nodes::{NodeGroup, Secrets};
use crate::report::{KeyNames, Millis, complain, span};

/// The error of a node that refuses all keys. Another `CLUSTERDOWN` concerns only one slot.
pub(crate) const CLUSTER_DOWN: &str = "CLUSTERDOWN The cluster is down";

/// How many digits of an owner tell one client from another.
const ID: usize = 8;

/// A client that takes no locks.
#[derive(Clone)]
pub(crate) struct Observer {
    pub(crate) client: Client,
    urls: Vec<NodeUrl>,
    secrets: Secrets,
    accept_eviction: bool,
    /// Longer than `patience`, because it includes the wait for sentinels that are frozen.
    connect_timeout: Duration,
    patience: Duration,
    /// The name and address of each known client, by the first digits of its owners.
    names: HashMap<String, Option<String>>,
}

/// The state of a lock on a quorum of the nodes.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct KeyLine {
    #[serde(flatten)]
    key: KeyNames,
    #[serde(flatten)]
    pub(crate) holding: Holding,
}

/// The state of a lock on one node, or on a quorum. In JSON, `state` is the name of the variant.
#[derive(Clone, Debug, Serialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub(crate) enum Holding {
    Blocked {
        #[serde(rename = "left_ms", skip_serializing_if = "Option::is_none")]
        left: Option<Millis>,
    },
    /// The mark of a job that is done.
    Done {
        #[serde(rename = "left_ms")]
        left: Millis,
    },
    Free,
    Held {
        owner: String,
        /// The name and address of the holder, from the client list of a server.
        #[serde(skip_serializing_if = "Option::is_none")]
        client: Option<String>,
        /// When the lock is free, if its lease is not renewed; `None` if its key does not expire.
        #[serde(rename = "left_ms", skip_serializing_if = "Option::is_none")]
        left: Option<Millis>,
    },
    Unknown {
        /// The error of one node; `None` for a quorum.
        #[serde(skip_serializing_if = "Option::is_none")]
        error: Option<String>,
    },
}

impl Holding {
    /// The state without the remaining time, such as "free".
    pub(crate) fn state(&self) -> String {
        match self {
            Self::Blocked { .. } => "blocked by keys on some nodes, without a holder".to_owned(),
            Self::Done { .. } => "done".to_owned(),
            Self::Free => "free".to_owned(),
            Self::Held { owner, client, .. } => {
                format!("held by {}", client.as_deref().unwrap_or(short(owner)))
            }
            Self::Unknown { error: Some(error) } => error.clone(),
            Self::Unknown { error: None } => "unknown, too few nodes could be read".to_owned(),
        }
    }

    /// The remaining time, such as ", 3.0s left".
    pub(crate) fn rest(&self) -> String {
        match self {
            Self::Done { left } => format!(", again in {}", span(left.0)),
            Self::Blocked { left: Some(left) } => format!(", free in {}", span(left.0)),
            Self::Blocked { left } | Self::Held { left, .. } => match left {
                Some(left) => format!(", {} left", span(left.0)),
                None => ", without a TTL".to_owned(),
            },
            Self::Free | Self::Unknown { .. } => String::new(),
        }
    }
}

impl Observer {
    /// Starts a client, and waits until it knows the state of each node. With [`Fencing::On`], it uses only the nodes where this
    /// user may raise the token counters.
    ///
    /// # Errors
    /// The configuration is not valid.
    pub(crate) async fn start(
        args: &AskArgs,
        secrets: &Secrets,
        group: &NodeGroup,
        fencing: Fencing,
    ) -> Result<Self, Failed> {
        // most of the time is needed to connect
        let patience = (args.wait / 4).max(Duration::from_millis(2));
        let timing = Timing {
            // times out before --wait, so that the command can report a silent node
            connect_timeout: (args.wait / 10 * 7).max(patience),
            round_timeout: patience,
            ..Timing::DEFAULT
        };
        let mut builder = builder(&args.nodes, &args.votes, secrets, &group.urls)?
            .timing(timing)
            .fencing(fencing);
        if let Some(mut replication) = args.votes.replicas.replication() {
            // this client takes no locks, so it only has to know whether the user may wait for replicas
            replication.timeout = replication.timeout.min(patience / 2);
            builder = builder.replicas(replication);
        }
        let began = Instant::now();
        let client = start(builder)?;
        let mut watch = client.watch_nodes();
        let all_known = async {
            while watch.changed().await.is_some() {
                let is_known = |node: &NodeStatus| node.problem != Some(Problem::Connecting);
                // the slots come first, because they add nodes that are not connected yet
                if client.knows_all_slots() && client.nodes().iter().all(is_known) {
                    return;
                }
            }
        };
        // if this takes too long, the command shows what the client knows
        let _ = timeout(args.wait.saturating_sub(patience), all_known).await;
        let nodes = client.nodes();
        let voting = nodes.iter().filter(|it| it.problem.is_none());
        let has_answered =
            |it: &NodeStatus| matches!(it.problem, None | Some(Problem::Quarantined(_)));
        let has_timed_out = began.elapsed() >= timing.connect_timeout;
        if !client.knows_all_slots() && !nodes.is_empty() && nodes.iter().all(has_answered) {
            complain(
                "some hash slots have no primary, or the cluster announces no address for a primary, or this \
                 user lacks the right +cluster|slots",
            );
        } else if has_timed_out && voting.count() < client.votes_needed() {
            complain("some nodes have not answered: if they are far away, give a longer --wait");
        }
        Ok(Self {
            client,
            urls: group.nodes()?,
            secrets: secrets.clone(),
            accept_eviction: args.nodes.accept_eviction,
            connect_timeout: timing.connect_timeout,
            patience,
            names: HashMap::new(),
        })
    }

    /// Describes the state of a lock. The holder has a name if [`find_holders`](Self::find_holders) has found it.
    pub(crate) fn line(&self, key: Bytes, status: &LockStatus) -> KeyLine {
        let holding = match &status.holder {
            Holder::Blocked(left) => Holding::Blocked {
                left: left.map(Millis),
            },
            Holder::Done(left) => Holding::Done {
                left: Millis(*left),
            },
            Holder::Free => Holding::Free,
            Holder::Held { owner, left } => Holding::Held {
                owner: text(owner),
                client: client_id(status).and_then(|id| self.names.get(&id)?.clone()),
                left: left.map(Millis),
            },
            Holder::Unknown => Holding::Unknown { error: None },
        };
        let key = KeyNames(Keys::from(key));
        KeyLine { key, holding }
    }

    /// Asks for the names and addresses of the clients that hold these locks, unless it knows them. It may forget the
    /// holders of other locks. Each node may take up to `limit`.
    pub(crate) async fn find_holders(
        &mut self,
        locks: impl IntoIterator<Item = &LockStatus>,
        limit: Duration,
    ) {
        let ids: HashSet<_> = locks.into_iter().filter_map(client_id).collect();
        if ids.iter().all(|id| self.names.contains_key(id)) {
            return;
        }
        // `watch` would collect names without end, and the nodes list all connected clients again
        self.names.retain(|id, _| ids.contains(id));
        for (_, answer) in self.ask_all(limit, clients).await {
            let Ok(known) = answer else { continue };
            let known = known.into_iter().map(|(id, name)| (id, Some(name)));
            self.names.extend(known);
            // remembers the clients that are gone, so that it does not ask for them again
            for id in &ids {
                self.names.entry(id.clone()).or_default();
            }
        }
    }

    /// Calls `ask` for all nodes at the same time, each with a new connection. Returns the results by the names of the
    /// nodes. The `limit` applies to each node, so that a slow one does not hide the answers of the others.
    pub(crate) async fn ask_all<T, F: Future<Output = io::Result<T>>>(
        &self,
        limit: Duration,
        ask: impl Fn(AdminConnection) -> F,
    ) -> Vec<(String, io::Result<T>)> {
        let ask_node = async |node: NodeStatus| {
            let answer = within(limit, self.connect(&node).and_then(&ask)).await;
            (node.name, answer)
        };
        join_all(self.client.nodes().into_iter().map(ask_node)).await
    }

    /// Like [`ask_all`](Self::ask_all), for the seeds of a cluster that the client does not use as nodes.
    pub(crate) async fn ask_other_seeds<T, F: Future<Output = io::Result<T>>>(
        &self,
        ask: impl Fn(AdminConnection) -> F,
    ) -> Vec<(String, io::Result<T>)> {
        let nodes = self.client.nodes();
        let is_other = |url: &&NodeUrl| nodes.iter().all(|node| node.name != url.name());
        let ask_seed = async |url: &NodeUrl| {
            let answer = self.open(url.clone()).and_then(&ask).await;
            (url.name().to_owned(), answer)
        };
        join_all(self.urls.iter().filter(is_other).map(ask_seed)).await
    }

    /// Whether the primary that has answered for this lock says that its cluster is down.
    pub(crate) async fn is_cut_off(&self, lock: &LockStatus) -> bool {
        let has_answered =
            |node: &NodeStatus| lock.nodes.iter().any(|(name, _)| *name == node.name);
        if self.client.is_cluster()
            && let Some(node) = self.client.nodes().into_iter().find(has_answered)
            && let Ok(mut node) = self.connect(&node).await
        {
            return matches!(cluster_error(&mut node).await, Ok(Some(_)));
        }
        false
    }

    /// Opens a new connection to a node, unless the client knows that it can't be used.
    async fn connect(&self, node: &NodeStatus) -> io::Result<AdminConnection> {
        let url = match &node.problem {
            None | Some(Problem::Quarantined(_)) => self.url(&node.name),
            Some(problem) => return Err(io::Error::other(problem.to_string())),
        };
        let url = url.ok_or_else(|| io::Error::other("its address is unknown"))?;
        self.open(url).await
    }

    async fn open(&self, url: NodeUrl) -> io::Result<AdminConnection> {
        AdminConnection::open(
            // the password may have changed since the command has started
            self.secrets.add_to(url),
            self.accept_eviction,
            self.connect_timeout,
            self.patience,
        )
        .await
    }

    /// The URL of the node with this name. A cluster has more nodes than those on the command line.
    fn url(&self, name: &str) -> Option<NodeUrl> {
        if let Some(url) = self.urls.iter().find(|url| url.name() == name) {
            return Some(url.clone());
        }
        let seed = self.urls.first()?;
        match (seed.target(), name.parse::<NodeUrl>().ok()?.target()) {
            (
                Target::Fixed(Address::Tcp { tls, .. }),
                Target::Fixed(Address::Tcp { host, port, .. }),
            ) => Some(seed.at(Target::Fixed(Address::Tcp {
                host: host.clone(),
                port: *port,
                tls: tls.clone(),
            }))),
            _ => None,
        }
    }
}

/// The first digits of the owner that holds a lock.
pub(crate) fn client_id(lock: &LockStatus) -> Option<String> {
    match &lock.holder {
        Holder::Held { owner, .. } => text(owner).get(..ID).map(str::to_owned),
        Holder::Blocked(_) | Holder::Done(_) | Holder::Free | Holder::Unknown => None,
    }
}

/// The error of a node that is cut off from its cluster. Such a node may have an old map of slots, but it still answers some commands.
///
/// The user may lack the right to run `CLUSTER INFO`, and with `cluster-allow-reads-when-down` the node serves `GETRANGE`. So this
/// sends both. A write would block while a failover pauses writes.
pub(crate) async fn cluster_error(node: &mut AdminConnection) -> io::Result<Option<String>> {
    let probes: [Vec<&[u8]>; 2] = [
        vec![b"CLUSTER", b"INFO"],
        vec![b"GETRANGE", b"quorlock:probe", b"0", b"0"],
    ];
    let is_down = |reply: Value<'_>| match reply.as_error() {
        Some(line) => text(line).starts_with(CLUSTER_DOWN),
        None => text(reply.as_bytes().unwrap_or_default()).contains("cluster_state:fail"),
    };
    let is_down = node.call_all(&probes, is_down).await?.contains(&true);
    Ok(is_down.then(|| CLUSTER_DOWN.to_owned()))
}

/// The clients of a node, by the first digits of their owners. These digits follow the `@` in the name of a client.
async fn clients(mut node: AdminConnection) -> io::Result<HashMap<String, String>> {
    node.call(&[b"CLIENT", b"LIST"], |reply| {
        let list = reply.as_bytes().unwrap_or_default();
        let client = |line: &str| {
            let field = |name: &str| line.split(' ').find_map(|field| field.strip_prefix(name));
            let (name, id) = field("name=")?.rsplit_once('@')?;
            let (host, _port) = field("addr=")?.rsplit_once(':')?;
            Some((id.to_owned(), format!("{name} at {host}")))
        };
        text(list).lines().filter_map(client).collect()
    })
    .await
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The first digits of an owner, enough to recognise it.
fn short(owner: &str) -> &str {
    match Owner::from_text(owner.as_bytes()) {
        Some(_) => owner.get(..ID).unwrap_or(owner),
        None => owner,
    }
}

impl fmt::Display for KeyLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.key, self.holding)
    }
}

impl fmt::Display for Holding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.state(), self.rest())
    }
}
