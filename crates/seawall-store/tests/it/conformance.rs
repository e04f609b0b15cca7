//! Behaviour required of every engine, written against [`Engine`] only. It runs on SQLite at the end of this
//! file, and on PostgreSQL in `postgres`.

use std::time::Duration;

use seawall_policy::Clock;
use seawall_store::{
    ChangesError, ClaimError, Epoch, Expect, Freshness, Op, Position, ReadError, RejectReason, Scope, Shard,
    Sql, Value, WriteOutcome, limits,
};
use seawall_testkit::wait::{HANG, eventually};

use crate::support::{
    Case, Engine, HK, INSERT, ITEMS, TABLES, batch, committed_at, conflict, count, insert, is_replay,
    join_all, one, op, rows, run_cases, sleep_ms, with_events, with_key, with_owner, write_as_group,
};

fn fenced(current: u64) -> WriteOutcome {
    WriteOutcome::Rejected(RejectReason::Fenced { current: Epoch(current) })
}

async fn shard_fence_rejects_old_handles_only(e: &Engine) {
    let (one, two) = (e.other_process(), e.other_process());
    assert_eq!(one.get(0).epoch(), Epoch(1));
    e.commit(insert(1)).await;
    committed_at(&one.get(0).fence(Scope::Shard, Epoch(5)).await);
    for old in [&e.set, &one, &two] {
        assert_eq!(old.get(0).write(insert(2), e.deadline()).await, fenced(5));
        let claimed = old.get(0).claim("guild").await;
        assert_eq!(claimed, Err(ClaimError::Rejected(RejectReason::Fenced { current: Epoch(5) })));
    }
    let new = e.other_process();
    assert_eq!(new.get(0).epoch(), Epoch(5));
    committed_at(&new.get(0).write(insert(3), e.deadline()).await);
    // Reopening in the same process gives a working handle, but the old one stays fenced.
    let reopened = e.files.open("test", 1, TABLES).unwrap();
    committed_at(&reopened.get(0).write(insert(4), e.deadline()).await);
    assert_eq!(e.write(insert(5)).await, fenced(5));
    assert_eq!(e.items().await, [1, 3, 4]);
}

async fn fence_never_lowers_the_epoch(e: &Engine) {
    let shard = e.shard();
    for scope in [Scope::Owner("guild".to_owned()), Scope::Shard] {
        committed_at(&shard.fence(scope.clone(), Epoch(9)).await);
        let new = e.other_process();
        assert_eq!(new.get(0).fence(scope.clone(), Epoch(8)).await, fenced(9));
        committed_at(&new.get(0).fence(scope, Epoch(9)).await);
    }
}

async fn group_rejects_old_handle_and_commits_new(e: &Engine) {
    committed_at(&e.other_process().get(0).fence(Scope::Shard, Epoch(2)).await);
    let new = e.files.open("test", 1, TABLES).unwrap();
    let (old, new) = (e.shard(), new.get(0));
    let write = |shard: &Shard, id| {
        let shard = shard.clone();
        let deadline = e.deadline();
        async move { shard.write(insert(id), deadline).await }
    };
    let outcomes = join_all([write(old, 1), write(new, 2), write(old, 3), write(new, 4)]).await;
    assert_eq!((&outcomes[0], &outcomes[2]), (&fenced(2), &fenced(2)));
    assert!(committed_at(&outcomes[1]) < committed_at(&outcomes[3]));
    assert_eq!(e.items().await, [2, 4]);
}

