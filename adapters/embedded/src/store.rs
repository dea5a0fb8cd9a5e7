//! The keys of all databases, with their values and expiry times.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::config::ServerLimits;
use crate::time::ServerTime;
use crate::wire::Failure;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Expiry {
    /// After this millisecond since 1970. Like in Redis, the key still exists during that millisecond.
    At(i64),
    Never,
}

impl Expiry {
    fn is_past(self, now: ServerTime) -> bool {
        match self {
            Self::At(deadline) => now.as_millis() > deadline,
            Self::Never => false,
        }
    }
}

/// The value of a key. Locks are strings, and fencing tokens are scores of a sorted set.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Data {
    /// A sorted set, in which all scores are whole numbers.
    Scores(BTreeMap<Bytes, i64>),
    String(Bytes),
}

/// The memory that a key or an element counts for, besides its contents.
const OVERHEAD: usize = 64;

impl Data {
    /// The name of the type, as in `TYPE`.
    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Self::Scores(_) => "zset",
            Self::String(_) => "string",
        }
    }

    /// The memory that the value counts for in [`ServerLimits::memory`](crate::ServerLimits::memory).
    fn size(&self) -> usize {
        match self {
            Self::Scores(scores) => scores.keys().map(cost).sum(),
            Self::String(bytes) => bytes.len(),
        }
    }
}

/// A key with its database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Key {
    database: u8,
    pub(crate) name: Bytes,
}

