//! Installation identity: tells a restored copy from its original, and lost data from a first start.
//!
//! A data directory has an [`Identity`] in its [`Record`], and so has each shard (`stamp`). A restore starts a new
//! generation in what it restores. SQLite shards therefore have their directory's identity. PostgreSQL is restored on
//! its own, so it has a lineage of its own, which every host adopts for the sets that it opens there.
//!
//! `opening` compares record and shards before anything is created, and `access` keeps a restored directory out of a
//! database that is in use. Data of older releases has no identity, and gets one when it is first opened.

mod access;
mod error;
mod identity;
mod opening;
mod record;
mod recording;
pub(crate) mod stamp;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use seawall_net::clock::SystemClock;
use seawall_policy::Clock;

use crate::claim::Probation;
use crate::files::{create_dir_durably, sync_dir};
use crate::layout::{Found, ShardId, Storage, Survey};
pub use error::InstallationError;
pub use identity::{
    Generation, GenerationId, Identity, InstallationId, InvalidId, META_KEY, Refusal, Relation,
};
pub(crate) use opening::Opening;
use record::RecordLock;
pub use record::{DatabaseAccess, Engine, Pin, Record, SetRecord};
use recording::Unrecorded;
pub use stamp::restored_shard_sql;

/// Where 0.2.0 keeps the id that its backups carry.
const RELEASED_ID_FILE: &str = "backup/installation";
/// Where [`Installation::forget`] puts files.
const FORGOTTEN_DIR: &str = "forgotten";

/// A data directory's part in an installation. Several processes may use it at once. All methods block.
#[derive(Clone)]
pub struct Installation {
    data: PathBuf,
    clock: Arc<dyn Clock>,
    is_isolated: bool,
    unrecorded: Unrecorded,
}

impl Installation {
    /// Opens the directory `data`, and gives it an identity if it has none.
    pub fn open(data: &Path) -> Result<Installation, InstallationError> {
        Installation::open_with(data, None, Arc::new(SystemClock::new()))
    }

    /// Like [`Installation::open`]. `new_id` is for a directory whose contents name no installation.
    pub fn open_with(
        data: &Path,
        new_id: Option<InstallationId>,
        clock: Arc<dyn Clock>,
    ) -> Result<Installation, InstallationError> {
        let installation = Installation {
            data: data.to_owned(),
            clock,
            is_isolated: false,
            unrecorded: Unrecorded::default(),
        };
        if Record::read(data)?.is_none() {
            create_dir_durably(data).map_err(InstallationError::file(data))?;
            let lock = RecordLock::acquire(data)?;
            if Record::read(data)?.is_none() {
                lock.write(&Record::new(installation.initial_identity(new_id)?))?;
            }
        }
        Ok(installation)
    }

    /// Opens the directory `data` if it has an identity.
    pub fn find(data: &Path, clock: &Arc<dyn Clock>) -> Result<Option<Installation>, InstallationError> {
        Record::read(data)?.map(|_| Installation::open_with(data, None, clock.clone())).transpose()
    }

