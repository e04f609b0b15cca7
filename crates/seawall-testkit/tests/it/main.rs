//! Tests that start the test kit's servers.

#![expect(clippy::unwrap_used, reason = "tests")]

mod hosts;
mod needs;
mod nginx;
mod postgres;
mod webdriver;
