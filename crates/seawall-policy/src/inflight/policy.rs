//! Bulkheads and their configuration.

use serde::{Deserialize, Serialize};

use super::limit::Limit;

/// Largest configurable limit. At 10 ms per call it would allow 100 million requests per second.
pub const PERMITS_MAX: usize = 1_000_000;

/// A bulkhead's configuration. The default is [`Policy::in_flight_100`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    /// Maximum concurrent calls, 1 to [`PERMITS_MAX`].
    pub in_flight: usize,
    /// Maximum open connections, including idle ones, 1 to [`PERMITS_MAX`].
    pub connections: usize,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy::in_flight_100()
    }
}

impl Policy {
    /// Validates the policy. Returns one message, with a fix, per problem. A bulkhead built from an invalid
    /// policy uses the nearest valid values.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let limits = [("in_flight", self.in_flight), ("connections", self.connections)];
        let invalid = limits.into_iter().filter(|(_, limit)| clamp_limit(*limit) != *limit);
        invalid
            .map(|(key, limit)| match limit {
                0 => format!("{key}: use 1 or more, such as 100; 0 rejects every call"),
                _ => format!("{key}: use at most {PERMITS_MAX}; got {limit}"),
            })
            .collect()
    }

    /// Describes the policy in plain sentences.
    #[must_use]
    pub fn explain(&self) -> Vec<String> {
        let [in_flight, connections] = [self.in_flight, self.connections].map(clamp_limit);
        vec![
            format!(
                "At most {in_flight} calls are in flight at once; further calls are rejected \
                     immediately, not queued."
            ),
            format!(
                "That allows up to {} calls a second at 10ms latency, and up to {in_flight} at 1s.",
                in_flight * 100
            ),
            format!("At most {connections} connections are open at once, idle ones included."),
            "Each callee has its own limits, so a slow callee does not starve the others.".to_owned(),
        ]
    }
}

fn clamp_limit(limit: usize) -> usize {
    limit.clamp(1, PERMITS_MAX)
}

/// Isolates one callee by limiting its concurrent calls and connections.
#[derive(Debug, Clone)]
pub struct Bulkhead {
    calls: Limit,
    connections: Limit,
}

impl Bulkhead {
    /// Creates a bulkhead. Clones share the same permits.
    #[must_use]
    pub fn new(policy: &Policy) -> Bulkhead {
        let [calls, connections] = [policy.in_flight, policy.connections].map(clamp_limit).map(Limit::new);
        Bulkhead { calls, connections }
    }

    /// The call limit. Hold a permit from a call's first byte to its last.
    #[must_use]
    pub fn calls(&self) -> &Limit {
        &self.calls
    }

    /// The connection limit. Hold a permit from before connecting until after closing.
    #[must_use]
    pub fn connections(&self) -> &Limit {
        &self.connections
    }
}

#[doc(hidden)]
#[deprecated = "use `PERMITS_MAX`"]
pub const PLACES_MAX: usize = PERMITS_MAX;
