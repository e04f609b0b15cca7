//! Transactions that stop between their steps, as after a crash.

use seawall_policy::Wall;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually;

use super::*;
use crate::call::{Data, ObjectType, Time, Version, WriteResult};
use crate::message::ObjectState;
use crate::storage::tests::{A, B, Fixture, add, both_orders, key};
use crate::storage::{EdgeKey, PlannedWrite, purge};

const RESULT: OperationResult = OperationResult::Value(7);

/// Creates an object and an association to it, with time 7.
fn create(fixture: &Fixture, home: Id, new: Id) -> Commit {
    let mut accesses = vec![Access::new(Row::Object(new, ObjectState::default()))];
    let object = Some((ObjectType(1), Data::default()));
    accesses[0].set(Row::Object(new, ObjectState { version: Version(1), object }));

    for edge in [EdgeKey { id1: home, atype: A, id2: new }, EdgeKey { id1: new, atype: B, id2: home }] {
        let mut access = Access::new(Row::Edge(edge, None));
        access.set(Row::Edge(edge, Some((Time::from_seconds(7), Data::default()))));
        accesses.push(access);
    }
    fixture.storage.plan_commit(home, key(1), accesses, vec![RESULT]).unwrap()
}

async fn run(fixture: &Fixture, draft: &Draft, key: Option<Idempotency>) -> Result<(), StorageError> {
    let shard = fixture.storage.set.of(draft.hk);
    fixture
        .storage
        .try_commit(shard, fixture.deadline(), draft.batch(&fixture.epochs, shard, key))
        .await
        .map(drop)
}

/// Stops after step 2, 3, or one row of step 4.
async fn interrupt(fixture: &Fixture, commit: &Commit, step: u8) {
    assert_eq!(fixture.storage.prepare(&fixture.epochs, commit, fixture.deadline()).await, Ok(None));
    if step >= 3 {
        run(fixture, &commit.decision, commit.key).await.unwrap();
    }
    if step >= 4 {
        run(fixture, &commit.id.apply(commit.effects().iter().skip(1)), None).await.unwrap();
    }
}

#[tokio::test]
async fn interrupted_transaction_is_settled_entirely_or_not_at_all() {
    for step in 2..=4 {
        let fixture = Fixture::new(2).await;
        let storage = &fixture.storage;
        let (home, new) = both_orders(&fixture)[0];
        let commit = create(&fixture, home, new);
        interrupt(&fixture, &commit, step).await;
        assert_eq!(storage.is_current(&Row::Object(new, ObjectState::default())).await, Ok(false));

        storage.settle_transactions().await.unwrap();
        let is_committed = step >= 3;
        let version = Version(is_committed.into());
        assert_eq!(fixture.time(home, A, new, B).await, is_committed.then_some(7));
        assert_eq!(storage.head(new, B, 1).await.unwrap().0.version, version, "written once");
        let object = storage.object(new).await.unwrap().0;
        assert_eq!(object.version, version);
        assert_eq!(storage.is_current(&Row::Object(new, object)).await, Ok(true));
        assert!(storage.transactions(0, Wall(i64::MAX)).await.unwrap().is_empty());

        let late_decision = run(&fixture, &commit.decision, commit.key).await;
        assert_eq!(late_decision.is_ok(), is_committed);
    }
}

#[tokio::test]
async fn plain_write_settles_the_transaction_that_blocks_it() {
    for (step, order, writes_edge) in [(2, 0, false), (3, 0, false), (3, 0, true), (3, 1, true)] {
        let fixture = Fixture::new(2).await;
        let (home, new) = both_orders(&fixture)[order];
        interrupt(&fixture, &create(&fixture, home, new), step).await;

        if writes_edge {
            assert_eq!(fixture.write(&add(home, new, 9), None).await.result, WriteResult::AssocAdded(false));
            fixture.storage.settle_transactions().await.unwrap();
            assert_eq!(fixture.time(home, A, new, B).await, Some(9));
        } else {
            let deleted = fixture.write(&PlannedWrite::ObjectDelete { id: new }, None).await;
            assert_eq!(deleted.result, WriteResult::ObjectDeleted(step == 3));
        }
    }
}

