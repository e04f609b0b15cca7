//! What the agent needs to know about a client's request before passing it on: its token, and how it may be cached.

use std::net::SocketAddr;
use std::time::Duration;

use axum::extract::ConnectInfo;
use http::HeaderMap;
use http::header::CACHE_CONTROL;
use http::request::Parts;
use seawall_net::access::{Grant, Token};
use seawall_net::auth;

use super::escape;
use crate::api::error::ApiError;
use crate::api::query::{Query, decode};

pub(super) const EVENTS: &str = "/v1/event/list";

/// Headers that show that a request comes from a proxy or a web page, even though its connection is local.
const INDIRECT: [&str; 6] = ["forwarded", "via", "x-forwarded-for", "x-real-ip", "origin", "sec-fetch-site"];

/// The caller's token. Of several, it is the one that the port has accepted, or else the first in Consul's order.
pub(super) fn presented_token(head: &Parts, query: &Query, grant: &Grant) -> Option<String> {
    let header = head.headers.get("x-consul-token").and_then(|value| value.to_str().ok());
    let bare = auth::credentials(&head.headers).filter(|_| grant.token().is_some()).map(|(_, token)| token);
    let all = [query.get("token"), header, auth::bearer(&head.headers), bare];
    let is_accepted = |secret: &&str| {
        grant.token().is_none_or(|token| token.sha256 == Token::new("", secret, Vec::new()).sha256)
    };
    // A token that cannot be sent in a header is still an unknown token, not a missing one.
    let printable = |secret: &str| secret.replace(|c: char| !c.is_ascii_graphic(), "?");
    all.into_iter().flatten().filter(|secret| !secret.is_empty()).find(is_accepted).map(printable)
}

/// Whether a program on this machine sent the request itself.
pub(super) fn is_local(head: &Parts) -> bool {
    let peer = head.extensions.get::<ConnectInfo<SocketAddr>>();
    peer.is_some_and(|peer| peer.0.ip().to_canonical().is_loopback())
        && !INDIRECT.iter().any(|name| head.headers.contains_key(*name))
}

/// The path and query for the servers: without the token and the parameters in `omitted`, with those in `added`, and
/// sorted, so that equal requests are spelt alike. `near=_agent` means the node `own`.
pub(super) fn target(head: &Parts, omitted: &[&str], added: &[&str], own: &str) -> String {
    let name = |part: &str| decode(part.split('=').next().unwrap_or_default(), true).unwrap_or_default();
    let is_kept =
        |part: &&str| !part.is_empty() && name(part) != "token" && !omitted.contains(&name(part).as_str());
    let near = format!("near={}", escape(own));
    let parts = head.uri.query().unwrap_or_default().split('&').filter(is_kept).chain(added.iter().copied());
    let mut parts: Vec<_> =
        parts.map(|part| if part == "near=_agent" { near.as_str() } else { part }).collect();
    // The servers apply an event's filters and a query's `Near` to this node instead of their own.
    let recipient = format!("agent={}", escape(own));
    parts.extend((head.uri.path() == EVENTS || is_execution(head.uri.path())).then_some(recipient.as_str()));
    parts.sort_by_cached_key(|part| name(part));
    if parts.is_empty() {
        head.uri.path().to_owned()
    } else {
        format!("{}?{}", head.uri.path(), parts.join("&"))
    }
}

pub(super) fn is_execution(path: &str) -> bool {
    path.starts_with("/v1/query/") && path.ends_with("/execute")
}

/// The directives of `Cache-Control` that Consul's agent cache knows.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct CacheControl {
    pub(super) max_age: Option<Duration>,
    pub(super) stale_if_error: Option<Duration>,
    pub(super) must_revalidate: bool,
}

impl CacheControl {
    pub(super) fn parse(headers: &HeaderMap) -> Result<CacheControl, ApiError> {
        let invalid = || ApiError::bad_request("Invalid Cache-Control header.");
        let seconds = |text: &str| {
            text.parse().map(|seconds| Some(Duration::from_secs(seconds))).map_err(|_| invalid())
        };
        let mut control = CacheControl::default();
        for value in headers.get_all(CACHE_CONTROL) {
            for directive in
                value.to_str().map_err(|_| invalid())?.to_ascii_lowercase().split(',').map(str::trim)
            {
                match directive.split_once('=') {
                    Some(("max-age", value)) => control.max_age = seconds(value)?,
                    Some(("stale-if-error", value)) => control.stale_if_error = seconds(value)?,
                    _ => control.must_revalidate |= directive == "must-revalidate",
                }
            }
        }
        control.must_revalidate |= control.max_age == Some(Duration::ZERO);
        Ok(control)
    }
}
