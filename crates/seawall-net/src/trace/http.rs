//! HTTP spans, by OpenTelemetry's semantic conventions. `url.path`, `url.full` and `client.address` are left out: a path
//! can be a secret, such as a private link or a session's id.

use axum::Router;
use axum::extract::{MatchedPath, Request};
use http::{HeaderMap, HeaderValue, Method, StatusCode, Version};
use tower::util::MapRequestLayer;

use super::context::{Context, current};
use super::span::{Kind, Span, Value};
use super::tracer::new_trace;
use super::w3c::{TRACEPARENT, TRACESTATE};
use crate::host::Host;

/// The exporter appends it to the span's name.
pub(super) const ROUTE: &str = "http.route";

impl Span {
    /// Describes a request, and names the span after its method.
    #[inline]
    pub fn set_http_method(&self, method: &Method) {
        const KNOWN: [&str; 9] =
            ["GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"];
        if self.is_recording() {
            let known = KNOWN.into_iter().find(|known| *known == method.as_str());
            self.rename(known.unwrap_or("HTTP").to_owned());
            self.set("http.request.method", known.unwrap_or("_OTHER"));
        }
    }

    /// Describes the connection on which a server received a request.
    pub fn set_http_protocol(&self, version: Version, is_tls: bool) {
        let version = match version {
            Version::HTTP_10 => "1.0",
            Version::HTTP_2 => "2",
            _ => "1.1",
        };
        self.set("network.protocol.version", version);
        self.set("url.scheme", if is_tls { "https" } else { "http" });
    }

    /// Sets the template that a request matched, such as `/users/{id}`.
    pub fn set_http_route(&self, template: &str) {
        if self.is_recording() {
            self.set(ROUTE, template.to_owned());
        }
    }

    /// Records a response. A 4xx status is the client's error, so it fails only a client's span.
    #[inline]
    pub fn set_http_status(&self, kind: Kind, status: StatusCode) {
        if self.is_recording() {
            self.set_number("http.response.status_code", status.as_u16().into());
            if status.as_u16() >= if kind == Kind::Client { 400 } else { 500 } {
                self.fail(status.as_str().to_owned());
            } else {
                self.clear_failure();
            }
        }
    }

    /// Writes the headers for a call of this span or, if it is inert, of the current one. A call on behalf of no request,
    /// such as a heartbeat, is marked as not sampled: the callee would otherwise start a trace for it.
    pub(crate) fn write_headers(&self, headers: &mut HeaderMap) {
        let context = self.0.clone().or_else(current);
        let ids = context.as_ref().map_or_else(new_trace, Context::traceparent);
        let state = context.as_ref().and_then(Context::tracestate).map(str::as_bytes);
        for (name, value) in [(TRACEPARENT, Some(&ids.encode()[..])), (TRACESTATE, state)] {
            match value.and_then(|value| HeaderValue::from_bytes(value).ok()) {
                Some(value) => headers.insert(name, value),
                None => headers.remove(name),
            };
        }
    }
}

impl Context {
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Context> {
        let values = |name| headers.get_all(name).into_iter().map(HeaderValue::as_bytes);
        Context::parse(values(TRACEPARENT), values(TRACESTATE))
    }
}

/// Makes `router` name each request's span after the route that it matches. The server does this for its own router, so
/// call it only for one that sits behind a fallback or a handler. Changes nothing if the process does not trace.
pub fn record_routes(router: Router, host: &Host) -> Router {
    if host.node().tracer.is_none() || !router.has_routes() {
        return router;
    }
    router.route_layer(MapRequestLayer::new(|request: Request| {
        if let Some(record) = current().and_then(|context| context.record)
            && let Some(path) = request.extensions().get::<MatchedPath>()
        {
            record.set(ROUTE, Value::Text(path.as_str().to_owned().into()));
        }
        request
    }))
}
