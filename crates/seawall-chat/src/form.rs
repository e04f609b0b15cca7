//! Request body validation: extracts fields one by one and reports all field errors together.
//!
//! Lenient where clients differ: unknown fields are ignored, null means absent (except where it clears a
//! field), and numbers may be whole floats or strings of digits. A field that Discord documents and this
//! server does not implement is listed in [`Form::unsupported`] or [`Form::fixed`], which accept only values
//! that have no effect.

use std::ops::RangeInclusive;

use seawall_policy::Wall;
use serde_json::{Map, Value};

use crate::error::ApiError;
use crate::id::{Id, parse_id};
use crate::model::parse_timestamp;
use crate::patch::Patch;
use crate::permissions::Permissions;

/// Maximum characters of a client's value that an error message echoes.
const ECHO_CHARS_MAX: usize = 64;
/// The error code of a documented field or parameter that is not implemented.
pub(crate) const UNSUPPORTED: &str = "FIELD_NOT_SUPPORTED";

/// Which characters a string field may contain, and how it is normalized.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TextKind {
    /// One line of display text: no control characters.
    Line,
    /// Several lines. Only NUL is rejected, because one of the databases cannot store it.
    Lines,
    /// [`TextKind::Line`], without leading and trailing whitespace.
    TrimmedLine,
    /// [`TextKind::Lines`], without leading and trailing whitespace.
    TrimmedLines,
    /// A user's name: [`TextKind::TrimmedLine`], with each run of whitespace reduced to one space.
    Name,
}

/// A JSON object under validation. Reading a field removes it.
#[derive(Debug, Default)]
pub(crate) struct Form {
    fields: Map<String, Value>,
    path: String,
    errors: Vec<(String, String, String)>,
    /// The attachments that came with the request, each with the number of its part. Parsing a message takes them.
    pub(crate) files: Vec<(Id, Value)>,
}

impl Form {
    /// Wraps a whole request body.
    pub(crate) fn new(body: Value) -> Result<Form, ApiError> {
        match body {
            Value::Object(fields) => Ok(Form { fields, ..Form::default() }),
            _ => {
                Err(ApiError::field("", "MODEL_TYPE_CONVERT", "Only dictionaries may be used in a ModelType"))
            }
        }
    }

    /// Wraps a nested object at `path`.
    pub(crate) fn nested(&mut self, path: &str, value: Value) -> Option<Form> {
        let path = self.field_path(path);
        if let Value::Object(fields) = value {
            return Some(Form { fields, path, ..Form::default() });
        }
        self.push(path, "DICT_TYPE_CONVERT", "Only dictionaries may be used in a DictType");
        None
    }

    pub(crate) fn merge_errors(&mut self, inner: Form) {
        self.errors.extend(inner.errors);
        self.files.extend(inner.files);
    }

    /// Parses the object in a field.
    pub(crate) fn object(
        &mut self,
        key: &str,
        parse: &mut dyn FnMut(&mut Form) -> Option<Value>,
    ) -> Option<Value> {
        let value = self.value(key)?;
        let mut inner = self.nested(key, value)?;
        let parsed = parse(&mut inner);
        self.merge_errors(inner);
        parsed
    }

    /// Parses each object of a list and returns the valid ones. A list that may not be empty is required.
    pub(crate) fn objects(
        &mut self,
        key: &str,
        length: RangeInclusive<usize>,
        parse: &mut dyn FnMut(&mut Form) -> Option<Value>,
    ) -> Option<Vec<Value>> {
        let (min, max) = length.into_inner();
        if min > 0 {
            self.require_key(key);
        }
        let list = self.list(key, max)?;
        if list.len() < min {
            self.add_error(
                key,
                "BASE_TYPE_BAD_LENGTH",
                format!("Must be between {min} and {max} in length."),
            );
        }
        let mut parsed = Vec::with_capacity(list.len());
        for (i, value) in list.into_iter().enumerate() {
            let path = self.field_path(&format!("{key}.{i}"));
            let Value::Object(fields) = value else {
                self.push(path, "MODEL_TYPE_CONVERT", "Only dictionaries may be used in a ModelType");
                continue;
            };
            let mut inner = Form { fields, path, ..Form::default() };
            parsed.extend(parse(&mut inner));
            self.merge_errors(inner);
        }
        Some(parsed)
    }

