//! The binary encoding of field values.
//!
//! ```text
//! number: u8 | length: varint | value
//! ```
//!
//! Fields are sorted by number and appear at most once, so equal values have equal encodings. Integers are
//! zigzag varints, reals are 8 little-endian bytes, booleans are 1 byte, and text and bytes are stored as
//! they are. A field has 2 bytes of overhead, and names are not stored. The length prefix lets a reader skip
//! unknown fields.
//!
//! Decoding never fails or panics: it stops at a truncated or out-of-order field, and treats a value that is
//! invalid for its type as absent. Only corruption produces such bytes, and a response without one field is
//! better than an error.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use seawall_net::varint;
use serde_json::{Map, Number, Value};

use super::{AssocKind, Field, FieldType};
use crate::call::Data;
use crate::id::Id;

/// A decoded value, borrowed from the encoded data.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum FieldValue<'a> {
    Int(i64),
    Real(f64),
    Bool(bool),
    Text(&'a str),
    Bytes(&'a [u8]),
    /// Not always a valid id: the field may have been an `int` when it was written.
    Id(i64),
}

impl FieldValue<'_> {
    /// Converts to JSON. Bytes become base64.
    #[must_use]
    pub fn to_json(&self) -> Value {
        match *self {
            FieldValue::Int(number) => Value::from(number),
            FieldValue::Id(number) => Value::from(number.to_string()),
            // Finite, or it would not have been encoded.
            FieldValue::Real(number) => Number::from_f64(number).map_or(Value::Null, Value::Number),
            FieldValue::Bool(flag) => Value::Bool(flag),
            FieldValue::Text(text) => Value::from(text),
            FieldValue::Bytes(bytes) => Value::from(STANDARD.encode(bytes)),
        }
    }

    /// Appends the text form that RESP uses and [`encode_text`] parses.
    pub fn write_text(&self, out: &mut Vec<u8>) {
        use std::io::Write;
        // Writing to a `Vec` cannot fail.
        let _ = match *self {
            FieldValue::Int(number) | FieldValue::Id(number) => write!(out, "{number}"),
            FieldValue::Real(number) => write!(out, "{number}"),
            FieldValue::Bool(flag) => write!(out, "{flag}"),
            FieldValue::Text(text) => out.write_all(text.as_bytes()),
            FieldValue::Bytes(bytes) => out.write_all(bytes),
        };
    }
}

/// Collects fields in any order and encodes them.
struct Encoder<'a> {
    fields: &'a [Field],
    /// Number and encoded value.
    values: Vec<(u8, Vec<u8>)>,
}

impl<'a> Encoder<'a> {
    fn new(fields: &'a [Field], count: usize) -> Encoder<'a> {
        Encoder { fields, values: Vec::with_capacity(count.min(fields.len())) }
    }

    /// Looks up a field by name, and rejects a duplicate.
    fn field(&self, name: &[u8]) -> Result<&'a Field, String> {
        let field = find_field(self.fields, name)?;
        match self.values.iter().any(|(number, _)| *number == field.number) {
            true => Err(format!("the field `{}` is given twice", field.name)),
            false => Ok(field),
        }
    }

    fn put(&mut self, field: &Field, value: FieldValue<'_>) -> Result<(), String> {
        check_length(field, value)?;

        let mut bytes = Vec::new();
        match value {
            FieldValue::Id(..=0) => return Err(type_error(field)),
            FieldValue::Int(number) | FieldValue::Id(number) => varint::put(&mut bytes, zigzag(number)),
            FieldValue::Real(number) if number.is_finite() => bytes.extend_from_slice(&number.to_le_bytes()),
            FieldValue::Real(_) => return Err(type_error(field)),
            FieldValue::Bool(flag) => bytes.push(u8::from(flag)),
            FieldValue::Text(text) => bytes.extend_from_slice(text.as_bytes()),
            FieldValue::Bytes(raw) => bytes.extend_from_slice(raw),
        }
        self.values.push((field.number, bytes));
        Ok(())
    }

    fn finish(mut self) -> Data {
        self.values.sort_unstable_by_key(|(number, _)| *number);
        let size = self.values.iter().map(|(_, value)| value.len() + 4).sum();
        let mut out = Vec::with_capacity(size);
        for (number, value) in &self.values {
            put(&mut out, *number, value);
        }
        Data::from(out)
    }
}

