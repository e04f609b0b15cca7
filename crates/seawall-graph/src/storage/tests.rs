//! Storage tests that need private access: writes interrupted between steps, and query plans.

use seawall_net::clock::SystemClock;
use seawall_store::{Failpoints, Files, Options, Server};
use tempfile::TempDir;

use super::*;
use crate::call::WriteResult::{AssocAdded, AssocChanged, AssocDeleted};
use crate::id::LogicalShard;
use crate::message::{Changeset, ListHead};

pub(super) const A: AssocType = AssocType(1);
pub(super) const B: AssocType = AssocType(2);
const C: AssocType = AssocType(3);
const D: AssocType = AssocType(4);

pub(super) struct Fixture {
    pub(super) storage: Storage,
    pub(super) epochs: Vec<Epoch>,
    set: ShardSet,
    _dir: TempDir,
}

impl Fixture {
    pub(super) async fn new(shards: u32) -> Fixture {
        Fixture::open(tempfile::tempdir().unwrap(), shards).await
    }

    /// With two shards.
    pub(super) async fn on_postgres(url: &str) -> Fixture {
        let servers = vec![Server::parse(url, None).unwrap()];
        let files =
            |options| Files::on_servers(options, servers, Box::new(|_, _, _| Err("no registry".to_owned())));
        Fixture::open_with(tempfile::tempdir().unwrap(), 2, files).await
    }

    async fn open(dir: TempDir, shards: u32) -> Fixture {
        Fixture::open_with(dir, shards, Files::new).await
    }

    async fn open_with(dir: TempDir, shards: u32, files: impl FnOnce(Options) -> Files) -> Fixture {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
        let options = Options {
            data: dir.path().to_owned(),
            clock: clock.clone(),
            seed: 1,
            plants: Failpoints::default(),
        };
        let set = files(options).open(SET, shards, SCHEMA).unwrap();
        let storage = Storage::new(set.clone(), clock);
        let epochs = storage.claim().await.unwrap();
        Fixture { storage, epochs, set, _dir: dir }
    }

    pub(super) fn id(&self, shard: u32, n: u64) -> Id {
        let is_on_shard = |id: &Id| self.storage.shard_of(*id) == shard;
        (0..u16::MAX).map(|s| Id::new(LogicalShard(s), n)).find(is_on_shard).unwrap()
    }

    pub(super) fn deadline(&self) -> Deadline {
        Deadline::after(self.storage.clock.now(), Duration::from_secs(60))
    }

    pub(super) async fn write(&self, planned: &PlannedWrite, key: Option<Idempotency>) -> Changeset {
        self.storage.write(&self.epochs, planned, key, self.deadline()).await.unwrap()
    }

    /// Runs only the first `steps` steps of a write, as if the process then crashed.
    pub(super) async fn write_partially(
        &self,
        planned: &PlannedWrite,
        key: Option<Idempotency>,
        steps: u8,
    ) -> Intent {
        let pair = self.storage.pair(planned).unwrap();
        let found = match *planned {
            PlannedWrite::AssocChangeType { id1, from, id2, .. } => {
                self.storage.edge(plan::EdgeKey { id1, atype: from, id2 }).await.unwrap().unwrap()
            }
            _ => (Time::from_seconds(0), Data::default()),
        };
        let intent = self.storage.new_intent(pair, planned, found, key);
        self.storage.record_intent(&self.epochs, &intent, self.deadline()).await.unwrap();
        if steps > 1 {
            self.storage.high_step(&self.epochs, &intent).await.unwrap();
        }
        if steps > 2 {
            self.storage.low_step(&self.epochs, &intent).await.unwrap();
        }
        intent
    }

    async fn head(&self, id1: Id, atype: AssocType) -> ListHead {
        let head = self.storage.head(id1, atype, 100).await.unwrap().0;
        assert_eq!(head.count, head.edges.len() as u64, "the count of {id1} {atype:?} matches its edges");
        head
    }

    /// Asserts that both directions of an edge match or are both absent, and returns the edge's time.
    pub(super) async fn time(&self, id1: Id, atype: AssocType, id2: Id, inverse: AssocType) -> Option<u32> {
        let (out, back) = (self.head(id1, atype).await, self.head(id2, inverse).await);
        let (out, back) = (out.edges.find(id2), back.edges.find(id1));
        assert_eq!(out.map(|e| (e.time, e.data)), back.map(|e| (e.time, e.data)), "both sides are the same");
        out.map(|edge| edge.time.seconds())
    }

