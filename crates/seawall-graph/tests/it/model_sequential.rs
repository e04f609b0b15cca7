//! Model test with sequential operations from several clients on two followers, one of which lags, and with
//! restarts in between. Each result is checked against the model.

use std::path::Path;

use seawall_graph::call::{AssocType, Data, GraphError, Key, Placement, Time, Version, Write, WriteResult};
use seawall_graph::id::{Id, LogicalShard};
use seawall_graph::schema::encode_text;
use seawall_graph::service::{Service, Tier};
use seawall_graph::ticket::Ticket;
use seawall_policy::Rng;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;

use crate::model::{Client, Engine, List, Model, TestGraph, seeds};
use crate::support::{FOLLOWS, USER, eventually, link, user};

/// Types of the built-in schema: with an inverse, without one, and symmetric.
const TYPES: [AssocType; 7] =
    [FOLLOWS, AssocType(2), AssocType(3), AssocType(20), AssocType(21), AssocType(23), AssocType(24)];
/// Pairs of types with compatible fields.
const RETYPES: [(AssocType, AssocType); 4] = [
    (AssocType(23), AssocType(3)),
    (AssocType(20), AssocType(21)),
    (AssocType(3), AssocType(20)),
    (AssocType(21), AssocType(23)),
];
const STEPS: usize = 400;
const CLIENTS: usize = 3;
const IDS: u64 = 12;
/// Longer than the initial head, so the list is only partly cached.
const HUB_LEN: u64 = 140;

struct Fixture {
    graph: TestGraph,
    model: Model,
    clients: Vec<Client>,
    ids: Vec<Id>,
    rng: Rng,
    keys_used: u64,
}

#[tokio::test]
async fn every_result_is_allowed_by_the_model() {
    for shards in [1, 4] {
        for seed in seeds(3) {
            println!("{shards} shards, SEAWALL_MODEL_SEED={seed}");
            run(Engine::Sqlite, shards, seed).await;
        }
    }
}

#[tokio::test]
async fn every_postgresql_result_is_allowed_by_the_model() {
    needs!(POSTGRES);
    for seed in seeds(1) {
        let server = Cluster::start_new(&[]).await.unwrap();
        // With two shards, half of all associations are single-shard.
        run(Engine::Postgres(&server.url()), 2, seed).await;
    }
}

async fn run(engine: Engine<'_>, shards: u32, seed: u64) {
    let dir = tempfile::tempdir().unwrap();
    let graph = TestGraph::start(engine, dir.path(), shards).await;
    let mut rng = Rng::new(seed);
    let ids = (0..IDS).map(|n| Id::new(LogicalShard(rng.next_u64() as u16), n + 1)).collect();
    let clients = vec![Client::default(); CLIENTS];
    let mut fixture = Fixture { graph, model: Model::new(), clients, ids, rng, keys_used: 0 };
    for n in 0..HUB_LEN {
        let id2 = Id::new(LogicalShard(n as u16), 1000 + n);
        let write = link(fixture.ids[0], TYPES[3], id2, fixture.below(50) as u32);
        fixture.write_assoc(0, 0, write, false).await;
    }
    for _ in 0..STEPS {
        fixture = fixture.step(engine, dir.path(), shards).await;
    }
    fixture.assert_converged().await;
    fixture.graph.stop().await;
}

impl Fixture {
    fn below(&mut self, bound: usize) -> usize {
        (self.rng.next_u64() % bound as u64) as usize
    }

    fn id(&mut self) -> Id {
        let n = self.below(self.ids.len());
        self.ids[n]
    }

    /// Usually a known id, sometimes one from the long list.
    fn id2(&mut self) -> Id {
        if self.below(4) == 0 {
            let n = self.below(HUB_LEN as usize) as u64;
            return Id::new(LogicalShard(n as u16), 1000 + n);
        }
        self.id()
    }

    async fn step(mut self, engine: Engine<'_>, dir: &Path, shards: u32) -> Fixture {
        let (client, node) = (self.below(CLIENTS), self.below(2));
        match self.below(100) {
            0..12 => self.add_object(client, node).await,
            12..22 => self.update_object(client, node).await,
            22..26 => self.delete_object(client, node).await,
            26..50 => {
                let (write, is_repeated) = self.random_assoc_write();
                self.write_assoc(client, node, write, is_repeated).await;
            }
            50..64 => self.read_objects(client, node).await,
            64..94 => self.read_list(client, node).await,
            94..97 => {
                // Like two browser tabs: one client merges another's ticket, sent as text.
                let other = self.clients[self.rng.next_u64() as usize % CLIENTS].clone();
                let wall = self.graph.wall();
                let sent = Ticket::parse(&other.ticket.text()).unwrap();
                let target = &mut self.clients[client];
                target.ticket.merge(&sent, wall);
                for (key, version) in other.written {
                    let written = target.written.entry(key).or_default();
                    *written = version.max(*written);
                }
            }
            97..99 => self.graph.start_tailing(),
            _ => {
                self.graph.stop().await;
                self.graph = TestGraph::start(engine, dir, shards).await;
            }
        }
        self
    }

