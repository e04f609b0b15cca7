//! The operator against other programs.

#![expect(clippy::unwrap_used, reason = "tests")]

mod prometheus;
