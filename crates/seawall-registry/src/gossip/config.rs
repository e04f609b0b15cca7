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
