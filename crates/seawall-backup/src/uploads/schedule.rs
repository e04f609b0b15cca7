//! Runs rounds, and prunes, in the process that archives.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use seawall_net::host::chain;
use seawall_policy::Mono;
use seawall_store::installation::Record;
use seawall_store::uploads::Shards;

use super::{FileStore, Uploads};
use crate::metrics::SourceMetrics;
use crate::time::DAY;
use crate::{Error, Repository};

/// The longest time between two looks at the rows, which cost no request to the storage.
const INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// The pause after a failure doubles between these.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);

/// What is known of one system.
#[derive(Default)]
struct State {
    /// A hash of the rows at the last round that found every file backed up, and its time.
    settled: Option<(u64, Mono)>,
    /// Whether the file store was found complete since this process started.
    is_complete: bool,
    missing: usize,
    due: Option<Mono>,
    retry_pause: Duration,
}

impl Uploads {
    /// Keeps the backups of files complete and pruned, until `sleep` returns false.
    pub(crate) fn maintain(
        &self,
        repository: &Repository,
        metrics: &SourceMetrics,
        sleep: &dyn Fn(Duration) -> bool,
    ) {
        let mut states: Vec<State> = self.stores.iter().map(|_| State::default()).collect();
        loop {
            for (store, state) in self.stores.iter().zip(&mut states) {
                if state.due.is_none_or(|due| due <= self.clock.now()) {
                    let pause = self.attempt(repository, store, state, metrics);
                    state.due = Some(self.clock.now() + pause.min(self.config.snapshot_every));
                }
            }
            metrics.uploads_missing.set(states.iter().map(|state| state.missing as i64).sum());

            let Some(due) = states.iter().filter_map(|state| state.due).min() else { return };
            if !sleep(due.since(self.clock.now())) {
                return;
            }
        }
    }

    /// Returns the pause before the next attempt.
    fn attempt(
        &self,
        repository: &Repository,
        store: &FileStore,
        state: &mut State,
        metrics: &SourceMetrics,
    ) -> Duration {
        let report = |error: String| {
            metrics.uploads_failures.inc();
            tracing::error!(system = store.system, error, "the backup of uploaded files has failed");
        };
        match self.has_run_here(store).then(|| self.step(repository, store, state)) {
            Some(Ok(problems)) => {
                problems.into_iter().for_each(report);
                state.retry_pause = Duration::ZERO;
                return INTERVAL_MAX;
            }
            // A database may take minutes to start, and has alerts of its own.
            Some(Err(Error::FileTable { .. })) if state.retry_pause < RETRY_PAUSE_MAX => {}
            // The first failure is often a claim that is being taken.
            Some(Err(error)) if !state.retry_pause.is_zero() => report(chain(&error)),
            Some(Err(_)) | None => {}
        }
        state.retry_pause = (state.retry_pause * 2).clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
        state.retry_pause
    }

    /// A host that has never run a system need not reach its database or its file store.
    fn has_run_here(&self, store: &FileStore) -> bool {
        let is_recorded =
            |record: Option<Record>| record.is_some_and(|it| it.sets.contains_key(store.system));
        !matches!(self.shards, Shards::Databases(_)) || Record::read(&self.data).map_or(true, is_recorded)
    }

    /// Returns the problems that an early retry would not solve.
    fn step(
        &self,
        repository: &Repository,
        store: &FileStore,
        state: &mut State,
    ) -> Result<Vec<String>, Error> {
        let Some(inventory) = self.inventory(store)? else { return Ok(Vec::new()) };
        let mut rows = DefaultHasher::new();
        inventory.files.hash(&mut rows);
        let rows = rows.finish();
        drop(inventory.files);

        // A round lists the pool, at a request per 500 files, so an idle system has one a day.
        let now = self.clock.now();
        let idle_max = DAY.min(self.config.keep.archive);
        let mut problems = Vec::new();
        if state.settled.is_none_or(|(settled, at)| settled != rows || now.since(at) >= idle_max) {
            let report = self.round(repository, store, &inventory.marker)?;
            state.missing = report.missing;
            state.settled = report.problems.is_empty().then_some((rows, now));
            problems = report.problems;
            if self.config.prune {
                problems.extend(super::prune(repository, false).err().map(|error| chain(&error)));
            }
        }

        if !state.is_complete {
            let report = self.complete(store.system)?;
            if report.copied > 0 {
                tracing::info!(system = store.system, files = report.copied, "uploaded files restored");
            }
            state.is_complete = report.problems.is_empty();
            problems.extend(report.problems);
        }
        Ok(problems)
    }
}
