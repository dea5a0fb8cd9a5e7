//! Records who held which key at which time, and checks that no two holders overlap and that tokens rise.
//!
//! A lease may end without an event, so a search for linearizability of acquires and releases does not fit. All observers are
//! threads of this process and share its monotonic clock. So the intervals are exact, and sorting them finds every overlap.

use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use quorlock_core::FencingToken;

use crate::safety::assert_safe;

/// One tenure: `holder` may believe that it holds `key` from `from` until just before `until`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hold {
    /// The key that was locked.
    pub key: String,
    /// The holder, for messages.
    pub holder: String,
    /// When the acquisition was reported to the holder.
    pub from: Instant,
    /// The first instant at which the holder no longer believed that it held the key.
    pub until: Instant,
    /// The fencing token of the tenure, if it has one.
    pub token: Option<FencingToken>,
}

/// Two tenures of one key. `second` did not begin before `first`, but does not have a larger token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disorder {
    /// The tenure with the largest token until then.
    pub first: Hold,
    /// The later tenure.
    pub second: Hold,
}

/// Two tenures of one key at the same time. `second` did not begin before `first`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overlap {
    /// The tenure that began first.
    pub first: Hold,
    /// The tenure that began before the first one had ended.
    pub second: Hold,
}

/// Identifies a tenure of a [`History`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HoldId(usize);

/// A record to which many threads can write.
#[derive(Debug, Default)]
pub struct History {
    holds: Mutex<Vec<Hold>>,
}

impl History {
    /// An empty record.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// `holder` learned at `from` that it holds `key` until `until`.
    pub fn acquired(&self, key: &str, holder: &str, from: Instant, until: Instant) -> HoldId {
        self.with(|holds| {
            holds.push(Hold {
                key: key.to_owned(),
                holder: holder.to_owned(),
                from,
                until,
                token: None,
            });
            HoldId(holds.len() - 1)
        })
    }

    /// Adds the token of a tenure.
    pub fn fenced(&self, id: HoldId, token: FencingToken) {
        self.with(|holds| holds[id.0].token = Some(token));
    }

    /// The holder learned at `at` that its tenure lasts until `until`.
    ///
    /// Panics if the tenure had ended before: extending an ended lock is as wrong as granting it twice.
    pub fn extended(&self, id: HoldId, at: Instant, until: Instant) {
        self.with(|holds| {
            let hold = &mut holds[id.0];
            assert!(
                at < hold.until,
                "extended {:?} after its end: {hold:?}",
                at - hold.until
            );
            hold.until = until;
        });
    }

    /// The tenure is over. The holder believed in its lock until `until`.
    pub fn lasted(&self, id: HoldId, until: Instant) {
        self.with(|holds| holds[id.0].until = until);
    }

    /// The holder released the lock or learned of its loss at `at`. If the tenure had ended earlier, its end does not change.
    pub fn ended(&self, id: HoldId, at: Instant) {
        self.with(|holds| {
            let hold = &mut holds[id.0];
            hold.until = hold.until.min(at);
        });
    }

    /// The number of recorded tenures. A test without overlaps must also show that there were tenures.
    pub fn len(&self) -> usize {
        self.with(|holds| holds.len())
    }

    /// Whether nothing was recorded.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Every tenure that began during another tenure of the same key, each with the longest such tenure.
    pub fn overlaps(&self) -> Vec<Overlap> {
        let mut holds = self.in_order();
        // A tenure that ended before it was reported holds nothing.
        holds.retain(|hold| hold.from < hold.until);
        let mut overlaps = Vec::new();
        let mut longest: Option<&Hold> = None;
        for hold in &holds {
            match longest {
                Some(first) if first.key == hold.key && hold.from < first.until => {
                    overlaps.push(Overlap {
                        first: first.clone(),
                        second: hold.clone(),
                    });
                    if hold.until > first.until {
                        longest = Some(hold);
                    }
                }
                _ => longest = Some(hold),
            }
        }
        overlaps
    }

    /// Every tenure whose token is not larger than those of all earlier tenures of its key.
    pub fn disorders(&self) -> Vec<Disorder> {
        let mut disorders = Vec::new();
        let mut highest: Option<Hold> = None;
        for hold in self.in_order() {
            if hold.token.is_none() {
                continue;
            }
            match &highest {
                Some(first) if first.key == hold.key && first.token >= hold.token => {
                    disorders.push(Disorder {
                        first: first.clone(),
                        second: hold,
                    });
                }
                _ => highest = Some(hold),
            }
        }
        disorders
    }

    /// Panics if there are overlaps. The message has their number and the first one.
    pub fn assert_exclusive(&self) {
        let overlaps = self.overlaps();
        let violation = overlaps.first().map(|Overlap { first, second }| {
            let shared = first.until.min(second.until) - second.from;
            format!(
                "{} overlapping holds of {}; the first: {} and {} both held {:?} for {shared:?}",
                overlaps.len(),
                self.len(),
                first.holder,
                second.holder,
                first.key,
            )
        });
        assert_safe(violation.is_none(), violation.unwrap_or_default());
    }

