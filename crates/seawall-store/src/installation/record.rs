//! The file in which a data directory records its identity and what it has stored.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;

use seawall_net::file::{Durability, Replacement};
use serde::{Deserialize, Serialize};

use super::{GenerationId, Identity, InstallationError, Relation};
use crate::layout::Layout;
use crate::sql::schema::check_version;

const FILE: &str = "installation.json";
const TEMPORARY_FILE: &str = "installation.tmp";
const LOCK_FILE: &str = "installation.lock";
/// Changes when an older build could misread the file.
const FORMAT: u32 = 1;
/// Replaced generations that are remembered for each set.
const REPLACED_MAX: usize = 16;

/// What a data directory knows of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    format: u32,
    /// The directory's own lineage.
    pub identity: Identity,
    /// The shard sets that its processes have opened for writing.
    pub sets: BTreeMap<String, SetRecord>,
    pub database_access: DatabaseAccess,
    /// The graph that its feed uses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub graph: Option<Pin>,
}

/// A shard set as it was last opened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetRecord {
    pub engine: Engine,
    /// The count at creation. The shards themselves record what splits have added.
    pub shards: u32,
    /// The count in PostgreSQL after splits, which may have put shards on a server that a backup does not see.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub split_into: Option<u32>,
    pub identity: Identity,
    /// The generations that the directory used before. Two restores of one backup have no order of their own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    replaced: Vec<GenerationId>,
}

/// Where a set's rows are. During a move it is PostgreSQL once any shard is there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    Sqlite,
    Postgres,
}

/// Whether a directory may use PostgreSQL, which a restored one may share with its original.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DatabaseAccess {
    Granted,
    /// It has not used a database since its restore.
    Unchecked {
        restored_at_ms: i64,
    },
    /// It has seen other processes there. This lasts, or it would get in while they restart.
    Refused,
}

/// A store that is reached through other processes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pin {
    pub identity: Identity,
    /// The generation of the store that refers to it. A restored copy does not inherit the right to use it.
    pub used_by: GenerationId,
}

impl SetRecord {
    /// Whether `found` is this store, or a restore of it that the directory has not left before.
    pub(super) fn accepts(&self, found: &Identity) -> bool {
        match found.relation_to(&self.identity) {
            Relation::Same => true,
            Relation::Descendant | Relation::Diverged => !self.replaced.contains(&found.generation().id),
            Relation::Ancestor | Relation::Foreign => false,
        }
    }
}

impl Record {
    pub(super) fn new(identity: Identity) -> Record {
        let database_access = DatabaseAccess::Granted;
        Record { format: FORMAT, identity, sets: BTreeMap::new(), database_access, graph: None }
    }

    /// The record of the directory `data`, if it has one. Blocks.
    pub fn read(data: &Path) -> Result<Option<Record>, InstallationError> {
        #[derive(Deserialize)]
        struct Header {
            format: u32,
        }

        let path = data.join(FILE);
        let text = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            text => text.map_err(InstallationError::file(&path))?,
        };

        let place = path.display().to_string();
        let damaged = |source| InstallationError::Damaged { place: place.clone(), source };
        let header: Header = serde_json::from_slice(&text).map_err(damaged)?;
        check_version(&place, "format", header.format.into(), FORMAT)?;
        serde_json::from_slice(&text).map(Some).map_err(damaged)
    }

    pub(super) fn read_existing(data: &Path) -> Result<Record, InstallationError> {
        Record::read(data)?
            .ok_or_else(|| InstallationError::file(&data.join(FILE))(ErrorKind::NotFound.into()))
    }

    pub(super) fn insert(&mut self, set: &str, engine: Engine, layout: &Layout, identity: &Identity) {
        let mut replaced = Vec::new();
        if let Some(previous) = self.sets.remove(set) {
            replaced = previous.replaced;
            if previous.identity.relation_to(identity) != Relation::Same {
                replaced.insert(0, previous.identity.generation().id);
                replaced.truncate(REPLACED_MAX);
            }
        }

        let shards = layout.created;
        let current = layout.entries.len() as u32;
        let split_into = (engine == Engine::Postgres && current != shards).then_some(current);
        self.sets.insert(
            set.to_owned(),
            SetRecord { engine, shards, split_into, identity: identity.clone(), replaced },
        );
    }
}

/// The exclusive right to replace a directory's record.
pub(super) struct RecordLock<'a> {
    data: &'a Path,
    _file: File,
}

impl RecordLock<'_> {
    pub(super) fn acquire(data: &Path) -> Result<RecordLock<'_>, InstallationError> {
        let path = data.join(LOCK_FILE);
        let opened = match File::options().write(true).create_new(true).mode(0o600).open(&path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => File::options().write(true).open(&path),
            Err(error) => Err(error),
            Ok(file) => give_to_owner(&file, data).map(|()| file),
        };
        let locked = opened.and_then(|file| file.lock().map(|()| file));
        Ok(RecordLock { data, _file: locked.map_err(InstallationError::file(&path))? })
    }

    pub(super) fn write(&self, record: &Record) -> Result<(), InstallationError> {
        let path = self.data.join(FILE);
        let replace = || {
            let new = Replacement::private(self.data.join(TEMPORARY_FILE))?;
            give_to_owner(new.file(), self.data)?;
            new.file().write_all(&serde_json::to_vec_pretty(record)?)?;
            new.commit(&path, Durability::Durable)
        };
        replace().map_err(InstallationError::file(&path))
    }
}

/// A command may run as root, and the directory's owner must be able to use the file.
fn give_to_owner(file: &File, data: &Path) -> io::Result<()> {
    // Only root may, and only root needs to.
    drop(fchown(file, Some(fs::metadata(data)?.uid()), None));
    Ok(())
}
