//! Callers, a table of owners, and the messages between them. The test decides when a message arrives.

use std::collections::VecDeque;

use core::time::Duration;
use quorlock_core::{Instant, Wait};
use quorlock_groups::{AllOrNothing, PartStep, Refused};

/// Callers that want the same keys.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct World {
    now: Instant,
    /// How long a caller waits for a part while it holds others.
    patience: Duration,
    callers: Vec<Caller>,
    /// The owner and the waiters of each key.
    table: Vec<(Option<usize>, Waiters)>,
}

/// The callers that wait for a key, with the numbers of their requests.
type Waiters = VecDeque<(usize, usize)>;

/// A caller that wants several keys.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Caller {
    locks: AllOrNothing,
    parts: Vec<Part>,
    has_all: bool,
    /// How many more times it will acquire its keys.
    to_go: usize,
}

/// One key of a caller, and its connection. Messages arrive in the order in which they were sent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Part {
    key: usize,
    /// The caller has been told that it has the key.
    is_held: bool,
    /// The number of the last request. Answers to earlier ones are ignored.
    asked: usize,
    requests: VecDeque<Request>,
    /// The number of the request, and whether it was granted.
    answers: VecDeque<(usize, bool)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Request {
    Ask { number: usize, waits: bool },
    GiveBack,
}

/// Something that may happen next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Step {
    /// The first answer of a part arrives.
    Answer { caller: usize, part: usize },
    /// A caller that has all its keys ends its work.
    Finish { caller: usize },
    /// The first request of a part arrives.
    Request { caller: usize, part: usize },
    /// A caller's pause or its wait for a part is over.
    Timeout { caller: usize },
}

impl World {
    /// One caller for each list of keys; each acquires them `times` times.
    pub(crate) fn new(
        keys: usize,
        wanted: &[Vec<usize>],
        times: usize,
        patience: Duration,
        seed: u64,
    ) -> Self {
        let mut world = Self {
            now: Instant::ORIGIN,
            patience,
            callers: Vec::new(),
            table: vec![(None, VecDeque::new()); keys],
        };
        for (keys, seed) in wanted.iter().zip(seed * 1_000..) {
            let part = |key: &usize| Part {
                key: *key,
                is_held: false,
                asked: 0,
                requests: VecDeque::new(),
                answers: VecDeque::new(),
            };
            world.callers.push(Caller {
                locks: AllOrNothing::new(world.now, keys.len(), Wait::Forever, patience, seed),
                parts: keys.iter().map(part).collect(),
                has_all: false,
                to_go: times,
            });
        }
        (0..wanted.len()).for_each(|caller| world.carry_out(caller));
        world
    }

    /// The steps that may happen next. If there are none, all callers are done or in a deadlock.
    pub(crate) fn steps(&self) -> Vec<Step> {
        let mut steps = Vec::new();
        for (caller, state) in self.callers.iter().enumerate() {
            for (part, state) in state.parts.iter().enumerate() {
                if !state.requests.is_empty() {
                    steps.push(Step::Request { caller, part });
                }
                if !state.answers.is_empty() {
                    steps.push(Step::Answer { caller, part });
                }
            }
            if state.has_all {
                steps.push(Step::Finish { caller });
            } else if state.locks.poll_timeout().is_some() {
                steps.push(Step::Timeout { caller });
            }
        }
        steps
    }

    /// How many callers have had all their keys as often as they wanted them.
    pub(crate) fn done(&self) -> usize {
        self.callers
            .iter()
            .filter(|caller| caller.to_go == 0)
            .count()
    }

    /// Whether a caller has all its keys.
    pub(crate) fn has_all(&self, caller: usize) -> bool {
        self.callers[caller].has_all
    }

    /// Whether each caller holds a key, and each key has a waiter.
    pub(crate) fn is_circular_wait(&self) -> bool {
        let holds = |it: &Caller| it.parts.iter().any(|part| part.is_held);
        self.callers.iter().all(holds) && self.table.iter().all(|(_, waiters)| !waiters.is_empty())
    }

