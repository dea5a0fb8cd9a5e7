//! Who holds a lock: `quorlock list`, `quorlock watch`, and the client that reads locks for them and for `quorlock status`.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::time::SystemTime;

use bytes::Bytes;
use futures_util::future::{TryFutureExt, join, join_all};
use humantime::format_rfc3339_seconds;
use quorlock_resp::{Items, Value};
use quorlock_tokio::{
    Address, Client, CommandError, Fencing, Holder, Keys, LockStatus, NodeStatus, NodeUrl, Owner,
    Problem, Target, Timing, Warning,
};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::termios::tcgetwinsize;
use tokio::time::{Instant, sleep, timeout};

use crate::args::{AskArgs, ListArgs, LockArgs};
use crate::client::{AdminConnection, block_on, builder, start, within};
use crate::exit::{Exit, Failed};
use crate::nodes::{NodeGroup, Secrets};
use crate::report::{self, Fields, Line, complain, millis, printable, span, unix_millis, written};

/// The error of a node that refuses all keys. Another `CLUSTERDOWN` concerns only one slot.
pub(crate) const CLUSTER_DOWN: &str = "CLUSTERDOWN The cluster is down";

/// How many digits of an owner tell one client from another.
const ID: usize = 8;

/// How many keys a node looks at in one `SCAN`. Meanwhile it serves no other client.
const PAGE: &[u8] = b"500";

/// How many locks are read at the same time.
const AT_ONCE: usize = 1_000;

/// The time between two requests to the nodes.
const PAUSE: Duration = Duration::from_millis(250);

/// The assumed width of a terminal that does not report one.
const COLUMNS: u16 = 80;

/// Moves to the start of the line and clears it.
const CLEAR: &str = "\r\x1b[K";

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
                let state = "blocked by keys on some nodes, without a holder";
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
                let state = "unknown, too few nodes could be read";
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

    /// The line for the lock `key`.
    pub(crate) fn line(self, key: &Bytes) -> Line {
        let key = Keys::from(key.clone());
        let text = format!("{key}: {}{}", self.state, self.rest);
        Line::new(text, Fields::default().with_keys(&key).and(self.fields))
    }
}

impl Observer {
    /// Starts a client. With [`Fencing::On`], it uses only the nodes where this user may raise the token counters.
    ///
    /// # Errors
    /// The configuration is not valid.
    pub(crate) fn start(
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
        Ok(Self {
            client: start(builder)?,
            urls: group.nodes()?,
            secrets: secrets.clone(),
            accept_eviction: args.nodes.accept_eviction,
            connect_timeout: timing.connect_timeout,
            patience,
            names: HashMap::new(),
        })
    }

