//! Benchmarks. Each runs one Seawall system and a baseline in alternating rounds under the same load and
//! compares their CPU time; one benchmark times function calls instead. `targets.toml` holds the target
//! ratios and their rationale. The servers come from `seawall-testkit`. This crate is not shipped.
//!
//! # Why CPU time rather than requests per second
//!
//! On a two-core machine, the load generator and the server share caches and memory with each other and with
//! every other process. Throughput then says more about the load generator and noisy neighbours than about
//! the server: with neighbours, one nginx ranged from 4,000 to 75,000 requests/s between rounds, while its
//! CPU time per request varied by less than a third. CPU time is also what a fleet costs.
//!
//! Start reading at [`bench::run`].

pub mod bench;
mod error;

pub use error::LabError;
