//! The side that a shard moves out of, while others go on working on it.
//!
//! Triggers note the key of every row that anybody changes. They belong to the database, so no process that writes to it need
//! know of the move. What is asked about rows and notes is the same text for both engines.

use super::table::Table;
use super::{MoveError, forward};
use crate::limits;
use crate::sql::own;
use crate::sql::schema::Said;
use crate::value::{Row, Rows, Value};

/// How much of a table has been copied.
#[derive(Debug, Clone)]
pub(crate) enum Reach {
    Nothing,
    UpTo(Row),
    All,
}

/// Some rows in the order of their keys.
pub(crate) struct Page {
    pub(crate) rows: Rows,
    /// There were no more behind them.
    pub(crate) is_last: bool,
}

/// Rows that were changed, as they are now.
pub(crate) struct Changed {
    /// The last note that was read, and whether there were no others.
    pub(crate) last: i64,
    pub(crate) is_all: bool,
    pub(crate) keys: Rows,
    /// Of these keys those that are there.
    pub(crate) rows: Rows,
}

/// What goes over last: a shard's own row, and the number of this switch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Head {
    pub(crate) epoch: i64,
    pub(crate) seq: i64,
    pub(crate) trimmed: i64,
    pub(crate) switch: i64,
}

impl Head {
    /// Statements that write it where the shard is not in use yet, and says of itself what stands in `meta`.
    pub(crate) fn write(&self, meta: &str) -> String {
        let Head { epoch, seq, trimmed, switch } = self;
        format!(
            "UPDATE moved_sw_shard SET epoch = {epoch}, seq = {seq}, trimmed = {trimmed};
             INSERT INTO {meta} VALUES ('{}', '{switch}') ON CONFLICT (name) DO UPDATE SET value = excluded.value",
            forward::SWITCH
        )
    }
}

/// A file or a schema whose changes are noted.
pub(crate) trait Source {
    fn tables(&self) -> &[Table];

    /// What a question gives: at most so many rows, and no more once they have `room` bytes.
    fn rows(&self, text: &str, args: &[Value], most: usize, room: usize) -> Result<Page, MoveError>;

    /// The changes of each table that are noted and were not taken over, roughly.
    fn left(&self) -> Result<Vec<u64>, MoveError>;

    /// Takes away notes that were worked off, inside of a transaction. False if others were lost: then it must all begin anew.
    fn forget(&self, done: &[(usize, Changed)]) -> Result<bool, MoveError>;

    /// One moment for all that is read inside.
    fn snapshot<T>(&self, work: impl FnOnce() -> Result<T, MoveError>) -> Result<T, MoveError>;

    /// Nobody else writes until the work is done, and all of it is undone if it fails.
    fn transaction<T>(&mut self, work: impl FnOnce(&Self) -> Result<T, MoveError>) -> Result<T, MoveError>;

    /// Whether commits must wait for the disk. Without it a power cut may undo the last ones.
    fn sync_commits(&self, _sync: bool) -> Result<(), MoveError> {
        Ok(())
    }

    /// The shard is elsewhere once this is committed, and says this of itself here. Its rows stay.
    fn leave(&self, address: &[(&str, String)]) -> Result<(), MoveError>;

    /// Changes are noted no longer.
    fn stop_noting(&mut self) -> Result<(), MoveError>;

    /// [`Source::forget`] in a transaction of its own.
    fn forget_now(&mut self, done: &[(usize, Changed)]) -> Result<bool, MoveError> {
        self.transaction(|source| source.forget(done))
    }

    fn said(&self) -> Result<Said, MoveError> {
        Ok(Said::of(&self.rows(own::SAID.text, &[], usize::MAX, usize::MAX)?.rows))
    }

    fn head(&self) -> Result<Head, MoveError> {
        let [epoch, seq, trimmed] = self.row("SELECT epoch, seq, trimmed FROM sw_shard")?;
        Ok(Head { epoch, seq, trimmed, switch: self.said()?.number(forward::SWITCH).max(0) + 1 })
    }

    /// The numbers of a question that gives one row of them.
    fn row<const N: usize>(&self, text: &str) -> Result<[i64; N], MoveError> {
        let row = self.rows(text, &[], 1, usize::MAX)?.rows.pop();
        let numbers = row.and_then(|row| (0..N).map(|at| row.int(at).ok()).collect::<Option<Vec<i64>>>());
        numbers
            .and_then(|numbers| numbers.try_into().ok())
            .ok_or_else(|| MoveError::Strange { asked: text.to_owned() })
    }

