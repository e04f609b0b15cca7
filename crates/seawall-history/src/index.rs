//! Chat's index of segments as backups use it, without opening the shards. `hk` is the shard-key hash.

use std::collections::BTreeSet;
use std::sync::Arc;

use seawall_policy::Clock;
use seawall_store::installation::Identity;
use seawall_store::moving::MoveError;
use seawall_store::uploads::{Shards, object_key};

use crate::Segment;

/// The shard set that has the index.
pub const SET: &str = "chat";
/// The name of the segments' pool in the backups.
pub const POOL: &str = "history";
/// Where the data directory of an opened backup has its segments, by [`Segment::name`].
pub const COPY_DIRECTORY: &str = "history-segments";
/// The row of `chat_settings` with the random key from which the names in the pool are derived.
pub const MARKER_SETTING: &str = "history marker";
/// The row beside the marker that [`forget`] raises. Its deletions have no event, so chat learns of them from this row.
pub const FORGET_COUNT_SETTING: &str = "history forget count";

const TABLE: &str = "chat_segments";
/// A shard that has never lost commits has no such row.
const HISTORY: &str = "SELECT value FROM sw_meta WHERE name = 'history'";
/// Segments per transaction.
const FORGET_BATCH: usize = 500;

/// Has every segment that was indexed throughout the reading.
#[derive(Debug)]
pub struct Index {
    pub identity: Option<Identity>,
    /// The distinct [histories](seawall_store::Shard::history) of the shards, as stored. A split adds none.
    pub histories: BTreeSet<String>,
    /// The mover creates it before the first segment.
    pub marker: Option<String>,
    pub segments: Vec<Segment>,
}

impl Index {
    /// Blocks.
    pub fn read(shards: &Shards, clock: &Arc<dyn Clock>) -> Result<Index, MoveError> {
        let mut segments = Vec::new();
        let page = format!(
            "SELECT {} FROM {TABLE} WHERE (hk, channel_id, first_id) > ($1, $2, $3) ORDER BY hk, channel_id, first_id",
            Segment::COLUMNS
        );
        let identity = shards.scan(SET, TABLE, &page, 3, clock, &mut |row| {
            segments.push(Segment::from_row(row).ok()?);
            Some(())
        })?;

        let mut marker = None;
        let setting = format!("SELECT value FROM chat_settings WHERE name = '{MARKER_SETTING}'");
        shards.scan(SET, TABLE, &setting, 0, clock, &mut |row| {
            marker = Some(row.text(0).ok()?.to_owned());
            Some(())
        })?;

        // Read last, so that a promotion during the scan of the segments is noticed.
        let mut histories = BTreeSet::new();
        shards.scan(SET, TABLE, HISTORY, 0, clock, &mut |row| {
            histories.insert(row.text(0).ok()?.to_owned());
            Some(())
        })?;
        Ok(Index { identity, histories, marker, segments })
    }
}

/// A segment's id in the pool, which allows only hexadecimal digits.
#[must_use]
pub fn backup_id(segment: &Segment) -> String {
    format!("{:016x}{:016x}", segment.id, segment.channel)
}

/// The key under which the pool takes and returns it.
#[must_use]
pub fn backup_key(segment: &Segment) -> String {
    object_key(&backup_id(segment), false)
}

/// Removes lost segments from the index, and so deletes their messages. Blocks.
pub fn forget(shards: &Shards, segments: &[Segment], clock: &Arc<dyn Clock>) -> Result<(), MoveError> {
    if segments.is_empty() {
        return Ok(());
    }
    let raise_count = format!(
        "INSERT INTO chat_settings (hk, name, value)
             SELECT hk, '{FORGET_COUNT_SETTING}', '1' FROM chat_settings WHERE name = '{MARKER_SETTING}'
         ON CONFLICT (hk, name) DO UPDATE SET value = CAST(CAST(chat_settings.value AS BIGINT) + 1 AS TEXT);"
    );

    // Raise it first: it may be on another shard, and after an interruption the next run may find nothing to forget.
    shards.execute(SET, TABLE, &raise_count, clock)?;
    for batch in segments.chunks(FORGET_BATCH) {
        shards.execute(SET, TABLE, &batch.iter().map(forget_sql).collect::<String>(), clock)?;
    }
    // A build of the search index may have read a segment from the cache meanwhile.
    shards.execute(SET, TABLE, &raise_count, clock)
}

/// Changes nothing unless the segment is indexed.
fn forget_sql(segment: &Segment) -> String {
    let Segment { hk, channel, first_id, last_id, id, .. } = segment;
    let channel = format!("hk = {hk} AND channel_id = {channel}");
    let row = format!("FROM {TABLE} WHERE {channel} AND first_id = {first_id} AND id = {id}");
    format!(
        "UPDATE chat_segment_versions SET version = version + 1, removals = removals + 1
             WHERE {channel} AND EXISTS (SELECT 1 {row});
         DELETE FROM chat_moved_mentions WHERE {channel} AND id >= {first_id} AND id <= {last_id} AND EXISTS (SELECT 1 {row});
         DELETE {row};"
    )
}
