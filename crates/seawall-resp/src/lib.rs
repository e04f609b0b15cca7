//! The Redis protocol (RESP2 and RESP3) without I/O. `seawall_net::resp` puts it on sockets, and what it re-exports
//! is stable.
//!
//! [`decoder`] reads commands, [`encoder`] writes replies, and [`parser`] reads them. [`command`] describes each
//! command once, for both argument checks and introspection. A system's own commands implement [`service::Commands`].
//! [`builtin`] lists those that every port has, and [`context`] runs them.
//!
//! ## Redis compatibility
//!
//! Tests compare with a real Redis server which input is malformed, the error text, and whether the
//! connection closes. As in Redis, the two bytes after a bulk argument are not checked, a NUL byte ends the
//! search for a line ending, and a protocol error is the last reply.
//!
//! ## Not supported
//!
//! Subscriptions, blocking commands and multiple databases.

pub mod builtin;
pub mod clients;
#[warn(missing_docs)]
pub mod command;
mod compat;
pub mod context;
#[warn(missing_docs)]
pub mod decoder;
mod docs;
#[warn(missing_docs)]
pub mod encoder;
mod inline;
#[warn(missing_docs)]
pub mod number;
pub mod parser;
pub mod port;
#[warn(missing_docs)]
pub mod service;
pub mod transaction;
