//! A server and client for the Redis protocol (RESP2 and RESP3), so that any Redis client can connect.
//!
//! ```text
//! bytes ─ Decoder::decode ─ Command ─ Commands::answer ─ Reply ─▶ bytes
//!                                          │ deferred
//!                                          ▼
//!                            Commands::wait, wait_alone ─▶ bytes
//! ```
//!
//! [`decoder`] and [`encoder`] do no I/O. [`server`] accepts connections, and `connection` drives each on an
//! `event_loop`, with TLS from `channel` and tokens from `access`.
//! [`command`] describes each command once, for both argument checks and introspection.
//! [`client`] is for calls between systems.
//!
//! ## Why a custom implementation
//!
//! A cache is only as fast as its protocol layer. Redis needs 6 µs of CPU for a GET, more than 4 of them in
//! the kernel. To match that, a command may cost two system calls and no allocation. So one read fills a
//! thread-local buffer, arguments are parsed in place, all replies go into one buffer, and one write sends
//! it. An idle connection has no buffers.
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

mod access;
mod builtin;
mod channel;
pub mod client;
pub mod command;
mod connection;
pub mod decoder;
mod docs;
pub mod encoder;
mod event_loop;
mod inline;
mod join_all;
pub mod number;
mod parser;
pub mod server;
mod session;
mod stream;
mod trace;
mod transaction;

pub use command::{Argument, Kind, NAME_MAX, Order, Spec, fold_case, is_word};
pub use decoder::{Command, Decoded, Decoder, ProtocolError};
pub use encoder::{Protocol, Reply};
pub use number::parse_int;
pub use parser::{Malformed, Replies, Value};
pub use server::{Commands, Limits, Next, Server};
pub use session::Session;
pub use transaction::Queued;

#[allow(deprecated, reason = "re-exports the deprecated names")]
pub use {
    command::folded,
    decoder::{Fault, Taken},
    parser::Answers,
};
