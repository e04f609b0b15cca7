//! Puts files back into a file store, and checks that it could be done.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs;

use parking_lot::Mutex;
use seawall_net::host::chain;
use seawall_store::installation::{Engine, Installation, Record};
use seawall_store::objects::Location;
use seawall_store::uploads::{FileRow, Inventory, MARKER_CONTENTS, MARKER_PREFIX, Shards, claim_location};

use super::pool::{Index, Pool, file_id};
use super::session::{Directory, Session, for_each, optional};
use super::{FileStore, Report, Uploads, backups};
use crate::Error;

const NOT_RESTORED: &str =
    "cannot be restored (`seawall files restore --forget-missing` continues without them)";

/// A file store, compared with the rows.
struct Comparison<'a> {
    uploads: &'a Uploads,
    store: &'a FileStore,
    session: Session,
    inventory: Inventory,
    /// The sizes of its objects, by key.
    present: HashMap<String, u64>,
}

impl Uploads {
    /// Puts back the files of a restored system. A shared file store is written only if it is lost or `takes_over`
    /// is set: this may be a rehearsal. Otherwise `seawall up` does so, once it holds the claim.
    pub fn restore(&self, system: &str, takes_over: bool) -> Result<Report, Error> {
        let Some(found) = Comparison::new(self, system)? else { return Ok(Report::default()) };
        let writes = !found.store.is_shared || !found.has_marker() || takes_over;
        let (report, _) = found.put_back(writes)?;

        // An incomplete shared store may be a wrong URL or a missing mount, and must not pass for the right one.
        if report.missing == 0 || !found.store.is_shared {
            found.write_marker()?;
        }
        Ok(report)
    }

    /// Puts back what the file store of a live system has lost, from the backups if there are any. With
    /// `forgets_missing`, the system gives up the files that are in no backup.
    pub fn repair(&self, system: &str, forgets_missing: bool) -> Result<Report, Error> {
        let Some(found) = Comparison::new(self, system)? else { return Ok(Report::default()) };
        let table_error = |source| Error::FileTable { system: found.store.system, source: Box::new(source) };

        // A restored directory may lead to the original's database, and so to its rows and its claim.
        let databases = self.shards.databases(system, &self.clock).map_err(table_error)?;
        Installation::open(&self.data)?.check_access(&databases)?;
        found.check_claim()?;
        if let Location::Directory(path) = &found.store.location {
            path.ancestors().find(|path| path.exists()).map_or(Ok(()), crate::check_user)?;
        }
        let (mut report, lost) = found.put_back(true)?;

        if forgets_missing && lost.len() == report.missing {
            self.shards.release(system, &lost, &self.clock).map_err(table_error)?;
            report.problems.clear();
        }
        if report.problems.is_empty() {
            found.write_marker()?;
        }
        Ok(report)
    }

    /// Whether a restore may have left the data directory without the files of `system`: with the rows in PostgreSQL, it
    /// could not know them.
    #[must_use]
    pub fn needs_refill(&self, system: &str) -> bool {
        let Some(FileStore { location: Location::Directory(path), is_shared: false, .. }) =
            self.store(system)
        else {
            return false;
        };
        let Ok(Some(record)) = Record::read(&self.data) else { return false };
        let is_marker = |entry: fs::DirEntry| entry.file_name().to_string_lossy().starts_with(MARKER_PREFIX);
        record.identity.is_restored()
            && record.sets.get(system).is_some_and(|set| set.engine == Engine::Postgres)
            && !fs::read_dir(path).is_ok_and(|entries| entries.flatten().any(is_marker))
    }

    /// Completes such a restore. It writes only to the data directory, and so needs no claim.
    pub fn refill(&self, system: &str) -> Result<Report, Error> {
        // The system's start and the archiver would otherwise download every file twice.
        static RUNNING: Mutex<()> = Mutex::new(());
        let _running = RUNNING.lock();
        self.restore(system, false)
    }

