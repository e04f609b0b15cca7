//! Keeps a restored data directory out of a database that its original still uses.
//!
//! The directory finds the database in `store.url` or in a moved shard's file, and neither says whether the original
//! is gone. The registrations that processes renew in each shard do.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use super::{DatabaseAccess, GenerationId, Installation, InstallationError, Record, stamp};
use crate::claim::Probation;
use crate::limits;
use crate::sql::postgres::{self, Server};

/// A process that has missed two renewals is gone.
const WATCH_TIME: Duration = limits::REGISTRATION_EVERY.saturating_mul(2);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl Installation {
    /// Checks that this directory may write to `databases`. After a restore that can take 20 s, once. Must not be
    /// called from async code.
    pub fn check_access(&self, databases: &[Server]) -> Result<(), InstallationError> {
        if databases.is_empty() {
            return Ok(());
        }
        if self.is_isolated {
            return Err(InstallationError::Isolated { databases: names(databases) });
        }

        let record = self.record()?;
        if let DatabaseAccess::Unchecked { restored_at_ms } = record.database_access {
            self.check_original(databases, &record)?;
            let is_in_use = self.is_in_use(databases, &record, restored_at_ms)?;
            let verdict = if is_in_use { DatabaseAccess::Refused } else { DatabaseAccess::Granted };
            // The first verdict stands: a later one may have seen this directory's own processes.
            self.update(|current| {
                if current.database_access == record.database_access {
                    current.database_access = verdict;
                }
            })?;
        }

        if self.record()?.database_access == DatabaseAccess::Granted {
            return Ok(());
        }
        Err(InstallationError::DatabaseInUse { data: self.data.clone(), databases: names(databases) })
    }

    /// Refuses the database of an original that is known to exist. While that is stopped, it renews nothing.
    fn check_original(&self, databases: &[Server], record: &Record) -> Result<(), InstallationError> {
        let probation = Probation::of(&self.data);
        let Some(original) = probation.as_ref().and_then(Probation::original) else { return Ok(()) };
        for database in databases {
            let shards = postgres::neighbours::list(database, &self.clock)?;
            let mut generations = shards.iter().map(stamp::restored_generation);
            if generations
                .any(|id| id != Some(record.identity.generation().id) && !is_restored_too(record, id))
            {
                let data = self.data.clone();
                let original = original.to_owned();
                return Err(InstallationError::OriginalExists {
                    data,
                    original,
                    databases: names(databases),
                });
            }
        }
        Ok(())
    }

    fn is_in_use(
        &self,
        databases: &[Server],
        record: &Record,
        restored_at_ms: i64,
    ) -> Result<bool, InstallationError> {
        let first = self.renewals(databases, record, restored_at_ms)?;
        if first.is_empty() {
            return Ok(false);
        }
        tracing::warn!(
            databases = names(databases),
            wait_max = ?WATCH_TIME,
            "this directory was restored; checking whether other processes still use its database"
        );

        let deadline = self.clock.now() + WATCH_TIME;
        while self.record()?.database_access == record.database_access {
            thread::sleep(POLL_INTERVAL);
            let is_last = self.clock.now() >= deadline;
            if !self.renewals(databases, record, restored_at_ms)?.is_subset(&first) {
                return Ok(true);
            }
            if is_last {
                break;
            }
        }
        Ok(false)
    }

    /// The last renewals of the processes that may be the original's.
    fn renewals(
        &self,
        databases: &[Server],
        record: &Record,
        restored_at_ms: i64,
    ) -> Result<BTreeSet<i64>, InstallationError> {
        let mut renewals = BTreeSet::new();
        for database in databases {
            for meta in postgres::neighbours::list(database, &self.clock)? {
                let generation = stamp::restored_generation(&meta);
                // The directory has moved the shard there since its restore.
                if generation == Some(record.identity.generation().id) {
                    continue;
                }

                // If the database was restored too, hosts that started after this directory's restore are part of the
                // same recovery.
                for process in postgres::history::registrations(&meta) {
                    if !is_restored_too(record, generation) || process.started_at / 1000 < restored_at_ms {
                        renewals.insert(process.renewed_at);
                    }
                }
            }
        }
        Ok(renewals)
    }
}

/// Whether a shard of `generation` was restored since the directory last used it.
fn is_restored_too(record: &Record, generation: Option<GenerationId>) -> bool {
    generation.is_some_and(|id| record.sets.values().all(|set| set.identity.generation().id != id))
}

pub(super) fn names(databases: &[Server]) -> String {
    databases.iter().map(Server::to_string).collect::<Vec<_>>().join(", ")
}
