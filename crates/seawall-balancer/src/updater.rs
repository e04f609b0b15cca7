//! Applies configurations, and rebuilds the routing table whenever a service's instances, a host name's
//! addresses or a certificate file change.
//!
//! A configuration is applied whole or not at all: everything that can fail (reading files, binding ports)
//! happens before anything is swapped.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use seawall_cluster::kubernetes::PREFIX;
use seawall_cluster::{Discovery, Freshness, Snapshot};
use seawall_net::host::{Drained, Host};
use tokio::sync::{Notify, watch};
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::acme;
use crate::anycast::Withdrawn;
use crate::backend_metrics::BackendMetrics;
use crate::config::Config;
use crate::exchange::Balancer;
use crate::files::{Files, TlsState};
use crate::frontends::Frontends;
use crate::geodns::{self, Steering};
use crate::kernel_l4;
use crate::kubernetes::Kubernetes;
use crate::live::{Controller, Overrides};
use crate::resolver::{Resolved, Resolver, system_lookup};
use crate::table::{Table, TableBuilder};
use crate::traffic::export::PoolMetrics;

/// Minimum time between rebuilds: restarting a service with 1,000 instances produces 1,000 changes.
const REBUILD_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// How long a configuration waits for the addresses of its new services and host names, so that its first
/// requests do not meet an empty pool. A registry on the same network responds within milliseconds.
const DISCOVERY_TIMEOUT: Duration = Duration::from_millis(250);
/// Longer, because no list of pods is cached on disk.
const KUBERNETES_TIMEOUT: Duration = Duration::from_secs(2);
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often files are checked for changes, and the connection gauge is updated.
const TICK: Duration = Duration::from_secs(1);
const DRAIN_POLL: Duration = Duration::from_millis(10);

pub(crate) struct Updater {
    host: Host,
    balancer: Arc<Balancer>,
    pub(crate) frontends: Frontends,
    pub(crate) geodns: Arc<Steering>,
    pub(crate) dns_sockets: geodns::Sockets,
    /// Notified when the table is replaced.
    table_changed: Arc<Notify>,
    config: Arc<Config>,
    tls: TlsState,
    acme: acme::Manager,
    files: Arc<Files>,
    /// The problems of the last attempt to reload changed files, which are logged once.
    file_errors: Vec<String>,
    builder: TableBuilder,
    overrides: Overrides,
    discovery: Discovery,
    kubernetes: Kubernetes,
    services: BTreeMap<String, watch::Receiver<Snapshot>>,
    resolver: Resolver,
}

impl Updater {
    pub(crate) fn new(
        host: &Host,
        balancer: Arc<Balancer>,
        frontends: Frontends,
        discovery: Discovery,
        table_changed: Arc<Notify>,
        acme_dir: PathBuf,
    ) -> Updater {
        let tls = TlsState::new(host.clock.clone());
        let geodns = Steering::start(balancer.clone(), host);
        let responder =
            acme::Responder::new(balancer.acme_tokens.clone(), tls.certificates.clone(), geodns.clone());
        Updater {
            dns_sockets: geodns::Sockets::new(host, geodns.clone(), frontends.workers()),
            geodns,
            acme: acme::Manager::new(host, acme_dir, responder, discovery.registries().clone()),
            host: host.clone(),
            config: balancer.table().config.clone(),
            balancer,
            frontends,
            table_changed,
            tls,
            files: Arc::default(),
            file_errors: Vec::new(),
            builder: TableBuilder::new(host.seed),
            overrides: Overrides::default(),
            discovery,
            kubernetes: Kubernetes::default(),
            services: BTreeMap::new(),
            resolver: Resolver::new(host.tasks.clone(), system_lookup),
        }
    }

    /// Makes `config`, which must have passed [`Config::check`], the current configuration.
    ///
    /// # Errors
    /// The problems with its files, ports or kernel rules. Nothing has changed then.
    pub(crate) async fn apply(&mut self, config: Arc<Config>) -> Result<(), Vec<String>> {
        let (own_config, tls, previous) = (config.clone(), self.tls.clone(), self.files.clone());
        let loading = self.host.tasks.blocking(move || Files::load(&own_config, &tls, &previous));
        let files = loading.await.map_err(|panic| vec![panic.to_string()])??;
        self.install(config, files).await?;
        self.set_file_errors(Vec::new());
        Ok(())
    }

