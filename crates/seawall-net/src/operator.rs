//! Who may call what is an operator's: levels, caches, tokens of others.
//!
//! Who shows one of the exposure tokens. Where there are none, whoever calls from this machine itself: a proxy on it
//! calls from it too, and need not say that it passes on what others ask, so who has one gives itself tokens. A call
//! that does say so is refused, and so is one made by a browser, which would make it for any page it shows; some
//! pages come from a name that was made to mean this machine, and that name is what they ask for.

use std::net::SocketAddr;
use std::sync::Arc;

use http::header::{AUTHORIZATION, HOST, ORIGIN};
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::auth::{Caller, is_local_host};
use crate::listeners::Writes;

/// Browsers send one of these.
const BROWSER: [HeaderName; 2] = [ORIGIN, HeaderName::from_static("sec-fetch-site")];

/// Whether a request is an operator's. `tokens` are those of the exposure, also on a port that is not exposed.
#[must_use]
pub fn is_operator(peer: Option<SocketAddr>, headers: &HeaderMap, tokens: &Arc<[String]>) -> bool {
    if !tokens.is_empty() {
        let shown = headers.get(AUTHORIZATION).map(HeaderValue::as_bytes);
        return Writes::Token(tokens.clone()).allows(shown);
    }
    let is_here = peer.is_some_and(|peer| peer.ip().to_canonical().is_loopback());
    let is_direct =
        Caller::of(headers) == Caller::Local && !BROWSER.iter().any(|name| headers.contains_key(name));
    is_here && is_direct && headers.get(HOST).and_then(|host| host.to_str().ok()).is_some_and(is_local_host)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn may(peer: &str, headers: &[(&'static str, &'static str)], tokens: &[&str]) -> bool {
        let headers = headers
            .iter()
            .map(|(k, v)| (HeaderName::from_static(k), HeaderValue::from_static(v)))
            .collect::<HeaderMap>();
        let tokens = tokens.iter().map(|token| (*token).to_owned()).collect::<Arc<[String]>>();
        is_operator(Some(peer.parse().unwrap()), &headers, &tokens)
    }

    #[test]
    fn where_there_are_tokens_the_operator_has_one() {
        for peer in ["127.0.0.1:9", "[::1]:9", "192.0.2.1:9"] {
            // A proxy that says nothing of itself looks like this.
            assert!(!may(peer, &[("host", "127.0.0.1:7020")], &["s3cret"]), "{peer}");
            assert!(!may(peer, &[("authorization", "Bearer s3cre")], &["s3cret"]), "{peer}");
            assert!(may(peer, &[("authorization", "Bearer s3cret")], &["other", "s3cret"]), "{peer}");
            let passed_on = [("via", "1.1 a"), ("authorization", "Bearer s3cret")];
            assert!(may(peer, &passed_on, &["s3cret"]), "{peer}");
        }
    }

    #[test]
    fn where_there_are_none_the_operator_is_here() {
        for peer in ["127.0.0.1:9", "[::1]:9", "[::ffff:127.0.0.1]:9"] {
            assert!(may(peer, &[("host", "127.0.0.1:7020")], &[]), "{peer}");
        }
        assert!(!may("192.0.2.1:9", &[("host", "127.0.0.1:7020")], &[]));
        assert!(!may("192.0.2.1:9", &[("host", "127.0.0.1"), ("authorization", "Bearer ")], &[]));
        for passed_on in ["x-forwarded-for", "x-real-ip", "forwarded", "via", "origin", "sec-fetch-site"] {
            let headers = [("host", "127.0.0.1:7020"), (passed_on, "127.0.0.1")];
            assert!(!may("127.0.0.1:9", &headers, &[]), "{passed_on}");
        }
        assert!(!is_operator(
            None,
            &HeaderMap::from_iter([(HOST, HeaderValue::from_static("::1"))]),
            &Arc::default()
        ));
    }

    /// A page of a name that its owner lets mean 127.0.0.1 is of one origin with this port.
    #[test]
    fn who_asks_for_another_name_is_not_here() {
        for host in ["localhost", "LocalHost:7020", "127.0.0.1", "127.9.9.9:1", "[::1]", "[::1]:7020"] {
            assert!(may("127.0.0.1:9", &[("host", host)], &[]), "{host}");
        }
        for host in
            ["evil.example:7020", "localhost.evil.example", "127.0.0.1.nip.io", "10.0.0.1", "", "a b", "@"]
        {
            assert!(!may("127.0.0.1:9", &[("host", host)], &[]), "{host}");
        }
        assert!(!may("127.0.0.1:9", &[], &[]));
    }
}
