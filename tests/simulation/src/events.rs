//! Handles the events of clients, and compares each of them with the true state.

use core::time::Duration;

use quorlock_core::event::{
    AcquireFailed, AcquireFailure, Acquired, ExtendFailed, Extended, LeaseLost, LeaseLostCause,
    Released, Verdict,
};
use quorlock_core::{Detached, Event, Instant, LockId, NodeSet, Problem};

use super::client::Stage;
use super::client_checks::{
    Belief, Facts, check_failure, check_order, check_problem, check_quorum, check_verdict,
};
use super::invariant::{Checked, Invariant};
use super::plan::{Finish, RareError};
use super::server::Server;
use super::trace::Place;
use super::votes::{Effect, Kind};
use super::wire::OwnerName;
use super::world::{Step, World};

impl World<'_> {
    /// An event of a client.
    pub(super) fn tell(&mut self, client: usize, event: &Event) -> Checked {
        self.tally.count(event);
        let participant = &self.clients[client];
        let (life, clock) = (participant.life, participant.clock);
        let stage = |lock| {
            let mut wanted = participant.wanted.iter();
            wanted.find(|it| it.lock == lock).map(|it| it.stage)
        };
        let is_outdated = match event {
            Event::Acquired(Acquired { lock, .. })
            | Event::AcquireFailed(AcquireFailed { lock, .. })
            | Event::Lost(LeaseLost { lock, .. }) => {
                participant.ended.contains(lock) && stage(*lock).is_none()
            }
            Event::Extended(Extended { lock, .. })
            | Event::ExtendFailed(ExtendFailed { lock, .. }) => participant.ended.contains(lock),
            Event::Closed(_) | Event::Inspected(_) | Event::Node(_) | Event::Released(_) => false,
        };
        if is_outdated {
            return Ok(());
        }
        check_order(client, event, stage)?;
        let needed = self.plan.settings.of(client).needed(self.servers.len());
        let (kind, value) = match event {
            Event::Acquired(it) => {
                check_quorum(it.granted, needed)?;
                self.acquired(client, it)?;
                (3, it.valid_until.as_nanos())
            }
            Event::AcquireFailed(it) => {
                self.note(client, || failure(it.reason).into());
                self.check_patience(client, it)?;
                let wanted = self.clients[client].forget(it.lock);
                let adopts = wanted
                    .as_ref()
                    .is_some_and(|it| it.operation.adopts.is_some());
                let spare = self.plan.settings.of(client).spare(self.servers.len());
                check_failure(it, spare, adopts)?;
                if wanted.is_some_and(|wanted| wanted.must) {
                    let what = format!("client {client} did not get a key: {:?}", it.problems);
                    return Err(Invariant::Progress.broken(what));
                }
                (4, 0)
            }
            Event::Extended(it) => {
                check_quorum(it.extended, needed)?;
                let until = clock.when(it.valid_until);
                self.count_renewal(client, it, until);
                self.beliefs.extended(self.now, life, it.lock, until)?;
                (5, it.valid_until.as_nanos())
            }
            Event::ExtendFailed(it) => {
                self.note(client, || "extension failed".into());
                (6, it.valid_until.as_nanos())
            }
            Event::Inspected(it) => {
                self.inspected(client, it)?;
                (11, it.user_data)
            }
            Event::Lost(it) => {
                self.note(client, || "lost".into());
                self.check_loss(client, it)?;
                self.lost(client, it.lock);
                (7, it.valid_until.as_nanos())
            }
            Event::Released(it) => {
                self.note(client, || told(it.verdict).into());
                self.released(client, it)?;
                (8, 0)
            }
            Event::Closed(it) => {
                self.closed(client, it.unconfirmed)?;
                (9, 0)
            }
            Event::Node(it) => {
                check_problem(it.problem.as_ref())?;
                if let Some(Problem::Quarantined(quarantine)) = &it.problem {
                    let server = participant.peer(it.node).server;
                    let (node, left) = (Place::Node(server), quarantine.left);
                    let told = || format!("{node} does not vote for {left:.1?}");
                    self.note(client, told);
                }
                (10, it.node.index() as u64)
            }
        };
        self.digest([kind, client as u64, value], &[]);
        Ok(())
    }

    /// Checks that a waiter has not given up before its deadline, unless nodes reject it or its client closes.
    fn check_patience(&self, client: usize, failed: &AcquireFailed) -> Checked {
        let participant = &self.clients[client];
        let now = participant.clock.read(self.now);
        let has_time = participant.wanted.iter().any(|it| {
            let waits = it.operation.patience.is_some() && it.operation.adopts.is_none();
            it.lock == failed.lock && waits && now < it.answer_by
        });
        let is_early = match failed.reason {
            AcquireFailure::Closed => participant.closes_by.is_none(),
            AcquireFailure::Contended { .. }
            | AcquireFailure::Deadline
            | AcquireFailure::Unreachable => has_time,
            AcquireFailure::Rejected => false,
        };
        if !is_early {
            return Ok(());
        }
        let what = format!("client {client} gave up too early: {:?}", failed.reason);
        Err(Invariant::FailureExplained.broken(what))
    }

    fn acquired(&mut self, client: usize, acquired: &Acquired) -> Checked {
        let owner = OwnerName::of(acquired.owner);
        let participant = &mut self.clients[client];
        let granted = acquired
            .granted
            .iter()
            .map(|node| participant.peer(node).server);
        let settings = self.plan.settings.of(client);
        self.rounds
            .check_grants(owner, granted, settings.restart_check)?;
        if acquired.token.is_none() && settings.tokens {
            let what = format!("client {client} was granted a lock without a token");
            return Err(Invariant::TokensRise.broken(what));
        }
        let until = participant.clock.when(acquired.valid_until);
        let life = participant.life;
        let lock = acquired.lock;
        let Some(wanted) = participant.find(lock) else {
            return Ok(());
        };
        wanted.stage = Stage::Held;
        wanted.grant = Some(Detached {
            owner: acquired.owner,
            token: acquired.token,
        });
        let operation = wanted.operation;
        self.rounds.check_terms(owner, &operation)?;
        if let Some(ticket) = operation.adopts {
            self.tally.adopted += 1;
            self.rounds.check_adoption(OwnerName::of(ticket.owner))?;
        }
        for key in operation.keys() {
            self.beliefs.acquired(Belief {
                client,
                life,
                lock,
                key,
                since: self.now,
                until,
                token: acquired.token,
                tenure: 0,
            })?;
        }
        let validity = (Kind::Grant, acquired.valid_until.as_nanos());
        let token = acquired.token.map(|it| (Kind::Token, it.get()));
        for (kind, value) in [Some(validity), token].into_iter().flatten() {
            self.count_votes(client, acquired.granted, Effect { owner, kind, value });
        }
        self.tally.several += u64::from(operation.with.is_some());
        self.note(client, || "acquired".into());
        // a busy client may ask for a lock only after the faults have ended, and then it must not keep that lock
        if operation.finish != Finish::Keep || self.plan.is_quiet_at(self.now) {
            self.later(client, lock, operation.hold, Step::Finish);
        }
        if let Some(after) = operation.extend_after {
            self.later(client, lock, after, Step::Extend);
        }
        if let Some(writes) = operation.writes {
            self.later(client, lock, writes.every, Step::Look);
        }
        Ok(())
    }

    /// Notes the votes of a renewal. The client reports a validity up to `until`, in true time.
    fn count_renewal(&mut self, client: usize, renewal: &Extended, until: u64) {
        let participant = &self.clients[client];
        let belief = self.beliefs.valid(self.now, participant.life, renewal.lock);
        // a short renewal leaves the validity as it is
        if belief.is_some_and(|it| it.until >= until) {
            return;
        }
        let wanted = participant.wanted.iter().find(|it| it.lock == renewal.lock);
        let owner = OwnerName::of(wanted.and_then(|it| it.grant).expect("a grant").owner);
        let (kind, value) = (Kind::Renewal, renewal.valid_until.as_nanos());
        self.count_votes(client, renewal.extended, Effect { owner, kind, value });
    }

    fn count_votes(&mut self, client: usize, voters: NodeSet, reported: Effect) {
        for node in voters {
            let server = self.clients[client].peer(node).server;
            self.votes.count(self.now, server, reported);
        }
    }

    /// Checks that the reported cause of a loss is true.
    fn check_loss(&self, client: usize, lost: &LeaseLost) -> Checked {
        let (participant, settings) = (&self.clients[client], self.plan.settings.of(client));
        let wanted = participant.wanted.iter().find(|it| it.lock == lost.lock);
        let wanted = wanted.expect("`check_order` has found it");
        let owner = wanted.grant.map(|it| OwnerName::of(it.owner));
        let holds = |server: &&Server| {
            let mut keys = wanted.operation.keys();
            keys.all(|key| self.decides(server, key) && server.holder(self.now, key) == owner)
        };
        let is_true = match lost.cause {
            LeaseLostCause::ClockWentBack => false,
            LeaseLostCause::Expired => {
                participant.clock.read(self.now) + settings.timing.lost_notice >= lost.valid_until
            }
            LeaseLostCause::KeyMissing | LeaseLostCause::Overtaken => {
                // a client does not count on a repair that was answered with an error
                settings.rare_errors.contains(&RareError::Hidden)
                    || self.servers.iter().filter(holds).count()
                        < settings.needed(self.servers.len())
            }
        };
        if is_true {
            return Ok(());
        }
        let what = format!("client {client} reported {:?} too early", lost.cause);
        Err(Invariant::LossTold.broken(what))
    }

    fn lost(&mut self, client: usize, lock: LockId) {
        let participant = &mut self.clients[client];
        let life = participant.life;
        let Some(wanted) = participant.find(lock) else {
            return;
        };
        let keep = wanted.operation.finish == Finish::Keep;
        wanted.stage = if matches!(wanted.stage, Stage::Released { .. }) {
            Stage::Released { lost: true }
        } else {
            Stage::Lost
        };
        let drop = keep && wanted.stage == Stage::Lost;
        self.disbelieve(life, lock);
        if drop {
            self.drop_lock(client, lock);
        }
    }

    fn released(&mut self, client: usize, released: &Released) -> Checked {
        let Some(wanted) = self.clients[client].forget(released.lock) else {
            return Ok(());
        };
        let needed = self.plan.settings.of(client).needed(self.servers.len());
        let owner = wanted.grant.map(|it| OwnerName::of(it.owner));
        if let Some(owner) = owner {
            let nodes = released.report.confirmed().iter();
            let nodes = nodes.map(|node| self.clients[client].peer(node).server);
            self.rounds.check_released(owner, nodes)?;
            if let (Some(until), Verdict::Verified) = (wanted.marked_until, released.verdict) {
                self.check_mark(client, owner, until)?;
            }
            // a client that sends a mark again can't always tell what became of its key
            if wanted.operation.finish != Finish::Done {
                let nodes = released.report.released.iter();
                let nodes = nodes.map(|node| self.clients[client].peer(node).server);
                self.rounds.check_deleted(owner, nodes)?;
                let was_held = wanted.stage == Stage::Released { lost: false };
                if was_held && released.verdict == Verdict::ExpiredEarlier {
                    self.rounds.check_expired(owner, needed)?;
                }
            }
        }
        let marked = owner.filter(|_| wanted.operation.finish == Finish::Done);
        let only_marked = NodeSet::first(self.servers.len())
            .iter()
            .filter(|node| marked.is_some_and(|it| self.rounds.never_had_key(it, node.index())))
            .collect();
        let overtaken = owner.map_or(0, |it| self.rounds.overtaken(it));
        // in a cluster, the client may have released an old copy of a key that has moved: see `core/docs/cluster.md`
        let may_be_copy = |node| {
            let server = self.clients[client].peer(node).server;
            self.plan.settings.cluster.is_some() && self.servers[server].may_have_old_keys(self.now)
        };
        let has_released_copy = released.report.released.iter().any(may_be_copy);
        let holds = |server: &&Server| {
            let mut keys = wanted.operation.keys();
            let held =
                keys.any(|key| self.decides(server, key) && server.holder(self.now, key) == owner);
            let is_late =
                overtaken >> server.number & 1 == 1 && server.forbidden.contains(&"client|kill");
            held && !is_late && !has_released_copy && !server.may_have_old_keys(self.now)
        };
        let facts = Facts {
            needed,
            holding: self.servers.iter().filter(holds).count(),
            lost: wanted.stage == Stage::Released { lost: true },
            broken: wanted.broken,
            only_marked,
        };
        check_verdict(client, released, facts)
    }

    /// Checks that every quorum has a node that has confirmed the mark of a job. The mark must not end before `until`. A
    /// client promises that only if the mark ends too soon to read it back.
    fn check_mark(&self, client: usize, owner: OwnerName, until: Instant) -> Checked {
        let (nodes, kind, value) = (self.servers.len(), Kind::Mark, until.as_nanos());
        let has_mark = |node: &usize| self.votes.has(*node, Effect { owner, kind, value });
        let marks = (0..nodes).filter(has_mark).count();
        // the mark lasts up to 1 ms longer than `until`
        let has_time =
            self.clients[client].clock.read(self.now) + Duration::from_millis(999) <= until;
        if has_time || marks > self.plan.settings.of(client).spare(nodes) {
            return Ok(());
        }
        let what =
            format!("client {client} reported Verified, but only {marks} nodes have its mark");
        Err(Invariant::TrueVerdicts.broken(what))
    }

    /// A client has closed. Checks that it has had all its answers, and that its keys are gone from all nodes that it does not name
    /// as `unconfirmed`. It may name nodes only if it began to close during the faults.
    fn closed(&mut self, client: usize, unconfirmed: NodeSet) -> Checked {
        let participant = &mut self.clients[client];
        participant.closed = true;
        let life = participant.life;
        let left = |what: String| Err(Invariant::NothingLeft.broken(what));
        if !participant.wanted.is_empty() {
            return left(format!("client {client} closed with open locks"));
        }
        if !unconfirmed.is_empty() && !participant.closes_early {
            return left(format!("client {client} closed with unconfirmed releases"));
        }
        // in a cluster, a key may have moved to another node
        let is_cluster = self.plan.settings.cluster.is_some();
        let mut named = 0;
        for node in unconfirmed {
            named |= if is_cluster {
                u64::MAX
            } else {
                1 << node.index()
            };
        }
        self.rounds.check_undone(life, named)?;
        let has_old_keys = |server: &Server| server.may_have_old_keys(self.now);
        if is_cluster && self.servers.iter().any(has_old_keys) {
            return Ok(());
        }
        for (node, server) in self.servers.iter().enumerate() {
            if named >> node & 1 == 1 || has_old_keys(server) {
                continue;
            }
            for key in 0..self.plan.settings.keys {
                let holder = server.holder(self.now, key);
                if holder.is_some_and(|owner| owner.life == life && !self.rounds.may_stay(owner)) {
                    return left(format!(
                        "client {client} closed, but key {key} on node {node} is still there"
                    ));
                }
            }
        }
        Ok(())
    }

    fn note(&mut self, client: usize, words: impl FnOnce() -> String) {
        let now = self.now;
        if let Some(recorder) = &mut self.recorder {
            recorder.note(Place::Client(client), now, words());
        }
    }
}

/// The reason of a failed acquisition, for pictures.
const fn failure(reason: AcquireFailure) -> &'static str {
    match reason {
        AcquireFailure::Closed => "failed: closed",
        AcquireFailure::Contended { .. } => "failed: held by others",
        AcquireFailure::Deadline => "failed: deadline",
        AcquireFailure::Rejected => "failed: rejected",
        AcquireFailure::Unreachable => "failed: no quorum connected",
    }
}

/// The verdict on a release, for pictures.
const fn told(verdict: Verdict<Instant>) -> &'static str {
    match verdict {
        Verdict::ExpiredEarlier => "release: expired earlier",
        Verdict::Unverified { .. } => "release: unverified",
        Verdict::Verified => "release: verified",
    }
}
