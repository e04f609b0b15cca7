//! Tests the drill tooling against real sockets and processes, without Seawall itself.
#![expect(clippy::unwrap_used, reason = "a test that cannot set itself up should panic")]

mod endpoint;
mod load;
mod registry;
