//! What `seawall-media` and `seawall-backup` share about uploaded files, since neither imports the other. Not a stable
//! API.
//!
//! A backup reads the tables of files without opening their set: it may have an older schema, or be in use elsewhere.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use seawall_policy::Clock;
use serde::Deserialize;

use crate::installation::{Identity, META_KEY};
use crate::layout::{Found, Storage, Survey, address};
use crate::moving::MoveError;
use crate::moving::file::SqliteSource;
use crate::moving::source::Source;
use crate::objects::{Location, S3Settings};
use crate::sql::location::ShardLocation;
use crate::sql::postgres::{BulkConnection, SharedLogin};
use crate::{OpenError, Row, Rows, Server, Value, limits};

/// The file store of a system without `files.url` is `DIRECTORY/SYSTEM` in the data directory.
pub const DIRECTORY: &str = "files";
/// Starts the name of the object that marks a file store. 32 random hexadecimal digits follow.
pub const MARKER_PREFIX: &str = "marker-";
/// The contents of that object. Release 0.2.0, which makes no claims, wrote others.
pub const MARKER_CONTENTS: &[u8] =
    b"Seawall recognises its files by this object, and their writer by claims/.\n";

/// Where a system keeps its files.
#[derive(Debug, Clone)]
pub struct FileStore {
    /// The system's name, which is also that of its shard set.
    pub system: &'static str,
    /// The directory or the prefix in a bucket.
    pub location: Location,
    /// How to reach the bucket.
    pub s3: S3Settings,
    /// Whether it is outside the data directory, so that another copy of the installation may be using it.
    pub is_shared: bool,
}

const TABLE: &str = "media_files";
const MARKER: &str = "SELECT marker FROM media_location";
const PAGE: &str =
    "SELECT hk, id, state, subject, file FROM media_files WHERE (hk, id) > ($1, $2) ORDER BY hk, id";
/// Rows per statement.
const PAGE_ROWS: usize = 2_000;

/// The key of a file or its thumbnail in a file store. The first digits spread the files over 256 directories.
#[must_use]
pub fn object_key(id: &str, is_thumbnail: bool) -> String {
    let directory = id.get(..2).unwrap_or_default();
    format!("{directory}/{id}{}", if is_thumbnail { ".thumbnail" } else { "" })
}

/// Where an installation's claim on a file store is. Installations can share a store: none knows another's files.
#[must_use]
pub fn claim_location(store: &Location, identity: &Identity) -> Location {
    store.join("claims").join(&identity.installation().to_string())
}

/// Copies a process's files into the backups.
pub trait UploadBackup: Send + Sync {
    /// Copies a new file in the background.
    fn stored(&self, file: StoredFile);

    /// Returns whether the backups can do without the original. If not, ask again later.
    fn before_deletion(&self, file: StoredFile) -> BoxFuture<'static, bool>;

    /// Stores an object that is in no file store, under the one key of `file`. Returns whether the backups have it.
    fn store(&self, file: StoredFile, contents: Vec<u8>) -> BoxFuture<'static, bool>;
}

/// A file in a system's file store.
#[derive(Debug, Clone)]
pub struct StoredFile {
    /// The system, which is also the name of its shard set.
    pub system: &'static str,
    /// The name of the file store's marker.
    pub marker: String,
    /// The [history](crate::Shard::history) of its shard.
    pub history: u64,
    /// The keys of its objects.
    pub keys: Vec<String>,
}

/// Where to look for shards.
#[derive(Clone)]
pub enum Shards {
    /// A data directory, and the databases that its shards have moved to.
    Directory(PathBuf),
    /// A data directory alone. A set with a shard that has moved counts as absent.
    Restored(PathBuf),
    /// The databases of `store.url`.
    Databases(Vec<Server>),
}

/// The files of one system. It has every row that existed throughout the reading.
#[derive(Debug)]
pub struct Inventory {
    /// The name of the file store's marker.
    pub marker: String,
    /// `None` if only release 0.2.0 has opened the shards.
    pub identity: Option<Identity>,
    /// One for each row.
    pub files: Vec<FileRow>,
}

/// A row of `media_files`.
#[derive(Debug, Hash)]
pub struct FileRow {
    hk: i64,
    /// Hexadecimal digits.
    pub id: String,
    /// Whether it is about to be deleted.
    pub is_released: bool,
    /// Whether a message or post has it. Only then must its objects exist.
    pub is_in_use: bool,
    sizes: Sizes,
}

