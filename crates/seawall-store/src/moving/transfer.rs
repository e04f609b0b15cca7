//! The engine-independent transfer of one shard: copy, compare, switch over.
//!
//! A move, a split and their rollbacks differ only in their [`Target`] and their [`Cutover`].

use std::borrow::Cow;
use std::collections::HashSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use seawall_policy::{Clock, Mono};

use super::MoveError;
use super::progress::{MoveFailpoints, MoveReport, OnProgress, Phase, Progress};
use super::source::{ChangeBatch, CopyProgress, Source, SwitchoverState};
use super::table::row_bytes;
use super::throttle::Throttle;
use crate::layout::address::SWITCH;
use crate::limits;
use crate::value::{Row, Rows};

/// The destination of a move. Unused by clients until [`Target::finish`]. Its tables have the same indexes as
/// the source's.
pub(crate) trait Target {
    /// Sets the deadline for later calls that wait on a server.
    fn set_deadline(&mut self, _deadline: Mono) {}

    /// Does what would otherwise slow down the switchover or the first clients, such as updating statistics.
    fn analyze(&mut self) -> Result<(), MoveError> {
        Ok(())
    }

    /// Converts the source's rows to this engine's types.
    fn convert<'r>(&self, table: usize, rows: &'r [Row]) -> Cow<'r, [Row]>;

    /// The greatest key present. Rows arrive in key order, so it shows how far an earlier attempt got.
    fn last_key(&mut self, table: usize) -> Result<Option<Row>, MoveError>;

    /// Deletes the rows after `key`, or all.
    fn delete_after(&mut self, table: usize, key: Option<&Row>) -> Result<(), MoveError>;

    /// Adds the next rows of a table.
    fn add(&mut self, table: usize, rows: &[Row]) -> Result<(), MoveError>;

    /// Applies changed rows, and `state` if given, in one durable transaction. Reads the rows back, and
    /// returns the first that differs from what was sent.
    fn apply_changes(
        &mut self,
        changes: &[(usize, ChangeBatch)],
        state: Option<&SwitchoverState>,
    ) -> Result<Option<String>, MoveError>;

    /// The rows with keys in `(after, up_to]`.
    fn read_range(
        &mut self,
        table: usize,
        after: Option<&Row>,
        up_to: Option<&Row>,
    ) -> Result<Rows, MoveError>;

    /// Activates the shard here, after the source was deactivated in the switchover of `state`.
    fn finish(&mut self, state: &SwitchoverState) -> Result<(), MoveError>;
}

/// The step that hands a shard over.
pub(super) trait Cutover<S, T> {
    /// Runs once before the first attempt.
    fn prepare(&mut self) -> Result<(), MoveError> {
        Ok(())
    }

    /// Runs before each attempt.
    fn catch_up(&mut self) -> Result<(), MoveError> {
        Ok(())
    }

    /// Applies the last changes and deactivates the source, in the transaction that blocks its writers. Returns
    /// `None` to let them continue and try again, but must apply the changes even then.
    fn commit(
        &mut self,
        source: &S,
        target: &mut T,
        last: LastChanges<'_>,
    ) -> Result<Option<SwitchoverState>, MoveError>;
}

/// All changes that the target lacks, read with writers blocked.
pub(super) struct LastChanges<'t> {
    shard: &'t Context,
    pub(super) changes: Vec<(usize, ChangeBatch)>,
    /// When writers were blocked.
    started: Mono,
}

impl LastChanges<'_> {
    /// The source's final state.
    pub(super) fn state(&self, source: &impl Source) -> Result<SwitchoverState, MoveError> {
        let mut state = source.switchover_state()?;
        // A failed attempt leaves its number on the target and in its backups, so the next attempt needs a
        // different one.
        state.switch = state.switch.max(self.shard.clock.wall().0);
        Ok(state)
    }

    pub(super) fn apply(
        &self,
        target: &mut impl Target,
        state: Option<&SwitchoverState>,
    ) -> Result<(), MoveError> {
        let applied = target.apply_changes(&self.changes, state);
        if applied.is_err() && self.shard.clock.now() >= self.started + limits::SWITCH_TIME_MAX {
            return Err(MoveError::Slow { shard: self.shard.name.clone() });
        }
        self.shard.ensure_equal(applied?)
    }
}

