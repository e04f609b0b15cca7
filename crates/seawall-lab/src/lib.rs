//! Benchmarks. Each runs one of our systems and a baseline in turns under the same load and compares the CPU time
//! both needed; one measures function calls instead. `bars.toml` holds the target ratios and their reasons. The
//! servers come from `seawall-testkit`. Nothing here is shipped.
//!
//! # Why CPU time, and not requests a second
//!
//! On a machine with two cores, load generator and server share caches, memory and whatever else
//! runs. Requests a second then say more about the load generator and the neighbours than about the
//! server: with neighbours, those of one nginx ranged from 4 to 75 thousand between rounds, while its
//! CPU time per request stayed within a third. CPU time is also what a fleet is paid for.
//!
//! Start reading at [`bench::run`].

pub mod bench;
mod error;

pub use error::LabError;
