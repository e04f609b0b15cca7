//! Runs every system in the test's process.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use seawall_cluster::{Deps, Settings, discovery};
use seawall_lab::bench::operations::{Caller, HOST, Operation};
use seawall_net::clock::SystemClock;
use seawall_net::host::{Host, Running, Starting};
use seawall_policy::Clock;
use seawall_store::{Files, Options};
use seawall_testkit::http;
use seawall_testkit::servers::free_address;
use seawall_testkit::servers::seawall::System;
use seawall_testkit::wait::eventually;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

const ANY_PORT: &str = "'127.0.0.1:0'";
const UNLIMITED: &str = "{ rate = '1000/s', burst = 60000 }";

/// Each clock has its own origin, and the systems pass deadlines to the store.
static CLOCK: LazyLock<Arc<dyn Clock>> = LazyLock::new(|| Arc::new(SystemClock::new()));

pub(crate) fn store_options(dir: &Path) -> Options {
    Options { data: dir.to_owned(), clock: CLOCK.clone(), seed: 1, plants: Default::default() }
}

#[expect(clippy::print_stderr, reason = "a failed test shows the errors of its attempts")]
pub(crate) async fn prepare_caller(
    systems: &[(System, Running)],
    operation: Operation,
    mut number: u64,
) -> Caller {
    let (_, running) = systems.iter().find(|(system, _)| *system == operation.system()).unwrap();
    // The graph's second port speaks RESP.
    let address = running.endpoints[usize::from(operation.system() == System::Graph)].addr;

    // On a busy machine, a system's own timeouts can pass. The next attempt needs new names.
    let mut caller = None;
    eventually("the caller is prepared", async || {
        number += Operation::ALL.len() as u64;
        caller =
            Caller::prepare(operation, address, number).await.inspect_err(|error| eprintln!("{error}")).ok();
        caller.is_some()
    })
    .await;
    caller.unwrap()
}

pub(crate) async fn start_systems(files: Files, dir: &Path, origin: SocketAddr) -> [(System, Running); 6] {
    let address = free_address().unwrap();
    let config = discovery::Config { registry: vec![address], ..Default::default() };
    let process =
        Process { files, discovery: Settings { config, token: None, cache_dir: dir.join("discovery") } };

    let common = format!("listen = {ANY_PORT}\ndeadline = '30s'\nshed.steps = [{{}}]");
    let registry = format!("listen = '{address}'\ncluster.listen = {ANY_PORT}");
    let route = format!("{{ host = '{HOST}', backends = ['{origin}'] }}");
    let balancer = format!("listen = {ANY_PORT}\nadmin.listen = {ANY_PORT}\nworkers = 1\nroute = [{route}]");
    let chat = format!("{common}\nrates.global = {UNLIMITED}\nrates.messages = {UNLIMITED}");
    let graph = format!("{common}\nresp_listen = {ANY_PORT}");
    let feed = format!("{common}\nranker_listen = {ANY_PORT}\nwrite_rate = {UNLIMITED}\nrank_timeout = '4s'");
    [
        (System::Registry, process.start("registry", seawall_registry::start, &registry).await),
        (System::Balancer, process.start("balancer", seawall_balancer::start, &balancer).await),
        (System::Links, process.start("links", seawall_links::start, &common).await),
        (System::Chat, process.start("chat", seawall_chat::start, &chat).await),
        (System::Graph, process.start("graph", seawall_graph::start, &graph).await),
        (System::Feed, process.start("feed", seawall_feed::start, &feed).await),
    ]
}

/// What the systems of a process share.
struct Process {
    files: Files,
    discovery: Settings,
}

impl Process {
    /// Starts a system with the given keys of its section, and waits until it is ready.
    async fn start<C, E>(&self, name: &str, start: fn(C, Deps<C>) -> Starting<E>, keys: &str) -> Running
    where
        C: Clone + DeserializeOwned,
        E: std::fmt::Debug,
    {
        let config: C = toml::from_str(keys).unwrap();
        let deps = Deps {
            host: Host { clock: CLOCK.clone(), ..seawall_testkit::host(name) },
            files: self.files.clone(),
            discovery: self.discovery.clone(),
            config: watch::channel(Arc::new(config.clone())).1,
        };
        let running = start(config, deps).await.unwrap();

        let address = running.endpoints[0].addr;
        let is_ready = async || http::request(address, "GET", "/-/ready", "", b"").await.status == 200;
        eventually(&format!("{name} is ready"), is_ready).await;
        running
    }
}