/// What a transfer needs to know about its shard and its job.
#[derive(Clone)]
pub(super) struct Context {
    pub(super) name: String,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) failpoints: MoveFailpoints,
}

/// A shard transfer in progress.
pub(super) struct Transfer<S, T> {
    shard: Context,
    source: S,
    target: T,
    /// The schema version of both sides.
    schema: i64,
    /// How far each table was copied.
    progress: Vec<CopyProgress>,
    throttle: Throttle,
}

impl<S: Source, T: Target> Transfer<S, T> {
    pub(super) fn new(shard: Context, source: S, mut target: T, schema: i64) -> Result<Self, MoveError> {
        // An earlier attempt may have partly copied any table.
        let progress = (0..source.tables().len())
            .map(|table| Ok(target.last_key(table)?.map_or(CopyProgress::Nothing, CopyProgress::UpTo)));
        let progress = progress.collect::<Result<_, MoveError>>()?;
        // Trims need not be durable: log entries that reappear are applied again.
        source.sync_commits(false)?;
        Ok(Transfer { shard, source, target, schema, progress, throttle: Throttle::default() })
    }

    /// Copies and compares, then switches over if a `cutover` is given.
    pub(super) fn run(
        &mut self,
        cutover: Option<&mut dyn Cutover<S, T>>,
        on_progress: &mut OnProgress<'_>,
    ) -> Result<MoveReport, MoveError> {
        let steps = || {
            self.copy(on_progress)?;
            let rows = self.compare(on_progress)?;
            let pause = cutover.map_or(Ok(Duration::ZERO), |cutover| self.switch(cutover, on_progress))?;
            Ok(MoveReport { shard: self.shard.name.clone(), rows, pause })
        };
        let result = steps();
        if matches!(result, Err(MoveError::Differs { .. })) {
            // Make the next attempt start a new copy.
            self.source.stop_capture()?;
        }
        result
    }

    /// Applies one batch of changes to a copied shard, and returns the remaining backlog.
    pub(super) fn stream(&mut self, on_progress: &mut OnProgress<'_>) -> Result<u64, MoveError> {
        self.apply_batch()?;
        let backlog = self.source.backlog()?;
        self.report_progress(on_progress, Phase::Streaming, 0, backlog).map(|()| backlog)
    }

