//! A shard that is being moved to a server.
//!
//! Its tables are made as for any other, but what the shard says of itself stands in `sw_arriving` and gets its right name
//! last. So nobody takes half a shard for a whole one, and a move that was broken off finds its copy again.

use std::borrow::Cow;
use std::sync::Arc;

use seawall_policy::{Clock, Mono};
use tokio_postgres::types::Type;

use super::Place;
use super::departure::{UNNOTED, note_changes};
use super::schema::{Opening, bring_up, connect, impatient, take_turn, transaction, transaction_until};
use super::server::ServerError;
use super::visit::Visit;
use crate::error::OpenError;
use crate::files::Migration;
use crate::limits;
use crate::moving::source::{Changed, Head};
use crate::moving::table::Table;
use crate::moving::way::Target;
use crate::moving::{MoveError, forward};
use crate::shard_map::ShardMap;
use crate::sql::schema::Identity;
use crate::types::Sql;
use crate::value::{Row, Rows, Value};

/// What `sw_meta` is called until all is there.
pub(super) const ARRIVING: &str = "sw_arriving";
const ARRIVED: Sql = Sql { name: "what a copy says of itself", text: "SELECT name, value FROM sw_arriving" };

const PUT_INTO_USE: &str =
    "ALTER TABLE IF EXISTS moved_sw_shard RENAME TO sw_shard; ALTER TABLE sw_arriving RENAME TO sw_meta";

pub(crate) struct Arrival {
    visit: Visit,
    tables: Vec<(Table, Vec<Type>)>,
}

impl Arrival {
    /// Makes the tables as they are at the source, or finds those of an earlier try.
    pub(crate) fn open(
        mut visit: Visit,
        identity: &Identity,
        id: i64,
        migrations: &[Migration],
        tables: &[Table],
    ) -> Result<Arrival, OpenError> {
        let place = &visit.place.clone();
        transaction(&mut visit.session, place, |opening| {
            let found = opening.tables()?.unwrap_or_default();
            if found.iter().any(|table| table == ARRIVING) {
                let is_ours = opening.said_in(&ARRIVED)?.number("id") == id;
                return if is_ours { Ok(()) } else { Err(OpenError::Arriving { place: place.to_string() }) };
            }
            if !found.is_empty() {
                return Err(OpenError::Occupied { place: place.to_string() });
            }
            // All shards of a folder move to one database.
            opening.create(identity, id, true)?;
            migrations.iter().try_for_each(|migration| opening.migrate(migration))?;
            // A migration may have put rows there, and the source has them too.
            tables.iter().try_for_each(|table| opening.define(&format!("TRUNCATE \"{}\"", table.name)))?;
            // For the way back. Now, because at the switch writers would wait for it.
            opening.define(&note_changes(&place.schema, tables))?;
            opening.define("ALTER TABLE sw_shard RENAME TO moved_sw_shard")?;
            opening.define(&format!("ALTER TABLE sw_meta RENAME TO {ARRIVING}"))
        })?;
        visit.define(UNNOTED)?;
        let mut arrival = Arrival { visit, tables: Vec::new() };
        for table in tables {
            let types = arrival.types(table)?;
            arrival.visit.define(&format!(
                "CREATE TEMP TABLE \"{}\" ON COMMIT DELETE ROWS AS SELECT {} FROM \"{}\" WITH NO DATA",
                changed(table),
                table.keys(""),
                table.name
            ))?;
            arrival.tables.push((table.clone(), types));
        }
        Ok(arrival)
    }

