//! Tests of the create rate limit, load shedding and the store's concurrency limit.

use seawall_links::Config;
use seawall_net::listener_config::ListenerConfig;
use seawall_policy::rate;
use seawall_policy::shed::{self, Shares, Step};
use seawall_testkit::http::Response;

use crate::client::{call, create_code, get};
use crate::support::{Process, config, start_fresh};

async fn create_from(p: &Process, client: &str) -> Response {
    let headers = format!("X-Forwarded-For: {client}\r\n");
    call(p.addr, "POST", "/api/v1/links", &headers, r#"{"url":"https://example.org/"}"#).await
}

#[tokio::test]
async fn creates_are_rate_limited_after_burst_of_forty() {
    let limit = rate::Policy { rate: "20/h".parse().unwrap(), ..rate::Policy::create_link() };
    let (_data, p) = start_fresh(Config { create_rate: limit, ..config() }).await;
    for created in 0..40 {
        assert_eq!(create_from(&p, "203.0.113.9").await.status, 201, "after {created}");
    }
    let rejected = create_from(&p, "203.0.113.9").await;
    assert_eq!((rejected.status, rejected.error_code().as_str()), (429, "rate_limited"));
    let number = |name| rejected.header(name).unwrap().parse::<u32>().unwrap();
    assert!((1..=180).contains(&number("retry-after")), "{rejected:?}");
    assert_eq!((number("ratelimit-limit"), number("ratelimit-remaining")), (40, 0));
    assert!(number("ratelimit-reset") > 7_000, "{rejected:?}");
    assert_eq!(p.metric("seawall_links_creates_rate_limited_total"), 1);

    assert_eq!(create_from(&p, "203.0.113.10").await.status, 201, "another client is unaffected");
    assert_eq!(create_from(&p, "127.0.0.1").await.status, 201, "this machine is exempt");
    p.stop().await;
}

#[tokio::test]
async fn redirects_are_served_while_lists_are_shed() {
    // Overloaded at any load.
    let always = Step { drop: Shares { p3: 1.0, p4: 1.0, ..Shares::default() }, ..Step::default() };
    let shed = shed::Policy { steps: vec![always], ..shed::Policy::priority_default() };
    let listener = ListenerConfig { shed, ..config().listener };
    let (_data, p) = start_fresh(Config { listener, ..config() }).await;
    let code = create_code(p.addr, "https://example.org/").await;
    assert_eq!(get(p.addr, &format!("/{code}")).await.status, 302);
    let list = get(p.addr, "/api/v1/links").await;
    assert_eq!((list.status, list.error_code().as_str()), (503, "shed"));
    assert_eq!(list.header("retry-after"), Some("1"));
    assert_eq!(p.metric(r#"seawall_links_requests_refused_total{reason="shed"}"#), 1);
    let low_priority = call(p.addr, "GET", &format!("/{code}"), "x-seawall-priority: p4\r\n", "").await;
    assert_eq!(low_priority.status, 503, "a redirect that declares low priority is shed too");
    p.stop().await;
}

#[tokio::test]
async fn single_store_permit_serves_sequential_requests() {
    let (_data, p) = start_fresh(Config { store_in_flight_max: 1, ..config() }).await;
    for _ in 0..5 {
        let code = create_code(p.addr, "https://example.org/").await;
        assert_eq!(get(p.addr, &format!("/{code}")).await.status, 302);
    }
    p.stop().await;
}

#[tokio::test]
async fn nothing_is_shed_when_idle() {
    let (_data, p) = start_fresh(config()).await;
    assert_eq!(get(p.addr, "/api/v1/links").await.status, 200);
    p.stop().await;
}
