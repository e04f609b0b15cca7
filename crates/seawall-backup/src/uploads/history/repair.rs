//! Puts indexed segments back into the keyspace. The copies of others, such as erased ones, stay in the backups.

use std::sync::atomic::{AtomicUsize, Ordering};

use seawall_history::Error::{Corrupt, Missing, Unavailable, Unclaimed};
use seawall_history::index::{self, POOL, SET, backup_key};
use seawall_history::{Client, Segment};
use seawall_store::installation::{Identity, Installation};

use super::{Failures, HistoryBackup, Indexed, errors, failure, read_copy, table_error};
use crate::uploads::Report;
use crate::uploads::pool::Pool;
use crate::uploads::session::{Session, for_each};
use crate::{Error, Progress};

const NEVER_USED: &str = "found no chat database that has used it; check --data and store.url. A database that was \
                          restored to a moment before its first use needs a new chat.history.keyspace";
/// Segments between two updates of the progress.
const SEGMENTS_PER_UPDATE: usize = 256;

/// What a repair may do besides adding segments.
#[derive(Debug, Clone, Copy, Default)]
pub struct Repair {
    /// Take the keyspace from another generation of the installation, or from a clone.
    pub takes_over: bool,
    /// Unindex the segments that exist nowhere.
    pub forgets_missing: bool,
}

impl HistoryBackup<'_> {
    /// Reads every indexed segment from the keyspace, and restores the missing and the corrupt ones. Chat may be running.
    #[must_use]
    pub fn repair(&self, options: Repair, progress: Progress<'_>) -> Report {
        self.try_repair(options, progress).unwrap_or_else(|error| failure(&error))
    }

    fn try_repair(&self, options: Repair, progress: Progress<'_>) -> Result<Report, Error> {
        let uploads = self.uploads;
        let indexed = self.index()?.ok_or_else(|| Error::Refused(NEVER_USED.to_owned()))?;
        let unidentified = || Error::Refused("chat's shards have no identity; start chat once".to_owned());
        let own = indexed.identity.as_ref().ok_or_else(unidentified)?;

        // A restored directory may lead to the original's database, and so to its identity.
        let databases = uploads.shards.databases(SET, &uploads.clock).map_err(table_error)?;
        if !databases.is_empty() {
            Installation::open(&uploads.data)?.check_access(&databases)?;
        }

        let session = self.session()?;
        let client = self.client()?;
        let is_held = session.block_on(prepare(&client, own, options))?;
        let (copied, failures) = put_back(&session, &client, &indexed, own, options, progress)?;
        let report = Report { copied, ..self.report_or_forget(&indexed, failures, options)? };

        // An incomplete keyspace may be the wrong one, and must not pass for the right one.
        if !is_held && report.problems.is_empty() {
            session.block_on(client.take_over(own))?;
        }
        Ok(report)
    }

    fn report_or_forget(
        &self,
        indexed: &Indexed,
        mut failures: Failures<'_>,
        options: Repair,
    ) -> Result<Report, Error> {
        self.retain_indexed(&indexed.marker, &mut failures)?;

        // After any other failure, such as a wrong key, the copy may still be intact.
        let is_lost =
            |(_, error): &(&Segment, Error)| matches!(error, Error::NoCopy { .. } | Error::Damaged { .. });
        failures.sort_by_key(is_lost);
        if !failures.iter().all(is_lost) {
            return Ok(indexed.report("cannot be restored", &errors(failures)));
        }

        let segments: Vec<Segment> = failures.iter().map(|(segment, _)| **segment).collect();
        let messages: i64 = segments.iter().map(|segment| segment.messages).sum();
        let state = format!(
            "are neither in the keyspace nor in the backups (check chat.history and backup.url; \
             `seawall history restore --forget-missing` deletes their {messages} messages)"
        );
        let mut report = indexed.report(&state, &errors(failures));
        if options.forgets_missing {
            index::forget(&self.uploads.shards, &segments, &self.uploads.clock).map_err(table_error)?;
            report.problems.clear();
        }
        Ok(report)
    }
}

/// Returns the number of restored segments, and those that the keyspace still lacks.
fn put_back<'a>(
    session: &Session,
    client: &Client,
    indexed: &'a Indexed,
    own: &Identity,
    options: Repair,
    progress: Progress<'_>,
) -> Result<(usize, Failures<'a>), Error> {
    let pool = session.config.is_enabled().then(|| Pool::open(session, POOL, &indexed.marker)).transpose()?;
    let copies = pool.as_ref().map(Pool::index).transpose()?.unwrap_or_default();
    let read = |segment: &Segment| match &pool {
        Some(pool) => read_copy(pool, &copies, segment),
        None => Err(Error::NoCopy { key: backup_key(segment) }),
    };

    let copied = AtomicUsize::new(0);
    let repair = |segment: &Segment| -> Result<(), Error> {
        let body = match session.block_on(client.get(segment)) {
            // The former holder's collector may have deleted it on some replicas only.
            Ok(body) if options.takes_over => {
                if session.block_on(client.restore_unless_confirmed(own, segment, &body))? {
                    copied.fetch_add(1, Ordering::Relaxed);
                }
                return Ok(());
            }
            Ok(_) => return Ok(()),
            Err(Missing(_) | Corrupt(_)) => read(segment)?,
            // While a replica is down, a segment can be written, but is not known to be lost.
            Err(error @ Unavailable(_)) => read(segment).map_err(|_| error)?,
            Err(error) => return Err(error.into()),
        };
        // If it was erased meanwhile, no read finds it, and the collector deletes it again.
        session.block_on(client.restore(own, segment, &body))?;
        copied.fetch_add(1, Ordering::Relaxed);
        Ok(())
    };

    let total = bytes(&indexed.segments);
    let mut done = 0;
    let mut failures = Vec::new();
    for batch in indexed.segments.chunks(SEGMENTS_PER_UPDATE) {
        progress(done, total);
        failures.extend(for_each(batch, repair)?);
        done += bytes(batch);
    }
    Ok((copied.into_inner(), failures))
}

fn bytes(segments: &[Segment]) -> u64 {
    segments.iter().map(|segment| segment.bytes as u64).sum()
}

/// Makes sure that `own` may write to the keyspace. Returns false if it is unclaimed.
async fn prepare(client: &Client, own: &Identity, options: Repair) -> Result<bool, Error> {
    let is_held = match client.check_holder(own).await {
        Err(Unclaimed) if options.forgets_missing && !options.takes_over => {
            return Err(Error::Refused(
                "this keyspace is new, and the segments may be in another; check chat.history, and add --take-over \
                 if the old one is lost".to_owned(),
            ));
        }
        Err(Unclaimed) => false,
        // Before any segment is checked, since the former holder's collector could still delete it.
        Ok(()) | Err(seawall_history::Error::NotHolder(_)) if options.takes_over => {
            client.take_over(own).await?;
            true
        }
        Ok(()) => true,
        Err(error) => return Err(error.into()),
    };
    client.create_schema().await?;
    Ok(is_held)
}