    async fn write(&mut self, client: usize, node: usize, write: Write) -> Result<WriteResult, GraphError> {
        let deadline = self.graph.deadline();
        let ticket = &mut self.clients[client].ticket;
        let changeset = self.graph.service(node).write(write, None, ticket, deadline).await?;
        assert!(!changeset.replayed);
        self.clients[client].record_write(&changeset);
        Ok(changeset.result)
    }

    async fn add_object(&mut self, client: usize, node: usize) {
        let existing = self.id();
        let placement = match self.below(4) {
            0 => Placement::Anywhere,
            1 => Placement::Near(existing),
            _ => Placement::Exactly(existing),
        };
        let data = self.fields();
        let write = Write::ObjectAdd { otype: USER, data: data.clone(), placement };
        match self.write(client, node, write).await {
            Err(GraphError::IdUsed(id)) => {
                assert_eq!(placement, Placement::Exactly(id));
                assert!(self.model.object(id).len() > 1, "{id} was never used");
            }
            Ok(WriteResult::ObjectAdded(id)) => {
                match placement {
                    Placement::Exactly(expected) => assert_eq!(id, expected),
                    Placement::Near(near) => assert_eq!(id.shard(), near.shard()),
                    Placement::Anywhere => {}
                }
                assert_eq!(self.model.set(id, Some((USER, data))), Version(1), "an id is used once");
                if self.ids.len() < 2 * IDS as usize {
                    self.ids.push(id);
                }
            }
            other => panic!("{other:?}"),
        }
    }

    async fn update_object(&mut self, client: usize, node: usize) {
        let id = self.id();
        let current = self.model.version(Key::Object(id));
        let if_version = match self.below(3) {
            0 => Some(current),
            1 if current.0 > 0 && self.below(2) == 0 => Some(Version(current.0 - 1)),
            _ => None,
        };
        let data = self.fields();
        let write = Write::ObjectUpdate { id, set: data.clone(), unset: vec![], if_version };
        let exists = self.model.object(id).last().unwrap().is_some();
        match self.write(client, node, write).await {
            Err(GraphError::NoObject(reported)) => assert!(reported == id && !exists),
            Err(GraphError::VersionConflict { id: reported, current: actual }) => {
                assert_eq!((reported, actual), (id, current));
                assert_ne!(if_version, Some(current));
            }
            Ok(WriteResult::ObjectUpdated(version)) => {
                assert!(exists && if_version.is_none_or(|expected| expected == current));
                assert_eq!(self.model.set(id, Some((USER, data))), version);
            }
            other => panic!("{other:?}"),
        }
    }

    async fn delete_object(&mut self, client: usize, node: usize) {
        let id = self.id();
        let exists = self.model.object(id).last().unwrap().is_some();
        let result = self.write(client, node, Write::ObjectDelete { id }).await;
        assert_eq!(result, Ok(WriteResult::ObjectDeleted(exists)));
        if exists {
            self.model.set(id, None);
        }
    }

    /// Always sets the same fields, including the required ones, so an update replaces the whole state.
    fn fields(&mut self) -> Data {
        let about = "x".repeat(self.below(400));
        let name = self.below(1000).to_string();
        user(&[("name", &name), ("about", &about)])
    }

    fn random_assoc_write(&mut self) -> (Write, bool) {
        let (id1, id2) = if self.below(3) == 0 { (self.ids[0], self.id2()) } else { (self.id(), self.id2()) };
        let n = self.below(TYPES.len());
        let atype = if id1 == self.ids[0] && self.below(2) == 0 { TYPES[3] } else { TYPES[n] };
        let write = match self.below(6) {
            0..3 => {
                let time = Time::from_seconds(self.below(60) as u32);
                Write::AssocAdd { id1, atype, id2, time, data: self.edge_fields(atype) }
            }
            3..5 => Write::AssocDelete { id1, atype, id2 },
            _ => {
                let (from, to) = RETYPES[self.below(RETYPES.len())];
                Write::AssocChangeType { id1, from, id2, to }
            }
        };
        (write, self.below(5) == 0)
    }

    fn edge_fields(&mut self, atype: AssocType) -> Data {
        let schema = self.graph.service(0).schema();
        let notify: &[u8] = if self.below(2) == 0 { b"true" } else { b"false" };
        let kind = schema.assoc_kind(atype).unwrap();
        let values: &[(&[u8], &[u8])] = if atype.0 <= FOLLOWS.0 + 1 { &[(b"notify", notify)] } else { &[] };
        encode_text(&kind.fields, values).unwrap()
    }

    /// Runs an association write, and optionally repeats it on the other follower with the same idempotency
    /// key.
    async fn write_assoc(&mut self, client: usize, node: usize, write: Write, is_repeated: bool) {
        let expected = self.model.write(&write);
        let key = is_repeated.then(|| {
            self.keys_used += 1;
            Service::idempotency(&self.keys_used.to_le_bytes(), &write).unwrap()
        });
        for round in 0..=u8::from(is_repeated) {
            let node = (node + usize::from(round)) % 2;
            let deadline = self.graph.deadline();
            let ticket = &mut self.clients[client].ticket;
            let changeset =
                self.graph.service(node).write(write.clone(), key, ticket, deadline).await.unwrap();
            assert_eq!((changeset.result, changeset.replayed), (expected, round == 1), "{write:?}");
            self.model.check(&changeset);
            self.clients[client].record_write(&changeset);
        }
    }

