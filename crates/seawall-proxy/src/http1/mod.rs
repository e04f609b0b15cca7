//! HTTP/1.1 (RFC 9112). The parsers are public so that they can be fuzzed.

pub(crate) mod connection;
mod controls;
pub mod decode;
pub mod encode;
pub mod parse;
pub(crate) mod server;
