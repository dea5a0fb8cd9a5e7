//! The nodes of a client: names, states, and a watch on changes.

use core::fmt;
use core::time::Duration;
use std::sync::Arc;

use quorlock_core::event::Inspected;
use quorlock_core::{CommandError, CoreClient, Instant, NodeId, NodeSet, Problem};

use crate::node_status::NodeStatus;
use crate::runtime::within;
use crate::shared::{AllNames, ClientState};

/// Names of some nodes of a client. Cheap to clone.
#[derive(Clone)]
pub struct NodeNames {
    set: NodeSet,
    all: AllNames,
}

impl NodeNames {
    pub(crate) fn new(set: NodeSet, all: &AllNames) -> Self {
        Self {
            set,
            all: Arc::clone(all),
        }
    }

    /// The number of nodes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.set.len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.set.is_empty()
    }

    /// Whether a node with this name is among them.
    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        self.iter().any(|own| own == name)
    }

    /// The names, in the order of the configuration.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.set.iter().map(|node| name_of(&self.all, node))
    }
}

impl PartialEq for NodeNames {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for NodeNames {}

impl fmt::Debug for NodeNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

impl fmt::Display for NodeNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return f.write_str("none");
        }
        f.write_str(&self.iter().collect::<Vec<_>>().join(", "))
    }
}

/// Replaces the id of each node by its name.
pub(crate) fn named<T>(
    all: &AllNames,
    nodes: impl IntoIterator<Item = (NodeId, T)>,
) -> Vec<(String, T)> {
    let nodes = nodes.into_iter();
    nodes
        .map(|(node, it)| (name_of(all, node).to_owned(), it))
        .collect()
}

pub(crate) fn name_of(all: &AllNames, node: NodeId) -> &str {
    all.get(node.index()).map_or("unknown node", String::as_str)
}

impl NodeStatus {
    /// The present state of all nodes. After the client was closed, none of them votes.
    pub(crate) fn of_all(client: &ClientState) -> Vec<Self> {
        let shared = client.lock();
        let mut nodes = Self::last(&shared.core, client.now());
        if shared.ended {
            let closed = || Problem::Disconnected("the client is closed".into());
            for node in &mut nodes {
                node.problem.take_if(|it| *it == Problem::Connecting);
                node.problem.get_or_insert_with(closed);
            }
        }
        nodes
    }
}

/// A watch on the state of the nodes; see [`Client::watch_nodes`](crate::Client::watch_nodes).
#[derive(Debug)]
pub struct NodeWatch {
    client: Arc<ClientState>,
    /// The number of changes up to the last report.
    told: u64,
}

impl NodeWatch {
    pub(crate) const fn new(client: Arc<ClientState>) -> Self {
        Self { client, told: 0 }
    }

    /// Waits for a change, and returns the state of all nodes. The first call returns at once if there was a change before
    /// it. Changes in quick succession may be reported together. `None` if the client is closed and there is no change to
    /// report.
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

/// Too few nodes vote to grant a lock; see [`Client::ready`](crate::Client::ready).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct NotReady {
    /// The number of votes that a lock needs.
    pub needed: usize,
    /// All nodes, with the reasons why some do not vote.
    pub nodes: Vec<NodeStatus>,
}

impl fmt::Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { needed, nodes } = self;
        let ready = nodes.iter().filter(|node| node.problem.is_none()).count();
        let all = nodes.len();
        write!(
            f,
            "too few nodes vote to grant a lock: {ready} of {all}, and {needed} are needed"
        )?;
        for node in nodes {
            if let Some(problem) = &node.problem {
                write!(f, "; {}: {problem}", node.name)?;
            }
        }
        Ok(())
    }
}

/// How long `inspect` and `unlock` wait for a connection that the client has just begun.
const CONNECT_PATIENCE: Duration = Duration::from_millis(500);

/// Waits for the first connections of a new client, but only until the client is half a second old. Returns whether it was that
/// young at the call.
pub(crate) async fn first_connections(state: &Arc<ClientState>) -> bool {
    let left = Instant::since_origin(CONNECT_PATIENCE).duration_since(state.now());
    if left.is_zero() {
        return false;
    }
    let is_connecting = |core: &CoreClient| !core.knows_all_slots() || connects(core, core.nodes());
    wait_while(state, left, is_connecting).await;
    true
}