    async fn install(&mut self, config: Arc<Config>, files: Files) -> Result<(), Vec<String>> {
        if config.kernel_l4 != self.config.kernel_l4 {
            kernel_l4::check(&config).await.map_err(|error| vec![error])?;
        }
        let kubernetes = self.kubernetes.configured(&config, &self.host);
        let kubernetes = kubernetes.map_err(|error| vec![format!("balancer.kubernetes: {error}")])?;
        let current = self.frontends.addresses().next().map(|_| &*self.config);
        let dns = self.dns_sockets.bind(&config, current).map_err(|error| vec![error])?;
        let bound = match self.frontends.bind(&config) {
            Ok(bound) => bound,
            Err(error) => {
                self.dns_sockets.release(dns);
                if self.host.plants.has("partial-reload") {
                    self.config = config.clone();
                    self.rebuild();
                }
                return Err(vec![error]);
            }
        };
        (self.config, self.files) = (config, Arc::new(files));
        if kubernetes.access != self.kubernetes.access {
            self.services.retain(|name, _| !name.starts_with(PREFIX));
        }
        self.kubernetes = kubernetes;
        self.discover().await;
        self.acme.configure(&self.config, &self.files).await;
        self.install_certificates();
        self.rebuild();
        self.frontends.commit(&self.config, &self.files, bound).await;
        self.dns_sockets.commit(&self.config, dns).await;
        Ok(())
    }

    fn install_certificates(&self) {
        let certificates = [self.files.certificates.clone(), self.acme.certificates()].concat();
        let wall = self.host.clock.wall();
        for certificate in certificates.iter().filter(|certificate| certificate.not_after() < wall) {
            tracing::warn!(names = ?certificate.names(), expired = %certificate.not_after(), "certificate has expired");
        }
        let expiry = certificates.iter().map(|certificate| certificate.not_after().0 / 1000).min();
        self.balancer.metrics.certificate_expiry.set(expiry.unwrap_or(0));
        self.tls.certificates.replace(certificates);
    }

    /// Watches the services and host names of the configuration, and waits briefly for the new ones.
    async fn discover(&mut self) {
        let config = self.config.clone();
        let mut unresolved = self.resolver.watch(&config.host_names(), config.resolve_interval);
        let names = config.services();
        self.services.retain(|name, _| names.contains(name.as_str()));
        let mut new = Vec::new();
        let mut limit = DISCOVERY_TIMEOUT;
        for name in names {
            self.services.entry(name.to_owned()).or_insert_with(|| {
                let watching = if let Some(pods) = self.kubernetes.watch(name) {
                    limit = KUBERNETES_TIMEOUT;
                    pods
                } else {
                    self.discovery.watch_with_fallback(name)
                };
                new.push(watching.clone());
                watching
            });
        }
        let all_discovered = async {
            for service in &mut new {
                drop(service.wait_for(|snapshot| snapshot.freshness != Freshness::Unknown).await);
            }
        };
        drop(timeout(limit, all_discovered).await);
        let all_resolved = async {
            while !unresolved.is_empty()
                && let Some(resolved) = self.resolver.next().await
            {
                unresolved.remove(&resolved.0);
                self.record(resolved);
            }
        };
        drop(timeout(RESOLVE_TIMEOUT, all_resolved).await);
    }

    /// Returns whether the name's addresses changed.
    fn record(&mut self, (name, addresses): Resolved) -> bool {
        addresses.is_some_and(|addresses| self.builder.update_host(&name, &addresses))
    }

    /// Returns whether the node's certificate has been reloaded.
    fn record_peer_tls(&mut self) -> bool {
        self.host.node().tls.as_ref().is_some_and(|tls| self.builder.update_peer_tls(tls))
    }

    fn rebuild(&mut self) {
        self.record_peer_tls();
        for (name, snapshots) in &mut self.services {
            self.builder.update_service(name, &snapshots.borrow_and_update());
        }
        let now = self.host.clock.now();
        let mut table = self.builder.build(&self.config, &self.files, now);
        // Before the table is in use, so that a drained backend that rejoins a pool gets no request.
        if self.overrides.apply(&table, now) {
            table = self.builder.build_reweighted(&self.config, &self.files, now);
        }
        self.balancer.replace_table(table);
        self.geodns.refresh();
        self.table_changed.notify_one();
    }

    pub(crate) fn table(&self) -> Arc<Table> {
        self.balancer.table()
    }

