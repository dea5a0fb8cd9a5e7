//! The progress of replicas, and connections that wait for it.

use crate::time::ServerTime;

/// A position in the changes of a node since its last restart. A later position is larger. It counts the requests that have
/// changed something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Offset(u64);

impl Offset {
    /// The position as a number.
    #[must_use]
    pub const fn as_u64(self) -> u64 {
        self.0
    }
}

/// The replicas of the node, for `WAIT`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ReplicaProgress {
    /// The caller reports the progress of each replica.
    Lagging { heard: Vec<Offset>, written: Offset },
    /// This many replicas, which are always up to date. Changes are not counted, so that nodes with the same keys are equal.
    InSync(u8),
}

/// A `WAIT` that is not answered yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PendingWait {
    /// How many replicas it waits for.
    pub(crate) replicas: usize,
    /// The position that they must have reached.
    pub(crate) offset: Offset,
    /// When it times out; `None` if it never does.
    pub(crate) until: Option<ServerTime>,
}

impl ReplicaProgress {
    /// The replicas after a restart of the node. They have nothing yet.
    pub(crate) fn restarted(&self) -> Self {
        match self {
            Self::Lagging { heard, .. } => Self::lagging(heard.len()),
            Self::InSync(replicas) => Self::InSync(*replicas),
        }
    }

    pub(crate) fn lagging(replicas: usize) -> Self {
        Self::Lagging {
            heard: vec![Offset::default(); replicas],
            written: Offset::default(),
        }
    }

    /// Counts a change.
    pub(crate) fn write(&mut self) {
        if let Self::Lagging { written, .. } = self {
            written.0 = written.0.saturating_add(1);
        }
    }

    /// The position of the last change.
    pub(crate) fn written(&self) -> Offset {
        match self {
            Self::Lagging { written, .. } => *written,
            Self::InSync(_) => Offset::default(),
        }
    }

    /// The answer to a `WAIT`; `None` if it must still wait. It never waits for more replicas than the node has.
    pub(crate) fn answer(&self, wait: PendingWait, now: ServerTime) -> Option<usize> {
        let (there, heard) = match self {
            Self::Lagging { heard, .. } => {
                let there = heard.iter().filter(|heard| **heard >= wait.offset);
                (heard.len(), there.count())
            }
            Self::InSync(replicas) => (usize::from(*replicas), usize::from(*replicas)),
        };
        let late = wait.until.is_some_and(|until| until <= now);
        (heard >= wait.replicas || wait.replicas > there || late).then_some(heard)
    }
}
