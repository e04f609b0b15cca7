//! A shard's history: which sequence of commits its positions refer to.
//!
//! It is stored in `sw_meta` and read once, when the set is opened. Whatever makes a shard lose commits stores a
//! new one, and a process that then finds it changed stops using the set.

use rusqlite::{Connection, OptionalExtension};

use crate::types::Position;

/// Metadata key: the history, as the decimal text of a positive `i64`.
pub(crate) const KEY: &str = "history";
/// Metadata key: the history that the entry was written for, the one before it, and their last common position.
pub(crate) const FORK_KEY: &str = "history_fork";

/// Where a shard's history left the previous one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fork {
    /// The previous history.
    pub previous: u64,
    /// The last of its positions that survived. Later ones were used again.
    pub position: Position,
}

impl Fork {
    pub(crate) fn entry(self, history: u64) -> String {
        format!("{history} {} {}", self.previous, self.position.0)
    }

    /// `None` if the entry is not that of `history`, as after a restore from a backup.
    pub(crate) fn parse(entry: &str, history: u64) -> Option<Fork> {
        let numbers: Vec<u64> = entry.split(' ').map_while(|number| number.parse().ok()).collect();
        let [own, previous, position] = numbers[..] else { return None };
        (own == history).then_some(Fork { previous, position: Position(position) })
    }
}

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