/// Checks a value against its field's `max`.
fn check_length(field: &Field, value: FieldValue<'_>) -> Result<(), String> {
    let (length, unit) = match value {
        FieldValue::Text(text) => (text.chars().count(), "characters"),
        FieldValue::Bytes(bytes) => (bytes.len(), "bytes"),
        FieldValue::Int(_) | FieldValue::Id(_) | FieldValue::Real(_) | FieldValue::Bool(_) => return Ok(()),
    };
    if length <= field.max as usize {
        return Ok(());
    }
    // The feed recognises this message, and passes it on to its user.
    Err(format!("the field `{}` takes at most {} {unit}, not {length}", field.name, field.max))
}

/// Encodes text values, as RESP carries them: numbers in decimal, booleans as `true`, `false`, `1` or `0`,
/// and text and bytes as they are.
///
/// # Errors
/// A field is unknown, repeated, or has an invalid value; the message names it.
pub fn encode_text(fields: &[Field], values: &[(&[u8], &[u8])]) -> Result<Data, String> {
    let mut encoder = Encoder::new(fields, values.len());
    for (name, value) in values {
        let field = encoder.field(name)?;
        let value = text_value(field.field_type, value).ok_or_else(|| type_error(field))?;
        encoder.put(field, value)?;
    }
    Ok(encoder.finish())
}

fn text_value(field_type: FieldType, value: &[u8]) -> Option<FieldValue<'_>> {
    let text = || std::str::from_utf8(value).ok();
    // `parse` accepts a plus sign, but a number should have only one spelling.
    let number = || text().filter(|text| !text.starts_with('+'));
    Some(match field_type {
        FieldType::Int => FieldValue::Int(number()?.parse().ok()?),
        FieldType::Id => FieldValue::Id(text()?.parse::<Id>().ok()?.to_sql()),
        FieldType::Real => FieldValue::Real(number()?.parse().ok()?),
        FieldType::Bool => FieldValue::Bool(match value {
            b"true" | b"1" => true,
            b"false" | b"0" => false,
            _ => return None,
        }),
        FieldType::Text => FieldValue::Text(text()?),
        FieldType::Bytes => FieldValue::Bytes(value),
    })
}

/// Encodes JSON values. Bytes are base64 strings. Integers may also be strings, because many clients hold
/// numbers as doubles.
///
/// # Errors
/// As [`encode_text`]. `null` is rejected: use an update's `unset` to remove a field.
pub fn encode_json(fields: &[Field], values: &Map<String, Value>) -> Result<Data, String> {
    let mut encoder = Encoder::new(fields, values.len());
    for (name, value) in values {
        let field = encoder.field(name.as_bytes())?;
        let invalid = || type_error(field);
        match (field.field_type, value) {
            (FieldType::Int, Value::Number(number)) => {
                encoder.put(field, FieldValue::Int(number.as_i64().ok_or_else(invalid)?))?;
            }
            (FieldType::Id, Value::Number(number)) => {
                encoder.put(field, FieldValue::Id(number.as_i64().ok_or_else(invalid)?))?;
            }
            (FieldType::Int | FieldType::Id, Value::String(text)) => {
                let value = text_value(field.field_type, text.as_bytes()).ok_or_else(invalid)?;
                encoder.put(field, value)?;
            }
            (FieldType::Real, Value::Number(number)) => {
                encoder.put(field, FieldValue::Real(number.as_f64().ok_or_else(invalid)?))?;
            }
            (FieldType::Bool, Value::Bool(flag)) => encoder.put(field, FieldValue::Bool(*flag))?,
            (FieldType::Text, Value::String(text)) => encoder.put(field, FieldValue::Text(text))?,
            (FieldType::Bytes, Value::String(text)) => {
                let bytes = STANDARD.decode(text).map_err(|_| invalid())?;
                encoder.put(field, FieldValue::Bytes(&bytes))?;
            }
            _ => return Err(invalid()),
        }
    }
    Ok(encoder.finish())
}

