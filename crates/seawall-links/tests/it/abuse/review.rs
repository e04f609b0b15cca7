//! An administrator's decisions, and how they reach the caches.

use seawall_links::Config;
use seawall_store::cache::Redis;
use seawall_testkit::needs;
use seawall_testkit::servers::redis::nodes::Node;
use seawall_testkit::wait::{HANG, eventually};
use serde_json::{Value, json};

use super::{api, codes_in, create, status};
use crate::support::{config, start_fresh, start_with};

#[tokio::test]
async fn only_a_review_clears_a_hold_or_a_block() {
    let (_data, p) = start_fresh(config()).await;
    create(p.addr, "abc", "https://example.org/").await;
    let review = async |body| api(p.addr, "PUT", "links/abc/review", body).await;
    for (verdict, visit) in [("held", 403), ("blocked", 410)] {
        let link = review(json!({"verdict": verdict, "reason": " reported "})).await.json();
        assert_eq!(link["review"], json!({"verdict": verdict, "reason": "reported"}));
        let edit = json!({"url": format!("https://example.org/{verdict}"), "disabled": false});
        assert_eq!(api(p.addr, "PATCH", "links/abc", edit).await.json()["state"], verdict);
        assert_eq!(api(p.addr, "PATCH", "links/abc", json!({"review": null})).await.status, 400);
        assert_eq!(
            (status(p.addr, "abc").await, codes_in(p.addr, verdict).await),
            (visit, vec!["abc".into()])
        );
    }
    for (body, expected) in [
        (json!({"verdict": "approved", "version": 3}), 409),
        (json!({"verdict": "fine"}), 400),
        (json!({"verdict": "approved", "reason": "two\nlines"}), 400),
        (json!({"verdict": "approved", "reason": "x".repeat(513)}), 400),
        (json!({}), 400),
    ] {
        assert_eq!((review(body).await.status, status(p.addr, "abc").await), (expected, 410));
    }
    for _repeat in 0..2 {
        let link = review(json!({"verdict": "approved", "version": 4})).await.json();
        assert_eq!((&link["state"], &link["version"]), (&json!("active"), &json!(5)));
    }
    assert_eq!(status(p.addr, "abc").await, 302);
    let moved = api(p.addr, "PATCH", "links/abc", json!({"url": "https://example.net/"})).await.json();
    assert_eq!(moved["review"], Value::Null, "the approval was for another target");
    assert_eq!(api(p.addr, "PUT", "links/none/review", json!({"verdict": "blocked"})).await.status, 404);
    p.stop().await;
}

#[tokio::test]
async fn takedown_reaches_redis_and_other_processes() {
    needs!(REDIS);
    let redis = Node::start().await.unwrap();
    let url = format!("redis://{}", redis.address());
    // No entry expires during the test.
    let config = Config { redis: Redis { url, ..Redis::default() }, cache_ttl: 60 * HANG, ..config() };
    let (data, a) = start_fresh(config.clone()).await;
    let b = start_with(config, data.path()).await;
    let in_redis = async |code: &str| {
        let key = redis.cli(&["KEYS", &format!("*:entry:{code}")]).await.unwrap();
        redis.cli(&["GET", key.trim()]).await.unwrap().contains("+https://example.org/")
    };
    // Redis is filled only by a read that finds it connected and up to date, so this may take several links.
    let (mut code, mut tries) = (String::new(), 0);
    eventually("a link is cached in the other process and in Redis", async || {
        tries += 1;
        code = format!("link{tries}");
        create(a.addr, &code, "https://example.org/").await;
        status(b.addr, &code).await == 302 && in_redis(&code).await
    })
    .await;

    let review = api(a.addr, "PUT", &format!("links/{code}/review"), json!({"verdict": "blocked"})).await;
    assert_eq!((review.status, status(a.addr, &code).await), (200, 410));
    eventually("Redis has dropped the link", async || !in_redis(&code).await).await;
    eventually("the other process refuses it", async || status(b.addr, &code).await == 410).await;
    a.stop().await;
    b.stop().await;
}
