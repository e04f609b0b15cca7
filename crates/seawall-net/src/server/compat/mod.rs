//! [`Next::Forward`](crate::exchange::Next::Forward): forwards a request to a backend and relays the response.
//! It serves programs written against [`Exchange`]; the balancer has its own engine in `seawall-proxy`.
//!
//! The exchange chooses the backend and decides on retries; this module does the I/O. A small response is
//! buffered completely before it is relayed, so that the request can still be retried if the backend dies in
//! the middle of it.

mod body;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, EXPECT, HOST, TE, TRAILER, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Uri, Version};
use http_body::Body as _;
use http_body_util::{BodyExt, Limited};
use seawall_policy::Outcome;
use seawall_policy::deadline::{self, Deadline};
use seawall_policy::retry::{self, Attempt};
use tokio::time::timeout;

use self::body::{ForwardGuard, Progress, ProgressBody, ProxyBody};
use super::FromPeer;
use super::Port;
use super::head;
use crate::access::ClientAddr;
use crate::admission::AdmissionPermit;
use crate::client::{Payload, ResponseBody};
use crate::exchange::{Exchange, Finish, Step, Target, Upstream};
use crate::layer::deadline::deadline_exceeded;
use crate::problem::Problem;

/// Maximum attempts per request, regardless of what the exchange requests.
const ATTEMPTS_MAX: u32 = 8;
/// Largest request body buffered for retries.
const REQUEST_BUFFER_MAX: usize = 64 * 1024;
/// Largest response buffered before it is relayed.
const RESPONSE_BUFFER_MAX: u64 = 16 * 1024;

const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");
const PROXY_CONNECTION: HeaderName = HeaderName::from_static("proxy-connection");
const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

struct OutgoingBody {
    payload: Payload,
    /// Only updated for a streamed body.
    progress: Arc<Progress>,
}

impl<E: Exchange> Port<E> {
    pub(super) async fn forward(
        &self,
        request: Request<Body>,
        peer: SocketAddr,
        deadline: Deadline,
        mut target: Target,
        held: E::Held,
        permit: AdmissionPermit,
    ) -> Result<Response<Body>, Problem> {
        let exchange = &self.server.exchange;
        let mut held = ForwardGuard::new(exchange.clone(), self.clock.clone(), held, permit);
        let (mut parts, body) = request.into_parts();
        rewrite(&mut parts, peer);
        // Continue the client's attempt count, so that backends see its retry as a retry.
        let mut upstream_attempt = head::Controls::of(&parts.headers).attempt()?;
        let mut body = prepare_body(body, target.keep_body, deadline.remaining(self.clock.now())).await?;
        for attempt in 1..=ATTEMPTS_MAX {
            let remaining = deadline.remaining(self.clock.now());
            if remaining.is_zero() {
                return Err(deadline_exceeded());
            }
            set_attempt_headers(&mut parts.headers, upstream_attempt, remaining);
            upstream_attempt = upstream_attempt.next();
            let (connect, respond) = (target.connect.min(remaining), target.respond.min(remaining));
            let result =
                self.client.send(target.addr, parts.clone(), &mut body.payload, connect, respond).await;
            if let Err(e) = &result {
                // These failures are not the backend's fault, so they are not reported to the exchange.
                if body.progress.is_broken() {
                    return Err(incomplete_body());
                }
                if e.outcome == Outcome::Timeout && !e.may_fail_over && body.progress.waits_for_client() {
                    return Err(body_timed_out());
                }
                let allowed = if e.may_fail_over { target.connect } else { target.respond };
                if e.outcome == Outcome::Timeout && remaining < allowed {
                    return Err(deadline_exceeded());
                }
            }
            let replayable = body.payload.is_replayable();
            let now = self.clock.now();
            let Some(state) = held.get() else { break };
            let step = match &result {
                Ok(response) => {
                    let (status, headers) = (response.status(), response.headers());
                    exchange.on_upstream(state, Upstream::Head { status, headers, replayable }, now)
                }
                Err(e) => {
                    // Users' log filters name this target.
                    tracing::debug!(
                        target: "seawall_net::server::forward",
                        backend = %target.addr,
                        attempt,
                        error = %crate::host::chain(e),
                        "attempt failed"
                    );
                    let failed = Upstream::Failed { outcome: e.outcome, reached: e.reached, replayable };
                    exchange.on_upstream(state, failed, now)
                }
            };
            let step = match (step, result) {
                (Step::Go, Ok(response)) => {
                    match self.buffer_response(response, replayable, deadline).await {
                        Ok(response) => return Ok(relay(response, held)),
                        Err(Outcome::Timeout) => return Err(deadline_exceeded()),
                        // The body failed after a valid head, and the client has seen neither.
                        Err(outcome) => {
                            let Some(state) = held.get() else { break };
                            let failed = Upstream::Failed { outcome, reached: true, replayable };
                            exchange.on_upstream(state, failed, self.clock.now())
                        }
                    }
                }
                (step, _) => step,
            };
            match step {
                // A consumed body cannot be resent, whatever the exchange requests.
                Step::Retry(..) if !replayable => break,
                Step::Retry(next, delay) => {
                    if delay > Duration::ZERO {
                        tokio::time::sleep(delay.min(deadline.remaining(self.clock.now()))).await;
                    }
                    target = next;
                }
                Step::Give(problem) => return Err(problem),
                Step::Go => break,
            }
        }
        Err(Problem::new(StatusCode::BAD_GATEWAY, "bad_gateway", "no backend responded"))
    }

