//! Starts the system as the supervisor would, on an ephemeral port and without a registry.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use seawall_cluster::Deps;
use seawall_cluster::discovery::{self, Settings};
use seawall_links::Config;
use seawall_links::service::Service;
use seawall_net::host::{End, Fault, Host, Running};
use seawall_net::listener_config::ListenerConfig;
use seawall_policy::Clock;
use seawall_store::{Files, Options};
use seawall_testkit::clock::TestClock;
use tempfile::{TempDir, tempdir};
use tokio::sync::watch;

pub(crate) struct Process {
    pub(crate) addr: SocketAddr,
    pub(crate) running: Running,
    pub(crate) host: Host,
}

impl Process {
    /// Stops the system and waits for it to exit.
    pub(crate) async fn stop(self) {
        self.running.stop(Duration::from_millis(100));
        assert!(matches!(self.running.ended().await, End::Stopped(_)));
    }

    /// The value of the metric with this name and labels, or 0.
    pub(crate) fn metric(&self, line: &str) -> u64 {
        let text = self.host.metrics.encode();
        let found = text.lines().find_map(|l| l.strip_prefix(line)?.strip_prefix(' ')?.parse().ok());
        found.unwrap_or(0)
    }
}

pub(crate) fn config() -> Config {
    Config {
        listener: ListenerConfig {
            shed: seawall_testkit::no_shedding(),
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            ..Config::default().listener
        },
        // Stays open for as long as a test looks at it.
        store_breaker: seawall_policy::breaker::Policy::consecutive_failures(),
        ..Config::default()
    }
}

pub(crate) fn host() -> Host {
    seawall_testkit::host("links")
}

/// Its monotonic time stands still, so the cache stays trusted however long the test stalls. Its wall time runs,
/// because generated codes depend on it.
pub(crate) fn stopped_clock() -> Arc<TestClock> {
    let clock = TestClock::with_speed(0);
    // `Mono(0)` must be in the past.
    clock.advance_monotonic(Duration::from_secs(1));
    clock
}

/// For tests that expect cache hits.
pub(crate) fn host_with_stopped_clock() -> Host {
    Host { clock: stopped_clock(), ..host() }
}

/// One process's store files. Two values on the same directory look like two processes to SQLite.
pub(crate) fn files(data: &Path, clock: &Arc<dyn Clock>, seed: u64) -> Files {
    Files::new(Options { data: data.to_owned(), clock: clock.clone(), seed, plants: Default::default() })
}

/// Discovery settings that point at a closed port.
fn no_registry(data: &Path) -> Settings {
    let config = discovery::Config {
        registry: vec![SocketAddr::from(([127, 0, 0, 1], 9))],
        ..discovery::Config::default()
    };
    Settings { config, token: None, cache_dir: data.join("discovery") }
}

pub(crate) async fn try_start(
    config: Config,
    host: Host,
    files: Files,
    data: &Path,
) -> Result<Process, Fault> {
    let config_rx = watch::channel(Arc::new(config.clone())).1;
    let deps = Deps { host: host.clone(), files, discovery: no_registry(data), config: config_rx };
    let running = seawall_links::start(config, deps).await?;
    Ok(Process { addr: running.endpoints[0].addr, running, host })
}

/// Starts a separate process on the data directory `data`.
pub(crate) async fn start_with(config: Config, data: &Path) -> Process {
    let host = host();
    let files = files(data, &host.clock, 7);
    try_start(config, host, files, data).await.unwrap_or_else(|e| panic!("{}", seawall_net::host::chain(&e)))
}

pub(crate) async fn start(data: &Path) -> Process {
    start_with(config(), data).await
}

/// Starts a process on a new data directory.
pub(crate) async fn start_fresh(config: Config) -> (TempDir, Process) {
    let data = tempdir().unwrap();
    let process = start_with(config, data.path()).await;
    (data, process)
}

/// Opens the service without a listener.
pub(crate) async fn open_service(config: &Config, data: &Path) -> Arc<Service> {
    let host = host();
    seawall_links::open(config, &host, files(data, &host.clock, 1)).await.unwrap()
}

/// The seed of the model and property tests.
pub(crate) fn seed() -> u64 {
    std::env::var("SEAWALL_SEED").map_or(1, |seed| seed.parse().unwrap())
}
