//! The two SQL engines. Engine-specific code is in `sqlite` (with `group`) and `postgres`, DDL translation in
//! `dialect`, and shared statements in `statements`, `fence` and `schema`.

pub(crate) mod codec;
pub(crate) mod dialect;
pub(crate) mod fence;
pub(crate) mod group;
pub(crate) mod location;
pub(crate) mod postgres;
pub(crate) mod schema;
pub(crate) mod sqlite;
pub(crate) mod statements;

use crate::limits;
use crate::types::Sql;
use crate::value::{Row, Value};

/// Why a statement failed.
#[derive(Debug)]
pub(crate) enum Failure<E> {
    /// A uniqueness violation: the data is not in the state that the caller expected.
    Conflict,
    /// The result exceeds the row or byte limit.
    TooMany,
    /// The statement is invalid and can never succeed.
    Invalid(String),
    /// The engine failed; the statement may be fine.
    Engine(E),
}

/// The rows and bytes that a result may still use.
pub(crate) struct ResultBudget {
    rows: usize,
    bytes: usize,
}

impl ResultBudget {
    pub(crate) fn new() -> ResultBudget {
        ResultBudget { rows: limits::ROWS_MAX, bytes: limits::ROWS_BYTES_MAX }
    }

    /// Charges a row to the budget. Returns false if it does not fit.
    pub(crate) fn take(&mut self, row: &Row) -> bool {
        let bytes = row.values().iter().map(Value::size).sum::<usize>();
        match (self.rows.checked_sub(1), self.bytes.checked_sub(bytes)) {
            (Some(rows), Some(bytes)) => {
                *self = ResultBudget { rows, bytes };
                true
            }
            _ => false,
        }
    }
}

/// A programming error, prefixed with the statement's name.
pub(crate) fn invalid<E>(sql: &Sql, message: &str) -> Failure<E> {
    Failure::Invalid(format!("statement {}: {message}", sql.name))
}

/// Adds the statement's name to a failure that is a programming error.
pub(crate) fn with_statement_name<E>(sql: &Sql, failure: Failure<E>) -> Failure<E> {
    match failure {
        Failure::Invalid(message) => invalid(sql, &message),
        other => other,
    }
}
