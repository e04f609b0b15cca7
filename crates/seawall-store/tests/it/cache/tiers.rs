//! The in-process cache and the source, without Redis.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_policy::Clock;
use seawall_policy::cache::Age;
use seawall_store::cache::Tier;

use super::{Fixture, LoadError, eventually, some, text};
use crate::support::join_all;

#[tokio::test]
async fn source_is_read_once_then_cached() {
    let fixture = Fixture::new();
    let p = fixture.process("").await;
    p.put("a", 1).await;
    assert_eq!(p.get("a").await, some("1", Tier::Source));
    assert_eq!(p.get("a").await, some("1", Tier::App));
    assert_eq!((p.get("none").await, p.get("none").await), ((None, Tier::Source), (None, Tier::App)));
    assert_eq!(p.loads(), 2);
}

#[tokio::test]
async fn callers_share_one_load_even_if_first_is_cancelled() {
    let fixture = Fixture::new();
    let p = fixture.process("").await;
    p.put("a", 1).await;
    p.source.delay_ms.store(500, Ordering::SeqCst);
    let first = tokio::time::timeout(Duration::from_millis(10), p.get("a"));
    assert!(first.await.is_err(), "the first caller was cancelled");
    let results = join_all((0..100).map(|_| p.get("a"))).await;
    assert!(results.iter().all(|result| *result == some("1", Tier::Source)), "{results:?}");
    assert_eq!((p.loads(), p.metric("seawall_test_cache_joined_total")), (1, 100));
}

#[tokio::test]
async fn lookup_after_change_does_not_join_older_load() {
    let fixture = Fixture::new();
    let p = fixture.process("").await;
    p.put("a", "old").await;
    p.source.delay_ms.store(100, Ordering::SeqCst);
    let read = p.source.reads.load(Ordering::SeqCst);
    let (before, after) = tokio::join!(p.get("a"), async {
        p.until_read(read).await;
        p.put("a", "new").await;
        p.get("a").await
    });
    assert_eq!((before, after), (some("old", Tier::Source), some("new", Tier::Source)));
    assert_eq!(p.get("a").await, some("new", Tier::App));
}

#[tokio::test]
async fn change_by_another_process_invalidates_entry() {
    let fixture = Fixture::new();
    let (a, b) = fixture.two_processes("").await;
    a.put("a", 1).await;
    assert_eq!((b.get("a").await, b.get("a").await), (some("1", Tier::Source), some("1", Tier::App)));
    a.put("a", 2).await;
    b.until_value("a", "2").await;
}

#[tokio::test]
async fn entry_near_expiry_is_served_and_refreshed_once() {
    let fixture = Fixture::new();
    let p = fixture.process("").await;
    p.put("a", 1).await;
    p.get("a").await;
    fixture.clock.advance(Duration::from_secs(280));
    let key: Arc<str> = "a".into();
    let age = || p.cache.get("a", fixture.clock.now()).map(|(value, age)| (text(value.unwrap()), age));
    assert_eq!(age(), Some(("1".to_owned(), Age::Ageing)));
    for _ in 0..10 {
        p.cache.renew(0, &key, || p.load("a"));
    }
    eventually("renewed", async || p.metric("seawall_test_cache_renewed_total") == 1 && p.loads() == 2).await;
    // The entry is valid for another five minutes.
    eventually("the refreshed entry is cached", async || {
        let later = fixture.clock.now() + Duration::from_secs(200);
        p.cache.get("a", later).is_some_and(|(_, age)| age == Age::Fresh)
    })
    .await;
    assert_eq!(p.loads(), 2);
}

#[tokio::test]
async fn stale_value_is_served_when_source_fails() {
    let fixture = Fixture::new();
    let p = fixture.process("").await;
    p.put("a", 1).await;
    p.get("a").await;
    p.get("none").await;
    fixture.clock.advance(Duration::from_secs(3600));
    p.source.fails.store(true, Ordering::SeqCst);
    let stale = p.try_get("a").await.unwrap();
    assert_eq!((stale.value.map(text).as_deref(), stale.tier, stale.is_stale), (Some("1"), Tier::App, true));
    // A negative entry must not outlive its ten seconds.
    assert_eq!(p.try_get("none").await, Err(LoadError::Source));
    assert_eq!(p.try_get("new").await, Err(LoadError::Source));
}

#[tokio::test]
async fn panicking_load_is_aborted_and_retried() {
    let fixture = Fixture::new();
    let p = fixture.process("").await;
    p.put("a", 1).await;
    let key: Arc<str> = "a".into();
    let result = p.cache.fetch(0, &key, true, async { panic!("injected panic") }).await;
    assert_eq!(result, Err(LoadError::Aborted));
    assert_eq!(p.get("a").await, some("1", Tier::Source));
}
