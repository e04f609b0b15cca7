//! A PostgreSQL schema as the target of a move.
//!
//! Its tables are created as usual, but the metadata table is named `sw_arriving` until the last step. A
//! partial copy is therefore never mistaken for a shard, and an interrupted move can find it again.

use std::borrow::Cow;
use std::sync::Arc;

use seawall_policy::{Clock, Mono};
use tokio_postgres::types::Type;

use super::bulk::BulkConnection;
use super::location::SchemaLocation;
use super::move_source::{SKIP_CAPTURE, capture_sql};
use super::schema::{
    ARRIVING, SchemaSession, connect, lock_timeout_sql, open_shard, schema_lock_sql, transaction,
    transaction_until,
};
use super::server::ServerError;
use crate::error::OpenError;
use crate::layout::address;
use crate::limits;
use crate::moving::MoveError;
use crate::moving::source::{ChangeBatch, SwitchoverState};
use crate::moving::table::Table;
use crate::moving::transfer::Target;
use crate::shard_map::ShardMap;
use crate::sql::schema::{Identity, Migration};
use crate::types::Sql;
use crate::value::{Row, Rows, Value};

const READ_ARRIVING_META: Sql =
    Sql { name: "read a copy's metadata", text: "SELECT name, value FROM sw_arriving" };

const ACTIVATE: &str =
    "ALTER TABLE IF EXISTS moved_sw_shard RENAME TO sw_shard; ALTER TABLE sw_arriving RENAME TO sw_meta";

pub(crate) struct PostgresTarget {
    connection: BulkConnection,
    /// The name of its metadata table.
    meta: &'static str,
    tables: Vec<(Table, Vec<Type>)>,
}

impl PostgresTarget {
    /// Creates the source's tables here, or finds those of an earlier attempt.
    pub(crate) fn open(
        mut connection: BulkConnection,
        identity: &Identity,
        id: i64,
        meta: &[(&str, String)],
        migrations: &[Migration],
        tables: &[Table],
    ) -> Result<PostgresTarget, OpenError> {
        let location = &connection.location.clone();
        transaction(&mut connection.session, location, |shard| {
            let found = shard.tables()?.unwrap_or_default();
            if found.iter().any(|table| table == ARRIVING) {
                let is_ours = shard.read_meta(&READ_ARRIVING_META)?.number("id") == id;
                return if is_ours {
                    Ok(())
                } else {
                    Err(OpenError::Arriving { place: location.to_string() })
                };
            }
            if !found.is_empty() {
                return Err(OpenError::Occupied { place: location.to_string() });
            }
            // All shards of a SQLite store move to one database.
            shard.create(identity, id, true)?;
            meta.iter().try_for_each(|(name, value)| shard.set_meta(name, value))?;
            migrations.iter().try_for_each(|migration| shard.migrate(migration))?;
            // A migration may have inserted rows, which the source has too.
            tables.iter().try_for_each(|table| shard.execute(&format!("TRUNCATE \"{}\"", table.name)))?;
            // Change capture for a rollback. Installed now, because at the switchover it would block writers.
            shard.execute(&capture_sql(&location.schema, tables))?;
            shard.execute("ALTER TABLE sw_shard RENAME TO moved_sw_shard")?;
            shard.execute(&format!("ALTER TABLE sw_meta RENAME TO {ARRIVING}"))
        })?;
        PostgresTarget::attach(connection, ARRIVING, tables)
    }

    /// Opens the existing tables of an inactive shard, whose metadata table is `meta`.
    pub(crate) fn attach(
        mut connection: BulkConnection,
        meta: &'static str,
        tables: &[Table],
    ) -> Result<PostgresTarget, OpenError> {
        // The temporary tables have no statistics. Without this the planner may scan a whole table for a few
        // changed rows, while writers are blocked.
        connection.execute(&format!(
            "{SKIP_CAPTURE}; SET enable_hashjoin = off; SET enable_mergejoin = off; SET jit = off"
        ))?;
        let mut target = PostgresTarget { connection, meta, tables: Vec::new() };
        for table in tables {
            let types = target.types(table)?;
            target.connection.execute(&format!(
                "CREATE TEMP TABLE \"{}\" ON COMMIT DELETE ROWS AS SELECT {} FROM \"{}\" WITH NO DATA",
                changed_keys_table(table),
                table.keys(""),
                table.name
            ))?;
            target.tables.push((table.clone(), types));
        }
        Ok(target)
    }