/// Waits for the connections that were missing when the nodes gave the answer `found`. These are the first ones of a new client, or
/// the one to a new primary of a cluster. Returns true if the caller should ask again.
pub(crate) async fn missing_connections(
    state: &Arc<ClientState>,
    key: &[u8],
    found: &Inspected,
) -> bool {
    let not_connected = Err(CommandError::NotSent(Problem::Connecting));
    let was_early = found.nodes.iter().any(|(_, it)| *it == not_connected);
    if was_early && first_connections(state).await {
        return true;
    }
    let voters = state.lock().core.voters(key);
    let Some(mut new) = voters.filter(|_| state.is_cluster) else {
        return false;
    };
    for (node, answer) in &found.nodes {
        if *answer == not_connected {
            new.insert(*node);
        } else {
            new.remove(*node);
        }
    }
    wait_while(state, CONNECT_PATIENCE, |core| connects(core, new)).await;
    !new.is_empty()
}

/// Whether one of these nodes makes its first connection.
fn connects(core: &CoreClient, nodes: NodeSet) -> bool {
    // the time matters only for a quarantine
    nodes
        .iter()
        .any(|node| core.problem(quorlock_core::Instant::ORIGIN, node) == Some(Problem::Connecting))
}

/// Waits until a change of the nodes makes `condition` false, but no longer than `span`.
async fn wait_while(
    state: &Arc<ClientState>,
    span: Duration,
    condition: impl Fn(&CoreClient) -> bool,
) {
    let mut watch = NodeWatch::new(Arc::clone(state));
    let holds = || condition(&state.lock().core);
    let over = async { while holds() && watch.changed().await.is_some() {} };
    let _in_time = within(&*state.runtime, span, over).await;
}

/// See [`Client::ready`](crate::Client::ready).
pub(crate) async fn ready(
    state: &Arc<ClientState>,
    patience: Duration,
) -> Result<Vec<NodeStatus>, NotReady> {
    let end = state.now() + patience;
    let mut watch = NodeWatch::new(Arc::clone(state));
    let mut is_over = false;
    loop {
        // the slots come first, because they add nodes that are not connected yet
        let has_all_slots = state.lock().core.knows_all_slots();
        let nodes = NodeStatus::of_all(state);
        // in a cluster, all primaries must vote
        let needed = if state.is_cluster {
            nodes.len()
        } else {
            state.votes_needed
        };
        let problems = nodes.iter().filter_map(|node| node.problem.as_ref());
        let votes = nodes.len() - problems.clone().count();
        if votes >= needed && has_all_slots {
            return Ok(nodes);
        }
        let left = end.duration_since(state.now());
        let may_end = |problem: &&Problem| {
            let late = matches!(problem, Problem::Quarantined(it) if it.left > left);
            !late && !problem.is_permanent()
        };
        // until the slots are known, the nodes are the seeds, and any of them can name the primaries
        let must_vote = if has_all_slots { needed } else { 1 };
        if is_over || left.is_zero() || votes + problems.filter(may_end).count() < must_vote {
            let needed = needed + usize::from(!has_all_slots);
            return Err(NotReady { needed, nodes });
        }
        let changed = within(&*state.runtime, left, watch.changed()).await;
        is_over = !matches!(changed, Ok(Some(_)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(members: &[usize]) -> NodeNames {
        let all: AllNames = Arc::new(["a:1", "b:2", "c:3"].map(str::to_owned).into());
        NodeNames::new(
            members
                .iter()
                .filter_map(|index| NodeId::new(*index))
                .collect(),
            &all,
        )
    }

    #[test]
    fn a_set_is_shown_by_its_names() {
        assert_eq!(names(&[2, 0]).to_string(), "a:1, c:3");
        assert_eq!(names(&[]).to_string(), "none");
        assert_eq!(format!("{:?}", names(&[1])), r#"{"b:2"}"#);
        assert!(names(&[1]).contains("b:2"));
        assert!(!names(&[1]).contains("a:1"));
    }

    #[test]
    fn sets_are_equal_by_their_names() {
        assert_eq!(names(&[0, 1]), names(&[1, 0]));
        assert_ne!(names(&[0, 1]), names(&[0]));
        assert_ne!(names(&[0, 1]), names(&[0, 2]));
    }
}
