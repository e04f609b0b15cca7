//! Tests of the ranker's HTTP endpoint and its client.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode};
use axum::middleware::{Next, from_fn};
use axum::response::IntoResponse;
use seawall_cluster::{Discovery, discovery};
use seawall_feed::Config;
use seawall_feed::degradation::Degradation;
use seawall_feed::home::rank::RankerClient;
use seawall_feed::rank::server::{VersionedModel, router};
use seawall_feed::rank::wire::{REQUEST_MAX, RankRequest, RankResponse};
use seawall_feed::rank::{CandidateSignals, Model};
use seawall_policy::deadline::Deadline;
use seawall_testkit::wait::HANG;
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

#[tokio::test]
async fn client_falls_back_from_heavy_to_light_to_nothing() {
    let text = r#"{"format": 2, "weights": {"newness": 1},
        "heavy": {"gain": {"value": 1, "low": 1, "high": 1}, "trees": [["likes", 0.5, 0, 100]]}}"#;
    let model = Model::parse(text.as_bytes()).unwrap();
    let (_publish, models) = watch::channel(Arc::new(VersionedModel { version: 1, model }));
    // 1 fails the calls for the heavy model, and 2 all calls.
    let (fault, faults) = watch::channel(0);
    let inject = move |request: axum::extract::Request, next: Next| {
        let fails = *faults.borrow() + u8::from(request.uri().query().is_some()) >= 2;
        async move {
            if fails { StatusCode::INTERNAL_SERVER_ERROR.into_response() } else { next.run(request).await }
        }
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let serving = axum::serve(listener, router(models.clone()).layer(from_fn(inject)));

    let (host, cache_dir) = (seawall_testkit::host("feed"), tempfile::tempdir().unwrap());
    host.tasks.critical("ranker", async move { serving.await.unwrap() });
    let config = discovery::Config { registry: Vec::new(), ..discovery::Config::default() };
    let settings = discovery::Settings { config, token: None, cache_dir: cache_dir.path().to_owned() };
    let (discovery, defaults) = (Discovery::start(settings, &host), Config::default());
    let degradation = Degradation::new(defaults.degradation, host.clock.now());
    let client = RankerClient::new(addr, defaults.rank_breaker, HANG, &discovery, &host)
        .with_heavy(models, degradation.clone());
    let post = |ago, likes| CandidateSignals { posted: NOW - ago, likes, ..CandidateSignals::default() };
    let request = RankRequest { now: NOW, candidates: vec![post(9_000, 1), post(60, 0)], explain: None };
    let is_heavy = async || {
        let response = client.rank(&request, Deadline::after(host.clock.now(), HANG)).await;
        response.map(|response| response.scores[0] > response.scores[1])
    };

    assert_eq!(is_heavy().await, Some(true));
    degradation.pin(Some(1), host.clock.now()).unwrap();
    assert_eq!(is_heavy().await, Some(false));
    degradation.pin(Some(0), host.clock.now()).unwrap();
    assert_eq!(is_heavy().await, Some(true));
    fault.send_replace(1);
    assert_eq!(is_heavy().await, Some(false));
    fault.send_replace(2);
    assert_eq!(is_heavy().await, None);
}
