//! Active checks: HTTP, TCP, gRPC and alias.
//!
//! Every server derives from the replicated catalog which checks are its own (`placement`) and keeps them in one timer
//! queue (`scheduler`). A `run` probes the target (`prober`), has a failure confirmed by another server (`relay`),
//! applies the thresholds (`tracker`), and proposes a command only if something changed. Alias checks need no network,
//! so the leader evaluates them all (`alias`). Only an agent runs a `script`.

mod alias;
mod config;
mod connect;
mod http;
mod outcome;
mod placement;
mod prober;
mod reachability;
mod relay;
mod run;
mod scheduler;
pub(crate) mod script;
mod tls;
mod tracker;
pub(crate) mod url;

use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::Host;

use crate::Config;
use crate::error::Result;
use crate::machine::probe::{Probe, Target};
use crate::machine::{CheckSpec, Shared};
use crate::service::Registry;
use placement::Placement;
use relay::receiver;
use run::Checker;

pub use config::ChecksConfig;
pub use reachability::Reachability;
pub(crate) use relay::Relay;

/// How often a starting server looks whether it has caught up.
const START_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn start(registry: &Arc<Registry>, config: &Config, host: &Host) {
    let checker = Arc::new(Checker::new(registry.clone(), &config.checks, &host.metrics));
    host.tasks.critical("registry checks", async move {
        let tasks = &checker.registry.tasks;
        // Until then the catalog may list checks that were removed long ago.
        while !checker.registry.can_serve_stale() {
            if !tasks.sleep(START_INTERVAL).await {
                return;
            }
        }
        tokio::select! {
            () = scheduler::run(&checker) => {}
            () = alias::run(&checker.registry) => {}
            () = receiver::receive(&checker) => {}
            _ = tasks.stopping() => {}
        }
    });
}

impl Registry {
    /// Completes checks that this server has received. Returns whether one has a loopback target that some other
    /// server cannot reach; what it checks then belongs on this server's own node, and fails with it.
    pub(crate) async fn prepare_checks(&self, checks: &mut [CheckSpec]) -> Result<bool> {
        if checks.iter().all(|check| check.probe.is_none()) {
            return Ok(false);
        }
        self.require_feature("active checks").await?;
        let mut has_loopback = false;
        for probe in checks.iter_mut().filter_map(|check| check.probe.as_mut()) {
            has_loopback |= probe.is_loopback();
            if probe.is_loopback() || matches!(&probe.target, Target::Alias { node, .. } if node.is_empty()) {
                *probe = Shared::new(Probe { origin: self.me.id.clone(), ..Probe::clone(probe) });
            }
        }
        Ok(has_loopback && !Placement::of(self).is_one_machine())
    }
}