async fn old_owner_is_fenced_within_a_group(e: &Engine) {
    let owned = |epoch, id| with_owner(insert(id), epoch);
    assert_eq!(e.write(owned(Epoch(1), 0)).await, fenced(0), "the scope was never claimed");
    let old = e.shard().claim("guild").await.unwrap();
    e.commit(owned(old, 1)).await;
    let new = e.other_process().get(0).claim("guild").await.unwrap();
    assert_eq!((old, new), (Epoch(1), Epoch(2)));
    let batches = [owned(new, 2), owned(old, 3), insert(4), owned(old, 5), owned(new, 6)];
    let outcomes = write_as_group(e, batches.into()).await;
    assert_eq!((&outcomes[1], &outcomes[3]), (&fenced(2), &fenced(2)));
    assert_eq!(e.items().await, [1, 2, 4, 6]);
    // Each scope has its own epoch.
    assert_eq!(e.shard().claim("other").await, Ok(Epoch(1)));
}

async fn retry_returns_the_original_result(e: &Engine) {
    let first = with_key(with_events(batch(vec![count(), count()]), &["a"]), 1, 10);
    let outcome = e.write(first.clone()).await;
    let position = committed_at(&outcome);
    assert_eq!(rows(outcome), [one(1), one(2)]);
    for set in [e.set.clone(), e.other_process()] {
        let again = set.get(0).write(first.clone(), e.deadline()).await;
        let rows = vec![one(1), one(2)];
        assert_eq!(again, WriteOutcome::Committed { at: position, rows, again: true });
    }
    assert_eq!(e.counter().await, 2);
    assert_eq!(e.events(Position(0)).await.len(), 1);
}

async fn key_reuse_is_rejected(e: &Engine) {
    e.commit(with_key(insert(1), 1, 10)).await;
    assert_eq!(e.write(with_key(insert(2), 1, 11)).await, WriteOutcome::Rejected(RejectReason::KeyReused));
    assert_eq!(e.items().await, [1]);
}

async fn rejected_batch_does_not_consume_key(e: &Engine) {
    e.commit(insert(1)).await;
    assert_eq!(e.write(with_key(insert(1), 1, 10)).await, conflict(0));
    e.commit(with_key(insert(2), 1, 11)).await;
}

async fn duplicates_in_one_group_commit_once(e: &Engine) {
    let duplicate = || with_key(batch(vec![count()]), 1, 10);
    let outcomes = write_as_group(e, vec![duplicate(), duplicate(), duplicate()]).await;
    let replayed: Vec<bool> = outcomes.iter().map(is_replay).collect();
    assert_eq!(replayed, [false, true, true]);
    assert!(outcomes.iter().all(|w| committed_at(w) == committed_at(&outcomes[0])));
    assert_eq!(e.counter().await, 1);
}

async fn fenced_owner_can_still_replay_result(e: &Engine) {
    let epoch = e.shard().claim("guild").await.unwrap();
    let first = with_owner(with_key(insert(1), 1, 10), epoch);
    e.commit(first.clone()).await;
    e.shard().claim("guild").await.unwrap();
    assert!(is_replay(&e.write(first).await));
}

async fn conflict_rolls_back_only_its_batch(e: &Engine) {
    let conflicting = with_events(batch(vec![count(), insert(1).ops.remove(0), count()]), &["never"]);
    let batches = vec![with_events(insert(1), &["one"]), conflicting, with_events(insert(2), &["two"])];
    let outcomes = write_as_group(e, batches).await;
    assert_eq!(outcomes[1], conflict(1));
    assert_eq!(e.items().await, [1, 2]);
    assert_eq!(e.counter().await, 0);
    let topics: Vec<String> = e.events(Position(0)).await.into_iter().map(|(_, topic)| topic).collect();
    assert_eq!(topics, ["one", "two"]);
}

async fn expect_counts_changed_or_returned_rows(e: &Engine) {
    const TOUCH: Sql = Sql { name: "touch", text: "UPDATE item SET body = $2 WHERE hk = $1" };
    const TAKE: Sql = Sql { name: "take", text: "DELETE FROM item WHERE hk = $1 RETURNING id" };
    e.commit(insert(1)).await;
    e.commit(insert(2)).await;
    let expecting = |sql, args, n| batch(vec![Op { expect: Expect::Rows(n), ..op(sql, args) }]);
    assert_eq!(e.write(expecting(&TOUCH, vec![HK.into(), "x".into()], 1)).await, conflict(0));
    e.commit(expecting(&TOUCH, vec![HK.into(), "y".into()], 2)).await;
    assert_eq!(e.write(expecting(&TAKE, vec![HK.into()], 3)).await, conflict(0));
    assert_eq!(rows(e.write(expecting(&TAKE, vec![HK.into()], 2)).await)[0].len(), 2);
}

