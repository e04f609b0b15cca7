//! Retries work on a SQLite file that another connection has locked.

use std::path::Path;
use std::thread;
use std::time::Duration;

use rusqlite::ErrorCode;
use seawall_policy::Rng;

use crate::error::OpenError;
use crate::limits;
use crate::sql::schema::PrepareError;
use crate::sql::sqlite;

/// A jittered backoff before retrying a lock.
pub(crate) fn lock_backoff(rng: &mut Rng) -> Duration {
    let (min, max) = (limits::LOCK_RETRY_MIN.as_micros() as u64, limits::LOCK_RETRY_MAX.as_micros() as u64);
    Duration::from_micros(min + rng.below(max - min + 1))
}

/// Retries `work` while another process holds the lock.
pub(crate) fn retry_while_locked<T>(
    path: &Path,
    seed: u64,
    work: impl Fn() -> Result<T, PrepareError>,
) -> Result<T, OpenError> {
    let mut rng = Rng::new(seed);
    for _ in 0..limits::OPEN_TRIES_MAX {
        match work() {
            Ok(value) => return Ok(value),
            Err(PrepareError::Fatal(error)) => return Err(error),
            Err(PrepareError::Engine(error)) if sqlite::is_busy(&error) => {
                thread::sleep(lock_backoff(&mut rng))
            }
            Err(PrepareError::Engine(error)) => return Err(classify_error(path, error)),
        }
    }
    Err(OpenError::Locked { path: path.to_owned() })
}

fn classify_error(path: &Path, source: rusqlite::Error) -> OpenError {
    let path = path.to_owned();
    match source.sqlite_error_code() {
        Some(ErrorCode::NotADatabase) => OpenError::NotADatabase { path },
        Some(ErrorCode::DatabaseCorrupt) => OpenError::Corrupt { path, source },
        Some(ErrorCode::CannotOpen | ErrorCode::ReadOnly | ErrorCode::PermissionDenied) => {
            OpenError::Unwritable { path, source }
        }
        _ => OpenError::Engine { path, source },
    }
}