    /// Rejects unimplemented fields, unless they are null, false, zero or empty.
    pub(crate) fn unsupported(&mut self, keys: &[&str]) {
        for key in keys {
            if self.value(key).is_some_and(|value| !is_blank(&value)) {
                self.add_error(key, UNSUPPORTED, "This server does not support this field.");
            }
        }
    }

    /// Rejects every value but null and `only` for a setting that cannot be changed.
    pub(crate) fn fixed(&mut self, key: &str, only: &Value) {
        if self.value(key).is_some_and(|value| echo(&value) != echo(only)) {
            self.add_error(key, UNSUPPORTED, format!("This server supports only the value {only}."));
        }
    }

    /// Whether every remaining field is null, false, zero or empty.
    pub(crate) fn is_blank(&self) -> bool {
        self.fields.values().all(is_blank)
    }

    /// Returns all recorded field errors, if any.
    pub(crate) fn finish(mut self) -> Result<(), ApiError> {
        if !self.files.is_empty() {
            self.add_error("attachments", "FILES_NOT_SUPPORTED", "Only a message can have files.");
        }
        if self.errors.is_empty() { Ok(()) } else { Err(ApiError::Form(self.errors)) }
    }

    pub(crate) fn add_error(&mut self, key: &str, code: &str, message: impl Into<String>) {
        let path = self.field_path(key);
        self.push(path, code, message);
    }

    /// Records an error if a required field is absent.
    pub(crate) fn require<T>(&mut self, key: &str, value: Option<&T>) {
        let has_error = self.errors.iter().any(|(path, ..)| *path == self.field_path(key));
        if value.is_none() && !has_error {
            self.add_error(key, "BASE_TYPE_REQUIRED", "This field is required");
        }
    }

    /// [`Form::require`], passing the value on.
    pub(crate) fn required<T>(&mut self, key: &str, value: Option<T>) -> Option<T> {
        self.require(key, value.as_ref());
        value
    }

    /// [`Form::require`] for a field that has not been taken yet.
    pub(crate) fn require_key(&mut self, key: &str) {
        if self.fields.get(key).is_none_or(Value::is_null) {
            self.require(key, None::<&Value>);
        }
    }

    /// Takes a field's raw value; null counts as absent.
    pub(crate) fn value(&mut self, key: &str) -> Option<Value> {
        self.fields.remove(key).filter(|v| !v.is_null())
    }

    /// A field that stays to be taken.
    pub(crate) fn peek(&self, key: &str) -> Option<&Value> {
        self.fields.get(key)
    }

    pub(crate) fn peek_mut(&mut self, key: &str) -> Option<&mut Value> {
        self.fields.get_mut(key)
    }

    fn is_null(&self, key: &str) -> bool {
        self.fields.get(key).is_some_and(Value::is_null)
    }

    /// Takes a nullable field; null clears it.
    pub(crate) fn patch<T>(&mut self, key: &str, parse: impl FnOnce(&mut Form) -> Option<T>) -> Patch<T> {
        if self.is_null(key) {
            return Patch::Clear;
        }
        parse(self).map_or(Patch::Keep, Patch::Set)
    }

    /// Takes a string whose length in characters is within `length`.
    pub(crate) fn text(
        &mut self,
        key: &str,
        length: RangeInclusive<usize>,
        kind: TextKind,
    ) -> Option<String> {
        match self.value(key)? {
            Value::String(text) => self.check_text(key, text, length, kind),
            other => {
                let message = format!("Could not interpret \"{}\" as string.", echo(&other));
                self.add_error(key, "STRING_TYPE_CONVERT", message);
                None
            }
        }
    }

