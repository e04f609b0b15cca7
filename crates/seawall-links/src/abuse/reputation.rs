//! Asks the operator's reputation service about a link's targets.
//!
//! A create waits briefly and goes on without a result; the [sweep](super::sweep) then asks again, with more time. Each
//! has its own breaker, so that a service which is too slow for creates still answers the sweep.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use http::header::{HOST, USER_AGENT};
use http::{HeaderMap, HeaderValue, Request, StatusCode};
use seawall_net::client::Client;
use seawall_net::host::{Fault, Host, chain};
use seawall_net::resolve::Resolver;
use seawall_net::tls::{ClientOptions, client_config};
use seawall_net::transport::Connector;
use seawall_policy::breaker::{self, Breaker};
use seawall_policy::deadline::Deadline;
use seawall_policy::rate::{self, Limiter, Per, Rate};
use seawall_policy::{Clock, Outcome};
use tokio::sync::Semaphore;
use url::{Position, Url};

use super::config::{Protocol, ReputationConfig};
use super::protocol::Threat;
use crate::link::StoredLink;

/// Links that requests may be waiting for at once. Further ones are left to the sweep.
const WAITING_LINKS_MAX: usize = 32;
const SWEEP_TIMEOUT: Duration = Duration::from_secs(5);
/// A probe costs one create its timeout.
const BREAKER_OPEN: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Finding {
    Clean,
    Harmful(Threat),
    /// The service was not asked, or gave no usable response.
    Unknown,
}

pub(super) struct Reputation {
    protocol: Protocol,
    endpoint: Url,
    /// Includes the API key.
    headers: HeaderMap,
    timeout: Duration,
    client: Client,
    resolver: Resolver,
    clock: Arc<dyn Clock>,
    permits: Semaphore,
    request_breaker: Breaker,
    sweep_breaker: Breaker,
    /// Lets one failure a minute into the log.
    warnings: Limiter,
}

impl Reputation {
    /// Why the key or the CAs cannot be read.
    pub(super) fn check_files(config: &ReputationConfig) -> Vec<String> {
        let Some(endpoint) = config.endpoint() else { return Vec::new() };
        let errors =
            [("ca_file", connector(&endpoint, config).err()), ("key_file", key_header(config).err())];
        errors
            .into_iter()
            .filter_map(|(key, error)| Some(format!("links.abuse.reputation.{key}: {}", error?)))
            .collect()
    }

    /// `None` if no service is configured, or the process is isolated. Reads the key and the CAs.
    pub(super) fn open(config: &ReputationConfig, host: &Host) -> Result<Option<Reputation>, Fault> {
        let Some(endpoint) = config.endpoint().filter(|_| !host.node().is_isolated) else { return Ok(None) };
        let fault =
            |key: &'static str| move |error| Fault::new(format!("links.abuse.reputation.{key}: {error}"));
        let connector = connector(&endpoint, config).map_err(fault("ca_file"))?;
        let mut policy = breaker::Policy::consecutive_failures();
        (policy.open.for_, policy.open.growth) = (BREAKER_OPEN, 1.0);
        Ok(Some(Reputation {
            protocol: config.protocol,
            headers: key_header(config).map_err(fault("key_file"))?,
            endpoint,
            timeout: config.timeout,
            client: Client::with_connector(host.clock.clone(), host.tasks.clone(), connector),
            resolver: Resolver::new(host.clock.clone()),
            clock: host.clock.clone(),
            permits: Semaphore::new(WAITING_LINKS_MAX),
            request_breaker: Breaker::new(policy.clone()),
            sweep_breaker: Breaker::new(policy),
            warnings: Limiter::new(&rate::Policy { rate: Rate::new(1, Per::Minute), burst: 1, keys_max: 0 }),
        }))
    }

    /// Leaves the request at least as much time as it may take.
    pub(super) async fn check_for_request(&self, link: &StoredLink, deadline: Deadline) -> Finding {
        match self.permits.try_acquire() {
            Ok(_permit) if deadline.remaining(self.clock.now()) >= 2 * self.timeout => {
                self.check(link, &self.request_breaker, self.timeout).await
            }
            _ => Finding::Unknown,
        }
    }

    pub(super) async fn check_for_sweep(&self, link: &StoredLink) -> Finding {
        self.check(link, &self.sweep_breaker, SWEEP_TIMEOUT).await
    }

