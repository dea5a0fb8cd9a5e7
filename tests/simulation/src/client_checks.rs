//! Checks the reports of clients: their grants, the order of their events, their errors, and their verdicts on releases.

use quorlock_core::event::{AcquireFailed, AcquireFailure, Released, Verdict};
use quorlock_core::{Event, FencingToken, LockId, NodeSet, Problem};

use super::client::Stage;
use super::invariant::{Broken, Checked, Invariant};

/// A client believes that it holds this key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Belief {
    pub(super) client: usize,
    /// The number of the client's process: after a crash, the next process has another number.
    pub(super) life: usize,
    pub(super) lock: LockId,
    pub(super) key: usize,
    /// When the lock was granted.
    pub(super) since: u64,
    /// When validity ends.
    pub(super) until: u64,
    pub(super) token: Option<FencingToken>,
    /// The number of this tenure among those of the key.
    pub(super) tenure: u64,
}

/// All beliefs, and the last tenure and token of each key.
#[derive(Debug)]
pub(super) struct Beliefs {
    held: Vec<Belief>,
    keys: Vec<Tenures>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Tenures {
    count: u64,
    token: Option<FencingToken>,
}

impl Beliefs {
    pub(super) fn new(keys: usize) -> Self {
        Self {
            held: Vec::new(),
            keys: vec![Tenures::default(); keys],
        }
    }

    /// A lock was granted. Fills in `belief.tenure`.
    pub(super) fn acquired(&mut self, mut belief: Belief) -> Checked {
        let now = belief.since;
        if belief.until <= now {
            let (client, key) = (belief.client, belief.key);
            let what = format!("client {client} was granted key {key} without validity");
            return Err(Invariant::ValidWhenTold.broken(what));
        }
        self.check_alone(&belief, now)?;
        let tenures = &mut self.keys[belief.key];
        if let (Some(last), Some(token)) = (tenures.token, belief.token)
            && token <= last
        {
            return Err(Invariant::TokensRise.broken(format!(
                "client {} was granted key {} with token {token}, after {last}",
                belief.client, belief.key
            )));
        }
        tenures.token = belief.token.or(tenures.token);
        tenures.count += 1;
        belief.tenure = tenures.count;
        self.held.push(belief);
        Ok(())
    }

    /// A lease was renewed.
    pub(super) fn extended(&mut self, now: u64, life: usize, lock: LockId, until: u64) -> Checked {
        if self.of(life, lock).next().is_none() {
            let what = "a client extended a lock that it does not hold";
            return Err(Invariant::EventOrder.broken(what));
        }
        if until <= now || self.valid(now, life, lock).is_none() {
            let what = "a client extended a lock that is not valid";
            return Err(Invariant::ValidWhenTold.broken(what));
        }
        for belief in self.of(life, lock) {
            self.check_alone(belief, now)?;
        }
        for belief in &mut self.held {
            if (belief.life, belief.lock) == (life, lock) {
                belief.until = belief.until.max(until);
            }
        }
        Ok(())
    }

    fn check_alone(&self, belief: &Belief, now: u64) -> Checked {
        let rival = self.held.iter().find(|other| {
            other.key == belief.key
                && (other.life, other.lock) != (belief.life, belief.lock)
                && other.until > now
        });
        let Some(rival) = rival else { return Ok(()) };
        Err(Invariant::OneHolder.broken(format!(
            "client {} and client {} both hold key {}, for {:.1} ms",
            rival.client,
            belief.client,
            belief.key,
            millis(rival.until.min(belief.until) - now)
        )))
    }

    /// Checks that clients have reported each loss in time. Clients that were paused at the end of validity are excused.
    pub(super) fn check_told(&self, now: u64, stood_until: impl Fn(usize) -> u64) -> Checked {
        let overdue = |belief: &&Belief| belief.until < now && stood_until(belief.client) < now;
        let Some(belief) = self.held.iter().find(overdue) else {
            return Ok(());
        };
        Err(untold(belief))
    }

    /// A client does not believe in its lock any more: it has lost, released or cancelled it.
    pub(super) fn ended(&mut self, life: usize, lock: LockId) -> Vec<Belief> {
        let ended = |belief: &mut Belief| (belief.life, belief.lock) == (life, lock);
        self.held.extract_if(.., ended).collect()
    }

    /// The belief in a lock (in its first key) while it is valid.
    pub(super) fn valid(&self, now: u64, life: usize, lock: LockId) -> Option<Belief> {
        let belief = *self.of(life, lock).next()?;
        (belief.until > now).then_some(belief)
    }

