//! The ranker's HTTP server. `POST /v1/rank` takes a [`RankRequest`] and returns a [`RankResponse`], both in
//! the [`wire`](super::wire) encoding. It is stateless and sees no ids, so any instance can serve any
//! request.
//!
//! With the query [`HEAVY_QUERY`], the model's trees reorder the best candidates. An older ranker ignores it.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use seawall_net::body;
use seawall_net::problem::Problem;
use tokio::sync::watch;

use super::wire::{REQUEST_MAX, RankRequest, RankResponse};
use super::{Features, Model};

/// The media type of requests and responses.
pub const MEDIA_TYPE: &str = "application/octet-stream";

/// The query that requests the heavy model.
pub const HEAVY_QUERY: &str = "model=heavy";

/// A model with its version. Responses carry the version because scores of different models are not
/// comparable.
#[derive(Debug, Clone, PartialEq)]
pub struct VersionedModel {
    /// Higher is newer; 0 is the built-in model.
    pub version: u64,
    pub model: Model,
}

/// Builds the router. Each request uses the model that is current once its body has arrived.
pub fn router(models: watch::Receiver<Arc<VersionedModel>>) -> Router {
    let method_not_allowed = || async { Problem::method_not_allowed("use POST") };
    Router::new().route("/v1/rank", post(rank).fallback(method_not_allowed)).with_state(models)
}

async fn rank(
    State(models): State<watch::Receiver<Arc<VersionedModel>>>,
    request: Request,
) -> Result<Response, Problem> {
    let (parts, body) = request.into_parts();
    let bytes = body::read(&parts.headers, body, REQUEST_MAX).await?;
    let rank_request = RankRequest::decode(&bytes)
        .map_err(|error| Problem::new(StatusCode::BAD_REQUEST, "bad_question", error.to_string()))?;
    let current = Arc::clone(&models.borrow());
    let response = score(&current, &rank_request, parts.uri.query() == Some(HEAVY_QUERY));
    Ok(([(CONTENT_TYPE, MEDIA_TYPE)], response.encode()).into_response())
}

/// Scores a request. In-process callers can use it directly.
#[must_use]
pub fn score(current: &VersionedModel, rank_request: &RankRequest, is_heavy: bool) -> RankResponse {
    let features = Features::extract(&rank_request.candidates, rank_request.now);
    let mut scores = current.model.scores(&features);
    if is_heavy {
        current.model.rerank(&features, &mut scores);
    }
    RankResponse {
        model: current.version,
        scores,
        reasons: rank_request.explain.map(|index| current.model.reasons(&features, index as usize)),
    }
}
