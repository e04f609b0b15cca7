//! PostgreSQL reads: one snapshot and one round trip each.

use std::sync::Arc;

use seawall_policy::Mono;
use tokio_postgres::error::SqlState;

use super::session::{Call, Session, StatementResult, call, call_no_args};
use super::transaction::first_int;
use super::{Failure, SchemaLocation, chain, is_inactive, with_advice};
use crate::changes::{self, ChangesError};
use crate::limits;
use crate::moving::forward;
use crate::reader::ReadError;
use crate::shard::Core;
use crate::sql::statements;
use crate::types::{Event, Position, ReadResponse, Sql};
use crate::value::{Mismatch, Row, Rows, Value};

/// One snapshot for all following statements, so that a result matches its position.
const BEGIN: Sql = Sql { name: "begin a read", text: "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY" };
const END: Sql = Sql { name: "end a read", text: "COMMIT" };

/// A read connection to a shard.
pub(crate) struct ReadConnection {
    core: Arc<Core>,
    location: SchemaLocation,
    session: Option<Session>,
    /// The last query found the shard inactive here.
    is_inactive: bool,
}

impl ReadConnection {
    /// Connects on the first query.
    pub(crate) fn new(core: &Arc<Core>, location: &SchemaLocation) -> ReadConnection {
        ReadConnection { core: core.clone(), location: location.clone(), session: None, is_inactive: false }
    }

    /// Closes the connection; the next query reconnects.
    pub(crate) fn disconnect(&mut self) {
        self.session = None;
    }

    /// After a failure: whether the file that forwarded here now points elsewhere.
    pub(crate) fn should_return_to_file(&mut self) -> bool {
        forward::should_return_to_file(&self.core, &self.location, std::mem::take(&mut self.is_inactive))
    }

    /// The timeline that a standby follows. Each promotion starts a new one.
    pub(crate) fn standby_timeline(&mut self, deadline: Mono) -> Result<i64, ReadError> {
        const STANDBY_TIMELINE: Sql = Sql {
            name: "a standby's timeline",
            text: "SELECT min_recovery_end_timeline::int8 FROM pg_control_recovery()",
        };
        let [result] = self.snapshot(deadline, [call_no_args(&STANDBY_TIMELINE)])?;
        first_int(&result.rows).ok_or_else(|| ReadError::Engine("the standby reports no timeline".to_owned()))
    }

    pub(crate) fn rows(
        &mut self,
        deadline: Mono,
        sql: &'static Sql,
        args: &[Value],
    ) -> Result<ReadResponse<Rows>, ReadError> {
        let [newest, result] =
            self.snapshot(deadline, [call_no_args(&statements::NEWEST), call(sql, args)])?;
        if result.is_truncated {
            return Err(ReadError::TooMany);
        }
        Ok(ReadResponse { rows: result.rows, at: position(&newest)? })
    }

    pub(crate) fn changes(
        &mut self,
        deadline: Mono,
        from: Position,
        max: usize,
    ) -> Result<Vec<(Position, Event)>, ChangesError> {
        let args = vec![from.to_sql().into(), Value::Int(max.min(limits::ROWS_MAX) as i64)];
        let queries = [call_no_args(&statements::TRIMMED), call(&statements::EVENTS_AFTER, args)];
        let [trimmed, result] = self.snapshot(deadline, queries)?;
        let oldest = position(&trimmed)?;
        if from < oldest {
            return Err(ChangesError::TooOld { oldest });
        }
        // If the result was truncated, the next call reads the rest.
        let events = result.rows.iter().map(event);
        events.map(|event| event.map_err(|mismatch| corrupt_tables(&mismatch).into())).collect()
    }

    pub(crate) fn newest(&mut self, deadline: Mono) -> Result<Position, ReadError> {
        let [newest] = self.snapshot(deadline, [call_no_args(&statements::NEWEST)])?;
        position(&newest)
    }

