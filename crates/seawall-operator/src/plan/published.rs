//! Seawall's published measurements: the capacity where neither the user nor live metrics give one.

pub(super) struct Published {
    pub(super) system: &'static str,
    /// CPU time per operation.
    pub(super) micros: f64,
    pub(super) operation: &'static str,
    /// The page that has the figure. A test checks that it does.
    pub(super) page: &'static str,
}

#[rustfmt::skip]
pub(super) const SERVICES: [Published; 5] = [
    Published { system: "balancer", micros: 10.18, operation: "a small GET over TLS", page: "docs/internals/benchmarks.md" },
    Published { system: "links", micros: 6.76, operation: "a cached redirect", page: "docs/internals/benchmarks.md" },
    Published { system: "chat", micros: 1_008.0, operation: "a message to 10 sessions", page: "docs/operations/scaling.md" },
    Published { system: "graph", micros: 69.0, operation: "an HTTP request, 1% writes", page: "docs/operations/scaling.md" },
    Published { system: "feed", micros: 205.0, operation: "a home page", page: "docs/operations/scaling.md" },
];

/// The default of `chat.connections_max`: a limit, not a measurement.
pub(super) const CHAT_CONNECTIONS: f64 = 100_000.0;
/// Per shard, whatever its cores, because a shard commits one transaction at a time.
pub(super) const SHARD_WRITES: (f64, &str) =
    (5_000.0, "durable ASSOC.ADD per CPU-second, docs/internals/benchmarks.md");
/// Per core; the slowest of the published workloads.
pub(super) const REPLICA_READS: (f64, &str) =
    (5_400.0, "PostgreSQL on TAOBench A, docs/internals/benchmarks.md");
/// Per node, because Redis executes commands on one core.
pub(super) const CACHE_REQUESTS: (f64, &str) =
    (96_000.0, "Redis GET per CPU-second, docs/internals/benchmarks.md");

pub(super) fn service(system: &str) -> Option<&'static Published> {
    SERVICES.iter().find(|published| published.system == system)
}
