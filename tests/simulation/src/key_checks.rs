//! Checks what requests do to the keys of locks on a node.

use core::time::Duration;

use quorlock_embedded::KeyValue;

use super::invariant::{Checked, Invariant};
use super::plan::Clock;
use super::server::owner;
use super::wire::{Ask, OwnerName, Request};

/// A request that a node has executed, and one key of its lock before and after it.
#[derive(Debug)]
pub(super) struct KeyStep<'a> {
    pub(super) request: &'a Request,
    pub(super) key: usize,
    pub(super) own: OwnerName,
    pub(super) before: Option<&'a KeyValue>,
    pub(super) after: Option<&'a KeyValue>,
    /// The node's clock, in milliseconds.
    pub(super) now_ms: i64,
    /// The longest lease, in milliseconds.
    pub(super) longest_ms: i64,
}

impl KeyStep<'_> {
    pub(super) fn check(&self) -> Checked {
        let (key, own) = (self.key, self.own);
        let giver = self.request.giver;
        let is_own = |look: &KeyValue| owner(look) == Some(own);
        let is_given = |look: &KeyValue| giver.is_some() && owner(look) == giver;
        let label = self.request.label();
        let broken = match (self.request.ask, self.before, self.after) {
            (_, Some(other), after)
                if !is_own(other) && !is_given(other) && after != self.before =>
            {
                let what = format!("{label} changed another owner's key {key}");
                Some(Invariant::OwnKeysOnly.broken(what))
            }
            (_, None, Some(new)) if !is_own(new) => {
                let what = format!("{label} wrote an unknown owner into key {key}");
                Some(Invariant::OwnKeysOnly.broken(what))
            }
            (Ask::Extend | Ask::Acquire { .. }, Some(old), None) if is_own(old) => {
                let what = format!("{label} deleted its own key {key}");
                Some(Invariant::OwnKeysOnly.broken(what))
            }
            (Ask::Extend, None, Some(_)) => {
                let what = format!("an extension created key {key}");
                Some(Invariant::ForgettersSilent.broken(what))
            }
            (Ask::HandOver, _, Some(left)) if is_given(left) && !self.request.adopts => {
                let what = format!("a handover left the old owner's key {key}");
                Some(Invariant::NothingLeft.broken(what))
            }
            (Ask::Release, _, Some(left)) if is_own(left) => {
                let what = format!("a release left its own key {key}");
                Some(Invariant::NothingLeft.broken(what))
            }
            _ => None,
        };
        match broken {
            None => self.check_end(key),
            Some(broken) => Err(broken),
        }
    }

    /// As `check`, for a request that the node has refused.
    pub(super) fn check_untouched(&self) -> Checked {
        if self.before == self.after {
            return Ok(());
        }
        let (key, label) = (self.key, self.request.label());
        let what = format!("{label} was refused, but changed key {key}");
        Err(Invariant::OwnKeysOnly.broken(what))
    }

    fn check_end(&self, key: usize) -> Checked {
        let Some(look) = self.after else {
            return Ok(());
        };
        let fits = |end: i64| self.after == self.before || end <= self.now_ms + self.longest_ms;
        if look.expires.is_some_and(fits) {
            return Ok(());
        }
        let what = format!("key {key} ends at {:?}", look.expires);
        Err(Invariant::EveryKeyEnds.broken(what))
    }
}

/// Checks the keys of a lock before and after a request that the node answered with this code.
pub(super) fn check_all(
    request: &Request,
    code: Option<i64>,
    before: &[Option<KeyValue>],
    after: &[Option<KeyValue>],
) -> Checked {
    let (Some((_, own)), Some((_, other))) = (request.lock, request.with.first()) else {
        return Ok(());
    };
    if own != *other {
        // several locks, checked one by one
        return Ok(());
    }
    let is_own = |look: &Option<KeyValue>| look.as_ref().and_then(owner) == Some(own);
    let right = match (request.ask, code) {
        (Ask::Acquire { .. } | Ask::Extend | Ask::HandOver, Some(1)) => after.iter().all(is_own),
        // a handover that is refused still deletes the keys of the former owner
        (Ask::HandOver, Some(_)) => before
            .iter()
            .zip(after)
            .all(|(old, new)| new.as_ref() == old.as_ref().filter(|it| owner(it) != request.giver)),
        (Ask::Release, Some(_)) => !after.iter().any(is_own),
        // refused, or not executed
        _ => before == after,
    };
    if right {
        return Ok(());
    }
    let what = format!(
        "{}, answered with {code:?}, changed only some of the keys",
        request.label()
    );
    Err(Invariant::AllOrNone.broken(what))
}

