//! The source of a move, which stays in use while it is copied.
//!
//! Triggers record the key of every changed row in a per-table change log. They live in the database, so
//! writing processes need not know about the move. The queries for rows and change logs are the same on both
//! engines.

use super::MoveError;
use super::table::Table;
use crate::history::KEY as HISTORY;
use crate::installation::META_KEY as IDENTITY;
use crate::layout::address;
use crate::layout::control::upsert_sql;
use crate::limits;
use crate::sql::schema::ShardMeta;
use crate::sql::statements;
use crate::value::{Row, Rows, Value};

/// Each table is a column of the result, and PostgreSQL allows 1,664.
const TABLES_PER_QUERY_MAX: usize = 1000;

/// How much of a table has been copied.
#[derive(Debug, Clone)]
pub(crate) enum CopyProgress {
    Nothing,
    UpTo(Row),
    All,
}

/// A page of rows in key order.
pub(crate) struct Page {
    pub(crate) rows: Rows,
    /// No rows follow this page.
    pub(crate) is_last: bool,
}

/// A batch of changed rows, with their current values.
pub(crate) struct ChangeBatch {
    /// The last change log entry read, and whether the log had no further entries.
    pub(crate) last: i64,
    pub(crate) is_all: bool,
    pub(crate) keys: Rows,
    /// The rows of those keys that still exist.
    pub(crate) rows: Rows,
}

/// What is transferred last: the `sw_shard` row, the history and the switchover number.
#[derive(Debug, Clone)]
pub(crate) struct SwitchoverState {
    pub(crate) epoch: i64,
    pub(crate) seq: i64,
    pub(crate) trimmed: i64,
    pub(crate) switch: i64,
    pub(crate) history: Option<String>,
    pub(crate) identity: Option<String>,
    /// SQL that activates the target of a resharding. A move's targets have their own.
    pub(crate) activation: Option<String>,
}

impl SwitchoverState {
    /// SQL that stores it on the still inactive target, whose metadata table is `meta`.
    pub(crate) fn to_sql(&self, meta: &str) -> String {
        let SwitchoverState { epoch, seq, trimmed, switch, history, identity, .. } = self;
        let mut sql = format!("UPDATE moved_sw_shard SET epoch = {epoch}, seq = {seq}, trimmed = {trimmed};");
        sql.push_str(&upsert_sql(meta, address::SWITCH, &switch.to_string()));
        sql.extend(history.iter().map(|history| upsert_sql(meta, HISTORY, history)));
        sql.extend(identity.iter().map(|identity| upsert_sql(meta, IDENTITY, identity)));
        sql
    }
}

/// A SQLite file or schema whose changes are captured.
pub(crate) trait Source {
    fn tables(&self) -> &[Table];

    /// Runs a query. Returns at most `rows_max` rows, and stops once they reach `bytes_max` bytes.
    fn rows(&self, text: &str, args: &[Value], rows_max: usize, bytes_max: usize) -> Result<Page, MoveError>;

    /// The approximate number of captured but unapplied changes per table.
    fn pending_changes(&self) -> Result<Vec<u64>, MoveError>;

    /// Removes applied entries from the change logs, inside a transaction. Returns false if entries were
    /// lost, in which case the move must start over.
    fn trim_log(&self, applied: &[(usize, ChangeBatch)]) -> Result<bool, MoveError>;

    /// Runs `work` in one read snapshot.
    fn snapshot<T>(&self, work: impl FnOnce() -> Result<T, MoveError>) -> Result<T, MoveError>;

    /// Runs `work` with other writers blocked, and rolls back if it fails.
    fn transaction<T>(&mut self, work: impl FnOnce(&Self) -> Result<T, MoveError>) -> Result<T, MoveError>;

    /// Sets whether commits wait for the disk. If they do not, a power failure may undo the last ones.
    fn sync_commits(&self, _sync: bool) -> Result<(), MoveError> {
        Ok(())
    }

    /// Deactivates the shard and records its forwarding address, effective on commit. The rows stay.
    fn deactivate(&self, address: &[(&str, String)]) -> Result<(), MoveError>;

    /// Runs statements without arguments.
    fn execute(&self, sql: &str) -> Result<(), MoveError>;

    fn stop_capture(&mut self) -> Result<(), MoveError>;

    /// [`Source::trim_log`] in its own transaction.
    fn commit_trim(&mut self, applied: &[(usize, ChangeBatch)]) -> Result<bool, MoveError> {
        self.transaction(|source| source.trim_log(applied))
    }

    fn meta(&self) -> Result<ShardMeta, MoveError> {
        Ok(ShardMeta::from_rows(&self.rows(statements::READ_META.text, &[], usize::MAX, usize::MAX)?.rows))
    }

    fn switchover_state(&self) -> Result<SwitchoverState, MoveError> {
        let [epoch, seq, trimmed] = self.query_ints("SELECT epoch, seq, trimmed FROM sw_shard")?;
        let mut meta = self.meta()?;
        let (switch, history) = (meta.number(address::SWITCH).max(0) + 1, meta.0.remove(HISTORY));
        let identity = meta.0.remove(IDENTITY);
        Ok(SwitchoverState { epoch, seq, trimmed, switch, history, identity, activation: None })
    }

    /// Runs a query that returns one row of integers.
    fn query_ints<const N: usize>(&self, text: &str) -> Result<[i64; N], MoveError> {
        let row = self.rows(text, &[], 1, usize::MAX)?.rows.pop();
        let numbers = row.and_then(|row| (0..N).map(|at| row.int(at).ok()).collect::<Option<Vec<i64>>>());
        numbers
            .and_then(|numbers| numbers.try_into().ok())
            .ok_or_else(|| MoveError::Strange { asked: text.to_owned() })
    }

