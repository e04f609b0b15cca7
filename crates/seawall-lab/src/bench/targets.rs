//! Benchmark targets, parsed from `targets.toml`.

use serde::Deserialize;

use crate::LabError;

const FILE: &str = include_str!("../../targets.toml");

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Targets {
    pub links: LinksTargets,
    /// Proxying against nginx and HAProxy.
    pub balancer: BalancerTargets,
    pub geodns: Target,
    /// Cost of a policy decision.
    pub policy: PolicyTargets,
    /// Fan-out to authenticated sessions.
    pub chat: ChatTargets,
    /// Objects and associations.
    pub graph: GraphTargets,
    pub feed: FeedTargets,
    /// Replicated key-value operations.
    pub registry: RegistryTargets,
    pub store: StoreTargets,
    pub cluster: ClusterTargets,
}

/// With PostgreSQL 10 ms away.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterTargets {
    /// Link creation against pgbench.
    pub links: Target,
    /// The same by three processes against one.
    pub scaling: Target,
    /// A chat message's way to another process, in round trips.
    pub delivery: Target,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LinksTargets {
    /// Against an nginx `map`.
    pub redirects: Target,
    /// Resident bytes at the peak.
    pub memory: CountTarget,
    /// Reading a busy link's statistics.
    pub stats: Target,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct BalancerTargets {
    /// Against nginx.
    pub http1: Target,
    /// Against the better of nginx and HAProxy, like the next six.
    pub tls: Target,
    pub large: Target,
    pub http2: Target,
    pub websocket: Target,
    pub tcp: Target,
    pub tcp_large: Target,
    pub handshake: Target,
    /// Bytes per idle connection.
    pub idle: CountTarget,
    /// A large route table against a small one.
    pub routes: Target,
    /// Against nginx, like the next two.
    #[serde(rename = "static")]
    pub static_small: Target,
    pub static_large: Target,
    pub gzip: Target,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct StoreTargets {
    /// Rows written per fsync.
    pub group_commit: Target,
    /// Throughput with fsync relative to throughput without.
    pub synced: Target,
    /// Throughput with continuous archiving relative to throughput without.
    pub archiving: Target,
    /// Rows on PostgreSQL against pgbench.
    pub postgres: Target,
    /// The longest write stall during a shard migration.
    pub migration_pause: Target,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct RegistryTargets {
    /// Durable puts, 64 clients.
    pub puts: Target,
    /// Durable puts, 256 clients.
    pub puts_256_clients: Target,
    pub reads: Target,
    /// Reads served from any node's local state.
    pub stale_reads: Target,
    /// Against Consul, like the next.
    pub health: Target,
    pub dns: Target,
    /// A large catalog or prefix against a small one.
    pub flat: Target,
    /// With ACLs against without.
    pub acl: Target,
    /// Resident bytes at the peak, like the next.
    pub watchers: CountTarget,
    pub instances: CountTarget,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FeedTargets {
    /// A page of a cached feed.
    pub hit: Target,
    /// A page of a feed that must be built first.
    pub miss: Target,
    /// Cached pages with writes in between, against none.
    #[serde(rename = "while-writing")]
    pub while_writing: Target,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct GraphTargets {
    /// One object at a time.
    pub get: Target,
    /// The newest edges of a list.
    pub range: Target,
    /// The newest edges of a list, with their data.
    pub range_data: Target,
    /// A batch of objects, in one command or pipelined.
    pub multi_get: Target,
    /// A durable edge with its inverse and counts.
    pub add: Target,
    /// Each mixed workload, against cache-aside.
    pub mix: Target,
    /// Our stale reads across all mixed workloads.
    pub stale: CountTarget,
    /// Each mixed workload's p99 latency, against that of cache-aside.
    pub mix_p99: Target,
}

/// An upper limit on a number of events or bytes.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CountTarget {
    pub description: String,
    pub at_most: u64,
    /// Why the limit has this value.
    pub rationale: String,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct ChatTargets {
    /// Deliveries against nats-server.
    pub fan_out: Target,
    /// Bytes per idle session.
    pub idle: CountTarget,
}

/// Targets for the policies on every request's path.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct PolicyTargets {
    /// A call through a closed breaker.
    pub breaker: Target,
    /// The same from two threads at once.
    pub breaker_second_thread: Target,
    /// A call rejected by an open breaker.
    pub open_reject: Target,
    /// One request against a rate limit.
    pub rate: Target,
    /// Acquiring and releasing a permit.
    pub bulkhead: Target,
    /// A deposit and a withdrawal.
    pub budget: Target,
    /// All the policies a request passes through.
    pub chain: Target,
    /// Each policy, including its own clock reads, against each baseline crate.
    pub baselines: Target,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(try_from = "RawTarget")]
pub struct Target {
    pub description: String,
    pub measure: Measure,
    /// The ratio that must be reached.
    pub limit: f64,
    /// A stricter ratio that is reported but not enforced.
    pub goal: Option<f64>,
    /// Why the target has this value.
    pub rationale: String,
}

/// The measured quantity: a ratio of ours to the baseline, or an absolute value of ours.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Measure {
    /// Our operations per CPU-second over the baseline's; higher is better.
    #[serde(rename = "operations-per-cpu-second")]
    RelativePerCpuSecond,
    /// Absolute operations per CPU-second; higher is better.
    #[serde(rename = "per-cpu-second")]
    AbsolutePerCpuSecond,
    /// Lower is better.
    CpuPerOperation,
    /// Time per operation divided by that of one relaxed `fetch_add`; lower is better.
    RelativeToFetchAdd,
    /// Time per operation with two contending threads divided by that with one; lower is better.
    TwoThreadSlowdown,
    /// Lower is better.
    TimePerOperation,
    /// Our throughput divided by the baseline's; higher is better.
    OperationsPerSecond,
    /// Absolute operations per fsync; higher is better.
    PerSync,
    /// Absolute duration; lower is better.
    Seconds,
}

impl Measure {
    /// Whether `ratio` is at least as good as `limit`.
    pub fn meets(self, ratio: f64, limit: f64) -> bool {
        if self.higher_is_better() { ratio >= limit } else { ratio <= limit }
    }

    pub(super) fn higher_is_better(self) -> bool {
        use Measure::{AbsolutePerCpuSecond, OperationsPerSecond, PerSync, RelativePerCpuSecond};
        matches!(self, RelativePerCpuSecond | AbsolutePerCpuSecond | OperationsPerSecond | PerSync)
    }

    /// The measure's name in reports.
    pub fn label(self) -> &'static str {
        match self {
            Measure::RelativePerCpuSecond | Measure::AbsolutePerCpuSecond => "operations per CPU-second",
            Measure::CpuPerOperation => "CPU per operation",
            Measure::RelativeToFetchAdd => "one relaxed fetch_add",
            Measure::TwoThreadSlowdown => "its single-threaded time",
            Measure::TimePerOperation => "time per operation",
            Measure::OperationsPerSecond => "operations per second",
            Measure::PerSync => "operations per sync",
            Measure::Seconds => "seconds",
        }
    }

    /// The sign printed before a limit.
    pub fn comparison_sign(self) -> &'static str {
        if self.higher_is_better() { "≥" } else { "≤" }
    }
}

/// A target as written in the file. The direction (`at_least` or `at_most`) is explicit so that it cannot be
/// misread.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawTarget {
    description: String,
    measure: Measure,
    at_least: Option<f64>,
    at_most: Option<f64>,
    goal: Option<f64>,
    rationale: String,
}

