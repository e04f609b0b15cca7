//! Encodes a result or an error in the format that the client chose.

use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use quick_xml::escape::escape;
use seawall_net::page::Form;
use seawall_net::problem::Problem;
use serde::{Serialize, Serializer};
use serde_json::{Map, Value, json};

use crate::api::problems::bad_query;

const CALLBACK_LEN_MAX: usize = 128;

pub(super) struct Reply {
    pub(super) fields: Value,
    /// The body for `format=simple`.
    pub(super) simple: String,
}

pub(super) enum Format {
    Xml,
    Json,
    Jsonp { callback: String },
    Simple,
}

impl Format {
    pub(super) fn of(form: &Form) -> Result<Format, Problem> {
        let is_name = |name: &&str| {
            name.len() <= CALLBACK_LEN_MAX
                && name.chars().all(|c| c.is_ascii_alphanumeric() || "_$.".contains(c))
        };
        match form.text("format") {
            "" | "xml" => Ok(Format::Xml),
            "json" => Ok(Format::Json),
            "jsonp" => match form.filled("callback").or(form.filled("jsonp")).filter(is_name) {
                Some(callback) => Ok(Format::Jsonp { callback: callback.to_owned() }),
                None => Err(bad_query("callback: use the name of a function")),
            },
            // As in YOURLS, so clients also send `txt` or `text`.
            _ => Ok(Format::Simple),
        }
    }

    pub(super) fn success(&self, reply: &Reply) -> Response {
        // A `Value` always serialises.
        let json = || serde_json::to_string(&Ordered(&reply.fields)).unwrap_or_default();
        let (media_type, body) = match self {
            Format::Xml => {
                let root = element("root", &reply.fields);
                ("application/xml", format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n{root}\n"))
            }
            Format::Json => ("application/json", json()),
            Format::Jsonp { callback } => ("application/javascript", format!("{callback}({})", json())),
            Format::Simple => ("text/plain", reply.simple.clone()),
        };
        ([(CONTENT_TYPE, format!("{media_type}; charset=utf-8"))], body).into_response()
    }

    pub(super) fn failure(&self, problem: Problem) -> Response {
        let status = match problem.status {
            StatusCode::UNAUTHORIZED => StatusCode::FORBIDDEN,
            StatusCode::CONFLICT => StatusCode::BAD_REQUEST,
            status => status,
        };
        let code = match problem.code {
            "alias_taken" | "bad_alias" => "keyword",
            "bad_url" | "bad_scheme" => "nourl",
            "own_domain" => "noloop",
            code => code,
        };
        // Clients compare or split this text.
        let message =
            if code == "link_not_found" { "Error: short URL not found" } else { problem.message.as_str() };
        let fields = json!({
            "status": "fail",
            "code": format!("error:{code}"),
            "message": message,
            "errorCode": status.as_str(),
            "statusCode": status.as_str(),
        });

        let mut response = self.success(&Reply { fields, simple: message.to_owned() });
        *response.status_mut() = status;
        if let Some(seconds) = problem.retry_after {
            response.headers_mut().insert(RETRY_AFTER, seconds.into());
        }
        // During a restart, this tells whether the request can be served again.
        response.extensions_mut().insert(problem);
        response
    }
}

/// Puts `link_2` before `link_10`: clients take the order of the fields for the ranking.
fn in_order(fields: &Map<String, Value>) -> impl Iterator<Item = (&String, &Value)> {
    let mut fields: Vec<_> = fields.iter().collect();
    fields.sort_by_key(|(name, _)| name.len());
    fields.into_iter()
}

struct Ordered<'a>(&'a Value);

impl Serialize for Ordered<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Object(fields) => {
                out.collect_map(in_order(fields).map(|(name, value)| (name, Ordered(value))))
            }
            value => value.serialize(out),
        }
    }
}

fn element(name: &str, value: &Value) -> String {
    let is_forbidden = |c: char| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}');
    let content: String = match value {
        Value::Object(fields) => in_order(fields).map(|(name, value)| element(name, value)).collect(),
        Value::String(text) => escape(text.as_str()).replace(is_forbidden, "\u{fffd}"),
        value => value.to_string(),
    };
    format!("<{name}>{content}</{name}>")
}
