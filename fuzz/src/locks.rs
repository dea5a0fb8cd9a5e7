//! Calls that an application makes, chosen by the fuzzer, and the order of events that a lock may have.

use core::time::Duration;
use std::collections::BTreeSet;

use arbitrary::Arbitrary;
use bytes::Bytes;
use quorlock_core::commands::Locks;
use quorlock_core::event::LeaseLostCause;
use quorlock_core::{
    AcquireRequest, CoreClient, Detached, Event, ExtendRequestError, InspectFor, Instant, Keys,
    LockId, Owner, RequestError, Ttl, UnknownLock, Wait,
};

/// One call. It names a lock of the run by a number, and times are in milliseconds.
#[derive(Arbitrary, Clone, Copy, Debug)]
pub(crate) enum Intent {
    Acquire {
        key: u8,
        ttl: u16,
        wait: Patience,
        auto_extend: bool,
    },
    /// Takes a lock over that was detached, with this lease.
    Adopt(u8, u16, Patience),
    Cancel(u8),
    Close(u16),
    Detach(u8),
    Extend(u8, u16),
    /// Releases a lock, and marks its job as done for this time.
    Finish(u8, u16),
    /// Asks who holds a key.
    Inspect(u8),
    Release(u8),
    /// Deletes the key of a lock, as another client would.
    Unlock(u8),
}

#[derive(Arbitrary, Clone, Copy, Debug)]
pub(crate) enum Patience {
    Forever,
    Millis(u16),
    Try,
}

impl Patience {
    fn starting_at(self, now: Instant) -> Wait {
        match self {
            Self::Forever => Wait::Forever,
            Self::Millis(span) => Wait::Until(now + millis(span)),
            Self::Try => Wait::Try,
        }
    }
}

