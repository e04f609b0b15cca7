//! A round: compares a system's rows with its pool, records both in the ledger, and copies what the pool lacks.

use std::collections::{BTreeMap, HashSet};

use seawall_net::host::chain;
use seawall_store::installation::Identity;
use seawall_store::objects::Location;
use seawall_store::uploads::{FileRow, Inventory};

use super::ledger::Sighting;
use super::pool::{Index, Pool, checksum};
use super::session::{Directory, Session, for_each, optional};
use super::{FileStore, Report, Uploads, backups};
use crate::{Error, Repository};

impl Uploads {
    /// Copies the files that are in no backup. The caller has claimed `repository`.
    pub fn back_up(&self, repository: &Repository) -> Result<Report, Error> {
        repository.check_encryption()?;

        let mut total = Report::default();
        for store in &self.stores {
            let round = self.inventory(store).and_then(|inventory| match inventory {
                Some(inventory) => self.round(repository, store, &inventory.marker),
                None => Ok(Report::default()),
            });
            // One system's failure must not keep the other's files out.
            let report =
                round.unwrap_or_else(|error| Report { problems: vec![chain(&error)], ..Report::default() });
            total.files += report.files;
            total.copied += report.copied;
            total.missing += report.missing;
            total.problems.extend(report.problems);
        }
        total.problems.extend(self.history().back_up(repository).problems);
        Ok(total)
    }

    pub(super) fn round(
        &self,
        repository: &Repository,
        store: &FileStore,
        marker: &str,
    ) -> Result<Report, Error> {
        let session = Session::new(&self.config, &self.clock)?;
        let pool = Pool::open(&session, store.system, marker)?;
        let host = session.own_backups()?;
        let mut ledger = backups::ledger_or_new(&host, &pool.path)?;

        // The order matters. A file of a listed backup has a row in `before`, or else was deleted and has a reference.
        // A file with a reference has a row in `after`, or else is deleted.
        let periods = backups::list(&session, repository, &ledger);
        let before = self.same_inventory(store, marker)?;
        let index = pool.index()?;
        let after = self.same_inventory(store, marker)?;

        match periods {
            Ok(periods) => {
                ledger.generation = after.identity.as_ref().map(Identity::label);
                ledger.set_backups(&periods);
                ledger.set_files(sightings(&before, &index, &after), self.clock.wall());
                backups::write_ledger(&host, &pool.path, &ledger)?;
            }
            Err(error) => {
                tracing::warn!(error = chain(&error), "cannot tell which backups refer to which files")
            }
        }
        self.copy_missing(&session, store, &pool, &index, &after)
    }

    pub(super) fn same_inventory(&self, store: &FileStore, marker: &str) -> Result<Inventory, Error> {
        let inventory = self.inventory(store)?.filter(|inventory| inventory.marker == marker);
        inventory
            .ok_or_else(|| Error::Refused(format!("the shards of {} were replaced; try again", store.system)))
    }

    fn copy_missing(
        &self,
        session: &Session,
        store: &FileStore,
        pool: &Pool<'_>,
        index: &Index,
        inventory: &Inventory,
    ) -> Result<Report, Error> {
        let lacks_copy = |file: &&FileRow| file.objects().any(|(key, _)| !pool.has_current(index, &key));
        let wanted: Vec<&FileRow> = inventory.files.iter().filter(lacks_copy).collect();
        let source = optional(session.file_store(store))?;

        let failures = for_each(&wanted, |file| {
            let absent = || Error::Refused(format!("{} does not exist", store.location));
            copy(store, source.as_ref().ok_or_else(absent)?, pool, file)
        })?;
        let mut report = Report { copied: wanted.len() - failures.len(), ..Report::of(inventory) };
        if failures.is_empty() {
            return Ok(report);
        }

        // A file may have been on its way in or out.
        let now = self.same_inventory(store, &inventory.marker)?;
        let in_use: HashSet<&str> =
            now.files.iter().filter(|file| file.is_in_use).map(|file| &*file.id).collect();
        let failures = failures.into_iter().filter(|(file, _)| file.is_in_use && in_use.contains(&*file.id));
        let state = format!(
            "cannot be backed up (check {}.files.url; if they are lost, run `seawall files restore`)",
            store.system
        );
        report.add_missing(store, &state, &failures.map(|(_, error)| error).collect::<Vec<_>>());
        Ok(report)
    }
}

fn sightings<'a>(
    before: &'a Inventory,
    index: &'a Index,
    after: &'a Inventory,
) -> BTreeMap<&'a str, Sighting> {
    let mut files: BTreeMap<&str, Sighting> =
        before.files.iter().map(|file| (&*file.id, Sighting::default())).collect();
    for (id, references) in &index.references {
        files.entry(id).or_default().references = checksum(references);
    }
    for file in &after.files {
        files.entry(&file.id).or_default().is_served = !file.is_released;
    }
    files
}

fn copy(store: &FileStore, source: &Directory<'_>, pool: &Pool<'_>, file: &FileRow) -> Result<(), Error> {
    for (key, size) in file.objects() {
        let place = || format!("{}/{key}", store.location);
        let contents = match source.read(&key) {
            // On a disk, one unreadable file says nothing about the others.
            Err(error) if matches!(store.location, Location::Directory(_)) => {
                return Err(Error::Refused(chain(&error)));
            }
            contents => contents?,
        };
        if contents.len() as u64 != size {
            return Err(Error::damaged(&place(), format!("it has {} of {size} bytes", contents.len())));
        }
        pool.add(&key, 0, &contents)?;
    }
    Ok(())
}
