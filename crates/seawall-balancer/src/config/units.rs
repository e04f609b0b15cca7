//! Sizes and durations as the configuration writes them.

use std::time::Duration;

use seawall_policy::duration;
use serde::{Deserialize, Serialize};

/// Bytes, written as `"10MiB"`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size(#[serde(with = "seawall_policy::size")] pub u64);

/// A duration that overrides an inherited one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeout(#[serde(with = "duration")] pub Duration);

impl Timeout {
    /// The override if there is one, otherwise `inherited`.
    #[must_use]
    pub fn or(own: Option<Timeout>, inherited: Duration) -> Duration {
        own.map_or(inherited, |timeout| timeout.0)
    }
}
