//! SQLite reads: each in one snapshot, with the deadline checked from SQLite's progress handler.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rusqlite::{Connection, ErrorCode};
use seawall_net::wake_batch;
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
    /// The position of the snapshot that the last read left open for the next.
    snapshot_at: Option<Position>,
    is_sharing: bool,
    /// The last query found the shard inactive here.
    pub(crate) was_inactive: bool,
}

impl ReadConnection {
    pub(crate) fn open(core: &Arc<Core>, path: &Path, index: usize) -> rusqlite::Result<ReadConnection> {
        let mut connection = connect(path, false)?;
        configure_reader(&connection)?;
        let stop_at = Arc::new(AtomicU64::new(u64::MAX));
        let shard = core.clone();
        let limit = stop_at.clone();
        let is_expired = move || {
            // A slow read must not delay the reads behind it, nor the callers of earlier ones.
            shard.reads.ask_for_help();
            wake_batch::flush();
            shard.clock.now().0 >= limit.load(Ordering::Relaxed)
        };
        connection.progress_handler(limits::READ_STEPS, Some(is_expired))?;
        let rng = Rng::new(core.seed ^ (index as u64 + 1));
        Ok(ReadConnection {
            core: core.clone(),
            connection,
            stop_at,
            rng,
            snapshot_at: None,
            is_sharing: false,
            was_inactive: false,
        })
    }

    /// While this is on, reads use the snapshot of the first, until one fails.
    pub(crate) fn share_snapshot(&mut self, is_shared: bool) {
        self.is_sharing = is_shared;
        // The next read tries again, and reports the error.
        drop(self.end_snapshot());
    }

    pub(crate) fn rows(
        &mut self,
        deadline: Mono,
        sql: &Sql,
        args: &[Value],
    ) -> Result<ReadResponse<Rows>, ReadError> {
        self.transaction(deadline, |connection, at| {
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
        self.transaction(deadline, |connection, _| changes::after(connection, from, max))?
    }

    pub(crate) fn newest(&mut self, deadline: Mono) -> Result<Position, ReadError> {
        self.transaction(deadline, |_, at| Ok(at))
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
        mut work: impl FnMut(&Connection, Position) -> Result<T, Failure>,
    ) -> Result<T, ReadError> {
        loop {
            if self.core.clock.now() >= deadline {
                return Err(ReadError::Deadline);
            }
            match self.attempt(deadline, &mut work) {
                Ok(result) => return Ok(result),
                Err(Failure::Engine(error)) if is_busy(&error) => {
                    wake_batch::flush();
                    std::thread::sleep(lock_backoff(&mut self.rng));
                }
                Err(failure) => return Err(self.classify_failure(failure)),
            }
        }
    }

    fn attempt<T>(
        &mut self,
        deadline: Mono,
        work: impl FnOnce(&Connection, Position) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let at = self.snapshot_at.take().map_or_else(|| self.begin_snapshot(), Ok);
        self.stop_at.store(deadline.0, Ordering::Relaxed);
        let result = at.and_then(|at| Ok((at, work(&self.connection, at)?)));

        match &result {
            Ok((at, _)) if self.is_sharing => self.snapshot_at = Some(*at),
            _ => self.end_snapshot()?,
        }
        result.map(|(_, value)| value)
    }

    fn begin_snapshot(&mut self) -> Result<Position, Failure> {
        // A panic may have left one open.
        self.end_snapshot()?;
        self.connection.prepare_cached("BEGIN")?.execute([])?;
        Ok(changes::newest(&self.connection)?)
    }

    fn end_snapshot(&mut self) -> rusqlite::Result<()> {
        self.snapshot_at = None;
        self.stop_at.store(u64::MAX, Ordering::Relaxed);
        if !self.connection.is_autocommit() {
            self.connection.prepare_cached("ROLLBACK")?.execute([])?;
        }
        Ok(())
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