    /// All beliefs, including those that are not valid any more.
    pub(super) fn all(&self) -> &[Belief] {
        &self.held
    }

    /// A client's process has died.
    pub(super) fn forget(&mut self, life: usize) -> impl Iterator<Item = Belief> {
        self.held.extract_if(.., move |belief| belief.life == life)
    }

    fn of(&self, life: usize, lock: LockId) -> impl Iterator<Item = &Belief> {
        let held = self.held.iter();
        held.filter(move |belief| (belief.life, belief.lock) == (life, lock))
    }
}

fn untold(belief: &Belief) -> Broken {
    Invariant::LossTold.broken(format!(
        "client {} did not report the loss of key {}",
        belief.client, belief.key
    ))
}

/// Nanoseconds as milliseconds, for messages.
fn millis(nanos: u64) -> f64 {
    core::time::Duration::from_nanos(nanos).as_secs_f64() * 1e3
}

/// Checks whether an event may follow the present state of its lock. `stage` returns `None` if no application expects its events.
pub(super) fn check_order(
    client: usize,
    event: &Event,
    stage: impl Fn(LockId) -> Option<Stage>,
) -> Checked {
    let (in_turn, what) = match event {
        Event::Acquired(it) => (stage(it.lock) == Some(Stage::Asked), "granted"),
        Event::AcquireFailed(it) => (stage(it.lock) == Some(Stage::Asked), "refused"),
        Event::Extended(it) => (stage(it.lock) == Some(Stage::Held), "extended"),
        Event::ExtendFailed(it) => (stage(it.lock) == Some(Stage::Held), "not extended"),
        Event::Lost(it) => (is_unlost(stage(it.lock)), "told of a loss"),
        Event::Released(it) => (is_released(stage(it.lock)), "told of a release"),
        Event::Closed(_) | Event::Inspected(_) | Event::Node(_) => return Ok(()),
    };
    if in_turn {
        return Ok(());
    }
    let what = format!("client {client} reported {what} out of order");
    Err(Invariant::EventOrder.broken(what))
}

/// A release at the end of validity reports the loss first.
const fn is_unlost(stage: Option<Stage>) -> bool {
    matches!(stage, Some(Stage::Held | Stage::Released { lost: false }))
}

const fn is_released(stage: Option<Stage>) -> bool {
    matches!(stage, Some(Stage::Released { .. }))
}

/// Checks that a grant or a renewal has the `needed` votes. With a larger quorum than a majority, no other invariant would notice.
pub(super) fn check_quorum(votes: NodeSet, needed: usize) -> Checked {
    if votes.len() >= needed {
        return Ok(());
    }
    let what = format!("{} votes count, but {needed} are needed", votes.len());
    Err(Invariant::FullQuorum.broken(what))
}

/// Checks that the problems of the nodes explain the reason of a failure. A quorum can do without `spare` nodes.
pub(super) fn check_failure(failed: &AcquireFailed, spare: usize, adopts: bool) -> Checked {
    let has = |is_kind: fn(&Problem) -> bool| failed.problems.iter().any(|(_, it)| is_kind(it));
    let nodes: NodeSet = failed.problems.iter().map(|(node, _)| *node).collect();
    let lacks_quorum = nodes.len() > spare;
    let is_explained = match failed.reason {
        AcquireFailure::Closed | AcquireFailure::Deadline => true,
        AcquireFailure::Contended { .. } | AcquireFailure::Unreachable => lacks_quorum,
        AcquireFailure::Rejected => lacks_quorum && has(Problem::is_permanent),
    };
    let is_own = adopts || !has(|it| *it == Problem::NothingToAdopt);
    if is_explained && is_own && nodes.len() == failed.problems.len() {
        return Ok(());
    }
    let what = format!("{:?} because of {:?}", failed.reason, failed.problems);
    Err(Invariant::FailureExplained.broken(what))
}

/// Checks that a client has not closed a connection because of a reply. Simulated links never change bytes.
pub(super) fn check_problem(problem: Option<&Problem>) -> Checked {
    let starts = ["the server sent", "the server's reply"];
    let blames_reply = |reason: &str| starts.iter().any(|it| reason.starts_with(it));
    match problem {
        Some(Problem::Disconnected(reason)) if blames_reply(reason) => {
            Err(Invariant::RepliesUnderstood.broken(&**reason))
        }
        _ => Ok(()),
    }
}

/// The true state when a client reports a release.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts {
    /// Votes that make a quorum.
    pub(super) needed: usize,
    /// Nodes that still have a key of the lock under its owner. This includes nodes that are down. It excludes nodes that
    /// restarted a short time ago, because a deleted key may be in their old data, until it expires. It also excludes nodes
    /// that forbid `CLIENT KILL` and have executed a late acquire after the release; see [`Verdict::Verified`]. In a cluster, it
    /// is 0 if the node that has confirmed the release may have old data.
    pub(super) holding: usize,
    /// The client had reported the loss before.
    pub(super) lost: bool,
    /// Nodes that may have got the release twice. The second one finds no key.
    pub(super) broken: NodeSet,
    /// Nodes that get the mark of a job, but have never had the key of its lock.
    pub(super) only_marked: NodeSet,
}

