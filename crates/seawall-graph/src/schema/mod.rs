//! The graph's schema: its object types, association types and their fields.
//!
//! ```toml
//! [object.user]
//! number = 1                                     # permanent: rows store 1, never "user"
//! fields.name = { number = 1, type = "text", required = true, max = 100 }
//! fields.karma = { number = 3, type = "real" }
//! retired = [2]                                  # field 2 was removed; its stored values are hidden
//!
//! [association.follows]
//! number = 1
//! inverse = "followed_by"                        # or "same" for a symmetric type; default "none"
//! range_max = 6000                               # maximum associations per range query
//! fields.note = { number = 1, type = "text", max = 200 }
//!
//! [association.followed_by]
//! number = 2
//! inverse = "follows"
//! fields.note = { number = 1, type = "text", max = 200 }
//! ```
//!
//! [`parse`](Schema::parse) reports all problems at once ([`mod@self::parse`]), [`losses`](Schema::losses)
//! checks that a schema change is compatible ([`change`]), and [`fields`] encodes and decodes values.
//!
//! ## Why numbers
//!
//! Rows store numbers because they are short, and so that a name can be corrected in a new database without
//! rewriting rows. A number is never reused, so old data is either read correctly or not at all.
//!
//! ## What is absent
//!
//! As in TAO, an association type does not constrain the types of its two objects; that is up to the
//! application. There are no default values: a field that was not set is absent.

pub mod change;
pub mod fields;
pub mod parse;
mod text;
mod usage;

use crate::call::{AssocType, ObjectType};

pub use self::fields::{
    FieldValue, check_required, check_size, decode, decode_value, encode_json, encode_text, merge,
    raw_fields, unset,
};
pub use self::usage::TypesInUse;

/// The built-in schema, used if none is configured.
const SOCIAL: &str = include_str!("social.toml");

/// Maximum object types, and maximum association types. Facebook reportedly had a few thousand in total.
pub const TYPES_MAX: usize = 1024;
/// Maximum fields per type.
pub const FIELDS_MAX: usize = 64;
/// Maximum unique fields in a schema. A change commits one statement for each that it adds or removes.
pub const UNIQUE_FIELDS_MAX: usize = 256;
/// Default limit on an object's encoded fields, in bytes (TAO's mean is 673). A type may raise it up to
/// [`OBJECT_DATA_MAX`](crate::limits::OBJECT_DATA_MAX).
pub const OBJECT_DATA_DEFAULT: u32 = 64 << 10;
/// Maximum length of a type or field name.
pub const NAME_MAX: usize = 64;
/// Maximum size of a schema's text, in bytes: a thousand types of a few lines each.
pub const TEXT_MAX: usize = 1 << 20;

/// A validated schema. Equality ignores the formatting and order of the source text.
#[derive(Debug, Clone, PartialEq)]
pub struct Schema {
    /// Sorted by number.
    objects: Vec<ObjectKind>,
    /// Sorted by number.
    assocs: Vec<AssocKind>,
    /// Numbers of removed object types, sorted.
    retired_objects: Vec<u16>,
    /// Numbers of removed association types, sorted.
    retired_assocs: Vec<u16>,
    /// Indices into `objects`, sorted by name.
    object_names: Vec<u16>,
    /// Indices into `assocs`, sorted by name.
    assoc_names: Vec<u16>,
    has_unique_fields: bool,
    has_id_fields: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldType {
    /// A signed 64-bit integer.
    Int,
    /// A finite 64-bit float. JSON cannot represent infinity or NaN.
    Real,
    Bool,
    Text,
    /// Arbitrary bytes; base64 in JSON.
    Bytes,
    /// An object's id. It is stored like an `Int`, and is a string in JSON.
    Id,
}

/// A field of an object or association type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Field {
    /// Identifies the field in stored data. Never reused.
    pub number: u8,
    /// Identifies the field in requests and responses.
    pub name: Box<str>,
    pub field_type: FieldType,
    /// Whether an object or association without it is rejected.
    pub required: bool,
    /// Whether no two objects of the type may have the same value.
    pub unique: bool,
    /// Maximum length of a text in characters, or of a bytes value in bytes; 0 for the other types.
    pub max: u32,
}