#[derive(Debug, Hash, Deserialize)]
struct Sizes {
    content: Size,
    thumbnail: Option<Size>,
}

#[derive(Debug, Hash, Deserialize)]
struct Size {
    size: u64,
}

impl FileRow {
    /// The key and the size of each of its objects.
    pub fn objects(&self) -> impl Iterator<Item = (String, u64)> + use<> {
        let content = (object_key(&self.id, false), self.sizes.content.size);
        let thumbnail = self.sizes.thumbnail.as_ref().map(|it| (object_key(&self.id, true), it.size));
        std::iter::once(content).chain(thumbnail)
    }

    fn parse(row: &Row) -> Option<FileRow> {
        let id = row.text(1).ok().filter(|id| id.bytes().all(|byte| byte.is_ascii_hexdigit()))?;
        let is_released = row.int(2).ok()? != 0;
        Some(FileRow {
            hk: row.int(0).ok()?,
            id: id.to_owned(),
            is_released,
            is_in_use: !is_released && !row.is_null(3),
            sizes: serde_json::from_str(row.text(4).ok()?).ok()?,
        })
    }
}

impl Shards {
    /// Reads the files of `set`; `None` before its first upload. Blocks.
    pub fn inventory(&self, set: &str, clock: &Arc<dyn Clock>) -> Result<Option<Inventory>, MoveError> {
        let mut marked = None;
        let mut files = Vec::new();
        self.each_shard(set, TABLE, clock, &mut |shard| {
            let mut reader = Reader::open(&shard.location, clock)?;
            if let Some(Ok(marker)) = reader.page(MARKER, &[], 1, clock)?.first().map(|row| row.text(0)) {
                let identity = shard.meta.0.get(META_KEY).and_then(|text| serde_json::from_str(text).ok());
                marked = Some(Inventory { marker: marker.to_owned(), identity, files: Vec::new() });
            }
            reader.read_files(&mut files, clock)
        })?;
        Ok(marked.map(|inventory| Inventory { files, ..inventory }))
    }

    /// The databases that hold the files' rows. Blocks.
    pub fn databases(&self, set: &str, clock: &Arc<dyn Clock>) -> Result<Vec<Server>, MoveError> {
        let mut servers = BTreeMap::new();
        self.each_shard(set, TABLE, clock, &mut |shard| {
            if let ShardLocation::Schema(schema) = &shard.location {
                servers.insert(schema.server.to_string(), schema.server.clone());
            }
            Ok(())
        })?;
        Ok(servers.into_values().collect())
    }

    /// Stops serving `files`, and has the clean-up delete their rows. Blocks.
    pub fn release(&self, set: &str, files: &[&FileRow], clock: &Arc<dyn Clock>) -> Result<(), MoveError> {
        let release = |FileRow { hk, id, .. }: &&FileRow| {
            format!(
                "UPDATE media_files SET state = 1, due_at = 0 WHERE hk = {hk} AND id = '{id}' AND state = 0;"
            )
        };
        self.each_shard(set, TABLE, clock, &mut |shard| {
            for batch in files.chunks(PAGE_ROWS) {
                let sql: String = batch.iter().map(release).collect();
                shard.location.control(clock, |shard| shard.run(&sql))?;
            }
            Ok(())
        })
    }

    /// Passes the rows of `query` on each shard with `table` to `visit`, which returns `None` for a malformed one.
    /// Returns the identity of the shards. Blocks.
    ///
    /// The first `key_len` columns are integers. `query` sorts by them, and selects the rows above its arguments.
    /// Without a key, one page is read.
    pub fn scan(
        &self,
        set: &str,
        table: &str,
        query: &str,
        key_len: usize,
        clock: &Arc<dyn Clock>,
        visit: &mut dyn FnMut(&Row) -> Option<()>,
    ) -> Result<Option<Identity>, MoveError> {
        let mut identity: Option<Identity> = None;
        self.each_shard(set, table, clock, &mut |shard| {
            if identity.is_none() {
                identity = shard.meta.0.get(META_KEY).and_then(|text| serde_json::from_str(text).ok());
            }

            let mut reader = Reader::open(&shard.location, clock)?;
            let mut after = vec![Value::Int(i64::MIN); key_len];
            loop {
                let rows = reader.page(query, &after, PAGE_ROWS, clock)?;
                let Some(last) = rows.last() else { return Ok(()) };
                after = last.values()[..key_len].to_vec();
                for row in &rows {
                    visit(row).ok_or_else(|| MoveError::Strange { asked: query.to_owned() })?;
                }
                if key_len == 0 {
                    return Ok(());
                }
            }
        })?;
        Ok(identity)
    }

