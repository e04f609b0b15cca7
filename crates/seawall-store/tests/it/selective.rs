//! Followers that read only the bodies that they need, on PostgreSQL.

use std::time::Duration;

use seawall_store::limits::EVENT_BYTES_MAX;
use seawall_store::{Batch, Change, ChangesError, Event, Position, SelectiveReader, Shard};
use seawall_testkit::needs;
use seawall_testkit::servers::pgbouncer::PgBouncer;
use seawall_testkit::wait::eventually;

use crate::postgres::start_engine;
use crate::support::{Engine, batch, committed_at, count, insert};

const WANTED: u8 = 1;
const OTHER: u8 = 2;

fn is_wanted(_topic: &str, key: &[u8]) -> bool {
    key == [WANTED]
}

/// A commit of `events` events whose key and shard-key hash are `key`.
fn events(key: u8, events: usize, bytes: usize) -> Batch {
    let tell = vec![Event::new("tópic", &[key], vec![key; bytes]); events];
    Batch { hk: key.into(), tell, ..batch(vec![count()]) }
}

async fn commit(e: &Engine, shard: &Shard, batch: Batch) -> Position {
    committed_at(&shard.write(batch, e.deadline()).await)
}

async fn read_to(reader: &mut SelectiveReader, mut from: Position, to: Position) -> Vec<Change> {
    let mut changes = Vec::new();
    while from < to {
        let page = reader.read(from, &is_wanted).await.unwrap();
        assert!(page.through > from);
        changes.extend(page.changes);
        from = page.through;
    }
    changes
}

/// Checks that `changes` are all events after `from`, and that exactly the wanted ones have their bodies.
async fn assert_selected(shard: &Shard, from: Position, changes: &[Change]) {
    let all = shard.changes(from, 10_000).await.unwrap();
    assert_eq!(changes.len(), all.len());
    for (change, (at, mut event)) in changes.iter().zip(all) {
        let has_body = is_wanted(&event.topic, &event.key);
        event.body.retain(|_| has_body);
        assert_eq!((change.at, &change.event, change.has_body), (at, &event, has_body));
    }
}

async fn announced_events_cost_a_query_only_if_needed(e: &Engine) {
    let (other, mut changed) = (e.other_process(), e.shard().changed());
    let mut reader = SelectiveReader::new(e.shard());
    let mut from = reader.read(Position(0), &is_wanted).await.unwrap().through;
    // A poll that began before the first read has no headers.
    for round in 0..6 {
        let key = if round % 2 == 0 { OTHER } else { WANTED };
        let to = commit(e, other.get(0), events(key, 3, 100)).await;
        changed.wait_for(|newest| *newest >= to).await.unwrap();
        let reads = || e.metric("seawall_store_reads_total");
        let (before, changes) = (reads(), read_to(&mut reader, from, to).await);
        assert_selected(other.get(0), from, &changes).await;
        if round > 1 {
            eventually("the read is counted", async || reads() - before >= f64::from(key == WANTED)).await;
            assert_eq!(reads() - before, f64::from(key == WANTED), "round {round}");
        }
        from = to;
    }
}

#[tokio::test]
async fn events_of_other_processes_cost_a_query_only_if_needed() {
    needs!(PGBOUNCER);
    let (server, e) = start_engine().await;
    announced_events_cost_a_query_only_if_needed(&e).await;
    crate::postgres::database(&server, "pooled");
    let pooler = PgBouncer::start(&server, &[]).await.unwrap();
    announced_events_cost_a_query_only_if_needed(&Engine::on(Some(pooler.url("pooled")), 1)).await;
}

#[tokio::test]
async fn poll_brings_the_predicted_bodies_up_to_its_limit() {
    needs!(PGBOUNCER);
    let (server, direct) = start_engine().await;
    crate::postgres::database(&server, "pooled");
    let pooler = PgBouncer::start(&server, &[]).await.unwrap();

    for e in [direct, Engine::on(Some(pooler.url("pooled")), 1)] {
        let other = e.other_process();
        let mut changed = e.shard().changed();
        let mut reader = SelectiveReader::new(e.shard()).with_prefetch();
        let mut from = Position(0);

        for (key, bytes, expected) in [(WANTED, 100, 3), (OTHER, 100, 0), (WANTED, 50 << 10, 2)] {
            // A poll that began during a read prefetches nothing.
            eventually(&format!("{expected} bodies of {bytes} bytes are prefetched"), async || {
                let taught = commit(&e, other.get(0), events(WANTED, 1, 1)).await;
                changed.wait_for(|newest| *newest >= taught).await.unwrap();
                read_to(&mut reader, from, taught).await;

                from = commit(&e, other.get(0), events(key, 3, bytes)).await;
                changed.wait_for(|newest| *newest >= from).await.unwrap();
                // A reader that needs nothing gets only the bodies that are already here.
                let page = reader.read(taught, &|_, _| false).await.unwrap();
                let whole = page.changes.iter().filter(|change| change.event.body == vec![key; bytes]);
                whole.count() == expected
            })
            .await;
        }
    }
}

#[tokio::test]
async fn reader_that_is_behind_gets_every_event_and_can_read_skipped_bodies_until_they_are_deleted() {
    needs!(POSTGRES);
    let (_server, e) = start_engine().await;
    for key in [WANTED, OTHER, WANTED, OTHER] {
        e.commit(events(key, 400, 10)).await;
    }
    let end = e.commit(insert(1)).await;
    let mut changes = read_to(&mut SelectiveReader::new(e.shard()), Position(0), end).await;
    assert_selected(e.shard(), Position(0), &changes).await;

    let [first, second, third] = changes.get_disjoint_mut([400, 1599, 401]).unwrap();
    e.shard().read_bodies(&mut [first, second]).await.unwrap();
    assert_eq!([&first.event.body, &second.event.body], [&[OTHER; 10]; 2]);

    e.clock.advance(Duration::from_secs(120));
    e.commit(insert(2)).await;
    eventually("the events are deleted", async || e.shard().changes(Position(1000), 1).await.is_err()).await;
    assert!(matches!(e.shard().read_bodies(&mut [third]).await, Err(ChangesError::TooOld { .. })));
    let late = SelectiveReader::new(e.other_process().get(0)).read(Position(0), &is_wanted).await;
    assert!(matches!(late, Err(ChangesError::TooOld { .. })));
}

#[tokio::test]
async fn bodies_beyond_the_limit_of_one_read_take_several() {
    needs!(POSTGRES);
    let (_server, e) = start_engine().await;
    let mut end = Position(0);
    for _ in 0..24 {
        end = e.commit(events(WANTED, 3, EVENT_BYTES_MAX - 100)).await;
    }
    let changes = read_to(&mut SelectiveReader::new(e.shard()), Position(0), end).await;
    assert_eq!(Vec::from_iter(changes.iter().map(|change| change.at.0)), Vec::from_iter(1..=72));
    assert!(changes.iter().all(|change| change.event.body.len() == EVENT_BYTES_MAX - 100));
}
