//! Runs rounds, and prunes, in the process that archives.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use seawall_net::host::chain;
use seawall_policy::Mono;
use seawall_store::installation::Record;
use seawall_store::uploads::Shards;

use super::{FileStore, Report, Uploads};
use crate::metrics::SourceMetrics;
use crate::time::DAY;
use crate::{Error, Repository};

/// The longest time between two looks at the rows, which cost no request to the storage.
const INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// The pause after a failure doubles between these.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);

/// What a pool has copies of.
#[derive(Clone, Copy)]
enum Source<'a> {
    Files(&'a FileStore),
    History,
}

/// What is known of one source.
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
        let mut sources: Vec<Source<'_>> = self.stores.iter().map(Source::Files).collect();
        sources.extend(self.history.is_some().then_some(Source::History));
        let mut states: Vec<State> = sources.iter().map(|_| State::default()).collect();
        loop {
            for (source, state) in sources.iter().zip(&mut states) {
                if state.due.is_none_or(|due| due <= self.clock.now()) {
                    let pause = self.attempt(repository, *source, state, metrics);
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
        source: Source<'_>,
        state: &mut State,
        metrics: &SourceMetrics,
    ) -> Duration {
        let (system, what) = match source {
            Source::Files(store) => (store.system, "uploaded files"),
            Source::History => (seawall_history::index::SET, "the history tier"),
        };
        let report = |error: String| {
            metrics.uploads_failures.inc();
            tracing::error!(system, error, "the backup of {what} has failed");
        };
        let outcome = self.has_run_here(system).then(|| match source {
            Source::Files(store) => self.step(repository, store, state),
            Source::History => self.history_step(repository, state),
        });
        match outcome {
            Some(Ok(problems)) => {
                problems.into_iter().for_each(report);
                state.retry_pause = Duration::ZERO;
                return INTERVAL_MAX;
            }
            // A database may take minutes to start, and has alerts of its own.
            Some(Err(Error::FileTable { .. } | Error::SegmentTable(_)))
                if state.retry_pause < RETRY_PAUSE_MAX => {}
            // The first failure is often a claim that is being taken.
            Some(Err(error)) if !state.retry_pause.is_zero() => report(chain(&error)),
            Some(Err(_)) | None => {}
        }
        state.retry_pause = (state.retry_pause * 2).clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
        state.retry_pause
    }

    /// A host that has never run a system need not reach its database or its file store.
    fn has_run_here(&self, system: &str) -> bool {
        let is_recorded = |record: Option<Record>| record.is_some_and(|it| it.sets.contains_key(system));
        !matches!(self.shards, Shards::Databases(_)) || Record::read(&self.data).map_or(true, is_recorded)
    }

    fn history_step(&self, repository: &Repository, state: &mut State) -> Result<Vec<String>, Error> {
        let history = self.history();
        let Some(index) = history.index()? else { return Ok(Vec::new()) };
        // After a promotion, the same segments do not mean that nothing has happened.
        let contents = (index.segments, index.histories);
        self.round_if_due(repository, state, contents, || history.round(repository, &index.marker))
    }

    fn round_if_due(
        &self,
        repository: &Repository,
        state: &mut State,
        contents: impl Hash,
        round: impl FnOnce() -> Result<Report, Error>,
    ) -> Result<Vec<String>, Error> {
        let mut rows = DefaultHasher::new();
        contents.hash(&mut rows);
        let rows = rows.finish();
        drop(contents);

        // A round lists the pool, at a request per 500 files, so an idle system has one a day.
        let now = self.clock.now();
        let idle_max = DAY.min(self.config.keep.archive);
        let mut problems = Vec::new();
        if state.settled.is_none_or(|(settled, at)| settled != rows || now.since(at) >= idle_max) {
            let report = round()?;
            state.missing = report.missing;
            state.settled = report.problems.is_empty().then_some((rows, now));
            problems = report.problems;
            if self.config.prune {
                problems.extend(super::prune(repository, false).err().map(|error| chain(&error)));
            }
        }
        Ok(problems)
    }

    /// Returns the problems that an early retry would not solve.
    fn step(
        &self,
        repository: &Repository,
        store: &FileStore,
        state: &mut State,
    ) -> Result<Vec<String>, Error> {
        let Some(inventory) = self.inventory(store)? else { return Ok(Vec::new()) };
        let round = || self.round(repository, store, &inventory.marker);
        let mut problems = self.round_if_due(repository, state, inventory.files, round)?;

        if !state.is_complete {
            let report = self.complete(store.system)?;
            state.is_complete = report.problems.is_empty();
            problems.extend(report.problems);
        }
        Ok(problems)
    }
}
