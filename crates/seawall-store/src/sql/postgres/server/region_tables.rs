//! The tables that a database with regions has beside its shards. Each has one row.

use std::pin::pin;

use futures_util::future::{Either, select};
use seawall_policy::Clock;
use tokio::time::timeout;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Row};

use super::{Connection, Server, ServerError};

/// Of two processes that run this at once, one fails and tries again.
const CREATE: &str = "DO $$ BEGIN
    IF to_regclass('seawall_regions.probe') IS NULL THEN
        IF to_regnamespace('seawall_regions') IS NULL THEN CREATE SCHEMA seawall_regions; END IF;
        CREATE TABLE seawall_regions.exemptions (id int PRIMARY KEY, primary_region text NOT NULL, regions text[] NOT NULL);
        CREATE TABLE seawall_regions.probe (id int PRIMARY KEY, written_at timestamptz NOT NULL);
    END IF;
END $$";

const PROBE: &str =
    "INSERT INTO seawall_regions.probe VALUES (1, now()) ON CONFLICT (id) DO UPDATE SET written_at = now()";

/// A connection to the primary, on which the tables exist.
pub(super) struct RegionTables<'a> {
    server: &'a Server,
    client: Client,
    connection: Connection,
    pub(super) timeline: i64,
}

impl<'a> RegionTables<'a> {
    pub(super) async fn open(server: &'a Server, clock: &dyn Clock) -> Result<RegionTables<'a>, ServerError> {
        let (client, connection, timeline) = server.connect(clock).await?;
        let mut tables = RegionTables { server, client, connection, timeline };
        tables.query(CREATE, &[]).await?;
        Ok(tables)
    }

    pub(super) async fn query(
        &mut self,
        sql: &str,
        parameters: &[(&(dyn ToSql + Sync), Type)],
    ) -> Result<Vec<Row>, ServerError> {
        let query = pin!(self.client.query_typed(sql, parameters));
        match timeout(self.server.settings.connect_timeout, select(query, &mut self.connection)).await {
            Ok(Either::Left((result, _))) => result.map_err(|error| self.server.classify(error)),
            Ok(Either::Right(_)) | Err(_) => Err(self.server.no_response()),
        }
    }
}

impl Server {
    /// Commits a write on the primary, and returns its timeline.
    pub(crate) async fn probe_write(&self, clock: &dyn Clock) -> Result<i64, ServerError> {
        let mut tables = RegionTables::open(self, clock).await?;
        tables.query(PROBE, &[]).await?;
        Ok(tables.timeline)
    }
}
