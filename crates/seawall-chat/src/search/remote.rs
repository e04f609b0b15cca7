//! Forwards a search to the owner of its guild.

use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, RawQuery, State};
use axum::routing::post;
use axum::{Json, Router};
use http::StatusCode;
use seawall_cluster::ownership::{Member, Ownership};
use serde::{Deserialize, Serialize};

use super::limits::{HITS_BYTES_MAX, QUERY_BYTES_MAX, SEARCH_TIMEOUT};
use super::{Hits, Query, Search};
use crate::error::ApiError;

const SEARCH_PATH: &str = "/-/owner/search";
/// Marks a search that must not be passed on. A release without ranges sends all its searches to one member, unmarked.
const ROUTED: &str = "routed";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum SearchResponse {
    Found(Hits),
    #[serde(rename = "refused")]
    Rejected(ApiError),
}

/// Queries `owner`. Returns `NotIndexed` if it does not respond.
pub(super) async fn find(ownership: &Ownership, owner: &Member, query: &Query) -> Result<Hits, ApiError> {
    let path = format!("{SEARCH_PATH}?{ROUTED}");
    match ownership.call_json(owner, &path, query, SEARCH_TIMEOUT, HITS_BYTES_MAX).await {
        Ok(SearchResponse::Found(hits)) => Ok(hits),
        Ok(SearchResponse::Rejected(error)) => Err(error),
        Err(_) => Err(ApiError::NotIndexed),
    }
}

/// The endpoint for forwarded searches, which needs this process's key. Mount it at the root of the chat port.
pub fn routes(search: &Search) -> Router {
    let router =
        Router::new().route(SEARCH_PATH, post(handle_search)).layer(DefaultBodyLimit::max(QUERY_BYTES_MAX));
    search.0.ownership.protect(router.with_state(search.clone()))
}

async fn handle_search(
    State(search): State<Search>,
    RawQuery(parameters): RawQuery,
    body: Bytes,
) -> Result<Json<SearchResponse>, StatusCode> {
    let query = serde_json::from_slice::<Query>(&body).map_err(|_| StatusCode::BAD_REQUEST)?;
    let is_routed = parameters.as_deref() == Some(ROUTED);
    let result = if is_routed { search.find_local(query).await } else { search.find(query).await };
    Ok(Json(result.map_or_else(SearchResponse::Rejected, SearchResponse::Found)))
}
