//! Moving bytes: sockets, tasks, HTTP, telemetry. Decides nothing that `seawall-policy` could.
//!
//! Start reading at [`exchange`], the seam between bytes and decisions, then [`server`], which pumps it.
//! [`host`] is what a system is given to run with.

pub mod admission;
pub mod auth;
pub mod body;
pub mod client;
pub mod clock;
pub mod exchange;
pub mod host;
pub mod idempotency;
pub mod layer;
pub mod listeners;
pub mod load;
pub mod operator;
pub mod ops;
pub mod problem;
pub mod process;
pub mod random;
pub mod resp;
pub mod routes;
pub mod server;
pub mod tasks;
pub mod telemetry;
pub mod ws;