    async fn intents(&self) -> usize {
        let mut n = 0;
        for shard in 0..self.storage.shards() {
            n += self.storage.intents(shard, Wall(i64::MAX), 100).await.unwrap().len();
        }
        n
    }
}

pub(super) fn key(n: u8) -> Option<Idempotency> {
    Some(Idempotency { key: [n; 16], fingerprint: n.into() })
}

pub(super) fn add(id1: Id, id2: Id, time: u32) -> PlannedWrite {
    let data = Data::from(time.to_le_bytes().to_vec());
    PlannedWrite::AssocAdd { id1, atype: A, id2, time: Time::from_seconds(time), data, inverse: Some(B) }
}

/// The same edge, written from its other end.
fn add_inverse(id1: Id, id2: Id, time: u32) -> PlannedWrite {
    let data = Data::from(time.to_le_bytes().to_vec());
    PlannedWrite::AssocAdd { id1, atype: B, id2, time: Time::from_seconds(time), data, inverse: Some(A) }
}

fn delete(id1: Id, id2: Id) -> PlannedWrite {
    PlannedWrite::AssocDelete { id1, atype: A, id2, inverse: Some(B) }
}

fn retype(id1: Id, id2: Id) -> PlannedWrite {
    PlannedWrite::AssocChangeType { id1, from: A, id2, to: C, inverse_from: Some(B), inverse_to: Some(D) }
}

/// A cross-shard pair in both orders, so that the write starts from either end.
pub(super) fn both_orders(fixture: &Fixture) -> [(Id, Id); 2] {
    let (x, y) = (fixture.id(0, 1), fixture.id(1, 1));
    [(x, y), (y, x)]
}

#[tokio::test]
async fn retry_completes_interrupted_write_with_original_result() {
    for steps in 1..=3 {
        for direction in [0, 1] {
            let fixture = Fixture::new(2).await;
            let (id1, id2) = both_orders(&fixture)[direction];
            fixture.write_partially(&add(id1, id2, 7), key(1), steps).await;
            // The retry gets a later server-assigned time.
            let retry = fixture.write(&add(id1, id2, 8), key(1)).await;
            assert_eq!((retry.result, retry.replayed), (AssocAdded(true), true), "{steps} steps");
            assert_eq!(retry.changes.len(), 2);
            assert_eq!(fixture.time(id1, A, id2, B).await, Some(7), "the recorded intent wins");
            assert_eq!((fixture.head(id1, A).await.version, fixture.intents().await), (Version(1), 0));
            let third = fixture.write(&add(id1, id2, 9), key(1)).await;
            assert_eq!((third.result, third.replayed), (AssocAdded(true), true));
            assert_eq!(fixture.head(id1, A).await.version, Version(1), "each step happened once");
        }
    }
}

#[tokio::test]
async fn repair_completes_every_kind_of_write_once() {
    for steps in 1..=3 {
        for direction in [0, 1] {
            for kind in 0..3 {
                let fixture = Fixture::new(2).await;
                let (id1, id2) = both_orders(&fixture)[direction];
                fixture.write(&add(id1, id2, 5), None).await;
                let planned = [add(id1, id2, 6), delete(id1, id2), retype(id1, id2)][kind].clone();
                fixture.write_partially(&planned, None, steps).await;
                let mut found = Vec::new();
                for shard in 0..2 {
                    found.extend(fixture.storage.intents(shard, Wall(i64::MAX), 100).await.unwrap());
                }
                assert_eq!(found.len(), usize::from(steps < 3));
                for intent in &found {
                    assert_eq!(intent.planned, planned, "the intent round-trips");
                    for _ in 0..2 {
                        fixture.storage.repair(&fixture.epochs, intent, fixture.deadline()).await.unwrap();
                    }
                }
                assert_eq!(fixture.intents().await, 0);
                let (old, new) = (fixture.time(id1, A, id2, B).await, fixture.time(id1, C, id2, D).await);
                assert_eq!((old, new), [(Some(6), None), (None, None), (None, Some(5))][kind]);
                assert_eq!(fixture.head(id1, A).await.version, Version(2));
                assert_eq!(fixture.head(id2, B).await.version, Version(2));
            }
        }
    }
}

