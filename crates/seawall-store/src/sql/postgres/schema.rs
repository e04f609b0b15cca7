//! Creates and migrates a shard's tables on PostgreSQL.
//!
//! As with SQLite, everything is validated before any change, and each step is a transaction. Processes that
//! start together are serialized by a transaction-scoped advisory lock. `hk` is the shard-key hash.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use seawall_policy::{Clock, Mono, placement::hash::hk};

use super::failure::{Failure, is_inactive};
use super::location::SchemaLocation;
use super::server::{Server, ServerError, ServerErrorKind};
use super::session::{Call, Session, TimedOut, call, call_no_args};
use super::transaction::{BEGIN_READ, END_READ, first_int};
use super::{RemotePools, remote, spare};
use crate::error::OpenError;
use crate::layout::address;
use crate::limits;
use crate::shard_map::ShardMap;
use crate::sql::location::ShardLocation;
use crate::sql::schema::{FORMAT, FORMAT_UNSPLIT, Identity, Migration, ShardMeta, TABLES, check_version};
use crate::sql::{dialect, statements};
use crate::types::{Epoch, Sql};
use crate::value::{Row, Rows};

/// Whether the schema exists, and its relations.
const SCHEMA: Sql = Sql {
    name: "find a schema",
    text: "SELECT c.relname::text FROM pg_namespace AS n LEFT JOIN pg_class AS c ON c.relnamespace = n.oid
           WHERE n.nspname = $1",
};

/// All Seawall schemas with the given name prefix.
const SHARDS: Sql = Sql {
    name: "find shards",
    text: "SELECT n.nspname::text FROM pg_namespace AS n JOIN pg_class AS c ON c.relnamespace = n.oid
           WHERE c.relname = 'sw_meta' AND starts_with(n.nspname::text, $1)",
};

/// The database's encoding if it cannot hold all text, and its number of shards. `SQL_ASCII` stores any bytes.
const NARROW_ENCODING: Sql = Sql {
    name: "check the encoding",
    text:
        "SELECT current_setting('server_encoding'), (SELECT count(*) FROM pg_class WHERE relname = 'sw_meta')
           WHERE current_setting('server_encoding') NOT IN ('UTF8', 'SQL_ASCII')",
};

/// Metadata key: whether all shards of the set were to be created in this database.
const COLOCATED: &str = "together";

/// The table with the last applied change log entry of each table. Exists while changes are captured.
pub(super) const CAPTURE_STATE: &str = "sw_touched";
/// Drops everything that `capture_sql` created, inside a transaction. First takes the locks that conflict
/// with autovacuum, which takes a second to cancel; they do not block clients. Then locks `sw_shard`, which
/// every client accesses first, so no client holds a lock on the other tables.
pub(super) const DROP_CAPTURE: &str = "DO $$ DECLARE t text; BEGIN
    IF to_regclass('sw_touched') IS NULL THEN RETURN; END IF;
    FOR t IN SELECT name FROM sw_touched LOOP
        EXECUTE format('LOCK TABLE %I, %I IN SHARE UPDATE EXCLUSIVE MODE', t, 'sw_touched_' || t);
    END LOOP;
    IF to_regclass('sw_shard') IS NOT NULL THEN LOCK TABLE sw_shard; END IF;
    FOR t IN SELECT name FROM sw_touched LOOP
        EXECUTE format('DROP FUNCTION %I CASCADE; DROP TABLE %I', 'sw_touch_' || t, 'sw_touched_' || t);
    END LOOP;
    DROP TABLE sw_touched;
END $$";

/// The name of the metadata table (`sw_meta`) until the copy is complete.
pub(super) const ARRIVING: &str = "sw_arriving";

/// Lists the shards of a set that a database holds.
pub(crate) fn shards(server: &Server, clock: &Arc<dyn Clock>, set: &str) -> Result<Vec<u32>, OpenError> {
    let prefix = format!("{set}_");
    let location = SchemaLocation { server: server.clone(), schema: "public".to_owned() };
    let mut session = connect(&location, clock)?;
    let found = SchemaSession::new(&mut session, &location, clock.now() + limits::OPEN_TIME_MAX)
        .query(call(&SHARDS, vec![prefix.as_str().into()]))?;
    spare::keep(server, session);

    let index = |row: &Row| row.text(0).ok()?.strip_prefix(&prefix)?.parse().ok();
    Ok(found.iter().filter_map(index).collect())
}

