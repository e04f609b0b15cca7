//! PostgreSQL reads: one snapshot and one round trip each.

use std::sync::Arc;

use seawall_net::host::chain;
use seawall_policy::Mono;
use tokio_postgres::error::SqlState;

use super::budget::Access;
use super::database::Database;
use super::failure::{Failure, is_inactive, with_advice};
use super::history::{self, READ_STAMP, Stamp};
use super::location::SchemaLocation;
use super::pool::{CheckoutError, Lease};
use super::replica;
use super::session::{Call, Session, StatementResult, call, call_no_args};
use super::transaction::{Abort, BEGIN_READ, END_READ};
use crate::limits;
use crate::moving::forward;
use crate::read_request::{ChangesError, ReadError};
use crate::shard_core::Core;
use crate::sql::statements;
use crate::types::{Event, Position, ReadResponse, Sql};
use crate::value::{Mismatch, Row, Rows, Value};

/// A shard's reads from the primary, each on a connection from the pool.
pub(crate) struct ReadConnection {
    core: Arc<Core>,
    location: SchemaLocation,
    database: Arc<Database>,
    /// The last query found the shard inactive here.
    is_inactive: bool,
}

impl ReadConnection {
    pub(crate) fn new(core: &Arc<Core>, location: &SchemaLocation) -> ReadConnection {
        let database = core.databases.get(&location.server, core.set);
        ReadConnection { core: core.clone(), location: location.clone(), database, is_inactive: false }
    }

    /// After a failure: whether the file that forwarded here now points elsewhere.
    pub(crate) fn should_return_to_file(&mut self) -> bool {
        forward::should_return_to_file(&self.core, &self.location, std::mem::take(&mut self.is_inactive))
    }

    pub(crate) fn rows(
        &mut self,
        deadline: Mono,
        sql: &'static Sql,
        args: &[Value],
    ) -> Result<ReadResponse<Rows>, ReadError> {
        response(self.snapshot(deadline, [self.stamp(), call(sql, args)])?)
    }

    pub(crate) fn changes(
        &mut self,
        deadline: Mono,
        from: Position,
        max: usize,
    ) -> Result<Vec<(Position, Event)>, ChangesError> {
        events(&self.snapshot(deadline, changes_queries(self.stamp(), from, max))?, from)
    }

    pub(crate) fn newest(&mut self, deadline: Mono) -> Result<Position, ReadError> {
        let [newest] = self.snapshot(deadline, [self.stamp()])?;
        position(&newest)
    }

