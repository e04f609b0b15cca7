//! A DNS server over UDP and TCP. The caller supplies the answers.
//!
//! A [`Port`] reads its UDP sockets in one of two ways. Tasks allow lookups that wait, and cost nothing while idle.
//! Threads make fewer system calls per query, but must answer from memory.

#![warn(missing_docs)]

mod port;
pub mod response;
mod tcp;
mod udp;
mod udp_thread;

pub use port::{ListenError, Port, UdpSockets, close};
pub use tcp::WhenFull;
pub use udp::Reply;

/// Longest query that is read. A question has at most 259 bytes; the rest is room for EDNS options and padding.
pub const QUERY_BYTES_MAX: usize = 4096;
