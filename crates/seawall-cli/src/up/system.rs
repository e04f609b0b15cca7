//! The systems that this binary can run.

use std::sync::Arc;

use clap::ValueEnum;
use seawall_cluster::Deps;
use seawall_net::host::{Fault, Host, Running, chain};
use seawall_operator::collect::Layout;
use tokio::sync::watch;

use super::supervise::Shared;
use crate::config::Config;

/// A system. The ready table lists them in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum System {
    /// Console, alerts and autoscaling.
    Operator,
    /// Service discovery and key-value store with the Consul API.
    Registry,
    /// This machine's agent for a registry on other machines; runs only if named.
    Agent,
    /// L7 load balancer.
    Balancer,
    /// URL shortener.
    Links,
    /// Chat with the Discord gateway and REST APIs.
    Chat,
    /// Graph store of objects and associations, over RESP and HTTP.
    Graph,
    /// Social feed with posts, follows and a ranked home feed.
    Feed,
}

impl System {
    /// The systems that run by default. The agent takes the place of the registry, so it is not among them.
    pub(crate) const ALL: [System; 7] = [
        System::Operator,
        System::Registry,
        System::Balancer,
        System::Links,
        System::Chat,
        System::Graph,
        System::Feed,
    ];

    /// Shutdown order. Systems in the same group stop concurrently.
    pub(super) const STOP_ORDER: &[&[System]] = &[
        &[System::Operator, System::Links, System::Chat, System::Feed],
        // After its clients.
        &[System::Graph],
        &[System::Balancer],
        &[System::Agent],
        &[System::Registry],
    ];

    /// The name used on the command line, in metrics and in logs.
    pub(crate) fn name(self) -> &'static str {
        match self {
            System::Operator => "operator",
            System::Registry => "registry",
            System::Agent => "agent",
            System::Balancer => "balancer",
            System::Links => "links",
            System::Chat => "chat",
            System::Graph => "graph",
            System::Feed => "feed",
        }
    }

    /// Whether the system stores its own data in the data directory.
    pub(super) fn stores_data(self) -> bool {
        !matches!(self, System::Balancer | System::Operator)
    }

    /// The address of the system's operational endpoints, such as `/-/ready`.
    pub(crate) fn ops_addr(self, config: &Config) -> std::net::SocketAddr {
        match self {
            System::Operator => config.operator.listener.listen,
            System::Registry => config.registry.listen,
            System::Agent => config.agent.listen,
            System::Balancer => config.balancer.admin.listen,
            System::Links => config.links.listener.listen,
            System::Chat => config.chat.listener.listen,
            System::Graph => config.graph.listener.listen,
            System::Feed => config.feed.listener.listen,
        }
    }

    pub(super) async fn start(
        self,
        host: Host,
        shared: &Shared,
        live_config: watch::Receiver<Arc<Config>>,
    ) -> Result<Running, Fault> {
        let current = live_config.borrow().clone();
        match self {
            System::Operator => {
                let layout = operator_layout(&current, shared);
                let mut deps = deps(self, host, shared, live_config, |c| c.operator.clone());
                // It opens no shards, but verifies a region's failover with a write to their database.
                deps.files = shared.storage.for_system(System::Links).clone();
                let mut config = current.operator.clone();
                config.scaling.launch = shared.launch.clone();
                config.shared_key_file.clone_from(&current.registry.cluster.key_file);
                seawall_operator::start(config, layout, deps).await
            }
            System::Registry => {
                let deps = deps(self, host, shared, live_config, |c| c.registry.clone());
                seawall_registry::start(current.registry.clone().on_host(&current.up.advertise), deps)
                    .await
                    .map_err(|e| Fault::new(chain(&e)))
            }
            System::Agent => {
                let deps = deps(self, host, shared, live_config, |c| c.agent.clone());
                seawall_registry::agent::start(current.agent.clone(), current.registry.clone(), deps).await
            }
            System::Balancer => {
                let deps = deps(self, host, shared, live_config, |c| c.balancer.clone());
                let problems = shared.file_problems.subscribe();
                seawall_balancer::start_with_file_problems(current.balancer.clone(), deps, problems).await
            }
            System::Links => {
                let deps = deps(self, host, shared, live_config, |c| c.links.clone());
                seawall_links::start(current.links.clone(), deps).await
            }
            System::Chat => {
                let deps = deps(self, host, shared, live_config, |c| c.chat.clone());
                seawall_chat::start(current.chat.clone(), deps).await
            }
            System::Graph => {
                let deps = deps(self, host, shared, live_config, |c| c.graph.clone());
                seawall_graph::start(current.graph.clone(), deps).await
            }
            System::Feed => {
                let deps = deps(self, host, shared, live_config, |c| c.feed.clone());
                seawall_feed::start(current.feed.clone(), deps).await
            }
        }
    }
}

fn operator_layout(config: &Config, shared: &Shared) -> Layout {
    let is_watched = |system: &System| config.operator.systems.iter().any(|name| name == system.name());
    let mut layout =
        config.layout(&Vec::from_iter(System::ALL.into_iter().filter(is_watched)), &shared.systems);
    // As for its other calls to the registry: this host's comes first.
    layout.registries.clone_from(&shared.listeners.node().registries);
    if layout.registries.is_empty() {
        layout.registries.extend(shared.own_registry.config.registry.iter().map(ToString::to_string));
    }
    layout
}

/// Builds a system's dependencies. The system sees only its own section of the live configuration.
fn deps<C: PartialEq + Send + Sync + 'static>(
    system: System,
    host: Host,
    shared: &Shared,
    mut live_config: watch::Receiver<Arc<Config>>,
    section: impl Fn(&Config) -> C + Send + 'static,
) -> Deps<C> {
    let initial = Arc::new(section(&live_config.borrow_and_update()));
    let (config_tx, config) = watch::channel(initial);
    host.tasks.critical("config", async move {
        while live_config.changed().await.is_ok() {
            let next = section(&live_config.borrow_and_update());
            config_tx.send_if_modified(|current| {
                // For the balancer, an unchanged file still ends a rollback and retries a rejected change.
                let changed = **current != next || system == System::Balancer;
                if changed {
                    *current = Arc::new(next);
                }
                changed
            });
        }
    });
    let files = shared.storage.for_system(system).clone();
    let is_own = matches!(system, System::Registry | System::Operator);
    let discovery = if is_own { &shared.own_registry } else { &shared.discovery };
    Deps { host, files, discovery: discovery.clone(), config }
}