    pub(crate) fn set_overrides(&mut self, overrides: Overrides) {
        self.overrides = overrides;
        self.rebuild();
    }

    /// Applies the current configuration again if one of its files has changed.
    async fn reload_files(&mut self) {
        let errors = self.install_changed_files().await.err().unwrap_or_else(|| self.files.errors.clone());
        if !errors.is_empty() && errors != self.file_errors {
            tracing::error!(problems = errors.join("; "), "changed files rejected, keeping the loaded ones");
        }
        self.set_file_errors(errors);
    }

    async fn install_changed_files(&mut self) -> Result<(), Vec<String>> {
        let config = self.config.clone();
        let tls = self.tls.clone();
        let previous = self.files.clone();
        let loading = self.host.tasks.blocking(move || {
            // An error can end without a change of the file, as a lack of file descriptors does.
            let is_needed = previous.are_outdated() || !previous.errors.is_empty();
            is_needed.then(|| Files::reload(&config, &tls, &previous)).transpose()
        });

        let loaded = loading.await.map_err(|panic| vec![panic.to_string()])??;
        if let Some(files) = loaded.filter(|files| !files.is_same_as(&self.files)) {
            self.install(self.config.clone(), files).await?;
            tracing::info!(rejected = self.files.errors.len(), "changed files reloaded");
        }
        Ok(())
    }

    fn set_file_errors(&mut self, errors: Vec<String>) {
        self.balancer.metrics.files_rejected.set((!errors.is_empty()).into());
        self.geodns.set_file_errors(errors.clone());
        self.file_errors = errors;
    }

    /// Follows all changes until the system stops, then drains the listeners.
    pub(crate) async fn run(mut self, mut controller: Controller, withdrawn: Withdrawn) -> Drained {
        let tasks = self.host.tasks.clone();
        let mut backend_metrics = BackendMetrics::new(&self.host.metrics);
        let pool_metrics = PoolMetrics::new(&self.host.metrics);
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let grace = loop {
            tokio::select! {
                event = controller.next() => controller.handle(event, &mut self).await,
                () = any_changed(&mut self.services) => {
                    self.rebuild();
                    tasks.sleep(REBUILD_INTERVAL_MIN).await;
                }
                Some(resolved) = self.resolver.next() => {
                    if self.record(resolved) {
                        self.rebuild();
                    }
                }
                _ = ticks.tick() => {
                    self.balancer.metrics.connections.set(self.frontends.connections().try_into().unwrap_or(i64::MAX));
                    self.balancer.observe_traffic(self.host.seed, self.host.clock.now(), self.host.clock.wall());
                    backend_metrics.update(&self.table(), self.host.clock.now());
                    pool_metrics.update(&self.table(), self.host.clock.now());
                    self.reload_files().await;
                    self.dns_sockets.scan();
                    if self.record_peer_tls() {
                        self.rebuild();
                    }
                    if self.acme.tick() {
                        self.install_certificates();
                    }
                    controller.load_overrides(&mut self).await;
                }
                grace = tasks.stopping() => break grace,
            }
        };
        let deadline = self.host.clock.now() + grace;
        // Routers send new connections until they have seen the withdrawal. Open ones keep half of the time.
        drop(timeout(grace / 2, withdrawn).await);
        // The ports are freed at once, so that a successor can start while streams finish.
        tokio::join!(self.frontends.close_all(), self.dns_sockets.close_all());
        let drained = async {
            while self.frontends.connections() > 0 {
                tokio::time::sleep(DRAIN_POLL).await;
            }
        };
        drop(timeout(deadline.since(self.host.clock.now()), drained).await);
        Drained { left: self.frontends.connections() }
    }
}

/// Waits until any service has a new instance list. A service whose watcher has ended keeps its last list.
async fn any_changed(services: &mut BTreeMap<String, watch::Receiver<Snapshot>>) {
    type Change<'a> = Pin<Box<dyn Future<Output = bool> + Send + 'a>>;
    let mut pending: Vec<Change<'_>> =
        services.values_mut().map(|s| Box::pin(async { s.changed().await.is_ok() }) as Change<'_>).collect();
    poll_fn(|cx| {
        let mut changed = false;
        pending.retain_mut(|change| match change.as_mut().poll(cx) {
            Poll::Ready(has_changed) => {
                changed |= has_changed;
                false
            }
            Poll::Pending => true,
        });
        if changed { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}
