//! The cutovers of resharding: one shard to its successors, and two halves back to their parent.

use std::collections::BTreeMap;

use seawall_policy::Rng;

use super::engine::Engine;
use super::fan_out::FanOut;
use super::rollback::tables_for_rollback;
use super::state::SetState;
use crate::layout::{Entry, Found};
use crate::limits;
use crate::moving::MoveError;
use crate::moving::source::{ChangeBatch, Source, SwitchoverState};
use crate::moving::table::Table;
use crate::moving::transfer::{Cutover, LastChanges, Transfer};
use crate::outdated::Parent;
use crate::types::Position;
use crate::value::{Row, Value};

/// Retires one shard in favour of one or two others.
pub(super) struct Replace<'s> {
    pub(super) state: &'s SetState<'s>,
    pub(super) source: &'s Found,
    /// The successors, with their entries as far as they are known in advance.
    pub(super) targets: Vec<(&'s Found, Entry)>,
    /// All tables, if the successors are to capture their changes for a rollback.
    pub(super) capture: Option<&'s [Table]>,
}

impl<E: Engine> Cutover<E, FanOut> for Replace<'_> {
    /// Installs the triggers now, because at the cutover that would block writers.
    fn prepare(&mut self) -> Result<(), MoveError> {
        let Some(tables) = self.capture else { return Ok(()) };
        let tables = tables_for_rollback(tables, self.targets.len());
        self.targets.iter().try_for_each(|(target, _)| {
            let schema = self.source.meta.number("schema");
            E::source(self.state.job, &target.location, tables)?.restart_capture(self.state.set_id, schema)
        })
    }

    fn commit(
        &mut self,
        source: &E,
        target: &mut FanOut,
        last: LastChanges<'_>,
    ) -> Result<Option<SwitchoverState>, MoveError> {
        let mut state = last.state(source)?;
        let parent = Parent { index: self.source.id.index, position: Position(state.seq.cast_unsigned()) };
        let complete = |(_, entry): &(&Found, Entry)| Entry {
            switch: state.switch,
            parent: if self.targets.len() > 1 { Some(parent) } else { entry.parent },
            ..*entry
        };
        let entries: Vec<Entry> = self.targets.iter().map(complete).collect();
        let next = self.state.layout.replace(&[self.source.id], &entries);
        // The same for both halves, which have one generation.
        state.activation = Some(self.targets[0].0.location.activate_sql(entries[0].id, &next));
        last.apply(target, Some(&state))?;
        let entry = self.state.entry(self.source.id)?;
        source.execute(&self.source.location.retire_sql(&entry, state.switch, Some(&next)))?;
        Ok(Some(state))
    }
}

/// Retires two halves in favour of their parent. Runs on the lower half's transfer.
///
/// The halves may be in different files or databases, so no transaction covers both. The upper half is retired
/// first, as pending, and the lower half's retirement decides; see `Survey::undo_pending`.
pub(super) struct Merge<'s, E> {
    pub(super) state: &'s SetState<'s>,
    pub(super) parent: (&'s Found, Entry),
    pub(super) halves: [&'s Found; 2],
    pub(super) tables: &'s [Table],
    pub(super) upper: Transfer<E, FanOut>,
}

impl<E: Engine> Cutover<E, FanOut> for Merge<'_, E> {
    fn catch_up(&mut self) -> Result<(), MoveError> {
        self.upper.catch_up(limits::SWITCH_CHANGES_MAX / 2).map(drop)
    }

    fn commit(
        &mut self,
        lower: &E,
        target: &mut FanOut,
        mut last: LastChanges<'_>,
    ) -> Result<Option<SwitchoverState>, MoveError> {
        let Merge { state: set, parent: (parent, entry), halves, tables, upper } = self;
        let entries = [set.entry(halves[0].id)?, set.entry(halves[1].id)?];
        let merged = upper.with_last_changes(|upper, upper_target, upper_last| {
            upper_last.apply(upper_target, None)?;
            let mut state = merge_states(last.state(lower)?, &upper_last.state(upper)?, set.job.seed);
            let next =
                set.layout.replace(&halves.map(|half| half.id), &[Entry { switch: state.switch, ..*entry }]);
            state.activation = Some(parent.location.activate_sql(parent.id, &next));
            last.changes.push(merge_table(tables, "sw_owner", [lower, upper], i64::max)?);
            last.changes.push(merge_table(tables, "sw_cursor", [lower, upper], i64::min)?);
            last.apply(target, Some(&state))?;
            upper.execute(&halves[1].location.retire_sql(&entries[1], state.switch, None))?;
            Ok(Some((state, next)))
        })?;
        let Some((state, next)) = merged else {
            // The lower half's change log is trimmed when its transaction commits.
            return last.apply(target, None).map(|()| None);
        };
        lower.execute(&halves[0].location.retire_sql(&entries[0], state.switch, Some(&next)))?;
        Ok(Some(state))
    }
}

/// The parent's state: above both halves, in a new history. The halves have used the same positions for different
/// events, so the change stream starts afresh, and every earlier position is too old.
fn merge_states(mut state: SwitchoverState, upper: &SwitchoverState, seed: u64) -> SwitchoverState {
    state.epoch = state.epoch.max(upper.epoch) + 1;
    state.seq = state.seq.max(upper.seq) + 1;
    state.trimmed = state.seq;
    state.switch = state.switch.max(upper.switch);
    // 53 bits, which every JSON parser reads exactly.
    let history = (Rng::new(seed ^ state.switch.cast_unsigned()).next_u64() >> 11).max(1);
    state.history = Some(history.to_string());
    state
}

/// Combines an internal table of names and numbers. It has a few rows for each system.
fn merge_table(
    tables: &[Table],
    name: &str,
    halves: [&impl Source; 2],
    combine: fn(i64, i64) -> i64,
) -> Result<(usize, ChangeBatch), MoveError> {
    let at = tables.iter().position(|table| table.name == name).expect("every shard has the internal tables");
    let (text, mut merged) = (tables[at].select_range(false, false), BTreeMap::new());
    for half in halves {
        for row in half.rows(&text, &[], usize::MAX, usize::MAX)?.rows {
            let (Ok(key), Ok(number)) = (row.text(0), row.int(1)) else {
                return Err(MoveError::Strange { asked: text });
            };
            merged
                .entry(key.to_owned())
                .and_modify(|known| *known = combine(*known, number))
                .or_insert(number);
        }
    }
    let rows: Vec<Row> =
        merged.into_iter().map(|(key, n)| Row::from(vec![Value::Text(key), Value::Int(n)])).collect();
    let keys = rows.iter().map(|row| tables[at].key_of(row)).collect();
    Ok((at, ChangeBatch { last: 0, is_all: true, keys, rows }))
}