#[derive(Debug, Clone, PartialEq)]
pub struct ObjectKind {
    pub otype: ObjectType,
    pub name: Box<str>,
    /// Sorted by number.
    pub fields: Vec<Field>,
    /// Numbers of removed fields, sorted.
    pub retired: Vec<u8>,
    /// Maximum size of the encoded fields, in bytes.
    pub data_max: u32,
}

/// The inverse of an association type, which is maintained in the list of `id2`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Inverse {
    None,
    /// The type is symmetric, like `friend`.
    Same,
    /// Another type, whose inverse is this one.
    Type(AssocType),
}

#[derive(Debug, Clone, PartialEq)]
pub struct AssocKind {
    pub atype: AssocType,
    pub name: Box<str>,
    /// Sorted by number. The inverse type has the same fields, because it stores the same data.
    pub fields: Vec<Field>,
    /// Numbers of removed fields, sorted.
    pub retired: Vec<u8>,
    /// Maximum size of the encoded fields, in bytes.
    pub data_max: u32,
    pub inverse: Inverse,
    /// Maximum associations per range query (typically 6,000 in TAO).
    pub range_max: u32,
}

impl FieldType {
    const ALL: [FieldType; 6] =
        [FieldType::Int, FieldType::Real, FieldType::Bool, FieldType::Text, FieldType::Bytes, FieldType::Id];

    /// The name used in schema files.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            FieldType::Int => "int",
            FieldType::Real => "real",
            FieldType::Bool => "bool",
            FieldType::Text => "text",
            FieldType::Bytes => "bytes",
            FieldType::Id => "id",
        }
    }

    fn from_name(name: &str) -> Option<FieldType> {
        FieldType::ALL.into_iter().find(|field_type| field_type.name() == name)
    }

    /// Whether values are stored as integers, so that a field may change between such types.
    fn is_integer(self) -> bool {
        matches!(self, FieldType::Int | FieldType::Id)
    }

    /// Whether values have a variable length, which `max` limits.
    #[must_use]
    pub fn has_max(self) -> bool {
        matches!(self, FieldType::Text | FieldType::Bytes)
    }
}

impl Schema {
    /// Parses and validates a TOML schema.
    ///
    /// # Errors
    /// All problems, each with its line and a fix.
    pub fn parse(text: &str) -> Result<Schema, Vec<String>> {
        parse::schema(text)
    }

    /// The default schema: a small social network.
    #[must_use]
    pub fn built_in() -> Schema {
        Schema::parse(SOCIAL).expect("the built-in schema is checked by a test")
    }

    /// The canonical text, which is stored and which `parse` reads back to an equal schema.
    #[must_use]
    pub fn text(&self) -> String {
        text::render(self)
    }

    /// What would be lost or misread if `self` replaced `old`; empty if the change is compatible.
    #[must_use]
    pub fn losses(&self, old: &Schema) -> Vec<String> {
        change::losses(old, self)
    }

    /// [`Schema::losses`] for a graph that stores only these types: all others may be dropped or redefined.
    #[must_use]
    pub fn losses_of_stored(&self, old: &Schema, in_use: &TypesInUse) -> Vec<String> {
        // An empty file is a mistake, not a request to have no types.
        if self.objects.is_empty() && self.assocs.is_empty() {
            return self.losses(old);
        }
        self.losses(&in_use.restrict(old))
    }

    #[must_use]
    pub fn object(&self, name: &str) -> Option<&ObjectKind> {
        let indices = &self.object_names;
        let at =
            indices.binary_search_by(|&index| (*self.objects[usize::from(index)].name).cmp(name)).ok()?;
        self.objects.get(usize::from(indices[at]))
    }

    #[must_use]
    pub fn object_kind(&self, otype: ObjectType) -> Option<&ObjectKind> {
        self.objects.binary_search_by_key(&otype, |kind| kind.otype).ok().map(|at| &self.objects[at])
    }

    #[must_use]
    pub fn assoc(&self, name: &str) -> Option<&AssocKind> {
        let indices = &self.assoc_names;
        let at = indices.binary_search_by(|&index| (*self.assocs[usize::from(index)].name).cmp(name)).ok()?;
        self.assocs.get(usize::from(indices[at]))
    }