async fn invalid_batch_reports_the_reason(e: &Engine) {
    let wrong = batch(vec![op(&INSERT, vec![HK.into(), "not a number".into(), "x".into()])]);
    let WriteOutcome::Rejected(RejectReason::Invalid(reason)) = e.write(wrong).await else {
        panic!("a type was not checked")
    };
    assert!(reason.starts_with("statement insert an item: "), "{reason}");
    let short = batch(vec![op(&INSERT, vec![HK.into()])]);
    assert!(matches!(e.write(short).await, WriteOutcome::Rejected(RejectReason::Invalid(_))));
    e.commit(insert(1)).await;
}

async fn changes_arrive_in_commit_order(e: &Engine) {
    let other = e.other_process();
    let mut positions = Vec::new();
    for i in 0..20 {
        let shard = if i % 3 == 0 { other.get(0) } else { e.shard() };
        let outcome = shard.write(with_events(insert(i), &["a", "b"]), e.deadline()).await;
        positions.push(committed_at(&outcome));
    }
    assert!(positions.is_sorted_by(|a, b| a < b));
    let mut seen = Vec::new();
    let mut from = Position(0);
    // An odd page size stops between the two events of one batch.
    loop {
        let page = e.shard().changes(from, 3).await.unwrap();
        let Some(last) = page.last() else { break };
        from = last.0;
        seen.extend(page);
    }
    assert!(seen.is_sorted_by(|a, b| a.0 < b.0));
    assert_eq!(seen.iter().map(|(_, event)| event.topic.as_str()).collect::<Vec<_>>(), ["a", "b"].repeat(20));
    let ends: Vec<Position> = seen.iter().skip(1).step_by(2).map(|(position, _)| *position).collect();
    assert_eq!(ends, positions, "a batch's position is that of its last event");
}

async fn watcher_wakes_on_local_and_remote_commits(e: &Engine) {
    let mut watch = e.shard().changed();
    let mine = e.commit(insert(1)).await;
    let woken = tokio::time::timeout(HANG, watch.wait_for(|p| *p >= mine)).await;
    assert!(woken.unwrap().is_ok());
    let theirs = committed_at(&e.other_process().get(0).write(insert(2), e.deadline()).await);
    assert!(theirs > mine);
    let woken = tokio::time::timeout(HANG, watch.wait_for(|p| *p >= theirs)).await;
    assert!(woken.unwrap().is_ok());
}

async fn saving_cursor_does_not_wake_watchers(e: &Engine) {
    e.commit(insert(1)).await;
    let watch = e.shard().changed();
    committed_at(&e.shard().cursor_save("follower", Position(1)).await);
    sleep_ms(60).await;
    assert!(!watch.has_changed().unwrap());
}

async fn committed_position_is_readable_everywhere(e: &Engine) {
    let position = e.commit(insert(1)).await;
    let levels =
        [Freshness::Primary, Freshness::AtLeast(position), Freshness::Within(Duration::ZERO), Freshness::Any];
    for set in [e.set.clone(), e.other_process()] {
        for freshness in levels {
            let found = set.get(0).read(freshness, &ITEMS, vec![]).await.unwrap();
            assert_eq!((found.rows.len(), found.at), (1, position), "{freshness:?}");
        }
    }
}

