//! Validates and migrates a shard before any thread uses it, and follows a file to the database that it has moved to.

use std::path::Path;

use seawall_policy::placement::spread::Spread;

use crate::error::OpenError;
use crate::layout::{Layout, Storage, Survey, address};
use crate::moving::forward;
use crate::options::Options;
use crate::sql::location::ShardLocation;
use crate::sql::postgres::{self, SchemaLocation};
use crate::sql::schema::{self, FileKind, Identity, Migration, PrepareError};
use crate::sql::sqlite::locked::retry_while_locked;
use crate::sql::sqlite::migration;
use crate::sql::{fence, sqlite};
use crate::types::Epoch;

/// Finds or creates the files of a set, and migrates them.
pub(super) fn open_files(
    options: &Options,
    set: &'static str,
    spread: Spread,
    shards: u32,
    schema: &[Migration],
) -> Result<(Layout, Vec<ShardLocation>), OpenError> {
    let Options { data, clock, .. } = options;
    let survey = Survey::settle(&Storage::Directory(data), set, clock)?;
    if let Some(layout) = survey.layout() {
        layout.check_count(set, shards)?;
        // After a cutover, no file is ever created here.
        layout.entries.iter().try_for_each(|entry| survey.get(entry.id).map(drop))?;
    }
    let layout = survey.layout().cloned().unwrap_or_else(|| Layout::original(shards));
    let prepared = layout.entries.iter().map(|entry| {
        let path = data.join(entry.id.file_name(set));
        let identity = Identity { set, index: entry.id.index, shards: layout.created, spread };
        migrate(options, &path, &identity, schema).map(|()| ShardLocation::File(path))
    });
    let locations = prepared.collect::<Result<_, OpenError>>()?;
    Ok((layout, locations))
}

/// Migrates a file's shard, in the file or in the database it has moved to.
fn migrate(
    options: &Options,
    path: &Path,
    identity: &Identity,
    schema: &[Migration],
) -> Result<(), OpenError> {
    let Options { clock, seed, .. } = options;
    let prepare_file = || retry_while_locked(path, *seed, || prepare(path, identity, schema));
    let Some((schema_location, id)) = prepare_file()? else { return Ok(()) };
    if !forward::finish_switchover(path, &schema_location, clock)? {
        return prepare_file().map(drop);
    }
    let Identity { set, index, .. } = identity;
    tracing::warn!(set, index, %schema_location, "shard has moved; complete the move and add its database to store.url");
    postgres::open_moved(&schema_location, clock, identity, id, schema)
}

pub(super) fn epoch(
    options: &Options,
    location: &ShardLocation,
    is_read_only: bool,
    epochs: &mut postgres::Epochs<'_>,
) -> Result<Epoch, OpenError> {
    let Options { clock, seed, .. } = options;
    match location {
        ShardLocation::File(path) => match retry_while_locked(path, *seed, || epoch_or_forward(path))? {
            Ok(epoch) => Ok(epoch),
            Err(_) if is_read_only => Err(OpenError::Retired { place: location.to_string() }),
            Err(schema_location) if forward::finish_switchover(path, &schema_location, clock)? => {
                epochs.get(&schema_location, clock)
            }
            Err(_) => {
                retry_while_locked(path, *seed, || Ok(fence::shard_epoch(&sqlite::connect(path, false)?)?))
            }
        },
        ShardLocation::Schema(schema_location) => epochs.get(schema_location, clock),
    }
}

/// The epoch of a file's shard, or the location it has moved to since it was opened.
fn epoch_or_forward(path: &Path) -> Result<Result<Epoch, SchemaLocation>, PrepareError> {
    let connection = sqlite::connect(path, false)?;
    connection.execute_batch("BEGIN")?;
    if schema::is_retired(&connection) {
        return Err(OpenError::Retired { place: path.display().to_string() }.into());
    }
    match address::moved_to(&connection)? {
        Some(schema_location) => Ok(Err(schema_location)),
        None => Ok(Ok(fence::shard_epoch(&connection)?)),
    }
}

/// Validates and migrates a file before any thread uses it. If the shard has moved, returns its new location
/// and its set's id.
fn prepare(
    path: &Path,
    identity: &Identity,
    schema: &[Migration],
) -> Result<Option<(SchemaLocation, i64)>, PrepareError> {
    let connection = sqlite::connect(path, true)?;
    if schema::inspect(&connection, path)? == FileKind::Empty {
        schema::enable_wal(&connection, path)?;
    }
    sqlite::configure(&connection)?;
    migration::migrate(&connection, path, identity, schema)
}
