//! The handle of a client.

use core::hash::{Hash, Hasher};
use core::time::Duration;
use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use quorlock_core::event::{Holder, Inspected};
use quorlock_core::{
    CommandError, CoreClient, InspectFor, Instant, Keys, NodeSet, Owner, Problem, RequestError,
    StoredLock, Timing,
};
use smallvec::SmallVec;

use crate::events::{ClientEvent, Events, Metrics};
use crate::guard::Guard;
use crate::nodes::{NodeNames, NodeStatus, NotReady, named};
use crate::request::Request;
use crate::runtime::{self, Runtime};
use crate::shared::{ClientState, Handle};

/// How long `inspect` and `unlock` wait for a connection that the client has just begun.
const CONNECT_PATIENCE: Duration = Duration::from_millis(500);

/// How long `unlock` waits for the commands that another client has on their way to the nodes.
const IN_TRANSIT: Duration = Duration::from_millis(200);

/// A client for one group of lock nodes. It is cheap to clone, and all clones are the same client.
///
/// When the last clone is dropped, and no guard, request, job or semaphore of the client is left, the client releases all locks.
/// The drop first blocks for up to 50 ms, until the releases are sent. If the runtime
/// [has its own thread](crate::Runtime::has_own_thread), the drop uses the rest of that time to wait for the answers. After a
/// [job](Self::job), it then also waits until all nodes have the mark, but at most until two seconds after the job. The client's
/// task gives slow nodes up to two seconds to confirm. [`close`](Self::close) waits for them, and returns the nodes that have
/// not confirmed.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) handle: Arc<Handle>,
}

impl Client {
    pub(crate) fn new(state: Arc<ClientState>) -> Self {
        Self {
            handle: Arc::new(Handle { state, shard: None }),
        }
    }

    /// A clone of this client that names a shard in its errors and guards. This is for programs that spread their keys over
    /// several clients.
    #[must_use]
    pub fn shard(&self, name: impl Into<Arc<str>>) -> Self {
        let unnamed = self.handle.shard.as_ref().map_or(&self.handle, |it| &it.1);
        let handle = Arc::new(Handle {
            state: Arc::clone(&self.handle.state),
            shard: Some((name.into(), Arc::clone(unnamed))),
        });
        Self { handle }
    }

    /// Starts a request for the lock `key`.
    ///
    /// A key must not begin with `quorlock:` or contain `:quorlock-queue`. Apart from that, `:` has no special meaning.
    pub fn lock(&self, key: impl AsRef<[u8]>) -> Request {
        Request::new(Arc::clone(&self.handle), Ok(owned(key).into()))
    }

    /// Starts a request for one lock on all of `keys`. The nodes grant all keys or none, and the lock has one guard and one
    /// token.
    ///
    /// Clients that want the same keys in different orders can't deadlock: a client asks each node for all keys at once, and
    /// holds none while it waits. In a Redis Cluster, the keys must be in one hash slot (`{tag}`). If `keys` is empty or has a
    /// key twice, acquiring the lock returns an error.
    ///
    /// ```no_run
    /// # async fn transfer(client: &quorlock_driver::Client) -> Result<(), quorlock_driver::AcquireError> {
    /// let guard = client.lock_all(["account:7", "account:12"]).acquire().await?;
    /// # guard.release().await;
    /// # Ok(())
    /// # }
    /// ```
    pub fn lock_all<I>(&self, keys: I) -> Request
    where
        I: IntoIterator,
        I::Item: AsRef<[u8]>,
    {
        let keys = keys.into_iter().map(owned);
        Request::new(Arc::clone(&self.handle), Keys::new(keys))
    }

    /// Returns the holder of the lock `key`. It does not acquire the lock. The answer may be out of date when it arrives: to act
    /// on it, acquire the lock.
    ///
    /// This asks all connected nodes that vote on the key, also those in quarantine. In the first 500 ms of a client, it waits
    /// for the connections that it needs; [`ready`](Self::ready) can wait longer. It waits as long for a new primary of a
    /// cluster. A silent node delays this by up to 800 ms. If no quorum answers, it takes up to 5 s ([`Timing::round_timeout`]).
    ///
    /// ```no_run
    /// # async fn example(client: &quorlock_driver::Client) -> Result<(), quorlock_driver::RequestError> {
    /// use quorlock_driver::Holder;
    ///
    /// match client.inspect("invoice-7").await?.holder {
    ///     Holder::Blocked(left) => println!("no holder, but keys on some nodes block it for {left:?}"),
    ///     Holder::Done(left) => println!("a job is done, and may run again in {left:?}"),
    ///     Holder::Free => println!("free"),
    ///     Holder::Held { left, .. } => println!("held, free in {left:?} at the latest"),
    ///     Holder::Unknown => println!("too few nodes have answered"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The key is not valid for a lock, the client is closed, or too many inspections are pending.
    pub async fn inspect(&self, key: impl AsRef<[u8]>) -> Result<LockStatus, RequestError> {
        self.inspect_for(owned(key), InspectFor::Holder).await
    }