fn type_error(field: &Field) -> String {
    let description = match field.field_type {
        FieldType::Int => "a whole number of 64 bits",
        FieldType::Id => "an id, from 1 to 9223372036854775807",
        FieldType::Real => "a finite number",
        FieldType::Bool => "true or false",
        FieldType::Text => "text in UTF-8",
        FieldType::Bytes => "bytes; in JSON a string in base64",
    };
    format!("the field `{}` takes {description}", field.name)
}

fn find_field<'a>(fields: &'a [Field], name: &[u8]) -> Result<&'a Field, String> {
    fields.iter().find(|field| field.name.as_bytes() == name).ok_or_else(|| {
        // Truncate client input before echoing it.
        let name = String::from_utf8_lossy(&name[..name.len().min(super::NAME_MAX)]);
        let known: Vec<&str> = fields.iter().map(|field| &*field.name).collect();
        match known.as_slice() {
            [] => format!("there is no field `{name}`; this type has none"),
            known => format!("there is no field `{name}`; known fields: {}", known.join(", ")),
        }
    })
}

/// Resolves the names of the fields that an update removes.
///
/// # Errors
/// A field is unknown, required, or also set by the update.
pub fn unset<'n>(
    fields: &[Field],
    names: impl IntoIterator<Item = &'n [u8]>,
    set: &Data,
) -> Result<Vec<u8>, String> {
    let mut numbers = Vec::new();
    for name in names {
        let field = find_field(fields, name)?;
        if field.required {
            return Err(format!("the field `{}` is required and cannot be unset", field.name));
        }
        if raw_fields(set.bytes()).any(|(number, _)| number == field.number) {
            return Err(format!("the field `{}` is both set and unset", field.name));
        }
        numbers.push(field.number);
    }
    numbers.sort_unstable();
    numbers.dedup();
    Ok(numbers)
}

/// Checks that all required fields are present.
///
/// # Errors
/// Names the first missing field.
pub fn check_required(fields: &[Field], data: &Data) -> Result<(), String> {
    let missing = |field: &&Field| {
        field.required && !raw_fields(data.bytes()).any(|(number, _)| number == field.number)
    };
    match fields.iter().find(missing) {
        Some(field) => Err(format!("the field `{}` is required", field.name)),
        None => Ok(()),
    }
}

/// Checks the data against its type's `data_max`.
///
/// # Errors
/// Gives both sizes, and names the largest field if it is among `fields`.
pub fn check_size(fields: &[Field], data_max: u32, data: &Data) -> Result<(), String> {
    let len = data.bytes().len();
    if len <= data_max as usize {
        return Ok(());
    }

    let largest = raw_fields(data.bytes()).max_by_key(|(_, value)| value.len()).map(|(number, _)| number);
    let largest = fields.iter().find(|field| Some(field.number) == largest);
    let advice = largest.map(|field| format!("; shorten the field `{}`", field.name)).unwrap_or_default();
    Err(format!("the fields total {len} bytes, but the type allows {data_max}{advice}"))
}

impl AssocKind {
    /// Checks that data of this type is valid for `other`, as changing an association's type requires.
    ///
    /// # Errors
    /// Names the incompatible field or limit.
    pub fn check_convertible(&self, other: &AssocKind) -> Result<(), String> {
        let (from, to) = (&self.name, &other.name);
        for field in &self.fields {
            let same = other.fields.iter().find(|same| same.number == field.number);
            let fits = |same: &Field| {
                same.name == field.name && same.field_type == field.field_type && same.max >= field.max
            };
            if !same.is_some_and(fits) {
                return Err(format!("`{to}` has no field `{}` compatible with that of `{from}`", field.name));
            }
        }
        for field in other.fields.iter().filter(|field| field.required) {
            if !self.fields.iter().any(|same| same.number == field.number && same.required) {
                return Err(format!("the field `{}` is required in `{to}` and not in `{from}`", field.name));
            }
        }
        if self.data_max > other.data_max {
            return Err(format!(
                "`{to}` allows {} bytes of fields, but `{from}` allows {}",
                other.data_max, self.data_max
            ));
        }
        Ok(())
    }
}

