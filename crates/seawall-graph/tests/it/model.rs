//! A reference model of the graph that keeps every version of every key. In the model tests, each read must
//! return one of these versions, and one that is recent enough.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use seawall_graph::Config;
use seawall_graph::call::{AssocType, Data, Key, ObjectType, Time, Version, Write, WriteResult};
use seawall_graph::follower::ReadOptions;
use seawall_graph::id::Id;
use seawall_graph::leader::Upstream;
use seawall_graph::message::{Change, Changeset};
use seawall_graph::metrics::Metrics;
use seawall_graph::schema::Schema;
use seawall_graph::service::{Service, ServiceDeps};
use seawall_graph::ticket::Ticket;
use seawall_net::host::Host;
use seawall_policy::deadline::Deadline;
use seawall_store::{Files, Options, Server};

use crate::follower::TestFollower;
use crate::support::{TIMEOUT, config, files, host};

#[derive(Debug, Clone, Copy)]
pub(crate) enum Engine<'a> {
    Sqlite,
    /// An empty database, by its URL.
    Postgres(&'a str),
}

impl Engine<'_> {
    pub(crate) fn files(self, dir: &Path, host: &Host) -> Files {
        match self {
            Engine::Sqlite => files(dir, host),
            Engine::Postgres(url) => {
                let (dir, clock) = (dir.to_owned(), host.clock.clone());
                let options = Options { data: dir, clock, seed: 7, plants: Default::default() };
                let servers = vec![Server::parse(url, None).unwrap()];
                Files::on_servers(options, servers, Box::new(|_, _, _| Err("no registry".to_owned())))
            }
        }
    }
}

/// A leader and two followers. The second tails the change streams only after [`TestGraph::start_tailing`].
pub(crate) struct TestGraph {
    pub(crate) upstream: Upstream,
    pub(crate) followers: [TestFollower; 2],
    services: [Arc<Service>; 2],
    is_tailing: AtomicBool,
    host: Host,
}

impl TestGraph {
    /// Caches small enough to evict constantly.
    fn config(shards: u32) -> Config {
        Config { leader_cache: 1 << 20, follower_cache: 1 << 20, ..config(shards) }
    }

    pub(crate) async fn start(engine: Engine<'_>, dir: &Path, shards: u32) -> TestGraph {
        let host = host();
        let config = TestGraph::config(shards);
        let upstream = seawall_graph::start_leader(&config, &host, engine.files(dir, &host)).await.unwrap();
        let followers =
            [TestFollower::new(&upstream), TestFollower::detached(&upstream, false, self::host())];
        let services = followers.each_ref().map(|node| {
            Service::new(ServiceDeps {
                follower: node.follower.clone(),
                upstream: upstream.clone(),
                clock: host.clock.clone(),
                metrics: Metrics::new(&host.metrics),
            })
        });
        TestGraph { upstream, followers, services, is_tailing: AtomicBool::new(false), host }
    }

    /// Stops gracefully, so the next leader can start immediately.
    pub(crate) async fn stop(self) {
        for host in [&self.followers[0].host, &self.followers[1].host, &self.host] {
            host.tasks.stop(Duration::ZERO);
        }
        self.upstream.ownership().resign().await;
    }

    /// Makes the second follower tail the change streams, which clears its cache.
    pub(crate) fn start_tailing(&self) {
        if !self.is_tailing.swap(true, Ordering::Relaxed) {
            self.followers[1].start_tailing(&self.upstream);
        }
    }

    pub(crate) fn service(&self, index: usize) -> &Service {
        &self.services[index]
    }

    pub(crate) fn deadline(&self) -> Deadline {
        Deadline::after(self.host.clock.now(), TIMEOUT)
    }

    pub(crate) fn options<'a>(&self, ticket: Option<&'a Ticket>, critical: bool) -> ReadOptions<'a> {
        ReadOptions { ticket, critical, deadline: self.deadline() }
    }

    pub(crate) fn wall(&self) -> seawall_policy::Wall {
        self.host.clock.wall()
    }
}

/// One version of a list, newest first.
pub(crate) type List = Vec<(Time, Id, Data)>;

/// Every state of every key, indexed by version. Version 0 is the initial, empty state.
pub(crate) struct Model {
    schema: Schema,
    objects: BTreeMap<Id, Vec<Option<(ObjectType, Data)>>>,
    lists: BTreeMap<(Id, AssocType), Vec<List>>,
}

impl Model {
    pub(crate) fn new() -> Model {
        Model { schema: Schema::built_in(), objects: BTreeMap::new(), lists: BTreeMap::new() }
    }

    /// All states of an object; the last is current.
    pub(crate) fn object(&self, id: Id) -> &[Option<(ObjectType, Data)>] {
        self.objects.get(&id).map_or(&[None], |states| states)
    }

    /// All states of a list; the last is current.
    pub(crate) fn list(&self, id1: Id, atype: AssocType) -> &[List] {
        const NEVER: &[List] = &[Vec::new()];
        self.lists.get(&(id1, atype)).map_or(NEVER, |states| states)
    }

    pub(crate) fn version(&self, key: Key) -> Version {
        let states = match key {
            Key::Object(id) => self.object(id).len(),
            Key::List(id1, atype) => self.list(id1, atype).len(),
        };
        Version(states as u64 - 1)
    }

    pub(crate) fn keys(&self) -> Vec<Key> {
        let objects = self.objects.keys().map(|id| Key::Object(*id));
        objects.chain(self.lists.keys().map(|(id1, atype)| Key::List(*id1, *atype))).collect()
    }

