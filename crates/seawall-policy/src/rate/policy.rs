//! Rate limit configuration.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::notation::Rate;
use crate::duration;

/// Largest burst: one second at the highest rate.
pub const BURST_MAX: u32 = 1_000_000;

/// Largest key table, which takes 256 MiB.
pub const KEYS_MAX: u32 = 16_777_216;

/// Bytes per key in the table.
const KEY_BYTES: u64 = 16;

/// A rate limit's configuration. The default is [`Policy::create_link`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    /// The sustained rate.
    pub rate: Rate,
    /// Requests admitted at once after an idle period, 1 to [`BURST_MAX`].
    pub burst: u32,
    /// How many keys (client addresses, tokens) are limited individually, up to [`KEYS_MAX`]. 0 means one
    /// shared limit.
    pub keys_max: u32,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy::create_link()
    }
}

impl Policy {
    /// Validates the policy. Returns one message, with a fix, per problem. A limiter built from an invalid
    /// policy uses the nearest valid values.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.burst != self.burst() {
            problems.push(format!(
                "burst: use 1 (evenly spaced) to {BURST_MAX}, such as twice the rate; got {}",
                self.burst
            ));
        }
        if self.keys_max > KEYS_MAX {
            problems.push(format!(
                "keys_max: use 0 (one limit for all) to {KEYS_MAX}, such as 65536; got {}",
                self.keys_max
            ));
        }
        problems
    }

    /// Describes the policy in plain sentences.
    #[must_use]
    pub fn explain(&self) -> Vec<String> {
        let (rate, burst) = (self.rate, self.burst());
        let interval = Duration::from_nanos(rate.interval_ns());
        let mut sentences = vec![
            format!(
                "Admits a sustained {} requests {}, which is one every {}.",
                rate.count(),
                rate.per().words(),
                duration::format(interval)
            ),
            format!(
                "After an idle period it admits a burst of {burst}, which refills in {}.",
                duration::format(self.refill_time())
            ),
            "Excess requests are rejected with a retry time, not queued.".to_owned(),
        ];
        sentences.push(match self.keys_max.min(KEYS_MAX) {
            0 => "All callers share this one limit.".to_owned(),
            keys => format!(
                "Each key, such as a client's address, has its own limit; {keys} keys are tracked in \
                     {} KiB, and the longest idle is evicted first.",
                (u64::from(keys) * KEY_BYTES).div_ceil(1024)
            ),
        });
        sentences
    }

    /// Time to refill the full burst. Over much longer periods, only the sustained rate matters.
    #[must_use]
    pub fn refill_time(&self) -> Duration {
        Duration::from_nanos(self.rate.interval_ns()) * self.burst()
    }

    pub(super) fn burst(&self) -> u32 {
        self.burst.clamp(1, BURST_MAX)
    }
}
