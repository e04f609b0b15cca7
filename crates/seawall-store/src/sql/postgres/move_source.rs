//! A PostgreSQL schema as the source of a move.
//!
//! Changes are captured by triggers, as in SQLite. Logical replication would need `wal_level = logical` and a
//! replication role; its slots fill the disk when unread, and before version 17 do not survive a failover.
//!
//! `sw_shard` is a one-row table with the shard's epoch and position. All Seawall writers lock that row until
//! they commit, so change log numbers increase in commit order.

use std::cell::{RefCell, RefMut};
use std::sync::Arc;

use seawall_policy::Clock;
use tokio_postgres::types::Type;

use super::bulk::BulkConnection;
use super::control::LOCK_IF_ACTIVE;
use super::schema::{CAPTURE_STATE, DROP_CAPTURE, schema_lock_sql};
use crate::limits;
use crate::moving::MoveError;
use crate::moving::source::{ChangeBatch, Page, Source, change_log_name};
use crate::moving::table::Table;
use crate::sql::statements;
use crate::value::Value;

/// Disables change capture for this connection.
pub(super) const SKIP_CAPTURE: &str = "SET seawall.moving = on";

pub(crate) struct PostgresSource {
    connection: RefCell<BulkConnection>,
    clock: Arc<dyn Clock>,
    tables: Vec<Table>,
}

impl PostgresSource {
    pub(crate) fn open(
        connection: BulkConnection,
        clock: &Arc<dyn Clock>,
        tables: Vec<Table>,
    ) -> Result<PostgresSource, MoveError> {
        let source = PostgresSource { connection: RefCell::new(connection), clock: clock.clone(), tables };
        // Bound lock waits, because clients queue behind them. Force key lookups for changed rows, however
        // large the planner estimates the change log to be.
        source.connection().execute(&format!(
            "SET lock_timeout = {}; SET enable_hashjoin = off; SET enable_mergejoin = off; SET jit = off",
            limits::SWITCH_TIME_MAX.as_millis()
        ))?;
        Ok(source)
    }

    /// Whether all changes that the target lacks have been captured.
    pub(crate) fn is_capturing(&self) -> Result<bool, MoveError> {
        Ok(self.query_ints(&format!("SELECT count(to_regclass('{CAPTURE_STATE}'))"))? == [1]
            && !self.has_overflowed()?)
    }

    pub(crate) fn schema_name(&self) -> String {
        self.connection().location.schema.clone()
    }

    /// Starts capturing changes to these tables.
    pub(crate) fn start_capture(&mut self, tables: Vec<Table>) -> Result<(), MoveError> {
        self.tables = tables;
        let names: Vec<String> = self.tables.iter().map(|table| format!("\"{}\"", table.name)).collect();
        let text = capture_sql(&self.connection().location.schema, &self.tables);
        // Same lock order as `DROP_CAPTURE`.
        let begin = format!(
            "BEGIN; {}; LOCK TABLE {} IN SHARE UPDATE EXCLUSIVE MODE; {LOCK_IF_ACTIVE}",
            schema_lock_sql(&self.connection().location),
            names.join(", ")
        );
        self.in_transaction(&begin, || Ok(self.connection().execute(&text)?))
    }

    /// Whether a change log filled up because no move drained it, so that changes were lost.
    fn has_overflowed(&self) -> Result<bool, MoveError> {
        let allocated = self.query_per_table(|table| {
            let (log, name) = (change_log_name(table), &table.name);
            format!("SELECT last_value - taken FROM \"{log}_n\", {CAPTURE_STATE} WHERE name = '{name}'")
        })?;
        Ok(allocated.iter().any(|allocated| *allocated > limits::MOVE_CHANGES_MAX))
    }

    /// Runs `work` in a transaction started by `begin`.
    fn in_transaction<T>(
        &self,
        begin: &str,
        work: impl FnOnce() -> Result<T, MoveError>,
    ) -> Result<T, MoveError> {
        let started = self.connection().execute(begin);
        let result = started.map_err(MoveError::from).and_then(|()| work());
        match &result {
            Ok(_) => self.connection().commit()?,
            // Report the first error.
            Err(_) => drop(self.connection().execute("ROLLBACK")),
        }
        result
    }

    /// The connection, with the deadline set for one step.
    fn connection(&self) -> RefMut<'_, BulkConnection> {
        let mut connection = self.connection.borrow_mut();
        connection.deadline = self.clock.now() + limits::MOVE_STEP_TIME_MAX;
        connection
    }
}

impl Source for PostgresSource {
    fn tables(&self) -> &[Table] {
        &self.tables
    }

    fn rows(&self, text: &str, args: &[Value], rows_max: usize, bytes_max: usize) -> Result<Page, MoveError> {
        Ok(self.connection().page(text, args, rows_max, bytes_max)?)
    }

    /// The distance between the last change log entry and the last applied one.
    fn pending_changes(&self) -> Result<Vec<u64>, MoveError> {
        self.query_per_table(|table| {
            let (log, name) = (change_log_name(table), &table.name);
            let last = format!("SELECT max(n) FROM \"{log}\" WHERE n > taken");
            format!("SELECT coalesce(({last}) - taken, 0) FROM {CAPTURE_STATE} WHERE name = '{name}'")
        })
    }

