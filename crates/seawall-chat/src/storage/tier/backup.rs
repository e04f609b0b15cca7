//! Copies new segments to the backups, and reads those of an opened backup. `hk` is the shard-key hash.

use std::path::Path;

use seawall_history::index::{MARKER_SETTING, POOL, backup_key};
use seawall_store::uploads::StoredFile;
use seawall_store::{Op, Sql};

use super::{MARKER_HK, Segment, TierError};
use crate::storage::{Storage, StorageError};

const CREATE_MARKER: Sql = Sql {
    name: "create the marker of the segments' backups",
    text: "INSERT INTO chat_settings (hk, name, value) VALUES ($1, $2, $3) ON CONFLICT (hk, name) DO NOTHING",
};

/// Creates the marker unless it exists. Also without backups, which may be turned on later.
pub(super) fn create_marker() -> Result<Op, StorageError> {
    let random = seawall_net::random::hex_id().map_err(|fault| StorageError::Failed(fault.to_string()))?;
    Ok(Op::any(&CREATE_MARKER, vec![MARKER_HK.into(), MARKER_SETTING.into(), random.into()]))
}

impl Storage {
    /// Returns once the backups, if there are any, have the segment. Only then may the index name it.
    pub(super) async fn back_up_segment(&self, segment: &Segment, body: &[u8]) -> Result<(), TierError> {
        let Some(backup) = &self.tier.backup else { return Ok(()) };

        // Read each time, because a promotion can lose the row.
        let marker = self.tier_setting(MARKER_SETTING).await?.ok_or(TierError::NotBackedUp)?;

        let file = StoredFile { system: POOL, marker, history: 0, keys: vec![backup_key(segment)] };
        if backup.store(file, body.to_vec()).await { Ok(()) } else { Err(TierError::NotBackedUp) }
    }
}

/// A body that `seawall backup open` has checked and written to `directory`.
pub(super) async fn read_extracted(directory: &Path, segment: &Segment) -> Result<Vec<u8>, StorageError> {
    let name = segment.name();
    let body = tokio::fs::read(directory.join(&name)).await;
    body.map_err(|error| {
        StorageError::Failed(format!("cannot read history segment {name} of this backup: {error}"))
    })
}
