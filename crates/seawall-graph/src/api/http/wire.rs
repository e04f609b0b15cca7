//! JSON request and response bodies of the HTTP API. The CLI uses the same types.
//!
//! Ids are serialized as decimal strings, because many clients hold numbers as doubles, which are exact only
//! up to 2^53. Both strings and numbers are accepted.

use std::fmt;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use crate::id::Id;

/// An id from 1 to 2^63-1, as a decimal string. Requests may also send a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, ToSchema)]
#[schema(as = Id, value_type = String, pattern = "^[1-9][0-9]{0,18}$")]
pub struct WireId(pub Id);

impl Serialize for WireId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for WireId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<WireId, D::Error> {
        struct IdVisitor;
        impl Visitor<'_> for IdVisitor {
            type Value = WireId;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an id, such as \"140737488355341\"")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<WireId, E> {
                text.parse().map(WireId).map_err(E::custom)
            }

            fn visit_u64<E: de::Error>(self, number: u64) -> Result<WireId, E> {
                Id::try_from(number).map(WireId).map_err(E::custom)
            }
        }
        deserializer.deserialize_any(IdVisitor)
    }
}

/// Fields by name. Bytes are base64.
pub type Fields = Map<String, Value>;

/// Fields by name, as the schema defines them. Bytes are base64.
#[derive(ToSchema)]
#[schema(as = Fields, value_type = std::collections::HashMap<String, Value>)]
pub struct FieldsSchema(());

/// utoipa takes the name `Object` to mean any JSON object.
type GraphObject = Object;

/// Request to create an object.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewObject {
    /// The object type's name.
    #[serde(rename = "type")]
    pub otype: String,
    /// The object's fields.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    #[schema(value_type = FieldsSchema)]
    pub fields: Fields,
    /// Create the object in the same logical shard as this id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub near: Option<WireId>,
    /// Create the object with exactly this id, as in an import.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<WireId>,
}

/// Response to a create.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Created {
    /// The new object's id.
    pub id: WireId,
    /// 1, unless an earlier attempt created the object and it has changed since.
    pub version: u64,
}

/// An object.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Object {
    /// The object's id.
    pub id: WireId,
    /// The object type's name.
    #[serde(rename = "type")]
    pub otype: String,
    /// The number of changes, including its creation.
    pub version: u64,
    /// The object's fields.
    #[schema(value_type = FieldsSchema)]
    pub fields: Fields,
}

/// Request to update an object.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UpdateObject {
    /// Fields to set.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    #[schema(value_type = FieldsSchema)]
    pub set: Fields,
    /// Names of the fields to remove.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unset: Vec<String>,
    /// Update only if the object has this version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_version: Option<u64>,
}

/// Response to an update.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Updated {
    /// The new version.
    pub version: u64,
}

/// Response to a delete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Deleted {
    /// Whether the object or association existed.
    pub deleted: bool,
}

/// Request to read several objects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GetObjects {
    /// The ids to read.
    #[schema(max_items = 10000)]
    pub ids: Vec<WireId>,
}

/// Response to a read of several objects.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Objects {
    /// In request order; null for an object that does not exist.
    pub objects: Vec<Option<GraphObject>>,
}

/// Request to add or overwrite an association.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PutAssoc {
    /// The sort key in both lists, in seconds since 1970. Defaults to now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<u32>,
    /// The fields, stored in both directions.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    #[schema(value_type = FieldsSchema)]
    pub fields: Fields,
}

/// Response to a put.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PutAssocResult {
    /// `true` if the association is new, `false` if it overwrote one.
    pub added: bool,
}

/// Request to change an association's type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Retype {
    /// The new type's name.
    pub to: String,
}

/// Response to a change of type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Retyped {
    /// Whether the association existed.
    pub changed: bool,
}

/// An element of an association list.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Assoc {
    /// The destination id.
    pub id2: WireId,
    /// The list's sort key.
    pub time: u32,
    /// The fields, if requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = FieldsSchema)]
    pub fields: Option<Fields>,
}

/// Part of an association list.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Assocs {
    /// Newest first.
    pub associations: Vec<Assoc>,
    /// Pass it as `after` to continue a range. Absent at the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// The length of an association list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Count {
    /// The number of associations.
    pub count: u64,
}

/// Request for the lengths of several lists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GetCounts {
    /// The association type's name.
    #[serde(rename = "type")]
    pub atype: String,
    /// The source ids.
    #[schema(max_items = 10000)]
    pub ids: Vec<WireId>,
}

/// Response to a count of several lists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Counts {
    /// In request order.
    pub counts: Vec<u64>,
}

/// A key's version in one tier.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TierVersion {
    /// 0 if the key never existed; null if that cache does not hold it.
    #[schema(required)]
    pub version: Option<u64>,
}

