//! The client that reads locks for `quorlock status`, `unlock`, `list` and `watch`.

use core::future::pending;
use core::time::Duration;
use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{FutureExt, TryFutureExt, join, join_all, ready};
use futures_util::stream::{FuturesUnordered, Stream, StreamExt};
use quorlock_resp::Value;
use quorlock_tokio::{
    Address, Client, Fencing, Holder, Keys, LockStatus, NodeStatus, NodeUrl, Owner, Problem,
    Runtime, Sentinels, Target, Timing, TokioRuntime,
};
use tokio::time::timeout;

use crate::args::AskArgs;
use crate::client::{AdminConnection, SLOTS_UNKNOWN, builder, start, within};
use crate::exit::Failed;
use crate::nodes::{NodeGroup, Secrets};
use crate::report::{Fields, Line, complain, millis, span};
use crate::seeds;

/// The error of a node that refuses all keys. Another `CLUSTERDOWN` concerns only one slot.
pub(crate) const CLUSTER_DOWN: &str = "CLUSTERDOWN The cluster is down";

/// How many digits of an owner tell one client from another.
const ID: usize = 8;

/// A sentinel, and the primary that it names. An error names the sentinel too.
pub(crate) type SentinelAnswer = (Address, io::Result<Address>);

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

/// Describes the state of a lock on one node, or on a quorum.
pub(crate) struct Holding {
    /// The state without the remaining time, such as "free".
    pub(crate) state: String,
    /// The remaining time, such as ", 3.0s left".
    pub(crate) rest: String,
    pub(crate) fields: Fields,
}

impl Holding {
    /// `client` is the name and address of the holder, from the client list of a server.
    pub(crate) fn new(holder: &Holder, client: Option<&str>) -> Self {
        let named = |state| Fields::of("state", state);
        let (state, fields, left) = match holder {
            Holder::Blocked(left) => {
                let state = "blocked by keys on some nodes, without a quorum";
                (state.to_owned(), named("blocked"), *left)
            }
            Holder::Done(left) => ("done".to_owned(), named("done"), Some(*left)),
            Holder::Free => ("free".to_owned(), named("free"), None),
            Holder::Held { owner, left } => {
                let owner = text(owner);
                let state = format!("held by {}", client.unwrap_or(short(&owner)));
                let fields = named("held").with("owner", owner).with("client", client);
                (state, fields, *left)
            }
            Holder::Unknown => {
                let state = "unknown, too few nodes could be read and trusted";
                (state.to_owned(), named("unknown"), None)
            }
        };
        let rest = match (holder, left.map(span)) {
            (Holder::Blocked(_), Some(left)) => format!(", free in {left}"),
            (Holder::Done(_), Some(left)) => format!(", again in {left}"),
            (Holder::Held { .. }, Some(left)) => format!(", {left} left"),
            (Holder::Blocked(_) | Holder::Held { .. }, None) => ", without a TTL".to_owned(),
            _ => String::new(),
        };
        let fields = fields.with("left_ms", left.map(millis));
        Self {
            state,
            rest,
            fields,
        }
    }

    /// Like [`new`](Self::new), with the details that the answers of the nodes show.
    pub(crate) fn of(status: &LockStatus, client: Option<&str>) -> Self {
        let mut holding = Self::new(&status.holder, client);
        let mut stored = status.nodes.iter().flat_map(|(_, it)| it);
        if matches!(status.holder, Holder::Blocked(_))
            && stored.all(|it| it.owner.is_none() || it.is_mark())
        {
            "blocked by the marks of a finished job on some nodes".clone_into(&mut holding.state);
        }
        holding.fields = holding.fields.with("error", why_unknown(status));
        holding
    }

    /// The line for the lock `key`.
    pub(crate) fn line(self, key: &Bytes) -> Line {
        let key = Keys::from(key.clone());
        let text = format!("{key}: {}{}", self.state, self.rest);
        Line::new(text, Fields::default().with_keys(&key).and(self.fields))
    }
}

