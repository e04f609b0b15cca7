//! Store failures: what is still served, which errors clients get, and recovery.

use std::path::Path;
use std::time::Duration;

use seawall_links::name::Name;
use seawall_links::resolution::Resolution;
use seawall_links::service::Resolved;
use seawall_links::{Config, storage};
use seawall_store::cache::Tier;
use seawall_store::{Batch, Epoch, Expect, Op, Position, Scope, Shard, Sql, WriteOutcome};
use seawall_testkit::wait::eventually;
use serde_json::json;
use tempfile::tempdir;

use crate::client::{call, create_code, get, shorten};
use crate::keys::{Client, start_on};
use crate::support::{config, files, host, host_with_stopped_clock, open_service, start, start_fresh};

const BODY: &str = r#"{"url":"https://example.org/"}"#;
pub(crate) const NO_LINKS: Sql = Sql { name: "lose the links", text: "DROP TABLE links" };

/// Opens the first shard as another process would.
pub(crate) fn shard(data: &Path) -> Shard {
    let set = files(data, &host().clock, 3).open(storage::SET, 1, storage::SCHEMA).unwrap();
    set.get(0).clone()
}

/// Injects a fault by running `sql` directly on the shard.
pub(crate) async fn inject_fault(shard: &Shard, sql: &'static Sql) {
    let op = Op { sql, args: Vec::new(), expect: Expect::Any };
    let batch = Batch { hk: shard.hk_min(), key: None, owned: None, ops: vec![op], tell: Vec::new() };
    let written = shard.write(batch, host().clock.now() + Duration::from_secs(20)).await;
    assert!(matches!(written, WriteOutcome::Committed { .. }), "{written:?}");
}

async fn wait_for_state(p: &crate::support::Process, expected: &str) {
    eventually(&format!("the state contains {expected:?}"), async || {
        p.running.state.borrow().to_string().contains(expected)
    })
    .await;
}

#[tokio::test]
async fn write_failures_open_breaker_while_redirects_continue() {
    let (data, p) = start_fresh(config()).await;
    let code = create_code(p.addr, "https://example.org/").await;
    let other = start(data.path()).await;
    let uncached = create_code(other.addr, "https://example.com/").await;
    other.stop().await;
    // Another database takes over, which fences the service's epoch.
    assert!(matches!(shard(data.path()).fence(Scope::Shard, Epoch(9)).await, WriteOutcome::Committed { .. }));
    for _ in 0..5 {
        let rejected = shorten(p.addr, BODY).await;
        assert_eq!((rejected.status, rejected.error_code().as_str()), (503, "store_read_only"));
        assert!(rejected.header("retry-after").is_some());
    }
    let rejected = shorten(p.addr, BODY).await;
    assert_eq!((rejected.status, rejected.error_code().as_str()), (503, "store_unavailable"));
    let seconds: u32 = rejected.header("retry-after").unwrap().parse().unwrap();
    assert!((1..=60).contains(&seconds), "{seconds}");
    wait_for_state(&p, "rejects writes").await;
    assert_eq!(get(p.addr, "/-/ready").await.status, 200);
    for code in [code, uncached] {
        assert_eq!(get(p.addr, &format!("/{code}")).await.status, 302);
    }
    p.stop().await;
}

#[tokio::test]
async fn unresolved_write_returns_outcome_unknown() {
    // Every write with an idempotency key now fails in the middle of its transaction.
    const NO_KEYS: Sql =
        Sql { name: "lose the keys", text: "ALTER TABLE sw_idem RENAME COLUMN answer TO lost" };
    let (data, p) = start_fresh(config()).await;
    create_code(p.addr, "https://example.org/").await;
    inject_fault(&shard(data.path()), &NO_KEYS).await;
    // Two attempts per request. The third request's retry hits the open breaker, so its outcome stays
    // unknown.
    for _ in 0..3 {
        let unknown = call(p.addr, "POST", "/api/v1/links", "Idempotency-Key: k\r\n", BODY).await;
        assert_eq!((unknown.status, unknown.error_code().as_str()), (503, "outcome_unknown"));
        assert_eq!(unknown.header("retry-after"), Some("1"));
    }
    assert_eq!(shorten(p.addr, BODY).await.error_code(), "store_unavailable");
    p.stop().await;
}

#[tokio::test]
async fn get_that_may_have_written_forbids_a_retry() {
    // These writes now abort their whole transactions. A statement that merely fails has a known outcome.
    const NO_CREATES: Sql = Sql {
        name: "break creates",
        text: "CREATE TRIGGER no_creates BEFORE INSERT ON links BEGIN SELECT RAISE(ROLLBACK, 'broken'); END",
    };
    const NO_VISITS: Sql = Sql {
        name: "break visits",
        text: "CREATE TRIGGER no_visits BEFORE UPDATE OF visits ON links BEGIN SELECT RAISE(ROLLBACK, 'broken'); END",
    };
    const SHLINK: &str = "/rest/v3/short-urls/shorten?longUrl=https://example.com/&apiKey=";
    const YOURLS: &str = "/yourls-api.php?action=shorturl&url=https://example.com/&signature=";

    for (fault, path, headers, expected) in [
        (&NO_CREATES, SHLINK, "", Some("true")),
        (&NO_CREATES, YOURLS, "", Some("true")),
        (&NO_CREATES, SHLINK, "Idempotency-Key: k\r\n", None),
        (&NO_VISITS, "/once?", "User-Agent: curl/8.5.0\r\n", Some("true")),
        (&NO_VISITS, "/once?", "X-Seawall-Visit-Id: 0123456789abcdef0123456789abcdef\r\n", None),
    ] {
        let (data, p) = start_fresh(config()).await;
        let (_, key) = Client::new(p.addr, "").issue(json!({"name": "app", "level": "write"})).await;
        let limited = r#"{"url":"https://example.org/","alias":"once","max_visits":1}"#;
        assert_eq!(shorten(p.addr, limited).await.status, 201);
        inject_fault(&shard(data.path()), fault).await;

        let response = call(p.addr, "GET", &format!("{path}{key}"), headers, "").await;
        assert_eq!(response.status, 503, "{path}: {response:?}");
        assert_eq!(response.header("x-seawall-no-retry"), expected, "{path}: {response:?}");
        p.stop().await;
    }
}