    #[must_use]
    pub fn assoc_kind(&self, atype: AssocType) -> Option<&AssocKind> {
        self.assocs.binary_search_by_key(&atype, |kind| kind.atype).ok().map(|at| &self.assocs[at])
    }

    #[must_use]
    pub fn inverse(&self, atype: AssocType) -> Option<AssocType> {
        match self.assoc_kind(atype)?.inverse {
            Inverse::None => None,
            Inverse::Same => Some(atype),
            Inverse::Type(other) => Some(other),
        }
    }

    #[must_use]
    pub fn has_unique_fields(&self) -> bool {
        self.has_unique_fields
    }

    pub(crate) fn has_id_fields(&self) -> bool {
        self.has_id_fields
    }

    /// All object types, sorted by number.
    #[must_use]
    pub fn objects(&self) -> &[ObjectKind] {
        &self.objects
    }

    /// All association types, sorted by number.
    #[must_use]
    pub fn assocs(&self) -> &[AssocKind] {
        &self.assocs
    }

    /// Sorts the types and builds the name indexes. `parse` ensures that there are at most [`TYPES_MAX`].
    fn new(
        mut objects: Vec<ObjectKind>,
        mut assocs: Vec<AssocKind>,
        mut retired_objects: Vec<u16>,
        mut retired_assocs: Vec<u16>,
    ) -> Schema {
        objects.sort_by_key(|kind| kind.otype);
        assocs.sort_by_key(|kind| kind.atype);
        retired_objects.sort_unstable();
        retired_assocs.sort_unstable();
        let mut object_names: Vec<u16> = (0..objects.len() as u16).collect();
        object_names.sort_by_key(|&index| &objects[usize::from(index)].name);
        let mut assoc_names: Vec<u16> = (0..assocs.len() as u16).collect();
        assoc_names.sort_by_key(|&index| &assocs[usize::from(index)].name);

        let object_fields = || objects.iter().flat_map(|kind| &kind.fields);
        let assoc_fields = assocs.iter().flat_map(|kind| &kind.fields);
        let has_unique_fields = object_fields().any(|field| field.unique);
        let has_id_fields =
            object_fields().chain(assoc_fields).any(|field| field.field_type == FieldType::Id);
        Schema {
            objects,
            assocs,
            retired_objects,
            retired_assocs,
            object_names,
            assoc_names,
            has_unique_fields,
            has_id_fields,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_are_looked_up_by_name_and_number() {
        let schema = Schema::built_in();
        for kind in schema.objects() {
            assert_eq!(schema.object(&kind.name), Some(kind));
            assert_eq!(schema.object_kind(kind.otype), Some(kind));
        }
        for kind in schema.assocs() {
            assert_eq!(schema.assoc(&kind.name), Some(kind));
            assert_eq!(schema.assoc_kind(kind.atype), Some(kind));
        }
        assert_eq!(schema.object("usr"), None);
        assert_eq!(schema.assoc_kind(AssocType(999)), None);
    }

    #[test]
    fn built_in_schema_defines_a_social_network() {
        let schema = Schema::built_in();
        let number = |name: &str| schema.assoc(name).unwrap().atype;
        for (one, other) in [
            ("follows", "followed_by"),
            ("authored", "authored_by"),
            ("likes", "liked_by"),
            ("commented_on", "has_comment"),
            ("shares", "shared_by"),
            ("member_of", "has_member"),
        ] {
            assert_eq!(schema.inverse(number(one)), Some(number(other)), "{one}");
            assert_eq!(schema.inverse(number(other)), Some(number(one)), "{other}");
        }
        assert_eq!(schema.inverse(number("friend")), Some(number("friend")));
        assert_eq!(schema.inverse(number("blocks")), None);
        for object in ["user", "post", "comment", "page"] {
            let kind = schema.object(object).unwrap();
            assert!(kind.fields.iter().any(|field| &*field.name == "created"), "{object}");
        }
        assert_eq!(schema.losses(&schema), [] as [&str; 0]);
    }
}
