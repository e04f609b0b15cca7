//! Lends pooled connections to a set that is being opened in another region's database.
//!
//! A login takes about ten round trips, which is most of a second between regions, and clients wait while a set is
//! reopened.

use std::collections::HashMap;

use futures_util::future::join_all;
use seawall_policy::Mono;
use tokio_postgres::{SimpleQueryMessage, SimpleQueryRow};

use super::session::{Session, TimedOut};
use super::{Databases, Server};
use crate::error::OpenError;
use crate::limits;
use crate::types::Sql;

/// A set's access to the pools of databases whose primary is in another region.
#[derive(Clone, Copy)]
pub(crate) struct RemotePools<'a> {
    pub(crate) databases: &'a Databases,
    pub(crate) set: &'static str,
}

impl RemotePools<'_> {
    /// Runs `work`, which must end its transactions, on a pooled connection. Returns `None` if there is none or `work`
    /// fails. The caller then logs in, which finds the current primary and reports any error.
    pub(super) fn read<T>(
        self,
        server: &Server,
        work: impl FnOnce(&mut Session) -> Result<T, OpenError>,
    ) -> Option<T> {
        if !server.is_remote() {
            return None;
        }
        let database = self.databases.find(server)?;
        database.pool.add_set(self.set);

        let deadline = self.databases.clock.now() + limits::POLL_TIME_MAX;
        let mut lease = database.checkout_if_watched(self.set, deadline)?;
        let result = work(&mut lease).ok()?;
        lease.release();
        Some(result)
    }
}

/// Runs `sql` in each of `schemas`, in one round trip, and returns the rows by schema. Each query is a transaction of
/// its own, so no lock is held while another is awaited. The caller repeats those that are left out, to learn why.
pub(super) fn read_each(
    session: &mut Session,
    server: &Server,
    sql: &Sql,
    schemas: &[&str],
    deadline: Mono,
) -> Result<HashMap<String, Vec<SimpleQueryRow>>, OpenError> {
    // A pooler may not keep pipelined transactions apart.
    if !server.is_remote() || !session.is_direct() {
        return Ok(HashMap::new());
    }

    let in_schema = |schema: &&str| format!("SET LOCAL search_path = \"{schema}\"; {}", sql.text);
    let queries: Vec<String> = schemas.iter().map(in_schema).collect();
    let results = session
        .with_client(
            async |client| join_all(queries.iter().map(|query| client.simple_query(query))).await,
            deadline,
        )
        .map_err(|TimedOut| server.no_response())?;

    let mut found = HashMap::new();
    for (schema, result) in schemas.iter().zip(results) {
        let Ok(messages) = result.inspect_err(|error| session.note_error(error)) else { continue };
        found.insert((*schema).to_owned(), Vec::from_iter(messages.into_iter().filter_map(into_row)));
    }
    Ok(found)
}

fn into_row(message: SimpleQueryMessage) -> Option<SimpleQueryRow> {
    match message {
        SimpleQueryMessage::Row(row) => Some(row),
        _ => None,
    }
}
