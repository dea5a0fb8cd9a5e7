//! The end of a run: after the faults, clients must be able to lock every key again, and no key may be left.

use core::time::Duration;

use super::client::{Stage, Wanted};
use super::clock::nanos;
use super::invariant::{Checked, Invariant};
use super::plan::{Ending, Finish, Operation};
use super::world::{What, World};

/// The longest time from the end of the faults to a grant, in addition to three leases: uptimes are whole seconds, and connecting
/// takes time.
const RECOVERY: Duration = Duration::from_secs(2);

/// The longest time that closing may take.
const CLOSE: Duration = Duration::from_secs(2);

/// If leases are longer than this, clients close after this time and make no last requests. So a forgotten key has not expired yet.
const LONG: Duration = Duration::from_secs(14);

impl World<'_> {
    /// The faults are over. Clients release locks that they would keep, and each key is requested once more, the first two also
    /// together.
    pub(super) fn calm_down(&mut self) -> Checked {
        let max_ttl = self.plan.settings.max_ttl;
        let is_long = max_ttl > LONG;
        let patience = if is_long {
            LONG
        } else {
            max_ttl * 3 + RECOVERY
        };
        for client in 0..self.clients.len() {
            let kept =
                |wanted: &Wanted| (wanted.operation.finish == Finish::Keep).then_some(wanted.lock);
            let locks: Vec<_> = self.clients[client]
                .wanted
                .iter()
                .filter_map(kept)
                .collect();
            for lock in locks {
                self.drop_lock(client, lock);
            }
            self.settle(client)?;
        }
        let there = |client: &usize| self.clients[*client].is_open();
        let there: Vec<usize> = (0..self.clients.len()).filter(there).collect();
        let keys = self.plan.settings.keys;
        let pairs = self.plan.settings.has_pairs();
        let both = pairs.then_some((0, Some(1)));
        for (key, with) in (0..keys).map(|key| (key, None)).chain(both) {
            if there.is_empty() || is_long {
                break;
            }
            let operation = Operation {
                key,
                with,
                ttl: self.plan.settings.max_ttl,
                patience: Some(patience),
                hold: Duration::from_millis(1),
                ..Operation::new(there[key % there.len()], Duration::ZERO)
            };
            self.ask(operation, true)?;
        }
        for client in 0..self.clients.len() {
            let close = What::Close {
                client,
                within: CLOSE,
            };
            self.queue.push(self.now + nanos(patience), close);
        }
        Ok(())
    }

    /// A client closes, and waits this long for the nodes to confirm its releases.
    pub(super) fn close(&mut self, client: usize, within: Duration) -> Checked {
        if !self.clients[client].is_open() {
            return Ok(());
        }
        // the applications must know which of their locks are granted
        self.poll(client)?;
        let participant = &mut self.clients[client];
        let now = participant.clock.read(self.now);
        if let Some(core) = &mut participant.core {
            core.close(now, now + within);
        }
        participant.closes_by = Some(now + within);
        participant.closes_early = !self.plan.is_quiet_at(self.now);
        let life = participant.life;
        let locks: Vec<_> = participant.closing().collect();
        for lock in locks {
            self.disbelieve(life, lock);
        }
        self.settle(client)
    }

    /// Checks that each operation of a running client has had its answer by its deadline.
    pub(super) fn check_answered(&self, client: usize) -> Checked {
        let participant = &self.clients[client];
        // a fast clock may skip the nanosecond of a deadline, and a slow one may show it twice
        let clock = participant.clock;
        let has_passed = |by| by < clock.read(self.now) && clock.when(by) < self.now;
        // the process is paused, has only just resumed, or has not yet seen the step of its clock
        let steps_now = |(at, _)| nanos(at) == self.now;
        if participant.paused_until >= self.now || participant.clock.step.is_some_and(steps_now) {
            return Ok(());
        }
        if !participant.closed && participant.closes_by.is_some_and(has_passed) {
            let what = format!("client {client} has not closed by its deadline");
            return Err(Invariant::Progress.broken(what));
        }
        let is_over = |by| has_passed(by) || participant.closed;
        if participant
            .inspections
            .iter()
            .any(|it| is_over(it.answer_by))
        {
            let what = format!("client {client} got no result of an inspection");
            return Err(Invariant::Progress.broken(what));
        }
        let awaits_answer = |it: &&Wanted| match it.stage {
            Stage::Asked => true,
            // a client that closes has only the deadline for closing
            Stage::Released { .. } => participant.closes_by.is_none(),
            Stage::Held | Stage::Lost => false,
        };
        let mut asked = participant.wanted.iter().filter(awaits_answer);
        match asked.find(|it| has_passed(it.answer_by)) {
            None => Ok(()),
            Some(wanted) => Err(Invariant::Progress.broken(format!(
                "client {client} got no answer for key {} by its deadline",
                wanted.operation.key
            ))),
        }
    }

    /// The queue is empty. Checks that every client that was started has closed.
    pub(super) fn check_rest(&self) -> Checked {
        if matches!(self.plan.ending, Ending::Stop { .. }) {
            return Ok(());
        }
        let open = |client: &usize| {
            let participant = &self.clients[*client];
            participant.core.is_some() && !participant.closed
        };
        match (0..self.clients.len()).find(open) {
            None => Ok(()),
            Some(client) => {
                let what = format!("client {client} never closed");
                Err(Invariant::Progress.broken(what))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorlock_core::{
        Event, LockId, NodeSet,
        event::{AcquireFailed, AcquireFailure},
    };

    use super::super::invariant::by_hand::{broken, locks, plan};
    use super::*;

    const MS: u64 = 1_000_000;

    fn wanted(lock: LockId, stage: Stage, must: bool) -> Wanted {
        Wanted {
            lock,
            operation: Operation::new(0, Duration::ZERO),
            stage,
            answer_by: quorlock_core::Instant::since_origin(Duration::from_nanos(100 * MS)),
            must,
            grant: None,
            marked_until: None,
            broken: quorlock_core::NodeSet::EMPTY,
        }
    }

    #[test]
    fn i06_an_operation_without_an_answer_is_seen() {
        let plan = plan();
        let [lock, _] = locks();
        for (stage, now, paused_until, seen) in [
            (Stage::Asked, 100 * MS, 0, false),
            (Stage::Asked, 100 * MS + 1, 0, true),
            (Stage::Asked, 200 * MS, 200 * MS, false),
            (Stage::Asked, 200 * MS, 199 * MS, true),
            (Stage::Held, 200 * MS, 0, false),
        ] {
            let mut world = World::new(&plan, None);
            world.now = now;
            world.clients[0].paused_until = paused_until;
            world.clients[0].wanted.push(wanted(lock, stage, false));
            let found = broken(world.check_answered(0));
            assert_eq!(found, seen.then_some(Invariant::Progress), "{stage:?}");
        }
    }

    #[test]
    fn i06_a_key_that_can_not_be_locked_again_is_seen() {
        let plan = plan();
        let [lock, _] = locks();
        for must in [false, true] {
            let mut world = World::new(&plan, None);
            let asked = wanted(lock, Stage::Asked, must);
            world.clients[0].wanted.push(asked);
            let failed = Event::AcquireFailed(AcquireFailed {
                lock,
                user_data: 0,
                reason: AcquireFailure::Deadline,
                problems: Vec::new(),
            });
            let found = broken(world.tell(0, &failed));
            assert_eq!(found, must.then_some(Invariant::Progress));
        }
    }

    /// The clients close at the deadline of the last requests. A request that ends for that reason was not granted either.
    #[test]
    fn i06_closing_does_not_excuse_a_missing_grant() {
        let plan = plan();
        let mut world = World::new(&plan, None);
        world.start_client(0);
        // no step of the run follows, so no node answers
        world.calm_down().unwrap();
        assert_eq!(broken(world.close(0, CLOSE)), Some(Invariant::Progress));
    }

    #[test]
    fn i06_a_client_that_never_closes_is_seen() {
        let plan = plan();
        let mut world = World::new(&plan, None);
        assert_eq!(broken(world.check_rest()), None, "never started");
        world.start_client(0);
        assert_eq!(broken(world.check_rest()), Some(Invariant::Progress));
        let closed = Event::Closed(quorlock_core::event::Closed {
            unconfirmed: NodeSet::EMPTY,
        });
        assert_eq!(broken(world.tell(0, &closed)), None);
        assert_eq!(broken(world.check_rest()), None);
    }
}
