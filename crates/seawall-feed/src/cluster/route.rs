//! Sends each request to the process that must serve it.
//!
//! A user's requests go to one process as a whole. That makes their rate limits, their token's revocation and their event
//! streams a local matter, and each of their pages is hydrated and cached in one place.

use std::net::IpAddr;

use axum::Router;
use axum::extract::Request;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use seawall_cluster::ownership::forward::Forwarder;
use seawall_cluster::ownership::{Ownership, Range};
use seawall_net::access::ClientAddr;
use seawall_net::host::Host;
use seawall_net::idempotency;

use super::range_of;
use crate::storage::token_user;
use crate::{accepts_key, page};

/// The forwarder's mark on a request. It is then served or refused, and never passed on.
const FORWARDED: HeaderName = HeaderName::from_static("seawall-forwarded");
/// Marks a request that a process with ranges has routed.
const ROUTED: HeaderName = HeaderName::from_static("seawall-routed");

pub(crate) fn is_forwarded(headers: &HeaderMap) -> bool {
    headers.contains_key(FORWARDED)
}

/// A standby of a release without ranges forwards everything to one member, which must then pass it on.
pub(crate) fn mark_routed(headers: &mut HeaderMap) {
    if headers.insert(ROUTED, HeaderValue::from_static("true")).is_none() {
        headers.remove(FORWARDED);
    }
}

/// Removes an idempotency key that the handler would ignore, because the forwarder repeats any write that has one.
pub(crate) fn remove_ignored_key(request: &mut Request) {
    if !request.method().is_idempotent() && !accepts_key(request.uri().path()) {
        request.headers_mut().remove(idempotency::KEY);
    }
}

/// Whether a release without ranges serves all users.
pub(crate) fn has_single_leader(ownership: &Ownership) -> bool {
    ownership.view().owner(Range::FIRST).is_some_and(|owner| owner.is_single_leader())
}

/// Wraps the routes for clients.
pub(crate) fn wrap(router: Router, ownership: &Ownership, host: &Host) -> Router {
    let known = ownership.clone();
    let find = Box::new(move |request: &Request| {
        request_range(request).or_else(|| has_single_leader(&known).then_some(Range::FIRST))
    });
    Forwarder::new(ownership.clone(), find, host).with_generated_keys(accepts_key).wrap(router)
}

/// `None` if any process can serve the request. The owner verifies the token.
fn request_range(request: &Request) -> Option<Range> {
    let (path, headers) = (request.uri().path(), request.headers());
    if request.method() == Method::POST && matches!(path, "/api/v1/users" | "/signup" | "/join") {
        return Some(request.extensions().get::<ClientAddr>().map_or(Range::FIRST, |c| address_range(c.ip)));
    }
    // A browser sends its cookie along, and every process can serve a picture.
    if path.starts_with(crate::pictures::PREFIX) {
        return None;
    }
    // Only the token that the handler will use counts, or a second one could choose another process's rate limit.
    let token =
        if path.starts_with("/api/") { seawall_net::auth::bearer(headers) } else { page::token(headers) };
    token.and_then(token_user).map(range_of)
}

/// One process counts the sign-ups of an address, or with IPv6 of a /64.
fn address_range(ip: IpAddr) -> Range {
    Range::of(match ip.to_canonical() {
        IpAddr::V4(ip) => seawall_store::hk(&ip.octets()),
        IpAddr::V6(ip) => seawall_store::hk(&ip.octets()[..8]),
    })
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    #[test]
    fn key_is_removed_from_writes_that_must_not_be_repeated() {
        for (method, path, is_kept) in [
            ("POST", "/api/v1/posts", true),
            ("POST", "/post/1/comment", true),
            ("PUT", "/api/v1/users/ada/follow", true),
            ("POST", "/api/v1/users/me/token", false),
            ("POST", "/invite/code", false),
        ] {
            let builder = http::Request::builder().method(method).uri(path).header(idempotency::KEY, "k");
            let mut request = builder.body(Body::empty()).unwrap();
            remove_ignored_key(&mut request);
            assert_eq!(request.headers().contains_key(idempotency::KEY), is_kept, "{method} {path}");
        }
    }
}