async fn read_waits_for_uncommitted_position(e: &Engine) {
    let position = e.commit(insert(1)).await;
    let next = Position(position.0 + 1);
    let write = async {
        sleep_ms(20).await;
        e.write(insert(2)).await
    };
    let (found, outcome) = tokio::join!(e.shard().read(Freshness::AtLeast(next), &ITEMS, vec![]), write);
    assert_eq!((found.unwrap().rows.len(), committed_at(&outcome)), (2, next));
    let never = Freshness::AtLeast(Position(next.0 + 1));
    let advance_clock = async { e.clock.advance(Duration::from_secs(6)) };
    let (found, ()) = tokio::join!(e.shard().read(never, &ITEMS, vec![]), advance_clock);
    assert_eq!(found, Err(ReadError::Deadline));
}

async fn portable_values_round_trip(e: &Engine) {
    const ADD: Sql = Sql {
        name: "add a sample",
        text: "INSERT INTO sample (hk, id, whole, fraction, text, bytes, flag) VALUES ($1, $2, $3, $4, $5, $6, $7)",
    };
    const ALL: Sql = Sql {
        name: "samples",
        text: "SELECT whole, fraction, text, bytes, flag FROM sample WHERE hk = $1 ORDER BY text, id",
    };
    // Text sorts by bytes, whatever the machine's locale.
    let texts = ["", "B", "a", "b c", "bc", "ä", "日本"];
    let whole = [i64::MIN, -1, 0, 1, i64::MAX, 42, 7];
    let fraction = [f64::MIN, -0.1, 0.0, 1e-300, f64::MAX, f64::INFINITY, 0.5];
    for id in (0..texts.len()).rev() {
        let args = vec![
            HK.into(),
            Value::Int(id as i64),
            whole[id].into(),
            fraction[id].into(),
            texts[id].into(),
            vec![id as u8; id].into(),
            (id % 2 == 0).into(),
        ];
        e.commit(batch(vec![op(&ADD, args)])).await;
    }
    let found = e.shard().read(Freshness::Primary, &ALL, vec![HK.into()]).await.unwrap().rows;
    assert_eq!(found.len(), texts.len());
    for (id, row) in found.iter().enumerate() {
        assert_eq!(row.text(2), Ok(texts[id]));
        assert_eq!((row.int(0), row.real(1)), (Ok(whole[id]), Ok(fraction[id])));
        assert_eq!((row.blob(3), row.bool(4)), (Ok(&vec![id as u8; id][..]), Ok(id % 2 == 0)));
    }
    // The same statements with NULLs, and an integer in a floating-point column.
    let nothing =
        || vec![HK.into(), Value::Int(100), Value::Null, Value::Int(3), "z".into(), Value::Null, Value::Null];
    e.commit(batch(vec![op(&ADD, nothing())])).await;
    let found = e.shard().read(Freshness::Primary, &ALL, vec![HK.into()]).await.unwrap().rows;
    let row = found.iter().find(|row| row.text(2) == Ok("z")).unwrap();
    assert_eq!((row.opt_int(0), row.real(1), row.opt_blob(3)), (Ok(None), Ok(3.0), Ok(None)));
    assert!(row.is_null(4));
}

async fn read_is_bounded_by_row_limit(e: &Engine) {
    const MANY: Sql = Sql {
        name: "many",
        text: "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT i FROM n LIMIT $1",
    };
    let read = |n: usize| e.shard().read(Freshness::Any, &MANY, vec![Value::Int(n as i64)]);
    assert_eq!(read(limits::ROWS_MAX).await.unwrap().rows.len(), limits::ROWS_MAX);
    // The read must not wait for the remaining rows, which would take minutes.
    for more in [limits::ROWS_MAX + 1, 1_000_000_000] {
        assert_eq!(read(more).await, Err(ReadError::TooMany));
    }
    assert_eq!(read(1).await.unwrap().rows.len(), 1);
}

