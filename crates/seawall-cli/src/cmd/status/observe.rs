//! Finds the cluster's instances, and reads once what the operator reads all the time.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{HeaderValue, Method};
use seawall_net::clock::SystemClock;
use seawall_operator::collect::{Catalog, Cluster, Instance, Layout, Readiness, Target};
use seawall_operator::health::facts::Reader;
use seawall_operator::health::patroni::{self, SynchronousCluster};
use seawall_operator::health::signals::Signals;
use seawall_operator::health::{Observation, assess, database};
use seawall_operator::regions::topology::{Dcs, Topology};
use seawall_policy::Clock;

use super::node_names;
use super::report::{Report, Row};
use crate::cmd::http::bearer;
use crate::cmd::peers::{self, PeerClient};
use crate::config::{self, Config};
use crate::up::System;

/// Well below the usual limit of 1,024 open files.
const CONCURRENT_REQUESTS_MAX: usize = 128;

pub(super) struct Observer<'a> {
    client: &'a PeerClient,
    config: &'a Config,
    layout: Layout,
    token: Token,
    is_local: bool,
    /// Whether the user has named the systems.
    are_named: bool,
    clock: SystemClock,
}

/// The instances' responses to `/-/ready`.
pub(super) struct Probed {
    rows: Vec<Row>,
    pub(super) cluster: Arc<Cluster>,
}

impl<'a> Observer<'a> {
    /// Looks for the `named` systems, or for all.
    pub(super) fn new(
        client: &'a PeerClient,
        config: &'a Config,
        named: &[System],
        is_local: bool,
    ) -> Observer<'a> {
        let built = System::built();
        let systems = if named.is_empty() { &built[..] } else { named };
        // An operator that is neither named nor configured is shown only if it runs.
        let is_optional =
            |system| system == System::Operator && named.is_empty() && !config.origin.sets_operator;
        let required: Vec<System> = systems.iter().copied().filter(|system| !is_optional(*system)).collect();
        Observer {
            client,
            config,
            layout: config.layout(systems, &required),
            token: token(config),
            is_local: is_local || systems == [System::Agent],
            are_named: !named.is_empty(),
            clock: SystemClock::new(),
        }
    }

    pub(super) async fn report(&self) -> Report {
        let databases = if self.is_local { &[][..] } else { &self.layout.databases };
        let (Probed { mut rows, cluster }, databases) =
            tokio::join!(self.probe(), database::survey(databases, &self.clock));

        let reader = Reader { client: self.client, token: self.token(), clock: &self.clock };
        let facts = reader.read(&cluster.instances).await;
        let signals = self.read_signals(&cluster.instances).await;
        let mut advice = if cluster.members.len() > 1 {
            node_names::advice(self.client, &rows, self.token()).await
        } else {
            Vec::new()
        };

        let mut seen = Observation {
            now: self.clock.wall(),
            cluster,
            is_partial: self.is_local,
            facts,
            signals,
            databases,
            patroni: Vec::new(),
        };
        if !self.are_named && !self.layout.are_hosts_alike {
            advice.extend(omit_never_started(&mut rows, &mut seen));
        }

        let assessment = assess(&seen, &self.config.operator.ignore_findings);
        Report { rows, seen, assessment, advice }
    }

    pub(super) async fn probe(&self) -> Probed {
        let catalog = if self.is_local { None } else { self.read_catalog().await };
        let targets = self.layout.targets(self.client, catalog.as_ref()).await;
        let catalog = catalog.unwrap_or_default();

        let rows = stream::iter(targets).map(|target| self.probe_one(target, &catalog));
        let rows: Vec<Option<Row>> = rows.buffered(CONCURRENT_REQUESTS_MAX).collect().await;
        let rows: Vec<Row> = rows.into_iter().flatten().collect();

        let instances = rows.iter().map(|row| row.instance.clone()).collect();
        Probed {
            rows,
            cluster: Arc::new(Cluster { instances, members: catalog.members, error: catalog.error }),
        }
    }

    /// `None` for an optional operator that does not run.
    async fn probe_one(&self, target: Target, catalog: &Catalog) -> Option<Row> {
        let is_optional = !target.is_required && target.system == System::Operator.name();
        // Until it has responded as an operator, another program may have that port.
        let token = self.token().filter(|_| target.is_trusted && !is_optional);
        let result = match &target.addr {
            Ok(addr) => fetch_readiness(self.client, *addr, token).await,
            Err(error) => Err(error.clone()),
        };

        let is_running =
            result.as_ref().is_ok_and(|ready| ready.is_ready() && ready.system() == target.system);
        (is_running || !is_optional).then(|| Row::new(&target, result, catalog))
    }

    /// `None` if no registry responds and the configuration does not describe a cluster: a single system runs without one.
    async fn read_catalog(&self) -> Option<Catalog> {
        let catalog = match &self.token {
            Ok(token) => Catalog::read(self.client, &self.layout, token.as_ref()).await,
            Err(error) => Catalog::failed(error.clone()),
        };
        let is_cluster = self.layout.registries.len() > 1 || !self.config.registry.cluster.join.is_empty();
        (is_cluster || catalog.error.is_none()).then_some(catalog)
    }

    pub(super) async fn read_signals(&self, instances: &[Instance]) -> BTreeMap<String, Signals> {
        let read = async |instance: &Instance| {
            let token = self.token().filter(|_| instance.is_trusted);
            let response =
                self.client.call(instance.addr?, (Method::GET, "/metrics"), token, Bytes::new()).await;
            let page = response.and_then(peers::success).ok()?;
            let signals =
                Signals::from_metrics(&instance.host, &String::from_utf8_lossy(&page), self.clock.wall());
            Some((instance.address.clone(), signals))
        };
        let reads = instances.iter().filter(|instance| instance.shows_details()).map(read);
        stream::iter(reads).buffered(CONCURRENT_REQUESTS_MAX).filter_map(std::future::ready).collect().await
    }

    /// From the registry that the Patroni on `host` uses.
    pub(super) async fn read_patroni(&self, host: &str) -> Vec<SynchronousCluster> {
        let regional = registry_of_patroni(self.config, host);
        patroni::read(self.client, regional.as_ref().unwrap_or(&self.layout.registries), self.token()).await
    }

    fn token(&self) -> Option<&HeaderValue> {
        self.token.as_ref().ok()?.as_ref()
    }
}

