//! Formats one access log line.

use std::io;
use std::path::Path;
use std::time::Duration;

use seawall_net::trace::TraceParent;
use seawall_policy::{Outcome, Wall};
use seawall_proxy::Address;
use serde::Serialize;

use super::flow::FlowLine;
use super::{Completion, RequestInfo, combined};
use crate::backend::Backend;
use crate::config::LogFormat;

/// The logged outcome of a request rejected before any attempt.
pub(super) const REFUSED: &str = "refused";
/// Appended to truncated values.
const ELLIPSIS: &str = "…";

pub(super) enum Line {
    Request(RequestLine),
    Flow(FlowLine),
}

impl Line {
    /// The log file that this line goes to.
    pub(super) fn path(&self) -> &Path {
        match self {
            Line::Request(line) => line.path(),
            Line::Flow(line) => line.path(),
        }
    }

    /// Appends the line and a newline to `out`.
    pub(super) fn write(&self, out: &mut Vec<u8>) -> io::Result<()> {
        match self {
            Line::Request(line) => line.write(out),
            Line::Flow(line) => Ok(line.write(out)?),
        }
    }
}

pub(super) struct RequestLine {
    request: Box<RequestInfo>,
    /// When the request arrived.
    time: Wall,
    status: Option<u16>,
    outcome: &'static str,
    latency: Duration,
    attempts: u32,
    bytes: u64,
    backend: Option<Address>,
    trace: Option<TraceParent>,
}

/// The JSON fields, in output order.
#[derive(Serialize)]
struct JsonFields<'a> {
    time: String,
    client: std::net::IpAddr,
    method: &'a str,
    host: &'a str,
    path: &'a str,
    route: Option<&'a str>,
    status: Option<u16>,
    outcome: &'static str,
    latency_ms: f64,
    tries: u32,
    backend: Option<String>,
    sent_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    referer: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user_agent: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    trace_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    span_id: Option<String>,
}

impl RequestLine {
    pub(super) fn new(
        request: RequestInfo,
        completion: &Completion,
        backend: Option<&Backend>,
        wall: Wall,
    ) -> RequestLine {
        // Derive the arrival time from the latency, so the wall clock is read only once, at the end.
        let latency_ms = i64::try_from(completion.latency.as_millis()).unwrap_or(i64::MAX);
        RequestLine {
            bytes: if request.method == "HEAD" { 0 } else { completion.bytes },
            request: Box::new(request),
            time: Wall(wall.0.saturating_sub(latency_ms)),
            status: completion.status.map(|status| status.as_u16()),
            outcome: completion.outcome.map_or(REFUSED, Outcome::as_str),
            latency: completion.latency,
            attempts: completion.attempts,
            backend: backend.map(|backend| backend.address().clone()),
            trace: completion.trace,
        }
    }

    fn path(&self) -> &Path {
        &self.request.config.access_log.path
    }

    fn write(&self, out: &mut Vec<u8>) -> io::Result<()> {
        match self.request.config.access_log.format {
            LogFormat::Json => self.write_json(out),
            LogFormat::Combined => combined::write(out, &self.request, self.time, self.status, self.bytes),
        }
    }

    fn write_json(&self, out: &mut Vec<u8>) -> io::Result<()> {
        let RequestInfo { client, method, host, path, route, referer, user_agent, id, .. } = &*self.request;
        let fields = JsonFields {
            time: self.time.to_string(),
            client: *client,
            method,
            host,
            path,
            route: route.as_deref(),
            status: self.status,
            outcome: self.outcome,
            // Microsecond precision: further digits are noise and bloat the line.
            latency_ms: self.latency.as_micros() as f64 / 1e3,
            tries: self.attempts,
            backend: self.backend.as_ref().map(Address::to_string),
            sent_bytes: self.bytes,
            referer: referer.as_deref(),
            user_agent: user_agent.as_deref(),
            request_id: id.as_deref(),
            trace_id: self.trace.map(|ids| format!("{:032x}", ids.trace_id())),
            span_id: self.trace.map(|ids| format!("{:016x}", ids.span_id())),
        };
        serde_json::to_writer(&mut *out, &fields)?;
        out.push(b'\n');
        Ok(())
    }
}

/// Truncates `text` to at most `max` bytes, appending an ellipsis if it was longer.
pub(super) fn truncate(text: &str, max: usize) -> String {
    if text.len() <= max {
        return text.to_owned();
    }
    let mut end = max;
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    format!("{}{ELLIPSIS}", &text[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncates_at_char_boundary_and_appends_ellipsis() {
        assert_eq!(truncate("/short", 512), "/short");
        assert_eq!(truncate("/aé", 3), "/a…");
        assert_eq!(truncate(&"x".repeat(600), 512).len(), 512 + ELLIPSIS.len());
    }
}
