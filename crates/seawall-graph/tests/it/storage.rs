//! Tests of the storage layer: objects, associations, idempotency keys, change streams and the schema.

use std::sync::Arc;
use std::time::Duration;

use seawall_graph::call::WriteResult::{
    AssocAdded, AssocChanged, AssocDeleted, ObjectAdded, ObjectDeleted, ObjectUpdated,
};
use seawall_graph::call::{AssocType, Data, Idempotency, ObjectType, Time, Version, WriteResult};
use seawall_graph::edges::Edges;
use seawall_graph::id::{Id, LogicalShard};
use seawall_graph::limits::{EDGE_DATA_MAX, OBJECT_DATA_MAX, RANGE_MAX};
use seawall_graph::message::{Change, Changeset, ListHead, ObjectState, PointQuery, RangeQuery};
use seawall_graph::storage::{
    ChangeBatch, PlannedWrite, SCHEMA, SET, Storage, StorageError, StoredSchema, WriteError, shard_for_key,
};
use seawall_policy::deadline::Deadline;
use seawall_policy::{Clock, Mono};
use seawall_store::{Epoch, Failpoints, Files, Options, Position};
use seawall_testkit::clock::TestClock;
use tempfile::TempDir;

/// A store in a temporary directory, with claimed epochs.
pub(crate) struct StorageFixture {
    pub(crate) storage: Storage,
    pub(crate) epochs: Vec<Epoch>,
    clock: Arc<TestClock>,
    shards: u32,
    dir: TempDir,
}

pub(crate) const USER: ObjectType = ObjectType(1);
/// The first four types are two inverse pairs, `FRIEND` is symmetric, and `READ` has no inverse.
pub(crate) const LIKES: AssocType = AssocType(1);
pub(crate) const LIKED_BY: AssocType = AssocType(2);
pub(crate) const LOVES: AssocType = AssocType(3);
pub(crate) const LOVED_BY: AssocType = AssocType(4);
pub(crate) const FRIEND: AssocType = AssocType(5);
pub(crate) const READ: AssocType = AssocType(6);

pub(crate) fn inverse(atype: AssocType) -> Option<AssocType> {
    match atype {
        LIKES => Some(LIKED_BY),
        LIKED_BY => Some(LIKES),
        LOVES => Some(LOVED_BY),
        LOVED_BY => Some(LOVES),
        FRIEND => Some(FRIEND),
        _ => None,
    }
}

impl StorageFixture {
    pub(crate) async fn new(shards: u32) -> StorageFixture {
        let dir = tempfile::tempdir().unwrap();
        let clock = TestClock::new();
        let storage = open(&dir, shards, &clock);
        let epochs = storage.claim().await.unwrap();
        StorageFixture { storage, epochs, clock, shards, dir }
    }

    pub(crate) fn id(&self, shard: u32, n: u64) -> Id {
        let is_on_shard = |id: &Id| self.storage.shard_of(*id) == shard;
        (0..u16::MAX).map(|s| Id::new(LogicalShard(s), n)).find(is_on_shard).unwrap()
    }

    fn deadline(&self) -> Deadline {
        Deadline::after(self.clock.now(), Duration::from_secs(60))
    }

    pub(crate) async fn try_write(
        &self,
        planned: &PlannedWrite,
        key: Option<Idempotency>,
    ) -> Result<Changeset, WriteError> {
        let written = self.storage.write(&self.epochs, planned, key, self.deadline()).await;
        written.map_err(|shard_error| shard_error.error)
    }

    pub(crate) async fn write(&self, planned: PlannedWrite) -> Changeset {
        self.try_write(&planned, None).await.unwrap()
    }

    async fn write_result(&self, planned: PlannedWrite) -> WriteResult {
        self.write(planned).await.result
    }

    async fn object(&self, id: Id) -> ObjectState {
        self.storage.object(id).await.unwrap().0
    }

    pub(crate) async fn head(&self, id1: Id, atype: AssocType) -> ListHead {
        self.storage.head(id1, atype, 1000).await.unwrap().0
    }

