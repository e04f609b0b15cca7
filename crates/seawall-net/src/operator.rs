//! Authorization for operator endpoints: degradation levels, caches and other users' tokens.
//!
//! A port marks them with [`crate::access::Requirement::Operator`]. The public functions here are for routers that
//! check a fixed list of tokens themselves.
//!
//! If the server has tokens, the caller must present one. Otherwise the caller must connect directly from
//! this machine. A local proxy also connects from loopback and may add no forwarding headers, so a port also checks
//! [the caller's user](crate::local_user). Requests with forwarding headers are rejected. So are browser requests, since any
//! web page could trigger them, and requests for a non-local `Host`, which prevents DNS rebinding.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::{ConnectInfo, Request};
use http::header::{AUTHORIZATION, HOST, ORIGIN};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use crate::auth::{Caller, is_local_host};
use crate::listeners::WriteAccess;
use crate::problem::Problem;

const BROWSER_HEADERS: [HeaderName; 2] = [ORIGIN, HeaderName::from_static("sec-fetch-site")];

pub(crate) const LOCAL_ADVICE: &str = "call from the server's own machine, as root or the user that runs the server, \
                                       and not through a proxy or a web page; or set exposure.token_file there";

/// Whether a request may use operator endpoints. `tokens` are in clear, and an empty list trusts local callers.
#[must_use]
pub fn is_operator(peer: Option<SocketAddr>, headers: &HeaderMap, tokens: &Arc<[String]>) -> bool {
    if !tokens.is_empty() {
        let authorization = headers.get(AUTHORIZATION).map(HeaderValue::as_bytes);
        return WriteAccess::Token(tokens.clone()).allows(authorization);
    }
    is_local_operator(peer, headers)
}

/// The rule for a server without tokens.
pub(crate) fn is_local_operator(peer: Option<SocketAddr>, headers: &HeaderMap) -> bool {
    let is_loopback = peer.is_some_and(|peer| peer.ip().to_canonical().is_loopback());
    let is_direct = Caller::from_headers(headers) == Caller::Local
        && !BROWSER_HEADERS.iter().any(|name| headers.contains_key(name));
    is_loopback
        && is_direct
        && headers.get(HOST).and_then(|host| host.to_str().ok()).is_some_and(is_local_host)
}

/// Applies [`is_operator`] to a request.
///
/// # Errors
/// 403 `operators_only`.
pub fn authorize(request: &Request, tokens: &Arc<[String]>) -> Result<(), Problem> {
    let peer = request.extensions().get::<ConnectInfo<SocketAddr>>().map(|info| info.0);
    if is_operator(peer, request.headers(), tokens) {
        return Ok(());
    }
    Err(refusal(if tokens.is_empty() { LOCAL_ADVICE } else { "send a token from exposure.token_file" }))
}

pub(crate) fn refusal(advice: &str) -> Problem {
    Problem::new(StatusCode::FORBIDDEN, "operators_only", format!("operators only: {advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_allowed(peer: &str, headers: &[(&'static str, &'static str)], tokens: &[&str]) -> bool {
        let headers = headers
            .iter()
            .map(|(k, v)| (HeaderName::from_static(k), HeaderValue::from_static(v)))
            .collect::<HeaderMap>();
        let tokens = tokens.iter().map(|token| (*token).to_owned()).collect::<Arc<[String]>>();
        is_operator(Some(peer.parse().unwrap()), &headers, &tokens)
    }

    #[test]
    fn configured_tokens_are_required_from_every_peer() {
        for peer in ["127.0.0.1:9", "[::1]:9", "192.0.2.1:9"] {
            // This is what a proxy without forwarding headers looks like.
            assert!(!is_allowed(peer, &[("host", "127.0.0.1:7020")], &["s3cret"]), "{peer}");
            assert!(!is_allowed(peer, &[("authorization", "Bearer s3cre")], &["s3cret"]), "{peer}");
            assert!(is_allowed(peer, &[("authorization", "Bearer s3cret")], &["other", "s3cret"]), "{peer}");
            let proxied = [("via", "1.1 a"), ("authorization", "Bearer s3cret")];
            assert!(is_allowed(peer, &proxied, &["s3cret"]), "{peer}");
        }
    }

    #[test]
    fn without_tokens_only_direct_local_callers_are_allowed() {
        for peer in ["127.0.0.1:9", "[::1]:9", "[::ffff:127.0.0.1]:9"] {
            assert!(is_allowed(peer, &[("host", "127.0.0.1:7020")], &[]), "{peer}");
        }
        assert!(!is_allowed("192.0.2.1:9", &[("host", "127.0.0.1:7020")], &[]));
        assert!(!is_allowed("192.0.2.1:9", &[("host", "127.0.0.1"), ("authorization", "Bearer ")], &[]));
        for header in ["x-forwarded-for", "x-real-ip", "forwarded", "via", "origin", "sec-fetch-site"] {
            let headers = [("host", "127.0.0.1:7020"), (header, "127.0.0.1")];
            assert!(!is_allowed("127.0.0.1:9", &headers, &[]), "{header}");
        }
        assert!(!is_operator(
            None,
            &HeaderMap::from_iter([(HOST, HeaderValue::from_static("::1"))]),
            &Arc::default()
        ));
    }

    /// With DNS rebinding, a page whose host name resolves to 127.0.0.1 has the same origin as this port.
    #[test]
    fn non_local_host_header_is_rejected() {
        for host in ["localhost", "LocalHost:7020", "127.0.0.1", "127.9.9.9:1", "[::1]", "[::1]:7020"] {
            assert!(is_allowed("127.0.0.1:9", &[("host", host)], &[]), "{host}");
        }
        for host in
            ["evil.example:7020", "localhost.evil.example", "127.0.0.1.nip.io", "10.0.0.1", "", "a b", "@"]
        {
            assert!(!is_allowed("127.0.0.1:9", &[("host", host)], &[]), "{host}");
        }
        assert!(!is_allowed("127.0.0.1:9", &[], &[]));
    }
}
