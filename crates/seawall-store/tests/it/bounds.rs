//! Each limit rejects the offending caller with a clear error, without affecting others.

use std::time::Duration;

use seawall_policy::{Clock, Mono};
use seawall_store::{Batch, Freshness, Position, ReadError, RejectReason, Sql, WriteOutcome, limits};
use seawall_testkit::wait::eventually;
use tokio::time::Instant;

use crate::support::{
    BUSY, Engine, HK, ITEMS, WriteLock, batch, committed_at, count, insert, insert_op, join_all, op,
    sleep_ms, with_events,
};

const TOO_LARGE: WriteOutcome = WriteOutcome::Rejected(RejectReason::TooLarge);

#[tokio::test]
async fn expired_batch_is_never_started() {
    let e = Engine::new(1);
    assert_eq!(e.shard().write(insert(1), Mono(0)).await, BUSY);
    // This batch expires while it waits: the lock is held past its deadline.
    let lock = WriteLock::new(&e);
    let soon = e.clock.now() + Duration::from_millis(20);
    let release = async {
        eventually("the writer waits for the lock", async || e.files.metrics().lock_waits.get() > 0).await;
        lock.release_after(60).await;
    };
    let (expired, long_deadline, ()) =
        tokio::join!(e.shard().write(insert(2), soon), e.write(insert(3)), release);
    assert_eq!(expired, BUSY);
    committed_at(&long_deadline);
    assert_eq!(e.items().await, [3]);
}

#[tokio::test]
async fn queued_batch_times_out_at_its_own_deadline() {
    let e = Engine::new(1);
    let lock = WriteLock::new(&e);
    let (long_deadline, ()) = tokio::join!(e.write(insert(1)), async {
        while e.files.metrics().lock_waits.get() == 0 {
            sleep_ms(1).await;
        }
        assert_eq!(e.write_within(insert(2), 20).await, BUSY);
        lock.release();
    });
    committed_at(&long_deadline);
    assert_eq!(e.items().await, [1]);
}

/// Keeps the writer in its transaction for most of a second, like a hung disk.
fn slow(id: i64) -> Batch {
    const SLOW_COUNT: Sql = Sql {
        name: "count far",
        text: "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5000000) SELECT count(*) FROM n",
    };
    let mut slow = insert(id);
    slow.ops.push(op(&SLOW_COUNT, vec![]));
    slow
}

/// Writes a slow batch with a short deadline, retrying if the machine is too busy to start it in time.
async fn write_slow(e: &Engine, id: i64, grace: Duration) -> WriteOutcome {
    loop {
        match e.shard().write_with_grace(slow(id), e.clock.now() + Duration::from_millis(20), grace).await {
            BUSY => {}
            outcome => return outcome,
        }
    }
}

#[tokio::test]
async fn stalled_writer_does_not_delay_callers_past_deadline() {
    // A round in which the caller stalls for longer than the writer is repeated.
    eventually("both calls return while the writer is still busy", async || {
        let e = Engine::new(1);
        let started = write_slow(&e, 1, Duration::ZERO).await;
        let queued = e.write_within(insert(2), 20).await;
        if e.files.metrics().commits.get() > 0 {
            return false;
        }

        assert_eq!([started, queued], [WriteOutcome::Unknown, BUSY]);
        e.commit(insert(3)).await;
        assert_eq!(e.items().await, [1, 3]);
        assert_eq!(e.files.metrics().unknown.get(), 1);
        true
    })
    .await;
}

#[tokio::test]
async fn grace_applies_only_to_started_batches() {
    let (e, grace) = (Engine::new(1), Duration::from_secs(60));
    committed_at(&write_slow(&e, 1, grace).await);
    let _lock = WriteLock::new(&e);
    let deadline = e.clock.now() + Duration::from_millis(20);
    assert_eq!(e.shard().write_with_grace(insert(2), deadline, grace).await, BUSY);
}

#[tokio::test]
async fn cancelled_batch_is_not_started() {
    let e = Engine::new(1);
    let lock = WriteLock::new(&e);
    let cancelled = tokio::time::timeout(Duration::from_millis(20), e.write(insert(1))).await;
    assert!(cancelled.is_err());
    lock.release();
    e.commit(insert(2)).await;
    assert_eq!(e.items().await, [2]);
}