    /// A list's version, count, and (`id2`, time) of every edge.
    async fn list(&self, id1: Id, atype: AssocType) -> (u64, u64, Vec<(Id, u32)>) {
        let head = self.head(id1, atype).await;
        (head.version.0, head.count, head.edges.iter().map(|e| (e.id2, e.time.seconds())).collect())
    }

    pub(crate) async fn changes(&self, shard: u32) -> Vec<(Position, Change)> {
        match self.storage.changes(shard, Position(0), 1000).await.unwrap() {
            ChangeBatch::Changes { changes, .. } => changes,
            ChangeBatch::Missed { .. } => panic!("nothing was trimmed"),
        }
    }
}

fn open(dir: &TempDir, shards: u32, clock: &Arc<TestClock>) -> Storage {
    let clock: Arc<dyn Clock> = clock.clone();
    let options =
        Options { data: dir.path().to_owned(), clock: clock.clone(), seed: 1, plants: Failpoints::default() };
    Storage::new(Files::new(options).open(SET, shards, SCHEMA).unwrap(), clock)
}

pub(crate) fn data(text: &str) -> Data {
    Data::from(text.as_bytes().to_vec())
}

fn key(n: u8, fingerprint: u64) -> Option<Idempotency> {
    Some(Idempotency { key: [n; 16], fingerprint })
}

fn object(id: Id, text: &str) -> PlannedWrite {
    PlannedWrite::ObjectAdd { id, otype: USER, data: data(text) }
}

fn replace(id: Id, text: &str, if_version: Option<u64>) -> PlannedWrite {
    let if_version = if_version.map(Version);
    PlannedWrite::ObjectReplace { id, otype: USER, data: data(text), if_version }
}

pub(crate) fn add(id1: Id, atype: AssocType, id2: Id, time: u32) -> PlannedWrite {
    let data = Data::from(time.to_le_bytes().to_vec());
    PlannedWrite::AssocAdd { id1, atype, id2, time: Time::from_seconds(time), data, inverse: inverse(atype) }
}

pub(crate) fn delete(id1: Id, atype: AssocType, id2: Id) -> PlannedWrite {
    PlannedWrite::AssocDelete { id1, atype, id2, inverse: inverse(atype) }
}

pub(crate) fn retype(id1: Id, from: AssocType, id2: Id, to: AssocType) -> PlannedWrite {
    PlannedWrite::AssocChangeType { id1, from, id2, to, inverse_from: inverse(from), inverse_to: inverse(to) }
}

/// Two fixtures: one with two ids on the same shard, one with ids on different shards.
async fn same_and_cross_shard() -> [(StorageFixture, Id, Id); 2] {
    let (one, two) = (StorageFixture::new(1).await, StorageFixture::new(2).await);
    let ids = [(one.id(0, 1), one.id(0, 2)), (two.id(0, 1), two.id(1, 1))];
    [(one, ids[0].0, ids[0].1), (two, ids[1].0, ids[1].1)]
}

#[tokio::test]
async fn object_version_increments_and_id_is_never_reused() {
    let fixture = StorageFixture::new(2).await;
    let id = fixture.id(1, 1);
    assert_eq!(fixture.object(id).await, ObjectState::default());
    let created = fixture.write(object(id, "one")).await;
    assert_eq!((created.result, created.replayed), (ObjectAdded(id), false));
    let state =
        |version, text: &str| ObjectState { version: Version(version), object: Some((USER, data(text))) };
    let change = |version, new| Change::Object { id, version: Version(version), new };
    assert_eq!(created.changes[0].change, change(1, Some(state(1, "one"))));
    assert_eq!(fixture.write_result(replace(id, "two", Some(1))).await, ObjectUpdated(Version(2)));
    assert_eq!(fixture.write_result(replace(id, "three", None)).await, ObjectUpdated(Version(3)));
    assert_eq!(fixture.object(id).await, state(3, "three"));
    let deleted = fixture.write(PlannedWrite::ObjectDelete { id }).await;
    assert_eq!(deleted.result, ObjectDeleted(true));
    let tombstone = ObjectState { version: Version(4), object: None };
    assert_eq!(deleted.changes[0].change, change(4, Some(tombstone.clone())));
    assert_eq!(fixture.object(id).await, tombstone);
    let retry = fixture.write(PlannedWrite::ObjectDelete { id }).await;
    assert_eq!((retry.result, retry.changes), (ObjectDeleted(false), vec![]));
    assert_eq!(fixture.try_write(&object(id, "x"), None).await, Err(WriteError::IdUsed));
    let changes = fixture.changes(1).await;
    assert_eq!(changes.iter().map(|n| n.1.version().0).collect::<Vec<_>>(), [1, 2, 3, 4]);
    assert_eq!(changes[0], (created.changes[0].position, change(1, None)), "stream events only invalidate");
    assert_eq!(fixture.changes(0).await, vec![]);
}