    /// Puts back the files whose rows a restore or a failover has brought back. Leaves any other store without its
    /// marker alone.
    pub fn complete(&self, system: &str) -> Result<Report, Error> {
        if self.needs_refill(system) {
            return self.refill(system);
        }
        let Some(found) = Comparison::new(self, system)?.filter(Comparison::has_marker) else {
            return Ok(Report::default());
        };
        if !found.absent().iter().any(|file| file.is_in_use) {
            return Ok(Report::default());
        }

        found.check_claim()?;
        let (report, _) = found.put_back(true)?;
        if report.copied > 0 {
            tracing::info!(system, files = report.copied, "uploaded files restored");
        }
        Ok(report)
    }

    /// Checks that every file in use has a copy. With `reads_all`, reads the copies, also those of deleted files.
    pub fn verify(&self, system: &str, reads_all: bool) -> Result<Report, Error> {
        let Some(store) = self.store(system) else { return Ok(Report::default()) };
        let Some(inventory) = self.inventory(store)? else { return Ok(Report::default()) };
        let session = Session::new(&self.config, &self.clock)?;
        let pool = Pool::open(&session, system, &inventory.marker)?;

        let in_use = inventory.files.iter().filter(|file| file.is_in_use);
        let mut unconfirmed: Vec<&FileRow> =
            in_use.filter(|file| !self.is_in_snapshot(system, file)).collect();
        let mut index = pool.index()?;
        unconfirmed.retain(|file| check_listed(&index, file).is_err());
        if !unconfirmed.is_empty() {
            std::thread::sleep(super::copier::SETTLE_TIME);
            index = pool.index()?;
        }

        let mut report = Report::of(&inventory);
        let failures: Vec<Error> =
            unconfirmed.iter().filter_map(|file| check_listed(&index, file).err()).collect();
        report.add_missing(store, "are in no backup", &failures);
        if reads_all {
            report.problems.extend(read_all(&session, &pool, &index, "uploaded files or thumbnails")?);
        }
        Ok(report)
    }

    /// The snapshots of release 0.2.0 hold the files themselves.
    fn is_in_snapshot(&self, system: &str, file: &FileRow) -> bool {
        let Shards::Restored(data) = &self.shards else { return false };
        let directory = data.join(seawall_store::uploads::DIRECTORY).join(system);
        file.objects().all(|(key, _)| directory.join(key).exists())
    }
}

impl<'a> Comparison<'a> {
    fn new(uploads: &'a Uploads, system: &str) -> Result<Option<Comparison<'a>>, Error> {
        let Some(store) = uploads.store(system) else { return Ok(None) };
        let Some(inventory) = uploads.inventory(store)? else { return Ok(None) };
        let session = Session::new(&uploads.config, &uploads.clock)?;
        let objects = optional(session.file_store(store))?.map(|found| found.list("")).transpose()?;
        let present = objects.into_iter().flatten().map(|object| (object.key, object.size)).collect();
        Ok(Some(Comparison { uploads, store, session, inventory, present }))
    }

    fn has_marker(&self) -> bool {
        self.present.contains_key(&self.inventory.marker)
    }

    /// The served files that the store lacks. An unclaimed one counts, since a post may still take it.
    fn absent(&self) -> Vec<&FileRow> {
        let is_absent =
            |file: &&FileRow| file.objects().any(|(key, size)| self.present.get(&key) != Some(&size));
        self.inventory.files.iter().filter(|file| !file.is_released).filter(is_absent).collect()
    }

    fn check_claim(&self) -> Result<(), Error> {
        let Comparison { uploads, store, session, inventory, .. } = self;
        if let Some(own) = inventory.identity.as_ref().filter(|_| store.is_shared)
            && let Some(claims) = optional(session.open(&claim_location(&store.location, own), &store.s3))?
            && session.is_claimed_by_other(claims, own, &uploads.data)?
        {
            return Err(Error::Refused(format!(
                "no files are put back while another copy of the installation holds {}; stop that one and start \
                 this one, or run `seawall installation take-over`",
                self.store.location
            )));
        }
        Ok(())
    }

    fn create(&self) -> Result<Directory<'_>, Error> {
        self.store.location.create()?;
        self.session.file_store(self.store)
    }