    /// Lets `millis` pass, and delivers one message on each connection. All first parts come before all second ones, so that no
    /// caller has a head start.
    pub(crate) fn tick(&mut self, millis: u64) {
        self.now += Duration::from_millis(millis);
        let mut steps = self.steps();
        steps.sort_by_key(|step| match step {
            Step::Answer { part, .. } | Step::Request { part, .. } => *part,
            Step::Finish { .. } | Step::Timeout { .. } => usize::MAX,
        });
        for step in steps {
            let due = match step {
                Step::Timeout { caller } => {
                    let at = self.callers[caller].locks.poll_timeout();
                    at.is_some_and(|at| at <= self.now)
                }
                Step::Answer { .. } | Step::Finish { .. } | Step::Request { .. } => true,
            };
            if due {
                self.take(step);
            }
        }
    }

    /// Takes one step.
    pub(crate) fn take(&mut self, step: Step) {
        match step {
            Step::Answer { caller, part } => self.answered(caller, part),
            Step::Finish { caller } => self.finish(caller),
            Step::Request { caller, part } => self.requested(caller, part),
            Step::Timeout { caller } => {
                let locks = &mut self.callers[caller].locks;
                self.now = self.now.max(locks.poll_timeout().unwrap());
                locks.handle_timeout(self.now);
                self.carry_out(caller);
            }
        }
    }

    fn answered(&mut self, caller: usize, place: usize) {
        let now = self.now;
        let Caller { locks, parts, .. } = &mut self.callers[caller];
        let part = &mut parts[place];
        let (number, granted) = part.answers.pop_front().unwrap();
        if number != part.asked {
            return;
        }
        if granted {
            part.is_held = true;
            locks.handle_granted(now, place);
        } else {
            locks.handle_refused(now, place, Refused::ForNow);
        }
        self.carry_out(caller);
    }

    fn requested(&mut self, caller: usize, place: usize) {
        let part = &mut self.callers[caller].parts[place];
        let (owner, waiters) = &mut self.table[part.key];
        match part.requests.pop_front().unwrap() {
            Request::Ask { number, .. } if owner.is_none() => {
                *owner = Some(caller);
                part.answers.push_back((number, true));
            }
            Request::Ask {
                waits: true,
                number,
            } => waiters.push_back((caller, number)),
            Request::Ask { number, .. } => part.answers.push_back((number, false)),
            Request::GiveBack if *owner == Some(caller) => {
                let (key, next) = (part.key, waiters.pop_front());
                *owner = next.map(|(next, _)| next);
                if let Some((next, number)) = next {
                    let parts = &mut self.callers[next].parts;
                    let part = parts.iter_mut().find(|part| part.key == key).unwrap();
                    part.answers.push_back((number, true));
                }
            }
            Request::GiveBack => waiters.retain(|(other, _)| *other != caller),
        }
    }

    /// Carries out the steps that the acquisition of a caller asks for.
    fn carry_out(&mut self, caller: usize) {
        let Self { callers, table, .. } = self;
        let Caller {
            locks,
            parts,
            has_all,
            ..
        } = &mut callers[caller];
        while let Some(order) = locks.poll_step() {
            match order {
                PartStep::Acquired => {
                    for part in &*parts {
                        assert_eq!(table[part.key].0, Some(caller), "the caller lacks a key");
                    }
                    *has_all = true;
                }
                PartStep::Ask { part, wait } => {
                    let waits = wait != Wait::Try;
                    let holds = parts.iter().any(|part| part.is_held);
                    let forever = wait == Wait::Forever;
                    assert!(!(forever && holds), "it waits and holds: {parts:?}");
                    let part = &mut parts[part];
                    part.asked += 1;
                    let number = part.asked;
                    part.requests.push_back(Request::Ask { number, waits });
                }
                PartStep::Failed { part } => panic!("{caller} gave up because of {part}"),
                PartStep::GiveBack { part } => give_back(&mut parts[part]),
            }
        }
    }

    fn finish(&mut self, caller: usize) {
        let now = self.now;
        let state = &mut self.callers[caller];
        state.has_all = false;
        state.parts.iter_mut().for_each(give_back);
        state.to_go -= 1;
        if state.to_go > 0 {
            let seed = 31 * (caller + 1_000 * state.to_go) as u64;
            let parts = state.parts.len();
            state.locks = AllOrNothing::new(now, parts, Wait::Forever, self.patience, seed);
            self.carry_out(caller);
        }
    }
}

fn give_back(part: &mut Part) {
    part.is_held = false;
    part.asked += 1;
    part.requests.push_back(Request::GiveBack);
}
