//! Seawall's published measurements: the capacity where neither the user nor live metrics give one.

use super::costs;

pub(super) struct Published {
    pub(super) system: &'static str,
    /// CPU time per operation.
    pub(super) micros: f64,
    pub(super) operation: &'static str,
    /// The page that has the figure.
    pub(super) page: &'static str,
}

#[rustfmt::skip]
pub(super) const SERVICES: [Published; 5] = [
    Published { system: "balancer", micros: costs::BALANCER, operation: "a small GET over TLS", page: "docs/internals/benchmarks.md" },
    Published { system: "links", micros: costs::LINKS, operation: "a cached redirect", page: "docs/internals/benchmarks.md" },
    Published { system: "chat", micros: costs::CHAT, operation: "a message to 10 sessions", page: "docs/operations/scaling.md" },
    Published { system: "graph", micros: costs::GRAPH, operation: "an HTTP request, 1% writes", page: "docs/operations/scaling.md" },
    Published { system: "feed", micros: costs::FEED, operation: "a home page", page: "docs/operations/scaling.md" },
];

/// The default of `chat.connections_max`: a limit, not a measurement.
pub(super) const CHAT_CONNECTIONS: f64 = 100_000.0;
/// Per shard, whatever its cores, because a shard commits one transaction at a time.
pub(super) const SHARD_WRITES: (f64, &str) =
    (1e6 / costs::SHARD_WRITE, "durable ASSOC.ADD per CPU-second, docs/internals/benchmarks.md");
/// Per core.
pub(super) const REPLICA_READS: (f64, &str) =
    (1e6 / costs::REPLICA_READ, "PostgreSQL on TAOBench A, docs/internals/benchmarks.md");
/// Per node, because Redis executes commands on one core.
pub(super) const CACHE_REQUESTS: (f64, &str) =
    (1e6 / costs::CACHE_REQUEST, "Redis GET per CPU-second, docs/internals/benchmarks.md");

/// The systems that have a published capacity.
#[must_use]
pub fn published_systems() -> [&'static str; SERVICES.len()] {
    SERVICES.map(|published| published.system)
}

pub(super) fn service(system: &str) -> Option<&'static Published> {
    SERVICES.iter().find(|published| published.system == system)
}
