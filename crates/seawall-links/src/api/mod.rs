//! The management API's handlers: parse the request, call the service, encode the response.
//!
//! | request | response |
//! |---|---|
//! | `POST /api/v1/links` [`CreateLink`], `Idempotency-Key` optional | 201 [`Link`]; a replay adds `Idempotent-Replayed: true` |
//! | `GET /api/v1/links?limit=&after=` | 200 [`ListPage`] |
//! | `GET /api/v1/links/{code}` | 200 [`Link`] |
//! | `DELETE /api/v1/links/{code}` | 204, even if already deleted |
//! | `POST /api/v1/import` [`import::ImportRequest`] | 200 [`import::ImportResponse`] |
//! | `GET /api/v1/hot-links` | 200 [`HotLinks`] |
//!
//! Errors are listed in [`problems`].

pub mod import;
pub mod problems;

use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, Request, State};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use http::{HeaderValue, StatusCode};
use seawall_net::problem::Problem;
use seawall_net::{body, idempotency};
use seawall_policy::deadline::Deadline;
use serde::{Deserialize, Serialize};

use crate::name::Name;
use crate::service::{Service, ShortenRequest};
use crate::storage::StoredLink;

pub(crate) use problems::problem;

pub const LIMIT_DEFAULT: usize = 100;
/// Maximum page size. 1,000 links with maximum-length URLs are 8 MB, below the store's result size limit.
pub const LIMIT_MAX: usize = 1000;

/// Maximum number of hot links returned.
const HOT_MAX: usize = 20;

/// The request body of a create.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateLink {
    /// The target URL: absolute, http or https.
    pub url: String,
    /// The requested name, instead of a generated code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alias: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    pub code: String,
    pub short_url: String,
    /// The normalized target URL: `HTTP://Example.org` is stored as `http://example.org/`.
    pub url: String,
    /// Creation time, as RFC 3339 in UTC with milliseconds.
    pub created_at: String,
}

/// One page of links, in an arbitrary but stable order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPage {
    pub links: Vec<Link>,
    /// Cursor to pass as `after` for the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// The links most visited through this process, over roughly the last million visits; older visits count
/// less.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HotLinks {
    /// Most visited first.
    pub links: Vec<HotLink>,
}

/// One frequently visited link.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HotLink {
    pub code: String,
    /// Its share of the visits served from the in-process cache, from 0 to 1.
    pub share: f64,
}

/// State shared by the handlers.
pub(crate) struct Api {
    pub(crate) service: Arc<Service>,
    /// Base URL of short links, without a trailing slash.
    pub(crate) public_url: String,
    pub(crate) body_max: usize,
}

impl Api {
    fn link(&self, link: StoredLink) -> Link {
        Link {
            short_url: format!("{}/{}", self.public_url, link.name),
            code: link.name.to_string(),
            url: link.url,
            created_at: link.created_at.to_string(),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Paging {
    limit: Option<usize>,
    after: Option<String>,
}

pub(crate) async fn create(
    State(api): State<Arc<Api>>,
    Extension(deadline): Extension<Deadline>,
    request: Request,
) -> Result<Response, Problem> {
    let (head, body) = request.into_parts();
    let key = idempotency::key(&head.headers)?;
    let bytes = body::read(&head.headers, body, api.body_max).await?;
    let create = body::parse::<CreateLink>(&bytes)?;
    let shorten_request = ShortenRequest { url: &create.url, alias: create.alias.as_deref(), key };
    let shortened = api.service.shorten(shorten_request, deadline).await.map_err(problem)?;
    let mut response = (StatusCode::CREATED, Json(api.link(shortened.link))).into_response();
    if shortened.replayed {
        response.headers_mut().insert(idempotency::REPLAYED, HeaderValue::from_static("true"));
    }
    Ok(response)
}

pub(crate) async fn list(
    State(api): State<Arc<Api>>,
    paging: Result<Query<Paging>, QueryRejection>,
) -> Result<Json<ListPage>, Problem> {
    let Query(paging) = paging.map_err(|e| problems::bad_query(e.body_text()))?;
    let limit = paging.limit.unwrap_or(LIMIT_DEFAULT);
    if !(1..=LIMIT_MAX).contains(&limit) {
        return Err(problems::bad_query(format!("limit: use 1 to {LIMIT_MAX}, not {limit}")));
    }
    let bad_cursor = || problems::bad_query("after: use the `next` of an earlier page");
    let after = paging.after.map(|text| Name::parse(&text).ok_or_else(bad_cursor)).transpose()?;
    let (links, has_more) = api.service.list(after.as_ref(), limit).await.map_err(problem)?;
    let next = links.last().filter(|_| has_more).map(|last| last.name.to_string());
    Ok(Json(ListPage { links: links.into_iter().map(|link| api.link(link)).collect(), next }))
}

pub(crate) async fn hot_links(State(api): State<Arc<Api>>) -> Json<HotLinks> {
    let keys = api.service.cache.hot_keys(HOT_MAX);
    Json(HotLinks {
        links: keys.into_iter().map(|(code, share)| HotLink { code: code.to_string(), share }).collect(),
    })
}

pub(crate) async fn show(
    State(api): State<Arc<Api>>,
    Path(code): Path<String>,
) -> Result<Json<Link>, Problem> {
    let link = api.service.get(&code).await.map_err(problem)?;
    Ok(Json(api.link(link)))
}

pub(crate) async fn delete(
    State(api): State<Arc<Api>>,
    Extension(deadline): Extension<Deadline>,
    Path(code): Path<String>,
) -> Result<StatusCode, Problem> {
    api.service.delete(&code, deadline).await.map_err(problem)?;
    Ok(StatusCode::NO_CONTENT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cli_request_and_response_bodies_round_trip() {
        let plain = CreateLink { url: "http://x/".to_owned(), alias: None };
        assert_eq!(serde_json::to_string(&plain).unwrap(), r#"{"url":"http://x/"}"#);
        let page: ListPage = serde_json::from_str(r#"{"links":[]}"#).unwrap();
        assert_eq!(page, ListPage { links: vec![], next: None });
    }
}
