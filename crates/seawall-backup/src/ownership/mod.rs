//! Decides which data directory, and which user, may write to a repository.
//!
//! Three mistakes would make the wrong state the newest backup. The location's [`Claim`] catches two: starting on an
//! empty disk after a loss, and starting the directory that a restore has replaced. The third is starting an old clone,
//! which has the original's identity; its `position` catches that.

mod compat;
mod elapsed;
mod position;
mod term;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;
use seawall_net::host::Failpoints;
use seawall_store::claim::{self, Access, Claim, ClaimError, DataDir};
use seawall_store::installation::{Engine, Identity, Installation, Record, Relation};
use seawall_store::objects::Location;
use serde::{Deserialize, Serialize};

use crate::catalog::{Head, Series};
use crate::snapshot::Placement;
use crate::{Blocked, Error, Repository};
use elapsed::Elapsed;
use position::{Position, PositionFile};

pub(crate) use term::Term;

impl From<ClaimError> for Error {
    fn from(error: ClaimError) -> Error {
        match error {
            ClaimError::Held { .. } | ClaimError::Reserved { .. } => Blocked::Held.error(error.to_string()),
            ClaimError::Superseded(_) => Blocked::Superseded.error(error.to_string()),
            ClaimError::Foreign(_) => Blocked::Foreign.error(error.to_string()),
            ClaimError::Damaged { reason, .. } => Error::damaged(claim::KEY, reason),
            ClaimError::DataDir { path, source } => Error::File { operation: "use", path, source },
            ClaimError::Storage(error) => Error::Storage(error),
            ClaimError::Contended { .. } | ClaimError::Random(_) => Error::Refused(error.to_string()),
        }
    }
}

/// What the latest writer has stored with the claim.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Note {
    /// Identifies the location, also after it has moved to another URL.
    location: u64,
    /// See [`DataDir::id`].
    directory: String,
    /// See [`shared_store`].
    store: Option<Identity>,
    pub(crate) series: String,
    pub(crate) sequence: u64,
    renewals: u64,
    /// Present from the first snapshot until the series ends in good order.
    pub(crate) head: Option<Head>,
    elapsed: Elapsed,
}

impl Note {
    pub(crate) fn parse(json: &serde_json::Value) -> Result<Note, Error> {
        Note::deserialize(json).map_err(|error| Error::damaged(claim::KEY, error))
    }
}

/// A data directory that wants to write to a repository. Keep it between attempts: it times the current holder.
pub(crate) struct Writer {
    data: PathBuf,
    directory: String,
    identity: Identity,
    claim: Claim,
    pub(crate) failpoints: Failpoints,
}

/// The finding that a directory may begin a series.
pub(crate) struct Permit {
    access: Access,
    /// For a location without a claim, what its note would be.
    note: Note,
    is_legacy: bool,
}

impl Writer {
    pub(crate) fn new(repository: &Repository, data: &Path) -> Result<Writer, Error> {
        let directory = DataDir::of(data).map_err(Error::file("use", data))?.id().to_owned();
        let identity = Installation::open(data)?.identity()?;
        let claim = Claim::new(repository.objects.clone(), identity.clone(), data, repository.clock.clone())?;
        Ok(Writer { data: data.to_owned(), directory, identity, claim, failpoints: Failpoints::default() })
    }

    pub(crate) fn poll_interval(&self) -> Duration {
        self.claim.poll_interval()
    }

    /// Whether the directory has joined an installation in PostgreSQL. Makes no request.
    pub(crate) fn has_joined(&self) -> bool {
        shared_store(&self.data).is_some()
    }

    /// Refuses unless the directory may write. Changes nothing.
    pub(crate) fn check(&mut self, repository: &Repository) -> Result<Permit, Error> {
        repository.block_on(self.claim.read())?;
        let Some(note) = self.claim.note().map(Note::parse).transpose()? else {
            return self.check_unclaimed(repository);
        };

        // The position is read last, so that another process on this directory cannot make it seem behind.
        let archived = repository.last_checkpoint(&note.series)?;
        let position = Position::read(&self.data, &note)?;
        let is_behind = position.is_behind(&note, archived);
        let is_same_generation =
            self.claim.identity().is_some_and(|holder| self.identity.relation_to(holder) == Relation::Same);

        let access = if position.sequence == 0 && self.is_new_member(repository, &note)? {
            Access::Replace
        } else if is_same_generation && is_behind && !self.claim.is_take_over_requested() {
            return Err(Blocked::Stale.error(format!(
                "{data} is behind its backups in {}: another copy of it has written there since; get the newest state \
                 with `seawall restore`, or continue from this one with `seawall installation take-over --data {data}`",
                repository.location(),
                data = self.data.display()
            )));
        } else if !is_behind && note.directory == self.directory {
            Access::Resume
        } else {
            Access::Exclusive
        };
        self.claim.check(access)?;
        Ok(Permit { access, note, is_legacy: false })
    }

    /// Whether this directory has joined the cluster whose member wrote `note`. Waits while it has joined none.
    fn is_new_member(&self, repository: &Repository, note: &Note) -> Result<bool, Error> {
        let Some(store) = note.store.as_ref().filter(|_| !self.identity.is_restored()) else {
            return Ok(false);
        };
        match shared_store(&self.data) {
            Some(_) if self.failpoints.has("no-backup-handover") => Ok(false),
            Some(own) => Ok(matches!(own.relation_to(store), Relation::Same | Relation::Descendant)),
            None if self.claim.is_take_over_requested() => Ok(false),
            None => Err(Blocked::Held.error(format!(
                "{} holds the backups of a host of {store}; {} continues them once it has joined the same \
                 PostgreSQL, and otherwise needs its own backup.host",
                repository.location(),
                self.data.display()
            ))),
        }
    }

