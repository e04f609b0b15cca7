use std::time::Duration;

use seawall_testkit::clock::ManualClock;
use tokio::sync::oneshot;

use super::*;
use crate::gateway::fixture::{Fixture, connect, identify, try_resume};
use crate::gateway::ring::Batch;

fn read(head: u64, is_live: bool) -> (Option<Arc<LoadedJournal>>, bool) {
    let journal = LoadedJournal {
        checkpoints: HashMap::new(),
        batch: Batch::new(head, [].into()),
        positions: [].into(),
        histories: [].into(),
    };
    (Some(Arc::new(journal)), is_live)
}

#[tokio::test]
async fn live_journal_is_reread_for_later_callers() {
    let (cache, clock) = (JournalCache::default(), ManualClock::ticking(Duration::from_nanos(1)));
    let (release, released) = oneshot::channel::<()>();
    let slow = async {
        released.await.unwrap();
        read(1, true)
    };
    let (first, second, third, ()) = tokio::join!(
        cache.load("a", &*clock, slow),
        // These two arrive during the first read.
        cache.load("a", &*clock, async { read(2, true) }),
        cache.load("a", &*clock, async { read(3, true) }),
        async { release.send(()).unwrap() },
    );
    let heads = [first, second, third].map(|journal| journal.unwrap().batch.head());
    assert_eq!(heads, [1, 2, 2], "later callers share one fresh read");
    // Once the gateway is known to be dead, its journal is not read again.
    for _ in 0..2 {
        let journal = cache.load("a", &*clock, async { read(4, false) }).await;
        assert_eq!(journal.unwrap().batch.head(), 4);
    }
    let journal = cache.load("a", &*clock, async { panic!("a dead gateway's journal was read again") }).await;
    assert_eq!(journal.unwrap().batch.head(), 4);
}

#[tokio::test]
async fn disconnected_client_does_not_trigger_a_takeover() {
    let fixture = Fixture::new().await;
    let (old, new, ann) = (fixture.hub().await, fixture.hub().await, fixture.create_user(5).await);
    let (conn, _client) = connect().await;
    let session = identify(&old, &conn, &ann).await;
    let record = fixture.record(&session).await;
    let (closed, client) = connect().await;
    drop(client);
    closed.stream.readable().await.unwrap();
    while !closed.is_peer_closed().await {
        tokio::task::yield_now().await;
    }
    assert!(!try_resume(&new, &closed, &ann, &session, 1).await);
    assert_eq!(fixture.record(&session).await, record);
    let (conn, _client) = connect().await;
    assert!(try_resume(&new, &conn, &ann, &session, 1).await);
}
