//! Merges a table over its preset or defaults and deserializes it, collecting all errors.
//!
//! Serde stops at the first error. To find the rest, the invalid key is removed, which restores its base
//! value, and the table is deserialized again until it succeeds.

use std::collections::HashSet;
use std::ops::Range;

use toml::Spanned;
use toml::de::{DeArray, DeTable, DeValue};

use super::kind::{Kind, Policy};
use super::spelling;

/// Byte offsets in the text.
type Span = Range<usize>;

/// Sentinel span for values from a preset or default. No text is this long.
const BASE_SPAN: Span = usize::MAX..usize::MAX;

/// Arrays up to this length get errors per element; longer ones get one error. No policy has more than 16
/// elements.
const ELEMENTS_MAX: usize = 64;

/// An invalid key or value. `span` is `None` if the error concerns the whole table.
pub(super) struct FieldError {
    pub(super) span: Option<Span>,
    pub(super) message: String,
}

/// Deserializes `overrides` merged over `base`. Returns the policy without its invalid fields, and at most
/// `max` errors.
pub(super) fn with_overrides(
    kind: &dyn Kind,
    base: &Policy,
    mut overrides: DeTable<'_>,
    max: usize,
) -> (Option<Policy>, Vec<FieldError>) {
    let text = kind.to_toml(base);
    // Cannot fail: the text was just serialized.
    let mut base = DeTable::parse(&text).map(Spanned::into_inner).unwrap_or_default();
    spelling::rename_levels(&mut base);
    let mut errors = Vec::new();
    // Spans of the tables and arrays from which something was removed.
    let mut incomplete = HashSet::new();
    while errors.len() < max {
        let error = match kind.read(Spanned::new(BASE_SPAN, merge(&base, &overrides))) {
            Ok(policy) => return (Some(policy), errors),
            Err(error) => error,
        };
        let mut made_progress = false;
        for span in error.span().map(|span| invalid_spans(kind, &base, &overrides, span)).unwrap_or_default()
        {
            // An error caused by an earlier removal is not reported again.
            let is_consequence = incomplete.contains(&span);
            if remove_from_table(&mut overrides, &span, &mut incomplete) {
                made_progress = true;
                if !is_consequence {
                    errors.push(FieldError { span: Some(span), message: one_line(error.message()) });
                }
            }
        }
        if !made_progress {
            errors.push(FieldError { span: None, message: one_line(error.message()) });
            break;
        }
    }
    (None, errors)
}

/// The spans to remove for an error at `span`. If that is an array, finds the elements that fail on their
/// own.
fn invalid_spans(kind: &dyn Kind, base: &DeTable<'_>, overrides: &DeTable<'_>, span: Span) -> Vec<Span> {
    let Some(array) = find_array(overrides, &span).filter(|array| array.len() <= ELEMENTS_MAX) else {
        return vec![span];
    };
    let read_alone = |element: &Spanned<DeValue<'_>>| {
        let mut only = overrides.clone();
        for other in array.iter().filter(|other| other.span() != element.span()) {
            remove_from_table(&mut only, &other.span(), &mut HashSet::new());
        }
        kind.read(Spanned::new(BASE_SPAN, merge(base, &only)))
    };
    let fails =
        |element: &&Spanned<DeValue<'_>>| read_alone(element).is_err_and(|e| e.span() == Some(span.clone()));
    let failing: Vec<_> = array.iter().filter(fails).map(Spanned::span).collect();
    if failing.is_empty() { vec![span] } else { failing }
}

fn find_array<'t, 'i>(table: &'t DeTable<'i>, span: &Span) -> Option<&'t DeArray<'i>> {
    table.values().find_map(|value| match value.get_ref() {
        DeValue::Array(array) if value.span() == *span => Some(array),
        DeValue::Array(array) => {
            array.iter().filter_map(|element| element.get_ref().as_table()).find_map(|t| find_array(t, span))
        }
        DeValue::Table(table) => find_array(table, span),
        _ => None,
    })
}

/// Deep merge in which `overrides` wins.
fn merge<'t>(base: &DeTable<'t>, overrides: &DeTable<'t>) -> DeTable<'t> {
    let mut result = table_without_spans(base);
    for (key, value) in overrides {
        let merged = match (base.get(key.get_ref().as_ref()).map(Spanned::get_ref), value.get_ref()) {
            (Some(DeValue::Table(base)), DeValue::Table(overrides)) if !is_other_kind(base, overrides) => {
                Spanned::new(value.span(), DeValue::Table(merge(base, overrides)))
            }
            _ => value.clone(),
        };
        // Remove first: `insert` would keep the old key and its span.
        result.remove(key.get_ref().as_ref());
        result.insert(key.clone(), merged);
    }
    result
}

/// Whether `overrides` selects a different `kind`, to which the keys of `base` do not apply.
fn is_other_kind(base: &DeTable<'_>, overrides: &DeTable<'_>) -> bool {
    let kind =
        |table: &DeTable<'_>| table.get("kind").and_then(|kind| kind.get_ref().as_str().map(str::to_owned));
    overrides.contains_key("kind") && kind(overrides) != kind(base)
}

fn table_without_spans<'t>(table: &DeTable<'t>) -> DeTable<'t> {
    table.iter().map(|(k, v)| (Spanned::new(BASE_SPAN, k.get_ref().clone()), without_spans(v))).collect()
}

/// Copies a value with every span set to `BASE_SPAN`.
fn without_spans<'t>(value: &Spanned<DeValue<'t>>) -> Spanned<DeValue<'t>> {
    let value = match value.get_ref() {
        DeValue::Table(table) => DeValue::Table(table_without_spans(table)),
        DeValue::Array(array) => DeValue::Array(array.iter().map(without_spans).collect::<DeArray<'t>>()),
        scalar => scalar.clone(),
    };
    Spanned::new(BASE_SPAN, value)
}

/// Removes the key or element at `span` and adds its ancestors to `incomplete`. Returns whether it was found.
fn remove_from_table(table: &mut DeTable<'_>, span: &Span, incomplete: &mut HashSet<Span>) -> bool {
    let found = table.iter().find(|(key, value)| key.span() == *span || value.span() == *span);
    if let Some(key) = found.map(|(key, _)| key.get_ref().to_string()) {
        table.remove(key.as_str());
        return true;
    }
    table.iter_mut().any(|(_, value)| remove_from_value(value, span, incomplete))
}

fn remove_from_value(value: &mut Spanned<DeValue<'_>>, span: &Span, incomplete: &mut HashSet<Span>) -> bool {
    let removed = match value.get_mut() {
        DeValue::Table(table) => remove_from_table(table, span, incomplete),
        DeValue::Array(array) if array.iter().any(|element| element.span() == *span) => {
            let elements = std::mem::replace(array, DeArray::new());
            *array = elements.into_iter().filter(|element| element.span() != *span).collect();
            true
        }
        DeValue::Array(array) => array.iter_mut().any(|element| remove_from_value(element, span, incomplete)),
        _ => false,
    };
    if removed {
        incomplete.insert(value.span());
    }
    removed
}

pub(super) fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
