//! A connection for what is not known beforehand: statements made from a table's columns, and rows by the thousand.

use std::pin::pin;
use std::sync::Arc;
use std::thread;

use futures_util::TryStreamExt;
use seawall_policy::placement::hash::hk;
use seawall_policy::{Clock, Mono};
use tokio_postgres::binary_copy::BinaryCopyInWriter;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error};

use super::schema::connect;
use super::server::ServerError;
use super::session::{Late, Session};
use super::{Place, values};
use crate::limits;
use crate::moving::source::Page;
use crate::value::{Row, Rows, Value};

pub(crate) struct Visit {
    pub(super) session: Session,
    pub(super) place: Place,
    /// When the server is no longer waited for.
    pub(crate) until: Mono,
    /// Rows that are likely to fit into a page: the server sends all that were asked for, also those that are thrown away.
    fitting: usize,
}

impl Visit {
    pub(crate) fn new(place: &Place, clock: &Arc<dyn Clock>) -> Result<Visit, ServerError> {
        let mut visit = Visit {
            session: connect(place, clock)?,
            place: place.clone(),
            until: Mono(u64::MAX),
            fitting: usize::MAX,
        };
        // Some of it takes as long as it takes; what must not, is bounded by `until`.
        visit.define("SET statement_timeout = 0")?;
        Ok(visit)
    }

    /// Whether this is the only one who moves a shard there, as long as it is connected. A server may take a moment to notice
    /// that the one before was killed.
    pub(crate) fn hold(&mut self) -> Result<bool, ServerError> {
        let key = Value::Int(hk(format!("move {}", self.place.schema).as_bytes()));
        for _ in 0..limits::HOLD_TRIES_MAX {
            let held = self.ask("SELECT pg_try_advisory_lock($1)", &[(&key, Type::INT8)])?;
            if held.first().is_some_and(|row| row.bool(0) == Ok(true)) {
                return Ok(true);
            }
            thread::sleep(limits::HOLD_PAUSE);
        }
        Ok(false)
    }

    /// Whether a process is connected whose configuration names this database; see [`Place::named_lock`].
    pub(crate) fn is_named(&mut self) -> Result<bool, ServerError> {
        let free =
            self.ask("SELECT pg_try_advisory_xact_lock($1)", &[(&self.place.named_lock(), Type::INT8)])?;
        Ok(free.first().is_none_or(|row| row.bool(0) != Ok(true)))
    }

    /// Several statements in one go.
    pub(crate) fn define(&mut self, text: &str) -> Result<(), ServerError> {
        self.run(async |client| client.batch_execute(text).await)
    }

    /// One question, each argument with its type.
    pub(crate) fn ask(&mut self, text: &str, args: &[(&Value, Type)]) -> Result<Rows, ServerError> {
        let args: Vec<(&(dyn ToSql + Sync), Type)> =
            args.iter().map(|(value, of)| (*value as &(dyn ToSql + Sync), of.clone())).collect();
        let found = self.run(async |client| client.query_typed(text, &args).await)?;
        self.rows(&found)
    }

    /// The first rows that a question gives: at most so many, and no more once they have `room` bytes.
    pub(crate) fn page(
        &mut self,
        text: &str,
        args: &[Value],
        most: usize,
        mut room: usize,
    ) -> Result<Page, ServerError> {
        let is_bounded = room < usize::MAX;
        let most = if is_bounded { most.min(self.fitting) } else { most };
        let text = match i64::try_from(most) {
            Ok(most) => format!("SELECT * FROM ({text}) AS q LIMIT {most}"),
            Err(_) => text.to_owned(),
        };
        let (found, is_last) = self.run(async |client| {
            let args = args.iter().map(|value| (value, values::type_of(value)));
            let (mut found, mut rows) = (pin!(client.query_typed_raw(&text, args).await?), Vec::new());
            while rows.len() < most && room > 0 {
                let Some(row) = found.try_next().await? else { return Ok((rows, true)) };
                room = room.saturating_sub(row.raw_size_bytes());
                rows.push(row);
            }
            Ok((rows, false))
        })?;
        if is_bounded {
            self.fitting = if room == 0 { found.len() } else { most.saturating_mul(2) };
        }
        Ok(Page { rows: self.rows(&found)?, is_last })
    }

    fn rows(&self, found: &[tokio_postgres::Row]) -> Result<Rows, ServerError> {
        let rows = found.iter().map(values::row).collect::<Result<Rows, _>>();
        rows.map_err(|failure| self.place.server.strange(format!("{failure:?}")))
    }

    /// Adds rows in one stream of bytes; `into` is a table with its columns.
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

    /// Ends a transaction; an error says that it may not last.
    pub(super) fn commit(&mut self) -> Result<(), ServerError> {
        self.session.commit_by(self.until, &self.place.server)
    }

    pub(super) fn run<T>(
        &mut self,
        work: impl AsyncFnOnce(&Client) -> Result<T, Error>,
    ) -> Result<T, ServerError> {
        let done = self.session.with(work, self.until).map_err(|Late| self.place.server.silent())?;
        done.map_err(|error| self.place.server.judge(error))
    }
}