    /// Changes that are noted and were not taken over, of all tables together.
    fn backlog(&self) -> Result<u64, MoveError> {
        Ok(self.left()?.iter().sum())
    }

    /// The rows of each table.
    fn counts(&self) -> Result<Vec<u64>, MoveError> {
        self.numbers(|table| format!("SELECT count(*) FROM \"{}\"", table.name))
    }

    /// What a statement that gives one number gives for each table.
    fn numbers(&self, text: impl Fn(&Table) -> String) -> Result<Vec<u64>, MoveError> {
        let number = |table| self.row(&text(table)).map(|[number]| number.cast_unsigned());
        self.tables().iter().map(number).collect()
    }

    /// Some rows behind a key, up to another.
    fn page(&self, table: usize, after: Option<&Row>, up_to: Option<&Row>) -> Result<Page, MoveError> {
        let text = self.tables()[table].part(after.is_some(), up_to.is_some());
        let args: Vec<Value> = [after, up_to].into_iter().flatten().flat_map(Row::values).cloned().collect();
        self.rows(&text, &args, limits::MOVE_ROWS_MAX, limits::MOVE_BYTES_MAX)
    }

    /// The greatest key of a table.
    fn last(&self, table: usize) -> Result<Option<Row>, MoveError> {
        Ok(self.rows(&self.tables()[table].last(), &[], 1, usize::MAX)?.rows.pop())
    }

    /// The first changes that are noted of a table, as far as it was copied; none if there are none. Together with it one
    /// snapshot, if the caller has begun one.
    fn changed(&self, table: usize, reach: &Reach, most: usize) -> Result<Option<Changed>, MoveError> {
        let table = &self.tables()[table];
        let (log, keys) = (notes(table), table.keys(""));
        let first = format!("SELECT n FROM \"{log}\" ORDER BY n LIMIT {most}");
        let [last, count] = self.row(&format!("SELECT coalesce(max(n), 0), count(*) FROM ({first}) AS f"))?;
        if count == 0 {
            return Ok(None);
        }
        let is_all = (count as usize) < most;
        let mut args = vec![Value::Int(last)];
        let mut noted = format!("SELECT DISTINCT {keys} FROM \"{log}\" WHERE n <= $1");
        match reach {
            // What is not copied yet will be, as it is then.
            Reach::Nothing => {
                return Ok(Some(Changed { last, is_all, keys: Rows::new(), rows: Rows::new() }));
            }
            Reach::UpTo(key) => {
                noted = format!("{noted} AND ({keys}) <= ({})", table.places(2));
                args.extend_from_slice(key.values());
            }
            Reach::All => {}
        }
        // Joined, so that the whole key finds each row: an IN would use its first column alone, while writers wait.
        let is_it = table.key.iter().map(|at| format!("t.\"{0}\" = c.\"{0}\"", table.columns[*at]));
        let there = format!(
            "SELECT {} FROM ({noted}) AS c CROSS JOIN \"{}\" AS t WHERE {}",
            table.columns("t."),
            table.name,
            is_it.collect::<Vec<_>>().join(" AND ")
        );
        let all = |text: &str| self.rows(text, &args, usize::MAX, usize::MAX);
        Ok(Some(Changed { last, is_all, keys: all(&noted)?.rows, rows: all(&there)?.rows }))
    }

    /// The keys behind one, up to another, of rows that were changed and not taken over yet; each as often as it was.
    fn noted(&self, table: usize, after: Option<&Row>, up_to: Option<&Row>) -> Result<Rows, MoveError> {
        let table = &self.tables()[table];
        let bounds = table.bounds(after.is_some(), up_to.is_some());
        let text = format!("SELECT {} FROM \"{}\" {bounds}", table.keys(""), notes(table));
        let args: Vec<Value> = [after, up_to].into_iter().flatten().flat_map(Row::values).cloned().collect();
        Ok(self.rows(&text, &args, usize::MAX, usize::MAX)?.rows)
    }
}

/// Where the changes of a table are noted: a rising number `n`, and the key.
pub(crate) fn notes(table: &Table) -> String {
    format!("sw_touched_{}", table.name)
}