    /// Panics if a token is not larger than all earlier ones of its key.
    pub fn assert_rising_tokens(&self) {
        let disorders = self.disorders();
        assert_safe(disorders.is_empty(), format_args!("{disorders:?}"));
    }

    /// All tenures by key, and then by their start.
    fn in_order(&self) -> Vec<Hold> {
        let mut holds = self.with(|holds| holds.clone());
        holds.sort_by(|a, b| (&a.key, a.from).cmp(&(&b.key, b.from)));
        holds
    }

    fn with<T>(&self, work: impl FnOnce(&mut Vec<Hold>) -> T) -> T {
        work(&mut self.holds.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::time::Duration;

    /// A record of `(key, from, until)` in milliseconds.
    fn history(holds: &[(&str, u64, u64)]) -> History {
        let origin = Instant::now();
        let history = History::new();
        for (number, &(key, from, until)) in holds.iter().enumerate() {
            let at = |ms| origin + Duration::from_millis(ms);
            history.acquired(key, &format!("client {number}"), at(from), at(until));
        }
        history
    }

    fn pairs(history: &History) -> Vec<(String, String)> {
        history
            .overlaps()
            .into_iter()
            .map(|o| (o.first.holder, o.second.holder))
            .collect()
    }

    #[test]
    fn tokens_that_do_not_rise_are_found() {
        let record = |tokens: &[(&str, u64)]| {
            let history = History::new();
            let start = Instant::now();
            for (place, (key, token)) in (0_u64..).zip(tokens) {
                let at = |ms| start + Duration::from_millis(10 * place + ms);
                let id = history.acquired(key, "client", at(0), at(5));
                history.fenced(id, FencingToken::new(*token));
            }
            let disorders = history.disorders().into_iter();
            let tokens = disorders.map(|it| (it.first.token.unwrap(), it.second.token.unwrap()));
            tokens
                .map(|(first, second)| (first.get(), second.get()))
                .collect::<Vec<_>>()
        };
        assert_eq!(record(&[("a", 1), ("b", 1), ("a", 2), ("b", 9)]), []);
        assert_eq!(record(&[("a", 1), ("a", 1)]), [(1, 1)]);
        // each token is compared with all earlier ones, not only with the previous one
        assert_eq!(
            record(&[("a", 5), ("a", 3), ("a", 4), ("a", 6)]),
            [(5, 3), (5, 4)]
        );
    }

    #[test]
    fn tenures_that_touch_do_not_overlap() {
        let history = history(&[("a", 10, 20), ("a", 0, 10), ("a", 20, 30)]);
        assert_eq!(pairs(&history), []);
        history.assert_exclusive();
    }

    #[test]
    fn two_keys_may_be_held_at_once() {
        history(&[("a", 0, 100), ("b", 0, 100)]).assert_exclusive();
    }

    #[test]
    fn one_millisecond_of_overlap_is_found() {
        let history = history(&[("a", 9, 20), ("a", 0, 10)]);
        assert_eq!(
            pairs(&history),
            [("client 1".to_owned(), "client 0".to_owned())]
        );
    }

    #[test]
    fn a_long_tenure_overlaps_all_that_it_covers() {
        let history = history(&[("a", 0, 100), ("a", 10, 20), ("a", 30, 40), ("a", 100, 110)]);
        let first = || "client 0".to_owned();
        assert_eq!(
            pairs(&history),
            [
                (first(), "client 1".to_owned()),
                (first(), "client 2".to_owned())
            ]
        );
    }

    #[test]
    fn a_release_ends_a_tenure_and_a_late_one_does_not_lengthen_it() {
        let history = History::new();
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let early = history.acquired("a", "A", at(0), at(100));
        history.ended(early, at(40));
        let late = history.acquired("a", "B", at(40), at(90));
        history.ended(late, at(200));
        history.acquired("a", "C", at(90), at(300));
        history.assert_exclusive();
    }

    #[test]
    fn an_extension_counts() {
        let history = History::new();
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let id = history.acquired("a", "A", at(0), at(100));
        history.extended(id, at(50), at(150));
        history.acquired("a", "B", at(120), at(200));
        assert_eq!(pairs(&history), [("A".to_owned(), "B".to_owned())]);
    }

    #[test]
    #[should_panic(expected = "after its end")]
    fn an_ended_tenure_can_not_be_extended() {
        let history = History::new();
        let start = Instant::now();
        let id = history.acquired("a", "A", start, start + Duration::from_millis(100));
        history.extended(
            id,
            start + Duration::from_millis(100),
            start + Duration::from_millis(200),
        );
    }

    #[test]
    #[should_panic(expected = "1 overlapping holds of 2")]
    fn the_check_fails_if_two_clients_hold_a_key() {
        history(&[("a", 0, 10), ("a", 5, 15)]).assert_exclusive();
    }
}
