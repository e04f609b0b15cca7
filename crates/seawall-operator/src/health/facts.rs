//! Reads each process's `/-/facts`.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use http::{HeaderValue, Method, StatusCode};
pub use seawall_cluster::facts::{Disk, Process};
use seawall_policy::{Clock, Wall};
use serde::Deserialize;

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

#[derive(Debug, Clone, Default)]
pub struct HostFacts {
    pub processes: Vec<Process>,
    /// Relative to the observer's.
    pub clock: Option<Offset>,
    /// Whether a process's test write to its data directory blocks or fails.
    pub is_disk_failing: bool,
    /// Why a process is missing.
    pub error: Option<String>,
}

#[derive(Deserialize)]
struct Response {
    time_ms: i64,
    #[serde(rename = "process")]
    report: Report,
}

#[derive(Deserialize)]
struct Report {
    #[serde(flatten)]
    process: Process,
    #[serde(default)]
    is_disk_failing: bool,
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
            facts.is_disk_failing |= response.report.is_disk_failing;
            facts.processes.push(response.report.process);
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
        if response.time_ms.saturating_sub(response.report.process.gathered_ms) > AGE_MAX {
            return Err("its facts are stale; check whether its disk responds".to_owned());
        }
        Ok(response)
    }
}