    fn trim_log(&self, applied: &[(usize, ChangeBatch)]) -> Result<bool, MoveError> {
        // Check here, because only trimming makes room in the log and would hide an overflow.
        if self.has_overflowed()? {
            return Ok(false);
        }
        for (table, ChangeBatch { last, .. }) in applied {
            let (log, name) = (change_log_name(&self.tables[*table]), &self.tables[*table].name);
            self.connection().execute(&format!(
                "DELETE FROM \"{log}\" WHERE n <= {last}; UPDATE {CAPTURE_STATE} SET taken = {last} WHERE name = '{name}'"
            ))?;
        }
        Ok(true)
    }

    fn snapshot<T>(&self, work: impl FnOnce() -> Result<T, MoveError>) -> Result<T, MoveError> {
        let begin =
            "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; LOCK TABLE sw_shard IN ACCESS SHARE MODE";
        self.in_transaction(begin, work)
    }

    /// Locks the table, not its row: a writer waiting for the row would block the table's rename.
    fn transaction<T>(&mut self, work: impl FnOnce(&Self) -> Result<T, MoveError>) -> Result<T, MoveError> {
        let begin = "BEGIN ISOLATION LEVEL READ COMMITTED; LOCK TABLE sw_shard IN EXCLUSIVE MODE";
        self.in_transaction(begin, || work(self))
    }

    /// Takes the row lock like any writer, so that a vacuum cannot block it.
    fn commit_trim(&mut self, applied: &[(usize, ChangeBatch)]) -> Result<bool, MoveError> {
        self.in_transaction("BEGIN ISOLATION LEVEL READ COMMITTED; SELECT FROM sw_shard FOR UPDATE", || {
            self.trim_log(applied)
        })
    }

    /// Estimates from the server's statistics, because counting a large table takes minutes.
    fn row_counts(&self) -> Result<Vec<u64>, MoveError> {
        const ROWS: &str = "SELECT greatest(pg_stat_get_live_tuples(oid), reltuples::bigint) FROM pg_class";
        self.query_per_table(|table| format!(r#"{ROWS} WHERE oid = '"{}"'::regclass"#, table.name))
    }

    fn deactivate(&self, address: &[(&str, String)]) -> Result<(), MoveError> {
        // A process may have connected through `store.url`, not the SQLite file's forwarding address, during
        // the copy.
        if self.connection().is_used_directly()? {
            return Err(MoveError::Named { shard: self.connection().location.schema.clone() });
        }
        for (name, value) in address {
            self.connection().query(
                statements::SET_META.text,
                &[(&(*name).into(), Type::TEXT), (&value.as_str().into(), Type::TEXT)],
            )?;
        }
        Ok(self.connection().execute("ALTER TABLE sw_shard RENAME TO moved_sw_shard")?)
    }

    fn execute(&self, sql: &str) -> Result<(), MoveError> {
        Ok(self.connection().execute(sql)?)
    }

    fn stop_capture(&mut self) -> Result<(), MoveError> {
        let begin = format!("BEGIN; {}", schema_lock_sql(&self.connection().location));
        self.in_transaction(&begin, || Ok(self.connection().execute(DROP_CAPTURE)?))
    }
}

/// SQL that logs the key of every changed row, up to [`limits::MOVE_CHANGES_MAX`] per table. Beyond that the
/// sequence still advances, which reveals the overflow.
pub(super) fn capture_sql(schema: &str, tables: &[Table]) -> String {
    let mut text = format!("CREATE TABLE {CAPTURE_STATE} (name text PRIMARY KEY, taken bigint NOT NULL);");
    for table in tables {
        let (name, log, changes_max) = (&table.name, change_log_name(table), limits::MOVE_CHANGES_MAX);
        let (keys, old, new) = (table.keys(""), table.keys("OLD."), table.keys("NEW."));
        // Schema-qualified, because manual sessions have a different search path.
        let [log_old, log_new] = [&old, &new].map(|key| {
            format!(
                r#"INSERT INTO "{schema}"."{log}" SELECT n, {key} FROM nextval('"{schema}"."{log}_n"') AS n
                   WHERE n <= {changes_max} + (SELECT taken FROM "{schema}".{CAPTURE_STATE} WHERE name = '{name}')"#
            )
        });
        text.push_str(&format!(
            r#"CREATE TABLE "{log}" AS SELECT 0::bigint AS n, {keys} FROM "{name}" WITH NO DATA;
               ALTER TABLE "{log}" ADD PRIMARY KEY (n), SET (vacuum_truncate = off);
               CREATE SEQUENCE "{log}_n" OWNED BY "{log}".n;
               INSERT INTO {CAPTURE_STATE} VALUES ('{name}', 0);
               CREATE FUNCTION "sw_touch_{name}"() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                   IF TG_OP <> 'INSERT' AND ({old}) IS DISTINCT FROM ({new}) THEN {log_old}; END IF;
                   IF TG_OP <> 'DELETE' THEN {log_new}; END IF;
                   RETURN NULL;
               END $$;
               CREATE TRIGGER sw_touch AFTER INSERT OR UPDATE OR DELETE ON "{name}" FOR EACH ROW
                   WHEN (current_setting('seawall.moving', true) IS DISTINCT FROM 'on')
                   EXECUTE FUNCTION "sw_touch_{name}"();"#
        ));
    }
    text
}
