//! What the applications do with their clients: they ask for locks, hold them, and write to a storage under them.

use core::time::Duration;

use quorlock_core::{
    AcquireRequest, Detached, FencingToken, Keys, Limits, LockId, NodeSet, RequestError, Ttl, Wait,
};

use super::client::{Stage, Wanted};
use super::clock::{nanos, ttl};
use super::invariant::{Checked, Invariant};
use super::plan::{Finish, Operation, Subject, below, choose};
use super::trace::Place;
use super::wire::{OwnerName, key_name};
use super::world::{Step, What, World};

impl World<'_> {
    /// An application asks for a lock. With `must`, the client has to get it.
    pub(super) fn ask(&mut self, operation: Operation, must: bool) -> Checked {
        let client = operation.client;
        let participant = &mut self.clients[client];
        let now = participant.clock.read(self.now);
        let Some(core) = &mut participant.core else {
            return Ok(());
        };
        let lease = Ttl::from_millis(ttl(operation.ttl));
        let keys = Keys::new(operation.keys().map(key_name)).expect("keys that differ");
        let mut request = AcquireRequest::all(keys, lease);
        let patience = operation.patience.map(|patience| now + patience);
        request.wait = patience.map_or(Wait::Try, Wait::Until);
        request.auto_extend = operation.auto_extend;
        request.adopts = operation.adopts;
        let asked = core.acquire(now, request);
        let is_limited = self.plan.settings.limits.locks < Limits::DEFAULT.locks;
        if is_limited && matches!(asked, Err(RequestError::TooManyLocks { .. })) {
            return self.settle(client);
        }
        let lock = asked.expect("a request that can be asked for");
        participant.wanted.push(Wanted {
            lock,
            operation,
            stage: Stage::Asked,
            // a single try has one round, which takes at most half of its lease
            answer_by: patience.unwrap_or(now + operation.ttl / 2),
            must,
            grant: None,
            marked_until: None,
            broken: NodeSet::EMPTY,
        });
        if let Some(after) = operation.give_up {
            self.later(client, lock, after, Step::GiveUp);
        }
        self.settle(client)
    }

    /// Plans the next step of an application, `after` a time.
    pub(super) fn later(&mut self, client: usize, lock: LockId, after: Duration, step: Step) {
        let life = self.clients[client].life;
        let what = What::Step {
            client,
            life,
            lock,
            step,
        };
        self.queue.push(self.now + nanos(after), what);
    }

    /// The application does the next step with its lock.
    pub(super) fn step(&mut self, client: usize, lock: LockId, step: Step) -> Checked {
        let Some(wanted) = self.clients[client].find(lock).copied() else {
            return Ok(());
        };
        match (step, wanted.stage) {
            (Step::Extend, Stage::Held) => {
                let mut lease = wanted.operation.ttl;
                if let (true, Some(after)) =
                    (wanted.operation.varies_lease, wanted.operation.extend_after)
                {
                    let drawn = choose(
                        self.plan.seed,
                        Subject::Lease,
                        [client as u64, self.now, 0, 0],
                    );
                    lease = Duration::from_millis(
                        20 + below(drawn, u64::from(ttl(self.plan.settings.max_ttl)) - 20),
                    );
                    self.later(client, lock, after, Step::Extend);
                }
                let owner = wanted.grant.expect("a lock that was granted").owner;
                self.rounds.allow_lease(OwnerName::of(owner), lease);
                let participant = &mut self.clients[client];
                let now = participant.clock.read(self.now);
                let lease = Ttl::from_millis(ttl(lease));
                if let Some(core) = &mut participant.core {
                    // the client refuses if the lock has just ended, which the next event reports
                    let _ = core.extend(now, lock, lease);
                }
            }
            (Step::Finish, Stage::Held | Stage::Lost) => {
                self.give_back(client, lock);
                if wanted.operation.finish == Finish::Again {
                    return self.ask(wanted.operation, false);
                }
            }
            (Step::GiveUp, Stage::Asked) => self.drop_lock(client, lock),
            (Step::Look, Stage::Held) => self.look(client, &wanted),
            _ => {}
        }
        self.settle(client)
    }

    /// The application ends its use of the lock in the way that its operation names.
    pub(super) fn give_back(&mut self, client: usize, lock: LockId) {
        let participant = &mut self.clients[client];
        let now = participant.clock.read(self.now);
        let life = participant.life;
        let Some(wanted) = participant.find(lock) else {
            return;
        };
        if wanted.operation.finish == Finish::Cancel {
            self.drop_lock(client, lock);
            return;
        }
        let Wanted {
            operation, grant, ..
        } = *wanted;
        let lost = wanted.stage == Stage::Lost;
        wanted.stage = Stage::Released { lost };
        let settings = &self.plan.settings;
        let mut timeout = settings.timing.release_timeout;
        if let Some(replication) = settings.replication {
            timeout = timeout.max(replication.timeout * 2);
        }
        if operation.finish == Finish::Done {
            // the verdict may wait until the mark ends
            timeout = timeout.max(operation.ttl);
            // a lock of two keys leaves no mark; the client rounds the lease of a mark to milliseconds
            let until = now + operation.ttl.saturating_sub(Duration::from_millis(1));
            wanted.marked_until = operation.with.is_none().then_some(until);
        }
        wanted.answer_by = now + timeout;
        let Some(core) = &mut participant.core else {
            return;
        };
        let may_detach = operation.finish == Finish::Detach && operation.with.is_none();
        if may_detach && core.detach(now, lock).is_ok() {
            participant.forget(lock);
            self.pass_on(operation, grant.expect("a lock that was granted"));
        } else {
            let released = match operation.finish {
                Finish::Done => core.finish(now, lock, operation.ttl),
                Finish::Again
                | Finish::Cancel
                | Finish::Detach
                | Finish::Keep
                | Finish::Release => core.release(now, lock),
            };
            released.expect("a lock that was granted can be released");
        }
        self.disbelieve(life, lock);
    }

    /// Two applications get the ticket of a detached lock: at once, or at some time of its lease.
    fn pass_on(&mut self, former: Operation, ticket: Detached) {
        self.tally.detached += 1;
        self.rounds.detached(OwnerName::of(ticket.owner));
        for _ in 0..2 {
            let operation = self.operations.len();
            let numbers = |choice| [operation as u64, choice, 0, 0];
            let draw = |choice, count| {
                below(
                    choose(self.plan.seed, Subject::Adoption, numbers(choice)),
                    count,
                )
            };
            let client = usize::try_from(draw(0, self.clients.len() as u64)).expect("few clients");
            let longest = if draw(1, 2) == 0 {
                1_000_000
            } else {
                nanos(former.ttl)
            };
            let at = self.now + draw(2, longest);
            // when the faults are over, every key must become free
            if !self.plan.is_quiet_at(at) {
                self.operations.push(Operation {
                    client,
                    adopts: Some(ticket),
                    finish: Finish::Release,
                    ..former
                });
                self.queue.push(at, What::Operation { operation });
            }
        }
    }

    /// The application drops the lock.
    pub(super) fn drop_lock(&mut self, client: usize, lock: LockId) {
        let participant = &mut self.clients[client];
        let now = participant.clock.read(self.now);
        let life = participant.life;
        if let Some(core) = &mut participant.core {
            core.cancel(now, lock);
        }
        participant.forget(lock);
        self.tally.cancelled += 1;
        self.disbelieve(life, lock);
    }

    /// A client learns that it does not hold a lock any more.
    pub(super) fn disbelieve(&mut self, life: usize, lock: LockId) {
        let participant = &mut self.clients[self.lives[life]];
        if self.plan.settings.busy.is_some() {
            participant.ended.push(lock);
        }
        for belief in self.beliefs.ended(life, lock) {
            if let Some(recorder) = &mut self.recorder {
                recorder.belief_ended(self.now, &belief);
            }
        }
    }

    /// The application checks whether it holds the lock. If so, it decides on a write, which it sends later in any case.
    fn look(&mut self, client: usize, wanted: &Wanted) {
        let life = self.clients[client].life;
        let Some(writes) = wanted.operation.writes else {
            return;
        };
        let Some(belief) = self.beliefs.valid(self.now, life, wanted.lock) else {
            return;
        };
        let write = self.writes.len();
        self.writes.push(Write {
            client,
            key: belief.key,
            token: belief.token,
            tenure: belief.tenure,
            sent: 0,
        });
        let thinking = self.now + nanos(writes.thinking);
        self.queue.push(
            thinking,
            What::Decided {
                client,
                life,
                write,
            },
        );
        self.later(client, wanted.lock, writes.every, Step::Look);
    }

    /// The write leaves. Nothing can stop it any more.
    pub(super) fn send_write(&mut self, write: usize) {
        let it = &mut self.writes[write];
        it.sent = self.now;
        let numbers = [it.client as u64, write as u64, 0, 0];
        let travel = below(choose(self.plan.seed, Subject::Delay, numbers), 1_000_000);
        self.queue.push(self.now + travel, What::Write { write });
    }

    /// A write reaches the storage.
    pub(super) fn write(&mut self, write: usize) -> Checked {
        let it = self.writes[write];
        let (written, checked) = self.storage.write(&it);
        let label = match written {
            Written::Accepted => {
                self.tally.writes += 1;
                "write accepted"
            }
            Written::Refused => {
                self.tally.stale_writes += 1;
                "stale write refused"
            }
        };
        if let Some(recorder) = &mut self.recorder {
            let token = it
                .token
                .map_or("no token".into(), |token| format!("token {token}"));
            let (from, to) = (Place::Client(it.client), Place::Resource);
            let message = recorder.sent(from, to, it.sent, format!("write, {token}"));
            recorder.arrived(message, self.now, false);
            recorder.note(Place::Resource, self.now, label);
        }
        checked
    }
}

