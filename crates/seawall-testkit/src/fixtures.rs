//! Default values for what a supervisor gives to a system. Override fields with struct update syntax.

use std::sync::Arc;

use seawall_net::clock::SystemClock;
use seawall_net::host::{Failpoints, Host, RestartHistory};
use seawall_net::listeners::{Exposure, Listeners};
use seawall_net::tasks::Tasks;
use seawall_net::telemetry::Scope;
use tokio::runtime::Handle;

/// A [`Host`] on the current runtime: the system clock, loopback listeners, one worker and a fixed seed.
/// `system` is the prefix of its metrics.
///
/// # Panics
/// Outside a tokio runtime.
#[must_use]
pub fn host(system: &str) -> Host {
    host_on(system, &Handle::current())
}

/// Like [`host`], with its tasks on `runtime`.
#[must_use]
pub fn host_on(system: &str, runtime: &Handle) -> Host {
    Host {
        clock: Arc::new(SystemClock::new()),
        listeners: Listeners::new(Exposure::default()),
        metrics: Scope::new(system),
        tasks: Tasks::new(runtime.clone()),
        workers: 1,
        seed: 1,
        life: RestartHistory::default(),
        plants: Failpoints::default(),
    }
}
