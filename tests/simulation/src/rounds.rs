//! The rounds of every client, read from the bytes on the wire: which nodes were asked, which granted, and where the lock was
//! released.

use core::time::Duration;

use quorlock_core::RestartCheck;

use super::clock::ttl;
use super::invariant::{Checked, Invariant};
use super::plan::{Operation, mix};
use super::wire::{Ask, OwnerName, Request};

/// One round. Each bit stands for a node.
#[derive(Clone, Copy, Debug, Default)]
struct Round {
    /// Nodes that got an acquire and have neither refused nor released it.
    open: u64,
    /// Nodes that have executed a release.
    released: u64,
    /// Nodes on which a release has found all keys of the round.
    deleted: u64,
    /// Of these, nodes on which the first release has found them.
    deleted_at_once: u64,
    /// Nodes that have set the key after a release, for a connection that had ended.
    overtaken: u64,
    granted: u64,
    /// Nodes that granted although they may have forgotten an earlier grant.
    young: u64,
    /// Its client has left the lock to another one, so its key may stay.
    is_detached: bool,
    is_adopted: bool,
    /// What its last acquire has asked for.
    asked: Terms,
    /// What the application wants, from the grant on. The lease is the longest one that it has asked for.
    wanted: Option<Terms>,
}

/// A checksum of the keys of a lock, and its lease in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Terms {
    keys: u64,
    lease_ms: i64,
}

impl Terms {
    fn new(keys: impl Iterator<Item = usize>, lease_ms: i64) -> Self {
        let keys = keys.fold(0, |sum, key| sum ^ mix(key as u64));
        Self { keys, lease_ms }
    }

    fn of(request: &Request) -> Self {
        Self::new(request.locks().map(|(key, _)| key), request.lease_ms)
    }

