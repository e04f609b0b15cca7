//! Changes a shard's role, in the same way on both engines: creates a copy, activates it, retires it.
//!
//! Every read and write starts with the table `sw_shard`. A shard is inactive while that table has another name,
//! so a retired shard fails each call in the call's own snapshot or transaction, also in an older build.

use std::path::Path;
use std::sync::Arc;

use rusqlite::Connection;
use seawall_policy::Clock;

use super::address::SWITCH;
use super::{Entry, LAYOUT, Layout, PREVIOUS, ShardId};
use crate::error::OpenError;
use crate::sql::location::ShardLocation;
use crate::sql::schema::{
    self, FORMAT, FORMAT_UNSPLIT, FileKind, KEPT, Migration, PENDING, PrepareError, RETIRED, ShardMeta,
    TABLES,
};
use crate::sql::sqlite::locked::retry_while_locked;
use crate::sql::{dialect, postgres, sqlite};

/// Tells the monitors of all processes to poll now.
pub(crate) const NOTIFY: &str = "NOTIFY seawall_changes;";

/// A transaction on a file or schema.
pub(crate) trait Control {
    /// The names of its tables.
    fn tables(&mut self) -> Result<Vec<String>, PrepareError>;

    fn read_meta(&mut self) -> Result<ShardMeta, PrepareError>;

    fn run(&mut self, sql: &str) -> Result<(), PrepareError>;

    /// Runs table definitions in the portable subset.
    fn define(&mut self, portable: &str) -> Result<(), PrepareError>;

    /// Drops everything, and leaves an empty file or schema.
    fn wipe(&mut self) -> Result<(), PrepareError>;

    /// Waits for a cutover that holds the shard, and keeps the next out. Returns whether the shard is active.
    fn hold(&mut self) -> Result<bool, PrepareError>;

    fn is_active(&mut self) -> Result<bool, PrepareError> {
        Ok(self.tables()?.iter().any(|table| table == "sw_shard"))
    }
}

impl ShardLocation {
    /// Runs `work` in one durable transaction, which excludes other changes of role.
    pub(crate) fn control<T>(
        &self,
        clock: &Arc<dyn Clock>,
        work: impl Fn(&mut dyn Control) -> Result<T, PrepareError>,
    ) -> Result<T, OpenError> {
        match self {
            ShardLocation::File(path) => in_file(path, false, &work),
            ShardLocation::Schema(location) => postgres::control(location, clock, &work),
        }
    }

    /// Makes this an inactive shard with `meta` and no rows, and creates it if necessary. `check` may object to
    /// what is there.
    pub(crate) fn rebuild(
        &self,
        clock: &Arc<dyn Clock>,
        meta: &ShardMeta,
        migrations: &[Migration],
        check: impl Fn(&mut dyn Control) -> Result<(), PrepareError>,
    ) -> Result<(), OpenError> {
        let version = migrations.last().map_or(0, |last| last.version);
        let work = |shard: &mut dyn Control| {
            check(shard)?;
            shard.wipe()?;
            shard.define(TABLES)?;
            migrations.iter().try_for_each(|migration| shard.define(migration.sql))?;
            // A migration may have inserted rows, which the source has too.
            for table in shard.tables()?.iter().filter(|table| !table.starts_with("sw_")) {
                shard.run(&format!("DELETE FROM \"{table}\""))?;
            }
            meta.0.iter().try_for_each(|(name, value)| shard.run(&set_meta_sql(name, value)))?;
            shard.run(&set_meta_sql("schema", &version.to_string()))?;
            shard.run(&format!("{DEACTIVATE}{}", self.format_sql(FORMAT)))
        };
        match self {
            ShardLocation::File(path) => in_file(path, true, &work),
            ShardLocation::Schema(location) => postgres::control(location, clock, &work),
        }
    }

