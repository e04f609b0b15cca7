//! Model test with concurrent clients on a few keys; some cancel their writes midway. The history is rebuilt
//! from the change streams, and every read must match a state no older than its client's own writes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use seawall_graph::call::{AssocType, Data, GraphError, Key, Placement, Time, Version, Write, WriteResult};
use seawall_graph::id::{Id, LogicalShard};
use seawall_graph::message::{Change, Changeset, ObjectState};
use seawall_graph::storage::ChangeBatch;
use seawall_policy::Rng;
use seawall_store::Position;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;

use crate::model::{Client, Engine, List, Model, TestGraph, seeds};
use crate::support::{BLOCKS, FRIEND, USER, eventually, link, user};

const CLIENTS: usize = 8;
const OPS: usize = 60;
const IDS: u64 = 5;
/// The seed whose clients also cancel cross-shard writes.
const CANCEL_ALL_SEED: u64 = 3;
const TYPES: [AssocType; 3] = [FRIEND, BLOCKS, AssocType(21)];

/// The result of a read, with the minimum version that the client's ticket required.
enum Observation {
    Object { id: Id, floor: u64, state: ObjectState },
    List { id1: Id, atype: AssocType, floor: usize, list: List },
    Count { id1: Id, atype: AssocType, floor: usize, count: u64 },
}