    /// Captured but unapplied changes across all tables.
    fn backlog(&self) -> Result<u64, MoveError> {
        Ok(self.pending_changes()?.iter().sum())
    }

    /// The row count of each table.
    fn row_counts(&self) -> Result<Vec<u64>, MoveError> {
        self.query_per_table(|table| format!("SELECT count(*) FROM \"{}\"", table.name))
    }

    /// Runs a query that returns one number for each table. They share a statement, because a move asks after
    /// every page, and also while it blocks writers.
    fn query_per_table(&self, text: impl Fn(&Table) -> String) -> Result<Vec<u64>, MoveError> {
        let mut numbers = Vec::new();
        for tables in self.tables().chunks(TABLES_PER_QUERY_MAX) {
            let columns: Vec<String> = tables.iter().map(|table| format!("({})", text(table))).collect();
            let row = self.rows(&format!("SELECT {}", columns.join(", ")), &[], 1, usize::MAX)?.rows.pop();
            for (at, asked) in columns.into_iter().enumerate() {
                let number = row.as_ref().and_then(|row| row.int(at).ok());
                numbers.push(number.ok_or(MoveError::Strange { asked })?.cast_unsigned());
            }
        }
        Ok(numbers)
    }

    /// The tables whose change log has an entry. Exact, unlike [`Source::pending_changes`].
    fn changed_tables(&self) -> Result<Vec<usize>, MoveError> {
        let counts = self.query_per_table(|table| {
            let log = change_log_name(table);
            format!("SELECT count(*) FROM (SELECT n FROM \"{log}\" ORDER BY n LIMIT 1) AS f")
        })?;
        Ok((0..counts.len()).filter(|table| counts[*table] > 0).collect())
    }

    /// A page of rows with keys in `(after, up_to]`.
    fn page(&self, table: usize, after: Option<&Row>, up_to: Option<&Row>) -> Result<Page, MoveError> {
        let text = self.tables()[table].select_range(after.is_some(), up_to.is_some());
        let args: Vec<Value> = [after, up_to].into_iter().flatten().flat_map(Row::values).cloned().collect();
        self.rows(&text, &args, limits::MOVE_ROWS_MAX, limits::MOVE_BYTES_MAX)
    }

    /// The greatest key of a table.
    fn last_key(&self, table: usize) -> Result<Option<Row>, MoveError> {
        Ok(self.rows(&self.tables()[table].select_last_key(), &[], 1, usize::MAX)?.rows.pop())
    }

    /// The oldest captured changes of a table, limited to the copied key range, or `None` if there are none.
    /// Consistent only if the caller has started a snapshot.
    fn read_changes(
        &self,
        table: usize,
        progress: &CopyProgress,
        rows_max: usize,
    ) -> Result<Option<ChangeBatch>, MoveError> {
        let table = &self.tables()[table];
        let (log, keys) = (change_log_name(table), table.keys(""));
        let first = format!("SELECT n FROM \"{log}\" ORDER BY n LIMIT {rows_max}");
        let [last, count] =
            self.query_ints(&format!("SELECT coalesce(max(n), 0), count(*) FROM ({first}) AS f"))?;
        if count == 0 {
            return Ok(None);
        }
        let is_all = (count as usize) < rows_max;
        let mut args = vec![Value::Int(last)];
        let mut changed_keys = format!("SELECT DISTINCT {keys} FROM \"{log}\" WHERE n <= $1");
        match progress {
            // Rows not copied yet will be copied with their latest values.
            CopyProgress::Nothing => {
                return Ok(Some(ChangeBatch { last, is_all, keys: Rows::new(), rows: Rows::new() }));
            }
            CopyProgress::UpTo(key) => {
                changed_keys = format!("{changed_keys} AND ({keys}) <= ({})", table.placeholders(2));
                args.extend_from_slice(key.values());
            }
            CopyProgress::All => {}
        }
        // A join finds each row by its full key. IN would use only the first column, while writers may be
        // blocked.
        let changed_rows = format!(
            "SELECT {} FROM ({changed_keys}) AS c CROSS JOIN \"{}\" AS t WHERE {}",
            table.columns("t."),
            table.name,
            table.same_key()
        );
        let all = |text: &str| self.rows(text, &args, usize::MAX, usize::MAX);
        Ok(Some(ChangeBatch { last, is_all, keys: all(&changed_keys)?.rows, rows: all(&changed_rows)?.rows }))
    }

    /// The keys in `(after, up_to]` with unapplied changes, once per change.
    fn pending_keys(
        &self,
        table: usize,
        after: Option<&Row>,
        up_to: Option<&Row>,
    ) -> Result<Rows, MoveError> {
        let table = &self.tables()[table];
        let bounds = table.bounds(after.is_some(), up_to.is_some());
        let text = format!("SELECT {} FROM \"{}\" {bounds}", table.keys(""), change_log_name(table));
        let args: Vec<Value> = [after, up_to].into_iter().flatten().flat_map(Row::values).cloned().collect();
        Ok(self.rows(&text, &args, usize::MAX, usize::MAX)?.rows)
    }
}

/// The name of a table's change log, which has an increasing number `n` and the key.
pub(crate) fn change_log_name(table: &Table) -> String {
    format!("sw_touched_{}", table.name)
}
