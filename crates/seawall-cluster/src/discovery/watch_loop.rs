//! The watch loop for one service: long-polls the registry, publishes and caches changes, and falls back when
//! it is unreachable.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use seawall_net::node::ServiceOptions;
use seawall_policy::Mono;
use tokio::sync::watch;

use super::cache::{self, CachedInstances};
use super::wire::{self, Listed};
use super::{
    DATACENTER_KEY, Discovery, Freshness, Instance, Snapshot, fallback, send_if_changed, static_snapshot,
};

/// How often a list with host names is compared with the resolver's cache.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(1);
/// The cache file's timestamp may lag the last response by `stale_max` divided by this.
const FILE_AGE_DIVISOR: u128 = 4;
/// Probes confirm a list while its blocking query waits: for up to a minute, and until this long before the error.
const DETECTION_MS: i64 = 2_500;
const WAIT_MS: i64 = 60_000;

/// The last response, and the age of its copy on disk.
struct LastResponse {
    cached: CachedInstances,
    /// The `since` in the file.
    saved_at: i64,
}

pub(super) type Reading = Option<Result<Vec<Listed>, String>>;

/// An outage as far as it has been logged.
struct Outage {
    since: Mono,
    logged: Option<Freshness>,
}

pub(super) struct Watch {
    discovery: Discovery,
    service: String,
    options: ServiceOptions,
    /// Off for a system that watches its own peers: it also runs alone, without any registry.
    logs_outages: bool,
    out: watch::Sender<Snapshot>,
}

impl Watch {
    pub(super) fn new(
        discovery: Discovery,
        service: &str,
        with_fallback: bool,
        out: watch::Sender<Snapshot>,
    ) -> Watch {
        let own = discovery.inner.host.node().services.get(service).cloned();
        let logs_outages = with_fallback || own.is_some();
        let mut options = own.unwrap_or_default();
        options.fallback &= with_fallback;
        Watch { discovery, service: service.to_owned(), options, logs_outages, out }
    }

    pub(super) async fn run(self) {
        let inner = &self.discovery.inner;
        let path = wire::path(&self.service) + if self.options.fallback { "&fallback" } else { "" };
        let remote = inner.fallback_registries.as_ref().filter(|_| self.options.fallback);
        let (sender, readings) = watch::channel(None);
        tokio::select! {
            never = fallback::follow(&inner.registries, remote, &path, &sender) => match never {},
            () = self.publish_readings(readings) => {}
            _ = inner.host.tasks.stopping() => {}
        }
    }

    async fn publish_readings(&self, mut readings: watch::Receiver<Reading>) {
        let (host, service) = (&self.discovery.inner.host, &self.service);
        let addresses = host.node().static_services.get(service).into_iter().flatten();
        let fixed: Vec<Listed> = addresses.map(|address| Listed::fixed(service, address.clone())).collect();
        let (mut last, mut unresolved, mut outage) = (self.load().await, Vec::new(), None);
        loop {
            let reading = readings.borrow_and_update().clone();
            let (reading, reason) = match reading.transpose() {
                Ok(reading) => (reading, None),
                Err(reason) => (None, Some(reason)),
            };
            match (&reading, &mut last) {
                (Some(listed), _) => {
                    let mut instances = self.resolve(listed, &mut unresolved).await;
                    self.discovery.hide_original(service, &mut instances).await;
                    self.publish(instances, &mut last).await;
                }
                (None, Some(last)) => self.use_cache(&mut last.cached, reason.is_some()),
                (None, None) if fixed.is_empty() => {}
                (None, None) => {
                    send_if_changed(&self.out, static_snapshot(self.resolve(&fixed, &mut unresolved).await));
                }
            }
            self.log_outage(&mut outage, reason.as_deref());
            let has_names = reading.as_ref().unwrap_or(&fixed).iter().any(|listed| literal(listed).is_none());
            tokio::select! {
                _ = readings.changed() => {}
                () = tokio::time::sleep(RESOLVE_INTERVAL), if has_names || reason.is_some() => {}
            }
        }
    }

    /// Gives each instance the first address of its name. `unresolved` holds the errors already logged.
    async fn resolve(&self, all: &[Listed], unresolved: &mut Vec<String>) -> Vec<Instance> {
        let names = all.iter().filter(|listed| literal(listed).is_none());
        let resolver = &self.discovery.inner.resolver;
        let resolved = join_all(names.map(|listed| resolver.resolve(&listed.address))).await;
        let errors: Vec<String> = resolved.iter().filter_map(|result| result.clone().err()).collect();
        for error in errors.iter().filter(|error| !unresolved.contains(error)) {
            tracing::warn!(error, "skipping an instance until its name resolves");
        }
        *unresolved = errors;
        let mut resolved = resolved.into_iter().map(|result| result.ok()?.first().copied());
        all.iter()
            .filter_map(|listed| Some(listed.at(literal(listed).or_else(|| resolved.next()?)?)))
            .collect()
    }

