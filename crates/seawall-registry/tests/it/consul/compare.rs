//! Normalizes responses and finds their differences.

use std::collections::BTreeSet;

use seawall_testkit::http::Response;
use serde_json::{Map, Value, json};

/// Transport-level headers.
const IGNORED_HEADERS: [&str; 5] = ["date", "server", "content-length", "connection", "vary"];
/// Headers and fields whose value differs between two runs of one server.
const VARYING: [&str; 12] = [
    "LTime",
    "LastIndex",
    "LastTerm",
    "StableSince",
    "Hash",
    "CreateTime",
    "x-consul-index",
    "x-consul-lastcontact",
    "x-consul-contenthash",
    "CreateIndex",
    "ModifyIndex",
    "ContentHash",
];
/// Headers and fields that we may send where this Consul does not. Most came with later versions of Consul.
const ADDITIONS: [&str; 11] = [
    "x-consul-effective-consistency",
    "x-consul-index",
    "x-consul-knownleader",
    "x-consul-lastcontact",
    "x-content-type-options",
    "content-security-policy",
    "ExposedPort",
    "Datacenter",
    "seawall-version",
    "x-seawall-datacenter",
    "x-seawall-remote",
];
/// Longer strings are recorded as their prefix and length.
const TEXT_MAX: usize = 160;

/// Status, headers and body, without what varies between runs and without empty fields.
pub(super) fn normalize(path: &str, response: &Response) -> Value {
    let mut headers = Map::new();
    for (name, value) in response.head.lines().skip(1).filter_map(|line| line.split_once(": ")) {
        let name = name.to_ascii_lowercase();
        if !IGNORED_HEADERS.contains(&name.as_str()) {
            headers.insert(name, value.trim_end_matches("; charset=utf-8").into());
        }
    }
    let mut body = match std::str::from_utf8(&response.body) {
        Ok(_) if response.header("content-type") == Some("application/json") => response.json(),
        Ok(text) => text.into(),
        Err(_) => "(binary)".into(),
    };
    // Consul builds these lists from Go maps, in random order.
    let is_unordered = path.starts_with("/v1/catalog/services") || path.starts_with("/v1/agent/health/");
    let mut headers = Value::Object(headers);
    clean(&mut headers, false);
    clean(&mut body, is_unordered);
    // A server's own ports differ on every run.
    for pointer in
        ["/0/ServicePort", "/0/Service/Port", "/0/Port", "/0/Tags/port", "/Member/Port", "/Member/Tags/port"]
    {
        if let Some(port) = body.pointer_mut(pointer).filter(|_| {
            path.ends_with("/consul") || path.contains("/agent/members") || path.ends_with("/self")
        }) {
            *port = "*".into();
        }
    }
    if path.ends_with("/agent/self") {
        // The rest describes the Consul process and its machine.
        body = json!({ "Config": body["Config"], "Member": body["Member"] });
    }
    json!({ "status": response.status, "headers": headers, "body": body })
}

fn clean(value: &mut Value, sort: bool) {
    match value {
        Value::String(text) => *text = mask(text),
        Value::Array(list) => {
            list.iter_mut().for_each(|item| clean(item, sort));
            if sort {
                list.sort_by_key(|item| {
                    item.get("CheckID").or(item.pointer("/Service/ID")).unwrap_or(item).to_string()
                });
            }
        }
        Value::Object(fields) => fields.retain(|name, field| {
            clean(field, sort);
            if VARYING.contains(&name.as_str()) {
                *field = "*".into();
            }
            // In `/catalog/services` a name without tags is not an empty field.
            let is_service_name = field.is_array() && name.starts_with(char::is_lowercase);
            is_service_name || ![json!(null), json!(""), json!([]), json!({})].contains(field)
        }),
        _ => {}
    }
}

/// Replaces UUIDs and loopback ports, and shortens long strings.
fn mask(text: &str) -> String {
    let is_word = |c: char| c.is_ascii_alphanumeric() || "-.:".contains(c);
    let word = |piece: &str| {
        let word = piece.trim_end_matches(|c| !is_word(c));
        let is_uuid = word.len() == 36 && word.matches('-').count() == 4;
        let masked = if is_uuid {
            "(uuid)"
        } else if word.starts_with("127.0.0.1:") {
            "127.0.0.1:*"
        } else {
            word
        };
        format!("{masked}{}", &piece[word.len()..])
    };
    let masked: String = text.split_inclusive(|c| !is_word(c)).map(word).collect();
    match masked.char_indices().nth(TEXT_MAX) {
        Some((end, _)) => format!("{}… ({} bytes)", &masked[..end], masked.len()),
        None => masked,
    }
}

/// JSON pointers to the values that differ between two normalized responses.
pub(super) fn differences(theirs: &Value, ours: &Value) -> Vec<String> {
    let nested = |key: String, theirs: &Value, ours: &Value| -> Vec<String> {
        differences(theirs, ours).iter().map(|rest| format!("/{key}{rest}")).collect()
    };
    match (theirs, ours) {
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            a.iter().zip(b).enumerate().flat_map(|(i, (a, b))| nested(i.to_string(), a, b)).collect()
        }
        (Value::Object(_) | Value::Null, Value::Object(b)) => {
            let added = b.keys().filter(|key| !ADDITIONS.contains(&key.as_str()));
            let keys: BTreeSet<_> = theirs.as_object().into_iter().flat_map(Map::keys).chain(added).collect();
            keys.into_iter().flat_map(|key| nested(key.clone(), &theirs[key], &ours[key])).collect()
        }
        _ if theirs == ours => Vec::new(),
        _ => vec![String::new()],
    }
}

/// Whether `pointer` equals `pattern` or is nested in it.
pub(super) fn is_below(pointer: &str, pattern: &str) -> bool {
    let mut keys = pointer.split('/');
    pattern.split('/').all(|expected| keys.next().is_some_and(|key| expected == "*" || expected == key))
}
