//! The spans of a proxied request: a server span until its last byte, and a client span for each attempt.

use http::{Method, StatusCode};
use seawall_net::trace::{Context, Entered, Kind, Span, TRACEPARENT, TRACESTATE, TraceParent, Tracer};
use seawall_proxy::handler::Client;
use seawall_proxy::{Address, Fields, Request};

use crate::table::RouteEntry;

/// Empty, and so a single word, while tracing is off.
#[derive(Default)]
pub(super) struct RequestTrace(Option<Box<Traced>>);

struct Traced {
    span: Span,
    method: Method,
    /// The engine adds each attempt's own `traceparent`.
    is_sent_per_attempt: bool,
}

impl RequestTrace {
    pub(super) fn start(tracer: &Tracer, request: &Request, client: &Client) -> RequestTrace {
        let caller = Context::parse(request.fields.get_all(TRACEPARENT), request.fields.get_all(TRACESTATE));
        let span = tracer.server_span("balancer", "HTTP", caller);
        span.set_http_method(&request.method);
        span.set_http_protocol(request.version, client.is_tls);
        RequestTrace(Some(Box::new(Traced {
            span,
            method: request.method.clone(),
            is_sent_per_attempt: false,
        })))
    }

    fn span(&self) -> Option<&Span> {
        self.0.as_ref().map(|traced| &traced.span)
    }

    fn recording(&self) -> Option<&Span> {
        self.span().filter(|span| span.is_recording())
    }

    pub(super) fn ids(&self) -> Option<TraceParent> {
        self.span()?.context().map(Context::traceparent)
    }

    /// Adds the ids to log lines.
    pub(super) fn enter(&self) -> Option<Entered> {
        self.span()?.enter()
    }

    pub(super) fn set_route(&self, route: &RouteEntry) {
        if let Some(span) = self.recording() {
            span.set_http_route(&route.to_string());
        }
    }

    /// Replaces the caller's headers, and then lets `rewrite` apply the route's changes, which have the last word.
    pub(super) fn propagate<T>(
        &mut self,
        request: &mut Request,
        rewrite: impl FnOnce(&mut Request) -> T,
    ) -> T {
        let written =
            self.span().and_then(Span::context).map(|context| write_headers(context, &mut request.fields));
        let rewritten = rewrite(request);
        if let (Some(traced), Some(written)) = (&mut self.0, written)
            && traced.span.is_recording()
            && request.fields.get_all(TRACEPARENT).eq([&written.encode()[..]])
        {
            request.fields.remove(TRACEPARENT);
            traced.is_sent_per_attempt = true;
        }
        rewritten
    }

    /// The span of an attempt that follows `earlier` ones, and the `traceparent` that the engine must add for it.
    pub(super) fn attempt(
        &self,
        backend: &Address,
        earlier: usize,
    ) -> (Option<Box<Span>>, Option<TraceParent>) {
        let Some(Traced { span: server, method, is_sent_per_attempt }) = self.0.as_deref() else {
            return (None, None);
        };
        let span = Span::child_of(server.context(), Kind::Client, "HTTP");
        span.set_http_method(method);
        match backend {
            _ if !span.is_recording() => {}
            Address::Ip { addr, .. } => span.set_server(*addr),
            Address::Unix(path) => span.set("server.address", path.display().to_string()),
        }
        if earlier > 0 {
            span.set_number("http.request.resend_count", earlier as i64);
        }
        let sent =
            span.context().or(server.context()).filter(|_| *is_sent_per_attempt).map(Context::traceparent);
        (span.is_recording().then(|| Box::new(span)), sent)
    }

    pub(super) fn set_status(&self, status: StatusCode) {
        if let Some(span) = self.span() {
            span.set_http_status(Kind::Server, status);
        }
    }

    pub(super) fn fail(&self, error_type: &'static str) {
        if let Some(span) = self.span() {
            span.fail(error_type);
        }
    }

    /// For a request that the engine will present again.
    pub(super) fn discard(self) {
        if let Some(traced) = self.0 {
            traced.span.discard();
        }
    }
}

fn write_headers(context: &Context, fields: &mut Fields) -> TraceParent {
    fields.set(TRACEPARENT, context.traceparent().encode());
    match context.tracestate() {
        Some(state) => fields.set(TRACESTATE, state),
        None => fields.remove(TRACESTATE),
    }
    context.traceparent()
}
