//! References: `$N` stands for the id of the object that the N-th command of a transaction creates.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::call::{Data, GraphError};
use crate::id::Id;
use crate::schema::{Field, FieldType, encode_json, encode_text};

/// Field values by name, as a client sent them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Values {
    Text(Vec<(Vec<u8>, Vec<u8>)>),
    Json(Map<String, Value>),
}

/// The new objects' ids, by the position of their command, from 1.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct References(BTreeMap<usize, Id>);

impl Values {
    pub(crate) fn from_pairs(pairs: &[(&[u8], &[u8])]) -> Values {
        Values::Text(pairs.iter().map(|(name, value)| (name.to_vec(), value.to_vec())).collect())
    }
}

impl References {
    pub(crate) fn insert(&mut self, position: usize, id: Id) {
        self.0.insert(position, id);
    }

    pub(crate) fn resolve(&self, text: &[u8]) -> Result<Id, GraphError> {
        let message = "expected an id, or $N for the object that the earlier command N creates";
        self.find(text).map(|(_, id)| id).ok_or_else(|| GraphError::Invalid(message.to_owned()))
    }

    fn find(&self, text: &[u8]) -> Option<(usize, Id)> {
        let position: usize = std::str::from_utf8(text.strip_prefix(b"$")?).ok()?.parse().ok()?;
        Some((position, *self.0.get(&position)?))
    }

    /// Those that occur in `values`.
    pub(crate) fn used_by(&self, values: &Values) -> References {
        References(match values {
            Values::Text(pairs) => pairs.iter().filter_map(|(_, value)| self.find(value)).collect(),
            Values::Json(map) => {
                map.values().filter_map(|value| self.find(value.as_str()?.as_bytes())).collect()
            }
        })
    }

    /// Encodes `values`. Only a field that can hold an id takes a reference, so text such as "$5" stays text.
    pub(crate) fn encode(&self, fields: &[Field], values: Values) -> Result<Data, GraphError> {
        let encoded = match values {
            Values::Text(mut pairs) => {
                for (name, value) in &mut pairs {
                    if value.starts_with(b"$") && takes_ids(fields, name) {
                        *value = self.resolve(value)?.to_string().into_bytes();
                    }
                }
                let borrowed: Vec<_> = pairs.iter().map(|(name, value)| (&name[..], &value[..])).collect();
                encode_text(fields, &borrowed)
            }
            Values::Json(mut map) => {
                for (name, value) in &mut map {
                    if let Value::String(text) = value
                        && text.starts_with('$')
                        && takes_ids(fields, name.as_bytes())
                    {
                        *text = self.resolve(text.as_bytes())?.to_string();
                    }
                }
                encode_json(fields, &map)
            }
        };
        encoded.map_err(GraphError::Invalid)
    }
}

fn takes_ids(fields: &[Field], name: &[u8]) -> bool {
    let field = fields.iter().find(|field| field.name.as_bytes() == name);
    field.is_some_and(|field| matches!(field.field_type, FieldType::Int | FieldType::Id))
}
