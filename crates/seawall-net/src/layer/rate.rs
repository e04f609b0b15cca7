//! Per-client rate limiting: requests above the limit get 429 with `Retry-After`.
//!
//! ## Client identity
//!
//! A client is identified by its IP address, or for IPv6 by its /64, which is what one customer is assigned.
//! The server finds the address behind trusted proxies: see [`ClientAddr`].
//!
//! Requests from this machine are not limited: they come from the operator's own tools.
//!
//! ## Clock
//!
//! The layer uses [`Clock::coarse`], which advances in steps of a few milliseconds: no precise reading is at
//! hand here, and a two-second burst is unaffected. A limit whose burst refills within 100 ms would be
//! affected, so it uses the precise clock.

use std::future::{Ready, ready};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::extract::ConnectInfo;
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode};
use seawall_policy::placement::hash;
use seawall_policy::rate::{Keyed, Per, Policy, Rate};
use seawall_policy::{Clock, Mono};
use tower::{Layer, Service};

use crate::access::{ClientAddr, Hop};
use crate::host::Host;
use crate::problem::Problem;
use crate::telemetry::Counter;

/// For each client. A generated key cannot be guessed, but a token that someone chose by hand can.
const LOGINS_PER_MINUTE: u32 = 10;
const LOGIN_CLIENTS_MAX: u32 = 4096;

const LIMIT: HeaderName = HeaderName::from_static("ratelimit-limit");
const REMAINING: HeaderName = HeaderName::from_static("ratelimit-remaining");
const RESET: HeaderName = HeaderName::from_static("ratelimit-reset");

/// Shortest burst duration for which the coarse clock is used: ten of its longest ticks.
const COARSE_BURST_MIN: Duration = Duration::from_millis(100);

/// Rate-limits each client. All clones share one table.
#[derive(Clone)]
pub struct RateLimitLayer(Arc<Shared>);

struct Shared {
    limits: Keyed,
    burst: u32,
    clock: Arc<dyn Clock>,
    is_coarse: bool,
    rejected: Counter,
}

impl RateLimitLayer {
    /// Creates a limiter that counts rejections in the metric `<name>_rate_limited`.
    #[must_use]
    pub fn new(name: &str, policy: &Policy, host: &Host) -> RateLimitLayer {
        RateLimitLayer(Arc::new(Shared {
            limits: Keyed::new(policy, host.seed),
            burst: policy.burst,
            clock: host.clock.clone(),
            is_coarse: is_coarse(policy),
            rejected: host
                .metrics
                .counter(&format!("{name}_rate_limited"), "Requests rejected by the per-client rate limit"),
        }))
    }

    /// The limit of a form that signs in with a token or key.
    #[must_use]
    pub fn logins(host: &Host) -> RateLimitLayer {
        let rate = Rate::new(LOGINS_PER_MINUTE, Per::Minute);
        let policy = Policy { rate, burst: LOGINS_PER_MINUTE, keys_max: LOGIN_CLIENTS_MAX };
        RateLimitLayer::new("logins", &policy, host)
    }
}

impl<S> Layer<S> for RateLimitLayer {
    type Service = RateLimitService<S>;
    fn layer(&self, inner: S) -> RateLimitService<S> {
        RateLimitService { inner, shared: self.0.clone() }
    }
}

/// See [`RateLimitLayer`].
#[derive(Clone)]
pub struct RateLimitService<S> {
    inner: S,
    shared: Arc<Shared>,
}

impl<S, B> Service<Request<B>> for RateLimitService<S>
where
    S: Service<Request<B>, Response = Response>,
    S::Future: Unpin,
{
    type Response = Response;
    type Error = S::Error;
    type Future = Limited<S::Future, Result<Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let Some(client) = request_key(&request) else {
            return Limited::Called(self.inner.call(request));
        };
        let now = self.shared.now();
        match self.shared.limits.check(client, now) {
            Ok(()) => Limited::Called(self.inner.call(request)),
            Err(exceeded) => {
                self.shared.rejected.inc();
                Limited::Refused(ready(Ok(self.shared.rejection(client, exceeded.retry_at, now))))
            }
        }
    }
}

fn is_coarse(policy: &Policy) -> bool {
    policy.refill_time() >= COARSE_BURST_MIN
}

impl Shared {
    fn now(&self) -> Mono {
        if self.is_coarse { self.clock.coarse() } else { self.clock.now() }
    }

    fn rejection(&self, client: u64, retry_at: Mono, now: Mono) -> Response {
        let message = "rate limit exceeded for this client; try again after the time in Retry-After";
        let mut response = Problem::new(StatusCode::TOO_MANY_REQUESTS, "rate_limited", message)
            .retry_in(retry_at.since(now))
            .into_response();
        let headers = response.headers_mut();
        headers.insert(LIMIT, HeaderValue::from(self.burst));
        headers.insert(REMAINING, HeaderValue::from(self.limits.remaining(client, now)));
        headers.insert(RESET, HeaderValue::from(self.limits.reset(client, now)));
        response
    }
}

