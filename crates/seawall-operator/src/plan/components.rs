//! Turns each part of a workload into pools, at a multiple of today's load.

use super::pool::{Pool, Resource, Sizing};
use super::published::{self, CACHE_REQUESTS, CHAT_CONNECTIONS, REPLICA_READS, SHARD_WRITES};
use super::units::{Bytes, number, percent};
use super::workload::{Cache, Database, History, Instance, Registry, Service, Workload, within};

/// Cores of an instance whose size is not given.
const CORES: f64 = 4.0;
/// Registrations and requests per second up to which a number of voters with so many GB each is enough.
const REGISTRY_SIZES: [(f64, f64, u64, u32); 4] =
    [(1e3, 1e4, 3, 2), (1e4, 5e4, 5, 4), (5e4, 1e5, 5, 8), (1e5, 5e5, 7, 16)];

/// A capacity and its source.
type Capacity = Option<(f64, String)>;

impl Instance {
    fn given(&self, value: Option<f64>) -> Capacity {
        Some((value?, self.source.clone().unwrap_or_else(|| "given".to_owned())))
    }

    fn on_all_cores(&self, per_core: f64, source: &str) -> (f64, String) {
        let (cores, assumed) = self.cores.map_or((CORES, " (assumed)"), |cores| (cores, ""));
        (cores * per_core, format!("{cores} cores{assumed} at {source}"))
    }
}

/// Builds pools from the workload's defaults.
pub(super) struct Builder<'a> {
    pub(super) workload: &'a Workload,
    pub(super) growth: f64,
}

