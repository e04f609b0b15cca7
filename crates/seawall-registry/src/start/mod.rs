//! The start-up that servers, agents and gossip nodes share: open the log, run the timers, serve HTTP.

mod anonymous;
mod key_file;
pub mod local;
pub(crate) mod registration;
pub(crate) mod server;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::{End, Endpoint, Host, State as Readiness};
use seawall_net::listeners::Bound;
use seawall_store::Files;
use tokio::sync::{oneshot, watch};

use crate::api::options::ParseOptions;
use crate::api::{Api, Delegate};
use crate::machine::Machine;
use crate::metrics::Metrics;
use crate::servers::{DEFAULT_NAME, FEATURE_LEVEL, ServerInfo};
use crate::service::{CapacityLimits, Registry, Role};
use crate::state::State;
use crate::storage::{self, RaftSetup};
use crate::watch::WatchHub;
use crate::{Config, StartError, checks, stack};

/// The leader counts as lost after this long without contact, or two election rounds if that is longer.
const LEADER_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// A registry whose log and timers run, and which does not serve HTTP yet. Dropping it stops the log.
pub struct Opened {
    pub registry: Arc<Registry>,
    stop_log: oneshot::Sender<()>,
    stop_after: Option<oneshot::Receiver<()>>,
}

impl Opened {
    /// `addr` is where other machines reach the HTTP port.
    async fn open(
        config: &Config,
        role: Role,
        raft: RaftSetup,
        addr: SocketAddr,
        files: &Files,
        host: &Host,
    ) -> Result<Opened, StartError> {
        let metrics = Metrics::new(&host.metrics);
        let hub = WatchHub::new(config.watchers_max, host.plants.has("forget-watchers"));
        let state = State::new(Machine::new(), hub, host.clock.clone());
        let (member_name, peer_address) = (raft.config.name.clone(), raft.config.address.clone());
        let (log, incoming_calls) = storage::open(&state, files, raft, host, &metrics).await?;
        let is_unnamed = config.node_name.is_empty();
        let is_alone = config.cluster.name.is_empty() && config.cluster.join.is_empty();
        let default_name = if is_alone { DEFAULT_NAME } else { &member_name };
        let me = ServerInfo {
            id: log.node.status.borrow().me.to_string(),
            node_name: if is_unnamed { DEFAULT_NAME.to_owned() } else { config.node_name.clone() },
            default_name: is_unnamed.then(|| default_name.to_owned()),
            shared_node: None,
            member_name,
            peer_address,
            address: config.advertised_host(addr),
            port: addr.port(),
            datacenter: config.datacenter.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            features: FEATURE_LEVEL,
        };
        let limits =
            CapacityLimits { instances_max: config.instances_max, kv_bytes_max: config.kv_total_max };
        let registry = Registry::new((state, log), role, me, limits, config.self_preservation, host, metrics);
        let (stop_log, stop_rx) = oneshot::channel();
        host.tasks.critical(
            "registry forwarded requests",
            registry.clone().serve_forwarded(incoming_calls, stop_rx),
        );
        let leader_timeout = LEADER_TIMEOUT_MIN.max(config.cluster.election * 4);
        host.tasks.critical("registry timers", registry.clone().run_timers(leader_timeout));
        if !registry.is_isolated {
            checks::start(&registry, config, host);
        }
        Ok(Opened { registry, stop_log, stop_after: None })
    }

    /// Lets `/v1/agent/self` report where DNS is served.
    pub(crate) fn report_dns(&self, dns: Option<&Endpoint>) {
        if let Some(dns) = dns {
            self.registry.dns_address.get_or_init(|| dns.addr);
        }
    }

    /// Delays the end of a shutdown until the sender of `done` is dropped.
    pub(crate) fn stop_after(self, done: oneshot::Receiver<()>) -> Opened {
        Opened { stop_after: Some(done), ..self }
    }

    /// Serves the HTTP API until `host` stops, and then stops the log.
    pub fn serve(
        self,
        config: &Config,
        bound: Bound,
        delegate: Option<Arc<dyn Delegate>>,
        readiness: watch::Receiver<Readiness>,
        host: &Host,
    ) -> Endpoint {
        let (Opened { registry, stop_log, stop_after }, addr) = (self, host.node().advertised(bound.addr));
        let options = ParseOptions {
            datacenter: config.datacenter.clone(),
            kv_value_max: config.kv_value_max as usize,
        };
        let server = stack::server(config, Api::new(registry.clone(), options, delegate), readiness, host);
        let serving = host.clone();
        host.tasks.critical("registry http", async move {
            let (drained, ()) = tokio::join!(server.serve(bound, &serving), registry.hand_over_on_stop());
            futures_util::future::OptionFuture::from(stop_after).await;
            // Stop Raft last and wait for it, so the next process can lock the data directory.
            drop(stop_log);
            registry.stopped().await;
            serving.tasks.finish(End::Stopped(drained));
        });
        let try_it = format!("curl {}://{addr}/v1/catalog/services", host.node().scheme());
        Endpoint { what: "Consul HTTP API", addr, try_it }
    }
}
