//! Distributed tracing: W3C Trace Context between processes, and spans exported by OTLP over HTTP.
//!
//! ```text
//! request ─▶ Tracer: continue or start a trace, sample ─▶ Span ─ drop ─▶ bounded queue ─▶ Exporter's thread ─▶ collector
//!                                                          │ run, enter
//!                                                          ▼
//!                                       the current Context: child spans, outgoing headers, log lines
//! ```
//!
//! A process traces if its [`Node`](crate::node::Node) has a [`Tracer`]. The HTTP and RESP servers and clients of this
//! crate then do the rest, so a system only has to wrap a task that it spawns for a request in [`inherit`].
//!
//! Without a tracer there is never a current context, and every function here returns after one check. An unsampled
//! request has ids, for its log lines and so that the next process does not sample again, but nothing is recorded.
//!
//! Names and attributes leave the process. They must never hold a path, a query string, a header, a client's address or
//! anything else that a user wrote.

mod config;
mod context;
mod export;
mod http;
mod otlp;
mod span;
mod tracer;
mod w3c;

pub use self::http::record_routes;
pub use config::Config;
pub use context::{Context, Entered, Scoped, current, current_ids, inherit};
pub use export::Exporter;
pub use span::{Kind, Span};
pub use tracer::Tracer;
pub use w3c::{TRACEPARENT, TRACESTATE, TraceParent};
