//! Acquires several locks, all or none: decides which lock to ask for, when to wait, and when to release locks.
//!
//! Each lock is a *part*. The parts are on nodes that do not know each other. The caller tries all parts at the same time. If one is
//! refused, the caller releases all others *before* it waits for that one. When that part is granted, it asks for the others again.
//!
//! ```text
//!   try all ──────────────── all granted ───────────────────────> acquired
//!      │ one refused                                                  ▲
//!      ▼                                                              │
//!   give back all ──> pause ──> wait for that one ──> granted: ask for the others
//!      ▲                                                              │ one refused
//!      └──────────────────────────────────────────────────────────────┘
//! ```
//!
//! A single try rarely wins a lock that has waiters, and never wins against a fair queue. So once the caller has got the part
//! that it waited for, it keeps that part and waits a short time for each later part that is busy, one after the other. It asks
//! for the earlier parts with a single try. If one of those is refused, it releases all parts and waits for the first part. So if
//! two callers have taken each other's lock, the one with the earlier part goes on.
//!
//! The caller asks for the later parts in batches, to save round trips. It tries the parts of a batch once, and waits only for the
//! last one: while it waits for a part, it must hold no later one. If a try is refused, the caller releases the parts after that
//! one, and waits for it. Batches grow while their parts are free.
//!
//! This can't deadlock, even if callers order their parts differently: a caller holds nothing while it waits, or only for a short
//! time. (Of the four conditions in Coffman, Elphick and Shoshani, "System deadlocks", 1971, it avoids "hold and wait". A fixed
//! order of the locks alone would avoid "circular wait", but callers would hold some locks for as long as they wait for others.)
//!
//! Callers with different orders could refuse each other without end. So after its second refusal, each caller pauses for a random
//! time before it waits. The pause can double after every further refusal, as for senders on an Ethernet. A caller may still lose
//! many times, until its deadline.
//!
//! In the first round and in every fifth round after it, the caller tries all missing parts once and waits for none. If such a
//! round gets no answer in time, `patience` doubles: otherwise two slow parts would never be granted together. The other rounds
//! can't tell a slow part from a busy one.
//!
//! A caller that does not wait ([`Wait::Try`]) has no second round. So it asks for the other parts only after it has got the first
//! one. Otherwise rivals would each get some of the parts, and all of them would fail.
//!
//! Source: the "smart and polite" algorithm in Howard Hinnant, "Dining Philosophers Rebooted", 2013, which is that of
//! `std::lock` in C++; the problem is Dijkstra's.

use core::ops::Range;
use core::time::Duration;
use std::collections::VecDeque;

use quorlock_core::{Instant, Wait};

/// The shortest first pause, for nodes that answer faster.
const PACE_MIN: Duration = Duration::from_millis(1);

/// The longest first pause, for nodes that answer more slowly.
const PACE_MAX: Duration = Duration::from_millis(100);

/// How many times the longest pause doubles.
const DOUBLINGS_MAX: u32 = 4;

/// After this many refusals, a caller waits up to its whole patience for a part while it holds others. Before that, the time
/// doubles with each refusal. It starts short, because other callers can't get the held parts meanwhile.
const FULL_PATIENCE_AFTER: u32 = 4;

/// In one of this many rounds, the caller tries the missing parts once and waits for none. The number is odd, because a caller may
/// wait for two parts in turns. With an even number, the same part would be missing in each such round.
const TRY_EVERY: u32 = 5;

/// If all parts of a batch were free, the next batch is about this many times as large.
const GROWTH: usize = 4;

