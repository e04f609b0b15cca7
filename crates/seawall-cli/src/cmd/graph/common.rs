//! Helpers shared by the graph commands: fetching the schema, and parsing and formatting fields.

use clap::Args;
use http::{Method, StatusCode};
use seawall_graph::api::http::wire::Fields;
use seawall_graph::schema::{Field, FieldType, Schema, decode, encode_text};

use crate::cmd::http::{ApiClient, response_error};
use crate::cmd::terminal::escape;
use crate::exit::Failure;

#[derive(Args)]
pub(super) struct IdArgs {
    /// Print int fields as JSON strings, so that jq and JavaScript do not round the ids in them
    #[arg(long)]
    string_ids: bool,
}

impl IdArgs {
    /// Appends the `ids=string` query parameter to `path` if the flag is set.
    pub(super) fn apply(&self, path: &str) -> String {
        match (self.string_ids, path.contains('?')) {
            (false, _) => path.to_owned(),
            (true, false) => format!("{path}?ids=string"),
            (true, true) => format!("{path}&ids=string"),
        }
    }
}

pub(super) async fn fetch_schema(graph: &ApiClient) -> Result<Schema, Failure> {
    let text = fetch_schema_text(graph).await?;
    let invalid_schema = |problems: Vec<String>| {
        Failure::Failed(format!("cannot parse the server's schema: {}", problems.join("; ")))
    };
    Schema::parse(&text).map_err(invalid_schema)
}

pub(super) async fn fetch_schema_text(graph: &ApiClient) -> Result<String, Failure> {
    let response = graph.send(Method::GET, "/v1/schema", None, None).await?;
    if response.status() != StatusCode::OK {
        return Err(response_error(&response));
    }
    String::from_utf8(response.body().to_vec())
        .map_err(|_| Failure::Failed("the server's schema is not valid UTF-8".to_owned()))
}

/// Converts `NAME=VALUE` arguments to JSON values of the types that the schema declares.
pub(super) fn fields(fields: &[Field], args: &[(String, String)]) -> Result<Fields, Failure> {
    let is_bytes =
        |name: &str| fields.iter().any(|field| *field.name == *name && field.field_type == FieldType::Bytes);
    let (bytes, rest): (Vec<_>, Vec<_>) = args.iter().partition(|(name, _)| is_bytes(name));
    let rest: Vec<(&[u8], &[u8])> =
        rest.into_iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())).collect();
    let data = encode_text(fields, &rest).map_err(Failure::Usage)?;
    let mut values: Fields = decode(fields, data.bytes())
        .map(|(field, value)| (field.name.to_string(), value.to_json()))
        .collect();
    // Bytes are base64 both on the command line and in JSON.
    values.extend(bytes.into_iter().map(|(name, value)| (name.clone(), value.clone().into())));
    Ok(values)
}

/// Formats fields as `name=value` pairs, escaped for a terminal.
pub(super) fn format_fields(fields: &Fields) -> String {
    let format_field = |(name, value): (&String, &serde_json::Value)| match value.as_str() {
        Some(text) => format!("{name}={}", escape(text)),
        None => format!("{name}={value}"),
    };
    fields.iter().map(format_field).collect::<Vec<_>>().join("  ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn fields_are_parsed_by_schema_type() {
        let schema = Schema::built_in();
        let kind = |name: &str| schema.object(name).unwrap();
        let args = |all: &[(&str, &str)]| -> Vec<(String, String)> {
            all.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
        };
        let user =
            fields(&kind("user").fields, &args(&[("name", "5"), ("created", "5"), ("private", "true")]));
        assert_eq!(json!(user.unwrap()), json!({"name": "5", "created": 5, "private": true}));
        let media = fields(&kind("media").fields, &args(&[("preview", "/w==")])).unwrap();
        assert_eq!(json!(media), json!({"preview": "/w=="}));
        assert_eq!(format_fields(&media), "preview=/w==");
        for invalid in [("created", "soon"), ("nam", "x")] {
            assert!(
                matches!(fields(&kind("user").fields, &args(&[invalid])), Err(Failure::Usage(_))),
                "{invalid:?}"
            );
        }
    }
}
