//! The proxy engine: moves requests and responses between clients and backends. It makes no routing
//! decisions; a [`Handler`] does.
//!
//! ```text
//! listener ─▶ http1::server ─┐            ┌─▶ upstream::http1
//! (TLS)   └─▶ http2::server ─┴─▶ forward ─┴─▶ upstream::http2
//!                                  ▲ ▼
//!                           Handler, Session
//! ```
//!
//! Start reading at [`handler`], then `forward`. *Downstream* is the client's side and *upstream* the
//! backend's. TCP, TLS passthrough and UDP are in [`l4`].
//!
//! ## Invariants
//!
//! - A connection stays on the worker thread that accepted it, with its backend connections, so the request
//!   path takes no locks.
//! - No message is forwarded as received. Heads and chunks are parsed and serialised again, with exactly one
//!   framing header, so the engine and a backend cannot disagree on where a message ends.
//! - A backend connection is reused only after a complete request and a complete response with nothing after
//!   it. One that has carried an NTLM or Negotiate login is reused only for the same client connection.
//! - Each direction buffers at most one read, so a slow receiver slows the sender, unless the handler asks for
//!   buffering. An idle connection holds no buffer.
//! - Timeouts measure silence. Only a deadline that the handler sets limits total time.

mod auth;
mod body;
mod buffer;
mod client;
pub mod content;
mod duplex;
pub mod encoding;
mod engine;
mod fetch;
pub mod fields;
mod forward;
pub mod handler;
pub mod http1;
mod http2;
pub mod l4;
mod listener;
pub mod message;
mod parts;
pub mod path;
mod pipe;
mod plain_http;
pub mod proxy_protocol;
mod splice;
mod spool;
mod stream;
mod timer;
mod turns;
mod upstream;
mod worker;

pub use engine::{Engine, Listener, Socket};
pub use fetch::fetch;
pub use fields::Fields;
pub use handler::{Handler, Session};
pub use listener::{Frontend, Mode};
pub use message::{BodyLength, Reply, Request, Response};
pub use stream::Stream;
pub use upstream::abort::Abort;
pub use upstream::endpoint::{Address, Endpoint, Protocol, UpstreamTls};
