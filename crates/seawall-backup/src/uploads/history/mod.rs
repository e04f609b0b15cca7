//! Backs up the segments of chat's history tier.
//!
//! The rows of `chat_segments` say which segments a moment has. The mover has the copier store a segment before it
//! commits that row, so no backup names a segment without a copy. A round copies from the keyspace what moved while
//! backups were off or had other keys, and keeps the ledger for pruning.

mod repair;
mod round;

use std::collections::{BTreeSet, HashSet};
use std::fs;

use seawall_history::index::{self, COPY_DIRECTORY, POOL, backup_id, backup_key};
use seawall_history::{Client, Segment};
use seawall_net::host::chain;
use seawall_store::installation::Identity;

use super::backups::{self, LEDGER_SUFFIX};
use super::pool::{Index, Pool};
use super::restore::read_all;
use super::session::{Session, for_each, optional};
use super::{Report, Uploads};
use crate::{Error, Repository};

pub use repair::Repair;

type Failures<'a> = Vec<(&'a Segment, Error)>;

/// All methods block. Their reports count segments, and have any error as a problem.
pub struct HistoryBackup<'a> {
    pub(super) uploads: &'a Uploads,
}

/// The index of an installation that has used the tier.
pub(super) struct Indexed {
    identity: Option<Identity>,
    pub(super) histories: BTreeSet<String>,
    pub(super) marker: String,
    pub(super) segments: Vec<Segment>,
}

