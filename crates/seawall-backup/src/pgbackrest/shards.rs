//! Seawall's shards in a restored server: checks them, and makes a running installation accept them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use seawall_net::host::chain;
use seawall_policy::{Clock, Wall};
use seawall_store::installation::{self, GenerationId};
use seawall_store::{Migration, SHARD_FORMAT, moving};
use serde::Deserialize;

use super::server::Server;
use super::{Error, Verification};

/// The shard sets of this build, with their migrations.
pub type Sets = &'static [(&'static str, &'static [Migration])];

struct Shard {
    database: String,
    /// Quoted for SQL.
    schema: String,
    set: String,
    epoch: i64,
    identity: Option<String>,
}

/// Finds the shards in all databases, and refuses those of a newer build.
fn find(server: &Server, sets: Sets) -> Result<Vec<Shard>, Error> {
    #[derive(Deserialize)]
    struct Name {
        name: String,
    }
    #[derive(Deserialize)]
    struct Row {
        meta: BTreeMap<String, String>,
        epoch: i64,
    }
    const SCHEMAS: &str = "SELECT relnamespace::regnamespace::text AS name FROM pg_class
        WHERE relkind = 'r' AND relname IN ('sw_meta', 'sw_shard') GROUP BY relnamespace HAVING count(*) = 2";
    let mut shards = Vec::new();
    for Name { name: database } in
        server.query("postgres", "SELECT datname AS name FROM pg_database WHERE datallowconn")?
    {
        for Name { name: schema } in server.query(&database, SCHEMAS)? {
            let sql = format!(
                "SELECT epoch, (SELECT json_object_agg(name, value) FROM {schema}.sw_meta) AS meta FROM {schema}.sw_shard"
            );
            for Row { meta, epoch } in server.query(&database, &sql)? {
                let set = meta.get("set").cloned().unwrap_or_default();
                let known =
                    sets.iter().find(|(name, _)| *name == set).and_then(|(_, migrations)| migrations.last());
                let exceeds =
                    |key: &str, max: u32| meta.get(key).and_then(|text| text.parse().ok()) > Some(max);
                if exceeds("format", SHARD_FORMAT)
                    || known.is_some_and(|last| exceeds("schema", last.version))
                {
                    return Err(Error::TooNew(format!("the shard {schema} in the database {database}")));
                }
                let identity = meta.get(installation::META_KEY).cloned();
                shards.push(Shard {
                    database: database.clone(),
                    schema: schema.clone(),
                    set,
                    epoch,
                    identity,
                });
            }
        }
    }
    Ok(shards)
}

/// Gives every shard a new generation that branches at `position`, and a new history, which invalidates what was
/// derived from its lost commits.
///
/// Also raises the epochs, because the shard map rejects a shard below the highest epoch that it has seen. The time in
/// milliseconds exceeds any epoch reached by counting or by an earlier restore. A set's shards keep their order.
pub(super) fn start_new_history(server: &Server, sets: Sets, position: &str, now: Wall) -> Result<(), Error> {
    let shards = find(server, sets)?;
    let generation = GenerationId::random().map_err(|error| Error::Setup(error.to_string()))?;
    for Shard { database, schema, set, epoch, identity } in &shards {
        let peers = shards.iter().filter(|other| other.database == *database && other.set == *set);
        let lowest = peers.map(|other| other.epoch).fold(*epoch, i64::min);
        let epoch = epoch.saturating_add(now.0.saturating_sub(lowest).max(1));
        let random = seawall_net::random::bytes().map_err(|fault| Error::Setup(fault.to_string()))?;
        let history = (u64::from_ne_bytes(random) >> 1).max(1);
        let branch = installation::restored_shard_sql(identity.as_deref(), generation, position);
        let sql = format!(
            "SET LOCAL search_path = {schema}; {branch} UPDATE sw_shard SET epoch = {epoch};
             INSERT INTO sw_meta (name, value) VALUES ('history', '{history}')
             ON CONFLICT (name) DO UPDATE SET value = excluded.value"
        );
        server.execute(database, &[sql])?;
    }
    Ok(())
}

/// Reads every row of every shard, and adds what it finds to `result`.
pub(super) fn verify(
    server: &Server,
    sets: Sets,
    clock: &Arc<dyn Clock>,
    result: &mut Verification,
) -> Result<(), Error> {
    let databases = databases(server, sets)?;
    let Verification { rows, shards, problems, .. } = result;
    if databases.is_empty() {
        problems.push(
            "the backup holds no Seawall data; is backup.postgres.data_dir the server of store.url?"
                .to_owned(),
        );
    }
    for database in databases {
        match moving::verify(&url(server, &database)?, None, sets, clock) {
            Ok(report) => {
                shards.extend(report.tables.iter().map(|table| table.shard.clone()));
                *rows += report.tables.iter().map(|table| table.rows).sum::<u64>();
                problems.extend(report.wrong);
            }
            Err(error) => {
                problems.push(format!("cannot read the restored database {database}: {}", chain(&error)))
            }
        }
    }
    Ok(())
}

/// The names of the databases that have shards.
pub(super) fn databases(server: &Server, sets: Sets) -> Result<BTreeSet<String>, Error> {
    Ok(find(server, sets)?.into_iter().map(|shard| shard.database).collect())
}

/// The connection string of a database on a private server.
pub(super) fn url(server: &Server, database: &str) -> Result<String, Error> {
    let user = server.execute("postgres", &["SELECT current_user".to_owned()])?;
    let parameters = [
        ("host", server.socket_dir.as_str()),
        ("port", &server.port),
        ("user", user.trim_end_matches('\n')),
        ("dbname", database),
        // These keep the `PG*` variables, which are meant for the live database, from applying.
        ("hostaddr", ""),
        ("sslmode", "disable"),
        ("channel_binding", "disable"),
        ("connect_timeout", "30"),
    ];
    let url = parameters
        .map(|(key, value)| format!("{key}='{}'", value.replace('\\', "\\\\").replace('\'', "\\'")));
    Ok(url.join(" "))
}
