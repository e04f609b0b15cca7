//! Tests of the ranker's HTTP endpoint.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode};
use seawall_feed::rank::server::{VersionedModel, router};
use seawall_feed::rank::wire::{REQUEST_MAX, RankRequest, RankResponse};
use seawall_feed::rank::{CandidateSignals, Model};
use tokio::sync::watch;
use tower::ServiceExt;

const NOW: u32 = 1_800_000_000;

fn built_in(version: u64) -> Arc<VersionedModel> {
    Arc::new(VersionedModel { version, model: Model::built_in() })
}

async fn send(
    models: &watch::Receiver<Arc<VersionedModel>>,
    method: &str,
    body: Vec<u8>,
) -> (StatusCode, Vec<u8>) {
    let request = Request::builder().method(method).uri("/v1/rank").body(Body::from(body)).unwrap();
    let response = router(models.clone()).oneshot(request).await.unwrap();
    let status = response.status();
    (status, to_bytes(response.into_body(), REQUEST_MAX).await.unwrap().to_vec())
}

fn encoded_request(explain: Option<u32>) -> Vec<u8> {
    let post = |ago| CandidateSignals { posted: NOW - ago, ..CandidateSignals::default() };
    RankRequest { now: NOW, candidates: vec![post(9_000), post(60)], explain }.encode()
}

#[tokio::test]
async fn requests_use_the_current_model() {
    let (publish, models) = watch::channel(built_in(0));
    let (status, bytes) = send(&models, "POST", encoded_request(None)).await;
    let response = RankResponse::decode(&bytes).unwrap();
    assert_eq!((status, response.model, response.reasons), (StatusCode::OK, 0, None));
    assert!(response.scores[1] > response.scores[0]);

    publish.send_replace(built_in(7));
    let (_, bytes) = send(&models, "POST", encoded_request(Some(1))).await;
    let response = RankResponse::decode(&bytes).unwrap();
    assert_eq!(response.model, 7);
    assert!(response.reasons.unwrap()[0] > 0.0, "the newer post gains points for recency");
}

#[tokio::test]
async fn invalid_requests_return_error_codes() {
    let (_publish, models) = watch::channel(built_in(0));
    let mut truncated = encoded_request(None);
    truncated.pop();
    for (method, body, status, code) in [
        ("POST", truncated, StatusCode::BAD_REQUEST, "bad_question"),
        ("POST", vec![1; REQUEST_MAX + 1], StatusCode::PAYLOAD_TOO_LARGE, "body_too_large"),
        ("GET", Vec::new(), StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed"),
    ] {
        let (actual, body) = send(&models, method, body).await;
        assert_eq!(actual, status);
        assert!(String::from_utf8(body).unwrap().contains(code), "{code}");
    }
}
