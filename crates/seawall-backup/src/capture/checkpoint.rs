//! Finds a state that all files of the directory had at the same instant, without stopping any writer.
//!
//! Every database's last commit and every log's length are read twice. If the two passes agree, all those values held
//! at once between the passes. A pass takes a few microseconds per file and a commit takes a sync, so they nearly always
//! agree. In the same way, two listings around the passes show that no file was created, replaced or removed.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use seawall_policy::{Clock, Wall};
use seawall_store::archive::{Follower, Position, ReadError, descriptors, is_in_wal_mode};

use super::CaptureError;
use super::background::{Background, Databases};
use super::deferred::Deferred;
use super::listing::{self, Lister, Listing, Stamp};
use super::outgoing::Outgoing;
use super::plain::{self, Plain};
use crate::sink::Sink;

/// At least 10 s in all, which lets SQLite recover a large WAL after a crash.
const ATTEMPTS_MAX: u32 = 2_000;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(5);
/// Pairs of passes per attempt.
const PASSES_MAX: u32 = 100;

pub(super) struct Checkpoint {
    pub(super) time: Wall,
    /// What turns the previous checkpoint into this one.
    pub(super) changes: Vec<Update>,
    /// What turns an empty directory into this one, if that was asked for.
    pub(super) all: Vec<Update>,
}

/// What a sink receives for one path.
pub(super) enum Update {
    Remove(String),
    /// A file, from an offset on.
    Plain(String, Plain, u64),
    Pages(String, Arc<Outgoing>),
}

impl Update {
    pub(super) fn file_len(&self) -> u64 {
        match self {
            Update::Remove(_) => 0,
            Update::Plain(_, plain, _) => plain.len,
            Update::Pages(_, pages) => pages.file_len,
        }
    }

    pub(super) fn send(self, sink: &mut dyn Sink, buffer: &mut Vec<u8>) -> Result<(), CaptureError> {
        match self {
            Update::Remove(name) => sink.remove(&name).map_err(CaptureError::Sink),
            Update::Plain(name, plain, from) => plain.send(&name, from, sink, buffer),
            Update::Pages(name, pages) => pages.send(&name, sink, buffer),
        }
    }
}

/// Takes checkpoints, and remembers the last one.
pub(super) struct Checkpoints {
    data: PathBuf,
    lister: Lister,
    listing: Listing,
    /// The append-only files. Holding them open keeps their inode numbers from being reused.
    logs: BTreeMap<String, Plain>,
    pub(super) deferred: Deferred,
}

impl Checkpoints {
    pub(super) fn new(data: &Path) -> Checkpoints {
        Checkpoints {
            data: data.to_owned(),
            lister: Lister::default(),
            listing: Listing::new(),
            logs: BTreeMap::new(),
            deferred: Deferred::default(),
        }
    }

    pub(super) fn take(
        &mut self,
        background: &Background,
        clock: &dyn Clock,
        wants_all: bool,
    ) -> Result<Checkpoint, CaptureError> {
        if background.has_failed() {
            return Err(CaptureError::Failed);
        }
        descriptors::close_deleted();
        let mut path = self.data.clone();
        for _ in 0..ATTEMPTS_MAX {
            path = match self.attempt(background, clock, wants_all) {
                Err(
                    CaptureError::Unstable { path } | CaptureError::Read { path, source: ReadError::Busy },
                ) => path,
                Err(CaptureError::Read { path, source: ReadError::Io(error) })
                    if error.kind() == ErrorKind::NotFound && self.data.exists() =>
                {
                    path
                }
                result => return result,
            };
            std::thread::sleep(ATTEMPT_PAUSE);
        }
        Err(CaptureError::Unstable { path })
    }

    fn attempt(
        &mut self,
        background: &Background,
        clock: &dyn Clock,
        wants_all: bool,
    ) -> Result<Checkpoint, CaptureError> {
        let mut databases = background.databases();
        // If one checkpoint is sent right after another, this is the only moment at which a WAL can be reset.
        for name in databases.followers.keys().cloned().collect::<Vec<_>>() {
            databases.maintain(&name);
        }
        let listing = self.lister.list(&self.data)?;
        self.follow(&listing, background, &mut databases)?;
        let followers = &mut databases.followers;
        let plains = self.open_plain_files(&listing, followers, wants_all)?;
        let mut has_changes = wants_all
            || listing.keys().ne(self.listing.keys())
            || plains.iter().any(|(name, plain)| !self.can_wait(name, &listing[name], plain));
        for (name, (_, follower)) in &*followers {
            has_changes |= self.at(name, follower.has_changes())?;
        }
        if !has_changes {
            return Ok(Checkpoint { time: clock.wall(), changes: Vec::new(), all: Vec::new() });
        }

        let pins = followers.iter().map(|(name, (_, follower))| self.at(name, follower.pin()));
        let pins = pins.collect::<Result<Vec<_>, _>>()?;
        let mut logs = self.logs.clone();
        logs.retain(|name, _| listing.contains_key(name));
        let (opened_logs, plains): (BTreeMap<_, _>, _) =
            plains.into_iter().partition(|(name, _)| listing::is_append_only(name));
        logs.extend(opened_logs);
        let positions = self.collect(followers, &mut logs)?;
        let time = clock.wall();
        self.check_unchanged(&listing, &plains)?;
        let mut contents = Vec::new();
        for (((name, (_, follower)), pin), position) in followers.iter_mut().zip(pins).zip(positions) {
            contents.push((self.at(name, follower.read_at(&pin, &position))?, pin));
        }

        // Nothing fails from here on.
        let removed = self.listing.keys().filter(|name| !listing.contains_key(*name));
        let (mut changes, mut all) = (removed.cloned().map(Update::Remove).collect::<Vec<_>>(), Vec::new());
        // Databases come first, so that their pins are released early.
        for ((name, (_, follower)), (pages, pin)) in followers.iter_mut().zip(contents) {
            let update = |pages| Update::Pages(name.clone(), background.watch(name, pages));
            changes.extend(follower.take_changes(&pin, &pages).map(update));
            all.extend(wants_all.then(|| update(pages)));
        }
        for (name, plain) in plains.iter().chain(&logs) {
            let update = |from| Update::Plain(name.clone(), plain.clone(), from);
            changes.extend(self.unsent_from(name, &listing[name], plain.len).map(update));
            all.extend(wants_all.then(|| update(0)));
        }
        (self.listing, self.logs) = (listing, logs);
        self.deferred.on_checkpoint();
        Ok(Checkpoint { time, changes, all })
    }