/// A rollback of a split leaves intents whose ids share a shard, in a new history.
#[tokio::test]
async fn intent_of_a_merged_pair_is_completed_once() {
    const NEW_HISTORY: Sql =
        Sql { name: "new history", text: "INSERT INTO sw_meta (name, value) VALUES ('history', '7')" };
    for steps in 1..=2 {
        let old = Fixture::new(1).await;
        let (id1, id2) = (Id::new(LogicalShard(1), 1), Id::new(LogicalShard(2), 1));
        let (planned, no_edge) = (add(id1, id2, 7), (Time::from_seconds(0), Data::default()));
        let intent = old.storage.new_intent(IdPair::new(id1, id2), &planned, no_edge, key(1));
        old.storage.record_intent(&old.epochs, &intent, old.deadline()).await.unwrap();
        if steps > 1 {
            old.storage.high_step(&old.epochs, &intent).await.unwrap();
        }
        let shard = old.set.get(0);
        let build =
            || batch(&old.epochs, shard, shard.hk_min(), None, vec![Op::one(&NEW_HISTORY, vec![])], vec![]);
        // The store may notice the new history before it reports this commit.
        drop(old.storage.commit(shard, old.deadline(), false, build).await);

        let fixture = Fixture::open(old._dir, 1).await;
        for intent in fixture.storage.merged_intents(|_| true).await.unwrap() {
            fixture.storage.repair(&fixture.epochs, &intent, fixture.deadline()).await.unwrap();
        }
        assert_eq!((fixture.time(id1, A, id2, B).await, fixture.intents().await), (Some(7), 0));
        let retry = fixture.write(&add(id1, id2, 8), key(1)).await;
        assert_eq!((retry.result, retry.replayed), (AssocAdded(true), true));
        let versions = (fixture.head(id1, A).await.version, fixture.head(id2, B).await.version);
        assert_eq!(versions, (Version(1), Version(1)), "{steps} steps");
    }
}

#[tokio::test]
async fn later_direction_wins_if_neither_shard_is_known_to_be_intact() {
    let fixture = Fixture::new(2).await;
    let (x, y) = both_orders(&fixture)[0];
    let edges = [EdgeKey { id1: x, atype: A, id2: y }, EdgeKey { id1: y, atype: B, id2: x }];
    for (EdgeKey { id1, atype, id2 }, time, expected) in
        [(edges[1], 5, 5), (edges[0], 6, 6), (edges[0], 4, 6)]
    {
        let (time, data) = (Time::from_seconds(time), Data::default());
        fixture.write(&PlannedWrite::AssocAdd { id1, atype, id2, time, data, inverse: None }, None).await;
        assert_eq!(fixture.storage.match_directions(&fixture.epochs, edges, None).await.unwrap().len(), 1);
        assert_eq!(fixture.time(x, A, y, B).await, Some(expected));
    }
}

#[tokio::test]
async fn intent_scan_skips_recent_intents() {
    let fixture = Fixture::new(2).await;
    let (id1, id2) = both_orders(&fixture)[0];
    let intent = fixture.write_partially(&add(id1, id2, 5), None, 1).await;
    let before = |ms| Wall(intent.started_at.0 + ms);
    let found = async |at, max| fixture.storage.intents(intent.shard, at, max).await.unwrap().len();
    assert_eq!((found(before(0), 9).await, found(before(1), 9).await, found(before(1), 0).await), (0, 1, 0));
}

/// The next write of the pair, from either end, finds both sides consistent.
#[tokio::test]
async fn next_write_first_completes_the_pending_intent() {
    for steps in 1..=2 {
        for direction in [0, 1] {
            for next in 0..4 {
                let fixture = Fixture::new(2).await;
                let (id1, id2) = both_orders(&fixture)[direction];
                fixture.write_partially(&add(id1, id2, 5), key(1), steps).await;
                let (planned, result, times) = match next {
                    0 => (add(id1, id2, 6), AssocAdded(false), (Some(6), None)),
                    1 => (add_inverse(id2, id1, 6), AssocAdded(false), (Some(6), None)),
                    2 => (delete(id1, id2), AssocDeleted(true), (None, None)),
                    _ => (retype(id1, id2), AssocChanged(true), (None, Some(5))),
                };
                assert_eq!(fixture.write(&planned, None).await.result, result, "{steps} steps, then {next}");
                let found = (fixture.time(id1, A, id2, B).await, fixture.time(id1, C, id2, D).await);
                assert_eq!((found, fixture.intents().await), (times, 0));
                // A late retry of the first write changes nothing.
                let late_retry = fixture.write(&add(id1, id2, 5), key(1)).await;
                assert_eq!((late_retry.result, late_retry.replayed), (AssocAdded(true), true));
                assert_eq!(fixture.time(id1, A, id2, B).await, times.0);
            }
        }
    }
}

