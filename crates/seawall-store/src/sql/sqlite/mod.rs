//! The SQLite engine: connections, statement execution and error classification.

mod checkpoint;
pub(crate) mod locked;
pub(crate) mod migration;
mod read;
mod wal;
mod write;

use std::path::Path;
use std::time::Duration;

use rusqlite::config::DbConfig;
use rusqlite::types::{ToSqlOutput, ValueRef};
use rusqlite::{Connection, ErrorCode, OpenFlags, Statement, ToSql, ffi};

use crate::limits;
use crate::sql::{ResultBudget, invalid, with_statement_name};
use crate::types::Sql;
use crate::value::{Row, Rows, Value};

pub(crate) use read::ReadConnection;
pub(crate) use write::WriteConnection;

/// Opens a file, and creates it only if `create` is set: a file that vanished under a running process must
/// not come back empty.
pub(crate) fn connect(path: &Path, create: bool) -> rusqlite::Result<Connection> {
    let mut flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    if create {
        flags |= OpenFlags::SQLITE_OPEN_CREATE;
    }
    let connection = Connection::open_with_flags(path, flags)?;
    // Disable SQLite's busy handler. Our own retry is finer, jittered, and respects the callers' deadlines.
    connection.busy_timeout(Duration::ZERO)?;
    connection.set_prepared_statement_cache_capacity(limits::STATEMENTS_MAX);
    // Make plans independent of arguments. Otherwise a statement with `LIMIT $1` is parsed and planned again
    // on every run.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
    Ok(connection)
}

/// Applies the connection settings. Separate from `connect`, because even these read the file, and a foreign
/// file must not be touched.
pub(crate) fn configure(connection: &Connection) -> rusqlite::Result<()> {
    // An acknowledged commit must survive a power failure; NORMAL would lose the last ones.
    connection.pragma_update(None, "synchronous", "FULL")?;
    // The bundled build enables foreign keys, but other supported engines make them costly or forbid them.
    connection.pragma_update(None, "foreign_keys", false)?;
    // Zeroes deleted rows in pages that are written anyway. ON would also write every freed page.
    connection.pragma_update(None, "secure_delete", "FAST")?;
    connection.pragma_update(None, "wal_autocheckpoint", limits::CHECKPOINT_PAGES)?;
    connection.pragma_update(None, "journal_size_limit", limits::WAL_BYTES_KEPT)
}

/// Applies the settings for a reader, which must never write.
pub(crate) fn configure_reader(connection: &Connection) -> rusqlite::Result<()> {
    configure(connection)?;
    connection.pragma_update(None, "query_only", true)
}

/// Why a statement failed.
pub(crate) type Failure = super::Failure<rusqlite::Error>;

impl From<rusqlite::Error> for Failure {
    fn from(error: rusqlite::Error) -> Failure {
        const UNIQUE: [i32; 3] =
            [ffi::SQLITE_CONSTRAINT_UNIQUE, ffi::SQLITE_CONSTRAINT_PRIMARYKEY, ffi::SQLITE_CONSTRAINT_ROWID];
        match error.sqlite_error() {
            Some(e) if UNIQUE.contains(&e.extended_code) => Failure::Conflict,
            Some(e) => match e.code {
                ErrorCode::ConstraintViolation
                | ErrorCode::TypeMismatch
                | ErrorCode::TooBig
                | ErrorCode::ParameterOutOfRange
                // Plain SQLITE_ERROR: a missing table or column, or a syntax error.
                | ErrorCode::Unknown => Failure::Invalid(error.to_string()),
                _ => Failure::Engine(error),
            },
            None => Failure::Invalid(error.to_string()),
        }
    }
}

/// Whether another process holds the lock.
pub(crate) fn is_busy(error: &rusqlite::Error) -> bool {
    matches!(error.sqlite_error_code(), Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked))
}

/// Whether the engine rejects writes but is otherwise healthy, so that the transaction had no effect.
pub(crate) fn is_read_only(error: &rusqlite::Error) -> bool {
    matches!(error.sqlite_error_code(), Some(ErrorCode::DiskFull | ErrorCode::ReadOnly))
}

/// The fix for an engine error.
pub(crate) fn advice(error: &rusqlite::Error) -> &'static str {
    match error.sqlite_error_code() {
        Some(ErrorCode::DiskFull) => "free space on the disk",
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => "restore the file from a backup",
        Some(ErrorCode::ReadOnly | ErrorCode::CannotOpen | ErrorCode::PermissionDenied) => {
            "check that the file exists, its owner and permissions, and that its disk is mounted for \
                 writing"
        }
        Some(ErrorCode::SystemIoFailure) => "check whether the disk is full or failing",
        _ => "check the file with `seawall store verify`",
    }
}

/// SQLite's error, with the fix.
pub(crate) fn with_advice(error: &rusqlite::Error) -> String {
    format!("{error}; {}", advice(error))
}

/// Runs a statement, and returns its rows and the number of rows returned or changed.
pub(crate) fn run(
    connection: &Connection,
    sql: &Sql,
    args: &[Value],
    budget: &mut ResultBudget,
) -> Result<(Rows, u64), Failure> {
    let mut statement =
        connection.prepare_cached(sql.text).map_err(|e| with_statement_name(sql, e.into()))?;
    bind(&mut statement, sql, args)?;
    if statement.column_count() == 0 {
        let row_count = statement.raw_execute().map_err(|e| with_statement_name(sql, e.into()))?;
        return Ok((Rows::new(), row_count as u64));
    }
    let rows = collect(&mut statement, budget).map_err(|e| with_statement_name(sql, e))?;
    let row_count = rows.len() as u64;
    Ok((rows, row_count))
}

