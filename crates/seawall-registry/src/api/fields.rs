//! Decodes JSON bodies as leniently as Consul: field names in any case, with or without underscores.
//!
//! One stock client sends `{"Name":…,"TaggedAddresses":…}`, another `{"name":…,"tagged_addresses":…}`. Names
//! are compared in lower case without underscores; the *keys* of maps (`Meta`) are user data and stay
//! unchanged. `null` means absent. Each getter removes its field, and [`Fields::finish`] rejects unknown
//! non-empty ones. Every error is a 400; one about a field names it.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};

use super::error::ApiError;
use super::storable;

/// One JSON object.
#[derive(Debug, Default)]
pub struct Fields(BTreeMap<String, (String, Value)>);

pub type Result<T> = std::result::Result<T, ApiError>;

fn decode_error(reason: impl std::fmt::Display) -> ApiError {
    ApiError::bad_request(format!("Request decode failed: {reason}"))
}

/// As in Go, a byte that is not UTF-8 becomes U+FFFD: a check's output may be in any encoding.
fn decode(body: &[u8]) -> Result<Value> {
    let value = serde_json::from_str(&String::from_utf8_lossy(body)).map_err(decode_error)?;
    storable::check(&value)?;
    Ok(value)
}

impl Fields {
    /// Reads a body that must be one JSON object.
    pub fn parse(body: &[u8]) -> Result<Fields> {
        if body.is_empty() {
            return Err(decode_error("EOF"));
        }
        Fields::from_value(decode(body)?)
    }

    /// Reads a body that must be a list of JSON objects.
    pub fn parse_list(body: &[u8]) -> Result<Vec<Fields>> {
        match decode(body)? {
            Value::Array(list) => list.into_iter().map(Fields::from_value).collect(),
            other => Err(decode_error(format!("expected a list, got {}", describe(&other)))),
        }
    }

    fn from_value(value: Value) -> Result<Fields> {
        match value {
            Value::Object(map) => Ok(Fields::from_map(map)),
            other => Err(decode_error(format!("expected an object, got {}", describe(&other)))),
        }
    }

    fn from_map(map: Map<String, Value>) -> Fields {
        let present = map.into_iter().filter(|(_, value)| !value.is_null());
        Fields(present.map(|(name, value)| (name.replace('_', "").to_lowercase(), (name, value))).collect())
    }

    fn take<T>(
        &mut self,
        name: &str,
        expected: &str,
        convert: impl FnOnce(Value) -> std::result::Result<T, Value>,
    ) -> Result<Option<T>> {
        let Some((original_name, value)) = self.0.remove(name) else { return Ok(None) };
        let type_error = |value: Value| {
            decode_error(format!("field {original_name:?}: expected {expected}, got {}", describe(&value)))
        };
        convert(value).map(Some).map_err(type_error)
    }

