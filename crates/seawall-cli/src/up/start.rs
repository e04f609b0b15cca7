//! Calls the entry point of a system.

use std::sync::Arc;

use seawall_net::host::{Fault, Host, Running, chain};
use tokio::sync::watch;

use super::supervise::Shared;
use super::system::{Start, System};
use crate::config::{Config, STARTS};

pub(super) async fn start(
    system: System,
    host: Host,
    shared: &Shared,
    live_config: watch::Receiver<Arc<Config>>,
) -> Result<Running, Fault> {
    let current = live_config.borrow().clone();
    let is_own = matches!(system, System::Registry | System::Operator);
    let discovery = if is_own { &shared.own_registry } else { &shared.discovery };
    let files = shared.storage.for_system(system).clone();
    let start = Start { system, host, files, discovery: discovery.clone(), live_config };

    match system {
        System::Operator => {
            let deps = start.deps(|c| c.operator.clone());
            super::operator::start(shared, deps).await
        }
        System::Registry => {
            let deps = start.deps(|c| c.registry.clone());
            let config = current.registry.clone().on_host(&current.up.advertise);
            seawall_registry::start_with_reloads(config, deps, shared.reloads.clone())
                .await
                .map_err(|e| Fault::new(chain(&e)))
        }
        System::Agent => {
            let deps = start.deps(|c| c.agent.clone());
            seawall_registry::agent::start(current.agent.clone(), current.registry.clone(), deps).await
        }
        System::Balancer => {
            let deps = start.deps(|c| c.balancer.clone());
            let problems = shared.file_problems.subscribe();
            seawall_balancer::start_with_file_problems(current.balancer.clone(), deps, problems).await
        }
        System::Sharded(index) => {
            let starting = STARTS[index](start);
            starting.await
        }
    }
}