    /// Buffers a small response if the request could still be retried.
    async fn buffer_response(
        &self,
        response: Response<ResponseBody>,
        replayable: bool,
        deadline: Deadline,
    ) -> Result<Response<UpstreamBody>, Outcome> {
        let small = response.body().size_hint().upper().is_some_and(|n| n <= RESPONSE_BUFFER_MAX);
        if !replayable || !small {
            return Ok(response.map(UpstreamBody::Stream));
        }
        let (head, body) = response.into_parts();
        match timeout(deadline.remaining(self.clock.now()), body.collect()).await {
            Ok(Ok(collected)) => Ok(Response::from_parts(head, UpstreamBody::Buffered(collected.to_bytes()))),
            Ok(Err(_)) => Err(Outcome::Unreachable),
            Err(_) => Err(Outcome::Timeout),
        }
    }
}

enum UpstreamBody {
    Buffered(Bytes),
    Stream(ResponseBody),
}

fn relay<E: Exchange>(response: Response<UpstreamBody>, mut held: ForwardGuard<E>) -> Response<Body> {
    let (mut head, body) = response.into_parts();
    strip_hop_by_hop(&mut head.headers);
    head.version = Version::HTTP_11;
    let status = head.status;
    let body = match body {
        UpstreamBody::Buffered(bytes) => {
            held.end(Finish::Done(status));
            Body::from(bytes)
        }
        UpstreamBody::Stream(stream) => ProxyBody::body(stream, status, held),
    };
    Response::from_parts(head, body)
}

/// Buffers the request body if `keep_body` is set and it is small enough. Otherwise streams it.
async fn prepare_body(body: Body, keep_body: bool, body_timeout: Duration) -> Result<OutgoingBody, Problem> {
    let progress = Arc::new(Progress::default());
    if body.is_end_stream() {
        return Ok(OutgoingBody { payload: Payload::Kept(Bytes::new()), progress });
    }
    let fits = body.size_hint().upper().is_some_and(|n| n <= REQUEST_BUFFER_MAX as u64);
    if !keep_body || !fits {
        let payload = Payload::Stream(Some(ProgressBody::body(body, progress.clone())));
        return Ok(OutgoingBody { payload, progress });
    }
    match timeout(body_timeout, Limited::new(body, REQUEST_BUFFER_MAX).collect()).await {
        Ok(Ok(collected)) => Ok(OutgoingBody { payload: Payload::Kept(collected.to_bytes()), progress }),
        Ok(Err(_)) => Err(incomplete_body()),
        Err(_) => Err(body_timed_out()),
    }
}

fn incomplete_body() -> Problem {
    Problem::new(StatusCode::BAD_REQUEST, "incomplete_body", "the request body is incomplete")
}

fn body_timed_out() -> Problem {
    Problem::new(StatusCode::REQUEST_TIMEOUT, "request_timeout", "the request body did not arrive in time")
}

