//! Says what is wrong with a query string or a JSON body, in a client's terms.
//!
//! serde's errors are only text, and name Rust's types. This module rewords those that it knows, and keeps the others.

use axum::extract::rejection::QueryRejection;
use serde::de::DeserializeOwned;

/// The standard library's parse errors, and their replacements.
const PARSE_ERRORS: [(&str, &str); 8] = [
    ("invalid digit found in string", "must be a whole number, in digits only"),
    ("cannot parse integer from empty string", "must be a whole number"),
    ("number too large to fit in target type", "the number is too large"),
    ("number too small to fit in target type", "the number is too small"),
    ("number would be zero for non-zero type", "must not be 0"),
    ("invalid float literal", "must be a number"),
    ("cannot parse float from empty string", "must be a number"),
    ("provided string was not `true` or `false`", "must be `true` or `false`"),
];

/// Names the query parameter that was rejected, and what it must be.
#[must_use]
pub fn describe_query(rejection: &QueryRejection) -> String {
    let text = rejection.body_text();
    let text = text.strip_prefix("Failed to deserialize query string: ").unwrap_or(&text);
    for (original, plain) in PARSE_ERRORS {
        if let Some(parameter) = text.strip_suffix(original) {
            return format!("{parameter}{plain}");
        }
    }

    text.replacen(" field `", " parameter `", 1).replacen("unknown variant `", "unknown value `", 1)
}

/// Names the field of `json` that caused `error`, and what it must be. Parses again to find the field, so that valid
/// bodies do not pay for tracking it.
pub(crate) fn describe_json<T: DeserializeOwned>(json: &[u8], error: &serde_json::Error) -> String {
    let mut deserializer = serde_json::Deserializer::from_slice(json);
    let tracked: Result<T, _> = serde_path_to_error::deserialize(&mut deserializer);
    let path = tracked.err().map(|error| error.path().to_string());
    describe_field(path.as_deref().filter(|path| *path != "."), error)
}

/// `path` is `None` for the whole body.
fn describe_field(path: Option<&str>, error: &serde_json::Error) -> String {
    let text = error.to_string();
    let position = format!(" at line {} column {}", error.line(), error.column());
    let reason = text.strip_suffix(position.as_str()).unwrap_or(&text);

    let subject = path.unwrap_or("the body");
    // serde reads an array as a struct's fields in order.
    if reason.starts_with("invalid length ") && reason.contains(", expected struct ") {
        return format!("{subject}: must be an object, not an array");
    }

    let mismatch = reason.strip_prefix("invalid type: ").or_else(|| reason.strip_prefix("invalid value: "));
    if let Some((found, expected)) = mismatch.and_then(|rest| rest.rsplit_once(", expected ")) {
        return format!("{subject}: must be {}, not {}", json_term(expected), json_term(found));
    }

    let reason = reason.replacen("unknown variant `", "unknown value `", 1);
    match path {
        Some(path) => format!("{path}: {reason}"),
        None => reason,
    }
}

/// The JSON term for one of serde's.
fn json_term(term: &str) -> &str {
    match term {
        "u8" => "a whole number from 0 to 255",
        "u16" => "a whole number from 0 to 65535",
        "u32" => "a whole number from 0 to 4294967295",
        "u64" | "usize" => "a whole number from 0",
        "i32" => "a whole number from -2147483648 to 2147483647",
        "i64" => "a whole number",
        "f32" | "f64" => "a number",
        "a boolean" => "`true` or `false`",
        "a sequence" | "sequence" => "an array",
        "a map" | "map" => "an object",
        _ if term.starts_with("struct ") || term.starts_with("internally tagged enum ") => "an object",
        _ => term,
    }
}

#[cfg(test)]
mod tests {
    use axum::extract::Query;
    use http::Uri;
    use serde::Deserialize;

    use super::*;
    use crate::body;

    #[derive(Debug, Deserialize)]
    #[serde(rename_all = "lowercase")]
    enum Sort {
        Newest,
    }

    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields)]
    #[expect(dead_code, reason = "only deserialized")]
    struct Input {
        limit: Option<usize>,
        data: Option<bool>,
        sort: Option<Sort>,
        ports: Option<Vec<u16>>,
    }

    #[test]
    fn query_error_names_the_parameter_and_what_it_must_be() {
        for (query, expected) in [
            ("limit=x", "limit: must be a whole number, in digits only"),
            ("limit=", "limit: must be a whole number"),
            ("limit=99999999999999999999", "limit: the number is too large"),
            ("data=1", "data: must be `true` or `false`"),
            ("sort=oldest", "sort: unknown value `oldest`, expected `newest`"),
            ("page=2", "unknown parameter `page`, expected one of `limit`, `data`, `sort`, `ports`"),
            ("limit=1&limit=2", "duplicate parameter `limit`"),
        ] {
            let uri: Uri = format!("/?{query}").parse().unwrap();
            let message = describe_query(&Query::<Input>::try_from_uri(&uri).unwrap_err());
            assert!(message.ends_with(expected) && !message.contains("deserialize"), "{query}: {message}");
        }
    }

    #[test]
    fn body_error_names_the_field_and_what_it_must_be() {
        for (json, expected) in [
            (r#"{"limit":"5"}"#, r#"limit: must be a whole number from 0, not string "5""#),
            (r#"{"limit":-1}"#, "limit: must be a whole number from 0, not integer `-1`"),
            (r#"{"data":[]}"#, "data: must be `true` or `false`, not an array"),
            (r#"{"ports":[1,null]}"#, "ports[1]: must be a whole number from 0 to 65535, not null"),
            (r#"{"sort":"oldest"}"#, "sort: unknown value `oldest`, expected `newest`"),
            ("[]", "the body: must be an object, not an array"),
            ("5", "the body: must be an object, not integer `5`"),
        ] {
            let problem = body::parse::<Input>(json.as_bytes()).unwrap_err();
            assert_eq!((problem.code, problem.message.as_str()), ("bad_body", expected));
        }
    }
}
