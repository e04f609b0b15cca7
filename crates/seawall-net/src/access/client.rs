//! The client of a request, behind trusted proxies.
//!
//! Each proxy appends the address that it received the request from to `X-Forwarded-For`, and the client may have
//! written anything before that. So the list is read from the right, for as long as the sender is trusted.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use http::{HeaderMap, HeaderName, HeaderValue};

use super::Network;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Stands for every client that a proxy did not identify.
const UNIDENTIFIED: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// A request extension: where the request comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientAddr {
    /// The nearest address that is not a trusted proxy, or the first one if all are.
    pub ip: IpAddr,
    /// Whether the client itself used HTTPS.
    pub is_https: bool,
}

/// The connection that a request arrived on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Hop {
    pub(crate) ip: IpAddr,
    pub(crate) is_tls: bool,
    /// Whether it presented a node's certificate.
    pub(crate) is_peer: bool,
}

impl ClientAddr {
    /// Loopback addresses and peers are trusted besides `proxies`.
    pub(crate) fn resolve(hop: Hop, headers: &HeaderMap, proxies: &[Network]) -> ClientAddr {
        let is_trusted =
            |ip: IpAddr| ip.to_canonical().is_loopback() || proxies.iter().any(|proxy| proxy.contains(ip));
        let mut client = ClientAddr { ip: hop.ip, is_https: hop.is_tls };
        if !hop.is_peer && !is_trusted(hop.ip) {
            return client;
        }
        if headers.contains_key(FORWARDED_FOR) || headers.contains_key(FORWARDED_PROTO) {
            let scheme = headers.get(FORWARDED_PROTO).and_then(|value| entries(value).next());
            client.is_https = scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"https"));
        }
        for entry in headers.get_all(FORWARDED_FOR).iter().rev().flat_map(|value| entries(value).rev()) {
            let ip = parse_address(entry);
            client.ip = ip.unwrap_or(UNIDENTIFIED);
            if !ip.is_some_and(is_trusted) {
                break;
            }
        }
        client
    }

    /// The key for per-client limits: an IPv6 client counts by its /64. `None` for a client on this machine.
    #[must_use]
    pub fn rate_key(&self) -> Option<u64> {
        crate::layer::rate::client_key(self.ip)
    }

    /// Names this client in a request that is passed on to another Seawall process, in place of the proxies so far.
    /// Appending would not do: the receiver cannot know that an address in the list belonged to a peer.
    pub fn write_headers(&self, headers: &mut HeaderMap) {
        if let Ok(ip) = HeaderValue::try_from(self.ip.to_string()) {
            headers.insert(FORWARDED_FOR, ip);
        }
        headers
            .insert(FORWARDED_PROTO, HeaderValue::from_static(if self.is_https { "https" } else { "http" }));
    }
}

fn entries(list: &HeaderValue) -> impl DoubleEndedIterator<Item = &[u8]> {
    list.as_bytes().split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
}

/// Some proxies append the port.
fn parse_address(text: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(text).ok()?;
    text.parse().or_else(|_| text.parse().map(|addr: SocketAddr| addr.ip())).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(from: &str, is_peer: bool, headers: &HeaderMap) -> ClientAddr {
        let hop = Hop { ip: from.parse().unwrap(), is_tls: true, is_peer };
        ClientAddr::resolve(hop, headers, &["10.0.0.0/8".to_owned().try_into().unwrap()])
    }

    fn forwarded(chain: &'static str, scheme: &'static str) -> HeaderMap {
        let headers = [(FORWARDED_FOR, chain), (FORWARDED_PROTO, scheme)];
        headers.into_iter().map(|(name, value)| (name, HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn client_is_the_last_address_that_is_not_a_trusted_proxy() {
        for (from, is_peer, chain, expected) in [
            ("192.0.2.1", false, "203.0.113.9", "192.0.2.1"),
            ("192.0.2.1", true, "203.0.113.9", "203.0.113.9"),
            ("10.0.0.1", false, "127.0.0.1, 203.0.113.9", "203.0.113.9"),
            ("10.0.0.1", false, "198.51.100.1, 203.0.113.9, 10.0.0.2, ::1", "203.0.113.9"),
            ("10.0.0.1", false, "10.0.0.3, 10.0.0.2", "10.0.0.3"),
            ("127.0.0.1", false, "127.0.0.1, unknown, 10.0.0.2", "0.0.0.0"),
            ("192.0.2.1", true, "203.0.113.9, 192.0.2.2", "192.0.2.2"),
        ] {
            let client = resolve(from, is_peer, &forwarded(chain, "http"));
            assert_eq!(client.ip.to_string(), expected, "{from}: {chain}");
        }
    }

    #[test]
    fn only_a_trusted_proxy_names_the_scheme() {
        assert!(resolve("192.0.2.1", false, &forwarded("203.0.113.9", "http")).is_https);
        assert!(!resolve("10.0.0.1", false, &forwarded("203.0.113.9", "http")).is_https);
        assert!(resolve("10.0.0.1", false, &forwarded("203.0.113.9", "HTTPS, http")).is_https);
        assert!(resolve("10.0.0.1", false, &HeaderMap::new()).is_https);
    }

    #[test]
    fn client_survives_a_second_hop_between_peers() {
        let mut headers = forwarded("127.0.0.1, 203.0.113.9", "https");
        let at_standby = resolve("192.0.2.1", true, &headers);
        at_standby.write_headers(&mut headers);
        assert_eq!(resolve("192.0.2.2", true, &headers), at_standby);
        assert_eq!(at_standby.ip.to_string(), "203.0.113.9");
    }
}
