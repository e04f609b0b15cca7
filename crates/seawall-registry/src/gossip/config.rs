//! `registry.mode` and the `[registry.gossip]` section.

use std::time::Duration;

use seawall_policy::duration;
use serde::{Deserialize, Serialize};

/// How the registry's nodes replicate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Consistent, and available while a majority is.
    #[default]
    Raft,
    /// Always available, and eventually consistent. Only the catalog is served.
    Gossip,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// How often a node compares its state with three others. Changes are also passed on as they arrive.
    #[serde(with = "duration")]
    pub interval: Duration,
}

impl Default for Config {
    fn default() -> Config {
        Config { interval: Duration::from_secs(1) }
    }
}

impl Config {
    /// The rule's outcome, and its message.
    pub(crate) fn rule(&self) -> (bool, &'static str) {
        let is_valid = (Duration::from_millis(50)..=Duration::from_secs(60)).contains(&self.interval);
        (is_valid, "registry.gossip.interval: use 50ms to 1m; \"1s\" suits a hundred nodes")
    }
}

/// A problem for each key that is set although gossip mode would ignore it.
pub(crate) fn unused_keys(config: &crate::Config) -> impl Iterator<Item = String> {
    let (default, is_gossip) = (crate::Config::default(), config.mode == Mode::Gossip);
    let keys = [
        ("federation", config.federation != default.federation),
        ("backup", config.backup != default.backup),
        ("kv_value_max", config.kv_value_max != default.kv_value_max),
        ("kv_total_max", config.kv_total_max != default.kv_total_max),
        ("cluster.votes", config.cluster.votes != default.cluster.votes),
        ("cluster.log_max", config.cluster.log_max != default.cluster.log_max),
        ("cluster.heartbeat", config.cluster.heartbeat != default.cluster.heartbeat),
        ("cluster.election", config.cluster.election != default.cluster.election),
    ];
    keys.into_iter().filter(move |(_, is_set)| is_gossip && *is_set).map(|(key, _)| {
        format!("registry.{key}: gossip mode does not support it; remove it, or use registry.mode = \"raft\"")
    })
}