    /// Runs all queries in one snapshot. If an idle connection has broken, retries once on a new one. If the
    /// server is unreachable, fails immediately, so that the caller can fall back to a stale value.
    fn snapshot<const N: usize>(
        &mut self,
        deadline: Mono,
        queries: [Call<'_>; N],
    ) -> Result<[StatementResult; N], ReadError> {
        let calls: Vec<Call<'_>> =
            [call_no_args(&BEGIN)].into_iter().chain(queries).chain([call_no_args(&END)]).collect();
        loop {
            if self.core.clock.now() >= deadline {
                return Err(ReadError::Deadline);
            }
            let is_new = self.session.is_none();
            let session = match &mut self.session {
                Some(session) => session,
                none => {
                    none.insert(self.location.connect(&self.core).map_err(|e| ReadError::Engine(chain(&e)))?)
                }
            };
            // This may be a promoted standby that never received a rollback.
            if is_new && forward::should_return_to_file(&self.core, &self.location, false) {
                self.session = None;
                return Err(ReadError::Engine("the shard has moved".to_owned()));
            }
            // If an earlier host is unresponsive, connecting takes longer than some deadlines. Keep the
            // connection for the next query.
            if is_new && self.core.clock.now() >= deadline {
                return Err(ReadError::Deadline);
            }
            let Ok(mut output) = session.run(&calls, deadline) else {
                self.session = None;
                return Err(ReadError::Deadline);
            };
            match output.failed {
                None => {
                    if output.results.last().is_some_and(|result| result.is_truncated) {
                        // The unread rows would delay the next query.
                        self.session = None;
                    }
                    output.results.truncate(1 + N);
                    output.results.remove(0);
                    return Ok(output.results.try_into().expect("one result per query"));
                }
                Some(Failure::Engine(error)) => match error.code() {
                    Some(&SqlState::READ_ONLY_SQL_TRANSACTION) => {
                        let name = calls[output.results.len()].0.name;
                        return Err(ReadError::Invalid(format!("statement {name}: a read must not write")));
                    }
                    Some(&SqlState::QUERY_CANCELED) => return Err(ReadError::Deadline),
                    _ if is_inactive(&error) => {
                        self.is_inactive = true;
                        return Err(ReadError::Engine(with_advice(&error)));
                    }
                    _ => {
                        self.session = None;
                        if is_new {
                            let error = with_advice(&error);
                            tracing::error!(
                                shard = self.core.name,
                                error,
                                "read failed; the next one reconnects"
                            );
                            return Err(ReadError::Engine(error));
                        }
                    }
                },
                Some(Failure::Invalid(message)) => return Err(ReadError::Invalid(message)),
                Some(Failure::Conflict | Failure::TooMany) => {
                    return Err(ReadError::Invalid("a read violated a uniqueness constraint".to_owned()));
                }
            }
        }
    }
}

/// Polls for other processes' commits while there are subscribers.
pub(crate) fn watch(core: &Arc<Core>, location: &SchemaLocation) {
    let mut connection = ReadConnection::new(core, location);
    changes::watch(core, || poll(core, &mut connection));
}

/// Polls once for the newest position.
pub(crate) fn poll(core: &Core, connection: &mut ReadConnection) -> Result<(), String> {
    let started = core.clock.now();
    let newest = connection.newest(started + limits::POLL_TIME_MAX).map_err(|error| error.to_string())?;
    if let Some(standbys) = &core.standbys {
        standbys.samples.record(started, newest);
    }
    core.advance_to(newest);
    Ok(())
}

/// Extracts the position from a query on `sw_shard`.
fn position(result: &StatementResult) -> Result<Position, ReadError> {
    let row =
        result.rows.first().ok_or_else(|| ReadError::Engine("the sw_shard row is missing".to_owned()))?;
    row.int(0).map(|seq| Position(seq as u64)).map_err(|mismatch| corrupt_tables(&mismatch))
}

fn event(row: &Row) -> Result<(Position, Event), Mismatch> {
    let (topic, key, body) = (row.text(1)?.to_owned(), row.blob(2)?.to_vec(), row.blob(3)?.to_vec());
    Ok((Position(row.int(0)? as u64), Event { topic, key, body, numbers: None }))
}

/// The error for unexpected contents in the internal tables.
fn corrupt_tables(mismatch: &Mismatch) -> ReadError {
    ReadError::Engine(format!("the store's internal tables are corrupt: {mismatch}"))
}
