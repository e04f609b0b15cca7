//! A shard's history: which sequence of commits its positions refer to.
//!
//! It is stored in `sw_meta` and read once, when the set is opened. Whatever makes a shard lose commits stores a
//! new one, and a process that then finds it changed stops using the set.

use std::sync::Arc;

use rusqlite::{Connection, OptionalExtension};
use seawall_policy::Clock;

use crate::error::OpenError;
use crate::files::{ShardLocation, retry_while_locked};
use crate::moving::forward;
use crate::outdated::Outdated;
use crate::shard::Core;
use crate::sql::{postgres, sqlite};

/// Metadata key: the history, as the decimal text of a positive `i64`.
pub(crate) const KEY: &str = "history";

/// The history that a stored entry stands for. A shard without one has never lost commits.
pub(crate) fn parse(entry: Option<&str>) -> u64 {
    entry.and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// The history stored in a SQLite file.
pub(crate) fn in_file(connection: &Connection) -> rusqlite::Result<u64> {
    let mut statement = connection.prepare_cached("SELECT value FROM sw_meta WHERE name = $1")?;
    let entry: Option<String> = statement.query_row([KEY], |row| row.get(0)).optional()?;
    Ok(parse(entry.as_deref()))
}

/// Reads the history of a shard that is being opened.
pub(crate) fn load(location: &ShardLocation, clock: &Arc<dyn Clock>) -> Result<u64, OpenError> {
    let path = match location {
        ShardLocation::Schema(location) => return postgres::history::load(location, clock),
        ShardLocation::File(path) => path,
    };
    let (history, moved_to) = retry_while_locked(path, 0, || {
        let connection = sqlite::connect(path, false)?;
        Ok((in_file(&connection)?, forward::moved_to(&connection)?))
    })?;
    moved_to.map_or(Ok(history), |location| postgres::history::load(&location, clock))
}

impl Core {
    /// Marks the set as outdated unless `stored` is the history that it was opened in. Returns whether it is.
    pub(crate) fn check_history(&self, stored: u64) -> bool {
        if stored != self.history && !self.is_outdated() {
            let (shard, from) = (&self.name, self.history);
            tracing::warn!(shard, from, to = stored, "shard has a new history; commits may have been lost");
            self.outdated.raise(Outdated::Diverged);
        }
        stored == self.history
    }

    /// Whether the set must be opened again. Until then all reads and writes are rejected as busy.
    pub(crate) fn is_outdated(&self) -> bool {
        self.outdated.get().is_some()
    }
}
