//! Remembers what the import wrote, which tells a copy from what a client wrote to the registry.
//!
//! Before a write, the ledger durably lists both the old and the new contents as the import's own, so a crash or a
//! lost response leaves nothing unaccounted for. The file is a journal of JSON lines, compacted after each pass.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use seawall_net::file::{Durability, Replacement, create_dir_durably};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::consul::Identity;
use super::report::{Kind, Outcome};
use crate::exit::Failure;

const FILE: &str = "copies.jsonl";

/// A hash of an item's contents.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct Fingerprint(u64);

impl Fingerprint {
    pub(super) fn of(bytes: &[u8]) -> Fingerprint {
        let hash = Sha256::digest(bytes);
        Fingerprint(hash.iter().take(8).fold(0, |bits: u64, byte| (bits << 8) | u64::from(*byte)))
    }

    pub(super) fn of_json(mut value: Value) -> Fingerprint {
        value.sort_all_objects();
        Fingerprint::of(value.to_string().as_bytes())
    }
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Item {
    /// What the registry may hold unless a client has changed it, newest last. `None` stands for no item.
    versions: Vec<Option<Fingerprint>>,
    /// The registry had the same contents as Consul without a write by the import.
    was_present: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    Source(Identity),
    Item(Kind, String, Option<Item>),
}

/// The default remembers nothing, for an import without a state directory.
#[derive(Default)]
pub(super) struct Ledger {
    /// The journal, and the lock on its directory.
    storage: Option<(PathBuf, File)>,
    source: Identity,
    items: BTreeMap<Kind, BTreeMap<String, Item>>,
    unsaved: Vec<Line>,
    has_changed: bool,
    /// An append has failed, so the file may end in part of a line.
    is_torn: bool,
}

impl Ledger {
    pub(super) fn open(directory: &Path) -> Result<Ledger, Failure> {
        let lock = std::path::absolute(directory)
            .and_then(|directory| create_dir_durably(&directory))
            .and_then(|()| File::open(directory))
            .map_err(|error| Failure::cannot_write(directory, error))?;
        lock.try_lock().map_err(|error| {
            Failure::Failed(format!("cannot lock {}: {error}; stop the other import", directory.display()))
        })?;

        let path = directory.join(FILE);
        let journal = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|error| Failure::cannot_read(&path, error))?,
        };