#[tokio::test]
async fn conflicting_replace_reports_the_cause() {
    let fixture = StorageFixture::new(1).await;
    let (id, other) = (fixture.id(0, 1), fixture.id(0, 2));
    fixture.write(object(id, "one")).await;
    let current = Version(1);
    for (planned, expected) in [
        (replace(id, "x", Some(2)), WriteError::VersionConflict { current }),
        (replace(id, "x", Some(0)), WriteError::VersionConflict { current }),
        (replace(id, "x", Some(u64::MAX)), WriteError::VersionConflict { current }),
        (replace(other, "x", None), WriteError::NoObject),
        (
            PlannedWrite::ObjectReplace { id, otype: ObjectType(2), data: data("x"), if_version: None },
            WriteError::WrongType,
        ),
    ] {
        assert_eq!(fixture.try_write(&planned, None).await, Err(expected), "{planned:?}");
    }
    fixture.write(PlannedWrite::ObjectDelete { id }).await;
    assert_eq!(fixture.try_write(&replace(id, "x", None), None).await, Err(WriteError::NoObject));
    assert_eq!(fixture.object(id).await.version, Version(2));
}

#[tokio::test]
async fn edge_inverse_and_counts_change_together() {
    for (fixture, a, b) in same_and_cross_shard().await {
        let changeset = fixture.write(add(a, LIKES, b, 10)).await;
        assert_eq!(changeset.result, AssocAdded(true));
        assert_eq!(fixture.list(a, LIKES).await, (1, 1, vec![(b, 10)]));
        assert_eq!(fixture.list(b, LIKED_BY).await, (1, 1, vec![(a, 10)]));
        assert_eq!(fixture.head(a, LIKES).await.edges.get(0).unwrap().data, 10_u32.to_le_bytes());
        assert_eq!(fixture.list(a, LIKED_BY).await, (0, 0, vec![]), "this list never existed");
        // Writing the inverse overwrites the same edge.
        assert_eq!(fixture.write_result(add(b, LIKED_BY, a, 20)).await, AssocAdded(false));
        assert_eq!(fixture.list(a, LIKES).await, (2, 1, vec![(b, 20)]));
        assert_eq!(fixture.list(b, LIKED_BY).await, (2, 1, vec![(a, 20)]));
        assert_eq!(fixture.write_result(delete(a, LIKES, b)).await, AssocDeleted(true));
        assert_eq!(fixture.list(a, LIKES).await, (3, 0, vec![]));
        assert_eq!(fixture.list(b, LIKED_BY).await, (3, 0, vec![]));
        // A no-op delete bumps the version of an existing list, but does not create one.
        assert_eq!(fixture.write_result(delete(a, LIKES, b)).await, AssocDeleted(false));
        assert_eq!(fixture.list(a, LIKES).await, (4, 0, vec![]));
        let no_op = fixture.write(delete(a, LOVES, b)).await;
        assert_eq!((no_op.result, no_op.changes), (AssocDeleted(false), vec![]));
        assert_eq!(fixture.list(a, LOVES).await, (0, 0, vec![]));
    }
}

#[tokio::test]
async fn edge_without_inverse_is_in_one_list() {
    for (fixture, a, b) in same_and_cross_shard().await {
        assert_eq!(fixture.storage.pair(&add(a, READ, b, 1)), None);
        assert_eq!(fixture.write(add(a, READ, b, 1)).await.changes.len(), 1);
        assert_eq!(fixture.list(a, READ).await, (1, 1, vec![(b, 1)]));
        assert_eq!(fixture.write_result(delete(a, READ, b)).await, AssocDeleted(true));
        assert_eq!(fixture.list(a, READ).await, (2, 0, vec![]));
    }
}