    fn can_wait(&mut self, name: &str, stamp: &Stamp, plain: &Plain) -> bool {
        let is_same_file = self.listing.get(name).is_some_and(|before| before.is_same_file(stamp));
        is_same_file && self.logs.get(name).is_some_and(|sent| self.deferred.covers(name, plain, sent.len))
    }

    /// Makes the followers match the databases in `listing`.
    fn follow(
        &self,
        listing: &Listing,
        background: &Background,
        databases: &mut Databases,
    ) -> Result<(), CaptureError> {
        databases
            .followers
            .retain(|name, (stamp, _)| listing.get(name).is_some_and(|now| now.is_same_file(stamp)));
        for (name, stamp) in listing {
            if !databases.followers.contains_key(name) && self.is_live_database(name)? {
                let follower = self.at(name, Follower::open(&self.data.join(name), stamp.id))?;
                databases.followers.insert(name.clone(), (*stamp, follower));
                background.wake();
                databases.maintain(name);
            }
        }
        Ok(())
    }

    fn is_live_database(&self, name: &str) -> Result<bool, CaptureError> {
        if !listing::is_database(name) {
            return Ok(false);
        }
        self.at(name, descriptors::keep(&self.data.join(name)).and_then(|file| is_in_wal_mode(&file)))
    }

    /// Opens the files without a follower: all, or those that changed.
    fn open_plain_files(
        &self,
        listing: &Listing,
        followers: &Followers,
        wants_all: bool,
    ) -> Result<BTreeMap<String, Plain>, CaptureError> {
        let (mut plains, mut budget) = (BTreeMap::new(), plain::MEMORY_BUDGET);
        for (name, stamp) in listing {
            if !followers.contains_key(name) && (wants_all || self.listing.get(name) != Some(stamp)) {
                plains
                    .insert(name.clone(), self.at(name, Plain::open(&self.data, name, stamp, &mut budget))?);
            }
        }
        Ok(plains)
    }

    /// Returns the databases' positions and sets the logs' lengths, all as of one instant.
    fn collect(
        &self,
        followers: &Followers,
        logs: &mut BTreeMap<String, Plain>,
    ) -> Result<Vec<Position>, CaptureError> {
        for _ in 0..PASSES_MAX {
            let positions = followers.iter().map(|(name, (_, follower))| self.at(name, follower.position()));
            let positions = positions.collect::<Result<Vec<_>, _>>()?;
            for log in logs.values_mut() {
                log.len = log.current_len()?;
            }
            let mut is_stable = true;
            for ((name, (_, follower)), position) in followers.iter().zip(&positions) {
                is_stable = is_stable && self.at(name, follower.is_at(position))?;
            }
            for log in logs.values() {
                is_stable = is_stable && log.current_len()? == log.len;
            }
            if is_stable {
                return Ok(positions);
            }
        }
        Err(CaptureError::Unstable { path: self.data.clone() })
    }

    /// Fails if a file was created, replaced or removed since `listing`, or one of `plains` became a live database.
    fn check_unchanged(
        &mut self,
        listing: &Listing,
        plains: &BTreeMap<String, Plain>,
    ) -> Result<(), CaptureError> {
        let now = self.lister.list(&self.data)?;
        let mut changed = listing::first_difference(listing, &now);
        for name in plains.keys() {
            changed = changed.or(self.is_live_database(name)?.then_some(name));
        }
        changed.map_or(Ok(()), |name| Err(CaptureError::Unstable { path: self.data.join(name) }))
    }

    /// The offset from which a plain file differs from the previous checkpoint.
    fn unsent_from(&self, name: &str, stamp: &Stamp, len: u64) -> Option<u64> {
        match (self.listing.get(name), self.logs.get(name)) {
            (Some(before), Some(log)) if before.is_same_file(stamp) && log.len <= len => {
                (log.len < len).then_some(log.len)
            }
            (Some(before), None) if before == stamp => None,
            _ => Some(0),
        }
    }

    /// Adds a file's path to an error.
    fn at<T>(&self, name: &str, result: Result<T, impl Into<ReadError>>) -> Result<T, CaptureError> {
        result.map_err(|error| CaptureError::read(&self.data.join(name))(error))
    }
}

type Followers = BTreeMap<String, (Stamp, Follower)>;
