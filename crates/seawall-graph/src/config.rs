//! The `[graph]` section of the configuration file.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use seawall_net::listener_config::ListenerConfig;
use seawall_net::systems::GRAPH;
use seawall_policy::{breaker, degradation, duration, size};
use serde::{Deserialize, Serialize};

/// Maximum number of shards. Every process keeps one file open per shard.
const SHARDS_MAX: u32 = 1024;
/// Minimum cache size: fits the longest cached list head (its newest edges) with room to spare.
const CACHE_MIN: u64 = 1 << 20;
const BODY_BYTES_MAX: u64 = 64 << 20;
/// Lower bound of `body_max`: a request with the longest text that a schema may allow needs this much.
const BODY_BYTES_MIN: u64 = 4 << 10;

/// The `[graph]` section.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    #[serde(flatten, deserialize_with = "listener")]
    pub listener: ListenerConfig,
    /// Address of the RESP API, for Redis clients.
    pub resp_listen: SocketAddr,
    /// Path of a schema file. If empty, the stored schema is used, or the built-in one for a new store.
    pub schema: PathBuf,
    /// Number of databases that hold the 65,536 logical shards at creation. Each split adds one.
    pub shards: u32,
    /// Take no ranges: serve reads from the cache, and send all misses and writes to other processes.
    pub follower_only: bool,
    #[serde(with = "size")]
    pub follower_cache: u64,
    /// Size of the leader's cache. A quarter of the follower's by default: in one process it sees only the
    /// follower's misses.
    #[serde(with = "size")]
    pub leader_cache: u64,
    /// TTL of the follower's cache entries. Only a backstop: invalidations arrive within milliseconds.
    #[serde(with = "duration")]
    pub follower_ttl: Duration,
    /// TTL of the leader's cache entries. Also only a backstop.
    #[serde(with = "duration")]
    pub leader_ttl: Duration,
    /// Maximum concurrent reads per shard; further reads queue. Without it, a cold cache would overload the
    /// database until every read timed out.
    pub store_reads_max: usize,
    /// Maximum RESP connections. Further connections get an error and are closed.
    pub connections_max: usize,
    /// Maximum size of an HTTP body or RESP request.
    #[serde(with = "size")]
    pub body_max: u64,
    /// The registry considers this process dead after this long without a heartbeat.
    #[serde(with = "duration")]
    pub heartbeat_ttl: Duration,
    /// Circuit breaker policy; each shard has one breaker for reads and one for writes. Default: 5 failures
    /// in 10 s open it for 250 ms.
    pub store_breaker: breaker::Policy,
    /// Per-shard degradation policy. At level 1 reads may be stale; at level 3 writes are rejected too.
    pub degradation: degradation::Policy,
}

fn listener<'de, D: serde::Deserializer<'de>>(input: D) -> Result<ListenerConfig, D::Error> {
    Config::default().listener.overlay(input)
}

impl Default for Config {
    fn default() -> Config {
        Config {
            listener: ListenerConfig::loopback(GRAPH.port),
            resp_listen: SocketAddr::from(([127, 0, 0, 1], 6380)),
            schema: PathBuf::new(),
            shards: 1,
            follower_only: false,
            follower_cache: 256 << 20,
            leader_cache: 64 << 20,
            follower_ttl: Duration::from_secs(60),
            leader_ttl: Duration::from_secs(600),
            store_reads_max: 64,
            connections_max: 10_000,
            body_max: 1 << 20,
            heartbeat_ttl: Duration::from_secs(10),
            store_breaker: breaker::Policy::failure_count_slow_close().fast_probe(),
            degradation: degradation::Policy::shard_stale_reads(),
        }
    }
}

impl Config {
    /// Validates the section. Returns one message per problem, each with a fix.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut errors = self.listener.check("graph");
        let mut require = |ok: bool, key: &str, fix: &str| {
            if !ok {
                errors.push(format!("graph.{key}: {fix}"));
            }
        };
        require(
            self.listener.listen != self.resp_listen || self.listener.listen.port() == 0,
            "resp_listen",
            "use a different address from graph.listen; RESP and HTTP need separate ports",
        );
        require(
            (1..=SHARDS_MAX).contains(&self.shards),
            "shards",
            "use 1 to 1024; each shard is a file, and one handles thousands of writes per second",
        );
        for (key, budget) in [("follower_cache", self.follower_cache), ("leader_cache", self.leader_cache)] {
            require(budget >= CACHE_MIN, key, "use 1MiB or more; a smaller cache cannot hold a long list");
        }
        for (key, ttl) in [("follower_ttl", self.follower_ttl), ("leader_ttl", self.leader_ttl)] {
            require(!ttl.is_zero(), key, "use more than 0, such as \"60s\"");
        }
        require(
            self.store_reads_max >= 1,
            "store_reads_max",
            "use 1 or more; 0 blocks every read from the store",
        );
        require(self.connections_max >= 1, "connections_max", "use 1 or more; 0 rejects every connection");
        require(
            (BODY_BYTES_MIN..=BODY_BYTES_MAX).contains(&self.body_max),
            "body_max",
            "use 4KiB to 64MiB; each connection may buffer this much",
        );
        require(
            self.heartbeat_ttl >= Duration::from_secs(1),
            "heartbeat_ttl",
            "use 1s or more; shorter ones make a busy machine look dead",
        );
        let policies =
            [("store_breaker", self.store_breaker.check()), ("degradation", self.degradation.check())];
        for (key, problems) in policies {
            errors.extend(problems.into_iter().map(|fix| format!("graph.{key}.{fix}")));
        }
        errors
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_config_is_valid() {
        assert_eq!(Config::default().check(), [] as [&str; 0]);
    }

    #[test]
    fn check_reports_every_problem_with_a_fix() {
        let addr = SocketAddr::from(([127, 0, 0, 1], 7030));
        let config = Config {
            listener: ListenerConfig {
                listen: addr,
                in_flight_max: 0,
                deadline: Duration::ZERO,
                ..Config::default().listener
            },
            resp_listen: addr,
            shards: 0,
            follower_cache: 0,
            leader_cache: 0,
            follower_ttl: Duration::ZERO,
            leader_ttl: Duration::ZERO,
            store_reads_max: 0,
            connections_max: 0,
            body_max: 0,
            heartbeat_ttl: Duration::ZERO,
            ..Config::default()
        };
        let errors = config.check();
        assert_eq!(errors.len(), 12, "{errors:#?}");
        assert!(errors.contains(&"graph.in_flight_max: use 1 or more; 0 sheds every request".to_owned()));
    }

    #[test]
    fn unknown_key_is_rejected_by_name() {
        let error = serde_json::from_str::<Config>(r#"{"folower_cache": "1MiB"}"#).unwrap_err().to_string();
        assert!(error.contains("folower_cache"), "{error}");
    }
}
