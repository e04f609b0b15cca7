//! Every bound turns a caller away in words, and nobody else.

use std::time::Duration;

use seawall_policy::{Clock, Mono};
use seawall_store::{Batch, Freshness, Position, ReadError, Sql, Value, Why, Written, limits};

use crate::support::{Engine, HK, Held, INSERT, ITEMS, all, at, batch, count, insert, op, telling};

const BUSY: Written = Written::Rejected(Why::Busy);
const TOO_LARGE: Written = Written::Rejected(Why::TooLarge);

#[tokio::test]
async fn a_batch_that_is_late_is_never_started() {
    let e = Engine::new(1);
    assert_eq!(e.shard().write(insert(1), Mono(0)).await, BUSY);
    // Late only once it waits: the lock is held beyond its deadline.
    let held = Held::new(&e);
    let soon = e.clock.now() + Duration::from_millis(20);
    let (late, patient, ()) = tokio::join!(e.shard().write(insert(2), soon), e.write(insert(3)), async {
        tokio::time::sleep(Duration::from_millis(60)).await;
        held.release();
    });
    assert_eq!(late, BUSY);
    at(&patient);
    assert_eq!(e.items().await, [3]);
    assert!(e.files.metrics().lock_waits.get() > 0);
}

#[tokio::test]
async fn a_batch_in_the_queue_does_not_wait_as_long_as_the_one_before_it() {
    let e = Engine::new(1);
    let held = Held::new(&e);
    let (patient, ()) = tokio::join!(e.write(insert(1)), async {
        while e.files.metrics().lock_waits.get() == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(e.shard().write(insert(2), e.clock.now() + Duration::from_millis(20)).await, BUSY);
        held.release();
    });
    at(&patient);
    assert_eq!(e.items().await, [1]);
}

/// Keeps the writer in its transaction for a good part of a second, as a disk that hangs would.
fn slow(id: i64) -> Batch {
    const COUNT_FAR: Sql = Sql {
        name: "count far",
        text: "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5000000) SELECT count(*) FROM n",
    };
    let mut slow = insert(id);
    slow.ops.push(op(&COUNT_FAR, vec![]));
    slow
}

/// Writes a slow batch with little time, again and again on a machine too busy to begin it.
async fn begun(e: &Engine, id: i64, grace: Duration) -> Written {
    loop {
        match e.shard().write_with_grace(slow(id), e.clock.now() + Duration::from_millis(20), grace).await {
            BUSY => {}
            written => return written,
        }
    }
}

#[tokio::test]
async fn a_writer_that_is_held_up_keeps_nobody_beyond_their_deadline() {
    let e = Engine::new(1);
    assert_eq!(begun(&e, 1, Duration::ZERO).await, Written::Unknown);
    assert_eq!(e.shard().write(insert(2), e.clock.now() + Duration::from_millis(20)).await, BUSY);
    assert_eq!(e.files.metrics().commits.get(), 0, "both were answered while the writer was still at it");
    at(&e.write(insert(3)).await);
    assert_eq!(e.items().await, [1, 3]);
    assert_eq!(e.files.metrics().unknown.get(), 1);
}

#[tokio::test]
async fn grace_is_for_a_batch_that_was_begun() {
    let (e, grace) = (Engine::new(1), Duration::from_secs(60));
    at(&begun(&e, 1, grace).await);
    let _held = Held::new(&e);
    assert_eq!(
        e.shard().write_with_grace(insert(2), e.clock.now() + Duration::from_millis(20), grace).await,
        BUSY
    );
}

#[tokio::test]
async fn a_withdrawn_batch_is_not_started() {
    let e = Engine::new(1);
    let held = Held::new(&e);
    let withdrawn = tokio::time::timeout(Duration::from_millis(20), e.write(insert(1))).await;
    assert!(withdrawn.is_err());
    held.release();
    at(&e.write(insert(2)).await);
    assert_eq!(e.items().await, [2]);
}

#[tokio::test]
async fn a_full_queue_says_busy_at_once() {
    let e = Engine::new(1);
    let held = Held::new(&e);
    let in_hand_and_queued = limits::GROUP_BATCHES_MAX + limits::WRITE_QUEUE_MAX;
    let writes = all((0..in_hand_and_queued + 50).map(|_| e.write(batch(vec![count()]))));
    let (done, ()) = tokio::join!(writes, async {
        tokio::time::sleep(Duration::from_millis(10)).await;
        held.release();
    });
    let busy = done.iter().filter(|w| **w == BUSY).count();
    // The writer has taken at most a group of them into its hand.
    assert!((50..=50 + limits::GROUP_BATCHES_MAX).contains(&busy), "{busy}");
    assert!(done.iter().all(|w| *w == BUSY || matches!(w, Written::Committed { .. })));
    at(&e.write(insert(1)).await);
}

#[tokio::test]
async fn a_queue_of_large_batches_is_bounded_by_bytes() {
    let e = Engine::new(1);
    let held = Held::new(&e);
    let large = |id: i64| {
        let body = "x".repeat(limits::BATCH_BYTES_MAX - 100);
        batch(vec![op(&INSERT, vec![HK.into(), id.into(), body.into()])])
    };
    let writes = all((0..40).map(|id| e.write(large(id))));
    let (done, ()) = tokio::join!(writes, async {
        tokio::time::sleep(Duration::from_millis(10)).await;
        held.release();
    });
    let busy = done.iter().filter(|w| **w == BUSY).count();
    assert!((6..=8).contains(&busy), "32 MiB wait and one is in hand; {busy} of 40 were turned away");
}

