//! Conversions between Rust values and SQL columns.

use seawall_store::{Row, StorageError, Value};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::id::Id;

pub(super) fn id(row: &Row, column: usize) -> Result<Id, StorageError> {
    Ok(Id(row.int(column)?.cast_unsigned()))
}

pub(super) fn opt_id(row: &Row, column: usize) -> Result<Option<Id>, StorageError> {
    Ok(row.opt_int(column)?.map(|id| Id(id.cast_unsigned())))
}

pub(super) fn opt_text(row: &Row, column: usize) -> Result<Option<String>, StorageError> {
    Ok(row.opt_text(column)?.map(str::to_owned))
}

/// An integer column that must fit a narrower type.
pub(super) fn narrow_int<T: TryFrom<i64>>(row: &Row, column: usize) -> Result<T, StorageError> {
    let number = row.int(column)?;
    T::try_from(number)
        .map_err(|_| StorageError::Failed(format!("column {column} holds {number}, out of range")))
}

pub(super) fn json<T: DeserializeOwned>(row: &Row, column: usize) -> Result<T, StorageError> {
    let malformed = |e| StorageError::Failed(format!("column {column} holds malformed JSON: {e}"));
    serde_json::from_str(row.text(column)?).map_err(malformed)
}

/// A list as JSON in a column; NULL is an empty one.
pub(super) fn list<T: DeserializeOwned>(row: &Row, column: usize) -> Result<Vec<T>, StorageError> {
    if row.is_null(column) { Ok(Vec::new()) } else { json(row, column) }
}

/// A value as JSON.
///
/// # Panics
/// Never: our own types have string keys and no serialiser that fails.
pub(super) fn to_json<T: Serialize + ?Sized>(value: &T) -> Value {
    Value::Text(serde_json::to_string(value).expect("our own types serialise"))
}

/// A list as JSON, an empty one as NULL.
pub(super) fn to_list<T: Serialize>(list: &[T]) -> Value {
    if list.is_empty() { Value::Null } else { to_json(list) }
}

impl From<Id> for Value {
    fn from(id: Id) -> Value {
        Value::Int(id.to_sql())
    }
}