/// An acquisition of several locks, all or none. The locks are its parts, numbered from 0. All callers should number their locks
/// in the same order; otherwise they can hold each other up for a long time.
///
/// After each call, do what [`poll_step`](Self::poll_step) returns until it returns `None`. Call
/// [`handle_timeout`](Self::handle_timeout) at the time of [`poll_timeout`](Self::poll_timeout).
/// [`MultiRequest`](crate::MultiRequest) does all of this.
///
/// ```
/// use core::time::Duration;
/// use quorlock_core::{Instant, Wait};
/// use quorlock_groups::{AllOrNothing, PartStep, Refused};
///
/// let (now, patience) = (Instant::ORIGIN, Duration::from_secs(1));
/// let mut locks = AllOrNothing::new(now, 2, Wait::Forever, patience, 7);
/// assert_eq!(locks.poll_step(), Some(PartStep::Ask { part: 0, wait: Wait::Try }));
/// assert_eq!(locks.poll_step(), Some(PartStep::Ask { part: 1, wait: Wait::Try }));
/// locks.handle_granted(now, 0);
/// locks.handle_refused(now, 1, Refused::ForNow);
/// assert_eq!(locks.poll_step(), Some(PartStep::GiveBack { part: 0 }));
/// assert_eq!(locks.poll_step(), Some(PartStep::Ask { part: 1, wait: Wait::Forever }));
/// locks.handle_granted(now, 1);
/// assert_eq!(locks.poll_step(), Some(PartStep::Ask { part: 0, wait: Wait::Try }));
/// locks.handle_granted(now, 0);
/// assert_eq!(locks.poll_step(), Some(PartStep::Acquired));
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AllOrNothing {
    wait: Wait,
    patience: Duration,
    /// In this round, the caller releases its parts after it has waited this long for a missing one.
    hold_for: Duration,
    /// How long the last round of single tries has taken, until its first refusal or its timeout.
    try_took: Duration,
    /// The state of the random number generator.
    random: u64,
    parts: Vec<PartStatus>,
    /// The parts of the present batch that the caller tries once. It waits for the part at the `end` of this range.
    tried: Range<usize>,
    phase: CallerPhase,
    /// How many times all parts were released.
    retreats: u32,
    steps: VecDeque<PartStep>,
    now: Instant,
}

/// What the caller of [`AllOrNothing`] has to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PartStep {
    /// All parts are granted. This is the last step.
    Acquired,
    /// Ask for this part.
    Ask {
        /// The part.
        part: usize,
        /// How long to try.
        wait: Wait,
    },
    /// The acquisition has failed because of this part, and all granted parts were released. This is the last step.
    Failed {
        /// The part that was refused, or did not answer in time.
        part: usize,
    },
    /// Release a granted part, or cancel the request for it. Its answer does not matter any more.
    GiveBack {
        /// The part.
        part: usize,
    },
}

/// Why a part is not held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Refused {
    /// The part is refused permanently, so waiting does not help.
    ForGood,
    /// The part is refused at present. If the request had a deadline, it has passed.
    ForNow,
    /// The part was granted and then lost. No [`PartStep::GiveBack`] follows for it, so release it yourself.
    Lost,
}

/// The state of a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum PartStatus {
    Asked,
    Granted,
    Idle,
}

/// The state of the whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum CallerPhase {
    /// The caller asks for the parts that it does not hold.
    Gathering { since: Instant },
    /// The caller has got the last step.
    Over,
    /// Pauses without any parts, because one was `refused`. Then waits for the part `next`.
    Pausing {
        refused: usize,
        next: usize,
        until: Instant,
    },
    /// Waits for one part, without any others.
    Waiting { part: usize },
}

impl AllOrNothing {
    /// Starts to acquire `parts` locks. For a single lock, this just waits.
    ///
    /// Callers that may want the same locks need different seeds. A round of single tries lasts for at most `patience`. Then a
    /// missing part counts as refused, and the caller releases the others. The patience is at least 1 ms, and doubles each time
    /// that such a round gets no answer in time.
    ///
    /// After the first refusal, the caller waits for a busy part for up to an eighth of the patience. After the fourth refusal, it
    /// waits for up to the whole patience. It may wait longer: up to four times as long as its last round of single tries
    /// took, or was allowed to take if it timed out. While it holds or asks for several parts, no try or wait gets more than
    /// half of the remaining time.
    ///
    /// With [`Wait::Try`], the patience does not apply: the acquisition ends when one part is refused or all are granted. If both
    /// `wait` and `patience` are endless, a caller that holds a part tries the other parts, but does not wait for them. An endless
    /// wait could deadlock.
    #[must_use]
    pub fn new(now: Instant, parts: usize, wait: Wait, patience: Duration, seed: u64) -> Self {
        // zero would stay zero when it doubles
        let patience = patience.max(PACE_MIN);
        let mut locks = Self {
            wait,
            patience,
            hold_for: patience,
            try_took: Duration::ZERO,
            random: seed,
            parts: vec![PartStatus::Idle; parts],
            tried: 0..0,
            phase: CallerPhase::Over,
            retreats: 0,
            steps: VecDeque::new(),
            now,
        };
        if parts == 1 {
            locks.wait_for(0);
        } else {
            locks.gather();
        }
        locks
    }

    /// A part was granted.
    pub fn handle_granted(&mut self, now: Instant, part: usize) {
        self.advance(now);
        if self.status(part) != PartStatus::Asked {
            return;
        }
        self.set(part, PartStatus::Granted);
        self.gather();
    }

