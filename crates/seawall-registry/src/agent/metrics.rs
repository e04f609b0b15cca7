//! The agent's Prometheus metrics, besides those of its private registry.

use seawall_net::telemetry::{Counter, Gauge, Scope};

pub(super) struct Metrics {
    pub(super) servers_reachable: Gauge,
    pub(super) in_sync: Gauge,
    pub(super) sync_failures: Counter,
    pub(super) waiting_clients: Gauge,
    pub(super) cache_hits: Counter,
    pub(super) stale_responses: Counter,
    pub(super) cache_entries: Gauge,
    pub(super) cache_bytes: Gauge,
}

impl Metrics {
    pub(super) fn new(scope: &Scope) -> Metrics {
        Metrics {
            servers_reachable: scope.gauge("servers_reachable", "1 while a server with a leader responds"),
            in_sync: scope
                .gauge("in_sync", "1 while the servers accept this node, its services and its checks"),
            sync_failures: scope.counter("sync_failures", "Attempts to update the servers that failed"),
            waiting_clients: scope.gauge("waiting_clients", "Blocking queries that wait on a shared one"),
            cache_hits: scope
                .counter("cache_hits", "Reads with ?cached that needed no request to the servers"),
            stale_responses: scope
                .counter("stale_responses", "Reads served from the cache because no server responded"),
            cache_entries: scope.gauge("cache_entries", "Responses in the cache"),
            cache_bytes: scope.gauge("cache_bytes", "Size of the responses in the cache"),
        }
    }
}
