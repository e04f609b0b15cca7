//! Errors from opening a shard set, worded for the operator.

use std::io;
use std::path::PathBuf;

use crate::installation::InstallationError;
use crate::limits;
use crate::sql::postgres::ServerError;
use crate::sql::sqlite;

/// Why a shard set could not be opened. Each message gives the problem and the fix in one line.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The data directory cannot be created or used.
    #[error("cannot use the data directory {}; choose a writable one with --data", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The file cannot be created or written.
    #[error("cannot write {}; check its owner and permissions, or choose a writable directory with --data", path.display())]
    Unwritable {
        /// The file.
        path: PathBuf,
        /// The SQLite error.
        #[source]
        source: rusqlite::Error,
    },
    /// The shard count is out of range.
    #[error("invalid shard count {asked}; use 1 to {}", limits::SHARDS_MAX)]
    ShardsRange {
        /// The requested shard count.
        asked: u32,
    },
    /// The shard count differs from the one the set was created with.
    #[error("{place} was created as one of {found} shards, not {asked}; set the number back to {found}")]
    Shards {
        /// The file, or the schema and its server.
        place: String,
        /// The shard count at creation.
        found: i64,
        /// The requested shard count.
        asked: u32,
    },
    /// The key distribution differs from the one the set was created with.
    #[error("{place} was created with its keys spread by {found}, not by {asked}; set it back to {found}")]
    Spread {
        /// The file, or the schema and its server.
        place: String,
        /// The distribution at creation.
        found: String,
        /// The requested distribution.
        asked: &'static str,
    },
    /// The file was renamed, or belongs to another directory.
    #[error("{place} is shard {index} of the set {set:?}; was it renamed?")]
    OtherShard {
        /// The file, or the schema and its server.
        place: String,
        /// The set recorded in the shard.
        set: String,
        /// The index recorded in the shard.
        index: i64,
    },
    /// A newer build wrote the shard.
    #[error(
        "{place} has {what} {found}, this build supports up to {known}; start the newer build, or \
             restore a backup from before the upgrade"
    )]
    TooNew {
        /// The file, or the schema and its server.
        place: String,
        /// Which version: the store's `format` or the set's `schema`.
        what: &'static str,
        /// The version found.
        found: i64,
        /// The highest version this build supports.
        known: u32,
    },
    /// The database belongs to another program.
    #[error("{place} has tables but is not a Seawall database; move it away")]
    NotOurs {
        /// The file, or the schema and its server.
        place: String,
    },
    /// The file is not a database.
    #[error("{} is not a database; move it away, or restore it from a backup", path.display())]
    NotADatabase {
        /// The file.
        path: PathBuf,
    },
    /// The file system lacks what SQLite's write-ahead log needs.
    #[error("{} cannot have a write-ahead log; is it on a network file system? choose a local one with --data", path.display())]
    NoWal {
        /// The file.
        path: PathBuf,
    },
    /// A damaged database.
    #[error("{} is damaged; restore it from a backup", path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// The SQLite error.
        #[source]
        source: rusqlite::Error,
    },
    /// Another process kept the file locked.
    #[error("{} stays locked by another process; is one migrating it, or hanging?", path.display())]
    Locked {
        /// The file.
        path: PathBuf,
    },
    /// A schema migration failed and was rolled back.
    #[error("cannot migrate {place} to schema {version}")]
    Migration {
        /// The file, or the schema and its server.
        place: String,
        /// The target version.
        version: u32,
        /// The engine's error.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The database server cannot be used.
    #[error(transparent)]
    Server(#[from] ServerError),
    /// The shard map places a shard in a database that is not configured, or no longer has it.
    #[error(
        "{shard} belongs to {database}, and no database in store.url has it; add that database to \
             store.url, or restore a backup"
    )]
    Missing {
        /// The shard's schema name.
        shard: String,
        /// The database it was last seen in.
        database: String,
    },
    /// The destination of a move is not empty.
    #[error("{place} already has tables; move to an empty database")]
    Occupied {
        /// The schema and its server.
        place: String,
    },
    /// A table without a primary key cannot be moved while it changes.
    #[error("table {table} of {place} has no primary key")]
    NoKey {
        /// The file.
        place: String,
        /// The table.
        table: String,
    },
    /// The shard is an incomplete copy from a move in progress.
    #[error(
        "{place} is the target of an unfinished move; let `seawall store move` finish, or cancel it \
             with --cancel"
    )]
    Arriving {
        /// The schema and its server.
        place: String,
    },
    /// The shard has moved to a database that cannot be used.
    #[error("{shard} has moved to {to}, which cannot be used ({why}); add it to store.url")]
    Moved {
        /// The shard.
        shard: String,
        /// The forwarding URL recorded in the file.
        to: String,
        /// Why that database cannot be used.
        why: String,
    },
    /// A move was rolled back.
    #[error(
        "{place} has moved back to {to}, and is no longer in this database; run the systems on that data directory"
    )]
    MovedBack {
        /// The schema and its server.
        place: String,
        /// The data directory.
        to: String,
    },
    /// The file is a stale copy: the shard was moved back into a different copy.
    #[error("the shard of {} has moved back into another copy of that file; use the data directory that the \
         rollback was given", path.display())]
    OtherFile {
        /// The copy.
        path: PathBuf,
    },
    /// The schema belongs to a different set with the same name.
    #[error(
        "{place} is not the shard that was in {database}; it belongs to another set with the same \
             name; check the database in store.url"
    )]
    OtherSet {
        /// The schema and its server.
        place: String,
        /// The database that the expected shard was last seen in.
        database: String,
    },
    /// The database is a stale copy: another one has taken over with a higher epoch.
    #[error(
        "{place} is an old copy: its epoch is {found}, but {known} was seen before; configure the \
             database that took over, or run `seawall store adopt URL` if this one was restored on purpose"
    )]
    OldCopy {
        /// The schema and its server.
        place: String,
        /// Its epoch.
        found: u64,
        /// The highest epoch seen.
        known: u64,
    },
    /// Some shards of a set are missing or duplicated, and no shard map locates them.
    #[error(
        "shards of {set} are missing or duplicated, and neither the registry nor the data directory \
             has their shard map; list all databases that held them in store.url"
    )]
    Scattered {
        /// The set.
        set: String,
    },
    /// Spreading a set over several databases needs a registry to store the shard map.
    #[error("cannot spread {set} over several databases without a registry to store its shard map ({why})")]
    NoRegistry {
        /// The set.
        set: String,
        /// Why no registry could be reached.
        why: String,
    },
    /// Some shards of a set are missing or duplicated, and the registry that may locate them is unreachable.
    #[error(
        "shards of {set} are missing or duplicated, and the registry with their shard map is unreachable \
             ({why}); start it, or list all databases that held them in store.url"
    )]
    MapUnavailable {
        /// The set.
        set: String,
        /// Why no registry could be reached.
        why: String,
    },
    /// The shard count is not one that the set has had.
    #[error(
        "{set} was created with {created} shards and now has {current}, not {asked}; set the number back to {created}"
    )]
    ShardsAfterSplit {
        /// The set.
        set: String,
        /// The shard count at creation.
        created: u32,
        /// The current shard count.
        current: u32,
        /// The requested shard count.
        asked: u32,
    },
    /// A cutover replaced the shard while it was being opened.
    #[error("{place} has just been replaced by other shards; try again")]
    Retired {
        /// The file, or the schema and its server.
        place: String,
    },
    /// A file of a set that was split is missing.
    #[error("{} is missing; restore the data directory from a backup", path.display())]
    MissingFile {
        /// The file.
        path: PathBuf,
    },
    /// No configured database has a schema of a set that was split or rebalanced.
    #[error(
        "no database in store.url has the schema {schema}; add its database to store.url, or restore a backup"
    )]
    MissingSchema {
        /// The schema.
        schema: String,
    },
    /// Two databases have the same shard.
    #[error("{first} and {second} are the same shard; remove the copy's database from store.url")]
    Duplicate {
        /// One schema and its server.
        first: String,
        /// The other.
        second: String,
    },
    /// The shard is older than the cutover that made it current.
    #[error(
        "{place} lacks the last changes of the cutover that made it current; restore all shards to one point in time"
    )]
    Incomplete {
        /// The file, or the schema and its server.
        place: String,
    },
    /// A shard's record of its set's layout is damaged.
    #[error("{place} has an invalid record of its set's shards; restore it from a backup")]
    Layout {
        /// The file, or the schema and its server.
        place: String,
    },
    /// A read-only process found a shard that has yet to be created, migrated or activated.
    #[error(
        "{place} {problem}, and this process only reads; start one of the same version that writes, let the \
         standby catch up, or correct store.url"
    )]
    NotPrepared {
        /// The set, the file or the schema.
        place: String,
        /// What is wrong with it.
        problem: String,
    },
    /// A read-only process's database role lacks privileges.
    #[error("the database role may not read {place}; on the primary, GRANT pg_read_all_data to it")]
    Unreadable {
        /// The schema and its server.
        place: String,
    },
    /// The database cannot hold all of Unicode.
    #[error(
        "{database} has the encoding {encoding}, which cannot hold all text; use a database made with CREATE DATABASE \
         NAME ENCODING 'UTF8' TEMPLATE template0"
    )]
    Encoding {
        /// The database.
        database: String,
        /// Its encoding.
        encoding: String,
    },
    /// The shards are not those that the data directory has used.
    #[error(transparent)]
    Installation(Box<InstallationError>),
    /// Any other SQLite error.
    #[error("cannot open {}; {}", path.display(), sqlite::advice(source))]
    Engine {
        /// The file.
        path: PathBuf,
        /// The SQLite error.
        #[source]
        source: rusqlite::Error,
    },
    /// A thread could not be spawned.
    #[error("cannot start the threads of {place}")]
    Thread {
        /// The file, or the schema and its server.
        place: String,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
}

impl OpenError {
    /// Whether the same call may succeed later, once a database or the registry is up.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            OpenError::Server(error) => error.is_transient(),
            OpenError::NoRegistry { .. }
            | OpenError::MapUnavailable { .. }
            | OpenError::Retired { .. }
            | OpenError::NotPrepared { .. }
            | OpenError::Unreadable { .. } => true,
            _ => false,
        }
    }
}
