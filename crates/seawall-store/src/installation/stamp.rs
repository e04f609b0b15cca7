//! The identity that each shard carries in `sw_meta`. Every switchover copies it, like the history.

use std::sync::Arc;

use seawall_policy::Clock;

use super::identity::META_KEY;
use super::{GenerationId, Identity, InstallationError};
use crate::error::OpenError;
use crate::layout::control::{Control, set_meta_sql};
use crate::layout::{Storage, Survey};
use crate::sql::location::ShardLocation;
use crate::sql::postgres::{Server, history};
use crate::sql::schema::{PrepareError, ShardMeta};

/// Metadata key: the generation of a shard that had no identity when it was restored. Its installation is left to the
/// first host that opens it, which may have been given one since the backup.
const RESTORED_KEY: &str = "installation_restored";

/// `None` if only older releases have opened the shard.
pub(crate) fn read(meta: &ShardMeta, place: &ShardLocation) -> Result<Option<Identity>, OpenError> {
    let parsed = meta.0.get(META_KEY).map(|text| serde_json::from_str(text)).transpose();
    parsed.map_err(|source| InstallationError::Damaged { place: place.to_string(), source }.into())
}

/// Like [`read`], for a shard that is not being opened, and whose damage therefore must not stop anything.
pub(super) fn read_if_valid(meta: &ShardMeta) -> Option<Identity> {
    serde_json::from_str(meta.0.get(META_KEY)?).ok()
}

/// The shard's generation, if a restore began it.
pub(super) fn restored_generation(meta: &ShardMeta) -> Option<GenerationId> {
    match read_if_valid(meta) {
        Some(identity) => identity.is_restored().then(|| identity.generation().id),
        None => meta.0.get(RESTORED_KEY)?.parse().ok(),
    }
}

pub(super) fn write_sql(identity: &Identity) -> String {
    set_meta_sql(
        META_KEY,
        &serde_json::to_string(identity).expect("an identity has only strings and numbers"),
    )
}

/// Gives a shard the identity `offered`, unless it has one. Returns the one that it has then.
pub(super) fn offer(
    shard: &mut dyn Control,
    place: &ShardLocation,
    offered: &Identity,
) -> Result<Identity, PrepareError> {
    let meta = shard.read_meta()?;
    if let Some(identity) = read(&meta, place)? {
        return Ok(identity);
    }

    let identity = match restored_generation(&meta) {
        Some(generation) => Identity::first(offered.installation()).branch_as(generation, ""),
        None => offered.clone(),
    };
    shard.run(&write_sql(&identity))?;
    Ok(identity)
}

/// SQL that starts `generation` in a restored PostgreSQL shard, whose entry for [`META_KEY`] is `stored`.
#[must_use]
pub fn restored_shard_sql(stored: Option<&str>, generation: GenerationId, position: &str) -> String {
    let branch = match stored.and_then(|text| serde_json::from_str::<Identity>(text).ok()) {
        Some(parent) => write_sql(&parent.branch_as(generation, position)),
        None => set_meta_sql(RESTORED_KEY, &generation.to_string()),
    };
    format!("{branch} {};", history::FORGET_PROCESSES.text)
}

/// Starts one new generation in all shards of `sets` that `database` has.
pub(crate) fn start_generation(
    database: &Server,
    sets: &[&str],
    clock: &Arc<dyn Clock>,
) -> Result<(), OpenError> {
    let generation = GenerationId::random().map_err(InstallationError::Random)?;
    let branch = |shard: &mut dyn Control| {
        // A restored server may have no standby yet.
        shard.run("SET LOCAL synchronous_commit = local")?;
        let stored = shard.read_meta()?.0.remove(META_KEY);
        shard.run(&restored_shard_sql(stored.as_deref(), generation, "store adopt"))
    };

    for set in sets {
        let survey = Survey::take(&Storage::Databases(std::slice::from_ref(database)), set, clock)?;
        survey.found.iter().try_for_each(|shard| shard.location.control(clock, branch))?;
    }
    Ok(())
}
