//! A registry on a free port and in a folder of its own.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use seawall_cluster::{Deps, Settings};
use seawall_net::clock::SystemClock;
use seawall_net::host::{End, Host, Running};
use seawall_net::telemetry::Scope;
use seawall_policy::Clock;
use seawall_registry::config::Cluster;
use seawall_registry::{Config, StartError, start};
use seawall_store::{Files, Options};
use seawall_testkit::http::{self, Response};
pub(crate) use seawall_testkit::wait::HANG;
use tempfile::TempDir;
use tokio::sync::watch;

pub(crate) struct Registry {
    pub(crate) addr: std::net::SocketAddr,
    pub(crate) running: Running,
    pub(crate) metrics: Scope,
    /// Last, so that the files are closed before their folder goes.
    _dir: Option<TempDir>,
}

/// Consul's headers.
pub(crate) trait ConsulResponse {
    /// `X-Consul-Index`.
    fn index(&self) -> u64;
}

impl ConsulResponse for Response {
    fn index(&self) -> u64 {
        self.header("X-Consul-Index").expect("an index header").parse().unwrap()
    }
}

/// A registry with a folder of its own.
pub(crate) async fn registry() -> Registry {
    registry_with(Config::default()).await
}

pub(crate) async fn registry_with(config: Config) -> Registry {
    let dir = tempfile::tempdir().unwrap();
    let mut registry = registry_in(dir.path(), config).await.unwrap();
    registry._dir = Some(dir);
    registry
}

/// A registry in a folder that may have been used before, as another process would start it.
pub(crate) async fn registry_in(dir: &Path, config: Config) -> Result<Registry, StartError> {
    registry_in_time(dir, config, Arc::new(SystemClock::new())).await
}

/// The same with another clock; its files keep the real one.
pub(crate) async fn registry_in_time(
    dir: &Path,
    config: Config,
    clock: Arc<dyn Clock>,
) -> Result<Registry, StartError> {
    let anywhere = "127.0.0.1:0".parse().unwrap();
    // A node of a cluster has told others where it will be.
    let listen = if config.cluster.address.is_empty() { anywhere } else { config.cluster.listen };
    let cluster = Cluster { listen, ..config.cluster };
    let config = Config { listen: anywhere, cluster, ..config };
    let host = Host { clock, workers: 2, seed: 7, ..seawall_testkit::host("registry") };
    let (data, clock) = (dir.to_owned(), Arc::new(SystemClock::new()));
    let options = Options { data, clock, seed: 7, plants: Default::default() };
    let metrics = host.metrics.clone();
    let discovery = Settings { config: Default::default(), token: None, cache_dir: dir.to_owned() };
    let (_, live) = watch::channel(Arc::new(config.clone()));
    let deps = Deps { host, files: Files::new(options), discovery, config: live };
    let running = start(config, deps).await?;
    Ok(Registry { addr: running.endpoints[0].addr, running, metrics, _dir: None })
}

impl Registry {
    /// Sends bytes and reads until the registry closes.
    pub(crate) async fn send(&self, bytes: &[u8]) -> Response {
        http::send(self.addr, bytes, false).await
    }

    pub(crate) async fn call(&self, method: &str, path: &str, body: &[u8]) -> Response {
        http::request(self.addr, method, path, "", body).await
    }

    pub(crate) async fn get(&self, path: &str) -> Response {
        self.call("GET", path, b"").await
    }

    pub(crate) async fn put(&self, path: &str, body: &str) -> Response {
        self.call("PUT", path, body.as_bytes()).await
    }

    /// A write that must succeed.
    pub(crate) async fn done(&self, path: &str, body: &str) {
        let answer = self.put(path, body).await;
        assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    }

    /// Registers `web` with a TTL check that passes.
    pub(crate) async fn web(&self, id: &str, ttl: &str) {
        let body =
            format!(r#"{{"Name":"web","ID":"{id}","Port":80,"Check":{{"TTL":"{ttl}","Status":"passing"}}}}"#);
        self.done("/v1/agent/service/register", &body).await;
    }

    pub(crate) async fn stop(self) {
        self.running.stop(Duration::from_secs(2));
        let end = tokio::time::timeout(HANG, self.running.ended()).await.expect("an end");
        assert!(matches!(end, End::Stopped(_)), "{end:?}");
    }

    /// One counter's value.
    pub(crate) fn counted(&self, name: &str) -> u64 {
        let text = self.metrics.encode();
        let line = text.lines().find_map(|l| l.strip_prefix(&format!("seawall_registry_{name} ")));
        line.unwrap_or_else(|| panic!("no {name} in {text}")).parse().unwrap()
    }
}