    pub(crate) async fn inspect_for(
        &self,
        key: Bytes,
        purpose: InspectFor,
    ) -> Result<LockStatus, RequestError> {
        let state = &self.handle.state;
        let ask = async || {
            state
                .inspect(key.clone(), purpose)?
                .wait(Clone::clone)
                .await
        };
        let mut found = ask().await?;
        let is_settled =
            found.holder() != Holder::Unknown || purpose == InspectFor::Mark && found.lacks_mark();
        if !is_settled && self.missing_connections(&key, &found).await {
            found = ask().await?;
        }
        Ok(LockStatus {
            holder: found.holder(),
            nodes: named(&state.names(), found.nodes),
        })
    }

    /// Takes a lock away from its holder, for example because the holder is dead. Also removes the mark of a [`job`](Self::job)
    /// that is done. A holder that is alive notices this at its next renewal, and may act until then. Returns the state of the
    /// lock afterwards. If a node has not answered, it may still have the key; [`LockStatus::nodes`] shows an error for that
    /// node.
    ///
    /// `Ok` does not mean that the lock is free: check [`LockStatus::holder`]. A new client waits only 500 ms for its connections,
    /// so call [`ready`](Self::ready) first if the nodes are distant.
    ///
    /// If a node still has the key of the holder, or does not answer, this waits 200 ms and deletes that key again. That also
    /// undoes a repair by the former holder.
    ///
    /// An owner without a quorum may be a distant client that is just getting the lock. So this deletes its keys only if the
    /// other nodes are too few to grant the lock, or if the keys last longer than `max_ttl`. First it waits until the round of
    /// that owner must be over. That takes half of the time that the keys have left, up to a limit. The limit is 5 s, or
    /// [`Timing::round_timeout`] if you have raised it. The wait ends early if the owner wins or gives up.
    ///
    /// This may delete or keep the wrong key:
    /// * if a repair of the former holder takes longer than 200 ms,
    /// * if another client counts a grant after that wait, because it was paused or has a longer `round_timeout`, or
    /// * if some nodes do not answer. An owner that would have a quorum with them counts as the holder, and loses its keys at
    ///   once, although it may be just getting the lock.
    ///
    /// # Errors
    /// The key is not valid for a lock, the client is closed, or too many inspections or releases are pending.
    pub async fn unlock(&self, key: impl AsRef<[u8]>) -> Result<LockStatus, RequestError> {
        let key = owned(key);
        self.first_connections().await;
        let found = self.inspect(&key).await?;
        self.unlock_owners(key, &found).await
    }