async fn read_cannot_write(e: &Engine) {
    const DELETE: Sql = Sql { name: "delete", text: "DELETE FROM item" };
    e.commit(insert(1)).await;
    let rejected = e.shard().read(Freshness::Primary, &DELETE, vec![]).await;
    assert_eq!(rejected, Err(ReadError::Invalid("statement delete: a read must not write".to_owned())));
    assert_eq!(e.items().await, [1]);
}

/// Waits until housekeeping, which runs after a write, has deleted the events after `from` up to `oldest`.
async fn until_trimmed(e: &Engine, from: Position, oldest: Position) {
    eventually("the events are deleted", async || {
        e.shard().changes(from, 10).await == Err(ChangesError::TooOld { oldest })
    })
    .await;
}

async fn cursor_retains_events_up_to_seven_days(e: &Engine) {
    let first = e.commit(with_events(insert(1), &["one"])).await;
    committed_at(&e.shard().cursor_save("follower", Position(0)).await);
    e.clock.advance(Duration::from_secs(6 * 24 * 3600));
    let second = e.commit(with_events(insert(2), &["two"])).await;
    sleep_ms(100).await;
    assert_eq!(e.events(Position(0)).await.len(), 2, "six days are within seven");
    e.clock.advance(Duration::from_secs(25 * 3600));
    e.commit(insert(3)).await;
    until_trimmed(e, Position(0), first).await;
    assert_eq!(e.events(first).await, [(second, "two".to_owned())]);
    assert_eq!(e.shard().cursor("follower").await, Ok(Some(Position(0))));
    assert_eq!(e.shard().cursor("unknown").await, Ok(None));
}

async fn consumed_events_are_deleted_soon(e: &Engine) {
    let first = e.commit(with_events(insert(1), &["one"])).await;
    let second = e.commit(with_events(insert(2), &["two"])).await;
    committed_at(&e.shard().cursor_save("fast", second).await);
    committed_at(&e.shard().cursor_save("slow", first).await);
    e.clock.advance(Duration::from_secs(120));
    e.commit(insert(3)).await;
    until_trimmed(e, Position(0), first).await;
    assert_eq!(e.events(first).await.len(), 1, "the slow cursor has not passed it");
    committed_at(&e.shard().cursor_save("slow", second).await);
    e.clock.advance(Duration::from_secs(2));
    e.commit(insert(4)).await;
    until_trimmed(e, first, second).await;
}

async fn idempotency_key_expires_after_a_day(e: &Engine) {
    let count_once = || with_key(batch(vec![count()]), 1, 10);
    e.commit(count_once()).await;
    e.clock.advance(Duration::from_secs(23 * 3600));
    assert!(is_replay(&e.write(count_once()).await));
    e.clock.advance(Duration::from_secs(2 * 3600));
    eventually("the key expires", async || {
        matches!(e.write(count_once()).await, WriteOutcome::Committed { again: false, .. })
    })
    .await;
    assert_eq!(e.items().await.len(), 0);
    assert_eq!(e.counter().await, 2);
}

async fn wall_clock_alone_expires_no_key_and_no_unconsumed_event(e: &Engine) {
    let count_once = || with_key(batch(vec![count()]), 1, 10);
    e.commit(count_once()).await;
    let consumed = e.commit(with_events(insert(1), &["one"])).await;
    e.commit(with_events(insert(2), &["two"])).await;
    committed_at(&e.shard().cursor_save("follower", consumed).await);

    e.clock.advance_wall(Duration::from_secs(40 * 24 * 3600));
    e.clock.advance(Duration::from_secs(120));
    e.commit(insert(3)).await;
    until_trimmed(e, Position(0), consumed).await;
    assert_eq!(e.events(consumed).await.len(), 1);
    assert!(is_replay(&e.write(count_once()).await));
}

