//! Reads Consul's policies and configuration files, which are HCL 1 or JSON, into JSON values.
//!
//! Labels and nested objects mean the same: `a "b" { c = 1 }` gives `{"a": {"b": {"c": 1}}}`. A name that is repeated
//! gives a list. `hcl-edit` parses the text, once `dialect` has respelled it as HCL 2.

mod dialect;

use hcl_edit::expr::{Expression, Object};
use serde_json::{Map, Value};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {cause}")]
pub struct HclError {
    line: usize,
    cause: String,
}

/// Parses a document.
///
/// # Errors
/// It is malformed, nested more than 16 levels deep, or has more than 4,096 entries in one object.
pub fn parse(text: &str) -> Result<Map<String, Value>, HclError> {
    let respelled = dialect::respell(text.trim_start_matches('\u{feff}'))?;
    let document = hcl_edit::parser::parse_expr(&respelled)
        .map_err(|error| HclError { line: error.location().line(), cause: error.message().to_owned() })?;

    let not_literal = || HclError { line: 1, cause: "only literal values are supported".to_owned() };
    document.as_object().and_then(object).ok_or_else(not_literal)
}

fn value(expression: &Expression) -> Option<Value> {
    Some(match expression {
        Expression::Null(_) => Value::Null,
        Expression::Bool(_) => expression.as_bool()?.into(),
        Expression::Number(_) => expression.as_number()?.to_string().parse::<Value>().ok()?,
        Expression::Array(items) => Value::Array(items.iter().map(value).collect::<Option<_>>()?),
        Expression::Object(items) => Value::Object(object(items)?),
        _ => expression.as_str()?.into(),
    })
}

fn object(items: &Object) -> Option<Map<String, Value>> {
    let mut fields = Map::new();
    for (key, item) in items.iter() {
        let path: Vec<&str> =
            key.as_expr()?.as_array()?.iter().skip(1).map(Expression::as_str).collect::<Option<_>>()?;
        let (name, labels) = path.split_first()?;

        let mut new = value(item.expr())?;
        for label in labels.iter().rev() {
            new = Value::Object(Map::from_iter([((*label).to_owned(), new)]));
        }
        if let Some(old) = fields.remove(*name) {
            let mut all = into_list(old);
            all.extend(into_list(new));
            new = Value::Array(all);
        }
        fields.insert((*name).to_owned(), new);
    }
    Some(fields)
}

fn into_list(value: Value) -> Vec<Value> {
    match value {
        Value::Array(items) => items,
        single => vec![single],
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_spelling_is_read() {
        let rule = json!({"key": {"é\"": {"policy": "read"}}});
        for (text, expected) in [
            ("# nothing", json!({})),
            (r#"key "é\"" { policy = "read" }"#, rule.clone()),
            ("\u{feff}# a\r\nkey /* b */ \"é\\\"\"\r\n{\r\n\tpolicy=\"read\", // c\r\n}", rule.clone()),
            (r#""key" = { "é\"" { policy = "read" } }"#, rule.clone()),
            ("\n{\"key\": {\"\\u00e9\\\"\": {\"policy\": \"read\"}}}\n", rule),
            ("a { b = 1 c = -2.5, for = true } a {}", json!({"a": [{"b": 1, "c": -2.5, "for": true}, {}]})),
            ("a = [\n{ b = null },\n[],\n]\na = [1]", json!({"a": [{"b": null}, [], 1]})),
            (r#"a = "${b} $${c} %{d} \/ \ud83d\ude00""#, json!({"a": "${b} $${c} %{d} / 😀"})),
            ("a = <<E\n \"b\"\nE\nc = <<-E\n  d\n   e\n  E\n", json!({"a": " \"b\"\n", "c": "d\n e\n"})),
        ] {
            assert_eq!(Value::Object(parse(text).unwrap()), expected, "{text}");
        }
    }

    #[test]
    fn errors_name_their_line() {
        for (text, error) in [
            ("\nkey \"a\" {", "line 2: unexpected end"),
            ("a = 1\nb", "line 2: unexpected end"),
            ("acl = read", "line 1: expected a value"),
            ("a = 1 }", "line 1: expected a name"),
            ("a = \"b\nc = 1", "line 1: expected a value"),
            ("a = 1\n\nb = \"\\q\"", "line 3: "),
            ("{} a = 1", "line 1: unexpected text"),
            (&format!("a = {}", "[".repeat(100_000)), "line 1: nested too deeply"),
            (&"a ".repeat(100), "line 1: expected `=`"),
            (&"a = 1 ".repeat(5000), "line 1: too many entries"),
        ] {
            let found = parse(text).unwrap_err().to_string();
            assert!(found.starts_with(error), "{found}, not {error}");
        }
    }
}