    /// Like [`unlock`](Self::unlock), but only for the owners that [`inspect`](Self::inspect) has `found`. A client that has
    /// asked for the lock since then keeps it. But all marks have the same owner: if `found` shows a mark, this also removes the
    /// mark of a later run.
    ///
    /// # Errors
    /// The key is not valid for a lock, the client is closed, or too many inspections or releases are pending.
    pub async fn unlock_owners(
        &self,
        key: impl AsRef<[u8]>,
        found: &LockStatus,
    ) -> Result<LockStatus, RequestError> {
        let key = owned(key);
        let remove = |owner: Owner| {
            let state = &self.handle.state;
            state.with_core(|shared, now, _| shared.core.unlock(now, key.clone(), owner))
        };
        // The nodes are read at different times. An owner that can't have had a quorum may be about to get one.
        let needed = self.votes_needed();
        let may_hold = |status: &LockStatus, it: Owner| status.may_be_held_by(&it.text(), needed);
        let may_be_new = |it: Owner| it != Owner::DONE && !may_hold(found, it);
        let mut owners = found.owners();
        let mut old = owners.iter().copied().filter(|it| !may_be_new(*it));
        old.try_for_each(remove)?;
        let mut status = self.inspect(&key).await?;

        // The key is deleted at different times too. A renewal in between may win, and repair the nodes that were first.
        // Together with a node that has kept the key, they can be a quorum.
        // A mark that is there now may be that of a later run.
        owners.retain(|it| *it != Owner::DONE && status.may_have_key_of(*it));
        let max_ttl = self.handle.state.config.max_ttl.as_duration();
        let is_in_the_way =
            |status: &LockStatus, it| self.is_blocked(status) || status.outlasts(it, max_ttl);
        owners.retain(|it| !may_be_new(*it) || is_in_the_way(&status, *it));

        // A client counts its vote even if we delete that key. So the key of a new owner must stay until its round is over.
        let new = owners.iter().filter(|it| may_be_new(**it));
        let rest = new.map(|it| self.rest_of_round(found, *it)).max();
        let rounds_end = self.now() + rest.unwrap_or_default();
        while !owners.is_empty() {
            let is_over = rounds_end <= self.now();
            self.wait_while(IN_TRANSIT, |_| true).await;
            status = self.inspect(&key).await?;
            owners.retain(|it| {
                // a node that misses one read must not end the wait, so only the last read decides who may have won
                let may_have_won = is_over && may_hold(&status, *it);
                let blocks = status.may_have_key_of(*it) && is_in_the_way(&status, *it);
                !may_be_new(*it) || blocks && !may_have_won
            });
            let due: Vec<_> = owners
                .extract_if(.., |it| is_over || !may_be_new(*it))
                .collect();
            if !due.is_empty() {
                due.into_iter().try_for_each(remove)?;
                status = self.inspect(&key).await?;
            }
        }
        Ok(status)
    }

    /// How long the round of this owner can still last. A round ends before half of its lease is over. A key without a lease is
    /// from no round.
    fn rest_of_round(&self, status: &LockStatus, owner: Owner) -> Duration {
        // other clients may have the default, even if this one gives up earlier
        let timing = self.handle.state.config.timing;
        let longest = timing.round_timeout.max(Timing::DEFAULT.round_timeout);
        let left = status.leases_of(owner).flatten().max();
        longest.min(left.unwrap_or_default() / 2)
    }

    /// Whether no client holds a lock, and too few of the nodes that vote are free to grant it.
    fn is_blocked(&self, status: &LockStatus) -> bool {
        let is_free = |node: &&NodeStatus| {
            let stored = status.nodes.iter().find(|(name, _)| *name == node.name);
            node.problem.is_none() && matches!(stored, Some((_, Ok(it))) if it.owner.is_none())
        };
        let free = self.nodes().iter().filter(is_free).count();
        free < self.votes_needed() && !matches!(status.holder, Holder::Held { .. })
    }

