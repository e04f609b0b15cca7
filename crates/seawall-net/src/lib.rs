//! Networking and runtime support: sockets, tasks, HTTP, WebSocket, RESP and telemetry. Policy decisions
//! belong in `seawall-policy`.
//!
//! Start with [`exchange`], the interface between I/O and request handling, then [`server`], which drives it.
//! [`host`] holds the resources that a system runs with.

#![warn(missing_docs)]

pub mod access;
pub mod admission;
pub mod auth;
pub mod body;
pub mod client;
pub mod clock;
mod compat;
pub mod degradation;
pub mod endpoint;
pub mod exchange;
pub mod facts;
mod fault;
pub mod file;
pub mod host;
pub mod http_connection;
pub mod idempotency;
pub mod input_error;
pub mod key_ring;
pub mod layer;
pub mod listener_config;
pub mod listeners;
pub mod load;
pub mod local_user;
pub mod node;
pub mod openapi;
pub mod operator;
pub mod ops;
pub mod page;
pub mod probe;
pub mod problem;
pub mod process;
pub mod random;
pub mod resolve;
pub mod resp;
pub mod routes;
pub mod server;
#[doc(hidden)]
pub mod systems;
pub mod tasks;
pub mod telemetry;
pub mod tick;
pub mod tls;
pub mod trace;
pub mod transport;
pub mod varint;
pub mod wake_batch;
pub mod ws;
