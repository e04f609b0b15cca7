//! Tests discovery, elections and forwarding against registries and stores that can fail on demand.
#![expect(clippy::unwrap_used, reason = "tests")]

mod counter;
mod failover;
mod forward;
mod ownership;
mod registries;
mod relay;
mod second_failures;
mod shared_probes;