/// Whether all shards of the set were to be created in this shard's database.
pub(crate) fn is_colocated(location: &SchemaLocation, clock: &Arc<dyn Clock>) -> Result<bool, OpenError> {
    let meta =
        SchemaSession::new(&mut connect(location, clock)?, location, clock.now() + limits::OPEN_TIME_MAX)
            .meta()?;
    Ok(meta.number(COLOCATED) == 1)
}

/// Whether no batch has taken a position in the shard.
pub(crate) fn is_unused(location: &SchemaLocation, clock: &Arc<dyn Clock>) -> Result<bool, OpenError> {
    let rows =
        SchemaSession::new(&mut connect(location, clock)?, location, clock.now() + limits::OPEN_TIME_MAX)
            .query(call_no_args(&statements::NEWEST))?;
    Ok(first_int(&rows) == Some(0))
}

/// Creates the internal tables in a new schema, or validates an existing one, then applies missing
/// migrations. `map` decides whether this is the expected shard.
pub(crate) fn open_shard(
    location: &SchemaLocation,
    clock: &Arc<dyn Clock>,
    identity: &Identity,
    map: &mut ShardMap,
    migrations: &[Migration],
) -> Result<(), OpenError> {
    let mut session = connect(location, clock)?;
    let mut applied = 0;
    transaction(&mut session, location, |shard| {
        shard.create(identity, map.id(), map.is_colocated())?;
        let meta = shard.meta()?;
        meta.check(&location.to_string(), identity, migrations)?;
        map.record_shard(location, identity.index, meta.number("id"), shard.epoch()?)?;
        applied = meta.number("schema");
        if migrations.last().is_some_and(|last| applied < i64::from(last.version)) {
            // A move's triggers assume the old schema. Drop them before the migration, or their locks would
            // block clients until it ends.
            shard.execute(&format!("{}; {DROP_CAPTURE}", lock_timeout_sql()))?;
        }
        Ok(())
    })?;

    // Only without migrations, which may leave settings or temporary tables in the session.
    if migrations.last().is_none_or(|last| applied >= i64::from(last.version)) {
        spare::keep(&location.server, session);
        return Ok(());
    }
    for migration in migrations.iter().filter(|migration| applied < i64::from(migration.version)) {
        transaction(&mut session, location, |shard| {
            let meta = shard.meta()?;
            if meta.number("schema") < i64::from(migration.version) {
                // It may have been retired since the last step.
                meta.check(&location.to_string(), identity, migrations)?;
                // A rollback may have recreated them since.
                shard.execute(DROP_CAPTURE)?;
                shard.migrate(migration)?;
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// Reads the current epochs of shards, with one connection to each database.
pub(crate) struct Epochs<'a> {
    pools: Option<RemotePools<'a>>,
    sessions: HashMap<String, Session>,
    /// By schema. Each is used once.
    prefetched: HashMap<String, Epoch>,
}

impl<'a> Epochs<'a> {
    pub(crate) fn new(pools: Option<RemotePools<'a>>) -> Self {
        Epochs { pools, sessions: HashMap::new(), prefetched: HashMap::new() }
    }

    /// Reads the epochs of a set's shards in another region, with one round trip for neighbours in one database.
    pub(crate) fn prefetch<'s>(
        &mut self,
        shards: impl Iterator<Item = &'s ShardLocation>,
        clock: &Arc<dyn Clock>,
    ) {
        let Some(pools) = self.pools else { return };
        let locations: Vec<&SchemaLocation> = shards
            .filter_map(|shard| match shard {
                ShardLocation::Schema(location) => Some(location),
                ShardLocation::File(_) => None,
            })
            .collect();

        for neighbours in locations.chunk_by(|a, b| a.server.is_same_primary(&b.server)) {
            let server = &neighbours[0].server;
            let schemas: Vec<&str> = neighbours.iter().map(|location| location.schema.as_str()).collect();
            let read = |session: &mut Session| {
                let deadline = clock.now() + limits::POLL_TIME_MAX;
                remote::read_each(session, server, &statements::EPOCH, &schemas, deadline)
            };
            for (schema, rows) in pools.read(server, read).unwrap_or_default() {
                if let Some(epoch) = rows.first().and_then(|row| row.get(0)?.parse::<u64>().ok()) {
                    self.prefetched.insert(schema, Epoch(epoch));
                }
            }
        }
    }

    pub(crate) fn get(
        &mut self,
        location: &SchemaLocation,
        clock: &Arc<dyn Clock>,
    ) -> Result<Epoch, OpenError> {
        if let Some(epoch) = self.prefetched.remove(&location.schema) {
            return Ok(epoch);
        }

        let read_pooled = |session: &mut Session| {
            session.use_schema(&location.schema);
            SchemaSession::new(session, location, clock.now() + limits::POLL_TIME_MAX).epoch()
        };
        if let Some(epoch) = self.pools.and_then(|pools| pools.read(&location.server, read_pooled)) {
            return Ok(epoch);
        }

        let session = match self.sessions.entry(location.server.to_string()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(connect(location, clock)?),
        };
        session.use_schema(&location.schema);
        SchemaSession::new(session, location, clock.now() + limits::OPEN_TIME_MAX).epoch()
    }
}

/// Connects, waiting for a server that is starting.
pub(super) fn connect(location: &SchemaLocation, clock: &Arc<dyn Clock>) -> Result<Session, ServerError> {
    if let Some(session) = spare::take(location, &**clock) {
        return Ok(session);
    }

    let deadline = clock.now() + limits::OPEN_TIME_MAX;
    loop {
        match Session::open(&location.server, &location.schema, clock) {
            Err(error) if error.kind == ServerErrorKind::Starting && clock.now() < deadline => {
                std::thread::sleep(limits::CONNECT_PAUSE_MAX);
            }
            result => return result,
        }
    }
}

/// SQL that takes the schema's advisory lock until the end of the transaction.
pub(super) fn schema_lock_sql(location: &SchemaLocation) -> String {
    format!("SELECT pg_advisory_xact_lock({})", hk(location.schema.as_bytes()))
}

/// SQL that bounds lock waits, for a transaction that clients would queue behind.
pub(super) fn lock_timeout_sql() -> String {
    format!("SET LOCAL lock_timeout = {}", limits::SWITCH_TIME_MAX.as_millis())
}

/// Runs `work` in a transaction that holds the schema's advisory lock.
pub(super) fn transaction(
    session: &mut Session,
    location: &SchemaLocation,
    work: impl FnOnce(&mut SchemaSession<'_>) -> Result<(), OpenError>,
) -> Result<(), OpenError> {
    transaction_until(session, location, Mono(u64::MAX), work)
}

/// The same with a deadline, for when clients are waiting.
pub(super) fn transaction_until<T>(
    session: &mut Session,
    location: &SchemaLocation,
    deadline: Mono,
    work: impl FnOnce(&mut SchemaSession<'_>) -> Result<T, OpenError>,
) -> Result<T, OpenError> {
    let mut begin = session.begin_sql("BEGIN ISOLATION LEVEL READ COMMITTED");
    if deadline == Mono(u64::MAX) {
        // Migrating a large table takes long, and so does waiting for another process to do it.
        begin.push_str("; SET LOCAL statement_timeout = 0");
    }
    let mut shard = SchemaSession { session, location, deadline, in_transaction: true };
    shard.execute(&begin)?;
    shard.execute(&schema_lock_sql(location))?;
    let result = work(&mut shard);
    match &result {
        Ok(_) => session.commit_by(deadline, &location.server)?,
        // Report the first error.
        Err(_) => drop(shard.execute("ROLLBACK")),
    }
    result
}

/// A session used for inspecting and changing a shard's schema.
pub(super) struct SchemaSession<'a> {
    session: &'a mut Session,
    pub(super) location: &'a SchemaLocation,
    deadline: Mono,
    in_transaction: bool,
}

impl<'a> SchemaSession<'a> {
    /// For queries that each run in a read-only transaction of their own.
    pub(super) fn new(session: &'a mut Session, location: &'a SchemaLocation, deadline: Mono) -> Self {
        SchemaSession { session, location, deadline, in_transaction: false }
    }

    /// The schema's relations, or `None` if it does not exist.
    pub(super) fn tables(&mut self) -> Result<Option<Vec<String>>, OpenError> {
        let found = self.query(call(&SCHEMA, vec![self.location.schema.as_str().into()]))?;
        let names = found.iter().filter_map(|row| Some(row.text(0).ok()?.to_owned())).collect();
        Ok((!found.is_empty()).then_some(names))
    }

    /// Refuses a database that cannot hold all text. One that is already in use keeps serving.
    pub(super) fn check_encoding(&mut self) -> Result<(), OpenError> {
        let Some(row) = self.query(call_no_args(&NARROW_ENCODING))?.pop() else { return Ok(()) };
        let encoding = row.text(0).unwrap_or_default().to_owned();
        let error = OpenError::Encoding { database: self.location.server.to_string(), encoding };
        if row.int(1).is_ok_and(|shards| shards == 0) {
            return Err(error);
        }
        tracing::error!(%error, "writes of other characters fail; dump the database and restore it into a new one");
        Ok(())
    }

    pub(super) fn create(
        &mut self,
        identity: &Identity,
        id: i64,
        is_colocated: bool,
    ) -> Result<(), OpenError> {
        self.check_encoding()?;
        let found = self.tables()?;
        let has = |name: &str| found.iter().flatten().any(|table| table == name);
        if has("sw_meta") {
            let (location, mut meta) = (self.location.to_string(), self.meta()?);
            if let Some(to) = meta.0.remove(address::URL) {
                return Err(OpenError::MovedBack { place: location, to });
            }
            if has(CAPTURE_STATE) {
                tracing::warn!(
                    location,
                    "changes are being captured for `seawall store move`, `split` or `rebalance`; --complete or \
                     --cancel stops that"
                );
            }
            return check_version(&location, "format", meta.number("format"), FORMAT);
        }
        if has(ARRIVING) {
            return Err(OpenError::Arriving { place: self.location.to_string() });
        }
        match found {
            None => self.execute(&format!("CREATE SCHEMA \"{}\"", self.location.schema))?,
            Some(tables) if tables.is_empty() => {}
            Some(_) => return Err(OpenError::NotOurs { place: self.location.to_string() }),
        }
        self.execute(&dialect::postgres(TABLES))?;
        let extra = [
            ("format", FORMAT_UNSPLIT.to_string()),
            ("id", id.to_string()),
            (COLOCATED, u8::from(is_colocated).to_string()),
        ];
        for (name, value) in identity.initial_meta().into_iter().chain(extra) {
            self.set_meta(name, &value)?;
        }
        Ok(())
    }

    pub(super) fn migrate(&mut self, migration: &Migration) -> Result<(), OpenError> {
        self.session.execute(&dialect::postgres(migration.sql)).map_err(|source| OpenError::Migration {
            place: self.location.to_string(),
            version: migration.version,
            source: source.into(),
        })?;
        self.set_meta("schema", &migration.version.to_string())
    }

    pub(super) fn meta(&mut self) -> Result<ShardMeta, OpenError> {
        self.read_meta(&statements::READ_META)
    }

    pub(super) fn read_meta(&mut self, sql: &'static Sql) -> Result<ShardMeta, OpenError> {
        Ok(ShardMeta::from_rows(&self.query(call_no_args(sql))?))
    }

    fn epoch(&mut self) -> Result<Epoch, OpenError> {
        let found = self.query(call_no_args(&statements::EPOCH))?;
        Ok(Epoch(found.first().and_then(|row| row.int(0).ok()).unwrap_or(0) as u64))
    }

    pub(super) fn set_meta(&mut self, name: &str, value: &str) -> Result<(), OpenError> {
        self.query(call(&statements::SET_META, vec![name.into(), value.into()])).map(drop)
    }

    pub(super) fn execute(&mut self, text: &str) -> Result<(), OpenError> {
        let server = &self.location.server;
        let result = self.session.execute_by(text, self.deadline);
        Ok(result.map_err(|TimedOut| server.no_response())?.map_err(|error| server.classify(error))?)
    }

    pub(super) fn query(&mut self, call: Call<'_>) -> Result<Rows, OpenError> {
        let server = &self.location.server;
        let (calls, at) = match self.in_transaction {
            true => (vec![call], 0),
            false => (vec![call_no_args(&BEGIN_READ), call, call_no_args(&END_READ)], 1),
        };
        let output = self.session.run(&calls, self.deadline).map_err(|TimedOut| server.no_response())?;
        match (output.results.into_iter().nth(at), output.failed) {
            (_, Some(Failure::Engine(error))) if is_inactive(&error) => {
                Err(OpenError::Retired { place: self.location.to_string() })
            }
            (_, Some(Failure::Engine(error))) => Err(server.classify(error).into()),
            (Some(result), None) => Ok(result.rows),
            (_, other) => Err(server.corrupt_tables(format!("{other:?}")).into()),
        }
    }
}