/// Checks that a verdict is true.
pub(super) fn check_verdict(client: usize, released: &Released, facts: Facts) -> Checked {
    let Facts {
        needed,
        holding,
        lost,
        broken,
        only_marked,
    } = facts;
    let report = &released.report;
    let may_have_had = report.released.union(report.unknown);
    let wrong = match released.verdict {
        Verdict::Unverified { .. } | Verdict::Verified if lost => {
            Some("it had reported the loss".to_owned())
        }
        Verdict::Verified if holding >= needed => Some(format!("{holding} nodes still have it")),
        Verdict::Verified => {
            let had = may_have_had.union(broken).len();
            (had < needed).then(|| format!("only {had} nodes can have had it"))
        }
        Verdict::ExpiredEarlier => {
            let had = may_have_had.difference(only_marked).len();
            (!lost && had >= needed).then(|| format!("{had} nodes may have had it"))
        }
        Verdict::Unverified { .. } => {
            let unknown = report.unknown.len();
            (unknown < needed).then(|| format!("only {unknown} nodes are unknown"))
        }
    };
    match wrong {
        None => Ok(()),
        Some(why) => Err(Invariant::TrueVerdicts.broken(format!(
            "client {client} reported {:?}, but {why}",
            released.verdict
        ))),
    }
}

#[cfg(test)]
mod beliefs_tests {
    use super::super::invariant::by_hand::{broken, locks};
    use super::*;

    /// Client `client` holds key 0 from `since` until `until`, with this token.
    fn belief(client: usize, (since, until): (u64, u64), token: u64) -> Belief {
        Belief {
            client,
            life: client,
            lock: locks()[0],
            key: 0,
            since,
            until,
            token: Some(FencingToken::new(token)),
            tenure: 0,
        }
    }

    #[test]
    fn i01_two_at_a_time_are_seen() {
        for (since, alone) in [(9, false), (10, true)] {
            let mut beliefs = Beliefs::new(1);
            beliefs.acquired(belief(0, (0, 10), 1)).unwrap();
            let second = beliefs.acquired(belief(1, (since, 20), 2));
            assert_eq!(broken(second), (!alone).then_some(Invariant::OneHolder));
        }
        let mut beliefs = Beliefs::new(1);
        let first = belief(0, (0, 10), 1);
        beliefs.acquired(first).unwrap();
        beliefs.ended(first.life, first.lock);
        assert_eq!(broken(beliefs.acquired(belief(1, (5, 20), 2))), None);
    }

    #[test]
    fn i02_a_token_that_does_not_rise_is_seen() {
        for (token, rises) in [(6, false), (7, false), (8, true)] {
            let mut beliefs = Beliefs::new(1);
            beliefs.acquired(belief(0, (0, 10), 7)).unwrap();
            let second = beliefs.acquired(belief(1, (10, 20), token));
            assert_eq!(broken(second), (!rises).then_some(Invariant::TokensRise));
        }
    }

    #[test]
    fn i12_a_loss_that_is_not_told_is_seen() {
        let mut beliefs = Beliefs::new(1);
        beliefs.acquired(belief(0, (0, 10), 1)).unwrap();
        for (now, stood_until, told) in [(10, 0, true), (11, 0, false), (11, 11, true)] {
            let checked = beliefs.check_told(now, |_| stood_until);
            assert_eq!(broken(checked), (!told).then_some(Invariant::LossTold));
        }
    }