impl TryFrom<RawTarget> for Target {
    type Error = &'static str;

    fn try_from(raw: RawTarget) -> Result<Target, Self::Error> {
        let RawTarget { description, measure, at_least, at_most, goal, rationale } = raw;
        let limit = match (measure.higher_is_better(), at_least, at_most) {
            (true, Some(limit), None) | (false, None, Some(limit)) => limit,
            (true, ..) => return Err("this measure requires at_least and no at_most"),
            (false, ..) => return Err("this measure requires at_most and no at_least"),
        };
        if rationale.trim().is_empty() {
            return Err("a target requires a rationale");
        }
        if goal.is_some_and(|goal| !measure.meets(goal, limit)) {
            return Err("the goal must be at least as strict as the target");
        }
        Ok(Target { description, measure, limit, goal, rationale })
    }
}

impl Targets {
    /// Parses the embedded targets file.
    pub fn read() -> Result<Targets, LabError> {
        parse(FILE)
    }
}

fn parse(text: &str) -> Result<Targets, LabError> {
    toml::from_str(text).map_err(|error| LabError::parse("targets.toml", error.message()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_have_not_been_loosened() {
        let Targets { links, balancer, geodns, policy, chat, graph, feed, registry, store, cluster } =
            Targets::read().unwrap();
        let StoreTargets { group_commit, synced, archiving, postgres, migration_pause } = store;
        let RegistryTargets {
            puts,
            puts_256_clients,
            reads,
            stale_reads,
            health,
            dns,
            flat,
            acl,
            watchers,
            instances,
        } = registry;
        assert!(watchers.at_most <= 200_000_000 && instances.at_most <= 1 << 30);
        let GraphTargets { get, range, range_data, multi_get, add, mix, stale, mix_p99 } = graph;
        for (target, measure, threshold) in [
            (links.redirects.clone(), Measure::RelativePerCpuSecond, 0.85),
            (geodns, Measure::RelativePerCpuSecond, 0.8),
            (group_commit, Measure::PerSync, 16.0),
            (synced, Measure::OperationsPerSecond, 0.5),
            (archiving, Measure::OperationsPerSecond, 0.9),
            (postgres, Measure::RelativePerCpuSecond, 1.0),
            (puts, Measure::RelativePerCpuSecond, 1.5),
            (puts_256_clients, Measure::RelativePerCpuSecond, 2.0),
            (reads, Measure::RelativePerCpuSecond, 1.0),
            (stale_reads, Measure::RelativePerCpuSecond, 5.0),
            (health, Measure::RelativePerCpuSecond, 3.0),
            (dns, Measure::RelativePerCpuSecond, 3.0),
            (get, Measure::RelativePerCpuSecond, 1.0),
            (range, Measure::RelativePerCpuSecond, 1.0),
            (range_data, Measure::RelativePerCpuSecond, 3.0),
            (multi_get, Measure::RelativePerCpuSecond, 1.0),
            (add, Measure::RelativePerCpuSecond, 1.0),
            (mix, Measure::RelativePerCpuSecond, 1.5),
            (cluster.links, Measure::OperationsPerSecond, 0.6),
            (cluster.scaling, Measure::OperationsPerSecond, 2.4),
            (feed.while_writing, Measure::RelativePerCpuSecond, 0.24),
            (feed.hit, Measure::AbsolutePerCpuSecond, 20_000.0),
            (feed.miss, Measure::AbsolutePerCpuSecond, 1_000.0),
        ] {
            assert!(target.measure == measure && target.limit >= threshold, "{target:?}");
        }
        assert_eq!(stale.at_most, 0);
        let ChatTargets { fan_out, idle } = chat;
        assert!(fan_out.measure == Measure::RelativePerCpuSecond && fan_out.limit >= 2.0, "{fan_out:?}");
        assert!(idle.at_most <= 1536, "{idle:?}");
        assert!(links.redirects.goal.is_some_and(|goal| goal >= 1.1) && links.memory.at_most <= 200_000_000);
        let BalancerTargets {
            http1,
            tls,
            large,
            http2,
            websocket,
            tcp,
            tcp_large,
            handshake,
            idle,
            routes,
            static_small,
            static_large,
            gzip,
        } = balancer;
        assert!(http1.goal.is_some_and(|goal| goal <= 0.80), "{http1:?}");
        assert!(idle.at_most <= 2048, "{idle:?}");
        let at_parity =
            [http1, tls, large, http2, websocket, tcp, tcp_large, static_small, static_large, gzip]
                .map(|target| (target, 1.0));
        for (target, threshold) in at_parity.into_iter().chain([(handshake, 1.1), (routes, 1.1)]) {
            assert!(target.measure == Measure::CpuPerOperation && target.limit <= threshold, "{target:?}");
        }
        let PolicyTargets {
            breaker,
            breaker_second_thread,
            open_reject,
            rate,
            bulkhead,
            budget,
            chain,
            baselines,
        } = policy;
        for (target, measure, threshold) in [
            (cluster.delivery, Measure::TimePerOperation, 4.0),
            (mix_p99, Measure::TimePerOperation, 1.0),
            (links.stats, Measure::Seconds, 0.1),
            (flat, Measure::CpuPerOperation, 1.25),
            (acl, Measure::CpuPerOperation, 1.20),
            (migration_pause, Measure::Seconds, 0.5),
            (breaker, Measure::RelativeToFetchAdd, 2.0),
            (breaker_second_thread, Measure::TwoThreadSlowdown, 1.1),
            (open_reject, Measure::RelativeToFetchAdd, 0.5),
            (rate, Measure::RelativeToFetchAdd, 2.3),
            (bulkhead, Measure::RelativeToFetchAdd, 2.3),
            (budget, Measure::RelativeToFetchAdd, 2.3),
            (chain, Measure::RelativeToFetchAdd, 7.5),
            (baselines, Measure::TimePerOperation, 1.0),
        ] {
            assert!(target.measure == measure && target.limit <= threshold, "{target:?}");
        }
    }

    #[test]
    fn rejects_wrong_direction_or_missing_rationale() {
        for (good, bad) in [
            ("at_least = 0.85", "at_most = 0.85"),
            ("at_most = 1.00", "at_most = 1.00\nat_least = 0.5"),
            ("goal = 0.80", "goal = 1.2"),
            ("goal = 0.80", "goals = 0.80"),
        ] {
            assert!(FILE.contains(good), "{good}");
            assert!(parse(&FILE.replace(good, bad)).is_err(), "{bad}");
        }
        let no_rationale =
            "description = \"x\"\nmeasure = \"cpu-per-operation\"\nat_most = 1.0\nrationale = \"\"\n";
        assert!(
            toml::from_str::<Target>(no_rationale).unwrap_err().message().contains("requires a rationale")
        );
    }
}