    fn check_text(
        &mut self,
        key: &str,
        text: String,
        length: RangeInclusive<usize>,
        kind: TextKind,
    ) -> Option<String> {
        let is_one_line = !matches!(kind, TextKind::Lines | TextKind::TrimmedLines);
        let text = match kind {
            TextKind::Line | TextKind::Lines => text,
            TextKind::TrimmedLine | TextKind::TrimmedLines | TextKind::Name => text.trim().to_owned(),
        };
        let has_control = text.chars().any(|c| c == '\0' || (is_one_line && c.is_control()));
        let text =
            if kind == TextKind::Name { text.split_whitespace().collect::<Vec<_>>().join(" ") } else { text };
        let count = text.chars().count();
        let (min, max) = length.into_inner();
        if has_control {
            self.add_error(key, "STRING_TYPE_CONTROL", "Control characters may not be used here");
        } else if min > 1 && !(min..=max).contains(&count) {
            self.add_error(
                key,
                "BASE_TYPE_BAD_LENGTH",
                format!("Must be between {min} and {max} in length."),
            );
        } else if count < min {
            self.add_error(key, "BASE_TYPE_REQUIRED", "This field is required");
        } else if count > max {
            self.add_error(key, "BASE_TYPE_MAX_LENGTH", format!("Must be {max} or fewer in length."));
        } else {
            return Some(text);
        }
        None
    }

    /// Takes an integer within `range`.
    pub(crate) fn int(&mut self, key: &str, range: RangeInclusive<i64>) -> Option<i64> {
        let value = self.value(key)?;
        let Some(number) = parse_int(&value) else {
            self.add_error(key, "NUMBER_TYPE_COERCE", format!("Value \"{}\" is not int.", echo(&value)));
            return None;
        };
        match check_range(number, &range) {
            Ok(()) => Some(number),
            Err((code, message)) => {
                self.add_error(key, code, message);
                None
            }
        }
    }

    /// [`Form::int`] for a `u32` from 0 to `max`.
    pub(crate) fn count(&mut self, key: &str, max: u32) -> Option<u32> {
        self.int(key, 0..=i64::from(max)).and_then(|n| u32::try_from(n).ok())
    }

    /// Takes an integer that is one of `choices`.
    pub(crate) fn choice(&mut self, key: &str, choices: &[i64]) -> Option<i64> {
        let number = self.int(key, i64::MIN..=i64::MAX)?;
        if choices.contains(&number) {
            return Some(number);
        }
        let choices: Vec<_> = choices.iter().map(i64::to_string).collect();
        self.add_error(key, "BASE_TYPE_CHOICES", format!("Value must be one of {{{}}}.", choices.join(", ")));
        None
    }

    /// An ISO 8601 timestamp.
    pub(crate) fn timestamp(&mut self, key: &str) -> Option<Wall> {
        let value = self.value(key)?;
        let time = value.as_str().and_then(parse_timestamp);
        if time.is_none() {
            self.add_error(key, "DATE_TIME_TYPE_PARSE", invalid_timestamp_message(&echo(&value)));
        }
        time
    }

    pub(crate) fn bool(&mut self, key: &str) -> Option<bool> {
        match self.value(key)? {
            Value::Bool(b) => Some(b),
            _ => {
                self.add_error(key, "BOOLEAN_TYPE_CONVERT", "Must be either true or false.");
                None
            }
        }
    }

    pub(crate) fn id(&mut self, key: &str) -> Option<Id> {
        let value = self.value(key)?;
        let id = parse_id(&value);
        if id.is_none() {
            self.add_error(key, "NUMBER_TYPE_COERCE", invalid_id_message(&echo(&value)));
        }
        id
    }

