//! Scrapes users' own applications. They get neither this process's token nor its certificate.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use http::header::{ACCEPT, AUTHORIZATION, HOST};
use http::uri::PathAndQuery;
use http::{HeaderValue, Request};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use seawall_net::client::Client;
use seawall_net::host::chain;
use seawall_net::resolve::{Resolver, is_host_and_port, with_port};
use seawall_net::tls::{ClientOptions, client_config};
use seawall_net::transport::Connector;
use serde::{Deserialize, Serialize};

use super::catalog::{items, location, split};
use super::scrape::{OWN_JOB, Rounds};
use super::ticks;
use crate::tsdb::Labels;
use crate::{Context, peers};

/// Of one job.
const TARGETS_MAX: usize = 1_024;
const BODY_MAX: usize = 8 << 20;
/// Prometheus's default. A shorter scrape interval takes its place.
const TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// `[[operator.scrape]]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Job {
    /// The `job` label of its series.
    pub job: String,
    /// Each `HOST:PORT`.
    pub targets: Vec<String>,
    /// A service in the registry, whose instances are targets too, whatever their health.
    pub service: String,
    pub path: String,
    pub tls: bool,
    /// Empty for the system's roots.
    pub ca_file: PathBuf,
    /// A bearer token for these targets.
    pub token_file: PathBuf,
}

impl Default for Job {
    fn default() -> Job {
        let (job, targets, service, ca_file, token_file) = Default::default();
        Job { job, targets, service, path: "/metrics".into(), tls: false, ca_file, token_file }
    }
}

impl Job {
    /// Each problem as `KEY: advice`.
    pub(crate) fn check(&self) -> Vec<String> {
        let rules = [
            (self.job.is_empty() || self.job == OWN_JOB, "job: name the job, and not \"seawall\""),
            (self.targets.is_empty() && self.service.is_empty(), "targets: list targets, or set service"),
            (self.targets.len() > TARGETS_MAX, "targets: list at most 1024"),
            (
                !self.path.starts_with('/') || self.path.parse::<PathAndQuery>().is_err(),
                "path: use a URL path, such as \"/metrics\"",
            ),
            (!self.tls && !self.ca_file.as_os_str().is_empty(), "ca_file: needs tls = true"),
        ];
        let invalid = self.targets.iter().filter(|target| !is_host_and_port(target));
        let invalid = invalid.map(|target| format!("targets: {target:?} is not HOST:PORT"));
        rules.into_iter().filter(|rule| rule.0).map(|rule| rule.1.to_owned()).chain(invalid).collect()
    }

    /// The same for its files.
    pub(crate) fn check_files(&self) -> Vec<String> {
        let ca = self.connector("localhost").err().map(|error| format!("ca_file: {error}"));
        ca.into_iter().chain(self.token().err()).collect()
    }

    fn connector(&self, host: &str) -> Result<Connector, String> {
        if !self.tls {
            return Ok(Connector::default());
        }
        let ca_file = Some(self.ca_file.clone()).filter(|file| !file.as_os_str().is_empty());
        let config =
            client_config(&ClientOptions { ca_file, ..ClientOptions::default() }).map_err(|e| chain(&e))?;
        Ok(Connector::tls(
            config,
            host.to_owned().try_into().map_err(|_| format!("{host:?} is not a host name"))?,
        ))
    }

    fn token(&self) -> Result<Option<HeaderValue>, String> {
        if self.token_file.as_os_str().is_empty() {
            return Ok(None);
        }
        let file = self.token_file.display();
        let text = seawall_input::read_to_string(&self.token_file);
        let text = text.map_err(|error| format!("token_file: cannot read {file}: {error}"))?;
        let value =
            HeaderValue::try_from(format!("Bearer {}", text.trim())).ok().filter(|_| !text.trim().is_empty());
        value.map(Some).ok_or_else(|| format!("token_file: {file} must hold one token"))
    }
}

/// Scrapes one job until the system stops.
pub(crate) async fn run(context: Context, job: Job, interval: Duration) {
    let resolver = Resolver::new(context.host.clock.clone());
    let scraper = Scraper { context, job, resolver, timeout: interval.min(TIMEOUT_MAX) };
    tokio::select! {
        () = scraper.run(interval) => {}
        _ = scraper.context.host.tasks.stopping() => {}
    }
}

struct Scraper {
    context: Context,
    job: Job,
    resolver: Resolver,
    timeout: Duration,
}

impl Scraper {
    async fn run(&self, interval: Duration) {
        let (mut ticks, mut rounds, mut registered) = (ticks(interval), Rounds::default(), Vec::new());
        // By address: with TLS, a client is good for one name.
        let mut clients: BTreeMap<String, Result<Client, String>> = BTreeMap::new();
        loop {
            ticks.tick().await;
            if let Some(addresses) = self.registered().await {
                registered = addresses;
            }
            let mut old = std::mem::take(&mut clients);
            for address in self.job.targets.iter().chain(&registered).take(TARGETS_MAX) {
                let client =
                    || old.remove(address).filter(Result::is_ok).unwrap_or_else(|| self.client(address));
                clients.entry(address.clone()).or_insert_with(client);
            }
            let (token, mut scrapes) = (self.job.token(), Vec::new());
            for (address, client) in &clients {
                let labels =
                    Labels::new([("job", &*self.job.job), ("instance", address), ("host", host_of(address))]);
                scrapes.push((labels, self.fetch(address, client.clone(), token.clone()).boxed()));
            }
            rounds.run(&self.context, scrapes).await;
        }
    }

    /// `None` without a service, or while the registry cannot be read, which the collector reports.
    async fn registered(&self) -> Option<Vec<String>> {
        let service = Some(&self.job.service).filter(|service| !service.is_empty())?;
        let path = format!("/v1/health/service/{}?stale", utf8_percent_encode(service, NON_ALPHANUMERIC));
        let entries = self.context.peers.registry_json(&path).await.ok()?;
        Some(items(&entries).filter_map(location).map(|(host, port)| with_port(&host, port)).collect())
    }

    fn client(&self, address: &str) -> Result<Client, String> {
        let host = &self.context.host;
        Ok(Client::with_connector(
            host.clock.clone(),
            host.tasks.clone(),
            self.job.connector(host_of(address))?,
        ))
    }

    async fn fetch(
        &self,
        address: &str,
        client: Result<Client, String>,
        token: Result<Option<HeaderValue>, String>,
    ) -> Result<Bytes, String> {
        let mut request =
            Request::get(&self.job.path).header(HOST, address).header(ACCEPT, "text/plain;version=0.0.4");
        if let Some(token) = token? {
            request = request.header(AUTHORIZATION, token);
        }
        let request = request.body(Bytes::new()).map_err(|error| error.to_string())?;
        let addr = self.resolver.resolve(address).await?[0];
        peers::success(
            client?.call(addr, request, self.timeout, BODY_MAX).await.map_err(|error| chain(&error))?,
        )
    }
}

fn host_of(address: &str) -> &str {
    split(address).map_or(address, |(host, _)| host)
}