/// Declares [`LockCalls`], and passes each call on to the method with the same name.
macro_rules! lock_calls {
    ($(fn $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        /// The calls that `Locks` and `CoreClient` share.
        pub(crate) trait LockCalls {
            $(fn $name(&mut self, $($argument: $type),*) $(-> $result)?;)*
        }

        impl LockCalls for CoreClient {
            $(fn $name(&mut self, $($argument: $type),*) $(-> $result)? { self.$name($($argument),*) })*
        }

        impl LockCalls for Locks {
            $(fn $name(&mut self, $($argument: $type),*) $(-> $result)? { self.$name($($argument),*) })*
        }
    };
}

lock_calls! {
    fn acquire(now: Instant, request: AcquireRequest) -> Result<LockId, RequestError>;
    fn cancel(now: Instant, lock: LockId);
    fn close(now: Instant, deadline: Instant);
    fn detach(now: Instant, lock: LockId) -> Result<(), UnknownLock>;
    fn extend(now: Instant, lock: LockId, ttl: Ttl) -> Result<usize, ExtendRequestError>;
    fn finish(now: Instant, lock: LockId, span: Duration) -> Result<(), UnknownLock>;
    fn inspect(now: Instant, key: Bytes, purpose: InspectFor, user_data: u64) -> Result<(), RequestError>;
    fn release(now: Instant, lock: LockId) -> Result<(), UnknownLock>;
    fn unlock(now: Instant, key: Bytes, owner: Owner) -> Result<(), RequestError>;
}

impl Intent {
    /// Makes the call, and tells `lives` if it was accepted. The caller must poll events next.
    pub(crate) fn apply(self, locks: &mut impl LockCalls, now: Instant, lives: &mut Lifecycles) {
        match self {
            Self::Acquire {
                key,
                ttl,
                wait,
                auto_extend,
            } => {
                let mut request = AcquireRequest::all(keys(key), lease(ttl));
                (request.wait, request.auto_extend) = (wait.starting_at(now), auto_extend);
                lives.acquire(locks, now, request);
            }
            Self::Adopt(choice, ttl, wait) => {
                if let Some(index) = usize::from(choice).checked_rem(lives.tickets.len()) {
                    let (key, grant) = lives.tickets[index].clone();
                    let mut request = AcquireRequest::new(key, lease(ttl));
                    (request.wait, request.adopts) = (wait.starting_at(now), Some(grant));
                    lives.acquire(locks, now, request);
                }
            }
            Self::Cancel(choice) => {
                if let Some(lock) = lives.pick(choice) {
                    locks.cancel(now, lock);
                    lives.cancelled(lock);
                }
            }
            Self::Close(span) => {
                locks.close(now, now + millis(span));
                lives.closing();
            }
            Self::Detach(choice) => {
                if let Some(lock) = lives.pick(choice) {
                    lives.detach_asked(lock, locks.detach(now, lock).is_ok());
                }
            }
            Self::Extend(choice, ttl) => {
                if let Some(lock) = lives.pick(choice) {
                    // a refusal is allowed, and only the order of the events is checked
                    let _accepted = locks.extend(now, lock, lease(ttl));
                }
            }
            Self::Finish(choice, span) => {
                if let Some(lock) = lives.pick(choice) {
                    let is_accepted = locks.finish(now, lock, millis(span)).is_ok();
                    lives.release_asked(lock, is_accepted);
                    let life = lives.life(lock);
                    if is_accepted && life.is_valid(now) && !life.keys.are_several() {
                        life.mark = Some(now + millis(span));
                    }
                }
            }
            Self::Inspect(key) => {
                let number = lives.inspections.last().map_or(0, |last| last + 1);
                let purpose = if key < 128 {
                    InspectFor::Holder
                } else {
                    InspectFor::Mark
                };
                if locks
                    .inspect(now, keys(key).first().clone(), purpose, number)
                    .is_ok()
                {
                    lives.inspections.insert(number);
                }
            }
            Self::Release(choice) => {
                if let Some(lock) = lives.pick(choice) {
                    lives.release_asked(lock, locks.release(now, lock).is_ok());
                }
            }
            Self::Unlock(choice) => {
                if let Some((key, grant)) = lives.pick_grant(choice) {
                    assert_eq!(locks.unlock(now, key, grant.owner).is_err(), lives.closing);
                }
            }
        }
    }
}

/// One of four keys, or two of them if the highest bit is set.
pub(crate) fn keys(choice: u8) -> Keys {
    let first = choice % 4;
    let other = (first + 1 + choice / 4 % 3) % 4;
    let count = if choice < 128 { 1 } else { 2 };
    let names = [first, other].map(|place| vec![b'a' + place]);
    Keys::new(names.into_iter().take(count)).expect("one, or two that differ")
}

/// A lease of up to 11 s, so that the client refuses only a few as too long.
fn lease(ttl: u16) -> Ttl {
    Ttl::new(millis((ttl % 11_000).max(1))).expect("1 ms to 11 s")
}

/// A number of milliseconds.
pub(crate) fn millis(span: u16) -> Duration {
    Duration::from_millis(u64::from(span))
}

/// The events of every lock of a run. The user data of a lock is its index here.
#[derive(Debug, Default)]
pub(crate) struct Lifecycles {
    lives: Vec<Life>,
    /// The locks that were detached, each with its first key.
    pub(crate) tickets: Vec<(Bytes, Detached)>,
    /// The user data of the inspections without a result.
    inspections: BTreeSet<u64>,
    closing: bool,
    closed: bool,
}

#[derive(Debug)]
pub(crate) struct Life {
    pub(crate) lock: LockId,
    pub(crate) keys: Keys,
    /// Its deadline. An adoption may fail at any time.
    pub(crate) waits_until: Instant,
    /// Its owner and token, once it is granted.
    pub(crate) grant: Option<Detached>,
    /// When the mark ends that `finish` has asked for.
    pub(crate) mark: Option<Instant>,
    stage: Stage,
    /// `release` was accepted, so one `Released` must follow.
    release_asked: bool,
}

impl Life {
    /// Whether the lock is granted, and its validity has not ended.
    pub(crate) fn is_valid(&self, now: Instant) -> bool {
        matches!(self.stage, Stage::Held { until, .. } if now < until)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Stage {
    Acquiring,
    Ended,
    Held {
        until: Instant,
        /// When this validity was reported.
        told: Instant,
    },
    Lost,
}

impl Lifecycles {
    /// Requests a lock, and follows it if the request is accepted.
    fn acquire(&mut self, locks: &mut impl LockCalls, now: Instant, mut request: AcquireRequest) {
        request.user_data = self.lives.len() as u64;
        let keys = request.keys.clone();
        let waits_until = match (request.wait, request.adopts) {
            (Wait::Forever, None) => Instant::NEVER,
            (Wait::Until(deadline), None) => deadline,
            _ => now,
        };
        let Ok(lock) = locks.acquire(now, request) else {
            return;
        };
        assert!(!self.closing, "{lock:?} started while closing");
        assert!(self.lives.iter().all(|life| life.lock != lock), "{lock:?}");
        self.lives.push(Life {
            lock,
            keys,
            grant: None,
            mark: None,
            waits_until,
            stage: Stage::Acquiring,
            release_asked: false,
        });
    }

    /// A lock of this run, in any state.
    pub(crate) fn pick(&self, choice: u8) -> Option<LockId> {
        let count = self.lives.len();
        let place = usize::from(choice).checked_rem(count)?;
        self.lives.get(place).map(|life| life.lock)
    }

    /// The first key, the owner and the token of a lock of this run, if it was ever granted.
    fn pick_grant(&mut self, choice: u8) -> Option<(Bytes, Detached)> {
        let life = self.life(self.pick(choice)?);
        Some((life.keys.first().clone(), life.grant?))
    }

    /// `detach` was called. Only a lock that is held can be detached, and then it has no more events.
    fn detach_asked(&mut self, lock: LockId, accepted: bool) {
        let open = !self.closing;
        let life = self.life(lock);
        let is_held = matches!(life.stage, Stage::Held { .. }) && !life.release_asked;
        assert_eq!(accepted, open && is_held, "{life:?}");
        if let Some(grant) = life.grant.filter(|_| accepted) {
            life.stage = Stage::Ended;
            let key = life.keys.first().clone();
            self.tickets.push((key, grant));
        }
    }

    /// Whether the lock of this owner was left to another client.
    pub(crate) fn is_detached(&self, owner: Owner) -> bool {
        self.tickets.iter().any(|(_, grant)| grant.owner == owner)
    }

    /// `release` or `finish` was called. Only a lock that is held or lost can be released, and only once. `close` releases all locks.
    pub(crate) fn release_asked(&mut self, lock: LockId, accepted: bool) {
        let open = !self.closing;
        let life = self.life(lock);
        let possible = matches!(life.stage, Stage::Held { .. } | Stage::Lost);
        assert_eq!(
            accepted,
            open && possible && !life.release_asked,
            "{life:?}"
        );
        life.release_asked |= accepted;
    }

    /// A lock was cancelled: it has no more events, unless its release has already begun.
    pub(crate) fn cancelled(&mut self, lock: LockId) {
        if self.closing {
            return;
        }
        let life = self.life(lock);
        if !life.release_asked {
            life.stage = Stage::Ended;
        }
    }

    /// `close` was called, which releases all held locks.
    pub(crate) fn closing(&mut self) {
        self.closing = true;
    }

    /// The number of locks that are being acquired.
    pub(crate) fn waiters(&self) -> usize {
        let is_waiting = |life: &&Life| life.stage == Stage::Acquiring;
        self.lives.iter().filter(is_waiting).count()
    }

    /// The locks that are held or lost, and that the application has not released.
    pub(crate) fn granted(&self) -> impl Iterator<Item = &Life> {
        self.lives.iter().filter(|life| {
            let is_granted = matches!(life.stage, Stage::Held { .. } | Stage::Lost);
            is_granted && !life.release_asked && !self.closing
        })
    }

    pub(crate) fn get(&self, lock: LockId) -> &Life {
        let known = self.lives.iter().find(|life| life.lock == lock);
        known.expect("a lock of this run")
    }

    /// Whether `close` was called.
    pub(crate) fn is_closing(&self) -> bool {
        self.closing
    }

    /// Whether `Closed` was polled.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed
    }

    /// Takes the next event, polled at `now`.
    pub(crate) fn on_event(&mut self, now: Instant, event: &Event) {
        let of_node = matches!(event, Event::Node(_));
        assert!(of_node || !self.closed, "{event:?} after Closed");
        match event {
            Event::Acquired(it) => {
                let life = self.of(it.lock, it.user_data);
                assert_eq!(life.stage, Stage::Acquiring, "{event:?}");
                assert!(it.valid_until > now, "{event:?} at {now:?}");
                life.grant = Some(Detached {
                    owner: it.owner,
                    token: it.token,
                });
                life.stage = Stage::Held {
                    until: it.valid_until,
                    told: now,
                };
            }
            Event::AcquireFailed(it) => {
                let life = self.of(it.lock, it.user_data);
                assert_eq!(life.stage, Stage::Acquiring, "{event:?}");
                life.stage = Stage::Ended;
            }
            Event::Extended(it) => {
                let (until, told) = self.held(it.lock, it.user_data, event);
                assert!(it.valid_until > now, "{event:?} at {now:?}");
                assert!(it.valid_until >= *until, "{event:?} shortens {until:?}");
                if it.valid_until > *until {
                    *told = now;
                }
                *until = it.valid_until;
            }
            Event::ExtendFailed(it) => {
                let (until, _) = self.held(it.lock, it.user_data, event);
                assert_eq!(it.valid_until, *until, "{event:?}");
            }
            Event::Lost(it) => {
                let (until, told) = self.held(it.lock, it.user_data, event);
                assert_eq!(it.valid_until, *until, "{event:?}");
                let lasted = it.cause != LeaseLostCause::Expired || *told < now;
                assert!(lasted, "{event:?} as soon as it was granted");
                self.life(it.lock).stage = Stage::Lost;
            }
            Event::Released(it) => {
                let closing = self.closing;
                let life = self.of(it.lock, it.user_data);
                let ended = matches!(life.stage, Stage::Held { .. } | Stage::Lost);
                assert!(ended, "{event:?} of {life:?}");
                assert!(life.release_asked || closing, "{event:?} unasked");
                life.stage = Stage::Ended;
            }
            Event::Closed(_) => {
                assert!(self.closing, "Closed unasked");
                self.closed = true;
            }
            Event::Inspected(it) => {
                assert!(self.inspections.remove(&it.user_data), "{event:?} unasked");
            }
            Event::Node(_) => {}
        }
    }

    /// There is nothing more to do at `now`: no lock may be held after its validity, unless it is being released.
    pub(crate) fn assert_leases(&self, now: Instant) {
        if self.closing {
            return;
        }
        for life in &self.lives {
            if let Stage::Held { until, .. } = life.stage {
                let late = until <= now && !life.release_asked;
                assert!(!late, "{life:?} is still held at {now:?}");
            }
        }
    }

    /// The next timeout must come before the end of any held lock.
    pub(crate) fn assert_timer(&self, next: Option<Instant>) {
        for life in self.lives.iter().filter(|_| !self.closing) {
            if let Stage::Held { until, .. } = life.stage {
                let in_time = next.is_some_and(|at| at <= until) || life.release_asked;
                assert!(in_time, "{life:?}, and the next timeout is {next:?}");
            }
        }
    }

    /// After `Closed`, every lock and every inspection has had its last event.
    pub(crate) fn assert_ended(&self) {
        assert!(self.closed, "Closed never came");
        assert!(self.inspections.is_empty(), "{:?}", self.inspections);
        for life in &self.lives {
            assert_eq!(life.stage, Stage::Ended, "{life:?}");
        }
    }

    fn life(&mut self, lock: LockId) -> &mut Life {
        let known = self.lives.iter_mut().find(|life| life.lock == lock);
        known.expect("a lock of this run")
    }

    fn of(&mut self, lock: LockId, user_data: u64) -> &mut Life {
        let place = usize::try_from(user_data).expect("a place");
        let life = self.lives.get_mut(place).expect("user data of this run");
        assert_eq!(life.lock, lock, "user data of another lock");
        life
    }

    /// The end of validity of a held lock, and when it was reported, for `event`. After `release`, only the verdict may follow.
    fn held(
        &mut self,
        lock: LockId,
        user_data: u64,
        event: &Event,
    ) -> (&mut Instant, &mut Instant) {
        let life = self.of(lock, user_data);
        // `release` itself may notice that the lock has expired
        let told = matches!(event, Event::Lost(_)) || !life.release_asked;
        assert!(told, "{event:?} after release");
        match &mut life.stage {
            Stage::Held { until, told } => (until, told),
            stage => panic!("{event:?} of a lock that is {stage:?}"),
        }
    }
}
