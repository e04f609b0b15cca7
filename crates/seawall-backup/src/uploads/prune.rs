//! Deletes the copies of files that no backup of any host refers to.

use std::collections::{BTreeMap, HashSet};

use serde::Serialize;

use super::DIRECTORY;
use super::backups::{self, LEDGER_SUFFIX};
use super::ledger::Ledger;
use super::pool::{Index, Reference, checksum};
use super::session::{Directory, Session};
use crate::{Config, Error, Repository};

/// A file without a row here may belong to a restored copy, or its original, under another `backup.host`. This many
/// rounds give that host time to record it.
const OTHER_GENERATION_ROUNDS: u64 = 24;

/// What was deleted, or would be.
#[derive(Debug, Default, Serialize)]
pub struct Pruned {
    pub files: usize,
    pub stored_bytes: u64,
}

/// Deletes the deleted files that the remaining backups do not refer to. Needs no key and no database.
pub fn prune(repository: &Repository, dry_run: bool) -> Result<Pruned, Error> {
    let session = Session::new(&repository.config, &repository.clock)?;
    let host = session.own_backups()?;
    let root = session.backups(&[])?;

    let mut pruned = Pruned::default();
    for object in host.list(DIRECTORY)? {
        let Some(pool) = object.key.strip_suffix(LEDGER_SUFFIX) else { continue };
        let ledger = backups::read_ledger(&host, pool)?;
        let Some(mut ledger) = ledger.filter(|ledger| ledger.deleted().next().is_some()) else { continue };
        ledger.set_backups(&backups::list(&session, repository, &ledger)?);

        let mut expired = expired(&session, &root, pool, &ledger)?;
        if expired.is_empty() {
            continue;
        }
        let index = Index::list(&root, pool)?;
        expired.retain(|id| {
            index.references.get(*id).is_some_and(|found| ledger.is_unchanged(id, checksum(found)))
        });
        pruned.files += expired.len();

        let mut directories: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for Reference(key) in expired.iter().flat_map(|id| &index.references[*id]) {
            directories.entry(key.rsplit_once('/').unwrap_or_default().0).or_default().push(key.clone());
        }
        for (directory, references) in directories {
            pruned.stored_bytes += delete(&root, directory, &references, dry_run)?;
        }
    }
    Ok(pruned)
}

/// The ids of the files that no host's ledger needs.
fn expired<'a>(
    session: &Session,
    root: &Directory<'_>,
    pool: &str,
    own: &'a Ledger,
) -> Result<Vec<&'a str>, Error> {
    let mut expired: Vec<&str> = own.deleted().filter(|id| own.needs(id) == Some(false)).collect();
    for name in root.directories()? {
        let is_other_host = Config::host_of_directory(&name).is_some_and(|host| host != session.config.host);
        if is_other_host
            && !expired.is_empty()
            && let Some(other) = backups::read_ledger(&session.backups(&[&name])?, pool)?
        {
            let may_be_its = |id| other.generation != own.generation && own.age(id) < OTHER_GENERATION_ROUNDS;
            expired.retain(|id| !other.needs(id).unwrap_or_else(|| may_be_its(id)));
        }
    }
    Ok(expired)
}

/// Deletes references in one directory, and the copies that have no others. Returns the size of those.
///
/// The directory is listed again, because an upload may have come to share a copy. If one does so between this listing
/// and the deletion, the next round or the file's own deletion stores the copy again.
fn delete(root: &Directory<'_>, directory: &str, references: &[String], dry_run: bool) -> Result<u64, Error> {
    let Index { mut sizes, references: all } = Index::list(root, directory)?;
    let expired: HashSet<&String> = references.iter().collect();
    let mut unused: HashSet<&str> = all.values().flatten().map(Reference::copy).collect();
    for kept in all.values().flatten().filter(|reference| !expired.contains(&reference.0)) {
        unused.remove(kept.copy());
    }
    sizes.retain(|copy, _| unused.contains(copy.as_str()));

    // The references go last, so that the next run finishes an interrupted one.
    if !dry_run {
        root.delete(&sizes.keys().cloned().collect::<Vec<_>>())?;
        root.delete(references)?;
    }
    Ok(sizes.values().sum())
}
