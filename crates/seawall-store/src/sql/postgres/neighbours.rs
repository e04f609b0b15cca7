//! Reads the metadata of all shards in a database, whichever set they belong to.

use std::sync::Arc;

use seawall_policy::Clock;

use super::Server;
use super::control::to_open_error;
use super::location::SchemaLocation;
use super::schema::{SchemaSession, connect, schema_lock_sql, transaction_until};
use super::session::call_no_args;
use crate::error::OpenError;
use crate::layout::control::Control;
use crate::limits;
use crate::sql::schema::{PrepareError, ShardMeta};
use crate::types::Sql;

/// Systems may have roles of their own, which cannot read each other's schemas.
const READABLE: Sql = Sql {
    name: "find readable shards",
    text: "SELECT quote_ident(n.nspname) FROM pg_namespace AS n JOIN pg_class AS c ON c.relnamespace = n.oid
           WHERE c.relname IN ('sw_meta', 'sw_shard')
             AND has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')
           GROUP BY n.nspname HAVING count(*) = 2 ORDER BY 1",
};

/// The metadata of the active shards.
pub(crate) fn list(server: &Server, clock: &Arc<dyn Clock>) -> Result<Vec<ShardMeta>, OpenError> {
    let catalog = catalog(server);
    let mut session = connect(&catalog, clock)?;
    transaction_until(&mut session, &catalog, clock.now() + limits::MOVE_STEP_TIME_MAX, read_all)
}

/// Runs `work` on a shard, with the result of [`list`], in a transaction that excludes all others of its kind in the
/// database.
pub(crate) fn control<T>(
    location: &SchemaLocation,
    clock: &Arc<dyn Clock>,
    work: impl FnOnce(&mut dyn Control, &[ShardMeta]) -> Result<T, PrepareError>,
) -> Result<T, OpenError> {
    let mut session = connect(location, clock)?;
    transaction_until(&mut session, location, clock.now() + limits::MOVE_STEP_TIME_MAX, |shard| {
        // From another region, the holder needs a round trip for each shard. The deadline still applies.
        shard.execute("SET LOCAL statement_timeout = 0")?;
        shard.execute(&schema_lock_sql(&catalog(&location.server)))?;
        let neighbours = read_all(shard)?;
        shard.execute(&format!("SET LOCAL search_path = \"{}\"", location.schema))?;
        work(shard, &neighbours).map_err(|error| to_open_error(error, location))
    })
}

/// Leaves the transaction in another schema.
fn read_all(session: &mut SchemaSession<'_>) -> Result<Vec<ShardMeta>, OpenError> {
    let schemas = session.query(call_no_args(&READABLE))?;
    let mut all = Vec::new();
    for schema in schemas.iter().filter_map(|row| row.text(0).ok()) {
        session.execute(&format!("SET LOCAL search_path = {schema}"))?;
        all.push(session.meta()?);
    }
    Ok(all)
}

fn catalog(server: &Server) -> SchemaLocation {
    SchemaLocation { server: server.clone(), schema: "pg_catalog".to_owned() }
}
