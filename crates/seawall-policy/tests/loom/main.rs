//! Loom models that check the thread-safe wrappers under every interleaving of a few threads. Run with:
//!
//! ```text
//! RUSTFLAGS="--cfg loom" cargo test -p seawall-policy --test loom --release --target-dir target/loom
//! ```
#![cfg(loom)]

mod adaptive;
mod admission;
mod breaker;
mod budget;
mod inflight;
mod rate;
mod shed;
