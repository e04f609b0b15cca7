//! Converts values to and from PostgreSQL types.

use bytes::{BufMut, BytesMut};
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type};

use super::failure::Failure;
use crate::value::{Row, Value};

type BoxError = Box<dyn std::error::Error + Sync + Send>;

/// The PostgreSQL type of a value. Sent with each statement, because an untyped placeholder is inferred from
/// its context and would accept an integer in one place but not another.
pub(crate) fn type_of(value: &Value) -> Type {
    match value {
        Value::Null => Type::UNKNOWN,
        Value::Int(_) => Type::INT8,
        Value::Real(_) => Type::FLOAT8,
        Value::Text(_) => Type::TEXT,
        Value::Blob(_) => Type::BYTEA,
        Value::Bool(_) => Type::BOOL,
    }
}

/// Whether a placeholder of this type accepts the value.
pub(super) fn fits(placeholder: &Type, value: &Value) -> bool {
    *value == Value::Null || *placeholder == type_of(value)
}

/// Rejects surplus or missing arguments. SQLite rejects unused ones, but PostgreSQL does not.
pub(super) fn check_arguments(text: &str, given: usize) -> Result<(), String> {
    let numbers = text.split('$').skip(1).filter_map(|rest| {
        let end = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        rest[..end].parse::<usize>().ok()
    });
    let highest = numbers.max().unwrap_or(0);
    if highest > given {
        return Err(format!("${highest} has no argument among {given}"));
    }
    if highest < given {
        return Err(format!("{given} arguments for {highest} placeholders"));
    }
    Ok(())
}

impl ToSql for Value {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, BoxError> {
        match self {
            Value::Null => return Ok(IsNull::Yes),
            Value::Int(v) => out.put_i64(*v),
            Value::Real(v) => out.put_f64(*v),
            Value::Text(v) => out.put_slice(v.as_bytes()),
            Value::Blob(v) => out.put_slice(v),
            Value::Bool(v) => out.put_u8(u8::from(*v)),
        }
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        // Types were already checked when the statement was selected; see `fits`.
        true
    }

    tokio_postgres::types::to_sql_checked!();
}

impl<'a> FromSql<'a> for Value {
    fn from_sql(column_type: &Type, raw: &'a [u8]) -> Result<Value, BoxError> {
        Ok(match *column_type {
            Type::INT8 => Value::Int(i64::from_sql(column_type, raw)?),
            Type::INT4 => Value::Int(i32::from_sql(column_type, raw)?.into()),
            Type::INT2 => Value::Int(i16::from_sql(column_type, raw)?.into()),
            Type::FLOAT8 => Value::Real(f64::from_sql(column_type, raw)?),
            Type::BOOL => Value::Bool(bool::from_sql(column_type, raw)?),
            Type::BYTEA => Value::Blob(raw.to_vec()),
            _ => Value::Text(String::from_sql(column_type, raw)?),
        })
    }

    fn from_sql_null(_: &Type) -> Result<Value, BoxError> {
        Ok(Value::Null)
    }

    fn accepts(column_type: &Type) -> bool {
        const PORTABLE: [Type; 6] =
            [Type::INT8, Type::INT4, Type::INT2, Type::FLOAT8, Type::BOOL, Type::BYTEA];
        PORTABLE.contains(column_type) || <String as FromSql>::accepts(column_type)
    }
}

/// Converts a driver row to the engine-independent form.
pub(super) fn row(driver_row: &tokio_postgres::Row) -> Result<Row, Failure> {
    let value = |i: usize| {
        let column_type = driver_row.columns()[i].type_();
        driver_row
            .try_get::<_, Value>(i)
            .map_err(|_| Failure::Invalid(format!("column {i} is {column_type}; cast it to a portable type")))
    };
    (0..driver_row.len()).map(value).collect::<Result<Vec<Value>, Failure>>().map(Row::from)
}