impl Builder<'_> {
    /// Each resource is its name, its key under `instance`, today's load if there is one, and the capacity.
    fn pool(
        &self,
        name: &str,
        (instance, safety_factor): (&Instance, Option<f64>),
        resources: Vec<(&'static str, &str, Option<f64>, Capacity)>,
    ) -> Result<Pool, String> {
        let (safety_factor, price) =
            (safety_factor.or(self.workload.safety_factor), instance.price.or(self.workload.price));
        let mut pool =
            Pool { name: name.to_owned(), safety_factor, price, regions: 1, copies: 1, ..Pool::default() };
        let key = |key: &str| format!("{name}: {key}");
        within(&key("safety_factor"), safety_factor, 1.0, 100.0)?;
        within(&key("price"), price, 0.0, 1e12)?;
        within(&key("instance.cores"), instance.cores, 0.01, 4_096.0)?;
        within(&key("instance.cpu_micros"), instance.cpu_micros, 0.01, 1e8)?;
        let names: Vec<&str> = resources.iter().map(|resource| resource.0).collect();
        for (resource, capacity_key, load, capacity) in resources {
            let Some(load) = load else { continue };
            let missing =
                || key(&format!("set instance.{capacity_key}: the capacity of one instance is unknown"));
            let (capacity, source) = capacity.ok_or_else(missing)?;
            within(&key(resource), Some(load), 0.0, 1e18)?;
            within(&key(&format!("instance.{capacity_key}")), Some(capacity), 0.001, 1e18)?;
            pool.resources.push(Resource { name: resource, load: load * self.growth, capacity, source });
        }
        if pool.resources.is_empty() {
            Err(key(&format!("give a load: {}", names.join(", "))))
        } else {
            Ok(pool)
        }
    }

    pub(super) fn service(&self, service: &Service) -> Result<Pool, String> {
        let (name, instance) = (&service.name, &service.instance);
        let published = published::service(service.system.as_ref().unwrap_or(name));
        if let (Some(system), None) = (&service.system, published) {
            let [others @ .., last] = published::published_systems();
            return Err(format!("{name}: unknown system {system:?}; use {} or {last}", others.join(", ")));
        }
        let cpu = instance
            .given(instance.cpu_micros)
            .or(published.map(|p| (p.micros, format!("{}, {}", p.operation, p.page))));
        let from_cpu = cpu.map(|(micros, source)| {
            instance.on_all_cores(1e6 / micros, &format!("{} µs per request: {source}", number(micros)))
        });
        let chat = published
            .filter(|p| p.system == "chat")
            .map(|_| (CHAT_CONNECTIONS, "the default of chat.connections_max".to_owned()));
        let resources = vec![
            ("requests", "requests", service.requests, instance.given(instance.requests).or(from_cpu)),
            (
                "connections",
                "connections",
                service.connections,
                instance.given(instance.connections).or(chat),
            ),
            ("memory", "memory", bytes(service.memory), instance.given(bytes(instance.memory))),
            ("Gbit/s", "gbps", service.gbps, instance.given(instance.gbps)),
        ];
        let pool = self.pool(name, (instance, service.safety_factor), resources)?;
        Ok(Pool {
            spare: Some(service.spare.unwrap_or(1)),
            regions: self.workload.regions.unwrap_or(1),
            ..pool
        })
    }

    pub(super) fn shards(&self, database: &Database) -> Result<Pool, String> {
        let instance = &database.instance;
        let writes = instance.given(instance.writes).or(Some((SHARD_WRITES.0, SHARD_WRITES.1.to_owned())));
        let resources = vec![
            ("writes", "writes", database.writes.or(Some(0.0)), writes),
            ("storage", "storage", bytes(database.storage), instance.given(bytes(instance.storage))),
        ];
        self.pool(&format!("{} shards", database.name), (instance, database.safety_factor), resources)
    }

    /// The replicas of one of `shards` shards. They serve all reads that miss the caches.
    pub(super) fn replicas(&self, database: &Database, shards: u32) -> Result<Pool, String> {
        let (instance, name) = (&database.instance, format!("{} replicas", database.name));
        database
            .cache_hits
            .iter()
            .flatten()
            .try_for_each(|hits| within(&format!("{name}: cache_hits"), Some(*hits), 0.0, 1.0))?;
        let published = instance
            .on_all_cores(REPLICA_READS.0, &format!("{}/s: {}", number(REPLICA_READS.0), REPLICA_READS.1));
        let reads = database.reads.unwrap_or(0.0) * database.miss_ratio() / f64::from(shards);
        let resources =
            vec![("reads", "reads", Some(reads), instance.given(instance.reads).or(Some(published)))];
        let pool = self.pool(&name, (instance, database.safety_factor), resources)?;
        // Without reads, the one replica is itself the spare of its primary.
        let spare = Some(u32::from(reads > 0.0));
        Ok(Pool { spare, regions: self.workload.regions.unwrap_or(1), copies: shards, ..pool })
    }

    pub(super) fn cache(&self, cache: &Cache) -> Result<Pool, String> {
        let (name, instance, copies) = (&cache.name, &cache.instance, cache.copies.unwrap_or(2));
        if cache.entries.is_some() != cache.entry_size.is_some() {
            return Err(format!("{name}: give both entries and entry_size"));
        }
        within(&format!("{name}: copies"), Some(copies.into()), 1.0, 100.0)?;
        let size = cache.entries.zip(bytes(cache.entry_size)).map(|(entries, size)| entries * size);
        let requests =
            instance.given(instance.requests).or(Some((CACHE_REQUESTS.0, CACHE_REQUESTS.1.to_owned())));
        let resources = vec![
            ("entries", "memory", size, instance.given(bytes(instance.memory))),
            ("requests", "requests", cache.requests, requests),
        ];
        Ok(Pool { copies, ..self.pool(name, (instance, cache.safety_factor), resources)? })
    }

    /// Each replica is a rack of equal size.
    pub(super) fn history(&self, history: &History) -> Result<Pool, String> {
        let replicas = history.replication_factor.unwrap_or(3);
        within("history nodes: replication_factor", Some(replicas.into()), 1.0, 100.0)?;

        let instance = &history.instance;
        let resources =
            vec![("storage", "storage", bytes(history.storage), instance.given(bytes(instance.storage)))];
        let pool = self.pool("history nodes", (instance, history.safety_factor.or(Some(2.0))), resources)?;
        Ok(Pool { copies: replicas * self.workload.regions.unwrap_or(1), ..pool })
    }

    /// Voters follow from a table, because adding them adds fault tolerance and not throughput.
    pub(super) fn registry(&self, registry: &Registry) -> Result<Sizing, String> {
        let price = registry.price.or(self.workload.price);
        for (key, value) in [
            ("registrations", Some(registry.registrations)),
            ("requests", Some(registry.requests)),
            ("price", price),
        ] {
            within(&format!("registry: {key}"), value, 0.0, 1e12)?;
        }
        let (registrations, requests) =
            (registry.registrations * self.growth, registry.requests * self.growth);
        let fitting = REGISTRY_SIZES.into_iter().find(|size| registrations <= size.0 && requests <= size.1);
        let (most, rate, voters, memory) = fitting.unwrap_or(REGISTRY_SIZES[3]);
        let clusters = (registrations / most).max(requests / rate).ceil().max(1.0);
        let instances = voters * clusters as u64;
        let formulas = vec![
            format!("load: {} registrations, {} requests/s", number(registrations), number(requests)),
            format!(
                "rule of thumb: {voters} voters of {memory} GB per {} registrations and {} requests/s",
                number(most),
                number(rate)
            ),
            format!(
                "instances: {voters} × {clusters} cluster(s) = {instances}; quorum: {voters} ÷ 2, rounded down, + 1 = {}",
                voters / 2 + 1
            ),
        ];
        let (name, bound_by) = (format!("registry ({memory} GB each)"), "quorum".to_owned());
        let monthly_cost = price.map(|price| price * instances as f64);
        Ok(Sizing { name, instances, bound_by, monthly_cost, formulas, ..Sizing::default() })
    }
}

impl Database {
    /// The share of reads that miss every cache.
    fn miss_ratio(&self) -> f64 {
        self.cache_hits.iter().flatten().map(|hits| 1.0 - hits).product()
    }

    pub(super) fn describe_caches(&self) -> Option<String> {
        let misses: Vec<String> = self.cache_hits.iter().flatten().map(|hits| percent(1.0 - hits)).collect();
        let share = percent(self.miss_ratio());
        (!misses.is_empty())
            .then(|| format!("{}: {} = {share} of the reads miss every cache", self.name, misses.join(" × ")))
    }
}

fn bytes(size: Option<Bytes>) -> Option<f64> {
    size.map(|Bytes(bytes)| bytes)
}