    fn write(&mut self, all: &[(usize, Changed)], head: Option<Head>) -> Result<Option<String>, MoveError> {
        for (at, Changed { keys, rows, .. }) in all.iter().filter(|(_, changed)| !changed.keys.is_empty()) {
            let (table, types) = self.tables[*at].clone();
            let (name, log) = (&table.name, changed(&table));
            let key_types: Vec<Type> = table.key.iter().map(|at| types[*at].clone()).collect();
            self.visit.copy(&format!("\"{log}\""), &key_types, &fit(&key_types, keys))?;
            let is_same = table.key.iter().map(|at| format!("t.\"{0}\" = c.\"{0}\"", table.columns[*at]));
            let is_same = is_same.collect::<Vec<_>>().join(" AND ");
            self.visit
                .define(&format!("DELETE FROM \"{name}\" AS t USING \"{log}\" AS c WHERE {is_same}"))?;
            self.add(*at, rows)?;
            let there = format!(
                "SELECT {} FROM \"{name}\" AS t JOIN \"{log}\" AS c ON {is_same}",
                table.columns("t.")
            );
            let there = self.visit.ask(&there, &[])?;
            if let Some(differing) = table.differing(&fit(&types, rows), &there, |_| false) {
                return Ok(Some(differing));
            }
        }
        if let Some(head) = head {
            self.visit.define(&head.write(ARRIVING))?;
        }
        Ok(None)
    }

    fn types(&mut self, table: &Table) -> Result<Vec<Type>, ServerError> {
        let text = format!("SELECT {} FROM \"{}\"", table.columns(""), table.name);
        let made = self.visit.run(async |client| client.prepare(&text).await)?;
        Ok(made.columns().iter().map(|column| column.type_().clone()).collect())
    }
}

impl Target for Arrival {
    fn wait_until(&mut self, until: Mono) {
        self.visit.until = until;
    }

    fn fit<'r>(&self, table: usize, rows: &'r [Row]) -> Cow<'r, [Row]> {
        fit(&self.tables[table].1, rows)
    }

    fn last(&mut self, table: usize) -> Result<Option<Row>, MoveError> {
        let text = self.tables[table].0.last();
        Ok(self.visit.ask(&text, &[])?.pop())
    }

    fn add(&mut self, table: usize, rows: &[Row]) -> Result<(), MoveError> {
        let (table, types) = &self.tables[table];
        let into = format!("\"{}\" ({})", table.name, table.columns(""));
        Ok(self.visit.copy(&into, types, &fit(types, rows))?)
    }

    fn take_over(
        &mut self,
        all: &[(usize, Changed)],
        head: Option<Head>,
    ) -> Result<Option<String>, MoveError> {
        self.visit.define("BEGIN")?;
        let done = self.write(all, head);
        match &done {
            Ok(None) if head.is_some() => {
                self.visit.commit()?;
                // All but its commit, while the source can still stay: a backup may be in the way for hours.
                let turn = take_turn(&self.visit.place);
                self.visit.define(&format!("BEGIN; {}; {turn}; {PUT_INTO_USE}", impatient()))?;
            }
            Ok(None) => self.visit.commit()?,
            // The first error is the one to tell.
            _ => drop(self.visit.define("ROLLBACK")),
        }
        done
    }

    fn part(&mut self, table: usize, after: Option<&Row>, up_to: Option<&Row>) -> Result<Rows, MoveError> {
        let (table, types) = &self.tables[table];
        let text = table.part(after.is_some(), up_to.is_some());
        let key_types: Vec<Type> = table.key.iter().map(|at| types[*at].clone()).collect();
        let args: Vec<(&Value, Type)> = [after, up_to]
            .into_iter()
            .flatten()
            .flat_map(|key| key.values().iter().zip(key_types.iter().cloned()))
            .collect();
        Ok(self.visit.ask(&text, &args)?)
    }

    fn analyze(&mut self) -> Result<(), MoveError> {
        let names: Vec<String> = self.tables.iter().map(|(table, _)| format!("\"{}\"", table.name)).collect();
        Ok(self.visit.define(&format!("ANALYZE {}", names.join(", ")))?)
    }

    fn finish(&mut self, _: i64) -> Result<(), MoveError> {
        Ok(self.visit.commit()?)
    }
}