#[tokio::test]
async fn a_batch_too_large_is_refused_before_it_queues() {
    let e = Engine::new(1);
    let ops = |n| batch((0..n).map(|_| count()).collect());
    assert_eq!(e.write(ops(limits::BATCH_OPS_MAX + 1)).await, TOO_LARGE);
    at(&e.write(ops(limits::BATCH_OPS_MAX)).await);
    let body = "x".repeat(limits::BATCH_BYTES_MAX);
    assert_eq!(
        e.write(batch(vec![op(&INSERT, vec![HK.into(), Value::Int(1), body.into()])])).await,
        TOO_LARGE
    );
    let mut loud = telling(insert(1), &["t"]);
    loud.tell[0].body = vec![0; limits::EVENT_BYTES_MAX];
    assert_eq!(e.write(loud).await, TOO_LARGE);
    let many = vec!["t"; limits::BATCH_EVENTS_MAX + 1];
    assert_eq!(e.write(telling(insert(1), &many)).await, TOO_LARGE);
    assert_eq!(e.items().await.len(), 0);
}

#[tokio::test]
async fn a_hash_key_of_another_shard_is_refused() {
    let e = Engine::new(2);
    let refused = e.set.get(1).write(insert(1), e.later()).await;
    let why = format!("hash key {HK} belongs to another shard than test-1");
    assert_eq!(refused, Written::Rejected(Why::Invalid(why)));
}

const ENDLESS: Sql = Sql {
    name: "endless",
    text: "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n",
};

#[tokio::test]
async fn a_read_that_takes_too_long_is_stopped() {
    let e = Engine::new(1);
    let turn = async {
        tokio::time::sleep(Duration::from_millis(30)).await;
        e.clock.advance(limits::READ_TIME_MAX);
    };
    let both = all((0..limits::READERS).map(|_| e.shard().read(Freshness::Any, &ENDLESS, vec![])));
    let (stopped, ()) = tokio::join!(both, turn);
    assert!(stopped.iter().all(|s| *s == Err(ReadError::Deadline)), "{stopped:?}");
    // Its readers answer the next ones.
    assert_eq!(e.shard().read(Freshness::Any, &ITEMS, vec![]).await.unwrap().rows.len(), 0);
}

#[tokio::test]
async fn how_busy_readers_are_is_counted_for_each_shard() {
    let e = Engine::new(2);
    let busy =
        |shard| e.metric(&format!("seawall_store_readers_busy_seconds_total{{shard=\"test-{shard}\"}}"));
    // A read is counted after its answer, and before its reader takes the next.
    for _ in 0..=limits::READERS {
        e.items().await;
    }
    assert!(busy(0) > 0.0 && busy(1) == 0.0);
}

#[tokio::test]
async fn too_many_reads_say_busy() {
    let e = Engine::new(1);
    let turn = async {
        tokio::time::sleep(Duration::from_millis(30)).await;
        e.clock.advance(limits::READ_TIME_MAX);
    };
    let asked = limits::READ_QUEUE_MAX + limits::READERS + 10;
    let (done, ()) =
        tokio::join!(all((0..asked).map(|_| e.shard().read(Freshness::Any, &ENDLESS, vec![]))), turn);
    let busy = done.iter().filter(|d| **d == Err(ReadError::Busy)).count();
    assert!((10..=10 + limits::READERS).contains(&busy), "{busy}");
}

#[tokio::test]
async fn reads_do_not_wait_behind_those_whose_position_never_comes() {
    let e = Engine::new(1);
    let never = |_| e.shard().read(Freshness::AtLeast(Position(u64::MAX)), &ITEMS, vec![]);
    // With a sleep of a millisecond for each that waits, a round of them would take a quarter of a second.
    let waiting = all((0..500).map(never));
    let others = async {
        tokio::time::sleep(Duration::from_millis(20)).await;
        let begun = e.clock.now();
        for _ in 0..20 {
            e.items().await;
        }
        let took = e.clock.now().since(begun);
        e.clock.advance(limits::READ_TIME_MAX);
        took
    };
    let (waited, took) = tokio::join!(waiting, others);
    assert!(took < Duration::from_secs(2), "twenty reads took {took:?}");
    assert!(waited.iter().all(|w| *w == Err(ReadError::Deadline)), "{waited:?}");
}

#[tokio::test]
async fn a_read_gets_the_position_it_waits_for() {
    let e = Engine::new(1);
    let next = Position(at(&e.write(insert(1)).await).0 + 1);
    let read = e.shard().read(Freshness::AtLeast(next), &ITEMS, vec![]);
    let (found, ()) = tokio::join!(read, async {
        tokio::time::sleep(Duration::from_millis(20)).await;
        assert_eq!(at(&e.write(insert(2)).await), next);
    });
    let found = found.unwrap();
    assert_eq!((found.rows.len(), found.at), (2, next));
}

#[tokio::test]
async fn old_rows_go_quickly_although_nobody_writes() {
    const BATCHES: i64 = 30;
    let e = Engine::new(1);
    let topics = vec!["t"; 1000];
    for id in 0..BATCHES {
        at(&e.write(telling(insert(id), &topics)).await);
    }
    e.clock.advance(limits::LOG_KEPT_MIN + Duration::from_secs(1));
    let expired = || e.files.metrics().expired_rows.get();
    // One step a second would take fifteen.
    let begun = e.clock.now();
    while expired() < 1000 * BATCHES as u64 {
        assert!(e.clock.now().since(begun) < Duration::from_secs(10), "only {} are gone", expired());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(e.items().await.len() as i64, BATCHES);
}
