//! The configuration as a TOML table: overrides, merging over the defaults, and an error for each key at fault.

use seawall_input::edit::insert;
use toml::{Table, Value};

use super::{Config, advice, policies, renamed};
use crate::exit::Failure;

/// Parses TOML. A syntax error is reported as a single problem with its line number.
pub(crate) fn parse(text: &str, name: &str) -> Result<Table, Failure> {
    text.parse().map_err(|e: toml::de::Error| {
        let before = e.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let line = before.matches('\n').count() + 1;
        Failure::Config(vec![format!("{name}:{line}: {}", one_line(e.message()))])
    })
}

/// Removes and returns a section. A value that is not a table has already been reported.
pub(super) fn take_section(table: &mut Table, section: &str) -> Table {
    match table.remove(section) {
        Some(Value::Table(section)) => section,
        _ => Table::new(),
    }
}

/// Applies one `key=value` override. The value is parsed as TOML, falling back to a plain string.
pub(super) fn apply_override(table: &mut Table, setting: &str) -> Result<(), String> {
    let Some((key, text)) = setting.split_once('=') else {
        return Err(format!("--set {setting}: expected key=value, for example --set links.shards=4"));
    };
    let value = parse_value(text).unwrap_or_else(|| Value::String(text.to_owned()));
    let key = renamed::current_key(key.trim());
    let path: Vec<&str> = key.split('.').collect();
    if policies::SECTIONS.contains(&path[0]) && path.len() > 1 {
        return Err(format!(
            "--set {setting}: policies cannot be defined with --set; define them in the configuration file"
        ));
    }
    insert(table, &path, value).map_err(|error| format!("--set {setting}: {error}"))
}

pub(super) fn parse_value(text: &str) -> Option<Value> {
    format!("v = {text}").parse::<Table>().ok()?.remove("v")
}

/// Reports unknown keys and type errors. Each key is checked separately against the defaults, so that one
/// error does not hide the next.
pub(super) fn key_errors(table: &Table) -> Vec<String> {
    let mut errors: Vec<String> = leaves(table)
        .into_iter()
        .flat_map(|(path, value)| {
            let name = path.join(".").replace("degradation.rung", "degradation.level");
            match value {
                // Check each element of an array of tables separately.
                Value::Array(sections) if sections.iter().any(Value::is_table) => sections
                    .into_iter()
                    .enumerate()
                    .flat_map(|(i, section)| element_errors(&format!("{name}[{i}]"), &path, section))
                    .collect(),
                value => Vec::from_iter(isolated_error(&path, &value).map(|error| (name, path, error))),
            }
        })
        .map(|(name, path, error)| {
            // serde does not list the fields of a section that has a flattened part.
            if error == format!("unknown field `{}`", path.get(1).unwrap_or(&name)) {
                let default = Table::try_from(Config::default()).unwrap_or_default();
                let keys = default.get(&path[0]).and_then(Value::as_table).into_iter().flat_map(Table::keys);
                let keys: Vec<String> = keys.map(|key| format!("`{key}`")).collect();
                return format!("{name}: {error}, expected one of {}", keys.join(", "));
            }
            advice::problem(&name, &path, &error)
        })
        .collect();
    // Each key of a section in the wrong brackets gives the same error.
    errors.dedup();
    errors
}

/// The error of a configuration that sets only `path`.
fn isolated_error(path: &[String], value: &Value) -> Option<String> {
    deserialize_error(path, value.clone()).map(|error| advice::for_value(path, value, error))
}

/// The same in serde's words.
pub(super) fn deserialize_error(path: &[String], value: Value) -> Option<String> {
    let isolated =
        path.iter().rev().fold(value, |inner, key| Value::Table(Table::from_iter([(key.clone(), inner)])));
    from_table(isolated.as_table()?.clone()).err()
}

/// The errors of one element of the array at `path`, as (name, path, error), by key where one is at fault.
fn element_errors(name: &str, path: &[String], element: Value) -> Vec<(String, Vec<String>, String)> {
    let error_of = |element| isolated_error(path, &Value::Array(vec![element]));
    let Some(whole) = error_of(element.clone()) else { return Vec::new() };
    let mut errors = Vec::new();
    for (key, value) in element.as_table().into_iter().flatten() {
        let alone = Value::Table(Table::from_iter([(key.clone(), value.clone())]));
        // A key alone lacks the element's required ones.
        if let Some(error) = error_of(alone).filter(|error| !error.starts_with("missing field")) {
            let is_unknown = error.starts_with(&format!("unknown field `{key}`"));
            errors.push((
                if is_unknown { name.to_owned() } else { format!("{name}.{key}") },
                path.to_vec(),
                error,
            ));
        }
    }
    if errors.is_empty() { vec![(name.to_owned(), path.to_vec(), whole)] } else { errors }
}

/// Merges `table` over the defaults and deserializes the result.
///
/// Merging first ensures that setting one key of a section never changes another.
pub(super) fn from_table(table: Table) -> Result<Config, String> {
    let mut merged = Table::try_from(Config::default()).map_err(|e| one_line(&e.to_string()))?;
    merge(&mut merged, table);
    Value::Table(merged).try_into().map_err(|e: toml::de::Error| one_line(e.message()))
}

fn merge(base: &mut Table, overrides: Table) {
    for (key, value) in overrides {
        match (base.get_mut(&key), value) {
            (Some(Value::Table(base)), Value::Table(overrides)) if !is_tagged_enum(base) => {
                merge(base, overrides)
            }
            (_, value) => {
                base.insert(key, value);
            }
        }
    }
}

/// Whether the table is a tagged enum, recognised by a default that contains only `kind`. Each variant has
/// its own keys, so the table is replaced instead of merged.
fn is_tagged_enum(default: &Table) -> bool {
    default.len() == 1 && default.contains_key("kind")
}

/// Flattens the table into key paths and values. A tagged enum counts as one value.
pub(super) fn leaves(table: &Table) -> Vec<(Vec<String>, Value)> {
    // `from_table` reports defaults that cannot be serialized.
    let mut default = Table::try_from(Config::default()).unwrap_or_default();
    // A pool's policies have the same shape as the balancer's.
    let pools = table.get("balancer").and_then(|balancer| balancer.get("pool")?.as_table());
    if let (Some(pools), Some(Value::Table(balancer))) = (pools, default.get_mut("balancer")) {
        let pools = pools.keys().map(|name| (name.clone(), Value::Table(balancer.clone()))).collect();
        balancer.insert("pool".to_owned(), Value::Table(pools));
    }
    let mut leaves = Vec::new();
    collect(table, Some(&default), &mut Vec::new(), &mut leaves);
    leaves
}

fn collect(
    table: &Table,
    default: Option<&Table>,
    path: &mut Vec<String>,
    leaves: &mut Vec<(Vec<String>, Value)>,
) {
    for (key, value) in table {
        path.push(key.clone());
        let default = default.and_then(|d| d.get(key)).and_then(Value::as_table);
        match value {
            Value::Table(inner) if !inner.is_empty() && !default.is_some_and(is_tagged_enum) => {
                collect(inner, default, path, leaves);
            }
            leaf => leaves.push((path.clone(), leaf.clone())),
        }
        path.pop();
    }
}

pub(super) fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
