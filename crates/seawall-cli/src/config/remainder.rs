//! Validates the rest of a configuration in which some keys are unknown or have the wrong type.
//!
//! Those keys are left out. Nothing more is reported about the route, pool or subsection that held one, because it
//! may only be a consequence: a route with a misspelt `backends` also has no backends.

use seawall_input::edit::insert;
use toml::{Table, Value};

use super::table::{deserialize_error, from_table, leaves};
use super::{Config, app};

/// The problems that `check` finds in the readable part of `table`.
pub(super) fn problems(table: &Table, check: &dyn Fn(&Config) -> Vec<String>) -> Vec<String> {
    let mut incomplete = Vec::new();
    let readable = readable_part(table, &mut incomplete);
    let Ok(mut config) = from_table(readable.clone()) else { return Vec::new() };
    config.origin.apps = app::apply(&mut config, &readable);

    let mut problems = config.with_users_keys(&check(&config));
    problems.retain(|problem| !incomplete.iter().any(|key| is_about(problem, key)));
    problems
}

/// Adds to `incomplete` the key of each part that has lost something.
fn readable_part(table: &Table, incomplete: &mut Vec<String>) -> Table {
    let mut readable = Table::new();
    for (path, mut value) in leaves(table) {
        let mut keys: Vec<&str> = path.iter().map(String::as_str).collect();
        for (i, element) in value.as_array_mut().into_iter().flatten().enumerate() {
            if element.as_table_mut().is_some_and(|element| remove_unreadable(&path, element)) {
                incomplete.push(format!("{}[{i}]", keys.join(".")));
            }
        }

        if is_unreadable(&path, value.clone()) {
            incomplete.push(owner(&keys).join("."));
            if !matches!(keys[..], ["balancer", "pool", _, ..]) {
                continue;
            }
            // Routes refer to the pool, so it has to exist even if this was its only key.
            keys.truncate(3);
            keys.push("backends");
            value = Value::Array(Vec::new());
        }
        // The paths come from one table, so none leads through another's value.
        insert(&mut readable, &keys, value).ok();
    }

    // A section that now lacks a required key cannot be validated at all.
    readable.retain(|name, section| {
        let is_complete = deserialize_error(&[name.to_owned()], section.clone()).is_none();
        if !is_complete {
            incomplete.push(name.to_owned());
        }
        is_complete
    });
    readable
}

/// Returns whether this element of the array at `path` has lost a key.
fn remove_unreadable(path: &[String], element: &mut Table) -> bool {
    if deserialize_error(path, Value::Array(vec![Value::Table(element.clone())])).is_none() {
        return false;
    }

    let count = element.len();
    element.retain(|key, value| {
        let alone = Table::from_iter([(key.to_owned(), value.clone())]);
        !is_unreadable(path, Value::Array(vec![Value::Table(alone)]))
    });
    element.len() < count
}

/// A key alone lacks the required ones beside it, which is no fault of its own.
fn is_unreadable(path: &[String], value: Value) -> bool {
    deserialize_error(path, value).is_some_and(|error| !error.starts_with("missing field"))
}

/// The part whose validity depends on a key: its pool or subsection, or else the key itself.
fn owner<'a>(keys: &'a [&'a str]) -> &'a [&'a str] {
    let depth = if keys.starts_with(&["balancer", "pool"]) { 3 } else { 2 };
    &keys[..keys.len().min(depth)]
}

/// Whether the problem is within `key`, or is a duplicate that a route's lost condition may have caused.
fn is_about(problem: &str, key: &str) -> bool {
    let is_within = problem.strip_prefix(key).is_some_and(|rest| rest.starts_with([':', '.', '[']));
    is_within || (key.starts_with("balancer.route[") && problem.contains("an earlier route"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Failure;

    #[test]
    fn misspelt_key_hides_no_other_problem_and_causes_none() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("bad.toml");
        for (text, expected) in [
            ("up = { wrokers = 1, workers = 257 }", &["up.wrokers", "up.workers"][..]),
            (
                "balancer.route = [{ host = 'a', backend = ['a:1'] }, { host = 'b', backends = ['b'] }]",
                &["balancer.route[0]", "balancer.route[1].backends"],
            ),
            ("[balancer]\nroute = [{ pool = 'a' }]\npool.a.backend = ['a:1']", &["balancer.pool.a.backend"]),
            (
                "up.workers = 257\nbalancer.listener = [{ name = 'a', lisen = '127.0.0.1:1' }]",
                &["balancer.listener[0]", "up.workers"],
            ),
        ] {
            std::fs::write(&file, text).unwrap();
            let Err(Failure::Config(problems)) = Config::load(Some(&file), &[]) else {
                panic!("accepted {text}")
            };
            let keys: Vec<&str> =
                problems.iter().map(|problem| problem.split_once(": ").unwrap().0).collect();
            assert_eq!(keys, expected, "{problems:#?}");
        }
    }
}