/// Identifies an object or an association list.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum WireKey {
    /// An object.
    Object(WireId),
    /// A list: the source id and the association type's name.
    List((WireId, String)),
}

/// One entry of a shard's change stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Change {
    /// The key that changed.
    #[serde(flatten)]
    pub key: WireKey,
    /// The key's new version.
    pub version: u64,
}

/// A page of a shard's change stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Changes {
    /// The changes, oldest first.
    pub changes: Vec<Change>,
    /// Pass it as `after` to continue.
    pub next: u64,
    /// Identifies the shards and their histories. Pass it as `topology` with `after`.
    #[serde(default)]
    pub topology: String,
}

/// A line of an import or export.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Line {
    /// An object.
    Object(ObjectLine),
    /// One direction of an association. An import recreates the inverse.
    Association(AssocLine),
    /// The export has more data: pass this as `after`. An import skips it.
    Next(String),
    /// The export is complete; without this line it was truncated. An import skips it.
    End(ExportTotals),
}

/// An exported object.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ObjectLine {
    /// The object's id, which an import preserves.
    pub id: WireId,
    /// The object type's name.
    #[serde(rename = "type")]
    pub otype: String,
    /// The object's fields.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    #[schema(value_type = FieldsSchema)]
    pub fields: Fields,
}

/// An exported association.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AssocLine {
    /// The source id.
    pub id1: WireId,
    /// The association type's name.
    #[serde(rename = "type")]
    pub atype: String,
    /// The destination id.
    pub id2: WireId,
    /// The sort key in both lists.
    pub time: u32,
    /// Microseconds within that second, if the server assigned the time. They preserve the list's order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 999999)]
    pub micros: Option<u32>,
    /// The association's fields.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    #[schema(value_type = FieldsSchema)]
    pub fields: Fields,
}

/// The totals on the last line of an export.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct ExportTotals {
    /// Objects in this response.
    pub objects: u64,
    /// Associations in this response.
    pub associations: u64,
}

/// Response to an import.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = Imported)]
pub struct ImportSummary {
    /// Objects created.
    pub objects: u64,
    /// Objects that already existed with the same type and fields.
    pub present: u64,
    /// Associations added.
    pub associations: u64,
    /// Associations that already existed and were overwritten.
    pub overwritten: u64,
    /// Lines rejected.
    pub rejected: u64,
    /// Details of the first rejected lines.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<LineProblem>,
}

/// A rejected import line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LineProblem {
    /// The line number, from 1.
    pub line: u64,
    /// The machine-readable error code.
    pub code: String,
    /// The human-readable message.
    pub message: String,
    /// Whether the line can be retried.
    #[serde(rename = "again")]
    pub retryable: bool,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ids_serialize_as_strings_and_parse_from_either() {
        let created: Created = serde_json::from_value(json!({"id": 5, "version": 1})).unwrap();
        assert_eq!(serde_json::to_value(&created).unwrap(), json!({"id": "5", "version": 1}));
        let max = i64::MAX.to_string();
        assert!(serde_json::from_value::<WireId>(json!(max)).is_ok());
        for invalid in
            [json!("05"), json!(0), json!(-1), json!(1.5), json!(null), json!("9223372036854775808")]
        {
            assert!(serde_json::from_value::<WireId>(invalid.clone()).is_err(), "{invalid}");
        }
    }

    #[test]
    fn lines_are_tagged_by_kind() {
        let line = |text: &str| serde_json::from_str::<Line>(text);
        for text in [
            r#"{"object":{"id":"5","type":"user","fields":{"name":"Ada"}}}"#,
            r#"{"association":{"id1":"5","type":"follows","id2":"6","time":7}}"#,
            r#"{"next":"o-0-5"}"#,
            r#"{"end":{"objects":1,"associations":2}}"#,
        ] {
            assert_eq!(serde_json::to_string(&line(text).unwrap()).unwrap(), text);
        }
        for invalid in ["{}", r#"{"object":{"id":"5"}}"#, r#"{"objekt":{}}"#, r#"{"next":"a","end":{}}"#, "5"]
        {
            assert!(line(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn change_serializes_with_its_key() {
        let id = WireId(Id::try_from(5_u64).unwrap());
        let list = Change { key: WireKey::List((id, "follows".to_owned())), version: 3 };
        assert_eq!(serde_json::to_value(&list).unwrap(), json!({"list": ["5", "follows"], "version": 3}));
        let object = Change { key: WireKey::Object(id), version: 3 };
        assert_eq!(serde_json::to_value(&object).unwrap(), json!({"object": "5", "version": 3}));
        assert_eq!(
            serde_json::from_value::<Change>(json!({"list": ["5", "follows"], "version": 3})).unwrap(),
            list
        );
    }
}
