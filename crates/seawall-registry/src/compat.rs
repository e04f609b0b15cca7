//! Imports the legacy SQL storage format, so an upgraded registry keeps its state.
//!
//! `registry_log` holds one row per command, numbered without gaps. `registry_snapshot` holds the whole state
//! at one index, in chunks. The commands are the same as in the Raft log. The tables are never modified, and
//! are ignored once a Raft log exists. `hk` is the shard-key hash.

use seawall_net::tasks::Tasks;
use seawall_store::{Files, Freshness, Migration, Mismatch, OpenError, ReadError, Shard, Sql, Value, hk};

use crate::machine::format::decode;
use crate::machine::{Command, Machine};

/// Name of the shard set.
const SET: &str = "registry";
/// Rows per read; with the largest rows this stays below the store's read limit.
const PAGE_ROWS: i64 = 16;

const SCHEMA: &[Migration] = &[Migration {
    version: 1,
    sql: "CREATE TABLE registry_log (
              hk BIGINT NOT NULL, idx BIGINT NOT NULL, command BYTEA NOT NULL,
              PRIMARY KEY (hk, idx));
          CREATE TABLE registry_snapshot (
              hk BIGINT NOT NULL, idx BIGINT NOT NULL, part BIGINT NOT NULL, parts BIGINT NOT NULL,
              body BYTEA NOT NULL,
              PRIMARY KEY (hk, idx, part));",
}];

const LOG_PAGE: Sql = Sql {
    name: "registry log page",
    text: "SELECT idx, command FROM registry_log WHERE hk = $1 AND idx > $2 ORDER BY idx LIMIT $3",
};
const NEWEST_SNAPSHOT: Sql = Sql {
    name: "registry snapshots",
    text: "SELECT idx FROM registry_snapshot WHERE hk = $1 GROUP BY idx, parts
           HAVING COUNT(*) = parts ORDER BY idx DESC LIMIT 1",
};
const SNAPSHOT_PAGE: Sql = Sql {
    name: "registry snapshot page",
    text: "SELECT part, body FROM registry_snapshot WHERE hk = $1 AND idx = $2 AND part >= $3 ORDER BY part LIMIT $4",
};

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LegacyError {
    #[error("cannot open the registry's legacy database")]
    Files(#[from] OpenError),
    #[error("cannot read the registry's legacy database")]
    Read(#[from] ReadError),
    #[error("the registry's legacy database has a row with unexpected columns")]
    Row(#[from] Mismatch),
    #[error("the registry's legacy database is corrupt at {location}: {reason}")]
    Corrupt {
        /// The log row or snapshot concerned.
        location: String,
        reason: String,
    },
}

/// Loads the legacy state, if there is any.
/// After an error, start-up must fail rather than continue with an empty state.
pub(crate) async fn load(files: &Files, tasks: &Tasks) -> Result<Option<Machine>, LegacyError> {
    if !files.data_dir().join("registry-0.db").exists() {
        return Ok(None);
    }
    let task_files = files.clone();
    let opened = tasks.blocking(move || task_files.open(SET, 1, SCHEMA)).await;
    let set = opened.map_err(|e| LegacyError::Corrupt { location: "opening".into(), reason: e.0 })??;
    let hk = hk(SET.as_bytes());
    let machine = replay(set.of(hk), hk).await?;
    // Users' log filters name this target.
    tracing::info!(
        target: "seawall_registry::legacy",
        index = machine.index(),
        "imported registry state from the legacy database"
    );
    Ok(Some(machine))
}

async fn replay(shard: &Shard, hk: i64) -> Result<Machine, LegacyError> {
    let newest = shard.read(Freshness::Primary, &NEWEST_SNAPSHOT, vec![Value::Int(hk)]).await?.rows;
    let mut machine = match newest.first() {
        None => Machine::new(),
        Some(row) => {
            let index = row.int(0)?;
            let state = read_snapshot(shard, hk, index).await?;
            decode(&state)
                .map_err(|reason| LegacyError::Corrupt { location: format!("snapshot {index}"), reason })?
        }
    };
    loop {
        let args = [hk, machine.index() as i64, PAGE_ROWS].map(Value::Int).to_vec();
        let page = shard.read(Freshness::Primary, &LOG_PAGE, args).await?.rows;
        for row in &page {
            let index = row.int(0)? as u64;
            let corrupt = |reason| LegacyError::Corrupt { location: format!("log row {index}"), reason };
            if index != machine.index() + 1 {
                return Err(corrupt(format!("row {} is missing", machine.index() + 1)));
            }
            let command: Command = decode(row.blob(1)?).map_err(corrupt)?;
            machine.apply(index, &command);
        }
        if (page.len() as i64) < PAGE_ROWS {
            return Ok(machine);
        }
    }
}

async fn read_snapshot(shard: &Shard, hk: i64, index: i64) -> Result<Vec<u8>, LegacyError> {
    let (mut bytes, mut from) = (Vec::new(), 0);
    loop {
        let args = [hk, index, from, PAGE_ROWS].map(Value::Int).to_vec();
        let page = shard.read(Freshness::Primary, &SNAPSHOT_PAGE, args).await?.rows;
        for row in &page {
            from = row.int(0)? + 1;
            bytes.extend_from_slice(row.blob(1)?);
        }
        if (page.len() as i64) < PAGE_ROWS {
            return Ok(bytes);
        }
    }
}
