//! The value of `--addr`.

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use http::uri::Authority;

/// Addresses of one host name that are tried.
const CANDIDATES_MAX: usize = 8;

/// `HOST:PORT`, `http://HOST[:PORT]` or `https://HOST[:PORT]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Address {
    /// `None` if no scheme was given.
    pub(super) is_https: Option<bool>,
    /// An IPv6 address keeps its brackets.
    host: String,
    port: u16,
}

impl Address {
    /// The value of the `Host` header.
    pub(crate) fn authority(&self) -> String {
        match (self.is_https, self.port) {
            (Some(true), 443) | (Some(false), 80) => self.host.clone(),
            _ => self.host_and_port(),
        }
    }

    pub(crate) fn host_and_port(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// The name that the server's certificate must carry.
    pub(super) fn name(&self) -> &str {
        self.host.trim_matches(['[', ']'])
    }

    pub(super) async fn resolve(&self) -> std::io::Result<Vec<SocketAddr>> {
        // RFC 6761 reserves these names for loopback, but not every system resolver knows.
        if self.host.ends_with(".localhost") {
            return Ok(vec![
                (Ipv4Addr::LOCALHOST, self.port).into(),
                (Ipv6Addr::LOCALHOST, self.port).into(),
            ]);
        }
        Ok(tokio::net::lookup_host(self.host_and_port()).await?.take(CANDIDATES_MAX).collect())
    }
}

impl From<SocketAddr> for Address {
    fn from(addr: SocketAddr) -> Address {
        let text = addr.to_string();
        let host = text.rsplit_once(':').map_or(&*text, |(host, _)| host).to_owned();
        Address { is_https: None, host, port: addr.port() }
    }
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Address, String> {
        let invalid = |cause| format!("{cause}; use HOST:PORT, http://HOST[:PORT] or https://HOST[:PORT]");
        let text = text.to_ascii_lowercase();
        let (is_https, rest) = match text.split_once("://") {
            None => (None, &*text),
            Some((scheme @ ("http" | "https"), rest)) => {
                (Some(scheme == "https"), rest.strip_suffix('/').unwrap_or(rest))
            }
            Some(_) => return Err(invalid("unknown scheme")),
        };
        if rest.contains(['/', '?', '#', '@']) {
            return Err(invalid("a path, query or user name is not supported"));
        }
        let authority = rest.parse::<Authority>().ok().filter(|authority| !authority.host().is_empty());
        let host = authority.ok_or_else(|| invalid("invalid host"))?.host().to_owned();
        let port = match (&rest[host.len()..], is_https) {
            ("", None) => return Err(invalid("no port")),
            ("", Some(true)) => Some(443),
            ("", Some(false)) => Some(80),
            (port, _) => port.strip_prefix(':').and_then(|port| port.parse().ok()),
        };
        Ok(Address { is_https, host, port: port.ok_or_else(|| invalid("invalid port"))? })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.is_https {
            Some(true) => write!(f, "https://{}", self.authority()),
            Some(false) => write!(f, "http://{}", self.authority()),
            None => f.write_str(&self.authority()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_gives_the_host_header_certificate_name_and_port() {
        for (text, is_https, authority, name, port) in [
            ("127.0.0.1:7000", None, "127.0.0.1:7000", "127.0.0.1", 7000),
            ("[::1]:80", None, "[::1]:80", "::1", 80),
            ("[fe80::1%2]:80", None, "[fe80::1%2]:80", "fe80::1%2", 80),
            ("http://links.localhost", Some(false), "links.localhost", "links.localhost", 80),
            ("HTTPS://Example.org:443/", Some(true), "example.org", "example.org", 443),
            ("https://[::1]:8443", Some(true), "[::1]:8443", "::1", 8443),
        ] {
            let address: Address = text.parse().unwrap();
            let found = (address.is_https, &*address.authority(), address.name(), address.port);
            assert_eq!(found, (is_https, authority, name, port), "{text}");
        }
    }

    #[test]
    fn invalid_address_is_refused_with_its_cause() {
        for (text, cause) in [
            ("", "invalid host"),
            (":80", "invalid host"),
            ("::1", "invalid host"),
            ("a b:80", "invalid host"),
            ("example.org", "no port"),
            ("https://a:65536", "invalid port"),
            ("https://a:", "invalid port"),
            ("redis://a:1", "unknown scheme"),
            ("https://a/api", "a path"),
            ("https://ann@a", "a path"),
        ] {
            assert!(text.parse::<Address>().unwrap_err().starts_with(cause), "{text}");
        }
    }
}
