//! Parses and validates a schema file, collecting all problems.
//!
//! Parsing does not stop at the first problem, so the user can fix everything in one pass: each value is read
//! separately, invalid ones are skipped, and the cross-type rules are checked on the rest. Problems are
//! sorted by line and look like `line 12: object.user.fields.name.max: use 1 to 65536`.

use std::collections::BTreeMap;
use std::ops::Range;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::{
    AssocKind, FIELDS_MAX, Field, FieldType, Inverse, NAME_MAX, OBJECT_DATA_DEFAULT, ObjectKind, Schema,
    TEXT_MAX, TYPES_MAX, UNIQUE_FIELDS_MAX,
};
use crate::call::{AssocType, ObjectType};
use crate::limits::{EDGE_DATA_MAX, OBJECT_DATA_MAX, RANGE_MAX};

/// Maximum problems reported at once; the rest are only counted.
pub const PROBLEMS_MAX: usize = 100;

/// Reserved field names: responses use these keys next to the fields.
const RESERVED_FIELD_NAMES: [&str; 4] = ["id", "type", "version", "time"];
/// Reserved association type names: they would be ambiguous as a value of `inverse`.
const RESERVED_ASSOC_NAMES: [&str; 2] = ["none", "same"];

/// See [`Schema::parse`].
pub(super) fn schema(text: &str) -> Result<Schema, Vec<String>> {
    let mut problems = Problems::new(text);
    if text.len() > TEXT_MAX {
        problems.add(0, "", format_args!("a schema may have at most {TEXT_MAX} bytes, not {}", text.len()));
        return Err(problems.into_messages());
    }
    let root = match DeTable::parse(text) {
        Ok(root) => root.into_inner(),
        Err(error) => {
            let at = error.span().map_or(0, |span| span.start);
            let message = error.message().split_whitespace().collect::<Vec<_>>().join(" ");
            problems.add(at, "", format_args!("{message}"));
            return Err(problems.into_messages());
        }
    };
    let mut parser = Parser { problems, types: Types::default() };
    parser.read(&root);
    parser.check_cross_type();
    let Parser { problems, types } = parser;
    if problems.found.is_empty() { Ok(types.schema()) } else { Err(problems.into_messages()) }
}

/// The problems found so far, with their lines.
struct Problems {
    /// The byte offset of each line.
    lines: Vec<usize>,
    found: Vec<(usize, String)>,
}

impl Problems {
    fn new(text: &str) -> Problems {
        let starts = text.bytes().enumerate().filter(|(_, byte)| *byte == b'\n').map(|(at, _)| at + 1);
        Problems { lines: std::iter::once(0).chain(starts).collect(), found: Vec::new() }
    }

    fn add(&mut self, at: usize, key: &str, message: std::fmt::Arguments<'_>) {
        let line = self.lines.partition_point(|start| *start <= at);
        let separator = if key.is_empty() { "" } else { ": " };
        self.found.push((line, format!("line {line}: {key}{separator}{message}")));
    }

    fn into_messages(mut self) -> Vec<String> {
        self.found.sort_by_key(|(line, _)| *line);
        let more = self.found.len().saturating_sub(PROBLEMS_MAX);
        self.found.truncate(PROBLEMS_MAX);
        let mut messages: Vec<String> = self.found.into_iter().map(|(_, problem)| problem).collect();
        if more > 0 {
            messages.push(format!("and {more} more"));
        }
        messages
    }
}

/// A type as written in the file, before the cross-type checks.
struct RawType {
    key: String,
    at: usize,
    name: String,
    number: u16,
    fields: Vec<Field>,
    retired: Vec<u8>,
    data_max: u32,
    /// For an association: the value of `inverse` and its byte offset.
    inverse: Option<(String, usize)>,
    range_max: u32,
}

#[derive(Default)]
struct Types {
    objects: Vec<RawType>,
    assocs: Vec<RawType>,
    retired_objects: Vec<u16>,
    retired_assocs: Vec<u16>,
}