    fn write_marker(&self) -> Result<(), Error> {
        if self.has_marker() {
            return Ok(());
        }
        self.create()?.write(&self.inventory.marker, MARKER_CONTENTS.to_vec())
    }

    /// Reads the absent files from the backups, and stores them if `writes`. Also returns those that no key would help.
    fn put_back(&self, writes: bool) -> Result<(Report, Vec<&FileRow>), Error> {
        let mut report = Report::of(&self.inventory);
        let absent = self.absent();
        if absent.is_empty() {
            return Ok((report, Vec::new()));
        }

        let open = || Pool::open(&self.session, self.store.system, &self.inventory.marker);
        let pool = self.session.config.is_enabled().then(open).transpose()?;
        let index = pool.as_ref().map(Pool::index).transpose()?.unwrap_or_default();
        let target = writes.then(|| self.create()).transpose()?;
        let mut failures = for_each(&absent, |file| {
            for (key, _) in file.objects() {
                let Some(pool) = &pool else { return Err(Error::NoCopy { key }) };
                let contents = pool.get(&index, &key)?;
                target.as_ref().map_or(Ok(()), |target| target.write(&key, contents))?;
            }
            Ok(())
        })?;

        // A file that a user has deleted meanwhile must not come back.
        let now = self.uploads.same_inventory(self.store, &self.inventory.marker)?;
        let served: HashSet<&str> =
            now.files.iter().filter(|file| !file.is_released).map(|file| &*file.id).collect();
        if let Some(target) = &target {
            report.copied = absent.len() - failures.len();
            let deleted = absent.iter().filter(|file| !served.contains(&*file.id));
            let backed_up = deleted.filter(|file| check_listed(&index, file).is_ok());
            target
                .delete(&backed_up.flat_map(|file| file.objects()).map(|(key, _)| key).collect::<Vec<_>>())?;
        }

        failures.retain(|(file, _)| file.is_in_use && served.contains(&*file.id));
        let is_lost = |error: &Error| matches!(error, Error::NoCopy { .. } | Error::Damaged { .. });
        failures.sort_by_key(|(_, error)| is_lost(error));
        let lost = failures.iter().filter(|(_, error)| is_lost(error)).map(|(file, _)| **file).collect();
        let errors: Vec<Error> = failures.into_iter().map(|(_, error)| error).collect();
        let state = if errors.iter().all(is_lost) { NOT_RESTORED } else { "cannot be restored" };
        report.add_missing(self.store, state, &errors);
        Ok((report, lost))
    }
}

fn check_listed(index: &Index, file: &FileRow) -> Result<(), Error> {
    let unlisted = file.objects().find(|(key, _)| index.copies(key).next().is_none());
    unlisted.map_or(Ok(()), |(key, _)| Err(Error::NoCopy { key }))
}

/// Describes the objects, of any restorable moment, that have no readable copy.
pub(super) fn read_all(
    session: &Session,
    pool: &Pool<'_>,
    index: &Index,
    what: &str,
) -> Result<Option<String>, Error> {
    let ledger = optional(session.own_backups())?.map(|host| backups::read_ledger(&host, &pool.path));
    let ledger = ledger.transpose()?.flatten().unwrap_or_default();
    let needed = index.references.iter().filter(|(id, _)| ledger.needs(id) != Some(false));
    let keys: BTreeSet<String> =
        needed.flat_map(|(_, references)| references).map(|it| it.object()).collect();
    let keys: Vec<String> = keys.into_iter().collect();

    let failures = for_each(&keys, |key| match pool.get(index, key) {
        // It is being copied, or was pruned since the listing.
        Err(Error::NoCopy { .. }) if ledger.needs(file_id(key)).is_none() => Ok(()),
        contents => optional(contents).map(drop),
    })?;
    Ok(failures
        .first()
        .map(|(_, first)| format!("{} {what} have no readable copy: {}", failures.len(), chain(first))))
}
