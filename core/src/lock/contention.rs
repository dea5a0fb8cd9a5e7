//! How many other clients a message wakes together with a waiter.

/// The most rivals that a waiter allows for in its pause. Without this limit, the last winner would have by far the shortest
/// pause, and would win again.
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

    /// A round has won, so there are probably fewer rivals.
    pub(crate) const fn on_win(&mut self) {
        self.woken = false;
        self.rivals /= 2;
    }

    /// A round is lost. If a message has started it, there is at least one rival.
    ///
    /// The pause grows only if the waiter `may_split_votes`. Otherwise it was too slow, so its pause gets shorter. With a long
    /// pause, each new waiter would overtake it.
    pub(crate) fn on_loss(&mut self, may_split_votes: bool) {
        if core::mem::take(&mut self.woken) {
            let rivals = if may_split_votes {
                self.rivals + 1
            } else {
                self.rivals / 2
            };
            self.rivals = rivals.clamp(1, MAX_RIVALS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiter_that_wakes_and_splits_the_votes_makes_room_for_one_more_up_to_a_limit() {
        let mut contention = Contention::NONE;
        for rivals in 0..2 * MAX_RIVALS {
            assert_eq!(contention.wake(), rivals.min(MAX_RIVALS), "{rivals} lost");
            contention.on_loss(true);
        }
    }

    #[test]
    fn a_waiter_that_wins_makes_room_for_half_as_many() {
        let mut contention = Contention::NONE;
        for _ in 0..MAX_RIVALS {
            contention.wake();
            contention.on_loss(true);
        }
        contention.on_win();
        assert_eq!(contention.wake(), MAX_RIVALS / 2);
    }

    /// A client expects the most rivals after its turn. It must not stay behind all new waiters.
    #[test]
    fn a_waiter_that_is_too_slow_makes_room_for_fewer() {
        let mut contention = Contention::MOST;
        for rivals in [8, 4, 2, 1, 1] {
            assert_eq!(contention.wake(), rivals);
            contention.on_loss(false);
        }
    }

    #[test]
    fn a_round_that_no_message_began_tells_nothing_of_rivals() {
        let mut contention = Contention::NONE;
        contention.on_loss(true);
        assert_eq!(contention.wake(), 0);
        // one message starts one round
        contention.on_loss(true);
        contention.on_loss(true);
        assert_eq!(contention.wake(), 1);
    }
}
