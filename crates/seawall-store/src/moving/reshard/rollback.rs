//! Copies changes from one or two successors back into the shard that they replaced, and cuts over to it.

use std::ops::ControlFlow;

use super::cutover::{Merge, Replace};
use super::engine::{self, Engine};
use super::fan_out::FanOut;
use super::state::SetState;
use crate::layout::{Entry, Found, PREVIOUS, STALE, ShardId};
use crate::limits;
use crate::moving::MoveError;
use crate::moving::progress::{MoveReport, OnProgress, Progress};
use crate::moving::table::Table;
use crate::moving::transfer::Transfer;

/// The tables that are transferred back from `successors` shards. For two halves these are the tables in hash
/// order, which come first; [`Merge`] handles the rest.
pub(super) fn tables_for_rollback(tables: &[Table], successors: usize) -> &[Table] {
    if successors > 1 { &tables[..tables.partition_point(Table::is_keyed_by_hash)] } else { tables }
}

pub(super) struct Rollback<'s, E> {
    state: &'s SetState<'s>,
    retired: (&'s Found, Entry),
    successors: Vec<&'s Found>,
    tables: Vec<Table>,
    /// One for each successor.
    transfers: Vec<Transfer<E, FanOut>>,
}

impl<'s, E: Engine> Rollback<'s, E> {
    pub(super) fn open(state: &'s SetState<'s>, id: ShardId) -> Result<Self, MoveError> {
        let (job, retired) = (state.job, state.survey.get(id)?);
        let entry = retired.meta.0.get(PREVIOUS).and_then(|text| Entry::parse(text));
        let entry = entry.ok_or_else(|| crate::OpenError::Layout { place: retired.location.to_string() })?;
        let successors = state.successors(retired);
        let (schema, tables) = (successors[0].meta.number("schema"), state.tables(successors[0])?);
        let transferred = tables_for_rollback(&tables, successors.len());
        let sources = successors.iter().map(|shard| E::source(job, &shard.location, transferred));
        let mut sources = sources.collect::<Result<Vec<E>, _>>()?;
        let mut is_current = retired.meta.number("schema") == schema && !retired.meta.0.contains_key(STALE);
        for source in &sources {
            is_current = is_current && source.has_all_changes()?;
        }
        engine::stop_capture(job, &retired.location)?;
        if !is_current {
            // In this order, so that an interruption never leaves a partial change log that looks complete.
            sources.iter_mut().try_for_each(E::stop_capture)?;
            state.empty(retired, Some(schema))?;
            sources.iter_mut().try_for_each(|source| source.restart_capture(state.set_id, schema))?;
        }
        let mut transfers = Vec::new();
        for (at, (source, shard)) in sources.into_iter().zip(&successors).enumerate() {
            // Each half sees only its own rows in the parent.
            let (first, last) = state.entry(shard.id)?.range;
            let range =
                (successors.len() > 1).then_some(if at == 0 { (i64::MIN, last) } else { (first, i64::MAX) });
            let limit =
                |table: &Table| Table { range: range.filter(|_| table.is_keyed_by_hash()), ..table.clone() };
            let view: Vec<Table> = tables.iter().map(limit).collect();
            let target = FanOut::whole(view.clone(), E::target(job, &retired.location, &view)?);
            transfers.push(Transfer::new(state.context(shard.id), source, target, schema)?);
        }
        Ok(Rollback { state, retired: (retired, entry), successors, tables, transfers })
    }

    pub(super) fn copy(&mut self, on_progress: &mut OnProgress<'_>) -> Result<(), MoveError> {
        self.transfers.iter_mut().try_for_each(|transfer| transfer.copy(on_progress))
    }

    /// Applies one batch of each successor's changes, and returns the remaining backlog.
    pub(super) fn stream(&mut self, on_progress: &mut OnProgress<'_>) -> Result<u64, MoveError> {
        self.transfers.iter_mut().map(|transfer| transfer.stream(on_progress)).sum()
    }

    pub(super) fn run(mut self, on_progress: &mut OnProgress<'_>) -> Result<MoveReport, MoveError> {
        let (state, retired, mut lower) = (self.state, self.retired, self.transfers.remove(0));
        let Some(mut upper) = self.transfers.pop() else {
            let mut cutover =
                Replace { state, source: self.successors[0], targets: vec![retired], capture: None };
            return lower.run(Some(&mut cutover), on_progress);
        };
        retired.0.location.control(&state.job.clock, |parent| parent.run("DELETE FROM sw_log"))?;
        let rows = copy_beside(&mut upper, &mut lower, on_progress)?
            + copy_beside(&mut lower, &mut upper, on_progress)?;
        let halves = [self.successors[0], self.successors[1]];
        let mut cutover = Merge { state, parent: retired, halves, tables: &self.tables, upper };
        let pause = lower.switch(&mut cutover, on_progress)?;
        Ok(MoveReport { rows, pause, ..state.unchanged_report(retired.0.id) })
    }
}

/// Copies and compares one half, and keeps the other's change log from overflowing meanwhile.
fn copy_beside<E: Engine>(
    half: &mut Transfer<E, FanOut>,
    other: &mut Transfer<E, FanOut>,
    on_progress: &mut OnProgress<'_>,
) -> Result<u64, MoveError> {
    let mut failure = None;
    let result =
        half.run(None, &mut |progress: &Progress<'_>| match other.keep_up(limits::MOVE_BACKLOG_MAX) {
            Ok(()) => on_progress(progress),
            Err(error) => {
                failure = Some(error);
                ControlFlow::Break(())
            }
        });
    failure.map_or(result.map(|report| report.rows), Err)
}
