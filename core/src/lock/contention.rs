//! How many other clients a message wakes together with a waiter.

use crate::quorum::Decision;

/// The most rivals that a waiter allows for in its pause. The pause grows each time a message wakes the waiter and it loses the
/// round. Without this limit, the last winner would have by far the shortest pause, and would win again.
pub(crate) const MAX_RIVALS: u32 = 8;

/// A message that a lock is free wakes waiters of several clients at once. To keep them apart, each one waits at random, up to
/// the time of one round for each rival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Contention {
    /// A message has started the pending round, or will start the next one.
    woken: bool,
    rivals: u32,
}

impl Contention {
    pub(crate) const NONE: Self = Self {
        woken: false,
        rivals: 0,
    };

    /// The state of a waiter that has lost many rounds.
    pub(crate) const MOST: Self = Self {
        woken: false,
        rivals: MAX_RIVALS,
    };

    /// Notes that a message has woken the waiter. Returns the estimated number of rivals, which sets the length of its pause.
    pub(crate) const fn wake(&mut self) -> u32 {
        self.woken = true;
        self.rivals
    }

    /// Whether a message has woken the waiter, and probably no other one.
    pub(crate) const fn is_woken_without_rivals(self) -> bool {
        self.woken && self.rivals == 0
    }

    /// What the next lock in a key queue inherits. No message has woken that lock.
    pub(crate) const fn for_next_lock(self) -> Self {
        Self {
            woken: false,
            ..self
        }
    }

    /// Learns the number of rivals from the outcome of a round.
    pub(crate) fn learn(&mut self, outcome: Decision) {
        let woken = core::mem::take(&mut self.woken);
        if outcome == Decision::Won {
            self.rivals /= 2;
        } else {
            self.rivals = (self.rivals + u32::from(woken)).min(MAX_RIVALS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiter_that_wakes_and_loses_makes_room_for_one_more_up_to_a_limit() {
        let mut contention = Contention::NONE;
        for rivals in 0..2 * MAX_RIVALS {
            assert_eq!(contention.wake(), rivals.min(MAX_RIVALS), "{rivals} lost");
            contention.learn(Decision::Lost);
        }
    }

    #[test]
    fn a_waiter_that_wins_makes_room_for_half_as_many() {
        let mut contention = Contention::NONE;
        for _ in 0..MAX_RIVALS {
            contention.wake();
            contention.learn(Decision::Lost);
        }
        contention.learn(Decision::Won);
        assert_eq!(contention.wake(), MAX_RIVALS / 2);
    }

    #[test]
    fn a_round_that_no_message_began_tells_nothing_of_rivals() {
        let mut contention = Contention::NONE;
        contention.learn(Decision::Lost);
        assert_eq!(contention.wake(), 0);
        // one message starts one round
        contention.learn(Decision::Lost);
        contention.learn(Decision::Lost);
        assert_eq!(contention.wake(), 1);
    }
}