impl Types {
    /// Call only if there were no problems.
    fn schema(self) -> Schema {
        let numbers: BTreeMap<String, u16> =
            self.assocs.iter().map(|kind| (kind.name.clone(), kind.number)).collect();
        let objects = self.objects.into_iter().map(|kind| ObjectKind {
            otype: ObjectType(kind.number),
            name: kind.name.into(),
            fields: kind.fields,
            retired: kind.retired,
            data_max: kind.data_max,
        });
        let assocs = self.assocs.into_iter().map(|kind| AssocKind {
            atype: AssocType(kind.number),
            name: kind.name.into(),
            fields: kind.fields,
            retired: kind.retired,
            data_max: kind.data_max,
            inverse: match kind.inverse.as_ref().map(|(inverse, _)| inverse.as_str()) {
                None | Some("none") => Inverse::None,
                Some("same") => Inverse::Same,
                Some(other) => {
                    numbers.get(other).map_or(Inverse::None, |number| Inverse::Type(AssocType(*number)))
                }
            },
            range_max: kind.range_max,
        });
        Schema::new(objects.collect(), assocs.collect(), self.retired_objects, self.retired_assocs)
    }
}

type TableEntry<'a, 'i> = (&'a Spanned<std::borrow::Cow<'i, str>>, &'a Spanned<DeValue<'i>>);

struct Parser {
    problems: Problems,
    types: Types,
}

impl Parser {
    fn report(&mut self, span: &Range<usize>, key: &str, message: std::fmt::Arguments<'_>) {
        self.problems.add(span.start, key, message);
    }

    fn read(&mut self, root: &DeTable<'_>) {
        for (name, value) in root {
            match &**name.get_ref() {
                "object" => self.parse_types(value, "object"),
                "association" => self.parse_types(value, "association"),
                "retired" => self.retired_types(value),
                other => self.report(
                    &name.span(),
                    other,
                    format_args!("unknown section; use [object.NAME], [association.NAME] or [retired]"),
                ),
            }
        }
    }

    fn retired_types(&mut self, value: &Spanned<DeValue<'_>>) {
        let Some(table) = value.get_ref().as_table() else {
            return self.report(&value.span(), "retired", format_args!("write it as a section, [retired]"));
        };
        for (name, value) in table {
            let key = format!("retired.{}", name.get_ref());
            match &**name.get_ref() {
                "objects" => self.types.retired_objects = self.numbers(&key, value, u16::MAX),
                "associations" => self.types.retired_assocs = self.numbers(&key, value, u16::MAX),
                _ => {
                    self.report(&name.span(), &key, format_args!("unknown key; use objects or associations"))
                }
            }
        }
    }

    fn parse_types(&mut self, value: &Spanned<DeValue<'_>>, section: &'static str) {
        let Some(table) = value.get_ref().as_table() else {
            return self.report(
                &value.span(),
                section,
                format_args!("write it as sections, [{section}.NAME]"),
            );
        };
        if table.len() > TYPES_MAX {
            return self.report(
                &value.span(),
                section,
                format_args!("a schema may have at most {TYPES_MAX} such types, not {}", table.len()),
            );
        }
        for entry in table {
            if let Some(kind) = self.kind(entry, section) {
                match section {
                    "object" => self.types.objects.push(kind),
                    _ => self.types.assocs.push(kind),
                }
            }
        }
    }

    fn kind(&mut self, (name, value): TableEntry<'_, '_>, section: &'static str) -> Option<RawType> {
        let is_assoc = section == "association";
        let key = format!("{section}.{}", name.get_ref());
        self.check_name(name, &key, if is_assoc { &RESERVED_ASSOC_NAMES } else { &[] });
        let Some(table) = value.get_ref().as_table() else {
            self.report(&value.span(), &key, format_args!("write it as a section, [{key}]"));
            return None;
        };
        let mut kind = RawType {
            key,
            at: name.span().start,
            name: name.get_ref().to_string(),
            number: 0,
            fields: Vec::new(),
            retired: Vec::new(),
            data_max: if is_assoc { EDGE_DATA_MAX as u32 } else { OBJECT_DATA_DEFAULT },
            inverse: None,
            range_max: RANGE_MAX,
        };
        let mut fields = None;
        for (name, value) in table {
            let key = format!("{}.{}", kind.key, name.get_ref());
            match &**name.get_ref() {
                "number" => kind.number = self.number(&key, value, u16::MAX).unwrap_or(0),
                "fields" => fields = Some((key, value)),
                "retired" => kind.retired = self.numbers(&key, value, u8::MAX),
                "data_max" => {
                    let max = if is_assoc { EDGE_DATA_MAX } else { OBJECT_DATA_MAX } as u32;
                    kind.data_max = self.size(&key, value, max).unwrap_or(kind.data_max);
                }
                "inverse" if is_assoc => match value.get_ref().as_str() {
                    Some(inverse) => kind.inverse = Some((inverse.to_owned(), value.span().start)),
                    None => self.report(
                        &value.span(),
                        &key,
                        format_args!("use \"none\", \"same\" or the name of the other type, in quotes"),
                    ),
                },
                "range_max" if is_assoc => {
                    kind.range_max = self.number(&key, value, RANGE_MAX).unwrap_or(kind.range_max);
                }
                _ if is_assoc => self.report(
                    &name.span(),
                    &key,
                    format_args!("unknown key; use number, inverse, range_max, fields, data_max or retired"),
                ),
                _ => self.report(
                    &name.span(),
                    &key,
                    format_args!("unknown key; use number, fields, data_max or retired"),
                ),
            }
        }
        // Parse the fields last, because `data_max` is the default of each field's `max`.
        if let Some((key, value)) = fields {
            kind.fields = self.fields(&key, value, &kind, is_assoc);
        }
        if !table.iter().any(|(name, _)| &**name.get_ref() == "number") {
            self.report(
                &name.span(),
                &kind.key,
                format_args!("the number is missing; add `number = N` with a number that was never used"),
            );
        }
        Some(kind)
    }