    /// Takes a list of at most `max` ids.
    pub(crate) fn ids(&mut self, key: &str, max: usize) -> Option<Vec<Id>> {
        let list = self.list(key, max)?;
        let mut ids = Vec::with_capacity(list.len());
        for (i, value) in list.iter().enumerate() {
            match parse_id(value) {
                Some(id) => ids.push(id),
                None => {
                    self.add_error(
                        &format!("{key}.{i}"),
                        "NUMBER_TYPE_COERCE",
                        invalid_id_message(&echo(value)),
                    );
                }
            }
        }
        (ids.len() == list.len()).then_some(ids)
    }

    /// Takes a list of at most `max` values.
    pub(crate) fn list(&mut self, key: &str, max: usize) -> Option<Vec<Value>> {
        match self.value(key)? {
            Value::Array(list) if list.len() <= max => Some(list),
            Value::Array(_) => {
                self.add_error(key, "BASE_TYPE_MAX_LENGTH", format!("Must be {max} or fewer in length."));
                None
            }
            _ => {
                self.add_error(key, "LIST_TYPE_CONVERT", "Only iterables may be used in a ListType");
                None
            }
        }
    }

    pub(crate) fn permissions(&mut self, key: &str) -> Option<Permissions> {
        let value = self.value(key)?;
        let bits = parse_id(&value).map(|id| Permissions(id.0));
        if bits.is_none() {
            let message = format!("Value \"{}\" is not a valid permission set.", echo(&value));
            self.add_error(key, "PERMISSIONS_TYPE_CONVERT", message);
        }
        bits
    }

    fn field_path(&self, key: &str) -> String {
        match (self.path.is_empty(), key.is_empty()) {
            (true, _) => key.to_owned(),
            (false, true) => self.path.clone(),
            (false, false) => format!("{}.{key}", self.path),
        }
    }

    fn push(&mut self, path: String, code: &str, message: impl Into<String>) {
        self.errors.push((path, code.to_owned(), message.into()));
    }
}

fn is_blank(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}

pub(crate) fn invalid_timestamp_message(value: &str) -> String {
    format!("Could not parse \"{value}\". Should be ISO8601.")
}

pub(crate) fn invalid_id_message(value: &str) -> String {
    format!("Value \"{value}\" is not snowflake.")
}

/// Parses an integer in any form that clients send: `5`, `5.0`, `"5"`.
pub(crate) fn parse_int(value: &Value) -> Option<i64> {
    match value {
        Value::Number(number) => number.as_i64().or_else(|| {
            // Above 2^53 a float no longer identifies one integer.
            let float = number.as_f64().filter(|f| f.fract() == 0.0 && f.abs() <= 9_007_199_254_740_992.0)?;
            Some(float as i64)
        }),
        Value::String(text) => text.parse().ok(),
        _ => None,
    }
}

/// Returns the error code and message if `number` is out of range.
pub(crate) fn check_range(number: i64, range: &RangeInclusive<i64>) -> Result<(), (&'static str, String)> {
    let (min, max) = (range.start(), range.end());
    if number < *min {
        Err(("NUMBER_TYPE_MIN", format!("int value should be greater than or equal to {min}.")))
    } else if number > *max {
        Err(("NUMBER_TYPE_MAX", format!("int value should be less than or equal to {max}.")))
    } else {
        Ok(())
    }
}

/// A client's value, truncated for an error message.
pub(crate) fn echo(value: &Value) -> String {
    let text = match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    truncate(&text)
}

