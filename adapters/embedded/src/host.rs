//! Functions that only the host program can call: reading keys, snapshots, moving slots and keys, and replicas
//! that lag.

use bytes::Bytes;
use quorlock_core::server::HashSlot;

use crate::node::Node;
use crate::session::{ConnectionId, Scope};
use crate::store::{Data, Expiry, Key, Store};
use crate::time::ServerTime;
use crate::topology::{ClusterView, Offset, ReplicaProgress};

/// The value of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyValue {
    /// The string; `None` for other types.
    pub value: Option<Bytes>,
    /// The last millisecond since 1970 in which the key exists; `None` if it never expires.
    pub expires: Option<i64>,
}

/// The keys of a node at one time, like a dump on the disk of a server.
#[derive(Clone, Debug)]
pub struct Snapshot(Store);

impl Node {
    /// What a client would find under a key in database 0. This changes nothing.
    ///
    /// ```
    /// use bytes::Bytes;
    /// use quorlock_embedded::{ServerConfig, Node, ServerTime};
    ///
    /// let now = ServerTime::from_micros(1_700_000_000_000_000);
    /// let node = Node::new(ServerConfig::default(), now);
    /// assert_eq!(node.look(now, &Bytes::from_static(b"job")), None);
    /// ```
    #[must_use]
    pub fn look(&self, now: ServerTime, name: &Bytes) -> Option<KeyValue> {
        let (value, expiry) = self.store.peek(&Key::new(0, name), now)?;
        Some(KeyValue {
            value: match value {
                Data::List(_) | Data::Scores(_) => None,
                Data::String(text) => Some(text.clone()),
            },
            expires: match expiry {
                Expiry::At(deadline) => Some(deadline),
                Expiry::Never => None,
            },
        })
    }

    /// The current keys, for [`restore`](Self::restore).
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot(self.store.clone())
    }

    /// Replaces the keys of the node. After a [`restart`](Self::restart), this simulates a server that had not written its
    /// last changes to disk.
    pub fn restore(&mut self, snapshot: &Snapshot) {
        self.store = snapshot.0.clone();
        self.store.limits = self.config.limits;
    }

    /// Makes the node part of a cluster, or updates its knowledge of the cluster. If the node has lost slots, it deletes
    /// their keys, and ends the subscriptions to their channels with a message (`sunsubscribe`): see
    /// [`poll_push`](Self::poll_push).
    ///
    /// The node serves the keys and channels of its own slots. It redirects others with `MOVED` to the owner of the slot. If
    /// one of its own slots is moving and the key has moved already, it redirects with `ASK`. After `ASKING`, it also serves
    /// keys of a slot that is moving to it. It refuses several keys with `TRYAGAIN` if only some have moved, and with
    /// `CROSSSLOT` if they are in different slots. If the cluster is down, it refuses all keys with `CLUSTERDOWN`.
    ///
    /// There is no `READONLY`, and there are no epochs or elections. `CLUSTER SLOTS` is the only command for administrators.
    pub fn set_cluster(&mut self, view: ClusterView) {
        for (id, session) in &mut self.sessions {
            let all = session.slot_channels.iter().cloned();
            let lost: Vec<_> = all.filter(|it| !view.is_mine(HashSlot::of(it))).collect();
            for name in lost {
                session.slot_channels.remove(&name);
                let left = session.slot_channels.len();
                let told = Scope::Slot.confirm("unsubscribe", Some(name), left);
                told.encode(&mut session.pushed, session.protocol);
                self.told.insert(*id);
            }
        }
        self.store.retain(|key| view.keeps(HashSlot::of(&key.name)));
        self.count_change();
        self.cluster = Some(view);
    }

    /// What the node knows about its cluster; `None` if it belongs to none.
    #[must_use]
    pub const fn cluster(&self) -> Option<&ClusterView> {
        self.cluster.as_ref()
    }

    /// The keys of a slot, in order, like `CLUSTER GETKEYSINSLOT`.
    pub fn keys_in(&self, now: ServerTime, slot: HashSlot) -> impl Iterator<Item = &Bytes> {
        let names = self.store.names(0, now);
        names.filter(move |name| HashSlot::of(name) == slot)
    }

    /// Moves a key to another node, like `MIGRATE`. It keeps the rest of its lease, by the clock of that node. Returns false
    /// and changes nothing if the key does not exist here, or there is no memory there.
    pub fn migrate(
        &mut self,
        now: ServerTime,
        name: &Bytes,
        (to, there): (&mut Self, ServerTime),
    ) -> bool {
        let key = Key::new(0, name);
        let Some((value, expiry)) = self.store.peek(&key, now) else {
            return false;
        };
        let expiry = match expiry {
            Expiry::At(deadline) => {
                let left = (deadline - now.as_millis()).max(1);
                Expiry::At(there.as_millis().saturating_add(left))
            }
            Expiry::Never => Expiry::Never,
        };
        let value = value.clone();
        let moved = to.store.insert(&key, value, expiry, there).is_ok();
        if moved {
            self.store.remove(&key, now);
            // the replicas of both nodes get the change
            self.count_change();
            to.count_change();
        }
        moved
    }
}