    /// Counters of what this client has done. A web service can send them to Prometheus as text:
    ///
    /// ```
    /// # fn metrics(client: &quorlock_driver::Client) -> String {
    /// client.metrics().to_string()
    /// # }
    /// ```
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.handle.state.lock().metrics
    }

    /// A stream of what happens to the locks and nodes of this client from now on. It begins with the present state of the nodes,
    /// and ends when the client has closed or its runtime is gone. It does not keep the client open. Each stream gets its own copy of each
    /// event.
    ///
    /// The client never waits for a reader. A stream keeps up to [`Events::CAPACITY`] unread events. Then it drops the oldest
    /// ones, and reports their number. So take the number of held locks from [`Metrics::held`]. To stop work when its lock is lost,
    /// use [`Guard::lost`](crate::Guard::lost): an event may come later.
    ///
    /// ```no_run
    /// use quorlock_driver::{ClientEvent, LockEvent};
    ///
    /// # async fn export(client: &quorlock_driver::Client) {
    /// let mut events = client.events();
    /// while let Some(event) = events.next().await {
    ///     match event {
    ///         ClientEvent::Lock(keys, LockEvent::Acquired { waited, .. }) => println!("got {keys} after {waited:?}"),
    ///         ClientEvent::Lock(keys, LockEvent::Lost(cause)) => println!("{keys}: {cause}"),
    ///         ClientEvent::Nodes(all) => println!("{} nodes vote", all.iter().filter(|it| it.problem.is_none()).count()),
    ///         ClientEvent::Missed(count) => println!("missed {count} events; the nodes are now {:?}", client.nodes()),
    ///         _ => {}
    ///     }
    /// }
    /// # }
    /// ```
    pub fn events(&self) -> Events {
        let mut shared = self.handle.state.lock();
        let nodes = ClientEvent::Nodes(NodeStatus::last(&shared.core, self.now()));
        let first = (!shared.ended).then_some(nodes);
        shared.readers.add(first)
    }

    /// Closes the client. Pending requests end with [`AcquireError::Closed`](crate::AcquireError::Closed), and held locks
    /// are released. Slow nodes have up to `timeout` to confirm the releases. The client also waits for earlier releases that a node
    /// has not confirmed, for up to a minute after the end of their leases. So a node that is down may use up the whole `timeout`.
    ///
    /// If several clones call this, all get the same report, and the first call sets the timeout.
    pub async fn close(&self, timeout: Duration) -> CloseReport {
        self.handle.state.close(timeout);
        let client = &self.handle.state;
        let closed = client.changes.wait(|it| it.closed).await;
        CloseReport {
            unconfirmed: NodeNames::new(closed.unconfirmed, &client.names()),
        }
    }

    /// Waits up to `within` until enough nodes vote to grant a lock; in a cluster, until all primaries vote. Returns all
    /// nodes, including those that do not vote.
    ///
    /// Call it when your program starts. An acquisition also waits for nodes that can't be reached, but says so only when it
    /// fails. This takes no lock, so a server that is full or can't save counts as voting. Its [`NodeStatus::warning`] shows
    /// the error after it has refused a lock or a renewal.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn start(client: &quorlock_driver::Client) {
    /// if let Err(not_ready) = client.ready(Duration::from_secs(1)).await {
    ///     eprintln!("{not_ready}"); // which nodes do not vote, why, and for how long
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// Too few nodes vote. This returns early if they can't vote in time. For example, a server stays in quarantine for
    /// [`max_ttl`](crate::Builder::max_ttl) after its start. You can still ask for locks: they are granted once enough nodes vote.
    pub async fn ready(&self, within: Duration) -> Result<Vec<NodeStatus>, NotReady> {
        let end = self.now() + within;
        let mut watch = self.watch_nodes();
        let mut is_over = false;
        loop {
            // the slots come first, because they add nodes that are not connected yet
            let has_all_slots = self.knows_all_slots();
            let nodes = self.nodes();
            // in a cluster, all primaries must vote
            let needed = if self.is_cluster() {
                nodes.len()
            } else {
                self.votes_needed()
            };
            let problems = nodes.iter().filter_map(|node| node.problem.as_ref());
            let votes = nodes.len() - problems.clone().count();
            if votes >= needed && has_all_slots {
                return Ok(nodes);
            }
            let left = end.duration_since(self.now());
            let may_end = |problem: &&Problem| {
                let late = matches!(problem, Problem::Quarantined(it) if it.left > left);
                !late && !problem.is_permanent()
            };
            let must_vote = match (self.is_cluster(), has_all_slots) {
                (false, _) => needed,
                // the nodes are still the seeds, and any of them can name the primaries
                (true, false) => 1,
                // the client will soon drop the seeds that have no slots
                (true, true) => self.primaries().len(),
            };
            if is_over || left.is_zero() || votes + problems.filter(may_end).count() < must_vote {
                let needed = needed + usize::from(!has_all_slots);
                return Err(NotReady { needed, nodes });
            }
            let changed = runtime::within(&**self.runtime(), left, watch.changed()).await;
            is_over = !matches!(changed, Ok(Some(_)));
        }
    }

    /// The current state of all nodes, in the order of the configuration. After the client has closed, none of them votes.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeStatus> {
        let shared = self.handle.state.lock();
        let mut nodes = NodeStatus::last(&shared.core, self.now());
        if shared.ended {
            let closed = || Problem::Disconnected("the client is closed".into());
            for node in &mut nodes {
                node.problem.take_if(|it| *it == Problem::Connecting);
                node.problem.get_or_insert_with(closed);
            }
        }
        nodes
    }

    /// The nodes that have hash slots, as far as the client knows. Empty without a cluster. For a short time,
    /// [`nodes`](Self::nodes) may also have seeds without slots, and nodes that are importing their first slot.
    #[must_use]
    pub fn primaries(&self) -> NodeNames {
        let client = &self.handle.state;
        let shared = client.lock();
        NodeNames::new(shared.core.primaries(), &client.names())
    }

    /// Returns a watch on the state of the nodes. It does not keep the client open.
    #[must_use]
    pub fn watch_nodes(&self) -> NodeWatch {
        NodeWatch {
            client: Arc::clone(&self.handle.state),
            told: 0,
        }
    }

    /// The nodes that vote on `key`. That is all nodes or, in a cluster, the primary of the key's hash slot. `None` if the
    /// client does not know that primary yet.
    #[must_use]
    pub fn voters(&self, key: &[u8]) -> Option<NodeNames> {
        let client = &self.handle.state;
        let voters = client.lock().core.voters(key)?;
        Some(NodeNames::new(voters, &client.names()))
    }

    /// Whether the client knows the primary of each hash slot. Always true without a cluster.
    #[must_use]
    pub fn knows_all_slots(&self) -> bool {
        self.handle.state.lock().core.knows_all_slots()
    }

    /// Whether the nodes belong to a Redis Cluster.
    #[must_use]
    pub fn is_cluster(&self) -> bool {
        self.handle.state.is_cluster()
    }

    /// The time by which this client counts leases and waits. Unlike the clock of the [runtime](Self::runtime), it goes on while
    /// the machine is suspended. Each client has its own origin.
    #[must_use]
    pub fn now(&self) -> Instant {
        self.handle.state.now()
    }

    /// The runtime of this client. Other code may use its timers and its clock.
    #[must_use]
    pub fn runtime(&self) -> &Arc<dyn Runtime> {
        &self.handle.state.runtime
    }

    /// How many nodes must grant a lock.
    #[must_use]
    pub fn votes_needed(&self) -> usize {
        self.handle.state.votes_needed
    }
}

