//! Questions to SQLite: a snapshot each, with the clock looked at from inside.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rusqlite::{Connection, ErrorCode};
use seawall_policy::{Mono, Rng};

use super::{Failure, advised, configure_reader, connect, is_busy, query};
use crate::changes::{self, ChangesError};
use crate::limits;
use crate::moving::forward;
use crate::reader::ReadError;
use crate::shard::Core;
use crate::sql::{Room, postgres};
use crate::types::{Event, Fresh, Position, Sql};
use crate::value::{Rows, Value};
use crate::writer::lock_pause;

/// A reading connection to a file.
pub(crate) struct Reading {
    core: Arc<Core>,
    connection: Connection,
    /// When the running read must stop, for the look at the clock from inside SQLite.
    stop_at: Arc<AtomicU64>,
    rng: Rng,
    /// A question found no shard here.
    pub(crate) was_away: bool,
}

impl Reading {
    pub(crate) fn open(core: &Arc<Core>, path: &Path, index: usize) -> rusqlite::Result<Reading> {
        let mut connection = connect(path, false)?;
        configure_reader(&connection)?;
        let stop_at = Arc::new(AtomicU64::new(u64::MAX));
        let (clock, limit) = (core.clock.clone(), stop_at.clone());
        let is_over = move || clock.now().0 >= limit.load(Ordering::Relaxed);
        connection.progress_handler(limits::READ_STEPS, Some(is_over))?;
        let rng = Rng::new(core.seed ^ (index as u64 + 1));
        Ok(Reading { core: core.clone(), connection, stop_at, rng, was_away: false })
    }

    pub(crate) fn rows(
        &mut self,
        deadline: Mono,
        sql: &Sql,
        args: &[Value],
    ) -> Result<Fresh<Rows>, ReadError> {
        self.transaction(deadline, |connection| {
            let at = changes::newest(connection)?;
            let rows = query(connection, sql, args, &mut Room::new())?;
            Ok(Fresh { rows, at })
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

    /// Who reads where the shard has gone; nobody as long as it is here.
    pub(crate) fn follow(&self) -> Option<postgres::Reading> {
        // The look at the clock must not stop this one.
        self.stop_at.store(u64::MAX, Ordering::Relaxed);
        match forward::of(&self.connection) {
            Ok(there) => there.map(|place| postgres::Reading::new(&self.core, &place)),
            Err(error) => {
                tracing::error!(shard = self.core.name, %error, "a shard that has moved cannot be read");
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
                Ok(done) => return Ok(done),
                Err(Failure::Engine(error)) if is_busy(&error) => {
                    std::thread::sleep(lock_pause(&mut self.rng));
                }
                Err(failure) => return Err(self.explain(failure)),
            }
        }
    }

    fn explain(&mut self, failure: Failure) -> ReadError {
        match failure {
            Failure::TooMany => ReadError::TooMany,
            Failure::Invalid(what) => {
                self.was_away = what.contains("no such table: sw_shard");
                ReadError::Invalid(what)
            }
            Failure::Conflict => ReadError::Invalid("a read met a uniqueness rule".to_owned()),
            Failure::Engine(error) if error.sqlite_error_code() == Some(ErrorCode::OperationInterrupted) => {
                ReadError::Deadline
            }
            Failure::Engine(error) => {
                // A damaged page would be read from memory again, also when the file is mended.
                drop(self.connection.execute_batch("PRAGMA shrink_memory"));
                let error = advised(&error);
                tracing::error!(shard = self.core.name, error, "a read failed; the next one tries again");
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
        // Left open by a panic, or by a ROLLBACK that was stopped at its deadline.
        connection.prepare_cached("ROLLBACK")?.execute([])?;
    }
    connection.prepare_cached("BEGIN")?.execute([])?;
    let done = work(connection);
    // Nothing was written; ending the snapshot cannot change the answer.
    connection.prepare_cached("ROLLBACK")?.execute([])?;
    done
}
