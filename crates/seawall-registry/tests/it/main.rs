//! The registry over real sockets, spoken to in bytes.

#![expect(clippy::unwrap_used, reason = "tests")]

mod backup;
mod bad_input;
mod blocking;
mod checks;
mod cluster;
mod consul;
mod durable;
mod fuzz;
mod harness;
mod kv;
mod locks;
mod replicas;
mod servers;
mod shapes;
mod transactions;