/// Runs a statement that must not write.
pub(crate) fn query(
    connection: &Connection,
    sql: &Sql,
    args: &[Value],
    budget: &mut ResultBudget,
) -> Result<Rows, Failure> {
    let mut statement =
        connection.prepare_cached(sql.text).map_err(|e| with_statement_name(sql, e.into()))?;
    if !statement.readonly() {
        return Err(Failure::Invalid(format!("statement {}: a read must not write", sql.name)));
    }
    bind(&mut statement, sql, args)?;
    collect(&mut statement, budget).map_err(|e| with_statement_name(sql, e))
}

fn collect(statement: &mut Statement<'_>, budget: &mut ResultBudget) -> Result<Rows, Failure> {
    let columns = statement.column_count();
    let mut rows = Rows::new();
    let mut cursor = statement.raw_query();
    while let Some(found) = cursor.next()? {
        let values = (0..columns).map(|i| value(found.get_ref(i)?)).collect::<Result<Vec<_>, Failure>>()?;
        let row = Row::from(values);
        if !budget.take(&row) {
            return Err(Failure::TooMany);
        }
        rows.push(row);
    }
    Ok(rows)
}

/// SQLite numbers `$n` placeholders by first appearance, not by `n`, so each is bound by name.
fn bind(statement: &mut Statement<'_>, sql: &Sql, args: &[Value]) -> Result<(), Failure> {
    let mut highest = 0;
    for index in 1..=statement.parameter_count() {
        let number = statement
            .parameter_name(index)
            .and_then(|name| name.strip_prefix('$')?.parse::<usize>().ok())
            .filter(|n| *n > 0)
            .ok_or_else(|| invalid(sql, "placeholders are $1, $2 and so on"))?;
        highest = highest.max(number);
        let Some(arg) = args.get(number - 1) else {
            return Err(invalid(sql, &format!("${number} has no argument among {}", args.len())));
        };
        statement.raw_bind_parameter(index, arg).map_err(|e| with_statement_name(sql, e.into()))?;
    }
    if highest < args.len() {
        return Err(invalid(sql, &format!("{} arguments for {highest} placeholders", args.len())));
    }
    Ok(())
}

impl ToSql for Value {
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        Ok(ToSqlOutput::Borrowed(match self {
            Value::Null => ValueRef::Null,
            Value::Int(v) => ValueRef::Integer(*v),
            Value::Real(v) => ValueRef::Real(*v),
            Value::Text(v) => ValueRef::Text(v.as_bytes()),
            Value::Blob(v) => ValueRef::Blob(v),
            Value::Bool(v) => ValueRef::Integer(i64::from(*v)),
        }))
    }
}

pub(crate) fn value(found: ValueRef<'_>) -> Result<Value, Failure> {
    Ok(match found {
        ValueRef::Null => Value::Null,
        ValueRef::Integer(v) => Value::Int(v),
        ValueRef::Real(v) => Value::Real(v),
        ValueRef::Text(v) => Value::Text(
            String::from_utf8(v.to_vec())
                .map_err(|_| Failure::Invalid("text that is not UTF-8".to_owned()))?,
        ),
        ValueRef::Blob(v) => Value::Blob(v.to_vec()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_in_memory(text: &'static str, args: &[Value]) -> Result<Rows, Failure> {
        let connection = Connection::open_in_memory().unwrap();
        run(&connection, &Sql { name: "test", text }, args, &mut ResultBudget::new()).map(|(rows, _)| rows)
    }

    fn error(text: &'static str, args: &[Value]) -> String {
        match run_in_memory(text, args) {
            Err(Failure::Invalid(message)) => message,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn placeholders_bind_by_number_not_order() {
        let rows = run_in_memory("SELECT $2, $1, $2", &[Value::Int(1), Value::Int(2)]).unwrap();
        assert_eq!(rows, [Row::from(vec![Value::Int(2), Value::Int(1), Value::Int(2)])]);
    }

    #[test]
    fn statement_with_limit_is_planned_once() {
        let connection = connect(Path::new(":memory:"), true).unwrap();
        let sql = Sql { name: "test", text: "SELECT name FROM sqlite_schema LIMIT $1" };
        for limit in [1, 128, 128] {
            query(&connection, &sql, &[Value::Int(limit)], &mut ResultBudget::new()).unwrap();
        }
        let statement = connection.prepare_cached(sql.text).unwrap();
        assert_eq!(statement.get_status(rusqlite::StatementStatus::RePrepare), 0);
    }

    #[test]
    fn wrong_arguments_give_clear_errors() {
        let one = [Value::Int(1)];
        assert_eq!(error("SELECT $1, $2", &one), "statement test: $2 has no argument among 1");
        assert_eq!(error("SELECT 1", &one), "statement test: 1 arguments for 0 placeholders");
        assert_eq!(error("SELECT ?", &one), "statement test: placeholders are $1, $2 and so on");
        assert!(error("SELECT x", &[]).contains("no such column: x"));
    }

    #[test]
    fn result_is_bounded_by_rows_and_bytes() {
        let series =
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < $1) SELECT i FROM n";
        let select = |rows: usize| run_in_memory(series, &[Value::Int(rows as i64)]);
        assert_eq!(select(limits::ROWS_MAX).unwrap().len(), limits::ROWS_MAX);
        assert!(matches!(select(limits::ROWS_MAX + 1), Err(Failure::TooMany)));
        let wide = [Value::Int(limits::ROWS_BYTES_MAX as i64 + 1)];
        assert!(matches!(run_in_memory("SELECT zeroblob($1)", &wide), Err(Failure::TooMany)));
    }
}
