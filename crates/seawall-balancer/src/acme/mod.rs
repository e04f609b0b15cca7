//! Automatic certificates by ACME (RFC 8555), one per domain, so that a failing name does not affect the others.
//!
//! The updater owns the [`Manager`], which starts an `order` task when a domain's `schedule` says so. The task
//! talks to the CA through `client`, publishes a `challenge` on the listeners, and writes to the `store`.

mod challenge;
mod client;
mod order;
mod schedule;
mod store;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::ClientConfig;
use seawall_net::host::Host;
use seawall_net::telemetry::{Counter, Gauge};
use seawall_net::tls::{Certificate, Certificates};
use tokio::sync::Semaphore;
use tokio::sync::oneshot::{self, error::TryRecvError};

pub(crate) use self::challenge::HttpTokens;
use self::challenge::Responder;
use self::order::{Failure, Issuer};
use self::schedule::Schedule;
use self::store::Store;
use crate::config::{Acme, Challenge, Config};

/// Orders in progress at once. Each sends a few requests a second, and CAs limit those per address.
const ORDERS_MAX: usize = 4;

/// Keeps a certificate for each configured domain.
pub(crate) struct Manager {
    host: Host,
    root: PathBuf,
    responder: Responder,
    registration: Arc<Semaphore>,
    /// `None` without `[balancer.acme]`.
    issuer: Option<Arc<Issuer>>,
    /// The last `[balancer.acme]`, without its domains.
    settings: Option<Acme>,
    challenges: Vec<Challenge>,
    /// By directory URL and name. A domain that is no longer configured stays until its backoff has passed, so
    /// that removing and adding it does not reset that.
    domains: HashMap<(String, String), Domain>,
    failures: Counter,
    missing: Gauge,
}

#[derive(Default)]
struct Domain {
    is_configured: bool,
    certificate: Option<Certificate>,
    schedule: Schedule,
    order: Option<oneshot::Receiver<Result<Certificate, Failure>>>,
}

impl Manager {
    /// Stores its files below `root`, and answers challenges through `tokens` and `certificates`.
    pub(crate) fn new(
        host: &Host,
        root: PathBuf,
        tokens: Arc<HttpTokens>,
        certificates: Arc<Certificates>,
    ) -> Manager {
        Manager {
            host: host.clone(),
            root,
            responder: Responder { tokens, certificates },
            registration: Arc::new(Semaphore::new(1)),
            issuer: None,
            settings: None,
            challenges: Vec::new(),
            domains: HashMap::new(),
            failures: host.metrics.counter("acme_failures", "ACME orders that failed"),
            missing: host.metrics.gauge("acme_certificates_missing", "ACME domains without a certificate"),
        }
    }

    /// Follows `config`, and loads the stored certificates of its new domains. It does not contact the CA.
    pub(crate) async fn configure(&mut self, config: &Config, tls: Option<Arc<ClientConfig>>) {
        self.domains.values_mut().for_each(|domain| domain.is_configured = false);
        // New settings may repair what failed. Another list of domains does not.
        let settings = config.acme.clone().map(|acme| Acme { domains: Vec::new(), ..acme });
        if settings.is_some() && settings != self.settings {
            self.settings = settings;
            self.domains.values_mut().for_each(|domain| domain.schedule.end_backoff());
        }
        self.challenges = config.acme_challenges();
        self.issuer = config.acme.clone().zip(tls).map(|(config, tls)| {
            Arc::new(Issuer {
                store: Store::new(&self.root, &config.directory, self.host.tasks.clone()),
                responder: self.responder.clone(),
                registration: self.registration.clone(),
                config,
                tls,
            })
        });
        if let Some(issuer) = &self.issuer {
            for name in &issuer.config.domains {
                let domain = self.domains.entry((issuer.config.directory.clone(), name.clone())).or_default();
                domain.is_configured = true;
                if domain.certificate.is_none() {
                    domain.certificate = issuer.stored(name).await;
                }
            }
        }
        self.count_missing();
    }

    /// The certificates of the configured domains, in their order.
    pub(crate) fn certificates(&self) -> Vec<Certificate> {
        let Some(Issuer { config, .. }) = self.issuer.as_deref() else { return Vec::new() };
        let domain = |name: &String| self.domains.get(&(config.directory.clone(), name.clone()));
        config.domains.iter().filter_map(|name| domain(name)?.certificate.clone()).collect()
    }

    /// Collects finished orders and starts those that are due. Returns whether there is a new certificate.
    pub(crate) fn tick(&mut self) -> bool {
        let has_new = self.collect_orders();
        let now = self.host.clock.now();
        self.domains.retain(|_, d| d.is_configured || d.order.is_some() || d.schedule.is_backing_off(now));
        self.start_orders();
        self.count_missing();
        has_new
    }

    fn collect_orders(&mut self) -> bool {
        let (now, wall, mut has_new) = (self.host.clock.now(), self.host.clock.wall(), false);
        for ((_, name), domain) in &mut self.domains {
            let result = match domain.order.as_mut().map(oneshot::Receiver::try_recv) {
                None | Some(Err(TryRecvError::Empty)) => continue,
                Some(Err(TryRecvError::Closed)) => Err(Failure::new("the order was interrupted")),
                Some(Ok(result)) => result,
            };
            domain.order = None;
            match result {
                Ok(certificate) => {
                    tracing::info!(domain = name, expires = %certificate.not_after(), "certificate obtained");
                    if !domain.schedule.succeeded(schedule::renewal_time(&certificate), now, wall) {
                        tracing::warn!(
                            domain = name,
                            "new certificate is already due for renewal; check the clock"
                        );
                    }
                    (domain.certificate, has_new) = (Some(certificate), true);
                }
                Err(Failure { reason, retry_after }) => {
                    self.failures.inc();
                    let retry_in = domain.schedule.failed(self.challenges.len(), retry_after, now);
                    tracing::error!(domain = name, reason, ?retry_in, "cannot obtain a certificate");
                }
            }
        }
        has_new
    }

    fn start_orders(&mut self) {
        let Some(issuer) = &self.issuer else { return };
        let (now, wall) = (self.host.clock.now(), self.host.clock.wall());
        let running = self.domains.values().filter(|domain| domain.order.is_some()).count();
        let due = self.domains.iter_mut().filter(|(_, domain)| {
            let renewal = domain.certificate.as_ref().map(schedule::renewal_time);
            domain.is_configured && domain.order.is_none() && domain.schedule.is_due(renewal, now, wall)
        });
        for ((_, name), domain) in due.take(ORDERS_MAX.saturating_sub(running)) {
            let Some(challenge) = domain.schedule.challenge(&self.challenges) else { return };
            tracing::info!(domain = name, %challenge, "ordering a certificate");
            let (mut result, receiver) = oneshot::channel();
            domain.order = Some(receiver);
            let (issuer, name) = (issuer.clone(), name.clone());
            self.host.tasks.connection("acme-order", async move {
                tokio::select! {
                    obtained = issuer.obtain(&name, challenge) => drop(result.send(obtained)),
                    // The balancer has stopped.
                    () = result.closed() => {}
                }
            });
        }
    }

    fn count_missing(&self) {
        let missing = self.domains.values().filter(|d| d.is_configured && d.certificate.is_none()).count();
        self.missing.set(missing.try_into().unwrap_or(i64::MAX));
    }
}