    /// With `true`, every database is refused without a connection to it.
    #[must_use]
    pub fn isolated(self, is_isolated: bool) -> Installation {
        Installation { is_isolated, ..self }
    }

    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.data
    }

    pub fn record(&self) -> Result<Record, InstallationError> {
        Record::read_existing(&self.data)
    }

    /// The directory's own lineage.
    pub fn identity(&self) -> Result<Identity, InstallationError> {
        Ok(self.record()?.identity)
    }

    /// Makes a restored directory a new generation, which left its parent at `position`. No process may be using it.
    pub fn start_generation(&self, position: &str) -> Result<Identity, InstallationError> {
        let identity = self.identity()?.branch(position).map_err(InstallationError::Random)?;
        let restored_at_ms = self.clock.wall().0;
        self.update(|record| {
            record.identity = identity.clone();
            record.database_access = DatabaseAccess::Unchecked { restored_at_ms };
        })?;

        let recorded = self.record()?.sets;
        for set in self.sets_with_files()? {
            // Beside a database, files without an identity are left from before `store.url` was set.
            let has_only_files = !recorded.contains_key(&set) && !self.cached_shard_map(&set).exists();
            if has_only_files
                || self.survey(&set)?.found.iter().any(|shard| shard.meta.0.contains_key(META_KEY))
            {
                self.adopt_files(&set)?;
            }
        }
        Ok(identity)
    }

    /// Gives the files of `set` the directory's identity, and records them. No process may be using them.
    pub fn adopt_files(&self, set: &str) -> Result<(), InstallationError> {
        let identity = self.identity()?;
        let survey = self.survey(set)?;
        let sql = stamp::write_sql(&identity);
        for shard in survey.found.iter().filter(|shard| !shard.tables.is_empty() && !shard.has_moved()) {
            shard.location.control(&self.clock, |file| file.run(&sql))?;
        }

        let Some(layout) = survey.layout_or_original() else { return Ok(()) };
        let is_complete = layout.entries.iter().all(|entry| !survey.all(entry.id).is_empty());
        if is_complete && !survey.found.iter().any(Found::has_moved) {
            self.update(|record| record.insert(set, Engine::Sqlite, &layout, &identity))?;
        }
        Ok(())
    }

    /// Lets a restored directory use its database and its registry although its original may too.
    pub fn rejoin(&self) -> Result<(), InstallationError> {
        self.update(|record| record.database_access = DatabaseAccess::Granted)?;
        Probation::end(&self.data).map_err(InstallationError::file(&self.data))
    }

    /// Records the graph that the directory's feed uses.
    pub fn pin_graph(&self, pin: &Pin) -> Result<(), InstallationError> {
        self.update(|record| record.graph = Some(pin.clone()))
    }

    /// Lets `set` start on whichever store is configured, also an empty one. Moves its files aside, and returns their
    /// new paths. No process may be using them.
    pub fn forget(&self, set: &str) -> Result<Vec<PathBuf>, InstallationError> {
        let mut files = Vec::from_iter(Some(self.cached_shard_map(set)).filter(|path| path.exists()));
        let names = self.file_names()?;
        files.extend(names.iter().filter(|name| set_of(name) == Some(set)).map(|name| self.data.join(name)));
        let moved = self.move_aside(set, &files).map_err(InstallationError::file(&self.data))?;

        // Last, so that an interruption ends in a refusal.
        self.update(|record| drop(record.sets.remove(set)))?;
        Ok(moved)
    }

    /// Records that a move has taken `set` to `engine`.
    pub(crate) fn record_engine(&self, set: &str, engine: Engine) -> Result<(), InstallationError> {
        self.update(|record| {
            if let Some(known) = record.sets.get_mut(set) {
                known.engine = engine;
            }
        })
    }

    /// Writes nothing unless the record changes, so that a start needs no free space.
    fn update(&self, change: impl Fn(&mut Record)) -> Result<(), InstallationError> {
        let current = self.record()?;
        let mut changed = current.clone();
        change(&mut changed);
        if changed == current {
            return Ok(());
        }

        let lock = RecordLock::acquire(&self.data)?;
        let mut record = self.record()?;
        change(&mut record);
        lock.write(&record)
    }

    fn initial_identity(&self, new_id: Option<InstallationId>) -> Result<Identity, InstallationError> {
        for set in self.sets_with_files()? {
            // A set that cannot be read is reported by the system that opens it.
            let shards = self.survey(&set).map(|survey| survey.found).unwrap_or_default();
            if let Some(identity) = shards.iter().find_map(|shard| stamp::read_if_valid(&shard.meta)) {
                return Ok(identity);
            }
        }

        let path = self.data.join(RELEASED_ID_FILE);
        let released = match fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            text => text.map_err(InstallationError::file(&path))?.trim().parse().ok(),
        };
        let id = released.or(new_id).map_or_else(InstallationId::random, Ok);
        id.map(Identity::first).map_err(InstallationError::Random)
    }

    fn move_aside(&self, set: &str, files: &[PathBuf]) -> io::Result<Vec<PathBuf>> {
        if files.is_empty() {
            return Ok(Vec::new());
        }
        let target = self.data.join(FORGOTTEN_DIR).join(format!("{set}-{}", GenerationId::random()?));
        create_dir_durably(&target)?;

        let mut moved = Vec::new();
        for file in files {
            let path = target.join(file.file_name().unwrap_or_default());
            fs::rename(file, &path)?;
            moved.push(path);
        }
        sync_dir(&target).map(|()| moved)
    }

    /// Exists once a set was opened through `store.url`, which is all that older releases record of the engine.
    fn cached_shard_map(&self, set: &str) -> PathBuf {
        self.data.join(format!("discovery/shards-{set}.json"))
    }

    fn survey(&self, set: &str) -> Result<Survey, InstallationError> {
        Ok(Survey::take(&Storage::Directory(&self.data), set, &self.clock)?)
    }

    fn sets_with_files(&self) -> Result<BTreeSet<String>, InstallationError> {
        Ok(self.file_names()?.iter().filter_map(|name| set_of(name)).map(str::to_owned).collect())
    }

    fn file_names(&self) -> Result<Vec<String>, InstallationError> {
        let entries = fs::read_dir(&self.data).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = entries.map_err(InstallationError::file(&self.data))?;
        Ok(entries.iter().filter_map(|entry| entry.file_name().into_string().ok()).collect())
    }
}

/// The set of a shard's file, such as `links-0.db` or `links-1-g1.db-wal`.
fn set_of(file_name: &str) -> Option<&str> {
    let stem = [".db", ".db-wal", ".db-shm"].iter().find_map(|suffix| file_name.strip_suffix(suffix))?;
    let (set, _) = stem.split_once('-')?;
    ShardId::parse(stem, set, '-').map(|_| set)
}