/// The last time at which a key was set or renewed, in true time, and its lease since then.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Renewal {
    pub(super) at: u64,
    pub(super) lease_ms: i64,
}

impl Renewal {
    /// Checks that the key, which still exists, has not outlived its lease on the node's clock.
    pub(super) fn check(self, key: usize, clock: Clock, now: u64) -> Checked {
        // the key exists during the whole last millisecond
        let lease = Duration::from_millis(self.lease_ms.unsigned_abs() + 1);
        if clock.read(now) <= clock.read(self.at) + lease {
            return Ok(());
        }
        Err(Invariant::DeadHoldersFree.broken(format!("key {key} outlived its lease")))
    }
}

#[cfg(test)]
mod key_step_tests {
    use super::*;
    use crate::wire::{Form, OwnerName};

    const NOW: i64 = 1_700_000_000_000;

    fn name(life: usize) -> OwnerName {
        OwnerName { life, round: 1 }
    }

    /// The key of a client's first round. It expires in this many milliseconds.
    fn key(life: usize, left: Option<i64>) -> KeyValue {
        KeyValue {
            value: Some(format!("{life:032x}-{:011}", 1).into()),
            expires: left.map(|left| NOW + left),
        }
    }

    /// The invariant that client 1 violates with a request that changes a key from `before` to `after`.
    fn broken(ask: Ask, before: Option<&KeyValue>, after: Option<&KeyValue>) -> Option<Invariant> {
        let request = Request {
            len: 0,
            with: Vec::new(),
            ask,
            lock: Some((0, name(1))),
            giver: (ask == Ask::HandOver).then(|| name(3)),
            lease_ms: 100,
            tokens: Vec::new(),
            form: Form::Plain,
            adopts: false,
        };
        let step = KeyStep {
            request: &request,
            key: 0,
            own: name(1),
            before,
            after,
            now_ms: NOW,
            longest_ms: 1_000,
        };
        step.check().err().map(|broken| broken.invariant)
    }

    const ACQUIRE: Ask = Ask::Acquire { heals: false };

    #[test]
    fn i04_touching_another_owners_key_is_seen() {
        let (own, other) = (key(1, Some(100)), key(2, Some(100)));
        let renewed = key(2, Some(900));
        for ask in [ACQUIRE, Ask::Extend, Ask::HandOver, Ask::Release] {
            assert_eq!(broken(ask, Some(&other), Some(&other)), None);
            for after in [None, Some(&own), Some(&renewed)] {
                let found = broken(ask, Some(&other), after);
                assert_eq!(found, Some(Invariant::OwnKeysOnly), "{ask:?} {after:?}");
            }
        }
        assert_eq!(broken(ACQUIRE, None, Some(&own)), None);
        let stranger = broken(ACQUIRE, None, Some(&other));
        assert_eq!(stranger, Some(Invariant::OwnKeysOnly));
    }

    #[test]
    fn i05_a_key_without_an_end_is_seen() {
        for (left, ends) in [(Some(1_000), true), (Some(1_001), false), (None, false)] {
            let found = broken(ACQUIRE, None, Some(&key(1, left)));
            assert_eq!(
                found,
                (!ends).then_some(Invariant::EveryKeyEnds),
                "{left:?}"
            );
        }
        // a clock that went back does not make the lease longer
        let long = key(2, Some(5_000));
        assert_eq!(broken(ACQUIRE, Some(&long), Some(&long)), None);
    }

