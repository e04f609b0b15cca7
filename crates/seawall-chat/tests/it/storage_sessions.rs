//! Storage tests for session records: each session has exactly one gateway.

use std::time::Duration;

use seawall_chat::id::Id;
use seawall_chat::storage::SessionRecord;
use seawall_policy::{Clock, Wall};

use crate::storage::TestStore;

pub(crate) fn record(id: &str, gateway: &str, generation: u64) -> SessionRecord {
    SessionRecord {
        id: id.to_owned(),
        user: Id(3),
        token_hash: [7; 32],
        gateway: gateway.to_owned(),
        generation,
        created: Wall(1_800_000_000_000),
    }
}

#[tokio::test]
async fn session_is_stored_taken_over_and_deleted() {
    let store = TestStore::new(3);
    let storage = &store.storage;
    assert_eq!(storage.session("s").await.unwrap(), None);
    storage.session_put(&record("s", "a", 0)).await.unwrap();
    storage.session_put(&record("s", "a", 4)).await.unwrap();
    assert_eq!(store.reopen().session("s").await.unwrap(), Some(record("s", "a", 4)));

    assert!(!storage.session_take_over("s", ("a", 3), "b").await.unwrap());
    assert!(!storage.session_take_over("s", ("b", 4), "b").await.unwrap());
    assert!(!storage.session_take_over("t", ("a", 4), "b").await.unwrap());
    assert!(storage.session_take_over("s", ("a", 4), "b").await.unwrap());
    assert_eq!(storage.session("s").await.unwrap(), Some(record("s", "b", 5)));
    // Repeating a successful takeover, as after an unknown outcome, still returns true.
    assert!(storage.session_take_over("s", ("a", 4), "b").await.unwrap());
    assert_eq!(storage.session("s").await.unwrap(), Some(record("s", "b", 5)));

    storage.session_delete("s", "a").await.unwrap();
    assert!(storage.session("s").await.unwrap().is_some(), "its former gateway cannot delete it");
    storage.session_delete("s", "b").await.unwrap();
    storage.session_delete("s", "b").await.unwrap();
    assert_eq!(storage.session("s").await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_session_takeovers_have_one_winner() {
    let store = TestStore::new(1);
    let (one, other) = (store.storage.clone(), store.reopen());
    for round in 0..60 {
        let id = format!("session {round}");
        one.session_put(&record(&id, "old", 7)).await.unwrap();
        let (a, b) = tokio::join!(
            one.session_take_over(&id, ("old", 7), "left"),
            other.session_take_over(&id, ("old", 7), "right")
        );
        let (a, b) = (a.unwrap(), b.unwrap());
        assert!(a != b, "round {round}: left {a}, right {b}");
        let winner = if a { "left" } else { "right" };
        assert_eq!(one.session(&id).await.unwrap(), Some(record(&id, winner, 8)));
    }
}

#[tokio::test]
async fn only_old_session_records_are_refreshed() {
    let store = TestStore::new(1);
    let storage = &store.storage;
    for i in 0..600 {
        storage.session_put(&record(&format!("old {i}"), "a", 0)).await.unwrap();
    }
    storage.session_put(&record("elsewhere", "b", 0)).await.unwrap();
    store.clock.advance_wall(Duration::from_secs(7200));
    storage.session_put(&record("new", "a", 0)).await.unwrap();

    let hour_ago = Wall(store.clock.wall().0 - 3_600_000);
    assert_eq!(storage.sessions_touch("a", hour_ago).await.unwrap(), 600);
    assert_eq!(storage.sessions_touch("a", hour_ago).await.unwrap(), 0);
    assert_eq!(storage.sessions_sweep(hour_ago).await.unwrap(), 1);
    assert_eq!(storage.session("elsewhere").await.unwrap(), None);
}

#[tokio::test]
async fn stale_session_records_are_swept_in_steps() {
    let store = TestStore::new(2);
    let storage = &store.storage;
    for i in 0..1300 {
        storage.session_put(&record(&format!("dead {i}"), "dead", 0)).await.unwrap();
    }
    storage.session_put(&record("alive", "b", 0)).await.unwrap();
    store.clock.advance_wall(Duration::from_secs(7200));
    storage.sessions_touch("b", store.clock.wall()).await.unwrap();
    storage.session_put(&record("new", "c", 0)).await.unwrap();

    let hour_ago = Wall(store.clock.wall().0 - 3_600_000);
    let (mut steps, mut swept) = (0, 0);
    loop {
        let step = storage.sessions_sweep(hour_ago).await.unwrap();
        assert!(step <= 1000, "a sweep step must be bounded per shard, got {step}");
        if step == 0 {
            break;
        }
        (steps, swept) = (steps + 1, swept + step);
    }
    assert_eq!(swept, 1300);
    assert!(steps >= 2);
    assert!(storage.session("alive").await.unwrap().is_some());
    assert!(storage.session("new").await.unwrap().is_some());
    assert_eq!(storage.session("dead 5").await.unwrap(), None);
}
