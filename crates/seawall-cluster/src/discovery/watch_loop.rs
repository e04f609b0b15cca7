//! The watch loop for one service: long-polls the registry, publishes and caches changes, and falls back when
//! it is unreachable.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use seawall_net::host::chain;
use seawall_policy::{Mono, Outcome, Rng, retry};
use tokio::sync::watch;

use super::cache::{self, CachedInstances};
use super::{Discovery, Freshness, Instance, Snapshot, wire};
use crate::pool::{Pool, Selection};

/// How long the registry may hold a blocking query. It adds up to 1/16 as jitter.
const WAIT: Duration = Duration::from_secs(60);
/// Timeout of a blocking query: `WAIT`, the jitter and time for the response.
const BLOCKING_QUERY_TIMEOUT: Duration = Duration::from_secs(70);
/// Timeout of a non-blocking query, including the connect. Short, so that a dead registry host does not delay
/// failover.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Largest response body read: 100,000 instances of about 1 KiB.
const BODY_MAX: usize = 128 * 1024 * 1024;
/// Minimum time between queries, so that a registry that always responds immediately is not hammered.
const QUERY_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Polling interval for a registry that returns no index and so does not support blocking queries.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The cache file's timestamp may lag the last response by `stale_max` divided by this.
const FILE_AGE_DIVISOR: u128 = 4;

/// The last response, and the age of its copy on disk.
struct LastResponse {
    cached: CachedInstances,
    /// The `since` in the file.
    saved_at: i64,
}

/// The registry to query next, and the index to block on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct WatchCursor {
    registry_index: usize,
    /// Valid only for the current registry. Another has its own index, and would block until that reached
    /// this value.
    index: u64,
}

impl WatchCursor {
    fn select_registry(&mut self, registries: &Pool, now: Mono) -> Option<Selection> {
        let (selected_index, selection) = registries.choose_from(self.registry_index, now)?;
        if selected_index != self.registry_index {
            *self = WatchCursor { registry_index: selected_index, index: 0 };
        }
        Some(selection)
    }
}

impl Discovery {
    pub(super) async fn run_watch(&self, service: String, out: watch::Sender<Snapshot>) {
        let tasks = &self.0.host.tasks;
        let mut last = self.load(&service).await;
        if last.is_some() {
            self.fall_back(&service, last.as_ref(), &out);
        }
        let registries = self.0.settings.config.registry.len();
        let mut failures: u32 = 0;
        // Stick to a registry that responds; move to the next only after a failure.
        let mut cursor = WatchCursor { registry_index: 0, index: 0 };
        let mut rng = Rng::new(self.0.host.seed ^ hash_name(&service));
        loop {
            // The coarse clock is enough, as in `report_outcome`: breaker windows are seconds long and
            // latency is not measured.
            let now = self.0.host.clock.coarse();
            let Some(selection) = cursor.select_registry(&self.0.registries, now) else { return };
            let registry = selection.addr();
            let result = tokio::select! {
                result = self.query(registry, &service, cursor.index) => result,
                _ = tasks.stopping() => return,
            };
            self.report_outcome(selection, result.is_ok());
            let pause = match result {
                Ok(response) => {
                    if failures > 0 {
                        tracing::info!(service, %registry, "registry reachable again");
                    }
                    failures = 0;
                    // An index that goes backwards means that the registry was restored: reset it, as Consul
                    // recommends.
                    cursor.index = if response.index < cursor.index { 0 } else { response.index };
                    self.publish(&service, response.instances, &mut last, &out).await;
                    if response.index == 0 { POLL_INTERVAL } else { QUERY_INTERVAL_MIN }
                }
                Err(reason) => {
                    failures = failures.saturating_add(1);
                    cursor = WatchCursor { registry_index: cursor.registry_index + 1, index: 0 };
                    if failures == 1 {
                        tracing::warn!(service, %registry, reason, "registry unreachable, using the last known instances");
                    }
                    // The list stays fresh until every registry has failed.
                    if failures as usize >= registries {
                        self.fall_back(&service, last.as_ref(), &out);
                    }
                    back_off(failures, &mut rng)
                }
            };
            if !tasks.sleep(pause).await {
                return;
            }
        }
    }

    async fn load(&self, service: &str) -> Option<LastResponse> {
        let dir = self.0.settings.cache_dir.clone();
        let name = service.to_owned();
        let cached = self.0.host.tasks.blocking(move || cache::load(&dir, &name)).await.ok().flatten()?;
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
        let now = self.0.host.clock.wall();
        if let Some(previous) = last
            && previous.cached.instances == instances
        {
            // Unchanged list: update the timestamp in memory, and occasionally in the file, so that a cold
            // start does not treat a stable list as expired.
            previous.cached.since = now.0;
            let file_ms_max = self.0.settings.config.stale_max.as_millis() / FILE_AGE_DIVISOR;
            if u128::try_from(now.0.saturating_sub(previous.saved_at)).unwrap_or(0) < file_ms_max {
                return;
            }
        }
        let cached = CachedInstances::new(now, instances);
        *last = Some(LastResponse { cached: cached.clone(), saved_at: now.0 });
        let dir = self.0.settings.cache_dir.clone();
        let name = service.to_owned();
        match self.0.host.tasks.blocking(move || cache::save(&dir, &name, &cached)).await {
            Ok(Ok(())) => {}
            Ok(Err(e)) => {
                tracing::warn!(service, error = %e, "cannot cache the instances for starting without a registry");
            }
            Err(e) => tracing::warn!(service, error = %e, "cannot cache the instances"),
        }
    }

