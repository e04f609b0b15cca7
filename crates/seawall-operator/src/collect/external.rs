//! Scrapes users' own applications. They get neither this process's token nor its certificate.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use http::header::{ACCEPT, AUTHORIZATION, HOST, LOCATION};
use http::uri::PathAndQuery;
use http::{HeaderValue, Request, Response};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use seawall_cluster::kubernetes::{self, Access, Api, ApiError, Service};
use seawall_net::client::Client;
use seawall_net::host::{Host, chain};
use seawall_net::resolve::{Resolver, is_host_and_port, with_port};
use seawall_net::tls::{ClientOptions, client_config};
use seawall_net::transport::Connector;
use serde::{Deserialize, Serialize};
use url::{Position, Url};

use super::catalog::{items, location, split};
use super::scrape::{OWN_JOB, Rounds};
use super::ticks;
use crate::tsdb::Labels;
use crate::{Context, peers};

/// Of one job.
const TARGETS_MAX: usize = 1_024;
const BODY_MAX: usize = 8 << 20;
/// As in Prometheus.
const REDIRECTS_MAX: usize = 10;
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
    /// A service in the registry or `kubernetes:NAME`, whose instances are targets too, whatever their health.
    pub service: String,
    pub path: String,
    pub tls: bool,
    /// Empty for the system's roots.
    pub ca_file: PathBuf,
    /// A bearer token for these targets.
    pub token_file: PathBuf,
    /// How to reach the Kubernetes API from outside a pod.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<Access>,
}

impl Default for Job {
    fn default() -> Job {
        let (job, targets, service, ca_file, token_file) = Default::default();
        Job {
            job,
            targets,
            service,
            path: "/metrics".into(),
            tls: false,
            ca_file,
            token_file,
            kubernetes: None,
        }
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
        rules
            .into_iter()
            .filter(|rule| rule.0)
            .map(|rule| rule.1.to_owned())
            .chain(invalid)
            .chain(self.check_kubernetes())
            .collect()
    }

    fn check_kubernetes(&self) -> Vec<String> {
        if self.service.starts_with(kubernetes::PREFIX) && Service::parse_prefixed(&self.service).is_none() {
            return vec![format!("service: {}", Service::SYNTAX)];
        }
        self.kubernetes
            .iter()
            .flat_map(Access::check)
            .map(|problem| format!("kubernetes.{problem}"))
            .collect()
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
        let value = HeaderValue::try_from(format!("Bearer {}", text.trim()).into_bytes())
            .ok()
            .filter(|_| !text.trim().is_empty());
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
        let mut ticks = ticks(interval);
        let mut rounds = Rounds::new(&self.job.job);
        let mut registered = Vec::new();
        // By address: with TLS, a client is good for one name.
        let mut clients: BTreeMap<String, Result<Client, String>> = BTreeMap::new();
        let mut pods = Service::parse_prefixed(&self.job.service).map(|service| Pods {
            service,
            api: None,
            last_error: None,
        });
        loop {
            ticks.tick().await;
            let found = match &mut pods {
                Some(pods) => pods.addresses(&self.job, &self.context.host).await,
                None => self.registered().await,
            };
            if let Some(addresses) = found {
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
        let path =
            format!("/v1/health/service/{}?stale&departed", utf8_percent_encode(service, NON_ALPHANUMERIC));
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
        let client = client?;
        let fetching = tokio::time::timeout(self.timeout, self.follow_redirects(address, &client, token?));
        fetching.await.map_err(|_| "timed out waiting for the response".to_owned())?
    }

    async fn follow_redirects(
        &self,
        address: &str,
        client: &Client,
        token: Option<HeaderValue>,
    ) -> Result<Bytes, String> {
        let addr = self.resolver.resolve(address).await?[0];
        let origin = format!("{}://{address}", if self.job.tls { "https" } else { "http" });
        let mut path = self.job.path.clone();

        for _ in 0..=REDIRECTS_MAX {
            let mut request =
                Request::get(&path).header(HOST, address).header(ACCEPT, "text/plain;version=0.0.4");
            if let Some(token) = &token {
                request = request.header(AUTHORIZATION, token);
            }
            let request = request.body(Bytes::new()).map_err(|error| error.to_string())?;

            let response =
                client.call(addr, request, self.timeout, BODY_MAX).await.map_err(|error| chain(&error))?;
            if !response.status().is_redirection() {
                return peers::success(response);
            }
            path = redirect(&origin, &path, &response)
                .ok_or_else(|| format!("{} does not lead to a path on {origin}", response.status()))?;
        }
        Err(format!("more than {REDIRECTS_MAX} redirects"))
    }
}

/// The targets of a job whose `service` is a Kubernetes Service.
struct Pods {
    service: Service,
    api: Option<Api>,
    last_error: Option<ApiError>,
}

impl Pods {
    /// `None` while they cannot be listed.
    async fn addresses(&mut self, job: &Job, host: &Host) -> Option<Vec<String>> {
        let result = self.list(job, host).await;
        let error = result.as_ref().err();
        if let Some(error) = error.filter(|_| error != self.last_error.as_ref()) {
            tracing::warn!(job = job.job, %error, "cannot list the pods to scrape, keeping the last ones");
        }

        self.last_error = error.cloned();
        result.ok()
    }

    async fn list(&mut self, job: &Job, host: &Host) -> Result<Vec<String>, ApiError> {
        let api = match self.api.take() {
            Some(api) => api,
            None => Api::new(&job.kubernetes.clone().unwrap_or_default(), "", host)?,
        };
        let pods = self.api.insert(api).pods(&self.service).await?;
        Ok(pods.iter().map(|pod| pod.addr.to_string()).collect())
    }
}

fn host_of(address: &str) -> &str {
    split(address).map_or(address, |(host, _)| host)
}

/// The path that `response` redirects to. Only the target itself is followed, so the token goes nowhere else.
fn redirect(origin: &str, path: &str, response: &Response<Bytes>) -> Option<String> {
    let current = Url::parse(&format!("{origin}{path}")).ok()?;
    let next = current.join(response.headers().get(LOCATION)?.to_str().ok()?).ok()?;
    (next.origin() == current.origin()).then(|| next[Position::BeforePath..Position::AfterQuery].to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_are_followed_only_within_the_target() {
        for (location, expected) in [
            ("http://127.0.0.1:81/metrics/", Some("/metrics/")),
            ("stats?all#top", Some("/stats?all")),
            ("http://127.0.0.1:82/metrics", None),
            ("//127.0.0.2:81/metrics", None),
            ("https://127.0.0.1:81/metrics", None),
        ] {
            let response = Response::builder().header(LOCATION, location).body(Bytes::new()).unwrap();
            assert_eq!(redirect("http://127.0.0.1:81", "/metrics", &response).as_deref(), expected);
        }
    }
}
