//! Sends reports to the peers. A report is never repeated, so a failure can only loosen a limit.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{Request, StatusCode};
use parking_lot::Mutex;
use seawall_net::client::{Client, ClientError};
use seawall_net::host::Host;
use seawall_net::resolve::Resolver;
use seawall_net::telemetry::Counter;
use seawall_policy::Mono;

use super::limiter::{PEERS_MAX, REPORT_INTERVAL};
use super::report::{Report, limits};
use crate::exchange::Balancer;

/// Bounds the reports in flight to a silent peer at ten.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How often a balancer without peers or rate limits checks whether it has been given some.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const WARN_INTERVAL: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: usize = 4096;

#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error(transparent)]
    Request(#[from] http::Error),
    #[error(transparent)]
    Call(#[from] ClientError),
    #[error("the peer responded with {0}")]
    Status(StatusCode),
}

pub(super) struct Sender {
    host: Host,
    client: Client,
    resolver: Resolver,
    delivered: Counter,
    failures: Counter,
    quiet_until: Mutex<Mono>,
}

impl Sender {
    pub(super) fn new(host: &Host) -> Sender {
        Sender {
            host: host.clone(),
            client: Client::for_peers(host),
            resolver: Resolver::new(host.clock.clone()),
            delivered: host
                .metrics
                .counter("rate_reports", "Reports of admitted requests that rate_peers accepted"),
            failures: host.metrics.counter("rate_report_failures", "Reports to rate_peers that failed"),
            quiet_until: Mutex::default(),
        }
    }

    pub(super) async fn run(self: Arc<Self>, balancer: Arc<Balancer>, id: u64) {
        let mut pause = Duration::ZERO;
        while self.host.tasks.tick(pause).await {
            let table = balancer.table();
            let peers = &table.config.rate_peers;
            let is_idle = peers.is_empty() || limits(&table).next().is_none();
            pause = if is_idle { IDLE_INTERVAL } else { REPORT_INTERVAL };

            let report = Report::collect(&table, id);
            if report.admitted.is_empty() || self.host.node().is_isolated {
                continue;
            }
            let body = Bytes::from(serde_json::json!(report).to_string());
            for peer in self.resolve(peers).await.into_iter().take(PEERS_MAX) {
                self.host.tasks.connection("rate-report", self.clone().deliver(peer, body.clone()));
            }
        }
    }

    /// A name's IPv6 addresses are the same balancers as its IPv4 addresses, and must not be charged twice.
    async fn resolve(&self, peers: &[String]) -> BTreeSet<SocketAddr> {
        let mut all = BTreeSet::new();
        for peer in peers {
            match self.resolver.resolve(peer).await {
                Ok(found) => {
                    let has_ipv4 = found.iter().any(SocketAddr::is_ipv4);
                    all.extend(found.into_iter().filter(|addr| addr.is_ipv4() == has_ipv4));
                }
                Err(error) => self.record_failure(peer, error),
            }
        }
        all
    }

    async fn deliver(self: Arc<Self>, peer: SocketAddr, body: Bytes) {
        if let Err(error) = self.post(peer, body).await {
            return self.record_failure(peer, error);
        }
        self.delivered.inc();
    }

    async fn post(&self, peer: SocketAddr, body: Bytes) -> Result<(), SendError> {
        let request = self.request(peer, body)?;
        match self.client.call(peer, request, TIMEOUT, RESPONSE_BYTES_MAX).await?.status() {
            StatusCode::NO_CONTENT => Ok(()),
            status => Err(SendError::Status(status)),
        }
    }

    fn request(&self, peer: SocketAddr, body: Bytes) -> http::Result<Request<Bytes>> {
        let mut request =
            Request::post("/rates").header(HOST, peer.to_string()).header(CONTENT_TYPE, "application/json");
        if let Some(token) = self.host.node().tokens.credential() {
            request = request.header(AUTHORIZATION, format!("Bearer {token}").into_bytes());
        }
        request.body(body)
    }

    fn record_failure(&self, peer: impl Display, error: impl Display) {
        self.failures.inc();
        let now = self.host.clock.now();
        let mut quiet_until = self.quiet_until.lock();
        if now >= *quiet_until {
            *quiet_until = now + WARN_INTERVAL;
            tracing::warn!(%peer, %error, "cannot share rate limits");
        }
    }
}