    /// Applies an accepted association write and returns its expected result. Objects use [`Model::set`].
    pub(crate) fn write(&mut self, write: &Write) -> WriteResult {
        match write {
            Write::AssocAdd { id1, atype, id2, time, data } => {
                let existed = self.edge(*id1, *atype, *id2).is_some();
                for (id1, atype, id2) in self.sides(*id1, *atype, *id2) {
                    self.put(id1, atype, id2, *time, data);
                }
                WriteResult::AssocAdded(!existed)
            }
            Write::AssocDelete { id1, atype, id2 } => {
                let existed = self.edge(*id1, *atype, *id2).is_some();
                for (id1, atype, id2) in self.sides(*id1, *atype, *id2) {
                    self.delete(id1, atype, id2);
                }
                WriteResult::AssocDeleted(existed)
            }
            Write::AssocChangeType { id1, from, id2, to } => {
                let Some((time, data)) = self.edge(*id1, *from, *id2) else {
                    return WriteResult::AssocChanged(false);
                };
                let new = self.sides(*id1, *to, *id2);
                for (id1, atype, id2) in self.sides(*id1, *from, *id2) {
                    if !new.contains(&(id1, atype, id2)) {
                        self.delete(id1, atype, id2);
                    }
                }
                for (id1, atype, id2) in new {
                    self.put(id1, atype, id2, time, &data);
                }
                WriteResult::AssocChanged(true)
            }
            Write::ObjectAdd { .. }
            | Write::ObjectUpdate { .. }
            | Write::ObjectDelete { .. }
            | Write::ObjectPurge { .. } => {
                unreachable!("object writes use `set`")
            }
        }
    }

    pub(crate) fn set(&mut self, id: Id, state: Option<(ObjectType, Data)>) -> Version {
        let states = self.objects.entry(id).or_insert_with(|| vec![None]);
        states.push(state);
        Version(states.len() as u64 - 1)
    }

    /// Applies a change event. Returns `None` if the event does not carry the new state.
    pub(crate) fn apply(&mut self, change: &Change) -> Option<()> {
        match change {
            Change::Object { id, new, .. } => _ = self.set(*id, new.as_ref()?.object.clone()),
            Change::Edge { id1, atype, id2, new, .. } => match new {
                Some((time, data)) => self.put(*id1, *atype, *id2, *time, data),
                None => {
                    self.lists.entry((*id1, *atype)).or_insert_with(|| vec![Vec::new()]);
                    self.delete(*id1, *atype, *id2);
                }
            },
            Change::List { .. } => return None,
        }
        Some(())
    }

    /// Asserts that a changeset's final versions match the model.
    pub(crate) fn check(&self, changeset: &Changeset) {
        for record in &changeset.changes {
            let key = record.change.key();
            let is_last = changeset
                .changes
                .iter()
                .filter(|other| other.change.key() == key)
                .all(|other| other.change.version() <= record.change.version());
            if is_last {
                assert_eq!(record.change.version(), self.version(key), "{key:?} in {changeset:?}");
            }
        }
    }

    /// An association and its inverse, deduplicated.
    fn sides(&self, id1: Id, atype: AssocType, id2: Id) -> Vec<(Id, AssocType, Id)> {
        let mut sides = vec![(id1, atype, id2)];
        sides.extend(self.schema.inverse(atype).map(|atype| (id2, atype, id1)));
        sides.dedup();
        sides
    }

    fn edge(&self, id1: Id, atype: AssocType, id2: Id) -> Option<(Time, Data)> {
        let list = self.list(id1, atype).last().unwrap();
        list.iter().find(|edge| edge.1 == id2).map(|edge| (edge.0, edge.2.clone()))
    }

    fn put(&mut self, id1: Id, atype: AssocType, id2: Id, time: Time, data: &Data) {
        let states = self.lists.entry((id1, atype)).or_insert_with(|| vec![Vec::new()]);
        let mut list = states.last().unwrap().clone();
        list.retain(|edge| edge.1 != id2);
        list.push((time, id2, data.clone()));
        list.sort_by_key(|edge| std::cmp::Reverse((edge.0, edge.1)));
        states.push(list);
    }

    fn delete(&mut self, id1: Id, atype: AssocType, id2: Id) {
        if let Some(states) = self.lists.get_mut(&(id1, atype)) {
            let mut list = states.last().unwrap().clone();
            list.retain(|edge| edge.1 != id2);
            states.push(list);
        }
    }
}

/// A client, with the versions it wrote: its reads must not return older ones.
#[derive(Default, Clone)]
pub(crate) struct Client {
    pub(crate) ticket: Ticket,
    pub(crate) written: BTreeMap<Key, u64>,
}

impl Client {
    pub(crate) fn record_write(&mut self, changeset: &Changeset) {
        for record in &changeset.changes {
            let version = self.written.entry(record.change.key()).or_default();
            *version = record.change.version().0.max(*version);
        }
    }

    pub(crate) fn floor(&self, key: Key) -> usize {
        self.written.get(&key).map_or(0, |version| *version as usize)
    }
}

/// The seeds to run: `count` fixed ones, or the one in `SEAWALL_MODEL_SEED`.
pub(crate) fn seeds(count: u64) -> Vec<u64> {
    let from_env = std::env::var("SEAWALL_MODEL_SEED").ok().map(|seed| seed.parse().expect("a number"));
    from_env.map_or_else(|| (1..=count).collect(), |seed: u64| vec![seed])
}
