//! The `[registry.self_preservation]` section.

use std::time::Duration;

use seawall_policy::duration;
use serde::{Deserialize, Serialize};

/// What a mass loss of heartbeats holds back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// `DelayDeregistration` on a Raft server, `Full` on a gossip node.
    Auto,
    Off,
    /// Checks turn critical on time; only `DeregisterCriticalServiceAfter` waits.
    DelayDeregistration,
    /// Expired checks keep their last status and are marked stale.
    Full,
}

/// When a loss of heartbeats counts as a mass loss, and for how long.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    pub mode: Mode,
    /// A group is preserved when a smaller share of its leases is renewed on time.
    pub threshold: f64,
    /// Smaller groups are never preserved: one of five instances is already 20 %.
    pub instances_min: u32,
    /// How long an expiry counts against its groups, and the period of the eviction cap.
    #[serde(with = "duration")]
    pub window: Duration,
    /// After this long, a group's silent instances are evicted although the loss continues.
    #[serde(with = "duration")]
    pub hold_max: Duration,
    /// Whether to connect to held instances, and evict those whose port is closed.
    pub probe: bool,
}

// `check` rejects a threshold that is not a number.
impl Eq for Config {}

impl Default for Config {
    fn default() -> Config {
        Config {
            mode: Mode::Auto,
            threshold: 0.85,
            instances_min: 10,
            window: Duration::from_secs(60),
            hold_max: Duration::from_secs(15 * 60),
            probe: true,
        }
    }
}

impl Config {
    /// Replaces [`Mode::Auto`] with `default`.
    #[must_use]
    pub fn or_mode(self, default: Mode) -> Config {
        if self.mode == Mode::Auto { Config { mode: default, ..self } } else { self }
    }

    /// Each rule's outcome, and its message.
    pub(crate) fn rules(&self) -> [(bool, &'static str); 4] {
        [
            (
                self.threshold > 0.0 && self.threshold < 1.0,
                "registry.self_preservation.threshold: use a share between 0 and 1, such as 0.85",
            ),
            (
                self.instances_min >= 2,
                "registry.self_preservation.instances_min: use 2 or more; one instance is not a mass loss",
            ),
            (
                self.window >= Duration::from_secs(1),
                "registry.self_preservation.window: use 1s or more, such as \"1m\"",
            ),
            (
                self.hold_max >= self.window,
                "registry.self_preservation.hold_max: use at least registry.self_preservation.window",
            ),
        ]
    }
}
