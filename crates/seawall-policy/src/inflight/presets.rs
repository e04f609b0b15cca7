//! Bulkhead presets.

use super::policy::Policy;

/// Names accepted by [`preset`].
pub const PRESETS: &[&str] = &["s3-service-a", "s3-service-b", "s3-service-c"];

/// Looks up a preset by name.
#[must_use]
pub fn preset(name: &str) -> Option<Policy> {
    match name {
        "s3-service-a" => Some(Policy::in_flight_100()),
        "s3-service-b" => Some(Policy::in_flight_50()),
        "s3-service-c" => Some(Policy::s3_service_c()),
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

#[doc(hidden)]
impl Policy {
    #[deprecated = "use `in_flight_100`"]
    pub fn s3_service_a() -> Policy {
        Self::in_flight_100()
    }

    #[deprecated = "use `in_flight_50`"]
    pub fn s3_service_b() -> Policy {
        Self::in_flight_50()
    }
}
