//! Shard placement across several databases, and the guards against opening the wrong one.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use seawall_policy::Clock;
use seawall_store::{Epoch, Files, OpenError, Scope, Server, ShardMap, ShardMapStore, ShardSet};
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;

use crate::postgres::{database, fast_server, multi_host_url};
use crate::support::{
    Client, INSERT, TABLES, TestClock, batch, block_on, committed_at, items, no_registry, op, options,
};

/// An in-memory shard map store that behaves like a registry.
#[derive(Default)]
pub(crate) struct FakeRegistry(Arc<Mutex<HashMap<String, ShardMap>>>);

impl FakeRegistry {
    pub(crate) fn maps(&self) -> Box<ShardMapStore> {
        let all = self.0.clone();
        Box::new(move |set, update, _| {
            let mut all = all.lock().unwrap();
            if let Some(update) = update {
                all.entry(set.to_owned()).or_insert_with(|| update.clone()).merge(update);
            }
            Ok(all.get(set).cloned())
        })
    }
}

/// Opens the set like a process on its own machine.
pub(crate) fn open(urls: &[&str], maps: Box<ShardMapStore>, shards: u32) -> Result<ShardSet, OpenError> {
    static SEED: AtomicU64 = AtomicU64::new(1);
    let data = tempfile::tempdir().unwrap();
    let seed = SEED.fetch_add(1, Ordering::Relaxed);
    let databases = urls.iter().map(|url| Server::parse(url, None).unwrap()).collect();
    Files::on_servers(options(data.path(), seed), databases, maps).open("test", shards, TABLES)
}

pub(crate) fn open_error(urls: &[&str], maps: Box<ShardMapStore>, shards: u32) -> String {
    open(urls, maps, shards).map(drop).unwrap_err().to_string()
}

/// Inserts one item per shard, with the shard's index as its id.
fn fill(set: &ShardSet) {
    let deadline = TestClock::new().now() + Duration::from_secs(60);
    for shard in set.iter() {
        let args = vec![shard.hk_min().into(), i64::from(shard.index()).into(), "x".into()];
        let mut insert = batch(vec![op(&INSERT, args)]);
        insert.hk = shard.hk_min();
        committed_at(&block_on(shard.write(insert, deadline)));
    }
}

fn has_all(set: &ShardSet) -> bool {
    set.iter().all(|shard| block_on(items(shard)) == [i64::from(shard.index())])
}

/// How many shards a database has.
fn shards_in(url: &str) -> i64 {
    let count = "SELECT count(*) FROM pg_namespace WHERE starts_with(nspname::text, 'test_')";
    Client::new(url).number(count).unwrap()
}

/// Three databases on one server, which is enough for these tests.
fn databases(server: &Cluster) -> [String; 3] {
    ["a", "b", "c"].map(|name| database(server, name))
}

#[test]
fn shards_spread_evenly_and_reopen_in_any_url_order() {
    needs!(POSTGRES);
    let server = fast_server();
    let [a, b, _] = &databases(&server);
    let registry = FakeRegistry::default();
    fill(&open(&[a, b], registry.maps(), 4).unwrap());
    assert_eq!([shards_in(a), shards_in(b)], [2, 2]);
    assert!(has_all(&open(&[b, a], registry.maps(), 4).unwrap()));
    assert!(has_all(&open(&[b, a], no_registry(), 4).unwrap()), "no map is needed if all shards are found");
    assert_eq!([shards_in(a), shards_in(b)], [2, 2]);
}

#[test]
fn shard_in_another_database_is_not_recreated() {
    needs!(POSTGRES);
    let server = fast_server();
    let [a, b, c] = &databases(&server);
    let registry = FakeRegistry::default();
    fill(&open(&[a, b], registry.maps(), 2).unwrap());
    let message = open_error(&[a, c], registry.maps(), 2);
    assert!(message.starts_with("test_1 belongs to "), "{message}");
    assert!(message.contains("/b, and no database"), "{message}");
    let message = open_error(&[c], registry.maps(), 2);
    assert!(message.starts_with("test_0 belongs to "), "{message}");
    let message = open_error(&[a, c], FakeRegistry::default().maps(), 2);
    assert!(message.starts_with("shards of test are missing"), "{message}");
    let message = open_error(&[a, b], registry.maps(), 4);
    assert!(message.contains("was created as one of 2 shards, not 4"), "{message}");
    assert_eq!([shards_in(a), shards_in(b), shards_in(c)], [1, 1, 0]);
}