#[tokio::test]
async fn symmetric_self_edge_is_written_once() {
    for (fixture, a, b) in same_and_cross_shard().await {
        let changeset = fixture.write(add(a, FRIEND, a, 5)).await;
        assert_eq!((changeset.result, changeset.changes.len()), (AssocAdded(true), 1));
        assert_eq!(fixture.list(a, FRIEND).await, (1, 1, vec![(a, 5)]));
        fixture.write(add(a, FRIEND, b, 6)).await;
        assert_eq!(fixture.list(a, FRIEND).await, (2, 2, vec![(b, 6), (a, 5)]));
        assert_eq!(fixture.list(b, FRIEND).await, (1, 1, vec![(a, 6)]));
        assert_eq!(fixture.write_result(delete(a, FRIEND, a)).await, AssocDeleted(true));
        assert_eq!(fixture.list(a, FRIEND).await, (3, 1, vec![(b, 6)]));
        // A self-edge whose inverse has a different type.
        fixture.write(add(a, LIKES, a, 7)).await;
        assert_eq!(fixture.list(a, LIKES).await, (1, 1, vec![(a, 7)]));
        assert_eq!(fixture.list(a, LIKED_BY).await, (1, 1, vec![(a, 7)]));
    }
}

#[tokio::test]
async fn type_change_moves_both_sides_and_overwrites() {
    for (fixture, a, b) in same_and_cross_shard().await {
        assert_eq!(fixture.write_result(retype(a, LIKES, b, LOVES)).await, AssocChanged(false));
        assert_eq!(fixture.list(a, LOVES).await, (0, 0, vec![]));
        fixture.write(add(a, LIKES, b, 10)).await;
        fixture.write(add(a, LOVES, b, 99)).await;
        let changeset = fixture.write(retype(a, LIKES, b, LOVES)).await;
        assert_eq!((changeset.result, changeset.changes.len()), (AssocChanged(true), 4));
        assert_eq!(fixture.list(a, LIKES).await, (2, 0, vec![]));
        assert_eq!(fixture.list(b, LIKED_BY).await, (2, 0, vec![]));
        assert_eq!(fixture.list(a, LOVES).await, (2, 1, vec![(b, 10)]));
        assert_eq!(fixture.list(b, LOVED_BY).await, (2, 1, vec![(a, 10)]));
        assert_eq!(fixture.head(b, LOVED_BY).await.edges.get(0).unwrap().data, 10_u32.to_le_bytes());
        // To a type without inverse, and back to one that has one.
        assert_eq!(fixture.write_result(retype(a, LOVES, b, READ)).await, AssocChanged(true));
        assert_eq!(fixture.list(a, READ).await, (1, 1, vec![(b, 10)]));
        assert_eq!(fixture.list(b, LOVED_BY).await, (3, 0, vec![]));
        assert_eq!(fixture.write_result(retype(a, READ, b, LIKES)).await, AssocChanged(true));
        assert_eq!(fixture.list(b, LIKED_BY).await, (3, 1, vec![(a, 10)]));
        // From the other end, then to the same type.
        assert_eq!(fixture.write_result(retype(b, LIKED_BY, a, LOVED_BY)).await, AssocChanged(true));
        assert_eq!(fixture.list(a, LOVES).await, (4, 1, vec![(b, 10)]));
        let same = fixture.write(retype(a, LOVES, b, LOVES)).await;
        assert_eq!((same.result, same.changes), (AssocChanged(true), vec![]));
        assert_eq!(fixture.write_result(retype(a, LIKES, b, LIKES)).await, AssocChanged(false));
        // To its own inverse type, which swaps the two sides.
        fixture.write(add(a, LIKES, b, 30)).await;
        assert_eq!(fixture.write_result(retype(a, LIKES, b, LIKED_BY)).await, AssocChanged(true));
        assert_eq!((fixture.list(a, LIKED_BY).await.1, fixture.list(b, LIKES).await.2), (1, vec![(a, 30)]));
        assert_eq!((fixture.list(a, LIKES).await.1, fixture.list(b, LIKED_BY).await.1), (0, 0));
    }
}