    /// A part was refused, or a granted part was lost. This does nothing after [`PartStep::Acquired`].
    pub fn handle_refused(&mut self, now: Instant, part: usize, refused: Refused) {
        self.advance(now);
        if self.phase == CallerPhase::Over || self.status(part) == PartStatus::Idle {
            return;
        }
        self.set(part, PartStatus::Idle);
        if refused == Refused::ForNow && self.tried.contains(&part) {
            self.give_back_from(part);
            self.tried.end = part;
            self.phase = CallerPhase::Gathering { since: self.now };
            return self.ask(part, self.short_wait());
        }
        let waited_for = self.phase == CallerPhase::Waiting { part };
        let is_final = match refused {
            Refused::ForGood => true,
            Refused::ForNow => waited_for || self.wait == Wait::Try,
            Refused::Lost => self.wait == Wait::Try,
        };
        self.retreat(part, is_final);
    }

    /// Handles everything that is due at `now`.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.advance(now);
        if self.due().is_none_or(|due| now < due) {
            return;
        }
        match self.phase {
            CallerPhase::Gathering { .. } => {
                let is_asked = |status: &PartStatus| *status == PartStatus::Asked;
                if let Some(silent) = self.parts.iter().position(is_asked) {
                    if !self.waits_for_others() {
                        self.patience = self.patience.saturating_mul(2);
                    }
                    self.retreat(silent, false);
                }
            }
            CallerPhase::Pausing { refused, .. } if self.is_late() => {
                self.end(PartStep::Failed { part: refused });
            }
            CallerPhase::Pausing { next, .. } => self.wait_for(next),
            CallerPhase::Over | CallerPhase::Waiting { .. } => {}
        }
    }

    /// The next thing to do.
    pub fn poll_step(&mut self) -> Option<PartStep> {
        self.steps.pop_front()
    }

    /// When to call [`handle_timeout`](Self::handle_timeout): now if there is another step, and `None` if nothing will be due.
    /// Nothing is due while the caller waits for one part and holds no other: the request for that part ends at the deadline.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        if self.steps.is_empty() {
            self.due()
        } else {
            Some(self.now)
        }
    }

    /// Sets the present time, which never goes back.
    fn advance(&mut self, now: Instant) {
        self.now = self.now.max(now);
    }

    /// When the phase ends, if it has a fixed end.
    fn due(&self) -> Option<Instant> {
        let due = match self.phase {
            CallerPhase::Gathering { .. } if self.wait == Wait::Try => Instant::NEVER,
            CallerPhase::Gathering { since } => {
                since + self.at_most_half_of_rest(since, self.hold_for)
            }
            CallerPhase::Over | CallerPhase::Waiting { .. } => Instant::NEVER,
            CallerPhase::Pausing { until, .. } => until,
        };
        Some(due).filter(|due| *due != Instant::NEVER)
    }

    /// Limits a phase that begins at `since` to half of the remaining time. So the caller spends its last moments in the queue of
    /// a part, and the error of that part says why it was not granted.
    fn at_most_half_of_rest(&self, since: Instant, span: Duration) -> Duration {
        match self.wait {
            Wait::Until(deadline) => span.min(deadline.duration_since(since) / 2),
            Wait::Forever | Wait::Try => span,
        }
    }

    fn is_late(&self) -> bool {
        matches!(self.wait, Wait::Until(deadline) if deadline <= self.now)
    }

    /// Whether the caller waits for the missing parts in this round, or tries them once.
    const fn waits_for_others(&self) -> bool {
        !self.retreats.is_multiple_of(TRY_EVERY)
    }

    /// Draws how long the caller holds its parts in the next round. If two callers wait for each other, one must give up first.
    fn draw_hold(&mut self) -> Duration {
        if !self.waits_for_others() {
            return self.patience;
        }
        let usual = self.patience / (1 << FULL_PATIENCE_AFTER.saturating_sub(self.retreats));
        // A rival that has only the busy part releases it after a round trip or two, and the caller needs two more to get it. If the
        // caller gave up earlier, it would wait for that part alone, and become such a rival for the next caller.
        let longest = usual.max(self.try_took.saturating_mul(4));
        longest.saturating_sub(self.up_to(longest / 4))
    }

    /// Asks for the parts that are neither held nor requested, unless all parts are held.
    fn gather(&mut self) {
        if self.parts.iter().all(|it| *it == PartStatus::Granted) {
            self.end(PartStep::Acquired);
            return;
        }
        if !matches!(self.phase, CallerPhase::Gathering { .. }) || self.waits_for_others() {
            self.phase = CallerPhase::Gathering { since: self.now };
        }
        if self.waits_for_others() {
            self.next_batch();
            self.try_missing(0..self.tried.end);
            if self.status(self.tried.end) == PartStatus::Idle {
                self.ask(self.tried.end, self.short_wait());
            }
        } else if self.wait == Wait::Try && self.after_granted() == 0 {
            self.try_missing(0..1);
        } else {
            self.try_missing(0..self.parts.len());
        }
    }

    /// Goes on to the next batch, if all parts of the present one are granted.
    fn next_batch(&mut self) {
        let (first, waited_for, last) = (self.tried.start, self.tried.end, self.parts.len() - 1);
        let has_all = (first..=waited_for).all(|it| self.status(it) == PartStatus::Granted);
        if has_all && waited_for < last {
            let count = 1 + self.tried.len() * GROWTH;
            self.tried = waited_for + 1..last.min(waited_for + 1 + count);
        }
    }

    /// Tries each of these parts once, unless it is held or requested.
    fn try_missing(&mut self, parts: Range<usize>) {
        for part in parts {
            if self.status(part) == PartStatus::Idle {
                self.ask(part, Wait::Try);
            }
        }
    }

    /// How long the caller waits for a part while it holds others.
    fn short_wait(&self) -> Wait {
        self.due().map_or(Wait::Try, Wait::Until)
    }

    /// The part after the last granted one.
    fn after_granted(&self) -> usize {
        let last = self.parts.iter().rposition(|it| *it == PartStatus::Granted);
        last.map_or(0, |last| last + 1)
    }

    fn wait_for(&mut self, part: usize) {
        self.phase = CallerPhase::Waiting { part };
        self.tried = part..part;
        self.ask(part, self.wait);
    }

    fn ask(&mut self, part: usize, wait: Wait) {
        self.set(part, PartStatus::Asked);
        self.steps.push_back(PartStep::Ask { part, wait });
    }

    /// Releases all parts because this one was refused. Then waits for it or for the first part, or fails.
    fn retreat(&mut self, part: usize, is_final: bool) {
        let starts_over =
            self.retreats > 0 && part < self.after_granted() && !self.tried.contains(&part);
        self.give_back_from(0);
        if is_final || self.is_late() {
            self.end(PartStep::Failed { part });
            return;
        }
        let answered_in = match self.phase {
            CallerPhase::Gathering { since } => self.now.duration_since(since),
            CallerPhase::Over | CallerPhase::Pausing { .. } | CallerPhase::Waiting { .. } => {
                Duration::ZERO
            }
        };
        if !self.waits_for_others() {
            // a try seems longer than its limit only if the caller was paused
            self.try_took = answered_in.min(self.hold_for);
        }
        let pause = self.pause(answered_in);
        let until = self.now + self.at_most_half_of_rest(self.now, pause);
        self.retreats = self.retreats.saturating_add(1);
        self.hold_for = self.draw_hold();
        let next = if starts_over { 0 } else { part };
        if until == self.now {
            self.wait_for(next);
        } else {
            self.phase = CallerPhase::Pausing {
                refused: part,
                next,
                until,
            };
        }
    }

    /// Releases or cancels the parts from the `first` one on.
    fn give_back_from(&mut self, first: usize) {
        for part in first..self.parts.len() {
            if self.status(part) != PartStatus::Idle {
                self.set(part, PartStatus::Idle);
                self.steps.push_back(PartStep::GiveBack { part });
            }
        }
    }

    /// The pause before the caller waits. There is none after the first refusal: most probably another client works under that
    /// lock, so an early place in its queue is worth more.
    fn pause(&mut self, answered_in: Duration) -> Duration {
        let Some(doublings) = self.retreats.checked_sub(1) else {
            return Duration::ZERO;
        };
        let pace = answered_in.clamp(PACE_MIN, PACE_MAX);
        self.up_to(pace * (1 << doublings.min(DOUBLINGS_MAX)))
    }

    /// A random time from zero to `longest`. Source: `SplitMix64`, in Steele, Lea, Flood, "Fast splittable pseudorandom number
    /// generators" (2014).
    fn up_to(&mut self, longest: Duration) -> Duration {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        let nanos = u64::try_from(longest.as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos((mixed ^ (mixed >> 31)) % nanos.saturating_add(1))
    }

    fn end(&mut self, last: PartStep) {
        self.phase = CallerPhase::Over;
        self.steps.push_back(last);
    }

    /// The state of a part; idle if there is no such part.
    fn status(&self, part: usize) -> PartStatus {
        self.parts.get(part).copied().unwrap_or(PartStatus::Idle)
    }

    fn set(&mut self, part: usize, status: PartStatus) {
        if let Some(known) = self.parts.get_mut(part) {
            *known = status;
        }
    }
}