#[tokio::test]
async fn full_queue_rejects_as_busy_immediately() {
    let e = Engine::new(1);
    let lock = WriteLock::new(&e);
    let capacity = limits::GROUP_BATCHES_MAX + limits::WRITE_QUEUE_MAX;
    let writes = join_all((0..capacity + 50).map(|_| e.write(batch(vec![count()]))));
    let (outcomes, ()) = tokio::join!(writes, lock.release_after(10));
    let busy = outcomes.iter().filter(|w| **w == BUSY).count();
    // The writer has taken at most one group from the queue.
    assert!((50..=50 + limits::GROUP_BATCHES_MAX).contains(&busy), "{busy}");
    assert!(outcomes.iter().all(|w| *w == BUSY || matches!(w, WriteOutcome::Committed { .. })));
    e.commit(insert(1)).await;
}

#[tokio::test]
async fn write_queue_is_bounded_by_bytes() {
    let e = Engine::new(1);
    let lock = WriteLock::new(&e);
    let large = |id: i64| {
        let body = "x".repeat(limits::BATCH_BYTES_MAX - 100);
        batch(vec![insert_op(id, body)])
    };
    let writes = join_all((0..40).map(|id| e.write(large(id))));
    let (outcomes, ()) = tokio::join!(writes, lock.release_after(10));
    let busy = outcomes.iter().filter(|w| **w == BUSY).count();
    assert!(
        (6..=8).contains(&busy),
        "32 MiB are queued and one batch is being written; {busy} of 40 were rejected"
    );
}

#[tokio::test]
async fn oversized_batch_is_rejected_before_queueing() {
    let e = Engine::new(1);
    let ops = |n| batch((0..n).map(|_| count()).collect());
    assert_eq!(e.write(ops(limits::BATCH_OPS_MAX + 1)).await, TOO_LARGE);
    e.commit(ops(limits::BATCH_OPS_MAX)).await;
    let body = "x".repeat(limits::BATCH_BYTES_MAX);
    assert_eq!(e.write(batch(vec![insert_op(1, body)])).await, TOO_LARGE);
    let mut large_event = with_events(insert(1), &["t"]);
    large_event.tell[0].body = vec![0; limits::EVENT_BYTES_MAX];
    assert_eq!(e.write(large_event).await, TOO_LARGE);
    let many = vec!["t"; limits::BATCH_EVENTS_MAX + 1];
    assert_eq!(e.write(with_events(insert(1), &many)).await, TOO_LARGE);
    assert_eq!(e.items().await.len(), 0);
}

#[tokio::test]
async fn hash_key_of_another_shard_is_rejected() {
    let e = Engine::new(2);
    let rejected = e.set.get(1).write(insert(1), e.deadline()).await;
    let reason = format!("hash key {HK} belongs to another shard than test-1");
    assert_eq!(rejected, WriteOutcome::Rejected(RejectReason::Invalid(reason)));
}

/// Lets the reads start, then advances the clock past their deadline.
async fn expire_reads(e: &Engine) {
    sleep_ms(30).await;
    e.clock.advance(limits::READ_TIME_MAX);
}

const ENDLESS: Sql = Sql {
    name: "endless",
    text: "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n",
};

#[tokio::test]
async fn slow_read_is_interrupted_at_deadline() {
    let e = Engine::new(1);
    let both = join_all((0..limits::READERS).map(|_| e.shard().read(Freshness::Any, &ENDLESS, vec![])));
    let (stopped, ()) = tokio::join!(both, expire_reads(&e));
    assert!(stopped.iter().all(|s| *s == Err(ReadError::Deadline)), "{stopped:?}");
    // The readers still serve later reads.
    assert_eq!(e.shard().read(Freshness::Any, &ITEMS, vec![]).await.unwrap().rows.len(), 0);
}

#[tokio::test]
async fn reader_busy_time_is_counted_per_shard() {
    let e = Engine::new(2);
    let busy =
        |shard| e.metric(&format!("seawall_store_readers_busy_seconds_total{{shard=\"test-{shard}\"}}"));
    // A read is counted after its reply, but before its reader takes the next one.
    for _ in 0..=limits::READERS {
        e.items().await;
    }
    assert!(busy(0) > 0.0 && busy(1) == 0.0);
}

