//! The protocol between a follower and a leader in another process.
//!
//! A follower opens one connection to each leader, by an HTTP upgrade on [`PATH`], and pipelines its calls on it.
//! Replies come in any order, so a miss never waits for a commit. Everything that is ready is sent in one system call.
//!
//! ```text
//! frame: length: u32, little-endian | Call or Reply, as MessagePack
//! ```
//!
//! Fields are positional: add new ones at the end, with a serde default. An older process rejects a frame with
//! more fields than it knows, so send a new one only to a leader that announces it, as with [`ACCEPTS_TRACE`].

mod client;
mod connection;
mod server;
mod tls;

use http::HeaderName;
use seawall_net::trace::Context;
use seawall_store::Position;
use serde::{Deserialize, Serialize};

pub(crate) use self::client::Peers;
pub(crate) use self::server::accept;
use crate::call::{GraphError, Key, Version, WriteRequest};
use crate::message::{Changeset, FillRequest, FillResponse};
use crate::storage::EdgeKey;
use crate::transaction::{Transaction, TransactionResult};

/// It requires the key of the callee's lease, and with TLS a node certificate.
pub(crate) const PATH: &str = "/-/peer";
const PROTOCOL: &str = "seawall-graph/1";
/// The caller's shards. Positions and versions mean nothing between processes that disagree on them.
const TOPOLOGY: HeaderName = HeaderName::from_static("seawall-topology");
/// In the leader's response to the upgrade: calls may have a `trace`.
const ACCEPTS_TRACE: &str = "seawall-accepts-trace";
/// Unanswered calls per connection: the capacity of the store's write queue.
const CALLS_MAX: usize = 4096;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    /// The response must include the key's changes up to the position.
    Fill(FillRequest, Position),
    CachedVersion(Key),
    Write(WriteRequest),
    /// Makes the two directions of an association equal. Names the shard that has lost nothing, if any.
    MatchDirections([EdgeKey; 2], Option<u32>),
    /// A shard and its degradation level.
    Pin(u32, Option<u8>),
    /// Does nothing but carry the caller's schema revision.
    Ping,
    Transaction(Transaction),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Fill(FillResponse),
    CachedVersion(Option<Version>),
    Write(Changeset),
    Repaired(u64),
    Done,
    Transaction(TransactionResult),
}

#[derive(Serialize, Deserialize)]
struct Call {
    id: u64,
    timeout_ms: u32,
    /// The sender's. A receiver that is behind loads the schema first.
    schema_revision: u64,
    request: Request,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    trace: Option<Box<TraceHeaders>>,
}

/// The `traceparent` and `tracestate` of a sampled call.
#[derive(Serialize, Deserialize)]
struct TraceHeaders(String, Option<String>);

impl TraceHeaders {
    fn of(context: &Context) -> Box<TraceHeaders> {
        let traceparent = String::from_utf8_lossy(&context.traceparent().encode()).into_owned();
        Box::new(TraceHeaders(traceparent, context.tracestate().map(str::to_owned)))
    }

    fn context(&self) -> Option<Context> {
        Context::parse([self.0.as_bytes()], self.1.as_deref().map(str::as_bytes))
    }
}

impl Request {
    fn span_name(&self) -> &'static str {
        match self {
            Request::Fill(..) => "leader fill",
            Request::CachedVersion(_) => "leader cached version",
            Request::Write(_) => "leader write",
            Request::MatchDirections(..) => "leader match directions",
            Request::Pin(..) => "leader pin",
            Request::Ping => "leader ping",
            Request::Transaction(_) => "leader transaction",
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Reply {
    id: u64,
    pub(crate) schema_revision: u64,
    pub(crate) result: Result<Response, GraphError>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_without_a_trace_is_the_frame_of_older_processes() {
        let older = rmp_serde::to_vec(&(1_u64, 2_u32, 3_u64, Request::Ping)).unwrap();
        let call: Call = rmp_serde::from_slice(&older).unwrap();
        assert_eq!(rmp_serde::to_vec(&call).unwrap(), older);
    }
}