/// How `inspect` and `unlock` wait for connections.
impl Client {
    /// Waits for the first connections of a new client, but only until the client is half a second old. Returns whether it was that
    /// young at the call.
    async fn first_connections(&self) -> bool {
        let left = Instant::since_origin(CONNECT_PATIENCE).duration_since(self.now());
        if left.is_zero() {
            return false;
        }
        let is_connecting =
            |core: &CoreClient| !core.knows_all_slots() || connects(core, core.nodes());
        self.wait_while(left, is_connecting).await;
        true
    }

    /// Waits for the connections that were missing when the nodes gave the answer `found`. These are the first ones of a new client,
    /// or the one to a new primary of a cluster. Returns true if the caller should ask again.
    async fn missing_connections(&self, key: &[u8], found: &Inspected) -> bool {
        let not_connected = Err(CommandError::NotSent(Problem::Connecting));
        let was_early = found.nodes.iter().any(|(_, it)| *it == not_connected);
        if was_early && self.first_connections().await {
            return true;
        }
        let voters = self.handle.state.lock().core.voters(key);
        let Some(mut new) = voters.filter(|_| self.is_cluster()) else {
            return false;
        };
        for (node, answer) in &found.nodes {
            if *answer == not_connected {
                new.insert(*node);
            } else {
                new.remove(*node);
            }
        }
        self.wait_while(CONNECT_PATIENCE, |core| connects(core, new))
            .await;
        !new.is_empty()
    }

    /// Waits until a change of the nodes makes `condition` false, but no longer than `span`.
    async fn wait_while(&self, span: Duration, condition: impl Fn(&CoreClient) -> bool) {
        let mut watch = self.watch_nodes();
        let holds = || condition(&self.handle.state.lock().core);
        let over = async { while holds() && watch.changed().await.is_some() {} };
        let _in_time = runtime::within(&**self.runtime(), span, over).await;
    }
}

/// Whether one of these nodes makes its first connection.
fn connects(core: &CoreClient, nodes: NodeSet) -> bool {
    // the time matters only for a quarantine
    let problem = |node| core.problem(Instant::ORIGIN, node);
    nodes
        .iter()
        .any(|node| problem(node) == Some(Problem::Connecting))
}

/// A watch on the state of the nodes; see [`Client::watch_nodes`].
#[derive(Debug)]
pub struct NodeWatch {
    client: Arc<ClientState>,
    /// The number of changes up to the last report.
    told: u64,
}

