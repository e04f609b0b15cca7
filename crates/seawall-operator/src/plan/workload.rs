//! The workload file. Loads are peaks, and rates are per second.

use serde::{Deserialize, Serialize};

use super::units::Bytes;

/// Most services, databases, caches and horizons, each.
const ITEMS_MAX: usize = 64;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Workload {
    /// Equal regions, any one of which may be lost.
    pub regions: Option<u32>,
    /// The horizons, as multiples of today's load.
    pub growth: Option<Vec<f64>>,
    /// 0.5 for 50 % a year. Gives horizons in years, and the time until the running instances are too few.
    pub yearly_growth: Option<f64>,
    /// The average rate, for the cost per million requests.
    pub mean_requests: Option<f64>,
    /// Of an instance for a month, where a part has no price of its own.
    pub price: Option<f64>,
    /// Capacity as a multiple of the load, where a part has no factor of its own. Replaces the ceilings.
    pub safety_factor: Option<f64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub service: Vec<Service>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub database: Vec<Database>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cache: Vec<Cache>,
    pub registry: Option<Registry>,
    /// Left out if absent, since older commands reject unknown fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<History>,
}

/// Instances that share a load, and take over that of a failed one.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Service {
    pub name: String,
    /// The Seawall system whose published capacity applies; by default `name`.
    pub system: Option<String>,
    pub requests: Option<f64>,
    pub connections: Option<f64>,
    pub memory: Option<Bytes>,
    pub gbps: Option<f64>,
    /// Running now.
    pub instances: Option<u32>,
    /// Instances that may fail at the peak; by default 1.
    pub spare: Option<u32>,
    pub safety_factor: Option<f64>,
    pub instance: Instance,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Database {
    pub name: String,
    /// Before the caches.
    pub reads: Option<f64>,
    pub writes: Option<f64>,
    pub storage: Option<Bytes>,
    /// The hit ratio of each cache in front of the database, of the reads that reach that cache.
    pub cache_hits: Option<Vec<f64>>,
    /// Running now; `replicas` is per shard.
    pub shards: Option<u32>,
    pub replicas: Option<u32>,
    pub safety_factor: Option<f64>,
    pub instance: Instance,
}

/// A partitioned cache, such as Redis Cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cache {
    pub name: String,
    pub entries: Option<f64>,
    pub entry_size: Option<Bytes>,
    pub requests: Option<f64>,
    /// Nodes per partition; by default 2, a primary and a replica.
    pub copies: Option<u32>,
    /// Running now.
    pub partitions: Option<u32>,
    pub safety_factor: Option<f64>,
    pub instance: Instance,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Registry {
    /// Registered service instances.
    pub registrations: f64,
    pub requests: f64,
    pub price: Option<f64>,
}

/// The Cassandra or ScyllaDB nodes of chat's history tier.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct History {
    /// Before replication.
    pub storage: Option<Bytes>,
    /// In each region; by default 3.
    pub replication_factor: Option<u32>,
    /// By default 2, since a compaction can need as much space as its input.
    pub safety_factor: Option<f64>,
    pub instance: Instance,
}

/// What one instance can do when it is fully used.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Instance {
    pub cores: Option<f64>,
    /// Microseconds of CPU time per request.
    pub cpu_micros: Option<f64>,
    pub requests: Option<f64>,
    pub connections: Option<f64>,
    pub reads: Option<f64>,
    pub writes: Option<f64>,
    pub memory: Option<Bytes>,
    pub storage: Option<Bytes>,
    pub gbps: Option<f64>,
    pub price: Option<f64>,
    /// Where these figures come from.
    pub source: Option<String>,
}

impl Workload {
    pub fn parse(text: &str) -> Result<Workload, String> {
        toml::from_str(text).map_err(|error| {
            let line = error
                .span()
                .and_then(|span| text.get(..span.start))
                .map_or(0, |text| text.matches('\n').count());
            format!("line {}: {}", line + 1, error.message().trim())
        })
    }

    pub fn to_toml(&self) -> String {
        // Cannot fail: the workload is a table of plain values.
        toml::to_string(self).unwrap_or_default()
    }

    /// Checks what concerns the whole workload. Each part is checked when it is sized.
    pub(super) fn check(&self) -> Result<(), String> {
        let counts = [self.service.len(), self.database.len(), self.cache.len()];
        if counts == [0; 3] && self.registry.is_none() && self.history.is_none() {
            return Err(
                "the workload is empty; add a [[service]], [[database]], [[cache]] or [registry]".to_owned()
            );
        }
        if counts.into_iter().chain(self.growth.as_ref().map(Vec::len)).any(|count| count > ITEMS_MAX) {
            return Err(format!(
                "use at most {ITEMS_MAX} services, databases, caches and growth factors each"
            ));
        }
        within("regions", self.regions.map(f64::from), 1.0, 100.0)?;
        within("yearly_growth (0.5 is 50%)", self.yearly_growth, 0.001, 9.0)?;
        within("mean_requests", self.mean_requests, 1e-6, 1e12)?;
        self.growth.iter().flatten().try_for_each(|factor| within("growth", Some(*factor), 0.01, 1e6))
    }
}

pub(super) fn within(key: &str, value: Option<f64>, min: f64, max: f64) -> Result<(), String> {
    match value.filter(|value| !(min..=max).contains(value)) {
        Some(value) if max < 1e9 => Err(format!("{key} is {value}; use {min} to {max}")),
        Some(value) => Err(format!("{key} is {value}; use {min} to {max:e}")),
        None => Ok(()),
    }
}
