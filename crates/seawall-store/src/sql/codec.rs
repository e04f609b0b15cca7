//! Binary encoding of rows, for the results stored with idempotency keys.
//!
//! Format 1: the byte 1, then a row count per statement, a value count per row, and a tag and content per
//! value. Counts and lengths are u32, numbers are 8 bytes, all little-endian.
//! `postgres::one_trip::statements` writes the same format in SQL.

use crate::value::{Row, Rows, Value};

const FORMAT: u8 = 1;

/// The encoding of a statement that returned no rows.
pub(crate) const NO_ROWS: [u8; 4] = [0; 4];

/// What precedes the rows of that many statements.
pub(crate) fn header(statements: usize) -> Vec<u8> {
    let mut out = vec![FORMAT];
    count(&mut out, statements);
    out
}

pub(crate) fn encode(results: &[Rows]) -> Vec<u8> {
    let mut out = header(results.len());
    for rows in results {
        count(&mut out, rows.len());
        for row in rows {
            encode_row(&mut out, row);
        }
    }
    out
}

/// Encodes one row. Equal values give equal bytes.
pub(crate) fn encode_row(out: &mut Vec<u8>, row: &Row) {
    count(out, row.values().len());
    for value in row.values() {
        encode_value(out, value);
    }
}

fn encode_value(out: &mut Vec<u8>, value: &Value) {
    let mut tagged = |tag: u8, content: &[u8]| {
        out.push(tag);
        out.extend_from_slice(content);
    };
    match value {
        Value::Null => tagged(0, &[]),
        Value::Int(v) => tagged(1, &v.to_le_bytes()),
        Value::Real(v) => tagged(2, &v.to_le_bytes()),
        Value::Bool(v) => tagged(5, &[u8::from(*v)]),
        Value::Text(v) => {
            tagged(3, &[]);
            count(out, v.len());
            out.extend_from_slice(v.as_bytes());
        }
        Value::Blob(v) => {
            tagged(4, &[]);
            count(out, v.len());
            out.extend_from_slice(v);
        }
    }
}

fn count(out: &mut Vec<u8>, n: usize) {
    let n = u32::try_from(n).expect("results are limited to far less than 4 GiB");
    out.extend_from_slice(&n.to_le_bytes());
}

/// Returns `None` for malformed input or an unknown format.
pub(crate) fn decode(bytes: &[u8]) -> Option<Vec<Rows>> {
    let mut input = bytes.strip_prefix(&[FORMAT])?;
    let input = &mut input;
    let mut results = Vec::new();
    for _ in 0..take_count(input)? {
        let mut rows = Vec::new();
        for _ in 0..take_count(input)? {
            let values = (0..take_count(input)?).map(|_| decode_value(input)).collect::<Option<Vec<_>>>()?;
            rows.push(Row::from(values));
        }
        results.push(rows);
    }
    input.is_empty().then_some(results)
}

fn decode_value(input: &mut &[u8]) -> Option<Value> {
    let tag = take(input, 1)?[0];
    Some(match tag {
        0 => Value::Null,
        1 => Value::Int(i64::from_le_bytes(take(input, 8)?.try_into().ok()?)),
        2 => Value::Real(f64::from_le_bytes(take(input, 8)?.try_into().ok()?)),
        3 => {
            let len = take_count(input)?;
            Value::Text(String::from_utf8(take(input, len)?.to_vec()).ok()?)
        }
        4 => {
            let len = take_count(input)?;
            Value::Blob(take(input, len)?.to_vec())
        }
        5 => Value::Bool(take(input, 1)?[0] == 1),
        _ => return None,
    })
}

fn take<'a>(input: &mut &'a [u8], n: usize) -> Option<&'a [u8]> {
    let (taken, rest) = input.split_at_checked(n)?;
    *input = rest;
    Some(taken)
}

fn take_count(input: &mut &[u8]) -> Option<usize> {
    Some(u32::from_le_bytes(take(input, 4)?.try_into().ok()?) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn value() -> impl Strategy<Value = Value> {
        prop_oneof![
            Just(Value::Null),
            any::<i64>().prop_map(Value::Int),
            (-1e300..1e300f64).prop_map(Value::Real),
            ".{0,9}".prop_map(Value::Text),
            proptest::collection::vec(any::<u8>(), 0..9).prop_map(Value::Blob),
            any::<bool>().prop_map(Value::Bool),
        ]
    }

    proptest! {
        #[test]
        fn encode_decode_round_trip(
            results in proptest::collection::vec(
                proptest::collection::vec(proptest::collection::vec(value(), 0..4).prop_map(Row::from), 0..4),
                0..4,
            )
        ) {
            prop_assert_eq!(decode(&encode(&results)), Some(results));
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(0u8..6, 0..60)) {
            if let Some(results) = decode(&bytes) {
                prop_assert_eq!(encode(&results), bytes);
            }
        }
    }
}
