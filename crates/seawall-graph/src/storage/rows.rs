//! Conversions between graph types and SQL values, and constructors for statements with an expected row
//! count.

use seawall_store::{Row, Value};

use super::StorageError;
use crate::call::{AssocType, Data, ObjectType, Time, Version};
use crate::id::Id;

impl From<Id> for Value {
    fn from(id: Id) -> Value {
        Value::Int(id.to_sql())
    }
}

impl From<ObjectType> for Value {
    fn from(otype: ObjectType) -> Value {
        Value::Int(otype.0.into())
    }
}

impl From<AssocType> for Value {
    fn from(atype: AssocType) -> Value {
        Value::Int(atype.0.into())
    }
}

impl From<&Data> for Value {
    fn from(data: &Data) -> Value {
        Value::Blob(data.bytes().to_vec())
    }
}

impl From<Version> for Value {
    fn from(version: Version) -> Value {
        // No stored version is this large, so a saturated version from a caller matches no row.
        Value::Int(i64::try_from(version.0).unwrap_or(i64::MAX))
    }
}

pub(super) fn id(row: &Row, column: usize) -> Result<Id, StorageError> {
    Ok(Id::try_from(row.int(column)?)?)
}

pub(super) fn otype(row: &Row, column: usize) -> Result<ObjectType, StorageError> {
    int(row, column).map(ObjectType)
}

pub(super) fn atype(row: &Row, column: usize) -> Result<AssocType, StorageError> {
    int(row, column).map(AssocType)
}

pub(super) fn opt_atype(row: &Row, column: usize) -> Result<Option<AssocType>, StorageError> {
    if row.is_null(column) { Ok(None) } else { atype(row, column).map(Some) }
}

/// Reads a column selected as `time * 1000000 + micros`.
pub(super) fn time(row: &Row, column: usize) -> Result<Time, StorageError> {
    int(row, column).map(Time::from_micros)
}

pub(super) fn time_columns(time: Time) -> [Value; 2] {
    [time.seconds(), time.subsec_micros()].map(|part| Value::Int(part.into()))
}

pub(super) fn data(row: &Row, column: usize) -> Result<Data, StorageError> {
    Ok(Data::from(row.blob(column)?.to_vec()))
}

pub(super) fn version(row: &Row, column: usize) -> Result<Version, StorageError> {
    int(row, column).map(Version)
}

/// Reads an integer column, failing if the value does not fit `T`.
pub(super) fn int<T: TryFrom<i64>>(row: &Row, column: usize) -> Result<T, StorageError> {
    let number = row.int(column)?;
    T::try_from(number)
        .map_err(|_| StorageError::Failed(format!("column {column} is out of range: {number}")))
}
