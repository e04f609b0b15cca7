//! Group commit: fewer commits, with the same results as committing each batch alone.

use std::cell::Cell;

use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use seawall_store::{Batch, Epoch, Expect, Op, Position, RejectReason, Sql, WriteOutcome};

use crate::support::{
    BUSY, Engine, HK, batch, count, insert, runtime, with_events, with_key, with_owner, write_as_group,
};

#[tokio::test]
async fn sixty_four_writers_share_commits() {
    const WRITERS: i64 = 64;
    const ROUNDS: i64 = 20;
    let e = Engine::new(1);
    for round in 0..ROUNDS {
        // Holds the writer while they queue; otherwise the size of a group depends on the disk's speed.
        write_as_group(&e, (0..WRITERS).map(|id| insert(id * ROUNDS + round)).collect()).await;
    }
    let batches = WRITERS * ROUNDS;
    let metrics = e.files.metrics();
    // Each round starts with an empty batch, which may have a commit of its own.
    assert_eq!(metrics.batches.get(), (batches + ROUNDS) as u64);
    let commits = metrics.commits.get();
    assert!(commits <= 2 * ROUNDS as u64, "{commits} commits for {batches} batches");
    assert_eq!(e.items().await, (0..batches).collect::<Vec<_>>());
}

#[tokio::test]
async fn group_is_one_commit() {
    let e = Engine::new(1);
    let outcomes = write_as_group(&e, (0..200).map(insert).collect()).await;
    assert!(outcomes.iter().all(|w| matches!(w, WriteOutcome::Committed { .. })));
    // One for the batch that waited for the lock and one for the rest, or a single one if the writer woke
    // late.
    assert!((1..=2).contains(&e.files.metrics().commits.get()));
}

const RENAME: Sql = Sql { name: "rename", text: "UPDATE item SET body = $2 WHERE id = $1 RETURNING body" };
const WRONG: Sql = Sql { name: "wrong", text: "INSERT INTO nowhere VALUES ($1)" };

/// Uses few ids and keys, so that batches conflict.
fn any_op() -> impl Strategy<Value = Op> {
    let id = 0..6i64;
    prop_oneof![
        4 => id.clone().prop_map(|id| insert(id).ops.remove(0)),
        4 => Just(count()),
        3 => (id, any::<bool>()).prop_map(|(id, must)| Op {
            sql: &RENAME,
            args: vec![id.into(), "renamed".into()],
            expect: if must { Expect::Rows(1) } else { Expect::Any },
        }),
        1 => Just(Op { sql: &WRONG, args: vec![HK.into()], expect: Expect::Any }),
    ]
}

fn any_batch() -> impl Strategy<Value = Batch> {
    let key = proptest::option::weighted(0.4, (0..4u64, 0..2u64));
    let owner = proptest::option::weighted(0.4, 1..4u64);
    let topics = proptest::collection::vec(prop_oneof!["a", "b"], 0..3);
    (proptest::collection::vec(any_op(), 0..4), key, owner, topics).prop_map(|(ops, key, owner, topics)| {
        let topics: Vec<&str> = topics.iter().map(String::as_str).collect();
        let plain = with_events(batch(ops), &topics);
        let keyed = match key {
            Some((key, fingerprint)) => with_key(plain, key, fingerprint),
            None => plain,
        };
        match owner {
            Some(epoch) => with_owner(keyed, Epoch(epoch)),
            None => keyed,
        }
    })
}

/// An outcome without its position, because rejected batches leave gaps only in a group, and without the
/// engine-specific error text.
fn normalize(outcome: WriteOutcome) -> WriteOutcome {
    match outcome {
        WriteOutcome::Committed { rows, again, .. } => {
            WriteOutcome::Committed { at: Position(0), rows, again }
        }
        WriteOutcome::Rejected(RejectReason::Invalid(_)) => {
            WriteOutcome::Rejected(RejectReason::Invalid(String::new()))
        }
        other => other,
    }
}

/// Everything that grouped and single commits must agree on.
async fn observe(e: &Engine, outcomes: Vec<WriteOutcome>) -> (Vec<WriteOutcome>, Vec<i64>, i64, Vec<String>) {
    let topics = e.events(Position(0)).await.into_iter().map(|(_, topic)| topic).collect();
    let outcomes = outcomes.into_iter().map(normalize).collect();
    (outcomes, e.items().await, e.counter().await, topics)
}

/// Writes the batches as one group, then one by one on SQLite, and compares.
async fn compare(together: &Engine, batches: Vec<Batch>) -> Result<(), TestCaseError> {
    let singly = Engine::new(1);
    for e in [together, &singly] {
        prop_assert_eq!(e.shard().claim("guild").await, Ok(Epoch(1)));
        prop_assert_eq!(e.shard().claim("guild").await, Ok(Epoch(2)));
    }
    let grouped = write_as_group(together, batches.clone()).await;
    let positions: Vec<_> = grouped
        .iter()
        .filter_map(|w| match w {
            WriteOutcome::Committed { at, again: false, .. } => Some(*at),
            _ => None,
        })
        .collect();
    prop_assert!(positions.is_sorted_by(|a, b| a < b));
    let mut alone = Vec::new();
    for batch in batches {
        alone.push(singly.write(batch).await);
    }
    let grouped = observe(together, grouped).await;
    prop_assert!(!grouped.0.contains(&WriteOutcome::Unknown) && !grouped.0.contains(&BUSY));
    prop_assert_eq!(grouped, observe(&singly, alone).await);
    Ok(())
}

/// Checks that forty random groups behave like their batches written singly. `make` creates each case's
/// engine.
pub(crate) fn assert_groups_match_single_writes(make: impl Fn(usize) -> Engine) {
    let runtime = runtime();
    let number = Cell::new(0);
    let config = ProptestConfig { cases: 40, failure_persistence: None, ..ProptestConfig::default() };
    let groups = proptest::collection::vec(any_batch(), 1..25);
    let result = TestRunner::new(config).run(&groups, |batches| {
        let together = make(number.replace(number.get() + 1));
        runtime.block_on(compare(&together, batches))
    });
    if let Err(error) = result {
        panic!("{error}");
    }
}

#[test]
fn sqlite_groups_match_single_writes() {
    assert_groups_match_single_writes(|_| Engine::new(1));
}
