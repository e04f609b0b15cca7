//! Forwards searches to the owner process, which alone has the index.

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{DefaultBodyLimit, State};
use axum::response::Response;
use axum::routing::post;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, StatusCode};
use serde::{Deserialize, Serialize};

use super::limits::{HITS_BYTES_MAX, QUERY_BYTES_MAX, SEARCH_TIMEOUT};
use super::{Hits, Query, Search};
use crate::error::ApiError;
use crate::owner::Client;

const SEARCH_PATH: &str = "/-/owner/search";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum SearchResponse {
    Found(Hits),
    #[serde(rename = "refused")]
    Rejected(ApiError),
}

/// Queries the owner. Returns `NotIndexed` if the owner is unknown or does not respond.
pub(super) async fn find(owner: &Client, query: &Query) -> Result<Hits, ApiError> {
    match owner.call_remote::<_, SearchResponse>(SEARCH_PATH, query, SEARCH_TIMEOUT, HITS_BYTES_MAX).await {
        Some(SearchResponse::Found(hits)) => Ok(hits),
        Some(SearchResponse::Rejected(error)) => Err(error),
        None => Err(ApiError::NotIndexed),
    }
}

/// The internal endpoint for forwarded searches. Mount it at the root of the chat port, next to the owner's
/// routes.
pub fn routes(search: &Search) -> Router {
    Router::new()
        .route(SEARCH_PATH, post(handle_search))
        .layer(DefaultBodyLimit::max(QUERY_BYTES_MAX))
        .with_state(search.clone())
}

async fn handle_search(State(search): State<Search>, headers: HeaderMap, body: Bytes) -> Response {
    if let Err(status) = search.0.owner.authorize(&headers) {
        return json_response(status, Body::empty());
    }
    let Ok(query) = serde_json::from_slice::<Query>(&body) else {
        return json_response(StatusCode::BAD_REQUEST, Body::empty());
    };
    let result = search.find_local(query).await.map_or_else(SearchResponse::Rejected, SearchResponse::Found);
    match serde_json::to_vec(&result) {
        Ok(json) => json_response(StatusCode::OK, Body::from(json)),
        Err(_) => json_response(StatusCode::INTERNAL_SERVER_ERROR, Body::empty()),
    }
}

fn json_response(status: StatusCode, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
