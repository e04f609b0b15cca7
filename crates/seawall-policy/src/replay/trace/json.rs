//! Parses one line of a JSON Lines trace, keeping only the known keys.

use std::borrow::Cow;
use std::fmt;

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::fields::{FieldKind, Fields, Scalar};

pub(super) fn read<'a>(line: &'a str, key_field: Option<&str>) -> Result<Fields<'a>, String> {
    let mut deserializer = serde_json::Deserializer::from_str(line);
    let fields = Object { key_field }.deserialize(&mut deserializer);
    let fields = fields.and_then(|fields| deserializer.end().map(|()| fields));
    fields.map_err(|e| format!("not one JSON object: {e}"))
}

struct Object<'b> {
    key_field: Option<&'b str>,
}

impl<'de> DeserializeSeed<'de> for Object<'_> {
    type Value = Fields<'de>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Fields<'de>, D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Object<'_> {
    type Value = Fields<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Fields<'de>, M::Error> {
        let mut fields = Fields::default();
        while let Some(Text(name)) = map.next_key()? {
            let field_kind = FieldKind::from_name(&name);
            let is_key = self.key_field == Some(&*name);
            if field_kind.is_none() && !is_key {
                map.next_value::<IgnoredAny>()?;
                continue;
            }
            let MaybeScalar(Some(value)) = map.next_value()? else { continue };
            if is_key {
                fields.put_key(value.clone());
            }
            if let Some((field_kind, rank)) = field_kind {
                fields.put(field_kind, rank, value);
            }
        }
        Ok(fields)
    }
}

/// A string, borrowed from the line unless it has escapes.
#[derive(Deserialize)]
#[serde(transparent)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// `Some` for a number or a non-empty string.
struct MaybeScalar<'a>(Option<Scalar<'a>>);

impl<'de> Deserialize<'de> for MaybeScalar<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<MaybeScalar<'de>, D::Error> {
        deserializer.deserialize_any(ScalarVisitor)
    }
}

struct ScalarVisitor;

impl<'de> Visitor<'de> for ScalarVisitor {
    type Value = MaybeScalar<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<MaybeScalar<'de>, E> {
        Ok(MaybeScalar((!text.is_empty()).then_some(Scalar::Text(Cow::Borrowed(text)))))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<MaybeScalar<'de>, E> {
        Ok(MaybeScalar((!text.is_empty()).then(|| Scalar::Text(Cow::Owned(text.to_owned())))))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<MaybeScalar<'de>, E> {
        Ok(MaybeScalar(Some(Scalar::Number(number))))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<MaybeScalar<'de>, E> {
        self.visit_f64(number as f64)
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<MaybeScalar<'de>, E> {
        self.visit_f64(number as f64)
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<MaybeScalar<'de>, E> {
        Ok(MaybeScalar(None))
    }

    fn visit_unit<E: Error>(self) -> Result<MaybeScalar<'de>, E> {
        Ok(MaybeScalar(None))
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<MaybeScalar<'de>, M::Error> {
        while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
        Ok(MaybeScalar(None))
    }

    fn visit_seq<S: SeqAccess<'de>>(self, mut seq: S) -> Result<MaybeScalar<'de>, S::Error> {
        while seq.next_element::<IgnoredAny>()?.is_some() {}
        Ok(MaybeScalar(None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Outcome;

    #[test]
    fn unknown_keys_are_skipped_at_any_depth() {
        let line = r#"{"x":{"time":[1,{"a":null}]},"time":7.25,"status":"200","latency_ms":3,"tries":2,
            "outcome":null,"method":"\u0047ET","pod":"a-1"}"#;
        let call = read(line, Some("pod")).unwrap().read().unwrap();
        assert_eq!((call.timestamp.us, call.outcome), (7_250_000, Some(Outcome::Success)));
        assert_eq!((call.tries, call.idempotent, call.key.as_deref()), (2, true, Some("a-1")));
    }

    #[test]
    fn non_scalar_values_count_as_missing() {
        for value in ["null", "true", "[1]", "{\"a\":1}", "\"\""] {
            let line = format!(r#"{{"time":{value},"status":200,"latency_ms":3}}"#);
            assert!(read(&line, None).unwrap().read().unwrap_err().starts_with("time: missing"), "{line}");
        }
    }

    #[test]
    fn lines_that_are_not_one_object_are_rejected() {
        for line in ["{", "{}x", "{\"time\":}", "{\"time\":1,}", "{1:2}", "{\"time\":1}{\"time\":2}"] {
            assert!(read(line, None).unwrap_err().starts_with("not one JSON object"), "{line}");
        }
    }
}