pub(crate) fn truncate(text: &str) -> String {
    text.chars().take(ECHO_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn error_codes(form: Form) -> Vec<(String, String)> {
        match form.finish() {
            Err(ApiError::Form(errors)) => errors.into_iter().map(|(path, code, _)| (path, code)).collect(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn all_field_errors_are_reported_together() {
        let mut form = Form::new(json!({
            "name": "x", "topic": 5, "line": "a\u{7}b", "limit": 101, "low": 0, "huge": 1e30, "flag": "yes",
            "owner": "12a", "ids": ["1", "b"], "many": [1, 2, 3], "bits": "-1", "long": "abc",
        }))
        .unwrap();
        assert_eq!(form.text("name", 2..=100, TextKind::Line), None);
        assert_eq!(form.text("topic", 0..=10, TextKind::Lines), None);
        assert_eq!(form.text("line", 1..=10, TextKind::Line), None);
        assert_eq!(form.int("limit", 1..=100), None);
        assert_eq!(form.int("low", 1..=100), None);
        assert_eq!(form.int("huge", 1..=100), None);
        assert_eq!(form.bool("flag"), None);
        assert_eq!(form.id("owner"), None);
        assert_eq!(form.ids("ids", 5), None);
        assert_eq!(form.list("many", 2), None);
        assert_eq!(form.permissions("bits"), None);
        assert_eq!(form.text("long", 0..=2, TextKind::Lines), None);
        let absent = form.text("absent", 1..=2, TextKind::Line);
        form.require("absent", absent.as_ref());
        let twice: Option<&String> = None;
        form.require("name", twice);
        let codes = error_codes(form);
        let expected = [
            ("name", "BASE_TYPE_BAD_LENGTH"),
            ("topic", "STRING_TYPE_CONVERT"),
            ("line", "STRING_TYPE_CONTROL"),
            ("limit", "NUMBER_TYPE_MAX"),
            ("low", "NUMBER_TYPE_MIN"),
            ("huge", "NUMBER_TYPE_COERCE"),
            ("flag", "BOOLEAN_TYPE_CONVERT"),
            ("owner", "NUMBER_TYPE_COERCE"),
            ("ids.1", "NUMBER_TYPE_COERCE"),
            ("many", "BASE_TYPE_MAX_LENGTH"),
            ("bits", "PERMISSIONS_TYPE_CONVERT"),
            ("long", "BASE_TYPE_MAX_LENGTH"),
            ("absent", "BASE_TYPE_REQUIRED"),
        ];
        assert_eq!(codes, expected.map(|(path, code)| (path.to_owned(), code.to_owned())));
    }

    #[test]
    fn null_is_absent_or_clears_a_field() {
        let mut form = Form::new(json!({ "a": null, "b": null, "c": "x" })).unwrap();
        assert_eq!(form.int("a", 0..=1), None);
        assert_eq!(form.patch("b", |f| f.text("b", 1..=9, TextKind::Line)), Patch::Clear);
        assert_eq!(form.patch("c", |f| f.text("c", 1..=9, TextKind::Line)), Patch::Set("x".to_owned()));
        assert_eq!(form.patch("d", |f| f.text("d", 1..=9, TextKind::Line)), Patch::Keep);
        assert_eq!(form.finish(), Ok(()));
    }

    #[test]
    fn integers_parse_from_floats_and_strings() {
        for (value, number) in [
            (json!(5), Some(5)),
            (json!(5.0), Some(5)),
            (json!("5"), Some(5)),
            (json!(-5), Some(-5)),
            (json!(5.5), None),
            (json!(1e300), None),
            (json!("5.0"), None),
            (json!(true), None),
            (json!([5]), None),
        ] {
            assert_eq!(parse_int(&value), number, "{value}");
        }
    }

    #[test]
    fn nested_errors_include_their_path() {
        let mut form = Form::new(json!({})).unwrap();
        let mut inner = form.nested("embeds.0", json!({ "title": 5, "left": 1 })).unwrap();
        inner.text("title", 0..=9, TextKind::Lines);
        form.merge_errors(inner);
        assert!(form.nested("embeds.1", json!([])).is_none());
        let paths = error_codes(form);
        assert_eq!(paths[0].0, "embeds.0.title");
        assert_eq!(paths[1], ("embeds.1".to_owned(), "DICT_TYPE_CONVERT".to_owned()));
        assert!(Form::new(json!([])).is_err());
    }
}