    /// SQL that retires the shard `entry` in the switchover that makes `next` current. Without `next`, the
    /// retirement is pending.
    pub(crate) fn retire_sql(&self, entry: &Entry, switch: i64, next: Option<&Layout>) -> String {
        let mut sql = set_meta_sql(RETIRED, if next.is_some() { KEPT } else { PENDING });
        sql.push_str(&set_meta_sql(PREVIOUS, &entry.to_string()));
        sql.push_str(&set_meta_sql(SWITCH, &switch.to_string()));
        sql.extend(next.map(|next| set_meta_sql(LAYOUT, &next.to_string())));
        sql.extend([&self.format_sql(FORMAT), DEACTIVATE]);
        if matches!(self, ShardLocation::Schema(_)) {
            // Wakes the monitors of idle processes.
            sql.push_str(NOTIFY);
        }
        sql
    }

    /// SQL that activates the shard `id` of `layout`.
    pub(crate) fn activate_sql(&self, id: ShardId, layout: &Layout) -> String {
        format!(
            "ALTER TABLE moved_sw_shard RENAME TO sw_shard;
             DELETE FROM sw_meta WHERE name IN ('{RETIRED}', '{PREVIOUS}'); {}{}",
            set_meta_sql(LAYOUT, &layout.to_string()),
            self.format_sql(if id.generation == 0 { FORMAT_UNSPLIT } else { FORMAT })
        )
    }

    fn format_sql(&self, format: u32) -> String {
        match self {
            ShardLocation::File(_) => format!("PRAGMA user_version = {format};"),
            ShardLocation::Schema(_) => set_meta_sql("format", &format.to_string()),
        }
    }
}

const DEACTIVATE: &str = "ALTER TABLE sw_shard RENAME TO moved_sw_shard;";

pub(crate) fn set_meta_sql(name: &str, value: &str) -> String {
    upsert_sql("sw_meta", name, value)
}

/// SQL that stores an entry in the metadata table `table`.
pub(crate) fn upsert_sql(table: &str, name: &str, value: &str) -> String {
    let [name, value] = [name, value].map(|text| text.replace('\'', "''"));
    format!(
        "INSERT INTO {table} VALUES ('{name}', '{value}') ON CONFLICT (name) DO UPDATE SET value = excluded.value;"
    )
}

fn in_file<T>(
    path: &Path,
    create: bool,
    work: &dyn Fn(&mut dyn Control) -> Result<T, PrepareError>,
) -> Result<T, OpenError> {
    retry_while_locked(path, 0, || {
        let connection = sqlite::connect(path, create)?;
        if schema::inspect(&connection, path)? == FileKind::Empty && create {
            schema::enable_wal(&connection, path)?;
        }
        sqlite::configure(&connection)?;
        schema::transaction(&connection, || work(&mut &connection))
    })
}

impl Control for &Connection {
    fn tables(&mut self) -> Result<Vec<String>, PrepareError> {
        Ok(objects(self, "table")?)
    }

    fn read_meta(&mut self) -> Result<ShardMeta, PrepareError> {
        Ok(schema::read_meta(self)?)
    }

    fn run(&mut self, sql: &str) -> Result<(), PrepareError> {
        Ok(self.execute_batch(sql)?)
    }

    fn define(&mut self, portable: &str) -> Result<(), PrepareError> {
        self.run(&dialect::sqlite(portable))
    }

    fn wipe(&mut self) -> Result<(), PrepareError> {
        for kind in ["trigger", "view", "table"] {
            objects(self, kind)?.iter().try_for_each(|name| self.run(&format!("DROP {kind} \"{name}\"")))?;
        }
        Ok(self.pragma_update(None, "application_id", schema::APPLICATION_ID)?)
    }

    /// The transaction already has the file's write lock.
    fn hold(&mut self) -> Result<bool, PrepareError> {
        self.is_active()
    }
}

fn objects(connection: &Connection, kind: &str) -> rusqlite::Result<Vec<String>> {
    const ALL: &str =
        "SELECT name FROM sqlite_schema WHERE type = $1 AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\'";
    connection.prepare(ALL)?.query_map([kind], |row| row.get(0))?.collect()
}
