//! Automatic certificates by ACME (RFC 8555), one per domain, so that a failing name does not affect the others.
//!
//! The updater owns the [`Manager`], which starts a `job` for each `domain` that needs attention. If the `renewal`
//! time has come and the `schedule` allows it, the job places an `order`, publishes its `challenge`, and writes the
//! certificate to the `store`.
//!
//! Balancers with the same key also keep each domain's state in the registry (`shared`). Only the holder of the
//! domain's `lease` orders. It saves the order's URL and private key first, so a successor completes that order
//! instead of placing another. Every balancer answers every challenge, and serves from its own copy on disk.

mod account;
mod challenge;
mod cipher;
mod client;
mod domain;
mod hook;
mod job;
mod lease;
mod order;
mod recovery;
mod renewal;
mod schedule;
mod shared;
mod store;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use seawall_cluster::discovery::Registries;
use seawall_net::host::Host;
use seawall_net::telemetry::{Counter, Gauge};
use seawall_net::tls::Certificate;
use seawall_policy::Mono;
use tokio::sync::Semaphore;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::timeout;

pub(crate) use self::challenge::{HttpTokens, Responder};
pub(crate) use self::cipher::read_shared_key;
use self::domain::Domain;
pub(crate) use self::hook::check_hook;
use self::job::Job;
use self::order::Issuer;
use self::shared::Shared;
use self::store::Store;
use crate::config::Config;
use crate::files::Files;

/// Jobs that talk to the CA at once. Each sends a few requests a second, and CAs limit those per address.
const ORDERS_MAX: usize = 4;
/// Jobs at once. Most only read one key of the registry.
const JOBS_MAX: usize = 64;
/// How long a configuration waits for the shared certificates of its new domains. Jobs fetch the rest.
const PREFETCH_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps a certificate for each configured domain.
pub(crate) struct Manager {
    host: Host,
    root: PathBuf,
    responder: Responder,
    registries: Registries,
    registration: Arc<Semaphore>,
    permits: Arc<Semaphore>,
    /// `None` without `[balancer.acme]`.
    issuer: Option<Arc<Issuer>>,
    /// Dropping it ends the task that follows the shared challenges.
    following: Option<oneshot::Sender<()>>,
    /// By directory URL and name. A domain that is no longer configured stays until its job has ended.
    slots: HashMap<(String, String), Slot>,
    failures: Counter,
    missing: Gauge,
    registry_down: Gauge,
}

struct Slot {
    is_configured: bool,
    domain: Domain,
    /// A job works on a copy of the domain, and returns it.
    job: Option<oneshot::Receiver<Domain>>,
}

impl Manager {
    /// Stores its files below `root`.
    pub(crate) fn new(host: &Host, root: PathBuf, responder: Responder, registries: Registries) -> Manager {
        Manager {
            host: host.clone(),
            root,
            responder,
            registries,
            registration: Arc::new(Semaphore::new(1)),
            permits: Arc::new(Semaphore::new(ORDERS_MAX)),
            issuer: None,
            following: None,
            slots: HashMap::new(),
            failures: host.metrics.counter("acme_failures", "ACME orders that failed"),
            missing: host.metrics.gauge("acme_certificates_missing", "ACME domains without a certificate"),
            registry_down: host
                .metrics
                .gauge("acme_registry_down", "1 while shared ACME certificates cannot be read or renewed"),
        }
    }

    /// Follows `config`, and loads the stored certificates of its new domains. It does not contact the CA.
    pub(crate) async fn configure(&mut self, config: &Config, files: &Files) {
        let location = |shared: &Shared| (shared.datacenter.clone(), shared.prefix.clone());
        let old_location = self.shared().map(location);
        self.issuer = self.new_issuer(config, files).map(Arc::new);
        if self.shared().map(location) != old_location {
            self.follow_challenges();
            // A balancer that joins would find the new location empty, and order again.
            self.slots.values_mut().for_each(|slot| slot.domain.sync_at = Mono(0));
        }

        self.slots.values_mut().for_each(|slot| slot.is_configured = false);
        if let Some(issuer) = self.issuer.clone() {
            self.add_domains(&issuer).await;
        }
        self.report();
    }

    fn new_issuer(&self, config: &Config, files: &Files) -> Option<Issuer> {
        let acme = config.acme.as_ref()?;
        let ca = store::ca_name(&acme.directory);
        let listener_challenges = config.acme_challenges();
        Some(Issuer {
            config: acme.clone(),
            settings: schedule::fingerprint(acme, &listener_challenges),
            listener_challenges,
            tls: files.acme_client_tls()?.clone(),
            store: Store::new(self.root.join(&ca), self.host.tasks.clone()),
            shared: files
                .acme_key
                .as_ref()
                .map(|key| Shared::new(self.registries.clone(), acme.datacenter.clone(), key, &ca)),
            responder: self.responder.clone(),
            registration: self.registration.clone(),
            permits: self.permits.clone(),
            clock: self.host.clock.clone(),
            failures: self.failures.clone(),
        })
    }

