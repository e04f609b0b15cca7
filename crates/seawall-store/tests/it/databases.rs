//! Several databases: where shards go, and that none is ever looked for in the wrong one.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use seawall_policy::Clock;
use seawall_store::{
    Epoch, Files, Maps, OpenError, Options, Plants, Scope, Server, ShardMap, ShardSet, Written,
};
use seawall_testkit::servers::postgres::Cluster;

use crate::postgres::{database, quick, runtime, together};
use crate::support::{Client, INSERT, TABLES, TestClock, batch, items, nobody, op};

/// Remembers maps as a registry does.
#[derive(Default)]
struct Memory(Arc<Mutex<HashMap<String, ShardMap>>>);

impl Memory {
    fn maps(&self) -> Box<Maps> {
        let all = self.0.clone();
        Box::new(move |set, news, _| {
            let mut all = all.lock().unwrap();
            if let Some(news) = news {
                all.entry(set.to_owned()).or_insert_with(|| news.clone()).join(news);
            }
            Ok(all.get(set).cloned())
        })
    }
}

/// Opens the set as a process on a machine of its own would.
fn open(urls: &[&str], maps: Box<Maps>, shards: u32) -> Result<ShardSet, OpenError> {
    static SEED: AtomicU64 = AtomicU64::new(1);
    let data = tempfile::tempdir().unwrap();
    let seed = SEED.fetch_add(1, Ordering::Relaxed);
    let options =
        Options { data: data.path().to_owned(), clock: TestClock::new(), seed, plants: Plants::default() };
    let databases = urls.iter().map(|url| Server::parse(url, None).unwrap()).collect();
    Files::on_servers(options, databases, maps).open("test", shards, TABLES)
}

fn refused(opened: Result<ShardSet, OpenError>) -> String {
    opened.map(drop).unwrap_err().to_string()
}

/// An item in each shard, with the shard's number.
fn fill(set: &ShardSet) {
    let later = TestClock::new().now() + Duration::from_secs(60);
    for shard in set.iter() {
        let args = vec![shard.hk_min().into(), i64::from(shard.index()).into(), "x".into()];
        let mut insert = batch(vec![op(&INSERT, args)]);
        insert.hk = shard.hk_min();
        let written = runtime().block_on(shard.write(insert, later));
        assert!(matches!(written, Written::Committed { .. }), "{written:?}");
    }
}

fn has_all(set: &ShardSet) -> bool {
    set.iter().all(|shard| runtime().block_on(items(shard)) == [i64::from(shard.index())])
}

/// How many shards a database has.
fn shards_in(url: &str) -> i64 {
    let count = "SELECT count(*) FROM pg_namespace WHERE starts_with(nspname::text, 'test_')";
    Client::new(url).number(count).unwrap()
}

/// Databases of one server: what matters here is that they are several.
fn databases(server: &Cluster) -> [String; 3] {
    ["a", "b", "c"].map(|name| database(server, name))
}

#[test]
fn shards_are_spread_evenly_and_found_again_in_any_order_of_the_urls() {
    let server = quick();
    let [a, b, _] = &databases(&server);
    let memory = Memory::default();
    fill(&open(&[a, b], memory.maps(), 4).unwrap());
    assert_eq!([shards_in(a), shards_in(b)], [2, 2]);
    assert!(has_all(&open(&[b, a], memory.maps(), 4).unwrap()));
    assert!(has_all(&open(&[b, a], nobody(), 4).unwrap()), "the databases say enough where all is there");
    assert_eq!([shards_in(a), shards_in(b)], [2, 2]);
}