impl NodeWatch {
    /// Waits for a change, and returns the state of all nodes. The first call returns at once if there was a change before
    /// it. Changes in quick succession may be reported together. `None` if the client is closed and there is no change to
    /// report. Unlike [`Client::nodes`], a report after the close shows the nodes as they were before it.
    pub async fn changed(&mut self) -> Option<Vec<NodeStatus>> {
        let told = self.told;
        let news = self.client.changes.wait(move |changes| {
            let fresh = changes.nodes != told;
            (fresh || changes.closed.is_some()).then_some(fresh.then_some(changes.nodes))
        });
        self.told = news.await?;
        Some(NodeStatus::last(
            &self.client.lock().core,
            self.client.now(),
        ))
    }
}

/// The state of a lock on the nodes; see [`Client::inspect`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockStatus {
    /// What the answers mean together: the lock is held, free or blocked, its job is done, or too few nodes have answered.
    pub holder: Holder,
    /// What each node stores for the lock, or why that is not known.
    pub nodes: Vec<(String, Result<StoredLock, CommandError>)>,
}

impl LockStatus {
    /// Whether this owner may have its key on a quorum, if the nodes that have not answered have it too. `needed` is
    /// [`Client::votes_needed`].
    #[must_use]
    pub fn may_be_held_by(&self, owner: &[u8], needed: usize) -> bool {
        let without = self
            .stored()
            .filter(|it| it.owner.as_deref() != Some(owner));
        without.count() <= self.nodes.len().saturating_sub(needed)
    }

    /// The answers of the nodes that could be read.
    fn stored(&self) -> impl Iterator<Item = &StoredLock> {
        self.nodes.iter().filter_map(|(_, it)| it.as_ref().ok())
    }

    /// Whether a node has a key of this owner, or could not be read.
    fn may_have_key_of(&self, owner: Owner) -> bool {
        self.leases_of(owner).next().is_some() || self.nodes.iter().any(|it| it.1.is_err())
    }

    /// How long each key of this owner still lasts; `None` for a key that never expires.
    fn leases_of(&self, owner: Owner) -> impl Iterator<Item = Option<Duration>> {
        let is_own = move |it: &&StoredLock| it.owner.as_deref() == Some(&owner.text());
        self.stored().filter(is_own).map(|it| it.left)
    }

    /// Whether a key of this owner lasts longer than `span`.
    fn outlasts(&self, owner: Owner, span: Duration) -> bool {
        let mut leases = self.leases_of(owner);
        leases.any(|left| left.is_none_or(|left| left > span))
    }

    /// The owners on all nodes, each once and in the order of the nodes. Values that are not from quorlock are left out.
    fn owners(&self) -> Vec<Owner> {
        let mut seen = HashSet::new();
        self.stored()
            .filter_map(|it| Owner::from_text(it.owner.as_ref()?))
            .filter(|it| seen.insert(*it))
            .collect()
    }
}

impl Request {
    /// The client of this request.
    #[must_use]
    pub fn client(&self) -> Client {
        Client {
            handle: Arc::clone(&self.handle),
        }
    }
}

impl Guard {
    /// The client that holds this lock.
    #[must_use]
    pub fn client(&self) -> Client {
        Client {
            handle: Arc::clone(&self.handle),
        }
    }
}

impl PartialEq for Client {
    /// Whether both are clones of one client.
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.handle.state, &other.handle.state)
    }
}

impl Eq for Client {}

impl Hash for Client {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        Arc::as_ptr(&self.handle.state).hash(hasher);
    }
}

/// A copy of a key. A key of up to 72 bytes shares one allocation with its reference count.
fn owned(key: impl AsRef<[u8]>) -> Bytes {
    let key = key.as_ref();
    match key.len() {
        ..=24 => Bytes::from_owner(SmallVec::<u8, 24>::from(key)),
        _ => Bytes::from_owner(SmallVec::<u8, 72>::from(key)),
    }
}

/// The result of closing a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CloseReport {
    /// The nodes that did not confirm all releases in time. They may keep keys of this client until their leases end, or lack
    /// the mark of a job. In a cluster, they may include a node that has left. If the runtime was dropped, these are all nodes.
    ///
    /// If a node has permanently refused a release, and the client has not seen its grant, the client guesses. It leaves the node
    /// out if the node has also permanently refused the last acquire that it answered, even for another key.
    pub unconfirmed: NodeNames,
}
