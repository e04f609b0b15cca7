//! The watch loop for one service: long-polls the registry, publishes and caches changes, and falls back when
//! it is unreachable.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;

use super::cache::{self, CachedInstances};
use super::wire::{self, Listed};
use super::{Discovery, Freshness, Instance, Snapshot, send_if_changed, static_snapshot};

/// How often a list with host names is compared with the resolver's cache.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(1);
/// The cache file's timestamp may lag the last response by `stale_max` divided by this.
const FILE_AGE_DIVISOR: u128 = 4;

/// The last response, and the age of its copy on disk.
struct LastResponse {
    cached: CachedInstances,
    /// The `since` in the file.
    saved_at: i64,
}

type Reading = Option<Result<Vec<Listed>, String>>;

impl Discovery {
    pub(super) async fn run_watch(&self, service: String, out: watch::Sender<Snapshot>) {
        let (path, (sender, readings)) = (wire::path(&service), watch::channel(None));
        let forward = |reading| drop(sender.send_replace(Some(reading)));
        tokio::select! {
            never = self.registries().follow(&path, wire::parse, forward) => match never {},
            () = self.publish_readings(&service, readings, &out) => {}
            _ = self.inner.host.tasks.stopping() => {}
        }
    }

    async fn publish_readings(
        &self,
        service: &str,
        mut readings: watch::Receiver<Reading>,
        out: &watch::Sender<Snapshot>,
    ) {
        let addresses = self.inner.host.node().static_services.get(service).into_iter().flatten();
        let fixed: Vec<Listed> = addresses.map(|address| Listed::fixed(service, address.clone())).collect();
        let (mut last, mut unresolved) = (self.load(service).await, Vec::new());
        loop {
            let reading = readings.borrow_and_update().clone().and_then(Result::ok);
            match (&reading, &last) {
                (Some(listed), _) => {
                    let instances = self.resolve(listed, &mut unresolved).await;
                    self.publish(service, instances, &mut last, out).await;
                }
                (None, Some(last)) => self.fall_back(service, last, out),
                (None, None) if fixed.is_empty() => {}
                (None, None) => {
                    send_if_changed(out, static_snapshot(self.resolve(&fixed, &mut unresolved).await));
                }
            }
            let has_names = reading.as_ref().unwrap_or(&fixed).iter().any(|listed| literal(listed).is_none());
            tokio::select! {
                _ = readings.changed() => {}
                () = tokio::time::sleep(RESOLVE_INTERVAL), if has_names => {}
            }
        }
    }

    /// Gives each instance the first address of its name. `unresolved` holds the errors already logged.
    async fn resolve(&self, all: &[Listed], unresolved: &mut Vec<String>) -> Vec<Instance> {
        let names = all.iter().filter(|listed| literal(listed).is_none());
        let resolved = join_all(names.map(|listed| self.inner.resolver.resolve(&listed.address))).await;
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

    async fn load(&self, service: &str) -> Option<LastResponse> {
        let dir = self.inner.settings.cache_dir.clone();
        let name = service.to_owned();
        let cached = self.inner.host.tasks.blocking(move || cache::load(&dir, &name)).await.ok().flatten()?;
        Some(LastResponse { saved_at: cached.since, cached })
    }

    async fn publish(
        &self,
        service: &str,
        instances: Vec<Instance>,
        last: &mut Option<LastResponse>,
        out: &watch::Sender<Snapshot>,
    ) {
        let fresh = Snapshot { instances: instances.as_slice().into(), freshness: Freshness::Fresh };
        send_if_changed(out, fresh);
        let now = self.inner.host.clock.wall();
        if let Some(previous) = last
            && previous.cached.instances == instances
        {
            // Unchanged list: update the timestamp in memory, and occasionally in the file, so that a cold
            // start does not treat a stable list as expired.
            previous.cached.since = now.0;
            let file_ms_max = self.inner.settings.config.stale_max.as_millis() / FILE_AGE_DIVISOR;
            if u128::try_from(now.0.saturating_sub(previous.saved_at)).unwrap_or(0) < file_ms_max {
                return;
            }
        }
        let cached = CachedInstances::new(now, instances);
        *last = Some(LastResponse { cached: cached.clone(), saved_at: now.0 });
        let dir = self.inner.settings.cache_dir.clone();
        let name = service.to_owned();
        match self.inner.host.tasks.blocking(move || cache::save(&dir, &name, &cached)).await {
            Ok(Ok(())) => {}
            Ok(Err(e)) => {
                tracing::warn!(service, error = %e, "cannot cache the instances for starting without a registry");
            }
            Err(e) => tracing::warn!(service, error = %e, "cannot cache the instances"),
        }
    }

    fn fall_back(&self, service: &str, last: &LastResponse, out: &watch::Sender<Snapshot>) {
        let now = self.inner.host.clock.wall();
        let next = self.inner.settings.without_registry(&last.cached, now);
        let is_expired = next.freshness == Freshness::Expired;
        let changed = send_if_changed(out, next);
        if changed && is_expired {
            tracing::error!(
                service,
                "registry unreachable for longer than stale_max, returning no instances (fail-closed)"
            );
        }
    }
}

fn literal(listed: &Listed) -> Option<SocketAddr> {
    listed.address.parse().ok()
}