impl HistoryBackup<'_> {
    /// Whether `chat.history.nodes` is set.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.uploads.history.as_ref().is_some_and(seawall_history::Config::is_enabled)
    }

    /// Whether a mover has run on the shards; `None` if their index cannot be read.
    #[must_use]
    pub fn was_used(&self) -> Option<bool> {
        self.index().ok().map(|indexed| indexed.is_some())
    }

    /// Checks that every indexed segment has a copy. With `reads_all`, also that those of all other moments have one, and
    /// reads the copies. Does not need the cluster.
    #[must_use]
    pub fn verify(&self, reads_all: bool) -> Report {
        self.report(|indexed| {
            let session = self.session()?;
            let pool = Pool::open(&session, POOL, &indexed.marker)?;
            let copies = pool.index()?;

            let keys = indexed.segments.iter().map(backup_key);
            let absent = keys.filter(|key| copies.copies(key).next().is_none());
            let errors: Vec<Error> = absent.map(|key| Error::NoCopy { key }).collect();
            let mut report = indexed.report("are in no backup (`seawall backup run` copies them)", &errors);
            if reads_all {
                report.problems.extend(read_all(&session, &pool, &copies, "history segments")?);
                report.problems.extend(self.verify_other_moments(&session, &pool, &indexed)?);
            }
            Ok(report)
        })
    }

    /// Describes the segments that the ledger has seen in the time of a retained backup, and that the pool does not list.
    fn verify_other_moments(
        &self,
        session: &Session,
        pool: &Pool<'_>,
        indexed: &Indexed,
    ) -> Result<Option<String>, Error> {
        let Some(host) = optional(session.own_backups())? else { return Ok(None) };
        let Some(mut ledger) = backups::read_ledger(&host, &pool.path)? else { return Ok(None) };

        // Listed after the ledger and before the backups, so that neither a new nor a pruned copy looks lost.
        let copies = pool.index()?;
        let checked: HashSet<String> = indexed.segments.iter().map(backup_id).collect();
        let needed = ledger.needed().map(|(id, _)| id.to_owned());
        let mut lost: Vec<String> =
            needed.filter(|id| !copies.references.contains_key(id) && !checked.contains(id)).collect();
        if !lost.is_empty() {
            let repository = Repository::open(&self.uploads.config, self.uploads.clock.clone())?;
            ledger.set_backups(&backups::list(session, &repository, &ledger)?);
            lost.retain(|id| ledger.needs(id) == Some(true));
        }

        Ok(lost.first().map(|first| {
            format!(
                "{} history segments of other moments are in no backup, such as {first}; `seawall backup run` copies \
                 current ones. Put the others back, or accept their loss by deleting this host's {}{LEDGER_SUFFIX}",
                lost.len(),
                pool.path
            )
        }))
    }

    /// Writes the segments into the data directory, for a copy that may not connect to the cluster.
    #[must_use]
    pub fn extract(&self) -> Report {
        self.report(|indexed| {
            let session = self.session()?;
            let pool = Pool::open(&session, POOL, &indexed.marker)?;
            let copies = pool.index()?;
            let directory = self.uploads.data.join(COPY_DIRECTORY);
            fs::create_dir_all(&directory).map_err(Error::file("create", &directory))?;

            let failures = for_each(&indexed.segments, |segment| {
                let path = directory.join(segment.name());
                fs::write(&path, read_copy(&pool, &copies, segment)?).map_err(Error::file("write", &path))
            })?;
            Ok(indexed.report("cannot be restored", &errors(failures)))
        })
    }

    fn report(&self, work: impl FnOnce(Indexed) -> Result<Report, Error>) -> Report {
        let result = self.index().and_then(|indexed| indexed.map_or_else(|| Ok(Report::default()), work));
        result.unwrap_or_else(|error| failure(&error))
    }

    /// `None` if the tier was never used.
    pub(super) fn index(&self) -> Result<Option<Indexed>, Error> {
        if self.uploads.history.is_none() {
            return Ok(None);
        }
        let index = index::Index::read(&self.uploads.shards, &self.uploads.clock).map_err(table_error)?;
        match index.marker {
            Some(marker) => Ok(Some(Indexed { identity: index.identity, histories: index.histories, marker, segments: index.segments })),
            None if index.segments.is_empty() => Ok(None),
            None => Err(Error::Refused(
                "chat's first shard has lost the name of the segments' backups; the mover's next pass creates one".to_owned(),
            )),
        }
    }

    fn same_index(&self, marker: &str) -> Result<Indexed, Error> {
        let indexed = self.index()?.filter(|indexed| indexed.marker == marker);
        indexed.ok_or_else(|| Error::Refused("the shards of chat were replaced; try again".to_owned()))
    }

    /// Drops the failures of segments that have left the index meanwhile.
    fn retain_indexed(&self, marker: &str, failures: &mut Failures<'_>) -> Result<(), Error> {
        if !failures.is_empty() {
            let current: HashSet<Segment> = self.same_index(marker)?.segments.into_iter().collect();
            failures.retain(|(segment, _)| current.contains(*segment));
        }
        Ok(())
    }

    fn session(&self) -> Result<Session, Error> {
        Session::new(&self.uploads.config, &self.uploads.clock)
    }

    fn client(&self) -> Result<Client, Error> {
        match &self.uploads.history {
            Some(config) if config.is_enabled() => Ok(Client::new(config)?),
            _ => Err(Error::Refused("chat.history.nodes is not set; pass chat's --config".to_owned())),
        }
    }
}

impl Indexed {
    /// One problem for all `errors`, with the first as its cause.
    fn report(&self, state: &str, errors: &[Error]) -> Report {
        let files = self.segments.len();
        let missing = errors.len();
        let problem = errors
            .first()
            .map(|first| format!("{missing} of {files} history segments {state}: {}", chain(first)));
        Report { files, copied: 0, missing, problems: problem.into_iter().collect() }
    }
}

fn failure(error: &Error) -> Report {
    Report { problems: vec![format!("the history tier: {}", chain(error))], ..Report::default() }
}

fn read_copy(pool: &Pool<'_>, copies: &Index, segment: &Segment) -> Result<Vec<u8>, Error> {
    let key = backup_key(segment);
    let body = pool.get(copies, &key)?;
    if segment.matches(&body) { Ok(body) } else { Err(Error::damaged(&key, "it does not match the index")) }
}

fn errors(failures: Failures<'_>) -> Vec<Error> {
    failures.into_iter().map(|(_, error)| error).collect()
}

fn table_error(source: seawall_store::moving::MoveError) -> Error {
    Error::SegmentTable(Box::new(source))
}
