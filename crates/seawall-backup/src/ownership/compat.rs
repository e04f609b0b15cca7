//! The ownership record of format 1, which decides who gets a location that has no claim yet.
//!
//! It has an id, which the data directory's backups include, and a copy number, which they do not.

use std::fs;
use std::path::Path;

use seawall_store::installation::Identity;
use serde::{Deserialize, Serialize};

use super::Blocked;
use crate::catalog::Catalog;
use crate::format::encode_document_as;
use crate::{Error, Repository, STATE_DIR};

const KEY: &str = "installation.json";
/// Such a writer stores its head every 10 s, which is its only sign of life. A wrong clock shortens this wait.
const SILENCE_MS: u64 = 25_000;

#[derive(Serialize, Deserialize)]
struct Owner {
    id: String,
    copy: i64,
}

/// Refuses a directory that the record excludes. Returns whether there is a record.
pub(super) fn check(
    repository: &Repository,
    catalog: &Catalog,
    data: &Path,
    identity: &Identity,
    takes_over: bool,
) -> Result<bool, Error> {
    let Some(owner) = repository.get::<Owner>(KEY)? else { return Ok(false) };
    if owner.id == claimed_id(identity) {
        return Ok(false);
    }
    let read = |name| Some(fs::read_to_string(data.join(STATE_DIR).join(name)).ok()?.trim().to_owned());
    let location = repository.location();
    let data = data.display();
    if read("installation").as_ref() != Some(&owner.id) {
        return Err(Blocked::Foreign.error(format!(
            "{location} holds the backups of another data directory than {data}; restore them with `seawall \
             restore`, or give this one its own backup.url or backup.host"
        )));
    }

    let now = repository.clock.wall();
    let mut heads = catalog.series.values().filter_map(|series| series.head);
    match read("copy").map(|copy| copy.parse().unwrap_or(0)) {
        _ if takes_over => Ok(true),
        Some(copy) if owner.copy > copy => Err(Blocked::Superseded.error(format!(
            "a restored copy of {data} has taken over {location}; to continue with this one, stop the other and run \
             `seawall installation take-over --data {data}`"
        ))),
        None if heads.any(|head| head.time.0.abs_diff(now.0) < SILENCE_MS) => Err(Blocked::Held.error(format!(
            "{location} is in use by an earlier release; {data} gets it 25 s after that has stopped"
        ))),
        _ => Ok(true),
    }
}

/// Replaces the record with one that lets earlier releases restore, but not write: their backups have no sequence
/// number, and would never be the newest. It also keeps other installations out if the claim is lost.
pub(super) fn fence(repository: &Repository, identity: &Identity) -> Result<(), Error> {
    let record = encode_document_as(1, &Owner { id: claimed_id(identity), copy: 0 });
    Ok(repository.block_on(repository.objects.put(KEY, record.into()))?)
}

fn claimed_id(identity: &Identity) -> String {
    format!("claimed by {}", identity.installation())
}
