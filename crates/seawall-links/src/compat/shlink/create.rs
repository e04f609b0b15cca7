//! Creates short URLs.

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::HeaderMap;
use http::header::ACCEPT;
use seawall_net::body;
use seawall_net::problem::Problem;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::Call;
use super::links::short_url;
use super::parameters::{unsupported, with_time};
use crate::api::{Api, CreateLink};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct NewShortUrl {
    long_url: String,
    custom_slug: Option<String>,
    domain: Option<String>,
    title: Option<String>,
    tags: Option<Vec<String>>,
    valid_since: Option<String>,
    valid_until: Option<String>,
    max_visits: Option<u32>,
    forward_query: Option<bool>,
    find_if_exists: Option<bool>,
    #[serde(flatten)]
    others: Map<String, Value>,
}

impl NewShortUrl {
    fn into_link(mut self, call: &Call) -> Result<CreateLink, Problem> {
        let filled = |text: Option<String>| text.filter(|text| !text.is_empty());
        let alias = filled(self.custom_slug).map(|slug| slug.trim().replace(' ', "-"));
        if alias.is_some() {
            // It applies to generated codes only.
            self.others.remove("shortCodeLength");
        }
        if let Some((name, _)) = self.others.iter().find(|(_, value)| is_set(value)) {
            return Err(unsupported(name));
        }

        Ok(CreateLink {
            url: self.long_url,
            alias,
            domain: filled(self.domain).map(|text| call.host(&text)).transpose()?,
            title: self.title,
            tags: self.tags,
            not_before: filled(self.valid_since).map(with_time),
            expires_at: filled(self.valid_until).map(with_time),
            max_visits: self.max_visits,
            forward_query: self.forward_query.or(Some(true)),
            ..CreateLink::default()
        })
    }
}

/// Apps send every field of their form, also those that ask for nothing.
fn is_set(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::String(text) => !text.is_empty(),
        Value::Object(fields) => fields.values().any(is_set),
        _ => true,
    }
}

pub(super) async fn create(
    State(api): State<Arc<Api>>,
    call: Call,
    headers: HeaderMap,
    content: Body,
) -> Result<Json<Value>, Problem> {
    let client = &call.client;
    client.require_write()?;
    let new: NewShortUrl = body::parse(&body::read(&headers, content, api.body_max).await?)?;
    let reuses = new.find_if_exists == Some(true);
    let new = new.into_link(&call)?;

    let (link, is_new) =
        if reuses { client.find_or_create(&new).await? } else { (client.create(&new).await?, true) };
    if is_new {
        return Ok(Json(short_url(&link, 0, client)));
    }

    let entry = client.with_clicks(link).await?;
    Ok(Json(short_url(&entry.link, entry.total_clicks, client)))
}

/// For programs that can only fill in a URL template.
pub(super) async fn shorten(call: Call, headers: HeaderMap) -> Result<Response, Problem> {
    let accepts_text = headers.get(ACCEPT).is_some_and(|types| types.as_bytes().starts_with(b"text/plain"));
    let is_text =
        call.choice("format", ["json", "txt"])? || accepts_text && call.query.filled("format").is_none();
    let new = NewShortUrl { long_url: call.query.text("longUrl").to_owned(), ..NewShortUrl::default() };

    let link = call.client.create(&new.into_link(&call)?).await?;
    Ok(if is_text {
        call.client.service.domains.short_url(&link.id).into_response()
    } else {
        Json(short_url(&link, 0, &call.client)).into_response()
    })
}
