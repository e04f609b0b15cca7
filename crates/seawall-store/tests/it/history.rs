//! A shard's stored history, on both engines.

use seawall_store::{ChangesError, Freshness, Outdated, Position, ReadError};

use crate::postgres::start_engine;
use crate::support::{BUSY, Client, Engine, ITEMS, TABLES, committed_at, insert, items};

const NEW_HISTORY: &str = "sw_meta (name, value) VALUES ('history', '9223372036854775807')";

async fn assert_new_history_outdates_the_set(e: &Engine, store_history: impl FnOnce()) {
    assert_eq!(e.shard().history(), 0);
    let at = e.commit(insert(1)).await;
    let _changed = e.shard().changed();
    store_history();
    assert_eq!(e.files.outdated("test").await, Outdated::Diverged);

    assert_eq!(e.write(insert(2)).await, BUSY);
    assert!(e.shard().claim("guild").await.is_err());
    assert_eq!(e.shard().read(Freshness::Any, &ITEMS, vec![]).await, Err(ReadError::Busy));
    for from in [Position(0), at] {
        assert_eq!(e.shard().changes(from, 10).await, Err(ChangesError::Read(ReadError::Busy)));
    }

    let reopened = e.files.open("test", 1, TABLES).unwrap();
    assert_eq!((reopened.get(0).history(), reopened.outdated()), (i64::MAX as u64, None));
    committed_at(&reopened.get(0).write(insert(3), e.deadline()).await);
    assert_eq!(items(reopened.get(0)).await, [1, 3]);
}

#[tokio::test]
async fn new_history_outdates_a_sqlite_set() {
    let e = Engine::new(1);
    let store = || e.file().execute_batch(&format!("INSERT INTO {NEW_HISTORY}")).unwrap();
    assert_new_history_outdates_the_set(&e, store).await;
}

#[tokio::test]
async fn new_history_outdates_a_postgres_set() {
    let (server, e) = start_engine().await;
    let store = || Client::new(&server.url()).run(&format!("INSERT INTO test_0.{NEW_HISTORY}")).unwrap();
    assert_new_history_outdates_the_set(&e, store).await;
}
