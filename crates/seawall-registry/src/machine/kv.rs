//! The KV store and its locks.
//!
//! A lock is a key that names a session. Locks are advisory: `acquire` and `release` check the holder, while
//! a plain write succeeds and leaves the holder unchanged.
//!
//! ## The fencing token
//!
//! A client paused for a minute may still believe that it holds a lock, so the protected resource must be
//! able to tell which holder is newer. `lock_index` grows by one on each acquisition and stays the same when
//! the holder writes again. Deleting a key resets it (Consul's clients expect 1 for a new key's first
//! holder), but the next key has a later `created`, so the pair `(created, lock_index)` never decreases.

use std::borrow::Cow;
#[cfg(test)]
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

use super::command::Reply;
use super::effects::{Effects, Topic};
use super::map::{Map, Set};
use super::model::{Behavior, Entry, Shared};
use super::tombstones::Tombstones;
use super::{Machine, reserved};

/// A key, its new value and its flags.
pub(super) type KeyWrite<'a> = (&'a str, &'a [u8], u64);

/// All keys, in order, so that a prefix is a range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Kv {
    /// A write clones two keys at each level of the tree, and cloning these allocates nothing.
    entries: Map<Shared<Entry>, SmolStr>,
    #[serde(rename = "graves")]
    tombstones: Tombstones,
    bytes: u64,
    /// The locked keys of each session.
    #[serde(default)]
    held: Map<Set<String>>,
}

impl Machine {
    /// The topic whose index and changes a client of `topic` gets. A prefix without keys follows its top-level
    /// directory, or all keys if that has none either.
    ///
    /// Spring Cloud Consul watches several prefixes one after the other, most of them empty, and reaches the changed
    /// one only because those return. Consul gives them the index of all keys; the directory's wakes fewer clients. The
    /// index cannot fall, because the topic narrows only through a write under the narrower prefix.
    #[must_use]
    pub fn watched<'a>(&self, topic: &'a Topic) -> Cow<'a, Topic> {
        /// Seawall's own clients watch each prefix separately.
        const OWN: &str = "seawall/";

        let Topic::Prefix(prefix) = topic else { return Cow::Borrowed(topic) };
        let has_keys = |prefix: &str| self.kv.under(prefix).next().is_some();
        if prefix.starts_with(OWN) || OWN.starts_with(prefix.as_str()) || has_keys(prefix) {
            return Cow::Borrowed(topic);
        }

        let directory = prefix.split_inclusive('/').next().filter(|directory| has_keys(directory));
        Cow::Owned(Topic::Prefix(directory.unwrap_or_default().to_owned()))
    }

    /// The lowest index that any prefix has.
    #[must_use]
    pub fn prefix_floor(&self) -> u64 {
        self.kv.tombstones.floor().max(self.floor)
    }

    /// The names of the keys with a prefix, each cut after the first separator that follows it. The keys that share
    /// a name are skipped and not read.
    #[must_use]
    pub fn key_names(&self, prefix: &str, separator: &str) -> Vec<String> {
        let mut names = Vec::<String>::new();
        let mut keys = self.kv.entries.starting_at(prefix.into());
        while let Some(key) = keys.next().filter(|key| key.starts_with(prefix)) {
            if !reserved::is_listed(prefix, key) {
                continue;
            }
            let Some(at) = key[prefix.len()..].find(separator).filter(|_| !separator.is_empty()) else {
                names.push(key.as_str().to_owned());
                continue;
            };
            let name = &key[..prefix.len() + at + separator.len()];
            // Only a key that continues with the last character sorts after the bound.
            if names.last().is_none_or(|last| last != name) {
                names.push(name.to_owned());
                keys = self.kv.entries.starting_at(format!("{name}{}", char::MAX).into());
            }
        }
        names
    }
}

impl Kv {
    pub(super) fn new() -> Kv {
        Kv { entries: Map::default(), tombstones: Tombstones::new(), bytes: 0, held: Map::default() }
    }

