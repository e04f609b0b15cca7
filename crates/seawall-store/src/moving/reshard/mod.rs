//! Splits a live shard in two, and moves whole shards between PostgreSQL databases.
//!
//! Both are transfers like a move's (see the parent module), into shards with new names. The transaction that
//! retires the source records the new layout, and decides the cutover. Clients then open the set again
//! ([`Outdated::Resharded`](crate::Outdated)), and whichever process comes first activates the new shards.
//!
//! No state is kept outside the shards: every command first reads what they say about themselves (`state`).
//! The retired shard keeps its rows, and its successors capture their changes, until the operation is completed
//! or rolled back. Only then may the next one begin, which makes repeating a command safe.

mod balance;
mod copies;
mod cutover;
mod engine;
mod fan_out;
mod forward;
mod rollback;
mod split;
mod state;

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use seawall_policy::Clock;

use self::state::SetState;
pub(super) use self::state::unfinished_command;
use super::MoveError;
use super::file::SqliteSource;
use super::progress::{MoveFailpoints, MoveReport, OnProgress, Progress};
use crate::error::OpenError;
use crate::installation::Installation;
use crate::layout::{ShardId, Storage, Survey};
use crate::limits;
use crate::sql::postgres::{PostgresSource, Server};
use crate::sql::schema::Migration;

/// A change to the shards of some shard sets. All methods block, and must not be called from async code.
pub struct Reshard {
    /// The data directory, which holds the shards if there are no databases.
    pub data: PathBuf,
    /// All databases of the installation.
    pub databases: Vec<Server>,
    /// The shard sets and their migrations: exactly one for a split. Sets without shards are skipped.
    pub sets: Vec<(&'static str, &'static [Migration])>,
    /// What to do.
    pub plan: Plan,
    /// The clock for deadlines and pauses.
    pub clock: Arc<dyn Clock>,
    /// Seed for jitter and for the history after a rollback. Use a different one each time.
    pub seed: u64,
    /// Failpoints for drills; none by default.
    pub failpoints: MoveFailpoints,
}

/// The kind of a [`Reshard`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Plan {
    /// Divides a shard's hash range in two. The lower half keeps the index and the database.
    Split {
        /// The shard's index. By default the largest shard, or the one that an earlier attempt chose.
        shard: Option<u32>,
        /// The database for the upper half, as an index into [`Reshard::databases`]; by default the shard's own.
        to: Option<usize>,
    },
    /// Moves shards until the databases differ by at most one shard, of each set and in total.
    Rebalance,
}

/// One shard that a plan replaces.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Step {
    /// The shard's name: `links-0`.
    pub shard: String,
    /// Its file or schema.
    pub from: String,
    /// The files or schemas that replace it, lower half first.
    pub to: Vec<String>,
}

/// A file or schema of a shard set.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardInfo {
    /// The shard's name: `links-0`.
    pub shard: String,
    /// Whether clients use it.
    pub state: ShardState,
    /// Its first and last shard-key hash. `None` unless it is active and its set is divided into ranges.
    pub range: Option<(i64, i64)>,
    /// The file, or the schema and its server.
    pub location: String,
    /// Rows in the system's own tables. On PostgreSQL, the server's estimate.
    pub rows: u64,
    /// Size on disk, with indexes.
    pub bytes: u64,
}

/// The role of a file or schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ShardState {
    /// Clients use it.
    Active,
    /// A copy that has not been switched to.
    Copying,
    /// It was replaced, and keeps its rows until [`Reshard::complete`].
    Retired,
    /// It was rolled back, and keeps its rows until [`Reshard::cancel`] or the next operation.
    Abandoned,
}

/// The replacement of one shard, with databases as indexes.
#[derive(Debug, Clone)]
struct Change {
    /// An index into the states of the sets.
    set: usize,
    source: ShardId,
    targets: Vec<(ShardId, usize)>,
}