/// The future of [`RateLimitService`]. Not boxed, so an admitted request allocates nothing here.
pub enum Limited<F, T> {
    /// The request was admitted.
    Called(F),
    /// The request was rejected.
    Refused(Ready<T>),
}

impl<F: Future<Output = T> + Unpin, T> Future for Limited<F, T> {
    type Output = T;
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        match self.get_mut() {
            Limited::Called(call) => Pin::new(call).poll(cx),
            Limited::Refused(response) => Pin::new(response).poll(cx),
        }
    }
}

fn request_key<B>(request: &Request<B>) -> Option<u64> {
    match request.extensions().get::<ClientAddr>() {
        Some(client) => client.rate_key(),
        // The layer runs on another server than ours.
        None => client(request.extensions().get::<ConnectInfo<SocketAddr>>()?.0.ip(), request.headers()),
    }
}

/// Like [`ClientAddr::rate_key`], but trusts only proxies on this machine.
#[must_use]
pub fn client(peer: IpAddr, headers: &HeaderMap) -> Option<u64> {
    ClientAddr::resolve(Hop { ip: peer, is_tls: false, is_peer: false }, headers, &[]).rate_key()
}

/// The rate-limit key of a client's address: an IPv6 client counts by its /64. `None` for this machine.
#[must_use]
pub fn client_key(address: IpAddr) -> Option<u64> {
    match address.to_canonical() {
        address if address.is_loopback() => None,
        IpAddr::V4(v4) => Some(hash::of(&v4.octets())),
        IpAddr::V6(v6) => Some(hash::of(&network(v6))),
    }
}

/// The first 64 bits.
fn network(v6: Ipv6Addr) -> [u8; 8] {
    let [a, b, c, d, e, f, g, h, ..] = v6.octets();
    [a, b, c, d, e, f, g, h]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key_of(peer: &str, forwarded: &[&'static str]) -> Option<u64> {
        let mut headers = HeaderMap::new();
        for value in forwarded {
            headers.append("x-forwarded-for", HeaderValue::from_static(value));
        }
        client(peer.parse().unwrap(), &headers)
    }

    #[test]
    fn short_burst_uses_the_precise_clock() {
        let limit = |rate: &str, burst| Policy { rate: rate.parse().unwrap(), burst, ..Policy::default() };
        assert!(is_coarse(&Policy::create_link()));
        assert!(is_coarse(&limit("1000/s", 100)));
        assert!(!is_coarse(&limit("1000/s", 99)));
        assert!(!is_coarse(&limit("10000/s", 10)));
    }

    #[test]
    fn client_key_is_peer_or_last_forwarded_address() {
        let client = key_of("203.0.113.9", &[]);
        assert!(client.is_some());
        assert_eq!(key_of("127.0.0.1", &["203.0.113.9"]), client);
        assert_eq!(key_of("::1", &["198.51.100.1, 203.0.113.9"]), client, "the proxy added the last address");
        assert_eq!(key_of("127.0.0.1", &["198.51.100.1", "203.0.113.9"]), client);
        assert_eq!(key_of("::ffff:203.0.113.9", &[]), client);
        assert_ne!(key_of("203.0.113.10", &[]), client);
    }

    #[test]
    fn forwarded_header_from_remote_peer_is_ignored() {
        assert_eq!(key_of("203.0.113.9", &["127.0.0.1"]), key_of("203.0.113.9", &[]));
    }

    #[test]
    fn forwarded_address_with_port_or_invalid_is_limited() {
        assert_eq!(key_of("127.0.0.1", &["203.0.113.9:4711"]), key_of("203.0.113.9", &[]));
        assert_eq!(key_of("127.0.0.1", &["[2001:db8::1]:4711"]), key_of("2001:db8::1", &[]));
        let unknown = key_of("127.0.0.1", &["unknown"]);
        assert!(unknown.is_some());
        assert_eq!(key_of("127.0.0.1", &["203.0.113.9, "]), unknown, "invalid addresses share one limit");
    }

    #[test]
    fn local_clients_are_not_limited() {
        for (peer, forwarded) in
            [("127.0.0.1", &[][..]), ("::1", &[]), ("127.0.0.1", &["127.0.0.1"]), ("127.0.0.1", &["::1"])]
        {
            assert_eq!(key_of(peer, forwarded), None);
        }
    }

    #[test]
    fn ipv6_clients_share_a_limit_per_64_prefix() {
        let one = key_of("2001:db8:1:2::1", &[]);
        assert_eq!(key_of("2001:db8:1:2:ffff::9", &[]), one);
        assert_ne!(key_of("2001:db8:1:3::1", &[]), one);
    }
}