/// Iterates over the field numbers and raw values of encoded data.
pub fn raw_fields(data: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    let mut rest = data;
    let mut last = 0;
    std::iter::from_fn(move || {
        let (&number, after) = rest.split_first()?;
        let (len, after) = varint::split(after)?;
        let (value, after) = after.split_at_checked(usize::try_from(len).ok()?)?;
        // This also rejects number 0.
        if number <= last {
            return None;
        }
        (rest, last) = (after, number);
        Some((number, value))
    })
    .fuse()
}

/// Decodes a raw value; `None` if it is invalid for the type.
#[must_use]
pub fn decode_value(field_type: FieldType, raw: &[u8]) -> Option<FieldValue<'_>> {
    match field_type {
        FieldType::Int | FieldType::Id => match varint::split(raw)? {
            (number, []) if field_type == FieldType::Id => Some(FieldValue::Id(unzigzag(number))),
            (number, []) => Some(FieldValue::Int(unzigzag(number))),
            _ => None,
        },
        FieldType::Real => {
            let number = f64::from_le_bytes(raw.try_into().ok()?);
            number.is_finite().then_some(FieldValue::Real(number))
        }
        FieldType::Bool => match raw {
            [0] => Some(FieldValue::Bool(false)),
            [1] => Some(FieldValue::Bool(true)),
            _ => None,
        },
        FieldType::Text => std::str::from_utf8(raw).ok().map(FieldValue::Text),
        FieldType::Bytes => Some(FieldValue::Bytes(raw)),
    }
}

/// Decodes the fields that the schema still defines, in number order. `fields` must be sorted by number, as
/// in [`ObjectKind`](super::ObjectKind).
pub fn decode<'a>(fields: &'a [Field], data: &'a [u8]) -> impl Iterator<Item = (&'a Field, FieldValue<'a>)> {
    let mut fields = fields.iter().peekable();
    raw_fields(data).filter_map(move |(number, raw)| {
        while fields.next_if(|field| field.number < number).is_some() {}
        let field = fields.next_if(|field| field.number == number)?;
        Some((field, decode_value(field.field_type, raw)?))
    })
}

/// `old` with the fields of `set` added or replaced, and those of `unset` removed.
#[must_use]
pub fn merge(old: &Data, set: &Data, unset: &[u8]) -> Data {
    let mut out = Vec::with_capacity(old.bytes().len() + set.bytes().len());
    let (mut old, mut set) = (raw_fields(old.bytes()).peekable(), raw_fields(set.bytes()).peekable());
    loop {
        let (number, value) = match (old.peek(), set.peek()) {
            (Some((a, _)), Some((b, _))) if a == b => {
                old.next();
                continue;
            }
            (Some((a, _)), Some((b, _))) if a < b => old.next(),
            (_, Some(_)) => set.next(),
            (_, None) => old.next(),
        }
        .unzip();
        let (Some(number), Some(value)) = (number, value) else { break };
        if !unset.contains(&number) {
            put(&mut out, number, value);
        }
    }
    Data::from(out)
}

fn put(out: &mut Vec<u8>, number: u8, value: &[u8]) {
    out.push(number);
    varint::put(out, value.len() as u64);
    out.extend_from_slice(value);
}

/// Maps small signed numbers to small unsigned ones.
fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)).cast_unsigned()
}

