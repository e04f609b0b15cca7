//! One comparison: checks that its selector, operator and value fit together, and evaluates it.

use regex::Regex;

use super::fields::{Kind, Record, Value, lookup};
use super::pattern;
use crate::boolean::parse_bool;

#[derive(Debug, Clone, Copy)]
pub(super) enum Operator {
    Equal,
    /// Also written `contains`.
    In,
    Matches,
    IsEmpty,
}

#[derive(Debug)]
pub(super) struct Comparison {
    kind: Kind,
    selector: Vec<String>,
    test: Test,
    is_negated: bool,
}

/// An operator, with its value converted to the field's type.
#[derive(Debug)]
enum Test {
    Text(String),
    Number(i64),
    Flag(bool),
    Contains(String),
    Matches(Regex),
    IsEmpty,
}

impl Comparison {
    pub(super) fn new(
        kind: Kind,
        selector: Vec<String>,
        operator: Operator,
        is_negated: bool,
        value: &str,
    ) -> Result<Comparison, String> {
        let name = selector.join(".");
        let field = lookup(kind, Record::default(), &selector);
        let field = field.ok_or_else(|| format!("Selector {name:?} is not valid"))?;
        let mismatch = || format!("Failed to coerce value {value:?} for selector {name:?}");
        let test = match (operator, field) {
            (Operator::Equal, Value::Text(_) | Value::Never) => Test::Text(value.to_owned()),
            (Operator::Equal, Value::Number(_)) => Test::Number(parse_integer(value).ok_or_else(mismatch)?),
            (Operator::Equal, Value::Flag(_)) => Test::Flag(parse_bool(value).ok_or_else(mismatch)?),
            (Operator::In, Value::Text(_) | Value::Collection(_) | Value::Never) => {
                Test::Contains(value.to_owned())
            }
            (Operator::Matches, Value::Text(_) | Value::Never) => Test::Matches(pattern::compile(value)?),
            (Operator::IsEmpty, Value::Collection(_) | Value::Records(_)) => Test::IsEmpty,
            _ => return Err(format!("Invalid match operator \"{operator:?}\" for selector {name:?}")),
        };
        Ok(Comparison { kind, selector, test, is_negated })
    }

    pub(super) fn matches(&self, record: Record<'_>) -> bool {
        match &self.selector[..] {
            // The negation is inside: `Checks.Status != passing` means that some check does not pass.
            [first, _, ..] if first == "Checks" => {
                record.checks.iter().any(|check| self.holds(Record::check(check)))
            }
            _ => self.holds(record),
        }
    }

    fn holds(&self, record: Record<'_>) -> bool {
        let result = match (&self.test, lookup(self.kind, record, &self.selector)) {
            (Test::Text(wanted), Some(Value::Text(text))) => text == Some(wanted),
            (Test::Number(wanted), Some(Value::Number(number))) => number == Some(*wanted),
            (Test::Flag(wanted), Some(Value::Flag(flag))) => flag == *wanted,
            (Test::Contains(part), Some(Value::Text(text))) => text.is_some_and(|text| text.contains(part)),
            (Test::Contains(item), Some(Value::Collection(items))) => items.is_some_and(|all| all.has(item)),
            (Test::Matches(pattern), Some(Value::Text(Some(text)))) => pattern.is_match(text),
            // In Consul a missing map key satisfies both `matches` and `not matches`.
            (Test::Matches(_), Some(Value::Text(None))) => return true,
            (Test::IsEmpty, Some(Value::Collection(items))) => items.is_none_or(|all| all.count() == 0),
            (Test::IsEmpty, Some(Value::Records(count))) => count == 0,
            _ => return false,
        };
        result != self.is_negated
    }
}

/// Parses an integer whose prefix gives its base, as Go does.
fn parse_integer(text: &str) -> Option<i64> {
    let lower = text.to_ascii_lowercase();
    let prefixed = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8)].into_iter().find_map(|(prefix, radix)| {
        Some((lower.strip_prefix(prefix).filter(|rest| !rest.is_empty())?, radix))
    });
    let (digits, radix) = prefixed.unwrap_or((text, 10));
    i64::from_str_radix(digits, radix).ok()
}
