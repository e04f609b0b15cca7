//! The types that have stored data. Only those constrain a schema change.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{AssocKind, Schema};

/// The numbers of the types that have at least one object or association, retired types included.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TypesInUse {
    /// Object types.
    pub objects: BTreeSet<u16>,
    /// Association types.
    pub associations: BTreeSet<u16>,
}

impl TypesInUse {
    /// The part of `schema` that describes stored data. A type and its inverse stay together.
    pub(super) fn restrict(&self, schema: &Schema) -> Schema {
        let is_used = |kind: &&AssocKind| {
            let both = [Some(kind.atype), schema.inverse(kind.atype)];
            both.into_iter().flatten().any(|atype| self.associations.contains(&atype.0))
        };
        let used = |numbers: &[u16], in_use: &BTreeSet<u16>| {
            numbers.iter().copied().filter(|number| in_use.contains(number)).collect()
        };
        Schema::new(
            schema.objects.iter().filter(|kind| self.objects.contains(&kind.otype.0)).cloned().collect(),
            schema.assocs.iter().filter(is_used).cloned().collect(),
            used(&schema.retired_objects, &self.objects),
            used(&schema.retired_assocs, &self.associations),
        )
    }
}
