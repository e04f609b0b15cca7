//! Holds the heap allocations of each system's typical requests, from the socket to the store, on all threads.

use std::alloc::System as SystemAllocator;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use seawall_cluster::{Deps, Settings, discovery};
use seawall_lab::bench::operations::{Caller, HOST, Operation};
use seawall_net::clock::SystemClock;
use seawall_net::host::{Running, Starting};
use seawall_store::{Files, Options};
use seawall_testkit::servers::free_address;
use seawall_testkit::servers::nginx::{self, Role};
use seawall_testkit::servers::seawall::System;
use seawall_testkit::wait::eventually;
use seawall_testkit::{http, needs};
use serde::de::DeserializeOwned;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use tokio::sync::watch;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<SystemAllocator> = &INSTRUMENTED_SYSTEM;

/// Set in a process that runs no other test.
const ALONE: &str = "SEAWALL_TEST_ALONE";
const SAMPLES_MIN: usize = 30;
/// Reached only by an operation that exceeds its budget.
const SAMPLES_MAX: usize = 500;
const ANY_PORT: &str = "'127.0.0.1:0'";
const UNLIMITED: &str = "{ rate = '1000/s', burst = 60000 }";

/// Allocations and reallocations; SQLite's own are not included. A write's budget has a quarter to spare, because what
/// follows its commit may run before its response is read.
fn budget(operation: Operation) -> usize {
    match operation {
        Operation::Proxy => 3,
        Operation::PutKey => 82,
        Operation::ReadKey => 18,
        Operation::ReadStaleKey => 21,
        Operation::Redirect => 4,
        Operation::CreateLink => 163,
        Operation::SendMessage => 375,
        Operation::GetObject => 0,
        Operation::AddEdge => 83,
        Operation::HomePage => 56,
        Operation::Post => 873,
    }
}

#[tokio::test]
async fn operations_stay_within_their_budgets() {
    needs!(NGINX);
    if std::env::var_os(ALONE).is_none() {
        return run_alone();
    }

    let dir = tempfile::tempdir().unwrap();
    let origin = nginx::start(Role::Origin, None).await.unwrap();
    let systems = start_systems(dir.path(), origin.address()).await;

    let mut exceeded = Vec::new();
    for (number, operation) in (0..).zip(Operation::ALL) {
        let (_, running) = systems.iter().find(|(system, _)| *system == operation.system()).unwrap();
        // The graph's second port speaks RESP.
        let address = running.endpoints[usize::from(operation.system() == System::Graph)].addr;
        let mut caller = Caller::prepare(operation, address, number).await.unwrap();

        let count = fewest_allocations(&mut caller, budget(operation)).await;
        println!("{}: {count} allocations, budget {}", operation.id(), budget(operation));
        if count > budget(operation) {
            exceeded.push(operation);
        }
    }
    assert!(exceeded.is_empty(), "over budget: {exceeded:?}");
}

/// Under `cargo test`, the other tests would share the allocator.
fn run_alone() {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "--nocapture", std::thread::current().name().unwrap()]);
    assert!(command.env(ALONE, "1").status().unwrap().success());
}

/// Background work and cold caches only add allocations, so the cheapest request shows what every request costs.
async fn fewest_allocations(caller: &mut Caller, budget: usize) -> usize {
    let mut fewest = usize::MAX;
    for sample in 1..=SAMPLES_MAX {
        caller.encode();
        let region = Region::new(ALLOCATOR);
        caller.exchange().await.unwrap();
        let change = region.change();

        fewest = fewest.min(change.allocations + change.reallocations);
        if sample >= SAMPLES_MIN && fewest <= budget {
            break;
        }
    }
    fewest
}

async fn start_systems(dir: &Path, origin: SocketAddr) -> [(System, Running); 6] {
    let address = free_address().unwrap();
    let clock = Arc::new(SystemClock::new());
    let files = Files::new(Options { data: dir.to_owned(), clock, seed: 1, plants: Default::default() });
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
            host: seawall_testkit::host(name),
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
