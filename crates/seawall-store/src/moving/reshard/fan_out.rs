//! Several targets as one, each with a part of the hash range.
//!
//! Rows go to the part that owns their `hk`, the shard-key hash. Rows of tables without one go to every part.

use std::borrow::Cow;
use std::collections::HashMap;

use seawall_policy::Mono;

use crate::moving::MoveError;
use crate::moving::source::{ChangeBatch, SwitchoverState};
use crate::moving::table::{Table, row_bytes};
use crate::moving::transfer::Target;
use crate::value::{Row, Rows, Value};

pub(super) struct FanOut {
    pub(super) tables: Vec<Table>,
    /// In hash order.
    pub(super) parts: Vec<Part>,
}

pub(super) struct Part {
    pub(super) target: Box<dyn Target>,
    pub(super) range: (i64, i64),
}

impl Part {
    /// Whether a row with its hash in column `hk` belongs here.
    fn owns(&self, row: &Row, hk: Option<usize>) -> bool {
        hk.and_then(|at| row.int(at).ok()).is_none_or(|hk| (self.range.0..=self.range.1).contains(&hk))
    }

    fn select(&self, rows: &[Row], hk: Option<usize>) -> Rows {
        rows.iter().filter(|row| self.owns(row, hk)).cloned().collect()
    }
}

impl FanOut {
    /// One part whose range is not checked, for a shard that moves as a whole.
    pub(super) fn whole(tables: Vec<Table>, target: Box<dyn Target>) -> FanOut {
        FanOut { tables, parts: vec![Part { target, range: (i64::MIN, i64::MAX) }] }
    }
}

impl Target for FanOut {
    fn set_deadline(&mut self, deadline: Mono) {
        self.parts.iter_mut().for_each(|part| part.target.set_deadline(deadline));
    }

    fn analyze(&mut self) -> Result<(), MoveError> {
        self.parts.iter_mut().try_for_each(|part| part.target.analyze())
    }

    fn convert<'r>(&self, table: usize, rows: &'r [Row]) -> Cow<'r, [Row]> {
        self.parts[0].target.convert(table, rows)
    }

    /// An attempt may have ended between two parts of a page. If the key does not start with the hash, that leaves
    /// holes, so all parts go back to the one that got least far.
    fn last_key(&mut self, table: usize) -> Result<Option<Row>, MoveError> {
        let keys = self.parts.iter_mut().map(|part| part.target.last_key(table));
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        if self.tables[table].is_keyed_by_hash() {
            return Ok(keys.into_iter().flatten().last());
        }
        // The event log has an integer key. The other such tables are small, and are copied again.
        let numbers = keys.iter().map(|key| match key.as_ref()?.values() {
            [Value::Int(number)] => Some(*number),
            _ => None,
        });
        let least = numbers.min().flatten().map(|number| Row::from(vec![Value::Int(number)]));
        self.delete_after(table, least.as_ref())?;
        Ok(least)
    }

    fn delete_after(&mut self, table: usize, key: Option<&Row>) -> Result<(), MoveError> {
        self.parts.iter_mut().try_for_each(|part| part.target.delete_after(table, key))
    }

    fn add(&mut self, table: usize, rows: &[Row]) -> Result<(), MoveError> {
        for part in &mut self.parts {
            let rows = part.select(rows, self.tables[table].hk());
            if !rows.is_empty() {
                part.target.add(table, &rows)?;
            }
        }
        Ok(())
    }

    fn apply_changes(
        &mut self,
        changes: &[(usize, ChangeBatch)],
        state: Option<&SwitchoverState>,
    ) -> Result<Option<String>, MoveError> {
        for part in &mut self.parts {
            let select = |(at, changed): &(usize, ChangeBatch)| {
                let table = &self.tables[*at];
                let keys = part.select(&changed.keys, table.is_keyed_by_hash().then_some(0));
                (*at, ChangeBatch { keys, rows: part.select(&changed.rows, table.hk()), ..*changed })
            };
            let changes: Vec<_> = changes.iter().map(select).collect();
            if let Some(difference) = part.target.apply_changes(&changes, state)? {
                return Ok(Some(difference));
            }
        }
        Ok(None)
    }

    /// A row that is in the wrong part, or not in all that should have it, is returned with an extra column, so that
    /// it equals no row of the source.
    fn read_range(
        &mut self,
        table: usize,
        after: Option<&Row>,
        up_to: Option<&Row>,
    ) -> Result<Rows, MoveError> {
        let (definition, hk) = (&self.tables[table], self.tables[table].hk());
        let copies = if hk.is_some() { 1 } else { self.parts.len() };
        // For each key, the row and how many parts have it rightly; `None` once one has it wrongly.
        let mut merged: HashMap<Vec<u8>, (Row, Option<usize>)> = HashMap::new();
        for part in &mut self.parts {
            for row in part.target.read_range(table, after, up_to)? {
                let (first, count) = merged
                    .entry(row_bytes(&definition.key_of(&row)))
                    .or_insert_with(|| (row.clone(), Some(0)));
                *count = count.filter(|_| *first == row && part.owns(&row, hk)).map(|count| count + 1);
            }
        }
        let mark = |(row, count): (Row, Option<usize>)| match count == Some(copies) {
            true => row,
            false => Row::from([row.values(), &[Value::Null]].concat()),
        };
        Ok(merged.into_values().map(mark).collect())
    }

    fn finish(&mut self, state: &SwitchoverState) -> Result<(), MoveError> {
        self.parts.iter_mut().try_for_each(|part| part.target.finish(state))
    }
}