    fn fields(
        &mut self,
        key: &str,
        value: &Spanned<DeValue<'_>>,
        kind: &RawType,
        is_assoc: bool,
    ) -> Vec<Field> {
        let Some(table) = value.get_ref().as_table() else {
            self.report(
                &value.span(),
                key,
                format_args!("write fields as `fields.NAME = {{ number = 1, type = \"text\" }}`"),
            );
            return Vec::new();
        };
        if table.len() > FIELDS_MAX {
            self.report(
                &value.span(),
                key,
                format_args!("a type may have at most {FIELDS_MAX} fields, not {}", table.len()),
            );
            return Vec::new();
        }
        let mut fields: Vec<Field> = Vec::with_capacity(table.len());
        for entry in table {
            let key = format!("{key}.{}", entry.0.get_ref());
            self.check_name(entry.0, &key, &RESERVED_FIELD_NAMES);
            let Some(field) = self.field(&key, entry, kind.data_max) else { continue };
            if field.unique && (is_assoc || matches!(field.field_type, FieldType::Real | FieldType::Bool)) {
                let message = format_args!("only an object's text, bytes, int and id fields can be unique");
                self.report(&entry.0.span(), &key, message);
            }
            if kind.retired.contains(&field.number) {
                let number = field.number;
                let message = format_args!("number {number} is retired; choose one that was never used");
                self.report(&entry.0.span(), &key, message);
            }
            if let Some(other) = fields.iter().find(|other| other.number == field.number && field.number > 0)
            {
                let message =
                    format_args!("number {} already belongs to the field `{}`", field.number, other.name);
                self.report(&entry.0.span(), &key, message);
            }
            fields.push(field);
        }
        fields.sort_by_key(|field| field.number);
        fields
    }

    fn field(&mut self, key: &str, (name, value): TableEntry<'_, '_>, data_max: u32) -> Option<Field> {
        let Some(table) = value.get_ref().as_table() else {
            let message = format_args!("write it as `{{ number = 1, type = \"text\" }}`");
            self.report(&value.span(), key, message);
            return None;
        };
        let (mut number, mut field_type, mut required, mut max) = (None, None, false, None);
        let mut unique = false;
        for (name, value) in table {
            let key = format!("{key}.{}", name.get_ref());
            match &**name.get_ref() {
                "number" => number = Some(self.number(&key, value, u8::MAX)),
                "type" => {
                    field_type = Some(value.get_ref().as_str().and_then(FieldType::from_name));
                    if let Some(None) = field_type {
                        let message = format_args!(
                            "use \"int\", \"id\", \"real\", \"bool\", \"text\" or \"bytes\", in quotes"
                        );
                        self.report(&value.span(), &key, message);
                    }
                }
                "required" => required = self.flag(&key, value),
                "unique" => unique = self.flag(&key, value),
                "max" => max = Some((self.size(&key, value, data_max), value.span())),
                _ => self.report(
                    &name.span(),
                    &key,
                    format_args!("unknown key; use number, type, required, unique or max"),
                ),
            }
        }
        if number.is_none() {
            let message = format_args!(
                "the number is missing; add `number = N` with a number from 1 to 255 that was never used"
            );
            self.report(&name.span(), key, message);
        }
        if field_type.is_none() {
            let message =
                format_args!("the type is missing; write `type = \"text\"`, or int, id, real, bool, bytes");
            self.report(&name.span(), key, message);
        }
        let field_type = field_type.flatten()?;
        if let Some((Some(_), span)) = &max
            && !field_type.has_max()
        {
            let message =
                format_args!("only text and bytes have a length; {} needs no `max`", field_type.name());
            self.report(span, key, message);
        }
        let max = match max {
            _ if !field_type.has_max() => 0,
            Some((Some(max), _)) => max,
            _ => data_max,
        };
        let name = Box::from(&**name.get_ref());
        Some(Field { number: number.flatten().unwrap_or(0), name, field_type, required, unique, max })
    }

