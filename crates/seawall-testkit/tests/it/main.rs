//! The servers of the test kit, started for real.

#![expect(clippy::unwrap_used, reason = "tests")]

mod nginx;
mod postgres;
