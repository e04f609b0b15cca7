//! A shard's stored history, on both engines.

use std::ops::ControlFlow;
use std::path::Path;

use seawall_store::moving::{Plan, Reshard};
use seawall_store::{ChangesError, Freshness, Migration, Outdated, Position, ReadError, Server};
use seawall_testkit::needs;

use crate::databases::open;
use crate::postgres::{database, fast_server, start_engine};
use crate::support::{
    BUSY, Client, Engine, ITEMS, TABLES, TestClock, committed_at, insert, items, no_registry,
};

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
    needs!(POSTGRES);
    let (server, e) = start_engine().await;
    let store = || Client::new(&server.url()).run(&format!("INSERT INTO test_0.{NEW_HISTORY}")).unwrap();
    assert_new_history_outdates_the_set(&e, store).await;
}

/// Splits the only shard of a set. `to` is the database of the upper half.
pub(crate) fn split(
    data: &Path,
    databases: Vec<Server>,
    set: (&'static str, &'static [Migration]),
    to: Option<usize>,
) {
    let (plan, clock, failpoints) =
        (Plan::Split { shard: Some(0), to }, TestClock::new(), Default::default());
    let job = Reshard { data: data.to_owned(), databases, sets: vec![set], plan, clock, seed: 1, failpoints };
    job.run(|_| ControlFlow::Continue(())).unwrap();
}

#[test]
fn split_into_another_database_keeps_the_history() {
    needs!(POSTGRES);
    let (server, data) = (fast_server(), tempfile::tempdir().unwrap());
    let [a, b] = ["a", "b"].map(|name| database(&server, name));
    drop(open(&[&a], no_registry(), 1).unwrap());
    Client::new(&a).run(&format!("INSERT INTO test_0.{NEW_HISTORY}")).unwrap();
    split(
        data.path(),
        [&a, &b].map(|url| Server::parse(url, None).unwrap()).into(),
        ("test", TABLES),
        Some(1),
    );
    let halves = open(&[&a, &b], no_registry(), 1).unwrap();
    assert_eq!(halves.iter().map(|half| half.history()).collect::<Vec<_>>(), [i64::MAX as u64; 2]);
}
