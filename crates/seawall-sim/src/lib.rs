//! Deterministic simulation of a registry cluster: production code on one thread, with simulated time,
//! network and disks.
//!
//! A seed determines message delays and losses, when nodes are killed, paused or lose power, which sectors
//! their disks lose, and what clients request. Every failure can be replayed, and a simulated minute takes a
//! fraction of a second.
//!
//! ## What runs
//!
//! [`Replica`](seawall_consensus::Replica) with its log and snapshots, and the registry's state machine and
//! watchers. Threads, sockets and HTTP are left to the drills.
//!
//! ## What is checked
//!
//! - The clients' history is linearizable ([`seawall_drill::check::linearizable`]).
//! - Nodes that applied the same commands have the same state.
//! - No watcher misses a change or sees its index go backwards.
//! - A node can always recover from its disk, and acknowledged writes survive.
//!
//! Each check is tested by injecting a [`Fault`] that it must detect.

mod chaos;
mod client;
mod cluster;
mod machine;
mod network;
mod run;
#[cfg(test)]
mod tests;

pub use machine::Fault;
pub use run::{Options, Report, run};