    fn shared(&self) -> Option<&Shared> {
        self.issuer.as_ref()?.shared.as_ref()
    }

    fn follow_challenges(&mut self) {
        self.following = None;
        self.responder.replace(Vec::new());
        let Some(shared) = self.shared().cloned() else { return };
        tracing::info!(prefix = shared.prefix, "sharing certificates through the registry");

        let (guard, dropped) = oneshot::channel();
        self.following = Some(guard);
        let responder = self.responder.clone();
        let tasks = self.host.tasks.clone();
        self.host.tasks.critical("acme-challenges", async move {
            tokio::select! {
                biased;
                _ = dropped => {}
                _ = tasks.stopping() => {}
                never = shared.follow_challenges(&responder) => match never {},
            }
        });
    }

    async fn add_domains(&mut self, issuer: &Issuer) {
        let key = |name: &str| (issuer.config.directory.clone(), name.to_owned());
        let mut added = Vec::new();
        for name in &issuer.config.domains {
            match self.slots.get_mut(&key(name)) {
                Some(slot) => slot.is_configured = true,
                None => added.push(Domain::load(name, &issuer.store).await),
            }
        }

        // So that a balancer with an empty disk completes its first handshakes.
        if let Some(shared) = &issuer.shared {
            drop(timeout(PREFETCH_TIMEOUT, job::prefetch(shared, &issuer.store, &mut added)).await);
        }

        for domain in added {
            self.slots.insert(key(&domain.name), Slot { is_configured: true, domain, job: None });
        }
    }

    /// The certificates of the configured domains, in their order.
    pub(crate) fn certificates(&self) -> Vec<Certificate> {
        let Some(Issuer { config, .. }) = self.issuer.as_deref() else { return Vec::new() };
        let certificate = |name: &String| {
            let slot = self.slots.get(&(config.directory.clone(), name.clone()))?;
            Some(slot.domain.issued.as_ref()?.certificate.clone())
        };
        config.domains.iter().filter_map(certificate).collect()
    }

    /// Collects finished jobs and starts those that are due. Returns whether there is a new certificate.
    pub(crate) fn tick(&mut self) -> bool {
        let has_new = self.collect_jobs();
        self.slots.retain(|_, slot| slot.is_configured || slot.job.is_some());
        self.start_jobs();
        self.report();
        has_new
    }

    fn collect_jobs(&mut self) -> bool {
        let mut has_new = false;
        for slot in self.slots.values_mut() {
            match slot.job.as_mut().map(oneshot::Receiver::try_recv) {
                None | Some(Err(TryRecvError::Empty)) => continue,
                // The job panicked, perhaps after it had placed an order.
                Some(Err(TryRecvError::Closed)) => {
                    self.failures.inc();
                    slot.domain.run_at = self.host.clock.now() + schedule::BACKOFF_MAX;
                }
                Some(Ok(domain)) => {
                    has_new |= domain.pem() != slot.domain.pem();
                    slot.domain = domain;
                }
            }
            slot.job = None;
        }
        has_new
    }

    fn start_jobs(&mut self) {
        let Some(issuer) = &self.issuer else { return };
        let running = self.slots.values().filter(|slot| slot.job.is_some()).count();
        let idle = self.slots.values_mut().filter(|slot| slot.job.is_none());
        let mut due: Vec<&mut Slot> = idle.filter(|slot| job::is_needed(issuer, &slot.domain)).collect();
        due.sort_by_key(|slot| slot.domain.run_at);

        for slot in due.into_iter().take(JOBS_MAX.saturating_sub(running)) {
            let (mut result, receiver) = oneshot::channel();
            slot.job = Some(receiver);
            let issuer = issuer.clone();
            let domain = slot.domain.clone();
            self.host.tasks.connection("acme-job", async move {
                let job = Job { issuer: &issuer, domain };
                tokio::select! {
                    domain = Box::pin(job.run()) => drop(result.send(domain)),
                    // The balancer has stopped.
                    () = result.closed() => {}
                }
            });
        }
    }

    fn report(&self) {
        let domains = || self.slots.values().filter(|slot| slot.is_configured).map(|slot| &slot.domain);
        let missing = domains().filter(|domain| domain.issued.is_none()).count();
        self.missing.set(missing.try_into().unwrap_or(i64::MAX));

        let error = self.shared().and_then(|_| domains().find_map(|domain| domain.registry_error.as_deref()));
        let was_down = self.registry_down.set(error.is_some().into()) != 0;
        if let Some(error) = error.filter(|_| !was_down) {
            tracing::warn!(error, "cannot share certificates; serving the stored ones and ordering none");
        }
    }
}
