//! Memory and source, without Redis.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_policy::Clock;
use seawall_policy::cache::Age;
use seawall_store::cache::Tier;

use super::{Trouble, World, eventually, text};

fn some(value: &str, tier: Tier) -> (Option<String>, Tier) {
    (Some(value.to_owned()), tier)
}

#[tokio::test]
async fn the_source_is_asked_once_and_then_memory() {
    let world = World::new();
    let p = world.process("").await;
    p.put("a", 1).await;
    assert_eq!(p.get("a").await, some("1", Tier::Source));
    assert_eq!(p.get("a").await, some("1", Tier::App));
    assert_eq!((p.get("none").await, p.get("none").await), ((None, Tier::Source), (None, Tier::App)));
    assert_eq!(p.asked(), 2);
}

#[tokio::test]
async fn a_hundred_who_want_the_same_ask_once_also_when_the_first_leaves() {
    let world = World::new();
    let p = world.process("").await;
    p.put("a", 1).await;
    p.source.takes_ms.store(500, Ordering::SeqCst);
    let first = tokio::time::timeout(Duration::from_millis(10), p.get("a"));
    assert!(first.await.is_err(), "it left");
    let answers = crate::support::all((0..100).map(|_| p.get("a"))).await;
    assert!(answers.iter().all(|answer| *answer == some("1", Tier::Source)), "{answers:?}");
    assert_eq!((p.asked(), p.metric("seawall_test_cache_joined_total")), (1, 100));
}

#[tokio::test]
async fn who_asks_after_a_change_is_not_told_what_was_read_before_it() {
    let world = World::new();
    let p = world.process("").await;
    p.put("a", "old").await;
    p.source.takes_ms.store(100, Ordering::SeqCst);
    let read = p.source.read.load(Ordering::SeqCst);
    let (before, after) = tokio::join!(p.get("a"), async {
        p.until_read(read).await;
        p.put("a", "new").await;
        p.get("a").await
    });
    assert_eq!((before, after), (some("old", Tier::Source), some("new", Tier::Source)));
    assert_eq!(p.get("a").await, some("new", Tier::App));
}

#[tokio::test]
async fn a_change_by_another_process_is_heard() {
    let world = World::new();
    let (a, b) = (world.process("").await, world.process("").await);
    a.put("a", 1).await;
    assert_eq!((b.get("a").await, b.get("a").await), (some("1", Tier::Source), some("1", Tier::App)));
    a.put("a", 2).await;
    eventually("the change", async || b.get("a").await.0.as_deref() == Some("2")).await;
}

#[tokio::test]
async fn an_ageing_entry_is_answered_with_and_renewed_by_one() {
    let world = World::new();
    let p = world.process("").await;
    p.put("a", 1).await;
    p.get("a").await;
    world.clock.advance(Duration::from_secs(280));
    let key: Arc<str> = "a".into();
    let age = || p.cache.get("a", world.clock.now()).map(|(value, age)| (text(value.unwrap()), age));
    assert_eq!(age(), Some(("1".to_owned(), Age::Ageing)));
    for _ in 0..10 {
        p.cache.renew(0, &key, || p.question("a"));
    }
    eventually("renewed", async || p.metric("seawall_test_cache_renewed_total") == 1 && p.asked() == 2).await;
    // Good for another five minutes.
    eventually("answered", async || {
        p.cache
            .get("a", world.clock.now() + Duration::from_secs(200))
            .is_some_and(|(_, age)| age == Age::Fresh)
    })
    .await;
    assert_eq!(p.asked(), 2);
}

#[tokio::test]
async fn when_the_source_fails_what_was_known_last_is_the_answer() {
    let world = World::new();
    let p = world.process("").await;
    p.put("a", 1).await;
    p.get("a").await;
    p.get("none").await;
    world.clock.advance(Duration::from_secs(3600));
    p.source.fails.store(true, Ordering::SeqCst);
    let stale = p.ask("a").await.unwrap();
    assert_eq!((stale.value.map(text).as_deref(), stale.tier, stale.is_stale), (Some("1"), Tier::App, true));
    // That there is nothing must not outlive its ten seconds.
    assert_eq!((p.ask("none").await, p.ask("new").await), (Err(Trouble::Source), Err(Trouble::Source)));
}

#[tokio::test]
async fn a_question_that_panics_is_given_up_and_asked_again() {
    let world = World::new();
    let p = world.process("").await;
    p.put("a", 1).await;
    let key: Arc<str> = "a".into();
    assert_eq!(p.cache.fetch(0, &key, true, async { panic!("planted") }).await, Err(Trouble::GivenUp));
    assert_eq!(p.get("a").await, some("1", Tier::Source));
}
