//! SQLite reads: one snapshot each, with the deadline checked from SQLite's progress handler.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rusqlite::{Connection, ErrorCode};
use seawall_policy::{Mono, Rng};

use super::locked::lock_backoff;
use super::{Failure, configure_reader, connect, is_busy, query, with_advice};
use crate::changes;
use crate::layout::address;
use crate::limits;
use crate::read_request::{ChangesError, ReadError};
use crate::shard_core::Core;
use crate::sql::{ResultBudget, postgres, schema};
use crate::types::{Event, Position, ReadResponse, Sql};
use crate::value::{Rows, Value};

/// A read connection to a file.
pub(crate) struct ReadConnection {
    core: Arc<Core>,
    connection: Connection,
    /// The running read's deadline, shared with the progress handler.
    stop_at: Arc<AtomicU64>,
    rng: Rng,
    /// The last query found the shard inactive here.
    pub(crate) was_inactive: bool,
}

impl ReadConnection {
    pub(crate) fn open(core: &Arc<Core>, path: &Path, index: usize) -> rusqlite::Result<ReadConnection> {
        let mut connection = connect(path, false)?;
        configure_reader(&connection)?;
        let stop_at = Arc::new(AtomicU64::new(u64::MAX));
        let (clock, limit) = (core.clock.clone(), stop_at.clone());
        let is_expired = move || clock.now().0 >= limit.load(Ordering::Relaxed);
        connection.progress_handler(limits::READ_STEPS, Some(is_expired))?;
        let rng = Rng::new(core.seed ^ (index as u64 + 1));
        Ok(ReadConnection { core: core.clone(), connection, stop_at, rng, was_inactive: false })
    }

    pub(crate) fn rows(
        &mut self,
        deadline: Mono,
        sql: &Sql,
        args: &[Value],
    ) -> Result<ReadResponse<Rows>, ReadError> {
        self.transaction(deadline, |connection| {
            let at = changes::newest(connection)?;
            let rows = query(connection, sql, args, &mut ResultBudget::new())?;
            Ok(ReadResponse { rows, at })
        })
    }

    pub(crate) fn changes(
        &mut self,
        deadline: Mono,
        from: Position,
        max: usize,
    ) -> Result<Vec<(Position, Event)>, ChangesError> {
        self.transaction(deadline, |connection| changes::after(connection, from, max))?
    }

    pub(crate) fn newest(&mut self, deadline: Mono) -> Result<Position, ReadError> {
        self.transaction(deadline, |connection| Ok(changes::newest(connection)?))
    }

    /// A connection to the location that the shard has moved to, or `None` if it is still here.
    pub(crate) fn follow_move(&self) -> Option<postgres::ReadConnection> {
        // The previous deadline must not interrupt this query.
        self.stop_at.store(u64::MAX, Ordering::Relaxed);
        match address::moved_to(&self.connection) {
            Ok(Some(_)) if self.core.is_read_only => {
                self.core.record_retired();
                None
            }
            Ok(moved_to) => moved_to.map(|location| postgres::ReadConnection::new(&self.core, &location)),
            Err(error) => {
                tracing::error!(shard = self.core.name, %error, "cannot read a shard that has moved");
                None
            }
        }
    }

    fn transaction<T>(
        &mut self,
        deadline: Mono,
        mut work: impl FnMut(&Connection) -> Result<T, Failure>,
    ) -> Result<T, ReadError> {
        self.stop_at.store(deadline.0, Ordering::Relaxed);
        loop {
            if self.core.clock.now() >= deadline {
                return Err(ReadError::Deadline);
            }
            match snapshot(&self.connection, &mut work) {
                Ok(result) => return Ok(result),
                Err(Failure::Engine(error)) if is_busy(&error) => {
                    std::thread::sleep(lock_backoff(&mut self.rng));
                }
                Err(failure) => return Err(self.classify_failure(failure)),
            }
        }
    }

    fn classify_failure(&mut self, failure: Failure) -> ReadError {
        match failure {
            Failure::TooMany => ReadError::TooMany,
            Failure::Invalid(message) => {
                self.was_inactive = message.contains("no such table: sw_shard");
                // The deadline must not interrupt this query.
                self.stop_at.store(u64::MAX, Ordering::Relaxed);
                if self.was_inactive && schema::is_retired(&self.connection) {
                    self.core.record_retired();
                    return ReadError::Busy;
                }
                ReadError::Invalid(message)
            }
            Failure::Conflict => ReadError::Invalid("a read violated a uniqueness constraint".to_owned()),
            Failure::Engine(error) if error.sqlite_error_code() == Some(ErrorCode::OperationInterrupted) => {
                ReadError::Deadline
            }
            Failure::Engine(error) => {
                // Drop the page cache, or a corrupt page would be served from it even after the file is
                // repaired.
                drop(self.connection.execute_batch("PRAGMA shrink_memory"));
                let error = with_advice(&error);
                tracing::error!(shard = self.core.name, error, "read failed; the next one retries");
                ReadError::Engine(error)
            }
        }
    }
}

fn snapshot<T>(
    connection: &Connection,
    work: &mut impl FnMut(&Connection) -> Result<T, Failure>,
) -> Result<T, Failure> {
    if !connection.is_autocommit() {
        // Left open by a panic, or by a ROLLBACK that was interrupted at its deadline.
        connection.prepare_cached("ROLLBACK")?.execute([])?;
    }
    connection.prepare_cached("BEGIN")?.execute([])?;
    let result = work(connection);
    // Nothing was written, so ending the snapshot cannot change the result.
    connection.prepare_cached("ROLLBACK")?.execute([])?;
    result
}
