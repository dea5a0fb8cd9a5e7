//! When a client gives up adopting a lock, and what it leaves on the nodes.
//!
//! A holder can detach its lock, and then another client adopts it. The rounds of an adoption send a handover in place of an acquire:
//! a node grants it only if it still has the key of the detached owner.
//!
//! Several clients may try that at the same time, and each may get some of the nodes. After a lost round, a client gives its keys back
//! to the detached owner, so that one of them can still win. The order of the nodes breaks the tie: the client with the
//! lowest-numbered node asks again soon, and the others pause for some rounds.

use super::context::Context;
use super::history::History;
use super::release::PendingRelease;
use super::round::Round;
use super::split_vote::is_young;
use crate::keys::Keys;
use crate::nodes::id::NodeSet;
use crate::nodes::problem::Problem;
use crate::owner::Owner;
use crate::time::{Instant, Ttl};

/// An attempt to take over a detached lock.
#[derive(Clone, Copy)]
pub(super) struct Adoption {
    /// The owner that has detached the lock.
    pub(super) from: Owner,
    /// When the keys expire that this client gives back: one lease after its request.
    pub(super) ends: Instant,
}

impl Adoption {
    /// Whether the client must give up after this contended round: the detached lock is gone on too many nodes, one lease has
    /// passed since our request, or the client has none of the nodes.
    pub(super) fn has_no_chance(self, cx: &Context, history: &History, round: &Round) -> bool {
        let gone = history.refusers(round, |it| it.problem == Problem::NothingToAdopt);
        !round.group.suffices_without(gone)
            || self.ends <= cx.now
            || self.has_no_node(cx, round, round.may_hold())
    }

    /// Whether this adoption has nothing left: no node may have our key, no node is known to have the detached owner's key, and
    /// no earlier round of ours is still giving that key back.
    pub(super) fn has_no_node(self, cx: &Context, round: &Round, may_hold: NodeSet) -> bool {
        // A node may have refused because it still has the key of our own earlier round. This round can overtake the release that
        // gives that key back, if the release pauses or follows a redirect.
        let is_overtaken = |release: &PendingRelease| {
            let next_owner = release.next_owner.as_ref();
            let gives_back = next_owner.is_some_and(|it| it.owner == self.from);
            let nodes = release.outstanding().intersection(round.contended);
            let is_pending = cx.topology.is_cluster() || !nodes.is_empty();
            gives_back && is_pending && release.owner != round.owner
        };
        // a node that refuses only our token still has the detached lock
        may_hold.union(round.token_too_low).is_empty() && !cx.releases.values().any(is_overtaken)
    }
}

/// Whether a round stays pending although it can't win. The missing answers decide between two reasons: another client has adopted
/// the lock, or too few nodes can be reached.
pub(super) const fn needs_more_answers(round: &Round) -> bool {
    let may_refuse = round.contended.union(round.pending());
    !round.asked.is_empty()
        && round.granted.is_empty()
        && round.group.suffices_without(round.contended)
        && !round.group.suffices_without(may_refuse)
}

/// Whether a round has got some nodes, but another adoption seems to have a node with a lower number. `ttl` is the lease.
pub(super) fn has_lost_tie_break(history: &History, round: &Round, ttl: Ttl) -> bool {
    let is_rival =
        |problem: &Problem| matches!(problem, Problem::Held(left) if is_young(*left, ttl));
    let taken = history.refusers(round, |it| is_rival(&it.problem));
    let firsts = round.granted.iter().next().zip(taken.iter().next());
    firsts.is_some_and(|(ours, taken)| taken < ours)
}

/// A round has won. Deletes the detached owner's key on the other nodes, because it would block a repair and outlast our release.
pub(super) fn delete_detached_keys(cx: &mut Context, round: &Round, keys: Keys, detached: Owner) {
    let reachable = cx.nodes.connected.union(cx.nodes.connecting);
    let others = round.group.voters.difference(round.granted);
    cx.delete_key(keys, detached, others.intersection(reachable));
}