/// A write on its way.
#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    pub(super) client: usize,
    pub(super) key: usize,
    pub(super) token: Option<FencingToken>,
    /// The tenure in which the application decided on it.
    pub(super) tenure: u64,
    pub(super) sent: u64,
}

/// What the storage did with a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Written {
    Accepted,
    /// The storage has seen a newer token.
    Refused,
}

/// The storage behind the locks. It has no clock and never fails.
#[derive(Debug)]
pub(super) struct Storage {
    /// Whether it compares tokens.
    fenced: bool,
    /// For each key: the highest token, and the latest tenure that wrote.
    keys: Vec<(Option<FencingToken>, u64)>,
}

impl Storage {
    pub(super) fn new(keys: usize, fenced: bool) -> Self {
        Self {
            fenced,
            keys: vec![(None, 0); keys],
        }
    }

    /// A write arrives.
    pub(super) fn write(&mut self, write: &Write) -> (Written, Checked) {
        let (token, tenure) = &mut self.keys[write.key];
        if self.fenced && write.token < *token {
            return (Written::Refused, Ok(()));
        }
        let latest = *tenure;
        *token = write.token.max(*token);
        *tenure = latest.max(write.tenure);
        let checked = if write.tenure < latest {
            Err(Invariant::NoStaleWrite.broken(format!(
                "client {} wrote key {} in its tenure {}, after a write of tenure {latest}",
                write.client, write.key, write.tenure
            )))
        } else {
            Ok(())
        };
        (Written::Accepted, checked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn i03_a_stale_write_is_refused_or_seen() {
        for fenced in [true, false] {
            let mut storage = Storage::new(1, fenced);
            let mut write = |tenure: u64| {
                let (written, checked) = storage.write(&Write {
                    client: 0,
                    key: 0,
                    token: Some(FencingToken::new(tenure)),
                    tenure,
                    sent: 0,
                });
                (written, checked.err().map(|broken| broken.invariant))
            };
            for tenure in [1, 2, 2] {
                assert_eq!(write(tenure), (Written::Accepted, None));
            }
            let stale = if fenced {
                (Written::Refused, None)
            } else {
                (Written::Accepted, Some(Invariant::NoStaleWrite))
            };
            assert_eq!(write(1), stale);
        }
    }
}