    pub(super) fn copy(&mut self, on_progress: &mut OnProgress<'_>) -> Result<(), MoveError> {
        let total = self.source.row_counts()?.iter().sum();
        let mut rows = 0;
        for table in 0..self.progress.len() {
            let mut last = match &self.progress[table] {
                CopyProgress::UpTo(key) => Some(key.clone()),
                CopyProgress::Nothing | CopyProgress::All => None,
            };
            // The rows up to here never block writers. Their count cannot tell: PostgreSQL only estimates it.
            let (mut initial_end, mut appended) = (self.source.last_key(table)?, 0);
            loop {
                // On an append-only table such as the event log, the copy could chase new rows forever. Block
                // writers for the remainder.
                let is_growing = appended > limits::MOVE_BACKLOG_MAX;
                let copy = |source: &S, target: &mut T| {
                    let page = source.page(table, last.as_ref(), initial_end.as_ref())?;
                    target.add(table, &page.rows)?;
                    Ok((page.rows.len() as u64, page))
                };
                let (count, page) = match is_growing {
                    true => self.step_blocking(copy)?,
                    false => self.step(|transfer| copy(&transfer.source, &mut transfer.target))?,
                };
                rows += count;
                appended += if initial_end.is_none() { count } else { 0 };
                // Rows added after the last page are captured as changes; chasing them might never end.
                let is_done = page.is_last && initial_end.take().is_none();
                last = page.rows.last().map(|row| self.source.tables()[table].key_of(row)).or(last);
                self.progress[table] = match &last {
                    _ if is_done => CopyProgress::All,
                    Some(key) => CopyProgress::UpTo(key.clone()),
                    None => CopyProgress::Nothing,
                };
                if !is_growing || is_done {
                    self.catch_up(limits::MOVE_BACKLOG_MAX)?;
                }
                self.report_progress(on_progress, Phase::Copying, rows, total)?;
                if is_done {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Compares all rows with their copies. Skips rows with unapplied changes, which are checked when
    /// applied, and rows added after the last key, because chasing them might never end.
    fn compare(&mut self, on_progress: &mut OnProgress<'_>) -> Result<u64, MoveError> {
        self.catch_up(limits::SWITCH_CHANGES_MAX)?;
        let total = self.source.row_counts()?.iter().sum();
        let mut rows = 0;
        for table in 0..self.progress.len() {
            let (last, mut after) = (self.source.last_key(table)?, None::<Row>);
            loop {
                self.catch_up(limits::MOVE_BACKLOG_MAX)?;
                let (count, end) = self.step(|transfer| {
                    let (source, table_def) = (&transfer.source, &transfer.source.tables()[table]);
                    let (page, end, pending) = source.snapshot(|| {
                        let page = source.page(table, after.as_ref(), last.as_ref())?;
                        let end = page.rows.last().filter(|_| !page.is_last).map(|row| table_def.key_of(row));
                        let pending =
                            source.pending_keys(table, after.as_ref(), end.as_ref().or(last.as_ref()))?;
                        Ok((page, end, pending))
                    })?;
                    let pending: HashSet<Vec<u8>> = pending.iter().map(row_bytes).collect();
                    let rows = transfer.target.convert(table, &page.rows);
                    let copied =
                        transfer.target.read_range(table, after.as_ref(), end.as_ref().or(last.as_ref()))?;
                    transfer.shard.ensure_equal(
                        table_def.first_difference(&rows, &copied, |key| pending.contains(&row_bytes(key))),
                    )?;
                    Ok((rows.len(), end))
                })?;
                (rows, after) = (rows + count as u64, end);
                self.report_progress(on_progress, Phase::Comparing, rows, total)?;
                // An empty table has no last key and nothing more to compare.
                if after.is_none() || last.is_none() {
                    break;
                }
            }
            self.compare_end(table)?;
        }
        Ok(rows)
    }

    /// Checks that the target has no rows after the source's last, as it may if the source has lost commits.
    fn compare_end(&mut self, table: usize) -> Result<(), MoveError> {
        let Transfer { shard, source, target, .. } = self;
        let (last, pending) = source.snapshot(|| {
            let last = source.last_key(table)?;
            let pending = source.pending_keys(table, last.as_ref(), None)?;
            Ok((last, pending.iter().map(row_bytes).collect::<HashSet<_>>()))
        })?;
        let extra = target.read_range(table, last.as_ref(), None)?;
        let is_pending = |key: &Row| pending.contains(&row_bytes(key));
        shard.ensure_equal(source.tables()[table].first_difference(&[], &extra, is_pending))
    }

    /// Applies changes if more than `backlog_max` have piled up.
    pub(super) fn keep_up(&mut self, backlog_max: u64) -> Result<(), MoveError> {
        if self.source.backlog()? > backlog_max { self.catch_up(backlog_max).map(drop) } else { Ok(()) }
    }

    /// Applies changes until at most `backlog_max` remain, and returns the backlog. If writers are faster,
    /// blocks them during the next steps.
    pub(super) fn catch_up(&mut self, backlog_max: u64) -> Result<u64, MoveError> {
        let is_far_behind = self.source.backlog()? > limits::MOVE_BACKLOG_MAX;
        let (mut before, mut blocking_steps) =
            (u64::MAX, if is_far_behind { limits::CATCH_UP_STEPS_HELD } else { 0 });
        for _ in 0..limits::CATCH_UP_STEPS_MAX {
            let is_blocking = blocking_steps > 0;
            if is_blocking {
                self.apply_batch_blocking()?
            } else {
                self.apply_batch()?
            }
            let backlog = self.source.backlog()?;
            if backlog <= backlog_max {
                return Ok(backlog);
            }
            blocking_steps = match is_blocking {
                true => blocking_steps - 1,
                false if backlog >= before => limits::CATCH_UP_STEPS_HELD,
                false => 0,
            };
            before = backlog;
        }
        Err(MoveError::Behind { shard: self.shard.name.clone() })
    }

    /// Applies the oldest changes of each table. Takes fewer than a page of rows: a table that grew by a page
    /// for each page copied would end up many times its size.
    fn apply_batch(&mut self) -> Result<(), MoveError> {
        let Transfer { shard, source, target, progress, .. } = self;
        target.set_deadline(shard.clock.now() + limits::MOVE_STEP_TIME_MAX);
        let changed = source.snapshot(|| changes(source, progress, limits::SWITCH_CHANGES_MAX as usize))?;
        shard.apply_to(target, &changed)?;
        if !changed.is_empty() && !source.commit_trim(&changed)? {
            return Err(MoveError::Behind { shard: shard.name.clone() });
        }
        Ok(())
    }

    /// The same, with writers blocked.
    fn apply_batch_blocking(&mut self) -> Result<(), MoveError> {
        let (shard, progress) = (self.shard.clone(), self.progress.clone());
        self.step_blocking(|source, target| {
            let changed = changes(source, &progress, limits::SWITCH_CHANGES_MAX as usize)?;
            shard.apply_to(target, &changed)?;
            match source.trim_log(&changed)? {
                true => Ok((limits::SWITCH_CHANGES_MAX, ())),
                false => Err(MoveError::Behind { shard: shard.name.clone() }),
            }
        })?;
        Ok(())
    }

    /// Switches over a shard that was copied and compared. Returns how long writers were blocked.
    pub(super) fn switch(
        &mut self,
        cutover: &mut dyn Cutover<S, T>,
        on_progress: &mut OnProgress<'_>,
    ) -> Result<Duration, MoveError> {
        self.target.set_deadline(Mono(u64::MAX));
        self.target.analyze()?;
        cutover.prepare()?;
        for _ in 0..limits::SWITCH_TRIES_MAX {
            cutover.catch_up()?;
            // Half of the limit, because more changes arrive before the lock is taken.
            let backlog = self.catch_up(limits::SWITCH_CHANGES_MAX / 2)?;
            self.report_progress(on_progress, Phase::Switching, 0, backlog)?;
            let switched = self.with_last_changes(|source, target, last| {
                let started = last.started;
                Ok(cutover.commit(source, target, last)?.map(|state| (started, state)))
            })?;
            let Some((started, state)) = switched else { continue };
            let Context { name, clock, .. } = &self.shard;
            self.target.set_deadline(clock.now() + limits::MOVE_STEP_TIME_MAX);
            let unfinished = |source| MoveError::Unfinished { shard: name.clone(), source: Box::new(source) };
            self.target.finish(&state).map_err(unfinished)?;
            return Ok(clock.now().since(started));
        }
        Err(MoveError::Behind { shard: self.shard.name.clone() })
    }

    /// Runs `work` with writers blocked and the change logs emptied. Returns `None` without running it if there
    /// are too many changes, in which case writers continue on the source.
    pub(super) fn with_last_changes<R>(
        &mut self,
        work: impl FnOnce(&S, &mut T, LastChanges<'_>) -> Result<Option<R>, MoveError>,
    ) -> Result<Option<R>, MoveError> {
        let Transfer { shard, source, target, schema, progress, .. } = self;
        source.sync_commits(true)?;
        source.transaction(|source| {
            let started = shard.clock.now();
            target.set_deadline(started + limits::SWITCH_TIME_MAX);
            if source.meta()?.number("schema") != *schema {
                return Err(MoveError::Migrated { shard: shard.name.clone() });
            }
            let mut changes = changes(source, progress, limits::MOVE_ROWS_MAX)?;
            let count: usize = changes.iter().map(|(_, changed)| changed.keys.len()).sum();
            if count as u64 > limits::SWITCH_CHANGES_MAX || !changes.iter().all(|(_, changed)| changed.is_all)
            {
                return Ok(None);
            }
            if !source.trim_log(&changes)? {
                return Err(MoveError::Behind { shard: shard.name.clone() });
            }
            if shard.failpoints.leave_changes {
                changes.clear();
            }
            work(source, target, LastChanges { shard, changes, started })
        })
    }

    /// Runs `work`, then sleeps as long as it took, leaving clients half of the time. Does not sleep while
    /// changes pile up, because each pause would add to the backlog.
    fn step<R>(&mut self, work: impl FnOnce(&mut Self) -> Result<R, MoveError>) -> Result<R, MoveError> {
        let clock = self.shard.clock.clone();
        let started = clock.now();
        self.target.set_deadline(started + limits::MOVE_STEP_TIME_MAX);
        let result = work(self)?;
        if self.source.backlog()? <= limits::SWITCH_CHANGES_MAX {
            thread::sleep(clock.now().since(started));
        }
        Ok(result)
    }

    /// Runs `work` with writers blocked, then lets them run for a time that depends on the rows it moved.
    fn step_blocking<R>(
        &mut self,
        work: impl FnOnce(&S, &mut T) -> Result<(u64, R), MoveError>,
    ) -> Result<(u64, R), MoveError> {
        let Transfer { shard, source, target, throttle, .. } = self;
        let (clock, mut started) = (&shard.clock, None);
        let result = source.transaction(|source| {
            let now = *started.insert(clock.now());
            target.set_deadline(now + limits::SWITCH_TIME_MAX);
            throttle.on_block(source.backlog()?);
            let (moved, result) = work(source, target)?;
            throttle.on_release(moved, source.backlog()?);
            Ok((moved, result))
        })?;
        let blocked = started.map_or(Duration::ZERO, |started| clock.now().since(started));
        thread::sleep(throttle.writer_time(blocked));
        Ok(result)
    }

    fn report_progress(
        &self,
        on_progress: &mut OnProgress<'_>,
        phase: Phase,
        rows: u64,
        total: u64,
    ) -> Result<(), MoveError> {
        match on_progress(&Progress { shard: &self.shard.name, phase, rows, of: total }) {
            ControlFlow::Continue(()) => Ok(()),
            ControlFlow::Break(()) => Err(MoveError::Stopped),
        }
    }
}

/// Reads up to `rows_max` captured changes per table, within the copied key ranges.
fn changes(
    source: &impl Source,
    progress: &[CopyProgress],
    rows_max: usize,
) -> Result<Vec<(usize, ChangeBatch)>, MoveError> {
    let mut batches = Vec::new();
    for table in source.changed_tables()? {
        if let Some(changed) = source.read_changes(table, &progress[table], rows_max)? {
            batches.push((table, changed));
        }
    }
    Ok(batches)
}

impl Context {
    /// Fails the move if a row differs.
    fn ensure_equal(&self, difference: Option<String>) -> Result<(), MoveError> {
        difference.map_or(Ok(()), |row| Err(MoveError::Differs { shard: self.name.clone(), row }))
    }

    fn apply_to(&self, target: &mut impl Target, changed: &[(usize, ChangeBatch)]) -> Result<(), MoveError> {
        match changed.iter().all(|(_, changed)| changed.keys.is_empty()) {
            true => Ok(()),
            false => self.ensure_equal(target.apply_changes(changed, None)?),
        }
    }
}

/// A move's cutover, which leaves these metadata entries as the forwarding address.
pub(super) struct Address<'a>(pub(super) &'a [(&'a str, String)]);

impl<S: Source, T: Target> Cutover<S, T> for Address<'_> {
    fn commit(
        &mut self,
        source: &S,
        target: &mut T,
        last: LastChanges<'_>,
    ) -> Result<Option<SwitchoverState>, MoveError> {
        let state = last.state(source)?;
        last.apply(target, Some(&state))?;
        source.deactivate(&[self.0, &[(SWITCH, state.switch.to_string())]].concat())?;
        Ok(Some(state))
    }
}
