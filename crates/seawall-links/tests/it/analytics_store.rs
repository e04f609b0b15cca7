//! Clicks are counted exactly once while the analytics store fails or is split.

use std::collections::HashMap;
use std::ops::ControlFlow;

use seawall_links::{Config, analytics};
use seawall_store::moving::{Plan, Reshard};
use seawall_testkit::http::receiver::{Received, Receiver};
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::analytics::{FIREFOX, click, stats_with};
use crate::client::{create_code, get};
use crate::support::{config, start_fresh};

#[tokio::test]
async fn links_work_without_their_analytics_database_and_clicks_wait_for_it() {
    needs!(POSTGRES);
    let mut server = Cluster::start_new(&[]).await.unwrap();
    server.stop().await.unwrap();
    let analytics = analytics::Config { database: server.url(), ..Default::default() };
    let (data, p) = start_fresh(Config { analytics, ..config() }).await;
    let code = create_code(p.addr, "https://example.org/").await;
    let wait_for_state = async |start: &str| {
        eventually(start, async || p.running.state.borrow().to_string().starts_with(start)).await;
    };
    // First it is absent from the start, and then it crashes.
    for total in [5, 10] {
        for _ in 0..5 {
            click(p.addr, &code, FIREFOX).await;
        }
        wait_for_state("degraded: the analytics store is unavailable").await;
        assert_eq!(get(p.addr, "/api/v1/links").await.json()["links"][0].get("clicks"), Some(&Value::Null));
        server.start().await.unwrap();
        assert_eq!(stats_with(p.addr, &code, total).await["total_clicks"], total);
        wait_for_state("ready").await;
        server.crash().await.unwrap();
    }
    assert_eq!(
        get(p.addr, &format!("/api/v1/links/{code}/stats")).await.error_code(),
        "analytics_unavailable"
    );
    assert!(!data.path().join("analytics-0.db").exists());
}

#[tokio::test]
async fn split_under_load_loses_and_doubles_no_click_in_statistics_or_webhooks() {
    let (receiver, secret) = (Receiver::start(), NamedTempFile::new().unwrap());
    std::fs::write(&secret, format!("whsec_{}", "A".repeat(32))).unwrap();
    let webhook =
        json!([{ "url": receiver.url("/"), "secret_file": secret.path(), "events": ["link.clicks"] }]);
    let (data, p) =
        start_fresh(Config { webhooks: serde_json::from_value(webhook).unwrap(), ..config() }).await;
    let mut codes = Vec::new();
    for _ in 0..20 {
        codes.push(create_code(p.addr, "https://example.org/").await);
    }
    let click_all = async || {
        for code in &codes {
            click(p.addr, code, FIREFOX).await;
        }
    };
    click_all().await;
    stats_with(p.addr, &codes[0], 1).await;
    let split = Reshard {
        data: data.path().to_owned(),
        databases: Vec::new(),
        sets: vec![(analytics::SET, analytics::SCHEMA)],
        plan: Plan::Split { shard: Some(0), to: None },
        clock: p.host.clock.clone(),
        seed: 1,
        failpoints: Default::default(),
    };
    let splitting = std::thread::spawn(move || split.run(|_| ControlFlow::Continue(())).unwrap());
    let mut rounds = 2;
    while !splitting.is_finished() {
        click_all().await;
        rounds += 1;
    }
    assert_eq!(splitting.join().unwrap().len(), 1);
    click_all().await;
    for code in &codes {
        assert_eq!(stats_with(p.addr, code, rounds).await["total_clicks"], rounds);
    }
    eventually("the list reads both shards", async || {
        let page = get(p.addr, "/api/v1/links").await.json();
        page["links"].as_array().unwrap().iter().all(|link| link["clicks"] == rounds)
    })
    .await;
    eventually("the webhook has got every click", async || {
        let by_id = |request: Received| (request.header("webhook-id").to_owned(), request.json());
        let events: HashMap<_, _> = receiver.requests().into_iter().map(by_id).collect();
        let entries = events.values().flat_map(|event| event["data"]["links"].as_array().unwrap());
        entries.map(|entry| entry["clicks"].as_u64().unwrap()).sum::<u64>() == rounds * codes.len() as u64
    })
    .await;
    assert_eq!(get(p.addr, "/api/v1/webhooks").await.status, 200);
}