    #[test]
    fn i14_a_release_that_leaves_its_key_is_seen() {
        let (own, given) = (key(1, Some(100)), key(3, Some(100)));
        let left = Some(Invariant::NothingLeft);
        assert_eq!(broken(Ask::Release, Some(&own), Some(&own)), left);
        assert_eq!(broken(Ask::Release, Some(&own), None), None);
        assert_eq!(broken(Ask::HandOver, Some(&given), Some(&given)), left);
        assert_eq!(broken(Ask::HandOver, Some(&given), Some(&own)), None);
        assert_eq!(broken(Ask::HandOver, Some(&given), None), None);
    }

    #[test]
    fn i15_an_extension_that_makes_a_key_is_seen() {
        let own = key(1, Some(100));
        let found = broken(Ask::Extend, None, Some(&own));
        assert_eq!(found, Some(Invariant::ForgettersSilent));
        assert_eq!(broken(Ask::Extend, Some(&own), Some(&own)), None);
    }
}

#[cfg(test)]
mod all_step_tests {
    use super::*;
    use crate::wire::{Form, OwnerName};

    const OWNER: OwnerName = OwnerName { life: 1, round: 1 };

    /// Keys as letters: `m` belongs to the client, `g` to the giver of a handover, `a` to another owner, `f` is free.
    fn keys(letters: &str) -> Vec<Option<KeyValue>> {
        let look = |life: usize| KeyValue {
            value: Some(format!("{life:032x}-{:011}", 1).into()),
            expires: Some(1),
        };
        let key = |letter| match letter {
            'm' => Some(look(1)),
            'a' => Some(look(2)),
            'g' => Some(look(3)),
            _ => None,
        };
        letters.chars().map(key).collect()
    }

    #[test]
    fn i17_a_part_of_the_keys_is_seen() {
        let acquire = Ask::Acquire { heals: false };
        for (ask, code, before, after, whole) in [
            (acquire, Some(1), "ff", "mm", true),
            (acquire, Some(1), "ff", "mf", false),
            (acquire, Some(0), "fa", "ma", false),
            (acquire, Some(0), "fa", "fa", true),
            (acquire, Some(-4), "ff", "fm", false),
            (Ask::Extend, Some(1), "mf", "mf", false),
            (Ask::Extend, Some(0), "mf", "mf", true),
            (Ask::HandOver, Some(1), "gf", "mm", true),
            (Ask::HandOver, Some(1), "gg", "mg", false),
            (Ask::HandOver, Some(0), "ga", "fa", true),
            (Ask::HandOver, Some(0), "ga", "ma", false),
            (Ask::HandOver, Some(-4), "gg", "fg", false),
            // the network has repeated the command
            (Ask::HandOver, Some(0), "mm", "mm", true),
            (Ask::Release, Some(1), "mm", "ff", true),
            (Ask::Release, Some(-1), "ma", "fa", true),
            (Ask::Release, Some(-1), "ma", "ma", false),
            (Ask::Release, None, "mm", "mm", true),
        ] {
            let request = Request {
                len: 0,
                ask,
                lock: Some((0, OWNER)),
                with: vec![(1, OWNER)],
                giver: Some(OwnerName { life: 3, ..OWNER }),
                lease_ms: 100,
                tokens: Vec::new(),
                form: Form::Plain,
                adopts: false,
            };
            let checked = check_all(&request, code, &keys(before), &keys(after));
            assert_eq!(checked.is_ok(), whole, "{ask:?} {code:?} {before} {after}");
            let alone = Request {
                with: Vec::new(),
                ..request
            };
            assert!(check_all(&alone, code, &keys(before), &keys(after)).is_ok());
        }
    }
}

#[cfg(test)]
mod renewal_tests {
    use super::super::invariant::by_hand::broken;
    use super::*;

    #[test]
    fn i08_a_key_that_outlives_its_lease_is_seen() {
        // 100 ms and the last millisecond, which pass sooner on a clock that runs a quarter faster
        for (rate_ppm, last) in [(0, 121_000_000), (250_000, 100_800_000)] {
            let clock = Clock {
                rate_ppm,
                ..Clock::default()
            };
            let renewal = Renewal {
                at: 20_000_000,
                lease_ms: 100,
            };
            assert_eq!(broken(renewal.check(0, clock, last)), None);
            let found = broken(renewal.check(0, clock, last + 1));
            assert_eq!(found, Some(Invariant::DeadHoldersFree), "{rate_ppm}");
        }
    }
}
