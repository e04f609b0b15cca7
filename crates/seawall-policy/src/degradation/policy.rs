//! Configuration of a degradation policy and its levels.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::condition::Condition;
use crate::duration;

/// Maximum number of levels in a policy. The largest preset has five.
pub const LEVELS_MAX: usize = 16;
/// Maximum number of effects per level.
pub const EFFECTS_MAX: usize = 16;
/// Minimum dwell time. Levels are evaluated about once a second, so a shorter one has no effect.
pub const DWELL_MIN: Duration = Duration::from_secs(1);
/// Maximum dwell time and grace period. Anything longer should be an operator's decision.
pub const DWELL_MAX: Duration = Duration::from_secs(3_600);

/// A degradation policy. The default has no levels and fails [`check`](Policy::check), because only the
/// application knows what to degrade first. See also [`preset`](super::preset).
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    /// The levels, from least to most degraded. Read from `level` or `rung`; serialized as `rung`.
    #[serde(rename(deserialize = "level"), alias = "rung")]
    pub rung: Vec<Level>,
}

/// One degradation level.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Level {
    /// 1 and up; 0 is normal operation.
    pub level: u8,
    /// The situation, in an operator's words: "ranking degraded".
    pub name: String,
    /// The condition that activates the level.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enter: Option<Condition>,
    /// The condition that deactivates the level.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exit: Option<Condition>,
    /// Minimum time between changes, in either direction.
    #[serde(with = "duration")]
    pub dwell: Duration,
    /// The level is not entered within this time after start-up or a planned disruption; 0 disables this.
    #[serde(with = "duration", skip_serializing_if = "Duration::is_zero")]
    pub grace: Duration,
    /// If set, only an operator's pin activates the level.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub manual: bool,
    /// The effects while active, each as "feature=mode".
    pub effects: Vec<String>,
}

impl Default for Level {
    /// An empty level with a dwell time of 30 s, a typical wait before retrying a failed service.
    fn default() -> Level {
        Level {
            level: 0,
            name: String::new(),
            enter: None,
            exit: None,
            dwell: Duration::from_secs(30),
            grace: Duration::ZERO,
            manual: false,
            effects: Vec::new(),
        }
    }
}

impl Level {
    /// The mode that this level sets for a feature, if any.
    #[must_use]
    pub fn effect(&self, feature: &str) -> Option<&str> {
        self.effects().find(|(name, _)| *name == feature).map(|(_, mode)| mode)
    }

    /// The effects as `(feature, mode)` pairs.
    pub fn effects(&self) -> impl Iterator<Item = (&str, &str)> {
        self.effects.iter().filter_map(|effect| effect.split_once('='))
    }
}

#[doc(hidden)]
#[deprecated = "use `LEVELS_MAX`"]
pub const RUNGS_MAX: usize = LEVELS_MAX;

#[doc(hidden)]
#[deprecated = "use `Level`"]
pub type Rung = Level;