#[tokio::test]
async fn self_edge_survives_change_to_its_inverse_type() {
    let fixture = StorageFixture::new(1).await;
    let a = fixture.id(0, 1);
    fixture.write(add(a, LIKES, a, 7)).await;
    assert_eq!(fixture.write_result(retype(a, LIKES, a, LIKED_BY)).await, AssocChanged(true));
    for atype in [LIKES, LIKED_BY] {
        assert_eq!(fixture.list(a, atype).await, (2, 1, vec![(a, 7)]));
    }
    assert_eq!(fixture.write_result(retype(a, LIKES, a, FRIEND)).await, AssocChanged(true));
    assert_eq!(fixture.list(a, FRIEND).await, (1, 1, vec![(a, 7)]));
    assert_eq!((fixture.list(a, LIKES).await.1, fixture.list(a, LIKED_BY).await.1), (0, 0));
}

#[tokio::test]
async fn same_key_replays_the_same_result() {
    for (fixture, a, b) in same_and_cross_shard().await {
        let writes = [
            object(a, "one"),
            replace(a, "two", Some(1)),
            add(a, LIKES, b, 10),
            add(a, LOVES, b, 20),
            retype(a, LIKES, b, LOVES),
            retype(a, LIKES, b, LOVES),
            delete(a, LOVES, b),
            delete(a, LOVES, b),
            PlannedWrite::ObjectDelete { id: a },
        ];
        let mut first = Vec::new();
        for (n, planned) in (1..).zip(&writes) {
            let changeset = fixture.try_write(planned, key(n, 1)).await.unwrap();
            assert!(!changeset.replayed, "{planned:?}");
            first.push(changeset);
        }
        let before = fixture.list(a, LOVES).await;
        for (n, (planned, first)) in (1..).zip(writes.iter().zip(&first)) {
            for _ in 0..2 {
                let changeset = fixture.try_write(planned, key(n, 1)).await.unwrap();
                assert_eq!((&changeset.result, changeset.replayed), (&first.result, true), "{planned:?}");
                let versions = |changeset: &Changeset| {
                    let changes = changeset.changes.iter();
                    let mut all: Vec<_> =
                        changes.map(|c| (c.shard, c.position, c.change.key(), c.change.version())).collect();
                    all.sort_unstable_by_key(|c| (c.0, c.1));
                    all
                };
                assert_eq!(
                    versions(&changeset),
                    versions(first),
                    "a replay has the original positions and versions"
                );
            }
            let other = fixture.try_write(planned, key(n, 2)).await;
            assert_eq!(other, Err(WriteError::Store(StorageError::KeyReused)), "{planned:?}");
        }
        assert_eq!(fixture.list(a, LOVES).await, before, "nothing was applied twice");
    }
}

/// A stored "not found" result is replayed even after the edge was created.
#[tokio::test]
async fn type_change_of_missing_edge_is_replayed() {
    for (fixture, a, b) in same_and_cross_shard().await {
        let change = retype(a, LIKES, b, LOVES);
        let none = fixture.try_write(&change, key(1, 1)).await.unwrap();
        assert_eq!((none.result, none.replayed), (AssocChanged(false), false));
        fixture.write(add(a, LIKES, b, 10)).await;
        let retry = fixture.try_write(&change, key(1, 1)).await.unwrap();
        assert_eq!((retry.result, retry.replayed), (AssocChanged(false), true));
        assert_eq!(fixture.list(a, LIKES).await.1, 1);
    }
}

/// The retry generates a different id in the same logical shard, but gets the original one.
#[tokio::test]
async fn retried_object_add_returns_the_original_id() {
    let fixture = StorageFixture::new(2).await;
    let idem = key(9, 1).unwrap();
    let (first, second) = (Id::new(shard_for_key(&idem), 5), Id::new(shard_for_key(&idem), 6));
    assert_eq!(fixture.try_write(&object(first, "x"), Some(idem)).await.unwrap().result, ObjectAdded(first));
    let retry = fixture.try_write(&object(second, "x"), Some(idem)).await.unwrap();
    assert_eq!((retry.result, retry.replayed), (ObjectAdded(first), true));
    let change = Change::Object { id: first, version: Version(1), new: None };
    assert_eq!(retry.changes[0].change, change);
    assert_eq!(fixture.object(second).await, ObjectState::default());
}