#[tokio::test]
async fn process_starts_and_redirects_on_full_disk() {
    // Simulates a full disk for the only write at start-up.
    const FULL: Sql = Sql {
        name: "refuse the secret",
        text: "CREATE TRIGGER full BEFORE INSERT ON links_secret BEGIN SELECT RAISE(ABORT, 'full'); END",
    };
    let (data, p) = start_fresh(config()).await;
    let code = create_code(p.addr, "https://example.org/").await;
    p.stop().await;
    inject_fault(&shard(data.path()), &FULL).await;
    let p = start(data.path()).await;
    assert_eq!(get(p.addr, &format!("/{code}")).await.status, 302);
    p.stop().await;
}

#[tokio::test]
async fn expired_deadlines_do_not_open_the_breaker() {
    let (_data, p) = start_fresh(config()).await;
    for _ in 0..8 {
        let response = call(p.addr, "POST", "/api/v1/links", "x-seawall-deadline-ms: 0\r\n", BODY).await;
        assert_eq!((response.status, response.error_code().as_str()), (504, "deadline_exceeded"));
    }
    assert_eq!(shorten(p.addr, BODY).await.status, 201);
    p.stop().await;
}

#[tokio::test]
async fn lost_change_stream_degrades_and_reads_the_store() {
    const BREAK_STREAM: Sql =
        Sql { name: "break the change stream", text: "ALTER TABLE sw_shard RENAME COLUMN trimmed TO lost" };
    const RESTORE_STREAM: Sql =
        Sql { name: "restore the change stream", text: "ALTER TABLE sw_shard RENAME COLUMN lost TO trimmed" };
    let data = tempdir().unwrap();
    let p = start_on(host_with_stopped_clock(), data.path()).await;
    let code = create_code(p.addr, "https://example.org/").await;
    let shard = shard(data.path());
    inject_fault(&shard, &BREAK_STREAM).await;
    wait_for_state(&p, "change stream unavailable").await;
    assert_eq!(get(p.addr, &format!("/{code}")).await.status, 302);
    assert_eq!(p.metric(r#"seawall_links_redirects_total{outcome="found",tier="source"}"#), 1);
    assert_eq!(p.metric(r#"seawall_links_redirects_total{outcome="found",tier="app"}"#), 0);
    inject_fault(&shard, &RESTORE_STREAM).await;
    wait_for_state(&p, "ready").await;
    assert_eq!(get(p.addr, &format!("/{code}")).await.status, 302);
    assert_eq!(p.metric(r#"seawall_links_redirects_total{outcome="found",tier="app"}"#), 1);
    p.stop().await;
}

#[tokio::test]
async fn unreadable_store_serves_stale_cache_entries() {
    let data = tempdir().unwrap();
    let service = open_service(&config(), data.path()).await;
    let name = Name::parse("abc").unwrap();
    let link = Resolution::Link("https://example.org/".into());
    assert!(service.cache.insert(0, name.key(), link.clone().into(), Position(1_000)));
    inject_fault(&shard(data.path()), &NO_LINKS).await;
    let stale = Resolved { resolution: link, tier: Some(Tier::App), is_stale: true };
    assert_eq!(service.resolve("abc").await, Ok(stale));
    assert!(service.resolve("xyz").await.is_err());
}

#[tokio::test]
async fn cdn_may_cache_fresh_redirects_but_not_stale() {
    let (cdn_ttl, cache_ttl) = (Duration::from_secs(3600), Duration::from_nanos(1));
    let (data, p) = start_fresh(Config { cdn_ttl, cache_ttl, ..config() }).await;
    let path = format!("/{}", create_code(p.addr, "https://example.org/").await);
    assert_eq!(get(p.addr, &path).await.header("cache-control"), Some("public, max-age=0, s-maxage=3600"));
    inject_fault(&shard(data.path()), &NO_LINKS).await;
    let stale = get(p.addr, &path).await;
    assert_eq!((stale.status, stale.header("cache-control")), (302, Some("private, max-age=0, no-store")));
    p.stop().await;
}

#[tokio::test]
async fn missed_change_events_clear_the_cache() {
    const TRIM: Sql =
        Sql { name: "trim undelivered events", text: "UPDATE sw_shard SET seq = seq + 5, trimmed = seq + 5" };
    let data = tempdir().unwrap();
    let service = open_service(&config(), data.path()).await;
    let name = Name::parse("abc").unwrap();
    let link = Resolution::Link("https://example.org/".into());
    assert!(service.cache.insert(0, name.key(), link.into(), Position(1_000)));
    inject_fault(&shard(data.path()), &TRIM).await;
    eventually("the cache is emptied", async || service.cache.is_empty()).await;
}