impl Observer {
    /// Starts a client. With [`Fencing::On`], it uses only the nodes where this user may raise the token counters.
    pub(crate) fn start(
        args: &AskArgs,
        secrets: &Secrets,
        group: &NodeGroup,
        fencing: Fencing,
    ) -> Result<Self, Failed> {
        // most of the time is needed to connect
        let patience = (args.wait / 4).max(Duration::from_millis(2));
        let timing = Timing {
            // shorter than --wait, so that the command can report a silent node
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
        Ok(Self {
            client: start(builder, group)?,
            urls: group.nodes()?,
            secrets: secrets.clone(),
            accept_eviction: args.nodes.accept_eviction,
            connect_timeout: timing.connect_timeout,
            patience,
            names: HashMap::new(),
        })
    }

    /// Waits until the client knows the state of each node, and has dropped the seeds without slots. Waits at most for `limit`.
    pub(crate) async fn wait_for_nodes(&self, limit: Duration) {
        let (client, mut watch) = (&self.client, self.client.watch_nodes());
        let all_known = async {
            while watch.changed().await.is_some() {
                let is_known = |node: &NodeStatus| {
                    node.problem != Some(Problem::Connecting)
                        && (!client.is_cluster() || client.primaries().contains(&node.name))
                };
                // the slots come first, because they add nodes that are not connected yet
                if client.knows_all_slots() && client.nodes().iter().all(is_known) {
                    return;
                }
            }
        };
        let _ = timeout(limit, all_known).await;
    }

    /// Waits for the nodes of a client that has just started, for most of `--wait`. If that is too short, it tells the user, and
    /// the command shows what the client knows.
    ///
    /// # Errors
    /// The URLs lead to different clusters.
    pub(crate) async fn connect_all(&self, args: &AskArgs) -> Result<(), Failed> {
        let (client, limit) = (&self.client, args.wait / 8 * 3);
        let seeds = seeds::to_check(&args.nodes, &self.secrets, &self.urls);
        let checking = seeds::check(&seeds, limit, Duration::MAX, pending());
        let connecting = async {
            self.wait_for_nodes(args.wait / 2).await;
            let mut slow = client.nodes();
            slow.retain(|it| it.problem == Some(Problem::Connecting));
            let rest = (args.wait / 2).saturating_sub(self.patience);
            self.wait_for_nodes(rest).await;
            slow
        };
        let (answers, slow) = join(checking, connecting).await;
        answers?.warnings.iter().for_each(complain);
        let nodes = client.nodes();
        let voting = nodes.iter().filter(|it| it.problem.is_none());
        let has_answered =
            |it: &NodeStatus| matches!(it.problem, None | Some(Problem::Quarantined(_)));
        // a longer --wait does not help a node that has failed early, or has answered in the end
        let has_timed_out = |node: &NodeStatus| {
            matches!(
                node.problem,
                Some(Problem::Connecting | Problem::Disconnected(_) | Problem::Silent)
            ) && slow.iter().any(|it| it.name == node.name)
        };
        if !client.knows_all_slots() && !nodes.is_empty() && nodes.iter().all(has_answered) {
            complain(SLOTS_UNKNOWN);
        } else if nodes.iter().any(has_timed_out) && voting.count() < client.votes_needed() {
            complain("too few nodes are ready: if they are far away, give a longer --wait");
        }
        Ok(())
    }

    /// Describes the state of a lock. The holder has a name if [`find_holders`](Self::find_holders) has found it.
    pub(crate) fn holding(&self, status: &LockStatus) -> Holding {
        let client = client_id(status).and_then(|id| self.names.get(&id)?.as_deref());
        Holding::of(status, client)
    }

    /// Asks for the names and addresses of the clients that hold these locks, unless it knows them. It may forget the holders of
    /// other locks. Each node may take up to `limit`. Returns false if it has asked, and no node has answered.
    pub(crate) async fn find_holders(
        &mut self,
        locks: impl IntoIterator<Item = &LockStatus>,
        limit: Duration,
    ) -> bool {
        let ids: HashSet<_> = locks.into_iter().filter_map(client_id).collect();
        if ids.iter().all(|id| self.names.contains_key(id)) {
            return true;
        }
        // Forget the other clients, or `watch` would collect names without end. The answers below bring back those that are still
        // connected.
        self.names.retain(|id, _| ids.contains(id));
        let answers = self.ask_all(limit, clients);
        let answers = answers.filter_map(|(_, answer)| ready(answer.ok()));
        // a holder is connected to a quorum
        let answers: Vec<_> = answers.take(self.nodes_to_meet_quorum()).collect().await;
        if answers.is_empty() {
            return false;
        }
        let known = answers.into_iter().flatten();
        self.names.extend(known.map(|(id, name)| (id, Some(name))));
        // remembers the clients that are gone, so that it does not ask for them again
        for id in ids {
            self.names.entry(id).or_default();
        }
        true
    }

    /// How many nodes we must ask to reach at least one node of each quorum.
    pub(crate) fn nodes_to_meet_quorum(&self) -> usize {
        let nodes = self.client.nodes().len();
        nodes.saturating_sub(self.client.votes_needed()) + 1
    }

    /// Calls `ask` for all nodes at the same time, each with a new connection. Returns the results in the order in which they
    /// come. The `limit` applies to each node, so that a slow one does not hide the answers of the others.
    pub(crate) fn ask_all<T, F: Future<Output = io::Result<T>>>(
        &self,
        limit: Duration,
        ask: impl Fn(AdminConnection) -> F + Copy,
    ) -> impl Stream<Item = (NodeStatus, io::Result<T>)> {
        let ask_node = move |node: NodeStatus| async move {
            let answer = within(limit, self.connect(&node).and_then(ask)).await;
            (node, answer)
        };
        let nodes = self.client.nodes().into_iter();
        nodes.map(ask_node).collect::<FuturesUnordered<_>>()
    }

    /// The names of the seeds that are cut off from their cluster, among those that the client does not use as nodes.
    pub(crate) async fn seeds_cut_off(&self) -> Vec<String> {
        let nodes = self.client.nodes();
        let is_other = |url: &&NodeUrl| nodes.iter().all(|node| node.name != url.name());
        let ask = async |url: &NodeUrl| {
            let mut seed = self.open(url.clone()).await.ok()?;
            let is_down = is_cluster_down(&mut seed).await.ok()?;
            // a node that has left its cluster says so too, but it can't have given the client an old map
            (is_down && !knows_no_slots(&mut seed).await).then(|| url.name().to_owned())
        };
        let answers = join_all(self.urls.iter().filter(is_other).map(ask)).await;
        answers.into_iter().flatten().collect()
    }

    /// Asks each sentinel on its own for its primary. The client does not report what a single sentinel says, because one answer
    /// is enough for it. This leaves out nodes with fewer than two sentinels.
    pub(crate) async fn ask_sentinels(&self) -> Vec<(String, Vec<SentinelAnswer>)> {
        let ask = async |all: &Sentinels, sentinel: &Address| {
            let runtime: Arc<dyn Runtime> = Arc::new(TokioRuntime::current()?);
            let alone = Arc::new(Sentinels {
                sentinels: vec![sentinel.clone()],
                ..all.clone()
            });
            let answer = within(self.connect_timeout, alone.primary(&runtime).map(Ok)).await;
            let named = |late| format!("sentinel {sentinel}: {late}");
            answer.map_err(|late| io::Error::new(io::ErrorKind::TimedOut, named(late)))?
        };
        let ask_all = async |url: &NodeUrl| match self.secrets.add_to(url.clone()).target() {
            Target::Watched(all) if all.sentinels.len() > 1 => {
                let answers = join_all(all.sentinels.iter().map(|it| ask(all, it))).await;
                let answers = all.sentinels.iter().cloned().zip(answers);
                Some((url.name().to_owned(), answers.collect()))
            }
            Target::Fixed(_) | Target::Watched(_) => None,
        };
        let nodes = join_all(self.urls.iter().map(ask_all)).await;
        nodes.into_iter().flatten().collect()
    }

    /// Whether the primary that has answered for this lock says that its cluster is down.
    ///
    /// # Errors
    /// That node could not be asked.
    pub(crate) async fn is_cut_off(&self, lock: &LockStatus) -> io::Result<bool> {
        let has_answered =
            |node: &NodeStatus| lock.nodes.iter().any(|(name, _)| *name == node.name);
        if self.client.is_cluster()
            && let Some(node) = self.client.nodes().into_iter().find(has_answered)
        {
            return is_cluster_down(&mut self.connect(&node).await?).await;
        }
        Ok(false)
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
        let scheme = if seed.config().tls { "rediss" } else { "redis" };
        let node: NodeUrl = format!("{scheme}://{name}").parse().ok()?;
        Some(seed.at(node.target().clone()))
    }
}

/// The errors of the nodes, if the state of a lock is unknown because of them.
pub(crate) fn why_unknown(lock: &LockStatus) -> Option<String> {
    if lock.holder != Holder::Unknown {
        return None;
    }
    let errors = lock.nodes.iter().filter_map(|(node, stored)| {
        let error = stored.as_ref().err()?;
        Some(format!("{node}: {error}"))
    });
    let errors: Vec<String> = errors.collect();
    (!errors.is_empty()).then(|| errors.join("; "))
}

/// The first digits of the owner that holds a lock.
fn client_id(lock: &LockStatus) -> Option<String> {
    match &lock.holder {
        Holder::Held { owner, .. } => text(owner).get(..ID).map(str::to_owned),
        Holder::Blocked(_) | Holder::Done(_) | Holder::Free | Holder::Unknown => None,
    }
}

/// Whether a node is cut off from its cluster. Such a node may have an old map of slots, but it still answers some commands.
///
/// This sends both `CLUSTER INFO` and `GETRANGE`, because each can miss that: the user may lack permission for the first,
/// and with `cluster-allow-reads-when-down` the second succeeds. It sends no write, because a write blocks during a failover.
pub(crate) async fn is_cluster_down(node: &mut AdminConnection) -> io::Result<bool> {
    let probes: [Vec<&[u8]>; 2] = [
        vec![b"CLUSTER", b"INFO"],
        vec![b"GETRANGE", b"quorlock:probe", b"0", b"0"],
    ];
    let is_down = |reply: Value<'_>| match reply.as_error() {
        Some(line) => text(line).starts_with(CLUSTER_DOWN),
        None => text(reply.as_bytes().unwrap_or_default()).contains("cluster_state:fail"),
    };
    Ok(node.call_all(&probes, is_down).await?.contains(&true))
}

/// Whether a node says that no hash slot has a primary.
async fn knows_no_slots(node: &mut AdminConnection) -> bool {
    let read = |reply: Value<'_>| text(reply.as_bytes().unwrap_or_default());
    let info = node.call(&[b"CLUSTER", b"INFO"], read).await;
    info.is_ok_and(|info| info.contains("cluster_slots_assigned:0"))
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