#[tokio::test]
async fn list_queries_return_newest_first() {
    let fixture = StorageFixture::new(1).await;
    let a = fixture.id(0, 1);
    let ids: Vec<Id> = (2..42).map(|n| fixture.id(0, n)).collect();
    for (n, id2) in (0..).zip(&ids) {
        // Edges share times in pairs; the greater id sorts first.
        fixture.write(add(a, READ, *id2, 100 + n / 2)).await;
    }
    let mut expected: Vec<(u32, Id)> = (0..).zip(&ids).map(|(n, id2)| (100 + n / 2, *id2)).collect();
    expected.sort_unstable();
    expected.reverse();
    let (head, at) = fixture.storage.head(a, READ, 7).await.unwrap();
    assert_eq!((head.version, head.count, head.edges.len()), (Version(40), 40, 7));
    assert_eq!(at, fixture.storage.position(0).await.unwrap());
    let times = |edges: &Edges| edges.iter().map(|e| (e.time.seconds(), e.id2)).collect::<Vec<_>>();
    assert_eq!(times(&head.edges), expected[..7]);
    assert_eq!(fixture.storage.head(a, READ, 0).await.unwrap().0.count, 40, "a count needs no edges");
    let range = async |high, low, skip, limit| {
        let (high, low) = (Time::from_seconds(high), Time::from_seconds(low));
        let query = RangeQuery { id1: a, atype: READ, high, low, skip, limit };
        times(&fixture.storage.range(&query).await.unwrap())
    };
    assert_eq!(range(u32::MAX, 0, 0, u32::MAX).await, expected);
    assert_eq!(range(u32::MAX, 0, 30, 5).await, expected[30..35]);
    assert_eq!(range(u32::MAX, 0, u32::MAX, 5).await, []);
    let subset: Vec<_> = expected.iter().copied().filter(|e| (103..=110).contains(&e.0)).collect();
    assert_eq!(range(110, 103, 0, 100).await, subset);
    assert_eq!(range(103, 110, 0, 100).await, []);
    // Twenty existing ids, a duplicate and a missing one. The result is in list order.
    let mut id2s = ids[..20].to_vec();
    id2s.extend([ids[3], fixture.id(0, 99)]);
    let found = fixture.storage.points(&PointQuery { id1: a, atype: READ, id2s }).await.unwrap();
    let subset: Vec<_> = expected.iter().copied().filter(|e| ids[..20].contains(&e.1)).collect();
    assert_eq!(times(&found), subset);
    let none = PointQuery { id1: a, atype: READ, id2s: vec![] };
    assert!(fixture.storage.points(&none).await.unwrap().is_empty());
    let many = (2..5000).map(|n| fixture.id(0, n)).collect();
    let found = fixture.storage.points(&PointQuery { id1: a, atype: READ, id2s: many }).await.unwrap();
    assert_eq!(found.len(), 40, "only the first 1,000 ids are looked up");
}

/// The largest possible head must fit in one store result.
#[tokio::test]
async fn largest_head_fits_in_one_store_result() {
    let fixture = StorageFixture::new(1).await;
    let a = fixture.id(0, 1);
    let data = Data::from(vec![7; EDGE_DATA_MAX]);
    let writes = (1..=u64::from(RANGE_MAX) + 5).map(|n| PlannedWrite::AssocAdd {
        id1: a,
        atype: READ,
        id2: Id::new(a.shard(), n + 1),
        time: Time::from_seconds(1),
        data: data.clone(),
        inverse: None,
    });
    let writes: Vec<PlannedWrite> = writes.collect();
    for chunk in writes.chunks(256) {
        futures_util::future::join_all(chunk.iter().map(|planned| fixture.write(planned.clone()))).await;
    }
    let head = fixture.storage.head(a, READ, u32::MAX).await.unwrap().0;
    assert_eq!((head.count, head.edges.len()), (u64::from(RANGE_MAX) + 5, RANGE_MAX as usize));
    assert_eq!(fixture.storage.page_assocs(0, None, 100_000).await.unwrap().len(), RANGE_MAX as usize + 5);
}

