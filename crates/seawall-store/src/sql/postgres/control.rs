//! Reads and changes the roles of a set's schemas; see `layout`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use seawall_policy::Clock;

use super::location::SchemaLocation;
use super::schema::{SchemaSession, connect, lock_timeout_sql, transaction_until};
use super::session::{Session, call};
use super::{RemotePools, Server, remote, spare};
use crate::error::OpenError;
use crate::layout::ShardId;
use crate::layout::control::Control;
use crate::limits;
use crate::sql::schema::{PrepareError, ShardMeta};
use crate::sql::{dialect, statements};
use crate::types::Sql;

/// Locks `sw_shard` against writers and cutovers, if the shard is active.
pub(super) const LOCK_IF_ACTIVE: &str = "DO $$ BEGIN
    IF to_regclass('sw_shard') IS NOT NULL THEN LOCK TABLE sw_shard IN EXCLUSIVE MODE; END IF;
    EXCEPTION WHEN undefined_table THEN NULL;
END $$";

/// The tables of each schema with the given name prefix, separated by slashes.
const TABLES: Sql = Sql {
    name: "list the tables of schemas",
    text: "SELECT n.nspname::text, string_agg(c.relname::text, '/')
           FROM pg_namespace AS n JOIN pg_class AS c ON c.relnamespace = n.oid
           WHERE c.relkind = 'r' AND starts_with(n.nspname::text, $1) GROUP BY n.nspname",
};

fn tables(session: &mut SchemaSession<'_>, prefix: &str) -> Result<BTreeMap<String, Vec<String>>, OpenError> {
    let rows = session.query(call(&TABLES, vec![prefix.into()]))?;
    let names = |text: &str| text.split('/').map(str::to_owned).collect();
    Ok(rows.iter().filter_map(|row| Some((row.text(0).ok()?.to_owned(), names(row.text(1).ok()?)))).collect())
}

/// The tables and metadata of each schema of a set.
pub(crate) fn schemas(
    server: &Server,
    clock: &Arc<dyn Clock>,
    set: &str,
    pools: Option<RemotePools<'_>>,
) -> Result<Vec<(ShardId, Vec<String>, ShardMeta)>, OpenError> {
    let read_pooled =
        |session: &mut Session| read_schemas(session, server, clock, set, limits::POLL_TIME_MAX);
    if let Some(found) = pools.and_then(|pools| pools.read(server, read_pooled)) {
        return Ok(found);
    }

    let public = SchemaLocation { server: server.clone(), schema: "public".to_owned() };
    let mut session = connect(&public, clock)?;
    let found = read_schemas(&mut session, server, clock, set, limits::OPEN_TIME_MAX)?;
    spare::keep(server, session);
    Ok(found)
}

fn read_schemas(
    session: &mut Session,
    server: &Server,
    clock: &Arc<dyn Clock>,
    set: &str,
    query_timeout: Duration,
) -> Result<Vec<(ShardId, Vec<String>, ShardMeta)>, OpenError> {
    let deadline = || clock.now() + query_timeout;
    let public = SchemaLocation { server: server.clone(), schema: "public".to_owned() };
    session.use_schema(&public.schema);
    let mut listed = tables(&mut SchemaSession::new(session, &public, deadline()), &format!("{set}_"))?;
    listed.retain(|schema, names| {
        ShardId::parse(schema, set, '_').is_some() && names.iter().any(|name| name == "sw_meta")
    });
    let schemas: Vec<&str> = listed.keys().map(String::as_str).collect();
    let prefetched = remote::read_each(session, server, &statements::READ_META, &schemas, deadline())?;

    let mut found = Vec::new();
    for (schema, names) in listed {
        let Some(id) = ShardId::parse(&schema, set, '_') else { continue };
        if let Some(rows) = prefetched.get(&schema) {
            let pairs = rows.iter().filter_map(|row| Some((row.get(0)?.to_owned(), row.get(1)?.to_owned())));
            found.push((id, names, ShardMeta(pairs.collect())));
            continue;
        }

        session.use_schema(&schema);
        let location = SchemaLocation { server: server.clone(), schema };
        match SchemaSession::new(session, &location, deadline()).meta() {
            Ok(meta) => found.push((id, names, meta)),
            Err(error) => {
                // A cancelled copy may have been dropped since it was listed.
                let left = tables(&mut SchemaSession::new(session, &public, deadline()), &location.schema);
                if !left.is_ok_and(|left| !left.contains_key(&location.schema)) {
                    return Err(error);
                }
            }
        }
    }
    Ok(found)
}

/// Runs `work` in a transaction that holds the schema's advisory lock.
pub(crate) fn control<T>(
    location: &SchemaLocation,
    clock: &Arc<dyn Clock>,
    work: &dyn Fn(&mut dyn Control) -> Result<T, PrepareError>,
) -> Result<T, OpenError> {
    let deadline = clock.now() + limits::MOVE_STEP_TIME_MAX;
    transaction_until(&mut connect(location, clock)?, location, deadline, |shard| {
        work(shard).map_err(|error| to_open_error(error, location))
    })
}

pub(super) fn to_open_error(error: PrepareError, location: &SchemaLocation) -> OpenError {
    match error {
        PrepareError::Fatal(error) => error,
        PrepareError::Engine(source) => OpenError::Engine { path: location.to_string().into(), source },
    }
}

impl Control for SchemaSession<'_> {
    fn tables(&mut self) -> Result<Vec<String>, PrepareError> {
        let schema = &self.location.schema;
        Ok(tables(self, schema)?.remove(schema).unwrap_or_default())
    }

    fn read_meta(&mut self) -> Result<ShardMeta, PrepareError> {
        Ok(self.meta()?)
    }

    fn run(&mut self, sql: &str) -> Result<(), PrepareError> {
        Ok(self.execute(sql)?)
    }

    fn define(&mut self, portable: &str) -> Result<(), PrepareError> {
        self.run(&dialect::postgres(portable))
    }

    fn wipe(&mut self) -> Result<(), PrepareError> {
        self.check_encoding()?;
        // Processes that open the set queue behind these locks.
        let (schema, timeout) = (&self.location.schema, lock_timeout_sql());
        self.run(&format!(
            "{timeout}; DROP SCHEMA IF EXISTS \"{schema}\" CASCADE; CREATE SCHEMA \"{schema}\""
        ))
    }

    fn hold(&mut self) -> Result<bool, PrepareError> {
        self.run(LOCK_IF_ACTIVE)?;
        self.is_active()
    }
}
