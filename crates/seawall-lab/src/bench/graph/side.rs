//! Starts each side of the graph benchmark, loads its data and connects its clients.

use std::net::SocketAddr;
use std::path::Path;

use super::cache_aside::CacheAside;
use super::dataset::SeedData;
use super::op::{Edge, Key, Op, SCHEMA};
use super::postgres::Postgres;
use super::redis::Redis;
use super::seawall::GraphClient;
use crate::LabError;
use crate::bench::cpu::{self, CpuTime};
use crate::bench::{InjectedFault, Options};
use futures_util::future::try_join_all;
use seawall_testkit::servers::program::Cores;
use seawall_testkit::servers::seawall::{Seawall, Setup, System};
use seawall_testkit::servers::{Server, postgres, redis};

/// Objects per request while warming the cache.
const WARM_UP_BATCH: usize = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SideKind {
    Ours,
    Redis,
    Postgres,
    CacheAside,
}

impl SideKind {
    pub(super) fn name(self) -> &'static str {
        match self {
            SideKind::Ours => "seawall graph",
            SideKind::Redis => "Redis",
            SideKind::Postgres => "PostgreSQL",
            SideKind::CacheAside => "Redis + PostgreSQL",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CacheSizes {
    /// Our two caches, in `--set` syntax.
    pub follower: &'static str,
    pub leader: &'static str,
    /// Their sum in bytes, which is the cache-aside Redis's limit.
    pub bytes: u64,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Limits<'a> {
    pub cache: Option<CacheSizes>,
    /// The cgroup that limits all its processes together.
    pub cgroup: Option<&'a Path>,
}

#[derive(Debug)]
pub(super) enum Client {
    Ours(GraphClient),
    Redis(Redis),
    Postgres(Postgres),
    CacheAside(Box<CacheAside>),
}

impl Client {
    /// Runs one operation of a mix and returns the number of retries.
    pub(super) async fn call(&mut self, op: &Op) -> Result<u64, LabError> {
        match self {
            Client::Ours(client) => client.call(op).await.map(|()| 0),
            Client::Redis(client) => client.call(op).await.map(|()| 0),
            Client::Postgres(client) => client.call(op).await,
            Client::CacheAside(client) => client.call(op).await,
        }
    }

    pub(super) async fn read_stamp(&mut self, key: Key) -> Result<Option<u32>, LabError> {
        match self {
            Client::Ours(client) => client.read_stamp(key).await,
            Client::Redis(client) => client.read_stamp(key).await,
            Client::Postgres(client) => client.read_stamp(key).await,
            Client::CacheAside(client) => client.read_stamp(key).await,
        }
    }

    /// Runs one operation of the write microbenchmark.
    pub(super) async fn add_edge(&mut self, op: &Op) -> Result<(), LabError> {
        match self {
            Client::Ours(client) => client.add_edge(op).await,
            other => other.call(op).await.map(drop),
        }
    }

    /// Cache hits and misses, or `None` if there is no cache.
    async fn cache_stats(&mut self) -> Result<Option<(u64, u64)>, LabError> {
        match self {
            Client::Ours(client) => client.cache_stats().await.map(Some),
            Client::CacheAside(client) => client.cache_stats().await.map(Some),
            Client::Redis(_) | Client::Postgres(_) => Ok(None),
        }
    }
}

/// One running side with its data loaded.
#[derive(Debug)]
pub(super) struct Side {
    pub kind: SideKind,
    pub name: &'static str,
    pub clients: Vec<Client>,
    /// An extra client for cache statistics and staleness checks.
    pub checker: Client,
    /// Every request is sent twice, and counted once.
    is_slowed: bool,
    servers: Vec<Server>,
}

impl Side {
    /// Starts the servers, loads the data and connects the clients.
    pub(super) async fn start(
        kind: SideKind,
        Limits { cache: memory, cgroup }: Limits<'_>,
        seed_data: &SeedData,
        clients: usize,
        (options, cores): (&Options, Cores),
    ) -> Result<Side, LabError> {
        let core = cores.server;
        let servers = match kind {
            SideKind::Ours => vec![seawall(memory, cgroup, options, cores).await?],
            SideKind::Redis => vec![redis::start(core, None, cgroup).await?],
            SideKind::Postgres => vec![postgres::start(core, cgroup).await?],
            SideKind::CacheAside => {
                let cache = redis::start(core, memory.map(|memory| memory.bytes), cgroup).await?;
                vec![cache, postgres::start(core, cgroup).await?]
            }
        };
        let addresses: Vec<SocketAddr> = servers.iter().map(Server::address).collect();
        load(kind, &addresses, seed_data, clients).await?;
        let mut connected = Vec::with_capacity(clients);
        for _ in 0..clients {
            connected.push(connect(kind, &addresses).await?);
        }
        let checker = connect(kind, &addresses).await?;
        Ok(Side { kind, name: kind.name(), clients: connected, checker, is_slowed: false, servers })
    }

    /// Makes this the side under test: renames it and applies the injected faults.
    pub(super) fn into_ours(mut self, name: &'static str, options: &Options) -> Side {
        self.name = name;
        self.is_slowed = options.injects(InjectedFault::SlowServer);
        self
    }

    /// Reads everything once to fill our read-through cache. The baselines have had the data in memory since
    /// loading.
    pub(super) async fn warm_cache(&mut self, seed_data: &SeedData) -> Result<(), LabError> {
        let client = &mut self.clients[0];
        for batch in seed_data.objects.chunks(WARM_UP_BATCH) {
            let objects = batch.iter().map(|object| object.id).collect();
            client.call(&Op::MultiGet { objects, edges: Vec::new() }).await?;
        }
        for list_edges in seed_data.edges.chunk_by(|(a, ..), (b, ..)| (a.id1, a.kind) == (b.id1, b.kind)) {
            let Edge { id1, kind, .. } = list_edges[0].0;
            client.call(&Op::Range { id1, kind, limit: 1, high: None }).await?;
        }
        Ok(())
    }

    /// The address its clients connect to.
    pub(super) fn address(&self) -> SocketAddr {
        self.servers[0].address()
    }

    /// How many times a microbenchmark operation is sent for each one counted.
    pub(super) fn repeats(&self) -> u64 {
        if self.is_slowed { 2 } else { 1 }
    }

    /// CPU time so far.
    pub(super) fn cpu_time(&self) -> Result<CpuTime, LabError> {
        self.servers.iter().map(|server| cpu::process_tree_time(server.pid())).sum()
    }

    /// Cache hits and misses so far.
    pub(super) async fn cache_stats(&mut self) -> Result<Option<(u64, u64)>, LabError> {
        self.checker.cache_stats().await
    }

    /// Resident memory in bytes. For a server with child processes, only the parent is counted.
    pub(super) fn resident_bytes(&self) -> Result<u64, LabError> {
        cpu::total_resident_bytes(&self.servers)
    }
}

async fn seawall(
    memory: Option<CacheSizes>,
    cgroup: Option<&Path>,
    options: &Options,
    cores: Cores,
) -> Result<Server, LabError> {
    let mut settings = Vec::new();
    if let Some(CacheSizes { follower, leader, .. }) = memory {
        settings.extend([("graph.follower_cache", follower), ("graph.leader_cache", leader)]);
    }
    let setup = options.setup(&[System::Graph], &settings, cores);
    let setup = Setup { schema: Some(SCHEMA), group: cgroup.map(Path::to_owned), ..setup };
    Ok(Seawall::start(&setup).await?.into_server())
}

async fn connect(kind: SideKind, addresses: &[SocketAddr]) -> Result<Client, LabError> {
    let first = addresses[0];
    Ok(match kind {
        SideKind::Ours => Client::Ours(GraphClient::connect(first).await?),
        SideKind::Redis => Client::Redis(Redis::connect(first).await?),
        SideKind::Postgres => Client::Postgres(Postgres::connect(first).await?),
        SideKind::CacheAside => Client::CacheAside(Box::new(CacheAside::connect(first, addresses[1]).await?)),
    })
}

async fn load(
    kind: SideKind,
    addresses: &[SocketAddr],
    seed_data: &SeedData,
    clients: usize,
) -> Result<(), LabError> {
    match kind {
        SideKind::Ours => {
            // Load through the regular API, concurrently, so that the durable writes share commits.
            let connecting = (0..clients).map(|_| GraphClient::connect(addresses[0]));
            let mut loaders = try_join_all(connecting).await?;
            let objects = (0..clients).map(|i| seed_data.object_writes().skip(i).step_by(clients));
            try_join_all(loaders.iter_mut().zip(objects).map(|(client, writes)| client.load(writes))).await?;
            // Edges only after all their objects.
            let edges = (0..clients).map(|i| seed_data.edge_writes().skip(i).step_by(clients));
            try_join_all(loaders.iter_mut().zip(edges).map(|(client, writes)| client.load(writes))).await?;
            Ok(())
        }
        SideKind::Redis => Redis::connect(addresses[0]).await?.load(seed_data).await,
        SideKind::Postgres => Postgres::load(addresses[0], seed_data).await,
        SideKind::CacheAside => Postgres::load(addresses[1], seed_data).await,
    }
}