#[tokio::test]
async fn pages_of_largest_objects_shrink_to_fit() {
    let fixture = StorageFixture::new(1).await;
    let large = "x".repeat(OBJECT_DATA_MAX);
    for n in 1..=40 {
        fixture.write(object(fixture.id(0, n), &large)).await;
    }
    let mut after = None;
    let mut seen = Vec::new();
    loop {
        let page = fixture.storage.page_objects(0, after, 1000).await.unwrap();
        let Some(last) = page.last() else { break };
        after = Some(last.id);
        seen.extend(page.iter().map(|o| (o.id, o.version.0, o.data.bytes().len())));
    }
    let expected: Vec<_> = (1..=40).map(|n| (fixture.id(0, n), 1, OBJECT_DATA_MAX)).collect();
    assert_eq!(seen, expected);
}

#[tokio::test]
async fn pages_return_every_row_exactly_once() {
    let fixture = StorageFixture::new(3).await;
    let ids: Vec<Id> = (1..=60).map(|n| Id::new(LogicalShard((n % 20) * 3000), u64::from(n))).collect();
    for (n, id) in ids.iter().enumerate() {
        fixture.write(object(*id, "x")).await;
        fixture.write(add(*id, LIKES, ids[(n + 7) % 60], 1)).await;
    }
    fixture.write(PlannedWrite::ObjectDelete { id: ids[5] }).await;
    let (mut objects, mut assocs) = (Vec::new(), Vec::new());
    for shard in 0..3 {
        let mut after = None;
        loop {
            let page = fixture.storage.page_objects(shard, after, 7).await.unwrap();
            let Some(last) = page.last() else { break };
            after = Some(last.id);
            objects.extend(page.into_iter().map(|o| o.id));
        }
        let mut after = None;
        loop {
            let page = fixture.storage.page_assocs(shard, after, 7).await.unwrap();
            let Some((id1, atype, edge)) = page.last() else { break };
            after = Some((*id1, *atype, edge.id2));
            assocs.extend(page.into_iter().map(|(id1, atype, edge)| (id1, atype, edge.id2)));
        }
    }
    let mut expected: Vec<Id> = ids.iter().copied().filter(|id| *id != ids[5]).collect();
    expected.sort_unstable();
    objects.sort_unstable();
    assert_eq!(objects, expected);
    let pairs = (0..60).map(|n| (ids[n], ids[(n + 7) % 60]));
    let mut expected: Vec<_> = pairs.flat_map(|(a, b)| [(a, LIKES, b), (b, LIKED_BY, a)]).collect();
    expected.sort_unstable();
    assocs.sort_unstable();
    assert_eq!(assocs, expected);
}

#[tokio::test]
async fn writes_with_an_old_epoch_are_fenced() {
    for (fixture, a, b) in same_and_cross_shard().await {
        fixture.write(add(a, LIKES, b, 1)).await;
        let new = fixture.storage.claim().await.unwrap();
        for planned in [object(a, "x"), add(a, LIKES, b, 2), delete(a, LIKES, b), add(a, READ, b, 3)] {
            assert_eq!(
                fixture.try_write(&planned, None).await,
                Err(WriteError::Store(StorageError::Fenced)),
                "{planned:?}"
            );
        }
        assert_eq!(fixture.list(a, LIKES).await, (1, 1, vec![(b, 1)]));
        let by_new =
            fixture.storage.write(&new, &add(a, LIKES, b, 2), None, fixture.deadline()).await.unwrap();
        assert_eq!(by_new.result, AssocAdded(false));
        let without_epoch =
            fixture.storage.write(&Vec::new(), &add(a, LIKES, b, 2), None, fixture.deadline()).await;
        assert_eq!(
            without_epoch.unwrap_err().error,
            WriteError::Store(StorageError::Fenced),
            "a missing epoch is fenced"
        );
    }
}

#[tokio::test]
async fn write_past_its_deadline_is_not_started() {
    for (fixture, a, b) in same_and_cross_shard().await {
        let past = Deadline { at: Mono(0) };
        for planned in [object(a, "x"), add(a, LIKES, b, 2), delete(a, LIKES, b)] {
            let written = fixture.storage.write(&fixture.epochs, &planned, None, past).await;
            assert_eq!(written.unwrap_err().error, WriteError::Store(StorageError::Timeout), "{planned:?}");
        }
        assert_eq!((fixture.list(a, LIKES).await.0, fixture.object(a).await), (0, ObjectState::default()));
    }
}

