//! What callers see of the nodes: their names and their states.

use core::fmt;
use std::sync::Arc;

use quorlock_core::event::Warning;
use quorlock_core::{CoreClient, Instant, NodeId, NodeSet, Problem};

/// The current state of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// The name of the node; see [`NodeUrl::name`](crate::NodeUrl::name). In a cluster, it is the address of the node.
    pub name: String,
    /// Why it does not vote for new locks. `None` if it votes.
    pub problem: Option<Problem>,
    /// A setting of the server that makes locks less safe, or an error with which it has refused locks lately.
    pub warning: Option<Warning>,
}

impl NodeStatus {
    /// The last state of all nodes that the client has seen.
    pub(crate) fn last(core: &CoreClient, now: Instant) -> Vec<Self> {
        let status = |node| {
            Some(Self {
                name: core.name(node)?.to_owned(),
                problem: core.problem(now, node),
                warning: core.warning(node),
            })
        };
        core.nodes().iter().filter_map(status).collect()
    }
}

/// The names of all nodes of a client, in the order of their configuration.
pub(crate) type AllNames = Arc<Vec<String>>;

/// The names of all nodes, in the order of their ids.
pub(crate) fn names_of(core: &CoreClient) -> AllNames {
    let nodes = (0..).map_while(NodeId::new);
    let names = nodes.map_while(|node| core.name(node).map(str::to_owned));
    Arc::new(names.collect())
}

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

/// Too few nodes vote to grant a lock; see [`Client::ready`](crate::Client::ready).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct NotReady {
    /// How many nodes must vote. In a cluster, that is all known nodes, and one more if the primary of a hash slot is unknown.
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
        let other = NodeNames::new(NodeSet::first(1), &Arc::new(vec!["b:2".to_owned()]));
        assert_eq!(other, names(&[1]));
        assert_ne!(other, names(&[0]));
        assert_ne!(names(&[0, 1]), names(&[0]));
        assert_ne!(names(&[0, 1]), names(&[0, 2]));
    }
}
