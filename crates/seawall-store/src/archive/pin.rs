//! Read transactions that are held open, and the connections for them.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use rusqlite::Connection;

use super::ReadError;
use crate::sql::sqlite;

/// The connections to one file that are not in use.
pub(super) struct Pool {
    path: PathBuf,
    idle: Mutex<Vec<Connection>>,
}

impl Pool {
    pub(super) fn new(path: PathBuf) -> Arc<Pool> {
        Arc::new(Pool { path, idle: Mutex::default() })
    }

    pub(super) fn get(self: &Arc<Pool>) -> Result<Pooled, ReadError> {
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let connection = match idle {
            Some(connection) => connection,
            None => {
                let connection = sqlite::connect(&self.path, false)?;
                sqlite::configure(&connection)?;
                connection
            }
        };
        Ok(Pooled { connection: Some(connection), pool: self.clone() })
    }

    pub(super) fn pin(self: &Arc<Pool>) -> Result<Pooled, ReadError> {
        let pooled = self.get()?;
        pooled.execute_batch("BEGIN")?;
        // BEGIN locks nothing until the first read.
        pooled.pragma_query_value(None, "schema_version", |_| Ok(()))?;
        Ok(pooled)
    }
}

/// A connection whose transaction ends when it is dropped.
pub(super) struct Pooled {
    connection: Option<Connection>,
    pool: Arc<Pool>,
}

impl std::ops::Deref for Pooled {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        self.connection.as_ref().expect("only `drop` takes the connection")
    }
}

impl Drop for Pooled {
    fn drop(&mut self) {
        let is_clean = |connection: &Connection| {
            connection.is_autocommit() || connection.execute_batch("ROLLBACK").is_ok()
        };
        let connection = self.connection.take().filter(is_clean);
        self.pool.idle.lock().unwrap_or_else(PoisonError::into_inner).extend(connection);
    }
}

/// Keeps the current and all later commits of a file readable, until the last clone is dropped. Meanwhile the WAL
/// only grows.
#[derive(Clone)]
pub struct Pin {
    _transaction: Arc<Mutex<Pooled>>,
    _count: Arc<()>,
}

impl Pin {
    /// Holds a reference to `count` for as long as it lives.
    pub(super) fn new(pool: &Arc<Pool>, count: &Arc<()>) -> Result<Pin, ReadError> {
        Ok(Pin { _transaction: Arc::new(Mutex::new(pool.pin()?)), _count: count.clone() })
    }
}
