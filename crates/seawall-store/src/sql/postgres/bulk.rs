//! A PostgreSQL connection for dynamic SQL and bulk transfers, used by moves and verification.
//! `hk` is the shard-key hash.

use std::pin::pin;
use std::sync::Arc;
use std::thread;

use futures_util::TryStreamExt;
use seawall_policy::placement::hash::hk;
use seawall_policy::{Clock, Mono};
use tokio_postgres::binary_copy::BinaryCopyInWriter;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error};

use super::location::{SchemaLocation, direct_use_lock};
use super::schema::connect;
use super::server::{ServerError, ServerErrorKind};
use super::session::{Session, TimedOut};
use super::transaction::BEGIN_READ;
use super::values;
use crate::limits;
use crate::moving::source::Page;
use crate::value::{Row, Rows, Value};

pub(crate) struct BulkConnection {
    pub(super) session: Session,
    pub(super) location: SchemaLocation,
    /// The deadline for server responses.
    pub(crate) deadline: Mono,
    /// The estimated rows per page. Used as the LIMIT, because the server sends all requested rows, even
    /// those that are discarded.
    page_rows: usize,
}

/// Some statements take arbitrarily long; the others are bounded by the connection's `deadline`. Between
/// statements a move works on its other side, so it may idle for longer than a writer.
fn timeouts_sql(scope: &str) -> String {
    let idle = limits::STATEMENT_TIME_MAX.as_millis();
    format!("SET {scope} statement_timeout = 0; SET {scope} idle_in_transaction_session_timeout = {idle}")
}

impl BulkConnection {
    /// Connects for a move, which keeps locks, settings and temporary tables in its session.
    pub(crate) fn new(location: &SchemaLocation, clock: &Arc<dyn Clock>) -> Result<Self, ServerError> {
        let mut connection = BulkConnection::connect(location, clock)?;
        if !connection.session.is_direct() {
            return Err(ServerError {
                server: location.server.to_string(),
                advice: "a move cannot run through a connection pooler such as PgBouncer; use the URL of \
                         the server itself",
                source: "a move keeps locks and temporary tables in its session".into(),
                kind: ServerErrorKind::Refused,
            });
        }
        // A move leaves results unread while it writes the other side, which must not count as silence.
        connection.execute(&format!(
            "SET search_path = \"{}\"; SET tcp_user_timeout = 0; {}",
            location.schema,
            timeouts_sql("SESSION")
        ))?;
        Ok(connection)
    }

    /// Connects and begins one read-only transaction, which also works through a pooler.
    pub(crate) fn snapshot(location: &SchemaLocation, clock: &Arc<dyn Clock>) -> Result<Self, ServerError> {
        let mut connection = BulkConnection::connect(location, clock)?;
        let begin = connection.session.begin_sql(BEGIN_READ.text);
        connection.execute(&format!("{begin}; {}", timeouts_sql("LOCAL")))?;
        Ok(connection)
    }

    fn connect(location: &SchemaLocation, clock: &Arc<dyn Clock>) -> Result<Self, ServerError> {
        let (session, location) = (connect(location, clock)?, location.clone());
        Ok(BulkConnection { session, location, deadline: Mono(u64::MAX), page_rows: usize::MAX })
    }

    /// Tries to take the shard's move lock, which is held until disconnect. Retries, because the server may
    /// take a moment to notice that the previous holder was killed.
    pub(crate) fn try_lock_move(&mut self) -> Result<bool, ServerError> {
        let key = Value::Int(hk(format!("move {}", self.location.schema).as_bytes()));
        for _ in 0..limits::HOLD_TRIES_MAX {
            let locked = self.query("SELECT pg_try_advisory_lock($1)", &[(&key, Type::INT8)])?;
            if locked.first().is_some_and(|row| row.bool(0) == Ok(true)) {
                return Ok(true);
            }
            thread::sleep(limits::HOLD_PAUSE);
        }
        Ok(false)
    }