    fn write(
        &mut self,
        changes: &[(usize, ChangeBatch)],
        state: Option<&SwitchoverState>,
    ) -> Result<Option<String>, MoveError> {
        let changes = changes.iter().filter(|(_, changed)| !changed.keys.is_empty());
        for (at, ChangeBatch { keys, rows, .. }) in changes {
            let (table, types) = self.tables[*at].clone();
            let (name, log) = (&table.name, changed_keys_table(&table));
            let key_types: Vec<Type> = table.key.iter().map(|at| types[*at].clone()).collect();
            self.connection.copy(&format!("\"{log}\""), &key_types, &convert_rows(&key_types, keys))?;
            let is_same = table.same_key();
            self.connection
                .execute(&format!("DELETE FROM \"{name}\" AS t USING \"{log}\" AS c WHERE {is_same}"))?;
            self.add(*at, rows)?;
            let stored = format!(
                "SELECT {} FROM \"{name}\" AS t JOIN \"{log}\" AS c ON {is_same}",
                table.columns("t.")
            );
            let stored = self.connection.query(&stored, &[])?;
            if let Some(difference) = table.first_difference(&convert_rows(&types, rows), &stored, |_| false)
            {
                return Ok(Some(difference));
            }
        }
        if let Some(state) = state {
            self.connection.execute(&state.to_sql(self.meta))?;
        }
        Ok(None)
    }

    fn types(&mut self, table: &Table) -> Result<Vec<Type>, ServerError> {
        let text = format!("SELECT {} FROM \"{}\"", table.columns(""), table.name);
        let statement = self.connection.run(async |client| client.prepare(&text).await)?;
        Ok(statement.columns().iter().map(|column| column.type_().clone()).collect())
    }
}

impl Target for PostgresTarget {
    fn set_deadline(&mut self, deadline: Mono) {
        self.connection.deadline = deadline;
    }

    fn convert<'r>(&self, table: usize, rows: &'r [Row]) -> Cow<'r, [Row]> {
        convert_rows(&self.tables[table].1, rows)
    }

    fn last_key(&mut self, table: usize) -> Result<Option<Row>, MoveError> {
        let text = self.tables[table].0.select_last_key();
        Ok(self.connection.query(&text, &[])?.pop())
    }

    fn delete_after(&mut self, table: usize, key: Option<&Row>) -> Result<(), MoveError> {
        let (table, types) = &self.tables[table];
        let args = key_arguments(table, types, [key, None]);
        Ok(self.connection.query(&table.delete_after(key.is_some()), &args).map(drop)?)
    }

    fn add(&mut self, table: usize, rows: &[Row]) -> Result<(), MoveError> {
        let (table, types) = &self.tables[table];
        let into = format!("\"{}\" ({})", table.name, table.columns(""));
        Ok(self.connection.copy(&into, types, &convert_rows(types, rows))?)
    }

    fn apply_changes(
        &mut self,
        changes: &[(usize, ChangeBatch)],
        state: Option<&SwitchoverState>,
    ) -> Result<Option<String>, MoveError> {
        self.connection.execute("BEGIN")?;
        let result = self.write(changes, state);
        match &result {
            Ok(None) if state.is_some() => {
                self.connection.commit()?;
                // A backup may block the activation for hours, so run all but its commit now, while the
                // source can still stay active.
                let lock = schema_lock_sql(&self.connection.location);
                let activate = state.and_then(|state| state.activation.as_deref()).unwrap_or(ACTIVATE);
                self.connection.execute(&format!("BEGIN; {}; {lock}; {activate}", lock_timeout_sql()))?;
            }
            Ok(None) => self.connection.commit()?,
            // Report the first error.
            _ => drop(self.connection.execute("ROLLBACK")),
        }
        result
    }

    fn read_range(
        &mut self,
        table: usize,
        after: Option<&Row>,
        up_to: Option<&Row>,
    ) -> Result<Rows, MoveError> {
        let (table, types) = &self.tables[table];
        let text = table.select_range(after.is_some(), up_to.is_some());
        Ok(self.connection.query(&text, &key_arguments(table, types, [after, up_to]))?)
    }

    fn analyze(&mut self) -> Result<(), MoveError> {
        let names: Vec<String> = self.tables.iter().map(|(table, _)| format!("\"{}\"", table.name)).collect();
        Ok(self.connection.execute(&format!("ANALYZE {}", names.join(", ")))?)
    }

    fn finish(&mut self, _: &SwitchoverState) -> Result<(), MoveError> {
        Ok(self.connection.commit()?)
    }
}

/// The values of bounding keys, with their columns' types.
fn key_arguments<'r>(table: &Table, types: &[Type], keys: [Option<&'r Row>; 2]) -> Vec<(&'r Value, Type)> {
    let typed = |key: &'r Row| key.values().iter().zip(table.key.iter().map(|at| types[*at].clone()));
    keys.into_iter().flatten().flat_map(typed).collect()
}