    async fn read_objects(&mut self, client: usize, node: usize) {
        let ids = (0..1 + self.below(5)).map(|_| self.id()).collect::<Vec<_>>();
        let critical = self.below(8) == 0;
        let has_ticket = self.below(4) != 0;
        let client = &self.clients[client];
        let options = self.graph.options(has_ticket.then_some(&client.ticket), critical);
        let result = self.graph.followers[node].follower.objects(&ids, &options).await.unwrap();
        assert!(!result.is_stale);
        for (id, state) in ids.iter().zip(result.value) {
            let states = self.model.object(*id);
            let version = state.version.0 as usize;
            assert_eq!(states.get(version), Some(&state.object), "{id} as of version {version}");
            let floor = if critical { states.len() - 1 } else { client.floor(Key::Object(*id)) };
            assert!(version >= floor || !(has_ticket || critical), "{id}: {version} is older than {floor}");
        }
    }

    async fn read_list(&mut self, client: usize, node: usize) {
        let id1 = if self.below(3) == 0 { self.ids[0] } else { self.id() };
        let n = self.below(TYPES.len());
        let atype = if id1 == self.ids[0] { TYPES[3] } else { TYPES[n] };
        let (pos, limit) = (self.below(20) as u32, self.below(160) as u32);
        let high = Time::from_seconds(self.below(60) as u32);
        let low = Time::from_seconds(self.below(60) as u32);
        let targets = (0..1 + self.below(6)).map(|_| self.id2()).collect::<Vec<_>>();
        let (query, critical, has_ticket) = (self.below(4), self.below(8) == 0, self.below(4) != 0);
        let client = &self.clients[client];
        let options = self.graph.options(has_ticket.then_some(&client.ticket), critical);
        let follower = &self.graph.followers[node].follower;
        let (result, is_stale) = if query == 0 {
            let result = follower.count(id1, atype, &options).await.unwrap();
            (Err(result.value), result.is_stale)
        } else {
            let slice = match query {
                1 => follower.range(id1, atype, pos, limit, &options).await,
                2 => follower.time_range(id1, atype, high, low, limit, &options).await,
                _ => follower.points(id1, atype, &targets, high, low, &options).await,
            };
            let slice = slice.unwrap();
            let edges = slice.value.iter().map(|edge| (edge.time, edge.id2, Data::from(edge.data.to_vec())));
            (Ok(edges.collect::<List>()), slice.is_stale)
        };
        assert!(!is_stale);
        let within = |edge: &&(Time, Id, Data)| (low..=high).contains(&edge.0);
        let expected = |list: &List| match query {
            0 => Err(list.len() as u64),
            1 => Ok(list.iter().skip(pos as usize).take(limit as usize).cloned().collect::<List>()),
            2 => Ok(list.iter().filter(within).take(limit as usize).cloned().collect()),
            _ => Ok(list.iter().filter(within).filter(|edge| targets.contains(&edge.1)).cloned().collect()),
        };
        let states = self.model.list(id1, atype);
        let floor = match (critical, has_ticket) {
            (true, _) => states.len() - 1,
            (false, true) => client.floor(Key::List(id1, atype)),
            (false, false) => 0,
        };
        let is_allowed = states[floor..].iter().any(|list| expected(list) == result);
        assert!(is_allowed, "({id1}, {}) at {node}, version {floor} or later: {result:?}", atype.0);
    }

    /// Once all changes are applied, the store and every cache must match the model.
    async fn assert_converged(&self) {
        let graph = &self.graph;
        graph.start_tailing();
        for key in self.model.keys() {
            let version = self.model.version(key);
            let version_in =
                async |tier| graph.service(1).version(tier, key, graph.deadline()).await.unwrap();
            assert_eq!(version_in(Tier::Source).await, Some(version), "{key:?}");
            assert!(
                version_in(Tier::Leader).await.is_none_or(|cached| cached == version),
                "{key:?} at the leader"
            );
            for node in &graph.followers {
                eventually("the last change is applied", async || {
                    node.follower.cached_version(key).is_none_or(|cached| cached == version)
                })
                .await;
                let options = graph.options(None, false);
                match key {
                    Key::Object(id) => {
                        let result = node.follower.object(id, &options).await.unwrap();
                        assert_eq!(Some(&result.value.object), self.model.object(id).last(), "{id}");
                    }
                    Key::List(id1, atype) => {
                        let result = node.follower.range(id1, atype, 0, 1000, &options).await.unwrap();
                        let edges = result.value.iter().map(|e| (e.time, e.id2, Data::from(e.data.to_vec())));
                        assert_eq!(Some(&edges.collect::<List>()), self.model.list(id1, atype).last());
                    }
                }
            }
        }
    }
}