    /// Checks that a client asks the nodes for the keys that the application wants, and for no longer lease.
    fn check(self, wanted: Self) -> Checked {
        if self.keys != wanted.keys {
            Err(Invariant::AllOrNone.broken("a client asks for other keys than its application"))
        } else if self.lease_ms > wanted.lease_ms {
            let (one, other) = (self.lease_ms, wanted.lease_ms);
            let what =
                format!("the leases of a client and its application differ: {one} and {other} ms");
            Err(Invariant::DeadHoldersFree.broken(what))
        } else {
            Ok(())
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// By the number of the client's process, then by the number of the round.
    by_process: Vec<Vec<Round>>,
    /// The nodes form a cluster. A lock follows its slot to other nodes, and is released there.
    clustered: bool,
}

impl Rounds {
    pub(super) fn new(clustered: bool) -> Self {
        Self {
            clustered,
            ..Self::default()
        }
    }

    fn of(&mut self, owner: OwnerName) -> &mut Round {
        let grow = |len: usize, index: usize| len.max(index + 1);
        let lives = &mut self.by_process;
        lives.resize_with(grow(lives.len(), owner.life), Vec::new);
        let rounds = &mut lives[owner.life];
        rounds.resize(grow(rounds.len(), owner.round), Round::default());
        &mut rounds[owner.round]
    }

    /// A client sends a request to a node.
    pub(super) fn sent(&mut self, node: usize, request: &Request) {
        let Some((_, owner)) = request.lock else {
            return;
        };
        if request.ask.sets_key() {
            self.of(owner).asked = Terms::of(request);
        }
        let given_back = if self.clustered { u64::MAX } else { 1 << node };
        match request.ask {
            Ask::Acquire { .. } => self.of(owner).open |= 1 << node,
            Ask::Release => {
                for (_, owner) in request.locks() {
                    self.of(owner).open &= !given_back;
                }
            }
            Ask::HandOver => {
                self.of(owner).open |= 1 << node;
                if let Some(giver) = request.giver {
                    self.of(giver).open &= !given_back;
                }
            }
            Ask::Arm
            | Ask::Asking
            | Ask::Clock
            | Ask::Count
            | Ask::Extend
            | Ask::Listen
            | Ask::Other
            | Ask::Slots
            | Ask::Wait { .. } => {}
        }
    }

    /// A node has executed a request, which may release locks.
    pub(super) fn executed(&mut self, node: usize, request: &Request) {
        let released = request.locks().filter(|_| request.ask == Ask::Release);
        for owner in released.map(|(_, owner)| owner).chain(request.giver) {
            let round = self.of(owner);
            round.released |= 1 << node;
            round.open &= !(1 << node);
        }
    }

    /// A node has refused a release, and has the key. It needs another release.
    pub(super) fn refused(&mut self, node: usize, owner: OwnerName) {
        self.of(owner).open |= 1 << node;
    }

    /// A node has executed an acquire. `has_key`: the owner has the key now. `young`: the node may have forgotten grants.
    pub(super) fn answered(
        &mut self,
        node: usize,
        owner: OwnerName,
        (granted, has_key): (bool, bool),
        young: bool,
    ) {
        let round = self.of(owner);
        let bit = 1 << node;
        if !has_key {
            round.open &= !bit;
        } else if round.released & bit != 0 {
            // the release has overtaken the acquire, so the node needs another one
            round.open |= bit;
        }
        if granted && round.granted & bit == 0 {
            round.granted |= bit;
            round.young |= if young { bit } else { 0 };
        }
    }

    /// Checks that these nodes have granted the round of a client that reports a grant.
    pub(super) fn check_grants(
        &mut self,
        owner: OwnerName,
        nodes: impl Iterator<Item = usize>,
        restart_check: RestartCheck,
    ) -> Checked {
        let round = *self.of(owner);
        for node in nodes {
            if round.granted >> node & 1 == 0 {
                let what = format!("node {node} counts, but it has not granted this round");
                return Err(Invariant::OwnRoundOnly.broken(what));
            }
            if restart_check != RestartCheck::Off && round.young >> node & 1 == 1 {
                let what = format!("node {node} counts, but it may have forgotten a lock");
                return Err(Invariant::ForgettersSilent.broken(what));
            }
        }
        Ok(())
    }

    /// Checks that these nodes have executed the release of a client that reports them as released.
    pub(super) fn check_released(
        &mut self,
        owner: OwnerName,
        nodes: impl Iterator<Item = usize>,
    ) -> Checked {
        let released = self.of(owner).released;
        check_among(nodes, released, "it has not executed the release")
    }

    /// A node has deleted all keys of these owners. Call this before [`executed`](Self::executed).
    pub(super) fn deleted(&mut self, node: usize, owners: &[OwnerName]) {
        for owner in owners {
            let round = self.of(*owner);
            round.deleted |= 1 << node;
            round.deleted_at_once |= (1 << node) & !round.released;
        }
    }

    /// Checks that a release has found the keys of this owner on these nodes, as its client reports.
    pub(super) fn check_deleted(
        &mut self,
        owner: OwnerName,
        nodes: impl Iterator<Item = usize>,
    ) -> Checked {
        check_among(nodes, self.of(owner).deleted, "it did not have the key")
    }

    /// Checks that no quorum had the keys of a lock that is reported as expired. Not checked in a cluster, where keys move.
    pub(super) fn check_expired(&mut self, owner: OwnerName, needed: usize) -> Checked {
        let had = self.of(owner).deleted_at_once.count_ones() as usize;
        if self.clustered || had < needed {
            return Ok(());
        }
        let what = format!("a lock is reported as expired, but {had} nodes had its key");
        Err(Invariant::TrueVerdicts.broken(what))
    }

    /// Whether this node has never had the key of this owner. False in a cluster, where keys move.
    pub(super) fn never_had_key(&mut self, owner: OwnerName, node: usize) -> bool {
        !self.clustered && self.of(owner).granted >> node & 1 == 0
    }

    /// A node has granted an acquire of a connection that has ended.
    pub(super) fn granted_late(&mut self, node: usize, owner: OwnerName) {
        let round = self.of(owner);
        round.overtaken |= round.released & (1 << node);
    }

    /// The nodes on which a late acquire has set the key of this owner after its release, one bit for each.
    pub(super) fn overtaken(&mut self, owner: OwnerName) -> u64 {
        self.of(owner).overtaken
    }

    /// Checks that a round which has won has asked the nodes for the keys and the lease of its operation.
    pub(super) fn check_terms(&mut self, owner: OwnerName, operation: &Operation) -> Checked {
        let wanted = Terms::new(operation.keys(), ttl(operation.ttl).into());
        let round = self.of(owner);
        round.wanted = Some(wanted);
        round.asked.check(wanted)?;
        // the lease must not be shorter either
        wanted.check(round.asked)
    }

    /// The application asks for a renewal with this lease.
    pub(super) fn allow_lease(&mut self, owner: OwnerName, lease: Duration) {
        if let Some(wanted) = &mut self.of(owner).wanted {
            wanted.lease_ms = wanted.lease_ms.max(ttl(lease).into());
        }
    }

    /// Checks a renewal or a repair that a holder sends.
    pub(super) fn check_request(&mut self, request: &Request) -> Checked {
        let is_for_lease = matches!(request.ask, Ask::Acquire { .. } | Ask::Extend);
        let lock = request.lock.filter(|_| is_for_lease);
        let wanted = lock.and_then(|(_, owner)| self.of(owner).wanted);
        wanted.map_or(Ok(()), |wanted| Terms::of(request).check(wanted))
    }

    /// A client has detached the lock of this owner.
    pub(super) fn detached(&mut self, owner: OwnerName) {
        self.of(owner).is_detached = true;
    }

    /// A client has adopted the lock of this owner. Checks that it is the first one.
    pub(super) fn check_adoption(&mut self, owner: OwnerName) -> Checked {
        if core::mem::replace(&mut self.of(owner).is_adopted, true) {
            return Err(Invariant::OneAdoption.broken("a second client has adopted a lock"));
        }
        Ok(())
    }

    /// Whether the keys of this owner may stay after its client has closed: a detached lock, or the mark of a job.
    pub(super) fn may_stay(&self, owner: OwnerName) -> bool {
        let round = self
            .by_process
            .get(owner.life)
            .and_then(|it| it.get(owner.round));
        owner.round == OwnerName::DONE.round || round.is_some_and(|it| it.is_detached)
    }

    /// A client has closed. Checks that it has released every round on all nodes that did not refuse it, except for the nodes in
    /// `unconfirmed`.
    pub(super) fn check_undone(&self, life: usize, unconfirmed: u64) -> Checked {
        let rounds = self.by_process.get(life).into_iter().flatten();
        let is_open = |&(round, it): &(usize, &Round)| {
            it.open & !unconfirmed != 0 && !self.may_stay(OwnerName { life, round })
        };
        match rounds.enumerate().find(is_open) {
            None => Ok(()),
            Some((number, round)) => Err(Invariant::NothingLeft.broken(format!(
                "round {number} was not released on node {}",
                (round.open & !unconfirmed).trailing_zeros()
            ))),
        }
    }
}

/// Checks that each of the `nodes`, which a client counts as released, has its bit in `mask`.
fn check_among(mut nodes: impl Iterator<Item = usize>, mask: u64, otherwise: &str) -> Checked {
    let Some(node) = nodes.find(|node| mask >> node & 1 == 0) else {
        return Ok(());
    };
    let what = format!("node {node} counts as released, but {otherwise}");
    Err(Invariant::TrueVerdicts.broken(what))
}

#[cfg(test)]
mod tests {
    use super::super::invariant::by_hand::broken;
    use super::super::wire::Form;
    use super::*;

    const OWNER: OwnerName = OwnerName { life: 2, round: 5 };
    const ACQUIRE: Ask = Ask::Acquire { heals: false };

    fn request(ask: Ask) -> Request {
        Request {
            len: 0,
            ask,
            lock: Some((0, OWNER)),
            with: Vec::new(),
            giver: None,
            lease_ms: 100,
            tokens: Vec::new(),
            form: Form::Plain,
            adopts: false,
        }
    }

    #[test]
    fn i14_a_round_that_is_not_given_back_is_seen() {
        let acquire = request(ACQUIRE);
        let mut rounds = Rounds::default();
        rounds.sent(3, &acquire);
        assert_eq!(
            broken(rounds.check_undone(2, 0)),
            Some(Invariant::NothingLeft)
        );
        assert_eq!(broken(rounds.check_undone(1, 0)), None, "another client's");
        rounds.sent(3, &request(Ask::Release));
        assert_eq!(broken(rounds.check_undone(2, 0)), None);
        rounds.sent(4, &acquire);
        rounds.answered(4, OWNER, (false, true), false);
        let left = broken(rounds.check_undone(2, 0));
        assert_eq!(
            left,
            Some(Invariant::NothingLeft),
            "refused, and taken before"
        );
        rounds.answered(4, OWNER, (false, false), false);
        assert_eq!(broken(rounds.check_undone(2, 0)), None, "refused");
    }

    #[test]
    fn i14_a_release_that_was_overtaken_or_refused_must_be_repeated() {
        let release = request(Ask::Release);
        let mut rounds = Rounds::default();
        rounds.executed(3, &release);
        rounds.answered(3, OWNER, (true, true), false);
        assert_eq!(
            broken(rounds.check_undone(2, 0)),
            Some(Invariant::NothingLeft)
        );
        rounds.sent(3, &release);
        assert_eq!(broken(rounds.check_undone(2, 0)), None);
        rounds.refused(3, OWNER);
        assert_eq!(
            broken(rounds.check_undone(2, 0)),
            Some(Invariant::NothingLeft)
        );
    }

    /// The check of `Verified` skips the nodes that `overtaken` returns. So `overtaken` must return no other node.
    #[test]
    fn a_late_acquire_is_overtaken_only_where_its_release_came_first() {
        let mut rounds = Rounds::default();
        rounds.granted_late(1, OWNER);
        for node in [1, 2, 3] {
            rounds.executed(node, &request(Ask::Release));
        }
        rounds.granted_late(3, OWNER);
        rounds.granted_late(4, OWNER);
        assert_eq!(rounds.overtaken(OWNER), 1 << 3);
        assert_eq!(rounds.overtaken(OwnerName { round: 6, ..OWNER }), 0);
    }

    #[test]
    fn i07_a_release_that_a_node_has_not_executed_is_seen() {
        let (mut rounds, release) = (Rounds::default(), request(Ask::Release));
        rounds.executed(3, &release);
        rounds.sent(4, &release);
        for (node, seen) in [(3, false), (4, true)] {
            let checked = rounds.check_released(OWNER, [3, node].into_iter());
            assert_eq!(broken(checked), seen.then_some(Invariant::TrueVerdicts));
        }
    }

    #[test]
    fn i08_i17_a_renewal_on_other_terms_is_seen() {
        let mut operation = Operation::new(0, Duration::ZERO);
        operation.ttl = Duration::from_millis(100);
        let mut rounds = Rounds::default();
        rounds.sent(3, &request(ACQUIRE));
        assert_eq!(broken(rounds.check_terms(OWNER, &operation)), None);
        let mut renewal = request(Ask::Extend);
        assert_eq!(broken(rounds.check_request(&renewal)), None);
        renewal.lease_ms += 1;
        let found = broken(rounds.check_request(&renewal));
        assert_eq!(found, Some(Invariant::DeadHoldersFree));
        rounds.allow_lease(OWNER, Duration::from_millis(101));
        assert_eq!(broken(rounds.check_request(&renewal)), None);
        renewal.with.push((1, OWNER));
        let found = broken(rounds.check_request(&renewal));
        assert_eq!(found, Some(Invariant::AllOrNone));
    }

    #[test]
    fn i15_a_grant_by_a_node_that_may_have_forgotten_is_seen() {
        let mut rounds = Rounds::default();
        rounds.answered(3, OWNER, (true, true), true);
        for (restart_check, seen) in [(RestartCheck::Off, false), (RestartCheck::Uptime, true)] {
            let checked = rounds.check_grants(OWNER, [3].into_iter(), restart_check);
            assert_eq!(broken(checked), seen.then_some(Invariant::ForgettersSilent));
        }
    }

    #[test]
    fn i16_a_grant_of_another_round_is_seen() {
        let mut rounds = Rounds::default();
        rounds.answered(3, OWNER, (true, true), false);
        let later = OwnerName { round: 6, ..OWNER };
        let restart_check = RestartCheck::Uptime;
        let checked = rounds.check_grants(OWNER, [3].into_iter(), restart_check);
        assert_eq!(broken(checked), None);
        let checked = rounds.check_grants(later, [3].into_iter(), restart_check);
        assert_eq!(broken(checked), Some(Invariant::OwnRoundOnly));
    }
}
