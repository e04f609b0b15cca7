//! Tests the discovery client against minimal fake registries that can fail on demand.
#![expect(clippy::unwrap_used, reason = "tests")]

mod failover;