impl Key {
    /// Shares the bytes of `name`. The store copies them if it keeps the key.
    pub(crate) fn new(database: u8, name: &Bytes) -> Self {
        Self {
            database,
            name: name.clone(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Entry {
    value: Data,
    expiry: Expiry,
}

/// All keys.
///
/// An expired key is removed when a command uses it, or when its memory is needed. So if the clock steps back before that,
/// the key exists again, as in Redis.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Store {
    entries: BTreeMap<Key, Entry>,
    /// All keys that expire, ordered by time.
    deadlines: BTreeSet<(i64, Key)>,
    /// Whether anything has changed since [`take_changed`](Self::take_changed).
    changed: bool,
    /// The memory of all entries.
    used: usize,
    pub(crate) limits: ServerLimits,
}

impl Store {
    pub(crate) fn new(limits: ServerLimits) -> Self {
        Self {
            entries: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            changed: false,
            used: 0,
            limits,
        }
    }

    /// Whether anything has changed since the last call, so that replicas must get it. The removal of an expired key is a
    /// change, as in Redis.
    pub(crate) fn take_changed(&mut self) -> bool {
        core::mem::take(&mut self.changed)
    }

    /// Sets the value and expiry of a key.
    ///
    /// # Errors
    /// There is no memory for it, or there are too many keys. Then nothing changes.
    pub(crate) fn insert(
        &mut self,
        key: &Key,
        value: Data,
        expiry: Expiry,
        now: ServerTime,
    ) -> Result<(), Failure> {
        let (keys, replaced) = match self.live(key, now) {
            Some(entry) => (0, entry.value.size()),
            None => (1, 0),
        };
        let bytes = (value.size() + keys * cost(&key.name)).saturating_sub(replaced);
        self.make_room(keys, bytes, now)?;
        self.put(key, value, expiry);
        Ok(())
    }

    /// Sets a score in a sorted set, and creates the set if necessary.
    ///
    /// # Errors
    /// The key has another type, or there is no memory. Then nothing changes.
    pub(crate) fn set_score(
        &mut self,
        key: &Key,
        member: &Bytes,
        score: i64,
        now: ServerTime,
    ) -> Result<(), Failure> {
        let (is_new, bytes) = match self.value(key, now) {
            None => (true, cost(member)),
            Some(Data::Scores(scores)) if scores.contains_key(member) => (false, 0),
            Some(Data::Scores(_)) => (false, cost(member)),
            Some(Data::String(_)) => return Err(Failure::WRONG_TYPE),
        };
        let keys = usize::from(is_new);
        self.make_room(keys, bytes + keys * cost(&key.name), now)?;
        if is_new {
            self.put(key, Data::Scores(BTreeMap::new()), Expiry::Never);
        }
        if let Some(Data::Scores(scores)) = self.entries.get_mut(key).map(|it| &mut it.value) {
            scores.insert(Bytes::copy_from_slice(member), score);
        }
        self.used += bytes;
        self.changed = true;
        Ok(())
    }

    /// The value of a key that has not expired.
    pub(crate) fn value(&mut self, key: &Key, now: ServerTime) -> Option<&Data> {
        self.live(key, now).map(|entry| &entry.value)
    }

    /// When a key expires, if it has not yet.
    pub(crate) fn expiry(&mut self, key: &Key, now: ServerTime) -> Option<Expiry> {
        self.live(key, now).map(|entry| entry.expiry)
    }

    /// The value and expiry of a key that has not expired. Does not remove an expired one.
    pub(crate) fn peek(&self, key: &Key, now: ServerTime) -> Option<(&Data, Expiry)> {
        let entry = self.entries.get(key)?;
        (!entry.expiry.is_past(now)).then_some((&entry.value, entry.expiry))
    }

    /// Changes when a key expires. Does nothing if the key does not exist.
    pub(crate) fn set_expiry(&mut self, key: &Key, expiry: Expiry) {
        if let Some(entry) = self.take(key) {
            self.put(key, entry.value, expiry);
        }
    }

    /// Removes a key. Returns false if it did not exist or had expired.
    pub(crate) fn remove(&mut self, key: &Key, now: ServerTime) -> bool {
        self.take(key)
            .is_some_and(|entry| !entry.expiry.is_past(now))
    }

    /// Removes all keys of one database, or of all databases.
    pub(crate) fn clear(&mut self, database: Option<u8>) {
        self.retain(|key| database.is_some_and(|database| database != key.database));
    }

    /// Removes all keys for which `keep` is false.
    pub(crate) fn retain(&mut self, keep: impl Fn(&Key) -> bool) {
        let keys = self.entries.keys().filter(|key| !keep(key));
        for key in keys.cloned().collect::<Vec<_>>() {
            self.take(&key);
        }
    }

    /// The names of all keys of a database that have not expired, in order.
    pub(crate) fn names(&self, database: u8, now: ServerTime) -> impl Iterator<Item = &Bytes> {
        self.entries
            .range(Key::new(database, &Bytes::new())..)
            .take_while(move |(key, _)| key.database == database)
            .filter(move |(_, entry)| !entry.expiry.is_past(now))
            .map(|(key, _)| &key.name)
    }

    /// The memory that counts for [`ServerLimits::memory`], including that of expired keys.
    pub(crate) fn used(&self) -> usize {
        self.used
    }

    fn live(&mut self, key: &Key, now: ServerTime) -> Option<&Entry> {
        if self.entries.get(key)?.expiry.is_past(now) {
            self.take(key);
        }
        self.entries.get(key)
    }

    /// Checks that there is room for this many more keys and bytes. Removes expired keys if necessary.
    fn make_room(&mut self, keys: usize, bytes: usize, now: ServerTime) -> Result<(), Failure> {
        if !self.has_room(keys, bytes) {
            self.purge(now);
        }
        let fits = self.has_room(keys, bytes);
        fits.then_some(()).ok_or(Failure::OUT_OF_MEMORY)
    }

    fn has_room(&self, keys: usize, bytes: usize) -> bool {
        self.entries.len().saturating_add(keys) <= self.limits.keys
            && self.used.saturating_add(bytes) <= self.limits.memory
    }

    fn purge(&mut self, now: ServerTime) {
        while let Some((deadline, key)) = self.deadlines.first().cloned()
            && Expiry::At(deadline).is_past(now)
        {
            self.take(&key);
        }
    }

    /// Stores an entry. It copies the bytes: an argument is a slice of a larger buffer, which would stay in memory.
    fn put(&mut self, key: &Key, value: Data, expiry: Expiry) {
        self.take(key);
        let key = Key::new(key.database, &Bytes::copy_from_slice(&key.name));
        let value = match value {
            Data::String(bytes) => Data::String(Bytes::copy_from_slice(&bytes)),
            Data::Scores(_) => value,
        };
        self.used += cost(&key.name) + value.size();
        if let Expiry::At(deadline) = expiry {
            self.deadlines.insert((deadline, key.clone()));
        }
        self.entries.insert(key, Entry { value, expiry });
        self.changed = true;
    }

    fn take(&mut self, key: &Key) -> Option<Entry> {
        let (key, entry) = self.entries.remove_entry(key)?;
        self.changed = true;
        self.used = self
            .used
            .saturating_sub(cost(&key.name) + entry.value.size());
        if let Expiry::At(deadline) = entry.expiry {
            self.deadlines.remove(&(deadline, key));
        }
        Some(entry)
    }
}

/// The memory that an element or the name of a key counts for.
fn cost(bytes: &Bytes) -> usize {
    bytes.len() + OVERHEAD
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    const SMALL: ServerLimits = ServerLimits {
        keys: 2,
        memory: 1_000,
        ..ServerLimits::DEFAULT
    };

    fn at(millis: u64) -> ServerTime {
        ServerTime::from_micros(millis * 1_000)
    }

    fn key(name: &'static str) -> Key {
        Key::new(0, &Bytes::from_static(name.as_bytes()))
    }

    fn text(text: &'static str) -> Data {
        Data::String(Bytes::from_static(text.as_bytes()))
    }

    #[test]
    fn a_key_lives_in_the_millisecond_of_its_deadline() {
        let mut store = Store::new(ServerLimits::DEFAULT);
        store
            .insert(&key("k"), text("v"), Expiry::At(10), at(0))
            .unwrap();
        assert!(
            store
                .value(&key("k"), ServerTime::from_micros(10_999))
                .is_some()
        );
        assert!(store.value(&key("k"), at(11)).is_none());
        // the key was removed, so a clock that steps back does not restore it
        assert!(store.value(&key("k"), at(0)).is_none());
        assert_eq!((store.used(), store.deadlines.len()), (0, 0));
    }

    #[test]
    fn a_key_nobody_asked_for_is_back_when_the_clock_steps_back() {
        let mut store = Store::new(ServerLimits::DEFAULT);
        store
            .insert(&key("k"), text("v"), Expiry::At(10), at(0))
            .unwrap();
        assert_eq!(store.names(0, at(11)).count(), 0);
        assert_eq!(store.names(0, at(10)).count(), 1);
        // until it is removed to make room
        assert_eq!(
            store.make_room(usize::MAX, 0, at(11)),
            Err(Failure::OUT_OF_MEMORY)
        );
        assert_eq!(store.names(0, at(10)).count(), 0);
    }

    #[test]
    fn an_expired_value_makes_room_only_once() {
        let mut store = Store::new(SMALL);
        let mut insert = |length, now| {
            let value = Data::String(vec![0; length].into());
            store.insert(&key("k"), value, Expiry::At(10), now)
        };
        assert_eq!(insert(600, at(0)), Ok(()));
        assert_eq!(insert(1_100, at(11)), Err(Failure::OUT_OF_MEMORY));
    }

    #[test]
    fn expired_keys_give_way_before_a_new_one_is_refused() {
        let mut store = Store::new(SMALL);
        store
            .insert(&key("a"), text("1"), Expiry::At(10), at(0))
            .unwrap();
        store
            .insert(&key("b"), text("1"), Expiry::Never, at(0))
            .unwrap();
        assert_eq!(
            store.insert(&key("c"), text("1"), Expiry::Never, at(10)),
            Err(Failure::OUT_OF_MEMORY)
        );
        store
            .insert(&key("b"), text("replaced"), Expiry::Never, at(10))
            .unwrap();
        store
            .insert(&key("c"), text("1"), Expiry::Never, at(11))
            .unwrap();
        assert_eq!(store.names(0, at(11)).count(), 2);
    }

    #[test]
    fn memory_is_charged_and_given_back() {
        let mut store = Store::new(SMALL);
        let large = Data::String(Bytes::from(vec![0; 900]));
        store
            .insert(&key("k"), large.clone(), Expiry::Never, at(0))
            .unwrap();
        assert_eq!(store.used(), 1 + OVERHEAD + 900);
        assert_eq!(
            store.insert(&key("l"), large, Expiry::Never, at(0)),
            Err(Failure::OUT_OF_MEMORY)
        );
        store
            .insert(&key("k"), text("v"), Expiry::At(5), at(0))
            .unwrap();
        store.set_expiry(&key("k"), Expiry::At(7));
        assert!(store.remove(&key("k"), at(7)));
        assert!(!store.remove(&key("k"), at(7)));
        assert_eq!((store.used(), store.deadlines.len()), (0, 0));
    }

    #[test]
    fn a_sorted_set_grows_up_to_the_limit() {
        let mut store = Store::new(SMALL);
        let [a, b, large] = [vec![b'a'], vec![b'b'], vec![0; 900]].map(Bytes::from);
        for (member, score) in [(&a, 1), (&b, 2), (&a, 3)] {
            assert_eq!(store.set_score(&key("z"), member, score, at(0)), Ok(()));
        }
        for name in ["z", "new"] {
            let added = store.set_score(&key(name), &large, 1, at(0));
            assert_eq!(added, Err(Failure::OUT_OF_MEMORY));
        }
        let expected = Data::Scores([(a.clone(), 3), (b, 2)].into());
        assert_eq!(store.value(&key("z"), at(0)), Some(&expected));
        assert!(store.value(&key("new"), at(0)).is_none());
        assert_eq!(store.used(), 1 + OVERHEAD + 2 * (1 + OVERHEAD));
        store
            .insert(&key("s"), text("v"), Expiry::Never, at(0))
            .unwrap();
        let added = store.set_score(&key("s"), &a, 1, at(0));
        assert_eq!(added, Err(Failure::WRONG_TYPE));
    }

    #[test]
    fn databases_are_apart() {
        let mut store = Store::new(ServerLimits::DEFAULT);
        let name = Bytes::from_static(b"k");
        for database in 0..3 {
            let value = Data::String(Bytes::from(vec![database]));
            store
                .insert(&Key::new(database, &name), value, Expiry::Never, at(0))
                .unwrap();
        }
        store.clear(Some(1));
        let counts = [0, 1, 2].map(|database| store.names(database, at(0)).count());
        assert_eq!(counts, [1, 0, 1]);
        store.clear(None);
        assert_eq!(store.used(), 0);
    }
}