#[tokio::test]
async fn full_read_queue_rejects_as_busy() {
    let e = Engine::new(1);
    let requests = limits::READ_QUEUE_MAX + limits::READERS + 10;
    let reads = join_all((0..requests).map(|_| e.shard().read(Freshness::Any, &ENDLESS, vec![])));
    let (outcomes, ()) = tokio::join!(reads, expire_reads(&e));
    let busy = outcomes.iter().filter(|d| **d == Err(ReadError::Busy)).count();
    assert!((10..=10 + limits::READERS).contains(&busy), "{busy}");
}

#[tokio::test]
async fn parked_reads_do_not_block_other_reads() {
    let e = Engine::new(1);
    let never = |_| e.shard().read(Freshness::AtLeast(Position(u64::MAX)), &ITEMS, vec![]);
    // If each parked read cost a 1 ms sleep, twenty reads would take 5 s in every round. A stall spoils only one.
    eventually("twenty reads overtake the parked ones", async || {
        let waiting = join_all((0..500).map(never));
        let others = async {
            sleep_ms(20).await;
            let started = e.clock.now();
            for _ in 0..20 {
                e.items().await;
            }
            let took = e.clock.now().since(started);
            e.clock.advance(limits::READ_TIME_MAX);
            took
        };
        let (results, took) = tokio::join!(waiting, others);

        assert!(results.iter().all(|w| *w == Err(ReadError::Deadline)), "{results:?}");
        took < Duration::from_secs(2)
    })
    .await;
}

#[tokio::test]
async fn parked_read_completes_when_position_commits() {
    let e = Engine::new(1);
    let next = Position(e.commit(insert(1)).await.0 + 1);
    let read = e.shard().read(Freshness::AtLeast(next), &ITEMS, vec![]);
    let (found, ()) = tokio::join!(read, async {
        sleep_ms(20).await;
        assert_eq!(e.commit(insert(2)).await, next);
    });
    let found = found.unwrap();
    assert_eq!((found.rows.len(), found.at), (2, next));
}

#[tokio::test]
async fn idle_shard_deletes_expired_rows_quickly() {
    const BATCHES: i64 = 30;
    // At one step per second every round would take fifteen seconds. A stall spoils only one.
    eventually("the steps follow each other at once", async || {
        // On a running clock, the writer would rest after each step that a busy machine slows down.
        let e = Engine::with_stopped_clock();
        let topics = vec!["t"; 1000];
        for id in 0..BATCHES {
            e.commit(with_events(insert(id), &topics)).await;
        }

        let started = Instant::now();
        e.clock.advance_wall(limits::LOG_KEPT_MIN + Duration::from_secs(1));
        e.clock.advance_monotonic(limits::HOUSEKEEPING_EVERY);
        let expired = || e.files.metrics().expired_rows.get();
        eventually("the rows are deleted", async || expired() >= 1000 * BATCHES as u64).await;
        assert_eq!(e.items().await.len() as i64, BATCHES);
        started.elapsed() < Duration::from_secs(10)
    })
    .await;
}

#[tokio::test]
async fn reads_queued_together_see_earlier_writes_and_fail_alone() {
    const INVALID: Sql = Sql { name: "invalid", text: "SELECT missing FROM item" };
    let e = &Engine::new(1);

    let client = |number: i64| async move {
        for id in number * 10..number * 10 + 10 {
            let written_at = committed_at(&e.write(insert(id)).await);
            let read = |sql| e.shard().read(Freshness::Primary, sql, vec![]);
            let (before, invalid, after) = tokio::join!(read(&ITEMS), read(&INVALID), read(&ITEMS));

            assert!(matches!(invalid, Err(ReadError::Invalid(_))), "{invalid:?}");
            for found in [before.unwrap(), after.unwrap()] {
                assert!(found.at >= written_at);
                assert!(found.rows.iter().any(|row| row.int(0).unwrap() == id));
            }
        }
    };
    join_all((0..16).map(client)).await;
}
