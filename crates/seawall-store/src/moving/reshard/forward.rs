//! Copies one shard into its successors, and cuts over to them.

use super::Change;
use super::cutover::Replace;
use super::engine::Engine;
use super::fan_out::{FanOut, Part};
use super::state::SetState;
use crate::layout::Entry;
use crate::moving::MoveError;
use crate::moving::progress::{MoveReport, OnProgress};
use crate::moving::transfer::{Cutover, Transfer};

pub(super) fn run<E: Engine>(
    state: &mut SetState<'_>,
    change: &Change,
    switch: bool,
    on_progress: &mut OnProgress<'_>,
) -> Result<MoveReport, MoveError> {
    let (job, found) = (state.job, state.survey.get(change.source)?);
    let (schema, tables) = (found.meta.number("schema"), state.tables(found)?);
    let mut source = E::source(job, &found.location, &tables)?;
    let has_copy =
        |(id, _): &(_, usize)| state.survey.get(*id).is_ok_and(|copy| copy.meta.number("schema") == schema);
    if !source.has_all_changes()? || !change.targets.iter().all(has_copy) {
        // In this order, so that an interruption leaves neither stale rows beside a running capture, nor a capture
        // that no copy explains.
        source.stop_capture()?;
        change.targets.iter().try_for_each(|(id, database)| state.create_copy(found, *id, *database))?;
        source.restart_capture(state.set_id, schema)?;
        state.refresh()?;
    }
    let (state, entry) = (&*state, state.entry(change.source)?);
    let (ranges, bounds) = match entry.halves().filter(|_| change.targets.len() > 1) {
        // The outer bounds are open, so that a row outside the shard's range is not lost.
        Some([lower, upper]) => (vec![lower, upper], vec![(i64::MIN, lower.1), (upper.0, i64::MAX)]),
        None => (vec![entry.range], vec![(i64::MIN, i64::MAX)]),
    };
    let (mut targets, mut parts) = (Vec::new(), Vec::new());
    for (((id, _), range), bounds) in change.targets.iter().zip(ranges).zip(bounds) {
        let copy = state.survey.get(*id)?;
        parts.push(Part { target: E::target(job, &copy.location, &tables)?, range: bounds });
        targets.push((copy, Entry { id: *id, range, ..entry }));
    }
    let target = FanOut { tables: tables.clone(), parts };
    let mut cutover =
        Replace { state, source: state.survey.get(change.source)?, targets, capture: Some(&tables) };
    let cutover = switch.then_some(&mut cutover as &mut dyn Cutover<E, FanOut>);
    Transfer::new(state.context(change.source), source, target, schema)?.run(cutover, on_progress)
}
