use bytes::Bytes;
use seawall_policy::Clock;
use seawall_testkit::wait::HANG;
use serde_json::value::RawValue;

use super::*;
use crate::gateway::fixture::{Fixture, connect, identify, progress};
use crate::gateway::journal::{RECORD_MAX, Reader, dir};
use crate::gateway::oversize::BATCH_BYTES;

const BYTES: usize = 1 << 20;

/// A durable event of one MiB, addressed to `user`.
fn large_event(user: Id, at: u64) -> FeedItem {
    let d = RawValue::from_string(format!("\"{}\"", "x".repeat(BYTES - 2))).unwrap();
    let to = Audience::Users(vec![user]);
    let event = Event { t: EventKind::MessageCreate, to, author: None, mentions: vec![], d };
    FeedItem::Durable { shard: 0, at: Position(at), event }
}

#[tokio::test]
async fn burst_is_split_into_batches_with_progress_entries() {
    let fixture = Fixture::new().await;
    let (hub, ann) = (fixture.hub().await, fixture.create_user(5).await);
    let (conn, _client) = connect().await;
    identify(&hub, &conn, &ann).await;
    let first = hub.log.lock().positions[0].0 + 1;
    let flood: Vec<FeedItem> =
        (first..).map(|at| large_event(ann.id, at)).take(2 * BATCH_BYTES / BYTES + 1).collect();
    let mut rest = flood.into_iter();
    let (bodies, departures) = hub.sequencer.translate(&mut rest);
    let count = BATCH_BYTES / BYTES;
    assert_eq!((bodies.len(), rest.len()), (count + 1, count + 1));
    assert_eq!(bodies.last(), Some(&progress(first + count as u64 - 1)));
    assert!(hub.sequencer.append_with_retry(bodies, &departures).await);
    hub.sequencer.process_batch(rest.collect()).await;
    assert_eq!(hub.log.lock().head(), 2 * count as u64 + 1);
}

#[tokio::test]
async fn another_thread_never_sees_an_applied_event_without_its_entry() {
    const EVENTS: u64 = 500;
    let fixture = Fixture::new().await;
    let hub = fixture.hub().await;
    let ann = fixture.create_user(5).await;
    let (conn, _client) = connect().await;
    identify(&hub, &conn, &ann).await;
    let start = hub.log.lock().positions[0].0;

    let log = hub.log.clone();
    let observer = std::thread::spawn(move || {
        let mut applied = 0;
        while applied < EVENTS {
            let state = log.lock_between_batches();
            applied = state.positions[0].0 - start;
            assert_eq!(state.head(), applied);
        }
    });
    for at in start + 1..=start + EVENTS {
        let d = RawValue::from_string("{}".to_owned()).unwrap();
        let to = Audience::Users(vec![ann.id]);
        let event = Event { t: EventKind::MessageCreate, to, author: None, mentions: vec![], d };
        hub.sequencer.process_batch(vec![FeedItem::Durable { shard: 0, at: Position(at), event }]).await;
    }
    observer.join().unwrap();
}

#[tokio::test]
async fn oversized_entry_ends_only_its_own_session() {
    let fixture = Fixture::new().await;
    let (hub, ann, ben) = (fixture.hub().await, fixture.create_user(5).await, fixture.create_user(6).await);
    let ((conn, mut client), (other, _other)) = (connect().await, connect().await);
    let (ann, ben) = (identify(&hub, &conn, &ann).await, identify(&hub, &other, &ben).await);
    let large = to_session(ann.id, EventKind::GuildCreate, Bytes::from(vec![b' '; RECORD_MAX / 2]));
    let small = to_session(ben.id, EventKind::MessageCreate, "{}");
    let head = hub.log.lock().head();
    let batch = vec![large.clone(), small, large, progress(9)];
    let appended = tokio::time::timeout(HANG, hub.sequencer.append_with_retry(batch, &[])).await;
    assert!(appended.expect("the append was retried forever"));
    assert!(hub.log.session(ann.id).is_none());
    assert_eq!(client.next().await.unwrap()["t"], "READY");
    assert_eq!(client.next().await.unwrap()["op"], 9);
    assert_eq!(client.next().await, Err(4000));
    assert!(hub.log.session(ben.id).is_some());
    assert_eq!(hub.log.lock().head(), head + 2);
}

#[tokio::test]
async fn segment_header_excludes_events_not_yet_journaled() {
    let fixture = Fixture::new().await;
    let (hub, ann) = (fixture.hub().await, fixture.create_user(5).await);
    let (conn, _client) = connect().await;
    identify(&hub, &conn, &ann).await;
    let before = hub.log.lock().positions.clone();
    let next = before[0].0 + 1;
    let (bodies, departures) = hub.sequencer.translate(&mut vec![large_event(ann.id, next)].into_iter());
    fixture.clock.advance_monotonic(Duration::from_secs(60));
    hub.log.roll_journal(fixture.clock.now());
    let dir = dir(&hub.env.journal_root, &hub.env.gateway);
    let load = || Reader::open(&dir, &hub.env.boot_id).unwrap().load(BYTES).unwrap();
    assert_eq!(load().positions, before);
    assert!(hub.sequencer.append_with_retry(bodies, &departures).await);
    assert_eq!(&*load().positions, &[Position(next)]);
}

#[tokio::test]
async fn full_disk_delays_dispatches_but_not_reads() {
    let fixture = Fixture::new().await;
    let hub = fixture.hub().await;
    let ann = fixture.create_user(5).await;
    let (conn, _client) = connect().await;
    identify(&hub, &conn, &ann).await;
    let first = hub.log.lock().positions[0].0 + 1;
    let published = hub.log.ring.head();

    hub.log.lock().set_disk_full(true);
    for at in [first, first + 1] {
        let processed =
            tokio::time::timeout(HANG, hub.sequencer.process_batch(vec![large_event(ann.id, at)]));
        processed.await.expect("the sequencer waits for the disk");
        assert!(hub.sequencer.replica.wait_applied(0, Position(at)).await);
    }
    hub.log.roll_journal(fixture.clock.now());
    assert_eq!(hub.log.ring.head(), published, "an entry was published before it was written");
    assert!(hub.log.append(&mut hub.log.lock(), vec![progress(first + 1)]).is_err());

    hub.log.lock().set_disk_full(false);
    hub.log.roll_journal(fixture.clock.now());
    assert_eq!(hub.log.ring.head(), published + 2);

    let dir = dir(&hub.env.journal_root, &hub.env.gateway);
    let loaded = Reader::open(&dir, &hub.env.boot_id).unwrap().load(4 * BYTES).unwrap();
    assert_eq!(loaded.batch.head(), published + 2);
    assert_eq!(&*loaded.positions, &[Position(first + 1)]);
}