    fn fall_back(&self, service: &str, last: Option<&LastResponse>, out: &watch::Sender<Snapshot>) {
        let now = self.0.host.clock.wall();
        let next = self.0.settings.without_registry(service, last.map(|m| &m.cached), now);
        let is_expired = next.freshness == Freshness::Expired;
        let changed = send_if_changed(out, next);
        if changed && is_expired {
            tracing::error!(
                service,
                "registry unreachable for longer than stale_max, returning no instances (fail-closed)"
            );
        }
    }

    async fn query(&self, registry: SocketAddr, service: &str, index: u64) -> Result<QueryResponse, String> {
        let name = utf8_percent_encode(service, NON_ALPHANUMERIC);
        let path = format!("/v1/health/service/{name}?passing&index={index}&wait={}s", WAIT.as_secs());
        let request = self.0.settings.request(Method::GET, registry, &path);
        let request = request.body(Bytes::new()).map_err(|e| e.to_string())?;
        let timeout = if index == 0 { QUERY_TIMEOUT } else { BLOCKING_QUERY_TIMEOUT };
        let response =
            self.0.client.call(registry, request, timeout, BODY_MAX).await.map_err(|e| chain(&e))?;
        if response.status() != StatusCode::OK {
            return Err(format!("registry returned {}", response.status()));
        }
        let index = response.headers().get("x-consul-index");
        let index = index.and_then(|v| v.to_str().ok()?.parse().ok()).unwrap_or(0);
        let instances = wire::instances(response.body()).map_err(|e| e.to_string())?;
        Ok(QueryResponse { index, instances })
    }

    /// Reports a call's outcome to the registry's breaker.
    pub(super) fn report_outcome(&self, selection: Selection, is_success: bool) {
        let registry = selection.addr();
        let outcome = if is_success { Outcome::Success } else { Outcome::Failed };
        if let Some(change) = selection.report(outcome, self.0.host.clock.coarse()) {
            let (from, to) = (change.from.as_str(), change.to.as_str());
            tracing::info!(%registry, from, to, "breaker changed state");
        }
    }
}

/// Wakes the watchers only if the snapshot differs, and returns whether it did.
fn send_if_changed(out: &watch::Sender<Snapshot>, next: Snapshot) -> bool {
    out.send_if_modified(|current| {
        let changed = *current != next;
        *current = next;
        changed
    })
}

struct QueryResponse {
    index: u64,
    instances: Vec<Instance>,
}

/// Backoff of 100, 500 and 2,000 ms with full jitter, so that a fleet does not reconnect all at once. The
/// last step repeats indefinitely, because no single caller is waiting on this loop.
pub(crate) fn back_off(failures: u32, rng: &mut Rng) -> Duration {
    const STEPS: u32 = 3;
    let policy = retry::Policy { attempts: STEPS + 1, within: Duration::MAX, ..retry::Policy::discovery() };
    let step = failures.clamp(1, STEPS);
    match policy.next(step, Outcome::Unreachable, true, Duration::ZERO, Duration::MAX, rng) {
        retry::Next::Again { after, .. } | retry::Next::Elsewhere { after, .. } => {
            after.max(QUERY_INTERVAL_MIN)
        }
        // The loop continues even if the policy gives up.
        retry::Next::Stop(_) => Duration::from_secs(2),
    }
}

/// A cheap hash that gives each watch in a process different jitter.
fn hash_name(service: &str) -> u64 {
    service.bytes().fold(0, |h, b| h.rotate_left(7) ^ u64::from(b))
}

#[cfg(test)]
mod tests {
    use seawall_policy::breaker::Policy;

    use super::*;

    const fn at(seconds: u64) -> Mono {
        Mono(seconds * 1_000_000_000)
    }

    #[test]
    fn failover_resets_index_and_sticks_to_new_registry() {
        let addr = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let registries = Pool::new(Policy::ratio_or_consecutive());
        registries.set([addr(1), addr(2)]);
        // Other watches have found the first registry dead.
        for _ in 0..5 {
            let (_, selection) = registries.choose_from(0, at(1)).unwrap();
            selection.report(Outcome::Failed, at(1));
        }
        let mut cursor = WatchCursor { registry_index: 0, index: 70 };
        let selection = cursor.select_registry(&registries, at(2)).unwrap();
        assert_eq!((selection.addr(), cursor), (addr(2), WatchCursor { registry_index: 1, index: 0 }));
        selection.report(Outcome::Success, at(2));
        cursor.index = 9;
        // The first registry may be probed again, but this watch stays with the second.
        assert_eq!(cursor.select_registry(&registries, at(60)).unwrap().addr(), addr(2));
        assert_eq!(cursor, WatchCursor { registry_index: 1, index: 9 });
    }
}