struct Worker<'a> {
    graph: &'a TestGraph,
    ids: &'a [Id],
    rng: Rng,
    /// Whether cross-shard writes are cancelled too.
    cancels_all: bool,
    client: Client,
    changesets: Vec<Changeset>,
    observed: Vec<Observation>,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_clients_read_their_own_writes() {
    needs!(POSTGRES);
    for seed in seeds(4) {
        println!("SEAWALL_MODEL_SEED={seed}");
        run(Engine::Sqlite, seed).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_clients_read_their_own_writes_on_postgresql() {
    needs!(POSTGRES);
    for seed in seeds(1) {
        let server = Cluster::start_new(&[]).await.unwrap();
        run(Engine::Postgres(&server.url()), seed).await;
    }
}

async fn run(engine: Engine<'_>, seed: u64) {
    let shards = 4;
    let dir = tempfile::tempdir().unwrap();
    let graph = TestGraph::start(engine, dir.path(), shards).await;
    if seed.is_multiple_of(2) {
        graph.start_tailing();
    }
    let mut rng = Rng::new(seed);
    let ids = (0..IDS).map(|n| Id::new(LogicalShard(rng.next_u64() as u16), n + 1)).collect::<Vec<_>>();
    let workers = (0..CLIENTS as u64).map(|n| {
        let (graph, ids) = (&graph, &ids[..]);
        let rng = Rng::new(seed * 1000 + n);
        let cancels_all = seed == CANCEL_ALL_SEED;
        let client = Client::default();
        let mut worker =
            Worker { graph, ids, rng, cancels_all, client, changesets: Vec::new(), observed: Vec::new() };
        async move {
            for _ in 0..OPS {
                worker.step().await;
            }
            (worker.changesets, worker.observed)
        }
    });
    let (changesets, observed): (Vec<_>, Vec<_>) = join_all(workers).await.into_iter().unzip();
    let changesets = changesets.concat();
    // A cancelled write may still be in progress or half applied.
    eventually("all inverses are written", async || {
        is_symmetric(&history(&graph, &changesets).await.0, &ids)
    })
    .await;
    let (model, versions) = history(&graph, &changesets).await;
    observed.iter().flatten().for_each(|observed| check(observed, &model, &versions));
    assert_converged(&graph, &model, &ids).await;
    graph.stop().await;
}

impl Worker<'_> {
    fn below(&mut self, bound: usize) -> usize {
        (self.rng.next_u64() % bound as u64) as usize
    }

    fn id(&mut self) -> Id {
        let n = self.below(self.ids.len());
        self.ids[n]
    }

    async fn step(&mut self) {
        let (node, id1, id2) = (self.below(2), self.id(), self.id());
        let n = self.below(TYPES.len());
        let atype = TYPES[n];
        let write = match self.below(12) {
            0 => Write::ObjectAdd { otype: USER, data: self.fields(), placement: Placement::Exactly(id1) },
            1 | 2 => Write::ObjectUpdate { id: id1, set: self.fields(), unset: vec![], if_version: None },
            3 | 4 => link(id1, atype, id2, self.below(20) as u32),
            5 => Write::AssocDelete { id1, atype, id2 },
            6 => Write::AssocChangeType { id1, from: FRIEND, id2, to: BLOCKS },
            _ => return self.read(node, id1, atype).await,
        };
        // A cancelled cross-shard write may be left to the repair scan, which takes ten seconds, so only one
        // seed does that.
        let shards = [id1, id2].map(|id| self.graph.upstream.shard_of(id));
        let cancels = self.below(6) == 0 && (shards[0] == shards[1] || self.cancels_all);
        let timeout = Duration::from_micros(if cancels { self.rng.next_u64() % 5000 } else { 30_000_000 });
        let deadline = self.graph.deadline();
        let future = self.graph.service(node).write(write, None, &mut self.client.ticket, deadline);
        match tokio::time::timeout(timeout, future).await {
            Ok(Ok(changeset)) => {
                self.client.record_write(&changeset);
                self.changesets.push(changeset);
            }
            Ok(Err(GraphError::IdUsed(_) | GraphError::NoObject(_))) => {}
            Ok(Err(error)) => panic!("{error:?}"),
            Err(_) => assert!(cancels),
        }
    }

    fn fields(&mut self) -> Data {
        let name = self.rng.next_u64().to_string();
        user(&[("name", &name)])
    }

    async fn read(&mut self, node: usize, id: Id, atype: AssocType) {
        let query = self.below(3);
        let options = self.graph.options(Some(&self.client.ticket), false);
        let follower = &self.graph.followers[node].follower;
        let floor = self.client.floor(Key::List(id, atype));
        let observed = match query {
            0 => {
                let state = follower.object(id, &options).await.unwrap().value;
                Observation::Object { id, floor: self.client.floor(Key::Object(id)) as u64, state }
            }
            1 => {
                let slice = follower.range(id, atype, 0, 1000, &options).await.unwrap().value;
                let list = slice.iter().map(|e| (e.time, e.id2, Data::from(e.data.to_vec()))).collect();
                Observation::List { id1: id, atype, floor, list }
            }
            _ => {
                let count = follower.count(id, atype, &options).await.unwrap().value;
                Observation::Count { id1: id, atype, floor, count }
            }
        };
        self.observed.push(observed);
    }
}

/// Rebuilds the lists' history from the change streams, and collects the state that writers saw for each
/// object version.
async fn history(
    graph: &TestGraph,
    changesets: &[Changeset],
) -> (Model, BTreeMap<(Id, Version), ObjectState>) {
    let mut model = Model::new();
    let mut edges = BTreeMap::new();
    let mut objects: BTreeMap<Id, Version> = BTreeMap::new();
    for shard in 0..graph.upstream.shards() {
        let mut from = Position(0);
        loop {
            let ChangeBatch::Changes { changes, up_to } =
                graph.upstream.changes(shard, from, 1000).await.unwrap()
            else {
                panic!("nothing was trimmed");
            };
            for (_, change) in changes {
                match &change {
                    Change::Object { id, version, .. } => {
                        let last = objects.insert(*id, *version).unwrap_or_default();
                        assert_eq!(*version, last.next(), "each version of {id} appears once, in order");
                    }
                    _ => {
                        model.apply(&change).expect("edge events carry the new state");
                        assert_eq!(model.version(change.key()), change.version(), "{change:?}");
                        edges.insert((change.key(), change.version()), change);
                    }
                }
            }
            if up_to == from {
                break;
            }
            from = up_to;
        }
    }
    let mut versions = BTreeMap::new();
    for changeset in changesets {
        for record in &changeset.changes {
            match &record.change {
                Change::Object { id, version, new } => {
                    let state = new.clone().expect("a changeset carries the new state");
                    assert!(objects[id] >= *version, "an acknowledged write is in the change stream");
                    assert_eq!(
                        versions.insert((*id, *version), state),
                        None,
                        "only one writer created version {version:?}"
                    );
                }
                change => {
                    assert_eq!(edges.get(&(change.key(), change.version())), Some(change), "acknowledged")
                }
            }
        }
        assert!(
            changeset.changes.is_empty() || !matches!(changeset.result, WriteResult::AssocChanged(false))
        );
    }
    (model, versions)
}

fn check(observed: &Observation, model: &Model, versions: &BTreeMap<(Id, Version), ObjectState>) {
    match observed {
        Observation::Object { id, floor, state } => {
            assert!(state.version.0 >= *floor, "{id}: {state:?} is older than {floor}");
            if let Some(written) = versions.get(&(*id, state.version)) {
                assert_eq!(written, state, "{id}");
            }
        }
        Observation::List { id1, atype, floor, list } => {
            let states = &model.list(*id1, *atype)[*floor..];
            assert!(states.contains(list), "({id1}, {}) from {floor} on was never {list:?}", atype.0);
        }
        Observation::Count { id1, atype, floor, count } => {
            let mut states = model.list(*id1, *atype)[*floor..].iter();
            assert!(states.any(|list| list.len() as u64 == *count), "({id1}, {}): {count}", atype.0);
        }
    }
}

/// Whether every association has its inverse.
fn is_symmetric(model: &Model, ids: &[Id]) -> bool {
    let newest = |id: Id| model.list(id, FRIEND).last().unwrap();
    ids.iter().all(|id1| {
        let has_inverse = |(time, id2, _): &(Time, Id, Data)| {
            newest(*id2).iter().any(|edge| (edge.0, edge.1) == (*time, *id1))
        };
        newest(*id1).iter().all(has_inverse)
    })
}

/// Asserts that the store and every cache converge on the model.
async fn assert_converged(graph: &TestGraph, model: &Model, ids: &[Id]) {
    graph.start_tailing();
    let critical = graph.options(None, true);
    for id1 in ids {
        for atype in TYPES {
            let expected = model.list(*id1, atype).last().unwrap();
            for node in &graph.followers {
                let count = node.follower.count(*id1, atype, &critical).await.unwrap().value;
                assert_eq!(count, expected.len() as u64);
                let slice = node.follower.range(*id1, atype, 0, 1000, &critical).await.unwrap().value;
                let list =
                    slice.iter().map(|e| (e.time, e.id2, Data::from(e.data.to_vec()))).collect::<List>();
                assert_eq!(&list, expected, "({id1}, {})", atype.0);
                let key = Key::List(*id1, atype);
                eventually("the last change is applied", async || {
                    node.follower.cached_version(key).is_none_or(|cached| cached == model.version(key))
                })
                .await;
            }
        }
    }
    let keys = ids.iter().map(|id| Key::Object(*id)).collect::<BTreeSet<_>>();
    for key in keys {
        let source = graph.upstream.source_version(key, graph.deadline()).await.unwrap();
        for node in &graph.followers {
            eventually("the last change is applied", async || {
                node.follower.cached_version(key).is_none_or(|cached| cached == source)
            })
            .await;
        }
    }
}
