//! Redirect-only mode, beside a full process: on a standby, on a primary and on SQLite.

mod failures;
mod hosts;
mod layouts;
mod serving;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use seawall_links::Config;
use seawall_links::storage::{SCHEMA, SET};
use seawall_net::host::{Host, chain};
use seawall_store::{Files, Options, Outdated, Server, ShardSet};
use seawall_testkit::clock::TestClock;
use seawall_testkit::http::Response;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::{HANG, eventually};
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};
use tokio::time::timeout;

use crate::client::{call, get};
use crate::support::{Process, config, host, try_start};

const OLD: &str = "https://example.org/old";
const NEW: &str = "https://example.org/new";
const TO_OLD: &str = "302 https://example.org/old";
const TO_NEW: &str = "302 https://example.org/new";
const STALE_OLD: &str = "302 https://example.org/old stale";

/// A links process with a clock of its own.
struct Node {
    process: Process,
    config: Config,
    files: Files,
    set: ShardSet,
    clock: Arc<TestClock>,
    data: TempDir,
}

/// A store on the database at `url`, or in `data` if that is empty.
fn store(url: &str, data: &Path, clock: &Arc<TestClock>) -> Files {
    let options =
        Options { data: data.to_owned(), clock: clock.clone(), seed: 1, plants: Default::default() };
    match url {
        "" => Files::new(options),
        _ => {
            let servers = vec![Server::parse(url, None).unwrap()];
            Files::on_servers(options, servers, Box::new(|_, _, _| Err("no registry".to_owned())))
        }
    }
}

fn edge_config() -> Config {
    // Unlike in other tests, the breaker must close again.
    Config { redirect_only: true, store_breaker: Config::default().store_breaker, ..config() }
}

impl Node {
    async fn full(url: &str) -> Node {
        Node::start(Config { redirect_only: false, ..edge_config() }, url, None).await
    }

    async fn edge(url: &str) -> Node {
        Node::start(edge_config(), url, None).await
    }

    /// `shared` is the data directory of another process.
    async fn start(config: Config, url: &str, shared: Option<&Path>) -> Node {
        let (data, clock) = (tempdir().unwrap(), TestClock::new());
        let files = store(url, shared.unwrap_or(data.path()), &clock);
        let (process, set) = incarnation(&config, &files, &clock, data.path()).await;
        Node { process, config, files, set, clock, data }
    }

    /// Waits until the shard set is outdated, and then starts the system again as the supervisor does.
    async fn reopen(&mut self) -> Outdated {
        let reason = timeout(HANG, self.set.until_outdated()).await.unwrap();
        self.process.running.ended().await;
        (self.process, self.set) =
            incarnation(&self.config, &self.files, &self.clock, self.data.path()).await;
        reason
    }

    fn addr(&self) -> SocketAddr {
        self.process.addr
    }

    /// Returns the code. `fields` may name an alias.
    async fn create(&self, mut fields: Value) -> String {
        fields["url"] = OLD.into();
        let response = call(self.addr(), "POST", "/api/v1/links", "", &fields.to_string()).await;
        assert_eq!(response.status, 201, "{response:?}");
        response.json()["code"].as_str().unwrap().to_owned()
    }

    async fn edit(&self, code: &str) {
        let (path, body) = (format!("/api/v1/links/{code}"), json!({"url": NEW}).to_string());
        let response = call(self.addr(), "PATCH", &path, "", &body).await;
        assert_eq!(response.status, 200, "{response:?}");
    }

    async fn visit(&self, code: &str) -> String {
        outcome(&get(self.addr(), &format!("/{code}")).await)
    }

    async fn wait_for(&self, code: &str, expected: &str) {
        eventually(&format!("/{code} is {expected}"), async || self.visit(code).await == expected).await;
    }

    /// Waits until `/-/ready` has this status and contains `text`.
    async fn wait_for_readiness(&self, status: u16, text: &str) {
        eventually(&format!("readiness is {status} {text}"), async || {
            let response = get(self.addr(), "/-/ready").await;
            response.status == status && response.text().contains(text)
        })
        .await;
    }

    /// Waits for the 503 that replaces a 404 on a standby that is behind.
    async fn wait_for_refusal(&self, code: &str) {
        eventually(&format!("/{code} is refused"), async || {
            let response = get(self.addr(), &format!("/{code}")).await;
            response.status == 503 && response.text().contains("out of date")
        })
        .await;
    }

    /// Lets more time pass than `standby_lag_max`. Repeats that, because the last commit may not have been polled yet.
    async fn outlast_bound_until_stale(&self, code: &str) {
        eventually("the redirect is stale", async || {
            self.clock.advance_monotonic(self.config.standby_lag_max);
            self.visit(code).await == STALE_OLD && self.process.metric("seawall_links_shards_behind") > 0
        })
        .await;
    }
}

/// Waits for the store, and starts the system.
async fn incarnation(
    config: &Config,
    files: &Files,
    clock: &Arc<TestClock>,
    data: &Path,
) -> (Process, ShardSet) {
    let mut started = None;
    eventually("the system starts", async || {
        let set = match config.link_files(files).open(SET, config.shards, SCHEMA) {
            Ok(set) => set,
            Err(error) if error.is_transient() => return false,
            Err(error) => panic!("{}", chain(&error)),
        };
        let host = Host { clock: clock.clone(), ..host() };
        match try_start(config.clone(), host, files.clone(), data).await {
            Ok(process) => started = Some((process, set)),
            Err(fault) => assert!(fault.is_transient(), "{}", chain(&fault)),
        }
        started.is_some()
    })
    .await;
    started.unwrap()
}

/// The status, the location of a redirect, and whether the response is marked stale unless it is a server error.
fn outcome(response: &Response) -> String {
    let location = response.header("location").map(|url| format!(" {url}")).unwrap_or_default();
    let is_stale = response.status < 500 && response.header("seawall-stale").is_some();
    format!("{}{location}{}", response.status, if is_stale { " stale" } else { "" })
}

/// A primary with the role `reader`, which can only read.
async fn primary(settings: &[&str]) -> Cluster {
    let primary = Cluster::start_new(settings).await.unwrap();
    sql(&primary, "CREATE ROLE reader LOGIN IN ROLE pg_read_all_data");
    primary
}

async fn standby_of(primary: &Cluster) -> Cluster {
    primary.start_standby("edge", &["wal_retrieve_retry_interval=100"]).await.unwrap()
}

fn reader(server: &Cluster) -> String {
    format!("postgres://reader@{}/postgres", server.address())
}

fn sql(server: &Cluster, script: &str) -> String {
    server.psql(script.as_bytes()).unwrap().trim().to_owned()
}

async fn wait_for_replay(primary: &Cluster, standby: &Cluster) {
    let query =
        format!("SELECT pg_last_wal_replay_lsn() >= '{}'", sql(primary, "SELECT pg_current_wal_flush_lsn()"));
    eventually("the standby has caught up", async || sql(standby, &query) == "t").await;
}

async fn pause_replay(standby: &Cluster) {
    sql(standby, "SELECT pg_wal_replay_pause()");
    eventually("replay pauses", async || sql(standby, "SELECT pg_get_wal_replay_pause_state()") == "paused")
        .await;
}
