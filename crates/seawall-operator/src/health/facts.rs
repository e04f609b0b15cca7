//! The contents of `/-/facts`, and how they are read.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use http::{HeaderValue, Method, StatusCode};
use seawall_policy::{Clock, Wall};
use serde::{Deserialize, Serialize};

use super::Offset;
use crate::collect::Instance;
use crate::peers::{self, PeerClient};

/// Hosts that are read at a time.
const CONCURRENT_MAX: usize = 32;
/// Enough for several thousand pools.
const BODY_MAX: usize = 256 << 10;
/// In milliseconds. A process gathers its facts every second, unless its disk blocks it.
const AGE_MAX: i64 = 30_000;
pub(super) const TOO_OLD: &str = "its build is too old to report them";

/// What one process says about itself.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Process {
    /// When it gathered the rest, by its own clock.
    pub gathered_ms: i64,
    /// Tells apart two binaries of one version. Empty if it is unknown.
    pub build: String,
    pub architecture: String,
    /// The configured port of each of its systems.
    pub systems: BTreeMap<String, u16>,
    /// Of the data directory. `None` if it cannot be examined.
    pub disk: Option<Disk>,
    /// Describes each shard whose file was deleted.
    pub missing_shards: Vec<String>,
    pub uses_postgres: bool,
    /// Whether it keeps data in its directory, and has no `backup.url`.
    pub lacks_backups: bool,
    /// A digest of each key that should be the same on all hosts and is not at its default.
    pub settings: BTreeMap<String, u16>,
    /// Keys that a reload has changed, and that apply only at the next start.
    pub pending_restart: Vec<String>,
    pub is_file_rejected: bool,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Disk {
    pub free_bytes: u64,
    pub total_bytes: u64,
}

impl std::fmt::Display for Disk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let free = self.free_bytes as f64;
        write!(
            f,
            "{:.1} GiB ({:.0}%)",
            free / f64::from(1 << 30),
            100.0 * free / self.total_bytes.max(1) as f64
        )
    }
}

#[derive(Debug, Clone, Default)]
pub struct HostFacts {
    pub processes: Vec<Process>,
    /// Relative to the observer's.
    pub clock: Option<Offset>,
    /// Why a process is missing.
    pub error: Option<String>,
}

#[derive(Deserialize)]
struct Response {
    time_ms: i64,
    process: Process,
}

pub struct Reader<'a> {
    pub client: &'a PeerClient,
    pub token: Option<&'a HeaderValue>,
    pub clock: &'a dyn Clock,
}

impl Reader<'_> {
    /// Asks each process among `instances` once. Returns the facts by host.
    pub async fn read(&self, instances: &[Instance]) -> BTreeMap<String, HostFacts> {
        let mut by_host = BTreeMap::<&str, Vec<&Instance>>::new();
        for instance in instances.iter().filter(|instance| instance.shows_details()) {
            by_host.entry(&instance.host).or_default().push(instance);
        }

        let mut reads = Vec::new();
        for (host, instances) in by_host {
            reads.push(async move { (host.to_owned(), self.read_host(&instances).await) }.boxed());
        }
        stream::iter(reads).buffer_unordered(CONCURRENT_MAX).collect().await
    }

    async fn read_host(&self, instances: &[&Instance]) -> HostFacts {
        let mut facts = HostFacts::default();
        for instance in instances {
            let port = instance.addr.map(|addr| addr.port());
            if facts.processes.iter().any(|process| process.systems.get(instance.system) == port.as_ref()) {
                continue;
            }

            let sent = self.clock.wall();
            let started = self.clock.now();
            let response = match self.fetch(instance).await {
                Ok(response) => response,
                Err(error) => return HostFacts { error: Some(error), ..facts },
            };
            facts.clock =
                Some(Offset::measure(sent, self.clock.now().since(started), Wall(response.time_ms)));
            facts.processes.push(response.process);
        }
        facts
    }

    async fn fetch(&self, instance: &Instance) -> Result<Response, String> {
        let addr = instance.addr.ok_or("its name does not resolve")?;
        let token = self.token.filter(|_| instance.is_trusted);
        let response =
            self.client.call(addr, (Method::GET, seawall_net::facts::PATH), token, Bytes::new()).await?;

        if response.status() == StatusCode::NOT_FOUND {
            return Err(TOO_OLD.to_owned());
        }
        let body = peers::success(response)?;
        if body.len() > BODY_MAX {
            return Err(format!("its facts are larger than {BODY_MAX} bytes"));
        }
        let response: Response = serde_json::from_slice(&body).map_err(|_| "it reports no facts")?;
        if response.time_ms.saturating_sub(response.process.gathered_ms) > AGE_MAX {
            return Err("its facts are stale; check whether its disk responds".to_owned());
        }
        Ok(response)
    }
}