    #[test]
    fn i13_an_expired_lock_reported_as_held_is_seen() {
        let mut beliefs = Beliefs::new(1);
        let stale = beliefs.acquired(belief(0, (10, 10), 1));
        assert_eq!(broken(stale), Some(Invariant::ValidWhenTold));
        let held = belief(0, (0, 10), 1);
        beliefs.acquired(held).unwrap();
        let stale = beliefs.extended(5, held.life, held.lock, 5);
        assert_eq!(broken(stale), Some(Invariant::ValidWhenTold));
        let [_, other] = locks();
        let unheld = beliefs.extended(5, held.life, other, 9);
        assert_eq!(broken(unheld), Some(Invariant::EventOrder));
    }
}

#[cfg(test)]
mod order_tests {
    use core::time::Duration;

    use quorlock_core::{
        Instant, NodeSet,
        event::{
            AcquireFailed, AcquireFailure, Acquired, Closed, ExtendFailed, Extended, LeaseLost,
            LeaseLostCause, Released, Verdict,
        },
    };

    use super::super::invariant::by_hand::{broken, locks, owner};
    use super::*;

    const NONE: NodeSet = NodeSet::EMPTY;
    const UNTIL: Instant = Instant::NEVER;

    /// One event of each kind, with its name in the messages of the test.
    fn events(lock: LockId) -> [(&'static str, Event); 6] {
        let acquired = Acquired {
            lock,
            user_data: 0,
            owner: owner(1),
            token: None,
            valid_until: UNTIL,
            granted: NONE,
            rounds: 1,
            waited: Duration::ZERO,
        };
        let failed = AcquireFailed {
            lock,
            user_data: 0,
            reason: AcquireFailure::Deadline,
            problems: Vec::new(),
        };
        let extended = Extended {
            lock,
            user_data: 0,
            valid_until: UNTIL,
            extended: NONE,
            repaired: NONE,
        };
        let not_extended = ExtendFailed {
            lock,
            user_data: 0,
            valid_until: UNTIL,
            missing: NONE,
            held_by_other: NONE,
            failed: NONE,
            came_too_late: false,
            in_a_row: 1,
        };
        let lost = LeaseLost {
            lock,
            user_data: 0,
            valid_until: UNTIL,
            cause: LeaseLostCause::Expired,
        };
        let released = Released {
            lock,
            user_data: 0,
            verdict: Verdict::Verified,
            report: quorlock_core::event::ReleaseReport::default(),
        };
        [
            ("acquired", Event::Acquired(acquired)),
            ("refused", Event::AcquireFailed(failed)),
            ("extended", Event::Extended(extended)),
            ("not extended", Event::ExtendFailed(not_extended)),
            ("lost", Event::Lost(lost)),
            ("released", Event::Released(released)),
        ]
    }

    #[test]
    fn i11_an_event_out_of_turn_is_seen() {
        let [lock, _] = locks();
        for (stage, in_turn) in [
            (None, &[][..]),
            (Some(Stage::Asked), &["acquired", "refused"]),
            (Some(Stage::Held), &["extended", "not extended", "lost"]),
            (Some(Stage::Lost), &[]),
            (Some(Stage::Released { lost: false }), &["lost", "released"]),
            (Some(Stage::Released { lost: true }), &["released"]),
        ] {
            for (kind, event) in events(lock) {
                let found = broken(check_order(0, &event, |_| stage));
                let seen = !in_turn.contains(&kind);
                let expected = seen.then_some(Invariant::EventOrder);
                assert_eq!(found, expected, "{kind} at {stage:?}");
            }
        }
    }

    #[test]
    fn i11_an_event_is_held_to_its_own_lock() {
        let [asked, other] = locks();
        let stage = |lock| (lock == asked).then_some(Stage::Asked);
        let [(_, mine), ..] = events(asked);
        assert_eq!(broken(check_order(0, &mine, stage)), None);
        let [(_, anothers), ..] = events(other);
        let found = broken(check_order(0, &anothers, stage));
        assert_eq!(found, Some(Invariant::EventOrder));
        // an event of an unknown lock
        let closed = Event::Closed(Closed { unconfirmed: NONE });
        assert_eq!(broken(check_order(0, &closed, |_| None)), None);
    }
}

#[cfg(test)]
mod failure_tests {
    use quorlock_core::commands::{Operation, UnexpectedReply};
    use quorlock_core::session::SessionError;

    use super::super::invariant::by_hand::{broken, locks};
    use super::*;

    #[test]
    fn a_reply_that_the_client_does_not_understand_is_seen() {
        let check =
            |reason: &str| broken(check_problem(Some(&Problem::Disconnected(reason.into()))));
        let operation = Operation::Repair;
        for reason in [
            UnexpectedReply { operation }.to_string(),
            SessionError::Unasked.to_string(),
        ] {
            assert_eq!(check(&reason), Some(Invariant::RepliesUnderstood));
        }
        assert_eq!(check("it took too long to connect"), None);
    }