    /// Runs `sql` in one transaction on each shard with `table`. Blocks.
    pub fn execute(
        &self,
        set: &str,
        table: &str,
        sql: &str,
        clock: &Arc<dyn Clock>,
    ) -> Result<(), MoveError> {
        self.each_shard(set, table, clock, &mut |shard| {
            Ok(shard.location.control(clock, |shard| shard.run(sql))?)
        })
    }

    /// Visits the current shards that have `table`. Fails if one cannot be read: its rows would look deleted.
    pub(crate) fn each_shard(
        &self,
        set: &str,
        table: &str,
        clock: &Arc<dyn Clock>,
        visit: &mut dyn FnMut(&Found) -> Result<(), MoveError>,
    ) -> Result<(), MoveError> {
        let storage = match self {
            Shards::Directory(data) | Shards::Restored(data) => Storage::Directory(data),
            Shards::Databases(all) => Storage::Databases(all),
        };
        let _login = SharedLogin::begin();
        let survey = Survey::take(&storage, set, clock)?;
        let is_restored = matches!(self, Shards::Restored(_));
        if is_restored && survey.found.iter().any(Found::has_moved) {
            return Ok(());
        }
        let Some(layout) = survey.layout_or_original() else {
            return survey.found.iter().try_for_each(check_readable);
        };

        // A restore has checked its shards. One is absent only if the set was being created.
        for entry in layout.entries.iter().filter(|entry| !is_restored || !survey.all(entry.id).is_empty()) {
            let mut shard = survey.get(entry.id)?;
            let moved;
            if let ShardLocation::File(_) = shard.location
                && let Some(target) = address::from_meta(&shard.meta)?
            {
                moved = Survey::take(&Storage::Databases(&[target.server]), set, clock)?;
                shard = moved.get(entry.id)?;
            }
            check_readable(shard)?;
            if shard.tables.iter().any(|name| name == table) {
                visit(shard)?;
            }
        }
        Ok(())
    }
}

/// An inactive schema may be the unfinished copy of a move.
fn check_readable(shard: &Found) -> Result<(), MoveError> {
    let place = shard.location.to_string();
    match shard.location {
        ShardLocation::File(_) if !shard.is_readable => Err(OpenError::NotOurs { place }.into()),
        ShardLocation::Schema(_) if !shard.is_active() => Err(OpenError::Incomplete { place }.into()),
        _ => Ok(()),
    }
}

pub(crate) enum Reader {
    File(Box<SqliteSource>),
    Schema(Box<BulkConnection>),
}

impl Reader {
    pub(crate) fn open(location: &ShardLocation, clock: &Arc<dyn Clock>) -> Result<Reader, MoveError> {
        Ok(match location {
            ShardLocation::File(path) => Reader::File(Box::new(SqliteSource::open(path, 0)?)),
            ShardLocation::Schema(schema) => {
                Reader::Schema(Box::new(BulkConnection::snapshot(schema, clock)?))
            }
        })
    }

    pub(crate) fn page(
        &mut self,
        text: &str,
        args: &[Value],
        rows_max: usize,
        clock: &Arc<dyn Clock>,
    ) -> Result<Rows, MoveError> {
        let page = match self {
            Reader::File(file) => file.rows(text, args, rows_max, usize::MAX)?,
            Reader::Schema(connection) => {
                connection.deadline = clock.now() + limits::MOVE_STEP_TIME_MAX;
                connection.page(text, args, rows_max, usize::MAX)?
            }
        };
        Ok(page.rows)
    }

    fn read_files(&mut self, files: &mut Vec<FileRow>, clock: &Arc<dyn Clock>) -> Result<(), MoveError> {
        let mut after = vec![i64::MIN.into(), "".into()];
        loop {
            let rows = self.page(PAGE, &after, PAGE_ROWS, clock)?;
            let Some(last) = rows.last() else { return Ok(()) };
            after = last.values()[..2].to_vec();
            for row in &rows {
                files.push(FileRow::parse(row).ok_or_else(|| MoveError::Strange { asked: PAGE.to_owned() })?);
            }
        }
    }
}