    /// Whether all remaining fields have zero values.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.values().all(|(_, value)| is_zero(value))
    }

    /// Rejects any unread field, unless it is empty (Go clients send every field), listed in `ignored`,
    /// request metadata (token, indexes), or the default namespace or partition.
    pub fn finish(&self, ignored: &[&str]) -> Result<()> {
        let is_accepted = |name: &str, value: &Value| match name {
            "token" | "writerequest" | "createindex" | "modifyindex" => true,
            "namespace" | "partition" if value == "default" => true,
            _ => is_zero(value) || ignored.contains(&name),
        };
        match self.0.iter().find(|(name, (_, value))| !is_accepted(name, value)) {
            Some((_, (original_name, _))) => {
                Err(decode_error(format!("json: unknown field {original_name:?}")))
            }
            None => Ok(()),
        }
    }

    /// Whether a field is present and not `""`, `[]` or `false`. `0` and `{}` count as present.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        let is_set = |(_, value): &(String, Value)| match value {
            Value::String(s) => !s.is_empty(),
            Value::Array(a) => !a.is_empty(),
            Value::Bool(b) => *b,
            _ => true,
        };
        self.0.get(name).is_some_and(is_set)
    }

    /// A string; empty if absent.
    pub fn string(&mut self, name: &str) -> Result<String> {
        let text = self.take(name, "a string", |value| match value {
            Value::String(s) => Ok(s),
            other => Err(other),
        });
        text.map(Option::unwrap_or_default)
    }

    /// The first non-empty string of two alternative fields.
    pub fn either_string(&mut self, first: &str, second: &str) -> Result<String> {
        let (a, b) = (self.string(first)?, self.string(second)?);
        Ok(if a.is_empty() { b } else { a })
    }

    /// A boolean; false if absent.
    pub fn flag(&mut self, name: &str) -> Result<bool> {
        let flag = self.take(name, "true or false", |value| value.as_bool().ok_or(value));
        flag.map(Option::unwrap_or_default)
    }

    /// An integer from 0 to `max`, if present.
    pub fn number(&mut self, name: &str, max: u64) -> Result<Option<u64>> {
        let expected = format!("an integer from 0 to {max}");
        self.take(name, &expected, |value| value.as_u64().filter(|n| *n <= max).ok_or(value))
    }

    /// A list of strings; empty if absent.
    pub fn strings(&mut self, name: &str) -> Result<Vec<String>> {
        self.optional_strings(name).map(Option::unwrap_or_default)
    }

    /// A list of strings, distinguishing absent from empty.
    pub fn optional_strings(&mut self, name: &str) -> Result<Option<Vec<String>>> {
        self.take(name, "a list of strings", |value| match value {
            Value::Array(list) => list.into_iter().map(element).collect(),
            other => Err(other),
        })
    }

    /// Base64-encoded bytes, which may have line breaks; empty if absent.
    pub fn bytes(&mut self, name: &str) -> Result<Vec<u8>> {
        let bytes = self.take(name, "bytes in base64", |value| {
            value.as_str().and_then(|text| STANDARD.decode(text.replace(['\r', '\n'], "")).ok()).ok_or(value)
        });
        bytes.map(Option::unwrap_or_default)
    }

    /// A map of strings; empty if absent.
    pub fn string_map(&mut self, name: &str) -> Result<BTreeMap<String, String>> {
        let map = self.take(name, "an object of strings", |value| match value {
            Value::Object(map) => map.into_iter().map(|(key, value)| Ok((key, element(value)?))).collect(),
            other => Err(other),
        });
        map.map(Option::unwrap_or_default)
    }

    pub fn object(&mut self, name: &str) -> Result<Option<Fields>> {
        self.take(name, "an object", |value| match value {
            Value::Object(map) => Ok(Fields::from_map(map)),
            other => Err(other),
        })
    }

    /// A map of objects; empty if absent.
    pub fn object_map(&mut self, name: &str) -> Result<Vec<(String, Fields)>> {
        let all = self.take(name, "an object of objects", |value| match value {
            Value::Object(map) if map.values().all(Value::is_object) => Ok(map),
            other => Err(other),
        })?;
        all.into_iter().flatten().map(|(key, value)| Ok((key, Fields::from_value(value)?))).collect()
    }

    /// A list of objects; empty if absent.
    pub fn objects(&mut self, name: &str) -> Result<Vec<Fields>> {
        let all = self.take(name, "a list of objects", |value| match value {
            Value::Array(list) if list.iter().all(Value::is_object) => Ok(list),
            other => Err(other),
        })?;
        all.into_iter().flatten().map(Fields::from_value).collect()
    }

    /// A duration in Go's syntax, or as integer nanoseconds.
    pub fn duration(&mut self, name: &str) -> Result<Option<Duration>> {
        let expected = "a duration like \"10s\"";
        self.take(name, expected, |value| match &value {
            Value::String(s) if s.is_empty() => Ok(Duration::ZERO),
            Value::String(s) => seawall_policy::duration::parse(s).map_err(|_| value),
            Value::Number(n) => n.as_u64().map(Duration::from_nanos).ok_or(value),
            _ => Err(value),
        })
    }

    /// An unparsed JSON object, if present.
    pub fn raw_object(&mut self, name: &str) -> Result<Option<Value>> {
        self.take(name, "an object", |value| if value.is_object() { Ok(value) } else { Err(value) })
    }
}

/// A string in a list or a map. As in Go, `null` is the empty string.
fn element(value: Value) -> std::result::Result<String, Value> {
    match value {
        Value::String(text) => Ok(text),
        Value::Null => Ok(String::new()),
        other => Err(other),
    }
}

/// Whether this is Go's zero value, which it writes for an unset field.
fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_u64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Object(object) => object.values().all(is_zero),
    }
}

/// Describes a value for an error message, short enough for one line.
fn describe(value: &Value) -> String {
    const PREVIEW_CHARS: usize = 40;
    match value {
        Value::Null => "null".into(),
        Value::Bool(_) | Value::Number(_) => value.to_string(),
        Value::String(s) => format!("the string {:?}", s.chars().take(PREVIEW_CHARS).collect::<String>()),
        Value::Array(_) => "a list".into(),
        Value::Object(_) => "an object".into(),
    }
}