impl Reshard {
    /// Lists the sets' files or schemas, whatever the plan. Changes nothing.
    pub fn shards(&self) -> Result<Vec<ShardInfo>, MoveError> {
        let mut all = Vec::new();
        for state in self.states(false)? {
            all.extend(state.describe()?);
        }
        Ok(all)
    }

    /// What [`Reshard::run`] has left to do. Changes nothing.
    pub fn steps(&self) -> Result<Vec<Step>, MoveError> {
        let states = self.states(false)?;
        self.changes(&states)?.iter().map(|change| states[change.set].step(change)).collect()
    }

    /// Copies, compares and cuts over, one shard after another. Resumes an earlier attempt.
    pub fn run(
        &self,
        mut on_progress: impl FnMut(&Progress<'_>) -> ControlFlow<()>,
    ) -> Result<Vec<MoveReport>, MoveError> {
        self.replace_all(true, &mut on_progress)
    }

    /// Does everything except the cutover. Changes are captured from then on, so [`Reshard::run`] need not copy
    /// again.
    pub fn prepare(
        &self,
        mut on_progress: impl FnMut(&Progress<'_>) -> ControlFlow<()>,
    ) -> Result<Vec<MoveReport>, MoveError> {
        self.replace_all(false, &mut on_progress)
    }

    /// Streams changes back to the retired shards for `time`, so that a rollback has little left to do.
    pub fn soak(
        &self,
        time: Duration,
        mut on_progress: impl FnMut(&Progress<'_>) -> ControlFlow<()>,
    ) -> Result<(), MoveError> {
        match self.databases.is_empty() {
            true => self.soak_on::<SqliteSource>(time, &mut on_progress),
            false => self.soak_on::<PostgresSource>(time, &mut on_progress),
        }
    }

    /// Returns to the retired shards, with everything written since the cutover. Undoing a split starts a new
    /// [history](crate::Shard::history), and discards the change stream.
    pub fn roll_back(
        &self,
        mut on_progress: impl FnMut(&Progress<'_>) -> ControlFlow<()>,
    ) -> Result<Vec<MoveReport>, MoveError> {
        self.roll_back_all(&mut on_progress)
    }

    /// Makes the cutovers final: deletes the retired shards' rows, and stops capturing changes.
    pub fn complete(&self) -> Result<(), MoveError> {
        let states = self.states(true)?;
        for state in &states {
            if state.retired().is_empty() && !state.copies().is_empty() {
                return Err(MoveError::NotSwitched { set: state.set.to_owned() });
            }
        }
        states.iter().try_for_each(SetState::complete)
    }

    /// Deletes the copies that were not switched to, or were rolled back.
    pub fn cancel(&self) -> Result<(), MoveError> {
        let states = self.states(true)?;
        if states.iter().all(|state| state.copies().is_empty() && state.abandoned().is_empty())
            && let Some(state) = states.iter().find(|state| !state.retired().is_empty())
        {
            return Err(MoveError::Switched { set: state.set.to_owned() });
        }
        states.iter().try_for_each(SetState::cancel)
    }

    fn replace_all(
        &self,
        switch: bool,
        on_progress: &mut OnProgress<'_>,
    ) -> Result<Vec<MoveReport>, MoveError> {
        let mut states = self.states(true)?;
        let changes = self.changes(&states)?;
        let mut reports = Vec::new();
        for state in &states {
            state.delete_abandoned()?;
            reports.extend(state.retired().iter().map(|retired| state.unchanged_report(retired.id)));
        }
        for change in changes {
            let state = &mut states[change.set];
            reports.push(match self.databases.is_empty() {
                true => forward::run::<SqliteSource>(state, &change, switch, on_progress)?,
                false => forward::run::<PostgresSource>(state, &change, switch, on_progress)?,
            });
            state.refresh()?;
        }
        Ok(reports)
    }

    fn roll_back_all(&self, on_progress: &mut OnProgress<'_>) -> Result<Vec<MoveReport>, MoveError> {
        let mut states = self.states(true)?;
        // Abandoned copies show that an earlier attempt got as far as the cutover.
        if states.iter().all(|state| state.retired().is_empty() && state.abandoned().is_empty()) {
            return Err(MoveError::NothingToUndo);
        }
        let mut reports = Vec::new();
        for state in &mut states {
            for id in state.retired().iter().map(|retired| retired.id).collect::<Vec<_>>() {
                reports.push(match self.databases.is_empty() {
                    true => rollback::Rollback::<SqliteSource>::open(state, id)?.run(on_progress)?,
                    false => rollback::Rollback::<PostgresSource>::open(state, id)?.run(on_progress)?,
                });
                state.refresh()?;
            }
        }
        Ok(reports)
    }

    fn soak_on<E: engine::Engine>(
        &self,
        time: Duration,
        on_progress: &mut OnProgress<'_>,
    ) -> Result<(), MoveError> {
        let (states, mut rollbacks) = (self.states(true)?, Vec::new());
        for state in &states {
            for retired in state.retired() {
                rollbacks.push(rollback::Rollback::<E>::open(state, retired.id)?);
            }
        }
        rollbacks.iter_mut().try_for_each(|rollback| rollback.copy(on_progress))?;
        let end = self.clock.now() + time;
        while !rollbacks.is_empty() && self.clock.now() < end {
            let backlogs = rollbacks.iter_mut().map(|rollback| rollback.stream(on_progress));
            if backlogs.sum::<Result<u64, _>>()? <= limits::SWITCH_CHANGES_MAX {
                thread::sleep(limits::SOAK_PAUSE);
            }
        }
        Ok(())
    }

    fn changes(&self, states: &[SetState<'_>]) -> Result<Vec<Change>, MoveError> {
        states.iter().try_for_each(SetState::ensure_no_other_operation)?;
        match (self.plan, states) {
            (Plan::Split { shard, to }, [state]) => Ok(state.plan_split(shard, to)?.into_iter().collect()),
            (Plan::Split { .. }, _) => Err(MoveError::Unsupported("a split takes one shard set".to_owned())),
            (Plan::Rebalance, _) if self.databases.is_empty() => Err(MoveError::Unsupported(
                "rebalancing moves shards between PostgreSQL databases, and store.url is not set".to_owned(),
            )),
            (Plan::Rebalance, _) => {
                Ok(balance::plan(states, &Vec::from_iter(self.databases.iter().map(Server::share))))
            }
        }
    }

    /// Reads the sets that have shards. With `is_exclusive`, first excludes other commands and finishes an
    /// interrupted cutover.
    fn states(&self, is_exclusive: bool) -> Result<Vec<SetState<'_>>, MoveError> {
        if is_exclusive
            && let Some(installation) =
                Installation::find(&self.data, &self.clock).map_err(OpenError::from)?
        {
            installation.check_access(&self.databases).map_err(OpenError::from)?;
        }

        let mut states = Vec::new();
        for (set, migrations) in &self.sets {
            // Look before locking, so that a wrong location leaves no trace.
            let survey = Survey::take(&self.storage(), set, &self.clock)?;
            if survey.found.is_empty() {
                continue;
            }
            let state = match is_exclusive {
                true => SetState::lock(self, set, migrations)?,
                false => SetState::new(self, set, migrations, survey)?,
            };
            states.push(state);
        }
        match (states.is_empty(), self.databases.first()) {
            (false, _) => Ok(states),
            (true, None) => Err(MoveError::NoShards { place: self.data.display().to_string() }),
            (true, Some(server)) => Err(MoveError::NoShards { place: server.to_string() }),
        }
    }

    fn storage(&self) -> Storage<'_> {
        if self.databases.is_empty() {
            Storage::Directory(&self.data)
        } else {
            Storage::Databases(&self.databases)
        }
    }
}
