//! A fleet of clients and real registry servers on a manual clock.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use seawall_registry::Config;
use seawall_registry::leases::TICK;
use seawall_registry::preservation::{self, STALE_OUTPUT};
use seawall_testkit::clock::ManualClock;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpSocket};

use crate::cluster::{TestCluster, has_len, wait_until};
use crate::harness::{TestRegistry, registry_with_clock, run_clock};

pub(super) const SIZE: usize = 40;
/// The instances of zone `a`: 30 % of the fleet. The others are in zone `b`.
pub(super) const ZONE: Range<usize> = 0..12;
pub(super) const TTL: u64 = 9;
pub(super) const INTERVAL: u64 = 3;
pub(super) const STATUS: &str = "/v1/operator/self-preservation";
/// The longest step that is not a pause.
const STEP: Duration = Duration::from_secs(1);

pub(super) struct Fleet {
    pub(super) servers: Vec<TestRegistry>,
    pub(super) silent: BTreeSet<usize>,
    clock: Arc<ManualClock>,
    second: u64,
    config: preservation::Config,
    /// The port of each zone's instances.
    listeners: Vec<TcpListener>,
    closed: Option<TcpSocket>,
    cluster: TestCluster,
}

impl Fleet {
    pub(super) async fn start(config: preservation::Config, servers: usize) -> Fleet {
        let listen = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut fleet = Fleet {
            servers: Vec::new(),
            silent: BTreeSet::new(),
            clock: ManualClock::new(),
            second: 0,
            config,
            listeners: vec![listen().await, listen().await],
            closed: None,
            cluster: TestCluster::new(servers),
        };
        for number in 0..servers {
            let server = fleet.start_server(number).await;
            fleet.servers.push(server);
        }
        let has_formed = async |server: &TestRegistry| {
            wait_until(server, "/v1/status/peers", has_len(servers)).await;
            wait_until(server, "/v1/catalog/service/consul", has_len(servers)).await;
        };
        let forming = async {
            let mut formed = std::pin::pin!(join_all(fleet.servers.iter().map(has_formed)));
            // After a split vote the next election is a minute away, which is longer than the wait.
            while tokio::time::timeout(Duration::from_secs(10), &mut formed).await.is_err() {
                fleet.clock.advance(Duration::from_secs(50));
            }
        };
        run_clock(&fleet.clock, forming).await;
        observe().await;
        join_all((0..SIZE).map(|number| fleet.register(number))).await;
        fleet.run(2 * INTERVAL).await;
        fleet
    }

    async fn start_server(&self, number: usize) -> TestRegistry {
        let mut config =
            if self.cluster.dirs.len() > 1 { self.cluster.config(number) } else { Config::default() };
        config.self_preservation = self.config;
        // Raft runs on the manual clock too, which advances up to ten times as fast as real time.
        config.cluster.election = Duration::from_secs(60);
        registry_with_clock(self.cluster.dirs[number].path(), config, self.clock.clone()).await.unwrap()
    }

    async fn register(&self, number: usize) {
        let zone = usize::from(!ZONE.contains(&number));
        let body = json!({
            "Name": "web",
            "ID": number.to_string(),
            "Address": "127.0.0.1",
            "Port": self.listeners[zone].local_addr().unwrap().port(),
            "Meta": {"zone": (["a", "b"][zone])},
            "Check": {"TTL": format!("{TTL}s"), "Status": "passing", "DeregisterCriticalServiceAfter": "1m"},
        });
        self.server().register(&body.to_string()).await;
    }

    pub(super) fn server(&self) -> &TestRegistry {
        &self.servers[0]
    }

    /// Advances the clock, with a heartbeat every `INTERVAL` from each instance that is not silent.
    pub(super) async fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.second += 1;
            let is_due = |number: &usize| (*number as u64 + self.second).is_multiple_of(INTERVAL);
            let heartbeat = async |number: usize| {
                let server = &self.servers[number % self.servers.len()];
                server.put_ok(&format!("/v1/agent/check/pass/service:{number}"), "").await;
            };
            join_all((0..SIZE).filter(is_due).filter(|n| !self.silent.contains(n)).map(heartbeat)).await;
            self.clock.advance(STEP);
            observe().await;
        }
    }

    /// Closes the port of zone `a`, and keeps other tests from taking it.
    pub(super) fn kill_zone(&mut self) {
        self.silent.extend(ZONE);
        let addr = self.listeners.remove(0).local_addr().unwrap();
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(addr).unwrap();
        self.closed = Some(socket);
    }

    pub(super) async fn pause(&self, time: Duration) {
        self.clock.advance(time);
        observe().await;
    }

    pub(super) async fn restart(&mut self) {
        self.servers.remove(0).stop().await;
        let server = self.start_server(0).await;
        self.servers.push(server);
        observe().await;
    }

    pub(super) async fn change_leader(&self) {
        let old = self.server().get("/v1/status/leader").await.json();
        let change = async {
            self.server().put_ok("/v1/operator/raft/transfer-leader", "").await;
            for server in &self.servers {
                wait_until(server, "/v1/status/leader", |new| *new != old && *new != "").await;
            }
            self.server().put_ok("/v1/kv/barrier", "").await;
        };
        run_clock(&self.clock, change).await;
        observe().await;
    }

    /// The instances that `query` lists, in order, and whether each is marked stale. Includes every earlier proposal.
    pub(super) async fn list(&self, query: &str) -> Vec<(usize, bool)> {
        self.server().put_ok("/v1/kv/barrier", "").await;
        let entry = |entry: &Value| {
            let is_stale =
                entry["Checks"].as_array().unwrap().iter().any(|check| check["Output"] == STALE_OUTPUT);
            (entry["Service"]["ID"].as_str().unwrap().parse().unwrap(), is_stale)
        };
        let entries = self.server().get(&format!("/v1/health/service/web{query}")).await.json();
        entries.as_array().unwrap().iter().map(entry).collect()
    }

    /// The instances that `query` does not list.
    pub(super) async fn missing(&self, query: &str) -> Vec<usize> {
        let listed = self.list(query).await;
        (0..SIZE).filter(|number| !listed.iter().any(|(other, _)| other == number)).collect()
    }

    /// Waits, without advancing the clock, until exactly `expected` are missing.
    pub(super) async fn expect_missing(&self, query: &str, expected: impl IntoIterator<Item = usize>) {
        let expected: Vec<_> = expected.into_iter().collect();
        let what = format!("{expected:?} are missing from {query:?} with {:?}", self.config.mode);
        eventually(&what, async || self.missing(query).await == expected).await;
    }
}

/// Returns once the servers' timers have seen the clock. They share this thread, and sleep for one tick.
async fn observe() {
    tokio::time::sleep(TICK + Duration::from_millis(2)).await;
    tokio::task::yield_now().await;
}