    async fn check(&self, link: &StoredLink, breaker: &Breaker, timeout: Duration) -> Finding {
        let Ok(permit) = breaker.admit(self.clock.now()) else { return Finding::Unknown };
        let mut report = Report { breaker, permit: Some(permit), clock: &*self.clock };
        let targets: BTreeSet<&str> = link.targets().collect();
        let results = join_all(targets.into_iter().map(|target| self.ask(target, timeout))).await;
        let failure = results.iter().find_map(|result| result.as_ref().err());
        report.send(failure.map_or(Outcome::Success, |failure| failure.outcome));
        if let Some(failure) = failure.filter(|_| self.warnings.check(self.clock.now()).is_ok()) {
            tracing::warn!(url = %self.endpoint, error = failure.message, "reputation check failed");
        }
        match results.iter().flatten().flatten().max_by_key(|threat| threat.expires_at) {
            Some(threat) => Finding::Harmful(threat.clone()),
            None if failure.is_some() => Finding::Unknown,
            None => Finding::Clean,
        }
    }

    async fn ask(&self, target: &str, timeout: Duration) -> Result<Option<Threat>, Failure> {
        let result = tokio::time::timeout(timeout, Box::pin(self.exchange(target, timeout))).await;
        result.unwrap_or_else(|_| Err(format!("no response within {timeout:?}").into()))
    }

    async fn exchange(&self, target: &str, timeout: Duration) -> Result<Option<Threat>, Failure> {
        let url = &self.endpoint;
        let (host, port) =
            (url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or_default());
        let head = Request::builder().header(HOST, &url[Position::BeforeHost..Position::AfterPort]);
        let request = self.protocol.request(head.header(USER_AGENT, "seawall"), url.path(), target);
        let mut request = request.map_err(|error| error.to_string())?;
        request.headers_mut().extend(self.headers.clone());
        let mut unreachable = String::new();
        for addr in self.resolver.resolve(&format!("{host}:{port}")).await? {
            match self.client.call(addr, request.clone(), timeout, RESPONSE_BYTES_MAX).await {
                Ok(response) if response.status() == StatusCode::OK => {
                    let parsed = self.protocol.parse(response.body());
                    return parsed.map_err(|_| "the response does not follow the protocol".to_owned().into());
                }
                Ok(response) => return Err(response.status().into()),
                Err(error) if !error.may_fail_over => return Err(chain(&error).into()),
                Err(error) => unreachable = chain(&error),
            }
        }
        Err(unreachable.into())
    }
}

struct Failure {
    /// For the breaker.
    outcome: Outcome,
    message: String,
}

impl From<String> for Failure {
    fn from(message: String) -> Failure {
        Failure { outcome: Outcome::Failed, message }
    }
}

impl From<StatusCode> for Failure {
    /// A service that refuses one URL is up. Otherwise a few odd URLs would turn the checks off for all links.
    fn from(status: StatusCode) -> Failure {
        let is_up = matches!(status.as_u16(), 400 | 413 | 414 | 422);
        let outcome = if is_up { Outcome::Success } else { Outcome::Failed };
        Failure { outcome, message: format!("the service responded with {status}") }
    }
}

/// Returns a breaker's permit even if the request is cancelled, which would otherwise use up its only probe.
struct Report<'a> {
    breaker: &'a Breaker,
    permit: Option<breaker::Permit>,
    clock: &'a dyn Clock,
}

impl Report<'_> {
    fn send(&mut self, outcome: Outcome) {
        if let Some(permit) = self.permit.take() {
            self.breaker.report(permit, outcome, self.clock.now());
        }
    }
}

impl Drop for Report<'_> {
    fn drop(&mut self) {
        self.send(Outcome::Abandoned);
    }
}

fn connector(endpoint: &Url, config: &ReputationConfig) -> Result<Connector, String> {
    if endpoint.scheme() != "https" {
        return Ok(Connector::default());
    }
    let ca_file = Some(config.ca_file.clone()).filter(|path| !path.as_os_str().is_empty());
    let tls = client_config(&ClientOptions { ca_file, ..ClientOptions::default() }).map_err(|e| chain(&e))?;
    let name = endpoint.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
    Ok(Connector::tls(tls, name.try_into().map_err(|_| "no certificate can have the URL's host name")?))
}

fn key_header(config: &ReputationConfig) -> Result<HeaderMap, String> {
    if config.key_file.as_os_str().is_empty() {
        return Ok(HeaderMap::new());
    }
    let path = config.key_file.display();
    let file = std::fs::read_to_string(&config.key_file).map_err(|e| format!("cannot read {path}: {e}"))?;
    let key = file.trim_start_matches('\u{feff}').trim();
    let (name, value) = config.protocol.key_header(key);
    let value = HeaderValue::try_from(value.into_bytes()).ok().filter(|_| !key.is_empty());
    let mut value = value.ok_or_else(|| format!("{path} must hold the key alone, on one line"))?;
    value.set_sensitive(true);
    Ok(HeaderMap::from_iter([(name, value)]))
}
