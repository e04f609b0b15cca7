//! Unique fields. Each value has one index entry, which names the object that holds it.
//!
//! An entry is stored on the shard of the value's digest, so a look-up reads one row however large the graph is. A write
//! that changes a unique value is a transaction over the object and its entries. The digest is cryptographic, because
//! an application's users choose the values, and a collision would deny one to someone else.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::call::{Data, GraphError, ObjectType};
use crate::id::Id;
use crate::schema::{Field, ObjectKind, Schema, raw_fields};

/// Identifies the index of a unique field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct IndexId {
    pub(crate) otype: ObjectType,
    pub(crate) field: u8,
}

/// Identifies one value of a unique field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct UniqueKey {
    pub(crate) index: IndexId,
    pub(crate) digest: [u8; 16],
}

impl IndexId {
    pub(crate) fn all(schema: &Schema) -> BTreeSet<IndexId> {
        let mut all = BTreeSet::new();
        for kind in schema.objects() {
            let unique = kind.fields.iter().filter(|field| field.unique);
            all.extend(unique.map(|field| IndexId { otype: kind.otype, field: field.number }));
        }
        all
    }

    /// `None` if the field is no longer unique.
    pub(crate) fn resolve(self, schema: &Schema) -> Option<(&ObjectKind, &Field)> {
        let kind = schema.object_kind(self.otype)?;
        Some((kind, kind.fields.iter().find(|field| field.unique && field.number == self.field)?))
    }

    /// Such as `user.email`.
    pub(crate) fn name(self, schema: &Schema) -> String {
        match self.resolve(schema) {
            Some((kind, field)) => format!("{}.{}", kind.name, field.name),
            None => format!("{}.{}", self.otype.0, self.field),
        }
    }

    /// The key of this field's value in `data`, if it has one. Keys are stored, so this must never change.
    pub(crate) fn key_in(self, data: &Data) -> Option<UniqueKey> {
        let (_, value) = raw_fields(data.bytes()).find(|(number, _)| *number == self.field)?;
        let mut digest = [0; 16];
        digest.copy_from_slice(&Sha256::digest(value)[..16]);
        Some(UniqueKey { index: self, digest })
    }
}

impl UniqueKey {
    /// The key to look up for `data`, which has one field.
    pub(crate) fn for_lookup(kind: &ObjectKind, data: &Data) -> Result<UniqueKey, GraphError> {
        keys(kind, data).pop().ok_or_else(|| {
            let name = &kind.name;
            GraphError::Invalid(format!(
                "this field of `{name}` cannot be looked up; it needs `unique = true` in the schema"
            ))
        })
    }

    /// The shard-key hash of its entry.
    pub(crate) fn hk(self) -> i64 {
        seawall_store::hk(&self.digest)
    }
}

fn keys(kind: &ObjectKind, data: &Data) -> Vec<UniqueKey> {
    let unique = kind.fields.iter().filter(|field| field.unique);
    unique.filter_map(|field| IndexId { otype: kind.otype, field: field.number }.key_in(data)).collect()
}

/// The keys that an object releases and those that it claims, when its fields change from `old` to `new`.
pub(crate) fn diff(
    kind: &ObjectKind,
    old: Option<&Data>,
    new: Option<&Data>,
) -> (Vec<UniqueKey>, Vec<UniqueKey>) {
    let before = old.map(|data| keys(kind, data)).unwrap_or_default();
    let after = new.map(|data| keys(kind, data)).unwrap_or_default();

    let released = before.iter().copied().filter(|key| !after.contains(key)).collect();
    let claimed = after.into_iter().filter(|key| !before.contains(key)).collect();
    (released, claimed)
}

pub(crate) fn taken(schema: &Schema, key: UniqueKey, holder: Id) -> GraphError {
    GraphError::Taken { field: key.index.name(schema), holder }
}