    /// A list that may be from another datacenter has its own file, which a local watch never reads.
    fn cache_name(&self) -> String {
        self.service.clone() + if self.options.fallback { "?fallback" } else { "" }
    }

    async fn load(&self) -> Option<LastResponse> {
        let inner = &self.discovery.inner;
        let (dir, name) = (inner.settings.cache_dir.clone(), self.cache_name());
        let mut cached = inner.host.tasks.blocking(move || cache::load(&dir, &name)).await.ok().flatten()?;
        self.discovery.hide_original(&self.service, &mut cached.instances).await;
        Some(LastResponse { saved_at: cached.since, cached })
    }

    async fn publish(&self, instances: Vec<Instance>, last: &mut Option<LastResponse>) {
        let (inner, service) = (&self.discovery.inner, &self.service);
        if self.options.fallback {
            self.log_move(&instances);
        }
        send_if_changed(
            &self.out,
            Snapshot { instances: instances.as_slice().into(), freshness: Freshness::Fresh },
        );
        let now = inner.host.clock.wall();
        if let Some(previous) = last
            && previous.cached.instances == instances
        {
            // Unchanged list: update the timestamp in memory, and occasionally in the file, so that a cold
            // start does not treat a stable list as expired.
            previous.cached.since = now.0;
            let stale_max = self.options.stale_max.unwrap_or(inner.settings.config.stale_max);
            let file_ms_max = stale_max.as_millis() / FILE_AGE_DIVISOR;
            if u128::try_from(now.0.saturating_sub(previous.saved_at)).unwrap_or(0) < file_ms_max {
                return;
            }
        }
        let cached = CachedInstances::new(now, instances);
        *last = Some(LastResponse { cached: cached.clone(), saved_at: now.0 });
        let (dir, name) = (inner.settings.cache_dir.clone(), self.cache_name());
        match inner.host.tasks.blocking(move || cache::save(&dir, &name, &cached)).await {
            Ok(Ok(())) => {}
            Ok(Err(e)) => {
                tracing::warn!(service, error = %e, "cannot cache the instances for starting without a registry");
            }
            Err(e) => tracing::warn!(service, error = %e, "cannot cache the instances"),
        }
    }

    fn use_cache(&self, cached: &mut CachedInstances, has_failed: bool) {
        let inner = &self.discovery.inner;
        let now = inner.host.clock.wall();
        if has_failed && self.out.borrow().freshness == Freshness::Fresh {
            cached.since = (now.0 - DETECTION_MS).clamp(cached.since, cached.since.saturating_add(WAIT_MS));
        }
        send_if_changed(&self.out, inner.settings.without_registry(&self.options, cached, now));
    }

    fn log_move(&self, instances: &[Instance]) {
        let datacenter = |instances: &[Instance]| instances.first()?.meta.get(DATACENTER_KEY).cloned();
        let (service, previous) = (&self.service, datacenter(&self.out.borrow().instances));
        match datacenter(instances) {
            current if current == previous => {}
            Some(datacenter) => {
                tracing::warn!(service, datacenter, "using the instances of another datacenter")
            }
            None => tracing::info!(service, "no longer using the instances of another datacenter"),
        }
    }

    /// Logs once what callers get during an outage. `reason` is `None` outside one.
    fn log_outage(&self, outage: &mut Option<Outage>, reason: Option<&str>) {
        let Some(reason) = reason else { return *outage = None };
        let (service, now) = (&self.service, self.discovery.inner.host.clock.now());
        let (outage, freshness) =
            (outage.get_or_insert(Outage { since: now, logged: None }), self.out.borrow().freshness);
        let is_lasting = self.logs_outages && now.since(outage.since) >= fallback::OUTAGE_MIN;
        if !(is_lasting || freshness == Freshness::Expired)
            || outage.logged.replace(freshness) == Some(freshness)
        {
            return;
        }
        match freshness {
            Freshness::Fresh => {}
            Freshness::Cached { .. } => {
                tracing::warn!(service, reason, "discovery failed, using the cached instances")
            }
            Freshness::Static => {
                tracing::warn!(service, reason, "discovery failed, using the static instances")
            }
            Freshness::Unknown => tracing::error!(service, reason, "discovery failed, no fallback"),
            Freshness::Expired => tracing::error!(
                service,
                reason,
                "discovery failed for longer than stale_max, returning no instances (fail-closed)"
            ),
        }
    }
}

fn literal(listed: &Listed) -> Option<SocketAddr> {
    listed.address.parse().ok()
}