/// SQLite has no booleans.
fn fit<'r>(types: &[Type], rows: &'r [Row]) -> Cow<'r, [Row]> {
    if !types.contains(&Type::BOOL) {
        return Cow::Borrowed(rows);
    }
    let value = |(value, of): (&Value, &Type)| match value {
        Value::Int(n @ (0 | 1)) if *of == Type::BOOL => Value::Bool(*n == 1),
        other => other.clone(),
    };
    rows.iter().map(|row| Row::from(row.values().iter().zip(types).map(value).collect::<Vec<_>>())).collect()
}

/// The keys that a transaction changes.
fn changed(table: &Table) -> String {
    format!("sw_changed_{}", table.name)
}

/// Opens a shard of the set `id` that a file says has moved here.
pub(crate) fn bring_up_moved(
    place: &Place,
    clock: &Arc<dyn Clock>,
    identity: &Identity,
    id: i64,
    migrations: &[Migration],
) -> Result<(), OpenError> {
    let mut map = ShardMap::made(id, (0..identity.shards).map(|_| place.server.to_string()));
    bring_up(place, clock, identity, &mut map, migrations)
}

/// Looks for the shard of the set `id` that a file has sent here by this switch, and puts it into use if nobody has yet. Where
/// it has moved back since, gives the number of that switch.
pub(crate) fn settle(
    place: &Place,
    clock: &Arc<dyn Clock>,
    id: i64,
    switch: i64,
) -> Result<Option<i64>, OpenError> {
    let until = clock.now() + limits::OPEN_TIME_MAX;
    let mut session = connect(place, clock)?;
    // Then nothing is left to do, and no turn is waited for: another process may be changing a large table.
    if is_in_use(&mut Opening::outside(&mut session, place, until), id)? {
        return Ok(None);
    }
    transaction_until(&mut session, place, until, |opening| finish(opening, id, switch))
}

fn is_in_use(opening: &mut Opening<'_>, id: i64) -> Result<bool, OpenError> {
    if !opening.tables()?.unwrap_or_default().iter().any(|table| table == "sw_shard") {
        return Ok(false);
    }
    let said = opening.said()?;
    Ok(said.number("id") == id && !said.0.contains_key(forward::URL))
}

/// Nothing is made where nothing is.
fn finish(opening: &mut Opening<'_>, id: i64, switch: i64) -> Result<Option<i64>, OpenError> {
    let (place, found) = (opening.place, opening.tables()?.unwrap_or_default());
    let has = |name: &str| found.iter().any(|table| table == name);
    let missing = || OpenError::Missing { shard: place.schema.clone(), database: place.server.to_string() };
    if !has(ARRIVING) && !has("sw_meta") {
        return Err(missing());
    }
    let said = if has(ARRIVING) { opening.said_in(&ARRIVED)? } else { opening.said()? };
    if said.number("id") != id {
        return Err(OpenError::OtherSet { place: place.to_string(), database: place.server.to_string() });
    }
    if has(ARRIVING) {
        if said.number(forward::SWITCH) != switch {
            return Err(OpenError::Arriving { place: place.to_string() });
        }
        return opening.define(PUT_INTO_USE).map(|()| None);
    }
    match said.0.get(forward::URL) {
        // Said again, so that our commit waits for the standby: one that took over without knowing would be a second truth.
        Some(to) => opening.say(forward::URL, to).map(|()| Some(said.number(forward::SWITCH))),
        None if has("sw_shard") => Ok(None),
        None => Err(missing()),
    }
}

/// Deletes a copy that the set `id` had begun here, or has moved back from; nothing else.
pub(crate) fn withdraw(place: &Place, clock: &Arc<dyn Clock>, id: i64) -> Result<(), OpenError> {
    transaction(&mut connect(place, clock)?, place, |opening| {
        let found = opening.tables()?.unwrap_or_default();
        let has = |name: &str| found.iter().any(|table| table == name);
        let said = match (has(ARRIVING), has("moved_sw_shard")) {
            (true, _) => opening.said_in(&ARRIVED)?,
            (false, true) => opening.said()?,
            (false, false) => return Ok(()),
        };
        if said.number("id") == id {
            opening.define(&format!("DROP SCHEMA \"{}\" CASCADE", place.schema))?;
        }
        Ok(())
    })
}
