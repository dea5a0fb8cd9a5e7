//! Calls that an application makes, chosen by the fuzzer, and the order of events that a lock may have.

use core::time::Duration;

use arbitrary::Arbitrary;
use quorlock_core::commands::Locks;
use quorlock_core::event::LeaseLostCause;
use quorlock_core::{
    AcquireRequest, CoreClient, Event, ExtendRequestError, Instant, Keys, LockId, RequestError,
    Ttl, UnknownLock, Wait,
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
    Cancel(u8),
    Close(u16),
    Extend(u8, u16),
    Release(u8),
}

#[derive(Arbitrary, Clone, Copy, Debug)]
pub(crate) enum Patience {
    Forever,
    Millis(u16),
    Try,
}

/// The calls that `Locks` and `Client` share.
pub(crate) trait LockCalls {
    fn acquire(&mut self, now: Instant, request: AcquireRequest) -> Result<LockId, RequestError>;
    fn cancel(&mut self, now: Instant, lock: LockId);
    fn close(&mut self, now: Instant, deadline: Instant);
    fn extend(&mut self, now: Instant, lock: LockId, ttl: Ttl)
    -> Result<usize, ExtendRequestError>;
    fn release(&mut self, now: Instant, lock: LockId) -> Result<(), UnknownLock>;
}

macro_rules! locks {
    ($set:ty) => {
        impl LockCalls for $set {
            fn acquire(
                &mut self,
                now: Instant,
                request: AcquireRequest,
            ) -> Result<LockId, RequestError> {
                Self::acquire(self, now, request)
            }

            fn cancel(&mut self, now: Instant, lock: LockId) {
                Self::cancel(self, now, lock);
            }

            fn close(&mut self, now: Instant, deadline: Instant) {
                Self::close(self, now, deadline);
            }

            fn extend(
                &mut self,
                now: Instant,
                lock: LockId,
                ttl: Ttl,
            ) -> Result<usize, ExtendRequestError> {
                Self::extend(self, now, lock, ttl)
            }

            fn release(&mut self, now: Instant, lock: LockId) -> Result<(), UnknownLock> {
                Self::release(self, now, lock)
            }
        }
    };
}

locks!(CoreClient);
locks!(Locks);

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
                let request = AcquireRequest {
                    keys: keys(key),
                    ttl: lease(ttl),
                    wait: match wait {
                        Patience::Forever => Wait::Forever,
                        Patience::Millis(span) => Wait::Until(now + millis(span)),
                        Patience::Try => Wait::Try,
                    },
                    auto_extend,
                    user_data: lives.next_user_data(),
                    adopts: None,
                    fairness: None,
                    requested: None,
                };
                if let Ok(lock) = locks.acquire(now, request) {
                    lives.started(lock);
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
            Self::Extend(choice, ttl) => {
                if let Some(lock) = lives.pick(choice) {
                    // the events show whether it was refused
                    let _accepted = locks.extend(now, lock, lease(ttl));
                }
            }
            Self::Release(choice) => {
                if let Some(lock) = lives.pick(choice) {
                    let accepted = locks.release(now, lock).is_ok();
                    lives.release_asked(lock, accepted);
                }
            }
        }
    }
}

/// One of four keys, or two of them if the highest bit is set.
fn keys(choice: u8) -> Keys {
    let first = choice % 4;
    let other = (first + 1 + choice / 4 % 3) % 4;
    let count = if choice < 128 { 1 } else { 2 };
    let names = [first, other].map(|place| vec![b'a' + place]);
    Keys::new(names.into_iter().take(count)).expect("one, or two that differ")
}

fn lease(ttl: u16) -> Ttl {
    Ttl::new(millis(ttl.max(1))).expect("1 ms to 65 s")
}

/// A number of milliseconds.
pub(crate) fn millis(span: u16) -> Duration {
    Duration::from_millis(u64::from(span))
}

/// The events of every lock of a run. The user data of a lock is its index here.
#[derive(Debug, Default)]
pub(crate) struct Lifecycles {
    lives: Vec<Life>,
    closing: bool,
    closed: bool,
}

#[derive(Debug)]
struct Life {
    lock: LockId,
    stage: Stage,
    /// `release` was accepted, so one `Released` must follow.
    release_asked: bool,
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
    /// The user data of the next lock.
    pub(crate) fn next_user_data(&self) -> u64 {
        self.lives.len() as u64
    }

    /// An acquisition was accepted.
    pub(crate) fn started(&mut self, lock: LockId) {
        assert!(!self.closing, "{lock:?} started while closing");
        assert!(self.lives.iter().all(|life| life.lock != lock), "{lock:?}");
        self.lives.push(Life {
            lock,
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

    /// `release` was called. Only a lock that is held or lost can be released, and only once. `close` releases all locks.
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
            Event::Inspected(_) | Event::Node(_) => {}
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

    /// After `Closed`, every lock has had its last event.
    pub(crate) fn assert_ended(&self) {
        assert!(self.closed, "Closed never came");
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
