//! Integration tests of the ranker's HTTP router and of training on synthetic logs.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on should say where")]

mod rank_server;
mod warming;