    fn stamp(&self) -> Call<'static> {
        call_no_args(if self.core.replica.is_some() { &replica::STAMP } else { &READ_STAMP })
    }

    /// Runs all queries in one snapshot, on an admitted server. The first must be [`ReadConnection::stamp`].
    fn snapshot<const N: usize>(
        &mut self,
        deadline: Mono,
        queries: [Call<'_>; N],
    ) -> Result<[StatementResult; N], ReadError> {
        let calls = in_snapshot(queries);
        let mut may_retry = true;
        loop {
            let polled = *self.core.newest.borrow();
            let results: [StatementResult; N] = self.run(deadline, &calls)?;
            let stamp = results[0].rows.first().ok_or_else(missing_row)?;
            if let Some(replica) = &self.core.replica {
                if replica.accepts(&self.core, stamp, polled) {
                    return Ok(results);
                }
                // They may lead to a host that the monitor has left.
                self.database.discard_connections();
                return Err(ReadError::Engine("the server lacks commits that it had".to_owned()));
            }
            let stamp = Stamp::parse(stamp).ok_or_else(missing_row)?;
            if self.core.witness.record_read(&stamp) {
                return Ok(results);
            }
            let (mut session, _) = self.checkout(deadline)?;
            match history::admit(&mut session, &self.core, stamp.source, deadline) {
                Ok(()) => session.release(),
                Err(_) if self.core.is_outdated() => return Err(ReadError::Busy),
                // A slow admission is no sign that the other connections lead to the wrong server.
                Err(abort @ Abort::Unadmitted) => {
                    session.release();
                    return Err(ReadError::Engine(history::describe(abort)));
                }
                Err(Abort::TimedOut) if self.core.clock.now() >= deadline => return Err(ReadError::Deadline),
                Err(_) if std::mem::take(&mut may_retry) => self.database.discard_connections(),
                Err(abort) => return Err(ReadError::Engine(history::describe(abort))),
            }
        }
    }

    fn checkout(&self, deadline: Mono) -> Result<(Lease, bool), ReadError> {
        self.database.checkout(&self.core, &self.location, Access::Read, deadline).map_err(
            |error| match error {
                CheckoutError::Busy => ReadError::Deadline,
                CheckoutError::Server(error) => ReadError::Engine(chain(&error)),
            },
        )
    }

    /// If an idle connection has broken, retries once on a new one. If the server is unreachable, fails
    /// immediately, so that the caller can fall back to a stale value.
    fn run<const N: usize>(
        &mut self,
        deadline: Mono,
        calls: &[Call<'_>],
    ) -> Result<[StatementResult; N], ReadError> {
        let mut may_retry = true;
        loop {
            if self.core.clock.now() >= deadline {
                return Err(ReadError::Deadline);
            }
            let (mut session, is_new) = self.checkout(deadline)?;
            // This may be a promoted standby that never received a rollback.
            if is_new && forward::should_return_to_file(&self.core, &self.location, false) {
                return Err(ReadError::Engine("the shard has moved".to_owned()));
            }
            // If an earlier host is unresponsive, connecting takes longer than some deadlines. Keep the
            // connection for the next query.
            if self.core.clock.now() >= deadline {
                session.release();
                return Err(ReadError::Deadline);
            }
            let (result, is_reusable) = run_snapshot(&mut session, calls, deadline);
            if is_reusable {
                session.release();
            } else if matches!(result, Err(SnapshotError::Read(ReadError::Deadline))) {
                session.release_after_timeout();
            }
            match result {
                Ok(results) => return Ok(results),
                Err(SnapshotError::Read(error)) => return Err(error),
                Err(SnapshotError::Engine(error)) if is_inactive(&error) => {
                    self.is_inactive = true;
                    self.core.record_inactive_schema();
                    return Err(ReadError::Engine(with_advice(&error)));
                }
                Err(SnapshotError::Engine(_)) if std::mem::take(&mut may_retry) => {}
                Err(SnapshotError::Engine(error)) => {
                    let error = with_advice(&error);
                    tracing::error!(shard = self.core.name, error, "read failed; the next one reconnects");
                    return Err(ReadError::Engine(error));
                }
            }
        }
    }
}

pub(super) fn changes_queries(stamp: Call<'static>, from: Position, max: usize) -> [Call<'static>; 3] {
    let args = vec![from.to_sql().into(), Value::Int(max.min(limits::ROWS_MAX) as i64)];
    [stamp, call_no_args(&statements::TRIMMED), call(&statements::EVENTS_AFTER, args)]
}

/// The events in the results of [`changes_queries`].
pub(super) fn events(
    [_, trimmed, result]: &[StatementResult; 3],
    from: Position,
) -> Result<Vec<(Position, Event)>, ChangesError> {
    let oldest = position(trimmed)?;
    if from < oldest {
        return Err(ChangesError::TooOld { oldest });
    }
    // If the result was truncated, the next call reads the rest.
    let events = result.rows.iter().map(event);
    events.map(|event| event.map_err(|mismatch| corrupt_tables(&mismatch).into())).collect()
}

pub(super) enum SnapshotError {
    Read(ReadError),
    Engine(tokio_postgres::Error),
}

pub(super) fn in_snapshot<const N: usize>(queries: [Call<'_>; N]) -> Vec<Call<'_>> {
    [call_no_args(&BEGIN_READ)].into_iter().chain(queries).chain([call_no_args(&END_READ)]).collect()
}

/// Runs the calls of [`in_snapshot`]. Also returns whether the connection can be used again.
pub(super) fn run_snapshot<const N: usize>(
    session: &mut Session,
    calls: &[Call<'_>],
    deadline: Mono,
) -> (Result<[StatementResult; N], SnapshotError>, bool) {
    let Ok(mut output) = session.run(calls, deadline) else {
        return (Err(SnapshotError::Read(ReadError::Deadline)), false);
    };
    let error = match output.failed {
        None => {
            // The unread rows would delay the next query.
            let is_reusable = !output.results.last().is_some_and(|result| result.is_truncated);
            output.results.truncate(1 + N);
            output.results.remove(0);
            return (Ok(output.results.try_into().expect("one result per query")), is_reusable);
        }
        Some(Failure::Engine(error)) => match error.code() {
            Some(&SqlState::READ_ONLY_SQL_TRANSACTION) => {
                let name = calls[output.results.len()].0.name;
                ReadError::Invalid(format!("statement {name}: a read must not write"))
            }
            Some(&SqlState::QUERY_CANCELED) => ReadError::Deadline,
            _ => {
                let is_reusable = is_inactive(&error);
                return (Err(SnapshotError::Engine(error)), is_reusable);
            }
        },
        Some(Failure::Invalid(message)) => ReadError::Invalid(message),
        Some(Failure::Conflict | Failure::TooMany) => {
            ReadError::Invalid("a read violated a uniqueness constraint".to_owned())
        }
    };
    (Err(SnapshotError::Read(error)), true)
}

/// The response from the shard's position and a query's result.
pub(super) fn response([newest, result]: [StatementResult; 2]) -> Result<ReadResponse<Rows>, ReadError> {
    if result.is_truncated {
        return Err(ReadError::TooMany);
    }
    Ok(ReadResponse { rows: result.rows, at: position(&newest)? })
}

/// Extracts the position from a query on `sw_shard`.
pub(super) fn position(result: &StatementResult) -> Result<Position, ReadError> {
    let row = result.rows.first().ok_or_else(missing_row)?;
    row.int(0).map(|seq| Position(seq as u64)).map_err(|mismatch| corrupt_tables(&mismatch))
}

fn missing_row() -> ReadError {
    ReadError::Engine("the sw_shard row is missing".to_owned())
}

fn event(row: &Row) -> Result<(Position, Event), Mismatch> {
    let (topic, key, body) = (row.text(1)?.to_owned(), row.blob(2)?.to_vec(), row.blob(3)?.to_vec());
    Ok((Position(row.int(0)? as u64), Event { topic, key, body, numbers: None }))
}

/// The error for unexpected contents in the internal tables.
fn corrupt_tables(mismatch: &Mismatch) -> ReadError {
    ReadError::Engine(format!("the store's internal tables are corrupt: {mismatch}"))
}
