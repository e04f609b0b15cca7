//! Integration tests of the benchmark harness against real servers, in one binary.

#![expect(clippy::unwrap_used, reason = "tests")]

mod allocations;
mod bench;
mod round_trips;
mod systems;
