//! Releases that do not delete the key, but give it to another owner: the mark of a finished job, or the detached owner after a
//! failed adoption.

use core::time::Duration;

use crate::nodes::Nodes;
use crate::nodes::id::{NodeId, NodeSet};
use crate::owner::Owner;
use crate::time::{Instant, Ttl};
use crate::wire::command::{Claim, Instruction};
use crate::wire::reply::{AcquireReply, ReleaseReply};

/// The shortest lease of a mark, even if it is sent just before its end. For a short `span` of `finish`, the shortest lease is
/// three quarters of that span. Other clients that wait for the job check for the mark only once a second, or twice per `span`.
/// If they miss it, they run the job again.
const LATE_MARK: Duration = Duration::from_secs(2);

/// If too few nodes confirm a mark, the caller can check for it with `inspect`. That may take this long.
const READ_BACK: Duration = Duration::from_secs(1);

/// The owner to which a release gives the key, and how far the nodes have got with that.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct NextOwner {
    /// [`Owner::DONE`] for the mark of a job.
    pub(super) owner: Owner,
    /// When its key expires. After this time, the release only deletes our key.
    pub(super) until: Instant,
    /// The next owner gets the key for at least this time; see [`LATE_MARK`].
    shortest: Duration,
    /// Nodes that have given the key to the next owner.
    given: NodeSet,
    /// Nodes that can't give the key to the next owner, so they delete it.
    only_delete: NodeSet,
    /// Nodes whose replicas must confirm the mark of a job, and have not done so. Only a grant with enough replicas removes a node.
    unreplicated: NodeSet,
}

/// What a node has done with a handover to the next owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HandoverResult {
    /// The node has executed the release.
    Executed,
    /// The node has refused to give the key back to a detached owner, and has not deleted it either.
    KeyStays,
    /// The node has the mark of the job, but too few of its replicas do.
    Unreplicated,
}

impl NextOwner {
    /// The owner that has detached the lock. It gets its key back until this time.
    pub(super) const fn detached(owner: Owner, until: Instant) -> Self {
        Self {
            owner,
            until,
            shortest: Duration::ZERO,
            given: NodeSet::EMPTY,
            only_delete: NodeSet::EMPTY,
            unreplicated: NodeSet::EMPTY,
        }
    }

    /// The mark of a job, until this time. The replicas of the nodes `replicated_on` must confirm it.
    pub(super) fn mark(now: Instant, until: Instant, replicated_on: NodeSet) -> Self {
        Self {
            shortest: LATE_MARK.min(until.duration_since(now) / 4 * 3),
            unreplicated: replicated_on,
            ..Self::detached(Owner::DONE, until)
        }
    }

    pub(super) fn is_mark(&self) -> bool {
        self.owner == Owner::DONE
    }

    /// Whether this is a mark whose time is not over.
    pub(super) fn is_valid_mark(&self, now: Instant) -> bool {
        self.is_mark() && self.until > now
    }

    /// Whether this node has the mark, and keeps it until after this time.
    pub(super) fn marks_until(&self, node: NodeId, time: Instant) -> bool {
        self.given.contains(node) && self.is_valid_mark(time)
    }

    /// The command that gives the key of `from` to the next owner, and the nodes that get this command. The rest of `nodes` only
    /// delete the key.
    pub(super) fn handover(
        &self,
        now: Instant,
        from: Owner,
        nodes: NodeSet,
    ) -> Option<(Instruction, NodeSet)> {
        let nodes = nodes.difference(self.only_delete);
        let ttl = Ttl::nearest(self.until.duration_since(now).max(self.shortest));
        let to = Claim::new(self.owner, ttl, self.until);
        let adopts = !self.is_mark();
        (self.until > now && !nodes.is_empty())
            .then_some((Instruction::HandOver { from, to, adopts }, nodes))
    }

    /// A node has answered the handover. If the node already had a mark, `acquired` is `Granted` and `released` is `HeldByOther`.
    pub(super) fn on_handover(
        &mut self,
        node: NodeId,
        (released, acquired): (ReleaseReply, AcquireReply),
    ) -> HandoverResult {
        match acquired {
            AcquireReply::Granted => {
                self.unreplicated.remove(node);
                self.given.insert(node);
                HandoverResult::Executed
            }
            AcquireReply::TooFewReplicas { .. } if self.is_mark() => {
                if released == ReleaseReply::Missing {
                    // Our key was not there, and the node has set the mark. Record that now: when we resend the release, the node
                    // will answer `HeldByOther` because of this mark.
                    self.given.insert(node);
                }
                HandoverResult::Unreplicated
            }
            AcquireReply::DeadlinePassed | AcquireReply::NotArmed
                if !self.is_mark() && released == ReleaseReply::Released =>
            {
                self.only_delete.insert(node);
                HandoverResult::KeyStays
            }
            AcquireReply::DeadlinePassed
            | AcquireReply::HeldByOther(_)
            | AcquireReply::NotArmed
            | AcquireReply::NotNext(_)
            | AcquireReply::TokenTooHigh
            | AcquireReply::TokenTooLow(_)
            | AcquireReply::TooFewReplicas { .. } => HandoverResult::Executed,
        }
    }

    /// A node has executed the release. Returns true if it must get the mark again, because a waiter has the key there. That waiter
    /// can't get a quorum, so it will release the key.
    pub(super) fn on_reply(&mut self, now: Instant, node: NodeId, reply: ReleaseReply) -> bool {
        let needs_mark = self.is_valid_mark(now) && !self.only_delete.contains(node);
        if needs_mark && reply != ReleaseReply::HeldByOther {
            self.given.insert(node);
        }
        needs_mark && !self.given.contains(node)
    }

    /// A node refuses the handover, so it only has to delete our key.
    pub(super) fn on_refused(&mut self, nodes: &mut Nodes, node: NodeId) {
        self.only_delete.insert(node);
        self.note_missing_mark(nodes, node);
    }

    /// If this is a mark, notes that a node will not get it.
    pub(super) fn note_missing_mark(&self, nodes: &mut Nodes, node: NodeId) {
        if self.is_mark() {
            nodes.note_unconfirmed(node, self.until);
        }
    }

    /// The nodes where the mark is in doubt: those that have refused it, or whose replicas have not confirmed it. If the
    /// application has no time left to check the mark with `inspect`, the `targets` that have not confirmed it count too.
    pub(super) fn unconfirmed(&self, now: Instant, targets: NodeSet) -> NodeSet {
        if self.is_valid_mark(now + READ_BACK) {
            self.unreplicated.union(self.only_delete)
        } else if !self.is_mark() {
            NodeSet::EMPTY
        } else {
            self.unreplicated.union(targets.difference(self.given))
        }
    }

    /// The key has moved to these nodes of a cluster.
    pub(super) const fn retarget(&mut self, nodes: NodeSet) {
        self.given = NodeSet::EMPTY;
        self.only_delete = NodeSet::EMPTY;
        if !self.unreplicated.is_empty() {
            self.unreplicated = nodes;
        }
    }
}