    /// Whether a process that has this database in its configuration is connected; see
    /// [`direct_use_lock`].
    pub(crate) fn is_used_directly(&mut self) -> Result<bool, ServerError> {
        let lock = Value::Int(direct_use_lock(&self.location.schema));
        let free = self.query("SELECT pg_try_advisory_xact_lock($1)", &[(&lock, Type::INT8)])?;
        Ok(free.first().is_none_or(|row| row.bool(0) != Ok(true)))
    }

    /// Executes several statements at once.
    pub(crate) fn execute(&mut self, text: &str) -> Result<(), ServerError> {
        self.run(async |client| client.batch_execute(text).await)
    }

    /// Runs one query with typed arguments.
    pub(crate) fn query(&mut self, text: &str, args: &[(&Value, Type)]) -> Result<Rows, ServerError> {
        let args: Vec<(&(dyn ToSql + Sync), Type)> =
            args.iter().map(|(value, arg_type)| (*value as &(dyn ToSql + Sync), arg_type.clone())).collect();
        let found = self.run(async |client| client.query_typed(text, &args).await)?;
        self.rows(&found)
    }

    /// Runs a query. Returns at most `rows_max` rows, and stops once they reach `bytes_left` bytes.
    pub(crate) fn page(
        &mut self,
        text: &str,
        args: &[Value],
        rows_max: usize,
        mut bytes_left: usize,
    ) -> Result<Page, ServerError> {
        let is_bounded = bytes_left < usize::MAX;
        let rows_max = if is_bounded { rows_max.min(self.page_rows) } else { rows_max };
        let text = match i64::try_from(rows_max) {
            Ok(rows_max) => format!("SELECT * FROM ({text}) AS q LIMIT {rows_max}"),
            Err(_) => text.to_owned(),
        };
        let (found, is_last) = self.run(async |client| {
            let args = args.iter().map(|value| (value, values::type_of(value)));
            let (mut found, mut rows) = (pin!(client.query_typed_raw(&text, args).await?), Vec::new());
            while rows.len() < rows_max && bytes_left > 0 {
                let Some(row) = found.try_next().await? else { return Ok((rows, true)) };
                bytes_left = bytes_left.saturating_sub(row.raw_size_bytes());
                rows.push(row);
            }
            Ok((rows, false))
        })?;
        if is_bounded {
            self.page_rows = if bytes_left == 0 { found.len() } else { rows_max.saturating_mul(2) };
        }
        Ok(Page { rows: self.rows(&found)?, is_last })
    }

    fn rows(&self, found: &[tokio_postgres::Row]) -> Result<Rows, ServerError> {
        let rows = found.iter().map(values::row).collect::<Result<Rows, _>>();
        rows.map_err(|failure| self.location.server.corrupt_tables(format!("{failure:?}")))
    }

    /// Inserts rows with binary COPY. `into` is a table with its column list.
    pub(super) fn copy(&mut self, into: &str, types: &[Type], rows: &[Row]) -> Result<(), ServerError> {
        let text = format!("COPY {into} FROM STDIN (FORMAT binary)");
        self.run(async |client| {
            let mut writer = pin!(BinaryCopyInWriter::new(client.copy_in(&text).await?, types));
            for row in rows {
                writer.as_mut().write_raw(row.values()).await?;
            }
            writer.finish().await.map(drop)
        })
    }

    /// Commits. An error means that the outcome is unknown.
    pub(super) fn commit(&mut self) -> Result<(), ServerError> {
        self.session.commit_by(self.deadline, &self.location.server)
    }

    pub(super) fn run<T>(
        &mut self,
        work: impl AsyncFnOnce(&Client) -> Result<T, Error>,
    ) -> Result<T, ServerError> {
        let server = &self.location.server;
        let result =
            self.session.try_with_client(work, self.deadline).map_err(|TimedOut| server.no_response())?;
        result.map_err(|error| server.classify(error))
    }
}