/// Replicas that lag. The caller copies [snapshots](Self::snapshot) to them and reports their progress to the node. Then a
/// `WAIT` blocks its connection, and [`handle_input`](Self::handle_input) leaves the requests after it.
///
/// ```
/// use bytes::BytesMut;
/// use quorlock_embedded::{ServerConfig, Node, Progress, ServerTime};
///
/// let now = ServerTime::from_micros(1_700_000_000_000_000);
/// let mut node = Node::new(ServerConfig { replicas: 1, ..ServerConfig::default() }, now);
/// node.let_replicas_lag();
/// let connection = node.connect()?;
/// let words = ["*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n", "*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$3\r\n100\r\n"];
/// let (mut input, mut output) = (BytesMut::from(words.concat().as_str()), BytesMut::new());
/// assert_eq!(node.handle_input(now, connection, &mut input, &mut output), Progress::Waiting);
/// assert_eq!(output.split(), "+OK\r\n");
///
/// let written = node.written();
/// node.handle_replica_ack(0, written);
/// assert_eq!(node.poll_ready(now), Some(connection));
/// node.handle_input(now, connection, &mut input, &mut output);
/// assert_eq!(output, ":1\r\n");
/// # Ok::<(), quorlock_embedded::TooManyConnections>(())
/// ```
impl Node {
    /// From now on, the caller reports the progress of the [`replicas`](crate::ServerConfig::replicas), also after a
    /// [`restart`](Self::restart). At first, and after each restart, they have nothing.
    pub fn let_replicas_lag(&mut self) {
        if let ReplicaProgress::InSync(replicas) = self.replication {
            self.replication = ReplicaProgress::lagging(replicas.into());
        }
    }

    /// The position of the last change. It moves only if replicas lag.
    #[must_use]
    pub fn written(&self) -> Offset {
        self.replication.written()
    }

    /// Reports that a replica (counted from 0) has all changes of this incarnation up to `offset`. Ignores an unknown
    /// replica or an older position.
    pub fn handle_replica_ack(&mut self, replica: usize, offset: Offset) {
        if let ReplicaProgress::Lagging { heard, .. } = &mut self.replication
            && let Some(heard) = heard.get_mut(replica)
        {
            *heard = offset.max(*heard);
        }
    }

    /// A connection whose `WAIT` has ended, because enough replicas have the change or its time is over.
    /// [`handle_input`](Self::handle_input) then answers it, even without new input. Call this after
    /// [`handle_replica_ack`](Self::handle_replica_ack) and at [`poll_timeout`](Self::poll_timeout).
    /// It returns the same connection until `handle_input` has answered it. Repeat both calls until it returns `None`.
    #[must_use]
    pub fn poll_ready(&self, now: ServerTime) -> Option<ConnectionId> {
        let mut waits = self.waits();
        let is_over = |wait| self.replication.answer(wait, now).is_some();
        waits.find_map(|(id, wait)| is_over(wait).then_some(id))
    }

    /// When the next `WAIT` times out; `None` if there is none with a time limit.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<ServerTime> {
        self.waits().filter_map(|(_, wait)| wait.until).min()
    }
}
