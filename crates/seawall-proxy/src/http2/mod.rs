//! HTTP/2 (RFC 9113) on the `h2` crate, which does the framing, HPACK and flow control.

pub(crate) mod body;
pub(crate) mod convert;
mod escape;
mod huffman;
mod resets;
pub(crate) mod server;

/// Unread bytes that a peer may send per stream: 40 Mbit/s at a round trip of 50 ms.
pub(crate) const STREAM_WINDOW: u32 = 256 * 1024;