async fn batch_rejected_at_deadline_never_commits(e: &Engine) {
    e.commit(insert(-2)).await;
    // Deadlines spread around the duration of a commit.
    let lane = async |lane: i64| {
        let mut outcomes = Vec::new();
        for id in (lane..2000).step_by(8) {
            let deadline = e.clock.now() + Duration::from_micros(id as u64 * 7 % 3000);
            outcomes.push((id, e.shard().write(insert(id), deadline).await));
        }
        outcomes
    };
    let outcomes = join_all((0..8).map(lane)).await;
    e.commit(insert(-1)).await;
    let items = e.items().await;
    let known = outcomes.into_iter().flatten().filter(|(_, outcome)| *outcome != WriteOutcome::Unknown);
    for (id, outcome) in known {
        let is_committed = matches!(outcome, WriteOutcome::Committed { .. });
        assert_eq!(items.contains(&id), is_committed, "{id}: {outcome:?}");
    }
}

/// All cases. Each gets a fresh shard.
pub(crate) const CASES: &[(&str, Case<Engine>)] = &[
    ("shard_fence_rejects_old_handles_only", |e| Box::pin(shard_fence_rejects_old_handles_only(e))),
    ("fence_never_lowers_the_epoch", |e| Box::pin(fence_never_lowers_the_epoch(e))),
    ("group_rejects_old_handle_and_commits_new", |e| Box::pin(group_rejects_old_handle_and_commits_new(e))),
    ("old_owner_is_fenced_within_a_group", |e| Box::pin(old_owner_is_fenced_within_a_group(e))),
    ("retry_returns_the_original_result", |e| Box::pin(retry_returns_the_original_result(e))),
    ("key_reuse_is_rejected", |e| Box::pin(key_reuse_is_rejected(e))),
    ("rejected_batch_does_not_consume_key", |e| Box::pin(rejected_batch_does_not_consume_key(e))),
    ("duplicates_in_one_group_commit_once", |e| Box::pin(duplicates_in_one_group_commit_once(e))),
    ("fenced_owner_can_still_replay_result", |e| Box::pin(fenced_owner_can_still_replay_result(e))),
    ("conflict_rolls_back_only_its_batch", |e| Box::pin(conflict_rolls_back_only_its_batch(e))),
    ("expect_counts_changed_or_returned_rows", |e| Box::pin(expect_counts_changed_or_returned_rows(e))),
    ("invalid_batch_reports_the_reason", |e| Box::pin(invalid_batch_reports_the_reason(e))),
    ("changes_arrive_in_commit_order", |e| Box::pin(changes_arrive_in_commit_order(e))),
    ("watcher_wakes_on_local_and_remote_commits", |e| Box::pin(watcher_wakes_on_local_and_remote_commits(e))),
    ("saving_cursor_does_not_wake_watchers", |e| Box::pin(saving_cursor_does_not_wake_watchers(e))),
    ("committed_position_is_readable_everywhere", |e| Box::pin(committed_position_is_readable_everywhere(e))),
    ("read_waits_for_uncommitted_position", |e| Box::pin(read_waits_for_uncommitted_position(e))),
    ("portable_values_round_trip", |e| Box::pin(portable_values_round_trip(e))),
    ("read_is_bounded_by_row_limit", |e| Box::pin(read_is_bounded_by_row_limit(e))),
    ("read_cannot_write", |e| Box::pin(read_cannot_write(e))),
    ("cursor_retains_events_up_to_seven_days", |e| Box::pin(cursor_retains_events_up_to_seven_days(e))),
    ("consumed_events_are_deleted_soon", |e| Box::pin(consumed_events_are_deleted_soon(e))),
    ("batch_rejected_at_deadline_never_commits", |e| Box::pin(batch_rejected_at_deadline_never_commits(e))),
    ("idempotency_key_expires_after_a_day", |e| Box::pin(idempotency_key_expires_after_a_day(e))),
    ("wall_clock_alone_expires_no_key_and_no_unconsumed_event", |e| {
        Box::pin(wall_clock_alone_expires_no_key_and_no_unconsumed_event(e))
    }),
];

#[test]
fn sqlite_passes_conformance_suite() {
    run_cases(CASES, |_| Engine::new(1));
}