fn unzigzag(number: u64) -> i64 {
    (number >> 1).cast_signed() ^ -((number & 1).cast_signed())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::schema::Schema;

    /// One field of each type, with gaps between the numbers.
    fn fields() -> Vec<Field> {
        let text = "[object.a]\nnumber = 1\n\
            fields.age = { number = 2, type = \"int\" }\n\
            fields.weight = { number = 3, type = \"real\" }\n\
            fields.awake = { number = 5, type = \"bool\" }\n\
            fields.name = { number = 8, type = \"text\", max = 20, required = true }\n\
            fields.face = { number = 255, type = \"bytes\", max = 20 }\n";
        Schema::parse(text).unwrap().object("a").unwrap().fields.clone()
    }

    fn json(text: &Value) -> Result<Data, String> {
        encode_json(&fields(), text.as_object().unwrap())
    }

    fn to_json(data: &Data) -> Value {
        Value::Object(
            decode(&fields(), data.bytes()).map(|(f, v)| (f.name.to_string(), v.to_json())).collect(),
        )
    }

    #[test]
    fn encoding_is_sorted_with_two_bytes_of_overhead() {
        let data =
            json(&json!({"name": "ab", "age": -3, "awake": true, "face": "/w==", "weight": 0.5})).unwrap();
        let expected = [
            &[2, 1, 5][..],
            &[3, 8, 0, 0, 0, 0, 0, 0, 0xE0, 0x3F],
            &[5, 1, 1],
            &[8, 2, b'a', b'b'],
            &[255, 1, 0xFF],
        ]
        .concat();
        assert_eq!(data.bytes()[..], expected);
        let same: [(&[u8], &[u8]); 5] =
            [(b"face", b"\xFF"), (b"awake", b"1"), (b"name", b"ab"), (b"age", b"-3"), (b"weight", b".5")];
        assert_eq!(encode_text(&fields(), &same), Ok(data));
    }

    #[test]
    fn invalid_values_are_rejected_by_field_name() {
        for (invalid, expected) in [
            (json!({"age": 1.5}), "`age` takes a whole number"),
            (json!({"age": 9_223_372_036_854_775_808_u64}), "`age` takes a whole number"),
            (json!({"age": "+5"}), "`age` takes a whole number"),
            (json!({"age": null}), "`age` takes a whole number"),
            (json!({"weight": "1"}), "`weight` takes a finite number"),
            (json!({"awake": 1}), "`awake` takes true or false"),
            (json!({"name": 5}), "`name` takes text"),
            (json!({"name": "123456789012345678901"}), "`name` takes at most 20 characters, not 21"),
            (json!({"face": "%"}), "`face` takes bytes"),
            (json!({"nam": "x"}), "there is no field `nam`; known fields: age, weight, awake, name, face"),
        ] {
            let error = json(&invalid).unwrap_err();
            assert!(error.contains(expected), "{invalid}: {error}");
        }
        for (name, invalid, expected) in [
            (&b"age"[..], &b"1e3"[..], "`age` takes a whole number"),
            (b"age", b"", "`age` takes a whole number"),
            (b"weight", b"inf", "`weight` takes a finite number"),
            (b"weight", b"NaN", "`weight` takes a finite number"),
            (b"awake", b"yes", "`awake` takes true or false"),
            (b"name", b"\xFF", "`name` takes text"),
            (b"\xFF", b"", "there is no field"),
        ] {
            let error = encode_text(&fields(), &[(name, invalid)]).unwrap_err();
            assert!(error.contains(expected), "{invalid:?}: {error}");
        }
        let twice = encode_text(&fields(), &[(b"age", b"1"), (b"age", b"1")]);
        assert_eq!(twice, Err("the field `age` is given twice".to_owned()));
        assert!(encode_text(&[], &[(b"x", b"")]).unwrap_err().contains("this type has none"));
    }

    #[test]
    fn required_fields_cannot_be_omitted_or_unset() {
        let (without, with) = (json(&json!({"age": 1})).unwrap(), json(&json!({"name": ""})).unwrap());
        assert_eq!(check_required(&fields(), &without), Err("the field `name` is required".to_owned()));
        assert_eq!(check_required(&fields(), &with), Ok(()));
        let remove = |name: &'static str, set: &Data| unset(&fields(), [name.as_bytes()], set);
        assert!(remove("name", &without).unwrap_err().contains("required"));
        assert!(remove("age", &without).unwrap_err().contains("both set and unset"));
        assert!(remove("size", &without).unwrap_err().contains("no field `size`"));
        assert_eq!(remove("face", &without), Ok(vec![255]));
        assert_eq!(check_size(&fields(), 3, &without), Ok(()));
        assert!(check_size(&fields(), 2, &without).unwrap_err().contains("total 3 bytes"));
    }

    #[test]
    fn type_change_requires_compatible_fields() {
        let text = |b: &str| {
            format!(
                "[association.a]\nnumber = 1\nfields.x = {{ number = 1, type = \"text\", max = 9 }}\n[association.b]\nnumber = 2\n{b}"
            )
        };
        let convert = |b: &str| {
            let schema = Schema::parse(&text(b)).unwrap();
            schema.assoc("a").unwrap().check_convertible(schema.assoc("b").unwrap())
        };
        assert_eq!(convert("fields.x = { number = 1, type = \"text\", max = 10 }"), Ok(()));
        for b in [
            "",
            "fields.y = { number = 1, type = \"text\" }",
            "fields.x = { number = 1, type = \"bytes\" }",
            "fields.x = { number = 1, type = \"text\", max = 8 }",
            "fields.x = { number = 1, type = \"text\", required = true }",
            "data_max = 100\nfields.x = { number = 1, type = \"text\" }",
        ] {
            assert!(convert(b).is_err(), "{b}");
        }
    }

    #[test]
    fn retired_field_is_hidden_but_preserved() {
        let (old, set) = (Data::from(vec![1, 1, 7, 4, 0, 9, 1, 1]), Data::from(vec![2, 1, 2]));
        assert_eq!(to_json(&old), json!({}));
        assert_eq!(merge(&old, &set, &[]).bytes()[..], [1, 1, 7, 2, 1, 2, 4, 0, 9, 1, 1]);
    }

    fn values() -> impl Strategy<Value = BTreeMap<String, Value>> {
        let one = prop_oneof![
            any::<i64>().prop_map(|n| ("age".to_owned(), json!(n))),
            (-1e300..1e300_f64).prop_map(|n| ("weight".to_owned(), json!(n))),
            any::<bool>().prop_map(|flag| ("awake".to_owned(), json!(flag))),
            "\\PC{0,5}".prop_map(|text| ("name".to_owned(), json!(text))),
            vec(any::<u8>(), 0..20).prop_map(|bytes| ("face".to_owned(), json!(STANDARD.encode(bytes)))),
        ];
        vec(one, 0..8).prop_map(|all| all.into_iter().collect())
    }

    fn encoded(values: &BTreeMap<String, Value>) -> Data {
        encode_json(&fields(), &values.clone().into_iter().collect()).unwrap()
    }

    proptest! {
        #[test]
        fn json_and_text_values_round_trip(values in values()) {
            let data = encoded(&values);
            prop_assert_eq!(&to_json(&data), &json!(values));
            let fields = fields();
            let texts: Vec<(&Field, Vec<u8>)> = decode(&fields, data.bytes())
                .map(|(field, value)| {
                    let mut text = Vec::new();
                    value.write_text(&mut text);
                    (field, text)
                })
                .collect();
            let pairs: Vec<(&[u8], &[u8])> =
                texts.iter().rev().map(|(field, text)| (field.name.as_bytes(), &text[..])).collect();
            prop_assert_eq!(encode_text(&fields, &pairs), Ok(data));
        }

        #[test]
        fn merge_matches_a_map(old in values(), set in values(), removed in vec(any::<prop::sample::Index>(), 0..3)) {
            let fields = fields();
            let removed: Vec<&Field> = removed.iter().map(|at| at.get(&fields)).collect();
            let numbers: Vec<u8> = removed.iter().map(|field| field.number).collect();
            let mut expected = old.clone();
            expected.extend(set.clone());
            expected.retain(|name, _| !removed.iter().any(|field| *field.name == **name));
            prop_assert_eq!(merge(&encoded(&old), &encoded(&set), &numbers), encoded(&expected));
        }

        #[test]
        fn fuzz_arbitrary_bytes_decode_without_panic(bytes in vec(prop_oneof![0..12_u8, any::<u8>()], 0..60)) {
            let fields = fields();
            let all: Vec<(u8, &[u8])> = raw_fields(&bytes).collect();
            prop_assert!(all.windows(2).all(|pair| pair[0].0 < pair[1].0));
            prop_assert!(decode(&fields, &bytes).count() <= all.len());
            let data = Data::from(bytes.clone());
            let merged = merge(&data, &Data::default(), &[]);
            prop_assert_eq!(raw_fields(merged.bytes()).collect::<Vec<_>>(), all);
            for field in &fields {
                let _ = decode_value(field.field_type, &bytes);
            }
            let _ = check_required(&fields, &data);
        }

        #[test]
        fn varints_and_zigzag_round_trip(number in any::<i64>(), raw in any::<u64>()) {
            prop_assert_eq!(unzigzag(zigzag(number)), number);
            let mut bytes = Vec::new();
            varint::put(&mut bytes, raw);
            prop_assert_eq!(varint::split(&bytes), Some((raw, &[][..])));
        }
    }
}
