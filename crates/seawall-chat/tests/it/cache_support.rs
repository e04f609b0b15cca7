//! Chat processes that stand for machines: each has its own runtime and data directory, and all share a PostgreSQL.

use std::net::SocketAddr;
use std::ops::Deref;
use std::path::Path;
use std::sync::{Arc, mpsc};

use seawall_chat::Config;
use seawall_chat::id::Id;
use seawall_cluster::Deps;
use seawall_cluster::discovery::{self, Settings};
use seawall_cluster::ownership::Range;
use seawall_net::host::Host;
use seawall_store::{Files, Options, Server};
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually;
use serde_json::json;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{oneshot, watch};

use crate::rest_support::Chat;

pub(crate) struct Machine {
    chat: Chat,
    runtime: Option<Runtime>,
}

impl Deref for Machine {
    type Target = Chat;

    fn deref(&self) -> &Chat {
        &self.chat
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.runtime.take().unwrap().shutdown_background();
    }
}

pub(crate) async fn postgres() -> Cluster {
    Cluster::start_new(&[]).await.unwrap()
}

pub(crate) fn files(postgres: &Cluster, data: &Path, host: &Host) -> Files {
    let options =
        Options { data: data.to_owned(), clock: host.clock.clone(), seed: 7, plants: Default::default() };
    let server = Server::parse(&postgres.url(), None).unwrap();
    Files::on_servers(options, vec![server], Box::new(|_, _, _| Err("no registry".to_owned())))
}

impl Machine {
    pub(crate) async fn start(postgres: &Cluster, config: &Config) -> Machine {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (data, host) = (tempfile::tempdir().unwrap(), seawall_testkit::host_on("chat", runtime.handle()));
        let files = files(postgres, data.path(), &host);
        let registry = vec![seawall_testkit::free_address().unwrap()];
        let discovery = Settings {
            config: discovery::Config { registry, ..discovery::Config::default() },
            token: None,
            cache_dir: data.path().join("discovery"),
        };
        let config = config.clone();
        let deps =
            Deps { host: host.clone(), files, discovery, config: watch::channel(Arc::new(config.clone())).1 };
        let (sender, started) = oneshot::channel::<Result<SocketAddr, String>>();
        host.tasks.critical("test-start", async move {
            let running = seawall_chat::start(config, deps).await;
            drop(sender.send(
                running.map(|running| running.endpoints[0].addr).map_err(|e| seawall_net::host::chain(&e)),
            ));
        });
        Machine { chat: Chat::new(started.await.unwrap().unwrap(), host, data), runtime: Some(runtime) }
    }

    /// Blocks its only thread until the result is dropped. It accepts connections and never responds.
    pub(crate) async fn freeze(&self) -> mpsc::Sender<()> {
        let ((thaw, thawed), (frozen, is_frozen)) = (mpsc::channel(), oneshot::channel());
        self.host.tasks.critical("test-freeze", async move {
            frozen.send(()).unwrap();
            _ = thawed.recv();
        });
        is_frozen.await.unwrap();
        thaw
    }

    /// The value of the series whose name and labels end with `series`.
    pub(crate) fn metric(&self, series: &str) -> u64 {
        let page = self.host.metrics.encode();
        let mut samples =
            page.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '));
        samples.find(|(name, _)| name.ends_with(series)).map_or(0, |(_, value)| value.parse().unwrap())
    }

    pub(crate) fn lookups(&self, cache: &str, result: &str) -> u64 {
        self.metric(&format!(r#"cache_lookups_total{{cache="{cache}",result="{result}"}}"#))
    }

    /// Whether it owns the range of the shard-key hash that `hk` makes of `id`.
    pub(crate) async fn owns(&self, hk: fn(Id) -> i64, id: &str) -> bool {
        let report = self.raw("GET", "/-/ownership", "", b"").await.ok();
        let range = json!(Range::of(hk(id.parse().unwrap())).index());
        let mut members = report["members"].as_array().unwrap().iter();
        members
            .any(|member| member["is_self"] == true && member["ranges"].as_array().unwrap().contains(&range))
    }
}

/// Waits until exactly these machines share the ranges.
pub(crate) async fn settle(machines: &[&Machine]) {
    for machine in machines {
        eventually("the ranges have settled", async || {
            let report = machine.raw("GET", "/-/ownership", "", b"").await.ok();
            let members = report["members"].as_array().unwrap();
            let has_ranges = members.iter().all(|member| member["ranges"] != json!([]));
            report["is_settled"] == true && members.len() == machines.len() && has_ranges
        })
        .await;
    }
}

pub(crate) async fn pair(postgres: &Cluster, config: &Config) -> (Machine, Machine) {
    let (a, b) = (Machine::start(postgres, config).await, Machine::start(postgres, config).await);
    settle(&[&a, &b]).await;
    (a, b)
}