    fn check_name(&mut self, name: &Spanned<std::borrow::Cow<'_, str>>, key: &str, reserved: &[&str]) {
        let text = &**name.get_ref();
        let is_valid = text.len() <= NAME_MAX
            && text.bytes().next().is_some_and(|first| first.is_ascii_lowercase())
            && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_');
        if !is_valid {
            let message = format_args!(
                "a name has 1 to {NAME_MAX} characters of a-z, 0-9 and _, and starts with a letter, \
                     such as `wall_post`"
            );
            self.report(&name.span(), key, message);
        }
        if reserved.contains(&text) {
            let message = format_args!("`{text}` is reserved; choose another name");
            self.report(&name.span(), key, message);
        }
    }

    fn flag(&mut self, key: &str, value: &Spanned<DeValue<'_>>) -> bool {
        let flag = value.get_ref().as_bool();
        if flag.is_none() {
            self.report(&value.span(), key, format_args!("use true or false"));
        }
        flag.unwrap_or(false)
    }

    /// Parses a number from 1 to `max`, or reports a problem.
    fn number<N>(&mut self, key: &str, value: &Spanned<DeValue<'_>>, max: N) -> Option<N>
    where
        N: Copy + PartialOrd + From<u8> + TryFrom<u64> + std::fmt::Display,
    {
        let number = as_u64(value.get_ref()).and_then(|number| N::try_from(number).ok());
        let valid = number.filter(|number| *number >= N::from(1) && *number <= max);
        if valid.is_none() {
            self.report(&value.span(), key, format_args!("use 1 to {max}"));
        }
        valid
    }

    /// Parses a size in bytes, written as a number or like `"64KiB"`.
    fn size(&mut self, key: &str, value: &Spanned<DeValue<'_>>, max: u32) -> Option<u32> {
        let bytes = match value.get_ref() {
            DeValue::String(text) => parse_size(text),
            other => as_u64(other),
        };
        let valid =
            bytes.and_then(|bytes| u32::try_from(bytes).ok()).filter(|bytes| (1..=max).contains(bytes));
        if valid.is_none() {
            self.report(&value.span(), key, format_args!("use 1 to {max}, or a size such as \"4KiB\""));
        }
        valid
    }

    /// Parses a list of retired numbers and sorts it.
    fn numbers<N>(&mut self, key: &str, value: &Spanned<DeValue<'_>>, max: N) -> Vec<N>
    where
        N: Copy + Ord + From<u8> + TryFrom<u64> + std::fmt::Display,
    {
        let Some(array) = value.get_ref().as_array() else {
            self.report(&value.span(), key, format_args!("use a list of numbers, such as [3, 7]"));
            return Vec::new();
        };
        let mut numbers: Vec<N> = array.iter().filter_map(|one| self.number(key, one, max)).collect();
        numbers.sort_unstable();
        numbers.dedup();
        numbers
    }

    /// Checks the rules that span several types.
    fn check_cross_type(&mut self) {
        let types = std::mem::take(&mut self.types);
        self.check_unique_numbers(&types.objects, &types.retired_objects, "retired.objects");
        self.check_unique_numbers(&types.assocs, &types.retired_assocs, "retired.associations");
        let by_name: BTreeMap<&str, &RawType> =
            types.assocs.iter().map(|kind| (kind.name.as_str(), kind)).collect();
        for kind in &types.assocs {
            self.check_inverse(kind, &by_name);
        }

        let unique = types.objects.iter().flat_map(|kind| &kind.fields).filter(|field| field.unique).count();
        if unique > UNIQUE_FIELDS_MAX {
            self.problems.add(
                0,
                "",
                format_args!("use at most {UNIQUE_FIELDS_MAX} unique fields, not {unique}"),
            );
        }
        self.types = types;
    }

    fn check_unique_numbers(&mut self, kinds: &[RawType], retired: &[u16], retired_key: &str) {
        let mut seen: BTreeMap<u16, &str> = BTreeMap::new();
        for kind in kinds.iter().filter(|kind| kind.number > 0) {
            if let Some(other) = seen.insert(kind.number, &kind.name) {
                let message = format_args!("number {} already belongs to `{other}`", kind.number);
                self.problems.add(kind.at, &kind.key, message);
            }
            if retired.contains(&kind.number) {
                let message = format_args!(
                    "number {} is in {retired_key}; choose one that was never used",
                    kind.number
                );
                self.problems.add(kind.at, &kind.key, message);
            }
        }
    }

    fn check_inverse(&mut self, kind: &RawType, by_name: &BTreeMap<&str, &RawType>) {
        let Some((inverse, at)) = &kind.inverse else { return };
        let key = format!("{}.inverse", kind.key);
        if RESERVED_ASSOC_NAMES.contains(&inverse.as_str()) {
            return;
        }
        if *inverse == kind.name {
            return self.problems.add(
                *at,
                &key,
                format_args!("write \"same\" for a type that is its own inverse"),
            );
        }
        let Some(other) = by_name.get(inverse.as_str()) else {
            let message = format_args!("there is no [association.{inverse}]");
            return self.problems.add(*at, &key, message);
        };
        if other.inverse.as_ref().is_none_or(|(back, _)| *back != kind.name) {
            let message = format_args!(
                "[association.{inverse}] must have `inverse = \"{}\"`: inverses are mutual",
                kind.name
            );
            return self.problems.add(*at, &key, message);
        }
        // Report each pair only once.
        if kind.name < other.name
            && (&kind.fields, &kind.retired, kind.data_max) != (&other.fields, &other.retired, other.data_max)
        {
            let message = format_args!(
                "both directions hold the same data, so [association.{inverse}] must have the same fields, retired \
                 and data_max"
            );
            self.problems.add(*at, &key, message);
        }
    }
}

fn as_u64(value: &DeValue<'_>) -> Option<u64> {
    let number = value.as_integer()?;
    u64::from_str_radix(&number.as_str().replace('_', ""), number.radix()).ok()
}

/// Parses a size like `"64KiB"` into bytes.
fn parse_size(text: &str) -> Option<u64> {
    let value = toml::Value::String(text.to_owned());
    seawall_policy::size::deserialize(value).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_errors(text: &str) -> Vec<String> {
        Schema::parse(text).expect_err(text)
    }

    #[test]
    fn all_problems_are_reported_in_line_order() {
        let text = r#"
[object.User]
number = 1
[object.user]
number = 0
fields.id = { number = 1, type = "int" }
fields.a = { number = 2, type = "int", max = 3 }
fields.b = { number = 2, type = "string" }
fields.c = { number = 2, type = "text", max = "2MiB" }
fields.d = { type = "text", requird = true }
fields.e = 5
colour = "red"
[association.likes]
number = 70000
inverse = "liked"
range_max = 6001
[association.same]
inverse = "same"
[objects.post]
number = 3
"#;
        let errors = parse_errors(text);
        let lines: Vec<(usize, &str)> = errors
            .iter()
            .map(|problem| {
                let (line, rest) = problem.strip_prefix("line ").unwrap().split_once(": ").unwrap();
                (line.parse().unwrap(), rest)
            })
            .collect();
        for (line, expected) in [
            (2, "object.User: a name has 1 to 64 characters of a-z"),
            (5, "object.user.number: use 1 to 65535"),
            (6, "object.user.fields.id: `id` is reserved"),
            (7, "object.user.fields.a: only text and bytes have a length"),
            (8, "object.user.fields.b.type: use \"int\""),
            (9, "object.user.fields.c.max: use 1 to 65536"),
            (9, "object.user.fields.c: number 2 already belongs to the field `a`"),
            (10, "object.user.fields.d: the number is missing"),
            (10, "object.user.fields.d.requird: unknown key"),
            (11, "object.user.fields.e: write it as `{ number"),
            (12, "object.user.colour: unknown key; use number, fields"),
            (14, "association.likes.number: use 1 to 65535"),
            (15, "association.likes.inverse: there is no [association.liked]"),
            (16, "association.likes.range_max: use 1 to 6000"),
            (17, "association.same: `same` is reserved"),
            (17, "association.same: the number is missing"),
            (19, "objects: unknown section; use [object.NAME]"),
        ] {
            assert!(
                lines.iter().any(|(l, w)| *l == line && w.starts_with(expected)),
                "{line} {expected}\n{errors:#?}"
            );
        }
        assert_eq!(errors.len(), 17, "{errors:#?}");
        assert!(lines.is_sorted_by_key(|(line, _)| *line));
    }

    #[test]
    fn invalid_toml_gives_one_problem_with_its_line() {
        let errors = parse_errors("[object.user]\nnumber = \n");
        assert!(errors.len() == 1 && errors[0].starts_with("line 2: "), "{errors:?}");
        assert!(parse_errors(&"#".repeat(TEXT_MAX + 1))[0].contains("1048576 bytes"));
    }

    #[test]
    fn duplicate_and_retired_numbers_are_rejected() {
        let errors = parse_errors(
            "[object.a]\nnumber = 1\n[object.b]\nnumber = 1\n[object.c]\nnumber = 9\nretired = [4]\n\
             fields.x = { number = 4, type = \"int\" }\n[retired]\nobjects = [9]\n",
        );
        let expected = [
            "line 3: object.b: number 1 already belongs to `a`",
            "line 5: object.c: number 9 is in retired.objects; choose one that was never used",
            "line 8: object.c.fields.x: number 4 is retired; choose one that was never used",
        ];
        assert_eq!(errors, expected);
    }

    #[test]
    fn inverses_must_be_mutual_with_equal_fields() {
        let parse_pair = |a: &str, b: &str| {
            let text = format!("[association.a]\nnumber = 1\n{a}\n[association.b]\nnumber = 2\n{b}\n");
            Schema::parse(&text)
        };
        let errors = parse_pair("inverse = \"b\"", "").unwrap_err();
        assert_eq!(
            errors,
            ["line 3: association.a.inverse: [association.b] must have `inverse = \"a\"`: inverses \
                     are mutual"]
        );
        let errors = parse_pair("inverse = \"a\"", "").unwrap_err();
        assert!(errors[0].contains("write \"same\""), "{errors:?}");
        let errors =
            parse_pair("inverse = \"b\"", "inverse = \"a\"\nfields.x = { number = 1, type = \"int\" }")
                .unwrap_err();
        assert!(errors.len() == 1 && errors[0].contains("must have the same fields"), "{errors:?}");
        let good = parse_pair("inverse = \"b\"", "inverse = \"a\"").unwrap();
        assert_eq!(good.inverse(AssocType(1)), Some(AssocType(2)));
        let none = parse_pair("inverse = \"none\"", "inverse = \"same\"").unwrap();
        assert_eq!((none.inverse(AssocType(1)), none.inverse(AssocType(2))), (None, Some(AssocType(2))));
    }

    #[test]
    fn data_max_is_bounded() {
        let object =
            |data_max: &str| Schema::parse(&format!("[object.a]\nnumber = 1\ndata_max = {data_max}\n"));
        assert_eq!(object("\"512KiB\"").unwrap().object("a").unwrap().data_max, 512 << 10);
        assert!(object("\"513KiB\"").unwrap_err()[0].contains("use 1 to 524288,"));
        let assoc =
            |data_max: u32| Schema::parse(&format!("[association.a]\nnumber = 1\ndata_max = {data_max}\n"));
        assert!(assoc(2048).is_ok());
        assert!(assoc(2049).unwrap_err()[0].contains("use 1 to 2048,"));
    }

    #[test]
    fn type_field_and_problem_counts_are_bounded() {
        let types: String = (1..=TYPES_MAX + 1).map(|n| format!("[object.o{n}]\nnumber = {n}\n")).collect();
        assert!(parse_errors(&types)[0].contains("may have at most 1024 such types, not 1025"));
        let fields: String = (1..=FIELDS_MAX + 1)
            .map(|n| format!("fields.f{n} = {{ number = {n}, type = \"int\" }}\n"))
            .collect();
        assert!(
            parse_errors(&format!("[object.o]\nnumber = 1\n{fields}"))[0]
                .contains("may have at most 64 fields")
        );
        let invalid: String = (1..=200).map(|n| format!("[object.O{n}]\nnumber = {n}\n")).collect();
        assert_eq!(parse_errors(&invalid).last().unwrap(), "and 100 more");
    }

    proptest::proptest! {
        #[test]
        fn fuzz_schema_is_rejected_or_round_trips(text in "(\\[(object|association|retired)\\.?[a-z]{0,3}\\]\n|[a-z]{1,8} = [0-9\"{}\\[\\]a-z]{0,9}\n|(number|range_max|data_max) = -?[0-9]{1,12}\n|inverse = \"(same|none|a)\"\n){0,12}") {
            if let Ok(schema) = Schema::parse(&text) {
                proptest::prop_assert_eq!(Schema::parse(&schema.text()), Ok(schema));
            }
        }
    }
}
