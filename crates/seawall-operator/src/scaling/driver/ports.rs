//! The port of an application's instance.
//!
//! The kernel's own choice is from its ephemeral range, where any outgoing connection can take the port before a slow
//! application binds it. So the port is from outside that range. It is random, so that a new instance rarely inherits
//! what the balancers remember about an address.

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::{fs, io};

/// Above Linux's default ephemeral range.
const HIGH: RangeInclusive<u16> = 61_000..=65_535;
/// For a host whose ephemeral range has been extended upwards.
const LOW: RangeInclusive<u16> = 10_000..=14_999;
/// The fewest ports worth choosing from.
const CANDIDATES_MIN: usize = 1_000;

/// A free port that is not `assigned` to an instance, which may not have bound it yet. Blocks.
pub(super) fn choose(ip: IpAddr, assigned: &[u16]) -> io::Result<u16> {
    let mut ports = ephemeral_range().map_or_else(|| HIGH.collect(), |range| candidates(&range));
    let random = u16::from_ne_bytes(seawall_net::random::bytes().map_err(io::Error::other)?);
    let first = usize::from(random) % ports.len();
    ports.rotate_left(first);

    for port in ports.into_iter().filter(|port| !assigned.contains(port)) {
        match TcpListener::bind((ip, port)) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            bound => return bound.map(|_| port),
        }
    }
    Err(io::ErrorKind::AddrInUse.into())
}

fn ephemeral_range() -> Option<RangeInclusive<u16>> {
    let text = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?;
    let mut bounds = text.split_whitespace();
    Some(bounds.next()?.parse().ok()?..=bounds.next()?.parse().ok()?)
}

/// Never empty. If nearly all ports are ephemeral, an instance that loses its port exits and is replaced.
fn candidates(ephemeral: &RangeInclusive<u16>) -> Vec<u16> {
    for range in [HIGH, LOW] {
        let ports: Vec<u16> = range.filter(|port| !ephemeral.contains(port)).collect();
        if ports.len() >= CANDIDATES_MIN {
            return ports;
        }
    }
    HIGH.collect()
}

/// Explains why nothing accepts connections on `expected`, if the instance listens elsewhere.
pub(super) fn hint(expected: SocketAddr, listening: &[SocketAddr]) -> Option<String> {
    if listening.iter().any(|bound| accepts(*bound, expected)) {
        return None;
    }

    let (bound, advice) = match listening.iter().find(|bound| bound.port() == expected.port()) {
        Some(bound) => (bound, "use the variable HOST, or {host} in the command"),
        None => (listening.first()?, "use the variable PORT, or {port} in the command"),
    };
    Some(format!("it listens on {bound}, not on {expected}: {advice}"))
}

fn accepts(bound: SocketAddr, target: SocketAddr) -> bool {
    let is_wildcard = bound.ip().is_unspecified() && (bound.is_ipv6() || target.is_ipv4());
    bound.port() == target.port() && (is_wildcard || bound.ip() == target.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_outside_the_ephemeral_range_where_that_leaves_room() {
        for ephemeral in [32_768..=60_999, 1_024..=64_000, 15_000..=65_535] {
            assert!(!candidates(&ephemeral).iter().any(|port| ephemeral.contains(port)));
        }
        assert!(!candidates(&(1_024..=65_535)).is_empty());
    }

    #[test]
    fn assigned_port_is_not_chosen() {
        let all: Vec<u16> = HIGH.chain(LOW).collect();
        assert!(choose([127, 0, 0, 1].into(), &all).is_err());
    }

    #[test]
    fn hint_names_the_variable_that_the_application_ignores() {
        let expected = "10.0.0.1:61000".parse().unwrap();
        let for_listener = |bound: &str| hint(expected, &[bound.parse().unwrap()]);

        assert!(for_listener("[::]:3000").unwrap().contains("PORT"));
        assert!(for_listener("127.0.0.1:61000").unwrap().contains("HOST"));
        for right in ["10.0.0.1:61000", "0.0.0.0:61000", "[::]:61000"] {
            assert_eq!(for_listener(right), None);
        }
        assert_eq!(hint(expected, &[]), None);
    }
}
