//! Integration tests.

#![expect(clippy::unwrap_used, reason = "tests")]

mod capture;
mod repository;
