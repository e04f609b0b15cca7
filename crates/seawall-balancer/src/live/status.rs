//! What the controller tells others: the admin API, `/-/ready` and the metrics.

use std::sync::Arc;

use seawall_net::host::{Host, State};
use seawall_net::telemetry::{Counter, Gauge, Scope};
use tokio::sync::watch;

use super::api::{Snapshot, Status};
use super::kv::Entry;
use crate::config::Config;

/// The controller's state after its last change.
#[derive(Clone)]
pub(super) struct View {
    pub(super) status: Status,
    pub(super) current: Arc<Snapshot>,
    /// The file's last accepted configuration.
    pub(super) file: Arc<Config>,
    /// The key's value that `status` is the verdict on.
    pub(super) entry: Option<Entry>,
}

pub(super) struct Metrics {
    version: Gauge,
    rejected: Gauge,
    registry_down: Gauge,
    pub(super) changes: Counter,
    pub(super) rejections: Counter,
}

impl Metrics {
    pub(super) fn new(scope: &Scope) -> Metrics {
        Metrics {
            version: scope.gauge("config_version", "The number of the configuration in use"),
            rejected: scope
                .gauge("config_rejected", "1 while the newest configuration is not the one in use"),
            registry_down: scope.gauge("config_registry_down", "1 while config_key cannot be read"),
            changes: scope.counter("config_changes", "Configurations applied"),
            rejections: scope.counter("config_rejections", "Configurations rejected"),
        }
    }

    pub(super) fn update(&self, status: &Status) {
        self.version.set(status.version.number.try_into().unwrap_or(i64::MAX));
        self.rejected.set(status.is_rejected().into());
        self.registry_down.set(status.registry_error.is_some().into());
    }
}

/// The state of the pools, with the configuration's problems added. It gives no details, because anyone may read
/// `/-/ready`.
fn combine(pools: &State, status: &Status) -> State {
    let own = [
        (status.is_rejected(), "configuration rejected, serving the last good one"),
        (status.registry_error.is_some(), "cannot read the configuration from the registry"),
        (status.storage_error.is_some(), "cannot use the configuration's files in the data directory"),
    ];
    let mut reasons: Vec<&str> = own.iter().filter(|(holds, _)| *holds).map(|(_, reason)| *reason).collect();
    match pools {
        State::Degraded(reason) => reasons.push(reason),
        State::Ready if !reasons.is_empty() => {}
        other => return other.clone(),
    }
    State::Degraded(reasons.join("; ").into())
}

pub(super) fn readiness(
    mut pools: watch::Receiver<State>,
    mut view: watch::Receiver<View>,
    host: &Host,
) -> watch::Receiver<State> {
    let (state, receiver) = watch::channel(combine(&pools.borrow(), &view.borrow().status));
    let tasks = host.tasks.clone();
    host.tasks.critical("balancer-readiness", async move {
        loop {
            tokio::select! {
                Ok(()) = pools.changed() => {}
                Ok(()) = view.changed() => {}
                _ = tasks.stopping() => return,
            }
            state.send_replace(combine(&pools.borrow(), &view.borrow().status));
        }
    });
    receiver
}