#[tokio::test]
async fn change_stream_advances_past_empty_events() {
    let fixture = StorageFixture::new(1).await;
    let (a, b) = (fixture.id(0, 1), fixture.id(0, 2));
    let read_changes = async |from, max| match fixture.storage.changes(0, from, max).await.unwrap() {
        ChangeBatch::Changes { changes, up_to } => (changes.len(), up_to),
        ChangeBatch::Missed { .. } => panic!("nothing was trimmed"),
    };
    // A delete in a missing list emits an empty event, and a schema change one of another topic.
    fixture.write(delete(a, READ, b)).await;
    let schema = StoredSchema { revision: 1, text: String::new(), is_locked: false };
    assert!(fixture.storage.put_schema(&schema, fixture.deadline()).await.unwrap());
    let now = fixture.storage.position(0).await.unwrap();
    assert_eq!(read_changes(Position(0), 10).await, (0, now));
    assert_eq!(read_changes(now, 10).await, (0, now));
    for time in 0..5 {
        fixture.write(add(a, LIKES, b, time)).await;
    }
    let (n, mut at) = read_changes(now, 4).await;
    assert_eq!((n, at), (4, Position(now.0 + 4)));
    let mut rest = 0;
    while at < fixture.storage.position(0).await.unwrap() {
        let (n, next) = read_changes(at, 4).await;
        assert!(next > at, "the position always advances");
        (rest, at) = (rest + n, next);
    }
    assert_eq!(rest, 6);
}

#[tokio::test]
async fn trimmed_changes_are_reported_as_missed() {
    let fixture = StorageFixture::new(1).await;
    let (a, b) = (fixture.id(0, 1), fixture.id(0, 2));
    fixture.write(add(a, LIKES, b, 1)).await;
    fixture.storage.save_cursor(0, "follower-x", Position(1)).await.unwrap();
    assert_eq!(fixture.storage.cursor(0, "follower-x").await.unwrap(), Some(Position(1)));
    assert_eq!(fixture.storage.cursor(0, "follower-y").await.unwrap(), None);
    // Eight days exceeds the retention for any cursor. The store trims once a second.
    fixture.clock.advance(Duration::from_secs(8 * 24 * 3600));
    for time in 2..1000 {
        fixture.write(add(a, LIKES, b, time)).await;
        if let ChangeBatch::Missed { now } = fixture.storage.changes(0, Position(1), 10).await.unwrap() {
            assert_eq!(now, fixture.storage.position(0).await.unwrap());
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("old changes were never trimmed");
}

#[tokio::test]
async fn schema_is_updated_by_compare_and_swap() {
    let fixture = StorageFixture::new(2).await;
    assert_eq!(fixture.storage.schema().await.unwrap(), None);
    let schema = |revision, text: &str| StoredSchema { revision, text: text.to_owned(), is_locked: false };
    let put = async |expected: u64, text| {
        fixture.storage.put_schema(&schema(expected + 1, text), fixture.deadline()).await.unwrap()
    };
    assert!(!put(1, "too early").await);
    assert!(put(0, "one").await);
    assert!(!put(0, "also one").await);
    assert!(put(1, "two").await);
    assert!(!put(1, "two").await);
    assert_eq!(fixture.storage.schema().await.unwrap(), Some(schema(2, "two")));
    let reopened = open(&fixture.dir, fixture.shards, &fixture.clock);
    assert_eq!(reopened.schema().await.unwrap(), Some(schema(2, "two")));
}

#[tokio::test]
async fn writes_survive_reopening_the_files() {
    for (fixture, a, b) in same_and_cross_shard().await {
        fixture.write(object(a, "x")).await;
        fixture.write(add(a, LIKES, b, 1)).await;
        let reopened = open(&fixture.dir, fixture.shards, &fixture.clock);
        assert_eq!(reopened.object(a).await.unwrap().0.version, Version(1));
        assert_eq!(reopened.head(b, LIKED_BY, 9).await.unwrap().0.count, 1);
    }
}
