//! Why a set cannot be opened, in words for whoever has to mend it.

use std::io;
use std::path::PathBuf;

use crate::limits;
use crate::sql::postgres::ServerError;
use crate::sql::sqlite;

/// Why a set could not be opened. Each says in one line what was found and what to do.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The directory cannot be made or used.
    #[error("cannot use the data directory {}; choose a writable one with --data", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// What the system said.
        #[source]
        source: io::Error,
    },
    /// The file cannot be made or written.
    #[error("cannot write {}; check who owns it, or choose a writable directory with --data", path.display())]
    Unwritable {
        /// The file.
        path: PathBuf,
        /// What SQLite said.
        #[source]
        source: rusqlite::Error,
    },
    /// A number of shards no set can have.
    #[error("{asked} shards asked for; use 1 to {}", limits::SHARDS_MAX)]
    ShardsRange {
        /// The number asked for.
        asked: u32,
    },
    /// The number of shards is fixed when a set is created.
    #[error("{place} was created as one of {found} shards, not {asked}; set the number back to {found}")]
    Shards {
        /// The file, or the schema and its server.
        place: String,
        /// The number it was created with.
        found: i64,
        /// The number asked for.
        asked: u32,
    },
    /// How keys are spread over shards is fixed when a set is created.
    #[error("{place} was created with its keys spread by {found}, not by {asked}; set it back to {found}")]
    Spread {
        /// The file, or the schema and its server.
        place: String,
        /// The way it was created with.
        found: String,
        /// The way asked for.
        asked: &'static str,
    },
    /// The file was renamed, or belongs to another directory.
    #[error("{place} is shard {index} of the set {set:?}; was it renamed?")]
    OtherShard {
        /// The file, or the schema and its server.
        place: String,
        /// The set it says it belongs to.
        set: String,
        /// The shard it says it is.
        index: i64,
    },
    /// A newer build wrote it.
    #[error(
        "{place} has {what} {found}, this build knows up to {known}; start the newer build, or restore a backup from before the upgrade"
    )]
    TooNew {
        /// The file, or the schema and its server.
        place: String,
        /// Which version: the store's `format` or the set's `schema`.
        what: &'static str,
        /// The version found.
        found: i64,
        /// The highest version this build knows.
        known: u32,
    },
    /// A database of some other program.
    #[error("{place} has tables but is not one of Seawall's; move it away")]
    NotOurs {
        /// The file, or the schema and its server.
        place: String,
    },
    /// No database at all.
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
        /// What SQLite said.
        #[source]
        source: rusqlite::Error,
    },
    /// Another process kept the file locked.
    #[error("{} stays locked by another process; is one migrating it, or hanging?", path.display())]
    Locked {
        /// The file.
        path: PathBuf,
    },
    /// A migration failed; the shard is as it was before it.
    #[error("cannot bring {place} to schema {version}")]
    Migration {
        /// The file, or the schema and its server.
        place: String,
        /// The version that was being made.
        version: u32,
        /// What the engine said.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The database server cannot be used.
    #[error(transparent)]
    Server(#[from] ServerError),
    /// A shard is known to be elsewhere.
    #[error(
        "{shard} belongs to {database}, and no database that store.url names has it; name that one again, or restore a backup"
    )]
    Missing {
        /// Its schema.
        shard: String,
        /// Where it was last seen.
        database: String,
    },
    /// A move needs an empty place.
    #[error("{place} has tables already; move to a database without them")]
    Occupied {
        /// The schema and its server.
        place: String,
    },
    /// Rows that nothing tells apart cannot be moved while they change.
    #[error("table {table} of {place} has no primary key")]
    NoKey {
        /// The file.
        place: String,
        /// The table.
        table: String,
    },
    /// A copy that is not whole yet.
    #[error(
        "{place} is still being moved there; let `seawall store move` finish, or take it back with --cancel"
    )]
    Arriving {
        /// The schema and its server.
        place: String,
    },
    /// The shard has moved, and the way to it is barred.
    #[error("{shard} has moved to {to}, which cannot be used ({why}); name it in store.url")]
    Moved {
        /// The shard.
        shard: String,
        /// The URL it left behind.
        to: String,
        /// What is in the way.
        why: String,
    },
    /// A move was rolled back.
    #[error("{place} has moved back to {to}; start there without store.url")]
    MovedBack {
        /// The schema and its server.
        place: String,
        /// The data folder.
        to: String,
    },
    /// A copy of a file, from before its shard came back.
    #[error("the shard of {} has moved back into another copy of that file; use the data folder that the rollback was given", path.display())]
    OtherFile {
        /// The copy.
        path: PathBuf,
    },
    /// Tables of the same name, made for somebody else.
    #[error(
        "{place} is not the shard that was in {database}, but of another set with the same name; does store.url name the right database?"
    )]
    OtherSet {
        /// The schema and its server.
        place: String,
        /// Where the right one was last seen.
        database: String,
    },
    /// Somebody has taken over from this database.
    #[error(
        "{place} is an old copy: its epoch is {found}, and {known} was seen before; name the database that took over"
    )]
    OldCopy {
        /// The schema and its server.
        place: String,
        /// Its epoch.
        found: u64,
        /// The highest epoch seen.
        known: u64,
    },
    /// Some of a set's shards are there, and nobody knows of the others.
    #[error(
        "shards of {set} are missing, or there twice, and neither the registry nor the data folder knows where they belong; name all databases that had them in store.url"
    )]
    Scattered {
        /// The set.
        set: String,
    },
    /// Several databases need somebody who remembers which has what.
    #[error(
        "cannot spread {set} over several databases without a registry that remembers where its shards are ({why})"
    )]
    NoRegistry {
        /// The set.
        set: String,
        /// Why none could be asked.
        why: String,
    },
    /// Anything else the engine said.
    #[error("cannot open {}; {}", path.display(), sqlite::advice(source))]
    Engine {
        /// The file.
        path: PathBuf,
        /// What SQLite said.
        #[source]
        source: rusqlite::Error,
    },
    /// The system gave no thread.
    #[error("cannot start the threads of {place}")]
    Thread {
        /// The file, or the schema and its server.
        place: String,
        /// What the system said.
        #[source]
        source: io::Error,
    },
}
