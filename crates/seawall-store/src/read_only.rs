//! Finds the shards of a set without writing anything, for [`Files::read_only`](crate::Files::read_only).
//!
//! What an ordinary open would create, migrate or finish is left to a process that writes, and is a transient error
//! until then.

use std::sync::Arc;

use seawall_policy::Clock;

use crate::error::OpenError;
use crate::installation::stamp;
use crate::layout::located::Located;
use crate::layout::{Found, Storage, Survey, address};
use crate::sql::location::ShardLocation;
use crate::sql::postgres::{self, SchemaLocation};
use crate::sql::schema::{Identity, Migration};

/// The set's layout, and the location of each shard. Only the set and the spread of `identity` are used.
pub(crate) fn locate(
    storage: &Storage<'_>,
    identity: &Identity,
    schema: &[Migration],
    clock: &Arc<dyn Clock>,
) -> Result<Located, OpenError> {
    let set = identity.set;
    let survey = take_survey(storage, set, clock)?;
    let missing = |name: String| OpenError::NotPrepared { place: name, problem: "is missing".to_owned() };
    let layout = survey.layout_or_original().ok_or_else(|| missing(format!("the shard set {set}")))?;
    let mut locations = Vec::new();
    let mut set_identity = None;
    for entry in &layout.entries {
        let find =
            |survey: &Survey| survey.all(entry.id).is_empty().then(|| missing(entry.id.schema_name(set)));
        let identity = Identity { index: entry.id.index, shards: layout.created, ..*identity };
        let mut shard = find(&survey).map_or_else(|| survey.get(entry.id), Err)?;
        let moved;
        if let ShardLocation::File(_) = shard.location
            && let Some(SchemaLocation { server, .. }) = address::from_meta(&shard.meta)?
        {
            moved = take_survey(&Storage::Databases(&[server.read_only()]), set, clock)?;
            shard = find(&moved).map_or_else(|| moved.get(entry.id), Err)?;
        }
        check(shard, &identity, schema)?;
        let first = &survey.found[0];
        if matches!(storage, Storage::Databases(_)) && shard.meta.number("id") != first.meta.number("id") {
            let (place, database) = (shard.location.to_string(), first.location.to_string());
            return Err(OpenError::OtherSet { place, database });
        }
        if entry.id.index == 0 {
            set_identity = stamp::read(&shard.meta, &shard.location)?;
        }
        locations.push(shard.location.clone());
    }
    Ok(Located { layout, locations, identity: set_identity })
}

fn take_survey(storage: &Storage<'_>, set: &str, clock: &Arc<dyn Clock>) -> Result<Survey, OpenError> {
    if let Storage::Databases(all) = storage {
        all.iter().try_for_each(|server| postgres::replica::check_privileges(server, set, clock))?;
    }
    Survey::take(storage, set, clock)
}

fn check(shard: &Found, identity: &Identity, schema: &[Migration]) -> Result<(), OpenError> {
    let place = shard.location.to_string();
    if !shard.is_active() {
        return Err(OpenError::NotPrepared { place, problem: "is not an active shard".to_owned() });
    }
    shard.meta.check(&place, identity, schema)?;
    let (found, needed) = (shard.meta.number("schema"), schema.last().map_or(0, |last| last.version));
    if found < i64::from(needed) {
        return Err(OpenError::NotPrepared { place, problem: format!("has schema {found}, not {needed}") });
    }
    Ok(())
}
