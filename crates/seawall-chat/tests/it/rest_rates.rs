//! Rate limits as clients see them: the headers on every response, and the format of a 429.

use std::time::Duration;

use seawall_chat::api::Rates;
use seawall_policy::rate::{Per, Policy, Rate};
use serde_json::{Value, json};

use crate::rest_support::{ApiResponse, chat_with, fixture, no_limits, setup};

const HEADERS: [&str; 5] = [
    "x-ratelimit-limit",
    "x-ratelimit-remaining",
    "x-ratelimit-reset",
    "x-ratelimit-reset-after",
    "x-ratelimit-bucket",
];

fn number(response: &ApiResponse, name: &str) -> f64 {
    response.header(name).unwrap_or_else(|| panic!("no {name}: {response:?}")).parse().unwrap()
}

#[tokio::test]
async fn every_response_has_rate_limit_headers() {
    let (chat, fixture) = setup().await;
    let token = &fixture.member.token;
    let c = &fixture.general;
    for (method, path, body) in [
        ("GET", "/gateway".to_owned(), Value::Null),
        ("GET", "/users/@me".to_owned(), Value::Null),
        ("GET", "/guilds/1".to_owned(), Value::Null),
        ("GET", format!("/channels/{}", fixture.hidden), Value::Null),
        ("GET", "/channels/x".to_owned(), Value::Null),
        ("POST", format!("/channels/{c}/messages"), json!({})),
        ("POST", format!("/channels/{c}/messages"), json!({ "content": "x" })),
        ("POST", format!("/channels/{c}/typing"), Value::Null),
    ] {
        let response = chat.call(method, &path, token, body).await;
        for name in HEADERS {
            assert!(response.header(name).is_some(), "{method} {path}: no {name}: {response:?}");
        }
        let now = chat.host.clock.wall().0 as f64 / 1000.0;
        let (at, after) =
            (number(&response, "x-ratelimit-reset"), number(&response, "x-ratelimit-reset-after"));
        assert!((at - now - after).abs() < 5.0, "{at} {after} {now}");
    }
    // Unauthenticated requests get the headers too.
    assert!(chat.get("/users/@me", "").await.header("x-ratelimit-limit").is_some());
}

#[tokio::test]
async fn message_limit_returns_accurate_retry_after() {
    let rates = Rates { messages: Rates::default().messages, ..no_limits() };
    let chat = chat_with(rates).await;
    let fixture = fixture(&chat).await;
    let (path, token) = (format!("/channels/{}/messages", fixture.general), &fixture.owner.token);
    let start = chat.host.clock.now();
    for sent in 0..5_u32 {
        let response = chat.post(&path, token, json!({ "content": sent.to_string() })).await;
        assert_eq!(response.status, 200, "{response:?}");
        assert_eq!(number(&response, "x-ratelimit-limit"), 5.0);
        // On a slow machine, some quota may have refilled by now.
        let refilled = chat.host.clock.now().since(start).as_secs_f64().floor();
        let remaining = number(&response, "x-ratelimit-remaining");
        assert!(
            (f64::from(4 - sent)..=f64::from(4 - sent) + refilled).contains(&remaining),
            "{sent}: {remaining}"
        );
        assert!(number(&response, "x-ratelimit-reset-after") <= 5.0);
    }
    let mut rejected = None;
    for _ in 0..200 {
        let response = chat.post(&path, token, json!({ "content": "more" })).await;
        if response.status == 429 {
            rejected = Some(response);
            break;
        }
    }
    let rejected = rejected.expect("no request was rate limited");
    let body = rejected.json();
    let wait = body["retry_after"].as_f64().unwrap();
    assert!(wait > 0.0 && wait <= 1.0, "{body}");
    assert_eq!(
        body,
        json!({ "message": "You are being rate limited.", "retry_after": wait, "global": false })
    );
    assert_eq!(rejected.header("retry-after"), Some("1"));
    assert_eq!(rejected.header("x-ratelimit-scope"), Some("user"));
    assert_eq!(rejected.header("x-ratelimit-global"), None);
    assert_eq!(rejected.header("via"), Some("1.1 seawall"));
    assert_eq!(rejected.header("x-ratelimit-bucket"), Some("messages"));
    assert_eq!(number(&rejected, "x-ratelimit-remaining"), 0.0);
    // Other channels, tokens and buckets have separate limits.
    let other = format!("/channels/{}/messages", fixture.hidden);
    assert_eq!(chat.post(&other, token, json!({ "content": "x" })).await.status, 200);
    assert_eq!(chat.post(&path, &fixture.member.token, json!({ "content": "x" })).await.status, 200);
    assert_eq!(chat.get(&path, token).await.status, 200);
    tokio::time::sleep(Duration::from_secs_f64(wait)).await;
    assert_eq!(chat.post(&path, token, json!({ "content": "x" })).await.status, 200);
}