#[tokio::test]
async fn interrupted_type_change_returns_original_result() {
    for steps in 1..=3 {
        for direction in [0, 1] {
            let fixture = Fixture::new(2).await;
            let (id1, id2) = both_orders(&fixture)[direction];
            fixture.write(&add(id1, id2, 5), None).await;
            fixture.write_partially(&retype(id1, id2), key(1), steps).await;
            for _ in 0..2 {
                let retry = fixture.write(&retype(id1, id2), key(1)).await;
                assert_eq!((retry.result, retry.replayed), (AssocChanged(true), true), "{steps} steps");
                assert_eq!(retry.changes.len(), 4);
            }
            assert_eq!(fixture.time(id1, C, id2, D).await, Some(5));
            assert_eq!(fixture.time(id1, A, id2, B).await, None);
            assert_eq!((fixture.head(id1, C).await.version, fixture.intents().await), (Version(1), 0));
        }
    }
}

#[tokio::test]
async fn failed_later_step_leaves_intent_and_unknown_outcome() {
    let fixture = Fixture::new(2).await;
    let (id1, id2) = both_orders(&fixture)[0];
    let pair = IdPair::new(id1, id2);
    let mut epochs = fixture.epochs.clone();
    epochs[fixture.storage.shard_of(pair.high) as usize] = Epoch(99);
    let written = fixture.storage.write(&epochs, &add(id1, id2, 5), key(1), fixture.deadline()).await;
    let high = fixture.storage.shard_of(pair.high);
    assert_eq!(
        written,
        Err(ShardError { shard: high, error: WriteError::Store(StorageError::OutcomeUnknown) })
    );
    assert_eq!(fixture.intents().await, 1);
    // If the first step is rejected, no intent is recorded.
    let low = fixture.storage.shard_of(pair.low);
    let mut epochs = fixture.epochs.clone();
    epochs[low as usize] = Epoch(99);
    let written =
        fixture.storage.write(&epochs, &add(id1, fixture.id(1, 2), 5), key(2), fixture.deadline()).await;
    assert_eq!(written, Err(ShardError { shard: low, error: WriteError::Store(StorageError::Fenced) }));
    assert_eq!(fixture.intents().await, 1);
    assert_eq!(fixture.write(&add(id1, id2, 5), key(1)).await.result, AssocAdded(true));
    assert_eq!(fixture.time(id1, A, id2, B).await, Some(5));
}

#[tokio::test]
async fn corrupt_intent_row_is_rejected() {
    const CORRUPT: Sql = Sql { name: "spoil", text: "UPDATE graph_intents SET what = $1, id2 = $2" };
    for (kind, id2) in [(9, None), (1, Some(-5_i64)), (1, Some(12))] {
        let fixture = Fixture::new(2).await;
        let (x, y) = both_orders(&fixture)[0];
        let intent = fixture.write_partially(&add(x, y, 5), None, 1).await;
        let args = vec![Value::Int(kind), Value::Int(id2.unwrap_or(y.to_sql()))];
        let shard = fixture.set.get(intent.shard);
        let corrupt =
            batch(&fixture.epochs, shard, shard.hk_min(), None, vec![Op::one(&CORRUPT, args)], vec![]);
        fixture.storage.commit(shard, fixture.deadline(), false, || corrupt.clone()).await.0.unwrap();
        let found = fixture.storage.intents(intent.shard, Wall(i64::MAX), 9).await;
        assert!(matches!(found, Err(StorageError::Failed(_))), "{found:?}");
    }
}

/// The leader runs these futures in spawned tasks.
#[tokio::test]
async fn storage_futures_are_send() {
    fn is_send(_: impl Send) {}
    let fixture = Fixture::new(2).await;
    let (id1, id2) = both_orders(&fixture)[0];
    let planned = add(id1, id2, 5);
    is_send(fixture.storage.write(&fixture.epochs, &planned, None, fixture.deadline()));
    let intent = fixture.write_partially(&planned, None, 1).await;
    is_send(fixture.storage.repair(&fixture.epochs, &intent, fixture.deadline()));
}

