//! An IP address range in CIDR notation.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// `10.0.0.0/8`, `fd00::/8`, or a single address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Network(IpNet);

impl Network {
    /// Whether `addr` is in the range. An IPv4-mapped address counts as IPv4.
    #[must_use]
    pub fn contains(&self, addr: IpAddr) -> bool {
        self.0.contains(&addr.to_canonical())
    }

    /// The address as written, and the prefix length.
    #[must_use]
    pub fn parts(&self) -> (IpAddr, u32) {
        (self.0.addr(), self.0.prefix_len().into())
    }

    /// Whether the address has bits beyond the prefix, as in `10.0.0.1/8`.
    #[must_use]
    pub fn has_host_bits(&self) -> bool {
        self.0.addr() != self.0.network()
    }
}

impl TryFrom<String> for Network {
    type Error = String;

    fn try_from(text: String) -> Result<Network, String> {
        // `IpNet`'s own parser rejects a single address, and a length such as `/008`.
        let parse = || match text.split_once('/') {
            Some((addr, len)) => IpNet::new(addr.parse().ok()?, len.parse().ok()?).ok(),
            None => text.parse::<IpAddr>().ok().map(IpNet::from),
        };
        parse().map(Network).ok_or_else(|| {
            format!("invalid network {text:?}; use a form like \"10.0.0.0/8\" or \"127.0.0.1\"")
        })
    }
}

impl From<Network> for String {
    fn from(network: Network) -> String {
        network.0.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_contains_addresses_of_its_own_version_and_prefix() {
        for (network, addr, expected) in [
            ("10.0.0.0/8", "10.255.0.1", true),
            ("10.0.0.0/8", "11.0.0.0", false),
            ("10.0.0.0/8", "::ffff:10.0.0.1", true),
            ("127.0.0.1", "127.0.0.1", true),
            ("127.0.0.1", "127.0.0.2", false),
            ("0.0.0.0/0", "203.0.113.1", true),
            ("0.0.0.0/0", "::1", false),
            ("fd00::/8", "fd12::1", true),
            ("fd00::/8", "253.0.0.1", false),
        ] {
            let parsed = Network::try_from(network.to_owned()).unwrap();
            assert_eq!(parsed.contains(addr.parse().unwrap()), expected, "{network} {addr}");
        }
        for invalid in ["", "10.0.0.0/33", "10.0.0.0/", "localhost", "10/8"] {
            assert!(Network::try_from(invalid.to_owned()).is_err(), "{invalid}");
        }
    }
}
