//! An IP address range in CIDR notation.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// `10.0.0.0/8`, `fd00::/8`, or a single address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Network {
    addr: IpAddr,
    prefix_len: u32,
}

/// The address, left-aligned, and its width.
fn bits(addr: IpAddr) -> (u128, u32) {
    match addr {
        IpAddr::V4(v4) => (u128::from(v4.to_bits()) << 96, 32),
        IpAddr::V6(v6) => (v6.to_bits(), 128),
    }
}

impl Network {
    /// Whether `addr` is in the range. An IPv4-mapped address counts as IPv4.
    #[must_use]
    pub fn contains(&self, addr: IpAddr) -> bool {
        let ((own, width), (other, other_width)) = (bits(self.addr), bits(addr.to_canonical()));
        width == other_width && (own ^ other).leading_zeros() >= self.prefix_len
    }
}

impl TryFrom<String> for Network {
    type Error = String;

    fn try_from(text: String) -> Result<Network, String> {
        let parse = || {
            let (addr, prefix_len) =
                text.split_once('/').map_or((&*text, None), |(addr, len)| (addr, Some(len)));
            let addr = addr.parse().ok()?;
            let width = bits(addr).1;
            let prefix_len =
                prefix_len.map_or(Some(width), |len| len.parse().ok().filter(|len| *len <= width))?;
            Some(Network { addr, prefix_len })
        };
        parse().ok_or_else(|| {
            format!("invalid network {text:?}; use a form like \"10.0.0.0/8\" or \"127.0.0.1\"")
        })
    }
}

impl From<Network> for String {
    fn from(network: Network) -> String {
        format!("{}/{}", network.addr, network.prefix_len)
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
