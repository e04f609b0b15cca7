//! Who a request comes from, behind trusted proxies, and the headers that tell the backend.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use seawall_net::layer::rate::client_key;
use seawall_policy::{deadline, retry};
use seawall_proxy::Request;
use seawall_proxy::fields::is_look_alike;
use seawall_proxy::handler::Client;

use crate::config::Network;

pub(super) const FORWARDED_FOR: &str = "x-forwarded-for";
const FORWARDED_HOST: &str = "x-forwarded-host";
const FORWARDED_PROTO: &str = "x-forwarded-proto";
const CLIENT_SUBJECT: &str = "x-forwarded-client-subject";

#[derive(Clone, Copy)]
pub(super) struct Origin {
    /// The nearest address that is not a trusted proxy.
    pub(super) ip: IpAddr,
    pub(super) is_https: bool,
    is_trusted: bool,
}

/// Some proxies append the port.
fn parse_address(text: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(text).ok()?;
    text.parse().or_else(|_| text.parse().map(|addr: SocketAddr| addr.ip())).ok()
}

impl Origin {
    pub(super) fn new(request: &Request, client: &Client, trusted: &[Network]) -> Origin {
        let is_trusted = |ip| trusted.iter().any(|network| network.contains(ip));
        let mut origin = Origin {
            ip: client.peer.ip(),
            is_https: client.is_tls,
            is_trusted: is_trusted(client.peer.ip()),
        };
        if origin.is_trusted {
            // From the right: whatever precedes the first untrusted address is that client's own claim.
            let mut earlier = request.fields.list(FORWARDED_FOR).rev().map_while(parse_address);
            while is_trusted(origin.ip)
                && let Some(ip) = earlier.next()
            {
                origin.ip = ip;
            }
            if let Some(scheme) = request.fields.list(FORWARDED_PROTO).next() {
                origin.is_https = scheme.eq_ignore_ascii_case(b"https");
            }
        }
        origin
    }

    pub(super) fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }

    /// The key for per-client limits. This machine is exempt, but not the clients of a proxy on it, even if
    /// that proxy is not trusted. Those that it did not identify share one limit.
    pub(super) fn rate_key(&self, request: &Request, client: &Client) -> Option<u64> {
        if self.is_trusted || !client.peer.ip().is_loopback() {
            return client_key(self.ip);
        }
        let last = request.fields.list(FORWARDED_FOR).next_back()?;
        client_key(parse_address(last).unwrap_or(Ipv4Addr::UNSPECIFIED.into()))
    }

    /// Removes what the peer may not claim, and adds the `X-Forwarded-*` headers.
    pub(super) fn write_headers(&self, request: &mut Request, client: &Client) {
        let fields = &mut request.fields;
        let mut chain = Vec::new();
        for earlier in fields.list(FORWARDED_FOR) {
            chain.extend_from_slice(earlier);
            chain.extend_from_slice(b", ");
        }
        let is_local = client.peer.ip().is_loopback();
        fields.retain(|name| !matches!(name[0], b'x' | b'X' | b'f' | b'F') || self.may_send(name, is_local));
        if chain.is_empty() {
            fields.push(FORWARDED_FOR, &*client.peer_ip);
        } else {
            chain.extend_from_slice(client.peer_ip.as_bytes());
            fields.push(FORWARDED_FOR, chain);
        }
        if !(self.is_trusted && fields.contains(FORWARDED_PROTO)) {
            fields.push(FORWARDED_PROTO, self.scheme());
        }
        if !(self.is_trusted && fields.contains(FORWARDED_HOST) || request.authority.is_empty()) {
            fields.push(FORWARDED_HOST, &request.authority);
        }
        if let Some(subject) = &client.subject {
            fields.set(CLIENT_SUBJECT, &**subject);
        }
    }

    fn may_send(&self, name: &[u8], is_local: bool) -> bool {
        let starts_with =
            |prefix: &str| name.get(..prefix.len()).is_some_and(|start| is_look_alike(start, prefix));
        let is = |expected: &str| is_look_alike(name, expected);
        let is_canonical = || name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'-');
        match () {
            // The balancer or the engine writes these itself.
            () if is(FORWARDED_FOR) || is(retry::HEADER) || is(deadline::HEADER) => false,
            () if starts_with("x-forwarded-") => self.is_trusted && is_canonical(),
            // Without these, Seawall's systems would take the client of a local proxy for a local caller.
            () if is("forwarded") || is("x-real-ip") => (self.is_trusted || is_local) && is_canonical(),
            () => true,
        }
    }
}