#[test]
fn a_shard_that_is_elsewhere_is_not_begun_anew() {
    let server = quick();
    let [a, b, c] = &databases(&server);
    let memory = Memory::default();
    fill(&open(&[a, b], memory.maps(), 2).unwrap());
    let told = refused(open(&[a, c], memory.maps(), 2));
    assert!(told.starts_with("test_1 belongs to ") && told.contains("/b, and no database"), "{told}");
    let told = refused(open(&[c], memory.maps(), 2));
    assert!(told.starts_with("test_0 belongs to "), "{told}");
    let told = refused(open(&[a, c], Memory::default().maps(), 2));
    assert!(told.starts_with("shards of test are missing"), "{told}");
    let told = refused(open(&[a, b], memory.maps(), 4));
    assert!(told.contains("was created as one of 2 shards, not 4"), "{told}");
    assert_eq!([shards_in(a), shards_in(b), shards_in(c)], [1, 1, 0]);
}

#[test]
fn who_knows_one_of_two_databases_and_no_map_makes_no_empty_twins() {
    let server = quick();
    let [a, b, _] = &databases(&server);
    fill(&open(&[a, b], Memory::default().maps(), 2).unwrap());
    for one in [a, b] {
        let told = refused(open(&[one], nobody(), 2));
        assert!(told.starts_with("shards of test are missing"), "{told}");
        assert_eq!(shards_in(one), 1);
    }
}

#[test]
fn a_first_start_on_one_database_that_broke_off_goes_on_without_a_map() {
    let server = quick();
    drop(open(&[&server.url()], nobody(), 2).unwrap());
    // As if it had been killed between the two.
    Client::new(&server.url()).run("DROP SCHEMA test_1 CASCADE").unwrap();
    fill(&open(&[&server.url()], nobody(), 2).unwrap());
}

#[test]
fn several_databases_need_somebody_who_remembers() {
    let server = quick();
    let [a, b, _] = &databases(&server);
    let told = refused(open(&[a, b], nobody(), 2));
    assert!(told.starts_with("cannot spread test") && told.contains("(nobody answers)"), "{told}");
    assert_eq!([shards_in(a), shards_in(b)], [0, 0]);
}

#[test]
fn who_starts_together_agrees_whatever_the_order_of_the_urls() {
    let server = quick();
    let [a, b, _] = &databases(&server);
    let memory = Memory::default();
    std::thread::scope(|scope| {
        for urls in [[a, b], [b, a], [a, b], [b, a]] {
            let maps = memory.maps();
            scope.spawn(move || open(&urls.map(String::as_str), maps, 4).unwrap());
        }
    });
    assert_eq!([shards_in(a), shards_in(b)], [2, 2]);
}

#[test]
fn a_database_with_another_address_is_known_by_what_it_holds() {
    let server = quick();
    let memory = Memory::default();
    fill(&open(&[&server.url()], memory.maps(), 2).unwrap());
    let renamed = together(&[&server, &server]);
    // A second database changes nothing for a set that is there.
    let second = database(&server, "second");
    assert!(has_all(&open(&[&second, &renamed], memory.maps(), 2).unwrap()));
    assert_eq!(shards_in(&second), 0);
}

#[test]
fn tables_of_another_installation_are_left_alone() {
    let server = quick();
    let [ours, theirs, _] = &databases(&server);
    let memory = Memory::default();
    fill(&open(&[ours], memory.maps(), 1).unwrap());
    fill(&open(&[theirs], nobody(), 1).unwrap());
    let told = refused(open(&[theirs], memory.maps(), 1));
    assert!(told.contains("/b is not the shard that was in ") && told.contains("/a, but"), "{told}");
}

#[test]
fn a_database_that_somebody_took_over_from_is_refused() {
    let server = quick();
    let memory = Memory::default();
    let set = open(&[&server.url()], memory.maps(), 1).unwrap();
    let fenced = runtime().block_on(set.get(0).fence(Scope::Shard, Epoch(5)));
    assert!(matches!(fenced, Written::Committed { .. }), "{fenced:?}");
    assert_eq!(open(&[&server.url()], memory.maps(), 1).unwrap().get(0).epoch(), Epoch(5));
    // What a backup from before would say.
    Client::new(&server.url()).run("UPDATE test_0.sw_shard SET epoch = 4").unwrap();
    let told = refused(open(&[&server.url()], memory.maps(), 1));
    assert!(told.contains("is an old copy: its epoch is 4, and 5 was seen before"), "{told}");
}