        let mut ledger = Ledger::default();
        // No write followed a line that was cut short.
        for line in journal.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n")) {
            let line: Line = serde_json::from_slice(line).map_err(|error| {
                Failure::cannot_read(&path, format!("{error}; restore it, or use a new --state directory"))
            })?;
            ledger.apply(&line);
        }

        ledger.storage = Some((path, lock));
        ledger.has_changed = true;
        ledger.compact()?;
        Ok(ledger)
    }

    pub(super) fn is_kept(&self) -> bool {
        self.storage.is_some()
    }

    pub(super) fn source(&self) -> &Identity {
        &self.source
    }

    pub(super) fn set_source(&mut self, source: Identity) {
        if source != self.source {
            self.push(Line::Source(source));
        }
    }

    pub(super) fn names(&self, kind: Kind) -> impl Iterator<Item = &String> {
        self.items.get(&kind).into_iter().flat_map(BTreeMap::keys)
    }

    pub(super) fn has(&self, kind: Kind, name: &str) -> bool {
        self.get(kind, name).is_some()
    }

    /// Whether the import wrote these contents.
    pub(super) fn is_copy(&self, kind: Kind, name: &str, contents: Fingerprint) -> bool {
        self.get(kind, name).is_some_and(|item| !item.was_present && item.versions.contains(&Some(contents)))
    }

    /// Decides whether Consul's `new` replaces the registry's `old`. Call [`Ledger::save`] before the write.
    pub(super) fn decide(
        &mut self,
        kind: Kind,
        name: &str,
        old: Option<Fingerprint>,
        new: Fingerprint,
        may_overwrite: bool,
    ) -> Outcome {
        if old == Some(new) {
            // The other kinds have Consul's random id or the import's mark, so an equal item is a copy.
            let has_chosen_name = matches!(kind, Kind::Key | Kind::AuthMethod);
            let was_present = has_chosen_name && !may_overwrite && !self.is_copy(kind, name, new);
            self.set(kind, name, Some(Item { versions: vec![old], was_present }));
            return Outcome::Unchanged;
        }

        let is_expected = self.get(kind, name).map_or(old.is_none(), |item| item.versions.contains(&old));
        if is_expected || may_overwrite {
            self.intend(kind, name, old, Some(new));
            return if old.is_some() { Outcome::Replaced } else { Outcome::Created };
        }

        if old.is_some() {
            return Outcome::differs();
        }
        Outcome::NotCopied("it was deleted in the registry; --overwrite copies it again".to_owned())
    }

    /// Announces a write or a deletion.
    pub(super) fn intend(
        &mut self,
        kind: Kind,
        name: &str,
        old: Option<Fingerprint>,
        new: Option<Fingerprint>,
    ) {
        self.set(kind, name, Some(Item { versions: vec![old, new], was_present: false }));
    }

    /// The announced write has succeeded.
    pub(super) fn confirm(&mut self, kind: Kind, name: &str) {
        if let Some(new) = self.get(kind, name).and_then(|item| item.versions.last().copied()) {
            self.set(kind, name, Some(Item { versions: vec![new], was_present: false }));
        }
    }

    /// Notes that an item comes from Consul, whatever its contents.
    pub(super) fn track(&mut self, kind: Kind, name: &str) {
        if !self.has(kind, name) {
            self.set(kind, name, Some(Item::default()));
        }
    }

    pub(super) fn forget(&mut self, kind: Kind, name: &str) {
        self.set(kind, name, None);
    }

    /// Makes all changes durable.
    pub(super) fn save(&mut self) -> Result<(), Failure> {
        if self.is_torn {
            return self.compact();
        }
        let Some((path, _)) = self.storage.as_ref().filter(|_| !self.unsaved.is_empty()) else {
            return Ok(());
        };

        let appended = append(path, &std::mem::take(&mut self.unsaved));
        self.is_torn = appended.is_err();
        appended.map_err(|error| Failure::cannot_write(path, error))
    }

    /// Like [`Ledger::save`], but leaves one line per item.
    pub(super) fn compact(&mut self) -> Result<(), Failure> {
        let Some((path, _)) = self.storage.as_ref().filter(|_| self.has_changed) else { return Ok(()) };

        let mut lines = vec![Line::Source(self.source.clone())];
        for (kind, items) in &self.items {
            lines
                .extend(items.iter().map(|(name, item)| Line::Item(*kind, name.clone(), Some(item.clone()))));
        }

        let replaced = replace(path, &lines);
        self.unsaved.clear();
        self.has_changed = replaced.is_err();
        self.is_torn = replaced.is_err();
        replaced.map_err(|error| Failure::cannot_write(path, error))
    }

    fn get(&self, kind: Kind, name: &str) -> Option<&Item> {
        self.items.get(&kind)?.get(name)
    }

    fn set(&mut self, kind: Kind, name: &str, item: Option<Item>) {
        if self.is_kept() && self.get(kind, name) != item.as_ref() {
            self.push(Line::Item(kind, name.to_owned(), item));
        }
    }

    fn push(&mut self, line: Line) {
        self.apply(&line);
        self.unsaved.push(line);
        self.has_changed = true;
    }

    fn apply(&mut self, line: &Line) {
        match line {
            Line::Source(source) => self.source = source.clone(),
            Line::Item(kind, name, Some(item)) => {
                self.items.entry(*kind).or_default().insert(name.clone(), item.clone());
            }
            Line::Item(kind, name, None) => {
                self.items.entry(*kind).or_default().remove(name);
            }
        }
    }
}

fn append(path: &Path, lines: &[Line]) -> io::Result<()> {
    let mut file = File::options().append(true).open(path)?;
    file.write_all(&encode(lines)?)?;
    file.sync_data()
}

fn replace(path: &Path, lines: &[Line]) -> io::Result<()> {
    let new = Replacement::private(path.with_extension("tmp"))?;
    new.file().write_all(&encode(lines)?)?;
    new.commit(path, Durability::Durable)
}

fn encode(lines: &[Line]) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for line in lines {
        serde_json::to_writer(&mut bytes, line)?;
        bytes.push(b'\n');
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_outcomes_of_an_interrupted_write_are_copies() {
        let directory = tempfile::tempdir().unwrap();
        let [old, new, other] = [1, 2, 3].map(Fingerprint);
        let mut ledger = Ledger::open(directory.path()).unwrap();
        ledger.intend(Kind::Key, "a", Some(old), Some(new));
        ledger.save().unwrap();

        let journal = fs::read_to_string(directory.path().join(FILE)).unwrap();
        let reopen = |tail: &str| {
            let directory = tempfile::tempdir().unwrap();
            fs::write(directory.path().join(FILE), format!("{journal}{tail}")).unwrap();
            Ledger::open(directory.path())
        };
        assert!(reopen("damaged\n").is_err());

        let mut ledger = reopen("{\"item\":[").unwrap();
        let copies = |ledger: &Ledger| [old, new, other].map(|found| ledger.is_copy(Kind::Key, "a", found));
        assert_eq!(copies(&ledger), [true, true, false]);
        ledger.confirm(Kind::Key, "a");
        assert_eq!(copies(&ledger), [false, true, false]);
    }
}
