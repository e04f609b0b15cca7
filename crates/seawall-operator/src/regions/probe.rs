//! Finds out what this operator can reach, and asks an operator in each other region the same.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, select_ok};
use http::{Method, Response};
use parking_lot::{Mutex, MutexGuard};
use seawall_net::host::chain;
use seawall_policy::Mono;
use seawall_store::Files;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::observation::{ProbeWrite, Report};
use super::topology::{Database, OPERATOR_PORT, Region};
use crate::{Context, peers};

const REPORT_PATH: &str = "/v1/regions/reachability";
const INTERVAL: Duration = Duration::from_secs(1);
/// PostgreSQL's `SSLRequest`. A running server responds with one byte, before any authentication.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

pub(super) struct Probes {
    context: Context,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// When the first round of probes ended in which no host of a region responded.
    silent_since: BTreeMap<String, Mono>,
    seen: BTreeSet<String>,
    reports: BTreeMap<String, Report>,
    /// The clusters whose servers are probed. Each probe leaves a line in PostgreSQL's log, so the others are not.
    in_doubt: BTreeSet<String>,
    postgres_responds: BTreeMap<String, bool>,
    /// The operation that waits for a write.
    verifying: Option<u64>,
    writes: BTreeMap<String, ProbeWrite>,
}

impl Probes {
    pub(super) fn new(context: &Context) -> Probes {
        Probes { context: context.clone(), state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn report(&self) -> Report {
        let (now, cluster) = (self.context.host.clock.now(), self.context.cluster.borrow().clone());
        let serves = |system: &str| cluster.instances_of(system).any(|instance| instance.health.is_serving());
        let systems: BTreeSet<_> = cluster.instances.iter().map(|instance| instance.system).collect();
        let state = self.state();
        let silence =
            |(region, since): (&String, &Mono)| (region.clone(), now.since(*since).as_millis() as u64);
        Report {
            silent_ms: state.silent_since.iter().map(silence).collect(),
            seen: state.seen.clone(),
            postgres_responds: state.postgres_responds.clone(),
            writes: state.writes.clone(),
            unready: systems.into_iter().filter(|system| !serves(system)).map(str::to_owned).collect(),
        }
    }

    /// By region, with this operator's own as that of `site`.
    pub(super) fn reports(&self, site: &str) -> BTreeMap<String, Report> {
        let mut reports = self.state().reports.clone();
        reports.insert(site.to_owned(), self.report());
        reports
    }

    pub(super) fn set_in_doubt(&self, scopes: BTreeSet<String>) {
        let mut state = self.state();
        state.postgres_responds.retain(|scope, _| scopes.contains(scope));
        state.in_doubt = scopes;
    }

    pub(super) fn set_verifying(&self, operation: Option<u64>) {
        let mut state = self.state();
        state.writes.retain(|_, write| Some(write.operation) == operation);
        state.verifying = operation;
    }

    /// Writes to the database's primary while an operation is being verified.
    pub(super) async fn watch_writes(&self, files: &Files, database: &Database) {
        while self.context.host.tasks.sleep(INTERVAL).await {
            let Some(operation) = self.state().verifying else { continue };
            let result = files.probe_write(&database.name).await.map_err(|error| chain(&error));
            self.state().writes.insert(database.name.clone(), ProbeWrite { operation, result });
        }
    }

    /// Asks the host that responded last, and all hosts if that one fails.
    pub(super) async fn watch_region(&self, region: &Region) {
        let (host, name, mut last) = (&self.context.host, &region.name, None);
        loop {
            let ask = |index: usize| {
                Box::pin(async move {
                    let request = (Method::GET, REPORT_PATH, Bytes::new());
                    Ok::<_, String>((
                        index,
                        call(&self.context, &region.hosts[index], OPERATOR_PORT, request).await?,
                    ))
                })
            };
            let mut result = match last {
                Some(index) => ask(index).await.ok(),
                None => None,
            };
            if result.is_none() {
                result = select_ok((0..region.hosts.len()).map(ask)).await.ok().map(|(first, _)| first);
            }
            // Any response shows that the region is there, even one without a report.
            let has_responded = result.is_some();
            let parse =
                |(index, response)| Some((index, serde_json::from_value(peers::json(response).ok()?).ok()?));
            let report: Option<(usize, Report)> = result.and_then(parse);
            last = report.as_ref().map(|(index, _)| *index);
            self.note(name, has_responded, report.map(|(_, report)| report));
            if !host.tasks.sleep(INTERVAL).await {
                return;
            }
        }
    }

    fn note(&self, region: &str, has_responded: bool, report: Option<Report>) {
        let mut state = self.state();
        match report {
            Some(report) => state.reports.insert(region.to_owned(), report),
            None => state.reports.remove(region),
        };
        if has_responded {
            state.seen.insert(region.to_owned());
            if state.silent_since.remove(region).is_some() {
                tracing::info!(region, "region responds");
            }
        } else if !state.silent_since.contains_key(region) {
            tracing::warn!(region, "no host in the region responds");
            state.silent_since.insert(region.to_owned(), self.context.host.clock.now());
        }
    }

    /// A primary whose Patroni has died loses its lease and goes on. This finds it.
    pub(super) async fn watch_database(&self, database: &Database) {
        while self.context.host.tasks.sleep(INTERVAL).await {
            for cluster in &database.clusters {
                if !self.state().in_doubt.contains(&cluster.scope) {
                    continue;
                }
                let probes =
                    cluster.members.iter().map(|member| self.postgres_responds(&member.host, database.port));
                let responds = join_all(probes).await.contains(&true);
                self.state().postgres_responds.insert(cluster.scope.clone(), responds);
            }
        }
    }

    async fn postgres_responds(&self, host: &str, port: u16) -> bool {
        let probe = async {
            let mut stream = TcpStream::connect(address(&self.context, host, port).await.ok()?).await.ok()?;
            stream.write_all(&SSL_REQUEST).await.ok()?;
            stream.read_u8().await.ok()
        };
        matches!(tokio::time::timeout(peers::TIMEOUT, probe).await, Ok(Some(_)))
    }
}

async fn address(context: &Context, host: &str, port: u16) -> Result<SocketAddr, String> {
    Ok(SocketAddr::new(context.peers.client.resolve(host).await?[0], port))
}

/// Calls a host of `regions.toml` with this process's token.
pub(super) async fn call(
    context: &Context,
    host: &str,
    port: u16,
    (method, path, body): (Method, &str, Bytes),
) -> Result<Response<Bytes>, String> {
    let addr = address(context, host, port).await?;
    context.peers.client.call(addr, (method, path), context.peers.token().as_ref(), body).await
}