/// Converts SQLite's integers in boolean columns.
fn convert_rows<'r>(types: &[Type], rows: &'r [Row]) -> Cow<'r, [Row]> {
    if !types.contains(&Type::BOOL) {
        return Cow::Borrowed(rows);
    }
    let value = |(value, column_type): (&Value, &Type)| match value {
        Value::Int(n @ (0 | 1)) if *column_type == Type::BOOL => Value::Bool(*n == 1),
        other => other.clone(),
    };
    rows.iter().map(|row| Row::from(row.values().iter().zip(types).map(value).collect::<Vec<_>>())).collect()
}

/// The name of the temporary table for the keys that a transaction changes.
fn changed_keys_table(table: &Table) -> String {
    format!("sw_changed_{}", table.name)
}

/// Opens a shard of the shard set `id` that is known to be here, as when a SQLite shard has forwarded here.
pub(crate) fn open_moved(
    location: &SchemaLocation,
    clock: &Arc<dyn Clock>,
    identity: &Identity,
    id: i64,
    migrations: &[Migration],
) -> Result<(), OpenError> {
    let mut map = ShardMap::existing(id, (0..=identity.index).map(|_| location.server.to_string()));
    open_shard(location, clock, identity, &mut map, migrations)
}

/// Finds the shard of the shard set `id` that its SQLite source sent here in switchover `switch`, and
/// activates it if necessary. If it has moved back since, returns the number of that switchover.
pub(crate) fn finish_switchover(
    location: &SchemaLocation,
    clock: &Arc<dyn Clock>,
    id: i64,
    switch: i64,
) -> Result<Option<i64>, OpenError> {
    let deadline = clock.now() + limits::OPEN_TIME_MAX;
    let mut session = connect(location, clock)?;
    // Already active: skip the schema lock, which another process may hold while it migrates a large table.
    if is_active(&mut SchemaSession::new(&mut session, location, deadline), id)? {
        return Ok(None);
    }
    transaction_until(&mut session, location, deadline, |shard| activate(shard, id, switch))
}

fn is_active(shard: &mut SchemaSession<'_>, id: i64) -> Result<bool, OpenError> {
    if !shard.tables()?.unwrap_or_default().iter().any(|table| table == "sw_shard") {
        return Ok(false);
    }
    let meta = shard.meta()?;
    Ok(meta.number("id") == id && !meta.0.contains_key(address::URL))
}

/// Never creates a missing shard.
fn activate(shard: &mut SchemaSession<'_>, id: i64, switch: i64) -> Result<Option<i64>, OpenError> {
    let (location, found) = (shard.location, shard.tables()?.unwrap_or_default());
    let has = |name: &str| found.iter().any(|table| table == name);
    let database = location.server.to_string();
    let missing = || OpenError::Missing { shard: location.schema.clone(), database: database.clone() };
    if !has(ARRIVING) && !has("sw_meta") {
        return Err(missing());
    }
    let meta = if has(ARRIVING) { shard.read_meta(&READ_ARRIVING_META)? } else { shard.meta()? };
    if meta.number("id") != id {
        return Err(OpenError::OtherSet { place: location.to_string(), database });
    }
    if has(ARRIVING) {
        if meta.number(address::SWITCH) != switch {
            return Err(OpenError::Arriving { place: location.to_string() });
        }
        return shard.execute(ACTIVATE).map(|()| None);
    }
    match meta.0.get(address::URL) {
        // Rewrite the forwarding address, so that the commit waits for the standby. A standby promoted
        // without that address would be a second active copy.
        Some(to) => shard.set_meta(address::URL, to).map(|()| Some(meta.number(address::SWITCH))),
        None if has("sw_shard") => Ok(None),
        None => Err(missing()),
    }
}

/// Drops a copy of the shard set `id` that is incomplete or was rolled back, and nothing else.
pub(crate) fn drop_copy(location: &SchemaLocation, clock: &Arc<dyn Clock>, id: i64) -> Result<(), OpenError> {
    transaction(&mut connect(location, clock)?, location, |shard| {
        let found = shard.tables()?.unwrap_or_default();
        let has = |name: &str| found.iter().any(|table| table == name);
        let meta = match (has(ARRIVING), has("moved_sw_shard")) {
            (true, _) => shard.read_meta(&READ_ARRIVING_META)?,
            (false, true) => shard.meta()?,
            (false, false) => return Ok(()),
        };
        if meta.number("id") == id {
            shard.execute(&format!("DROP SCHEMA \"{}\" CASCADE", location.schema))?;
        }
        Ok(())
    })
}