    fn check_unclaimed(&self, repository: &Repository) -> Result<Permit, Error> {
        let catalog = repository.catalog()?;
        let takes_over = self.claim.is_take_over_requested();
        let is_legacy = compat::check(repository, &catalog, &self.data, &self.identity, takes_over)?;

        let names = catalog.snapshots.iter().map(|snapshot| &snapshot.series).chain(catalog.series.keys());
        let note = Note {
            // Not random, so that failed attempts leave only one position file.
            location: elapsed::hash((&self.directory, repository.location().to_string())),
            sequence: names.map(|name| Series::sequence(name)).max().unwrap_or(0),
            elapsed: Elapsed::starting_at(catalog.elapsed_ms()),
            ..Note::default()
        };
        Ok(Permit { access: Access::Exclusive, note, is_legacy })
    }

    /// Takes the claim and the next sequence number. `None` if another process has got in first.
    pub(crate) fn begin(&mut self, repository: &Repository, permit: &Permit) -> Result<Option<Term>, Error> {
        let Some(position) = PositionFile::lock(&self.data, &permit.note)? else { return Ok(None) };
        let before = position.get();
        let sequence = if self.failpoints.has("backups-by-clock") {
            repository.clock.wall().0.cast_unsigned()
        } else {
            permit.note.sequence.max(before.sequence) + 1
        };
        // An attempt that timed out may still land, and must then be recognised as this directory's.
        let series = match before.requested.filter(|name| Series::sequence(name) == sequence) {
            Some(name) => name,
            None => Series::new_name(repository.clock.wall(), sequence)?,
        };
        let note = Note {
            location: permit.note.location,
            directory: self.directory.clone(),
            store: shared_store(&self.data),
            series,
            sequence,
            renewals: 0,
            head: None,
            elapsed: permit.note.elapsed.read_again(Duration::ZERO),
        };
        let began = repository.clock.now();

        position.change(|position| position.requested = Some(note.series.clone()))?;
        position.sync()?;
        if !repository.block_on(self.claim.acquire(permit.access, serde_json::json!(note)))? {
            return Ok(None);
        }
        position.change(|position| *position = Position::start_of(&note))?;
        compat::fence(repository, &self.identity)?;

        let claim = Mutex::new(self.claim.clone());
        Ok(Some(Term { data: self.data.clone(), claim, position, note, began }))
    }

    /// Finds the place of a single snapshot that is about to be captured. `None` if another attempt is needed.
    ///
    /// Beside an archiver it takes no sequence number of its own, which would hide the archiver's later checkpoints.
    pub(crate) fn reserve(&mut self, repository: &Repository) -> Result<Option<Slot>, Error> {
        let permit = self.check(repository)?;
        if permit.is_legacy && crate::disk::has_archiver(&self.data) {
            return Ok(Some(Slot { sequence: 0, placement: Placement::default(), term: None }));
        }
        if let Some(term) = self.begin(repository, &permit)? {
            let placement = Placement { elapsed_ms: term.note.elapsed.ms, follows: None };
            return Ok(Some(Slot { sequence: term.note.sequence, placement, term: Some(term) }));
        }
        // The claim may just have gone to another copy.
        let permit = self.check(repository)?;
        if permit.access != Access::Resume {
            return Ok(None);
        }

        let position = Position::read(&self.data, &permit.note)?;
        let elapsed_ms = permit.note.elapsed.read_again(Duration::ZERO).ms;
        let placement = Placement { elapsed_ms, follows: Some(position.checkpoint) };
        Ok(Some(Slot { sequence: position.sequence, placement, term: None }))
    }
}

/// The place of a single snapshot among the backups.
pub(crate) struct Slot {
    pub(crate) sequence: u64,
    pub(crate) placement: Placement,
    /// To be released once the snapshot is captured.
    pub(crate) term: Option<Term>,
}

/// The installation in PostgreSQL that `data` has joined, if it has no shards of its own. Such a directory is one
/// member of a cluster, and another member of the same one can continue its backups.
fn shared_store(data: &Path) -> Option<Identity> {
    let sets = Record::read(data).ok()??.sets;
    let is_shared = sets.values().all(|set| set.engine == Engine::Postgres);
    sets.values().next().filter(|_| is_shared).map(|set| set.identity.clone())
}

impl Repository {
    /// Refuses a data directory that may be behind these backups.
    pub fn require_current(&self, data: &Path) -> Result<(), Error> {
        Writer::new(self, data)?.check(self).map(drop)
    }

    /// Refuses root if the repository is another user's directory.
    pub(crate) fn check_user(&self) -> Result<(), Error> {
        match self.location() {
            Location::Directory(path) => check_user(path),
            _ => Ok(()),
        }
    }
}

/// Refuses root in another user's directory: the files that it created would be unreadable for that user.
pub fn check_user(directory: &Path) -> Result<(), Error> {
    match fs::metadata(directory).map(|metadata| metadata.uid()) {
        Ok(owner) if owner != 0 && rustix::process::geteuid().is_root() => Err(Error::Refused(format!(
            "{} belongs to user {owner}, who could not read files written by root; use `sudo -u '#{owner}' seawall …`",
            directory.display()
        ))),
        _ => Ok(()),
    }
}
