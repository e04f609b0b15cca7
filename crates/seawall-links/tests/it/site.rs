//! Two processes on one store, with a clock that the test moves, and JSON calls to them.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use seawall_links::Config;
use seawall_net::host::Host;
use seawall_store::{Files, Options, Server};
use seawall_testkit::clock::TestClock;
use seawall_testkit::http::Response;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::Value;
use tempfile::{TempDir, tempdir};

use crate::client::call;
use crate::support::{Process, config, files, host, try_start};

pub(crate) const URL: &str = "https://example.org/";

pub(crate) struct Site {
    pub(crate) a: SocketAddr,
    pub(crate) b: SocketAddr,
    pub(crate) clock: Arc<TestClock>,
    _processes: Vec<Process>,
    _data: TempDir,
    _database: Option<Cluster>,
}

/// One process's store: on the database if there is one, and else in `data`.
pub(crate) fn store(data: &Path, database: Option<&Cluster>, host: &Host, seed: u64) -> Files {
    let Some(database) = database else { return files(data, &host.clock, seed) };
    let options =
        Options { data: data.to_owned(), clock: host.clock.clone(), seed, plants: Default::default() };
    let servers = vec![Server::parse(&database.url(), None).unwrap()];
    Files::on_servers(options, servers, Box::new(|_, _, _| Err("no registry".to_owned())))
}

impl Site {
    pub(crate) async fn sqlite() -> Site {
        Site::start(tempdir().unwrap(), None, 3).await
    }

    pub(crate) async fn postgres() -> Site {
        Site::start(tempdir().unwrap(), Some(Cluster::start_new(&[]).await.unwrap()), 3).await
    }

    pub(crate) async fn start(data: TempDir, database: Option<Cluster>, shards: u32) -> Site {
        let clock = TestClock::new();
        let domains = ["go.example", "Bücher.example"].map(str::to_owned).into();
        let config = Config { shards, public_url: "https://sho.example".to_owned(), domains, ..config() };
        let mut processes = Vec::new();
        for seed in [1, 2] {
            let host = Host { clock: clock.clone(), ..host() };
            let files = store(data.path(), database.as_ref(), &host, seed);
            processes.push(try_start(config.clone(), host, files, data.path()).await.unwrap());
        }
        let (a, b) = (processes[0].addr, processes[1].addr);
        Site { a, b, clock, _processes: processes, _data: data, _database: database }
    }

    /// Calls the first process. `path` follows `/api/v1/`.
    pub(crate) async fn api(&self, method: &str, path: &str, body: Value) -> Response {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        call(self.a, method, &format!("/api/v1/{path}"), "", &body).await
    }

    /// Creates a link to [`URL`], unless `fields` names another.
    pub(crate) async fn create(&self, alias: &str, mut fields: Value) -> Value {
        fields["alias"] = alias.into();
        fields.as_object_mut().unwrap().entry("url").or_insert(URL.into());
        let response = self.api("POST", "links", fields).await;
        assert_eq!(response.status, 201, "{}", response.text());
        response.json()
    }

    pub(crate) async fn edit(&self, link: &str, fields: Value) -> Value {
        let response = self.api("PATCH", &format!("links/{link}"), fields).await;
        assert_eq!(response.status, 200, "{}", response.text());
        response.json()
    }

    /// The link as a write returns it, which is without its clicks.
    pub(crate) async fn show(&self, link: &str) -> Value {
        let mut link = self.api("GET", &format!("links/{link}"), Value::Null).await.json();
        link["clicks"] = Value::Null;
        link
    }

    /// What a visit of the first process gets.
    pub(crate) async fn visit(&self, path: &str, headers: &str) -> String {
        outcome(&call(self.a, "GET", path, headers, "").await)
    }
}

/// The status, and the location or the error code.
pub(crate) fn outcome(response: &Response) -> String {
    let detail = response.header("location").map_or_else(|| response.error_code(), str::to_owned);
    format!("{} {detail}", response.status)
}