#[tokio::test]
async fn global_limit_spans_all_routes() {
    // The rate is so low that nothing refills during the test.
    let global = Policy { rate: Rate::new(1, Per::Hour), burst: 20, keys_max: 1024 };
    let chat = chat_with(Rates { global, ..no_limits() }).await;
    let user = chat.user("somebody").await;
    for n in 0..20 {
        let path = if n % 2 == 0 { "/users/@me" } else { "/gateway/bot" };
        assert_eq!(chat.get(path, &user.token).await.status, 200, "{n}");
    }
    let rejected = chat.get("/voice/regions", &user.token).await;
    assert_eq!(rejected.status, 429);
    assert_eq!(rejected.json()["global"], true);
    assert!(rejected.json()["retry_after"].as_f64().unwrap() > 3500.0);
    assert_eq!(rejected.header("x-ratelimit-scope"), Some("global"));
    assert_eq!(rejected.header("x-ratelimit-global"), Some("true"));
    assert_eq!(rejected.header("via"), Some("1.1 seawall"));
    let other = chat.user("another").await;
    assert_eq!(chat.get("/users/@me", &other.token).await.status, 200);
}

#[tokio::test]
async fn remaining_is_exact_under_concurrency() {
    let reads = Policy { rate: Rate::new(1, Per::Hour), burst: 64, keys_max: 1024 };
    let chat = chat_with(Rates { reads, ..no_limits() }).await;
    let user = chat.user("somebody").await;
    let mut remaining = Vec::new();
    for _ in 0..4 {
        let path = "/users/@me";
        let many = tokio::join!(
            chat.get(path, &user.token),
            chat.get(path, &user.token),
            chat.get(path, &user.token),
            chat.get(path, &user.token),
        );
        remaining
            .extend([many.0, many.1, many.2, many.3].map(|a| number(&a, "x-ratelimit-remaining") as u32));
    }
    remaining.sort_unstable();
    assert_eq!(remaining, (48..64).collect::<Vec<_>>(), "no duplicates and no gaps");
}

#[tokio::test]
async fn unauthenticated_requests_are_limited_by_address() {
    let unauthenticated = Policy { rate: Rate::new(1, Per::Hour), burst: 5, keys_max: 1024 };
    let chat = chat_with(Rates { unauthenticated, ..no_limits() }).await;
    let from = |address: &str| format!("X-Forwarded-For: {address}\r\nAuthorization: Bot a.b.c\r\n");
    for n in 0..8 {
        let response = chat.raw("GET", "/api/v10/users/@me", &from("192.0.2.7"), b"").await;
        assert_eq!(response.status, if n < 5 { 401 } else { 429 }, "{n}: {response:?}");
    }
    assert_eq!(chat.raw("GET", "/api/v10/gateway", &from("192.0.2.7"), b"").await.status, 429);
    assert_eq!(chat.raw("GET", "/api/v10/users/@me", &from("192.0.2.8"), b"").await.status, 401);
    for _ in 0..20 {
        assert_eq!(chat.get("/users/@me", "a.b.c").await.status, 401, "local clients are not limited");
    }
}