#[tokio::test]
async fn retry_completes_its_first_attempt() {
    let fixture = Fixture::new(2).await;
    let (home, new) = both_orders(&fixture)[0];
    interrupt(&fixture, &create(&fixture, home, new), 3).await;

    let other = fixture.id(1, 2);
    let retry = create(&fixture, home, other);
    let attempt = fixture.storage.commit_transaction(&fixture.epochs, retry, fixture.deadline()).await;
    let Ok(Attempt::Done(done)) = attempt else { panic!("{attempt:?}") };
    assert_eq!((done.results, done.replayed, done.changes.len()), (vec![RESULT], true, 3));
    assert_eq!(fixture.time(home, A, new, B).await, Some(7));
    assert_eq!(fixture.storage.is_current(&Row::Object(other, ObjectState::default())).await, Ok(true));
}

#[tokio::test]
async fn transaction_completes_the_plain_write_that_blocks_it() {
    let fixture = Fixture::new(2).await;
    let (home, new) = both_orders(&fixture)[0];
    fixture.write_partially(&add(home, new, 9), None, 1).await;

    let commit = create(&fixture, home, new);
    let attempt = fixture.storage.commit_transaction(&fixture.epochs, commit, fixture.deadline()).await;
    let Ok(Attempt::Conflict(Some(row))) = attempt else { panic!("{attempt:?}") };
    fixture.storage.wait_for_row(&fixture.epochs, row, fixture.deadline()).await;
    assert_eq!(fixture.time(home, A, new, B).await, Some(9));
}

#[tokio::test]
async fn rows_on_one_shard_need_no_locks() {
    let fixture = Fixture::new(2).await;
    assert!(create(&fixture, fixture.id(1, 1), fixture.id(1, 2)).locked.is_empty());
}

async fn mark_purged(fixture: &Fixture, id: Id) {
    fixture.storage.commit_step(&fixture.epochs, id.hk(), vec![purge::add_job(id)]).await.unwrap();
}

#[tokio::test]
async fn add_that_a_cascade_overtakes_is_dropped_or_visible_to_its_job() {
    for (steps, is_low_purged, time) in [(1, false, None), (2, false, Some(9)), (1, true, Some(9))] {
        let fixture = Fixture::new(2).await;
        let storage = &fixture.storage;
        let IdPair { low, high } = IdPair::new(fixture.id(0, 1), fixture.id(1, 1));
        let intent = fixture.write_partially(&add(low, high, 9), None, steps).await;
        mark_purged(&fixture, if is_low_purged { low } else { high }).await;
        assert!(storage.edge_in_progress(low).await.unwrap().is_some());

        storage.repair(&fixture.epochs, &intent, fixture.deadline()).await.unwrap();
        assert_eq!(fixture.time(low, A, high, B).await, time);
        assert_eq!(storage.edge_in_progress(low).await, Ok(None));
    }
}

#[tokio::test]
async fn transaction_that_a_cascade_overtakes_is_completed() {
    let fixture = Fixture::new(2).await;
    let (home, new) = both_orders(&fixture)[0];
    interrupt(&fixture, &create(&fixture, home, new), 3).await;
    mark_purged(&fixture, new).await;

    let edge = fixture.storage.edge_in_progress(new).await.unwrap().unwrap();
    fixture.storage.wait_for_row(&fixture.epochs, RowKey::Edge(edge), fixture.deadline()).await;
    assert_eq!(fixture.time(home, A, new, B).await, Some(7));
}