#[test]
fn partial_url_list_without_map_creates_no_shards() {
    needs!(POSTGRES);
    let server = fast_server();
    let [a, b, _] = &databases(&server);
    fill(&open(&[a, b], FakeRegistry::default().maps(), 2).unwrap());
    for one in [a, b] {
        let message = open_error(&[one], no_registry(), 2);
        assert!(message.starts_with("shards of test are missing"), "{message}");
        assert_eq!(shards_in(one), 1);
    }
}

#[test]
fn interrupted_first_start_resumes_without_a_map() {
    needs!(POSTGRES);
    let server = fast_server();
    drop(open(&[&server.url()], no_registry(), 2).unwrap());
    // Simulate a kill between creating the two shards.
    Client::new(&server.url()).run("DROP SCHEMA test_1 CASCADE").unwrap();
    fill(&open(&[&server.url()], no_registry(), 2).unwrap());
}

#[test]
fn several_databases_require_a_registry() {
    needs!(POSTGRES);
    let server = fast_server();
    let [a, b, _] = &databases(&server);
    let message = open_error(&[a, b], no_registry(), 2);
    assert!(message.starts_with("cannot spread test") && message.contains("(no registry)"), "{message}");
    assert_eq!([shards_in(a), shards_in(b)], [0, 0]);
}

#[test]
fn concurrent_starts_agree_despite_url_order() {
    needs!(POSTGRES);
    let server = fast_server();
    let [a, b, _] = &databases(&server);
    let registry = FakeRegistry::default();
    std::thread::scope(|scope| {
        for urls in [[a, b], [b, a], [a, b], [b, a]] {
            let maps = registry.maps();
            scope.spawn(move || open(&urls.map(String::as_str), maps, 4).unwrap());
        }
    });
    assert_eq!([shards_in(a), shards_in(b)], [2, 2]);
}

#[test]
fn renamed_database_is_recognized_by_its_contents() {
    needs!(POSTGRES);
    let server = fast_server();
    let registry = FakeRegistry::default();
    fill(&open(&[&server.url()], registry.maps(), 2).unwrap());
    let renamed = multi_host_url(&[&server, &server]);
    // Adding a database does not affect an existing set.
    let second = database(&server, "second");
    assert!(has_all(&open(&[&second, &renamed], registry.maps(), 2).unwrap()));
    assert_eq!(shards_in(&second), 0);
}

#[test]
fn another_installations_tables_are_rejected() {
    needs!(POSTGRES);
    let server = fast_server();
    let [ours, theirs, _] = &databases(&server);
    let registry = FakeRegistry::default();
    fill(&open(&[ours], registry.maps(), 1).unwrap());
    fill(&open(&[theirs], no_registry(), 1).unwrap());
    let message = open_error(&[theirs], registry.maps(), 1);
    assert!(
        message.contains("/b is not the shard that was in ") && message.contains("/a; it belongs"),
        "{message}"
    );
}

#[test]
fn database_with_stale_epoch_is_rejected() {
    needs!(POSTGRES);
    let server = fast_server();
    let registry = FakeRegistry::default();
    let set = open(&[&server.url()], registry.maps(), 1).unwrap();
    committed_at(&block_on(set.get(0).fence(Scope::Shard, Epoch(5))));
    assert_eq!(open(&[&server.url()], registry.maps(), 1).unwrap().get(0).epoch(), Epoch(5));
    // Simulate restoring an older backup.
    Client::new(&server.url()).run("UPDATE test_0.sw_shard SET epoch = 4").unwrap();
    let message = open_error(&[&server.url()], registry.maps(), 1);
    assert!(message.contains("is an old copy: its epoch is 4, but 5 was seen before"), "{message}");
}
