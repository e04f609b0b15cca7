//! Adds a fix to serde's messages, which name Rust types and say only what is wrong.
//!
//! What a key accepts is found by trying values, so there is no second list of keys to keep up to date.

use toml::{Table, Value};

use super::table::deserialize_error;

/// Adds advice that depends on the type of the key at `path`, whose `value` caused `error`.
pub(super) fn for_value(path: &[String], value: &Value, error: String) -> String {
    let accepts = |text| {
        deserialize_error(path, replace_numbers(value, text)).is_none_or(|e| e.starts_with("missing field"))
    };
    if error.ends_with("expected a string") && accepts("5s") && !accepts("text") {
        return format!("{error}; use a duration with a unit, such as \"5s\" or \"250ms\"");
    }
    error
}

fn replace_numbers(value: &Value, text: &str) -> Value {
    match value {
        Value::Integer(_) | Value::Float(_) => text.into(),
        Value::Array(items) => Value::Array(items.iter().map(|item| replace_numbers(item, text)).collect()),
        Value::Table(table) => {
            Value::Table(table.iter().map(|(key, item)| (key.clone(), replace_numbers(item, text))).collect())
        }
        other => other.clone(),
    }
}

/// The problem `name: error`, with a fix if one is known.
pub(super) fn problem(name: &str, path: &[String], error: &str) -> String {
    // serde quotes the value, which may be a secret.
    let parts = Vec::from_iter(path.iter().map(String::as_str));
    if (super::app::is_environment(&parts) || parts.last() == Some(&"pass_env"))
        && let Some((_, expected)) = error.rsplit_once(", expected a ")
    {
        return format!("{name}: expected a {expected}");
    }

    if let Some(list) = list_written_as_table(path, error).filter(|_| !name.contains('[')) {
        return format!("{list}: this is a list; start each entry with [[{list}]], in double brackets");
    }
    if let Some(key) = pool_key_on_route(name, error) {
        return format!(
            "{name}: unknown field `{key}`; it belongs in a pool: move it and the backends to \
             [balancer.pool.NAME], and set pool = \"NAME\" in the route"
        );
    }
    let key = name.rsplit('.').next().unwrap_or_default();
    if let Some((found, _)) = error.split_once("expected struct ") {
        let example = match key {
            "bulkhead" => ", such as { in_flight = 100, connections = 500 }",
            "redirect" => ", such as { to = \"https://example.org{path}{query}\", status = 301 }",
            "tls" => ", such as {} for the system's roots or { ca_file = \"ca.pem\" }",
            "rate" => ", such as { rate = \"20/s\", burst = 100 }",
            _ => "",
        };
        return format!("{name}: {found}expected a table{example}");
    }
    if key == "proxy_protocol" && name.starts_with("balancer.pool.") && !error.starts_with("unknown field") {
        return format!(
            "{name}: use \"v1\" or \"v2\", the version that the backends expect, or remove the key"
        );
    }
    if key == "command" && error.ends_with("expected a sequence") {
        return format!("{name}: list the program and each argument, such as [\"node\", \"shop.js\"]");
    }
    if error == "invalid socket address syntax" {
        return format!(
            "{name}: {error}; use IP:PORT, such as \"127.0.0.1:80\", or \"0.0.0.0:80\" for all interfaces"
        );
    }
    format!("{name}: {error}")
}

/// The start of `path` that is a list of tables, if `error` says that it was written as one table.
fn list_written_as_table(path: &[String], error: &str) -> Option<String> {
    if error != "invalid type: map, expected a sequence" {
        return None;
    }
    let empty = || Value::Table(Table::new());
    let mut starts = (1..=path.len()).map(|len| &path[..len]);
    let list = starts.find(|start| deserialize_error(start, empty()).as_deref() == Some(error))?;
    let as_list = deserialize_error(list, Value::Array(vec![empty()]));
    as_list.is_none_or(|error| error.starts_with("missing field")).then(|| list.join("."))
}

fn pool_key_on_route<'a>(name: &str, error: &'a str) -> Option<&'a str> {
    let key = error.strip_prefix("unknown field `")?.split('`').next()?;
    let in_pool = deserialize_error(&["balancer", "pool", "p", key].map(str::to_owned), true.into());
    let is_route = name.starts_with("balancer.route[") && name.ends_with(']');
    (is_route && in_pool.is_none_or(|error| !error.starts_with("unknown field"))).then_some(key)
}

#[cfg(test)]
mod tests {
    use crate::config::table::key_errors;

    #[test]
    fn common_mistakes_get_one_error_with_a_fix() {
        for (text, end) in [
            ("[balancer.route]\nhost = 'a'\nservice = 'a'", "[[balancer.route]], in double brackets"),
            ("[balancer]\ntry_timeout = 5", "\"5s\" or \"250ms\""),
            ("[[balancer.route]]\nidle_timeout = 5", "\"5s\" or \"250ms\""),
            ("[balancer]\nzone = 5", "expected a string"),
            ("[[balancer.route]]\nbulkhead = 5", "a table, such as { in_flight = 100, connections = 500 }"),
            ("[[balancer.route]]\nredirect = 'https://a'", "status = 301 }"),
            ("[balancer.pool.a]\ntls = true", "{ ca_file = \"ca.pem\" }"),
            ("[balancer.pool.a]\nproxy_protocol = true", "backends expect, or remove the key"),
            ("[balancer]\nlisten = ':80'", "\"0.0.0.0:80\" for all interfaces"),
            ("[[balancer.route]]\nsticky_cookie = 'a'", "set pool = \"NAME\" in the route"),
        ] {
            let errors = key_errors(&text.parse().unwrap());
            assert!(errors.len() == 1 && errors[0].ends_with(end), "{text}: {errors:?}");
        }
    }
}
