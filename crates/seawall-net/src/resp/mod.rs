//! A server and client for the Redis protocol (RESP2 and RESP3), so that any Redis client can connect.
//!
//! ```text
//! bytes ─ Decoder::decode ─ Command ─ Commands::answer ─ Reply ─▶ bytes
//!                                          │ deferred
//!                                          ▼
//!                            Commands::wait, wait_alone ─▶ bytes
//! ```
//!
//! The protocol and the built-in commands are in `seawall-resp`, which does no I/O. [`server`] accepts connections,
//! and `connection` drives each on an `event_loop`, with TLS from `channel` and tokens from `access`.
//! [`client`] is for calls between systems.
//!
//! ## Why a custom implementation
//!
//! A cache is only as fast as its protocol layer. Redis needs 6 µs of CPU for a GET, more than 4 of them in
//! the kernel. To match that, a command may cost two system calls and no allocation. So one read fills a
//! thread-local buffer, arguments are parsed in place, all replies go into one buffer, and one write sends
//! it. An idle connection has no buffers.

mod access;
mod channel;
pub mod client;
mod connection;
mod event_loop;
mod join_all;
pub mod server;
mod session;
mod stream;
mod trace;

pub use command::{Argument, Kind, NAME_MAX, Order, Spec, fold_case, is_word};
pub use decoder::{Command, Decoded, Decoder, ProtocolError};
pub use encoder::{Protocol, Reply};
pub use number::parse_int;
pub use seawall_resp::parser::{Malformed, Replies, Value};
pub use seawall_resp::service::Queued;
#[doc(inline)]
pub use seawall_resp::{command, decoder, encoder, number};
pub use server::{Commands, Limits, Next, Server};
pub use session::Session;

#[allow(deprecated, reason = "re-exports the deprecated names")]
pub use {
    command::folded,
    decoder::{Fault, Taken},
    seawall_resp::parser::Answers,
};
