//! Write authorization for an HTTP port.

use http::header::AUTHORIZATION;
use http::{HeaderName, HeaderValue, Method, Request, StatusCode, Uri};
use hyper::body::Incoming;

use crate::auth::Caller;
use crate::exchange::Exchange;
use crate::listeners::{Bound, Listeners, WriteAccess};
use crate::problem::Problem;

const CONSUL_TOKEN: HeaderName = HeaderName::from_static("x-consul-token");

pub(super) enum WriteGuard {
    /// The service behind the port authorises its own callers.
    None,
    /// An API that other machines can reach: every write needs a token.
    Exposed(WriteAccess),
    /// An API on a loopback address: direct local callers need no token.
    Loopback(WriteAccess),
    /// A loopback API without a token file: only callers on this machine may write, directly or through a
    /// proxy.
    LoopbackWithoutTokens,
}

impl WriteGuard {
    pub(super) fn new(bound: &Bound, listeners: &Listeners) -> WriteGuard {
        let tokens = &listeners.exposure().tokens;
        match &bound.writes {
            WriteAccess::Token(_) => WriteGuard::Exposed(bound.writes.clone()),
            WriteAccess::Open if !listeners.is_api(bound.addr) => WriteGuard::None,
            WriteAccess::Open if tokens.is_empty() => WriteGuard::LoopbackWithoutTokens,
            WriteAccess::Open => WriteGuard::Loopback(WriteAccess::Token(tokens.clone())),
        }
    }

    pub(super) fn check(&self, request: &Request<Incoming>, exchange: &impl Exchange) -> Result<(), Problem> {
        let (method, headers) = (request.method(), request.headers());
        if matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS) {
            return Ok(());
        }
        // Accept either header: `Authorization` may be meant for an intermediate proxy.
        let has_token = |writes: &WriteAccess| {
            [AUTHORIZATION, CONSUL_TOKEN]
                .iter()
                .any(|name| writes.allows(headers.get(name).map(HeaderValue::as_bytes)))
                || writes.allows(query_token(request.uri()).as_deref())
        };
        let message = match self {
            WriteGuard::None => return Ok(()),
            WriteGuard::Exposed(writes) | WriteGuard::Loopback(writes) if has_token(writes) => return Ok(()),
            WriteGuard::Loopback(_) if Caller::from_headers(headers) == Caller::Local => return Ok(()),
            WriteGuard::LoopbackWithoutTokens if Caller::from_headers(headers) != Caller::Remote => {
                return Ok(());
            }
            WriteGuard::LoopbackWithoutTokens
                if exchange.is_public_without_tokens(method, request.uri().path()) =>
            {
                return Ok(());
            }
            WriteGuard::LoopbackWithoutTokens => {
                "writes from other machines need a token, and this server has none: set exposure.token_file"
            }
            WriteGuard::Exposed(_) | WriteGuard::Loopback(_) => {
                "this write needs `Authorization: Bearer TOKEN`, or the token in `X-Consul-Token`"
            }
        };
        Err(Problem::new(StatusCode::UNAUTHORIZED, "token_required", message))
    }
}

/// The `?token=` parameter, where older Consul clients put it.
fn query_token(uri: &Uri) -> Option<Vec<u8>> {
    let token = uri.query()?.split('&').find_map(|parameter| parameter.strip_prefix("token="))?;
    Some(percent_encoding::percent_decode_str(token).collect())
}
