//! What all commands of the graph share: its schema, and fields from text and back.

use clap::Args;
use http::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use seawall_graph::api::http::wire::Fields;
use seawall_graph::schema::{Field, FieldType, Schema, decode, encode_text};

use crate::cmd::http::{Peer, refused};
use crate::cmd::terminal::plain;
use crate::exit::Failure;

#[derive(Args)]
pub(super) struct IdArgs {
    /// Print int fields as JSON strings, so that jq and JavaScript do not round the ids in them
    #[arg(long)]
    string_ids: bool,
}

impl IdArgs {
    /// `path` with the query parameter for this choice.
    pub(super) fn apply(&self, path: &str) -> String {
        match (self.string_ids, path.contains('?')) {
            (false, _) => path.to_owned(),
            (true, false) => format!("{path}?ids=string"),
            (true, true) => format!("{path}&ids=string"),
        }
    }
}

/// The schema the server uses.
pub(super) async fn schema(graph: &Peer) -> Result<Schema, Failure> {
    let text = schema_text(graph).await?;
    let unreadable = |wrong: Vec<String>| Failure::Failed(format!("unreadable schema: {}", wrong.join("; ")));
    Schema::parse(&text).map_err(unreadable)
}

pub(super) async fn schema_text(graph: &Peer) -> Result<String, Failure> {
    let answer = graph.send(Method::GET, "/v1/schema", None, None).await?;
    if answer.status() != StatusCode::OK {
        return Err(refused(&answer));
    }
    String::from_utf8(answer.body().to_vec()).map_err(|_| Failure::Failed("the schema is no text".to_owned()))
}

/// A part of a path.
pub(super) fn part(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// Fields given as text, as JSON carries them.
pub(super) fn fields(fields: &[Field], given: &[(String, String)]) -> Result<Fields, Failure> {
    let is_bytes =
        |name: &str| fields.iter().any(|field| *field.name == *name && field.holds == FieldType::Bytes);
    let (bytes, rest): (Vec<_>, Vec<_>) = given.iter().partition(|(name, _)| is_bytes(name));
    let rest: Vec<(&[u8], &[u8])> =
        rest.into_iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())).collect();
    let data = encode_text(fields, &rest).map_err(Failure::Usage)?;
    let mut read: Fields = decode(fields, data.bytes())
        .map(|(field, value)| (field.name.to_string(), value.to_json()))
        .collect();
    // In base64 here as there.
    read.extend(bytes.into_iter().map(|(name, value)| (name.clone(), value.clone().into())));
    Ok(read)
}

/// Fields as `name=value`, one after the other, fit for a terminal.
pub(super) fn shown(fields: &Fields) -> String {
    let one = |(name, value): (&String, &serde_json::Value)| match value.as_str() {
        Some(text) => format!("{name}={}", plain(text)),
        None => format!("{name}={value}"),
    };
    fields.iter().map(one).collect::<Vec<_>>().join("  ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn fields_are_read_as_the_schema_says() {
        let schema = Schema::built_in();
        let kind = |name: &str| schema.object(name).unwrap();
        let given = |all: &[(&str, &str)]| -> Vec<(String, String)> {
            all.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
        };
        let user =
            fields(&kind("user").fields, &given(&[("name", "5"), ("created", "5"), ("private", "true")]));
        assert_eq!(json!(user.unwrap()), json!({"name": "5", "created": 5, "private": true}));
        let media = fields(&kind("media").fields, &given(&[("preview", "/w==")])).unwrap();
        assert_eq!(json!(media), json!({"preview": "/w=="}));
        assert_eq!(shown(&media), "preview=/w==");
        for odd in [("created", "soon"), ("nam", "x")] {
            assert!(
                matches!(fields(&kind("user").fields, &given(&[odd])), Err(Failure::Usage(_))),
                "{odd:?}"
            );
        }
    }
}
