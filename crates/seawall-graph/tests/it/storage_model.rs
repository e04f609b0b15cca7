//! Property tests of random association writes against an in-memory model, on one shard and on three. A
//! mirror fed only by change events must reach the same state.

use std::collections::{BTreeMap, HashMap};

use proptest::prelude::*;
use seawall_graph::call::{AssocType, Data, Time, WriteResult};
use seawall_graph::edges::Edges;
use seawall_graph::id::Id;
use seawall_graph::message::Change;
use seawall_graph::storage::PlannedWrite;

use crate::storage::{
    FRIEND, LIKED_BY, LIKES, LOVED_BY, LOVES, READ, StorageFixture, add, delete, inverse, retype,
};

const TYPES: [AssocType; 6] = [LIKES, LIKED_BY, LOVES, LOVED_BY, FRIEND, READ];
/// Few ids, so that writes collide.
const IDS: usize = 5;

type Edge = (Id, AssocType, Id);

#[derive(Debug, Clone)]
enum Step {
    Add(usize, usize, usize, u32),
    Delete(usize, usize, usize),
    Retype(usize, usize, usize, usize),
}

/// Naive reference implementation.
#[derive(Default)]
struct Model {
    edges: BTreeMap<Edge, (Time, Data)>,
    versions: HashMap<(Id, AssocType), u64>,
}

impl Model {
    fn sides((id1, atype, id2): Edge) -> Vec<Edge> {
        let mut sides = vec![(id1, atype, id2)];
        sides.extend(inverse(atype).map(|atype| (id2, atype, id1)).filter(|side| *side != sides[0]));
        sides
    }

    fn put(&mut self, edge: Edge, value: &(Time, Data)) {
        *self.versions.entry((edge.0, edge.1)).or_default() += 1;
        self.edges.insert(edge, value.clone());
    }

    fn delete(&mut self, edge: Edge) {
        if let Some(version) = self.versions.get_mut(&(edge.0, edge.1)) {
            *version += 1;
        }
        self.edges.remove(&edge);
    }

    fn apply(&mut self, planned: &PlannedWrite) -> WriteResult {
        match planned {
            PlannedWrite::AssocAdd { id1, atype, id2, time, data, .. } => {
                let edge = (*id1, *atype, *id2);
                let is_new = !self.edges.contains_key(&edge);
                Self::sides(edge).into_iter().for_each(|side| self.put(side, &(*time, data.clone())));
                WriteResult::AssocAdded(is_new)
            }
            PlannedWrite::AssocDelete { id1, atype, id2, .. } => {
                let edge = (*id1, *atype, *id2);
                let existed = self.edges.contains_key(&edge);
                Self::sides(edge).into_iter().for_each(|side| self.delete(side));
                WriteResult::AssocDeleted(existed)
            }
            PlannedWrite::AssocChangeType { id1, from, id2, to, .. } => {
                let Some(value) = self.edges.get(&(*id1, *from, *id2)).cloned() else {
                    return WriteResult::AssocChanged(false);
                };
                if from == to {
                    return WriteResult::AssocChanged(true);
                }
                let new = Self::sides((*id1, *to, *id2));
                for old in Self::sides((*id1, *from, *id2)) {
                    if !new.contains(&old) {
                        self.delete(old);
                    }
                }
                new.into_iter().for_each(|side| self.put(side, &value));
                WriteResult::AssocChanged(true)
            }
            _ => unreachable!("only associations here"),
        }
    }

    fn list(&self, id1: Id, atype: AssocType) -> Vec<(Time, Id, Data)> {
        let matching = self.edges.iter().filter(|(edge, _)| (edge.0, edge.1) == (id1, atype));
        let mut list: Vec<_> = matching.map(|(edge, (time, data))| (*time, edge.2, data.clone())).collect();
        list.sort_by_key(|(time, id2, _)| std::cmp::Reverse((*time, *id2)));
        list
    }
}

/// A cache that is updated only by change events.
#[derive(Default)]
struct Mirror(HashMap<(Id, AssocType), (u64, u64, Edges)>);

impl Mirror {
    fn apply(&mut self, change: &Change) {
        let Change::Edge { id1, atype, version, count, id2, new } = change else {
            panic!("expected an edge change: {change:?}");
        };
        let list = self.0.entry((*id1, *atype)).or_default();
        assert_eq!(version.0, list.0 + 1, "each change of a list appears once, in order");
        let edges = match new {
            Some((time, data)) => {
                list.2.with(seawall_graph::edges::EdgeRef { id2: *id2, time: *time, data: data.bytes() })
            }
            None => list.2.without(*id2),
        };
        *list = (version.0, *count, edges);
    }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let (ids, types) = (0..IDS, 0..TYPES.len());
    let edge = (ids.clone(), types.clone(), ids);
    let step = prop_oneof![
        4 => (edge.clone(), 0..6_u32).prop_map(|((a, t, b), time)| Step::Add(a, t, b, time)),
        2 => edge.clone().prop_map(|(a, t, b)| Step::Delete(a, t, b)),
        2 => (edge, types).prop_map(|((a, t, b), to)| Step::Retype(a, t, b, to)),
    ];
    proptest::collection::vec(step, 1..40)
}

async fn run(shards: u32, steps: &[Step]) {
    let fixture = StorageFixture::new(shards).await;
    let ids: Vec<Id> = (0..IDS).map(|n| fixture.id(n as u32 % shards, 1 + n as u64)).collect();
    let mut model = Model::default();
    let mut from_changesets = Mirror::default();
    for step in steps {
        let planned = match *step {
            Step::Add(a, t, b, time) => add(ids[a], TYPES[t], ids[b], time),
            Step::Delete(a, t, b) => delete(ids[a], TYPES[t], ids[b]),
            Step::Retype(a, t, b, to) => retype(ids[a], TYPES[t], ids[b], TYPES[to]),
        };
        let expected = model.apply(&planned);
        let changeset = fixture.write(planned.clone()).await;
        assert_eq!(changeset.result, expected, "{planned:?}");
        changeset.changes.iter().for_each(|record| from_changesets.apply(&record.change));
    }
    let mut from_stream = Mirror::default();
    for shard in 0..shards {
        for (_, change) in fixture.changes(shard).await {
            from_stream.apply(&change);
        }
    }
    for id in &ids {
        for atype in TYPES {
            let head = fixture.head(*id, atype).await;
            let expected = model.list(*id, atype);
            let found: Vec<_> =
                head.edges.iter().map(|e| (e.time, e.id2, Data::from(e.data.to_vec()))).collect();
            assert_eq!(found, expected, "{id} {atype:?}");
            assert_eq!(head.count, expected.len() as u64, "the count of {id} {atype:?}");
            let version = model.versions.get(&(*id, atype)).copied().unwrap_or(0);
            assert_eq!(head.version.0, version, "the version of {id} {atype:?}");
            let expected = (version, head.count, head.edges);
            for cache in [&from_changesets, &from_stream] {
                assert_eq!(cache.0.get(&(*id, atype)).cloned().unwrap_or_default(), expected);
            }
        }
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

proptest! {
    // Each write is an fsync, and a store is opened for each case.
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn single_shard_writes_match_the_model(steps in steps()) {
        runtime().block_on(run(1, &steps));
    }

    #[test]
    fn cross_shard_writes_match_the_model(steps in steps()) {
        runtime().block_on(run(3, &steps));
    }
}