    /// Waits until the client knows the state of each node, but at most for `limit`.
    pub(crate) async fn wait_for_nodes(&self, limit: Duration) {
        let (client, mut watch) = (&self.client, self.client.watch_nodes());
        let all_known = async {
            while watch.changed().await.is_some() {
                let is_known = |node: &NodeStatus| node.problem != Some(Problem::Connecting);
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
    pub(crate) async fn connect_all(&self, args: &AskArgs) {
        let (client, began) = (&self.client, Instant::now());
        self.wait_for_nodes(args.wait.saturating_sub(self.patience))
            .await;
        let nodes = client.nodes();
        let voting = nodes.iter().filter(|it| it.problem.is_none());
        let has_answered =
            |it: &NodeStatus| matches!(it.problem, None | Some(Problem::Quarantined(_)));
        let has_timed_out = began.elapsed() >= self.connect_timeout;
        if !client.knows_all_slots() && !nodes.is_empty() && nodes.iter().all(has_answered) {
            complain(
                "some hash slots have no primary, or the cluster announces no address for a primary, or this \
                 user lacks the right +cluster|slots",
            );
        } else if has_timed_out && voting.count() < client.votes_needed() {
            complain("some nodes have not answered: if they are far away, give a longer --wait");
        }
    }

    /// Describes the state of a lock. The holder has a name if [`find_holders`](Self::find_holders) has found it.
    pub(crate) fn holding(&self, status: &LockStatus) -> Holding {
        let client = client_id(status).and_then(|id| self.names.get(&id)?.as_deref());
        Holding::new(&status.holder, client)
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
    async fn ask_other_seeds<T, F: Future<Output = io::Result<T>>>(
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
fn client_id(lock: &LockStatus) -> Option<String> {
    match &lock.holder {
        Holder::Held { owner, .. } => text(owner).get(..ID).map(str::to_owned),
        Holder::Blocked(_) | Holder::Done(_) | Holder::Free | Holder::Unknown => None,
    }
}

/// The error of a node that is cut off from its cluster. Such a node may have an old map of slots, but it still answers some commands.
///
/// The user may lack the right to run `CLUSTER INFO`, and with `cluster-allow-reads-when-down` the node serves `GETRANGE`. So this
/// sends both. A write would block while a failover pauses writes.
async fn cluster_error(node: &mut AdminConnection) -> io::Result<Option<String>> {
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

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The first digits of an owner, enough to recognise it.
fn short(owner: &str) -> &str {
    match Owner::from_text(owner.as_bytes()) {
        Some(_) => owner.get(..ID).unwrap_or(owner),
        None => owner,
    }
}

/// `quorlock list`: finds the locks of all groups.
///
/// # Errors
/// There are no nodes, or the configuration is not valid.
pub(crate) fn list(args: &ListArgs) -> Result<(Vec<Line>, Exit), Failed> {
    let groups = NodeGroup::all(&args.ask.nodes)?;
    let secrets = Secrets::read(&args.ask.nodes)?;
    block_on(async {
        let (mut lines, mut exit) = (Vec::new(), Exit::SUCCESS);
        // shards may share their servers, and then each of them finds the same lock
        let mut listed = BTreeSet::new();
        for group in groups {
            let mut observer = Observer::start(&args.ask, &secrets, &group, Fencing::Off)?;
            observer.connect_all(&args.ask).await;
            let pattern = args.pattern.as_bytes();
            let is_cluster = observer.client.is_cluster();
            let answers =
                observer.ask_all(Duration::MAX, |node| locks_of(node, pattern, is_cluster));
            // a seed that is cut off may have given the client an old map of slots
            let seeds = observer.ask_other_seeds(async |mut seed| cluster_error(&mut seed).await);
            let (answers, seeds) = join(answers, seeds).await;
            // several nodes have the same lock
            let (mut keys, mut unread) = (BTreeSet::new(), BTreeMap::new());
            for (node, answer) in answers {
                match answer {
                    Ok(found) => keys.extend(found),
                    Err(error) => _ = unread.insert(node, error.to_string()),
                }
            }
            unread.extend(
                seeds
                    .into_iter()
                    .filter_map(|(seed, it)| Some((seed, it.ok()??))),
            );
            // each lock is on a quorum, so the list can miss one only if a whole quorum fails
            let client = &observer.client;
            let quorum = if is_cluster { 1 } else { client.votes_needed() };
            for node in client.nodes() {
                if let Some(warning @ Warning::InCluster) = node.warning {
                    complain(format_args!("{}: {warning}", node.name));
                }
                // such a node may have forgotten a lock whose holder still acts
                if let Some(problem @ Problem::Quarantined(_)) = node.problem {
                    unread.entry(node.name).or_insert(problem.to_string());
                }
            }
            let mut unread: Vec<_> = unread
                .iter()
                .map(|(node, why)| format!("{node}: {why}"))
                .collect();
            if !client.knows_all_slots() {
                unread.push("the primary of some hash slots is not known".to_owned());
            }
            if unread.len() >= quorum {
                let unread = unread.join("; ");
                complain(format_args!(
                    "the list may be incomplete, because too few nodes could be read and trusted: {unread}"
                ));
                exit = Exit::UNAVAILABLE;
            }
            let keys: Vec<Bytes> = keys.into_iter().collect();
            let mut held = Vec::new();
            for some in keys.chunks(AT_ONCE) {
                let answers = join_all(some.iter().map(|key| observer.client.inspect(key))).await;
                for (key, answer) in some.iter().zip(answers) {
                    // an error means that this key can't be a lock
                    if let Ok(status) = answer
                        && status.holder != Holder::Free
                    {
                        held.push((key, status));
                    }
                }
            }
            // ask once for all locks, because `CLIENT LIST` blocks a server with many clients
            let locks = held.iter().map(|(_, status)| status);
            observer.find_holders(locks, Duration::MAX).await;
            for (key, status) in held {
                let holding = observer.holding(&status);
                if listed.insert((key.clone(), holding.state.clone())) {
                    lines.push(holding.line(key));
                }
            }
        }
        Ok((lines, exit))
    })
}

/// The keys of a node that have an owner as their value.
async fn locks_of(
    mut node: AdminConnection,
    pattern: &[u8],
    is_cluster: bool,
) -> io::Result<Vec<Bytes>> {
    /// The key is no string, it has just moved to another node, or this user may not access it and so can't lock it.
    const HARMLESS: [&str; 4] = ["WRONGTYPE ", "MOVED ", "ASK ", "permissions to access"];
    if is_cluster && let Some(line) = cluster_error(&mut node).await? {
        return Err(io::Error::other(line));
    }
    let mut found = Vec::new();
    let mut cursor = Bytes::from_static(b"0");
    loop {
        let scan: [&[u8]; 6] = [b"SCAN", &cursor, b"MATCH", pattern, b"COUNT", PAGE];
        let (next, keys) = node.call(&scan, page).await??;
        // reads one byte more than an owner has, to notice longer values
        let length = Owner::LEN.to_string();
        let mut commands: Vec<Vec<&[u8]>> = Vec::new();
        for key in &keys {
            if is_cluster {
                // a node that imports a slot shows its keys only after `ASKING`
                commands.push(vec![b"ASKING"]);
            }
            commands.push(vec![b"GETRANGE", key, b"0", length.as_bytes()]);
        }
        let mut replies = node.call_all(&commands, is_owner).await?.into_iter();
        for key in keys {
            let asking = if is_cluster { replies.next() } else { None };
            match (asking, replies.next()) {
                (_, Some(Ok(true))) => found.push(key),
                (Some(Err(refusal)), Some(Err(line))) if line.starts_with("MOVED ") => {
                    return Err(io::Error::other(refusal));
                }
                (_, Some(Err(line))) if !HARMLESS.iter().any(|words| line.contains(words)) => {
                    return Err(io::Error::other(line));
                }
                _ => {}
            }
        }
        if next == "0" {
            return Ok(found);
        }
        cursor = next;
    }
}

/// Reads a reply: whether its value is an owner, or the line of its error.
fn is_owner(reply: Value<'_>) -> Result<bool, String> {
    match reply.as_error() {
        Some(line) => Err(text(line)),
        None => Ok(reply.as_bytes().and_then(Owner::from_text).is_some()),
    }
}

/// Reads a reply to `SCAN`: the cursor for the next page, and the keys.
fn page(reply: Value<'_>) -> io::Result<(Bytes, Vec<Bytes>)> {
    if let Value::Error(line) = reply {
        return Err(io::Error::other(text(line)));
    }
    let read = |mut parts: Items<'_>| {
        let owned = |value: Value<'_>| value.as_bytes().map(Bytes::copy_from_slice);
        let next = owned(parts.next()?)?;
        let keys: Option<Vec<Bytes>> = parts.next()?.as_items()?.map(owned).collect();
        Some((next, keys?))
    };
    let page = reply.as_items().and_then(read);
    page.ok_or_else(|| io::Error::other(format!("SCAN answered {reply:?}")))
}

/// Why the state of a lock is unknown.
fn why_unknown(status: &LockStatus) -> Option<String> {
    let error = |(node, stored): &(String, Result<_, CommandError>)| {
        let error = stored.as_ref().err()?;
        Some(format!("{node}: {error}"))
    };
    let errors: Vec<String> = status.nodes.iter().filter_map(error).collect();
    (status.holder == Holder::Unknown).then(|| errors.join("; "))
}

/// `quorlock watch`: prints who has the lock, until it is interrupted or stdout is closed.
pub(crate) fn watch(args: &LockArgs) -> Exit {
    report::end(block_on(print_changes(args)).map(|()| Exit::SUCCESS))
}

async fn print_changes(args: &LockArgs) -> Result<(), Failed> {
    let group = NodeGroup::of_key(&args.ask.nodes, Some(&args.key))?;
    let secrets = Secrets::read(&args.ask.nodes)?;
    let mut observer = Observer::start(&args.ask, &secrets, &group, Fencing::Off)?;
    observer.connect_all(&args.ask).await;
    let mut out = io::stdout();
    let is_live = out.is_terminal() && !args.ask.json;
    let (mut former, mut line) = (None, String::new());
    loop {
        let status = observer.client.inspect(&args.key).await;
        let status = status.map_err(Failed::usage)?;
        observer.find_holders([&status], Duration::MAX).await;
        let lock = observer.holding(&status);
        let mut text = String::new();
        // two clients may have the same name and address
        let (state, client) = (lock.state.clone(), client_id(&status));
        let seen = Some((state.clone(), client));
        let is_new = seen != former;
        former = seen;
        if is_new {
            if is_live && !line.is_empty() {
                // keeps the previous state as a line of its own, without the remaining time
                text = format!("{CLEAR}{line}\n");
            }
            let now = format_rfc3339_seconds(SystemTime::now());
            line = printable(&format!("{now} {state}"));
            if let Some(error) = why_unknown(&status) {
                // a line of its own, because a terminal may be too narrow for both
                text.push_str(&(printable(&format!("{now} {error}")) + "\n"));
            }
        }
        if is_live {
            let columns = tcgetwinsize(&out).map_or(0, |size| size.ws_col);
            let columns = if columns == 0 { COLUMNS } else { columns };
            let shown = format!("{line}{}", lock.rest);
            text.push_str(CLEAR);
            text.extend(shown.chars().take(usize::from(columns) - 1));
        } else if is_new && args.ask.json {
            let fields = Fields::of("at_ms", unix_millis(Duration::ZERO))
                .and(lock.line(&args.key).fields)
                .with("error", why_unknown(&status));
            text = format!("{fields}\n");
        } else if is_new {
            text.extend([&line, "\n"]);
        }
        written(out.write_all(text.as_bytes()).and_then(|()| out.flush()))?;
        if is_closed(&out) {
            return Ok(());
        }
        sleep(PAUSE).await;
    }
}

/// Whether the reader of a pipe has closed it.
fn is_closed(pipe: &impl AsFd) -> bool {
    let at_once = Timespec::default();
    let mut pipe = [PollFd::new(pipe, PollFlags::empty())];
    let closed = PollFlags::ERR | PollFlags::HUP;
    poll(&mut pipe, Some(&at_once)).is_ok() && pipe[0].revents().intersects(closed)
}