/// The servers of the global registry, or else of the host's region. `None` without regions.
fn registry_of_patroni(config: &Config, host: &str) -> Option<Vec<String>> {
    let topology = Topology::read(&config.operator.regions_file).ok()?;
    let dcs = if topology.has_global_registry() {
        Dcs::Global
    } else {
        Dcs::Region(topology.region_of(host)?.name.clone())
    };
    Some(topology.registry_addresses(&dcs))
}

/// Leaves out the systems that `seawall up` was not asked to run. Returns a line that names them.
fn omit_never_started(rows: &mut Vec<Row>, seen: &mut Observation) -> Option<String> {
    let omitted = rows.iter().filter(|row| seen.was_never_started(&row.instance));
    let names = Vec::from_iter(omitted.map(|row| row.instance.system));

    rows.retain(|row| !seen.was_never_started(&row.instance));
    Arc::make_mut(&mut seen.cluster).instances = rows.iter().map(|row| row.instance.clone()).collect();
    (!names.is_empty()).then(|| format!("not started: {}; name a system to require it", names.join(", ")))
}

/// The token that the configured process presents, if it has one, or why that is unreadable.
type Token = Result<Option<HeaderValue>, String>;

fn token(config: &Config) -> Token {
    const KEY: &str = "discovery.token_file";
    let own = config::tokens(&config.discovery.token_file).map_err(|error| format!("{KEY}: {error}"))?;
    let secret = own.into_iter().next().or_else(|| config.exposure.tokens().ok()?.clear.into_iter().next());
    secret.map(|secret| bearer(&secret, KEY).map_err(|error| error.to_string())).transpose()
}

async fn fetch_readiness(
    client: &PeerClient,
    addr: SocketAddr,
    token: Option<&HeaderValue>,
) -> Result<Readiness, String> {
    // Only the errors of the call itself start with the address.
    let is_silent = |error: &str| error.starts_with(&addr.to_string()) && !error.contains("TLS");
    let advise =
        |error: String| if is_silent(&error) { format!("{error}; is `seawall up` running?") } else { error };
    Readiness::fetch(client, addr, token).await.map_err(advise)
}