    #[test]
    fn a_failure_that_the_problems_do_not_explain_is_seen() {
        use AcquireFailure::{Deadline, Rejected, Unreachable};
        for (reason, problem, nodes, is_explained) in [
            (Unreachable, Problem::Silent, 2, true),
            (Unreachable, Problem::Silent, 1, false),
            (Rejected, Problem::TooManyPrimaries, 2, true),
            (Rejected, Problem::Silent, 2, false),
            (Deadline, Problem::Silent, 0, true),
            (Deadline, Problem::NothingToAdopt, 1, false),
        ] {
            let named = |node| (node, problem.clone());
            let failed = AcquireFailed {
                lock: locks()[0],
                user_data: 0,
                reason,
                problems: NodeSet::first(nodes).iter().map(named).collect(),
            };
            let expected = (!is_explained).then_some(Invariant::FailureExplained);
            assert_eq!(broken(check_failure(&failed, 1, false)), expected);
        }
    }
}

#[cfg(test)]
mod verdict_tests {
    use quorlock_core::{Instant, NodeSet, event::ReleaseReport};

    use super::super::invariant::by_hand::{broken, locks};
    use super::*;

    const FACTS: Facts = Facts {
        needed: 2,
        holding: 0,
        lost: false,
        broken: NodeSet::EMPTY,
        only_marked: NodeSet::EMPTY,
    };

    /// Whether this verdict passes the check, for a lock on three nodes with a quorum of two.
    fn told(verdict: Verdict<Instant>, report: ReleaseReport, holding: usize, lost: bool) -> bool {
        let facts = Facts {
            holding,
            lost,
            ..FACTS
        };
        passes(verdict, report, facts)
    }

    fn passes(verdict: Verdict<Instant>, report: ReleaseReport, facts: Facts) -> bool {
        let released = Released {
            lock: locks()[0],
            user_data: 0,
            verdict,
            report,
        };
        let found = broken(check_verdict(0, &released, facts));
        assert!(matches!(found, None | Some(Invariant::TrueVerdicts)));
        found.is_none()
    }

    /// The report of a release that so many nodes have confirmed and so many have not answered.
    fn report(released: usize, unknown: usize) -> ReleaseReport {
        let both = NodeSet::first(released + unknown);
        ReleaseReport {
            released: NodeSet::first(released),
            unknown: both.difference(NodeSet::first(released)),
            ..ReleaseReport::default()
        }
    }

    #[test]
    fn i07_verified_while_a_quorum_holds_it_is_seen() {
        for (holding, is_true) in [(0, true), (1, true), (2, false), (3, false)] {
            let report = report(3, 0);
            assert_eq!(told(Verdict::Verified, report, holding, false), is_true);
        }
    }

    #[test]
    fn i07_verified_without_the_key_is_seen() {
        assert!(!told(Verdict::Verified, report(1, 0), 0, false));
    }

    #[test]
    fn i07_verified_after_a_loss_is_seen() {
        assert!(!told(Verdict::Verified, report(3, 0), 0, true));
    }

    #[test]
    fn i07_expired_earlier_is_seen_where_it_had_not() {
        for (released, unknown, is_true) in [
            (0, 0, true),
            (1, 0, true),
            (0, 1, true),
            (1, 1, false),
            (2, 0, false),
            (0, 2, false),
        ] {
            let report = report(released, unknown);
            assert_eq!(told(Verdict::ExpiredEarlier, report, 0, false), is_true);
            assert!(
                told(Verdict::ExpiredEarlier, report, 0, true),
                "it was lost"
            );
        }
    }

    #[test]
    fn i07_a_silent_node_that_never_had_the_key_does_not_count() {
        let report = report(1, 1);
        let facts = Facts {
            only_marked: report.unknown,
            ..FACTS
        };
        assert!(passes(Verdict::ExpiredEarlier, report, facts));
        assert!(!passes(Verdict::ExpiredEarlier, report, FACTS));
    }

    #[test]
    fn i07_unverified_with_answers_enough_is_seen() {
        let verdict = Verdict::Unverified {
            until: Instant::NEVER,
        };
        for (unknown, is_true) in [(0, false), (1, false), (2, true), (3, true)] {
            let report = report(3 - unknown, unknown);
            assert_eq!(told(verdict, report, 0, false), is_true);
        }
    }
}
