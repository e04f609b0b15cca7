//! Tells public addresses from those that a URL from a user must not reach.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Non-public networks (RFC 6890 and its registry), as (address, prefix length). Documentation networks are
/// allowed: they have no hosts, and examples use them.
const PRIVATE_V4: &[([u8; 4], u32)] = &[
    ([0, 0, 0, 0], 8),      // this network, with the unspecified address
    ([10, 0, 0, 0], 8),     // private
    ([100, 64, 0, 0], 10),  // carrier-grade NAT
    ([127, 0, 0, 0], 8),    // loopback
    ([169, 254, 0, 0], 16), // link-local, with the clouds' metadata services
    ([172, 16, 0, 0], 12),  // private
    ([192, 0, 0, 0], 24),   // protocol assignments
    ([192, 168, 0, 0], 16), // private
    ([198, 18, 0, 0], 15),  // benchmarks between own devices
    ([224, 0, 0, 0], 4),    // multicast
    ([240, 0, 0, 0], 4),    // reserved, with broadcast
];

/// Whether an address is loopback, private, link-local, multicast or reserved, or embeds an IPv4 address that is.
#[must_use]
pub fn is_private_address(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => is_private_v4(v4),
        IpAddr::V6(v6) => is_private_v6(v6),
    }
}

fn is_private_v4(address: Ipv4Addr) -> bool {
    let bits = address.to_bits();
    PRIVATE_V4.iter().any(|(net, len)| (bits ^ u32::from_be_bytes(*net)) >> (32 - len) == 0)
}

/// Covers the private IPv6 ranges and every way to embed an IPv4 address.
fn is_private_v6(address: Ipv6Addr) -> bool {
    let s = address.segments();
    let v4_at = |i: usize| {
        let [a, b] = s[i].to_be_bytes();
        let [c, d] = s[i + 1].to_be_bytes();
        is_private_v4(Ipv4Addr::new(a, b, c, d))
    };
    match s {
        // ::/96: unspecified, loopback, and the deprecated IPv4-compatible form.
        [0, 0, 0, 0, 0, 0, ..] => true,
        // ::ffff:0:0/96 mapped, and ::ffff:0:0:0/96 translated (SIIT).
        [0, 0, 0, 0, 0, 0xffff, ..] | [0, 0, 0, 0, 0xffff, 0, ..] => v4_at(6),
        // 64:ff9b::/96, NAT64's well-known prefix.
        [0x64, 0xff9b, 0, 0, 0, 0, ..] => v4_at(6),
        // 64:ff9b:1::/48, NAT64 within one network; 100::/64, discard.
        [0x64, 0xff9b, 1, ..] | [0x100, 0, 0, 0, ..] => true,
        // 2002::/16, 6to4.
        [0x2002, ..] => v4_at(1),
        // 2001::/32, Teredo: a server and an obfuscated client address, neither of them a web site.
        [0x2001, 0, ..] => true,
        // 2001:2::/48, benchmarking, like 198.18.0.0/15.
        [0x2001, 2, 0, ..] => true,
        // fc00::/7 private; fe80::/10 link-local and fec0::/10 site-local; ff00::/8 multicast.
        [first, ..] if first & 0xfe00 == 0xfc00 || first & 0xff80 == 0xfe80 || first >= 0xff00 => true,
        // ISATAP carries IPv4 behind any prefix.
        [_, _, _, _, 0 | 0x200, 0x5efe, ..] => v4_at(6),
        _ => false,
    }
}