    /// Bytes of all keys and values.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn get(&self, key: &str) -> Option<&Shared<Entry>> {
        self.entries.get(key)
    }

    pub(super) fn under<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a SmolStr, &'a Shared<Entry>)> {
        self.entries.under(prefix)
    }

    pub(super) fn index(&self, key: &str) -> u64 {
        self.entries.get(key).map_or_else(|| self.tombstones.index(key), |entry| entry.modified)
    }

    pub(super) fn index_under(&self, prefix: &str) -> u64 {
        let is_in_tree = |key: &str| reserved::is_in_tree(prefix, key);
        let entries = self.under(prefix).filter(|(key, _)| is_in_tree(key));
        let newest = entries.map(|(_, entry)| entry.modified).max().unwrap_or(0);
        newest.max(self.tombstones.index_under(prefix, is_in_tree))
    }

    pub(super) fn put(
        &mut self,
        index: u64,
        (key, value, flags): KeyWrite<'_>,
        cas: Option<u64>,
        effects: &mut Effects,
    ) -> Reply {
        let old = self.entries.get(key);
        if cas.is_some_and(|expected| expected != old.map_or(0, |entry| entry.modified)) {
            return Reply::Conflict;
        }
        let lock = old.map_or((0, None), |old| (old.lock_index, old.session.clone()));
        self.store(index, (key, value, flags), old.cloned(), lock, effects);
        Reply::Done
    }

    /// Writes a key and acquires or keeps its lock. The caller checks that the session exists.
    pub(super) fn acquire(
        &mut self,
        index: u64,
        (key, value, flags): KeyWrite<'_>,
        session: &str,
        effects: &mut Effects,
    ) -> Reply {
        let old = self.entries.get(key);
        let lock_index = old.map_or(0, |old| old.lock_index);
        let lock_index = match old.and_then(|old| old.session.as_deref()) {
            Some(holder) if holder == session => lock_index,
            Some(_) => return Reply::Conflict,
            None => lock_index + 1,
        };
        self.store(index, (key, value, flags), old.cloned(), (lock_index, Some(session.to_owned())), effects);
        Reply::Done
    }

    /// Writes a key and releases its lock, if `session` holds it.
    pub(super) fn release(
        &mut self,
        index: u64,
        (key, value, flags): KeyWrite<'_>,
        session: &str,
        effects: &mut Effects,
    ) -> Reply {
        let old = self.entries.get(key).filter(|old| old.session.as_deref() == Some(session));
        let Some(lock_index) = old.map(|old| old.lock_index) else { return Reply::Conflict };
        self.store(index, (key, value, flags), old.cloned(), (lock_index, None), effects);
        Reply::Done
    }

    pub(super) fn locked_by(&self, session: &str) -> impl Iterator<Item = &String> {
        self.held.get(session).into_iter().flat_map(Set::iter)
    }

    /// Releases or deletes all keys locked by an invalidated session, and returns them.
    pub(super) fn invalidate_locks(
        &mut self,
        index: u64,
        session: &str,
        behavior: Behavior,
        effects: &mut Effects,
    ) -> Vec<String> {
        let keys: Vec<String> = self.locked_by(session).cloned().collect();
        for key in &keys {
            match (behavior, self.entries.get(key).cloned()) {
                (Behavior::Release, Some(old)) => {
                    let lock = (old.lock_index, None);
                    self.store(index, (key, &old.value, old.flags), Some(old.clone()), lock, effects);
                }
                _ => drop(self.delete(index, key, None, effects)),
            }
        }
        keys
    }

    pub(super) fn delete(&mut self, index: u64, key: &str, cas: Option<u64>, effects: &mut Effects) -> Reply {
        let Some(old) = self.entries.get(key) else { return Reply::Done };
        if cas.is_some_and(|expected| expected != old.modified) {
            return Reply::Conflict;
        }
        self.remove_entry(key);
        self.tombstones.insert(key, index);
        effects.touch(Topic::Key(key.to_owned()));
        Reply::Done
    }

    pub(super) fn delete_tree(&mut self, index: u64, prefix: &str, effects: &mut Effects) -> Reply {
        let keys: Vec<SmolStr> = self.under(prefix).map(|(key, _)| key.clone()).collect();
        for key in keys {
            self.delete(index, &key, None, effects);
        }
        Reply::Done
    }

    pub(super) fn delete_user_tree(&mut self, index: u64, prefix: &str, effects: &mut Effects) {
        let keys = self.under(prefix).map(|(key, _)| key).filter(|key| !reserved::contains(key));
        let keys: Vec<SmolStr> = keys.cloned().collect();
        for key in keys {
            self.delete(index, &key, None, effects);
        }
    }

    /// Takes over an entry of another state with its indexes. That state's sessions do not exist here.
    pub(super) fn copy_unlocked(&mut self, key: &str, entry: &Entry) {
        self.remove_entry(key);
        self.tombstones.remove(key);
        self.bytes += (key.len() + entry.value.len()) as u64;
        let copy = Entry { value: entry.value.clone(), session: None, ..*entry };
        self.entries.insert(key.into(), Shared::new(copy));
    }

    /// `old` is the key's current entry.
    fn store(
        &mut self,
        index: u64,
        (key, value, flags): KeyWrite<'_>,
        old: Option<Shared<Entry>>,
        (lock_index, session): (u64, Option<String>),
        effects: &mut Effects,
    ) {
        let old = old.as_deref();
        // An identical write does not change the index or wake watchers.
        let is_same = |old: &Entry| old.flags == flags && old.value == value && old.session == session;
        if old.is_some_and(is_same) {
            return;
        }
        let created = old.map_or(index, |entry| entry.created);
        if let Some(old) = old {
            self.discount(key, old);
        }
        self.tombstones.remove(key);
        self.bytes += (key.len() + value.len()) as u64;
        if let Some(session) = &session {
            self.held.get_or_insert_with(session, Set::default).insert(key.to_owned());
        }
        let entry = Entry { value: value.to_vec(), flags, created, modified: index, lock_index, session };
        self.entries.insert(key.into(), Shared::new(entry));
        effects.touch(Topic::Key(key.to_owned()));
    }

    fn remove_entry(&mut self, key: &str) {
        if let Some(old) = self.entries.remove(key) {
            self.discount(key, &old);
        }
    }

    /// Takes an entry that is removed or replaced out of the size and of its session's locks.
    fn discount(&mut self, key: &str, old: &Entry) {
        self.bytes -= (key.len() + old.value.len()) as u64;
        let Some(session) = &old.session else { return };
        let is_last =
            self.held.get_mut(session).is_some_and(|keys| keys.remove(&key.to_owned()) && keys.is_empty());
        if is_last {
            self.held.remove(session);
        }
    }

    /// The locks according to the session index and according to the entries, for tests to compare.
    #[cfg(test)]
    pub(super) fn locks(&self) -> [BTreeMap<String, BTreeSet<String>>; 2] {
        let mut by_keys = BTreeMap::<String, BTreeSet<String>>::new();
        for (key, entry) in self.entries.iter() {
            if let Some(session) = &entry.session {
                by_keys.entry(session.clone()).or_default().insert(key.to_string());
            }
        }
        let held = self.held.iter().map(|(session, keys)| (session.clone(), keys.iter().cloned().collect()));
        [held.collect(), by_keys]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::machine::Command;

    #[test]
    fn short_and_long_keys_are_stored_as_strings() {
        let mut kv = Kv::new();
        for len in 1..200 {
            for value in [b"old", b"new"] {
                kv.put(2, ("é".repeat(len).as_str(), value.as_slice(), 0), None, &mut Effects::default());
            }
        }

        let stored = rmp_serde::to_vec_named(&kv.entries).unwrap();
        let strings: Map<Shared<Entry>> = rmp_serde::from_slice(&stored).unwrap();
        assert_eq!(strings.len(), 199);
        assert!(strings.values().all(|entry| entry.value == b"new"));
        assert_eq!(rmp_serde::to_vec_named(&strings).unwrap(), stored);
    }

    proptest! {
        #[test]
        fn key_names_equal_those_of_a_scan(
            keys in prop::collection::btree_set("[ab/\u{10FFFF}]{1,5}", 0..40),
            prefix in "[ab/]{0,2}",
            separator in "[a/]{0,2}",
        ) {
            let mut machine = Machine::new();
            for key in &keys {
                let put = Command::Put { key: key.clone(), value: Vec::new(), flags: 0, cas: None };
                machine.apply(machine.index() + 1, &put);
            }
            let cut = |rest: &str| match separator.is_empty() {
                true => format!("{prefix}{rest}"),
                false => format!("{prefix}{}", rest.split_inclusive(&separator).next().unwrap_or_default()),
            };
            let names: BTreeSet<_> = keys.iter().filter_map(|key| key.strip_prefix(&prefix)).map(cut).collect();
            prop_assert_eq!(machine.key_names(&prefix, &separator), Vec::from_iter(names));
        }
    }
}