#[tokio::test]
async fn inverse_repair_does_not_restore_an_association_of_a_purged_id() {
    let fixture = Fixture::new(2).await;
    let (id1, id2) = both_orders(&fixture)[0];
    let half =
        PlannedWrite::AssocAdd { id1, atype: A, id2, time: Time::MIN, data: Data::default(), inverse: None };
    fixture.write(&half, None).await;
    mark_purged(&fixture, id2).await;

    let edges = [EdgeKey { id1, atype: A, id2 }, EdgeKey { id1: id2, atype: B, id2: id1 }];
    fixture.storage.match_directions(&fixture.epochs, edges, None).await.unwrap();
    assert_eq!(fixture.time(id1, A, id2, B).await, None);
}

/// Stops the standby once it has every commit so far.
async fn detach(primary: &Cluster, standby: &mut Cluster) {
    // A commit, which also writes out the asynchronous ones before it.
    primary.psql(b"SELECT pg_logical_emit_message(true, '', '')").unwrap();
    let end = primary.psql(b"SELECT pg_current_wal_flush_lsn()").unwrap();
    let query = format!("SELECT pg_last_wal_replay_lsn() >= '{}'", end.trim());
    eventually("the standby has caught up", async || standby.psql(query.as_bytes()).unwrap() == "t\n").await;
    standby.crash().await.unwrap();
}

async fn run_step(fixture: &Fixture, commit: &Commit, step: u8) -> bool {
    let Fixture { storage, epochs, .. } = fixture;
    let deadline = fixture.deadline();
    match step {
        1 => storage.record_transaction(epochs, commit.id, &commit.effects(), deadline).await.is_ok(),
        2 => storage.lock_rows(epochs, commit.id, commit.locked.clone(), deadline).await == Ok(None),
        3 => storage.decide(epochs, commit, deadline).await.is_ok(),
        4 => storage.apply_locked(epochs, commit.id, commit.effects()).await.is_ok(),
        _ => storage.roll_forward(epochs, commit.id, &[]).await.is_ok(),
    }
}

#[tokio::test]
async fn step_is_refused_if_a_promotion_lost_the_one_before() {
    needs!(POSTGRES);
    let settings = ["max_prepared_transactions=1"];
    let mut primary = Cluster::start_new(&settings).await.unwrap();
    let mut standby = primary.start_standby("s1", &settings).await.unwrap();
    let hosts = format!("{},{}", primary.address(), standby.address());
    let fixture = Fixture::on_postgres(&primary.url().replace(&primary.address().to_string(), &hosts)).await;
    let storage = &fixture.storage;

    // Each transaction loses a step on shard 1, and has its next on shard 0.
    let cases = [(2_u8, 0), (3, 1), (4, 0)].map(|(lost, home)| {
        let commit = create(&fixture, fixture.id(home, lost.into()), fixture.id(1 - home, lost.into()));
        (lost, Commit { key: None, ..commit })
    });
    for (lost, commit) in &cases {
        for step in 1..*lost {
            assert!(run_step(&fixture, commit, step).await);
        }
    }

    // This lock outlasts the promotion, and keeps the store from noticing the loss first.
    let lock = "BEGIN; SELECT 1 FROM graph_1.sw_meta WHERE name = 'server_lineage' FOR UPDATE;
                PREPARE TRANSACTION 'delay';";
    primary.psql(lock.as_bytes()).unwrap();
    detach(&primary, &mut standby).await;
    for (lost, commit) in &cases {
        assert!(run_step(&fixture, commit, *lost).await);
    }
    primary.crash().await.unwrap();
    standby.start().await.unwrap();
    standby.promote();

    let intact = fixture.id(0, 9);
    eventually("shard 0 accepts writes", async || {
        storage.commit_step(&fixture.epochs, intact.hk(), vec![purge::add_job(intact)]).await.is_ok()
    })
    .await;
    for (lost, commit) in &cases {
        assert!(!run_step(&fixture, commit, lost + 1).await, "step {lost} was lost");
    }
    // The store alone would let half a transaction commit.
    run(&fixture, &cases[0].1.decision, None).await.unwrap();
}
