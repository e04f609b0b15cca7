//! Where a request comes from, as far as browsers and proxies reveal it.

use std::net::SocketAddr;

use axum::extract::ConnectInfo;
use http::HeaderMap;
use http::header::{HOST, ORIGIN};
use http::request::Parts;

use crate::auth::{self, Caller};

/// Whether a browser reports that a page of another origin caused the request. `Sec-Fetch-Site` comes first, because
/// it works behind a proxy that rewrites `Host`; browsers send it only over HTTPS and to this machine.
#[must_use]
pub fn is_cross_origin(headers: &HeaderMap) -> bool {
    if let Some(site) = headers.get("sec-fetch-site") {
        return site != "same-origin" && site != "none";
    }
    let Some(origin) = headers.get(ORIGIN) else { return false };
    let from = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    from.is_none_or(|(_, from)| headers.get(HOST).is_none_or(|host| host != from))
}

/// Whether the client is on this machine. It may have come through a proxy that names its clients.
#[must_use]
pub fn is_local_client(request: &Parts) -> bool {
    let peer = request.extensions.get::<ConnectInfo<SocketAddr>>();
    peer.is_some_and(|peer| peer.0.ip().to_canonical().is_loopback())
        && Caller::from_headers(&request.headers) != Caller::Remote
}

/// Whether the client asked for a name that can only mean this machine. With DNS rebinding, a foreign page has the
/// same origin as a loopback port, and only its host name gives it away.
#[must_use]
pub fn is_local_host(headers: &HeaderMap) -> bool {
    let mut hosts = headers.get_all(HOST).iter().chain(headers.get_all("x-forwarded-host"));
    headers.contains_key(HOST) && hosts.all(|host| host.to_str().is_ok_and(auth::is_local_host))
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};

    use super::*;

    #[test]
    fn cross_origin_requests_are_detected_by_either_header() {
        for (headers, expected) in [
            (&[][..], false),
            (&[("origin", "https://app.example")], false),
            (&[("origin", "https://app.example:8443")], true),
            (&[("origin", "https://app.example.other.example")], true),
            (&[("origin", "null")], true),
            (&[("sec-fetch-site", "cross-site")], true),
            (&[("sec-fetch-site", "same-site"), ("origin", "https://app.example")], true),
            (&[("sec-fetch-site", "same-origin"), ("origin", "https://behind.a.proxy")], false),
        ] {
            let pairs = headers.iter().chain(&[("host", "app.example")]);
            let pairs = pairs.map(|&(k, v)| (HeaderName::from_static(k), HeaderValue::from_static(v)));
            assert_eq!(is_cross_origin(&pairs.collect()), expected, "{headers:?}");
        }
    }
}
