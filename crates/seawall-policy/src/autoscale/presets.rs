//! Built-in autoscaling policies, written as a user would write them.
//!
//! Where a trigger comes without a duration or a step, it must hold for 5 minutes and changes one instance.
//! Where there is no trigger for scale-in, it is 30 % CPU for 15 minutes.

use super::policy::Policy;

/// The names that [`preset`] accepts.
pub const PRESETS: &[&str] = &[
    "cpu-70",
    "cpu-70-forecast",
    "cpu-and-queue",
    "request-rate",
    "queue-depth",
    "gateway-connections",
    "channel-latency",
    "ranking-latency",
    "web-latency",
    "balancer-resources",
    "database-advice",
    "redis-advice",
    "registry-advice",
    "graph-advice",
];

/// The text of each of [`PRESETS`].
const TEXTS: [&str; PRESETS.len()] = [
    r#"target = [{ metric = "cpu", kind = "utilization", value = 0.7 }]"#,
    r#"target = [{ metric = "cpu", kind = "utilization", value = 0.7 }]
    forecast = {}"#,
    r#"min = 100
    max = 1000
    target = [
        { metric = "cpu", kind = "utilization", value = 0.7 },
        { metric = "queue_depth", kind = "per-instance", value = 100 },
    ]
    scale_out = { window = "1m", limits = [{ percent = 50, period = "1m" }] }
    scale_in = { window = "5m", limits = [{ percent = 10, period = "2m" }] }"#,
    r#"target = [{ metric = "requests", kind = "average", value = 1000 }]"#,
    r#"target = [{ metric = "queue_depth", kind = "per-instance", value = 100 }]"#,
    r#"min = 10
    max = 100
    drain = "5m"
    step = [
        { when = "connections > 80000 for 5m", change = 2, cooldown = "3m" },
        { when = "cpu > 70% for 5m or memory > 75% for 5m", change = 2, cooldown = "3m" },
        { when = "connections < 40000 for 15m", change = -1, cooldown = "10m" },
    ]
    advice = [{ when = "errors > 0.1% for 5m", action = "investigate", text = "find the cause of the errors; add gateways if it is load" }]"#,
    r#"step = [
        { when = "p99 > 100ms for 3m", change = 1, cooldown = "5m" },
        { when = "cpu < 30% for 30m", change = -1, cooldown = "15m" },
    ]"#,
    r#"step = [
        { when = "p99 > 50ms for 5m", change = 1, cooldown = "5m" },
        { when = "cpu < 30% for 15m", change = -1, cooldown = "10m" },
    ]"#,
    r#"min = 10
    max = 20
    step = [
        { when = "cpu > 70% for 5m or p95 > 200ms for 5m", change = 1, cooldown = "5m" },
        { when = "cpu > 90% for 1m or p95 > 500ms for 1m", change = 2, cooldown = "3m" },
        { when = "cpu < 30% for 15m", change = -1, cooldown = "10m" },
    ]"#,
    r#"min = 2
    max = 15
    step = [
        { when = "cpu > 70% for 5m or memory > 80% for 5m or connection_usage > 80%", change = 1, cooldown = "10m" },
        { when = "baseline_ratio(p99) > 2", change = 1, cooldown = "5m" },
        { when = "cpu < 30% for 15m and memory < 40% for 15m and connection_usage < 30%", change = -1, cooldown = "10m" },
    ]"#,
    r#"advice = [
        { when = "cpu > 80% for 10m or iops > 80% for 10m or connection_usage > 80% for 10m", action = "upgrade-instance", text = "move the database to a larger machine" },
        { when = "storage > 70%", action = "split-shard", text = "split the shard" },
        { when = "read_iops > 70% for 5m", action = "add-read-replica", text = "add a read replica" },
    ]"#,
    r#"advice = [
        { when = "memory > 70% for 5m or cpu > 60% for 5m or network > 80% for 5m", action = "add-node-pair", text = "add a primary and a replica to the Redis cluster" },
    ]"#,
    r#"advice = [
        { when = "cpu > 70% for 5m", action = "add-read-replica", text = "add non-voting nodes, or use larger machines" },
        { when = "memory > 80% for 5m", action = "add-memory", text = "add memory, or delete old keys" },
        { when = "p99 > 50ms for 5m", action = "speed-up-lookups", text = "add non-voting nodes, and let clients use stale or cached reads" },
        { when = "watches > 10000 for 5m", action = "spread-watches", text = "add nodes, or watch through agents" },
        { when = "cross_region_latency > 200ms for 5m", action = "add-region", text = "run a registry in the other region, and query it first" },
    ]"#,
    r#"advice = [
        { when = "shard_load > 70% for 5m", action = "split-shard", text = "split the shard" },
        { when = "cpu > 70% for 5m", action = "add-follower", text = "add a follower in this region" },
    ]"#,
];

/// Looks up a preset by name.
#[must_use]
pub fn preset(name: &str) -> Option<Policy> {
    toml::from_str(TEXTS[PRESETS.iter().position(|preset| *preset == name)?]).ok()
}