/// Prepares the head for forwarding: origin-form target, no hop-by-hop headers, and `X-Forwarded-*` headers.
fn rewrite(parts: &mut Parts, peer: SocketAddr) {
    if let Some(authority) = parts.uri.authority() {
        // An absolute target's authority overrides the Host header (RFC 9112 §3.2.2). Its userinfo is not
        // forwarded.
        let host = match authority.port() {
            Some(port) => format!("{}:{port}", authority.host()),
            None => authority.host().to_owned(),
        };
        if let Ok(host) = HeaderValue::from_str(&host) {
            parts.headers.insert(HOST, host);
        }
        if let Some(path) = parts.uri.path_and_query().cloned() {
            parts.uri = Uri::from(path);
        }
    }
    parts.version = Version::HTTP_11;
    strip_hop_by_hop(&mut parts.headers);
    parts.headers.remove(EXPECT);
    let headers = &mut parts.headers;
    // Earlier proxies may have used one header or several. Keep all their entries.
    let existing = headers.get_all(X_FORWARDED_FOR).iter().filter_map(|v| v.to_str().ok());
    let chain: Vec<String> = existing.map(str::to_owned).chain([peer.ip().to_string()]).collect();
    if let Ok(chain) = HeaderValue::from_str(&chain.join(", ")) {
        headers.insert(X_FORWARDED_FOR, chain);
    }
    headers.insert(X_FORWARDED_PROTO, HeaderValue::from_static("http"));
    if let Some(client) = parts.extensions.get::<ClientAddr>() {
        if parts.extensions.get::<FromPeer>().is_some() {
            client.write_headers(headers);
        } else if client.is_https {
            headers.insert(X_FORWARDED_PROTO, HeaderValue::from_static("https"));
        }
    }
    headers.remove(X_FORWARDED_HOST);
    if let Some(host) = headers.get(HOST).cloned() {
        headers.insert(X_FORWARDED_HOST, host);
    }
}

fn set_attempt_headers(headers: &mut HeaderMap, attempt: Attempt, remaining: Duration) {
    headers.insert(retry::HEADER, HeaderValue::from_static(attempt.header_value()));
    let ms = u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX);
    headers.insert(HeaderName::from_static(deadline::HEADER), HeaderValue::from(ms));
}

/// Removes hop-by-hop headers (RFC 9110 §7.6.1), including those that `Connection` names.
fn strip_hop_by_hop(headers: &mut HeaderMap) {
    let named: Vec<HeaderName> = headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|v| v.to_str().ok())
        .flat_map(|v| v.split(','))
        .filter_map(|name| name.trim().parse().ok())
        // The next hop needs the framing and routing headers, even if `Connection` names them.
        .filter(|name| *name != HOST && *name != CONTENT_LENGTH)
        .collect();
    for name in named {
        headers.remove(name);
    }
    for name in [CONNECTION, KEEP_ALIVE, PROXY_CONNECTION, TE, TRAILER, TRANSFER_ENCODING, UPGRADE] {
        headers.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_named_by_connection_are_stripped() {
        let mut headers = HeaderMap::new();
        headers.insert(CONNECTION, HeaderValue::from_static("x-secret, keep-alive"));
        headers.insert("x-secret", HeaderValue::from_static("1"));
        headers.insert("x-kept", HeaderValue::from_static("1"));
        strip_hop_by_hop(&mut headers);
        assert_eq!(headers.keys().map(HeaderName::as_str).collect::<Vec<_>>(), ["x-kept"]);
    }

    #[test]
    fn absolute_target_overrides_the_host_header() {
        let request = Request::get("http://a.test/x?y=1").header(HOST, "b.test").body(()).unwrap();
        let (mut parts, ()) = request.into_parts();
        rewrite(&mut parts, SocketAddr::from(([127, 0, 0, 1], 9)));
        assert_eq!(parts.uri, "/x?y=1");
        assert_eq!(parts.headers[HOST], "a.test");
        assert_eq!(parts.headers[X_FORWARDED_FOR], "127.0.0.1");
    }

    #[test]
    fn client_cannot_forge_forwarding_headers() {
        let request = Request::get("http://user:secret@a.test:81/")
            .header(X_FORWARDED_FOR, "203.0.113.9")
            .header(X_FORWARDED_FOR, "198.51.100.7")
            .header(X_FORWARDED_HOST, "forged.test")
            .header(CONNECTION, "host, content-length, x-forwarded-host")
            .header(CONTENT_LENGTH, "5")
            .body(());
        let (mut parts, ()) = request.unwrap().into_parts();
        rewrite(&mut parts, SocketAddr::from(([127, 0, 0, 1], 9)));
        assert_eq!(parts.headers[HOST], "a.test:81");
        assert_eq!(parts.headers[X_FORWARDED_HOST], "a.test:81");
        assert_eq!(parts.headers[X_FORWARDED_FOR], "203.0.113.9, 198.51.100.7, 127.0.0.1");
        assert_eq!(parts.headers[CONTENT_LENGTH], "5");
    }
}
