//! Bulkhead presets.

use super::policy::Policy;
use crate::alias;

/// Names accepted by [`preset`].
pub const PRESETS: &[&str] = &["in-flight-100", "in-flight-50"];

/// Looks up a preset by name.
#[must_use]
pub fn preset(name: &str) -> Option<Policy> {
    match alias::resolve("bulkhead", name) {
        "in-flight-100" => Some(Policy::in_flight_100()),
        "in-flight-50" => Some(Policy::in_flight_50()),
        _ => None,
    }
}

impl Policy {
    /// 100 calls in flight and 500 connections.
    #[must_use]
    pub fn in_flight_100() -> Policy {
        Policy { in_flight: 100, connections: 500 }
    }

    /// 50 calls in flight and 200 connections.
    #[must_use]
    pub fn in_flight_50() -> Policy {
        Policy { in_flight: 50, connections: 200 }
    }

    /// The same as [`Policy::in_flight_50`].
    #[must_use]
    pub fn s3_service_c() -> Policy {
        Policy::in_flight_50()
    }
}