/// `EXPLAIN QUERY PLAN` shows that no statement scans a table or sorts.
#[tokio::test]
async fn every_statement_uses_an_index() {
    let fixture = Fixture::new(1).await;
    let point = |table: &str| format!("SEARCH {table} USING INDEX sqlite_autoindex_{table}_1");
    let covering = |table: &str| format!("SEARCH {table} USING COVERING INDEX sqlite_autoindex_{table}_1");
    let (objects, assocs, lists) = (point("graph_objects"), point("graph_assocs"), point("graph_lists"));
    let intents = point("graph_intents");
    let counted = covering("graph_assocs");
    type Steps<'a> = Vec<(&'a str, &'a str)>;
    let cases: Vec<(&'static Sql, usize, Steps<'_>)> = vec![
        (&read::OBJECT, 2, vec![(&objects, "(hk=? AND id=?)")]),
        (
            &read::RANGE,
            9,
            vec![(
                "SEARCH graph_assocs USING INDEX graph_assocs_time",
                "(time,micros)>(?,?) AND (time,micros)<(?,?)",
            )],
        ),
        (
            &scan::RANGE_AFTER,
            9,
            vec![("SEARCH graph_assocs USING INDEX graph_assocs_time", "(time,micros,id2)<(?,?,?)")],
        ),
        (&scan::OF_TYPE, 4, vec![("SEARCH graph_objects USING INDEX graph_objects_type", "(hk,id)>(?,?)")]),
        (&unique::HOLDER, 4, vec![("SEARCH graph_unique USING INDEX", "digest=?")]),
        (&read::POINTS, 19, vec![(&assocs, "id2=?")]),
        (&read::EDGE, 4, vec![(&assocs, "id2=?")]),
        (&read::PAGE_OBJECTS, 3, vec![(&objects, "(hk,id)>(?,?)")]),
        (&read::PAGE_ASSOCS, 5, vec![(&assocs, "(hk,id1,atype,id2)>(?,?,?,?)")]),
        (&read::POSITION, 1, vec![("SEARCH graph_leader USING INTEGER PRIMARY KEY", "")]),
        (&plan::LIST_PUT, 4, vec![(&counted, "id2=?")]),
        (&plan::EDGE_PUT, 7, vec![]),
        (&plan::EDGE_PUT_UNLESS_PURGED, 7, vec![("SEARCH graph_purges", "id=?")]),
        (&purge::PAGE, 3, vec![("SEARCH graph_purges", "is_done=? AND (hk,id)>(?,?)")]),
        (
            &plan::LIST_DELETE,
            4,
            vec![("MATERIALIZE gone", ""), (&counted, "id2=?"), (&lists, "atype=?"), ("SCAN gone", "")],
        ),
        (&plan::EDGE_DELETE, 4, vec![(&assocs, "id2=?")]),
        (&plan::EDGE_GUARD, 7, vec![("SEARCH graph_assocs USING INDEX graph_assocs_time", "id2=?")]),
        (&write::OBJECT_ADD, 4, vec![]),
        (&write::OBJECT_REPLACE, 5, vec![(&objects, "(hk=? AND id=?)")]),
        (&write::OBJECT_DELETE, 2, vec![(&objects, "(hk=? AND id=?)")]),
        (
            &cross_shard::INTENT_ADD,
            18,
            vec![("SEARCH graph_locks", "id2=?"), ("SEARCH graph_purges", "id=?"), (&assocs, "id2=?")],
        ),
        (&cross_shard::INTENT_DELETE, 4, vec![(&intents, "high=?")]),
        (&cross_shard::INTENT, 3, vec![(&intents, "high=?")]),
        (&cross_shard::INTENTS, 3, vec![(&intents, "hk>?")]),
        (
            &read::HEAD,
            4,
            vec![
                ("SEARCH l USING INDEX sqlite_autoindex_graph_lists_1", "atype=?"),
                ("SEARCH e USING INDEX graph_assocs_time", "LEFT-JOIN"),
            ],
        ),
    ];
    for (sql, args, expected) in cases {
        let text: &'static str = format!("EXPLAIN QUERY PLAN {}", sql.text).leak();
        let explain: &'static Sql = Box::leak(Box::new(Sql { name: sql.name, text }));
        let shard = fixture.set.get(0);
        // Run it as a write, because the read path rejects even the `EXPLAIN` of a write.
        let op = Op::any(explain, vec![Value::Int(1); args]);
        let explain = batch(&fixture.epochs, shard, shard.hk_min(), None, vec![op], Vec::new());
        let explained =
            fixture.storage.commit(shard, fixture.deadline(), false, || explain.clone()).await.0.unwrap();
        let found = &explained.rows[0];
        let mut found: Vec<&str> = found.iter().map(|row| row.text(3).unwrap()).collect();
        found.retain(|step| !step.starts_with("SCALAR SUBQUERY") && *step != "SCAN CONSTANT ROW");
        assert_eq!(found.len(), expected.len(), "{}: {found:#?}", sql.name);
        for (step, (start, part)) in found.iter().zip(expected) {
            assert!(step.starts_with(start) && step.contains(part), "{}: {found:#?}", sql.name);
        }
    }
}
